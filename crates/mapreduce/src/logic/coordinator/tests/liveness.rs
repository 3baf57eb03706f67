//! Jobs end although workers never return, and the status says why tasks wait.

use super::*;
use crate::logic::job::{Function, Job, Setup};
use crate::logic::split::{Compression, FileVersion, InputFile, Split};
use crate::logic::table::MAX_LOSSES;
use quorate_logic::features::{FIRST, OLDEST};

/// The bound for the rest of a history. On one worker with two slots, 17 tasks of at most 30 ticks take 270 ticks. They
/// may run twice, if their output turns out to be lost at the end, and a worker counts as lost after 30 ticks.
const MAX_TICKS: u32 = 700;

impl History {
    fn table(&self) -> &Table {
        self.core.table(JOB).expect("the job is known")
    }

    /// Fetches the output as the user does, and reports a part that is missing. Returns whether it is complete.
    fn collect(&mut self) -> bool {
        let parts = self.core.parts(JOB);
        let is_missing = |OutputPart { location, .. }: &&OutputPart| {
            let worker = &self.workers[usize::try_from(location.worker.0).expect("small")];
            !worker.up || !worker.outputs.contains(&location.attempt)
        };
        match parts.iter().find(is_missing) {
            Some(part) => self.step(Input::Missing { work: work(part.location.attempt), why: String::new() }),
            None => return !parts.is_empty() || self.table().outcome() == Some(&Outcome::Committed),
        }
        false
    }

    /// Checks that the status has a reason for each task that no worker has.
    fn check_waits(&self) {
        let waits = self.core.status(JOB).expect("the job is known").waiting;
        for phase in Phase::ALL {
            let explained =
                waits.iter().filter(|wait| wait.first.phase == phase).map(|wait| wait.tasks as usize);
            assert!(explained.sum::<usize>() >= self.table().idle(phase).count(), "{phase:?}: {waits:?}");
        }
    }
}

#[test]
fn a_job_ends_with_any_workers_dead_for_good() {
    for_each_seed(|seed| {
        // More reducers than slots, so that they can occupy all of them.
        let mut history = History::new(seed, 12);
        history.faults = history.random.bool();
        for _ in 0..history.random.u32(0..150) {
            history.tick();
        }
        history.faults = false;
        let survivor = history.random.usize(0..history.workers.len());
        for at in (0..history.workers.len()).filter(|at| *at != survivor) {
            if history.random.bool() {
                (history.workers[at].dead, history.workers[at].up) = (true, false);
            }
        }
        if history.random.bool() {
            history.fail_over();
        }
        for ticks in 0.. {
            history.tick();
            history.check();
            history.check_waits();
            if history.collect() {
                break;
            }
            assert!(ticks < MAX_TICKS, "the job does not end: {:?}", history.core.status(JOB));
        }
    });
}

/// Returns a job after a failover. The second worker has map output, and does not report. The first one has a reducer
/// that cannot start.
fn reducer_without_addresses(spec: JobSpec) -> TestCoordinator {
    let mut test = TestCoordinator::with_job(spec);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(2, &[], &[(map(1, 1), done())]);
    let mut next = test.fail_over(spec);
    let first = test.to_start(1)[0];
    next.report(1, &[], &[(first, done())]);
    assert_eq!((next.to_start(1), next.core.sources(JOB)), (vec![reduce(2, 1)], None));
    next
}

#[test]
fn a_reducer_that_cannot_start_leaves_its_slot_to_a_map_task_and_does_not_stall() {
    let mut test = reducer_without_addresses(JobSpec { task_timeout: Duration::from_secs(2), ..spec(2, 4) });
    assert_eq!(test.waits(), ["1 from reduce-3: no_slot", "2 from reduce-0: failover"]);
    for _ in 0..3 {
        test.now += Duration::from_secs(1);
        test.report(1, &[], &[]);
    }
    assert_eq!(test.to_start(1), [map(1, 2), reduce(2, 1)]);
    assert_eq!(test.waits(), ["1 from reduce-2: lost_input", "2 from reduce-0: earlier_phase"]);
    for _ in 0..10 {
        test.now += Duration::from_secs(1);
        assert_eq!(test.report(1, &[map(1, 2)], &[]), []);
    }
    test.report(1, &[], &[(map(1, 2), done())]);
    assert_eq!((test.to_start(1), test.addresses()), (vec![reduce(2, 1)], vec!["host-1:1".to_owned()]));
}

#[test]
fn a_reducer_that_hangs_fails_although_a_map_task_must_run_again() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    let running = vec![(work(reduce(0, 1)), Progress::default())];
    let hangs = Input::Report(Report { running, ..report(incarnation(1, 1), 1) });
    test.step(hangs.clone());
    test.step(Input::Missing { work: work(map(0, 1)), why: "lost".into() });
    for _ in 0..60 {
        assert_eq!(test.waits(), ["1 from map-0: no_slot"]);
        test.step_after(Duration::from_secs(1), hangs.clone());
    }
    assert_eq!(test.to_start(1), [map(0, 2)]);
}

#[test]
fn a_task_does_not_return_to_the_worker_that_keeps_losing_it() {
    for (bad, healthy) in [(1, 2), (2, 1)] {
        let mut test = TestCoordinator::new(1, 0);
        test.report(healthy, &[], &[]);
        test.step(Input::Report(report(incarnation(bad, 1), 9)));
        test.report(healthy, &[], &[(map(0, 1), failed("once"))]);
        for boot in 2..5 {
            assert_eq!(test.to_start(bad).len(), 1);
            test.step(Input::Report(report(incarnation(bad, boot), 9)));
        }
        assert_eq!(test.to_start(healthy), [map(0, 5)]);
    }
}

#[test]
fn a_worker_that_keeps_losing_a_task_does_not_fail_the_job_while_another_is_busy() {
    let mut test = TestCoordinator::new(2, 0);
    test.report(1, &[], &[]);
    for boot in 1..u64::from(10 * MAX_LOSSES) {
        test.step_after(Duration::from_secs(1), Input::Report(report(incarnation(2, boot), 1)));
        test.report(1, &[map(0, 1)], &[]);
    }
    assert_eq!(test.table().outcome(), None);
    test.report(1, &[], &[(map(0, 1), done())]);
    test.step(Input::Report(report(incarnation(2, 1), 1)));
    assert_eq!(test.to_start(1).len(), 1);
}

#[test]
fn a_job_with_options_runs_only_on_workers_that_understand_them() {
    let of_new_worker = |state| Input::Report(WorkerReport { state, level: OLDEST }.encode());
    let mut test = TestCoordinator::new(2, 0);
    let job = Job::new("t", vec!["s".into()], Function::command("m"), Function::command("r"), "out");
    let setup = Setup::new("1".into(), job, 2, 0);
    let plan = Plan { setup, splits: Vec::new(), skipped: Default::default() };
    test.core.set_plan(JOB, Arc::new(plan), OLDEST);
    assert_eq!(test.waits(), ["2 from map-0: no_worker"]);
    assert_eq!(test.report(1, &[], &[]), []);
    assert_eq!(test.waits(), ["2 from map-0: old_workers"]);
    test.step(Input::Job { job: JobId(2), spec: spec(1, 0), records: Vec::new() });
    test.step(of_new_worker(report(incarnation(2, 1), 1)));
    assert_eq!(test.core.orders(WorkerId(1)).start, [other_work(0)], "it runs other jobs");
    assert_eq!(test.to_start(2), [map(0, 1)]);
    assert_eq!(test.waits(), ["1 from map-1: no_slot"]);

    // The job does not wait for the old worker if the other one cannot run it.
    test.now += timeouts().worker;
    let ended = vec![(work(map(0, 1)), Ending::Failed(TaskFailure::new(Cause::Unsuitable, "no directory")))];
    test.core.receive(test.now, Input::Report(report(incarnation(1, 1), 1)), &mut test.log);
    test.step(of_new_worker(Report { ended, ..report(incarnation(2, 1), 1) }));
    assert!(matches!(test.table().outcome(), Some(Outcome::Failed { .. })));
}

/// The name of the file is part of the errors by chance.
#[test]
fn a_map_task_that_hangs_or_is_always_lost_names_its_input_once() {
    let job = Job::new("t", vec!["s".into()], Function::command("m"), Function::command("r"), "out");
    let version = FileVersion { size: 5, fingerprint: 0 };
    let file = InputFile { path: "s".into(), compression: Compression::Plain, version };
    let splits = vec![Split::new(&[file.into()])];
    let plan =
        Arc::new(Plan { setup: Setup::new("1".into(), job, 1, 0), splits, skipped: Default::default() });
    for hangs in [true, false] {
        let spec = JobSpec { max_failures: 1, task_timeout: Duration::from_secs(2), ..spec(1, 0) };
        let mut test = TestCoordinator::with_job(spec);
        test.core.set_plan(JOB, plan.clone(), FIRST);
        for boot in 1..=u64::from(MAX_LOSSES) + 1 {
            let report = match hangs {
                true => Report {
                    running: vec![(work(map(0, 1)), Progress::default())],
                    ..report(incarnation(1, 1), 1)
                },
                false => report(incarnation(1, boot), 1),
            };
            test.step_after(Duration::from_secs(1), Input::Report(report));
        }
        let mut next = test.fail_over(spec);
        next.core.set_plan(JOB, plan.clone(), FIRST);
        let cause = match hangs {
            true => "no progress for 2s; if this is normal, increase --task-timeout",
            false => "lost 40 times, the last time: its worker was restarted",
        };
        for core in [test.core, next.core] {
            let state = core.status(JOB).expect("the job is known").state;
            let JobState::Failed { why, .. } = state else { panic!("{state:?}") };
            assert_eq!(why, format!("{cause}\n  function: m\n  input: s, bytes 0 to 5"));
        }
    }
}

#[test]
fn the_standard_error_in_the_records_of_a_job_is_limited() {
    let mut test = TestCoordinator::new(600, 0);
    test.report(1, &[], &[]);
    let result = TaskResult { stderr: "é".repeat(STDERR_BYTES) + "end", ..TaskResult::default() };
    for index in 0..600 {
        test.report(1, &[], &[(map(index, 1), Ending::Done(result.clone()))]);
    }
    let kept: Vec<&str> = test.table().finished(Phase::Map).map(|(_, done)| &*done.result.stderr).collect();
    assert_eq!((kept[0].len(), kept[599].len()), (STDERR_BYTES - 1, SHORT_STDERR_BYTES - 1));
    assert!(kept.iter().all(|text| text.ends_with("éend")));
    assert_eq!(test.core.status(JOB).expect("the job is known").stderr.tasks, 600);
}
