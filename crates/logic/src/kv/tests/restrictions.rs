//! Leases without an owner, and changes in a full store.

use super::*;
use crate::kv::limits::caps;

fn as_writer_of(prefixes: &[&str], command: Command) -> Command {
    let writable = Some(prefixes.iter().map(ToString::to_string).collect());
    command.restricted(Restrictions { writable, ..Restrictions::default() })
}

fn without_growth(command: Command) -> Command {
    command.restricted(Restrictions { no_growth: true, ..Restrictions::default() })
}

#[test]
fn a_lease_without_an_owner_needs_the_right_to_write_all_its_keys() {
    let mut rig = Rig::new();
    let (lease, next) = (rig.grant(1000, 0), rig.grant(1000, 0));
    for key in ["a/1", "a/2", "b", "c/1", "{lock}//1"] {
        rig.op(put_for(key, "", Lifetime::Lease(lease))).unwrap();
    }
    rig.op(put_for("of the next lease", "", Lifetime::Lease(next))).unwrap();
    rig.user = Some("ann");
    let all = ["a/", "b", "c/", "lock//"];
    let attach = put_for("a/3", "", Lifetime::Lease(lease));
    let commands = [
        Command::Renew { lease },
        Command::Txn(Txn { then: vec![attach.clone()], ..Txn::default() }),
        Command::Do(attach),
        Command::Do(Op::SetLifetime { key: bytes("a/1"), lifetime: Lifetime::Lease(lease) }),
        Command::Revoke { lease },
    ];
    let denied = KvError::NotWriter { user: "ann".into(), lease };
    for missing in all {
        let others: Vec<&str> = all.into_iter().filter(|prefix| *prefix != missing).collect();
        for command in &commands {
            assert!(command.uses_leases());
            assert_eq!(rig.run(as_writer_of(&others, command.clone())), Err(denied.clone()), "{missing}");
        }
        let renewed = rig.run(as_writer_of(&others, Command::RenewMany { leases: vec![lease] }));
        assert_eq!(renewed, Ok(OpResult::Renewed(vec![Renewal::Denied(denied.to_string())])));
    }
    for command in commands {
        rig.run(as_writer_of(&all, command)).unwrap();
    }
    assert_eq!(rig.get("b"), None);
    rig.run(as_writer_of(&[""], Command::Revoke { lease: next })).unwrap();
}

#[test]
fn each_lease_of_a_joint_renewal_has_its_own_result() {
    let mut rig = Rig { user: Some("bob"), ..Rig::new() };
    let foreign = rig.grant(100, 0);
    rig.user = Some("ann");
    let (own, ended) = (rig.grant(100, 0), rig.grant(10, 0));
    rig.advance(60);
    let denied = Renewal::Denied(KvError::NotOwner { user: "ann".into(), lease: foreign }.to_string());
    let renewed = rig.run(Command::RenewMany { leases: vec![ended, foreign, own] });
    assert_eq!(renewed, Ok(OpResult::Renewed(vec![Renewal::Expired, denied, Renewal::TtlMs(100)])));
    rig.advance(60);
    assert_eq!((rig.machine.stats().leases, rig.machine.next_deadline()), (1, Some(rig.now_ms + 40)));
}

#[test]
fn a_full_store_executes_exactly_the_commands_that_do_not_make_it_grow() {
    let mut rig = Rig::new();
    let long = "x".repeat(100_000);
    rig.run(without_growth(Command::Do(delete("starts the history")))).unwrap();
    rig.op(put("k", &long)).unwrap();
    let txn = |then| Command::Txn(Txn { then, ..Txn::default() });
    let before = rig.machine.stats();
    for command in [
        Command::Do(put("new", "")),
        Command::Do(append("k", "x")),
        txn(vec![put("k", ""), put("new", &long)]),
    ] {
        let refused = rig.run(without_growth(command));
        assert!(
            matches!(&refused, Err(KvError::Limit { limit, .. }) if limit == "max_store_bytes"),
            "{refused:?}"
        );
        assert_eq!((rig.machine.stats(), rig.get("k")), (before, value(&long, 1)));
    }
    let deepest = (1..caps::TXN_DEPTH)
        .fold(put("k", "22"), |op, _| Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() })));
    for command in [Command::Do(put("k", &long)), txn(vec![deepest]), txn(vec![put("l", "33"), delete("k")])]
    {
        rig.run(without_growth(command)).unwrap();
    }
    assert_eq!(rig.get("l"), value("33", 1));
}
