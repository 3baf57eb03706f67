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
        let allowance = (self.spec.allowance)(self.replica.size.stored());
        // After a failed snapshot, the log cannot be compacted until deletes have made the snapshot smaller. So treat
        // the disk as full, which keeps the log open for deletes.
        if self.schedule.has_failed() { allowance.on_full_disk() } else { allowance }
    }

    /// Sets the size limit of the log from the free disk space. Small entries take more space on disk than in memory.
    pub(super) fn limit_log(&mut self, allowance: Allowance) {
        let (used, _) = self.core.log_bytes();
        let Allowance { log_disk_bytes, log_bytes, is_disk_full, .. } = allowance;
        // Reserve an eighth for what must be written even when the log is full: elections and membership changes.
        let left = (log_disk_bytes / 8 * 7).saturating_sub(self.replica.wal.disk_bytes());
        let mut limit = (used as u64).saturating_add(left).min(log_bytes);
        if is_disk_full {
            // Deletes must still be possible, but must not use up the log files: elections need space too, and without
            // a leader there are no reads.
            limit = self.core.committed_log_bytes() as u64 + self.replica.wal.room_in_files();
        }
        self.core.limit_log(usize::try_from(limit).unwrap_or(usize::MAX));
        // Report a change at once: the space left in the log files would not last until the next regular report.
        if self.full_since.is_some() != is_disk_full {
            self.full_since = is_disk_full.then_some(self.last_tick);
            self.report_limits();
        }
    }

    /// Records how large the store may grow on another member.
    pub(super) fn note_limit(&mut self, from: NodeId, limit: StoreLimit) {
        let before = self.store_limits.insert(from, (limit, self.replica.clock.now()));
        // A full member limits the shard only if the others cannot do without it. Deciding that takes the reports of
        // all voters.
        let have_all_reported = self.store_limits.len() + 1 >= self.core.membership().voters.len();
        if have_all_reported && before.is_none_or(|(before, _)| (before.bytes == 0) != (limit.bytes == 0)) {
            self.report_limits();
        }
    }

    /// Reports the limits to the leader and the KV server, about once a second and after each role change. The
    /// progress of the log is sampled at the same times.
    pub(super) fn report_limits(&mut self) {
        self.follow_progress(&self.core.status());
        let me = self.replica.router.me().node;
        let shard = self.replica.shard;
        let now = self.replica.clock.now();
        let own = self.allowance().store;
        let mut limits = StoreLimits { members: vec![(me, own)], voters: 1 };
        if self.core.role() == Role::Leader {
            self.store_limits.retain(|_, (_, heard_at)| now.saturating_sub(*heard_at) < LIMIT_TTL);
            limits.members.extend(self.store_limits.iter().map(|(node, (limit, _))| (*node, *limit)));
            limits.voters = self.core.membership().voters.len();
        } else if let Some(to) = self.core.leader() {
            let term = self.core.term();
            let body = Message::StoreLimit(own);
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
