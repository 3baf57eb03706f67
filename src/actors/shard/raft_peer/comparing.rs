//! Chooses the entry after which the replicas compare their hashes.

use actix::Handler;

use super::RaftPeer;
use crate::logic::raft::Role;
use crate::messages::integrity::{IntegrityMessage, StartComparison};

impl RaftPeer {
    /// Starts a comparison at the commit index, if one is due. No replica has applied a later entry, and the request
    /// arrives before any later commit index on the same connection. So a comparison needs no log entry, and no replica
    /// has to keep earlier states.
    pub(super) fn compare_if_due(&mut self) {
        if !self.is_comparison_due || self.core.role() != Role::Leader {
            return;
        }
        let index = self.core.commit();
        // Until a leader has committed an entry of its own term, a follower may know a higher commit index.
        if self.core.position(index).is_none_or(|position| position.term != self.core.term()) {
            return;
        }
        self.is_comparison_due = false;
        let shard = self.replica.shard;
        for member in self.core.membership().members() {
            self.replica.router.send_integrity(member, IntegrityMessage::Compare { shard, index });
        }
    }
}

impl Handler<StartComparison> for RaftPeer {
    type Result = ();

    fn handle(&mut self, _: StartComparison, _: &mut Self::Context) {
        self.is_comparison_due = true;
        self.compare_if_due();
    }
}
