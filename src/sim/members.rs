//! A run in which an operator treats a cluster as one of etcd: it adds, promotes, moves and removes members, some of
//! them behind a dead link, loses disks, and recovers from the loss of most members. It knows only what the members
//! say. Three rules hold:
//!
//! * Only one cluster acknowledges writes.
//! * If the members that are ready say that a failure can be survived, it can.
//! * A recovered copy stops no member of a working cluster, and both sides raise an alarm.
//!
//! `site`: a machine with the flags of a member. `writes`: the clients, and the first rule. `survey`: what the members
//! say. `operator`: the steps. `losses`: the steps that lose data, and the second rule. `drills`: the third rule.
//! `scripts`: fixed steps for cases that are rarely drawn.

mod drills;
mod losses;
mod operator;
pub(crate) mod scripts;
mod site;
mod survey;
mod writes;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use self::site::Site;
use self::writes::Ledger;
use super::cluster::ClusterOptions;
use super::faults::Fault;
use super::run::{Broken, LIVENESS, Outcome, RECOVERY, RunPlan};
use super::watch::Watch;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};
use crate::net::etcd::EtcdClient;
use crate::net::memory::MemoryNetwork;
use crate::node::config::Config;
use crate::node::process::member::Bootstrap;

/// How long a call waits for its answer. A probe of a member that lags takes three seconds.
const PATIENCE: Duration = Duration::from_secs(4);

/// The number of machines for members that are added.
const SPARES: u64 = 8;

/// The faults of this scenario.
const FAULTS: [Fault; 4] = [Fault::Crash, Fault::Power, Fault::Partition, Fault::Wipe];

/// What the parts of a run share.
struct Shared {
    network: MemoryNetwork,
    watch: Watch,
    sites: Vec<Site>,
    kinds: Vec<Fault>,
    election_timeout: Duration,
    random: RefCell<fastrand::Rng>,
    ledger: RefCell<Ledger>,
}

impl Shared {
    fn chance(&self, probability: f64) -> bool {
        self.random.borrow_mut().f64() < probability
    }

    fn choose<T>(&self, items: impl IntoIterator<Item = T>) -> Option<T> {
        self.random.borrow_mut().choice(Vec::from_iter(items))
    }

    async fn pause(&self, longest_ms: u64) {
        let time = Duration::from_millis(self.random.borrow_mut().u64(1..=longest_ms));
        sleep(time).await;
    }

    fn running(&self) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(|site| site.is_up())
    }

    /// Makes one call of etcd's API at a member.
    async fn call<A: Message + Default>(
        &self,
        site: &Site,
        method: Method,
        request: &impl Message,
        patience: Duration,
    ) -> Result<A, Status> {
        let call = async {
            let client = EtcdClient::dial(&*self.network.host("client"), &site.client_address()).await?;
            client.call(method, request).await
        };
        timeout(patience, call).await.map_err(|_| Status::new(Code::DeadlineExceeded, "no answer in time"))?
    }
}

/// Repeats an attempt until it succeeds. The error says what has not happened.
async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> Result<T, Broken> {
    let end = Instant::now() + RECOVERY;
    while Instant::now() < end {
        if let Some(found) = attempt().await {
            return Ok(found);
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err((LIVENESS, format!("{what} after {RECOVERY:?}")))
}

pub(super) async fn run(plan: &RunPlan, random: fastrand::Rng) -> Outcome {
    run_steps(plan, random, async |shared| execute(plan, shared).await).await
}

async fn run_steps(
    plan: &RunPlan,
    random: fastrand::Rng,
    steps: impl AsyncFnOnce(&Rc<Shared>) -> Result<(), Broken>,
) -> Outcome {
    let shared = Rc::new(prepare(plan, random));
    let watch = &shared.watch;
    if let Err((rule, what)) = steps(&shared).await
        && !watch.is_violated()
    {
        watch.violation(rule, what);
    }
    let outcome = Outcome::collect(watch, shared.kinds.clone());
    shared.sites.iter().for_each(Site::crash);
    outcome
}

fn prepare(plan: &RunPlan, mut random: fastrand::Rng) -> Shared {
    let kinds = plan.faults.all_among(&FAULTS, &mut random);
    let mut config: Config = ClusterOptions::new(plan.seed, plan.nodes).config;
    config.raft.election_timeout_ms = [300, 600][random.usize(..2)];
    config.storage.snapshot_after_log_bytes = [4 << 10, 1 << 20][random.usize(..2)];
    config.security.insecure = true;
    let network = MemoryNetwork::new(random.u64(..));
    let watch = Watch::new(plan.timeline);
    let site = |number| Site::new(number, random.u64(..), &network, &config, &watch);
    let sites = (1..=plan.nodes + SPARES).map(site).collect();
    Shared {
        network,
        watch,
        sites,
        kinds,
        election_timeout: Duration::from_millis(config.raft.election_timeout_ms),
        random: RefCell::new(random),
        ledger: RefCell::default(),
    }
}

/// Returns an error if the cluster does not serve its clients. All other violations go to the monitor.
async fn execute(plan: &RunPlan, shared: &Rc<Shared>) -> Result<(), Broken> {
    found(shared, if shared.chance(0.35) { 1 } else { plan.nodes as usize }).await?;
    for number in 1..=plan.clients {
        spawn_local(writes::write_forever(shared.clone(), number));
    }
    let end = Instant::now() + plan.duration;
    while Instant::now() < end && !shared.watch.is_violated() {
        operator::step(shared).await?;
        shared.pause(if shared.chance(0.5) { 20 } else { 1000 }).await;
    }
    if shared.watch.is_violated() {
        return Ok(());
    }
    operator::repair(shared).await?;
    if shared.kinds.contains(&Fault::Wipe) && shared.chance(0.5) {
        drills::run(shared).await?;
    }
    Ok(())
}

/// Creates the cluster.
async fn found(shared: &Shared, count: usize) -> Result<(), Broken> {
    let founders = &shared.sites[..count];
    let members = founders.iter().map(|site| (site.name.clone(), site.peer_urls())).collect();
    let mut flags = Bootstrap { token: "first".to_owned(), members, ..Bootstrap::default() };
    for site in founders {
        site.install(flags.clone());
        site.start();
    }
    for site in founders {
        eventually("a founder is not ready", async || survey::is_ready(shared, site).await.then_some(()))
            .await?;
    }
    // After a takeover, the ID of the cluster is that of etcd, and does not follow from the flags.
    if shared.chance(0.5) {
        flags.token = "other".to_owned();
        founders.iter().for_each(|site| site.install(flags.clone()));
    }
    Ok(())
}
