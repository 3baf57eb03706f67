use super::*;
use crate::kv::limits::caps::{EXPIRIES, LEASE_KEYS};
use crate::kv::row::RECORD_OVERHEAD;

#[test]
fn the_clock_never_runs_backwards() {
    let mut rig = Rig::new();
    rig.advance(500);
    rig.now_ms = 3;
    rig.op(put_for("k", "v", Lifetime::Ttl(10))).unwrap();
    assert_eq!(rig.machine.stats().time_ms, 1500);
    assert_eq!(rig.machine.next_deadline(), Some(1510));
}

/// So reads need not check the time, and all commands see the same keys.
#[test]
fn an_expired_key_exists_until_the_leader_advances_the_time() {
    let mut rig = Rig::new();
    rig.op(put_for("k", "v", Lifetime::Ttl(100))).unwrap();
    rig.advance(99);
    assert_eq!(rig.get("k"), value("v", 1));
    rig.now_ms += 1;
    assert_eq!(rig.op(append("k", "w")), version(2));
    assert_eq!(rig.machine.next_deadline(), Some(1100), "the key has expired, and the leader can see that");
    rig.advance(0);
    assert_eq!(rig.get("k"), None);
    assert_eq!((rig.machine.stats().keys, rig.machine.next_deadline()), (0, None));
}

#[test]
fn a_put_replaces_the_lifetime_and_an_append_keeps_it() {
    let mut rig = Rig::new();
    rig.op(put_for("a", "v", Lifetime::Ttl(100))).unwrap();
    rig.op(put_for("b", "v", Lifetime::Ttl(100))).unwrap();
    rig.op(append("a", "w")).unwrap();
    rig.op(put("b", "w")).unwrap();
    rig.advance(100);
    assert_eq!((rig.get("a"), rig.get("b")), (None, value("w", 2)));
}

#[test]
fn many_expired_keys_are_removed_in_steps() {
    let mut rig = Rig::new();
    for n in 0..2 * EXPIRIES + 20 {
        rig.op(put_for(&format!("k{n:04}"), "v", Lifetime::Ttl(100))).unwrap();
    }
    rig.now_ms += 100;
    let mut left = vec![];
    while rig.machine.next_deadline().is_some() {
        rig.advance(0);
        left.push(rig.machine.stats().keys as usize);
    }
    assert_eq!(left, [EXPIRIES + 20, 20, 0]);
}

#[test]
fn the_keys_of_a_lease_exist_while_it_is_renewed() {
    let mut rig = Rig::new();
    let lease = rig.grant(100, 0);
    rig.op(put_for("a", "v", Lifetime::Lease(lease))).unwrap();
    rig.op(put_for("b", "v", Lifetime::Lease(lease))).unwrap();
    rig.advance(99);
    assert_eq!(rig.run(Command::Renew { lease }), Ok(OpResult::Lease { lease, ttl_ms: 100, window: 0 }));
    rig.advance(99);
    assert_eq!(rig.get("a"), value("v", 1));
    rig.op(put("b", "w")).unwrap();
    rig.advance(1);
    assert_eq!((rig.get("a"), rig.get("b")), (None, value("w", 2)));
    assert_eq!(rig.run(Command::Renew { lease }), Err(KvError::LeaseExpired));
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let mut rig = Rig::new();
    let lease = rig.grant(100, 0);
    rig.op(put_for("k", "v", Lifetime::Lease(lease))).unwrap();
    assert_eq!(rig.run(Command::Revoke { lease }), Ok(OpResult::Done));
    assert_eq!(rig.get("k"), None);
    assert_eq!(rig.op(put("k", "w")), version(1));
    assert_eq!(rig.run(Command::Revoke { lease }), Err(KvError::LeaseExpired));
    assert_eq!(rig.op(put_for("k", "v", Lifetime::Lease(lease))), Err(KvError::LeaseExpired));
    rig.advance(1000);
    assert_eq!(rig.get("k"), value("w", 1));
    assert_eq!(rig.machine.next_deadline(), None);
}

#[test]
fn a_lease_has_a_limited_number_of_keys_which_are_removed_together() {
    let mut rig = Rig::new();
    let lease = rig.grant(100, 0);
    let put = |n: u64| put_for(&format!("k{n:04}"), "v", Lifetime::Lease(lease));
    for n in 0..LEASE_KEYS {
        rig.op(put(n)).unwrap();
    }
    assert_eq!(rig.op(put(0)), version(2), "the key already has this lease");
    let refused = rig.op(put(LEASE_KEYS));
    assert!(
        matches!(refused, Err(KvError::Limit { ref limit, .. }) if limit == "max_lease_keys"),
        "{refused:?}"
    );
    rig.restart_from_snapshot(1 << 20);
    rig.op(put_for("z", "v", Lifetime::Ttl(100))).unwrap();
    rig.advance(100);
    assert_eq!(
        (rig.get("z"), rig.machine.stats().keys),
        (value("v", 1), 1),
        "removing the lease reaches the limit of this step"
    );
    rig.advance(0);
    assert_eq!(rig.machine.stats().keys, 0);
}

#[test]
fn any_ttl_is_accepted() {
    let mut rig = Rig::new();
    rig.op(put_for("a", "v", Lifetime::Ttl(u64::MAX))).unwrap();
    rig.op(put_for("b", "v", Lifetime::Ttl(0))).unwrap();
    rig.advance(0);
    assert_eq!((rig.get("a"), rig.get("b")), (value("v", 1), None));
    rig.now_ms = u64::MAX;
    let lease = rig.grant(u64::MAX, 0);
    assert!(rig.run(Command::Renew { lease }).is_ok());
    rig.advance(0);
    assert_eq!(rig.run(Command::Renew { lease }), Err(KvError::LeaseExpired));
}

#[test]
fn the_next_deadline_is_the_earliest_of_keys_and_leases() {
    let mut rig = Rig::new();
    assert_eq!(rig.machine.next_deadline(), None);
    rig.op(put_for("k", "v", Lifetime::Ttl(300))).unwrap();
    assert_eq!(rig.machine.next_deadline(), Some(1300));
    rig.grant(200, 0);
    assert_eq!(rig.machine.next_deadline(), Some(1200));
    rig.grant(100, 1);
    assert_eq!(rig.machine.next_deadline(), Some(1100));
    rig.advance(300);
    assert_eq!(rig.machine.next_deadline(), None);
}

#[test]
fn a_restored_copy_removes_expired_keys_in_the_same_order() {
    let mut rig = Rig::new();
    let leases = [rig.grant(90, 0), rig.grant(80, 0)];
    for n in 0..EXPIRIES as u64 {
        rig.grant(50 + n % 3, 1);
        rig.op(put_for(&format!("t{n}"), "v", Lifetime::Ttl(70 + n % 5))).unwrap();
        rig.op(put_for(&format!("l{n}"), "v", Lifetime::Lease(leases[n as usize % 2]))).unwrap();
    }
    rig.now_ms += 100;
    let mut copy = Rig { machine: restored(&rig.machine, 500), ..rig };
    let mut rounds = 0;
    while rig.machine.next_deadline().is_some() {
        rig.advance(0);
        copy.advance(0);
        assert_eq!(copy.machine.stats(), rig.machine.stats());
        assert_eq!(copy.machine.hash(), rig.machine.hash());
        copy.restart_from_snapshot(500);
        rounds += 1;
    }
    assert_eq!((rounds, rig.machine.stats().keys, rig.machine.stats().leases), (3, 0, 0));
}

#[test]
fn removing_expired_keys_counts_as_effort() {
    let mut rig = Rig::new();
    for n in 0..10 {
        rig.op(put_for(&n.to_string(), "", Lifetime::Ttl(100))).expect("it fits");
    }
    rig.advance(100);
    assert_eq!(rig.machine.effort(), 10 * RECORD_OVERHEAD);
    rig.advance(100);
    assert_eq!(rig.machine.effort(), 0);
}
