//! Finds the places at which a CSV file can be divided.
//!
//! Whether a line break is between quotes depends on the separator, which only the mapper finds out. So the search
//! follows every dialect that the mapper may choose, and divides the file where a row begins in all of them. A dialect
//! in which the file is malformed drops out: a mapper that chooses it fails.
//!
//! The rules are those of `engine/python/_quorate_job/layout.py` and of Python's module `csv`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const SEPARATORS: [&str; 4] = [",", ";", "\t", "|"];
/// The mapper finds the dialect and the header in this many lines, or else within this many bytes.
const HEAD_LINES: u64 = 200;
const HEAD_BYTES: u64 = 5 << 20;

/// How a job reads CSV, and where its files were divided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvSplit {
    /// The separator, if the user has named it.
    pub delimiter: Option<char>,
    /// The lines before this one are not CSV.
    pub header_line: u64,
    /// Quotes are ordinary characters.
    pub ignores_quotes: bool,
    /// Text may follow a closing quote.
    pub is_lenient: bool,
    /// The files that the planner has divided, by their paths.
    pub files: BTreeMap<String, Division>,
}

/// The parts of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Division {
    /// The length of the start of the file that each mapper needs. The first part contains it.
    pub head_bytes: u64,
    /// The offset and the line number at which each part but the first begins.
    pub starts: Vec<(u64, u64)>,
    /// The first malformed row in each dialect that has one.
    pub malformed: Vec<Malformed>,
}

/// A row whose quotes are wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Malformed {
    dialect: Dialect,
    /// The line on which the row begins.
    line: u64,
    /// The line on which text follows a closing quote. `None`: the quote is never closed.
    closed_on: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Dialect {
    separator: String,
    /// Spaces at the start of a field are skipped.
    is_spaced: bool,
}

/// The state of a reader of one dialect between two lines.
struct Reader {
    dialect: Dialect,
    /// If a quote is open, the line on which its row begins.
    open_row: Option<u64>,
}

impl Reader {
    /// Reads a line, which has its quotes at these positions.
    fn read(
        &mut self,
        number: u64,
        line: &[u8],
        quotes: &[usize],
        is_lenient: bool,
    ) -> Result<(), Malformed> {
        let separator = self.dialect.separator.as_bytes();
        let row = self.open_row.unwrap_or(number);
        let mut quotes = quotes.iter();
        while let Some(&at) = quotes.next() {
            if self.open_row.is_none() {
                let mut before = &line[..at];
                while self.dialect.is_spaced
                    && let [rest @ .., b' '] = before
                {
                    before = rest;
                }
                self.open_row = (before.is_empty() || before.ends_with(separator)).then_some(row);
                continue;
            }
            match &line[at + 1..] {
                [b'"', ..] => _ = quotes.next(),
                after if is_lenient || after.is_empty() || after.starts_with(separator) => {
                    self.open_row = None
                }
                _ => {
                    return Err(Malformed {
                        dialect: self.dialect.clone(),
                        line: row,
                        closed_on: Some(number),
                    });
                }
            }
        }
        Ok(())
    }
}

/// One pass over the lines of a file.
pub(crate) struct Search<'a> {
    rules: &'a CsvSplit,
    part_bytes: u64,
    readers: Vec<Reader>,
    found: Division,
    lines: u64,
    header_offset: u64,
    part_offset: u64,
    /// The positions of the quotes in the present line.
    quotes: Vec<usize>,
}

impl<'a> Search<'a> {
    /// The dialects that an earlier pass has found `malformed` are left out.
    pub(crate) fn new(rules: &'a CsvSplit, part_bytes: u64, malformed: Vec<Malformed>) -> Self {
        let found = Division { malformed, ..Division::default() };
        Self {
            rules,
            part_bytes,
            readers: Vec::new(),
            found,
            lines: 0,
            header_offset: 0,
            part_offset: 0,
            quotes: Vec::new(),
        }
    }

    /// Takes the next line, in UTF-8 and without its end, and its offset in the file.
    pub(crate) fn read(&mut self, offset: u64, line: &[u8]) {
        self.lines += 1;
        if self.lines < self.rules.header_line {
            return;
        }
        if self.lines == self.rules.header_line.max(1) {
            self.header_offset = offset;
            let declared = declared_separator(line).filter(|_| self.lines == 1);
            self.start_readers(self.rules.delimiter.or(declared));
            if declared.is_some() {
                return;
            }
        }
        self.divide_if_due(offset);
        if self.readers.is_empty() || memchr::memchr(b'"', line).is_none() {
            return;
        }
        self.quotes.clear();
        self.quotes.extend(memchr::memchr_iter(b'"', line));
        self.readers.retain_mut(|reader| {
            let result = reader.read(self.lines, line, &self.quotes, self.rules.is_lenient);
            result.map_err(|row| self.found.malformed.push(row)).is_ok()
        });
    }

    fn start_readers(&mut self, separator: Option<char>) {
        let separators = match separator {
            _ if self.rules.ignores_quotes => Vec::new(),
            Some(separator) => vec![separator.to_string()],
            None => SEPARATORS.map(str::to_owned).into(),
        };
        for separator in separators {
            for is_spaced in [false, true] {
                let dialect = Dialect { separator: separator.clone(), is_spaced };
                if self.found.malformed.iter().all(|row| row.dialect != dialect) {
                    self.readers.push(Reader { dialect, open_row: None });
                }
            }
        }
    }

    fn divide_if_due(&mut self, offset: u64) {
        if self.found.head_bytes == 0 {
            if self.lines - self.rules.header_line <= HEAD_LINES && offset - self.header_offset < HEAD_BYTES {
                return;
            }
            self.found.head_bytes = offset;
        }
        if offset - self.part_offset >= self.part_bytes && self.readers.iter().all(|it| it.open_row.is_none())
        {
            self.found.starts.push((offset, self.lines));
            self.part_offset = offset;
        }
    }

    pub(crate) fn parts(&self) -> usize {
        self.found.starts.len() + 1
    }

    pub(crate) fn finish(mut self) -> Division {
        for Reader { dialect, open_row } in self.readers {
            self.found.malformed.extend(open_row.map(|line| Malformed { dialect, line, closed_on: None }));
        }
        self.found
    }
}

/// Returns the separator that a line such as `sep=;` names.
fn declared_separator(line: &[u8]) -> Option<char> {
    let line = str::from_utf8(line).ok()?;
    let mut rest = line.trim_prefix('"').strip_prefix("sep=")?.chars();
    let separator = rest.next()?;
    matches!(rest.as_str(), "" | "\"").then_some(separator)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A field between quotes, or one with stray quotes.
    const FIELD: &str = r#""([a ,;|\n]|""){0,5}"|(a[a "]{0,3})?"#;

    fn search(text: &str, rules: &CsvSplit, part_bytes: u64) -> Division {
        let mut search = Search::new(rules, part_bytes, Vec::new());
        let mut offset = 0;
        for line in text.split_terminator('\n') {
            search.read(offset, line.as_bytes());
            offset += line.len() as u64 + 1;
        }
        search.finish()
    }

    proptest! {
        #[test]
        fn parts_begin_with_rows(
            rows in prop::collection::vec(prop::collection::vec(FIELD, 1..4), 1..20),
            separator in prop::sample::select(&[",", ", ", ";", "\t"][..]),
            part_bytes in 1u64..60,
        ) {
            let mut text = "head\n".repeat(HEAD_LINES as usize);
            let mut starts = Vec::new();
            for row in rows {
                starts.push((text.len() as u64, text.lines().count() as u64 + 1));
                text += &(row.join(separator) + "\n");
            }
            let found = search(&text, &CsvSplit::default(), part_bytes);
            prop_assert!(found.starts.iter().all(|start| starts.contains(start)));
            let dialect = Dialect { separator: separator[..1].to_owned(), is_spaced: separator.len() > 1 };
            prop_assert!(found.malformed.iter().all(|row| row.dialect != dialect));
            if !dialect.is_spaced {
                let rules = CsvSplit { delimiter: separator.chars().next(), ..CsvSplit::default() };
                prop_assert_eq!(search(&text, &rules, 1).starts, starts);
            }
        }
    }
}
