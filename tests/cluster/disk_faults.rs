//! Tests of disks that hang, are slow, fail or are full. No acknowledged write may be lost or take effect twice, and
//! writes continue while a majority of the nodes has a working disk.

pub(crate) mod damage;

use std::time::{Duration, Instant};

use common::wait::{wait_until, with_details};
use common::writers::Writers;
use common::{Cluster, tail};

use quorate::Client;
use quorate::internal::logic::health::Disk;
use quorate::internal::messages::admin::Chaos;
use quorate::logic::ids::NodeId;

/// With small segments the log soon needs a new file, which is when it notices a full disk.
const CONFIG: &str = r#"
[chaos]
enabled = true
[launcher]
max_restarts = 1000
[storage]
segment_bytes = 1048576
snapshot_after_log_bytes = 1048576
"#;

struct DiskTest {
    cluster: Cluster,
    admin: Client,
    writers: Writers,
    leader: NodeId,
    started: Instant,
}

impl DiskTest {
    async fn start(extra: &str) -> DiskTest {
        let cluster = Cluster::start(3, &format!("{CONFIG}{extra}"));
        let admin = cluster.client().await.with_deadline(Duration::from_secs(20));
        let writers = Writers::start(&cluster, 8, Duration::ZERO).await;
        let leader = cluster.leader(&admin).await;
        DiskTest { cluster, admin, writers, leader, started: Instant::now() }
    }

    async fn inject(&self, node: NodeId, fault: Chaos) {
        self.admin.chaos(node, fault).await.expect("the fault is injected");
    }

    fn follower(&self) -> NodeId {
        self.cluster.nodes().find(|node| *node != self.leader).expect("there are followers")
    }

    /// Checks that every acknowledged write took effect exactly once and that the replicas are equal.
    async fn finish(self, what: &str) {
        let now = Instant::now();
        self.writers.wait_for_writes_since(now).await;
        let gap = self.writers.longest_gap(self.started, now);
        let slowest = self.writers.slowest(self.started, now);
        let count = self.writers.finish(&self.cluster).await.len();
        self.cluster.settled(&self.admin).await;
        println!("{what}: {count} writes, longest gap {gap:?}, slowest write {slowest:?}");
    }
}

#[tokio::test]
async fn writes_continue_while_the_leaders_disk_hangs() {
    // The writers time out long before the hang ends or the supervisor restarts anything.
    let test =
        DiskTest::start(&["[supervision]\nhang_timeout_ms = 600000", common::QUICK_FAILOVER].concat()).await;
    let pid = test.cluster.pid(test.leader);
    // A hang affects only the next write, which may belong to a snapshot, so repeat it until the log is affected. The
    // node reports the stall about ten seconds later.
    let stalled = async || {
        test.inject(test.leader, Chaos::DiskHang { ms: 600_000 }).await;
        let status = test.admin.status(test.leader).await.ok()?;
        (status.shards[0].disk == Some(Disk::Stalled)).then_some(())
    };
    test.cluster.wait_for("the node to report its stalled disk", stalled).await;
    test.writers.wait_for_writes_since(Instant::now()).await;
    assert_eq!(test.cluster.pid(test.leader), pid, "a restart ended the hang");
    // A hang cannot be lifted, and the replicas can only become equal without it.
    let since = Instant::now();
    assert!(test.cluster.signal(test.leader, libc::SIGKILL));
    test.cluster.wait_until_restarted(&test.admin, test.leader, since).await;
    test.finish("the leader's disk hangs until the node is killed").await;
}

#[tokio::test]
async fn a_leader_catches_up_after_its_disk_hangs() {
    let test = DiskTest::start(common::QUICK_FAILOVER).await;
    test.inject(test.leader, Chaos::DiskHang { ms: 3000 }).await;
    // The hang is too short for a hand-over, but a busy machine can cause an election. So any node may lead afterwards.
    tokio::time::sleep(Duration::from_millis(3500)).await;
    test.finish("the leader's disk hangs for 3 s").await;
}

#[tokio::test]
async fn snapshots_do_not_pile_up_while_the_log_hangs() {
    // After an election, the node would also receive snapshots.
    let patient = "[supervision]\nhang_timeout_ms = 600000\n[raft]\nelection_timeout_ms = 5000\n";
    let cluster = Cluster::start(3, &format!("{CONFIG}{patient}"));
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let leader = cluster.leader(&client).await;
    client.put("key", "").await.expect("written");
    client.chaos(leader, Chaos::DiskHang { ms: 600_000 }).await.expect("the fault is injected");
    let mut names = Vec::new();
    // With so much history, a snapshot is due after 8 MiB.
    for _ in 0..100 {
        client.put("key", vec![b'v'; 400_000]).await.expect("the other disks work");
        let files = std::fs::read_dir(cluster.data_dir(leader).join("snapshots")).expect("it exists");
        let found = files.flatten().map(|file| file.file_name()).filter(|name| name != "LOCK").collect();
        // The node hands over after two election timeouts of the hang, and a busy machine is not done by then.
        if client.status(leader).await.expect("the node answers").shards[0].role == "follower" {
            break;
        }
        names = found;
    }
    assert!(names.len() <= 2, "{names:?}");
}

#[tokio::test]
async fn received_snapshots_do_not_pile_up_while_the_log_hangs() {
    let patient = "[supervision]\nhang_timeout_ms = 600000\n[raft]\nelection_timeout_ms = 5000\n";
    let short_log = CONFIG.replace("log_bytes = 1048576", "log_bytes = 65536");
    let cluster = Cluster::start(3, &format!("{short_log}{patient}"));
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let leader = cluster.leader(&client).await;
    let follower = cluster.nodes().find(|node| *node != leader).expect("there are followers");
    client.put("key", "").await.expect("written");
    cluster.settled(&client).await;
    client.chaos(follower, Chaos::DiskHang { ms: 600_000 }).await.expect("the fault is injected");
    let other = cluster.nodes().find(|node| ![leader, follower].contains(node)).expect("there are three");
    // Each new leader sends its own snapshot.
    for next in [other, leader].repeat(3) {
        client.transfer_leader(next).await.expect("the transfer starts");
        for _ in 0..20 {
            client.put("key", vec![b'v'; 100_000]).await.expect("the other disks work");
        }
    }
    let files = std::fs::read_dir(cluster.data_dir(follower).join("snapshots")).expect("it exists");
    let names: Vec<_> = files.flatten().map(|file| file.file_name()).filter(|name| name != "LOCK").collect();
    assert!(names.len() <= 2, "{names:?}");
}

#[tokio::test]
async fn slow_disks_lose_no_write() {
    let test = DiskTest::start(common::QUICK_FAILOVER).await;
    for node in [test.follower(), test.leader] {
        let since = Instant::now();
        test.inject(node, Chaos::DiskDelay { ms: 100 }).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        test.inject(node, Chaos::DiskDelay { ms: 0 }).await;
        let slowest = test.writers.slowest(since, Instant::now());
        let role = if node == test.leader { "leader" } else { "follower" };
        println!("100 ms more for each write of the {role}'s disk: slowest write {slowest:?}");
    }
    test.finish("slow disks").await;
}

#[tokio::test]
async fn a_node_restarts_after_its_disk_fails() {
    let test = DiskTest::start("").await;
    for node in [test.leader, test.follower()] {
        let since = Instant::now();
        // Ignore errors: the process may exit before it answers.
        let _ = test.admin.with_deadline(Duration::from_secs(2)).chaos(node, Chaos::DiskFail).await;
        test.cluster.wait_until_restarted(&test.admin, node, since).await;
        test.writers.wait_for_writes_since(Instant::now()).await;
    }
    let log = test.cluster.log();
    for words in ["cannot write the log", "injected sync error", "exited with code 70"] {
        assert!(log.contains(words), "the log does not say {words:?}\n{}", tail(&log, 60));
    }
    test.finish("failing disks").await;
}

/// Waits until `words` occurs at least `count` times in the log of the cluster.
async fn wait_for_log(test: &DiskTest, words: &str, count: usize) {
    let what = with_details(format!("{words:?} in the log"), || tail(&test.cluster.log(), 30));
    wait_until(what, async || test.cluster.log().matches(words).count() >= count).await;
}

#[tokio::test]
async fn a_node_survives_a_full_disk_without_a_restart() {
    // A full disk must not count as a failure, so no restart is allowed.
    let test = DiskTest::start("[supervision]\nmax_restarts = 0\n").await;
    for node in [test.leader, test.follower()] {
        let pid = test.cluster.pid(node);
        let since = Instant::now();
        let seen = test.cluster.log().matches("the disk is full").count();
        test.inject(node, Chaos::DiskFull { after_bytes: Some(0) }).await;
        wait_for_log(&test, "the disk is full", seen + 1).await;
        // The other two nodes have free space.
        test.writers.wait_for_writes_since(Instant::now()).await;
        test.inject(node, Chaos::DiskFull { after_bytes: None }).await;
        test.cluster.wait_until_caught_up(&test.admin, node).await;
        // After a failed snapshot, the node counts as full until its next attempt.
        wait_until("the node to notice the space", async || {
            let status = test.admin.status(node).await.expect("the node answers");
            status.shards[0].limit.is_some_and(|limit| limit.bytes > 0)
        })
        .await;
        let gap = test.writers.longest_gap(since, Instant::now());
        println!("the disk of {node} is full: longest gap {gap:?}");
        assert_eq!(test.cluster.pid(node), pid, "the process ended\n{}", tail(&test.cluster.log(), 30));
    }
    test.finish("full disks").await;
}

#[tokio::test]
async fn writes_resume_after_all_disks_were_full() {
    let test = DiskTest::start("").await;
    for node in test.cluster.nodes() {
        test.inject(node, Chaos::DiskFull { after_bytes: Some(100_000) }).await;
    }
    // The store refuses writes before the logs run out of space, and the clients retry.
    wait_for_log(&test, "the store is full", 1).await;
    for node in test.cluster.nodes() {
        // The admin actor keeps answering on a full disk.
        test.inject(node, Chaos::DiskFull { after_bytes: None }).await;
    }
    test.writers.wait_for_writes_since(Instant::now()).await;
    test.finish("all disks full").await;
}
