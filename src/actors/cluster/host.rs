//! The host creates and deletes the replicas of a node, and keeps its cluster map up to date.
//!
//! * It creates the cluster together with the other founders, which are the nodes of the initial configuration
//!   ([`crate::logic::founding`]).
//! * It adopts newer cluster maps from connected nodes, stores the newest on disk, and connects to new nodes.
//! * It creates a replica when a Raft message arrives for one that is newer than any that this node has had. It deletes
//!   a replica that was removed from its shard, but remembers the log position at which that replica was added (its
//!   *birth*), so that a delayed message does not create it again.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{AnyChild, ChildError, TreeRef};
use tokio::sync::oneshot;

use super::host_state::{HostState, Presence};
use crate::actors::common::background::Background;
use crate::actors::common::ticks::every;
use crate::logic::cluster::{ClusterMap, Groups, Member, system_shard};
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::logic::raft::entry::Incarnation;
pub use crate::messages::host::{HostStateChanged, UnknownReplicas};
use crate::messages::shard::ReplicaRemoved;
use crate::net::server::router::Router;
use crate::storage::{Batch, RecoveredShard, SnapshotStore, WalHandle};

/// How often the host checks for work.
const TICK: Duration = Duration::from_secs(1);

/// Writes the cluster map to disk. May block.
pub type SaveMap = Arc<dyn Fn(&ClusterMap) -> Result<(), String> + Send + Sync>;

/// The dependencies of a host.
#[derive(Clone)]
pub struct HostSpec {
    /// The initial replica groups.
    pub groups: Groups,
    /// Holds the newest known map, and the connections to other nodes.
    pub router: Arc<Router>,
    /// The replicas on this node.
    pub host_state: Arc<HostState>,
    /// The node's log.
    pub wal: WalHandle,
    /// The node's snapshots.
    pub snapshots: SnapshotStore,
    /// The thread that writes snapshots. Deletions use it too, so that they follow earlier writes.
    pub snapshot_writer: Background,
    /// The thread that writes the map.
    pub disk: Background,
    /// Writes the map.
    pub save: SaveMap,
    /// The supervisor of the replicas.
    pub replicas: TreeRef,
    /// Builds a replica with this initial state.
    pub assemble: Arc<dyn Fn(ShardId, RecoveredShard) -> AnyChild + Send + Sync>,
    /// The supervisor of the links.
    pub links: TreeRef,
    /// Builds the link to a node.
    pub link: Arc<dyn Fn(NodeId) -> AnyChild + Send + Sync>,
    /// Stops the node, for the given reason.
    pub stop_node: Arc<dyn Fn(ExitReason) + Send + Sync>,
}

/// Why the host stops its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// The node was removed from the cluster, and has no replicas left.
    Removed,
    /// The cluster has this number of shards, which differs from the configuration of this founder.
    ShardsDiffer(u32),
}

/// The host actor; see the module documentation.
pub struct Host {
    spec: HostSpec,
    /// Whether the first map is being written. No other map may be adopted in the meantime.
    is_joining: bool,
    /// The number of the newest map that is on disk or being written.
    saved: u64,
    /// The number of consecutive periodic checks at which a majority of the founders agreed.
    majority_checks: u32,
    /// The last note about the creation of the cluster, which is logged only when it changes.
    founding_note: Option<String>,
}

impl Host {
    /// Creates a host that continues the work of the previous one after a restart.
    pub fn new(spec: HostSpec) -> Self {
        let saved = spec.router.saved_map();
        Host { spec, is_joining: false, saved, majority_checks: 0, founding_note: None }
    }

    /// Tells the other founders which nodes this one is connected to, and creates the cluster once all of them are
    /// connected to the same nodes.
    fn bootstrap(&mut self, ctx: &mut Context<Self>) {
        let Some(founding) = self.spec.host_state.founding() else { return };
        if self.is_joining {
            return;
        }
        if !self.spec.host_state.may_found(&founding) && !mutant!(FoundsBesideCluster) {
            // Announce no digest, so that the other founders do not count this node towards their majority.
            return self.spec.router.announce_founders(0);
        }
        self.spec.router.announce_founders(founding.digest());
        // Wait two checks, so that the remaining founders can object: they may belong to an existing cluster.
        let majority = if self.majority_checks > 1 { founding.agreed_by_majority() } else { None };
        if let Some(stores) = founding.agreed().or(majority) {
            self.spec.router.adopt_catalog(founding.catalog().cloned().unwrap_or_default());
            let member = |(node, store)| {
                (node, Member { address: self.spec.router.address(node), store, removed: false })
            };
            let founders = stores.into_iter().map(member).collect();
            let me = self.spec.router.me();
            let groups = self.spec.groups.clone();
            let level = self.spec.router.wanted_level();
            let map = ClusterMap::initial(&me.cluster, me.shards, level, founders, groups);
            self.join(map, ctx);
        }
    }

    /// Logs why a majority of the founders does not create the cluster, whenever that changes.
    fn report_founding(&mut self) {
        let note = self.spec.host_state.stranger_note();
        if note != self.founding_note
            && let Some(note) = &note
        {
            tracing::warn!("this node {note}");
        }
        self.founding_note = note;
    }

    /// Joins the cluster with its first map. The map must be on disk before the node votes or acknowledges anything.
    fn join(&mut self, map: ClusterMap, ctx: &mut Context<Self>) {
        if map.shards != self.spec.router.me().shards {
            return (self.spec.stop_node)(ExitReason::ShardsDiffer(map.shards));
        }
        self.is_joining = true;
        let saved = self.save(map.clone());
        ctx.spawn(saved.into_actor(self).map(move |saved, host, ctx| {
            host.is_joining = false;
            match saved {
                Ok(()) => host.joined(map, ctx),
                Err(error) => {
                    tracing::error!(error, "cannot write the cluster map; will retry")
                }
            }
        }));
    }

    fn joined(&mut self, map: ClusterMap, ctx: &mut Context<Self>) {
        tracing::info!(number = map.number, nodes = map.members().count(), "joined the cluster");
        self.saved = map.number;
        self.spec.host_state.end_founding();
        self.spec.router.adopt(map.clone());
        for shard in map.all_shards() {
            if self.spec.host_state.presence(shard) != Presence::Awaited {
                continue;
            }
            if self.spec.router.catalog().is_first_voter(&map, shard, self.spec.router.me().node) {
                self.launch(shard, RecoveredShard::default())
            } else {
                self.spec.host_state.set(shard, Presence::Absent, Incarnation::default())
            }
        }
        self.reconcile(ctx);
    }

    fn launch(&self, shard: ShardId, state: RecoveredShard) {
        self.spec.host_state.set(shard, Presence::Here, state.incarnation);
        // If the replica fails to start, its supervisor restarts it or stops the node.
        self.spec.replicas.start_child((self.spec.assemble)(shard, state));
    }

    fn save(&self, map: ClusterMap) -> impl Future<Output = Result<(), String>> + use<> {
        let save = self.spec.save.clone();
        let router = self.spec.router.clone();
        let saved = self.spec.disk.ask(move || save(&map).inspect(|()| router.note_saved_map(map.number)));
        async move { saved.await.unwrap_or_else(|_| Err("the map thread has ended".to_owned())) }
    }

    /// Acts on the newest map: stores it, links to its nodes, and ends this node if it was removed.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        if let Some(map) = self.spec.host_state.take_received_map() {
            self.adopt(map, ctx);
        }
        let Some(map) = self.spec.router.map() else { return self.bootstrap(ctx) };
        if self.spec.router.context.trust.stop_if_replaced(&map) {
            return;
        }
        let connected = self.spec.router.connected();
        for node in self.spec.router.peers().into_iter().filter(|node| !connected.contains(node)) {
            // If the link exists already, nothing happens.
            self.spec.links.start_child((self.spec.link)(node));
        }
        if map.number > self.saved && !self.spec.router.catalog().is_awaited {
            let before = std::mem::replace(&mut self.saved, map.number);
            let saved = self.save(ClusterMap::clone(&map));
            ctx.spawn(saved.into_actor(self).map(move |saved, host, _| {
                if let Err(error) = saved {
                    tracing::warn!(error, "cannot write the cluster map; will retry");
                    host.saved = host.saved.min(before);
                }
            }));
        }
        let is_empty =
            self.spec.host_state.all().iter().all(|(_, (presence, _))| *presence == Presence::Absent);
        if self.is_removed() && is_empty {
            (self.spec.stop_node)(ExitReason::Removed);
        }
    }

    /// Reconciles whenever the router has a map newer than number `seen`. This must be prompt, because a change of
    /// rights waits until its map is on disk.
    fn follow_map(&mut self, seen: u64, ctx: &mut Context<Self>) {
        let router = self.spec.router.clone();
        let newer = async move { router.wait_until(|| router.map().filter(|map| map.number > seen)).await };
        ctx.spawn(newer.into_actor(self).map(|map, host, ctx| {
            host.reconcile(ctx);
            host.follow_map(map.number, ctx);
        }));
    }

    fn is_removed(&self) -> bool {
        self.spec.router.map().is_some_and(|map| map.is_removed(self.spec.router.me().node))
    }

    fn adopt(&mut self, map: ClusterMap, ctx: &mut Context<Self>) {
        let is_newer = self.spec.router.map().is_none_or(|known| known.number < map.number);
        if !is_newer || self.spec.router.context.trust.stop_if_replaced(&map) {
            return;
        }
        if self.spec.router.map().is_some() {
            self.spec.router.adopt(map);
        } else if !self.is_joining && map.nodes.contains_key(&self.spec.router.me().node) {
            // A node that was added to the configuration may get a map from another such node before it is admitted.
            // The sender checked the identity of this node's data directory before it accepted the connection.
            self.join(map, ctx);
        }
    }

    /// Creates an empty replica.
    fn create(&mut self, shard: ShardId, birth: LogPosition, ctx: &mut Context<Self>) {
        let incarnation = Incarnation { birth, removed: false };
        let before = self.spec.host_state.get(shard).1;
        self.spec.host_state.set(shard, Presence::Creating, before);
        let made = replace(self.spec.wal.clone(), shard, incarnation);
        ctx.spawn(made.into_actor(self).map(move |made, host, _| match made {
            Ok(()) => {
                tracing::info!(%shard, %birth, "replica created");
                host.launch(shard, RecoveredShard { incarnation, ..RecoveredShard::default() });
            }
            Err(error) => {
                // The leader keeps sending messages, so this is retried.
                tracing::warn!(%shard, error, "cannot create a replica");
                host.spec.host_state.set(shard, Presence::Absent, before);
            }
        }));
    }

    /// Deletes a replica that was removed from its shard.
    fn delete(&mut self, shard: ShardId, birth: LogPosition, ctx: &mut Context<Self>) {
        let incarnation = Incarnation { birth, removed: true };
        self.spec.host_state.set(shard, Presence::Deleting, incarnation);
        if shard == system_shard(self.spec.router.me().shards) {
            // The log of the system shard will not be applied any further, so stop waiting for its replay.
            self.spec.router.set_replaying(false);
        }
        let spec = self.spec.clone();
        let gone = async move {
            let stopped = spec.replicas.stop_child(replica_name(shard)).await;
            if stopped == Err(ChildError::SupervisorGone) {
                return Err("the node is stopping".to_owned());
            }
            spec.router.context.trust.publish_log(shard, None);
            replace(spec.wal, shard, incarnation).await?;
            let forgotten = spec.snapshot_writer.ask(move || spec.snapshots.forget(shard));
            forgotten.await.map_err(|_| "the snapshot thread has ended")?.map_err(|error| error.to_string())
        };
        ctx.spawn(gone.into_actor(self).map(move |gone, host, ctx| match gone {
            Ok(()) => {
                tracing::info!(%shard, %birth, "replica deleted: it was removed from its shard");
                host.spec.host_state.set(shard, Presence::Absent, incarnation);
                host.reconcile(ctx);
            }
            // This node was removed. The operator may have deleted the directory already, and the node deletes all of
            // it on exit anyway.
            Err(_) if host.is_removed() => {
                host.spec.host_state.set(shard, Presence::Absent, incarnation);
                host.reconcile(ctx);
            }
            Err(error) => {
                tracing::warn!(%shard, error, "cannot delete a replica; will retry");
                ctx.run_later(TICK, move |host, ctx| host.delete(shard, birth, ctx));
            }
        }));
    }
}

/// Returns the name of a replica in the supervision tree.
pub fn replica_name(shard: ShardId) -> String {
    match shard {
        ShardId::SYSTEM => "shard-system".to_owned(),
        ShardId(number) => format!("shard-{number}"),
    }
}

/// Deletes a shard's log, and stores the incarnation of the new replica. This must not wait for the thread that writes
/// snapshots: a leader adds a replica again if it does not answer soon.
async fn replace(wal: WalHandle, shard: ShardId, incarnation: Incarnation) -> Result<(), String> {
    const STOPPED: &str = "the log has stopped";
    let (reply, found) = oneshot::channel();
    // The log executes the reload after all pending writes of the previous replica.
    wal.reload(shard, Box::new(move |found| drop(reply.send(found))));
    let found = found.await.map_err(|_| STOPPED)?.map_err(|error| error.to_string())?;
    if found.incarnation != incarnation {
        let (reply, written) = oneshot::channel();
        let batch = Batch { incarnation: Some(incarnation), ..Batch::new(shard) };
        wal.submit(batch, Box::new(move |written| drop(reply.send(written))));
        written.await.map_err(|_| STOPPED)?.map_err(|error| error.to_string())?;
    }
    Ok(())
}

impl Actor for Host {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // The previous host may have ended during one of these operations.
        for (shard, (presence, incarnation)) in self.spec.host_state.all() {
            match presence {
                Presence::Deleting => self.delete(shard, incarnation.birth, ctx),
                Presence::Creating => self.spec.host_state.set(shard, Presence::Absent, incarnation),
                Presence::Awaited | Presence::Here | Presence::Absent => {}
            }
        }
        self.reconcile(ctx);
        if !mutant!(ServesBeforeReplay) {
            self.follow_map(self.saved, ctx);
        }
        every(ctx, TICK, |host, ctx| {
            let majority = host.spec.host_state.founding().and_then(|founding| founding.agreed_by_majority());
            host.majority_checks = majority.map_or(0, |_| host.majority_checks + 1);
            host.report_founding();
            host.reconcile(ctx);
        });
    }
}

impl Handler<HostStateChanged> for Host {
    type Result = ();

    fn handle(&mut self, _: HostStateChanged, ctx: &mut Self::Context) {
        self.reconcile(ctx);
    }
}

impl Handler<UnknownReplicas> for Host {
    type Result = ();

    fn handle(&mut self, UnknownReplicas(envelopes): UnknownReplicas, ctx: &mut Self::Context) {
        for envelope in envelopes {
            let shard = envelope.shard;
            let birth = envelope.births.to;
            let (presence, last) = self.spec.host_state.get(shard);
            // A reply creates no replica: it is addressed to a replica that once existed, perhaps in a data directory
            // that this node has lost.
            if presence == Presence::Absent && birth.is_later_than(last.birth) && !envelope.body.is_reply() {
                self.create(shard, birth, ctx);
            }
        }
    }
}

impl Handler<ReplicaRemoved> for Host {
    type Result = ();

    fn handle(&mut self, removed: ReplicaRemoved, ctx: &mut Self::Context) {
        let (presence, now) = self.spec.host_state.get(removed.shard);
        if presence == Presence::Here && now.birth == removed.birth {
            self.delete(removed.shard, removed.birth, ctx);
        }
    }
}
