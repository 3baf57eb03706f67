//! Random damage to sealed logs and to open ones.

use std::sync::Arc;

use quorate_logic::ids::{LogPosition, NodeId, ShardId};
use quorate_logic::raft::entry::{Incarnation, SnapshotMeta};
use quorate_storage::{Batch, Disk, Log, LogOptions, ScrubCursor, SimDisk, SnapshotMark, StorageError};

use crate::model::Model;

const BLOCK: u64 = 512;

struct World {
    rng: fastrand::Rng,
    disk: Arc<SimDisk>,
    log: Log,
    model: Model,
}

fn options() -> LogOptions {
    LogOptions { segment_bytes: 16 << 10, block: 512, relocate_bytes: 2000, ..LogOptions::new(NodeId(1)) }
}

impl World {
    fn new(seed: u64) -> World {
        let disk = Arc::new(SimDisk::new(seed));
        let (log, _) = Log::open(disk.clone(), options()).expect("an empty disk");
        let mut world = World { rng: fastrand::Rng::with_seed(seed), disk, log, model: Model::default() };
        world.write_some(80);
        world
    }

    fn append(&mut self, batch: Batch) {
        self.model.apply(&batch);
        self.log.append(&[batch]).and_then(|()| self.log.maintain()).expect("enough space");
    }

    fn write_some(&mut self, most: u32) {
        for _ in 0..self.rng.u32(1..most) {
            let batch = self.model.random_batch(ShardId(self.rng.u32(0..3)), &mut self.rng);
            self.append(batch);
        }
    }

    fn take_snapshots(&mut self, compacts: bool) {
        for (shard, state) in self.model.0.clone() {
            let meta = SnapshotMeta { shard, last: state.last(), membership: Default::default() };
            let snapshot = Some(SnapshotMark { meta, name: "s".to_owned(), digest: 0 });
            self.append(Batch { snapshot, compact_to: compacts.then(|| state.last()), ..Batch::new(shard) });
        }
    }

    /// Returns the file and the offset of all frames, and the kind of their first record.
    fn frames(&self) -> Vec<(String, u64, u8)> {
        let mut frames = Vec::new();
        for (name, length) in self.disk.files().into_iter().filter(|(name, _)| name.ends_with(".wal")) {
            let mut bytes = vec![0; (length - BLOCK) as usize];
            self.disk.read(&name, 0, &mut bytes).expect("a segment");
            let blocks = (0..).zip(bytes.chunks(BLOCK as usize));
            let salted = blocks.filter(|(_, block)| block[16..24] == bytes[48..56]);
            frames.extend(salted.map(|(number, block)| (name.clone(), number * BLOCK, block[24])));
        }
        frames
    }

    /// Opens the log after a power loss, and compares it with the model. Returns the notes.
    fn reopen(&mut self, seed: u64) -> Result<Vec<String>, StorageError> {
        self.disk.power_loss();
        let (log, recovered) = Log::open(self.disk.clone(), options())?;
        self.log = log;
        let found = Model::of(recovered.shards);
        assert!(found.needed() == self.model.needed(), "seed {seed}: {:?}", recovered.notes);
        self.model = found;
        Ok(recovered.notes)
    }

    fn repair(&mut self, seed: u64) {
        let mut cursor = Some(ScrubCursor::default());
        while let Some(next) = cursor {
            cursor = self.log.scrub(next).expect("damage is no error");
        }
        assert!(self.log.inspect().expect("a directory").found > 0, "seed {seed}");
        self.write_some(5);
        if self.log.inspect().expect("a directory").damage.is_some() {
            self.take_snapshots(true);
        }
        assert_eq!(self.log.inspect().expect("a directory").damage, None, "seed {seed}");
        assert_eq!(self.reopen(seed), Ok(Vec::new()), "seed {seed}");
    }
}

#[test]
fn a_sealed_log_loses_nothing_in_silence() {
    let mut harmless = 0;
    for seed in 0..2000 {
        let mut world = World::new(seed);
        world.log.seal().expect("a healthy disk");
        let frames = world.frames();
        for _ in 0..world.rng.u8(1..3) {
            let from = if seed % 4 == 0 { frames.len() - 1 } else { 0 };
            let (name, offset, _) = &frames[world.rng.usize(from..frames.len())];
            world.disk.write_durable(name, *offset, &[0; BLOCK as usize]).expect("a segment");
        }
        match world.reopen(seed) {
            Ok(notes) => assert!(!notes.is_empty(), "seed {seed}"),
            Err(StorageError::Damaged { .. }) => continue,
            Err(error) => panic!("seed {seed}: {error}"),
        }
        harmless += 1;
        world.write_some(5);
        world.reopen(seed).unwrap_or_else(|error| panic!("seed {seed} has opened before: {error}"));
        if world.log.inspect().expect("a directory").damage.is_some() {
            world.repair(seed);
        }
    }
    assert!((200..1800).contains(&harmless), "{harmless}");
}

#[test]
fn damage_to_entries_that_snapshots_cover_is_harmless_even_after_a_crash() {
    const ENTRIES: u8 = 1;
    for seed in 0..500 {
        let mut world = World::new(seed);
        let covered = world.frames();
        world.take_snapshots(false);
        world.write_some(10);
        let mut frames = world.frames();
        frames.retain(|frame| frame.2 == ENTRIES && covered.contains(frame));
        let Some((name, offset, _)) = world.rng.choice(frames) else { continue };
        world.disk.flip_bit(&name, offset + 30, 0);
        world.reopen(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        world.log.maintain().expect("a healthy disk");
        assert!(world.disk.size(&name).is_ok(), "the entries stay until the snapshots are loaded");
        world.repair(seed);
    }
}

#[test]
fn an_open_log_replaces_damaged_and_missing_segments() {
    for seed in 0..600 {
        let mut world = World::new(seed);
        let frames = world.frames();
        let (name, offset, _) = world.rng.choice(frames).expect("a frame");
        let disk = &world.disk;
        match seed % 6 {
            0 => disk.flip_bit(&name, offset + world.rng.u64(0..28), 3),
            1 => disk.flip_bit(&name, world.rng.u64(0..64), 3),
            2 => disk.flip_bit(&name, disk.size(&name).expect("a segment") - BLOCK, 3),
            3 => disk.truncate(&name, offset).expect("a segment"),
            4 => disk.remove(&name).expect("a segment"),
            _ => disk.format(),
        }
        world.repair(seed);
    }
}

fn segments(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    let read = |(name, length): (String, u64)| {
        let mut bytes = vec![0; length as usize];
        disk.read(&name, 0, &mut bytes).expect("a segment");
        (name, bytes)
    };
    disk.files().into_iter().filter(|(name, _)| name.ends_with(".wal")).map(read).collect()
}

/// Adds those of the files that the disk lacks.
fn add_missing(disk: &SimDisk, files: Vec<(String, Vec<u8>)>) {
    let present = disk.list().expect("readable");
    for (name, bytes) in files.into_iter().filter(|(name, _)| !present.contains(name)) {
        disk.create(&name).and_then(|()| disk.write_durable(&name, 0, &bytes)).expect("enough space");
    }
    disk.sync_dir().expect("it works");
}

/// As after two passes of `rsync` without `--delete`.
#[test]
fn segments_of_an_earlier_copy_are_no_damage() {
    let is_leftover = |note: &String| note.contains("earlier copy");
    let mut gaps = 0;
    for seed in 0..200 {
        let mut world = World::new(seed);
        let first_pass = segments(&world.disk);
        world.write_some(80);
        world.take_snapshots(true);
        world.write_some(20);
        world.log.seal().expect("enough space");
        add_missing(&world.disk, first_pass);
        let notes = world.reopen(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        gaps += u32::from(notes.iter().any(is_leftover));
        world.write_some(3);
        world.log.seal().expect("enough space");
        world.disk.sync_dir().expect("it works");
        assert!(!world.reopen(seed).expect("it opens again").iter().any(is_leftover), "seed {seed}");
    }
    assert!(gaps > 50, "only {gaps} logs had a gap");
}

/// The numbers start again after a heal, so the old copy has the higher ones.
#[test]
fn segments_of_an_earlier_log_do_not_replace_the_present_one() {
    let mut old = World::new(1);
    for _ in 0..10 {
        old.write_some(80);
        old.take_snapshots(true);
    }
    let disk = Arc::new(SimDisk::new(2));
    let (mut log, _) = Log::open(disk.clone(), options()).expect("an empty disk");
    let incarnation =
        Some(Incarnation { birth: LogPosition { index: 1 << 40, term: 1 << 40 }, removed: false });
    log.append(&[Batch { incarnation, ..Batch::new(ShardId(1)) }]).expect("enough space");
    drop(log);
    add_missing(&disk, segments(&old.disk));
    assert!(matches!(Log::open(disk, options()), Err(StorageError::Damaged { .. })));
}
