//! Transfers the leadership when `logic::leadership` decides so, or when an operator or a shutdown asks for it.

use super::{INTERNAL_REQUEST, RaftPeer};
use crate::logic::ids::{Index, NodeId};
use crate::logic::leadership::{Facts, Follower, Reason};
use crate::logic::raft::{Input, PeerStatus, Role};
use crate::messages::lagging::WriteTime;

/// A transfer that an operator or a shutdown has asked for.
#[derive(Clone, Copy)]
pub(super) struct RequestedTransfer {
    to: NodeId,
    /// The index that the target must have stored, if the log grows that far.
    last: Index,
    has_failed: bool,
}

impl RaftPeer {
    fn facts(&self) -> Facts {
        let router = &self.replica.router;
        let shard = self.replica.shard;
        let status = self.core.status();
        let stored = self.replica.size.stored().shard;
        let connected = router.connected();
        let follower = |&PeerStatus { node, matched, .. }| {
            let is_reachable = connected.contains(&node) && !self.core.is_unreachable(node);
            let has_space =
                self.store_limits.get(&node).is_some_and(|(limit, _)| !limit.is_far_below(stored));
            (
                node,
                Follower {
                    matched,
                    is_reachable,
                    is_ready: self.core.can_transfer_leadership_to(node),
                    has_space,
                },
            )
        };
        let map = router.map();
        let placement = map.as_ref().map(|map| map.placement(shard));
        let placement = placement.filter(|placement| placement.number >= status.membership.placement);
        Facts {
            commit: status.commit,
            last: status.last.index,
            followers: status.peers.iter().map(follower).collect(),
            avoided: router.catalog().avoided.clone(),
            leaving: placement.map(|it| &status.membership.voters - &it.nodes).unwrap_or_default(),
            preferred: map.map(|map| map.preferred_leaders(shard)).unwrap_or_default(),
            full_for: self.full_since.map(|since| self.last_tick.saturating_sub(since)),
            is_log_full: self.replica.log_space.free() == 0,
            is_disk_stalled: self.core.is_disk_stalled(),
            voters: status.membership.voters,
        }
    }

    /// Checks whether this node is slow compared with the other voters. Runs once a second.
    pub(super) fn compare_voters(&mut self) {
        // Tick first: the core's clock may be behind on an idle follower, and the deadline of a transfer counts from
        // now.
        self.tick();
        let facts = self.facts();
        let probes = &self.replica.context().probes;
        if let Some(slowness) = probes.with(|nodes, now| self.policy.check(nodes, &facts, now)) {
            probes.note_slowness(slowness);
        }
    }

    pub(super) fn hand_over_if_due(&mut self) {
        if self.core.role() != Role::Leader {
            return;
        }
        let facts = self.facts();
        let router = &self.replica.router;
        let shard = self.replica.shard;
        self.core.rank_successors(router.context.probes.with(|nodes, _| self.policy.ranking(nodes, &facts)));
        let Some((to, why)) =
            router.context.probes.with(|nodes, now| self.policy.hand_over(nodes, &facts, now))
        else {
            return;
        };
        if let Reason::Slow(_) = why {
            tracing::warn!(%shard, %to, %why, "handing over leadership, because this node is slow");
            router.update_integrity(|integrity| integrity.slow_hand_overs += 1);
        } else {
            tracing::info!(%shard, %to, %why, "handing over leadership");
        }
        self.core.step(Input::TransferLeader { id: INTERNAL_REQUEST, to: Some(to) });
    }

    pub(super) fn transfer_on_request(&mut self, to: Option<NodeId>) {
        let facts = self.facts();
        let router = &self.replica.router;
        let chosen =
            router.context.probes.with(|nodes, now| self.policy.request_transfer(nodes, &facts, to, now));
        let Some(to) = chosen.or(to) else { return };
        // The target must learn why it is chosen before it becomes the leader.
        router.send_integrity(to, router.context.probes.extra_probe());
        // A shutdown ends the writes at this node anyway, and any successor is better than none.
        if router.context.probes.with(|nodes, _| nodes.is_stopping(router.me().node)) {
            self.requested = Some(RequestedTransfer { to, last: facts.last, has_failed: false });
            return self.core.step(Input::TransferLeader { id: INTERNAL_REQUEST, to: Some(to) });
        }
        // A target with a full disk may pass the trial with the space left in its log files. But it would refuse
        // writes, and hand the leadership back at once.
        let is_full = self.store_limits.get(&to).is_some_and(|(limit, _)| limit.is_of_full_disk());
        let has_failed = is_full && self.full_since.is_none();
        self.requested = Some(RequestedTransfer { to, last: facts.last + 1, has_failed });
        if has_failed {
            tracing::warn!(shard = %self.replica.shard, %to, "not handing over to a full disk");
        } else if self.core.transfer_after_trial(INTERNAL_REQUEST, to)
            && let Some(server) = &self.time_writer
        {
            let _ = server.tell(WriteTime);
        }
    }

    /// Marks a timed-out transfer as failed if its target lacks entries. A target that has all entries may have been
    /// told to campaign, and can still win after the timeout.
    pub(super) fn note_transfer_timeout(&mut self) {
        if let Some(RequestedTransfer { to, last, has_failed }) = &mut self.requested {
            let status = self.core.status();
            let needed = status.last.index.min(*last);
            *has_failed |= status.peers.iter().any(|peer| peer.node == *to && peer.matched < needed);
        }
    }

    /// Returns the target of the last requested transfer, if that has certainly failed.
    pub(super) fn failed_successor(&self) -> Option<NodeId> {
        self.requested.filter(|transfer| transfer.has_failed).map(|transfer| transfer.to)
    }
}
