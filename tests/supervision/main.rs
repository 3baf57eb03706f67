//! Tests what Quorate adds to the supervision crate: the released names with their defaults, and a node's timeouts.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use quorate::actors::supervision::{
    ChildError, ChildSpec, Exit, FutureActor, Registry, Restart, Strategy, Supervisor,
};
use quorate::logic::ids::NodeId;
use quorate::logic::restart::RestartPolicy;
use quorate::sim::{Cluster, ClusterOptions, simulate};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

fn idle(name: &str) -> ChildSpec<FutureActor> {
    ChildSpec::new(name, |_| FutureActor::new(pending()))
}

fn never_built(name: &str) -> ChildSpec<FutureActor> {
    ChildSpec::prepared(name, |_| pending::<Result<FutureActor, String>>())
}

/// Waits forever.
struct Stuck;

impl Actor for Stuck {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.wait(pending().into_actor(self));
    }
}

#[test]
fn requests_and_statuses_have_the_released_types() {
    simulate(async || {
        let registry = Registry::new(1);
        let top = Supervisor::new("top", Strategy::OneForAll).child(idle("a")).start(&registry);
        assert_eq!(top.ready().await, Ok(()));
        assert_eq!(top.start_child(idle("b")).await, Ok(1));
        assert_eq!(top.start_child(idle("b")).await, Err(ChildError::Duplicate("b".into())));
        assert_eq!(top.start_child(idle("")).await, Err(ChildError::BadName("".into())));
        assert_eq!(top.stop_child("c").await, Err(ChildError::Unknown("c".into())));
        let broken =
            ChildSpec::fallible("c", |_| Err::<FutureActor, _>("no disk")).restart(Restart::Temporary);
        let error = top.start_child(broken).await.expect_err("its factory fails");
        assert_eq!(error, ChildError::NotStarted(Exit::Failed("no disk".into())));
        assert_eq!(error.to_string(), "the child did not start: failed to start: no disk");

        registry.crash("top/a", "why").expect("it runs");
        sleep(MINUTE).await;
        let status = registry.status("top").expect("the path exists");
        let children: Vec<_> = (status.children.iter())
            .map(|child| {
                (&*child.name, &*child.state, child.generation, child.restarts, child.last_cause.as_deref())
            })
            .collect();
        let expected = [
            ("a", "running", 2, 1, Some("panicked: why")),
            ("b", "running", 2, 1, Some("stopped by its supervisor")),
        ];
        assert_eq!(children, expected);
        assert_eq!(top.stop_child("b").await, Ok(Exit::Stopped));
        assert_eq!(top.shutdown().await, Exit::Stopped);
        assert_eq!(top.stop_child("a").await, Err(ChildError::SupervisorGone));
    });
}

#[test]
fn starts_and_waits_are_limited_only_on_request() {
    simulate(async || {
        let registry = Registry::new(1);
        let tree = |name| {
            let below =
                Supervisor::new("below", Strategy::OneForOne).child(ChildSpec::new("stuck", |_| Stuck));
            Supervisor::new(name, Strategy::OneForOne).child(below).child(never_built("slow"))
        };
        tree("released").start(&registry);
        tree("limited").progress_timeout(2 * MINUTE).start(&registry);
        sleep(3 * MINUTE).await;
        let restarts = |path| registry.status(path).expect("the path exists").restarts;
        assert_eq!((restarts("released/below/stuck"), restarts("released/slow")), (0, 0));
        assert_eq!((restarts("limited/below/stuck"), restarts("limited/slow")), (1, 1));
    });
}

#[test]
fn a_failed_root_leaves_the_process_to_its_owner() {
    simulate(async || {
        let (registry, exits) = (Registry::new(1), Arc::new(Mutex::new(Vec::new())));
        let tree = |name| {
            let policy = RestartPolicy::intensity(0, MINUTE);
            Supervisor::new(name, Strategy::OneForOne).policy(policy).child(idle("a"))
        };
        let noted = exits.clone();
        let silent = tree("silent").start(&registry);
        tree("told").on_give_up(move |exit| noted.lock().unwrap().push(exit.clone())).start(&registry);
        sleep(MINUTE).await;
        registry.crash("silent/a", "one").expect("it runs");
        registry.crash("told/a", "two").expect("it runs");
        sleep(MINUTE).await;
        assert_eq!(silent.ended().await, Exit::GaveUp("panicked: one".into()));
        assert_eq!(*exits.lock().unwrap(), [Exit::GaveUp("panicked: two".into())]);
    });
}

/// A cluster of one node that has served a write, and the registry of that node.
async fn serving_node() -> (Cluster, quorate::Client, Arc<Registry>) {
    let cluster = Cluster::start(ClusterOptions::new(1, 1));
    cluster.wait_for_leader(MINUTE).await.expect("a leader is elected");
    let client = cluster.client("client", |_| {}).await.expect("the client starts");
    client.put("key", "before").await.expect("the write succeeds");
    let registry = cluster.registry(NodeId(1)).expect("the node is up");
    (cluster, client, registry)
}

fn path_of(registry: &Registry, actor: &str) -> String {
    let mut paths = registry.actors().into_iter();
    paths.find(|path| path.ends_with(&format!("/{actor}"))).expect("the node has a replica")
}

#[test]
fn a_node_restarts_an_actor_that_hangs() {
    simulate(async || {
        let (cluster, client, registry) = serving_node().await;
        let path = path_of(&registry, "kv");
        registry.stall(&path, Duration::MAX).expect("it runs");
        cluster.run_for(2 * MINUTE).await;
        let status = registry.status(&path).expect("the path exists");
        assert_eq!((status.restarts, status.last_cause.as_deref()), (1, Some("hung: no progress for 60s")));
        client.put("key", "after").await.expect("the node serves again");
    });
}

#[test]
fn a_slow_applier_and_a_suspended_node_do_not_hang() {
    simulate(async || {
        let (cluster, client, registry) = serving_node().await;
        registry.stall(&path_of(&registry, "applier"), 2 * MINUTE).expect("it runs");
        cluster.run_for(3 * MINUTE).await;

        registry.stall(&path_of(&registry, "kv"), 11 * MINUTE / 2).expect("it runs");
        cluster.run_for(Duration::from_millis(1)).await;
        cluster.freeze(NodeId(1), true);
        cluster.run_for(5 * MINUTE).await;
        cluster.freeze(NodeId(1), false);
        cluster.run_for(MINUTE).await;
        assert_eq!(registry.total_restarts(), 0);
        client.put("key", "after").await.expect("the node serves again");
    });
}
