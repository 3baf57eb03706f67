//! The uncompacted log of one replica, and how far it is durable, committed, and passed to the state machine. Recent
//! entries are in memory. Older ones are read back from disk for followers that lag behind.
//!
//! ```text
//!   base              stored         applied   commit             durable     last
//!    |------------------|----------------|---------|-------------------|---------|
//!    '--- on disk only -'--- in memory ------------------------------------------'
//! ```
//! `base <= applied`, `base <= commit <= last`, `durable <= last`. `commit` and `durable` are independent, because a
//! quorum may be faster than this replica's own disk. `applied` exceeds `commit` only if this replica was restarted
//! while its state machine kept running.

mod stored;

use std::collections::VecDeque;
use std::iter::Peekable;

use self::stored::Stored;
use super::entry::Entry;
use super::input::Unread;
use crate::ids::{Index, LogPosition, Term};

/// The log; see the module documentation.
#[derive(Debug)]
pub(super) struct Log {
    base: LogPosition,
    /// The entries that are only on disk.
    stored: Stored,
    /// The entries in memory.
    entries: VecDeque<Entry>,
    /// For each of them, the total size up to there; see [`size_at`](Self::size_at).
    sizes: VecDeque<usize>,
    /// The total size up to the base.
    base_size: usize,
    commit: Index,
    /// The last index that was passed to the state machine.
    applied: Index,
    /// Everything up to this index is on disk.
    durable: Index,
    /// The first index that has not been passed to the disk.
    unwritten: Index,
    /// The writes in progress: the ticket, and the last durable index once it completes.
    writing: VecDeque<(u64, Index)>,
}

impl Log {
    /// Returns a log with durable `entries` that follow `base`.
    pub fn new(base: LogPosition, entries: Vec<Entry>, commit: Index, applied: Index) -> Self {
        debug_assert!(
            entries.iter().zip(1..).all(|(entry, offset)| entry.index == base.index + offset),
            "the restored entries must follow {base} without a gap"
        );
        let last = base.index + entries.len() as u64;
        let mut size = 0;
        let size_at = |entry: &Entry| {
            size += entry.cost();
            size
        };
        Log {
            base,
            stored: Stored::default(),
            sizes: entries.iter().map(size_at).collect(),
            base_size: 0,
            entries: entries.into(),
            commit: commit.clamp(base.index, last),
            applied: applied.max(base.index),
            durable: last,
            unwritten: last + 1,
            writing: VecDeque::new(),
        }
    }

    /// Extends a new log at its beginning, by entries that are only on disk and end at its base.
    pub fn after(mut self, unread: Unread) -> Self {
        if unread.runs.is_empty() {
            return self;
        }
        let mut size = 0;
        for (last, bytes) in unread.runs {
            size += bytes;
            self.stored.push(last, size, 0);
        }
        assert_eq!(self.stored.last(), Some(self.base), "unread entries must end at the base");
        self.base = unread.base;
        self.sizes.iter_mut().for_each(|upto| *upto += size);
        self
    }

    pub fn base(&self) -> LogPosition {
        self.base
    }

    pub fn last(&self) -> LogPosition {
        self.entries.back().map_or(self.stored_end(), Entry::position)
    }

    /// Returns the position that precedes the first entry in memory.
    fn stored_end(&self) -> LogPosition {
        self.stored.last().unwrap_or(self.base)
    }

    /// Whether `index` is in the part of the log that is kept in memory.
    pub fn is_in_memory(&self, index: Index) -> bool {
        index > self.stored_end().index
    }

    pub fn commit(&self) -> Index {
        self.commit
    }

    pub fn applied(&self) -> Index {
        self.applied
    }

    pub fn durable(&self) -> Index {
        self.durable
    }

    /// The last index that counts as durable on the leader itself when it commits.
    pub fn durable_for_commit(&self) -> Index {
        if mutant!(CountsItselfBeforeSync) { self.last().index } else { self.durable }
    }

    /// Returns the total size in bytes of all entries up to `index` since the log was restored or reset, including
    /// compacted ones. So the difference between two indices is the size of the entries in between.
    fn size_at(&self, index: Index) -> usize {
        match index.checked_sub(self.stored_end().index + 1) {
            Some(offset) => self.sizes[offset as usize],
            None => self.stored.size_at(index, (self.base.index, self.base_size)),
        }
    }

    /// The size in bytes of the entries after `index` up to `last`, without compacted ones.
    pub fn bytes_between(&self, index: Index, last: Index) -> usize {
        self.size_at(last) - self.size_at(index.max(self.base.index))
    }

    /// The size in bytes of the entries after `index`, without compacted ones.
    pub fn bytes_after(&self, index: Index) -> usize {
        self.bytes_between(index, self.last().index)
    }

    /// The size in bytes of all entries, in memory and on disk.
    pub fn bytes(&self) -> usize {
        self.bytes_after(self.base.index)
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.bytes_after(self.commit)
    }

    pub fn committed_bytes(&self) -> usize {
        self.bytes() - self.uncommitted_bytes()
    }

    /// Returns the term at `index`, or `None` if the entry is compacted or does not exist yet.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index <= self.base.index {
            return (index == self.base.index).then_some(self.base.term);
        }
        if self.is_in_memory(index) {
            self.get(index).map(|entry| entry.term)
        } else {
            self.stored.term_at(index)
        }
    }

    /// Returns the position at `index` if its term is known.
    pub fn position(&self, index: Index) -> Option<LogPosition> {
        self.term_at(index).map(|term| LogPosition { index, term })
    }

    fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.checked_sub(self.stored_end().index)?.checked_sub(1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns the entries from `first` to `last`, inclusive.
    ///
    /// # Panics
    /// If they are not in memory. An empty range (`first == last + 1`) is allowed.
    fn range(&self, first: Index, last: Index) -> impl Iterator<Item = &Entry> {
        let before = self.stored_end().index;
        assert!(
            first > before && first <= last + 1,
            "entries {first} to {last} are not all in memory, which begins after {before}"
        );
        let from = (first - before - 1) as usize;
        let to = (last - before) as usize;
        self.entries.range(from..to)
    }

    /// Copies a batch of entries from `first` on, which must be in memory; see [`take_batch`].
    pub fn batch(&self, first: Index, budget: usize) -> Vec<Entry> {
        take_batch(&mut self.range(first, self.last().index).cloned().peekable(), budget)
    }

    /// Returns the last index at which another log may match this one, given that its entry at `limit` has `term`:
    /// the last entry up to `limit` whose term is at most `term`, but not before the base. This skips whole terms
    /// (paper, end of section 5.3).
    pub fn find_conflict_by_term(&self, limit: Index, term: Term) -> Index {
        let in_memory = self.entries.partition_point(|entry| entry.term <= term) as u64;
        let index = match in_memory {
            0 => self.stored.last_up_to_term(term).unwrap_or(self.base.index),
            count => self.stored_end().index + count,
        };
        index.min(limit).max(self.base.index)
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: Entry) {
        let last = self.last();
        assert!(entry.index == last.index + 1, "entry {} does not follow {last}", entry.position());
        assert!(entry.term >= last.term, "entry {} has a lower term than {last}", entry.position());
        self.sizes.push_back(self.size_at(last.index) + entry.cost());
        self.entries.push_back(entry);
    }

    /// Removes the entries after `last`.
    pub fn truncate(&mut self, last: Index) {
        assert!(last <= self.last().index, "truncating to {last} must not extend the log");
        assert!(
            last >= self.commit,
            "truncating to {last} would drop committed entries up to {}",
            self.commit
        );
        // Committed entries are not removed, and only they may be missing in memory.
        let count = (last - self.stored_end().index) as usize;
        self.entries.truncate(count);
        self.sizes.truncate(count);
        // A write in progress may contain the removed entries. When it completes, the entries that have taken their
        // indexes must not count as durable.
        self.forget_writes_behind(last);
        self.unwritten = self.unwritten.min(last + 1);
    }

    /// Replaces the log with a snapshot: it is empty and continues after `base`.
    pub fn reset(&mut self, base: LogPosition) {
        assert!(
            base.index > self.commit,
            "the snapshot at {base} is older than the commit index {}",
            self.commit
        );
        self.entries.clear();
        self.sizes.clear();
        self.stored = Stored::default();
        self.base = base;
        self.base_size = 0;
        self.commit = base.index;
        self.applied = self.applied.max(base.index);
        // The disk still has the old log. Nothing counts as durable until the write that installs the snapshot is done.
        self.forget_writes_behind(0);
        self.unwritten = base.index + 1;
    }

    fn forget_writes_behind(&mut self, last: Index) {
        self.durable = self.durable.min(last);
        for (_, durable) in &mut self.writing {
            *durable = (*durable).min(last);
        }
    }

    /// Raises the commit index, unless it is already higher.
    pub fn commit_to(&mut self, index: Index) {
        assert!(
            index <= self.last().index,
            "commit index {index} is past the end of the log, {}",
            self.last()
        );
        // A delayed append, or a new leader, may name a lower commit index. What is committed stays so.
        self.commit = self.commit.max(index);
    }

    /// Returns the committed entries that have not been passed to the state machine.
    pub fn take_committed(&mut self) -> Vec<Entry> {
        let upto = if mutant!(AppliesUncommitted) { self.last().index } else { self.commit };
        if self.applied >= upto {
            return Vec::new();
        }
        let entries = self.range(self.applied + 1, upto).cloned().collect();
        self.applied = upto;
        entries
    }

    /// Asserts how the indexes of the log relate. It takes constant time.
    pub fn check_invariants(&self) {
        let base = self.base.index;
        let last = self.last().index;
        let Log { commit, applied, durable, unwritten, .. } = *self;
        assert!(
            (base..=last).contains(&commit),
            "commit index {commit} is outside the log, {base} to {last}"
        );
        assert!(applied >= base, "the log is compacted to {base}, but applied only to {applied}");
        let stored = self.stored_end().index;
        assert!(stored <= commit.min(applied), "entries that may be truncated or applied must be in memory");
        assert!(stored < unwritten, "entries must stay in memory until they are written");
        assert!(durable < unwritten, "{durable} counts as durable, but {unwritten} was never written");
        assert!(unwritten <= last + 1, "the next write, at {unwritten}, would leave a gap after {last}");
        assert_eq!(self.sizes.len(), self.entries.len(), "every entry in memory has a size");
    }

    /// Whether there are entries to write.
    pub fn has_unwritten(&self) -> bool {
        self.unwritten <= self.last().index
    }

    /// Returns the entries to write under `ticket`. Call this for every ticket, even without entries, so that a reset
    /// is recorded.
    pub fn take_unwritten(&mut self, ticket: u64) -> Vec<Entry> {
        assert!(
            self.writing.back().is_none_or(|(earlier, _)| *earlier < ticket),
            "tickets must rise, because a completed write stands for all earlier ones"
        );
        let last = self.last().index;
        let entries = self.range(self.unwritten, last).cloned().collect();
        self.unwritten = last + 1;
        self.writing.push_back((ticket, last));
        entries
    }

    /// All writes up to `ticket` have completed.
    pub fn written(&mut self, ticket: u64) {
        while let Some((_, durable)) = self.writing.pop_front_if(|(written, _)| *written <= ticket) {
            self.durable = self.durable.max(durable);
        }
    }

    /// Returns the index up to which to compact so that at most `keep_bytes` remain at or before `position`.
    pub fn compaction_point(&self, position: Index, keep_bytes: usize) -> Index {
        let least = self.size_at(position).saturating_sub(keep_bytes);
        let mut low = self.base.index;
        let mut high = position;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.size_at(middle) < least { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Removes and returns the oldest entries if those in memory exceed `most` bytes. Only entries that are durable
    /// and passed to the state machine are removed. Frees a quarter more than necessary, so that this does not happen
    /// for every entry.
    pub fn evict(&mut self, most: usize) -> VecDeque<Entry> {
        self.evict_upto(Index::MAX, most)
    }

    /// Like [`evict`](Self::evict), but keeps the entries after `last`.
    pub fn evict_upto(&mut self, last: Index, most: usize) -> VecDeque<Entry> {
        let mut evicted = VecDeque::new();
        if self.bytes_after(self.stored_end().index) <= most {
            return evicted;
        }
        let end = self.durable.min(self.applied).min(self.commit).min(last);
        while self.bytes_after(self.stored_end().index) > most - most / 4
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= end)
        {
            let size = self.sizes.pop_front().expect("every entry in memory has a size");
            self.stored.push(entry.position(), size, self.base_size);
            evicted.push_back(entry);
        }
        evicted
    }

    /// Removes and returns all entries, to free them elsewhere.
    pub fn take_entries(&mut self) -> VecDeque<Entry> {
        std::mem::take(&mut self.entries)
    }

    /// Removes everything up to and including `index`, and returns the entries that were in memory. Only the shorter
    /// part is moved, because moving a million entries would block everything else.
    pub fn compact(&mut self, index: Index) -> VecDeque<Entry> {
        assert!(index <= self.commit && index <= self.applied, "compacting to {index} would lose entries");
        assert!(index <= self.durable, "the disk must have entry {index} before the log is compacted to it");
        let base = self.position(index).expect("a compaction point is in the log");
        let base_size = self.size_at(index);
        let count = index.saturating_sub(self.stored_end().index) as usize;
        self.stored.compact(index);
        self.base = base;
        self.base_size = base_size;
        self.sizes.drain(..count);
        if self.entries.len() - count < count {
            let rest = self.entries.split_off(count);
            std::mem::replace(&mut self.entries, rest)
        } else {
            self.entries.drain(..count).collect()
        }
    }
}

/// Takes entries, at least one if there is any and otherwise at most `budget` bytes.
pub(super) fn take_batch(entries: &mut Peekable<impl Iterator<Item = Entry>>, budget: usize) -> Vec<Entry> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(entry) = entries.next_if(|entry| batch.is_empty() || bytes + entry.cost() <= budget) {
        bytes += entry.cost();
        batch.push(entry);
    }
    batch
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::raft::entry::Payload;

    fn entry(index: Index, term: Term) -> Entry {
        Entry { index, term, payload: Payload::Command(Bytes::from_static(b"12345678")) }
    }

    fn log(terms: &[Term]) -> Log {
        let entries = terms.iter().zip(1..).map(|(term, index)| entry(index, *term)).collect();
        Log::new(LogPosition::default(), entries, 0, 0)
    }

    #[test]
    fn terms_are_known_from_the_base_to_the_end() {
        let mut log = log(&[1, 1, 2]);
        assert_eq!(log.term_at(0), Some(0));
        assert_eq!(log.term_at(3), Some(2));
        assert_eq!(log.term_at(4), None);
        assert_eq!(log.term_at(u64::MAX), None);
        log.commit_to(2);
        assert_eq!(log.take_committed().len(), 2);
        log.compact(2);
        assert_eq!((log.term_at(1), log.term_at(2), log.term_at(3)), (None, Some(1), Some(2)));
        assert_eq!(log.bytes(), 40);
        assert_eq!(log.uncommitted_bytes(), 40);
    }

    #[test]
    fn a_batch_has_at_least_one_entry_and_otherwise_respects_its_budget() {
        let log = log(&[1, 1, 1, 1]);
        let indexes = |budget| log.batch(2, budget).iter().map(|e| e.index).collect::<Vec<_>>();
        assert_eq!(indexes(1), [2]);
        assert_eq!(indexes(80), [2, 3]);
        assert_eq!(indexes(usize::MAX), [2, 3, 4]);
        assert_eq!(log.batch(5, 10), []);
    }

    #[test]
    fn conflict_search_skips_whole_terms() {
        let log = log(&[1, 1, 3, 3, 5, 5]);
        assert_eq!(log.find_conflict_by_term(6, 4), 4);
        assert_eq!(log.find_conflict_by_term(99, 9), 6);
        assert_eq!(log.find_conflict_by_term(5, 2), 2);
        assert_eq!(log.find_conflict_by_term(1, 9), 1);
        assert_eq!(log.find_conflict_by_term(6, 0), 0);
        assert_eq!(log.find_conflict_by_term(u64::MAX, u64::MAX), 6);
    }

    #[test]
    fn a_completed_write_of_truncated_entries_does_not_make_their_successors_durable() {
        let mut log = log(&[1]);
        log.push(entry(2, 1));
        log.push(entry(3, 1));
        assert_eq!(log.take_unwritten(1).len(), 2);
        log.truncate(2);
        log.push(entry(3, 2));
        log.push(entry(4, 2));
        assert_eq!(log.take_unwritten(2).iter().map(|e| e.index).collect::<Vec<_>>(), [3, 4]);
        log.written(1);
        assert_eq!(log.durable(), 2);
        log.written(2);
        assert_eq!(log.durable(), 4);
    }

    #[test]
    fn a_reset_is_durable_when_its_own_write_completes() {
        let mut log = log(&[1, 1]);
        log.push(entry(3, 1));
        log.take_unwritten(1);
        log.reset(LogPosition { index: 10, term: 4 });
        log.written(1);
        assert_eq!(log.durable(), 0);
        assert!(log.take_unwritten(2).is_empty());
        log.written(2);
        assert_eq!(log.durable(), 10);
        assert_eq!((log.commit(), log.applied(), log.bytes()), (10, 10, 0));
    }

    #[test]
    fn compaction_returns_the_removed_entries() {
        for cut in [1, 3, 8] {
            let mut log = log(&[1; 9]);
            log.commit_to(9);
            log.take_committed();
            let garbage: Vec<Index> = log.compact(cut).iter().map(|entry| entry.index).collect();
            assert_eq!(garbage, (1..=cut).collect::<Vec<_>>());
            assert_eq!((log.base().index, log.last().index), (cut, 9));
            assert_eq!(log.bytes(), (9 - cut) as usize * entry(1, 1).cost());
        }
    }

    #[test]
    fn compaction_keeps_a_limited_number_of_bytes() {
        let log = log(&[1; 20]);
        assert_eq!(log.compaction_point(10, usize::MAX), 0);
        assert_eq!(log.compaction_point(10, 80), 8);
        assert_eq!(log.compaction_point(10, 79), 9);
        assert_eq!(log.compaction_point(10, 0), 10);
    }

    /// Ten entries, the oldest of which are only on disk.
    fn evicted() -> Log {
        let mut log = log(&[1, 1, 1, 2, 2, 2, 2, 2, 4, 4]);
        log.commit_to(9);
        log.take_committed();
        assert_eq!(log.evict(200).len(), 7, "150 bytes hold three entries");
        log
    }

    #[test]
    fn evicted_entries_are_still_part_of_the_log() {
        let mut log = evicted();
        assert_eq!([0, 3, 4, 7, 8, 10].map(|index| log.term_at(index)), [0, 1, 2, 2, 2, 4].map(Some));
        assert_eq!((log.bytes(), log.last().index), (400, 10));
        assert_eq!([3, 7, 8].map(|index| log.is_in_memory(index)), [false, false, true]);
        assert_eq!(
            [(9, 1), (9, 3), (2, 2), (99, 9)].map(|(at, term)| log.find_conflict_by_term(at, term)),
            [3, 8, 2, 10]
        );
        assert!(log.evict(200).is_empty());
        log.compact(5);
        assert_eq!(
            (log.base(), log.term_at(4), log.term_at(5)),
            (LogPosition { index: 5, term: 2 }, None, Some(2))
        );
        assert_eq!(log.compact(9).len(), 2);
        assert_eq!((log.bytes(), log.base().index, log.last().index), (40, 9, 10));
    }

    #[test]
    fn only_durable_and_applied_entries_are_evicted() {
        let mut log = log(&[1; 9]);
        log.commit_to(6);
        assert!(log.evict(0).is_empty());
        log.take_committed();
        log.push(entry(10, 1));
        assert_eq!(log.evict(0).len(), 6);
    }

    #[test]
    fn sizes_are_known_between_any_two_entries() {
        let mut log = evicted();
        assert_eq!([0, 2, 6, 7, 9, 10].map(|index| log.bytes_after(index)), [400, 320, 160, 120, 40, 0]);
        log.push(entry(11, 4));
        log.truncate(10);
        log.push(entry(11, 5));
        assert_eq!(log.bytes_after(9), 80);
        log.compact(5);
        assert_eq!((log.bytes(), log.bytes_after(6)), (240, 200));
    }
}
