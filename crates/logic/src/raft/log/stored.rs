//! An index of the log entries that are only on disk: their terms and approximate sizes.

use std::collections::VecDeque;

use crate::ids::{Index, LogPosition, Term};

/// The size in bytes after which a new run begins. It limits the error of [`Stored::size_at`].
const RUN_BYTES: usize = 1 << 20;

/// Consecutive entries of one term.
#[derive(Debug)]
struct Run {
    last: Index,
    term: Term,
    /// The size of the log up to and including `last`, as defined by `Log::size_at`.
    size: usize,
}

/// The runs are contiguous. The first begins after the base of the log.
#[derive(Debug, Default)]
pub(super) struct Stored {
    runs: VecDeque<Run>,
}

impl Stored {
    /// Returns the position of the last entry.
    pub fn last(&self) -> Option<LogPosition> {
        self.runs.back().map(|run| LogPosition { index: run.last, term: run.term })
    }

    /// Returns the term of the entry at `index`, which must be after the base, or `None` past the end.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.runs.get(self.runs.partition_point(|run| run.last < index)).map(|run| run.term)
    }

    /// Returns the last index whose term is at most `term`.
    pub fn last_up_to_term(&self, term: Term) -> Option<Index> {
        let count = self.runs.partition_point(|run| run.term <= term);
        count.checked_sub(1).map(|at| self.runs[at].last)
    }

    /// Appends an entry; `size` and `base_size` are the sizes of the log up to this entry and up to the base.
    pub fn push(&mut self, LogPosition { index, term }: LogPosition, size: usize, base_size: usize) {
        assert!(
            self.last().is_none_or(|last| last.index < index && last.term <= term),
            "runs must ascend by index and term, because they are searched by both"
        );
        let start = self.runs.iter().nth_back(1).map_or(base_size, |run| run.size);
        match self.runs.back_mut().filter(|run| run.term == term && run.size - start < RUN_BYTES) {
            Some(run) => (run.last, run.size) = (index, size),
            None => self.runs.push_back(Run { last: index, term, size }),
        }
    }

    /// Returns the size of the log up to `index`, assuming that the entries of a run have equal sizes. `base` is the
    /// index of the base and the size up to there.
    pub fn size_at(&self, index: Index, base: (Index, usize)) -> usize {
        let at = self.runs.partition_point(|run| run.last < index);
        let Some(run) = self.runs.get(at) else { return base.1 };
        let (start, before) =
            at.checked_sub(1).map_or(base, |before| (self.runs[before].last, self.runs[before].size));
        before + (run.size - before) * (index - start) as usize / (run.last - start) as usize
    }

    /// Removes the runs up to `index`.
    pub fn compact(&mut self, index: Index) {
        while self.runs.pop_front_if(|run| run.last <= index).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries from index 11 on, each a quarter of a run in size.
    fn stored(terms: &[Term]) -> Stored {
        let mut stored = Stored::default();
        for (term, count) in terms.iter().zip(1..) {
            let position = LogPosition { index: 10 + count as u64, term: *term };
            stored.push(position, count * RUN_BYTES / 4, 0);
        }
        stored
    }

    #[test]
    fn terms_and_last_position_are_known_without_the_entries() {
        let stored = stored(&[1, 1, 1, 1, 1, 3, 3]);
        assert_eq!(stored.runs.len(), 3, "a run ends with its term or when it is large");
        assert_eq!(
            (11..=18).map(|at| stored.term_at(at)).collect::<Vec<_>>()[4..],
            [Some(1), Some(3), Some(3), None]
        );
        assert_eq!(stored.last(), Some(LogPosition { index: 17, term: 3 }));
        assert_eq!(
            [0, 1, 2, 3].map(|term| stored.last_up_to_term(term)),
            [None, Some(15), Some(15), Some(17)]
        );
    }

    #[test]
    fn sizes_are_known_without_the_entries() {
        let mut stored = stored(&[1; 12]);
        assert_eq!(stored.runs.len(), 3);
        let quarters = |stored: &Stored, base: (Index, usize)| {
            [16, 20, 22].map(|index| stored.size_at(index, base) / (RUN_BYTES / 4))
        };
        assert_eq!(stored.size_at(10, (10, 0)), 0);
        assert_eq!(quarters(&stored, (10, 0)), [6, 10, 12]);
        stored.compact(16);
        assert_eq!(quarters(&stored, (16, 6 * RUN_BYTES / 4)), [6, 10, 12]);
        stored.compact(22);
        assert_eq!((stored.last(), stored.size_at(22, (22, 7))), (None, 7));
    }
}
