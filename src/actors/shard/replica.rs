//! What the three actors of a replica share.

use std::sync::Arc;

use actix_supervision::Port;

use super::log_space::LogSpace;
use super::observer::ObserverHandle;
use super::store_size::StoreSize;
use crate::actors::common::background::Background;
use crate::actors::common::clock::NodeClock;
use crate::logic::ids::ShardId;
use crate::messages::shard::{ApplierMessage, PeerMessage, ServerMessage};
use crate::net::server::context::NodeContext;
use crate::net::server::router::Router;
use crate::storage::{SnapshotStore, WalHandle};

/// What the actors of a replica share: ports to its actors, and the parts of the node that they use.
#[derive(Clone)]
pub struct Replica {
    /// The shard.
    pub shard: ShardId,
    /// The KV server.
    pub server: Port<ServerMessage>,
    /// The Raft peer.
    pub peer: Port<PeerMessage>,
    /// The applier.
    pub applier: Port<ApplierMessage>,
    /// Sends messages to the other members, and holds the cluster map with the placement.
    pub router: Arc<Router>,
    /// The time since the node started.
    pub clock: NodeClock,
    /// The write-ahead log of the node.
    pub wal: WalHandle,
    /// The snapshots of the node.
    pub snapshots: SnapshotStore,
    /// The thread that writes snapshots of this node's own state.
    pub snapshot_writer: Background,
    /// The thread for other blocking work, such as freeing large structures.
    pub background: Background,
    /// The free space in the log. As it runs out, writes are slowed down, and snapshots are written faster.
    pub log_space: Arc<LogSpace>,
    /// The size of the store.
    pub size: Arc<StoreSize>,
    /// The size of a snapshot chunk in bytes.
    pub chunk_bytes: usize,
    /// Stops the node because its data is damaged or cannot be read, for the given reason.
    pub stop_node: Arc<dyn Fn(String) + Send + Sync>,
    /// The observer, in simulations.
    pub observer: ObserverHandle,
}

impl Replica {
    /// Returns the state that the replica shares with the rest of its node.
    pub(crate) fn context(&self) -> &NodeContext {
        &self.router.context
    }
}

#[cfg(test)]
impl Replica {
    /// Creates the context of a replica whose actors do not run.
    pub(crate) fn of_test(shard: ShardId) -> Self {
        use crate::logic::ids::NodeId;
        use crate::net::handshake::Identity;
        use crate::storage::{LogOptions, LogWriter, SimDisk};

        let me = Identity {
            cluster: "test".to_owned(),
            node: NodeId(1),
            store: 1,
            shards: shard.0,
            level: crate::logic::features::NEWEST,
        };
        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(me.node) };
        let log = LogWriter::start(Arc::new(SimDisk::new(1)), options, Box::new(|_| {}));
        let (_, wal, _) = log.expect("an empty disk");
        let nobody = actix_supervision::ActorSlot::<tests::Nobody>::new("nobody");
        let thread = || Background::start("test").expect("a thread");
        Replica {
            shard,
            server: nobody.port(),
            peer: nobody.port(),
            applier: nobody.port(),
            router: Router::new(me, []),
            clock: NodeClock::start(),
            wal,
            snapshots: SnapshotStore::open(Arc::new(SimDisk::new(1)), None).expect("an empty disk"),
            snapshot_writer: thread(),
            background: thread(),
            log_space: Arc::default(),
            size: Arc::new(StoreSize::new(Arc::default())),
            chunk_bytes: 1 << 20,
            stop_node: Arc::new(|reason| panic!("{reason}")),
            observer: ObserverHandle::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use actix::{Actor, Context, Handler};

    use super::*;

    /// An actor that is never started.
    pub(super) struct Nobody;

    impl Actor for Nobody {
        type Context = Context<Self>;
    }

    impl Handler<ServerMessage> for Nobody {
        type Result = ();
        fn handle(&mut self, _: ServerMessage, _: &mut Self::Context) {}
    }

    impl Handler<PeerMessage> for Nobody {
        type Result = ();
        fn handle(&mut self, _: PeerMessage, _: &mut Self::Context) {}
    }

    impl Handler<ApplierMessage> for Nobody {
        type Result = ();
        fn handle(&mut self, _: ApplierMessage, _: &mut Self::Context) {}
    }
}
