//! Restarts nodes or cuts them off around a change, and knows which nodes cannot have missed the change.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{Shared, Signal};
use crate::logic::ids::NodeId;
use crate::sim::cluster::Cluster;
use crate::sim::faults::Fault;
use crate::sim::trace::{Kind, Who};

/// How long a node may take after an outage until it is connected again.
const RECONNECTION: Duration = Duration::from_millis(1500);

/// How long an outage waits for its change, which may need the nodes.
const LONGEST_WAIT: Duration = Duration::from_millis(2500);

pub(super) struct Outages {
    kinds: Vec<Fault>,
    /// Whether the nemesis injects faults, too. Any node may then miss any change.
    has_other_faults: bool,
    victims: RefCell<BTreeMap<NodeId, Victim>>,
}

#[derive(Default)]
struct Victim {
    /// The number of its outages in progress.
    outages: u32,
    last_end: Option<Instant>,
}

/// Returns the node that makes the changes: the leader of the system shard.
pub(super) fn controller(cluster: &Cluster) -> Option<NodeId> {
    cluster.leader_of(cluster.shards().next()?)
}

impl Outages {
    pub(super) fn new(kinds: Vec<Fault>, has_other_faults: bool) -> Outages {
        Outages { kinds, has_other_faults, victims: RefCell::default() }
    }

    /// Returns the nodes that were running and connected to the controller during a whole change. `first` was the
    /// controller when the change `began`.
    pub(super) fn connected(&self, cluster: &Cluster, first: Option<NodeId>, began: Instant) -> Vec<NodeId> {
        let mut nodes = cluster.nodes();
        if nodes.len() == 1 {
            return nodes;
        }
        let victims = self.victims.borrow();
        let is_spared = |node: &NodeId| {
            let has_recovered = |end| end + RECONNECTION <= began;
            victims.get(node).is_none_or(|it| it.outages == 0 && it.last_end.is_some_and(has_recovered))
        };
        let is_steady =
            !self.has_other_faults && first == controller(cluster) && first.as_ref().is_some_and(is_spared);
        nodes.retain(|node| is_steady && is_spared(node));
        nodes
    }

    fn begin(&self, nodes: &[NodeId]) {
        for node in nodes {
            self.victims.borrow_mut().entry(*node).or_default().outages += 1;
        }
    }

    fn end(&self, nodes: &[NodeId]) {
        for (_, victim) in self.victims.borrow_mut().iter_mut().filter(|(node, _)| nodes.contains(node)) {
            victim.outages -= 1;
            victim.last_end = Some(Instant::now());
        }
    }
}

/// Injects an outage that begins before a change or right after it, and ends while the clients call. Some changes get
/// none.
pub(super) async fn inject(shared: Rc<Shared>, victim: NodeId, changed: Signal) {
    let outages = &shared.outages;
    if outages.kinds.is_empty() || shared.chance(0.1) {
        return;
    }
    let has_partitions = outages.kinds.contains(&Fault::Partition);
    let kind =
        if has_partitions && shared.chance(0.5) { Fault::Partition } else { shared.choose(&outages.kinds) };
    let is_partition = kind == Fault::Partition;
    let mut nodes = shared.cluster.nodes();
    let share = if is_partition { shared.choose(&[0.0, 0.0, 0.4]) } else { shared.choose(&[0.0, 1.0]) };
    nodes.retain(|node| *node == victim || shared.chance(share));
    if shared.chance(if is_partition { 0.15 } else { 0.7 }) {
        changed.wait().await;
    }
    outages.begin(&nodes);
    if is_partition {
        cut_off(&shared, &nodes, &changed).await;
    } else {
        restart(&shared, &nodes, kind, &changed).await;
    }
    outages.end(&nodes);
}

async fn cut_off(shared: &Shared, nodes: &[NodeId], changed: &Signal) {
    let cluster = &shared.cluster;
    let mut others = cluster.nodes();
    others.retain(|node| !nodes.contains(node));
    cluster.watch().fault(Who::World, format!("{nodes:?} are cut off"));
    cluster.partition(nodes, &others, true);
    let _ = timeout(LONGEST_WAIT, changed.wait()).await;
    sleep(shared.time(&[300, 1500])).await;
    cluster.partition(nodes, &others, false);
    cluster.watch().note(Who::World, Kind::Heal, format!("{nodes:?} are connected"));
}

async fn restart(shared: &Shared, nodes: &[NodeId], kind: Fault, changed: &Signal) {
    let cluster = &shared.cluster;
    let note = |what| cluster.watch().fault(Who::World, format!("{nodes:?} {what}"));
    if kind == Fault::Power {
        note("lose power");
        nodes.iter().for_each(|node| cluster.lose_power(*node));
    } else if shared.chance(0.5) {
        note("are killed");
        nodes.iter().for_each(|node| cluster.crash(*node));
    } else {
        note("are shut down");
        join_all(nodes.iter().map(|node| cluster.stop(*node))).await;
    }
    if nodes.len() < cluster.nodes().len() {
        let _ = timeout(LONGEST_WAIT, changed.wait()).await;
    }
    // A node that starts before the others has only its own disk to go by.
    let start = async |node: &NodeId| {
        sleep(shared.time(&[0, 100, 800])).await;
        cluster.start_node(*node);
    };
    join_all(nodes.iter().map(start)).await;
}
