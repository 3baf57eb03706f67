//! Copies of the store from before its latest compactions. They let the follower of an archive, and watchers that
//! started before a compaction, still read the compacted changes.

use std::collections::VecDeque;
use std::time::Duration;

use crate::kv::op::{Audit, KvError, Outcome, Revision};
use crate::kv::{Excerpt, Frozen, Journal};

/// The minimum time for which a copy is kept, for polls that are in flight.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// Like `GRACE`, for readers that this replica does not know yet. The follower of an archive comes once a second, and
/// a standby after five. An etcd port notices within four that its replica is stuck, and then moves its watchers here.
const GRACE_FOR_OTHERS: Duration = Duration::from_secs(8);

/// The maximum time for which a copy is kept. A watcher that needs it for longer is reading too slowly.
pub(super) const LONGEST: Duration = Duration::from_secs(60);

/// The copies, which are numbered from 0 in the order of their compactions.
#[derive(Default)]
pub struct Copies {
    kept: VecDeque<Kept>,
    dropped: u64,
}

struct Kept {
    store: Frozen,
    since: Duration,
    grace: Duration,
    written: u64,
}

impl Copies {
    /// Returns the number of the next copy. A watcher that starts now may use that one and the later ones.
    pub fn next(&self) -> u64 {
        self.dropped + self.kept.len() as u64
    }

    /// Adds the store as it was before a compaction. `written` counts all bytes that were added to it so far.
    pub fn push(&mut self, store: Frozen, written: u64, now: Duration) {
        self.kept.push_back(Kept { store, since: now, grace: GRACE, written });
    }

    /// Like [`push`](Self::push), and keeps the copy for readers that are about to come.
    pub fn push_for_others(&mut self, store: Frozen, written: u64, now: Duration) {
        self.kept.push_back(Kept { store, since: now, grace: GRACE_FOR_OTHERS, written });
    }

    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    fn first_with(&self, after: Revision) -> usize {
        self.kept.partition_point(|kept| kept.store.revision() <= after)
    }

    /// Returns the oldest journal that goes beyond a revision.
    pub(super) fn journal_beyond(&self, after: Revision) -> Option<&Journal> {
        self.kept.get(self.first_with(after)).map(|kept| kept.store.journal())
    }

    /// Returns the number of a copy, at least `first`, that has the changes after a revision.
    pub fn find(&self, after: Revision, first: u64) -> Option<u64> {
        let place = self.first_with(after).max(first.saturating_sub(self.dropped) as usize);
        let kept = self.kept.get(place)?;
        (kept.store.journal().floor() <= after).then_some(self.dropped + place as u64)
    }

    /// Reads from a copy, unless it was dropped.
    pub fn read(&self, number: u64, excerpt: &Excerpt) -> Option<Outcome> {
        Some(self.kept.get(number.checked_sub(self.dropped)? as usize)?.store.excerpt(excerpt))
    }

    /// Reads from the newest copy that has the highest revision of the request. That keeps all copies for the reader's
    /// next request.
    pub fn audit(&mut self, request: &Audit, now: Duration) -> Outcome {
        let mut outcome = None;
        for kept in self.kept.iter_mut().rev().filter(|kept| now < kept.since + kept.grace) {
            outcome = outcome.or_else(|| kept.store.audit(request));
            kept.grace = LONGEST.min(now.saturating_sub(kept.since) + GRACE_FOR_OTHERS);
        }
        let asked = request.revisions.max;
        outcome.unwrap_or(Err(KvError::Compacted { asked, oldest: asked.saturating_add(1) }))
    }

    /// Removes and returns the copies that are too old, or that no watcher needs. `needed` returns the lowest cursor of
    /// any watcher. Dropping the returned copies may take long.
    pub fn take_unused(&mut self, now: Duration, needed: impl FnOnce() -> Revision) -> Vec<Frozen> {
        if self.kept.front().is_none_or(|kept| now < kept.since + kept.grace) {
            return Vec::new();
        }
        let needed = needed();
        self.take_while(|Kept { store, since, grace, .. }| {
            now >= *since + if store.revision() <= needed { *grace } else { LONGEST }
        })
    }

    /// Removes and returns each copy after which more than `most` bytes were written. The bytes written since a copy
    /// was taken bound its extra memory, because everything else was already in use then.
    pub fn take_costly(&mut self, written: u64, most: u64) -> Vec<Frozen> {
        self.take_while(|kept| written.saturating_sub(kept.written) > most)
    }

    fn take_while(&mut self, condition: impl Fn(&Kept) -> bool) -> Vec<Frozen> {
        let taken = std::iter::from_fn(|| self.kept.pop_front_if(|kept| condition(kept)));
        let taken: Vec<Frozen> = taken.map(|kept| kept.store).collect();
        self.dropped += taken.len() as u64;
        taken
    }
}
