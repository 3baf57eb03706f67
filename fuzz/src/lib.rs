//! Bodies for fuzzing: each is given any bytes, and must come back without a panic and without taking much memory.
//!
//! `tests/net/fuzz.rs` runs them on bytes that it makes up, and measures their memory; `cargo fuzz` runs them with the
//! coverage of the code as its guide (`docs/internals/testing.md`). Where a checksum would turn away whatever is made
//! up, there is a second body that gives the bytes a right one, so that what is behind the checksum is reached, too.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate::internal::logic::access::Access;
use quorate::internal::logic::etcd::fuzz as etcd_fuzz;
use quorate::internal::logic::features::NEWEST;
use quorate::internal::logic::kv::op::{Command, LogCommand, Op, Outcome};
use quorate::internal::logic::kv::{Limits, Machine, Restorer};
use quorate::internal::logic::raft::entry::{SnapshotMark, SnapshotMeta};
use quorate::internal::logic::raft::membership::Membership;
use quorate::internal::messages::client::{Answer, Request, RequestBody, Response, ServerError};
use quorate::internal::messages::encoding;
use quorate::internal::messages::wire::Packet;
use quorate::internal::net::codec::Codec;
use quorate::internal::net::fuzz::admit_request;
use quorate::internal::storage::{Disk, Log, LogOptions, SimDisk, SnapshotStore};
use quorate::logic::ids::{LogPosition, NodeId, ShardId};
use quorate::logic::verify::Operation;
use quorate::node::config::Config;
use seeds::values::Values;

/// A body.
pub type Body = fn(&[u8]);

/// All bodies, by the names of their targets.
pub const BODIES: [(&str, Body); 20] = [
    ("stream", stream),
    ("packet", packet),
    ("command", command),
    ("requests", requests),
    ("log_file", log_file),
    ("log_records", log_records),
    ("snapshot_file", snapshot_file),
    ("snapshot_chunks", snapshot_chunks),
    ("store_items", store_items),
    ("config", config),
    ("arguments", arguments),
    ("batch", batch),
    ("history", history),
    ("etcd_grpc", etcd_grpc),
    ("etcd_json", etcd_json),
    ("etcd_opening", etcd_opening),
    ("etcd_snapshot", etcd_snapshot),
    ("etcd_log", etcd_log),
    ("etcd_yaml", etcd_yaml),
    ("remote_frames", remote_frames),
];

/// Largest frame of [`stream`]; the limit is the receiver's choice.
const MAX_FRAME: usize = 1 << 20;

/// What arrives at a port, in pieces; the first byte says how long they are.
pub fn stream(data: &[u8]) {
    let Some((step, data)) = data.split_first() else { return };
    let codec = Codec::new(MAX_FRAME);
    let mut buffer = BytesMut::new();
    for piece in data.chunks(usize::from(*step) + 1) {
        buffer.extend_from_slice(piece);
        loop {
            match codec.decode(&mut buffer) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
}

/// What arrives on a connection between remote actors, in pieces; the first byte says how long they are.
pub fn remote_frames(data: &[u8]) {
    quorate::internal::remote::frame::fuzz(data);
}

/// The inside of a frame: any message. What is understood is written as it is read.
pub fn packet(data: &[u8]) {
    if let Ok(packet) = encoding::read(data) {
        send(&packet);
    }
}

fn send(packet: &Packet) {
    let mut written = BytesMut::new();
    encoding::write(packet, &mut written);
    assert_eq!(&encoding::read(&written).expect("what was written can be read"), packet);
}

/// Valid requests of every kind, built from the bytes. Each passes the wire and admission, a write also the log and the
/// store, and its answer the wire. In the end, a snapshot must restore the store.
pub fn requests(data: &[u8]) {
    let mut values = Values::new(data);
    let mut machine = Machine::new(ShardId(1));
    // Sessions and leases with low numbers, which the requests often name.
    let grants = [8, 0, 8].map(|window| Command::Grant { ttl_ms: 1000, window });
    for command in std::iter::once(Command::UseLevel { level: NEWEST, closed: false }).chain(grants) {
        machine
            .apply(machine.applied() + 1, LogCommand::new(0, None, command))
            .expect("a new store accepts it");
    }
    while !values.is_empty() {
        let Some(outcome) = serve(&mut values, &mut machine) else { continue };
        send(&Response { id: 1, result: outcome.map(Answer::Kv).map_err(ServerError::Refused) }.into());
    }
    check_snapshot(&machine);
}

/// Draws a request, and returns the answer of the store if the request gets that far.
fn serve(values: &mut Values<'_>, machine: &mut Machine) -> Option<Outcome> {
    let body = match values.choose(6) {
        0 => values.draw()?,
        1 => RequestBody::Read { op: values.draw()?, consistency: values.draw()?, wait_ms: 0 },
        2 => RequestBody::Write { stamp: values.draw()?, command: Command::Do(values.draw()?) },
        3 => RequestBody::Write { stamp: values.draw()?, command: Command::Txn(values.draw()?) },
        _ => RequestBody::Write { stamp: values.draw()?, command: values.draw()? },
    };
    let mut request = Request { id: 1, shard: ShardId(1), body };
    send(&request.clone().into());
    let access =
        if values.choose(4) == 3 { values.draw()? } else { Access { admin: true, ..Access::default() } };
    let user = if access.admin { "" } else { "ann" };
    admit_request(&mut request, "ann", access).then_some(())?;
    let limits = Limits::default();
    match request.body {
        RequestBody::Read { op, .. } => match limits.admit_read(op).ok()? {
            Op::Txn(txn) => Some(machine.read_txn(&txn)?.0),
            op => Some(machine.read(&op)),
        },
        RequestBody::Write { stamp, command } if command.level() <= NEWEST => {
            let command = limits.admit(command, &machine.stats()).ok()?;
            let command = if values.choose(4) == 3 { command.restricted(values.draw()?) } else { command };
            let time_ms = machine.stats().time_ms + values.choose(256) as u64;
            let command = command.labeled(time_ms, user.to_owned());
            let entry =
                LogCommand { user: Some(user.to_owned()), ..LogCommand::new(time_ms, stamp, command) };
            let decoded = LogCommand::decode(&entry.encode()).expect("what was written can be read");
            assert_eq!(decoded, entry);
            Some(machine.apply(machine.applied() + 1, decoded))
        }
        _ => None,
    }
}

fn check_snapshot(machine: &Machine) {
    let mut restorer = Restorer::new(ShardId(1));
    for chunk in machine.freeze().chunks(1 << 20) {
        restorer = restorer.chunk(&chunk).expect("what was saved can be read");
    }
    assert_eq!(restorer.finish().expect("what was saved is complete").hash(), machine.hash());
}

/// A command of the log, and what the store makes of it, twice.
pub fn command(data: &[u8]) {
    let encoded = Bytes::copy_from_slice(data);
    let Ok(command) = LogCommand::decode(&encoded) else { return };
    let again = LogCommand::decode(&command.encode());
    assert_eq!(again.as_ref(), Ok(&command), "what was read is written as it was");
    let (mut machine, mut other) = (Machine::new(ShardId(1)), Machine::new(ShardId(1)));
    for index in 1..=2 {
        assert_eq!(machine.apply(index, command.clone()), other.apply(index, command.clone()));
    }
    assert_eq!(machine.hash(), other.hash());
}

fn file(disk: &SimDisk, name: &str, content: &[u8]) {
    disk.create(name).expect("a new file");
    disk.write(name, 0, content).expect("room");
    disk.sync(name).expect("a healthy disk");
    disk.sync_dir().expect("a healthy disk");
}

const BLOCK: usize = 512;

fn open_log(segment: &[u8]) {
    let disk = Arc::new(SimDisk::new(1));
    file(&disk, "00000001.wal", segment);
    let options = LogOptions { segment_bytes: 16 << 10, block: BLOCK as u32, ..LogOptions::new(NodeId(1)) };
    // A log that opens can be opened again, and holds the same.
    if let Ok((log, recovered)) = Log::open(disk.clone(), options.clone()) {
        drop(log);
        let (_, again) = Log::open(disk, options).expect("what was opened once opens again");
        assert_eq!(format!("{:?}", recovered.shards), format!("{:?}", again.shards));
    }
}

/// A segment of the log.
pub fn log_file(data: &[u8]) {
    open_log(data);
}

/// The records in the frames of a segment whose header, places and checksums are right (`docs/internals/storage.md`).
/// The bytes are the payloads of the frames; two bytes before each say how long it is.
pub fn log_records(data: &[u8]) {
    const SALT: u64 = 7;
    let mut segment = vec![0; BLOCK];
    let mut rest = data;
    for sequence in 1_u64.. {
        segment.resize(segment.len().next_multiple_of(BLOCK), 0);
        let Some((length, behind)) = rest.split_first_chunk::<2>() else { break };
        let (payload, behind) = behind.split_at(usize::from(u16::from_le_bytes(*length)).min(behind.len()));
        rest = behind;
        let mut checked = (payload.len() as u32).to_le_bytes().to_vec();
        checked.extend_from_slice(&sequence.to_le_bytes());
        checked.extend_from_slice(&SALT.to_le_bytes());
        checked.extend_from_slice(payload);
        segment.extend_from_slice(&crc32fast::hash(&checked).to_le_bytes());
        segment.extend_from_slice(&checked);
    }
    // Room for a frame at least, and the last block.
    segment.resize((segment.len() + BLOCK).max(3 * BLOCK), 0);
    let mut header = b"QUORWAL\0".to_vec();
    header.extend_from_slice(&1_u32.to_le_bytes());
    header.extend_from_slice(&(BLOCK as u32).to_le_bytes());
    for number in [1, 1, 1, segment.len() as u64, SALT] {
        header.extend_from_slice(&number.to_le_bytes());
    }
    header.extend_from_slice(&[0; 4]);
    header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
    segment[..header.len()].copy_from_slice(&header);
    open_log(&segment);
}

fn meta() -> SnapshotMeta {
    let membership = Membership::of_voters([NodeId(1)]);
    SnapshotMeta { shard: ShardId(1), last: LogPosition { index: 7, term: 2 }, membership }
}

/// Reads a whole snapshot, and restores it.
fn read_snapshot(content: &[u8], digest: u32) {
    let disk = Arc::new(SimDisk::new(1));
    let name = format!("1-7-2-{digest}.snap");
    file(&disk, &name, content);
    let store = SnapshotStore::open(disk, None).expect("a directory with a snapshot");
    let Ok(reader) = store.read(&SnapshotMark { meta: meta(), name, digest }) else { return };
    let mut restorer = Restorer::new(ShardId(1));
    for number in 0..reader.chunk_count() {
        let Ok(chunk) = reader.chunk(number) else { return };
        let Ok(next) = restorer.chunk(&chunk) else { return };
        restorer = next;
    }
    let _ = restorer.finish();
}

/// A snapshot file; its digest is where it stands in a footer.
pub fn snapshot_file(data: &[u8]) {
    let footer = data.len().checked_sub(16).and_then(|at| data.get(at..at + 4));
    let digest = footer.map_or(0, |bytes| u32::from_le_bytes(bytes.try_into().expect("four bytes")));
    read_snapshot(data, digest);
}

/// The chunks of a snapshot file with a right header, footer and checksums; two bytes before each say how long it is.
pub fn snapshot_chunks(data: &[u8]) {
    let disk = Arc::new(SimDisk::new(1));
    let store = SnapshotStore::open(disk.clone(), None).expect("an empty directory");
    let mut writer = store.create(meta()).expect("room");
    let mut rest = data;
    while let Some((length, behind)) = rest.split_first_chunk::<2>() {
        let (chunk, behind) = behind.split_at(usize::from(u16::from_le_bytes(*length)).min(behind.len()));
        writer.push(chunk).expect("room");
        rest = behind;
    }
    let Ok(mark) = writer.finish() else { return };
    let size = usize::try_from(disk.size(&mark.name).expect("it was written")).expect("a small file");
    let mut content = vec![0; size];
    disk.read(&mark.name, 0, &mut content).expect("it was written");
    read_snapshot(&content, mark.digest);
}

/// The items of a store's snapshot, in one chunk with a right checksum.
pub fn store_items(data: &[u8]) {
    let rest = [&0_u32.to_le_bytes(), data].concat();
    let chunk = [&xxhash_rust::xxh3::xxh3_64(&rest).to_le_bytes()[..], &rest].concat();
    if let Ok(machine) = Restorer::new(ShardId(1)).chunk(&chunk).and_then(Restorer::finish) {
        check_snapshot(&machine);
    }
}

/// A snapshot of etcd, as it is, and with a length that has no SHA-256 at its end.
pub fn etcd_snapshot(data: &[u8]) {
    let mut padded = data.to_vec();
    padded.resize(data.len().next_multiple_of(512), 0);
    for file in [data, &padded] {
        if let Err(failure) =
            quorate::internal::maintenance::import::verify_snapshot(std::io::Cursor::new(file))
        {
            assert!(!failure.message.starts_with("cannot read"), "it reads outside the file: {failure}");
        }
    }
    quorate::internal::maintenance::takeover::fuzz::database(&padded);
}

/// A segment of etcd's log, as it is, and as the data of records with valid checksums.
pub fn etcd_log(data: &[u8]) {
    quorate::internal::maintenance::takeover::fuzz::log(data);
    quorate::internal::maintenance::takeover::fuzz::log(&etcd_segment(data));
}

/// Returns a segment of etcd's log. In `records`, each has a byte for its kind, one for its length, and its data.
pub fn etcd_segment(mut records: &[u8]) -> Vec<u8> {
    use prost::encoding::{bytes, int64, uint32};
    let mut segment = Vec::new();
    let mut checksum = 0;
    while let [kind, length, rest @ ..] = records {
        let data;
        (data, records) = rest.split_at(rest.len().min(usize::from(*length)));
        checksum = crc32c::crc32c_append(checksum, data);
        let mut record = Vec::new();
        int64::encode(1, &i64::from(*kind), &mut record);
        uint32::encode(2, &checksum, &mut record);
        bytes::encode(3, &data.to_vec(), &mut record);
        segment.extend((record.len() as u64).to_le_bytes());
        segment.extend(record);
    }
    segment
}

/// A configuration file of etcd.
pub fn etcd_yaml(data: &[u8]) {
    if let Err(failure) = quorate::internal::cli::check_etcd_file(&String::from_utf8_lossy(data)) {
        assert!(!failure.message.is_empty(), "a refusal says why");
    }
}

/// A configuration file.
pub fn config(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Err(problems) = Config::parse(&text, "fuzz") {
        assert!(!problems.to_string().is_empty(), "a refusal says why");
    }
}

/// The words of a command line, one a line: keys, values, durations, leases, addresses.
pub fn arguments(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Err(why) = quorate::internal::cli::check_words(text.lines()) {
        assert!(!why.is_empty(), "a refusal says why");
    }
}

/// The lines of `quorate batch`.
pub fn batch(data: &[u8]) {
    if let Err(problems) = quorate::internal::cli::parse_batch(&String::from_utf8_lossy(data)) {
        assert!(!problems.is_empty(), "a refusal says why");
    }
}

/// A line of a history. What is understood is written as it is read.
pub fn history(data: &[u8]) {
    let Ok(operation) = serde_json::from_slice::<Operation>(data) else { return };
    let written = serde_json::to_string(&operation).expect("plain data");
    let again: Operation = serde_json::from_str(&written).expect("what was written can be read");
    assert_eq!(again, operation);
}

/// The calls of etcd's API that [`etcd_grpc`] and [`etcd_json`] choose from.
pub const ETCD_CALLS: [&str; 8] = [
    "/v3/kv/txn",
    "/v3/kv/range",
    "/v3/watch",
    "/v3/kv/put",
    "/v3/lease/grant",
    "/v3/election/proclaim",
    "/v3/auth/authenticate",
    "/v3/maintenance/alarm",
];

/// The first byte chooses the call, and the second the length of the pieces in which the rest arrives. Returns whether
/// the requests are accepted.
pub fn etcd_call(is_json: bool, data: &[u8]) -> bool {
    let [call, step, body @ ..] = data else { return false };
    etcd_fuzz::call(ETCD_CALLS[usize::from(*call) % ETCD_CALLS.len()], is_json, usize::from(*step) + 1, body)
}

/// The body of a call of etcd's API in gRPC.
pub fn etcd_grpc(data: &[u8]) {
    etcd_call(false, data);
}

/// The same in JSON.
pub fn etcd_json(data: &[u8]) {
    etcd_call(true, data);
}

/// The beginning of a connection to the etcd port, behind the preface of HTTP/2; the first byte says in what pieces.
pub fn etcd_opening(data: &[u8]) {
    let Some((step, frames)) = data.split_first() else { return };
    etcd_fuzz::opening(usize::from(*step) + 1, &[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frames].concat());
}
