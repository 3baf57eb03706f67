//! The options of a job for reading its input, and the counters of input that it may have misread.

use super::job::Job;
use super::text::Encoding;

/// Counts the lines in which a built-in mapper, or a job of functions, found bytes that are not UTF-8.
pub const LINES_NOT_UTF8: &str = "input lines that are not UTF-8";
/// Counts the lines of UTF-16 or UTF-32 in which characters were replaced.
pub const LINES_WITH_INVALID_CHARACTERS: &str = "input lines with invalid characters";
/// Counts the files whose first line contains a CR.
pub const FILES_WITH_CR: &str = "input files with CR in a line";
/// Counts the files that look like UTF-16, but have no byte order mark.
pub const FILES_LIKE_UTF16: &str = "input files that look like UTF-16";
/// Counts the parts of CSV and TSV files that a job of functions has read without the header of their file.
#[doc(hidden)]
pub const PARTS_WITHOUT_HEADER: &str = "parts of CSV files without the header";
/// Counts the lines of CSV files with an odd number of quotes that a job of functions has read.
#[doc(hidden)]
pub const LINES_WITH_OPEN_QUOTE: &str = "CSV lines with an open quote";

/// Returns whether the first line of a table looks like a header for a later `row`: some column has text above a
/// number. In CSV, where headers are customary, a first line without numbers is enough.
pub(crate) fn is_header(first: &[u8], row: &[u8], is_tsv: bool) -> bool {
    let separators: &[u8] = if is_tsv { b"\t" } else { b",;\t|" };
    // For each field, whether it is a number or a date. `None` if it is blank.
    let kinds = |line: &[u8]| -> Vec<Option<bool>> {
        let kind = |field: &[u8]| {
            let has_digit = field.iter().any(u8::is_ascii_digit);
            let has_text = field.iter().any(|it| it.is_ascii_alphabetic() || !it.is_ascii());
            (has_digit || has_text).then_some(!has_text)
        };
        line.split(|it| separators.contains(it)).map(kind).collect()
    };
    let names = kinds(first);
    let is_above_number = |(name, value)| (name, value) == (Some(false), Some(true));
    (!is_tsv && !names.contains(&Some(true))) || names.into_iter().zip(kinds(row)).any(is_above_number)
}

impl Job {
    /// Gives the mapper of each part of a divided file the first line of the file before its own lines.
    pub fn repeat_header(&mut self) {
        self.options.header = true;
    }

    /// Lets one mapper read each file from its start to its end, for records that span lines.
    pub fn keep_files_whole(&mut self) {
        self.options.whole_files = true;
    }

    /// Lets a CR end a line also if no LF follows, in the input and in the output of commands.
    pub fn end_lines_at_cr(&mut self) {
        self.options.cr_ends_lines = true;
    }

    /// Sets the encoding of the input files that have no byte order mark. Mappers get their lines in UTF-8.
    pub fn set_input_encoding(&mut self, encoding: Encoding) {
        self.options.encoding = Some(encoding);
    }
}
