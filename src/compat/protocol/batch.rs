//! Translates a batch of changes into a transaction, and the result back.
//!
//! A client must learn which condition failed first, and the version that it saw. So if one fails, the transaction
//! reads the versions of their keys, and the effects of the earlier changes are added here.
//!
//! The translation depends on nothing but the request, so a retry is the same command and gets the same answer.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_legacy::groups::Group;
use quorate_legacy::types::{Change, Changed, Expect, KvError, Lifetime};

use crate::compat::change::{self, Effect, Sequence};
use crate::logic::kv::op::{self, Command, Op, OpResult, Range, Version};

/// What is needed to answer a batch.
pub(super) struct Batch {
    /// For each change, whether it became an operation. A check does not.
    is_op: Vec<bool>,
    conditions: Vec<Condition>,
}

struct Condition {
    /// The position of its change in the batch.
    position: usize,
    expect: Expect,
    /// The position of the operation in `else` that reads the version before the batch; `None` after a delete.
    read: Option<usize>,
    /// The number of writes to the key since the start of the batch, or since the delete.
    writes: Version,
}

/// Returns the command for these changes; `None` if one of them is a fence.
pub(super) fn translate(group: Group, changes: Vec<Change>) -> Option<(Command, Batch)> {
    let mut sequence = Sequence::default();
    let mut reads = BTreeMap::new();
    let mut batch = Batch { is_op: Vec::with_capacity(changes.len()), conditions: Vec::new() };
    for (position, change) in changes.into_iter().enumerate() {
        let (key, expect, op) = parts(group, change)?;
        if expect.version().is_some() {
            let Effect { deleted, writes } = sequence.effect(&key);
            let or_else = &mut sequence.txn.or_else;
            let read = (!deleted).then(|| {
                *reads.entry(key.clone()).or_insert_with(|| {
                    or_else.push(Op::Range(Range::version_of(&key)));
                    or_else.len() - 1
                })
            });
            batch.conditions.push(Condition { position, expect, read, writes });
        }
        batch.is_op.push(op.is_some());
        sequence.push(change::Change { key, op, expect: expect.version() });
    }
    let mut txn = sequence.txn;
    let is_single = txn.compare.is_empty() && batch.is_op == [true];
    Some((if is_single { Command::Do(txn.then.remove(0)) } else { Command::Txn(txn) }, batch))
}

/// Returns the key, the condition and the operation of a change; `None` for a fence.
fn parts(group: Group, change: Change) -> Option<(Bytes, Expect, Option<Op>)> {
    let (op, expect) = match change {
        Change::Put { key, value, expect, lifetime } => {
            let lifetime = match lifetime {
                Lifetime::Forever => op::Lifetime::Forever,
                Lifetime::Ttl(ttl_ms) => op::Lifetime::Ttl(ttl_ms),
                Lifetime::Lease(lease) => op::Lifetime::Lease(lease.into()),
            };
            (Op::Put { key: group.key(key), value, lifetime }, expect)
        }
        Change::Append { key, value, expect } => (Op::Append { key: group.key(key), value }, expect),
        Change::Delete { key, expect } => (Op::Delete { key: group.key(key) }, expect),
        Change::Check { key, expect } => return Some((group.key(key), expect, None)),
        Change::Fence { .. } => return None,
    };
    Some((op.key().clone(), expect, Some(op)))
}

impl Batch {
    /// Returns the result of each change, or the position and the error of the first condition that failed. `None`:
    /// `result` belongs to another command, because the client has used its sequence number twice.
    pub(super) fn results(&self, result: &OpResult) -> Option<Result<Vec<Changed>, (usize, KvError)>> {
        match result {
            OpResult::Txn { succeeded: true, results } => self.applied(results).map(Ok),
            OpResult::Txn { succeeded: false, results } => self.first_failure(results).map(Err),
            single => self.applied(std::slice::from_ref(single)).map(Ok),
        }
    }

    /// Returns the position of the change whose operation has this position in the transaction.
    pub(super) fn position_of(&self, operation: usize) -> usize {
        let mut positions = (0..self.is_op.len()).filter(|position| self.is_op[*position]);
        positions.nth(operation).unwrap_or(operation)
    }

    fn applied(&self, results: &[OpResult]) -> Option<Vec<Changed>> {
        let mut results = results.iter();
        let changed = |is_op: &bool| match is_op.then(|| results.next()) {
            None => Some(Changed::Held),
            Some(Some(OpResult::Version(version))) => Some(Changed::Version(*version)),
            Some(Some(OpResult::Deleted(existed))) => Some(Changed::Deleted { existed: *existed }),
            Some(_) => None,
        };
        self.is_op.iter().map(changed).collect()
    }

    fn first_failure(&self, reads: &[OpResult]) -> Option<(usize, KvError)> {
        for condition in &self.conditions {
            let before = match condition.read.map(|read| reads.get(read)) {
                None => 0,
                Some(Some(OpResult::Records { records, .. })) => {
                    records.first().map_or(0, |found| found.version)
                }
                Some(_) => return None,
            };
            if let Err(error) = condition.expect.check(before + condition.writes) {
                return Some((condition.position, error));
            }
        }
        None
    }
}
