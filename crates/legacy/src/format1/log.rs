//! Reads the log: which entries each group has, and where they are.
//!
//! ```text
//! segment := header frame...                   each padded to whole blocks
//! header  := "QUORWAL\0" version(u32) block(u32) number(u64) node(u64) first_seq(u64) zero(u32) crc(u32)
//! frame   := length(u32) crc(u32) seq(u64) record...         the CRC covers number, seq, length and records
//! record  := kind(u8) group(u32) fields
//! ```
//!
//! Only the last frame of a segment may be incomplete, and then the next segment begins with its sequence number. Any
//! other invalid frame is damage.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_logic::ids::{LogPosition, NodeId};

use super::reader::{Decoded, Reader, invalid};

const HEADER_BYTES: usize = 48;
const FRAME_HEADER: usize = 16;

/// The logs of all groups.
#[derive(Default)]
pub(super) struct Log {
    pub groups: BTreeMap<u32, GroupLog>,
    /// The sequence number of the next frame; `None` before the first segment.
    seq: Option<u64>,
}

#[derive(Default)]
pub(super) struct GroupLog {
    /// The position and the file name of the newest snapshot.
    pub snapshot: Option<(LogPosition, String)>,
    pub last: LogPosition,
    /// The newest entries up to `last`. Older ones were compacted, or were in segments that no longer exist.
    entries: VecDeque<Place>,
}

/// Where the data of an entry is.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub is_command: bool,
    pub segment: u32,
    pub offset: u32,
    pub length: u32,
}

impl GroupLog {
    /// Returns the entries after the snapshot.
    pub fn tail(&self) -> Decoded<impl Iterator<Item = Place>> {
        let covered = self.snapshot.as_ref().map_or(0, |(position, _)| position.index);
        let needed =
            self.last.index.checked_sub(covered).ok_or(invalid("the log ends before its snapshot"))?;
        let skipped = (self.entries.len() as u64).checked_sub(needed);
        let skipped = skipped.ok_or_else(|| invalid(format!("the entries after {covered} are missing")))?;
        Ok(self.entries.iter().skip(skipped as usize).copied())
    }

    /// Keeps the entries before `index`.
    fn truncate(&mut self, index: u64) {
        let dropped = self.last.index.saturating_add(1).saturating_sub(index);
        self.entries.truncate((self.entries.len() as u64).saturating_sub(dropped) as usize);
    }
}

impl Log {
    /// Reads the next segment.
    pub fn add_segment(&mut self, number: u32, node: NodeId, bytes: &Bytes) -> Decoded<()> {
        let (block, first) = header(bytes, number, node)?;
        if self.seq.is_some_and(|seq| seq != first) {
            return Err(invalid("frames are missing at the end of the segment before it"));
        }
        let mut offset = block;
        let mut seq = first;
        while let Some(payload) = frame(bytes, number, offset, |found| found == seq) {
            let end = offset + FRAME_HEADER + payload.len();
            self.records(Reader(payload), number, end).map_err(|why| why.within(format!("frame {seq}")))?;
            offset = end.next_multiple_of(block);
            seq = seq.saturating_add(1);
        }
        let is_later = |found: u64| (seq..=seq.saturating_add((bytes.len() / block) as u64)).contains(&found);
        let mut rest = (offset..bytes.len()).step_by(block);
        if seq == first || rest.any(|offset| frame(bytes, number, offset, is_later).is_some()) {
            return Err(invalid(format!("frame {seq} at byte {offset} has a wrong checksum")));
        }
        self.seq = Some(seq);
        Ok(())
    }

    /// Reads the records of a frame that ends at byte `end` of its segment.
    fn records(&mut self, mut input: Reader, segment: u32, end: usize) -> Decoded<()> {
        const HARD_STATE_BYTES: u64 = 17;
        while !input.is_empty() {
            let kind = input.u8()?;
            let group = input.u32()?;
            // It only counts the records that follow.
            if kind == 6 {
                continue;
            }
            let log = self.groups.entry(group).or_default();
            match kind {
                1 => {
                    let first = input.u64()?;
                    let count = input.u32()?;
                    if first == 0 || first - 1 > log.last.index {
                        return Err(invalid(format!("entry {first} follows entry {}", log.last.index)));
                    }
                    log.truncate(first);
                    for position in 0..u64::from(count) {
                        let term = input.u64()?;
                        let is_command = input.u8()? == 1;
                        let length = input.bytes()?.len();
                        let offset = (end - input.0.len() - length) as u32;
                        log.entries.push_back(Place { is_command, segment, offset, length: length as u32 });
                        log.last = LogPosition { index: first.saturating_add(position), term };
                    }
                }
                2 => drop(input.take(HARD_STATE_BYTES)?),
                3 => {
                    let to = input.position()?;
                    let keeps_tail = input.u8()? == 1;
                    if !keeps_tail {
                        log.last = to;
                    }
                    let compacted =
                        (log.entries.len() as u64).saturating_sub(log.last.index.saturating_sub(to.index));
                    log.entries.drain(..compacted as usize);
                }
                4 => log.snapshot = Some(snapshot(&mut input)?),
                // The state at the start of a segment.
                5 => {
                    let _ = input.take(HARD_STATE_BYTES)?;
                    let _ = input.position()?;
                    let last = input.position()?;
                    if self.seq.is_some() && last != log.last {
                        return Err(invalid(format!(
                            "the log of group {group} ends at {}, not at {last}",
                            log.last
                        )));
                    }
                    log.last = last;
                    log.snapshot = if input.u8()? == 1 { Some(snapshot(&mut input)?) } else { None };
                }
                _ => return Err(invalid(format!("a record has the unknown kind {kind}"))),
            }
        }
        Ok(())
    }
}

/// Checks the header of a segment. Returns the block size, and the sequence number of the first frame.
fn header(bytes: &Bytes, number: u32, node: NodeId) -> Decoded<(usize, u64)> {
    let mut input = Reader(bytes.clone());
    let magic = input.take(12)?;
    let block = input.u32()?;
    let found = input.u64()?;
    let owner = NodeId(input.u64()?);
    let first = input.u64()?;
    let _ = input.u32()?;
    let crc = input.u32()?;
    let is_valid = magic == b"QUORWAL\0\x01\0\0\0"[..] && (512..=65536).contains(&block);
    if !is_valid || crc != crc32fast::hash(&bytes[..HEADER_BYTES - 4]) || u32::try_from(bytes.len()).is_err()
    {
        return Err(invalid("the header is invalid"));
    }
    if (found, owner) != (number.into(), node) {
        return Err(invalid(format!("it is segment {found} of {owner}")));
    }
    Ok((block as usize, first))
}

/// Returns the payload of the frame at `offset`, if it is intact and has a wanted sequence number.
fn frame(bytes: &Bytes, number: u32, offset: usize, is_wanted: impl Fn(u64) -> bool) -> Option<Bytes> {
    let mut input = Reader(bytes.slice(offset.min(bytes.len())..));
    let length = input.u32().ok()?;
    let crc = input.u32().ok()?;
    let seq = input.u64().ok()?;
    let payload = input.take(length.into()).ok()?;
    if length == 0 || !is_wanted(seq) {
        return None;
    }
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&u64::from(number).to_le_bytes());
    hasher.update(&seq.to_le_bytes());
    hasher.update(&length.to_le_bytes());
    hasher.update(&payload);
    (hasher.finalize() == crc).then_some(payload)
}

/// Reads the position, digest, file name and membership of a snapshot.
fn snapshot(input: &mut Reader) -> Decoded<(LogPosition, String)> {
    let position = input.position()?;
    let _ = input.u32()?;
    let name = input.bytes()?;
    let _ = input.bytes()?;
    let name = String::from_utf8(name.to_vec()).ok().filter(|name| !name.contains('/'));
    Ok((position, name.ok_or(invalid("a snapshot has an invalid name"))?))
}
