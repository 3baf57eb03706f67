//! Jobs that fail on a cluster of real processes. The error must explain the cause, no files may be left, and the
//! cluster must keep working.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use common::skip::skip_without;
use common::wait::{block_until, with_details};

use crate::processes::{
    self, FileSystems, JobTest, Worker, block_on, submit, submit_command, success_report,
};
use crate::text;
use quorate::logic::ids::NodeId;

/// Submits a job that must fail without leaving an output directory. Returns the error message and the exit code.
fn expect_failure(test: &JobTest, args: &[&str]) -> (String, i32) {
    let out = test.path().join("refused");
    let mut command = processes::command(&test.cluster, &["mr", "run", "--cluster", "--timeout", "30s"]);
    let output = command.arg("--output").arg(&out).args(args).output().expect("the binary starts");
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && output.stdout.is_empty(), "{args:?} succeeded: {output:?}");
    assert!(!out.exists(), "{args:?} left an output directory");
    (message, output.status.code().expect("it was not killed"))
}

/// Checks that the cluster accepts writes, that the workers have deleted all files of jobs, and that the next job
/// succeeds.
fn check_next_job(test: &JobTest, files: &[String]) {
    block_on(async {
        let client = test.cluster.client().await;
        client.put("after", "the job").await.expect("the write succeeds");
    });
    let (output, _) = test.submit("next", &["wc", "--input", &files[0], "--reducers", "2"]);
    assert_eq!(output, text::word_counts(&files[..1]));
    std::fs::remove_dir_all(test.path().join("next")).expect("the output is deleted");
    if test.file_systems == FileSystems::Shared {
        let leftover = || find_leftover(&test.path().join("workers"));
        let what = with_details("the workers to delete the files of jobs", || leftover().unwrap_or_default());
        block_until(what, || leftover().is_none());
    }
}

/// Returns the path of a job's files in the directory of a worker, if there are any.
fn find_leftover(workers: &Path) -> Option<String> {
    let workers = std::fs::read_dir(workers).expect("the workers' directories").flatten();
    let entries = workers.filter_map(|worker| std::fs::read_dir(worker.path().join("data")).ok());
    let jobs = entries.flatten().flatten().filter(|entry| entry.path().is_dir());
    jobs.map(|entry| entry.path().display().to_string()).next()
}

#[test]
fn the_error_of_a_failed_function_contains_its_input_and_output() {
    let test = JobTest::new(1, FileSystems::Shared);
    let files = text::files(test.path(), 2, 100_000);
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let input = test.input();

    let mapper =
        "cat >/dev/null; case $mapreduce_map_input_file in *text-1*) echo injected error >&2; exit 1;; esac";
    let (message, code) = expect_failure(&test, &["--mapper", mapper, "--reducer", "cat", "--input", &input]);
    assert_eq!(code, 1, "{message}");
    for part in ["exited with code 1", &files[1], "bytes 0 to 10", "injected error", "to reproduce it: "] {
        assert!(message.contains(part), "{part:?} is missing: {message}");
    }
    assert!(!message.contains("continues when"), "the failure is final: {message}");
    let out = test.path().join("collected");
    let mut collect = processes::command(&test.cluster, &["mr", "collect", "1"]);
    let collect = collect.arg("--output").arg(&out).output().expect("it runs");
    let same = String::from_utf8_lossy(&collect.stderr).into_owned();
    assert_eq!((same, collect.status.code(), out.exists()), (message, Some(1), false));

    // If a command hangs, the coordinator adds the input to the error.
    let args = ["--mapper", "sleep 1000", "--reducer", "cat", "--input", &files[1]];
    let (message, _) =
        expect_failure(&test, &[&args[..], &["--task-timeout", "300ms", "--attempts", "2"]].concat());
    for part in ["no progress for 300ms", "sleep 1000", &files[1], "bytes 0 to 10"] {
        assert!(message.contains(part), "{part:?} is missing: {message}");
    }

    let (message, _) =
        expect_failure(&test, &["--mapper", "cat", "--reducer", "cat >/dev/null; exit 3", "--input", &input]);
    assert!(message.contains("the reducer `cat >/dev/null; exit 3` exited with code 3"), "{message}");
    check_next_job(&test, &files);
}

#[test]
fn invalid_inputs_and_outputs_are_reported_before_the_job_is_submitted() {
    let test = JobTest::new(1, FileSystems::Shared);
    let files = text::files(test.path(), 1, 1000);
    let mut command = processes::command(&test.cluster, &["mr", "run", "wc", "--cluster", "--timeout", "3s"]);
    let out = test.path().join("refused");
    let output = command.args(["--input", &files[0], "--output"]).arg(&out).output().expect("it runs");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(
        message.contains("no worker is running") && !output.status.success() && !out.exists(),
        "{message}"
    );
    let _worker = test.worker("w1");
    test.wait_for_workers(1);

    let (message, code) = expect_failure(&test, &["wc", "--input", &format!("{}.missing", files[0])]);
    assert!(
        message.contains(&format!("the input {}.missing does not exist", files[0])) && code == 1,
        "{message}"
    );
    let (message, _) = expect_failure(&test, &["grep", "(", "--input", &files[0]]);
    assert!(message.contains("unclosed group"), "{message}");

    let existing = test.path().join("there");
    std::fs::create_dir(&existing).expect("a directory");
    std::fs::write(existing.join("precious"), "text").expect("written");
    let output = submit(&test.cluster, &existing, &["wc", "--input", &files[0]]);
    let message = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(1), "{message}");
    assert!(message.contains(&format!("the output {} already exists", existing.display())), "{message}");
    assert_eq!(std::fs::read_to_string(existing.join("precious")).expect("it is there"), "text");
    check_next_job(&test, &files);
    let list = processes::command(&test.cluster, &["mr", "list", "--json"]).output().expect("it runs");
    let list = String::from_utf8_lossy(&list.stdout).into_owned();
    assert_eq!(list.matches("\"job\"").count(), 1, "rejected jobs are not submitted: {list}");
}

#[test]
fn damaged_files_are_reported() {
    let test = JobTest::new(1, FileSystems::Shared);
    let input = test.path().join("input");
    std::fs::write(input.join("a.txt"), "one\n").expect("written");
    std::fs::write(input.join("b.zip"), "PK").expect("written");
    std::fs::write(input.join("c.gz"), "no gzip").expect("written");
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let given = test.input();
    let args = ["sort", "--input", &given, "--reducers", "1", "--exclude", "*.zip"];
    let (message, _) = expect_failure(&test, &args);
    assert!(message.contains("c.gz is damaged") && message.contains("--allow-damaged"), "{message}");
    let (output, report) = test.submit("out", &[&args[..], &["--allow-damaged"]].concat());
    assert_eq!(output, "one\n");
    let count = |kind: &str| report[kind]["count"].as_u64();
    assert_eq!((count("skipped_files"), count("damaged_files")), (Some(0), Some(1)));
}

/// Invalid UTF-8, empty files, and a line that is too long.
#[test]
fn unusual_input_is_read_or_reported_with_file_and_offset() {
    let test = JobTest::new(1, FileSystems::Shared);
    let input = test.path().join("input");
    std::fs::write(input.join("empty"), "").expect("written");
    std::fs::write(input.join("bytes"), b"caf\xc3\xa9 a\xff\xfeb \0 nul\r\nlast").expect("written");
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let (output, _) = test.submit("out", &["wc", "--input", &test.input(), "--allow-invalid-text"]);
    assert_eq!(output, "a\t1\nb\t1\ncafé\t1\nlast\t1\nnul\t1\n");

    let long = test.path().join("long");
    let mut bytes = b"short\n".to_vec();
    bytes.resize(18 << 20, b'x');
    std::fs::write(&long, bytes).expect("written");
    let (message, _) =
        expect_failure(&test, &["sort", "--reducers", "1", "--input", long.to_str().expect("UTF-8")]);
    assert!(message.contains(&long.display().to_string()) && message.contains("byte 6"), "{message}");
    check_next_job(&test, &text::files(test.path(), 1, 1000));
}

/// Each worker has its own file systems and a small disk.
#[test]
fn full_disks_and_missing_inputs_of_workers_fail_only_the_job() {
    let file_systems = FileSystems::Isolated { disk_bytes: Some(1 << 20) };
    if !file_systems.is_supported() {
        return skip_without("root, for private mounts");
    }
    let test = JobTest::new(1, file_systems);
    let files = text::files(test.path(), 2, 600_000);
    let small = test.path().join("input/small.txt");
    std::fs::write(&small, text::generate(9, 10_000)).expect("written");
    let small = small.to_str().expect("UTF-8").to_owned();
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);

    // The disk has room for the output of one task, but not for that of both, which the reducer needs.
    let sort = ["sort", "--reducers", "1", "--split", "100M"];
    let (message, _) =
        expect_failure(&test, &[&sort[..], &["--input", &files[0], "--input", &files[1]]].concat());
    assert!(message.contains("reduce-0") && message.contains("No space left on device"), "{message}");
    assert!(message.contains("workers/w"), "the file is named: {message}");
    check_next_job(&test, &[small]);

    // The workers have a copy of the input from the time when they were started.
    let late = test.path().join("input/late.txt");
    std::fs::write(&late, "too late\n").expect("written");
    let late = late.to_str().expect("UTF-8");
    let (message, _) = expect_failure(&test, &["wc", "--input", late]);
    assert!(message.contains(&format!("cannot open an input: cannot read {late}")), "{message}");
}

#[test]
fn output_can_be_collected_again_after_the_disk_was_full() {
    if !(FileSystems::Isolated { disk_bytes: None }).is_supported() {
        return skip_without("root, for private mounts");
    }
    let test = JobTest::new(1, FileSystems::Shared);
    let files = text::files(test.path(), 1, 200_000);
    let _worker = test.worker("w1");
    test.wait_for_workers(1);
    let disk = test.create_dir("disk");
    let submit = submit_command(&test.cluster, &disk.join("out"), &["sort", "--input", &files[0]]);
    // Run the command with a disk of 64 KiB as the parent of the output directory.
    let small = "mount -t tmpfs -o size=64k tmpfs \"$0\" && \"$@\"; code=$?; ls \"$0\"; exit $code";
    let mut command = Command::new("unshare");
    command.args(["-m", "--propagation", "private", "sh", "-c", small]).arg(&disk);
    let output = command.arg(submit.get_program()).args(submit.get_args()).output().expect("it runs");
    let message = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!output.status.success(), "{message}");
    assert!(message.contains("No space left on device") && message.contains("/disk/out/"), "{message}");
    assert!(!message.lines().any(|line| line == "out"), "the output directory was not removed: {message}");

    let out = test.path().join("out");
    let collect =
        processes::command(&test.cluster, &["mr", "collect", "1"]).arg("--output").arg(&out).output();
    let collect = collect.expect("it runs");
    assert!(collect.status.success(), "{collect:?}");
    let mut lines: Vec<String> =
        std::fs::read_to_string(&files[0]).expect("text").lines().map(|line| format!("{line}\n")).collect();
    lines.sort();
    assert_eq!(text::sorted_output(&out), lines.concat());
}

/// The output directory of jobs that are submitted with --detach.
const DETACHED: &str = "detached";

/// Submits a job with --detach, and waits until it reaches this state. Returns its number.
fn submit_detached(test: &JobTest, args: &[&str], state: &str) -> String {
    let out = test.path().join(DETACHED);
    let mut submit = processes::command(&test.cluster, &["mr", "run", "--cluster", "--detach", "--json"]);
    let submitted = success_report(submit.arg("--output").arg(&out).args(args).output().expect("it runs"));
    let job = submitted["job"].to_string();
    block_until(state, || {
        let status = processes::command(&test.cluster, &["mr", "status", &job, "--json"]).output();
        success_report(status.expect("it runs"))["state"] == state
    });
    job
}

/// Starts to collect the output of a job, but suspends the cluster before the output is complete. So the command cannot
/// notify the cluster.
fn start_unconfirmed_collect(test: &JobTest, worker: &Worker, job: &str, out: &Path, timeout: &str) -> Child {
    worker.signal(libc::SIGSTOP);
    let mut collect = processes::command(&test.cluster, &["mr", "collect", job, "--timeout", timeout]);
    let collect = collect.arg("--output").arg(out).stderr(Stdio::piped()).spawn().expect("it runs");
    block_until("a part that is fetched", || out.join("_attempts/reduce-0.1").exists());
    assert!(test.cluster.signal(NodeId(1), libc::SIGSTOP));
    worker.signal(libc::SIGCONT);
    collect
}

/// Even if notifying the cluster fails or is interrupted, because the cluster may have deleted its copy.
#[test]
fn complete_output_is_never_removed() {
    let test = JobTest::new(1, FileSystems::Shared);
    let files = text::files(test.path(), 1, 1000);
    let worker = test.worker("w1");
    test.wait_for_workers(1);
    let submit = || submit_detached(&test, &["wc", "--reducers", "1", "--input", &files[0]], "succeeded");

    let (job, out) = (submit(), test.path().join("untold"));
    let collect = start_unconfirmed_collect(&test, &worker, &job, &out, "1s");
    let collect = collect.wait_with_output().expect("it ends");
    let message = String::from_utf8_lossy(&collect.stderr).into_owned();
    assert!(collect.status.success() && message.contains("the output is complete, but"), "{message}");
    assert_eq!(text::sorted_output(&out), text::word_counts(&files));
    assert!(test.cluster.signal(NodeId(1), libc::SIGCONT));
    test.wait_for_workers(1);

    let (job, out) = (submit(), test.path().join("interrupted"));
    let collect = start_unconfirmed_collect(&test, &worker, &job, &out, "60s");
    block_until("the output", || out.join("_SUCCESS").exists());
    processes::send_signal(&collect, libc::SIGINT);
    let collect = collect.wait_with_output().expect("it ends");
    assert_eq!(collect.status.code(), Some(130), "{collect:?}");
    assert_eq!(text::sorted_output(&out), text::word_counts(&files));
    assert!(test.cluster.signal(NodeId(1), libc::SIGCONT));
}

#[test]
fn an_interrupted_command_removes_its_output_but_the_job_continues() {
    let test = JobTest::new(1, FileSystems::Shared);
    let files = text::files(test.path(), 1, 1000);
    let _worker = test.worker("w1");
    test.wait_for_workers(1);
    let out = test.path().join("out");
    let interrupted = |mut command: Command, marker: &Path, signal: i32| {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        block_until("a sign of it", || marker.exists());
        processes::send_signal(&child, signal);
        let output = child.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(130), "{output:?}");
        assert!(!out.exists(), "the output directory was not removed");
        // With --json, the message is in the output.
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let resume = test.path().join("resume");
    let mapper = format!("until [ -e {} ]; do sleep 0.05; done; cat", resume.display());
    let wait = ["--mapper", &mapper, "--reducer", "cat", "--reducers", "1", "--input", &files[0]];
    let job = submit_detached(&test, &wait, "running");
    for signal in [libc::SIGINT, libc::SIGTERM] {
        let mut collect = processes::command(&test.cluster, &["mr", "collect", &job]);
        collect.arg("--output").arg(&out);
        let message = interrupted(collect, &out.join("_attempts"), signal);
        assert!(message.contains(&format!("job {job} continues")), "{message}");
    }
    interrupted(submit_command(&test.cluster, &out, &wait), &out.join("_attempts"), libc::SIGTERM);
    // Also while the job is planned, when the mapper hangs on a sample.
    let sampled = test.path().join("sampled");
    let hang = format!("touch {}; exec sleep 100000", sampled.display());
    let plan = [
        "--mapper",
        &hang,
        "--total-order",
        "--reducers",
        "2",
        "--task-timeout",
        "20h",
        "--input",
        &files[0],
    ];
    let message = interrupted(submit_command(&test.cluster, &out, &plan), &sampled, libc::SIGINT);
    assert!(message.contains("the job was not submitted"), "{message}");
    std::fs::write(resume, "").expect("written");
    let collect = processes::command(&test.cluster, &["mr", "collect", &job]).output().expect("it runs");
    assert!(collect.status.success(), "the job continued: {collect:?}");
    assert!(!text::sorted_output(&test.path().join(DETACHED)).is_empty());
}

/// A killed worker cannot clean up, but the kernel kills its command.
#[test]
fn a_command_ends_with_its_worker() {
    let test = JobTest::new(1, FileSystems::Shared);
    let files = text::files(test.path(), 1, 1000);
    let mut worker = test.worker("w1");
    test.wait_for_workers(1);
    // A unique argument, which identifies the process.
    let mapper = format!("exec sleep 1000.{}", std::process::id());
    let args = ["mr", "run", "--cluster", "--detach", "--mapper", &mapper, "--input", &files[0]];
    let out = test.path().join("out");
    let output =
        processes::command(&test.cluster, &args).arg("--output").arg(&out).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    let sleeps = || processes::count_processes(&mapper["exec sleep ".len()..]);
    let wait = |expected: usize| block_until(format!("{expected} commands"), || sleeps() == expected);
    wait(1);
    worker.kill();
    wait(0);
}
