//! Collects operations, and splits them into independent parts.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::model::is_between;
use super::operation::{Answer, Operation};
use super::report::Report;
use super::search::{Found, Search};
use crate::kv::Sharding;
use crate::kv::op::Op;
use crate::kv::slot::slot_of;

/// A history of operations.
#[derive(Default)]
pub struct History {
    keys: BTreeMap<Bytes, usize>,
    /// A disjoint-set forest: for each key its parent, another key of the same part. Each root represents a part.
    parent: Vec<usize>,
    operations: Vec<Numbered>,
    sharding: Option<Sharding>,
}

/// An operation and its number.
pub(super) struct Numbered {
    pub(super) number: u64,
    pub(super) operation: Operation,
    /// The first key: its number in a history, and its position in a part. All keys of an operation belong to the same
    /// part.
    pub(super) key: usize,
    /// Whether it was a read of the past, before it was moved to its revision.
    pub(super) reads_past: bool,
}

impl History {
    /// Creates the history of a cluster with this many data shards. Its revisions are then compared between all keys
    /// of a shard, instead of only between those of a slot.
    pub fn with_shards(shards: u32) -> History {
        History { sharding: Some(Sharding::new(shards)), ..History::default() }
    }

    /// Adds an operation, in any order. `number` identifies it in reports, for example by its line in a file.
    ///
    /// # Errors
    /// An explanation, if the operation is invalid or not supported.
    pub fn add(&mut self, number: u64, mut operation: Operation) -> Result<(), String> {
        let reads_past = operation.move_to_its_revision();
        let keys: Vec<usize> = operation.keys()?.into_iter().map(|key| self.key(key.clone())).collect();
        // An empty transaction has no effect on the result.
        let Some(&key) = keys.first() else { return Ok(()) };
        keys.iter().for_each(|other| self.join(key, *other));
        self.operations.push(Numbered { number, operation, key, reads_past });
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
        let one = self.root(one);
        let other = self.root(other);
        self.parent[other] = one;
    }

    /// Splits the history into parts that can be checked independently.
    pub fn into_parts(mut self) -> Vec<Part> {
        let keys = std::mem::take(&mut self.keys);
        let operations = std::mem::take(&mut self.operations);
        for numbered in &operations {
            for (start, end) in numbered.operation.ranges() {
                let covered =
                    keys.range::<Bytes, _>(start..).take_while(|(key, _)| is_between(key, start, end));
                covered.for_each(|(_, key)| self.join(numbered.key, *key));
            }
        }
        let roots: Vec<usize> = (0..self.parent.len()).map(|key| self.root(key)).collect();
        let mut positions = vec![0; roots.len()];
        let mut parts: BTreeMap<usize, Part> = BTreeMap::new();
        for (key, number) in keys {
            let part = parts.entry(roots[number]).or_default();
            part.sharding = self.sharding;
            positions[number] = part.keys.len();
            part.keys.push(key);
        }
        for numbered in operations {
            let part = parts.get_mut(&roots[numbered.key]).expect("every key has its part");
            part.operations.push(Numbered { key: positions[numbered.key], ..numbered });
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
    sharding: Option<Sharding>,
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
    /// for each operation. If the number of shards is not known, there may be two searches.
    pub fn check(mut self, budget: u64, report: &mut Report) {
        let operations = self.operations.len();
        report.operations += operations;
        report.keys += self.keys.len();
        self.operations.retain(|numbered| is_relevant(&numbered.operation));
        self.operations.sort_by_key(|numbered| (numbered.operation.call, numbered.number));
        match self.search(budget.saturating_add(2 * operations as u64)) {
            Found::Order => {}
            Found::Violation(violation, _) => report.violations.push(violation),
            Found::Nothing => report.undecided.push(self.keys),
        }
    }

    fn search(&self, budget: u64) -> Found {
        // One shard is the first guess, because its revisions leave the least to search.
        let sharding = self.sharding.unwrap_or(Sharding::new(1));
        let shards = self.keys.iter().map(|key| sharding.shard_of(key).0).collect();
        let found = Search::new(self, shards, budget).run();
        if self.sharding.is_some() || matches!(found, Found::Order) {
            return found;
        }
        let slots: Vec<u32> = self.keys.iter().map(|key| slot_of(key).into()).collect();
        if slots.iter().all(|slot| *slot == slots[0]) {
            return found;
        }
        let has_revisions = self.operations.iter().any(|numbered| numbered.operation.revision().is_some());
        if !has_revisions && matches!(found, Found::Violation(..)) {
            return found;
        }
        match (found, Search::new(self, slots, budget).run()) {
            (Found::Violation(first, left), Found::Violation(_, other)) if left <= other => {
                Found::Violation(first, left)
            }
            (_, found) => found,
        }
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
