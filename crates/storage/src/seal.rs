//! Seals: records of where the log ends, in the last block of its last segment.
//!
//! A frame before a seal was durable, so it cannot be a torn write. A seal is far from the frames, so that one bad
//! region of the disk does not take both. It uses no space for frames, and earlier releases ignore it.

use std::collections::BTreeMap;

use super::error::{StorageError, is_full};
use super::frame::{self, FRAME_HEADER, SegmentHeader, u32_at};
use super::log::Log;
use super::record::{self, ShardMeta};
use super::shard::ShardLog;
use quorate_logic::ids::{LogPosition, ShardId};

/// The length of a seal's payload in bytes.
pub(super) const SEAL_BYTES: usize = 8;

/// The end of the log at some moment, and its state there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal {
    /// The sequence number of the next frame.
    pub seq: u64,
    /// See [`checksum_of_states`].
    pub states: u32,
    /// The checksum of the terms of all entries after the snapshots. Index and term identify an entry.
    terms: u32,
}

/// Returns the checksum of what the shards must not forget, except their entries.
pub(super) fn checksum_of_states<'a>(shards: impl Iterator<Item = (ShardId, &'a ShardMeta)>) -> u32 {
    let mut bytes = Vec::new();
    for (id, meta) in shards {
        let needed = ShardMeta { commit: 0, compacted: LogPosition::default(), ..meta.clone() };
        if needed != ShardMeta::default() {
            record::encode_meta(&mut bytes, id, &needed);
        }
    }
    crc32fast::hash(&bytes)
}

impl Seal {
    /// Returns the seal of a log that has these shards before frame `seq`.
    pub fn of(seq: u64, shards: &BTreeMap<ShardId, ShardLog>) -> Seal {
        let mut terms = crc32fast::Hasher::new();
        for (id, shard) in shards {
            for LogPosition { index, term } in shard.starts_of_terms() {
                terms.update([id.0.into(), index, term].map(u64::to_le_bytes).as_flattened());
            }
        }
        let states = checksum_of_states(shards.iter().map(|(id, shard)| (*id, &shard.meta)));
        Seal { seq, states, terms: terms.finalize() }
    }

    /// Returns the last block of a segment. The inverted salt distinguishes it from the note of a successor.
    pub fn encode(&self, segment: &SegmentHeader) -> Vec<u8> {
        let mut block = vec![0; FRAME_HEADER];
        block.extend_from_slice([self.states, self.terms].map(u32::to_le_bytes).as_flattened());
        frame::seal(&mut block, 0, !segment.salt, self.seq, segment.block);
        block
    }

    /// Returns the seal in the last block of the segment with this salt, if there is one.
    pub fn decode(block: &[u8], salt: u64) -> Option<Seal> {
        let (seq, payload) = frame::open(block, !salt).filter(|(_, payload)| payload.len() == SEAL_BYTES)?;
        Some(Seal { seq, states: u32_at(payload, 0), terms: u32_at(payload, 4) })
    }
}

impl Log {
    /// Records where the log ends, so that later damage to its last frames cannot pass for a torn write.
    ///
    /// # Errors
    /// Only fatal errors.
    #[doc(hidden)]
    pub fn seal(&mut self) -> Result<(), StorageError> {
        self.check_running()?;
        self.is_seal_due = false;
        if !self.lacks_seal() {
            return Ok(());
        }
        let active = self.segments.back().expect("an open log has a segment");
        debug_assert!(
            self.sealed < Some(self.seq),
            "a seal must cover more frames than the one that it replaces"
        );
        let block = Seal::of(self.seq, &self.shards).encode(active);
        match self.disk.write_durable(&self.active, active.end(), &block) {
            Ok(()) => self.sealed = Some(self.seq),
            // A file system that copies on write needs space even to overwrite.
            Err(error) if is_full(&error) => self.sealed = None,
            Err(error) => return Err(self.fail("write", &self.active.clone(), &error)),
        }
        Ok(())
    }

    /// Whether frames follow the last seal, in a segment that can be written.
    pub(super) fn lacks_seal(&self) -> bool {
        self.sealed != Some(self.seq) && !self.stopped && !self.is_active_damaged()
    }
}
