//! Commands and operations of the store.
//!
//! Each operation is defined once, here. These types are the entries of the log, the requests of the client protocol
//! (`docs/reference/wire.md`), the lines of `quorate batch` and of recorded histories, and the workload of the
//! simulation. Files contain them as JSON; the log and the wire protocol as MessagePack, with structs as arrays or
//! maps. So new fields can be added only at the end and with a default, and only the last field may be omitted when it
//! has its default value; `optional_fields` omits several.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[doc(hidden)]
pub use super::audit::{Audit, AuditEntry, AuditPage};
use super::blob;
#[doc(hidden)]
pub use super::label::Label;
use super::limits::caps;
pub use super::load::{LoadStatus, LoadStep, LoadedLease};
#[doc(hidden)]
pub use super::lock_keys::LockKeys;
pub use super::query::{Changes, Order, Revisions, Select};
pub use super::reply::{Event, KvError, LeaseStatus, OpResult, Outcome, Record, Renewal, Reply};
#[doc(hidden)]
pub use super::restrictions::{RIGHTS_HAVE_CHANGED, Restrictions};
use super::succession::Succession;
use super::two_phase::Step;
use crate::features::{self, Level};
use crate::ids::ShardId;
use crate::is_default;
use crate::messagepack;

/// The length of the longest number that an increment can store.
pub(super) const NUMBER_BYTES: usize = 20;

/// The most that the ID of a lease takes in MessagePack.
const LEASE_ID_BYTES: usize = 15;

/// The version of a key: 1 after the first put, and one more after each change; 0 if the key does not exist.
pub type Version = u64;

/// The revision of a shard. It increases by one with each command that changes keys, each key that expires, and each
/// lease that ends with keys, and by more with [`Command::RaiseRevision`]. Below feature level
/// [`HISTORY`](features::HISTORY) it increases with each log entry, and below [`RIGHTS`](features::RIGHTS) also when
/// the keys of the cluster itself change.
pub type Revision = u64;

/// The ID of a lease: the shard that granted it, and a number. The shard never gives a number twice, so a delayed
/// duplicate can never be mistaken for a command of a later session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId {
    /// The shard that granted the lease.
    pub shard: ShardId,
    /// The number of the lease. Below feature level [`HISTORY`](features::HISTORY), it is the revision of the grant.
    pub revision: Revision,
}

impl LeaseId {
    /// Makes the ID of a new lease from a random number. A cluster that was emptied or has gone back in time counts its
    /// leases again, so the owner of a counted ID could renew and revoke another client's lease.
    #[doc(hidden)]
    pub fn from_random(shard: ShardId, random: u64) -> LeaseId {
        // JSON keeps these numbers exact, and a new cluster does not count this far.
        const NUMBERS: std::ops::Range<u64> = 1_000_000_000_000..10_000_000_000_000;
        LeaseId { shard, revision: NUMBERS.start + random % (NUMBERS.end - NUMBERS.start) }
    }
}

impl std::fmt::Display for LeaseId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.shard.0, self.revision)
    }
}

impl std::str::FromStr for LeaseId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text
            .split_once(':')
            .and_then(|(shard, revision)| Some((shard.parse().ok()?, revision.parse().ok()?)));
        let (shard, revision) = parts.ok_or_else(|| {
            format!("{text:?} is not a lease ID; use one from `quorate lease grant`, such as 1:42")
        })?;
        Ok(LeaseId { shard: ShardId(shard), revision })
    }
}

/// `SHARD:REVISION` in readable formats, an array of two numbers in MessagePack.
impl Serialize for LeaseId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            (self.shard, self.revision).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for LeaseId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = Cow::<'de, str>::deserialize(deserializer)?;
            return text.parse().map_err(serde::de::Error::custom);
        }
        Deserialize::deserialize(deserializer).map(|(shard, revision)| LeaseId { shard, revision })
    }
}

/// The session and sequence number of a command, for exactly-once semantics (Raft dissertation, section 6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The session, which is a lease that stores replies.
    pub session: LeaseId,
    /// The sequence number of the command in the session: 1, 2, ... A retry has the same number.
    pub seq: u64,
    /// The client has received the replies to all commands below this number, so they can be dropped. At least 1.
    pub acked_below: u64,
}

/// The lifetime of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Lifetime {
    /// Until the key is deleted.
    #[default]
    #[serde(rename = "forever")]
    Forever,
    /// This many milliseconds of log time.
    #[serde(rename = "ttl_ms")]
    Ttl(u64),
    /// As long as this lease.
    #[serde(rename = "lease")]
    Lease(LeaseId),
}

/// An operation on keys. In a transaction it sees the effects of earlier operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Op {
    /// Reads a key.
    Get {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
    },
    /// Reads several keys in byte order.
    Range(Range),
    /// Sets the value and the lifetime of a key.
    Put {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
        /// The new value.
        #[serde(with = "blob")]
        value: Bytes,
        /// The new lifetime.
        #[serde(default, skip_serializing_if = "is_default")]
        lifetime: Lifetime,
    },
    /// Appends to a value; an absent key counts as empty.
    Append {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
        /// The bytes to append.
        #[serde(with = "blob")]
        value: Bytes,
    },
    /// Deletes a key, if it exists.
    Delete {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
    },
    /// Increments a decimal number; an absent key counts as 0.
    Incr {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
        /// The increment, which may be negative.
        by: i64,
    },
    /// Reads several keys, with more options than a range.
    Select(Box<Select>),
    /// Deletes all keys of a range, except those of the cluster itself. It spares the keys of locks and of their jobs,
    /// unless the range lies within the prefix `NAME//` or `NAME/once`.
    DeleteRange {
        /// The first key.
        #[serde(with = "blob")]
        start: Bytes,
        /// The exclusive end; empty for no end.
        #[serde(with = "blob")]
        end: Bytes,
    },
    /// Sets the value of an existing key, and keeps its lifetime.
    SetValue {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
        /// The new value.
        #[serde(with = "blob")]
        value: Bytes,
    },
    /// Sets the lifetime of an existing key, and keeps its value.
    SetLifetime {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
        /// The new lifetime.
        lifetime: Lifetime,
    },
    /// A transaction within a transaction. Its conditions are evaluated before the first write of the outermost one.
    Txn(Box<Txn>),
    /// Reads the changes of a range from the history. It cannot be part of a command.
    Changes(Box<Changes>),
    /// Reads the state of a lease. It cannot be part of a command.
    Lease {
        /// The lease.
        lease: LeaseId,
        /// Also returns the keys of the lease that are in this range, without their values.
        #[serde(default)]
        keys: Option<Box<Range>>,
    },
    /// Lists the leases of a shard, without the sessions. It cannot be part of a command.
    Leases {
        /// The last lease of the previous page.
        #[serde(default)]
        after: Option<LeaseId>,
    },
    /// Reads the state of the last load of a shard. It cannot be part of a command.
    LoadStatus,
    /// Returns the revision before the transaction of each shard that may have keys of a range. At these revisions, the
    /// range is as it was at one moment. It must be part of a transaction.
    Moment {
        /// The first key.
        #[serde(with = "blob")]
        start: Bytes,
        /// The exclusive end; empty for no end.
        #[serde(with = "blob")]
        end: Bytes,
    },
    /// Reads the changes of a range with their times and authors. It cannot be part of a command.
    #[doc(hidden)]
    Audit(Box<Audit>),
}

/// A range of keys in byte order, up to the size limits of a reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Range {
    /// The first key.
    #[serde(with = "blob")]
    pub start: Bytes,
    /// The exclusive end; empty for no end.
    #[serde(with = "blob")]
    pub end: Bytes,
    /// Maximum number of keys; 0: no limit besides the size.
    pub max_keys: u32,
    /// Maximum size of the keys and values in bytes, although at least one key is returned; 0: the limit of the
    /// server.
    pub max_bytes: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to leave out the keys of locks. A client sets this for its listings.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "is_default")]
    pub lock_keys: LockKeys,
}

impl Range {
    /// Returns the range of all keys with this prefix.
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Range {
        let start = Bytes::from(prefix.into());
        let end = end_of_prefix(&start);
        Range { start, end, ..Range::default() }
    }

    /// Returns a range that contains only this key, without its value.
    pub fn version_of(key: &Bytes) -> Range {
        let end = [key, &b"\0"[..]].concat().into();
        Range { start: key.clone(), end, keys_only: true, ..Range::default() }
    }
}

/// Returns the first key after all keys with this prefix, or an empty key if there is none.
fn end_of_prefix(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|byte| *byte != 0xff) else { return Bytes::new() };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

/// The key of an operation that has none.
static NO_KEY: Bytes = Bytes::new();

// Permissions, limits and routing follow from these methods, and treat every operation without `bounds` as one on a
// single key. The matches list all variants, so that the compiler reports each one that a new operation needs.
impl Op {
    /// Creates a put without a limited lifetime.
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Op {
        Op::Put { key: key.into().into(), value: value.into().into(), lifetime: Lifetime::Forever }
    }

    /// Creates the deletion of all keys with this prefix.
    pub fn delete_prefix(prefix: impl Into<Vec<u8>>) -> Op {
        let Range { start, end, .. } = Range::prefix(prefix);
        Op::DeleteRange { start, end }
    }

    /// Returns the key, or the first key of a range or a transaction. It is empty if the operation has no keys.
    pub fn key(&self) -> &Bytes {
        match self {
            Op::Get { key } | Op::Put { key, .. } | Op::Append { key, .. } => key,
            Op::Delete { key } | Op::Incr { key, .. } => key,
            Op::SetValue { key, .. } | Op::SetLifetime { key, .. } => key,
            Op::Range(_) | Op::Select(_) | Op::DeleteRange { .. } | Op::Changes(_) | Op::Lease { .. } => {
                self.bounds().map_or(&NO_KEY, |(start, _)| start)
            }
            Op::Moment { start, .. } => start,
            Op::Audit(audit) => &audit.start,
            Op::Txn(txn) => {
                let compared = txn.conditions().next().map(|compare| &compare.key);
                compared.or_else(|| txn.ops().next().map(Op::key)).unwrap_or(&NO_KEY)
            }
            Op::Leases { .. } | Op::LoadStatus => &NO_KEY,
        }
    }

    /// Returns the first key and the exclusive end, if the operation concerns a range. An empty end means no end.
    pub fn bounds(&self) -> Option<(&Bytes, &Bytes)> {
        match self {
            Op::Range(range) => Some((&range.start, &range.end)),
            Op::Select(select) => Some((&select.range.start, &select.range.end)),
            Op::DeleteRange { start, end } | Op::Moment { start, end } => Some((start, end)),
            Op::Changes(changes) => Some((&changes.start, &changes.end)),
            Op::Audit(audit) => Some((&audit.start, &audit.end)),
            Op::Lease { keys, .. } => keys.as_ref().map(|range| (&range.start, &range.end)),
            Op::Get { .. } | Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } | Op::Incr { .. } => None,
            Op::SetValue { .. } | Op::SetLifetime { .. } | Op::Txn(_) | Op::Leases { .. } => None,
            Op::LoadStatus => None,
        }
    }

    /// Returns the value in the operation, if any.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Op::Put { value, .. } | Op::Append { value, .. } | Op::SetValue { value, .. } => Some(value),
            Op::Get { .. } | Op::Range(_) | Op::Delete { .. } | Op::Incr { .. } | Op::Select(_) => None,
            Op::DeleteRange { .. } | Op::SetLifetime { .. } | Op::Txn(_) | Op::Moment { .. } => None,
            Op::Audit(_) => None,
            Op::Changes(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => None,
        }
    }

    /// Returns the lifetime that the operation gives its key, if any.
    pub(crate) fn lifetime(&self) -> Option<Lifetime> {
        match self {
            Op::Put { lifetime, .. } | Op::SetLifetime { lifetime, .. } => Some(*lifetime),
            Op::Get { .. } | Op::Range(_) | Op::Append { .. } | Op::Delete { .. } | Op::Incr { .. } => None,
            Op::Select(_) | Op::DeleteRange { .. } | Op::SetValue { .. } | Op::Txn(_) => None,
            Op::Moment { .. } | Op::Audit(_) => None,
            Op::Changes(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => None,
        }
    }

    /// Returns the lease that the operation gives its key, if any.
    pub(super) fn lease(&self) -> Option<LeaseId> {
        if let Some(Lifetime::Lease(lease)) = self.lifetime() { Some(lease) } else { None }
    }

    /// Returns the maximum number of bytes that the operation adds to a value; `None` if it stores nothing.
    pub(super) fn stored_bytes(&self) -> Option<usize> {
        if matches!(self, Op::Incr { .. }) { Some(NUMBER_BYTES) } else { self.value().map(Bytes::len) }
    }

    /// Whether the operation is read-only. A transaction never counts as such.
    pub fn is_read(&self) -> bool {
        match self {
            Op::Get { .. } | Op::Range(_) | Op::Select(_) | Op::Moment { .. } | Op::Audit(_) => true,
            Op::Changes(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => true,
            Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } | Op::Incr { .. } => false,
            Op::DeleteRange { .. } | Op::SetValue { .. } | Op::SetLifetime { .. } | Op::Txn(_) => false,
        }
    }

    /// Whether the operation gets, lists or selects keys. A transaction of such operations can run outside the log.
    pub(super) fn is_plain_read(&self) -> bool {
        matches!(self, Op::Get { .. } | Op::Range(_) | Op::Select(_))
    }

    /// Whether the operation is an append.
    fn appends(&self) -> bool {
        matches!(self, Op::Append { .. })
    }

    /// Returns the feature level that the operation requires.
    pub fn level(&self) -> Level {
        match self {
            Op::Get { .. } | Op::Range(_) | Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } => {
                features::FIRST
            }
            Op::Incr { .. } => features::INCR,
            Op::Select(select) if select.sizes || select.value_bytes > 0 => features::CLIENTS,
            Op::Select(_) | Op::DeleteRange { .. } | Op::SetValue { .. } | Op::SetLifetime { .. } => {
                features::HISTORY
            }
            Op::Changes(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => features::HISTORY,
            Op::Txn(txn) => {
                let of_conditions = txn.conditions().map(Compare::level);
                txn.ops().map(Op::level).chain(of_conditions).fold(features::HISTORY, Level::max)
            }
            Op::Audit(audit) if audit.compacted => features::COMPACTED_CHANGES,
            Op::Audit(_) => features::LABELS,
            Op::Moment { .. } => features::TRANSACTIONS,
        }
    }

    /// Returns the size of the keys and values in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        if let Op::Txn(txn) = self {
            return txn.payload();
        }
        let end = self.bounds().map_or(0, |(_, end)| end.len());
        self.key().len() + self.value().map_or(0, Bytes::len) + end
    }
}

/// Iterates over operations, and after each transaction among them over its own.
struct Nested<'a> {
    first: std::slice::Iter<'a, Op>,
    second: &'a [Op],
    /// The lists to continue with, the innermost last.
    outer: Vec<(std::slice::Iter<'a, Op>, &'a [Op])>,
}

impl<'a> Nested<'a> {
    fn new(first: &'a [Op], second: &'a [Op]) -> Self {
        Nested { first: first.iter(), second, outer: Vec::new() }
    }

    fn without_transactions(self) -> impl Iterator<Item = &'a Op> {
        self.filter(|op| !matches!(op, Op::Txn(_)))
    }

    fn conditions(self) -> impl Iterator<Item = &'a Compare> {
        self.flat_map(|op| if let Op::Txn(txn) = op { &txn.compare[..] } else { &[] })
    }
}

impl<'a> Iterator for Nested<'a> {
    type Item = &'a Op;

    #[inline]
    fn next(&mut self) -> Option<&'a Op> {
        loop {
            if let Some(op) = self.first.next() {
                if let Op::Txn(txn) = op {
                    let rest = std::mem::replace(&mut self.first, txn.then.iter());
                    self.outer.push((rest, std::mem::replace(&mut self.second, &txn.or_else)));
                }
                return Some(op);
            }
            match self.second {
                [] => (self.first, self.second) = self.outer.pop()?,
                _ => self.first = std::mem::take(&mut self.second).iter(),
            }
        }
    }
}

/// A condition on one key, or on every key of a range. An absent key has version 0, revisions of 0, and no value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Compare {
    /// The key.
    #[serde(with = "blob")]
    pub key: Bytes,
    /// The property to compare, and the value to compare it with.
    pub target: Target,
    /// The required relation. The property of the key is on the left side.
    #[serde(default)]
    pub result: Relation,
    /// If not empty, the condition applies to every existing key from `key` to before this one.
    #[serde(default, skip_serializing_if = "Bytes::is_empty", with = "blob")]
    pub range_end: Bytes,
}

/// A property of a key, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The version.
    Version(Version),
    /// The revision that created it.
    Created(Revision),
    /// The revision of the last change.
    Modified(Revision),
    /// The value. Every comparison with the value of an absent key is false.
    Value(#[serde(with = "blob")] Bytes),
    /// The lease. An absent key has none, and none is less than any lease.
    Lease(Option<LeaseId>),
    /// Whether the range is empty. Reserved keys do not count.
    Empty(bool),
    /// The revision of the key's last change, which may be a deletion. For an absent key whose deletion is not in the
    /// history, this is the oldest readable revision.
    #[doc(hidden)]
    Changed(Revision),
}

/// A relation between two values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relation {
    /// They are equal.
    #[default]
    Equal,
    /// They are not equal.
    NotEqual,
    /// The first is smaller.
    Less,
    /// The first is greater.
    Greater,
}

impl Relation {
    /// Whether the relation holds for two values with this ordering.
    pub fn holds(self, order: std::cmp::Ordering) -> bool {
        match self {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Less => order.is_lt(),
            Relation::Greater => order.is_gt(),
        }
    }
}

impl Compare {
    /// Requires this version of a key; 0: the key must not exist.
    pub fn version(key: impl Into<Vec<u8>>, version: Version) -> Compare {
        Compare::new(key, Target::Version(version))
    }

    /// Requires the property of the key to equal this value.
    pub fn new(key: impl Into<Vec<u8>>, target: Target) -> Compare {
        Compare { key: key.into().into(), target, result: Relation::Equal, range_end: Bytes::new() }
    }

    /// Applies the condition to every key with the prefix `key`.
    pub fn every(self) -> Compare {
        // A condition cannot have an open end, because an empty one means a single key.
        let after_all_keys = || vec![0xff; caps::KEY_BYTES as usize + 1].into();
        let end = Some(end_of_prefix(&self.key)).filter(|end| !end.is_empty());
        Compare { range_end: end.unwrap_or_else(after_all_keys), ..self }
    }

    /// Returns the feature level that the condition requires.
    pub(super) fn level(&self) -> Level {
        match self.target {
            Target::Version(_) | Target::Created(_) | Target::Modified(_) | Target::Value(_) => {
                features::FIRST
            }
            Target::Lease(_) | Target::Empty(_) => features::HISTORY,
            Target::Changed(_) => features::LABELS,
        }
    }

    /// Returns the size of the keys and values in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        let value = if let Target::Value(value) = &self.target { value.len() } else { 0 };
        self.key.len() + self.range_end.len() + value
    }
}

/// An atomic transaction: if all conditions hold, it executes the operations `then`, otherwise `or_else`. If one of
/// them fails, the transaction has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Txn {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// The operations if all conditions hold.
    pub then: Vec<Op>,
    /// The operations otherwise.
    #[serde(rename = "else")]
    pub or_else: Vec<Op>,
}

impl Txn {
    /// Returns the number of conditions and operations, including those of nested transactions.
    pub fn len(&self) -> usize {
        let with_nested = |op: &Op| if let Op::Txn(txn) = op { 1 + txn.len() } else { 1 };
        self.compare.len() + self.then.iter().chain(&self.or_else).map(with_nested).sum::<usize>()
    }

    /// Whether there are neither conditions nor operations.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns all operations of both lists, with each nested transaction replaced by its operations.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        Nested::new(&self.then, &self.or_else).without_transactions()
    }

    /// Whether neither branch writes.
    #[doc(hidden)]
    pub fn only_reads(&self) -> bool {
        self.ops().all(Op::is_read)
    }

    /// Returns all conditions, including those of nested transactions.
    pub fn conditions(&self) -> impl Iterator<Item = &Compare> {
        self.compare.iter().chain(Nested::new(&self.then, &self.or_else).conditions())
    }

    /// Returns the number of transactions within each other; 1 if none is nested.
    pub fn depth(&self) -> usize {
        let nested = |op: &Op| if let Op::Txn(txn) = op { txn.depth() } else { 0 };
        1 + self.then.iter().chain(&self.or_else).map(nested).max().unwrap_or(0)
    }

    /// Returns the size of the keys and values in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        let of_ops = |ops: &[Op]| ops.iter().map(Op::payload).sum::<usize>();
        self.compare.iter().map(Compare::payload).sum::<usize>() + of_ops(&self.then) + of_ops(&self.or_else)
    }
}

/// A command, which is replicated through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Executes a single operation.
    Do(Op),
    /// Executes a transaction.
    Txn(Txn),
    /// Grants a lease, or opens a session, which is a lease that stores replies.
    Grant {
        /// The time to live in milliseconds of log time. For a session the server chooses it.
        ttl_ms: u64,
        /// The maximum number of unacknowledged commands in the session; the server may reduce it. 0: the lease is
        /// not a session.
        #[serde(default)]
        window: u32,
    },
    /// Renews a lease. Every command of a session also renews the session.
    Renew {
        /// The lease.
        lease: LeaseId,
    },
    /// Ends a lease, and deletes its keys and stored replies.
    Revoke {
        /// The lease.
        lease: LeaseId,
    },
    /// Advances the log time, and removes keys and leases that have expired. Only the leader proposes this.
    Advance,
    /// Raises the revision of the shard, so that it is higher in a restored cluster than in the lost one.
    RaiseRevision {
        /// The new revision. It has no effect if the current one is higher.
        to: Revision,
    },
    /// Grants a lease with an ID that the client has chosen. It fails if the lease exists.
    GrantWithId {
        /// The ID, whose number is not 0.
        lease: LeaseId,
        /// The time to live in milliseconds of log time.
        ttl_ms: u64,
    },
    /// Forgets the history below a revision. The changes of that revision itself are kept.
    Compact {
        /// The oldest revision that can be read afterwards.
        below: Revision,
    },
    /// Forgets the oldest revisions until the history has at most this size. The leader proposes this, also to start
    /// the history.
    LimitHistory {
        /// The size, as [`Stats::history_bytes`](super::Stats::history_bytes) counts it.
        bytes: u64,
    },
    /// Executes a step of a restore or an import.
    Load {
        /// A random number, which is not 0 and the same in all steps of a load.
        attempt: u64,
        /// The step.
        step: Box<LoadStep>,
    },
    /// Makes the store follow the rules of a feature level from this entry on, and starts its history. The leader
    /// proposes this when the cluster has reached the level.
    UseLevel {
        /// The level, from 7 on. It has no effect if the store has a higher one.
        level: Level,
        /// Whether a store that has neither a history nor keys is closed, as by [`LoadStep::Begin`].
        #[serde(default)]
        closed: bool,
    },
    /// Renews several leases of one shard, each with a result of its own. It can be repeated, so it needs no session.
    RenewMany {
        /// The leases, at most [`caps::RENEWALS`].
        leases: Vec<LeaseId>,
    },
    /// Executes a command under rules that only the store can check. Only the leader proposes this.
    #[doc(hidden)]
    Restricted { command: Box<Command>, restrictions: Restrictions },
    /// Executes a step of a transaction over several shards. Only nodes send this.
    #[doc(hidden)]
    Step(Box<Step>),
    /// Makes the store refuse requests that were judged by an earlier cluster map than this one, which takes rights
    /// away. Only the shard controller sends this.
    #[doc(hidden)]
    RequireRights { map: u64 },
    /// Stops or resumes all changes of keys and leases.
    #[doc(hidden)]
    SetReadOnly { on: bool },
    /// Executes a step that hands the role of a cluster over to its copy, or back.
    #[doc(hidden)]
    Succession(Box<Succession>),
    /// Assigns a Raft term the number that the etcd port reports for it, based on the leader's wall clock.
    #[doc(hidden)]
    NumberTerm { term: u64, unix_ms: u64 },
    /// Executes a command, and labels its changes with this time and author. Only the leader proposes this variant.
    /// Nearly every entry uses it, so its serialized name is short.
    #[doc(hidden)]
    #[serde(rename = "at")]
    Labeled(u64, String, Box<Command>),
}

impl Command {
    /// Returns the feature level that the command requires.
    pub fn level(&self) -> Level {
        match self {
            // A read outside the log needs only a node that knows this field, so it is no part of `Op::level`.
            Command::Do(_) | Command::Txn(_) if self.ops().any(Op::chooses_lock_keys) => features::LOCK_KEYS,
            Command::Do(op) => op.level(),
            Command::Txn(txn) => {
                let of_ops = txn.then.iter().chain(&txn.or_else).map(Op::level);
                of_ops.chain(txn.compare.iter().map(Compare::level)).max().unwrap_or(features::FIRST)
            }
            Command::Grant { .. } | Command::Renew { .. } | Command::Revoke { .. } | Command::Advance => {
                features::FIRST
            }
            Command::RaiseRevision { .. } => features::REVISIONS,
            Command::GrantWithId { .. } | Command::Compact { .. } | Command::LimitHistory { .. } => {
                features::HISTORY
            }
            Command::Load { .. } => features::HISTORY,
            Command::UseLevel { level, .. } => features::STORE_LEVELS.max(*level),
            Command::RenewMany { .. } => features::JOINT_RENEWALS,
            Command::Restricted { command, restrictions } => command.level().max(restrictions.level()),
            Command::RequireRights { .. } => features::RIGHTS,
            Command::Step(step) => step.level(),
            Command::SetReadOnly { .. } => features::PROGRESS,
            Command::Succession(_) => features::SUCCESSORS,
            Command::NumberTerm { .. } => features::TERM_NUMBERS,
            Command::Labeled(.., command) => command.level().max(features::LABELS),
        }
    }

    /// Whether the command renews leases. Such a command must not wait behind others.
    #[doc(hidden)]
    pub fn is_renewal(&self) -> bool {
        match self {
            Command::Restricted { command, .. } | Command::Labeled(.., command) => command.is_renewal(),
            command => matches!(command, Command::Renew { .. } | Command::RenewMany { .. }),
        }
    }

    /// Whether a read can take the place of the command, because it only gets, lists or selects keys.
    #[doc(hidden)]
    pub fn is_plain_read(&self) -> bool {
        matches!(self, Command::Do(_) | Command::Txn(_)) && self.ops().all(Op::is_plain_read)
    }

    /// Returns the step of a transaction over several shards that the command executes, if any.
    #[doc(hidden)]
    pub fn step(&self) -> Option<&Step> {
        match self {
            Command::Step(step) => Some(step),
            Command::Restricted { command, .. } | Command::Labeled(.., command) => command.step(),
            _ => None,
        }
    }

    /// Returns the transaction that the command executes, if any.
    pub fn txn(&self) -> Option<&Txn> {
        match self {
            Command::Txn(txn) => Some(txn),
            Command::Do(Op::Txn(txn)) => Some(txn),
            Command::Restricted { command, .. } | Command::Labeled(.., command) => command.txn(),
            _ => None,
        }
    }

    /// Returns all operations of the command, with each transaction replaced by its operations.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        self.nested().without_transactions()
    }

    fn nested(&self) -> Nested<'_> {
        let (first, second): (&[Op], &[Op]) = match self {
            Command::Do(op) => (std::slice::from_ref(op), &[]),
            Command::Txn(txn) => (&txn.then, &txn.or_else),
            Command::Grant { .. } | Command::Renew { .. } | Command::Revoke { .. } => (&[], &[]),
            Command::Advance | Command::RaiseRevision { .. } | Command::GrantWithId { .. } => (&[], &[]),
            Command::Compact { .. } | Command::LimitHistory { .. } | Command::Load { .. } => (&[], &[]),
            Command::UseLevel { .. } | Command::RequireRights { .. } | Command::Succession(_) => (&[], &[]),
            Command::RenewMany { .. } | Command::Step(_) | Command::SetReadOnly { .. } => (&[], &[]),
            Command::NumberTerm { .. } => (&[], &[]),
            Command::Restricted { command, .. } | Command::Labeled(.., command) => return command.nested(),
        };
        Nested::new(first, second)
    }

    /// Returns all conditions of the command, including those of nested transactions.
    pub fn conditions(&self) -> impl Iterator<Item = &Compare> {
        self.txn().into_iter().flat_map(Txn::conditions)
    }

    /// Whether the command contains an append, so that a value can exceed the size of the values in the command.
    #[doc(hidden)]
    pub fn appends(&self) -> bool {
        self.ops().any(Op::appends)
            || self.step().and_then(Step::txn).is_some_and(|txn| txn.ops().any(Op::appends))
    }

    /// Returns the size of the keys and values in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        match self {
            Command::Do(op) => op.payload(),
            Command::Txn(txn) => txn.payload(),
            Command::Grant { .. } | Command::Renew { .. } | Command::Revoke { .. } => 0,
            Command::Advance | Command::RaiseRevision { .. } | Command::GrantWithId { .. } => 0,
            Command::Compact { .. } | Command::LimitHistory { .. } | Command::UseLevel { .. } => 0,
            Command::Load { step, .. } => step.payload(),
            Command::RequireRights { .. } | Command::SetReadOnly { .. } | Command::NumberTerm { .. } => 0,
            Command::Step(step) => step.payload(),
            Command::Succession(step) => step.payload(),
            Command::RenewMany { leases } => leases.len() * LEASE_ID_BYTES,
            Command::Labeled(_, by, command) => by.len() + command.payload(),
            Command::Restricted { command, restrictions } => {
                let prefixes: usize = restrictions.writable.iter().flatten().map(String::len).sum();
                let client =
                    restrictions.client.as_ref().map_or(0, |it| it.name.user.len() + it.name.host.len());
                command.payload() + prefixes + restrictions.writable_ranges.bytes() + client
            }
        }
    }
}

/// A command as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCommand {
    /// The log time of the proposing leader in milliseconds. The log time of the store is the maximum so far, so
    /// it never goes backwards. It stands still while there is no leader, which can only extend a lease.
    pub time_ms: u64,
    /// The session and sequence number; `None` for stateless clients.
    pub stamp: Option<Stamp>,
    /// The command.
    pub command: Command,
    /// The maximum size of a value after an append, as configured at the server that proposed the command. It is
    /// stored in the log so that all replicas use the same limit. `None`: the command contains no append.
    #[serde(default)]
    pub max_value_bytes: Option<u64>,
    /// The name of the user, who owns the lease that the command grants, and cannot use those of others. It is empty
    /// for administrators and nodes, which can use all leases. `None` below level `OWNERS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

impl LogCommand {
    /// Creates a command without a user and without a configured limit.
    pub fn new(time_ms: u64, stamp: Option<Stamp>, command: Command) -> LogCommand {
        LogCommand { time_ms, stamp, command, max_value_bytes: None, user: None }
    }

    /// Returns the feature level that a program needs to apply the command.
    pub fn level(&self) -> Level {
        self.command.level().max(if self.user.is_some() { features::OWNERS } else { features::FIRST })
    }

    /// Encodes the command for a log entry.
    pub fn encode(&self) -> Bytes {
        let ops = self.command.ops().count();
        let mut out = Vec::with_capacity(80 + 32 * ops + self.command.payload());
        rmp_serde::encode::write(&mut out, self).expect("a command can be encoded");
        out.into()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// [`KvError::Malformed`] if the bytes are not a command, or one of a newer version.
    pub fn decode(encoded: &[u8]) -> Result<LogCommand, KvError> {
        messagepack::from_slice(encoded).map_err(|error| KvError::Malformed(error.to_string()))
    }
}
