//! Revisions that count changes, the history, and the operations that came with them.

use super::*;
use crate::features::STORE_LEVELS;
use crate::kv::journal::State;
use crate::kv::limits::{Limits, caps};
use crate::kv::row::BLOCK;

/// Returns a store that keeps a history, at revision 1.
fn rig() -> Rig {
    let mut rig = Rig::new();
    rig.run(Command::LimitHistory { bytes: u64::MAX }).expect("it starts the history");
    rig
}

impl Rig {
    fn revision(&self) -> Revision {
        self.machine.stats().revision
    }

    fn all(&mut self, ops: impl IntoIterator<Item = Op>) {
        for op in ops {
            self.op(op).expect("the operation succeeds");
        }
    }

    /// Returns the events after a revision as `REVISION KEY=VALUE`, or `REVISION -KEY` for a deletion.
    fn events(&self, after: Revision) -> Result<Vec<String>, KvError> {
        let show = |event: Event| match event.is_deletion() {
            true => format!("{} -{}", event.revision(), text(&event.record.key)),
            false => format!("{} {}", event.revision(), show(&event.record)),
        };
        Ok(all_changes(&self.machine, Changes { after, ..Changes::default() })?
            .into_iter()
            .map(show)
            .collect())
    }

    fn select(&self, select: Select) -> Result<Vec<Record>, KvError> {
        match self.machine.read(&Op::Select(Box::new(select)))?.result {
            OpResult::Selected { records, .. } => Ok(records),
            other => panic!("unexpected result of a selection: {other:?}"),
        }
    }

    fn at(&self, at: Revision) -> Result<Vec<String>, KvError> {
        Ok(self.select(Select { at, ..Select::default() })?.iter().map(show).collect())
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("tests store text")
}

fn show(record: &Record) -> String {
    format!("{}={}", text(&record.key), text(&record.value))
}

fn lines(expected: &[&str]) -> Result<Vec<String>, KvError> {
    Ok(expected.iter().map(ToString::to_string).collect())
}

#[test]
fn only_changes_of_keys_advance_the_revision() {
    let mut rig = rig();
    let lease = rig.grant(100, 0);
    rig.run(Command::Renew { lease }).unwrap();
    rig.all([delete("a"), Op::delete_prefix("a")]);
    rig.txn(vec![Compare::version("a", 1)], vec![put("a", "1")]).unwrap();
    rig.machine.skip(rig.machine.applied() + 1);
    rig.advance(100);
    assert_eq!(rig.revision(), 1);
    rig.txn(Vec::new(), vec![put("b", "1"), put("a", "1")]).unwrap();
    assert_eq!(rig.events(0), lines(&["2 b=1", "2 a=1"]));
}

#[test]
fn an_undone_transaction_emits_nothing_and_a_retried_write_emits_once() {
    let mut rig = rig();
    rig.all([put("text", "x")]);
    let fails = Op::Incr { key: bytes("text"), by: 1 };
    rig.txn(Vec::new(), vec![put("a", "1"), delete("text"), put("text", "y"), fails]).unwrap_err();
    let stamp = Stamp { session: rig.grant(100, 4), seq: 1, acked_below: 1 };
    for _ in 0..2 {
        assert_eq!(rig.log(Some(stamp), Command::Do(append("log", "z"))), version(1));
    }
    assert_eq!(rig.events(1), lines(&["2 text=x", "3 log=z"]));
}

#[test]
fn a_transaction_emits_its_overall_effect() {
    let mut rig = rig();
    rig.all([put("a", "0")]);
    let ops =
        vec![put("short", "1"), delete("a"), put("b", "1"), put("a", "1"), put("b", "2"), delete("short")];
    rig.txn(Vec::new(), ops).unwrap();
    assert_eq!(rig.events(2), lines(&["3 a=1", "3 b=2"]));
    assert_eq!(rig.at(2), lines(&["a=0"]));
}

#[test]
fn expiry_emits_deletions_except_for_a_key_that_has_moved_to_another_lease() {
    let mut rig = rig();
    let (first, second) = (Lifetime::Lease(rig.grant(10, 0)), Lifetime::Lease(rig.grant(1000, 0)));
    rig.all(["a", "b", "moves"].map(|key| put_for(key, "1", first)));
    rig.all([
        put_for("ttl", "1", Lifetime::Ttl(5)),
        Op::SetLifetime { key: bytes("moves"), lifetime: second },
    ]);
    rig.advance(10);
    assert_eq!(rig.events(5), lines(&["6 moves=1", "7 -a", "7 -b", "8 -ttl"]));
}

#[test]
fn a_past_page_shows_keys_that_were_since_deleted_or_created_again() {
    let mut rig = rig();
    rig.all([
        put("a", "1"),
        put("b", "1"),
        put("c", "1"),
        delete("a"),
        delete("b"),
        put("b", "2"),
        put("bb", "2"),
    ]);
    assert_eq!(rig.at(4), lines(&["a=1", "b=1", "c=1"]));
    assert_eq!(rig.at(6), lines(&["c=1"]));
    assert_eq!(rig.at(9), Err(KvError::FutureRevision { asked: 9, current: 8 }));
}

#[test]
fn compaction_keeps_the_changes_of_its_revision_and_names_the_oldest_one() {
    let mut rig = rig();
    rig.all([put("a", "1"), delete("a"), put("b", "1")]);
    assert_eq!(rig.run(Command::Compact { below: 3 }), Ok(OpResult::Compacted(true)));
    assert_eq!(rig.run(Command::Compact { below: 3 }), Ok(OpResult::Compacted(false)));
    assert_eq!(rig.events(2), lines(&["3 -a", "4 b=1"]));
    assert_eq!(rig.events(1), Err(KvError::Compacted { asked: 2, oldest: 3 }));
    assert_eq!(rig.at(2), Err(KvError::Compacted { asked: 2, oldest: 3 }));
    rig.run(Command::LimitHistory { bytes: 0 }).unwrap();
    assert_eq!(rig.machine.stats().history_bytes, 0);
    assert_eq!(
        (rig.events(4), rig.at(4)),
        (lines(&[]), lines(&["b=1"])),
        "a reader that has seen everything"
    );
}

#[test]
fn a_compaction_hides_what_its_revision_has_replaced_and_erases_it_from_level_7_on() {
    let is_stored = |rig: &Rig| {
        let snapshot = rig.machine.freeze().chunks(1 << 20).flatten().collect::<Vec<u8>>();
        snapshot.windows(6).any(|bytes| bytes == b"secret")
    };
    for upgrades_first in [true, false] {
        let mut rig = rig();
        if upgrades_first {
            rig.run(Command::use_level(STORE_LEVELS)).unwrap();
        }
        rig.all([put("a", "secret"), put("b", "secret"), put("long", &"secret".repeat(BLOCK))]);
        rig.txn(Vec::new(), vec![put("a", "x"), delete("b"), put("long", "x"), put("new", "x")]).unwrap();
        rig.all([put("a", "y")]);
        rig.run(Command::Compact { below: 5 }).unwrap();
        for is_erased in [upgrades_first, true] {
            assert_eq!(is_stored(&rig), !is_erased);
            let stats = rig.machine.stats();
            assert_eq!(stats.history_bytes < BLOCK as u64, is_erased);
            let request = Changes { after: 4, previous: true, ..Changes::default() };
            let events = all_changes(&rig.machine, request).unwrap();
            assert!(events.iter().filter_map(|event| event.previous.as_ref()).map(show).eq(["a=x"]));
            assert_eq!(rig.events(4), lines(&["5 a=x", "5 -b", "5 long=x", "5 new=x", "6 a=y"]));
            assert_eq!(rig.at(5), lines(&["a=x", "long=x", "new=x"]));
            rig.restart_from_snapshot(100);
            assert_eq!(rig.machine.stats(), stats);
            rig.run(Command::use_level(STORE_LEVELS)).unwrap();
            assert_eq!(rig.run(Command::Compact { below: 5 }), Ok(OpResult::Compacted(false)));
        }
    }
}

#[test]
fn raising_the_revision_ends_the_history_and_no_lease_id_repeats() {
    let mut rig = rig();
    rig.all([put("a", "1")]);
    rig.run(Command::RaiseRevision { to: 1000 }).unwrap();
    assert_eq!(rig.events(2), Err(KvError::Compacted { asked: 3, oldest: 1001 }));
    let chosen = LeaseId { shard: SHARD, revision: 1001 };
    rig.run(Command::GrantWithId { lease: chosen, ttl_ms: 5 }).unwrap();
    assert_eq!(
        rig.run(Command::GrantWithId { lease: chosen, ttl_ms: 5 }),
        Err(KvError::LeaseExists { lease: chosen })
    );
    rig.restart_from_snapshot(100);
    assert_eq!(rig.grant(5, 1).revision, 1002);
}

#[test]
fn a_store_from_before_the_history_keeps_its_keys_revisions_and_leases() {
    let mut rig = Rig::new();
    rig.all([put("a", "1")]);
    let lease = rig.grant(100, 0);
    rig.all([put_for("b", "1", Lifetime::Lease(lease)), delete("none")]);
    let before = (rig.record("a"), rig.record("b"), rig.revision());
    rig.restart_from_snapshot(100);
    rig.run(Command::LimitHistory { bytes: u64::MAX }).unwrap();
    assert_eq!((rig.record("a"), rig.record("b"), rig.revision()), before);
    assert_eq!(rig.events(3), Err(KvError::Compacted { asked: 4, oldest: 5 }));
    assert_eq!(rig.grant(100, 0).revision, 5);
    rig.run(Command::Revoke { lease }).unwrap();
    assert_eq!((rig.events(4), rig.at(4)), (lines(&["5 -b"]), lines(&["a=1", "b=1"])));
}

#[test]
fn every_version_of_hot_keys_and_of_large_batches_can_be_read() {
    let mut rig = rig();
    let keys: Vec<String> = (10..50).map(|key| key.to_string()).collect();
    for round in 0..150 {
        rig.txn(Vec::new(), keys.iter().map(|key| put(key, &round.to_string())).collect()).unwrap();
    }
    for _ in 0..2 {
        for round in 0..150 {
            assert_eq!(rig.at(round + 2), Ok(keys.iter().map(|key| format!("{key}={round}")).collect()));
        }
        rig.restart_from_snapshot(4096);
    }
}

#[test]
fn appends_to_a_long_value_cost_no_copies_and_every_length_can_be_read() {
    let mut rig = rig();
    let mut values = vec!["x".repeat(BLOCK - 2)];
    rig.all([put("k", &values[0])]);
    for step in 0..300 {
        let last = values.last().expect("there is a first one");
        let value = if step == 200 { "y".repeat(2 * BLOCK) } else { format!("{last}{}", step % 10) };
        let op = if step == 200 { put("k", &value) } else { append("k", &value[last.len()..]) };
        if step == 100 { rig.txn(Vec::new(), vec![op]) } else { rig.op(op) }.unwrap();
        values.push(value);
    }
    assert!(rig.machine.stats().history_bytes < 10 * BLOCK as u64, "{:?}", rig.machine.stats());
    rig.all([delete("k")]);
    for _ in 0..2 {
        let events =
            all_changes(&rig.machine, Changes { after: 1, previous: true, ..Changes::default() }).unwrap();
        for (at, value) in values.iter().enumerate() {
            assert!(text(&events[at].record.value) == value, "event {at}");
            assert!(events[at + 1].previous.as_ref() == Some(&events[at].record), "event {at}");
            let past = rig.select(Select { at: at as u64 + 2, ..Select::default() }).unwrap();
            assert!(past == [events[at].record.clone()], "revision {}", at + 2);
        }
        let stats = rig.machine.stats();
        rig.restart_from_snapshot(1 << 20);
        assert_eq!(rig.machine.stats(), stats);
    }
}

#[test]
fn a_restored_history_shares_its_records() {
    let mut rig = rig();
    rig.all([put("a", "1"), put("a", "2"), put("a", "3")]);
    rig.restart_from_snapshot(100);
    let address = |state: &State| state.head().map(|row| row.value().as_ptr());
    let changes = &rig.machine.journal().changes;
    assert_eq!(address(&changes[0].new), address(&changes[1].old));
    assert_eq!(address(&changes[2].new), rig.machine.rows.get(b"a").map(|row| row.value().as_ptr()));
}

#[test]
fn a_lease_has_any_number_of_keys_and_their_deletion_is_read_in_parts() {
    const KEYS: usize = 20_000;
    let mut rig = rig();
    let lease = rig.grant(10, 0);
    rig.all((0..KEYS).map(|key| put_for(&format!("{key:05}"), "", Lifetime::Lease(lease))));
    let is_slow = |rig: &Rig, command| rig.machine.is_slow(&LogCommand::new(2000, None, command));
    let is_quick = |select| rig.machine.read_quickly(&Op::Select(Box::new(select))).is_some();
    assert!(is_quick(Select { count_only: true, ..Select::default() }));
    assert!(!is_quick(Select { created: Revisions { min: 0, max: 1 }, ..Select::default() }));
    assert!(is_slow(&rig, Command::Advance) && is_slow(&rig, Command::Revoke { lease }));
    assert!(
        is_slow(&rig, Command::Do(Op::delete_prefix("")))
            && !is_slow(&rig, Command::Do(Op::delete_prefix("1")))
    );
    assert!(is_slow(&rig, Command::LimitHistory { bytes: 0 }));
    assert!(!is_slow(&rig, Command::LimitHistory { bytes: rig.machine.stats().history_bytes - 1000 }));
    let (before, stored) = (rig.revision(), rig.machine.stats());
    rig.advance(10);
    assert!(rig.machine.stats().history_bytes - stored.history_bytes <= 2 * stored.bytes);
    let expected: Vec<String> = (0..KEYS).map(|key| format!("{} -{key:05}", before + 1)).collect();
    assert!(rig.events(before) == Ok(expected));
}

#[test]
fn a_reply_ends_between_revisions_unless_one_alone_is_too_large() {
    let mut rig = rig();
    rig.all([put("a", "1")]);
    rig.txn(Vec::new(), vec![put("b", "1"), put("c", "1"), put("d", "1")]).unwrap();
    let read = |after, skip| {
        let request = Changes { after, skip, max_bytes: 100, ..Changes::default() };
        match rig.machine.read(&Op::Changes(Box::new(request))).unwrap().result {
            OpResult::Changes { events, upto, skip } => (events.len(), upto, skip),
            other => panic!("unexpected result: {other:?}"),
        }
    };
    assert_eq!(
        [read(1, 0), read(2, 0), read(2, 2), read(3, 0)],
        [(1, 2, 0), (2, 2, 2), (1, 3, 0), (0, 3, 0)]
    );
    assert_eq!(read(9, 1), (0, 9, 1), "a replica that lags does not move the cursor back");
}

#[test]
fn the_keys_of_the_cluster_are_never_selected_watched_or_deleted_with_a_range() {
    let mut rig = rig();
    rig.all([put("_quorate/map", "1"), put("a", "1")]);
    assert_eq!(rig.op(Op::delete_prefix("")), Ok(OpResult::DeletedRange(1)));
    assert_eq!(rig.get("_quorate/map"), value("1", 1));
    assert_eq!((rig.events(0), rig.at(3)), (lines(&["3 a=1", "4 -a"]), lines(&["a=1"])));
}

#[test]
fn nested_conditions_do_not_see_earlier_writes_and_the_depth_is_limited() {
    let mut rig = rig();
    let nested =
        Txn { compare: vec![Compare::version("a", 0)], then: vec![put("b", "1")], or_else: Vec::new() };
    rig.txn(Vec::new(), vec![put("a", "1"), Op::Txn(Box::new(nested))]).unwrap();
    assert_eq!(rig.get("b"), value("1", 1));
    let wrap = |op, _| Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() }));
    rig.all([(0..caps::TXN_DEPTH).fold(put("c", "1"), wrap)]);
    let error = rig.op((0..=caps::TXN_DEPTH).fold(put("c", "2"), wrap)).unwrap_err();
    assert!(matches!(error, KvError::Limit { limit, .. } if limit == "max_txn_depth"));
}

#[test]
fn leases_can_be_read_and_listed_without_the_sessions() {
    let mut rig = rig();
    let (lease, _session, other) = (rig.grant(100, 0), rig.grant(100, 4), rig.grant(100, 0));
    rig.all(["a", "b", "c"].map(|key| put_for(key, "1", Lifetime::Lease(lease))));
    rig.all([put_for("bb", "1", Lifetime::Lease(other))]);
    rig.advance(30);
    let keys = Some(Box::new(Range { start: bytes("b"), max_keys: 1, ..Range::default() }));
    let found = rig.machine.read(&Op::Lease { lease, keys }).unwrap().result;
    let OpResult::LeaseStatus { status: Some(status), records, next } = found else { panic!("{found:?}") };
    assert_eq!(
        (status.left_ms, show(&records[0]), records.len(), next),
        (70, "b=".to_owned(), 1, bytes("c"))
    );
    let found = rig.machine.read(&Op::Leases { after: None }).unwrap().result;
    let OpResult::Leases { leases, more: false } = found else { panic!("{found:?}") };
    assert!(leases.iter().map(|status| status.lease).eq([lease, other]));
}

#[test]
fn a_full_store_accepts_deletes_and_compaction() {
    let mut rig = rig();
    rig.all([put("a", "1")]);
    let (limits, stats) = (Limits { max_store_bytes: 1, ..Limits::default() }, rig.machine.stats());
    let nested = |op| Command::Do(Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() })));
    for command in
        [nested(Op::delete_prefix("")), Command::Compact { below: 2 }, Command::LimitHistory { bytes: 0 }]
    {
        assert_eq!(limits.admit(command.clone(), &stats), Ok(command));
    }
    assert!(limits.admit(nested(put("b", "1")), &stats).is_err());
}
