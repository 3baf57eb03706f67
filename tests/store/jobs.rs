//! Simulated MapReduce jobs under faults. Each reduce task must have read the output of each map task exactly once, and
//! a finished task runs again only if its output was lost.
//!
//! * `run`: runs a job on a simulated cluster.
//! * `worker`: the simulated workers. `worker_faults`: their faults.

mod run;
mod worker;
mod worker_faults;

use std::ops::Range;
use std::time::Duration;

use self::run::{JobOutcome, JobPlan, Outage, Trouble, run};

/// Returns the seeds for a test in which one seed costs this many times as much as usual.
fn seeds(cost: u64) -> Range<u64> {
    seeds::draw_fraction(4, cost)
}

/// Runs a job.
///
/// # Panics
/// If the run violates an invariant, with the command that repeats it.
fn run_checked(plan: &JobPlan, test: &str) -> JobOutcome {
    let outcome = run(plan);
    let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    let command = format!("QUORATE_SEED={} cargo test --test store {test}", plan.seed);
    assert!(violations.is_empty(), "{}\n{plan:?}\nREPRODUCE WITH: {command}", violations.join("\n"));
    outcome
}

#[test]
fn jobs_survive_random_faults() {
    let (mut failed_attempts, mut reopened, mut coordinator_elections) = (0, 0, 0);
    for seed in seeds(1) {
        let outcome = run_checked(&JobPlan::new(seed), "jobs_survive");
        assert_eq!(outcome.repeated_reducers, 0, "seed {seed}");
        failed_attempts += outcome.failed_attempts;
        reopened += outcome.reopened;
        coordinator_elections += outcome.coordinator_elections;
    }
    println!(
        "{failed_attempts} failed attempts, {reopened} lost outputs, {coordinator_elections} coordinators"
    );
    // Without enough faults the test would prove nothing.
    let single = seeds::chosen().is_some();
    let count = seeds(1).count() as u64;
    assert!(
        single || (failed_attempts > count && reopened > 0 && coordinator_elections > count),
        "{failed_attempts}, {reopened}, {coordinator_elections}"
    );
}

/// There are more reducers than slots, so that workers die when some reducers have finished.
#[test]
fn reducers_agree_on_random_keys_although_workers_are_killed() {
    let mut repeating = 0;
    for seed in seeds(1) {
        let duration = Duration::from_millis(fastrand::Rng::with_seed(seed).u64(3000..6000));
        let plan =
            JobPlan { reduces: 40, duration, deaths: true, has_random_keys: true, ..JobPlan::quiet(seed) };
        repeating += usize::from(run_checked(&plan, "random_keys").repeated_reducers > 0);
    }
    println!("{repeating} of {} seeds have repeated finished reducers", seeds(1).count());
    assert!(repeating > 0 || seeds::chosen().is_some(), "no seed has repeated a finished reducer");
}

/// As long as one worker and a majority of the nodes live, every job ends within two minutes of virtual time.
#[test]
fn jobs_end_with_any_workers_and_a_minority_of_nodes_dead_for_good() {
    let mut hit = 0;
    for seed in seeds(1) {
        let mut random = fastrand::Rng::with_seed(seed);
        // The workers fail at random until the deaths. There are more reducers than slots, so that they can occupy all.
        let duration = Duration::from_millis(random.u64(500..5000));
        let nodes = if random.bool() { 3 } else { 5 };
        let plan = JobPlan { nodes, reduces: 40, duration, deaths: true, ..JobPlan::quiet(seed) };
        hit += u64::from(run_checked(&plan, "jobs_end").was_hit);
    }
    let count = seeds(1).count() as u64;
    assert!(hit >= count / 2, "only {hit} of {count} jobs were running at the time of the deaths");
}

/// The machine of the coordinator loses power at 40 different moments of a job. The workers run on other machines, so
/// no task is repeated, and the failover delays the job by less than three seconds of virtual time.
#[test]
fn a_job_survives_the_loss_of_its_coordinator_at_any_moment() {
    let moments = 40;
    for seed in seeds(10) {
        let undisturbed = run_checked(&JobPlan::quiet(seed), "loss_of_its_coordinator");
        let mut failovers = 0;
        for moment in 0..moments {
            let after = undisturbed.job_time * moment / moments;
            let outage = Some((Outage::Power, after, Duration::from_millis(300)));
            let plan = JobPlan { outage, ..JobPlan::quiet(seed) };
            let outcome = run_checked(&plan, "loss_of_its_coordinator");
            let tasks = u64::from(plan.maps + plan.reduces);
            let repeated = outcome.attempts - outcome.failed_attempts - tasks;
            assert_eq!((repeated, outcome.reopened), (0, 0), "killed after {after:?}: {outcome:?}");
            // After the failover, tasks draw new random durations of up to 1.2 s, which can delay the job further.
            let limit = undisturbed.job_time + Duration::from_millis(3000 + 1200);
            assert!(outcome.job_time < limit, "killed after {after:?}: {outcome:?}, and {undisturbed:?}");
            failovers += u64::from(outcome.coordinator_elections >= 2);
        }
        assert!(failovers > u64::from(moments) / 2, "only {failovers} of {moments} faults hit the job");
    }
}

/// The coordinator processes no reports while it writes, or while its process is stopped. They must be read before a
/// worker counts as lost. When the process of the only node is stopped, no other node becomes coordinator.
#[test]
fn a_pause_of_the_coordinator_costs_no_worker_and_repeats_no_task() {
    for seed in seeds(2) {
        for (outage, nodes) in [(Outage::Write, 3), (Outage::Process, 1)] {
            let quiet = JobPlan { nodes, ..JobPlan::quiet(seed) };
            let undisturbed = run_checked(&quiet, "pause_of_the_coordinator");
            for seconds in [5, 9, 12] {
                let time = Duration::from_secs(seconds);
                let plan =
                    JobPlan { outage: Some((outage, undisturbed.job_time / 3, time)), ..quiet.clone() };
                let outcome = run_checked(&plan, "pause_of_the_coordinator");
                assert!(outcome.job_time > time, "the pause had no effect: {plan:?}: {outcome:?}");
                let tasks = u64::from(plan.maps + plan.reduces);
                let repeated = outcome.attempts - outcome.failed_attempts - tasks;
                assert_eq!(
                    (outcome.lost_attempts, repeated, outcome.reopened),
                    (0, 0, 0),
                    "{plan:?}: {outcome:?}"
                );
            }
        }
    }
}

#[test]
fn a_job_outlasts_ten_seconds_without_its_input() {
    for seed in seeds(2) {
        let trouble = Some(Trouble::Input(Duration::from_secs(10)));
        let outcome = run_checked(&JobPlan { trouble, ..JobPlan::quiet(seed) }, "without_its_input");
        assert!(outcome.failed_attempts >= 12, "the outage had no effect: {outcome:?}");
    }
}

#[test]
fn an_unreachable_worker_delays_only_one_job() {
    for seed in seeds(2) {
        let plan = JobPlan { trouble: Some(Trouble::UnreachableWorker), ..JobPlan::quiet(seed) };
        let outcome = run_checked(&plan, "unreachable_worker");
        assert!(outcome.reopened > 0, "the worker had no output: {outcome:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_job() {
    let result = |seed| {
        let outcome = run_checked(&JobPlan::new(seed), "same_seed");
        (outcome.hash, outcome.job_time, outcome.attempts)
    };
    for seed in 1000..1003 {
        assert_eq!(result(seed), result(seed), "seed {seed}");
    }
}
