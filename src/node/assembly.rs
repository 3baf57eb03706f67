//! Assembles a node from its parts, and stops it.
//!
//! Start with `Node::start_in`, which opens the storage, and `assemble`, which builds the supervision tree. The `shard`
//! module builds the actors of each replica, and `shared` holds the state that all actors of a node share.

mod auditor;
mod handover;
mod old_files;
mod scrub;
pub(super) mod server;
pub(super) mod shard;
pub(super) mod shared;
mod trim;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use actix_supervision::{ActorSlot, AnyChild, Child, FutureActor, Place, Port, Registry, Tree, TreeRef};
use futures_util::future::join_all;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;

use self::handover::{hand_over, wait_until_ready};
use self::server::{Server, probe, reason_to_stop};
use self::shard::Shard;
use self::shared::Shared;
#[doc(hidden)]
pub use self::trim::set_collector;
use super::config::{ClusterNode, Config, settings};
use super::etcd::{self, OpenPort};
use super::exit::{DAMAGED, Failure, INTERNAL, REMOVED, UNAVAILABLE, USAGE, no_thread};
use super::http;
use super::mapreduce;
use super::mapreduce::worker::WorkerOptions;
use super::monitoring::certificates;
use super::platform::compatibility::{check_level, check_replicas};
use super::platform::disk::Storage;
use super::platform::environment::{CloseLog, Environment, NodeFiles, NodeIdentity, OperatingSystem};
use super::platform::sizing::{Sizing, Sources};
use super::platform::threads::Threads;
use super::process::listen;
use super::security::{self, TokenFile};
use crate::actors::cluster::admin::{
    Admin, AdminSpec, Capacities, ChaosTools, ClientReports, DiskUse, PeerLinkFaults, ShardPorts,
};
use crate::actors::cluster::controller::{Controller, ControllerSpec, FirstToken};
use crate::actors::cluster::host::{ExitReason, Host, HostSpec};
use crate::actors::cluster::host_state::{HostState, Presence};
use crate::actors::common::caller::Incoming;
use crate::actors::common::store::LocalStore;
use crate::actors::common::timings::Timings;
use crate::actors::mapreduce::task_store::TaskStore;
use crate::actors::shard::kv_server::BatchGroup;
use crate::logic::cluster::{Catalog, ClusterMap, all_shards, system_shard};
use crate::logic::founding::Founding;
use crate::logic::ids::{LogPosition, NodeId, ShardId};
use crate::messages::host::HostStateChanged;
use crate::messages::shard::Suspect;
use crate::messages::wire::{Hello, Packet};
use crate::net::Outbound;
use crate::net::faults::LinkFaults;
use crate::net::handshake::Identity;
use crate::net::link::{ExitDetector, Link, LinkEvent};
use crate::net::opening::OpenError;
use crate::net::peer_urls::PeerUrls;
use crate::net::server::context::NodeContext;
use crate::net::server::router::{Router, Service};
use crate::net::server::trust::{Trust, TrustSpec};
use crate::net::transport::Transport;
use crate::storage::{OpenDir, Recovered, is_full};

/// The name of the root supervisor.
const ROOT: &str = "node";

/// A running node.
///
/// It runs on the current thread's `LocalSet` (an actix `System` has one), so a program can run several nodes, each
/// with its own data directory. Do not block this thread: after `supervision.hang_timeout_ms`, the process exits with
/// code 70, because only a restart helps a node that hangs.
///
/// A dropped node stops in the background, as if its process had crashed. Its address and data directory are in use
/// until then; [`stop`](Self::stop) waits for that.
pub struct Node {
    root: TreeRef,
    shared: Arc<Shared>,
    registry: Arc<Registry>,
    shards: Vec<ShardPorts>,
    etcd_ports: Vec<OpenPort>,
    failures: UnboundedReceiver<Failure>,
    _watchdog: Box<dyn Any>,
    /// `None` once the log is closed.
    close_log: Option<CloseLog>,
    _lock: Box<dyn Any>,
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.root.shutdown());
    }
}

impl Node {
    /// Opens the data directory of node `id` and starts its actors. Uses TLS over `transport` if
    /// `security.certificates` is set. Returns when all actors are running; the cluster may not serve requests yet.
    /// Clients wait until it does.
    ///
    /// # Errors
    /// If the configuration does not contain the node, the data directory cannot be used or is damaged, or the address
    /// is in use.
    ///
    /// # Panics
    /// Outside of a `LocalSet`.
    pub async fn start(config: &Config, id: NodeId, transport: Arc<dyn Transport>) -> Result<Node, Failure> {
        let secured = security::peer_transport(transport.clone(), config)?;
        Node::start_in(&OperatingSystem::new(transport).secured(secured), config, id).await
    }

    /// Starts a node in the given environment.
    ///
    /// # Errors
    /// As for [`Node::start`].
    ///
    /// # Panics
    /// As for [`Node::start`].
    #[doc(hidden)]
    pub async fn start_in(
        environment: &dyn Environment,
        config: &Config,
        id: NodeId,
    ) -> Result<Node, Failure> {
        let NodeIdentity { store, files, lock } = environment.identify(config, id)?;
        files.check_trusted()?;
        let map = files.read_map()?;
        let mut config = match &map {
            Some(map) => merge_map(config, map, id)?,
            None if config.cluster.nodes.is_empty() => {
                let text = format!(
                    "{id} does not know the other nodes of its cluster yet; start it with the configuration that lists \
                     them: `quorate node --config FILE --id {}`",
                    id.0
                );
                return Err(Failure::usage(text));
            }
            None => config.clone(),
        };
        let Some(ClusterNode { address, .. }) = config.cluster_node(id).cloned() else {
            return Err(Failure::usage(format!("the cluster {:?} has no node {}", config.cluster.id, id.0)));
        };
        etcd::check(&config, id)?;
        for address in config.addresses(id).chain(config.etcd_addresses(id)) {
            probe(&*environment.transport(), &address).await?;
        }
        let resources = environment.resources(&config, id);
        let sizing = Sizing::new(&mut config, resources)?;
        for note in &sizing.notes {
            tracing::warn!("this node {note}");
        }

        let (fatal_errors, failures) = unbounded_channel();
        let timings = Timings::default();
        let segment_bytes = sizing.plan.least_segment_bytes();
        let (storage, close_log, recovered) =
            Storage::open(&config, id, segment_bytes, environment, &*files, &timings, fatal_errors.clone())?;
        let registry = Registry::new(environment.random());
        let watchdog = environment.start_watchdog(&config, &registry).map_err(no_thread)?;
        let process = environment.random();
        let thread = |name| environment.background(name).map_err(no_thread);
        let disk_watch = thread("disk-use")?;
        let trust = auditor::trust_spec(
            &config,
            storage.wal.clone(),
            files.clone(),
            fatal_errors.clone(),
            process,
            disk_watch.clone(),
        );
        let router = router(&config, id, store, map, files.read_catalog()?, trust);
        #[cfg(feature = "simulation")]
        if environment.has_virtual_time() {
            router.context.passwords.run_inline();
        }
        let host_state = host_state(&config, &router, &recovered)?;
        let clock = environment.clock();
        let listen = config.listen_address(id).unwrap_or_else(|| address.clone());
        router
            .context
            .listening
            .get_or_init(|| config.further_addresses(id).chain([listen.clone()]).collect());
        let others = config.member.founders.iter().filter(|profile| profile.name != config.member.name);
        let transport = Arc::new(PeerUrls {
            own: environment.transport(),
            other: security::other_scheme(environment.plain_transport(), &config),
            router: router.clone(),
            from_flags: others.cloned().collect(),
        });
        let transport = listen::with_loopback(transport, &address, &listen);
        let processors = environment.processors(&config, id);
        let resident = Arc::default();
        let sources = Sources {
            wal: storage.wal.clone(),
            faults: storage.faults.clone(),
            memory: environment.memory_limit(&config, id),
            resident: Arc::clone(&resident),
        };
        let tracked = sizing.track(sources, clock.clone(), disk_watch.clone());
        let stored = Arc::default();
        let memory = || sizing.memory(&config, Arc::clone(&stored), Arc::clone(&resident));
        let max_txn_ops = |shard| (shard, settings::limits_of_shard(&config, shard).max_txn_ops);
        router
            .context
            .max_txn_ops
            .get_or_init(|| (1..=config.cluster.shards).map(ShardId).map(max_txn_ops).collect());
        let shared = Arc::new(Shared {
            memory: router.context.memory.get_or_init(memory).clone(),
            resident,
            node: id,
            address,
            threads: Threads::start(config.runtime.arbiters, processors, config.cluster.shards),
            config,
            fatal_errors,
            registry: registry.clone(),
            router,
            host: ActorSlot::new("host"),
            host_state: Arc::new(host_state),
            transport,
            link_faults: PeerLinkFaults::default(),
            background: thread("background")?,
            snapshot_writer: thread("snapshot-writer")?,
            allowance: tracked.allowance,
            total_limit: tracked.total_limit,
            disk_watch,
            storage,
            sizing,
            stored,
            clock,
            wall_clock: environment.wall_clock(),
            observer: environment.observer(),
            timings,
            etcd_metrics: Default::default(),
        });

        let (root, shards, etcd_ports) = assemble(environment, &shared, files, recovered)?;
        let failing = shared.clone();
        // With this callback, a failed root supervisor does not end the process, which may belong to an embedding
        // program.
        let root = root.on_give_up(move |exit| {
            failing.fail(INTERNAL, format!("the node's actors failed too often: {exit}"));
        });
        let root = root.start_in(&shared.registry);
        let close_log = Some(close_log);
        // If this future is dropped while it waits, so is the node, which stops its actors.
        let mut node = Node {
            root,
            shared,
            registry,
            shards,
            etcd_ports,
            failures,
            _watchdog: watchdog,
            close_log,
            _lock: lock,
        };
        let started = tokio::select! {
            biased;
            Some(failure) = node.failures.recv() => {
                node.root.shutdown().await;
                return Err(failure);
            }
            started = node.root.ready() => started,
        };
        started.map_err(|exit| Failure::new(UNAVAILABLE, format!("the node did not start: {exit}")))?;
        Ok(node)
    }

    /// The registry of the node's actors, with their states and injected faults.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    #[doc(hidden)]
    pub fn router(&self) -> Arc<Router> {
        self.shared.router.clone()
    }

    #[doc(hidden)]
    pub fn shard_threads(&self) -> &[Place] {
        &self.shared.threads.shards
    }

    /// The faults that are injected into its links to other nodes. Links to nodes that join later are added.
    #[doc(hidden)]
    pub fn link_faults(&self) -> PeerLinkFaults {
        self.shared.link_faults.clone()
    }

    /// Waits until the cluster exists, and each replica of this node knows a leader and has caught up.
    pub(crate) fn ready(&self) -> impl Future<Output = ()> + use<> {
        let shards = self.shards.clone();
        let router = self.shared.router.clone();
        let serves_etcd = !self.etcd_ports.is_empty();
        async move {
            wait_until_ready(shards, router.clone()).await;
            // Start scripts for etcd wait for these words.
            if serves_etcd {
                if !router.connected().iter().all(|node| *node == router.me().node) {
                    tracing::info!("established TCP streaming connection with remote peer");
                }
                tracing::info!("ready to serve client requests");
            }
        }
    }

    /// Waits until the node fails: because of its disk, or because its actors failed too often.
    pub async fn failed(&mut self) -> Failure {
        self.failures.recv().await.expect("this node holds a sender")
    }

    /// Finishes the calls of its etcd ports and transfers leadership of its shards to other nodes, so that clients are
    /// not interrupted, and stops the node.
    pub async fn stop(self) {
        join_all(self.etcd_ports.iter().map(OpenPort::drain)).await;
        hand_over(&self.shards, &self.shared.router).await;
        self.stop_now().await;
    }

    /// Stops the actors in reverse order of their start and finishes pending log writes, which continue even if this
    /// future is dropped. Drop it if a hanging disk takes too long.
    pub async fn stop_now(mut self) {
        self.root.shutdown().await;
        let (report, closed) = oneshot::channel();
        // This fails only if the log is closed already.
        let _ = self.close_log.take().map(|close| close.send(report));
        let _ = closed.await;
        // Wait for the pending writes of this thread. A later write could land in the new directory of a healing node.
        let _ = self.shared.disk_watch.ask(|| ()).await;
    }
}

/// Builds the supervision tree: replicas first, then their host and the admin actor, and the network last, so that
/// requests are accepted only once they can be answered. Also returns the ports of all shards, and the etcd
/// ports.
fn assemble(
    environment: &dyn Environment,
    shared: &Arc<Shared>,
    files: Arc<dyn NodeFiles>,
    mut recovered: Recovered,
) -> Result<(Tree, Vec<ShardPorts>, Vec<OpenPort>), Failure> {
    let config = &shared.config;
    let policy = settings::restart_policy(config);
    let threads: Vec<_> =
        shared.threads.shards.iter().map(|place| (place.clone(), BatchGroup::of_thread())).collect();
    let shards: BTreeMap<ShardId, Arc<Shard>> = all_shards(config.cluster.shards)
        .map(|shard| {
            let (place, batch_group) = threads[shard.0 as usize % threads.len()].clone();
            (shard, Arc::new(Shard::new(shared, shard, place, batch_group, environment.random())))
        })
        .collect();
    let ports: Vec<ShardPorts> = shards.values().map(|shard| shard.ports()).collect();
    let alarms: Arc<[Port<Suspect>]> = shards.values().map(|shard| shard.peer.port()).collect();
    let system = &shards[&system_shard(config.cluster.shards)].ports();

    shared.router.set_replaying(shared.host_state.presence(system.shard) == Presence::Here);

    let auditor = auditor::auditor(shared, &shards);
    let hosted = shards.clone();
    let replica = Arc::new(move |shard: ShardId, state| AnyChild::from(hosted[&shard].replica(state)));
    let timeout = settings::progress_timeout(settings::hang_timeout(config));
    let mut root = Tree::new(ROOT).policy(policy.clone()).start_timeout(timeout).hang_timeout(timeout);
    for shard in all_shards(config.cluster.shards) {
        if shared.host_state.presence(shard) == Presence::Here {
            let state = recovered.shards.remove(&shard).unwrap_or_default();
            if state.last().index > 0 {
                shared.context().trust.require_confirmation(shard);
            }
            root = root.child(replica(shard, state));
        }
    }
    let seed = environment.random();
    let mut links = Tree::new("links").policy(policy.clone());
    for other in config.cluster.nodes.iter().filter(|node| node.id != shared.node) {
        links = links.child(link(shared, &alarms, seed, other.id));
    }
    let directory = files.directory();
    let map_thread = environment.background("cluster-map").map_err(no_thread)?;
    let scrub = scrub::child(environment, shared, files.clone(), map_thread.clone());
    let host = HostSpec {
        groups: config.founding_groups(),
        router: shared.router.clone(),
        host_state: shared.host_state.clone(),
        wal: shared.storage.wal.clone(),
        snapshots: shared.storage.snapshots.clone(),
        snapshot_writer: shared.snapshot_writer.clone(),
        disk: map_thread,
        save: {
            let router = shared.router.clone();
            Arc::new(move |map| {
                files.write_map_and_catalog(map, &router.catalog()).map_err(|error| error.to_string())
            })
        },
        replicas: root.handle(),
        assemble: replica,
        links: links.handle(),
        link: {
            let shared = shared.clone();
            Arc::new(move |node| link(&shared, &alarms, seed, node))
        },
        stop_node: stop_node(shared),
    };
    let host = Child::new("host", move |_| Host::new(host.clone())).slot(&shared.host);
    root = root
        .child(host)
        .child(controller(shared, system, directory, environment.secret()))
        .child(admin(shared, &ports));
    root = root.child(auditor);
    if config.mapreduce.enabled {
        // The coordinator and the worker have separate supervisors, so that a failing coordinator does not stop the
        // worker's attempts. A failure of MapReduce must not stop the store.
        let coordinator = mapreduce::coordinator(shared, system, environment.wall_clock());
        let coordinator = Tree::new("mapreduce").policy(policy.clone()).child(coordinator);
        root = root.child(coordinator.unlimited_restarts());
        if config.mapreduce.worker
            && let Some(worker) = worker(shared)?
        {
            root = root.child(worker.unlimited_restarts());
        }
    }
    root = root.child(scrub).child(links);
    if !environment.has_virtual_time()
        && let Some(trimmer) = trim::child(shared)
    {
        root = root.child(trimmer);
    }
    let first = config.listen_address(shared.node).unwrap_or_else(|| shared.address.clone());
    for (number, address) in (1..).zip([first].into_iter().chain(config.further_addresses(shared.node))) {
        let server = Server {
            address,
            listening: Arc::new(|_| {}),
            transport: shared.transport.clone(),
            net: settings::net(config),
            router: shared.router.clone(),
            failures: shared.fatal_errors.clone(),
            policy: policy.clone(),
        };
        let places = shared.threads.connections.clone();
        let slots = shared.sizing.connections.clone();
        root = root.child(server.supervisor_on(number, places, slots));
    }
    if let Some(address) = config.http_address(shared.node) {
        // A failure of the HTTP server must not stop the store.
        root = root.child(http::supervisor(shared, address).unlimited_restarts());
    }
    let has_etcd_port = config.etcd_ports(shared.node).next().is_some();
    let tls = if has_etcd_port { etcd::open_tls(&config.etcd)? } else { None };
    if let Some(recorder) =
        certificates::recorder(shared.router.clone(), environment.transport(), tls.clone())
    {
        root = root.child(recorder);
    }
    let mut etcd_ports = Vec::new();
    for port in config.etcd_ports(shared.node) {
        let (etcd, open) = etcd::supervisor(
            shared,
            environment.plain_transport(),
            tls.clone(),
            port,
            &shards,
            environment.random(),
        )?;
        root = root.child(etcd.unlimited_restarts());
        etcd_ports.push(open);
    }
    Ok((root, ports, etcd_ports))
}

/// Creates the router. It accepts the nodes of the map, each with the data directory that is recorded there. Before the
/// cluster exists, it accepts only founders.
fn router(
    config: &Config,
    id: NodeId,
    store: u64,
    map: Option<ClusterMap>,
    catalog: Catalog,
    trust: TrustSpec,
) -> Arc<Router> {
    let me = Identity {
        cluster: config.cluster.id.clone(),
        node: id,
        store,
        shards: config.cluster.shards,
        level: config.internal.level,
    };
    let nodes = config.cluster.nodes.iter().map(|node| (node.id, node.address.clone()));
    let router =
        Router::with_context(me.clone(), nodes, NodeContext::new(me.node, Trust::new(me, Some(trust))));
    let is_etcd = config.etcd.logins_end_trust;
    router.context.shares_authority.store(is_etcd, Ordering::Relaxed);
    router.context.needs_user.store(is_etcd && etcd::peer_urls_need_user(config, id), Ordering::Relaxed);
    let ports = config.etcd.ports.iter().map(|port| port.name.as_str());
    router.configure_rights(
        ports.chain([config.etcd.name.as_str()]),
        config.etcd.token_ttl_ms,
        config.etcd.use_extends_tokens,
    );
    router.context.clients.log.thresholds.get_or_init(|| settings::request_thresholds(config));
    router.update_integrity(|integrity| integrity.hold_level = config.upgrade.hold());
    router.adopt_catalog(catalog);
    match map {
        Some(map) => {
            // If the catalog has yet to arrive, leave the map marked as unsaved, so that the catalog is written on
            // arrival even if the map is unchanged.
            if !router.catalog().is_awaited {
                router.note_saved_map(map.number);
            }
            router.adopt(map);
        }
        None => router.announce_founders(0),
    }
    router
}

/// Determines which replicas this node has.
fn host_state(config: &Config, router: &Router, recovered: &Recovered) -> Result<HostState, Failure> {
    let map = router.map();
    let me = router.me();
    check_replicas(map.as_deref(), recovered)?;
    let shards = config.cluster.shards;
    let replicas = all_shards(shards).map(|shard| {
        let incarnation = recovered.shards.get(&shard).map(|state| state.incarnation).unwrap_or_default();
        let is_founder = incarnation.birth == LogPosition::default();
        let presence = match &map {
            None => Presence::Awaited,
            Some(_) if incarnation.removed => Presence::Absent,
            Some(map) if is_founder && !router.catalog().is_first_voter(map, shard, me.node) => {
                Presence::Absent
            }
            Some(_) => Presence::Here,
        };
        (shard, (presence, incarnation))
    });
    let founding = map.is_none().then(|| {
        let founding =
            Founding::new(me.node, me.store, shards, router.wanted_level(), config.founding_groups());
        if config.member.found_with_majority {
            founding.by_majority(config.initial_catalog())
        } else {
            founding
        }
    });
    Ok(HostState::new(replicas, founding))
}

fn admin(shared: &Arc<Shared>, ports: &[ShardPorts]) -> Child<Admin> {
    let admin = ActorSlot::new("admin");
    shared.router.register(Service::Admin, Incoming::sink(admin.port()));
    let config = &shared.config;
    let storage = &shared.storage;
    let chaos = || ChaosTools { links: shared.link_faults.clone(), disk: storage.faults.clone() };
    let spec = AdminSpec {
        node: shared.node,
        level: config.internal.level,
        clock: shared.clock.clone(),
        registry: shared.registry.clone(),
        root: ROOT.to_owned(),
        shards: ports.to_vec(),
        host_state: shared.host_state.clone(),
        disk_use: DiskUse::new(shared.disk_watch.clone(), storage.bytes.clone()),
        memory_used: shared.sizing.resources.memory_used,
        notes: shared.sizing.notes.clone(),
        chaos: config.chaos.enabled.then(chaos),
    };
    let timings = shared.timings.clone();
    let etcd_ports = super::etcd::names_by_shard(config, shared.node);
    let limits = ports.iter().map(|it| (it.shard, settings::limits_of_shard(config, it.shard)));
    let capacities = Capacities { total: shared.total_limit.clone(), limits: Arc::new(limits.collect()) };
    let clients = ClientReports::new(shared.router.clone(), shared.background.clone(), ports);
    let wall_clock = shared.wall_clock.clone();
    let build = move |_: &_| {
        Admin::new(spec.clone()).with_wall_clock(wall_clock.clone()).reporting(
            timings.clone(),
            etcd_ports.clone(),
            capacities.clone(),
            clients.clone(),
        )
    };
    Child::new("admin", build).slot(&admin).unlimited_restarts()
}

fn controller(
    shared: &Arc<Shared>,
    system: &ShardPorts,
    directory: Option<Arc<OpenDir>>,
    secret: [u8; 32],
) -> Child<Controller> {
    let controller = ActorSlot::new("controller");
    shared.router.register(Service::Controller, Incoming::sink(controller.port()));
    let config = &shared.config;
    let has_users = !config.security.certificates.as_os_str().is_empty();
    // A custom `Environment` provides no open directory, so open it here.
    let directory = || directory.or_else(|| OpenDir::open(&config.data_dir(shared.node)).ok().map(Arc::new));
    let token = |directory| Arc::new(TokenFile(directory)) as Arc<dyn FirstToken>;
    let spec = ControllerSpec {
        peer: system.peer.clone(),
        store: LocalStore::new(system.shard, shared.router.clone()),
        router: shared.router.clone(),
        first_token: has_users.then(directory).flatten().map(token),
    };
    let description = config.description(shared.node, shared.router.me().store);
    let clock = shared.wall_clock.clone();
    let build =
        move |_: &_| Controller::new(spec.clone()).of_node(description.clone(), secret, clock.clone());
    Child::new("controller", build).slot(&controller).unlimited_restarts()
}

/// Returns the function with which the host actor stops the node.
fn stop_node(shared: &Arc<Shared>) -> Arc<dyn Fn(ExitReason) + Send + Sync> {
    let shared = shared.clone();
    Arc::new(move |reason| match reason {
        ExitReason::Removed => {
            let text = format!("{} was removed from the cluster; its data is deleted", shared.node);
            shared.fail(REMOVED, text);
        }
        ExitReason::ShardsDiffer(shards) => {
            let configured = shared.config.cluster.shards;
            let text = format!(
                "cluster.shards is {configured}, but the cluster was created with {shards} shards; correct the \
                 configuration"
            );
            shared.fail(USAGE, text);
        }
    })
}

/// Builds the MapReduce worker of the node. Returns `None` if the disk is too full to create its directory.
fn worker(shared: &Arc<Shared>) -> Result<Option<Tree>, Failure> {
    let config = &shared.config;
    let address = shared.address.clone();
    let directory = config.data_dir(shared.node).join(&config.mapreduce.dir);
    let store = match TaskStore::open(&directory) {
        Err(error) if is_full(&error) => {
            tracing::warn!("{error}; this node runs no MapReduce tasks until it is restarted");
            return Ok(None);
        }
        opened => opened.map_err(|error| Failure::new(UNAVAILABLE, error.to_string()))?,
    };
    let wal = shared.storage.wal.clone();
    let resident = shared.resident.clone();
    let used = move || (resident.load(Ordering::Relaxed), wal.disk_bytes());
    let store = match shared.sizing.reserve(&config.data_dir(shared.node), used) {
        Ok(reserve) => store.with_reserve(reserve),
        // The disk of a simulated node has no directory.
        Err(_) => store,
    };
    let others = config.cluster.nodes.iter().map(|node| node.address.clone());
    let others = others.filter(|other| *other != address);
    let endpoints = [address.clone()].into_iter().chain(others).collect();
    let options = WorkerOptions {
        cluster: config.cluster.id.clone(),
        transport: shared.transport.clone(),
        slots: config.mapreduce.slots,
        memory_bytes: config.mapreduce.memory_bytes,
        ..WorkerOptions::new(endpoints, directory)
    };
    let net = settings::net(config);
    let policy = settings::restart_policy(config);
    let router = shared.router.clone();
    let address = Arc::new(move || address.clone());
    mapreduce::worker(options, store, net, router, address, policy).map(Some)
}

/// Creates the link to another node. The replicas in `alarms` are told when that node's process seems to have exited.
fn link(shared: &Arc<Shared>, alarms: &Arc<[Port<Suspect>]>, seed: u64, to: NodeId) -> AnyChild {
    let settings = settings::net(&shared.config);
    // The queue survives a restart of the link, so senders are not affected.
    let outbound = shared.router.outbound(to).unwrap_or_else(|| Outbound::new(&settings, false));
    shared.router.set_link(to, outbound.clone());
    let faults = {
        let mut all = shared.link_faults.lock().unwrap_or_else(PoisonError::into_inner);
        all.entry(to).or_insert_with(|| Arc::new(LinkFaults::new(seed ^ to.0.rotate_left(32)))).clone()
    };
    let hello = Hello { address: shared.address.clone(), ..shared.router.me().hello() };
    let shared = shared.clone();
    let alarms = alarms.clone();
    Child::new(format!("link-{}", to.0), move |context| {
        let link = Link {
            to,
            router: shared.router.clone(),
            hello: hello.clone(),
            transport: shared.transport.clone(),
            settings: settings.clone(),
            outbound: outbound.clone(),
            faults: faults.clone(),
            seed: context.generation,
        };
        let shared = shared.clone();
        let alarms = alarms.clone();
        let mut detector = ExitDetector::default();
        let mut catalog = None;
        FutureActor::new(link.run(move |event| {
            if detector.is_alarm(&event) {
                for replica in alarms.iter() {
                    // A replica that is not running follows no leader.
                    let _ = replica.tell(Suspect(to));
                }
            }
            handle_link_event(&shared, to, event, &mut catalog);
        }))
    })
    .into()
}

/// Handles an event of the link to a node. `catalog` holds a catalog until its map arrives.
fn handle_link_event(shared: &Shared, to: NodeId, mut event: LinkEvent, catalog: &mut Option<Box<Catalog>>) {
    if let LinkEvent::Packets(packets) = &mut event {
        for packet in std::mem::take(packets) {
            match packet {
                Packet::Nodes(nodes) => shared.router.suggest_addresses(&nodes),
                Packet::Catalog(received) => *catalog = Some(received),
                Packet::Map(map) if !shared.router.takes_map(&map) => *catalog = None,
                packet => {
                    if let Some(catalog) = catalog.take().filter(|catalog| !catalog.is_awaited) {
                        shared.router.adopt_catalog(*catalog);
                    }
                    packets.push(packet);
                }
            }
        }
    }
    // Nodes that lost their data could form a majority and serve a cluster without its acknowledged writes.
    if let LinkEvent::Failed { reason: OpenError::Goodbye { reason, fatal: true } } = &event {
        shared.fail(DAMAGED, format!("{to} refuses this node: {reason}"));
    }
    if let LinkEvent::Failed { reason } = &event
        && let Some(Failure { code, message }) = reason_to_stop(reason)
    {
        shared.fail(code, message);
    }
    if shared.host_state.handle_link_event(to, event) {
        // If this fails, the host notices the change at its next periodic check.
        let _ = shared.host.port().tell(HostStateChanged);
    }
}

/// Returns the configuration with the nodes of the cluster map, since the file may list only the founders. If the
/// file has an address for a node, it may be newer and takes precedence.
fn merge_map(config: &Config, map: &ClusterMap, me: NodeId) -> Result<Config, Failure> {
    check_level(map, config.internal.level, me)?;
    let mut merged = config.clone();
    let of_map = map.nodes.iter().filter(|(node, member)| !member.removed || **node == me);
    merged.cluster.nodes = of_map
        .map(|(node, member)| {
            config.cluster_node(*node).cloned().unwrap_or_else(|| {
                let has_moved = *node == me && !config.node.address.is_empty();
                let address = if has_moved { &config.node.address } else { &member.address };
                ClusterNode { id: *node, address: address.clone(), ..ClusterNode::default() }
            })
        })
        .collect();
    merged.cluster.shards = map.shards;
    Ok(merged)
}
