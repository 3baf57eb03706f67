//! The records in key order, and data derived from them: their digest, their size, and when they expire.

use std::collections::BTreeSet;

use super::key::{Key, is_reserved};
use super::lock_keys::LockIndex;
use super::locks::{QueuePosition, Queues, lock_bytes, place_of};
use super::op::{LeaseId, Revision};
use super::row::{Expiry, Row};
use super::tree::Tree;

/// The records. `map` is the replicated state; everything else is derived from it. The map is persistent, so cloning
/// it is cheap.
#[derive(Default)]
pub(super) struct Rows {
    map: Tree,
    /// The sum of the digests of the records. So it does not depend on the order in which they were written.
    digest: u128,
    bytes: u64,
    /// The part of `bytes` that the entries of locks take, at most.
    lock_bytes: u64,
    /// The number of records with reserved keys.
    reserved: u64,
    /// The records that can expire: first those with a deadline, then those with a lease.
    by_expiry: BTreeSet<(Expiry, Key)>,
    queues: Queues,
    locks: LockIndex,
}

impl Rows {
    pub(super) fn get(&self, key: &[u8]) -> Option<&Row> {
        self.map.get(key)
    }

    pub(super) fn map(&self) -> &Tree {
        &self.map
    }

    pub(super) fn queues(&self) -> &Queues {
        &self.queues
    }

    pub(super) fn locks(&self) -> &LockIndex {
        &self.locks
    }

    pub(super) fn digest(&self) -> u128 {
        self.digest
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn lock_bytes(&self) -> u64 {
        self.lock_bytes
    }

    /// Returns the number of records, without those of the cluster itself.
    pub(super) fn keys(&self) -> u64 {
        self.map.len() as u64 - self.reserved
    }

    /// Appends to the value of an existing record, whose lifetime does not change. Returns the new record.
    pub(super) fn append(&mut self, key: &[u8], now: Revision, more: &[u8]) -> &Row {
        let row = self.map.get_mut(key).expect("the record exists");
        self.digest = self.digest.wrapping_sub(row.digest());
        self.bytes -= row.footprint();
        self.lock_bytes -= lock_bytes(row);
        self.locks.replace(Some(row), None);
        row.append(now, more);
        self.locks.replace(None, Some(row));
        self.digest = self.digest.wrapping_add(row.digest());
        self.bytes += row.footprint();
        self.lock_bytes += lock_bytes(row);
        row
    }

    /// Replaces or removes a record, and returns the old one. `row` must have the key `key`. Replacing it again with
    /// the returned one undoes the change.
    pub(super) fn replace(&mut self, key: &[u8], row: Option<Row>) -> Option<Row> {
        match row {
            Some(row) => self.put(key, |_| row),
            None => {
                let old = self.map.remove(key);
                self.reserved -= u64::from(old.is_some() && is_reserved(key));
                self.locks.replace(old.as_ref(), None);
                self.note_replaced(key, old.as_ref(), Expiry::Never, None);
                if self.map.is_empty() {
                    debug_assert_eq!(
                        (self.bytes, self.lock_bytes, self.digest, self.reserved),
                        (0, 0, 0, 0),
                        "only records may be counted"
                    );
                    debug_assert!(self.by_expiry.is_empty(), "only records may wait for their expiry");
                }
                old
            }
        }
    }

    /// Stores the record that `make` creates from the old one, and returns the old one.
    pub(super) fn put(&mut self, key: &[u8], make: impl FnOnce(Option<&Row>) -> Row) -> Option<Row> {
        let mut expiry = Expiry::Never;
        let mut place = None;
        let old = self.map.put(key, |old| {
            let row = make(old);
            debug_assert!(row.key() == key, "a record must be stored under its own key");
            expiry = row.expiry();
            place = place_of(&row);
            self.locks.replace(old, Some(&row));
            self.digest = self.digest.wrapping_add(row.digest());
            self.bytes += row.footprint();
            self.lock_bytes += lock_bytes(&row);
            row
        });
        self.reserved += u64::from(old.is_none() && is_reserved(key));
        self.note_replaced(key, old.as_ref(), expiry, place);
        old
    }

    /// Adds a record whose key is above all others.
    pub(super) fn push(&mut self, row: Row) {
        self.digest = self.digest.wrapping_add(row.digest());
        self.bytes += row.footprint();
        self.lock_bytes += lock_bytes(&row);
        self.reserved += u64::from(is_reserved(row.key()));
        self.note_replaced(row.key(), None, row.expiry(), place_of(&row));
        self.locks.replace(None, Some(&row));
        self.map.push(row);
    }

    /// Removes an old record from the derived data, and notes when its key expires now.
    fn note_replaced(&mut self, key: &[u8], old: Option<&Row>, expiry: Expiry, place: Option<QueuePosition>) {
        self.queues.replace(key, old.and_then(place_of), place);
        if let Some(old) = old {
            self.digest = self.digest.wrapping_sub(old.digest());
            debug_assert!(
                self.bytes >= old.footprint(),
                "a record must have been counted when it was stored"
            );
            self.bytes -= old.footprint();
            self.lock_bytes -= lock_bytes(old);
        }
        let old_expiry = old.map_or(Expiry::Never, Row::expiry);
        if old_expiry != expiry {
            let key = Key::new(key);
            let was_indexed = self.by_expiry.remove(&(old_expiry, key.clone()));
            assert_eq!(
                was_indexed,
                old_expiry != Expiry::Never,
                "exactly the records that can expire must be indexed"
            );
            if expiry != Expiry::Never {
                self.by_expiry.insert((expiry, key));
            }
        }
    }

    /// Returns the earliest deadline of a record.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        match self.by_expiry.first()? {
            (Expiry::At(deadline_ms), _) => Some(*deadline_ms),
            _ => None,
        }
    }

    /// Returns the records that have expired at this time, the earliest first.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = &Key> {
        let is_due = move |expiry: &Expiry| matches!(expiry, Expiry::At(at) if *at <= now_ms);
        self.by_expiry.iter().take_while(move |(expiry, _)| is_due(expiry)).map(|(_, key)| key)
    }

    /// Returns the records that have a lease, sorted by lease.
    pub(super) fn leased(&self) -> impl Iterator<Item = (LeaseId, &Key)> {
        self.leased_from_key(LeaseId { shard: Default::default(), revision: 0 }, b"")
    }

    /// Like [`leased`](Self::leased), from the key `start` of this lease on.
    pub(super) fn leased_from_key<'a>(
        &'a self,
        lease: LeaseId,
        start: &[u8],
    ) -> impl Iterator<Item = (LeaseId, &'a Key)> + use<'a> {
        let leased = self.by_expiry.range((Expiry::Lease(lease), Key::new(start))..);
        leased.filter_map(|(expiry, key)| match expiry {
            Expiry::Lease(lease) => Some((*lease, key)),
            _ => None,
        })
    }

    /// Returns the records of the lease.
    pub(super) fn keys_of_lease(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.leased_from_key(lease, b"").take_while(move |(other, _)| *other == lease).map(|(_, key)| key)
    }
}
