//! The released settings of a KV server, which lack its ports to the rest of a node.

use std::sync::Arc;

use actix_supervision::ActorSlot;

use crate::actors::common::timings::Timings;
use crate::actors::shard::applier::Applier;
use crate::actors::shard::kv_server::{BatchGroup, KvServer, KvSpec};
use crate::actors::shard::raft_peer::RaftPeer;
use crate::actors::shard::replica::Replica;
use crate::actors::shard::watch_server::WatchServer;
use crate::logic::capacity::{Bound, StoreLimit};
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
        KvServer::from_spec(replica, spec.into())
    }
}

impl From<KvServerSpec> for KvSpec {
    /// The ports that the released settings lack lead to no actor.
    fn from(spec: KvServerSpec) -> KvSpec {
        let peer = ActorSlot::<RaftPeer>::vacant("raft");
        let applier = ActorSlot::<Applier>::vacant("applier");
        KvSpec {
            sharding: spec.sharding,
            limits: spec.limits,
            max_pending_requests: spec.max_pending_requests,
            max_pending_bytes: spec.max_pending_bytes,
            max_uncommitted_bytes: spec.max_uncommitted_bytes,
            timings: spec.timings,
            watches: ActorSlot::<WatchServer>::vacant("watch").port(),
            watch_counts: Default::default(),
            scans: applier.port(),
            decoded: applier.port(),
            commits: peer.port(),
            witnessed: peer.port(),
            witness: Default::default(),
            txn_status: Default::default(),
            max_reply_bytes: 0,
            starts_closed: false,
            batch_group: BatchGroup::default(),
            wall_clock: Arc::new(|| 0),
            numbers_terms: false,
            // The server ignores a total of zero.
            total_limit: Arc::new(|| StoreLimit { bytes: 0, warn_at: 0, by: Bound::Memory }),
            history_share: None,
            resident: Default::default(),
            compaction: None,
            kept_deletions: Default::default(),
            is_detached: true,
        }
    }
}
