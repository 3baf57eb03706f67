//! What a replica stores on disk: log entries, the hard state, and snapshot metadata.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::membership::Membership;
use crate::ids::{Index, LogPosition, NodeId, ShardId, Term};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Appended by a new leader, so that it can commit entries of earlier terms (paper, sections 5.4.2 and 8).
    Noop,
    /// A command for the state machine, in that machine's encoding.
    Command(Bytes),
    /// A membership of the shard. It takes effect as soon as it is appended (dissertation, section 4.1).
    Membership(Membership),
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The index in the log, starting at 1.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The content.
    pub payload: Payload,
}

impl Entry {
    /// The index and term of this entry.
    pub fn position(&self) -> LogPosition {
        LogPosition { index: self.index, term: self.term }
    }

    /// The approximate size in memory and on the wire, in bytes: the payload plus a fixed overhead.
    pub fn cost(&self) -> usize {
        const OVERHEAD: usize = 32;
        OVERHEAD
            + match &self.payload {
                Payload::Noop => 0,
                Payload::Command(data) => data.len(),
                Payload::Membership(membership) => membership.cost(),
            }
    }
}

/// The current term and vote. They must be durable before any message that depends on them is sent (paper, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term that this replica has seen.
    pub term: Term,
    /// The candidate that received this replica's vote in `term`.
    pub vote: Option<NodeId>,
}

/// Identifies one of the replicas that a node has had of a shard. A node that is removed and added again gets a new,
/// empty replica, which must not receive messages for the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation {
    /// The position of the entry that added the replica to the shard; 0@0 for a founding member.
    pub birth: LogPosition,
    /// Whether it was removed from the shard. Its data is deleted, and only `birth` is kept.
    pub removed: bool,
}

/// Describes a snapshot, which replaces the log up to and including `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The shard.
    pub shard: ShardId,
    /// The last entry included in the snapshot.
    pub last: LogPosition,
    /// The membership in force at `last`.
    pub membership: Membership,
}

/// Refers to a complete and durable snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMark {
    /// The metadata of the snapshot.
    pub meta: SnapshotMeta,
    /// The name of the file in the snapshot directory.
    pub name: String,
    /// The digest of all chunks, as in the footer of the file. A mismatch means that log and file do not belong
    /// together.
    pub digest: u32,
}

// Entries are encoded as compact arrays [index, term, kind, data] rather than maps, because they make up most of the
// traffic.
const KIND_NOOP: u8 = 0;
const KIND_COMMAND: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let empty = Bytes::new();
        match &self.payload {
            Payload::Noop => (self.index, self.term, KIND_NOOP, &empty).serialize(serializer),
            Payload::Command(data) => (self.index, self.term, KIND_COMMAND, data).serialize(serializer),
            Payload::Membership(membership) => {
                (self.index, self.term, KIND_MEMBERSHIP, Bytes::from(membership.to_bytes()))
                    .serialize(serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (index, term, kind, data): (Index, Term, u8, Bytes) = Deserialize::deserialize(deserializer)?;
        let payload = match kind {
            KIND_NOOP => Payload::Noop,
            KIND_COMMAND => Payload::Command(data),
            KIND_MEMBERSHIP => {
                Payload::Membership(Membership::from_bytes(&data).map_err(serde::de::Error::custom)?)
            }
            other => return Err(serde::de::Error::custom(format!("unknown entry kind {other}"))),
        };
        Ok(Entry { index, term, payload })
    }
}
