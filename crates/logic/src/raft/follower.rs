//! The follower: appends the leader's entries and acknowledges them (paper, section 5.3).

use super::entry::Entry;
use super::message::{AppendOutcome, Message};
use super::output::DataLoss;
use super::read::Round;
use super::replica::{LIMIT, Raft, State};
use crate::ids::{Index, LogPosition, NodeId, Term};

impl Raft {
    /// Handles contact from the leader of the current term. Returns `false` if `from` cannot be that leader.
    pub(super) fn follow(&mut self, from: NodeId) -> bool {
        // A term has at most one leader (paper, section 5.2), so a second one is invalid input.
        let contradicted = self.leader.is_some_and(|leader| leader != from);
        if matches!(self.state, State::Leader(_)) || contradicted {
            return false;
        }
        self.become_follower(self.hard_state.term, Some(from));
        self.heard.note(self.now);
        self.leader_is_idle = false;
        self.succession = None;
        // The order of succession prevents a split vote, so this timeout need not be random.
        self.election_at = self.now.saturating_add(self.config.timeouts.election.start);
        true
    }

    /// Answers a message of an earlier term, so that a former leader learns that it was replaced.
    pub(super) fn reject_stale_leader(&mut self, from: NodeId, body: &Message) {
        match body {
            Message::Append { prev, .. } => {
                let hint = LogPosition::default();
                let outcome = AppendOutcome::Rejected { prev: prev.index, hint };
                // Rounds are numbered from 0 in each term, and the sender may also lead the current one.
                self.send(from, Message::AppendReply { outcome, round: 0 });
            }
            Message::SnapshotChunk(chunk) => {
                self.send(from, Message::SnapshotReply { last: chunk.meta.last, next: 0, installed: false });
            }
            _ => {}
        }
    }

    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        prev: LogPosition,
        entries: Vec<Entry>,
        commit: Index,
        round: u64,
        acknowledged: Index,
    ) {
        let is_valid = is_consistent(prev, &entries, self.hard_state.term);
        if !is_valid || !self.follow(from) {
            return;
        }
        if Round::from_id(round).extends_lease.unwrap_or(self.config.lease_reads) {
            self.promised.note(self.now);
        }
        // Every leader has all committed entries (paper, section 5.4.3), unless disks have lost some. Checking this
        // first keeps `merge` from replacing a committed entry.
        if self.contradicts_commit(prev, &entries) {
            let committed = self.log.position(self.log.commit()).expect("the commit index is in the log");
            return self.stop_after_loss(DataLoss::Elsewhere { leader: from, committed });
        }
        let loss = DataLoss::Here { leader: from, acknowledged, last: self.log.last() };
        if acknowledged > self.log.last().index && !mutant!(ServesAfterLoss) {
            return self.stop_after_loss(loss);
        }
        let is_heartbeat = entries.is_empty();
        match self.merge(prev, entries, commit) {
            Some(matched) => {
                assert!(matched <= self.log.last().index, "only entries in the log can match the leader's");
                // The leader waits for no answer if it only announces a commit index. Each heartbeat has a new round.
                let is_announcement = is_heartbeat
                    && round <= self.confirmed_round
                    && matched <= self.matched
                    && commit.min(matched) > self.log.commit();
                self.matched = self.matched.max(matched);
                // Entries after `matched` may be left from a deposed leader, so the commit index of this one does not
                // apply to them (paper, figure 2, AppendEntries, step 5).
                let checked = if mutant!(CommitsWhatItDidNotCheck) { self.log.last().index } else { matched };
                self.log.commit_to(commit.min(checked));
                if is_heartbeat && commit == self.log.last().index {
                    self.leader_is_idle = true;
                    self.election_at = self.election_at.saturating_add(self.config.timeouts.idle_grace());
                }
                if !is_announcement {
                    self.acknowledge(from, matched, round, is_heartbeat);
                }
            }
            None if prev.index <= acknowledged && !mutant!(ServesAfterLoss) => self.stop_after_loss(loss),
            None => {
                // The hint lets the leader skip a whole term per round trip (paper, end of section 5.3). It need not go
                // below the commit index, up to which the logs match.
                let retry = self.log.find_conflict_by_term(prev.index, prev.term).max(self.log.commit());
                let hint = self.log.position(retry).expect("the index is in the log");
                let outcome = AppendOutcome::Rejected { prev: prev.index, hint };
                // The rejection itself promises nothing. With leases enabled, confirming the round does, and this
                // replica must not forget the term in a crash.
                let round = if self.hard_state_is_durable() { round } else { 0 };
                self.confirmed_round = self.confirmed_round.max(round);
                self.send(from, Message::AppendReply { outcome, round });
            }
        }
    }

    /// Stops this replica because acknowledged entries are lost. If it lost them itself, it may have forgotten votes,
    /// too. If others did, following their leader would overwrite the last copy.
    ///
    /// Delayed or reordered messages cannot cause this. What a replica acknowledges in a term is not replaced in that
    /// term, and is durable before the leader hears of it; and every leader has all committed entries.
    fn stop_after_loss(&mut self, loss: DataLoss) {
        self.has_stopped = true;
        self.output.loss = Some(loss);
    }

    /// Whether an append contradicts a committed entry. For compacted entries it is only known that their terms do
    /// not exceed that of the base.
    fn contradicts_commit(&self, prev: LogPosition, entries: &[Entry]) -> bool {
        let base = self.log.base();
        let commit = self.log.commit();
        let positions = std::iter::once(prev).chain(entries.iter().map(Entry::position));
        positions.take_while(|at| at.index <= commit).any(|at| match self.log.term_at(at.index) {
            Some(term) => term != at.term,
            None => at.term > base.term,
        })
    }

    /// Appends the entries that are missing or different, as long as the log is not full. Matching entries are kept,
    /// because this may be a delayed duplicate (paper, figure 2, AppendEntries, steps 2 to 4). Returns the last index
    /// up to which the log matches the leader's, or `None` if `prev` does not match.
    fn merge(&mut self, prev: LogPosition, entries: Vec<Entry>, leader_commit: Index) -> Option<Index> {
        let commit = self.log.commit();
        // Committed entries match the log of every later leader, so there is no need to compare entries below the
        // commit index, and many of them are compacted.
        let is_there = mutant!(IgnoresTermOfPrevious) && self.log.term_at(prev.index).is_some();
        if prev.index >= commit && self.log.term_at(prev.index) != Some(prev.term) && !is_there {
            // If the log is full, accept nothing new instead of rejecting: a rejection would make the leader send the
            // same entries again.
            let has_no_more = self.is_full() && self.matched == self.log.last().index;
            return has_no_more.then_some(self.matched);
        }
        let is_known = |entry: &Entry| {
            let is_equal = self.log.term_at(entry.index) == Some(entry.term);
            entry.index <= commit || (is_equal && !mutant!(TruncatesOnRepetition))
        };
        let known = entries.iter().take_while(|entry| is_known(entry)).count();
        // An entry with another term conflicts, and so do all after it (paper, section 5.3). A membership among them is
        // undone with them (dissertation, section 4.1).
        if let Some(first) = entries.get(known)
            && first.index <= self.log.last().index
        {
            if !mutant!(TruncatedMembershipStays) {
                self.history.truncate(first.index - 1);
            }
            self.log.truncate(first.index - 1);
        }
        // If other disks were rolled back, the leader may have its own entries where this log is committed. They must
        // be compared before they count as stored here.
        let is_of_leader = self.log.term_at(commit) == Some(self.hard_state.term);
        let shared = if is_of_leader { commit } else { commit.min(leader_commit) };
        let mut matched = shared.max(prev.index + known as u64);
        for entry in entries.into_iter().skip(known) {
            if self.is_full() {
                break;
            }
            matched = entry.index;
            self.append(entry);
        }
        Some(matched)
    }

    /// Whether the log can take no more entries until a snapshot allows it to be compacted. Only committed entries
    /// count, because they can be applied. Later ones may need further entries before they can be committed, and the
    /// leader limits their size.
    ///
    /// The log is never full until the leader has committed an entry of its term, because it needs one to serve reads,
    /// or until a new replica has received the membership of its shard, because it needs that to take a snapshot.
    fn is_full(&self) -> bool {
        let commit = self.log.commit();
        self.log.committed_bytes() >= self.config.max_log_bytes
            && self.log.term_at(commit) == Some(self.hard_state.term)
            && self.snapshot_meta(commit).is_some()
    }

    /// Acknowledges the durable entries now, and the others once they are durable. A heartbeat, or an append with a
    /// new heartbeat round, is always answered at once, so that neither leadership nor reads wait for this disk.
    fn acknowledge(&mut self, to: NodeId, matched: Index, round: u64, is_heartbeat: bool) {
        let reply = |matched| Message::AppendReply { outcome: AppendOutcome::Accepted { matched }, round };
        // The leader counts an acknowledgement towards a commit, so it must survive a crash (dissertation, section
        // 3.8).
        let durable = if mutant!(AcknowledgesBeforeSync) { matched } else { self.log.durable() };
        let is_due = is_heartbeat || round > self.confirmed_round;
        if self.hard_state_is_durable() && (matched <= durable || is_due) {
            self.confirmed_round = self.confirmed_round.max(round);
            self.send(to, reply(matched.min(durable)));
            if matched <= durable {
                return;
            }
        }
        self.send_when_durable(to, reply(matched));
    }
}

/// Whether an append could come from a leader of `term`.
fn is_consistent(prev: LogPosition, entries: &[Entry], term: Term) -> bool {
    let mut last = prev;
    prev.index <= LIMIT
        && prev.term <= term
        && (prev.index == 0) == (prev.term == 0)
        && entries.iter().all(|entry| {
            let follows =
                entry.index == last.index + 1 && entry.term >= last.term.max(1) && entry.term <= term;
            last = entry.position();
            follows
        })
}
