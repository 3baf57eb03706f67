//! Volumes that are mounted late or not at all. A directory that takes over the path stands in for a mount.

use std::fs;
use std::path::Path;
use std::time::Duration;

use common::{Cluster, quorate, run};
use quorate::logic::ids::NodeId;

fn unmount(dir: &Path) {
    fs::rename(dir, dir.with_extension("volume")).expect("moved");
}

fn mount(dir: &Path) {
    fs::rename(dir, dir.with_extension("hidden")).expect("moved");
    fs::rename(dir.with_extension("volume"), dir).expect("moved");
}

/// Returns a stopped cluster that stores a key.
async fn stopped_cluster(extra: &str) -> Cluster {
    let mut cluster = Cluster::start_without_launcher(3, extra).await;
    let client = cluster.client().await;
    client.put("key", "real").await.expect("it is acknowledged");
    cluster.settled(&client).await;
    cluster.nodes().for_each(|node| cluster.kill_node(node));
    cluster
}

async fn assert_serves_its_key(cluster: &Cluster) {
    let found = cluster.client().await.with_deadline(Duration::from_secs(30)).get("key").await;
    assert_eq!(found.expect("it is served").expect("it exists").value, "real");
}

#[tokio::test]
async fn founders_leave_the_volumes_alone_that_are_mounted_after_their_start() {
    let mut cluster = stopped_cluster("").await;
    let [first, second, last] = [1, 2, 3].map(NodeId);
    let map = cluster.data_dir(first).join("cluster-map");
    let before = fs::read_to_string(&map).expect("it exists");
    cluster.nodes().for_each(|node| unmount(&cluster.data_dir(node)));
    let client = cluster.client().await;
    for node in [first, second] {
        cluster.start_node(node);
        cluster.wait_for("the node to answer", async || client.status(node).await.ok()).await;
    }
    mount(&cluster.data_dir(first));
    mount(&cluster.data_dir(second));
    // Now the three create a cluster, and write its map.
    cluster.start_node(last);
    for node in [first, second] {
        assert_eq!(cluster.ended(node).await, Some(70));
    }
    assert_eq!(fs::read_to_string(&map).expect("it exists"), before);
    cluster.kill_node(last);
    mount(&cluster.data_dir(last));
    cluster.nodes().for_each(|node| cluster.start_node(node));
    assert_serves_its_key(&cluster).await;
}

#[tokio::test]
async fn a_node_stops_waiting_for_a_heal_when_its_volume_is_mounted() {
    let cluster = stopped_cluster("").await;
    let late = NodeId(2);
    unmount(&cluster.data_dir(late));
    cluster.start_node(NodeId(1));
    cluster.start_node(late);
    let waits = async || cluster.log().contains("waits for a working majority").then_some(());
    cluster.wait_for("the node to wait", waits).await;
    mount(&cluster.data_dir(late));
    assert_eq!(cluster.ended(late).await, Some(3));
    cluster.start_node(late);
    assert_serves_its_key(&cluster).await;
}

#[tokio::test]
async fn a_required_volume_prevents_a_heal_that_the_status_would_otherwise_show() {
    let cluster = stopped_cluster("[volume]\nmount_point = \"/\"\n").await;
    cluster.start_node(NodeId(1));
    cluster.start_node(NodeId(2));
    assert_serves_its_key(&cluster).await;
    let node = NodeId(3);
    let dir = cluster.data_dir(node);
    unmount(&dir);
    fs::create_dir(&dir).expect("created");
    for (mount_point, code) in [(format!("{dir:?}"), 3), ("\"/proc\"".to_owned(), 2)] {
        cluster.reconfigure("\"/\"", &mount_point);
        cluster.start_node(node);
        assert_eq!(cluster.ended(node).await, Some(code), "{mount_point}");
        assert_eq!(fs::read_dir(&dir).expect("it exists").count(), 0);
        cluster.reconfigure(&mount_point, "\"/\"");
    }
    cluster.start_node(node);
    let shows_heal = async || {
        let (code, output, _) = run(&mut quorate(&cluster.addresses, &["status"]));
        (code == Some(0) && output.contains("n3 lost its data and healed")).then_some(())
    };
    cluster.wait_for("the status to show the heal", shows_heal).await;
}
