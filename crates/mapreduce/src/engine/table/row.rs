//! Turns lines into the rows of a table.

use std::ops::Range;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder, Terminator};

use crate::logic::python::Quoting;
use crate::logic::text::UTF8_MARK;

/// Stands for a separator of several bytes, because the parser needs a single one. UTF-8 never contains it.
const WIDE_SEPARATOR: u8 = 0xfe;

/// How the fields of a file are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub(crate) separator: char,
    /// Whether spaces at the start of a field are dropped.
    pub(crate) is_spaced: bool,
    pub(crate) quoting: Quoting,
}

/// The fields of one or more lines.
#[derive(Clone, Debug, Default)]
pub(crate) struct Row {
    /// The number of its first line.
    pub(crate) line: u64,
    pub(super) last_line: u64,
    /// The first line on which text follows a closing quote, unless the dialect allows that.
    pub(super) stray_quote: Option<u64>,
    /// Whether it began with a byte order mark, as the first row of a file that was appended to another.
    pub(super) has_mark: bool,
    pub(super) has_quoted_cell: bool,
    text: Vec<u8>,
    /// The place of each cell in `text`, and whether it was quoted.
    cells: Vec<(Range<usize>, bool)>,
}

impl Row {
    pub(crate) fn len(&self) -> usize {
        self.cells.len()
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&[u8]> {
        self.cells.get(at).map(|(place, _)| &self.text[place.clone()])
    }

    /// Returns a cell without the white space around it. A missing cell is empty.
    pub(super) fn trimmed(&self, at: usize) -> &[u8] {
        self.get(at).unwrap_or_default().trim_ascii()
    }

    pub(crate) fn cells(&self) -> impl Iterator<Item = &[u8]> {
        self.cells.iter().map(|(place, _)| &self.text[place.clone()])
    }

    pub(crate) fn is_quoted(&self, at: usize) -> bool {
        self.cells.get(at).is_some_and(|(_, is_quoted)| *is_quoted)
    }

    /// Returns the positions of the cells that are not blank.
    pub(super) fn filled(&self) -> impl DoubleEndedIterator<Item = usize> {
        (0..self.len()).filter(|at| !self.trimmed(*at).is_empty())
    }

    pub(super) fn is_blank(&self) -> bool {
        self.filled().next().is_none()
    }

    /// Returns the number of cells up to the last one that is not blank.
    pub(super) fn width(&self) -> usize {
        self.filled().next_back().map_or(0, |at| at + 1)
    }

    /// Returns whether both rows have the same cells, apart from the spaces around them.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        (0..self.len().max(other.len())).all(|at| self.trimmed(at) == other.trimmed(at))
    }

    /// Removes the first byte of a cell.
    pub(super) fn shorten(&mut self, at: usize) {
        self.cells[at].0.start += 1;
    }

    pub(crate) fn contains(&self, byte: u8) -> bool {
        memchr::memchr(byte, &self.text).is_some()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len()
    }
}

/// Reads rows from lines.
pub(crate) struct Parser {
    dialect: Dialect,
    separator: u8,
    /// Created at the first quote, because that takes longer than reading a small file.
    reader: Option<Box<Reader>>,
    pub(crate) row: Row,
    /// The cell whose quote is open.
    open: Option<OpenCell>,
    input: Vec<u8>,
}

struct OpenCell {
    /// The start of the cell in the text of the row.
    start: usize,
    /// The bytes of the file that the cell has taken so far.
    written_bytes: usize,
    is_quoted: bool,
}

impl Parser {
    pub(crate) fn new(dialect: Dialect) -> Self {
        let separator = u8::try_from(dialect.separator).ok().filter(u8::is_ascii).unwrap_or(WIDE_SEPARATOR);
        Self { dialect, separator, reader: None, row: Row::default(), open: None, input: Vec::new() }
    }

    /// Returns whether the row continues on the next line.
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Returns whether a line is a whole row without quoted fields.
    pub(super) fn is_plain(&self, line: &[u8]) -> bool {
        !self.is_open() && (self.dialect.quoting == Quoting::None || memchr::memchr(b'"', line).is_none())
    }

    /// Adds a line, which has this number and line end. Returns whether the row is complete.
    pub(crate) fn push(&mut self, number: u64, mut line: &[u8], line_end: &[u8]) -> bool {
        self.row.last_line = number;
        if !self.is_open() {
            let row = &mut self.row;
            row.line = number;
            row.stray_quote = None;
            row.has_mark = line.starts_with(UTF8_MARK);
            row.has_quoted_cell = false;
            row.text.clear();
            row.cells.clear();
            line = line.trim_prefix(UTF8_MARK);
        }
        if self.is_plain(line) && (self.separator != WIDE_SEPARATOR || line.is_empty()) {
            self.split(line);
            return true;
        }
        self.parse(line, line_end)
    }

    /// Divides a line at each separator. Most lines have no quotes, and this is several times as fast as parsing them.
    fn split(&mut self, line: &[u8]) {
        self.row.text.extend_from_slice(line);
        let mut start = 0;
        for cell in line.split(|byte| *byte == self.separator) {
            let end = start + cell.len();
            let spaces = if self.dialect.is_spaced { leading_spaces(cell) } else { 0 };
            self.row.cells.push((start + spaces..end, false));
            start = end + 1;
        }
    }

    fn parse(&mut self, line: &[u8], line_end: &[u8]) -> bool {
        let Self { dialect, separator, reader, row, open, input } = self;
        let reader = reader.get_or_insert_with(|| {
            let mut builder = ReaderBuilder::new();
            builder
                .delimiter(*separator)
                .terminator(Terminator::Any(b'\n'))
                .quoting(dialect.quoting != Quoting::None);
            Box::new(builder.build())
        });
        let mut wide = [0; 4];
        let wide =
            (*separator == WIDE_SEPARATOR).then(|| dialect.separator.encode_utf8(&mut wide).as_bytes());
        input.clear();
        input.extend_from_slice(line);
        if let Some(wide) = wide {
            replace(input, 0, wide, &[WIDE_SEPARATOR]);
        }
        input.push(b'\n');
        let mut rest = &input[..];
        let mut length = row.text.len();
        loop {
            let mut cell = open.take().unwrap_or_else(|| {
                rest = &rest[if dialect.is_spaced { leading_spaces(rest) } else { 0 }..];
                let is_quoted = rest[0] == b'"' && dialect.quoting != Quoting::None;
                OpenCell { start: length, written_bytes: 0, is_quoted }
            });
            row.text.resize(row.text.len().max(length + rest.len() + 1), 0);
            let (result, read, written) = reader.read_field(rest, &mut row.text[length..]);
            let (raw, after) = rest.split_at(read);
            rest = after;
            length += written;
            let ReadFieldResult::Field { record_end } = result else {
                assert_eq!(result, ReadFieldResult::InputEmpty, "the output has room for all input");
                // The cell keeps the line end of the file.
                row.text.truncate(length - usize::from(cell.is_quoted));
                if !cell.is_quoted {
                    // The parser has skipped a line of spaces.
                    return true;
                }
                row.text.extend_from_slice(line_end);
                cell.written_bytes += read - 1 + line_end.len();
                *open = Some(cell);
                return false;
            };
            if cell.is_quoted {
                // The parser accepts any quotes. They were right if writing the cell again gives the same length.
                let text = &row.text[cell.start..length];
                let expected = text.len() + text.iter().filter(|byte| **byte == b'"').count() + 2;
                let is_right = raw[..read - 1].ends_with(b"\"") && cell.written_bytes + read - 1 == expected;
                if !is_right && dialect.quoting == Quoting::Strict {
                    row.stray_quote.get_or_insert(row.last_line);
                }
                row.has_quoted_cell = true;
                if let Some(wide) = wide {
                    row.text.truncate(length);
                    replace(&mut row.text, cell.start, &[WIDE_SEPARATOR], wide);
                    length = row.text.len();
                }
            }
            row.cells.push((cell.start..length, cell.is_quoted));
            if record_end {
                row.text.truncate(length);
                return true;
            }
        }
    }
}

fn leading_spaces(text: &[u8]) -> usize {
    text.iter().take_while(|byte| **byte == b' ').count()
}

/// Replaces each occurrence of `old` from `start` on.
fn replace(text: &mut Vec<u8>, start: usize, old: &[u8], new: &[u8]) {
    let rest = text.split_off(start);
    let mut copied = 0;
    for at in memchr::memmem::find_iter(&rest, old) {
        text.extend(rest[copied..at].iter().chain(new));
        copied = at + old.len();
    }
    text.extend(&rest[copied..]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rows(text: &str, separator: char) -> Vec<Row> {
        let mut parser = Parser::new(Dialect { separator, is_spaced: false, quoting: Quoting::Strict });
        let mut rows = Vec::new();
        for (line, number) in text.split_terminator('\n').zip(1..) {
            if parser.push(number, line.as_bytes(), b"\n") {
                rows.push(parser.row.clone());
            }
        }
        rows
    }

    proptest! {
        #[test]
        fn written_rows_are_read_back(
            table in prop::collection::vec(prop::collection::vec(("[a é,\"\n]{0,5}", any::<bool>()), 2..4), 1..4),
            separator in prop::sample::select(vec![',', 'é']),
        ) {
            let write = |(cell, is_quoted): &(String, bool)| match *is_quoted || cell.contains([separator, '"', '\n']) {
                true => format!("\"{}\"", cell.replace('"', "\"\"")),
                false => cell.clone(),
            };
            let line = |row: &Vec<_>| row.iter().map(write).collect::<Vec<_>>().join(&separator.to_string()) + "\n";
            let found = rows(&table.iter().map(line).collect::<String>(), separator);
            prop_assert_eq!(found.len(), table.len());
            for (row, cells) in found.iter().zip(&table) {
                prop_assert!(row.cells().eq(cells.iter().map(|(cell, _)| cell.as_bytes())));
                prop_assert_eq!(row.stray_quote, None);
            }
        }
    }

    #[test]
    fn text_after_a_closing_quote_is_noticed() {
        for (text, line) in
            [("\"a\"b", 1), ("\"a\"b\"", 1), ("x,\"a\" ,y", 1), ("\"a\nb\"\"\"c", 2), ("\"\"a\"\"", 1)]
        {
            assert_eq!(rows(text, ',')[0].stray_quote, Some(line), "{text}");
        }
        assert_eq!(rows("5\" nail,\"\"\"\"", ',')[0].stray_quote, None);
    }
}
