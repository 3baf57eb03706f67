//! Divides a text into entries: the commands and JSON objects of a batch, or the operations of a history.
//!
//! An entry is usually a line. A JSON object can also span lines, or be an element of an array, as `jq` and PowerShell
//! write them. Empty lines and comments are skipped.

use std::io::Read;

use crate::node::text_input::{Line, Lines, MAX_LINE, TextError};

/// The number of the line on which an entry begins, and its text.
pub(super) type Entry = (usize, String);

/// The entries of a text. They are read as they are needed.
pub(super) struct Entries<R> {
    lines: Lines<R>,
    line: Line,
    /// The number of bytes of `line` that were consumed.
    offset: usize,
    /// The line on which the array began, inside one.
    array: Option<usize>,
}

impl<R: Read> Entries<R> {
    pub(super) fn new(input: R) -> Result<Self, TextError> {
        Ok(Entries { lines: Lines::new(input)?, line: Line::default(), offset: 0, array: None })
    }

    /// Moves to the next line. Returns false at the end.
    fn advance(&mut self) -> Result<bool, TextError> {
        self.offset = self.line.text.len();
        let Some(line) = self.lines.next().transpose()? else { return Ok(false) };
        self.line = line;
        self.offset = 0;
        Ok(true)
    }

    fn entry(&mut self) -> Result<Option<Entry>, TextError> {
        loop {
            if self.offset == self.line.text.len() && !self.advance()? {
                let unclosed = |number| problem(number, "the JSON array that begins here is not closed");
                return self.array.take().map_or(Ok(None), |number| Err(unclosed(number)));
            }
            let rest = self.line.text[self.offset..].trim_start();
            let in_json = self.array.is_some() || self.offset > 0;
            self.offset = self.line.text.len() - rest.len();
            match rest.bytes().next() {
                None | Some(b'#') => self.offset = self.line.text.len(),
                Some(b'{') => return self.object().map(Some),
                Some(b'[') if self.array.is_none() => {
                    (self.array, self.offset) = (Some(self.line.number), self.offset + 1)
                }
                Some(b']') if self.array.is_some() => (self.array, self.offset) = (None, self.offset + 1),
                Some(b',') if in_json => self.offset += 1,
                Some(_) if in_json => {
                    self.offset = self.line.text.len();
                    return Err(problem(self.line.number, "expected a JSON object, which begins with `{`"));
                }
                Some(_) => return self.command().map(Some),
            }
        }
    }

    /// Reads the rest of the line.
    fn command(&mut self) -> Result<Entry, TextError> {
        let number = self.line.number;
        let mut text = self.line.text[self.offset..].to_owned();
        // A carriage return in quotes is part of a value.
        if self.line.ends_with_cr && shlex::split(&text).is_none() {
            while self.line.ends_with_cr && text.len() < MAX_LINE && self.advance()? {
                text.extend(["\r", &self.line.text]);
            }
        }
        self.offset = self.line.text.len();
        Ok((number, text))
    }

    /// Reads up to the end of an object. If it has none, returns its beginning, so that the parser reports the error.
    fn object(&mut self) -> Result<Entry, TextError> {
        let number = self.line.number;
        let mut text = String::new();
        let mut depth = 0;
        loop {
            let rest = &self.line.text[self.offset..];
            let (length, in_string) = scan(rest, &mut depth);
            text.push_str(&rest[..length]);
            self.offset += length;
            if text.len() >= MAX_LINE {
                return Err(problem(number, &format!("longer than {MAX_LINE} bytes")));
            }
            if depth == 0 || in_string || !self.advance()? {
                return Ok((number, text));
            }
            // A line that was cut off must not swallow the entries after it.
            let first = self.line.text.trim_start().chars().next();
            if first.is_some_and(|first| {
                !"}],:".contains(first) && !text.trim_end().ends_with(['{', '[', ',', ':'])
            }) {
                return Ok((number, text));
            }
            text.push('\n');
        }
    }
}

/// Follows the braces of JSON until `depth` is 0. Returns the bytes up to there, and whether they end in a string.
fn scan(text: &str, depth: &mut usize) -> (usize, bool) {
    let mut in_string = false;
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' if !in_string => *depth += 1,
            b'}' if !in_string => *depth -= 1,
            _ => {}
        }
        if *depth == 0 {
            return (at + 1, false);
        }
    }
    (text.len(), in_string)
}

fn problem(number: usize, cause: &str) -> TextError {
    TextError::Line { number, cause: cause.to_owned() }
}

impl<R: Read> Iterator for Entries<R> {
    type Item = Result<Entry, TextError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.entry().transpose()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entries(text: &str) -> Vec<String> {
        let show = |entry: Result<Entry, TextError>| {
            entry.map_or_else(|e| e.to_string(), |(n, text)| format!("{n} {text}"))
        };
        Entries::new(text.as_bytes()).expect("UTF-8").map(show).collect()
    }

    #[test]
    fn objects_may_span_lines_and_stand_in_arrays() {
        let text = "# c\n[\n {\"a\": \"}\\\"\"},{\"b\":\n{}\n}\n]\n\n  put {k} v\n[]\n{} {}";
        assert_eq!(
            entries(text),
            ["3 {\"a\": \"}\\\"\"}", "3 {\"b\":\n{}\n}", "8 put {k} v", "10 {}", "10 {}"]
        );
    }

    #[test]
    fn a_broken_entry_does_not_hide_the_next() {
        assert_eq!(entries("{\"a\": 1\n{\"b\n{}"), ["1 {\"a\": 1", "2 {\"b", "3 {}"]);
        let expected = [
            "line 2: expected a JSON object, which begins with `{`",
            "3 {}",
            "line 1: the JSON array that begins here is not closed",
        ];
        assert_eq!(entries("[\n\"put a 1\",\n{}"), expected);
    }

    #[test]
    fn a_carriage_return_ends_a_line_unless_it_is_quoted() {
        assert_eq!(
            entries("# c\rput a 1\rput b 'x\ry\rz'\nput c 3"),
            ["2 put a 1", "3 put b 'x\ry\rz'", "6 put c 3"]
        );
    }

    proptest! {
        #[test]
        fn any_text_has_an_end(text in "[\\[\\]{}\",:'\\\\#aé \\r\\n]{0,30}") {
            prop_assert!(Entries::new(text.as_bytes()).expect("UTF-8").take(100).count() <= 31);
        }
    }
}
