//! Tests of single rules, and of random schedules against one store with all keys.

mod index;
mod queue;
pub(super) mod random;
mod steps;

use super::*;
use crate::ids::ShardId;
use crate::kv::op::*;

const HOME: ShardId = ShardId(1);

fn attempt(number: u64) -> Attempt {
    Attempt { age: number, id: TxnId { home: HOME, number } }
}

fn batch(then: Vec<Op>) -> Txn {
    Txn { then, ..Txn::default() }
}

fn step(step: Step) -> Command {
    Command::Step(Box::new(step))
}

fn prepare(number: u64, part: Txn) -> Command {
    step(Step::Prepare { attempt: attempt(number), part, user: String::new(), is_first: false, lapse_ms: 0 })
}

fn finish(number: u64, branch: Option<bool>, over_below: u64) -> Command {
    step(Step::Finish { id: attempt(number).id, branch: branch.into(), over_below, label: None })
}
