//! A cluster for the tests of a program, in real or in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use actix_supervision::{Registry, State};
use futures_util::future::{LocalBoxFuture, join_all};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

use super::SeededThread;
use super::cluster::{Cluster, ClusterOptions, address};
use super::panics::INJECTED_PANIC;
use super::trace::{Kind, Who};
use crate::client::{Client, ClientOptions};
use crate::logic::ids::NodeId;
use crate::node::config::Config;

/// How long [`TestCluster::leader`] waits.
pub(super) const ELECTION_LIMIT: Duration = Duration::from_secs(60);

/// How long a crash of an actor waits for its restart. The limit is reached only if the node is paused or killed
/// meanwhile.
const RESTART_LIMIT: Duration = Duration::from_secs(60);

/// How long it waits for the status of a node, and between two attempts.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const STATUS_PAUSE: Duration = Duration::from_millis(20);

/// The longest delay of a packet in a simulation.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(10);

const NEEDS_NODE: &str = "a cluster needs at least one node";

/// Runs on the thread of the nodes.
type Request = Box<dyn FnOnce(Cluster) -> LocalBoxFuture<'static, ()> + Send>;

/// A cluster of real nodes for a test. Its network and disks are in memory, so it needs no ports and leaves no files.
/// Clones refer to the same cluster, which ends with the last of them.
///
/// ```
/// use quorate::sim::{Simulation, TestCluster};
///
/// async fn survives(cluster: TestCluster) {
///     let client = cluster.client().await;
///     client.put("greeting", "hello").await.unwrap();
///     cluster.crash_actor(cluster.leader().await, "node/shard-1/raft").await;
///     cluster.kill(cluster.leader().await).await;
///     assert!(client.get("greeting").await.unwrap().is_some());
/// }
///
/// // In real time, under `#[tokio::test]` or `#[actix::test]`:
/// # actix::System::new().block_on(async {
/// survives(TestCluster::start(3).await).await;
/// # });
///
/// // In virtual time, under `#[test]`:
/// Simulation::new().strict().seeds(0..3).run(survives);
/// ```
///
/// A [`Simulation`](super::Simulation) can also kill, pause and cut off your own processes.
///
/// Its methods panic instead of returning errors, for example if a node does not exist.
#[derive(Clone, Debug)]
pub struct TestCluster {
    requests: mpsc::UnboundedSender<Request>,
    nodes: u64,
    is_simulated: bool,
    clients: Arc<AtomicU64>,
    /// The number of clients created to find the leader. No faults are injected into these clients.
    probes: Arc<AtomicU64>,
}

impl TestCluster {
    /// Starts nodes on a thread of their own, and waits until they have a leader.
    pub async fn start(nodes: u64) -> TestCluster {
        TestCluster::start_in(nodes, None).await
    }

    /// Like [`start`](Self::start), with a MapReduce coordinator and a worker on each node. The workers use threads and
    /// a temporary directory, so they cannot run in virtual time.
    pub async fn start_with_jobs(nodes: u64) -> TestCluster {
        TestCluster::start_in(nodes, Some(tempfile::tempdir().expect("a temporary directory can be created")))
            .await
    }

    /// `jobs` is the directory of the workers, if there are any.
    async fn start_in(nodes: u64, jobs: Option<TempDir>) -> TestCluster {
        let (cluster, requests) = TestCluster::new(nodes, false);
        let run = move || {
            let mut options = options(fastrand::u64(..), nodes);
            if let Some(directory) = &jobs {
                options.config.mapreduce.enabled = true;
                options.config.set_data_root(directory.path());
            }
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let runtime = runtime.expect("a runtime without I/O can always be built");
            LocalSet::new().block_on(&runtime, async {
                let cluster = Cluster::start_unobserved(options);
                for node in cluster.nodes() {
                    cluster.machine(node).set_wall_clock(UNIX_EPOCH.elapsed().unwrap_or_default());
                }
                serve(cluster, requests).await;
            });
        };
        std::thread::Builder::new()
            .name("test-cluster".to_owned())
            .spawn(run)
            .expect("a thread can be started");
        cluster.leader().await;
        cluster
    }

    /// Runs a test in the [simulation](super), where waiting takes no time. The seed determines all delays, the clock
    /// of replicated machines and their random numbers, so it repeats a run exactly unless the test has threads, clocks
    /// or random numbers of its own.
    ///
    /// # Panics
    /// Within a tokio runtime, if the test panics, or if the nodes violate a rule of Raft.
    #[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
    pub fn simulate<T>(seed: u64, nodes: u64, test: impl AsyncFnOnce(TestCluster) -> T) -> T {
        super::simulate(async || {
            assert!(nodes > 0, "{NEEDS_NODE}");
            let _seeded = SeededThread::new(seed);
            let _named = NamedOnPanic(seed);
            let simulated = Cluster::start(options(seed, nodes));
            simulated.set_date(seed);
            for from in simulated.nodes() {
                simulated
                    .nodes()
                    .into_iter()
                    .for_each(|to| simulated.delay(from, to, Duration::ZERO..=MAX_DELAY));
            }
            let cluster = TestCluster::serving(&simulated);
            cluster.leader().await;
            let result = test(cluster.clone()).await;
            assert_eq!(simulated.watch().violations(), [], "with seed {seed}");
            result
        })
    }

    /// Returns a handle to a cluster in the simulation.
    pub(super) fn serving(simulated: &Cluster) -> TestCluster {
        let (cluster, requests) = TestCluster::new(simulated.nodes().len() as u64, true);
        spawn_local(serve(simulated.clone(), requests));
        cluster
    }

    fn new(nodes: u64, is_simulated: bool) -> (TestCluster, mpsc::UnboundedReceiver<Request>) {
        assert!(nodes > 0, "{NEEDS_NODE}");
        let (requests, receiver) = mpsc::unbounded_channel();
        (
            TestCluster { requests, nodes, is_simulated, clients: Arc::default(), probes: Arc::default() },
            receiver,
        )
    }

    /// Runs a function on the thread of the nodes.
    async fn run<T: Send + 'static>(&self, work: impl AsyncFnOnce(Cluster) -> T + Send + 'static) -> T {
        let (reply, replied) = oneshot::channel();
        // If the thread has ended, the reply is dropped.
        let _ = self
            .requests
            .send(Box::new(move |cluster| Box::pin(async { drop(reply.send(work(cluster).await)) })));
        replied.await.expect("the nodes must not panic")
    }

    /// The IDs of the nodes: 1, 2 and so on.
    pub fn nodes(&self) -> Vec<NodeId> {
        (1..=self.nodes).map(NodeId).collect()
    }

    /// Returns a new client, which can reach all nodes.
    pub async fn client(&self) -> Client {
        self.client_on(client_host(self.clients.fetch_add(1, Ordering::Relaxed))).await
    }

    /// The hosts of the clients that the test has asked for.
    pub(super) fn client_hosts(&self) -> Vec<String> {
        (0..self.clients.load(Ordering::Relaxed)).map(client_host).collect()
    }

    async fn client_on(&self, host: String) -> Client {
        let client = if self.is_simulated {
            self.run(async move |cluster| cluster.client(&host, |_| {}).await).await
        } else {
            let transport = self.run(async move |cluster| cluster.network().host(&host)).await;
            Client::connect(ClientOptions {
                transport,
                ..ClientOptions::new(self.nodes().into_iter().map(address))
            })
            .await
        };
        client.expect("a client can be started")
    }

    /// Waits until a majority follows one leader, and returns it.
    ///
    /// # Panics
    /// If there is none within a minute.
    pub async fn leader(&self) -> NodeId {
        let host = format!("probe{}", self.probes.fetch_add(1, Ordering::Relaxed));
        let client = self.client_on(host).await.with_deadline(STATUS_TIMEOUT).failing_fast();
        let began = Instant::now();
        loop {
            let statuses = join_all(self.nodes().into_iter().map(|node| client.status(node))).await;
            let leaders: Vec<Option<NodeId>> =
                statuses.into_iter().map(|status| status.ok()?.shards.first()?.leader).collect();
            for (node, leader) in self.nodes().into_iter().zip(&leaders) {
                let followers = leaders.iter().filter(|other| **other == Some(node)).count();
                if *leader == Some(node) && followers > leaders.len() / 2 {
                    return node;
                }
            }
            assert!(
                began.elapsed() < ELECTION_LIMIT,
                "no leader after {ELECTION_LIMIT:?}; is a majority running?"
            );
            sleep(STATUS_PAUSE).await;
        }
    }

    /// Kills a node. It keeps its disk, except for what it had not synced.
    pub async fn kill(&self, node: NodeId) {
        self.check(node);
        self.run(async move |cluster| kill(&cluster, node)).await;
    }

    /// Starts a node again. One that is running is killed first.
    pub async fn restart(&self, node: NodeId) {
        self.kill(node).await;
        self.run(async move |cluster| start(&cluster, node)).await;
    }

    /// Separates a node from the other nodes, until [`reconnect`](Self::reconnect). Clients still reach it.
    pub async fn cut_off(&self, node: NodeId) {
        self.check(node);
        self.run(async move |cluster| cut_off(&cluster, node, true)).await;
    }

    /// Connects a node with all other nodes again.
    pub async fn reconnect(&self, node: NodeId) {
        self.check(node);
        self.run(async move |cluster| cut_off(&cluster, node, false)).await;
    }

    /// Makes an actor of a node panic, and waits until its supervisor has started it again. `path` is as in
    /// `quorate tree`, such as `node/shard-1/raft`; `docs/supervision.md` lists the main actors.
    ///
    /// # Panics
    /// If the node is down, or has no such actor. The message lists the actors that it has.
    pub async fn crash_actor(&self, node: NodeId, path: &str) {
        self.check(node);
        let registry = self.run(async move |cluster| cluster.registry(node)).await;
        let registry = registry.unwrap_or_else(|| panic!("node {node} is not running"));
        let text = format!("node {node} has a panic in its actor {path}");
        self.run(async move |cluster| cluster.watch().fault(Who::Node(node), text)).await;
        crash(&registry, path).await;
    }

    /// Makes the clerk of a client panic, and waits until it has started again. The clerk is the actor that sends and
    /// retries the calls of the client and its clones.
    pub async fn crash_clerk(&self, client: &Client) {
        let registry = client.registry().expect("the client must be running");
        self.run(async |cluster| cluster.watch().fault(Who::World, "a clerk panics".to_owned())).await;
        crash(&registry, "client/clerk").await;
    }

    fn check(&self, node: NodeId) {
        assert!((1..=self.nodes).contains(&node.0), "the cluster has no node {node}");
    }
}

/// Makes an actor panic, and waits for its next incarnation.
async fn crash(registry: &Registry, path: &str) {
    let generation = || registry.status(path).map(|status| (status.generation, status.state));
    let before = generation().map(|(before, _)| before);
    if let Err(error) = registry.crash(path, INJECTED_PANIC) {
        panic!("{error}; there are {:?}", registry.actors());
    }
    // The actor of a connection is not restarted, and a supervisor that gives up may end the node.
    let is_pending =
        |(now, state)| state != State::Stopped && (Some(now) == before || state != State::Running);
    let began = Instant::now();
    while generation().is_some_and(is_pending) && began.elapsed() < RESTART_LIMIT {
        sleep(STATUS_PAUSE).await;
    }
}

/// Prints the seed if the test panics.
struct NamedOnPanic(u64);

impl Drop for NamedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the simulation has failed with seed {}", self.0);
        }
    }
}

fn client_host(number: u64) -> String {
    format!("c{number}")
}

pub(super) fn kill(cluster: &Cluster, node: NodeId) {
    if cluster.is_up(node) {
        cluster.watch().fault(Who::Node(node), format!("node {node} is killed"));
    }
    cluster.lose_power(node);
}

pub(super) fn start(cluster: &Cluster, node: NodeId) {
    cluster.watch().note(Who::Node(node), Kind::Heal, format!("node {node} starts again"));
    cluster.start_node(node);
}

pub(super) fn cut_off(cluster: &Cluster, node: NodeId, cut: bool) {
    if cut {
        cluster.watch().fault(Who::Node(node), format!("node {node} is cut off from the other nodes"));
    } else {
        cluster.watch().note(Who::Node(node), Kind::Heal, format!("node {node} is reconnected"));
    }
    cluster.isolate(node, cut);
}

/// The limits are the defaults, so that a test meets those of production.
pub(super) fn options(seed: u64, nodes: u64) -> ClusterOptions {
    let mut config = Config::default();
    config.storage.segment_bytes = 4 << 20;
    config.chaos.enabled = true;
    ClusterOptions { config, ..ClusterOptions::new(seed, nodes) }
}

/// Carries out requests until the last handle is dropped.
async fn serve(cluster: Cluster, mut requests: mpsc::UnboundedReceiver<Request>) {
    while let Some(request) = requests.recv().await {
        request(cluster.clone()).await;
    }
    cluster.crash_all();
}
