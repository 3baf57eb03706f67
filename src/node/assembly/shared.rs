//! What the actors of a node share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use actix_supervision::{ActorSlot, Port, Registry};
use tokio::sync::mpsc::UnboundedSender;

use crate::actors::cluster::admin::PeerLinkFaults;
use crate::actors::cluster::host::Host;
use crate::actors::cluster::host_state::HostState;
use crate::actors::common::background::Background;
use crate::actors::common::clock::{NodeClock, WallClock};
use crate::actors::common::timings::Timings;
use crate::actors::shard::observer::ObserverHandle;
use crate::actors::shard::store_size::TotalLimit;
use crate::actors::shard::watch_server::WatchServerSpec;
use crate::logic::capacity::{Allowance, Stored};
use crate::logic::ids::NodeId;
use crate::messages::shard::FeedMessage;
use crate::net::etcd::EtcdMetrics;
use crate::net::server::budget::Memory;
use crate::net::server::context::NodeContext;
use crate::net::server::router::Router;
use crate::net::transport::Transport;
use crate::node::config::Config;
use crate::node::exit::Failure;
use crate::node::platform::disk::Storage;
use crate::node::platform::sizing::Sizing;
use crate::node::platform::threads::Threads;

/// What the actors of a node share.
pub(crate) struct Shared {
    pub node: NodeId,
    /// The address at which other nodes and clients reach this one.
    pub address: String,
    /// The configuration, with sizes that fit the resources of the machine.
    pub config: Config,
    pub threads: Threads,
    /// Errors that stop the node.
    pub fatal_errors: UnboundedSender<Failure>,
    pub registry: Arc<Registry>,
    pub router: Arc<Router>,
    pub host: ActorSlot<Host>,
    pub host_state: Arc<HostState>,
    pub transport: Arc<dyn Transport>,
    /// The faults that are injected into the links to other nodes.
    pub link_faults: PeerLinkFaults,
    pub storage: Storage,
    /// The thread for other work that may block, such as receiving snapshots and freeing memory. It never waits for
    /// `snapshot_writer`, which writes slowly to spare the disk.
    pub background: Background,
    pub snapshot_writer: Background,
    /// The thread that checks the disk, and writes the record of newer memberships.
    pub disk_watch: Background,
    pub sizing: Sizing,
    /// Returns how much a shard may use on this node.
    pub allowance: Arc<dyn Fn(Stored) -> Allowance + Send + Sync>,
    pub total_limit: TotalLimit,
    /// The bytes in the stores of all shards.
    pub stored: Arc<AtomicU64>,
    /// The same with their histories.
    pub resident: Arc<AtomicU64>,
    pub memory: Arc<Memory>,
    pub clock: NodeClock,
    pub wall_clock: WallClock,
    pub observer: ObserverHandle,
    pub timings: Timings,
    pub etcd_metrics: EtcdMetrics,
}

impl Shared {
    pub(crate) fn context(&self) -> &NodeContext {
        &self.router.context
    }

    /// Returns the settings of a watch server that has no clients other than subscribers, and no replica.
    pub(crate) fn watch_server(&self, applier: Port<FeedMessage>) -> WatchServerSpec {
        WatchServerSpec {
            clock: self.clock.clone(),
            background: self.background.clone(),
            memory: self.memory.clone(),
            applier,
            is_mirror: true,
            counts: Arc::default(),
            max_polls: 0,
        }
    }

    /// Stops the node with an error.
    pub(crate) fn fail(&self, code: u8, message: impl Into<String>) {
        // Only the first error counts. Nothing receives later ones.
        let _ = self.fatal_errors.send(Failure::new(code, message));
    }
}
