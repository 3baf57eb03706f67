//! Watchers get their events from the replica of their node, whatever is written or compacted.

use std::collections::BTreeSet;
use std::time::Duration;

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::join_all;
use quorate::client::WatchOptions;
use quorate::internal::logic::kv::op::Op;
use quorate::internal::messages::admin::Chaos;
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};

use super::client::{Etcd, Lines, number, put, range, text, with};
use super::{Port, single_node};

async fn put_and_compact(etcd: &Etcd, key: &str, value: &str) -> i64 {
    let revision = number(&etcd.call("kv/put", put(key, value)).await["header"]["revision"]);
    etcd.call("kv/compaction", json!({"revision": revision})).await;
    revision
}

fn with_previous(key: &str) -> Value {
    with(range(key, ""), json!({"prev_kv": true}))
}

/// Checks that a watcher gets the values 1 to `last`, each with the one before it.
async fn assert_counts_to(watch: &mut Lines, last: usize) {
    let value = |record: &Value| text(&record["value"]).trim().parse::<usize>().expect("a number");
    let events = watch.events(last).await;
    let seen: Vec<_> = events.iter().map(|event| (value(&event["prev_kv"]), value(&event["kv"]))).collect();
    assert_eq!(seen, (1..=last).map(|count| (count - 1, count)).collect::<Vec<_>>());
}

#[tokio::test]
async fn compactions_do_not_overtake_the_watchers_of_a_node_that_stalls() {
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(3, &port.config("")).await;
    let native = cluster.client().await;
    let leader = cluster.leader(&native).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("there are three");
    let (writer, stalled) =
        (Etcd::connect(&port.of(leader.0)).await, Etcd::connect(&port.of(follower.0)).await);
    writer.call("kv/put", put("busy", "0")).await;
    let (mut idle, mut busy) =
        (stalled.watch(range("idle", "")).await, stalled.watch(with_previous("busy")).await);
    let watchers = async |node| native.status(node).await.expect("it answers").shards[0].watchers;
    wait_until("the follower has the watchers", async || watchers(follower).await == 2).await;
    assert_eq!(watchers(leader).await, 0, "no node polls the leader");
    assert!(cluster.signal(follower, libc::SIGSTOP));
    for count in 1..=20 {
        put_and_compact(&writer, "busy", &count.to_string()).await;
    }
    assert!(cluster.signal(follower, libc::SIGCONT));
    assert_counts_to(&mut busy, 20).await;
    writer.call("kv/put", put("idle", "")).await;
    idle.events(1).await;
}

#[tokio::test]
async fn a_node_that_stalls_after_its_last_watcher_serves_the_next_one() {
    let (cluster, etcd, port) = single_node("").await;
    let native = cluster.client().await;
    let node = NodeId(1);
    let watchers = async || native.status(node).await.expect("it answers").shards[0].watchers;
    let first = Etcd::connect(&port.of(1)).await.watch(range("k", "")).await;
    wait_until("the watcher waits", async || watchers().await == 1).await;
    drop(first);
    wait_until("the watcher has left", async || watchers().await == 0).await;

    // The watch server would have stopped its timer during the stall.
    assert!(cluster.signal(node, libc::SIGSTOP));
    tokio::time::sleep(Duration::from_millis(1200)).await;
    assert!(cluster.signal(node, libc::SIGCONT));
    let mut second = etcd.watch(range("k", "")).await;
    etcd.call("kv/put", put("k", "")).await;
    second.events(1).await;
}

#[tokio::test]
async fn watchers_keep_up_with_writes_that_are_larger_than_the_history() {
    const WRITES: usize = 30;
    let (cluster, etcd, port) = single_node("[history]\nmax_bytes = 1048576").await;
    let native = cluster.client().await;
    native.put("k", "0").await.expect("written");
    let mut watch = Etcd::connect(&port.of(1)).await.watch(with_previous("k")).await;
    let mut native_watch = native.watch(WatchOptions::key("k")).await.expect("it starts");
    let follow = async {
        let mut events = 0;
        while events < WRITES {
            events +=
                native_watch.next().await.expect("it goes on").expect("it is not overtaken").events.len();
        }
    };
    let write = async {
        let watchers = async || native.status(NodeId(1)).await.expect("it answers").shards[0].watchers;
        wait_until("both watchers wait", async || watchers().await == 2).await;
        for count in 1..=WRITES {
            // The history has room for the value that this replaces, but not for the next one.
            native.put("k", count.to_string()).await.expect("written");
            native.put("large", vec![0; 1 << 20]).await.expect("written");
        }
    };
    tokio::join!(write, follow, assert_counts_to(&mut watch, WRITES));
    let mut late = etcd.watch(with(range("k", ""), json!({"start_revision": 2}))).await;
    assert_eq!(late.next().await.expect("a response")["canceled"], true);
}

#[tokio::test]
async fn one_deletion_reaches_many_watchers_of_a_stream_and_one_of_all_its_keys() {
    const KEYS: usize = 20_000;
    let (cluster, etcd, port) = single_node("").await;
    let (native, key) = (cluster.client().await, |number: usize| format!("k{number:06}"));
    for first in (0..KEYS).step_by(1000) {
        native
            .batch((first..first + 1000).map(|number| Op::put(key(number), "v")).collect())
            .await
            .expect("written");
    }
    let creations = (0..KEYS).map(|number| json!({"create_request": range(&key(number), "")}));
    let mut each = etcd.stream("watch", &creations.collect::<Vec<_>>()).await;
    for _ in 0..KEYS {
        assert_eq!(each.next().await.expect("a response")["created"], true);
    }
    let mut all = Etcd::connect(&port.of(1)).await.watch(range("k", "l")).await;
    native.put("other", "").await.expect("written");
    let deleted = etcd.call("kv/deleterange", range("k", "l")).await;
    etcd.call("kv/compaction", json!({"revision": deleted["header"]["revision"]})).await;
    let whole = all.next().await.expect("a response");
    assert_eq!(whole["events"].as_array().map(Vec::len), Some(KEYS), "a revision is one response");
    let keys: BTreeSet<String> =
        each.events(KEYS).await.iter().map(|event| text(&event["kv"]["key"])).collect();
    assert_eq!(keys.len(), KEYS);
    drop((each, all));
    let watchers = async || native.status(NodeId(1)).await.expect("it answers").shards[0].watchers;
    wait_until("the watchers have left", async || watchers().await == 0).await;
}

#[tokio::test]
async fn watchers_continue_after_the_actors_of_their_node_restart() {
    let (cluster, etcd, _port) = single_node("[chaos]\nenabled = true").await;
    let (native, node) = (cluster.client().await, NodeId(1));
    let mut watch = etcd.watch(range("k", "")).await;
    for actor in ["shard-1/watch/server", "etcd/monitor", "etcd/watch/feed", "shard-1/raft"] {
        // The revision of the last event is no longer in the history.
        put_and_compact(&etcd, "other", "").await;
        put_and_compact(&etcd, "other", "").await;
        let restarts = async || native.status(node).await.expect("it answers").restarts;
        let earlier = restarts().await;
        native.chaos(node, Chaos::Panic { actor: format!("node/{actor}") }).await.expect("it exists");
        wait_until("the restart", async || restarts().await > earlier).await;
        etcd.call("kv/put", put("k", actor)).await;
        assert_eq!(text(&watch.events(1).await[0]["kv"]["value"]), actor);
    }
}

#[tokio::test]
async fn a_node_without_a_majority_serves_watches_of_what_it_has() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(3, &port.config("")).await;
    let etcd = Etcd::connect(&port.of(1)).await;
    let mut open = etcd.watch(range("k", "")).await;
    let revision = etcd.call("kv/put", put("k", "v")).await["header"]["revision"].clone();
    open.events(1).await;
    cluster.kill_node(NodeId(2));
    cluster.kill_node(NodeId(3));
    let past = json!({"create_request": with(range("k", ""), json!({"start_revision": revision}))});
    let invalid = json!({"create_request": with(range("k", ""), json!({"start_revision": -1}))});
    let mut stream = etcd.stream("watch", &[invalid, json!({"progress_request": {}}), past]).await;
    let refused = stream.next().await.expect("a response");
    assert!(
        refused["canceled"] == true && refused["cancel_reason"].to_string().contains("compacted"),
        "{refused}"
    );
    assert_eq!(stream.next().await.expect("a response")["created"], true);
    assert_eq!(
        stream.next().await.expect("no progress is claimed")["events"][0]["kv"]["mod_revision"],
        revision
    );
}

#[tokio::test]
async fn a_node_without_a_replica_polls_once_for_its_watchers_and_notices_the_loss_of_the_leader() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_sharded(2, &[1, 2], &port.config("name = \"main\"")).await;
    let (native, first) = (cluster.client().await, Etcd::connect(&port.of(1)).await);
    let start = first.call("kv/put", put("k", "0")).await["header"]["revision"].clone();
    let host = NodeId(number(&first.call("maintenance/status", json!({})).await["leader"]) as u64);
    let (writer, etcd) = (Etcd::connect(&port.of(host.0)).await, Etcd::connect(&port.of(3 - host.0)).await);
    let mut watches = join_all((0..5).map(|_| etcd.watch(with_previous("k")))).await;
    let mut led = etcd.with_header("grpc-metadata-hasleader", "true").watch(range("idle", "")).await;
    let polls = async || {
        native.status(host).await.expect("it answers").shards.iter().map(|shard| shard.watchers).sum::<u64>()
    };
    wait_until("the feed polls", async || polls().await == 1).await;
    for count in 1..=20 {
        put_and_compact(&writer, "k", &count.to_string()).await;
    }
    for watch in &mut watches {
        assert_counts_to(watch, 20).await;
    }
    let mut late = etcd.watch(with(range("k", ""), json!({"start_revision": number(&start) + 5}))).await;
    assert_eq!(
        late.next().await.expect("a response")["canceled"],
        true,
        "the mirror has it, but the store does not"
    );
    cluster.kill_node(host);
    assert_eq!(led.next().await, Err("etcdserver: no leader".to_owned()));
}
