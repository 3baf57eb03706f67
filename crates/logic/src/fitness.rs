//! Decides whether a leader is so slow that another voter should lead.
//!
//! Each node measures its round trips to the others once a second, and tells them the results. They include the time
//! for which either process does not run, so they show a crawling node as well as slow links. A leader needs its round
//! trip to a majority for each commit. A voter is *slow* while another one would need much less. A leader also
//! hands over if it has lost its link to a voter that another one reaches, because that voter gets no entries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, ShardId};

/// The number of samples of a round trip. The third longest counts, so two outliers have no effect.
const SAMPLES: usize = 9;
const OUTLIERS: usize = 2;
/// Measurements expire after this time.
const MAX_AGE: Duration = Duration::from_secs(5);

/// A voter is slow if it needs this many times as long as another one, plus the margin.
const FACTOR: u32 = 3;
const MARGIN: Duration = Duration::from_millis(25);

/// A leader hands over when it has been slow at this many more checks than not. One pause, however long, spoils the
/// samples for fewer checks.
const EVIDENCE: u32 = 10;
/// A voter gets no leadership from the balancer for this time after it was last slow.
const PROBATION: Duration = Duration::from_secs(30);

/// The time after a hand-over in which the next leaders of the shard stay. It doubles if the next hand-over follows
/// within twice this time: the load of leading may be what makes a node slow.
const FIRST_HOLD: Duration = Duration::from_secs(64);
const LONGEST_HOLD: Duration = Duration::from_secs(1024);

/// Two reports of a hold that differ by less are of the same hand-over.
const LONGEST_DELAY: Duration = Duration::from_secs(3);

/// What a node tells its peers with each probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Its round trips.
    pub round_trips_ms: BTreeMap<NodeId, u32>,
    /// The recent hand-overs that it knows: the age of each, and the length of its hold.
    pub holds_ms: BTreeMap<ShardId, (u32, u32)>,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    length: Duration,
    /// When it is forgotten, which is twice its length after its start.
    expires_at: Duration,
}

/// The round trips between all nodes, and the recent hand-overs, as one node knows them.
#[derive(Debug)]
pub struct RoundTrips {
    me: NodeId,
    samples: BTreeMap<NodeId, VecDeque<Duration>>,
    /// By the node that has measured, and its peer: the round trip, and when it became known.
    known: BTreeMap<(NodeId, NodeId), (Duration, Duration)>,
    holds: BTreeMap<ShardId, Hold>,
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

impl RoundTrips {
    /// Begins without measurements.
    pub fn new(me: NodeId) -> Self {
        RoundTrips { me, samples: BTreeMap::new(), known: BTreeMap::new(), holds: BTreeMap::new() }
    }

    /// Records the answer to a probe.
    pub fn add_sample(&mut self, node: NodeId, round_trip: Duration, now: Duration) {
        let samples = self.samples.entry(node).or_default();
        samples.truncate(SAMPLES - 1);
        samples.push_front(round_trip);
        let mut sorted = Vec::from(samples.clone());
        sorted.sort_unstable();
        self.known.insert((self.me, node), (sorted[sorted.len().saturating_sub(OUTLIERS + 1)], now));
    }

    /// Forgets what has expired, and returns the report for the next probes.
    pub fn report(&mut self, now: Duration) -> Report {
        self.known.retain(|_, (_, at)| now < *at + MAX_AGE);
        self.holds.retain(|_, hold| now < hold.expires_at);
        let own = self.known.iter().filter(|((from, _), _)| *from == self.me);
        let age = |hold: &Hold| (now + 2 * hold.length).saturating_sub(hold.expires_at);
        Report {
            round_trips_ms: own.map(|((_, to), (time, _))| (*to, millis(*time))).collect(),
            holds_ms: self
                .holds
                .iter()
                .map(|(shard, it)| (*shard, (millis(age(it)), millis(it.length))))
                .collect(),
        }
    }

    /// Records the report of a peer.
    pub fn receive(&mut self, from: NodeId, report: Report, now: Duration) {
        self.known.retain(|(node, _), _| *node != from);
        for (to, time_ms) in report.round_trips_ms {
            self.known.insert((from, to), (Duration::from_millis(time_ms.into()), now));
        }
        for (shard, (age_ms, length_ms)) in report.holds_ms {
            let age = Duration::from_millis(age_ms.into());
            let length = Duration::from_millis(length_ms.into()).min(LONGEST_HOLD);
            // The same hold comes back with each report, later by the delay of the link, and must not prolong itself.
            let expires_at = (now + 2 * length).saturating_sub(age);
            if age < length
                && self.holds.get(&shard).is_none_or(|known| known.expires_at + LONGEST_DELAY < expires_at)
            {
                self.holds.insert(shard, Hold { length, expires_at });
            }
        }
    }

    fn is_held(&self, shard: ShardId, now: Duration) -> bool {
        self.holds.get(&shard).is_some_and(|hold| now + hold.length < hold.expires_at)
    }

    fn hold(&mut self, shard: ShardId, now: Duration) {
        let length = match self.holds.get(&shard) {
            Some(last) if self.is_held(shard, now) => last.length,
            Some(last) => LONGEST_HOLD.min(2 * last.length),
            None => FIRST_HOLD,
        };
        self.holds.insert(shard, Hold { length, expires_at: now + 2 * length });
    }

    fn reach(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        voters
            .iter()
            .copied()
            .filter(|other| *other == node || self.known.contains_key(&(node, *other)))
            .collect()
    }

    /// Returns how long a voter needs to hear from a majority; `None` if that is not known, or if it is alone.
    fn to_majority(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> Option<Duration> {
        // A crawling node sends its probes while it runs, so only the other direction shows its pauses.
        let between =
            |other: &NodeId| Some(self.known.get(&(node, *other))?.0.max(self.known.get(&(*other, node))?.0));
        let mut times: Vec<Duration> = voters.iter().filter_map(between).collect();
        times.sort_unstable();
        times.get((voters.len() / 2).checked_sub(1)?).copied()
    }
}

/// Why a voter should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowness {
    /// The voter that would do better.
    pub faster_node: NodeId,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The round trips of both to a majority.
    RoundTrip { own: Duration, faster: Duration },
    /// Only the other one reaches this voter.
    LostLink(NodeId),
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let other = self.faster_node;
        match self.cause {
            Cause::RoundTrip { own, faster } => {
                write!(
                    f,
                    "it needs {} ms to reach a majority, and {other} {} ms",
                    millis(own),
                    millis(faster).max(1)
                )
            }
            Cause::LostLink(node) => write!(f, "it gets no answer from {node}, but {other} does"),
        }
    }
}

/// What one replica has seen of the voters of its shard.
#[derive(Debug, Default)]
pub struct Fitness {
    /// The round trip of each voter to a majority, the shortest first.
    ranking: Vec<(Duration, NodeId)>,
    /// The voters from which each voter gets answers, and itself.
    reach: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When each voter was last slow.
    slow_at: BTreeMap<NodeId, Duration>,
    evidence: u32,
    /// Whether this leader has begun a hand-over, which has failed if it still leads.
    has_tried: bool,
}

impl Fitness {
    /// Compares the voters. Call it once a second. Returns why this node is slow, if it has been for a while.
    pub fn check(
        &mut self,
        trips: &RoundTrips,
        voters: &BTreeSet<NodeId>,
        now: Duration,
    ) -> Option<Slowness> {
        self.ranking =
            voters.iter().filter_map(|node| Some((trips.to_majority(*node, voters)?, *node))).collect();
        self.ranking.sort_unstable();
        self.reach = voters.iter().map(|node| (*node, trips.reach(*node, voters))).collect();
        self.slow_at.retain(|_, at| now < *at + PROBATION);
        for node in voters {
            if self.slowness(*node, |_| true).is_some() {
                self.slow_at.insert(*node, now);
            }
        }
        let slowness = self.unfitness(trips.me, |_| true);
        self.evidence = if slowness.is_some() {
            EVIDENCE.min(self.evidence + 1)
        } else {
            self.evidence.saturating_sub(1)
        };
        slowness.filter(|_| self.evidence == EVIDENCE)
    }

    /// Notes that this replica has got another role or leader.
    pub fn note_new_role(&mut self) {
        self.has_tried = false;
    }

    /// Whether a voter has been slow lately, or lacks a link.
    pub fn is_on_probation(&self, node: NodeId) -> bool {
        self.slow_at.contains_key(&node) || self.lost_link(node, |_| true).is_some()
    }

    /// Decides whether the leader hands over now, and to which of the voters that are able to take over.
    pub fn hand_over(
        &mut self,
        trips: &mut RoundTrips,
        shard: ShardId,
        able: &[NodeId],
        now: Duration,
    ) -> Option<Slowness> {
        if self.evidence < EVIDENCE || (trips.is_held(shard, now) && !self.has_tried) {
            return None;
        }
        let slowness = self.unfitness(trips.me, |node| able.contains(&node))?;
        trips.hold(shard, now);
        // Each attempt briefly blocks writes, so the next one needs new evidence.
        self.evidence = EVIDENCE / 2;
        self.has_tried = true;
        Some(slowness)
    }

    fn unfitness(&self, node: NodeId, counts: impl Fn(NodeId) -> bool) -> Option<Slowness> {
        self.slowness(node, &counts).or_else(|| self.lost_link(node, &counts))
    }

    fn lost_link(&self, node: NodeId, counts: impl Fn(NodeId) -> bool) -> Option<Slowness> {
        let own = self.reach.get(&node)?;
        self.ranking.iter().find_map(|&(_, other)| {
            let missing = *self.reach[&other].difference(own).next()?;
            let is_better = self.reach[&other].is_superset(own) && !self.slow_at.contains_key(&other);
            (is_better && counts(other))
                .then_some(Slowness { faster_node: other, cause: Cause::LostLink(missing) })
        })
    }

    fn slowness(&self, node: NodeId, counts: impl Fn(NodeId) -> bool) -> Option<Slowness> {
        let (own, _) = *self.ranking.iter().find(|(_, voter)| *voter == node)?;
        let (faster, faster_node) = *self.ranking.iter().find(|(_, voter)| counts(*voter))?;
        (own > faster * FACTOR + MARGIN)
            .then_some(Slowness { faster_node, cause: Cause::RoundTrip { own, faster } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs three nodes, of which n1 leads first. `delay_ms` gets the second, the leader and a node, and returns what
    /// that node adds to its round trips. Returns the seconds of the hand-overs.
    fn hand_overs(seconds: u64, delay_ms: impl Fn(u64, NodeId, NodeId) -> u64) -> Vec<u64> {
        let ids = [1, 2, 3].map(NodeId);
        let mut nodes = ids.map(|id| (RoundTrips::new(id), Fitness::default()));
        let mut leader = ids[0];
        let mut found = Vec::new();
        for second in 0..seconds {
            let now = Duration::from_secs(second);
            let reports = nodes.each_mut().map(|(trips, _)| (trips.me, trips.report(now)));
            for (trips, fitness) in &mut nodes {
                let me = trips.me;
                for (other, report) in reports.iter().filter(|(other, _)| *other != me) {
                    let delay = Duration::from_millis(
                        1 + delay_ms(second, leader, me) + delay_ms(second, leader, *other),
                    );
                    trips.add_sample(*other, delay, now);
                    trips.receive(*other, report.clone(), now + delay / 2);
                }
                fitness.check(trips, &ids.into(), now);
            }
            let (trips, fitness) = &mut nodes[leader.0 as usize - 1];
            if let Some(slowness) = fitness.hand_over(trips, ShardId(1), &ids, now) {
                assert!(fitness.is_on_probation(leader));
                fitness.note_new_role();
                leader = slowness.faster_node;
                found.push(second);
            }
        }
        found
    }

    #[test]
    fn only_a_lasting_and_large_difference_moves_the_leader() {
        let with_first = |ms, seconds: std::ops::Range<u64>| {
            hand_overs(
                200,
                |second, _, node| if node == NodeId(1) && seconds.contains(&second) { ms } else { 0 },
            )
        };
        assert_eq!(with_first(100, 20..200), [31]);
        assert!(with_first(900, 20..23).is_empty());
        assert!(with_first(20, 20..200).is_empty());
        assert!(hand_overs(200, |_, _, _| 100).is_empty(), "all are equally slow");
    }

    #[test]
    fn a_lost_link_moves_the_leader_and_a_dead_voter_does_not() {
        let verdict = |reached_by_n2: &[u64]| {
            let ids = [1, 2, 3].map(NodeId);
            let now = Duration::ZERO;
            let mut trips = RoundTrips::new(ids[0]);
            let mut fitness = Fitness::default();
            let round_trips_ms = reached_by_n2.iter().map(|node| (NodeId(*node), 1)).collect();
            trips.add_sample(ids[1], Duration::from_millis(1), now);
            trips.receive(ids[1], Report { round_trips_ms, ..Report::default() }, now);
            for _ in 0..EVIDENCE {
                fitness.check(&trips, &ids.into(), now);
            }
            fitness.hand_over(&mut trips, ShardId(1), &ids, now).map(|why| why.to_string())
        };
        assert_eq!(verdict(&[1, 3]).as_deref(), Some("it gets no answer from n3, but n2 does"));
        assert_eq!(verdict(&[1]), None);
    }

    #[test]
    fn slowness_that_follows_the_leader_moves_it_less_and_less_often() {
        let seconds = hand_overs(3600, |_, leader, node| if node == leader { 100 } else { 0 });
        let minutes: Vec<u64> = seconds.windows(2).map(|pair| (pair[1] - pair[0]) / 60).collect();
        assert_eq!(minutes, [1, 2, 4, 8, 17, 17]);
    }
}
