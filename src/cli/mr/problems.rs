//! Warnings about a job that succeeds: input files that were not read completely, and what its commands reported.

use super::show;
use crate::cli::output;
use crate::logic::mapreduce::coordinator::JobStatus;
use crate::logic::mapreduce::counters::{DROPPED_COUNTERS, MAX_NAMES, TASK};
use crate::logic::mapreduce::problems::FileProblems;

/// Prints a warning with the first files, if there are any. `what` describes them, such as `damaged input files`.
pub(super) fn warn(what: &str, files: &FileProblems) {
    if files.count > 0 {
        output::warn(text(what, files));
    }
}

/// Prints the warnings of commands, the end of their standard error, and a warning if counters were dropped.
pub(super) fn warn_of_commands(status: &JobStatus) {
    for warning in show::warnings(status) {
        output::warn(show::field(&warning));
    }
    if status.stderr.tasks > 0 {
        output::warn(show::stderr(&status.stderr));
    }
    if status.counters.get(TASK, DROPPED_COUNTERS) > 0 {
        output::warn(format_args!(
            "the job has more than {MAX_NAMES} counters, so some are missing or too low; write such figures to \
             its output"
        ));
    }
}

fn text(what: &str, FileProblems { count, first }: &FileProblems) -> String {
    let mut text = format!("{what}: {count}");
    for file in first {
        text += &format!("\n  {}", show::field(file));
    }
    match count.saturating_sub(first.len() as u64) {
        0 => text,
        more => text + &format!("\n  and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_files_are_listed() {
        let files = FileProblems { count: 3, first: vec!["a is damaged".into(), "b is damaged".into()] };
        assert_eq!(
            text("damaged files", &files),
            "damaged files: 3\n  a is damaged\n  b is damaged\n  and 1 more"
        );
    }
}
