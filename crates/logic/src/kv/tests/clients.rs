//! What each client holds, the reserves, and the queues of locks.

use super::*;
use crate::clients::{ClientName, Held};
use crate::features::CLIENTS;
use crate::kv::{ClientRules, Limits, named};

fn rig() -> Rig {
    let mut rig = Rig::new();
    assert_eq!(rig.run(Command::use_level(CLIENTS)), Ok(OpResult::Done));
    rig
}

fn of(user: &str, host: &str, few: u64, command: Command) -> Command {
    let rules = ClientRules { name: ClientName::new(user, host), few, max_remembered_bytes: 64 << 10 };
    let no_growth = few > 0;
    command.restricted(Restrictions { no_growth, client: Some(Box::new(rules)), ..Restrictions::default() })
}

fn grant(revision: u64) -> Command {
    Command::GrantWithId { lease: LeaseId { shard: SHARD, revision }, ttl_ms: 1000 }
}

fn leased_put(key: &str, value: &str, revision: u64) -> Command {
    let lifetime = Lifetime::Lease(LeaseId { shard: SHARD, revision });
    Command::Do(Op::Put { key: key.to_owned().into(), value: value.to_owned().into(), lifetime })
}

fn holdings(machine: &Machine) -> Vec<(ClientName, Held)> {
    machine.freeze().holdings().map(|(name, load)| (ClientName::clone(&name), load.held)).collect()
}

fn restored(machine: &Machine) -> Machine {
    let frozen = machine.freeze();
    let restorer =
        frozen.chunks(1 << 10).try_fold(Restorer::new(SHARD), |restorer, chunk| restorer.chunk(&chunk));
    restorer.and_then(Restorer::finish).expect("the snapshot is intact")
}

#[test]
fn holdings_survive_a_snapshot_and_end_with_their_leases() {
    let mut rig = rig();
    rig.run(of("", "a", 0, grant(1))).expect("a lease");
    rig.user = Some("bob");
    rig.run(of("bob", "a", 0, Command::Grant { ttl_ms: 1000, window: 1 })).expect("a session");
    rig.run(grant(9)).expect("a lease of an earlier level");
    let put = of("bob", "a", 0, Command::Do(Op::put("key", "")));
    rig.log(Some(named::stamp(SHARD, 1, 1)), put).expect("a remembered put");
    let lease = Held { leases: 1, ..Held::default() };
    let remembered_bytes = rig.machine.stats().remembered_bytes;
    let expected = [
        (ClientName::new("", "a"), lease),
        (ClientName::new("bob", ""), lease),
        (ClientName::new("bob", "a"), Held { leases: 0, sessions: 1, remembered_bytes }),
    ];
    assert_eq!(holdings(&rig.machine), expected);
    assert_eq!(holdings(&restored(&rig.machine)), expected);
    rig.advance(named::TTL_MS);
    assert_eq!(holdings(&rig.machine), []);
}

#[test]
fn only_a_list_of_leases_names_their_clients() {
    let mut rig = rig();
    rig.run(of("bob", "a", 0, grant(1))).expect("a lease");
    let read = |op| rig.machine.read(&op).expect("a read").result;
    let OpResult::Leases { leases, .. } = read(Op::Leases { after: None }) else { panic!("a list") };
    assert_eq!((&*leases[0].user, &*leases[0].host), ("bob", "a"));
    let one = read(Op::Lease { lease: leases[0].lease, keys: None });
    assert!(
        matches!(one, OpResult::LeaseStatus { status: Some(it), .. } if it.user.is_empty() && it.host.is_empty())
    );
}

#[test]
fn the_reserves_serve_only_those_who_hold_little_at_all_their_hosts() {
    let mut rig = rig();
    for (revision, host) in [(1, "a"), (2, "b"), (3, "c")] {
        rig.run(of("bob", host, 0, grant(revision))).expect("within the limit");
    }
    assert!(matches!(rig.run(of("bob", "d", 2, grant(4))), Err(KvError::Limit { .. })));
    assert!(matches!(rig.run(of("bob", "a", 2, leased_put("lock//7:1", "", 1))), Err(KvError::Limit { .. })));
    for revision in [4, 5] {
        rig.run(of("ann", "a", 2, grant(revision))).expect("from the reserve");
    }
    rig.run(of("ann", "a", 2, leased_put("lock//7:5", "", 5))).expect("from the reserve");
    assert!(rig.run(of("ann", "a", 2, grant(6))).is_err());
    rig.run(of("", "a", 2, grant(6))).expect("a host without a user is another holder");
}

#[test]
fn only_the_entries_of_locks_fit_into_a_full_store() {
    let limits = Limits { max_store_bytes: 1 << 20, ..Limits::default() };
    let fits = |command, bytes| {
        let stats = crate::kv::Stats { bytes, lock_bytes: bytes, ..Default::default() };
        limits.has_lock_reserve(&command, &stats, |lease| lease.revision as i64 + 0x400)
    };
    assert!(fits(leased_put("lock//7:26", "", 26), 1 << 20) && fits(leased_put("lock/41a", "", 26), 1 << 20));
    assert!(!fits(leased_put("lock//7:26", "", 26), 17 << 16), "the reserve is used up");
    assert!(!fits(leased_put("service", "", 26), 1 << 20));
    assert!(!fits(leased_put("lock//7:26", &"x".repeat(4000), 26), 1 << 20));
}

#[test]
fn only_locks_use_up_their_reserve() {
    let limits = Limits { max_store_bytes: 32 << 10, ..Limits::default() };
    let etcd_id = |lease: LeaseId| lease.revision as i64 + 0x400;
    for end in ["//7:26", "/41a"] {
        let mut rig = rig();
        rig.run(grant(26)).expect("a lease");
        rig.run(leased_put("data", &"x".repeat(64 << 10), 26)).expect("the store itself has no limit");
        let entry = |number| leased_put(&format!("lock-{number}{end}"), "", 26);
        let mut count = 0;
        while count < 100 && limits.has_lock_reserve(&entry(count), &rig.machine.stats(), etcd_id) {
            rig.run(entry(count)).expect("the lease exists");
            count += 1;
        }
        assert_eq!(count, 15, "entries of about 140 bytes in a reserve of 2 KiB");
        assert_eq!(restored(&rig.machine).stats(), rig.machine.stats());
        rig.run(Command::Do(Op::Delete { key: format!("lock-0{end}").into() })).expect("it is released");
        assert!(limits.has_lock_reserve(&entry(count), &rig.machine.stats(), etcd_id));
    }
}

#[test]
fn remembered_requests_stop_at_their_limit_and_leave_a_reserve() {
    let mut rig = rig();
    let mut put = |host: &str, name| {
        rig.log(Some(named::stamp(SHARD, name, 1)), of("", host, 0, Command::Do(Op::put("key", ""))))
    };
    let accepted = (0..1000).filter(|name| put("careless", *name).is_ok()).count();
    assert!((100..200).contains(&accepted), "{accepted}");
    assert_eq!(put("careless", 0), Ok(OpResult::Version(1)), "a repetition gets its reply");
    assert!(put("other", 1000).is_ok());
    assert!(rig.machine.stats().bytes < 66 << 10, "a refusal must leave nothing behind");
}

#[test]
fn the_status_names_the_holder_of_a_lock_beside_many_leased_keys() {
    let mut rig = rig();
    for revision in 1..=3 {
        rig.run(grant(revision)).expect("a lease");
    }
    for number in 0..2500 {
        rig.run(leased_put(&format!("key{number}"), "", 2)).expect("a put");
    }
    rig.run(leased_put("lock//7:3", "holder", 3)).expect("a put");
    rig.run(leased_put("lock//7:1", "waiter", 1)).expect("a put");
    let shown =
        |machine: &Machine| Vec::from_iter(machine.locks().into_values().map(|it| (it.owner, it.waiting)));
    assert_eq!(shown(&rig.machine), [("holder".to_owned(), 1)]);
    assert_eq!(shown(&restored(&rig.machine)), shown(&rig.machine));
    rig.run(Command::Revoke { lease: LeaseId { shard: SHARD, revision: 3 } }).expect("a release");
    assert_eq!(shown(&rig.machine), [("waiter".to_owned(), 0)]);
    rig.advance(1000);
    assert_eq!(shown(&rig.machine), []);
}

#[test]
fn a_selection_of_sizes_has_no_values_and_fills_its_page() {
    let mut rig = rig();
    for (key, length) in [("a", 0), ("b", 70_000), ("c", 5)] {
        rig.op(Op::put(key, vec![7; length])).expect("a put");
    }
    let select = Select { sizes: true, ..Range { max_bytes: 100, ..Range::default() }.into() };
    let result = rig.machine.read(&Op::Select(Box::new(select))).expect("a read").result;
    let OpResult::Selected { records, more: false, .. } = result else { panic!("{result:?}") };
    assert_eq!(Vec::from_iter(records.iter().map(|record| &record.value)), ["0", "70000", "5"]);
}

#[test]
fn a_selection_of_the_starts_of_values_fills_its_page() {
    let mut rig = rig();
    for (key, value) in [("a", ""), ("b", &*"long".repeat(20_000)), ("c", "short")] {
        rig.op(Op::put(key, value)).expect("a put");
    }
    let select = Select { value_bytes: 5, ..Range { max_bytes: 100, ..Range::default() }.into() };
    let result = rig.machine.read(&Op::Select(Box::new(select))).expect("a read").result;
    let OpResult::Selected { records, more: false, .. } = result else { panic!("{result:?}") };
    assert_eq!(Vec::from_iter(records.iter().map(|record| &record.value)), ["", "longl", "short"]);
}
