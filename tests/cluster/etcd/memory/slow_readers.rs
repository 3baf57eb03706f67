//! Clients that stop reading keep no memory from others, and lose at most the call that they do not read.

use bytes::{Buf, Bytes, BytesMut};
use common::Cluster;
use common::wait::wait_until;
use futures_util::future::join_all;
use h2::RecvStream;
use h2::client::{Builder, SendRequest};
use hyper::Request;
use prost::Message;
use quorate::internal::logic::kv::op::{Op, Range};
use quorate::internal::messages::admin::{AdminReply, AdminRequest};
use quorate::internal::messages::client::{Answer, RequestBody};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::super::client::{Etcd, frame, put, range};
use super::super::{KeyValue, RANGE, RangeResponse, single_node};
use super::{LIMIT, message};
use crate::raw_connection::{self, RawConnection};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

#[derive(Clone, PartialEq, Message)]
struct RangeStreamResponse {
    #[prost(message, required, tag = 1)]
    range: RangeResponse,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(message, repeated, tag = 11)]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, required, tag = 2)]
    kv: KeyValue,
}

/// A connection like that of Go's client: it is always read, and each call has a window of 64 KiB.
struct Connection(SendRequest<Bytes>);

/// A call whose response has begun.
struct Stalled {
    body: RecvStream,
    buffer: BytesMut,
}

impl Connection {
    async fn open(address: &str) -> Connection {
        let tcp = TcpStream::connect(address).await.expect("connected");
        tcp.set_nodelay(true).expect("it is open");
        let handshake = Builder::new().initial_connection_window_size(1 << 30).handshake(tcp);
        let (sender, connection) = handshake.await.expect("HTTP/2");
        tokio::spawn(connection);
        Connection(sender)
    }

    async fn stall(&self, path: &str, request: &[u8]) -> Stalled {
        let is_json = path.starts_with("/v3/");
        let media_type = if is_json { "application/json" } else { "application/grpc" };
        let head = Request::post(format!("http://localhost{path}")).header("content-type", media_type);
        let mut sender = self.0.clone().ready().await.expect("the connection is open");
        let (response, mut stream) = sender.send_request(head.body(()).expect("valid"), false).expect("sent");
        stream.send_data(if is_json { request.to_vec() } else { frame(request) }.into(), true).expect("sent");
        let mut call =
            Stalled { body: response.await.expect("a response").into_body(), buffer: BytesMut::new() };
        assert!(call.read().await.expect("it is not reset"), "{path} is refused");
        call
    }
}

impl Stalled {
    /// Reads a frame. Returns whether there was one.
    async fn read(&mut self) -> Result<bool, h2::Error> {
        let Some(data) = self.body.data().await.transpose()? else { return Ok(false) };
        self.buffer.extend_from_slice(&data);
        self.body.flow_control().release_capacity(data.len())?;
        Ok(true)
    }

    async fn next<M: Message + Default>(&mut self) -> M {
        while self.buffer.len() < 5 || self.buffer.len() < 5 + (&self.buffer[..]).get_uint(5) as usize {
            assert!(self.read().await.expect("it is not reset"), "{:?}", self.body.trailers().await);
        }
        let length = self.buffer.get_uint(5) as usize;
        M::decode(self.buffer.split_to(length).freeze()).expect("valid")
    }

    /// Reads the rest. Returns the status, which is empty in JSON, or the reason of a reset.
    async fn finish(mut self) -> Result<String, Option<h2::Reason>> {
        while self.read().await.map_err(|error| error.reason())? {}
        let trailers = self.body.trailers().await.map_err(|error| error.reason())?;
        Ok(trailers
            .map(|fields| fields["grpc-status"].to_str().expect("text").to_owned())
            .unwrap_or_default())
    }
}

/// Writes records of 20 kB between `k` and `l`, and returns them.
async fn fill(cluster: &Cluster, count: usize) -> Vec<KeyValue> {
    let record = |n| KeyValue { key: format!("k{n:04}"), value: format!("{n:05}").repeat(4000).into() };
    let records: Vec<KeyValue> = (0..count).map(record).collect();
    let native = cluster.client().await;
    for batch in records.chunks(10) {
        let puts = batch.iter().map(|kv| Op::put(kv.key.clone(), kv.value.to_vec()));
        native.batch(puts.collect()).await.expect("written");
    }
    records
}

/// Makes a call of each kind that needs memory for its response.
async fn assert_serves_others(cluster: &Cluster, etcd: &Etcd) {
    let mut watch = etcd.watch(range("small", "")).await;
    etcd.call("kv/put", put("small", "")).await;
    watch.events(1).await;
    assert_eq!(etcd.keys(range("s", "t")).await, ["small"]);
    etcd.call("kv/txn", json!({"success": [{"request_range": range("s", "t")}]})).await;
    assert_eq!(etcd.keys(range("k0000", "")).await, ["k0000"]);
    cluster.client().await.get("k0000").await.expect("read");
}

#[tokio::test]
async fn stalled_lists_and_watches_block_no_other_call_and_complete_when_they_resume() {
    let (cluster, etcd, port) = single_node(LIMIT).await;
    let records = fill(&cluster, 130).await;
    let connection = Connection::open(&port.of(1)).await;
    let calls = join_all((0..60).map(async |number| {
        let path = [RANGE_STREAM, RANGE, WATCH][number % 3];
        // Watchers of different ranges share no pages.
        let mut request = message(&[(1, b"k"), (2, format!("l{number}").as_bytes())]);
        if path == WATCH {
            prost::encoding::int64::encode(3, &2, &mut request);
            request = message(&[(1, &request)]);
        }
        (path, connection.stall(path, &request).await)
    }));
    let calls = calls.await;
    assert_serves_others(&cluster, &etcd).await;

    // A page that is read again must not show this.
    etcd.call("kv/put", put("k0020", "later")).await;
    let resumed = calls.into_iter().map(async |(path, mut call)| {
        let mut found = Vec::new();
        while found.len() < records.len() {
            found.extend(match path {
                RANGE => call.next::<RangeResponse>().await.kvs,
                RANGE_STREAM => call.next::<RangeStreamResponse>().await.range.kvs,
                _ => call.next::<WatchResponse>().await.events.into_iter().map(|event| event.kv).collect(),
            });
        }
        assert!(found[..records.len()] == records, "{path}");
        if path != WATCH {
            assert_eq!(call.finish().await.as_deref(), Ok("0"));
        }
    });
    join_all(resumed).await;
}

#[tokio::test]
async fn a_list_that_a_compaction_overtakes_can_be_repeated() {
    let (cluster, etcd, port) = single_node(LIMIT).await;
    fill(&cluster, 130).await;
    let connection = Connection::open(&port.of(1)).await;
    // The node cannot keep the pages of so many lists.
    let request = message(&[(1, b"k"), (2, b"l")]);
    let calls = join_all((0..60).map(|_| connection.stall(RANGE, &request))).await;
    let revision = &etcd.call("kv/put", put("later", "")).await["header"]["revision"];
    etcd.call("kv/compaction", json!({"revision": revision})).await;
    let mut codes = join_all(calls.into_iter().map(Stalled::finish)).await;
    codes.retain(|code| code.as_deref() != Ok("0"));
    codes.dedup();
    assert_eq!(codes, [Ok("14".to_owned())]);
}

#[tokio::test]
async fn stalled_lists_over_http1_block_no_other_call_and_complete_when_they_resume() {
    let (cluster, etcd, port) = single_node(LIMIT).await;
    // More than the buffers of a socket hold.
    fill(&cluster, 250).await;
    let body = range("k", "l").to_string();
    let request = format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let stalled = join_all((0..8).map(async |_| {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(128 << 10).expect("it is set");
        let mut connection =
            socket.connect(port.of(1).parse().expect("an address")).await.expect("connected");
        connection.write_all(request.as_bytes()).await.expect("sent");
        connection.read_u8().await.expect("the response begins");
        connection
    }));
    let stalled = stalled.await;
    assert_serves_others(&cluster, &etcd).await;
    for mut connection in stalled {
        let mut response = Vec::new();
        connection.read_to_end(&mut response).await.expect("the rest");
        assert!(response.len() > 250 * 20_000 / 3 * 4 && response.ends_with(br#""count":"250"}"#));
    }
}

#[tokio::test]
async fn an_unread_response_whose_memory_is_wanted_ends_its_call_but_not_its_connection() {
    let in_json =
        ("/v3/kv/range", range("large", "").to_string().into_bytes(), Err(Some(h2::Reason::INTERNAL_ERROR)));
    let in_grpc = (RANGE, message(&[(1, b"large")]), Ok("14".to_owned()));
    let cases = [in_json, in_grpc].map(async |(path, request, end)| {
        let (cluster, etcd, port) = single_node(LIMIT).await;
        cluster.client().await.put("large", vec![b'v'; 1 << 20]).await.expect("written");
        let connection = Connection::open(&port.of(1)).await;
        let mut watch = connection.stall(WATCH, &message(&[(1, &message(&[(1, b"small")]))])).await;
        watch.next::<WatchResponse>().await;
        // The last ones begin only when others have ended.
        let mut calls = Vec::new();
        for _ in 0..14 {
            calls.push(connection.stall(path, &request).await);
        }
        let ends = join_all(calls.into_iter().map(Stalled::finish)).await;
        assert!(ends.contains(&end), "{ends:?}");
        etcd.call("kv/put", put("small", "")).await;
        assert_eq!(watch.next::<WatchResponse>().await.events.len(), 1);
    });
    join_all(cases).await;
}

#[tokio::test]
async fn a_stalled_snapshot_blocks_no_list_and_ends_only_for_another_snapshot() {
    let cases = [("quorate", 3), ("etcd", 2)].map(async |(format, too_many)| {
        let (cluster, etcd, port) = single_node(&format!("snapshot_format = \"{format}\"\n{LIMIT}")).await;
        fill(&cluster, 100).await;
        let connection = Connection::open(&port.of(1)).await;
        let first = connection.stall(SNAPSHOT, b"").await;
        assert_serves_others(&cluster, &etcd).await;
        assert_eq!(first.finish().await.as_deref(), Ok("0"), "{format}");

        let mut calls = Vec::new();
        for _ in 0..too_many {
            calls.push(connection.stall(SNAPSHOT, b"").await);
        }
        let mut ends = join_all(calls.into_iter().map(Stalled::finish)).await;
        assert_eq!(ends.pop(), Some(Ok("0".to_owned())), "{format}");
        assert!(ends.contains(&Ok("14".to_owned())), "{format}: {ends:?}");
    });
    join_all(cases).await;
}

#[tokio::test]
async fn a_further_backup_displaces_only_the_one_that_has_stalled_first() {
    let (cluster, _etcd, _port) = single_node("").await;
    fill(&cluster, 10).await;
    let read = async |copy| {
        let page =
            AdminRequest::Backup { copy, revision: 0, range: Range { max_keys: 1, ..Range::prefix("k") } };
        let mut connection = RawConnection::client(&cluster.addresses[0]).await;
        let answer = connection.call(raw_connection::request(1, RequestBody::Admin(page))).await;
        let Ok(Answer::Admin(reply)) = answer else { return None };
        let AdminReply::Backup { copy, .. } = *reply else { panic!("{reply:?}") };
        Some(copy)
    };
    let mut copies = Vec::new();
    for _ in 0..16 {
        copies.push(read(0).await.expect("the node has room"));
    }
    wait_until("a further backup begins", async || read(0).await.is_some()).await;
    assert_eq!([read(copies[0]).await, read(copies[1]).await], [None, Some(copies[1])]);
}
