//! A short summary of all entries that a replica has committed, which outlasts compaction.
//!
//! Terms never decrease along a log. So if the positions of two replicas cannot be put into one such order, the
//! replicas have committed different entries. Raft rules that out, unless disks have gone back in time. Another history
//! always begins with a new term, so a lineage keeps the first and the last position of each term:
//!
//! ```text
//! intact     1@1 ..................... 90@1
//! restored   1@1 ... 40@1  41@7093 ... 55@7093     entry 41 has a later term than entry 90: they have diverged
//! ```
//!
//! Forgetting a position can hide a divergence, but can never feign one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::membership::Membership;
use super::replica::Raft;
use crate::ids::{Index, LogPosition, NodeId, Term};

/// The maximum number of positions in a lineage.
const MAX_POSITIONS: usize = 128;
/// This many of the newest positions are never forgotten.
const RECENT_POSITIONS: usize = 32;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// In ascending order.
    positions: Vec<(Index, Term)>,
    /// The number of the placement under which the voters last changed.
    ///
    /// [`Membership::placement`] would not do: a restored leader follows a new map at once, by adding learners. But it
    /// cannot change the voters without a majority of the new ones.
    voters_since: u64,
    /// The same for the last change that has added a node, other than one that returns. Restored nodes heal each other
    /// without an operator, and that must not make their membership newer than one with other nodes.
    newcomer_since: u64,
    /// The voters that have left since then.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    absent: BTreeSet<NodeId>,
}

impl Lineage {
    /// Begins at a snapshot that has no lineage.
    pub fn starting_at(last: LogPosition, membership: &Membership) -> Self {
        let since = membership.placement;
        let mut lineage = Lineage { voters_since: since, newcomer_since: since, ..Lineage::default() };
        lineage.push(last);
        lineage
    }

    /// Returns the newest position; 0@0 if there is none.
    pub fn last(&self) -> LogPosition {
        self.positions.last().map_or(LogPosition::default(), |&(index, term)| LogPosition { index, term })
    }

    /// Returns a value that is greater for a newer membership, also between two histories.
    pub fn membership_rank(&self) -> (u64, u64) {
        (self.newcomer_since, self.voters_since)
    }

    /// Adds a position, unless a later one is known.
    pub fn push(&mut self, LogPosition { index, term }: LogPosition) {
        if index <= self.last().index {
            return;
        }
        if let [.., (_, before), last] = &mut self.positions[..]
            && *before == term
        {
            *last = (index, term);
            return;
        }
        self.positions.push((index, term));
        if self.positions.len() > MAX_POSITIONS {
            // Histories part where an election has skipped terms, so the positions around other elections go first.
            let gap = |at: &usize| self.positions[at + 1].1.abs_diff(self.positions[at - 1].1);
            let least_useful = (1..MAX_POSITIONS - RECENT_POSITIONS).min_by_key(gap);
            self.positions.remove(least_useful.expect("the range is not empty"));
        }
    }

    /// Adds a committed membership.
    pub fn note_membership(&mut self, membership: &Membership) {
        if !membership.is_joint() {
            return;
        }
        let Membership { voters, outgoing, placement, .. } = membership;
        self.voters_since = *placement;
        if (voters - outgoing).is_subset(&self.absent) {
            self.absent = &(&self.absent | outgoing) - voters;
        } else {
            self.newcomer_since = *placement;
            self.absent.clear();
        }
    }

    /// Whether no log can contain both this lineage and an entry at this position.
    pub fn excludes(&self, LogPosition { index, term }: LogPosition) -> bool {
        let up_to = self.positions.partition_point(|(known, _)| *known <= index);
        let from = self.positions.partition_point(|(known, _)| *known < index);
        self.positions[..up_to].last().is_some_and(|(_, earlier)| *earlier > term)
            || self.positions.get(from).is_some_and(|(_, later)| *later < term)
    }

    /// Whether no log can contain both lineages.
    pub fn contradicts(&self, other: &Lineage) -> bool {
        other.positions.iter().any(|&(index, term)| self.excludes(LogPosition { index, term }))
    }

    /// Whether this lineage has all entries of the other.
    pub fn contains(&self, other: &Lineage) -> bool {
        self.last().index >= other.last().index && !self.contradicts(other)
    }
}

/// What a replica tells other nodes about its log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogSummary {
    /// The committed entries.
    pub committed: Lineage,
    /// The entries after them.
    pub uncommitted: Lineage,
    /// The last committed membership.
    pub membership: Membership,
    /// The birth of the replica.
    pub birth: LogPosition,
    /// Whether the replica has withdrawn in favor of another history.
    pub is_outdated: bool,
}

impl LogSummary {
    /// Returns the position of the last entry.
    pub fn last(&self) -> LogPosition {
        self.committed.last().max(self.uncommitted.last())
    }
}

impl Raft {
    /// Supplies the lineage of the snapshot with which this replica has started, or which it has just installed.
    #[doc(hidden)]
    pub fn inherit_lineage(&mut self, lineage: Lineage) {
        if self.snapshot.as_ref().is_some_and(|meta| meta.last == lineage.last()) {
            self.lineage = lineage;
        }
    }

    /// Returns a summary of the log.
    #[doc(hidden)]
    pub fn summarize(&mut self) -> LogSummary {
        self.extend_lineage();
        let commit = self.log.commit();
        let mut uncommitted = Lineage::default();
        self.add_terms(&mut uncommitted, commit + 1, self.log.last().index);
        LogSummary {
            committed: self.lineage.clone(),
            uncommitted,
            membership: self.history.at(commit).cloned().unwrap_or_default(),
            birth: self.config.birth,
            is_outdated: self.has_withdrawn,
        }
    }

    /// Returns the term of the last committed entry.
    #[doc(hidden)]
    pub fn commit_term(&self) -> Term {
        self.log.term_at(self.log.commit()).expect("the commit index is in the log")
    }

    /// Returns a value that changes whenever the summary gets another term or membership.
    #[doc(hidden)]
    pub fn summary_version(&self) -> [u64; 3] {
        let membership = self.history.between(0, self.log.commit()).next_back();
        [self.commit_term(), self.log.last().term, membership.map_or(0, |(index, _)| *index)]
    }

    /// Stops leading, following and campaigning. The caller must pass no further messages.
    #[doc(hidden)]
    pub fn withdraw(&mut self) {
        self.has_withdrawn = true;
        self.incoming = None;
        self.become_follower(self.hard_state.term, None);
    }

    /// Brings the lineage up to the commit index. That must happen before entries or memberships are compacted.
    pub(super) fn extend_lineage(&mut self) {
        let mut lineage = std::mem::take(&mut self.lineage);
        let first = lineage.last().index + 1;
        for (_, membership) in self.history.between(first, self.log.commit()) {
            lineage.note_membership(membership);
        }
        self.add_terms(&mut lineage, first, self.log.commit());
        self.lineage = lineage;
    }

    fn add_terms(&self, lineage: &mut Lineage, mut first: Index, last: Index) {
        while first <= last {
            let term = self.log.term_at(first).expect("the entries after the snapshot are in the log");
            let end = self.log.find_conflict_by_term(last, term);
            assert!(end >= first, "the entries of term {term} must include the one at {first}");
            lineage.push(LogPosition { index: first, term });
            lineage.push(LogPosition { index: end, term });
            first = end + 1;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the lineage of a log whose entries have these terms.
    pub(crate) fn of(terms: &[Term]) -> Lineage {
        let mut lineage = Lineage::default();
        (1..).zip(terms).for_each(|(index, term)| lineage.push(LogPosition { index, term: *term }));
        lineage
    }

    #[test]
    fn lineages_contradict_each_other_exactly_if_their_logs_differ() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut log = || {
            let mut terms: Vec<Term> = (0..random.usize(..9)).map(|_| random.u64(1..4)).collect();
            terms.sort_unstable();
            terms
        };
        for _ in 0..5000 {
            let [one, other] = [log(), log()];
            let differ = one.iter().zip(&other).any(|(a, b)| a != b);
            assert_eq!(of(&one).contradicts(&of(&other)), differ, "{one:?}, {other:?}");
            assert_eq!(of(&one).contains(&of(&other)), one.starts_with(&other), "{one:?}, {other:?}");
        }
    }

    #[test]
    fn a_heal_outranks_an_unchanged_membership_but_not_an_earlier_move() {
        let rank = |changes: &[(&[u64], u64)]| {
            let mut lineage = Lineage::default();
            let mut outgoing: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
            for (voters, placement) in changes {
                let next = Membership::of_voters(voters.iter().copied().map(NodeId));
                lineage.note_membership(&Membership { outgoing, placement: *placement, ..next.clone() });
                outgoing = next.voters;
            }
            lineage.membership_rank()
        };
        let healed = rank(&[(&[1, 2], 0), (&[1, 2, 3], 9)]);
        let moved = rank(&[(&[4, 5, 6], 5)]);
        assert!(rank(&[]) < healed && healed < moved && moved < rank(&[(&[4, 5, 6], 5), (&[1, 2, 3], 6)]));
    }

    #[test]
    fn a_divergence_is_remembered_through_any_number_of_ordinary_elections() {
        let elections = (9000..109_000).flat_map(|term| [term, term]);
        let terms: Vec<Term> = [1, 1, 2, 2].into_iter().chain(elections).collect();
        let restored = of(&terms);
        assert_eq!(restored.positions.len(), MAX_POSITIONS);
        assert!(restored.contradicts(&of(&[1, 1, 2, 2, 2])));
        for length in [0, 3, 4, 5, 777, 150_001] {
            assert!(restored.contains(&of(&terms[..length])), "{length}");
        }
    }
}
