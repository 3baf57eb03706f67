//! The status of the Raft actor.

use actix::prelude::*;

use super::RaftPeer;
use crate::logic::ids::NodeId;
use crate::logic::raft::{self, PeerMode, Role};
use crate::messages::admin::{ReplicaRole, ShardStatus};
use crate::messages::shard::{ObservePeer, ReplicaStatus};

impl RaftPeer {
    fn status(&self) -> ReplicaStatus {
        let status = self.core.status();
        let (_, max_log_bytes) = self.core.log_bytes();
        let connected = self.replica.router.connected();
        let is_unreachable = |node: &NodeId| !connected.contains(node) || self.core.is_unreachable(*node);
        let lasting = &status.membership.learners & &self.replica.router.catalog().learners();
        ReplicaStatus {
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
                unreachable: status.peers.iter().map(|peer| peer.node).filter(&is_unreachable).collect(),
                tolerated_failures: tolerated_failures(&status, &is_unreachable),
                learners: lasting.into_iter().collect(),
                // The applier reports the rest.
                ..ShardStatus::default()
            },
            membership: status.membership,
        }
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

/// Returns `None` unless the replica leads. A voter counts if it answers and follows the log.
fn tolerated_failures(status: &raft::Status, is_unreachable: &dyn Fn(&NodeId) -> bool) -> Option<u32> {
    if status.role != Role::Leader {
        return None;
    }
    let follows = |peer: &&raft::PeerStatus| {
        peer.matched > 0 && !matches!(peer.mode, PeerMode::Snapshot { .. }) && !is_unreachable(&peer.node)
    };
    let working: Vec<NodeId> =
        status.peers.iter().filter(follows).map(|peer| peer.node).chain([status.id]).collect();
    // During a change, both the old and the new voters need a majority.
    let groups = [&status.membership.voters, &status.membership.outgoing];
    let spare = groups.into_iter().filter(|voters| !voters.is_empty()).map(|voters| {
        let count = working.iter().filter(|node| voters.contains(node)).count();
        count.saturating_sub(voters.len() / 2 + 1) as u32
    });
    spare.min()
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

    fn handle(&mut self, _: ObservePeer, _: &mut Self::Context) -> ReplicaStatus {
        self.status()
    }
}
