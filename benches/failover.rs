//! Measures how long a client waits when the leader or one of its actors fails:
//! `cargo bench --bench failover [-- ROUNDS [FAULT...]]`.
//!
//! Three node processes run under `quorate up` with the default timeouts, and one client writes continuously. Each
//! round injects one fault into the leader, and records the slowest write in flight within two seconds after the
//! fault. Faults: `none` (the baseline), `kill` (SIGKILL to the leader's process), `stop` (SIGTERM, so that it
//! transfers leadership first), and the names of the actors to panic. Variants of `kill`: `kill-etcd` (the client uses
//! the etcd port of a follower), `kill-shards` (it writes to 64 shards in turn) and `kill-idle` (64 shards are idle
//! until the kill, and then it writes to all of them at once). Set QUORATE_BINARY to measure another binary.

#[allow(dead_code, reason = "only puts are needed")]
#[path = "../tests/cluster/etcd/client.rs"]
mod etcd;

use std::time::{Duration, Instant};

use common::writers::Writers;
use common::{Cluster, Reserved};
use etcd::Etcd;
use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::messages::admin::{ActorStatus, Chaos};
use quorate::logic::ids::NodeId;

const ROUNDS: usize = 20;
/// Writes in flight within this time after a fault are measured.
const WINDOW: Duration = Duration::from_secs(2);

const SHARDS: u32 = 64;
/// Enough keys for every shard to have one.
const KEYS: usize = 400;

/// Delays no restart for longer than the first one, although every round causes another failure.
const CONFIG: &str = r#"
[raft]
election_timeout_ms = 300
[chaos]
enabled = true
[supervision]
max_restarts = 1000
window_s = 1
[launcher]
max_restarts = 1000
backoff_max_ms = 100
[storage]
segment_bytes = "64MiB"
[log]
level = "warn"
"#;

const FAULTS: [&str; 14] = [
    "none",
    "kill",
    "kill-etcd",
    "kill-shards",
    "kill-idle",
    "stop",
    "raft",
    "applier",
    "kv",
    "listener",
    "link",
    "connection",
    "admin",
    "*",
];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let rounds = arguments.first().map_or(ROUNDS, |word| word.parse().expect("ROUNDS is a number"));
    let wanted = |fault: &&&str| arguments.len() < 2 || arguments[1..].iter().any(|word| word == **fault);
    println!("slowest write after a fault of the leader, in milliseconds ({rounds} rounds each)");
    println!("{:<12} {:>8} {:>8} {:>8}", "fault", "median", "p90", "max");
    for fault in FAULTS.iter().filter(wanted) {
        let mut waits = match fault.strip_prefix("kill-") {
            Some(variant) => measure_variant(variant, rounds).await,
            None => measure(fault, rounds).await,
        };
        waits.sort_unstable();
        let at = |share: f64| waits[((waits.len() - 1) as f64 * share).round() as usize].as_secs_f64() * 1e3;
        println!("{fault:<12} {:>8.1} {:>8.1} {:>8.1}", at(0.5), at(0.9), at(1.0));
    }
}

/// Uses a new cluster for each fault, so that the faults do not affect each other.
async fn measure(fault: &str, rounds: usize) -> Vec<Duration> {
    let cluster = Cluster::start(3, CONFIG);
    let admin = cluster.client().await.with_deadline(Duration::from_secs(20));
    let writers = Writers::start(&cluster, 1, Duration::ZERO).await;
    let mut waits = Vec::new();
    for _ in 0..rounds {
        let leader = cluster.leader(&admin).await;
        let pid = pid(&cluster, leader);
        tokio::time::sleep(WINDOW).await;
        let began = Instant::now();
        inject(fault, pid, &admin, leader).await;
        tokio::time::sleep(WINDOW).await;
        writers.wait_for_writes_since(began).await;
        waits.push(writers.slowest(began, began + WINDOW));
        if ["kill", "stop"].contains(&fault) {
            cluster.wait_until_restarted(&admin, leader, began).await;
        }
    }
    writers.finish(&cluster).await;
    waits
}

/// Kills the leader of shard 1, which leads many other shards too.
async fn measure_variant(variant: &str, rounds: usize) -> Vec<Duration> {
    let port = Reserved::addresses(1);
    let etcd_address = |node: &str| port.addresses[0].replace("127.0.0.1", &format!("127.0.0.1{node}"));
    let cluster = match variant {
        "etcd" => Cluster::start(3, &format!("{CONFIG}[etcd]\naddress = \"{}\"\n", etcd_address("{id}"))),
        _ => Cluster::launch(SHARDS, &[1; 3], CONFIG, |_| {}),
    };
    let client = cluster.client().await.with_deadline(Duration::from_secs(20));
    let put = async |key: usize| {
        client.put(format!("key-{key}"), "value").await.expect("the write succeeds");
    };
    let mut waits = Vec::new();
    for _ in 0..rounds {
        join_all((0..KEYS).map(&put)).await;
        tokio::time::sleep(WINDOW).await;
        let leader = cluster.leader(&client).await;
        let (pid, began) = (pid(&cluster, leader), Instant::now());
        let kill = inject("kill", pid, &client, leader);
        waits.push(match variant {
            "etcd" => {
                let follower = cluster.nodes().find(|node| *node != leader).expect("three nodes");
                let etcd = Etcd::connect(&etcd_address(&follower.0.to_string())).await;
                slowest_write(kill, async |_| drop(etcd.call("kv/put", etcd::put("key", "value")).await))
                    .await
            }
            "shards" => slowest_write(kill, &put).await,
            _ => {
                kill.await;
                join_all((0..KEYS).map(&put)).await;
                began.elapsed()
            }
        });
        cluster.wait_until_restarted(&client, leader, began).await;
    }
    waits
}

/// Writes one key after the other, causes the fault meanwhile, and returns the duration of the slowest write.
async fn slowest_write(fault: impl Future<Output = ()>, write: impl AsyncFn(usize)) -> Duration {
    // The first write may have to open a session.
    write(0).await;
    let lead = WINDOW / 20;
    let end = Instant::now() + lead + WINDOW;
    let writes = async {
        let mut slowest = Duration::ZERO;
        for key in (0..KEYS).cycle().take_while(|_| Instant::now() < end) {
            let began = Instant::now();
            write(key).await;
            slowest = slowest.max(began.elapsed());
        }
        slowest
    };
    let fault = async {
        tokio::time::sleep(lead).await;
        fault.await;
    };
    tokio::join!(writes, fault).0
}

/// Finding a process blocks the thread of the client for milliseconds, so it must not be part of a measurement.
fn pid(cluster: &Cluster, node: NodeId) -> u32 {
    cluster.pid(node).expect("the node runs").unsigned_abs()
}

async fn inject(fault: &str, pid: u32, admin: &Client, leader: NodeId) {
    if fault == "none" {
        return;
    }
    let signal = match fault {
        "kill" => Some(libc::SIGKILL),
        "stop" => Some(libc::SIGTERM),
        _ => None,
    };
    if let Some(signal) = signal {
        assert!(common::signal(pid, signal), "the leader's process is there");
        return;
    }
    let actor = match fault {
        "*" => "*".to_owned(),
        _ => path(&admin.tree(leader).await.expect("the leader answers"), fault).expect("the actor exists"),
    };
    // The answer may be lost with the connection that panics.
    let _ = admin.with_deadline(Duration::from_millis(500)).chaos(leader, Chaos::Panic { actor }).await;
}

/// Returns the path of the first actor without children whose name starts with `name`.
fn path(actor: &ActorStatus, name: &str) -> Option<String> {
    if actor.children.is_empty() {
        return actor.name.starts_with(name).then(|| actor.name.clone());
    }
    let below = actor.children.iter().find_map(|child| path(child, name))?;
    Some(format!("{}/{below}", actor.name))
}
