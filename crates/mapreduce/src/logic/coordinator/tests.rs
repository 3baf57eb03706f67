mod bad_records;
mod broken_workers;
mod liveness;
mod outages;
mod repeats;

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::logic::failure::TaskFailure;
use crate::logic::job::TaskId;
use crate::logic::record::TaskResult;
use crate::logic::report::Progress;
use crate::logic::table::Outcome;

const JOB: JobId = JobId(1);
const TICK: Duration = Duration::from_millis(100);

fn timeouts() -> JobTimeouts {
    JobTimeouts {
        worker: Duration::from_secs(3),
        straggler_min_runtime: Duration::from_secs(5),
        uncollected_ttl: Duration::from_secs(3600),
        max_uncollected: 2,
    }
}

fn spec(maps: u32, reduces: u32) -> JobSpec {
    JobSpec {
        maps,
        reduces,
        commits: 0,
        max_failures: 3,
        task_timeout: Duration::from_secs(60),
        input_bytes: 1,
    }
}

/// As in the actor, a new job waits for the next input, because no records of it can be persisted yet.
fn step(core: &mut Coordinator, now: Duration, input: Input, records: &mut Records) {
    match input {
        Input::Job { .. } | Input::Unreadable { .. } => core.receive(now, input, records),
        _ => core.step(now, input, records),
    }
}

fn incarnation(worker: u64, boot: u64) -> WorkerIncarnation {
    WorkerIncarnation { worker: WorkerId(worker), boot }
}

fn report(incarnation: WorkerIncarnation, slots: u32) -> Report {
    let address = format!("host-{}:1", incarnation.worker.0);
    let (running, waiting, ended) = (vec![], vec![], vec![]);
    Report { incarnation, address, slots, running, waiting, ended, keeps: vec![], knows: vec![] }
}

/// A coordinator with a virtual clock, and all records that it has written.
#[derive(Clone)]
struct TestCoordinator {
    core: Coordinator,
    now: Duration,
    log: Records,
}

impl TestCoordinator {
    fn new(maps: u32, reduces: u32) -> TestCoordinator {
        TestCoordinator::with_job(spec(maps, reduces))
    }

    fn with_job(spec: JobSpec) -> TestCoordinator {
        let mut test =
            TestCoordinator { core: Coordinator::new(timeouts()), now: Duration::ZERO, log: Vec::new() };
        test.step(Input::Job { job: JOB, spec, records: Vec::new() });
        test
    }

    fn step(&mut self, input: Input) -> Vec<JobEvent> {
        let before = self.log.len();
        step(&mut self.core, self.now, input, &mut self.log);
        self.log[before..].iter().map(|(_, record)| record.clone()).collect()
    }

    fn step_after(&mut self, time: Duration, input: Input) -> Vec<JobEvent> {
        self.now += time;
        self.step(input)
    }

    fn report(&mut self, worker: u64, running: &[Attempt], ended: &[(Attempt, Ending)]) -> Vec<JobEvent> {
        self.report_waiting(worker, running, &[], ended)
    }

    /// Reports running attempts of which some are waiting.
    fn report_waiting(
        &mut self,
        worker: u64,
        running: &[Attempt],
        waiting: &[Attempt],
        ended: &[(Attempt, Ending)],
    ) -> Vec<JobEvent> {
        let mut report = report(incarnation(worker, 1), 1);
        report.waiting = waiting.iter().copied().map(work).collect();
        let progress = Progress { steps: self.now.as_millis() as u64, ..Progress::default() };
        report.running = running.iter().map(|attempt| (work(*attempt), progress)).collect();
        report.ended = ended.iter().map(|(attempt, ending)| (work(*attempt), ending.clone())).collect();
        self.step(Input::Report(report))
    }

    /// Starts another coordinator a minute later, with the persisted records.
    fn fail_over(&self, spec: JobSpec) -> TestCoordinator {
        let records = self.log.iter().map(|(_, record)| record.clone()).collect();
        let now = self.now + Duration::from_secs(60);
        let mut next = TestCoordinator { core: Coordinator::new(timeouts()), now, log: Vec::new() };
        assert!(next.step(Input::Job { job: JOB, spec, records }).is_empty());
        next
    }

    fn addresses(&self) -> Vec<String> {
        let sources = self.core.sources(JOB).unwrap_or_default();
        sources.into_iter().map(|outputs| outputs.address).collect()
    }

    fn table(&self) -> &Table {
        self.core.table(JOB).expect("the job is known")
    }

    /// Returns why tasks wait.
    fn waits(&self) -> Vec<String> {
        let waits = self.core.status(JOB).expect("the job is known").waiting;
        waits.iter().map(|wait| format!("{} from {}: {}", wait.tasks, wait.first, wait.reason)).collect()
    }

    fn to_start(&self, worker: u64) -> Vec<Attempt> {
        self.core.orders(WorkerId(worker)).start.iter().map(|work| work.attempt).collect()
    }
}

fn work(attempt: Attempt) -> Work {
    Work { job: JOB, attempt }
}

fn map(index: u32, number: u32) -> Attempt {
    Attempt { task: TaskId::map(index), number }
}

fn reduce(index: u32, number: u32) -> Attempt {
    Attempt { task: TaskId::reduce(index), number }
}

fn done() -> Ending {
    let mut result = TaskResult { bytes: 1, ..TaskResult::default() };
    result.counters.add("g", "n", 1);
    Ending::Done(result)
}

fn failed(text: &str) -> Ending {
    Ending::Failed(TaskFailure::function(text))
}

#[test]
fn reducers_wait_for_every_map_task() {
    let mut test = TestCoordinator::new(2, 1);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    assert_eq!((test.to_start(1), test.to_start(2)), (vec![map(0, 1)], vec![map(1, 1)]));
    test.report(1, &[], &[(map(0, 1), done())]);
    assert!(test.to_start(1).is_empty(), "nothing to reduce while a map task runs");
    test.report(2, &[], &[(map(1, 1), done())]);
    let started: Vec<_> = test.to_start(1).into_iter().chain(test.to_start(2)).collect();
    assert_eq!(started, [reduce(0, 1)]);
    let sources = test.core.sources(JOB).expect("all map tasks are done");
    let found: Vec<_> =
        sources.iter().map(|outputs| (outputs.address.as_str(), outputs.attempts().collect())).collect();
    assert_eq!(found, [("host-1:1", vec![map(0, 1)]), ("host-2:1", vec![map(1, 1)])]);
    let winner = if test.to_start(1).is_empty() { 2 } else { 1 };
    test.report(winner, &[], &[(reduce(0, 1), done())]);
    let status = test.core.status(JOB).expect("the job is known");
    assert_eq!((status.state, status.counters.get("g", "n")), (JobState::Succeeded, 3));
    assert_eq!(test.step(Input::Collected(JOB)), [JobEvent::Collected]);
    assert!(test.step(Input::Cancel(JOB)).is_empty(), "too late to cancel");
}

#[test]
fn an_order_is_repeated_until_the_worker_reports_the_attempt() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    for _ in 0..2 {
        assert_eq!(test.to_start(1), [map(0, 1)]);
        assert!(test.report(1, &[], &[]).is_empty(), "it is the same attempt");
    }
    test.report(1, &[map(0, 1)], &[]);
    assert!(test.to_start(1).is_empty());
}

#[test]
fn the_status_of_a_finished_job_lists_damaged_files() {
    let mut test = TestCoordinator::new(2, 1);
    test.report(1, &[], &[]);
    let mut result = TaskResult::default();
    result.damaged.add("a.gz is damaged".into());
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(1, &[], &[(map(1, 1), Ending::Done(result.clone()))]);
    let damaged = |test: &TestCoordinator| test.core.status(JOB).expect("the job is known").damaged;
    assert_eq!(damaged(&test).count, 0, "the job is still running");
    test.report(1, &[], &[(reduce(0, 1), done())]);
    assert_eq!(damaged(&test), result.damaged);
}

#[test]
fn a_silent_worker_loses_its_attempts_but_not_its_finished_output() {
    let mut test = TestCoordinator::new(2, 1);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(1, &[map(1, 1)], &[]);
    test.now += timeouts().worker - TICK;
    assert!(test.report(2, &[], &[]).is_empty());
    test.now += TICK;
    let records = test.step(Input::Tick);
    assert!(matches!(records[0], JobEvent::Lost { attempt, .. } if attempt == map(1, 1)), "{records:?}");
    assert_eq!(records[1], JobEvent::Started { attempt: map(1, 2), by: incarnation(2, 1) });
    // The worker was only slow, but its attempt is already lost.
    assert!(test.report(1, &[], &[(map(1, 1), done())]).is_empty());
    test.report(2, &[], &[(map(1, 2), done())]);
    assert_eq!(test.table().task(TaskId::map(1)).and_then(|t| t.done.as_ref()).map(|d| d.number), Some(2));
    assert_eq!(test.table().task(TaskId::map(0)).and_then(|t| t.done.as_ref()).map(|d| d.number), Some(1));
    assert_eq!(test.core.orders(WorkerId(1)).stop, [], "the attempt has already ended there");
}

#[test]
fn a_restarted_worker_gets_its_tasks_again_immediately() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    let records = test.step(Input::Report(report(incarnation(1, 2), 1)));
    assert!(matches!(records[0], JobEvent::Lost { .. }));
    assert_eq!(records[1], JobEvent::Started { attempt: map(0, 2), by: incarnation(1, 2) });
}

#[test]
fn an_attempt_fails_only_if_it_makes_no_progress() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    for _ in 0..100 {
        test.now += Duration::from_secs(2);
        assert!(test.report(1, &[map(0, 1)], &[]).is_empty(), "it makes progress");
    }
    let stuck = Progress { steps: 7, ..Progress::default() };
    let mut records = Vec::new();
    for second in 0..=61 {
        let mut report = report(incarnation(1, 1), 1);
        report.running = vec![(work(map(0, 1)), stuck)];
        test.now += Duration::from_secs(1);
        records = test.step(Input::Report(report));
        assert_eq!(!records.is_empty(), second == 60, "second {second}");
        if second == 60 {
            break;
        }
    }
    assert!(
        matches!(&records[0], JobEvent::Failed { failure, .. } if failure.message.contains("no progress for 60s"))
    );
    assert_eq!(test.core.orders(WorkerId(1)).stop, [work(map(0, 1))]);
}

#[test]
fn a_failed_task_is_retried_on_another_worker_and_the_last_error_fails_the_job() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(1, &[], &[(map(0, 1), failed("first"))]);
    assert_eq!(test.to_start(2), [map(0, 2)], "not on the worker where it failed");
    test.report(2, &[], &[(map(0, 2), failed("second"))]);
    let third = if test.to_start(1).is_empty() { 2 } else { 1 };
    test.report(third, &[], &[(map(0, 3), failed("third"))]);
    let outcome = test.table().outcome().cloned();
    assert_eq!(outcome, Some(Outcome::Failed { attempt: map(0, 3), why: "third".into() }));
    assert!(test.to_start(1).is_empty() && test.to_start(2).is_empty());
}

#[test]
fn a_failed_map_task_gets_the_slot_of_a_reducer_that_waits_for_it() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(1, &[], &[(map(0, 1), failed("broken"))]);
    test.report(2, &[], &[(map(0, 2), done())]);
    assert_eq!(test.to_start(2), [reduce(0, 1)]);
    test.report(2, &[reduce(0, 1)], &[]);
    let reducer = reduce(0, 1);
    test.report_waiting(2, &[reducer], &[reducer], &[(reducer, fetch_failed(map(0, 2), true))]);
    assert_eq!((test.to_start(1), test.to_start(2)), (vec![], vec![map(0, 3)]));
}

#[test]
fn a_worker_on_which_all_attempts_fail_is_avoided_for_some_time() {
    let mut test = TestCoordinator::new(20, 0);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    let fail_next = |test: &mut TestCoordinator| {
        let attempt = test.to_start(1)[0];
        test.report(1, &[], &[(attempt, failed("disk full"))]);
    };
    (0..3).for_each(|_| fail_next(&mut test));
    for _ in 0..8 {
        assert!(test.to_start(1).is_empty(), "other tasks wait, but every attempt has failed here");
        assert!(test.waits()[0].ends_with("avoided_workers"));
        let attempt = test.to_start(2)[0];
        test.report(2, &[], &[(attempt, done())]);
    }
    test.report(1, &[], &[]);
    fail_next(&mut test);
    assert!(test.to_start(1).is_empty());
    // It is better than none.
    test.now += timeouts().worker;
    test.report(1, &[], &[]);
    assert_eq!(test.to_start(1).len(), 1);
}

#[test]
fn a_straggler_is_not_backed_up_on_a_worker_where_it_failed() {
    let mut test = TestCoordinator::new(5, 0);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), failed("broken"))]);
    let slow = map(0, 2);
    assert_eq!(test.to_start(1), [map(1, 1)]);
    test.report(2, &[], &[]);
    assert_eq!(test.to_start(2), [slow]);
    for index in 1..5 {
        test.report(1, &[], &[(map(index, 1), done())]);
    }
    test.now += timeouts().straggler_min_runtime;
    test.report(2, &[slow], &[]);
    test.report(1, &[], &[]);
    assert!(test.to_start(1).is_empty());
    test.report(3, &[], &[]);
    assert_eq!(test.to_start(3), [map(0, 3)]);
}

#[test]
fn a_permanent_failure_fails_the_job_as_soon_as_no_worker_is_untried() {
    let permanent = || Ending::Failed(TaskFailure::permanent("no such file"));
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), permanent())]);
    assert!(matches!(test.table().outcome(), Some(Outcome::Failed { .. })));

    let mut test = TestCoordinator::new(2, 1);
    test.report(1, &[], &[]);
    test.report(1, &[map(0, 1)], &[]);
    test.report(2, &[], &[]);
    test.report(2, &[], &[(map(1, 1), permanent())]);
    assert_eq!(test.table().outcome(), None);
    test.report(1, &[], &[(map(0, 1), permanent())]);
    test.report(1, &[], &[(map(1, 2), permanent())]);
    let outcome = Outcome::Failed { attempt: map(1, 2), why: "no such file".into() };
    assert_eq!(test.table().outcome(), Some(&outcome));
    test.report(2, &[map(0, 2)], &[]);
    assert_eq!(test.core.orders(WorkerId(2)).stop, [work(map(0, 2))], "the other attempts are stopped");
}

#[test]
fn a_straggler_gets_a_second_attempt_and_the_first_to_finish_counts() {
    let mut test = TestCoordinator::new(5, 1);
    test.report(1, &[], &[]);
    let slow = test.to_start(1)[0];
    for _ in 0..4 {
        test.report(1, &[slow], &[]);
        test.report(2, &[], &[]);
        let attempt = test.to_start(2)[0];
        test.now += Duration::from_secs(1);
        test.report(2, &[], &[(attempt, done())]);
    }
    test.report(1, &[slow], &[]);
    assert!(
        test.report(2, &[], &[]).is_empty(),
        "it has taken four times as long as the others, but less than the minimum runtime"
    );
    test.now += Duration::from_secs(1);
    test.report(1, &[slow], &[]);
    let second = Attempt { number: 2, ..slow };
    assert_eq!(test.report(2, &[], &[]), [], "the second attempt was started before this report");
    assert_eq!(test.to_start(2), [second]);
    let status = test.core.status(JOB).expect("the job is known");
    assert!(status.stragglers.iter().any(|straggler| straggler.attempt == slow));
    test.report(2, &[], &[(second, done())]);
    assert_eq!(test.core.orders(WorkerId(1)).stop, [work(slow)]);
    assert!(test.report(1, &[], &[(slow, done())]).is_empty(), "the late result is ignored");
    let last = if test.to_start(1).is_empty() { 2 } else { 1 };
    test.report(last, &[], &[(reduce(0, 1), done())]);
    let counters = test.core.status(JOB).expect("the job is known").counters;
    assert_eq!(counters.get("g", "n"), 5 + 1, "the late result is not counted");
}

#[test]
fn a_map_task_with_lost_output_runs_again_only_if_the_output_is_needed() {
    let mut test = TestCoordinator::new(1, 2);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(2, &[], &[]);
    test.report(2, &[reduce(1, 1)], &[]);
    let fetch_failed =
        |gone| Ending::FetchFailed { map: map(0, 1), more: vec![], gone, why: "no answer".into() };
    let first = test.to_start(1)[0];
    let records = test.report(1, &[], &[(first, fetch_failed(false))]);
    assert!(
        !records.iter().any(|record| matches!(record, JobEvent::Reopened { .. })),
        "one failure is not enough"
    );
    test.report(2, &[], &[(reduce(1, 1), done())]);
    let again = test.to_start(2)[0];
    let records = test.report(2, &[], &[(again, fetch_failed(true))]);
    assert!(records.iter().any(|record| matches!(record, JobEvent::Reopened { .. })), "{records:?}");
    assert_eq!(test.to_start(2), [map(0, 2)]);
    assert_eq!(test.core.sources(JOB), None, "the output does not exist yet");

    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(1, &[], &[(reduce(0, 1), done())]);
    assert!(test.step(Input::Missing { work: work(map(0, 1)), why: String::new() }).is_empty());
    let part = Input::Missing { work: work(reduce(0, 1)), why: "the disk is gone".into() };
    assert!(matches!(test.step(part)[0], JobEvent::Reopened { .. }), "the job's output is always needed");
    assert_eq!(test.to_start(1), [reduce(0, 2)]);
}

#[test]
fn all_output_of_a_lost_worker_is_reopened_at_once() {
    let mut test = TestCoordinator::new(3, 1);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(1, &[], &[(map(2, 1), done())]);
    test.report(2, &[], &[(map(1, 1), done())]);
    for _ in 0..2 {
        test.now += Duration::from_secs(2);
        let running: Vec<Attempt> = test.table().running().map(|(attempt, _)| attempt).collect();
        test.report(2, &running, &[]);
    }
    let reducer = test.table().running().next().expect("a reducer runs").0;
    let fetch_failed =
        Ending::FetchFailed { map: map(2, 1), more: vec![], gone: false, why: "no connection".into() };
    let records = test.report(2, &[], &[(reducer, fetch_failed)]);
    let reopened = records.iter().filter_map(|record| match record {
        JobEvent::Reopened { attempt, .. } => Some(*attempt),
        _ => None,
    });
    assert_eq!(
        reopened.collect::<Vec<_>>(),
        [map(2, 1), map(0, 1)],
        "the other worker's output is not reopened"
    );
    let part = |number| work(reduce(0, number));
    assert!(
        test.step(Input::Missing { work: part(9), why: String::new() }).is_empty(),
        "this attempt does not exist"
    );
}

#[test]
fn a_shared_output_is_committed_after_a_fail_over_and_lost_files() {
    let commit = |number| Attempt { task: TaskId { phase: Phase::Commit, index: 0 }, number };
    let spec = JobSpec { commits: 1, ..spec(1, 2) };
    let mut test = TestCoordinator::with_job(spec);
    test.report(1, &[], &[]);
    for (attempt, ending) in [(map(0, 1), done()), (reduce(0, 1), done()), (reduce(1, 1), failed("full"))] {
        test.report(1, &[], &[(attempt, ending)]);
    }
    assert_eq!((test.to_start(1), test.core.accepted(JOB)), (vec![reduce(1, 2)], None));
    test.report(1, &[], &[(reduce(1, 2), done())]);
    assert_eq!((test.to_start(1), test.core.accepted(JOB)), (vec![commit(1)], Some(vec![1, 2])));
    assert!(test.core.parts(JOB).is_empty(), "there is nothing to collect");
    let status = test.core.status(JOB).expect("the job is known");
    assert_eq!((status.state, status.reduce.permille), (JobState::Running, 1000));
    assert_eq!((status.commit.tasks, status.commit.running, status.commit.permille), (1, 1, 0));
    let mut cancelled = test.fail_over(spec);
    cancelled.step(Input::Cancel(JOB));
    let status = cancelled.core.status(JOB).expect("the job is known");
    assert_eq!(status.state, JobState::Cancelled);
    assert!(!status.was_cancelled_after_success(), "its output was not committed");

    // The worker is lost, but not the files that it has written.
    let mut next = test.fail_over(spec);
    for _ in 0..2 {
        next.now += Duration::from_secs(2);
        next.report(2, &[], &[]);
    }
    assert_eq!((next.to_start(2), next.core.accepted(JOB)), (vec![commit(2)], Some(vec![1, 2])));
    let missing =
        Ending::FetchFailed { map: reduce(1, 2), more: vec![], gone: true, why: "no such file".into() };
    next.report(2, &[], &[(commit(2), missing)]);
    assert_eq!(
        (next.to_start(2), next.core.accepted(JOB)),
        (vec![map(0, 2)], None),
        "the map output is lost"
    );
    next.report(2, &[], &[(map(0, 2), done())]);
    assert_eq!(next.to_start(2), [reduce(1, 3)]);
    next.report(2, &[], &[(reduce(1, 3), done())]);
    assert_eq!((next.to_start(2), next.core.accepted(JOB)), (vec![commit(3)], Some(vec![1, 3])));
    next.report(2, &[], &[(commit(3), done())]);
    assert_eq!(next.core.status(JOB).expect("the job is known").state, JobState::Succeeded);
    assert!(next.step(Input::Cancel(JOB)).is_empty(), "too late to cancel");
    let mut keeps = report(incarnation(2, 1), 1);
    keeps.keeps = vec![JOB];
    next.step(Input::Report(keeps));
    assert_eq!(next.core.orders(WorkerId(2)).forget, [JOB], "the map output is no longer needed");
}

#[test]
fn a_job_fails_only_if_no_worker_can_run_it() {
    let unsuitable = || Ending::Failed(TaskFailure::new(Cause::Unsuitable, "no such directory"));
    let mut test = TestCoordinator::new(2, 1);
    test.now += timeouts().worker;
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(1, &[], &[(map(0, 1), unsuitable())]);
    assert!(test.to_start(1).is_empty(), "the task waits for the other worker");
    let mut next = test.fail_over(spec(2, 1));

    test.report(2, &[], &[(map(1, 1), done())]);
    assert_eq!(test.to_start(2), [map(0, 2)]);
    assert_eq!(test.table().task(TaskId::map(0)).map(|task| task.failures), Some(0));
    test.report(2, &[], &[(map(0, 2), unsuitable())]);
    let outcome = Some(Outcome::Failed { attempt: map(0, 2), why: "no such directory".into() });
    assert_eq!(test.table().outcome().cloned(), outcome);

    // After a failover, other workers have time to report.
    next.report(1, &[], &[]);
    next.now += timeouts().worker - TICK;
    next.report(1, &[], &[]);
    assert!(next.to_start(1).is_empty());
    next.now += TICK;
    next.report(1, &[], &[]);
    assert_eq!(next.to_start(1), [map(1, 2)], "the other worker is lost");
    next.report(1, &[], &[(map(1, 2), unsuitable())]);
    assert!(matches!(next.table().outcome(), Some(Outcome::Failed { .. })));
}

#[test]
fn a_second_job_gets_the_slots_that_the_first_cannot_use() {
    let mut test = TestCoordinator::new(1, 1);
    test.step(Input::Job { job: JobId(2), spec: spec(2, 1), records: Vec::new() });
    let mut two_slots = report(incarnation(1, 1), 2);
    two_slots.keeps = vec![JobId(1), JobId(9)];
    test.step(Input::Report(two_slots));
    let orders = test.core.orders(WorkerId(1));
    assert_eq!(orders.start, [work(map(0, 1)), Work { job: JobId(2), attempt: map(0, 1) }]);
    assert_eq!(orders.forget, [JobId(9)], "the job is unknown");
}

#[test]
fn a_small_job_does_not_wait_for_the_end_of_a_large_one() {
    let mut test = TestCoordinator::new(100, 1);
    test.report(1, &[], &[]);
    test.step_after(TICK, Input::Job { job: JobId(2), spec: spec(1, 0), records: Vec::new() });
    for index in 0..2 {
        test.now += TICK;
        test.report(1, &[], &[(map(index, 1), done())]);
    }
    assert_eq!(test.core.orders(WorkerId(1)).start, [Work { job: JobId(2), attempt: map(0, 1) }]);
}

#[test]
fn jobs_get_equal_shares_of_the_slots() {
    let mut test = TestCoordinator::new(100, 1);
    test.step(Input::Job { job: JobId(2), spec: spec(100, 1), records: Vec::new() });
    test.step(Input::Report(report(incarnation(1, 1), 4)));
    let jobs: Vec<u64> = test.core.orders(WorkerId(1)).start.iter().map(|work| work.job.0).collect();
    assert_eq!(jobs, [1, 1, 2, 2]);
}

/// Lets a worker finish a job with a single task.
fn finish(test: &mut TestCoordinator, job: JobId) {
    test.step(Input::Report(report(incarnation(1, 1), 9)));
    let mut last_report = report(incarnation(1, 1), 9);
    last_report.ended = vec![(Work { job, attempt: reduce(0, 1) }, done())];
    test.step(Input::Report(last_report));
}

/// Returns the cancelled jobs in order.
fn cancelled(log: &Records) -> Vec<JobId> {
    log.iter().filter(|(_, record)| *record == JobEvent::Cancelled).map(|(job, _)| *job).collect()
}

#[test]
fn uncollected_output_is_deleted_after_its_ttl_or_if_there_is_too_much() {
    let mut test =
        TestCoordinator { core: Coordinator::new(timeouts()), now: Duration::ZERO, log: Vec::new() };
    for job in [1, 7, 8] {
        test.step(Input::Job { job: JobId(job), spec: spec(0, 1), records: Vec::new() });
    }
    // The first submitted job finishes last, so its output is the newest.
    for job in [7, 8, 1] {
        test.now += Duration::from_secs(10);
        finish(&mut test, JobId(job));
    }
    assert_eq!(cancelled(&test.log), [JobId(7)], "at most two jobs may be uncollected");
    let status = test.core.status(JobId(7)).expect("the job is known");
    assert!(status.was_cancelled_after_success());
    assert!(test.core.parts(JobId(7)).is_empty());
    let mut keeps = report(incarnation(1, 1), 1);
    keeps.keeps = vec![JobId(7), JobId(8)];
    test.step(Input::Report(keeps));
    assert_eq!(test.core.orders(WorkerId(1)).forget, [JobId(7)], "its worker may delete the output");

    // A new coordinator does not know when the job finished.
    let records = test.log.iter().filter(|(job, _)| *job == JOB).map(|(_, record)| record.clone()).collect();
    let mut next = TestCoordinator { core: Coordinator::new(timeouts()), now: test.now, log: Vec::new() };
    next.step_after(Duration::from_secs(3000), Input::Job { job: JOB, spec: spec(0, 1), records });
    next.step(Input::Tick);

    for (seconds, gone) in [(3589, vec![7]), (1, vec![7, 8]), (9, vec![7, 8]), (1, vec![7, 8, 1])] {
        test.step_after(Duration::from_secs(seconds), Input::Tick);
        assert_eq!(cancelled(&test.log), gone.into_iter().map(JobId).collect::<Vec<_>>(), "{:?}", test.now);
    }
    next.step_after(Duration::from_secs(3599), Input::Tick);
    assert_eq!(cancelled(&next.log), []);
    next.step_after(Duration::from_secs(1), Input::Tick);
    assert_eq!(cancelled(&next.log), [JOB]);
}

#[test]
fn the_ttl_of_output_starts_again_when_it_was_lost_and_reproduced() {
    let mut test = TestCoordinator::new(0, 1);
    finish(&mut test, JOB);
    test.step_after(
        Duration::from_secs(3599),
        Input::Missing { work: work(reduce(0, 1)), why: "lost".into() },
    );
    test.report(1, &[], &[]);
    test.report(1, &[], &[(reduce(0, 2), done())]);
    test.step_after(Duration::from_secs(3599), Input::Tick);
    assert_eq!(cancelled(&test.log), []);
    test.step_after(Duration::from_secs(1), Input::Tick);
    assert_eq!(cancelled(&test.log), [JOB]);
}

#[test]
fn a_pause_of_the_coordinator_does_not_time_out_workers() {
    let mut test = TestCoordinator::new(2, 0);
    for worker in [1, 2] {
        test.report(worker, &[], &[]);
    }
    let pause = 3 * timeouts().worker;
    test.now += pause;
    test.core.extend_deadlines(pause);
    let records = [test.report(1, &[map(0, 1)], &[]), test.report(2, &[map(1, 1)], &[])].concat();
    assert!(records.is_empty(), "both workers reported as soon as the coordinator listened: {records:?}");
    // Later silence counts.
    let records = test.step_after(timeouts().worker, Input::Tick);
    assert!(records.iter().any(|record| matches!(record, JobEvent::Lost { .. })), "{records:?}");
}

#[test]
fn short_pauses_do_not_hide_a_lost_worker() {
    let mut test = TestCoordinator::new(1, 0);
    test.report(1, &[], &[]);
    let mut records = Vec::new();
    while records.is_empty() && test.now < 2 * timeouts().worker {
        test.core.extend_deadlines(TICK);
        records = test.step_after(TICK, Input::Tick);
    }
    assert!(matches!(records[..], [JobEvent::Lost { .. }]), "{records:?}");
    assert_eq!(test.now, timeouts().worker);
}

#[test]
fn all_waiting_reports_are_read_before_a_worker_is_lost_or_a_task_is_backed_up() {
    let mut test = TestCoordinator::new(5, 0);
    test.report(1, &[], &[]);
    let slow = test.to_start(1)[0];
    for _ in 0..4 {
        test.report(2, &[], &[]);
        let attempt = test.to_start(2)[0];
        test.step_after(TICK, Input::Tick);
        test.report(2, &[], &[(attempt, done())]);
    }
    // Both workers have reported in the meantime, and the slow attempt has finished.
    test.now += 2 * timeouts().straggler_min_runtime;
    let mut records = Vec::new();
    for (worker, ended) in [(2, vec![]), (1, vec![(work(slow), done())])] {
        let report = Report { ended, ..report(incarnation(worker, 1), 1) };
        test.core.receive(test.now, Input::Report(report), &mut records);
    }
    test.core.step(test.now, Input::Tick, &mut records);
    assert!(matches!(records[..], [(JOB, JobEvent::Done { .. })]), "{records:?}");
}

#[test]
fn output_that_only_one_worker_cannot_fetch_is_not_lost() {
    let mut test = TestCoordinator::new(1, 3);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    let mut three_slots = report(incarnation(2, 1), 3);
    test.step(Input::Report(three_slots.clone()));
    let fetch_failed =
        || Ending::FetchFailed { map: map(0, 1), more: vec![], gone: false, why: "no answer".into() };
    test.report(3, &[], &[]);
    // All reducers of the second worker fail.
    let reducers = test.core.orders(WorkerId(2)).start;
    assert_eq!(reducers.len(), 2);
    three_slots.ended = reducers.iter().map(|work| (*work, fetch_failed())).collect();
    let records = test.step(Input::Report(three_slots));
    let is_reopened = |record: &JobEvent| matches!(record, JobEvent::Reopened { .. });
    assert!(!records.iter().any(is_reopened), "{records:?}");
    // One of them is repeated on a third worker, and fails there, too.
    let reducer = test.to_start(3)[0];
    let records = test.report(3, &[], &[(reducer, fetch_failed())]);
    assert!(records.iter().any(is_reopened), "{records:?}");
}

fn fetch_failed(map: Attempt, gone: bool) -> Ending {
    Ending::FetchFailed { map, more: vec![], gone, why: "no answer".into() }
}

/// Returns a job whose reducer runs on the first worker, and has not fetched the output of a map task on the second
/// one, which has no free slots.
fn fetching_reducer() -> TestCoordinator {
    let mut test = TestCoordinator::new(2, 1);
    test.report(1, &[], &[]);
    test.report(2, &[], &[]);
    test.report(2, &[], &[(map(1, 1), done())]);
    // The second worker has no free slot when the reducer is assigned.
    test.step(Input::Report(report(incarnation(2, 1), 0)));
    test.report(1, &[], &[(map(0, 1), done())]);
    assert_eq!(test.to_start(1), [reduce(0, 1)]);
    test
}

#[test]
fn a_reducer_waits_in_its_attempt_while_lost_map_output_is_produced_again() {
    let (mut test, reducer) = (fetching_reducer(), reduce(0, 1));
    for _ in 0..2 {
        test.now += Duration::from_secs(2);
        test.report(1, &[reducer], &[]);
    }
    let failure = [(reducer, fetch_failed(map(1, 1), false))];
    let records = test.report_waiting(1, &[reducer], &[reducer], &failure);
    let [JobEvent::Reopened { .. }, JobEvent::Started { .. }] = records[..] else {
        panic!("only the map task is repeated: {records:?}");
    };
    assert_eq!(test.to_start(1), [map(1, 2)], "the map task gets the slot of the reducer");
    let repeated = test.report_waiting(1, &[reducer], &[reducer], &failure);
    assert!(repeated.is_empty(), "{repeated:?}");

    // Another coordinator continues in the same way.
    let next = test.fail_over(spec(2, 1));
    for mut test in [test, next] {
        test.report_waiting(1, &[reducer, map(1, 2)], &[reducer], &[]);
        assert!(test.to_start(1).is_empty(), "the output does not exist yet");
        test.report_waiting(1, &[reducer], &[reducer], &[(map(1, 2), done())]);
        assert_eq!(test.to_start(1), [reducer], "it gets the new locations");
        test.report(1, &[reducer], &[]);
        assert!(test.to_start(1).is_empty());
        test.report(1, &[], &[(reducer, done())]);
        assert!(test.table().succeeded());
    }
}

#[test]
fn a_waiting_reducer_continues_although_another_job_uses_its_slot() {
    let (mut test, reducer) = (fetching_reducer(), reduce(0, 1));
    test.step(Input::Report(report(incarnation(3, 1), 2)));
    test.step(Input::Job { job: JobId(2), spec: spec(2, 0), records: Vec::new() });
    test.report_waiting(1, &[reducer], &[reducer], &[(reducer, fetch_failed(map(1, 1), true))]);
    assert_eq!(test.core.orders(WorkerId(3)).start, [work(map(1, 2)), other_work(0)]);
    assert_eq!(test.core.orders(WorkerId(1)).start, [other_work(1)], "another job uses the slot");
    let mut two_slots = report(incarnation(3, 1), 2);
    two_slots.ended = vec![(work(map(1, 2)), done())];
    test.step(Input::Report(two_slots));
    assert_eq!(test.core.orders(WorkerId(1)).start, [work(reducer), other_work(1)]);
}

/// Returns the first attempt of a map task of the second job.
fn other_work(index: u32) -> Work {
    Work { job: JobId(2), attempt: map(index, 1) }
}

#[test]
fn a_reducer_does_not_wait_for_output_that_only_its_worker_cannot_fetch() {
    let (mut test, reducer) = (fetching_reducer(), reduce(0, 1));
    let failure = [(reducer, fetch_failed(map(1, 1), false))];
    let records = test.report_waiting(1, &[reducer], &[reducer], &failure);
    assert!(matches!(records[0], JobEvent::Lost { attempt, .. } if attempt == reducer), "{records:?}");
    assert_eq!(test.core.orders(WorkerId(1)).stop, [work(reducer)]);
}

#[test]
fn a_job_whose_map_output_is_always_lost_fails() {
    let mut test = TestCoordinator::new(1, 1);
    test.report(1, &[], &[]);
    let mut waiting = Vec::new();
    for _ in 0..200 {
        let Some(next) = test.to_start(1).first().copied() else { break };
        let ending = match next.task.phase {
            Phase::Map => done(),
            _ => {
                waiting = vec![next];
                fetch_failed(map(0, test.table().task(TaskId::map(0)).expect("it exists").attempts), true)
            }
        };
        test.report_waiting(1, &waiting, &waiting, &[(next, ending)]);
    }
    let outcome = test.table().outcome();
    assert!(
        matches!(outcome, Some(Outcome::Failed { why, .. }) if why.contains("lost 40 times")),
        "{outcome:?}"
    );
}

#[test]
fn an_unreadable_job_keeps_its_files_until_it_is_cancelled() {
    let mut test = TestCoordinator::new(1, 1);
    let unreadable = JobId(2);
    let why = "unknown field".to_owned();
    test.step(Input::Unreadable { job: unreadable, why: why.clone(), cancelled: false });
    let mut keeps = report(incarnation(1, 1), 9);
    keeps.keeps = vec![JOB, unreadable, JobId(3)];
    test.step(Input::Report(keeps));
    let orders = test.core.orders(WorkerId(1));
    assert_eq!((orders.start, orders.forget), (vec![work(map(0, 1))], vec![JobId(3)]));
    let state = |test: &TestCoordinator| test.core.status(unreadable).expect("the job is known").state;
    assert_eq!(state(&test), JobState::Unreadable { why: why.clone() });
    test.core.forget(unreadable);
    assert_eq!(test.core.has_ended(unreadable), Some(false));
    assert_eq!(test.step(Input::Cancel(unreadable)), [JobEvent::Cancelled]);
    assert!(test.step(Input::Cancel(unreadable)).is_empty(), "it is cancelled already");
    assert_eq!((state(&test), test.core.has_ended(unreadable)), (JobState::Cancelled, Some(true)));
    assert_eq!(test.core.orders(WorkerId(1)).forget, [unreadable, JobId(3)]);
    test.step(Input::Unreadable { job: JobId(4), why, cancelled: true });
    assert_eq!(test.core.has_ended(JobId(4)), Some(true));
}

#[test]
fn after_a_fail_over_workers_have_time_to_report_their_attempts() {
    let mut test = TestCoordinator::new(2, 1);
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), done())]);
    let mut next = test.fail_over(spec(2, 1));
    assert_eq!(next.table(), test.table());
    assert!(next.step_after(Duration::from_secs(2), Input::Tick).is_empty());
    let records = next.report(1, &[], &[(map(1, 1), done())]);
    assert!(matches!(records[0], JobEvent::Done { .. }), "the attempt is still valid: {records:?}");
}

#[test]
fn after_a_fail_over_reducers_wait_until_the_addresses_of_all_map_outputs_are_known() {
    let mut test = TestCoordinator::new(2, 1);
    for worker in [1, 2] {
        test.report(worker, &[], &[]);
    }
    test.report(1, &[], &[(map(0, 1), done())]);
    test.report(2, &[], &[(map(1, 1), done())]);
    assert_eq!(test.addresses(), ["host-1:1", "host-2:1"]);
    let mut next = test.fail_over(spec(2, 1));
    next.report(1, &[], &[]);
    assert!(next.addresses().is_empty(), "the address of the other worker is unknown");
    next.report(2, &[], &[]);
    assert_eq!(next.addresses(), ["host-1:1", "host-2:1"]);
    // A lost worker does not block the reducers.
    let mut next = test.fail_over(spec(2, 1));
    next.now += timeouts().worker - TICK;
    next.report(1, &[], &[]);
    assert!(next.addresses().is_empty());
    next.step_after(TICK, Input::Tick);
    assert_eq!(next.to_start(1), [map(1, 2)], "its output is produced again");
}

// Random histories.

/// A simulated worker.
#[derive(Clone)]
struct SimulatedWorker {
    incarnation: WorkerIncarnation,
    up: bool,
    /// Whether it never starts again.
    dead: bool,
    /// The cause with which all its attempts fail.
    broken: Option<Cause>,
    running: BTreeMap<Attempt, u32>,
    waiting: BTreeSet<Attempt>,
    ended: Vec<(Attempt, Ending)>,
    outputs: BTreeSet<Attempt>,
}

/// Orders under way: the worker and its incarnation, the orders, and the locations of the map outputs.
type SentOrders = (usize, u64, Orders, Vec<(Attempt, WorkerId)>);

/// A coordinator and workers with random crashes, and lost, repeated and delayed messages.
struct History {
    random: fastrand::Rng,
    core: Coordinator,
    now: Duration,
    spec: JobSpec,
    /// The persisted records.
    log: Vec<JobEvent>,
    workers: Vec<SimulatedWorker>,
    reports: Vec<Report>,
    orders: Vec<SentOrders>,
    faults: bool,
    /// The longest attempt on a worker that is not broken.
    max_ticks: u32,
    /// Whether each attempt of a map task has other output.
    has_random_keys: bool,
    /// The map outputs that each reduce attempt has read.
    read: BTreeMap<Attempt, BTreeSet<Attempt>>,
}

impl History {
    fn new(seed: u64, max_reduces: u32) -> History {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut spec = spec(random.u32(0..6), random.u32(1..=max_reduces));
        spec.max_failures = 1000;
        spec.commits = random.u32(0..2);
        let workers = (0..random.u64(1..5)).map(|n| SimulatedWorker {
            incarnation: incarnation(n, 1),
            up: true,
            dead: false,
            broken: None,
            running: BTreeMap::new(),
            waiting: BTreeSet::new(),
            ended: Vec::new(),
            outputs: BTreeSet::new(),
        });
        let workers = workers.collect();
        let mut history = History {
            random,
            core: Coordinator::new(timeouts()),
            now: Duration::ZERO,
            spec,
            log: Vec::new(),
            workers,
            reports: Vec::new(),
            orders: Vec::new(),
            faults: true,
            max_ticks: 30,
            has_random_keys: false,
            read: BTreeMap::new(),
        };
        history.step(Input::Job { job: JOB, spec, records: Vec::new() });
        history
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.faults && self.random.u32(0..100) < percent
    }

    /// Runs a step and persists its records, unless the coordinator crashes first.
    fn step(&mut self, input: Input) {
        let mut records = Vec::new();
        let is_job = matches!(input, Input::Job { .. });
        step(&mut self.core, self.now, input, &mut records);
        let written =
            if !is_job && self.chance(3) { self.random.usize(0..=records.len()) } else { records.len() };
        let lost = written < records.len();
        for (_, record) in records.into_iter().take(written) {
            self.write(record);
        }
        if lost || self.chance(1) {
            self.fail_over();
        }
    }

    /// Checks a record against a trivial model, the set of finished tasks, and persists it.
    fn write(&mut self, record: JobEvent) {
        if let JobEvent::Started { attempt, by } = &record {
            self.check_untried_first(*attempt, by.worker);
            assert!(
                !self.finished().contains_key(&attempt.task),
                "{attempt} was started, but its task is done"
            );
        }
        if let JobEvent::Done { attempt, .. } = &record {
            assert!(
                !self.finished().contains_key(&attempt.task),
                "{attempt} finished, but its task was already done"
            );
        }
        self.log.push(record);
    }

    fn finished(&self) -> BTreeMap<TaskId, u32> {
        let mut finished = BTreeMap::new();
        for record in &self.log {
            match record {
                JobEvent::Done { attempt, .. } => drop(finished.insert(attempt.task, attempt.number)),
                JobEvent::Reopened { attempt, .. } => drop(finished.remove(&attempt.task)),
                _ => {}
            }
        }
        finished
    }

    /// Replaces the coordinator by one that continues from the persisted records.
    fn fail_over(&mut self) {
        self.core = Coordinator::new(timeouts());
        let job = Input::Job { job: JOB, spec: self.spec, records: self.log.clone() };
        let mut records = Vec::new();
        self.core.receive(self.now, job, &mut records);
        assert!(records.is_empty(), "no worker has reported yet: {records:?}");
    }

    fn tick(&mut self) {
        self.now += TICK;
        for at in 0..self.workers.len() {
            self.run_worker(at);
        }
        while let Some(at) = self.pick(self.reports.len()) {
            let report =
                if self.chance(10) { self.reports[at].clone() } else { self.reports.swap_remove(at) };
            if !self.chance(10) {
                let incarnation = report.incarnation;
                self.step(Input::Report(report));
                let orders = self.core.orders(incarnation.worker);
                let to = usize::try_from(incarnation.worker.0).expect("small");
                let sources = self.core.sources(JOB).unwrap_or_default();
                let outputs =
                    sources.iter().flat_map(|of| of.attempts().map(|map| (map, of.worker))).collect();
                self.orders.push((to, incarnation.boot, orders, outputs));
            }
        }
        while let Some(at) = self.pick(self.orders.len()) {
            let orders = if self.chance(10) { self.orders[at].clone() } else { self.orders.swap_remove(at) };
            if !self.chance(10) {
                self.apply_orders(orders);
            }
        }
        self.step(Input::Tick);
    }

    /// Picks one of `count` messages. Sometimes picks none, which delays the rest.
    fn pick(&mut self, count: usize) -> Option<usize> {
        (count > 0 && !self.chance(15)).then(|| self.random.usize(0..count))
    }

    fn run_worker(&mut self, at: usize) {
        if self.workers[at].dead {
            return;
        }
        if self.chance(2) {
            self.workers[at].up = !self.workers[at].up;
            self.restart(at);
        }
        if !self.faults && !self.workers[at].up {
            self.workers[at].up = true;
        }
        if self.chance(1) {
            self.workers[at].outputs.clear();
        }
        if !self.workers[at].up {
            return;
        }
        let fails = self.chance(10);
        let worker = &mut self.workers[at];
        worker.running.values_mut().for_each(|left| *left = left.saturating_sub(1));
        let done_now: Vec<Attempt> =
            worker.running.iter().filter(|(_, left)| **left == 0).map(|(a, _)| *a).collect();
        for attempt in done_now {
            worker.running.remove(&attempt);
            if let Some(cause) = &worker.broken {
                worker.ended.push((attempt, Ending::Failed(TaskFailure::new(cause.clone(), "broken"))));
            } else if fails {
                worker.ended.push((attempt, failed("random failure")));
            } else {
                worker.outputs.insert(attempt);
                let Ending::Done(result) = done() else { unreachable!() };
                let checksum = if self.has_random_keys { attempt.number.into() } else { 0 };
                worker.ended.push((attempt, Ending::Done(TaskResult { checksum, ..result })));
            }
        }
        let mut report = report(worker.incarnation, 2);
        let progress = Progress { steps: self.now.as_millis() as u64, ..Progress::default() };
        let running = worker.running.keys().chain(&worker.waiting);
        report.running = running.map(|attempt| (work(*attempt), progress)).collect();
        report.waiting = worker.waiting.iter().copied().map(work).collect();
        report.ended =
            worker.ended.iter().map(|(attempt, ending)| (work(*attempt), ending.clone())).collect();
        self.reports.push(report);
    }

    fn restart(&mut self, at: usize) {
        let worker = &mut self.workers[at];
        worker.incarnation.boot += 1;
        worker.running.clear();
        worker.waiting.clear();
        worker.ended.clear();
    }

    fn apply_orders(&mut self, (at, boot, orders, sources): (usize, u64, Orders, Vec<(Attempt, WorkerId)>)) {
        if self.workers[at].incarnation.boot != boot {
            return;
        }
        for Work { attempt, .. } in orders.start {
            let worker = &mut self.workers[at];
            let known = worker.running.contains_key(&attempt)
                || worker.outputs.contains(&attempt)
                || worker.ended.iter().any(|(ended, _)| *ended == attempt);
            let sources_missing =
                attempt.task.phase == Phase::Reduce && sources.len() as u64 != u64::from(self.spec.maps);
            // The coordinator sends no order to reduce without the locations of all map outputs.
            if sources_missing {
                continue;
            }
            if worker.waiting.remove(&attempt) {
                // The response with the order has acknowledged the failure.
                worker.ended.retain(|(ended, _)| *ended != attempt);
            } else if known {
                continue;
            }
            let missing = sources.iter().find(|(map, worker)| {
                let source = &self.workers[usize::try_from(worker.0).expect("small")];
                !source.up || !source.outputs.contains(map)
            });
            let missing = missing.filter(|_| attempt.task.phase == Phase::Reduce);
            // A reducer that waits keeps what it has fetched.
            let read = self.read.entry(attempt).or_default();
            for (map, _) in sources.iter().take_while(|source| Some(*source) != missing) {
                if !read.iter().any(|earlier| earlier.task == map.task) {
                    read.insert(*map);
                }
            }
            if let Some((map, worker)) = missing {
                let gone = self.workers[usize::try_from(worker.0).expect("small")].up;
                let fetch_failed = Ending::FetchFailed { map: *map, more: vec![], gone, why: String::new() };
                self.workers[at].ended.push((attempt, fetch_failed));
                if self.random.bool() {
                    self.workers[at].waiting.insert(attempt);
                }
            } else {
                let ticks =
                    if self.workers[at].broken.is_some() { 1 } else { self.random.u32(1..self.max_ticks) };
                self.workers[at].running.insert(attempt, ticks);
            }
        }
        for Work { attempt, .. } in orders.stop {
            self.workers[at].running.remove(&attempt);
            self.workers[at].waiting.remove(&attempt);
        }
        // The coordinator has recorded or rejected the results in the report, so the worker forgets them.
        if !self.faults || self.random.bool() {
            let open: BTreeSet<Attempt> =
                self.core.table(JOB).expect("the job is known").running().map(|(a, _)| a).collect();
            self.workers[at].ended.retain(|(attempt, _)| open.contains(attempt));
        }
    }

    fn check(&self) {
        let table = self.core.table(JOB).expect("the job is known");
        let finished = self.finished();
        let JobSpec { maps, reduces, commits, .. } = self.spec;
        for (phase, tasks) in [(Phase::Map, maps), (Phase::Reduce, reduces), (Phase::Commit, commits)] {
            for index in 0..tasks {
                let task = TaskId { phase, index };
                let won = table.task(task).and_then(|task| task.done.as_ref()).map(|done| done.number);
                assert_eq!(won, finished.get(&task).copied(), "{task}");
            }
        }
        let assigned = self.core.assigned.iter().flat_map(|(worker, assigned)| {
            let by = move |boot: &u64| WorkerIncarnation { worker: *worker, boot: *boot };
            assigned.iter().map(move |(work, boot)| (work.attempt, by(boot)))
        });
        let assigned: BTreeMap<Attempt, WorkerIncarnation> = assigned.collect();
        assert_eq!(assigned, table.running().collect(), "the attempts of each worker match the table");
    }
}

fn rebuilt(spec: JobSpec, records: &[JobEvent]) -> Table {
    let mut table = Table::new(spec.maps, spec.reduces, spec.commits, spec.max_failures);
    for record in records {
        table.apply(record).expect("every persisted record is valid");
    }
    table
}

/// Runs a test with many seeds.
fn for_each_seed(test: fn(u64)) {
    for seed in seeds::draw(50) {
        let ran = std::panic::catch_unwind(|| test(seed));
        assert!(ran.is_ok(), "REPRODUCE WITH: QUORATE_SEED={seed}");
    }
}

#[test]
fn crashes_and_lost_repeated_or_delayed_messages_do_not_affect_finished_tasks() {
    for_each_seed(|seed| {
        let mut history = History::new(seed, 3);
        for _ in 0..200 {
            history.tick();
            history.check();
        }
        history.faults = false;
        let mut ticks = 0;
        while !history.core.table(JOB).expect("the job is known").succeeded() {
            history.tick();
            history.check();
            ticks += 1;
            assert!(ticks < 2000, "the job does not end");
        }
        // Every prefix of the records is valid, and all of them together result in the current table.
        for upto in 0..history.log.len() {
            rebuilt(history.spec, &history.log[..upto]);
        }
        assert_eq!(&rebuilt(history.spec, &history.log), history.core.table(JOB).expect("the job is known"));
    });
}
