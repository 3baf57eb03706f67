//! Delivers the steps of a coordinator to the leader of one shard: finds that leader, and repeats what is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::step::Vote;
use crate::ids::{NodeId, ShardId};

/// A step without an answer is sent again after this time. A participant answers sooner while a part waits.
const RESEND_AFTER: Duration = Duration::from_secs(1);

/// A shard for which no leader was found in this time is unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(500);

/// The number of redirections that are followed before a pause, because nodes may name each other.
const MAX_HOPS: u8 = 3;

/// The number of steps that are sent at a time while the leader is not known to answer.
const PROBES: usize = 8;

/// What a coordinator needs to know about the other nodes.
pub trait Network {
    /// Returns the nodes that may lead a shard, the likeliest first.
    fn candidates(&self, shard: ShardId) -> Vec<NodeId>;
    /// Whether this node is the other one, or is connected to it.
    fn reaches(&self, node: NodeId) -> bool;
}

/// A step without its contents, in the order of urgency. The numbers are those of attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Decide(u64),
    Finish(u64),
    Forget,
    Remind,
    Prepare(u64),
}

/// Identifies a step that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub shard: ShardId,
    pub node: NodeId,
    pub at: Duration,
    pub(super) topic: Topic,
}

/// What has become of a step.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// It is applied.
    Done,
    /// The participant has voted.
    Voted(Vote),
    /// The leader cannot take it now, because of this limit.
    Busy(String),
    /// It has not reached a leader, or that has lost its leadership. The node may know the next one.
    Elsewhere(Option<NodeId>),
}

/// The steps for one shard.
#[derive(Default)]
pub(super) struct Link {
    /// The node to send to, unless the next candidate has its turn.
    node: Option<NodeId>,
    turn: usize,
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
    sent: BTreeMap<Topic, Ticket>,
}

impl Link {
    /// Adds a step, unless it is on its way.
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

    fn fail(&mut self, now: Duration) {
        self.failing_since.get_or_insert(now);
        (self.node, self.hops, self.is_paused) = (None, 0, true);
    }

    /// Returns the steps to send now.
    pub(super) fn take(&mut self, shard: ShardId, now: Duration, network: &dyn Network) -> Vec<Ticket> {
        if self.is_paused || self.unsent.is_empty() {
            return Vec::new();
        }
        self.node = self.node.filter(|node| network.reaches(*node)).or_else(|| {
            let mut nodes = network.candidates(shard);
            nodes.retain(|node| network.reaches(*node));
            self.turn += 1;
            nodes.get((self.turn - 1) % nodes.len().max(1)).copied()
        });
        let Some(node) = self.node else {
            self.fail(now);
            return Vec::new();
        };
        self.is_paused = self.failing_since.is_some();
        let topics = std::iter::from_fn(|| self.unsent.pop_first());
        let topics = topics.take(if self.is_paused { PROBES } else { usize::MAX });
        let tickets: Vec<Ticket> = topics.map(|topic| Ticket { shard, node, at: now, topic }).collect();
        self.sent.extend(tickets.iter().map(|ticket| (ticket.topic, *ticket)));
        tickets
    }

    /// Notes an answer. The step is sent again, unless the coordinator [removes](Self::remove) it.
    pub(super) fn note(&mut self, ticket: Ticket, delivery: &Delivery, now: Duration) {
        if self.sent.get(&ticket.topic) == Some(&ticket) {
            self.sent.remove(&ticket.topic);
            let is_busy = matches!(delivery, Delivery::Busy(_));
            if is_busy { &mut self.postponed } else { &mut self.unsent }.insert(ticket.topic);
        }
        match delivery {
            // After a change of the leader, only the first of these answers is news.
            Delivery::Elsewhere(_) if self.node != Some(ticket.node) => {}
            Delivery::Elsewhere(Some(leader)) if *leader != ticket.node && self.hops < MAX_HOPS => {
                (self.node, self.hops, self.is_paused) = (Some(*leader), self.hops + 1, false);
            }
            Delivery::Elsewhere(_) => self.fail(now),
            Delivery::Done | Delivery::Voted(_) | Delivery::Busy(_) => {
                (self.node, self.hops, self.is_paused) = (Some(ticket.node), 0, false);
                (self.failing_since, self.heard, self.turn) = (None, now, 0);
            }
        }
    }

    /// Ends the pauses, and queues the steps whose answers are lost.
    pub(super) fn tick(&mut self, now: Duration, network: &dyn Network) {
        if self.is_idle() {
            self.failing_since = None;
        }
        self.is_paused = false;
        self.unsent.append(&mut self.postponed);
        let is_lost = |ticket: &Ticket| now >= ticket.at + RESEND_AFTER || !network.reaches(ticket.node);
        for (topic, ticket) in self.sent.extract_if(.., |_, ticket| is_lost(ticket)) {
            self.unsent.insert(topic);
            self.node.take_if(|node| *node == ticket.node && self.heard <= ticket.at);
        }
    }
}
