//! The line of `systemctl status` that says whether a running node serves, or what it waits for.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::notify;
use crate::logic::health::{Commits, ShardHealth, Unready};
use crate::net::server::health::probe_health;
use crate::net::server::router::Router;

const INTERVAL: Duration = Duration::from_secs(2);
const SERVING: &str = "serving";

/// Reports when `ready` completes, and keeps the status current.
pub(super) async fn report(ready: impl Future<Output = ()>, router: &Router) -> Infallible {
    tokio::select! {
        biased;
        () = ready => {}
        never = follow(router, "catching up with the leader") => match never {},
    }
    notify::working(SERVING);
    notify::ready();
    follow(router, SERVING).await
}

/// Updates the status periodically. `healthy` is the status to report while the readiness probe passes.
async fn follow(router: &Router, healthy: &str) -> Infallible {
    while notify::has_status() {
        describe(router, healthy).await;
        sleep(INTERVAL).await;
    }
    std::future::pending().await
}

async fn describe(router: &Router, healthy: &str) {
    if router.map().is_none() {
        return notify::waiting(format!("waiting for the other nodes to form the cluster{}", absent(router)));
    }
    let health = probe_health(router, None).await;
    let lacks_majority = |shard: &ShardHealth| {
        shard.replicas.is_empty() || matches!(shard.commits, Commits::NoLeader | Commits::NoMajority)
    };
    match health.ready(router.me().node) {
        Ok(()) => notify::working(format!("{healthy}{}", absent(router))),
        // A replica that restores a large snapshot knows no leader either.
        Err(Unready::Restarting) => notify::working("not serving: loading its replicas"),
        Err(why @ (Unready::DiskStalled | Unready::NoSpace | Unready::Replaced)) => {
            notify::waiting(format!("not serving: this node {why}"));
        }
        Err(_) if health.shards.values().any(lacks_majority) => {
            notify::waiting(format!("waiting for a majority{}", absent(router)));
        }
        Err(why @ Unready::ShardDown) => notify::waiting(format!("not serving: this node {why}")),
        Err(why) => notify::working(format!("not serving: this node {why}")),
    }
}

/// Returns a clause that names the nodes without a connection, if there are any.
fn absent(router: &Router) -> String {
    let connected = router.connected();
    let map = router.map();
    let is_member = |node| map.as_ref().is_none_or(|map| map.is_member(node));
    let absent = router.peers().into_iter().filter(|node| is_member(*node) && !connected.contains(node));
    let names: Vec<String> = absent.map(|node| format!("{node} at {}", router.address(node))).collect();
    if names.is_empty() { String::new() } else { format!("; no connection to {}", names.join(", ")) }
}
