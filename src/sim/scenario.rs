//! The kinds of runs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use actix_supervision::panic_text;
use clap::ValueEnum;
use futures_util::FutureExt;

use super::panics::PanicCollector;
use super::run::{Outcome, RunPlan, run_store};
use super::watch::Violation;
use super::{
    archive, damage, health, limits, members, mistakes, mixed, neighbours, remote, reshard, restores,
    returns, rights, rollbacks, shards, simulate_without_threads, slowness, state_machines, upgrades, zones,
};

/// What a run simulates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum Scenario {
    /// Clients use keys, transactions, leases, locks and watches
    #[default]
    Store,
    /// Transactions over several shards go on while a link stays cut, or a replica group stays dead
    Shards,
    /// Users, roles and logins change, and clients keep using their old credentials
    Rights,
    /// An operator changes the members with the calls of etcd, loses disks, and recovers the cluster
    Members,
    /// Memory and disk shrink and grow, while clients fill and empty the store
    Limits,
    /// Processes call a replicated state machine, while they and the nodes fail
    Machines,
    /// An operator copies the cluster to another number of shards, and repeats the command when it is killed
    Reshard,
    /// Files rot and vanish, directories are emptied, rolled back and cloned, and the nodes heal
    Damage,
    /// Disks hang or fill up and nodes fail, and the probes and the status must say what works
    Health,
    /// Processes send messages to remote actors and offer a singleton, while they and the nodes fail
    Remote,
    /// A cluster of any size, with ports and roles, is restored and copied to other nodes, and then reopened
    Restores,
    /// Three nodes return from snapshots of different times, or behind shared, stale and swapped names
    Returns,
    /// An operator changes the cluster, and then machines go back to snapshots from before that
    Rollbacks,
    /// Each seed draws some of the faults and steps of the other scenarios; the report shows which of them have met
    Mixed,
    /// Links, disks and processes are slow at all nodes, or one node after the other is slow or half connected
    Slowness,
    /// An operator drains and replaces nodes in three zones, and whole zones fail
    Zones,
    /// A client deletes and overwrites keys, and an operator undoes that beside other writers, with wrong clocks
    Mistakes,
    /// A client uses up the leases, the space or the remembered requests, and others must still get their locks
    Neighbours,
    /// An operator holds the feature level, upgrades nodes and takes them back, and then finishes the upgrade
    Upgrades,
    /// Followers write an archive while they, its store and the nodes fail, and drawn times are restored
    Archive,
}

impl Scenario {
    /// Executes a run; see [`run`](super::run::run).
    pub fn run(self, plan: &RunPlan) -> Outcome {
        let outcome = catch_unwind(AssertUnwindSafe(|| self.simulate(plan))).unwrap_or_else(|panic| {
            let rule = "the simulation completes".to_owned();
            let violations = vec![Violation { at: Duration::ZERO, rule, what: panic_text(&*panic) }];
            Outcome { violations, ..Outcome::default() }
        });
        Outcome { seed: plan.seed, scenario: self, ..outcome }
    }

    fn simulate(self, plan: &RunPlan) -> Outcome {
        let _collector = PanicCollector::start();
        // Backups, restores and the clients of the HTTP port draw from the generator of the thread.
        fastrand::seed(plan.seed);
        let random = fastrand::Rng::with_seed(plan.seed);
        simulate_without_threads(|| match self {
            Scenario::Store => run_store(plan, random).boxed_local(),
            Scenario::Shards => shards::run(plan, random).boxed_local(),
            Scenario::Rights => rights::run(plan, random).boxed_local(),
            Scenario::Members => members::run(plan, random).boxed_local(),
            Scenario::Limits => limits::run(plan, random).boxed_local(),
            Scenario::Machines => state_machines::run(plan, random).boxed_local(),
            Scenario::Damage => damage::run(plan, random).boxed_local(),
            Scenario::Health => health::run(plan, random).boxed_local(),
            Scenario::Remote => remote::run(plan, random).boxed_local(),
            Scenario::Restores => restores::run(plan, random).boxed_local(),
            Scenario::Returns => returns::run(plan, random).boxed_local(),
            Scenario::Rollbacks => rollbacks::run(plan, random).boxed_local(),
            Scenario::Slowness => slowness::run(plan, random).boxed_local(),
            Scenario::Zones => zones::run(plan, random).boxed_local(),
            Scenario::Mistakes => mistakes::run(plan, random).boxed_local(),
            Scenario::Neighbours => neighbours::run(plan, random).boxed_local(),
            Scenario::Upgrades => upgrades::run(plan, random).boxed_local(),
            Scenario::Archive => archive::run(plan, random).boxed_local(),
            Scenario::Mixed => mixed::run(plan, random).boxed_local(),
            Scenario::Reshard => reshard::run(plan, random).boxed_local(),
        })
    }

    /// Returns the command that reproduces a run.
    pub fn command(self, plan: &RunPlan) -> String {
        if self == Scenario::Store {
            return plan.command();
        }
        let value = self.to_possible_value().expect("every scenario has a name");
        format!("{} --scenario {}", plan.command(), value.get_name())
    }
}
