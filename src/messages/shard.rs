//! Messages between the KV server, the Raft peer and the applier of one shard, within a process.
//!
//! ```text
//! KV server --Propose, ReadBarrier--> Raft peer --Committed, Install, TakeSnapshot--> applier
//!           <--Results, Role, Limits-           <-----------SnapshotTaken------------
//!           ---------------------------------Queries-------------------------------->
//!           <-----------------------------Applied, Answers---------------------------
//! ```
//!
//! Messages carry batches, to pay for a hop between actors once per batch, not once per request.

use std::collections::BTreeMap;

use actix::Message;
use bytes::Bytes;
use tokio::sync::mpsc::UnboundedSender;

use super::admin::ShardStatus;
use crate::logic::capacity::StoreLimit;
use crate::logic::ids::{Index, LogPosition, NodeId, ShardId, Term};
use crate::logic::kv::op::Revision;
use crate::logic::kv::op::{Op, Outcome};
use crate::logic::kv::{Excerpt, Frozen, HeldLock, Machine, Stats};
use crate::logic::raft::Input;
use crate::logic::raft::entry::{Entry, SnapshotMark};
#[cfg(feature = "server")]
use crate::logic::raft::lineage::Lineage;
use crate::logic::raft::membership::Membership;
use crate::logic::raft::message::Envelope;
use crate::logic::requests::clock::Takeover;
use crate::logic::requests::lag::LagState;

/// Raft peer to host: this replica was permanently removed from the shard.
#[derive(Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct ReplicaRemoved {
    /// The shard.
    pub shard: ShardId,
    /// The log position at which the replica was added.
    pub birth: LogPosition,
}

/// A message to the Raft peer.
#[derive(Message)]
#[rtype(result = "()")]
#[allow(clippy::large_enum_variant, reason = "actix moves messages to the heap")]
pub enum PeerMessage {
    /// From other members of the shard.
    Envelopes(Vec<Envelope>),
    /// From the KV server: replicate these commands.
    Propose(Vec<Proposal>),
    /// From the KV server: return the index that must be applied before a batch of reads may be answered.
    ReadBarrier {
        /// Chosen by the KV server and repeated in the reply.
        id: u64,
        /// Whether the leader may rely on its lease.
        lease: bool,
    },
    /// From the node: transfer the leadership.
    TransferLeader {
        /// The new leader; `None`: the best voter.
        to: Option<NodeId>,
    },
    /// From another thread or the applier: work for the Raft peer has ended.
    Done {
        /// The generation of the Raft peer that requested it. The peer may have restarted in the meantime.
        generation: u64,
        /// The result.
        work: Work,
    },
}

/// The result of work that the Raft peer has requested.
#[allow(clippy::large_enum_variant, reason = "actix moves messages to the heap")]
pub enum Work {
    /// A write to the log.
    Persisted {
        /// The ticket of the write.
        ticket: u64,
        /// Whether it is durable, or the reason for the failure.
        result: Result<(), String>,
    },
    /// Log entries or a snapshot chunk were read for a follower, as input for the core.
    Read(Input),
    /// A snapshot chunk from the leader was stored.
    ChunkStored {
        /// The input for the core.
        input: Input,
        /// After the last chunk: the snapshot, which is durable and verified, and its state.
        complete: Option<(SnapshotMark, ShardState)>,
    },
    /// The applier took a snapshot, which is durable, or failed for this reason.
    SnapshotTaken(Result<TakenSnapshot, String>),
}

/// A command to replicate.
pub struct Proposal {
    /// Chosen by the KV server and repeated in the reply.
    pub id: u64,
    /// The encoded command.
    pub command: Bytes,
}

/// Why the Raft peer refused a proposal or read. The command will not be executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalError {
    /// This node is not the leader.
    NotLeader,
    /// The limit with this name is reached.
    Busy(&'static str),
}

/// A message to the KV server.
#[derive(Message)]
#[rtype(result = "()")]
pub enum ServerMessage {
    /// From the Raft peer: the results of proposals and read barriers.
    Results(ProposalResults),
    /// From the Raft peer: the role, the term or the known leader changed.
    Role(Leadership),
    /// From the Raft peer, about once a second: the size limits of the store.
    Limits(StoreLimits),
    /// From the applier: the outcomes of committed commands.
    Applied(Applied),
    /// From the applier: answers to a batch of reads. A long batch is answered in several messages.
    Answers {
        /// The id of the batch.
        id: u64,
        /// The next answers, in the order of the reads.
        outcomes: Vec<Outcome>,
    },
}

/// Which proposals and reads were accepted or refused.
#[derive(Default)]
pub struct ProposalResults {
    /// Proposals that were appended to the log, with their positions.
    pub accepted: Vec<(u64, LogPosition)>,
    /// Proposals and reads that were refused.
    pub refused: Vec<(u64, ProposalError)>,
    /// Reads, with the index that must be applied before they are answered.
    pub reads: Vec<(u64, Index)>,
    /// The term of the entries at these indexes.
    pub term: Term,
}

/// What a replica knows about the leadership of its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Whether this node is the leader.
    pub leads: bool,
    /// The term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// If this node has just become the leader: what it knows about the previous one.
    #[doc(hidden)]
    pub takeover: Option<Takeover>,
}

/// The size limits of the store.
pub struct StoreLimits {
    /// On the leader: the limit of each member that responds. Elsewhere: the limit of this node.
    pub members: Vec<(NodeId, StoreLimit)>,
    /// The number of members that must have free space.
    pub voters: usize,
}

/// A message to the applier.
#[derive(Message)]
#[rtype(result = "()")]
#[allow(clippy::large_enum_variant, reason = "actix moves messages to the heap")]
pub enum ApplierMessage {
    /// From the Raft peer: committed entries in index order, each exactly once.
    Committed {
        /// The entries.
        entries: Vec<Entry>,
        /// Whether the applier must report the outcomes: some entries were proposed on this node.
        report: bool,
    },
    /// From the Raft peer: replace the state with this snapshot from the leader.
    Install(ShardState),
    /// From the Raft peer: write a snapshot, because the log has grown enough.
    TakeSnapshot(TakeSnapshot),
    /// From the KV server: execute these reads once `index` is applied.
    Queries(Queries),
}

/// The state of a shard that the applier holds and that a snapshot saves.
pub struct ShardState {
    /// The store.
    pub machine: Machine,
    /// The position of the last applied entry.
    pub last: LogPosition,
    /// The membership at that position.
    pub membership: Membership,
}

#[cfg(feature = "server")]
impl ShardState {
    /// Returns the lineage of a state that has just been restored.
    pub(crate) fn restored_lineage(&self) -> Lineage {
        let stored = self.machine.restored_lineage().filter(|lineage| lineage.last() == self.last);
        stored.cloned().unwrap_or_else(|| Lineage::starting_at(self.last, &self.membership))
    }
}

/// A request for a snapshot.
pub struct TakeSnapshot {
    /// The generation of the Raft peer that sends this, repeated in the reply: the peer may restart in the meantime.
    pub generation: u64,
    /// The snapshot must include the log up to this index. The applier takes it as soon as that index is applied.
    pub upto: Index,
}

/// A snapshot that this node took of its own state.
#[derive(Clone, Debug)]
pub struct TakenSnapshot {
    /// The file.
    pub mark: SnapshotMark,
    /// Size of the state in bytes.
    pub bytes: u64,
}

/// The outcomes of committed commands.
pub struct Applied {
    /// Outcomes of all entries in index order; empty if no report was requested.
    pub outcomes: Vec<(LogPosition, Outcome)>,
    /// The position of the last applied entry.
    pub upto: LogPosition,
    /// Log time of the next expiry.
    pub next_deadline: Option<u64>,
    /// The size of the store, and its log time.
    pub stats: Stats,
    /// Keys that were deleted and not written again.
    pub deleted: Vec<Bytes>,
}

/// A batch of reads.
pub struct Queries {
    /// Chosen by the KV server and repeated in the answers.
    pub id: u64,
    /// The index that must be applied; 0: answer at once, even if a transaction has reserved the keys.
    pub index: Index,
    /// The read operations.
    pub reads: Vec<Op>,
}

/// To the Raft peer: return your status.
#[derive(Message)]
#[rtype(result = "ReplicaStatus")]
pub struct ObservePeer;

/// The status of the replica on this node, as far as its Raft peer knows it.
#[derive(Clone, Debug, actix::MessageResponse)]
pub struct ReplicaStatus {
    /// The status, without the fields that only the applier knows.
    pub status: ShardStatus,
    /// The membership in effect.
    pub membership: Membership,
}

/// To the applier: return your status, or `None` if the applier ends first.
#[derive(Message)]
#[rtype(result = "Option<ApplierStatus>")]
pub struct ObserveApplier;

/// To the applier: return a copy-on-write copy of the store, which is cheap to create.
#[derive(Message)]
#[rtype(result = "Frozen")]
pub struct Freeze;

/// The status of an applier.
#[derive(Clone, Debug)]
pub struct ApplierStatus {
    /// Highest index applied.
    pub applied: Index,
    /// The size of the store, and its log time.
    pub stats: Stats,
    /// Hash of the state, in hexadecimal; empty if hashing took too long.
    pub hash: String,
    /// Held locks by name.
    pub locks: BTreeMap<String, HeldLock>,
}

/// To the Raft peer: the process of a node seems to have ended.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Suspect(pub NodeId);

/// From one KV server to another: the batch that has waited may go.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ProposeBatch;

/// What a replica knows about the leader, and whether it keeps up with that leader.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReplicaView {
    pub(crate) leadership: Leadership,
    pub(crate) lag_state: LagState,
    /// The number of answered lag checks. The leader answers a follower's check, and a majority answers the leader's.
    pub(crate) answers: u64,
}

/// To the KV server: send the current `ReplicaView`, and send it again whenever it changes.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct FollowLeader(pub(crate) UnboundedSender<ReplicaView>);

/// A message of the watch server to the applier.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum FeedMessage {
    /// Send the journal, now and whenever it changes. On a node without a replica, the actor that polls the leader
    /// starts after the revision `after`, or at the current revision if `None`.
    Follow {
        after: Option<Revision>,
    },
    Unfollow,
    /// Execute as many of these reads as one turn allows. The reply repeats the generation of the watch server, which
    /// may restart in the meantime.
    Read {
        generation: u64,
        reads: Vec<Excerpt>,
    },
}
