//! Error messages for failed commands: where and how it failed, its last output, and how to reproduce it.

use std::fmt::Write;

use super::command::Command;
use crate::engine::input;
use crate::logic::failure::TaskFailure;
use crate::logic::job::Role;
use crate::logic::options::JobOptions;
use crate::logic::split::{Compression, FileRange, is_url};
use crate::logic::stores::is_store_variable;
use crate::logic::text::Encoding;

/// Returns the failure of a command. `tail` is the end of its standard error.
pub(super) fn explain(command: &Command<'_>, reason: &str, tail: &str) -> TaskFailure {
    let options = &command.task.options;
    // The command of a job with frames is Quorate's own. The user knows only the functions that it calls.
    let mut text = if options.framed_input {
        format!("the {} of {} {reason}", command.role, command.task.setup.job.name)
    } else {
        format!("the {} `{}` {reason}", command.role, command.line)
    };
    // A mapper that reads several files knows only the first.
    let range = if options.has_one_mapper() { None } else { command.range };
    if let Some(range) = range {
        let _ = write!(text, "\n  input: {range}");
    }
    match tail {
        "" => text.push_str("\n  it wrote nothing to standard error"),
        tail => {
            text.push_str("\n  the end of its standard error:");
            for line in tail.lines() {
                let _ = write!(text, "\n    {line}");
            }
        }
    }
    if let Some((range, rules)) = range.zip(options.streaming.as_ref()) {
        if rules.map_input.is_none() && options.record_delimiter.is_none() && !is_url(&range.file) {
            let file = quote_file(&rules.url(&range.file));
            let line = quote(command.line);
            let _ = write!(text, "\n  to reproduce it: hadoop fs -text {file} | sh -c {line}");
        }
    } else if let Some(range) = range {
        let place = if command.task.setup.job.files.is_empty() {
            ""
        } else {
            " in a directory with the files of --file"
        };
        let command_line = format!("{} | {}", read_range(options, range), shell_command(command, range));
        let _ = write!(text, "\n  to reproduce it{place}: {command_line}");
    } else if command.role == Role::Reducer && !options.framed_input {
        let setup = &command.task.setup;
        let file = command.task.options.naming(setup.job.output.form).file_name(command.task.attempt.task);
        let of_mr_run = format!("--reducer cat --reducers {}", setup.reducers);
        let change = options.wording(&of_mr_run, "-reducer cat");
        let _ = write!(text, "\n  to get its input, run the job with {change}; it is then in {file}");
    }
    TaskFailure::function(text)
}

fn read_range(options: &JobOptions, range: &FileRange) -> String {
    let bytes = match range.compression {
        Compression::Plain => format!(" --bytes {}-{}", range.offset, range.offset + range.length),
        _ => String::new(),
    };
    let encoding = options.encoding.unwrap_or_default();
    let options = [
        (options.header, " --header".to_owned()),
        (options.cr_ends_lines, " --cr-ends-lines".to_owned()),
        (encoding != Encoding::Utf8, format!(" --encoding {}", encoding.name())),
    ];
    let options: String = options.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)).collect();
    format!("quorate mr cat {}{bytes}{options}", quote_file(&range.file))
}

fn shell_command(command: &Command<'_>, range: &FileRange) -> String {
    let job_variables = command.task.setup.job.environment.iter();
    // The text appears in logs and in the status, so it must not contain credentials.
    let job_variables = job_variables.filter(|(name, _)| !is_store_variable(name));
    let job_variables: String =
        job_variables.map(|(name, value)| format!("{name}={} ", quote(value))).collect();
    let path = if command.task.setup.job.files.is_empty() { "" } else { "PATH=\"$PWD:$PATH\" " };
    let file = quote_file(&input::absolute(&range.file));
    let line = quote(command.line);
    format!("mapreduce_map_input_file={file} {job_variables}{path}sh -c {line}")
}

/// Quotes the name of a file for the shell, without control characters.
fn quote_file(name: &str) -> String {
    if !name.contains(char::is_control) {
        return quote(name);
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._".contains(&byte);
    let escape = |byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("\\{byte:03o}") };
    format!("\"$(printf '{}')\"", name.bytes().map(escape).collect::<String>())
}

/// Quotes a word for the shell.
fn quote(word: &str) -> String {
    // The shell cannot receive words with a zero byte, either.
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), |quoted| quoted.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_words_are_parsed_by_the_shell() {
        for word in ["", "plain.txt", "two words", "it's", "$HOME `x` \"y\" \\", "a\nb\t", "-\x1b%é'1"] {
            let out = std::process::Command::new("sh")
                .arg("-c")
                .arg(format!("printf %s {} {}", quote(word), quote_file(word)))
                .output()
                .expect("sh runs");
            assert_eq!(String::from_utf8_lossy(&out.stdout), word.repeat(2));
        }
    }
}
