//! Histories that are known to be linearizable or not.

use super::*;
use crate::kv::op::{LeaseId, Lifetime, Order, Range, Select};

#[track_caller]
fn good(operations: &[Operation]) {
    assert!(is_linearizable(operations), "{:#?}", check(operations.to_vec(), DEFAULT_BUDGET));
}

/// Asserts that the history is not linearizable, and that the explanation contains `why`.
#[track_caller]
fn bad(operations: &[Operation], why: &str) {
    let report = check(operations.to_vec(), DEFAULT_BUDGET).expect("the operations are supported");
    assert_eq!(report.violations.len(), 1, "{report:#?}");
    assert!(report.violations[0].why.contains(why), "{}", report.violations[0].why);
}

#[test]
fn a_read_sees_what_was_written_before_it() {
    let put = at(2, 3, put("a"), version(1));
    good(&[at(0, 1, get(), absent()), put.clone(), at(4, 5, get(), found("a", 1))]);
    bad(&[put, at(4, 5, get(), absent())], "should return {\"record\":{");
}

#[test]
fn concurrent_operations_may_take_effect_in_any_order() {
    let history = |last: &str| {
        let last = at(11, 12, get(), found(last, 0));
        [at(0, 10, put("a"), version(2)), at(0, 10, put("b"), version(1)), at(1, 9, get(), absent()), last]
    };
    good(&history("a"));
    bad(&history("b"), "operation 4");
}

#[test]
fn operations_with_equal_times_are_concurrent() {
    let history = |call| [at(0, 5, put("a"), version(1)), at(call, 6, get(), absent())];
    good(&history(5));
    bad(&history(6), "operation 2");
}

#[test]
fn reads_do_not_go_back_in_time() {
    let history = |first, second| {
        [at(0, 100, append("a"), done()), at(10, 20, get(), first), at(30, 40, get(), second)]
    };
    good(&history(absent(), found("a", 1)));
    bad(&history(found("a", 1), absent()), "operation 3");
}

/// Answers of Quorate contain revisions, which determine the order. Only the times remain to be checked.
#[test]
fn revisions_determine_the_order() {
    let put = |call, returned, value: &str, revision, version| {
        at(call, returned, put(value), replied(revision, OpResult::Version(version)))
    };
    let get = |call, returned, value: &str, revision, version| {
        at(call, returned, get(), replied(revision, record(value, version)))
    };
    good(&[put(0, 9, "a", 7, 2), put(0, 9, "b", 5, 1), get(3, 9, "b", 6, 1), get(3, 9, "a", 8, 2)]);
    bad(&[put(0, 9, "a", 7, 1), put(0, 9, "b", 5, 2)], "no order explains");
    bad(&[put(0, 9, "a", 7, 1), get(3, 9, "a", 6, 1)], "no order explains");
    let stale = [put(0, 1, "a", 5, 1), put(2, 3, "b", 7, 2), get(4, 5, "a", 6, 1)];
    bad(&stale, "comes before operation 2");
    let created = |created| {
        let seen = Record { value: "a".into(), version: 1, created, modified: 5, ..Record::default() };
        [put(0, 1, "a", 5, 1), at(2, 3, super::get(), replied(6, OpResult::Record(Some(seen))))]
    };
    good(&created(5));
    bad(&created(4), "operation 2");
}

#[test]
fn each_version_is_created_once_and_has_one_value() {
    bad(&[at(0, 9, put("a"), version(1)), at(0, 9, put("b"), version(1))], "operation");
    bad(&[at(0, 9, put("a"), version(1)), at(0, 9, get(), found("b", 1))], "operation");
    bad(&[at(0, 9, put("a"), version(1)), at(0, 9, get(), found("a", 1 << 40))], "operation");
}

#[test]
fn an_unanswered_change_takes_effect_at_most_once_at_any_time() {
    let unknown = |call| at(call, u64::MAX, append("a"), Answer::Unknown);
    let get = |call, value: &str| at(call, call, get(), found(value, 0));
    good(&[unknown(0), get(1_000_000, "a")]);
    good(&[unknown(0)]);
    good(&[unknown(0), get(10, ""), get(20, "a")]);
    bad(&[unknown(0), get(1_000_000, "aa")], "operation 2");
    bad(&[unknown(0), get(10, "a"), get(20, "")], "operation 3");
    bad(&[unknown(50), get(10, "a")], "operation 2");
}

#[test]
fn a_maybe_was_executed_or_rejected_within_the_call() {
    // There is no other operation, so it was executed, although no other client saw it.
    let maybe = at(0, 9, put_if("a", 0), Answer::OkOrFailed);
    good(std::slice::from_ref(&maybe));
    bad(&[maybe.clone(), at(10, 11, get(), absent())], "operation 2");
    let other = |call, returned| at(call, returned, put_if("b", 0), succeeded(true));
    good(&[maybe.clone(), other(0, 9)]);
    // The other operation came later and is the first change, so there was no moment to reject this one.
    bad(&[maybe, other(10, 19)], "operation 2");
    // An operation without an answer may have been lost instead.
    good(&[at(0, u64::MAX, put_if("a", 0), Answer::Unknown), other(10, 19)]);
}

#[test]
fn a_failed_condition_needs_a_moment_with_another_version() {
    let refused = |call, expected| {
        let (one, two) =
            (at(0, 1, put_if("a", 0), succeeded(true)), at(10, 20, put_if("b", 1), succeeded(true)));
        [one, two, at(call, call + 5, put_if("c", expected), succeeded(false))]
    };
    for (call, expected) in [(16, 1), (16, 2), (30, 1)] {
        good(&refused(call, expected));
    }
    bad(&refused(3, 1), "operation");
    bad(&refused(30, 2), "operation");
    // The two answers contradict each other: the second put must be after 16 for one, and before 14 for the other.
    let [one, two, three] = refused(16, 2);
    bad(&[one, two, three, at(12, 14, put_if("c", 1), succeeded(false))], "operation");
}

#[test]
fn a_deleted_key_begins_at_version_one_again() {
    let history = |existed| {
        let delete = Command::Do(Op::Delete { key: "k".into() });
        [
            at(0, 1, put("a"), version(1)),
            at(2, 3, delete, replied(0, OpResult::Deleted(existed))),
            at(4, 5, put("b"), version(1)),
            at(6, 7, get(), found("b", 1)),
        ]
    };
    good(&history(true));
    bad(&history(false), "operation 2");
}

#[test]
fn a_transaction_happens_at_one_moment() {
    let both = Command::Txn(Txn { then: vec![Op::put("x", "1"), Op::put("y", "1")], ..Txn::default() });
    let both = at(0, 50, both, succeeded(true));
    let get =
        |call, key: &'static str, answer| at(call, call, Command::Do(Op::Get { key: key.into() }), answer);
    good(&[both.clone(), get(10, "x", absent()), get(20, "y", found("1", 1))]);
    good(&[both.clone(), get(10, "x", found("1", 1)), get(20, "y", found("1", 1))]);
    bad(&[both, get(10, "x", found("1", 1)), get(20, "y", absent())], "operation 3");
}

#[test]
fn a_part_that_needs_too_many_steps_is_undecided() {
    // Sixteen concurrent appends, and a read that no order of them explains.
    let mut operations: Vec<_> = (0..16).map(|n| at(0, 9, append(&format!("{n};")), done())).collect();
    operations.push(at(10, 11, get(), found("0;", 0)));
    let report = check(operations, 10_000).expect("the operations are supported");
    assert_eq!(report.undecided, [[bytes::Bytes::from_static(b"k")]]);
    assert!(!report.is_linearizable());
}

#[test]
fn invalid_and_unsupported_operations_are_rejected() {
    let lease = Lifetime::Lease(LeaseId { shard: crate::ids::ShardId(1), revision: 1 });
    let leased = Op::Put { key: "k".into(), value: "v".into(), lifetime: lease };
    let newest = Select { order: Order::Modified, ..Range::prefix("k").into() };
    for operation in [
        at(5, 4, get(), absent()),
        at(5, 6, Command::Advance, done()),
        at(5, 6, Command::Do(leased), version(1)),
        at(5, 6, Command::Do(Op::Range(Range::prefix("k"))), done()),
        at(5, 6, Command::Txn(Txn { then: vec![Op::Select(Box::new(newest))], ..Txn::default() }), done()),
    ] {
        assert!(check([operation.clone()], 1).is_err(), "{operation}");
    }
}

/// Keys are checked independently: a violation of one key does not affect the others, and is found among them.
#[test]
fn one_stale_read_among_many_keys_is_found() {
    let mut operations = Vec::new();
    for number in 0..20_000_u64 {
        let (key, round) = (format!("k{}", number % 100), number / 100);
        let (call, returned) = (number * 10, number * 10 + 25);
        let (write, read) = (2 * number + 1, 2 * number + 2);
        let put = Command::Do(Op::put(key.clone(), round.to_string()));
        operations.push(at(call, returned, put, replied(write, OpResult::Version(round + 1))));
        let get = Command::Do(Op::Get { key: key.into() });
        let seen = record(&round.to_string(), round + 1);
        operations.push(at(call + 30, returned + 30, get, replied(read, seen)));
    }
    let good = check(operations.clone(), 0).expect("the operations are supported");
    assert!(good.is_linearizable(), "{good:?}");
    assert_eq!((good.keys, good.operations), (100, 40_000));
    operations[20_201].answer = operations[20_001].answer.clone();
    let bad = check(operations, 0).expect("the operations are supported");
    assert_eq!(bad.violations.len(), 1);
    assert_eq!(bad.violations[0].keys, [bytes::Bytes::from_static(b"k0")]);
    assert!(bad.violations[0].operations.contains(&20_202), "{:?}", bad.violations);
}

/// The example in the documentation is a valid history file.
#[test]
fn the_documented_lines_are_a_linearizable_history() {
    // A link to `docs/verify.md`, so that the package of this crate contains the page.
    let page = include_str!("documented.txt");
    let (_, block) = page.split_once("```json\n").expect("there is an example");
    let (lines, _) = block.split_once("```").expect("it ends");
    let mut operations = Vec::new();
    for line in lines.lines() {
        let operation: Operation =
            serde_json::from_str(line).unwrap_or_else(|problem| panic!("{line}: {problem}"));
        let again = serde_json::to_string(&operation).expect("plain data");
        assert_eq!(serde_json::from_str::<Operation>(&again).expect("it was just serialized"), operation);
        operations.push(operation);
    }
    assert!(operations.len() > 4);
    good(&operations);
}
