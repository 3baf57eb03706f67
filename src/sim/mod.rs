//! Tests your program with a real cluster, on one thread and in virtual time. One seed determines all delays and
//! faults, so a failure repeats. `docs/testing.md` is the guide.
//!
//! * [`Simulation`] runs a test once for each seed. Begin there.
//! * [`TestCluster`] is the cluster that the test gets: its clients, its nodes, and their faults.
//! * [`Process`] is your program on a host of its own, which can be killed, paused and cut off.
//!
//! The rest of this module is private, and tests Quorate itself.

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
pub(crate) mod chain;
mod clocks;
pub(crate) mod cluster;
pub(crate) mod coverage;
mod damage;
mod deploy;
pub(crate) mod disk;
pub(crate) mod etcd;
pub(crate) mod faults;
pub(crate) mod handlers;
mod health;
pub(crate) mod invariants;
mod journal;
mod ledger;
mod limits;
mod liveness;
mod logs;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod messaging;
mod mistakes;
mod mixed;
mod neighbours;
pub(crate) mod nemesis;
mod oracle;
mod origin;
pub(crate) mod panics;
mod past;
mod port_readers;
pub(crate) mod process;
mod program;
mod remote;
mod reshard;
mod restores;
mod returns;
mod rights;
mod rollbacks;
pub(crate) mod run;
pub(crate) mod scenario;
pub(crate) mod shard_view;
mod shards;
mod simulation;
mod slowness;
mod state_machines;
mod stop;
mod test_cluster;
pub(crate) mod timeline;
pub(crate) mod trace;
mod transactors;
mod upgrades;
pub(crate) mod watch;
pub(crate) mod watch_delay;
mod watchers;
pub(crate) mod workload;
mod zones;

use std::sync::Arc;

use tokio::runtime::Builder;
use tokio::task::LocalSet;

pub(crate) use coverage::Coverage;
pub(crate) use faults::Faults;
pub use program::Process;
pub(crate) use run::{Outcome, RunPlan};
pub(crate) use scenario::Scenario;
pub use simulation::Simulation;
pub use stop::stop_requested;
pub use test_cluster::TestCluster;

/// Runs a scenario in virtual time: whenever no task can run, the clock jumps to the next timer. Returns the result
/// of the scenario after dropping everything that it started. Meanwhile, `fastrand` has a fixed seed on this thread.
///
/// # Panics
/// If called within a tokio runtime, or if the scenario panics.
#[doc(hidden)]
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
