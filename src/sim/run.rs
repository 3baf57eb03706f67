//! A complete run: a cluster, clients and faults, and a check that no rule is violated.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster::{Cluster, ClusterOptions};
use super::coverage::Coverage;
use super::etcd::{self, EtcdClients};
use super::faults::{Fault, Faults};
use super::liveness::{check_service, check_under_commands};
use super::nemesis::{LONGEST_HANG, Nemesis};
use super::panics;
use super::past::PastClient;
use super::port_readers::PortReaders;
use super::scenario::Scenario;
use super::shard_view::Replica;
use super::trace::Line;
use super::transactors::{Transactor, check_fence};
use super::watch::{Counts, Violation, Watch};
use super::watchers::Watcher;
use super::workload::{WorkloadClient, WorkloadOptions, check_history_of, read_all};
use crate::client::Client;
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::kv::Sharding;

/// How long a cluster may take after the last fault until it serves requests and all replicas are equal.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);

/// Without faults, replicas must have moved after this many election timeouts.
const MOVE_ELECTION_TIMEOUTS: u32 = 60;

/// The number of watchers in a run.
const WATCHERS: u32 = 2;

/// The number of further clients in a run with several shards, which make transactions over them.
const TRANSACTORS: u32 = 3;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// Determines all random choices.
    pub seed: u64,
    /// The number of nodes, preferably odd and at least 3. With several shards there are at least six, in two groups.
    pub nodes: u64,
    /// The number of data shards; `None`: chosen by the seed.
    pub shards: Option<u32>,
    /// The kinds of faults to inject.
    pub faults: Faults,
    /// How long faults are injected, in virtual time.
    pub duration: Duration,
    /// The number of clients. If the seed is odd, half of them use etcd's API. With several shards, three further ones
    /// make transactions.
    pub clients: u32,
    /// Whether to record the timeline.
    pub timeline: bool,
}

impl RunPlan {
    /// A plan with five nodes, four clients and all faults for twenty seconds.
    pub fn new(seed: u64) -> RunPlan {
        RunPlan {
            seed,
            nodes: 5,
            shards: None,
            faults: Faults::All,
            duration: Duration::from_secs(20),
            clients: 4,
            timeline: false,
        }
    }

    /// The number of the clients that use etcd's API.
    fn etcd_clients(&self) -> u32 {
        if self.seed % 2 == 1 { self.clients / 2 } else { 0 }
    }

    /// Returns the options of a cluster that records the timeline if this plan asks for it.
    pub(super) fn cluster_options(&self, seed: u64, nodes: u64) -> ClusterOptions {
        ClusterOptions { timeline: self.timeline, ..ClusterOptions::new(seed, nodes) }
    }

    /// The command that reproduces this run.
    pub fn command(&self) -> String {
        let RunPlan { seed, nodes, faults, duration, clients, .. } = self;
        let duration = duration.as_millis();
        let shards = self.shards.map(|shards| format!(" --shards {shards}")).unwrap_or_default();
        format!(
            "quorate sim --seed {seed} --nodes {nodes}{shards} --faults {faults} --duration {duration}ms \
             --clients {clients}"
        )
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The violations found; empty if the run is correct.
    pub violations: Vec<Violation>,
    /// A hash of everything that happened.
    pub hash: u64,
    /// The virtual time that the run took.
    pub time: Duration,
    /// The number of replica steps that were checked.
    pub steps: u64,
    /// The number of client calls.
    pub calls: u64,
    /// The number of successful client calls.
    pub acknowledged: u64,
    /// The number of transactions over several shards that have committed.
    pub transactions: u64,
    /// The number of injected faults.
    pub faults: u64,
    /// The kinds of faults that this seed selected.
    pub kinds: Vec<Fault>,
    /// The timeline, if it was recorded.
    pub timeline: Vec<Line>,
    /// What the run has simulated.
    #[doc(hidden)]
    pub scenario: Scenario,
    /// The pairs of faults and steps that have overlapped, in the scenario `mixed`. Each is also paired with itself.
    #[doc(hidden)]
    pub overlaps: BTreeSet<(String, String)>,
    /// The checks that the run has reached, and the exemptions that it has needed.
    #[doc(hidden)]
    pub coverage: Coverage,
}

impl Outcome {
    /// Returns what the monitor knows at the end of a run. Panics are violations.
    pub(super) fn collect(watch: &Watch, kinds: Vec<Fault>) -> Outcome {
        for text in panics::take_unexpected() {
            watch.violation("no unexpected panics", text);
        }
        let Counts { calls, acknowledged, faults } = *watch.counts();
        let coverage = watch.coverage().clone();
        Outcome {
            violations: watch.violations(),
            hash: watch.hash(),
            time: watch.now(),
            steps: watch.steps(),
            calls,
            acknowledged,
            faults,
            kinds,
            timeline: watch.take_timeline(),
            coverage,
            ..Outcome::default()
        }
    }

    /// Collects the outcome of a run, and then ends the nodes of its cluster.
    pub(super) fn finish(cluster: &Cluster, kinds: Vec<Fault>) -> Outcome {
        let outcome = Outcome::collect(cluster.watch(), kinds);
        cluster.crash_all();
        outcome
    }
}

/// The rule that is violated, and how.
pub(super) type Broken = (&'static str, String);

/// The rule that the cluster completes its work after the last fault.
pub(super) const PROGRESS: &str = "progress";
/// The rule that a cluster without faults serves its clients in time.
pub(super) const LIVENESS: &str = "liveness";

/// Executes a run. A panic of the simulation itself is reported as a violation, so that it is noticed among thousands
/// of runs.
pub fn run(plan: &RunPlan) -> Outcome {
    Scenario::Store.run(plan)
}

pub(super) async fn run_store(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw(&mut random);
    let workload = workload(&kinds, &mut random);
    let cluster = Cluster::start(options(plan, &workload, &mut random));
    cluster.watch().start_oracle();
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    let afterwards = async |healed| stays_available(&cluster, &nemesis, healed).await;
    execute(plan, &nemesis, workload, nemesis.run(plan.duration), afterwards).await;
    let transactions = cluster.watch().oracle(|oracle| oracle.ledger.committed);
    Outcome { transactions, ..Outcome::finish(&cluster, kinds) }
}

/// Leases rely on the monotonic clocks of the nodes, so clients use none if these jump.
pub(super) fn workload(kinds: &[Fault], random: &mut fastrand::Rng) -> WorkloadOptions {
    let has_steady_clocks = !kinds.contains(&Fault::ClockLeap);
    WorkloadOptions {
        think: Duration::from_millis([20, 200, 1000][random.usize(0..3)]),
        leases: has_steady_clocks,
        lease_reads: has_steady_clocks && random.bool(),
        padding: [0, 0, 100, 1000][random.usize(0..4)],
    }
}

pub(super) fn options(
    plan: &RunPlan,
    workload: &WorkloadOptions,
    random: &mut fastrand::Rng,
) -> ClusterOptions {
    let mut options = plan.cluster_options(random.u64(..), plan.nodes);
    let shards = plan.shards.unwrap_or_else(|| [1, 1, 2, 4][random.usize(0..4)]);
    options.config.cluster.shards = shards;
    if shards > 1 {
        options.nodes = options.nodes.max(6);
        options.groups =
            (0..options.nodes).map(|at| GroupId(1 + u32::from(2 * at >= options.nodes))).collect();
    }
    options.spares = 6;
    let config = &mut options.config;
    config.raft.election_timeout_ms = [300, 300, 600, 1000][random.usize(0..4)];
    config.raft.lease_reads = workload.lease_reads;
    config.storage.snapshot_after_log_bytes = [2 << 10, 16 << 10, 1 << 20][random.usize(0..3)];
    config.internal.max_uncommitted_bytes = [16 << 10, 64 << 10, 64 << 20][random.usize(0..3)];
    config.internal.max_inflight_appends = [1, 4, 256][random.usize(0..3)];
    config.internal.max_append_bytes = [200, 4 << 10, 1 << 20][random.usize(0..3)];
    config.limits.session_ttl_ms = [3000, 60_000][random.usize(0..2)];
    config.history.max_bytes = [2 << 10, 32 << 10, 64 << 20][random.usize(0..3)];
    if plan.etcd_clients() > 0 {
        etcd::open_port(config);
    }
    options
}

/// Runs the clients until the `faults` have ended, and checks the cluster and the calls. `afterwards` runs when the
/// cluster has recovered, and gets the time at which the faults have ended.
pub(super) async fn execute(
    plan: &RunPlan,
    nemesis: &Nemesis,
    workload: WorkloadOptions,
    faults: impl Future<Output = ()>,
    afterwards: impl AsyncFnOnce(Instant) -> Result<(), Broken>,
) {
    let cluster = nemesis.cluster();
    let watch = cluster.watch();
    let stopped = Rc::new(Cell::new(false));
    let etcd = EtcdClients::new(cluster, nemesis.kinds(), stopped.clone());
    let mut clients = Vec::new();
    let native = plan.clients - plan.etcd_clients();
    for number in 1..=native {
        let client = WorkloadClient::new(cluster, number, workload).await.expect("its options are valid");
        clients.push(spawn_local(client.run(stopped.clone())));
    }
    for number in native + 1..=plan.clients {
        clients.push(spawn_local(etcd.run(number, workload.think)));
    }
    let _readers = (plan.etcd_clients() > 0).then(|| PortReaders::start(cluster));
    let shards = cluster.shards().filter(|shard| *shard != ShardId::SYSTEM).count() as u32;
    let transactors = if shards > 1 { TRANSACTORS } else { 0 };
    for number in (1..=transactors).map(|number| plan.clients + number) {
        let transactor = Transactor::new(cluster, number, workload).await;
        clients.push(spawn_local(transactor.run(stopped.clone())));
    }
    clients.push(spawn_local(PastClient::new(cluster).await.run(stopped.clone())));
    let mut watchers = Vec::new();
    for number in 1..=WATCHERS {
        watchers.push(Watcher::start(cluster, number, stopped.clone()).await);
    }
    faults.await;
    let healed = Instant::now();
    stopped.set(true);
    if watch.is_violated() {
        return;
    }
    let clients_end = async {
        for client in clients {
            if let Err(error) = client.await {
                watch.violation("clients", error.to_string());
            }
        }
    };
    if timeout(RECOVERY, clients_end).await.is_err() {
        watch.violation(PROGRESS, format!("clients are still waiting {RECOVERY:?} after the last fault"));
    }
    let recovered = async {
        recover(cluster, nemesis, RECOVERY).await?;
        afterwards(healed).await
    };
    watch.check(recovered.await);
    for watcher in watchers {
        if !watch.is_violated() {
            watch.check(watcher.catch_up(cluster, RECOVERY).await);
        }
    }
    if !watch.is_violated() {
        etcd.finish().await;
    }
    if watch.is_violated() {
        // The history cannot be checked: it lacks calls that never ended, which may have taken effect.
        return;
    }
    watch.end();
    watch.check(check_calls(watch, shards));
}

/// Checks the calls of a run that has ended.
pub(super) fn check_calls(watch: &Watch, shards: u32) -> Result<(), Broken> {
    check_fence(watch, Sharding::new(shards))?;
    let calls = watch.calls();
    let calls = watch.oracle(|oracle| oracle.ledger.settle(calls))?;
    check_history_of(&calls, Some(shards)).map_err(|what| ("linearizability", what))?;
    if shards > 1 {
        check_history_of(&calls, None).map_err(|what| ("the checker needs no number of shards", what))?;
    }
    Ok(())
}

/// Checks that a cluster that has recovered serves clients in time, also while an operator changes it.
async fn stays_available(cluster: &Cluster, nemesis: &Nemesis, healed: Instant) -> Result<(), Broken> {
    if nemesis.injects(Fault::Hang) {
        sleep_until(healed + LONGEST_HANG).await;
    }
    check_service(cluster).await?;
    if nemesis.injects(Fault::Replace) {
        check_under_commands(cluster, nemesis).await?;
        let limit = cluster.election_timeout() * MOVE_ELECTION_TIMEOUTS;
        recover(cluster, nemesis, limit).await.map_err(|(_, what)| (LIVENESS, what))?;
        check_service(cluster).await?;
    }
    Ok(())
}

/// Whether every replica is on the nodes where it belongs, and on no other node that answers.
async fn is_placed(cluster: &Cluster, client: &Client, lost: &BTreeSet<NodeId>) -> bool {
    let settled = |shard: &ShardId| cluster.members(*shard) == [cluster.replicas(*shard)];
    let settled: BTreeSet<ShardId> = cluster.shards().filter(settled).collect();
    for node in cluster.nodes().into_iter().filter(|node| !lost.contains(node) && cluster.is_up(*node)) {
        let wanted = |shard: &ShardId| cluster.replicas(*shard).contains(&node);
        if settled.iter().all(wanted) {
            continue;
        }
        let status = client.with_deadline(Duration::from_secs(1)).status(node).await;
        let is_leftover = |shard: &ShardId| settled.contains(shard) && !wanted(shard);
        if !status.is_ok_and(|status| !status.shards.iter().any(|status| is_leftover(&status.shard))) {
            return false;
        }
    }
    true
}

/// Describes why the replicas of a shard are not yet equal, in place and without transactions; `None` if they are.
fn unsettled(cluster: &Cluster, shard: ShardId, lost: &BTreeSet<NodeId>) -> Option<String> {
    let wanted = cluster.replicas(shard);
    let there: Vec<NodeId> = wanted.iter().copied().filter(|node| !lost.contains(node)).collect();
    for node in &there {
        let open = |replica: &Replica| (!replica.is_idle()).then(|| replica.transactions.clone());
        if let Some(open) = cluster.watch().replica_of(shard, *node, open).flatten() {
            return Some(format!("{shard} has transactions on {node}: {open:?}"));
        }
    }
    let state =
        |node: &NodeId| cluster.watch().replica_of(shard, *node, |replica| (replica.applied, replica.commit));
    let states: Vec<_> = there.iter().map(state).collect();
    let is_equal = states.windows(2).all(|pair| pair[0] == pair[1]);
    let members = cluster.members(shard);
    // A move may wait forever for a new node that is lost, or for a majority. It must not wait for other lost nodes.
    let is_voter = |node: &NodeId| members.iter().all(|voters| voters.contains(node));
    let can_move = 2 * there.len() > wanted.len() && wanted.intersection(lost).all(is_voter);
    let is_placed = !can_move || members == [wanted.clone()];
    (!is_equal || !is_placed)
        .then(|| format!("{shard}: {states:?}, members {members:?}, expected {wanted:?}"))
}

/// Waits after the last fault until all keys can be read and all replicas are equal.
pub(super) async fn recover(cluster: &Cluster, nemesis: &Nemesis, limit: Duration) -> Result<(), Broken> {
    let client = cluster.client_with_deadline("c0", limit).await;
    read_all(cluster.watch(), &client).await.map_err(|what| (PROGRESS, what))?;
    let deadline = Instant::now() + limit;
    loop {
        let lost = nemesis.lost();
        let unsettled = cluster.shards().find_map(|shard| unsettled(cluster, shard, &lost));
        if unsettled.is_none() && is_placed(cluster, &client, &lost).await {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let what = unsettled.unwrap_or_else(|| "a node has a replica that belongs elsewhere".to_owned());
            let what =
                format!("replicas are not equal, idle and in place {limit:?} after the last fault: {what}");
            return Err((PROGRESS, what));
        }
        sleep(Duration::from_millis(50)).await;
    }
}
