//! Detects deletions in the history, so that the leader can keep large deletions available for an undo.
//!
//! A *deletion* is a run of changes over which the store shrinks, whether by one request or by many. Bytes written
//! meanwhile are subtracted. Counting deleted bytes alone would make every queue look like a large deletion.
//!
//! Deletions are derived from the changes and their labels, so a new leader and a restarted node know them too. No
//! replicated state depends on them.

use imbl::Vector;

use super::journal::{Change, State};
use super::key::is_managed;
use super::op::Revision;
use super::row::Expiry;

/// A deletion ends when the size of the store has not reached a new minimum for this long.
const PAUSE_MS: u64 = 60_000;

/// How long a large deletion is kept after it has ended.
const KEEP_MS: u64 = 3_600_000;

/// The minimum size of a large deletion: a quarter of the smallest history budget that a node accepts.
pub(crate) const LEAST_BYTES: u64 = 256 << 10;

/// A stretch of the history over which the store has shrunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deletion {
    /// The revision and the time of its first change that the history still has.
    pub(crate) revision: Revision,
    pub(crate) first_ms: u64,
    /// The time at which the store was smallest.
    last_ms: u64,
    /// The number of bytes by which the store had shrunk at `last_ms`.
    depth: i64,
    /// The values of [`Deletions::added`] before its first change, and when the store was smallest.
    start: u64,
    end: u64,
    /// The value of [`Deletions::freed`] before its first change.
    freed_before: i64,
}

impl Deletion {
    pub(crate) fn bytes(&self) -> u64 {
        self.depth.max(0) as u64
    }

    pub(crate) fn until_ms(&self) -> u64 {
        self.last_ms.saturating_add(PAUSE_MS + KEEP_MS)
    }

    /// Whether the deletion should still be kept. A deletion dated far in the future is not recent, or one wrong clock
    /// would keep the history for years.
    fn is_recent(&self, unix_ms: u64) -> bool {
        unix_ms.abs_diff(self.last_ms) < PAUSE_MS + KEEP_MS
    }
}

/// The recent deletions of a history. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct Deletions {
    /// The finished deletions that may be large, oldest first.
    ended: Vector<Deletion>,
    /// The deletion in progress, and the number of bytes by which the store is smaller than at its start.
    current: Option<(Deletion, i64)>,
    /// The total size of all changes ever added to the history, and of the changes dropped from it.
    added: u64,
    forgotten: u64,
    /// How much all changes together have shrunk the store.
    freed: i64,
}

impl Deletions {
    /// Notes the newest change.
    pub(super) fn add(&mut self, change: &Change) {
        let start = self.added;
        let freed_before = self.freed;
        let freed = freed_by(change);
        self.added += u64::from(change.bytes);
        self.freed += freed;
        if freed == 0 || (freed < 0 && self.current.is_none()) {
            return;
        }
        let Some(unix_ms) = undoable_at(change) else { return };
        if self.current.is_some_and(|(deletion, _)| unix_ms.abs_diff(deletion.last_ms) >= PAUSE_MS) {
            self.end_current(unix_ms);
        }
        let (deletion, depth) = self.current.get_or_insert_with(|| {
            let revision = change.revision;
            let end = start;
            (
                Deletion {
                    revision,
                    first_ms: unix_ms,
                    last_ms: unix_ms,
                    depth: 0,
                    start,
                    end,
                    freed_before,
                },
                0,
            )
        });
        *depth += freed;
        if *depth > deletion.depth {
            *deletion = Deletion { last_ms: unix_ms, depth: *depth, end: self.added, ..*deletion };
        } else if *depth <= 0 {
            self.end_current(unix_ms);
        }
    }

    fn end_current(&mut self, unix_ms: u64) {
        if let Some((deletion, _)) = self.current.take().filter(|(it, _)| it.bytes() >= LEAST_BYTES) {
            while self.ended.front().is_some_and(|oldest| oldest.until_ms() <= unix_ms) {
                self.ended.pop_front();
            }
            self.ended.push_back(deletion);
        }
    }

    /// Notes that the oldest change can no longer be undone.
    pub(super) fn forget(&mut self, change: &Change) {
        self.forgotten += u64::from(change.bytes);
        let forgotten = self.forgotten;
        let (oldest, depth) = match (self.ended.front_mut(), &mut self.current) {
            (Some(oldest), _) => (oldest, None),
            (None, Some((current, depth))) => (current, Some(depth)),
            (None, None) => return,
        };
        if forgotten >= oldest.end {
            if self.ended.pop_front().is_none() {
                self.current = None;
            }
        } else if forgotten > oldest.start {
            let freed = freed_by(change);
            oldest.start = forgotten;
            oldest.revision = change.revision + 1;
            oldest.freed_before += freed;
            if let Some(unix_ms) = undoable_at(change) {
                oldest.first_ms = unix_ms;
                oldest.depth -= freed;
                if let Some(depth) = depth {
                    *depth -= freed;
                }
            }
        }
    }

    /// Returns the recent deletions of at least `least_bytes`, oldest first.
    pub(crate) fn recent(&self, least_bytes: u64, unix_ms: u64) -> impl Iterator<Item = &Deletion> {
        let all = self.ended.iter().chain(self.current.iter().map(|(deletion, _)| deletion));
        all.filter(move |deletion| deletion.bytes() >= least_bytes && deletion.is_recent(unix_ms))
    }

    /// Returns the size of the history from the start of a deletion to the newest change.
    pub(crate) fn history_from(&self, deletion: &Deletion) -> u64 {
        self.added - deletion.start
    }

    /// Returns how much smaller the store is than before a deletion.
    pub(crate) fn freed_since(&self, deletion: &Deletion) -> u64 {
        (self.freed - deletion.freed_before).max(0) as u64
    }
}

/// Returns how much a change has shrunk the store.
fn freed_by(change: &Change) -> i64 {
    let size = |state: &State| match state {
        State::Absent => 0,
        State::Whole(row) => row.footprint() as i64,
        State::Prefix(head, length) => head.footprint() as i64 + i64::from(*length),
    };
    size(&change.old) - size(&change.new)
}

/// Returns the time of a change; `None` if it has no label, or if an undo would skip it.
fn undoable_at(change: &Change) -> Option<u64> {
    let is_leased = |state: &State| state.head().is_some_and(|row| matches!(row.expiry(), Expiry::Lease(_)));
    let is_expiry = change.mark.by().is_none();
    let is_left_out =
        is_expiry || is_leased(&change.old) || is_leased(&change.new) || is_managed(change.key());
    change.mark.unix_ms().filter(|_| !is_left_out)
}
