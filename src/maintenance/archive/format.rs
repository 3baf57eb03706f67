//! The format of a file of changes: a header line, and then a sequence of points, each followed by its blocks. Files
//! can therefore be merged by concatenating their points.

use std::borrow::Cow;
use std::io::{self, Read};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::names::{Position, Span};
use crate::logic::access::Roster;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Event, Label, LeaseId, LoadedLease, Revision};
use crate::logic::messagepack;
use crate::maintenance::backup::{BackupError, MAX_PART, read_frame};
use crate::messages::backup::frame;

/// The first line of a file.
pub(super) const FORMAT: &[u8] = b"quorate changes 1\n";

/// A point is late if the follower has not seen the cluster for this long before it.
pub(super) const LATE_MS: u64 = 3000;

/// The first byte of a frame's body says how the rest is encoded.
const PLAIN: u8 = 0;
const ZSTD: u8 = 1;
/// A shorter body gains too little from compression.
const COMPRESSED_BYTES: usize = 512;

/// How the encoding of [`Block::Changes`] begins.
const OF_CHANGES: &[u8] = b"\x81\xa7Changes";

/// A consistent cut of all shards. The blocks that follow it contain everything that changed since the previous point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub unix_ms: u64,
    /// The time until which the previous point was still the state of the cluster.
    pub since_ms: u64,
    pub shards: Vec<ShardPoint>,
    /// Whether one of the blocks contains the users.
    pub has_users: bool,
    /// The digests of all users and of all leases, so that a restarted follower saves them only if they differ.
    pub users: u64,
    pub leases: u64,
    /// The number of blocks that follow.
    pub blocks: u64,
}

/// One shard's revisions in a point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardPoint {
    /// The shard's revision at the previous point.
    pub after: Revision,
    pub revision: Revision,
    /// The timestamp of the change at `revision`, or 0. Used to check that a cluster still has the same history.
    pub label_ms: u64,
}

impl Point {
    pub(crate) fn position(&self) -> Position {
        Position::new(self.shards.iter().map(|shard| shard.revision), self.unix_ms)
    }

    /// Whether the users are unchanged and at most one shard has changed. Each revision of that shard is then a
    /// consistent cut.
    pub(super) fn is_divisible(&self) -> bool {
        !self.has_users && !self.spans_shards()
    }

    /// Whether several shards have changed.
    pub(super) fn spans_shards(&self) -> bool {
        self.shards.iter().filter(|shard| shard.revision > shard.after).count() > 1
    }

    /// Whether the times between `since_ms` and the point cannot be restored.
    pub(super) fn follows_gap(&self) -> bool {
        !self.is_divisible() && self.unix_ms.saturating_sub(self.since_ms) > LATE_MS
    }
}

/// A change of a key. TTLs are the time remaining at the point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    /// The records before and after the change.
    pub event: Event,
    pub label: Option<Label>,
}

/// A part of what has changed up to a point.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Block {
    /// Changes of one shard. Within a point they run from the newest to the oldest, across its blocks.
    Changes(ShardId, Vec<Change>),
    /// All leases have ended, apart from those that the next blocks grant.
    AllLeasesEnded,
    Granted(Vec<LoadedLease>),
    /// These leases have ended. A lease to which a key is still attached at this point is restored anyway.
    Ended(Vec<LeaseId>),
    /// All users and roles.
    Users(Box<Roster>),
    /// The name of a verified base, recorded so that its loss can be detected.
    Base(String),
}

impl Point {
    pub(crate) fn encode(&self) -> Vec<u8> {
        pack(rmp_serde::to_vec(self))
    }
}

impl Block {
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Permissions omit their empty fields, so they must be encoded with field names.
        let has_names = matches!(self, Block::Users(_));
        pack(if has_names { rmp_serde::to_vec_named(self) } else { rmp_serde::to_vec(self) })
    }
}

fn pack(encoded: Result<Vec<u8>, rmp_serde::encode::Error>) -> Vec<u8> {
    let encoded = encoded.expect("plain data has a MessagePack form");
    assert!(encoded.len() < MAX_PART as usize, "a block must be short enough for its readers");
    if encoded.len() < COMPRESSED_BYTES {
        return frame(&[&[PLAIN], &encoded[..]].concat());
    }
    let compressed = zstd::bulk::compress(&encoded, 1).expect("bytes in memory can be compressed");
    frame(&[&[ZSTD], &compressed[..]].concat())
}

fn expand(body: &[u8]) -> Result<Cow<'_, [u8]>, BackupError> {
    match body.split_first() {
        Some((&PLAIN, encoded)) => Ok(encoded.into()),
        Some((&ZSTD, compressed)) => {
            let mut expanded = Vec::new();
            let read = zstd::Decoder::with_buffer(compressed)
                .and_then(|decoder| decoder.take(MAX_PART.into()).read_to_end(&mut expanded));
            read.map(|_| expanded.into()).map_err(|error| BackupError::Damaged(error.to_string()))
        }
        _ => Err(damaged("a block has an unknown encoding")),
    }
}

fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, BackupError> {
    messagepack::from_slice(encoded).map_err(|error| BackupError::Damaged(error.to_string()))
}

fn unpack<T: DeserializeOwned>(body: &[u8]) -> Result<T, BackupError> {
    decode(&expand(body)?)
}

/// Returns the prefix that all keys from `start` to `end` have. An empty `end` is no limit.
pub(crate) fn common_prefix(start: &Bytes, end: &[u8]) -> Bytes {
    start.slice(..start.iter().zip(end).take_while(|(one, other)| one == other).count())
}

/// Reads a file of changes, and checks it against its name. [`BackupError::Refused`] stands for a newer format.
pub(super) struct Decoder<R> {
    from: R,
    span: Span,
    /// The last point read. Its `blocks` field counts the blocks that are still unread.
    last: Option<Point>,
}

impl<R: Read> Decoder<R> {
    pub(super) fn new(mut from: R, span: Span) -> Result<Self, BackupError> {
        let mut line = Vec::new();
        let read = from.by_ref().take(FORMAT.len() as u64).read_to_end(&mut line);
        read.map_err(|error| BackupError::Io("read", error))?;
        let is_newer = || {
            let version = line.strip_prefix(&FORMAT[..FORMAT.len() - 2]);
            matches!(version, Some([b'2'..=b'9', b'\n']))
        };
        match &line[..] {
            FORMAT => Ok(Decoder { from, span, last: None }),
            _ if is_newer() => Err(BackupError::Refused(String::new())),
            _ if FORMAT.starts_with(&line) => Err(damaged("unexpected end of file")),
            _ => Err(damaged("it does not begin like a file of changes")),
        }
    }

    /// Skips any unread blocks, and returns the next point, or `None` at the end of the file.
    pub(super) fn point(&mut self) -> Result<Option<Point>, BackupError> {
        while self.next_body()?.is_some() {}
        if self.last.as_ref().is_some_and(|last| last.position() == self.span.to) {
            let rest = io::copy(&mut self.from.by_ref().take(1), &mut io::sink());
            let rest = rest.map_err(|error| BackupError::Io("read", error))?;
            return if rest == 0 { Ok(None) } else { Err(damaged("it continues after its last point")) };
        }
        let point: Point = unpack(&read_frame(&mut self.from)?)?;
        let afters = || point.shards.iter().map(|shard| shard.after);
        let (before, is_next) = match &self.last {
            Some(last) => (last.position(), afters().eq(last.shards.iter().map(|shard| shard.revision))),
            None => (self.span.from, Position::new(afters(), 0).sum == self.span.from.sum),
        };
        let grows = point.shards.iter().all(|shard| shard.after <= shard.revision);
        if !(is_next && grows && before < point.position() && point.position() <= self.span.to) {
            return Err(damaged("it has other changes than its name says"));
        }
        self.last = Some(point.clone());
        Ok(Some(point))
    }

    /// Returns the next block of the last point, except for changes among which no key can have this prefix. Without
    /// a prefix, all changes are skipped.
    pub(super) fn block(&mut self, prefix: Option<&[u8]>) -> Result<Option<Block>, BackupError> {
        let block = loop {
            let Some(body) = self.next_body()? else { return Ok(None) };
            let encoded = expand(&body)?;
            // Keys are encoded as they are, and a search is far quicker than decoding.
            let is_found = |prefix| memchr::memmem::find(&encoded, prefix).is_some();
            if !encoded.starts_with(OF_CHANGES) || prefix.is_some_and(is_found) {
                break decode(&encoded)?;
            }
        };
        if let (Block::Changes(shard, changes), Some(point)) = (&block, &self.last) {
            let shard = (shard.0 as usize).checked_sub(1).and_then(|index| point.shards.get(index));
            let fits = |change: &Change| {
                shard.is_some_and(|it| {
                    it.after < change.event.revision() && change.event.revision() <= it.revision
                })
            };
            if shard.is_none() || !changes.iter().all(fits) {
                return Err(damaged("a change lies outside of its point"));
            }
        }
        Ok(Some(block))
    }

    fn next_body(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        let Some(last) = self.last.as_mut().filter(|last| last.blocks > 0) else { return Ok(None) };
        last.blocks -= 1;
        read_frame(&mut self.from).map(Some)
    }
}

fn damaged(why: &str) -> BackupError {
    BackupError::Damaged(why.to_owned())
}

#[cfg(test)]
mod tests {
    use seeds::values::check_round_trips;

    use super::*;
    use crate::logic::kv::op::Record;
    use crate::messages::backup::PART_HEADER_BYTES;

    fn count(bytes: &[u8], span: Span) -> Result<usize, BackupError> {
        let mut decoder = Decoder::new(bytes, span)?;
        let mut blocks = 0;
        while decoder.point()?.is_some() {
            while decoder.block(Some(&[]))?.is_some() {
                blocks += 1;
            }
        }
        Ok(blocks)
    }

    #[test]
    fn each_point_and_block_is_read_as_it_was_written() {
        check_round_trips(500, |point: &Point| unpack(&point.encode()[PART_HEADER_BYTES..]));
        check_round_trips(5000, |block: &Block| unpack(&block.encode()[PART_HEADER_BYTES..]));
    }

    #[test]
    fn only_changes_without_the_prefix_are_skipped() {
        let shards = vec![ShardPoint { after: 1, revision: 2, label_ms: 0 }];
        let mut file =
            [FORMAT, &Point { unix_ms: 1, shards, blocks: 3, ..Point::default() }.encode()].concat();
        for key in ["app/a", "web/a"] {
            let value = vec![7; 2 * COMPRESSED_BYTES].into();
            let record = Record { key: key.into(), value, modified: 2, ..Record::default() };
            let change = Change { event: Event { record, previous: None }, label: None };
            file.extend(Block::Changes(ShardId(1), vec![change]).encode());
        }
        file.extend(Block::AllLeasesEnded.encode());
        let count = |prefix: Option<&[u8]>| {
            let span = Span { from: Position::new([1], 0), to: Position::new([2], 1) };
            let mut decoder = Decoder::new(&file[..], span).expect("it begins well");
            decoder.point().expect("it is whole");
            std::iter::from_fn(|| decoder.block(prefix).expect("it is whole")).count()
        };
        for (start, end, expected) in
            [("", "", 3), ("web/", "web0", 2), ("app/a", "app/a\0", 2), ("db", "db\0", 1)]
        {
            assert_eq!(count(Some(&common_prefix(&start.into(), end.as_bytes()))), expected, "{start}");
        }
        assert_eq!(count(None), 1, "only the leases remain");
    }

    #[test]
    fn a_truncated_modified_or_renamed_file_is_rejected() {
        let mut good = FORMAT.to_vec();
        for (after, length) in [(1, 5), (2, 2 * COMPRESSED_BYTES)] {
            let shards = vec![ShardPoint { after, revision: after + 1, label_ms: 0 }];
            good.extend(Point { unix_ms: after, shards, blocks: 1, ..Point::default() }.encode());
            let record = Record { value: vec![7; length].into(), modified: after + 1, ..Record::default() };
            let change = Change { event: Event { record, previous: None }, label: None };
            good.extend(Block::Changes(ShardId(1), vec![change]).encode());
        }
        let span = Span { from: Position::new([1], 0), to: Position::new([3], 2) };
        assert_eq!(count(&good, span).expect("it is whole"), 2);
        for position in 0..good.len() {
            assert!(matches!(count(&good[..position], span), Err(BackupError::Damaged(_))), "{position}");
            let mut bad = good.clone();
            bad[position] ^= 1;
            assert!(matches!(count(&bad, span), Err(BackupError::Damaged(_))), "{position}");
        }
        assert!(count(&good, Span { from: Position::new([0], 0), ..span }).is_err());
        assert!(count(&good, Span { to: Position::new([2], 1), ..span }).is_err());
        assert!(matches!(count(b"quorate changes 2\n", span), Err(BackupError::Refused(_))));
    }
}
