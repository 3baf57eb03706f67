//! The queues of locks, for status output. They are derived from the records.

use std::collections::{BTreeMap, BTreeSet};

use super::key::Key;
use super::machine::{HeldLock, Machine};
use super::op::{LeaseId, Revision};
use super::row::{Expiry, Row};

/// The maximum number of locks in the status of a shard.
const MAX_LOCKS: usize = 1000;

/// The maximum length of a lock's name or owner in the status, in bytes.
const MAX_TEXT_BYTES: usize = 200;

/// The place of a record in the queue of a lock: the fencing token, and the lease.
pub(super) type QueuePosition = (Revision, LeaseId);

/// The places in each queue, by the name of the lock.
#[derive(Default)]
pub(super) struct Queues(BTreeMap<Key, BTreeSet<QueuePosition>>);

/// Returns the name of the lock, if the key is `NAME//LEASE`; see `Client::lock`.
pub(super) fn lock_of(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    // Checking the last digit first avoids formatting the ID for most keys.
    key.last().filter(|last| **last == b'0' + (lease.revision % 10) as u8)?;
    key.strip_suffix(format!("//{lease}").as_bytes())
}

/// Whether a key ends with a lease ID, in the native format or in etcd's. Every entry in the queue of a lock does.
pub(super) fn ends_with_lease(key: &[u8]) -> bool {
    let id_bytes = key.iter().rev().take_while(|byte| byte.is_ascii_hexdigit() || **byte == b':').count();
    id_bytes > 0 && key[..key.len() - id_bytes].ends_with(b"/")
}

/// Returns the size of a record if it may be the entry of a lock, and else 0.
pub(super) fn lock_bytes(row: &Row) -> u64 {
    if matches!(row.expiry(), Expiry::Lease(_)) && ends_with_lease(row.key()) { row.footprint() } else { 0 }
}

/// Returns the place that a record has if its key is in a queue.
pub(super) fn place_of(row: &Row) -> Option<QueuePosition> {
    if let Expiry::Lease(lease) = row.expiry() { Some((row.created(), lease)) } else { None }
}

impl Queues {
    /// Notes that the record of a key was replaced.
    pub(super) fn replace(&mut self, key: &[u8], old: Option<QueuePosition>, new: Option<QueuePosition>) {
        if old == new {
            return;
        }
        let with_lock = |place: QueuePosition| Some((Key::new(lock_of(key, place.1)?), place));
        if let Some((name, place)) = old.and_then(with_lock) {
            let queue = self.0.get_mut(&name).expect("each entry of a queue is indexed");
            queue.remove(&place);
            if queue.is_empty() {
                self.0.remove(&name);
            }
        }
        if let Some((name, place)) = new.and_then(with_lock) {
            self.0.entry(name).or_default().insert(place);
        }
    }
}

impl Machine {
    /// Returns the first thousand held locks by name, for status output.
    pub fn locks(&self) -> BTreeMap<String, HeldLock> {
        let text =
            |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)]).into_owned();
        let held = self.rows.queues().0.iter().take(MAX_LOCKS).map(|(name, queue)| {
            let &(token, lease) = queue.first().expect("an empty queue is removed");
            let key = [name.as_slice(), format!("//{lease}").as_bytes()].concat();
            let owner = text(self.rows.get(&key).expect("only records are indexed").value());
            (text(name.as_slice()), HeldLock { token, lease, owner, waiting: queue.len() as u64 - 1 })
        });
        held.collect()
    }
}
