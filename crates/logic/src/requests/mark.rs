//! What an etcd port leaves on disk for the next process of its node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, ShardId};
use crate::kv::op::Revision;

/// Says that a port has returned nothing beyond this revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub revision: Revision,
    /// The term in the headers of its responses.
    pub term: u64,
    /// A committed entry with which the replica has the revision. The log records a commit only with its next write.
    pub applied: LogPosition,
}

/// For how long a mark, or its deletion, must last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The change is not synced. A power failure may undo a deletion, so such a mark is void after a reboot.
    UntilReboot,
    Durable,
}

/// The marks of all ports of a node, by their shards.
pub type Marks = BTreeMap<ShardId, (Mark, Durability)>;
