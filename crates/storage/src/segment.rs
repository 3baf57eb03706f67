//! Segment files: naming them, keeping spare files ready, and starting a new segment.
//!
//! A file becomes a segment in these steps, each durable before the next: fill it with zeros (or recycle one), write
//! the header and the first frame, rename it, and note its existence in the last block of the previous segment. So a
//! file with the name of a segment always has its full length and a valid beginning. A crash in between leaves a spare
//! file, and a lost newest segment is detected. A note that a crash has prevented is added before the next frame.

use std::io;
use std::time::{Duration, Instant};

use super::collect::ROUNDS;
use super::disk::Disk;
use super::error::{StorageError, is_full};
use super::frame::{self, FRAME_HEADER, SegmentHeader};
use super::log::{Log, MAX_SEGMENT, Reserve};
use super::real::DIRECT_ALIGN;
use super::record;
use super::seal::Seal;
use quorate_logic::raft::entry::HardState;

/// Bytes to write and sync at a time while preparing a spare. Small steps avoid delaying appends.
const STEP: usize = 1 << 20;

/// The longest pause between two steps. A burst of writes must not fill a segment during one.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// Returns the file name of a segment.
pub(super) fn segment_name(id: u32) -> String {
    format!("{id:08x}.wal")
}

fn spare_name(number: u64) -> String {
    format!("{number:016x}.free")
}

/// Returns the salt of a segment.
pub(super) fn salt(seed: u64, id: u32) -> u64 {
    fastrand::Rng::with_seed(seed ^ u64::from(id)).u64(..)
}

/// Returns the number of the segment with this file name, if it is one.
pub(super) fn segment_id(name: &str) -> Option<u32> {
    let id = u32::from_str_radix(name.strip_suffix(".wal")?, 16).ok()?;
    (segment_name(id) == name).then_some(id)
}

/// Returns the number of the spare with this file name, if it is one.
pub(super) fn spare_number(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_suffix(".free")?, 16).ok()?;
    (spare_name(number) == name).then_some(number)
}

/// An empty file that is ready to become a segment.
#[derive(Clone, Debug)]
pub(super) struct Spare {
    name: String,
    /// Length in bytes, at least that of a segment. Every byte has been written.
    bytes: u64,
}

/// The spares of a log.
#[derive(Debug, Default)]
pub(super) struct Spares {
    ready: Vec<Spare>,
    next: u64,
    preparing: usize,
    discard: Vec<String>,
    /// Whether the disk was full when it was last checked. Every new segment checks it again.
    pub disk_is_full: bool,
    /// The size that files should have; see [`Log::resize`]. `None` if they all have the configured size.
    size: Option<u64>,
}

impl Spares {
    /// Registers a spare found at startup.
    pub fn found(&mut self, number: u64, bytes: u64) {
        self.ready.push(Spare { name: spare_name(number), bytes });
        self.next = self.next.max(number + 1);
    }

    /// Forgets the spares that another program has deleted, replaced or truncated.
    pub fn forget_missing(&mut self, disk: &dyn Disk) {
        self.ready.retain(|spare| {
            let is_short = disk.size(&spare.name).is_ok_and(|bytes| bytes < spare.bytes);
            !is_short && disk.is_in_place(&spare.name).unwrap_or(true)
        });
    }

    /// Returns the size of all spares in bytes.
    pub fn bytes(&self) -> u64 {
        self.ready.iter().map(|spare| spare.bytes).sum()
    }

    /// Returns the size of the spare that is reserved for a start on a full disk.
    pub fn reserved_bytes(&self) -> Option<u64> {
        self.ready.last().map(|spare| spare.bytes)
    }

    /// Whether a file should be given back.
    fn is_too_large(&self, bytes: u64) -> bool {
        self.size.is_some_and(|size| bytes > 2 * size)
    }

    fn fresh_name(&mut self) -> String {
        self.next += 1;
        spare_name(self.next - 1)
    }
}

/// Work that can run on another thread, in parallel to appends.
#[derive(Clone, Debug)]
pub(super) enum FileTask {
    /// Create a file and fill it with zeros.
    Prepare { name: String, bytes: u64 },
    /// Delete a file.
    Discard { name: String },
}

/// Is called with the bytes of a file that are filled, and with the time that the last step took.
type Pause<'a> = &'a dyn Fn(u64, Duration);

/// Returns how long to leave the disk to the appends after a step that `took` so long. The spare has `filled` bytes,
/// and the log has `used` bytes of its files since the spare was begun. A new log needs two spares within one segment.
pub(super) fn pause_after_step(filled: u64, used: u64, took: Duration) -> Duration {
    if used == 0 || filled < 3 * used { Duration::ZERO } else { (3 * took).min(MAX_PAUSE) }
}

impl FileTask {
    /// Runs the task.
    ///
    /// # Errors
    /// `Full` leaves nothing behind; any other error is fatal.
    pub fn run(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        self.run_paced(disk, &|_, _| {})
    }

    /// Like [`run`](Self::run), with a pause between the steps that fill a file.
    pub fn run_paced(&self, disk: &dyn Disk, pause: Pause<'_>) -> Result<(), StorageError> {
        match self {
            FileTask::Prepare { name, bytes } => {
                disk.create(name).map_err(|error| StorageError::of_write("create", name, *bytes, &error))?;
                fill_with_zeros(disk, name, 0, *bytes, pause).or_else(|error| {
                    if !error.is_fatal() {
                        discard(disk, name)?;
                    }
                    Err(error)
                })
            }
            FileTask::Discard { name } => discard(disk, name),
        }
    }
}

/// Writes zeros from `from` to `to`, durably, after checking the free space.
fn fill_with_zeros(
    disk: &dyn Disk,
    name: &str,
    from: u64,
    to: u64,
    pause: Pause<'_>,
) -> Result<(), StorageError> {
    let space =
        disk.available().map_err(|error| StorageError::failed("get the free space for", name, &error))?;
    if space < to - from {
        return Err(StorageError::Full { file: name.to_owned(), needed: to - from });
    }
    // The disk need not copy aligned memory.
    let length = STEP.min(usize::try_from(to - from).unwrap_or(STEP));
    let memory = vec![0; length + DIRECT_ALIGN];
    let zeros = &memory[memory.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN..][..length];
    let mut at = from;
    while at < to {
        let step = zeros.len().min(usize::try_from(to - at).unwrap_or(STEP));
        let began = Instant::now();
        disk.write_durable(name, at, &zeros[..step])
            .map_err(|error| StorageError::of_write("allocate", name, to - from, &error))?;
        at += step as u64;
        if at < to {
            pause(at, began.elapsed());
        }
    }
    Ok(())
}

/// Deletes a file, truncating it step by step first, because deleting a large file at once stalls the device.
pub(super) fn discard(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    const CUT: u64 = 32 << 20;
    let failed = |error: io::Error| StorageError::failed("delete", name, &error);
    let mut length = disk.size(name).map_err(failed)?;
    while length > CUT {
        length -= CUT;
        disk.truncate(name, length).map_err(failed)?;
    }
    disk.remove(name).map_err(failed)
}

impl Log {
    /// Starts a segment with space for a frame of `frame_bytes`.
    ///
    /// # Errors
    /// `Full` leaves the log unchanged; any other error stops it.
    pub(super) fn start_segment(&mut self, frame_bytes: u64, reserve: Reserve) -> Result<(), StorageError> {
        let id = self.segments.back().map_or(1, |segment| segment.id + 1);
        let block = self.options.block;
        // Each segment begins with the state of all shards, so that releasing earlier ones loses no term or vote.
        self.encode_state();
        let head = frame::padded(self.buffer.len(), block) as u64;
        let bytes = self.options.segment_bytes.max(head + frame_bytes + u64::from(block));
        let spare = self.take_spare(bytes, reserve)?;
        // A recycled file still contains valid frames. A new salt keeps recovery from taking them for new ones.
        let salt = if mutant!(FramesFitAnywhere) { 0 } else { salt(self.options.seed, id) };
        let node = self.options.node;
        let first_seq = self.seq;
        let bytes = spare.bytes;
        let segment = SegmentHeader { id, node, block, first_seq, bytes, salt };
        segment.write(&mut self.buffer);
        frame::seal(&mut self.buffer, block as usize, salt, first_seq, block);
        assert_eq!(self.buffer.len() as u64, head, "the next frame must begin where the first one ends");
        assert!(
            head + frame_bytes <= segment.end(),
            "a new segment must have space for the frame that needs it"
        );
        let name = segment_name(id);
        if mutant!(NameBeforeHead) {
            self.name_segment(&spare.name, &name)?;
        }
        let target = if mutant!(NameBeforeHead) { &name } else { &spare.name };
        // The note in the previous segment is going to overwrite the seal there.
        let seal = Seal::of(first_seq + 1, &self.shards);
        let written = self.disk.write_durable(target, segment.end(), &seal.encode(&segment));
        if let Err(error) = written.and_then(|()| self.disk.write_durable(target, 0, &self.buffer)) {
            // The file does not have the name of a segment yet, so the log is unchanged and can go on.
            if is_full(&error) {
                self.spares.ready.push(spare.clone());
                return Err(StorageError::Full { file: spare.name, needed: head });
            }
            return Err(self.fail("write", &spare.name, &error));
        }
        if !mutant!(NameBeforeHead) {
            self.name_segment(&spare.name, &name)?;
        }
        // The note comes last. Before the new name is durable, a crash would make it report a segment as lost.
        if let Some(last) = self.segments.back().copied() {
            self.note_successor(last, segment)?;
        }
        self.segments.push_back(segment);
        self.active = name;
        self.offset = head;
        self.is_reopened = false;
        self.seq += 1;
        self.sealed = Some(seal.seq);
        if reserve == Reserve::Keep {
            self.rounds = ROUNDS;
        }
        self.check_free_space()
    }

    /// Checks whether the disk has space for another segment.
    pub(super) fn check_free_space(&mut self) -> Result<(), StorageError> {
        let free = self.disk.available();
        let free = free.map_err(|error| self.fail("get the free space for", "the log directory", &error))?;
        self.spares.disk_is_full = free < self.options.segment_bytes;
        Ok(())
    }

    /// Durably gives a file the name of a segment.
    fn name_segment(&mut self, from: &str, name: &str) -> Result<(), StorageError> {
        self.disk.rename(from, name).map_err(|error| self.fail("rename", name, &error))?;
        self.disk.sync_dir().map_err(|error| self.fail("sync", "the log directory", &error))
    }

    /// Encodes the state of every shard as the first frame of a segment, after space for the header.
    fn encode_state(&mut self) {
        let out = &mut self.buffer;
        out.clear();
        out.resize(self.options.block as usize + FRAME_HEADER, 0);
        record::encode_begin(out, self.shards.len());
        for (shard, log) in &self.shards {
            let mut meta = log.meta.clone();
            if mutant!(HardStateOnlyOnce) {
                meta.hard_state = HardState::default();
            }
            record::encode_meta(out, *shard, &meta);
        }
    }

    /// Adds the notes that were missing when the log was opened.
    pub(super) fn add_missing_notes(&mut self) -> Result<(), StorageError> {
        for id in std::mem::take(&mut self.without_note) {
            // It may have been released since.
            if let Some(at) = self.segments.iter().position(|segment| segment.id == id) {
                self.note_successor(self.segments[at], self.segments[at + 1])?;
            }
        }
        Ok(())
    }

    /// Notes in a segment that another one follows it. That one must be durable.
    fn note_successor(&mut self, last: SegmentHeader, next: SegmentHeader) -> Result<(), StorageError> {
        assert_eq!(next.id, last.id + 1, "segments must be numbered without gaps");
        let mut note = vec![0; FRAME_HEADER];
        note.extend_from_slice(&next.id.to_le_bytes());
        frame::seal(&mut note, 0, last.salt, next.first_seq, last.block);
        let name = segment_name(last.id);
        match self.disk.write_durable(&name, last.end(), &note) {
            Err(error) if !self.is_known_loss(last.id, &error) => Err(self.fail("write", &name, &error)),
            _ => Ok(()),
        }
    }

    /// Whether an error only says that a damaged segment is missing.
    fn is_known_loss(&self, id: u32, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::NotFound && self.damage.contains_key(&id)
    }

    /// Returns a spare of at least `bytes`. Its blocks are allocated, so writing frames to it cannot fill the disk.
    fn take_spare(&mut self, bytes: u64, reserve: Reserve) -> Result<Spare, StorageError> {
        let reserved = usize::from(reserve == Reserve::Keep);
        let mut spare = if self.spares.ready.len() > reserved {
            self.spares.ready.remove(0)
        } else {
            let name = self.spares.fresh_name();
            let task = FileTask::Prepare { name: name.clone(), bytes };
            task.run(&*self.disk).inspect_err(|error| self.stopped |= error.is_fatal())?;
            Spare { name, bytes }
        };
        if spare.bytes < bytes {
            if let Err(error) = fill_with_zeros(&*self.disk, &spare.name, spare.bytes, bytes, &|_, _| {}) {
                self.stopped |= error.is_fatal();
                if !self.stopped {
                    let cut = self.disk.truncate(&spare.name, spare.bytes);
                    cut.map_err(|error| self.fail("truncate", &spare.name, &error))?;
                }
                self.spares.ready.push(spare);
                return Err(error);
            }
            spare.bytes = bytes;
        }
        Ok(spare)
    }

    /// Releases the lowest segment, which must have no live entries.
    pub(super) fn release_lowest(&mut self) -> Result<(), StorageError> {
        assert!(self.segments.len() > 1, "the segment that takes the appends must not be released");
        let segment = self.segments.pop_front().expect("there is a lowest segment");
        debug_assert!(
            self.shards
                .values()
                .filter_map(|shard| shard.positions.front())
                .all(|first| first.segment > segment.id),
            "a released segment must have no live entries"
        );
        let name = segment_name(segment.id);
        let spare = self.spares.fresh_name();
        let exists = match self.disk.rename(&name, &spare) {
            Ok(()) => true,
            Err(error) if self.is_known_loss(segment.id, &error) => false,
            Err(error) => return Err(self.fail("rename", &name, &error)),
        };
        // The new name must be durable before the file is overwritten, or a crash could bring back the old name with
        // other contents.
        if !mutant!(ReusesBeforeSync) {
            self.disk.sync_dir().map_err(|error| self.fail("sync", "the log directory", &error))?;
        }
        let is_damaged = self.damage.remove(&segment.id).is_some();
        if !exists {
            // A deleted file takes space as long as it is open.
            let _ = self.disk.truncate(&name, 0);
            return Ok(());
        }
        // The size of the files may have grown since this segment was created.
        if !is_damaged && segment.bytes >= self.options.segment_bytes.max(self.file_bytes() / 2) {
            self.spares.ready.push(Spare { name: spare, bytes: segment.bytes });
        } else {
            self.spares.discard.push(spare);
            self.spares.disk_is_full = false;
        }
        Ok(())
    }

    /// Lets the files approach a size, which is at least the configured one. They grow by doubling, so that a spare is
    /// ready before the smaller ones are used up. If none is, a write waits only for a file of the configured size.
    pub(super) fn resize(&mut self, bytes: u64) -> Result<(), StorageError> {
        self.spares.size = Some(bytes.clamp(self.options.segment_bytes, MAX_SEGMENT));
        self.rounds = ROUNDS;
        self.considered.clear();
        self.check_free_space()
    }

    /// Returns the size that files should have.
    pub(super) fn file_bytes(&self) -> u64 {
        self.spares.size.unwrap_or(self.options.segment_bytes)
    }

    /// Whether the segments take no more space than `count` files should.
    pub(super) fn fits_into(&self, count: usize) -> bool {
        match self.spares.size {
            Some(size) if self.segments.len() > 1 => self.bytes_of_segments() <= count as u64 * size,
            _ => self.segments.len() <= count,
        }
    }

    /// Ends the last segment early if it is too large, so that it can be released.
    pub(super) fn leave_large_segment(&mut self) -> Result<(), StorageError> {
        let active = self.segments.back().expect("an open log has a segment");
        // The first frame alone can make a segment large, and would do so again.
        let has_appends = self.seq > active.first_seq + 1;
        let bytes = if has_appends { active.bytes } else { active.end() - self.offset };
        let has_smaller =
            matches!(&*self.spares.ready, [next, _, ..] if !self.spares.is_too_large(next.bytes));
        // On a full disk, the rest of the segment is room for deletes.
        if !self.spares.is_too_large(bytes) || !has_smaller || self.spares.disk_is_full {
            return Ok(());
        }
        self.add_missing_notes()?;
        self.start_segment(0, Reserve::Keep).or_else(StorageError::ignore_unless_fatal)
    }

    pub(super) fn lacks_spares(&self) -> bool {
        self.spares.ready.len() + self.spares.preparing < self.options.spares
    }

    /// Returns work to run in parallel to appends. Report the result of each with [`Log::finish`].
    pub(super) fn file_tasks(&mut self) -> Vec<FileTask> {
        // Other programs would use the space that is freed on a full disk.
        if !self.spares.disk_is_full {
            let ready = std::mem::take(&mut self.spares.ready).into_iter();
            let (large, fitting): (Vec<_>, _) =
                ready.partition(|spare| self.spares.is_too_large(spare.bytes));
            self.spares.ready = fitting;
            self.spares.discard.extend(large.into_iter().map(|spare| spare.name));
            // A spare is replaced as soon as it is used. So unless one more is kept, every released segment would be
            // deleted, and every new one filled with zeros, which doubles the bytes written. A snapshot releases
            // several at once, which the log soon needs again. They stay within the space that it may take anyway.
            let unused = self.options.keep_segments.saturating_sub(self.segments.len());
            let surplus = self.spares.ready.len().saturating_sub(self.options.spares + 1 + unused);
            self.spares.discard.extend(self.spares.ready.drain(..surplus).map(|spare| spare.name));
        }
        let discards = self.spares.discard.drain(..).map(|name| FileTask::Discard { name });
        let mut file_tasks: Vec<FileTask> = discards.collect();
        let active = self.segments.back().expect("an open log has a segment").bytes;
        let largest = self.spares.ready.iter().map(|spare| spare.bytes).fold(active, u64::max);
        let bytes = self.file_bytes().min(2 * largest).max(self.options.segment_bytes);
        while !self.spares.disk_is_full && self.lacks_spares() {
            self.spares.preparing += 1;
            let name = self.spares.fresh_name();
            file_tasks.push(FileTask::Prepare { name, bytes });
        }
        file_tasks
    }

    /// Records the result of a task.
    ///
    /// # Errors
    /// The task's error if it is fatal, which stops the log.
    pub(super) fn finish(
        &mut self,
        task: FileTask,
        result: Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if let FileTask::Prepare { name, bytes } = task {
            assert!(self.spares.preparing > 0, "a spare must have been requested before it is finished");
            self.spares.preparing -= 1;
            match &result {
                Ok(()) => self.spares.ready.push(Spare { name, bytes }),
                Err(_) => self.spares.disk_is_full = true,
            }
        }
        result.or_else(StorageError::ignore_unless_fatal).inspect_err(|_| self.stopped = true)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::SimDisk;

    const SEGMENT: u64 = 16 << 20;
    const STEP_TIME: Duration = Duration::from_millis(10);

    /// Returns the simulated time that a spare takes beside a log that fills a segment in `segment_s`, in seconds.
    fn seconds_to_fill(segment_s: f64) -> f64 {
        let (disk, now) = (SimDisk::new(1), Cell::new(STEP_TIME));
        let pause = |filled, _| {
            let used = now.get().as_secs_f64() / segment_s * SEGMENT as f64;
            now.update(|now| now + pause_after_step(filled, used as u64, STEP_TIME) + STEP_TIME);
        };
        FileTask::Prepare { name: "spare".to_owned(), bytes: SEGMENT }
            .run_paced(&disk, &pause)
            .expect("enough space");
        assert_eq!(disk.used_bytes(), SEGMENT);
        now.get().as_secs_f64()
    }

    #[test]
    fn a_spare_leaves_the_disk_to_the_log_but_is_ready_in_time() {
        let quickest = (16 * STEP_TIME).as_secs_f64();
        assert_eq!(seconds_to_fill(f64::INFINITY), quickest, "beside an idle log");
        assert!(seconds_to_fill(10.0) > 3.0 * quickest, "beside a slow log");
        for segment_s in [0.17, 0.3, 0.5, 1.0] {
            assert!(seconds_to_fill(segment_s) < segment_s, "{segment_s}");
        }
    }
}
