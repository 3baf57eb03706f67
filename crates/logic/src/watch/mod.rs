//! Polls that wait for changes of the store.
//!
//! A watcher is a cursor into the history, and has no queue. Its long poll waits here until a change matches. The poll
//! then becomes a read of the history starting at that change, and identical polls share one read. This module sees
//! only the keys of changes, in the [`Journal`].
//!
//! Begin reading at `Watchers::step`. A *scan* is a group of polls that moves through the journal together.
//!
//! Most polls are in the *front* scan, which follows the newest journal. Polls that arrive with an older cursor form a
//! scan of their own, which joins the front when it has caught up. So ten thousand polls that arrive after a change of
//! the leader search the history a few times, not ten thousand times.
//!
//! Invariants:
//! 1. A scan has found every change that matches a poll between the poll's cursor and the scan's position. So if there
//!    is no match, that position is a valid `upto`.
//! 2. Every poll is returned exactly once: as a read, or as ended.
//! 3. A call looks at a bounded number of changes.

mod copies;
mod index;
mod scan;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

pub use self::copies::Copies;
use self::scan::Scan;
pub use self::subscriptions::{Notice, Step, Subscriptions, WatchId};
use super::kv::op::{Changes, LockKeys, Revision};
use super::kv::{Excerpt, Found, Journal, Position};

/// The number of changes and matches that the front scan handles in one step. A scan that catches up handles twice as
/// many.
const SLICE: usize = 2048;

/// The number of scans that catch up at the same time. Further polls wait for one of them.
const MAX_BEHIND: usize = 4;

/// The maximum number of identical polls that share an entry in `polls`. Polls that have ended still count.
const MAX_SHARING: usize = 32;

/// The polls that wait at a replica. `T` is the caller of a poll.
pub struct Watchers<T> {
    /// The waiting polls. The key of an entry is the ID of its first caller, which the scans also use.
    polls: BTreeMap<u64, Poll<T>>,
    waiting: usize,
    next_id: u64,
    /// Indices of the polls that have a deadline: by deadline, and by cursor.
    by_deadline: BTreeSet<(Duration, u64)>,
    by_cursor: BTreeSet<(Revision, u64)>,
    front: Scan,
    behind: Vec<Scan>,
    /// The polls of the next scan that catches up.
    arrived: Scan,
    /// The newest journal.
    journal: Option<Journal>,
    /// The matched polls, by what they read.
    reads: BTreeMap<ReadKey, Vec<T>>,
}

struct Poll<T> {
    changes: Changes,
    deadline: Option<Duration>,
    /// The callers of consecutive IDs; `None` for one that has ended. With a deadline, there is only one.
    callers: Vec<Option<T>>,
}

/// The fields of [`Excerpt`], which does not implement `Ord`.
type ReadKey = (Position, Option<Found>, Bytes, Bytes, bool, u32, LockKeys);

/// A poll that has ended without events.
pub struct Ended<T> {
    /// The request of the poll.
    pub changes: Changes,
    /// The revision up to which the poll has no events.
    pub upto: Revision,
    pub caller: T,
}

impl<T> Default for Watchers<T> {
    fn default() -> Self {
        Watchers {
            polls: BTreeMap::new(),
            waiting: 0,
            next_id: 0,
            by_deadline: BTreeSet::new(),
            by_cursor: BTreeSet::new(),
            front: Scan::default(),
            behind: Vec::new(),
            arrived: Scan::default(),
            journal: None,
            reads: BTreeMap::new(),
        }
    }
}

impl<T> Watchers<T> {
    /// Returns the number of polls that wait for a change.
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the callers of all polls: those that wait for a change, and those that are due to be read.
    #[doc(hidden)]
    pub fn callers(&self) -> impl Iterator<Item = &T> {
        let waiting = self.polls.values().flat_map(|poll| poll.callers.iter().flatten());
        waiting.chain(self.reads.values().flatten())
    }

    /// Returns the newest journal.
    pub fn journal(&self) -> Option<&Journal> {
        self.journal.as_ref()
    }

    /// Adds a poll, and returns its ID. Without a deadline, it ends only with a read or on request.
    pub fn add(&mut self, changes: Changes, deadline: Option<Duration>, caller: T) -> u64 {
        let id = self.next_id;
        let position = (changes.after, 0);
        self.next_id += 1;
        // The cursor is inside a revision that is too large for one reply, and a scan would repeat the earlier parts.
        if changes.skip > 0 {
            self.read_at_once(changes, caller);
            return id;
        }
        self.waiting += 1;
        // The watchers that a read has served come back one after the other, with the same cursor.
        if let Some((first, last)) = self.polls.iter_mut().next_back()
            && first + last.callers.len() as u64 == id
            && last.callers.len() < MAX_SHARING
            && deadline.or(last.deadline).is_none()
            && last.changes == changes
        {
            last.callers.push(Some(caller));
            return id;
        }
        if self.journal.is_some() && position >= self.front.position {
            self.front.insert(id, &changes);
        } else {
            let is_first = self.arrived.is_empty();
            self.arrived.position = if is_first { position } else { position.min(self.arrived.position) };
            self.arrived.insert(id, &changes);
        }
        if let Some(deadline) = deadline {
            self.by_deadline.insert((deadline, id));
            self.by_cursor.insert((changes.after, id));
        }
        self.polls.insert(id, Poll { changes, deadline, callers: vec![Some(caller)] });
        id
    }

    /// Adds a read that waits for no change.
    pub fn read_at_once(&mut self, changes: Changes, caller: T) {
        self.readers((changes.after, changes.skip), None, changes).push(caller);
    }

    /// Replaces the journal with a newer one, and returns the old journal. Dropping the old journal may take long.
    pub fn follow(&mut self, journal: Journal) -> Option<Journal> {
        if self.journal.is_none() {
            self.front.position = (journal.revision(), 0);
        }
        // The revision of a store falls when its history starts after several elections. A scan could never reach a
        // front that is beyond the journal.
        if self.front.position > (journal.revision(), 0) {
            let start = self.scans().filter_map(Scan::passed_by_all).fold(journal.revision(), Revision::min);
            for scan in [&mut self.front, &mut self.arrived].into_iter().chain(&mut self.behind) {
                scan.restart_after(start);
            }
        }
        self.journal.replace(journal)
    }

    fn scans(&self) -> impl Iterator<Item = &Scan> {
        [&self.front, &self.arrived].into_iter().chain(&self.behind)
    }

    /// Returns the revision up to which a poll has no changes; `None` if it no longer waits.
    pub fn passed(&self, id: u64) -> Option<Revision> {
        let (first, poll) = self.polls.range(..=id).next_back()?;
        poll.callers.get((id - first) as usize)?.as_ref()?;
        self.scans().find_map(|scan| scan.passed(*first)).map(|passed| passed.max(poll.changes.after))
    }

    /// Returns the lowest revision after which a poll or a read still needs changes.
    pub fn needed(&self) -> Revision {
        let read = self.reads.keys().next().map(|(position, ..)| position.0);
        self.scans().filter_map(Scan::passed_by_all).chain(read).min().unwrap_or(Revision::MAX)
    }

    /// Whether [`step`](Self::step) has something to do.
    pub fn has_work(&self) -> bool {
        self.journal().is_some_and(|newest| {
            self.front.position.0 < newest.revision() || !self.behind.is_empty() || !self.arrived.is_empty()
        })
    }

    /// Matches a slice of the changes for each scan.
    pub fn step(&mut self, copies: &Copies) {
        let Some((floor, newest)) = self.journal().map(|it| (it.floor(), it.revision())) else { return };
        if self.behind.len() < MAX_BEHIND && !self.arrived.is_empty() {
            self.behind.push(std::mem::take(&mut self.arrived));
        }
        let mut front = std::mem::take(&mut self.front);
        // One turn of the applier can add more changes than a slice, and copies are kept only briefly. So hurry if the
        // front scan is behind the start of the journal.
        let budget = if front.position.0 < floor { 16 * SLICE } else { SLICE };
        self.advance(&mut front, (newest, 0), budget, copies);
        for mut scan in std::mem::take(&mut self.behind) {
            self.advance(&mut scan, front.position, 2 * SLICE, copies);
            if scan.position < front.position {
                self.behind.push(scan);
            } else {
                front.absorb(scan, |id| &self.polls[&id].changes);
            }
        }
        self.front = front;
    }

    /// Moves a scan towards `target`, and turns the polls that match into reads.
    fn advance(&mut self, scan: &mut Scan, target: Position, mut budget: usize, copies: &Copies) {
        while budget > 0 && scan.position < target {
            if scan.is_empty() {
                scan.position = target;
                return;
            }
            let after = scan.position.0;
            let polls = &self.polls;
            let newest = self.journal.as_ref().expect("the target is in a journal");
            let journal = match copies.journal_beyond(after) {
                Some(earlier) if after < newest.floor() => earlier,
                _ => newest,
            };
            let request = |id| &polls[&id].changes;
            let left = if journal.floor() <= after {
                scan.advance(journal, target, &mut budget, request)
            } else {
                // A snapshot or a compaction has removed changes that the scan has not seen. The reads report that.
                scan.jump_to(journal.floor(), request)
            };
            for (id, position, found) in left {
                let Poll { changes, callers, .. } = self.remove(id);
                self.waiting -= callers.iter().flatten().count();
                self.readers(position, found, changes).extend(callers.into_iter().flatten());
            }
        }
    }

    /// Returns the callers of a read, which is added if it is new.
    fn readers(&mut self, from: Position, found: Option<Found>, changes: Changes) -> &mut Vec<T> {
        let Changes { start, end, previous, max_bytes, lock_keys, .. } = changes;
        self.reads.entry((from, found, start, end, previous, max_bytes, lock_keys)).or_default()
    }

    /// Removes the reads that are due, each with the callers that its result answers.
    pub fn take_reads(&mut self) -> impl Iterator<Item = (Excerpt, Vec<T>)> + use<T> {
        std::mem::take(&mut self.reads).into_iter().map(|(key, callers)| {
            let ((after, skip), found, start, end, previous, max_bytes, lock_keys) = key;
            (
                Excerpt {
                    changes: Changes { start, end, after, skip, previous, max_bytes, lock_keys },
                    found,
                },
                callers,
            )
        })
    }

    /// Removes a poll that is no longer in a scan.
    fn remove(&mut self, id: u64) -> Poll<T> {
        let poll = self.polls.remove(&id).expect("scans and indices have only waiting polls");
        if let Some(deadline) = poll.deadline {
            self.by_deadline.remove(&(deadline, id));
            self.by_cursor.remove(&(poll.changes.after, id));
        }
        poll
    }

    /// Ends a poll, unless it no longer waits.
    fn end(&mut self, id: u64) -> Option<Ended<T>> {
        let upto = self.passed(id)?;
        let (&first, poll) = self.polls.range_mut(..=id).next_back()?;
        let caller = poll.callers[(id - first) as usize].take()?;
        let changes = poll.changes.clone();
        self.waiting -= 1;
        if poll.callers.iter().all(Option::is_none) {
            self.remove(first);
            for scan in [&mut self.front, &mut self.arrived].into_iter().chain(&mut self.behind) {
                scan.remove(first, &changes);
            }
        }
        Some(Ended { changes, upto, caller })
    }

    fn end_each(&mut self, ids: Vec<u64>) -> Vec<Ended<T>> {
        ids.into_iter().map(|id| self.end(id).expect("each poll is in a scan")).collect()
    }

    /// Ends at most `most` polls whose deadline has passed.
    pub fn end_due(&mut self, now: Duration, most: usize) -> Vec<Ended<T>> {
        self.end_each(self.by_deadline.range(..=(now, u64::MAX)).take(most).map(|(_, id)| *id).collect())
    }

    /// Ends at most `most` polls whose cursor is in the older half of the history, or before it, oldest first. This
    /// advances the cursors of their clients. Only this replica knows that the polls have missed nothing, so after its
    /// crash, the clients could not resume from cursors that the history has dropped.
    pub fn end_aging(&mut self, most: usize) -> Vec<Ended<T>> {
        // Nothing was compacted so far.
        let Some(journal) = self.journal().filter(|journal| journal.floor() > 0) else { return Vec::new() };
        let middle = journal.floor().midpoint(journal.revision()).min(self.front.position.0);
        let aging = self.by_cursor.range(..(middle, 0)).map(|(_, id)| *id);
        self.end_each(aging.take(most).filter(|id| self.front.passed(*id).is_some()).collect())
    }

    /// Ends the polls with a deadline that meet a condition.
    pub fn end_if(&mut self, condition: impl Fn(&Changes, &T) -> bool) -> Vec<Ended<T>> {
        let polls = self.by_cursor.iter().map(|(_, id)| (*id, &self.polls[id]));
        let chosen =
            polls.filter(|(_, poll)| poll.callers.iter().flatten().any(|it| condition(&poll.changes, it)));
        self.end_each(chosen.map(|(id, _)| id).collect())
    }
}
