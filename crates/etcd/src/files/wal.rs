//! Reads etcd's log, in time and memory that are bounded by the bytes that its files really have.
//!
//! ```text
//! segment := frame... zeros                   SEQUENCE-INDEX.wal, both in hexadecimal
//! frame   := length(u64) record padding       little-endian; the top byte is 0, or 128 plus the length of the padding
//! record  := kind, checksum, data             protobuf; CRC-32C of the data of all records so far
//! ```
//!
//! An entry replaces those with the same or a higher index.

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message;
use quorate_logic::ids::LogPosition;

use super::{Error, damaged};
use crate::logic::proto::stored::{Entry, EntryKind, Record, RecordKind, State};

/// Four times the largest value of the store.
const MAX_RECORD_BYTES: u64 = 32 << 20;
/// The length with which etcd creates a segment.
const SEGMENT_BYTES: u64 = 64_000_000;
/// The unit that a disk writes completely or not at all.
const SECTOR: u64 = 512;
/// Leaves room for the terms and entries of the new cluster.
const MAX_NUMBER: u64 = 1 << 60;

/// The data of a record: the IDs of the member and the cluster, or the index and the term of a snapshot.
#[derive(Clone, PartialEq, Message)]
struct Pair(#[prost(uint64, tag = 1)] u64, #[prost(uint64, tag = 2)] u64);

/// What the segments have said so far.
#[derive(Default)]
pub struct Wal {
    pub member: u64,
    pub cluster: u64,
    pub term: u64,
    pub commit: u64,
    /// The recorded snapshots.
    pub snapshots: Vec<LogPosition>,
    /// The entries that the caller wants to keep.
    pub entries: Vec<Entry>,
    pub last: LogPosition,
    /// Whether the last normal entry lacks its kind.
    pub(super) omits_kind: bool,
    /// The index from which on no entry is missing.
    first: u64,
    /// The first entry of each term.
    terms: Vec<LogPosition>,
    /// `None` before the first record. Earlier segments may have been deleted.
    checksum: Option<u32>,
}

/// Returns the sequence number in the name of a segment.
pub fn sequence_of(name: &str) -> Option<u64> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).and(u64::from_str_radix(sequence, 16)).ok()
}

/// Whether the part of a record in some sector is all zeros, as it was before the write.
fn has_empty_sector(frame: &[u8], offset: u64) -> bool {
    let (first, rest) = frame.split_at(frame.len().min((SECTOR - offset % SECTOR) as usize));
    [first].into_iter().chain(rest.chunks(SECTOR as usize)).any(|part| part.iter().all(|byte| *byte == 0))
}

impl Wal {
    /// Reads the next segment, which has this length. Only the last one may end with an incomplete write.
    pub fn read_segment(
        &mut self,
        mut file: impl Read,
        length: u64,
        is_last: bool,
        keep: &mut dyn FnMut(&Entry) -> bool,
    ) -> Result<(), Error> {
        let mut offset = 0;
        while offset < length {
            let mut head = [0; 8];
            let read = file.read_exact(&mut head).and_then(|()| {
                let padding = if head[7] >= 128 { u64::from(head[7] & 7) } else { 0 };
                let size = u64::from_le_bytes(head) << 8 >> 8;
                let wanted = if size > MAX_RECORD_BYTES { 0 } else { size + padding };
                if wanted > length - offset {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let mut frame = vec![0; wanted as usize];
                file.read_exact(&mut frame).map(|()| (size, Bytes::from(frame)))
            });
            let (size, frame) = match read {
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error.into()),
                // The last write of a segment goes beyond the space that was allocated for it.
                Err(_) if is_last && length >= SEGMENT_BYTES => break,
                Err(_) => return damaged(format!("it is truncated, within the record at byte {offset}")),
                Ok(_) if head == [0; 8] => break,
                Ok((size, _)) if size == 0 || size > MAX_RECORD_BYTES => {
                    return damaged(format!("the record at byte {offset} has the invalid length {size}"));
                }
                Ok(read) => read,
            };
            match Record::decode(frame.slice(..size as usize)).ok().filter(|record| self.follows(record)) {
                Some(record) if offset > 0 || record.kind() == RecordKind::Checksum => {
                    if self.add(&record, keep).is_none() {
                        return damaged(format!("the record at byte {offset} is invalid"));
                    }
                }
                None if is_last && has_empty_sector(&frame, offset + 8) => break,
                _ if offset == 0 => return damaged("it does not continue the log"),
                _ => return damaged(format!("the checksum of the record at byte {offset} does not match")),
            }
            offset += 8 + frame.len() as u64;
        }
        if offset == 0 { damaged("it is empty") } else { Ok(()) }
    }

    /// Checks the checksum of a record, and continues with it.
    fn follows(&mut self, record: &Record) -> bool {
        let expected = match self.checksum {
            None => record.checksum,
            Some(before) => crc32c::crc32c_append(before, &record.data),
        };
        self.checksum = Some(expected);
        record.checksum == expected
    }

    fn add(&mut self, record: &Record, keep: &mut dyn FnMut(&Entry) -> bool) -> Option<()> {
        let data = record.data.clone();
        match record.kind() {
            RecordKind::Identity => {
                let Pair(member, cluster) = Pair::decode(data).ok()?;
                if self.member != 0 && (self.member, self.cluster) != (member, cluster) {
                    return None;
                }
                self.member = member;
                self.cluster = cluster;
            }
            RecordKind::Entry => {
                let entry = Entry::decode(data).ok()?;
                if entry.index == 0 || entry.index.max(entry.term) > MAX_NUMBER {
                    return None;
                }
                self.append(LogPosition { index: entry.index, term: entry.term });
                if entry.is(EntryKind::Normal) {
                    self.omits_kind = entry.kind.is_none();
                }
                if keep(&entry) {
                    self.entries.push(entry);
                }
            }
            RecordKind::State => {
                let state = State::decode(data).ok().filter(|state| state.term <= MAX_NUMBER)?;
                self.term = state.term;
                self.commit = state.commit;
            }
            RecordKind::Snapshot => {
                let Pair(index, term) =
                    Pair::decode(data).ok().filter(|pair| pair.0.max(pair.1) <= MAX_NUMBER)?;
                self.snapshots.push(LogPosition { index, term });
            }
            RecordKind::Checksum => {}
            RecordKind::Invalid => return None,
        }
        Some(())
    }

    fn append(&mut self, position: LogPosition) {
        let index = position.index;
        if index <= self.last.index {
            self.entries.truncate(self.entries.partition_point(|entry| entry.index < index));
            self.terms.truncate(self.terms.partition_point(|first| first.index < index));
        }
        assert!(self.entries.last().is_none_or(|kept| kept.index < index), "the entries must ascend");
        assert!(
            self.terms.last().is_none_or(|first| first.index < index),
            "each term must begin after the last"
        );
        // A gap follows a snapshot from the leader.
        if self.first == 0 || index < self.first || index > self.last.index + 1 {
            self.first = index;
        }
        if self.terms.last().is_none_or(|first| first.term != position.term) {
            self.terms.push(position);
        }
        self.last = position;
    }

    /// Drops the entries that a snapshot replaces. Those that lead up to it stay.
    pub fn start_after(&mut self, snapshot: LogPosition) -> Result<(), Error> {
        let leads_up = (self.first..=self.last.index).contains(&snapshot.index)
            && self.position(snapshot.index) == snapshot;
        if !self.last.is_later_than(snapshot) {
            self.last = snapshot;
        } else if self.first > snapshot.index + 1 || self.last.index <= snapshot.index {
            return damaged(format!("the entries after the snapshot at {} are missing", snapshot.index));
        }
        if !leads_up {
            self.first = snapshot.index + 1;
        }
        assert!(self.first <= snapshot.index + 1, "the log must continue the snapshot without a gap");
        assert!(self.last.index >= snapshot.index, "the log must not end before the snapshot");
        let valid = self.first..=self.last.index;
        self.entries.retain(|entry| valid.contains(&entry.index));
        self.terms.retain(|first| first.term > snapshot.term && first.index > snapshot.index);
        self.terms.insert(0, snapshot);
        if self.member == 0 || self.cluster == 0 || self.commit > self.last.index {
            return damaged("it lacks the ID of the member, or committed entries");
        }
        Ok(())
    }

    /// Whether the log begins with an empty database. Only a restore writes a snapshot in the first term.
    pub fn is_complete(&self) -> bool {
        self.first <= 1 && self.snapshots.iter().all(|snapshot| snapshot.term != 1)
    }

    /// Whether etcd has run on the log. A restore writes only the first term.
    pub fn has_election(&self) -> bool {
        self.term.max(self.last.term) > 1
    }

    /// Returns the snapshots that count.
    pub fn committed_snapshots(&self) -> impl Iterator<Item = LogPosition> {
        self.snapshots.iter().copied().filter(|snapshot| snapshot.index <= self.commit)
    }

    /// Returns the position of the entry with this index.
    pub fn position(&self, index: u64) -> LogPosition {
        let first = self.terms.iter().rfind(|first| first.index <= index);
        LogPosition { index, term: first.map_or(0, |first| first.term) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes records as etcd does.
    #[derive(Default)]
    struct Segment {
        bytes: Vec<u8>,
        checksum: u32,
    }

    impl Segment {
        fn after(checksum: u32) -> Segment {
            let mut segment = Segment { bytes: Vec::new(), checksum };
            segment.add(RecordKind::Checksum, Vec::new());
            segment.add(RecordKind::Identity, Pair(7, 9).encode_to_vec());
            segment
        }

        fn add(&mut self, kind: RecordKind, data: Vec<u8>) {
            self.checksum = crc32c::crc32c_append(self.checksum, &data);
            let record =
                Record { kind: kind.into(), checksum: self.checksum, data: data.into() }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            let top = if padding == 0 { 0 } else { 128 + padding as u64 };
            self.bytes.extend((record.len() as u64 | (top << 56)).to_le_bytes());
            self.bytes.extend(record.into_iter().chain(vec![0; padding]));
        }

        fn entries(mut self, term: u64, indexes: std::ops::RangeInclusive<u64>, bytes: usize) -> Segment {
            for index in indexes {
                self.add(
                    RecordKind::Entry,
                    Entry { kind: Some(0), term, index, data: vec![1; bytes].into() }.encode_to_vec(),
                );
            }
            self
        }
    }

    fn read(segments: &[&[u8]], index: u64, term: u64) -> Result<Vec<(u64, u64)>, Error> {
        let mut wal = Wal::default();
        for (number, bytes) in (1..).zip(segments) {
            wal.read_segment(*bytes, bytes.len() as u64, number == segments.len(), &mut |_| true)?;
        }
        wal.start_after(LogPosition { index, term })?;
        wal.entries.retain(|entry| entry.index > index);
        assert!(wal.entries.iter().all(|entry| wal.position(entry.index).term == entry.term));
        Ok(wal.entries.iter().map(|entry| (entry.index, entry.term)).collect())
    }

    #[test]
    fn later_entries_and_snapshots_replace_earlier_entries() {
        let first = Segment::after(0).entries(1, 1..=4, 3);
        let second = Segment::after(first.checksum).entries(2, 3..=3, 3);
        let both = [&first.bytes[..], &second.bytes];
        assert_eq!(read(&both, 1, 1).expect("whole"), [(2, 1), (3, 2)]);
        assert_eq!(read(&both, 2, 5).expect("the leader has sent a snapshot"), []);
        assert_eq!(read(&[&second.bytes], 2, 1).expect("a segment was purged"), [(3, 2)]);
        read(&[&second.bytes], 1, 1).expect_err("entry 2 is missing");
        read(&[&first.bytes, &first.bytes], 0, 0).expect_err("a segment is repeated");

        let with_gap = first.entries(3, 21..=21, 3);
        assert_eq!(read(&[&with_gap.bytes], 20, 3).expect("whole"), [(21, 3)]);
        read(&[&with_gap.bytes], 0, 0).expect_err("the snapshot is missing");
    }

    #[test]
    fn only_an_unwritten_sector_at_the_end_is_no_damage() {
        let whole = Segment::after(0).entries(1, 1..=2, 3).entries(1, 3..=3, 2000);
        let mut torn = whole.bytes.clone();
        torn[1024..].fill(0);
        assert_eq!(read(&[&torn], 0, 0).expect("a crash"), [(1, 1), (2, 1)]);
        read(&[&torn, &Segment::after(whole.checksum).bytes], 0, 0).expect_err("it is not the end");
        read(&[&whole.bytes[..1024]], 0, 0).expect_err("truncated");
        read(&[&[0; 4096]], 0, 0).expect_err("empty");

        let short = Segment::after(0).entries(1, 1..=3, 30).bytes;
        for (position, bit) in (0..short.len()).flat_map(|position| [(position, 1), (position, 64)]) {
            let mut bad = short.clone();
            bad[position] ^= bit;
            // Padding has no checksum.
            assert!(read(&[&bad], 0, 0).ok().is_none_or(|entries| entries.len() == 3), "{position}");
        }
    }
}
