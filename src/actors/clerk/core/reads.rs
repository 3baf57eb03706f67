//! Replica selection for reads, and the queueing and cancellation of long reads (reads that may cover many keys).

use std::time::Duration;

use super::call::Destination;
use super::endpoints::EndpointId;
use super::pending::{State, request_id};
use super::state::{Clerk, Output};
use super::{Call, ClerkError};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Op;
use crate::messages::admin::AdminRequest;
use crate::messages::call::Action;
use crate::messages::client::{Consistency, Request, RequestBody, URGENT_REQUESTS};

/// The long reads of a shard may use `1 / LONG_READ_SHARE` of a connection's requests in flight. The rest is left for
/// other calls.
const LONG_READ_SHARE: usize = 16;

/// How long a node that failed to serve a read is avoided for other reads of that shard, in attempt timeouts.
const AVOID_TIMEOUTS: u32 = 3;

/// The choice of a replica.
impl Clerk {
    /// Returns the node for a read that any replica may answer; `None` if it must go to the leader.
    pub(super) fn choose_replica(&mut self, serial: u64, preferred: Option<NodeId>) -> Option<EndpointId> {
        let pending = self.pending.get(&serial)?;
        let endpoints = &self.endpoints;
        // If no replica has capacity, the read joins the queue for the leader. That queue keeps reads and writes in
        // order, so neither can starve the other.
        let is_able = |to: &EndpointId| endpoints.has_capacity(*to);
        if let Some(node) = preferred {
            return endpoints.of_node(node).filter(is_able);
        }
        let shard = self.shards.entry(pending.shard).or_default();
        shard.avoided.retain(|_, until| *until > self.now);
        let candidates = || endpoints.up().filter(is_able).filter(|to| !shard.avoided.contains_key(to));
        // Send all polls of a watch to the same replica, because that replica keeps the changes that a compaction
        // removes between two polls.
        if let Action::Read { op: Op::Changes(changes), .. } = &pending.action {
            let mix = |seed: u64, number: u64| fastrand::Rng::with_seed(seed ^ number).u64(..);
            let range = changes.start.iter().chain(&changes.end);
            let seed = range.fold(self.options.seed, |seed, byte| mix(seed, (*byte).into()));
            return candidates().max_by_key(|to| mix(seed, to.0.into()));
        }
        let count = candidates().count();
        candidates().nth(self.rng.usize(0..count.max(1)))
    }

    /// Avoids the replica on `node` for a while.
    pub(super) fn avoid(&mut self, shard: ShardId, node: EndpointId) {
        let until = self.now + self.options.attempt_timeout * AVOID_TIMEOUTS;
        self.shards.entry(shard).or_default().avoided.insert(node, until);
    }

    /// Turns a read that any replica may answer into one for the leader.
    pub(super) fn send_to_leader(&mut self, serial: u64, out: &mut Output) {
        let Some(pending) = self.pending.get(&serial) else { return };
        if let (State::Sent { to, .. }, Destination::Replica(None)) =
            (pending.state, pending.action.destination())
        {
            self.avoid(pending.shard, to);
        }
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        let Action::Read { consistency, node, .. } = &mut pending.action else {
            unreachable!("only reads go to any replica")
        };
        *consistency = Consistency::Linearizable;
        *node = None;
        self.enqueue(serial, out);
    }
}

/// Only a few long reads of a shard run at a time (each *has a turn*); the others queue. So long reads use up neither a
/// connection's requests in flight nor the clerk's limit of calls.
impl Clerk {
    /// Checks that there is room for another call.
    pub(super) fn check_room(&self, call: &Call) -> Result<(), ClerkError> {
        let limit = self.options.max_pending;
        let reserve = if call.action.is_urgent() { URGENT_REQUESTS } else { 0 };
        if self.pending.len() - self.queued >= limit.saturating_add(reserve) {
            return Err(ClerkError::Overloaded { limit });
        }
        if self.queued == 0 || !call.action.is_long_read() {
            return Ok(());
        }
        // In a longer queue, reads would get their turn only when their callers are about to give up.
        let first = call.shard.and_then(|id| self.shards.get(&id)?.queued.first());
        let waited = first.and_then(|serial| match self.pending.get(serial)?.state {
            State::Queued { since } => Some(self.now - since),
            _ => None,
        });
        let is_slow = waited.zip(call.deadline).is_some_and(|(waited, deadline)| waited > deadline / 3);
        if self.queued >= limit || is_slow {
            return Err(ClerkError::Overloaded { limit: self.queued });
        }
        Ok(())
    }

    /// Gives turns to the long reads of a shard that have waited longest.
    pub(super) fn give_turns(&mut self, id: ShardId, out: &mut Output) {
        let limit = (self.options.max_in_flight / LONG_READ_SHARE).max(1);
        while let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.turns < limit)
            && let Some(serial) = shard.queued.pop_first()
        {
            shard.turns += 1;
            self.queued -= 1;
            self.pending.get_mut(&serial).expect("a queued read is in progress").has_turn = true;
            self.enqueue(serial, out);
        }
    }

    /// Returns whether an overdue scan keeps waiting, because its node may still be working on it. A node answers every
    /// request while the connection lasts, so the only question is whether the node is alive. If the node has been
    /// silent, a cheap request tests that.
    pub(super) fn keeps_waiting(&mut self, serial: u64, out: &mut Output) -> bool {
        let Some(pending) = self.pending.get_mut(&serial).filter(|it| it.action.is_scan()) else {
            return false;
        };
        let State::Sent { to, at } = pending.state else { return false };
        let is_silent = !self.endpoints.heard_since(to, at);
        if is_silent && pending.was_silent {
            return false;
        }
        pending.was_silent = is_silent;
        pending.grace = Duration::ZERO;
        pending.state = State::Sent { to, at: self.now };
        // If the scan is the leader probe, end the probe, so that other calls do not wait for the scan.
        self.shards.entry(pending.shard).or_default().route.ended(serial);
        // No call has the serial number 0.
        let id = request_id(0, 0);
        if is_silent && !out.send.iter().any(|(other, request)| *other == to && request.id == id) {
            let body = RequestBody::Admin(AdminRequest::Cluster);
            out.send.push((to, Request { id, shard: ShardId::SYSTEM, body }));
        }
        if let Some(due) = pending.due(self.options.attempt_timeout) {
            self.wake_by(due);
        }
        true
    }

    /// Cancels a scan at its node, because the caller has gone. Other reads are cheaper to finish than to cancel.
    pub(super) fn cancel(&self, serial: u64, out: &mut Output) {
        if let Some(pending) = self.pending.get(&serial).filter(|pending| pending.action.is_scan())
            && let State::Sent { to, .. } = pending.state
        {
            out.cancel.push((to, request_id(serial, pending.attempts)));
        }
    }

    /// Returns whether any read other than a long poll is in progress.
    pub(crate) fn has_reads(&self) -> bool {
        self.reads > 0
    }
}
