//! Leadership transfer (dissertation, section 3.10). The leader stops accepting proposals, brings the target up to
//! date, and sends it TimeoutNow. If the target does not take over before the deadline, the leader resumes.

use std::time::Duration;

use super::leader::MAX_PROMOTION_LAG;
use super::membership_change::is_voter;
use super::message::Message;
use super::output::Refusal;
use super::progress::Progress;
use super::replica::{Raft, State};
use crate::ids::NodeId;

/// A leadership transfer in progress.
#[derive(Debug)]
pub(super) struct LeadershipTransfer {
    /// The request; `None` if the leader decided by itself.
    id: Option<u64>,
    to: NodeId,
    /// When the transfer is aborted.
    pub deadline: Duration,
    /// Whether TimeoutNow was sent.
    timeout_now_sent: bool,
}

impl Raft {
    pub(super) fn on_transfer(&mut self, id: u64, to: Option<NodeId>) {
        if let Err(refusal) = self.begin_leadership_transfer(Some(id), to) {
            self.output.refused.push((id, refusal));
        }
    }

    fn begin_leadership_transfer(&mut self, id: Option<u64>, to: Option<NodeId>) -> Result<(), Refusal> {
        if self.leading()?.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        let to = to.or_else(|| self.best_successor()).ok_or(Refusal::NoSuchSuccessor)?;
        if to == self.config.id || !is_voter(self.history.current(), to) {
            return Err(Refusal::NoSuchSuccessor);
        }
        let deadline = self.now.saturating_add(self.config.timeouts.leadership_transfer);
        self.leading()?.transfer = Some(LeadershipTransfer { id, to, deadline, timeout_now_sent: false });
        Ok(())
    }

    /// Transfers leadership if the disk has stalled. Without another voter this replica remains the leader. If the
    /// transfer fails, it tries again later.
    pub(super) fn transfer_if_disk_is_stuck(&mut self) {
        if self.disk_is_stuck() && !mutant!(LeadsWithStuckDisk) {
            // This fails without another voter, or while another transfer is in progress.
            let _ = self.begin_leadership_transfer(None, None);
        }
    }

    /// Aborts a transfer that has reached its deadline.
    pub(super) fn expire_leadership_transfer(&mut self) {
        let now = self.now;
        self.abort_transfer_if(|transfer| now >= transfer.deadline);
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
            !self.is_unreachable(node) && self.log.last().index - progress.matched <= MAX_PROMOTION_LAG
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

    /// Returns the other voter with the highest match index and, among equals, the most recent contact. One whose
    /// process seems to have ended comes last.
    pub(super) fn best_successor(&self) -> Option<NodeId> {
        let State::Leader(leading) = &self.state else { return None };
        let voters = leading.progress.iter().filter(|(node, _)| is_voter(self.history.current(), **node));
        voters
            .max_by_key(|(_, progress)| (!progress.is_suspected, progress.matched, progress.contact))
            .map(|(node, _)| *node)
    }

    pub(super) fn continue_leadership_transfer(&mut self) {
        let State::Leader(leading) = &mut self.state else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let to = transfer.to;
        let last = self.log.last().index;
        // Wait until everything is committed here, so that this leader can still answer all its clients.
        let is_ready =
            self.log.commit() == last && leading.progress.get(&to).is_some_and(|p| p.matched == last);
        if is_ready && !transfer.timeout_now_sent {
            transfer.timeout_now_sent = true;
            // Voters grant the vote of a transfer in spite of their promise, on which the lease relies.
            leading.lease_revoked = !mutant!(LeaseSurvivesTransfer);
            self.send(to, Message::TimeoutNow);
        }
    }
}
