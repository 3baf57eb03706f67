//! The test environment: a simulated cluster with the faults of the course's network, and the history of its clients.
//!
//! The course's network (`labrpc`) transports calls that succeed or fail. Here it transports packets on connections
//! that may break, so the faults are translated:
//!
//! * A call takes almost no time. Here a packet takes up to 5 ms with the first seed. With other seeds the limit is
//!   between 5 and 50 ms, unless the network is unreliable or the scenario measures speed. This varies how much is in
//!   flight at once.
//! * An unreliable network delays calls by 0 to 26 ms and reorders them. Here it does the same to packets between
//!   nodes. Packets between a client and a node stay in order.
//! * An unreliable network loses 10 % of requests and replies, and the caller learns it immediately. Here 10 % of the
//!   packets between nodes are lost silently. A client's connections break every 160 ms on average. This loses
//!   everything in flight in both directions, and the client learns it immediately.
//! * A call to a disconnected or dead server fails after 0 to 99 ms. Here a partitioned link holds back all packets
//!   until it is healed, and only a timeout reveals it. A dead server refuses connections.
//! * A crash keeps the two byte strings of the persister. Here the machine loses power and all unsynced data.
//! * `maxraftstate` is the number of log bytes after which a snapshot is taken. No entries are kept below it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate::internal::logic::kv::op::{Command, Compare, Op, OpResult, Range, Txn, Version};
use quorate::internal::sim::{Cluster, ClusterOptions};
use quorate::logic::ids::{GroupId, NodeId};
use quorate::logic::verify::{self, Answer, Operation};
use quorate::{Client, Error};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

/// One second, which the course's tester considers enough for an election.
pub const SECOND: Duration = Duration::from_secs(1);
/// The maximum latency of a packet on a quick network.
const QUICK_LATENCY: Duration = Duration::from_millis(5);
/// The maximum latency of a packet on the slowest of the other networks, in milliseconds.
const MAX_LATENCY_MS: u64 = 50;
/// The additional delay on an unreliable network.
const EXTRA_DELAY: Duration = Duration::from_millis(26);
/// The packet loss of an unreliable network, in thousandths.
const LOSS_PERMILLE: u16 = 100;
/// The maximum time between two breaks of a client's connection, in milliseconds.
const MAX_BREAK_INTERVAL_MS: u64 = 320;
/// The maximum size of a log entry in these scenarios, including its frame.
const ENTRY_BYTES: u64 = 80;

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[derive(Clone, Copy)]
pub struct Setup {
    pub servers: u64,
    /// The number of shards, and of replica groups that can hold them; see [`super::groups`]. With 1 and 1 all
    /// servers form one group.
    pub shards: u32,
    pub groups: u64,
    pub reliable: bool,
    /// Whether the network is quick with every seed, for scenarios that measure speed.
    pub quick: bool,
    /// Whether the store keeps its past revisions, as it does by default.
    pub keeps_history: bool,
    /// The number of log bytes after which a snapshot is taken; `None` disables snapshots.
    pub max_raft_state: Option<u64>,
}

pub struct Lab {
    pub cluster: Cluster,
    pub setup: Setup,
    /// The maximum latency of a packet.
    latency: Duration,
    random: RefCell<fastrand::Rng>,
    hosts: RefCell<BTreeSet<String>>,
    events: Cell<u64>,
    history: RefCell<Vec<Operation>>,
    main_clerk: RefCell<Option<Rc<Clerk>>>,
    /// Clerks that are kept until the end of the run.
    kept: RefCell<Vec<Rc<Clerk>>>,
    started: Instant,
}

/// Tells tasks to stop.
#[derive(Clone, Default)]
pub struct Stop(Rc<Cell<bool>>);

impl Stop {
    pub fn set(&self) {
        self.0.set(true);
    }

    pub fn is_set(&self) -> bool {
        self.0.get()
    }
}

/// Returns the maximum latency of a packet for this seed.
fn latency(seed: u64, setup: Setup) -> Duration {
    if seed == 0 || setup.quick || !setup.reliable {
        return QUICK_LATENCY;
    }
    ms(fastrand::Rng::with_seed(!seed).u64(QUICK_LATENCY.as_millis() as u64..=MAX_LATENCY_MS))
}

impl Lab {
    /// Starts the servers and waits for a leader.
    pub async fn start(seed: u64, setup: Setup) -> Rc<Lab> {
        let started = Instant::now();
        let mut options = ClusterOptions::new(seed, setup.servers);
        options.config.storage.snapshot_after_log_bytes = setup.max_raft_state.unwrap_or(u64::MAX);
        if !setup.keeps_history {
            options.config.history.max_bytes = 0;
        }
        // Old log segments also trigger snapshots. With this size everything fits into the first segment.
        options.config.storage.segment_bytes = 8 << 20;
        if setup.shards > 1 {
            options.nodes = 6;
            options.groups = [0, 0, 0, 1, 1, 1].map(GroupId).into();
            options.spares = 3 * (setup.groups - 1);
            options.config.cluster.shards = setup.shards;
        }
        let lab = Rc::new(Lab {
            cluster: Cluster::start(options),
            setup,
            latency: latency(seed, setup),
            random: RefCell::new(fastrand::Rng::with_seed(seed)),
            hosts: RefCell::default(),
            events: Cell::new(0),
            history: RefCell::default(),
            main_clerk: RefCell::default(),
            kept: RefCell::default(),
            started,
        });
        lab.leader().await;
        if setup.groups > 1 {
            let client = lab.cluster.client("founder", |_| {}).await.expect("the client connects");
            for _ in 3..3 * setup.groups {
                lab.cluster.join(&client, None).await.expect("the node joins");
            }
        }
        let nodes = lab.nodes();
        for from in &nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                lab.cluster.delay(*from, *to, Duration::ZERO..=lab.latency);
            }
        }
        if !setup.reliable {
            let weak = Rc::downgrade(&lab);
            spawn_local(async move {
                while let Some(lab) = weak.upgrade() {
                    lab.set_link_faults();
                    drop(lab);
                    sleep(ms(50)).await;
                }
            });
        }
        lab.leader().await;
        let main_clerk = lab.clerk().await;
        *lab.main_clerk.borrow_mut() = Some(main_clerk);
        lab
    }

    /// Ends the run and checks that no invariant was violated. Returns how long it took.
    pub fn finish(&self) -> Duration {
        assert_eq!(self.cluster.watch().violations(), []);
        self.started.elapsed()
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        self.cluster.nodes()
    }

    pub fn random_below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().u64(0..bound)
    }

    /// Makes the network unreliable. Must be repeated, because a restarted process begins without faults.
    fn set_link_faults(&self) {
        for from in self.nodes() {
            for to in self.nodes() {
                if let Some(faults) = self.cluster.link_faults(from, to) {
                    faults.set_drop_permille(LOSS_PERMILLE);
                    faults.set_jitter_ms(EXTRA_DELAY.as_millis() as u64);
                }
            }
        }
    }

    /// Waits for a leader that all running servers follow. There must be one within 5 s after any fault.
    pub async fn leader(&self) -> NodeId {
        let mut found = self.cluster.wait_for_leader(5 * SECOND).await;
        if found.is_err() && !self.setup.reliable {
            // With 10 % packet loss some server may always be about to follow, so any active leader is enough.
            found = self.cluster.leader().ok_or_else(|| "there is no leader".to_owned());
        }
        found.expect("a leader")
    }

    // --- faults ---

    /// Partitions the servers into two sides that cannot reach each other.
    pub fn partition(&self, one: &[NodeId], other: &[NodeId]) {
        self.connect_all();
        self.cluster.partition(one, other, true);
    }

    pub fn connect_all(&self) {
        let nodes = self.nodes();
        self.cluster.partition(&nodes, &nodes, false);
    }

    /// Isolates a server from the other servers, or reconnects it.
    pub fn isolate(&self, server: NodeId, cut: bool) {
        self.cluster.isolate(server, cut);
    }

    /// Returns a majority without the leader, and a minority with it.
    pub async fn make_partition(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let leader = self.leader().await;
        let others: Vec<NodeId> = self.nodes().into_iter().filter(|node| *node != leader).collect();
        let (majority, rest) = others.split_at(self.nodes().len() / 2 + 1);
        (majority.to_vec(), [rest, &[leader]].concat())
    }

    /// Assigns every server to a random side of a partition, again each second.
    pub fn start_partitioner(self: &Rc<Self>, stop: Stop) -> JoinHandle<()> {
        let lab = self.clone();
        spawn_local(async move {
            while !stop.is_set() {
                let (one, other): (Vec<_>, Vec<_>) =
                    lab.nodes().iter().partition(|_| lab.random_below(2) == 0);
                lab.partition(&one, &other);
                sleep(ms(1000 + lab.random_below(200))).await;
            }
        })
    }

    pub fn crash_all(&self) {
        self.nodes().into_iter().for_each(|node| self.cluster.lose_power(node));
    }

    pub fn restart_all(&self) {
        self.nodes().into_iter().for_each(|node| self.cluster.start_node(node));
    }

    // --- clients ---

    /// Returns a clerk like that of the course: it has no session and retries forever.
    pub async fn clerk(self: &Rc<Self>) -> Rc<Clerk> {
        self.new_clerk(true, &self.nodes()).await
    }

    /// Returns a clerk with a session, whose requests take effect exactly once.
    pub async fn session(self: &Rc<Self>) -> Rc<Clerk> {
        self.new_clerk(false, &self.nodes()).await
    }

    /// Returns a clerk that can only reach these servers.
    pub async fn new_clerk(self: &Rc<Self>, stateless: bool, servers: &[NodeId]) -> Rc<Clerk> {
        let number = self.hosts.borrow().len() as u64;
        let host = format!("c{number}");
        self.hosts.borrow_mut().insert(host.clone());
        self.set_client_delay(&host);
        let adjust = |options: &mut quorate::ClientOptions| {
            options.stateless = stateless;
            options.deadline = None;
        };
        let client = self.cluster.client(&host, adjust).await.expect("the client connects");
        let clerk = Rc::new(Clerk { lab: Rc::downgrade(self), number, host, client });
        clerk.reach(servers);
        if !self.setup.reliable {
            self.break_connections(&clerk);
        }
        clerk
    }

    pub fn set_client_delay(&self, host: &str) {
        let longest = if self.setup.reliable { self.latency } else { self.latency + EXTRA_DELAY };
        for node in self.nodes() {
            let node = node.to_string();
            self.cluster.network().set_delay(host, &node, Duration::ZERO..=longest);
            self.cluster.network().set_delay(&node, host, Duration::ZERO..=longest);
        }
    }

    fn break_connections(self: &Rc<Self>, clerk: &Rc<Clerk>) {
        let (lab, clerk) = (Rc::downgrade(self), Rc::downgrade(clerk));
        spawn_local(async move {
            while let (Some(lab), Some(clerk)) = (lab.upgrade(), clerk.upgrade()) {
                let leader = lab.cluster.leader().unwrap_or(NodeId(1));
                lab.cluster.network().break_connections(&clerk.host, &leader.to_string());
                let pause = lab.random_below(MAX_BREAK_INTERVAL_MS);
                drop((lab, clerk));
                sleep(ms(pause)).await;
            }
        });
    }

    /// Returns the clerk for checks between the steps of a scenario.
    pub fn main_clerk(&self) -> Rc<Clerk> {
        self.main_clerk.borrow().clone().expect("created at the start")
    }

    /// Keeps a clerk, with its sessions, until the end of the run.
    pub fn keep(&self, clerk: Rc<Clerk>) {
        self.kept.borrow_mut().push(clerk);
    }

    /// Runs this many clients with a clerk each, and tells them to stop when `scenario` has ended.
    pub async fn run_clients<T: 'static, F: Future<Output = T> + 'static>(
        self: &Rc<Self>,
        clients: u32,
        scenario: impl Future<Output = ()>,
        client: impl Fn(Rc<Clerk>, Stop) -> F,
    ) -> Vec<T> {
        let stop = Stop::default();
        let mut running = Vec::new();
        for _ in 0..clients {
            running.push(spawn_local(client(self.clerk().await, stop.clone())));
        }
        scenario.await;
        stop.set();
        let mut results = Vec::new();
        for client in running {
            results.push(client.await.expect("the client does not panic"));
        }
        results
    }

    // --- the history ---

    pub fn event(&self) -> u64 {
        self.events.replace(self.events.get() + 1)
    }

    /// Checks that the answers to all clients are linearizable.
    pub fn check_linearizable(&self) {
        let history = self.history.borrow().clone();
        let report = verify::check(history, verify::DEFAULT_BUDGET).expect("the history can be checked");
        assert!(report.is_linearizable(), "{report:#?}");
    }

    // --- snapshots ---

    /// Returns an upper bound for the longest log of these servers in bytes: the number of entries after the latest
    /// snapshot, times the maximum size of an entry.
    pub async fn log_bytes(&self, servers: &[NodeId]) -> u64 {
        let mut longest = 0;
        for node in servers {
            let main_clerk = self.main_clerk();
            let status = main_clerk.client.status(*node).await.expect("the server answers");
            longest = longest.max(status.shards[0].last - status.shards[0].snapshot);
        }
        longest * ENTRY_BYTES
    }

    /// Returns the size of the largest snapshot file in bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        let files = |node: NodeId| self.cluster.machine(node).snapshots.files();
        self.nodes().into_iter().flat_map(files).map(|(_, bytes)| bytes).max().unwrap_or(0)
    }

    /// Checks the size of the logs: with snapshots at most 8 times the limit, and without them no snapshot exists. If
    /// the state is larger than the limit, its size counts instead: a snapshot is due when the log has grown as large
    /// as the state, so snapshots at most double the bytes written. (The servers of the course write their whole
    /// state every 1000 bytes.)
    pub async fn check_sizes(&self) {
        match self.setup.max_raft_state {
            Some(limit) => {
                let bytes = self.log_bytes(&self.nodes()).await;
                let state = self.snapshot_bytes();
                assert!(bytes <= 8 * limit.max(state), "the log has {bytes} bytes and the state {state}");
            }
            None => assert_eq!(self.snapshot_bytes(), 0, "snapshots are disabled"),
        }
    }
}

/// A client of a scenario.
pub struct Clerk {
    lab: std::rc::Weak<Lab>,
    pub number: u64,
    host: String,
    pub client: Client,
}

/// The result of a put by the course's clerk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    Ok,
    NoKey,
    OtherVersion,
    Maybe,
}

impl Clerk {
    fn lab(&self) -> Rc<Lab> {
        self.lab.upgrade().expect("the lab outlives its clerks")
    }

    /// Disconnects the clerk from all servers, or reconnects it.
    pub fn disconnect(&self, disconnected: bool) {
        let nodes = self.lab().nodes();
        self.reach(if disconnected { &[] } else { &nodes });
    }

    /// Allows connections to these servers only.
    pub fn reach(&self, servers: &[NodeId]) {
        let lab = self.lab();
        for node in lab.nodes() {
            let cut = !servers.contains(&node);
            lab.cluster.network().partition(&[&self.host], &[&node.to_string()], cut);
        }
    }

    /// Sends a command and records the result.
    async fn send(&self, command: Command) -> Result<OpResult, Error> {
        let lab = self.lab();
        let call = lab.event();
        let outcome = match &command {
            Command::Do(op) if op.is_read() => self.client.read(op.clone()).await,
            command => self.client.write(command.clone()).await,
        };
        let answer = match &outcome {
            // As in the course: the command may or may not have taken effect, but not after this answer.
            Err(Error::Maybe) => Answer::OkOrFailed,
            outcome => Answer::of(outcome),
        };
        let returned = lab.event();
        lab.history.borrow_mut().push(Operation { client: self.number, call, returned, command, answer });
        outcome.map(|reply| reply.result)
    }

    pub async fn put(&self, key: &str, value: &str, version: Version) -> Put {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let compare = vec![Compare::version(key.clone(), version)];
        let look = vec![Op::Range(Range::version_of(&key))];
        let txn = Txn { compare, then: vec![Op::put(key, value.to_owned())], or_else: look };
        match self.send(Command::Txn(txn)).await {
            Ok(OpResult::Txn { succeeded: true, .. }) => Put::Ok,
            Ok(OpResult::Txn { results, .. }) => match &results[..] {
                [OpResult::Records { records, .. }] if records.is_empty() => Put::NoKey,
                _ => Put::OtherVersion,
            },
            Err(Error::Maybe) => Put::Maybe,
            other => panic!("unexpected result of a put: {other:?}"),
        }
    }

    /// Returns value and version.
    pub async fn get(&self, key: &str) -> Option<(String, Version)> {
        let get = Op::Get { key: key.to_owned().into() };
        match self.send(Command::Do(get)).await {
            Ok(OpResult::Record(found)) => {
                found.map(|found| (String::from_utf8(found.value.to_vec()).expect("text"), found.version))
            }
            other => panic!("unexpected result of a get: {other:?}"),
        }
    }

    /// Puts until it succeeds, starting with this expected version. Returns the new version.
    pub async fn put_until(&self, key: &str, value: &str, mut version: Version) -> Version {
        loop {
            match self.put(key, value, version).await {
                Put::Ok => return version + 1,
                Put::Maybe | Put::OtherVersion => version += 1,
                Put::NoKey => panic!("the key {key} does not exist"),
            }
        }
    }

    pub async fn check_get(&self, key: &str, value: &str, version: Version) {
        assert_eq!(self.get(key).await, Some((value.to_owned(), version)), "{key}");
    }

    // --- the store of 2022: unconditional, exactly once ---

    pub async fn plain_get(&self, key: &str) -> String {
        self.get(key).await.map_or_else(String::new, |found| found.0)
    }

    pub async fn plain_put(&self, key: &str, value: &str) {
        let put = Op::put(key.to_owned(), value.to_owned());
        self.send(Command::Do(put)).await.expect("a session takes effect exactly once");
    }

    pub async fn append(&self, key: &str, value: &str) {
        let append = Op::Append { key: key.to_owned().into(), value: value.to_owned().into() };
        self.send(Command::Do(append)).await.expect("a session takes effect exactly once");
    }
}

impl std::ops::Deref for Clerk {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}
