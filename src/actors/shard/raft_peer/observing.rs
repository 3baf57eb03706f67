//! The status of the Raft actor, and the evidence of durable progress in it.

use actix::prelude::*;

use super::RaftPeer;
use crate::logic::health::Disk;
use crate::logic::ids::NodeId;
use crate::logic::raft::{self, PeerMode, Role};
use crate::messages::admin::{ReplicaRole, ShardStatus};
use crate::messages::shard::{ObservePeer, ReplicaStatus};
use crate::storage::Batch;

impl RaftPeer {
    /// Samples the progress of the log, and returns the state of the disk. Sampling keeps this work off the write path.
    pub(super) fn follow_progress(&self, status: &raft::Status) -> Disk {
        let now = self.replica.clock.now();
        let (used, limit) = self.core.log_bytes();
        let mut lags = self.replica.context().health.lags(status.shard);
        let was_late = lags.is_disk_late();
        lags.observe(now, status, used >= limit);
        let is_late = lags.is_disk_late();
        drop(lags);
        if is_late && !was_late {
            tracing::warn!(shard = %status.shard, "writes to the log do not complete; check the disk");
        } else if was_late && !is_late {
            tracing::info!(shard = %status.shard, "writes to the log complete again");
        }
        let mut evidence = self.replica.context().health.disk_evidence();
        evidence.observe(now, self.replica.wal.used_bytes());
        if is_late { Disk::Stalled } else { evidence.state(now) }
    }

    /// Tests the disk if a test is due. The test rewrites the current term and vote, which takes the same path as a log
    /// entry, but changes nothing.
    fn test_disk(&mut self, ctx: &mut Context<Self>) {
        // On a full disk, the rest of the log is kept for deletes.
        let may_write = self.full_since.is_none() && self.removed.is_none() && self.core.term() > 0;
        if !may_write || !self.replica.context().health.disk_evidence().take_request() {
            return;
        }
        // A new term must reach the log in the order that the core has chosen.
        if self.flushing {
            self.flush(ctx);
        }
        if !self.replica.context().health.disk_evidence().start_test(self.replica.clock.now()) {
            return;
        }
        let batch =
            Batch { hard_state: Some(self.core.status().hard_state), ..Batch::new(self.replica.shard) };
        let router = self.replica.router.clone();
        let clock = self.replica.clock.clone();
        // A full disk is reported by the limit of the store, and any other error ends the process.
        self.replica
            .wal
            .submit(batch, Box::new(move |_| router.context.health.disk_evidence().end_test(clock.now())));
    }

    fn status(&self) -> ReplicaStatus {
        let status = self.core.status();
        let (_, max_log_bytes) = self.core.log_bytes();
        let connected = self.replica.router.connected();
        let is_unreachable = |node: &NodeId| !connected.contains(node) || self.core.is_unreachable(*node);
        let lasting = &status.membership.learners & &self.replica.router.catalog().learners();
        let mut replica = ReplicaStatus {
            status: ShardStatus {
                shard: self.replica.shard,
                role: role_of(&status).name().to_owned(),
                leader: status.leader,
                term: status.hard_state.term,
                last: status.last.index,
                durable: status.durable,
                commit: status.commit,
                snapshot: status.snapshot.map_or(0, |last| last.index),
                compacted: status.base.index,
                log_bytes: status.log_bytes as u64,
                max_log_bytes: max_log_bytes as u64,
                slows_writers: self.replica.log_space.slows_writers(self.replica.clock.now()),
                bytes: self.replica.size.stored().shard,
                limit: Some(self.allowance().store),
                peers: status.peers.iter().map(|peer| (peer.node, peer.matched)).collect(),
                receiving: status.peers.iter().filter_map(|peer| self.received_by(peer)).collect(),
                members: status.membership.members().into_iter().collect(),
                placement: status.membership.placement,
                is_changing: status.membership.is_joint()
                    || status.membership.learners != lasting
                    || !status.is_membership_committed,
                is_membership_committed: status.is_membership_committed,
                unreachable: status.peers.iter().map(|peer| peer.node).filter(is_unreachable).collect(),
                disk: Some(self.follow_progress(&status)),
                learners: lasting.into_iter().collect(),
                replaced_by: self
                    .replica
                    .context()
                    .modes
                    .successor(self.replica.shard)
                    .map(|it| it.addresses),
                // The applier reports the rest.
                ..ShardStatus::default()
            },
            membership: status.membership,
        };
        if replica.status.is_leader() {
            self.add_leader_view(&mut replica);
        }
        replica
    }

    fn add_leader_view(&self, ReplicaStatus { status, membership }: &mut ReplicaStatus) {
        let quorums = [&membership.voters, &membership.outgoing];
        status.quorums = quorums.into_iter().filter(|voters| !voters.is_empty()).cloned().collect();
        let lags = self.replica.context().health.lags(status.shard);
        status.late = lags.late_peers();
        status.failed_successor = self.failed_successor();
        status.is_blocked = lags.is_blocked() || self.replica.context().trust.is_disputed(status.shard);
        // An upper bound, for clients that do not ask the other voters about their disks.
        status.tolerated_failures = Some(status.leading().spare(|_| true).unwrap_or(0));
    }

    /// Returns how many bytes of a snapshot the follower has stored, if it is receiving one.
    fn received_by(&self, peer: &raft::PeerStatus) -> Option<(NodeId, u64)> {
        match peer.mode {
            PeerMode::Snapshot { stored } => {
                Some((peer.node, u64::from(stored) * self.replica.chunk_bytes as u64))
            }
            _ => None,
        }
    }
}

fn role_of(status: &raft::Status) -> ReplicaRole {
    match status.role {
        Role::Leader => ReplicaRole::Leader,
        Role::Candidate => ReplicaRole::Candidate,
        Role::PreCandidate => ReplicaRole::PreCandidate,
        Role::Follower if status.membership.learners.contains(&status.id) => ReplicaRole::Learner,
        Role::Follower => ReplicaRole::Follower,
    }
}

impl Handler<ObservePeer> for RaftPeer {
    type Result = ReplicaStatus;

    fn handle(&mut self, _: ObservePeer, ctx: &mut Self::Context) -> ReplicaStatus {
        self.test_disk(ctx);
        self.status()
    }
}
