//! Reads of the state after the last applied command.
//!
//! Replies are limited in bytes and records, and contain the key at which to continue.

use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdMap;

use super::key::Key;
use super::limits::caps;
use super::machine::Machine;
use super::op::{KvError, Op, OpResult, Outcome, Range, Record, Reply};
use super::row::Row;

impl Machine {
    /// Executes a read-only operation. Servers first pass it through
    /// [`Limits::admit_read`](super::limits::Limits::admit_read), which sets its size limit.
    ///
    /// # Errors
    /// [`KvError::Malformed`] if the operation is not a read.
    pub fn read(&self, op: &Op) -> Outcome {
        let result = match op {
            Op::Get { key } => self.get(key),
            Op::Range(range) => read_range(self.rows.map(), self.time_ms, range),
            _ => return Err(KvError::Malformed("the operation is not a read".to_owned())),
        };
        Ok(Reply { revision: self.revision, result })
    }

    pub(super) fn get(&self, key: &[u8]) -> OpResult {
        let found = self.rows.get(key).map(|row| row.record(self.time_ms, false));
        OpResult::Record(found.or_else(|| mutant!(HidesMissingKeys).then(Record::default)))
    }
}

/// Returns the records from `start` to before `end`; an empty `end` means no upper bound.
pub(super) fn rows_between<'a>(
    rows: &'a OrdMap<Key, Row>,
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = &'a Row> + use<'a> {
    // The map panics if a range ends before it starts.
    let to = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end.max(start)) };
    rows.range::<_, [u8]>((Bound::Included(start), to)).map(|(_, row)| row)
}

/// Returns the records of a range up to its limits, but at least one.
pub(super) fn read_range(rows: &OrdMap<Key, Row>, time_ms: u64, range: &Range) -> OpResult {
    let Range { start, end, max_keys, max_bytes, keys_only } = range;
    let most = if *max_keys == 0 { caps::REPLY_RECORDS } else { caps::REPLY_RECORDS.min(*max_keys as usize) };
    let budget = if *max_bytes == 0 { caps::REPLY_BYTES } else { caps::REPLY_BYTES.min((*max_bytes).into()) };
    let (mut records, mut bytes) = (Vec::new(), 0);
    for row in rows_between(rows, start, end) {
        let value = if *keys_only { 0 } else { row.value().len() };
        bytes += (row.key().len() + value) as u64;
        if !records.is_empty() && (records.len() >= most || bytes > budget) {
            let next = if mutant!(CursorIgnored) { start } else { row.key() };
            return OpResult::Records { records, next: Bytes::copy_from_slice(next) };
        }
        records.push(row.record(time_ms, *keys_only));
    }
    OpResult::Records { records, next: Bytes::new() }
}
