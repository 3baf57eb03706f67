//! Follows the placement of the shard, balances its leadership, and detects that this replica was removed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{INTERNAL_REQUEST, RaftPeer};
use crate::logic::ids::NodeId;
use crate::logic::raft::Input;
use crate::logic::raft::membership::Placement;
use crate::logic::raft::message::{Births, Envelope, Message};
use crate::messages::shard::ReplicaRemoved;

/// A replica that has not heard from a leader for this time asks whether it was removed.
const LEADERLESS: Duration = Duration::from_secs(2);

/// A new leader transfers leadership to the preferred node after this time at the earliest.
const FIRST_REBALANCE: Duration = Duration::from_secs(10);
/// The interval between further attempts.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(60);

impl RaftPeer {
    /// Follows a new map at once: operators wait for changes of the members.
    pub(super) fn check_map(&mut self) {
        if self.replica.router.map().is_some_and(|map| map.number > self.checked_map) {
            self.check_membership();
        }
    }

    /// Runs about once a second.
    pub(super) fn check_membership(&mut self) {
        let Some(map) = self.replica.router.map() else { return self.report_removal() };
        self.checked_map = map.number;
        if self.removed.is_some() {
            return self.report_removal();
        }
        let catalog = self.replica.router.catalog();
        let placement = Placement { learners: catalog.learners(), ..map.placement(self.replica.shard) };
        if self.core.leaderless_for() >= LEADERLESS {
            self.ask_whether_removed(placement.nodes.clone());
        }
        self.hand_over_before_leaving(&placement);
        // Without the catalog, a leader would keep the replicas that nodes have lost.
        if !catalog.is_awaited {
            for node in catalog.heals.keys() {
                self.core.note_loss(*node, catalog.healed_since(*node));
            }
            self.core.step(Input::Place(placement));
        }
        if let Some(preferred) = map.preferred_leader(self.replica.shard) {
            self.rebalance_to(preferred);
        }
        let accepts_no_writes = self.replica.log_space.free() == 0 && self.allowance().is_disk_full;
        if accepts_no_writes && let Some(successor) = self.successor_with_space() {
            self.transfer_to(successor);
        }
    }

    /// Transfers leadership to a voter that stays, if this node leaves the shard. Otherwise it would lead until the new
    /// replicas have caught up. If no voter can take over now, the core hands over at the end of the change.
    fn hand_over_before_leaving(&mut self, placement: &Placement) {
        // Only once, because every attempt briefly blocks writes.
        let is_new =
            placement.number > self.handed_over && placement.number >= self.core.membership().placement;
        if !is_new || placement.nodes.contains(&self.replica.router.me().node) {
            return;
        }
        let connected = self.replica.router.connected();
        let mut staying = placement.nodes.iter().copied().filter(|node| connected.contains(node));
        if let Some(successor) = staying.find(|node| self.can_lead(*node)) {
            self.handed_over = placement.number;
            self.transfer_to(successor);
        }
    }

    /// Transfers leadership to the preferred node. Without this, the nodes that have run longest would end up leading
    /// most shards.
    fn rebalance_to(&mut self, preferred: NodeId) {
        let now = self.replica.clock.now();
        if now >= self.rebalance_at && self.can_lead(preferred) && self.is_fit(preferred) {
            // Do not retry soon if the transfer fails, because every attempt briefly blocks writes.
            self.rebalance_at = now + REBALANCE_INTERVAL;
            self.transfer_to(preferred);
        }
    }

    pub(super) fn transfer_to(&mut self, node: NodeId) {
        // Send a tick first, so that the deadline of the transfer counts from now.
        self.tick();
        self.core.step(Input::TransferLeader { id: INTERNAL_REQUEST, to: Some(node) });
    }

    /// Delays the next transfer to the preferred node. The delay depends on the shard, so that a node does not
    /// transfer all its shards at once.
    pub(super) fn delay_rebalancing(&mut self) {
        let turn = Duration::from_millis(100) * (self.replica.shard.0 % 32);
        self.rebalance_at = self.replica.clock.now() + FIRST_REBALANCE + turn;
    }

    /// Asks all nodes that may know: the members known here may all have left, and the current members may not be
    /// known here.
    fn ask_whether_removed(&self, mut nodes: BTreeSet<NodeId>) {
        nodes.extend(self.core.membership().members());
        nodes.remove(&self.replica.router.me().node);
        let shard = self.replica.shard;
        let from = self.replica.router.me().node;
        let term = self.core.term().max(1);
        let births = Births { from: self.core.birth(), to: Default::default() };
        let ask = |to| Envelope { shard, from, to, term, births, body: Message::AskMembership };
        self.replica.router.send_raft(nodes.into_iter().map(ask));
    }

    pub(super) fn report_removal(&self) {
        if let Some(birth) = self.removed {
            // Sent repeatedly, because the host may be restarting.
            let _ = self.spec.removed.tell(ReplicaRemoved { shard: self.replica.shard, birth });
        }
    }
}
