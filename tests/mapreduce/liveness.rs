//! Jobs with real processes that die and never return, and jobs that wait for a worker that can run them.
//!
//! `QUORATE_MR_ROUNDS` sets how often a leader is killed, and stopped, each time in a new cluster (once by default).

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use common::Cluster;
use common::wait::block_until;
use quorate::internal::logic::mapreduce::record::{WorkerId, WorkerIncarnation};
use quorate::internal::logic::mapreduce::report::Report;
use quorate::internal::mapreduce::task::Control;
use quorate::internal::mapreduce::{builtin, plan};
use quorate::internal::messages::call::Action;
use quorate::internal::messages::client::Answer;
use quorate::internal::messages::mapreduce::{MapReduceReply, MapReduceRequest};
use quorate::logic::mapreduce::job::Plan;
use quorate::mapreduce::function::Functions;

use crate::processes::{
    FileSystems, JobTest, binary, block_on, command, count_processes, env_number, submit, submit_command,
    success_report, wait_for_workers, wait_with_deadline,
};
use crate::text;

/// Writes an input file, and returns its path.
fn input(dir: &Path, text: &str) -> String {
    fs::write(dir.join("in"), text).expect("written");
    dir.join("in").to_str().expect("UTF-8").to_owned()
}

fn collect(cluster: &Cluster, job: &str, out: &Path) -> String {
    let mut collect = command(cluster, &["mr", "collect", job, "--json", "--timeout", "60s"]);
    success_report(wait_with_deadline(cluster, &mut collect));
    text::sorted_output(out)
}

/// The leader runs the coordinator, and has map output that the reducers need. There are more of them than slots.
fn lose_the_leader(signal: i32) {
    let mut lines: Vec<String> = (1..=600).map(|number| format!("{number}\n")).collect();
    lines.sort();
    for _ in 0..env_number("QUORATE_MR_ROUNDS", 1) {
        let config = ["[mapreduce]\nenabled = true\nslots = 2", common::QUICK_FAILOVER].concat();
        let cluster = block_on(Cluster::start_without_launcher(3, &config));
        wait_for_workers(&cluster, 3);
        let dir = tempfile::tempdir().expect("a directory");
        let (input, outs) = (input(dir.path(), &lines.concat()), ["1", "2"].map(|job| dir.path().join(job)));
        // The first reducers have their input at the time of the fault, and end after it. So the next coordinator
        // assigns the others while it does not know that the leader is gone.
        let (fault, started) = (dir.path().join("fault"), dir.path().join("started"));
        fs::write(&started, "").expect("written");
        let wait = format!("until [ -e {} ]; do echo reporter:status: >&2; sleep 0.1; done", fault.display());
        let reducer = format!("echo >> {}; {wait}; cat", started.display());
        let job =
            ["--mapper", "cat", "--reducer", &reducer, "-r", "40", "--lines-per-task", "50", "-i", &input];
        success_report(submit(&cluster, &outs[0], &[&job[..], &["--detach"]].concat()));
        block_until("a reducer in each slot", || fs::read(&started).expect("readable").len() >= 6);
        let leader = block_on(async { cluster.leader(&cluster.client().await).await });
        assert!(cluster.signal(leader, signal));
        fs::write(fault, "").expect("written");
        assert_eq!(collect(&cluster, "1", &outs[0]), lines.concat());
        success_report(submit(&cluster, &outs[1], &["sort", "-i", &input, "--detach"]));
        assert_eq!(collect(&cluster, "2", &outs[1]), lines.concat());
    }
}

#[test]
fn jobs_finish_on_two_nodes_after_the_leader_is_killed() {
    lose_the_leader(libc::SIGKILL);
}

#[test]
fn jobs_finish_on_two_nodes_after_the_leader_is_stopped() {
    lose_the_leader(libc::SIGSTOP);
}

/// Returns a mapper with four processes that do not use their pipes, and the argument that identifies them. They are in
/// the background, outside of the process group, without the environment, and in a pipeline.
fn sleepers() -> (String, String) {
    let time = format!("600.{}", fastrand::u64(..));
    (format!("sleep {time} & setsid --fork sleep {time}; env -i sleep {time} & sleep {time} | cat"), time)
}

#[test]
fn the_processes_of_commands_end_when_a_local_job_is_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let ((mapper, time), input) = (sleepers(), input(dir.path(), "a\n"));
    let mut job = Command::new(binary());
    job.args(["mr", "run", "--mapper", &mapper, "-i", &input, "-o", "out"]).current_dir(dir.path());
    let mut job = job.spawn().expect("the binary starts");
    block_until("the mapper", || count_processes(&time) == 4);
    job.kill().and_then(|()| job.wait()).expect("the job is killed");
    block_until("the end of its processes", || count_processes(&time) == 0);
}

#[test]
fn the_processes_of_commands_end_when_their_node_is_killed() {
    let mut cluster = block_on(Cluster::start_without_launcher(1, "[mapreduce]\nenabled = true\n"));
    let dir = tempfile::tempdir().expect("a directory");
    let ((mapper, time), input) = (sleepers(), input(dir.path(), "a\n"));
    success_report(submit(
        &cluster,
        &dir.path().join("out"),
        &["--mapper", &mapper, "-i", &input, "--detach"],
    ));
    block_until("the mapper", || count_processes(&time) == 4);
    cluster.kill_node(cluster.nodes().next().expect("there is one"));
    block_until("the end of its processes", || count_processes(&time) == 0);
}

#[test]
fn a_job_waits_for_the_first_worker() {
    let test = JobTest::new(1, FileSystems::Shared);
    let (input, out) = (input(test.path(), "a\n"), test.path().join("out"));
    let mut job = submit_command(&test.cluster, &out, &["sort", "-i", &input]);
    let job = job.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts");
    // The command creates the directory and then asks for the workers. Another command takes longer than that.
    block_until("the output directory", || out.exists());
    test.wait_for_workers(0);
    let _worker = test.worker("w1");
    success_report(job.wait_with_output().expect("it has not been reaped"));
    assert_eq!(text::sorted_output(&out), "a\n");
}

fn plan_of_sort(input: String, out: &Path) -> Box<Plan> {
    let job = builtin::job("sort", &[], vec![input], out.to_str().expect("UTF-8")).expect("a valid job");
    Box::new(plan::plan(String::new(), job, 1, &Functions::builtin(), &Control::default()).expect("a plan"))
}

#[test]
fn a_job_waits_for_a_worker_that_is_not_too_old() {
    let config = "[mapreduce]\nenabled = true\nworker = false\nworker_timeout_ms = 60000\n";
    let test = JobTest::with_cluster(Cluster::start(1, config), FileSystems::Shared);
    let (input, out) = (input(test.path(), "a\n"), test.path().join("out"));
    // As a worker of an earlier release sends it.
    let report = Report {
        incarnation: WorkerIncarnation { worker: WorkerId(1), boot: 1 },
        address: "127.0.0.1:1".into(),
        slots: 4,
        running: Vec::new(),
        waiting: Vec::new(),
        ended: Vec::new(),
        keeps: Vec::new(),
        knows: Vec::new(),
    };
    let answer = block_on(async {
        let client = test.cluster.client().await;
        client.submit_job(1, *plan_of_sort(input, &out)).await.expect("the job is accepted");
        client.call(Action::MapReduce(MapReduceRequest::Report(Box::new(report)))).await
    });
    let Ok(Answer::MapReduce(MapReduceReply::Orders(orders))) = answer else { panic!("{answer:?}") };
    assert_eq!(orders.start, []);
    let status = |args: &[&str]| command(&test.cluster, args).output().expect("the binary starts");
    let text = String::from_utf8(status(&["mr", "status", "1"]).stdout).expect("UTF-8");
    assert!(
        text.contains("waiting     map-0: the workers that have a free slot run an earlier release"),
        "{text}"
    );
    let waiting = &success_report(status(&["mr", "status", "1", "--json"]))["waiting"];
    assert_eq!([&waiting[0]["reason"], &waiting[1]["reason"]], ["old_workers", "earlier_phase"]);
    let _worker = test.worker("new");
    assert_eq!(collect(&test.cluster, "1", &out), "a\n");
}
