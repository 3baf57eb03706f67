//! Elections: pre-vote (dissertation, section 9.6), candidacy, and voting (paper, sections 5.2 and 5.4.1).

use std::collections::BTreeMap;
use std::time::Duration;

use super::config::Config;
use super::entry::HardState;
use super::membership::Membership;
use super::membership_change::is_voter;
use super::message::Message;
use super::quorum::{self, Tally};
use super::replica::{LIMIT, Raft, State};
use crate::ids::{LogPosition, NodeId, Term};

/// An election that skips terms hits a particular one with a probability of one in this number.
const MAX_SKIPPED_TERMS: Term = 1 << 24;

impl Raft {
    /// Starts an election because no leader was heard from, and no earlier election was decided, in time.
    ///
    /// An election needs two disk writes, one after the other: the vote of the candidate, and those of the others. If
    /// they took longer than the timeout, each election would be interrupted by the next one. So a candidate waits
    /// twice as long after each undecided election, and a replica starts none while a vote is being written, because
    /// this vote may decide the current one.
    pub(super) fn on_election_timeout(&mut self) {
        if let Some(leader) = self.leader.filter(|_| self.can_campaign()) {
            // The timer was set by the tick before the leader's message, and the contact counts from the next one.
            if self.now < self.contact_end() {
                self.election_at = self.contact_end();
            } else {
                self.begin_succession(leader, self.contact_end());
            }
            if self.now < self.election_at {
                return;
            }
        }
        if let State::Candidate { pre, undecided, .. } = &mut self.state {
            // A pre-vote writes nothing. If it is undecided, a majority is not reachable.
            *undecided = if *pre { 0 } else { *undecided + 1 };
        }
        if self.hard_state_is_durable() {
            self.on_campaign();
        } else {
            self.reset_election_timer();
        }
    }

    /// Sets whether an election of this replica skips a random number of terms. Either is safe.
    #[doc(hidden)]
    pub fn skip_terms(&mut self, skips: bool) {
        self.skips_terms = skips;
    }

    /// Returns how many elections of this candidate in a row were not decided in time; 0 for other roles.
    pub(super) fn undecided_elections(&self) -> u32 {
        match self.state {
            State::Candidate { undecided, .. } => undecided,
            _ => 0,
        }
    }

    /// Starts a pre-vote after an election timeout or at the caller's request, unless a lease may still be valid.
    pub(super) fn on_campaign(&mut self) {
        self.reset_election_timer();
        if matches!(self.state, State::Leader(_)) || self.may_support_lease() || !self.can_campaign() {
            return;
        }
        self.leader = None;
        let votes = BTreeMap::from([(self.config.id, true)]);
        let undecided = self.undecided_elections();
        self.state = State::Candidate { pre: true, votes, undecided };
        self.request_pre_votes();
        self.count_votes();
    }

    /// Asks the voters that have not answered the current pre-vote, if there is one. That is safe at any time.
    #[doc(hidden)]
    pub fn request_pre_votes(&mut self) {
        let State::Candidate { pre: true, votes, .. } = &self.state else { return };
        let mut silent = self.other_voters();
        silent.retain(|voter| !votes.contains_key(voter));
        let body = Message::RequestVote { last: self.log.last(), pre: true, transfer: false };
        for voter in silent {
            // The request names the next term without entering it. So a replica that is cut off does not raise its
            // term, and does not depose the leader when it returns.
            self.send_in_term(voter, self.hard_state.term + 1, body.clone());
        }
    }

    /// The leader asked this replica to take over (dissertation, section 3.10).
    pub(super) fn on_timeout_now(&mut self, from: NodeId) {
        if self.leader == Some(from) && matches!(self.state, State::Follower) && self.can_campaign() {
            self.become_candidate(true);
        }
    }

    /// Whether this replica may start an election. Voters may. So may a voter whose removal is not committed yet,
    /// although its own vote does not count: it may be the only replica with the entries that complete the change
    /// (dissertation, section 4.2.2).
    ///
    /// A new replica that is catching up may find memberships in its log in which an earlier incarnation was a voter.
    /// Those do not count.
    pub(super) fn can_campaign(&self) -> bool {
        let Config { id, birth, .. } = self.config;
        let is_voter = |membership: &Membership| {
            is_voter(membership, id) && (membership.birth(id) == Some(birth) || mutant!(VotesOfFormerReplica))
        };
        let commit = self.log.commit();
        let counts_until_committed =
            || self.history.current_index() > commit && self.history.at(commit).is_some_and(is_voter);
        !self.has_withdrawn
            && self.hard_state.term < LIMIT
            && (is_voter(self.history.current()) || counts_until_committed())
    }

    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        let membership = self.history.current();
        membership
            .voters
            .union(&membership.outgoing)
            .copied()
            .filter(|node| *node != self.config.id)
            .collect()
    }

    /// Starts an election in a new term. Vote requests are sent, and the own vote counts, once the term and vote are
    /// durable.
    fn become_candidate(&mut self, transfer: bool) {
        assert!(!matches!(self.state, State::Leader(_)), "a leader must step down before it campaigns");
        let skipped = if self.skips_terms { self.rng.u64(..MAX_SKIPPED_TERMS) } else { 0 };
        let term = (self.hard_state.term + 1 + skipped).min(LIMIT);
        self.set_hard_state(HardState { term, vote: Some(self.config.id) });
        self.reset_election_timer();
        self.leader = None;
        self.confirmed_round = 0;
        let undecided = self.undecided_elections();
        self.state = State::Candidate { pre: false, votes: BTreeMap::new(), undecided };
        let body = Message::RequestVote { last: self.log.last(), pre: false, transfer };
        for voter in self.other_voters() {
            if mutant!(CampaignsBeforeSync) {
                self.send(voter, body.clone());
            } else {
                self.send_when_durable(voter, body.clone());
            }
        }
        self.send_when_durable(self.config.id, Message::VoteReply { pre: false, granted: true });
    }

    /// A pre-vote was granted. `term` is that of the election that may follow.
    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: Term) {
        if term == self.hard_state.term + 1 {
            self.on_vote(from, true, true);
        }
    }

    pub(super) fn on_vote(&mut self, from: NodeId, pre: bool, granted: bool) {
        // Learners and removed nodes are part of no majority (dissertation, section 4.2.1).
        if !is_voter(self.history.current(), from) {
            return;
        }
        if let State::Candidate { pre: asked, votes, .. } = &mut self.state
            && *asked == pre
        {
            votes.insert(from, granted);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let State::Candidate { pre, votes, .. } = &self.state else { return };
        match quorum::tally(self.history.current(), |node| votes.get(&node).copied()) {
            Tally::Pending => {}
            Tally::Lost => self.become_follower(self.hard_state.term, None),
            Tally::Won if *pre => self.become_candidate(false),
            Tally::Won => self.become_leader(),
        }
    }

    /// Whether this replica ignores the candidate because it has heard from a leader recently (dissertation, section
    /// 4.2.3). The leader itself may be elected again after a restart.
    fn disregards_candidate(&self, candidate: NodeId) -> bool {
        match self.state {
            State::Leader(_) => true,
            _ if mutant!(ElectsUnderALeader) => false,
            _ => self.leader != Some(candidate) && self.has_recent_leader(),
        }
    }

    /// Whether a leader may hold a lease that relies on this replica. Until it expires, this replica must not start
    /// an election either.
    fn may_support_lease(&self) -> bool {
        self.now < self.promise_end() || (self.config.lease_reads && self.has_recent_leader())
    }

    fn has_recent_leader(&self) -> bool {
        if self.succession.is_some() {
            return self.now < self.promise_end();
        }
        self.now < self.contact_end()
    }

    /// Returns the time from which the last leader counts as silent.
    fn contact_end(&self) -> Duration {
        let timeouts = &self.config.timeouts;
        let idle_grace = if self.leader_is_idle { timeouts.idle_grace() } else { Duration::ZERO };
        self.heard.at.map_or(Duration::ZERO, |at| at.saturating_add(timeouts.leader_contact + idle_grace))
    }

    pub(super) fn on_request_vote(
        &mut self,
        from: NodeId,
        term: Term,
        last: LogPosition,
        pre: bool,
        transfer: bool,
    ) {
        let refuse = Message::VoteReply { pre, granted: false };
        if term < self.hard_state.term {
            return self.send(from, refuse);
        }
        if !transfer && self.disregards_candidate(from) {
            // A pre-vote is refused, but a real vote request is not answered: a reply in the current term would be
            // useless, and adopting the candidate's term would depose the leader.
            return if pre {
                self.send(from, refuse)
            };
        }
        if pre && self.prefers_other_candidate(from, term, last) {
            return self.send(from, refuse);
        }
        if term > self.hard_state.term && !pre {
            self.become_follower(term, None);
        }
        // A replica votes for one candidate per term, and repeats that vote if its reply was lost (paper, section 5.2).
        // Only a pre-vote can still be for a later term here, in which no vote is cast yet.
        let can_vote = match self.hard_state.vote {
            _ if term > self.hard_state.term => true,
            Some(candidate) => candidate == from || mutant!(VotesTwice),
            None => self.leader.is_none_or(|leader| leader == from),
        };
        // The election restriction: a committed entry is on a majority, so every winner needs the vote of a replica
        // that has it, and this comparison then ensures that the winner has it, too (paper, section 5.4.1).
        let own = self.log.last();
        let is_up_to_date = (last.term, last.index) >= (own.term, own.index)
            || (mutant!(VotesForOlderLog) && last.index > own.index)
            || (mutant!(VotesForShorterLog) && last.term == own.term);
        let granted = can_vote && is_up_to_date;
        if !granted {
            self.send(from, refuse);
        } else if pre {
            self.send_in_term(from, term, Message::VoteReply { pre, granted });
        } else {
            assert_eq!(term, self.hard_state.term, "a vote must be cast in the current term");
            self.set_hard_state(HardState { term, vote: Some(from) });
            self.reset_election_timer();
            if mutant!(VotesBeforeSync) {
                return self.send(from, Message::VoteReply { pre, granted });
            }
            // If a crash could erase the vote, this replica might vote again in the term (dissertation, section 3.8).
            self.send_when_durable(from, Message::VoteReply { pre, granted });
        }
    }
}
