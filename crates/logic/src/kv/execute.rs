//! Executes single operations and transactions.

use std::collections::BTreeMap;

use super::journal::{Change, State};
use super::key::{Key, is_reserved};
use super::limits::{Limit, at_most, at_position, caps, check_depth, check_txn_ops};
use super::lock_keys::{is_asked_for, is_lock_key};
use super::machine::Machine;
use super::op::{Compare, KvError, Lifetime, Op, OpResult, Revision, Select, Target, Txn};
use super::row::{BLOCK, Expiry, Meta, RECORD_OVERHEAD, Row};
use super::select::{Source, Stop};
use crate::features;

/// What a transaction decides before its first write.
struct Plan<'a> {
    succeeded: bool,
    ops: &'a [Op],
    /// One for each nested transaction and each read of the past among the operations.
    decided: Vec<Result<Decided<'a>, KvError>>,
}

enum Decided<'a> {
    Txn(Plan<'a>),
    Read(OpResult),
}

/// Whether an operation may have to be undone, as in a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    Nothing,
    Txn,
}

/// Checks a transaction against the caps for its size.
pub(super) fn check_size(txn: &Txn) -> Result<(), KvError> {
    check_depth(txn)?;
    check_txn_ops(caps::TXN_OPS, txn.len() as u64)?;
    at_most(Limit::TxnBytes, "transaction size", caps::TXN_BYTES, txn.payload() as u64)
}

impl Machine {
    /// Executes an operation on its own.
    pub(super) fn execute_alone(&mut self, op: &Op) -> Result<OpResult, KvError> {
        debug_assert!(self.changes.is_empty(), "an operation must begin with an empty undo log");
        let before = self.rows.bytes();
        // An operation fails before it changes anything. Only its growth is known afterwards, and may need an undo.
        let within = if self.restrictions.no_growth { Within::Txn } else { Within::Nothing };
        let result = self.execute_op(op, within)?;
        self.check_growth(before).inspect_err(|_| self.undo())?;
        self.commit();
        Ok(result)
    }

    /// Executes a transaction atomically. An undo log is cheaper than working on a clone of the map, which would copy
    /// every node that the transaction touches.
    pub(super) fn txn(&mut self, txn: &Txn) -> Result<OpResult, KvError> {
        assert!(self.changes.is_empty(), "a transaction must begin with an empty undo log");
        check_size(txn)?;
        // All conditions, also the nested ones, see the state before the first write, as in etcd.
        let plan = self.plan(txn)?;
        let before = self.rows.bytes();
        let result = self.carry_out(plan).and_then(|result| self.check_growth(before).map(|()| result));
        if result.is_err() {
            self.undo();
            return result;
        }
        // A deleted key may have been created again.
        let rows = &self.rows;
        self.deleted.retain(|key| rows.get(key.as_slice()).is_none());
        // The transaction is one revision, and neither watchers nor reads of the past may see the states within it.
        self.merge_changes();
        self.commit();
        result
    }

    /// Returns what the operations of a branch would return, and changes nothing.
    pub(super) fn try_ops(&mut self, ops: &[Op]) -> Result<Vec<OpResult>, KvError> {
        assert!(self.changes.is_empty(), "a trial must begin with an empty undo log");
        let digest = self.rows.digest();
        // Only one branch is carried out in the end, so each has the whole limit to itself.
        self.unlimited_effort += std::mem::take(&mut self.effort);
        let before = self.rows.bytes();
        let plan = self.plan_branch(true, ops);
        let results =
            self.carry_out_ops(plan).and_then(|results| self.check_growth(before).map(|()| results));
        self.undo();
        assert!(self.rows.digest() == digest || mutant!(TxnByHalves), "an undo must restore every record");
        results
    }

    fn plan<'a>(&mut self, txn: &'a Txn) -> Result<Plan<'a>, KvError> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        Ok(self.plan_branch(succeeded, if succeeded { &txn.then } else { &txn.or_else }))
    }

    fn plan_branch<'a>(&mut self, succeeded: bool, ops: &'a [Op]) -> Plan<'a> {
        let decided = ops.iter().filter_map(|op| match op {
            Op::Txn(nested) => Some(self.plan(nested).map(Decided::Txn)),
            // The history does not have the changes of this transaction yet, so it cannot lead back past them.
            Op::Select(select) if select.at != 0 => Some(self.select(select).map(Decided::Read)),
            _ => None,
        });
        Plan { succeeded, ops, decided: decided.collect() }
    }

    fn carry_out(&mut self, plan: Plan<'_>) -> Result<OpResult, KvError> {
        Ok(OpResult::Txn { succeeded: plan.succeeded, results: self.carry_out_ops(plan)? })
    }

    fn carry_out_ops(&mut self, Plan { ops, decided, .. }: Plan<'_>) -> Result<Vec<OpResult>, KvError> {
        // The plan has its decisions in the order of the operations that need one.
        let mut decided = decided.into_iter();
        let mut results = Vec::with_capacity(ops.len());
        for (position, op) in ops.iter().enumerate() {
            let is_decided = matches!(op, Op::Txn(_)) || matches!(op, Op::Select(select) if select.at != 0);
            let result = match is_decided.then(|| decided.next().expect("the plan has it")) {
                Some(Ok(Decided::Txn(nested))) => self.carry_out(nested),
                Some(Ok(Decided::Read(result))) => Ok(result),
                Some(Err(error)) => Err(error),
                None => self.execute_op(op, Within::Txn),
            };
            results.push(result.map_err(|error| at_position(position, error))?);
        }
        debug_assert_eq!(decided.len(), 0, "each decision of a plan must belong to an operation");
        Ok(results)
    }

    /// Restores the records that the current transaction has replaced.
    fn undo(&mut self) {
        self.deleted.clear();
        if mutant!(TxnByHalves) {
            return self.commit();
        }
        // In reverse, so that a key that was changed several times ends with its first record.
        for change in self.changes.iter().rev() {
            let old = match &change.old {
                State::Absent => None,
                State::Whole(row) => Some(row.clone()),
                State::Prefix(..) => unreachable!("a transaction keeps the records that it replaces"),
            };
            self.rows.replace(change.key(), old);
        }
        if mutant!(UndoneTxnEmits) { self.commit() } else { self.changes.clear() }
    }

    /// Leaves one change for each key that the current transaction has changed, at the place of its first change.
    fn merge_changes(&mut self) {
        if self.changes.len() < 2 || !self.state.has_history {
            return;
        }
        let mut merged = Vec::<Change>::new();
        let mut places = BTreeMap::new();
        for change in self.changes.drain(..) {
            match *places.entry(Key::new(change.key())).or_insert(merged.len()) {
                place if place == merged.len() => merged.push(change),
                place => merged[place].new = change.new,
            }
        }
        self.changes = merged;
    }

    /// Whether a change of the key is part of a new revision. Clients of etcd count revisions, so the cluster must not
    /// take any for itself.
    fn takes_revision(&self, key: &[u8]) -> bool {
        self.state.has_history && !(self.state.level >= features::RIGHTS && is_reserved(key))
    }

    /// Returns the revision of a change that is being made to the key.
    fn now(&self, key: &[u8]) -> Revision {
        self.state.revision + Revision::from(self.takes_revision(key))
    }

    /// Notes a change of the store, for [`commit`](Self::commit) or [`undo`](Self::undo).
    fn note(&mut self, old: State, new: State) {
        let revision = self.now(new.head().or(old.head()).expect("a change has a record").key());
        self.changes.push(Change::new(revision, old, new));
    }

    /// Ends a revision: moves its changes, if there are any, to the history.
    pub(super) fn commit(&mut self) {
        // Changes that take no revision were noted only for an undo.
        self.changes.retain(|change| change.revision > self.state.revision);
        if !self.changes.is_empty() {
            self.state.revision += 1;
            assert!(self.state.has_history, "without a history, entries take revisions and changes do not");
            debug_assert!(
                self.changes.iter().all(|change| change.revision == self.state.revision),
                "changes that are committed together must have the same revision"
            );
            self.history.reach(self.state.revision);
            let mark = self.authors.mark(self.label.as_ref());
            // A key that a transaction has created and deleted was never there.
            let changes =
                self.changes.drain(..).filter(|change| change.old.head().or(change.new.head()).is_some());
            self.history.extend(changes.map(|change| Change { mark: mark.clone(), ..change }));
        }
        self.changes.clear();
        self.changes.shrink_to(caps::TXN_OPS as usize);
    }

    /// Whether a condition holds.
    pub(super) fn holds(&mut self, compare: &Compare) -> Result<bool, KvError> {
        let (holds, checked) = check_condition(self.source(), compare, u64::MAX);
        if !compare.range_end.is_empty() {
            self.effort += checked * RECORD_OVERHEAD;
            self.spend(0)?;
        }
        Ok(holds)
    }

    /// Executes an operation, and notes its changes. Outside a transaction, appending to a long value changes it in
    /// place.
    fn execute_op(&mut self, op: &Op, within: Within) -> Result<OpResult, KvError> {
        let key = op.key();
        at_most(Limit::KeyBytes, "key size", caps::KEY_BYTES, key.len() as u64)?;
        self.effort += RECORD_OVERHEAD;
        self.puts += u64::from(matches!(op, Op::Put { .. } | Op::SetValue { .. } | Op::SetLifetime { .. }));
        let not_found = || KvError::KeyNotFound { key: key.clone() };
        match op {
            Op::Get { .. } | Op::Range(_) => {
                let result = self.read(op)?.result;
                if self.state.level >= features::LISTING_EFFORT {
                    self.effort += (result.parts() as u64 - 1) * caps::LISTED_RECORD_EFFORT;
                }
                self.spend(result.payload())?;
                Ok(result)
            }
            Op::Select(select) => self.select(select),
            Op::Put { value, lifetime, .. } => {
                let expiry = self.expiry(key, *lifetime)?;
                self.write(key, expiry, value)
            }
            Op::SetValue { value, .. } => {
                let expiry = self.rows.get(key).ok_or_else(not_found)?.expiry();
                self.write(key, expiry, value)
            }
            Op::SetLifetime { lifetime, .. } => {
                let row = self.rows.get(key).ok_or_else(not_found)?.clone();
                let expiry = self.expiry(key, *lifetime)?;
                self.write(key, expiry, row.value())
            }
            Op::Append { value, .. } => self.append(key, value, within),
            Op::Incr { by, .. } => {
                let (number, expiry) = match self.rows.get(key) {
                    Some(row) => {
                        (std::str::from_utf8(row.value()).ok().and_then(|n| n.parse().ok()), row.expiry())
                    }
                    None => (Some(0), Expiry::Never),
                };
                let sum = number.and_then(|number: i64| number.checked_add(*by));
                let sum = sum.ok_or_else(|| KvError::NotANumber { key: key.clone() })?;
                self.write(key, expiry, sum.to_string().as_bytes())?;
                Ok(self.get(key))
            }
            Op::Delete { .. } => {
                if self.rows.get(key).is_none() {
                    return Ok(OpResult::Deleted(false));
                }
                if mutant!(DeleteLeavesTheKey) {
                    return self.write(key, Expiry::Never, &[]).map(|_| OpResult::Deleted(true));
                }
                self.delete(Key::new(key));
                Ok(OpResult::Deleted(true))
            }
            Op::DeleteRange { start, end } => {
                let spares_locks = self.state.level >= features::LOCK_KEYS
                    && !is_asked_for(start, end)
                    && !mutant!(DeletesLocks);
                let is_spared = |row: &Row| is_reserved(row.key()) || (spares_locks && is_lock_key(row));
                let rows = self.rows.map().between(start, end).filter(|row| !is_spared(row));
                let keys: Vec<Key> = rows.map(|row| Key::new(row.key())).collect();
                let count = keys.len() as u64;
                keys.into_iter().for_each(|key| self.delete(key));
                self.unlimited_effort += count * RECORD_OVERHEAD;
                Ok(OpResult::DeletedRange(count))
            }
            Op::Moment { .. } => Ok(OpResult::Moment(vec![(self.state.shard, self.state.revision)])),
            Op::Txn(_) => unreachable!("transactions are planned"),
            Op::Changes(_) | Op::Audit(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => {
                Err(KvError::Malformed("changes and leases can be read only by a read request".to_owned()))
            }
        }
    }

    /// Executes a selection within the effort that the entry has left.
    fn select(&mut self, select: &Select) -> Result<OpResult, KvError> {
        let most = caps::TXN_EFFORT.saturating_sub(self.effort) / RECORD_OVERHEAD;
        let selected = if self.state.level >= features::STORE_LEVELS {
            self.source().select(select, most)
        } else {
            self.source().select_by_scan(select, most)
        };
        let (result, steps) = match selected {
            Ok(selected) => selected,
            Err(Stop::Rejected(error)) => return Err(error),
            Err(Stop::TooLong) => (OpResult::Done, most + 1),
        };
        self.effort += steps * RECORD_OVERHEAD;
        self.spend(result.payload())?;
        Ok(result)
    }

    /// Deletes an existing key, and notes the change.
    pub(super) fn delete(&mut self, key: Key) {
        let old = self.rows.replace(key.as_slice(), None);
        assert!(old.is_some(), "only existing keys are deleted");
        self.note(old.into(), State::Absent);
        self.deleted.push(key);
    }

    fn write(&mut self, key: &[u8], expiry: Expiry, value: &[u8]) -> Result<OpResult, KvError> {
        at_most(Limit::ValueBytes, "value size", caps::VALUE_BYTES, value.len() as u64)?;
        self.spend(value.len())?;
        let now = self.now(key);
        let mut meta = Meta { version: 1, created: now, modified: now, expiry };
        let mut new = State::Absent;
        let old = self.rows.put(key, |old| {
            if let Some(old) = old {
                meta.version = old.version() + 1;
                meta.created = old.created();
            }
            let row = Row::new(key, meta, value);
            new = State::of(&row);
            row
        });
        self.note(old.into(), new);
        Ok(OpResult::Version(meta.version))
    }

    /// Appends to the value of a key, or creates the key.
    fn append(&mut self, key: &[u8], more: &[u8], within: Within) -> Result<OpResult, KvError> {
        let Some(old) = self.rows.get(key) else { return self.write(key, Expiry::Never, more) };
        let length = old.value().len();
        let asked = (length + more.len()) as u64;
        if asked > self.max_value_bytes {
            let what = format!("appending to a value of {length} bytes: size");
            at_most(Limit::ValueBytes, &what, self.max_value_bytes, asked)?;
        }
        let copied = if within == Within::Txn { length } else { length.min(BLOCK) };
        self.spend(copied + more.len())?;
        let old = self.rows.get(key).expect("the record exists");
        // An undo needs the whole old record. Sharing it makes the append copy the value instead of changing it.
        let old = if within == Within::Txn { State::Whole(old.clone()) } else { State::of(old) };
        let row = self.rows.append(key, self.now(key), more);
        let version = row.version();
        let new = State::of(row);
        self.note(old, new);
        Ok(OpResult::Version(version))
    }

    /// Adds bytes that are read or written to the cost of the entry.
    fn spend(&mut self, bytes: usize) -> Result<(), KvError> {
        self.effort += bytes as u64;
        at_most(Limit::TxnEffort, "bytes read and written by the transaction", caps::TXN_EFFORT, self.effort)
    }

    fn expiry(&self, key: &[u8], lifetime: Lifetime) -> Result<Expiry, KvError> {
        match lifetime {
            Lifetime::Forever => Ok(Expiry::Never),
            Lifetime::Ttl(ttl_ms) => Ok(Expiry::At(self.state.time_ms.saturating_add(ttl_ms))),
            Lifetime::Lease(lease) if self.leases.table().contains_key(&lease) => {
                let expiry = Expiry::Lease(lease);
                if self.state.has_history {
                    return Ok(expiry);
                }
                let is_new = self.rows.get(key).is_none_or(|row| row.expiry() != expiry);
                let asked = (self.rows.keys_of_lease(lease).count() + usize::from(is_new)) as u64;
                at_most(Limit::LeaseKeys, "number of keys of the lease", caps::LEASE_KEYS, asked)?;
                Ok(expiry)
            }
            Lifetime::Lease(_) => Err(KvError::LeaseExpired),
        }
    }
}

/// Returns whether a condition holds for the first `most` keys of its range, and how many of them it has looked at.
pub(super) fn check_condition(source: Source<'_>, compare: &Compare, most: u64) -> (bool, u64) {
    if mutant!(ConditionsAlwaysHold) {
        return (true, 0);
    }
    let rows = source.rows;
    if compare.range_end.is_empty() {
        if let Target::Changed(revision) = &compare.target {
            return (compare.result.holds(source.last_change(&compare.key).cmp(revision)), 0);
        }
        return (matches_row(compare, rows.get(&compare.key)), 0);
    }
    let mut checked = 0;
    let rows =
        rows.between(&compare.key, &compare.range_end).take(usize::try_from(most).unwrap_or(usize::MAX));
    let mut rows = rows.inspect(|_| checked += 1);
    let holds = match compare.target {
        Target::Empty(_) => matches_row(compare, rows.find(|row| !is_reserved(row.key()))),
        _ => rows.all(|row| matches_row(compare, Some(row))),
    };
    drop(rows);
    (holds, checked)
}

/// Whether a condition holds for a record.
fn matches_row(compare: &Compare, row: Option<&Row>) -> bool {
    let order = match &compare.target {
        Target::Version(version) => row.map_or(0, Row::version).cmp(version),
        Target::Created(revision) => row.map_or(0, Row::created).cmp(revision),
        Target::Modified(revision) | Target::Changed(revision) => row.map_or(0, Row::modified).cmp(revision),
        Target::Value(value) => match row {
            Some(row) => row.value().cmp(value),
            None => return false,
        },
        Target::Lease(lease) => match row.map(Row::expiry) {
            Some(Expiry::Lease(found)) => Some(found).cmp(lease),
            _ => None.cmp(lease),
        },
        Target::Empty(is_empty) => row.is_none().cmp(is_empty),
    };
    compare.result.holds(order)
}
