//! Connections from their first bytes to the stop of their node, frame by frame.

use std::os::unix::process::CommandExt;
use std::time::{Duration, Instant};

use common::Cluster;
use common::wait::wait_until;
use quorate::logic::ids::NodeId;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{Etcd, b64, frame, put, range};
use super::ports::http1;
use super::{Port, RANGE, single_node};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// In protobuf, a request whose first field is the key `k`, and one that creates a watcher of that key.
const KEY: &[u8] = b"\x0a\x01k";
const CREATE: &[u8] = b"\x0a\x03\x0a\x01k";

#[derive(Debug)]
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

/// A connection of HTTP/2 that sends only what a test tells it to.
struct Frames(TcpStream);

fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the headers of a call of gRPC in HPACK. `authority` is that field, encoded. No other enters the table.
fn fields(path: &str, authority: &[u8]) -> Vec<u8> {
    [b"\x83\x86\x04", &[path.len() as u8][..], path.as_bytes(), authority, b"\x0f\x10\x10application/grpc"]
        .concat()
}

impl Frames {
    /// `window` is the number of bytes that the node may send on each stream.
    async fn connect(address: &str, window: u32) -> Frames {
        let mut frames = Frames(TcpStream::connect(address).await.expect("connected"));
        frames.0.set_nodelay(true).expect("set");
        frames.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("written");
        frames.send(SETTINGS, 0, 0, &[&[0, 4][..], &window.to_be_bytes()].concat()).await;
        frames.send(WINDOW_UPDATE, 0, 0, &(1u32 << 30).to_be_bytes()).await;
        frames
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.0.write_all(&encode(kind, flags, stream, payload)).await.expect("the connection is open");
    }

    async fn start(&mut self, stream: u32, path: &str) {
        self.send(HEADERS, END_HEADERS, stream, &fields(path, b"\x01\x01a")).await;
    }

    /// Returns `None` at the end of the connection.
    async fn next(&mut self) -> Option<Frame> {
        let mut header = [0; 9];
        timeout(Duration::from_secs(120), self.0.read_exact(&mut header)).await.expect("a frame").ok()?;
        let [a, b, c, kind, flags, stream @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.0.read_exact(&mut payload).await.expect("the frame is whole");
        Some(Frame { kind, flags, stream: u32::from_be_bytes(stream), payload })
    }

    /// Skips frames up to one of this kind and stream. No call may be reset meanwhile, and the connection must go on.
    async fn expect(&mut self, kind: u8, stream: u32) -> Frame {
        loop {
            let frame = self.next().await.expect("the connection is open");
            if (frame.kind, frame.stream) == (kind, stream) {
                return frame;
            }
            assert!(![RESET, GOAWAY].contains(&frame.kind), "{frame:?}");
        }
    }

    /// Returns when the node has read all earlier frames.
    async fn ping(&mut self) {
        self.send(PING, 0, 0, &[0; 8]).await;
        self.expect(PING, 0).await;
    }
}

#[tokio::test]
async fn a_node_that_stops_sends_its_clients_away_and_finishes_their_calls() {
    let (cluster, etcd, port) = single_node("").await;
    for id in [1, 2] {
        etcd.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    etcd.call("lock/lock", json!({"name": b64("k"), "lease": 1})).await;
    let mut json_watch = etcd.watch(range("other", "")).await;
    let mut client = Frames::connect(&port.of(1), 1 << 20).await;
    let [watch, keep_alive, lock, write, late] = [1, 3, 5, 7, 9];
    for (stream, path, request) in [
        (watch, WATCH, &b"\x0a\x03\x0a\x01w"[..]),
        (keep_alive, "/etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x01"),
    ] {
        client.start(stream, path).await;
        client.send(DATA, 0, stream, &frame(request)).await;
        client.expect(DATA, stream).await;
    }
    client.start(lock, "/v3lockpb.Lock/Lock").await;
    client.send(DATA, END_STREAM, lock, &frame(b"\x0a\x01k\x10\x02")).await;
    wait_until("the call waits", async || etcd.keys(range("k/", "k0")).await.len() == 2).await;
    client.start(write, "/etcdserverpb.KV/Put").await;
    client.ping().await;

    assert!(cluster.signal(NodeId(1), libc::SIGTERM));
    let first = client.next().await.expect("a frame");
    assert_eq!((first.kind, &first.payload[..]), (GOAWAY, &b"\x7f\xff\xff\xff\0\0\0\0"[..]));
    // The client may have begun this call before it has seen GOAWAY.
    client.start(late, RANGE).await;
    for stream in [write, late] {
        client.send(DATA, END_STREAM, stream, &frame(KEY)).await;
    }
    let mut frames = Vec::new();
    while let Some(frame) = client.next().await {
        if frame.kind == PING {
            client.send(PING, ACK, 0, &frame.payload).await;
        }
        frames.push(frame);
    }
    drop(client);
    let of = |stream, kind| frames.iter().find(|frame| (frame.stream, frame.kind) == (stream, kind));
    for stream in [write, late] {
        assert!(of(stream, DATA).is_some(), "{stream} has no response in {frames:?}");
    }
    for stream in [watch, keep_alive] {
        assert!(of(stream, HEADERS).is_some_and(|trailers| trailers.flags & END_STREAM != 0), "{frames:?}");
    }
    assert_eq!(of(lock, RESET).expect("it is refused, so that Go repeats it").payload, [0, 0, 0, 7]);
    assert_eq!(json_watch.next().await, Err("etcdserver: server stopped".to_owned()));
    assert_eq!(cluster.ended(NodeId(1)).await, Some(0));

    cluster.start_node(NodeId(1));
    assert_eq!(Etcd::connect(&port.of(1)).await.keys(range("k", "l")).await, ["k", "k/1"]);
}

#[tokio::test]
async fn a_client_that_does_not_answer_cannot_keep_a_node_from_stopping() {
    let (cluster, _etcd, port) = single_node("").await;
    let mut client = Frames::connect(&port.of(1), 0).await;
    client.ping().await;
    assert!(cluster.signal(NodeId(1), libc::SIGTERM));
    client.expect(GOAWAY, 0).await;
    wait_until("the port is closed", async || TcpStream::connect(port.of(1)).await.is_err()).await;
    assert_eq!(cluster.ended(NodeId(1)).await, Some(0));
    let log = cluster.log();
    assert!(log.contains("repeat unfinished calls") && !log.contains("did not stop within"), "{log}");
}

#[tokio::test]
async fn a_node_that_has_started_greets_clients_of_grpc_when_it_has_a_leader() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(2, &port.config("")).await;
    for node in cluster.nodes() {
        cluster.kill_node(node);
    }
    let started = Instant::now();
    cluster.start_node(NodeId(1));
    let is_alive =
        async || http1(&port.of(1), "GET /livez", "").await.is_ok_and(|text| text.ends_with("\nok\n"));
    wait_until("the node answers probes", is_alive).await;
    let mut client = Frames::connect(&port.of(1), 1 << 20).await;
    assert!(is_alive().await);
    let is_greeted = timeout(Duration::from_millis(100), client.0.readable()).await.is_ok();
    // A node waits for a leader only this long.
    assert!(!is_greeted || started.elapsed() >= Duration::from_secs(5));
    cluster.start_node(NodeId(2));
    client.expect(SETTINGS, 0).await;
}

#[tokio::test]
async fn any_authority_is_accepted_in_any_encoding_on_any_stream() {
    let (_cluster, _etcd, port) = single_node("").await;
    let text = |start: &[u8], value: &str| [start, &[value.len() as u8], value.as_bytes()].concat();
    let mut authorities = vec![
        // As text, with a name from the static table, and with a name as text and in the Huffman code.
        text(b"\x01", "127.0.0.1:1,127.0.0.1:2"),
        text(b"\x11", "127.0.0.1:1%2C127.0.0.1:2"),
        text(b"\x40\x0a:authority", "#initially=[127.0.0.1:1]"),
        text(b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f", "http://127.0.0.1:1"),
        // From the dynamic table: a whole field, and names.
        b"\xbf".to_vec(),
        text(b"\x7e", "a:1,b:2"),
        text(b"\x0f\x31", "a:1,b:2"),
        // `#initially=[a:1]` in the Huffman code.
        b"\x41\x8e\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\x8e\xe0\x7f\xf9".to_vec(),
        // 300 bytes.
        [&b"\x01\x7f\xad\x01"[..], &b"a:1,".repeat(75)].concat(),
        // `[::1]` has fewer characters than bytes in the Huffman code. Another field fills the table to its last byte.
        [&b"\x41\x86\xff\xdd\xcb\x81\xff\xe7\x40\x01x\x7f\xb1\x1e"[..], &[b'x'; 4096 - 47 - 33]].concat(),
        b"\xbf".to_vec(),
    ];
    // The Huffman code of `,` has eight bits.
    authorities.extend((1..30).map(|length| [vec![1, 0x80 | length], vec![0xfa; length.into()]].concat()));
    let mut client = Frames::connect(&port.of(1), 1 << 20).await;
    let mut streams = (1..).step_by(2);
    for authority in &authorities {
        let stream = streams.next().expect("endless");
        client.send(HEADERS, END_HEADERS, stream, &fields(RANGE, authority)).await;
        client.send(DATA, END_STREAM, stream, &frame(KEY)).await;
        client.expect(DATA, stream).await;
    }
    // With padding, a priority, a new size of the table, and a second frame that begins anywhere.
    let block = [&b"\x3f\xe1\x1f"[..], &fields(RANGE, &authorities[2])].concat();
    for (cut, stream) in (3..block.len()).zip(streams) {
        let first = [&[2, 0, 0, 0, 0, 9][..], &block[..cut], &[0, 0]].concat();
        client.send(HEADERS, PADDED | PRIORITY, stream, &first).await;
        client.send(CONTINUATION, END_HEADERS, stream, &block[cut..]).await;
        client.send(DATA, END_STREAM, stream, &frame(KEY)).await;
        client.expect(DATA, stream).await;
    }
}

#[tokio::test]
async fn thousands_of_small_frames_wait_for_a_call_that_is_slow_to_read() {
    const COUNT: usize = 5000;
    let (_cluster, etcd, port) = single_node("").await;
    etcd.call("lease/grant", json!({"ID": 1, "TTL": 600})).await;
    // No response can be sent, so the calls stop reading.
    let mut client = Frames::connect(&port.of(1), 0).await;
    let [keep_alive, watch, refused] = [1, 3, 5];
    client.start(keep_alive, "/etcdserverpb.Lease/LeaseKeepAlive").await;
    client.start(watch, WATCH).await;
    client.start(refused, "/etcdserverpb.KV/None").await;
    let burst = |stream, request: &[u8]| encode(DATA, 0, stream, &frame(request)).repeat(COUNT);
    let create = encode(DATA, 0, watch, &frame(CREATE));
    // The watchers that are canceled do not exist.
    let cancels = [&create[..], &burst(watch, b"\x12\x02\x08\x09"), &create].concat();
    for bytes in [burst(keep_alive, b"\x08\x01"), cancels, burst(refused, b"")] {
        client.0.write_all(&bytes).await.expect("the connection is open");
    }
    for stream in [keep_alive, watch] {
        client.send(WINDOW_UPDATE, 0, stream, &(1u32 << 30).to_be_bytes()).await;
    }
    let mut received = [Vec::new(), Vec::new()];
    let mut counts = [0, 0];
    while counts != [COUNT, 2] {
        let frame = client.next().await.expect("the connection is open");
        assert_ne!(frame.kind, GOAWAY, "{}", String::from_utf8_lossy(&frame.payload));
        if frame.kind == DATA {
            let call = frame.stream as usize / 2;
            let bytes = &mut received[call];
            bytes.extend(frame.payload);
            while let Some(length) =
                bytes.get(4).map(|low| 5 + usize::from(*low)).filter(|end| *end <= bytes.len())
            {
                bytes.drain(..length);
                counts[call] += 1;
            }
        }
    }
}

/// Returns a connection of HTTP/1 that the node has served and keeps open; `None` if it refuses.
async fn idle_connection(address: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).await.expect("the port is open");
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").await.ok()?;
    stream.read_u8().await.is_ok().then_some(stream)
}

#[tokio::test]
async fn a_port_keeps_more_than_a_thousand_connections_and_probes_them() {
    quorate::internal::mapreduce::task::raise_open_file_limit();
    let (_cluster, _etcd, port) = single_node("").await;
    let mut open = Vec::new();
    for _ in 0..1100 {
        open.push(idle_connection(&port.of(1)).await.expect("it is served"));
    }
    let [node, client] = [open[0].peer_addr(), open[0].local_addr()]
        .map(|end| format!(":{:04X}", end.expect("connected").port()));
    wait_until("the node's socket has the timer of keep-alive", async || {
        let table = std::fs::read_to_string("/proc/self/net/tcp").expect("readable");
        let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        rows.any(|row| row[1].ends_with(&node) && row[2].ends_with(&client) && row[5].starts_with("02"))
    })
    .await;
}

#[tokio::test]
async fn clients_of_etcd_leave_files_for_native_clients_and_refusals_are_logged() {
    const MAX_FILES: u64 = 400;
    let port = Port::reserve();
    let cluster = Cluster::start_with(1, &port.config(""), |launcher| {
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
    let etcd = Etcd::connect(&port.of(1)).await;
    for bytes in [&b"\x16\x03\x01"[..], b"\x01\0\0\r\n\r\n", b"\0\0\0\r\n\r\n"] {
        let mut stranger = TcpStream::connect(port.of(1)).await.expect("connected");
        stranger.write_all(bytes).await.expect("written");
        let _ = stranger.read_to_end(&mut Vec::new()).await;
    }
    let mut open = Vec::new();
    for _ in 0..MAX_FILES {
        open.extend(idle_connection(&port.of(1)).await);
    }
    assert!((50..MAX_FILES as usize - 100).contains(&open.len()), "{}", open.len());
    etcd.call("kv/put", put("a", "1")).await;
    cluster.client().await.put("b", "2").await.expect("a native client gets through");
    for remedy in [
        "raise limits.max_connections",
        "use http://",
        "check that it is a client of etcd",
        "native protocol",
    ] {
        wait_until(format!("the log has {remedy:?}"), async || cluster.log().contains(remedy)).await;
    }
    assert!(cluster.log().matches("connections are in use").count() < 10, "{}", cluster.log());
}

/// Returns the headers of a call in JSON, like [`fields`].
fn json_fields(path: &str, more: &[u8]) -> Vec<u8> {
    [b"\x83\x86\x04", &[path.len() as u8][..], path.as_bytes(), b"\x01\x01a", more].concat()
}

#[tokio::test]
async fn a_refusal_does_not_reset_a_call_whose_request_is_still_on_its_way() {
    let (_cluster, etcd, port) = single_node("password_cost = 4").await;
    super::logins::set_up(&etcd).await;
    let mut client = Frames::connect(&port.of(1), 1 << 20).await;
    let refused = [
        json_fields("/v3/kv/put", b""),
        json_fields("/v3/watch", b""),
        json_fields("/v3/kv/none", b""),
        json_fields("/v3/kv/put", b"\0\x06origin\x01a"),
        json_fields("/v3/auth/authenticate", b""),
        fields(RANGE, b"\x01\x01a"),
        fields("/etcdserverpb.KV/None", b"\x01\x01a"),
    ];
    for (stream, headers) in (1..).step_by(2).zip(refused) {
        let start = [encode(HEADERS, END_HEADERS, stream, &headers), encode(DATA, 0, stream, b"[[[[[")];
        client.0.write_all(&start.concat()).await.expect("the connection is open");
        let mut frames = Vec::new();
        for is_complete in [false, true] {
            if is_complete {
                client.send(DATA, END_STREAM, stream, b"]").await;
            }
            // A reset would arrive before the answer to the second ping.
            for _ in 0..2 {
                client.send(PING, 0, 0, &[0; 8]).await;
                while let Some(frame) = client.next().await.filter(|frame| frame.kind != PING) {
                    frames.push(frame);
                }
            }
        }
        let is_last = |frame: &Frame| frame.stream == stream && frame.flags & END_STREAM != 0;
        while !frames.iter().any(is_last) {
            frames.push(client.next().await.expect("the connection is open"));
        }
        assert!(frames.iter().all(|frame| frame.kind != RESET), "{frames:?}");
    }

    // A request that never ends gets its refusal, too, and does not keep its stream.
    let endless = 99;
    client.send(HEADERS, END_HEADERS, endless, &json_fields("/v3/kv/put", b"")).await;
    assert!(
        String::from_utf8_lossy(&client.expect(DATA, endless).await.payload).contains("user name is empty")
    );
    assert_eq!(client.expect(RESET, endless).await.payload, [0; 4]);
}
