//! Follows the placement of the shard, and detects that this replica was removed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::RaftPeer;
use crate::logic::ids::NodeId;
use crate::logic::raft::Input;
use crate::logic::raft::membership::Placement;
use crate::logic::raft::message::{Births, Envelope, Message};
use crate::messages::shard::ReplicaRemoved;

/// A replica that has not heard from a leader for this time asks whether it was removed.
const LEADERLESS: Duration = Duration::from_secs(2);

impl RaftPeer {
    /// Acts on a new cluster map at once, because operators wait for membership changes.
    pub(super) fn check_map(&mut self) {
        if self.replica.router.map().is_some_and(|map| map.number > self.checked_map) {
            self.hand_over_if_due();
            self.check_membership();
        }
    }

    /// Passes the shard's placement to the core, and detects whether this replica was removed. Runs about once a
    /// second.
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
        // Wait for the catalog, which records healed nodes. Without it, a leader would keep replicas whose data is
        // lost.
        if !catalog.is_awaited {
            for node in catalog.heals.keys() {
                self.core.note_loss(*node, catalog.healed_since(*node));
            }
            self.core.step(Input::Place(placement));
        }
    }

    /// Asks both `nodes` and the known members whether this replica was removed. The members known here may all have
    /// left, and the current members may not be known here.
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
