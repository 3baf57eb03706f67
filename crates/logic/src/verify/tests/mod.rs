//! Tests of the checker: known good and bad histories, and random ones compared with a brute-force search.

mod known;
mod random;
mod shards;

use super::*;
use crate::kv::op::{Command, Compare, Op, OpResult, Record, Reply, Revision, Txn, Version};

/// Creates an operation.
fn at(call: u64, returned: u64, command: Command, answer: Answer) -> Operation {
    Operation { client: 1, call, returned, command, answer }
}

fn put(value: &str) -> Command {
    Command::Do(Op::put("k", value.to_owned()))
}

fn append(value: &str) -> Command {
    Command::Do(Op::Append { key: "k".into(), value: value.to_owned().into() })
}

/// Creates a put that requires this version of the key.
fn put_if(value: &str, version: Version) -> Command {
    let (compare, then) = (vec![Compare::version("k", version)], vec![Op::put("k", value.to_owned())]);
    Command::Txn(Txn { compare, then, or_else: Vec::new() })
}

fn get() -> Command {
    Command::Do(Op::Get { key: "k".into() })
}

fn replied(revision: Revision, result: OpResult) -> Answer {
    Answer::Ok(Reply { revision, result })
}

fn version(version: Version) -> Answer {
    replied(0, OpResult::Version(version))
}

/// Creates a record. Version 0 means that the version is unknown.
fn record(value: &str, version: Version) -> OpResult {
    OpResult::Record(Some(Record { value: value.to_owned().into(), version, ..Record::default() }))
}

fn found(value: &str, version: Version) -> Answer {
    replied(0, record(value, version))
}

fn absent() -> Answer {
    replied(0, OpResult::Record(None))
}

/// The command was executed, with no further information.
fn done() -> Answer {
    replied(0, OpResult::Done)
}

fn succeeded(succeeded: bool) -> Answer {
    replied(0, OpResult::Txn { succeeded, results: Vec::new() })
}

/// Checks a whole history.
fn is_linearizable(operations: &[Operation]) -> bool {
    let report = check(operations.to_vec(), DEFAULT_BUDGET).expect("the operations are supported");
    assert!(report.undecided.is_empty(), "undecided: {operations:#?}");
    report.is_linearizable()
}
