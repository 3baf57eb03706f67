//! Jobs outlast an outage of their input, and workers that cannot exchange output.

use super::*;

/// Workers with one slot each. An attempt takes one tick, or [`FETCH_TICKS`] if it cannot fetch its input.
struct Workers {
    test: TestCoordinator,
    count: u64,
    /// The sources and fetchers that cannot connect.
    broken: Vec<(u64, u64)>,
    /// The attempt of each worker, with its remaining ticks and its ending.
    running: BTreeMap<u64, (Work, u32, Ending)>,
}

const FETCH_TICKS: u32 = 35;

impl Workers {
    fn new(count: u64, broken: &[(u64, u64)]) -> Workers {
        let core = Coordinator::new(timeouts());
        let test = TestCoordinator { core, now: Duration::ZERO, log: Vec::new() };
        let mut workers = Workers { test, count, broken: broken.to_vec(), running: BTreeMap::new() };
        workers.tick(&|_| done());
        workers
    }

    /// Lets all workers report, and follow their orders. `map` returns the ending of a map task at a time.
    fn tick(&mut self, map: &dyn Fn(Duration) -> Ending) {
        self.test.now += TICK;
        for worker in 1..=self.count {
            let mut report = report(incarnation(worker, 1), 1);
            match self.running.remove(&worker) {
                Some((work, 1, ending)) => report.ended.push((work, ending)),
                Some((work, ticks, ending)) => {
                    report.running.push((work, Progress::default()));
                    self.running.insert(worker, (work, ticks - 1, ending));
                }
                None => {}
            }
            self.test.step(Input::Report(report));
            let orders = self.test.core.orders(WorkerId(worker));
            if !orders.stop.is_empty() {
                self.running.remove(&worker);
            }
            let Some(work) = orders.start.first().filter(|_| !self.running.contains_key(&worker)) else {
                continue;
            };
            let (ticks, ending) = match (work.attempt.task.phase, self.test.core.sources(work.job)) {
                (Phase::Map, _) => (1, map(self.test.now)),
                (_, None) => continue,
                (_, Some(sources)) => self.reduce(worker, sources),
            };
            self.running.insert(worker, (*work, ticks, ending));
        }
    }

    fn reduce(&self, worker: u64, mut sources: Vec<WorkerOutputs>) -> (u32, Ending) {
        fastrand::Rng::with_seed(self.test.log.len() as u64).shuffle(&mut sources);
        let unreachable = sources.iter().find(|source| self.broken.contains(&(source.worker.0, worker)));
        match unreachable.and_then(|source| source.attempts().next()) {
            Some(output) => (FETCH_TICKS, fetch_failed(output, false)),
            None => (1, done()),
        }
    }

    /// Runs a job until it has succeeded or failed. Returns its status, and the time that it took.
    fn run(&mut self, job: u64, spec: JobSpec, map: &dyn Fn(Duration) -> Ending) -> (JobStatus, Duration) {
        let began = self.test.now;
        self.test.step(Input::Job { job: JobId(job), spec, records: Vec::new() });
        loop {
            self.tick(map);
            let status = self.test.core.status(JobId(job)).expect("the job is known");
            let time = self.test.now - began;
            if status.state != JobState::Running {
                return (status, time);
            }
            assert!(time < Duration::from_secs(60), "the job does not end: {status:?}");
        }
    }

    fn idle(&mut self, seconds: u32) {
        (0..10 * seconds).for_each(|_| self.tick(&|_| done()));
    }

    fn avoided(&self) -> Vec<u64> {
        (1..=self.count).filter(|worker| self.test.core.avoids(WorkerId(*worker))).collect()
    }
}

fn outage() -> Ending {
    Ending::Failed(TaskFailure::machine("503"))
}

#[test]
fn a_job_outlasts_ten_seconds_without_input_on_any_number_of_workers() {
    for count in [1, 2, 8] {
        for max_failures in [2, 4, 9] {
            let map = |now| if now < Duration::from_secs(10) { outage() } else { done() };
            let (status, _) = Workers::new(count, &[]).run(1, JobSpec { max_failures, ..spec(5, 2) }, &map);
            assert_eq!(status.state, JobState::Succeeded, "{count} workers, {max_failures} attempts");
        }
    }
}

#[test]
fn a_bug_fails_a_job_at_once_and_a_lasting_outage_after_the_delays() {
    for count in [1, 8] {
        for (ending, seconds) in [(failed("bug"), 0), (outage(), 1 + 3 + 10)] {
            let spec = JobSpec { max_failures: 4, ..spec(1, 1) };
            let (status, time) = Workers::new(count, &[]).run(1, spec, &|_| ending.clone());
            assert!(matches!(status.state, JobState::Failed { .. }), "{status:?}");
            assert_eq!((status.map.attempts, time.as_secs()), (4, seconds), "{count} workers");
        }
    }
}

#[test]
fn a_delayed_task_says_so_lets_others_run_and_stays_delayed_after_a_fail_over() {
    let mut test = TestCoordinator::new(2, 0);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), outage())]);
    assert_eq!(test.to_start(1), [map(1, 1)]);
    let next = test.fail_over(spec(2, 0));
    // A new coordinator also waits for other workers.
    for (mut test, seconds) in [(test, 1), (next, 3)] {
        test.report(1, &[], &[(map(1, 1), done())]);
        assert_eq!(test.waits(), ["1 from map-0: retry_delay"]);
        test.now += Duration::from_secs(seconds);
        test.report(1, &[], &[]);
        assert_eq!(test.to_start(1), [map(0, 2)]);
    }
}

/// Returns a job whose first task is a straggler on worker 1, with a second attempt on worker 2.
fn backed_up_straggler() -> TestCoordinator {
    let mut test = TestCoordinator::new(4, 0);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    for index in 1..4 {
        test.report(2, &[], &[(map(index, 1), done())]);
    }
    for _ in 0..5 {
        test.now += Duration::from_secs(1);
        test.report(1, &[map(0, 1)], &[]);
        test.report(2, &[], &[]);
    }
    assert_eq!(test.to_start(2), [map(0, 2)]);
    test
}

#[test]
fn backups_of_a_straggler_do_not_use_up_its_attempts_in_an_outage() {
    let mut test = backed_up_straggler();
    test.report(3, &[], &[]);
    test.report(2, &[], &[(map(0, 2), outage())]);
    assert_eq!(test.to_start(3), []);
    test.step_after(Duration::from_secs(1), Input::Tick);
    assert_eq!(test.to_start(3), [map(0, 3)]);
}

#[test]
fn a_phase_is_not_complete_while_a_task_runs() {
    let mut test = backed_up_straggler();
    for (worker, attempt) in [(1, map(0, 1)), (2, map(0, 2))] {
        let running = vec![(work(attempt), Progress { permille: 1000, ..Progress::default() })];
        test.step(Input::Report(Report { running, ..report(incarnation(worker, 1), 1) }));
        let status = test.core.status(JOB).expect("the job is known");
        assert_eq!((status.map.permille, status.stragglers[0].permille), (975, 900));
    }
    test.report(1, &[], &[(map(0, 1), done())]);
    assert_eq!(test.core.status(JOB).expect("the job is known").map.permille, 1000);
}

/// Returns the broken links of a cluster in which no other worker can connect to the `bad` workers.
fn unreachable(bad: &[u64], count: u64) -> Vec<(u64, u64)> {
    let links = bad.iter().flat_map(|source| (1..=count).map(|fetcher| (*source, fetcher)));
    links.filter(|(source, fetcher)| source != fetcher).collect()
}

#[test]
fn workers_that_cannot_exchange_output_delay_only_the_first_jobs() {
    for (count, broken, bad) in [
        (2, unreachable(&[1], 2), vec![1]),
        (2, unreachable(&[2], 2), vec![2]),
        (5, unreachable(&[3], 5), vec![3]),
        (3, unreachable(&[2, 3], 3), vec![2, 3]),
        (6, unreachable(&[1, 4, 6], 6), vec![1, 4, 6]),
    ] {
        let mut workers = Workers::new(count, &broken);
        assert_eq!(workers.run(1, spec(12, 6), &|_| done()).0.state, JobState::Succeeded);
        assert_eq!(workers.avoided(), bad);
        let (status, _) = workers.run(2, spec(12, 6), &|_| done());
        assert_eq!((status.state, status.map.attempts, status.reduce.attempts), (JobState::Succeeded, 12, 6));
    }
}

#[test]
fn a_worker_that_cannot_fetch_does_not_put_the_blame_on_the_others() {
    let mut workers = Workers::new(4, &[(1, 4), (2, 4), (3, 4)]);
    for job in 1..=8 {
        assert_eq!(workers.run(job, spec(12, 6), &|_| done()).0.state, JobState::Succeeded);
        assert!(workers.avoided().iter().all(|worker| *worker == 4), "{:?}", workers.avoided());
    }
    assert_eq!(workers.avoided(), [4]);
}

#[test]
fn blame_ends_with_time_a_restart_or_the_last_better_worker() {
    let blamed = || {
        let mut workers = Workers::new(3, &unreachable(&[3], 3));
        workers.run(1, spec(6, 3), &|_| done());
        assert_eq!(workers.avoided(), [3]);
        workers
    };
    let mut workers = blamed();
    workers.idle(590);
    assert_eq!(workers.avoided(), [3]);
    workers.idle(10);
    assert!(workers.avoided().is_empty());

    let mut workers = blamed();
    workers.test.step(Input::Report(report(incarnation(3, 2), 1)));
    assert!(workers.avoided().is_empty());

    let mut test = blamed().test;
    test.step(Input::Job { job: JobId(2), spec: spec(1, 0), records: Vec::new() });
    test.step(Input::Tick);
    for _ in 0..2 {
        assert_eq!(test.to_start(3), []);
        let worker =
            (1..=2).find(|worker| !test.to_start(*worker).is_empty()).expect("a worker has the task");
        let work = test.core.orders(WorkerId(worker)).start[0];
        let ended = vec![(work, Ending::Failed(TaskFailure::new(Cause::Unsuitable, "no directory")))];
        test.step(Input::Report(Report { ended, ..report(incarnation(worker, 1), 1) }));
    }
    assert_eq!(test.to_start(3), [map(0, 3)]);
}

#[test]
fn a_fetch_that_fails_during_a_pause_or_a_restart_blames_no_worker() {
    for (paused, boot) in [(1, 1), (2, 1), (2, 2)] {
        let mut test = fetching_reducer();
        for tick in 0..100 {
            test.now += TICK;
            for worker in [1, 2].into_iter().filter(|worker| *worker != paused || !(70..90).contains(&tick)) {
                let boot = if worker == paused && tick >= 90 { boot } else { 1 };
                test.step(Input::Report(report(incarnation(worker, boot), 1)));
            }
        }
        test.report(1, &[], &[(reduce(0, 1), fetch_failed(map(1, 1), false))]);
        assert!(!test.core.avoids(WorkerId(1)) && !test.core.avoids(WorkerId(2)));
    }
}

#[test]
fn a_part_that_the_client_misses_keeps_only_its_job_from_the_worker() {
    let mut workers = Workers::new(2, &[]);
    workers.idle(3);
    workers.run(1, spec(8, 0), &|_| done());
    let on_second = |workers: &Workers, job| -> Vec<Attempt> {
        let places = workers.test.core.parts(JobId(job)).into_iter().map(|part| part.location);
        places.filter(|place| place.worker == WorkerId(2)).map(|place| place.attempt).collect()
    };
    let missed = on_second(&workers, 1);
    assert_eq!(missed.len(), 4);
    for attempt in missed {
        workers.test.step(Input::Missing { work: work(attempt), why: "no answer".into() });
    }
    workers.idle(1);
    assert_eq!((workers.test.core.parts(JOB).len(), on_second(&workers, 1)), (8, vec![]));
    workers.run(2, spec(8, 0), &|_| done());
    assert_eq!(on_second(&workers, 2).len(), 4);
}
