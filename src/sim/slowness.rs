//! The `slowness` scenario: nodes with the default timeouts are slow or partially connected. Each node sends over a
//! single uplink of limited bandwidth.
//!
//! With an even seed, all nodes are equally slow, and no leader may change. With an odd seed, single nodes are slow,
//! and must hand over their shards. Most odd seeds then cut a member off in one direction, and crash nodes. Begin
//! reading at `run`. All calls of the clients in `load` must succeed.

mod equals;
mod load;
mod one_way;
mod sickness;

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan};
use super::{etcd, port_readers};
use crate::logic::ids::{NodeId, ShardId, Term};
use crate::node::config::Config;

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

/// One Mbit/s, in bytes a second.
const MEGABIT: u64 = 125_000;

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
    options.config.storage.snapshot_after_log_bytes = 1 << 20;
    options.config.history.max_bytes = 64 << 10;
    options.config.cluster.shards = plan.shards.unwrap_or_else(|| [1, 3][random.usize(..2)]);
    etcd::open_port(&mut options.config);
    let run = Run { cluster: Cluster::start(options), random: RefCell::new(random) };
    let watch = run.cluster.watch();
    watch.coverage().declare(load::CHECKS, &[]);
    watch.coverage().declare(equals::CHECKS, &[]);
    watch.coverage().declare(one_way::CHECKS, &[]);
    watch.coverage().declare(port_readers::CHECKS, &[]);
    watch.coverage().declare(&sickness::checks(plan.shards), sickness::EXEMPTIONS);
    let result = async {
        run.set_uplinks(100 * MEGABIT);
        run.wait_until_balanced().await?;
        let time = plan.duration;
        match plan.seed % 8 {
            0 | 4 => run.under_load(run.slow_down_all(time)).await,
            2 => run.under_load(run.fill_uplink(time)).await,
            6 => run.under_load(run.send_snapshot()).await,
            3 => run.under_load(run.while_writing(run.narrow_for_good(time))).await,
            _ => {
                run.under_load(run.while_writing(run.sicken_in_turn(time))).await?;
                run.cut_one_way().await
            }
        }
    };
    watch.check(result.await);
    Outcome::finish(&run.cluster, Vec::new())
}

impl Run {
    fn choose<T>(&self, items: impl IntoIterator<Item = T>) -> T {
        self.random.borrow_mut().choice(Vec::from_iter(items)).expect("there is something to choose")
    }

    /// Returns zero, the limit, or a random duration below the limit.
    fn time_up_to(&self, limit_ms: u32) -> Duration {
        let any = self.random.borrow_mut().u32(..limit_ms);
        MILLISECOND * self.choose([0, any, limit_ms])
    }

    /// Records that a rule was checked, and fails unless it holds.
    fn check(&self, rule: &'static str, holds: bool, what: impl FnOnce() -> String) -> Result<(), Broken> {
        self.cluster.watch().coverage().reach(rule);
        if holds { Ok(()) } else { Err((rule, what())) }
    }

    fn set_uplinks(&self, bytes_per_s: u64) {
        for node in self.cluster.nodes() {
            self.cluster.network().set_uplink(&node.to_string(), Some(bytes_per_s));
        }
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

    fn leads(&self, node: NodeId) -> bool {
        self.cluster.shards().any(|shard| self.cluster.leader_of(shard) == Some(node))
    }

    /// Returns how often a node has begun to hand over because it was slow.
    fn hand_overs_of(&self, node: NodeId) -> u64 {
        self.cluster.router(node).map_or(0, |router| router.integrity().slow_hand_overs)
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
}
