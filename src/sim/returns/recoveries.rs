//! Two of three nodes are lost, and the cluster is recovered. Emptied nodes with their old settings, and new nodes,
//! fill the places. Before that, a recovered copy may run beside a node that waits to be healed.

use std::collections::BTreeSet;

use fastrand::Rng;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, pause, shuffled};
use crate::actors::shard::observer::ObserverHandle;
use crate::client::Client;
use crate::logic::cluster::CatalogChange;
use crate::logic::ids::NodeId;
use crate::maintenance::check::NodeData;
use crate::maintenance::recover::Recovery;
use crate::node::assembly::Node;
use crate::node::monitoring::cluster_status::{addresses, ask_all};
use crate::node::monitoring::survey::Survey;
use crate::sim::cluster::Cluster;
use crate::sim::machine::Machine;
use crate::sim::run::{Broken, PROGRESS, RECOVERY};
use crate::sim::trace::Who;

const ONE_CLUSTER: &str = "a drill neither attracts nor stops a node of production";
const ADVISED: &str = "the status names the next step until all copies are back";
const KEPT: &str = "the copies of a recovered cluster have its writes";

const COUNTERS: u64 = 8;

/// Returns the number of acknowledged writes.
pub(super) async fn run(cluster: &Cluster, random: &mut Rng) -> Result<u64, Broken> {
    count_up(cluster, 1).await?;
    sleep(2 * SECOND).await;
    if random.bool() {
        drill(cluster, random).await?;
    }
    let [survivor, lost @ ..] = shuffled(random);
    lost.into_iter().for_each(|node| empty(cluster, node));
    if random.bool() {
        lost.into_iter().for_each(|node| cluster.start_node(node));
        wait_for_advice(cluster, survivor, &format!("recover --data DIR` on {survivor}")).await?;
    }
    cluster.crash_all();
    for _ in 0..random.u8(1..3) {
        recover(cluster, cluster.machine(survivor), survivor)?;
    }
    cluster.start_node(survivor);
    wait_for_advice(cluster, survivor, "copies missing since a recovery: 2").await?;
    count_up(cluster, 2).await?;

    let operator = cluster.client_with_deadline("operator", RECOVERY).await;
    let added = timeout(RECOVERY, cluster.join_by_configuration([0, 0, 1, 2][random.usize(..4)])).await;
    let mut added = added.ok().flatten().ok_or((PROGRESS, "an added node does not join".to_owned()))?;
    for old in lost {
        let node = match added.pop() {
            Some(node) => Some(node),
            None if random.u8(..3) == 0 => cluster.join(&operator, None).await,
            None => Some(old),
        };
        let node = node.ok_or((PROGRESS, "a node cannot join".to_owned()))?;
        cluster.start_node(node);
        for _ in 0..random.u8(..4) {
            pause(random, 1500).await;
            let victim = if random.bool() { node } else { survivor };
            cluster.watch().fault(Who::Node(victim), "is restarted".to_owned());
            cluster.kill(victim, random.bool());
            cluster.start_node(victim);
        }
    }
    count_up(cluster, 3).await?;
    wait_for_status(cluster, survivor, is_redundant).await?;
    cluster.watch().fault(Who::Node(survivor), "is killed for good".to_owned());
    cluster.crash(survivor);
    count_up(cluster, 4).await?;
    Ok(4 * COUNTERS)
}

/// Production has no majority meanwhile, so only the copy could heal the emptied node.
async fn drill(cluster: &Cluster, random: &mut Rng) -> Result<(), Broken> {
    let [original, emptied, absent] = shuffled(random);
    let machine = Machine::new(random.u64(..), cluster.network().host("drill"), ObserverHandle::default());
    machine.restore_volume(&cluster.machine(original).copy_volume());
    recover(cluster, &machine, original)?;
    let mut config = cluster.config().clone();
    config.cluster.nodes[original.0 as usize - 1].address = "drill:1".to_owned();
    cluster.crash(absent);
    empty(cluster, emptied);
    cluster.start_node(emptied);
    let copy = Node::start_in(&machine, &config, original).await;
    let copy = copy.map_err(|failure| (PROGRESS, format!("the copy does not start: {failure}")))?;
    sleep(5 * SECOND).await;
    copy.stop_now().await;
    if cluster.machine(emptied).files.map().is_some() || !cluster.is_up(emptied) {
        return Err((ONE_CLUSTER, format!("{emptied} no longer waits")));
    }
    wait_for_advice(cluster, original, &format!("start {absent}")).await?;
    cluster.start_node(absent);
    let operator = cluster.client_with_deadline("operator", RECOVERY).await;
    let cleared = operator.change_catalog(1, CatalogChange::ClearAlarms).await;
    cleared.map_err(|error| (PROGRESS, format!("the alarm stays: {error}")))?;
    wait_for_status(cluster, original, is_redundant).await
}

fn empty(cluster: &Cluster, node: NodeId) {
    cluster.watch().fault(Who::Node(node), "loses its disk".to_owned());
    cluster.crash(node);
    cluster.machine(node).wipe();
}

pub(in crate::sim) fn recover(cluster: &Cluster, machine: &Machine, node: NodeId) -> Result<(), Broken> {
    cluster.watch().fault(Who::Node(node), "its data is recovered".to_owned());
    let now_us = cluster.watch().now().as_micros() as u64;
    let data = NodeData::read(node, machine.files.clone(), machine.log.clone(), machine.snapshots.clone());
    let done = data.and_then(|data| Recovery::of(data)?.execute_at(now_us, &BTreeSet::new()));
    done.map(drop).map_err(|failure| (PROGRESS, format!("the recovery has failed: {failure}")))
}

async fn count_up(cluster: &Cluster, expected: i64) -> Result<(), Broken> {
    let client = cluster.client_with_deadline("writer", RECOVERY).await;
    for key in 0..COUNTERS {
        let found = client.incr(key.to_string(), 1).await;
        if found != Ok(expected) {
            return Err((KEPT, format!("counter {key} gives {found:?} instead of {expected}")));
        }
    }
    Ok(())
}

fn is_redundant(survey: &Survey) -> bool {
    survey.problems().is_empty() && survey.health.tolerated_failures() == Some(1)
}

async fn wait_for_advice(cluster: &Cluster, node: NodeId, words: &str) -> Result<(), Broken> {
    wait_for_status(cluster, node, |survey| survey.problems().iter().any(|text| text.contains(words))).await
}

/// Does what `quorate status` does with the map of this node, until the result is as expected.
async fn wait_for_status(
    cluster: &Cluster,
    node: NodeId,
    is_expected: impl Fn(&Survey) -> bool,
) -> Result<(), Broken> {
    let end = Instant::now() + RECOVERY;
    loop {
        sleep(SECOND).await;
        let client = cluster.client_with_deadline("operator", SECOND).await.failing_fast();
        let map = cluster.machine(node).files.map().expect("the node has its data");
        let status = |client: Client, node| async move { client.status(node).await };
        let asked = ask_all(&client, &addresses(&map), status).await;
        let survey = Survey::of(asked, Some(&map)).complete(&client).await;
        if is_expected(&survey) {
            return Ok(());
        }
        if Instant::now() > end {
            return Err((ADVISED, format!("it says {:?}", survey.problems())));
        }
    }
}
