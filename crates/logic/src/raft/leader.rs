//! The leader: appends proposals, replicates and commits them (paper, sections 5.3 and 5.4.2), answers reads, and
//! steps down if it loses contact with a quorum (dissertation, section 6.2).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::backlog::STILL_RECEIVING;
use super::config::{Config, MAX_INFLIGHT_BYTES};
use super::entry::{Entry, Payload};
use super::log::take_batch;
use super::membership::Membership;
use super::membership_change::{is_voter, leave_joint, plan, with_births};
use super::message::{AppendOutcome, Message};
use super::output::{ChunkWanted, EntriesWanted, Refusal};
use super::progress::{Mode, Progress, SnapshotTransfer};
use super::quorum;
use super::read::Reads;
use super::replica::{Raft, State};
use super::transfer::LeadershipTransfer;
use crate::ids::{Index, LogPosition, NodeId};
use crate::until_multiple;

/// The volatile state of a leader.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    /// The progress of the other members.
    pub progress: BTreeMap<NodeId, Progress>,
    /// The index of the first entry of the leader's term.
    pub first: Index,
    pub reads: Reads,
    /// Whether to send a heartbeat to all members.
    heartbeat_due: bool,
    /// Whether a round has just started that reads wait for.
    has_new_reads: bool,
    /// The last round that was sent to all members.
    round_sent_to_all: u64,
    /// Until when a round for reads goes only to the quickest followers; see [`OVERLAP_MEMORY`].
    asks_quickest_until: Duration,
    heartbeat_at: Duration,
    /// When to send the commit index to the followers that lack it.
    announce_at: Option<Duration>,
    /// When the last proposals arrived, and how long after those before them.
    proposed_at: Duration,
    proposal_gap: Duration,
    /// The number of consecutive heartbeats with nothing else to do; see [`IDLE_HEARTBEATS`].
    idle_heartbeats: u32,
    /// When the shard last became active. The answers to earlier heartbeats may be old.
    active_since: Duration,
    pub transfer: Option<LeadershipTransfer>,
    /// A TimeoutNow was sent. Its recipient may start an election at any later time in this term, so leases are no
    /// longer safe.
    pub lease_revoked: bool,
    /// The index of the joint configuration that this leader appended, if that was its last membership change.
    pub joint_at: Option<Index>,
    /// When this leader last changed the voters or the placement. Learners that do not answer are added again
    /// repeatedly, which must not restart [`Timeouts::placement`](super::Timeouts::placement).
    pub members_changed_at: Duration,
}

impl LeaderState {
    fn new(config: &Config, members: &BTreeSet<NodeId>, first: Index, now: Duration) -> Self {
        let mut leading = LeaderState {
            first,
            reads: if config.lease_reads { Reads::with_leases(&config.timeouts) } else { Reads::default() },
            heartbeat_due: true,
            heartbeat_at: now.saturating_add(config.timeouts.heartbeat),
            proposed_at: now,
            active_since: now,
            members_changed_at: now,
            ..LeaderState::default()
        };
        leading.track(config.id, members, first, now);
        leading
    }

    /// Follows a membership change. The first probe of a new member is at `next`.
    fn track(&mut self, me: NodeId, members: &BTreeSet<NodeId>, next: Index, now: Duration) {
        self.progress.retain(|node, _| members.contains(node));
        for node in members.iter().filter(|node| **node != me) {
            self.progress.entry(*node).or_insert_with(|| Progress::new(next, now));
        }
    }

    /// Returns the largest value that a quorum has reached. `own` is the value of the leader itself, the only member
    /// whose progress is not tracked.
    pub fn reached<T: Ord + Copy>(
        &self,
        membership: &Membership,
        own: T,
        value: impl Fn(&Progress) -> T,
    ) -> Option<T> {
        quorum::reached(membership, |node| self.progress.get(&node).map_or(own, &value))
    }

    /// Whether all followers have been sent entries and have answered since this time, and none of them lags.
    fn has_just_replicated(&self, last: Index, since: Duration) -> bool {
        let keeps_up = |progress: &Progress| progress.contact > since && progress.matched + 1 >= last;
        self.proposed_at > since && self.progress.values().all(keeps_up)
    }

    pub fn next_timer(&self) -> Duration {
        let transfer_ends_at = self.transfer.as_ref().map(|transfer| transfer.deadline);
        let others = [transfer_ends_at, self.announce_at, self.ask_all_at()];
        others.into_iter().flatten().fold(self.heartbeat_at, Duration::min)
    }

    /// Returns when all members are asked to confirm the reads that still wait for the quickest ones.
    fn ask_all_at(&self) -> Option<Duration> {
        Some(self.reads.first_start_after(self.round_sent_to_all)?.saturating_add(QUICKEST_PATIENCE))
    }

    /// Returns the last rank that a quorum needs, if the leader and the quickest followers form it.
    fn rank_of_quickest_quorum(&self, membership: &Membership) -> Option<Rank> {
        let own = (u64::MAX, Reverse(Duration::ZERO), NodeId(0));
        quorum::reached(membership, |node| self.progress.get(&node).map_or(own, |it| rank(node, it)))
    }
}

/// Orders the followers by how quickly they answer: by the last round that they have confirmed, and then by when.
type Rank = (u64, Reverse<Duration>, NodeId);

fn rank(node: NodeId, progress: &Progress) -> Rank {
    (progress.round, Reverse(progress.round_at), node)
}

/// A round for reads needs only a quorum. So under load it goes to the quickest followers, and to the others after this
/// time. Each regular heartbeat goes to all, and shows again which are the quickest.
const QUICKEST_PATIENCE: Duration = Duration::from_millis(3);

/// The leader counts as under load for this time after two reads have been pending at once. Otherwise it asks all
/// followers: a single reader gains nothing from fewer messages, and is served sooner by whichever answers first.
const OVERLAP_MEMORY: Duration = Duration::from_millis(50);

/// After this many heartbeats with nothing else to do, the shard is idle and heartbeats become less frequent. By then
/// all followers know that everything is committed.
const IDLE_HEARTBEATS: u32 = 4;

/// A leader refuses reads while this many are unanswered.
const MAX_PENDING_READS: usize = 1 << 16;

/// The maximum number of snapshot chunks in flight to one follower.
const MAX_INFLIGHT_CHUNKS: u32 = 4;

/// A learner that lacks more entries than this is not promoted, because commits might have to wait for it.
pub(super) const MAX_PROMOTION_LAG: u64 = 1000;

/// Becoming leader, and client requests.
impl Raft {
    pub(super) fn become_leader(&mut self) {
        assert!(
            matches!(self.state, State::Candidate { pre: false, .. }),
            "a leader must have won a real election"
        );
        let first = self.log.last().index + 1;
        let members = self.history.current().members();
        self.leader = Some(self.config.id);
        // Installing a snapshot would replace the log, and a leader only appends to its own (paper, figure 3).
        self.incoming = None;
        self.succession = None;
        self.state = State::Leader(Box::new(LeaderState::new(&self.config, &members, first, self.now)));
        // Only an entry of its own term lets the leader commit those of earlier terms, and so learn the commit index
        // that reads need (paper, sections 5.4.2 and 8).
        self.append_own(Payload::Noop);
    }

    pub(super) fn append_own(&mut self, payload: Payload) -> LogPosition {
        assert!(matches!(self.state, State::Leader(_)), "only a leader may create entries");
        let position = LogPosition { index: self.log.last().index + 1, term: self.hard_state.term };
        self.append(Entry { index: position.index, term: position.term, payload });
        position
    }

    /// Appends a membership, which takes effect immediately.
    pub(super) fn append_membership(&mut self, planned: Membership) -> LogPosition {
        let position = LogPosition { index: self.log.last().index + 1, term: self.hard_state.term };
        let membership = with_births(planned, self.history.current(), position);
        let members = membership.members();
        let is_joint = membership.is_joint();
        let current = self.history.current();
        assert!(!membership.voters.is_empty(), "a shard must keep a voter");
        // Without a joint step, a majority of the old voters and one of the new voters could each elect a leader
        // (paper, section 6 and figure 10).
        assert!(
            current.is_joint()
                || membership.voters == current.voters
                || membership.outgoing == current.voters,
            "the voters must change by way of a joint configuration"
        );
        let changes_learners =
            (&membership.voters, membership.placement) == (&current.voters, current.placement);
        self.append_own(Payload::Membership(membership));
        if let State::Leader(leading) = &mut self.state {
            leading.track(self.config.id, &members, position.index, self.now);
            leading.joint_at = is_joint.then_some(position.index);
            if !changes_learners {
                leading.members_changed_at = self.now;
            }
        }
        position
    }

    /// Returns the leader state.
    ///
    /// # Errors
    /// If this replica is not the leader.
    pub(super) fn leading(&mut self) -> Result<&mut LeaderState, Refusal> {
        match &mut self.state {
            State::Leader(leading) => Ok(leading),
            _ => Err(Refusal::NotLeader { leader: self.leader }),
        }
    }

    pub(super) fn on_propose(&mut self, id: u64, command: Bytes) {
        match self.check_proposal() {
            Ok(()) => {
                let position = self.append_own(Payload::Command(command));
                self.output.accepted.push((id, position));
                if let State::Leader(leading) = &mut self.state
                    && leading.proposed_at < self.now
                {
                    leading.proposal_gap = self.now - leading.proposed_at;
                    leading.proposed_at = self.now;
                }
            }
            Err(refusal) => self.output.refused.push((id, refusal)),
        }
    }

    fn check_proposal(&mut self) -> Result<(), Refusal> {
        if self.leading()?.transfer.as_ref().is_some_and(LeadershipTransfer::holds_proposals) {
            return Err(Refusal::Transferring);
        }
        if self.log.uncommitted_bytes() >= self.config.max_uncommitted_bytes {
            return Err(Refusal::Busy { limit: "uncommitted bytes" });
        }
        if self.log.bytes() >= self.config.max_log_bytes {
            return Err(Refusal::Busy { limit: "raft.max_log_bytes" });
        }
        Ok(())
    }

    pub(super) fn on_read(&mut self, id: u64, lease: bool) {
        match self.leading() {
            Err(refusal) => self.output.refused.push((id, refusal)),
            Ok(leading) if leading.reads.unanswered() >= MAX_PENDING_READS => {
                self.output.refused.push((id, Refusal::Busy { limit: "pending reads" }));
            }
            Ok(leading) => {
                leading.reads.add(id, lease);
                // Only a time measured after the read arrived can show that the lease is still valid.
                self.clock_is_fresh &= !lease || mutant!(LeaseByOldClock);
            }
        }
    }

    pub(super) fn on_propose_membership(
        &mut self,
        id: u64,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) {
        let allowed = self.check_change_allowed();
        let plan = |()| plan(self.history.current(), voters, learners).map_err(Refusal::BadChange);
        match allowed.and_then(plan) {
            Ok(planned) => {
                let position = self.append_membership(planned);
                self.output.accepted.push((id, position));
            }
            Err(refusal) => self.output.refused.push((id, refusal)),
        }
    }

    /// Checks that the members may be changed now.
    pub(super) fn check_change_allowed(&mut self) -> Result<(), Refusal> {
        let commit = self.log.commit();
        let is_committed = (!self.history.current().is_joint() && self.history.current_index() <= commit)
            || mutant!(ChangesOverlap);
        let leading = self.leading()?;
        if leading.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        // The leader must first have committed an entry of its current term. Otherwise a change of an earlier leader
        // might still win, and two changes could be decided by majorities that do not overlap.
        if !is_committed || (commit < leading.first && !mutant!(ChangesBeforeOwnEntry)) {
            return Err(Refusal::ChangeUnderWay);
        }
        Ok(())
    }
}

/// Replies from followers.
impl Raft {
    pub(super) fn on_append_reply(&mut self, from: NodeId, outcome: AppendOutcome, round: u64) {
        let State::Leader(leading) = &mut self.state else { return };
        let base = self.log.base().index;
        let last = self.log.last().index;
        let newest = leading.reads.round();
        let Some(progress) = leading.progress.get_mut(&from) else { return };
        // A reply that confirms a round that has not started, or an entry that does not exist, is invalid. Counting it
        // would answer reads or commit entries without a quorum.
        if round > newest {
            return;
        }
        let matched_before = progress.matched;
        match outcome {
            AppendOutcome::Accepted { matched } if matched > last => return,
            AppendOutcome::Accepted { matched } => {
                if self.log.is_in_memory(matched + 1) {
                    progress.behind = None;
                } else if matched > progress.matched {
                    progress.behind = Some(self.now);
                }
                progress.accept(matched);
                if matches!(progress.mode, Mode::Snapshot(_)) && matched >= base {
                    progress.probe_from(matched + 1);
                }
            }
            STILL_RECEIVING => {
                progress.receiving_at = Some(self.now);
                if let Mode::Snapshot(transfer) = &mut progress.mode {
                    transfer.note_receiving(self.now, self.config.timeouts.catch_up / 2);
                }
            }
            AppendOutcome::Rejected { prev, hint } => {
                // The leader skips its own entries with later terms than the hint, too. A hint below the base stays as
                // it is, and leads to a snapshot.
                let retry = if hint.index < base {
                    hint.index
                } else {
                    self.log.find_conflict_by_term(hint.index, hint.term)
                };
                progress.reject(prev, retry);
            }
        }
        // A rejection counts as well: the follower has accepted this replica as the leader of the term.
        progress.heard(self.now);
        if round > progress.round {
            progress.round = round;
            progress.round_at = self.now;
        }
        if let Some(transfer) = &mut leading.transfer {
            let deadline = self.now.saturating_add(self.config.timeouts.leadership_transfer);
            transfer.note_reply(from, progress.matched > matched_before, round, deadline);
        }
    }

    /// Sends entries that were read back from disk to a follower that lags behind.
    pub(super) fn on_entries_read(&mut self, to: NodeId, entries: Vec<Entry>) {
        let State::Leader(leading) = &mut self.state else { return };
        let Some(progress) = leading.progress.get_mut(&to) else { return };
        let Mode::Replicate(window) = &mut progress.mode else { return };
        // A late answer is dropped, and the entries are requested again.
        let is_next = entries.first().is_some_and(|first| first.index == progress.next);
        // If the log was compacted meanwhile, the entry before these is gone, and the follower gets a snapshot.
        let is_compacted = progress.next <= self.log.base().index;
        if !std::mem::take(&mut window.is_reading) || !is_next || is_compacted {
            return;
        }
        let mut entries = entries.into_iter().peekable();
        let acknowledged = progress.matched;
        let mut appends = Vec::new();
        while entries.peek().is_some() {
            let batch = take_batch(&mut entries, self.config.max_append_bytes);
            let first = progress.next;
            progress.next += batch.len() as u64;
            window.appends.push_back(progress.next - 1);
            appends.push((first, batch));
        }
        for (first, batch) in appends {
            self.send_entries(to, acknowledged, first, batch);
        }
    }
}

/// Timers, and the work done once per batch of inputs.
impl Raft {
    /// Makes an idle leader send its heartbeats at multiples of their interval on a clock that shows `time` now. The
    /// replicas that share this clock then wake their node once, and their messages travel together. No heartbeat is
    /// later than it would be without this.
    #[doc(hidden)]
    pub fn align_idle_heartbeats(&mut self, time: Duration) {
        self.node_clock_lead = Some(time.saturating_sub(self.now));
    }

    pub(super) fn leader_tick(&mut self) {
        let now = self.now;
        let timeouts = &self.config.timeouts;
        let has_work = self.has_work();
        let State::Leader(leading) = &mut self.state else { return };
        let is_heartbeat = now >= leading.heartbeat_at;
        if is_heartbeat {
            // Appends serve as a heartbeat, except that they extend no lease.
            let is_covered = self.announce_delay.is_some()
                && !self.config.lease_reads
                && leading
                    .has_just_replicated(self.log.last().index, now.saturating_sub(timeouts.heartbeat / 4));
            leading.heartbeat_due |= !is_covered;
            leading.idle_heartbeats = if has_work { 0 } else { leading.idle_heartbeats.saturating_add(1) };
            let is_idle = leading.idle_heartbeats > IDLE_HEARTBEATS;
            let pause = match self.node_clock_lead {
                _ if !is_idle => timeouts.heartbeat,
                Some(lead) => until_multiple(now.saturating_add(lead), timeouts.idle_heartbeat),
                None => timeouts.idle_heartbeat,
            };
            leading.heartbeat_at = now.saturating_add(pause);
        }
        let idle_grace =
            if leading.idle_heartbeats > IDLE_HEARTBEATS { timeouts.idle_grace() } else { Duration::ZERO };
        let heard = leading.reached(self.history.current(), now, |progress| progress.contact);
        let heard = heard.unwrap_or_default();
        let silence = now.saturating_sub(heard.max(leading.active_since));
        let has_lost_quorum = silence >= timeouts.quorum_contact + idle_grace;
        // If only the new members of an uncommitted change are missing, it reverts the change and remains leader.
        if has_lost_quorum && !self.revert_change() && !mutant!(NeverStepsDown) {
            // If only the answers are lost, the followers still hear this leader, and would wait for their timeout.
            self.resign();
            return;
        }
        if is_heartbeat {
            self.continue_compaction();
        }
        self.expire_leadership_transfer();
        self.transfer_if_disk_is_stuck();
    }

    /// Whether the leader is waiting for anything other than the next request.
    fn has_work(&self) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let last = self.log.last().index;
        self.log.commit() < last
            || leading.reads.unanswered() > 0
            || leading.transfer.is_some()
            || leading.progress.values().any(|progress| progress.matched < last)
    }

    /// The first request to an idle shard restores the normal heartbeat interval.
    fn wake(&mut self) {
        let has_work = self.has_work();
        let now = self.now;
        let heartbeat = self.config.timeouts.heartbeat;
        let State::Leader(leading) = &mut self.state else { return };
        if has_work && leading.idle_heartbeats > 0 {
            if leading.idle_heartbeats > IDLE_HEARTBEATS {
                leading.active_since = now;
            }
            leading.idle_heartbeats = 0;
            leading.heartbeat_at = leading.heartbeat_at.min(now.saturating_add(heartbeat));
        }
    }

    /// Processes the consequences of all inputs since the last call.
    pub(super) fn leader_ready(&mut self) {
        if !matches!(self.state, State::Leader(_)) {
            return;
        }
        self.wake();
        self.advance_commit();
        self.conclude_change();
        self.follow_placement();
        self.continue_leadership_transfer();
        self.serve_reads();
        self.broadcast();
    }

    /// Advances the commit index to the highest entry that is durable on a quorum, if that entry is of the current
    /// term. Entries of earlier terms are only committed together with one of the current term (paper, section 5.4.2
    /// and figure 8).
    fn advance_commit(&mut self) {
        let State::Leader(leading) = &self.state else { return };
        let members = self.history.current();
        // The leader writes in parallel to its followers, so it counts only what its own disk has (dissertation,
        // section 10.2.1).
        let own = self.log.durable_for_commit();
        let Some(index) = leading.reached(members, own, |progress| progress.matched) else { return };
        let is_own = self.log.term_at(index) == Some(self.hard_state.term) || mutant!(CountsOldTerms);
        if index > self.log.commit() && is_own {
            self.log.commit_to(index);
        }
    }

    /// Leaves a joint configuration once it is committed. A leader that is no longer a voter steps down and asks the
    /// best voter to take over (paper, section 6).
    fn conclude_change(&mut self) {
        let State::Leader(leading) = &self.state else { return };
        let commit = self.log.commit();
        // Once the joint configuration is committed, only a replica that has it can be elected. From then on the old
        // voters cannot decide alone, so the new ones may (paper, section 6 and figure 11).
        if self.history.current_index() > commit || commit < leading.first {
            return;
        }
        let membership = self.history.current();
        if membership.is_joint() {
            let membership = leave_joint(membership);
            self.append_membership(membership);
        } else if !is_voter(membership, self.config.id) {
            self.output.successor = self.resign();
        }
    }

    fn serve_reads(&mut self) {
        let State::Leader(leading) = &mut self.state else { return };
        let now = self.now;
        let commit = self.log.commit();
        let reads = &mut leading.reads;
        reads.answer_confirmed(commit, &mut self.output.reads);
        // Until an entry of this term is committed, the commit index may be lower than that of earlier leaders.
        if commit >= leading.first || mutant!(ReadsBeforeOwnEntry) {
            let trusts_lease = self.clock_is_fresh && !leading.lease_revoked && leading.transfer.is_none();
            reads.answer_lease_reads(trusts_lease.then_some(now), commit, &mut self.output.reads);
            // Only a round that starts after a read has arrived proves that no later leader existed at that time
            // (dissertation, section 6.4).
            leading.has_new_reads = reads.needs_round();
            if leading.has_new_reads && reads.unanswered() > 1 {
                leading.asks_quickest_until = now.saturating_add(OVERLAP_MEMORY);
            }
            if leading.heartbeat_due || leading.has_new_reads {
                reads.start_round(now, commit);
            }
        }
        let newest = reads.round();
        if let Some(round) = leading.reached(self.history.current(), newest, |progress| progress.round) {
            let lease = self.config.lease_reads.then_some(self.config.timeouts.lease);
            leading.reads.confirm(round, lease, &mut self.output.reads);
        }
    }

    fn broadcast(&mut self) {
        let State::Leader(leading) = &mut self.state else { return };
        let heartbeat_due = std::mem::take(&mut leading.heartbeat_due);
        let has_new_reads = std::mem::take(&mut leading.has_new_reads);
        // Only a caller that announces commits sets timers of a few milliseconds.
        let asks_quickest = self.announce_delay.is_some() && self.now < leading.asks_quickest_until;
        let asks_all = (has_new_reads && (heartbeat_due || !asks_quickest))
            || leading.ask_all_at().is_some_and(|at| at <= self.now);
        if asks_all {
            leading.round_sent_to_all = leading.reads.round();
        }
        let round = leading.reads.round();
        let least_rank =
            has_new_reads.then(|| leading.rank_of_quickest_quorum(self.history.current())).flatten();
        // While proposals are rare, no append will carry the commit index in time, and the timer would cost a wake-up.
        let is_quiet = self.announce_delay.is_some_and(|delay| leading.proposal_gap > 2 * delay);
        let is_announcing = leading.announce_at.take_if(|at| *at <= self.now).is_some() || is_quiet;
        let commit = self.log.commit();
        let lacks_commit = |progress: &Progress| {
            progress.commit_sent < commit && matches!(progress.mode, Mode::Replicate(_))
        };
        // Taken out while the messages are created from the rest of the state.
        let mut followers = std::mem::take(&mut leading.progress);
        for (node, progress) in &mut followers {
            let is_quick = least_rank.is_some_and(|least| rank(*node, progress) >= least);
            let is_due = (heartbeat_due && !self.can_spare_heartbeat(progress))
                || ((asks_all || is_quick) && progress.round_sent < round)
                || (is_announcing && lacks_commit(progress));
            self.replicate(*node, progress, is_due);
        }
        if let State::Leader(leading) = &mut self.state {
            leading.announce_at = match self.announce_delay {
                Some(delay) if followers.values().any(lacks_commit) => {
                    Some(leading.announce_at.unwrap_or(self.now + delay))
                }
                _ => None,
            };
            leading.progress = followers;
        }
    }

    /// Sends a follower what it needs next, and at least a heartbeat if one is due.
    fn replicate(&mut self, to: NodeId, progress: &mut Progress, heartbeat_due: bool) {
        assert_ne!(to, self.config.id, "a leader must not track its own progress");
        assert!(
            progress.matched <= self.log.last().index || mutant!(LateRefusalRaisesMatch),
            "the match index of {to} must be within the log of the leader"
        );
        assert!(
            progress.matched < progress.next || matches!(progress.mode, Mode::Snapshot(_)),
            "the next index of {to} must be above its match index"
        );
        let before = self.output.send.len();
        // The entries that the follower needs are compacted, so only a snapshot can help it (paper, section 7).
        if progress.next <= self.log.base().index && !matches!(progress.mode, Mode::Snapshot(_)) {
            let meta = self.snapshot.clone().expect("a compacted log has a snapshot");
            progress.mode = Mode::Snapshot(SnapshotTransfer::new(meta, self.now));
            progress.behind = Some(self.now);
        }
        match &mut progress.mode {
            Mode::Probe { waiting: true } => {}
            Mode::Probe { waiting } => {
                *waiting = true;
                let entries = if self.log.is_in_memory(progress.next) {
                    self.log.batch(progress.next, self.config.max_append_bytes)
                } else {
                    Vec::new()
                };
                self.send_entries(to, progress.matched, progress.next, entries);
            }
            Mode::Replicate(_) => self.fill_window(to, progress),
            Mode::Snapshot(transfer) => {
                self.request_chunks(to, transfer, progress.contact);
                if heartbeat_due {
                    // The position 0@0 matches every log, so this prevents an election and causes no rejection.
                    self.send_append(to, progress.matched, LogPosition::default(), Vec::new());
                }
                return;
            }
        }
        if heartbeat_due && self.output.send.len() == before {
            self.send_entries(to, progress.matched, progress.next, Vec::new());
        }
        if self.output.send.len() > before
            && let State::Leader(leading) = &self.state
        {
            progress.commit_sent = self.log.commit();
            progress.round_sent = leading.reads.round();
            progress.sent_at = self.now;
        }
    }

    /// Sends as many entries as the window allows. Entries that are not in memory are requested from disk once, and
    /// sent when they arrive.
    fn fill_window(&mut self, to: NodeId, progress: &mut Progress) {
        let Config { max_inflight_appends, max_append_bytes, .. } = self.config;
        let Mode::Replicate(window) = &mut progress.mode else { return };
        while progress.next <= self.log.last().index
            && window.appends.len() < max_inflight_appends
            && self.log.bytes_between(progress.matched, progress.next - 1) < MAX_INFLIGHT_BYTES
        {
            let first = progress.next;
            if !self.log.is_in_memory(first) {
                progress.behind.get_or_insert(self.now);
                if !std::mem::replace(&mut window.is_reading, true) {
                    // Large enough for good throughput, even though a read waits for the disk's current write.
                    let max_bytes = max_append_bytes.max(MAX_INFLIGHT_BYTES / 4);
                    self.output.entries_wanted.push(EntriesWanted { to, first, max_bytes });
                }
                return;
            }
            let entries = self.log.batch(first, max_append_bytes);
            assert!(!entries.is_empty(), "a batch must have an entry, or the window fills without progress");
            // The next append does not wait for the reply to this one. If this one is lost, the follower rejects the
            // next, and the leader probes again (dissertation, section 10.2.2).
            progress.next += entries.len() as u64;
            window.appends.push_back(progress.next - 1);
            self.send_entries(to, progress.matched, first, entries);
        }
    }

    /// Sends the entries from `next` on. Without entries, it only checks whether the logs match before `next`.
    fn send_entries(&mut self, to: NodeId, acknowledged: Index, next: Index, entries: Vec<Entry>) {
        let prev = self.log.position(next - 1).expect("compacted entries are sent as a snapshot");
        self.send_append(to, acknowledged, prev, entries);
    }

    fn send_append(&mut self, to: NodeId, acknowledged: Index, prev: LogPosition, entries: Vec<Entry>) {
        let State::Leader(leading) = &self.state else { return };
        let commit = self.log.commit();
        let round = leading.reads.round();
        self.send(to, Message::Append { prev, entries, commit, round, acknowledged });
    }

    /// Requests the chunks that a follower can receive now. A follower that does not answer gets none, and one that
    /// could not store them gets none during the pause.
    fn request_chunks(&mut self, to: NodeId, transfer: &mut SnapshotTransfer, contact: Duration) {
        let now = self.now;
        let timeouts = &self.config.timeouts;
        if now.saturating_sub(contact) >= timeouts.follower_contact || transfer.is_paused(now) {
            return;
        }
        if now.saturating_sub(transfer.advanced_at.max(transfer.receiving_at)) >= timeouts.snapshot_retry {
            transfer.resend(now);
        }
        let snapshot = transfer.meta.last;
        for number in transfer.take_requests(MAX_INFLIGHT_CHUNKS) {
            self.output.snapshot_wanted.push(ChunkWanted { to, snapshot, number });
        }
    }
}
