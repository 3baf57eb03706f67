//! What a caller asks of a clerk, and what it gets back. The core of the clerk uses these types, too.

use super::admin::AdminRequest;
use super::client::{Answer, Consistency};
use super::mapreduce::MapReduceRequest;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Command, Op, Renewal, Revision};

/// The request of a call.
#[derive(Clone, Debug)]
pub enum Action {
    /// Changes the store. The clerk's own session should be revoked last, when no other call is in progress.
    /// `Advance` is rejected, because only the leader proposes it.
    Write(Command),
    /// Reads from the store.
    Read {
        /// The operation.
        op: Op,
        /// The required consistency.
        consistency: Consistency,
        /// As in [`RequestBody::Read`](crate::messages::client::RequestBody::Read).
        wait_ms: u32,
        /// For stale reads: the node to ask. For [`Consistency::Replica`]: the node to ask before the leader. `None`:
        /// any.
        node: Option<NodeId>,
    },
    /// Queries or controls a node.
    Admin {
        /// The request.
        request: AdminRequest,
        /// The node. `None`: any, or for a leadership transfer the leader of the shard.
        node: Option<NodeId>,
    },
    /// A request to the MapReduce coordinator, which runs at the leader of the shard. All of them are idempotent.
    MapReduce(MapReduceRequest),
}

/// The result of a call.
pub type Outcome = Result<Answer, ClerkError>;

/// The results of renewals, in the order of their leases.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Renewed {
    /// The revision of the shard; 0 if no reply had one.
    pub(crate) revision: Revision,
    pub(crate) renewals: Vec<Renewal>,
}

/// Tells whether revisions from earlier answers still refer to the same data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Continuity {
    /// How often the data may have been replaced: all connections were lost, or a node has returned with other data.
    pub gaps: u64,
    /// The number of the last gap after which another cluster has answered.
    pub replaced_in: u64,
    /// The number of the gap after which a node returned with different data, while it is still unknown whether the
    /// whole cluster was replaced; otherwise 0.
    pub doubted_in: u64,
}

/// Something that a client has noticed in the background, where no call can return it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    Info(String),
    Warning(String),
}
