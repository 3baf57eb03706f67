//! A run in which users, roles and logins change, while nodes restart or are cut off, and clients keep using their old
//! credentials at every port. A request that begins after a change was acknowledged must be judged by that change, or
//! a later one.
//!
//! Random calls would rarely meet a change and a fault. So a run consists of rounds, each with one change, one outage
//! around it, and clients that try what the change takes from them.
//!
//! * `model`: who may do what. `history`: the rights that may have been in force at each time.
//! * `operator`: draws and makes the changes. `outages`: the faults around them. `restore`: begins a run with a backup.
//! * `callers`: the clients, and the check of their answers. `ports`: their requests at each port.
//! * `leases`: the requests that keep or delete a key through its lease.
//! * `audit`: checks the effects of failed calls, and the service after the last fault.

mod audit;
mod callers;
mod history;
mod leases;
mod model;
mod operator;
mod outages;
mod ports;
mod restore;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use tokio::sync::SetOnce;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use self::callers::{Caller, OpenRequest};
use self::history::History;
use self::model::{Credential, Directory, SPREAD};
use self::outages::Outages;
use super::cluster::{Cluster, ClusterOptions};
use super::etcd;
use super::faults::{Fault, Faults};
use super::nemesis::Nemesis;
use super::run::{Broken, LIVENESS, Outcome, RECOVERY, RunPlan};
use crate::logic::access::{PASSWORD_COSTS, Token};
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::ids::GroupId;
use crate::logic::kv::Sharding;
use crate::node::config::{Config, ID_PLACEHOLDER};

const RULE: &str = "rights";

/// The faults that are aimed at the changes. The nemesis injects the others at random times.
const AIMED: [Fault; 3] = [Fault::Crash, Fault::Power, Fault::Partition];

/// The faults that end nodes for good. Here every node must serve at the end.
const FINAL: [Fault; 3] = [Fault::BitFlip, Fault::Wipe, Fault::Replace];

/// The faults that need two nodes.
const BETWEEN_NODES: [Fault; 4] = [Fault::Partition, Fault::OneWay, Fault::SlowLink, Fault::Reset];

/// What the parts of a run share.
struct Shared {
    cluster: Cluster,
    /// The keys of the etcd port.
    keys: Keyspace,
    sharding: Sharding,
    has_http: bool,
    random: RefCell<fastrand::Rng>,
    history: RefCell<History>,
    outages: Outages,
    /// All credentials that clients were ever given.
    credentials: RefCell<Vec<Credential>>,
    /// The first token that a login has returned for each password.
    tokens: RefCell<BTreeMap<Credential, Token>>,
    /// Whether a password was set again, which has ended its tokens.
    has_reset_password: Cell<bool>,
    /// The writes that are not known to have taken effect, by the numbers of their calls.
    unconfirmed: RefCell<BTreeMap<u64, OpenRequest>>,
    /// The number of transactions over several shards that have committed.
    transactions: Cell<u64>,
}

/// Tells the tasks of a round that its change has ended.
type Signal = Rc<SetOnce<()>>;

impl Shared {
    fn start(options: ClusterOptions, aimed: Vec<Fault>, has_other_faults: bool) -> Rc<Shared> {
        let cluster = Cluster::start(options);
        Rc::new(Shared {
            keys: etcd::keyspace(cluster.config()),
            sharding: Sharding::new(cluster.config().cluster.shards),
            has_http: !cluster.config().http.address.is_empty(),
            random: RefCell::new(fastrand::Rng::with_seed(cluster.random())),
            history: RefCell::default(),
            outages: Outages::new(aimed, has_other_faults),
            credentials: RefCell::default(),
            tokens: RefCell::default(),
            has_reset_password: Cell::new(false),
            unconfirmed: RefCell::default(),
            transactions: Cell::new(0),
            cluster,
        })
    }

    /// Returns the key in the store for a name in a directory.
    fn key(&self, directory: Directory, name: &str) -> Bytes {
        let key = Bytes::from(format!("{directory}{name}"));
        if directory == SPREAD { key } else { self.keys.key(&key) }
    }

    fn chance(&self, probability: f64) -> bool {
        self.random.borrow_mut().f64() < probability
    }

    fn choose<T: Copy>(&self, items: &[T]) -> T {
        items[self.random.borrow_mut().usize(..items.len())]
    }

    /// Returns a random time, up to one of these limits.
    fn time(&self, limits_ms: &[u64]) -> Duration {
        let limit = self.choose(limits_ms);
        Duration::from_millis(self.random.borrow_mut().u64(..=limit))
    }
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let mut options = options(plan, &mut random);
    let kinds = kinds(&plan.faults, options.nodes, &mut random);
    options.config.raft.lease_reads = !kinds.contains(&Fault::ClockLeap) && random.bool();
    let (aimed, others): (Vec<_>, Vec<_>) = kinds.iter().partition(|kind| AIMED.contains(kind));
    let mut backup = None;
    if random.u8(..4) == 0 {
        backup = Some(restore::Backup::take(&options).await);
        options.config.restore.start_closed = true;
    }
    let shared = Shared::start(options, aimed, !others.is_empty());
    let nemesis = Nemesis::new(&shared.cluster, others);
    shared.cluster.watch().check(execute(plan, &shared, &nemesis, backup).await);
    Outcome { transactions: shared.transactions.get(), ..Outcome::finish(&shared.cluster, kinds) }
}

fn options(plan: &RunPlan, random: &mut fastrand::Rng) -> ClusterOptions {
    let shards = plan.shards.unwrap_or_else(|| [1, 1, 2, 3][random.usize(..4)]);
    let first_group = if random.u8(..4) == 0 { 1 } else { plan.nodes };
    let second_group = if shards > 1 { [0, 0, 1, first_group][random.usize(..4)] } else { 0 };
    let mut options = plan.cluster_options(random.u64(..), first_group + second_group);
    options.groups = (0..options.nodes).map(|at| GroupId(1 + u32::from(at >= first_group))).collect();
    configure(&mut options.config, shards, random);
    options
}

fn configure(config: &mut Config, shards: u32, random: &mut fastrand::Rng) {
    config.cluster.shards = shards;
    config.raft.election_timeout_ms = [300, 600][random.usize(..2)];
    config.storage.snapshot_after_log_bytes = [8 << 10, 1 << 20][random.usize(..2)];
    config.etcd.password_cost = *PASSWORD_COSTS.start();
    etcd::open_port(config);
    if random.bool() {
        config.http.address = format!("n{ID_PLACEHOLDER}:{}", ports::HTTP_PORT);
        config.http.api = crate::node::config::HttpApi::Write;
    }
}

/// Selects the kinds of faults. Most runs have only the aimed ones, because these tell which nodes miss a change.
fn kinds(faults: &Faults, nodes: u64, random: &mut fastrand::Rng) -> Vec<Fault> {
    let mut kinds = faults.draw(random);
    if *faults == Faults::All {
        let has_others = random.u8(..3) == 0;
        kinds.retain(|kind| has_others && !AIMED.contains(kind));
        kinds.extend(AIMED);
    }
    kinds.retain(|kind| !FINAL.contains(kind) && (nodes > 1 || !BETWEEN_NODES.contains(kind)));
    kinds
}

/// Returns an error if the cluster does not serve its clients. All other violations go to the monitor.
async fn execute(
    plan: &RunPlan,
    shared: &Rc<Shared>,
    nemesis: &Nemesis,
    backup: Option<Result<restore::Backup, Broken>>,
) -> Result<(), Broken> {
    shared.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (LIVENESS, what))?;
    match backup {
        Some(backup) => backup?.restore(shared, plan.clients).await?,
        None => operator::set_up(shared, shared.chance(0.2)).await?,
    }
    let end = Instant::now() + plan.duration;
    let rounds = async {
        let mut tasks = Vec::new();
        while Instant::now() < end && !shared.cluster.watch().is_violated() {
            tasks.extend(round(shared, plan.clients).await);
        }
        join_all(tasks).await
    };
    let run = timeout(plan.duration + RECOVERY, join(nemesis.run(plan.duration), rounds)).await;
    let ((), tasks) =
        run.map_err(|_| (LIVENESS, format!("a round goes on {RECOVERY:?} after the last fault")))?;
    tasks.into_iter().try_for_each(|ended| ended.map_err(|error| (LIVENESS, error.to_string())))?;
    if shared.cluster.watch().is_violated() {
        return Ok(());
    }
    audit::check_recovery(shared).await
}

/// Makes one change. Returns the tasks around it, which may last into the next rounds.
async fn round(shared: &Rc<Shared>, clients: u32) -> Vec<JoinHandle<()>> {
    let change = operator::draw(shared);
    let losses = change.map(|change| callers::losses(shared, change)).unwrap_or_default();
    let victim = shared.choose(&shared.cluster.nodes());
    let changed = Signal::default();
    let mut tasks = Vec::new();
    for number in 1..=clients {
        let (caller, request) = Caller::draw(shared, number, &losses, victim);
        tasks.push(spawn_local(caller.call_around(request, changed.clone())));
    }
    // The clients log in, connect and begin to watch while they still may.
    sleep(shared.time(&[20, 100])).await;
    tasks.push(spawn_local(outages::inject(shared.clone(), victim, changed.clone())));
    sleep(shared.time(&[5, 5, 700])).await;
    let client = operator::client(shared).await;
    if let Some(change) = change {
        // After an error, the history allows both outcomes.
        let _ = operator::make(shared, &client, change).await;
    }
    changed.set(()).expect("a round has one change");
    let publisher = shared.clone();
    tasks.push(spawn_local(async move {
        operator::publish(&publisher, &client).await;
        sleep(publisher.time(&[1500])).await;
        // The last audit finds what this one misses.
        let _ = audit::check_effects(&publisher, &client).await;
    }));
    sleep(shared.time(&[100, 2000, 2000])).await;
    tasks
}
