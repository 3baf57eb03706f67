//! The released settings of a KV server, which lack its ports to the rest of a node.

use crate::actors::common::timings::Timings;
use crate::actors::shard::kv_server::{KvServer, KvSpec, Neighbors};
use crate::actors::shard::replica::Replica;
use crate::logic::kv::{Limits, Sharding};

/// The settings of a KV server.
#[derive(Clone)]
pub struct KvServerSpec {
    /// Assigns keys to shards.
    pub sharding: Sharding,
    /// Size limits for requests and the store.
    pub limits: Limits,
    /// Maximum number of commands in flight.
    pub max_pending_requests: usize,
    /// Maximum size of commands in flight, in bytes.
    pub max_pending_bytes: usize,
    /// Maximum size of commands that are proposed but not yet applied, in bytes. Further commands wait.
    pub max_uncommitted_bytes: usize,
    /// Measures how long requests take.
    pub timings: Timings,
}

impl KvServer {
    /// Creates a server without requests.
    pub fn new(replica: Replica, spec: KvServerSpec) -> Self {
        let spec = KvSpec {
            sharding: spec.sharding,
            limits: spec.limits,
            max_pending_requests: spec.max_pending_requests,
            max_pending_bytes: spec.max_pending_bytes,
            max_uncommitted_bytes: spec.max_uncommitted_bytes,
            timings: spec.timings,
            watches: None,
            watch_counts: Default::default(),
            scans: None,
            commits: None,
            witnessed: None,
            witness: Default::default(),
            txn_status: None,
            max_reply_bytes: 0,
            starts_closed: false,
            neighbors: Neighbors::default(),
            wall_clock: None,
            numbers_terms: false,
            total_limit: None,
            history_share: None,
            resident: Default::default(),
            compaction: None,
            kept_deletions: Default::default(),
        };
        KvServer::from_spec(replica, spec)
    }
}
