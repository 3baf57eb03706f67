//! The state that all connections, ports and replicas of a node share, apart from the routes to its actors.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use super::budget::Memory;
use super::clients::Clients;
use super::probes::Probes;
use super::trust::Trust;
use crate::logic::ids::{NodeId, ShardId};

/// The shared state of a node. It outlives the restarts of the node's actors.
pub(crate) struct NodeContext {
    /// Whether the data of this node and of its peers is sound.
    pub(crate) trust: Trust,
    /// The round trips to the other nodes.
    pub(crate) probes: Probes,
    /// What each client uses.
    pub(crate) clients: Arc<Clients>,
    /// Whether the disk and the replicas work.
    #[cfg(feature = "server")]
    pub(crate) health: super::health::Evidence,
    /// Which stores accept no writes.
    #[cfg(feature = "server")]
    pub(crate) modes: super::modes::Modes,
    /// Checks and hashes the passwords of users.
    #[cfg(feature = "server")]
    pub(crate) passwords: super::passwords::Passwords,
    /// Whether clients may have certificates that would be accepted as node certificates, as in etcd's setups.
    pub(crate) shares_authority: AtomicBool,
    /// Whether a client without a certificate must be a user, because the etcd port would not serve it either.
    pub(crate) needs_user: AtomicBool,
    /// The budgets for the connections of clients. The assembly of the node sets them.
    pub(crate) memory: OnceLock<Arc<Memory>>,
    /// The configured `limits.max_txn_ops` of each data shard, for refusals that precede the KV server.
    pub(crate) max_txn_ops: OnceLock<BTreeMap<ShardId, u64>>,
    /// The addresses on which this node listens for other nodes.
    pub(crate) listening: OnceLock<Vec<String>>,
}

impl NodeContext {
    pub(crate) fn new(node: NodeId, trust: Trust) -> NodeContext {
        NodeContext {
            trust,
            probes: Probes::new(node),
            clients: Clients::new(),
            #[cfg(feature = "server")]
            health: Default::default(),
            #[cfg(feature = "server")]
            modes: Default::default(),
            #[cfg(feature = "server")]
            passwords: Default::default(),
            shares_authority: AtomicBool::new(false),
            needs_user: AtomicBool::new(false),
            memory: OnceLock::new(),
            max_txn_ops: OnceLock::new(),
            listening: OnceLock::new(),
        }
    }
}
