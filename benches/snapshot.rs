//! Measures how snapshots of a large store affect clients: `cargo bench --bench snapshot [-- KEYS]`.
//!
//! Three node processes run with the default configuration (a snapshot after 16 MiB of log), with KEYS keys of 256
//! bytes (default 1,000,000). 16 clients write about 100 small values per second each. Another client overwrites keys
//! in batches at 4 MB/s, so that the log grows. The benchmark measures:
//!
//! * the write latency of the 16 clients, during snapshots and log compaction, and at other times;
//! * the restart time of each node after `kill -9`;
//! * the recovery time of a follower that needs a snapshot, because the log that it missed was compacted.
//!
//! Set QUORATE_BINARY to measure another binary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::Cluster;
use common::writers::Writers;
use quorate::Client;
use quorate::internal::logic::kv::op::Op;
use quorate::logic::ids::NodeId;

const CONFIG: &str = "[storage]\nsegment_bytes = \"64MiB\"\n[log]\nlevel = \"warn\"\n";
const CLIENTS: usize = 16;
const PACE: Duration = Duration::from_millis(10);
const LOADERS: usize = 8;
const BATCH: usize = 500;
/// The rate, in bytes per second, and the batch size of the client that makes the log grow.
const BULK_RATE: usize = 4_000_000;
const BULK_BATCH: usize = 32;
const VALUE_BYTES: usize = 256;
/// The time after a snapshot is written that still counts as part of it, because the log is compacted then.
const AFTERMATH: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let argument = std::env::args().skip(1).find(|word| word != "--bench");
    let keys: usize = argument.map_or(1_000_000, |word| word.parse().expect("KEYS is a number"));
    let mut cluster = Cluster::start_without_launcher(3, &[CONFIG, common::QUICK_FAILOVER].concat()).await;
    let admin = cluster.client().await.with_deadline(Duration::from_secs(60));

    let began = Instant::now();
    load(&cluster, keys).await;
    report(&format!("load {keys} keys of {VALUE_BYTES} bytes"), began.elapsed());
    cluster.settled(&admin).await;
    for node in cluster.nodes() {
        let back = restart(&mut cluster, &admin, node).await;
        report(&format!("restart {node} after kill -9 and catch up"), back);
    }

    let writers = Writers::start(&cluster, CLIENTS, PACE).await;
    let stop = Arc::new(AtomicBool::new(false));
    let bulk = tokio::spawn(overwrite(cluster.client().await, keys, stop.clone()));
    let watch = tokio::spawn(watch(snapshot_dirs(&cluster), stop.clone()));
    let began = Instant::now();
    while snapshots(&cluster, &admin).await < 3 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(began.elapsed() < Duration::from_secs(300), "the nodes do not take snapshots");
    }
    tokio::time::sleep(AFTERMATH * 3).await;
    let measured = (began, Instant::now());

    let (follower, compacted) = stop_follower(&mut cluster, &admin).await;
    let began = Instant::now();
    cluster.start_node(follower);
    cluster.wait_until_caught_up(&admin, follower).await;
    report(&format!("{follower} catches up from a snapshot at index {compacted}"), began.elapsed());
    report("  slowest write meanwhile", writers.slowest(began, Instant::now()));

    stop.store(true, Ordering::Relaxed);
    bulk.await.expect("the overwriting client does not panic");
    let spans = watch.await.expect("the watcher does not panic");
    compare(&writers, &spans, measured);
    writers.finish(&cluster).await;
    let settled = cluster.settled(&admin).await;
    let hashes: Vec<_> = settled.iter().map(|status| &status.shards[0].hash).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "replicas differ: {settled:#?}");
}

fn report(what: &str, time: Duration) {
    println!("{what:<66} {:>10.1} ms", time.as_secs_f64() * 1e3);
}

fn put(number: usize, value: u8) -> Op {
    Op::put(format!("key/{number:08}"), vec![value; VALUE_BYTES])
}

async fn load(cluster: &Cluster, keys: usize) {
    let client = cluster.client().await.with_deadline(Duration::from_secs(120));
    let mut loaders = Vec::new();
    for loader in 0..LOADERS {
        let client = client.clone();
        loaders.push(tokio::spawn(async move {
            for first in (loader * BATCH..keys).step_by(LOADERS * BATCH) {
                let puts = (first..keys.min(first + BATCH)).map(|number| put(number, b'a')).collect();
                client.batch(puts).await.expect("a batch succeeds");
            }
        }));
    }
    for loader in loaders {
        loader.await.expect("a loader does not panic");
    }
}

/// Overwrites random keys at a steady rate, so that the log grows.
async fn overwrite(client: Client, keys: usize, stop: Arc<AtomicBool>) {
    let client = client.with_deadline(Duration::from_secs(60));
    let mut ticks =
        tokio::time::interval(Duration::from_secs_f64((BULK_BATCH * VALUE_BYTES) as f64 / BULK_RATE as f64));
    let mut random = fastrand::Rng::with_seed(1);
    while !stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let puts = (0..BULK_BATCH).map(|_| put(random.usize(..keys), b'b')).collect();
        client.batch(puts).await.expect("a batch succeeds");
    }
}

async fn restart(cluster: &mut Cluster, admin: &Client, node: NodeId) -> Duration {
    cluster.kill_node(node);
    let began = Instant::now();
    cluster.start_node(node);
    cluster.wait_until_caught_up(admin, node).await;
    began.elapsed()
}

/// Returns the number of nodes that have taken a recent snapshot.
async fn snapshots(cluster: &Cluster, admin: &Client) -> usize {
    let mut count = 0;
    for node in cluster.nodes() {
        if let Ok(status) = admin.status(node).await {
            let shard = &status.shards[0];
            count += usize::from(shard.snapshot > 0 && shard.last - shard.snapshot < shard.last / 4);
        }
    }
    count
}

/// Kills a follower, and waits until the leader has compacted the log that the follower needs. Returns the follower,
/// and the index of the leader's snapshot.
async fn stop_follower(cluster: &mut Cluster, admin: &Client) -> (NodeId, u64) {
    let leader = cluster.leader(admin).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("there are three");
    let applied = admin.status(follower).await.expect("it runs").shards[0].applied;
    cluster.kill_node(follower);
    let began = Instant::now();
    loop {
        let shard = admin.status(leader).await.expect("the leader answers").shards[0].clone();
        if shard.snapshot > applied + 1000 {
            return (follower, shard.snapshot);
        }
        assert!(began.elapsed() < Duration::from_secs(300), "the leader does not take a snapshot");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the snapshot directories of all nodes.
fn snapshot_dirs(cluster: &Cluster) -> Vec<std::path::PathBuf> {
    cluster.nodes().map(|node| cluster.data_dir(node).join("snapshots")).collect()
}

/// Polls the directories until `stop` is set. Returns when each snapshot was written: (start, end).
async fn watch(directories: Vec<std::path::PathBuf>, stop: Arc<AtomicBool>) -> Vec<(Instant, Instant)> {
    let writes = |directory: &std::path::PathBuf| {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.into_iter().any(|entry| entry.file_name().to_string_lossy().ends_with(".tmp"))
    };
    let mut since: Vec<Option<Instant>> = vec![None; directories.len()];
    let mut spans = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(3)).await;
        for (directory, since) in directories.iter().zip(&mut since) {
            match (writes(directory), *since) {
                (true, None) => *since = Some(Instant::now()),
                (false, Some(began)) => {
                    spans.push((began, Instant::now()));
                    *since = None;
                }
                _ => {}
            }
        }
    }
    spans
}

/// Prints the write latency of the 16 clients during snapshots and at other times.
fn compare(writers: &Writers, spans: &[(Instant, Instant)], (from, to): (Instant, Instant)) {
    let (mut during, mut otherwise) = (Vec::new(), Vec::new());
    for write in writers.all() {
        if write.began < from || write.acknowledged > to {
            continue;
        }
        let hit = spans.iter().any(|(a, b)| write.began <= *b + AFTERMATH && write.acknowledged >= *a);
        if hit { during.push(write.took()) } else { otherwise.push(write.took()) }
    }
    let count = spans.iter().filter(|(a, _)| (from..to).contains(a)).count();
    let longest = spans.iter().map(|(a, b)| *b - *a).max().unwrap_or_default();
    println!("{count} snapshots written, the slowest in {:.1} s", longest.as_secs_f64());
    println!("{:<30} {:>8} {:>9} {:>9} {:>9}", "writes, in ms", "count", "median", "p99.9", "max");
    for (what, mut took) in [("during snapshots", during), ("at other times", otherwise)] {
        took.sort_unstable();
        let at = |share: f64| {
            let index = (took.len().saturating_sub(1) as f64 * share).round() as usize;
            took.get(index).map_or(0.0, |took| took.as_secs_f64() * 1e3)
        };
        println!("{what:<30} {:>8} {:>9.2} {:>9.2} {:>9.2}", took.len(), at(0.5), at(0.999), at(1.0));
    }
}
