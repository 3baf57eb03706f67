//! The messages that the members of a shard exchange.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::{Entry, SnapshotMeta};
use crate::capacity::StoreLimit;
use crate::ids::{Index, LogPosition, NodeId, ShardId, Term};
use crate::is_default;

/// A message with its sender, its recipient, and the sender's term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The shard.
    pub shard: ShardId,
    /// The sender.
    pub from: NodeId,
    /// The recipient.
    pub to: NodeId,
    /// The sender's current term. In a pre-vote request, and in a reply that grants one, the term of the election
    /// that may follow.
    pub term: Term,
    /// The incarnations of the two replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub births: Births,
    /// The message.
    pub body: Message,
}

/// Identifies the incarnations of sender and recipient by the entries that added them ([`Membership::births`]), so
/// that a delayed message from or to an earlier incarnation is dropped.
///
/// [`Membership::births`]: super::membership::Membership::births
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Births {
    /// The sender's.
    pub from: LogPosition,
    /// The recipient's, as far as the sender knows.
    pub to: LogPosition,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Candidate to voters.
    RequestVote {
        /// The candidate's last log position.
        last: LogPosition,
        /// Whether this is a pre-vote, which changes no state (dissertation, section 9.6).
        pre: bool,
        /// Whether the leader asked the candidate to take over. Voters then grant the vote even if they have heard
        /// from a leader recently (dissertation, section 4.2.3).
        transfer: bool,
    },
    /// Voter to candidate. A granted vote is durable.
    VoteReply {
        /// Copied from the request.
        pre: bool,
        /// Whether the vote was granted.
        granted: bool,
    },
    /// Leader to all members: log entries, or none as a heartbeat. While a follower receives a snapshot, its
    /// heartbeats use the position 0@0, which matches every log.
    Append {
        /// The position that precedes the first entry.
        prev: LogPosition,
        /// The entries, consecutive.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
        /// The number of the leader's latest heartbeat round. The reply returns it, which confirms leadership for
        /// reads.
        round: u64,
        /// The last index that the recipient has acknowledged in this term. If its log lacks that entry, it has lost
        /// data.
        acknowledged: Index,
    },
    /// Follower to leader.
    AppendReply {
        /// The outcome of the append.
        outcome: AppendOutcome,
        /// Copied from the request.
        round: u64,
    },
    /// Leader to a follower whose next entry is compacted: a part of the snapshot.
    SnapshotChunk(Box<Chunk>),
    /// Follower to leader.
    SnapshotReply {
        /// The last position included in the snapshot.
        last: LogPosition,
        /// The next chunk that the follower needs. All earlier ones are stored.
        next: u32,
        /// The snapshot is installed, or was not needed. The leader continues with the entries after it.
        installed: bool,
    },
    /// Leader to the target of a leadership transfer: start an election now (dissertation, section 3.10).
    TimeoutNow,
    /// Sent by a replica that hears from no leader, to any other: am I still a member?
    AskMembership,
    /// The answer to a replica that was permanently removed. A member gets no answer.
    Removed,
    /// Follower to leader, about once a second: how large the store of the shard may grow on that node. It plays no
    /// part in consensus.
    StoreLimit(StoreLimit),
}

impl Message {
    /// Whether the message goes to the replica that has asked, rather than to a member in the log of the sender.
    #[doc(hidden)]
    pub fn is_reply(&self) -> bool {
        matches!(
            self,
            Message::VoteReply { .. }
                | Message::AppendReply { .. }
                | Message::SnapshotReply { .. }
                | Message::Removed
        )
    }
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The metadata of the snapshot.
    pub meta: SnapshotMeta,
    /// The number of the chunk, starting at 0.
    pub number: u32,
    /// Whether this is the last chunk.
    pub last: bool,
    /// The content, as stored.
    pub data: Bytes,
}

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The follower's log matches the leader's up to `matched` and is durable up to there. This may be less than was
    /// sent. Either the rest is still being written, and another reply follows, or the log is full, and a later
    /// append is rejected as soon as there is space again.
    Accepted {
        /// The highest index that is known to match.
        matched: Index,
    },
    /// The follower has no entry at `prev`, or one of a different term.
    Rejected {
        /// The index of the rejected `prev`, which distinguishes a delayed rejection from a current one.
        prev: Index,
        /// The last position at which the logs may still match: the follower's last entry at or before `prev` whose
        /// term is not above that of `prev`.
        hint: LogPosition,
    },
}
