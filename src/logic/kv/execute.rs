//! Executes single operations and transactions.

use super::key::Key;
use super::limits::{at_most, at_position, caps};
use super::machine::Machine;
use super::op::{Compare, KvError, Lifetime, Op, OpResult, Target, Txn};
use super::read::rows_between;
use super::row::{BLOCK, Expiry, Meta, RECORD_OVERHEAD, Row};

/// The replaced records of a transaction. Restoring them in reverse order undoes it.
type Undo = Vec<(Key, Option<Row>)>;

impl Machine {
    /// Executes a transaction atomically. An undo log is cheaper than working on a clone of the map, which would copy
    /// every node that the transaction touches.
    pub(super) fn txn(&mut self, txn: &Txn) -> Result<OpResult, KvError> {
        at_most("max_txn_ops", "number of transaction operations", caps::TXN_OPS, txn.len() as u64)?;
        at_most("max_txn_bytes", "transaction size", caps::TXN_BYTES, txn.payload() as u64)?;
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let ops = if succeeded { &txn.then } else { &txn.or_else };
        let mut results = Vec::with_capacity(ops.len());
        let mut undo = Undo::with_capacity(ops.len());
        for (position, op) in ops.iter().enumerate() {
            match self.execute_op(op, Some(&mut undo)) {
                Ok(result) => results.push(result),
                Err(error) => {
                    if !mutant!(TxnByHalves) {
                        undo.into_iter().rev().for_each(|(key, row)| drop(self.rows.replace(key, row)));
                    }
                    self.deleted.clear();
                    return Err(at_position(position, error));
                }
            }
        }
        // A deleted key may have been created again.
        let rows = &self.rows;
        self.deleted.retain(|key| rows.get(key.as_slice()).is_none());
        Ok(OpResult::Txn { succeeded, results })
    }

    /// Whether a condition holds.
    fn holds(&mut self, compare: &Compare) -> Result<bool, KvError> {
        if mutant!(ConditionsAlwaysHold) {
            return Ok(true);
        }
        if compare.range_end.is_empty() {
            return Ok(matches_row(compare, self.rows.get(&compare.key)));
        }
        let mut checked = 0;
        let holds = rows_between(self.rows.map(), &compare.key, &compare.range_end).all(|row| {
            checked += 1;
            matches_row(compare, Some(row))
        });
        self.effort += checked * RECORD_OVERHEAD;
        self.spend(0)?;
        Ok(holds)
    }

    /// Executes an operation. The replaced record is added to `undo`. Without `undo`, appending to a long value changes
    /// it in place.
    pub(super) fn execute_op(&mut self, op: &Op, undo: Option<&mut Undo>) -> Result<OpResult, KvError> {
        let key = op.key();
        at_most("max_key_bytes", "key size", caps::KEY_BYTES, key.len() as u64)?;
        self.effort += RECORD_OVERHEAD;
        match op {
            Op::Get { .. } | Op::Range(_) => {
                let result = self.read(op)?.result;
                self.spend(result.payload())?;
                Ok(result)
            }
            Op::Put { value, lifetime, .. } => {
                let expiry = self.expiry(key, *lifetime)?;
                self.write(key, expiry, value, undo)
            }
            Op::Append { value, .. } => match self.rows.get(key).map(|row| row.value().len()) {
                Some(length) => self.append(key, length, value, undo),
                None => self.write(key, Expiry::Never, value, undo),
            },
            Op::Incr { by, .. } => {
                let (number, expiry) = match self.rows.get(key) {
                    Some(row) => {
                        (std::str::from_utf8(row.value()).ok().and_then(|n| n.parse().ok()), row.expiry())
                    }
                    None => (Some(0), Expiry::Never),
                };
                let sum = number.and_then(|number: i64| number.checked_add(*by));
                let sum = sum.ok_or_else(|| KvError::NotANumber { key: key.clone() })?;
                self.write(key, expiry, sum.to_string().as_bytes(), undo)?;
                Ok(self.get(key))
            }
            Op::Delete { .. } => {
                if self.rows.get(key).is_none() {
                    return Ok(OpResult::Deleted(false));
                }
                if mutant!(DeleteLeavesTheKey) {
                    return self.write(key, Expiry::Never, &[], undo).map(|_| OpResult::Deleted(true));
                }
                let key = Key::new(key);
                self.deleted.push(key.clone());
                let old = self.rows.replace(key.clone(), None);
                undo.into_iter().for_each(|undo| undo.push((key.clone(), old.clone())));
                Ok(OpResult::Deleted(true))
            }
        }
    }

    fn write(
        &mut self,
        key: &[u8],
        expiry: Expiry,
        value: &[u8],
        undo: Option<&mut Undo>,
    ) -> Result<OpResult, KvError> {
        at_most("max_value_bytes", "value size", caps::VALUE_BYTES, value.len() as u64)?;
        self.spend(value.len())?;
        let now = self.revision;
        let mut meta = Meta { version: 1, created: now, modified: now, expiry };
        let old = self.rows.put(Key::new(key), |old| {
            if let Some(old) = old {
                (meta.version, meta.created) = (old.version() + 1, old.created());
            }
            Row::new(key, meta, value)
        });
        if let Some(undo) = undo {
            undo.push((Key::new(key), old));
        }
        Ok(OpResult::Version(meta.version))
    }

    /// Appends to a value of `length` bytes.
    fn append(
        &mut self,
        key: &[u8],
        length: usize,
        more: &[u8],
        undo: Option<&mut Undo>,
    ) -> Result<OpResult, KvError> {
        let asked = (length + more.len()) as u64;
        if asked > self.max_value_bytes {
            let what = format!("appending to a value of {length} bytes: size");
            at_most("max_value_bytes", &what, self.max_value_bytes, asked)?;
        }
        let copied = if undo.is_some() { length } else { length.min(BLOCK) };
        self.spend(copied + more.len())?;
        if let Some(undo) = undo {
            undo.push((Key::new(key), self.rows.get(key).cloned()));
        }
        Ok(OpResult::Version(self.rows.append(key, self.revision, more)))
    }

    /// Adds bytes that are read or written to the cost of the entry.
    fn spend(&mut self, bytes: usize) -> Result<(), KvError> {
        self.effort += bytes as u64;
        at_most("max_txn_effort", "bytes read and written by the transaction", caps::TXN_EFFORT, self.effort)
    }

    fn expiry(&self, key: &[u8], lifetime: Lifetime) -> Result<Expiry, KvError> {
        match lifetime {
            Lifetime::Forever => Ok(Expiry::Never),
            Lifetime::Ttl(ttl_ms) => Ok(Expiry::At(self.time_ms.saturating_add(ttl_ms))),
            Lifetime::Lease(lease) if self.leases.table().contains_key(&lease) => {
                let expiry = Expiry::Lease(lease);
                let is_new = self.rows.get(key).is_none_or(|row| row.expiry() != expiry);
                let asked = (self.rows.keys_of_lease(lease).count() + usize::from(is_new)) as u64;
                at_most("max_lease_keys", "number of keys of the lease", caps::LEASE_KEYS, asked)?;
                Ok(expiry)
            }
            Lifetime::Lease(_) => Err(KvError::LeaseExpired),
        }
    }
}

/// Whether a condition holds for a record.
fn matches_row(compare: &Compare, row: Option<&Row>) -> bool {
    let order = match &compare.target {
        Target::Version(version) => row.map_or(0, Row::version).cmp(version),
        Target::Created(revision) => row.map_or(0, Row::created).cmp(revision),
        Target::Modified(revision) => row.map_or(0, Row::modified).cmp(revision),
        Target::Value(value) => match row {
            Some(row) => row.value().cmp(value),
            None => return false,
        },
    };
    compare.result.holds(order)
}
