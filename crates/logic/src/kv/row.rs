//! A record as a single block of memory. The map, snapshots and the state hash use the same representation.
//!
//! ```text
//! 0..16  digest of the rest    25..33 revision that created it        49..53 shard of the lease
//! 16     kind of lifetime      33..41 revision that changed it last   53..57 length of the key
//! 17..25 version               41..49 deadline, or revision of lease  57..   key, value
//! ```
//!
//! Numbers are little-endian. Fields that the kind of lifetime does not need are zero.
//!
//! The digest of a record with a value longer than [`BLOCK`] contains only the digests of the value's blocks. So an
//! append hashes and writes only the last block.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::op::{LeaseId, Lifetime, Record, Revision, Version};
use crate::ids::ShardId;

const DIGEST: usize = 16;
const VERSION: usize = 17;
const CREATED: usize = 25;
const MODIFIED: usize = 33;
const NUMBER: usize = 41;
const SHARD: usize = 49;
const KEY_LENGTH: usize = 53;
const HEADER: usize = 57;
const FOREVER: u8 = 0;
const UNTIL: u8 = 1;
const LEASED: u8 = 2;

/// The approximate memory overhead of a record: header, reference counts, and its share of the map nodes.
pub(super) const RECORD_OVERHEAD: u64 = 128;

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

/// A record. Clones share its memory.
#[derive(Clone, Debug)]
pub(super) struct Row(Memory);

/// The memory of a record, which does not affect its content.
#[derive(Clone, Debug)]
enum Memory {
    /// An allocation of the exact size.
    Exact(Arc<[u8]>),
    /// A record with a long value that was appended to, with spare capacity.
    Growing(Arc<Growing>),
}

#[derive(Clone, Debug)]
struct Growing {
    record: Vec<u8>,
    /// The digests of the blocks of the value.
    blocks: Vec<u128>,
}

impl Row {
    pub(super) fn new(key: &[u8], meta: Meta, value: &[u8]) -> Row {
        let (kind, number, shard) = match meta.expiry {
            Expiry::Never => (FOREVER, 0, 0),
            Expiry::At(deadline_ms) => (UNTIL, deadline_ms, 0),
            Expiry::Lease(lease) => (LEASED, lease.revision, lease.shard.0),
        };
        let mut record = Vec::with_capacity(HEADER + key.len() + value.len());
        record.extend_from_slice(&[0; DIGEST]);
        record.push(kind);
        record.extend_from_slice(&meta.version.to_le_bytes());
        record.extend_from_slice(&meta.created.to_le_bytes());
        record.extend_from_slice(&meta.modified.to_le_bytes());
        record.extend_from_slice(&number.to_le_bytes());
        record.extend_from_slice(&shard.to_le_bytes());
        record.extend_from_slice(&(key.len() as u32).to_le_bytes());
        record.extend_from_slice(key);
        record.extend_from_slice(value);
        Row::seal(record)
    }

    /// Appends to the value and increments the version. A long value is copied only by the first append, and while
    /// the record is shared, for example with a snapshot or a reply.
    pub(super) fn append(&mut self, now: Revision, more: &[u8]) {
        let start = value_start(self.bytes());
        if self.value().len() + more.len() <= BLOCK {
            let mut record = [self.bytes(), more].concat();
            set_changed(&mut record, now);
            *self = Row::seal(record);
            return;
        }
        if let Memory::Exact(record) = &self.0 {
            let blocks = block_digests(&record[start..]).collect();
            self.0 = Memory::Growing(Arc::new(Growing { record: record.to_vec(), blocks }));
        }
        if let Memory::Growing(growing) = &mut self.0 {
            Arc::make_mut(growing).append(start, now, more);
        }
    }

    /// Restores a record from its body in a snapshot. Returns `None` if the body is invalid.
    pub(super) fn from_body(body: &[u8]) -> Option<Row> {
        let record = [&[0; DIGEST][..], body].concat();
        if record.len() < HEADER {
            return None;
        }
        let row = Row::seal(record);
        let unused_is_zero = match row.bytes()[DIGEST] {
            FOREVER => row.number() == 0 && row.lease_shard() == 0,
            UNTIL => row.lease_shard() == 0,
            LEASED => true,
            _ => false,
        };
        let fits = value_start(row.bytes()) <= row.bytes().len();
        (unused_is_zero && fits && row.version() > 0).then_some(row)
    }

    fn seal(mut record: Vec<u8>) -> Row {
        // The key length from a snapshot may be invalid, which `from_body` checks afterwards.
        let start = value_start(&record).min(record.len());
        let digest = match record.len() - start {
            0..=BLOCK => xxh3_128(&record[DIGEST..]),
            _ => digest_of_blocks(&record[DIGEST..start], block_digests(&record[start..])),
        };
        record[..DIGEST].copy_from_slice(&digest.to_le_bytes());
        Row(Memory::Exact(record.into()))
    }

    fn bytes(&self) -> &[u8] {
        match &self.0 {
            Memory::Exact(record) => record,
            Memory::Growing(growing) => &growing.record,
        }
    }

    /// Returns the record without its digest, as stored in snapshots.
    pub(super) fn body(&self) -> &[u8] {
        &self.bytes()[DIGEST..]
    }

    pub(super) fn digest(&self) -> u128 {
        u128::from_le_bytes(self.field(0))
    }

    pub(super) fn version(&self) -> Version {
        u64::from_le_bytes(self.field(VERSION))
    }

    pub(super) fn created(&self) -> Revision {
        u64::from_le_bytes(self.field(CREATED))
    }

    pub(super) fn modified(&self) -> Revision {
        u64::from_le_bytes(self.field(MODIFIED))
    }

    pub(super) fn expiry(&self) -> Expiry {
        match self.bytes()[DIGEST] {
            UNTIL => Expiry::At(self.number()),
            LEASED => Expiry::Lease(LeaseId { shard: ShardId(self.lease_shard()), revision: self.number() }),
            _ => Expiry::Never,
        }
    }

    pub(super) fn meta(&self) -> Meta {
        Meta {
            version: self.version(),
            created: self.created(),
            modified: self.modified(),
            expiry: self.expiry(),
        }
    }

    /// Whether the value is so long that an append changes the record in place.
    pub(super) fn is_long(&self) -> bool {
        self.value().len() > BLOCK
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.bytes()[HEADER..value_start(self.bytes())]
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.bytes()[value_start(self.bytes())..]
    }

    /// Returns the record for a reply, without copying the value. The remaining TTL is relative to `now_ms`.
    pub(super) fn record(&self, now_ms: u64, keys_only: bool) -> Record {
        struct Shared(Row);
        impl AsRef<[u8]> for Shared {
            fn as_ref(&self) -> &[u8] {
                self.0.bytes()
            }
        }
        let (key, value) = if keys_only {
            (Bytes::copy_from_slice(self.key()), Bytes::new())
        } else {
            let mut bytes = Bytes::from_owner(Shared(self.clone()));
            bytes.advance(HEADER);
            (bytes.split_to(self.key().len()), bytes)
        };
        Record {
            key,
            value,
            version: self.version(),
            created: self.created(),
            modified: self.modified(),
            lifetime: match self.expiry() {
                Expiry::Never => Lifetime::Forever,
                Expiry::At(deadline_ms) => Lifetime::Ttl(deadline_ms.saturating_sub(now_ms)),
                Expiry::Lease(lease) => Lifetime::Lease(lease),
            },
        }
    }

    /// Returns the approximate memory use of the record in bytes.
    pub(super) fn footprint(&self) -> u64 {
        (self.bytes().len() - HEADER) as u64 + RECORD_OVERHEAD
    }

    fn number(&self) -> u64 {
        u64::from_le_bytes(self.field(NUMBER))
    }

    fn lease_shard(&self) -> u32 {
        u32::from_le_bytes(self.field(SHARD))
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        self.bytes()[at..at + N].try_into().expect("a record is at least as long as its header")
    }
}

impl Growing {
    /// Appends to the value, which begins at `start`.
    fn append(&mut self, start: usize, now: Revision, more: &[u8]) {
        let Growing { record, blocks } = self;
        let full = (record.len() - start) / BLOCK;
        if record.capacity() - record.len() < more.len() {
            // An eighth of spare capacity makes reallocations rare, and wastes little memory.
            record.reserve_exact(more.len() + record.len() / 8);
        }
        record.extend_from_slice(more);
        blocks.truncate(full);
        blocks.extend(block_digests(&record[start + full * BLOCK..]));
        set_changed(record, now);
        let digest = digest_of_blocks(&record[DIGEST..start], blocks.iter().copied());
        record[..DIGEST].copy_from_slice(&digest.to_le_bytes());
    }
}

/// Increments the version and sets the revision of the last change.
fn set_changed(record: &mut [u8], now: Revision) {
    let version = record[VERSION..CREATED].try_into().expect("eight bytes");
    let next = u64::from_le_bytes(version).saturating_add(1);
    record[VERSION..CREATED].copy_from_slice(&next.to_le_bytes());
    record[MODIFIED..NUMBER].copy_from_slice(&now.to_le_bytes());
}

/// Returns the offset of the value in a record.
fn value_start(record: &[u8]) -> usize {
    let length = record[KEY_LENGTH..HEADER].try_into().expect("four bytes");
    HEADER + u32::from_le_bytes(length) as usize
}

fn block_digests(value: &[u8]) -> impl Iterator<Item = u128> {
    value.chunks(BLOCK).map(xxh3_128)
}

/// Returns the digest of a record with a long value. `head` is everything between the digest and the value.
fn digest_of_blocks(head: &[u8], blocks: impl Iterator<Item = u128>) -> u128 {
    let mut hasher = Xxh3::new();
    hasher.update(head);
    blocks.for_each(|block| hasher.update(&block.to_le_bytes()));
    hasher.digest128()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(version: Version) -> Meta {
        Meta { version, created: 5, modified: 5 + version, expiry: Expiry::At(7) }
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
                    assert_eq!(grown.bytes(), whole.bytes(), "{first} + n * {step} = {end}");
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
