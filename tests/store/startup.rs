//! Tests of how a node starts and stops, on a real disk.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_supervision::Place;
use futures_util::FutureExt;
use quorate::internal::logic::cluster::{ClusterMap, Member};
use quorate::internal::logic::raft::entry::{HardState, SnapshotMeta};
use quorate::internal::logic::raft::membership::Membership;
use quorate::internal::maintenance::check::check;
use quorate::internal::node::environment::NodeFiles;
use quorate::internal::node::identity::{DataDir, RealFiles};
use quorate::internal::node::run::run;
use quorate::internal::storage::{Batch, Log, LogOptions, RealDisk, SnapshotMark};
use quorate::logic::ids::{GroupId, LogPosition, NodeId, ShardId};
use quorate::net::memory::MemoryNetwork;
use quorate::node::assembly::Node;
use quorate::node::config::{ClusterNode, Config};
use quorate::node::exit::{DAMAGED, Failure, INTERNAL, UNAVAILABLE};
use quorate::node::worker::{Worker, WorkerOptions};
use tokio::task::LocalSet;
use tokio::time::timeout;

const ID: NodeId = NodeId(1);

/// A cluster of one node.
fn config(root: &Path) -> Config {
    let mut config = Config::default();
    config.cluster.nodes =
        vec![ClusterNode { id: ID, address: "host-1:7101".into(), ..ClusterNode::default() }];
    config.storage.segment_bytes = 1 << 20;
    // Errors that are normally retried fail the start.
    config.supervision.max_restarts = 0;
    config.set_data_root(root);
    config
}

/// Starts and stops the node, and returns the result of the start.
async fn start(config: &Config) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    let start = async || -> Result<(), Failure> {
        let node = Node::start(config, ID, network.host("host-1")).await?;
        node.stop().await;
        Ok(())
    };
    LocalSet::new().run_until(start()).await
}

/// Programs may start and stop many nodes.
#[test]
fn a_stopped_node_frees_its_memory_and_threads() {
    let root = tempfile::tempdir().expect("a directory");
    let mut config = config(root.path());
    config.runtime.arbiters = 2;
    let (router, arbiters) = actix::System::new().block_on(async {
        let network = MemoryNetwork::new(1);
        let node = Node::start(&config, ID, network.host("host-1")).await.expect("a new node");
        let (router, arbiters) = (Arc::downgrade(&node.router()), node.shard_threads().to_vec());
        node.stop().await;
        (router, arbiters)
    });
    let is_alive = |place: &Place| matches!(place, Place::On(arbiter) if arbiter.alive());
    let began = Instant::now();
    while router.upgrade().is_some() || arbiters.iter().any(is_alive) {
        assert!(began.elapsed() < Duration::from_secs(10), "something is left");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A program drops a node if a test fails, or if a timeout ends its start.
#[tokio::test]
async fn a_dropped_node_can_be_started_again() {
    let root = tempfile::tempdir().expect("a directory");
    let (config, network) = (config(root.path()), MemoryNetwork::new(1));
    let start = async || Node::start(&config, ID, network.host("host-1")).await;
    // A node that is still stopping holds its address or its files.
    let restart = async || {
        let began = Instant::now();
        loop {
            match start().await {
                Ok(node) => return node,
                Err(failure) => {
                    assert_eq!(failure.code, UNAVAILABLE, "{failure}");
                    assert!(began.elapsed() < Duration::from_secs(10), "{failure}");
                    tokio::task::yield_now().await;
                }
            }
        }
    };
    let work = async {
        drop(start().await.expect("a new node"));
        restart().await.stop().await;
        assert!(start().now_or_never().is_none(), "the actors start while this task waits");
        restart().await.stop().await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn an_unknown_node_does_not_start() {
    let root = tempfile::tempdir().expect("a directory");
    let network = MemoryNetwork::new(1);
    let started = Node::start(&config(root.path()), NodeId(9), network.host("host-9")).await;
    let failure = started.map(drop).expect_err("the cluster has one node");
    assert_eq!(failure, Failure::usage("the cluster \"local\" has no node 9"));
}

/// The address is free when the node checks it, but taken when the HTTP server starts.
#[tokio::test]
async fn a_node_whose_http_address_is_taken_during_the_start_fails() {
    let root = tempfile::tempdir().expect("a directory");
    let mut config = config(root.path());
    config.http.address = "host-1:7101".to_owned();
    let failure = start(&config).await.expect_err("the main port has this address");
    assert_eq!(failure.code, UNAVAILABLE, "{failure}");
    assert!(failure.message.starts_with("cannot listen on host-1:7101"), "{failure}");
}

#[tokio::test]
async fn a_node_with_an_identity_but_no_log_does_not_start() {
    let root = tempfile::tempdir().expect("a directory");
    let config = config(root.path());
    let log = config.data_dir(ID).join("log");
    start(&config).await.expect("a new node");
    start(&config).await.expect("it has its log");
    std::fs::remove_dir_all(&log).expect("ours");
    for _ in 0..2 {
        let failure = start(&config).await.expect_err("it has forgotten its votes");
        assert_eq!(failure.code, DAMAGED, "{failure}");
        assert!(failure.message.starts_with("the log is missing"), "{failure}");
    }
}

#[tokio::test]
async fn a_log_without_a_record_is_recorded_at_the_next_start() {
    let root = tempfile::tempdir().expect("a directory");
    let config = config(root.path());
    let dir = config.data_dir(ID);
    start(&config).await.expect("a new node");
    // As after a crash between the two writes, and in the directory of an older version.
    std::fs::remove_file(dir.join("log-begun")).expect("it was recorded");
    start(&config).await.expect("the log is there");
    std::fs::remove_dir_all(dir.join("log")).expect("ours");
    start(&config).await.expect_err("it was recorded again");
}

/// Creates the data directory of a node that has stored this change.
fn create_data(config: &Config, change: Batch) -> PathBuf {
    let dir = config.data_dir(ID);
    let data = DataDir::open(&dir, &config.cluster.id, ID).expect("created");
    let member = Member { address: "host-1:7101".into(), store: data.store(), removed: false };
    let map = ClusterMap::initial(&config.cluster.id, 1, 1, [(ID, member)].into(), config.founding_groups());
    data.files().write_map(&map).expect("written");
    data.files().record_log().expect("written");
    let disk = RealDisk::open(dir.join("log")).expect("a free directory");
    let options = LogOptions { segment_bytes: 1 << 20, ..LogOptions::new(ID) };
    let (mut log, _) = Log::open(Arc::new(disk), options).expect("a new log");
    log.append(&[change]).expect("free space");
    dir
}

#[tokio::test]
async fn a_check_rejects_the_data_with_which_a_node_does_not_start() {
    for missing in [None, Some("identity.toml"), Some("cluster-map"), Some("log")] {
        let root = tempfile::tempdir().expect("a directory");
        let config = config(root.path());
        let hard_state = Some(HardState { term: 1, vote: Some(ID) });
        let dir = create_data(&config, Batch { hard_state, ..Batch::new(ShardId(1)) });
        if let Some(name) = missing {
            std::fs::rename(dir.join(name), root.path().join(name)).expect("it is there");
        }
        let problem = check(&dir).err();
        assert_eq!(problem.as_ref().map(|failure| failure.code), missing.map(|_| DAMAGED), "{problem:?}");
        assert_eq!(start(&config).await.err(), problem, "without {missing:?}");
    }
}

#[tokio::test]
async fn a_missing_snapshot_is_damage() {
    let root = tempfile::tempdir().expect("a directory");
    let config = config(root.path());
    let last = LogPosition { index: 5, term: 1 };
    let meta = SnapshotMeta { shard: ShardId(1), last, membership: Membership::of_voters([ID]) };
    let mark = SnapshotMark { meta, name: "1-5-1-0.snap".to_owned(), digest: 0 };
    create_data(&config, Batch { snapshot: Some(mark), reset: Some(last), ..Batch::new(ShardId(1)) });
    let failure = start(&config).await.expect_err("its state is gone");
    assert_eq!(failure.code, DAMAGED, "{failure}");
    assert!(failure.message.starts_with("the snapshot 1-5-1-0.snap is missing"), "{failure}");
}

#[test]
fn a_node_that_joined_is_not_restarted_without_protection() {
    let root = tempfile::tempdir().expect("a directory");
    let member = Member { address: "203.0.113.1:7101".to_owned(), store: 7, removed: false };
    let groups = [(GroupId(1), [NodeId(1)].into())].into();
    let map = ClusterMap::initial("local", 1, 1, [(NodeId(1), member)].into(), groups);
    RealFiles(root.path().to_owned()).write_map(&map).expect("written");
    let mut config = Config::default();
    config.node.data_dir = root.path().to_owned();
    let refused = run(&config, NodeId(1)).expect_err("other machines can reach it").message;
    assert!(refused.contains("refusing to listen on 203.0.113.1:7101"), "{refused}");
}

/// After a power failure, all machines start at the same time.
#[tokio::test]
async fn a_worker_waits_until_the_cluster_exists() {
    let root = tempfile::tempdir().expect("a directory");
    let mut config = Config::default();
    let node = |id| ClusterNode { id: NodeId(id), address: format!("host-{id}:1"), ..Default::default() };
    config.cluster.nodes = vec![node(1), node(2)];
    config.set_data_root(root.path());
    config.storage.segment_bytes = 1 << 20;
    let network = MemoryNetwork::new(1);
    let start = async |id: u64| {
        let started = Node::start(&config, NodeId(id), network.host(&format!("host-{id}"))).await;
        started.expect("a new node")
    };
    let work = async {
        let first = start(1).await;
        let options = WorkerOptions::new(vec!["host-1:1".to_owned()], root.path().join("worker"));
        let options = WorkerOptions { transport: network.host("worker"), ..options };
        let mut worker = pin!(Worker::start(options));
        let early = timeout(Duration::from_millis(500), &mut worker).await;
        assert!(early.is_err(), "the cluster needs both nodes: {:?}", early.map(|started| started.err()));
        let second = start(2).await;
        worker.await.expect("the cluster exists").stop().await;
        first.stop_now().await;
        second.stop_now().await;
    };
    LocalSet::new().run_until(work).await;
}

const HANGING: &str = "QUORATE_TEST_HANGING_WORKER";

/// Not a test, but the process that `a_worker_with_a_blocked_thread_exits` starts.
#[test]
fn hanging_worker() {
    let Some(directory) = std::env::var_os(HANGING) else { return };
    actix::System::new().block_on(async {
        let hang_timeout = Duration::from_millis(200);
        let unreachable = vec!["127.0.0.1:1".to_owned()];
        let cluster = "known".to_owned();
        let options = WorkerOptions { cluster, hang_timeout, ..WorkerOptions::new(unreachable, directory) };
        let worker = Worker::start(options).await.expect("starting requires no cluster");
        worker
            .registry()
            .block("process/worker/tasks", Duration::from_secs(30))
            .expect("the actor is running");
        worker.stop().await;
    });
}

#[test]
fn a_worker_with_a_blocked_thread_exits() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut worker = std::process::Command::new(std::env::current_exe().expect("this program"));
    worker.args(["--exact", "startup::hanging_worker"]).env(HANGING, directory.path());
    let ended = worker.output().expect("it starts");
    assert_eq!(ended.status.code(), Some(INTERNAL.into()), "{ended:?}");
}
