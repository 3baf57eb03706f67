//! Measures watches: `cargo bench --bench watch [-- SECONDS]`.
//!
//! Three node processes run under `quorate up`. It measures puts with and without 10,000 idle watchers of distinct
//! keys, in alternating pairs; the time from the start of a put to its event; and the events per second that 1 and
//! 1,000 watchers of one key receive while it is put as fast as possible. Each measurement lasts SECONDS. Set
//! QUORATE_BINARY to measure another binary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use common::Cluster;
use futures_util::future::join_all;
use quorate::Client;
use quorate::client::WatchOptions;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

const SECONDS: f64 = 5.0;
const PAIRS: usize = 4;
const IDLE_WATCHERS: u64 = 10_000;
/// The puts in flight.
const WRITERS: usize = 256;
const KEYS: u32 = 100_000;
const LATENCY_ROUNDS: usize = 500;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // Cargo adds `--bench`.
    let seconds = std::env::args().skip(1).find(|word| word != "--bench");
    let time =
        Duration::from_secs_f64(seconds.map_or(SECONDS, |word| word.parse().expect("SECONDS is a number")));
    let config = "[storage]\nsegment_bytes = \"64MiB\"\n[log]\nlevel = \"warn\"\n";
    let cluster = Cluster::start(3, &[config, common::QUICK_FAILOVER].concat());
    let measure = async {
        let client = Client::local(cluster.options()).await.expect("the client starts");
        latency(&client).await;
        idle_watchers(&cluster, &client, time).await;
        for watchers in [1, 1000] {
            fan_out(&cluster, &client, watchers, time).await;
        }
    };
    LocalSet::new().run_until(measure).await;
}

/// Puts keys for this time, and returns the puts per second.
async fn puts(client: &Client, time: Duration, key: impl Fn() -> String) -> f64 {
    let began = Instant::now();
    let write = async || {
        let mut count = 0;
        while began.elapsed() < time {
            client.put(key(), [b'v'; 100]).await.expect("the cluster serves");
            count += 1;
        }
        count
    };
    let count: u64 = join_all((0..WRITERS).map(|_| write())).await.into_iter().sum();
    count as f64 / began.elapsed().as_secs_f64()
}

/// Watchers that count their events. Dropping this ends them.
struct Watchers {
    events: Arc<AtomicU64>,
    /// They end only if they fall behind the history.
    tasks: JoinSet<()>,
}

impl Watchers {
    async fn start(cluster: &Cluster, count: u64, key: impl Fn(u64) -> String) -> Watchers {
        let client = cluster.client().await.with_deadline(Duration::from_secs(60));
        let mut watchers = Watchers { events: Arc::default(), tasks: JoinSet::new() };
        for watch in join_all((0..count).map(|number| client.watch(WatchOptions::key(key(number))))).await {
            let (mut watch, events) = (watch.expect("the watch starts"), watchers.events.clone());
            watchers.tasks.spawn(async move {
                while let Some(Ok(batch)) = watch.next().await {
                    events.fetch_add(batch.events.len() as u64, Ordering::Relaxed);
                }
            });
        }
        until_waiting(cluster, &client, |waiting| waiting >= count).await;
        watchers
    }

    /// Ends the watchers, and returns how many of them had fallen behind.
    async fn stop(mut self, cluster: &Cluster, client: &Client) -> usize {
        let ended = std::iter::from_fn(|| self.tasks.try_join_next()).count();
        self.tasks.shutdown().await;
        until_waiting(cluster, client, |waiting| waiting == 0).await;
        ended
    }
}

async fn until_waiting(cluster: &Cluster, client: &Client, condition: impl Fn(u64) -> bool) {
    loop {
        let statuses = join_all(cluster.nodes().map(|node| client.status(node))).await;
        if condition(statuses.into_iter().map(|status| status.expect("it answers").shards[0].watchers).sum())
        {
            return;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn idle_watchers(cluster: &Cluster, client: &Client, time: Duration) {
    // The watched keys are among those that are put.
    let key = || format!("key/{:06}", fastrand::u32(..KEYS));
    // This fills the history.
    puts(client, time, key).await;
    let mut ratios = Vec::new();
    for _ in 0..PAIRS {
        let without = puts(client, time, key).await;
        let watchers =
            Watchers::start(cluster, IDLE_WATCHERS, |number| format!("key/{number:05}0/idle")).await;
        let with = puts(client, time, key).await;
        assert_eq!(watchers.stop(cluster, client).await, 0, "idle watchers were cancelled");
        println!("puts per second: {without:.0} without watchers, {with:.0} with {IDLE_WATCHERS}");
        ratios.push(with / without);
    }
    ratios.sort_by(f64::total_cmp);
    let median = f64::midpoint(ratios[(PAIRS - 1) / 2], ratios[PAIRS / 2]);
    println!("{IDLE_WATCHERS} watchers leave {:.0} % of the puts (median)", 100.0 * median);
}

async fn latency(client: &Client) {
    let mut watch = client.watch(WatchOptions::key("latency")).await.expect("the watch starts");
    let (mut answers, mut events) = (Vec::new(), Vec::new());
    for _ in 0..LATENCY_ROUNDS {
        let put = async {
            // In this time the poll reaches its replica.
            sleep(Duration::from_millis(2)).await;
            let began = Instant::now();
            client.put("latency", "value").await.expect("the cluster serves");
            (began, began.elapsed())
        };
        let event = async {
            watch.next().await.expect("the watch goes on").expect("an event");
            Instant::now()
        };
        let ((began, answered), received) = tokio::join!(put, event);
        answers.push(answered);
        events.push(received - began);
    }
    for (what, mut times) in [("its answer", answers), ("its event", events)] {
        times.sort_unstable();
        let at = |percent: usize| times[(times.len() - 1) * percent / 100].as_secs_f64() * 1e3;
        println!("from a put to {what}: median {:.2} ms, p99 {:.2} ms", at(50), at(99));
    }
}

async fn fan_out(cluster: &Cluster, client: &Client, count: u64, time: Duration) {
    let watchers = Watchers::start(cluster, count, |_| "hot".to_owned()).await;
    let began = Instant::now();
    let puts = puts(client, time, || "hot".to_owned()).await;
    let events = watchers.events.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64();
    let behind = watchers.stop(cluster, client).await;
    println!(
        "{count} watching one key: {events:.0} events and {puts:.0} puts per second; {behind} fell behind"
    );
}
