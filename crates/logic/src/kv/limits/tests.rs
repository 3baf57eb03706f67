use super::*;
use crate::capacity::{Bound, StoreLimit};
use crate::ids::NodeId;
use crate::kv::op::{LeaseId, Range};
use crate::kv::tests::{SHARD, bytes, delete, put, put_for};

fn rejected(limits: &Limits, command: Command, stats: &Stats) -> String {
    match limits.admit(command, stats) {
        Err(KvError::Limit { limit, max, asked, .. }) => {
            assert!(asked > max);
            limit
        }
        Err(KvError::Operation { position, error }) => format!("{position}: {error}"),
        other => panic!("not rejected: {other:?}"),
    }
}

fn small() -> Limits {
    Limits {
        max_key_bytes: 4,
        max_value_bytes: 8,
        max_txn_ops: 2,
        max_txn_bytes: 12,
        max_store_bytes: 1000,
        max_leases: 2,
        ..Limits::default()
    }
}

fn txn(then: Vec<Op>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

#[test]
fn sizes_are_checked() {
    let (limits, stats) = (small(), Stats::default());
    let one = |op| rejected(&limits, Command::Do(op), &stats);
    assert_eq!(one(put("12345", "")), "max_key_bytes");
    assert_eq!(one(delete("12345")), "max_key_bytes");
    assert_eq!(one(put("1234", "123456789")), "max_value_bytes");
    assert_eq!(one(put_for("k", "", Lifetime::Ttl(u64::MAX))), "max_key_ttl_ms");
    let several = |ops| rejected(&limits, txn(ops), &stats);
    assert_eq!(several(vec![put("k", ""); 3]), "max_txn_ops");
    assert_eq!(several(vec![put("123", "1234"); 2]), "max_txn_bytes");
    assert!(several(vec![put("k", ""), put("12345", "")]).starts_with("1: key size 5"));
    let compare = vec![Compare::version("12345", 1)];
    assert_eq!(rejected(&limits, Command::Txn(Txn { compare, ..Txn::default() }), &stats), "max_key_bytes");
    let fine = txn(vec![put("1234", "12"); 2]);
    assert_eq!(limits.admit(fine.clone(), &stats), Ok(fine));
}

/// Programs of these releases tell the limits of the store apart by their texts.
#[test]
fn a_full_store_is_described_as_the_releases_up_to_5d6c033_expect() {
    for (bound, name) in [(Bound::Disk, "set by the disk of n2"), (Bound::Memory, "set by the memory of n2")]
    {
        let limits = Limits { store_limit: StoreLimit::new(1000, bound).name(NodeId(2)), ..small() };
        let full = Stats { bytes: 1000, ..Stats::default() };
        let error = KvError::Limit { limit: name.into(), what: "store size".into(), max: 1000, asked: 1130 };
        assert_eq!(limits.admit(Command::Do(put("k", "v")), &full), Err(error));
    }
}

#[test]
fn a_full_store_accepts_commands_that_do_not_make_it_grow() {
    let limits = small();
    let stats = Stats { bytes: 1000 - 128 - 3, ..Stats::default() };
    assert!(limits.admit(Command::Do(put("k", "vv")), &stats).is_ok());
    assert_eq!(rejected(&limits, Command::Do(put("k", "vvv")), &stats), "max_store_bytes");
    assert_eq!(
        rejected(&limits, Command::Txn(Txn { or_else: vec![put("k", "vvv")], ..Txn::default() }), &stats),
        "max_store_bytes"
    );
    let incr = |key| Command::Do(Op::Incr { key: bytes(key), by: 1 });
    let stats = Stats { bytes: 1000 - 128 - 21, ..stats };
    assert!(limits.admit(incr("k"), &stats).is_ok());
    assert_eq!(rejected(&limits, incr("kk"), &stats), "max_store_bytes");
    let full = Stats { bytes: 5000, ..stats };
    let lease = LeaseId { shard: SHARD, revision: 1 };
    for command in [
        Command::Do(delete("k")),
        Command::Txn(Txn {
            compare: vec![Compare::version("k", 1)],
            then: vec![delete("k")],
            or_else: vec![],
        }),
        Command::Renew { lease },
        Command::Revoke { lease },
        Command::Advance,
    ] {
        assert_eq!(limits.admit(command.clone(), &full), Ok(command));
    }
}

/// An administrator must be able to add a node with more space, or to remove a user.
#[test]
fn the_cluster_map_can_always_be_changed() {
    let (limits, full) = (small(), Stats { bytes: 5000, ..Stats::default() });
    let earlier = format!("{MAP_KEY}/7");
    let change = Txn {
        compare: vec![Compare::version(MAP_KEY, 1)],
        then: vec![put(MAP_KEY, "the newest map"), put(&earlier, "the one before")],
        or_else: Vec::new(),
    };
    assert_eq!(limits.admit(Command::Txn(change.clone()), &full), Ok(Command::Txn(change)));
    let get = |key: &str| Op::Get { key: bytes(key) };
    assert_eq!(limits.admit_read(get(MAP_KEY)), Ok(get(MAP_KEY)));
    // Clients can read the map, but that does not exempt them from the limits.
    let read_and_put = txn(vec![get(MAP_KEY), put("k", "")]);
    assert_eq!(rejected(&limits, read_and_put, &full), "max_txn_bytes");
}

#[test]
fn the_server_sets_the_ttl_and_window_of_a_session() {
    let limits = Limits { session_ttl_ms: 5, session_window: 6, ..small() };
    let stats = Stats { leases: 1, ..Stats::default() };
    let grant = |ttl_ms, window| Command::Grant { ttl_ms, window };
    for (asked, given) in [(grant(0, 9), grant(5, 6)), (grant(u64::MAX, 2), grant(5, 2))] {
        assert_eq!(limits.admit(asked, &stats), Ok(given));
    }
}

#[test]
fn sessions_have_a_reserve_that_leases_cannot_take() {
    let (limits, open) = (small(), Command::Grant { ttl_ms: 0, window: 9 });
    let stats =
        |others, sessions| Stats { leases: others + sessions, sessions, bytes: 5000, ..Stats::default() };
    for (others, most) in [(0, SESSION_RESERVE + 2), (2, SESSION_RESERVE), (10_000, SESSION_RESERVE)] {
        assert!(limits.admit(open.clone(), &stats(others, most - 1)).is_ok(), "{others}");
        assert_eq!(rejected(&limits, open.clone(), &stats(others, most)), "max_leases");
    }
}

#[test]
fn a_client_can_neither_restrict_a_command_nor_renew_without_bound() {
    let renew = |count| Command::RenewMany { leases: vec![LeaseId { shard: SHARD, revision: 1 }; count] };
    let full = Stats { bytes: 5000, leases: 9, ..Stats::default() };
    assert!(small().admit(renew(caps::RENEWALS), &full).is_ok());
    let restricted = Command::Restricted { command: Box::new(renew(1)), restrictions: Default::default() };
    for command in [renew(caps::RENEWALS + 1), restricted] {
        assert!(matches!(small().admit(command, &full), Err(KvError::Malformed(_))));
    }
}

#[test]
fn a_short_ttl_is_raised_and_a_long_one_rejected() {
    let (limits, stats) = (small(), Stats::default());
    let grant = |ttl_ms| Command::Grant { ttl_ms, window: 0 };
    assert_eq!(limits.admit(grant(1), &stats), Ok(grant(500)));
    assert_eq!(limits.admit(grant(501), &stats), Ok(grant(501)));
    assert_eq!(rejected(&limits, grant(u64::MAX), &stats), "max_lease_ttl_ms");
    assert_eq!(rejected(&limits, grant(500), &Stats { leases: 2, ..stats }), "max_leases");
}

#[test]
fn a_range_gets_the_size_limit_of_the_server() {
    let limits = Limits { max_reply_bytes: 100, ..small() };
    let range = |max_bytes| Op::Range(Range { start: bytes("a"), max_bytes, ..Range::default() });
    assert_eq!(limits.admit_read(range(0)), Ok(range(100)));
    assert_eq!(limits.admit_read(range(7)), Ok(range(7)));
    assert_eq!(limits.admit_read(range(101)), Ok(range(100)));
    assert!(limits.admit_read(Op::Get { key: bytes("12345") }).is_err());
    assert!(limits.admit_read(Op::Range(Range::version_of(&bytes("1234")))).is_ok());
    assert!(limits.admit_read(Op::Range(Range::version_of(&bytes("12345")))).is_err());
}
