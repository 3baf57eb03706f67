//! Reads of the state after the last applied command.
//!
//! Replies are limited in bytes and records, and contain the key at which to continue.

use std::ops::Bound;

use bytes::Bytes;

use super::changes::Found;
use super::history::Past;
use super::key::Key;
use super::lease::{Lease, LeaseTable};
use super::limits::caps;
use super::lock_keys::{LockKeys, lock_with_queue};
use super::machine::Machine;
use super::op::{KvError, LeaseId, LeaseStatus, Op, OpResult, Outcome, Range, Record, Reply, Select};
use super::select::{Source, Stop};
use crate::clients::ClientName;

/// The number of leases in a reply.
const PAGE_OF_LEASES: usize = 8192;

/// The number of keys and changes that a quick read may look at. It takes a few milliseconds.
pub(super) const QUICK_STEPS: u64 = 16_384;

impl Machine {
    /// Executes a read-only operation. Servers first pass it through
    /// [`Limits::admit_read`](super::limits::Limits::admit_read), which sets its size limit.
    ///
    /// # Errors
    /// [`KvError::Malformed`] if the operation is not a read. [`KvError::Compacted`] or [`KvError::FutureRevision`] if
    /// the history does not have its revision.
    pub fn read(&self, op: &Op) -> Outcome {
        self.read_within(op, u64::MAX).expect("no read takes that long").0
    }

    /// Like [`read`](Self::read), but returns `None` for a selection that would block the thread for long. Execute that
    /// on a [frozen copy](super::Frozen::select), on another thread.
    pub fn read_quickly(&self, op: &Op) -> Option<Outcome> {
        Some(self.read_with_steps(op)?.0)
    }

    /// Like [`read_quickly`](Self::read_quickly). Also returns how many keys and changes a selection has looked at.
    #[doc(hidden)]
    pub fn read_with_steps(&self, op: &Op) -> Option<(Outcome, u64)> {
        self.read_within(op, QUICK_STEPS)
    }

    /// Brings the records of the first [`PREFETCH_KEYS`](super::PREFETCH_KEYS) operations into the processor's cache,
    /// which takes less time than when they are executed one by one.
    #[doc(hidden)]
    pub fn prefetch<'a>(&self, ops: impl IntoIterator<Item = &'a Op>) {
        let mut ops = ops.into_iter().peekable();
        let is_get = matches!(ops.peek(), Some(Op::Get { .. }));
        // A conditional update names its key in both branches.
        let mut last = None;
        let keys = ops.map(|op| &op.key()[..]).filter(|key| last.replace(*key) != Some(*key));
        if is_get { self.rows.map().prefetch_values(keys) } else { self.rows.map().prefetch(keys) }
    }

    fn read_within(&self, op: &Op, steps: u64) -> Option<(Outcome, u64)> {
        let mut used = 0;
        let result = match op {
            _ if let Err(refusal) = self.check_open()
                && !op.passes_load() =>
            {
                Err(refusal)
            }
            Op::Get { key } => Ok(self.get(key)),
            Op::Range(range) => Ok(self.source().range(range)),
            Op::Select(select) if steps == QUICK_STEPS && self.source().needs_sortings(select) => {
                return None;
            }
            Op::Select(select) => match self.source().select(select, steps) {
                Ok((result, steps)) => {
                    used = steps;
                    Ok(result)
                }
                Err(Stop::Rejected(error)) => Err(error),
                Err(Stop::TooLong) => return None,
            },
            Op::Changes(changes) => self.source().changes(changes, Found::MANY),
            Op::Audit(audit) => self.source().audit(audit).map(|(page, steps)| {
                used = steps;
                OpResult::Audit(Box::new(page))
            }),
            Op::Lease { lease, keys } => Ok(self.read_lease(*lease, keys.as_deref())),
            Op::Leases { after } => Ok(list_leases(self.leases.table(), self.state.time_ms, *after)),
            Op::LoadStatus => Ok(OpResult::LoadStatus(Box::new(self.load_status()))),
            Op::Moment { .. } => Err(KvError::Malformed("a moment must be part of a transaction".to_owned())),
            _ => Err(not_a_read()),
        };
        Some((result.map(|result| Reply { revision: self.state.revision, result }), used))
    }

    /// Checks that the store is neither being loaded nor replaced.
    pub(super) fn check_open(&self) -> Result<(), KvError> {
        if self.state.last_load.is_closed() {
            return Err(KvError::Loading);
        }
        self.successor.as_ref().map_or(Ok(()), |successor| Err(successor.refusal()))
    }

    pub(super) fn source(&self) -> Source<'_> {
        Source {
            rows: self.rows.map(),
            locks: self.rows.locks(),
            history: &self.history,
            time_ms: self.state.time_ms,
        }
    }

    fn read_lease(&self, id: LeaseId, keys: Option<&Range>) -> OpResult {
        let status = self.leases.table().get(&id).map(|lease| lease_status(id, lease, self.state.time_ms));
        let Some(range) = keys else {
            return OpResult::LeaseStatus { status, records: Vec::new(), next: Bytes::new() };
        };
        let is_within = |(lease, key): &(LeaseId, &Key)| {
            *lease == id && (range.end.is_empty() || *key.as_slice() < *range.end)
        };
        let keys = self.rows.leased_from_key(id, &range.start).take_while(is_within);
        let mut page = Page::new(&Range { keys_only: true, ..range.clone() }, self.state.time_ms);
        let next =
            keys.filter_map(|(_, key)| self.rows.get(key.as_slice())).find(|row| !page.add((*row).into()));
        let next = next.map_or_else(Bytes::new, |row| Bytes::copy_from_slice(row.key()));
        OpResult::LeaseStatus { status, records: page.records, next }
    }

    pub(super) fn get(&self, key: &[u8]) -> OpResult {
        let found = self.rows.get(key).map(|row| row.record(self.state.time_ms, false));
        OpResult::Record(found.or_else(|| mutant!(HidesMissingKeys).then(Record::default)))
    }
}

pub(super) fn not_a_read() -> KvError {
    KvError::Malformed("the operation is not a read".to_owned())
}

fn lease_status(id: LeaseId, lease: &Lease, time_ms: u64) -> LeaseStatus {
    let left_ms = lease.deadline_ms().saturating_sub(time_ms);
    let owner = lease.owner.clone().unwrap_or_default();
    let unowned = lease.owner.is_none();
    LeaseStatus {
        lease: id,
        ttl_ms: lease.ttl_ms,
        left_ms,
        owner,
        unowned,
        user: String::new(),
        host: String::new(),
    }
}

/// Like [`lease_status`], but includes the client's user and host. Only lists reveal these, because only administrators
/// may list leases, whereas every writer may read a single lease.
fn listed_status(id: LeaseId, lease: &Lease, time_ms: u64) -> LeaseStatus {
    let ClientName { user, host } = lease.client.as_deref().cloned().unwrap_or_default();
    LeaseStatus { user, host, ..lease_status(id, lease, time_ms) }
}

/// Returns the next page of the leases that are not sessions.
pub(super) fn list_leases(table: &LeaseTable, time_ms: u64, after: Option<LeaseId>) -> OpResult {
    let all = table.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
    let mut all =
        all.filter(|(_, lease)| lease.window == 0).map(|(id, lease)| listed_status(*id, lease, time_ms));
    let leases = all.by_ref().take(PAGE_OF_LEASES).collect();
    OpResult::Leases { leases, more: all.next().is_some() }
}

/// The records of a reply, up to the limits of a range, but at least one.
pub(super) struct Page {
    pub(super) records: Vec<Record>,
    pub(super) most: usize,
    /// The bytes that are left for keys and values.
    budget: u64,
    keys_only: bool,
    sizes: bool,
    /// The length to which values are truncated.
    value_bytes: usize,
    time_ms: u64,
}

impl Page {
    pub(super) fn new(range: &Range, time_ms: u64) -> Page {
        let Range { max_keys, max_bytes, keys_only, .. } = *range;
        let most =
            if max_keys == 0 { caps::REPLY_RECORDS } else { caps::REPLY_RECORDS.min(max_keys as usize) };
        let budget = if max_bytes == 0 { caps::REPLY_BYTES } else { caps::REPLY_BYTES.min(max_bytes.into()) };
        Page { records: Vec::new(), most, budget, keys_only, sizes: false, value_bytes: usize::MAX, time_ms }
    }

    pub(super) fn of_selection(select: &Select, time_ms: u64) -> Page {
        let page = Page::new(&select.range, time_ms);
        let value_bytes = if select.value_bytes == 0 { usize::MAX } else { select.value_bytes as usize };
        Page { sizes: select.sizes && !page.keys_only, value_bytes, ..page }
    }

    /// Adds a record. Returns `false` if it does not fit.
    pub(super) fn add(&mut self, record: Past<'_>) -> bool {
        let substitute = if self.sizes {
            Some(Bytes::from(record.value().len().to_string()))
        } else if !self.keys_only && record.value().len() > self.value_bytes {
            Some(Bytes::copy_from_slice(&record.value()[..self.value_bytes]))
        } else {
            None
        };
        let value =
            substitute.as_deref().unwrap_or_else(|| if self.keys_only { &[] } else { record.value() });
        let bytes = (record.head.key().len() + value.len()) as u64;
        if !self.records.is_empty() && (self.records.len() >= self.most || bytes > self.budget) {
            return false;
        }
        self.budget = self.budget.saturating_sub(bytes);
        self.records.push(match substitute {
            Some(value) => Record { value, ..record.record(self.time_ms, true) },
            None => record.record(self.time_ms, self.keys_only),
        });
        true
    }
}

impl Source<'_> {
    /// Returns the records of a range up to its limits, but at least one.
    pub(super) fn range(self, range: &Range) -> OpResult {
        if range.lock_keys == LockKeys::OfEtcd {
            let first = lock_with_queue(range).and_then(|name| self.locks.first_of_etcd(name));
            let records = Vec::from_iter(first.map(|row| row.record(self.time_ms, true)));
            return OpResult::Records { records, next: Bytes::new() };
        }
        let mut page = Page::new(range, self.time_ms);
        let mut rows = self.rows.between(&range.start, &range.end).filter(|row| range.lock_keys.admits(row));
        let next = match rows.find(|row| !page.add((*row).into())) {
            Some(_) if mutant!(CursorIgnored) => range.start.clone(),
            Some(row) => Bytes::copy_from_slice(row.key()),
            None => Bytes::new(),
        };
        OpResult::Records { records: page.records, next }
    }
}
