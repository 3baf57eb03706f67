//! Machines go back to snapshots that were taken at different times. Two of them boot and accept a few writes, and then
//! the third boots. Its log may be longer than theirs, and have higher terms. In some runs the clocks go back, too.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{SECOND, pause, shuffled};
use crate::client::Client;
use crate::logic::ids::NodeId;
use crate::logic::integrity::Alarm;
use crate::messages::client::Consistency;
use crate::sim::cluster::Cluster;
use crate::sim::run::{Broken, PROGRESS, RECOVERY};
use crate::sim::trace::Who;

const FRESH: &str = "a linearizable read sees the writes after a rollback";
const NOTICED: &str = "a replica that has diverged stops, heals or raises an alarm";

const RESTORE_TIME: Duration = Duration::from_secs(10);

const KEY: &str = "owner";
const NEW: &str = "new";

/// Returns the number of reads that were served.
pub(super) async fn run(cluster: &Cluster, random: &mut Rng) -> Result<u64, Broken> {
    let has_good_clocks = random.bool();
    let old_key = if random.bool() { KEY } else { "other" };
    let writer = writer_of(cluster).await;
    write(&writer, KEY, "old", 1).await?;
    sleep(2 * SECOND).await;
    let mut volumes = Vec::new();
    for node in shuffled(random) {
        for _ in 0..[0, 0, 1, 2][random.usize(..4)] {
            // The terms of these elections must not be used a second time after the rollback.
            cluster.crash_all();
            cluster.nodes().into_iter().for_each(|node| cluster.start_node(node));
            write(&writer, old_key, "old", random.u32(1..20)).await?;
        }
        write(&writer, old_key, "old", random.u32(..20)).await?;
        pause(random, 1000).await;
        volumes.push((node, cluster.machine(node).copy_volume()));
    }
    drop(writer);
    cluster.crash_all();
    sleep(RESTORE_TIME).await;
    for (node, volume) in &volumes {
        if !has_good_clocks {
            cluster.machine(*node).set_wall_clock(Duration::ZERO);
        }
        cluster.watch().fault(Who::Node(*node), "its volume is rolled back".to_owned());
        cluster.machine(*node).restore_volume(volume);
    }

    // Usually the newest machine boots last.
    let (late, _) = volumes.remove([0, 1, 2, 2, 2][random.usize(..5)]);
    volumes.iter().for_each(|(node, _)| cluster.start_node(*node));
    write(&writer_of(cluster).await, KEY, NEW, [1, 1, 3, 60][random.usize(..4)]).await?;
    pause(random, 2000).await;
    let stays_down = random.u8(..4) == 0;
    if stays_down {
        let (node, _) = volumes[random.usize(..2)];
        cluster.watch().fault(Who::Node(node), "is killed for good".to_owned());
        cluster.crash(node);
    }
    cluster.start_node(late);
    let served = try_join_all(cluster.nodes().into_iter().map(|node| read_at(cluster, node))).await?;
    if !stays_down {
        check_noticed(cluster, late).await?;
    }
    Ok(served.into_iter().sum())
}

async fn writer_of(cluster: &Cluster) -> Client {
    cluster.client_with_deadline("writer", RECOVERY).await
}

async fn write(client: &Client, key: &'static str, value: &'static str, times: u32) -> Result<(), Broken> {
    for _ in 0..times {
        client.put(key, value).await.map_err(|error| (PROGRESS, format!("a put fails: {error}")))?;
    }
    Ok(())
}

/// Reads for a while with a client that reaches only this node. Returns the number of reads that were served.
async fn read_at(cluster: &Cluster, node: NodeId) -> Result<u64, Broken> {
    let host = format!("reader-{node}");
    cluster.confine(&host, node);
    let client = cluster.client_with_deadline(&host, SECOND / 5).await.with_consistency(Consistency::Replica);
    let end = Instant::now() + 6 * SECOND;
    let mut served = 0;
    while Instant::now() < end {
        match client.get(KEY).await {
            Ok(Some(record)) if record.value == NEW => served += 1,
            Ok(found) => return Err((FRESH, format!("{node} returns {found:?}"))),
            Err(_) => {}
        }
        sleep(SECOND / 20).await;
    }
    Ok(served)
}

async fn check_noticed(cluster: &Cluster, late: NodeId) -> Result<(), Broken> {
    let client = cluster.client_with_deadline("inspector", SECOND).await.reading_from(late);
    let is_current = matches!(client.get(KEY).await, Ok(Some(record)) if record.value == NEW);
    let has_noticed = |node| {
        cluster.router(node).is_none_or(|router| router.integrity().alarms.contains_key(&Alarm::Corrupt))
    };
    if is_current || cluster.nodes().into_iter().any(has_noticed) {
        return Ok(());
    }
    Err((NOTICED, format!("{late} lacks the last write, and all nodes run without an alarm")))
}
