//! Leadership transfer (dissertation, section 3.10). The leader stops accepting proposals, brings the target up to
//! date, and sends it TimeoutNow. If the target does not take over before the deadline, the leader resumes.
//!
//! On a narrow link, all that waits in front of TimeoutNow may take much longer than an election. So the deadline moves
//! while the target keeps receiving, up to a limit.
//!
//! A replica answers heartbeats without its disk. So a transfer can begin with a trial, during which the leader still
//! accepts proposals: the target must first store a new entry.

use std::cmp::Reverse;
use std::time::Duration;

use super::leader::MAX_PROMOTION_LAG;
use super::membership_change::is_voter;
use super::message::Message;
use super::output::Refusal;
use super::progress::Progress;
use super::replica::{Raft, State};
use crate::ids::{Index, NodeId};

/// A leadership transfer in progress.
#[derive(Debug)]
pub(super) struct LeadershipTransfer {
    /// The request; `None` if the leader decided by itself.
    id: Option<u64>,
    to: NodeId,
    /// The entry that the target must store before the leader refuses proposals; `None` once it does refuse them.
    trial: Option<Index>,
    /// When the transfer is aborted.
    pub deadline: Duration,
    /// The latest deadline.
    limit: Duration,
    /// The newest heartbeat round when the transfer began, or when TimeoutNow was sent.
    round: u64,
    /// Whether TimeoutNow was sent.
    timeout_now_sent: bool,
}

impl LeadershipTransfer {
    /// Whether the log must not grow any more.
    pub fn holds_proposals(&self) -> bool {
        self.trial.is_none()
    }

    /// Moves the deadline if a reply shows that the target is working through a backlog: it has stored further entries,
    /// or has only now got to an older heartbeat. A target with a stalled disk does neither.
    pub fn note_reply(&mut self, from: NodeId, has_advanced: bool, round: u64, deadline: Duration) {
        if from == self.to && (has_advanced || round <= self.round) {
            self.deadline = deadline.min(self.limit);
        }
    }
}

impl Raft {
    pub(super) fn on_transfer(&mut self, id: u64, to: Option<NodeId>) {
        if let Err(refusal) = self.begin_leadership_transfer(Some(id), to, None) {
            self.output.refused.push((id, refusal));
        }
    }

    /// Like [`Input::TransferLeader`](super::Input::TransferLeader), but accepts proposals until the target has stored
    /// the next entry, which the caller should propose. Returns whether the transfer has begun.
    #[doc(hidden)]
    pub fn transfer_after_trial(&mut self, id: u64, to: NodeId) -> bool {
        self.begin_leadership_transfer(Some(id), Some(to), Some(self.log.last().index + 1)).is_ok()
    }

    fn begin_leadership_transfer(
        &mut self,
        id: Option<u64>,
        to: Option<NodeId>,
        trial: Option<Index>,
    ) -> Result<(), Refusal> {
        if self.leading()?.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        let to = to.or_else(|| self.best_successor()).ok_or(Refusal::NoSuchSuccessor)?;
        if to == self.config.id || !is_voter(self.history.current(), to) {
            return Err(Refusal::NoSuchSuccessor);
        }
        let deadline = self.now.saturating_add(self.config.timeouts.leadership_transfer);
        let limit = deadline.max(self.now.saturating_add(self.config.timeouts.catch_up));
        let leading = self.leading()?;
        let round = leading.reads.round();
        leading.transfer =
            Some(LeadershipTransfer { id, to, trial, deadline, limit, round, timeout_now_sent: false });
        Ok(())
    }

    /// Sets the order in which the other members should succeed this replica. A caller that does so also decides by
    /// itself when a leader with a [stalled disk](Self::is_disk_stalled) hands over.
    #[doc(hidden)]
    pub fn rank_successors(&mut self, ranking: Vec<NodeId>) {
        self.successors = Some(ranking);
    }

    /// Transfers leadership if the disk has stalled. Without another voter this replica remains the leader. If the
    /// transfer fails, it tries again later.
    pub(super) fn transfer_if_disk_is_stuck(&mut self) {
        if self.successors.is_none() && self.disk_is_stuck() && !mutant!(LeadsWithStuckDisk) {
            // This fails without another voter, or while another transfer is in progress.
            let _ = self.begin_leadership_transfer(None, None, None);
        }
    }

    /// Aborts a transfer that has reached its deadline.
    pub(super) fn expire_leadership_transfer(&mut self) {
        let now = self.now;
        let last = self.log.last().index;
        let later = now.saturating_add(self.config.timeouts.leadership_transfer);
        self.abort_transfer_if(|transfer| {
            // A leader that can append nothing has no writes to hold back, and must still be able to hand over.
            if now >= transfer.deadline && transfer.trial.take_if(|entry| *entry > last).is_some() {
                transfer.deadline = later;
            }
            now >= transfer.deadline
        });
    }

    /// Stops counting on a follower whose process seems to have ended, until it answers again. A transfer to it would
    /// block writes until its deadline.
    pub(super) fn suspect_follower(&mut self, node: NodeId) {
        let State::Leader(leading) = &mut self.state else { return };
        if let Some(progress) = leading.progress.get_mut(&node) {
            progress.is_suspected = true;
        }
        self.abort_transfer_if(|transfer| transfer.to == node);
    }

    fn abort_transfer_if(&mut self, is_hopeless: impl FnOnce(&mut LeadershipTransfer) -> bool) {
        let State::Leader(leading) = &mut self.state else { return };
        if let Some(transfer) = leading.transfer.take_if(is_hopeless) {
            self.output.refused.extend(transfer.id.map(|id| (id, Refusal::TransferTimedOut)));
        }
    }

    /// Whether this replica is the leader and `node` could take over immediately.
    pub fn can_transfer_leadership_to(&self, node: NodeId) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let current = self.history.current();
        let is_ready = |progress: &Progress| {
            // Entries that are not committed show a backlog of the leader, not of the follower.
            let lag = self.log.commit().saturating_sub(progress.matched);
            !self.is_unreachable(node) && lag <= MAX_PROMOTION_LAG
        };
        leading.transfer.is_none()
            && !current.is_joint()
            && is_voter(current, node)
            && leading.progress.get(&node).is_some_and(is_ready)
    }

    /// Whether this replica is the leader and the member `node` has stopped answering it.
    #[doc(hidden)]
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let timeout = self.config.timeouts.follower_contact + self.config.timeouts.idle_grace();
        leading.progress.get(&node).is_some_and(|progress| {
            progress.is_suspected || self.now.saturating_sub(progress.contact) >= timeout
        })
    }

    /// Returns the first voter of the caller's ranking that has all committed entries. Without a ranking, that is the
    /// one with the highest match index and, among equals, the most recent contact. One whose process seems to have
    /// ended comes last.
    fn best_successor(&self) -> Option<NodeId> {
        let State::Leader(leading) = &self.state else { return None };
        let place = |node: &NodeId| self.successors.iter().flatten().position(|ranked| ranked == node);
        let voters = leading.progress.iter().filter(|(node, _)| is_voter(self.history.current(), **node));
        voters
            .max_by_key(|(node, progress)| {
                let place = place(node).filter(|_| progress.matched >= self.log.commit());
                (!progress.is_suspected, place.map(Reverse), progress.matched, progress.contact)
            })
            .map(|(node, _)| *node)
    }

    /// Steps down, and asks the best voter to campaign without waiting for a timeout. Returns that voter.
    pub(super) fn resign(&mut self) -> Option<NodeId> {
        let successor = self.best_successor();
        if let Some(successor) = successor {
            self.send(successor, Message::TimeoutNow);
        }
        self.become_follower(self.hard_state.term, None);
        successor
    }

    pub(super) fn continue_leadership_transfer(&mut self) {
        let State::Leader(leading) = &mut self.state else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let to = transfer.to;
        let last = self.log.last().index;
        let matched = leading.progress.get(&to).map(|progress| progress.matched);
        transfer.trial.take_if(|entry| matched >= Some(*entry));
        // Wait until everything is committed here, so that this leader can still answer all its clients.
        let is_ready = transfer.holds_proposals() && self.log.commit() == last && matched == Some(last);
        if is_ready && !transfer.timeout_now_sent {
            transfer.timeout_now_sent = true;
            transfer.round = leading.reads.round();
            // Voters grant the vote of a transfer in spite of their promise, on which the lease relies.
            leading.lease_revoked = !mutant!(LeaseSurvivesTransfer);
            self.send(to, Message::TimeoutNow);
        }
    }
}
