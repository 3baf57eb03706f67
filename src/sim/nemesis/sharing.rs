//! Lets a scenario damage and boot nodes beside the nemesis, so that neither undoes the work of the other.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::Nemesis;
use crate::logic::ids::NodeId;

impl Nemesis {
    /// Returns whether the caller may damage a node. If so, the nemesis no longer counts on its data.
    pub(in crate::sim) fn offer_victim(&self, node: NodeId) -> bool {
        let is_spare =
            !self.0.lost.borrow().contains(&node) && self.0.commands.get() == 0 && self.may_lose(node);
        is_spare && self.0.damaged.borrow_mut().insert(node)
    }

    /// Counts on a victim again, or switches it off for good.
    pub(in crate::sim) fn return_victim(&self, node: NodeId, has_healed: bool) {
        if has_healed && !self.0.lost.borrow().contains(&node) {
            self.0.damaged.borrow_mut().remove(&node);
        } else {
            self.0.lost.borrow_mut().insert(node);
            self.cluster().crash(node);
        }
    }

    pub(in crate::sim) fn damaged(&self) -> BTreeSet<NodeId> {
        self.0.damaged.borrow().clone()
    }

    pub(in crate::sim) async fn wait_for_commands(&self) {
        while self.0.commands.get() > 0 {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Makes the nemesis no longer start or stop nodes.
    pub(in crate::sim) fn dismiss(&self) {
        self.retire();
        self.0.keepers.take().iter().for_each(|keeper| keeper.abort());
        for node in self.cluster().nodes() {
            // This cancels the errors that are planned for its disks.
            self.cluster().machine(node).process_ended();
        }
    }

    /// Leaves these machines off after a rollback, until they [boot](Self::boot).
    pub(in crate::sim) fn leave_alone(&self, nodes: impl Iterator<Item = NodeId>) {
        self.0.follows_rollback.set(true);
        self.0.lost.borrow_mut().extend(nodes);
    }

    pub(in crate::sim) fn boot(&self, node: NodeId) {
        self.0.lost.borrow_mut().remove(&node);
        self.start(node);
    }

    /// Injects faults until `work` has ended, and then heals all of them.
    pub(in crate::sim) async fn run_during(&self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = work => self.heal(),
            () = self.run(Duration::MAX) => {}
        }
    }
}
