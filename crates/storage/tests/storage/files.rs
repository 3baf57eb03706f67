//! The log on real files: flipped bits, missing or foreign segments, and bounded disk usage.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use crate::model::Model;
use bytes::Bytes;
use quorate_logic::ids::{LogPosition, NodeId, ShardId};
use quorate_logic::raft::entry::{Entry, HardState, Payload, SnapshotMeta};
use quorate_logic::raft::membership::Membership;
use quorate_storage::{
    Batch, Disk, Load, Log, LogOptions, RealDisk, Recovered, SimDisk, SnapshotMark, StorageError,
};

fn options() -> LogOptions {
    LogOptions { segment_bytes: 16 << 10, block: 512, relocate_bytes: 2000, ..LogOptions::new(NodeId(1)) }
}

fn open(path: &Path) -> Result<(Log, Recovered), StorageError> {
    let disk = RealDisk::open(path).expect("a directory of our own");
    Log::open(Arc::new(disk), options())
}

/// Writes a log of several segments and shards. Returns the acknowledged state before and after the last append.
fn write_log(path: &Path) -> (Model, Model) {
    let mut rng = fastrand::Rng::with_seed(7);
    let (mut before, mut model) = (Model::default(), Model::default());
    for _ in 0..2 {
        let (mut log, _) = open(path).expect("an undamaged log");
        for _ in 0..60 {
            let mut next = model.clone();
            let batches: Vec<Batch> = (0..3)
                .map(|_| {
                    let batch = next.random_batch(ShardId(rng.u32(0..4)), &mut rng);
                    next.apply(&batch);
                    batch
                })
                .collect();
            log.append(&batches).expect("enough space");
            before = std::mem::replace(&mut model, next);
            log.maintain().expect("a healthy disk");
        }
    }
    let (mut log, _) = open(path).expect("an undamaged log");
    // Each of these frames takes more than half a segment.
    for index in 1..=3 {
        let batch = Batch { entries: vec![entry(index, 10_000)], ..Batch::new(ShardId(4)) };
        model.apply(&batch);
        log.append(&[batch]).expect("enough space");
    }
    // The last frame is an acknowledged append, not a relocation.
    let mut next = model.clone();
    let batch = next.random_batch(ShardId(0), &mut rng);
    next.apply(&batch);
    log.append(&[batch]).expect("enough space");
    before.clone_from(&model);
    (before, next)
}

fn copy(from: &Path, to: &Path) -> Vec<String> {
    fs::create_dir_all(to).expect("a directory");
    let mut names = Vec::new();
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let name = entry.file_name().into_string().expect("a plain name");
        fs::copy(entry.path(), to.join(&name)).expect("enough space");
        if name != "LOCK" {
            names.push(name);
        }
    }
    names.sort_unstable();
    names
}

#[test]
fn a_flipped_bit_is_located_or_harmless() {
    let directory = tempfile::tempdir().expect("a directory");
    let (before, after) = write_log(&directory.path().join("log"));
    let mut rng = fastrand::Rng::with_seed(11);
    let (mut refused, mut harmless, mut last_lost) = (0, 0, 0);
    for trial in 0..1000 {
        let copied = directory.path().join(format!("{trial}"));
        let names = copy(&directory.path().join("log"), &copied);
        let name = &names[rng.usize(0..names.len())];
        let mut bytes = fs::read(copied.join(name)).expect("a file");
        let at = rng.usize(0..bytes.len());
        bytes[at] ^= 1 << rng.u8(0..8);
        fs::write(copied.join(name), bytes).expect("enough space");
        match open(&copied) {
            Err(StorageError::Damaged { file, .. }) => {
                refused += 1;
                assert!(names.contains(&file), "{file} is not a file");
                assert!(name.ends_with(".wal"), "a flip in {name} is harmless");
            }
            Err(error) => panic!("byte {at} of {name}: {error}"),
            Ok((_, recovered)) => {
                let found = Model::of(recovered.shards);
                if found == after || (!recovered.notes.is_empty() && found.needed() == after.needed()) {
                    harmless += 1;
                } else {
                    assert_eq!(
                        found, before,
                        "byte {at} of {name}: more than the last frame is lost, or wrong"
                    );
                    last_lost += 1;
                }
            }
        }
        fs::remove_dir_all(&copied).expect("our own");
    }
    println!("{refused} refused, {harmless} harmless, {last_lost} lost the last frame only");
    assert!(refused > 200 && harmless > 100 && last_lost < 20, "{refused} {harmless} {last_lost}");
}

#[test]
fn a_missing_or_swapped_segment_is_detected() {
    let directory = tempfile::tempdir().expect("a directory");
    write_log(&directory.path().join("log"));
    let copied = |name: &str| {
        let path = directory.path().join(name);
        let names = copy(&directory.path().join("log"), &path);
        let segments: Vec<String> = names.into_iter().filter(|name| name.ends_with(".wal")).collect();
        assert!(segments.len() >= 3, "{segments:?}");
        (path, segments)
    };
    let (path, segments) = copied("middle");
    fs::remove_file(path.join(&segments[1])).expect("ours");
    assert!(matches!(open(&path), Err(StorageError::Damaged { file, .. }) if file == segments[1]));
    let (path, segments) = copied("first");
    fs::remove_file(path.join(&segments[0])).expect("ours");
    assert!(matches!(open(&path), Err(StorageError::Damaged { .. })));
    let (path, segments) = copied("exchanged");
    fs::copy(path.join(&segments[0]), path.join(&segments[1])).expect("ours");
    assert!(matches!(open(&path), Err(StorageError::Damaged { file, .. }) if file == segments[1]));
    let (path, segments) = copied("last");
    let last = &segments[segments.len() - 1];
    fs::remove_file(path.join(last)).expect("ours");
    assert!(matches!(open(&path), Err(StorageError::Damaged { file, .. }) if file == *last));
}

#[test]
fn a_segment_whose_note_a_crash_has_prevented_is_missed_once_it_has_a_write() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path();
    let append = |index, length| {
        let (mut log, _) = open(path).expect("an undamaged log");
        log.append(&[Batch { entries: vec![entry(index, length)], ..Batch::new(ShardId(1)) }])
            .expect("written");
    };
    append(1, 10_000);
    let (first, second) = (path.join("00000001.wal"), path.join("00000002.wal"));
    let without_note = fs::read(&first).expect("a file");
    append(2, 10_000);
    // The crash leaves the header and the first frame of the new segment.
    let mut begun = fs::read(&second).expect("a file");
    begun[1024..].fill(0);
    fs::write(&first, without_note).and_then(|()| fs::write(&second, begun)).expect("ours");
    append(2, 10);
    fs::remove_file(second).expect("ours");
    assert!(matches!(open(path), Err(StorageError::Damaged { file, .. }) if file == "00000002.wal"));
}

fn set_length(file: &Path, length: u64) {
    let file = fs::OpenOptions::new().write(true).open(file).expect("ours");
    file.set_len(length).expect("enough space");
}

#[test]
fn a_truncated_segment_is_refused_but_an_extended_one_is_not() {
    let directory = tempfile::tempdir().expect("a directory");
    let (_, acknowledged) = write_log(&directory.path().join("log"));
    let path = directory.path().join("copy");
    let segments = copy(&directory.path().join("log"), &path);
    for name in segments.iter().filter(|name| name.ends_with(".wal")) {
        let whole = fs::read(path.join(name)).expect("a file");
        for length in [0, 63, 64, 600, whole.len() / 2, whole.len() - 1] {
            set_length(&path.join(name), length as u64);
            let refused = open(&path).map(|_| ()).expect_err("bytes are missing");
            let is_named = matches!(&refused, StorageError::Damaged { file, offset, .. }
                if file == name && *offset == length as u64);
            assert!(is_named, "{name} cut to {length} bytes: {refused}");
            fs::write(path.join(name), &whole).expect("enough space");
        }
        set_length(&path.join(name), whole.len() as u64 + 5000);
    }
    let (_, recovered) = open(&path).expect("nothing is missing");
    assert_eq!(recovered.notes.len(), segments.iter().filter(|name| name.ends_with(".wal")).count());
    assert_eq!(Model::of(recovered.shards), acknowledged);
}

#[test]
fn the_log_of_another_node_or_a_newer_version_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    drop(open(directory.path()).expect("a new log"));
    let disk = Arc::new(RealDisk::open(directory.path()).expect("a free directory"));
    let other = Log::open(disk, LogOptions { node: NodeId(2), ..options() });
    let other = other.map(|_| ()).expect_err("it belongs to node 1").to_string();
    assert!(other.contains("belongs to node 1, but this is node 2"), "{other}");
    let path = directory.path().join("00000001.wal");
    let mut bytes = fs::read(&path).expect("a segment");
    bytes[8] = 2;
    let crc = crc32fast::hash(&bytes[..60]);
    bytes[60..64].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, bytes).expect("enough space");
    let newer = open(directory.path()).map(|_| ()).expect_err("the version is 2").to_string();
    assert!(newer.contains("has format version 2, but this program reads only up to 1"), "{newer}");
}

fn entry(index: u64, length: usize) -> Entry {
    Entry { index, term: 1, payload: Payload::Command(Bytes::from(vec![1; length])) }
}

fn compacted(shard: ShardId, index: u64) -> Batch {
    let last = LogPosition { index, term: 1 };
    let meta = SnapshotMeta { shard, last, membership: Membership::default() };
    let mark = SnapshotMark { meta, name: "s".to_owned(), digest: 0 };
    Batch { snapshot: Some(mark), compact_to: Some(last), ..Batch::new(shard) }
}

#[test]
fn disk_usage_is_bounded_while_an_idle_shard_keeps_its_log() {
    let (mut log, _) = Log::open(Arc::new(SimDisk::new(1)), options()).expect("a new log");
    let (busy, idle) = (ShardId(1), ShardId(2));
    log.append(&[Batch { entries: vec![entry(1, 50)], ..Batch::new(idle) }]).expect("enough space");
    let mut most = 0;
    for index in 1..=5000 {
        log.append(&[Batch { entries: vec![entry(index, 200)], ..Batch::new(busy) }]).expect("enough space");
        if index % 20 == 0 {
            log.append(&[compacted(busy, index - 10)]).expect("enough space");
        }
        log.maintain().expect("healthy");
        most = most.max(log.disk_bytes());
    }
    let options = options();
    let bound = (options.keep_segments + options.spares + 2) as u64 * options.segment_bytes;
    assert!(most <= bound, "{most} bytes on disk, expected at most {bound}");
    assert_eq!(log.reload(idle).expect("healthy").entries, [entry(1, 50)]);
    assert!(log.shards_pinning_segments().is_empty());
}

#[test]
fn a_log_that_is_compacted_regularly_reuses_its_files() {
    let (mut log, _) = Log::open(Arc::new(SimDisk::new(1)), options()).expect("a new log");
    let shard = ShardId(1);
    let mut sizes = Vec::new();
    for index in 1..=1000 {
        log.append(&[Batch { entries: vec![entry(index, 200)], ..Batch::new(shard) }]).expect("enough space");
        if index % 10 == 0 {
            log.append(&[compacted(shard, index - 5)]).expect("enough space");
        }
        log.maintain().expect("healthy");
        sizes.push(log.disk_bytes() / options().segment_bytes);
    }
    // The size would change with each file that is created or deleted.
    sizes.dedup();
    assert_eq!(sizes, [3, 4]);
}

#[test]
fn a_shard_that_never_compacts_is_reported_as_heavy() {
    let (mut log, _) = Log::open(Arc::new(SimDisk::new(1)), options()).expect("a new log");
    let shard = ShardId(5);
    for index in 1..=500 {
        log.append(&[Batch { entries: vec![entry(index, 200)], ..Batch::new(shard) }]).expect("enough space");
        log.maintain().expect("healthy");
    }
    assert_eq!(log.shards_pinning_segments(), [shard]);
    log.append(&[compacted(shard, 500)]).expect("enough space");
    log.maintain().expect("healthy");
    assert!(log.shards_pinning_segments().is_empty());
    assert_eq!(log.reload(shard).expect("healthy").last().index, 500);
}

/// Most entries of this log are live, so it is long although no shard keeps much more than the others.
#[test]
fn all_shards_with_long_logs_are_reported() {
    let (mut log, _) = Log::open(Arc::new(SimDisk::new(1)), options()).expect("a new log");
    let shards: Vec<ShardId> = (1..=4).map(ShardId).collect();
    for index in 1..=100 {
        let batch = |shard: &ShardId| Batch { entries: vec![entry(index, 900)], ..Batch::new(*shard) };
        log.append(&shards.iter().map(batch).collect::<Vec<_>>()).expect("enough space");
        log.maintain().expect("healthy");
    }
    let reported: BTreeSet<ShardId> = log.shards_pinning_segments().iter().copied().collect();
    assert_eq!(reported, shards.iter().copied().collect::<BTreeSet<_>>());
}

#[test]
fn an_idle_shard_does_not_keep_the_segments_of_a_long_log() {
    let (mut log, _) = Log::open(Arc::new(SimDisk::new(1)), options()).expect("a new log");
    let (busy, idle) = (ShardId(1), ShardId(2));
    log.append(&[Batch { entries: vec![entry(1, 50)], ..Batch::new(idle) }]).expect("enough space");
    for index in 1..=200 {
        log.append(&[Batch { entries: vec![entry(index, 900)], ..Batch::new(busy) }]).expect("enough space");
        log.maintain().expect("healthy");
    }
    let before = log.disk_bytes();
    log.append(&[compacted(busy, 50)]).expect("enough space");
    log.maintain().expect("healthy");
    let released = before - log.disk_bytes();
    assert!(released >= 2 * options().segment_bytes, "{released} of {before} bytes");
    assert_eq!(log.reload(idle).expect("healthy").entries, [entry(1, 50)]);
}

#[test]
fn a_log_that_has_filled_its_disk_opens_again() {
    let disk = Arc::new(SimDisk::new(1));
    let mut indexes = BTreeMap::from([(ShardId(1), 0)]);
    let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("a new log");
    log.maintain().expect("healthy");
    disk.limit_space(0);
    let refused = loop {
        let index = indexes[&ShardId(1)] + 1;
        match log.append(&[Batch { entries: vec![entry(index, 900)], ..Batch::new(ShardId(1)) }]) {
            Ok(()) => indexes.insert(ShardId(1), index),
            Err(error) => break error,
        };
        log.maintain().expect("a full disk is not fatal");
    };
    assert!(!refused.is_fatal(), "{refused}");
    drop(log);
    disk.power_loss();
    disk.limit_space(0);
    let (_, recovered) = Log::open(disk, options()).expect("this needs no space");
    assert_eq!(recovered.shards[&ShardId(1)].last().index, indexes[&ShardId(1)]);
}

/// Every start of a node writes at least a term and an entry.
#[test]
fn a_full_disk_allows_any_number_of_restarts() {
    const SHARD: ShardId = ShardId(1);
    let disk = Arc::new(SimDisk::new(1));
    let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("a new log");
    log.append(&[Batch { entries: vec![entry(1, 300)], ..Batch::new(SHARD) }]).expect("enough space");
    log.maintain().expect("healthy");
    for term in 1..=500 {
        drop(log);
        if term % 2 == 0 {
            disk.power_loss()
        } else {
            disk.process_crash()
        }
        disk.limit_space(0);
        let recovered;
        (log, recovered) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("this needs no space");
        let shard = &recovered.shards[&SHARD];
        assert_eq!((shard.hard_state.term, shard.entries[0].clone()), (term - 1, entry(1, 300)));
        let hard_state = Some(HardState { term, vote: Some(NodeId(1)) });
        log.append(&[Batch { hard_state, ..Batch::new(SHARD) }])
            .expect("there is room in the existing files");
        log.append(&[Batch { entries: vec![entry(2, 10)], ..Batch::new(SHARD) }]).expect("as above");
        log.maintain().expect("a full disk is not fatal");
    }
    disk.limit_space(u64::MAX);
    for index in 3..100 {
        log.append(&[Batch { entries: vec![entry(index, 900)], ..Batch::new(SHARD) }]).expect("enough space");
        log.maintain().expect("healthy");
    }
}

/// A new segment must be filled with zeros first. A node that needed one at every start could not vote for seconds.
#[test]
fn the_first_write_after_a_start_continues_the_last_segment() {
    const SHARD: ShardId = ShardId(1);
    let disk = Arc::new(SimDisk::new(1));
    for term in 1..=10 {
        let (mut log, recovered) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("healthy");
        let last_term = recovered.shards.get(&SHARD).map_or(0, |shard| shard.hard_state.term);
        assert_eq!(last_term, term - 1);
        let hard_state = Some(HardState { term, vote: None });
        log.append(&[Batch { hard_state, ..Batch::new(SHARD) }]).expect("enough space");
        assert_eq!(disk.files(), [("00000001.wal".to_owned(), options().segment_bytes)]);
        drop(log);
        disk.power_loss();
    }
}

#[test]
fn a_spare_that_is_too_short_is_replaced() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("a new log");
    log.maintain().expect("healthy");
    drop(log);
    let spares = disk.files().into_iter().map(|(name, _)| name).filter(|name| name.ends_with(".free"));
    let spares: Vec<String> = spares.collect();
    // Simulate a crash while the first spare was being filled.
    disk.truncate(&spares[0], 512).expect("a file");
    disk.limit_space(0);
    let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("the other is whole");
    disk.limit_space(u64::MAX);
    log.maintain().expect("healthy");
    let least = disk.files().into_iter().map(|(_, bytes)| bytes).min();
    assert_eq!(least, Some(options().segment_bytes), "{:?}", disk.files());
}

#[test]
fn segments_shorter_than_configured_are_not_reused() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("a new log");
    log.maintain().expect("healthy");
    drop(log);
    let longer = LogOptions { segment_bytes: 2 * options().segment_bytes, ..options() };
    let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, longer.clone()).expect("enough space");
    let shard = ShardId(1);
    for index in 1..=20 {
        log.append(&[Batch { entries: vec![entry(index, 900)], ..Batch::new(shard) }]).expect("enough space");
    }
    log.append(&[compacted(shard, 20)]).expect("enough space");
    log.maintain().expect("healthy");
    let least = disk.files().into_iter().map(|(_, bytes)| bytes).min();
    assert_eq!(least, Some(longer.segment_bytes), "{:?}", disk.files());
}

#[test]
fn a_missing_log_is_distinguished_from_a_new_one() {
    let disk = || Arc::new(SimDisk::new(1));
    let must_exist = LogOptions { must_exist: true, ..options() };
    let missing = Log::open(disk(), must_exist.clone()).map(|_| ()).expect_err("the directory is empty");
    assert!(missing.to_string().contains("the log is missing"), "{missing}");
    let disk = disk();
    Log::open(Arc::clone(&disk) as Arc<_>, options()).expect("a new log");
    Log::open(disk, must_exist).expect("it is there");
}

#[test]
fn entries_that_a_snapshot_covers_can_stay_unread() {
    const SHARD: ShardId = ShardId(1);
    let at = |index| LogPosition { index, term: index.div_ceil(40) };
    let entries: Vec<Entry> =
        (1..=100).map(|index| Entry { term: at(index).term, ..entry(index, 3000) }).collect();
    let open = |snapshot: LogPosition| {
        let disk = Arc::new(SimDisk::new(1));
        let (mut log, _) = Log::open(disk.clone(), options()).expect("an empty disk");
        let meta = SnapshotMeta { shard: SHARD, last: snapshot, membership: Membership::default() };
        let snapshot = Some(SnapshotMark { meta, name: "s".to_owned(), digest: 0 });
        let batch =
            Batch { entries: entries.clone(), snapshot, compact_to: Some(at(10)), ..Batch::new(SHARD) };
        log.append(&[batch]).expect("enough space");
        drop(log);
        let (log, mut recovered) =
            Log::open_with(disk, options(), Load::AfterSnapshot).expect("an undamaged log");
        let shard = recovered.shards.remove(&SHARD).expect("it was written");
        assert_eq!(log.reload(SHARD).expect("an undamaged log"), shard);
        shard
    };
    for last in [11, 40, 41, 99, 100] {
        let shard = open(at(last));
        assert_eq!((shard.unread.base, shard.compacted, shard.last()), (at(10), at(last), at(100)));
        assert_eq!(shard.entries, entries[last as usize..]);
        let mut before = 10;
        for (end, bytes) in shard.unread.runs {
            let run = &entries[before..end.index as usize];
            assert!(run.iter().all(|entry| entry.term == end.term), "{end}");
            assert_eq!(bytes, run.iter().map(Entry::cost).sum::<usize>());
            before = end.index as usize;
        }
        assert_eq!(before as u64, last);
    }
    // The replica must see for itself that its log does not lead to a snapshot.
    for snapshot in [at(10), at(101), LogPosition { index: 50, term: 9 }] {
        let shard = open(snapshot);
        assert_eq!((shard.unread.runs, shard.compacted), (Vec::new(), at(10)));
        assert_eq!(shard.entries, entries[10..]);
    }
}

#[test]
fn a_log_that_grows_and_shrinks_by_a_few_segments_reuses_its_files() {
    const SHARD: ShardId = ShardId(1);
    let disk = Arc::new(SimDisk::new(1));
    let (mut log, _) = Log::open(disk.clone(), options()).expect("an empty disk");
    let mut files = Vec::new();
    for index in 1..=200 {
        let mut batch = Batch { entries: vec![entry(index, 2000)], ..Batch::new(SHARD) };
        // Three segments are released at once.
        if index % 18 == 0 {
            let last = batch.entries[0].position();
            let meta = SnapshotMeta { shard: SHARD, last, membership: Membership::default() };
            batch.snapshot = Some(SnapshotMark { meta, name: "s".to_owned(), digest: 0 });
            batch.compact_to = Some(last);
        }
        log.append(&[batch]).expect("enough space");
        log.maintain().expect("a healthy disk");
        files.push(disk.list().expect("a healthy disk").len());
    }
    assert!(files.is_sorted() && files.last() <= Some(&7), "{files:?}");
}
