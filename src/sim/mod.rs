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
// Begin reading at `simulate`, which runs a future in virtual time, and at `cluster`, which has everything that a test
// can do to the nodes. `watch` is the monitor: it hashes every event, and checks the rules in `invariants`.
//
// Two kinds of tests build on these:
//
// * Quorate's own scenarios. `run` is the basic one: `nemesis` injects faults while the clients of `workload` make
//   calls, and `oracle` models what the clients must see. `scenario` lists all scenarios, and leads to their modules.
// * The tests of users. `simulation` runs a test for each seed, `program` runs the user's processes, and `journal`
//   records the timeline that a failure prints.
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
mod state_machines;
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

use std::sync::Arc;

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
    simulate_on(paused_builder(), scenario)
}

/// Like [`simulate`], for the scenarios of this crate. It also panics if one has used a thread of the runtime, because
/// its seed would then not repeat.
fn simulate_without_threads<T, F: Future<Output = T>>(scenario: impl FnOnce() -> F) -> T {
    let threads = Arc::<process::runtime::Threads>::default();
    let mut builder = paused_builder();
    threads.count(&mut builder);
    let result = simulate_on(builder, scenario);
    assert!(threads.started() == 0, "a simulated node or client has called `spawn_blocking`");
    result
}

fn simulate_on<T, F: Future<Output = T>>(mut builder: Builder, scenario: impl FnOnce() -> F) -> T {
    let _seeded = SeededThread::new(0);
    let runtime = builder.build().expect("a runtime without I/O can always be built");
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

/// Seeds this thread's global `fastrand` generator, until the guard is dropped. Code then follows the seed without
/// being passed a generator.
struct SeededThread {
    previous: u64,
}

impl SeededThread {
    fn new(seed: u64) -> SeededThread {
        let previous = fastrand::get_seed();
        // The cluster uses the seed directly, so derive a different seed here.
        fastrand::seed(fastrand::Rng::with_seed(!seed).u64(..));
        SeededThread { previous }
    }
}

impl Drop for SeededThread {
    fn drop(&mut self) {
        fastrand::seed(self.previous);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "has called `spawn_blocking`"]
    fn a_scenario_that_uses_a_thread_fails() {
        simulate_without_threads(|| async { drop(tokio::task::spawn_blocking(|| ())) });
    }
}
