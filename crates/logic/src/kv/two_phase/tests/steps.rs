//! The steps at one shard.

use super::*;
use crate::features::{PROGRESS, TRANSACTIONS};
use crate::kv::Sharding;
use crate::kv::limits::caps;
use crate::kv::tests::{CommandResult, Rig, SHARD, append, bytes, delete, put, put_for, value};

const SHARDS: u32 = 16;

fn rig() -> Rig {
    let mut rig = Rig::new();
    rig.run(Command::use_level(TRANSACTIONS)).expect("the level is known");
    rig
}

fn vote(result: CommandResult) -> Vote {
    match result {
        Ok(OpResult::Vote(vote)) => *vote,
        other => panic!("{other:?} is not a vote"),
    }
}

fn reserve(rig: &mut Rig, number: u64, part: Txn) -> Trial {
    match vote(rig.run(prepare(number, part))) {
        Vote::Prepared { trial, .. } => trial,
        other => panic!("the part is not prepared: {other:?}"),
    }
}

fn guard(key: &str) -> Txn {
    Txn { compare: vec![Compare::version(key, 1)], ..Txn::default() }
}

fn is_reserved(result: CommandResult) -> bool {
    matches!(result, Err(KvError::Reserved { home: HOME, .. }))
}

#[test]
fn a_part_takes_effect_when_it_is_finished_and_only_once() {
    let mut rig = rig();
    let part = Txn { or_else: vec![put("b", "no")], ..batch(vec![append("a", "x")]) };
    let trial = reserve(&mut rig, 5, part.clone());
    assert_eq!((trial.then, rig.get("a"), rig.get("b")), (Ok(vec![OpResult::Version(1)]), None, None));
    rig.restart_from_snapshot(64);
    for _ in 0..2 {
        rig.run(finish(5, Some(true), 3)).expect("it is finished");
        rig.restart_from_snapshot(64);
        assert_eq!(vote(rig.run(prepare(5, part.clone()))), Vote::Over);
    }
    assert_eq!((rig.get("a"), rig.get("b")), (value("x", 1), None));
    assert_eq!(vote(rig.run(prepare(2, part.clone()))), Vote::Over, "it is below the mark");
    assert!(rig.machine.transactions().is_idle());
    reserve(&mut rig, 4, part);
}

#[test]
fn finished_attempts_leave_no_growing_state() {
    let mut rig = rig();
    for number in 1..=100_000 {
        rig.run(finish(number, None, number.saturating_sub(3))).expect("it is finished");
    }
    assert_eq!(rig.machine.transactions().items().count(), 6);
}

#[test]
fn writers_wait_for_all_reservations_and_readers_for_those_that_write() {
    let mut rig = rig();
    let part = Txn { then: vec![put("w", ""), Op::delete_prefix("x/")], ..guard("r") };
    reserve(&mut rig, 1, part);
    let blocks_read = |rig: &Rig, op| rig.machine.blocker_of_read(&op).is_some();
    for (key, is_written, is_taken) in
        [("r", false, true), ("w", true, true), ("x/1", true, true), ("x", false, false)]
    {
        assert_eq!(blocks_read(&rig, Op::Get { key: bytes(key) }), is_written, "{key}");
        assert_eq!(blocks_read(&rig, Op::Txn(Box::new(guard(key)))), is_written, "{key}");
        assert_eq!(is_reserved(rig.txn(guard(key).compare, Vec::new())), is_written, "{key}");
        assert_eq!(is_reserved(rig.op(put(key, ""))), is_taken, "{key}");
    }
    assert!(
        blocks_read(&rig, Op::Range(Range::default())) && blocks_read(&rig, Op::Range(Range::prefix("x/1")))
    );
    assert!(!blocks_read(&rig, Op::Range(Range::prefix("r"))));
    assert!(!blocks_read(&rig, Op::Select(Box::new(Select { at: 1, ..Select::default() }))));
    assert!(is_reserved(rig.op(Op::delete_prefix("r"))));
    assert!(is_reserved(rig.run(prepare(2, guard("w")))));
    reserve(&mut rig, 3, guard("r"));
}

#[test]
fn a_session_does_not_store_that_a_key_was_reserved() {
    let mut rig = rig();
    let stamp = Some(Stamp { session: rig.grant(1000, 4), seq: 1, acked_below: 1 });
    reserve(&mut rig, 1, guard("k"));
    assert!(is_reserved(rig.log(stamp, Command::Do(append("k", "x")))));
    rig.run(finish(1, None, 1)).expect("it is finished");
    assert_eq!(rig.log(stamp, Command::Do(append("k", "x"))), Ok(OpResult::Version(1)));
    reserve(&mut rig, 2, guard("k"));
    assert_eq!(
        rig.log(stamp, Command::Do(append("k", "x"))),
        Ok(OpResult::Version(1)),
        "a retry does not wait"
    );
}

#[test]
fn reserved_keys_and_their_leases_stay_while_others_expire() {
    let mut rig = rig();
    let [held, pinned, free] = [(); 3].map(|()| rig.grant(100, 0));
    let (ttl, under) = (Lifetime::Ttl(100), Lifetime::Lease);
    let keys = [("ttl", ttl), ("free-ttl", ttl), ("lock", under(held)), ("free-lock", under(free))];
    rig.txn(Vec::new(), keys.map(|(key, lifetime)| put_for(key, "", lifetime)).into()).expect("they are put");
    let part =
        Txn { then: vec![Op::Get { key: bytes("ttl") }, put_for("new", "", under(pinned))], ..guard("lock") };
    reserve(&mut rig, 1, part);
    assert!([held, pinned].into_iter().all(|lease| is_reserved(rig.run(Command::Revoke { lease }))));
    rig.advance(200);
    assert_eq!(keys.map(|(key, _)| rig.get(key).is_some()), [true, false, true, false]);
    assert!(rig.machine.next_deadline() > Some(rig.now_ms), "the leader must not try again at once");
    rig.run(finish(1, Some(true), 1)).expect("it is finished");
    assert!(rig.get("new").is_some() && rig.machine.next_deadline() <= Some(rig.now_ms));
    rig.advance(0);
    assert_eq!(rig.machine.stats().keys, 0);
}

#[test]
fn overlapping_transactions_do_not_keep_an_expired_lock() {
    let mut rig = rig();
    let lease = rig.grant(100, 0);
    rig.op(put_for("lock", "", Lifetime::Lease(lease))).expect("it is put");
    reserve(&mut rig, 1, guard("lock"));
    rig.advance(1000);
    assert!(matches!(rig.run(prepare(2, guard("lock"))), Err(KvError::Deferred(_))));
    reserve(&mut rig, 3, guard("other"));
    rig.run(finish(1, None, 1)).expect("it is finished");
    rig.advance(0);
    assert_eq!(reserve(&mut rig, 2, guard("lock")).truths, [false]);
}

#[test]
fn a_part_survives_the_compaction_of_what_it_has_read_and_hides_its_revision() {
    let mut rig = rig();
    rig.op(put("a", "1")).expect("it is put");
    let past = Op::Select(Box::new(Select { at: 2, ..Select::default() }));
    let trial = reserve(&mut rig, 1, batch(vec![past, Op::Incr { key: bytes("a"), by: 1 }]));
    let Some(OpResult::Record(Some(sum))) = trial.then.expect("it succeeds").pop() else { panic!("no sum") };
    assert_eq!((sum.created, sum.modified), (2, 0));
    rig.op(put("b", "")).expect("it is put");
    rig.run(Command::Compact { below: 3 }).expect("it is compacted");
    rig.run(finish(1, Some(true), 1)).expect("it is finished");
    assert_eq!(rig.get("a"), value("2", 2));
}

#[test]
fn a_part_takes_its_space_when_it_is_prepared() {
    let mut rig = rig();
    reserve(
        &mut rig,
        1,
        batch(vec![put("a", &"x".repeat(1000)), Op::Incr { key: bytes("b"), by: i64::MIN }]),
    );
    let prepared = rig.machine.stats().bytes;
    rig.run(finish(1, Some(true), 1)).expect("it is finished");
    assert!((1000..=prepared).contains(&rig.machine.stats().bytes));
}

#[test]
fn a_load_waits_for_a_part_that_may_fill_the_store() {
    let mut rig = rig();
    reserve(&mut rig, 1, batch(vec![put("a", "")]));
    assert!(is_reserved(
        rig.run(Command::Load { attempt: 1, step: Box::new(LoadStep::Begin { backup: 0 }) })
    ));
}

/// Returns the first step of a transaction with a key of this shard, which it also returns, and one of another.
fn begin() -> (Command, String) {
    let keys = || (0..).map(|number: u32| number.to_string());
    let is_here = |key: &String| Sharding::new(SHARDS).shard_of(key.as_bytes()) == SHARD;
    let here = keys().find(is_here).expect("there is one");
    let there = keys().find(|key| !is_here(key)).expect("there is one");
    let txn = batch(vec![append(&here, "x"), append(&there, "x")]);
    (step(Step::Begin { txn, shards: SHARDS, reserve: true, lapse_ms: 0 }), here)
}

fn decide(number: u64, decision: Decision) -> Command {
    step(Step::Decide { number, clock: 0, decision })
}

fn committed() -> OpResult {
    OpResult::Txn { succeeded: true, results: vec![OpResult::Version(1); 2] }
}

#[test]
fn a_retry_joins_its_transaction_and_later_gets_its_reply() {
    let mut rig = rig();
    let (begin, key) = begin();
    let stamp = Some(Stamp { session: rig.grant(1000, 4), seq: 1, acked_below: 1 });
    for retry in [begin.clone(), begin.clone(), step(Step::Defer { reason: String::new() })] {
        rig.log(stamp, retry).expect_err("it is in progress");
        assert!(rig.machine.take_txn_events().any(|event| event == TxnEvent::Joined { age: 1 }));
        rig.restart_from_snapshot(64);
    }
    rig.run(decide(1, Decision::GiveUp("why".to_owned()))).expect("it is decided");
    rig.log(stamp, begin.clone()).expect_err("it begins again");
    for decision in [Decision::Commit(committed()), Decision::GiveUp("late".to_owned())] {
        rig.run(decide(2, decision)).expect("it is decided");
        assert_eq!(rig.log(stamp, begin.clone()), Ok(committed()));
    }
    assert_eq!(rig.get(&key), value("x", 1));
}

#[test]
fn a_transaction_is_aborted_if_its_client_has_moved_on() {
    let mut rig = rig();
    let (begin, key) = begin();
    let session = rig.grant(1000, 4);
    rig.log(Some(Stamp { session, seq: 1, acked_below: 1 }), begin).expect_err("it is in progress");
    rig.log(Some(Stamp { session, seq: 2, acked_below: 2 }), Command::Do(delete("other")))
        .expect("it is free");
    rig.run(decide(1, Decision::Commit(committed()))).expect("it is decided");
    assert_eq!(rig.get(&key), None);
    assert_eq!(rig.machine.transactions().open[&1].branch, Resolution::Abort);
}

#[test]
fn a_home_has_a_limited_number_of_open_transactions() {
    let mut rig = rig();
    let (begin, _) = begin();
    (0..100_000).for_each(|_| drop(rig.run(begin.clone())));
    assert_eq!(rig.run(begin), Err(KvError::Deferred("open transactions of shard 7".to_owned())));
    assert_eq!(rig.machine.transactions().open.len(), caps::OPEN_TXNS);
}

#[test]
fn a_home_that_is_recovered_aborts_the_attempts_that_it_has_lost() {
    let mut home = rig();
    home.run(Command::RaiseRevision { to: 1000 }).expect("it is raised");
    home.run(begin().0).expect_err("it is in progress");
    for number in [9, 1001] {
        home.run(step(Step::Inquire { number, participant: ShardId(2) })).expect("it is applied");
    }
    let open = home.machine.transactions().open.iter();
    let open: Vec<_> = open.map(|(number, open)| (*number, open.request.is_some(), open.branch)).collect();
    assert_eq!(open, [(9, false, Resolution::Abort), (1001, true, Resolution::Abort)]);

    let mut participant = rig();
    reserve(&mut participant, 8, batch(vec![put("a", "")]));
    reserve(&mut participant, 9, batch(vec![put("b", "")]));
    participant.run(finish(9, None, 9)).expect("it is finished");
    assert!(participant.machine.transactions().is_idle() && participant.machine.stats().keys == 0);
}

#[test]
fn results_that_do_not_fit_into_a_frame_fail_their_branch() {
    let mut rig = rig();
    rig.op(put("a", &"x".repeat(1 << 20))).expect("it is put");
    let trial = reserve(&mut rig, 1, batch(vec![Op::Get { key: bytes("a") }; 8]));
    assert!(matches!(trial.then, Err(KvError::Limit { limit, .. }) if limit == "max_txn_reply_bytes"));
}

#[test]
fn an_attempt_whose_decision_may_be_lost_is_not_repeated() {
    for decision in [Decision::Repeat { first: HOME }, Decision::GiveUp("why".to_owned())] {
        let mut rig = rig();
        let stamp = Some(Stamp { session: rig.grant(1000, 4), seq: 1, acked_below: 1 });
        rig.log(stamp, begin().0).expect_err("it is in progress");
        rig.run(Command::RaiseRevision { to: 1000 }).expect("it is raised");
        rig.run(decide(1, decision)).expect("it is decided");
        assert_eq!(rig.log(stamp, begin().0), Err(KvError::Duplicate));
        assert_eq!(rig.machine.transactions().undecided, 0);
    }
}

#[test]
fn decisions_do_not_fill_a_session_beyond_its_limit() {
    let mut rig = rig();
    let session = rig.grant(1000, 64);
    for seq in 1..=40 {
        rig.log(Some(Stamp { session, seq, acked_below: 1 }), begin().0).expect_err("it is in progress");
    }
    let large = OpResult::Record(Some(Record { value: vec![0; 1 << 20].into(), ..Record::default() }));
    let result = OpResult::Txn { succeeded: true, results: vec![large] };
    (1..=40).for_each(|number| drop(rig.run(decide(number, Decision::Commit(result.clone())))));
    assert_eq!(
        rig.machine.transactions().open.values().filter(|open| open.branch != Resolution::Abort).count(),
        16
    );
}

#[test]
fn a_revocation_waits_for_all_keys_of_its_lease_however_many() {
    for count in [2, 1000] {
        let mut rig = rig();
        let lease = rig.grant(1000, 0);
        let puts = (0..count).map(|number| put_for(&format!("k{number:03}"), "", Lifetime::Lease(lease)));
        rig.txn(Vec::new(), puts.collect()).expect("they are put");
        reserve(&mut rig, 1, batch(vec![put("other", "")]));
        reserve(&mut rig, 2, guard(&format!("k{:03}", count - 1)));
        assert_eq!(rig.machine.blocker_of_read(&Op::Lease { lease, keys: Some(Box::default()) }), None);
        assert!(is_reserved(rig.run(Command::Revoke { lease })));
        let Some(TxnEvent::Blocked { claims, .. }) = rig.machine.take_txn_events().next() else {
            panic!("no event")
        };
        assert!(claims.contains(&Claim::of_key(bytes("k000"), true)));
        rig.run(finish(2, None, 0)).expect("it is finished");
        assert_eq!(rig.run(Command::Revoke { lease }), Ok(OpResult::Done));
    }
}

fn prepare_lapsing(number: u64, part: Txn) -> Command {
    step(Step::Prepare {
        attempt: attempt(number),
        part,
        user: String::new(),
        is_first: false,
        lapse_ms: 500,
    })
}

#[test]
fn a_part_that_only_reads_is_released_once_and_never_reserved_again() {
    let mut rig = rig();
    let release = |number| step(Step::Release { id: attempt(number).id });
    assert!(matches!(vote(rig.run(prepare_lapsing(1, guard("k")))), Vote::Prepared { .. }));
    rig.restart_from_snapshot(64);
    assert!(is_reserved(rig.op(put("k", ""))));
    assert_eq!(
        [vote(rig.run(release(1))), vote(rig.run(release(1)))],
        [Vote::Released { revision: 1 }, Vote::Over]
    );
    rig.restart_from_snapshot(64);
    assert_eq!(vote(rig.run(prepare_lapsing(1, guard("k")))), Vote::Over);
    rig.op(put("k", "")).expect("the key is free");

    reserve(&mut rig, 2, guard("k"));
    assert_eq!(vote(rig.run(release(2))), Vote::Over, "the transaction may write in another shard");
    assert!(is_reserved(rig.op(put("k", ""))));
    assert!(matches!(rig.run(prepare_lapsing(3, batch(vec![put("w", "")]))), Err(KvError::Malformed(_))));
}

#[test]
fn a_committed_part_that_fails_is_reported_from_its_level_on() {
    for (level, is_reported) in [(TRANSACTIONS, false), (PROGRESS, true)] {
        let mut rig = rig();
        rig.run(Command::use_level(level)).expect("the level is known");
        reserve(&mut rig, 1, batch(vec![Op::SetValue { key: bytes("missing"), value: bytes("") }]));
        rig.run(finish(1, Some(true), 1)).expect("it is applied");
        assert_eq!(
            rig.machine.take_txn_events().any(|event| matches!(event, TxnEvent::Unappliable { .. })),
            is_reported
        );
    }
}

#[test]
fn a_read_only_store_finishes_what_has_committed_and_aborts_the_rest() {
    let mut rig = rig();
    rig.run(Command::use_level(PROGRESS)).expect("the level is known");
    let lease = rig.grant(100, 0);
    rig.op(put_for("lock", "", Lifetime::Lease(lease))).expect("it is put");
    let (begin, key) = begin();
    rig.run(begin.clone()).expect_err("it is in progress");
    reserve(&mut rig, 9, batch(vec![put("committed", "")]));
    rig.run(Command::SetReadOnly { on: true }).expect("it is applied");
    rig.restart_from_snapshot(64);

    rig.run(decide(1, Decision::Commit(committed()))).expect("it is decided");
    rig.run(finish(9, Some(true), 9)).expect("it is finished");
    rig.advance(10_000);
    assert_eq!([&key, "committed", "lock"].map(|key| rig.get(key).is_some()), [false, true, true]);
    for refused in [begin, Command::Do(put("k", "")), Command::Renew { lease }, Command::Revoke { lease }] {
        assert!(matches!(rig.run(refused), Err(KvError::Deferred(text)) if text.contains("read-only")));
    }
    assert!(matches!(vote(rig.run(prepare_lapsing(10, guard("lock")))), Vote::Prepared { .. }));
    rig.run(finish(10, None, 10)).expect("it is finished");

    rig.run(Command::SetReadOnly { on: false }).expect("it is applied");
    rig.advance(99);
    assert!(rig.get("lock").is_some(), "the lease has its full time again");
    rig.advance(1);
    assert_eq!(rig.get("lock"), None);
}
