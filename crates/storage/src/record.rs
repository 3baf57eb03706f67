//! The payload of a frame: a sequence of records, each for one shard.
//!
//! All numbers are little-endian and of fixed width. `docs/internals/storage.md` has the tables.

use bytes::{BufMut, Bytes};

use quorate_logic::ids::{Index, LogPosition, NodeId, ShardId, Term};
use quorate_logic::raft::entry::{Entry, HardState, Incarnation, Payload, SnapshotMark, SnapshotMeta};
use quorate_logic::raft::membership::Membership;

const ENTRIES: u8 = 1;
const HARD_STATE: u8 = 2;
const COMPACT: u8 = 3;
const SNAPSHOT: u8 = 4;
const META: u8 = 5;
const BEGIN: u8 = 6;
const COMMIT: u8 = 7;
const INCARNATION: u8 = 8;
const META_OF_INCARNATION: u8 = 9;

const NOOP: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Length of an entry's header: term, kind, length of the data.
pub(crate) const ENTRY_HEADER: usize = 13;

/// The position of an entry in the payload that it was decoded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntrySpan {
    /// Term of the entry.
    pub term: Term,
    /// Offset of its header within the payload.
    pub at: u32,
    /// Length including the header.
    pub length: u32,
}

/// The state of a shard without its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardMeta {
    /// The replica that the state belongs to.
    pub incarnation: Incarnation,
    /// Term and vote.
    pub hard_state: HardState,
    /// The commit index, as far as it is known.
    pub commit: Index,
    /// The position before the first entry.
    pub compacted: LogPosition,
    /// Position of the last entry.
    pub last: LogPosition,
    /// The latest snapshot.
    pub snapshot: Option<SnapshotMark>,
}

/// A change of a shard's state, except new entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A new replica replaces the stored one.
    Incarnation(Incarnation),
    /// Term and vote.
    HardState(HardState),
    /// The commit index, as far as it is known.
    Commit(Index),
    /// The log begins after `to`. Without `keep_tail`, all later entries are dropped as well.
    Compact { to: LogPosition, keep_tail: bool },
    /// A snapshot file is complete.
    Snapshot(SnapshotMark),
}

/// A decoded record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// Entries that replace everything from `first` on. To free an old segment, the log writes all entries of a shard
    /// again.
    Entries { first: Index, spans: Vec<EntrySpan> },
    /// Another change.
    Change(Change),
    /// The first record of a segment. Its shard ID is the number of shards whose state follows.
    Begin,
    /// The state of the shard when the segment was started.
    Meta(ShardMeta),
}

/// Appends a record with entries. Calls `each` with the span of every entry, relative to the start of `out`.
pub(crate) fn encode_entries(
    out: &mut Vec<u8>,
    shard: ShardId,
    entries: &[Entry],
    mut each: impl FnMut(EntrySpan),
) {
    let first = entries.first().expect("a record of entries holds at least one").index;
    head(out, ENTRIES, shard);
    out.put_u64_le(first);
    out.put_u32_le(length(entries.len()));
    for entry in entries {
        let at = out.len();
        out.put_u64_le(entry.term);
        match &entry.payload {
            Payload::Noop => put_data(out, NOOP, &[]),
            Payload::Command(data) => put_data(out, COMMAND, data),
            Payload::Membership(membership) => put_data(out, MEMBERSHIP, &membership.to_bytes()),
        }
        each(EntrySpan { term: entry.term, at: length(at), length: length(out.len() - at) });
    }
}

/// Appends a record with another change.
pub(crate) fn encode_change(out: &mut Vec<u8>, shard: ShardId, change: &Change) {
    match change {
        Change::Incarnation(incarnation) => put_incarnation(head(out, INCARNATION, shard), *incarnation),
        Change::HardState(hard_state) => put_hard_state(head(out, HARD_STATE, shard), *hard_state),
        Change::Commit(index) => head(out, COMMIT, shard).put_u64_le(*index),
        Change::Compact { to, keep_tail } => {
            put_position(head(out, COMPACT, shard), *to);
            out.push(u8::from(*keep_tail));
        }
        Change::Snapshot(mark) => put_mark(head(out, SNAPSHOT, shard), mark),
    }
}

/// Appends the first record of a segment.
pub(crate) fn encode_begin(out: &mut Vec<u8>, shards: usize) {
    head(out, BEGIN, ShardId(length(shards)));
}

/// Appends the state of a shard.
pub(crate) fn encode_meta(out: &mut Vec<u8>, shard: ShardId, meta: &ShardMeta) {
    if meta.incarnation == Incarnation::default() {
        head(out, META, shard);
    } else {
        head(out, META_OF_INCARNATION, shard);
        put_incarnation(out, meta.incarnation);
    }
    put_hard_state(out, meta.hard_state);
    out.put_u64_le(meta.commit);
    put_position(out, meta.compacted);
    put_position(out, meta.last);
    out.push(u8::from(meta.snapshot.is_some()));
    if let Some(mark) = &meta.snapshot {
        put_mark(out, mark);
    }
}

/// Appends the beginning of a record, and returns `out` for the rest.
fn head(out: &mut Vec<u8>, kind: u8, shard: ShardId) -> &mut Vec<u8> {
    out.push(kind);
    out.put_u32_le(shard.0);
    out
}

fn put_position(out: &mut Vec<u8>, position: LogPosition) {
    out.put_u64_le(position.index);
    out.put_u64_le(position.term);
}

fn put_incarnation(out: &mut Vec<u8>, incarnation: Incarnation) {
    put_position(out, incarnation.birth);
    out.push(u8::from(incarnation.removed));
}

fn put_hard_state(out: &mut Vec<u8>, hard_state: HardState) {
    out.put_u64_le(hard_state.term);
    out.push(u8::from(hard_state.vote.is_some()));
    out.put_u64_le(hard_state.vote.map_or(0, |node| node.0));
}

fn put_data(out: &mut Vec<u8>, kind: u8, data: &[u8]) {
    out.push(kind);
    put_bytes(out, data);
}

fn put_bytes(out: &mut Vec<u8>, data: &[u8]) {
    out.put_u32_le(length(data.len()));
    out.extend_from_slice(data);
}

fn put_mark(out: &mut Vec<u8>, mark: &SnapshotMark) {
    put_position(out, mark.meta.last);
    out.put_u32_le(mark.digest);
    put_bytes(out, mark.name.as_bytes());
    put_bytes(out, &mark.meta.membership.to_bytes());
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("batches are limited so that a frame fits u32")
}

/// A cursor over the payload of a verified frame. Its errors describe invalid records, which only a bug or another
/// program can have written.
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

type Decoded<T> = Result<T, &'static str>;

impl<'a> Reader<'a> {
    /// Creates a cursor at the start of a payload.
    pub fn new(bytes: &'a [u8]) -> Self {
        Reader { bytes, at: 0 }
    }

    /// Returns the next record and its shard, or `None` at the end.
    pub fn record(&mut self) -> Decoded<Option<(ShardId, Record)>> {
        if self.at == self.bytes.len() {
            return Ok(None);
        }
        let kind = self.u8()?;
        let shard = ShardId(self.u32()?);
        let record = match kind {
            ENTRIES => self.entries()?,
            HARD_STATE => Record::Change(Change::HardState(self.hard_state()?)),
            COMMIT => Record::Change(Change::Commit(self.index()?)),
            COMPACT => Record::Change(Change::Compact { to: self.position()?, keep_tail: self.flag()? }),
            SNAPSHOT => Record::Change(Change::Snapshot(self.mark(shard)?)),
            BEGIN => Record::Begin,
            META => Record::Meta(self.meta(shard, Incarnation::default())?),
            INCARNATION => Record::Change(Change::Incarnation(self.incarnation()?)),
            META_OF_INCARNATION => {
                let incarnation = self.incarnation()?;
                Record::Meta(self.meta(shard, incarnation)?)
            }
            _ => return Err("a record of unknown kind"),
        };
        Ok(Some((shard, record)))
    }

    fn meta(&mut self, shard: ShardId, incarnation: Incarnation) -> Decoded<ShardMeta> {
        Ok(ShardMeta {
            incarnation,
            hard_state: self.hard_state()?,
            commit: self.index()?,
            compacted: self.position()?,
            last: self.position()?,
            snapshot: if self.flag()? { Some(self.mark(shard)?) } else { None },
        })
    }

    fn incarnation(&mut self) -> Decoded<Incarnation> {
        Ok(Incarnation { birth: self.position()?, removed: self.flag()? })
    }

    fn entries(&mut self) -> Decoded<Record> {
        let first = self.index()?;
        let count = self.u32()? as usize;
        if first == 0 || count == 0 || count > self.bytes.len() / ENTRY_HEADER {
            return Err("an entries record with an invalid first index or count");
        }
        let mut spans = Vec::with_capacity(count);
        for _ in 0..count {
            let at = self.at;
            let term = self.u64()?;
            self.u8()?;
            self.bytes()?;
            spans.push(EntrySpan { term, at: length(at), length: length(self.at - at) });
        }
        Ok(Record::Entries { first, spans })
    }

    fn take(&mut self, count: usize) -> Decoded<&'a [u8]> {
        let end = self.at.checked_add(count).ok_or("a record with an invalid length")?;
        let taken = self.bytes.get(self.at..end).ok_or("a truncated record")?;
        self.at = end;
        Ok(taken)
    }

    fn u8(&mut self) -> Decoded<u8> {
        Ok(self.take(1)?[0])
    }

    fn flag(&mut self) -> Decoded<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err("a flag that is neither 0 nor 1"),
        }
    }

    fn u32(&mut self) -> Decoded<u32> {
        Ok(u32::from_le_bytes(self.take(4)?.try_into().expect("four bytes")))
    }

    fn u64(&mut self) -> Decoded<u64> {
        Ok(u64::from_le_bytes(self.take(8)?.try_into().expect("eight bytes")))
    }

    fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let count = self.u32()? as usize;
        self.take(count)
    }

    /// No log reaches half of the range, so recovery can add to an index without an overflow.
    fn index(&mut self) -> Decoded<Index> {
        Some(self.u64()?).filter(|index| *index <= Index::MAX / 2).ok_or("an index that no log can reach")
    }

    fn position(&mut self) -> Decoded<LogPosition> {
        Ok(LogPosition { index: self.index()?, term: self.u64()? })
    }

    fn hard_state(&mut self) -> Decoded<HardState> {
        let term = self.u64()?;
        let voted = self.flag()?;
        let node = NodeId(self.u64()?);
        Ok(HardState { term, vote: voted.then_some(node) })
    }

    fn mark(&mut self, shard: ShardId) -> Decoded<SnapshotMark> {
        let last = self.position()?;
        let digest = self.u32()?;
        let name = String::from_utf8(self.bytes()?.to_vec()).map_err(|_| "a file name that is not UTF-8")?;
        let membership = Membership::from_bytes(self.bytes()?)?;
        Ok(SnapshotMark { meta: SnapshotMeta { shard, last, membership }, name, digest })
    }
}

/// Decodes an entry from the bytes of its span.
pub(crate) fn decode_entry(index: Index, bytes: &[u8]) -> Decoded<Entry> {
    let mut reader = Reader::new(bytes);
    let term = reader.u64()?;
    let kind = reader.u8()?;
    let data = reader.bytes()?;
    let payload = match kind {
        NOOP => Payload::Noop,
        COMMAND => Payload::Command(Bytes::copy_from_slice(data)),
        MEMBERSHIP => Payload::Membership(Membership::from_bytes(data)?),
        _ => return Err("an entry of unknown kind"),
    };
    Ok(Entry { index, term, payload })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_without_a_successor_is_damage() {
        let read = |index: Index| {
            let payload = [&[COMPACT, 1, 0, 0, 0][..], &index.to_le_bytes(), &[0; 9]].concat();
            Reader::new(&payload).record().map(drop)
        };
        assert_eq!(read(1 << 60), Ok(()));
        assert_eq!(read(Index::MAX), Err("an index that no log can reach"));
    }
}
