//! Tests of snapshots: followers that need a compacted part of the log receive one, and nodes survive kills while they
//! write or receive one.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use common::Cluster;
use common::wait::wait_until;
use common::writers::Writers;

use quorate::Client;
use quorate::internal::logic::kv::op::Op;
use quorate::internal::messages::admin::ShardStatus;
use quorate::logic::ids::NodeId;

/// Takes a snapshot after every 256 KiB of log and writes it slowly, in small chunks, so that kills hit one in
/// progress.
const CONFIG: &str = r#"
[chaos]
enabled = true
[supervision]
max_restarts = 1000
[storage]
segment_bytes = 1048576
snapshot_after_log_bytes = 262144
snapshot_rate_bytes_per_s = 4194304
"#;

const KEYS: usize = 4000;
const BATCH: usize = 20;

/// Puts `KEYS` keys of 256 bytes, in batches.
async fn load(client: &Client, tag: &str) {
    for first in (0..KEYS).step_by(BATCH) {
        let put = |number| Op::put(format!("{tag}/{number}"), vec![b'v'; 256]);
        client.batch((first..first + BATCH).map(put).collect()).await.expect("the batch succeeds");
    }
}

async fn state(client: &Client, node: NodeId) -> Option<ShardStatus> {
    let status = client.with_deadline(Duration::from_secs(1)).status(node).await.ok()?;
    Some(status.shards[0].clone())
}

async fn follower(cluster: &Cluster, client: &Client) -> NodeId {
    let leader = cluster.leader(client).await;
    cluster.nodes().find(|node| *node != leader).expect("there are followers")
}

/// Writes until the leader has compacted its log up to `index`.
async fn load_until_compacted(cluster: &Cluster, client: &Client, index: u64) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        load(client, "while-lagging").await;
        let leader = cluster.leader(client).await;
        if state(client, leader).await.is_some_and(|state| state.compacted > index) {
            return;
        }
        assert!(Instant::now() < deadline, "the leader does not compact its log");
    }
}

#[tokio::test]
async fn a_follower_that_was_down_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    client.put("first", "of all").await.expect("the write succeeds");
    cluster.settled(&client).await;
    let lagging = follower(&cluster, &client).await;
    let before = state(&client, lagging).await.expect("the node answers").applied;
    cluster.kill_node(lagging);
    load_until_compacted(&cluster, &client, before).await;

    let writers = Writers::start(&cluster, 4, Duration::from_millis(2)).await;
    let restarted = Instant::now();
    cluster.start_node(lagging);
    cluster.wait_until_caught_up(&client, lagging).await;
    let took = restarted.elapsed();
    let after = state(&client, lagging).await.expect("the node answers");
    // All nodes have compacted the entries after `before`, so the follower must have received a snapshot.
    assert!(after.snapshot > before, "{after:?}");
    println!(
        "caught up in {took:?}; slowest write meanwhile {:?}",
        writers.slowest(restarted, restarted + took)
    );
    writers.finish(&cluster).await;
    cluster.settled(&client).await;
}

#[tokio::test]
async fn a_follower_killed_while_receiving_a_snapshot_catches_up() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let lagging = follower(&cluster, &client).await;
    let parts = |cluster: &Cluster| count_files(cluster, lagging, ".part");
    let mut received = 0;
    for _ in 0..3 {
        let before = state(&client, lagging).await.map_or(0, |state| state.applied);
        cluster.kill_node(lagging);
        load_until_compacted(&cluster, &client, before).await;
        cluster.start_node(lagging);
        // Wait for a partial snapshot. The transfer may also finish before this notices it.
        let deadline = Instant::now() + Duration::from_secs(20);
        while parts(&cluster) == 0 && Instant::now() < deadline {
            if state(&client, lagging).await.is_some_and(|state| state.snapshot > before) {
                break;
            }
        }
        received += parts(&cluster);
        cluster.kill_node(lagging);
        cluster.start_node(lagging);
        cluster.wait_until_caught_up(&client, lagging).await;
        assert!(state(&client, lagging).await.expect("the node answers").snapshot > before);
    }
    println!("{received} of 3 kills hit a snapshot that was being received");
    cluster.settled(&client).await;
    assert_eq!(parts(&cluster), 0, "partial snapshots must be deleted");
}

#[tokio::test]
async fn a_node_killed_while_writing_a_snapshot_catches_up() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let writers = Writers::start(&cluster, 4, Duration::from_millis(2)).await;
    load(&client, "before").await;
    let mut hits = 0;
    for round in 0..3 {
        let node = NodeId(1 + round % 3);
        let loading = {
            let client = client.clone();
            tokio::spawn(async move { load(&client, &format!("during-{round}")).await })
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        while count_files(&cluster, node, ".tmp") == 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.kill_node(node);
        hits += count_files(&cluster, node, ".tmp");
        cluster.start_node(node);
        loading.await.expect("no panic");
        cluster.wait_until_caught_up(&client, node).await;
    }
    assert!(hits > 0, "no kill hit a snapshot that was being written");
    writers.finish(&cluster).await;
    cluster.settled(&client).await;
}

/// The store is several times larger than the log can grow, so snapshots must not wait until the log has the same size.
#[tokio::test]
async fn a_store_larger_than_the_log_limit_stays_writable() {
    let config = "
[raft]
max_log_bytes = 524288
[storage]
segment_bytes = 1048576
snapshot_after_log_bytes = 131072
";
    let cluster = Cluster::start(3, config);
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    for round in 0..3 {
        load(&client, &format!("round-{round}")).await;
    }
    let settled = cluster.settled(&client).await;
    assert!(settled.iter().all(|status| status.shards[0].bytes > 4 * 524_288), "{settled:#?}");
}

/// No client writes, so the log does not grow and cannot trigger a new snapshot.
#[tokio::test]
async fn a_leader_with_a_damaged_snapshot_takes_a_new_one_to_send() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let lagging = follower(&cluster, &client).await;
    let before = state(&client, lagging).await.expect("the node answers").applied;
    cluster.kill_node(lagging);
    load_until_compacted(&cluster, &client, before).await;
    let leader = cluster.leader(&client).await;
    wait_until("the end of the snapshot", async || count_files(&cluster, leader, ".tmp") == 0).await;
    let damaged = state(&client, leader).await.expect("the node answers").snapshot;
    for path in snapshot_files(&cluster, leader, ".snap") {
        // The node may just have deleted an older one.
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&path, bytes).expect("the snapshot is writable");
    }
    cluster.start_node(lagging);
    cluster.settled(&client).await;
    assert!(state(&client, leader).await.expect("the node answers").snapshot > damaged);
}

/// Returns the snapshot files of a node with this ending.
fn snapshot_files(cluster: &Cluster, node: NodeId, ending: &str) -> Vec<PathBuf> {
    let Ok(directory) = std::fs::read_dir(cluster.data_dir(node).join("snapshots")) else {
        return Vec::new();
    };
    let paths = directory.flatten().map(|entry| entry.path());
    paths.filter(|path| path.to_string_lossy().ends_with(ending)).collect()
}

fn count_files(cluster: &Cluster, node: NodeId, ending: &str) -> usize {
    snapshot_files(cluster, node, ending).len()
}
