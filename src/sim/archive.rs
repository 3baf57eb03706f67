//! The `archive` scenario: followers write an archive while faults hit them, the archive's bucket and the cluster.
//!
//! A *follower* is a process that runs `quorate backup --follow`. A *line* is the part of an archive that belongs to
//! one cluster, and a *base* is a full backup in a line. The run rebuilds states at random times and revisions, and
//! compares each state with what the cluster committed. Begin reading at `Run::execute`.

mod bucket;
mod clients;
mod followers;
mod reads;
mod sequel;
mod states;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod year;

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use self::bucket::Bucket;
use self::clients::Calls;
use self::followers::Followers;
use super::clocks::draw_error;
use super::cluster::Cluster;
use super::faults::Faults;
use super::nemesis::Nemesis;
use super::run::{self, Broken, Outcome, PROGRESS, RECOVERY, RunPlan, recover};
use super::trace::{Kind, Who};
use crate::client::Client;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::maintenance::archive::Settings;

const STATE: &str = "a rebuilt state has the keys that its revisions had";
const WHOLE: &str = "a rebuilt state has no part of a transaction";
const ORDER: &str = "a rebuilt state has each call that ended before one of its calls began";
const TIME: &str = "a rebuilt state is not later than its target, and not needlessly older";
const LEASES: &str = "a rebuilt state has the leases of its keys";
const USERS: &str = "a rebuilt state has the users of its time";
const REFUSAL: &str = "only a time in a listed gap, or outside of the archive, is refused";
const INTACT: &str = "no file of an archive is missing or damaged";
const CHANGES: &str = "an archive has the committed changes, and all parts of a transaction have one time";
const KEPT: &str = "pruning keeps each state of the period";
const CLAIM: &str = "the archive has all changes up to the time in its claim";
const RESTORES: &str = "a rebuilt state restores into another cluster";
const NEW_LINE: &str = "a cluster whose data is replaced begins a new line, and leaves the old one alone";
const IDENTITY: &str =
    "a cluster keeps its ID until its data is replaced, and then knows where that came from";
const CHECKS: &[&str] = &[
    IDENTITY, STATE, WHOLE, ORDER, TIME, LEASES, USERS, REFUSAL, INTACT, CHANGES, KEPT, CLAIM, RESTORES,
    NEW_LINE,
];

const IN_GAP: &str = "a time was refused as within a gap";
const WRONG_CLOCKS: &str = "times were not compared, because the clocks of the nodes jump";

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: u64 = 3_600_000;

/// The maximum error of a synchronized clock.
const SKEW_MS: i64 = 50;

/// A history limit, in bytes, so large that the cluster never drops changes by itself.
const LONG_HISTORY: u64 = 64 << 20;

/// How the wall clocks of the nodes behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clocks {
    Exact,
    Skewed,
    Jumping,
}

struct Run {
    plan: RunPlan,
    cluster: Cluster,
    sharding: Sharding,
    bucket: Bucket,
    settings: Settings,
    clocks: Clocks,
    /// Whether the run has no faults. The archive must then have no gap and no delay.
    is_calm: bool,
    /// The true time at the start of the run, in milliseconds since 1970.
    date_ms: u64,
    began: Instant,
    calls: RefCell<Calls>,
    has_ended: Rc<Cell<bool>>,
}

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let mut kinds = plan.faults.draw(&mut random);
    if plan.faults == Faults::All && random.u8(..6) == 0 {
        kinds.clear();
    }
    let is_calm = kinds.is_empty();
    let shards = plan.shards.unwrap_or_else(|| random.u32(1..=4));
    let sharded = RunPlan { shards: Some(shards), ..plan.clone() };
    let mut options = run::options(&sharded, &run::workload(&kinds, &mut random), &mut random);
    if random.u8(..3) > 0 {
        (options.nodes, options.groups) = (plan.nodes, Vec::new());
    }
    if is_calm || random.bool() {
        options.config.history.max_bytes = LONG_HISTORY;
    }
    let cluster = Cluster::start(options);
    cluster.watch().start_oracle();
    cluster.watch().coverage().declare(CHECKS, &[IN_GAP, WRONG_CLOCKS]);
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    let settings = Settings {
        interval: Duration::from_millis([250, 1000, 1000, 3000][random.usize(..4)]),
        keep_for: [None, Some(3), Some(6), Some(20)][random.usize(..4)].map(Duration::from_secs),
    };
    let run = Run {
        plan: plan.clone(),
        cluster: cluster.clone(),
        sharding: Sharding::new(shards),
        bucket: Bucket::new(random.u64(..)),
        settings,
        clocks: [Clocks::Exact, Clocks::Skewed, Clocks::Jumping][random.usize(..3 - usize::from(is_calm))],
        is_calm,
        // Start just before the end of a minute or an hour, because that is when files are merged.
        date_ms: random.u64(500_000..570_000) * HOUR_MS + random.u64(..2) * 60_000 - random.u64(2000..15_000),
        began: Instant::now(),
        calls: RefCell::default(),
        has_ended: Rc::default(),
    };
    run.note(format!("{shards} shards, {:?} clocks, {settings:?}", run.clocks));
    let followers = Followers::new(&run, random.usize(1..=3), &mut random);
    let result = run.execute(&nemesis, &followers, random).await;
    if !cluster.watch().is_violated() {
        cluster.watch().check(result);
    }
    followers.remove();
    Outcome::finish(&cluster, kinds)
}

fn failed(error: impl Display) -> Broken {
    (PROGRESS, format!("a request fails without faults: {error}"))
}

async fn pause(random: &mut Rng, longest_ms: u64) {
    sleep(Duration::from_millis(random.u64(..=longest_ms))).await;
}

impl Run {
    async fn execute(&self, nemesis: &Nemesis, followers: &Followers, mut random: Rng) -> Result<(), Broken> {
        self.synchronize_clocks(&mut random);
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        followers.start();
        let faults = async {
            nemesis.run(self.plan.duration).await;
            self.has_ended.set(true);
        };
        let writers = Vec::from_iter((1..=self.plan.clients).map(|number| self.write(number, random.fork())));
        let work = async {
            tokio::join!(
                biased;
                faults,
                join_all(writers),
                self.add_users(random.fork()),
                self.compact(random.fork()),
                self.step_clocks(random.fork()),
                followers.disturb(self, random.fork()),
                self.read_now_and_then(random.fork()),
            );
            self.synchronize_clocks(&mut random);
            recover(&self.cluster, nemesis, RECOVERY).await?;
            self.catch_up().await
        };
        tokio::select! {
            biased;
            result = work => result?,
            broken = self.watch_pruning() => return Err(broken),
        }
        if self.cluster.watch().is_violated() {
            return Ok(());
        }
        self.read_all_over(&mut random)?;
        self.restore_elsewhere(&mut random).await?;
        self.replace_data(nemesis, followers, &mut random).await
    }

    fn note(&self, text: String) {
        self.cluster.watch().note(Who::World, Kind::Call, text);
    }

    fn require(&self, rule: &'static str, holds: bool, what: impl FnOnce() -> String) -> Result<(), Broken> {
        self.cluster.watch().coverage().reach(rule);
        if holds { Ok(()) } else { Err((rule, what())) }
    }

    async fn operator(&self) -> Client {
        self.cluster.client_with_deadline("operator", RECOVERY).await
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        Vec::from_iter(self.sharding.all()).into_iter()
    }

    /// Returns the true time, in milliseconds since 1970.
    fn now_ms(&self) -> u64 {
        self.unix_ms(Instant::now())
    }

    fn unix_ms(&self, at: Instant) -> u64 {
        self.date_ms + (at - self.began).as_millis() as u64
    }

    /// Returns the IDs of the nodes and of the spare machines, on which new nodes may join.
    fn machines(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=(self.cluster.nodes().len() + self.cluster.spares()) as u64).map(NodeId)
    }

    fn set_clock(&self, node: NodeId, error_ms: i64) {
        let shown = Duration::from_millis(self.now_ms().saturating_add_signed(error_ms));
        self.cluster.machine(node).set_wall_clock(shown);
    }

    fn synchronize_clocks(&self, random: &mut Rng) {
        for node in self.machines() {
            self.set_clock(
                node,
                if self.clocks == Clocks::Exact { 0 } else { random.i64(-SKEW_MS..=SKEW_MS) },
            );
        }
    }

    async fn step_clocks(&self, mut random: Rng) {
        while self.clocks == Clocks::Jumping && !self.has_ended.get() {
            let any = random.choice(self.cluster.nodes()).expect("a cluster has nodes");
            let node = self.cluster.leader().filter(|_| random.bool()).unwrap_or(any);
            let error_ms = draw_error(&mut random) * [0, 1, 1, 1_000_000][random.usize(..4)];
            self.cluster.watch().fault(Who::Node(node), super::clocks::describe(error_ms));
            self.set_clock(node, error_ms);
            pause(&mut random, 4000).await;
        }
    }
}
