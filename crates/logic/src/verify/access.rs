//! What an operation does with each of its keys, as far as its command and its answer show.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::model::is_between;
use super::operation::{Answer, Operation};
use crate::kv::op::{Op, OpResult, Record, Relation, Target, Version};

/// Whether an operation changes a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    #[default]
    No,
    Maybe,
    /// It stores a new version. An operation without an answer does so if it has any effect.
    Surely,
}

/// The use of a key by an operation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Access {
    /// The version of the key before the operation, if the answer shows it.
    pub(super) sees: Option<Version>,
    pub(super) writes: Writes,
    /// Whether the command contains a deletion of the key.
    pub(super) deletes: bool,
}

/// The accesses of an operation, by the position of the key in its part.
type Accesses = BTreeMap<usize, Access>;

/// Returns the positions of the keys in a range, or that of `start` if there is no range.
fn covered(keys: &[Bytes], start: &Bytes, end: Option<&Bytes>) -> std::ops::Range<usize> {
    let first = keys.partition_point(|key| key < start);
    first..first + end.map_or(1, |end| keys[first..].partition_point(|key| is_between(key, start, end)))
}

fn keys_of(keys: &[Bytes], op: &Op) -> std::ops::Range<usize> {
    covered(keys, op.key(), op.bounds().map(|(_, end)| end))
}

fn is_deletion(op: &Op) -> bool {
    matches!(op, Op::Delete { .. } | Op::DeleteRange { .. })
}

fn stores(op: &Op) -> bool {
    !op.is_read() && !is_deletion(op) && !matches!(op, Op::Txn(_))
}

/// Returns the accesses of an operation. `keys` are those of its part, in byte order.
pub(super) fn accesses(operation: &Operation, keys: &[Bytes]) -> Vec<(usize, Access)> {
    let Operation { command, answer, .. } = operation;
    let mut all = Accesses::new();
    for compare in command.conditions() {
        let end = Some(&compare.range_end).filter(|end| !end.is_empty());
        all.extend(covered(keys, &compare.key, end).map(|key| (key, Access::default())));
    }
    for op in command.ops() {
        for key in keys_of(keys, op) {
            let access = all.entry(key).or_default();
            access.writes = if op.is_read() { access.writes } else { Writes::Maybe };
            access.deletes |= is_deletion(op);
        }
    }
    match (answer, command.txn()) {
        (_, Some(txn)) if txn.depth() > 1 => {}
        (Answer::Ok(reply), None) => {
            note_answered(&mut all, keys, command.ops(), std::slice::from_ref(&reply.result));
        }
        (Answer::Ok(reply), Some(txn)) => {
            if let OpResult::Txn { succeeded, results } = &reply.result {
                for compare in txn.compare.iter().filter(|compare| *succeeded && compare.range_end.is_empty())
                {
                    if let (Target::Version(version), Relation::Equal) = (&compare.target, compare.result) {
                        all.entry(covered(keys, &compare.key, None).start).or_default().sees = Some(*version);
                    }
                }
                let ops = if *succeeded { &txn.then } else { &txn.or_else };
                note_answered(&mut all, keys, ops.iter(), results);
            }
        }
        (Answer::Unknown, txn) => {
            let branches = txn.into_iter().flat_map(|txn| [&txn.then, &txn.or_else]);
            for op in command.ops().filter(|op| stores(op)) {
                let stores_key = |other: &Op| stores(other) && other.key() == op.key();
                if branches.clone().all(|ops| ops.iter().all(Op::is_read) || ops.iter().any(stores_key)) {
                    all.entry(keys_of(keys, op).start).or_default().writes = Writes::Surely;
                }
            }
        }
        (Answer::OkOrFailed | Answer::Failed, _) => {}
    }
    all.into_iter().collect()
}

/// Notes what the executed operations have written, and the versions that their results show.
fn note_answered<'a>(
    all: &mut Accesses,
    keys: &[Bytes],
    ops: impl Iterator<Item = &'a Op>,
    results: &[OpResult],
) {
    all.values_mut().for_each(|access| access.writes = Writes::No);
    for (position, op) in ops.enumerate() {
        let mut note = |key: &Bytes, version: Option<Version>| {
            let access = keys.binary_search(key).ok().and_then(|key| all.get_mut(&key));
            // After a write, the results show versions that the operation has made itself.
            if let Some(access) = access.filter(|access| access.writes == Writes::No) {
                access.sees = access.sees.or(version);
            }
        };
        // An answer has version 0 if the client did not learn it.
        let known = |version: Version| (version > 0).then(|| version - u64::from(stores(op)));
        match results.get(position) {
            Some(OpResult::Version(version) | OpResult::Record(Some(Record { version, .. }))) => {
                note(op.key(), known(*version));
            }
            Some(OpResult::Record(None)) => note(op.key(), Some(0)),
            Some(OpResult::Records { records, .. } | OpResult::Selected { records, .. }) => {
                records.iter().for_each(|record| note(&record.key, known(record.version)));
            }
            _ => {}
        }
        if !op.is_read() {
            let writes = if stores(op) { Writes::Surely } else { Writes::Maybe };
            for key in keys_of(keys, op) {
                all.entry(key).and_modify(|access| access.writes = access.writes.max(writes));
            }
        }
    }
}
