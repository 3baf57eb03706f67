//! Checks that the cluster keeps serving while an operator changes it and machines fail for good.
//!
//! Other faults may stop a correct cluster for any time, so this runs when they are healed. A majority of each shard
//! lives then, unless the cluster has given it up itself.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, address};
use super::nemesis::Nemesis;
use super::run::{Broken, LIVENESS};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Command;

/// A client must be served within this many election timeouts, plus [`FIXED_DELAYS`]. A failed leadership transfer, a
/// reverted change and each round of an election take up to two.
const ELECTION_TIMEOUTS: u32 = 8;
/// The delays that do not depend on the election timeout: idle heartbeats, and the pauses of clients and links.
const FIXED_DELAYS: Duration = Duration::from_secs(2);
/// The number of commands of the operator.
const COMMANDS: u32 = 8;
/// The maximum pause between two clients, in milliseconds.
const MAX_PAUSE_MS: u64 = 800;

/// Lets the operator issue commands, and checks the service after each.
pub(super) async fn check_under_commands(cluster: &Cluster, nemesis: &Nemesis) -> Result<(), Broken> {
    for _ in 0..COMMANDS {
        nemesis.operate();
        for _ in 0..1 + cluster.random() % 4 {
            sleep(Duration::from_millis(cluster.random() % MAX_PAUSE_MS)).await;
            check_service(cluster).await?;
        }
    }
    Ok(())
}

/// Checks that all shards serve a new client that knows a single node of the cluster.
pub(super) async fn check_service(cluster: &Cluster) -> Result<(), Broken> {
    let map = cluster.map().ok_or_else(|| (LIVENESS, "the cluster does not exist".to_owned()))?;
    let is_live = |node: &NodeId| map.is_member(*node) && cluster.is_up(*node);
    let live: Vec<NodeId> = cluster.nodes().into_iter().filter(is_live).collect();
    let known = live.get(cluster.random() as usize % live.len().max(1));
    let known = *known.ok_or_else(|| (LIVENESS, "no node is running".to_owned()))?;
    let limit = cluster.election_timeout() * ELECTION_TIMEOUTS + FIXED_DELAYS;
    let client = cluster.start_client("newcomer", |options| {
        options.endpoints = vec![address(known)];
        options.stateless = true;
        options.deadline = Some(limit);
    });
    let client = client.await;
    let began = Instant::now();
    let request = async |shard: ShardId| {
        let served = match shard {
            ShardId::SYSTEM => client.cluster_at(u64::MAX).await.map(drop),
            // A write that may be repeated, and changes no key of the history.
            _ => client.with_shard(shard).write(Command::Grant { ttl_ms: 500, window: 0 }).await.map(drop),
        };
        let took = began.elapsed();
        served.map_err(|error| {
            (LIVENESS, format!("{shard} has not served a client that knows {known} after {took:?}: {error}"))
        })
    };
    let served = join_all(cluster.shards().map(request)).await.into_iter().collect();
    // The node may have been removed before the client reached it.
    if cluster.is_up(known) { served } else { Ok(()) }
}
