//! The keys that a user may read and write. Prefixes and roles both become ranges here.

use std::sync::Arc;

use bytes::Bytes;

use super::{Access, KeyRange, KeyRanges};
use crate::kv::op::{Command, Compare, Op, Range, Target, Txn};
use crate::kv::quoted;

/// A permission that a user lacks. Its text is the end of a sentence: `write "a/b"`.
#[derive(Debug, thiserror::Error)]
pub(super) enum Missing {
    #[error("administer the cluster")]
    Administer,
    #[error("list the leases")]
    ListLeases,
    #[error("write")]
    WriteAny,
    /// A verb, and a key or a range.
    #[error("{0} {1}")]
    Keys(&'static str, String),
}

/// What a user may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions {
    read: KeyRanges,
    write: KeyRanges,
    /// See [`Access::jobs`].
    pub jobs: bool,
    /// See [`Access::admin`].
    pub admin: bool,
    /// See [`Access::etcd_rules`].
    pub etcd_rules: bool,
    /// What precedes the keys of each etcd port that has a name.
    ports: Arc<[Bytes]>,
}

impl Permissions {
    pub(super) fn of(access: &Access, ports: Arc<[Bytes]>) -> Permissions {
        let join = |ranges: &KeyRanges, prefixes: Vec<&String>| {
            if prefixes.is_empty() {
                return ranges.clone();
            }
            let of_prefixes = prefixes.into_iter().map(|prefix| Range::prefix(prefix.as_str()));
            let of_prefixes = of_prefixes.map(|range| KeyRange(range.start, range.end));
            KeyRanges::from(of_prefixes.chain(ranges.as_slice().iter().cloned()).collect::<Vec<_>>())
        };
        Permissions {
            read: join(&access.readable, access.read.iter().chain(&access.write).collect()),
            write: join(&access.writable, access.write.iter().collect()),
            jobs: access.jobs,
            admin: access.admin,
            etcd_rules: access.etcd_rules,
            ports,
        }
    }

    /// Whether the user may have leases and sessions. Only writers need them.
    pub fn may_have_leases(&self) -> bool {
        self.admin || self.etcd_rules || !self.write.is_empty()
    }

    pub(super) fn check_command(&self, command: &Command) -> Result<(), Missing> {
        if self.admin {
            return Ok(());
        }
        match command {
            Command::Do(op) => self.check_op(op),
            Command::Txn(txn) => self.check_txn(txn),
            Command::Grant { .. }
            | Command::GrantWithId { .. }
            | Command::Renew { .. }
            | Command::RenewMany { .. }
            | Command::Revoke { .. }
            | Command::Advance => self.check_leases(),
            Command::RaiseRevision { .. }
            | Command::Compact { .. }
            | Command::LimitHistory { .. }
            | Command::Load { .. }
            | Command::UseLevel { .. }
            | Command::Restricted { .. }
            | Command::Labeled(..)
            | Command::Step(_)
            | Command::SetReadOnly { .. }
            | Command::Succession(_)
            | Command::NumberTerm { .. }
            | Command::RequireRights { .. } => Err(Missing::Administer),
        }
    }

    pub(super) fn check_op(&self, op: &Op) -> Result<(), Missing> {
        if self.admin {
            return Ok(());
        }
        match op {
            Op::Get { key } => self.check_read(key),
            Op::Range(_)
            | Op::Select(_)
            | Op::Changes(_)
            | Op::Audit(_)
            | Op::Moment { .. }
            | Op::Lease { keys: Some(_), .. } => {
                let (start, end) = op.bounds().expect("the operation has a range");
                self.check_range(&self.read, "read", start, end)
            }
            Op::Put { key, .. }
            | Op::Append { key, .. }
            | Op::Delete { key }
            | Op::SetValue { key, .. }
            | Op::SetLifetime { key, .. } => self.check_write(key),
            // Its result is the new value.
            Op::Incr { key, .. } => self.check_write(key).and_then(|()| self.check_read(key)),
            Op::DeleteRange { start, end } => self.check_range(&self.write, "delete", start, end),
            Op::Txn(txn) => self.check_txn(txn),
            Op::Lease { keys: None, .. } => self.check_leases(),
            Op::Leases { .. } => Err(Missing::ListLeases),
            Op::LoadStatus => Err(Missing::Administer),
        }
    }

    fn check_leases(&self) -> Result<(), Missing> {
        if self.may_have_leases() { Ok(()) } else { Err(Missing::WriteAny) }
    }

    fn check_txn(&self, txn: &Txn) -> Result<(), Missing> {
        txn.conditions().try_for_each(|compare| self.check_compare(compare))?;
        txn.ops().try_for_each(|op| self.check_op(op))
    }

    fn check_compare(&self, compare: &Compare) -> Result<(), Missing> {
        if !compare.range_end.is_empty() {
            return self.check_range(&self.read, "read", &compare.key, &compare.range_end);
        }
        // A write tells, too, whether its key exists.
        if compare.target == Target::Version(0) && self.has_key(&self.write, &compare.key) {
            return Ok(());
        }
        self.check_read(&compare.key)
    }

    fn check_read(&self, key: &[u8]) -> Result<(), Missing> {
        if self.has_key(&self.read, key) { Ok(()) } else { Err(Missing::Keys("read", quoted(key))) }
    }

    fn check_write(&self, key: &[u8]) -> Result<(), Missing> {
        if self.has_key(&self.write, key) { Ok(()) } else { Err(Missing::Keys("write", quoted(key))) }
    }

    fn has_key(&self, allowed: &KeyRanges, key: &[u8]) -> bool {
        allowed.contains(key)
            || self.queue_of(key).is_some_and(|(name, rest)| allowed.contains(&[name, rest].concat()))
    }

    /// Checks the keys from `start` to before `end`. An empty `end` means all keys from `start` on.
    fn check_range(
        &self,
        allowed: &KeyRanges,
        verb: &'static str,
        start: &[u8],
        end: &[u8],
    ) -> Result<(), Missing> {
        if allowed.covers(start, end) || self.covers_queue(allowed, start, end) {
            return Ok(());
        }
        let keys = match end {
            [] => format!("all keys from {}", quoted(start)),
            _ => format!("the keys from {} to {}", quoted(start), quoted(end)),
        };
        Err(Missing::Keys(verb, keys))
    }

    /// Whether a range lies within the queue of one lock, and is allowed without the braces.
    fn covers_queue(&self, allowed: &KeyRanges, start: &[u8], end: &[u8]) -> bool {
        let Some((name, rest)) = self.queue_of(start) else { return false };
        let tag = &start[..start.len() - rest.len()];
        let Some(rest_of_end) = end.strip_prefix(tag).filter(|rest| *rest <= &b"/0"[..]) else {
            return false;
        };
        allowed.covers(&[name, rest].concat(), &[name, rest_of_end].concat())
    }

    /// Like [`lock_in_braces`], except for the keys of etcd ports, which begin with a name in braces, too.
    fn queue_of<'a>(&self, key: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let queue = lock_in_braces(key)?;
        if self.ports.iter().any(|tag| key.starts_with(tag)) { None } else { Some(queue) }
    }
}

/// Returns `NAME` and `//REST` for the key `{NAME}//REST`. With several shards, such keys are the queue of the lock
/// `NAME`. They need the same permissions as `NAME//REST`, which is the queue with one shard.
pub(crate) fn lock_in_braces(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let inner = key.strip_prefix(b"{")?;
    let end = inner.windows(3).position(|bytes| bytes == b"}//")?;
    Some((&inner[..end], &inner[end + 1..]))
}
