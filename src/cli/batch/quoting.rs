//! Refuses the lines of a batch from which a shell's rules would drop characters that the writer probably means.

/// Where the previous character has left the line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum After {
    Space,
    /// A plain character of a word.
    Text(char),
    /// A closing quote, or an escaped character.
    Quoted,
}

/// Checks a line. A quote that is not closed is left to the parser.
pub(super) fn check(line: &str) -> Result<(), String> {
    let remedy = "put the whole word in single quotes, or in double quotes if it has single ones";
    let mut rest = line.char_indices().peekable();
    let mut after = After::Space;
    let mut word_start = 0;
    while let Some((at, character)) = rest.next() {
        if after == After::Space {
            word_start = at;
        }
        let next = rest.peek().map(|(_, next)| *next);
        after = match character {
            ' ' | '\t' => After::Space,
            '#' if after == After::Space => {
                if word_start == 0 || next.is_none_or(|next| next.is_whitespace() || next == '#') {
                    return Ok(());
                }
                return Err(
                    "# would drop the rest of the line; put the text in quotes, or begin a comment with `# `"
                        .to_owned(),
                );
            }
            '\\' if next.is_some_and(char::is_alphanumeric) => {
                return Err(format!("the backslash would be dropped; {remedy}"));
            }
            '\\' if next.is_none() => {
                return Err(format!("a backslash cannot continue a line; to store it, {remedy}"));
            }
            '\\' => {
                rest.next();
                After::Quoted
            }
            '\'' if after == After::Text('$') => {
                return Err("$'...' is not supported; write this operation in JSON, or use --hex".to_owned());
            }
            '\'' | '"' => {
                let is_of_option = after == After::Text('=') && line[word_start..].starts_with("--");
                if matches!(after, After::Text(_)) && !is_of_option {
                    return Err(format!("the quote {character} within a word would be dropped; {remedy}"));
                }
                let mut escaped = Vec::new();
                while let Some((_, inner)) = rest.next().filter(|(_, inner)| *inner != character) {
                    if inner == '\\' && character == '"' {
                        escaped.extend(rest.next().map(|(_, next)| next));
                    }
                }
                // A writer who leaves one backslash single does not double the others.
                if escaped.contains(&'\\') && escaped.iter().any(|next| next.is_alphanumeric()) {
                    return Err(
                        "one of two backslashes would be dropped; put the word in single quotes".to_owned()
                    );
                }
                After::Quoted
            }
            plain => After::Text(plain),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_would_lose_characters_is_refused() {
        let paths = [r"C:\temp\new", r#""\\server\share""#, r"a\"];
        for value in
            [r#"{"a":1}"#, r#"["a"]"#, "Issue #12", "#fff", "rock'n'roll", r"$'a\n'"].into_iter().chain(paths)
        {
            assert!(check(&format!("put k {value}")).is_err(), "{value}");
        }
    }

    #[test]
    fn what_people_and_quoting_programs_write_is_accepted() {
        let quoted =
            [r#"'{"a":1}'"#, r#""{\"a\":1}""#, "'Issue #12'", r"'C:\temp'", r#""C:\temp""#, r#""O'Brien""#];
        let of_programs = [r"'it'\''s'", r#"'it'"'"'s'"#, r"a\ b", r#""C:\\temp""#, r#"\{\"a\":1\}"#, "''"];
        for value in
            quoted.into_iter().chain(of_programs).chain(["v # it's a comment", "a#b", "v --value='a b'"])
        {
            assert_eq!(check(&format!("put k {value}")), Ok(()), "{value}");
        }
    }
}
