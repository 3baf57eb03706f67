//! Protects a job of functions that reads a file named `.csv` or `.tsv` by lines, and takes each line for a row.

use super::header;
use super::layout::Layout;
use super::records::open;
use super::sample::Sample;
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::Job;
use crate::logic::options::JobOptions;
use crate::logic::python::TableRules;
use crate::logic::split::{FileRange, InputFile};

/// The problem of a line for which [`opens_quote`] holds.
pub(crate) const OPEN_QUOTE: &str = "a quoted field continues on the next line, but map gets lines; use \
    `--format csv` in Python, or say that map expects this with `--whole-files` or `--format lines`";

/// Returns whether the lines of a file need these checks. `suffix` is `csv` or `tsv`.
pub(crate) fn is_checked(options: &JobOptions, path: &str, suffix: &str) -> bool {
    // The last suffix may be that of a compression.
    let is_named = path.rsplit('.').take(2).any(|it| it.eq_ignore_ascii_case(suffix));
    is_named && options.framed_input && !options.lines_are_records && !options.whole_files
}

/// Returns whether a line ends within a quoted field.
pub(crate) fn opens_quote(line: &[u8]) -> bool {
    let mut quotes = memchr::memchr_iter(b'"', line);
    quotes.clone().count() % 2 == 1 && quotes.any(|at| at == 0 || b",;\t|".contains(&line[at - 1]))
}

/// Returns whether a file must not be divided, because the mappers of its other parts would miss its header.
///
/// # Errors
/// If the user has asked for parts of a certain size.
pub(crate) fn needs_header(file: &InputFile, job: &Job, control: &Control) -> Result<bool, TaskFailure> {
    let is_table = |suffix| is_checked(&job.options, &file.path, suffix);
    if job.options.header || !(is_table("csv") || is_table("tsv")) {
        return Ok(false);
    }
    let range = FileRange::from(file.clone());
    let sample = Sample::read(&mut open(&range, job, control)?, 0)?;
    let rules = TableRules { header_line: Some(0), ..TableRules::default() };
    let Ok(layout) = Layout::find(&file.path, &sample, &rules) else { return Ok(false) };
    let (rows, _) = sample.rows(layout.dialect);
    // In CSV, where headers are customary, a first line without numbers is enough.
    let has_header = !rows.is_empty()
        && (header::names_numbers(&rows, 0) || (is_table("csv") && !header::could_be_data(&rows, 0)));
    if has_header && (job.limits.split_bytes.is_some() || job.limits.lines_per_task.is_some()) {
        return Err(TaskFailure::permanent(format!(
            "{}, line 1: this looks like a header, which the other parts of the file would lack; use `--format csv` in \
             Python, repeat the line in each part with `--header`, or say that map needs no header with `--format \
             lines`",
            file.path
        )));
    }
    Ok(has_header)
}
