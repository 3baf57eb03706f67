//! Loads: what a restore or an import does to a store.

use super::*;
use crate::kv::{StoreMode, Succession, Successor};

fn step(attempt: u64, step: LoadStep) -> Command {
    Command::Load { attempt, step: Box::new(step) }
}

fn begin(attempt: u64) -> Command {
    step(attempt, LoadStep::Begin { backup: 77 })
}

fn write(attempt: u64, number: u64, leases: &[LeaseId], records: &[Record]) -> Command {
    let leases = leases.iter().map(|lease| LoadedLease::new(*lease, 500, None)).collect();
    step(attempt, LoadStep::Write { number, leases, records: records.to_vec() })
}

fn open(attempt: u64, after: Revision) -> Command {
    step(attempt, LoadStep::Open { after })
}

fn record(key: &str, modified: Revision, lifetime: Lifetime) -> Record {
    Record { key: bytes(key), value: bytes("loaded"), version: 3, created: 5, modified, lifetime }
}

const DONE: CommandResult = Ok(OpResult::Done);

#[test]
fn a_closed_store_serves_only_the_cluster_and_nothing_expires() {
    let mut rig = Rig::new();
    // The loaded lease takes the ID of this session.
    let lease = rig.grant(100, 4);
    let (leased, brief) =
        (record("leased", 40, Lifetime::Lease(lease)), record("brief", 9, Lifetime::Ttl(10)));
    assert_eq!(rig.run(begin(1)), DONE);
    assert_eq!(rig.run(write(1, 1, &[], &[leased.clone(), brief])), DONE);
    rig.now_ms += 10_000;
    rig.restart_from_snapshot(100);
    assert_eq!(rig.machine.next_deadline(), None);
    for command in [Command::Advance, Command::Do(put("a", "1")), Command::Revoke { lease }] {
        assert_eq!(rig.run(command), Err(KvError::Loading));
    }
    for read in
        [Op::Get { key: bytes("leased") }, Op::Range(Range { start: bytes("_quorate/"), ..Range::default() })]
    {
        assert_eq!(rig.machine.read(&read), Err(KvError::Loading));
    }
    assert_eq!(rig.op(put("_quorate/map", "1")), version(1));
    assert!(rig.machine.read(&Op::Range(Range::prefix("_quorate/"))).is_ok());

    assert_eq!(rig.run(write(1, 2, &[lease], &[])), DONE);
    rig.now_ms += 10_000;
    assert_eq!(rig.run(open(1, 50)), DONE);
    rig.restart_from_snapshot(100);
    assert_eq!(rig.machine.stats().revision, 51);
    rig.advance(499);
    assert_eq!((rig.record("leased"), rig.record("brief")), (Some(leased), None));
    rig.advance(1);
    assert_eq!(rig.record("leased"), None);
    let changes = |after| all_changes(&rig.machine, Changes { after, ..Changes::default() });
    assert_eq!(changes(50).expect("the history begins here").len(), 2);
    assert_eq!(changes(49), Err(KvError::Compacted { asked: 50, oldest: 51 }));
}

#[test]
fn duplicates_change_nothing_and_a_new_attempt_starts_again() {
    let mut rig = Rig::new();
    let [old, new, other] =
        [("a", 10), ("a", 11), ("b", 12)].map(|(key, at)| record(key, at, Lifetime::Forever));
    let steps =
        [begin(2), write(2, 1, &[], &[old]), write(2, 2, &[], std::slice::from_ref(&new)), open(2, 20)];
    assert_eq!((rig.run(begin(1)), rig.run(write(1, 1, &[], &[other]))), (DONE, DONE));
    for last in 0..steps.len() {
        steps[..=last].iter().rev().for_each(|step| assert_eq!(rig.run(step.clone()), DONE));
        assert_eq!(rig.run(open(1, 99)), Err(KvError::LoadReplaced));
    }
    assert_eq!((rig.record("a"), rig.record("b"), rig.machine.stats().revision), (Some(new), None, 21));
    assert_eq!(rig.run(begin(3)), Err(KvError::NotEmpty { key: bytes("a") }));
}

#[test]
fn invalid_steps_are_refused_as_a_whole() {
    let mut rig = Rig::new();
    let good = record("good", 10, Lifetime::Forever);
    assert_eq!(rig.run(begin(1)), DONE);
    for bad in [
        begin(0),
        write(1, 2, &[], std::slice::from_ref(&good)),
        write(1, 1, &[LeaseId { shard: ShardId(8), revision: 1 }], std::slice::from_ref(&good)),
        write(1, 1, &[], &[good.clone(), record("_quorate/map", 10, Lifetime::Forever)]),
        write(1, 1, &[], &[good.clone(), record("a", u64::MAX, Lifetime::Forever)]),
        write(1, 1, &[], &[good.clone(), record("a", 4, Lifetime::Forever)]),
    ] {
        assert!(matches!(rig.run(bad.clone()), Err(KvError::Malformed(_))), "{bad:?}");
        assert_eq!(rig.machine.stats().keys, 0);
    }
    let orphan = record("a", 10, Lifetime::Lease(LeaseId { shard: SHARD, revision: 9 }));
    assert_eq!(rig.run(write(1, 1, &[], &[orphan])), DONE);
    assert_eq!(rig.run(open(1, 10)), Err(KvError::LeaseExpired));
}

#[test]
fn only_a_new_store_starts_closed() {
    let start = || Command::UseLevel { level: crate::features::STORE_LEVELS, closed: true };
    let mut rig = Rig::new();
    rig.op(put("_quorate/map", "1")).unwrap();
    assert_eq!(rig.run(start()), DONE);
    rig.restart_from_snapshot(100);
    assert_eq!(rig.op(put("a", "1")), Err(KvError::Loading));
    // A new leader may propose the start again at any time.
    let loaded = write(1, 1, &[], &[record("a", 9, Lifetime::Forever)]);
    for command in [begin(1), loaded, start(), open(1, 0)] {
        assert_eq!(rig.run(command), DONE);
    }
    assert_eq!(rig.op(delete("a")), Ok(OpResult::Deleted(true)));
    assert_eq!(rig.run(start()), DONE);
    assert!(!rig.machine.stats().is_closed);

    let mut upgraded = Rig::new();
    upgraded.op(put("a", "1")).unwrap();
    assert_eq!(upgraded.run(start()), DONE);
    assert_eq!(upgraded.get("a"), value("1", 1));
}

fn hand_over(step: Succession) -> Command {
    Command::Succession(Box::new(step))
}

fn is_refused(result: CommandResult) -> bool {
    matches!(result, Err(KvError::Succession(_)))
}

#[test]
fn a_replaced_store_serves_no_keys_until_it_is_reclaimed() {
    let mut rig = Rig::new();
    assert_eq!(rig.run(Command::use_level(crate::features::SUCCESSORS)), DONE);
    rig.op(put("a", "1")).expect("it is put");
    let successor =
        Successor { addresses: vec!["new:1".to_owned()], copy: 77, options: 0, attempt: 5, revision: 9 };
    let replace = || hand_over(Succession::Replace(successor.clone()));
    assert!(is_refused(rig.run(replace())), "the copy may lack writes");
    assert_eq!(rig.run(Command::SetReadOnly { on: true }), DONE);
    assert_eq!(rig.run(replace()), DONE);
    rig.restart_from_snapshot(100);

    let get = || Op::Get { key: bytes("a") };
    assert_eq!(rig.machine.read(&get()), Err(successor.refusal()));
    for command in [Command::Do(get()), Command::Do(put("a", "2")), Command::SetReadOnly { on: false }] {
        assert_eq!(rig.run(command), Err(successor.refusal()));
    }
    assert_eq!(rig.op(put("_quorate/map", "1")), version(1));
    assert!(is_refused(rig.run(hand_over(Succession::Reclaim { attempt: 4 }))));
    assert_eq!(rig.run(hand_over(Succession::Reclaim { attempt: 5 })), DONE);
    assert_eq!((rig.machine.mode(), rig.get("a")), (StoreMode::ReadOnly, value("1", 1)));
}

#[test]
fn a_copy_can_be_retracted_until_a_client_uses_it() {
    let lease = LeaseId { shard: SHARD, revision: 8 };
    for (command, is_use) in [
        (Command::Advance, false),
        (Command::Do(Op::Get { key: bytes("a") }), false),
        (Command::Grant { ttl_ms: 100, window: 4 }, false),
        (Command::SetReadOnly { on: true }, false),
        (Command::Do(delete("absent")), true),
        (Command::Grant { ttl_ms: 100, window: 0 }, true),
        (Command::RenewMany { leases: vec![lease] }, true),
    ] {
        let mut rig = Rig::new();
        let records = [record("a", 9, Lifetime::Forever), record("brief", 9, Lifetime::Ttl(10))];
        let level = Command::use_level(crate::features::SUCCESSORS);
        for step in [level, begin(1), write(1, 1, &[lease], &records), open(1, 50)] {
            assert_eq!(rig.run(step), DONE);
        }
        rig.now_ms += 100;
        rig.run(command.clone()).expect("it is applied");
        rig.restart_from_snapshot(100);
        assert!(is_refused(rig.run(hand_over(Succession::Retract { copy: 78 }))), "it has another copy");
        assert_eq!(is_refused(rig.run(hand_over(Succession::Retract { copy: 77 }))), is_use, "{command:?}");
        let stats = rig.machine.stats();
        assert_eq!(
            (stats.is_closed, stats.keys > 0, stats.is_read_only),
            (!is_use, is_use, false),
            "{command:?}"
        );
        // The attempt that has loaded the copy cannot open it again.
        assert_eq!(rig.run(open(1, 50)), if is_use { DONE } else { Err(KvError::LoadReplaced) });
    }
}
