//! The scenario `returns`: nodes come back, and clients must find them and get no outdated answer.
//!
//! The seeds run `rollbacks`, `names` and `recoveries` in turn. `tight_disks` replaces every fourth run of `names`.

mod names;
pub(super) mod recoveries;
mod rollbacks;
mod tight_disks;

use std::time::Duration;

use fastrand::Rng;
use tokio::time::sleep;

pub(super) use self::names::mislead;
pub(super) use self::recoveries::recover;
use super::cluster::Cluster;
use super::run::{Outcome, RunPlan};
use crate::logic::ids::NodeId;

const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn run(plan: &RunPlan, mut random: Rng) -> Outcome {
    let mut options = plan.cluster_options(random.u64(..), 3);
    let config = &mut options.config;
    config.cluster.shards = plan.shards.unwrap_or_else(|| [1, 1, 2][random.usize(..3)]);
    config.healing.enabled = true;
    config.raft.election_timeout_ms = [300, 600][random.usize(..2)];
    config.storage.snapshot_after_log_bytes = if random.bool() { 1 << 10 } else { 1 << 20 };
    // In rollbacks and recoveries, the monitor would report what the replicas have forgotten.
    let (result, cluster) = match plan.seed % 3 {
        0 => {
            let cluster = Cluster::start_unobserved(options);
            (rollbacks::run(&cluster, &mut random).await, cluster)
        }
        1 if plan.seed.is_multiple_of(4) => {
            tight_disks::configure(&mut options.config);
            let cluster = Cluster::start(options);
            (tight_disks::run(&cluster, &mut random).await, cluster)
        }
        1 => {
            let cluster = Cluster::start(options);
            (names::run(&cluster, &mut random).await, cluster)
        }
        _ => {
            options.spares = 2;
            let cluster = Cluster::start_unobserved(options);
            (recoveries::run(&cluster, &mut random).await, cluster)
        }
    };
    let served = *result.as_ref().unwrap_or(&0);
    cluster.watch().check(result.map(drop));
    Outcome { calls: served, acknowledged: served, ..Outcome::finish(&cluster, Vec::new()) }
}

fn shuffled(random: &mut Rng) -> [NodeId; 3] {
    let mut nodes = [1, 2, 3].map(NodeId);
    random.shuffle(&mut nodes);
    nodes
}

async fn pause(random: &mut Rng, longest_ms: u64) {
    sleep(Duration::from_millis(random.u64(..longest_ms))).await;
}
