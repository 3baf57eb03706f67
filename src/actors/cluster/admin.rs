//! The admin actor of a node: reports the node's status, transfers leadership and injects faults.

mod archives;
mod clients;
mod copies;
mod disk_use;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Port, Registry};
use futures_util::FutureExt;
use futures_util::future::join_all;

pub(crate) use clients::ClientReports;
use copies::Copies;
pub use disk_use::DiskUse;

use super::host_state::{HostState, Presence};
use crate::actors::common::caller::{AdminResult, Caller, Incoming, Kind};
use crate::actors::common::clock::{NodeClock, WallClock};
use crate::actors::common::ticks::every;
use crate::actors::common::timings::Timings;
use crate::actors::shard::store_size::TotalLimit;
use crate::logic::access::{Principal, Rights};
use crate::logic::capacity::Capacity;
use crate::logic::features::Level;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::{Limits, Sharding};
use crate::messages::admin::{
    ARCHIVE_KEYS, ActorStatus, AdminReply, AdminRequest, Chaos, NodeStatus, ReplicaRole, ShardStatus,
};
use crate::messages::client::{RequestBody, ServerError};
use crate::messages::shard::{Freeze, ObserveApplier, ObservePeer, PeerMessage, ReplicaStatus};
use crate::net::faults::LinkFaults;
use crate::net::server::router::{Ask, Router};
use crate::storage::DiskFaults;

/// How long to wait for an actor's status. After a timeout, the report omits what that actor would have supplied.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The ports of a shard's actors.
#[derive(Clone)]
pub struct ShardPorts {
    /// The shard.
    pub shard: ShardId,
    /// Asks the Raft peer for its status.
    pub peer: Port<ObservePeer>,
    /// Asks the applier for its status.
    pub applier: Port<ObserveApplier>,
    /// Asks the Raft peer to transfer leadership.
    pub transfer: Port<PeerMessage>,
    /// Asks the applier for a copy of the store.
    pub freeze: Port<Freeze>,
}

/// The injected faults of the link to each peer. Peers are added as they join.
pub type PeerLinkFaults = Arc<Mutex<BTreeMap<NodeId, Arc<LinkFaults>>>>;

/// The controls for fault injection.
#[derive(Clone)]
pub struct ChaosTools {
    /// The links to the peers.
    pub links: PeerLinkFaults,
    /// The disk under the log.
    pub disk: DiskFaults,
}

/// The dependencies of an admin actor.
#[derive(Clone)]
pub struct AdminSpec {
    /// The node.
    pub node: NodeId,
    /// The highest feature level that the node's binary supports.
    pub level: Level,
    /// Time since the node started.
    pub clock: NodeClock,
    /// The supervision tree.
    pub registry: Arc<Registry>,
    /// Name of the tree's root.
    pub root: String,
    /// The shards.
    pub shards: Vec<ShardPorts>,
    /// The replicas on this node.
    pub host_state: Arc<HostState>,
    /// Measures the size of the data directory.
    pub disk_use: DiskUse,
    /// Returns the memory used by the process, in bytes.
    pub memory_used: fn() -> u64,
    /// Warnings for the operator.
    pub notes: Vec<String>,
    /// The controls for fault injection; `None` if the configuration does not allow it.
    pub chaos: Option<ChaosTools>,
}

/// The limits on the data that the stores of this node accept.
#[derive(Clone)]
pub(crate) struct Capacities {
    pub(crate) total: TotalLimit,
    /// The configured limits of each shard.
    pub(crate) limits: Arc<BTreeMap<ShardId, Limits>>,
}

impl Capacities {
    fn of(&self, shard: ShardId) -> Option<Capacity> {
        let Limits { max_store_bytes, max_key_bytes, max_value_bytes, max_leases, .. } =
            *self.limits.get(&shard)?;
        Some(Capacity { total: (self.total)(), max_store_bytes, max_key_bytes, max_value_bytes, max_leases })
    }
}

/// The admin actor of a node. Its only state is the store copies that backups read, which are lost on a restart.
pub struct Admin {
    spec: AdminSpec,
    copies: Copies,
    timings: Timings,
    /// The names of the node's etcd ports, by shard.
    etcd_ports: BTreeMap<ShardId, String>,
    capacities: Option<Capacities>,
    clients: Option<ClientReports>,
    router: Option<Arc<Router>>,
    wall_clock: Option<WallClock>,
}

impl Admin {
    /// Creates an admin actor.
    pub fn new(spec: AdminSpec) -> Self {
        Admin {
            spec,
            copies: Copies::new(true),
            timings: Timings::default(),
            etcd_ports: BTreeMap::new(),
            capacities: None,
            clients: None,
            router: None,
            wall_clock: None,
        }
    }

    /// Sets further sources of the actor's reports: latencies, names of the etcd ports, capacities and client usage.
    pub(crate) fn reporting(
        self,
        timings: Timings,
        etcd_ports: BTreeMap<ShardId, String>,
        capacities: Capacities,
        clients: ClientReports,
    ) -> Self {
        let router = Some(clients.router.clone());
        let copies = Copies::new(clients.background.has_thread());
        Admin {
            copies,
            timings,
            etcd_ports,
            capacities: Some(capacities),
            clients: Some(clients),
            router,
            ..self
        }
    }

    /// Sets the clock by which the age of archives is measured.
    pub(crate) fn with_wall_clock(self, wall_clock: WallClock) -> Self {
        Admin { wall_clock: Some(wall_clock), ..self }
    }

    fn handle_request(&self, ask: Ask, ctx: &mut Context<Self>) {
        let ports = self.spec.shards.iter().find(|ports| ports.shard == ask.request.shard).cloned();
        // If a command's `Caller` is dropped, the client must learn that the command may have taken effect. A query can
        // simply be retried.
        let kind = match &ask.request.body {
            RequestBody::Admin(AdminRequest::TransferLeader { .. } | AdminRequest::Chaos(_)) => {
                Kind::Stateless
            }
            _ => Kind::Read,
        };
        let caller = Caller::new(ask.reply, ask.request.id, kind);
        let RequestBody::Admin(request) = ask.request.body else {
            return caller.answer(Err(ServerError::Invalid("not an admin request".into())));
        };
        let answer = match request {
            AdminRequest::Status => {
                let mut spec = self.spec.clone();
                spec.notes.extend(self.router.as_deref().and_then(level_note));
                let map = self.router.as_deref().and_then(Router::map);
                let of_archives = map.map(|map| Sharding::new(map.shards).shard_of(ARCHIVE_KEYS.as_bytes()));
                let archives = of_archives.zip(self.wall_clock.clone());
                let user = caller.user().map(|_| {
                    (self.router.as_deref().map(Router::rights).unwrap_or_default(), caller.principal())
                });
                status(spec, self.etcd_ports.clone(), self.capacities.clone(), archives, user).boxed_local()
            }
            AdminRequest::Replicas { shards } => replicas(self.spec.clone(), shards).boxed_local(),
            AdminRequest::TransferLeader { to } => transfer(ports, self.spec.node, to).boxed_local(),
            AdminRequest::Backup { copy, revision, range } => {
                self.copies.clone().read(ports, copy, revision, move |store| store.range(range)).boxed_local()
            }
            AdminRequest::BackupLeases { copy, revision, after } => {
                let copies = self.copies.clone();
                copies.read(ports, copy, revision, move |store| store.leases_after(after)).boxed_local()
            }
            AdminRequest::HoldCopies { copy, shards } => {
                let revisions: BTreeMap<_, _> = shards.into_iter().collect();
                let wanted = self.spec.shards.iter().filter_map(|ports| {
                    Some((ports.shard, (ports.freeze.clone(), *revisions.get(&ports.shard)?)))
                });
                self.copies.clone().hold(copy, wanted.collect()).boxed_local()
            }
            AdminRequest::Clients if let Some(clients) = self.clients.clone() => clients.top().boxed_local(),
            AdminRequest::Tree => return caller.answer_admin(self.tree()),
            AdminRequest::Latencies => {
                return caller.answer_admin(Ok(AdminReply::Latencies(self.timings.latencies())));
            }
            AdminRequest::Chaos(chaos) => return caller.answer_admin(self.chaos(chaos)),
            AdminRequest::Cluster
            | AdminRequest::ClusterAt { .. }
            | AdminRequest::ChangeCluster(_)
            | AdminRequest::Roster { .. }
            | AdminRequest::Integrity
            | AdminRequest::Usage
            | AdminRequest::Clients
            | AdminRequest::AwaitMap { .. }
            | AdminRequest::ChangeCatalog { .. } => {
                return caller.answer(Err(ServerError::Invalid("not for the admin actor".into())));
            }
        };
        ctx.spawn(async move { caller.answer_admin(answer.await) }.into_actor(self));
    }

    fn tree(&self) -> AdminResult {
        let tree = self.spec.registry.status(&self.spec.root);
        let tree = tree.ok_or_else(|| ServerError::Invalid("the node is shutting down".into()))?;
        Ok(AdminReply::Tree(ActorStatus::of(tree)))
    }

    fn chaos(&self, chaos: Chaos) -> AdminResult {
        let tools = self.spec.chaos.as_ref().ok_or_else(|| {
            ServerError::Invalid("fault injection is off: set `[chaos] enabled = true` and restart".into())
        })?;
        tracing::warn!(?chaos, "fault injected");
        let registry = &self.spec.registry;
        match chaos {
            Chaos::Panic { actor } => {
                let path = self.pick(actor)?;
                registry.crash(&path, "injected panic").map_err(no_such_actor)?;
            }
            Chaos::Hang { actor, ms } => {
                let path = self.pick(actor)?;
                registry.block(&path, Duration::from_millis(ms)).map_err(no_such_actor)?;
            }
            Chaos::LinkDelay { peer, ms } => link(tools, peer)?.set_delay_ms(ms),
            Chaos::LinkDrop { peer, permille } => link(tools, peer)?.set_drop_permille(permille),
            Chaos::DiskDelay { ms } => tools.disk.delay_writes(Duration::from_millis(ms)),
            Chaos::DiskHang { ms } => tools.disk.hang_once(Duration::from_millis(ms)),
            Chaos::DiskFail => tools.disk.fail_next_sync(),
            Chaos::DiskFull { after_bytes } => tools.disk.limit_space(after_bytes),
        }
        Ok(AdminReply::Done)
    }

    /// Returns the path itself, or the path of a random actor for `*`.
    fn pick(&self, actor: String) -> Result<String, ServerError> {
        if actor != "*" {
            return Ok(actor);
        }
        let actors = self.spec.registry.actors();
        let picked = fastrand::choice(actors.iter()).cloned();
        picked.ok_or_else(|| ServerError::Invalid("no actor is running".into()))
    }
}

async fn transfer(ports: Option<ShardPorts>, me: NodeId, to: Option<NodeId>) -> AdminResult {
    let ports = ports.ok_or(ServerError::NoSuchShard)?;
    let peer = ports.peer.ask(ObservePeer, TIMEOUT).await;
    let peer = peer.map_err(|_| ServerError::NotLeader { leader: None })?;
    if !peer.status.is_leader() {
        return Err(ServerError::NotLeader { leader: peer.status.leader });
    }
    if to != Some(me) {
        check_successor(&peer, me, to)?;
        let sent = ports.transfer.tell(PeerMessage::TransferLeader { to });
        sent.map_err(|_| ServerError::NotLeader { leader: None })?;
    }
    Ok(AdminReply::Done)
}

/// Checks that `to`, or any other voter, can take over from the leader `me`. A transfer that cannot succeed would block
/// writes until it times out.
fn check_successor(leader: &ReplicaStatus, me: NodeId, to: Option<NodeId>) -> Result<(), ServerError> {
    let voters = &leader.membership.voters;
    let shard = leader.status.shard.0;
    let answers = |node: &NodeId| *node != me && !leader.status.unreachable.contains(node);
    let reason = match to {
        Some(to) if !voters.contains(&to) => format!("node {} is not another voter of shard {shard}", to.0),
        Some(to) if !answers(&to) => {
            format!("{to} does not answer the leader of shard {shard}; start it, or choose another node")
        }
        None if !voters.iter().any(answers) => {
            format!("shard {shard} has no other voter that answers; see `quorate status`")
        }
        _ => return Ok(()),
    };
    Err(ServerError::Invalid(reason))
}

fn no_such_actor(error: impl std::error::Error) -> ServerError {
    ServerError::Invalid(format!("{error}; `quorate tree` shows the actors of each node"))
}

fn link(tools: &ChaosTools, peer: NodeId) -> Result<Arc<LinkFaults>, ServerError> {
    let links = tools.links.lock().unwrap_or_else(PoisonError::into_inner);
    links
        .get(&peer)
        .cloned()
        .ok_or_else(|| ServerError::Invalid(format!("there is no link to node {}", peer.0)))
}

/// Builds the status of the node. `archives` is the shard that stores the archive records, and the node's wall clock.
/// `user` is the client, unless it may see everything.
async fn status(
    spec: AdminSpec,
    mut etcd_ports: BTreeMap<ShardId, String>,
    capacities: Option<Capacities>,
    archives: Option<(ShardId, WallClock)>,
    user: Option<(Arc<Rights>, Principal)>,
) -> AdminResult {
    let mut shards = Vec::with_capacity(spec.shards.len());
    for ports in hosted(&spec) {
        let mut status = shard_status(ports).await;
        let watches = spec.host_state.watches(ports.shard);
        status.watchers = watches.waiting.load(Ordering::Relaxed);
        status.watch_events = watches.events.load(Ordering::Relaxed);
        status.transactions = spec.host_state.transactions(ports.shard).lock().clone();
        status.kept_deletions =
            spec.host_state.kept_deletions(ports.shard).lock().filter(|_| status.is_leader());
        status.etcd_port = etcd_ports.remove(&ports.shard);
        status.capacity = capacities.as_ref().and_then(|it| it.of(ports.shard));
        if let Some((shard, wall_clock)) = &archives {
            // Skip an applier whose status request has just timed out, so as not to wait for it twice.
            if *shard == ports.shard && status.knows_store() {
                status.archives = archives::read(ports).await;
            }
            let dates_archives = ports.shard == ShardId(1) && status.is_leader();
            status.unix_ms = (dates_archives || status.archives.is_some()).then(|| wall_clock());
        }
        shards.push(status);
    }
    let mut status = NodeStatus {
        node: spec.node,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: spec.level,
        uptime_ms: u64::try_from(spec.clock.now().as_millis()).unwrap_or(u64::MAX),
        restarts: spec.registry.total_restarts(),
        disk_bytes: spec.disk_use.bytes().await,
        memory_bytes: (spec.memory_used)(),
        notes: spec.notes.into_iter().chain(spec.host_state.note()).collect(),
        shards,
    };
    if let Some((rights, principal)) = user {
        status.hide_locks(&rights, &principal);
        status = status.without_keys();
    }
    Ok(AdminReply::Status(status))
}

/// Explains why the cluster uses a lower feature level than this node supports, or that the cluster has already passed
/// the level that this node is configured to hold.
fn level_note(router: &Router) -> Option<String> {
    const SETTING: &str = "QUORATE_HOLD_LEVEL or upgrade.hold_level";
    let level = router.map()?.level;
    let wanted = router.wanted_level();
    if level < wanted {
        Some(format!(
            "stays at feature level {level} until all nodes support a higher one, and none holds it"
        ))
    } else if level < router.me().level {
        Some(format!("stays at feature level {level} because of its {SETTING}"))
    } else {
        (wanted < level).then(|| {
            format!(
                "cannot hold feature level {wanted}, because the cluster already uses {level}; \
                 remove its {SETTING}"
            )
        })
    }
}

/// Returns the shards of which the node has a replica.
fn hosted(spec: &AdminSpec) -> impl Iterator<Item = &ShardPorts> {
    spec.shards.iter().filter(|ports| match spec.host_state.presence(ports.shard) {
        Presence::Awaited | Presence::Here => true,
        Presence::Creating | Presence::Deleting | Presence::Absent => false,
    })
}

async fn replicas(spec: AdminSpec, shards: BTreeSet<ShardId>) -> AdminResult {
    let wanted = hosted(&spec).filter(|ports| shards.contains(&ports.shard));
    Ok(AdminReply::Replicas(join_all(wanted.map(peer_status)).await))
}

async fn peer_status(ports: &ShardPorts) -> ShardStatus {
    let restarting = || ShardStatus {
        shard: ports.shard,
        role: ReplicaRole::Restarting.name().to_owned(),
        ..ShardStatus::default()
    };
    ports.peer.ask(ObservePeer, TIMEOUT).await.map_or_else(|_| restarting(), |peer| peer.status)
}

async fn shard_status(ports: &ShardPorts) -> ShardStatus {
    let mut status = peer_status(ports).await;
    if let Ok(Some(applier)) = ports.applier.ask(ObserveApplier, TIMEOUT).await {
        status.add_store(applier.applied, &applier.stats);
        status.hash = applier.hash;
        status.locks = applier.locks;
    }
    status
}

impl Actor for Admin {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        every(ctx, copies::KEEP_FOR, |admin, _| admin.copies.drop_unused());
        if let Some(clients) = self.clients.clone() {
            ctx.spawn(clients.run().into_actor(self));
        }
    }
}

impl Handler<Incoming> for Admin {
    type Result = ();

    fn handle(&mut self, mut incoming: Incoming, ctx: &mut Self::Context) {
        while let Some(ask) = incoming.take() {
            self.handle_request(ask, ctx);
        }
    }
}
