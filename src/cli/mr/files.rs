//! --file: checks that the commands of a job will find their files, wherever the job runs.

use std::path::{Component, Path, PathBuf};

use crate::logic::mapreduce::job::{Function, Job, Role};
use crate::mapreduce::workspace::Layout;
use crate::node::exit::Failure;

/// Words before a command, or after it.
const KEYWORDS: [&str; 16] = [
    "if", "then", "else", "elif", "fi", "while", "until", "do", "done", "{", "}", "!", "exec", "time", "env",
    "nice",
];

/// Rejects a job if one of its commands names a file on this machine that is not shipped with the job.
/// `dashes` begin the options that the error names.
pub(super) fn check_commands(job: &Job, dashes: &str) -> Result<(), Failure> {
    let functions = [
        (Role::Mapper, Some(&job.mapper)),
        (Role::Combiner, job.combiner.as_ref()),
        (Role::Reducer, Some(&job.reducer)),
    ];
    let archives = &job.options.archives;
    let is_in_archive = |word: &String| {
        let first = Path::new(word).iter().find(|part| *part != ".");
        archives.iter().any(|archive| first.is_some_and(|first| first == archive.name.as_str()))
    };
    for (role, function) in functions {
        let Some(Function::Command { line }) = function else { continue };
        for word in possible_files(line).into_iter().filter(|word| !is_in_archive(word)) {
            if Path::new(&word).is_relative() && Path::new(&word).is_file() && !is_shipped(&word, &job.files)
            {
                return Err(Failure::usage(remedy(dashes, role, &word, &job.files)));
            }
        }
    }
    Ok(())
}

/// Returns a warning if the commands of an isolated job that ships nothing miss files of the current directory.
pub(super) fn note_left_out(job: &Job) -> Option<String> {
    const MAX_NAMES: usize = 5;
    let left_out = Layout::of_caller(job).left_out;
    let names = left_out.iter().take(MAX_NAMES).map(|name| super::show::field(name)).collect::<Vec<_>>();
    let more = if left_out.len() > MAX_NAMES { ", ..." } else { "" };
    (!names.is_empty()).then(|| {
        format!(
            "tasks get a copy of the current directory without {}{more}, because of the size; if they need these, use \
             absolute paths",
            names.join(", ")
        )
    })
}

/// Returns the words of a shell command that may be files: those that contain `.` or `/`, and programs that are not
/// installed.
fn possible_files(line: &str) -> Vec<String> {
    let is_operator = |c| "|&;()<>".contains(c);
    let mut found = Vec::new();
    let mut is_program = true;
    let mut is_output = false;
    // A command ends at the end of its line. The shell reports a quote that is not closed.
    let words = shlex::split(&line.replace('\n', "\n;")).unwrap_or_default();
    // Operators need no spaces around them. Quoted ones are found, too, but what is next to them is rarely a file.
    for part in words.iter().flat_map(|word| word.split_inclusive(is_operator)) {
        let word = part.trim_end_matches(is_operator);
        if !word.is_empty() {
            let is_prefix = word.contains('=') || KEYWORDS.contains(&word);
            let may_be_file = word.contains(['.', '/']) || (is_program && !is_prefix && !is_installed(word));
            is_program &= is_prefix;
            if !std::mem::take(&mut is_output) && may_be_file {
                found.push(word.to_owned());
            }
        }
        if let Some(operator) = part[word.len()..].chars().next() {
            is_output = operator == '>';
            is_program |= !['<', '>'].contains(&operator);
        }
    }
    found
}

/// Returns whether the shell finds a program with this name.
fn is_installed(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(name).is_file())
}

/// Returns whether this path exists in the working directory of the job.
fn is_shipped(word: &str, files: &[String]) -> bool {
    let mut parts = Path::new(word).components().filter(|part| *part != Component::CurDir);
    let Some(Component::Normal(first)) = parts.next() else { return false };
    let rest: PathBuf = parts.collect();
    let mut files = files.iter().map(Path::new).filter(|file| file.file_name() == Some(first));
    files.any(|file| if rest.as_os_str().is_empty() { file.exists() } else { file.join(&rest).exists() })
}

/// Returns what the user has to do so that the workers find a file.
fn remedy(dashes: &str, role: Role, word: &str, files: &[String]) -> String {
    let name = Path::new(word).file_name().unwrap_or_default().display();
    let shipped = files.iter().find_map(|file| {
        let rest = word_below(word, file)?;
        Some((file, Path::new(file).file_name()?.display().to_string() + &rest))
    });
    match shipped {
        Some((file, name)) => {
            format!(
                "{word} will be {name} on the workers, because of {dashes}file {file}; write ./{name} in {dashes}{role}"
            )
        }
        None if is_shipped(word, &[word.to_owned()]) => {
            format!("{word} is a file on this machine; ship it with {dashes}file {word}")
        }
        None => format!(
            "{word} is a file on this machine; ship it with {dashes}file {word}, and write ./{name} in {dashes}{role}"
        ),
    }
}

/// If the file is, or is in, the shipped file or directory, returns its path below that, such as `/a.py`.
fn word_below(word: &str, shipped: &str) -> Option<String> {
    let word = std::fs::canonicalize(word).ok()?;
    let shipped = std::fs::canonicalize(shipped).ok()?;
    let rest = word.strip_prefix(shipped).ok()?;
    Some(if rest.as_os_str().is_empty() { String::new() } else { format!("/{}", rest.display()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_that_may_be_files_are_found() {
        for (line, expected) in [
            ("./m.py", &["./m.py"][..]),
            ("python3 m.py|sort>out.txt", &["m.py"]),
            ("cat", &[]),
            ("no-such-program arguments", &["no-such-program"]),
            ("LANG=C no-such-program; if no-such-program-2; then\nno-such-program-3 x; fi", {
                &["no-such-program", "no-such-program-2", "no-such-program-3"]
            }),
            ("grep -f words.txt <in/x 2>err.log", &["words.txt", "in/x"]),
            (r#"awk '{print "a|b.c" > "x"}' "two words.txt" it\'s.txt"#, {
                &["b.c\" ", "two words.txt", "it's.txt"]
            }),
            ("cat # a.txt\nno-such-program", &["no-such-program"]),
            ("echo 'not closed.txt", &[]),
        ] {
            assert_eq!(possible_files(line), expected, "{line}");
        }
    }
}
