//! A `TestCluster` crashes the actors of its nodes and clients. These tests use only public items.

use std::panic::catch_unwind;
use std::time::Duration;

use common::wait::wait_until;
use futures_util::future::join;
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::mapreduce::builtin;
use quorate::internal::mapreduce::task::Control;
use quorate::internal::messages::admin::{ActorStatus, Chaos};
use quorate::logic::ids::NodeId;
use quorate::mapreduce::function::Functions;
use quorate::mapreduce::plan::plan;
use quorate::sim::{Simulation, TestCluster};
use quorate::{Client, Error};

const OF_A_REPLICA: [&str; 3] = ["node/shard-1/raft", "node/shard-1/applier", "node/shard-1/kv"];

async fn actor(client: &Client, node: NodeId, path: &str) -> ActorStatus {
    let child = |parent: ActorStatus, name| parent.children.into_iter().find(|child| child.name == name);
    let root = client.tree(node).await.expect("the node answers");
    path.split('/').skip(1).try_fold(root, child).expect("the actor exists")
}

async fn crash_and_see_the_restart(cluster: &TestCluster, client: &Client, node: NodeId, path: &str) {
    let before = actor(client, node, path).await;
    cluster.crash_actor(node, path).await;
    let after = actor(client, node, path).await;
    assert_eq!((after.state.as_str(), after.generation), ("running", before.generation + 1), "{path}");
    assert_eq!(after.last_cause.as_deref(), Some("panicked: injected panic"), "{path}");
}

// README.md shows this test.
#[test]
fn a_write_survives_the_crash_of_an_actor() {
    quorate::sim::Simulation::new().strict().seeds(0..10).run(async |cluster| {
        let client = cluster.client().await;
        client.put("color", "blue").await.unwrap();
        cluster.crash_actor(cluster.leader().await, "node/shard-1/raft").await;
        let found = client.get("color").await.unwrap();
        assert_eq!(found.unwrap().value, "blue");
    });
}

#[test]
fn writes_count_once_while_the_actors_of_the_leader_crash() {
    Simulation::new().strict().seeds(0..5).run(async |cluster| {
        let client = cluster.client().await;
        for (round, path) in (1..).zip(OF_A_REPLICA) {
            let leader = cluster.leader().await;
            let writes = async {
                for _ in 0..20 {
                    client.incr("count", 1).await.unwrap();
                }
            };
            join(writes, crash_and_see_the_restart(&cluster, &client, leader, path)).await;
            assert_eq!(client.incr("count", 0).await.unwrap(), 20 * round, "{path}");
        }
    });
}

#[test]
fn a_client_keeps_its_lock_when_its_clerk_crashes() {
    Simulation::new().strict().seeds(0..5).run(async |cluster| {
        let client = cluster.client().await;
        let guard = client.lock("report").acquire().await.unwrap();
        let (write, ()) = join(client.incr("count", 1), cluster.crash_clerk(&client)).await;
        assert!(matches!(write, Err(Error::Maybe)), "{write:?}");
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(guard.is_held());
        assert!(client.fenced(guard.fence()).incr("count", 0).await.unwrap() <= 1);
    });
}

#[test]
fn a_wrong_path_is_answered_with_the_right_ones() {
    let test = async |cluster: TestCluster| cluster.crash_actor(NodeId(1), "raft").await;
    let panic = catch_unwind(|| Simulation::new().strict().seeds(0..1).run(test))
        .expect_err("there is no such actor");
    let report = panic.downcast_ref::<String>().expect("a report is a string");
    assert!(report.contains("no running actor at raft") && report.contains(OF_A_REPLICA[0]), "{report}");
}

#[test]
fn the_nodes_of_a_test_accept_injected_faults() {
    Simulation::new().strict().seeds(0..1).run(async |cluster| {
        let client = cluster.client().await;
        client.chaos(NodeId(1), Chaos::Panic { actor: OF_A_REPLICA[0].to_owned() }).await
    });
}

#[tokio::test]
async fn a_cluster_with_jobs_has_all_six_kinds_of_actors() {
    let cluster = TestCluster::start_with_jobs(3).await;
    let client = cluster.client().await;
    let of_jobs = ["node/worker/client/clerk", "node/mapreduce/coordinator", "node/worker/tasks"];
    for path in OF_A_REPLICA.into_iter().chain(of_jobs) {
        crash_and_see_the_restart(&cluster, &client, cluster.leader().await, path).await;
    }
    cluster.crash_clerk(&client).await;
    client.put("color", "blue").await.unwrap();

    let dir = tempfile::tempdir().unwrap();
    let input = dir.path().join("input").display().to_string();
    std::fs::write(&input, "one two two").unwrap();
    let job = builtin::job("wc", &[], vec![input], "out").unwrap();
    let plan = plan(String::new(), job, 1, &Functions::builtin(), &Control::default()).unwrap();
    let job = client.submit_job(1, plan).await.unwrap();
    let state = async || client.job(job).await.unwrap().status.state;
    wait_until("the end of the job", async || state().await != JobState::Running).await;
    assert_eq!(state().await, JobState::Succeeded);
}
