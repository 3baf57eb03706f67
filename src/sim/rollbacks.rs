//! The scenario `rollbacks`: an operator changes the cluster, and then machines go back to snapshots from before that.
//!
//! `steps`: the changes. `restore`: the outage, the boots, and the rules. `stored`: what a disk contains.

mod restore;
mod steps;
mod stored;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, address};
use super::machine::Volume;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan};
use crate::client::Client;
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::node::monitoring::cluster_status::ask_statuses;
use crate::node::monitoring::survey::Survey;

const SECOND: Duration = Duration::from_secs(1);

/// The beginning of all keys. Each is written once.
const PREFIX: &str = "~rollbacks/";

/// The volumes of the running nodes at one time.
struct Snapshot {
    at: Duration,
    map: ClusterMap,
    volumes: BTreeMap<NodeId, Volume>,
}

pub(super) struct Rollbacks {
    cluster: Cluster,
    random: RefCell<Rng>,
    snapshots: RefCell<Vec<Snapshot>>,
    last_key: Cell<u64>,
    acknowledged: RefCell<BTreeSet<String>>,
}

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let (nodes, shards) = [(1, 1), (1, 1), (1, 2), (3, 1), (3, 2), (5, 1), (6, 2), (6, 2)][random.usize(..8)];
    let mut options = plan.cluster_options(random.u64(..), nodes);
    let shards = plan.shards.unwrap_or(shards);
    if nodes == 6 && shards > 1 {
        options.groups = (0..6).map(|at| GroupId(1 + at / 3)).collect();
    }
    options.spares = 6;
    let config = &mut options.config;
    config.cluster.shards = shards;
    config.healing.enabled = true;
    config.raft.election_timeout_ms = [300, 600][random.usize(..2)];
    config.storage.snapshot_after_log_bytes = [1 << 10, 1 << 20][random.usize(..2)];
    let cluster = Cluster::start(options);
    cluster.watch().coverage().declare(&[steps::ORDINARY], &[steps::RECOVERED]);
    cluster.watch().coverage().declare(restore::CHECKS, restore::EXEMPTIONS);
    let run = Rollbacks::new(&cluster);
    let result = async {
        run.change_cluster().await?;
        run.restore(&BTreeSet::new(), Vec::new()).await
    };
    cluster.watch().check(result.await);
    Outcome::finish(&cluster, Vec::new())
}

impl Rollbacks {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Rollbacks {
            cluster: cluster.clone(),
            random: RefCell::new(Rng::with_seed(cluster.random())),
            snapshots: RefCell::default(),
            last_key: Cell::new(0),
            acknowledged: RefCell::default(),
        }
    }

    /// Copies the volumes of the running nodes, except for those in `except`.
    pub(super) fn take_snapshot(&self, except: &BTreeSet<NodeId>) {
        let cluster = &self.cluster;
        let Some(map) = cluster.map() else { return };
        let mut nodes = cluster.nodes();
        nodes.retain(|node| !except.contains(node) && map.is_member(*node));
        nodes.retain(|node| cluster.router(*node).is_some() && cluster.machine(*node).files.map().is_some());
        if nodes.is_empty() {
            return;
        }
        let volumes = nodes.into_iter().map(|node| (node, cluster.machine(node).copy_volume())).collect();
        let snapshot = Snapshot { at: cluster.watch().now(), map: ClusterMap::clone(&map), volumes };
        self.snapshots.borrow_mut().push(snapshot);
    }

    fn reach(&self, check: &'static str) {
        self.cluster.watch().coverage().reach(check);
    }

    fn excuse(&self, exemption: &'static str) {
        self.cluster.watch().coverage().excuse(exemption);
    }

    fn draw(&self, below: u64) -> u64 {
        self.random.borrow_mut().u64(..below)
    }

    fn choose<T>(&self, items: impl IntoIterator<Item = T>) -> T {
        self.random.borrow_mut().choice(Vec::from_iter(items)).expect("there is something to choose")
    }

    async fn pause(&self, longest_ms: u64) {
        sleep(Duration::from_millis(self.draw(longest_ms))).await;
    }

    fn map(&self) -> ClusterMap {
        ClusterMap::clone(&self.cluster.map().expect("the cluster exists"))
    }

    fn sharding(&self) -> Sharding {
        Sharding::new(self.cluster.config().cluster.shards)
    }

    /// Starts a client that is given these nodes.
    async fn client_of(&self, nodes: impl IntoIterator<Item = NodeId>, deadline: Duration) -> Client {
        let client = self.cluster.start_client("operator", |options| {
            options.endpoints = nodes.into_iter().map(address).collect();
            options.deadline = Some(deadline);
        });
        client.await
    }

    /// Writes a new key into a shard, and returns it.
    async fn write(&self, client: &Client, shard: ShardId) -> Result<String, Broken> {
        let key = loop {
            self.last_key.update(|last| last + 1);
            let key = format!("{PREFIX}{}", self.last_key.get());
            if self.sharding().shard_of(key.as_bytes()) == shard {
                break key;
            }
        };
        self.cluster.watch().counts().calls += 1;
        let written = client.put(key.clone(), vec![b'v'; 200]).await;
        written.map_err(|error| (PROGRESS, format!("a put fails: {error}")))?;
        self.cluster.watch().counts().acknowledged += 1;
        self.acknowledged.borrow_mut().insert(key.clone());
        Ok(key)
    }

    /// Writes a few keys into each data shard. Returns the first key of each, which the disks record as committed.
    async fn write_everywhere(&self) -> Result<BTreeMap<ShardId, String>, Broken> {
        let client = self.client_of(self.cluster.nodes(), RECOVERY).await;
        let mut first = BTreeMap::new();
        for shard in self.sharding().all() {
            for _ in 0..self.choose([2, 2, 10]) {
                let key = self.write(&client, shard).await?;
                first.entry(shard).or_insert(key);
            }
        }
        Ok(first)
    }

    /// Does what `quorate status` does.
    async fn status(&self, map: &ClusterMap) -> Survey {
        let client = self.client_of(map.members().map(|(node, _)| node), SECOND).await.failing_fast();
        Survey::of(ask_statuses(&client, map).await, Some(map)).complete(&client).await
    }

    /// Repeats a check until it passes.
    async fn eventually(&self, check: impl AsyncFn() -> Result<(), Broken>) -> Result<(), Broken> {
        let end = Instant::now() + RECOVERY;
        loop {
            match check().await {
                Err(_) if Instant::now() < end => sleep(SECOND).await,
                result => return result,
            }
        }
    }
}
