//! Finding the leader of a shard.
//!
//! While the leader is known, all requests go to it. Otherwise a single request is sent as a probe, to the node named
//! by a hint or to the next one, and the others wait for the result. So a leader change with ten thousand calls in
//! progress costs a few frames, not a storm. Hints are followed immediately, but only a few in a row, because nodes
//! may name each other; then there is a pause with full jitter. The first pauses after the connection to the leader
//! broke are minimal: if its process has ended, the other nodes learn that at about the same time.

use std::time::Duration;

use super::backoff;
use super::endpoints::{EndpointId, Endpoints};
use crate::logic::ids::NodeId;

/// The number of minimal pauses after the connection to the leader broke, and their length.
const MINIMAL_PAUSES: u32 = 4;
const MINIMAL_PAUSE: Duration = Duration::from_millis(1);

/// What the clerk knows about the leader of a shard.
#[derive(Debug, Default)]
pub(super) struct Route {
    leader: Option<EndpointId>,
    /// The request that currently probes for the leader.
    probe: Option<u64>,
    /// The node to probe next, according to a hint.
    hinted: Option<NodeId>,
    /// The last endpoint that was probed or used as leader.
    tried: Option<EndpointId>,
    /// An endpoint that did not respond. Until this time, hints that name it are ignored, because the other nodes
    /// consider a hanging node the leader until they have elected a new one.
    unresponsive: Option<(EndpointId, Duration)>,
    /// The earliest time of the next probe.
    resume_at: Duration,
    /// Probes without a pause since the last response of a leader.
    hops: usize,
    /// Pauses since the last response of a leader.
    failures: u32,
    /// The number of minimal pauses that precede the normal ones.
    minimal_pauses: u32,
    /// The time of the last response of the leader.
    last_heard: Duration,
}

impl Route {
    /// Returns the leader, if it is known and connected.
    pub(super) fn leader(&self, endpoints: &Endpoints) -> Option<EndpointId> {
        self.leader.filter(|&leader| endpoints.is_up(leader))
    }

    /// Returns the endpoint to probe at `now`, if a probe is allowed. Must be followed by [`probing`](Self::probing).
    pub(super) fn probe_target(&self, endpoints: &Endpoints, now: Duration) -> Option<EndpointId> {
        if self.probe.is_some() || now < self.resume_at {
            return None;
        }
        let unresponsive = self.unresponsive.filter(|&(_, until)| now < until).map(|(id, _)| id);
        let candidates = || endpoints.up().filter(|&id| Some(id) != unresponsive);
        let hinted =
            self.hinted.and_then(|node| endpoints.of_node(node)).filter(|&id| Some(id) != unresponsive);
        hinted
            .or_else(|| candidates().find(|&id| Some(id) > self.tried))
            .or_else(|| candidates().next())
            .or_else(|| endpoints.up().next())
    }

    /// Returns the node that the last hint named as the leader.
    pub(super) fn hinted(&self) -> Option<NodeId> {
        self.hinted
    }

    /// Returns the earliest time of the next probe, unless one is in flight.
    pub(super) fn waits_until(&self) -> Option<Duration> {
        self.probe.is_none().then_some(self.resume_at)
    }

    /// Records that the request `serial` is sent to `target` as a probe.
    pub(super) fn probing(&mut self, serial: u64, target: EndpointId) {
        self.probe = Some(serial);
        self.tried = Some(target);
        self.hinted = None;
    }

    /// Whether the request `serial` is the current probe.
    pub(super) fn is_probe(&self, serial: u64) -> bool {
        self.probe == Some(serial)
    }

    /// Records that the request `serial` is no longer in flight.
    pub(super) fn ended(&mut self, serial: u64) {
        if self.probe == Some(serial) {
            self.probe = None;
        }
    }

    /// Records a response that only the leader can give.
    pub(super) fn confirm_leader(&mut self, from: EndpointId, now: Duration) {
        if *self.leader.get_or_insert(from) == from {
            let Route { leader, probe, .. } = *self;
            *self = Route { leader, probe, tried: leader, last_heard: now, ..Route::default() };
        }
    }

    /// Records that `successor` leads instead of `former`, unless a third node is known to lead by now.
    pub(super) fn replace_leader(&mut self, former: EndpointId, successor: EndpointId, now: Duration) {
        self.leader.take_if(|leader| *leader == former);
        self.probe = None;
        self.confirm_leader(successor, now);
    }

    /// Records that the connection `new` replaces the connection `old` to the same node.
    pub(super) fn change_connection(&mut self, old: EndpointId, new: EndpointId) {
        if self.leader == Some(old) {
            self.leader = Some(new);
        }
    }

    /// Records that `from` is not the leader, and its hint. `serial`: the request that it answered.
    pub(super) fn not_leader(
        &mut self,
        from: EndpointId,
        serial: u64,
        hint: Option<NodeId>,
        (endpoints, now): (&Endpoints, Duration),
        rng: &mut fastrand::Rng,
    ) {
        if !self.is_relevant(from, serial) {
            return;
        }
        self.forget(from);
        self.hinted = hint.filter(|&node| endpoints.node(from) != Some(node));
        self.hops += 1;
        let nodes = endpoints.up().count();
        let elsewhere = endpoints.up().any(|id| id != from);
        if !elsewhere || self.hops > nodes.max(2) {
            self.pause(now, rng);
        }
    }

    /// Records that the connection to `from` broke. If it was the leader, the next node is probed at once.
    pub(super) fn disconnected(&mut self, from: EndpointId) {
        if self.leader == Some(from) {
            self.forget(from);
            self.minimal_pauses = MINIMAL_PAUSES;
        }
    }

    /// Records that `from` is disconnected, does not respond, or lost its leadership while the request `serial` was
    /// in flight.
    pub(super) fn lost(&mut self, from: EndpointId, serial: u64, now: Duration, rng: &mut fastrand::Rng) {
        if self.is_relevant(from, serial) {
            self.forget(from);
            self.pause(now, rng);
        }
    }

    /// Ignores hints that name `node` until this time, because it did not respond.
    pub(super) fn ignore(&mut self, node: EndpointId, until: Duration) {
        self.unresponsive = Some((node, until));
    }

    /// Whether `from` is the leader and has responded since `sent`.
    pub(super) fn heard_since(&self, from: EndpointId, sent: Duration) -> bool {
        self.leader == Some(from) && self.last_heard > sent
    }

    /// Handles a new connection to `node`. If a hint names it, the next probe need not wait.
    pub(super) fn link_up(&mut self, node: NodeId) {
        if self.hinted == Some(node) {
            self.resume_at = Duration::ZERO;
        }
    }

    /// Whether a response still matters. After a leader change, every request in flight gets the same response, and
    /// only the first one is news.
    pub(super) fn is_relevant(&self, from: EndpointId, serial: u64) -> bool {
        self.leader == Some(from) || self.is_probe(serial)
    }

    fn forget(&mut self, from: EndpointId) {
        self.leader = None;
        self.probe = None;
        self.hinted = None;
        self.tried = Some(from);
    }

    fn pause(&mut self, now: Duration, rng: &mut fastrand::Rng) {
        if self.minimal_pauses > 0 {
            self.minimal_pauses -= 1;
            self.resume_at = now + MINIMAL_PAUSE;
        } else {
            self.resume_at = now + backoff::pause(self.failures, rng);
            self.failures = self.failures.saturating_add(1);
        }
        self.hops = 0;
    }
}
