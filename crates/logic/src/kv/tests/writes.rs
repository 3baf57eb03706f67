use super::*;
use crate::kv::limits::caps;

fn txn(succeeded: bool, results: Vec<OpResult>) -> CommandResult {
    Ok(OpResult::Txn { succeeded, results })
}

#[test]
fn every_change_increments_the_version() {
    let mut rig = Rig::new();
    for version in 1..4 {
        assert_eq!(rig.op(put("k", "a")), Ok(OpResult::Version(version)));
    }
    assert_eq!(rig.op(append("k", "bc")), version(4));
    assert_eq!(rig.get("k"), value("abc", 4));
    assert_eq!(rig.op(append("new", "a")), version(1));
    assert_eq!(rig.op(delete("k")), Ok(OpResult::Deleted(true)));
    assert_eq!(rig.op(delete("k")), Ok(OpResult::Deleted(false)));
    assert_eq!((rig.get("k"), rig.op(put("k", "d"))), (None, version(1)));
}

#[test]
fn a_record_has_the_revisions_that_created_and_changed_it() {
    let mut rig = Rig::new();
    rig.op(put("other", "")).unwrap();
    rig.op(put("k", "a")).unwrap();
    let revisions = |rig: &Rig| rig.record("k").map(|record| (record.created, record.modified));
    assert_eq!(revisions(&rig), Some((2, 2)));
    rig.op(put("other", "")).unwrap();
    rig.op(append("k", "b")).unwrap();
    assert_eq!(revisions(&rig), Some((2, 4)));
    rig.op(delete("k")).unwrap();
    rig.op(put("k", "c")).unwrap();
    assert_eq!(revisions(&rig), Some((6, 6)));
    let reply = rig.machine.read(&Op::Get { key: bytes("nothing") }).expect("a read");
    assert_eq!(reply, Reply { revision: 6, result: OpResult::Record(None) });
}

#[test]
fn a_raised_revision_is_kept_and_never_decreases() {
    let mut rig = Rig::new();
    let old = rig.grant(1000, 0);
    for (to, created) in [(100, 101), (50, 103), (104, 105), (u64::MAX, caps::RAISED_REVISION + 1)] {
        assert_eq!(rig.run(Command::RaiseRevision { to }), Ok(OpResult::Done));
        rig.restart_from_snapshot(100);
        rig.op(put(&to.to_string(), "")).unwrap();
        assert_eq!(rig.record(&to.to_string()).map(|record| record.created), Some(created), "{to}");
    }
    assert!(rig.grant(1000, 0).revision > caps::RAISED_REVISION && old.revision == 1);
    assert_eq!(rig.machine.applied(), 10);
}

#[test]
fn a_transaction_checks_its_conditions_first() {
    let mut rig = Rig::new();
    let mut cas = |expected, text: &str| {
        let look = Op::Range(Range::version_of(&bytes("k")));
        let (compare, then) = (vec![Compare::version("k", expected)], vec![put("k", text)]);
        rig.run(Command::Txn(Txn { compare, then, or_else: vec![look] }))
    };
    let found = |result: CommandResult| match result {
        Ok(OpResult::Txn { succeeded: false, results }) => match &results[..] {
            [OpResult::Records { records, .. }] => {
                records.first().map(|record| (record.version, record.value.len()))
            }
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    assert_eq!(found(cas(1, "x")), None);
    for expected in 0..5 {
        assert_eq!(cas(expected, "a"), txn(true, vec![OpResult::Version(expected + 1)]));
    }
    for other in [0, 1, 4, 6] {
        assert_eq!(found(cas(other, "x")), Some((5, 0)));
    }
    assert_eq!(rig.get("k"), value("a", 5));
}

#[test]
fn conditions_compare_versions_revisions_and_values() {
    use Relation::{Equal, Greater, Less, NotEqual};
    let mut rig = Rig::new();
    rig.op(put("k", "m")).unwrap();
    rig.op(put("k", "n")).unwrap();
    let mut holds = |key: &str, target: &Target, result| {
        let compare = vec![Compare { result, ..Compare::new(bytes(key), target.clone()) }];
        matches!(rig.txn(compare, Vec::new()), Ok(OpResult::Txn { succeeded: true, .. }))
    };
    let text = |text: &str| Target::Value(bytes(text));
    for (target, relations) in [
        (Target::Version(2), vec![Equal]),
        (Target::Version(1), vec![Greater, NotEqual]),
        (Target::Version(3), vec![Less, NotEqual]),
        (Target::Created(1), vec![Equal]),
        (Target::Created(2), vec![Less, NotEqual]),
        (Target::Modified(2), vec![Equal]),
        (Target::Modified(1), vec![Greater, NotEqual]),
        (text("n"), vec![Equal]),
        (text("m"), vec![Greater, NotEqual]),
        (text("nn"), vec![Less, NotEqual]),
    ] {
        for relation in [Equal, NotEqual, Less, Greater] {
            assert_eq!(
                holds("k", &target, relation),
                relations.contains(&relation),
                "{target:?} {relation:?}"
            );
        }
    }
    assert!(holds("absent", &Target::Version(0), Equal) && holds("absent", &Target::Created(0), Equal));
    for relation in [Equal, NotEqual, Less, Greater] {
        assert!(!holds("absent", &text(""), relation), "an absent key has no value");
    }
}

/// Locks need this to check that there is no other entry, or no older one.
#[test]
fn a_condition_can_apply_to_every_key_with_a_prefix() {
    let mut rig = Rig::new();
    let is_unlocked = |rig: &mut Rig| {
        let no_entry = Compare::version("l/", 0).every();
        rig.txn(vec![no_entry], Vec::new()) == txn(true, Vec::new())
    };
    let not_older = |token: Revision| {
        let older = Compare::new("l/", Target::Created(token - 1)).every();
        vec![Compare { result: Relation::Greater, ..older }]
    };
    rig.op(put("l", "")).unwrap();
    rig.op(put("l0", "")).unwrap();
    assert!(is_unlocked(&mut rig));
    rig.op(put("l/a", "")).unwrap();
    let first = rig.machine.applied();
    rig.op(put("l/b", "")).unwrap();
    assert!(!is_unlocked(&mut rig));
    assert_eq!(rig.txn(not_older(first), Vec::new()), txn(true, Vec::new()));
    assert_eq!(rig.txn(not_older(first + 1), Vec::new()), txn(false, Vec::new()));
    rig.op(delete("l/a")).unwrap();
    assert_eq!(rig.txn(not_older(first + 1), Vec::new()), txn(true, Vec::new()));
}

#[test]
fn appends_cannot_exceed_the_maximum_value_size() {
    let mut rig = Rig::new();
    let half = "x".repeat(caps::VALUE_BYTES as usize / 2);
    rig.op(append("k", &half)).unwrap();
    rig.op(append("k", &half)).unwrap();
    let Err(KvError::Limit { limit, max, asked, .. }) = rig.op(append("k", "!")) else {
        panic!("a value above the cap")
    };
    assert_eq!((limit.as_str(), max, asked), ("max_value_bytes", caps::VALUE_BYTES, caps::VALUE_BYTES + 1));
    assert_eq!(
        rig.get("k").map(|(value, version)| (value.len() as u64, version)),
        Some((caps::VALUE_BYTES, 2))
    );
}

/// The limit is in the log entry, so that replicas with different configurations give the same result.
#[test]
fn an_append_respects_the_limit_in_its_log_entry() {
    let mut rig = Rig::new();
    rig.op(put("k", "12345")).unwrap();
    let mut run = |max, command| {
        let command =
            LogCommand { time_ms: 1000, stamp: None, max_value_bytes: Some(max), command, user: None };
        rig.machine.apply(rig.machine.applied() + 1, command).map(|reply| reply.result)
    };
    let one = |text| Command::Do(append("k", text));
    assert_eq!(run(8, one("678")), version(2));
    let error = run(8, one("9")).expect_err("it is full");
    let text = "appending to a value of 8 bytes: size 9 exceeds the limit max_value_bytes = 8";
    assert_eq!(error.to_string(), text);
    assert!(run(8, Command::Txn(Txn { then: vec![append("k", "9")], ..Txn::default() })).is_err());
    assert_eq!(run(9, one("9")), version(3));
    assert!(run(u64::MAX, one(&"x".repeat(caps::VALUE_BYTES as usize))).is_err());
    assert_eq!(rig.get("k"), value("123456789", 3));
}

#[test]
fn a_transaction_sees_its_own_earlier_operations() {
    let mut rig = Rig::new();
    let get = Op::Get { key: bytes("a") };
    let ops = vec![put("a", "1"), append("a", "2"), get, delete("a"), put("a", "3"), put("b", "4")];
    let Ok(OpResult::Txn { succeeded: true, results }) = rig.txn(Vec::new(), ops) else { panic!("it fails") };
    let OpResult::Record(Some(seen)) = &results[2] else { panic!("{results:?}") };
    assert_eq!((&seen.value[..], seen.version), (&b"12"[..], 2));
    assert_eq!((&results[3], &results[4]), (&OpResult::Deleted(true), &OpResult::Version(1)));
    assert_eq!((rig.get("a"), rig.get("b")), (value("3", 1), value("4", 1)));
    assert_eq!(rig.machine.deleted().count(), 0, "the key exists again");
}

/// An operation that always fails.
fn impossible() -> Op {
    put_for("new", "", Lifetime::Lease(LeaseId { shard: SHARD, revision: 999 }))
}

#[test]
fn a_failed_transaction_has_no_effect_and_names_the_operation() {
    let mut rig = Rig::new();
    let lease = rig.grant(5000, 0);
    rig.op(put_for("leased", "x", Lifetime::Lease(lease))).unwrap();
    rig.op(put_for("timed", "y", Lifetime::Ttl(5000))).unwrap();
    rig.op(put("long", &"x".repeat(100_000))).unwrap();
    rig.op(append("long", "y")).unwrap();
    let (stats, deadline) = (rig.machine.stats(), rig.machine.next_deadline());
    let (digest, long) = (rig.machine.rows.digest(), rig.get("long"));
    let ops = vec![
        put("leased", "changed"),
        delete("timed"),
        append("long", "1"),
        append("long", "2"),
        put("new", "z"),
        delete("new"),
        impossible(),
    ];
    let error = Box::new(KvError::LeaseExpired);
    assert_eq!(rig.txn(Vec::new(), ops), Err(KvError::Operation { position: 6, error }));
    assert_eq!((rig.get("leased"), rig.get("timed"), rig.get("new")), (value("x", 1), value("y", 1), None));
    assert_eq!((rig.machine.rows.digest(), rig.get("long")), (digest, long));
    assert_eq!((rig.machine.next_deadline(), rig.machine.deleted().count()), (deadline, 0));
    assert_eq!((rig.machine.stats().keys, rig.machine.stats().bytes), (stats.keys, stats.bytes));
    rig.advance(5000);
    assert_eq!((rig.get("leased"), rig.get("timed")), (None, None));
}

#[test]
fn an_empty_transaction_succeeds() {
    assert_eq!(Rig::new().txn(Vec::new(), Vec::new()), txn(true, Vec::new()));
}

fn limit_of(result: &CommandResult) -> &str {
    match result {
        Err(KvError::Limit { limit, .. }) => limit,
        Err(KvError::Operation { error, .. }) if let KvError::Limit { limit, .. } = &**error => limit,
        other => panic!("no limit: {other:?}"),
    }
}

#[test]
fn a_transaction_above_the_caps_is_rejected() {
    let mut rig = Rig::new();
    let many = rig.txn(Vec::new(), vec![put("k", ""); caps::TXN_OPS as usize + 1]);
    assert_eq!(limit_of(&many), "max_txn_ops");
    let large = rig.txn(Vec::new(), vec![put("k", &"x".repeat(6 << 20)); 3]);
    assert_eq!(limit_of(&large), "max_txn_bytes");
    assert_eq!(rig.get("k"), None);
}

/// Otherwise a small request could block every replica for seconds, or exhaust its memory.
#[test]
fn a_transaction_that_repeatedly_reads_or_writes_a_long_value_is_rejected() {
    let mut rig = Rig::new();
    let long = "x".repeat(6 << 20);
    assert_eq!(rig.op(put("k", &long)), version(1));
    let digest = rig.machine.rows.digest();
    for op in [append("k", "y"), Op::Get { key: bytes("k") }] {
        let result = rig.txn(Vec::new(), vec![op.clone(); 1000]);
        assert_eq!(limit_of(&result), "max_txn_effort");
        assert!(matches!(result, Err(KvError::Operation { position: 5, .. })), "{result:?}");
        assert!(rig.machine.effort() > caps::TXN_EFFORT);
        assert_eq!(rig.machine.rows.digest(), digest);
    }
    assert!(rig.txn(Vec::new(), vec![append("k", "y"); 5]).is_ok());
    assert!(rig.txn(Vec::new(), vec![append("short", "y"); 1000]).is_ok());
}

#[test]
fn a_key_above_the_cap_is_rejected() {
    let mut rig = Rig::new();
    let longest = "k".repeat(caps::KEY_BYTES as usize);
    assert_eq!(rig.op(put(&longest, "v")), version(1));
    assert_eq!(rig.get(&longest), value("v", 1));
    assert_eq!(limit_of(&rig.op(put(&(longest + "k"), "v"))), "max_key_bytes");
}

#[test]
#[should_panic(expected = "one by one")]
fn a_gap_in_the_indices_panics() {
    Rig::new().machine.skip(2);
}

#[test]
fn statistics_follow_the_records() {
    let mut rig = Rig::new();
    rig.op(put("key", "value")).unwrap();
    let one = rig.machine.stats();
    assert_eq!((one.keys, one.bytes, one.revision, one.time_ms), (1, 8 + 128, 1, 1000));
    rig.op(append("key", "more")).unwrap();
    assert_eq!(rig.machine.stats().bytes, one.bytes + 4);
    rig.op(delete("key")).unwrap();
    assert_eq!((rig.machine.stats().keys, rig.machine.stats().bytes), (0, 0));
    assert!(rig.machine.deleted().eq([b"key"]));
}

#[test]
fn a_value_in_a_reply_outlives_its_record() {
    let mut rig = Rig::new();
    rig.op(put("k", "first")).unwrap();
    let record = rig.record("k").expect("it is there");
    rig.op(put("k", "second")).unwrap();
    assert_eq!(&record.value[..], b"first");
}

/// The JSON format, and the size of the binary format.
#[test]
fn operations_have_one_json_format() {
    let lease = Lifetime::Lease(LeaseId { shard: SHARD, revision: 42 });
    let put = Op::Put { key: bytes("k"), value: (&[0, 0xff][..]).into(), lifetime: lease };
    let json = r#"{"put":{"key":"k","value":{"hex":"00ff"},"lifetime":{"lease":"7:42"}}}"#;
    assert_eq!(serde_json::to_string(&put).expect("plain data"), json);
    assert_eq!(serde_json::from_str::<Op>(json).expect("an operation"), put);
    for wrong in [
        r#"{"put":{"key":"k"}}"#,
        r#"{"put":{"key":"k","value":"v","ttl":5}}"#,
        r#"{"put":{"key":"k","value":{"hex":"0"}}}"#,
        r#"{"put":{"key":7,"value":"v"}}"#,
        r#"{"fly":{"key":"k"}}"#,
    ] {
        assert!(serde_json::from_str::<Op>(wrong).is_err(), "{wrong}");
    }
    let stamp = Stamp { session: LeaseId { shard: SHARD, revision: 1 }, seq: 2, acked_below: 1 };
    let command = LogCommand {
        time_ms: 1 << 40,
        stamp: Some(stamp),
        command: Command::Do(Op::put("key", "value")),
        max_value_bytes: None,
        user: Some(String::new()),
    };
    // The overhead besides the key and value is small.
    assert!(command.encode().len() <= 8 + 32, "{}", command.encode().len());
}

/// An entry of a newer version must be neither skipped nor misinterpreted.
#[test]
fn unknown_entries_are_rejected() {
    let entry =
        |command: serde_json::Value| rmp_serde::to_vec(&(5, None::<Stamp>, command)).expect("plain data");
    let decode = |bytes: &[u8]| LogCommand::decode(bytes);
    assert!(decode(&entry(serde_json::json!("advance"))).is_ok());
    for newer in [
        serde_json::json!({"fly": {}}),
        serde_json::json!({"do": {"fly": ["key"]}}),
        serde_json::json!({"renew": [[7, 42], "a field that was added"]}),
    ] {
        assert!(matches!(decode(&entry(newer.clone())), Err(KvError::Malformed(_))), "{newer}");
    }
    assert!(decode(&[]).is_err() && decode(b"?").is_err());
}

#[test]
fn a_condition_on_the_empty_prefix_applies_to_all_keys() {
    let mut rig = Rig::new();
    let is_empty = || vec![Compare::version("", 0).every()];
    let result = |succeeded| Ok(OpResult::Txn { succeeded, results: Vec::new() });
    assert_eq!(rig.txn(is_empty(), Vec::new()), result(true));
    rig.op(Op::put([0xff; 3], "v")).expect("a put");
    assert_eq!(rig.txn(is_empty(), Vec::new()), result(false));
}
