//! Jobs with real processes while processes are killed and the network is partitioned. The output must equal that of a
//! sequential program, and finished tasks must not be repeated.
//!
//! By default, each test runs a small job with one kind of fault. `QUORATE_MR_MIB=1000` sets the input size and runs
//! all kinds of faults: a worker is killed every three seconds, the coordinator's node is killed three times, or it is
//! partitioned for 20 s.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::Cluster;

use crate::faults::{Fault, newest_job, run_with_faults};
use crate::processes::{FileSystems, JOB_DEADLINE, JobTest, block_on, describe_jobs};
use crate::reference::Application;
use crate::text;
use quorate::internal::logic::mapreduce::record::{JobEvent, JobId};
use quorate::internal::messages::mapreduce::JobSummary;
use quorate::logic::mapreduce::job::TaskId;

#[test]
fn wc() {
    run_with_faults(Application::Wc, Fault::KillCoordinator);
}

#[test]
fn indexer() {
    run_with_faults(Application::Indexer, Fault::KillWorkers);
}

#[test]
fn grep() {
    run_with_faults(Application::Grep, Fault::IsolateCoordinator);
}

#[test]
fn sort() {
    run_with_faults(Application::Sort, Fault::KillWorkers);
}

#[test]
fn stream() {
    run_with_faults(Application::Stream, Fault::KillCoordinator);
}

/// A job with tasks that take some time, so that faults hit it.
struct SlowJob {
    files: Vec<String>,
    args: Vec<String>,
}

impl SlowJob {
    fn new(test: &JobTest) -> SlowJob {
        let files = text::files(test.path(), 24, 20_000);
        let mapper = "sleep 0.1; tr -cs A-Za-z '\\n' | grep .";
        let reducer = "sleep 0.1; uniq -c | awk '{print $2 \"\\t\" $1}'";
        let functions = ["--mapper", mapper, "--reducer", reducer, "--reducers", "4"];
        // One task for each file.
        let input = ["--input", &test.input(), "--split", "20K"];
        SlowJob { files, args: functions.into_iter().chain(input).map(str::to_owned).collect() }
    }

    /// Runs the job and, at the same time, `during_job`. The flag is set when the job has ended.
    fn run(&self, test: &JobTest, during_job: impl FnOnce(&AtomicBool) + Send) -> serde_json::Value {
        let job_ended = AtomicBool::new(false);
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        let (output, report) = std::thread::scope(|scope| {
            let thread = scope.spawn(|| during_job(&job_ended));
            let work = std::panic::AssertUnwindSafe(|| test.submit("out", &args));
            let result = std::panic::catch_unwind(work);
            job_ended.store(true, Ordering::Relaxed);
            thread.join().expect("the faults are injected");
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        assert_eq!(output, text::word_counts(&self.files));
        report
    }
}

/// Waits until the only job satisfies a condition.
async fn wait_for_job(cluster: &Cluster, condition: impl Fn(&JobSummary) -> bool) {
    let client = cluster.client().await;
    let deadline = Instant::now() + JOB_DEADLINE;
    while !newest_job(&client).await.is_some_and(|job| condition(&job)) {
        assert!(Instant::now() < deadline, "the job does not get this far: {}", describe_jobs(cluster));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Checks that no task was started again after it had finished.
fn assert_no_repetition(cluster: &Cluster, report: &serde_json::Value) {
    let job = JobId(report["job"].as_u64().expect("a number"));
    let history = block_on(async { cluster.client().await.job_history(job).await.expect("the job exists") });
    let mut finished: BTreeSet<TaskId> = BTreeSet::new();
    for (_, record) in &history {
        let Some(task) = record.attempt().map(|attempt| attempt.task) else { continue };
        match record {
            JobEvent::Done { .. } => assert!(finished.insert(task), "{task} was finished twice"),
            JobEvent::Reopened { why, .. } => panic!("the output of {task} was lost: {why}"),
            JobEvent::Started { .. } => assert!(!finished.contains(&task), "{task} ran again"),
            _ => {}
        }
    }
}

/// The nodes do not run workers here, so no attempt is lost, and every task runs exactly once.
#[test]
fn the_coordinators_node_is_killed_three_times() {
    let test = JobTest::new(3, FileSystems::Shared);
    let job = SlowJob::new(&test);
    let _workers = [1, 2, 3].map(|n| test.worker(&format!("w{n}")));
    test.wait_for_workers(3);
    let report = job.run(&test, |_| {
        block_on(async {
            let kill = async || {
                let client = test.cluster.client().await;
                let leader = test.cluster.leader(&client).await;
                assert!(test.cluster.signal(leader, libc::SIGKILL));
            };
            wait_for_job(&test.cluster, |job| job.status.map.done >= 6).await;
            kill().await;
            wait_for_job(&test.cluster, |job| job.status.map.done >= 14).await;
            kill().await;
            wait_for_job(&test.cluster, |job| job.status.reduce.running >= 1).await;
            kill().await;
        });
    });
    assert_eq!(report["map"]["attempts"], job.files.len(), "every map task ran once");
    assert_eq!(report["reduce"]["attempts"], 4, "every reduce task ran once");
    assert_no_repetition(&test.cluster, &report);
}

#[test]
fn jobs_and_writes_continue_while_the_coordinators_node_is_suspended() {
    let test = JobTest::new(3, FileSystems::Shared);
    let job = SlowJob::new(&test);
    let _workers = [1, 2, 3].map(|n| test.worker(&format!("w{n}")));
    test.wait_for_workers(3);
    let report = job.run(&test, |job_ended| {
        block_on(async {
            wait_for_job(&test.cluster, |job| job.status.map.done >= 6).await;
            let client = test.cluster.client().await;
            let leader = test.cluster.leader(&client).await;
            assert!(test.cluster.signal(leader, libc::SIGSTOP));
            let client = client.with_deadline(Duration::from_secs(20));
            while !job_ended.load(Ordering::Relaxed) {
                client.put("during", "the job").await.expect("the write succeeds");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            assert!(test.cluster.signal(leader, libc::SIGCONT));
        });
    });
    assert_eq!(report["map"]["attempts"], job.files.len(), "every map task ran once");
    assert_no_repetition(&test.cluster, &report);
}

#[test]
fn tasks_whose_output_is_lost_are_repeated() {
    let test = JobTest::new(1, FileSystems::Shared);
    let job = SlowJob::new(&test);
    let mut doomed = test.worker("doomed");
    let _workers = [1, 2].map(|n| test.worker(&format!("w{n}")));
    test.wait_for_workers(3);
    let report = job.run(&test, |_| {
        // The worker has finished some map tasks, and others are running.
        block_on(wait_for_job(&test.cluster, |job| job.status.map.done >= 9));
        doomed.kill();
        std::fs::remove_dir_all(test.path().join("workers/doomed/data")).expect("its disk is deleted");
    });
    assert!(report["map"]["attempts"].as_u64() > Some(job.files.len() as u64), "{report}");
    assert_eq!(report["map"]["failures"], 0, "{report}");
}
