//! The state of a replica, its interface, and the term check for incoming messages. The behaviour of each role is in
//! the sibling modules.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::config::{Config, RECENT_BYTES};
use super::durability::Disk;
use super::entry::{Entry, HardState, Payload, SnapshotMeta};
use super::input::Input;
use super::leader::LeaderState;
use super::lineage::Lineage;
use super::log::Log;
use super::membership::{Membership, Placement};
use super::membership_change::History;
use super::message::{AppendOutcome, Envelope, Message};
use super::output::{Output, Refusal, Role, RoleChange};
use super::snapshot::Incoming;
use super::succession::Succession;
use crate::ids::{Index, LogPosition, NodeId, Term};

/// The maximum valid term and index in a message. It rules out arithmetic overflow.
pub(super) const LIMIT: u64 = 1 << 62;

/// How often the election timeout of a candidate can double. With the default timeout, an election succeeds even if
/// each vote takes two seconds to reach the disk.
const MAX_ELECTION_DOUBLINGS: u32 = 4;

/// A replica of one shard. Pass inputs to [`Raft::step`], then carry out the result of [`Raft::ready`].
#[derive(Debug)]
pub struct Raft {
    pub(super) config: Config,
    pub(super) rng: fastrand::Rng,
    /// The time since the start.
    pub(super) now: Duration,
    /// Whether a tick has arrived since the last lease read.
    pub(super) clock_is_fresh: bool,
    pub(super) hard_state: HardState,
    pub(super) log: Log,
    pub(super) history: History,
    /// The committed entries, at least up to the latest snapshot.
    pub(super) lineage: Lineage,
    /// The latest complete snapshot.
    pub(super) snapshot: Option<SnapshotMeta>,
    /// Compact up to this index as soon as the log is durable up to there and no follower needs the entries.
    pub(super) compaction_target: Index,
    pub(super) state: State,
    /// The leader of the current term, if known.
    pub(super) leader: Option<NodeId>,
    /// The last message from a leader.
    pub(super) heard: Arrival,
    /// The last heartbeat round that can extend a lease. With it, this replica has promised to elect no other leader
    /// for a while.
    pub(super) promised: Arrival,
    /// For how long messages of the leader have been held up since this replica last told it so.
    pub(super) unreported_backlog: Duration,
    /// Present from an alarm about the leader until this replica knows a leader again.
    pub(super) succession: Option<Succession>,
    pub(super) election_at: Duration,
    /// Whether an election of this replica skips a random number of terms.
    pub(super) skips_terms: bool,
    /// Whether the last message of the leader was an idle heartbeat, so that the next one may take longer.
    pub(super) leader_is_idle: bool,
    /// The highest heartbeat round of the current leader that this replica has confirmed.
    pub(super) confirmed_round: u64,
    /// The log is known to match that of the current leader up to this index.
    pub(super) matched: Index,
    /// An entry that is known to be committed, but may not have arrived yet.
    pub(super) learned_commit: LogPosition,
    /// How long a leader waits for an append that carries a new commit index; `None`: until the next heartbeat.
    pub(super) announce_delay: Option<Duration>,
    /// How far the clock that all replicas of the node share is ahead of `now`; `None` if there is no such clock.
    pub(super) node_clock_lead: Option<Duration>,
    pub(super) incoming: Option<Incoming>,
    /// The number of incoming snapshot transfers so far.
    pub(super) transfers: u64,
    pub(super) disk: Disk,
    /// The latest placement that this replica has received.
    pub(super) placement: Option<Placement>,
    /// The nodes that have lost their data, each with the number of the first placement after that.
    pub(super) losses: BTreeMap<NodeId, u64>,
    /// The births of the latest senders, for replies. Founding members are omitted.
    pub(super) sender_births: BTreeMap<NodeId, LogPosition>,
    /// Whether the replica has stopped, because acknowledged entries are lost or because it was removed.
    pub(super) has_stopped: bool,
    /// Whether the replica has given way to another history of its shard.
    pub(super) has_withdrawn: bool,
    /// The order in which the caller wants the other members to succeed this replica, if it has given one.
    pub(super) successors: Option<Vec<NodeId>>,
    pub(super) output: Output,
    pub(super) reported: RoleChange,
}

/// When the last message of some kind has arrived. It counts from the next tick, because the previous tick may
/// be older than the message.
#[derive(Debug)]
pub(super) struct Arrival {
    pub at: Option<Duration>,
    awaits_tick: bool,
}

impl Arrival {
    pub fn new(at: Option<Duration>) -> Self {
        Arrival { at, awaits_tick: false }
    }

    pub fn note(&mut self, now: Duration) {
        self.at = Some(now);
        self.awaits_tick = true;
    }

    fn tick(&mut self, now: Duration) {
        if std::mem::take(&mut self.awaits_tick) {
            self.at = Some(now);
        }
    }
}

/// The role of a replica, with the state that only this role needs.
#[derive(Debug)]
pub(super) enum State {
    Follower,
    /// `pre`: it only asks whether it could win an election.
    Candidate {
        pre: bool,
        votes: BTreeMap<NodeId, bool>,
        /// The number of its elections immediately before this one that were not decided in time.
        undecided: u32,
    },
    Leader(Box<LeaderState>),
}

impl Raft {
    /// Processes an input. [`Raft::ready`] returns the resulting actions.
    pub fn step(&mut self, input: Input) {
        if self.has_stopped {
            return;
        }
        match input {
            Input::Tick { elapsed } => self.on_tick(elapsed),
            Input::Message(envelope) => self.on_message(envelope),
            Input::Propose { id, command } => self.on_propose(id, command),
            Input::Read { id, lease } => self.on_read(id, lease),
            Input::TransferLeader { id, to } => self.on_transfer(id, to),
            Input::ProposeMembership { id, voters, learners } => {
                self.on_propose_membership(id, voters, learners)
            }
            Input::Place(placement) => self.on_place(placement),
            Input::Persisted { ticket } => self.on_persisted(ticket),
            Input::SnapshotTaken { position, keep_bytes } => self.on_snapshot_taken(position, keep_bytes),
            Input::EntriesRead { to, entries } => self.on_entries_read(to, entries),
            Input::ChunkRead { to, chunk } => self.on_chunk_read(to, chunk),
            Input::ChunkUnavailable { to, snapshot } => self.on_chunk_unavailable(to, snapshot),
            Input::ChunkStored { transfer, number } => self.on_chunk_stored(transfer, number),
            Input::SnapshotFailed { transfer } => self.on_snapshot_failed(transfer),
            Input::Campaign => self.on_campaign(),
        }
    }

    /// Processes the consequences of all inputs since the last call: commits, answers reads, and replicates, with one
    /// message per follower if possible. Returns the actions to carry out.
    pub fn ready(&mut self) -> Output {
        if self.has_stopped {
            // Actions prepared earlier may depend on the lost entries.
            let Output { loss, removed, .. } = std::mem::take(&mut self.output);
            return Output { loss, removed, ..Output::default() };
        }
        self.commit_learned();
        // This may append entries, so it comes before the write is taken.
        self.leader_ready();
        let persist = self.take_persist();
        self.send_held_messages();
        self.check_invariants();
        let mut output = std::mem::take(&mut self.output);
        output.persist = persist;
        output.committed = self.log.take_committed();
        output.garbage.append(&mut self.log.evict(self.config.cache_bytes));
        output.garbage.append(&mut self.log.evict_upto(self.matched_by_all(), RECENT_BYTES));
        let role = RoleChange { role: self.role(), term: self.hard_state.term, leader: self.leader };
        if role != self.reported {
            self.reported = role;
            output.role = Some(role);
        }
        output
    }

    /// Asserts how the term, the role, the snapshot and the membership relate to the log. It takes constant time.
    fn check_invariants(&self) {
        self.log.check_invariants();
        let HardState { term, vote } = self.hard_state;
        let last = self.log.last();
        assert!(last.term <= term, "the last entry, {last}, must not be from after the current term {term}");

        let covered = self.snapshot.as_ref().map_or(0, |meta| meta.last.index);
        assert!(self.log.base().index <= covered, "a snapshot must cover the compacted entries");
        assert!(covered <= self.log.commit(), "the snapshot at {covered} must cover only committed entries");
        assert!(
            self.history.current_index() <= last.index || mutant!(TruncatedMembershipStays),
            "the membership in force must come from the log or the snapshot"
        );

        let me = Some(self.config.id);
        let is_leader = matches!(self.state, State::Leader(_));
        assert_eq!(
            self.leader == me,
            is_leader,
            "a replica must name itself as leader exactly while it leads"
        );
        if is_leader {
            assert!(
                vote == me || mutant!(VotesTwice),
                "the leader of term {term} must have voted for itself"
            );
            assert_eq!(last.term, term, "the log of a leader must end with an entry of its term");
        }
    }

    /// Returns the index up to which this replica has to send no entries.
    fn matched_by_all(&self) -> Index {
        let State::Leader(leading) = &self.state else { return Index::MAX };
        leading.progress.values().map(|progress| progress.matched).min().unwrap_or(Index::MAX)
    }

    /// Removes the entries from the log of a replica that is no longer used, because freeing a million of them takes
    /// a while and can be done on another thread.
    pub fn take_log_entries(&mut self) -> VecDeque<Entry> {
        self.log.take_entries()
    }

    /// Returns the time until the next tick is due.
    pub fn until_timer(&self) -> Duration {
        let due = match &self.state {
            _ if self.has_stopped => Duration::MAX,
            State::Leader(leading) => leading.next_timer(),
            _ => self.election_at,
        };
        due.saturating_sub(self.now)
    }

    fn on_tick(&mut self, elapsed: Duration) {
        self.now = self.now.saturating_add(elapsed);
        self.clock_is_fresh = true;
        // An event between two ticks may have happened just now. A leader's lease starts at the tick before it sent
        // the heartbeat, and a follower's promise to it at the tick after it received the heartbeat, so the lease
        // always ends first.
        self.heard.tick(self.now);
        self.promised.tick(self.now);
        if matches!(self.state, State::Leader(_)) {
            return self.leader_tick();
        }
        if !mutant!(CutIsNotRetried) {
            self.continue_compaction();
        }
        if self.now >= self.election_at {
            self.on_election_timeout();
        }
    }

    /// Accepts only messages of the current term that another member sent to this replica. A higher term is adopted
    /// first, except from delayed replies to a role that this replica no longer has. The sender of a lower term is told
    /// the current one (paper, figure 2, "Rules for Servers").
    fn on_message(&mut self, envelope: Envelope) {
        let Envelope { shard, from, to, term, births, body } = envelope;
        let me = self.config.id;
        if shard != self.config.shard || to != me || from == me || term == 0 || term > LIMIT {
            return;
        }
        // A removed replica has an outdated birth and term, so its question must come before both checks.
        if body == Message::AskMembership {
            return self.on_ask_membership(from, births.from);
        }
        if !self.check_births(from, births) {
            return;
        }
        if body == Message::Removed {
            return self.stop_after_removal();
        }
        // A vote request does not always raise the term: neither a pre-vote (dissertation, section 9.6) nor a request
        // that arrives while there is a leader (section 4.2.3) does.
        if let Message::RequestVote { last, pre, transfer } = body {
            return self.on_request_vote(from, term, last, pre, transfer);
        }
        if term < self.hard_state.term {
            return self.reject_stale_leader(from, &body);
        }
        // A granted pre-vote carries the term of an election that has not begun, which must not be adopted.
        if let Message::VoteReply { pre: true, granted: true } = body {
            return self.on_pre_vote(from, term);
        }
        if term > self.hard_state.term {
            // A delayed reply to a role that this replica no longer has must not change its term: it may have
            // promised its current leader not to elect another one for a while.
            let leader = match (&body, &self.state) {
                (Message::Append { .. } | Message::SnapshotChunk(_) | Message::TimeoutNow, _) => Some(from),
                (Message::VoteReply { .. }, State::Candidate { .. }) => None,
                (Message::AppendReply { .. } | Message::SnapshotReply { .. }, State::Leader(_)) => None,
                _ => return,
            };
            self.become_follower(term, leader);
            if let Message::Append { prev, entries, round, .. } = &body
                && mutant!(AnswersNewTermUnseen)
            {
                let outcome = AppendOutcome::Accepted { matched: prev.index + entries.len() as u64 };
                return self.send_when_durable(from, Message::AppendReply { outcome, round: *round });
            }
        }
        self.on_current_term(from, body);
    }

    fn on_current_term(&mut self, from: NodeId, body: Message) {
        match body {
            Message::Append { prev, entries, commit, round, acknowledged } => {
                self.on_append(from, prev, entries, commit, round, acknowledged);
            }
            Message::AppendReply { outcome, round } => self.on_append_reply(from, outcome, round),
            Message::VoteReply { pre, granted } => self.on_vote(from, pre, granted),
            Message::SnapshotChunk(chunk) => self.on_chunk(from, *chunk),
            Message::SnapshotReply { last, next, installed } => {
                self.on_snapshot_reply(from, last, next, installed);
            }
            Message::TimeoutNow => self.on_timeout_now(from),
            Message::StoreLimit(_) => {}
            Message::RequestVote { .. } | Message::AskMembership | Message::Removed => {
                unreachable!("handled before the term check")
            }
        }
    }

    /// Becomes a follower of `leader`, if known, in `term`.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.hard_state.term, "the term must not decrease");
        // Rounds and matching entries were established with one leader, and say nothing about the next one.
        if term > self.hard_state.term || leader != self.leader {
            self.confirmed_round = 0;
            self.matched = 0;
        }
        if term > self.hard_state.term {
            self.set_hard_state(HardState { term, vote: None });
        }
        self.leader = leader;
        match std::mem::replace(&mut self.state, State::Follower) {
            // A follower keeps its timer. Otherwise a candidate that cannot win could delay the elections of those that
            // can, just by raising the term (paper, figure 2, "Followers").
            State::Follower => {}
            State::Candidate { .. } => self.reset_election_timer(),
            State::Leader(mut leading) => {
                self.reset_election_timer();
                // No round can confirm these reads any more, and a new leader may have committed later writes.
                let refused = leading.reads.drain().map(|id| (id, Refusal::NotLeader { leader }));
                self.output.refused.extend(refused);
            }
        }
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        let old = self.hard_state;
        assert!(hard_state.term >= old.term, "the term must not decrease");
        // One vote per term is what allows at most one leader per term (paper, section 5.2).
        let changes_vote = hard_state.term == old.term && old.vote.is_some() && hard_state.vote != old.vote;
        assert!(!changes_vote || mutant!(VotesTwice), "the vote of term {} must not change", old.term);
        if self.hard_state != hard_state {
            self.hard_state = hard_state;
            self.disk.hard_state_changed = true;
        }
    }

    /// Chooses a random time for the next election. It doubles after each undecided election of a candidate.
    pub(super) fn reset_election_timer(&mut self) {
        let timeouts = &self.config.timeouts;
        let range =
            if self.hard_state.term == 0 { timeouts.first_election() } else { timeouts.election.clone() };
        let spread = u64::try_from((range.end - range.start).as_nanos()).unwrap_or(u64::MAX);
        let timeout = range.start + Duration::from_nanos(self.rng.u64(0..spread));
        let doublings = self.undecided_elections().min(MAX_ELECTION_DOUBLINGS);
        self.election_at = self.now.saturating_add(timeout.saturating_mul(1 << doublings));
    }

    /// Appends to the log. A membership takes effect immediately (dissertation, section 4.1).
    pub(super) fn append(&mut self, entry: Entry) {
        if let Payload::Membership(membership) = &entry.payload {
            self.history.append(entry.index, membership.clone());
        }
        self.log.push(entry);
    }
}

/// Accessors.
impl Raft {
    /// The current role.
    pub fn role(&self) -> Role {
        match self.state {
            State::Follower => Role::Follower,
            State::Candidate { pre: true, .. } => Role::PreCandidate,
            State::Candidate { .. } => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// The position of the entry that added this replica to its shard; 0@0 for a founding member.
    pub fn birth(&self) -> LogPosition {
        self.config.birth
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The commit index.
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// The last index that was passed to the state machine.
    pub fn applied(&self) -> Index {
        self.log.applied()
    }

    /// The size of the log in bytes, and the limit at which a leader refuses proposals.
    pub fn log_bytes(&self) -> (usize, usize) {
        (self.log.bytes(), self.config.max_log_bytes)
    }

    /// The size of the committed entries in the log, in bytes.
    pub fn committed_log_bytes(&self) -> usize {
        self.log.committed_bytes()
    }

    /// Sets the maximum size of the log in bytes.
    pub fn limit_log(&mut self, bytes: usize) {
        self.config.max_log_bytes = bytes;
    }

    /// The size in bytes of the log after the latest snapshot.
    pub fn bytes_since_snapshot(&self) -> usize {
        self.log.bytes_after(self.snapshot.as_ref().map_or(0, |meta| meta.last.index))
    }

    /// The membership in force: the latest in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.history.current()
    }

    /// Returns the position at `index`, unless it is compacted or does not exist yet.
    pub fn position(&self, index: Index) -> Option<LogPosition> {
        self.log.position(index)
    }

    /// Returns the metadata of a snapshot taken after applying `index`. Returns `None` if no snapshot can be taken
    /// there: `index` is 0, not committed, or compacted, or this replica was added later and has not yet received the
    /// membership of its shard.
    pub fn snapshot_meta(&self, index: Index) -> Option<SnapshotMeta> {
        let mut last =
            self.log.position(index).filter(|last| (1..=self.log.commit()).contains(&last.index))?;
        if mutant!(SnapshotOfPresentTerm) {
            last.term = self.hard_state.term;
        }
        let membership = self.history.at(index).filter(|membership| !membership.voters.is_empty())?;
        Some(SnapshotMeta { shard: self.config.shard, last, membership: membership.clone() })
    }
}
