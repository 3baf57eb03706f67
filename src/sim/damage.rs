//! The scenario `damage`: files rot, shrink and vanish, and directories are emptied, rolled back and cloned.
//!
//! In most runs, one node at a time is damaged while clients work and other faults go on, and the cluster must heal by
//! itself. `beyond` has the runs with more damage than that, and `harm` what happens to the files.

mod beyond;
mod harm;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use self::harm::Harm;
use super::cluster::{Cluster, address};
use super::faults::Fault;
use super::machine::{Machine, Volume};
use super::nemesis::{LONGEST_HANG, Nemesis};
use super::process::ProcessTasks;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan, recover};
use super::shard_view::Replica;
use super::trace::Who;
use super::workload::{WorkloadClient, WorkloadOptions, check_history_of};
use crate::actors::shard::observer::ObserverHandle;
use crate::logic::cluster::{Catalog, CatalogChange, ClusterChange};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::integrity::Alarm;
use crate::maintenance::backup::record;
use crate::node::assembly::Node;
use crate::node::platform::environment::NodeFiles;

const HEALS: &str = "redundancy returns without an operator";
const NO_FALSE_ALARM: &str = "no heal or alarm without a cause";
const NOTICED: &str = "damage is noticed";
const KNOWS_BACKUP: &str = "every node knows the date of the last verified backup";

const SECOND: Duration = Duration::from_secs(1);

/// The faults that this scenario replaces, or that would damage a second node or end leases early.
const EXCLUDED: [Fault; 4] = [Fault::BitFlip, Fault::Wipe, Fault::Replace, Fault::ClockLeap];
/// The faults after which nodes still remember their peers.
const OF_LINKS: [Fault; 7] = [
    Fault::Partition,
    Fault::OneWay,
    Fault::SlowLink,
    Fault::Loss,
    Fault::Duplicate,
    Fault::Reorder,
    Fault::Reset,
];

pub(super) struct Damage {
    cluster: Cluster,
    kinds: Vec<Fault>,
    random: RefCell<fastrand::Rng>,
    /// The nodes that were ever damaged.
    damaged: RefCell<BTreeSet<NodeId>>,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let mut kinds = plan.faults.draw(&mut random);
    kinds.retain(|kind| !EXCLUDED.contains(kind));
    let is_beyond = plan.seed % 3 == 2;
    let shards = plan.shards.unwrap_or_else(|| [1, 1, 2][random.usize(..3)]);
    let mut options = plan.cluster_options(random.u64(..), 3);
    if !is_beyond && random.u8(..4) == 0 {
        options.nodes = if shards > 1 { 6 } else { plan.nodes.max(3) };
        options.groups = (0..6).map(|at| GroupId(if shards > 1 { 1 + at / 3 } else { 1 })).collect();
    }
    let config = &mut options.config;
    config.cluster.shards = shards;
    config.healing.enabled = true;
    config.healing.max_per_day = 100;
    config.scrub.interval_ms = [1000, 60_000][random.usize(..2)];
    config.healing.compare_interval_ms = [1000, 10_000][random.usize(..2)];
    config.raft.election_timeout_ms = [300, 600][random.usize(..2)];
    // A snapshot of the leader would replace a diverged replica before any comparison.
    config.storage.snapshot_after_log_bytes = if is_beyond || random.bool() { 1 << 20 } else { 2 << 10 };
    let cluster = if is_beyond { Cluster::start_unobserved(options) } else { Cluster::start(options) };
    let run = Damage::new(&cluster, kinds, random);
    let result = if is_beyond { run.damage_beyond_repair().await } else { run.damage_minorities(plan).await };
    if !run.cluster.watch().is_violated() {
        run.cluster.watch().check(result);
    }
    Outcome::finish(&run.cluster, if is_beyond { Vec::new() } else { run.kinds })
}

impl Damage {
    pub(super) fn new(cluster: &Cluster, kinds: Vec<Fault>, random: fastrand::Rng) -> Self {
        Damage { cluster: cluster.clone(), kinds, random: RefCell::new(random), damaged: RefCell::default() }
    }

    fn draw(&self, below: u64) -> u64 {
        self.random.borrow_mut().u64(..below)
    }

    fn choose<T>(&self, items: impl IntoIterator<Item = T>) -> Option<T> {
        self.random.borrow_mut().choice(Vec::from_iter(items))
    }

    fn any_node(&self) -> NodeId {
        self.choose(self.cluster.nodes()).expect("a cluster has nodes")
    }

    async fn pause(&self, longest_ms: u64) {
        sleep(Duration::from_millis(self.draw(longest_ms))).await;
    }

    async fn eventually(
        &self,
        rule: &'static str,
        what: &str,
        holds: impl Fn() -> bool,
    ) -> Result<(), Broken> {
        let end = Instant::now() + RECOVERY;
        while !holds() {
            if Instant::now() >= end || self.cluster.watch().is_violated() {
                return Err((rule, format!("{what} after {RECOVERY:?}")));
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// The newest catalog that any node has stored.
    fn catalog(&self) -> Catalog {
        let nodes = self.cluster.nodes().into_iter();
        let catalogs = nodes.filter_map(|node| self.cluster.machine(node).files.read_catalog().ok());
        catalogs.max_by_key(|catalog| catalog.number).unwrap_or_default()
    }

    /// The alarms of all running nodes.
    pub(super) fn alarms(&self) -> BTreeSet<Alarm> {
        let routers = self.cluster.nodes().into_iter().filter_map(|node| self.cluster.router(node));
        routers.flat_map(|router| router.integrity().alarms.into_keys()).collect()
    }

    /// Whether the node runs on the directory that the cluster expects, and votes in all its shards.
    pub(super) fn is_whole(&self, node: NodeId) -> bool {
        let cluster = &self.cluster;
        let Some((router, map)) = cluster.router(node).zip(cluster.map()) else { return false };
        let since = self.catalog().healed_since(node);
        let is_settled = |replica: &Replica| {
            let membership = replica.membership();
            replica.role.is_some() && membership.placement >= since && !membership.is_joint()
        };
        let is_in_place = |shard| {
            let replicas = cluster.replicas(shard);
            let is_settled = |node| cluster.watch().replica_of(shard, node, is_settled) == Some(true);
            cluster.leader_of(shard).is_some_and(is_settled)
                && (is_settled(node) || !replicas.contains(&node))
                && cluster.members(shard) == [replicas]
        };
        map.node_of(router.me().store) == Some(node)
            && router.integrity().healing.is_none()
            && cluster.shards().all(is_in_place)
    }

    async fn wait_until_whole(&self) -> Result<(), Broken> {
        for node in self.cluster.nodes() {
            self.eventually(HEALS, &format!("{node} does not vote"), || self.is_whole(node)).await?;
        }
        Ok(())
    }

    async fn damage_minorities(&self, plan: &RunPlan) -> Result<(), Broken> {
        let cluster = &self.cluster;
        self.wait_until_whole().await?;
        let stopped = Rc::new(Cell::new(false));
        let workload = WorkloadOptions { think: SECOND, leases: true, lease_reads: false, padding: 300 };
        let mut clients = Vec::new();
        for number in 1..=plan.clients {
            let client = WorkloadClient::new(cluster, number, workload).await.expect("its options are valid");
            clients.push(spawn_local(client.run(stopped.clone())));
        }
        let copied = self.any_node();
        let first_volume = cluster.machine(copied).copy_volume();
        // `first_volume` was copied earlier, so it has no record of these backups.
        let backup_ms = self.note_backup().await?;

        let nemesis = Nemesis::new(cluster, self.kinds.clone());
        // The damage ends with the other faults, in whatever step it is.
        tokio::select! {
            biased;
            () = nemesis.run(plan.duration) => {}
            () = self.damage_in_turn() => {}
        }
        nemesis.retire();
        if nemesis.injects(Fault::Hang) {
            sleep(LONGEST_HANG).await;
        }
        for node in self.damaged.borrow().iter() {
            self.restart(*node);
        }
        self.wait_until_whole().await?;
        match self.draw(5) {
            0 => self.roll_back(copied, &first_volume).await?,
            1 => self.roll_back(copied, &cluster.machine(copied).copy_volume()).await?,
            2 => self.run_twin(copied).await?,
            _ => {}
        }

        stopped.set(true);
        for client in clients {
            let ended =
                timeout(RECOVERY, client).await.map_err(|_| (PROGRESS, "clients still wait".to_owned()))?;
            ended.map_err(|error| ("clients", error.to_string()))?;
        }
        recover(cluster, &nemesis, RECOVERY).await?;
        for node in cluster.nodes() {
            let knows =
                || cluster.router(node).is_some_and(|it| it.integrity().last_backup_unix_ms == backup_ms);
            self.eventually(KNOWS_BACKUP, &format!("{node} has another date"), knows).await?;
        }
        if let Some((node, heals)) =
            self.catalog().heals.iter().find(|(node, _)| !self.damaged.borrow().contains(node))
        {
            return Err((NO_FALSE_ALARM, format!("{node} has healed: {}", heals.cause)));
        }
        if let Some(alarm) = self.alarms().first() {
            return Err((NO_FALSE_ALARM, format!("the alarm {} is raised", alarm.name())));
        }
        cluster.watch().end();
        let shards = Some(cluster.config().cluster.shards);
        check_history_of(&cluster.watch().calls(), shards).map_err(|what| ("linearizability", what))
    }

    /// Tells the cluster of up to two verified backups, whose clocks may disagree. Returns the date of the last.
    async fn note_backup(&self) -> Result<Option<u64>, Broken> {
        let client = self.cluster.client_with_deadline("operator", RECOVERY).await;
        let mut last_ms = None;
        for _ in 0..self.draw(3) {
            let unix_ms = self.draw(1 << 40);
            let noted = record::note(&client, UNIX_EPOCH + Duration::from_millis(unix_ms)).await;
            noted.map_err(|error| (PROGRESS, format!("cannot note a backup: {error}")))?;
            last_ms = Some(unix_ms);
        }
        Ok(last_ms)
    }

    fn restart(&self, node: NodeId) {
        self.cluster.crash(node);
        self.cluster.start_node(node);
    }

    /// Damages one node after the other, forever. A node may be hit again while it heals.
    async fn damage_in_turn(&self) {
        let cluster = &self.cluster;
        loop {
            let node = self.any_node();
            self.damaged.borrow_mut().insert(node);
            for _ in 0..[1, 1, 2][self.draw(3) as usize] {
                self.pause(2000).await;
                self.disturb().await;
                self.damage(node).await;
            }
            while !self.is_whole(node) {
                cluster.run_for(Duration::from_millis(50)).await;
            }
        }
    }

    /// May move a shard, or let a disk hang, just before a heal.
    async fn disturb(&self) {
        let cluster = &self.cluster;
        if self.kinds.contains(&Fault::SlowDisk) && self.draw(3) == 0 {
            let node = self.any_node();
            cluster.watch().fault(Who::Node(node), "its disk hangs".to_owned());
            cluster.machine(node).latency.stall(Duration::from_millis(self.draw(5000)));
        }
        if cluster.map().is_some_and(|map| map.groups.contains_key(&GroupId(2))) {
            let change = ClusterChange::Move { shard: ShardId(1), to: GroupId(1 + self.draw(2) as u32) };
            let _ = cluster.client_with_deadline("operator", SECOND).await.change_cluster(change).await;
        }
    }

    pub(super) async fn damage(&self, node: NodeId) {
        let harm = self.choose(Harm::ALL).expect("there are kinds of harm");
        if harm != Harm::Empty && self.draw(2) == 0 {
            self.harm(node, harm, false);
            self.pause(4000).await;
        } else {
            let is_clean = self.draw(2) == 0 && self.cluster.router(node).is_some();
            let is_sealed = is_clean && timeout(SECOND, self.cluster.stop_cleanly(node)).await == Ok(true);
            self.cluster.crash(node);
            self.harm(node, harm, is_sealed);
        }
        // A start reads all that the node needs, so no damage is left when the next node is hit.
        self.restart(node);
    }

    /// Gives a node an older volume, after all other nodes have heard of a later write.
    async fn roll_back(&self, node: NodeId, volume: &Volume) -> Result<(), Broken> {
        let cluster = &self.cluster;
        if !cluster.shards().any(|shard| shard != ShardId::SYSTEM && cluster.replicas(shard).contains(&node))
        {
            return Ok(());
        }
        self.write_everywhere("before-rollback").await?;
        // A link may need its idle timeout to notice that an earlier fault has broken it.
        sleep(7 * SECOND).await;
        cluster.watch().fault(Who::Node(node), "its volume is rolled back".to_owned());
        self.damaged.borrow_mut().insert(node);
        let heals = || self.catalog().heals.get(&node).map_or(0, |heals| heals.count);
        let before = heals();
        cluster.crash(node);
        cluster.machine(node).restore_volume(volume);
        cluster.start_node(node);
        let nemesis = Nemesis::new(
            cluster,
            self.kinds.iter().copied().filter(|kind| OF_LINKS.contains(kind)).collect(),
        );
        nemesis.run(2 * SECOND).await;
        self.eventually(NOTICED, &format!("{node} runs on an older copy"), || heals() > before).await?;
        self.wait_until_whole().await
    }

    /// Runs a copy of a node at another address.
    async fn run_twin(&self, node: NodeId) -> Result<(), Broken> {
        let cluster = &self.cluster;
        sleep(7 * SECOND).await;
        cluster.watch().fault(Who::Node(node), "a copy of it starts".to_owned());
        let store = cluster.machine(node).store();
        let twin = Machine::new(cluster.random(), cluster.network().host("twin"), ObserverHandle::default());
        twin.restore_volume(&cluster.machine(node).copy_volume());
        let mut config = cluster.config().clone();
        config.cluster.nodes[node.0 as usize - 1].address = "twin:1".to_owned();
        let process = ProcessTasks::start();
        drop(process.spawn(async move {
            let mut running = Node::start_in(&twin, &config, node).await?;
            let failure = running.failed().await;
            running.stop_now().await;
            twin.heal(&config, node, failure).await
        }));
        self.eventually(NOTICED, "a twin raises no alarm", || self.alarms().contains(&Alarm::ClonedNode))
            .await?;
        process.kill();
        let member = cluster.map().expect("the cluster exists").nodes[&node].clone();
        if member.address != address(node) || member.store != store {
            return Err((NO_FALSE_ALARM, format!("a twin has displaced {node}")));
        }
        sleep(5 * SECOND).await;
        self.clear_alarms().await
    }

    async fn clear_alarms(&self) -> Result<(), Broken> {
        let client = self.cluster.client_with_deadline("operator", RECOVERY).await;
        let cleared = client.change_catalog(0, CatalogChange::ClearAlarms).await;
        cleared.map_err(|error| (PROGRESS, format!("cannot clear the alarms: {error}")))?;
        self.eventually(NO_FALSE_ALARM, "an alarm is not cleared", || self.alarms().is_empty()).await
    }

    /// Writes enough keys that each data shard gets several.
    async fn write_everywhere(&self, value: &str) -> Result<(), Broken> {
        let client = self.cluster.client_with_deadline("writer", RECOVERY).await;
        for number in 0..8 * self.cluster.config().cluster.shards {
            let written = client.put(format!("~damage/{number}"), value.to_owned()).await;
            written.map_err(|error| (PROGRESS, format!("a put fails: {error}")))?;
        }
        Ok(())
    }
}
