//! The options of a job for reading its input.

use super::job::Job;
use super::text::Encoding;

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

    /// Lets mappers read lines that are not valid in their encoding, which otherwise fail a job that needs text.
    pub fn allow_invalid_text(&mut self) {
        self.options.allows_invalid_text = true;
    }

    /// Sets the encoding of the input files that have no byte order mark. Mappers get their lines in UTF-8.
    pub fn set_input_encoding(&mut self, encoding: Encoding) {
        self.options.encoding = Some(encoding);
    }
}
