//! The scenarios of the MIT 6.5840 key/value labs on simulated clusters of real nodes in virtual time. Test names,
//! numbers of servers, faults and limits are those of the course. There are the versioned server and the lock of
//! 2025, the replicated state machine and the replicated store of 2025, the replicated store of 2022, and the sharded
//! stores and their controllers of both years.
//!
//! ```text
//!   scenario                      one file for each part of the course
//!      |
//!     lab: network, crashes, partitions, time        explains how the course's network is simulated
//!      |
//!   clients of the library (races, appends, locks); raw connections for Submit
//!      |
//!   sim::Cluster: real nodes, supervision, networking, log and snapshots on one thread
//! ```
//!
//! Where a check of the course is weak, the one here is stricter and says so. A history that cannot be checked fails
//! the run. At the end of each run, the Raft invariants that the simulation checks must have held.
//!
//! `QUORATE_SEED_FACTOR=1000 cargo test --test store labs -- --nocapture` draws more seeds, and prints the times.

mod appends;
mod controller;
mod counter;
mod groups;
mod lab;
mod locks;
mod raw;
mod rsm;
mod sharded;
mod sharded_2022;
mod single;
mod versioned;

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use lab::{Lab, Setup};
use quorate::internal::sim::simulate;

/// The maximum virtual duration of a scenario.
const LIMIT: Duration = Duration::from_secs(120);
/// One seed of all scenarios takes minutes, so only a larger `QUORATE_SEED_FACTOR` than this draws a second one.
const FACTOR_PER_SEED: u64 = 8;

type Body = fn(Rc<Lab>) -> Pin<Box<dyn Future<Output = ()>>>;

/// A row of the tables below.
struct Scenario {
    name: &'static str,
    setup: Setup,
    body: Body,
}

impl Scenario {
    fn play_on_all_seeds(&self) {
        seeds::play_all(self.name, seeds::draw_fraction(1, FACTOR_PER_SEED), |seed| self.play(seed));
    }

    /// Runs the scenario with one seed. Returns its virtual duration.
    fn play(&self, seed: u64) -> Duration {
        let (setup, body) = (self.setup, self.body);
        let played = catch_unwind(AssertUnwindSafe(|| {
            simulate(async move || {
                let lab = Lab::start(seed, setup).await;
                body(lab.clone()).await;
                lab.finish()
            })
        }));
        match played {
            Ok(time) => {
                assert!(time <= LIMIT, "{} took {time:?} with seed {seed}", self.name);
                time
            }
            Err(cause) => {
                println!("REPRODUCE WITH: QUORATE_SEED={seed} cargo test --test store {}", self.name);
                std::panic::resume_unwind(cause);
            }
        }
    }
}

/// Scenarios whose limits on the sizes of snapshots and logs assume a store that keeps only its current keys.
const WITHOUT_HISTORY: &[&str] = &["TestSnapshot4C", "TestSnapshotSize3B", "TestSnapshotSize4C"];

/// Defines a test for each scenario: `name: servers, network, snapshots => body`. `network` is reliable, quick
/// (reliable, with low latency for every seed) or unreliable; `snapshots` is `NONE` or the course's `maxraftstate`.
macro_rules! scenarios {
    ($($name:ident: $servers:literal, $network:ident, $snapshots:expr => $body:path $([$($argument:expr),*])?;)*) => {
        scenarios!(1, 1; $($name: $servers, $network, $snapshots => $body $([$($argument),*])?;)*);
    };
    ($shards:literal, $groups:literal; $($name:ident: $servers:literal, $network:ident, $snapshots:expr => $body:path $([$($argument:expr),*])?;)*) => {
        $(#[test]
        #[allow(non_snake_case, reason = "the course's name")]
        fn $name() {
            Scenario {
                name: stringify!($name),
                setup: Setup {
                    servers: $servers,
                    shards: $shards,
                    groups: $groups,
                    reliable: stringify!($network) != "unreliable",
                    quick: stringify!($network) == "quick",
                    max_raft_state: $snapshots,
                    keeps_history: !WITHOUT_HISTORY.contains(&stringify!($name)),
                },
                body: |lab| Box::pin($body(lab $(, $($argument),*)?)),
            }
            .play_on_all_seeds();
        })*
    };
}

const NONE: Option<u64> = None;
const MAX_1000: Option<u64> = Some(1000);

/// The load of a scenario.
#[derive(Clone, Copy)]
struct Load {
    clients: u32,
    crash: bool,
    partitions: bool,
    random_keys: bool,
}

const fn load(clients: u32, crash: bool, partitions: bool, random_keys: bool) -> Load {
    Load { clients, crash, partitions, random_keys }
}

scenarios! {
    // 2025: the versioned server
    TestReliablePut: 1, reliable, NONE => single::reliable_put;
    TestPutConcurrentReliable: 1, reliable, NONE => single::put_concurrent;
    TestMemPutManyClientsReliable: 1, reliable, NONE => single::many_clients;
    TestUnreliableNet: 1, unreliable, NONE => single::unreliable_net;
    // 2025: the lock
    TestOneClientReliable: 1, reliable, NONE => locks::clients[1];
    TestManyClientsReliable: 1, reliable, NONE => locks::clients[10];
    TestOneClientUnreliable: 1, unreliable, NONE => locks::clients[1];
    TestManyClientsUnreliable: 1, unreliable, NONE => locks::clients[10];
    LocksAreIndependent: 3, unreliable, NONE => locks::independent;
    LockHoldersCrash: 3, reliable, NONE => locks::holders_crash;
    WaitersAreWokenImmediately: 3, quick, NONE => locks::woken_immediately;
    // 2025: the replicated state machine
    TestBasic4A: 3, reliable, NONE => rsm::basic;
    TestConcurrent4A: 3, reliable, NONE => rsm::concurrent;
    TestLeaderFailure4A: 3, reliable, NONE => rsm::leader_failure;
    TestLeaderPartition4A: 3, reliable, NONE => rsm::leader_partition;
    TestRestartReplay4A: 3, reliable, NONE => rsm::restart_replay;
    TestShutdown4A: 3, reliable, NONE => rsm::shutdown;
    TestRestartSubmit4A: 3, reliable, NONE => rsm::restart_submit;
    TestSnapshot4C: 3, reliable, MAX_1000 => rsm::snapshot;
    ShutdownWithPendingSubmits: 3, reliable, NONE => rsm::shutdown_pending;
    // The same with a counter of the user
    CounterBasic4A: 3, reliable, NONE => counter::basic;
    CounterConcurrent4A: 3, reliable, NONE => counter::concurrent;
    CounterLeaderFailure4A: 3, reliable, NONE => counter::leader_failure;
    CounterLeaderPartition4A: 3, reliable, NONE => counter::leader_partition[true];
    CounterOutlastsLeaderPartition: 3, reliable, NONE => counter::leader_partition[false];
    CounterRestartReplay4A: 3, reliable, NONE => counter::restart_replay;
    CounterShutdown4A: 3, reliable, NONE => counter::shutdown;
    CounterRestartSubmit4A: 3, reliable, NONE => counter::restart_submit;
    CounterSnapshot4C: 3, reliable, MAX_1000 => counter::snapshot;
    // 2025: the replicated store
    TestBasic4B: 5, reliable, NONE => versioned::generic[load(1, false, false, false)];
    TestSpeed4B: 3, quick, NONE => versioned::speed;
    TestConcurrent4B: 5, reliable, NONE => versioned::generic[load(5, false, false, false)];
    TestUnreliable4B: 5, unreliable, NONE => versioned::generic[load(5, false, false, false)];
    TestOnePartition4B: 5, unreliable, NONE => versioned::one_partition;
    TestManyPartitionsOneClient4B: 5, reliable, NONE => versioned::generic[load(1, false, true, false)];
    TestManyPartitionsManyClients4B: 5, reliable, NONE => versioned::generic[load(5, false, true, false)];
    TestPersistOneClient4B: 5, reliable, NONE => versioned::generic[load(1, true, false, false)];
    TestPersistConcurrent4B: 5, reliable, NONE => versioned::generic[load(5, true, false, false)];
    TestPersistConcurrentUnreliable4B: 5, unreliable, NONE => versioned::generic[load(5, true, false, false)];
    TestPersistPartition4B: 5, reliable, NONE => versioned::generic[load(5, true, true, false)];
    TestPersistPartitionUnreliable4B: 5, unreliable, NONE => versioned::generic[load(5, true, true, false)];
    TestPersistPartitionUnreliableLinearizable4B: 7, unreliable, NONE =>
        versioned::generic[load(15, true, true, true)];
    TestSnapshotRPC4C: 3, reliable, MAX_1000 => versioned::snapshot_rpc;
    TestSnapshotSize4C: 3, reliable, MAX_1000 => versioned::snapshot_size;
    TestSpeed4C: 3, quick, MAX_1000 => versioned::speed;
    TestSnapshotRecover4C: 5, reliable, MAX_1000 => versioned::generic[load(1, true, false, false)];
    TestSnapshotRecoverManyClients4C: 5, reliable, MAX_1000 => versioned::generic[load(20, true, false, false)];
    TestSnapshotUnreliable4C: 5, unreliable, MAX_1000 => versioned::generic[load(5, false, false, false)];
    TestSnapshotUnreliableRecover4C: 5, unreliable, MAX_1000 => versioned::generic[load(5, true, false, false)];
    TestSnapshotUnreliableRecoverConcurrentPartition4C: 5, unreliable, MAX_1000 =>
        versioned::generic[load(5, true, true, false)];
    TestSnapshotUnreliableRecoverConcurrentPartitionLinearizable4C: 7, unreliable, MAX_1000 =>
        versioned::generic[load(15, true, true, true)];
    MissingKeysAreDistinguished: 3, unreliable, NONE => versioned::missing_keys;
    // 2022: the replicated store
    TestBasic3A: 5, reliable, NONE => appends::generic[load(1, false, false, false)];
    TestSpeed3A: 3, quick, NONE => appends::speed;
    TestConcurrent3A: 5, reliable, NONE => appends::generic[load(5, false, false, false)];
    TestUnreliable3A: 5, unreliable, NONE => appends::generic[load(5, false, false, false)];
    TestUnreliableOneKey3A: 3, unreliable, NONE => appends::one_key;
    TestOnePartition3A: 5, reliable, NONE => appends::one_partition;
    TestManyPartitionsOneClient3A: 5, reliable, NONE => appends::generic[load(1, false, true, false)];
    TestManyPartitionsManyClients3A: 5, reliable, NONE => appends::generic[load(5, false, true, false)];
    TestPersistOneClient3A: 5, reliable, NONE => appends::generic[load(1, true, false, false)];
    TestPersistConcurrent3A: 5, reliable, NONE => appends::generic[load(5, true, false, false)];
    TestPersistConcurrentUnreliable3A: 5, unreliable, NONE => appends::generic[load(5, true, false, false)];
    TestPersistPartition3A: 5, reliable, NONE => appends::generic[load(5, true, true, false)];
    TestPersistPartitionUnreliable3A: 5, unreliable, NONE => appends::generic[load(5, true, true, false)];
    TestPersistPartitionUnreliableLinearizable3A: 7, unreliable, NONE =>
        appends::generic[load(15, true, true, true)];
    TestSnapshotRPC3B: 3, reliable, MAX_1000 => appends::snapshot_rpc;
    TestSnapshotSize3B: 3, reliable, MAX_1000 => appends::snapshot_size;
    TestSpeed3B: 3, quick, MAX_1000 => appends::speed;
    TestSnapshotRecover3B: 5, reliable, MAX_1000 => appends::generic[load(1, true, false, false)];
    TestSnapshotRecoverManyClients3B: 5, reliable, MAX_1000 => appends::generic[load(20, true, false, false)];
    TestSnapshotUnreliable3B: 5, unreliable, MAX_1000 => appends::generic[load(5, false, false, false)];
    TestSnapshotUnreliableRecover3B: 5, unreliable, MAX_1000 => appends::generic[load(5, true, false, false)];
    TestSnapshotUnreliableRecoverConcurrentPartition3B: 5, unreliable, MAX_1000 =>
        appends::generic[load(5, true, true, false)];
    TestSnapshotUnreliableRecoverConcurrentPartitionLinearizable3B: 7, unreliable, MAX_1000 =>
        appends::generic[load(15, true, true, true)];
}

// 2025: the sharded store, with twelve shards. Each scenario has as many groups as it uses, in addition to that of the
// system shard.
scenarios! {12, 1;
    TestInitQuery5A: 3, reliable, NONE => sharded::init_query;
    TestStaticOneShardGroup5A: 3, reliable, NONE => sharded::static_one_group;
}
scenarios! {12, 2;
    TestJoinBasic5A: 3, reliable, NONE => sharded::join_basic;
    TestDeleteBasic5A: 3, reliable, Some(10_000) => sharded::delete_basic;
    TestJoinLeaveBasic5A: 3, reliable, NONE => sharded::join_leave_basic;
    TestJoinLeave5B: 3, reliable, NONE => sharded::join_leave_outage;
    TestPartitionControllerJoin5C: 3, reliable, NONE => sharded::partition_join;
}
scenarios! {12, 4;
    TestShutdown5A: 3, reliable, NONE => sharded::shutdown;
    TestRecoverCtrler5B: 3, reliable, NONE => sharded::recover[3];
    TestPartitionRecoveryReliableNoClerk5C: 3, reliable, NONE => sharded::recover[5];
    TestPartitionRecoveryUnreliableNoClerk5C: 3, unreliable, NONE => sharded::recover[3];
    TestPartitionRecoveryReliableClerks5C: 3, reliable, NONE => sharded::recover_with_clerks;
    TestPartitionRecoveryUnreliableClerks5C: 3, unreliable, NONE => sharded::recover_with_clerks;
}
scenarios! {12, 6;
    TestProgressShutdown5A: 3, quick, NONE => sharded::progress_shutdown;
    TestProgressJoin5A: 3, quick, NONE => sharded::progress_join;
    TestConcurrentReliable5C: 3, reliable, NONE => sharded::operators;
    TestAcquireLockConcurrentUnreliable5C: 3, unreliable, NONE => sharded::operators;
}
scenarios! {12, 9;
    TestManyJoinLeaveReliable5A: 3, reliable, NONE => sharded::many_join_leave;
    TestManyJoinLeaveUnreliable5A: 3, unreliable, NONE => sharded::many_join_leave;
    TestOneConcurrentClerkReliable5A: 3, reliable, NONE => sharded::clerks[1];
    TestManyConcurrentClerkReliable5A: 3, reliable, NONE => sharded::clerks[10];
    TestOneConcurrentClerkUnreliable5A: 3, unreliable, NONE => sharded::clerks[1];
    TestManyConcurrentClerkUnreliable5A: 3, unreliable, NONE => sharded::clerks[10];
}

// 2022: the sharded store, with ten shards and three groups
scenarios! {10, 3;
    TestStaticShards: 3, reliable, NONE => sharded_2022::static_shards;
    TestJoinLeave: 3, reliable, NONE => sharded_2022::join_leave;
    TestSnapshot: 3, reliable, MAX_1000 => sharded_2022::snapshot;
    TestMissChange: 3, reliable, MAX_1000 => sharded_2022::miss_change;
    TestConcurrent1: 3, reliable, Some(100) => sharded_2022::concurrent_1;
    TestConcurrent2: 3, reliable, NONE => sharded_2022::concurrent_2;
    TestConcurrent3: 3, reliable, Some(300) => sharded_2022::concurrent_3;
    TestUnreliable1: 3, unreliable, Some(100) => sharded_2022::unreliable_1;
    TestUnreliable2: 3, unreliable, Some(100) => sharded_2022::unreliable_2;
    TestUnreliable3: 3, unreliable, Some(100) => sharded_2022::unreliable_3;
    TestChallenge1Delete: 3, reliable, Some(1) => sharded_2022::delete;
    TestChallenge2Unaffected: 3, unreliable, Some(100) => sharded_2022::unaffected;
    TestChallenge2Partial: 3, unreliable, Some(100) => sharded_2022::partial;
}

// 2022: the shard controller
scenarios! {10, 1;
    TestBasic: 3, reliable, NONE => controller::basic;
    TestMulti: 3, reliable, NONE => controller::multi;
}
