//! A connection that can send arbitrary bytes to a node, and functions that build valid and invalid frames.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use fastrand::Rng;
use quorate::internal::logic::kv::op::*;
use quorate::internal::logic::raft::message::{Envelope, Message};
use quorate::internal::messages::admin::AdminRequest;
use quorate::internal::messages::client::*;
use quorate::internal::messages::wire::{Hello, Packet, Welcome};
use quorate::internal::net::codec::Codec;
use quorate::internal::net::handshake::client_hello;
use quorate::logic::ids::{LogPosition, NodeId, ShardId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The time limit for each answer of a node.
const TIMEOUT: Duration = Duration::from_secs(30);

pub const SHARD: ShardId = ShardId(1);

/// The client side of a TCP connection to a node. It does nothing on its own.
pub struct RawConnection {
    stream: TcpStream,
    buffer: BytesMut,
}

impl RawConnection {
    /// Connects without a handshake.
    pub async fn open(address: &str) -> RawConnection {
        let stream = timeout(TIMEOUT, TcpStream::connect(address)).await;
        let stream = stream.expect("the node accepts").expect("the node listens");
        RawConnection { stream, buffer: BytesMut::new() }
    }

    /// Connects, sends `hello` and returns the answer, or `None` if the node closes the connection.
    pub async fn handshake(address: &str, hello: Hello) -> (RawConnection, Option<Packet>) {
        let mut raw = RawConnection::open(address).await;
        raw.send(&encode(&Packet::Hello(hello))).await;
        let answer = raw.next_packet().await;
        (raw, answer)
    }

    /// Connects as a client.
    pub async fn client(address: &str) -> RawConnection {
        RawConnection::connect(address, client_hello("")).await.0
    }

    /// Connects, and panics unless the node accepts `hello`.
    pub async fn connect(address: &str, hello: Hello) -> (RawConnection, Welcome) {
        match RawConnection::handshake(address, hello).await {
            (raw, Some(Packet::Welcome(welcome))) => (raw, welcome),
            (_, other) => panic!("{address} rejects the handshake: {other:?}"),
        }
    }

    /// Sends these bytes. Ignores errors, because the next read reports a closed connection.
    pub async fn send(&mut self, bytes: &[u8]) {
        let _ = timeout(TIMEOUT, self.stream.write_all(bytes)).await.expect("the node reads");
    }

    /// Sends these bytes. Returns false if the node closes the connection or does not read them before the timeout.
    pub async fn try_send(&mut self, bytes: &[u8], time_limit: Duration) -> bool {
        matches!(timeout(time_limit, self.stream.write_all(bytes)).await, Ok(Ok(())))
    }

    /// Closes the sending half of the connection.
    pub async fn shutdown(&mut self) {
        let _ = self.stream.shutdown().await;
    }

    /// Returns the next packet, or `None` if the node closes the connection.
    ///
    /// # Panics
    /// If the node does neither within the time limit.
    pub async fn next_packet(&mut self) -> Option<Packet> {
        timeout(TIMEOUT, self.read_packet()).await.expect("the node answers or closes")
    }

    async fn read_packet(&mut self) -> Option<Packet> {
        loop {
            let packet = Codec::new(64 << 20).decode(&mut self.buffer).expect("nodes send valid frames");
            if packet.is_some() {
                return packet;
            }
            self.buffer.reserve(64 << 10);
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }

    /// Like [`next_packet`](Self::next_packet), but answers pings and skips them.
    pub async fn next_reply(&mut self) -> Option<Packet> {
        loop {
            match self.next_packet().await {
                Some(Packet::Ping(number)) => self.send(&encode(&Packet::Pong(number))).await,
                other => return other,
            }
        }
    }

    /// Returns the next response. It skips the addresses of the nodes, which a client gets with each new cluster map.
    pub async fn next_response(&mut self) -> Response {
        loop {
            match self.next_reply().await {
                Some(Packet::Response(response)) => return response,
                Some(Packet::Nodes(_)) => {}
                other => panic!("expected a response: {other:?}"),
            }
        }
    }

    /// Sends a request and returns its result.
    pub async fn call(&mut self, request: Request) -> Result<Answer, ServerError> {
        let id = request.id;
        self.send(&encode(&Packet::Request(request))).await;
        let response = self.next_response().await;
        assert_eq!(response.id, id, "{response:?}");
        response.result
    }

    /// Waits until the node closes the connection, and returns the reason if it gives one.
    pub async fn close_reason(mut self) -> Option<String> {
        let mut reason = None;
        while let Some(packet) = self.next_packet().await {
            if let Packet::Goodbye { reason: text, .. } = packet {
                reason = Some(text);
            }
        }
        reason
    }

    /// Returns true if the node answers a ping on this connection.
    pub async fn is_open(&mut self, number: u64) -> bool {
        self.send(&encode(&Packet::Ping(number))).await;
        while let Some(packet) = self.next_reply().await {
            if packet == Packet::Pong(number) {
                return true;
            }
        }
        false
    }
}

pub fn encode(packet: &Packet) -> Bytes {
    let mut bytes = BytesMut::new();
    Codec::new(64 << 20).encode(packet, &mut bytes).expect("the packet fits");
    bytes.freeze()
}

/// Returns a frame with this body, which may be invalid.
pub fn frame(body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u32(u32::try_from(body.len()).expect("short"));
    bytes.put_slice(body);
    bytes.freeze()
}

/// Returns a frame with a JSON value in MessagePack, to build packets that the types do not allow.
pub fn json_frame(value: &serde_json::Value) -> Bytes {
    frame(&rmp_serde::to_vec_named(value).expect("MessagePack holds all of JSON"))
}

pub fn random_bytes(rng: &mut Rng, max_length: usize) -> Bytes {
    let length = rng.usize(0..max_length);
    std::iter::repeat_with(|| rng.u8(..)).take(length).collect()
}

pub fn request(id: u64, body: RequestBody) -> Request {
    Request { id, shard: SHARD, body }
}

pub fn write(command: Command) -> RequestBody {
    RequestBody::Write { stamp: None, command }
}

pub fn write_in_session(session: LeaseId, seq: u64, acked_below: u64, command: Command) -> RequestBody {
    RequestBody::Write { stamp: Some(Stamp { session, seq, acked_below }), command }
}

pub fn read(op: Op) -> RequestBody {
    RequestBody::Read { op, consistency: Consistency::Linearizable, wait_ms: 0 }
}

/// The command that opens a session.
pub fn open_session() -> Command {
    Command::Grant { ttl_ms: 0, window: 64 }
}

/// A read of all keys, which has the largest possible answer.
pub fn read_all() -> Op {
    Op::Range(Range { max_keys: u32::MAX, max_bytes: u32::MAX, ..Range::default() })
}

pub fn raft_packet(from: u64, to: u64, body: Message) -> Packet {
    let (from, to) = (NodeId(from), NodeId(to));
    Packet::Raft(Envelope { shard: SHARD, from, to, term: 0, births: Default::default(), body })
}

/// Returns a valid packet of every kind that a client or node can send after the handshake.
pub fn sample_packets() -> Vec<Packet> {
    let session = LeaseId { shard: SHARD, revision: 3 };
    let renewal = write_in_session(session, 1, 1, Command::Renew { lease: session });
    let (compare, then) = (vec![Compare::version("h/a", 1)], vec![Op::put("h/a", "1")]);
    let prefix = Range { max_keys: 2, max_bytes: 9, keys_only: true, ..Range::prefix("h/") };
    let bodies = [
        write(Command::Do(Op::put("h/x", "y"))),
        write(Command::Txn(Txn { compare, then, or_else: vec![Op::Delete { key: "h/a".into() }] })),
        write(open_session()),
        write(Command::Grant { ttl_ms: 1000, window: 0 }),
        renewal,
        read(Op::Get { key: "h/x".into() }),
        read(Op::Range(prefix)),
        RequestBody::Admin(AdminRequest::Status),
        RequestBody::Admin(AdminRequest::Tree),
    ];
    let mut packets: Vec<Packet> = bodies.into_iter().map(|body| Packet::Request(request(7, body))).collect();
    packets.push(raft_packet(
        1,
        2,
        Message::Append {
            prev: LogPosition { index: 1, term: 1 },
            entries: vec![],
            commit: 1,
            round: 1,
            acknowledged: 0,
        },
    ));
    packets.push(Packet::Pong(1));
    packets
}
