//! Reading entries back, and releasing old segments.

use std::collections::{BTreeMap, vec_deque};

use super::batch::{Batch, Load, RecoveredShard};
use super::error::StorageError;
use super::frame::{self, FRAME_HEADER, FrameHeader};
use super::log::{Log, Reserve};
use super::record::{self, ShardMeta};
use super::segment::{segment_id, segment_name};
use super::shard::{Position, ShardLog};
use quorate_logic::ids::{Index, ShardId};
use quorate_logic::raft::Unread;
use quorate_logic::raft::entry::Entry;

/// Relocation rounds for each segment that appends start. A round empties at least one segment and writes at most a
/// quarter of its size, so two rounds keep up. With more, the log could keep relocating the same entries if most are
/// live.
pub(super) const ROUNDS: u32 = 2;

/// Bytes to read at a time. Frames are often small, so one read call per frame would dominate the time.
const WINDOW: u64 = 256 << 10;

/// The maximum distance between frames that are read in one pass, in bytes. Writes wait until the pass has ended.
const MAX_PASS: u32 = 4 << 20;

/// A request for entries of a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRange {
    pub shard: ShardId,
    /// The index of the first entry.
    pub first: Index,
    /// The maximum size. At least one entry is read even if it is larger.
    pub max_bytes: usize,
}

/// A part of a segment in memory.
#[derive(Default)]
pub(super) struct Window {
    segment: u32,
    /// Offset in the segment.
    start: u32,
    bytes: Vec<u8>,
}

impl Window {
    /// Returns the bytes from the entry's frame on; empty if the window does not contain the frame.
    fn at(&self, position: &Position) -> &[u8] {
        match position.frame.checked_sub(self.start) {
            Some(ahead) if position.segment == self.segment => {
                self.bytes.get(ahead as usize..).unwrap_or_default()
            }
            _ => &[],
        }
    }
}

impl Log {
    /// Reads the state of a shard from the files. Returns the default for a shard that was never written to.
    ///
    /// # Errors
    /// `Failed`, or `Damaged` if a checksum does not match. Both are fatal.
    pub fn reload(&self, shard: ShardId) -> Result<RecoveredShard, StorageError> {
        self.check_running()?;
        let mut shards = self.read_shards([shard], self.load)?;
        Ok(shards.remove(&shard).unwrap_or_default())
    }

    /// Reads several shards, visiting every frame once.
    pub(super) fn read_shards(
        &self,
        ids: impl IntoIterator<Item = ShardId>,
        load: Load,
    ) -> Result<BTreeMap<ShardId, RecoveredShard>, StorageError> {
        let mut wanted = Vec::new();
        let mut shards = BTreeMap::new();
        for id in ids {
            let Some(shard) = self.shards.get(&id) else { continue };
            let ShardMeta { incarnation, hard_state, commit, snapshot, .. } = shard.meta.clone();
            let unread = if load == Load::AfterSnapshot { shard.covered() } else { Unread::default() };
            let compacted = unread.runs.last().map_or(shard.base(), |(last, _)| *last);
            let positions = self.positions(id, compacted.index + 1);
            let entries = Vec::with_capacity(positions.len());
            let recovered =
                RecoveredShard { incarnation, hard_state, snapshot, commit, compacted, entries, unread };
            shards.insert(id, recovered);
            let indexed = (compacted.index + 1..).zip(positions);
            wanted.extend(indexed.map(|(index, position)| (id, index, *position)));
        }
        // A shard's positions ascend with its indexes, so its entries come out in order.
        wanted.sort_unstable_by_key(|(_, _, position)| (position.segment, position.at));
        self.read_entries(&wanted, |at, entry| {
            let shard = shards.get_mut(&wanted[at].0).expect("inserted above");
            assert_eq!(
                entry.index,
                shard.last().index + 1,
                "the entries of a shard must be read without a gap"
            );
            shard.entries.push(entry);
        })?;
        Ok(shards)
    }

    /// Answers the reads whose entries are in the part of the log where the first of them begins. Returns `None` for
    /// the others, which must be repeated. The entries of all shards are mixed in the log, so one pass for many shards
    /// takes about as long as for one.
    ///
    /// # Errors
    /// As [`Log::reload`].
    pub(super) fn read(&self, reads: &[ReadRange]) -> Result<Vec<Option<Vec<Entry>>>, StorageError> {
        self.check_running()?;
        let positions: Vec<_> = reads.iter().map(|read| self.positions(read.shard, read.first)).collect();
        let starts = positions.iter().filter_map(|positions| positions.clone().next());
        let (segment, frame) = starts.map(|start| (start.segment, start.frame)).min().unwrap_or_default();
        let is_near = |position: &Position| position.segment == segment && position.frame - frame < MAX_PASS;
        let mut found = Vec::with_capacity(reads.len());
        let mut wanted = Vec::new();
        for (at, (read, positions)) in reads.iter().zip(positions).enumerate() {
            found.push(positions.clone().next().is_none_or(is_near).then(Vec::new));
            let mut bytes = 0;
            for (index, position) in (read.first..).zip(positions.take_while(|position| is_near(position))) {
                bytes += position.length as usize;
                if bytes > read.max_bytes && index > read.first {
                    break;
                }
                wanted.push((at, (read.shard, index, *position)));
            }
        }
        wanted.sort_unstable_by_key(|(_, (_, _, position))| (position.segment, position.at));
        let (owners, wanted): (Vec<usize>, Vec<_>) = wanted.into_iter().unzip();
        self.read_entries(&wanted, |at, entry| {
            found[owners[at]].as_mut().expect("entries are read only for answers").push(entry);
        })?;
        Ok(found)
    }

    /// Returns the positions of a shard's entries from `first` on; none if the log does not contain `first`.
    fn positions(&self, shard: ShardId, first: Index) -> vec_deque::Iter<'_, Position> {
        let found = self.shards.get(&shard).and_then(|shard| {
            let skipped = usize::try_from(first.checked_sub(shard.first)?).ok()?;
            (skipped < shard.positions.len()).then(|| shard.positions.range(skipped..))
        });
        found.unwrap_or_default()
    }

    /// Reads entries in the order of their positions on disk, visiting every frame once. `take` gets each of them with
    /// its place in `wanted`.
    fn read_entries(
        &self,
        wanted: &[(ShardId, Index, Position)],
        mut take: impl FnMut(usize, Entry),
    ) -> Result<(), StorageError> {
        let mut window = Window::default();
        let mut read = None;
        for (at, &(id, index, position)) in wanted.iter().enumerate() {
            if read != Some((position.segment, position.frame)) {
                self.read_frame(&position, &mut window)?;
                read = Some((position.segment, position.frame));
            }
            let start = (position.at - position.frame) as usize;
            let entry = window
                .at(&position)
                .get(start..start + position.length as usize)
                .ok_or("an entry outside its frame")
                .and_then(|bytes| record::decode_entry(index, bytes));
            let entry = entry.map_err(|reason| {
                StorageError::damaged(
                    &segment_name(position.segment),
                    position.at.into(),
                    format!("{reason}, expected entry {index} of {id}"),
                )
            })?;
            take(at, entry);
        }
        Ok(())
    }

    /// Loads a frame into the window and verifies it. Returns its sequence number and the length of its payload.
    pub(super) fn read_frame(
        &self,
        position: &Position,
        window: &mut Window,
    ) -> Result<(u64, usize), StorageError> {
        let whole = window.at(position);
        let held = FrameHeader::read(whole).is_some_and(|header| whole.len() >= FRAME_HEADER + header.length);
        if !held {
            self.move_window(position, window)?;
        }
        let segment = self.segments.iter().find(|segment| segment.id == position.segment);
        let salt = segment.expect("a live entry has a segment").salt;
        if let Some((seq, payload)) = frame::open(window.at(position), salt) {
            return Ok((seq, payload.len()));
        }
        let found = "the checksum of an acknowledged frame does not match";
        Err(StorageError::damaged(&segment_name(position.segment), u64::from(position.frame), found))
    }

    /// Reads the file from a frame on: [`WINDOW`] bytes, or the whole frame if it is longer.
    fn move_window(&self, position: &Position, window: &mut Window) -> Result<(), StorageError> {
        let name = segment_name(position.segment);
        let offset = u64::from(position.frame);
        let failed = |error| StorageError::of_read(&name, offset, &error);
        let rest = self.disk.size(&name).map_err(failed)?.saturating_sub(offset);
        let mut length = rest.min(WINDOW);
        loop {
            window.bytes.resize(usize::try_from(length).expect("a segment fits in memory"), 0);
            self.disk.read(&name, offset, &mut window.bytes).map_err(failed)?;
            window.segment = position.segment;
            window.start = position.frame;
            let claimed =
                FrameHeader::read(&window.bytes).map_or(0, |header| (FRAME_HEADER + header.length) as u64);
            if claimed <= length || claimed > rest {
                return Ok(());
            }
            length = claimed;
        }
    }

    /// Releases segments without live entries, moves small shards out of old segments, and replenishes the spare files.
    /// This keeps the log bounded. Call it after appends, when no request is waiting.
    ///
    /// # Errors
    /// Only fatal errors; a full disk is not one here.
    pub fn maintain(&mut self) -> Result<(), StorageError> {
        self.collect()?;
        for task in self.file_tasks() {
            let result = task.run(&*self.disk);
            self.finish(task, result)?;
        }
        Ok(())
    }

    /// Like [`Log::maintain`], but without the file tasks that another thread can do.
    pub(super) fn collect(&mut self) -> Result<(), StorageError> {
        self.check_running()?;
        for id in std::mem::take(&mut self.leftovers) {
            // If this fails, the next start finds the file again.
            let _ = self.disk.remove(&segment_name(id));
        }
        if self.segments.back().is_some_and(|active| active.id > self.held_until) {
            self.release_segments().or_else(StorageError::ignore_unless_fatal)?;
        }
        if self.is_seal_due { self.seal() } else { Ok(()) }
    }

    fn release_segments(&mut self) -> Result<(), StorageError> {
        if !self.damage.is_empty() {
            self.evacuate()?;
            if self.is_seal_due {
                self.seal()?;
            }
        }
        self.leave_large_segment()?;
        loop {
            // Only the lowest segment is ever released, so recovery can take any gap in the numbers for a lost file.
            while self.segments.len() > 1 && self.blockers().next().is_none() {
                self.release_lowest()?;
            }
            // On a full disk, old segments are the only source of spare files.
            let needs_spares = self.spares.disk_is_full && self.lacks_spares();
            let keep = if needs_spares { 1 } else { self.options.keep_segments };
            if self.fits_into(keep) || !self.damage.is_empty() {
                self.pinning.clear();
                self.considered.clear();
                return Ok(());
            }
            if !self.relocate()? {
                return Ok(());
            }
        }
    }

    /// Returns the shards with entries in the lowest segment, which cannot be released before these are compacted or
    /// moved. The entries of a shard are in ascending segments.
    fn blockers(&self) -> impl Iterator<Item = (ShardId, &ShardLog)> {
        let lowest = self.segments[0].id;
        let is_lowest = move |position: &Position| position.segment == lowest;
        let blocks = move |log: &ShardLog| log.positions.front().is_some_and(is_lowest);
        self.shards.iter().filter(move |(_, log)| blocks(log)).map(|(id, log)| (*id, log))
    }

    /// Returns whether at least half of the log consists of live entries, which makes its length normal.
    pub(super) fn is_mostly_live(&self) -> bool {
        let live: u64 = self.shards.values().map(|shard| shard.bytes).sum();
        live >= self.bytes_of_segments() / 2
    }

    /// Moves the shards that keep the lowest segment alive to the end of the log. Returns false if that is not possible
    /// now.
    fn relocate(&mut self) -> Result<bool, StorageError> {
        assert!(
            self.segments.len() > 1,
            "shards must be moved to another segment than the one that they leave"
        );
        let lowest = self.segments[0].id;
        let state: Vec<(ShardId, Index)> = self.blockers().map(|(id, log)| (id, log.first)).collect();
        if self.rounds == 0 || self.considered == state {
            return Ok(false);
        }
        let mut blockers: Vec<(u64, ShardId)> = self.blockers().map(|(id, log)| (log.bytes, id)).collect();
        blockers.sort_unstable();
        let mut total: u64 = blockers.iter().map(|(bytes, _)| bytes).sum();
        self.pinning.clear();
        while let Some((bytes, id)) = blockers.last()
            && (*bytes > self.options.relocate_bytes || total > self.segments[0].bytes / 4)
        {
            total -= bytes;
            self.pinning.push(*id);
            blockers.pop();
        }
        if !self.pinning.is_empty() {
            self.considered = state;
            return Ok(false);
        }
        self.rounds -= 1;
        self.move_shards(blockers.into_iter().map(|(_, id)| id), lowest)
    }

    /// Appends the whole logs of shards again, which replaces the old copies. Returns false if one of them is damaged,
    /// or the disk is full.
    pub(super) fn move_shards(
        &mut self,
        ids: impl IntoIterator<Item = ShardId>,
        lowest: u32,
    ) -> Result<bool, StorageError> {
        // Their entries are mixed in the same frames, so one pass for all costs as much as one for each.
        let read = self.read_shards(ids, Load::AllEntries);
        if let Err(StorageError::Damaged { file, .. }) = &read {
            let segment = segment_id(file).expect("entries are read from segments");
            return self.note_damage(segment, read.map(drop)).map(|()| false);
        }
        for (id, shard) in read? {
            if !self.append_again(id, shard.entries, lowest)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn append_again(&mut self, id: ShardId, entries: Vec<Entry>, lowest: u32) -> Result<bool, StorageError> {
        // Entries replace all later ones, so the whole log of the shard moves, and in one frame: a crash leaves either
        // the old copy or the new one.
        let mut batch = Batch { entries, ..Batch::new(id) };
        if mutant!(RelocatesParts) {
            let positions = &self.shards[&id].positions;
            batch.entries.truncate(positions.iter().filter(|position| position.segment == lowest).count());
        }
        // Relocation may use the reserved spare, because it frees the segment that it empties.
        let moved = self.append_within(&[batch], Reserve::Use);
        self.is_seal_due |= moved.is_ok();
        moved.map(|()| true).or_else(|error| error.ignore_unless_fatal().map(|()| false))
    }
}
