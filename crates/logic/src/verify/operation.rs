//! Operations of a history: what a client requested, when, and the answer. As JSON, an operation is a line of a
//! history file (`docs/verify.md`).

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::clerk_error::ClerkError;
use crate::kv::op::{
    Command, Lifetime, Op, OpResult, Order, Record, Reply, Revision, Revisions, Select, Target, Txn,
};

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// The client, for reports only. A client may have several concurrent operations.
    #[serde(default)]
    pub client: u64,
    /// The time of the call. All clients must use the same clock; the unit does not matter.
    pub call: u64,
    /// The time of the answer, not before the call. Ignored for [`Answer::Unknown`] and [`Answer::Failed`].
    #[serde(rename = "return", default = "never", skip_serializing_if = "is_never")]
    pub returned: u64,
    /// The command.
    pub command: Command,
    /// The answer.
    pub answer: Answer,
}

fn never() -> u64 {
    u64::MAX
}

fn is_never(moment: &u64) -> bool {
    *moment == never()
}

/// The answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The command was executed. Versions and revisions of 0 and the result `done` mean that the client did not learn
    /// more.
    Ok(Reply),
    /// The command was executed or rejected between the call and the return, and has no effect later. The `ErrMaybe`
    /// of the MIT labs.
    #[serde(rename = "maybe")]
    OkOrFailed,
    /// There was no answer. The command was executed at any time after the call, even after the client gave up, or
    /// never. [`ClerkError::Maybe`] means this, too.
    Unknown,
    /// The command was definitely not executed.
    Failed,
}

impl Answer {
    /// Converts a result of the client library.
    pub fn of(result: &Result<Reply, ClerkError>) -> Answer {
        match result {
            Ok(reply) => Answer::Ok(reply.clone()),
            Err(error) if error.is_maybe() => Answer::Unknown,
            Err(_) => Answer::Failed,
        }
    }
}

impl Operation {
    /// Returns the keys that the operation reads or changes, possibly with duplicates. A range is represented by its
    /// start. The first key is the one that determines the shard.
    ///
    /// # Errors
    /// An explanation, if the operation is invalid or not supported.
    pub(super) fn keys(&self) -> Result<Vec<&Bytes>, String> {
        if self.returned < self.call && !matches!(self.answer, Answer::Unknown | Answer::Failed) {
            return Err(format!("the return time {} is before the call time {}", self.returned, self.call));
        }
        if !matches!(self.command, Command::Do(_) | Command::Txn(_)) {
            return Err("leases and `advance` are not supported".into());
        }
        if self.command.conditions().any(|compare| matches!(compare.target, Target::Changed(_))) {
            return Err("conditions on the last change are not supported".into());
        }
        let mut keys: Vec<&Bytes> = self.command.conditions().map(|compare| &compare.key).collect();
        for op in self.command.ops() {
            let spans_keys = op.bounds().is_some_and(|(start, end)| end.strip_suffix(b"\0") != Some(start));
            match op {
                Op::Changes(_) | Op::Audit(_) | Op::Lease { .. } | Op::Leases { .. } | Op::LoadStatus => {
                    return Err("reads of changes and of leases are not supported".into());
                }
                Op::Select(select) if select.at != 0 => {
                    return Err("reads of the past are not supported in transactions".into());
                }
                _ if op.lifetime().is_some_and(|lifetime| lifetime != Lifetime::Forever) => {
                    return Err("keys that expire are not supported".into());
                }
                // It concerns the keys of one shard, which the history does not name.
                _ if spans_keys && self.command.txn().is_none() => {
                    return Err("operations that span several keys are supported only in transactions".into());
                }
                Op::Select(select) if spans_keys && uses_revisions(select) => {
                    return Err("selections of several keys by their revisions are not supported".into());
                }
                op => keys.push(op.key()),
            }
        }
        Ok(keys)
    }

    /// Returns the start and the end of each range in the conditions and operations.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let compared = self.command.conditions().map(|compare| (&compare.key, &compare.range_end));
        compared.filter(|(_, end)| !end.is_empty()).chain(self.command.ops().filter_map(Op::bounds))
    }

    /// Returns the revision in the answer, if known.
    pub(super) fn revision(&self) -> Option<Revision> {
        match &self.answer {
            Answer::Ok(Reply { revision, .. }) if *revision > 0 => Some(*revision),
            _ => None,
        }
    }

    /// Turns a read of the past into a read that may have happened at any time before its answer, and that saw the
    /// revision that it asked for. Returns whether it is such a read.
    pub(super) fn move_to_its_revision(&mut self) -> bool {
        let Command::Do(Op::Select(select)) = &mut self.command else { return false };
        let at = std::mem::take(&mut select.at);
        if let (1.., Answer::Ok(reply)) = (at, &mut self.answer) {
            self.call = 0;
            reply.revision = at;
        }
        at > 0
    }

    /// Whether the answer shows that the operation changed nothing.
    pub(super) fn is_observation(&self) -> bool {
        let Answer::Ok(Reply { result, .. }) = &self.answer else { return false };
        match &self.command {
            Command::Do(op) => changed_nothing(op, result),
            Command::Txn(txn) => txn_changed_nothing(txn, result),
            _ => false,
        }
    }
}

fn uses_revisions(Select { order, created, modified, .. }: &Select) -> bool {
    matches!(order, Order::Created | Order::Modified) || [*created, *modified] != [Revisions::default(); 2]
}

fn changed_nothing(op: &Op, result: &OpResult) -> bool {
    match op {
        Op::Txn(txn) => txn_changed_nothing(txn, result),
        _ => op.is_read() || matches!(result, OpResult::Deleted(false) | OpResult::DeletedRange(0)),
    }
}

fn txn_changed_nothing(txn: &Txn, result: &OpResult) -> bool {
    let OpResult::Txn { succeeded, results } = result else { return false };
    let ops = if *succeeded { &txn.then } else { &txn.or_else };
    // The results of the operations may be missing.
    let observed =
        results.len() == ops.len() && ops.iter().zip(results).all(|(op, result)| changed_nothing(op, result));
    observed || ops.iter().all(Op::is_read)
}

/// Whether an answer is consistent with the expected one; the answer may contain less information.
pub(super) fn is_consistent(actual: &OpResult, expected_result: &OpResult) -> bool {
    let equal_if_known = |actual: u64, expected: u64| actual == 0 || expected == 0 || actual == expected;
    let record = |actual: &Record, expected: &Record| {
        actual.value == expected.value
            && equal_if_known(actual.version, expected.version)
            && equal_if_known(actual.created, expected.created)
            && equal_if_known(actual.modified, expected.modified)
    };
    let begins = |actual: &[Record], expected: &[Record]| {
        let has_key =
            |actual: &Record, expected: &Record| actual.key.is_empty() || actual.key == expected.key;
        actual.len() <= expected.len()
            && actual.iter().zip(expected).all(|(one, other)| has_key(one, other) && record(one, other))
    };
    let all = |actual: &[OpResult], expected: &[OpResult]| {
        actual.len() == expected.len()
            && actual.iter().zip(expected).all(|(actual, expected)| is_consistent(actual, expected))
    };
    match (actual, expected_result) {
        (OpResult::Done, _) => true,
        (OpResult::Version(actual), OpResult::Version(expected)) => equal_if_known(*actual, *expected),
        // A store without versions may not distinguish absent keys from empty values.
        (OpResult::Record(Some(actual)), OpResult::Record(None)) => {
            actual.value.is_empty() && actual.version == 0
        }
        (OpResult::Record(Some(actual)), OpResult::Record(Some(expected))) => record(actual, expected),
        (OpResult::Selected { count: actual, .. }, OpResult::Selected { count: expected, .. })
            if actual != expected =>
        {
            false
        }
        // A range may end early, if it says so.
        (
            OpResult::Records { records: actual, next },
            OpResult::Records { records: expected, next: last },
        ) => {
            let omitted = expected.get(actual.len()).map_or(last, |record| &record.key);
            begins(actual, expected) && (omitted.is_empty() || (!next.is_empty() && next <= omitted))
        }
        (
            OpResult::Selected { records: actual, more, .. },
            OpResult::Selected { records: expected, more: is_cut, .. },
        ) => begins(actual, expected) && (*more || (actual.len() == expected.len() && !is_cut)),
        // The model has no shards.
        (OpResult::Moment(_), OpResult::Moment(_)) => true,
        (
            OpResult::Txn { succeeded: actual, results },
            OpResult::Txn { succeeded: expected, results: expected_results },
        ) => actual == expected && (results.is_empty() || all(results, expected_results)),
        (actual, expected) => actual == expected,
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by client {}, called at {}, ", json(&self.command), self.client, self.call)?;
        match &self.answer {
            Answer::Ok(reply) => write!(f, "answered at {} with {}", self.returned, json(&reply.result)),
            Answer::OkOrFailed => write!(f, "answered at {} with \"maybe\"", self.returned),
            Answer::Unknown => f.write_str("never answered"),
            Answer::Failed => f.write_str("failed"),
        }
    }
}

/// Formats a value as JSON, truncated to a readable length.
pub(super) fn json(value: &impl Serialize) -> String {
    const LONGEST: usize = 200;
    let mut text = serde_json::to_string(value).expect("plain data can be written");
    if let Some((end, _)) = text.char_indices().nth(LONGEST) {
        text.truncate(end);
        text += "...";
    }
    text
}
