//! Attacks all ports of a cluster while a normal client uses it: with random bytes, corrupted frames, clients that pose
//! as nodes, extreme requests, idle and excess connections, and clients that never read.
//!
//! At the end, no process may have restarted, no actor may have panicked, memory and the log must not have grown much,
//! and the replicas must be equal. To run more attacks, with another seed:
//! `QUORATE_FUZZ_ROUNDS=20 QUORATE_SEED=7 cargo test --test cluster hostile -- --nocapture`

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use common::wait::{wait_for, wait_until};
use common::{Cluster, cluster_id, tail};

use crate::raw_connection::*;
use bytes::{BufMut, Bytes};
use fastrand::Rng;
use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::logic::features::NEWEST;
use quorate::internal::logic::kv::op::*;
use quorate::internal::logic::kv::two_phase::{Attempt, Step, TxnId};
use quorate::internal::logic::raft::message::Message;
use quorate::internal::messages::admin::{AdminRequest, Chaos};
use quorate::internal::messages::client::*;
use quorate::internal::messages::wire::{Hello, Packet};
use quorate::internal::net::handshake::client_hello;
use quorate::logic::ids::{NodeId, ShardId};
use serde_json::json;

const NODES: usize = 3;
const MAX_CONNECTIONS: usize = 300;
/// `net.handshake_timeout_ms` below.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
const CONFIG: &str = r#"
[limits]
max_connections = 300
[net]
handshake_timeout_ms = 1000
idle_timeout_ms = 3000
queue_bytes = 8388608
[log]
level = "info,quorate::net=debug"
"#;

/// The memory by which a node may grow during the attacks.
const MAX_GROWTH_KIB: u64 = 64 << 10;
/// The memory by which a node may grow temporarily.
const MAX_PEAK_KIB: u64 = 192 << 10;
/// The number of short keys with empty values. They make a read of all keys expensive for the node.
const TINY_KEYS: usize = 20_000;

fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().map_or(default, |text| text.parse().expect("a number"))
}

/// The attacked cluster, and its state before the first attack.
struct AttackedCluster {
    cluster: Cluster,
    rng: Rng,
    pids: Vec<i32>,
    /// The memory of each node before the first attack, in KiB.
    before: Vec<u64>,
    /// The number of operations of the normal client.
    served: Arc<AtomicU64>,
    started: Instant,
}

/// Returns a `Vm...:` line of `/proc/PID/status`, in KiB.
pub fn memory(pid: i32, line: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let found = status.lines().find_map(|text| text.strip_prefix(line));
    let number = found.and_then(|rest| rest.split_whitespace().next()).expect("the line is there");
    number.parse().expect("KiB")
}

impl AttackedCluster {
    fn random_address(&mut self) -> String {
        self.rng.choice(&self.cluster.addresses).expect("there are nodes").clone()
    }

    fn pids(cluster: &Cluster) -> Vec<i32> {
        cluster.nodes().map(|node| cluster.pid(node).expect("the node runs")).collect()
    }

    /// Runs an attack, checks that no process restarted, and prints a summary.
    async fn run<T: std::fmt::Display>(
        &mut self,
        name: &str,
        attack: impl AsyncFnOnce(&mut AttackedCluster) -> T,
    ) {
        let (started, served) = (Instant::now(), self.served.load(Ordering::Relaxed));
        let summary = attack(self).await;
        let took = started.elapsed();
        let pids = AttackedCluster::pids(&self.cluster);
        assert_eq!(pids, self.pids, "{name}: a process was restarted\n{}", tail(&self.cluster.log(), 60));
        let grown: Vec<i64> = pids
            .iter()
            .zip(&self.before)
            .map(|(pid, before)| memory(*pid, "VmRSS:") as i64 - *before as i64)
            .collect();
        let peaks: Vec<u64> = pids.iter().map(|pid| memory(*pid, "VmHWM:") >> 10).collect();
        let served = self.served.load(Ordering::Relaxed) - served;
        println!(
            "{name:>24}: {summary}; {} ms, normal client served {served} times, memory {:+?} KiB, peak {peaks:?} MiB",
            took.as_millis(),
            grown
        );
    }

    /// Connects to the leader as a client.
    async fn connect_to_leader(&mut self) -> RawConnection {
        wait_for("a leader", async || {
            for address in &self.cluster.addresses {
                let mut raw = RawConnection::client(address).await;
                let probe = read(Op::Get { key: "h/nothing".into() });
                match raw.call(request(1, probe)).await {
                    Err(ServerError::NotLeader { .. }) => {}
                    _ => return Some(raw),
                }
            }
            None
        })
        .await
    }
}

/// Writes and reads keys until `stop`, and checks the results. Returns the duration of the slowest round.
async fn run_normal_client(client: Client, stop: Arc<AtomicBool>, count: Arc<AtomicU64>) -> Duration {
    let mut longest = Duration::ZERO;
    for number in 1_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let started = Instant::now();
        let key = format!("normal/{}", number % 50);
        let version = client.put(key.clone(), number.to_string()).await.expect("the put succeeds");
        assert_eq!(version, 1 + (number - 1) / 50, "{key}");
        let found = client.get(key.clone()).await.expect("the get succeeds").expect("the key exists");
        assert_eq!((found.version, found.value), (version, Bytes::from(number.to_string())), "{key}");
        longest = longest.max(started.elapsed());
        count.fetch_add(1, Ordering::Relaxed);
    }
    longest
}

#[tokio::test]
async fn attacks_on_all_ports_do_not_disturb_a_cluster() {
    let seed = seeds::chosen().unwrap_or(1);
    let rounds = from_environment("QUORATE_FUZZ_ROUNDS", 1);
    let cluster = Cluster::start(NODES, CONFIG);
    let client = cluster.client().await.with_deadline(Duration::from_secs(20));
    fill(&client).await;
    cluster.settled(&client).await;
    let (stop, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let normal_client = tokio::spawn(run_normal_client(client.clone(), stop.clone(), served.clone()));
    // Wait until normal use has filled the buffers, so that they do not count as growth.
    wait_until("500 answers to the normal client", async || {
        assert!(!normal_client.is_finished(), "the normal client failed");
        served.load(Ordering::Relaxed) >= 500
    })
    .await;
    let pids = AttackedCluster::pids(&cluster);
    let before = pids.iter().map(|pid| memory(*pid, "VmRSS:")).collect();
    println!("seed {seed}, {rounds} rounds, memory before {before:?} KiB");
    let mut target =
        AttackedCluster { cluster, rng: Rng::with_seed(seed), pids, before, served, started: Instant::now() };
    for _ in 0..rounds {
        run_attacks(&mut target).await;
        assert!(!normal_client.is_finished(), "the normal client failed: {:?}", normal_client.await);
    }
    stop.store(true, Ordering::Relaxed);
    let longest = normal_client.await.expect("no panic");
    println!("slowest round of the normal client: {longest:?}");
    check_cluster(&target, &client).await;
}

/// In the test above, a busy node reaches its timeout for writes before its queue is full.
#[tokio::test]
async fn a_client_that_fills_its_queue_with_unread_responses_is_dropped_and_logged() {
    let cluster = Cluster::start(1, "[net]\nidle_timeout_ms = 60000\nqueue_bytes = 8388608\n");
    cluster.client().await.put("large", vec![b'x'; 512 << 10]).await.expect("the put succeeds");
    let requests = encode(&Packet::Request(request(1, read(Op::Get { key: "large".into() })))).repeat(200);
    let mut raw = RawConnection::client(&cluster.addresses[0]).await;
    let mut sent = 0;
    while raw.try_send(&requests, Duration::from_secs(30)).await {
        sent += 200;
        assert!(sent < 1_000_000, "the node never closes the connection");
    }
    let is_warning =
        |line: &str| line.contains("WARN") && line.contains("client does not read its responses");
    cluster.wait_for("the warning", async || cluster.log().lines().any(is_warning).then_some(())).await;
}

async fn run_attacks(target: &mut AttackedCluster) {
    // These come first, because warnings are rate-limited: later attacks could suppress theirs.
    target.run("wrong handshakes", wrong_handshakes).await;
    target.run("impostors", impostors).await;
    target.run("unexpected packets", unexpected_packets).await;
    target.run("random bytes", random_input).await;
    target.run("corrupted frames", corrupted_frames).await;
    target.run("extreme requests", extreme_requests).await;
    target.run("malformed requests", malformed_requests).await;
    target.run("large frames", large_frames).await;
    target.run("session misuse", session_misuse).await;
    target.run("dropped connections", dropped_connections).await;
    target.run("slow handshakes", slow_handshakes).await;
    target.run("excess connections", excess_connections).await;
    target.run("idle clients", idle_clients).await;
    target.run("unread responses", unread_responses).await;
    target.run("pipelined requests", pipelined_requests).await;
}

async fn fill(client: &Client) {
    let keys: Vec<usize> = (0..TINY_KEYS).collect();
    for keys in keys.chunks(1000) {
        let puts = keys.iter().map(|key| Op::put(format!("t{key:05}"), "")).collect();
        client.batch(puts).await.expect("the batch succeeds");
    }
    for key in 0..8 {
        client.put(format!("u{key}"), vec![b'x'; 512 << 10]).await.expect("the put succeeds");
    }
}

/// Checks the cluster after all attacks.
async fn check_cluster(target: &AttackedCluster, client: &Client) {
    let cluster = &target.cluster;
    let settled = cluster.settled(client).await;
    for status in &settled {
        assert_eq!(
            status.restarts,
            0,
            "actors of {} were restarted\n{}",
            status.node,
            tail(&cluster.log(), 60)
        );
    }
    let log = cluster.log();
    assert!(!log.contains("panicked"), "{}", tail(&log, 60));
    let warned = |what: &str| log.lines().any(|line| line.contains("WARN") && line.contains(what));
    for what in [
        "protocol version 2 is not supported, expected 1",
        &format!("cluster ID mismatch: expected `{}`, got `elsewhere`", cluster_id()),
        "all 300 connections are in use",
        "handshake timed out after 1s",
        "unexpected second handshake",
        "a client may not send Raft messages",
        "write made no progress for 3s",
    ] {
        assert!(warned(what), "no warning says {what:?}\n{}", tail(&log, 60));
    }
    let warnings = log.lines().filter(|line| line.contains("WARN")).count();
    let max_warnings = 100 * NODES * (1 + target.started.elapsed().as_secs() as usize / 30);
    assert!(warnings <= max_warnings, "{warnings} warnings in the log, expected at most {max_warnings}");
    println!("{warnings} warnings, {} lines in the log", log.lines().count());
    for (pid, before) in target.pids.iter().zip(&target.before) {
        let after = memory(*pid, "VmRSS:");
        assert!(after <= before + MAX_GROWTH_KIB, "process {pid} grew from {before} to {after} KiB");
        let peak = memory(*pid, "VmHWM:");
        assert!(peak <= before + MAX_PEAK_KIB, "process {pid} grew from {before} to {peak} KiB for a moment");
    }
}

/// Sends random bytes before the handshake, and closes the connection in different ways.
async fn random_input(target: &mut AttackedCluster) -> String {
    const CONNECTIONS: usize = 200;
    for _ in 0..CONNECTIONS {
        let mut raw = RawConnection::open(&target.random_address()).await;
        raw.send(&random_bytes(&mut target.rng, 6000)).await;
        match target.rng.u8(0..3) {
            0 => drop(raw),
            1 => {
                raw.shutdown().await;
                raw.close_reason().await;
            }
            _ => {
                raw.close_reason().await;
            }
        }
    }
    format!("{CONNECTIONS} connections")
}

/// Sends valid frames with random bytes replaced. The node must refuse the frame or keep the connection usable.
async fn corrupted_frames(target: &mut AttackedCluster) -> String {
    const FRAMES: usize = 500;
    let kinds = sample_packets();
    let mut refused = 0;
    let mut raw = RawConnection::client(&target.random_address()).await;
    for number in 0..FRAMES {
        let packet = target.rng.choice(&kinds).expect("there are packets");
        let mut bytes = encode(packet).to_vec();
        for _ in 0..target.rng.usize(1..4) {
            let at = target.rng.usize(4..bytes.len());
            bytes[at] = target.rng.u8(..);
        }
        raw.send(&bytes).await;
        if !raw.is_open(number as u64).await {
            refused += 1;
            raw = RawConnection::client(&target.random_address()).await;
        }
    }
    assert!(refused > FRAMES / 4 && refused < FRAMES, "{refused} of {FRAMES} refused");
    format!("{FRAMES} frames, {refused} refused")
}

/// Offers other protocol versions and cluster ids.
async fn wrong_handshakes(target: &mut AttackedCluster) -> String {
    let mut count = 0;
    for address in target.cluster.addresses.clone() {
        for version in [0, 2, u32::MAX] {
            let (_, answer) = RawConnection::handshake(&address, Hello { version, ..client_hello("") }).await;
            let Some(Packet::Goodbye { reason, .. }) = answer else { panic!("{answer:?}") };
            let expected = format!("protocol version {version} is not supported, expected 1");
            assert!(reason.starts_with(&expected), "{reason}");
            count += 1;
        }
        for cluster in ["elsewhere".to_owned(), "x".repeat(3000), "\x1b[2J\n".repeat(100)] {
            let (_, answer) = RawConnection::handshake(&address, client_hello(&cluster)).await;
            let Some(Packet::Goodbye { reason, .. }) = answer else { panic!("{answer:?}") };
            assert!(reason.contains(&format!("expected `{}`", cluster_id())), "{reason}");
            assert!(!reason.contains(char::is_control) && reason.len() < 3000, "{reason:?}");
            count += 1;
        }
    }
    format!("{count} handshakes")
}

/// Connects as a client that claims to be a node.
async fn impostors(target: &mut AttackedCluster) -> String {
    let addresses = target.cluster.addresses.clone();
    let hello = |node: u64, store: u64| Hello {
        cluster: cluster_id(),
        node: Some(NodeId(node)),
        level: NEWEST,
        store,
        ..client_hello("")
    };
    for (position, address) in addresses.iter().enumerate() {
        let me = position as u64 + 1;
        let other = me % 3 + 1;
        for (node, expected) in [
            (me, "both sides have the node ID"),
            (other, "has a different data directory"),
            (99, "is not a node of this cluster"),
            (0, "is not a node of this cluster"),
            (u64::MAX, "is not a node of this cluster"),
        ] {
            let (_, answer) = RawConnection::handshake(address, hello(node, 12345)).await;
            let Some(Packet::Goodbye { reason, .. }) = answer else { panic!("{node}: {answer:?}") };
            assert!(reason.contains(expected), "{node}: {reason}");
        }
        // Without certificates, a client that knows the id of a node's data directory is accepted as that node. It can
        // still send only messages of that node.
        let (_, theirs) = RawConnection::connect(&addresses[other as usize - 1], client_hello("")).await;
        let third = 6 - me - other;
        for (packet, expected) in [
            (raft_packet(third, me, Message::TimeoutNow), "on behalf of"),
            (raft_packet(other, third, Message::TimeoutNow), "sent a Raft message for"),
            (raft_packet(u64::MAX, me, Message::TimeoutNow), "on behalf of"),
            (Packet::Response(Response { id: 1, result: Err(ServerError::Unknown) }), "unexpected response"),
        ] {
            let (mut raw, _) = RawConnection::connect(address, hello(other, theirs.store)).await;
            raw.send(&encode(&packet)).await;
            let reason = raw.close_reason().await.expect("the node gives a reason");
            assert!(reason.contains(expected), "{reason}");
        }
        let (mut raw, _) = RawConnection::connect(address, hello(other, theirs.store)).await;
        let mut unknown_shard = raft_packet(other, me, Message::TimeoutNow);
        let Packet::Raft(envelope) = &mut unknown_shard else { unreachable!("a Raft packet") };
        envelope.shard = ShardId(77);
        raw.send(&encode(&unknown_shard)).await;
        assert!(raw.is_open(1).await, "a message for an unknown shard must be ignored");
        raw.send(&frame(&random_bytes(&mut target.rng, 300))).await;
        raw.shutdown().await;
        raw.close_reason().await;
    }
    "at every node".to_owned()
}

/// Sends valid packets that a client may not send, or not at this point.
async fn unexpected_packets(target: &mut AttackedCluster) -> String {
    let (_, welcome) = RawConnection::connect(&target.random_address(), client_hello("")).await;
    let response = Packet::Response(Response { id: 1, result: Err(ServerError::Unknown) });
    let packets = [
        (Packet::Hello(client_hello("")), "unexpected second handshake"),
        (Packet::Welcome(welcome), "unexpected second handshake"),
        (raft_packet(1, 2, Message::TimeoutNow), "a client may not send Raft messages"),
        (response, "unexpected response: no request was sent"),
    ];
    for (packet, expected) in &packets {
        for address in target.cluster.addresses.clone() {
            let mut raw = RawConnection::client(&address).await;
            raw.send(&encode(packet)).await;
            let reason = raw.close_reason().await.expect("the node gives a reason");
            assert!(reason.contains(expected), "{reason}");
            if !matches!(packet, Packet::Hello(_)) {
                let mut raw = RawConnection::open(&address).await;
                raw.send(&encode(packet)).await;
                let reason = raw.close_reason().await.expect("the node gives a reason");
                assert!(reason.contains("must be a hello"), "{reason}");
            }
        }
    }
    for _ in 0..100 {
        let mut raw = RawConnection::client(&target.random_address()).await;
        raw.send(&frame(&random_bytes(&mut target.rng, 2000))).await;
        raw.shutdown().await;
        raw.close_reason().await;
    }
    "before and after the handshake".to_owned()
}

type Check = fn(&Result<Answer, ServerError>) -> bool;

fn limit(result: &Result<Answer, ServerError>) -> Option<&str> {
    match result {
        Err(ServerError::Refused(KvError::Limit { limit, .. })) => Some(limit),
        Err(ServerError::Refused(KvError::Operation { error, .. })) => match &**error {
            KvError::Limit { limit, .. } => Some(limit),
            _ => None,
        },
        _ => None,
    }
}

fn refused(result: &Result<Answer, ServerError>) -> Option<&KvError> {
    match result {
        Err(ServerError::Refused(error)) => Some(error),
        _ => None,
    }
}

fn reply(result: &Result<Answer, ServerError>) -> Option<&OpResult> {
    match result {
        Ok(Answer::Kv(reply)) => Some(&reply.result),
        _ => None,
    }
}

/// Returns writes with extreme arguments, each with a check of its result.
fn extreme_writes() -> Vec<(RequestBody, Check)> {
    let op = |op| write(Command::Do(op));
    let with = |lifetime| op(Op::Put { key: "h/life".into(), value: "".into(), lifetime });
    let lease = LeaseId { shard: ShardId(1), revision: u64::MAX };
    let txn = |compare, then| write(Command::Txn(Txn { compare, then, or_else: Vec::new() }));
    let deletes = |count| (0..count).map(|_| Op::Delete { key: "h".into() }).collect();
    let mebibyte = || vec![0; 1 << 20];
    vec![
        (op(Op::put(mebibyte(), "")), |r| limit(r) == Some("max_key_bytes")),
        (op(Op::put("h/long", vec![0; 4 << 20])), |r| limit(r) == Some("max_value_bytes")),
        (op(Op::put("", "empty key")), |r| matches!(reply(r), Some(OpResult::Version(_)))),
        (op(Op::Get { key: "h/nothing".into() }), |r| reply(r) == Some(&OpResult::Record(None))),
        (with(Lifetime::Ttl(u64::MAX)), |r| limit(r) == Some("max_key_ttl_ms")),
        (with(Lifetime::Ttl(0)), |r| matches!(reply(r), Some(OpResult::Version(_)))),
        (with(Lifetime::Lease(lease)), |r| refused(r) == Some(&KvError::LeaseExpired)),
        (txn(vec![Compare::version("h/a", u64::MAX)], vec![Op::put("h/a", "")]), |r| {
            reply(r) == Some(&OpResult::Txn { succeeded: false, results: vec![] })
        }),
        (txn(vec![], vec![]), |r| reply(r) == Some(&OpResult::Txn { succeeded: true, results: vec![] })),
        (txn(vec![], deletes(16_384)), |r| limit(r) == Some("max_txn_ops")),
        (txn(vec![Compare::version("h", 0); 16_384], vec![]), |r| limit(r) == Some("max_txn_ops")),
        (
            txn(vec![], vec![Op::put("h/1", mebibyte()), Op::put("h/2", mebibyte()), Op::put("h/3", "")]),
            |r| limit(r) == Some("max_txn_bytes"),
        ),
        (txn(vec![], vec![Op::put("h/1", ""), Op::put(mebibyte(), "")]), |r| {
            limit(r) == Some("max_key_bytes")
        }),
        (txn(vec![Compare::version(mebibyte(), 0)], vec![]), |r| limit(r) == Some("max_key_bytes")),
        (write(Command::Advance), |r| matches!(r, Err(ServerError::Invalid(_)))),
        (write(Command::Grant { ttl_ms: u64::MAX, window: u32::MAX }), |r| {
            matches!(reply(r), Some(OpResult::Lease { ttl_ms: 60_000, window: 1024, .. }))
        }),
        (write(Command::Grant { ttl_ms: 0, window: 0 }), |r| {
            matches!(reply(r), Some(OpResult::Lease { ttl_ms: 500, window: 0, .. }))
        }),
        (write(Command::Grant { ttl_ms: u64::MAX, window: 0 }), |r| limit(r) == Some("max_lease_ttl_ms")),
        (write(Command::Renew { lease }), |r| refused(r) == Some(&KvError::LeaseExpired)),
        (write(Command::Revoke { lease }), |r| refused(r) == Some(&KvError::LeaseExpired)),
    ]
}

/// Returns reads and admin requests with extreme arguments, each with a check of its result.
fn extreme_reads() -> Vec<(RequestBody, Check)> {
    let range = |start: &'static str, end: &'static str, max| {
        let (start, end) = (start.into(), end.into());
        read(Op::Range(Range {
            start,
            end,
            max_keys: max,
            max_bytes: max,
            keys_only: true,
            ..Range::default()
        }))
    };
    let nothing: Check = |r| reply(r) == Some(&OpResult::Records { records: vec![], next: Bytes::new() });
    let some: Check = |r| matches!(reply(r), Some(OpResult::Records { records, .. }) if !records.is_empty());
    let chaos = RequestBody::Admin(AdminRequest::Chaos(Chaos::Panic { actor: "*".to_owned() }));
    let transfer = |to| RequestBody::Admin(AdminRequest::TransferLeader { to: Some(NodeId(to)) });
    vec![
        (read(Op::Get { key: vec![0; 5000].into() }), |r| limit(r) == Some("max_key_bytes")),
        (read(Op::Get { key: vec![0; 8 << 20].into() }), |r| limit(r) == Some("max_key_bytes")),
        (read(Op::put("h/read", "")), |r| matches!(r, Err(ServerError::Refused(KvError::Malformed(_))))),
        (range("z", "a", 0), nothing),
        (range("a", "a", 0), nothing),
        (range("", "", u32::MAX), some),
        (read(Op::Range(Range::prefix(vec![0xff; 40]))), nothing),
        (read(Op::Range(Range { max_bytes: 1, ..Range::prefix("t") })), some),
        (read(Op::Range(Range::prefix(vec![0; 5000]))), |r| limit(r) == Some("max_key_bytes")),
        (chaos, |r| matches!(r, Err(ServerError::Invalid(text)) if text.contains("fault injection is off"))),
        (
            transfer(77),
            |r| matches!(r, Err(ServerError::Invalid(text)) if text.contains("not another voter")),
        ),
        (transfer(u64::MAX), |r| matches!(r, Err(ServerError::Invalid(_)))),
    ]
}

async fn extreme_requests(target: &mut AttackedCluster) -> String {
    let requests: Vec<_> = extreme_writes().into_iter().chain(extreme_reads()).collect();
    let mut raw = target.connect_to_leader().await;
    for (number, (body, check)) in requests.iter().enumerate() {
        let result = raw.call(request(u64::MAX - number as u64, body.clone())).await;
        let shorten = |text: String| text.chars().take(300).collect::<String>();
        assert!(
            check(&result),
            "{} is answered {}",
            shorten(format!("{body:?}")),
            shorten(format!("{result:?}"))
        );
    }
    for shard in [2, u32::MAX] {
        for (body, _) in extreme_writes().into_iter().chain(extreme_reads()) {
            if matches!(body, RequestBody::Admin(_)) {
                continue;
            }
            let result = raw.call(Request { id: 0, shard: ShardId(shard), body }).await;
            assert_eq!(result, Err(ServerError::NoSuchShard), "shard {shard}");
        }
    }
    // Pipelined requests that all have the same id must all be answered.
    let mut raw = RawConnection::client(&target.random_address()).await;
    let small: Vec<Bytes> = extreme_reads()
        .into_iter()
        .map(|(body, _)| encode(&Packet::Request(request(5, body))))
        .filter(|frame| frame.len() < 10_000)
        .collect();
    raw.send(&small.concat()).await;
    for _ in &small {
        let answer = raw.next_reply().await;
        assert!(matches!(answer, Some(Packet::Response(Response { id: 5, .. }))), "{answer:?}");
    }
    format!("{} requests", requests.len() * 5 + small.len())
}

/// Sends packets with unknown names, wrong types and numbers out of range. Only unknown fields outside of operations
/// are ignored.
async fn malformed_requests(target: &mut AttackedCluster) -> String {
    let request = |body| json!({"Request": {"id": 1, "shard": 1, "body": body}});
    let write = |command| request(json!({"Write": {"stamp": null, "command": command}}));
    let stale_get = |get| request(json!({"Read": {"op": {"get": get}, "consistency": "Stale"}}));
    let refused = [
        json!("Fly"),
        json!({"Fly": 1}),
        json!({"Ping": 1, "Pong": 2}),
        json!({"Ping": -1}),
        json!({"Ping": 1.5}),
        json!({"Ping": "1"}),
        json!({"Request": []}),
        json!({"Request": {"id": -1, "shard": 1, "body": {"Admin": "Status"}}}),
        json!({"Request": {"id": 1, "shard": -1, "body": {"Admin": "Status"}}}),
        json!({"Request": {"id": 1, "shard": 1_u64 << 32, "body": {"Admin": "Status"}}}),
        json!({"Request": {"id": 1, "shard": 1}}),
        request(json!("Admin")),
        request(json!({"Admin": "Fly"})),
        request(json!({"Admin": {"Chaos": {"LinkDrop": {"peer": 1, "permille": 65536}}}})),
        request(json!({"Fly": {}})),
        write(json!("Fly")),
        write(json!({"do": {"fly": {"key": "k"}}})),
        write(json!({"do": {"put": {"key": "k"}}})),
        write(json!({"do": {"put": {"key": null, "value": "v"}}})),
        write(json!({"do": {"put": {"key": "k", "value": "v", "lifetime": {"ttl_ms": -5}}}})),
        write(json!({"txn": {"compare": [{"key": "k", "target": {"version": -1}}]}})),
        write(json!({"txn": {"then": {"put": {}}}})),
        write(json!({"grant": {"ttl_ms": 1e300}})),
        request(
            json!({"Write": {"stamp": {"session": 1, "seq": 1, "acked_below": 1}, "command": "advance"}}),
        ),
        stale_get(json!({"key": 5})),
        stale_get(json!({"key": {"a": 1}})),
        // Unknown fields of an operation could change its meaning, so they must be refused.
        stale_get(json!({"key": "k", "colour": -1})),
        write(json!({"do": {"delete": {"key": "h/none", "colour": 1.5}}})),
    ];
    for packet in &refused {
        let mut raw = RawConnection::client(&target.random_address()).await;
        raw.send(&json_frame(packet)).await;
        let reason =
            raw.close_reason().await.unwrap_or_else(|| panic!("{packet} is refused without a reason"));
        assert!(reason.contains("not a packet"), "{packet}: {reason}");
    }
    let mut extended = request(json!({"Admin": "Status"}));
    extended["Request"]["colour"] = json!({"deep": [1, 2, {"x": null}]});
    let answered = [
        extended,
        stale_get(json!({"key": ""})),
        request(json!({"Read": {"op": {"get": {"key": "k"}}, "mood": [], "consistency": "Stale"}})),
    ];
    for packet in &answered {
        let mut raw = RawConnection::client(&target.random_address()).await;
        raw.send(&json_frame(packet)).await;
        let answer = raw.next_reply().await;
        assert!(matches!(answer, Some(Packet::Response(Response { id: 1, .. }))), "{packet}: {answer:?}");
    }
    format!("{} refused, {} answered", refused.len(), answered.len())
}

/// Sends frames of the maximum size, with as many elements as possible.
async fn large_frames(target: &mut AttackedCluster) -> String {
    const MAX_FRAME: usize = 16 << 20;
    let mut nils = vec![0xdd];
    nils.put_u32((MAX_FRAME - 5) as u32);
    nils.extend_from_slice(&vec![0xc0; MAX_FRAME - 5]);
    let then = (0..400_000).map(|_| Op::Delete { key: Bytes::new() }).collect();
    let txn = Command::Txn(Txn { then, ..Txn::default() });
    let txn = encode(&Packet::Request(request(1, write(txn))));
    let frames =
        [frame(&nils), txn, encode(&Packet::Goodbye { reason: "x".repeat(MAX_FRAME - 100), fatal: false })];
    for bytes in &frames {
        let address = target.random_address();
        let mut raw = RawConnection::client(&address).await;
        raw.send(bytes).await;
        raw.shutdown().await;
        while raw.next_reply().await.is_some() {}
    }
    let mut raw = target.connect_to_leader().await;
    raw.send(&frames[1]).await;
    let Some(Packet::Response(response)) = raw.next_reply().await else { panic!("no response") };
    assert_eq!(limit(&response.result), Some("max_txn_ops"));
    format!("{} frames of up to {} MiB", frames.len() + 1, MAX_FRAME >> 20)
}

/// Uses sessions with invalid ids and sequence numbers, and opens too many.
async fn session_misuse(target: &mut AttackedCluster) -> String {
    let mut raw = target.connect_to_leader().await;
    let opened = raw.call(request(1, write(open_session()))).await;
    let Some(OpResult::Lease { lease: session, .. }) = reply(&opened).cloned() else { panic!("{opened:?}") };
    let change = || Command::Do(Op::put("h/session", "v"));
    for (seq, acked_below) in [(u64::MAX, 1), (u64::MAX, 0), (0, 0), (u64::MAX, u64::MAX)] {
        let result = raw.call(request(2, write_in_session(session, seq, acked_below, change()))).await;
        let duplicate = refused(&result) == Some(&KvError::Duplicate);
        assert!(duplicate == (seq == 0) && (duplicate || reply(&result).is_some()), "{seq}: {result:?}");
    }
    let late = raw.call(request(2, write_in_session(session, 5, 1, change()))).await;
    assert_eq!(refused(&late), Some(&KvError::Duplicate));
    for unknown in [
        LeaseId { shard: ShardId(9), ..session },
        // A higher number would open a named session.
        LeaseId { revision: u64::MAX >> 1, ..session },
        LeaseId { revision: 0, ..session },
    ] {
        for command in [change(), Command::Renew { lease: unknown }, Command::Revoke { lease: unknown }] {
            let is_for_another_shard = unknown.shard != session.shard && command != change();
            let result = raw.call(request(3, write_in_session(unknown, 1, 1, command))).await;
            match result {
                Err(ServerError::Invalid(_)) if is_for_another_shard => {}
                result => assert_eq!(refused(&result), Some(&KvError::SessionExpired), "{unknown:?}"),
            }
        }
    }
    let window = raw.call(request(1, write(open_session()))).await;
    let Some(OpResult::Lease { lease: session, window, .. }) = reply(&window).cloned() else {
        panic!("{window:?}")
    };
    for seq in 1..=u64::from(window) + 1 {
        let result = raw.call(request(2, write_in_session(session, seq * 1000, 1, change()))).await;
        let full = limit(&result) == Some("session_window");
        assert!(full == (seq > u64::from(window)) && (full || result.is_ok()), "{seq}: {result:?}");
    }
    for _ in 0..200 {
        raw.call(request(1, write(open_session()))).await.expect("the session is opened");
    }
    "202 sessions left open".to_owned()
}

/// Opens thousands of connections and drops them at different points.
async fn dropped_connections(target: &mut AttackedCluster) -> String {
    const WAVES: usize = 30;
    const WAVE: usize = 100;
    let hello = encode(&Packet::Hello(client_hello("")));
    let requests = [&hello[..], &encode(&Packet::Request(request(1, read(read_all()))))].concat();
    for _ in 0..WAVES {
        let mut wave = Vec::with_capacity(WAVE);
        for _ in 0..WAVE {
            let mut raw = RawConnection::open(&target.random_address()).await;
            match target.rng.u8(0..4) {
                0 => {}
                1 => raw.send(&hello).await,
                2 => raw.send(&hello[..20]).await,
                _ => raw.send(&requests).await,
            }
            wave.push(raw);
        }
    }
    format!("{} connections", WAVES * WAVE)
}

/// Opens more connections than allowed, which send no handshake or one byte at a time.
async fn slow_handshakes(target: &mut AttackedCluster) -> String {
    const CONNECTIONS: usize = MAX_CONNECTIONS + 100;
    let address = target.random_address();
    let hello = encode(&Packet::Hello(client_hello("")));
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(RawConnection::open(&address).await);
    }
    for length in 0..5 {
        for connection in connections.iter_mut().step_by(2) {
            connection.send(&hello[length..=length]).await;
        }
        tokio::time::sleep(HANDSHAKE_TIMEOUT / 10).await;
    }
    let mut timed_out = 0;
    for connection in connections {
        if let Some(reason) = connection.close_reason().await {
            assert_eq!(reason, "handshake timed out after 1s");
            timed_out += 1;
        }
    }
    assert!(timed_out > MAX_CONNECTIONS / 2, "{timed_out} connections timed out");
    RawConnection::client(&address).await;
    format!("{CONNECTIONS} connections, {timed_out} timed out")
}

/// Connects more clients than allowed. After they have left, the node must accept new ones.
async fn excess_connections(target: &mut AttackedCluster) -> String {
    const CLIENTS: usize = MAX_CONNECTIONS + 150;
    const WAVE: usize = 15;
    let (mut welcome, mut full, mut dropped) = (0, 0, 0);
    for address in target.cluster.addresses.clone() {
        let mut clients = Vec::new();
        // In waves, so that even a busy node is full before it drops the first clients as idle.
        let mut answers = Vec::new();
        for _ in 0..CLIENTS / WAVE {
            let wave = (0..WAVE).map(|_| RawConnection::handshake(&address, client_hello("")));
            answers.extend(join_all(wave).await);
        }
        for (raw, answer) in answers {
            match answer {
                Some(Packet::Welcome(_)) => welcome += 1,
                Some(Packet::Goodbye { reason, .. }) => {
                    assert!(reason.starts_with("all 300 connections are in use"), "{reason}");
                    full += 1;
                }
                None => dropped += 1,
                Some(other) => panic!("{other:?}"),
            }
            clients.push(raw);
        }
        drop(clients);
        // Retry until the node has noticed that the clients are gone.
        loop {
            let (_, answer) = RawConnection::handshake(&address, client_hello("")).await;
            if matches!(answer, Some(Packet::Welcome(_))) {
                break;
            }
        }
    }
    assert!(welcome > 250 * NODES, "{welcome} clients were accepted");
    assert!(full > 0, "no client was refused");
    format!("{welcome} clients accepted, {full} refused, {dropped} dropped")
}

/// Connects clients that send nothing after the handshake, not even an answer to a ping.
async fn idle_clients(target: &mut AttackedCluster) -> String {
    const CLIENTS: usize = 200;
    let address = target.random_address();
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(RawConnection::client(&address).await);
    }
    for client in clients {
        client.close_reason().await;
    }
    format!("{CLIENTS} clients, all dropped")
}

/// Requests large responses and never reads them. The node must not buffer them without limit.
async fn unread_responses(target: &mut AttackedCluster) -> String {
    let requests = encode(&Packet::Request(request(1, read(read_all())))).repeat(200);
    // The maximum number of concurrent requests.
    let mut raw = target.connect_to_leader().await;
    let whole = raw.try_send(&requests, Duration::from_secs(5)).await;
    assert!(whole, "the node reads 200 requests");
    let pong = encode(&Packet::Pong(0));
    while raw.try_send(&pong, Duration::from_secs(5)).await {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // More requests than allowed, until the node closes the connection.
    let mut sent = 0;
    let mut raw = target.connect_to_leader().await;
    while raw.try_send(&requests, Duration::from_secs(5)).await {
        sent += 200;
        assert!(sent < 200_000, "the node never closes the connection");
    }
    format!("dropped after 200 and after {sent} requests")
}

/// Sends several large reads at once, and reads all responses. Together they exceed the queue of the connection, so
/// whether the node asks for a repetition depends on how fast this client reads. It must never close the connection.
async fn pipelined_requests(target: &mut AttackedCluster) -> String {
    const REQUESTS: usize = 6;
    let one = encode(&Packet::Request(request(1, read(read_all()))));
    let mut raw = target.connect_to_leader().await;
    raw.send(&one.repeat(REQUESTS)).await;
    let mut refused = 0;
    for _ in 0..REQUESTS {
        let Some(Packet::Response(response)) = raw.next_reply().await else {
            panic!("a response is missing")
        };
        match response.result {
            Ok(_) => {}
            Err(ServerError::Busy { limit }) if limit == "net.queue_bytes" => refused += 1,
            Err(error) => panic!("{error:?}"),
        }
    }
    assert!(refused <= REQUESTS - 2, "the queue has room for two responses");
    for _ in 0..refused {
        raw.send(&one).await;
        let reply = raw.next_reply().await;
        assert!(
            matches!(reply, Some(Packet::Response(response)) if response.result.is_ok()),
            "the queue is empty"
        );
    }
    format!("{REQUESTS} answered, {refused} of them after a repetition")
}

/// A forged step could reserve keys forever, or apply one half of a transaction.
#[tokio::test]
async fn a_client_cannot_send_the_steps_of_a_transaction() {
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    // The key is in the first shard.
    client.put("bar", "old").await.expect("the put succeeds");
    let (id, txn) =
        (TxnId { home: ShardId(2), number: 1 }, Txn { then: vec![Op::put("bar", "")], ..Txn::default() });
    let steps = [
        Step::Begin { txn: txn.clone(), shards: 2, reserve: true, lapse_ms: 0 },
        Step::Prepare {
            attempt: Attempt { age: 1, id },
            part: txn,
            user: String::new(),
            is_first: true,
            lapse_ms: 0,
        },
        Step::Finish { id, branch: Some(true).into(), over_below: u64::MAX, label: None },
        Step::Forget { numbers: vec![1] },
    ];
    let mut raw = RawConnection::client(&cluster.addresses[0]).await;
    for step in steps.map(|step| Command::Step(Box::new(step))) {
        let wrapped =
            Command::Restricted { command: Box::new(step.clone()), restrictions: Restrictions::default() };
        for command in [step, wrapped] {
            let result = raw.call(request(1, write(command))).await;
            assert!(
                matches!(result, Err(ServerError::Invalid(_) | ServerError::PermissionDenied(_))),
                "{result:?}"
            );
        }
    }
    assert_eq!(client.append("bar", "er").await, Ok(2));
}
