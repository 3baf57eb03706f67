//! The scenario `mixed`: each seed draws some of the faults and steps of the other scenarios, so that they meet.
//!
//! A run of `store` has the clients, the nemesis and the operator. The faults of other scenarios happen during it. What
//! ends its linearizable history comes afterwards: a recovery, and a rollback to any moment of the run.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, address};
use super::damage::Damage;
use super::faults::Fault;
use super::limits::draw_memory;
use super::nemesis::Nemesis;
use super::returns::mislead;
use super::rollbacks::Rollbacks;
use super::run::{self, Broken, Outcome, RECOVERY, RunPlan};
use super::trace::Who;
use crate::logic::ids::NodeId;

const NO_FALSE_ALARM: &str = "no alarm without a rollback";

/// A damaged node that has not healed after this time is switched off. Its group may have become too small.
const HEAL_TIME: Duration = Duration::from_secs(10);

/// After this time, the leaders know that the nodes have their memory and disk space back.
const SPACE_NOTICED: Duration = Duration::from_secs(8);

/// The faults that rely on the monitor to know which nodes a majority can spare, or that outlast the boots.
const NOT_AFTER_ROLLBACK: [Fault; 4] = [Fault::BitFlip, Fault::Wipe, Fault::Replace, Fault::Hang];

/// A fault of another scenario.
#[derive(Clone, Copy, PartialEq)]
enum Borrowed {
    StalledDisk,
    WrongName,
    WallClock,
    LowMemory,
}

struct Run {
    cluster: Cluster,
    nemesis: Nemesis,
    damage: Damage,
    rollbacks: Rollbacks,
}

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let mut kinds = plan.faults.draw(&mut random);
    // All steps of the operator are one kind, which would be drawn too rarely.
    if !kinds.contains(&Fault::Replace) && random.bool() {
        kinds.extend(plan.faults.all_among(&[Fault::Replace], &mut random));
    }
    let mut workload = run::workload(&kinds, &mut random);
    // The time of a run goes to its faults rather than to its calls.
    workload.think = Duration::from_secs(1);
    let shards = plan.shards.or(Some([1, 1, 2][random.usize(..3)]));
    let mut options = run::options(&RunPlan { shards, ..plan.clone() }, &workload, &mut random);
    options.config.healing.enabled = true;
    options.config.healing.max_per_day = 100;
    let cluster = Cluster::start(options);
    cluster.watch().start_oracle();
    // The nemesis expects damaged nodes to stay down, so `damage` takes the place of these kinds.
    let (harms, others): (Vec<Fault>, Vec<Fault>) =
        kinds.iter().partition(|kind| matches!(kind, Fault::BitFlip | Fault::Wipe));
    let run = Run {
        nemesis: Nemesis::new(&cluster, others),
        damage: Damage::new(&cluster, Vec::new(), random.fork()),
        rollbacks: Rollbacks::new(&cluster),
        cluster: cluster.clone(),
    };
    let damage_time = if harms.is_empty() { Duration::ZERO } else { plan.duration };
    let faults = async {
        tokio::join!(
            biased;
            run.nemesis.run(plan.duration),
            run.borrow_faults(plan.duration, random.fork()),
            run.damage_nodes(damage_time, random.fork()),
        );
    };
    let afterwards = async |_| {
        run.nemesis.wait_for_commands().await;
        run::recover(&cluster, &run.nemesis, RECOVERY).await
    };
    run::execute(plan, &run.nemesis, workload, faults, afterwards).await;
    if !cluster.watch().is_violated() {
        if kinds.contains(&Fault::FullDisk) {
            sleep(SPACE_NOTICED).await;
        }
        cluster.watch().check(run.lose_history(&kinds, &mut random).await);
    }
    let transactions = cluster.watch().oracle(|oracle| oracle.ledger.committed);
    Outcome { transactions, overlaps: cluster.watch().overlaps(), ..Outcome::finish(&cluster, kinds) }
}

async fn pause(random: &mut Rng, longest_ms: u64) {
    sleep(Duration::from_millis(random.u64(..longest_ms))).await;
}

impl Run {
    fn any_node(&self, random: &mut Rng) -> NodeId {
        random.choice(self.cluster.nodes()).expect("a cluster has nodes")
    }

    /// Also takes the snapshots.
    async fn borrow_faults(&self, end: Duration, mut random: Rng) {
        let cluster = &self.cluster;
        let watch = cluster.watch();
        let mut kinds =
            vec![Borrowed::StalledDisk, Borrowed::WrongName, Borrowed::WallClock, Borrowed::LowMemory];
        kinds.retain(|_| random.u8(..3) == 0);
        while watch.now() < end {
            pause(&mut random, 3000).await;
            self.rollbacks.take_snapshot(&self.nemesis.damaged());
            let Some(kind) = random.choice(&kinds) else { continue };
            let node = self.any_node(&mut random);
            let time = Duration::from_millis(random.u64(..4000)).min(end.saturating_sub(watch.now()));
            let (name, until) = match kind {
                Borrowed::StalledDisk => {
                    cluster.machine(node).latency.stall(time);
                    ("stalled-disk", watch.now() + time)
                }
                Borrowed::WrongName => {
                    mislead(cluster, node, self.any_node(&mut random));
                    ("wrong-name", end)
                }
                Borrowed::WallClock => {
                    self.rollbacks.set_any_clock(node);
                    ("wall-clock", Duration::MAX)
                }
                Borrowed::LowMemory => {
                    cluster.machine(node).limit_memory(draw_memory(&mut random));
                    ("low-memory", end)
                }
            };
            watch.fault(Who::Node(node), name.to_owned());
            watch.happened(name, watch.now()..until);
        }
        for node in cluster.nodes() {
            cluster.network().resolve(&address(node), vec![address(node)]);
            cluster.machine(node).limit_memory(u64::MAX);
        }
        if kinds.contains(&Borrowed::LowMemory) {
            sleep(SPACE_NOTICED).await;
        }
    }

    async fn damage_nodes(&self, end: Duration, mut random: Rng) {
        let watch = self.cluster.watch();
        while watch.now() < end {
            pause(&mut random, 2000).await;
            let node = self.any_node(&mut random);
            // Other nodes would need their flags to start without a map.
            if !self.cluster.is_founder(node) || !self.nemesis.offer_victim(node) {
                continue;
            }
            let began = watch.now();
            self.damage.damage(node).await;
            let healed = async {
                while !self.damage.is_whole(node) && !self.nemesis.lost().contains(&node) {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            self.nemesis.return_victim(node, timeout(HEAL_TIME, healed).await.is_ok());
            watch.happened("damage-and-heal", began..watch.now());
        }
    }

    async fn lose_history(&self, kinds: &[Fault], random: &mut Rng) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let watch = cluster.watch();
        if let Some(alarm) = self.damage.alarms().first() {
            return Err((NO_FALSE_ALARM, format!("the alarm {} is raised", alarm.name())));
        }
        self.nemesis.dismiss();
        let lost: BTreeSet<NodeId> = self.nemesis.lost();
        if lost.is_empty() && self.rollbacks.can_recover() && random.bool() {
            watch.happened("recovery", watch.now()..watch.now());
            self.rollbacks.recover().await?;
        }
        if random.u8(..4) == 0 {
            return Ok(());
        }
        let kinds = kinds.iter().copied().filter(|kind| !NOT_AFTER_ROLLBACK.contains(kind));
        self.rollbacks.restore(&lost, kinds.collect()).await
    }
}
