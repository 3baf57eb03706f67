//! Identifiers that every module uses: nodes, shards, replica groups, terms, log positions.

use serde::{Deserialize, Serialize};

/// A term: the logical clock of Raft (extended paper, section 5.1). 0 means "before the first election".
pub type Term = u64;

/// A position in a shard's log. The first entry has index 1; 0 means "none".
pub type Index = u64;

/// The ID of a node, unique in its cluster. It is not reused after the node has lost its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

/// The ID of a shard: a part of the data with its own Raft group. Addresses, log records and Raft messages contain
/// it. Data shards are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardId(pub u32);

impl ShardId {
    /// The system shard, which stores the cluster configuration and the MapReduce jobs. A cluster with a single data
    /// shard stores them there instead ([`ClusterMap::system_shard`](super::cluster::ClusterMap::system_shard)).
    pub const SYSTEM: ShardId = ShardId(0);
}

/// The ID of a replica group: a set of nodes with replicas of the same shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The replica group of the system shard. Its nodes may also belong to another group.
    pub const SYSTEM: GroupId = GroupId(0);
}

/// A log index and the term of the entry there, as used by snapshots and compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// Index of the entry.
    pub index: Index,
    /// Term of the entry at `index`.
    pub term: Term,
}

impl LogPosition {
    /// Whether the entry here was created after the one at `other`. Within one log the higher index is the later one;
    /// between diverging logs the term decides.
    pub fn is_later_than(self, other: LogPosition) -> bool {
        (self.term, self.index) > (other.term, other.index)
    }
}

impl std::fmt::Display for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl std::fmt::Display for ShardId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            ShardId::SYSTEM => f.write_str("system"),
            ShardId(number) => write!(f, "s{number}"),
        }
    }
}

impl std::fmt::Display for GroupId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            GroupId::SYSTEM => f.write_str("the system group"),
            GroupId(number) => write!(f, "group {number}"),
        }
    }
}

impl std::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
