//! A simulated cluster: real nodes on simulated machines that fail on command. `network` injects network faults.

mod network;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use actix_supervision::Registry;
use futures_util::future::join_all;
use tokio::sync::{Notify, oneshot};

use super::clocks::Clocks;
use super::machine::Machine;
use super::process::ProcessTasks;
use super::shard_view::Replica;
use super::trace::{Kind, Who};
use super::watch::Watch;
use crate::actors::cluster::admin::PeerLinkFaults;
use crate::actors::shard::observer::ObserverHandle;
use crate::client::{Client, ClientOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::{ClusterChange, ClusterMap, all_shards};
use crate::logic::features::Level;
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::raft::Role;
use crate::net::faults::LinkFaults;
use crate::net::memory::MemoryNetwork;
use crate::net::server::router::Router;
use crate::node::assembly::Node;
use crate::node::config::{ClusterNode, Config};
use crate::node::exit::{DAMAGED, Failure};
use crate::node::process::added::join_if_added;

/// The options of a simulated cluster.
pub struct ClusterOptions {
    /// Determines all random choices.
    pub seed: u64,
    /// The number of nodes. Their IDs start at 1.
    pub nodes: u64,
    /// The replica group of each node, in order. The remaining nodes are in group 1.
    pub groups: Vec<GroupId>,
    /// The number of additional machines, for nodes that join later.
    pub spares: u64,
    /// The configuration of the nodes. The cluster ID and the list of nodes are overwritten.
    pub config: Config,
    /// Whether to record the timeline.
    pub timeline: bool,
}

impl ClusterOptions {
    /// Options for `nodes` nodes with small files: 64 KiB log segments, and snapshots after 16 KiB.
    pub fn new(seed: u64, nodes: u64) -> ClusterOptions {
        let mut config = Config::default();
        config.storage.segment_bytes = 64 << 10;
        config.storage.snapshot_after_log_bytes = 16 << 10;
        config.storage.snapshot_rate_bytes_per_s = 0;
        // Keep little of the log in memory, so that followers are also sent entries from disk.
        config.internal.max_uncommitted_bytes = 64 << 10;
        config.internal.snapshot_chunk_bytes = 2 << 10;
        // A damaged node stays down, so that tests see its failure.
        config.healing.enabled = false;
        ClusterOptions { seed, nodes, groups: Vec::new(), spares: 0, config, timeline: false }
    }
}

/// A handle to a cluster; clones refer to the same one.
#[derive(Clone)]
pub struct Cluster {
    shared: Rc<Shared>,
}

struct Shared {
    config: Config,
    network: MemoryNetwork,
    watch: Watch,
    clocks: Clocks,
    servers: BTreeMap<NodeId, Server>,
    random: RefCell<fastrand::Rng>,
    /// Notified when a process ends by itself.
    ended: Rc<Notify>,
    /// Whether a node is joining the cluster.
    joining: Cell<bool>,
}

/// A machine and the process on it.
struct Server {
    machine: Rc<Machine>,
    /// Whether its node is or was a member of the cluster.
    is_node: Cell<bool>,
    process: RefCell<Option<Process>>,
    /// The installation that all later starts use. With `None`, they use the cluster's common configuration.
    installation: Cell<Option<Installation>>,
}

/// What is installed on a node: the highest feature level that its release supports, and its `upgrade.hold_level`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Installation {
    pub(super) supported: Level,
    pub(super) hold_level: Level,
}

impl Installation {
    pub(super) fn configure(self, config: &mut Config) {
        config.internal.level = self.supported;
        config.upgrade.hold_level = self.hold_level;
    }
}

/// The process of a node.
struct Process {
    tasks: ProcessTasks,
    state: Rc<RefCell<ProcessState>>,
    stop: Option<oneshot::Sender<oneshot::Sender<()>>>,
}

/// The state of a process.
#[derive(Clone)]
enum ProcessState {
    Starting,
    Up(Arc<Registry>, PeerLinkFaults, Arc<Router>),
    /// The process could not start, or ended by itself.
    Ended(Failure),
}

impl Cluster {
    /// Creates the machines and the network, and starts all nodes.
    ///
    /// # Panics
    /// Outside of [`simulate`](super::simulate).
    pub fn start(options: ClusterOptions) -> Cluster {
        Cluster::start_with(options, Watch::observer)
    }

    /// Like [`start`](Self::start), but the monitor sees no replica, and so neither checks nor records them.
    pub(super) fn start_unobserved(options: ClusterOptions) -> Cluster {
        Cluster::start_with(options, |_, _| ObserverHandle::default())
    }

    fn start_with(options: ClusterOptions, observer: fn(&Watch, NodeId) -> ObserverHandle) -> Cluster {
        let ClusterOptions { seed, nodes, groups, spares, mut config, timeline } = options;
        let mut random = fastrand::Rng::with_seed(seed);
        if config.cluster.id == Config::default().cluster.id {
            config.cluster.id = "sim".to_owned();
        }
        let node = |id: NodeId| {
            let group = groups.get(id.0 as usize - 1).copied().unwrap_or(GroupId(1));
            ClusterNode { id, address: address(id), group, ..ClusterNode::default() }
        };
        config.cluster.nodes = (1..=nodes).map(NodeId).map(node).collect();
        let network = MemoryNetwork::new(random.u64(..));
        let watch = Watch::new(timeline);
        let server = |id: NodeId| {
            let transport = network.host(&id.to_string());
            let machine = Rc::new(Machine::new(random.u64(..), transport, observer(&watch, id)));
            let is_node = Cell::new(id.0 <= nodes);
            (id, Server { machine, is_node, process: RefCell::new(None), installation: Cell::new(None) })
        };
        let servers = (1..=nodes + spares).map(NodeId).map(server).collect();
        let random = RefCell::new(random);
        let ended = Rc::default();
        let joining = Cell::new(false);
        let clocks = Clocks::new();
        let shared = Shared { config, network, watch, clocks, servers, random, ended, joining };
        let cluster = Cluster { shared: Rc::new(shared) };
        cluster.nodes().into_iter().for_each(|id| cluster.start_node(id));
        cluster
    }

    /// All nodes, including those that have left.
    pub fn nodes(&self) -> Vec<NodeId> {
        let is_node = |(id, server): (&NodeId, &Server)| server.is_node.get().then_some(*id);
        self.shared.servers.iter().filter_map(is_node).collect()
    }

    /// The number of machines on which a node can still join.
    pub(super) fn spares(&self) -> usize {
        self.shared.servers.values().filter(|server| !server.is_node.get()).count()
    }

    /// The configuration of the nodes.
    pub(super) fn config(&self) -> &Config {
        &self.shared.config
    }

    /// The shortest election timeout of the nodes.
    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.config.raft.election_timeout_ms)
    }

    /// Whether the node is in the initial configuration.
    pub fn is_founder(&self, node: NodeId) -> bool {
        self.shared.config.cluster_node(node).is_some()
    }

    /// The newest cluster map that any node knows; `None` before the cluster is created.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        let maps = self.shared.servers.values().filter_map(|server| server.machine.files.map());
        maps.max_by_key(|map| map.number)
    }

    /// All shards, including the system shard.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + Clone + use<> {
        all_shards(self.shared.config.cluster.shards)
    }

    /// The nodes on which the replicas of a shard belong.
    pub fn replicas(&self, shard: ShardId) -> BTreeSet<NodeId> {
        self.map().map_or_else(|| self.nodes().into_iter().collect(), |map| map.replicas(shard).collect())
    }

    /// Starts a node on a spare machine and adds it to the cluster. Returns `None` if there is no spare machine, if
    /// another node is joining, or if the cluster does not answer in time.
    pub async fn join(&self, client: &Client, replace: Option<NodeId>) -> Option<NodeId> {
        // Both node IDs and machine names are assigned in order.
        let (id, server) = self.shared.servers.iter().find(|(_, server)| !server.is_node.get())?;
        if self.shared.joining.replace(true) {
            return None;
        }
        let change = ClusterChange::Admit { store: server.machine.store(), address: address(*id), replace };
        let joined = client.change_cluster(change).await;
        self.shared.joining.set(false);
        let map = joined.ok()?;
        assert_eq!(map.node_of(server.machine.store()), Some(*id), "node IDs must be assigned in order");
        self.start_admitted(&map);
        Some(*id)
    }

    /// Starts spare machines with a configuration that also lists their nodes, and waits until all have joined.
    pub(super) async fn join_by_configuration(&self, count: usize) -> Option<Vec<NodeId>> {
        let spares = self.shared.servers.iter().filter(|(_, server)| !server.is_node.get());
        let added: Vec<NodeId> = spares.map(|(id, _)| *id).take(count).collect();
        let mut config = self.shared.config.clone();
        for &id in &added {
            config.cluster.nodes.push(ClusterNode { id, address: address(id), ..ClusterNode::default() });
        }
        let join = async |id: NodeId| {
            self.run_for(Duration::from_millis(self.random() % 2000)).await;
            self.server(id).is_node.set(true);
            self.start_node_with(id, &|own| own.clone_from(&config));
            self.run_for(Duration::from_secs(1)).await;
            let transport = self.shared.network.host(&id.to_string());
            let options =
                ClientOptions { transport, seed: Some(self.random()), ..ClientOptions::new([""; 0]) };
            join_if_added(&config, &*self.router(id)?, options).await.ok()?;
            Some(id)
        };
        join_all(added.into_iter().map(join)).await.into_iter().collect()
    }

    /// Starts the nodes that this map admits. The client that added them may have timed out.
    pub fn start_admitted(&self, map: &ClusterMap) {
        for (id, server) in &self.shared.servers {
            if !server.is_node.get() && map.node_of(server.machine.store()).is_some() {
                server.machine.files.set_map(Some(map.clone()));
                server.is_node.set(true);
                self.start_node(*id);
            }
        }
    }

    /// Starts a client on its own host. It knows all nodes, unless `adjust` changes its options.
    ///
    /// # Errors
    /// See [`Client::local`].
    pub async fn client(
        &self,
        host: &str,
        adjust: impl FnOnce(&mut ClientOptions),
    ) -> Result<Client, ClerkError> {
        let mut options = ClientOptions::new(self.nodes().into_iter().map(address));
        options.transport = self.shared.network.host(host);
        let seed = self.random();
        options.seed = Some(seed);
        options.attempt_timeout = Duration::from_millis(400);
        adjust(&mut options);
        let client = Client::local(options).await?.unfenced();
        client.simulate(self.clocks().of(host), seed);
        Ok(client)
    }

    /// Like [`client`](Self::client), for options that are valid. Such a client starts even if all nodes are down.
    pub(super) async fn start_client(&self, host: &str, adjust: impl FnOnce(&mut ClientOptions)) -> Client {
        self.client(host, adjust).await.expect("a client with valid options starts")
    }

    /// Starts a client whose calls have this deadline.
    pub(super) async fn client_with_deadline(&self, host: &str, deadline: Duration) -> Client {
        self.start_client(host, |options| options.deadline = Some(deadline)).await
    }

    /// Waits for this virtual time.
    pub async fn run_for(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// The monitor of this cluster, with its hash, violations, timeline and replicas.
    pub fn watch(&self) -> &Watch {
        &self.shared.watch
    }

    /// The wall clocks of the clients.
    pub(super) fn clocks(&self) -> &Clocks {
        &self.shared.clocks
    }

    /// The network. The host name of a node is its ID, such as `n1`; clients choose theirs.
    pub fn network(&self) -> &MemoryNetwork {
        &self.shared.network
    }

    /// The machine of a node, with its disks and clock.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn machine(&self, node: NodeId) -> &Machine {
        &self.server(node).machine
    }

    /// Returns a random number derived from the seed.
    pub fn random(&self) -> u64 {
        self.shared.random.borrow_mut().u64(..)
    }

    /// Changes the installation of a node, with effect from its next start.
    pub(super) fn install(&self, node: NodeId, installation: Installation) {
        self.server(node).installation.set(Some(installation));
    }

    fn server(&self, node: NodeId) -> &Server {
        self.shared.servers.get(&node).unwrap_or_else(|| panic!("there is no node {node}"))
    }
}

/// Processes.
impl Cluster {
    /// Starts the process of a node, unless it is running.
    pub fn start_node(&self, node: NodeId) {
        self.start_node_with(node, &|_| {});
    }

    /// Like [`start_node`](Self::start_node), with changed settings.
    #[doc(hidden)]
    pub fn start_node_with(&self, node: NodeId, adjust: &dyn Fn(&mut Config)) {
        let server = self.server(node);
        if server.process.borrow().is_some() || !server.is_node.get() {
            return;
        }
        let tasks = ProcessTasks::start();
        let process_state = Rc::new(RefCell::new(ProcessState::Starting));
        let (stop, mut stopped) = oneshot::channel::<oneshot::Sender<()>>();
        // The task must not hold the cluster, which owns the process: neither would ever be dropped.
        let watch = self.watch().clone();
        let ended = self.shared.ended.clone();
        let mut config = self.shared.config.clone();
        if let Some(installation) = server.installation.get() {
            installation.configure(&mut config);
        }
        adjust(&mut config);
        let machine = server.machine.clone();
        let state = process_state.clone();
        drop(tasks.spawn(async move {
            let heals = |failure: &Failure| failure.code == DAMAGED && config.healing.enabled;
            let failure = loop {
                let failure = match Node::start_in(&*machine, &config, node).await {
                    Err(failure) => failure,
                    Ok(mut running) => {
                        let registry = running.registry().clone();
                        *state.borrow_mut() =
                            ProcessState::Up(registry, running.link_faults(), running.router());
                        let failure = tokio::select! {
                            biased;
                            Ok(done) = &mut stopped, if !stopped.is_terminated() => {
                                running.stop().await;
                                let _ = done.send(());
                                return;
                            }
                            failure = running.failed() => failure,
                        };
                        if heals(&failure) {
                            *state.borrow_mut() = ProcessState::Starting;
                            running.stop_now().await;
                        }
                        failure
                    }
                };
                if !heals(&failure) {
                    break failure;
                }
                watch.note(Who::Node(node), Kind::End, format!("waits to be healed: {failure}"));
                watch.down(node);
                if let Err(failure) = machine.heal(&config, node, failure).await {
                    break failure;
                }
                watch.note(Who::Node(node), Kind::Heal, "starts on a new directory".to_owned());
            };
            watch.note(Who::Node(node), Kind::End, format!("process exits: {failure}"));
            watch.down(node);
            *state.borrow_mut() = ProcessState::Ended(failure);
            ended.notify_one();
        }));
        *server.process.borrow_mut() = Some(Process { tasks, state: process_state, stop: Some(stop) });
    }

    /// Kills the process of a node. Its machine stays on, so written data still reaches the disk.
    pub fn crash(&self, node: NodeId) {
        self.kill(node, false);
    }

    /// Kills the processes of all nodes.
    pub(super) fn crash_all(&self) {
        self.nodes().into_iter().for_each(|node| self.crash(node));
    }

    /// Cuts the power of a machine. Data that was not synced is lost entirely, partly or not at all.
    pub fn lose_power(&self, node: NodeId) {
        self.kill(node, true);
    }

    /// Shuts the process down gracefully, as Ctrl-C does.
    pub async fn stop(&self, node: NodeId) {
        self.stop_cleanly(node).await;
    }

    /// Like [`stop`](Self::stop). Returns `false` if the process has ended in another way, such as by a kill.
    pub(super) async fn stop_cleanly(&self, node: NodeId) -> bool {
        let stop = self.server(node).process.borrow_mut().as_mut().and_then(|process| process.stop.take());
        let (done, stopped) = oneshot::channel();
        let is_clean = stop.is_some_and(|stop| stop.send(done).is_ok()) && stopped.await.is_ok();
        self.crash(node);
        is_clean
    }

    /// Ends the process of `node` at once, by a crash or by a power failure.
    pub(super) fn kill(&self, node: NodeId, loses_power: bool) {
        let process = self.server(node).process.borrow_mut().take();
        if let Some(process) = process {
            process.tasks.kill();
            self.shared.watch.note(Who::Node(node), Kind::End, "is down".to_owned());
        }
        self.shared.watch.down(node);
        if loses_power { self.machine(node).power_failed() } else { self.machine(node).process_ended() }
    }

    /// Pauses or resumes the process.
    pub fn freeze(&self, node: NodeId, frozen: bool) {
        if let Some(process) = &*self.server(node).process.borrow() {
            process.tasks.freeze(frozen);
        }
    }

    /// Whether the process is running or starting.
    pub fn is_up(&self, node: NodeId) -> bool {
        matches!(self.state(node), Some(ProcessState::Starting | ProcessState::Up(..)))
    }

    /// Why the process ended by itself, if it did.
    pub fn failure(&self, node: NodeId) -> Option<Failure> {
        let ProcessState::Ended(failure) = self.state(node)? else { return None };
        Some(failure)
    }

    /// Waits until any process ends by itself.
    pub async fn process_ended(&self) {
        self.shared.ended.notified().await;
    }

    /// The state of the process of a node; `None` if there is no process.
    fn state(&self, node: NodeId) -> Option<ProcessState> {
        Some(self.server(node).process.borrow().as_ref()?.state.borrow().clone())
    }

    /// The actor registry of a node, to inject panics and stalls; `None` while the node is not up.
    pub fn registry(&self, node: NodeId) -> Option<Arc<Registry>> {
        let ProcessState::Up(registry, ..) = self.state(node)? else { return None };
        Some(registry)
    }

    /// The router of a node; `None` while the node is not up.
    pub(super) fn router(&self, node: NodeId) -> Option<Arc<Router>> {
        let ProcessState::Up(.., router) = self.state(node)? else { return None };
        Some(router)
    }

    /// The faults of Raft messages from one node to another; `None` while the sender is not up. They are reset when
    /// the sender restarts.
    pub fn link_faults(&self, from: NodeId, to: NodeId) -> Option<Arc<LinkFaults>> {
        let ProcessState::Up(_, links, _) = self.state(from)? else { return None };
        links.lock().unwrap_or_else(PoisonError::into_inner).get(&to).cloned()
    }

    /// The leader of shard 1.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader_of(ShardId(1))
    }

    /// The leader of a shard among the running nodes. If several nodes believe that they lead, the highest term wins.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        let leads = |node: &NodeId| {
            let leads = |replica: &Replica| (replica.role == Some(Role::Leader)).then_some(replica.term);
            let term = self.shared.watch.replica_of(shard, *node, leads);
            term.flatten().map(|term| (term, *node))
        };
        self.shared.servers.keys().filter_map(leads).max().map(|(_, node)| node)
    }

    /// The voters in the leader's log: two sets during a membership change.
    pub fn members(&self, shard: ShardId) -> Vec<BTreeSet<NodeId>> {
        let membership = |leader| self.shared.watch.replica_of(shard, leader, |replica| replica.membership());
        let membership = self.leader_of(shard).and_then(membership);
        let sets = membership.map(|membership| vec![membership.voters, membership.outgoing]);
        sets.unwrap_or_default().into_iter().filter(|nodes| !nodes.is_empty()).collect()
    }

    /// Waits until each shard has a leader that all its running replicas follow. Returns the leader of shard 1.
    ///
    /// # Errors
    /// A message, if this takes longer than `limit`.
    pub async fn wait_for_leader(&self, limit: Duration) -> Result<NodeId, String> {
        let is_led = async {
            while !self.shards().all(|shard| self.is_led(shard)) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let led = tokio::time::timeout(limit, is_led).await.ok().and_then(|()| self.leader());
        led.ok_or_else(|| format!("no leader that all replicas follow after {limit:?}"))
    }

    /// Whether all running replicas of a shard follow the same leader.
    pub fn is_led(&self, shard: ShardId) -> bool {
        let Some(leader) = self.leader_of(shard) else { return false };
        let follows = |node: &NodeId| {
            let follows = |replica: &Replica| replica.leader == Some(leader);
            *node == leader
                || !self.is_up(*node)
                || self.shared.watch.replica_of(shard, *node, follows).unwrap_or(false)
        };
        self.replicas(shard).iter().all(follows)
    }
}

/// Returns the address of a node.
pub fn address(node: NodeId) -> String {
    format!("{node}:1")
}
