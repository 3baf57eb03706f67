//! Opening a log: reading the segments, and distinguishing a torn last write from damage.
//!
//! A frame is written only after the previous one is durable. So only the last frame can be incomplete after a crash;
//! it was never acknowledged, and is dropped. Durable data is lost if a valid frame follows an invalid one, if the
//! next segment or a seal shows that more frames existed, or if a file is shorter than before. In these cases the log
//! refuses to open, unless `holes` finds the loss harmless.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::batch::{Load, Recovered};
use super::collect::ROUNDS;
use super::disk::Disk;
use super::error::{REPLACE_NODE, StorageError};
use super::frame::{self, FRAME_HEADER, FrameHeader, SegmentHeader};
use super::holes::Holes;
use super::log::{Log, LogOptions, Reserve};
use super::record::{Change, EntrySpan, Reader, Record};
use super::seal::Seal;
use super::segment::{Spares, discard, segment_id, segment_name, spare_number};
use super::shard::ShardLog;
use quorate_logic::ids::{LogPosition, ShardId};

/// State while the segments are read in order.
struct Replay {
    /// The log up to the end of the last segment read.
    log: Log,
    /// Whether the last segment read notes that another one follows.
    is_followed: bool,
    notes: Vec<String>,
    holes: Holes,
}

/// A segment read into memory.
struct Image {
    id: u32,
    name: String,
    bytes: Vec<u8>,
}

/// Implements [`Log::open_with`].
pub(super) fn open(
    disk: Arc<dyn Disk>,
    options: LogOptions,
    entries: Load,
) -> Result<(Log, Recovered), StorageError> {
    // The last process may have ended between a rename and its sync. Nothing may build on a name that a power failure
    // could still undo.
    if !mutant!(NamesUnsyncedAtOpen) {
        disk.sync_dir().map_err(|error| StorageError::failed("sync", "the log directory", &error))?;
    }
    let (mut ids, spares) = inventory(&*disk, &options)?;
    if ids.is_empty() && options.must_exist {
        return Err(StorageError::Unusable(format!(
            "the log is missing: the directory `log` in the data directory contains no segment, but this node has \
             stored votes and entries there. Starting without them would be unsafe. Restore the files; if they are \
             lost, {REPLACE_NODE}"
        )));
    }
    // A copy in two passes leaves segments that the log has released meanwhile, with a gap after them.
    let first = ids.windows(2).rposition(|pair| pair[1] != pair[0] + 1).map_or(0, |gap| gap + 1);
    let leftovers: Vec<u32> = ids.drain(..first).collect();
    let opened = replay_all(Replay::new(disk, options, entries, spares), ids);
    let Some(&before_gap) = leftovers.last() else { return opened };
    match opened {
        Ok((mut log, mut recovered)) if leftovers.iter().all(|id| precedes(*id, &log)) => {
            let note =
                |id: &u32| format!("{} is left from an earlier copy, and is not needed", segment_name(*id));
            recovered.notes.extend(leftovers.iter().map(note));
            log.leftovers = leftovers;
            Ok((log, recovered))
        }
        Ok(_) | Err(StorageError::Damaged { .. }) => Err(missing_behind(before_gap)),
        Err(error) => Err(error),
    }
}

/// Whether a segment shows an earlier state of the same replicas. Its number does not prove that, because the numbers
/// start again after a heal.
fn precedes(id: u32, log: &Log) -> bool {
    let mut replay = Replay::new(log.disk.clone(), log.options.clone(), log.load, Spares::default());
    let is_readable =
        load(&*log.disk, id, Vec::new()).and_then(|mut image| replay.segment(&mut image)).is_ok();
    let progress = |shard: &ShardLog| {
        let birth = shard.meta.incarnation.birth;
        (
            birth.term,
            birth.index,
            shard.meta.incarnation.removed,
            shard.meta.hard_state.term,
            shard.meta.compacted.index,
        )
    };
    let is_earlier = |(id, old)| log.shards.get(id).is_some_and(|new| progress(old) <= progress(new));
    is_readable && !replay.log.shards.is_empty() && replay.log.shards.iter().all(is_earlier)
}

/// Replays consecutive segments, and checks that they are a complete log.
fn replay_all(mut replay: Replay, ids: Vec<u32>) -> Result<(Log, Recovered), StorageError> {
    replay.log.is_reopened = !ids.is_empty();
    // New memory for each segment would take longer to touch than the segment takes to check.
    let mut buffer = Vec::new();
    for id in ids {
        let mut image = load(&*replay.log.disk, id, buffer)?;
        // Later errors may only be consequences of a hole.
        replay.segment(&mut image).map_err(|error| replay.holes.first().cloned().unwrap_or(error))?;
        buffer = image.bytes;
    }
    drop(buffer);
    let Replay { mut log, is_followed, mut notes, holes } = replay;
    match log.segments.back() {
        None => log.start_segment(0, Reserve::Use)?,
        Some(last) if is_followed => return Err(missing_behind(last.id)),
        Some(last) => {
            match holes.first() {
                None => check_complete(&log)?,
                Some(error) if !holes.bridge(&mut log.shards) => return Err(error.clone()),
                Some(_) => log.held_until = last.id + 1,
            }
            let harmless =
                "this is harmless if the snapshots are intact: terms, votes and later entries are complete";
            notes.extend(holes.damage.values().map(|error| format!("{}; {harmless}", error.finding())));
            log.damage_found = holes.damage.len() as u64;
            log.damage = holes.damage;
            log.check_free_space()?;
        }
    }
    let shards = log.read_shards(log.shards.keys().copied(), log.load)?;
    Ok((log, Recovered { shards, notes }))
}

/// Returns the numbers of the segments in ascending order, and the spares.
fn inventory(disk: &dyn Disk, options: &LogOptions) -> Result<(Vec<u32>, Spares), StorageError> {
    let mut ids = Vec::new();
    let mut spares = Spares::default();
    for name in disk.list().map_err(|error| StorageError::failed("list", "the log directory", &error))? {
        if let Some(id) = segment_id(&name) {
            ids.push(id);
        } else if let Some(number) = spare_number(&name) {
            let bytes = disk.size(&name).map_err(|error| StorageError::failed("stat", &name, &error))?;
            // A shorter file was not completely written, or predates a larger segment size. It cannot serve as a
            // reserve for a full disk, and its space may be needed before the first append.
            if bytes < options.segment_bytes {
                discard(disk, &name)?;
            } else {
                // Appends rely on the length of the file, which may not be durable yet. A sync would not be enough:
                // after one that failed in an earlier process, the kernel has nothing left to write.
                let end = vec![0; options.block as usize];
                disk.write_durable(&name, bytes - end.len() as u64, &end)
                    .map_err(|error| StorageError::failed("write", &name, &error))?;
                spares.found(number, bytes);
            }
        }
    }
    Ok((ids, spares))
}

fn missing_behind(id: u32) -> StorageError {
    StorageError::damaged(
        &segment_name(id + 1),
        0,
        format!("the file is missing, but it was created after {}", segment_name(id)),
    )
}

/// Reads a segment from the device rather than from the page cache.
fn load(disk: &dyn Disk, id: u32, mut bytes: Vec<u8>) -> Result<Image, StorageError> {
    let name = segment_name(id);
    let failed = |call, error| StorageError::failed(call, &name, &error);
    // The last process may have written a frame without syncing it. Whatever is recovered counts as durable.
    if !mutant!(FilesUnsyncedAtOpen) {
        disk.sync(&name).map_err(|error| failed("sync", error))?;
    }
    // After a failed sync, the cache can hold pages that look clean and are not on the device.
    if !mutant!(StalePagesAtOpen) {
        disk.evict(&name).map_err(|error| failed("evict", error))?;
    }
    let length = disk.size(&name).map_err(|error| failed("stat", error))?;
    if length > u64::from(u32::MAX) {
        return Err(StorageError::damaged(&name, 0, format!("{length} bytes, expected less than 4 GiB")));
    }
    bytes.resize(usize::try_from(length).expect("checked to be below 4 GiB"), 0);
    disk.read(&name, 0, &mut bytes).map_err(|error| StorageError::of_read(&name, 0, &error))?;
    Ok(Image { id, name, bytes })
}

impl Replay {
    fn new(disk: Arc<dyn Disk>, options: LogOptions, entries: Load, spares: Spares) -> Replay {
        let log = Log {
            disk,
            options,
            load: entries,
            shards: BTreeMap::new(),
            segments: VecDeque::new(),
            active: String::new(),
            offset: 0,
            is_reopened: false,
            without_note: Vec::new(),
            seq: 1,
            spares,
            buffer: Vec::new(),
            pinning: Vec::new(),
            rounds: ROUNDS,
            considered: Vec::new(),
            stopped: false,
            sealed: None,
            is_seal_due: false,
            damage: BTreeMap::new(),
            damage_found: 0,
            stranded: BTreeMap::new(),
            held_until: 0,
            leftovers: Vec::new(),
        };
        Replay { log, is_followed: false, notes: Vec::new(), holes: Holes::default() }
    }

    /// Replays a segment.
    fn segment(&mut self, image: &mut Image) -> Result<(), StorageError> {
        if !self.log.segments.is_empty() && !self.is_followed {
            self.log.without_note.push(image.id - 1);
        }
        let header = self.header(image)?;
        self.check_length(image, &header)?;
        let last_block = image.bytes.split_off(header.end() as usize);
        self.is_followed = frame::open(&last_block, header.salt).is_some();
        let seal = if mutant!(RotPassesForTornWrite) { None } else { Seal::decode(&last_block, header.salt) };
        let mut offset = header.block as usize;
        let mut seq = header.first_seq;
        let damaged = |offset: usize, found: String| StorageError::damaged(&image.name, offset as u64, found);
        // Data from earlier uses of the file have another salt.
        for (start, found, payload) in frame::scan(&image.bytes, header.salt, header.block) {
            // A valid frame is written only after all earlier ones are durable, so a gap before it is damage, not a
            // torn write. If frames are merely missing, `holes` decides later whether they are needed.
            if start != offset || (found != seq && !mutant!(FramesFitAnywhere)) {
                let error = damaged(
                    offset,
                    format!("frame {seq} is damaged, but frame {found} follows at byte {start}"),
                );
                if start == offset || found <= seq {
                    return Err(error);
                }
                self.holes.add(image.id, offset as u64, error);
            }
            if let Some(seal) = seal.filter(|seal| seal.seq == found) {
                self.holes.compare(seal, &self.log.shards);
            }
            let at = u32::try_from(start + FRAME_HEADER).expect("a segment is shorter than 4 GiB");
            self.payload(image, at, payload, found == header.first_seq)?;
            seq = found + 1;
            offset = start + frame::padded(FRAME_HEADER + payload.len(), header.block);
        }
        if seq == header.first_seq {
            let found =
                "the first frame of the segment is damaged, but it was durable before the file was renamed";
            return Err(damaged(offset, found.to_owned()));
        }
        // No frame follows the last one to show that it was durable. Only a seal tells its loss from a torn write.
        if let Some(seal) = seal.filter(|seal| seal.seq >= seq) {
            if seal.seq > seq {
                let found =
                    format!("frame {seq} is damaged, but the log was sealed after frame {}", seal.seq - 1);
                self.holes.add(image.id, offset as u64, damaged(offset, found));
                seq = seal.seq;
            }
            self.holes.compare(seal, &self.log.shards);
        }
        self.note_torn_write(image, &header, offset, seq);
        self.log.sealed = seal.map(|seal| seal.seq);
        assert!(offset as u64 <= header.end(), "the frames of a segment must end before its last block");
        assert!(
            self.log.segments.back().is_none_or(|last| last.id + 1 == header.id),
            "segments must be replayed in order, without gaps"
        );
        self.log.segments.push_back(header);
        self.log.active.clone_from(&image.name);
        self.log.offset = offset as u64;
        self.log.seq = seq;
        Ok(())
    }

    /// Checks that the file is at least as long as when it became a segment. Ignores data that were appended to it by
    /// another program.
    fn check_length(&mut self, image: &mut Image, header: &SegmentHeader) -> Result<(), StorageError> {
        let found = image.bytes.len() as u64;
        let written = header.bytes;
        if found < written {
            let found = format!(
                "the file ends here, but it was {written} bytes long: acknowledged writes may be lost"
            );
            return Err(StorageError::damaged(&image.name, image.bytes.len() as u64, found));
        }
        if found > written {
            self.notes.push(format!(
                "{} has {found} bytes, but this node wrote only {written}; the rest is ignored",
                image.name
            ));
            image.bytes.truncate(written as usize);
        }
        Ok(())
    }

    /// Reads and checks a segment header.
    fn header(&mut self, image: &Image) -> Result<SegmentHeader, StorageError> {
        let name = &image.name;
        let header = SegmentHeader::decode(name, &image.bytes)?;
        if header.node != self.log.options.node {
            let found = header.node.0;
            let expected = self.log.options.node.0;
            return Err(StorageError::Unusable(format!(
                "{name} belongs to node {found}, but this is node {expected}. Check the node id and the data directory"
            )));
        }
        if header.id != image.id {
            let found = format!("the header belongs to {}", segment_name(header.id));
            return Err(StorageError::damaged(name, 0, found));
        }
        let seq = self.log.seq;
        let first = header.first_seq;
        if !self.log.segments.is_empty() && seq != first && !mutant!(FramesFitAnywhere) {
            let before = segment_name(image.id - 1);
            let found = format!("the segment ends before frame {seq}, but {name} begins with frame {first}");
            let error = StorageError::damaged(&before, self.log.offset, found);
            if first < seq {
                return Err(error);
            }
            self.holes.add(image.id - 1, self.log.offset, error);
        }
        Ok(header)
    }

    /// Reports a torn write after the last valid frame.
    fn note_torn_write(&mut self, image: &Image, header: &SegmentHeader, end: usize, seq: u64) {
        let torn = image.bytes.get(end..).and_then(FrameHeader::read);
        let is_torn = torn.is_some_and(|torn| torn.length > 0 && (torn.seq, torn.salt) == (seq, header.salt));
        // If another segment follows, an earlier start has already reported the torn write.
        if is_torn && !self.is_followed {
            self.notes.push(format!(
                "{} at byte {end}: dropped a torn last write (frame {seq}), which was never acknowledged",
                image.name
            ));
        }
    }

    /// Replays the records of a frame whose payload begins at byte `at` of the segment.
    fn payload(&mut self, image: &Image, at: u32, payload: &[u8], first: bool) -> Result<(), StorageError> {
        let bad = |reason: &str| {
            StorageError::damaged(&image.name, at.into(), format!("a valid frame contains {reason}"))
        };
        let frame = at - FRAME_HEADER as u32;
        let mut reader = Reader::new(payload);
        let mut announced = None;
        let mut described = 0;
        while let Some((shard, record)) = reader.record().map_err(bad)? {
            match record {
                // In this record, the shard ID is a number of shards.
                Record::Begin if first && announced.is_none() => announced = Some(shard.0),
                Record::Meta(meta) if announced.is_some() && self.holes.first().is_some() => {
                    described += 1;
                    self.log.shards.entry(shard).or_default().correct(meta);
                }
                Record::Meta(meta) if announced.is_some() => {
                    described += 1;
                    // The first segment supplies the state. Each later one must repeat what the replay has arrived at.
                    let known = match self.log.shards.get(&shard) {
                        Some(shard) => shard.meta == meta,
                        None => self.log.segments.is_empty(),
                    };
                    if !known {
                        return Err(bad(&format!(
                            "a state of {shard} that contradicts the previous segments"
                        )));
                    }
                    self.log.shards.entry(shard).or_insert_with(|| ShardLog::new(meta));
                }
                record if !first => self.record(image, frame, shard, record).map_err(|why| bad(&why))?,
                _ => return Err(bad("an unexpected record at the start of a segment")),
            }
        }
        if first && (announced != Some(described) || self.log.shards.len() != described as usize) {
            return Err(bad("the state of only some of the shards"));
        }
        if first {
            self.holes.note_states();
        }
        Ok(())
    }

    /// Replays a record of the frame at this offset of the segment.
    fn record(&mut self, image: &Image, frame: u32, shard: ShardId, record: Record) -> Result<(), String> {
        let shard = self.log.shards.entry(shard).or_default();
        if self.holes.first().is_some() {
            match &record {
                Record::Change(Change::Snapshot(mark)) => shard.skip_to(mark.meta.last),
                Record::Change(Change::Compact { to, .. }) => shard.skip_to(*to),
                // The term does not matter, because the entries follow at once.
                Record::Entries { first, .. } if *first > shard.meta.last.index + 1 => {
                    shard.skip_to(LogPosition { index: first - 1, term: 0 });
                }
                _ => {}
            }
        }
        match record {
            Record::Change(change) => {
                if let Change::Compact { to, keep_tail: true } = change {
                    shard.can_compact(to)?;
                }
                shard.apply(change);
            }
            Record::Entries { first, spans } => {
                shard.accepts(first)?;
                if mutant!(DemandsTheBeginning) && shard.first > shard.meta.compacted.index + 1 {
                    return Err("entries after a gap".to_owned());
                }
                shard.cut(first);
                for span in spans {
                    shard.push(image.id, frame, EntrySpan { at: FRAME_HEADER as u32 + span.at, ..span });
                }
            }
            Record::Begin | Record::Meta(_) => {
                return Err("a record that belongs at the start of a segment".to_owned());
            }
        }
        Ok(())
    }
}

/// Checks that no shard lacks entries.
fn check_complete(log: &Log) -> Result<(), StorageError> {
    let Some((id, shard)) = log.shards.iter().find(|(_, shard)| shard.has_gap()) else { return Ok(()) };
    let from = shard.meta.compacted.index + 1;
    let to = shard.meta.last.index;
    let found = format!("no segment contains entries {from} to {to} of {id}");
    Err(StorageError::damaged(&segment_name(log.segments[0].id), 0, found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::salt;
    use crate::{Batch, SimDisk};
    use quorate_logic::ids::{LogPosition, NodeId};
    use quorate_logic::raft::entry::{Entry, Payload, SnapshotMark, SnapshotMeta};
    use quorate_logic::raft::membership::Membership;

    const SHARD: ShardId = ShardId(1);
    const BLOCK: u32 = 512;

    fn put(index: u64, value: Vec<u8>) -> Batch {
        let entry = Entry { index, term: 1, payload: Payload::Command(value.into()) };
        Batch { entries: vec![entry], ..Batch::new(SHARD) }
    }

    /// Returns a value that contains a frame with this salt in each block of the file that it is written to.
    fn value_of_frames(salt: u64) -> Vec<u8> {
        // The value follows the headers of the frame, the record and the entry.
        let mut value = vec![0; BLOCK as usize - FRAME_HEADER - 17 - 13];
        for _ in 0..20 {
            let start = value.len();
            value.extend_from_slice(&[0; FRAME_HEADER]);
            value.extend_from_slice(b"attack");
            frame::seal(&mut value, start, salt, 9, BLOCK);
        }
        value
    }

    /// Opens a log whose newest segment is in a recycled file that contained a client's value.
    fn open_after(value: Vec<u8>, seed: u64) -> Result<(Log, Recovered), StorageError> {
        let disk = Arc::new(SimDisk::new(1));
        let options =
            LogOptions { segment_bytes: 16 << 10, block: BLOCK, seed, ..LogOptions::new(NodeId(1)) };
        let (mut log, _) = Log::open(Arc::clone(&disk) as Arc<_>, options.clone())?;
        log.append(&[put(1, value)])?;
        log.append(&[put(2, vec![1; 12 << 10])])?;
        let last = LogPosition { index: 2, term: 1 };
        let meta = SnapshotMeta { shard: SHARD, last, membership: Membership::default() };
        let mark = SnapshotMark { meta, name: "s".to_owned(), digest: 0 };
        log.append(&[Batch { snapshot: Some(mark), compact_to: Some(last), ..Batch::new(SHARD) }])?;
        log.maintain()?;
        log.append(&[put(3, vec![1; 8 << 10])])?;
        assert_eq!(log.segments.iter().map(|segment| segment.id).collect::<Vec<_>>(), [2, 3]);
        drop(log);
        Log::open(disk, options)
    }

    #[test]
    fn a_value_cannot_be_mistaken_for_a_frame() {
        const SEED: u64 = 5;
        let with_salt = open_after(value_of_frames(salt(SEED, 3)), SEED).map(|_| ());
        assert!(
            matches!(with_salt, Err(StorageError::Damaged { .. })),
            "the value is in the file: {with_salt:?}"
        );
        let (_, recovered) = open_after(value_of_frames(0), SEED).expect("the salt is unknown to clients");
        assert_eq!(recovered.shards[&SHARD].last().index, 3);
    }
}
