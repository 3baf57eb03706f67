//! A linearizability checker for recorded client histories.
//!
//! A history is linearizable (Herlihy and Wing, 1990) if every operation can be assigned a moment between its call
//! and its return, such that executing the operations in the order of these moments gives the recorded answers. The
//! checker uses only calls and answers, so it can check other stores, too.
//!
//! In reading order:
//!
//! * [`operation`]: an operation of a client with its times and answer; a line of a history file (`docs/verify.md`).
//! * [`model`]: the specification of the store.
//! * `store`: the same with leases, sessions and past revisions, for checking the state machine and watches.
//! * [`history`]: collects operations, and splits them into independent parts.
//! * `access`, `order`: what an answer shows about its keys, and what follows for the order of the operations.
//! * `search`: searches for an order that explains all answers. `guess`: conditions on revisions that no answer shows.
//! * [`report`]: the result of a check.
//!
//! Properties:
//! 1. "Linearizable" and "not linearizable" are proofs. If the budget does not suffice for a proof, the result is
//!    [undecided](Report::undecided), which must count as a failure.
//! 2. A history is linearizable if and only if each of its parts is (locality; Herlihy and Wing, theorem 1). A part
//!    is a key, or several keys that are connected by transactions.
//! 3. An operation whose answer was lost may have taken effect at any time after its call, or never.
//! 4. An operation precedes another one only if it returned *before* the other was called; operations with equal
//!    times are concurrent.
//!
//! Transactions are operations like any other, also over several shards. For them, "linearizable" is also called
//! "strictly serializable".
//!
//! Not supported: leases, keys that expire, and ranges outside transactions. All times of a history must come from the
//! same clock.

mod access;
mod guess;
pub mod history;
pub mod model;
pub mod operation;
mod order;
pub mod report;
mod search;
#[doc(hidden)]
pub mod store;

pub use history::{History, Part};
pub use model::Model;
pub use operation::{Answer, Operation};
pub use report::{Report, Violation};

#[cfg(test)]
mod tests;

/// The default limit of search steps per part. A part that needs more can rarely be decided at all.
pub const DEFAULT_BUDGET: u64 = 1_000_000;

/// Checks a history. The operations are numbered from 1 in the given order.
///
/// `budget` is the maximum number of search steps per part; see [`DEFAULT_BUDGET`].
///
/// # Errors
/// An explanation, if an operation is invalid or not supported.
///
/// ```
/// use quorate_logic::verify::{self, Operation};
///
/// let get = |call: u64, found: &str| {
///     let answer = format!(r#"{{"ok": {{"result": {{"record": {found}}}}}}}"#);
///     let call = format!(r#""call": {call}, "return": {call}, "command": {{"do": {{"get": {{"key": "k"}}}}}}"#);
///     serde_json::from_str::<Operation>(&format!(r#"{{{call}, "answer": {answer}}}"#)).unwrap()
/// };
/// let history = [get(1, "null"), get(2, r#"{"key": "k", "value": "v"}"#)];
/// let report = verify::check(history, verify::DEFAULT_BUDGET).unwrap();
/// assert_eq!(report.violations.len(), 1, "no operation has put the value");
/// ```
pub fn check(operations: impl IntoIterator<Item = Operation>, budget: u64) -> Result<Report, String> {
    check_in(History::default(), operations, budget)
}

/// Like [`check`], for a cluster with this many data shards; see [`History::with_shards`].
///
/// # Errors
/// An explanation, if an operation is invalid or not supported.
pub fn check_with_shards(
    operations: impl IntoIterator<Item = Operation>,
    shards: u32,
    budget: u64,
) -> Result<Report, String> {
    check_in(History::with_shards(shards), operations, budget)
}

fn check_in(
    mut history: History,
    operations: impl IntoIterator<Item = Operation>,
    budget: u64,
) -> Result<Report, String> {
    for (number, operation) in (1..).zip(operations) {
        history.add(number, operation).map_err(|problem| format!("operation {number}: {problem}"))?;
    }
    let mut report = Report::default();
    for part in history.into_parts() {
        part.check(budget, &mut report);
    }
    Ok(report)
}
