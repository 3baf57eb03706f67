//! Walks through the records of a range as of a revision, and counts them.
//!
//! A key that existed at a past revision is either in the store, or was deleted since. There are two ways to find the
//! deleted ones. The checkpoints of the history are sorted by key, but also have all keys that were deleted earlier.
//! The journal has only later changes, but those of all keys. The cost of the journal is known in advance, so a read
//! tries the checkpoints for that long.
//!
//! Steps limit transactions. So they must depend only on the replicated state, and not on the shape of the tree.

use std::ops::Bound;

use super::history::{History, Past};
use super::journal::{Change, State};
use super::key::{RESERVED_END, is_reserved};
use super::op::{LockKeys, Order, Range, Revision, Select};
use super::row::Row;
use super::select::{Source, Stop};
use super::tree::Tree;
use crate::cluster::RESERVED_KEYS;

/// The number of changes in the journal that count as one step. Most are passed over without reading their records.
const CHANGES_PER_STEP: u64 = 8;

/// The work of a selection. A step is a key or a change that is looked at.
#[derive(Clone, Copy)]
pub(super) struct Steps {
    pub(super) used: u64,
    most: u64,
}

impl Steps {
    pub(super) fn up_to(most: u64) -> Steps {
        Steps { used: 0, most }
    }

    pub(super) fn left(self) -> u64 {
        self.most.saturating_sub(self.used)
    }

    pub(super) fn take(&mut self, steps: u64) -> Result<(), Stop> {
        self.used += steps;
        if self.used > self.most { Err(Stop::TooLong) } else { Ok(()) }
    }
}

/// What a read does with the records of its range.
type Visit<'v, 'a, T> = &'v dyn Fn(&mut Walk<'a>) -> Result<T, Stop>;

impl<'a> Source<'a> {
    /// Returns the number of current keys in a range, without the reserved ones, in logarithmic time.
    pub(super) fn count_now(self, Range { start, end, lock_keys, .. }: &Range) -> u64 {
        let first_reserved = RESERVED_KEYS.as_bytes().max(start);
        let end_of_reserved = if end.is_empty() { RESERVED_END } else { RESERVED_END.min(end) };
        let count =
            |tree: &Tree| (tree.count(start, end) - tree.count(first_reserved, end_of_reserved)) as u64;
        count(self.rows) - if *lock_keys == LockKeys::Excluded { count(self.locks.native()) } else { 0 }
    }

    /// Returns the number of keys in the range of a selection, as of its revision.
    pub(super) fn count(self, select: &'a Select, steps: &mut Steps) -> Result<u64, Stop> {
        let mut count = self.count_now(&select.range);
        if count < self.journal_steps(select.at)
            && let Some(count) = self.try_checkpoints(select, steps, &Walk::count)?
        {
            return Ok(count);
        }
        for change in self.later_changes(select.at, steps)? {
            let counts = |state: &State| state.head().is_some_and(|row| select.range.lock_keys.admits(row));
            // Without this, every change would have to read its records.
            let replaces = !matches!((&change.old, &change.new), (State::Absent, _) | (_, State::Absent));
            if replaces && select.range.lock_keys == LockKeys::Included {
                continue;
            }
            match (counts(&change.old), counts(&change.new)) {
                (false, true) if covers(&select.range, change.key()) => count = count.saturating_sub(1),
                (true, false) if covers(&select.range, change.key()) => count += 1,
                _ => {}
            }
        }
        Ok(count)
    }

    /// Passes the records of a selection to `visit`, which may have to begin a second time.
    pub(super) fn walk<T>(
        self,
        select: &'a Select,
        steps: &mut Steps,
        visit: Visit<'_, 'a, T>,
    ) -> Result<T, Stop> {
        if let Some(result) = self.try_checkpoints(select, steps, visit)? {
            return Ok(result);
        }
        let deletions = self.later_changes(select.at, steps)?.filter(|it| matches!(it.new, State::Absent));
        let mut deleted: Vec<_> =
            deletions.map(Change::key).filter(|key| covers(&select.range, key)).collect();
        steps.take(deleted.len() as u64)?;
        deleted.sort_unstable();
        deleted.dedup();
        if !is_descending(select) {
            deleted.reverse();
        }
        let mut walk = Walk::new(self, select, Some(deleted), *steps);
        let result = visit(&mut walk);
        *steps = walk.steps;
        result
    }

    /// Like [`walk`](Self::walk), but returns `None` as soon as the journal would have been quicker.
    fn try_checkpoints<T>(
        self,
        select: &'a Select,
        steps: &mut Steps,
        visit: Visit<'_, 'a, T>,
    ) -> Result<Option<T>, Stop> {
        let most = self.journal_steps(select.at).min(steps.left());
        if most == 0 {
            return Ok(None);
        }
        let mut walk = Walk::new(self, select, None, Steps::up_to(most));
        let result = visit(&mut walk).ok();
        steps.take(walk.steps.used)?;
        Ok(result)
    }

    /// Returns the number of changes after the revision of a selection.
    fn changes_since(self, at: Revision) -> usize {
        let journal = self.history.journal();
        if at == 0 { 0 } else { journal.changes.len() - journal.position_after(at) }
    }

    fn journal_steps(self, at: Revision) -> u64 {
        (self.changes_since(at) as u64).div_ceil(CHANGES_PER_STEP)
    }

    /// Returns the changes after the revision of a selection, the newest first.
    fn later_changes(
        self,
        at: Revision,
        steps: &mut Steps,
    ) -> Result<impl Iterator<Item = &'a Change> + use<'a>, Stop> {
        steps.take(self.journal_steps(at))?;
        Ok(self.history.journal().changes.iter().rev().take(self.changes_since(at)))
    }
}

/// Whether a selection of this range can have the key.
fn covers(Range { start, end, .. }: &Range, key: &[u8]) -> bool {
    *key >= **start && (end.is_empty() || *key < **end) && !is_reserved(key)
}

fn is_descending(select: &Select) -> bool {
    select.reverse && select.order == Order::Key
}

/// The records in the range of a selection, as of its revision, in the order of their keys.
pub(super) struct Walk<'a> {
    history: &'a History,
    select: &'a Select,
    current: std::iter::Peekable<Box<dyn Iterator<Item = &'a Row> + 'a>>,
    /// The next key that may have been deleted.
    former: Option<&'a [u8]>,
    /// The deleted keys after it, the next one last. `None`: the checkpoints have them.
    deleted: Option<Vec<&'a [u8]>>,
    /// The number of records so far.
    found: u64,
    pub(super) steps: Steps,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        source: Source<'a>,
        select: &'a Select,
        deleted: Option<Vec<&'a [u8]>>,
        steps: Steps,
    ) -> Self {
        let Range { start, end, .. } = &select.range;
        let current: Box<dyn Iterator<Item = &'a Row>> = if is_descending(select) {
            Box::new(source.rows.between_reversed(start, end))
        } else {
            Box::new(source.rows.between(start, end))
        };
        let current = current.peekable();
        let mut walk =
            Walk { history: source.history, select, current, former: None, deleted, found: 0, steps };
        if select.at != 0 {
            walk.find_former(None);
        }
        walk
    }

    /// Finds the next key of the range that may have been deleted.
    fn find_former(&mut self, last: Option<&[u8]>) {
        let Range { start, end, .. } = &self.select.range;
        let found = match &mut self.deleted {
            Some(deleted) => deleted.pop(),
            None if is_descending(self.select) => {
                self.history.last_key_before(last.or(Some(&end[..]).filter(|end| !end.is_empty())))
            }
            None => self.history.first_key_from(last.map_or(Bound::Included(&start[..]), Bound::Excluded)),
        };
        self.former = found.filter(|key| **key >= **start && (end.is_empty() || **key < **end));
    }

    fn next(&mut self) -> Result<Option<Past<'a>>, Stop> {
        loop {
            self.steps.take(0)?;
            let current = self.current.peek().map(|row| row.key());
            let key = match (current, self.former) {
                (Some(one), Some(other)) if is_descending(self.select) => one.max(other),
                (Some(one), Some(other)) => one.min(other),
                (Some(key), None) | (None, Some(key)) => key,
                (None, None) => return Ok(None),
            };
            self.steps.used += 1;
            let is_current = self.former.is_none() || current == Some(key);
            let row = self.current.next_if(|_| is_current);
            if self.former == Some(key) {
                self.find_former(Some(key));
            }
            let past = match self.select.at {
                _ if is_reserved(key) => None,
                0 => row.map(Past::from),
                at => self.history.read(key, row, at, &mut self.steps.used),
            };
            if past.is_some_and(|past| self.select.range.lock_keys.admits(past.head)) {
                self.found += 1;
                return Ok(past);
            }
        }
    }

    /// Returns the next record that passes the filters of the selection.
    pub(super) fn next_selected(&mut self) -> Result<Option<Past<'a>>, Stop> {
        let Select { created, modified, .. } = self.select;
        while let Some(past) = self.next()? {
            if created.contains(past.head.created()) && modified.contains(past.head.modified()) {
                return Ok(Some(past));
            }
        }
        Ok(None)
    }

    /// Walks to the end, and returns the number of all records.
    pub(super) fn count(&mut self) -> Result<u64, Stop> {
        while self.next()?.is_some() {}
        Ok(self.found)
    }
}
