//! The result of a check.

use bytes::Bytes;

/// A proof that a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The affected keys: one, or several that are connected by transactions.
    pub keys: Vec<Bytes>,
    /// The numbers of the operations that contradict each other or cannot be explained.
    pub operations: Vec<u64>,
    /// The explanation.
    pub why: String,
}

/// The result for a whole history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of checked operations.
    pub operations: usize,
    /// The number of distinct keys.
    pub keys: usize,
    /// The violations, one for each part that is not linearizable.
    pub violations: Vec<Violation>,
    /// The keys of each part for which the budget was exhausted before a result was found. This must count as a
    /// failure.
    pub undecided: Vec<Vec<Bytes>>,
}

impl Report {
    /// Whether the history was proved to be linearizable.
    pub fn is_linearizable(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}
