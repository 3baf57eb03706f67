//! MapReduce jobs on the command line: shell commands, Hadoop Streaming, failures, signals, and the memory limit.
//!
//! `QUORATE_MR_MIB` sets the input size of the memory test in MiB (48 by default).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use common::skip::skip_without;
use common::wait::block_until;

use crate::processes::{FileSystems, JobTest};
use serde_json::Value;

struct TestDir(tempfile::TempDir);

impl TestDir {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("written");
    }

    /// Returns the command `quorate mr ...`, which runs in this directory, so that its output contains only relative
    /// paths.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.arg("mr").args(args).current_dir(self.0.path());
        command
    }

    fn mr(&self, args: &[&str]) -> Finished {
        Finished::new(self.command(args).output().expect("the binary runs"))
    }

    /// Returns all lines of the output, sorted, and removes the directory.
    fn output(&self, name: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for entry in fs::read_dir(self.path(name)).expect("the output exists") {
            let text = fs::read_to_string(entry.expect("readable").path()).expect("UTF-8");
            lines.extend(text.lines().map(ToString::to_string));
        }
        assert!(self.path(name).join("_SUCCESS").exists());
        fs::remove_dir_all(self.path(name)).expect("removed");
        lines.sort();
        lines
    }
}

#[derive(Debug)]
struct Finished {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Finished {
    fn new(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
        Self { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    fn ok(self) -> Self {
        assert_eq!((self.code, self.stderr.as_str()), (Some(0), ""), "{}", self.stdout);
        self
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

const POEM: &str = "the quick fox\nthe lazy dog\nthe end\n";

#[test]
fn words_are_counted_by_the_builtin_job_and_by_shell_commands() {
    let dir = TestDir::new();
    dir.write("poem.txt", POEM);
    let run =
        dir.mr(&["run", "wc", "--input", "poem.txt", "--output", "a", "--reducers", "3", "--lab-names"]).ok();
    assert!(run.stdout.starts_with("a: 6 lines, 39 B, in 3 files\n"), "{}", run.stdout);
    assert!(dir.path("a/mr-out-2").exists());
    let counts = ["dog 1", "end 1", "fox 1", "lazy 1", "quick 1", "the 3"];
    assert_eq!(dir.output("a"), counts);

    let stream = ["run", "--mapper", "tr -s ' ' '\\n'", "--reducer", "uniq -c", "--input", "poem.txt"];
    dir.mr(&[&stream[..], &["--output", "b", "--reducers", "2"]].concat()).ok();
    let mut lines = dir.output("b");
    lines.iter_mut().for_each(|line| *line = line.trim_start().to_string());
    assert_eq!(lines, ["1 dog", "1 end", "1 fox", "1 lazy", "1 quick", "3 the"]);
}

#[test]
fn a_tab_without_a_value_is_kept() {
    let dir = TestDir::new();
    dir.write("in.txt", "b\t\na\t1\na\na\t\n");
    let base = ["run", "--mapper", "cat", "--input", "in.txt", "--output", "out", "--reducers", "1"];
    for more in [&[][..], &["--reducer", "cat"], &["--combiner", "cat", "--reducer", "cat"]] {
        dir.mr(&[&base[..], more].concat()).ok();
        let part = fs::read_to_string(dir.path("out/part-r-00000")).expect("readable");
        assert_eq!(part, "a\t1\na\na\t\nb\t\n", "{more:?}");
        dir.output("out");
    }
}

#[test]
fn options_sort_by_number_and_in_descending_order() {
    let dir = TestDir::new();
    dir.write("in.txt", "9\n-1\n10\n");
    let sort = ["run", "sort", "--input", "in.txt", "--reducers", "1", "--output"];
    for (output, options, expected) in [
        ("a", &["--numeric"][..], "-1\n9\n10\n"),
        ("b", &["--reverse"], "9\n10\n-1\n"),
        ("c", &["--numeric", "--reverse"], "10\n9\n-1\n"),
    ] {
        dir.mr(&[&sort[..], &[output], options].concat()).ok();
        let sorted = std::fs::read_to_string(dir.path(output).join("part-r-00000")).expect("readable");
        assert_eq!(sorted, expected, "{options:?}");
    }
}

/// Runs the examples in `quorate mr --help`. The address of a cluster in the environment does not select the cluster.
#[test]
fn the_same_job_runs_on_this_machine_and_on_a_cluster() {
    let test = JobTest::new(1, FileSystems::Shared);
    let _worker = test.worker("w1");
    test.wait_for_workers(1);
    let dir = TestDir::new();
    fs::create_dir(dir.path("books")).expect("created");
    dir.write("books/poem.txt", POEM);
    let program = PathBuf::from(env!("CARGO_BIN_EXE_quorate"));
    let path = program.parent().expect("a directory").display().to_string();
    let path = format!("{path}:{}", std::env::var("PATH").expect("PATH is set"));
    let help = dir.mr(&["--help"]).ok().stdout;
    let examples = help.lines().map(str::trim).filter(|line| line.starts_with("quorate mr run "));
    let reports: Vec<Value> = examples
        .map(|example| {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("{example} --json")]).current_dir(dir.0.path());
            command.env("PATH", &path).env("QUORATE_ENDPOINTS", test.cluster.addresses.join(","));
            Finished::new(command.output().expect("sh runs")).ok().json()
        })
        .collect();
    let [_, here, cluster] = &reports[..] else { panic!("{help}") };
    assert_eq!(dir.output("counts"), ["dog\t1", "end\t1", "fox\t1", "lazy\t1", "quick\t1", "the\t3"]);
    let counts = dir.output("counts2");
    assert!(counts.len() == 6 && counts[5].trim() == "3 the", "{counts:?}");
    assert_eq!(dir.output("counts3"), counts);
    assert_eq!(here["counters"], cluster["counters"]);
    assert_eq!((&here["job"], &cluster["job"]), (&Value::Null, &1.into()));
}

/// A job for Hadoop Streaming that uses a combiner, counters and the environment.
const MAPPER: &str = r#"
import os, sys
name = os.environ["mapreduce_map_input_file"]
for line in sys.stdin:
    for word in line.strip().split():
        print("%s\t%d" % (word, 1))
        sys.stderr.write("reporter:counter:words,from %s,1\n" % os.path.basename(name))
sys.stderr.write("reporter:status:done with %s\n" % name)
"#;
const REDUCER: &str = r#"
import sys
from itertools import groupby
pairs = (line.rstrip("\n").split("\t", 1) for line in sys.stdin)
for word, group in groupby(pairs, lambda pair: pair[0]):
    print("%s\t%d" % (word, sum(int(count) for _, count in group)))
    sys.stderr.write("reporter:counter:words,groups,1\n")
"#;

#[test]
fn a_hadoop_streaming_job_in_python_runs_unmodified() {
    if Command::new("python3").arg("-c").arg("").output().is_err() {
        return skip_without("python3");
    }
    let dir = TestDir::new();
    fs::create_dir(dir.path("in")).expect("created");
    dir.write("in/a.txt", POEM);
    dir.write("in/b.txt", "the end\n");
    dir.write("mapper.py", MAPPER);
    dir.write("reducer.py", REDUCER);
    let (mapper, reducer) = ("python3 mapper.py", "python3 reducer.py");
    let args = ["run", "--mapper", mapper, "--combiner", reducer, "--reducer", reducer, "--input", "in"];
    let run = dir.mr(&[&args[..], &["--output", "out", "--reducers", "2", "--json"]].concat()).ok();
    let report = run.json();
    assert_eq!(report["counters"]["words"]["from a.txt"], 8);
    assert_eq!(report["counters"]["words"]["from b.txt"], 2);
    assert_eq!(report["counters"]["words"]["groups"], 8 + 6, "combiners and reducers");
    assert_eq!(report["counters"]["task"]["combined records"], 2);
    assert_eq!((&report["map"]["tasks"], &report["reduce"]["tasks"]), (&2.into(), &2.into()));
    assert_eq!(dir.output("out"), ["dog\t1", "end\t2", "fox\t1", "lazy\t1", "quick\t1", "the\t4"]);
}

#[test]
fn the_error_of_a_failed_mapper_contains_a_command_to_reproduce_it() {
    let dir = TestDir::new();
    dir.write("in.txt", "good\n".repeat(40_000) + "bad\n" + &"good\n".repeat(300_000));
    let mapper = "grep -n bad >&2 && { echo 'it is bad' >&2; exit 3; } || true";
    let args = ["run", "--mapper", mapper, "--input", "in.txt", "--output", "out", "--split", "150000"];
    let run = dir.mr(&[&args[..], &["--attempts", "2"]].concat());
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""));
    let stderr = run.stderr;
    assert!(stderr.starts_with("quorate: map-1 failed after 2 attempts: the mapper `grep"), "{stderr}");
    for part in [
        "exited with code 3\n",
        "input: in.txt, bytes 150000 to 300000\n",
        "the end of its standard error:\n    10001:bad\n    it is bad\n",
    ] {
        assert!(stderr.contains(part), "{part:?} is not in {stderr}");
    }
    assert!(!dir.path("out").exists());

    let (_, reproduction) = stderr.split_once("to reproduce it: ").expect("a command");
    let program = Path::new(env!("CARGO_BIN_EXE_quorate"));
    let mut path = program.parent().expect("a directory").as_os_str().to_owned();
    path.push(":");
    path.push(std::env::var_os("PATH").expect("PATH is set"));
    let mut shell = Command::new("sh");
    let output =
        shell.arg("-c").arg(reproduction.trim()).env("PATH", path).current_dir(dir.0.path()).output();
    let output = output.expect("sh");
    assert_eq!(output.status.code(), Some(3));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "10001:bad\nit is bad\n", "{reproduction}");

    let run = dir.mr(&[&args[..], &["--attempts", "1", "--json"]].concat());
    let error = &run.json()["error"];
    assert_eq!((run.code, &error["kind"]), (Some(1), &"refused".into()));
}

#[test]
fn failures_of_reducers_and_combiners_are_reported() {
    let dir = TestDir::new();
    dir.write("in.txt", "b\na\n");
    let base = ["run", "--mapper", "cat", "--input", "in.txt", "--output", "out", "--attempts", "1"];
    let run = dir.mr(&[&base[..], &["--reducer", "echo oh >&2; exit 5"]].concat());
    assert!(
        run.stderr.contains("reduce-0 failed: the reducer `echo oh >&2; exit 5` exited with code 5"),
        "{}",
        run.stderr
    );
    let hint = "to get its input, run the job with --reducer cat --reducers 1; it is then in part-r-00000";
    assert!(run.stderr.contains(hint), "{}", run.stderr);

    let run = dir.mr(&[&base[..], &["--reducers", "7", "--combiner", "sed s/a/zz/"]].concat());
    assert!(run.stderr.contains("belongs to a different reducer"), "{}", run.stderr);
    let run = dir.mr(&[&base[..], &["--reducer", "no-such-command"]].concat());
    assert!(run.stderr.contains("exited with code 127 (command not found)"), "{}", run.stderr);
    assert!(!dir.path("out").exists());
}

#[test]
fn lines_with_another_separator_are_written_unchanged() {
    let dir = TestDir::new();
    dir.write("in.csv", "2,b,\n1,c\n3\n1,a,x\n");
    let args = ["run", "--mapper", "cat", "--separator", ",", "--input", "in.csv", "--output", "out"];
    for reducer in [&[][..], &["--reducer", "cat"]] {
        dir.mr(&[&args[..], reducer].concat()).ok();
        assert_eq!(dir.output("out"), ["1,a,x", "1,c", "2,b,", "3"], "{reducer:?}");
    }
}

#[test]
fn a_mapper_may_stop_reading_early_and_killed_attempts_are_repeated() {
    let dir = TestDir::new();
    dir.write("in.txt", "line\n".repeat(100_000));
    let base = ["run", "--input", "in.txt", "--output", "out"];
    dir.mr(&[&base[..], &["--mapper", "head -n 1"]].concat()).ok();
    assert_eq!(dir.output("out"), ["line"]);

    // Every attempt except the third is killed, as if the machine ran out of memory.
    let mapper = "case $mapreduce_task_attempt_id in *_2) cat;; *) head -c 1000; kill -9 $$;; esac";
    let args = ["--mapper", mapper, "--reducer", "wc -l", "--json"];
    let report = dir.mr(&[&base[..], &args].concat()).ok().json();
    assert_eq!(report["map"]["failures"], 2);
    assert_eq!(dir.output("out"), ["100000"]);
}

#[test]
fn without_reducers_the_output_of_the_mapper_is_written_in_order() {
    let dir = TestDir::new();
    let lines: Vec<String> = (0..50_000).rev().map(|n| format!("line {n}\tand\t")).collect();
    dir.write("in.txt", lines.join("\n") + "\n");
    let base = ["run", "--input", "in.txt", "--output", "out", "--reducers", "0"];
    let args = ["--mapper", "grep -v 7", "--split", "100000", "--json"];
    let report = dir.mr(&[&base[..], &args].concat()).ok().json();
    let parts = report["map"]["tasks"].as_u64().expect("a number");
    assert!(parts > 5 && report["reduce"]["tasks"] == 0, "{report}");
    let part = |n| fs::read_to_string(dir.path(&format!("out/part-m-{n:05}"))).expect("a part");
    let found: String = (0..parts).map(part).collect();
    let expected: Vec<&String> = lines.iter().filter(|line| !line.contains('7')).collect();
    assert_eq!(found.lines().collect::<Vec<_>>(), expected);
    assert_eq!(dir.output("out").len(), expected.len(), "there are no other lines");

    let run = dir.mr(&[&base[..], &["--mapper", "exit 3", "--attempts", "1"]].concat());
    assert!(run.stderr.contains("map-0 failed: the mapper `exit 3` exited with code 3"), "{}", run.stderr);
    let run = dir.mr(&[&base[..], &["--mapper", "grep nothing", "--attempts", "1"]].concat());
    assert!(run.stderr.contains("exited with code 1 (grep does this if no line matches)"), "{}", run.stderr);
    let run = dir.mr(&[&base[..], &["--mapper", "cat", "--combiner", "cat"]].concat());
    assert!(run.stderr.contains("a job without reducers has no use for a combiner"), "{}", run.stderr);
    assert!(!dir.path("out").exists());
}

#[test]
fn all_processes_of_a_hanging_command_are_killed() {
    let sleeper = "sh -c 'echo $$ > sleeper; exec sleep 1000'";
    for mapper in [
        "sleep 1000 & echo $! > sleeper; cat > /dev/null; wait",
        // They leave the process group, the second one also its parent, and the third one also closes its pipes.
        &format!("timeout 1000 {sleeper}"),
        &format!("setsid --fork {sleeper}"),
        &format!("setsid --fork {sleeper} > /dev/null 2>&1; sleep 1000"),
    ] {
        let dir = TestDir::new();
        dir.write("in.txt", "line\n");
        let args = ["run", "--mapper", mapper, "--input", "in.txt", "--output", "out"];
        let run = dir.mr(&[&args[..], &["--attempts", "1", "--task-timeout", "300ms"]].concat());
        assert_eq!(run.code, Some(1), "{mapper}: {}", run.stderr);
        assert!(run.stderr.contains("no progress for 300ms"), "{}", run.stderr);
        assert!(run.stderr.contains("input: in.txt, bytes 0 to 5"), "{}", run.stderr);
        assert!(!dir.path("out").exists());
        assert_process_ends(&dir);
    }
}

#[test]
fn background_processes_end_with_their_command() {
    let dir = TestDir::new();
    dir.write("in.txt", "line\n");
    let mapper = "sleep 1000 > /dev/null 2>&1 & echo $! > sleeper; cat";
    dir.mr(&["run", "--mapper", mapper, "--input", "in.txt", "--output", "out"]).ok();
    assert_eq!(dir.output("out"), ["line"]);
    assert_process_ends(&dir);
}

/// Waits until the process whose id is in the file `sleeper` has ended.
fn assert_process_ends(dir: &TestDir) {
    let process = fs::read_to_string(dir.path("sleeper")).expect("it was started");
    block_until(format!("process {process} to end"), || !is_alive(process.trim()));
}

fn is_alive(process: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with('Z'))
}

#[test]
fn signals_cancel_the_job_and_remove_its_output() {
    // With --total-order, the mapper first runs on a sample of the input.
    let sampling = ["--total-order", "--reducers", "2", "--task-timeout", "20h"];
    for (signal, more) in
        [(libc::SIGINT, &[][..]), (libc::SIGTERM, &[]), (libc::SIGHUP, &[]), (libc::SIGINT, &sampling)]
    {
        let dir = TestDir::new();
        dir.write("in.txt", "line\n".repeat(1000));
        let mapper = "echo $$ > sleeper.new; mv sleeper.new sleeper; sleep 1000";
        let mut command = dir.command(&["run", "--mapper", mapper, "--input", "in.txt", "--output", "out"]);
        command.args(more);
        // SAFETY: the call is allowed between fork and exec.
        unsafe {
            command.pre_exec(|| {
                // The tests may run under `nohup`, which ignores this signal.
                libc::signal(libc::SIGHUP, libc::SIG_DFL);
                Ok(())
            });
        }
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        block_until("the mapper to start", || dir.path("sleeper").exists());
        send(&child, signal);
        let run = Finished::new(child.wait_with_output().expect("it ends"));
        assert_eq!(run.code, Some(130));
        assert_eq!(run.stderr, "quorate: the job was cancelled and its output was removed\n");
        assert!(!dir.path("out").exists());
        assert_process_ends(&dir);
    }
}

fn send(child: &Child, signal: i32) {
    let process = i32::try_from(child.id()).expect("a process id");
    // SAFETY: kill(2) accesses no memory, and the child has not been reaped.
    assert_eq!(unsafe { libc::kill(process, signal) }, 0);
}

#[test]
fn the_error_of_a_full_disk_names_the_file() {
    let dir = TestDir::new();
    dir.write("in.txt", "some words for a line\n".repeat(100_000));
    let mut command =
        dir.command(&["run", "sort", "--input", "in.txt", "--output", "out", "--attempts", "1"]);
    // SAFETY: both calls are allowed between fork and exec.
    unsafe {
        command.pre_exec(|| {
            // Writing fails when a file reaches 100 kB, as on a full disk.
            let limit = libc::rlimit { rlim_cur: 100_000, rlim_max: 100_000 };
            libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
            libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit);
            Ok(())
        });
    }
    let run = Finished::new(command.output().expect("it runs"));
    assert_eq!(run.code, Some(1), "{run:?}");
    // Either of the two tasks may fail first.
    let named =
        (0..2).any(|map| run.stderr.contains(&format!("map-{map} failed: cannot write out/_attempts/")));
    assert!(named, "{}", run.stderr);
    assert!(!dir.path("out").exists());
}

#[test]
fn memory_stays_within_the_limit() {
    let mib: u64 = std::env::var("QUORATE_MR_MIB").map_or(48, |text| text.parse().expect("a number of MiB"));
    let dir = TestDir::new();
    let size = format!("{mib}M");
    dir.mr(&["generate", "text", "--size", &size, "--to", "text.txt", "--answer", "answer.tsv"]).ok();
    let answer = fs::read_to_string(dir.path("answer.tsv")).expect("written");
    let budget = 64 << 20;
    let base = ["--input", "text.txt", "--memory", "64M", "--slots", "2"];
    check_peak_memory(&dir, &[&["run", "wc", "--output", "a"], &base[..]].concat(), budget);
    assert_eq!(dir.output("a"), answer.lines().collect::<Vec<_>>());

    // Without a combiner, and with one key that has half of all values.
    let words: BTreeMap<&str, u64> = answer
        .lines()
        .map(|line| line.split_once('\t').expect("two columns"))
        .map(|(word, count)| (word, count.parse().expect("a number")))
        .collect();
    let total: u64 = words.values().sum();
    let mapper = r#"tr -cs A-Za-z '\n' | awk 'NF { print $0 "\t1\nhalf\t1" }'"#;
    let reducer =
        "awk -F'\\t' '$1 != last { if (n) print last, n; last = $1; n = 0 } { n++ } END { print last, n }'";
    let args = ["run", "--mapper", mapper, "--reducer", reducer, "--output", "b"];
    check_peak_memory(&dir, &[&args[..], &base].concat(), budget);
    let lines = dir.output("b");
    assert!(lines.contains(&format!("half {total}")), "{} lines", lines.len());
    assert_eq!(lines.len(), words.len() + 1);

    check_peak_memory(&dir, &[&["run", "sort", "--output", "c"], &base[..]].concat(), budget);
}

/// Runs a job and checks the peak memory of its process.
fn check_peak_memory(dir: &TestDir, args: &[&str], budget: u64) {
    // It runs an installed copy. Of a file that the linker has just written, Linux maps 10 MiB of unused code as well.
    let program = dir.path("quorate");
    let installed = Command::new("cp").arg(env!("CARGO_BIN_EXE_quorate")).arg(&program).status();
    assert!(installed.expect("cp runs").success());
    let mut command = Command::new(program);
    command.arg("mr").args(args).current_dir(dir.0.path());
    let mut child = command.stdout(Stdio::null()).spawn().expect("it runs");
    // Reads the peak from the kernel until the process ends. `wait4` would also count the memory of this process.
    let status_file = format!("/proc/{}/status", child.id());
    let mut max_memory = 0;
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child") {
            break status;
        }
        let text = fs::read_to_string(&status_file).unwrap_or_default();
        let peak = text
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")?.trim().parse::<u64>().ok());
        max_memory = max_memory.max(peak.unwrap_or(0) << 10);
        std::thread::sleep(Duration::from_millis(2));
    };
    assert!(status.success(), "{args:?}");
    println!("peak {} MiB: {args:?}", max_memory >> 20);
    assert!(0 < max_memory && max_memory <= budget, "{max_memory} bytes: {args:?}");
}

#[test]
fn invalid_arguments_are_reported() {
    let dir = TestDir::new();
    dir.write("in.txt", "a b\n");
    fs::create_dir(dir.path("there")).expect("created");
    for (args, code, expected) in [
        (&["run", "cw", "--input", "in.txt", "--output", "out"][..], 2, "values: wc, indexer, grep, sort]"),
        (&["run", "grep", "(", "--input", "in.txt", "--output", "out"], 2, "unclosed group"),
        (
            &["run", "wc", "--input", "in.txt", "--output", "out", "--reducers", "10001"],
            2,
            "10001 reducers are not possible",
        ),
        (
            &["run", "wc", "--input", "in.txt", "--output", "out", "--reducers", "0"],
            2,
            "without reducers has no use for a combiner",
        ),
        (
            &["run", "wc", "--input", "in.txt", "--output", "out", "--max-record", "1"],
            2,
            "the longest record must be",
        ),
        (&["run", "wc", "--input", "in.txt", "--output", "out", "--memory", "much"], 2, "is not a size"),
        (&["run", "wc", "-i", "in.txt", "-o", "out", "--total-order"], 2, "cannot be used with"),
        (&["run", "wc", "-i", "in.txt", "-o", "out", "--reducer", "cat"], 2, "cannot be used with"),
        (&["run", "-i", "in.txt", "-o", "out", "--reducer", "cat"], 2, "--mapper <COMMAND>"),
        (&["run", "wc", "-i", "in.txt", "-o", "out", "--cluster", "--slots", "1"], 2, "cannot be used with"),
        (&["run", "wc", "-i", "in.txt", "-o", "out", "--detach"], 2, "not provided:\n  --cluster"),
        (&["run", "wc", "-i", "in.txt", "-o", "out", "--shared-output"], 2, "not provided:\n  --cluster"),
        (&["run", "wc", "-i", "in.txt", "-o", "out", "--endpoints", "a:1"], 2, "not provided:\n  --cluster"),
        (&["run", "wc", "--input", "gone.txt", "--output", "out"], 1, "the input gone.txt does not exist"),
        (&["run", "wc", "--input", "in.txt", "--output", "there"], 1, "the output there already exists"),
        (&["run", "wc", "--input", "in.txt", "--output", "in.txt/x"], 1, "cannot create in.txt"),
        (
            &["run", "--mapper", "cat", "--input", "in.txt", "--output", "out", "--env", "x"],
            2,
            "is not NAME=VALUE",
        ),
    ] {
        let run = dir.mr(args);
        assert_eq!(run.code, Some(code), "{args:?}: {}", run.stderr);
        assert!(run.stderr.contains(expected), "{args:?}: {}", run.stderr);
        assert!(!dir.path("out").exists());
    }
}

#[test]
fn cat_prints_the_lines_that_a_mapper_would_read() {
    let dir = TestDir::new();
    dir.write("a.txt", "one\ntwo\n");
    dir.write("b.txt", "three");
    assert_eq!(dir.mr(&["cat", "*.txt"]).ok().stdout, "one\ntwo\nthree\n");
    assert_eq!(dir.mr(&["cat", "a.txt", "--bytes", "1-8"]).ok().stdout, "two\n");
    fs::create_dir(dir.path(".d")).expect("created");
    dir.write(".d/c.txt", "four");
    assert_eq!(dir.mr(&["cat", "./.d/*"]).ok().stdout, "four\n");
    assert_eq!(dir.mr(&["cat", "./*/*", "a.txt"]).code, Some(1), "a hidden directory does not match");
    for (args, code, expected) in [
        (&["cat", "*.txt", "--bytes", "0-1"][..], 1, "a byte range requires exactly one input file"),
        (&["cat", "a.txt", "--bytes", "1"], 2, "is not a range FROM-TO"),
        (&["cat", "gone.txt"], 1, "the input gone.txt does not exist"),
    ] {
        let run = dir.mr(args);
        assert_eq!((run.code, run.stdout.as_str()), (Some(code), ""), "{args:?}");
        assert!(run.stderr.contains(expected), "{args:?}: {}", run.stderr);
    }
    dir.write("long.txt", "line\n".repeat(100_000));
    let mut cat = dir.command(&["cat", "long.txt"]);
    let mut cat = cat.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
    drop(cat.stdout.take());
    let run = Finished::new(cat.wait_with_output().expect("it ends"));
    assert_eq!(run.stderr, "", "a closed pipe is not an error");
}

#[test]
fn a_job_reads_standard_input_and_writes_to_standard_output() {
    let dir = TestDir::new();
    let lines: Vec<String> = (100..200).map(|n| format!("{n}\n")).collect();
    dir.write("in", lines.iter().rev().cloned().collect::<String>());
    let mut sort =
        dir.command(&["run", "sort", "-i", "-", "-o", "-", "--reducers", "12", "--scratch", "tmp"]);
    sort.stdin(fs::File::open(dir.path("in")).expect("readable"));
    assert_eq!(Finished::new(sort.output().expect("the binary runs")).ok().stdout, lines.concat());
    assert!(!dir.path("-").exists() && fs::read_dir(dir.path("tmp")).expect("readable").count() == 0);
    for options in [["-i", "-", "-o", "out", "--cluster"], ["-i", "in", "-o", "-", "--json"]] {
        assert_eq!(dir.mr(&[&["run", "sort"], &options[..]].concat()).code, Some(2), "{options:?}");
    }
}

#[test]
fn binary_formats_are_refused_by_name() {
    let dir = TestDir::new();
    fs::create_dir(dir.path("in")).expect("created");
    dir.write("in/text", "ORCA\n");
    for (name, start) in [
        ("Parquet", &b"PAR1\x15\0\x15\x14"[..]),
        ("ORC", b"ORC\x11\0\0"),
        ("Avro", b"Obj\x01\x04\x16avro.schema"),
        ("SequenceFile", b"SEQ\x06\x19org.apache.hadoop.io.Text\0\0"),
    ] {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut gzip, start).expect("in memory");
        dir.write("data.gz", gzip.finish().expect("in memory"));
        dir.write("in/data", start);
        for input in [&["in/data"][..], &["in", "--strict-input"], &["data.gz"]] {
            let run = dir.mr(&[&["run", "wc", "-o", "out", "-i"], input].concat());
            assert!(run.code == Some(1) && run.stderr.contains(&format!("binary format {name},")), "{run:?}");
        }
    }
}
