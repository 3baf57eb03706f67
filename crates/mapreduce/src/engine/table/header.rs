//! Finds the row with the names of the columns.
//!
//! It is the first row that is not a title or a comment. The search fails if that row could be data, or if a
//! neighbouring row could be the header just as well.

use super::cell::Kind;
use super::row::Row;
use super::sample::SampleRow;

/// More rows than these above a table are not titles.
const MAX_TITLES: usize = 30;
/// A header may have this many further rows, such as one with units.
const MAX_FURTHER_ROWS: usize = 5;

/// Why the header is uncertain, with the positions of the rows that could be it.
pub(super) enum Doubt {
    /// The row could be data.
    Data(usize),
    Either(usize, usize),
}

pub(super) fn is_comment(row: &Row) -> bool {
    !row.is_quoted(0) && row.trimmed(0).starts_with(b"#")
}

pub(super) fn kind(row: &Row, column: usize) -> Kind {
    Kind::of(row.trimmed(column))
}

pub(super) fn has_number(row: &Row) -> bool {
    row.cells().any(|cell| Kind::of(cell).is_numeric())
}

/// Returns whether most of the values in a column are numbers or dates.
pub(super) fn is_numeric(rows: &[SampleRow], column: usize) -> bool {
    let kinds = rows.iter().map(|row| kind(row, column));
    kinds.map(|kind| i32::from(kind.is_numeric()) - i32::from(kind == Kind::Text)).sum::<i32>() > 0
}

/// Returns whether a row has text above a numeric column, as only a header has.
pub(super) fn names_numbers(rows: &[SampleRow], at: usize) -> bool {
    (0..rows[at].len())
        .any(|column| kind(&rows[at], column) == Kind::Text && is_numeric(&rows[at + 1..], column))
}

/// Returns whether a blank line follows each row, so that it sets nothing apart.
pub(super) fn is_double_spaced(rows: &[SampleRow]) -> bool {
    rows.len() > 2 && rows[1..].iter().all(|row| row.follows_blank)
}

/// Returns the position of the header among rows, of which there is at least one.
pub(super) fn find(rows: &[SampleRow]) -> Result<usize, Doubt> {
    let mut at = below_titles(rows);
    // A separator within a title can make it wider than each row of the table.
    if let [title, header, body @ ..] = &rows[at..]
        && title.width() > header.len()
        && body.iter().all(|row| row.len() == header.len())
        && continues_header(&rows[at + 1..])
    {
        at += 1;
    }
    let header = &rows[at];
    let above = rows[..at].iter().rposition(|row| !is_comment(row));
    if could_be_data(rows, at) {
        // NumPy writes the names of the columns as a comment.
        return match at
            .checked_sub(1)
            .filter(|last| is_comment(&rows[*last]) && rows[*last].len() == header.len())
        {
            Some(last) if !could_be_data(rows, last) => Ok(last),
            _ => Err(above.map_or(Doubt::Data(at), |above| Doubt::Either(above, at))),
        };
    }
    let is_certain = names_numbers(rows, at);
    let is_set_apart = |row: &SampleRow| row.follows_blank && !is_double_spaced(rows);
    if let Some(above) = above {
        let titles = rows[..at].iter().filter(|row| !is_comment(row)).count();
        let could_name_columns =
            rows[..at].iter().any(|row| row.filled().count() > 1 && !has_number(row) && !is_comment(row));
        if !is_certain && (!is_set_apart(header) || titles > rows.len() - at || could_name_columns) {
            return Err(Doubt::Either(above, at));
        }
    } else if at > 0 && !is_certain && rows[at - 1].len() == header.len() && !is_set_apart(header) {
        // In a table of text, `#id,name` is a header, and `# source: shop, till` may be one.
        let is_name = !rows[at - 1].trimmed(0).starts_with(b"# ");
        return if is_name { Ok(at - 1) } else { Err(Doubt::Either(at - 1, at)) };
    }
    let Some(next) = rows.get(at + 1).filter(|next| !next.repeats(header)) else { return Ok(at) };
    let has_unnamed = next.filled().any(|column| column > 0 && header.trimmed(column).is_empty());
    let is_rival = !has_number(next) && (is_set_apart(next) || has_unnamed);
    if is_rival || continues_header(&rows[at + 1..]) {
        let without_numbers = rows[at + 1..].iter().position(|row| has_number(row));
        return Err(Doubt::Either(
            at,
            at + without_numbers.filter(|count| *count <= MAX_FURTHER_ROWS).unwrap_or(1),
        ));
    }
    // A row of data may lack its numbers.
    let lacks_number = |column| {
        let kind = kind(header, column);
        (kind == Kind::Missing || (kind == Kind::Blank && column > 0)) && is_numeric(&rows[at + 1..], column)
    };
    if !is_certain && (0..header.len()).any(lacks_number) {
        return Err(Doubt::Data(at));
    }
    // A name that recurs in its column is a value.
    let recurs = |column| {
        rows[at + 1..].iter().any(|row| row.trimmed(column) == header.trimmed(column) && !row.repeats(header))
    };
    if !is_certain && header.filled().any(recurs) { Err(Doubt::Data(at)) } else { Ok(at) }
}

/// Returns the position of the first row that is not a comment, a single cell, or in a narrow block above a blank line.
fn below_titles(rows: &[SampleRow]) -> usize {
    let mut widths: Vec<usize> = rows.iter().filter(|row| !is_comment(row)).map(|row| row.width()).collect();
    widths.sort_unstable();
    let runs = widths.chunk_by(|a, b| a == b).filter(|run| run[0] > 1);
    let Some(usual) = runs.max_by_key(|run| run.len()).map(|run| run[0]) else {
        return rows.iter().position(|row| !is_comment(row)).unwrap_or(0);
    };
    // The index columns of pandas have no names.
    let is_title = |row: &SampleRow| row.filled().count() == 1 && (row.len() == 1 || row.width() < row.len());
    let first = rows.iter().position(|row| !is_comment(row) && !is_title(row)).unwrap_or(0);
    let wide = rows.iter().position(|row| !is_comment(row) && !is_title(row) && row.width() >= usual);
    wide.filter(|wide| rows[*wide].follows_blank && *wide <= MAX_TITLES && !has_number(&rows[*wide]))
        .unwrap_or(first)
}

/// Returns whether a row has a number that does not name a column.
pub(super) fn could_be_data(rows: &[SampleRow], at: usize) -> bool {
    let row = &rows[at];
    let periods =
        (0..row.len()).filter(|column| matches!(kind(row, *column), Kind::Year | Kind::Date)).count();
    (0..row.len()).any(|column| {
        let below =
            rows[at + 1..].iter().find(|row| !matches!(kind(row, column), Kind::Blank | Kind::Missing));
        match kind(row, column) {
            // Quorate quotes such a name, and no number in its column.
            _ if row.is_quoted(column)
                && !below.is_some_and(|below| below.is_quoted(column))
                && !row.trimmed(column).contains(&b',') =>
            {
                false
            }
            Kind::Number => true,
            own @ (Kind::Year | Kind::Date) => {
                below.is_some_and(|below| kind(below, column) == own)
                    || (periods < 2 && !names_numbers(rows, at))
            }
            _ => false,
        }
    })
}

/// Returns whether the first rows of a body have no numbers, but text in a column that otherwise has only numbers.
fn continues_header(body: &[SampleRow]) -> bool {
    let count = body.iter().take_while(|row| !has_number(row)).count();
    let (first, others) = body.split_at(count);
    let has_only_numbers =
        |column| is_numeric(others, column) && others.iter().all(|row| kind(row, column) != Kind::Text);
    let is_name = |row: &SampleRow| {
        let has_text = row.filled().any(|column| kind(row, column) == Kind::Text);
        // Units may be dashes, but so may the missing values of a row with text.
        row.filled().any(|column| (kind(row, column) == Kind::Text || !has_text) && has_only_numbers(column))
    };
    count <= MAX_FURTHER_ROWS && first.iter().any(is_name)
}
