//! The actions that a replica requests.

use std::collections::VecDeque;

use super::entry::{Entry, HardState, SnapshotMeta};
use super::message::{Chunk, Envelope};
use crate::ids::{Index, LogPosition, NodeId, Term};

/// The actions to take after a batch of inputs, in the order of the fields. None of them needs to wait for the disk:
/// whatever depends on a write is held back until [`super::Input::Persisted`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// State to make durable, after all earlier writes and in ticket order.
    pub persist: Option<Persist>,
    /// Messages to send now, in this order.
    pub send: Vec<Envelope>,
    /// Chunks of an incoming snapshot, to be stored in this order after `persist`. Answer each with
    /// [`super::Input::ChunkStored`] or [`super::Input::SnapshotFailed`].
    pub store_chunks: Vec<StoreChunk>,
    /// Proposals that were appended: (request id, log position).
    pub accepted: Vec<(u64, LogPosition)>,
    /// Requests that were rejected and will not be carried out.
    pub refused: Vec<(u64, Refusal)>,
    /// Replace the state machine with this snapshot, which was just received.
    pub load: Option<SnapshotMeta>,
    /// Entries to apply, consecutive, each exactly once. They are committed, but not necessarily durable on this
    /// replica.
    pub committed: Vec<Entry>,
    /// Reads that can be answered once the index is applied: (request id, index).
    pub reads: Vec<(u64, Index)>,
    /// Entries that followers need and that are no longer in memory. Answer with [`super::Input::EntriesRead`].
    pub entries_wanted: Vec<EntriesWanted>,
    /// Chunks of this replica's latest snapshot that followers need. Answer with [`super::Input::ChunkRead`] or
    /// [`super::Input::ChunkUnavailable`]. Ignore a request past the last chunk: it was made before the number of
    /// chunks was known.
    pub snapshot_wanted: Vec<ChunkWanted>,
    /// The stored log up to and including this position is no longer needed.
    pub compact: Option<LogPosition>,
    /// Entries that were removed from memory. Free them on a background thread: after a snapshot of a large state
    /// there may be a million of them.
    pub garbage: VecDeque<Entry>,
    /// The new role of this replica, if it has changed. Handle it after `accepted` and `committed`, which belong to
    /// the old role. After a loss of leadership the outcome of accepted entries is unknown. An entry is lost if
    /// another one, of a different term, is committed at its index.
    pub role: Option<RoleChange>,
    /// The node that this replica asked to take over when it left the shard as leader. This replica will not learn who
    /// the next leader is.
    pub successor: Option<NodeId>,
    /// This replica has detected that acknowledged entries are lost, and stops. This output and all later ones are
    /// otherwise empty.
    pub loss: Option<DataLoss>,
    /// The shard has permanently removed this replica, whose data can be deleted. This output and all later ones are
    /// otherwise empty.
    pub removed: bool,
}

/// Which replica lost acknowledged entries. The cause is always a damaged disk, or data that was replaced by an older
/// copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLoss {
    /// This replica: its log lacks entries that it has acknowledged.
    Here {
        /// The leader that received the acknowledgement.
        leader: NodeId,
        /// The last index that was acknowledged.
        acknowledged: Index,
        /// The last position in the log.
        last: LogPosition,
    },
    /// Other replicas: the leader's log lacks committed entries.
    Elsewhere {
        /// The leader.
        leader: NodeId,
        /// The last entry that this replica knows to be committed.
        committed: LogPosition,
    },
}

/// State to make durable atomically, in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// The number of this write: 1, 2, ... since this [`super::Raft`] was created.
    pub ticket: u64,
    /// Make this received snapshot the current one, unless it already is, and delete the whole stored log, which
    /// continues after `snapshot.last`. A crash in between is harmless: [`super::Raft::new`] detects a log that does
    /// not match the snapshot and requests this again.
    pub snapshot: Option<SnapshotMeta>,
    /// Store the current term and vote.
    pub hard_state: Option<HardState>,
    /// The highest index that this replica knows to be committed. It speeds up a restart; nothing depends on it.
    pub commit: Index,
    /// Append these consecutive entries. They replace stored entries from `entries[0].index` on.
    pub entries: Vec<Entry>,
}

/// A chunk of an incoming snapshot. Chunk 0 starts a new snapshot and discards the chunks of any other; the rest
/// follow in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreChunk {
    /// The number of the transfer, to be returned in the answer. The same snapshot may be received several times.
    pub transfer: u64,
    /// The chunk. After the last one, sync and verify the whole snapshot before reporting it as stored.
    pub chunk: Chunk,
}

/// Log entries that a follower needs. They are on disk and not compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntriesWanted {
    /// The follower.
    pub to: NodeId,
    /// The index of the first entry.
    pub first: Index,
    /// The maximum number of bytes to read. At least one entry is read even if it is larger.
    pub max_bytes: usize,
}

/// A snapshot chunk that a follower needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkWanted {
    /// The follower.
    pub to: NodeId,
    /// The snapshot.
    pub snapshot: LogPosition,
    /// The number of the chunk, starting at 0.
    pub number: u32,
}

/// The role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election, without incrementing its term (dissertation, section 9.6).
    PreCandidate,
    /// Has started an election.
    Candidate,
    /// Leads the current term.
    Leader,
}

/// The state after a role change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// The new role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
}

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A configured limit is reached; try again later.
    Busy {
        /// The limit, as the end of a sentence.
        limit: &'static str,
    },
    /// A leadership transfer is in progress; retry with the new leader.
    Transferring,
    /// The chosen node did not become leader before the timeout, or its process has ended.
    TransferTimedOut,
    /// The chosen node is not another voter of the shard.
    NoSuchSuccessor,
    /// A membership change is in progress, or this leader has not yet committed an entry of its current term.
    ChangeUnderWay,
    /// The change is invalid, for the given reason.
    BadChange(&'static str),
}
