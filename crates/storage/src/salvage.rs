//! Reading what is left of a damaged log, without changing, creating or locking a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::frame::{self, FRAME_HEADER, FrameHeader, SegmentHeader};
use super::record::{self, Change, Reader, Record, ShardMeta};
use super::seal::{SEAL_BYTES, Seal, checksum_of_states};
use super::segment::{segment_id, segment_name};
use quorate_logic::ids::{Index, LogPosition, ShardId};
use quorate_logic::raft::entry::{Entry, Incarnation};

/// The smallest block size. Every frame begins at a multiple of it.
const SECTOR: usize = 512;

/// The length of the payload that notes a successor. Every record is longer.
const NOTE_BYTES: usize = 4;

/// The readable parts of a log.
#[doc(hidden)]
#[derive(Default)]
pub struct LogRemains {
    pub shards: BTreeMap<ShardId, ShardRemains>,
    /// One sentence for each damage.
    pub findings: Vec<String>,
    /// The sequence number of the next frame.
    seq: Option<u64>,
}

/// The readable parts of the log of a shard.
#[doc(hidden)]
#[derive(Default)]
pub struct ShardRemains {
    meta: ShardMeta,
    /// All that the files still have, even if they were compacted. There may be gaps.
    pub entries: BTreeMap<Index, Entry>,
    /// Whether an unreadable frame may have had entries after [`last`](Self::last).
    pub may_continue: bool,
}

impl ShardRemains {
    /// Returns the last entry that the replica is known to have had.
    pub fn last(&self) -> LogPosition {
        let of_snapshot = self.meta.snapshot.as_ref().map(|mark| mark.meta.last);
        of_snapshot.filter(|last| last.index > self.meta.last.index).unwrap_or(self.meta.last)
    }

    /// Whether the replica was never removed from its shard, or added to it later.
    pub fn is_first_incarnation(&self) -> bool {
        self.meta.incarnation == Incarnation::default()
    }

    /// Drops the entries that a log with this one cannot have: an unreadable frame has replaced them.
    fn agree_with(&mut self, known: LogPosition) {
        if self.entries.get(&known.index).is_some_and(|entry| entry.term != known.term) {
            self.entries.split_off(&known.index);
        }
    }

    fn apply(&mut self, record: Record, payload: &[u8]) -> Result<(), &'static str> {
        match record {
            Record::Begin | Record::Change(Change::Commit(_) | Change::Compact { keep_tail: true, .. }) => {}
            Record::Meta(meta) => {
                let kept = if meta.incarnation == self.meta.incarnation { meta.last.index } else { 0 };
                self.entries.split_off(&kept.saturating_add(1));
                self.agree_with(meta.last);
                self.meta = meta;
                self.may_continue = false;
            }
            Record::Entries { first, spans } => {
                self.entries.split_off(&first);
                for (index, span) in (first..Index::MAX).zip(spans) {
                    let entry =
                        record::decode_entry(index, &payload[span.at as usize..][..span.length as usize])?;
                    self.meta.last = entry.position();
                    self.entries.insert(index, entry);
                }
                self.may_continue = false;
            }
            Record::Change(Change::Incarnation(incarnation)) => {
                *self = ShardRemains::default();
                self.meta.incarnation = incarnation;
            }
            Record::Change(Change::HardState(hard_state)) => self.meta.hard_state = hard_state,
            Record::Change(Change::Snapshot(mark)) => {
                self.agree_with(mark.meta.last);
                self.meta.snapshot = Some(mark);
                self.meta.last = self.last();
            }
            Record::Change(Change::Compact { to, keep_tail: false }) => {
                self.entries.clear();
                self.meta.last = to;
            }
        }
        Ok(())
    }
}

/// Returns the names in a directory; none if it is missing.
pub(crate) fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Reads a file, with zeros for the pages that the device cannot return.
pub(crate) fn read_around_errors(path: &Path) -> io::Result<Vec<u8>> {
    const PAGE: usize = 4096;
    fs::read(path).or_else(|_| {
        let file = File::open(path)?;
        let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(length)?;
        bytes.resize(length, 0);
        for (offset, page) in (0..).step_by(PAGE).zip(bytes.chunks_mut(PAGE)) {
            if file.read_exact_at(page, offset).is_err() {
                page.fill(0);
            }
        }
        Ok(bytes)
    })
}

/// Returns the salt of the first valid frame. Frames from earlier uses of the file can only follow those of this use.
fn find_salt(bytes: &[u8]) -> Option<u64> {
    (SECTOR..bytes.len()).step_by(SECTOR).find_map(|at| {
        let header = FrameHeader::read(&bytes[at..]).filter(|header| header.length != SEAL_BYTES)?;
        frame::open(&bytes[at..], header.salt).map(|_| header.salt)
    })
}

impl LogRemains {
    /// Reads the log in a directory, which may be missing.
    ///
    /// # Errors
    /// If the directory or a file cannot be opened.
    pub fn read(dir: &Path) -> io::Result<LogRemains> {
        let mut ids: Vec<u32> = names_in(dir)?.iter().filter_map(|name| segment_id(name)).collect();
        ids.sort_unstable();
        let mut log = LogRemains::default();
        if ids.is_empty() {
            log.lose("the log is missing".to_owned());
        }
        for id in &ids {
            let name = segment_name(*id);
            let is_followed = log.segment(&name, &read_around_errors(&dir.join(&name))?);
            let next = id.saturating_add(1);
            if (is_followed || ids.last() != Some(id)) && !ids.contains(&next) {
                log.lose(format!("{} is missing", segment_name(next)));
                log.seq = None;
            }
        }
        Ok(log)
    }

    fn lose(&mut self, finding: String) {
        self.findings.push(finding);
        self.shards.values_mut().for_each(|shard| shard.may_continue = true);
    }

    /// Notes that all frames before `seq` were written. The unread ones begin at this offset.
    fn advance(&mut self, seq: u64, name: &str, offset: usize) {
        if let Some(expected) = self.seq.filter(|expected| *expected < seq) {
            self.lose(format!(
                "{name} is damaged at byte {offset}: frames {expected} to {} are lost",
                seq - 1
            ));
        }
        self.seq = self.seq.max(Some(seq));
    }

    /// Reads a segment, and returns whether another one has followed it.
    fn segment(&mut self, name: &str, bytes: &[u8]) -> bool {
        let header =
            SegmentHeader::decode(name, bytes).inspect_err(|error| self.findings.push(error.finding())).ok();
        let Some(salt) = header.map(|header| header.salt).or_else(|| find_salt(bytes)) else {
            self.lose(format!("{name} has no readable frame"));
            return false;
        };
        let block = header.map_or(SECTOR as u32, |header| header.block);
        if let Some(header) = header {
            self.advance(header.first_seq, name, 0);
        }
        let seal = bytes.chunks(block as usize).rev().find_map(|block| Seal::decode(block, salt));
        let mut end = block as usize;
        for (offset, seq, payload) in frame::scan(bytes, salt, block) {
            if Some(seq) < self.seq {
                self.lose(format!("{name} has the outdated frame {seq} at byte {offset}"));
                return false;
            }
            self.advance(seq, name, end);
            if payload.len() == NOTE_BYTES {
                return true;
            }
            self.compare(seal);
            if let Err(reason) = self.frame(payload) {
                self.lose(format!("{name} has {reason} at byte {offset}"));
            }
            self.seq = Some(seq.saturating_add(1));
            end = offset + frame::padded(FRAME_HEADER + payload.len(), block);
        }
        if let Some(seal) = seal {
            self.advance(seal.seq, name, end);
        }
        self.compare(seal);
        if let Some(header) = header.filter(|header| header.bytes > bytes.len() as u64) {
            self.lose(format!("{name} has only {} of its {} bytes", bytes.len(), header.bytes));
        }
        false
    }

    /// Notes that the ends of all shards are known, if a seal at this place confirms them.
    fn compare(&mut self, seal: Option<Seal>) {
        let states = self.shards.iter().map(|(id, shard)| (*id, &shard.meta));
        if seal.is_some_and(|seal| Some(seal.seq) == self.seq && seal.states == checksum_of_states(states)) {
            self.shards.values_mut().for_each(|shard| shard.may_continue = false);
        }
    }

    fn frame(&mut self, payload: &[u8]) -> Result<(), &'static str> {
        let mut reader = Reader::new(payload);
        while let Some((id, record)) = reader.record()? {
            if record != Record::Begin {
                let new =
                    || ShardRemains { may_continue: !self.findings.is_empty(), ..ShardRemains::default() };
                self.shards.entry(id).or_insert_with(new).apply(record, payload)?;
            }
        }
        Ok(())
    }
}
