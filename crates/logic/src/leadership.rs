//! Decides whether a node should lead a shard, and which other node should.
//!
//! There is one rule: **a leader hands over to the first voter of the ranking, if that voter ranks above the leader.**
//! Voters are ranked by their `Drawbacks`. Ties are broken by the preferred order, which spreads the leaders over the
//! nodes. Raft uses the same ranking when it must give up the leadership by itself. Separate rules with their own
//! timers would undo each other's transfers.
//!
//! A node is *slow* if another voter reaches a majority much faster, or reaches more voters, for `EVIDENCE` checks.
//! Commit latency is not used, because it also depends on the load, and says nothing about the other voters. A node is
//! *sick* if it is slow, or its disk is full or stalled. It then ranks below healthy nodes for a back-off period.
//!
//! Begin reading at `Policy::check` and `Policy::hand_over`.

mod back_off;
mod measurements;
mod slowness;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use self::measurements::is_much_longer;
pub use self::measurements::{Measurements, Report};
use self::slowness::Comparison;
pub use self::slowness::Slowness;
use crate::ids::{Index, NodeId, ShardId, Term};

/// A node is slow once its slow checks outnumber its good ones by this many. A single pause, however long, affects the
/// samples for fewer checks.
const EVIDENCE: u32 = 10;

/// How long a healthy new leader keeps the leadership. Slowness that begins within this period may be caused by the
/// load of leading.
const SETTLING: Duration = Duration::from_secs(10);

/// The delay before a failed transfer is retried, because each attempt briefly blocks writes. The longer delay applies
/// if the leader is only balancing, or leaving the shard.
const SICK_RETRY: Duration = Duration::from_secs(5);
const HEALTHY_RETRY: Duration = Duration::from_secs(60);

/// How long a leader with a full disk waits for the other members to report whether their disks are full, too.
const FULL_DISK_REPORT_WAIT: Duration = Duration::from_millis(1500);

/// What a replica knows about its shard.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The commit index.
    pub commit: Index,
    /// The last index of the log.
    pub last: Index,
    /// The other members, if this replica leads.
    pub followers: BTreeMap<NodeId, Follower>,
    /// The nodes that an operator keeps from leading.
    pub avoided: BTreeSet<NodeId>,
    /// The members that the shard is moving away from.
    pub leaving: BTreeSet<NodeId>,
    /// The order that spreads the leaders of the shards over the nodes; empty if any node may lead.
    pub preferred: Vec<NodeId>,
    /// For how long the disk of this node has been full.
    pub full_for: Option<Duration>,
    /// Whether the log of this replica has used up its space.
    pub is_log_full: bool,
    /// Whether a write of this replica has been waiting too long for the disk.
    pub is_disk_stalled: bool,
}

/// What a leader knows about another member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Follower {
    /// The match index of the member.
    pub matched: Index,
    /// Whether the member answers the leader.
    pub is_reachable: bool,
    /// Whether Raft would begin a leadership transfer to the member now.
    pub is_ready: bool,
    /// Whether the member has room for the data of the shard.
    pub has_space: bool,
}

/// The drawbacks of a node as the leader, the most serious first. A smaller value is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_unreachable: bool,
    is_stopping: bool,
    has_bad_disk: bool,
    is_avoided: bool,
    is_slow: bool,
    /// Whether the node's log lags, so that a transfer would block writes until it has caught up. A slow leader accepts
    /// that, because its own uplink may be the cause.
    is_behind: bool,
    /// Whether the node is in its back-off period. A leader never counts this against itself, because a healthy leader
    /// has no reason to hand over.
    is_recovering: bool,
    is_leaving: bool,
}

/// Why a leader hands over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The leader's disk is full or has stalled.
    Disk,
    /// An operator has marked the leader's node as avoided.
    Avoided,
    /// Another voter would do much better.
    Slow(Slowness),
    /// The shard is moving away from the leader's node.
    Leaving,
    /// The other node leads too few shards.
    Balance,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Disk => f.write_str("the disk of this node is full or has stalled"),
            Reason::Avoided => f.write_str("this node is avoided"),
            Reason::Slow(why) => why.fmt(f),
            Reason::Leaving => f.write_str("the shard is leaving this node"),
            Reason::Balance => f.write_str("the other node is preferred for this shard"),
        }
    }
}

/// The state of this replica's current term as leader.
#[derive(Debug)]
struct Tenure {
    term: Term,
    since: Duration,
    /// Whether an operator has transferred the leadership to this node.
    is_chosen: bool,
    /// The node's round trip at the time of the operator's transfer, which counts as acceptable.
    accepted: Option<Duration>,
    /// The round trip that leading seems to cause, if the node has been slow ever since it took over.
    caused: Option<Duration>,
    /// The target and the time of the last attempt to hand over. The attempt has either failed or is still running.
    attempt: Option<(NodeId, Duration)>,
}

/// The leadership policy of one replica.
#[derive(Debug)]
pub struct Policy {
    shard: ShardId,
    /// The setting `leaders.hand_over_when_slow`.
    hands_over_when_slow: bool,
    comparison: Comparison,
    evidence: u32,
    /// When the evidence last began to grow.
    onset: Duration,
    /// The commit index at the last check, and at the one before it.
    commits: [Index; 2],
    /// The last index of the log at the last check.
    last: Index,
    /// When an entry last took more than a second to commit.
    late_at: Duration,
    /// The last term in which this replica has known a leader.
    led_term: Term,
    tenure: Option<Tenure>,
}

impl Policy {
    /// Creates the policy of a replica that starts as a follower.
    pub fn new(shard: ShardId, hands_over_when_slow: bool) -> Self {
        Policy {
            shard,
            hands_over_when_slow,
            comparison: Comparison::default(),
            evidence: 0,
            onset: Duration::ZERO,
            commits: [0; 2],
            last: 0,
            late_at: Duration::ZERO,
            led_term: 0,
            tenure: None,
        }
    }

    /// Notes that the term or its leader has changed.
    pub fn note_leader(&mut self, nodes: &Measurements, term: Term, leader: Option<NodeId>, now: Duration) {
        self.tenure = None;
        if leader == Some(nodes.me) {
            let is_chosen = nodes.is_chosen(self.shard, self.led_term);
            if is_chosen {
                self.evidence = 0;
            }
            self.tenure =
                Some(Tenure { term, since: now, is_chosen, accepted: None, caused: None, attempt: None });
        }
        if leader.is_some() {
            self.led_term = term;
        }
    }

    /// Compares the voters. Call it once a second. Returns why this node is slow, if it has been for a while.
    pub fn check(&mut self, nodes: &mut Measurements, facts: &Facts, now: Duration) -> Option<Slowness> {
        self.commits = [facts.commit, self.commits[0]];
        if facts.commit < std::mem::replace(&mut self.last, facts.last) {
            self.late_at = now;
        }
        if facts.is_disk_stalled {
            nodes.note_stalled_disk(now);
        }
        if !self.hands_over_when_slow {
            return None;
        }
        let me = nodes.me;
        if let Some(tenure) = self.tenure.as_mut().filter(|tenure| tenure.is_chosen) {
            tenure.accepted = tenure.accepted.or_else(|| nodes.to_majority(me, &facts.voters));
        }
        let accepted = self.tenure.as_ref().and_then(|tenure| tenure.accepted);
        self.comparison = Comparison::of(nodes, &facts.voters, accepted.unwrap_or_default());
        if let Some(&own) = self.comparison.round_trips.get(&me) {
            for (&node, &round_trip) in &self.comparison.round_trips {
                if is_much_longer(round_trip, own) {
                    nodes.test_uplink_for(node, round_trip, now);
                }
            }
        }
        self.weigh_evidence(me, now);
        // A missing link is a symptom only with enough evidence, because links are briefly missing after each start.
        let has_long_round_trip = self.comparison.slowness(me).is_some_and(|why| why.round_trip().is_some());
        if has_long_round_trip || self.slowness(me).is_some() {
            nodes.back_off.note_symptom(now);
        }
        self.slowness(me)
    }

    /// Counts this check as slow or good. The evidence already grows while another node is testing its uplink, so that
    /// the test does not delay a hand-over.
    fn weigh_evidence(&mut self, me: NodeId, now: Duration) {
        if self.evidence == 0 {
            self.onset = now;
        }
        self.evidence = if self.comparison.suspects.contains(&me) {
            EVIDENCE.min(self.evidence + 1)
        } else {
            self.evidence.saturating_sub(1)
        };
        let round_trip = self.slowness(me).and_then(|why| why.round_trip());
        if let Some(tenure) = &mut self.tenure {
            let follows_takeover = (tenure.since..tenure.since + SETTLING).contains(&self.onset);
            tenure.caused = tenure.caused.or(round_trip).filter(|_| follows_takeover);
        }
    }

    fn slowness(&self, me: NodeId) -> Option<Slowness> {
        self.comparison.slowness(me).filter(|_| self.evidence == EVIDENCE)
    }

    fn own_drawbacks(&self, nodes: &Measurements, facts: &Facts) -> Drawbacks {
        let is_full = facts.full_for.is_some_and(|time| time >= FULL_DISK_REPORT_WAIT || facts.is_log_full);
        Drawbacks {
            has_bad_disk: is_full || nodes.has_stalled_disk(nodes.me),
            is_avoided: facts.avoided.contains(&nodes.me),
            is_slow: self.slowness(nodes.me).is_some(),
            is_leaving: facts.leaving.contains(&nodes.me),
            ..Drawbacks::default()
        }
    }

    fn drawbacks_of(&self, node: NodeId, nodes: &Measurements, facts: &Facts) -> Drawbacks {
        let follower = facts.followers[&node];
        let is_no_remedy = self.slowness(nodes.me).is_some() && !self.would_do_better(node, nodes);
        Drawbacks {
            is_unreachable: !follower.is_reachable,
            is_stopping: nodes.is_stopping(node),
            has_bad_disk: !follower.has_space || nodes.has_stalled_disk(node),
            is_behind: follower.matched < self.commits[1],
            is_avoided: facts.avoided.contains(&node),
            is_slow: self.comparison.slowness(node).is_some() || is_no_remedy,
            is_recovering: nodes.is_recovering(node),
            is_leaving: facts.leaving.contains(&node),
        }
    }

    fn would_do_better(&self, node: NodeId, nodes: &Measurements) -> bool {
        let Some(why) = self.comparison.against(nodes.me, node) else { return false };
        // If this node became slow by taking over, and the other node has recently handed over too, then the load would
        // make any leader slow.
        let caused = self.tenure.as_ref().and_then(|tenure| tenure.caused);
        let is_load = why.round_trip().zip(caused).is_some_and(|(own, caused)| !is_much_longer(own, caused));
        !(is_load && nodes.is_recovering(node))
    }

    /// Returns the other members of a shard that this replica leads, the best successor first.
    pub fn ranking(&self, nodes: &Measurements, facts: &Facts) -> Vec<NodeId> {
        // After a failed transfer, a leader that must hand over prefers another node with the same drawbacks.
        let has_to_go = self.own_drawbacks(nodes, facts) != Drawbacks::default();
        let attempt = self.tenure.as_ref().and_then(|tenure| tenure.attempt);
        let failed = attempt.filter(|_| has_to_go).map(|(to, _)| to);
        let mut ranking: Vec<NodeId> = facts.followers.keys().copied().collect();
        ranking.sort_by_cached_key(|node| {
            let lag = facts.commit.saturating_sub(facts.followers[node].matched);
            let round_trip = self.comparison.round_trips.get(node).copied().unwrap_or(Duration::MAX);
            (
                self.drawbacks_of(*node, nodes, facts),
                failed == Some(*node),
                place(facts, *node),
                round_trip,
                lag,
            )
        });
        ranking
    }

    /// Decides whether this replica hands over now. Returns its successor, and why.
    pub fn hand_over(
        &mut self,
        nodes: &mut Measurements,
        facts: &Facts,
        now: Duration,
    ) -> Option<(NodeId, Reason)> {
        let tenure = self.tenure.as_ref()?;
        let to = self.ranking(nodes, facts).into_iter().find(|node| facts.followers[node].is_ready)?;
        let own = self.own_drawbacks(nodes, facts);
        let other = self.drawbacks_of(to, nodes, facts);
        // Without space at the successor, a transfer would only use up more of the log.
        if other > own || other.has_bad_disk {
            return None;
        }
        let reason = if other < own {
            self.reason(own, other, nodes.me, to)
        } else if own == Drawbacks::default() && self.should_balance(tenure, to, nodes, facts, now) {
            Reason::Balance
        } else {
            return None;
        };
        let pause =
            if matches!(reason, Reason::Leaving | Reason::Balance) { HEALTHY_RETRY } else { SICK_RETRY };
        if tenure.attempt.is_some_and(|(_, at)| now < at + pause) {
            return None;
        }
        if own.has_bad_disk || own.is_slow {
            nodes.back_off.note_hand_over(now);
        }
        self.tenure.as_mut()?.attempt = Some((to, now));
        Some((to, reason))
    }

    /// Returns the most serious drawback that this node has and its successor does not.
    fn reason(&self, own: Drawbacks, other: Drawbacks, me: NodeId, to: NodeId) -> Reason {
        assert!(other < own, "a leader must hand over only to a better node");
        if own.has_bad_disk {
            Reason::Disk
        } else if own.is_avoided && !other.is_avoided {
            Reason::Avoided
        } else if own.is_slow && !other.is_slow {
            Reason::Slow(self.comparison.against(me, to).expect("any other successor counts as slow"))
        } else {
            Reason::Leaving
        }
    }

    /// Whether to hand over to `to` only to spread the leaders. Without balancing, the nodes that have run longest
    /// would end up leading most shards.
    fn should_balance(
        &self,
        tenure: &Tenure,
        to: NodeId,
        nodes: &Measurements,
        facts: &Facts,
        now: Duration,
    ) -> bool {
        // Stagger the shards, so that a node does not hand over all of them at once.
        let turn = Duration::from_millis(100) * (self.shard.0 % 32);
        // An operator who has moved the leadership away to restart a node expects it back afterwards.
        let is_held = tenure.is_chosen && !nodes.has_started_since(to, tenure.since);
        // A transfer takes as long as several commits, so slow commits make it an outage.
        let is_calm = now >= tenure.since.max(self.late_at) + SETTLING + turn;
        place(facts, to) < place(facts, nodes.me) && is_calm && !is_held
    }

    /// Returns the target of a requested transfer: `to`, or else the best voter. Unless this node is stopping, the
    /// request comes from an operator, and the next report tells the target to keep the leadership.
    pub fn request_transfer(
        &self,
        nodes: &mut Measurements,
        facts: &Facts,
        to: Option<NodeId>,
        now: Duration,
    ) -> Option<NodeId> {
        let tenure = self.tenure.as_ref()?;
        let mut voters = self.ranking(nodes, facts);
        voters.retain(|node| facts.voters.contains(node));
        // No voter is ready during a change of the members, which must not hold up a shutdown.
        let best = voters.iter().find(|node| facts.followers[node].is_ready).or(voters.first());
        let to = to.or(best.copied())?;
        if !nodes.is_stopping(nodes.me) {
            nodes.note_choice(self.shard, tenure.term, to, now);
        }
        Some(to)
    }
}

/// Returns the place of a node in the order that spreads the leaders.
fn place(facts: &Facts, node: NodeId) -> usize {
    facts.preferred.iter().position(|preferred| *preferred == node).unwrap_or(usize::MAX)
}
