//! The keys and ranges that a request needs.

use bytes::Bytes;

use super::step::Attempt;
use crate::kv::op::{Command, Compare, KvError, Op, Txn};

/// A key or a range that a request needs, either shared (for reading) or exclusively (for writing).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub(super) start: Bytes,
    /// `None` for a single key; empty for a range without an end.
    pub(super) end: Option<Bytes>,
    pub(super) writes: bool,
}

impl Claim {
    pub(super) fn of_key(key: Bytes, writes: bool) -> Claim {
        Claim { start: key, end: None, writes }
    }

    /// Returns the claim of a range, unless the range has no keys.
    pub(crate) fn of_range(start: &Bytes, end: &Bytes, writes: bool) -> Option<Claim> {
        let is_key = end.strip_suffix(b"\0") == Some(&start[..]);
        let claim = Claim { start: start.clone(), end: (!is_key).then(|| end.clone()), writes };
        (end.is_empty() || start < end).then_some(claim)
    }

    /// Returns the claim of an operation other than a transaction. A read of past revisions needs none, because the
    /// past cannot change.
    pub fn of_op(op: &Op) -> Option<Claim> {
        match op {
            Op::Select(select) if select.at != 0 => None,
            Op::Txn(_) | Op::Changes(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => None,
            _ => match op.bounds() {
                Some((start, end)) => Claim::of_range(start, end, !op.is_read()),
                None => Some(Claim::of_key(op.key().clone(), !op.is_read())),
            },
        }
    }

    /// Returns the claims of a read.
    pub fn of_read(op: &Op) -> Vec<Claim> {
        if let Op::Txn(txn) = op { Claim::of_txn(txn) } else { Vec::from_iter(Claim::of_op(op)) }
    }

    fn of_compare(Compare { key, range_end, .. }: &Compare) -> Option<Claim> {
        if range_end.is_empty() {
            return Some(Claim::of_key(key.clone(), false));
        }
        Claim::of_range(key, range_end, false)
    }

    /// Returns the claims of the conditions and of both branches of a transaction.
    pub fn of_txn(txn: &Txn) -> Vec<Claim> {
        let compared = txn.conditions().filter_map(Claim::of_compare);
        let mut claims: Vec<Claim> = compared.chain(txn.ops().filter_map(Claim::of_op)).collect();
        claims.sort_unstable_by(|one, other| other.cmp(one));
        // A write claim subsumes a read claim on the same keys, and sorts first, so it is the one that is kept.
        claims.dedup_by(|one, kept| (&one.start, &one.end) == (&kept.start, &kept.end));
        claims
    }

    /// Returns the claims of the operations of a command.
    pub fn of_command(command: &Command) -> Vec<Claim> {
        match command.txn() {
            Some(txn) => Claim::of_txn(txn),
            None => command.ops().filter_map(Claim::of_op).collect(),
        }
    }

    pub(super) fn is_range(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        *key >= *self.start && self.ends_after(key)
    }

    /// Whether the key is within the claim or before it.
    pub(super) fn ends_after(&self, key: &[u8]) -> bool {
        match &self.end {
            None => *key <= *self.start,
            Some(end) => end.is_empty() || *key < **end,
        }
    }

    /// Returns a sort key for the end of the claim: whether it is unbounded, the end key, and whether that key is
    /// included.
    pub(super) fn end_order(&self) -> (bool, &[u8], bool) {
        match &self.end {
            None => (false, &self.start, true),
            Some(end) => (end.is_empty(), end, false),
        }
    }
}

/// A claim that blocks a request, and the attempt that holds the claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blocker {
    pub claim: Claim,
    pub attempt: Attempt,
}

impl From<Blocker> for KvError {
    fn from(Blocker { claim, attempt }: Blocker) -> KvError {
        KvError::Reserved { key: claim.start, home: attempt.id.home }
    }
}

impl From<(&Claim, Attempt)> for Blocker {
    fn from((claim, attempt): (&Claim, Attempt)) -> Blocker {
        Blocker { claim: claim.clone(), attempt }
    }
}
