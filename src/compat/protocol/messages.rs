//! The requests and responses of the first protocol. Its handshake, pings and goodbye are today's.

use bytes::Bytes;
use quorate_legacy::types::{Command, KvError, Reply, Stamp};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize, Serializer};

use crate::logic::ids::{Index, NodeId, ShardId, Term};
use crate::messages::admin::{self, ActorStatus, Chaos, ShardStatus};
use crate::messages::client::Consistency;

/// A packet from a client.
#[derive(Deserialize)]
pub(super) enum Incoming {
    Request { id: u64, group: u32, body: Body },
}

#[derive(Deserialize)]
pub(super) enum Body {
    Write {
        #[serde(default)]
        stamp: Option<Stamp>,
        command: Command,
    },
    Read {
        query: Query,
        #[serde(default)]
        consistency: Consistency,
    },
    Admin(AdminRequest),
    MapReduce(IgnoredAny),
}

#[derive(Deserialize)]
pub(super) enum Query {
    Get {
        key: Bytes,
    },
    Range {
        start: Bytes,
        /// Exclusive. `None`: no end. An empty key is an end like any other.
        #[serde(default)]
        end: Option<Bytes>,
        #[serde(default)]
        max_keys: u32,
        #[serde(default)]
        max_bytes: u32,
        #[serde(default)]
        keys_only: bool,
    },
    Prefix {
        prefix: Bytes,
        /// The last key of the previous page.
        #[serde(default)]
        after: Option<Bytes>,
        #[serde(default)]
        max_keys: u32,
        #[serde(default)]
        max_bytes: u32,
        #[serde(default)]
        keys_only: bool,
    },
    Lock(IgnoredAny),
    Turn(IgnoredAny),
}

#[derive(Deserialize)]
pub(super) enum AdminRequest {
    Status,
    Tree,
    TransferLeader { to: Option<NodeId> },
    Chaos(Chaos),
}

/// A packet to a client.
#[derive(Serialize)]
pub(super) enum Outgoing {
    Response { id: u64, result: Result<Answer, ServerError> },
}

#[derive(Serialize)]
pub(super) enum Answer {
    Kv(Reply),
    Admin(AdminReply),
}

#[derive(Serialize)]
pub(super) enum ServerError {
    Refused(KvError),
    NotLeader { leader: Option<NodeId> },
    Busy { limit: String },
    Unknown,
    NoSuchGroup,
    Invalid(String),
}

#[derive(Serialize)]
pub(super) enum AdminReply {
    Status(#[serde(with = "NodeStatus")] admin::NodeStatus),
    Tree(ActorStatus),
    Done,
}

/// The fields of today's status that the first release had.
#[derive(Serialize)]
#[serde(remote = "admin::NodeStatus")]
struct NodeStatus {
    node: NodeId,
    version: String,
    uptime_ms: u64,
    restarts: u64,
    disk_bytes: u64,
    #[serde(rename = "groups", serialize_with = "groups")]
    shards: Vec<ShardStatus>,
}

fn groups<S: Serializer>(shards: &[ShardStatus], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Group<'a>(#[serde(with = "GroupStatus")] &'a ShardStatus);

    serializer.collect_seq(shards.iter().map(Group))
}

#[derive(Serialize)]
#[serde(remote = "ShardStatus")]
struct GroupStatus {
    #[serde(rename = "group")]
    shard: ShardId,
    role: String,
    leader: Option<NodeId>,
    term: Term,
    last: Index,
    commit: Index,
    applied: Index,
    snapshot: Index,
    keys: u64,
    bytes: u64,
    /// Also counts other leases.
    #[serde(rename = "sessions")]
    leases: u64,
    time_ms: u64,
    hash: String,
    peers: Vec<(NodeId, Index)>,
}
