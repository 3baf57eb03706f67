//! Decides how a file is read, and explains what is wrong with its rows.

use super::cell::{Kind, is_escaped, is_total};
use super::columns::Columns;
use super::header::{self, Doubt, has_number, kind};
use super::row::{Dialect, Row};
use super::sample::{Sample, SampleRow};
use super::separator;
use crate::engine::output::is_part;
use crate::logic::python::{Quoting, TableRules};

/// The maximum number of characters of a row in an error.
const SHOWN_CHARACTERS: usize = 200;

/// Why a row or a whole file cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) line: u64,
    /// A few words, which name a skipped row.
    pub(super) what: String,
    /// What follows them in an error.
    pub(super) details: String,
    /// Whether only this row is affected, so that it can be skipped.
    pub(super) is_local: bool,
}

impl Problem {
    pub(super) fn of_file(line: u64, what: impl Into<String>, remedy: &str) -> Self {
        Self { line, what: what.into(), details: format!("; {remedy}"), is_local: false }
    }

    fn of_row(row: &Row, what: impl Into<String>, remedy: &str) -> Self {
        let cells: Vec<_> = row.cells().take(SHOWN_CHARACTERS).map(String::from_utf8_lossy).collect();
        let shown: String = format!("{cells:?}").chars().take(SHOWN_CHARACTERS).collect();
        Self { line: row.line, what: what.into(), details: format!(": {shown}; {remedy}"), is_local: true }
    }
}

/// How a file is read.
pub(super) struct Layout {
    pub(super) dialect: Dialect,
    /// `None` if the rows are lists, or if there are none.
    pub(super) header: Option<Header>,
    /// The first line of the rows.
    pub(super) body_line: u64,
    /// The header's line for advice, or 0.
    header_line: u64,
    /// Whether quotes that join lines of a file with tabs may be stray ones.
    doubts_quotes: bool,
    escapes_with_backslash: bool,
    /// Whether the file is named like a part of a job's output.
    pub(super) is_part: bool,
    /// Whether the first row has no quotes, so that the writer of the file quotes only what it has a reason to.
    quotes_sparingly: bool,
}

/// The header of a table, and what the sample tells about its rows.
pub(super) struct Header {
    pub(super) row: Row,
    pub(super) columns: Columns,
    /// For each column, whether most of its values are numbers or dates.
    is_numeric: Vec<bool>,
    is_double_spaced: bool,
    ends_with_cr: bool,
}

impl Layout {
    pub(super) fn find(path: &str, sample: &Sample, rules: &TableRules) -> Result<Self, Problem> {
        let name = path.rsplit('/').next().unwrap_or(path);
        if let Some(line) = rules.header_line.filter(|line| *line >= sample.next_line && sample.next_line > 1)
        {
            let what = format!("the file ends before line {line}");
            return Err(Problem::of_file(sample.next_line - 1, what, "check --header-line"));
        }
        let separator = match rules.delimiter.or(sample.declared) {
            Some(separator) => separator,
            None => find_separator(name, sample, rules)?,
        };
        let mut dialect = Dialect {
            separator,
            is_spaced: separator != ' ',
            quoting: rules.quoting.unwrap_or(Quoting::Strict),
        };
        let doubts_quotes = rules.quoting.is_none() && separator == '\t';
        if doubts_quotes && has_stray_quotes(sample, dialect) {
            dialect.quoting = Quoting::None;
        }
        let (rows, _) = sample.rows(dialect);
        let is_part = is_part(name);
        let at = match rules.header_line {
            _ if rows.is_empty() => None,
            // A job writes no titles, and quotes the names that look like numbers.
            None if is_part
                && (0..rows[0].len()).all(|at| rows[0].is_quoted(at) || !kind(&rows[0], at).is_numeric()) =>
            {
                Some(0)
            }
            None => Some(header::find(&rows).map_err(|doubt| explain(&doubt, &rows, separator))?),
            Some(_) => Some(0),
        };
        let first = at.map(|at| &rows[at]);
        let first_text =
            sample.lines.iter().find(|line| first.is_some_and(|first| first.line == line.number));
        dialect.is_spaced &= first_text.is_some_and(|line| is_spaced(&line.text, separator));
        let has_header = rules.header_line != Some(0);
        let mut layout = Self {
            dialect,
            header: None,
            body_line: sample.lines.first().map_or(1, |line| line.number),
            header_line: first.map_or(1, |first| first.line) * u64::from(has_header),
            doubts_quotes,
            escapes_with_backslash: sample.contains(b"\\\""),
            is_part,
            quotes_sparingly: separator == ',' && first.is_some_and(|first| !first.has_quoted_cell),
        };
        match at.filter(|_| has_header) {
            Some(at) => layout.set_header(&rows[at..], sample)?,
            None if has_header && !sample.is_whole_file => {
                let remedy = "close its quote, or name its line with --header-line N";
                return Err(Problem::of_file(1, "the start of the file has no complete header", remedy));
            }
            None => {}
        }
        Ok(layout)
    }

    fn set_header(&mut self, rows: &[SampleRow], sample: &Sample) -> Result<(), Problem> {
        let (first, body) = rows.split_first().expect("the header is a row");
        if let Some(problem) = self.wrong_quotes(first) {
            return Err(Problem { is_local: false, ..problem });
        }
        let mut row = first.row.clone();
        self.unescape(&mut row);
        self.body_line = row.last_line + 1;
        self.header = Some(Header {
            columns: Columns::new(&row, body, self.is_part),
            ends_with_cr: sample.lines.iter().any(|line| line.number == row.last_line && line.end == b"\r"),
            is_numeric: (0..row.len()).map(|column| header::is_numeric(body, column)).collect(),
            is_double_spaced: header::is_double_spaced(rows),
            row,
        });
        Ok(())
    }

    /// Returns whether Quorate has quoted this row to mark it as data, although it is blank or equals the header.
    pub(super) fn is_marked(&self, row: &Row) -> bool {
        row.has_quoted_cell
            && (self.is_part || (self.quotes_sparingly && (1..row.len()).all(|at| !row.is_quoted(at))))
    }

    /// Removes the apostrophes that Quorate has put before formulas. It quotes such cells, which other programs do only
    /// if they quote all text, or if the cell needs it.
    pub(super) fn unescape(&self, row: &mut Row) {
        if !self.is_part && !self.quotes_sparingly {
            return;
        }
        for at in 0..row.len() {
            let cell = row.get(at).unwrap_or_default();
            let needs_quotes = || cell.iter().any(|byte| b",\"\r\n".contains(byte));
            if row.is_quoted(at) && is_escaped(cell) && (self.is_part || !needs_quotes()) {
                row.shorten(at);
            }
        }
    }

    /// Returns the problem of a row in which quotes are wrong, or may be.
    pub(super) fn wrong_quotes(&self, row: &Row) -> Option<Problem> {
        if let Some(line) = row.stray_quote {
            let what = format!("text follows a closing quote on line {line}");
            // Otherwise the quote may have swallowed rows.
            return Some(self.malformed(row.line, what, row.line == row.last_line));
        }
        let has_tab_and_line_end =
            |cell: &[u8]| cell.contains(&b'\t') && cell.iter().any(|it| b"\r\n".contains(it));
        (self.doubts_quotes && row.last_line > row.line && row.cells().any(has_tab_and_line_end)).then(|| {
            let what = format!("quotes join the lines up to {}, which look like rows", row.last_line);
            Problem::of_file(row.line, what, "choose `--quoting none` or `--quoting strict`")
        })
    }

    /// Returns the problem of a row whose quote is open at the end of the file, or beyond the size of a record.
    pub(super) fn open_quote(&self, row: &Row, max_bytes: usize) -> Problem {
        let what = match row.bytes() > max_bytes {
            true => format!("a quote is not closed within {max_bytes} bytes, the limit of --max-record"),
            false => "a quote is never closed".to_owned(),
        };
        self.malformed(row.line, what, false)
    }

    fn malformed(&self, line: u64, what: String, is_local: bool) -> Problem {
        let Dialect { separator, .. } = self.dialect;
        let options = options(self.header_line, separator);
        let mut remedy = String::new();
        if self.escapes_with_backslash {
            remedy += &format!(
                "if the file writes a quote as \\\", as Spark does, read it in map_file with \
                 `csv.DictReader(io.TextIOWrapper(file, newline=''), delimiter={}, escapechar='\\\\')`; otherwise ",
                literal(separator)
            );
        }
        remedy += "close each quote directly before a separator, and write a quote within it as \"\"; or ";
        if is_local {
            remedy += &format!("drop such quotes as pandas does with `--quoting lenient {options}`, or ");
        }
        remedy += &format!("keep all quotes as text with `--quoting none {options}`");
        Problem { is_local, ..Problem::of_file(line, what, &remedy) }
    }
}

impl Header {
    /// Returns the problem of a row that may not be a row of this table.
    #[inline]
    pub(super) fn doubt(&self, row: &Row, line_end: &[u8], is_set_apart: bool) -> Option<Problem> {
        let length = self.row.len();
        if row.has_mark {
            let remedy = "give the joined files to the job one by one";
            return Some(Problem::of_file(row.line, "another file with other columns begins here", remedy));
        }
        if row.len() < length && line_end == b"\r" && !self.ends_with_cr {
            let remedy = "put quotes around its field, or get both parts as rows with `--all-rows`";
            return Some(Problem::of_file(row.line, "a CR without quotes ends this row early", remedy));
        }
        if row.len() > length && row.width() > length {
            let what = format!("the row has {} fields, but the header has {length}", row.len());
            let remedy = "an unquoted separator may have shifted them, so repair the row, or get the further fields as \
                          unnamed columns with `--all-rows`";
            return Some(Problem::of_row(row, what, remedy));
        }
        let is_note =
            (row.len() == 1 || (is_set_apart && !self.is_double_spaced)) && self.row.width() > 1 && {
                let is_misplaced = |at: usize| {
                    kind(row, at) == Kind::Text && (self.is_numeric[at] || at >= self.row.width())
                };
                row.len() == 1
                    || (!has_number(row) && (row.filled().count() == 1 || row.filled().any(is_misplaced)))
            };
        is_note.then(|| Problem::of_row(row, "this could be a note or a row", AS_ROW))
    }

    /// Returns the problem that a row has if it is the last one.
    #[inline]
    pub(super) fn total(&self, row: &Row) -> Option<Problem> {
        let mut filled = row.filled();
        if !is_total(row.trimmed(filled.next()?)) {
            return None;
        }
        let kinds: Vec<Kind> = filled.map(|at| kind(row, at)).collect();
        let has_sums = kinds.iter().any(|kind| kind.is_numeric()) && !kinds.contains(&Kind::Text);
        has_sums.then(|| Problem::of_row(row, "the last row could be the total of the others", AS_ROW))
    }
}

const AS_ROW: &str = "get it as a row with `--all-rows`";

fn find_separator(name: &str, sample: &Sample, rules: &TableRules) -> Result<char, Problem> {
    let quoting = rules.quoting.unwrap_or(Quoting::Strict);
    let mut candidates = separator::candidates(sample, quoting);
    let comma = Dialect { separator: ',', is_spaced: true, quoting };
    if candidates.is_empty() && sample.rows(comma).0.is_empty() {
        // The first row is malformed, and the advice for that needs the separator.
        candidates = separator::candidates(sample, Quoting::None);
        candidates.truncate(1);
    }
    if rules.header_line.is_some_and(|line| line > 0) {
        let header = sample.lines.iter().find(|line| !line.text.trim_ascii().is_empty());
        candidates
            .retain(|(separator, _)| header.is_some_and(|header| header.text.contains(&(*separator as u8))));
    }
    let is_tsv = name.to_ascii_lowercase().contains(".tsv");
    match candidates[..] {
        [] => Ok(if is_tsv { '\t' } else { ',' }),
        [(separator, _)] => Ok(separator),
        _ if is_tsv && candidates.iter().any(|(separator, _)| *separator == '\t') => Ok('\t'),
        _ => {
            let list = |text: &dyn Fn(&(char, u64)) -> String| {
                candidates.iter().map(text).collect::<Vec<_>>().join(" or ")
            };
            let what = format!("the separator could be {}", list(&|(separator, _)| literal(*separator)));
            let choices = list(&|(separator, line)| {
                format!("`{}`", options(rules.header_line.unwrap_or(*line), *separator))
            });
            Err(Problem::of_file(candidates[0].1, what, &format!("use {choices}")))
        }
    }
}

/// Returns whether a sample is malformed if quotes enclose fields, and is regular if they do not.
fn has_stray_quotes(sample: &Sample, dialect: Dialect) -> bool {
    let is_malformed = |is_spaced| {
        let (rows, is_open) = sample.rows(Dialect { is_spaced, ..dialect });
        is_open || rows.iter().any(|row| row.stray_quote.is_some())
    };
    sample.contains(b"\"") && is_malformed(false) && is_malformed(true) && {
        let (rows, _) = sample.rows(Dialect { quoting: Quoting::None, ..dialect });
        let mut lengths = rows.iter().map(|row| row.len()).skip_while(|length| *length == 1);
        lengths.next().is_some_and(|first| lengths.all(|length| length == first))
    }
}

/// Returns whether a space follows each separator of a line, except at its end.
fn is_spaced(line: &[u8], separator: char) -> bool {
    let line = String::from_utf8_lossy(line);
    let mut others = line.trim_end_matches(separator).split(separator).skip(1).peekable();
    others.peek().is_some() && others.all(|name| name.starts_with(' '))
}

fn explain(doubt: &Doubt, rows: &[SampleRow], separator: char) -> Problem {
    let choice = |at: usize| {
        let is_odd =
            |row: &SampleRow| row.width() > rows[at].len() || (row.follows_blank && !has_number(row));
        let has_odd_rows = rows[at + 1..].iter().any(is_odd);
        format!("`{}{}`", options(rows[at].line, separator), if has_odd_rows { " --all-rows" } else { "" })
    };
    let (at, what, choices) = match *doubt {
        Doubt::Data(at) => (at, "this row could be data or the header".to_owned(), choice(at)),
        Doubt::Either(upper, lower) => {
            let what = format!("this row or line {} could be the header", rows[upper].line);
            // The file may have one column, in whose values the separator occurs.
            let is_one_column = rows[upper].len() == 1 && separator != ',';
            let first =
                if is_one_column { format!("`{}`", options(rows[0].line, ',')) } else { choice(upper) };
            (lower, what, format!("{first} or {}", choice(lower)))
        }
    };
    let remedy = format!("choose {choices}, or get each row as a list with `{}`", options(0, separator));
    Problem { is_local: false, ..Problem::of_row(&rows[at], what, &remedy) }
}

/// Returns the options that leave nothing to be found out.
fn options(header_line: u64, separator: char) -> String {
    format!("--header-line {header_line} --delimiter {}", literal(separator))
}

/// Returns a character as both a shell and Python take it.
fn literal(character: char) -> String {
    match character {
        '\t' => "'\\t'".to_owned(),
        '\\' | '\'' | '\0'..' ' | '\x7f' => format!("'\\x{:02x}'", u32::from(character)),
        ' '..='~' => format!("'{character}'"),
        _ => format!("'\\U{:08x}'", u32::from(character)),
    }
}
