//! Compares the examples and limits in `docs/reference/wire.md` and the pages that it lists with the program.

use bytes::BytesMut;
use quorate::internal::logic::access::Token;
use quorate::internal::logic::kv::op::*;
use quorate::internal::logic::mapreduce::record::JobId;
use quorate::internal::logic::raft::entry::{Entry, Payload};
use quorate::internal::logic::raft::message::{AppendOutcome, Envelope, Message};
use quorate::internal::messages::admin::AdminRequest;
use quorate::internal::messages::client::*;
use quorate::internal::messages::mapreduce::{MAX_CHUNK, MapReduceReply, MapReduceRequest, Piece};
use quorate::internal::messages::wire::{Hello, PROTOCOL_VERSION, Packet, Welcome};
use quorate::internal::net::codec::Codec;
use quorate::internal::net::handshake::{MAX_HELLO, client_hello};
use quorate::logic::ids::{LogPosition, NodeId, ShardId};
use quorate::logic::mapreduce::job::{Attempt, TaskId};
use quorate::net::NetSettings;

const SHARD: ShardId = ShardId(1);
const SESSION: LeaseId = LeaseId { shard: SHARD, revision: 7 };

fn write(id: u64, stamp: Option<Stamp>, command: Command) -> Packet {
    Packet::Request(Request { id, shard: SHARD, body: RequestBody::Write { stamp, command } })
}

fn read(id: u64, op: Op) -> Packet {
    let body = RequestBody::Read { op, consistency: Consistency::Linearizable, wait_ms: 0 };
    Packet::Request(Request { id, shard: SHARD, body })
}

fn answer(id: u64, revision: Revision, result: OpResult) -> Packet {
    Packet::Response(Response { id, result: Ok(Answer::Kv(Reply { revision, result })) })
}

fn record(key: &'static str, value: &'static str, changed: Revision) -> Record {
    let (key, value) = (key.into(), value.into());
    Record { key, value, version: 1, created: changed, modified: changed, lifetime: Lifetime::Forever }
}

fn error(id: u64, error: ServerError) -> Packet {
    Packet::Response(Response { id, result: Err(error) })
}

fn raft(body: Message) -> Packet {
    Packet::Raft(Envelope {
        shard: SHARD,
        from: NodeId(1),
        to: NodeId(2),
        term: 3,
        births: Default::default(),
        body,
    })
}

/// Returns the packet of every example in the page, by name.
fn examples() -> Vec<(&'static str, Packet)> {
    let nodes = (1..=3).map(|node| (NodeId(node), format!("127.0.0.1:700{node}"))).collect();
    let put = || Command::Do(Op::put("greeting", "hello"));
    let users = Range { start: "user/2".into(), max_keys: 2, ..Range::prefix("user/") };
    let transfer = Txn {
        compare: vec![Compare::version("owner", 2)],
        then: vec![Op::Delete { key: "task".into() }],
        or_else: vec![Op::Get { key: "owner".into() }],
    };
    let stamp = |seq| Some(Stamp { session: SESSION, seq, acked_below: seq });
    let temporary = Op::Put {
        key: "node/1".into(),
        value: "up".into(),
        lifetime: Lifetime::Lease(LeaseId { shard: SHARD, revision: 9 }),
    };
    let wait = RequestBody::Read {
        op: Op::Get { key: "nightly//1:9".into() },
        consistency: Consistency::Linearizable,
        wait_ms: 10_000,
    };
    let attempt = Attempt { task: TaskId::map(3), number: 1 };
    let piece = Piece { attempt, offset: 0, length: MAX_CHUNK };
    vec![
        ("hello", Packet::Hello(client_hello("demo"))),
        (
            "welcome",
            Packet::Welcome(Welcome {
                oldest: 0,
                level: 0,
                version: PROTOCOL_VERSION,
                cluster: "demo".to_owned(),
                node: NodeId(1),
                store: 0x1122_3344_5566_7788,
                nodes,
                shards: 1,
                recovery: 0,
            }),
        ),
        ("goodbye", Packet::Goodbye { reason: "no".to_owned(), fatal: false }),
        ("ping", Packet::Ping(1)),
        ("nodes", Packet::Nodes(vec![(NodeId(4), "127.0.0.1:7004".to_owned())])),
        ("pong", Packet::Pong(1)),
        ("put", write(1, None, put())),
        ("put-reply", answer(1, 5, OpResult::Version(1))),
        ("get", read(2, Op::Get { key: "greeting".into() })),
        ("get-reply", answer(2, 5, OpResult::Record(Some(record("greeting", "hello", 5))))),
        ("get-nothing", answer(2, 5, OpResult::Record(None))),
        ("range", read(3, Op::Range(users))),
        (
            "range-reply",
            answer(
                3,
                8,
                OpResult::Records {
                    records: vec![record("user/2", "b", 6), record("user/3", "c", 8)],
                    next: "user/4".into(),
                },
            ),
        ),
        ("txn", write(4, None, Command::Txn(transfer))),
        (
            "txn-reply",
            answer(4, 9, OpResult::Txn { succeeded: true, results: vec![OpResult::Deleted(true)] }),
        ),
        ("grant", write(5, None, Command::Grant { ttl_ms: 10_000, window: 0 })),
        (
            "lease",
            answer(
                5,
                9,
                OpResult::Lease { lease: LeaseId { shard: SHARD, revision: 9 }, ttl_ms: 10_000, window: 0 },
            ),
        ),
        ("put-with-lease", write(6, None, Command::Do(temporary))),
        ("open-session", write(7, None, Command::Grant { ttl_ms: 0, window: 64 })),
        ("session", answer(7, 7, OpResult::Lease { lease: SESSION, ttl_ms: 60_000, window: 64 })),
        ("put-in-session", write(8, stamp(1), put())),
        ("renew-session", write(9, stamp(2), Command::Renew { lease: SESSION })),
        ("refused", error(9, ServerError::Refused(KvError::SessionExpired))),
        ("not-leader", error(9, ServerError::NotLeader { leader: Some(NodeId(2)) })),
        ("busy", error(9, ServerError::Busy { limit: "unanswered requests per connection".to_owned() })),
        ("unknown", error(9, ServerError::Unknown)),
        (
            "status",
            Packet::Request(Request { id: 10, shard: SHARD, body: RequestBody::Admin(AdminRequest::Status) }),
        ),
        (
            "fetch",
            Packet::Request(Request {
                id: 11,
                shard: SHARD,
                body: RequestBody::MapReduce(MapReduceRequest::Fetch { job: JobId(7), pieces: vec![piece] }),
            }),
        ),
        (
            "chunk",
            Packet::Response(Response {
                id: 11,
                result: Ok(Answer::MapReduce(MapReduceReply::Chunk { bytes: "abc".into() })),
            }),
        ),
        (
            "node-hello",
            Packet::Hello(Hello {
                oldest: 0,
                level: 0,
                version: PROTOCOL_VERSION,
                cluster: "demo".to_owned(),
                node: Some(NodeId(1)),
                store: 0x1122_3344_5566_7788,
                peer_store: 0,
                recovery: 0,
                address: String::new(),
                token: Token::default(),
            }),
        ),
        (
            "append",
            raft(Message::Append {
                prev: LogPosition { index: 9, term: 2 },
                entries: vec![
                    Entry { index: 10, term: 3, payload: Payload::Noop },
                    Entry { index: 11, term: 3, payload: Payload::Command("abc".into()) },
                ],
                commit: 9,
                round: 5,
                acknowledged: 8,
            }),
        ),
        (
            "append-reply",
            raft(Message::AppendReply { outcome: AppendOutcome::Accepted { matched: 11 }, round: 5 }),
        ),
        ("wait", Packet::Request(Request { id: 12, shard: SHARD, body: wait })),
    ]
}

/// Returns the blocks of the page that begin with "```hex name", as bytes. Text after `#` is a comment.
fn blocks(page: &str) -> Vec<(String, Vec<u8>)> {
    let mut blocks = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(name) = line.strip_prefix("```hex ") else { continue };
        let body = lines.by_ref().take_while(|line| *line != "```");
        let digits: String =
            body.flat_map(|line| line.split('#').next()).flat_map(str::split_whitespace).collect();
        assert!(digits.len().is_multiple_of(2), "block {name} ends in the middle of a byte");
        let bytes = (0..digits.len()).step_by(2).map(|at| {
            let pair =
                digits.get(at..at + 2).unwrap_or_else(|| panic!("block {name} contains more than digits"));
            u8::from_str_radix(pair, 16).unwrap_or_else(|_| panic!("block {name}: `{pair}` is not a byte"))
        });
        blocks.push((name.to_owned(), bytes.collect()));
    }
    blocks
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

const PAGE: &str = include_str!("../../docs/reference/wire.md");

/// Returns all pages of the protocol as one text.
fn all_pages() -> String {
    let docs = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference"))
        .expect("there are pages");
    docs.map(|entry| entry.expect("readable"))
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("wire"))
        .map(|entry| std::fs::read_to_string(entry.path()).expect("readable"))
        .collect()
}

#[test]
fn the_examples_match_the_program() {
    let blocks = blocks(&all_pages());
    let codec = Codec::new(NetSettings::default().max_frame);
    let mut wrong = Vec::new();
    for (name, packet) in examples() {
        let mut frame = BytesMut::new();
        codec.encode(&packet, &mut frame).expect("fits");
        let here: Vec<_> = blocks.iter().filter(|(block, _)| block == name).collect();
        if here.len() != 1 || here[0].1 != frame {
            wrong.push(format!("{name}: {} blocks; the frame is {}", here.len(), hex(&frame)));
        }
        assert_eq!(codec.decode(&mut frame).expect("well-formed"), Some(packet), "{name}");
    }
    for (name, _) in &blocks {
        if !examples().iter().any(|(example, _)| example == name) {
            wrong.push(format!("{name}: exists only in the page"));
        }
    }
    assert!(wrong.is_empty(), "docs/reference/wire*.md and the program differ:\n{}", wrong.join("\n"));
}

#[test]
fn the_limits_match_the_program() {
    let settings = NetSettings::default();
    for (name, value) in [
        ("protocol version", u64::from(PROTOCOL_VERSION)),
        ("longest frame", settings.max_frame as u64),
        ("longest hello", MAX_HELLO as u64),
        ("handshake", settings.handshake_timeout.as_millis() as u64),
        ("ping after", settings.ping_after.as_millis() as u64),
        ("dead after", settings.idle_timeout.as_millis() as u64),
        ("connections of a node", settings.max_connections as u64),
        ("unanswered requests of a connection", settings.max_in_flight as u64),
    ] {
        let row = format!("| {name} | {value} ");
        assert!(PAGE.contains(&row), "docs/reference/wire.md should have a row that begins with `{row}`");
    }
}
