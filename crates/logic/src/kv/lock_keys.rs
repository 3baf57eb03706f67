//! The keys of locks, and of the jobs that run once per period under them.
//!
//! These keys begin with the name of their lock and a slash, but are no part of that folder: listings, counts, watches
//! and range deletions leave them out, unless the range [asks](is_asked_for) for them. They are recognized by their
//! form, so the records of all releases count.

use serde::{Deserialize, Serialize};

use super::op::{LeaseId, Lifetime, Op, Range, Record};
use super::row::{Expiry, Row};
use super::tree::Tree;

/// Separates the name of a lock from the leases in its queue.
pub const SEPARATOR: &[u8] = b"//";
/// Follows the name of a job in the key that records its last success.
pub const SUCCESS_SUFFIX: &[u8] = b"/once";
/// Follows the name of a job in the key that records a run that has not succeeded yet.
pub const ATTEMPT_SUFFIX: &[u8] = b"/once/tried";

/// The difference between the ID of a lease at the etcd port and its number in the store. The store numbers leases and
/// sessions from 1, and clients that choose IDs like small ones, too.
pub const ETCD_LEASE_OFFSET: u64 = 1 << 62;

/// A longer value is not the record of a job. The history keeps values up to this size whole.
const MAX_JOB_BYTES: usize = 16 << 10;

/// How a read treats the keys of locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockKeys {
    /// They are keys like any other.
    #[default]
    Included,
    /// They are left out.
    Excluded,
    /// Only for a plain read of the prefix `NAME//`: returns instead the oldest key of the etcd clients that hold or
    /// wait for the lock `NAME`, without its value.
    OfEtcd,
}

/// The kinds of keys that locks write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKey {
    /// A holder or a waiter.
    Entry,
    /// The last success of a job.
    Success,
    /// A run of a job that is in progress, or has failed.
    Attempt,
}

impl LockKey {
    /// Returns the kind of a record, or `None` if it is a user's.
    pub fn of(record: &Record) -> Option<LockKey> {
        LockKey::of_parts(&record.key, matches!(record.lifetime, Lifetime::Lease(_)), &record.value)
    }

    /// The lease and the value count too, because an application may have an unrelated key with such a name.
    #[inline]
    fn of_parts(key: &[u8], has_lease: bool, value: &[u8]) -> Option<LockKey> {
        if has_lease {
            // After a restore to another number of shards, the key names the former ID of its lease.
            let (rest, last) = split_at_last_slash(key)?;
            let is_entry = rest.ends_with(b"/") && str::from_utf8(last).ok()?.parse::<LeaseId>().is_ok();
            return is_entry.then_some(LockKey::Entry);
        }
        if key.ends_with(SUCCESS_SUFFIX) {
            begins_with_numbers(value, &["start", "called", "token", "polled"]).then_some(LockKey::Success)
        } else if key.ends_with(ATTEMPT_SUFFIX) {
            begins_with_numbers(value, &["tried"]).then_some(LockKey::Attempt)
        } else {
            None
        }
    }
}

fn split_at_last_slash(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    Some((&key[..slash], &key[slash + 1..]))
}

/// Whether the first words of a value are `NAME=NUMBER`, with these names.
fn begins_with_numbers(value: &[u8], names: &[&str]) -> bool {
    let mut words = value.split(u8::is_ascii_whitespace);
    let is_next = |name: &&str| {
        let number = words.next().and_then(|word| word.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        number.is_some_and(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
    };
    value.len() <= MAX_JOB_BYTES && names.iter().all(is_next)
}

/// Whether a range asks for the keys of a lock, because it lies within the prefix `NAME//` or `NAME/once`.
pub fn is_asked_for(start: &[u8], end: &[u8]) -> bool {
    let queue = start.windows(SEPARATOR.len()).position(|bytes| bytes == SEPARATOR);
    let queue = queue.map(|at| &start[..at + SEPARATOR.len()]);
    let is_of_job = start.ends_with(SUCCESS_SUFFIX) || start.ends_with(ATTEMPT_SUFFIX);
    queue
        .or(is_of_job.then_some(start))
        .is_some_and(|prefix| !end.is_empty() && *end <= *Range::prefix(prefix).end)
}

#[inline]
pub(super) fn is_lock_key(row: &Row) -> bool {
    LockKey::of_parts(row.key(), matches!(row.expiry(), Expiry::Lease(_)), row.value()).is_some()
}

/// Returns the name of the lock, if a key has the form with which etcd's clients queue: the name, a slash, and the ID
/// of the key's own lease in hexadecimal.
pub(crate) fn etcd_lock_of(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    let (name, id) = split_at_last_slash(key)?;
    let id = u64::from_str_radix(str::from_utf8(id).ok()?, 16).ok()?;
    (id == lease.revision.wrapping_add(ETCD_LEASE_OFFSET)).then_some(name)
}

fn etcd_lock_of_row(row: &Row) -> Option<&[u8]> {
    if let Expiry::Lease(lease) = row.expiry() { etcd_lock_of(row.key(), lease) } else { None }
}

/// Returns the name of the lock whose queue is exactly this range.
pub(crate) fn lock_with_queue(range: &Range) -> Option<&[u8]> {
    range.start.strip_suffix(SEPARATOR).filter(|_| range.end == Range::prefix(range.start.clone()).end)
}

impl LockKeys {
    #[inline]
    pub(super) fn admits(self, row: &Row) -> bool {
        self != LockKeys::Excluded || !is_lock_key(row)
    }
}

impl Op {
    /// Returns how the operation treats the keys of locks, if it can choose.
    #[doc(hidden)]
    pub fn lock_keys_mut(&mut self) -> Option<&mut LockKeys> {
        match self {
            Op::Range(range) => Some(&mut range.lock_keys),
            Op::Select(select) => Some(&mut select.range.lock_keys),
            Op::Changes(changes) => Some(&mut changes.lock_keys),
            _ => None,
        }
    }

    /// Whether the operation has a field that nodes below [`LOCK_KEYS`](crate::features::LOCK_KEYS) cannot decode.
    pub(super) fn chooses_lock_keys(&self) -> bool {
        let choice = match self {
            Op::Range(range) => range.lock_keys,
            Op::Lease { keys: Some(range), .. } => range.lock_keys,
            Op::Select(select) => select.range.lock_keys,
            Op::Changes(changes) => changes.lock_keys,
            _ => LockKeys::Included,
        };
        choice != LockKeys::Included
    }
}

/// The records of locks, so that counting or finding them does not depend on the number of other keys. A clone is
/// cheap.
#[derive(Clone, Default)]
pub(super) struct LockIndex {
    native: Tree,
    of_etcd: Tree,
}

impl LockIndex {
    #[inline]
    fn tree_of(&mut self, row: &Row) -> Option<&mut Tree> {
        if is_lock_key(row) {
            Some(&mut self.native)
        } else {
            etcd_lock_of_row(row).map(|_| &mut self.of_etcd)
        }
    }

    /// Notes that the record of a key was replaced.
    #[inline]
    pub(super) fn replace(&mut self, old: Option<&Row>, new: Option<&Row>) {
        if let Some(old) = old
            && let Some(tree) = self.tree_of(old)
        {
            assert!(tree.remove(old.key()).is_some(), "each key of a lock is indexed");
        }
        if let Some(new) = new
            && let Some(tree) = self.tree_of(new)
        {
            tree.put(new.key(), |_| new.clone());
        }
    }

    /// Asserts that the index has exactly the current records of locks among `rows`.
    pub(super) fn recount(&self, rows: &Tree) {
        let native = rows.values().filter(|row| is_lock_key(row));
        let of_etcd = rows.values().filter(|row| !is_lock_key(row) && etcd_lock_of_row(row).is_some());
        assert!(
            native.map(Row::digest).eq(self.native.values().map(Row::digest))
                && of_etcd.map(Row::digest).eq(self.of_etcd.values().map(Row::digest)),
            "exactly the records of locks must be indexed"
        );
    }

    pub(super) fn native(&self) -> &Tree {
        &self.native
    }

    /// Returns the oldest entry of etcd's clients in the queue of a lock.
    pub(super) fn first_of_etcd(&self, name: &[u8]) -> Option<&Row> {
        let [start, end] = [b"/0", b"/g"].map(|bound| [name, bound].concat());
        let entries = self.of_etcd.between(&start, &end).filter(|row| etcd_lock_of_row(row) == Some(name));
        entries.min_by_key(|row| row.created())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_users_with_similar_names_are_not_those_of_locks() {
        let kind = |key: &str, has_lease, value: &str| {
            LockKey::of_parts(key.as_bytes(), has_lease, value.as_bytes())
        };
        let success = "start=1 called=2 token=3 polled=1 by=a";
        assert_eq!(kind("j//1:42", true, ""), Some(LockKey::Entry));
        assert_eq!(kind("{j}//limit=3/gate//2:42", true, "me"), Some(LockKey::Entry));
        assert_eq!(kind("j/once", false, success), Some(LockKey::Success));
        assert_eq!(kind("j/once/tried", false, "tried=7"), Some(LockKey::Attempt));
        assert_eq!(kind("rates//12:30", false, ""), None);
        assert_eq!(kind("workers/1:42", true, ""), None);
        assert_eq!(kind("http://host:80", true, ""), None);
        assert_eq!(kind("j/once", false, "start=monday"), None);
        assert_eq!(kind("j/twice", false, success), None);
        assert_eq!(kind("j/once/tried", false, "tried="), None);
    }

    #[test]
    fn only_a_range_within_the_keys_of_one_lock_asks_for_them() {
        for (prefix, asks) in [("j//", true), ("j//limit=3/", true), ("j/once", true), ("j/once/tried", true)]
            .into_iter()
            .chain(["", "j", "j/", "j/once/", "j/o"].map(|prefix| (prefix, false)))
        {
            let Range { start, end, .. } = Range::prefix(prefix);
            assert_eq!(is_asked_for(&start, &end), asks, "{prefix}");
        }
        // The later pages of a listing of `j/` can begin at such keys.
        assert!(
            !is_asked_for(b"j//1:42", b"j0") && !is_asked_for(b"j/once", b"j0") && !is_asked_for(b"j//", b"")
        );
    }
}
