//! Tests your program with a real cluster, on one thread and in virtual time. One seed determines all delays and
//! faults, so a failure repeats. `docs/testing.md` is the guide.
//!
//! * [`Simulation`] runs a test once for each seed. Begin there.
//! * [`TestCluster`] is the cluster that the test gets: its clients, its nodes, and their faults.
//! * [`Process`] is your program on a host of its own, which can be killed, paused and cut off.
//!
//! The other items of this module test Quorate itself. The `internal-docs` feature shows them.

// The simulation runs the production code: state machines, actors, supervision, connections, log and snapshots. Only
// its `Environment` is simulated: time, randomness, network, disks and background threads.
//
// The files, in reading order:
//
// * `simulate`: runs a scenario in virtual time.
// * `process`: the tasks of a process, which can be frozen or killed. `machine`: what survives a crash. `disk`:
//   disk latency.
// * `cluster`: `Cluster`, with everything that a test can do to it.
// * `watch`: hashes and checks everything that happens. `shard_view`: the observed state of all replicas.
//   `invariants`: the rules. `trace`: the hash and the lines of the timeline. `coverage`: counts the runs that
//   reach each check.
// * `faults`: the kinds of faults. `nemesis`: injects them. `workload`: the clients. `panics`: collects
//   unexpected panics.
// * `watchers`, `past`: clients that watch keys and read the past. `etcd`: clients of etcd's API. `oracle`: what they
//   must see. `transactors`: clients of transactions over several shards. `ledger`: the rules of these.
//   `watch_delay`: watches that must get each change in time. `port_readers`: reads that must not go back in time.
// * `run`: a complete run from a `RunPlan`. `liveness`: checks that clients are served in time. `timeline`: the
//   events of a run as text or HTML.
// * `rights`: a run in which users, roles and logins change. `members`: one in which an operator changes the
//   members. `limits`: one in which memory and disk shrink. `machines`: one in which processes call the replicated
//   machine of `chain`. `scenario`: selects the kind of run.
// * `shards`: a run in which a link stays cut, or a replica group stays dead. `reshard`: one in which a cluster is
//   copied to another number of shards. `health`: one in which probes and the status are compared with what works.
// * `restores`: a run in which a cluster of any size is restored, copied, and reopened.
// * `returns`: a run in which nodes return from snapshots of their machines, or behind shared and wrong names.
// * `rollbacks`: a run in which the snapshots are older than the steps of an operator. `mixed`: one in which the
//   faults of several scenarios meet.
// * `slowness`: a run in which one node is slow or half connected, or all are slow. `zones`: one in which zones fail.
// * `mistakes`: a run in which changes are undone while others write. `neighbours`: one in which a client uses up
//   the limits that it shares with others. `upgrades`: one in which nodes change their release while the feature
//   level is held. `archive`: one in which followers save every change, and drawn times are restored.
// * `remote`: a run in which processes with the program of `messaging` call remote actors, also those of
//   `handlers`. It ends with a `deploy`.
// * `TestCluster`: a cluster for the tests of a program, also in real time. `Simulation`: runs such a test for
//   many seeds. `Process`: a program with its faults, there and in `machines` and `remote`. `stop`: its clean stop.
// * `journal`: the timeline that users see, with the lines of `logs`. `origin`: whose code is running. `clocks`: the
//   wall clock of each host.
//
// Invariants:
// 1. The same seed gives the same run, with the same hash, in any process.
// 2. Nodes run unmodified. They differ from production only in their environment.
// 3. Tasks of a process that has ended never run again. After a power failure, unsynced data may be lost.
//
// Not simulated: TCP below the byte stream, several processes that share a page cache, and parallel threads.

mod archive;
#[doc(hidden)]
pub mod chain;
mod clocks;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod cluster;
mod coverage;
mod damage;
mod deploy;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod disk;
#[doc(hidden)]
pub mod etcd;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod faults;
#[doc(hidden)]
pub mod handlers;
mod health;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod invariants;
mod journal;
mod ledger;
mod limits;
mod liveness;
mod logs;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod machine;
mod machines;
mod members;
#[doc(hidden)]
pub mod messaging;
mod mistakes;
mod mixed;
mod neighbours;
mod nemesis;
mod oracle;
mod origin;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod panics;
mod past;
mod port_readers;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod process;
mod program;
mod remote;
mod reshard;
mod restores;
mod returns;
mod rights;
mod rollbacks;
mod run;
mod scenario;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod shard_view;
mod shards;
mod simulation;
mod slowness;
mod stop;
mod test_cluster;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod timeline;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod trace;
mod transactors;
mod upgrades;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod watch;
#[doc(hidden)]
pub mod watch_delay;
mod watchers;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod workload;
mod zones;

use tokio::runtime::Builder;
use tokio::task::LocalSet;

#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub use cluster::{Cluster, ClusterOptions};
#[doc(hidden)]
pub use coverage::Coverage;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub use faults::{Fault, Faults};
#[doc(hidden)]
pub use members::scripts::MemberScript;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub use nemesis::Nemesis;
pub use program::Process;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub use run::{Outcome, RunPlan, run};
#[doc(hidden)]
pub use scenario::Scenario;
pub use simulation::Simulation;
pub use stop::stop_requested;
pub use test_cluster::TestCluster;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub use watch::{Violation, Watch};

/// Runs a scenario in virtual time: whenever no task can run, the clock jumps to the next timer. Returns the result
/// of the scenario after dropping everything that it started. Meanwhile, `fastrand` has a fixed seed on this thread.
///
/// # Panics
/// If called within a tokio runtime, or if the scenario panics.
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub fn simulate<T, F: Future<Output = T>>(scenario: impl FnOnce() -> F) -> T {
    let _seeded = SeededThread::new(0);
    let runtime = paused_builder().build().expect("a runtime without I/O can always be built");
    let tasks = LocalSet::new();
    let result = tasks.block_on(&runtime, async { scenario().await });
    // Tasks must be dropped while the clock is still virtual.
    let _inside = runtime.enter();
    drop(tasks);
    result
}

fn paused_builder() -> Builder {
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    builder
}

/// Seeds the generator behind `fastrand`'s functions on this thread, until it is dropped. So no code needs to be handed
/// a generator to follow the seed.
struct SeededThread {
    previous: u64,
}

impl SeededThread {
    fn new(seed: u64) -> SeededThread {
        let previous = fastrand::get_seed();
        // A cluster draws from the seed itself, and must get other numbers.
        fastrand::seed(fastrand::Rng::with_seed(!seed).u64(..));
        SeededThread { previous }
    }
}

impl Drop for SeededThread {
    fn drop(&mut self) {
        fastrand::seed(self.previous);
    }
}
