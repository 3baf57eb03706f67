//! Nodes that boot from copies of their directories that are older than a change of the members.

use std::time::Duration;

use common::{Cluster, Reserved, quorate, run};
use quorate::internal::logic::kv::Sharding;
use quorate::logic::ids::{NodeId, ShardId};
use quorate::{Client, ClientOptions};

use crate::healing::{add_spare, files, roll_back, save_volume};

fn succeed(addresses: &[String], args: &[&str]) -> String {
    common::succeed(quorate(addresses, args).args(["--timeout", "60s"])).trim().to_owned()
}

fn save(cluster: &mut Cluster, nodes: &[NodeId]) {
    for node in nodes {
        cluster.kill_node(*node);
        save_volume(&cluster.data_dir(*node));
        cluster.start_node(*node);
    }
}

/// Waits until the status names the old files of these nodes, and for a healthy cluster after `alarm clear`.
async fn follow_status(cluster: &Cluster, nodes: &[NodeId]) {
    let status = || cluster.run(&["status", "--json"]);
    for node in nodes {
        let names_files = async || status().1.contains(&format!("the old files of {node}")).then_some(());
        cluster.wait_for("the status to name the old files", names_files).await;
    }
    succeed(&cluster.addresses, &["alarm", "clear"]);
    cluster.wait_for("a healthy cluster", async || (status().0 == Some(0)).then_some(())).await;
    for node in nodes {
        let kept = files(&cluster.data_dir(*node).join("set-aside"));
        assert!(kept.len() == 1 && kept[0].to_string_lossy().contains("diverged-"), "{kept:?}");
    }
}

/// Returns a cluster that has grown to three nodes. Only n1 runs, on restored data that it knows to be outdated.
async fn with_outdated_founder() -> (Cluster, Reserved) {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let founder = cluster.addresses.clone();
    succeed(&founder, &["put", "owner", "old"]);
    save(&mut cluster, &[NodeId(1)]);
    let added = Reserved::addresses(2);
    for (node, address) in [2, 3].map(NodeId).into_iter().zip(&added.addresses) {
        add_spare(&cluster, node, address).await;
        cluster.wait_for_log(&format!("run `quorate group add 1 --node {node}`")).await;
        succeed(&founder, &["group", "add", "1", "--node", &node.to_string(), "--wait"]);
    }
    // Without n1, both others must have the write.
    cluster.kill_node(NodeId(1));
    succeed(&added.addresses, &["put", "owner", "new"]);
    cluster.kill_node(NodeId(2));
    cluster.kill_node(NodeId(3));

    roll_back(&cluster.data_dir(NodeId(1)));
    cluster.start_node(NodeId(1));
    succeed(&founder, &["put", "owner", "restored"]);
    cluster.start_node(NodeId(2));
    cluster.wait_for_log("n1 keeps that data, but no longer serves it").await;
    cluster.kill_node(NodeId(2));
    cluster.kill_node(NodeId(1));
    cluster.start_node(NodeId(1));
    let has_alarm = async || run(&mut quorate(&founder, &["status"])).1.contains("corrupt").then_some(());
    cluster.wait_for("the alarm to outlast a restart", has_alarm).await;
    assert_eq!(run(&mut quorate(&founder, &["get", "owner", "--timeout", "3s"])).0, Some(3));
    (cluster, added)
}

/// Follows "Choose a side" in docs/restores.md.
#[tokio::test]
async fn an_operator_can_continue_with_the_restored_data() {
    let (mut cluster, _added) = with_outdated_founder().await;
    cluster.kill_node(NodeId(1));
    let recover = ["shard", "recover", "--yes", "--data"];
    let (code, _, error) = run(quorate(&[], &recover).arg(cluster.data_dir(NodeId(1))));
    assert_eq!(code, Some(0), "{error}");
    cluster.start_node(NodeId(1));
    assert_eq!(succeed(&cluster.addresses[..1], &["get", "owner"]), "restored");
}

#[tokio::test]
async fn a_restored_founder_gives_way_to_the_grown_cluster_and_its_writes_can_be_salvaged() {
    let (cluster, _added) = with_outdated_founder().await;
    let founder = cluster.addresses[..1].to_vec();
    cluster.start_node(NodeId(2));
    cluster.start_node(NodeId(3));
    follow_status(&cluster, &[NodeId(1)]).await;
    assert_eq!(succeed(&founder, &["get", "owner"]), "new");
    assert!(!cluster.log().contains("replica deleted"));

    let kept = files(&cluster.data_dir(NodeId(1)).join("set-aside")).remove(0);
    let backup = kept.with_extension("backup");
    let (code, _, error) = run(quorate(&[], &["salvage"]).arg(&backup).arg(kept));
    assert_eq!(code, Some(0), "{error}");
    let other = Cluster::start_without_launcher(1, "").await;
    succeed(&other.addresses, &["restore", backup.to_str().expect("UTF-8")]);
    assert_eq!(succeed(&other.addresses, &["get", "owner"]), "restored");
}

#[tokio::test]
async fn a_restored_group_does_not_erase_a_shard_that_has_moved_away() {
    let mut cluster = Cluster::start_sharded(2, &[1, 1, 1, 2, 2, 2], "").await;
    let all = cluster.addresses.clone();
    let is_in_second = |key: &String| Sharding::new(2).shard_of(key.as_bytes()) == ShardId(2);
    let key = (0..100).map(|number| format!("key{number}")).find(is_in_second).expect("keys are spread");
    let restored = [4, 5, 6].map(NodeId);
    succeed(&all, &["put", &key, "old"]);
    save(&mut cluster, &restored);
    succeed(&all, &["shard", "move", "2", "--to", "1", "--wait"]);
    succeed(&all, &["put", &key, "new"]);
    cluster.nodes().for_each(|node| cluster.kill_node(node));

    for node in restored {
        roll_back(&cluster.data_dir(node));
        cluster.start_node(node);
    }
    let client = Client::connect(ClientOptions::new(&all[3..])).await.expect("the client starts");
    let client = client.with_deadline(Duration::from_secs(60));
    client.put(key.clone(), "restored").await.expect("the old group cannot know better");
    for node in restored {
        let has_write = async || {
            client.reading_from(node).get(key.clone()).await.ok()?.filter(|it| it.value == "restored")
        };
        cluster.wait_for("all restored nodes to have the write", has_write).await;
    }
    [1, 2, 3].into_iter().for_each(|node| cluster.start_node(NodeId(node)));
    follow_status(&cluster, &restored).await;
    assert_eq!(succeed(&all, &["get", &key]), "new");
}
