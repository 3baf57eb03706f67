//! Measures the store with a million keys of 256 bytes: the CPU time per operation, and the latency of writes
//! while another thread writes a snapshot. Then compares a page of a list with one of a small store.
//! `cargo bench --bench store`
//!
//! All figures are CPU time of the thread, so other load on the machine affects them only through the caches.

use std::hint::black_box;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use quorate::logic::ids::ShardId;
use quorate::logic::kv::op::{Command, LeaseId, LogCommand, Op, Range, Select, Stamp};
use quorate::logic::kv::snapshot::DEFAULT_CHUNK_BYTES;
use quorate::logic::kv::{Machine, Restorer};

const SHARD: ShardId = ShardId(1);
const KEYS: u64 = 1_000_000;
const ROUNDS: u64 = 500_000;

fn main() {
    let mut machine = Machine::new(SHARD);
    let mut random = fastrand::Rng::with_seed(1);
    let open = Command::Grant { ttl_ms: 60_000, window: 64 };
    let open = LogCommand::new(0, None, open);
    machine.apply(1, open).expect("a session");

    // Every key once, in a scattered order.
    let keys: Vec<u64> = (0..KEYS).map(|n| n * 7919 % KEYS).collect();
    timed("encode a put", &keys, |key| drop(black_box(encoded_put(*key, None))));
    insert_all(&mut machine, &keys);

    let picks: Vec<u64> = (0..ROUNDS).map(|_| random.u64(0..KEYS)).collect();
    let entries: Vec<Bytes> = picks.iter().map(|key| encoded_put(*key, None)).collect();
    timed("decode a put", &entries, |entry| drop(black_box(LogCommand::decode(entry))));
    timed("apply a put, key exists", &entries, |entry| apply(&mut machine, entry));
    let stamped: Vec<Bytes> =
        (1..).zip(&picks).map(|(seq, key)| encoded_put(*key, Some(stamp(seq)))).collect();
    timed("apply a put of a session", &stamped, |entry| apply(&mut machine, entry));
    let gets: Vec<Op> = picks.iter().map(|key| Op::Get { key: name(*key) }).collect();
    timed("get", &gets, |op| drop(black_box(machine.read(op))));

    let took = measured(|| {
        black_box(machine.hash());
    });
    println!("{:<32} {took:>10.1?}", "state hash");
    while_a_snapshot_is_written(&mut machine, &entries);
    drop(machine);
    [1000, KEYS].into_iter().for_each(pages_of_a_list);
}

/// Measures counted pages of 500 keys, as Kubernetes reads them: the first at the current revision, and the others at
/// the revision of the first, while the store changes. The history is long, and has a checkpoint for every deleted key.
fn pages_of_a_list(keys: u64) {
    let mut machine = Machine::new(SHARD);
    let mut random = fastrand::Rng::with_seed(1);
    let encoded = |command| LogCommand::new(1, None, command).encode();
    let delete = |key| encoded(Command::Do(Op::Delete { key: name(key) }));
    apply(&mut machine, &encoded(Command::LimitHistory { bytes: u64::MAX }));
    (0..2 * keys).for_each(|key| apply(&mut machine, &encoded_put(key, None)));
    (0..keys).for_each(|key| apply(&mut machine, &delete(2 * key + 1)));
    let listed = machine.stats().revision;
    println!("a page of a list of {keys} keys");
    let mut changes = 0;
    for (what, at, later_changes) in [
        ("  now", 0, 0),
        ("  100 changes ago", listed, 100),
        ("  1,000 changes ago", listed, 1000),
        ("  10,000 changes ago", listed, 10_000),
    ] {
        // Most changes are updates. One in ten creates or deletes a key.
        for change in changes..later_changes {
            let key = 2 * random.u64(0..keys);
            match change % 20 {
                0 => apply(&mut machine, &delete(key)),
                1 => apply(&mut machine, &encoded_put(key + 1, None)),
                _ => apply(&mut machine, &encoded_put(key, None)),
            }
        }
        changes = later_changes;
        let page = |number: u64| {
            let range =
                Range { start: name(number * 1000 % (2 * keys)), max_keys: 500, ..Range::prefix("user/") };
            Op::Select(Box::new(Select { range, at, count: true, ..Select::default() }))
        };
        let pages: Vec<Op> = (0..2000).map(page).collect();
        timed(what, &pages, |op| drop(black_box(machine.read(op))));
    }
}

fn insert_all(machine: &mut Machine, keys: &[u64]) {
    // Entries are encoded in pieces to save memory.
    let mut took = Duration::ZERO;
    for piece in keys.chunks(10_000) {
        let entries: Vec<Bytes> = piece.iter().map(|key| encoded_put(*key, None)).collect();
        took += measured(|| entries.iter().for_each(|entry| apply(machine, entry)));
    }
    report("apply a put, key is new", took, KEYS);
}

fn while_a_snapshot_is_written(machine: &mut Machine, entries: &[Bytes]) {
    let before = cpu_time();
    let frozen = machine.freeze();
    println!("{:<32} {:>10.1?}", "freeze", cpu_time() - before);
    let writer = thread::spawn(move || {
        let mut chunks = Vec::new();
        let took = measured(|| chunks.extend(frozen.chunks(DEFAULT_CHUNK_BYTES)));
        (chunks, took)
    });
    let mut pauses: Vec<Duration> = Vec::with_capacity(entries.len());
    let took = measured(|| {
        while !writer.is_finished() || pauses.len() < entries.len() / 4 {
            let entry = &entries[pauses.len() % entries.len()];
            pauses.push(measured(|| apply(machine, entry)));
        }
    });
    report("apply a put after the freeze", took, pauses.len() as u64);
    pauses.sort();
    println!("{:<32} {:>10.1?}", "  half within", pauses[pauses.len() / 2]);
    println!("{:<32} {:>10.1?}", "  99.9 % within", pauses[pauses.len() * 999 / 1000]);
    println!("{:<32} {:>10.1?}", "  worst", pauses[pauses.len() - 1]);
    let (chunks, took) = writer.join().expect("the writer does not panic");
    let bytes: usize = chunks.iter().map(Vec::len).sum();
    println!("{:<32} {took:>10.1?} ({} chunks, {} MiB)", "write the snapshot", chunks.len(), bytes >> 20);
    let took = measured(|| {
        let mut restorer = Restorer::new(SHARD);
        for chunk in &chunks {
            restorer = restorer.chunk(chunk).expect("a valid chunk");
        }
        drop(black_box(restorer.finish().expect("a complete snapshot")));
    });
    println!("{:<32} {took:>10.1?}", "restore and drop the snapshot");
}

/// Returns the CPU time that this thread has used.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`, which is valid during the call.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    assert_eq!(result, 0, "this system does not measure the CPU time of threads");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn measured(run: impl FnOnce()) -> Duration {
    let before = cpu_time();
    run();
    cpu_time() - before
}

fn timed<T>(what: &str, items: &[T], run: impl FnMut(&T)) {
    report(what, measured(|| items.iter().for_each(run)), items.len() as u64);
}

fn report(what: &str, took: Duration, count: u64) {
    println!("{what:<32} {:>7} ns", took.as_nanos() / u128::from(count));
}

fn apply(machine: &mut Machine, entry: &Bytes) {
    let command = LogCommand::decode(entry).expect("it was encoded just now");
    machine.apply(machine.applied() + 1, command).expect("an unconditional put succeeds");
}

fn name(key: u64) -> Bytes {
    Bytes::from(format!("user/{key:012}"))
}

fn stamp(seq: u64) -> Stamp {
    let session = LeaseId { shard: SHARD, revision: 1 };
    Stamp { session, seq, acked_below: seq.saturating_sub(64).max(1) }
}

fn encoded_put(key: u64, stamp: Option<Stamp>) -> Bytes {
    static VALUE: [u8; 256] = [7; 256];
    let put = Op::put(name(key), Bytes::from_static(&VALUE));
    LogCommand::new(1, stamp, Command::Do(put)).encode()
}
