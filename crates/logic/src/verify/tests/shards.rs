//! Histories of transactions over several shards, each of which has its own revisions.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::kv::Sharding;
use crate::kv::op::{Range, Target};

const SHARDS: u32 = 16;

fn txn(compare: Vec<Compare>, then: Vec<Op>) -> Command {
    Command::Txn(Txn { compare, then, or_else: Vec::new() })
}

fn executed(revision: Revision, results: Vec<OpResult>) -> Answer {
    replied(revision, OpResult::Txn { succeeded: true, results })
}

/// Returns the number of violations without the number of shards, and with it.
#[track_caller]
fn violations(operations: &[Operation], shards: u32, budget: u64) -> [usize; 2] {
    let reports =
        [check(operations.to_vec(), budget), check_with_shards(operations.to_vec(), shards, budget)];
    reports.map(|report| {
        let report = report.expect("the operations are supported");
        assert_eq!(report.undecided.len(), 0);
        report.violations.len()
    })
}

#[test]
fn revisions_are_compared_only_within_a_shard() {
    let both = at(0, 1, txn(vec![], vec![Op::put("a", "1"), Op::put("b", "1")]), executed(50, vec![]));
    let put = |key: &str, revision| {
        [both.clone(), at(2, 3, Command::Do(Op::put(key, "2")), replied(revision, OpResult::Version(2)))]
    };
    assert_eq!(violations(&put("b", 7), SHARDS, 100), [0, 0]);
    assert_eq!(violations(&put("b", 7), 1, 100), [0, 1]);
    assert_eq!(violations(&put("a", 7), SHARDS, 100), [1, 1]);
}

#[test]
fn a_condition_on_a_revision_of_another_shard_can_have_either_result() {
    let both = at(0, 1, txn(vec![], vec![Op::put("a", "1"), Op::put("b", "1")]), executed(50, vec![]));
    let history = |key: &str, revision, answer| {
        let guarded = txn(vec![Compare::new(key, Target::Modified(revision))], vec![Op::put("c", "1")]);
        let read = at(4, 5, Command::Do(Op::Get { key: "c".into() }), found("1", 1));
        [both.clone(), at(2, 3, guarded, answer), read]
    };
    for answer in [succeeded(true), Answer::Unknown] {
        assert_eq!(violations(&history("b", 7, answer.clone()), SHARDS, 100), [0, 0]);
        assert_eq!(violations(&history("b", 0, answer.clone()), SHARDS, 100), [1, 1], "the key exists");
        assert_eq!(violations(&history("a", 7, answer), SHARDS, 100), [1, 1], "its revision is 50");
    }
}

#[test]
fn a_range_has_all_keys_up_to_its_next() {
    let both = at(0, 1, txn(vec![], vec![Op::put("k1", "v"), Op::put("k2", "v")]), succeeded(true));
    let list = |keys: &[&'static str], next: &'static str| {
        let record =
            |key: &&'static str| Record { key: (*key).into(), value: "v".into(), ..Record::default() };
        let result = OpResult::Records { records: keys.iter().map(record).collect(), next: next.into() };
        let list = at(2, 3, txn(vec![], vec![Op::Range(Range::prefix("k"))]), executed(0, vec![result]));
        violations(&[both.clone(), list], SHARDS, 100)
    };
    assert_eq!([list(&["k1", "k2"], ""), list(&["k1"], "k2")], [[0, 0]; 2]);
    assert_eq!([list(&["k1"], ""), list(&["k1"], "k3"), list(&["k1", "k3"], "")], [[1, 1]; 3]);
}

/// Returns the history of about 64 clients that transfer between 100 accounts, and sometimes list them all.
fn transfers(count: u64) -> Vec<Operation> {
    let (mut random, sharding) = (fastrand::Rng::with_seed(1), Sharding::new(SHARDS));
    let (mut model, mut revisions) = (Model::default(), BTreeMap::new());
    let mut operation = |number: u64| {
        let [from, to] = [(); 2].map(|()| Bytes::from(format!("account{}", random.u8(0..100))));
        let version = model.records.get(&from).map_or(0, |record| record.version);
        let transfer = vec![Op::Incr { key: from.clone(), by: -1 }, Op::Incr { key: to, by: 1 }];
        let command = match number % 100 {
            99 => txn(vec![], vec![Op::Range(Range::prefix("account"))]),
            0..30 => Command::Do(Op::Get { key: from }),
            30..60 => txn(vec![Compare::version(from, version + random.u64(0..2))], transfer),
            _ => txn(vec![], transfer),
        };
        let home = sharding.shard_of(command.ops().next().expect("it has an operation").key());
        let (call, returned) = (64 + number - random.u64(0..64), 64 + number + random.u64(0..64));
        let is_lost = random.u8(0..100) == 0;
        if is_lost && random.bool() {
            return at(call, returned, command, Answer::Unknown);
        }
        let result = model.execute(&command).expect("all values are numbers").result;
        for shard in model.written.iter().map(|key| sharding.shard_of(key)) {
            *revisions.entry(shard).or_insert(1) += 1;
        }
        let answer =
            if is_lost { Answer::Unknown } else { replied(*revisions.entry(home).or_insert(1), result) };
        at(call, returned, command, answer)
    };
    (0..count).map(&mut operation).collect()
}

#[test]
fn many_concurrent_transfers_need_few_steps() {
    const COUNT: u64 = 5_000;
    let mut operations = transfers(COUNT);
    assert_eq!(violations(&operations, SHARDS, 4 * COUNT), [0, 0]);
    // The last listing has half of a transfer.
    let listing = operations.iter_mut().rev().find_map(|operation| match &mut operation.answer {
        Answer::Ok(Reply { result: OpResult::Txn { results, .. }, .. }) => match results.first_mut() {
            Some(OpResult::Records { records, .. }) => Some(records),
            _ => None,
        },
        _ => None,
    });
    listing.expect("there are listings")[0].value = "1000".into();
    assert_eq!(violations(&operations, SHARDS, 20 * COUNT), [1, 1]);
}
