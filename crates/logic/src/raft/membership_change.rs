//! Computes the configurations of a membership change, and tracks which one is in force.

use std::collections::BTreeSet;

use super::membership::Membership;
use crate::ids::{Index, LogPosition, NodeId};

/// The maximum number of members of a shard. It bounds the state and the traffic of a leader.
const MAX_MEMBERS: usize = 64;

/// Returns the next configuration to append to get these members: the final one if the voters stay the same, otherwise
/// the joint one.
///
/// # Errors
/// If the change is invalid, with the reason.
pub(super) fn plan(
    current: &Membership,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
) -> Result<Membership, &'static str> {
    if voters.is_empty() {
        return Err("a shard needs at least one voter");
    }
    if !voters.is_disjoint(&learners) {
        return Err("a node cannot be both voter and learner");
    }
    if voters.len() + learners.len() > MAX_MEMBERS {
        return Err("a shard has at most 64 members");
    }
    let outgoing = if voters == current.voters { BTreeSet::new() } else { current.voters.clone() };
    let planned = Membership { voters, outgoing, learners, ..current.clone() };
    if planned == *current { Err("the members are already as requested") } else { Ok(planned) }
}

/// Returns the configuration that follows the joint one.
pub(super) fn leave_joint(joint: &Membership) -> Membership {
    assert!(joint.is_joint(), "only a joint configuration can be left");
    Membership { outgoing: BTreeSet::new(), ..joint.clone() }
}

/// Whether the node has a vote.
pub(super) fn is_voter(membership: &Membership, node: NodeId) -> bool {
    membership.voters.contains(&node) || membership.outgoing.contains(&node)
}

/// Adds the births to a configuration that is appended at `position`: nodes that are not in `current` are born there.
pub(super) fn with_births(planned: Membership, current: &Membership, position: LogPosition) -> Membership {
    let birth = |node: NodeId| (node, current.birth(node).unwrap_or(position));
    let births = planned.members().into_iter().map(birth);
    let births = births.filter(|(_, birth)| *birth != LogPosition::default()).collect();
    Membership { births, ..planned }
}

/// The configurations in the log with the index of each, oldest first. The latest is in force from the moment it is
/// appended. If it is truncated, the previous one is in force again.
#[derive(Debug)]
pub(super) struct History {
    steps: Vec<(Index, Membership)>,
}

impl History {
    pub fn new(index: Index, membership: Membership) -> Self {
        History { steps: vec![(index, membership)] }
    }

    pub fn current(&self) -> &Membership {
        &self.steps.last().expect("the history is never empty").1
    }

    /// Returns the index of the configuration in force.
    pub fn current_index(&self) -> Index {
        self.steps.last().expect("the history is never empty").0
    }

    pub fn append(&mut self, index: Index, membership: Membership) {
        assert!(
            index > self.current_index(),
            "the membership at {index} does not follow the one at {}",
            self.current_index()
        );
        self.steps.push((index, membership));
    }

    /// Removes the configurations after `last`, the new end of the log.
    pub fn truncate(&mut self, last: Index) {
        while self.steps.len() > 1 && self.current_index() > last {
            self.steps.pop();
        }
    }

    /// Returns the configuration that was in force at `index`, or `None` if it was compacted.
    pub fn at(&self, index: Index) -> Option<&Membership> {
        self.steps.iter().rev().find(|(since, _)| *since <= index).map(|(_, membership)| membership)
    }

    /// Returns the configurations with an index from `first` to `last`.
    pub fn between(
        &self,
        first: Index,
        last: Index,
    ) -> impl DoubleEndedIterator<Item = &(Index, Membership)> {
        self.steps.iter().filter(move |(index, _)| (first..=last).contains(index))
    }

    /// Removes the configurations that were superseded at or before `index`.
    pub fn compact(&mut self, index: Index) {
        let obsolete = self.steps.iter().skip(1).take_while(|(since, _)| *since <= index).count();
        self.steps.drain(..obsolete);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn membership(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> Membership {
        Membership {
            voters: set(voters),
            outgoing: set(outgoing),
            learners: set(learners),
            ..Membership::default()
        }
    }

    #[test]
    fn learners_change_in_one_step_and_voters_in_two() {
        let now = membership(&[1, 2, 3], &[], &[4]);
        let plan = |voters, learners| plan(&now, set(voters), set(learners));
        assert_eq!(plan(&[1, 2, 3], &[4, 5]), Ok(membership(&[1, 2, 3], &[], &[4, 5])));
        assert_eq!(plan(&[1, 2, 3], &[]), Ok(membership(&[1, 2, 3], &[], &[])));
        let joint = plan(&[1, 2, 3, 4], &[]).expect("4 is a learner");
        assert_eq!(joint, membership(&[1, 2, 3, 4], &[1, 2, 3], &[]));
        assert_eq!(leave_joint(&joint), membership(&[1, 2, 3, 4], &[], &[]));
        assert_eq!(plan(&[7], &[1]), Ok(membership(&[7], &[1, 2, 3], &[1])));
    }

    #[test]
    fn a_node_that_is_added_again_has_a_new_birth() {
        let at = |index| LogPosition { index, term: 3 };
        let founders = membership(&[1, 2, 3], &[], &[]);
        let without = with_births(membership(&[1, 2], &[], &[]), &founders, at(5));
        assert!(without.births.is_empty(), "founders are omitted");
        let back = with_births(membership(&[1, 2], &[], &[3]), &without, at(7));
        assert_eq!(
            [1, 2, 3, 4].map(|n| back.birth(NodeId(n))),
            [Some(LogPosition::default()), Some(LogPosition::default()), Some(at(7)), None]
        );
        let joint = with_births(membership(&[2, 3], &[1, 2], &[]), &back, at(8));
        assert_eq!(joint.birth(NodeId(3)), Some(at(7)), "a promotion keeps the birth");
        let after = with_births(membership(&[2], &[], &[]), &joint, at(9));
        assert_eq!(after.births.len(), 0, "former members are omitted");
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let now = membership(&[1], &[], &[4]);
        let plan = |voters, learners| plan(&now, set(voters), set(learners));
        assert!(plan(&[], &[4]).is_err());
        assert!(plan(&[1], &[1]).is_err());
        assert!(plan(&[1], &[4]).is_err());
        assert!(plan(&(1..=65).collect::<Vec<_>>(), &[]).is_err());
    }

    #[test]
    fn the_latest_configuration_is_in_force_until_it_is_truncated() {
        let mut history = History::new(0, membership(&[1], &[], &[]));
        history.append(5, membership(&[2], &[], &[]));
        history.append(8, membership(&[3], &[], &[]));
        assert_eq!(history.current(), &membership(&[3], &[], &[]));
        assert_eq!(history.at(7), Some(&membership(&[2], &[], &[])));
        history.truncate(7);
        assert_eq!((history.current_index(), history.current()), (5, &membership(&[2], &[], &[])));
        history.compact(4);
        assert_eq!(history.at(4), Some(&membership(&[1], &[], &[])));
        history.compact(5);
        assert_eq!(history.at(4), None);
        history.truncate(0);
        assert_eq!(history.current_index(), 5, "the oldest configuration cannot be truncated");
    }
}
