//! The tests of the MIT 6.5840 MapReduce lab with real processes: a cluster with the coordinator, and workers with one
//! slot each. The functions are shell commands, so that they can kill their worker. Like the lab, each test has eight
//! input files and ten reducers. It runs twice: with workers that share file systems, and with isolated workers that do
//! not even share the input.
//!
//! Sleeps take a tenth of the time of the lab. `QUORATE_MR_FULL=1` selects the full time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use common::Cluster;
use common::skip::skip_without;

use crate::processes::{FileSystems, JobTest, WITHOUT_FAILOVERS};
use crate::text;

/// The names and sizes of the lab's texts.
const TEXTS: [(&str, usize); 8] = [
    ("being_ernest", 138_885),
    ("dorian_gray", 453_168),
    ("frankenstein", 441_033),
    ("grimm", 540_174),
    ("huckleberry_finn", 594_262),
    ("metamorphosis", 139_054),
    ("sherlock_holmes", 581_863),
    ("tom_sawyer", 412_665),
];

/// Options for all jobs: as in the lab, each file is one map task, and the output files have the same names.
const LAB: [&str; 5] = ["--reducers", "10", "--split", "100M", "--lab-names"];

/// Writes the eight texts. Returns their paths.
fn texts(test: &JobTest) -> Vec<String> {
    let text = |(seed, (name, size)): (usize, &(&str, usize))| {
        let path = test.path().join("input").join(format!("pg-{name}.txt"));
        std::fs::write(&path, text::generate(seed as u64, *size)).expect("a file");
        path.to_str().expect("UTF-8").to_owned()
    };
    TEXTS.iter().enumerate().map(text).collect()
}

/// Returns the duration of a sleep that takes this many seconds in the lab.
fn pause(seconds: f64) -> f64 {
    if std::env::var_os("QUORATE_MR_FULL").is_some() { seconds } else { seconds / 10.0 }
}

/// Runs a job with two commands.
fn stream(test: &JobTest, mapper: &str, reducer: &str) -> (String, serde_json::Value) {
    let args = ["--mapper", mapper, "--reducer", reducer, "--input", &test.input()];
    test.submit("out", &[&args[..], &LAB].concat())
}

/// Runs a scenario, or skips it if this machine does not support the file systems.
fn run_scenario(file_systems: FileSystems, nodes: usize, scenario: impl FnOnce(&JobTest)) {
    if !file_systems.is_supported() {
        return skip_without("root, for private mounts");
    }
    scenario(&JobTest::new(nodes, file_systems));
}

const SHARED: FileSystems = FileSystems::Shared;
const ISOLATED: FileSystems = FileSystems::Isolated { disk_bytes: None };

#[test]
fn wc() {
    check_wc(SHARED);
}

#[test]
fn wc_isolated() {
    check_wc(ISOLATED);
}

fn check_wc(file_systems: FileSystems) {
    if !file_systems.is_supported() {
        return skip_without("root, for private mounts");
    }
    let cluster =
        Cluster::start(3, &format!("[mapreduce]\nenabled = true\nworker = false\n{WITHOUT_FAILOVERS}"));
    let test = &JobTest::with_cluster(cluster, file_systems);
    let files = texts(test);
    let _workers = [1, 2, 3].map(|n| test.worker(&format!("w{n}")));
    test.wait_for_workers(3);
    let (output, report) = test.submit("out", &[&["wc", "--input", &test.input()], &LAB[..]].concat());
    assert_eq!(output, text::word_counts(&files).replace('\t', " "));
    assert_eq!(
        (&report["map"]["attempts"], &report["reduce"]["attempts"]),
        (&8.into(), &10.into()),
        "{report}"
    );
}

#[test]
fn indexer() {
    run_scenario(SHARED, 1, check_indexer);
}

#[test]
fn indexer_isolated() {
    run_scenario(ISOLATED, 1, check_indexer);
}

fn check_indexer(test: &JobTest) {
    let files = texts(test);
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let (output, _) = test.submit("out", &[&["indexer", "--input", &test.input()], &LAB[..]].concat());
    let mut index: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for file in &files {
        let text = std::fs::read_to_string(file).expect("text");
        for word in text.split(|c: char| !c.is_ascii_alphabetic()).filter(|word| !word.is_empty()) {
            index.entry(word.to_owned()).or_default().insert(file);
        }
    }
    let line = |(word, files): (&String, &BTreeSet<&str>)| {
        let names: Vec<&str> = files.iter().copied().collect();
        format!("{word} {} {}\n", files.len(), names.join(","))
    };
    let mut expected: Vec<String> = index.iter().map(line).collect();
    expected.sort();
    assert_eq!(output, expected.concat());
}

/// Returns a command that creates a marker for its worker, counts the markers of running workers, and deletes its own
/// marker after a while.
fn count_running(marks: &Path) -> String {
    let (marks, pause) = (marks.display(), pause(1.0));
    format!(
        "me=$PPID; touch {marks}/mark-$me; n=0; \
         for f in {marks}/mark-*; do if kill -0 ${{f##*-}} 2>/dev/null; then n=$((n+1)); fi; done; \
         sleep {pause}; rm -f {marks}/mark-$me"
    )
}

#[test]
fn map_parallelism() {
    run_scenario(SHARED, 1, check_map_parallelism);
}

#[test]
fn map_parallelism_isolated() {
    run_scenario(ISOLATED, 1, check_map_parallelism);
}

fn check_map_parallelism(test: &JobTest) {
    texts(test);
    let marks = test.create_dir("marks");
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let count = count_running(&marks);
    let mapper = format!("cat >/dev/null; {count}; printf 'times-%s\\t1\\nparallel-%s\\t%s\\n' $me $me $n");
    let reducer = "awk '{v[$1] = v[$1] \" \" $2} END {for (k in v) print k v[k]}'";
    let (output, _) = stream(test, &mapper, reducer);
    assert_eq!(output.lines().filter(|line| line.starts_with("times-")).count(), 2, "{output}");
    let two = |line: &str| line.starts_with("parallel-") && line.split(' ').skip(1).any(|n| n == "2");
    assert!(output.lines().any(two), "{output}");
}

#[test]
fn reduce_parallelism() {
    run_scenario(SHARED, 1, check_reduce_parallelism);
}

#[test]
fn reduce_parallelism_isolated() {
    run_scenario(ISOLATED, 1, check_reduce_parallelism);
}

fn check_reduce_parallelism(test: &JobTest) {
    texts(test);
    let marks = test.create_dir("marks");
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let mapper = "cat >/dev/null; for k in a b c d e f g h i j; do printf '%s\\t1\\n' $k; done";
    let reducer = format!("cut -f1 | uniq | while read k; do {}; echo $k $n; done", count_running(&marks));
    let (output, _) = stream(test, mapper, &reducer);
    assert_eq!(output.lines().count(), 10, "{output}");
    assert!(output.lines().filter(|line| line.ends_with(" 2")).count() >= 2, "{output}");
}

#[test]
fn job_count() {
    run_scenario(SHARED, 1, check_job_count);
}

#[test]
fn job_count_isolated() {
    run_scenario(ISOLATED, 1, check_job_count);
}

fn check_job_count(test: &JobTest) {
    texts(test);
    let calls = test.create_dir("calls");
    let _workers = [test.worker("w1"), test.worker("w2")];
    test.wait_for_workers(2);
    let shown = calls.display();
    // 2 to 5 seconds in the lab.
    let (min_seconds, extra_seconds) = (pause(2.0), pause(3.0));
    let sleep = format!(
        "sleep $(awk -v r=$(($$ % 1000)) 'BEGIN {{print {min_seconds} + {extra_seconds} * r / 1000}}' </dev/null)"
    );
    let mapper =
        format!("cat >/dev/null; mktemp {shown}/call-XXXXXXXX >/dev/null; {sleep}; printf 'a\\tx\\n'");
    let reducer = format!("if read line; then ls {shown} | grep -c call; cat >/dev/null; fi");
    let (output, report) = stream(test, &mapper, &reducer);
    assert_eq!(output, "8\n");
    assert_eq!(report["map"]["attempts"], 8);
    // Workers that join after the job has ended do not run any task.
    let _late = [test.worker("w3"), test.worker("w4")];
    test.wait_for_workers(4);
    occupy_workers(test, 4);
    assert_eq!(std::fs::read_dir(&calls).expect("readable").count(), 8);
}

/// Runs a job whose map tasks wait until `count` workers run one each. A worker has one slot, so these workers have
/// then finished all tasks that they received earlier.
fn occupy_workers(test: &JobTest, count: usize) {
    let marks = test.create_dir("occupied");
    let marks = marks.display();
    let mapper = format!(
        "cat >/dev/null; touch {marks}/$PPID; until [ $(ls {marks} | wc -l) -ge {count} ]; do sleep 0.05; done; \
         printf 'a\\tx\\n'"
    );
    let args = ["--mapper", &mapper, "--reducer", "cat", "--input", &test.input()];
    test.submit("occupied-out", &[&args[..], &LAB].concat());
}

#[test]
fn early_exit() {
    run_scenario(SHARED, 1, check_early_exit);
}

#[test]
fn early_exit_isolated() {
    run_scenario(ISOLATED, 1, check_early_exit);
}

fn check_early_exit(test: &JobTest) {
    texts(test);
    let mut workers = [1, 2, 3].map(|n| test.worker(&format!("w{n}")));
    test.wait_for_workers(3);
    let mapper = "cat >/dev/null; printf '%s\\t1\\n' \"$mapreduce_map_input_file\"";
    let slow = pause(3.0);
    let reducer =
        format!("while read k v; do case $k in *sherlock*|*tom*) sleep {slow};; esac; echo $k $v; done");
    let (first, report) = stream(test, mapper, &reducer);
    assert_eq!(first.lines().count(), 8, "the output was incomplete when the job ended: {first}");
    assert!(report["elapsed_ms"].as_f64().is_some_and(|ms| ms >= slow * 1000.0), "{report}");
    assert!(workers.iter_mut().all(|worker| worker.is_running()), "a worker exited before the job ended");
    drop(workers);
    assert_eq!(text::sorted_output(&test.path().join("out")), first);
}

/// Returns a command that kills its worker in the first call, and in a third of the others. Another third sleeps for up
/// to ten seconds in the lab.
fn random_fault(test: &JobTest) -> String {
    let first = test.create_dir("accidents").join("first");
    let most = pause(10.0);
    format!(
        "r=$(($(od -An -N2 -tu2 /dev/urandom) % 1000)); \
         if [ $r -lt 330 ] || mkdir {} 2>/dev/null; then kill -9 $PPID; exit 1; \
         elif [ $r -lt 660 ]; then sleep $(awk -v r=$r 'BEGIN {{print {most} * (r - 330) / 330}}' </dev/null); fi",
        first.display()
    )
}

#[test]
fn crash() {
    run_scenario(SHARED, 1, check_crash);
}

#[test]
fn crash_isolated() {
    run_scenario(ISOLATED, 1, check_crash);
}

fn check_crash(test: &JobTest) {
    let files = texts(test);
    let between = Duration::from_secs_f64(pause(1.0));
    let loops = [1, 2, 3, 4].map(|n| test.restarted_worker(&format!("w{n}"), between));
    test.wait_for_workers(1);
    let random_fault = random_fault(test);
    let mapper = format!(
        "{random_fault}; f=$mapreduce_map_input_file; n=$(wc -c); \
         printf 'a\\t%s\\nb\\t%s\\nc\\t%s\\nd\\txyzzy\\n' \"$f\" \"${{#f}}\" \"$n\""
    );
    // Sorts the values of each key and joins them with spaces.
    let join = "LC_ALL=C sort | awk '{if ($1 != k) {if (k) print k v; k = $1; v = \"\"} v = v \" \" $2} \
                END {if (k) print k v}'";
    let (output, report) = stream(test, &mapper, &format!("{random_fault}; {join}"));
    let values = |value: &dyn Fn(&String) -> String| {
        let mut values: Vec<String> = files.iter().map(value).collect();
        values.sort();
        values.join(" ")
    };
    let size = |file: &String| std::fs::metadata(file).expect("it is there").len().to_string();
    let expected = [
        format!("a {}\n", values(&|file| file.clone())),
        format!("b {}\n", values(&|file| file.len().to_string())),
        format!("c {}\n", values(&size)),
        format!("d {}\n", values(&|_| "xyzzy".to_owned())),
    ];
    assert_eq!(output, expected.concat());
    let exits: u32 = loops.into_iter().map(|each| each.stop()).sum();
    assert!(exits > 0, "no worker was killed");
    let count = |what: &str| {
        ["map", "reduce"].iter().map(|phase| report[phase][what].as_u64().expect("a number")).sum::<u64>()
    };
    assert!(count("losses") > 0, "no task was lost: {report}");
    assert_eq!(count("failures"), 0, "a killed worker does not count as a failure of its task: {report}");
}
