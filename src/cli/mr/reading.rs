//! Options that decide which lines a mapper gets, and warnings about input that it may have misread.

use crate::cli::output::warn;
use crate::logic::mapreduce::counters::{Counters, TASK};
use crate::logic::mapreduce::options::JobOptions;
use crate::logic::mapreduce::reading::{
    FILES_LIKE_UTF16, FILES_WITH_CR, LINES_NOT_UTF8, LINES_WITH_INVALID_CHARACTERS, LINES_WITH_OPEN_QUOTE,
    PARTS_WITHOUT_HEADER,
};
use crate::logic::mapreduce::text::Encoding;

/// The counters of doubtful input, each with its effect and the remedy.
const WARNINGS: [(&str, &str); 6] = [
    (
        PARTS_WITHOUT_HEADER,
        "a job that takes the first line that it sees for the header loses a row in each; use --format csv in Python, \
         or else --header or --whole-files",
    ),
    (
        LINES_WITH_OPEN_QUOTE,
        "a row with a line break between quotes has reached map as several lines; use --format csv in Python",
    ),
    (
        LINES_NOT_UTF8,
        "their bytes beyond ASCII were not read as letters; if the input is Latin-1 or Windows-1252, use --encoding \
         latin1",
    ),
    (
        LINES_WITH_INVALID_CHARACTERS,
        "they are not valid in the encoding of their file, and were replaced by U+FFFD",
    ),
    (FILES_WITH_CR, "only LF and CRLF end a line; if CR is their line end, use --cr-ends-lines"),
    (
        FILES_LIKE_UTF16,
        "they have no byte order mark, so they were not decoded; use --encoding utf-16le or utf-16be",
    ),
];

// Not a doc comment, which would replace the descriptions of the commands.
#[derive(Debug, clap::Args)]
pub(super) struct ReadingArgs {
    /// Begin each part of a divided file with the first line of the file, such as the column names of CSV
    #[arg(long, help_heading = "Files")]
    header: bool,
    /// Encoding of files without a byte order mark: utf-8, latin1, utf-16le, utf-16be, utf-32le or utf-32be [default:
    /// utf-8]
    #[arg(long, value_name = "ENCODING", help_heading = "Files")]
    encoding: Option<Encoding>,
    /// Let a CR end a line also if no LF follows
    #[arg(long, help_heading = "Files")]
    cr_ends_lines: bool,
}

impl ReadingArgs {
    pub(super) fn options(&self) -> JobOptions {
        let Self { header, cr_ends_lines, encoding } = *self;
        let encoding = encoding.filter(|encoding| *encoding != Encoding::Utf8);
        JobOptions { header, cr_ends_lines, encoding, ..JobOptions::default() }
    }
}

/// Prints a warning for each kind of doubtful input that a job has counted. The remedies are options of `mr run`.
pub(super) fn warn_about_input(counters: &Counters, with_remedies: bool) {
    for (name, advice) in WARNINGS {
        let advice = match advice.split_once("; ") {
            Some((effect, _)) if !with_remedies => effect,
            _ => advice,
        };
        match counters.get(TASK, name) {
            0 => {}
            count => warn(format_args!("{name}: {count}; {advice}")),
        }
    }
}
