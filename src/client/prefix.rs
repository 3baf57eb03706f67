//! Confines a client to the keys with a prefix, which it adds to its requests and removes from the answers.

use bytes::Bytes;

use super::Client;
use crate::logic::kv::op::{AuditEntry, Command, Event, Op, OpResult, Range, Txn};
use crate::messages::call::Action;

impl Client {
    pub(crate) fn has_key_prefix(&self) -> bool {
        self.key_prefix.is_some()
    }

    /// Returns the key that the store has for a key of this client.
    pub(crate) fn key_in_store(&self, mut key: Bytes) -> Bytes {
        self.key_prefix.iter().for_each(|prefix| prefix.add(&mut key));
        key
    }

    /// Returns a clone of this client that sees only the keys with this prefix, and sees them without it.
    pub(crate) fn with_key_prefix(&self, prefix: impl Into<Vec<u8>>) -> Client {
        Client { key_prefix: Some(KeyPrefix(prefix.into().into())), own_keys: None, ..self.clone() }
    }
}

#[derive(Clone, Debug)]
pub(super) struct KeyPrefix(Bytes);

impl KeyPrefix {
    pub(super) fn add_to(&self, action: &mut Action) {
        match action {
            Action::Read { op, .. } | Action::Write(Command::Do(op)) => self.add_to_op(op),
            Action::Write(Command::Txn(txn)) => self.add_to_txn(txn),
            _ => {}
        }
    }

    pub(super) fn remove_from(&self, result: &mut OpResult) {
        match result {
            OpResult::Record(record) => record.iter_mut().for_each(|record| self.remove(&mut record.key)),
            OpResult::Records { records, next } | OpResult::LeaseStatus { records, next, .. } => {
                records.iter_mut().for_each(|record| self.remove(&mut record.key));
                self.remove(next);
            }
            OpResult::Selected { records, .. } => {
                records.iter_mut().for_each(|record| self.remove(&mut record.key))
            }
            OpResult::Changes { events, .. } => {
                for Event { record, previous } in events {
                    std::iter::once(record).chain(previous).for_each(|record| self.remove(&mut record.key));
                }
            }
            OpResult::Audit(page) => {
                for AuditEntry { event: Event { record, previous }, .. } in &mut page.entries {
                    std::iter::once(record).chain(previous).for_each(|record| self.remove(&mut record.key));
                }
            }
            OpResult::Txn { results, .. } => results.iter_mut().for_each(|result| self.remove_from(result)),
            OpResult::Version(_) | OpResult::Deleted(_) | OpResult::Lease { .. } | OpResult::Done => {}
            OpResult::DeletedRange(_) | OpResult::Compacted(_) | OpResult::Leases { .. } => {}
            OpResult::LoadStatus(_) | OpResult::Renewed(_) | OpResult::Moment(_) | OpResult::Vote(_) => {}
        }
    }

    fn add_to_txn(&self, txn: &mut Txn) {
        for compare in &mut txn.compare {
            self.add(&mut compare.key);
            if !compare.range_end.is_empty() {
                self.add(&mut compare.range_end);
            }
        }
        txn.then.iter_mut().chain(&mut txn.or_else).for_each(|op| self.add_to_op(op));
    }

    pub(super) fn add_to_op(&self, op: &mut Op) {
        match op {
            Op::Get { key } | Op::Put { key, .. } | Op::Append { key, .. } => self.add(key),
            Op::Delete { key } | Op::Incr { key, .. } => self.add(key),
            Op::SetValue { key, .. } | Op::SetLifetime { key, .. } => self.add(key),
            Op::Range(Range { start, end, .. })
            | Op::DeleteRange { start, end }
            | Op::Moment { start, end } => self.add_to_range(start, end),
            Op::Select(select) => self.add_to_range(&mut select.range.start, &mut select.range.end),
            Op::Changes(changes) => self.add_to_range(&mut changes.start, &mut changes.end),
            Op::Audit(audit) => self.add_to_range(&mut audit.start, &mut audit.end),
            Op::Lease { keys: Some(range), .. } => self.add_to_range(&mut range.start, &mut range.end),
            Op::Txn(txn) => self.add_to_txn(txn),
            Op::Lease { keys: None, .. } | Op::Leases { .. } | Op::LoadStatus => {}
        }
    }

    fn add_to_range(&self, start: &mut Bytes, end: &mut Bytes) {
        self.add(start);
        if end.is_empty() { *end = Range::prefix(self.0.clone()).end } else { self.add(end) }
    }

    fn add(&self, key: &mut Bytes) {
        *key = [&self.0[..], key].concat().into();
    }

    fn remove(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }
}
