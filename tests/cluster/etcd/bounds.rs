//! Long lists and floods of calls need bounded memory.
//!
//! For lists of the full size: `QUORATE_LIST_MIB=500 cargo test --test cluster ten_long_lists -- --nocapture`

use bytes::{Buf, Bytes, BytesMut};
use common::Cluster;
use common::wait::wait_until;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use quorate::internal::logic::kv::op::Op;
use quorate::logic::ids::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::client::{Etcd, frame, put};
use super::{KeyValue, Port, RANGE, RangeRequest, single_node};
use crate::hostile_clients::memory;

const VALUE_BYTES: usize = 16 << 10;

/// The memory of a node from now on.
struct Memory {
    pid: i32,
    before_kib: u64,
}

impl Memory {
    fn watch(cluster: &Cluster, node: NodeId) -> Memory {
        let pid = cluster.pid(node).expect("it runs");
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("the peak can be reset");
        Memory { pid, before_kib: memory(pid, "VmRSS:") }
    }

    fn peak_extra_mib(&self) -> u64 {
        memory(self.pid, "VmHWM:").saturating_sub(self.before_kib) >> 10
    }
}

fn record(number: usize) -> KeyValue {
    KeyValue { key: format!("k{number:08}"), value: vec![number as u8; VALUE_BYTES].into() }
}

/// Checks the records of a response without keeping them, and returns their number.
async fn count_records(mut body: Incoming) -> usize {
    let (mut buffer, mut is_over, mut left, mut count) = (BytesMut::new(), false, None, 0);
    while left != Some(0) {
        while buffer.len() < 2 * VALUE_BYTES && !is_over {
            match body.frame().await.expect("trailers").expect("the stream goes on").into_data() {
                Ok(data) => buffer.extend_from_slice(&data),
                Err(trailers) => {
                    let trailers = trailers.into_trailers().expect("trailers");
                    assert_eq!(trailers["grpc-status"], "0", "{trailers:?}");
                    is_over = true;
                }
            }
        }
        let left = left.get_or_insert_with(|| buffer.get_uint(5) as usize);
        let before = buffer.len();
        let (field, kind) = decode_key(&mut buffer).expect("a field");
        let number = decode_varint(&mut buffer).expect("a length or a value");
        if kind == WireType::LengthDelimited {
            let contents = buffer.split_to(number as usize).freeze();
            if field == 2 {
                assert!(KeyValue::decode(contents).expect("a record") == record(count), "record {count}");
                count += 1;
            }
        }
        *left -= before - buffer.len();
    }
    assert!(buffer.is_empty());
    count
}

#[tokio::test]
async fn ten_long_lists_at_once_need_less_than_200_mib() {
    let mib: usize = std::env::var("QUORATE_LIST_MIB").map_or(32, |text| text.parse().expect("a number"));
    let (port, keys) = (Port::reserve(), (mib << 20) / VALUE_BYTES);
    let cluster = Cluster::start_without_launcher(2, &port.config("")).await;
    let native = cluster.client().await;
    for first in (0..keys).step_by(32) {
        let puts = (first..first + 32).map(record).map(|kv| Op::put(kv.key, kv.value.to_vec()));
        native.batch(puts.collect()).await.expect("written");
    }
    cluster.settled(&native).await;
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    // One of them leads.
    for node in cluster.nodes() {
        let memories: Vec<Memory> = cluster.nodes().map(|node| Memory::watch(&cluster, node)).collect();
        // No response is read before all have begun.
        let responses = join_all((0..10).map(async |_| {
            let etcd = Etcd::connect(&port.of(node.0)).await.with_header("content-type", "application/grpc");
            etcd.post(RANGE, frame(&request.encode_to_vec())).await.expect("a response").into_body()
        }));
        assert_eq!(join_all(responses.await.into_iter().map(count_records)).await, [keys; 10]);
        let extra: Vec<u64> = memories.iter().map(Memory::peak_extra_mib).collect();
        println!("ten lists of {mib} MiB at {node}: {extra:?} MiB of extra memory on the nodes");
        assert!(extra.iter().all(|mib| *mib < 200), "{extra:?}");
    }
}

const HEADERS: u8 = 1;
const RESET: u8 = 3;
const PING: u8 = 6;

fn h2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Starts this many watches on one connection without regard for its limits, and may cancel each at once. Returns how
/// many were refused.
async fn flood(address: &str, calls: u32, cancels: bool) -> u32 {
    // In HPACK: POST, http, and literal values for the path, the authority and the media type.
    let block = b"\x83\x86\x04\x19/etcdserverpb.Watch/Watch\x01\x09localhost\x0f\x10\x10application/grpc";
    let mut bytes = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &h2_frame(4, 0, 0, &[])].concat();
    for stream in (0..calls).map(|number| 2 * number + 1) {
        bytes.extend(h2_frame(HEADERS, 4, stream, block));
        if cancels {
            bytes.extend(h2_frame(RESET, 0, stream, &8u32.to_be_bytes()));
        }
    }
    bytes.extend(h2_frame(PING, 0, 0, b"the last"));
    let (reader, mut writer) = TcpStream::connect(address).await.expect("connected").into_split();
    let read = async {
        let (mut reader, mut header, mut refused) = (BufReader::new(reader), [0; 9], 0);
        // The node may also close the connection.
        while reader.read_exact(&mut header).await.is_ok() {
            let mut payload = vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
            if reader.read_exact(&mut payload).await.is_err() || payload == b"the last" {
                break;
            }
            refused += u32::from(header[3] == RESET && payload == 7u32.to_be_bytes());
        }
        refused
    };
    tokio::join!(read, writer.write_all(&bytes)).0
}

#[tokio::test]
async fn floods_of_streams_are_refused_in_bounded_memory() {
    let (cluster, etcd, port) = single_node("").await;
    etcd.call("kv/put", put("a", "")).await;
    let memory = Memory::watch(&cluster, NodeId(1));
    assert_eq!(flood(&port.of(1), 4096 + 500, false).await, 500);
    flood(&port.of(1), 20_000, true).await;
    etcd.call("kv/put", put("a", "")).await;
    assert!(memory.peak_extra_mib() < 100, "{} MiB", memory.peak_extra_mib());
    assert_eq!(cluster.client().await.status(NodeId(1)).await.expect("it answers").restarts, 0);
}

#[tokio::test]
async fn unfinished_requests_are_refused_when_they_have_used_up_their_memory() {
    let (_cluster, etcd, _port) = single_node("[node]\nmax_memory_bytes = \"4GiB\"").await;
    let unfinished = Bytes::from(frame(&vec![0; 1_500_000])).slice(..1_500_000);
    let grpc = etcd.with_header("content-type", "application/grpc");
    // This node has about 130 MiB for requests.
    let mut calls: FuturesUnordered<_> =
        (0..200).map(|_| grpc.post_unfinished(RANGE, unfinished.clone())).collect();
    let refusal = calls.next().await.expect("a call").expect("a response");
    assert_eq!(refusal.headers()["grpc-message"], "etcdserver: too many requests");
    drop(calls);
    let large = put("a", &"x".repeat(100_000));
    wait_until("the memory is free again", async || etcd.try_call("kv/put", &large).await.is_ok()).await;
}
