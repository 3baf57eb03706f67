use super::*;
use crate::features::NAMED_SESSIONS;
use crate::kv::named;

fn stamp(session: LeaseId, seq: u64, acked_below: u64) -> Option<Stamp> {
    Some(Stamp { session, seq, acked_below })
}

fn add(text: &str) -> Command {
    Command::Do(append("k", text))
}

#[test]
fn the_session_id_contains_the_index_of_its_entry() {
    let mut rig = Rig::new();
    rig.advance(0);
    let outcome = rig.run(Command::Grant { ttl_ms: 500, window: 9 });
    let lease = LeaseId { shard: SHARD, revision: 2 };
    assert_eq!(outcome, Ok(OpResult::Lease { lease, ttl_ms: 500, window: 9 }));
}

#[test]
fn a_retry_gets_the_first_reply_and_has_no_effect() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), version(1));
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), version(1));
    assert_eq!(rig.log(stamp(session, 2, 1), add("b")), version(2));
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), version(1));
    assert_eq!(rig.get("k"), value("ab", 2));
}

#[test]
fn snapshots_contain_the_replies_for_retries() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    rig.log(stamp(session, 1, 1), add("a")).unwrap();
    let read = rig.log(stamp(session, 2, 1), Command::Do(Op::Get { key: bytes("k") }));
    rig.restart_from_snapshot(1 << 20);
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), version(1));
    assert_eq!(rig.log(stamp(session, 2, 1), Command::Do(Op::Get { key: bytes("k") })), read);
    assert_eq!(rig.get("k"), value("a", 1));
}

#[test]
fn errors_are_stored_for_retries() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    // The lease is granted only by the next entry.
    let next = LeaseId { shard: SHARD, revision: 3 };
    let command = Command::Do(put_for("k", "x", Lifetime::Lease(next)));
    assert_eq!(rig.log(stamp(session, 1, 1), command.clone()), Err(KvError::LeaseExpired));
    assert_eq!(rig.grant(1000, 0), next);
    assert_eq!(rig.log(stamp(session, 1, 1), command), Err(KvError::LeaseExpired));
    assert_eq!(rig.get("k"), None);
}

#[test]
fn commands_may_arrive_in_any_order() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    for (seq, expected) in [(3, 1), (1, 2), (2, 3), (3, 1), (1, 2), (2, 3)] {
        assert_eq!(rig.log(stamp(session, seq, 1), add("x")), version(expected));
    }
}

#[test]
fn acknowledged_replies_are_dropped_and_their_commands_rejected() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    for seq in 1..=3 {
        rig.log(stamp(session, seq, 1), add("x")).unwrap();
    }
    rig.log(stamp(session, 4, 3), add("x")).unwrap();
    let kept: Vec<u64> = rig.machine.leases.table()[&session].replies.keys().copied().collect();
    assert_eq!(kept, [3, 4]);
    assert_eq!(rig.log(stamp(session, 2, 1), add("x")), Err(KvError::Duplicate));
    assert_eq!(rig.log(stamp(session, 0, 1), add("x")), Err(KvError::Duplicate));
    assert_eq!(rig.log(stamp(session, 3, 1), add("x")), version(3));
    assert_eq!(rig.get("k"), value("xxxx", 4));
}

#[test]
fn a_full_window_rejects_new_commands_until_a_reply_is_acknowledged() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 2);
    rig.log(stamp(session, 1, 1), add("a")).unwrap();
    rig.log(stamp(session, 2, 1), add("b")).unwrap();
    let result = rig.log(stamp(session, 3, 1), add("c"));
    assert!(
        matches!(result, Err(KvError::Limit { limit, max: 2, asked: 3, .. }) if limit == "session_window")
    );
    assert_eq!(rig.log(stamp(session, 2, 1), add("b")), version(2));
    assert!(rig.log(stamp(session, 0, 2), Command::Renew { lease: session }).is_ok());
    assert_eq!(rig.log(stamp(session, 3, 1), add("c")), version(3));
    assert_eq!(rig.get("k"), value("abc", 3));
}

#[test]
fn a_command_of_an_unknown_session_has_no_effect() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    let plain = rig.grant(1000, 0);
    let others = [
        LeaseId { revision: plain.revision + 1, ..session },
        LeaseId { shard: ShardId(SHARD.0 + 1), ..session },
        // A lease with a window of 0 is not a session.
        plain,
    ];
    for other in others {
        for command in [add("x"), Command::Renew { lease: other }, Command::Revoke { lease: other }] {
            assert_eq!(rig.log(stamp(other, 1, 1), command), Err(KvError::SessionExpired));
        }
    }
    assert_eq!(rig.get("k"), None);
}

#[test]
fn a_session_expires_without_commands() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    rig.now_ms += 999;
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), version(1));
    rig.now_ms += 999;
    assert!(rig.log(stamp(session, 0, 1), Command::Renew { lease: session }).is_ok());
    rig.advance(1000);
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), Err(KvError::SessionExpired));
    assert_eq!(rig.machine.stats().leases, 0);
    assert_eq!(rig.get("k"), value("a", 1));
}

#[test]
fn a_revoked_session_is_unknown() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    rig.log(stamp(session, 1, 1), add("a")).unwrap();
    assert_eq!(rig.log(stamp(session, 2, 1), Command::Revoke { lease: session }), Ok(OpResult::Done));
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), Err(KvError::SessionExpired));
    assert_eq!(rig.machine.stats().leases, 0);
    assert_eq!(rig.machine.next_deadline(), None);
}

#[test]
fn granting_a_lease_in_a_session_is_exactly_once() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    let first = rig.log(stamp(session, 1, 1), Command::Grant { ttl_ms: 700, window: 0 });
    assert_eq!(rig.log(stamp(session, 1, 1), Command::Grant { ttl_ms: 700, window: 0 }), first);
    assert_eq!(rig.machine.stats().leases, 2);
}

#[test]
fn the_window_is_limited() {
    let result = Rig::new().run(Command::Grant { ttl_ms: u64::MAX, window: u32::MAX });
    assert!(matches!(result, Ok(OpResult::Lease { window: 4096, .. })), "{result:?}");
}

/// A session is a lease: its keys are deleted when it ends.
#[test]
fn a_session_can_have_keys() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    rig.log(stamp(session, 1, 1), Command::Do(put_for("here", "", Lifetime::Lease(session)))).unwrap();
    rig.advance(999);
    assert_eq!(rig.get("here"), value("", 1));
    rig.advance(1);
    assert_eq!(rig.get("here"), None);
}

/// A client that never acknowledges replies must not fill the memory unnoticed.
#[test]
fn stored_replies_count_for_the_store_size() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 10);
    let send = |rig: &mut Rig, seq, acked_below| {
        let txn = Txn { then: vec![Op::Get { key: bytes("k") }; 100], ..Txn::default() };
        assert!(rig.log(stamp(session, seq, acked_below), Command::Txn(txn)).is_ok());
        rig.machine.stats().bytes
    };
    let one = send(&mut rig, 1, 1);
    assert!(one > 1000, "{one}");
    assert_eq!(send(&mut rig, 2, 1), 2 * one);
    assert_eq!(send(&mut rig, 2, 1), 2 * one, "a retry stores no further reply");
    assert_eq!(restored(&rig.machine, 1000).stats().bytes, 2 * one);
    assert_eq!(send(&mut rig, 3, 3), one);
    rig.advance(1000);
    assert_eq!((rig.machine.stats().leases, rig.machine.stats().bytes), (0, 0));
}

#[test]
fn stored_errors_count_with_their_keys() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 10);
    let key = Bytes::from(vec![b'k'; 4000]);
    rig.op(Op::put(key.clone(), "text")).expect("a put");
    let before = rig.machine.stats().bytes;
    let incr = Command::Do(Op::Incr { key: key.clone(), by: 1 });
    assert_eq!(rig.log(stamp(session, 1, 1), incr), Err(KvError::NotANumber { key }));
    assert!(rig.machine.stats().bytes > before + 4000);
}

#[test]
fn a_session_with_too_many_stored_bytes_rejects_new_commands() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 1000);
    rig.op(put("k", &"x".repeat(6 << 20))).unwrap();
    let mut get = |seq, acked_below| {
        rig.log(stamp(session, seq, acked_below), Command::Do(Op::Get { key: bytes("k") })).map(drop)
    };
    assert_eq!([get(1, 1), get(2, 1), get(3, 1)], [Ok(()), Ok(()), Ok(())]);
    assert!(matches!(get(4, 1), Err(KvError::Limit { limit, .. }) if limit == "session_window"));
    assert_eq!((get(3, 1), get(4, 2)), (Ok(()), Ok(())));
}

#[test]
fn a_user_can_neither_read_nor_disturb_the_session_of_another() {
    for owner in ["ann", ""] {
        let mut rig = Rig { user: Some(owner), ..Rig::new() };
        let lease = rig.grant(1000, 8);
        assert_eq!(rig.log(stamp(lease, 1, 1), add("a")), version(1));
        rig.restart_from_snapshot(100);
        rig.user = Some("bob");
        for (stamp, command) in [
            (stamp(lease, 1, 1), add("would get the stored reply")),
            (stamp(lease, 2, 9), add("would use up sequence numbers")),
            (None, Command::Renew { lease }),
            (None, Command::Revoke { lease }),
            (None, Command::Do(put_for("other", "v", Lifetime::Lease(lease)))),
        ] {
            assert_eq!(rig.log(stamp, command), Err(KvError::NotOwner { user: "bob".into(), lease }));
        }
        rig.user = Some(owner);
        assert_eq!(rig.log(stamp(lease, 2, 1), add("b")), version(2));
        assert_eq!(rig.get("k"), value("ab", 2));
    }
}

#[test]
fn a_session_from_before_an_upgrade_stays_usable() {
    let mut rig = Rig::new();
    let session = rig.grant(1000, 8);
    rig.user = Some("ann");
    assert_eq!(rig.log(stamp(session, 1, 1), add("a")), version(1));
}

#[test]
fn a_transaction_cannot_store_a_reply_of_millions_of_small_records() {
    let mut rig = Rig::new();
    rig.log(None, Command::use_level(crate::features::LISTING_EFFORT)).unwrap();
    for number in 0..10_000 {
        rig.op(put(&format!("{number:04}"), "")).unwrap();
    }
    let session = rig.grant(60_000, 8);
    let mut list = |seq, times| {
        let txn = Txn { then: vec![Op::Range(Range::default()); times], ..Txn::default() };
        rig.log(Some(Stamp { session, seq, acked_below: seq }), Command::Txn(txn))
    };
    assert!(list(1, 35).is_ok(), "this reply nearly fills a frame");
    let refused = list(2, 200).map(drop).unwrap_err();
    assert!(refused.to_string().contains("max_txn_effort"), "{refused}");
}

#[test]
fn a_name_opens_a_session_for_one_request() {
    let mut rig = Rig::new();
    let first = named::stamp(SHARD, 7, 100);
    assert_eq!(rig.log(Some(first), add("a")), Err(KvError::SessionExpired), "as in earlier releases");
    rig.run(Command::use_level(NAMED_SESSIONS)).expect("the level rises");
    for _ in 0..3 {
        assert_eq!(rig.log(Some(first), add("a")), version(1));
        for other in [50, 200] {
            let reused = rig.log(Some(named::stamp(SHARD, 7, other)), add("b"));
            assert_eq!(reused, Err(KvError::LeaseExists { lease: first.session }));
        }
        let stats = rig.machine.stats();
        assert_eq!((stats.leases, stats.sessions), (0, 0));
        rig.restart_from_snapshot(100);
        assert_eq!(rig.machine.stats(), stats);
        rig.advance(named::TTL_MS - 1);
    }
    rig.advance(1);
    assert_eq!(rig.log(Some(first), add("a")), version(2));
}

#[test]
fn a_shard_that_is_full_of_names_still_repeats_replies_and_grants_leases() {
    let mut rig = Rig::new();
    rig.run(Command::use_level(NAMED_SESSIONS)).expect("the level rises");
    rig.op(put("k", &"x".repeat(1 << 20))).expect("it is put");
    let read = |rig: &mut Rig, name| {
        rig.log(Some(named::stamp(SHARD, name, 1)), Command::Do(Op::Get { key: bytes("k") }))
    };
    assert_eq!((0..200).find(|name| read(&mut rig, *name).is_err()), Some(128));
    assert!(read(&mut rig, 0).is_ok());
    rig.grant(1000, 0);
    rig.advance(named::TTL_MS);
    assert!(read(&mut rig, 128).is_ok());
}
