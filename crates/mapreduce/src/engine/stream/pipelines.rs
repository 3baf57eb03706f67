//! Notices that a command before a `|` has failed. A shell reports only the last command of a pipeline, and dash has no
//! `pipefail`. That option would also fail `sort | head` and a `grep` without a match.
//!
//! So each command of a pipeline appends its exit code to a file, before the shell around it closes its pipes. If a
//! command ends after the next one, that has stopped reading, and its exit code does not matter.
//!
//! Pipelines in conditions, loops and substitutions, and those before `||`, keep the rules of the shell.

use std::ops::Range;

/// The descriptor of the file. The shell has only ten, and scripts tend to use the first and the last ones.
pub(super) const DESCRIPTOR: i32 = 7;
/// These exit with 1 if no line matches.
const SEARCHES: [&str; 7] = ["grep", "egrep", "fgrep", "zgrep", "bzgrep", "xzgrep", "rg"];
/// These run the program that follows.
const WRAPPERS: [&str; 6] = ["env", "timeout", "nice", "stdbuf", "command", "exec"];

/// The commands of the checked pipelines of a command line.
#[derive(Debug)]
pub(super) struct Pipelines<'a> {
    line: &'a str,
    /// The place of each command, and whether a `|` follows it. The commands of a pipeline are adjacent.
    stages: Vec<(Range<usize>, bool)>,
}

/// A list of commands that is being read.
#[derive(Default)]
struct List {
    /// The word that ends it.
    end: &'static str,
    is_checked: bool,
    /// The commands of the current pipeline, and the current one.
    stages: Vec<Range<usize>>,
    stage: Option<Range<usize>>,
    is_negated: bool,
}

impl List {
    fn extend(&mut self, token: &Range<usize>) {
        self.stage.get_or_insert(token.clone()).end = token.end;
    }

    fn end_pipeline(&mut self, is_checked: bool, found: &mut Vec<(Range<usize>, bool)>) {
        let mut stages = std::mem::take(&mut self.stages);
        stages.extend(self.stage.take());
        let count = stages.len();
        if !std::mem::take(&mut self.is_negated) && self.is_checked && is_checked && count > 1 {
            found.extend(stages.into_iter().zip(1..).map(|(stage, number)| (stage, number < count)));
        }
    }
}

impl<'a> Pipelines<'a> {
    /// Returns `None` if the line has no pipeline to check.
    pub(super) fn of(line: &'a str) -> Option<Self> {
        let mut stages = Vec::new();
        let mut lists = vec![List { is_checked: true, ..List::default() }];
        // For each open list, the number of stages that were found before it.
        let mut firsts = Vec::new();
        // The stages from here on belong to the last list that has ended.
        let mut inner = None;
        let mut previous = "";
        for token in tokens(line)? {
            let text = &line[token.clone()];
            let list = lists.last_mut()?;
            let is_first = list.stage.is_none();
            // The body of a function follows its `()`.
            let may_open = std::mem::replace(&mut previous, text) == ")" || is_first;
            let end = match text {
                "(" => ")",
                "{" if may_open => "}",
                "if" if may_open => "fi",
                "case" if may_open => "esac",
                "for" | "while" | "until" if may_open => "done",
                _ => "",
            };
            match text {
                // `sh` may be bash, whose own syntax is left alone.
                "function" | "[[" if is_first => return None,
                _ if !end.is_empty() => {
                    let is_checked =
                        list.is_checked && is_first && !list.is_negated && matches!(end, ")" | "}");
                    list.extend(&token);
                    lists.push(List { end, is_checked, ..List::default() });
                    firsts.push(stages.len());
                }
                _ if text == list.end && (is_first || text == ")") => {
                    list.end_pipeline(true, &mut stages);
                    lists.pop();
                    inner = firsts.pop();
                    lists.last_mut()?.extend(&token);
                }
                "|" => list.stages.extend(list.stage.take()),
                // A line may end after an operator.
                "\n" if is_first => {}
                "||" => {
                    stages.truncate(inner.take().unwrap_or(stages.len()));
                    list.end_pipeline(false, &mut stages);
                }
                ";" | "\n" | "&&" | "&" | ")" => {
                    inner = None;
                    list.end_pipeline(true, &mut stages);
                }
                "!" if is_first => list.is_negated = true,
                "then" | "else" | "elif" | "do" if is_first => {}
                _ => list.extend(&token),
            }
        }
        let [list] = &mut lists[..] else { return None };
        list.end_pipeline(true, &mut stages);
        (!stages.is_empty()).then_some(Self { line, stages })
    }

    /// Returns the line with commands that report their exit codes.
    pub(super) fn script(&self) -> String {
        let mut insertions = Vec::new();
        for (number, (stage, _)) in self.stages.iter().enumerate() {
            // A trap also runs after `set -e`. A shipped file may be an alias for `echo`, but not for the quoted word.
            insertions.push((stage.start, format!("( trap '\\echo {number} $? >&{DESCRIPTOR}' EXIT; ( ")));
            insertions.push((stage.end, " ) )".to_owned()));
        }
        insertions.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        let mut script = self.line.to_owned();
        insertions.iter().for_each(|(at, text)| script.insert_str(*at, text));
        script
    }

    /// Returns the first command that has failed by these reports, and its exit code.
    pub(super) fn failure(&self, reports: &str) -> Option<(&'a str, u8)> {
        let mut has_ended = vec![false; self.stages.len()];
        for report in reports.lines() {
            let (number, code) = report.split_once(' ')?;
            let number: usize = number.parse().ok()?;
            let code: u8 = code.parse().ok()?;
            let (stage, is_piped) = self.stages.get(number)?;
            let command = &self.line[stage.clone()];
            let is_program = |word: &&str| {
                word.starts_with(|it: char| it.is_alphabetic() || it == '/')
                    && !word.contains('=')
                    && !WRAPPERS.contains(word)
            };
            let program =
                command.split([' ', '\t', '(']).find(is_program).filter(|_| !command.contains("&&"));
            let is_search =
                program.and_then(|it| it.rsplit('/').next()).is_some_and(|it| SEARCHES.contains(&it));
            if *is_piped && code != 0 && !has_ended[number + 1] && !(is_search && code == 1) {
                return Some((command, code));
            }
            has_ended[number] = true;
        }
        None
    }
}

/// Returns the places of the words and operators of a line. Returns `None` if it has a here-document, an operator of
/// bash, or an open quote.
fn tokens(line: &str) -> Option<Vec<Range<usize>>> {
    let bytes = line.as_bytes();
    let mut tokens = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let start = at;
        match bytes[at..] {
            [b' ' | b'\t', ..] => at += 1,
            [b'\\', b'\n', ..] => at += 2,
            [b'#', ..] => at += bytes[at..].iter().take_while(|byte| **byte != b'\n').count(),
            [b'<', b'<', ..] | [b'&', b'>', ..] | [b'|', b'&', ..] => return None,
            _ => {
                at = match bytes[at..] {
                    [b'|', b'|', ..] | [b'&' | b'<' | b'>', b'&', ..] | [b'>', b'|', ..] => at + 2,
                    [b'|' | b'&' | b';' | b'(' | b')' | b'<' | b'>' | b'\n', ..] => at + 1,
                    _ => skip(bytes, at, b" \t\n|&;()<>")?,
                };
                tokens.push(start..at);
            }
        }
    }
    Some(tokens)
}

/// Returns the position of the first of `ends` that is not quoted or in a substitution, or else the end of the line.
fn skip(bytes: &[u8], mut at: usize, ends: &[u8]) -> Option<usize> {
    let is_quoted = ends == b"\"";
    while at < bytes.len() && !ends.contains(&bytes[at]) {
        let through =
            |from, end: &[u8]| skip(bytes, from, end).filter(|at| *at < bytes.len()).map(|at| at + 1);
        at = match bytes[at..] {
            [b'\\', _, ..] => at + 2,
            [b'\'', ..] if !is_quoted => at + 2 + memchr::memchr(b'\'', &bytes[at + 1..])?,
            [b'"', ..] => through(at + 1, b"\"")?,
            [b'`', ..] => through(at + 1, b"`")?,
            [b'$', b'(', ..] => through(at + 2, b")")?,
            [b'$', b'{', ..] => through(at + 2, b"}")?,
            [b'(', ..] if ends == b")" => through(at + 1, b")")?,
            _ => at + 1,
        };
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the output and the exit code of a line, and its failed command.
    fn run(line: &str, is_checked: bool) -> (String, Option<i32>, Option<(String, u8)>) {
        let reports = tempfile::NamedTempFile::new().expect("a file");
        let pipelines = Pipelines::of(line).filter(|_| is_checked);
        let script = pipelines.as_ref().map_or(line.to_owned(), Pipelines::script);
        let script = format!("exec {DESCRIPTOR}>>\"$0\"\n{script}");
        let done = std::process::Command::new("sh")
            .arg("-c")
            .arg(script)
            .arg(reports.path())
            .output()
            .expect("it runs");
        let reports = std::fs::read_to_string(reports.path()).expect("text");
        let failure =
            pipelines.and_then(|it| it.failure(&reports)).map(|(command, code)| (command.to_owned(), code));
        (String::from_utf8(done.stdout).expect("text"), done.status.code(), failure)
    }

    #[test]
    fn only_a_failure_that_loses_data_is_found_and_the_line_does_what_it_did() {
        for (line, expected) in [
            ("false | cat", Some(("false", 1))),
            ("echo a|exit 3|cat", Some(("exit 3", 3))),
            (
                "no-such-program >/dev/null 2>&1 |\n cat # a | b",
                Some(("no-such-program >/dev/null 2>&1", 127)),
            ),
            ("cd / && (true; false | cat); echo a", Some(("false", 1))),
            ("{ echo a; false; } | cat", Some(("{ echo a; false; }", 1))),
            (
                "for a in b; do echo $a | cat; false; done | cat",
                Some(("for a in b; do echo $a | cat; false; done", 1)),
            ),
            ("echo a | grep '(' -E | cat", Some(("grep '(' -E", 2))),
            ("set -e; false | cat", Some(("false", 1))),
            ("false | cat & wait", Some(("false", 1))),
            ("echo a | (env A=b timeout 5 grep b) | cat", None),
            ("exec false | cat", Some(("exec false", 1))),
            ("echo a | LANG=C grep b | wc -l", None),
            ("yes | cat | head -n 2", None),
            ("(trap '' PIPE; yes) | head -n 1", None),
            ("echo a | exit 4", None),
            ("false | cat || echo handled", None),
            ("(false | cat) || echo handled", None),
            ("{ false || true; } | cat", None),
            ("! false | cat", None),
            ("if false | cat; then if true; then echo a; fi; fi | cat", None),
            ("case a in a|b) echo a;; (c) ;; esac | cat", None),
            ("echo 'a|b' \"c|$(echo \"d)\" | cat)\" \\| `false | cat` $((1|(2))) ${a:-|} | cat", None),
            ("f() { false | cat; }; f; echo é >| /dev/stdout | cat", None),
            ("cat <<END | cat\na | b\nEND", None),
        ] {
            let (output, code, failure) = run(line, true);
            assert_eq!(failure, expected.map(|(command, code)| (command.to_owned(), code)), "{line}");
            assert_eq!((output, code, None), run(line, false), "{line}");
        }
    }

    #[test]
    fn lines_in_the_syntax_of_bash_are_not_changed() {
        for line in ["function f { a | b; }", "[[ a =~ b|c ]]", "a &>log | b", "a |& b | c"] {
            assert!(Pipelines::of(line).is_none(), "{line}");
        }
    }
}
