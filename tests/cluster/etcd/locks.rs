//! Calls of locks and elections that are given up at one node and repeated at another. The tests of `src/sim/etcd` have
//! the orders of their writes that real processes cannot be held to.

use common::Cluster;
use common::wait::wait_until;
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::Port;
use super::client::{Etcd, b64, range};

const HOLDER: i64 = 1;
const RETRYING: i64 = 2;

fn join(etcd: &Etcd, path: &'static str, name: &str, lease: i64) -> JoinHandle<Result<Value, String>> {
    let (etcd, request) = (etcd.clone(), json!({"name": b64(name), "lease": lease}));
    tokio::spawn(async move { etcd.try_call(path, request).await })
}

#[tokio::test]
async fn a_call_that_was_given_up_at_a_paused_node_does_not_release_what_its_retry_has_won() {
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(3, &port.config("")).await;
    let leader = cluster.leader(&cluster.client().await).await;
    let follower = NodeId(leader.0 % 3 + 1);
    let (healthy, paused) =
        (Etcd::connect(&port.of(leader.0)).await, Etcd::connect(&port.of(follower.0)).await);
    for id in [HOLDER, RETRYING] {
        healthy.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    let has = async |key: String| !healthy.keys(range(&key, "")).await.is_empty();
    let queues = [("lock/lock", "lock"), ("election/campaign", "election"), ("lock/lock", "last")];
    let mut given_up = Vec::new();
    for (path, name) in queues {
        join(&healthy, path, name, HOLDER).await.expect("no panic").expect("the queue is empty");
        given_up.push(join(&paused, path, name, RETRYING));
        wait_until("the call is in the queue", async || has(format!("{name}/{RETRYING}")).await).await;
    }
    let last = given_up.pop().expect("there are three");

    assert!(cluster.signal(follower, libc::SIGSTOP));
    for call in given_up {
        call.abort();
        call.await.expect_err("it has waited");
    }
    for (path, name) in &queues[..2] {
        let retry = join(&healthy, path, name, RETRYING);
        healthy.call("lock/unlock", json!({"key": b64(format!("{name}/{HOLDER}"))})).await;
        retry.await.expect("no panic").expect("it is its turn");
    }
    assert!(cluster.signal(follower, libc::SIGCONT));

    // When a later call has left its queue, the node has dealt with the earlier ones.
    paused.keys(range("any", "")).await;
    last.abort();
    wait_until("the last call has left", async || !has(format!("last/{RETRYING}")).await).await;
    assert_eq!(healthy.keys(range("\0", "\0")).await, ["election/2", "last/1", "lock/2"]);
}
