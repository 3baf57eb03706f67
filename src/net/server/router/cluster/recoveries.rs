//! What a node does when it meets a node on the other side of a recovery.
//!
//! The recovered node may be what is left of the cluster, or a copy in a restore drill. Its identity is the same in
//! both cases. So its word stops no node: the two refuse each other, and raise an alarm. A node stops only if it finds
//! the recovered node at that node's own address, and is itself starting or without a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::logic::cluster::ClusterMap;
use crate::logic::ids::NodeId;
use crate::logic::integrity::Alarm;
use crate::net::server::router::Router;

/// The alarm ends this long after the last contact. A recovered node dials the others three times as often.
const ALARM_DURATION: Duration = Duration::from_secs(90);

#[derive(Default)]
pub(super) struct Recoveries {
    /// The nodes that this process has tried at their addresses in the map.
    dialled: BTreeSet<NodeId>,
    alarm_ends: Option<Instant>,
}

impl Router {
    /// Notes the end of an attempt to connect to a peer, whatever its outcome.
    pub(in crate::net) fn note_dialled(&self, peer: NodeId, address: &str) {
        if self.map().is_some_and(|map| is_listed_at(&map, peer, address)) {
            self.cluster.recoveries.lock().dialled.insert(peer);
        }
    }

    /// Whether this node must stop, now that it has dialled `address` and found that `peer` was recovered without it.
    pub(in crate::net) fn must_yield_to(&self, peer: NodeId, address: &str) -> bool {
        let Some(map) = self.map() else { return false };
        // Nodes that return together may reach each other before they reach the recovered node.
        let is_starting = !self.cluster.recoveries.lock().dialled.contains(&peer);
        is_listed_at(&map, peer, address) && (is_starting || !self.reaches_majority(&map))
    }

    /// Whether this node and those that it is connected to can keep any shard working.
    fn reaches_majority(&self, map: &ClusterMap) -> bool {
        let mut reached = self.connected();
        reached.push(self.me.node);
        map.all_shards().any(|shard| {
            map.replicas(shard).filter(|node| reached.contains(node)).count()
                > map.replicas(shard).count() / 2
        })
    }

    /// Raises the alarm, or prolongs it. `left_out` is the node that lacks the recovery: `peer`, or this node.
    pub(in crate::net) fn raise_recovery_alarm(&self, peer: NodeId, remote: &str, left_out: NodeId) {
        if left_out == peer && self.map().is_some_and(|map| is_listed_at(&map, peer, remote)) {
            // This alarm must last, because that node may stop by itself.
            let text = format!(
                "{peer} runs on data from before the recovery of this cluster. Stop {peer}, move its data directory \
                 aside, and start it again; it then heals. Afterwards run `quorate alarm clear`"
            );
            self.context.trust.raise_alarm(Alarm::Corrupt, text);
        }
        let finding = if left_out == peer {
            format!("this cluster was recovered, but {peer} of the original cluster runs at {remote}")
        } else {
            format!("a recovered copy of this cluster runs as {peer} at {remote}")
        };
        let text = format!(
            "{finding}. Both may accept writes. If this is a drill, stop the recovered copy. Otherwise stop the \
             cluster that clients should not use, and keep its data. The alarm then ends within {ALARM_DURATION:?}"
        );
        let mut recoveries = self.cluster.recoveries.lock();
        if recoveries.alarm_ends.replace(Instant::now() + ALARM_DURATION).is_none() {
            tracing::error!(alarm = Alarm::RecoveredCopy.name(), "{text}");
            self.wake();
        }
        self.update_integrity(|integrity| integrity.alarms.insert(Alarm::RecoveredCopy, text));
    }

    /// Ends the alarm whenever it is due. Never returns.
    pub(in crate::net) async fn expire_recovery_alarms(&self) {
        loop {
            let end = self.wait_until(|| self.cluster.recoveries.lock().alarm_ends).await;
            sleep_until(end).await;
            let mut recoveries = self.cluster.recoveries.lock();
            if recoveries.alarm_ends == Some(end) {
                recoveries.alarm_ends = None;
                self.update_integrity(|integrity| integrity.alarms.remove(&Alarm::RecoveredCopy));
                tracing::info!(alarm = Alarm::RecoveredCopy.name(), "alarm ended");
            }
        }
    }
}

fn is_listed_at(map: &ClusterMap, node: NodeId, address: &str) -> bool {
    map.nodes.get(&node).is_some_and(|member| !member.removed && member.address == address)
}
