//! Jobs of real processes with an input that disappears for a moment, or a worker that is unreachable or broken.

use std::fs;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use common::Cluster;
use common::wait::block_until;
use serde_json::{Value, json};

use crate::processes::{
    FileSystems, JobTest, WITHOUT_FAILOVERS, binary, command, success_report, wait_with_deadline,
};
use crate::text;

#[test]
fn a_local_job_waits_for_an_input_that_has_disappeared() {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, text) in [("a", "one\n"), ("b", "two\n"), ("c", "three\n")] {
        fs::write(dir.path().join(name), text).expect("written");
    }
    // With one slot, the second task runs after the first one has taken its input away, and before the third one.
    let mapper = "case $mapreduce_map_input_file in */a) mv b away;; */c) mv away b;; esac; cat";
    let mut job = Command::new(binary());
    job.args(["mr", "run", "--mapper", mapper, "--slots", "1", "--lines-per-task", "1", "--json"]);
    job.args(["-i", "a", "-i", "b", "-i", "c", "-o", "out"]).current_dir(dir.path());
    let report = success_report(job.output().expect("the binary starts"));
    assert_eq!(report["map"]["failures"], 1);
    assert_eq!(text::sorted_output(&dir.path().join("out")), "one\nthree\ntwo\n");
}

#[test]
fn a_worker_warns_if_it_advertises_a_host_but_listens_on_loopback() {
    let dir = tempfile::tempdir().expect("a directory");
    // The address is in use, so the worker ends before it connects anywhere.
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("an address").to_string();
    for (more, warns) in [(&["--advertise", "worker-1.invalid"][..], true), (&[], false)] {
        let mut worker = Command::new(binary());
        worker.args(["mr", "worker", "--listen", &address, "--endpoints", &address]).args(more);
        let output = worker.arg("--dir").arg(dir.path()).output().expect("the binary starts");
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(text.contains("other machines cannot fetch its output"), warns, "{text}");
    }
}

/// A process that is killed when this value is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn an_unreachable_worker_is_flagged_and_jobs_run_without_it() {
    let config = ["[mapreduce]\nenabled = true\nworker = false\n", WITHOUT_FAILOVERS].concat();
    let test = JobTest::with_cluster(Cluster::start(1, &config), FileSystems::Shared);
    let files = text::files(test.path(), 8, 2000);
    let _healthy = test.worker("healthy");
    // This worker listens only on 127.0.0.1, so its advertised address is unreachable.
    let mut worker = command(&test.cluster, &["mr", "worker", "--slots", "4", "--advertise", "127.0.0.2"]);
    worker.arg("--dir").arg(test.path().join("unreachable")).stdout(Stdio::null()).stderr(Stdio::null());
    let _unreachable = Process(worker.spawn().expect("the binary starts"));
    test.wait_for_workers(2);

    let workers = |args: &[&str]| wait_with_deadline(&test.cluster, &mut command(&test.cluster, args));
    block_until("the states of the workers", || {
        let Value::Array(workers) = success_report(workers(&["mr", "workers", "--json"])) else {
            return false;
        };
        let has =
            |slots: u32, state: &str| workers.iter().any(|it| it["slots"] == slots && it["state"] == state);
        has(1, "ok") && has(4, "unreachable")
    });
    let warning = String::from_utf8(workers(&["mr", "workers"]).stderr).expect("UTF-8");
    assert!(
        warning.contains("cannot be reached from this machine") && warning.contains("--listen"),
        "{warning}"
    );

    let (output, _) = test.submit("out", &["wc", "-i", &test.input(), "--reducers", "3", "--split", "2000"]);
    assert_eq!(output, text::word_counts(&files));
}

#[test]
fn a_worker_whose_tasks_fail_is_flagged_and_cannot_fail_a_job() {
    let config = ["[mapreduce]\nenabled = true\nworker = false\n", WITHOUT_FAILOVERS].concat();
    let test = JobTest::with_cluster(Cluster::start(1, &config), FileSystems::Shared);
    text::files(test.path(), 2, 2000);
    let _healthy = test.worker("healthy");
    let mut worker = command(&test.cluster, &["mr", "worker", "--slots", "1"]);
    worker.arg("--dir").arg(test.path().join("broken")).stdout(Stdio::null()).stderr(Stdio::null());
    let _broken = Process(worker.env("IS_BROKEN", "1").spawn().expect("the binary starts"));
    test.wait_for_workers(2);

    let mapper = r#"test -z "$IS_BROKEN" && cat"#;
    let (_, report) =
        test.submit("out", &["--mapper", mapper, "-i", &test.input(), "-r0", "--attempts", "2"]);
    assert_eq!(report["map"]["failures"].as_u64().map(|count| count > 0), Some(true));
    let workers = |args: &[&str]| wait_with_deadline(&test.cluster, &mut command(&test.cluster, args));
    let Value::Array(mut listed) = success_report(workers(&["mr", "workers", "--json"])) else {
        panic!("the workers must be an array");
    };
    listed.sort_by_key(|worker| worker["state"] == "ok");
    assert_eq!([&listed[0]["state"], &listed[1]["state"]], ["failing", "ok"]);
    assert_eq!(listed[0]["failed"], json!([{"job": 1, "tasks": report["map"]["failures"]}]));
    assert_eq!(listed[1]["failed"], json!([]));
    let warning = String::from_utf8(workers(&["mr", "workers"]).stderr).expect("UTF-8");
    let advice = warning.split('`').nth(1).expect("a command");
    let errors = workers(&advice.split(' ').skip(1).collect::<Vec<_>>()).stdout;
    assert!(String::from_utf8_lossy(&errors).contains("IS_BROKEN"), "{warning}");
}
