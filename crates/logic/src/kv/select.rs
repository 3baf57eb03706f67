//! Executes selections: ranges as of any revision, counted, filtered and sorted.

use std::cmp::Ordering;
use std::ops::Bound;

use imbl::OrdMap;

use super::history::{History, Past};
use super::key::{Key, is_reserved};
use super::op::{KvError, OpResult, Order, Range, Revision, Select};
use super::read::{Page, rows_between};
use super::row::Row;

/// Why a selection has no result.
pub(super) enum Stop {
    Rejected(KvError),
    /// It needs more steps than were allowed.
    TooLong,
}

/// The keys that a selection reads from.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) rows: &'a OrdMap<Key, Row>,
    pub(super) history: &'a History,
    pub(super) time_ms: u64,
}

impl<'a> Source<'a> {
    /// Executes a selection in at most `most` steps, and returns their number with the result. A step is a key or a
    /// change that is looked at.
    pub(super) fn select(self, select: &'a Select, most: u64) -> Result<(OpResult, u64), Stop> {
        let Select { range, at, count, count_only, order, reverse, offset, created, modified } = select;
        if *at != 0 {
            self.history.check_readable(*at).map_err(Stop::Rejected)?;
        }
        let (counts, is_sorted) = (*count || *count_only, *order == Order::Key);
        let mut keys = Keys::new(self, range, *at, *reverse && is_sorted, most);
        let (mut page, mut more) = (Page::new(range, self.time_ms), false);
        let (mut total, mut passed, mut unsorted) = (0, 0, Vec::new());
        while let Some(past) = keys.next()? {
            total += 1;
            let is_wanted =
                || created.contains(past.head.created()) && modified.contains(past.head.modified());
            if *count_only || more || !is_wanted() {
                continue;
            }
            if !is_sorted {
                unsorted.push(past);
            } else if passed < *offset {
                passed += 1;
            } else if !page.add(past) {
                more = true;
                if !counts {
                    break;
                }
            }
        }
        // The sort is stable, so ties stay in the order of their keys.
        unsorted.sort_by(|one, other| match reverse {
            true => compare(*order, *other, *one),
            false => compare(*order, *one, *other),
        });
        let mut sorted = unsorted.into_iter().skip(usize::try_from(*offset).unwrap_or(usize::MAX));
        more |= sorted.any(|past| !page.add(past));
        Ok((OpResult::Selected { records: page.records, more, count: counts.then_some(total) }, keys.steps))
    }
}

fn compare(order: Order, one: Past<'_>, other: Past<'_>) -> Ordering {
    match order {
        Order::Key => one.head.key().cmp(other.head.key()),
        Order::Version => one.head.version().cmp(&other.head.version()),
        Order::Created => one.head.created().cmp(&other.head.created()),
        Order::Modified => one.head.modified().cmp(&other.head.modified()),
        Order::Value => one.value().cmp(other.value()),
    }
}

/// The records of a range as of a revision, in the order of their keys. A key that existed then is either in the store,
/// or was deleted, which has left a checkpoint.
struct Keys<'a> {
    history: &'a History,
    range: &'a Range,
    at: Revision,
    reverse: bool,
    current: std::iter::Peekable<Box<dyn Iterator<Item = &'a Row> + 'a>>,
    /// The next key with a checkpoint.
    checkpointed: Option<&'a [u8]>,
    steps: u64,
    most: u64,
}

impl<'a> Keys<'a> {
    fn new(source: Source<'a>, range: &'a Range, at: Revision, reverse: bool, most: u64) -> Self {
        let rows = rows_between(source.rows, &range.start, &range.end);
        let current: Box<dyn Iterator<Item = &'a Row>> =
            if reverse { Box::new(rows.rev()) } else { Box::new(rows) };
        let history = source.history;
        let mut keys = Keys {
            history,
            range,
            at,
            reverse,
            current: current.peekable(),
            checkpointed: None,
            steps: 0,
            most,
        };
        if at != 0 {
            keys.find_checkpointed(None);
        }
        keys
    }

    /// Finds the next key of the range that has a checkpoint.
    fn find_checkpointed(&mut self, last: Option<&[u8]>) {
        let Range { start, end, .. } = self.range;
        let found = match self.reverse {
            true => self.history.last_key_before(last.or(Some(&end[..]).filter(|end| !end.is_empty()))),
            false => self.history.first_key_from(last.map_or(Bound::Included(&start[..]), Bound::Excluded)),
        };
        self.checkpointed = found.filter(|key| **key >= **start && (end.is_empty() || **key < **end));
    }

    fn next(&mut self) -> Result<Option<Past<'a>>, Stop> {
        loop {
            if self.steps > self.most {
                return Err(Stop::TooLong);
            }
            let current = self.current.peek().map(|row| row.key());
            let key = match (current, self.checkpointed) {
                (Some(one), Some(other)) if self.reverse => one.max(other),
                (Some(one), Some(other)) => one.min(other),
                (Some(key), None) | (None, Some(key)) => key,
                (None, None) => return Ok(None),
            };
            self.steps += 1;
            let is_current = self.checkpointed.is_none() || current == Some(key);
            let row = self.current.next_if(|_| is_current);
            if self.checkpointed == Some(key) {
                self.find_checkpointed(Some(key));
            }
            let past = match self.at {
                _ if is_reserved(key) => None,
                0 => row.map(Past::from),
                at => self.history.read(key, row, at, &mut self.steps),
            };
            if past.is_some() {
                return Ok(past);
            }
        }
    }
}
