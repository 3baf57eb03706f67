//! The inputs of a replica.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::entry::{Entry, HardState, SnapshotMeta};
use super::membership::{Membership, Placement};
use super::message::{Chunk, Envelope};
use crate::ids::{Index, LogPosition, NodeId, Term};

/// An event for a replica. The caller chooses the request ids; each request is answered once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed since the last tick. Send a tick as the first input of a batch, so that timers start when
    /// messages really arrived, and at [`super::Raft::until_timer`] at the latest. A batch with lease reads must also
    /// end with a tick: a lease is only valid at a time taken after the read arrived. Without that tick, a lease read
    /// is answered like any other read.
    Tick {
        /// Measured by a monotonic clock.
        elapsed: Duration,
    },
    /// A message from another member. Invalid messages are ignored.
    Message(Envelope),
    /// Appends a command to the log. Answered by `accepted` or `refused`.
    Propose {
        /// Identifies the request.
        id: u64,
        /// The command, in the encoding of the state machine.
        command: Bytes,
    },
    /// Asks for the applied index from which a read is linearizable. Answered by `reads` or `refused`.
    Read {
        /// Identifies the request.
        id: u64,
        /// Accept an answer under the leader's lease, which relies on clocks; see
        /// [`Timeouts::lease`](super::Timeouts::lease).
        lease: bool,
    },
    /// Transfers leadership to another voter. Failure is reported in `refused`, success as a role change.
    TransferLeader {
        /// Identifies the request.
        id: u64,
        /// The new leader; `None` selects the voter with the most up-to-date log.
        to: Option<NodeId>,
    },
    /// Changes the members of the shard. Answered by `accepted`, with the position of the first entry of the change,
    /// or `refused`. If the voters change, the shard passes through a joint configuration (extended paper, section 6),
    /// which the leader leaves automatically.
    ProposeMembership {
        /// Identifies the request.
        id: u64,
        /// The new voters.
        voters: BTreeSet<NodeId>,
        /// The new learners.
        learners: BTreeSet<NodeId>,
    },
    /// The nodes that should hold the replicas. A leader changes the members step by step until they match. A
    /// placement with a lower number than an earlier one, or than the one in the log, is ignored.
    Place(Placement),
    /// Everything up to and including this ticket is durable.
    Persisted {
        /// From [`super::Persist`].
        ticket: u64,
    },
    /// A snapshot of this replica's own state up to `position` is durable.
    SnapshotTaken {
        /// The last entry included in the snapshot.
        position: LogPosition,
        /// Bytes of the log to keep below `position`, for followers that were away for a short time. Choose a value
        /// that is cheaper to send than the snapshot.
        keep_bytes: usize,
    },
    /// Answer to [`super::EntriesWanted`]: consecutive entries, read back from disk, beginning with the requested
    /// one.
    EntriesRead {
        /// The follower that needs them.
        to: NodeId,
        /// The entries, at least one.
        entries: Vec<Entry>,
    },
    /// Answer to [`super::ChunkWanted`].
    ChunkRead {
        /// The follower that needs it.
        to: NodeId,
        /// The chunk.
        chunk: Chunk,
    },
    /// A requested chunk could not be read, for example because a newer snapshot has replaced this one. If the newest
    /// snapshot is the unreadable one, the caller must take another as soon as a later entry is applied; a leader
    /// appends such an entry.
    ChunkUnavailable {
        /// The follower that needs it.
        to: NodeId,
        /// The snapshot.
        snapshot: LogPosition,
    },
    /// A chunk of an incoming snapshot was stored. For the last chunk: the whole snapshot is durable and its
    /// checksums are correct.
    ChunkStored {
        /// From [`super::StoreChunk`].
        transfer: u64,
        /// The number of the chunk.
        number: u32,
    },
    /// An incoming snapshot could not be stored or is corrupt. The transfer starts over.
    SnapshotFailed {
        /// From [`super::StoreChunk`].
        transfer: u64,
    },
    /// Starts an election now, beginning with a pre-vote. Used after a restart of a replica that may have been the
    /// leader. With leases enabled, only a replica that is known to have led ([`Restored::led`]) may skip the
    /// election timeout.
    Campaign,
}

/// The state that a replica restores when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// The current term and vote.
    pub hard_state: HardState,
    /// The latest complete snapshot. The state machine has been restored from it.
    pub snapshot: Option<SnapshotMeta>,
    /// The log, without gaps. It may begin at any index up to the one after the snapshot.
    pub entries: Vec<Entry>,
    /// The highest commit index that was stored ([`super::Persist::commit`]).
    pub commit: Index,
    /// The last index that the state machine has applied if it is still running, otherwise 0.
    pub applied: Index,
    /// The initial membership of the shard, used when neither log nor snapshot contains one. Empty for a node that
    /// joins an existing shard: it learns the membership from the leader.
    pub bootstrap: Membership,
    /// The term in which this replica led when it was last stopped, if the caller knows. It is not stored on disk.
    pub led: Option<Term>,
    /// The entries on disk that precede `entries`, if the caller has not read them. They must end with the snapshot.
    pub unread: Unread,
}

/// Entries that a snapshot covers. Only a follower that lags needs their contents, which are then read from the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unread {
    /// The position before the first of them.
    pub base: LogPosition,
    /// Consecutive entries of one term: the position of the last one, and the sum of their [costs](Entry::cost).
    pub runs: Vec<(LogPosition, usize)>,
}
