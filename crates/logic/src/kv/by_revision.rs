//! Reads a copy of the store in the order in which its keys were last changed.
//!
//! The store has no index for that order. So the records are sorted in windows of a limited size, and each window costs
//! one scan of the range.

use std::cmp::Ordering;

use super::Frozen;
use super::journal::{Change, State};
use super::key::is_reserved;
use super::op::{Range, Record, Revision};
use super::row::Row;
use super::select::Source;

/// A record with its revision, which is repeated so that most comparisons need not read the record.
type Entry<'a> = (Revision, &'a Row);

fn order(one: &Entry<'_>, other: &Entry<'_>) -> Ordering {
    one.0.cmp(&other.0).then_with(|| one.1.key().cmp(other.1.key()))
}

/// The records of a range, without the reserved ones, ordered by their last change and then by their keys.
pub struct ByRevision<'a> {
    source: Source<'a>,
    range: &'a Range,
    /// The most entries that the window may have.
    capacity: usize,
    window: Vec<Entry<'a>>,
    /// The position of the next record in the window.
    position: usize,
    /// The number of windows since the start.
    scans: u64,
    is_last_window: bool,
}

impl<'a> ByRevision<'a> {
    /// The memory for each record of a window.
    pub const ENTRY_BYTES: usize = size_of::<Entry<'static>>();

    /// Starts at the oldest record. The order takes at most this much memory.
    pub fn new(store: &'a Frozen, range: &'a Range, memory_bytes: usize) -> ByRevision<'a> {
        let source = store.source();
        let capacity = (memory_bytes / Self::ENTRY_BYTES).min(source.rows.len() + 1).max(4);
        let window = Vec::with_capacity(capacity);
        ByRevision { source, range, capacity, window, position: 0, scans: 0, is_last_window: false }
    }

    /// Starts again. If all records fit into one window, they are not sorted again.
    pub fn rewind(&mut self) {
        self.position = 0;
        if self.scans > 1 {
            self.window.clear();
            self.scans = 0;
            self.is_last_window = false;
        }
    }

    /// Returns the keys of the range that the last revision of the store has deleted, if the history has it.
    pub fn last_deletions(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let journal = self.source.history.journal();
        let Range { start, end, .. } = self.range;
        let last = journal.from(journal.position_after(journal.revision().saturating_sub(1)));
        let deleted = last.filter(|change| matches!(change.new, State::Absent)).map(Change::key);
        deleted.filter(move |key| **key >= **start && (end.is_empty() || **key < **end) && !is_reserved(key))
    }

    fn sort_next_window(&mut self) {
        let after = self.window.last().copied();
        // The first record that is left to a later window.
        let mut limit = None;
        self.window.clear();
        for row in self.source.rows.between(&self.range.start, &self.range.end) {
            let entry = (row.modified(), row);
            let is_within = after.is_none_or(|after| order(&after, &entry).is_lt())
                && limit.is_none_or(|limit| order(&entry, &limit).is_lt());
            if !is_within || is_reserved(row.key()) {
                continue;
            }
            self.window.push(entry);
            if self.window.len() == self.capacity {
                let kept = self.capacity / 4 * 3;
                limit = Some(*self.window.select_nth_unstable_by(kept, order).1);
                self.window.truncate(kept);
            }
        }
        self.window.sort_unstable_by(order);
        self.position = 0;
        self.is_last_window = limit.is_none();
        self.scans += 1;
    }
}

impl Iterator for ByRevision<'_> {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        if self.position == self.window.len() && !self.is_last_window {
            self.sort_next_window();
        }
        let (_, row) = self.window.get(self.position)?;
        self.position += 1;
        Some(row.record(self.source.time_ms, false))
    }
}
