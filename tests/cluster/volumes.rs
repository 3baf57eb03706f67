//! Volumes that are mounted late or not at all, or that are small. A directory that takes over the path stands in for
//! a late mount, which would need root.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use common::skip::skip_without;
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

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

/// Hides the later mounts of this thread from all others. Returns whether that is allowed.
fn enter_mount_namespace() -> bool {
    // SAFETY: unshare takes plain flags and affects only the calling thread.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    result == 0 && succeeds(Command::new("mount").args(["--make-rprivate", "/"]))
}

#[tokio::test]
async fn a_node_with_a_full_disk_is_removed_like_any_other() {
    if !enter_mount_namespace() {
        return skip_without("root, for a mount namespace");
    }
    let cluster = stopped_cluster("").await;
    let node = NodeId(3);
    let dir = cluster.data_dir(node);
    unmount(&dir);
    fs::create_dir(&dir).expect("created");
    assert!(succeeds(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(&dir)));
    assert!(succeeds(Command::new("cp").arg("-aT").arg(dir.with_extension("volume")).arg(&dir)));
    cluster.nodes().for_each(|node| cluster.start_node(node));
    cluster.settled(&cluster.client().await).await;
    // The node has no replica left that could free space when it is removed.
    let operate = |arguments: &[&str]| run(&mut quorate(&cluster.addresses, arguments));
    let drained = operate(&["node", "drain", "3", "--shrink", "--wait"]);
    assert_eq!(drained.0, Some(0), "{drained:?}");
    cluster.wait_for_log("replica deleted").await;
    fs::write(dir.join("filler"), vec![1; 64 << 20]).expect_err("the disk becomes full");

    let removed = operate(&["node", "remove", "3"]);
    assert_eq!(removed.0, Some(0), "{removed:?}");
    assert_eq!(cluster.ended(node).await, Some(66));
    assert!(!dir.join("log").exists());
    cluster.start_node(node);
    assert_eq!(cluster.ended(node).await, Some(66));
    assert!(succeeds(Command::new("umount").arg(&dir)));
}

#[tokio::test]
async fn a_full_store_heals_on_a_small_disk_and_accepts_the_same_writes() {
    if !enter_mount_namespace() {
        return skip_without("root, for a mount namespace");
    }
    // The section keeps the default sizes.
    let mut cluster = stopped_cluster("[storage]\n").await;
    for node in cluster.nodes() {
        let options = ["-t", "tmpfs", "-o", "size=128m,mode=700", "tmpfs"];
        assert!(succeeds(Command::new("mount").args(options).arg(cluster.data_dir(node))));
    }
    cluster.nodes().for_each(|node| cluster.start_node(node));
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let put = async |number: u32| client.put(format!("{number:03}"), vec![7; 256 << 10]).await;
    let mut count = 0;
    while put(count).await.is_ok() {
        count += 1;
    }
    assert!(count > 35 * 4, "only {count} values fit");
    cluster.settled(&client).await;

    let node = NodeId(1);
    let set_aside = cluster.data_dir(node).join("set-aside");
    cluster.kill_node(node);
    fs::create_dir_all(set_aside.join("diverged-1")).expect("created");
    fs::write(cluster.data_dir(node).join("cluster-map"), "damaged").expect("written");
    cluster.start_node(node);
    cluster.wait_for("the heal", async || cluster.log().contains("this node has healed").then_some(())).await;
    for number in 0..8 {
        assert!(client.delete(format!("{number:03}")).await.expect("it is deleted"));
        put(number).await.expect("it fits as before");
    }
    let kept: Vec<_> =
        fs::read_dir(set_aside).expect("it exists").flatten().map(|it| it.file_name()).collect();
    assert_eq!(kept, ["diverged-1"]);
    for node in cluster.nodes() {
        cluster.kill_node(node);
        assert!(succeeds(Command::new("umount").arg(cluster.data_dir(node))));
    }
}
