//! The `upgrades` scenario: some nodes hold the feature level back, while an operator upgrades and downgrades nodes
//! under the clients and faults of an ordinary run. The operator then follows the status to finish the upgrade.
//!
//! The earlier release is simulated by this program with a lower feature level. `tests/releases` runs the real release.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Installation};
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan, execute, options, workload};
use super::trace::Who;
use crate::logic::features::{Level, NEWEST};
use crate::logic::ids::NodeId;
use crate::node::monitoring::cluster_status::ask_statuses;
use crate::node::monitoring::survey::Survey;
use crate::node::monitoring::upgrade::Upgrade;

const HELD: &str = "the level does not rise while one node holds it";
const FOUNDED: &str = "a cluster that is created with a hold starts at that level";
const TOLD: &str = "the status names the nodes that hold the level, and whether the way back is open";
const FINISHED: &str = "the level rises when the last hold is released";
const HARMLESS: &str = "a node with a hold below the level of its cluster works";
const CHECKS: &[&str] = &[HELD, FOUNDED, TOLD, FINISHED, HARMLESS];

/// The faults of this scenario. None destroys a node permanently, because that would also end the node's hold.
const FAULTS: [Fault; 9] = [
    Fault::Crash,
    Fault::Power,
    Fault::Panic,
    Fault::Freeze,
    Fault::Partition,
    Fault::OneWay,
    Fault::SlowLink,
    Fault::Reset,
    Fault::Transfer,
];

const EARLIER: Level = NEWEST - 1;
const OLD: Installation = Installation { supported: EARLIER, hold_level: 0 };
const HOLDING: Installation = Installation { supported: NEWEST, hold_level: EARLIER };
const NEW: Installation = Installation { supported: NEWEST, hold_level: 0 };

const SECOND: Duration = Duration::from_secs(1);

struct Operator {
    cluster: Cluster,
    random: Rng,
    /// The nodes that have a hold whenever they run the new release.
    holders: BTreeSet<NodeId>,
}

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let kinds = plan.faults.draw_among(&FAULTS, &mut random);
    let workload = workload(&kinds, &mut random);
    let mut options = options(plan, &workload, &mut random);
    let is_founded_with_hold = plan.seed % 2 == 1;
    if is_founded_with_hold { HOLDING } else { OLD }.configure(&mut options.config);
    let cluster = Cluster::start(options);
    cluster.watch().start_oracle();
    cluster.watch().coverage().declare(CHECKS, &[]);
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    let nodes = cluster.nodes();
    let count = [1, 1, 2, nodes.len()][random.usize(..4)];
    let holders = random.choose_multiple(nodes, count).into_iter().collect();
    let mut operator = Operator { cluster: cluster.clone(), random, holders };
    let steps = async {
        let result = operator.work(&nemesis, plan.duration / 2, is_founded_with_hold).await;
        cluster.watch().check(result);
    };
    execute(plan, &nemesis, workload, steps, async |_| Ok(())).await;
    let transactions = cluster.watch().oracle(|oracle| oracle.ledger.committed);
    Outcome { transactions, ..Outcome::finish(&cluster, kinds) }
}

impl Operator {
    async fn work(
        &mut self,
        nemesis: &Nemesis,
        time: Duration,
        is_founded_with_hold: bool,
    ) -> Result<(), Broken> {
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        if is_founded_with_hold {
            self.require_held(FOUNDED)?;
        }
        tokio::join!(biased; nemesis.run(time), self.go_back_and_forth(time));
        self.require_held(HELD)?;
        for node in self.cluster.nodes() {
            self.restart(node, self.upgraded(node));
        }
        while let Some(node) = self.random.choice(&self.holders).copied() {
            let upgrade = self.status(PROGRESS).await?;
            // By then the controller has had several chances to raise the level.
            sleep(2 * SECOND).await;
            self.require_held(HELD)?;
            let is_told = upgrade.way_back_to.is_some() && upgrade.held_by.iter().eq(&self.holders);
            self.require(TOLD, is_told, format!("{:?} hold, but the status is {upgrade:?}", self.holders))?;
            self.holders.remove(&node);
            self.restart(node, NEW);
        }
        let end = Instant::now() + RECOVERY;
        while self.level() < NEWEST && Instant::now() < end {
            sleep(SECOND / 20).await;
        }
        self.require(FINISHED, self.level() == NEWEST, "no node holds it any longer".to_owned())?;
        // This node may not have stored the new level yet.
        let late = self.any_node();
        self.restart(late, HOLDING);
        sleep(SECOND).await;
        let upgrade = self.status(HARMLESS).await?;
        self.require(
            TOLD,
            upgrade.way_back_to.is_none() && upgrade.held_by.is_empty(),
            format!("{upgrade:?}"),
        )
    }

    /// Repeatedly upgrades all nodes in random order, and then downgrades some or all of them.
    async fn go_back_and_forth(&mut self, time: Duration) {
        let end = Instant::now() + time;
        let mut goes_back = false;
        while Instant::now() < end {
            let mut nodes = self.cluster.nodes();
            self.random.shuffle(&mut nodes);
            if goes_back {
                nodes.truncate(self.random.usize(1..=nodes.len()));
            }
            for node in nodes {
                self.restart(node, if goes_back { OLD } else { self.upgraded(node) });
                sleep(Duration::from_millis(self.random.u64(..600))).await;
            }
            sleep(Duration::from_millis(self.random.u64(..3000))).await;
            goes_back = !goes_back;
        }
    }

    fn upgraded(&self, node: NodeId) -> Installation {
        if self.holders.contains(&node) { HOLDING } else { NEW }
    }

    fn any_node(&mut self) -> NodeId {
        self.random.choice(self.cluster.nodes()).expect("the cluster has nodes")
    }

    /// Restarts a node with another installation. A node that is down gets the installation at its next start.
    fn restart(&self, node: NodeId, installation: Installation) {
        self.cluster.watch().fault(Who::Node(node), format!("gets {installation:?}"));
        self.cluster.install(node, installation);
        if self.cluster.is_up(node) {
            self.cluster.crash(node);
            self.cluster.start_node(node);
        }
    }

    fn level(&self) -> Level {
        self.cluster.map().map_or(0, |map| map.level)
    }

    /// Waits until `quorate status` finds no problem.
    async fn status(&self, rule: &'static str) -> Result<Upgrade, Broken> {
        let client = self.cluster.client_with_deadline("operator", SECOND).await.failing_fast();
        let end = Instant::now() + RECOVERY;
        loop {
            let map = self.cluster.map().expect("the cluster exists");
            let survey = Survey::of(ask_statuses(&client, &map).await, Some(&map)).complete(&client).await;
            let problems = survey.problems();
            if problems.is_empty() {
                if rule != PROGRESS {
                    self.cluster.watch().coverage().reach(rule);
                }
                return Ok(survey.upgrade().expect("the survey has a map"));
            }
            if Instant::now() > end {
                return Err((rule, format!("the status says {problems:?}")));
            }
            sleep(SECOND / 2).await;
        }
    }

    fn require_held(&self, rule: &'static str) -> Result<(), Broken> {
        let level = self.level();
        self.require(rule, level == EARLIER, format!("the level is {level}; {:?} have a hold", self.holders))
    }

    fn require(&self, rule: &'static str, holds: bool, what: String) -> Result<(), Broken> {
        self.cluster.watch().coverage().reach(rule);
        if holds { Ok(()) } else { Err((rule, what)) }
    }
}
