//! Collects operations, and splits them into independent parts.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::operation::{Answer, Operation};
use super::report::Report;
use super::search::Search;
use crate::kv::op::Op;

/// A history of operations.
#[derive(Default)]
pub struct History {
    keys: BTreeMap<Bytes, usize>,
    /// A disjoint-set forest: for each key its parent, another key of the same part. Each root represents a part.
    parent: Vec<usize>,
    operations: Vec<Numbered>,
}

/// An operation and its number.
pub(super) struct Numbered {
    pub(super) number: u64,
    pub(super) operation: Operation,
    /// One of the keys; all keys of an operation belong to the same part.
    key: usize,
}

impl History {
    /// Adds an operation, in any order. `number` identifies it in reports, for example by its line in a file.
    ///
    /// # Errors
    /// An explanation, if the operation is invalid or not supported.
    pub fn add(&mut self, number: u64, mut operation: Operation) -> Result<(), String> {
        operation.move_to_its_revision();
        let keys: Vec<Bytes> = operation.keys()?.into_iter().cloned().collect();
        let mut first = None;
        for key in keys {
            let key = self.key(key);
            match first {
                None => first = Some(key),
                Some(first) => self.join(first, key),
            }
        }
        // An empty transaction has no effect on the result.
        let Some(key) = first else { return Ok(()) };
        self.operations.push(Numbered { number, operation, key });
        Ok(())
    }

    /// Returns the number of operations.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether the history is empty.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    fn key(&mut self, key: Bytes) -> usize {
        let next = self.parent.len();
        let number = *self.keys.entry(key).or_insert(next);
        if number == next {
            self.parent.push(next);
        }
        number
    }

    fn root(&mut self, mut key: usize) -> usize {
        while self.parent[key] != key {
            self.parent[key] = self.parent[self.parent[key]];
            key = self.parent[key];
        }
        key
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.root(one), self.root(other));
        self.parent[other] = one;
    }

    /// Splits the history into parts that can be checked independently.
    pub fn into_parts(mut self) -> Vec<Part> {
        let keys = std::mem::take(&mut self.keys);
        let roots: Vec<usize> = (0..self.parent.len()).map(|key| self.root(key)).collect();
        let mut parts: BTreeMap<usize, Part> = BTreeMap::new();
        for (key, number) in keys {
            parts.entry(roots[number]).or_default().keys.push(key);
        }
        for numbered in self.operations {
            let part = parts.get_mut(&roots[numbered.key]).expect("every key has its part");
            part.operations.push(numbered);
        }
        parts.into_values().collect()
    }
}

/// The operations on one key, or on several keys that are connected by transactions.
#[derive(Default)]
pub struct Part {
    /// In byte order.
    pub(super) keys: Vec<Bytes>,
    pub(super) operations: Vec<Numbered>,
}

impl Part {
    /// Returns the number of operations.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether the part is empty.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Checks the part, and adds the result to the report. The search takes at most `budget` steps in addition to two
    /// for each operation.
    pub fn check(mut self, budget: u64, report: &mut Report) {
        let operations = self.operations.len();
        report.operations += operations;
        report.keys += self.keys.len();
        self.operations.retain(|numbered| is_relevant(&numbered.operation));
        self.operations.sort_by_key(|numbered| (numbered.operation.call, numbered.number));
        Search::new(&self, budget.saturating_add(2 * operations as u64)).run(report);
    }

    /// Describes an operation in a report.
    pub(super) fn name(&self, at: usize) -> String {
        let Numbered { number, operation, .. } = &self.operations[at];
        format!("operation {number} ({operation})")
    }
}

/// Whether an operation can affect the result. One that was not executed cannot, and neither can a read without an
/// answer.
fn is_relevant(operation: &Operation) -> bool {
    match operation.answer {
        Answer::Failed => false,
        Answer::Unknown => !operation.command.ops().all(Op::is_read),
        Answer::Ok(_) | Answer::OkOrFailed => true,
    }
}
