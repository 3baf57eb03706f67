//! No request can stop a cluster, or take a node beyond its memory. A refusal names the limit and the remedy.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use common::{Cluster, Reserved, feed, quorate};
use futures_util::future::join_all;
use quorate::internal::logic::kv::limits::caps;
use quorate::internal::logic::kv::op::*;
use quorate::internal::messages::client::{Answer, ServerError};
use quorate::internal::messages::wire::Packet;
use quorate::logic::ids::NodeId;
use quorate::{Client, Error};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::etcd::client::{self, Etcd};
use crate::hostile_clients::memory;
use crate::raw_connection::*;

const NODE: NodeId = NodeId(1);
const MAX_FRAME: usize = 16 << 20;
const CONNECTIONS: usize = 8;
const LIMIT_MIB: u64 = 256;

/// A node with all three ports, and little memory.
struct SmallNode {
    cluster: Cluster,
    client: Client,
    http: String,
    etcd: String,
    _ports: Reserved,
}

impl SmallNode {
    async fn start() -> SmallNode {
        let _ports = Reserved::addresses(2);
        let [http, etcd] = [0, 1].map(|port| _ports.addresses[port].clone());
        let config = format!(
            "[node]\nmax_memory_bytes = '{LIMIT_MIB}MiB'\n[http]\naddress = {http:?}\napi = 'write'\n\
             [etcd]\naddress = {etcd:?}\n[net]\nidle_timeout_ms = 60000\n"
        );
        let cluster = Cluster::start_without_launcher(1, &config).await;
        let client = cluster.client().await.with_deadline(Duration::from_secs(60));
        client.put("key", "value").await.expect("it is written");
        SmallNode { cluster, client, http, etcd, _ports }
    }

    async fn assert_is_well(&self) {
        self.client.put("key", "later").await.expect("it is written");
        let peak_mib = memory(self.cluster.pid(NODE).expect("it runs"), "VmHWM:") >> 10;
        println!("the peak is {peak_mib} MiB");
        assert!(peak_mib <= LIMIT_MIB, "{peak_mib} MiB");
    }
}

/// Posts JSON. Returns the status and the body of the response.
async fn post(address: &str, path: &str, body: &str) -> (u16, Value) {
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    let request = format!(
        "POST {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut response = Vec::new();
    // Like most clients, this one reads a refusal only when it has sent the whole body.
    stream.write_all(request.as_bytes()).await.expect("the node takes the request");
    stream.read_to_end(&mut response).await.expect("the node ends the connection in order");
    let response = String::from_utf8(response).expect("it is text");
    let (head, body) = response.split_once("\r\n\r\n").expect("the node responds");
    (head[9..12].parse().expect("a status"), serde_json::from_str(body).expect("it is JSON"))
}

/// Returns a frame of the maximum size: `packet`, with copies of `element` in an array in place of the text "LIST".
fn largest_frame(packet: Value, element: Value) -> Bytes {
    let [packet, element, marker] =
        [packet, element, json!("LIST")].map(|value| rmp_serde::to_vec(&value).expect("plain data"));
    let at = packet.windows(marker.len()).position(|bytes| bytes == marker).expect("the packet has a list");
    let count = (MAX_FRAME - packet.len()) / element.len();
    let mut list = vec![0xdd];
    list.put_u32(count as u32);
    frame(&[&packet[..at], &list, &element.repeat(count), &packet[at + marker.len()..]].concat())
}

fn prefixes_of(start: &str) -> Txn {
    let select = Select { value_bytes: 5, ..Range::prefix(start).into() };
    Txn { then: vec![Op::Select(Box::new(select))], ..Txn::default() }
}

/// The log stores a selection as an array, and this one has only the second of its two optional fields.
#[tokio::test]
async fn a_selection_of_the_first_bytes_of_values_passes_the_log() {
    let mut cluster = Cluster::start_sharded(2, &[1, 1, 1], "").await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    client.put("{app}/motd", "hello world").await.expect("it is written");
    // In one shard and in both; without a write and with one.
    for start in ["{app}/", "{"] {
        for write in [None, Some(Op::Incr { key: "{app}count".into(), by: 1 })] {
            let mut txn = prefixes_of(start);
            txn.then.extend(write);
            let (_, results) = client.txn(txn).await.expect("it is executed");
            let OpResult::Selected { records, .. } = &results[0] else { panic!("{results:?}") };
            assert_eq!(records[0].value, "hello");
        }
    }
    for node in cluster.nodes() {
        cluster.kill_node(node);
    }
    cluster.nodes().for_each(|node| cluster.start_node(node));
    assert_eq!(client.incr("{app}count", 1).await.expect("the cluster serves"), 3);
}

#[tokio::test]
async fn a_transaction_that_only_reads_one_shard_adds_no_entry() {
    const ROUNDS: u64 = 50;
    let node = SmallNode::start().await;
    let applied = async || node.cluster.settled(&node.client).await[0].shards[0].applied;
    let before = applied().await;
    let mut raw = RawConnection::client(&node.cluster.addresses[0]).await;
    let body = json!(prefixes_of("k")).to_string();
    for id in 0..ROUNDS {
        let (_, results) = node.client.txn(prefixes_of("k")).await.expect("it is executed");
        assert!(matches!(&results[..], [OpResult::Selected { records, .. }] if records[0].value == "value"));
        let answer = raw.call(request(id, write(Command::Txn(prefixes_of("k"))))).await;
        let result = OpResult::Txn { succeeded: true, results: results.clone() };
        assert!(matches!(&answer, Ok(Answer::Kv(reply)) if reply.result == result), "{answer:?}");
        let (status, reply) = post(&node.http, "/v1/txn", &body).await;
        assert_eq!((status, &reply["results"]), (200, &json!(results)));
    }
    // The node also writes a few entries of its own.
    let added = applied().await - before;
    assert!(added < ROUNDS / 2, "{added} entries");
}

#[tokio::test]
async fn the_largest_frames_of_the_smallest_elements_are_refused_within_the_memory_limit() {
    let node = SmallNode::start().await;
    let request = |body| json!({"Request": {"id": 7, "shard": 1, "body": body}});
    let write = |command| request(json!({"Write": {"command": command}}));
    let select = json!({"select": []});
    let many_ops = "exceeds the limit max_txn_ops = 16384";
    let merge = json!({"ChangeCatalog": {"request": 1, "change": {"Account": {"Merge": {"users": {"ann": {"access": {"read": "LIST"}}}}}}}});
    let cases = [
        (largest_frame(write(json!({"txn": {"then": "LIST"}})), select.clone()), many_ops),
        (
            largest_frame(request(json!({"Read": {"op": {"txn": {"else": "LIST"}}}})), select.clone()),
            many_ops,
        ),
        (
            largest_frame(
                write(json!({"txn": {"then": "LIST"}})),
                json!({"txn": {"then": vec![select; 15]}}),
            ),
            many_ops,
        ),
        (
            largest_frame(write(json!({"renew_many": {"leases": "LIST"}})), json!([1, 1])),
            "limit of 4096 leases; split it",
        ),
        (
            largest_frame(
                write(json!({"load": [1, {"write": {"number": 1, "records": "LIST"}}]})),
                json!(["", ""]),
            ),
            "bytes for decoded elements; split it",
        ),
        (largest_frame(request(json!({"Admin": merge})), json!("")), "bytes for decoded elements; split it"),
    ];
    for (frame, expected) in cases {
        let refusals = join_all((0..CONNECTIONS).map(async |_| {
            let mut raw = RawConnection::client(&node.cluster.addresses[0]).await;
            raw.send(&frame).await;
            let response = raw.next_response().await;
            assert!(raw.is_open(1).await);
            (response.id, response.result.expect_err("it is refused").to_string())
        }));
        for (id, refusal) in refusals.await {
            assert!(id == 7 && refusal.contains(expected), "{id}: {refusal}");
        }
    }
    let mut raw = RawConnection::client(&node.cluster.addresses[0]).await;
    raw.send(&largest_frame(json!({"Nodes": "LIST"}), json!([1, ""]))).await;
    assert!(raw.close_reason().await.is_some_and(|reason| reason.contains("too many elements")));
    node.assert_is_well().await;
}

#[tokio::test]
async fn a_client_whose_frame_waits_for_memory_does_not_count_as_silent() {
    let config = format!("[node]\nmax_memory_bytes = '{LIMIT_MIB}MiB'\n");
    let cluster = Cluster::start_without_launcher(1, &config).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    client.put("key", "value").await.expect("it is written");
    let body = json!({"Write": {"command": {"txn": {"then": "LIST"}}}});
    let frame = largest_frame(json!({"Request": {"id": 7, "shard": 1, "body": body}}), json!({"select": []}));
    let (start, rest) = frame.split_at(100_000);

    // In turn, each slow client has all the memory for longer than a connection may be silent.
    let mut slow = Vec::new();
    for _ in 0..2 {
        let mut raw = RawConnection::client(&cluster.addresses[0]).await;
        raw.send(start).await;
        slow.push(tokio::spawn(trickle(raw, frame.slice_ref(rest))));
    }
    let mut raw = RawConnection::client(&cluster.addresses[0]).await;
    assert!(raw.try_send(&frame, Duration::from_secs(60)).await, "the node has closed the connection");
    let refusal = raw.next_response().await.result.expect_err("it is refused").to_string();
    assert!(refusal.contains("max_txn_ops"), "{refusal}");
    slow.iter().for_each(JoinHandle::abort);
}

/// Sends ten bytes in a second, until the node closes the connection.
async fn trickle(mut raw: RawConnection, bytes: Bytes) {
    for byte in bytes {
        if !raw.try_send(&[byte], Duration::from_secs(60)).await {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn the_largest_bodies_of_the_smallest_elements_are_refused_within_the_memory_limit() {
    let node = SmallNode::start().await;
    let filled = |before: &str, element: &str, after: &str, bytes: usize| {
        format!(
            "{before}{}{element}{after}",
            format!("{element},").repeat((bytes - 100) / (element.len() + 1))
        )
    };
    let cases = [
        (
            &node.http,
            "/v1/txn",
            filled(r#"{"then":["#, r#"{"select":{}}"#, "]}", 8 << 20),
            "limit max_txn_ops",
        ),
        (
            &node.http,
            "/v1/txn",
            filled(r#"{"then":[{"get":{"key":{"#, r#""":0"#, "}}}]}", 8 << 20),
            "unknown field",
        ),
        (&node.etcd, "/v3/kv/txn", filled(r#"{"success":["#, "{}", "]}", 3 << 20), "request is too large"),
        (&node.etcd, "/v3/kv/txn", filled(r#"{"success":["#, "{}", "]}", 20 << 20), "request is too large"),
    ];
    for (address, path, body, expected) in cases {
        // A node that lacks the memory for eight bodies refuses some before it has received them.
        let refusals = join_all((0..CONNECTIONS).map(|_| post(address, path, &body))).await;
        for (status, error) in refusals.into_iter().filter(|(status, _)| ![429, 503].contains(status)) {
            assert!(
                [400, 413].contains(&status) && error.to_string().contains(expected),
                "{status}: {error}"
            );
        }
        assert!(post(address, path, &body).await.1.to_string().contains(expected));
    }
    let etcd = Etcd::connect(&node.etcd).await;
    for (path, field, expected) in [
        ("/etcdserverpb.KV/Txn", 0x12, "too many operations"),
        ("/etcdserverpb.Cluster/MemberAdd", 0x0a, "limit of 1024 fields"),
    ] {
        let message = client::frame(&[field, 0].repeat(750_000));
        let calls =
            (0..CONNECTIONS).map(async |_| Etcd::connect(&node.etcd).await.grpc(path, message.clone()).await);
        assert!(join_all(calls).await.iter().all(Result::is_err));
        let (_, refusal) = etcd.grpc(path, message).await.expect_err("it is refused");
        assert!(refusal.contains(expected), "{refusal}");
    }
    node.assert_is_well().await;
}

#[tokio::test]
async fn a_client_that_pauses_in_a_refused_body_still_gets_the_refusal() {
    let node = SmallNode::start().await;
    let send = async |address: &str, path: &str| {
        let half = vec![b'{'; 10 << 20];
        let head = format!(
            "POST {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            2 * half.len()
        );
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&[head.as_bytes(), &half].concat()).await?;
        sleep(Duration::from_millis(2200)).await;
        stream.write_all(&half).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    for response in join_all([send(&node.http, "/v1/txn"), send(&node.etcd, "/v3/kv/txn")]).await {
        let response = response.expect("the connection is not reset");
        assert!(response.starts_with("HTTP/1.0 4"), "{response}");
    }
}

/// Each of these requests is within the limits, and 30 times larger when it is decoded.
#[tokio::test]
async fn many_requests_of_small_elements_share_the_memory_for_requests() {
    const REQUESTS: u64 = 200;
    let node = SmallNode::start().await;
    let select = json!({"select": {"count_only": true}});
    let clients = (0..CONNECTIONS).map(async |_| {
        let mut raw = RawConnection::client(&node.cluster.addresses[0]).await;
        let body = json!({"Read": {"op": {"txn": {"then": vec![&select; 2000]}}}});
        let frames: Vec<_> = (0..REQUESTS)
            .map(|id| json_frame(&json!({"Request": {"id": id, "shard": 1, "body": body}})))
            .collect();
        raw.send(&frames.concat()).await;
        let mut served = 0;
        for _ in 0..REQUESTS {
            let Some(Packet::Response(response)) = raw.next_reply().await else { panic!("no response") };
            assert!(matches!(response.result, Ok(_) | Err(ServerError::Busy { .. })), "{response:?}");
            served += u64::from(response.result.is_ok());
        }
        served
    });
    assert!(join_all(clients).await.iter().sum::<u64>() > 0);
    node.assert_is_well().await;
    // All the memory is returned, so the largest transaction gets in.
    node.client
        .batch(vec![Op::Get { key: "key".into() }; caps::TXN_OPS as usize])
        .await
        .expect("it is executed");
}

#[tokio::test]
async fn a_refusal_names_the_limit_and_the_remedy_however_large_the_request_is() {
    let ports = Reserved::addresses(1);
    let http = &ports.addresses[0];
    let cluster =
        Cluster::start_without_launcher(1, &format!("[http]\naddress = {http:?}\napi = 'write'\n")).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    // Beyond the node's limit, beyond any limit, and beyond a frame.
    for (count, limit) in [(2000, 1024), (100_000, 1024), (200_000, caps::TXN_OPS)] {
        let expected = format!(
            "operations {count} exceeds the limit max_txn_ops = {limit}; use `quorate batch --no-atomic`"
        );
        let lines = r#"{"delete": {"key": "k"}}"#.to_owned() + "\n";
        let (code, _, errors) = feed(
            &mut quorate(&cluster.addresses, &["batch", "--timeout", "60s"]),
            lines.repeat(count).as_bytes(),
        );
        assert!(code == Some(1) && errors.contains(&expected), "{code:?}: {errors}");

        let (status, error) =
            post(http, "/v1/txn", &json!({"then": vec![json!({"txn": {}}); count]}).to_string()).await;
        let expected = format!("operations {count} exceeds the limit max_txn_ops = 1024; use");
        assert!(status == 413 && error.to_string().contains(&expected), "{status}: {error}");
    }
    let value = vec![0; 1 << 20];
    let too_large = [
        (client.put("key", value.repeat(20)).await.map(drop), "max_value_bytes"),
        (client.get(value.repeat(20)).await.map(drop), "max_key_bytes"),
        (client.batch(vec![Op::put("key", value); 20]).await.map(drop), "max_txn_bytes"),
    ];
    for (outcome, expected) in too_large {
        assert!(matches!(&outcome, Err(Error::Limit { limit, .. }) if limit == expected), "{outcome:?}");
    }
}
