//! A record as a single block of memory.
//!
//! Snapshots and the state hash use its *body*, whose fields have fixed sizes:
//!
//! ```text
//! 0      kind of lifetime            17..25 revision that changed it last    37..41 length of the key
//! 1..9   version                     25..33 deadline, or revision of lease   41..   key, value
//! 9..17  revision that created it    33..37 shard of the lease
//! ```
//!
//! Numbers are little-endian. Fields that the kind of lifetime does not need are zero. In memory, a record has its
//! digest, and a header without those zeros:
//!
//! ```text
//! offset of the key(1) flags(1) length of the key(1 | 4) version created modified [deadline | lease] key value
//! ```
//!
//! The three numbers have as many bytes as the largest needs. A long value that was appended to is followed by spare
//! capacity, the digests of its blocks, and the offset of its end (4 bytes).
//!
//! The digest of a record with a value longer than [`BLOCK`] contains only the digests of the value's blocks. So an
//! append hashes and writes only the last block.

use arrayvec::ArrayVec;
use bytes::{Buf, Bytes};
use triomphe::{Arc, ThinArc};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::op::{LeaseId, Lifetime, Record, Revision, Version};
use crate::ids::ShardId;

/// The size of a body without its key and value. No header in memory is longer than that and two bytes.
const FIELDS: usize = 41;
const MAX_HEADER: usize = FIELDS + 2;

const FOREVER: u8 = 0;
const UNTIL: u8 = 1;
const LEASED: u8 = 2;

/// The flags: the kind of lifetime, two bits, and the size of the three numbers.
const KIND: u8 = 0b11;
const LONG_KEY: u8 = 1 << 2;
const GROWING: u8 = 1 << 3;
const WIDTH_SHIFT: u8 = 4;

const DIGEST_BYTES: usize = 16;

/// A record up to this size is put together on the stack. On the heap, it would get the memory of a forgotten record,
/// which has left the cache.
const STACK_BYTES: usize = 8 << 10;

const CACHE_LINE: usize = 64;

/// What a record counts for beside its key and value, in the size of the store and in the cost of an entry. It is more
/// than its header and its share of the tree. Changing it changes which transactions are too costly.
pub const RECORD_OVERHEAD: u64 = 128;

/// The block size for the digests of long values. Changing it changes every state hash.
pub(super) const BLOCK: usize = 32 << 10;

/// When a record expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Expiry {
    Never,
    /// At this log time.
    At(u64),
    /// With this lease.
    Lease(LeaseId),
}

/// The metadata of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) version: Version,
    pub(super) created: Revision,
    pub(super) modified: Revision,
    pub(super) expiry: Expiry,
}

/// A record. It is one pointer, and clones share its memory.
#[derive(Clone, Debug)]
pub(super) struct Row(ThinArc<[u8; DIGEST_BYTES], u8>);

impl Row {
    pub(super) fn new(key: &[u8], meta: Meta, value: &[u8]) -> Row {
        Row::build(key, meta, value, None)
    }

    /// Creates a record that comes from outside the log. Its time to live is what remains at `now_ms`.
    pub(super) fn of_record(record: &Record, now_ms: u64) -> Row {
        let Record { ref key, ref value, version, created, modified, lifetime } = *record;
        let expiry = match lifetime {
            Lifetime::Forever => Expiry::Never,
            Lifetime::Ttl(left_ms) => Expiry::At(now_ms.saturating_add(left_ms)),
            Lifetime::Lease(lease) => Expiry::Lease(lease),
        };
        Row::new(key, Meta { version, created, modified, expiry }, value)
    }

    /// Creates a record, and computes its digest unless that is known.
    fn build(key: &[u8], meta: Meta, value: &[u8], digest: Option<u128>) -> Row {
        let (mut short, mut long);
        let length = MAX_HEADER + key.len() + value.len();
        let buffer = if length <= STACK_BYTES {
            short = ArrayVec::<u8, STACK_BYTES>::new();
            for part in [&[0; MAX_HEADER], key, value] {
                short.try_extend_from_slice(part).expect("the length was checked");
            }
            &mut short[..]
        } else {
            long = [&[0; MAX_HEADER], key, value].concat();
            &mut long[..]
        };
        // The body and the record differ only in what comes before the key.
        let digest = digest.unwrap_or_else(|| {
            let body = &mut buffer[MAX_HEADER - FIELDS..];
            body[..FIELDS].copy_from_slice(&fields(meta, key.len()));
            digest_of_body(body, value.len())
        });
        let header = header(meta, key.len(), false);
        let record = &mut buffer[MAX_HEADER - header.len()..];
        record[..header.len()].copy_from_slice(&header);
        Row(ThinArc::from_header_and_slice(digest.to_le_bytes(), record))
    }

    /// Restores a record from its body in a snapshot. Returns `None` if the body is invalid.
    pub(super) fn from_body(body: &[u8]) -> Option<Row> {
        let (mut fields, rest) = body.split_at_checked(FIELDS)?;
        let kind = fields.get_u8();
        let version = fields.get_u64_le();
        let created = fields.get_u64_le();
        let modified = fields.get_u64_le();
        let expiry = match (kind, fields.get_u64_le(), fields.get_u32_le()) {
            (FOREVER, 0, 0) => Expiry::Never,
            (UNTIL, deadline_ms, 0) => Expiry::At(deadline_ms),
            (LEASED, revision, shard) => Expiry::Lease(LeaseId { shard: ShardId(shard), revision }),
            _ => return None,
        };
        let (key, value) = rest.split_at_checked(fields.get_u32_le() as usize)?;
        let meta = Meta { version, created, modified, expiry };
        (version > 0).then(|| Row::build(key, meta, value, Some(digest_of_body(body, value.len()))))
    }

    /// Writes the body of the record.
    pub(super) fn write_body(&self, out: &mut Vec<u8>) {
        let key = self.key_range();
        out.extend_from_slice(&fields(self.meta(), key.len()));
        out.extend_from_slice(&self.0.slice[key.start..self.value_end()]);
    }

    /// Appends to the value and increments the version. A long value is copied only by the first append, when it has
    /// grown by an eighth, and while the record is shared, for example with a snapshot or a reply.
    pub(super) fn append(&mut self, now: Revision, more: &[u8]) {
        let meta = Meta { version: self.version().saturating_add(1), modified: now, ..self.meta() };
        let before = self.value().len();
        if before + more.len() <= BLOCK {
            *self = Row::new(self.key(), meta, &[self.value(), more].concat());
            return;
        }
        let is_growing = self.flags() & GROWING != 0;
        let is_unique = self.0.with_arc_mut(|arc| Arc::get_mut(arc).is_some());
        if !(is_growing && is_unique && self.value_end() + more.len() <= self.digests_start()) {
            self.reserve(more.len());
        }
        let key = self.key_range();
        let end = self.value_end() + more.len();
        let digests = self.digests_start();
        let hashed = if is_growing { before / BLOCK } else { 0 };
        self.0.with_arc_mut(|arc| {
            let memory = Arc::get_mut(arc).expect("the record is not shared");
            let (record, trailer) = memory.slice_mut().split_at_mut(digests);
            record[..key.start].copy_from_slice(&header(meta, key.len(), true));
            record[end - more.len()..end].copy_from_slice(more);
            let (digests, offset) = trailer.as_chunks_mut::<DIGEST_BYTES>();
            offset.copy_from_slice(&(end as u32).to_le_bytes());
            let blocks = record[key.end..end].chunks(BLOCK);
            let digests = &mut digests[..blocks.len()];
            for (digest, block) in digests.iter_mut().zip(blocks).skip(hashed) {
                *digest = xxh3_128(block).to_le_bytes();
            }
            let head = [&fields(meta, key.len()), &record[key]].concat();
            *memory.header_mut() = digest_of_blocks(&head, digests.iter().copied()).to_le_bytes();
        });
    }

    /// Copies the record to memory of its own, in which the value can grow by at least `more` bytes. The capacity for
    /// the value follows from the size of that memory: see [`digests_start`](Self::digests_start).
    fn reserve(&mut self, more: usize) {
        let key = self.key();
        let value = self.value();
        let header = header(self.meta(), key.len(), true);
        let end = header.len() + key.len() + value.len();
        // An eighth of spare capacity makes reallocations rare, and wastes little memory.
        let mut length = end + more + value.len() / 8;
        length += trailer_bytes(2 * length);
        let mut record = Vec::with_capacity(length);
        [&header[..], key, value].into_iter().for_each(|part| record.extend_from_slice(part));
        record.resize(length - trailer_bytes(length), 0);
        if self.flags() & GROWING != 0 {
            record.extend_from_slice(
                &self.0.slice[self.digests_start()..][..value.len() / BLOCK * DIGEST_BYTES],
            );
        }
        record.resize(length - size_of::<u32>(), 0);
        record.extend_from_slice(&(end as u32).to_le_bytes());
        self.0 = ThinArc::from_header_and_slice(self.digest().to_le_bytes(), &record);
    }

    /// Returns the end of the capacity of a growing record.
    fn digests_start(&self) -> usize {
        self.0.slice.len() - trailer_bytes(self.0.slice.len())
    }

    #[inline]
    fn flags(&self) -> u8 {
        self.0.slice[1]
    }

    #[inline]
    fn key_range(&self) -> std::ops::Range<usize> {
        let record = &self.0.slice;
        let length = if self.flags() & LONG_KEY == 0 { record[2].into() } else { number(&record[2..6]) };
        let start = usize::from(record[0]);
        start..start + length as usize
    }

    #[inline]
    fn value_end(&self) -> usize {
        let length = self.0.slice.len();
        if self.flags() & GROWING == 0 { length } else { number(&self.0.slice[length - 4..]) as usize }
    }

    /// Returns the size of each of the three numbers, and the header from the one with this index on.
    #[inline]
    fn numbers_from(&self, index: usize) -> (usize, &[u8]) {
        let width = usize::from(self.flags() >> WIDTH_SHIFT);
        let first = if self.flags() & LONG_KEY == 0 { 3 } else { 6 };
        (width, &self.0.slice[first + index * width..])
    }

    #[inline]
    fn number(&self, index: usize) -> u64 {
        let (width, bytes) = self.numbers_from(index);
        match bytes.first_chunk() {
            Some(word) => u64::from_le_bytes(*word) & (u64::MAX >> (64 - 8 * width)),
            None => number(&bytes[..width]),
        }
    }

    #[inline]
    pub(super) fn digest(&self) -> u128 {
        u128::from_le_bytes(self.0.header.header)
    }

    /// Reads the cache lines in which a record has its header and a key of ordinary length. The result means nothing.
    #[inline]
    pub(super) fn touch(&self) -> u8 {
        let record = &self.0.slice;
        record[0] ^ record.get(CACHE_LINE).unwrap_or(&0)
    }

    /// Like [`touch`](Self::touch), for the next lines. The processor prefetches the rest of a long value by itself.
    #[inline]
    pub(super) fn touch_value(&self) -> u8 {
        self.0.slice.iter().step_by(CACHE_LINE).skip(2).take(6).fold(0, |sum, byte| sum ^ byte)
    }

    #[inline]
    pub(super) fn version(&self) -> Version {
        self.number(0)
    }

    #[inline]
    pub(super) fn created(&self) -> Revision {
        self.number(1)
    }

    #[inline]
    pub(super) fn modified(&self) -> Revision {
        self.number(2)
    }

    pub(super) fn expiry(&self) -> Expiry {
        let (_, mut rest) = self.numbers_from(3);
        match self.flags() & KIND {
            UNTIL => Expiry::At(rest.get_u64_le()),
            LEASED => {
                Expiry::Lease(LeaseId { revision: rest.get_u64_le(), shard: ShardId(rest.get_u32_le()) })
            }
            _ => Expiry::Never,
        }
    }

    #[inline]
    pub(super) fn meta(&self) -> Meta {
        Meta {
            version: self.version(),
            created: self.created(),
            modified: self.modified(),
            expiry: self.expiry(),
        }
    }

    /// Whether the value is so long that an append changes the record in place.
    #[inline]
    pub(super) fn is_long(&self) -> bool {
        self.value().len() > BLOCK
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        &self.0.slice[self.key_range()]
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        &self.0.slice[self.key_range().end..self.value_end()]
    }

    /// Returns the record for a reply, without copying the value. The remaining TTL is relative to `now_ms`.
    pub(super) fn record(&self, now_ms: u64, keys_only: bool) -> Record {
        struct Shared(Row);
        impl AsRef<[u8]> for Shared {
            fn as_ref(&self) -> &[u8] {
                self.0.payload()
            }
        }
        let (key, value) = if keys_only {
            (Bytes::copy_from_slice(self.key()), Bytes::new())
        } else {
            let mut bytes = Bytes::from_owner(Shared(self.clone()));
            (bytes.split_to(self.key().len()), bytes)
        };
        let Meta { version, created, modified, expiry } = self.meta();
        let lifetime = match expiry {
            Expiry::Never => Lifetime::Forever,
            Expiry::At(deadline_ms) => Lifetime::Ttl(deadline_ms.saturating_sub(now_ms)),
            Expiry::Lease(lease) => Lifetime::Lease(lease),
        };
        Record { key, value, version, created, modified, lifetime }
    }

    /// Returns the approximate memory use of the record in bytes.
    #[inline]
    pub(super) fn footprint(&self) -> u64 {
        self.payload().len() as u64 + RECORD_OVERHEAD
    }

    /// Returns the key, followed by the value.
    #[inline]
    fn payload(&self) -> &[u8] {
        &self.0.slice[usize::from(self.0.slice[0])..self.value_end()]
    }
}

/// Returns the kind of a lifetime, and its two fields.
fn lifetime(expiry: Expiry) -> (u8, u64, u32) {
    match expiry {
        Expiry::Never => (FOREVER, 0, 0),
        Expiry::At(deadline_ms) => (UNTIL, deadline_ms, 0),
        Expiry::Lease(lease) => (LEASED, lease.revision, lease.shard.0),
    }
}

/// Returns what comes before the key in a body.
fn fields(meta: Meta, key_length: usize) -> [u8; FIELDS] {
    let (kind, number, shard) = lifetime(meta.expiry);
    let mut fields = [kind; FIELDS];
    fields[1..9].copy_from_slice(&meta.version.to_le_bytes());
    fields[9..17].copy_from_slice(&meta.created.to_le_bytes());
    fields[17..25].copy_from_slice(&meta.modified.to_le_bytes());
    fields[25..33].copy_from_slice(&number.to_le_bytes());
    fields[33..37].copy_from_slice(&shard.to_le_bytes());
    fields[37..].copy_from_slice(&(key_length as u32).to_le_bytes());
    fields
}

/// Returns what comes before the key in memory. The header of a growing record has the same size after any append.
fn header(meta: Meta, key_length: usize, is_growing: bool) -> ArrayVec<u8, { MAX_HEADER + 8 }> {
    let (kind, number, shard) = lifetime(meta.expiry);
    let largest = if is_growing { u64::MAX } else { meta.version | meta.created | meta.modified | 1 };
    let width = largest.ilog2() as usize / 8 + 1;
    let is_long_key = key_length > u8::MAX.into();
    let flags = kind | (LONG_KEY * u8::from(is_long_key)) | (GROWING * u8::from(is_growing));
    let mut header = ArrayVec::new();
    // Whole words are faster to copy than their parts.
    let mut put = |number: u64, bytes: usize| {
        header.try_extend_from_slice(&number.to_le_bytes()).expect("there is room for a word");
        header.truncate(header.len() - 8 + bytes);
    };
    put(u64::from(flags | (width as u8) << WIDTH_SHIFT) << 8, 2);
    put(key_length as u64, if is_long_key { 4 } else { 1 });
    [meta.version, meta.created, meta.modified].into_iter().for_each(|number| put(number, width));
    put(number, if kind == FOREVER { 0 } else { 8 });
    put(shard.into(), if kind == LEASED { 4 } else { 0 });
    header[0] = header.len() as u8;
    header
}

/// Reads a little-endian number of at most eight bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Returns the size of the digests and the offset at the end of a growing record of `length` bytes.
fn trailer_bytes(length: usize) -> usize {
    length.div_ceil(BLOCK) * DIGEST_BYTES + size_of::<u32>()
}

fn digest_of_body(body: &[u8], value_length: usize) -> u128 {
    if value_length <= BLOCK {
        return xxh3_128(body);
    }
    let (head, value) = body.split_at(body.len() - value_length);
    digest_of_blocks(head, value.chunks(BLOCK).map(|block| xxh3_128(block).to_le_bytes()))
}

/// Returns the digest of a record with a long value. `head` is its body without the value.
fn digest_of_blocks(head: &[u8], blocks: impl Iterator<Item = [u8; DIGEST_BYTES]>) -> u128 {
    let mut hasher = Xxh3::new();
    hasher.update(head);
    blocks.for_each(|block| hasher.update(&block));
    hasher.digest128()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(version: Version) -> Meta {
        Meta { version, created: 5, modified: 5 + version, expiry: Expiry::At(7) }
    }

    fn content(row: &Row) -> (u128, Vec<u8>) {
        let mut body = Vec::new();
        row.write_body(&mut body);
        (row.digest(), body)
    }

    #[test]
    fn numbers_keys_and_lifetimes_of_any_size_are_kept() {
        let lease = LeaseId { shard: ShardId(u32::MAX), revision: u64::MAX - 1 };
        for number in (0..64).flat_map(|bit| [1 << bit, u64::MAX >> bit]) {
            for [version, created, modified] in [[number, 0, 1], [1, number, 2], [3, 0, number]] {
                for expiry in [Expiry::Never, Expiry::At(number), Expiry::Lease(lease)] {
                    for (key, value) in [(0, 0), (1, 3), (255, 1), (256, 0), (3, 466), (3, 467), (70_000, 9)]
                    {
                        let meta = Meta { version, created, modified, expiry };
                        let (key, value) = (vec![0xff; key], vec![0xfe; value]);
                        let row = Row::new(&key, meta, &value);
                        assert_eq!((row.key(), row.meta(), row.value()), (&key[..], meta, &value[..]));
                        let (digest, body) = content(&row);
                        assert_eq!(digest, xxh3_128(&body));
                        assert_eq!(Row::from_body(&body).as_ref().map(content), Some((digest, body)));
                    }
                }
            }
        }
    }

    #[test]
    fn a_value_that_outgrows_its_capacity_keeps_its_digests() {
        let (mut row, mut value) = (Row::new(b"key", meta(1), b""), Vec::new());
        for version in 2..200 {
            let more = vec![version as u8; 3001];
            row.append(5 + version, &more);
            value.extend(more);
            assert!(content(&row) == content(&Row::new(b"key", meta(version), &value)), "version {version}");
        }
    }

    #[test]
    fn the_digest_does_not_depend_on_how_a_value_was_built() {
        let value: Vec<u8> = (0..3 * BLOCK + 5).map(|at| (at % 251) as u8).collect();
        for first in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK] {
            for step in [1000, BLOCK - 1, BLOCK, 2 * BLOCK + 1] {
                let mut grown = Row::new(b"key", meta(1), &value[..first]);
                let mut end = first;
                for (version, more) in (2..).zip(value[first..].chunks(step)) {
                    let before = grown.clone();
                    grown.append(5 + version, more);
                    assert_eq!((before.value(), before.version()), (&value[..end], version - 1));
                    end += more.len();
                    let whole = Row::new(b"key", meta(version), &value[..end]);
                    assert_eq!(content(&grown), content(&whole), "{first} + n * {step} = {end}");
                }
                assert_eq!(end, value.len());
            }
        }
    }

    #[test]
    fn a_long_value_grows_in_place_unless_it_is_shared() {
        let mut row = Row::new(b"k", meta(1), &vec![b'x'; 2 * BLOCK]);
        row.append(7, b"a");
        let address = row.value().as_ptr();
        row.append(8, b"b");
        assert_eq!(row.value().as_ptr(), address);
        let reply = row.record(0, false).value;
        row.append(9, b"c");
        assert!(row.value().ends_with(b"xabc") && reply.ends_with(b"xab"));
    }
}
