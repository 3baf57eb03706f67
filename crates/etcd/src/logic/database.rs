//! Turns a copy of the store into the database of an etcd that has just compacted its whole history.
//!
//! The bucket `meta` has neither a term nor a storage version. etcd 3.4 refuses a database with those of later
//! versions, whose `snapshot restore` adds what they need. It also fills in the members.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_logic::kv::op::{Lifetime, OpResult, Range, Revision};
use quorate_logic::kv::{ByRevision, Frozen};

use super::accounts::Stored;
use super::bolt::{Layout, Sink, Stopped, Writer};
use super::keyspace::{Keyspace, lease_id};
use super::proto::KeyValue;
use super::proto::stored::StoredLease;
use super::status::Status;

/// The memory for each lease.
pub const LEASE_BYTES: usize = size_of::<(u64, i64)>();

/// A key with a time to live gets a lease whose ID is this plus its seconds, or a step higher while that is taken.
const FIRST_LEASE_FOR_TTL: u64 = 1 << 61;
const LEASE_STEP: u64 = 1 << 40;

/// The significant bits of these seconds. The rest is rounded up, which bounds the number of such leases.
const TTL_BITS: u32 = 12;

/// The buckets that a restored etcd fills by itself.
const EMPTY_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// The contents of a database.
pub struct Database<'a> {
    keys: &'a Keyspace,
    accounts: &'a Stored,
    revision: Revision,
    records: ByRevision<'a>,
    leases: Leases,
}

/// IDs are unsigned here, because that is the order of their bucket.
struct Leases {
    /// The leases of the store with their seconds to live, sorted.
    granted: Vec<(u64, i64)>,
    /// The same for the leases that stand in for the times to live of keys.
    added: BTreeMap<u64, i64>,
}

impl Leases {
    fn of(store: &Frozen) -> Result<Leases, Status> {
        let mut granted = Vec::new();
        let mut after = None;
        loop {
            let OpResult::Leases { leases, more } = store.leases_after(after)?.result else {
                return Err(Status::UNEXPECTED);
            };
            granted.extend(leases.iter().map(|it| (lease_id(it.lease) as u64, seconds(it.ttl_ms) as i64)));
            after = leases.last().map(|last| last.lease);
            if !more {
                granted.sort_unstable();
                return Ok(Leases { granted, added: BTreeMap::new() });
            }
        }
    }

    fn is_granted(&self, id: u64) -> bool {
        self.granted.binary_search_by_key(&id, |(id, _)| *id).is_ok()
    }

    /// Returns the lease for a key, or 0. `None` if the key belongs to a session, which no snapshot has.
    fn for_key(&mut self, lifetime: Lifetime) -> Option<i64> {
        match lifetime {
            Lifetime::Forever => Some(0),
            Lifetime::Lease(lease) => Some(lease_id(lease)).filter(|id| self.is_granted(*id as u64)),
            Lifetime::Ttl(left_ms) => {
                let exact = seconds(left_ms);
                let ttl = exact.next_multiple_of(1 << (exact.ilog2() + 1).saturating_sub(TTL_BITS));
                let mut id = FIRST_LEASE_FOR_TTL + ttl;
                while self.is_granted(id) {
                    id += LEASE_STEP;
                }
                self.added.insert(id, ttl as i64);
                Some(id as i64)
            }
        }
    }

    /// Returns all leases in the order of their IDs.
    fn all(&self) -> impl Iterator<Item = (u64, i64)> {
        let mut granted = self.granted.iter().copied().peekable();
        let mut added = self.added.iter().map(|(id, ttl)| (*id, *ttl)).peekable();
        std::iter::from_fn(move || {
            let next_granted = granted.peek().copied();
            added.next_if(|added| next_granted.is_none_or(|next| *added < next)).or_else(|| granted.next())
        })
    }
}

/// Rounds up, so that nothing expires early.
fn seconds(ms: u64) -> u64 {
    ms.div_ceil(1000).max(1)
}

/// Returns the key of a change, given its revision and its position in that.
fn place(revision: Revision, position: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat()
}

impl<'a> Database<'a> {
    /// `range` has all keys of the port. Sorting them takes at most `memory_bytes`.
    pub fn new(
        store: &'a Frozen,
        keys: &'a Keyspace,
        range: &'a Range,
        accounts: &'a Stored,
        memory_bytes: usize,
    ) -> Result<Database<'a>, Status> {
        let leases = Leases::of(store)?;
        let records = ByRevision::new(store, range, memory_bytes);
        Ok(Database { keys, accounts, revision: store.revision(), records, leases })
    }

    /// Writes all pages that follow the head. They are the same each time.
    pub fn write(&mut self, sink: Sink<'_>) -> Result<Layout, Stopped> {
        let mut writer = Writer::new(sink);
        self.write_keys(&mut writer)?;
        writer.end_bucket("key")?;
        for (id, ttl) in self.leases.all() {
            writer.put(&id.to_be_bytes(), StoredLease { id: id as i64, ttl }.encode_to_vec())?;
        }
        writer.end_bucket("lease")?;
        if self.revision > 1 {
            // Without this mark, watches and reads of the past would succeed, and lack what was overwritten.
            writer.put(b"finishedCompactRev", place(self.revision, 0))?;
            writer.put(b"scheduledCompactRev", place(self.revision, 0))?;
        }
        writer.end_bucket("meta")?;
        let Stored { is_enabled, revision, users, roles } = self.accounts;
        writer.put(b"authEnabled", vec![u8::from(*is_enabled)])?;
        writer.put(b"authRevision", revision.to_be_bytes().into())?;
        writer.end_bucket("auth")?;
        for (name, entries) in [("authUsers", users), ("authRoles", roles)] {
            entries.iter().try_for_each(|(key, value)| writer.put(key, value.to_vec()))?;
            writer.end_bucket(name)?;
        }
        EMPTY_BUCKETS.into_iter().try_for_each(|name| writer.end_bucket(name))?;
        writer.finish()
    }

    fn write_keys(&mut self, writer: &mut Writer<'_>) -> Result<(), Stopped> {
        // The revision of the last change, and the number of its changes.
        let mut last = (0, 0);
        let mut next_place = |revision: Revision| {
            last = (revision, if revision == last.0 { last.1 + 1 } else { 1 });
            place(revision, last.1 - 1)
        };
        let mut newest = 1;
        self.records.rewind();
        for record in &mut self.records {
            let Some(lease) = self.leases.for_key(record.lifetime) else { continue };
            newest = record.modified;
            let kv = KeyValue { lease, ..self.keys.key_value(record) };
            writer.put(&next_place(newest), kv.encode_to_vec())?;
        }
        // A watch may start at the revision of a compaction, and must get all its events.
        let mut delete = |key: Bytes| {
            let tombstone = [&next_place(self.revision)[..], b"t"].concat();
            writer.put(&tombstone, KeyValue { key, ..KeyValue::default() }.encode_to_vec())
        };
        for key in self.records.last_deletions() {
            newest = self.revision;
            delete(self.keys.strip(&Bytes::copy_from_slice(key)).unwrap_or_default())?;
        }
        // `snapshot status` and `--bump-revision` take the revision from the last change. If that is none of the port,
        // the empty key is deleted instead, which no client can read or watch.
        if newest < self.revision { delete(Bytes::new()) } else { Ok(()) }
    }
}
