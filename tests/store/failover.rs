//! Tests of what follows when the process of a leader has ended, or seems to have, in virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::messages::client::Consistency;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::{NodeId, ShardId};
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// Less than a quarter of the election timeout.
const AT_ONCE: Duration = Duration::from_millis(50);

async fn start(options: ClusterOptions) -> (Cluster, Client) {
    let cluster = Cluster::start(options);
    cluster.wait_for_leader(10 * SECOND).await.expect("a leader is elected");
    let client = cluster.client("writer", |_| {}).await.expect("the client starts");
    write(&client, 1).await;
    (cluster, client)
}

fn with_leases(seed: u64) -> ClusterOptions {
    let mut options = ClusterOptions::new(seed, 3);
    options.config.raft.lease_reads = true;
    options
}

/// Writes this many keys at once, and returns the time that it took.
async fn write(client: &Client, keys: usize) -> Duration {
    let began = Instant::now();
    for written in join_all((0..keys).map(|key| client.put(format!("key-{key}"), "new"))).await {
        written.expect("the write succeeds");
    }
    began.elapsed()
}

fn term(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().expect("there is a leader");
    cluster.watch().replica(leader, |replica| replica.term).expect("it is up")
}

#[test]
fn one_election_replaces_a_killed_leader_at_once() {
    for seed in 0..12 {
        simulate(async || {
            let (cluster, client) = start(ClusterOptions::new(seed, [3, 5][seed as usize % 2])).await;
            cluster.run_for(2 * SECOND).await;
            let (leader, before) = (cluster.leader().expect("there is a leader"), term(&cluster));
            // One follower misses a write, and may be the first to campaign.
            let behind =
                cluster.nodes().into_iter().filter(|node| *node != leader).nth(seed as usize / 2 % 2);
            let faults = cluster.link_faults(leader, behind.expect("a follower")).expect("a link");
            faults.set_drop_permille(1000);
            write(&client, 1).await;
            cluster.crash(leader);
            let took = write(&client, 1).await;
            assert!(took < AT_ONCE, "seed {seed}: {took:?}");
            assert_eq!(term(&cluster), before + 1, "seed {seed}");
            assert_eq!(cluster.watch().violations(), []);
        });
    }
}

#[test]
fn the_idle_shards_of_a_killed_node_are_spread_over_the_others_at_once() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 3);
        options.config.cluster.shards = 64;
        let (cluster, client) = start(options).await;
        write(&client, 400).await;
        cluster.run_for(3 * SECOND).await;
        let victim = NodeId(1);
        let is_led = |shard: &ShardId| cluster.leader_of(*shard) == Some(victim);
        let orphans: Vec<ShardId> = cluster.shards().filter(is_led).collect();
        cluster.crash(victim);
        let took = write(&client, 400).await;
        assert!(took < AT_ONCE, "{took:?}");
        let mut heirs: BTreeMap<NodeId, usize> = BTreeMap::new();
        for shard in &orphans {
            *heirs.entry(cluster.leader_of(*shard).expect("it has a leader")).or_default() += 1;
        }
        assert!(heirs.len() == 2 && heirs.values().all(|count| *count >= orphans.len() / 4), "{heirs:?}");
    });
}

#[test]
fn a_transfer_to_a_node_that_is_killed_does_not_delay_writes() {
    simulate(async || {
        let (cluster, client) = start(ClusterOptions::new(1, 3)).await;
        let leader = cluster.leader().expect("there is a leader");
        let target = cluster.nodes().into_iter().find(|node| *node != leader).expect("a follower");
        // The target passes its trial after one delay, and would campaign after two.
        cluster.link_faults(leader, target).expect("a link").set_delay_ms(150);
        let operator = cluster.client("operator", |_| {}).await.expect("the client starts");
        let transfer = tokio::task::spawn_local(async move { operator.transfer_leader(target).await });
        cluster.run_for(4 * AT_ONCE).await;
        let crash = async {
            cluster.run_for(AT_ONCE).await;
            cluster.crash(target);
        };
        let (took, ()) = tokio::join!(write(&client, 1), crash);
        assert!((AT_ONCE..2 * AT_ONCE).contains(&took), "only the transfer holds the write back: {took:?}");
        transfer.abort();
    });
}

/// Shards return to a restarted node one after the other, from ten seconds after their election on.
#[test]
fn shards_do_not_return_to_a_node_that_was_killed_again() {
    simulate(async || {
        let mut options = ClusterOptions::new(1, 3);
        options.config.cluster.shards = 32;
        let (cluster, client) = start(options).await;
        cluster.run_for(15 * SECOND).await;
        let victim = NodeId(1);
        cluster.crash(victim);
        cluster.run_for(SECOND).await;
        cluster.start_node(victim);
        cluster.run_for(10 * SECOND).await;
        cluster.crash(victim);
        for _ in 0..25 {
            let took = write(&client, 200).await;
            assert!(took < 2 * AT_ONCE, "a transfer would take 600 ms to time out: {took:?}");
            cluster.run_for(SECOND / 10).await;
        }
    });
}

#[test]
fn a_follower_with_false_alarms_causes_no_election() {
    simulate(async || {
        let (cluster, client) = start(ClusterOptions::new(1, 3)).await;
        let (leader, before) = (cluster.leader().expect("there is a leader"), term(&cluster));
        for follower in cluster.nodes().into_iter().filter(|node| *node != leader) {
            for down_ms in [5, 20, 100, 400, 2000] {
                cluster.run_for(2 * SECOND).await;
                cluster.reject(leader, follower, true);
                cluster.run_for(Duration::from_millis(down_ms)).await;
                assert_eq!(cluster.watch().replica(follower, |replica| replica.leader), Some(None));
                write(&client, 1).await;
                cluster.reject(leader, follower, false);
            }
        }
        assert_eq!((cluster.leader(), term(&cluster)), (Some(leader), before));
    });
}

#[test]
fn a_leader_that_only_seems_dead_answers_no_outdated_lease_read() {
    simulate(async || {
        let (cluster, writer) = start(with_leases(1)).await;
        let leader = cluster.leader().expect("there is a leader");
        let reader = cluster.client("reader", |_| {}).await.expect("the client starts");
        let reader = reader.with_consistency(Consistency::Lease);
        writer.put("key-0", "old").await.expect("the write succeeds");
        for _ in 0..20 {
            reader.get("key-0").await.expect("the read succeeds");
            cluster.run_for(SECOND / 4).await;
        }
        // Only the reader still reaches the leader.
        cluster.nodes().into_iter().for_each(|node| cluster.reject(leader, node, true));
        cluster.network().partition(&["writer"], &[&leader.to_string()], true);
        cluster.network().break_connections("writer", &leader.to_string());
        let took = write(&writer, 1).await;
        let found = reader.get("key-0").await.expect("the read succeeds").expect("the key exists");
        assert_eq!(&found.value[..], b"new");
        assert!(took < Duration::from_millis(300) + AT_ONCE, "only the lease delays the election: {took:?}");
    });
}

#[test]
fn lease_reads_that_no_client_uses_do_not_delay_the_election() {
    simulate(async || {
        let (cluster, client) = start(with_leases(1)).await;
        cluster.run_for(5 * SECOND).await;
        cluster.crash(cluster.leader().expect("there is a leader"));
        let took = write(&client, 1).await;
        assert!(took < AT_ONCE, "{took:?}");
    });
}
