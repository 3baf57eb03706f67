//! Tests that clients can write while actors or the process of the leader fail. Every write must take effect exactly
//! once, and the replicas must end up equal. `benches/failover.rs` measures how long a failover takes.

mod proxy;

use std::time::{Duration, Instant};

use common::writers::Writers;
use common::{Cluster, Reserved};

use self::proxy::Proxy;
use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::messages::admin::{ActorStatus, Chaos, ShardStatus};
use quorate::logic::ids::{NodeId, ShardId};

const CONFIG: &str = r#"
[chaos]
enabled = true
[supervision]
max_restarts = 1000
[launcher]
max_restarts = 1000
backoff_max_ms = 500
"#;

/// Returns the paths of all actors on the leader that have no children.
async fn leaf_actors(admin: &Client, leader: NodeId) -> Vec<String> {
    fn walk(actor: &ActorStatus, parent: &str, paths: &mut Vec<String>) {
        let path = if parent.is_empty() { actor.name.clone() } else { format!("{parent}/{}", actor.name) };
        if actor.children.is_empty() {
            paths.push(path.clone());
        }
        for child in &actor.children {
            walk(child, &path, paths);
        }
    }
    let mut paths = Vec::new();
    walk(&admin.tree(leader).await.expect("the leader answers"), "", &mut paths);
    paths
}

#[tokio::test]
async fn writes_survive_a_panic_of_each_actor_on_the_leader() {
    let cluster = Cluster::start(3, &[CONFIG, common::QUICK_FAILOVER].concat());
    let admin = cluster.client().await.with_deadline(Duration::from_secs(20));
    let writers = Writers::start(&cluster, 4, Duration::ZERO).await;
    let leader = cluster.leader(&admin).await;
    let mut hit = 0;
    for actor in leaf_actors(&admin, leader).await {
        let leader = cluster.leader(&admin).await;
        let before = admin.status(leader).await.expect("the leader answers").restarts;
        // The connection or link may no longer exist, because the leader has changed since the paths were read.
        if admin.chaos(leader, Chaos::Panic { actor: actor.clone() }).await.is_err() {
            continue;
        }
        writers.wait_for_writes_since(Instant::now()).await;
        let after = admin.status(leader).await.expect("the node answers").restarts;
        // Connections are not restarted: the other side opens a new one.
        assert!(after > before || actor.contains("connection"), "{actor} did not panic");
        hit += 1;
    }
    assert!(hit >= 6, "only {hit} actors were hit");
    for _ in 0..5 {
        let leader = cluster.leader(&admin).await;
        let _ = admin.chaos(leader, Chaos::Panic { actor: "*".into() }).await;
        writers.wait_for_writes_since(Instant::now()).await;
    }
    writers.finish(&cluster).await;
    cluster.settled(&admin).await;
}

#[tokio::test]
async fn writes_survive_kills_of_the_leaders_process() {
    let cluster = Cluster::start(3, &[CONFIG, common::QUICK_FAILOVER].concat());
    let admin = cluster.client().await.with_deadline(Duration::from_secs(20));
    let writers = Writers::start(&cluster, 4, Duration::ZERO).await;
    for _ in 0..3 {
        let leader = cluster.leader(&admin).await;
        let killed = Instant::now();
        assert!(cluster.signal(leader, libc::SIGKILL), "the leader is not running");
        writers.wait_for_writes_since(Instant::now()).await;
        cluster.wait_until_restarted(&admin, leader, killed).await;
    }
    writers.finish(&cluster).await;
    cluster.settled(&admin).await;
}

/// Returns the replicas of a node; none if it does not answer.
async fn replicas(client: &Client, node: NodeId) -> Vec<ShardStatus> {
    let status = client.with_deadline(Duration::from_secs(2)).status(node).await;
    status.map(|status| status.shards).unwrap_or_default()
}

/// Only the survivors have the long timeout, because the first election needs a short one.
#[tokio::test]
async fn the_shards_of_a_killed_node_get_new_leaders_without_the_election_timeout() {
    let (short, long) = ("election_timeout_ms = 1000\n", "election_timeout_ms = 60000\n");
    let mut cluster = Cluster::start_sharded(8, &[1, 1, 1], &format!("[raft]\n{short}")).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(50));
    let write_everywhere = async || {
        let writes = (0..64).map(|key| client.put(format!("key-{key}"), "value"));
        join_all(writes).await.into_iter().try_for_each(|written| written.map(|_| ()))
    };
    write_everywhere().await.expect("all shards have leaders");
    let victim = cluster.leader(&client).await;
    let survivors: Vec<NodeId> = cluster.nodes().filter(|node| *node != victim).collect();
    cluster.reconfigure(short, long);
    for node in &survivors {
        cluster.kill_node(*node);
        cluster.start_node(*node);
        cluster.wait_until_caught_up(&client, *node).await;
        write_everywhere().await.expect("a majority runs");
    }
    let is_followed = async || {
        let led = async |node| {
            let replicas = replicas(&client, node).await.into_iter();
            let led = replicas.filter(|replica| replica.leader == Some(victim));
            led.map(|replica| (replica.shard, replica.last)).collect::<Vec<(ShardId, u64)>>()
        };
        let shards = led(victim).await;
        if shards.is_empty() {
            let _ = client.with_shard(ShardId(1)).transfer_leader(victim).await;
        }
        (!shards.is_empty() && led(survivors[0]).await == shards && led(survivors[1]).await == shards)
            .then_some(())
    };
    cluster.wait_for("both survivors to follow the victim", is_followed).await;
    cluster.kill_node(victim);
    write_everywhere().await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log()));
}

#[tokio::test]
async fn a_link_that_flaps_between_the_leader_and_a_follower_causes_no_election() {
    // Node N listens on 127.0.0.1N, and the others reach it through a proxy.
    let port = Reserved::addresses(1);
    let listen = |node: &str| port.addresses[0].replace("127.0.0.1", &format!("127.0.0.1{node}"));
    let config = "[raft]\nelection_timeout_ms = 2000\n";
    let mut cluster = Cluster::start_without_launcher(3, config).await;
    cluster.reconfigure(config, &format!("{config}[listen]\naddress = \"{}\"\n", listen("{id}")));
    let mut proxies = Vec::new();
    cluster.nodes().for_each(|node| cluster.kill_node(node));
    for (node, address) in cluster.nodes().zip(&cluster.addresses) {
        proxies.push(Proxy::start(address, &listen(&node.0.to_string())).await);
        cluster.start_node(node);
    }
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let writers = Writers::start(&cluster, 1, Duration::from_millis(5)).await;
    let leader = cluster.leader(&client).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("three nodes");
    let view = async |node| replicas(&client, node).await.first().map(|it| (it.leader, it.term));
    let all_follow = async || {
        let views = join_all(cluster.nodes().map(&view)).await;
        views.iter().all(|it| it.is_some_and(|it| it.0.is_some()) && *it == views[0]).then_some(())
    };
    cluster.wait_for("all nodes to follow one leader", &all_follow).await;
    let before = view(leader).await.expect("the leader answers");
    for _ in 0..5 {
        for (node, other) in [(leader, follower), (follower, leader)] {
            proxies[node.0 as usize - 1].reject(other).await;
        }
        let has_alarm = async || view(follower).await?.0.is_none().then_some(());
        cluster.wait_for("the follower to give up its leader", has_alarm).await;
        writers.wait_for_writes_since(Instant::now()).await;
        for node in [leader, follower] {
            proxies[node.0 as usize - 1].listen().await;
        }
        cluster.wait_for("all nodes to follow one leader", &all_follow).await;
        // Only a link that is connected can break.
        cluster
            .wait_for("the follower to connect", async || {
                proxies[leader.0 as usize - 1].carries(follower).then_some(())
            })
            .await;
        assert_eq!(view(leader).await, Some(before), "{}", cluster.log());
    }
    writers.finish(&cluster).await;
}
