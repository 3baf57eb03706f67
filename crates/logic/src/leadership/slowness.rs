//! Compares how well the voters of a shard reach each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::measurements::{Measurements, is_much_longer, millis};
use crate::ids::NodeId;

/// Why a voter is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowness {
    /// The voter that would do better.
    other: NodeId,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The round trips to a majority of the slow voter and of the faster voter.
    RoundTrip { own: Duration, faster: Duration },
    /// The slow voter cannot reach this node, which therefore gets no entries. The better voter can reach it.
    LostLink(NodeId),
}

impl Slowness {
    /// Returns the round trip of the slow voter, unless the cause is a lost link.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        match self.cause {
            Cause::RoundTrip { own, .. } => Some(own),
            Cause::LostLink(_) => None,
        }
    }
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let other = self.other;
        match self.cause {
            Cause::RoundTrip { own, faster } => {
                let faster_ms = millis(faster).max(1);
                write!(f, "it needs {} ms to reach a majority, and {other} {faster_ms} ms", millis(own))
            }
            // The link works in one direction only.
            Cause::LostLink(node) if node == other => {
                write!(f, "it gets no answer from {node}, although {node} gets answers from it")
            }
            Cause::LostLink(node) => write!(f, "it gets no answer from {node}, but {other} does"),
        }
    }
}

/// A comparison of the voters of a shard at one point in time.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The round trip of each voter to a majority, if it is known.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The reason why the second voter would lead better than the first, for each pair where it would.
    pairs: BTreeMap<(NodeId, NodeId), Slowness>,
    /// The voters that lack a link that another voter has, or whose round trips are much longer, even if their load may
    /// explain that.
    pub suspects: BTreeSet<NodeId>,
}

impl Comparison {
    /// Compares the voters. This node's round trip counts as good if it is not much longer than `accepted`.
    pub fn of(measurements: &Measurements, voters: &BTreeSet<NodeId>, accepted: Duration) -> Self {
        let round_trips: BTreeMap<NodeId, Duration> = voters
            .iter()
            .filter_map(|node| Some((*node, measurements.to_majority(*node, voters)?)))
            .collect();
        let mut pairs = BTreeMap::new();
        let mut suspects = BTreeSet::new();
        for (&node, &own) in &round_trips {
            let floor = if node == measurements.me { accepted } else { Duration::ZERO };
            for (&other, &faster) in &round_trips {
                if is_much_longer(own, faster.max(floor)) {
                    suspects.insert(node);
                    if measurements.could_carry(other, node, own) {
                        pairs.insert(
                            (node, other),
                            Slowness { other, cause: Cause::RoundTrip { own, faster } },
                        );
                    }
                }
            }
        }
        let reach: BTreeMap<NodeId, BTreeSet<NodeId>> =
            voters.iter().map(|node| (*node, measurements.reach(*node, voters))).collect();
        let fast: Vec<NodeId> = round_trips.keys().copied().filter(|node| !suspects.contains(node)).collect();
        for &node in voters {
            for &other in fast.iter().filter(|other| reach[other].is_superset(&reach[&node])) {
                if let Some(&missing) = reach[&other].difference(&reach[&node]).next() {
                    suspects.insert(node);
                    pairs.entry((node, other)).or_insert(Slowness { other, cause: Cause::LostLink(missing) });
                }
            }
        }
        Comparison { round_trips, pairs, suspects }
    }

    /// Returns why `other` would do better than `node`, if it would.
    pub fn against(&self, node: NodeId, other: NodeId) -> Option<Slowness> {
        self.pairs.get(&(node, other)).copied()
    }

    /// Returns why a voter is slow, compared with the fastest of those that would do better.
    pub fn slowness(&self, node: NodeId) -> Option<Slowness> {
        let all = self.pairs.iter().filter(|((slow, _), _)| *slow == node).map(|(_, why)| *why);
        all.min_by_key(|why| self.round_trips[&why.other])
    }
}
