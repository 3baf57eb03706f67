//! What the text of a cell looks like.

/// What programs write for a value that is unknown.
const MISSING: [&str; 12] =
    ["na", "n/a", "#n/a", "n.a.", "nan", "null", "none", "nil", "-", "--", "?", "\\n"];
/// What precedes the sums in the last row of a table.
const TOTALS: [&str; 6] = ["total", "totals", "grand total", "sum", "summe", "gesamt"];
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// The kind of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Blank,
    Missing,
    Text,
    Number,
    /// Like dates, years often name columns.
    Year,
    /// Also a time.
    Date,
}

impl Kind {
    pub(super) fn of(cell: &[u8]) -> Self {
        let text = String::from_utf8_lossy(cell);
        let text = text.trim();
        let digits = text.trim_start_matches(['-', '+', '−', '$', '£', '€', '¥', '(', '.', ' ']);
        let digits = digits.trim_end_matches(['%', '€', ')', ' ']);
        let consists_of = |others: &str| {
            digits.starts_with(|it: char| it.is_ascii_digit())
                && digits.chars().all(|it| it.is_ascii_digit() || others.contains(it))
        };
        if text.is_empty() {
            Self::Blank
        } else if MISSING.iter().any(|missing| text.eq_ignore_ascii_case(missing)) {
            Self::Missing
        } else if text.len() == 4 && matches!(text.parse(), Ok(1900..2100)) {
            Self::Year
        } else if consists_of(".,' \u{a0}\u{202f}") || (consists_of(".eE+-") && digits.parse::<f64>().is_ok())
        {
            Self::Number
        } else if consists_of("./:-+TZ ") || is_date_with_month(text) {
            Self::Date
        } else {
            Self::Text
        }
    }

    /// Returns whether this is a number, a year or a date.
    pub(super) fn is_numeric(self) -> bool {
        matches!(self, Self::Number | Self::Year | Self::Date)
    }
}

/// Returns whether a text is the name of a month and one or two numbers, such as `Oct-14` or `5 March 2020`.
fn is_date_with_month(text: &str) -> bool {
    let words = text.split([' ', '-', '/', ',']).filter(|word| !word.is_empty());
    let is_month = |word: &str| {
        let starts = MONTHS.iter().filter_map(|month| month.get(..word.len()));
        word.len() >= 3 && starts.into_iter().any(|start| start.eq_ignore_ascii_case(word))
    };
    let mut names = words.clone().filter(|word| !word.bytes().all(|it| it.is_ascii_digit()));
    names.next().is_some_and(is_month) && names.next().is_none() && (2..=3).contains(&words.count())
}

/// Returns whether a cell without spaces around it announces the sums of a table.
pub(super) fn is_total(cell: &[u8]) -> bool {
    TOTALS.iter().any(|word| cell.trim_suffix(b":").eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether a cell begins with the apostrophe that the runner's `csv_lines.py` puts before a formula.
pub(super) fn is_escaped(cell: &[u8]) -> bool {
    let apostrophes = cell.iter().take_while(|byte| **byte == b'\'').count();
    let first = cell[apostrophes..].iter().find(|byte| **byte != b' ');
    apostrophes > 0 && first.is_some_and(|first| b"=+-@\t\r\n".contains(first))
}
