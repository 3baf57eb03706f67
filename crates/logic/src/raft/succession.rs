//! The election after an alarm: the leader has been silent for an election timeout, or its process seems to have ended.
//!
//! The alarm may be false, so it only ends this replica's own loyalty to the leader. The election is an ordinary one
//! with a pre-vote: it needs a majority of replicas that have all had the alarm, and none of them takes part before its
//! [promise](Raft::promise_end) has ended.
//!
//! Random timeouts would delay it, so the replicas prevent a split vote with an agreed order: the most up-to-date log
//! first, and among equal logs a priority that differs from shard to shard. They do not know each other's logs, so they
//! take turns by priority, and correct the order when they are asked for a pre-vote.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::message::Message;
use super::replica::{Raft, State};
use crate::ids::{Index, LogPosition, NodeId, Term};

/// The time between the turns of two replicas. It only saves messages, so it need not exceed a round trip.
const TURN: Duration = Duration::from_millis(3);

/// The claim of a replica to succeed the leader: its last log position, and its priority. The greatest one should win.
type Candidacy = (Term, Index, u64);

/// The state of a replica that has lost its leader, until it hears from one again.
#[derive(Debug)]
pub(super) struct Succession {
    /// The term of the lost leader.
    term: Term,
    /// When the order stops to apply, because the best candidate may be unable to win.
    until: Duration,
    /// The claim of the candidate to which this replica has yielded.
    yielded_to: Option<Candidacy>,
}

impl Raft {
    /// Reports that the process of `node` seems to have ended. If it is the leader, an election follows without the
    /// election timeout, as soon as no lease can be valid. If it is a follower, the leader does not hand over to it. A
    /// false or repeated report is safe. Like [`Raft::step`], it must be followed by a tick and by [`Raft::ready`].
    pub fn suspect(&mut self, node: NodeId) {
        if !mutant!(HandsOverToDeadNode) {
            self.suspect_follower(node);
        }
        if !self.has_stopped && self.leader == Some(node) && matches!(self.state, State::Follower) {
            self.begin_succession(node, self.now);
        }
    }

    /// Stops following the leader, and sets the election timer to the turn of this replica.
    pub(super) fn begin_succession(&mut self, leader: NodeId, alarm_at: Duration) {
        let term = self.hard_state.term;
        let own = self.priority(self.config.id);
        self.become_follower(term, None);
        let start = self.promise_end().max(alarm_at);
        let until = start.saturating_add(self.config.timeouts.election.start);
        self.succession = Some(Succession { term, until, yielded_to: None });
        let is_ahead = |other: &&NodeId| **other != leader && self.priority(**other) > own;
        let ahead = self.other_voters().iter().filter(is_ahead).count();
        self.election_at = start.saturating_add(TURN * ahead as u32);
    }

    /// Returns the time until which the lease of a leader may rely on this replica.
    pub(super) fn promise_end(&self) -> Duration {
        match self.promised.at {
            Some(at) if !mutant!(AlarmEndsLease) => at.saturating_add(self.config.timeouts.leader_contact),
            _ => Duration::ZERO,
        }
    }

    /// Applies the order to a request for a pre-vote. Returns whether it must be refused because there is a better
    /// candidate. If that is this replica, it asks for a pre-vote in turn; otherwise it yields.
    pub(super) fn prefers_other_candidate(&mut self, from: NodeId, term: Term, last: LogPosition) -> bool {
        let now = self.now;
        let current = self.hard_state.term;
        let own_last = self.log.last();
        let claim = (last.term, last.index, self.priority(from));
        let own = (own_last.term, own_last.index, self.priority(self.config.id));
        let is_better = own > claim && self.can_campaign();
        let applies = |it: &&mut Succession| it.term == current && term == current + 1 && now < it.until;
        let Some(succession) = self.succession.as_mut().filter(applies) else { return false };
        if succession.yielded_to > Some(claim) {
            return true;
        }
        if !is_better {
            succession.yielded_to = Some(claim);
            self.become_follower(current, None);
            self.reset_election_timer();
        } else if matches!(self.state, State::Follower) {
            self.on_campaign();
        } else {
            // It may have refused this replica before it had the alarm.
            self.send_in_term(
                from,
                term,
                Message::RequestVote { last: own_last, pre: true, transfer: false },
            );
        }
        is_better
    }

    /// A hash spreads the shards of a lost node over the others, and does not depend on the membership, about which the
    /// replicas may disagree.
    fn priority(&self, node: NodeId) -> u64 {
        xxh3_64_with_seed(&node.0.to_le_bytes(), u64::from(self.config.shard.0))
    }
}
