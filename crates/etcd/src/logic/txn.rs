//! Translates transactions and their results. A single put or delete is a transaction with one operation.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_logic::cluster::RESERVED_KEYS;
use quorate_logic::kv::lock_keys::LockKey;
use quorate_logic::kv::op::{Compare, Op, OpResult, Range, Record, Relation, Revision, Target, Txn};

use super::keyspace::Keyspace;
use super::proto::{
    self, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, Operation, Outcome,
    PutRequest, PutResponse, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use super::range::{self, Page};
use super::status::{Code, Status};

impl From<CompareResult> for Relation {
    fn from(result: CompareResult) -> Relation {
        match result {
            CompareResult::Equal => Relation::Equal,
            CompareResult::Greater => Relation::Greater,
            CompareResult::Less => Relation::Less,
            CompareResult::NotEqual => Relation::NotEqual,
        }
    }
}

/// Checks a transaction, and returns the one for the store. `max_ops` limits the length of each list.
pub fn translate(keys: &Keyspace, request: &TxnRequest, max_ops: usize) -> Result<Txn, Status> {
    let txn = translate_nested(keys, request, max_ops)?;
    for ops in [&request.success, &request.failure] {
        if !matches!(&ops[..], [only] if only.as_txn().is_none()) {
            Writes::of(ops)?;
        }
    }
    Ok(txn)
}

fn translate_nested(keys: &Keyspace, request: &TxnRequest, max_ops: usize) -> Result<Txn, Status> {
    let TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let max_nested = max_ops.checked_sub(longest).ok_or(Status::TOO_MANY_OPS)?;
    let then = Vec::with_capacity(success.len());
    let or_else = Vec::with_capacity(failure.len());
    let mut txn = Txn { compare: Vec::with_capacity(compare.len()), then, or_else };
    for compare in compare {
        add_condition(keys, compare, &mut txn.compare)?;
    }
    for (requests, ops) in [(success, &mut txn.then), (failure, &mut txn.or_else)] {
        for request in requests {
            match operation(request)? {
                Operation::Range(range) => ops.push(range::translate(keys, range)?),
                Operation::Put(put) => add_put(keys, put, ops)?,
                Operation::DeleteRange(delete) => add_delete(keys, delete, ops)?,
                Operation::Txn(nested) => {
                    ops.push(Op::Txn(Box::new(translate_nested(keys, nested, max_nested)?)))
                }
            }
        }
    }
    Ok(txn)
}

/// Checks the keys of all conditions with `check`. Their translation may need fewer permissions than etcd asks for.
pub fn check_conditions(
    keys: &Keyspace,
    request: &TxnRequest,
    check: &dyn Fn(&Op) -> Result<(), Status>,
) -> Result<(), Status> {
    for compare in &request.compare {
        let read = if compare.range_end.is_empty() {
            Op::Get { key: keys.key(&compare.key) }
        } else {
            Op::Range(keys.range(&compare.key, &compare.range_end))
        };
        check(&read)?;
    }
    let mut nested = request.success.iter().chain(&request.failure).filter_map(RequestOp::as_txn);
    nested.try_for_each(|nested| check_conditions(keys, nested, check))
}

/// Returns the reads in both branches of a transaction that may have many records.
pub fn lists(keys: &Keyspace, request: &TxnRequest) -> Vec<Op> {
    let of_op = |op| match operation(op) {
        Ok(Operation::Range(range))
            if !range.range_end.is_empty() && !range.count_only && range.limit != 1 =>
        {
            Vec::from_iter(range::translate(keys, range).ok())
        }
        Ok(Operation::DeleteRange(delete)) => lists_of_delete(keys, delete),
        Ok(Operation::Txn(nested)) => lists(keys, nested),
        _ => Vec::new(),
    };
    request.success.iter().chain(&request.failure).flat_map(of_op).collect()
}

/// Like [`lists`], for a deletion.
pub fn lists_of_delete(keys: &Keyspace, delete: &DeleteRangeRequest) -> Vec<Op> {
    let list = || Op::Select(Box::new(keys.range(&delete.key, &delete.range_end).into()));
    Vec::from_iter((delete.prev_kv && !delete.range_end.is_empty()).then(list))
}

/// Whether all operations are serializable ranges. Unlike in etcd, a transaction without operations is linearizable.
pub fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(operation(op), Ok(Operation::Range(range)) if range.serializable))
}

/// Returns a transaction that reads only a [short page](range::short_page) of each range.
pub fn with_short_pages(txn: &Txn) -> Txn {
    let shorten = |op: &Op| match op {
        Op::Txn(nested) => Op::Txn(Box::new(with_short_pages(nested))),
        op => range::short_page(op),
    };
    Txn {
        compare: txn.compare.clone(),
        then: txn.then.iter().map(shorten).collect(),
        or_else: txn.or_else.iter().map(shorten).collect(),
    }
}

/// Whether neither branch of a transaction writes.
pub fn only_reads(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match operation(op) {
        Ok(Operation::Range(_)) => true,
        Ok(Operation::Txn(nested)) => only_reads(nested),
        _ => false,
    })
}

fn operation(op: &RequestOp) -> Result<&Operation, Status> {
    // This is etcd's error for an operation without a request.
    op.request.as_ref().ok_or(Status::KEY_NOT_FOUND)
}

fn add_condition(keys: &Keyspace, compare: &proto::Compare, all: &mut Vec<Compare>) -> Result<(), Status> {
    if compare.key.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    let (target, result, holds_if_absent) = comparison(keys, compare)?;
    if compare.range_end.is_empty() {
        all.push(Compare { key: keys.key(&compare.key), target, result, range_end: Bytes::new() });
        return Ok(());
    }
    let Range { start, end, .. } = keys.range(&compare.key, &compare.range_end);
    let end = if end.is_empty() { keys.last() } else { end };
    // The store applies a condition also to its reserved keys, which the port does not show.
    let reserved = Range::prefix(RESERVED_KEYS);
    let parts =
        [(start.clone(), end.clone().min(reserved.start)), (start.clone().max(reserved.end), end.clone())];
    let parts = parts.into_iter().filter(|(key, range_end)| key < range_end);
    all.extend(parts.map(|(key, range_end)| Compare { key, target: target.clone(), result, range_end }));
    // In the store, every condition holds for an empty range. In etcd, it is applied to an absent key.
    if !holds_if_absent {
        all.push(Compare {
            key: start,
            target: Target::Empty(false),
            result: Relation::Equal,
            range_end: end,
        });
    }
    Ok(())
}

/// Returns what a condition compares, how, and whether it holds for an absent key.
fn comparison(keys: &Keyspace, compare: &proto::Compare) -> Result<(Target, Relation, bool), Status> {
    let unknown = |_| Status::invalid("a condition has an unknown target or result");
    let relation = Relation::from(CompareResult::try_from(compare.result).map_err(unknown)?);
    let number = compare.number();
    let target: fn(u64) -> Target = match CompareTarget::try_from(compare.target).map_err(unknown)? {
        CompareTarget::Version => Target::Version,
        CompareTarget::Create => Target::Created,
        CompareTarget::Mod => Target::Modified,
        CompareTarget::Value => return Ok((Target::Value(compare.value()), relation, false)),
        CompareTarget::Lease if number != 0 && matches!(relation, Relation::Less | Relation::Greater) => {
            return Err(Status::fixed(Code::Unimplemented, "lease IDs have no order; compare with = or !="));
        }
        CompareTarget::Lease => {
            let lease = (number != 0).then(|| keys.lease(number));
            return Ok((Target::Lease(lease), relation, relation.holds(0.cmp(&number))));
        }
    };
    let holds_if_absent = relation.holds(0.cmp(&number));
    Ok(match u64::try_from(number) {
        Ok(number) => (target(number), relation, holds_if_absent),
        // All keys compare alike with a negative number.
        Err(_) if holds_if_absent => (target(u64::MAX), Relation::Less, true),
        Err(_) => (target(0), Relation::Less, false),
    })
}

/// Returns the operation for a put that neither returns nor keeps anything of the previous record, as most do.
pub fn plain_put(keys: &Keyspace, put: &PutRequest) -> Option<Op> {
    let is_plain = !(put.key.is_empty() || put.prev_kv || put.ignore_value || put.ignore_lease);
    is_plain.then(|| Op::Put {
        key: keys.key(&put.key),
        value: put.value.clone(),
        lifetime: keys.lifetime(put.lease),
    })
}

fn add_put(keys: &Keyspace, put: &PutRequest, ops: &mut Vec<Op>) -> Result<(), Status> {
    if put.key.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(Status::VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Status::LEASE_PROVIDED);
    }
    let key = keys.key(&put.key);
    let value = put.value.clone();
    let lifetime = keys.lifetime(put.lease);
    if put.prev_kv {
        ops.push(Op::Get { key: key.clone() });
    }
    ops.push(match (put.ignore_value, put.ignore_lease) {
        (false, false) => Op::Put { key, value, lifetime },
        (false, true) => Op::SetValue { key, value },
        (true, false) => Op::SetLifetime { key, lifetime },
        // Appending nothing makes a new version with the same value and lease. Only `SetValue` fails without a key.
        (true, true) => Op::Txn(Box::new(Txn {
            compare: vec![Compare::version(key.clone(), 0)],
            then: vec![Op::SetValue { key: key.clone(), value: Bytes::new() }],
            or_else: vec![Op::Append { key, value }],
        })),
    });
    Ok(())
}

fn add_delete(keys: &Keyspace, delete: &DeleteRangeRequest, ops: &mut Vec<Op>) -> Result<(), Status> {
    if delete.key.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    if delete.range_end.is_empty() {
        let key = keys.key(&delete.key);
        ops.extend(delete.prev_kv.then(|| Op::Get { key: key.clone() }));
        ops.push(Op::Delete { key });
    } else {
        let range = keys.range(&delete.key, &delete.range_end);
        ops.extend(delete.prev_kv.then(|| Op::Select(Box::new(range.clone().into()))));
        ops.push(Op::DeleteRange { start: range.start, end: range.end });
    }
    Ok(())
}

/// The keys that a list of operations may put and delete.
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Writes<'a> {
    /// Refuses a put that overlaps another put or a delete. Like etcd, it accepts an overlap with a delete that has no
    /// end, and one between a nested put and the delete of a later nested transaction.
    fn of(ops: &'a [RequestOp]) -> Result<Writes<'a>, Status> {
        let deletes = ops.iter().filter_map(RequestOp::as_delete_range).collect();
        let mut writes = Writes { puts: BTreeSet::new(), deletes };
        for nested in ops.iter().filter_map(RequestOp::as_txn) {
            let then = Writes::of(&nested.success)?;
            let or_else = Writes::of(&nested.failure)?;
            then.puts.union(&or_else.puts).try_for_each(|key| writes.put(key))?;
            writes.deletes.extend(then.deletes.into_iter().chain(or_else.deletes));
        }
        ops.iter().filter_map(RequestOp::as_put).try_for_each(|put| writes.put(&put.key))?;
        Ok(writes)
    }

    fn put(&mut self, key: &'a Bytes) -> Result<(), Status> {
        let covers = |delete: &&DeleteRangeRequest| {
            if delete.range_end.is_empty() {
                delete.key == *key
            } else {
                delete.key <= *key && *key < delete.range_end
            }
        };
        if self.deletes.iter().any(covers) || !self.puts.insert(key) {
            Err(Status::DUPLICATE_KEY)
        } else {
            Ok(())
        }
    }
}

/// A selection in a transaction whose result the store has cut short.
pub struct Incomplete<'a> {
    /// The read for its next page.
    pub next: Op,
    pub records: &'a mut Vec<Record>,
    pub more: &'a mut bool,
}

/// Whether a result may have an [`Incomplete`] selection.
pub fn has_more(result: &OpResult) -> bool {
    match result {
        OpResult::Selected { more, .. } => *more,
        OpResult::Txn { results, .. } => results.iter().any(has_more),
        _ => false,
    }
}

/// Returns the selections that must be continued. The history has the state before the transaction and the one after
/// it, so this fails for a selection between two changes of its keys.
pub fn incomplete<'a>(
    txn: &Txn,
    result: &'a mut OpResult,
    revision: Revision,
) -> Result<Vec<Incomplete<'a>>, Status> {
    fn flatten<'t, 'r>(txn: &'t Txn, result: &'r mut OpResult, all: &mut Vec<(&'t Op, &'r mut OpResult)>) {
        let OpResult::Txn { succeeded, results } = result else { return };
        let ops = if *succeeded { &txn.then } else { &txn.or_else };
        for (op, result) in ops.iter().zip(results) {
            match op {
                Op::Txn(nested) => flatten(nested, result, all),
                _ => all.push((op, result)),
            }
        }
    }
    let before = revision - Revision::from(changes_keys(result));
    let mut executed = Vec::new();
    flatten(txn, result, &mut executed);
    let writes: Vec<Option<&Op>> =
        executed.iter().map(|(op, result)| changes_keys(result).then_some(*op)).collect();
    let mut found = Vec::new();
    for (position, (op, result)) in executed.into_iter().enumerate() {
        let (Op::Select(select), OpResult::Selected { records, more, .. }) = (op, result) else { continue };
        let touches =
            |writes: &[Option<&Op>]| writes.iter().flatten().any(|write| overlaps(write, &select.range));
        let sees_changes = select.at == 0 && touches(&writes[..position]);
        let at = if sees_changes { revision } else { before };
        let Some(next) = range::next_page(op, records, *more, at) else { continue };
        if sees_changes && touches(&writes[position..]) {
            return Err(executed_but("a range between two changes of its keys exceeds 1 MiB"));
        }
        found.push(Incomplete { next, records, more });
    }
    Ok(found)
}

/// Returns the error of a transaction whose ranges cannot be completed.
pub fn executed_but(reason: &str) -> Status {
    Status::new(
        Code::Unknown,
        format!("the transaction was executed, but its result cannot be returned: {reason}"),
    )
}

fn overlaps(write: &Op, Range { start, end, .. }: &Range) -> bool {
    let ends_after_start = match write.bounds() {
        Some((_, write_end)) => write_end.is_empty() || start < write_end,
        None => start <= write.key(),
    };
    ends_after_start && (end.is_empty() || write.key() < end)
}

fn changes_keys(result: &OpResult) -> bool {
    match result {
        OpResult::Version(_) | OpResult::Deleted(true) | OpResult::DeletedRange(1..) => true,
        OpResult::Txn { results, .. } => results.iter().any(changes_keys),
        _ => false,
    }
}

/// Returns the response to a transaction. `header` has the revision after it.
pub fn respond(
    keys: &Keyspace,
    request: &TxnRequest,
    result: OpResult,
    header: ResponseHeader,
) -> Result<TxnResponse, Status> {
    let so_far = header.revision - i64::from(changes_keys(&result));
    let response = Responder { keys, so_far, last: header.revision }.txn(request, result)?;
    Ok(TxnResponse { header: Some(header), ..response })
}

struct Responder<'a> {
    keys: &'a Keyspace,
    /// The revision after the operations so far, which their headers show.
    so_far: i64,
    last: i64,
}

impl Responder<'_> {
    fn txn(&mut self, request: &TxnRequest, result: OpResult) -> Result<TxnResponse, Status> {
        let OpResult::Txn { succeeded, results } = result else { return Err(Status::UNEXPECTED) };
        let mut results = results.into_iter();
        let requests = if succeeded { &request.success } else { &request.failure };
        let mut responses = Vec::with_capacity(requests.len());
        for op in requests {
            responses.push(self.op(op, &mut results)?);
        }
        Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
    }

    fn op(
        &mut self,
        op: &RequestOp,
        results: &mut std::vec::IntoIter<OpResult>,
    ) -> Result<ResponseOp, Status> {
        let mut next = || results.next().ok_or(Status::UNEXPECTED);
        let outcome = match operation(op)? {
            Operation::Range(_) => {
                let Page { records, more, count } = Page::try_from(next()?)?;
                let header = self.header(false);
                let kvs = self.keys.key_values(records);
                Outcome::Range(RangeResponse { header, kvs, more, count: count as i64 })
            }
            Operation::Put(put) => {
                let previous = if put.prev_kv { Page::try_from(next()?)?.records.pop() } else { None };
                next()?;
                let prev_kv = previous.map(|record| self.keys.key_value(record));
                Outcome::Put(PutResponse { header: self.header(true), prev_kv })
            }
            Operation::DeleteRange(delete) => {
                let mut previous = if delete.prev_kv { Page::try_from(next()?)?.records } else { Vec::new() };
                let deleted = match next()? {
                    OpResult::Deleted(existed) => i64::from(existed),
                    OpResult::DeletedRange(count) => count as i64,
                    _ => return Err(Status::UNEXPECTED),
                };
                // The deletion has spared the keys of native locks.
                if deleted < previous.len() as i64 {
                    previous.retain(|record| LockKey::of(record).is_none());
                }
                let header = self.header(deleted > 0);
                let prev_kvs = self.keys.key_values(previous);
                Outcome::DeleteRange(DeleteRangeResponse { header, deleted, prev_kvs })
            }
            Operation::Txn(nested) => Outcome::Txn(self.txn(nested, next()?)?),
        };
        Ok(ResponseOp { response: Some(outcome) })
    }

    fn header(&mut self, changes_keys: bool) -> Option<ResponseHeader> {
        if changes_keys {
            self.so_far = self.last;
        }
        Some(ResponseHeader { revision: self.so_far, ..ResponseHeader::default() })
    }
}
