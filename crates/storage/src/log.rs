//! The write-ahead log of a node: appending.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;

use prometheus::Histogram;

use super::batch::{Batch, Load, Recovered};
use super::disk::Disk;
use super::error::StorageError;
use super::frame::{self, FRAME_HEADER, SegmentHeader};
use super::record::{self, Change};
use super::segment::Spares;
use super::shard::ShardLog;
use quorate_logic::ids::{Index, NodeId, ShardId};
use quorate_logic::raft::entry::HardState;

/// Maximum size of a frame with padding, in bytes.
const MAX_FRAME: u64 = 1 << 30;

/// Maximum segment length that can be configured: offsets are 32-bit, and a segment may exceed this by one frame.
#[doc(hidden)]
pub const MAX_SEGMENT: u64 = 2 << 30;

/// The configuration of a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The node that owns the log. Opening the log of another node fails.
    pub node: NodeId,
    /// Length of a segment file in bytes, at most 2 GiB. Only a segment with a larger frame is longer.
    pub segment_bytes: u64,
    /// Alignment of frames in bytes: a power of two from 512 to 65536.
    pub block: u32,
    /// The number of segments to keep before shards are moved out of the lowest one; at least 1.
    pub keep_segments: usize,
    /// The number of spare files to keep ready, at least 1. One is reserved for the first write after a start on a full
    /// disk. One released segment is kept in addition, and more while the log has fewer than `keep_segments`.
    pub spares: usize,
    /// A shard with a larger log is not moved out of an old segment, but returned by [`Log::shards_pinning_segments`].
    pub relocate_bytes: u64,
    /// Whether the log was created earlier. If so, opening a directory without a log fails.
    pub must_exist: bool,
    /// The seed for the salts of segments. Clients must not be able to guess it, because they could then write values
    /// that look like frames of the log.
    pub seed: u64,
    /// Measures how long it takes to make a frame durable.
    pub durations: Option<Histogram>,
}

impl LogOptions {
    /// Returns the defaults for a node: four segments of 64 MiB, two spares, and a random seed.
    pub fn new(node: NodeId) -> Self {
        LogOptions {
            node,
            segment_bytes: 64 << 20,
            block: 4096,
            keep_segments: 4,
            spares: 2,
            relocate_bytes: 2 << 20,
            must_exist: false,
            seed: RandomState::new().hash_one(node),
            durations: None,
        }
    }
}

/// Whether a new segment may use the spare file that is reserved for a start on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reserve {
    Keep,
    Use,
}

/// The log of a node. It is synchronous, has one owner and starts no threads.
///
/// A fatal error ([`StorageError::is_fatal`]) stops the log permanently: the state on disk is unknown until the log is
/// opened again.
pub struct Log {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) options: LogOptions,
    pub(super) load: Load,
    pub(super) shards: BTreeMap<ShardId, ShardLog>,
    /// In ascending order. Frames are appended to the last one.
    pub(super) segments: VecDeque<SegmentHeader>,
    /// Name of the last segment.
    pub(super) active: String,
    /// Where the next frame begins.
    pub(super) offset: u64,
    /// Whether nothing was written since the log was opened. The last segment may end with a torn frame.
    pub(super) is_reopened: bool,
    /// The segments that do not note their successor, because of a crash.
    pub(super) without_note: Vec<u32>,
    /// Sequence number of the next frame.
    pub(super) seq: u64,
    pub(super) spares: Spares,
    pub(super) buffer: Vec<u8>,
    /// See [`Log::shards_pinning_segments`].
    pub(super) pinning: Vec<ShardId>,
    /// Remaining relocation rounds for the segments that appends have started.
    pub(super) rounds: u32,
    /// The shards with entries in the lowest segment, and their first entries, when shards in `pinning` last prevented
    /// its release.
    pub(super) considered: Vec<(ShardId, Index)>,
    pub(super) stopped: bool,
    /// The sequence number in the seal of the last segment.
    pub(super) sealed: Option<u64>,
    /// Whether entries have become obsolete since the last seal. A new one would prove that their loss is harmless.
    pub(super) is_seal_due: bool,
    /// The damaged segments.
    pub(super) damage: BTreeMap<u32, StorageError>,
    pub(super) damage_found: u64,
    /// The shards that keep damaged segments from being released, with their first entries.
    pub(super) stranded: BTreeMap<ShardId, Index>,
    /// After a start with damage, nothing is released while the last segment has at most this number. The snapshots
    /// may turn out to be damaged, too.
    pub(super) held_until: u32,
    /// Released segments that a copy has left behind. Opening the log keeps them, so that a check deletes no data.
    pub(super) leftovers: Vec<u32>,
}

impl Log {
    /// Opens the log in `disk`, or creates one in an empty directory. Opening an existing log needs no disk space.
    ///
    /// # Errors
    /// `Damaged` or `Unusable` if acknowledged data is lost; for others see [`StorageError`].
    ///
    /// # Panics
    /// If the options are outside their ranges.
    pub fn open(disk: Arc<dyn Disk>, options: LogOptions) -> Result<(Log, Recovered), StorageError> {
        Log::open_with(disk, options, Load::AllEntries)
    }

    /// Like [`Log::open`], with a choice of the entries to return. It also applies to [`Log::reload`].
    ///
    /// # Errors
    /// As [`Log::open`].
    ///
    /// # Panics
    /// If the options are outside their ranges.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        load: Load,
    ) -> Result<(Log, Recovered), StorageError> {
        assert!(
            options.block.is_power_of_two() && (512..=65536).contains(&options.block),
            "block out of range"
        );
        assert!(options.segment_bytes <= MAX_SEGMENT, "a segment must be at most 2 GiB");
        assert!(
            options.keep_segments >= 1 && options.spares >= 1,
            "there must be at least one segment and one spare"
        );
        super::recover::open(disk, options, load)
    }

    /// Writes the changes of all batches in order, as one frame. They are durable when the method returns.
    ///
    /// # Errors
    /// `Full` and `Refused` reject the whole call without side effects. Any other error is fatal.
    ///
    /// # Panics
    /// If a batch is inconsistent with the state of its shard (see [`Batch`]).
    pub fn append(&mut self, batches: &[Batch]) -> Result<(), StorageError> {
        self.check_running()?;
        self.append_within(batches, Reserve::Keep)
    }

    /// Like [`Log::append`], with a choice of whether the reserved spare may be used.
    pub(super) fn append_within(&mut self, batches: &[Batch], reserve: Reserve) -> Result<(), StorageError> {
        // Encoding changes the state in memory, so everything that can refuse the batches comes first.
        self.ensure_space(batches, reserve)?;
        if mutant!(ManyUnsyncedFrames) && batches.len() > 1 {
            let (first, rest) = batches.split_at(1);
            self.write_frame(first, false)?;
            return self.append_within(rest, reserve);
        }
        self.write_frame(batches, !mutant!(NeverSyncs))
    }

    /// Writes the batches as one frame.
    fn write_frame(&mut self, batches: &[Batch], durably: bool) -> Result<(), StorageError> {
        assert!(!self.stopped, "nothing may be written after a failed write");
        assert!(
            !self.is_reopened,
            "a torn frame must be erased or left behind before the next one is written"
        );
        assert!(!self.is_active_damaged(), "a damaged segment must take no more frames");
        self.buffer.clear();
        self.buffer.resize(FRAME_HEADER, 0);
        for batch in batches {
            self.encode(batch);
        }
        if self.buffer.len() == FRAME_HEADER {
            return Ok(());
        }
        let active = self.segments.back().expect("an open log has a segment");
        // A frame shares no block with the one before it, so a torn write cannot damage what was acknowledged.
        assert!(self.offset.is_multiple_of(active.block.into()), "a frame must begin at a block boundary");
        assert_eq!(active.block, self.options.block, "a frame must be padded to the blocks of its segment");
        frame::seal(&mut self.buffer, 0, active.salt, self.seq, self.options.block);
        let end = self.offset + self.buffer.len() as u64;
        assert!(end <= active.end(), "`Batch::cost` must be an upper bound, so that a frame fits");
        let timer = self.options.durations.as_ref().map(Histogram::start_timer);
        let written = if durably {
            self.disk.write_durable(&self.active, self.offset, &self.buffer)
        } else {
            self.disk.write(&self.active, self.offset, &self.buffer)
        };
        // A failed write is not retried. The kernel may have dropped the pages, and a second sync would then report
        // success for data that never reached the disk.
        if let Err(error) = written
            && (!mutant!(RetriesFailedSync) || self.disk.sync(&self.active).is_err())
        {
            return Err(self.fail("write", &self.active.clone(), &error));
        }
        drop(timer);
        self.offset += self.buffer.len() as u64;
        self.seq += 1;
        Ok(())
    }

    /// Starts a new segment if a frame with these batches does not fit into the last one. The first frame after the log
    /// was opened continues the last segment, too. If every start needed a new one, a node that is restarted often
    /// would run out of spare files, and could not vote before another one is filled with zeros.
    fn ensure_space(&mut self, batches: &[Batch], reserve: Reserve) -> Result<(), StorageError> {
        let bound = FRAME_HEADER + batches.iter().map(Batch::cost).sum::<usize>();
        let bytes = frame::padded(bound, self.options.block) as u64;
        if bytes > MAX_FRAME {
            let text =
                format!("a batch of {bytes} bytes exceeds the limit of {MAX_FRAME} bytes for one log frame");
            return Err(StorageError::Refused(text));
        }
        self.add_missing_notes()?;
        let active = self.segments.back().expect("an open log has a segment");
        let fits = self.offset + bytes <= active.end() && active.block == self.options.block;
        match (fits && !self.is_active_damaged(), self.is_reopened) {
            (true, false) => Ok(()),
            (true, true) => self.erase_torn_frame(),
            (false, false) => self.start_segment(bytes, reserve),
            (false, true) => self.start_segment(bytes, Reserve::Use),
        }
    }

    /// Prepares the last segment for further frames after the log was opened. Without its header, a torn frame cannot
    /// become valid when the next one overwrites only a part of it.
    fn erase_torn_frame(&mut self) -> Result<(), StorageError> {
        let zeros = vec![0; self.options.block as usize];
        let erased = self.disk.write_durable(&self.active, self.offset, &zeros);
        erased.map_err(|error| self.fail("write", &self.active.clone(), &error))?;
        self.is_reopened = false;
        Ok(())
    }

    /// Encodes a batch into the buffer and applies it to the state in memory. If the frame cannot be written, the
    /// log stops, so no caller can observe state that is not on disk.
    fn encode(&mut self, batch: &Batch) {
        let out = &mut self.buffer;
        let id = batch.shard;
        let shard = self.shards.entry(id).or_default();
        let write = |out: &mut Vec<u8>, shard: &mut ShardLog, change: Change| {
            record::encode_change(out, id, &change);
            shard.apply(change);
        };
        if let Some(incarnation) = batch.incarnation {
            let old = shard.meta.incarnation;
            let new = incarnation;
            let follows = new.birth.is_later_than(old.birth) || (new.birth == old.birth && new.removed);
            assert!(follows, "{id}: {new:?} cannot replace {old:?}");
            write(out, shard, Change::Incarnation(incarnation));
        }
        if let Some(hard_state) = batch.hard_state {
            assert_forward(id, shard.meta.hard_state, hard_state);
            write(out, shard, Change::HardState(hard_state));
        }
        if let Some(mark) = &batch.snapshot {
            assert_eq!(mark.meta.shard, id, "a batch contains the snapshot of another shard");
            write(out, shard, Change::Snapshot(mark.clone()));
            self.is_seal_due = true;
        }
        // The snapshot of this batch counts: a frame is atomic, so no crash keeps the compaction without the snapshot.
        let covered = shard.meta.snapshot.as_ref().map_or(0, |mark| mark.meta.last.index);
        if let Some(to) = batch.reset {
            assert!(to.index <= covered, "{id}: the log is reset to {to}, but no snapshot covers this");
            assert!(to.index >= shard.meta.compacted.index, "{id}: snapshot {to} is older than the log");
            // Later entries stay only if the log agrees with the snapshot at its last entry (Raft paper, section 7).
            let keep_tail = to.index <= shard.meta.last.index && shard.term_at(to.index) == Some(to.term);
            write(out, shard, Change::Compact { to, keep_tail });
        }
        if batch.commit > shard.meta.commit {
            write(out, shard, Change::Commit(batch.commit));
        }
        if let Some(first) = batch.entries.first() {
            if let Err(reason) = shard.accepts(first.index) {
                panic!("{id}: {reason}");
            }
            debug_assert!(
                batch.entries.is_sorted_by(|entry, next| entry.index + 1 == next.index),
                "{id}: the entries of a batch must be consecutive, because only the first index is stored"
            );
            // Replaced entries stay in their frames. Recovery replays the same cut, and so drops them again.
            shard.cut(first.index);
            let segment = self.segments.back().expect("an open log has a segment").id;
            let frame = u32::try_from(self.offset).expect("segments are shorter than 4 GiB");
            record::encode_entries(out, id, &batch.entries, |span| shard.push(segment, frame, span));
            let consecutive = batch.entries.last().map(|entry| entry.index) == Some(shard.meta.last.index);
            assert!(consecutive, "{id}: the entries of a batch are not consecutive");
        }
        if let Some(to) = batch.compact_to
            && to.index > shard.meta.compacted.index
        {
            assert!(to.index <= covered, "{id}: the log is compacted to {to}, but no snapshot covers this");
            if let Err(reason) = shard.can_compact(to) {
                panic!("{id}: compaction: {reason}");
            }
            write(out, shard, Change::Compact { to, keep_tail: true });
        }
    }

    pub(super) fn check_running(&self) -> Result<(), StorageError> {
        if self.stopped { Err(StorageError::Stopped) } else { Ok(()) }
    }

    /// Stops the log after a fatal error.
    pub(super) fn fail(&mut self, call: &'static str, file: &str, error: &io::Error) -> StorageError {
        self.stopped = true;
        StorageError::failed(call, file, error)
    }

    /// Returns the shards that prevent the release of old segments and are too large to copy to a newer one. They need
    /// a snapshot.
    pub fn shards_pinning_segments(&self) -> &[ShardId] {
        &self.pinning
    }

    /// Returns how many bytes of requests fit into the existing files. The reserved spare and half a segment are left
    /// for elections, which may need a new segment.
    pub(super) fn room_in_files(&self) -> u64 {
        let active = self.segments.back().expect("an open log has a segment");
        let unused = active.end().saturating_sub(self.offset) + self.spares.bytes();
        let least = self.options.segment_bytes;
        unused.saturating_sub(self.spares.reserved_bytes().unwrap_or(least) + least / 2)
    }

    /// Returns the size of all segments and spares on disk, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.bytes_of_segments() + self.spares.bytes()
    }

    pub(super) fn bytes_of_segments(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
}

/// Asserts that the term does not decrease and that a vote does not change within a term, as Raft requires.
fn assert_forward(shard: ShardId, old: HardState, new: HardState) {
    let kept = new.term > old.term || (new.term == old.term && (old.vote.is_none() || old.vote == new.vote));
    assert!(kept, "{shard}: term and vote go back from {old:?} to {new:?}");
}
