//! The first lines of a file, which decide how it is read.

use super::row::{Dialect, Parser, Row};
use crate::engine::line_reader::LineReader;
use crate::logic::failure::TaskFailure;

const MAX_LINES: usize = 200;
const MAX_BYTES: usize = 1 << 20;

/// A line of a sample.
pub(super) struct Line {
    pub(super) number: u64,
    pub(super) text: Vec<u8>,
    pub(super) end: &'static [u8],
}

/// The lines of a file from its start, or from the header that the user has named.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) lines: Vec<Line>,
    /// The separator that a first line such as `sep=;` declares. That line is not in `lines`.
    pub(super) declared: Option<char>,
    /// The number of the line after the sample.
    pub(super) next_line: u64,
    pub(super) is_whole_file: bool,
}

/// A row of a sample that is not blank.
pub(super) struct SampleRow {
    pub(super) row: Row,
    pub(super) follows_blank: bool,
}

impl std::ops::Deref for SampleRow {
    type Target = Row;

    fn deref(&self) -> &Row {
        &self.row
    }
}

impl Sample {
    /// Reads the sample of a file. The lines before `first_line` are left out.
    pub(super) fn read(reader: &mut LineReader<'_>, first_line: u64) -> Result<Self, TaskFailure> {
        let mut sample = Self { next_line: 1, ..Self::default() };
        let mut bytes = 0;
        while sample.lines.len() < MAX_LINES && bytes < MAX_BYTES {
            let Some((_, text, end)) = reader.next_with_end()? else {
                sample.is_whole_file = true;
                break;
            };
            let number = sample.next_line;
            sample.next_line += 1;
            if let Some(separator) = declared_separator(text).filter(|_| number == 1) {
                sample.declared = Some(separator);
            } else if number >= first_line {
                bytes += text.len();
                sample.lines.push(Line { number, text: text.to_vec(), end });
            }
        }
        Ok(sample)
    }

    /// Returns the complete rows that are not blank, and whether the file ends within a quote.
    pub(super) fn rows(&self, dialect: Dialect) -> (Vec<SampleRow>, bool) {
        let mut parser = Parser::new(dialect);
        let mut rows = Vec::new();
        let mut follows_blank = false;
        for line in &self.lines {
            if parser.push(line.number, &line.text, line.end) {
                let is_blank = parser.row.is_blank();
                if !is_blank {
                    rows.push(SampleRow { row: std::mem::take(&mut parser.row), follows_blank });
                }
                follows_blank = is_blank;
            }
        }
        (rows, parser.is_open() && self.is_whole_file)
    }

    pub(super) fn contains(&self, text: &[u8]) -> bool {
        self.lines.iter().any(|line| memchr::memmem::find(&line.text, text).is_some())
    }
}

/// Excel reads such a line, so programs write it.
fn declared_separator(line: &[u8]) -> Option<char> {
    str::from_utf8(line).ok()?.trim_matches('"').strip_prefix("sep=")?.parse().ok()
}
