//! Requests of clients to the KV server, and its responses, matched by request id.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::admin::{AdminReply, AdminRequest};
use super::mapreduce::{MapReduceReply, MapReduceRequest};
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::logic::is_default;
use crate::logic::kv::op::{Command, KvError, Op, RIGHTS_HAVE_CHANGED, Reply, Stamp};
use crate::logic::raft::Witness;

/// The number of requests beyond the limit of a connection that only [`Command::RenewMany`] may use.
pub(crate) const URGENT_REQUESTS: usize = 64;

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Chosen by the client and unique among its requests on this connection. The response repeats it.
    pub id: u64,
    /// The shard that the request is for.
    pub shard: ShardId,
    /// The operation.
    pub body: RequestBody,
}

/// The operation that a client requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestBody {
    /// Change the store.
    Write {
        /// Sequence number in the session; `None` for a stateless client.
        #[serde(default)]
        stamp: Option<Stamp>,
        /// The command. `Advance` is refused: only the leader proposes it.
        command: Command,
    },
    /// Read from the store.
    Read {
        /// A read-only operation.
        op: Op,
        /// How fresh the response must be.
        #[serde(default)]
        consistency: Consistency,
        /// For a get of an existing key: respond when the key is deleted, or after this many milliseconds.
        #[serde(default, skip_serializing_if = "is_default")]
        wait_ms: u32,
    },
    /// Query or control the node itself.
    Admin(AdminRequest),
    /// A MapReduce request, for the coordinator at the shard's leader or for a worker.
    MapReduce(MapReduceRequest),
    /// From a follower to the leader: what must be applied before the reads that wait there may be answered?
    #[doc(hidden)]
    ReadIndex,
    /// The same, from a follower that is a majority together with the leader.
    #[doc(hidden)]
    WitnessedReadIndex(Witness),
}

/// How fresh a response must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Reflects every write that was acknowledged before the read began (ReadIndex, dissertation section 6.4).
    #[default]
    Linearizable,
    /// The same if clocks run at about the same speed: the leader relies on its lease (section 6.4.1).
    Lease,
    /// Whatever the node has applied, which may be arbitrarily old.
    Stale,
    /// As fresh as `Linearizable`, but any replica answers, which takes load off the leader. A follower first asks the
    /// leader how much of the log it must apply. If it lags, the client sends the read to the leader instead.
    Replica,
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The id of the request.
    pub id: u64,
    /// The result.
    pub result: Result<Answer, ServerError>,
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To a write or read.
    Kv(Reply),
    /// To an admin request.
    Admin(Box<AdminReply>),
    /// To a MapReduce request.
    MapReduce(MapReduceReply),
    /// Never sent: the clerk returns this for a rejection that [`Error`](crate::Error) has no
    /// variant for.
    #[serde(skip)]
    Rejected(KvError),
    /// To [`RequestBody::ReadIndex`].
    #[doc(hidden)]
    ReadIndex {
        /// The last entry that the leader had committed at some moment after the request arrived.
        commit: LogPosition,
        /// The log time of the leader, from which times to live are counted.
        time_ms: u64,
    },
}

/// Why a request failed, by what the client should do next.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ServerError {
    /// Final: the request is well-formed, but was refused.
    #[error(transparent)]
    Refused(KvError),
    /// Not executed: retry at the leader.
    #[error("this node does not lead the shard")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Not executed: the server has reached a limit; retry later.
    #[error("the server is at its limit of {limit}; try again later")]
    Busy {
        /// Name of the limit.
        limit: String,
    },
    /// Leadership was lost before the command committed: it may or may not take effect.
    /// With a session, retry: the command takes effect once. Without one, report
    /// [`ClerkError::Maybe`](crate::logic::clerk_error::ClerkError::Maybe).
    #[error("leadership was lost before the command committed; it may or may not take effect")]
    Unknown,
    /// Not executed: the node does not host the shard.
    #[error("the node does not host that shard")]
    NoSuchShard,
    /// Final: the request is malformed or not allowed here.
    #[error("{0}")]
    Invalid(String),
    /// Final: the user lacks a permission.
    #[error("{0}")]
    PermissionDenied(String),
    /// Not executed: the client has [cancelled](super::wire::Packet::Cancel) the read.
    #[error("the client has cancelled the read")]
    Cancelled,
}

impl ServerError {
    /// Returns the answer to a request that has reached the limit with this name.
    pub(crate) fn busy(limit: &str) -> ServerError {
        ServerError::Busy { limit: limit.to_owned() }
    }

    /// The answer of a cluster whose data has not risen to the oldest feature level that nodes serve.
    #[cfg(feature = "server")]
    pub(crate) fn not_risen() -> Self {
        Self::busy("requests before old data has risen to a supported feature level; see `quorate status`")
    }

    /// Returns the answer that makes a client send a request again, to be judged by newer rights.
    pub(crate) fn rights_have_changed() -> ServerError {
        ServerError::busy(RIGHTS_HAVE_CHANGED)
    }

    /// Returns the answer for an error of the store. Clients wait for the end of a load.
    pub(crate) fn of_store(error: KvError) -> ServerError {
        const LOADING: &str = "requests while a restore or import is unfinished (run or repeat it, or open the \
                               empty store with `quorate import --cancel`)";
        match error {
            KvError::Loading => ServerError::busy(LOADING),
            KvError::Reserved { .. } | KvError::Deferred(_) | KvError::UncheckedSession => {
                ServerError::Busy { limit: error.to_string() }
            }
            KvError::Succession(text) => ServerError::Invalid(text),
            error => ServerError::Refused(error),
        }
    }
}
