//! The scenario `slowness`: nodes with the default timeouts are slow or half connected, but none fails.
//!
//! With an even seed, all nodes are equally slow. With an odd one, one node after the other is sick. `load` has the
//! clients, whose calls must all succeed, and `sickness` the faults of single nodes.

mod load;
mod sickness;

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan};
use super::trace::Who;
use crate::logic::ids::{NodeId, ShardId, Term};
use crate::node::config::Config;

const STAYS: &str = "no leader is deposed without need";

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

/// The host of the clients that reach all nodes.
const CLIENTS: &str = "clients";

struct Run {
    cluster: Cluster,
    random: RefCell<Rng>,
}

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let mut options = plan.cluster_options(random.u64(..), plan.nodes.max(3));
    options.config = Config::default();
    // Simulated files are in memory.
    options.config.storage.segment_bytes = 2 << 20;
    options.config.storage.snapshot_rate_bytes_per_s = 0;
    options.config.cluster.shards = plan.shards.unwrap_or_else(|| [1, 1, 3][random.usize(..3)]);
    let run = Run { cluster: Cluster::start(options), random: RefCell::new(random) };
    let result = async {
        run.wait_until_balanced().await?;
        if plan.seed.is_multiple_of(2) {
            run.under_load(run.slow_down_all(plan.duration)).await
        } else {
            run.under_load(run.sicken_in_turn(plan.duration)).await
        }
    };
    run.cluster.watch().check(result.await);
    Outcome::finish(&run.cluster, Vec::new())
}

impl Run {
    fn choose<T>(&self, items: impl IntoIterator<Item = T>) -> T {
        self.random.borrow_mut().choice(Vec::from_iter(items)).expect("there is something to choose")
    }

    /// Returns nothing, the limit, or any time below it.
    fn time_up_to(&self, limit_ms: u32) -> Duration {
        let any = self.random.borrow_mut().u32(..limit_ms);
        MILLISECOND * self.choose([0, any, limit_ms])
    }

    async fn wait_until_balanced(&self) -> Result<(), Broken> {
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        sleep(if self.cluster.shards().count() > 1 { 13 * SECOND } else { SECOND }).await;
        Ok(())
    }

    fn leaders(&self) -> Vec<(ShardId, NodeId, Term)> {
        let leader_of = |shard| {
            let node = self.cluster.leader_of(shard)?;
            Some((shard, node, self.cluster.watch().replica_of(shard, node, |replica| replica.term)?))
        };
        self.cluster.shards().filter_map(leader_of).collect()
    }

    /// Lets a process run for 10 ms in every 100. The caller must resume it afterwards.
    async fn crawl(&self, node: NodeId) -> Infallible {
        sleep(self.time_up_to(100)).await;
        loop {
            self.cluster.freeze(node, true);
            sleep(90 * MILLISECOND).await;
            self.cluster.freeze(node, false);
            sleep(10 * MILLISECOND).await;
        }
    }

    async fn slow_down_all(&self, time: Duration) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let before = self.leaders();
        let megabits = self.choose([10, 10, 20, 100]);
        let round_trip = self.time_up_to(150);
        let sync_time = self.time_up_to(2000);
        let crawls = self.choose([false, false, false, true]);
        let text = format!(
            "{megabits} Mbit/s, round trips of {round_trip:?}, syncs of {sync_time:?}, crawling: {crawls}"
        );
        cluster.watch().fault(Who::World, text);
        let hosts: Vec<String> =
            cluster.nodes().iter().map(NodeId::to_string).chain([CLIENTS.to_owned()]).collect();
        for from in &hosts {
            for to in &hosts {
                cluster.network().set_bandwidth(from, to, Some(megabits * 125_000));
                cluster.network().set_delay(from, to, round_trip / 2..=round_trip / 2);
            }
        }
        cluster.nodes().into_iter().for_each(|node| cluster.machine(node).latency.set_sync_time(sync_time));
        tokio::select! {
            biased;
            moved = self.move_large_values(time) => moved?,
            _ = join_all(cluster.nodes().into_iter().map(|node| self.crawl(node))), if crawls => {}
        }
        cluster.nodes().into_iter().for_each(|node| cluster.freeze(node, false));
        let after = self.leaders();
        if after == before {
            Ok(())
        } else {
            Err((STAYS, format!("the leaders {before:?} have become {after:?}")))
        }
    }
}
