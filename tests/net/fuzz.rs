//! Runs the fuzz targets of `fuzz/` on random bytes and on damaged valid input. No target may panic, or use much more
//! memory than the size of its input.
//!
//! For longer runs and coverage-guided fuzzing, see docs/internals/testing.md.

#[path = "../../fuzz/src/lib.rs"]
mod bodies;

use bodies::{BODIES, Body};
use bytes::BytesMut;
use fastrand::Rng;
use quorate::internal::logic::kv::Machine;
use quorate::internal::logic::kv::op::{Command, LogCommand, Op};
use quorate::internal::net::codec::{Codec, HEADER};
use quorate::logic::ids::ShardId;

/// The memory limit of a target, in bytes: a base plus an amount for each byte of input. It is generous, because
/// parsers allocate their own structures; it detects allocations based on an unchecked length.
const PER_BYTE: usize = 512;
const BASE: usize = 4 << 20;

/// Runs a target on random bytes and on damaged copies of valid input. Slow targets run only one in `share` cases.
fn fuzz(name: &str, share: u64, valid: impl Fn(&mut Rng) -> Vec<u8>) {
    let (_, body): &(_, Body) =
        BODIES.iter().find(|(known, _)| *known == name).expect("a target of this name");
    for seed in seeds::draw_fraction(2000, share) {
        let mut rng = Rng::with_seed(seed);
        let mut data = valid(&mut rng);
        match rng.u8(0..8) {
            0 => {}
            1 => {
                let length = rng.usize(0..600);
                data = std::iter::repeat_with(|| rng.u8(..)).take(length).collect();
            }
            _ => damage(&mut data, &mut rng),
        }
        let length = data.len();
        let mut outcome = Ok(());
        let peak = counting::peak_of(|| outcome = std::panic::catch_unwind(|| body(&data)));
        if let Err(cause) = outcome {
            eprintln!("{name}: QUORATE_SEED={seed}: \"{}\"", data.escape_ascii());
            std::panic::resume_unwind(cause);
        }
        let limit = BASE + PER_BYTE * length;
        assert!(peak <= limit, "{name}: QUORATE_SEED={seed}: {peak} bytes of memory for {length}");
    }
}

/// Damages `data`: flips, overwrites, truncates, repeats and inserts bytes.
fn damage(data: &mut Vec<u8>, rng: &mut Rng) {
    for _ in 0..rng.usize(1..6) {
        let at = rng.usize(0..=data.len());
        match rng.u8(0..7) {
            0 => data.truncate(at),
            1 => data.insert(at, rng.u8(..)),
            2 => data.splice(at..at, std::iter::repeat_n(rng.u8(..), rng.usize(0..40))).for_each(drop),
            3 => {
                let again = data[at..data.len().min(at + rng.usize(0..40))].to_vec();
                data.splice(at..at, again).for_each(drop);
            }
            // The maximum of a length or number field.
            4 => data[at..].iter_mut().take(rng.usize(1..9)).for_each(|byte| *byte = 0xff),
            _ => {
                if let Some(byte) = data.get_mut(at) {
                    *byte = if rng.bool() { *byte ^ (1 << rng.u8(0..8)) } else { rng.u8(..) };
                }
            }
        }
    }
}

fn frame(rng: &mut Rng) -> Vec<u8> {
    let mut frame = BytesMut::new();
    Codec::new(16 << 20).encode(&crate::any_packet::packet(rng), &mut frame).expect("a small packet");
    frame.to_vec()
}

fn log_command(rng: &mut Rng) -> LogCommand {
    let command = crate::any_packet::command(rng);
    LogCommand::new(rng.u64(..), None, command)
}

fn lines(rng: &mut Rng, lines: &[&str], max: usize) -> Vec<u8> {
    let count = rng.usize(0..=max);
    let mut pick = || *rng.choice(lines).expect("there are lines");
    (0..count).map(|_| format!("{}\n", pick())).collect::<String>().into_bytes()
}

#[test]
fn streams_of_frames() {
    fuzz("stream", 1, |rng| {
        let frames = (0..rng.usize(0..4)).flat_map(|_| frame(rng)).collect::<Vec<u8>>();
        [&[rng.u8(..)], &frames[..]].concat()
    });
}

#[test]
fn frames_of_remote_actors() {
    let bodies: [&[u8]; 5] = [
        b"\x84\xa5offer\x01\xa6caller\x92\x01\x02\xa6outbox\x03\xaaconnection\x04",
        b"\x81\xa8rejected\xa2no",
        b"\xc1\x0c\x03\x02\x0a\x01a\x0d\x06\x01\x01\x00\x00",
        &[0x91; 300],
        b"",
    ];
    fuzz("remote_frames", 1, |rng| {
        let mut data = vec![rng.u8(..)];
        for _ in 0..rng.usize(1..4) {
            let body = bodies[rng.usize(..bodies.len())];
            let rest = [&[rng.u8(..12)], &rng.u64(..).to_be_bytes()[..], b"\x03add", body].concat();
            data.extend((rest.len() as u32).to_be_bytes().into_iter().chain(rest));
        }
        data
    });
}

#[test]
fn messages() {
    fuzz("packet", 1, |rng| frame(rng).split_off(HEADER));
}

#[test]
fn commands() {
    fuzz("command", 1, |rng| log_command(rng).encode().to_vec());
}

#[test]
fn valid_requests() {
    fuzz("requests", 1, |rng| seeds::values::bytes_of(rng.u64(..)));
}

/// Returns a real log segment, written to a simulated disk.
fn segment(rng: &mut Rng) -> Vec<u8> {
    use quorate::internal::storage::{Disk, Log, LogOptions, SimDisk};
    use quorate::logic::ids::NodeId;
    let disk = std::sync::Arc::new(SimDisk::new(1));
    let options = LogOptions { segment_bytes: 16 << 10, block: 512, ..LogOptions::new(NodeId(1)) };
    let (mut log, _) = Log::open(disk.clone(), options).expect("an empty disk");
    for index in 1..=rng.u64(0..5) {
        let batch = storage_batch(index, rng);
        log.append(&[batch]).expect("written");
    }
    drop(log);
    let name =
        disk.list().expect("a list").into_iter().find(|name| name.ends_with(".wal")).expect("a segment");
    let mut content = vec![0; disk.size(&name).expect("it is there") as usize];
    disk.read(&name, 0, &mut content).expect("it is there");
    content
}

fn storage_batch(index: u64, rng: &mut Rng) -> quorate::internal::storage::Batch {
    use quorate::internal::logic::raft::entry::{Entry, Payload};
    let payload = Payload::Command(log_command(rng).encode());
    quorate::internal::storage::Batch {
        entries: vec![Entry { index, term: 1, payload }],
        ..quorate::internal::storage::Batch::new(ShardId(1))
    }
}

#[test]
fn segments_of_the_log() {
    fuzz("log_file", 4, segment);
}

/// Returns the frame payloads of a real segment, each prefixed with its length.
fn payloads(rng: &mut Rng) -> Vec<u8> {
    let segment = segment(rng);
    let mut out = Vec::new();
    let mut at = 512;
    while let Some(head) = segment.get(at..at + 24) {
        let length = u32::from_le_bytes(head[4..8].try_into().expect("four bytes")) as usize;
        let Some(payload) = segment.get(at + 24..at + 24 + length).filter(|_| length > 0) else { break };
        out.extend_from_slice(&u16::try_from(length).unwrap_or(u16::MAX).to_le_bytes());
        out.extend_from_slice(payload);
        at = (at + 24 + length).next_multiple_of(512);
    }
    assert!(!out.is_empty(), "a segment begins with a frame");
    out
}

#[test]
fn records_of_the_log() {
    fuzz("log_records", 4, payloads);
}

/// Returns the snapshot chunks of a store that is not empty.
fn store_chunks(rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut machine = Machine::new(ShardId(1));
    for index in 1..=7 {
        let command = match rng.u8(0..4) {
            0 => Command::Grant { ttl_ms: 1000, window: 8 },
            1 => Command::Grant { ttl_ms: 1000, window: 0 },
            _ => Command::Do(Op::put(format!("k{}", rng.u8(0..5)), format!("v{index}"))),
        };
        let _ = machine.apply(index, LogCommand::new(index, None, command));
    }
    machine.freeze().chunks(if rng.bool() { 40 } else { 1 << 20 }).collect()
}

fn with_lengths(chunks: &[Vec<u8>]) -> Vec<u8> {
    chunks.iter().flat_map(|chunk| [&(chunk.len() as u16).to_le_bytes(), &chunk[..]].concat()).collect()
}

#[test]
fn snapshot_files() {
    use quorate::internal::logic::raft::entry::SnapshotMeta;
    use quorate::internal::logic::raft::membership::Membership;
    use quorate::internal::storage::{Disk, SimDisk, SnapshotStore};
    use quorate::logic::ids::{LogPosition, NodeId};
    fuzz("snapshot_file", 4, |rng| {
        let disk = std::sync::Arc::new(SimDisk::new(1));
        let store = SnapshotStore::open(disk.clone(), None).expect("an empty disk");
        let membership = Membership::of_voters([NodeId(1)]);
        let last = LogPosition { index: 7, term: 2 };
        let mut writer = store.create(SnapshotMeta { shard: ShardId(1), last, membership }).expect("written");
        for chunk in store_chunks(rng) {
            writer.push(&chunk).expect("written");
        }
        let mark = writer.finish().expect("written");
        let mut content = vec![0; disk.size(&mark.name).expect("it is there") as usize];
        disk.read(&mark.name, 0, &mut content).expect("it is there");
        content
    });
}

#[test]
fn chunks_of_snapshots() {
    fuzz("snapshot_chunks", 4, |rng| with_lengths(&store_chunks(rng)));
}

#[test]
fn items_of_the_store() {
    fuzz("store_items", 1, |rng| {
        let chunks = store_chunks(rng);
        chunks.first().map_or(Vec::new(), |chunk| chunk[12..].to_vec())
    });
}

#[test]
fn snapshots_of_etcd() {
    fuzz("etcd_snapshot", 1, |rng| {
        let mut file = include_bytes!("../cluster/etcd/snapshot.db").to_vec();
        // Most bytes are values. The structure is at the start of the pages, and small numbers are other pages.
        for _ in 0..rng.usize(0..3) {
            let length = if rng.bool() { 80 } else { 700 };
            let at = rng.usize(2..file.len() / 4096) * 4096 + rng.usize(0..length);
            file[at] = if rng.bool() { rng.u8(0..12) } else { rng.u8(..) };
        }
        file
    });
}

#[test]
fn logs_of_etcd() {
    // The records of a member of etcd 3.4 with a user, a lease and transactions, as `etcd_segment` takes them.
    let records = include_bytes!("../cluster/etcd/log.records");
    assert!(quorate::internal::maintenance::takeover::fuzz::log(&bodies::etcd_segment(records)));
    // Hashing the password takes far longer than the rest, so most cases have the option `no_password` in its place.
    let user = b"\x0a\x04root\x12\x01p\x1a\x00";
    let at = records.windows(user.len()).position(|bytes| bytes == user).expect("the log adds root");
    let mut without_password = *records;
    // `true` is written as a varint of two bytes, so that the record keeps its length.
    without_password[at..at + user.len()].copy_from_slice(b"\x0a\x04root\x1a\x03\x08\x81\x00");
    assert!(quorate::internal::maintenance::takeover::fuzz::log(&bodies::etcd_segment(&without_password)));
    fuzz("etcd_log", 1, |rng| {
        let records = if rng.u8(0..8) == 0 { records } else { &without_password };
        if rng.bool() { records.to_vec() } else { bodies::etcd_segment(records) }
    });
}

#[test]
fn configurations_of_etcd() {
    let file = "name: &name 'one'\ndata-dir: *name\nquota-backend-bytes: 0x100\nlog-outputs: [stderr, \"a b\"]\n\
        client-transport-security:\n  cert-file: >-\n    a.crt\n  client-cert-auth: true\n\
        peer-transport-security: {auto-tls: yes, allowed-cn: [a]}\ncipher-suites:\n  - a # b\n";
    quorate::internal::cli::check_etcd_file(file).expect("it is valid");
    fuzz("etcd_yaml", 1, |_| file.into());
}

#[test]
fn configurations() {
    let reference = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../config/reference.toml"));
    let reference = reference.expect("the reference");
    let all: Vec<&str> = reference.lines().map(|line| line.trim_start_matches("# ")).collect();
    fuzz("config", 4, |rng| if rng.bool() { reference.clone().into_bytes() } else { lines(rng, &all, 40) });
}

#[test]
fn command_lines() {
    const WORDS: [&str; 34] = [
        "put",
        "get",
        "append",
        "cas",
        "del",
        "range",
        "batch",
        "lease",
        "status",
        "chaos",
        "bench",
        "verify",
        "config",
        "up",
        "node",
        "k",
        "v",
        "--hex",
        "00ff",
        "zz",
        "--ttl",
        "30s",
        "99999999999999999999d",
        "-1ms",
        "1.5h",
        "--lease",
        "1:42",
        "4294967296:1",
        "--endpoints",
        "127.0.0.1:7101,[::1]:1",
        "--json",
        "--node",
        "18446744073709551616",
        "--",
    ];
    fuzz("arguments", 4, |rng| lines(rng, &WORDS, 8));
}

#[test]
fn batches() {
    const LINES: [&str; 8] = [
        "put k v",
        r#"put "a key" 'a value' --ttl 30s"#,
        "put k v --lease 1:42",
        "append k v --version 7",
        "del --hex 00ff",
        "check k 18446744073709551615",
        r#"{"put": {"key": {"hex": "00ff"}, "value": "v", "lifetime": {"ttl_ms": 30000}}}"#,
        "# a comment",
    ];
    fuzz("batch", 1, |rng| lines(rng, &LINES, 5));
}

#[test]
fn histories() {
    const COMMANDS: [&str; 5] = [
        r#"{"do":{"put":{"key":"k","value":"v"}}}"#,
        r#"{"do":{"get":{"key":{"hex":"00ff"}}}}"#,
        r#"{"do":{"append":{"key":"k","value":"w"}}}"#,
        r#"{"do":{"delete":{"key":"k"}}}"#,
        r#"{"txn":{"compare":[{"key":"k","target":{"version":3}}],"then":[{"delete":{"key":"k"}}]}}"#,
    ];
    const ANSWERS: [&str; 6] = [
        r#"{"ok":{"revision":3,"result":{"version":18446744073709551615}}}"#,
        r#"{"ok":{"result":{"record":{"key":"k","value":"v","version":1}}}}"#,
        r#"{"ok":{"result":{"txn":{"succeeded":true,"results":[{"deleted":true}]}}}}"#,
        r#""unknown""#,
        r#""maybe""#,
        r#""failed""#,
    ];
    fuzz("history", 1, |rng| {
        let (call, command, answer) = (rng.u8(..), rng.usize(0..COMMANDS.len()), rng.usize(0..ANSWERS.len()));
        let (command, answer) = (COMMANDS[command], ANSWERS[answer]);
        format!(r#"{{"call":{call},"return":200,"command":{command},"answer":{answer}}}"#).into_bytes()
    });
}

/// Returns a field of protobuf that has a length.
fn field(number: u8, contents: &[u8]) -> Vec<u8> {
    let mut field = vec![(number << 3) | 2];
    prost::encode_length_delimiter(contents.len(), &mut field).expect("it grows");
    [&field, contents].concat()
}

/// Returns the input for `bodies::etcd_call` with a random one of these requests, which are in the order of its calls.
fn etcd_call(rng: &mut Rng, is_json: bool, requests: &[Vec<u8>]) -> Vec<u8> {
    let call = if rng.bool() { 0 } else { rng.usize(..requests.len()) };
    let data = [&[call as u8, rng.u8(..)], &requests[call].repeat(rng.usize(1..3))[..]].concat();
    assert!(bodies::etcd_call(is_json, &data), "{} is valid", data.escape_ascii());
    data
}

#[test]
fn calls_of_etcd_in_grpc() {
    let range = [&field(1, b"a"), &field(2, b"c"), &b"\x18\x05\x20\x07\x28\x02\x30\x03"[..]].concat();
    let compare = field(1, &[&b"\x08\x01\x10\x02"[..], &field(3, b"a"), b"\x30\x09\x82\x04\x01z"].concat());
    let put = field(2, &[field(1, b"x"), field(2, b"value")].concat());
    let flat =
        [compare, field(2, &field(1, &range)), field(2, &put), field(2, &field(3, &field(1, b"d")))].concat();
    let nested = (0..10).fold(flat.clone(), |txn, _| field(3, &field(4, &txn)));
    let watch = field(1, &[field(1, b"a"), field(2, b"b"), field(5, &[0, 1])].concat());
    let frame = |message: Vec<u8>| [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let requests = [[flat, nested].concat(), range, watch].map(frame);
    fuzz("etcd_grpc", 1, |rng| etcd_call(rng, false, &requests));
}

#[test]
fn calls_of_etcd_in_json() {
    let requests = [
        r#"{"compare": [{"key": "YQ==", "target": "MOD", "result": 1, "modRevision": "-1", "range_end": "AA"}],
            "success": [{"request_put": {"key": "eA==", "lease": 7}}, {"request_delete_range": {"key": "ZA=="}}],
            "failure": [{"request_txn": {"success": [{"request_range": {"key": "_-8", "count_only": true}}]}}]}"#,
        r#"{"key": "YQ==", "range_end": "Yw==", "limit": "9223372036854775807", "sort_order": "DESCEND"}"#,
        r#" {"create_request": {"key": "YQ==", "filters": ["NOPUT", 1], "start_revision": 1, "watch_id": null}}"#,
        r#"{"key": "YQ==", "unknown": ["}\"\\", {"\u00e9": 1e5}]}"#,
        r#"{"TTL": 5, "ID": "-3"}"#,
        r#"{"leader": {"key": "YQ==", "rev": 3}, "value": ""}"#,
        r#"{"name": "\ud83d\ude00", "password": "{"}"#,
        r#"{"action": "GET"}"#,
    ];
    fuzz("etcd_json", 1, |rng| etcd_call(rng, true, &requests.map(Vec::from)));
}

#[test]
fn openings_of_connections_to_the_etcd_port() {
    // Settings, and headers whose authority is `http://127.0.0.1` in the Huffman code of HPACK.
    let frames = b"\0\0\0\x04\0\0\0\0\0\0\0\x14\x01\x04\0\0\0\x01\x83\x86\x45\x02/a\x41\x8c\
                   \x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x7f";
    fuzz("etcd_opening", 1, |rng| [&[rng.u8(..40)], &frames[..]].concat());
}

#[test]
fn every_target_is_tested_and_registered() {
    let source = include_str!("fuzz.rs");
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/fuzz_targets");
    let manifest = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/Cargo.toml"))
        .expect("it is there");
    for (name, _) in BODIES {
        assert!(source.contains(&format!("fuzz(\"{name}\", ")), "no test runs {name}");
        let target = std::fs::read_to_string(format!("{folder}/{name}.rs")).expect("a target");
        assert!(target.contains(&format!("quorate_fuzz::{name}(data)")), "{target}");
        assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is not in fuzz/Cargo.toml");
    }
}
