//! Tests of shards that move between replica groups while clients write and nodes are killed. The history must be
//! linearizable, and each shard must end up on exactly the nodes of its group, with equal replicas.
//!
//! For a longer run:
//! `QUORATE_FAULT_SECONDS=600 cargo test --test cluster groups_join -- --nocapture`
//!
//! To measure how long clients wait while a shard with 256 MiB moves, twenty times:
//! `QUORATE_MOVE_MIB=256 cargo test --test cluster shards_move -- --nocapture`

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use common::recorder::Recorder;
use common::wait::{wait_until, with_details};
use common::{Cluster, tail};
use quorate::Client;
use quorate::internal::logic::cluster::ClusterMap;
use quorate::logic::ids::{GroupId, NodeId, ShardId};

use super::members::{quorate, retry_command};
use super::random_faults::{self, Run};

/// Compacts the log often, so that new replicas start from snapshots.
const CONFIG: &str = "[storage]\nsegment_bytes = 4194304\nsnapshot_after_log_bytes = 1048576\n";
const SHARDS: u32 = 6;

/// Returns the arguments of a random command that changes the groups or moves a shard.
fn random_change(map: &ClusterMap, rng: &mut fastrand::Rng) -> Vec<String> {
    let groups: Vec<GroupId> = map.groups.keys().copied().filter(|group| *group != GroupId::SYSTEM).collect();
    let is_free = |node: &NodeId| map.groups_of(*node).all(|group| group == GroupId::SYSTEM);
    let free: Vec<NodeId> = map.members().map(|(node, _)| node).filter(is_free).collect();
    let group = groups[rng.usize(..groups.len())];
    let command = match rng.u8(0..4) {
        0 if free.len() >= 3 => {
            let number = (1..).find(|number| !groups.contains(&GroupId(*number))).expect("a free number");
            let nodes: Vec<String> = free.iter().take(3).map(|node| node.0.to_string()).collect();
            format!("group join {number} --nodes {}", nodes.join(","))
        }
        1 if groups.len() > 1 => format!("group leave {}", group.0),
        2 if !free.is_empty() => {
            let nodes: Vec<NodeId> = map.groups[&group].nodes.iter().copied().collect();
            let (node, with) = (nodes[rng.usize(..nodes.len())], free[rng.usize(..free.len())]);
            format!("group replace {} --node {} --with {}", group.0, node.0, with.0)
        }
        _ => format!("shard move {} --to {}", rng.u32(1..=SHARDS), group.0),
    };
    format!("{command} --wait --timeout 60s").split(' ').map(str::to_owned).collect()
}

/// Waits until every shard has equal replicas on exactly the nodes that the cluster map names.
async fn wait_until_settled(cluster: &Cluster, client: &Client) {
    let client = client.with_deadline(Duration::from_secs(2));
    let last = RefCell::new(String::new());
    let details = || format!("{}\n{}", last.borrow(), tail(&cluster.log(), 60));
    wait_until(with_details("the shards to settle", details), async || {
        let map = client.cluster().await.expect("the cluster answers");
        let mut states: BTreeMap<ShardId, Vec<(u64, String)>> = BTreeMap::new();
        let mut places: BTreeMap<ShardId, BTreeSet<NodeId>> = BTreeMap::new();
        for node in cluster.nodes() {
            let Ok(status) = client.status(node).await else { continue };
            for shard in status.shards {
                places.entry(shard.shard).or_default().insert(node);
                states.entry(shard.shard).or_default().push((shard.applied, shard.hash));
            }
        }
        let is_placed = |shard: ShardId| places.get(&shard) == Some(&map.replicas(shard).collect());
        let is_equal = |states: &Vec<(u64, String)>| states.windows(2).all(|pair| pair[0] == pair[1]);
        last.replace(format!("{places:?} {states:#?}\n{map:#?}"));
        map.all_shards().all(is_placed) && states.values().all(is_equal)
    })
    .await;
}

#[tokio::test]
async fn groups_join_and_leave_while_processes_are_killed() {
    let run = Run::from_environment(6);
    let mut rng = fastrand::Rng::with_seed(run.seed);
    // The last three nodes have only the system shard at first.
    let mut cluster = Cluster::start_sharded(SHARDS, &[1, 1, 1, 2, 2, 2, 0, 0, 0], CONFIG).await;
    let client = cluster.client().await;
    let sessions = random_faults::clients(&cluster, 12, false).await;
    let stateless = random_faults::clients(&cluster, 4, true).await;
    let recorder = Recorder::start(sessions, stateless, run.pause, run.seed);
    let endpoints = cluster.addresses.join(",");
    let until = Instant::now() + Duration::from_secs(run.seconds);
    let mut changes = 0;
    while Instant::now() < until {
        let map = client.cluster().await.expect("the cluster answers");
        let command = random_change(&map, &mut rng);
        let began = Instant::now();
        let args: Vec<&str> = command.iter().map(|arg| &**arg).collect();
        let kills = async {
            for _ in 0..rng.usize(0..=2) {
                tokio::time::sleep(Duration::from_millis(rng.u64(..500))).await;
                let node = NodeId(rng.u64(1..=9));
                cluster.kill_node(node);
                tokio::time::sleep(Duration::from_millis(rng.u64(..500))).await;
                cluster.start_node(node);
            }
        };
        tokio::join!(retry_command(&endpoints, &args), kills);
        println!("{:.1?}: {}", began.elapsed(), args.join(" "));
        let served = recorder.wait_for_successes_since(Instant::now()).await;
        assert!(served, "seed {}: not all clients are served\n{}", run.seed, tail(&cluster.log(), 80));
        changes += 1;
    }
    let history = recorder.finish(&client).await;
    wait_until_settled(&cluster, &client).await;
    let operations = history.len();
    random_faults::assert_linearizable("replica groups", &run, history);
    println!("{changes} changes, {operations} operations are linearizable, replicas are equal");
}

/// Statistics of the clients during one move.
#[derive(Default)]
struct Stats {
    operations: u64,
    longest: Duration,
    /// For each client, the time at which its last completed put began.
    last_began: BTreeMap<usize, Instant>,
}

/// Puts keys with this hash tag continuously, until `stop`.
async fn put_keys(id: usize, client: Client, tag: String, stats: Arc<Mutex<Stats>>, stop: Arc<AtomicBool>) {
    let mut rng = fastrand::Rng::new();
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        let put = client.put(format!("{{{tag}}}{}", rng.u32(..1000)), vec![b'v'; 256]).await;
        put.expect("the put succeeds while the shard moves");
        let mut stats = stats.lock().expect("not poisoned");
        stats.operations += 1;
        stats.longest = stats.longest.max(began.elapsed());
        stats.last_began.insert(id, began);
    }
}

#[tokio::test]
async fn shards_move_without_client_errors() {
    let size = std::env::var("QUORATE_MOVE_MIB").map(|text| text.parse().expect("a number of MiB"));
    let (mib, moves) = size.map_or((4, 4), |mib: u64| (mib, 20));
    let cluster = Cluster::start_sharded(4, &[1, 1, 1, 2, 2, 2], "").await;
    let client = cluster.client().await;
    let sharding = client.sharding().await.expect("the cluster answers");
    let mut tags = (0..).map(|number: u32| number.to_string());
    let tag = tags.find(|tag| sharding.shard_of(tag.as_bytes()) == ShardId(1)).expect("a tag of shard 1");
    let value = bytes::Bytes::from(vec![b'x'; 64 << 10]);
    for number in 0..mib * 16 {
        client.put(format!("{{{tag}}}data{number}"), value.clone()).await.expect("the put succeeds");
    }
    let (stats, stop) = (Arc::<Mutex<Stats>>::default(), Arc::<AtomicBool>::default());
    let mut running = Vec::new();
    for id in 0..16 {
        let client = cluster.client().await;
        running.push(tokio::spawn(put_keys(id, client, tag.clone(), stats.clone(), stop.clone())));
    }
    let endpoints = cluster.addresses.join(",");
    let mut waits = Vec::new();
    for number in 0..moves {
        std::mem::take(&mut *stats.lock().expect("not poisoned"));
        let (began, endpoints) = (Instant::now(), endpoints.clone());
        let to = if number % 2 == 0 { "2" } else { "1" };
        let args = ["shard", "move", "1", "--to", to, "--wait", "--timeout", "60s"];
        let moved = tokio::task::spawn_blocking(move || quorate(&endpoints, &args)).await;
        moved.expect("no panic").expect("the shard moves");
        // The longest wait of a client is known only when the client has reached the new leader.
        let moved_at = Instant::now();
        wait_until("a put of every client after the move", async || {
            let stats = stats.lock().expect("not poisoned");
            stats.last_began.values().filter(|began| **began > moved_at).count() == running.len()
        })
        .await;
        let Stats { operations, longest, .. } = std::mem::take(&mut *stats.lock().expect("not poisoned"));
        println!("{mib} MiB moved in {:.1?}; {operations} puts, longest {longest:.0?}", began.elapsed());
        waits.push(longest);
    }
    stop.store(true, Ordering::Relaxed);
    for client in running {
        client.await.expect("no client panics");
    }
    waits.sort();
    println!("longest wait of a put in each move: {waits:.0?}");
}

/// The disk may be slow, or the other shards of the node large.
#[tokio::test]
async fn a_shard_moves_to_a_node_that_is_writing_a_snapshot() {
    // A snapshot of 1 MiB takes a minute.
    let config = format!("{CONFIG}snapshot_rate_bytes_per_s = 16384\n");
    let cluster = Cluster::start_sharded(2, &[1, 2], &config).await;
    let client = cluster.client().await;
    let sharding = client.sharding().await.expect("the cluster answers");
    let mut keys = (0..).map(|number: u32| number.to_string());
    for _ in 0..64 {
        let key = keys.find(|key| sharding.shard_of(key.as_bytes()) == ShardId(1)).expect("a key of shard 1");
        client.put(key, vec![b'v'; 64 << 10]).await.expect("the put succeeds");
    }
    let endpoints = cluster.addresses.join(",");
    let args = ["shard", "move", "2", "--to", "1", "--wait", "--timeout", "20s"];
    let moved = tokio::task::spawn_blocking(move || quorate(&endpoints, &args)).await.expect("no panic");
    moved.unwrap_or_else(|error| panic!("{error}\n{}", tail(&cluster.log(), 30)));
}
