//! The kinds of runs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use actix_supervision::panic_text;
use clap::ValueEnum;

use super::run::{Outcome, RunPlan, simulate_run};
use super::watch::Violation;
use super::{limits, machines, members, reshard, rights, shards};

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
}

impl Scenario {
    /// Executes a run; see [`run`](super::run()).
    pub fn run(self, plan: &RunPlan) -> Outcome {
        let simulate = || match self {
            Scenario::Store => simulate_run(plan),
            Scenario::Shards => shards::simulate_run(plan),
            Scenario::Rights => rights::simulate_run(plan),
            Scenario::Members => members::simulate_run(plan),
            Scenario::Limits => limits::simulate_run(plan),
            Scenario::Machines => machines::simulate_run(plan),
            Scenario::Reshard => reshard::simulate_run(plan),
        };
        catch_unwind(AssertUnwindSafe(simulate)).unwrap_or_else(|panic| {
            let rule = "the simulation completes".to_owned();
            let violations = vec![Violation { at: Duration::ZERO, rule, what: panic_text(&*panic) }];
            Outcome { seed: plan.seed, violations, scenario: self, ..Outcome::default() }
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
