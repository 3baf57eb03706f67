//! Options that decide which lines a mapper gets.

use crate::logic::mapreduce::options::JobOptions;
use crate::logic::mapreduce::text::Encoding;

// Not a doc comment, which would replace the descriptions of the commands.
#[derive(Debug, clap::Args)]
pub(super) struct ReadingArgs {
    /// Begin each part of a divided file with the first line of the file, such as the column names of CSV
    #[arg(long, help_heading = "Files")]
    header: bool,
    /// Encoding of files without a byte order mark: latin1, utf-16le, windows-1251, gbk, shift_jis, or another of the
    /// Encoding Standard [default: utf-8]
    #[arg(long, value_name = "ENCODING", help_heading = "Files")]
    encoding: Option<Encoding>,
    /// Read lines that are not valid in their encoding, instead of failing
    #[arg(long, help_heading = "Files")]
    allow_invalid_text: bool,
    /// Let a CR end a line also if no LF follows [default: only in a file that has no LF]
    #[arg(long, help_heading = "Files")]
    cr_ends_lines: bool,
}

impl ReadingArgs {
    pub(super) fn options(&self) -> JobOptions {
        let Self { header, cr_ends_lines, encoding, allow_invalid_text: allows_invalid_text } = *self;
        let encoding = encoding.filter(|encoding| *encoding != Encoding::Utf8);
        JobOptions { header, cr_ends_lines, encoding, allows_invalid_text, ..JobOptions::default() }
    }
}
