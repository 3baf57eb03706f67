//! Tests of rolling upgrades while clients write. The old release is the current binary with an earlier feature level.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use common::recorder::Recorder;
use common::wait::{wait_for, wait_until, with_details};
use common::writers::Writers;
use common::{Cluster, tail};
use quorate::internal::logic::features::{NEWEST, OLDEST};
use quorate::logic::ids::NodeId;

use super::members::quorate;
use super::random_faults::{self, Run};

/// Repeats a command until it succeeds, and returns its output.
async fn run_with_retries(cluster: &Cluster, args: &[&str]) -> String {
    let last_error = RefCell::new(String::new());
    let details = || format!("{}\n{}", last_error.borrow(), tail(&cluster.log(), 40));
    wait_for(with_details(format!("{args:?} to succeed"), details), async || {
        quorate(&cluster.addresses.join(","), args).map_err(|error| last_error.replace(error)).ok()
    })
    .await
}

/// Follows the steps in docs/operations.md: restart each node with SIGTERM after `quorate status` has succeeded.
#[tokio::test]
async fn clients_see_no_error_during_a_rolling_restart() {
    let cluster = Cluster::start_without_launcher(3, "").await;
    let writers = Writers::start(&cluster, 16, Duration::ZERO).await;
    for node in cluster.nodes() {
        assert!(cluster.signal(node, libc::SIGTERM), "{node} is not running");
        assert_eq!(cluster.ended(node).await, Some(0), "{}", tail(&cluster.log(), 40));
        cluster.start_node(node);
        run_with_retries(&cluster, &["status"]).await;
        writers.wait_for_writes_since(Instant::now()).await;
    }
    let writes = writers.finish(&cluster).await;
    cluster.settled(&cluster.client().await).await;
    let slowest = writes.iter().map(|write| write.took()).max();
    println!("{} writes, the slowest took {slowest:?}", writes.len());
}

#[tokio::test]
async fn new_features_wait_for_the_last_node_and_then_old_releases_are_refused() {
    let run = Run::from_environment(0);
    let mut cluster = Cluster::start_at_level(OLDEST, 1, &[1, 1, 1], "").await;
    let endpoints = cluster.addresses.join(",");
    let recorder =
        Recorder::start(random_faults::clients(&cluster, 8, false).await, vec![], run.pause, run.seed);
    cluster.level.store(0, std::sync::atomic::Ordering::Relaxed);
    // The order of the nodes must not matter.
    let mut nodes: Vec<NodeId> = cluster.nodes().collect();
    fastrand::Rng::with_seed(run.seed).shuffle(&mut nodes);
    for (upgraded, node) in nodes.iter().enumerate() {
        assert_eq!(
            cluster.client().await.cluster_at(u64::MAX).await.expect("the cluster answers").level,
            OLDEST
        );
        cluster.kill_node(*node);
        cluster.start_node(*node);
        let status = run_with_retries(&cluster, &["status"]).await;
        let old: Vec<String> = cluster
            .nodes()
            .filter(|node| !nodes[..=upgraded].contains(node))
            .map(|node| node.to_string())
            .collect();
        let waits = format!("new features wait for {}: upgrade or remove it", old.join(", "));
        assert_eq!(status.contains(&waits), !old.is_empty(), "{waits}\n{status}");
    }
    let served = recorder.wait_for_successes_since(Instant::now()).await;
    assert!(served, "not all clients are served\n{}", tail(&cluster.log(), 80));
    let client = cluster.client().await;
    random_faults::assert_linearizable("an upgrade", &run, recorder.finish(&client).await);

    // From now on an old release must neither join nor start, even if this node has not stored the new level yet.
    wait_until("the level to rise", async || {
        client.cluster_at(u64::MAX).await.is_ok_and(|map| map.level == NEWEST)
    })
    .await;
    wait_until("each node to know it", async || {
        let status = run_with_retries(&cluster, &["status"]).await;
        !status.contains("stays at feature level")
    })
    .await;
    let level = OLDEST.to_string();
    let mut join = common::quorate(&cluster.addresses, &["node", "--join", &endpoints, "--level", &level]);
    let (code, _, stderr) = common::run(join.arg("--data").arg(cluster.data_dir(NodeId(4))));
    assert!(code == Some(2) && stderr.contains("supports only level 13"), "{code:?} {stderr}");
    assert_eq!(client.cluster().await.expect("the cluster answers").nodes.len(), 3);
    cluster.level.store(OLDEST, std::sync::atomic::Ordering::Relaxed);
    cluster.kill_node(nodes[0]);
    cluster.start_node(nodes[0]);
    assert_eq!(cluster.ended(nodes[0]).await, Some(65));
    let log = cluster.log();
    let why = format!("supports only level 13; start {} with the version that the other nodes run", nodes[0]);
    assert!(log.contains(&why), "{}", tail(&log, 20));
    cluster.level.store(0, std::sync::atomic::Ordering::Relaxed);
    cluster.start_node(nodes[0]);
    run_with_retries(&cluster, &["status"]).await;
    let last = RefCell::new(Vec::new());
    wait_until(with_details("the replicas to be equal", || format!("{:?}", last.borrow())), async || {
        let mut states = Vec::new();
        for node in cluster.nodes() {
            let status = client.status(node).await.expect("the node answers");
            states.extend(status.shards.into_iter().map(|shard| (shard.applied, shard.hash)));
        }
        let are_equal = states.len() >= 3 && states.windows(2).all(|pair| pair[0] == pair[1]);
        last.replace(states);
        are_equal
    })
    .await;
}

#[tokio::test]
async fn a_cluster_that_is_created_with_a_hold_rises_when_its_nodes_restart_without() {
    let hold = format!("hold_level = {}", NEWEST - 1);
    let mut cluster = Cluster::start_without_launcher(1, &format!("[upgrade]\n{hold}\n")).await;
    let endpoints = cluster.addresses.join(",");
    let status = run_with_retries(&cluster, &["status", "--json"]).await;
    assert!(status.contains(&format!("n1 stays at feature level {}", NEWEST - 1)), "{status}");
    let upgrade = serde_json::from_str::<serde_json::Value>(&status).expect("JSON")["upgrade"].take();
    assert_eq!((&upgrade["level"], &upgrade["held_by"]), (&(NEWEST - 1).into(), &[1].into()), "{upgrade}");
    assert!(upgrade["way_back_to"].is_string(), "{upgrade}");

    for (old, new, words) in
        [(&*hold, "hold_level = 0", "is closed"), ("hold_level = 0", &hold, "n1 cannot hold")]
    {
        cluster.kill_node(NodeId(1));
        cluster.reconfigure(old, new);
        cluster.start_node(NodeId(1));
        let closed = format!("feature level: {NEWEST};");
        let says = |text: &String| text.contains(&closed) && text.contains(words);
        cluster.wait_for(words, async || quorate(&endpoints, &["status"]).ok().filter(says)).await;
    }
}

#[test]
fn a_hold_that_is_no_level_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    // A node that accepted the value would fail for another reason, instead of running.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", taken.local_addr().expect("an address"));
    let etcd = ["etcd", "--listen-peer-urls", &url, "--data-dir"];
    let node = ["node", "--id", "9", "--data"];
    for (value, args) in [("12", node), ("120", node), ("0.6.0", etcd)] {
        let mut command = common::quorate(&[], &args);
        let (code, _, error) = common::run(command.arg(dir.path()).env("QUORATE_HOLD_LEVEL", value));
        assert!(code == Some(2) && error.contains("such as 13 for a way back to 0.8.0"), "{code:?} {error}");
    }
    let file = dir.path().join("file");
    std::fs::write(&file, "[upgrade]\nhold_level = 1\n").expect("written");
    let (code, _, error) = common::run(common::quorate(&[], &["config", "check"]).arg(&file));
    assert!(code == Some(2) && error.contains("upgrade.hold_level"), "{code:?} {error}");
}
