//! Over HTTP/1, each message of a watch is one chunk, because clients such as etcd3gw parse each chunk by itself.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::internal::logic::kv::op::Op;
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::super::client::{range, with};
use super::super::single_node;
use super::{LIMIT, peak_mib};

struct Watch(BufReader<TcpStream>);

impl Watch {
    async fn open(address: &str, options: Value) -> Watch {
        let body = json!({"create_request": with(range("k", "l"), options)}).to_string();
        let request =
            format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let mut watch = Watch(BufReader::new(TcpStream::connect(address).await.expect("connected")));
        watch.0.write_all(request.as_bytes()).await.expect("sent");
        while !watch.line().await.is_empty() {}
        assert_eq!(watch.events().await, 0, "it is created");
        watch
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).await.expect("the connection is open");
        line.trim().to_owned()
    }

    async fn chunk(&mut self) -> Vec<u8> {
        let mut chunk =
            vec![0; usize::from_str_radix(&self.line().await, 16).expect("the length of a chunk")];
        self.0.read_exact(&mut chunk).await.expect("a chunk");
        self.line().await;
        chunk
    }

    async fn events(&mut self) -> usize {
        count_events(&self.chunk().await)
    }
}

fn count_events(text: &[u8]) -> usize {
    let message: Value = serde_json::from_slice(text).expect("a whole message");
    assert!(message["result"]["canceled"].is_null() && message["error"].is_null(), "{message}");
    message["result"]["events"].as_array().map_or(0, Vec::len)
}

fn puts(numbers: std::ops::Range<usize>) -> Vec<Op> {
    numbers.map(|number| Op::put(format!("k{number:04}"), vec![b'v'; 10_000])).collect()
}

#[tokio::test]
async fn a_burst_and_a_large_revision_arrive_as_whole_messages() {
    let (cluster, etcd, port) = single_node(LIMIT).await;
    let native = cluster.client().await;
    for first in (0..120).step_by(3) {
        native.batch(puts(first..first + 3)).await.expect("written");
    }
    let mut resumed = Watch::open(&port.of(1), json!({"start_revision": 2})).await;
    let mut events = 0;
    while events < 120 {
        events += resumed.events().await;
    }

    // Together, their messages exceed the memory for responses.
    let live =
        join_all((0..20).map(async |_| Watch::open(&port.of(1), json!({"prev_kv": true})).await)).await;
    etcd.call("kv/deleterange", range("k", "l")).await;
    let chunks = join_all(live.into_iter().map(async |mut watch| watch.chunk().await)).await;
    assert!(chunks.iter().all(|chunk| count_events(chunk) == 120));
    assert!(peak_mib(&cluster, NodeId(1)) <= 256);
}

#[tokio::test]
async fn watchers_that_stall_within_a_long_chunk_block_no_other_and_complete_when_they_resume() {
    let (cluster, etcd, port) = single_node(LIMIT).await;
    let native = cluster.client().await;
    // More than the buffers of a socket hold.
    for first in (0..600).step_by(50) {
        native.batch(puts(first..first + 50)).await.expect("written");
    }
    let open = async |options| Watch::open(&port.of(1), with(options, json!({"prev_kv": true}))).await;
    let stalled = join_all((0..6).map(|_| open(json!({})))).await;
    let mut in_fragments = open(json!({"fragment": true})).await;
    let mut filtered = open(json!({"filters": ["NODELETE"]})).await;
    etcd.call("kv/deleterange", range("k", "l")).await;
    native.batch(puts(0..1)).await.expect("written");
    assert_eq!(filtered.events().await, 1);
    let mut events = 0;
    while events < 600 {
        events += in_fragments.events().await;
    }
    for mut watch in stalled {
        assert_eq!([watch.events().await, watch.events().await], [600, 1]);
    }
}

#[tokio::test]
async fn a_stream_that_ends_within_a_long_chunk_closes_its_connection() {
    let (cluster, etcd, port) = single_node("").await;
    let native = cluster.client().await;
    // Far more than the buffers of a socket hold.
    for first in (0..1500).step_by(50) {
        native.batch(puts(first..first + 50)).await.expect("written");
    }
    etcd.call("auth/user/add", json!({"name": "root", "password": "secret"})).await;
    etcd.call("auth/user/grant", json!({"user": "root", "role": "root"})).await;
    let mut watch = Watch::open(&port.of(1), json!({"prev_kv": true})).await;
    etcd.call("kv/deleterange", range("k", "l")).await;
    let length = usize::from_str_radix(&watch.line().await, 16).expect("the length of a chunk");

    // This ends the streams that have no login.
    etcd.call("auth/enable", json!({})).await;
    let mut rest = Vec::new();
    let closed = timeout(Duration::from_secs(120), watch.0.read_to_end(&mut rest));
    closed.await.expect("the client does not wait for the rest").expect("the connection ends");
    assert!(rest.len() < length);
    assert!(!rest.contains(&b'\n'), "nothing else is written into the chunk");
}
