//! The log's in-memory index of a shard: its state and the positions of its live entries.

use std::collections::VecDeque;

use super::record::{Change, ENTRY_HEADER, EntrySpan, ShardMeta};
use quorate_logic::ids::{Index, LogPosition, Term};
use quorate_logic::raft::Unread;
use quorate_logic::raft::entry::{Entry, Payload};

/// The size at which a run of unread entries ends. Sizes within a run are estimated.
const RUN_BYTES: usize = 64 << 10;

/// The position of an entry on disk. The index stores 24 bytes per live entry of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Term of the entry.
    pub term: Term,
    /// Number of the segment.
    pub segment: u32,
    /// Offset of its frame in the segment.
    pub frame: u32,
    /// Offset of the entry in the segment.
    pub at: u32,
    /// Length of the entry.
    pub length: u32,
}

/// The state of a shard's log.
///
/// During recovery, entries between `meta.compacted` and `first` may be missing: their segments were released because
/// a later record compacts or replaces them. After recovery no entry may be missing.
#[derive(Clone, Debug)]
pub(crate) struct ShardLog {
    /// The state that every segment begins with.
    pub meta: ShardMeta,
    /// Index of the first element of `positions`; `last + 1` if it is empty.
    pub first: Index,
    /// The positions of the entries from `first` to `last` on disk.
    pub positions: VecDeque<Position>,
    /// The size of these entries in bytes.
    pub bytes: u64,
}

impl Default for ShardLog {
    /// Returns the state of a shard that was never written to.
    fn default() -> Self {
        ShardLog::new(ShardMeta::default())
    }
}

impl ShardLog {
    /// Returns the state of a shard at the start of a segment. All its entries are in earlier segments.
    pub fn new(meta: ShardMeta) -> Self {
        ShardLog { first: meta.last.index + 1, meta, positions: VecDeque::new(), bytes: 0 }
    }

    /// Applies a change that was written to the log, now or before a restart.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Incarnation(incarnation) => {
                *self = ShardLog::new(ShardMeta { incarnation, ..ShardMeta::default() });
            }
            Change::HardState(hard_state) => self.meta.hard_state = hard_state,
            Change::Commit(index) => self.meta.commit = index,
            Change::Compact { to, keep_tail } => self.compact(to, keep_tail),
            Change::Snapshot(mark) => self.meta.snapshot = Some(mark),
        }
    }

    /// Returns the term of the entry at `index`, if it is known.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let ShardMeta { compacted, last, .. } = &self.meta;
        if let Some(end) = [compacted, last].into_iter().find(|end| end.index == index) {
            return Some(end.term);
        }
        let offset = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.positions.get(offset).map(|position| position.term)
    }

    /// Summarizes the entries that the snapshot covers; none if the log does not contain its last entry.
    pub fn covered(&self) -> Unread {
        let end = self.meta.snapshot.as_ref().map(|mark| mark.meta.last);
        let Some(end) =
            end.filter(|end| end.index >= self.first && self.term_at(end.index) == Some(end.term))
        else {
            return Unread::default();
        };
        let overhead = Entry { index: 0, term: 0, payload: Payload::Noop }.cost();
        let mut runs: Vec<(LogPosition, usize)> = Vec::new();
        for (index, Position { term, length, .. }) in (self.first..=end.index).zip(&self.positions) {
            let position = LogPosition { index, term: *term };
            let cost = *length as usize - ENTRY_HEADER + overhead;
            match runs.last_mut().filter(|(last, bytes)| last.term == *term && *bytes < RUN_BYTES) {
                Some(run) => *run = (position, run.1 + cost),
                None => runs.push((position, cost)),
            }
        }
        Unread { base: self.meta.compacted, runs }
    }

    /// Checks that entries can be written from `first` on.
    pub fn accepts(&self, first: Index) -> Result<(), String> {
        let ShardMeta { compacted, last, .. } = &self.meta;
        if first <= compacted.index || first > last.index + 1 {
            return Err(format!(
                "cannot write entries from {first} on: the log is compacted to {compacted} and ends at {last}"
            ));
        }
        Ok(())
    }

    /// Drops the entries from `index` on.
    pub fn cut(&mut self, index: Index) {
        while self.first + self.positions.len() as u64 > index {
            let Some(position) = self.positions.pop_back() else {
                // During recovery, the replaced entries may have been in segments that are released.
                self.first = index;
                break;
            };
            self.bytes -= u64::from(position.length);
        }
    }

    /// Adds an entry after the last one. Its span is relative to the frame at this offset of the segment.
    pub fn push(&mut self, segment: u32, frame: u32, EntrySpan { term, at, length }: EntrySpan) {
        self.meta.last = LogPosition { index: self.first + self.positions.len() as u64, term };
        self.bytes += u64::from(length);
        let position = Position { term, segment, frame, at: frame + at, length };
        debug_assert!(
            self.positions.back().is_none_or(|last| (last.segment, last.at) < (segment, position.at)),
            "the positions of a shard must ascend with its indexes"
        );
        self.positions.push_back(position);
    }

    /// Checks that the log can be compacted to this position without losing later entries.
    pub fn can_compact(&self, to: LogPosition) -> Result<(), String> {
        let ShardMeta { compacted, last, .. } = &self.meta;
        if to.index > last.index || self.term_at(to.index).is_some_and(|term| term != to.term) {
            return Err(format!(
                "{to} is not in the log, which is compacted to {compacted} and ends at {last}"
            ));
        }
        Ok(())
    }

    /// Compacts the log up to and including `to`.
    fn compact(&mut self, to: LogPosition, keep_tail: bool) {
        if !keep_tail {
            self.cut(0);
            self.meta.last = to;
            self.first = to.index + 1;
        }
        while self.first <= to.index
            && let Some(position) = self.positions.pop_front()
        {
            self.bytes -= u64::from(position.length);
            self.first += 1;
        }
        assert!(!self.positions.is_empty() || self.bytes == 0, "only live entries may be counted");
        self.meta.compacted = to;
    }

    /// Returns the position after which a replica needs the entries.
    fn needed_after(&self) -> LogPosition {
        self.meta.snapshot.as_ref().map_or(self.meta.compacted, |mark| mark.meta.last)
    }

    /// Returns the position before the first entry. Only after [`drop_covered`](Self::drop_covered) is that not the
    /// position of the last compaction.
    pub fn base(&self) -> LogPosition {
        if self.has_gap() { self.needed_after() } else { self.meta.compacted }
    }

    /// Returns the first entry of each term, among those after the snapshot.
    pub fn starts_of_terms(&self) -> impl Iterator<Item = LogPosition> {
        let mut next = (self.needed_after().index + 1).saturating_sub(self.first) as usize;
        std::iter::from_fn(move || {
            let start = LogPosition { index: self.first + next as u64, term: self.positions.get(next)?.term };
            next = self.positions.partition_point(|position| position.term <= start.term).max(next + 1);
            Some(start)
        })
    }

    /// Whether the log may have this entry: it has no other at its index, and does not end before it.
    fn may_contain(&self, entry: LogPosition) -> bool {
        entry.index <= self.meta.last.index && self.term_at(entry.index).is_none_or(|term| term == entry.term)
    }

    /// Continues the log after an entry that was in an unreadable frame, unless the log has it.
    pub fn skip_to(&mut self, last: LogPosition) {
        if !self.may_contain(last) {
            *self = ShardLog::new(ShardMeta { last, ..self.meta.clone() });
        }
    }

    /// Takes the state from the start of a segment, after unreadable frames.
    pub fn correct(&mut self, meta: ShardMeta) {
        if (self.meta.incarnation, self.meta.last) == (meta.incarnation, meta.last) {
            self.compact(meta.compacted, true);
            self.meta = meta;
        } else {
            *self = ShardLog::new(meta);
        }
    }

    /// Forgets the entries that the snapshot covers. Returns whether the log has all later ones.
    pub fn drop_covered(&mut self) -> bool {
        let covered = self.needed_after();
        let leads_there = self.may_contain(covered);
        // The files do not have this compaction yet, and the next segment must agree with them.
        let recorded = self.meta.compacted;
        self.compact(covered, true);
        let is_complete = leads_there && recorded.index <= covered.index && !self.has_gap();
        self.meta.compacted = recorded;
        is_complete
    }

    /// Returns whether entries of the log are missing.
    pub fn has_gap(&self) -> bool {
        self.first != self.meta.compacted.index + 1
            || self.first + self.positions.len() as u64 != self.meta.last.index + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_stays_small() {
        assert_eq!(std::mem::size_of::<Position>(), 24);
    }
}
