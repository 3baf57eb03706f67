//! Finds the separators that a sample may have.
//!
//! A separator is possible if it divides most rows, from the first one that it divides. It is ruled out if it occurs
//! only within the table of another one, or if its table is malformed and that of another one is not.

use super::header::is_comment;
use super::row::Dialect;
use super::sample::{Sample, SampleRow};
use crate::logic::python::Quoting;

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// A sample as one separator divides it.
struct Reading {
    separator: char,
    /// The lines on which the divided rows begin.
    divided: Vec<u64>,
    divides_most: bool,
    /// Whether its first two rows have the same number of fields.
    begins_evenly: bool,
    is_well_formed: bool,
}

impl Reading {
    fn of(sample: &Sample, separator: char, quoting: Quoting) -> Option<Self> {
        if !sample.contains(&[separator as u8]) {
            return None;
        }
        let (mut rows, is_open) = sample.rows(Dialect { separator, is_spaced: true, quoting });
        if rows.iter().any(|row| !is_comment(row)) {
            rows.retain(|row| !is_comment(row));
        }
        let (titles, table) = rows.split_at(rows.iter().position(|row| row.len() > 1)?);
        let divided: Vec<u64> = table.iter().filter(|row| row.len() > 1).map(|row| row.line).collect();
        if divided.len() == 1 && titles.len() > 1 && !table[0].follows_blank {
            return None;
        }
        // Another separator before a quoted field leaves the quotes within a cell.
        let has_loose_quote = |row: &SampleRow| {
            let is_loose = |pair: &[u8]| SEPARATORS.contains(&char::from(pair[0])) && pair[1] == b'"';
            row.cells().enumerate().any(|(at, cell)| !row.is_quoted(at) && cell.windows(2).any(is_loose))
        };
        let is_malformed = |row: &SampleRow| {
            row.stray_quote.is_some()
                || row.width() > table[0].len()
                || (quoting != Quoting::None && has_loose_quote(row))
        };
        Some(Self {
            separator,
            divides_most: 2 * divided.len() > table.len(),
            begins_evenly: table.get(1).is_some_and(|second| second.len() == table[0].len()),
            is_well_formed: !is_open && !table.iter().any(is_malformed),
            divided,
        })
    }

    /// Returns whether this separator occurs only in the cells of the other's table, or in notes below it.
    fn is_within(&self, other: &Self) -> bool {
        let first = self.divided[0];
        let above = other.divided.iter().take_while(|line| **line < first).count();
        above > self.divided.len() || (above > 0 && other.divided.contains(&first))
    }
}

/// Returns each possible separator with the first line that it divides. There is none if the file has one column.
pub(super) fn candidates(sample: &Sample, quoting: Quoting) -> Vec<(char, u64)> {
    let all: Vec<Reading> =
        SEPARATORS.into_iter().filter_map(|it| Reading::of(sample, it, quoting)).collect();
    let mut possible: Vec<&Reading> = all.iter().filter(|reading| reading.divides_most).collect();
    if possible.is_empty() {
        possible.extend(all.iter().filter(|reading| reading.begins_evenly));
    }
    let mut outer = possible.clone();
    outer.retain(|reading| !possible.iter().any(|other| reading.is_within(other)));
    if outer.iter().any(|reading| reading.is_well_formed) {
        outer.retain(|reading| reading.is_well_formed);
    }
    outer.iter().map(|reading| (reading.separator, reading.divided[0])).collect()
}
