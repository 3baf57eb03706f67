//! Maps the keys, ranges and lease IDs of a port to those of the store.

use bytes::Bytes;
use quorate_logic::ids::ShardId;
use quorate_logic::kv::Sharding;
use quorate_logic::kv::lock_keys::ETCD_LEASE_OFFSET;
use quorate_logic::kv::op::{LeaseId, Lifetime, Range, Record, Revision};

use super::pair::Pair;
use super::proto::KeyValue;

/// As the first key and as the end of a range, it means all keys.
pub const ALL: Bytes = Bytes::from_static(&[0]);

/// Stands for the end of all keys where a range needs an end.
const LAST: &[u8] = &[0xff; 256];

/// The keys of a port. They are in one shard, because etcd has one revision for all keys.
#[derive(Clone, Debug)]
pub struct Keyspace {
    pub shard: ShardId,
    /// What precedes each key in the store: the name of the port in braces, if it has one.
    tag: Bytes,
}

impl Keyspace {
    pub fn new(name: &str, sharding: Sharding) -> Keyspace {
        let tag = if name.is_empty() { Bytes::new() } else { format!("{{{name}}}").into() };
        Keyspace { shard: sharding.shard_of(&tag), tag }
    }

    /// Returns the keys of a port without a name, which are those of the store.
    pub fn plain() -> Keyspace {
        Keyspace::new("", Sharding::new(1))
    }

    pub fn has_name(&self) -> bool {
        !self.tag.is_empty()
    }

    /// Returns the key in the store.
    pub fn key(&self, key: &Bytes) -> Bytes {
        if self.tag.is_empty() { key.clone() } else { [&self.tag[..], &key[..]].concat().into() }
    }

    /// Returns the key of the port; `None` if the key of the store belongs to none.
    pub fn strip(&self, key: &Bytes) -> Option<Bytes> {
        key.starts_with(&self.tag).then(|| key.slice(self.tag.len()..))
    }

    /// Returns the range in the store. An empty `end` means one key, and a zero byte means no end.
    pub fn range(&self, key: &Bytes, end: &Bytes) -> Range {
        let start = self.key(key);
        let end = match &end[..] {
            [] => [&start[..], &[0]].concat().into(),
            [0] if self.tag.is_empty() => Bytes::new(),
            // Only a range whose ends have the same tag is known to be in one shard.
            [0] => self.last(),
            _ => self.key(end).max(start.clone()),
        };
        Range { start, end, ..Range::default() }
    }

    /// Returns the range of all keys.
    pub fn all(&self) -> Range {
        self.range(&ALL, &ALL)
    }

    pub(super) fn last(&self) -> Bytes {
        self.key(&Bytes::from_static(LAST))
    }

    pub fn lease(&self, id: i64) -> LeaseId {
        LeaseId { shard: self.shard, revision: (id as u64).wrapping_sub(ETCD_LEASE_OFFSET) }
    }

    /// Returns the lifetime of a key with this lease; 0 means no lease.
    pub(super) fn lifetime(&self, lease: i64) -> Lifetime {
        if lease == 0 { Lifetime::Forever } else { Lifetime::Lease(self.lease(lease)) }
    }

    pub fn key_value(&self, record: Record) -> KeyValue {
        KeyValue {
            key: if self.tag.is_empty() { record.key } else { self.strip(&record.key).unwrap_or_default() },
            create_revision: record.created as i64,
            mod_revision: record.modified as i64,
            version: record.version as i64,
            value: record.value,
            lease: lease_of(record.lifetime),
        }
    }

    /// Like [`key_value`](Self::key_value), for a message that is encoded at once.
    pub(super) fn pair<'a>(&self, record: &'a Record) -> Pair<'a> {
        let key =
            if self.tag.is_empty() { Some(&record.key[..]) } else { record.key.strip_prefix(&self.tag[..]) };
        let numbers = [record.created, record.modified, record.version];
        Pair::new(key.unwrap_or_default(), numbers, &record.value, lease_of(record.lifetime) as u64)
    }

    /// Returns the length of [`encode_page`](Self::encode_page).
    pub fn page_len(&self, records: &[Record]) -> usize {
        records.iter().map(|record| self.pair(record).field_len()).sum()
    }

    /// Encodes a [`RangeResponse`](super::proto::RangeResponse) that has only these records.
    pub fn encode_page(&self, records: &[Record]) -> Bytes {
        const KVS: u8 = 2;
        let mut page = Vec::with_capacity(self.page_len(records));
        records.iter().for_each(|record| self.pair(record).put_field(KVS, &mut page));
        page.into()
    }

    pub fn key_values(&self, records: Vec<Record>) -> Vec<KeyValue> {
        records.into_iter().map(|record| self.key_value(record)).collect()
    }
}

fn lease_of(lifetime: Lifetime) -> i64 {
    if let Lifetime::Lease(lease) = lifetime { lease_id(lease) } else { 0 }
}

/// Returns the ID that a lease has for clients of the port.
pub fn lease_id(lease: LeaseId) -> i64 {
    lease.revision.wrapping_add(ETCD_LEASE_OFFSET) as i64
}

/// Returns the record for a key of etcd. That of a deletion has version 0.
pub fn record(keys: &Keyspace, kv: KeyValue) -> Record {
    Record {
        key: keys.key(&kv.key),
        value: kv.value,
        version: kv.version as u64,
        created: kv.create_revision as Revision,
        modified: kv.mod_revision as Revision,
        lifetime: keys.lifetime(kv.lease),
    }
}
