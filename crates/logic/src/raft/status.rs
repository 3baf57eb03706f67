//! The status of a replica, for operators.

use super::entry::HardState;
use super::membership::Membership;
use super::output::Role;
use super::progress::Mode;
use super::replica::{Raft, State};
use crate::ids::{Index, LogPosition, NodeId, ShardId};

/// A summary of a replica's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The node.
    pub id: NodeId,
    /// The shard.
    pub shard: ShardId,
    /// The role.
    pub role: Role,
    /// The current term and vote.
    pub hard_state: HardState,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// The position that precedes the first entry of the log.
    pub base: LogPosition,
    /// The position of the last entry.
    pub last: LogPosition,
    /// The commit index.
    pub commit: Index,
    /// The last index that is durable on this replica.
    pub durable: Index,
    /// The size of the log in bytes.
    pub log_bytes: usize,
    /// The last position included in the latest snapshot.
    pub snapshot: Option<LogPosition>,
    /// The membership in force.
    pub membership: Membership,
    /// Whether that membership is committed. Until then, members that it removes may still be needed.
    pub is_membership_committed: bool,
    /// The progress of the other members. Empty unless this replica is the leader.
    pub peers: Vec<PeerStatus>,
}

/// The progress of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The follower.
    pub node: NodeId,
    /// The match index.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// How entries are replicated to it.
    pub mode: PeerMode,
}

/// How a leader replicates to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMode {
    /// It is looking for the match index.
    Probe,
    /// It pipelines new entries.
    Replicate,
    /// It is sending a snapshot.
    Snapshot {
        /// The number of chunks that the follower has stored.
        stored: u32,
    },
}

impl Raft {
    /// Returns the current status.
    pub fn status(&self) -> Status {
        let peers = match &self.state {
            State::Leader(leading) => &leading.progress,
            _ => &Default::default(),
        };
        let peers = peers.iter().map(|(node, progress)| PeerStatus {
            node: *node,
            matched: progress.matched,
            next: progress.next,
            mode: match &progress.mode {
                Mode::Probe { .. } => PeerMode::Probe,
                Mode::Replicate(_) => PeerMode::Replicate,
                Mode::Snapshot(transfer) => PeerMode::Snapshot { stored: transfer.stored },
            },
        });
        Status {
            id: self.config.id,
            shard: self.config.shard,
            role: self.role(),
            hard_state: self.hard_state,
            leader: self.leader,
            base: self.log.base(),
            last: self.log.last(),
            commit: self.log.commit(),
            durable: self.log.durable(),
            log_bytes: self.log.bytes(),
            snapshot: self.snapshot.as_ref().map(|meta| meta.last),
            membership: self.history.current().clone(),
            is_membership_committed: self.history.current_index() <= self.log.commit(),
            peers: peers.collect(),
        }
    }
}
