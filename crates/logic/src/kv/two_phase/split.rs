//! Splits a transaction into the parts of its participants, and merges what they would do into its result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::step::{Trial, size_of_results};
use crate::ids::ShardId;
use crate::kv::Sharding;
use crate::kv::limits::{Limit, at_most, at_position, caps};
use crate::kv::op::{Compare, KvError, Op, OpResult, Order, Range, Record, Revisions, Select, Target, Txn};

/// The maximum bytes that all shards together return for a range, and the minimum share of each shard.
const RANGE_BYTES: u32 = 8 << 20;
const MIN_SHARE_BYTES: u32 = 16 << 10;

/// The maximum number of records in the merged result of a range, and in the results of all shards before the merge.
const RANGE_RECORDS: u32 = 32_768;
const SHARED_RECORDS: u32 = 4 * RANGE_RECORDS;

/// A transaction, and how its keys are distributed.
#[derive(Clone, Copy)]
pub struct Split<'a> {
    pub txn: &'a Txn,
    pub sharding: Sharding,
    /// The shard for operations without keys.
    pub home: ShardId,
}

/// The shard of a condition or an operation; `None` for all shards.
type ShardScope = Option<ShardId>;

impl Split<'_> {
    fn place_of_op(self, op: &Op) -> ShardScope {
        match op {
            Op::Txn(nested) => Some(self.sharding.first_shard_of(nested).unwrap_or(self.home)),
            // These fail in any transaction.
            Op::Changes(_) | Op::Audit(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => {
                Some(self.home)
            }
            op => self.sharding.shard_of_read(op),
        }
    }

    fn ops(&self) -> impl Iterator<Item = &Op> {
        self.txn.then.iter().chain(&self.txn.or_else)
    }

    fn places(&self) -> impl Iterator<Item = ShardScope> {
        let compared = self.txn.compare.iter().map(|compare| self.sharding.shard_of_compare(compare));
        compared.chain(self.ops().map(|op| self.place_of_op(op)))
    }

    fn shards_of(self, place: ShardScope) -> impl Iterator<Item = ShardId> {
        let (first, last) = place.map_or((1, self.sharding.count()), |shard| (shard.0, shard.0));
        (first..=last).map(ShardId)
    }

    /// Checks that the transaction can be split.
    ///
    /// # Errors
    /// If a nested transaction or a selection by revisions concerns several shards, or the parts are too many.
    pub fn check(self) -> Result<(), KvError> {
        for op in self.ops() {
            match op {
                // A compaction could change the result of such a condition between the vote and the commit.
                Op::Txn(nested) if nested.conditions().any(|it| matches!(it.target, Target::Changed(_))) => {
                    let text = "a condition on the last change cannot be nested in a transaction over several shards";
                    return Err(KvError::Malformed(text.to_owned()));
                }
                Op::Txn(nested) => drop(self.sharding.only_shard_of_txn(nested)?),
                Op::Select(select) if self.place_of_op(op).is_none() && !can_merge(select) => {
                    let text = "a selection over several shards cannot have an offset or use revisions, because each \
                                shard has its own; use a prefix that includes a part in braces, such as {user7}/";
                    return Err(KvError::Malformed(text.to_owned()));
                }
                _ => {}
            }
        }
        let count = self.places().map(|place| place.map_or(self.sharding.count().into(), |_| 1)).sum();
        at_most(Limit::TxnParts, "number of transaction operations in all shards", caps::TXN_OPS, count)
    }

    /// Returns the shards that may have keys of the transaction.
    pub fn participants(self) -> BTreeSet<ShardId> {
        self.places().collect::<Option<_>>().unwrap_or_else(|| self.sharding.all().collect())
    }

    /// Returns the conditions and operations that concern a shard.
    pub fn part(self, shard: ShardId) -> Txn {
        let is_here =
            |compare: &&Compare| self.sharding.shard_of_compare(compare).is_none_or(|it| it == shard);
        let of_branch = |ops: &[Op]| {
            let here = ops.iter().filter_map(|op| match self.place_of_op(op) {
                Some(place) => (place == shard).then(|| op.clone()),
                None => Some(self.share_of(op.clone())),
            });
            here.collect()
        };
        let compare = self.txn.compare.iter().filter(is_here).cloned().collect();
        Txn { compare, then: of_branch(&self.txn.then), or_else: of_branch(&self.txn.or_else) }
    }

    /// Limits what one shard returns for a read of all shards.
    fn share_of(self, mut op: Op) -> Op {
        let range = match &mut op {
            Op::Range(range) => range,
            Op::Select(select) => {
                // The merge needs the values to sort by them.
                select.range.keys_only &= select.order != Order::Value;
                &mut select.range
            }
            _ => return op,
        };
        range.max_bytes = within(range.max_bytes, (RANGE_BYTES / self.sharding.count()).max(MIN_SHARE_BYTES));
        range.max_keys = within(range.max_keys, RANGE_RECORDS.min(SHARED_RECORDS / self.sharding.count()));
        op
    }

    /// Returns the result of the transaction, given the trials of all participants.
    ///
    /// # Errors
    /// The error of the first operation that fails in the chosen branch, or a limit error if the results exceed
    /// `max_bytes`.
    pub(super) fn merge(self, trials: BTreeMap<ShardId, Trial>, max_bytes: u64) -> Result<OpResult, KvError> {
        let succeeded = self.holds(&trials);
        let ops = if succeeded { &self.txn.then } else { &self.txn.or_else };
        let mut branches = BTreeMap::new();
        let mut errors = Vec::new();
        for (shard, Trial { then, or_else, .. }) in trials {
            match if succeeded { then } else { or_else } {
                Ok(results) => drop(branches.insert(shard, results.into_iter())),
                Err(error) => errors.push(self.locate(ops, shard, error)),
            }
        }
        let position = |error: &KvError| match error {
            KvError::Operation { position, .. } => *position,
            _ => u32::MAX,
        };
        if let Some(first) = errors.into_iter().min_by_key(position) {
            return Err(first);
        }
        let mut results = Vec::with_capacity(ops.len());
        for op in ops {
            let place = self.place_of_op(op);
            let found = self.shards_of(place).map(|shard| branches.get_mut(&shard)?.next());
            let merged = found.collect::<Option<Vec<_>>>().and_then(|mut found| match place {
                Some(_) => found.pop(),
                None => merge_results(op, found),
            });
            results
                .push(merged.ok_or_else(|| KvError::Malformed("a shard has omitted a result".to_owned()))?);
        }
        check_reply(&results, max_bytes)?;
        Ok(OpResult::Txn { succeeded, results })
    }

    fn holds(self, trials: &BTreeMap<ShardId, Trial>) -> bool {
        let mut truths: BTreeMap<_, _> =
            trials.iter().map(|(shard, it)| (*shard, it.truths.iter())).collect();
        self.txn.compare.iter().all(|compare| {
            let shards = self.shards_of(self.sharding.shard_of_compare(compare));
            let found: Vec<bool> =
                shards.map(|shard| truths.get_mut(&shard).and_then(Iterator::next) == Some(&true)).collect();
            match compare.target {
                // This condition asks for a non-empty range, so one shard with a key is enough.
                Target::Empty(than) if !compare.result.holds(true.cmp(&than)) => found.contains(&true),
                _ => !found.contains(&false),
            }
        })
    }

    /// Translates the position of a failed operation from the part of a shard to the whole branch.
    fn locate(self, ops: &[Op], shard: ShardId, error: KvError) -> KvError {
        let KvError::Operation { position, error } = error else { return error };
        let mut here = (0..ops.len()).filter(|at| self.place_of_op(&ops[*at]).is_none_or(|it| it == shard));
        at_position(here.nth(position as usize).unwrap_or(0), *error)
    }
}

/// Checks that a vote or a decision with these results fits into a frame, and has at most this size.
pub(super) fn check_reply(results: &[OpResult], max_bytes: u64) -> Result<(), KvError> {
    let what = "size of the results of a transaction over several shards";
    at_most(Limit::TxnReplyBytes, what, caps::TXN_REPLY_BYTES.min(max_bytes), size_of_results(results))
}

fn can_merge(select: &Select) -> bool {
    (select.at, select.offset) == (0, 0)
        && !matches!(select.order, Order::Created | Order::Modified)
        && [select.created, select.modified] == [Revisions::default(); 2]
}

/// Caps `limit` at `most`. A `limit` of 0 means unlimited.
fn within(limit: u32, most: u32) -> u32 {
    if limit == 0 { most } else { limit.min(most) }
}

/// Merges the results of all shards for one operation.
fn merge_results(op: &Op, results: Vec<OpResult>) -> Option<OpResult> {
    let mut all = Vec::new();
    let mut moment = Vec::new();
    let mut sum = None;
    // Where each shard with further records has stopped.
    let mut nexts = Vec::new();
    let mut lasts = Vec::new();
    for result in results {
        match result {
            OpResult::Records { records, next } => {
                nexts.extend(Some(next).filter(|next| !next.is_empty()));
                all.extend(records);
            }
            OpResult::Selected { records, more, count } => {
                if more {
                    lasts.extend(records.last().cloned());
                }
                all.extend(records);
                sum = count.map(|count| sum.unwrap_or(0) + count);
            }
            OpResult::DeletedRange(count) => sum = Some(sum.unwrap_or(0) + count),
            OpResult::Moment(revisions) => moment.extend(revisions),
            _ => return None,
        }
    }
    Some(match op {
        Op::Range(range) => merge_range(range, all, nexts.into_iter().min()),
        Op::Select(select) => merge_select(select, all, &lasts, sum),
        Op::Moment { .. } => OpResult::Moment(moment),
        _ => OpResult::DeletedRange(sum?),
    })
}

fn merge_range(range: &Range, mut records: Vec<Record>, next: Option<Bytes>) -> OpResult {
    records.retain(|record| next.as_ref().is_none_or(|next| record.key < next));
    records.sort_by(|one, other| one.key.cmp(&other.key));
    let next = cut(&mut records, range).or(next);
    OpResult::Records { records, next: next.unwrap_or_default() }
}

fn merge_select(select: &Select, mut records: Vec<Record>, lasts: &[Record], count: Option<u64>) -> OpResult {
    let last = lasts.iter().min_by(|one, other| select.compare(one, other));
    records.retain(|record| last.is_none_or(|last| select.compare(record, last).is_le()));
    records.sort_by(|one, other| select.compare(one, other));
    if select.range.keys_only {
        records.iter_mut().for_each(|record| record.value.clear());
    }
    let more = cut(&mut records, &select.range).is_some() || last.is_some();
    OpResult::Selected { records, more, count }
}

/// Shortens a page to the limits of its range, but keeps one record. Returns the first key that was removed.
fn cut(records: &mut Vec<Record>, range: &Range) -> Option<Bytes> {
    let mut left = within(range.max_bytes, RANGE_BYTES) as usize;
    let fitting =
        records.iter().map_while(|record| left.checked_sub(record.payload()).map(|rest| left = rest));
    let count = fitting.take(within(range.max_keys, RANGE_RECORDS) as usize).count().max(1);
    let next = records.get(count).map(|record| record.key.clone());
    records.truncate(count);
    next
}
