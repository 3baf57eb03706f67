//! The changes of keys in the order of their revisions, each with the record before and after it.
//!
//! A change shares its records with the store and with the neighbouring changes of its key, so it costs little more
//! than the record that it has replaced. Long values are the exception: an append changes them in place, which a shared
//! record would prevent. So a change refers to a long value by its length, and the bytes are the beginning of a later
//! record of the key.

use std::fmt;

use imbl::Vector;
use xxhash_rust::xxh3::xxh3_128;

use super::key::is_reserved;
use super::label::Mark;
use super::op::Revision;
use super::row::Row;

/// The state of a key before or after a change.
#[derive(Clone, Debug)]
pub(super) enum State {
    Absent,
    Whole(Row),
    /// A record without its value, and the length of that value. Only appends have changed the key between this state
    /// and its next whole record.
    Prefix(Row, u32),
}

impl State {
    /// Returns the state for a record that a later append may change in place.
    pub(super) fn of(row: &Row) -> State {
        if row.is_long() {
            State::Prefix(Row::new(row.key(), row.meta(), &[]), row.value().len() as u32)
        } else {
            State::Whole(row.clone())
        }
    }

    /// Returns a record with the key and the metadata of the state.
    pub(super) fn head(&self) -> Option<&Row> {
        match self {
            State::Absent => None,
            State::Whole(row) | State::Prefix(row, _) => Some(row),
        }
    }
}

impl From<Option<Row>> for State {
    fn from(row: Option<Row>) -> State {
        row.map_or(State::Absent, State::Whole)
    }
}

/// A change of a key. At most one of its states is absent.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) revision: Revision,
    pub(super) old: State,
    pub(super) new: State,
    pub(super) mark: Mark,
    /// What the history has derived from the records. When it forgets the change, they have left the cache.
    pub(super) bytes: u32,
    pub(super) is_checkpoint: bool,
}

impl Change {
    pub(super) fn new(revision: Revision, old: State, new: State) -> Change {
        Change { revision, old, new, mark: Mark::default(), bytes: 0, is_checkpoint: false }
    }

    pub(super) fn key(&self) -> &[u8] {
        self.new.head().or(self.old.head()).expect("a change has a record").key()
    }

    /// Returns a hash of the change, which has this position within its revision. The new state is not part of it,
    /// because it is the old state of the next change, or in the store.
    pub(super) fn digest(&self, position: usize) -> u128 {
        let old = match &self.old {
            State::Absent => xxh3_128(self.key()),
            State::Whole(row) => row.digest(),
            State::Prefix(head, length) => head.digest().wrapping_add((*length).into()),
        };
        let place = u128::from(self.revision) << 64 | position as u128;
        let mark = self.mark.digest().wrapping_mul(place << 1 | 1);
        (old ^ place).wrapping_mul(old.rotate_left(64) | 1).wrapping_add(mark)
    }
}

/// Which keys have changed at which revision. A clone is cheap, and does not follow later changes.
#[derive(Clone, Default)]
pub struct Journal {
    pub(super) changes: Vector<Change>,
    /// All changes after this revision are there.
    pub(super) floor: Revision,
    /// The revision of the store.
    pub(super) revision: Revision,
}

impl Journal {
    /// Returns the revision of the store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revision after which the journal has all changes.
    pub fn floor(&self) -> Revision {
        self.floor
    }

    /// Returns the revision and the key of each change after a revision, without the first `skip` of them. The key is
    /// `None` if it belongs to the cluster itself. Starting takes logarithmic time.
    pub fn keys_after(
        &self,
        after: Revision,
        skip: usize,
    ) -> impl Iterator<Item = (Revision, Option<&[u8]>)> {
        let changes = self.from(self.position_after(after).saturating_add(skip));
        changes.map(|change| (change.revision, Some(change.key()).filter(|key| !is_reserved(key))))
    }

    /// Returns the position of the first change after a revision.
    pub(super) fn position_after(&self, after: Revision) -> usize {
        // Watchers ask for the newest changes, and each revision has at least one unless it had no overall effect.
        let behind = usize::try_from(self.revision.saturating_sub(after)).unwrap_or(usize::MAX);
        let mut low = 0;
        let mut high = self.changes.len();
        let mut middle = high.saturating_sub(behind).saturating_sub(1);
        let mut is_first = true;
        while low < high {
            let is_before = self.changes[middle].revision <= after;
            if is_before {
                low = middle + 1
            } else {
                high = middle
            }
            middle = if is_first && is_before { low } else { low + (high - low) / 2 };
            is_first = false;
        }
        low
    }

    /// Returns the changes from a position on.
    pub(super) fn from(&self, position: usize) -> impl Iterator<Item = &Change> {
        (position..self.changes.len()).map(|at| &self.changes[at])
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Journal({} changes after {} up to {})", self.changes.len(), self.floor, self.revision)
    }
}
