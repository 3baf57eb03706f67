//! Hands over leadership if this node is slow, or if an operator avoids it. `logic::fitness` has the rules.

use std::time::Duration;

use super::{LOG, RaftPeer};
use crate::logic::ids::NodeId;
use crate::logic::raft::Role;

/// The pause between the attempts of an avoided leader, each of which briefly blocks writes.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl RaftPeer {
    /// Sets whether this replica compares the voters, and hands over if it is slow.
    pub(crate) fn handing_over_when_slow(mut self, hands_over: bool) -> Self {
        self.hands_over_when_slow = hands_over;
        self
    }

    /// Runs once a second.
    pub(super) fn check_fitness(&mut self) {
        let router = self.replica.router.clone();
        let shard = self.replica.shard;
        let voters = &self.core.membership().voters;
        if self.hands_over_when_slow
            && let Some(slowness) = router.probes.with(|trips, now| self.fitness.check(trips, voters, now))
        {
            router.probes.note_slowness(slowness);
        }
        if self.core.role() != Role::Leader {
            return;
        }
        let avoided = &router.catalog().avoided;
        let able: Vec<NodeId> =
            voters.difference(avoided).copied().filter(|node| self.can_lead(*node)).collect();
        if avoided.contains(&router.me().node) {
            return self.leave_avoided_node(able);
        }
        if let Some(why) = router.probes.with(|trips, now| self.fitness.hand_over(trips, shard, &able, now)) {
            tracing::warn!(target: LOG, %shard, to = %why.faster_node, %why,
                "handing over leadership, because this node is slow");
            router.update_integrity(|integrity| integrity.slow_hand_overs += 1);
            self.transfer_to(why.faster_node);
        }
    }

    fn leave_avoided_node(&mut self, mut able: Vec<NodeId>) {
        if able.is_empty() || self.last_tick < self.leave_at {
            return;
        }
        // This spreads the shards of the node over the others.
        let turn = self.replica.shard.0 as usize % able.len();
        able.rotate_left(turn);
        able.sort_by_key(|node| self.fitness.is_on_probation(*node));
        self.leave_at = self.last_tick + RETRY_INTERVAL;
        self.transfer_to(able[0]);
    }

    /// Whether the balancer may give this shard to a node.
    pub(super) fn is_fit(&self, node: NodeId) -> bool {
        !self.fitness.is_on_probation(node) && !self.replica.router.catalog().avoided.contains(&node)
    }
}
