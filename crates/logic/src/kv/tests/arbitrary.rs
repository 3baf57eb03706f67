//! Random commands on few keys, sessions and leases, so that they affect each other.

use proptest::prelude::*;

use super::*;
use crate::kv::op::LockKeys;

const KEYS: &[&str] =
    &["", "a", "ab", "b", "a key that is too long to be stored inline", "_quorate/x", "a//1:2"];

fn key() -> impl Strategy<Value = Bytes> {
    proptest::sample::select(KEYS).prop_map(bytes)
}

fn small_bytes() -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(any::<u8>(), 0..12).prop_map(Bytes::from)
}

/// Early revisions, some of which opened a session or granted a lease.
fn revision() -> impl Strategy<Value = u64> {
    1..24u64
}

fn lease() -> impl Strategy<Value = LeaseId> {
    revision().prop_map(|revision| LeaseId { shard: SHARD, revision })
}

fn lifetime() -> impl Strategy<Value = Lifetime> {
    prop_oneof![
        3 => Just(Lifetime::Forever),
        2 => (0..60u64).prop_map(Lifetime::Ttl),
        4 => lease().prop_map(Lifetime::Lease),
    ]
}

fn range() -> impl Strategy<Value = Range> {
    let lock_keys = prop_oneof![Just(LockKeys::Included), Just(LockKeys::Excluded)];
    (key(), key(), 0..3u32, any::<bool>(), lock_keys).prop_map(
        |(start, end, max_keys, keys_only, lock_keys)| Range {
            start,
            end,
            max_keys,
            max_bytes: 0,
            keys_only,
            lock_keys,
        },
    )
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (key(), small_bytes(), lifetime())
            .prop_map(|(key, value, lifetime)| Op::Put { key, value, lifetime }),
        2 => (key(), small_bytes()).prop_map(|(key, value)| Op::Append { key, value }),
        2 => key().prop_map(|key| Op::Delete { key }),
        2 => (key(), prop_oneof![-9..9i64, Just(i64::MAX)]).prop_map(|(key, by)| Op::Incr { key, by }),
        1 => key().prop_map(|key| Op::Get { key }),
        1 => range().prop_map(Op::Range),
    ]
}

fn revisions() -> impl Strategy<Value = Revisions> {
    let bounded = (0..40u64, 0..60u64).prop_map(|(min, max)| Revisions { min, max });
    prop_oneof![3 => Just(Revisions::default()), 1 => bounded]
}

pub(in crate::kv) fn select() -> impl Strategy<Value = Select> {
    let order = proptest::sample::select(vec![
        Order::Key,
        Order::Version,
        Order::Created,
        Order::Modified,
        Order::Value,
    ]);
    let at = prop_oneof![1 => Just(0), 2 => 0..50u64];
    let flags = (any::<bool>(), proptest::bool::weighted(0.1), any::<bool>());
    (range(), at, flags, order, 0..2u64, revisions(), revisions()).prop_map(
        |(range, at, (count, count_only, reverse), order, offset, created, modified)| Select {
            range,
            at,
            count,
            count_only,
            order,
            reverse,
            offset,
            created,
            modified,
            sizes: false,
            value_bytes: 0,
        },
    )
}

/// Any operation that a command can have, with transactions nested up to this depth.
fn any_op(depth: u32) -> BoxedStrategy<Op> {
    let flat = prop_oneof![
        12 => op(),
        2 => select().prop_map(|select| Op::Select(Box::new(select))),
        1 => (key(), key()).prop_map(|(start, end)| Op::DeleteRange { start, end }),
        1 => (key(), small_bytes()).prop_map(|(key, value)| Op::SetValue { key, value }),
        1 => (key(), lifetime()).prop_map(|(key, lifetime)| Op::SetLifetime { key, lifetime }),
    ];
    match depth {
        0 => flat.boxed(),
        _ => prop_oneof![6 => flat, 1 => any_txn(depth - 1).prop_map(|txn| Op::Txn(Box::new(txn)))].boxed(),
    }
}

pub(super) fn any_txn(depth: u32) -> impl Strategy<Value = Txn> {
    let target = prop_oneof![
        proptest::option::of(lease()).prop_map(Target::Lease),
        any::<bool>().prop_map(Target::Empty),
        (0..40u64).prop_map(Target::Changed),
    ];
    let newer = (compare(), target).prop_map(|(compare, target)| Compare { target, ..compare });
    let any_compare = prop_oneof![2 => compare(), 1 => newer];
    let ops = || proptest::collection::vec(any_op(depth), 0..4);
    (proptest::collection::vec(any_compare, 0..2), ops(), ops()).prop_map(|(compare, then, or_else)| Txn {
        compare,
        then,
        or_else,
    })
}

/// Any command, also those that start the history.
fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        20 => command(),
        10 => any_op(2).prop_map(Command::Do),
        10 => any_txn(2).prop_map(Command::Txn),
        1 => (lease(), 1..80u64).prop_map(|(lease, ttl_ms)| Command::GrantWithId { lease, ttl_ms }),
        1 => (0..40u64).prop_map(|below| Command::Compact { below }),
        1 => Just(Command::use_level(crate::features::STORE_LEVELS)),
        1 => prop_oneof![
            Just(Command::use_level(crate::features::RIGHTS)),
            Just(Command::use_level(crate::features::VISITORS)),
            (0..3u64).prop_map(|map| Command::RequireRights { map }),
        ],
        1 => prop_oneof![
            Just(Command::use_level(crate::features::PROGRESS)),
            proptest::bool::weighted(0.4).prop_map(|on| Command::SetReadOnly { on }),
        ],
        1 => (0..8000u64).prop_map(|bytes| Command::LimitHistory { bytes }),
        1 => prop_oneof![
            Just(Command::use_level(crate::features::TERM_NUMBERS)),
            Just(Command::use_level(crate::features::LOCK_KEYS)),
            (1..4u64, 0..9u64).prop_map(|(term, unix_ms)| Command::NumberTerm { term, unix_ms }),
        ],
        1 => renewals(),
        8 => (prop_oneof![8 => command(), 1 => renewals()], restrictions())
            .prop_map(|(command, restrictions)| command.restricted(restrictions)),
    ]
}

fn renewals() -> impl Strategy<Value = Command> {
    proptest::collection::vec(lease(), 0..5).prop_map(|leases| Command::RenewMany { leases })
}

fn restrictions() -> impl Strategy<Value = Restrictions> {
    let prefixes =
        proptest::collection::btree_set(proptest::sample::select(KEYS).prop_map(String::from), 0..3);
    let bound = || proptest::sample::select(KEYS).prop_map(bytes::Bytes::from);
    let range = (bound(), bound()).prop_map(|(start, end)| crate::access::KeyRange(start, end));
    let ranges = proptest::collection::vec(range, 0..3).prop_map(crate::access::KeyRanges::from);
    let part = |name| proptest::sample::select(vec!["", name]);
    let client = (part("ann"), part("host"), 0..3u64).prop_map(|(user, host, few)| {
        Box::new(crate::kv::ClientRules {
            name: crate::clients::ClientName::new(user, host),
            few,
            ..Default::default()
        })
    });
    (
        proptest::option::of(prefixes),
        any::<bool>(),
        ranges,
        any::<bool>(),
        0..4u64,
        proptest::bool::weighted(0.2),
        proptest::option::of(client),
    )
        .prop_map(
            |(writable, no_growth, writable_ranges, shares_leases, judged_by, borrows_session, client)| {
                Restrictions {
                    writable,
                    no_growth,
                    writable_ranges,
                    shares_leases,
                    judged_by,
                    borrows_session,
                    client,
                }
            },
        )
}

/// A step of one of two loads.
fn load() -> impl Strategy<Value = Command> {
    let key = key().prop_filter("a load refuses it", |key| !key.starts_with(b"_quorate/"));
    let record = (key, small_bytes(), 0..4u64, 1..20u64, 0..20u64, lifetime()).prop_map(
        |(key, value, version, created, later, lifetime)| Record {
            key,
            value,
            version,
            created,
            modified: created + later,
            lifetime,
        },
    );
    let owner = proptest::option::of(Just("ann".to_owned()));
    let lease =
        (lease(), 1..80u64, owner).prop_map(|(lease, ttl_ms, owner)| LoadedLease::new(lease, ttl_ms, owner));
    let write = (1..4u64, proptest::collection::vec(lease, 0..16), proptest::collection::vec(record, 0..4));
    let step = prop_oneof![
        2 => (0..3u64).prop_map(|backup| LoadStep::Begin { backup }),
        6 => write.prop_map(|(number, leases, records)| LoadStep::Write { number, leases, records }),
        1 => range().prop_map(LoadStep::Read),
        1 => (0..50u64).prop_map(|after| LoadStep::Open { after }),
    ];
    (prop_oneof![5 => Just(1), 1 => Just(2)], step)
        .prop_map(|(attempt, step)| Command::Load { attempt, step: Box::new(step) })
}

/// Like [`log`], but some logs have loads. All of them leave the store open.
pub(in crate::kv) fn log_with_loads(length: usize) -> impl Strategy<Value = Vec<LogCommand>> {
    let loads = proptest::collection::vec((load(), 0..3usize), 4..16);
    (log(length), proptest::option::weighted(0.3, (loads, 0..8usize))).prop_map(|(mut log, loads)| {
        let Some((loads, mut position)) = loads else { return log };
        let command = |attempt, step| Command::Load { attempt, step: Box::new(step) };
        let leases: Vec<_> =
            (1..24).map(|revision| LoadedLease::new(LeaseId { shard: SHARD, revision }, 60, None)).collect();
        let writes =
            (1..5).map(|number| LoadStep::Write { number, leases: leases.clone(), records: Vec::new() });
        let end = writes
            .chain([LoadStep::Open { after: 30 }])
            .flat_map(|step| [1, 2].map(|it| (command(it, step.clone()), 0)));
        for (command, gap) in
            [(command(1, LoadStep::Begin { backup: 0 }), 0)].into_iter().chain(loads).chain(end)
        {
            position = log.len().min(position + gap);
            log.insert(position, LogCommand::new(0, None, command));
            position += 1;
        }
        log
    })
}

fn compare() -> impl Strategy<Value = Compare> {
    let target = prop_oneof![
        4 => (0..4u64).prop_map(Target::Version),
        1 => (0..40u64).prop_map(Target::Created),
        1 => (0..40u64).prop_map(Target::Modified),
        1 => small_bytes().prop_map(Target::Value),
    ];
    let relation = proptest::sample::select(vec![
        Relation::Equal,
        Relation::NotEqual,
        Relation::Less,
        Relation::Greater,
    ]);
    let end = prop_oneof![3 => Just(Bytes::new()), 1 => key()];
    (key(), target, relation, end).prop_map(|(key, target, result, range_end)| Compare {
        key,
        target,
        result,
        range_end,
    })
}

fn txn() -> impl Strategy<Value = Txn> {
    let ops = || proptest::collection::vec(op(), 0..4);
    (proptest::collection::vec(compare(), 0..3), ops(), ops()).prop_map(|(compare, then, or_else)| Txn {
        compare,
        then,
        or_else,
    })
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        12 => op().prop_map(Command::Do),
        6 => txn().prop_map(Command::Txn),
        5 => (1..80u64, 0..5u32).prop_map(|(ttl_ms, window)| Command::Grant { ttl_ms, window }),
        2 => lease().prop_map(|lease| Command::Renew { lease }),
        2 => lease().prop_map(|lease| Command::Revoke { lease }),
        4 => Just(Command::Advance),
        1 => (0..60u64).prop_map(|to| Command::RaiseRevision { to }),
    ]
}

fn stamp() -> impl Strategy<Value = Stamp> {
    (lease(), 0..8u64, 0..4u64).prop_map(|(session, seq, acked_below)| Stamp { session, seq, acked_below })
}

/// A command with a random time.
pub(in crate::kv) fn log_command() -> impl Strategy<Value = LogCommand> {
    // Never reached by these commands, because the model has no limits.
    let max = proptest::option::of(10_000..1_000_000u64);
    let user =
        proptest::option::of(proptest::sample::select(&["", "", "ann", "bob"][..]).prop_map(String::from));
    let label =
        proptest::option::weighted(0.8, (0..50u64, proptest::sample::select(&["", "ann", "bob"][..])));
    let command = (any_command(), label).prop_map(|(command, label)| match label {
        Some((unix_ms, by)) => command.labeled(unix_ms, by.to_owned()),
        None => command,
    });
    (0..200u64, proptest::option::of(stamp()), max, command, user).prop_map(
        |(time_ms, stamp, max_value_bytes, command, user)| LogCommand {
            time_ms,
            stamp,
            command,
            max_value_bytes,
            user,
        },
    )
}

/// A log whose first entries open sessions and grant leases, and whose time advances slowly and sometimes goes
/// backwards.
pub(in crate::kv) fn log(length: usize) -> impl Strategy<Value = Vec<LogCommand>> {
    let steps = proptest::collection::vec((log_command(), command(), -3..6i64), 1..length);
    // The first entries are those of a cluster below the feature level of the history.
    (steps, prop_oneof![0..20usize, 0..2 * length]).prop_map(|(steps, old_entries)| {
        let mut now = 0i64;
        let steps = steps.into_iter().enumerate().map(|(position, (mut command, old_command, step))| {
            if position < old_entries {
                command.command = old_command;
            }
            now = (now + step).max(0);
            command.time_ms = now as u64;
            if position < 6 {
                command.stamp = None;
                let window = if position % 2 == 0 { 4 } else { 0 };
                command.command = Command::Grant { ttl_ms: 40 + position as u64 * 20, window };
            }
            command
        });
        steps.collect()
    })
}
