//! The history of the store: its [journal](super::journal), and what makes reads of the past fast.
//!
//! To find a key as of revision R, start from its first *checkpoint* after R, or else from its current record. While
//! that record was changed after R, find that change in the journal, and take its old record. A checkpoint is the old
//! record of a change, in an index by key. Most changes have none, so that a put does not pay for a second tree.

use std::hint::black_box;
use std::ops::Bound;

use arrayvec::ArrayVec;
use imbl::OrdMap;

use super::deletions::Deletions;
use super::journal::{Change, Journal, State};
use super::key::{Key, is_reserved};
use super::op::{KvError, Record, Revision};
use super::row::Row;
use super::tree::PREFETCH_KEYS;
use crate::features::{self, Level};

/// Every version that is a multiple of this is a checkpoint, which limits the steps from a checkpoint to any version.
const VERSIONS: u64 = 64;

/// The changes of a revision from this position on are checkpoints, which limits the search within a revision.
const POSITIONS: usize = 16;

/// The approximate memory of a change in the journal, and of a checkpoint, without their records.
const CHANGE_BYTES: u64 = 64;
const CHECKPOINT_BYTES: u64 = 64;

/// The history. The journal, `oldest` and `since_ms` are replicated state; everything else is derived from them. All
/// its collections are persistent, so a clone is cheap.
#[derive(Clone, Default)]
pub(super) struct History {
    journal: Journal,
    /// The oldest revision that can be read.
    oldest: Revision,
    /// The time since which the history contains all changes with their labels; 0 if that time is unknown, or if no
    /// change is missing.
    pub(super) since_ms: u64,
    checkpoints: OrdMap<(Key, Revision), Row>,
    /// The sum of the digests of the changes.
    digest: u128,
    bytes: u64,
    /// The deletions among the changes after `oldest`.
    deletions: Deletions,
}

/// A record as of some revision.
#[derive(Clone, Copy)]
pub(super) struct Past<'a> {
    /// Has the key and the metadata.
    pub(super) head: &'a Row,
    /// Its value begins with the `length` bytes of this one.
    body: &'a Row,
    length: usize,
}

impl<'a> From<&'a Row> for Past<'a> {
    fn from(row: &'a Row) -> Self {
        Past { head: row, body: row, length: row.value().len() }
    }
}

impl<'a> Past<'a> {
    /// Returns the record of a state. `later` returns the next whole record of its key.
    pub(super) fn of(state: &'a State, later: impl FnOnce() -> Option<&'a Row>) -> Option<Self> {
        match state {
            State::Absent => None,
            State::Whole(row) => Some(row.into()),
            State::Prefix(head, length) => {
                let body = later()?;
                Some(Past { head, body, length: body.value().len().min(*length as usize) })
            }
        }
    }

    pub(super) fn value(self) -> &'a [u8] {
        &self.body.value()[..self.length]
    }

    /// Returns the record for a reply; see [`Row::record`].
    pub(super) fn record(self, now_ms: u64, keys_only: bool) -> Record {
        if keys_only || std::ptr::eq(self.head, self.body) {
            return self.head.record(now_ms, keys_only);
        }
        let value = self.body.record(now_ms, false).value.slice(..self.length);
        Record { value, ..self.head.record(now_ms, false) }
    }
}

impl History {
    /// Creates a history that has all changes after `floor`, and in which `oldest` can be read.
    pub(super) fn new(floor: Revision, oldest: Revision, revision: Revision) -> History {
        History { journal: Journal { floor, revision, ..Journal::default() }, oldest, ..History::default() }
    }

    pub(super) fn journal(&self) -> &Journal {
        &self.journal
    }

    pub(super) fn oldest(&self) -> Revision {
        self.oldest
    }

    /// See [`Stats::history_since_ms`](super::Stats::history_since_ms).
    pub(super) fn since_ms(&self) -> Option<u64> {
        let is_labeled = |change: &Change| change.mark.unix_ms().is_some();
        let is_whole = || self.journal.floor == 0 && self.journal.changes.front().is_none_or(is_labeled);
        (self.since_ms > 0 || is_whole()).then_some(self.since_ms)
    }

    /// Notes the time of an entry. After an upgrade or a restore, the first such time becomes `since_ms`.
    pub(super) fn note_time(&mut self, unix_ms: u64) {
        if self.since_ms().is_none() {
            self.since_ms = unix_ms.max(1);
        }
    }

    pub(super) fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    pub(super) fn digest(&self) -> u128 {
        self.digest
    }

    /// Returns the approximate memory that the history needs beside the current records, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes that the store has reached a revision.
    pub(super) fn reach(&mut self, revision: Revision) {
        self.journal.revision = revision;
    }

    /// Adds the changes of whole revisions.
    pub(super) fn extend(&mut self, changes: impl IntoIterator<Item = Change>) {
        let mut revision = None;
        let mut position = 0;
        for mut change in changes {
            position = if revision == Some(change.revision) { position + 1 } else { 0 };
            revision = Some(change.revision);
            self.derive_from(&mut change, position);
            if change.revision > self.oldest {
                self.deletions.add(&change);
            }
            self.journal.changes.push_back(change);
        }
    }

    /// Adds a change, which has this position within its revision, to the digest, the checkpoints and the size.
    fn derive_from(&mut self, change: &mut Change, position: usize) {
        self.digest = self.digest.wrapping_add(change.digest(position));
        if let Some(row) = checkpoint(change, position) {
            self.checkpoints.insert((Key::new(row.key()), change.revision), row.clone());
            change.is_checkpoint = true;
        }
        change.bytes = footprint(change);
        self.bytes += u64::from(change.bytes);
    }

    /// Forgets the revisions below this one. Returns whether any of them could be read.
    pub(super) fn compact(&mut self, below: Revision, level: Level) -> Result<bool, KvError> {
        self.check_not_future(below)?;
        let is_new = below > self.oldest;
        if is_new {
            // The changes of the revision `below` stay, so that a watch can still start there.
            self.forget_while(|revision, _| revision < below);
            for change in self.journal.from(0).take_while(|change| change.revision == below) {
                self.deletions.forget(change);
            }
            self.journal.floor = below - 1;
            self.oldest = below;
            if let Some(first) = self.journal.changes.front().filter(|first| first.revision == below) {
                self.since_ms = time_after(first).unwrap_or(self.since_ms);
            }
        }
        // An earlier compaction at this revision may have had a lower level.
        if below == self.oldest && level >= features::STORE_LEVELS {
            self.erase_replaced_values();
        }
        Ok(is_new)
    }

    /// Drops the values that the changes of the oldest revision have replaced. No read returns them, and they may be
    /// secrets. The records stay without them, because the change of a deletion has no other key.
    fn erase_replaced_values(&mut self) {
        for position in 0..self.journal.position_after(self.oldest) {
            let Change { revision, old: State::Whole(old), new, mark, bytes, .. } =
                &self.journal.changes[position]
            else {
                continue;
            };
            let erased = State::Whole(Row::new(old.key(), old.meta(), &[]));
            let mut change = Change { mark: mark.clone(), ..Change::new(*revision, erased, new.clone()) };
            self.bytes -= u64::from(*bytes);
            self.digest = self.digest.wrapping_sub(self.journal.changes[position].digest(position));
            self.checkpoints.remove(&(Key::new(change.key()), change.revision));
            self.derive_from(&mut change, position);
            self.journal.changes[position] = change;
        }
    }

    /// Forgets the changes of the cluster's own keys. A snapshot derives the result of a change from the current
    /// record, so the history must not have a key that goes on changing without it.
    pub(super) fn forget_reserved(&mut self) {
        if !self.journal.changes.iter().any(|change| is_reserved(change.key())) {
            return;
        }
        let empty = History::new(self.journal.floor, self.oldest, self.journal.revision);
        let empty = History { since_ms: self.since_ms, ..empty };
        let changes = std::mem::replace(self, empty).journal.changes;
        let kept = changes.into_iter().filter(|change| !is_reserved(change.key()));
        self.extend(kept.map(|change| Change { is_checkpoint: false, ..change }));
    }

    /// Forgets the oldest revisions until at most `bytes` are left.
    pub(super) fn limit(&mut self, bytes: u64) {
        self.forget_while(|_, left| left > bytes);
    }

    /// Forgets the oldest revisions as long as a condition holds for the next one and the size of the history.
    pub(super) fn forget_while(&mut self, is_unwanted: impl Fn(Revision, u64) -> bool) {
        let mut forgotten = 0;
        let oldest = self.oldest;
        for change in &self.journal.changes {
            // The condition is checked only at the first change of a revision, so no revision is kept in part.
            if change.revision > self.journal.floor {
                if !is_unwanted(change.revision, self.bytes) {
                    break;
                }
                self.journal.floor = change.revision;
                self.oldest = self.oldest.max(change.revision);
                self.since_ms = time_after(change).unwrap_or(self.since_ms);
            }
            if change.revision > oldest {
                self.deletions.forget(change);
            }
            self.bytes -= u64::from(change.bytes);
            forgotten += 1;
        }
        self.remove_oldest(forgotten);
        assert!(
            !self.journal.changes.is_empty() || self.bytes == 0,
            "only changes may take space in the history"
        );
    }

    /// Removes the changes of whole revisions from the journal, the digest and the checkpoints.
    fn remove_oldest(&mut self, mut count: usize) {
        assert!(count <= self.journal.changes.len(), "only changes in the journal can be removed");
        let mut revision = 0;
        let mut position = 0;
        while count > 0 {
            let oldest = std::iter::from_fn(|| self.journal.changes.pop_front());
            let group: ArrayVec<Change, PREFETCH_KEYS> = oldest.take(count.min(PREFETCH_KEYS)).collect();
            count -= group.len();
            // The records are no longer in the cache. Their loads overlap as long as no reference count is changed.
            let touch = |state: &State| state.head().map_or(0, Row::digest);
            black_box(group.iter().fold(0, |sum, change| sum ^ touch(&change.old) ^ touch(&change.new)));
            for change in group {
                position = if change.revision == revision { position + 1 } else { 0 };
                revision = change.revision;
                self.digest = self.digest.wrapping_sub(change.digest(position));
                if change.is_checkpoint {
                    self.checkpoints.remove(&(Key::new(change.key()), revision));
                }
            }
        }
    }

    /// Whether [`limit`](Self::limit) would forget more than about `most` changes.
    pub(super) fn limit_forgets_more_than(&self, bytes: u64, most: usize) -> bool {
        let Some(last) = self.journal.changes.get(most) else { return false };
        let before = self.journal.from(0).take_while(|change| change.revision < last.revision);
        let mut freed = before.scan(0, |freed, change| {
            *freed += u64::from(change.bytes);
            Some(*freed)
        });
        self.bytes > bytes && !freed.any(|freed| self.bytes - freed <= bytes)
    }

    /// Checks that a revision can be read.
    pub(super) fn check_readable(&self, at: Revision) -> Result<(), KvError> {
        if at < self.oldest {
            return Err(KvError::Compacted { asked: at, oldest: self.oldest });
        }
        self.check_not_future(at)
    }

    fn check_not_future(&self, asked: Revision) -> Result<(), KvError> {
        let current = self.journal.revision;
        if asked > current { Err(KvError::FutureRevision { asked, current }) } else { Ok(()) }
    }

    /// Returns the first checkpoint of a key after a revision.
    pub(super) fn checkpoint_after(&self, key: &[u8], after: Revision) -> Option<&Row> {
        let from = Bound::Excluded((Key::new(key), after));
        let ((found, _), row) = self.checkpoints.range((from, Bound::Unbounded)).next()?;
        (found.as_slice() == key).then_some(row)
    }

    /// Returns the revision of the last checkpoint of a key up to a revision.
    pub(super) fn last_checkpoint(&self, key: &[u8], upto: Revision) -> Option<Revision> {
        let ((found, revision), _) = self.checkpoints.range(..=(Key::new(key), upto)).next_back()?;
        (found.as_slice() == key).then_some(*revision)
    }

    /// Returns the first key from `start` on that has a checkpoint.
    pub(super) fn first_key_from(&self, start: Bound<&[u8]>) -> Option<&[u8]> {
        let from = match start {
            Bound::Included(key) => Bound::Included((Key::new(key), 0)),
            Bound::Excluded(key) => Bound::Excluded((Key::new(key), Revision::MAX)),
            Bound::Unbounded => Bound::Unbounded,
        };
        self.checkpoints.range((from, Bound::Unbounded)).next().map(|(_, row)| row.key())
    }

    /// Returns the last key before `end`, or the last of all, that has a checkpoint.
    pub(super) fn last_key_before(&self, end: Option<&[u8]>) -> Option<&[u8]> {
        let to = end.map_or(Bound::Unbounded, |key| Bound::Excluded((Key::new(key), 0)));
        self.checkpoints.range((Bound::Unbounded, to)).next_back().map(|(_, row)| row.key())
    }

    /// Returns a key as of a revision that can be read. `current` is its record in the store. Each change that has to
    /// be looked up is added to `steps`.
    pub(super) fn read<'a>(
        &'a self,
        key: &[u8],
        current: Option<&'a Row>,
        at: Revision,
        steps: &mut u64,
    ) -> Option<Past<'a>> {
        if let Some(row) = current.filter(|row| row.modified() <= at) {
            return Some(row.into());
        }
        // A deletion always leaves a checkpoint. So if the key existed at that revision, this record descends from it.
        let mut past = Past::from(self.checkpoint_after(key, at).or(current)?);
        if past.head.created() > at {
            return None;
        }
        while past.head.modified() > at {
            *steps += 1;
            let revision = self.journal.from(self.journal.position_after(past.head.modified() - 1));
            let change = revision.take(POSITIONS).find(|change| change.key() == key)?;
            // Only a forged snapshot has a change that does not lead back in time.
            past = Past::of(&change.old, || Some(past.body))
                .filter(|older| older.head.modified() < past.head.modified())?;
        }
        Some(past)
    }
}

/// Returns the earliest time that the history covers once this change is dropped, if the change has a label.
fn time_after(change: &Change) -> Option<u64> {
    change.mark.unix_ms().map(|unix_ms| unix_ms.saturating_add(1))
}

/// Returns the old record of a change, if it is a checkpoint.
fn checkpoint(change: &Change, position: usize) -> Option<&Row> {
    let State::Whole(old) = &change.old else { return None };
    // No later record leads back to one whose key was deleted. Earlier changes need the bytes of a long one.
    let is_deleted = change.new.head().is_none_or(|new| new.created() != old.created());
    (is_deleted || old.is_long() || position >= POSITIONS || old.version() % VERSIONS == 0).then_some(old)
}

/// Returns the memory of a change. A whole new record is counted in the store, or by the next change.
fn footprint(change: &Change) -> u32 {
    let old = change.old.head().map_or(0, Row::footprint);
    let new = if let State::Prefix(head, _) = &change.new { head.footprint() } else { 0 };
    let bytes = CHANGE_BYTES + old + new + if change.is_checkpoint { CHECKPOINT_BYTES } else { 0 };
    u32::try_from(bytes).expect("a record is far smaller than 2 GiB")
}
