//! The *mark* that an etcd port writes to disk, so that after a restart it knows the highest revision that it has
//! returned.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, ShardId};
use crate::kv::op::Revision;

/// Records that a port has returned no revision higher than `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub revision: Revision,
    /// The term in the port's response headers.
    pub term: u64,
    /// A committed entry at which the replica has reached `revision`. It is stored here because the log records a
    /// commit only with its next write.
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
