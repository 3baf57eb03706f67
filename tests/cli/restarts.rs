//! Node processes under `quorate up`: which failures end them, what is logged, and how they are restarted.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use common::wait::{block_until, with_details};
use common::{Cluster, Reserved, quorate, run, signal, tail};

use quorate::logic::ids::NodeId;
use serde_json::Value;

/// The time limit for every wait.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The message of the launcher when n1 exits because of an internal error.
const ENDED: &str = "up | n1 exited with code 70; restarting in";

/// A cluster of one node with fault injection.
struct FaultyNode(Cluster);

impl FaultyNode {
    fn start(extra: &str) -> FaultyNode {
        FaultyNode(Cluster::start(1, &format!("[chaos]\nenabled = true\n{extra}")))
    }

    fn run(&self, args: &[&str]) -> Output {
        quorate(&self.0.addresses, args).output().expect("the binary runs")
    }

    /// Injects a fault and returns whether the node confirmed it. It may not answer if the fault ends the process.
    fn chaos(&self, fault: &[&str]) -> bool {
        self.run(&[&["chaos", "--node", "1"], fault].concat()).status.success()
    }

    /// Makes an actor panic. Retries, because the actor may not have started yet.
    fn panic(&self, actor: &str) {
        self.wait_for(actor, || self.chaos(&["panic", actor]));
    }

    fn assert_serves(&self, value: &str) {
        let put = self.run(&["put", "k", value, "--timeout", "60s"]);
        assert!(put.status.success(), "{}\n{}", String::from_utf8_lossy(&put.stderr), self.log());
        assert_eq!(self.run(&["get", "k"]).stdout, value.as_bytes());
    }

    fn exits(&self) -> usize {
        self.0.log().matches(ENDED).count()
    }

    fn log(&self) -> String {
        tail(&self.0.log(), 60)
    }

    fn wait_for(&self, what: &str, reached: impl FnMut() -> bool) {
        block_until(with_details(what, || self.log()), reached);
    }
}

#[test]
fn a_node_with_a_blocked_thread_exits_and_is_restarted() {
    let node = FaultyNode::start("[supervision]\nhang_timeout_ms = 1000\n");
    // An actor, its supervisor and the root supervisor.
    for (times, actor) in ["node/shard-1/applier", "node/shard-1", "node"].into_iter().enumerate() {
        node.assert_serves(&format!("before {actor}"));
        node.chaos(&["hang", actor, "600s"]);
        node.wait_for(actor, || node.exits() > times);
        let blamed = format!("actor={actor}");
        let log = node.0.log();
        let logged = log.lines().any(|line| line.contains("the process ends") && line.ends_with(&blamed));
        assert!(logged, "the log does not name {actor}\n{}", node.log());
    }
    node.assert_serves("after");
}

#[test]
fn a_node_whose_shard_fails_too_often_exits_and_is_restarted() {
    let node = FaultyNode::start("[supervision]\nmax_restarts = 1\n");
    node.assert_serves("before");
    // The shard's supervisor restarts its actors once, and fails at the second panic. The root supervisor then starts
    // the shard again, which allows for another restart.
    for _ in 0..3 {
        node.panic("node/shard-1/raft");
    }
    node.assert_serves("meanwhile");
    assert_eq!(node.exits(), 0, "{}", node.log());
    node.chaos(&["panic", "node/shard-1/raft"]);
    node.wait_for("the end", || node.exits() == 1);
    assert!(node.0.log().contains("the node's actors failed too often"), "{}", node.log());
    node.assert_serves("after");
}

#[test]
fn failures_outside_the_store_do_not_end_the_node() {
    let node = FaultyNode::start("[mapreduce]\nenabled = true\n[supervision]\nmax_restarts = 0\n");
    let id = node.0.nodes().next().expect("there is one");
    let process = node.0.pid(id).expect("it runs");
    for actor in
        ["node/admin", "node/mapreduce/coordinator", "node/mapreduce", "node/worker/tasks", "node/worker"]
    {
        for _ in 0..5 {
            node.panic(actor);
        }
    }
    node.assert_serves("after");
    assert_eq!(node.0.pid(id), Some(process), "{}", node.log());
    let jobs = node.run(&["mr", "list", "--timeout", "60s"]);
    assert!(jobs.status.success(), "{}\n{}", String::from_utf8_lossy(&jobs.stderr), node.log());
}

/// Waits until the log contains `words`, and returns the text after them.
fn log_after(cluster: &Cluster, words: &str) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let log = cluster.log();
        if let Some((_, rest)) = log.split_once(words) {
            return rest.to_owned();
        }
        assert!(Instant::now() < deadline, "the log does not contain {words:?}\n{}", tail(&log, 60));
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_repaired_node_is_started_while_the_others_run() {
    let cluster = Cluster::start(2, "");
    let second = cluster.nodes().last().expect("there are two");
    let first = cluster.nodes().next().and_then(|node| cluster.pid(node));
    let identity = cluster.data_dir(second).join("identity.toml");
    let good = std::fs::read(&identity).expect("it has one");
    std::fs::write(&identity, "damaged").expect("written");
    assert!(cluster.signal(second, libc::SIGKILL));
    let advice = log_after(&cluster, "after the repair, start n2 with `");
    std::fs::write(&identity, good).expect("written");
    let command = advice.split_once('`').expect("it is quoted").0;
    assert!(Command::new("sh").args(["-c", command]).status().expect("there is a shell").success());
    log_after(&cluster, "n2 restarted");
    let (code, ..) = run(&mut quorate(&cluster.addresses, &["put", "k", "v", "--timeout", "60s"]));
    assert_eq!(code, Some(0), "{}", tail(&cluster.log(), 60));
    assert_eq!(cluster.nodes().next().and_then(|node| cluster.pid(node)), first, "the other one ran on");
}

#[test]
fn ctrl_c_logs_no_warnings() {
    let mut cluster = Cluster::start(3, "");
    block_until("all links", || cluster.log().matches("link up").count() >= 6);
    assert_eq!(cluster.interrupt(), Some(0));
    let log = log_after(&cluster, "stopping all nodes");
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
}

#[tokio::test]
async fn a_stopped_peer_causes_a_warning_if_it_stays_away() {
    let cluster = Cluster::start_without_launcher(2, "").await;
    let seen = cluster.log().len();
    assert!(cluster.signal(NodeId(2), libc::SIGTERM));
    let warning = async || {
        cluster.log()[seen..].split_once("WARN")?.1.split_once('\n').map(|(line, _)| line.to_owned())
    };
    let warning = cluster.wait_for("a warning", warning).await;
    assert!(warning.contains("cannot connect to peer"), "{warning}");
}

/// A pipe can be read once, and the node is started twice.
#[test]
fn a_configuration_may_come_from_a_pipe() {
    let (dir, reserved) = (tempfile::tempdir().expect("a directory"), Reserved::addresses(1));
    let address = &reserved.addresses[0];
    let log = std::fs::File::create(dir.path().join("log")).expect("created");
    let mut up = Command::new(env!("CARGO_BIN_EXE_quorate"));
    up.args(["up", "--json", "--config", "/dev/stdin", "--data"]).arg(dir.path().join("data"));
    let mut up = up.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn().expect("it starts");
    let text = format!("[cluster]\nid = \"piped\"\n[[cluster.nodes]]\nid = 1\naddress = \"{address}\"\n");
    up.stdin.take().expect("piped").write_all(text.as_bytes()).expect("it reads");
    let mut line = String::new();
    BufReader::new(up.stdout.take().expect("piped")).read_line(&mut line).expect("text");
    let log = || std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    let ready: Value = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}{}", log()));
    let process = ready["nodes"][0]["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    assert!(signal(process.expect("a number"), libc::SIGKILL));
    let deadline = Instant::now() + TIMEOUT;
    while !log().contains("n1 restarted") && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    let (code, _, stderr) = run(&mut quorate(&reserved.addresses, &["put", "k", "v", "--timeout", "60s"]));
    let output = format!("{stderr}{}", log());
    up.kill().expect("it is a child process");
    up.wait().expect("it is a child process");
    assert!(code == Some(0) && output.contains("start 2"), "{output}");
}
