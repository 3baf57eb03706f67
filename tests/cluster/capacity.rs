//! Tests of nodes that run out of disk space or file descriptors. They must refuse new data or connections, and keep
//! serving.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::{Duration, Instant};

use common::wait::wait_until;
use common::{Cluster, tail};
use quorate::internal::logic::kv::op::Op;
use quorate::internal::messages::wire::Packet;
use quorate::internal::net::handshake::client_hello;
use quorate::{Client, Error};

use crate::raw_connection::RawConnection;

/// The disk limit of each node in MiB, unless `QUORATE_DISK_MIB` is set.
const DEFAULT_DISK_MIB: usize = 32;
const VALUE_BYTES: usize = 1000;
const BATCH: usize = 100;

fn put(key: usize) -> Op {
    Op::put(format!("key-{key:08}"), vec![b'v'; VALUE_BYTES])
}

/// Puts keys from `first` on until the store is full. Returns the first key that was refused.
async fn fill(cluster: &Cluster, client: &Client, first: usize, disk: u64) -> usize {
    for key in (first..).step_by(BATCH) {
        match client.batch((key..key + BATCH).map(put).collect()).await {
            Ok(_) => assert_within_limit(cluster, disk),
            Err(Error::Limit { limit, .. }) => {
                assert!(limit.starts_with("set by the disk of n"), "{limit}");
                return key;
            }
            Err(error) => panic!("{error}\n{}", tail(&cluster.log(), 40)),
        }
    }
    unreachable!("the numbers of keys do not end")
}

fn assert_within_limit(cluster: &Cluster, disk: u64) {
    for node in cluster.nodes() {
        let bytes = size(&cluster.data_dir(node));
        assert!(bytes <= disk, "{node} has {bytes} bytes on its disk\n{}", tail(&cluster.log(), 40));
    }
}

fn size(path: &Path) -> u64 {
    // The node may delete files while this runs.
    let Ok(entries) = std::fs::read_dir(path) else { return path.metadata().map_or(0, |file| file.len()) };
    entries.flatten().map(|entry| size(&entry.path())).sum()
}

#[tokio::test]
async fn a_store_stops_growing_before_its_disk_is_full() {
    let mib: usize =
        std::env::var("QUORATE_DISK_MIB").map_or(DEFAULT_DISK_MIB, |text| text.parse().expect("a number"));
    let (disk, scale) = ((mib as u64) << 20, mib / DEFAULT_DISK_MIB);
    let config = format!("[node]\nmax_disk_bytes = {disk}\n");
    let mut cluster = Cluster::start_without_launcher(3, &config).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    // Overwrite the same keys, so that the log receives more than the disk can hold while the store stays small.
    for round in 0..5 {
        for first in (0..8000 * scale).step_by(BATCH) {
            let written = client.batch((first..first + BATCH).map(put).collect()).await;
            written.unwrap_or_else(|error| panic!("round {round}: {error}\n{}", tail(&cluster.log(), 40)));
        }
        assert_within_limit(&cluster, disk);
    }
    let mut end = fill(&cluster, &client, 8000 * scale, disk).await;
    let mut deleted = 0;
    for _ in 0..2 {
        assert!(client.get(format!("key-{deleted:08}")).await.expect("the read succeeds").is_some());
        for key in deleted..deleted + 5 * BATCH * scale {
            assert!(client.delete(format!("key-{key:08}")).await.expect("the delete succeeds"));
        }
        deleted += 5 * BATCH * scale;
        let before = end;
        end = fill(&cluster, &client, before, disk).await;
        assert!(end > before, "the deletes freed no space");
        let nodes: Vec<_> = cluster.nodes().collect();
        nodes.iter().for_each(|node| cluster.kill_node(*node));
        nodes.iter().for_each(|node| cluster.start_node(*node));
    }
    assert!(client.get(format!("key-{:08}", end - 1)).await.expect("the read succeeds").is_some());
    let log = cluster.log();
    for words in ["the store is nearly full", "the store is full"] {
        assert!(log.contains(words), "the log does not say {words:?}\n{}", tail(&log, 60));
    }
}

/// No shard alone fills the log before its next snapshot is due, but all of them together do.
#[tokio::test]
async fn several_shards_share_the_log_of_a_small_disk() {
    let disk = (DEFAULT_DISK_MIB as u64) << 20;
    let cluster = Cluster::start_sharded(4, &[1, 1, 1], &format!("[node]\nmax_disk_bytes = {disk}\n")).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    for round in 0..200 {
        let put = |key: usize| Op::put(format!("{{{}}}{key}", round % 16), vec![b'v'; VALUE_BYTES]);
        let written = client.batch((0..BATCH).map(put).collect()).await;
        written.unwrap_or_else(|error| panic!("round {round}: {error}\n{}", tail(&cluster.log(), 40)));
    }
    assert_within_limit(&cluster, disk);
}

/// Overwrites 1.6 MB of keys in all shards until 40 MB are written.
#[tokio::test]
async fn the_log_does_not_grow_with_the_number_of_shards() {
    // If each shard waited for this much log, and kept as much, they would have 16 to 32 MiB together.
    let cluster = Cluster::start_sharded(32, &[1], "[storage]\nsnapshot_after_log_bytes = 524288\n").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let log_bytes = async || {
        let status = client.status(cluster.nodes().next()).await.expect("the node answers");
        status.shards.iter().map(|shard| shard.log_bytes).sum::<u64>()
    };
    for round in 0..800 {
        let put = |key: usize| Op::put(format!("{{{}}}{key}", round % 32), vec![b'v'; 10 * VALUE_BYTES]);
        let written = client.batch((0..5).map(put).collect()).await;
        written.unwrap_or_else(|error| panic!("round {round}: {error}\n{}", tail(&cluster.log(), 40)));
        if round % 40 == 39 {
            // The snapshots that are due take as long as the disk needs. No others become due meanwhile.
            wait_until(format!("a short log in round {round}"), async || log_bytes().await < 10 << 20).await;
        }
    }
}

#[tokio::test]
async fn idle_clients_cannot_use_up_the_file_descriptors_of_a_node() {
    const MAX_FILES: u64 = 256;
    let cluster = Cluster::start_with(3, "", |launcher| {
        // SAFETY: between fork and exec only setrlimit is called, which is async-signal-safe and allocates nothing.
        unsafe {
            launcher.pre_exec(|| {
                let limit = libc::rlimit { rlim_cur: MAX_FILES, rlim_max: MAX_FILES };
                match libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            });
        }
    });
    let client = cluster.client().await.with_deadline(Duration::from_secs(30));
    let leader = cluster.leader(&client).await;
    let address = &cluster.addresses[leader.0 as usize - 1];
    let (mut idle, mut refused) = (Vec::new(), 0);
    for _ in 0..MAX_FILES {
        match RawConnection::handshake(address, client_hello("")).await {
            (connection, Some(Packet::Welcome(_))) => idle.push(connection),
            (_, answer) => {
                assert!(matches!(&answer, Some(Packet::Goodbye { .. })), "{answer:?}");
                refused += 1;
            }
        }
    }
    assert!(!idle.is_empty() && refused > 0, "{} accepted, {refused} refused", idle.len());
    let pids: Vec<_> = cluster.nodes().map(|node| cluster.pid(node)).collect();
    // Write until the node has opened new log segments and a snapshot.
    let until = Instant::now() + Duration::from_secs(60);
    while client.status(leader).await.expect("the leader answers").shards[0].snapshot == 0 {
        client.batch((0..BATCH).map(put).collect()).await.expect("the write succeeds");
        assert!(Instant::now() < until, "no snapshot is taken\n{}", tail(&cluster.log(), 40));
    }
    assert_eq!(cluster.nodes().map(|node| cluster.pid(node)).collect::<Vec<_>>(), pids);
    let notes = client.status(leader).await.expect("the leader answers").notes;
    assert!(notes.iter().any(|note| note.contains("instead of limits.max_connections")), "{notes:?}");
}
