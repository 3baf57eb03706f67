//! A node stays within `node.max_memory_bytes`, whatever its clients do.

mod chunks;
mod slow_readers;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use common::Cluster;
use common::wait::wait_until;
use futures_util::future::{join_all, select_all};
use http_body_util::BodyExt;
use prost::Message;
use quorate::internal::logic::kv::op::Op;
use quorate::internal::messages::admin::Chaos;
use quorate::logic::ids::NodeId;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::{Etcd, frame, number, put, range, with};
use super::{Port, RANGE, RangeRequest, single_node};
use crate::hostile_clients::memory;

const LIMIT: &str = "[node]\nmax_memory_bytes = \"256MiB\"";

fn peak_mib(cluster: &Cluster, node: NodeId) -> u64 {
    memory(cluster.pid(node).expect("it runs"), "VmHWM:") >> 10
}

/// Returns a message with these fields of bytes.
fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (number, bytes) in fields {
        prost::encoding::bytes::encode(*number, &bytes.to_vec(), &mut encoded);
    }
    encoded
}

/// Reads a response without keeping it. Returns whether it is a success; a refusal has one of two codes.
async fn is_served(etcd: &Etcd, path: &str, request: impl Into<Bytes>) -> bool {
    // The node ends calls whose clients do not read, and on a busy machine this may be one.
    let Ok(response) = etcd.post(path, request).await else { return false };
    let (head, mut body) = response.into_parts();
    let mut code = head.headers.get("grpc-status").cloned();
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return false };
        code = code.or(frame.trailers_ref().map(|trailers| trailers["grpc-status"].clone()));
    }
    assert!(code.as_ref().is_none_or(|code| ["0", "8", "14"].iter().any(|known| code == known)), "{code:?}");
    assert!([200, 429, 503].contains(&head.status.as_u16()), "{head:?}");
    head.status == 200 && code.is_none_or(|code| code == "0")
}

#[tokio::test]
async fn lists_watches_and_large_writes_are_served_or_refused_within_the_limit() {
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(3, &port.config(LIMIT)).await;
    let native = cluster.client().await;
    for first in (0..2500).step_by(500) {
        let puts = (first..first + 500).map(|number| Op::put(format!("list/{number}"), vec![b'v'; 2000]));
        native.batch(puts.collect()).await.expect("written");
    }
    let connect = async |number: usize| Etcd::connect(&port.of(number % 3 + 1)).await;
    let grpc = async |number| connect(number).await.with_header("content-type", "application/grpc");
    // They never read, and no two of them share their events.
    let stalled = join_all((0..60).map(async |number| {
        let all = with(range("large/", &format!("large0{number}")), json!({"prev_kv": true}));
        connect(number).await.watch(all).await
    }));
    let stalled = stalled.await;
    let list = RangeRequest { key: "list/".into(), range_end: "list0".into(), ..RangeRequest::default() };
    let (lists, writes) = (Cell::new(0), Cell::new(0));
    let listers = join_all((0..120).map(async |number| {
        let is_served = match number % 8 {
            0 => is_served(&connect(number).await, "/v3/kv/range", range("list/", "list0").to_string()).await,
            _ => is_served(&grpc(number).await, RANGE, frame(&list.encode_to_vec())).await,
        };
        lists.set(lists.get() + u32::from(is_served));
    }));
    let writers = join_all((0..120).map(async |number| {
        let (etcd, key) = (grpc(number).await, format!("large/{}", number % 20));
        let request = Bytes::from(frame(&message(&[(1, key.as_bytes()), (2, &[b'v'; 1 << 20])])));
        for _ in 0..2 {
            let is_served = is_served(&etcd, "/etcdserverpb.KV/Put", request.clone()).await;
            writes.set(writes.get() + u32::from(is_served));
        }
    }));
    tokio::join!(listers, writers);
    let peaks: Vec<u64> = cluster.nodes().map(|node| peak_mib(&cluster, node)).collect();
    println!("served {lists:?} lists and {writes:?} writes; peaks in MiB: {peaks:?}");
    assert!(lists.get() > 0 && writes.get() > 0 && peaks.iter().all(|mib| *mib <= 256), "{peaks:?}");

    // The clients that do not read must not keep the memory from others.
    for number in 0..3 {
        let mut watch = connect(number).await.watch(range("prompt", "")).await;
        let large = put("prompt", &"v".repeat(100_000));
        wait_until("a write", async || {
            is_served(&connect(number).await, "/v3/kv/put", large.to_string()).await
        })
        .await;
        watch.events(1).await;
    }
    wait_until("a stalled call is ended", async || cluster.log().contains("does not read")).await;
    drop(stalled);
}

#[tokio::test]
async fn responses_in_json_stay_within_the_limit_over_http1_and_with_many_short_records() {
    let (cluster, etcd, port) = single_node(LIMIT).await;
    let native = cluster.client().await;
    for first in (0..30_000).step_by(1000) {
        native
            .batch((first..first + 1000).map(|number| Op::put(format!("k{number}"), "")).collect())
            .await
            .expect("written");
    }
    native.put("large", vec![b'v'; 1_400_000]).await.expect("written");
    // Each connection stays open after its response.
    let body = range("large", "").to_string();
    let request =
        format!("POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (mut connections, mut response) = (Vec::new(), vec![0; 1_800_000]);
    for _ in 0..150 {
        let mut connection = TcpStream::connect(port.of(1)).await.expect("connected");
        connection.write_all(request.as_bytes()).await.expect("sent");
        connection.read_exact(&mut response).await.expect("most of the value");
        connections.push(connection);
    }
    let txn = json!({"success": [{"request_range": range("k", "l")}]}).to_string();
    let served = join_all((0..30).map(|_| is_served(&etcd, "/v3/kv/txn", txn.clone()))).await;
    let peak = peak_mib(&cluster, NodeId(1));
    assert!(served.contains(&true) && peak <= 256, "{peak} MiB");
}

#[tokio::test]
async fn native_reads_and_large_writes_stay_within_the_limit() {
    // Renewals queue behind the large write of their client, so sessions must last as long as a write may wait.
    let (cluster, _etcd, _port) = single_node(&format!("{LIMIT}\n[limits]\nsession_ttl_ms = 600000")).await;
    let work = async |number: usize| {
        let client = cluster.client().await.with_deadline(Duration::from_secs(120));
        client.put(format!("k{}", number % 4), vec![b'v'; 1 << 20]).await.expect("it is served in its turn");
        client.get("k0").await.expect("it is served in its turn");
        client
    };
    let clients = join_all((0..200).map(work)).await;
    drop(clients);
    // These keep writing, and repeat what takes long, so requests pile up at the server and in their connections.
    let line = "bench put --clients 200 --conns 200 --keys 4 --value-size 1048576 --seconds 3";
    let words: Vec<&str> = line.split(' ').collect();
    let (_, report, error) = common::run(&mut common::quorate(&cluster.addresses, &words));
    assert!(report.contains("operations"), "{report}{error}");
    let peak = peak_mib(&cluster, NodeId(1));
    println!("peak: {peak} MiB");
    assert!(peak <= 256, "{peak} MiB");
}

#[tokio::test]
async fn a_revision_that_exceeds_all_budgets_reaches_its_watchers() {
    const KEYS: usize = 40;
    let (cluster, etcd, port) = single_node(LIMIT).await;
    let native = cluster.client().await;
    for number in 0..KEYS {
        native.put(format!("k{number}"), vec![b'v'; 500_000]).await.expect("written");
    }
    let revision = number(&etcd.call("kv/deleterange", range("k", "l")).await["header"]["revision"]);
    let mut create = message(&[(1, b"k"), (2, b"l")]);
    prost::encoding::int64::encode(3, &revision, &mut create);
    prost::encoding::bool::encode(6, &true, &mut create);
    let watch = async |_| {
        let etcd = Etcd::connect(&port.of(1)).await.with_header("content-type", "application/grpc");
        let response = etcd.post("/etcdserverpb.Watch/Watch", frame(&message(&[(1, &create)]))).await;
        let (mut body, mut bytes) = (response.expect("a response").into_body(), 0);
        while bytes < KEYS * 500_000 {
            bytes +=
                body.frame().await.expect("more").expect("it goes on").into_data().expect("events").len();
        }
    };
    join_all((0..16).map(watch)).await;
    assert!(peak_mib(&cluster, NodeId(1)) <= 256);
}

#[tokio::test]
async fn watchers_beyond_the_memory_are_refused_and_other_calls_and_watchers_go_on() {
    let (_cluster, etcd, _port) = single_node(LIMIT).await;
    let create = |key: &str| json!({"create_request": range(key, "")});
    let requests: Vec<_> = [create("k")].into_iter().chain(vec![create(&"x".repeat(30_000)); 300]).collect();
    let (mut stream, mut last) = (etcd.stream("watch", &requests).await, json!(null));
    for _ in &requests {
        last = stream.next().await.expect("a response");
    }
    assert!(last["cancel_reason"].to_string().contains("too many watchers"), "{last}");
    // Streams take the rest of that budget, but none of the memory for other calls.
    let (mut open, request) = (Vec::new(), [create("idle")]);
    loop {
        let mut stream = etcd.stream("watch", &request).await;
        if !stream.next().await.is_ok_and(|created| created["canceled"].is_null()) {
            break;
        }
        open.push(stream);
    }
    etcd.call("kv/put", put("k", "")).await;
    stream.events(1).await;
}

#[tokio::test]
async fn short_ranges_do_not_wait_for_each_others_rounds_of_raft() {
    const CALLS: u64 = 64;
    let settings = format!("{LIMIT}\n[chaos]\nenabled = true");
    let (cluster, etcd, _port) = single_node(&settings).await;
    let native = cluster.client().await;
    etcd.call("kv/put", put("key", "")).await;
    let last_index = async || native.status(NodeId(1)).await.expect("it answers").shards[0].last;
    let before = last_index().await;
    native.chaos(NodeId(1), Chaos::DiskHang { ms: 60_000 }).await.expect("injected");
    let put_and_list =
        json!({"success": [{"request_put": put("other", "")}, {"request_range": range("k", "l")}]});
    let calls = (0..CALLS).map(|number| match number % 2 {
        0 => etcd.try_call("kv/txn", put_and_list.clone()),
        _ => etcd.try_call("kv/deleterange", with(range("k", "l"), json!({"prev_kv": true}))),
    });
    let meanwhile = async {
        wait_until("all calls are in the log", async || last_index().await >= before + CALLS).await;
        etcd.keys(range("k", "l")).await
    };
    tokio::select! {
        (ended, ..) = select_all(calls.map(Box::pin)) => panic!("a call has ended before all have begun: {ended:?}"),
        listed = meanwhile => assert_eq!(listed, ["key"]),
    }
}
