//! Changes of rights in the log, and the revisions of the cluster's own keys.

use super::*;
use crate::access::{KeyRange, KeyRanges};
use crate::features::{PROGRESS, RIGHTS, TRANSACTIONS, VISITORS};

const OWN: &str = "_quorate/cluster";

#[test]
fn a_command_that_was_judged_before_a_change_of_rights_is_sent_back_and_can_be_repeated() {
    let mut rig = Rig::new();
    rig.run(Command::use_level(RIGHTS)).unwrap();
    rig.user = Some("ann");
    let stamp = Some(Stamp { session: rig.grant(1000, 8), seq: 1, acked_below: 1 });
    rig.user = None;
    rig.run(Command::RequireRights { map: 5 }).unwrap();
    rig.run(Command::RequireRights { map: 3 }).unwrap();
    rig.restart_from_snapshot(100);
    rig.op(put("of the leader", "")).unwrap();
    rig.user = Some("ann");
    let write = || Command::Do(put("a", "1"));
    for command in [write(), write().judged_by(4)] {
        assert_eq!(rig.log(stamp, command), Err(KvError::Deferred(RIGHTS_HAVE_CHANGED.to_owned())));
    }
    assert_eq!(rig.get("a"), None);
    assert_eq!(rig.log(stamp, write().judged_by(5)), version(1));
}

#[test]
fn a_new_store_has_revision_1_however_many_elections_it_took() {
    let mut rig = Rig::new();
    (1..=3).for_each(|index| rig.machine.skip(index));
    rig.run(Command::use_level(RIGHTS)).unwrap();
    rig.op(put(OWN, "1")).unwrap();
    assert_eq!(rig.machine.stats().revision, 1);

    // Fencing tokens must not fall in a store that is only empty again.
    let mut used = Rig::new();
    for op in [put("a", ""), delete("a")] {
        used.op(op).unwrap();
    }
    used.run(Command::use_level(RIGHTS)).unwrap();
    assert_eq!(used.machine.stats().revision, 2);
}

#[test]
fn the_keys_of_the_cluster_leave_the_history_and_the_others_stay() {
    let mut rig = Rig::new();
    rig.run(Command::use_level(TRANSACTIONS)).unwrap();
    for op in [put("a", "1"), put(OWN, "1"), put("a", "2")] {
        rig.op(op).unwrap();
    }
    let changes = |rig: &Rig| all_changes(&rig.machine, Changes::of(&Range::default(), 1)).unwrap();
    let before = changes(&rig);
    rig.run(Command::use_level(RIGHTS)).unwrap();
    rig.op(delete(OWN)).unwrap();
    assert_eq!(rig.machine.stats().revision, 4);
    let stats = rig.machine.stats();
    rig.restart_from_snapshot(100);
    assert_eq!(rig.machine.stats(), stats);
    assert_eq!(before.len(), 2);
    assert_eq!(changes(&rig), before);
}

#[test]
fn a_role_can_end_a_lease_whose_key_waits_for_its_lock() {
    let mut rig = Rig::new();
    rig.run(Command::use_level(RIGHTS)).unwrap();
    let role = KeyRanges::from(vec![KeyRange(bytes("app/"), bytes("app0"))]);
    let restrictions =
        Restrictions { writable: Some(Default::default()), writable_ranges: role, ..Restrictions::default() };
    for (key, is_allowed) in [("{app/job}//LEASE", true), ("{other}//LEASE", false), ("{app/job}//x", false)]
    {
        rig.user = None;
        let lease = rig.grant(1000, 0);
        rig.op(put_for(&key.replace("LEASE", &lease.to_string()), "", Lifetime::Lease(lease))).unwrap();
        rig.user = Some("ann");
        assert_eq!(
            rig.run(Command::Revoke { lease }.restricted(restrictions.clone())).is_ok(),
            is_allowed,
            "{key}"
        );
    }
}

#[test]
fn an_owner_needs_the_right_to_write_the_keys_of_its_lease_once_all_replicas_check_that() {
    for (level, prefix, is_allowed) in
        [(PROGRESS, "b/", true), (VISITORS, "b/", false), (VISITORS, "a/", true)]
    {
        let mut rig = Rig::new();
        rig.run(Command::use_level(level)).unwrap();
        rig.user = Some("ann");
        let lease = rig.grant(1000, 0);
        for key in ["a/1", "{a/lock}//any"] {
            rig.op(put_for(key, "", Lifetime::Lease(lease))).unwrap();
        }
        let restrictions =
            Restrictions { writable: Some([prefix.to_owned()].into()), ..Restrictions::default() };
        for command in [Command::Renew { lease }, Command::Revoke { lease }] {
            assert_eq!(
                rig.run(command.restricted(restrictions.clone())).is_ok(),
                is_allowed,
                "{level} {prefix}"
            );
        }
    }
}

#[test]
fn restrictions_have_only_the_fields_of_their_level_and_each_in_its_position() {
    const EMPTY_ARRAY: u8 = 0x90;
    for (judged_by, borrows_session, fields) in [(0, false, 4), (7, false, 5), (0, true, 6), (7, true, 6)] {
        let restrictions = Restrictions { judged_by, borrows_session, ..Restrictions::default() };
        let encoded = rmp_serde::to_vec(&restrictions).unwrap();
        assert_eq!(encoded[0], EMPTY_ARRAY + fields);
        assert_eq!(crate::messagepack::from_slice::<Restrictions>(&encoded).unwrap(), restrictions);
    }
}
