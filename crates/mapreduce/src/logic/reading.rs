//! The options of a job for reading its input, and the counters of input that it may have misread.

use super::job::Job;
use super::text::Encoding;

const HEADER: &str = "HEADER";
const WHOLE_FILES: &str = "WHOLE_FILES";
const CR_ENDS_LINES: &str = "CR_ENDS_LINES";
const ENCODING: &str = "ENCODING";
/// Set by the planner, so that older workers do not get the job.
const NEW_FORMATS: &str = "NEW_FORMATS";

/// Counts the lines in which a built-in mapper found bytes that are not UTF-8.
pub const LINES_NOT_UTF8: &str = "input lines that are not UTF-8";
/// Counts the lines of UTF-16 or UTF-32 in which characters were replaced.
pub const LINES_WITH_INVALID_CHARACTERS: &str = "input lines with invalid characters";
/// Counts the files whose first line contains a CR.
pub const FILES_WITH_CR: &str = "input files with CR in a line";
/// Counts the files that look like UTF-16, but have no byte order mark.
pub const FILES_LIKE_UTF16: &str = "input files that look like UTF-16";

/// How a task turns a file into lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// Whether each part of a file begins with the first line of the file.
    pub header: bool,
    pub cr_ends_lines: bool,
    /// The encoding of files without a byte order mark.
    pub encoding: Encoding,
    /// Whether the reader of a later part of an object needs its first bytes, which costs a request.
    pub has_new_formats: bool,
}

impl Job {
    /// Gives the mapper of each part of a divided file the first line of the file before its own lines.
    pub fn repeat_header(&mut self) {
        self.set_option(HEADER, "1");
    }

    /// Lets one mapper read each file from its start to its end, for records that span lines.
    pub fn keep_files_whole(&mut self) {
        self.set_option(WHOLE_FILES, "1");
    }

    /// Lets a CR end a line also if no LF follows, in the input and in the output of commands.
    pub fn end_lines_at_cr(&mut self) {
        self.set_option(CR_ENDS_LINES, "1");
    }

    /// Sets the encoding of the input files that have no byte order mark. Mappers get their lines in UTF-8.
    pub fn set_input_encoding(&mut self, encoding: Encoding) {
        self.set_option(ENCODING, encoding.name());
    }

    /// Records that the input has a compression or a byte order mark that workers below feature level 6 misread.
    #[doc(hidden)]
    pub fn note_new_formats(&mut self) {
        self.set_option(NEW_FORMATS, "1");
    }

    #[doc(hidden)]
    pub fn keeps_files_whole(&self) -> bool {
        self.option(WHOLE_FILES) == Some("1")
    }

    #[doc(hidden)]
    pub fn cr_ends_lines(&self) -> bool {
        self.option(CR_ENDS_LINES) == Some("1")
    }

    /// Returns an error if the encoding is unknown, as one of a later release may be.
    #[doc(hidden)]
    pub fn reading(&self) -> Result<Reading, String> {
        Ok(Reading {
            header: self.option(HEADER) == Some("1"),
            cr_ends_lines: self.cr_ends_lines(),
            encoding: self.option(ENCODING).map_or(Ok(Encoding::Utf8), str::parse)?,
            has_new_formats: self.option(NEW_FORMATS) == Some("1"),
        })
    }
}
