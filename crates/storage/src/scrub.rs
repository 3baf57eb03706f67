//! Finding damage in an open log, and getting rid of it.
//!
//! The owner of the log reads it in short steps between its writes, so no finding comes from a race. A damaged segment
//! is never patched. It takes no more frames, all shards leave it and the segments before it, and it is deleted.

use std::io;

use super::batch::Batch;
use super::collect::Window;
use super::error::StorageError;
use super::frame::{self, FRAME_HEADER, SegmentHeader};
use super::log::{Log, Reserve};
use super::seal::Seal;
use super::segment::segment_name;
use super::shard::Position;
use quorate_logic::raft::entry::SnapshotMark;

/// The bytes of frames that a step reads. Writes wait until it has ended.
const STEP_BYTES: u32 = 256 << 10;

/// The place in the log up to which a scrub has come. The default is its beginning.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubCursor {
    segment: u32,
    offset: u32,
    seq: u64,
    /// The end of the log when the scrub began. A busy log may grow faster than it is read.
    end_seq: Option<u64>,
}

/// What a log knows about its files.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The damage that is not repaired yet.
    pub damage: Option<StorageError>,
    /// The number of damaged segments that were found since the log was opened.
    pub found: u64,
    /// The snapshots that the log names.
    pub snapshots: Vec<SnapshotMark>,
}

impl Log {
    /// Checks that all files are still there. Call it only after the snapshots were loaded: it allows the log to delete
    /// the damaged entries that they cover.
    ///
    /// # Errors
    /// If the directory cannot be read. That does not stop the log.
    #[doc(hidden)]
    pub fn inspect(&mut self) -> Result<Inspection, StorageError> {
        self.check_running()?;
        self.held_until = 0;
        self.spares.forget_missing(&*self.disk);
        for segment in self.segments.clone() {
            let checked = self.check_presence(&segment);
            self.note_damage(segment.id, checked)?;
        }
        let snapshots = self.shards.values().filter_map(|shard| shard.meta.snapshot.clone()).collect();
        Ok(Inspection { damage: self.damage.values().next().cloned(), found: self.damage_found, snapshots })
    }

    fn check_presence(&self, segment: &SegmentHeader) -> Result<(), StorageError> {
        let name = segment_name(segment.id);
        let failed = |error: io::Error| StorageError::of_read(&name, 0, &error);
        if !self.disk.is_in_place(&name).map_err(failed)? {
            return Err(StorageError::displaced(&name));
        }
        let length = self.disk.size(&name).map_err(failed)?;
        if length < segment.bytes {
            let found = format!("the file ends here, but it was {} bytes long", segment.bytes);
            return Err(StorageError::damaged(&name, length, found));
        }
        Ok(())
    }

    /// Reads the next part of the log from the device. Returns `None` at the end. [`Log::inspect`] reports the damage.
    ///
    /// # Errors
    /// If a read fails for another reason than damage. That does not stop the log.
    #[doc(hidden)]
    pub fn scrub(&mut self, mut cursor: ScrubCursor) -> Result<Option<ScrubCursor>, StorageError> {
        self.check_running()?;
        let end_seq = *cursor.end_seq.get_or_insert(self.seq);
        // The segment of the cursor may have been released.
        let mut rest = self.segments.iter().filter(|it| it.id >= cursor.segment && it.first_seq < end_seq);
        let Some(&segment) = rest.next() else { return Ok(None) };
        let end_seq = rest.next().map_or(end_seq, |next| next.first_seq);
        let checked = self.check_frames(&segment, end_seq, &mut cursor);
        if checked.is_err() || cursor.seq == end_seq {
            cursor = ScrubCursor { segment: segment.id + 1, offset: 0, ..cursor };
        }
        self.note_damage(segment.id, checked)?;
        Ok(Some(cursor))
    }

    fn check_frames(
        &self,
        segment: &SegmentHeader,
        end_seq: u64,
        cursor: &mut ScrubCursor,
    ) -> Result<(), StorageError> {
        if cursor.segment != segment.id || cursor.offset == 0 {
            self.check_ends(segment)?;
            *cursor =
                ScrubCursor { segment: segment.id, offset: segment.block, seq: segment.first_seq, ..*cursor };
        }
        let mut window = Window::default();
        let start = cursor.offset;
        while cursor.seq < end_seq && cursor.offset - start < STEP_BYTES {
            let position = Position { term: 0, segment: segment.id, frame: cursor.offset, at: 0, length: 0 };
            let (seq, length) = self.read_frame(&position, &mut window)?;
            if seq != cursor.seq {
                let found = format!("expected frame {}, found frame {seq}", cursor.seq);
                return Err(StorageError::damaged(&segment_name(segment.id), cursor.offset.into(), found));
            }
            cursor.offset += frame::padded(FRAME_HEADER + length, segment.block) as u32;
            cursor.seq += 1;
        }
        Ok(())
    }

    /// Drops a segment from the page cache, and checks its first and last block.
    fn check_ends(&self, segment: &SegmentHeader) -> Result<(), StorageError> {
        let name = segment_name(segment.id);
        self.disk.evict(&name).map_err(|error| StorageError::of_read(&name, 0, &error))?;
        let read = |offset| {
            let mut block = vec![0; segment.block as usize];
            let read = self.disk.read(&name, offset, &mut block);
            read.map(|()| block).map_err(|error| StorageError::of_read(&name, offset, &error))
        };
        if SegmentHeader::decode(&name, &read(0)?) != Ok(*segment) {
            return Err(StorageError::damaged(&name, 0, "the segment header has changed"));
        }
        let last = read(segment.end())?;
        let is_intact = if name == self.active {
            self.sealed.is_none() || Seal::decode(&last, segment.salt).map(|seal| seal.seq) == self.sealed
        } else {
            self.without_note.contains(&segment.id) || frame::open(&last, segment.salt).is_some()
        };
        if !is_intact {
            return Err(StorageError::damaged(&name, segment.end(), "the last block has changed"));
        }
        Ok(())
    }

    /// Keeps the damage that a check of a segment has found, and returns any other error.
    pub(super) fn note_damage(
        &mut self,
        id: u32,
        checked: Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let Err(error @ StorageError::Damaged { .. }) = checked else { return checked };
        self.damage.entry(id).or_insert_with(|| {
            tracing::warn!("{}; replacing the segment", error.finding());
            self.damage_found += 1;
            self.considered.clear();
            error
        });
        Ok(())
    }

    pub(super) fn is_active_damaged(&self) -> bool {
        self.segments.back().is_some_and(|active| self.damage.contains_key(&active.id))
    }

    /// Moves the shards out of the damaged segments and those before them. Shards that are too large for that, or whose
    /// entries are unreadable, remain in `stranded` until their snapshots cover these entries.
    pub(super) fn evacuate(&mut self) -> Result<(), StorageError> {
        if self.is_active_damaged() {
            self.add_missing_notes()?;
            self.start_segment(0, Reserve::Use)?;
        }
        // Without the damaged segment, a start would not accept that these entries are missing.
        let with_gaps = self.shards.iter().filter(|(_, shard)| shard.has_gap());
        let compactions: Vec<Batch> = with_gaps
            .map(|(id, shard)| Batch { compact_to: Some(shard.base()), ..Batch::new(*id) })
            .collect();
        if !compactions.is_empty() {
            self.append_within(&compactions, Reserve::Use)?;
        }
        let last = *self.damage.keys().next_back().expect("only damage is evacuated");
        let inside =
            self.shards.iter().filter(|(_, it)| it.positions.front().is_some_and(|it| it.segment <= last));
        let inside: Vec<_> = inside.map(|(id, shard)| (*id, shard.first)).collect();
        assert!(!self.is_active_damaged(), "shards must be moved to an intact segment");
        let tried = std::mem::take(&mut self.stranded);
        for (id, first) in inside {
            let may_move =
                self.shards[&id].bytes <= self.options.relocate_bytes && tried.get(&id) != Some(&first);
            if !may_move || !self.move_shards([id], last)? {
                self.stranded.insert(id, first);
            }
        }
        Ok(())
    }
}
