//! Tests the timeouts with which a node supervises its actors.

use std::sync::Arc;
use std::time::Duration;

use actix_supervision::Registry;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;

const MINUTE: Duration = Duration::from_secs(60);

/// A cluster of one node that has served a write, and the registry of that node.
async fn serving_node() -> (Cluster, quorate::Client, Arc<Registry>) {
    let cluster = Cluster::start(ClusterOptions::new(1, 1));
    cluster.wait_for_leader(MINUTE).await.expect("a leader is elected");
    let client = cluster.client("client", |_| {}).await.expect("the client starts");
    client.put("key", "before").await.expect("the write succeeds");
    let registry = cluster.registry(NodeId(1)).expect("the node is up");
    (cluster, client, registry)
}

fn path_of(registry: &Registry, actor: &str) -> String {
    let mut paths = registry.actors().into_iter();
    paths.find(|path| path.ends_with(&format!("/{actor}"))).expect("the node has a replica")
}

#[test]
fn a_node_restarts_an_actor_that_hangs() {
    simulate(async || {
        let (cluster, client, registry) = serving_node().await;
        let path = path_of(&registry, "kv");
        registry.stall(&path, Duration::MAX).expect("it runs");
        cluster.run_for(2 * MINUTE).await;
        let status = registry.status(&path).expect("the path exists");
        let cause = status.last_exit.map(|exit| exit.to_string());
        assert_eq!((status.restarts, cause.as_deref()), (1, Some("hung: no progress for 60s")));
        client.put("key", "after").await.expect("the node serves again");
    });
}

#[test]
fn a_slow_applier_and_a_suspended_node_do_not_hang() {
    simulate(async || {
        let (cluster, client, registry) = serving_node().await;
        registry.stall(&path_of(&registry, "applier"), 2 * MINUTE).expect("it runs");
        cluster.run_for(3 * MINUTE).await;

        registry.stall(&path_of(&registry, "kv"), 11 * MINUTE / 2).expect("it runs");
        cluster.run_for(Duration::from_millis(1)).await;
        cluster.freeze(NodeId(1), true);
        cluster.run_for(5 * MINUTE).await;
        cluster.freeze(NodeId(1), false);
        cluster.run_for(MINUTE).await;
        assert_eq!(registry.total_restarts(), 0);
        client.put("key", "after").await.expect("the node serves again");
    });
}
