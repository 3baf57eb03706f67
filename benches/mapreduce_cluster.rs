//! Measures jobs on a cluster of three node processes: the time of a small job, and the delay when the coordinator's
//! node is killed halfway through a job. `cargo bench --bench mapreduce_cluster [-- ROUNDS]`
//!
//! The small job is a word count over one small file, measured from the start of the command until the output is
//! complete. The interrupted job has 24 map tasks of 0.3 s on three workers that are not nodes. So no attempt is lost
//! with the node, and the delay is the failover time of the coordinator. Set QUORATE_BINARY to measure another binary.

#[allow(dead_code, reason = "shared with the tests")]
#[path = "../tests/mapreduce/processes.rs"]
mod processes;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../tests/mapreduce/text.rs"]
mod text;

use std::path::Path;
use std::time::{Duration, Instant};

use common::Cluster;
use processes::{FileSystems, JobTest, block_on, submit, success_report, wait_for_workers};

const ROUNDS: usize = 10;
const MAPS: u64 = 24;

fn main() {
    // Cargo adds `--bench`.
    let mut arguments = std::env::args().skip(1).filter(|word| word != "--bench");
    let rounds = arguments.next().map_or(ROUNDS, |word| word.parse().expect("ROUNDS is a number"));
    println!("milliseconds, {rounds} rounds each{:>31} {:>8} {:>8}", "median", "p90", "max");
    small(rounds);
    interrupted(rounds);
}

fn row(name: &str, mut times: Vec<u64>) -> u64 {
    times.sort_unstable();
    let at = |share: f64| times[((times.len() - 1) as f64 * share).round() as usize];
    println!("{name:<52} {:>8} {:>8} {:>8}", at(0.5), at(0.9), at(1.0));
    at(0.5)
}

fn small(rounds: usize) {
    let config = "[storage]\nsegment_bytes = \"64MiB\"\n[mapreduce]\nenabled = true\n";
    let cluster = Cluster::start(3, &[config, common::QUICK_FAILOVER].concat());
    wait_for_workers(&cluster, 3);
    let dir = tempfile::tempdir().expect("a directory");
    let file = text::files(dir.path(), 1, 1000).remove(0);
    let out = dir.path().join("out");
    let mut times = Vec::new();
    let mut queries = Vec::new();
    // The first round is not counted, because it opens connections.
    for round in 0..=rounds {
        let began = Instant::now();
        success_report(submit(&cluster, &out, &["wc", "--input", &file]));
        if round > 0 {
            times.push(milliseconds(began.elapsed()));
        }
        std::fs::remove_dir_all(&out).expect("the output is removed");
        let began = Instant::now();
        wait_for_workers(&cluster, 3);
        queries.push(milliseconds(began.elapsed()));
    }
    row("job over one small file", times);
    row("for comparison: a read-only command", queries);
}

fn interrupted(rounds: usize) {
    let test = JobTest::new(3, FileSystems::Shared);
    text::files(test.path(), MAPS as usize, 20_000);
    let _workers = [1, 2, 3].map(|n| test.worker(&format!("w{n}")));
    test.wait_for_workers(3);
    let mut times = [Vec::new(), Vec::new()];
    let mut extra_attempts = 0;
    for round in 0..2 * rounds {
        let kill = round % 2 == 1;
        let report = run(&test, &test.path().join("out"), kill);
        times[usize::from(kill)].push(report["elapsed_ms"].as_u64().expect("a number"));
        let attempts = |phase: &str| report[phase]["attempts"].as_u64().expect("a number");
        extra_attempts += attempts("map") - MAPS + attempts("reduce") - 4;
    }
    let [normal, killed] = times;
    let usual = row("job of 24 + 4 tasks", normal);
    let delays = killed.iter().map(|time| time.saturating_sub(usual)).collect();
    row("the same, coordinator's node killed halfway", killed);
    row("delay", delays);
    println!("repeated attempts: {extra_attempts}");
}

fn run(test: &JobTest, out: &Path, kill: bool) -> serde_json::Value {
    let mapper = "sleep 0.3; tr -cs A-Za-z '\\n' | grep .";
    let reducer = "sleep 0.2; uniq -c";
    let args = ["--mapper", mapper, "--reducer", reducer, "--input", &test.input(), "--reducers", "4"];
    let report = std::thread::scope(|scope| {
        let job = scope.spawn(|| submit(&test.cluster, out, &args));
        if kill {
            block_on(kill_halfway(test));
        }
        success_report(job.join().expect("the command runs"))
    });
    std::fs::remove_dir_all(out).expect("the output is removed");
    report
}

async fn kill_halfway(test: &JobTest) {
    let client = test.cluster.client().await;
    loop {
        let jobs = client.jobs().await.expect("the cluster answers");
        let half = |map: u32| u64::from(map) >= MAPS / 2 && u64::from(map) < MAPS;
        if jobs.last().is_some_and(|job| half(job.status.map.done)) {
            let leader = test.cluster.leader(&client).await;
            assert!(test.cluster.signal(leader, libc::SIGKILL));
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("a short time")
}
