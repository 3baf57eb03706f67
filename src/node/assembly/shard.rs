//! Assembles the actors of one shard: applier, Raft peer, KV server and watch server under one supervisor.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Place, Strategy, Tree};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::shared::Shared;
use crate::actors::cluster::admin::ShardPorts;
use crate::actors::cluster::host::replica_name;
use crate::actors::cluster::host_state::Presence;
use crate::actors::common::caller::Incoming;
use crate::actors::shard::applier::Applier;
use crate::actors::shard::kv_server::{BatchGroup, KvServer, KvSpec};
use crate::actors::shard::log_space::LogSpace;
use crate::actors::shard::observer::Observation;
use crate::actors::shard::raft_peer::{RaftPeer, RaftPeerSpec};
use crate::actors::shard::replica::Replica;
use crate::actors::shard::restore::{RestoreError, restore};
use crate::actors::shard::snapshot_schedule::Schedule;
use crate::actors::shard::snapshots::SnapshotIo;
use crate::actors::shard::store_size::StoreSize;
use crate::actors::shard::watch_server::{WatchServer, WatchServerSpec};
use crate::logic::capacity::BUSY_SHARDS;
use crate::logic::cluster::system_shard;
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::logic::leadership::Policy;
use crate::logic::raft::entry::Incarnation;
use crate::logic::raft::lineage::Lineage;
use crate::logic::raft::membership::Membership;
use crate::logic::raft::message::Envelope;
use crate::logic::raft::{self, Raft};
use crate::messages::client::ServerError;
use crate::messages::host::UnknownReplicas;
use crate::messages::reads::CurrentWitness;
use crate::messages::shard::{PeerMessage, ShardState};
use crate::net::server::router::{Ask, Router, Service};
use crate::node::config::settings;
use crate::node::exit::DAMAGED;
use crate::storage::{REPLACE_NODE, RecoveredShard};

/// The delay before a shard retries to write to a full disk. It retries until there is space. The supervisor does not
/// count this as a failure, because the Raft peer stops by itself.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of pending client requests of a shard on one node: 64 connections with 1024 unanswered requests
/// each.
const MAX_PENDING_REQUESTS: usize = 64 * 1024;

/// The maximum size of these requests: from one to 16 of the largest transactions, depending on the memory.
const PENDING_BYTES: RangeInclusive<usize> = 16 << 20..=256 << 20;

/// A shard on this node. It is known to the router and has slots for its actors whether or not this node has a replica.
pub(crate) struct Shard {
    shared: Arc<Shared>,
    config: raft::Config,
    place: Place,
    batch_group: BatchGroup,
    pub applier: ActorSlot<Applier>,
    pub peer: ActorSlot<RaftPeer>,
    pub server: ActorSlot<KvServer>,
    pub watches: ActorSlot<WatchServer>,
    log_space: Arc<LogSpace>,
}

impl Shard {
    /// Registers a shard with the router. `place` is the thread of its actors, which it shares with `batch_group`.
    pub(super) fn new(
        shared: &Arc<Shared>,
        shard: ShardId,
        place: Place,
        batch_group: BatchGroup,
        seed: u64,
    ) -> Shard {
        let shard = Shard {
            shared: shared.clone(),
            config: settings::raft(&shared.config, shard, shared.node, seed),
            place,
            batch_group,
            applier: ActorSlot::vacant(format!("{shard}/applier")),
            peer: ActorSlot::vacant(format!("{shard}/raft")),
            server: ActorSlot::vacant(format!("{shard}/kv")),
            watches: ActorSlot::vacant(format!("{shard}/watch/server")),
            log_space: Arc::default(),
        };
        shard.batch_group.add(shard.config.shard, shard.server.port());
        shard.register();
        shard
    }

    pub(super) fn ports(&self) -> ShardPorts {
        let peer = self.peer.port();
        let applier = self.applier.port();
        let transfer = self.peer.port();
        let freeze = self.applier.port();
        ShardPorts { shard: self.config.shard, peer, applier, transfer, freeze }
    }

    /// Registers the actors with the router. `Incoming` itself answers any request that does not reach its actor.
    fn register(&self) {
        let shard = self.config.shard;
        let incoming = self.server.port();
        let raft_port = self.peer.port();
        let unknown_replicas = self.shared.host.port();
        // The router owns this function, so a strong reference would keep it alive after the node has stopped.
        let router = Arc::downgrade(&self.shared.router);
        let host = self.shared.host_state.clone();
        let deliver_asks = move |asks: Vec<Ask>| {
            let router = router.upgrade();
            let is_outdated = router.as_ref().is_some_and(|router| router.context.trust.is_outdated(shard));
            if host.presence(shard) == Presence::Here && !is_outdated {
                let _ = incoming.tell(Incoming(asks.into()));
                return;
            }
            let elsewhere = router.and_then(|router| other_replica(&router, shard));
            asks.iter().for_each(|ask| ask.refuse(ServerError::NotLeader { leader: elsewhere }));
        };
        self.shared.router.register(Service::Kv(shard), Arc::new(deliver_asks));
        let host = self.shared.host_state.clone();
        let deliver_raft = move |envelopes: Vec<Envelope>| {
            let _ = match host.presence(shard) {
                Presence::Here => raft_port.tell(PeerMessage::Envelopes(envelopes)),
                _ => unknown_replicas.tell(UnknownReplicas(envelopes)),
            };
        };
        self.shared.router.register_raft(shard, Arc::new(deliver_raft));
    }

    /// Assembles a replica. `recovered` is its state in the log.
    pub(super) fn replica(self: &Arc<Self>, recovered: RecoveredShard) -> Tree {
        let shared = self.shared.clone();
        let replica = Replica {
            shard: self.config.shard,
            server: self.server.port(),
            peer: self.peer.port(),
            applier: self.applier.port(),
            router: shared.router.clone(),
            clock: shared.clock.clone(),
            wal: shared.storage.wal.clone(),
            snapshots: shared.storage.snapshots.clone(),
            snapshot_writer: shared.snapshot_writer.clone(),
            background: shared.background.clone(),
            log_space: self.log_space.clone(),
            size: Arc::new(StoreSize::new(shared.stored.clone())),
            chunk_bytes: settings::snapshot_chunk_bytes(&shared.config),
            observer: shared.observer.clone(),
            stop_node: Arc::new(move |reason| shared.fail(DAMAGED, reason)),
        };
        let factory = Arc::new(Factory {
            shard: self.clone(),
            replica,
            state: Mutex::new(Some(recovered)),
            lineage: Mutex::default(),
            witness: CurrentWitness::default(),
        });
        Tree::new(replica_name(self.config.shard))
            .strategy(Strategy::OneForAll)
            .policy(settings::restart_policy(&self.shared.config))
            .place(self.place.clone())
            .child(self.applier_child(factory.clone()))
            .child(self.peer_child(factory.clone()))
            .child(self.server_child(factory.replica.clone(), factory.witness.clone()))
            .child(self.watch_child())
    }

    /// The watch server has a supervisor of its own, which never gives up. So it restarts with the other actors of the
    /// replica, but they do not restart with it.
    fn watch_child(&self) -> Tree {
        let spec = WatchServerSpec {
            is_mirror: false,
            counts: self.shared.host_state.watches(self.config.shard),
            max_polls: MAX_PENDING_REQUESTS,
            ..self.shared.watch_server(self.applier.port())
        };
        let server = Child::new("server", move |context| WatchServer::new(spec.clone(), context.generation));
        Tree::new("watch")
            .policy(settings::restart_policy(&self.shared.config))
            .child(server.slot(&self.watches).unlimited_restarts())
    }

    fn applier_child(&self, factory: Arc<Factory>) -> Child<Applier> {
        let timeout = settings::applier_timeout(&self.shared.config);
        Child::prepared("applier", move |_| factory.clone().applier())
            .start_timeout(timeout)
            .hang_timeout(timeout)
            .slot(&self.applier)
    }

    fn peer_child(&self, factory: Arc<Factory>) -> Child<RaftPeer> {
        let Replica { snapshots, background, peer, .. } = factory.replica.clone();
        let spec = RaftPeerSpec {
            removed: self.shared.host.port(),
            snapshots: SnapshotIo::new(snapshots, background, peer),
            allowance: self.shared.allowance.clone(),
            led: Arc::default(),
        };
        Child::fallible("raft", move |context| factory.peer(spec.clone(), context.generation))
            .slot(&self.peer)
    }

    fn server_child(&self, replica: Replica, witness: CurrentWitness) -> Child<KvServer> {
        let config = &self.shared.config;
        let memory =
            self.shared.memory.requests.limit() / u64::from(config.cluster.shards).min(BUSY_SHARDS) as usize;
        // Changes of the cluster must not wait for the writes of clients.
        let shares_batches = config.cluster.shards > 1 && replica.shard != ShardId::SYSTEM;
        let limits = settings::limits_of_shard(config, replica.shard);
        let spec = KvSpec {
            sharding: Sharding::new(config.cluster.shards),
            history_share: settings::history_sharers(config, replica.shard)
                .map(|shards| (limits.history_bytes, shards)),
            limits,
            max_pending_requests: MAX_PENDING_REQUESTS,
            max_pending_bytes: memory.clamp(*PENDING_BYTES.start(), *PENDING_BYTES.end()),
            // The log adds a small overhead to each entry.
            max_uncommitted_bytes: self.config.max_uncommitted_bytes / 4 * 3,
            timings: self.shared.timings.clone(),
            watches: self.watches.port(),
            watch_counts: self.shared.host_state.watches(replica.shard),
            scans: self.applier.port(),
            decoded: self.applier.port(),
            commits: self.peer.port(),
            witnessed: self.peer.port(),
            witness,
            txn_status: self.shared.host_state.transactions(replica.shard),
            max_reply_bytes: config.net.queue_bytes / 2,
            starts_closed: config.restore.start_closed && replica.shard != ShardId::SYSTEM,
            batch_group: if shares_batches { self.batch_group.clone() } else { BatchGroup::default() },
            wall_clock: self.shared.wall_clock.clone(),
            numbers_terms: crate::node::etcd::has_port(config, replica.shard),
            total_limit: self.shared.total_limit.clone(),
            resident: self.shared.resident.clone(),
            compaction: settings::compaction(config, replica.shard),
            kept_deletions: self.shared.host_state.kept_deletions(replica.shard),
        };
        let build = move |_: &_| KvServer::new(replica.clone(), spec.clone());
        Child::new("kv", build).slot(&self.server)
    }
}

/// Builds the applier and the Raft peer of a replica at each of its starts.
struct Factory {
    shard: Arc<Shard>,
    replica: Replica,
    /// The state on disk, read once per start. The applier starts first and takes the snapshot; the Raft peer starts
    /// next and takes the log.
    state: Mutex<Option<RecoveredShard>>,
    /// The lineage of that snapshot.
    lineage: Mutex<Lineage>,
    witness: CurrentWitness,
}

impl Factory {
    /// Returns the state on disk. The first start uses the result of opening the log. Later starts read it again,
    /// after all writes of the previous incarnation.
    async fn read(&self) -> Result<RecoveredShard, String> {
        if let Some(state) = self.state.lock().take() {
            return Ok(state);
        }
        if self.replica.wal.is_full() {
            // An immediate start would only fail again. Other nodes lead in the meantime.
            tokio::time::sleep(FULL_DISK_RETRY_DELAY).await;
        }
        let (reply, answer) = oneshot::channel();
        let done = move |result| drop(reply.send(result));
        self.replica.wal.reload(self.replica.shard, Box::new(done));
        let state = answer.await.map_err(|_| "the log has stopped".to_owned())?;
        state.map_err(|error| error.to_string())
    }

    async fn applier(self: Arc<Self>) -> Result<Applier, String> {
        let Shard { shared, server, watches, .. } = &*self.shard;
        let state = self.read().await?;
        let restored = restore_newest(&self.replica, &state).await?;
        let last = state.last().index;
        *self.state.lock() = Some(state);
        *self.lineage.lock() = restored.restored_lineage();
        let applier = Applier::new(self.replica.clone(), restored)
            .with_watches(watches.port(), StoreSize::new(shared.resident.clone()))
            .with_transactions(server.port());
        let has_map = self.replica.shard == system_shard(shared.config.cluster.shards);
        Ok(if has_map { applier.following_map(last) } else { applier })
    }

    fn peer(&self, spec: RaftPeerSpec, generation: u64) -> Result<RaftPeer, String> {
        let Shard { shared, config, .. } = &*self.shard;
        let state = self.state.lock().take().ok_or("the applier has not read the log yet")?;
        // Of the log's size limit, a quarter is for entries before the snapshot, which slow followers need, a quarter
        // for entries until the next snapshot starts, and half for entries that arrive while it is written.
        let at_most = (config.max_log_bytes / 4) as u64;
        let wanted = shared.config.storage.snapshot_after_log_bytes;
        // The applier has set the size when it started.
        let state_bytes = self.replica.size.with_history();
        let schedule =
            Schedule::new(config.shard, wanted, at_most, state_bytes, self.replica.wal.entry_bytes());
        let config = raft::Config {
            birth: state.incarnation.birth,
            // Each incarnation has its own sequence of election timeouts.
            seed: config.seed ^ generation.rotate_left(32),
            keep_bytes: usize::try_from(schedule.worth()).unwrap_or(usize::MAX),
            ..config.clone()
        };

        let RecoveredShard { incarnation, hard_state, snapshot, commit, compacted: _, entries, unread } =
            state;
        let last = snapshot.as_ref().map_or(0, |mark| mark.meta.last.index);
        let me = config.id;
        let restored = raft::Restored {
            hard_state,
            snapshot: snapshot.as_ref().map(|mark| mark.meta.clone()),
            entries,
            unread,
            commit,
            applied: last,
            bootstrap: bootstrap(&self.replica, incarnation),
            led: Some(spec.led.load(Ordering::Relaxed)).filter(|term| *term > 0),
        };
        self.replica.observer.observe(config.shard, || Observation::PeerStarts {
            generation,
            birth: config.birth,
            restored: &restored,
        });
        let mut core = Raft::new(config, restored).map_err(|error| error.to_string())?;
        core.inherit_lineage(self.lineage.lock().clone());
        let policy = Policy::new(self.replica.shard, shared.config.leaders.hand_over_when_slow);
        let mut peer =
            RaftPeer::new(self.replica.clone(), spec, generation, core, snapshot, schedule, policy);
        if hard_state.vote == Some(me) {
            // This node was the leader or a candidate before it stopped. It may campaign immediately: the pre-vote
            // makes this harmless if there is another leader, and the core respects the leases of others.
            peer.campaign();
        }
        Ok(peer.with_server(self.shard.server.port(), self.witness.clone()))
    }
}

/// Returns the node to which this one redirects the clients of a shard while it has no replica.
fn other_replica(router: &Router, shard: ShardId) -> Option<NodeId> {
    let map = router.map()?;
    let me = router.me().node;
    // If this node is about to get a replica, redirect to nodes that had one before: other new nodes may not have it
    // yet either.
    let nodes: Vec<NodeId> = if map.replicas(shard).any(|node| node == me) {
        map.replicas_before(shard).filter(|node| *node != me).collect()
    } else {
        map.replicas(shard).collect()
    };
    let is_up = |node: &&NodeId| router.outbound(**node).is_some_and(|link| link.is_connected());
    nodes.iter().find(is_up).or(nodes.first()).copied()
}

/// Returns the initial membership of a replica: the founders if it is one of them, else empty.
fn bootstrap(replica: &Replica, incarnation: Incarnation) -> Membership {
    match replica.router.map() {
        Some(map) if incarnation.birth == LogPosition::default() => {
            Membership::of_voters(map.first_voters(replica.shard))
        }
        _ => Membership::default(),
    }
}

/// Reads the newest snapshot on a thread that may block.
///
/// If the snapshot is damaged or missing, the node stops with an error instead of retrying forever.
async fn restore_newest(replica: &Replica, state: &RecoveredShard) -> Result<ShardState, String> {
    let shard = replica.shard;
    let store = replica.snapshots.clone();
    let mark = state.snapshot.clone();
    let bootstrap = bootstrap(replica, state.incarnation);
    let is_new = mark.is_none();
    let read = move || restore(shard, &store, mark.as_ref(), bootstrap);
    // A new replica must not wait until the thread has read large snapshots of other shards.
    let answer = if is_new { Ok(read()) } else { replica.background.ask(read).await };
    let restored = answer.map_err(|_| "reading the snapshot was interrupted".to_owned())?;
    restored.map_err(|error| {
        if let Some(what) = permanent_error(shard, &error) {
            (replica.stop_node)(what);
        }
        error.to_string()
    })
}

/// Returns the message for an error that a retry cannot fix.
fn permanent_error(shard: ShardId, error: &RestoreError) -> Option<String> {
    match error {
        RestoreError::Damaged(what) => Some(what.clone()),
        // The snapshot cannot have been replaced by a newer one, because none is taken or received during a restore.
        RestoreError::Gone(file) => Some(format!(
            "the snapshot {file} is missing. According to the log it is the newest of {shard}, so this replica cannot \
             start without it. Restore the file; if it is lost: {REPLACE_NODE}"
        )),
        RestoreError::Failed(_) => None,
    }
}
