//! Slow links, and clients that reach only some nodes, in virtual time. The scenario `slowness` draws more cases.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quorate::Client;
use quorate::internal::logic::kv::op::Range;
use quorate::internal::sim::cluster::address;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::{NodeId, ShardId};
use quorate::node::config::Config;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns the cluster, the leader of shard 1, and a follower.
async fn start(adjust: impl FnOnce(&mut Config)) -> (Cluster, NodeId, NodeId) {
    let mut options = ClusterOptions::new(1, 3);
    adjust(&mut options.config);
    let cluster = Cluster::start(options);
    let leader = cluster.wait_for_leader(10 * SECOND).await.expect("a leader is elected");
    (cluster, leader, NodeId(leader.0 % 3 + 1))
}

/// Drops or passes the packets between the client and all nodes but one.
fn confine(cluster: &Cluster, node: NodeId, is_confined: bool) {
    for other in cluster.nodes().into_iter().filter(|other| *other != node) {
        cluster.network().partition(&["laptop"], &[&other.to_string()], is_confined);
    }
}

async fn client_behind(cluster: &Cluster, node: NodeId) -> Client {
    confine(cluster, node, true);
    cluster
        .client("laptop", |options| options.endpoints = vec![address(node)])
        .await
        .expect("the client starts")
}

fn delay_links_of(cluster: &Cluster, node: NodeId, delay: Duration) {
    for other in cluster.nodes() {
        cluster.delay(node, other, delay..=delay);
        cluster.delay(other, node, delay..=delay);
    }
}

#[test]
fn one_node_relays_all_calls_and_increments_count_once_through_kills() {
    simulate(async || {
        let (cluster, _, relay) = start(|config| config.cluster.shards = 4).await;
        let client = client_behind(&cluster, relay).await;
        for node in cluster.nodes() {
            client.status(node).await.expect("each node answers");
        }
        let _held = client.lock("job").acquire().await.expect("the lock is free");
        let count = async {
            // Each node is killed within 4 s.
            for round in (0..).take_while(|round| *round < 2000 || cluster.watch().now() <= 4 * SECOND) {
                assert_eq!(client.incr(format!("key{}", round % 8), 1).await, Ok(round / 8 + 1));
            }
        };
        let kill = async {
            for node in cluster.nodes().into_iter().cycle() {
                cluster.run_for(SECOND / 2).await;
                cluster.crash(node);
                cluster.run_for(SECOND / 2).await;
                cluster.start_node(node);
            }
        };
        tokio::select! {
            biased;
            () = count => {}
            () = kill => unreachable!(),
        }
        assert_eq!(cluster.watch().violations(), []);
    });
}

#[test]
fn a_client_goes_directly_again_when_it_can() {
    simulate(async || {
        let (cluster, _, relay) = start(|_| {}).await;
        let client = client_behind(&cluster, relay).await;
        let detour = 40 * MILLISECOND;
        cluster.network().set_delay("laptop", &relay.to_string(), detour..=detour);
        let put = async || {
            let began = Instant::now();
            client.put("key", "value").await.expect("the put succeeds");
            began.elapsed()
        };
        put().await;
        assert!(put().await >= detour);
        confine(&cluster, relay, false);
        cluster.run_for(3 * SECOND).await;
        assert!(put().await < detour);
    });
}

#[test]
fn the_balancer_gives_a_slow_node_nothing_back_until_it_has_recovered() {
    simulate(async || {
        let (cluster, ..) = start(|config| config.cluster.shards = 3).await;
        cluster.run_for(15 * SECOND).await;
        let shard = ShardId(3);
        assert_eq!(cluster.leader_of(shard), Some(NodeId(3)));
        delay_links_of(&cluster, NodeId(3), 50 * MILLISECOND);
        cluster.run_for(15 * SECOND).await;
        let successor = cluster.leader_of(shard);
        assert!(successor.is_some_and(|node| node != NodeId(3)));
        for _ in 0..90 {
            cluster.run_for(SECOND).await;
            assert_eq!(cluster.leader_of(shard), successor);
        }
        delay_links_of(&cluster, NodeId(3), Duration::ZERO);
        cluster.run_for(45 * SECOND).await;
        assert_eq!(cluster.leader_of(shard), Some(NodeId(3)));
    });
}

#[test]
fn the_transfer_of_an_operator_holds_until_the_preferred_node_has_restarted() {
    simulate(async || {
        let (cluster, ..) = start(|config| config.cluster.shards = 3).await;
        cluster.run_for(15 * SECOND).await;
        let shard = ShardId(3);
        delay_links_of(&cluster, NodeId(1), 50 * MILLISECOND);
        cluster.run_for(30 * SECOND).await;
        let operator = cluster.client("operator", |_| {}).await.expect("the client starts");
        operator.with_shard(shard).transfer_leader(NodeId(1)).await.expect("the transfer begins");
        for _ in 0..120 {
            cluster.run_for(SECOND).await;
            assert_eq!(cluster.leader_of(shard), Some(NodeId(1)));
        }
        delay_links_of(&cluster, NodeId(1), Duration::ZERO);
        cluster.stop(NodeId(3)).await;
        cluster.start_node(NodeId(3));
        cluster.run_for(20 * SECOND).await;
        assert_eq!(cluster.leader_of(shard), Some(NodeId(3)));
    });
}

/// Seconds of entries wait in the uplink of the leader, so a transfer takes several times its timeout.
#[test]
fn a_leader_with_a_narrow_uplink_hands_over_by_itself_and_on_request() {
    for is_requested in [false, true] {
        simulate(async || {
            let (cluster, leader, follower) = start(|config| {
                config.internal = Config::default().internal;
                config.storage.segment_bytes = 2 << 20;
                config.leaders.hand_over_when_slow = !is_requested;
            })
            .await;
            let client = cluster.client("writer", |options| options.deadline = Some(60 * SECOND)).await;
            let client = client.expect("the client starts");
            cluster.network().set_uplink(&leader.to_string(), Some(500_000));
            let write = async |number| {
                while cluster.leader().is_none_or(|node| node == leader) {
                    client.put(format!("key{number}"), vec![7; 200_000]).await.expect("the put succeeds");
                }
            };
            let watch = async {
                cluster.run_for(10 * SECOND).await;
                assert_eq!(cluster.leader(), Some(leader));
                if is_requested {
                    client.transfer_leader(follower).await.expect("the transfer begins");
                }
                cluster.run_for(20 * SECOND).await;
                assert!(cluster.leader().is_some_and(|node| node != leader), "requested: {is_requested}");
            };
            tokio::join!(biased; watch, join_all((0..5).map(write)));
        });
    }
}

#[test]
fn a_leader_that_gets_no_answers_names_a_successor_when_it_steps_down() {
    simulate(async || {
        let (cluster, leader, _) = start(|config| config.raft.election_timeout_ms = 1000).await;
        cluster.run_for(2 * SECOND).await;
        for other in cluster.nodes().into_iter().filter(|other| *other != leader) {
            cluster.cut(other, leader, true);
        }
        // It steps down after two timeouts. The followers would wait for most of a third.
        cluster.run_for(2300 * MILLISECOND).await;
        assert!(cluster.leader().is_some_and(|node| node != leader));
    });
}

#[test]
fn the_leaders_of_a_dead_node_are_spread_evenly() {
    simulate(async || {
        let (cluster, ..) = start(|config| config.cluster.shards = 23).await;
        cluster.run_for(15 * SECOND).await;
        cluster.crash(NodeId(1));
        cluster.run_for(20 * SECOND).await;
        let led = |node| cluster.shards().filter(|shard| cluster.leader_of(*shard) == Some(node)).count();
        assert_eq!((led(NodeId(2)), led(NodeId(3))), (12, 12));
    });
}

#[test]
fn a_node_that_stops_hands_over_to_no_slow_node() {
    for slow in [1, 2] {
        simulate(async || {
            let (cluster, leader, _) = start(|_| {}).await;
            let node = NodeId((leader.0 + slow - 1) % 3 + 1);
            delay_links_of(&cluster, node, 50 * MILLISECOND);
            cluster.run_for(10 * SECOND).await;
            cluster.stop(leader).await;
            assert!(cluster.leader().is_some_and(|next| next != leader && next != node));
        });
    }
}

#[test]
fn a_setting_keeps_a_distant_leader() {
    for hands_over in [true, false] {
        simulate(async || {
            let (cluster, leader, _) = start(|config| config.leaders.hand_over_when_slow = hands_over).await;
            delay_links_of(&cluster, leader, 50 * MILLISECOND);
            cluster.run_for(30 * SECOND).await;
            assert_eq!(cluster.leader() != Some(leader), hands_over);
        });
    }
}

#[test]
fn two_nodes_that_are_throttled_in_step_are_no_faster_than_a_throttled_leader() {
    simulate(async || {
        let (cluster, leader, _) = start(|_| {}).await;
        cluster.nodes().into_iter().for_each(|node| delay_links_of(&cluster, node, Duration::ZERO));
        for slice in 0..4000 {
            for node in cluster.nodes() {
                let turn = if node == leader { 0 } else { 5 };
                cluster.freeze(node, slice % 10 != turn);
            }
            cluster.run_for(10 * MILLISECOND).await;
        }
        cluster.nodes().into_iter().for_each(|node| cluster.freeze(node, false));
        assert_eq!(cluster.leader(), Some(leader));
    });
}

#[test]
fn a_snapshot_crosses_a_slow_link_without_being_sent_again() {
    simulate(async || {
        let (cluster, leader, follower) = start(|config| {
            config.internal = Config::default().internal;
            config.storage.segment_bytes = 2 << 20;
            config.history.max_bytes = 64 << 10;
        })
        .await;
        cluster.crash(follower);
        let client = cluster.client("writer", |_| {}).await.expect("the client starts");
        for round in 0..60 {
            client.put(format!("key{}", round % 6), vec![7; 1_000_000]).await.expect("the put succeeds");
        }
        let status = client.status(leader).await.expect("the leader answers").shards.remove(0);
        assert!(status.compacted > 10, "{status:?}");
        cluster.network().set_bandwidth(&leader.to_string(), &follower.to_string(), Some(1_250_000));
        cluster.start_node(follower);
        // Six values take 4.8 s.
        cluster.run_for(9 * SECOND).await;
        assert!(cluster.watch().replica(follower, |replica| replica.applied) >= Some(status.snapshot));
    });
}

#[test]
fn a_lock_and_an_ephemeral_key_outlast_their_clients_own_large_values() {
    simulate(async || {
        let (cluster, ..) = start(|_| {}).await;
        let client = cluster.client("laptop", |options| options.deadline = Some(120 * SECOND)).await;
        let client = client.expect("the client starts");
        let other = cluster.client("other", |_| {}).await.expect("the client starts");
        let guard = client.lock("lock").acquire().await.expect("the lock is free");
        let _key = client.ephemeral("alive", "", 10 * SECOND).await.expect("the key is put");
        let before = other.get("alive").await.expect("a majority runs");
        assert!(before.is_some());
        for node in cluster.nodes() {
            cluster.network().set_bandwidth("laptop", &node.to_string(), Some(500_000));
            cluster.network().set_bandwidth(&node.to_string(), "laptop", Some(500_000));
        }

        // Each direction takes more than twice the time to live.
        let keys = || (0..12).map(|number| format!("key{number}"));
        try_join_all(keys().map(|key| client.put(key, vec![7; 1_000_000]))).await.expect("the puts succeed");
        assert!(guard.is_held());
        try_join_all(keys().map(|key| client.get(key))).await.expect("the gets succeed");
        assert!(guard.is_held());
        assert_eq!(other.get("alive").await, Ok(before));
        guard.release().await.expect("the lock was held");
    });
}

#[test]
fn calls_that_fail_in_an_outage_leave_no_lock_and_no_key_after_it() {
    simulate(async || {
        let (cluster, ..) = start(|_| {}).await;
        let client = cluster.client("laptop", |options| options.deadline = Some(2 * SECOND)).await;
        let client = client.expect("the client starts");
        let other = cluster.client("other", |_| {}).await.expect("the client starts");
        let nodes: Vec<String> = cluster.nodes().iter().map(NodeId::to_string).collect();
        let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
        for node in &nodes {
            cluster.network().set_delay(node, "laptop", 100 * MILLISECOND..=100 * MILLISECOND);
        }
        let other = other.including_locks();
        let keys = async || other.range(Range::prefix("")).await.expect("a majority runs").records.len();
        let ttl = 600 * SECOND;
        let mut orphans = 0;
        // The outage begins before, between and after the replies. After them, it makes the release fail.
        for step in 0..8 {
            let outage = async {
                cluster.run_for(step * 50 * MILLISECOND).await;
                cluster.network().partition(&["laptop"], &nodes, true);
            };
            let lock = client.lock("lock").with_ttl(ttl);
            client.delete("opens a session").await.expect("the cluster is reachable");
            drop(tokio::join!(lock.try_acquire(), client.ephemeral("alive", "", ttl), outage));
            cluster.run_for(20 * SECOND).await;
            orphans += keys().await;
            for node in &nodes {
                cluster.network().break_connections("laptop", node);
            }
            cluster.network().partition(&["laptop"], &nodes, false);
            cluster.run_for(10 * SECOND).await;
            assert_eq!(keys().await, 0, "step {step}");
        }
        assert!(orphans > 0);
    });
}
