//! The size limits of the shard. The log is limited by the free space for it on disk. Each member reports to the
//! leader how large the store may grow there, and the leader's KV server rejects writes that would exceed the limit
//! of a member.

use std::time::Duration;

use super::RaftPeer;
use crate::logic::capacity::{Allowance, StoreLimit};
use crate::logic::ids::NodeId;
use crate::logic::raft::Role;
use crate::logic::raft::message::{Births, Envelope, Message};
use crate::messages::shard::{ServerMessage, StoreLimits};

/// Reports of other members expire after this time.
const LIMIT_TTL: Duration = Duration::from_secs(5);

impl RaftPeer {
    pub(super) fn allowance(&self) -> Allowance {
        (self.spec.allowance)(self.replica.size.stored())
    }

    /// Sets the size limit of the log from the free disk space. Small entries take more space on disk than in memory.
    pub(super) fn limit_log(&mut self) {
        let (used, _) = self.core.log_bytes();
        let Allowance { log_disk_bytes, log_bytes, is_disk_full, .. } = self.allowance();
        // Reserve an eighth for what must be written even when the log is full: elections and membership changes.
        let left = (log_disk_bytes / 8 * 7).saturating_sub(self.replica.wal.disk_bytes());
        let mut limit = (used as u64).saturating_add(left).min(log_bytes);
        if is_disk_full {
            // Deletes must still be possible, but must not use up the files: without elections there are no reads.
            limit = self.core.committed_log_bytes() as u64 + self.replica.wal.room_in_files();
        }
        self.core.limit_log(usize::try_from(limit).unwrap_or(usize::MAX));
    }

    /// Returns a node that can lead instead of this one.
    pub(super) fn successor_with_space(&self) -> Option<NodeId> {
        self.core.membership().voters.iter().copied().find(|node| self.can_lead(*node))
    }

    /// Whether this node is the leader, and `node` could take over now and has space for the data.
    pub(super) fn can_lead(&self, node: NodeId) -> bool {
        let stored = self.replica.size.stored().shard;
        let has_space = |(limit, _): &(StoreLimit, Duration)| !limit.is_far_below(stored);
        self.core.can_transfer_leadership_to(node) && self.store_limits.get(&node).is_some_and(has_space)
    }

    /// Records how large the store may grow on another member.
    pub(super) fn note_limit(&mut self, from: NodeId, limit: StoreLimit) {
        self.store_limits.insert(from, (limit, self.replica.clock.now()));
    }

    /// Reports the limits to the leader and the KV server, about once a second and after each role change.
    pub(super) fn report_limits(&mut self) {
        let (me, shard, now) = (self.replica.router.me().node, self.replica.shard, self.replica.clock.now());
        let own = self.allowance().store;
        let mut limits = StoreLimits { members: vec![(me, own)], voters: 1 };
        if self.core.role() == Role::Leader {
            self.store_limits.retain(|_, (_, heard_at)| now.saturating_sub(*heard_at) < LIMIT_TTL);
            limits.members.extend(self.store_limits.iter().map(|(node, (limit, _))| (*node, *limit)));
            limits.voters = self.core.membership().voters.len();
        } else if let Some(to) = self.core.leader() {
            let (term, body) = (self.core.term(), Message::StoreLimit(own));
            // A lost message is repeated by the next report. Consensus does not depend on it, so the births do not
            // matter.
            self.replica.router.send_raft([Envelope {
                shard,
                from: me,
                to,
                term,
                births: Births::default(),
                body,
            }]);
        }
        let _ = self.replica.server.tell(ServerMessage::Limits(limits));
    }
}
