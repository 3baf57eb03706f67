//! The bounded table of commands in flight.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use crate::ids::{Index, LogPosition, Term};

/// The result for a caller whose index was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate<C> {
    /// The entry of the caller was applied.
    Applied(C),
    /// Another entry was committed at the index, so the command of the caller was not and will never be executed.
    Overwritten(C),
}

struct Waiting<C> {
    term: Term,
    cost: usize,
    caller: C,
}

/// The commands in flight. They are identified by the number of their proposal, and later by their position in the
/// log.
pub struct Pending<C> {
    max_commands: usize,
    max_bytes: usize,
    bytes: usize,
    next: u64,
    proposed: BTreeMap<u64, Waiting<C>>,
    placed: BTreeMap<Index, Waiting<C>>,
    /// A lower bound of the terms in `placed`.
    earliest_term: Term,
}

impl<C> Pending<C> {
    /// Creates a table for at most this many commands and bytes.
    pub fn new(max_commands: usize, max_bytes: usize) -> Self {
        Pending {
            max_commands,
            max_bytes,
            bytes: 0,
            next: 0,
            proposed: BTreeMap::new(),
            placed: BTreeMap::new(),
            earliest_term: Term::MAX,
        }
    }

    /// Returns the number of commands in flight.
    pub fn len(&self) -> usize {
        self.proposed.len() + self.placed.len()
    }

    /// Returns the total size of the commands in flight.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether no command is in flight.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the callers of the commands in flight.
    #[doc(hidden)]
    pub fn callers(&self) -> impl Iterator<Item = &C> {
        self.proposed.values().chain(self.placed.values()).map(|waiting| &waiting.caller)
    }

    /// Returns the size of each command in flight.
    #[doc(hidden)]
    pub fn costs(&self) -> impl Iterator<Item = usize> {
        self.proposed.values().chain(self.placed.values()).map(|waiting| waiting.cost)
    }

    /// Adds a caller and returns the number of its proposal. A command larger than the byte limit is accepted if it
    /// is the only one.
    ///
    /// # Errors
    /// The caller, and the name of the limit that would be exceeded.
    pub fn admit(&mut self, caller: C, cost: usize) -> Result<u64, (C, &'static str)> {
        self.admit_within(caller, cost, self.max_commands, self.max_bytes)
    }

    /// Like [`admit`](Self::admit), with a reserve beyond the limits that other commands cannot take.
    #[doc(hidden)]
    pub fn admit_urgent(&mut self, caller: C, cost: usize) -> Result<u64, (C, &'static str)> {
        let with_reserve = |limit: usize| limit.saturating_add(limit.div_ceil(8));
        self.admit_within(caller, cost, with_reserve(self.max_commands), with_reserve(self.max_bytes))
    }

    fn admit_within(
        &mut self,
        caller: C,
        cost: usize,
        max_commands: usize,
        max_bytes: usize,
    ) -> Result<u64, (C, &'static str)> {
        if self.len() >= max_commands {
            return Err((caller, "pending requests"));
        }
        if self.bytes.saturating_add(cost) > max_bytes && !self.is_empty() {
            return Err((caller, "bytes of pending requests"));
        }
        self.next += 1;
        self.bytes += cost;
        self.proposed.insert(self.next, Waiting { term: 0, cost, caller });
        Ok(self.next)
    }

    /// Records that the proposal was appended to the log at `position`. Returns the caller whose entry was at this
    /// index before. That entry is gone from this log, but another member may still have it and commit it (Raft
    /// paper, figure 8), so its outcome is unknown.
    pub fn place(&mut self, proposal: u64, position: LogPosition) -> Option<C> {
        let waiting = self.proposed.remove(&proposal)?;
        self.earliest_term = self.earliest_term.min(position.term);
        let before = self.placed.insert(position.index, Waiting { term: position.term, ..waiting })?;
        Some(self.release(before))
    }

    /// Removes a rejected proposal and returns its caller.
    pub fn refuse(&mut self, proposal: u64) -> Option<C> {
        let waiting = self.proposed.remove(&proposal)?;
        Some(self.release(waiting))
    }

    /// Removes and returns the caller that waits for the applied entry at `position`.
    pub fn apply(&mut self, position: LogPosition) -> Option<Fate<C>> {
        let waiting = self.placed.remove(&position.index)?;
        let own = waiting.term == position.term || mutant!(AnswersForOthers);
        let caller = self.release(waiting);
        Some(if own { Fate::Applied(caller) } else { Fate::Overwritten(caller) })
    }

    /// Removes and returns all callers up to `index`, because the state machine skipped their entries by installing a
    /// snapshot. The outcome of their commands is unknown.
    pub fn skip_to(&mut self, index: Index) -> Vec<C> {
        self.remove(..=index, |_| true)
    }

    fn remove(&mut self, range: impl RangeBounds<Index>, is_settled: impl Fn(Term) -> bool) -> Vec<C> {
        let removed = self.placed.extract_if(range, |_, waiting| is_settled(waiting.term));
        let removed: Vec<Waiting<C>> = removed.map(|(_, waiting)| waiting).collect();
        removed.into_iter().map(|waiting| self.release(waiting)).collect()
    }

    /// Removes and returns the callers after `committed` whose entries have an earlier term. Terms never decrease
    /// along a log (Raft paper, section 5.3), so these entries can never be committed, and their callers need not
    /// wait until the log has reached their index.
    pub fn overtake(&mut self, committed: LogPosition) -> Vec<C> {
        if committed.term <= self.earliest_term {
            return Vec::new();
        }
        let behind = (Bound::Excluded(committed.index), Bound::Unbounded);
        let overtaken = self.remove(behind, |term| term < committed.term);
        self.earliest_term = self.placed.values().map(|waiting| waiting.term).min().unwrap_or(Term::MAX);
        overtaken
    }

    /// Removes and returns the callers that do not wait for the outcome after leadership was lost.
    pub fn give_up(&mut self, stops_waiting: impl Fn(&C) -> bool) -> Vec<C> {
        let mut removed = Vec::new();
        for table in [&mut self.proposed, &mut self.placed] {
            for (_, waiting) in table.extract_if(.., |_, waiting| stops_waiting(&waiting.caller)) {
                self.bytes -= waiting.cost;
                removed.push(waiting.caller);
            }
        }
        removed
    }

    fn release(&mut self, waiting: Waiting<C>) -> C {
        assert!(self.bytes >= waiting.cost, "the size of a command must be subtracted only once");
        self.bytes -= waiting.cost;
        waiting.caller
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: Index, term: Term) -> LogPosition {
        LogPosition { index, term }
    }

    fn table() -> Pending<&'static str> {
        Pending::new(3, 100)
    }

    #[test]
    fn a_caller_is_returned_when_its_entry_is_applied() {
        let mut pending = table();
        let id = pending.admit("a", 10).expect("the table is not full");
        assert_eq!(pending.place(id, at(7, 2)), None);
        assert_eq!(pending.apply(at(6, 2)), None);
        assert_eq!(pending.apply(at(7, 2)), Some(Fate::Applied("a")));
        assert!(pending.is_empty());
    }

    #[test]
    fn another_term_at_the_index_means_not_executed() {
        let mut pending = table();
        let id = pending.admit("a", 10).expect("the table is not full");
        pending.place(id, at(7, 2));
        assert_eq!(pending.apply(at(7, 3)), Some(Fate::Overwritten("a")));
    }

    #[test]
    fn errors_name_the_limit_and_finished_commands_free_space() {
        let mut pending = table();
        let first = pending.admit("a", 60).expect("the table is not full");
        assert_eq!(pending.admit("b", 60), Err(("b", "bytes of pending requests")));
        pending.admit("c", 20).expect("the table is not full");
        pending.admit("d", 20).expect("the table is not full");
        assert_eq!(pending.admit("e", 0), Err(("e", "pending requests")));
        assert_eq!(pending.refuse(first), Some("a"));
        assert!(pending.admit("b", 60).is_ok());
    }

    #[test]
    fn urgent_commands_have_a_bounded_reserve() {
        let mut pending = table();
        for cost in [98, 1, 1] {
            pending.admit("ordinary", cost).expect("the table is not full");
        }
        assert_eq!(pending.admit_urgent("a", 14), Err(("a", "bytes of pending requests")));
        assert!(pending.admit_urgent("b", 13).is_ok());
        assert_eq!(pending.admit_urgent("c", 0), Err(("c", "pending requests")));
    }

    #[test]
    fn a_single_command_may_exceed_the_byte_limit() {
        let mut pending = table();
        assert!(pending.admit("big", 1000).is_ok());
    }

    #[test]
    fn a_snapshot_returns_the_callers_of_skipped_entries() {
        let mut pending = table();
        for (name, index) in [("a", 5), ("b", 6), ("c", 9)] {
            let id = pending.admit(name, 1).expect("the table is not full");
            pending.place(id, at(index, 1));
        }
        assert_eq!(pending.skip_to(6), ["a", "b"]);
        assert_eq!(pending.len(), 1);
        assert_eq!(pending.skip_to(Index::MAX), ["c"]);
    }

    #[test]
    fn an_entry_of_a_later_term_rules_out_earlier_terms_after_it() {
        let mut pending = table();
        for (name, position) in [("before", at(50, 2)), ("a", at(100, 2)), ("b", at(101, 3))] {
            let id = pending.admit(name, 1).expect("the table is not full");
            pending.place(id, position);
        }
        assert!(pending.overtake(at(60, 2)).is_empty(), "a later entry may have this term");
        assert_eq!(pending.overtake(at(60, 3)), ["a"]);
        assert!(pending.overtake(at(61, 3)).is_empty());
        assert_eq!(pending.overtake(at(62, 4)), ["b"]);
        assert_eq!(pending.len(), 1, "entries before the commit index are settled when they are applied");
    }

    /// A leader that comes back in a later term proposes before its first entry of that term is applied.
    #[test]
    fn a_later_proposal_does_not_keep_an_earlier_one_waiting() {
        let mut pending = table();
        for (name, position) in [("lost", at(100, 2)), ("new", at(61, 4))] {
            let id = pending.admit(name, 1).expect("the table is not full");
            pending.place(id, position);
        }
        assert_eq!(pending.overtake(at(60, 4)), ["lost"]);
        assert_eq!(pending.apply(at(61, 4)), Some(Fate::Applied("new")));
    }

    #[test]
    fn only_selected_callers_are_returned_when_leadership_is_lost() {
        let mut pending = table();
        let a = pending.admit("a", 1).expect("the table is not full");
        pending.admit("b", 1).expect("the table is not full");
        pending.place(a, at(1, 1));
        assert_eq!(pending.give_up(|caller| *caller == "b"), ["b"]);
        assert_eq!(pending.apply(at(1, 1)), Some(Fate::Applied("a")));
    }
}
