//! Jobs whose workers write to an output directory that they share.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use common::Cluster;
use common::skip::skip_without;
use common::wait::{block_until, wait_until, with_details};
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::mapreduce::shared_output::SharedOutput;
use quorate::logic::ids::NodeId;
use quorate::logic::mapreduce::job::Job;

use crate::embedded::{Embedded, run_system};
use crate::processes::{FileSystems, JobTest, block_on, command, send_signal, submit, success_report};
use crate::text;

/// Creates the output directory, and returns the job that writes to it.
fn with_shared_output(mut job: Job, path: &Path) -> Job {
    job.output.directory = path.to_str().expect("UTF-8").to_owned();
    job.output.shared = Some(fastrand::u64(..));
    SharedOutput::new(&job.output).expect("it is shared").create().expect("the path is free");
    job
}

fn names(path: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(path).expect("readable").flatten();
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().into_string().expect("UTF-8")).collect();
    names.sort();
    names
}

#[test]
fn workers_complete_the_output_although_the_coordinator_crashes() {
    run_system(async {
        let cluster = Embedded::start_without_failovers(3).await;
        let input = text::files(cluster.path(), 6, 2_000);
        let client = cluster.client().await;
        let (mapper, reducer) =
            ("sleep 0.2; tr -cs A-Za-z '\\n' | grep .", "sleep 0.2; uniq -c | awk '{print $2 \"\\t\" $1}'");
        let out = cluster.path().join("shared");
        let job = with_shared_output(cluster.stream(mapper, reducer, &input, 3), &out);
        let job = cluster.submit(&client, job).await;
        let mut crashes = 0;
        while client.job(job).await.expect("the job exists").status.state == JobState::Running {
            // Supervision tolerates at most 20 restarts in 30 seconds.
            crashes += u32::from(crashes < 15 && cluster.crash_coordinator(&client).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(crashes >= 3, "only {crashes} crashes hit the job");
        assert_eq!(names(&out), ["_SUCCESS", "part-r-00000", "part-r-00001", "part-r-00002"]);
        assert_eq!(text::sorted_output(&out), text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        assert_eq!((status.state, status.reduce.attempts), (JobState::Succeeded, 3));
        assert_eq!(
            status.counters.get("task", "output records"),
            text::word_counts(&input).lines().count() as u64
        );
        cluster.wait_until_deleted(job).await;
        let error = cluster.try_collect(&client, job, "again", "user").await.expect_err("nothing to collect");
        assert_eq!(error.to_string(), format!("the output of job {job} is already in {}", out.display()));

        // Without reducers, the map tasks write the output.
        let out = cluster.path().join("upper");
        let job = with_shared_output(cluster.stream("tr a-z A-Z", "", &input, 0), &out);
        let job = cluster.submit(&client, job).await;
        assert_eq!(cluster.wait_until_ended(&client, job).await, JobState::Succeeded);
        assert_eq!(names(&out).len(), 7);
        let first = std::fs::read_to_string(out.join("part-m-00000")).expect("readable");
        assert_eq!(first, std::fs::read_to_string(&input[0]).expect("readable").to_uppercase());
        cluster.stop().await;
    });
}

#[test]
fn workers_remove_the_output_of_failed_and_cancelled_jobs() {
    run_system(async {
        let cluster = Embedded::start(1).await;
        let input = text::files(cluster.path(), 2, 100);
        let client = cluster.client().await;
        let out = cluster.path().join("shared");
        let gone = async || {
            let what = with_details("the output to be removed", || format!("{:?} is left", names(&out)));
            wait_until(what, async || !out.exists()).await;
        };
        let failed = with_shared_output(cluster.stream("cat", "exit 3", &input, 2), &out);
        let failed = cluster.submit(&client, failed).await;
        assert!(matches!(cluster.wait_until_ended(&client, failed).await, JobState::Failed { .. }));
        gone().await;
        let cancelled = with_shared_output(cluster.stream("cat", "sleep 1000", &input, 2), &out);
        let cancelled = cluster.submit(&client, cancelled).await;
        let status = async || client.job(cancelled).await.expect("the job exists").status;
        wait_until("a running reduce task", async || status().await.reduce.running > 0).await;
        client.cancel_job(cancelled).await.expect("it runs");
        gone().await;
        cluster.stop().await;
    });
}

#[test]
fn only_workers_that_see_the_directory_run_the_job() {
    let isolated = FileSystems::Isolated { disk_bytes: None };
    if !isolated.is_supported() {
        return skip_without("root, for private mounts");
    }
    let mut test = JobTest::new(1, isolated);
    let files = text::files(test.path(), 4, 1000);
    let input = test.input();
    let _blind = test.worker("blind");
    test.wait_for_workers(1);
    // An isolated worker sees only its own directory here.
    let out = test.path().join("workers/out");
    let args = ["wc", "--shared-output", "--reducers", "2", "--input", &input];
    let refused = submit(&test.cluster, &out, &args);
    let message = String::from_utf8_lossy(&refused.stdout).into_owned();
    let expected = format!("cannot write to the shared output directory {}", out.display());
    assert!(message.contains("worker w") && message.contains(&expected), "{refused:?}");
    assert_eq!((refused.status.code(), out.exists()), (Some(1), false), "{message}");

    test.file_systems = FileSystems::Shared;
    let _seeing = test.worker("seeing");
    test.wait_for_workers(2);
    let report = success_report(submit(&test.cluster, &out, &args));
    assert_eq!(report["output"].as_str(), out.to_str(), "{report}");
    assert_eq!(names(&out), ["_SUCCESS", "part-r-00000", "part-r-00001"]);
    assert_eq!(text::sorted_output(&out), text::word_counts(&files));
    let job = report["job"].to_string();
    let collect =
        command(&test.cluster, &["mr", "collect", &job, "-o", "elsewhere"]).output().expect("it runs");
    let message = String::from_utf8_lossy(&collect.stderr).into_owned();
    assert_eq!(message, format!("quorate: the output of job {job} is already in {}\n", out.display()));
    let exists = submit(&test.cluster, &out, &args);
    assert!(String::from_utf8_lossy(&exists.stdout).contains("already exists"), "{exists:?}");

    // Nobody waits for this job.
    let out = test.path().join("workers/detached");
    let mut detached = command(&test.cluster, &["mr", "run", "--cluster", "--detach"]);
    let detached = detached.arg("-o").arg(&out).args(args).output().expect("it runs");
    assert!(detached.status.success(), "{detached:?}");
    block_until("the output", || out.join("_SUCCESS").exists());
    assert_eq!(text::sorted_output(&out), text::word_counts(&files));

    // `mr collect` waits for such a job, and gives the same answer once it has ended.
    let (out, gate) = (test.path().join("workers/awaited"), test.path().join("workers/gate"));
    let mapper = format!("until [ -e {} ]; do sleep 0.01; done; cat", gate.display());
    let mut detached =
        command(&test.cluster, &["mr", "run", "--cluster", "--detach", "--shared-output", "--json"]);
    let detached =
        detached.args(["--mapper", &mapper, "--reducers", "1", "-i"]).arg(&files[0]).arg("-o").arg(&out);
    let job = success_report(detached.output().expect("it runs"))["job"].to_string();
    let collect = || {
        let mut collect = command(&test.cluster, &["mr", "collect", &job, "--json"]);
        collect.stdout(Stdio::piped()).spawn().expect("it starts")
    };
    let waiting = collect();
    std::fs::write(gate, "").expect("the file can be written");
    let finish = |collect: std::process::Child| success_report(collect.wait_with_output().expect("it runs"));
    for report in [finish(waiting), finish(collect())] {
        assert_eq!(report["files"], serde_json::json!([out.join("part-r-00000")]));
    }
}

/// Returns whether a process on this machine has a connection to this IPv4 address.
fn has_connections_to(address: &str) -> bool {
    let port =
        address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()).expect("it has a port");
    let connections = std::fs::read_to_string("/proc/net/tcp").expect("Linux has this file");
    let remote = format!(":{port:04X}");
    connections.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // State 6 is TIME_WAIT: the connection is closed.
        fields[2].ends_with(&remote) && fields[3] != "06"
    })
}

/// The cluster fails before it gets the job, so only the command can remove the output directory.
#[test]
fn an_interrupted_submission_leaves_no_directory() {
    let cluster = block_on(Cluster::start_without_launcher(1, "[mapreduce]\nenabled = true\n"));
    let test = JobTest::with_cluster(cluster, FileSystems::Shared);
    test.wait_for_workers(1);
    let input = text::files(test.path(), 1, 1000);
    let [sampled, resume, out] = ["sampled", "resume", "out"].map(|name| test.path().join(name));
    // With --total-order, the command runs the mapper on a sample before it submits the job.
    let wait = format!("touch {}; until [ -e {} ]; do sleep 0.01; done", sampled.display(), resume.display());
    let mapper = format!("{wait}; cat");
    let args =
        ["--shared-output", "--total-order", "--reducers", "2", "--timeout", "2s", "--input", &input[0]];
    let mut submission = command(&test.cluster, &["mr", "run", "--cluster", "--mapper", &mapper]);
    let submission = submission.args(args).arg("--output").arg(&out).stderr(Stdio::piped());
    let submission = submission.spawn().expect("the binary starts");
    block_until("a sample", || sampled.exists());
    assert!(test.cluster.signal(NodeId(1), libc::SIGKILL));
    // The command must not send the job over the old connection: it could not know whether the job has arrived.
    block_until("the end of all connections to the node", || !has_connections_to(&test.cluster.addresses[0]));
    std::fs::write(resume, "").expect("written");
    block_until("the output directory", || out.exists());
    send_signal(&submission, libc::SIGINT);
    let ended = submission.wait_with_output().expect("it ends");
    assert!(!ended.status.success() && !out.exists(), "{ended:?}");
}
