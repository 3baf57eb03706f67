//! Delivers the steps of a coordinator to the leader of one shard: finds that leader, and resends lost steps. If the
//! leader cannot be reached, or does not answer, another node relays the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::queue::MAX_WAIT;
use super::step::{TxnId, Vote};
use crate::ids::{NodeId, ShardId};

/// A step without an answer is sent again after this time. A participant answers sooner while a part waits.
const RESEND_AFTER: Duration = Duration::from_secs(1);

/// A shard for which no leader was found in this time is unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(500);

/// A shard that does not answer for this long counts as silent. That leaves time to try a relay.
const SILENT_AFTER: Duration = Duration::from_millis(1500);

/// The interval between direct attempts to reach a node that does not answer, even if its relay works.
const RETRY_DIRECTLY_AFTER: Duration = Duration::from_secs(60);

/// The number of redirections that are followed before a pause, because nodes may name each other.
const MAX_HOPS: u8 = 3;

/// The number of steps that are sent at a time while the leader is not known to answer.
const PROBES: usize = 8;

/// What a coordinator needs to know about the other nodes.
pub trait Network {
    /// Returns the nodes that may lead a shard, the likeliest first.
    fn candidates(&self, shard: ShardId) -> Vec<NodeId>;
    /// Whether `node` is this node, or is connected to this node.
    fn reaches(&self, node: NodeId) -> bool;
    /// Whether `node` is this node.
    fn is_local(&self, node: NodeId) -> bool;
    /// Returns the other nodes that are connected, and can relay steps.
    fn relays(&self) -> Vec<NodeId>;
}

/// Identifies a step without its contents. The variants are in order of urgency, and the numbers are attempt numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Decide(u64),
    Finish(u64),
    /// Asks whether a part that can lapse is still reserved.
    Release(u64),
    /// Releases a lapsed part in this shard, whichever home it belongs to.
    Lapse(TxnId),
    Forget,
    Inquire,
    Prepare(u64),
}

/// The route to a node: direct, or through a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub node: NodeId,
    /// The node that relays the step, if any.
    pub via: Option<NodeId>,
}

impl Route {
    fn first_hop(self) -> NodeId {
        self.via.unwrap_or(self.node)
    }
}

/// Identifies a step that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentStep {
    pub shard: ShardId,
    pub route: Route,
    pub at: Duration,
    pub(super) topic: Topic,
}

/// The result of sending a step.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// The step was applied.
    Done,
    /// The participant has voted.
    Voted(Vote),
    /// The leader cannot accept the step now, because of this limit.
    Busy(String),
    /// The step did not reach a leader, or the leader was deposed. Contains the new leader, if the answering node knows
    /// it.
    Elsewhere(Option<NodeId>),
}

/// The steps for one shard.
#[derive(Default)]
pub(super) struct Link {
    /// The route to the presumed leader; `None` if the next candidate should be tried.
    route: Option<Route>,
    turn: usize,
    relay_turn: usize,
    /// The nodes that seem connected but have not answered, each with the time at which that was noticed.
    mute: BTreeMap<NodeId, Duration>,
    /// The last node that another one has named as the leader, and the time of that.
    named: Option<(NodeId, Duration)>,
    /// When the first step after the last answer of a leader was sent.
    unanswered_since: Option<Duration>,
    hops: u8,
    /// Whether nothing is sent before the next tick.
    is_paused: bool,
    /// The time since which no leader was found.
    failing_since: Option<Duration>,
    /// The time of the last answer of a leader.
    heard: Duration,
    unsent: BTreeSet<Topic>,
    /// Steps that are sent again after the next tick.
    postponed: BTreeSet<Topic>,
    sent: BTreeMap<Topic, SentStep>,
}

impl Link {
    /// Queues a step, unless it is in flight or postponed.
    pub(super) fn push(&mut self, topic: Topic) {
        if !self.sent.contains_key(&topic) && !self.postponed.contains(&topic) {
            self.unsent.insert(topic);
        }
    }

    /// Removes a step that is answered or no longer needed.
    pub(super) fn remove(&mut self, topic: Topic) {
        self.unsent.remove(&topic);
        self.postponed.remove(&topic);
        self.sent.remove(&topic);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.postponed.is_empty() && self.sent.is_empty()
    }

    /// Whether steps wait for a leader that has not been found for a while.
    pub(super) fn is_unreachable(&self, now: Duration) -> bool {
        !self.is_idle() && self.failing_since.is_some_and(|since| now >= since + UNREACHABLE_AFTER)
    }

    /// Whether steps wait for a leader that has not been found, or has not answered, for a while.
    pub(super) fn is_silent(&self, now: Duration) -> bool {
        let is_late = self.unanswered_since.is_some_and(|since| now >= since + SILENT_AFTER);
        self.is_unreachable(now) || (is_late && !self.is_idle())
    }

    /// Returns the node that other nodes have recently named as the leader, but that has not answered.
    pub(super) fn named_leader(&self, now: Duration) -> Option<NodeId> {
        let (leader, at) = self.named?;
        (now < at + RESEND_AFTER + UNREACHABLE_AFTER).then_some(leader)
    }

    fn fail(&mut self, now: Duration) {
        self.failing_since.get_or_insert(now);
        self.route = None;
        self.hops = 0;
        self.is_paused = true;
    }

    /// Returns the route to a node: direct if that works, and otherwise through a relay.
    fn route_to(&self, node: NodeId, network: &dyn Network) -> Option<Route> {
        let direct = network.reaches(node).then_some(Route { node, via: None });
        if direct.is_some() && !self.mute.contains_key(&node) {
            return direct;
        }
        let mut relays = if mutant!(NeverRelays) { Vec::new() } else { network.relays() };
        relays.retain(|relay| *relay != node && !self.mute.contains_key(relay));
        if relays.is_empty() {
            return direct;
        }
        Some(Route { node, via: Some(relays[self.relay_turn % relays.len()]) })
    }

    fn next_route(&mut self, shard: ShardId, network: &dyn Network) -> Option<Route> {
        if let Some(route) = self.route.and_then(|known| self.route_to(known.node, network)) {
            return Some(route);
        }
        let candidates = network.candidates(shard);
        for _ in 0..candidates.len() {
            let node = candidates[self.turn % candidates.len()];
            self.turn += 1;
            if let Some(route) = self.route_to(node, network) {
                return Some(route);
            }
        }
        None
    }

    /// Returns the steps to send now.
    pub(super) fn take(&mut self, shard: ShardId, now: Duration, network: &dyn Network) -> Vec<SentStep> {
        if self.is_paused || self.unsent.is_empty() {
            return Vec::new();
        }
        self.route = self.next_route(shard, network);
        let Some(route) = self.route else {
            self.fail(now);
            return Vec::new();
        };
        self.unanswered_since.get_or_insert(now);
        self.is_paused = self.failing_since.is_some();
        let topics = std::iter::from_fn(|| self.unsent.pop_first());
        let topics = topics.take(if self.is_paused { PROBES } else { usize::MAX });
        let tickets: Vec<SentStep> = topics.map(|topic| SentStep { shard, route, at: now, topic }).collect();
        debug_assert!(
            tickets.iter().all(|ticket| !self.sent.contains_key(&ticket.topic)),
            "a step must not be sent again while its answer is awaited"
        );
        self.sent.extend(tickets.iter().map(|ticket| (ticket.topic, *ticket)));
        tickets
    }

    /// Notes an answer. The step is sent again, unless the coordinator [removes](Self::remove) it.
    pub(super) fn note(&mut self, ticket: SentStep, delivery: &Delivery, now: Duration) {
        // A late answer to an earlier copy of the step must not cause a resend while the latest copy is in flight.
        if self.sent.get(&ticket.topic) == Some(&ticket) {
            self.sent.remove(&ticket.topic);
            let must_pause = match delivery {
                Delivery::Busy(_) => true,
                Delivery::Elsewhere(_) => false,
                // Avoid a tight loop: a participant answers a waiting step at once when a duplicate arrives, for
                // example from a deposed coordinator.
                Delivery::Done | Delivery::Voted(_) => now < ticket.at + MAX_WAIT / 2,
            };
            if must_pause { &mut self.postponed } else { &mut self.unsent }.insert(ticket.topic);
        }
        self.mute.remove(&ticket.route.first_hop());
        let Delivery::Elsewhere(leader) = *delivery else {
            self.route = Some(ticket.route);
            self.heard = now;
            self.is_paused = false;
            self.hops = 0;
            self.turn = 0;
            self.failing_since = None;
            self.unanswered_since = None;
            self.named = None;
            return;
        };
        // After a change of leader, only the first redirect from the old route counts.
        if self.route != Some(ticket.route) {
            return;
        }
        let leader = leader.filter(|leader| *leader != ticket.route.node);
        if let Some(leader) = leader {
            self.named = Some((leader, now));
        }
        let is_relayed = ticket.route.via.is_some();
        if is_relayed {
            // The broken link may be between the relay and the node, and the direct route may work again.
            self.mute.remove(&ticket.route.node);
            self.relay_turn += 1;
        }
        // Relaying usually fails because the target node is down, so the next candidate is tried without a pause.
        if self.hops >= MAX_HOPS || (leader.is_none() && !is_relayed) {
            return self.fail(now);
        }
        self.route = leader.map(|node| Route { node, via: None });
        self.hops += 1;
        self.is_paused = false;
    }

    /// Ends the pauses, and queues the steps whose answers are lost.
    pub(super) fn tick(&mut self, now: Duration, network: &dyn Network) {
        if self.is_idle() {
            self.failing_since = None;
            self.unanswered_since = None;
        }
        self.is_paused = false;
        self.unsent.append(&mut self.postponed);
        self.mute.retain(|_, since| now < *since + RETRY_DIRECTLY_AFTER);
        let is_lost =
            |ticket: &SentStep| now >= ticket.at + RESEND_AFTER || !network.reaches(ticket.route.first_hop());
        for (topic, ticket) in self.sent.extract_if(.., |_, ticket| is_lost(ticket)) {
            self.unsent.insert(topic);
            if self.route != Some(ticket.route) || self.heard > ticket.at {
                continue;
            }
            // No answer has come over this route. Either the node or the path to it has failed, so change both.
            self.route = None;
            if ticket.route.via.is_some() {
                self.mute.remove(&ticket.route.node);
                self.relay_turn += 1;
            } else if network.reaches(ticket.route.node) && !network.is_local(ticket.route.node) {
                self.mute.insert(ticket.route.node, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::two_phase::tests::random::OneNode;

    #[test]
    fn a_waiting_step_is_repeated_at_once_only_if_the_participant_has_kept_it() {
        for (answered_at, at_once) in [(Duration::ZERO, 0), (MAX_WAIT, 1)] {
            let mut link = Link::default();
            link.push(Topic::Prepare(1));
            let first = link.take(ShardId(1), Duration::ZERO, &OneNode)[0];
            for expected in [at_once, 0] {
                link.note(first, &Delivery::Voted(Vote::Waiting), answered_at);
                assert_eq!(link.take(ShardId(1), answered_at, &OneNode).len(), expected);
            }
            link.tick(answered_at, &OneNode);
            assert_eq!(link.take(ShardId(1), answered_at, &OneNode).len(), 1 - at_once);
        }
    }
}
