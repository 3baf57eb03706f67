//! Polls that wait for changes of the store.
//!
//! A watcher is a cursor into the history, and has no queue. Its poll waits here until a change matches it. Then it
//! becomes a read of the history from that change on, which identical polls share. This module sees only the keys of
//! changes, in the [`Journal`].
//!
//! * `scan`: a group of polls that moves through the journal together. `index` and `intervals` find the polls of a key.
//!
//! Most polls are in the *front* scan, which follows the newest journal. Polls that arrive with an older cursor form a
//! scan of their own, which joins the front when it has caught up. So ten thousand polls that arrive after a change of
//! the leader search the history a few times, not ten thousand times.
//!
//! Invariants:
//! 1. No change matches a poll between its cursor and the position of its scan. So that position is a valid `upto`.
//! 2. Every poll is returned exactly once: as a read, or as ended.
//! 3. A call looks at a bounded number of changes.

mod index;
mod intervals;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use self::scan::{Position, Scan};
use super::kv::Journal;
use super::kv::op::{Changes, Revision};

/// The changes and matches that the front handles in one step. A scan that catches up handles twice as many.
const SLICE: usize = 2048;

/// The number of scans that catch up at the same time. Further polls wait for one of them.
const MAX_BEHIND: usize = 4;

/// A journal is kept for this time after a compaction has replaced it, for the polls that were on their way.
const GRACE: Duration = Duration::from_secs(1);

/// The number of journals that are kept. Each holds the memory of the compaction after it.
const MAX_JOURNALS: usize = 4;

/// The polls that wait at a replica. `T` is the caller of a poll.
pub struct Watchers<T> {
    polls: BTreeMap<u64, Poll<T>>,
    next_id: u64,
    by_deadline: BTreeSet<(Duration, u64)>,
    by_cursor: BTreeSet<(Revision, u64)>,
    front: Scan,
    behind: Vec<Scan>,
    /// The polls of the next scan that catches up.
    arrived: Scan,
    /// The newest journal is last. The others begin earlier; each has the time at which it was last the newest.
    journals: VecDeque<(Journal, Duration)>,
    /// The matched polls, by what they read.
    reads: BTreeMap<ReadKey, Vec<T>>,
}

struct Poll<T> {
    changes: Changes,
    deadline: Duration,
    caller: T,
}

/// The fields of [`Changes`], which has no order.
type ReadKey = (Position, Bytes, Bytes, bool, u32);

/// A poll that has ended without events.
pub struct Ended<T> {
    /// Its request.
    pub changes: Changes,
    /// The revision up to which it has no events.
    pub upto: Revision,
    pub caller: T,
}

impl<T> Default for Watchers<T> {
    fn default() -> Self {
        Watchers {
            polls: BTreeMap::new(),
            next_id: 0,
            by_deadline: BTreeSet::new(),
            by_cursor: BTreeSet::new(),
            front: Scan::default(),
            behind: Vec::new(),
            arrived: Scan::default(),
            journals: VecDeque::new(),
            reads: BTreeMap::new(),
        }
    }
}

impl<T> Watchers<T> {
    /// Returns the number of polls that wait for a change.
    pub fn waiting(&self) -> usize {
        self.polls.len()
    }

    /// Returns the newest journal.
    pub fn journal(&self) -> Option<&Journal> {
        self.journals.back().map(|(journal, _)| journal)
    }

    /// Adds a poll, which waits until `deadline` at most.
    pub fn add(&mut self, changes: Changes, deadline: Duration, caller: T) {
        // It is within a revision that is too large for one reply, and a scan would repeat the earlier parts.
        if changes.skip > 0 {
            return self.read((changes.after, changes.skip), changes, caller);
        }
        let (id, position) = (self.next_id, (changes.after, 0));
        self.next_id += 1;
        if !self.journals.is_empty() && position >= self.front.position {
            self.front.insert(id, &changes);
        } else {
            let is_first = self.arrived.is_empty();
            self.arrived.position = if is_first { position } else { position.min(self.arrived.position) };
            self.arrived.insert(id, &changes);
        }
        self.by_deadline.insert((deadline, id));
        self.by_cursor.insert((changes.after, id));
        self.polls.insert(id, Poll { changes, deadline, caller });
    }

    /// Takes a newer journal.
    pub fn follow(&mut self, journal: Journal, now: Duration) {
        if self.journals.is_empty() {
            self.front.position = (journal.revision(), 0);
        }
        self.journals.pop_back_if(|(last, _)| last.floor() >= journal.floor());
        if let Some((_, newest_until)) = self.journals.back_mut().filter(|(_, until)| *until == Duration::MAX)
        {
            *newest_until = now;
        }
        self.journals.push_back((journal, Duration::MAX));
    }

    /// Removes the journals that are no longer needed. Freeing them may take long.
    pub fn take_outdated(&mut self, now: Duration) -> Vec<Journal> {
        let scans = self.behind.iter().chain([&self.front, &self.arrived]).filter(|scan| !scan.is_empty());
        let needed = scans.map(|scan| scan.position.0).min().unwrap_or(Revision::MAX);
        let mut outdated = Vec::new();
        while let (Some((_, until)), Some((next, _))) = (self.journals.front(), self.journals.get(1))
            && (self.journals.len() > MAX_JOURNALS || (next.floor() <= needed && *until + GRACE <= now))
        {
            outdated.extend(self.journals.pop_front().map(|(journal, _)| journal));
        }
        outdated
    }

    /// Drops the polls, and returns the journals. Freeing them may take long.
    pub fn into_journals(self) -> Vec<Journal> {
        self.journals.into_iter().map(|(journal, _)| journal).collect()
    }

    /// Whether [`step`](Self::step) has something to do.
    pub fn has_work(&self) -> bool {
        self.journal().is_some_and(|newest| {
            self.front.position.0 < newest.revision() || !self.behind.is_empty() || !self.arrived.is_empty()
        })
    }

    /// Matches a slice of the changes for each scan.
    pub fn step(&mut self) {
        let Some(newest) = self.journal().map(Journal::revision) else { return };
        if self.behind.len() < MAX_BEHIND && !self.arrived.is_empty() {
            self.behind.push(std::mem::take(&mut self.arrived));
        }
        let mut front = std::mem::take(&mut self.front);
        self.advance(&mut front, (newest, 0), SLICE);
        for mut scan in std::mem::take(&mut self.behind) {
            self.advance(&mut scan, front.position, 2 * SLICE);
            if scan.position < front.position {
                self.behind.push(scan);
            } else {
                scan.ids().for_each(|id| front.insert(id, &self.polls[&id].changes));
            }
        }
        self.front = front;
    }

    /// Moves a scan towards `target`, and turns the polls that match into reads.
    fn advance(&mut self, scan: &mut Scan, target: Position, mut budget: usize) {
        while budget > 0 && scan.position < target {
            if scan.is_empty() {
                scan.position = target;
                return;
            }
            let (after, polls) = (scan.position.0, &self.polls);
            let mut journals = self.journals.iter().map(|(journal, _)| journal);
            let request = |id| &polls[&id].changes;
            let found = match journals.clone().rfind(|it| (it.floor()..it.revision()).contains(&after)) {
                Some(journal) => scan.advance(journal, target, &mut budget, request),
                // A snapshot or a compaction has removed changes that the scan has not seen. The reads report that.
                None => {
                    let next = journals.find(|it| it.floor() > after).expect("the target is in a journal");
                    scan.jump_to(next.floor(), request)
                }
            };
            for (id, position) in found {
                let Poll { changes, caller, .. } = self.remove(id);
                self.read(position, changes, caller);
            }
        }
    }

    fn read(&mut self, from: Position, changes: Changes, caller: T) {
        let Changes { start, end, previous, max_bytes, .. } = changes;
        self.reads.entry((from, start, end, previous, max_bytes)).or_default().push(caller);
    }

    /// Removes the reads that are due, each with the callers that its result answers.
    pub fn take_reads(&mut self) -> impl Iterator<Item = (Changes, Vec<T>)> + use<T> {
        std::mem::take(&mut self.reads).into_iter().map(|(key, callers)| {
            let ((after, skip), start, end, previous, max_bytes) = key;
            (Changes { start, end, after, skip, previous, max_bytes }, callers)
        })
    }

    /// Removes a poll that is no longer in a scan.
    fn remove(&mut self, id: u64) -> Poll<T> {
        let poll = self.polls.remove(&id).expect("scans and indices have only waiting polls");
        self.by_deadline.remove(&(poll.deadline, id));
        self.by_cursor.remove(&(poll.changes.after, id));
        poll
    }

    fn end(&mut self, id: u64) -> Ended<T> {
        let Poll { changes, caller, .. } = self.remove(id);
        let mut scans = [&mut self.front, &mut self.arrived].into_iter().chain(&mut self.behind);
        let passed = scans.find_map(|scan| scan.remove(id, &changes).then_some(scan.position.0));
        Ended { upto: changes.after.max(passed.expect("each poll is in a scan")), changes, caller }
    }

    fn end_each(&mut self, ids: Vec<u64>) -> Vec<Ended<T>> {
        ids.into_iter().map(|id| self.end(id)).collect()
    }

    /// Ends at most `most` polls whose deadline has passed.
    pub fn end_due(&mut self, now: Duration, most: usize) -> Vec<Ended<T>> {
        self.end_each(self.by_deadline.range(..=(now, u64::MAX)).take(most).map(|(_, id)| *id).collect())
    }

    /// Ends at most `most` polls whose cursor is in the older half of the history, or before it, the oldest first.
    /// Only this replica knows that they have missed nothing. After its crash, their clients could not continue once
    /// the history has lost their cursor.
    pub fn end_aging(&mut self, most: usize) -> Vec<Ended<T>> {
        // Nothing was compacted so far.
        let Some(journal) = self.journal().filter(|journal| journal.floor() > 0) else { return Vec::new() };
        let middle = journal.floor().midpoint(journal.revision()).min(self.front.position.0);
        let aging = self.by_cursor.range(..(middle, 0)).map(|(_, id)| *id);
        self.end_each(aging.take(most).filter(|id| self.front.contains(*id)).collect())
    }

    /// Ends the polls that meet a condition.
    pub fn end_if(&mut self, condition: impl Fn(&Changes, &T) -> bool) -> Vec<Ended<T>> {
        let chosen = self.polls.iter().filter(|(_, poll)| condition(&poll.changes, &poll.caller));
        self.end_each(chosen.map(|(id, _)| *id).collect())
    }
}
