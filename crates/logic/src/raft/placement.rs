//! Moves the replicas of a shard to the nodes of its placement, and handles replicas that are removed on the way.
//!
//! ```text
//! voters 1,2,3 -- add the missing nodes --> voters 1,2,3 learners 4
//!              -- they have caught up ----> voters 1,2,4 outgoing 1,2,3
//!              -- that is committed ------> voters 1,2,4
//! ```
//!
//! Each step depends only on the current membership, so a new leader continues where the old one stopped, and a new
//! placement only changes the target. The membership in the log records the placement that it follows, so a leader
//! that only knows an older placement does nothing.
//!
//! The voters change only if a majority of the new ones has acknowledged an entry that follows the placement. So a node
//! that was dead when the placement was chosen never counts, however recently it answered before.
//!
//! A node that has lost its data is removed before the membership follows a later placement. It is then missing, and
//! returns as a new replica by the steps above.

use std::collections::BTreeSet;
use std::time::Duration;

use super::leader::MAX_PROMOTION_LAG;
use super::membership::{Membership, Placement};
use super::membership_change::plan;
use super::message::{Births, Message};
use super::progress::{Mode, Progress};
use super::quorum;
use super::replica::{Raft, State};
use crate::ids::{Index, LogPosition, NodeId};

/// The leader's side.
impl Raft {
    pub(super) fn on_place(&mut self, placement: Placement) {
        if self.placement.as_ref().is_none_or(|known| known.number < placement.number) {
            self.placement = Some(placement);
        }
    }

    /// Records that a node has lost the replica that it has in memberships below this placement. Call it before that
    /// placement is given.
    #[doc(hidden)]
    pub fn note_loss(&mut self, node: NodeId, placement: u64) {
        self.losses.insert(node, placement);
    }

    /// Removes the members that have lost their data before the placement `number`. Returns whether there are any.
    fn remove_lost(&mut self, number: u64) -> bool {
        let current = self.history.current();
        let mut lost = current.members();
        lost.retain(|node| {
            self.losses.get(node).is_some_and(|since| current.placement < *since && *since <= number)
        });
        if lost.is_empty() {
            return false;
        }
        if let Ok(without) = plan(current, &current.voters - &lost, &current.learners - &lost) {
            self.append_membership(without);
        }
        true
    }

    /// Takes the next step towards the placement, if there is one.
    pub(super) fn follow_placement(&mut self) {
        let Some(Placement { number, nodes, learners }) = &self.placement else { return };
        let current = self.history.current();
        let is_old = *number < current.placement && !mutant!(FollowsOldPlacement);
        let lasting: BTreeSet<NodeId> = learners.difference(nodes).copied().collect();
        let is_there =
            *number == current.placement && current.learners == lasting && current.voters == *nodes;
        if is_old || is_there || current.is_joint() || nodes.is_empty() {
            return;
        }
        let number = *number;
        let wanted = nodes.clone();
        if self.check_change_allowed().is_err() || self.remove_lost(number) {
            return;
        }
        let current = self.history.current();
        let missing: BTreeSet<NodeId> = wanted.difference(&current.voters).copied().collect();
        let silent = missing.iter().copied().find(|node| self.is_silent(*node));
        let learners = missing.iter().chain(lasting.difference(&current.voters)).copied();
        let learners: BTreeSet<NodeId> = learners.filter(|node| Some(*node) != silent).collect();
        let same_voters = Membership { learners, placement: number, ..current.clone() };
        if *current != same_voters {
            self.append_membership(same_voters);
        } else if self.are_ready(&wanted) {
            let outgoing = current.voters.clone();
            let learners = &lasting - &current.voters;
            let joint =
                Membership { voters: wanted, outgoing, learners, placement: number, ..current.clone() };
            self.append_membership(joint);
        }
    }

    /// Whether the target members can take over: a majority of them answers and is up to date, so that they can commit
    /// entries as soon as the change takes effect, and the new ones have the data.
    ///
    /// A voter that stays is not waited for, because the change does not make its absence worse. A new node that does
    /// not catch up is waited for forever, unless that holds up other new nodes that have caught up.
    fn are_ready(&self, wanted: &BTreeSet<NodeId>) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let last = self.log.last().index;
        let timeouts = &self.config.timeouts;
        let is_up_to_date = |progress: &Progress| {
            matches!(progress.mode, Mode::Replicate(_))
                && progress.matched >= self.history.current_index()
                && last - progress.matched <= MAX_PROMOTION_LAG
        };
        let answers = |node: &NodeId| {
            *node == self.config.id || leading.progress.get(node).is_some_and(|p| self.has_contact(p))
        };
        let is_ready = |node: &NodeId| answers(node) && leading.progress.get(node).is_none_or(is_up_to_date);
        let waited = self.now.saturating_sub(leading.members_changed_at);
        if mutant!(WaitsForDeadVoters) && waited < timeouts.placement && !wanted.iter().all(is_ready) {
            return false;
        }
        let majority =
            quorum::reached(&Membership::of_voters(wanted.iter().copied()), |node| is_ready(&node));
        if majority != Some(true) {
            return mutant!(PromotesTooEarly);
        }
        let voters = &self.history.current().voters;
        let (ready, late): (Vec<NodeId>, Vec<NodeId>) =
            wanted.difference(voters).copied().partition(is_ready);
        let is_overdue = |node: &NodeId| {
            waited >= if answers(node) { timeouts.placement } else { timeouts.learner_contact }
        };
        let keeps_live_voters = wanted.iter().filter(|node| is_ready(node)).count()
            >= voters.iter().filter(|node| answers(node)).count();
        let holds_up_others = ready.len() > late.len()
            || (!ready.is_empty() && keeps_live_voters)
            || mutant!(DropsReplicaForSilentNode);
        late.is_empty() || (late.iter().all(is_overdue) && holds_up_others) || mutant!(PromotesTooEarly)
    }

    fn has_contact(&self, progress: &Progress) -> bool {
        progress.has_answered
            && self.now.saturating_sub(progress.contact) < self.config.timeouts.follower_contact
    }

    /// Whether a learner has not answered for too long since it was added.
    fn is_silent(&self, node: NodeId) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let timeout = self.config.timeouts.learner_contact;
        leading.progress.get(&node).is_some_and(|progress| {
            !progress.has_answered && self.now.saturating_sub(progress.contact) >= timeout
        })
    }

    /// Returns to the old members of a joint configuration if the new members failed before it was committed and the
    /// old ones still answer. Only the leader that proposed the change may do this, and only before it is committed.
    /// Until then no entry that completes the change can exist, so the new members cannot have decided anything
    /// alone.
    pub(super) fn revert_change(&mut self) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let current = self.history.current();
        let is_own =
            leading.joint_at == Some(self.history.current_index()) || mutant!(TakesBackChangesOfOthers);
        if !current.is_joint() || !is_own || self.history.current_index() <= self.log.commit() {
            return false;
        }
        let old = Membership {
            voters: current.outgoing.clone(),
            outgoing: BTreeSet::new(),
            learners: BTreeSet::new(),
            ..current.clone()
        };
        if leading.reached(&old, true, |progress| self.has_contact(progress)) != Some(true) {
            return false;
        }
        self.append_membership(old);
        true
    }
}

/// Incarnations.
impl Raft {
    /// Returns the birth with which to address a replica. A request goes to the member named in the log, an answer to
    /// the replica that asked.
    pub(super) fn birth_of(&self, node: NodeId, body: &Message) -> LogPosition {
        let birth = if body.is_reply() {
            self.sender_births.get(&node).copied()
        } else {
            self.history.current().birth(node)
        };
        birth.unwrap_or_default()
    }

    /// Whether the message comes from the current incarnation of its sender and is addressed to this one.
    pub(super) fn check_births(&mut self, from: NodeId, births: Births) -> bool {
        if mutant!(IgnoresBirths) {
            return true;
        }
        if births.to.is_later_than(self.config.birth) {
            // A node is only added again after its removal was committed. `divergence` keeps the messages of other
            // histories away.
            self.stop_after_removal();
            return false;
        }
        let known = self.history.current().birth(from).unwrap_or_default();
        if births.to != self.config.birth || known.is_later_than(births.from) {
            return false;
        }
        if births.from != LogPosition::default() {
            self.sender_births.insert(from, births.from);
        } else if !self.sender_births.is_empty() {
            self.sender_births.remove(&from);
        }
        true
    }

    /// Tells a replica that it was removed, if that is certain: a committed membership later than its birth does not
    /// include it. That replica can never become a member again; only a new incarnation can.
    pub(super) fn on_ask_membership(&mut self, node: NodeId, birth: LogPosition) {
        let commit = self.log.commit();
        let Some(at) = self.log.position(commit) else { return };
        let Some(membership) = self.history.at(commit) else { return };
        let is_known = !membership.voters.is_empty();
        if is_known && at.is_later_than(birth) && membership.birth(node) != Some(birth) {
            self.sender_births.insert(node, birth);
            self.send(node, Message::Removed);
        }
    }

    pub(super) fn stop_after_removal(&mut self) {
        self.has_stopped = true;
        self.output.removed = true;
    }

    /// On a leader: the last index of earlier leaders, and how long ago this replica heard from one of them.
    #[doc(hidden)]
    pub fn predecessor(&self) -> Option<(Index, Duration)> {
        let State::Leader(leading) = &self.state else { return None };
        Some((leading.first - 1, self.now.saturating_sub(self.heard.at?)))
    }

    /// How long this replica has not heard from a leader. Zero on the leader itself.
    pub fn leaderless_for(&self) -> Duration {
        match self.state {
            State::Leader(_) => Duration::ZERO,
            _ => self.now.saturating_sub(self.heard.at.unwrap_or_default()),
        }
    }
}
