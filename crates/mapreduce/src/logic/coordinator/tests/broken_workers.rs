//! Tests that a task is tried on every worker before any worker repeats it, and that the status names failing workers.

use super::*;
use crate::logic::job::{Function, Job, Setup};
use quorate_logic::features::OLDEST;

const SECOND: Duration = Duration::from_secs(1);
const CAUSES: [Cause; 4] = [Cause::Function, Cause::Machine, Cause::Permanent, Cause::Unsuitable];

impl History {
    /// Checks that a task returns to a worker only after every suitable worker has tried it.
    pub(super) fn check_untried_first(&self, started: Attempt, worker: WorkerId) {
        let mut runners = BTreeMap::new();
        let mut tried = BTreeSet::new();
        let mut unsuitable = BTreeSet::new();
        for record in &self.log {
            match record {
                JobEvent::Started { attempt, by } => drop(runners.insert(*attempt, by.worker)),
                JobEvent::Failed { attempt, failure } if failure.cause == Cause::Unsuitable => {
                    unsuitable.insert(runners[attempt]);
                }
                JobEvent::Failed { attempt, .. }
                | JobEvent::Lost { attempt, .. }
                | JobEvent::Reopened { attempt, .. } => drop(tried.insert((attempt.task, runners[attempt]))),
                _ => {}
            }
        }
        let is_untried = |worker: WorkerId| !tried.contains(&(started.task, worker));
        let untried =
            self.core.workers.keys().find(|other| is_untried(**other) && !unsuitable.contains(other));
        assert!(is_untried(worker) || untried.is_none(), "{started} returns to {worker}, before {untried:?}");
    }
}

#[test]
fn a_job_succeeds_if_it_has_more_attempts_than_broken_workers() {
    for_each_seed(|seed| {
        let mut history = History::new(seed, 3);
        history.faults = false;
        history.max_ticks = 1500;
        let broken = history.random.usize(0..history.workers.len());
        for worker in &mut history.workers[..broken] {
            worker.broken = history.random.choice(CAUSES);
        }
        history.spec.max_failures = u32::try_from(broken).expect("small") + 1;
        history.core = Coordinator::new(timeouts());
        // A task cannot wait for a worker that has never reported.
        for at in 0..history.workers.len() {
            history.step(Input::Report(report(history.workers[at].incarnation, 2)));
        }
        history.step(Input::Job { job: JOB, spec: history.spec, records: Vec::new() });
        for ticks in 0.. {
            history.tick();
            let status = history.core.status(JOB).expect("the job is known");
            let is_broken = |failing: &FailingWorker| failing.worker.0 < broken as u64;
            assert!(status.failing_workers.iter().all(is_broken), "{status:?}");
            match status.state {
                JobState::Succeeded => break,
                state => assert!(state == JobState::Running && ticks < 20_000, "{state:?}"),
            }
            if history.random.u32(0..300) == 0 {
                history.fail_over();
            }
        }
    });
}

/// Returns a job whose first task has ended like this on worker 1, while worker 2 runs the second one.
fn after(ending: Ending) -> TestCoordinator {
    let mut test = TestCoordinator::new(2, 0);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(1, &[], &[(map(0, 1), ending)]);
    test
}

fn failing(test: &TestCoordinator) -> Vec<(u64, u32)> {
    let status = test.core.status(JOB).expect("the job is known");
    status.failing_workers.iter().map(|failing| (failing.worker.0, failing.tasks)).collect()
}

#[test]
fn a_task_waits_for_a_busy_worker_whatever_has_failed() {
    for cause in CAUSES.into_iter().chain([Cause::Cancelled]) {
        let mut test = after(Ending::Failed(TaskFailure::new(cause.clone(), "broken")));
        for _ in 0..3600 {
            test.now += SECOND;
            test.report(2, &[map(1, 1)], &[]);
            test.report(1, &[], &[]);
            assert_eq!(test.to_start(1), [], "{cause:?}");
        }
        let reason = if cause == Cause::Unsuitable { "avoided_workers" } else { "other_worker" };
        assert_eq!(test.waits(), [format!("1 from map-0: {reason}")]);
        test.report(2, &[], &[(map(1, 1), done())]);
        assert_eq!(test.to_start(2), [map(0, 2)], "{cause:?}");
    }
}

#[test]
fn a_task_does_not_wait_for_a_worker_that_is_lost_has_no_slots_or_is_too_old() {
    let mut test = after(failed("broken"));
    test.now += timeouts().worker;
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(1, 2), done())]);
    assert_eq!(test.to_start(1), [map(0, 2)]);

    for (slots, level, repeats) in [(0, OLDEST, true), (1, FIRST, true), (1, OLDEST, false)] {
        let input = |state, level| Input::Report(WorkerReport { state, level }.encode());
        let mut test = TestCoordinator::new(1, 0);
        let job = Job::new("t", vec!["s".into()], Function::command("m"), Function::command("r"), "out");
        let setup = Setup::new("1".into(), job, 1, 0);
        let plan = Plan { setup, splits: Vec::new(), skipped: Default::default() };
        test.core.set_plan(JOB, Arc::new(plan), OLDEST);
        test.step(input(report(incarnation(1, 1), 1), OLDEST));
        test.step(input(report(incarnation(2, 1), slots), level));
        let ended = vec![(work(map(0, 1)), failed("once"))];
        test.step(input(Report { ended, ..report(incarnation(1, 1), 1) }, OLDEST));
        assert_eq!(test.to_start(1) == [map(0, 2)], repeats, "{slots} slots, level {level}");
    }
}

#[test]
fn after_a_fail_over_a_task_waits_for_workers_that_have_not_reported() {
    let mut test = TestCoordinator::new(1, 0);
    test.report(1, &[], &[]);
    let mut next = test.fail_over(spec(1, 0));
    next.report(1, &[], &[(map(0, 1), Ending::Failed(TaskFailure::permanent("denied")))]);
    assert_eq!(next.waits(), ["1 from map-0: failover"]);
    let mut alone = next.clone();
    next.report(2, &[], &[]);
    assert_eq!(next.to_start(2), [map(0, 2)]);
    alone.now += timeouts().worker;
    alone.report(1, &[], &[]);
    assert_eq!(alone.to_start(1), [map(0, 2)]);
}

#[test]
fn an_avoided_worker_gets_the_task_that_has_failed_on_all_others() {
    let mut test = TestCoordinator::new(4, 0);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    for index in [1, 2, 3] {
        test.report(2, &[], &[(map(index, 1), failed("an outage"))]);
    }
    assert!(test.table().is_failing(WorkerId(2)));
    test.report(1, &[], &[(map(0, 1), failed("this input is missing here"))]);
    assert_eq!((test.to_start(1), test.to_start(2)), (vec![map(1, 2)], vec![map(0, 2)]));
}

#[test]
fn a_worker_is_named_for_some_time_if_another_finishes_what_it_has_failed() {
    let mut test = after(failed("broken"));
    test.report(2, &[], &[(map(1, 1), done())]);
    assert_eq!(failing(&test), [], "the task may be the cause");
    let next = test.fail_over(spec(2, 0));
    for mut test in [test, next] {
        test.report(1, &[], &[]);
        test.report(2, &[], &[(map(0, 2), done())]);
        assert_eq!(failing(&test), [(1, 1)]);
        let mut restarted = test.clone();
        restarted.step(Input::Report(report(incarnation(1, 2), 1)));
        assert_eq!(failing(&restarted), []);
        for (seconds, expected) in [(599, &[(1, 1)][..]), (1, &[])] {
            test.now += seconds * SECOND;
            test.report(1, &[], &[]);
            assert_eq!(failing(&test), expected);
        }
    }
}

#[test]
fn a_worker_that_has_finished_tasks_is_named_after_three_failures_in_a_row() {
    let mut test = TestCoordinator::new(6, 0);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    for index in 1..=3 {
        assert_eq!(failing(&test), []);
        test.report(1, &[], &[(map(index, 1), failed("by chance"))]);
        test.report(2, &[], &[]);
        // Worker 2 reports no slots, so that it gets no further task.
        let ended = vec![(work(map(index, 2)), done())];
        test.step(Input::Report(Report { ended, ..report(incarnation(2, 1), 0) }));
    }
    assert_eq!(failing(&test), [(1, 3)]);
    test.report(1, &[], &[(map(4, 1), done())]);
    assert_eq!(failing(&test), []);
}
