//! The specification of the store, as a sequential implementation that is as simple as possible: no index, no undo,
//! no deferred work.
//!
//! It is independent of the state machine in `kv`, so it can check it: with random logs in the tests of the
//! state machine, and with client histories in fault-injection tests and in the simulation. It has no limits.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::cluster::RESERVED_KEYS;
use crate::ids::ShardId;
use crate::kv::lock_keys::{LockKey, LockKeys, etcd_lock_of, is_asked_for, lock_with_queue};
use crate::kv::op::{
    Command, Compare, KvError, LeaseId, Lifetime, Op, OpResult, Order, Outcome, Range, Record, Reply,
    Revision, Select, Target, Txn,
};

/// A model of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    /// The revision of the last command.
    pub revision: Revision,
    /// The log time in milliseconds.
    pub now_ms: u64,
    /// The records. A TTL is stored as the log time at which the record expires.
    pub records: BTreeMap<Bytes, Record>,
    /// The leases that exist.
    pub leases: BTreeSet<LeaseId>,
    /// The records as of each revision that can be read. The caller of [`execute`](Self::execute) maintains them.
    pub past: BTreeMap<Revision, BTreeMap<Bytes, Record>>,
    /// The keys that the last command has written or deleted, in this order.
    pub written: Vec<Bytes>,
    /// The shard that a moment names, with the newest revision of `past`.
    pub shard: ShardId,
    /// The revision of changes to the cluster's own keys, if they take no new one.
    #[doc(hidden)]
    pub reserved_revision: Option<Revision>,
    /// Whether range deletions spare the keys of locks.
    #[doc(hidden)]
    pub spares_locks: bool,
}

impl Model {
    /// Executes an operation or a transaction at the current revision. Histories contain no other commands.
    ///
    /// # Errors
    /// The same as those of the store.
    pub fn execute(&mut self, command: &Command) -> Outcome {
        self.written.clear();
        let result = match (command, command.txn()) {
            (_, Some(txn)) => {
                let before = Model { records: self.records.clone(), ..Model::default() };
                let result = self.txn(txn, &before);
                result.inspect_err(|_| (self.records, self.written) = (before.records, Vec::new()))?
            }
            (Command::Do(op), None) => self.execute_op(op)?,
            _ => return Err(KvError::Malformed("the model supports only operations".to_owned())),
        };
        Ok(Reply { revision: self.revision, result })
    }

    /// Executes a transaction, whose conditions concern the store `before` the outermost one.
    fn txn(&mut self, txn: &Txn, before: &Model) -> Result<OpResult, KvError> {
        let succeeded = txn.compare.iter().all(|compare| before.holds(compare, self));
        let mut results = Vec::new();
        for (position, op) in (0..).zip(if succeeded { &txn.then } else { &txn.or_else }) {
            let result =
                if let Op::Txn(nested) = op { self.txn(nested, before) } else { self.execute_op(op) };
            results.push(result.map_err(|error| KvError::Operation { position, error: Box::new(error) })?);
        }
        Ok(OpResult::Txn { succeeded, results })
    }

    /// Returns the first revision of `past` since which the key has been absent.
    fn absent_since(&self, key: &Bytes) -> Revision {
        // The cluster's own keys have no history once their changes take no revision.
        let has_history = self.reserved_revision.is_none() || !is_reserved(key);
        let absent =
            self.past.iter().rev().take_while(|(_, records)| !has_history || !records.contains_key(key));
        absent.last().map_or(0, |(revision, _)| *revision)
    }

    /// Evaluates a condition. `with_past` is the model that stores the past revisions of this one.
    fn holds(&self, compare: &Compare, with_past: &Model) -> bool {
        let relates = |record: Option<&Record>| {
            let number = |of: fn(&Record) -> u64, than: &u64| Some(record.map_or(0, of).cmp(than));
            let order = match &compare.target {
                Target::Version(than) => number(|record| record.version, than),
                Target::Created(than) => number(|record| record.created, than),
                Target::Modified(than) => number(|record| record.modified, than),
                Target::Changed(than) => Some(
                    record.map_or_else(|| with_past.absent_since(&compare.key), |it| it.modified).cmp(than),
                ),
                Target::Value(than) => record.map(|record| record.value.cmp(than)),
                Target::Lease(than) => match record.map(|record| record.lifetime) {
                    Some(Lifetime::Lease(lease)) => Some(Some(lease).cmp(than)),
                    _ => Some(None.cmp(than)),
                },
                Target::Empty(than) => Some(record.is_none().cmp(than)),
            };
            order.is_some_and(|order| compare.result.holds(order))
        };
        if compare.range_end.is_empty() {
            return relates(self.records.get(&compare.key));
        }
        let in_range = |key: &&Bytes| **key >= compare.key && **key < compare.range_end;
        let mut records = self.records.keys().filter(in_range).map(|key| self.records.get(key));
        match compare.target {
            Target::Empty(_) => relates(records.flatten().find(|record| !is_reserved(&record.key))),
            _ => records.all(relates),
        }
    }

    fn execute_op(&mut self, op: &Op) -> Result<OpResult, KvError> {
        let old = self.records.get(op.key());
        let (value, lifetime) = match op {
            Op::Get { .. } => return Ok(OpResult::Record(old.map(|record| self.for_reply(record)))),
            Op::Range(range) => return Ok(self.range(range)),
            Op::Select(select) => return self.select(select),
            Op::Delete { key } => return Ok(OpResult::Deleted(self.delete(key))),
            Op::DeleteRange { start, end } => {
                let spares_locks = self.spares_locks && !is_asked_for(start, end);
                let lock_keys = if spares_locks { LockKeys::Excluded } else { LockKeys::Included };
                let keys = self.records.values().filter(|it| admits(lock_keys, it)).map(|it| it.key.clone());
                let keys =
                    Vec::from_iter(keys.filter(|key| is_between(key, start, end) && !is_reserved(key)));
                return Ok(OpResult::DeletedRange(keys.iter().filter(|key| self.delete(key)).count() as u64));
            }
            Op::Moment { .. } => {
                let revision = self.past.keys().next_back().copied().unwrap_or(0);
                return Ok(OpResult::Moment(vec![(self.shard, revision)]));
            }
            Op::Txn(_)
            | Op::Changes(_)
            | Op::Audit(_)
            | Op::Lease { .. }
            | Op::Leases { .. }
            | Op::LoadStatus => {
                return Err(KvError::Malformed(
                    "changes and leases can be read only by a read request".to_owned(),
                ));
            }
            Op::Put { value, lifetime, .. } => (value.clone(), self.stored(*lifetime)?),
            Op::SetValue { key, value } => {
                (value.clone(), old.ok_or_else(|| KvError::KeyNotFound { key: key.clone() })?.lifetime)
            }
            Op::SetLifetime { key, lifetime } => {
                let old = old.ok_or_else(|| KvError::KeyNotFound { key: key.clone() })?;
                (old.value.clone(), self.stored(*lifetime)?)
            }
            Op::Append { value, .. } => {
                let before = old.map_or(&[][..], |record| &record.value);
                ([before, value].concat().into(), old.map_or(Lifetime::Forever, |record| record.lifetime))
            }
            Op::Incr { key, by } => {
                let before =
                    old.map_or(Some(0), |record| std::str::from_utf8(&record.value).ok()?.parse().ok());
                let sum = before.and_then(|before: i64| before.checked_add(*by));
                let sum = sum.ok_or_else(|| KvError::NotANumber { key: key.clone() })?;
                (sum.to_string().into(), old.map_or(Lifetime::Forever, |record| record.lifetime))
            }
        };
        let version = old.map_or(0, |record| record.version) + 1;
        let key = op.key().clone();
        let modified = match self.reserved_revision {
            Some(revision) if is_reserved(&key) => revision,
            _ => self.revision,
        };
        let created = old.map_or(modified, |record| record.created);
        let record = Record { key: key.clone(), value, version, created, modified, lifetime };
        let result = match op {
            Op::Incr { .. } => OpResult::Record(Some(self.for_reply(&record))),
            _ => OpResult::Version(version),
        };
        self.written.push(key.clone());
        self.records.insert(key, record);
        Ok(result)
    }

    fn delete(&mut self, key: &Bytes) -> bool {
        let existed = self.records.remove(key).is_some();
        self.written.extend(existed.then(|| key.clone()));
        existed
    }

    /// Returns a lifetime as it is stored.
    fn stored(&self, lifetime: Lifetime) -> Result<Lifetime, KvError> {
        match lifetime {
            Lifetime::Ttl(ttl_ms) => Ok(Lifetime::Ttl(self.now_ms + ttl_ms)),
            Lifetime::Lease(lease) if !self.leases.contains(&lease) => Err(KvError::LeaseExpired),
            lifetime => Ok(lifetime),
        }
    }

    pub(super) fn select(&self, select: &Select) -> Result<OpResult, KvError> {
        let Select {
            range,
            at: asked,
            count,
            count_only,
            order,
            reverse,
            offset,
            created,
            modified,
            sizes: _,
            value_bytes: _,
        } = select.clone();
        let bounds = (self.past.keys().next().copied(), self.past.keys().next_back().copied());
        let records = match (self.past.get(&asked), bounds) {
            _ if asked == 0 => &self.records,
            (Some(records), _) => records,
            (None, (Some(oldest), _)) if asked < oldest => return Err(KvError::Compacted { asked, oldest }),
            (None, (_, current)) => {
                return Err(KvError::FutureRevision { asked, current: current.unwrap_or(0) });
            }
        };
        let is_in_range = |record: &&Record| is_between(&record.key, &range.start, &range.end);
        let mut all: Vec<&Record> = records.values().filter(is_in_range).collect();
        all.retain(|record| !is_reserved(&record.key) && admits(range.lock_keys, record));
        let count = (count || count_only).then_some(all.len() as u64);
        all.retain(|record| {
            !count_only && created.contains(record.created) && modified.contains(record.modified)
        });
        all.sort_by(|one, other| {
            let order = match order {
                Order::Key => one.key.cmp(&other.key),
                Order::Version => one.version.cmp(&other.version),
                Order::Created => one.created.cmp(&other.created),
                Order::Modified => one.modified.cmp(&other.modified),
                Order::Value => one.value.cmp(&other.value),
            };
            if reverse { order.reverse() } else { order }
        });
        let mut records: Vec<Record> =
            all.into_iter().skip(offset as usize).map(|one| self.for_reply(one)).collect();
        let more = limit(&mut records, &range).is_some();
        Ok(OpResult::Selected { records, more, count })
    }

    /// Returns the record for a reply, with its remaining TTL.
    pub(super) fn for_reply(&self, record: &Record) -> Record {
        let mut record = record.clone();
        if let Lifetime::Ttl(deadline) = &mut record.lifetime {
            *deadline = deadline.saturating_sub(self.now_ms);
        }
        record
    }

    pub(super) fn range(&self, range: &Range) -> OpResult {
        if range.lock_keys == LockKeys::OfEtcd {
            let name = lock_with_queue(range);
            let is_entry = |record: &&Record| match record.lifetime {
                Lifetime::Lease(lease) => name.is_some() && etcd_lock_of(&record.key, lease) == name,
                _ => false,
            };
            let first = self.records.values().filter(is_entry).min_by_key(|record| record.created);
            let records =
                Vec::from_iter(first.map(|record| Record { value: Bytes::new(), ..record.clone() }));
            return OpResult::Records { records, next: Bytes::new() };
        }
        let admitted = self.records.values().filter(|record| admits(range.lock_keys, record));
        let in_range = admitted.filter(|record| is_between(&record.key, &range.start, &range.end));
        let mut all: Vec<Record> = in_range.map(|record| self.for_reply(record)).collect();
        let next = limit(&mut all, range).unwrap_or_default();
        OpResult::Records { records: all, next }
    }
}

/// Applies `keys_only` and `max_keys` of a range to its records. Returns the first key that is omitted.
fn limit(records: &mut Vec<Record>, range: &Range) -> Option<Bytes> {
    if range.keys_only {
        records.iter_mut().for_each(|record| record.value = Bytes::new());
    }
    if range.max_keys == 0 || records.len() <= range.max_keys as usize {
        return None;
    }
    records.drain(range.max_keys as usize..).next().map(|record| record.key)
}

/// Whether the key is at least `start`, and before `end` unless that is empty.
pub(super) fn is_between(key: &Bytes, start: &Bytes, end: &Bytes) -> bool {
    key >= start && (end.is_empty() || key < end)
}

pub(super) fn admits(lock_keys: LockKeys, record: &Record) -> bool {
    lock_keys != LockKeys::Excluded || LockKey::of(record).is_none()
}

pub(super) fn is_reserved(key: &Bytes) -> bool {
    key.starts_with(RESERVED_KEYS.as_bytes())
}
