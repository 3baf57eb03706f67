//! Measures the latency of locks: `cargo bench --bench lock [-- ROUNDS]`.
//!
//! Three node processes run under `quorate up`. `free` is the time to acquire and release a free lock. `handover` is
//! the time from the holder's request to release the lock until the next waiter holds it, with 1 and with 99 waiters.
//! Each waiter is a client with its own connections. Set QUORATE_BINARY to measure another binary.

use std::time::{Duration, Instant};

use common::Cluster;
use quorate::Client;
use quorate::node::client::LockGuard;
use tokio::sync::mpsc;

const ROUNDS: usize = 200;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // Cargo adds `--bench`.
    let rounds = std::env::args().skip(1).find(|word| word != "--bench");
    let rounds = rounds.map_or(ROUNDS, |word| word.parse().expect("ROUNDS is a number"));
    let cluster = Cluster::start(3, "[storage]\nsegment_bytes = \"64MiB\"\n[log]\nlevel = \"warn\"\n");
    println!("milliseconds ({rounds} rounds each)");
    println!("{:<24} {:>8} {:>8} {:>8}", "", "median", "p90", "max");
    show("free", free(&cluster.client().await, rounds).await);
    show("one put, for comparison", puts(&cluster.client().await, rounds).await);
    show("handover, 1 waiter", handover(&cluster, 2, rounds).await);
    show("handover, 99 waiters", handover(&cluster, 100, rounds).await);
}

fn show(what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let at = |share: f64| times[((times.len() - 1) as f64 * share).round() as usize].as_secs_f64() * 1e3;
    println!("{what:<24} {:>8.2} {:>8.2} {:>8.2}", at(0.5), at(0.9), at(1.0));
}

async fn free(client: &Client, rounds: usize) -> Vec<Duration> {
    let lock = client.lock("free");
    let mut times = Vec::new();
    for _ in 0..rounds {
        let began = Instant::now();
        let guard = lock.acquire().await.expect("it is free");
        guard.release().await.expect("it was held");
        times.push(began.elapsed());
    }
    times
}

/// Single puts, after the same pause as before a hand-over: a machine at rest answers more slowly than a busy one.
async fn puts(client: &Client, rounds: usize) -> Vec<Duration> {
    let mut times = Vec::new();
    for _ in 0..rounds {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let began = Instant::now();
        client.put("key", "value").await.expect("the cluster serves");
        times.push(began.elapsed());
    }
    times
}

/// Makes `clients` clients compete for one lock, and measures each handover.
async fn handover(cluster: &Cluster, clients: usize, rounds: usize) -> Vec<Duration> {
    let (acquired, mut holders) = mpsc::unbounded_channel::<(LockGuard, Instant)>();
    for _ in 0..clients {
        let (client, acquired) = (cluster.client().await, acquired.clone());
        tokio::spawn(async move {
            loop {
                let guard = client.lock("handover").acquire().await.expect("acquired without a timeout");
                if acquired.send((guard, Instant::now())).is_err() {
                    return;
                }
            }
        });
    }
    let observer = cluster.client().await;
    let (mut guard, _) = holders.recv().await.expect("a client holds it");
    let mut times = Vec::new();
    while times.len() < rounds {
        // Wait until all other clients are in the queue, and their requests are pending at the leader.
        while observer.lock_status("handover").await.expect("an answer").waiting < clients as u64 - 1 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        let began = Instant::now();
        tokio::spawn(guard.release());
        let (next, at) = holders.recv().await.expect("the next client holds it");
        times.push(at.saturating_duration_since(began));
        guard = next;
    }
    times
}
