//! Network faults of a simulated cluster.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::Cluster;
use crate::logic::ids::{NodeId, ShardId};
use crate::messages::client::{RequestBody, Response};

impl Cluster {
    /// Separates the nodes of two sides in both directions, or reconnects them.
    pub fn partition(&self, one: &[NodeId], other: &[NodeId], cut: bool) {
        for a in one {
            for b in other.iter().filter(|b| *b != a) {
                self.cut(*a, *b, cut);
                self.cut(*b, *a, cut);
            }
        }
    }

    /// Separates a node from all others, or reconnects it. Clients can still reach it.
    pub fn isolate(&self, node: NodeId, cut: bool) {
        self.partition(&[node], &self.nodes(), cut);
    }

    /// Blocks or unblocks all traffic from one node to another.
    pub fn cut(&self, from: NodeId, to: NodeId, cut: bool) {
        let from = from.to_string();
        let to = to.to_string();
        if cut { self.shared.network.cut(&from, &to) } else { self.shared.network.heal(&from, &to) }
    }

    /// Resets the connections between two nodes and refuses new ones, or accepts them again. To each of them, the
    /// process of the other seems to have ended.
    pub fn reject(&self, one: NodeId, other: NodeId, rejects: bool) {
        let one = one.to_string();
        let other = other.to_string();
        let network = &self.shared.network;
        network.reject(&one, &other, rejects);
        network.reject(&other, &one, rejects);
        if rejects {
            network.break_connections(&one, &other);
        }
    }

    /// Lets the host of a client connect only to this node.
    pub(in crate::sim) fn confine(&self, host: &str, node: NodeId) {
        for other in self.nodes() {
            self.shared.network.reject(host, &other.to_string(), other != node);
        }
    }

    /// Delays all traffic from one node to another.
    pub fn delay(&self, from: NodeId, to: NodeId, delay: RangeInclusive<Duration>) {
        self.shared.network.set_delay(&from.to_string(), &to.to_string(), delay);
    }

    /// Sends a request from a node to itself, or over its link to another. Returns the response if it comes soon.
    pub(in crate::sim) async fn ask(
        &self,
        from: NodeId,
        to: NodeId,
        shard: ShardId,
        body: RequestBody,
    ) -> Option<Response> {
        let (reply, mut responses) = unbounded_channel();
        self.router(from)?.ask(to, None, shard, body, &reply)?;
        timeout(Duration::from_millis(200), responses.recv()).await.ok()?
    }

    /// Removes all partitions, delays and message faults between nodes.
    pub fn heal_network(&self) {
        let nodes = self.nodes();
        for from in &nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                self.cut(*from, *to, false);
                self.reject(*from, *to, false);
                self.delay(*from, *to, Duration::ZERO..=Duration::ZERO);
                if let Some(faults) = self.link_faults(*from, *to) {
                    faults.heal();
                }
            }
        }
    }
}
