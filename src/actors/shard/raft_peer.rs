//! The Raft actor of a shard. It passes inputs to the Raft core and carries out the resulting actions in order.
//!
//! Inputs are handled in batches: the actor feeds the core all messages in its mailbox, and then takes a single
//! `Output` from the core. Begin reading at `RaftPeer::flush` and `RaftPeer::perform`.

mod comparing;
mod handing_over;
mod limits;
mod membership;
mod observing;
mod rollbacks;
mod snapshotting;
mod timing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;

use self::handing_over::RequestedTransfer;
use super::observer::Observation;
use super::replica::Replica;
use super::snapshot_schedule::Schedule;
use super::snapshots::SnapshotIo;
use crate::logic::capacity::{Allowance, StoreLimit, Stored};
use crate::logic::cluster::Distrust;
use crate::logic::comparison::DISPUTE;
use crate::logic::ids::{Index, LogPosition, NodeId};
use crate::logic::leadership::Policy;
use crate::logic::raft::entry::{Entry, SnapshotMark};
use crate::logic::raft::message::Message as RaftMessage;
use crate::logic::raft::{self, DataLoss, EntriesWanted, Input, Output, Persist, Raft, Role};
use crate::logic::requests::clock::Takeover;
use crate::messages::lagging::WriteTime;
use crate::messages::reads::{CurrentWitness, LeaderCommitted, WitnessedBarrier};
use crate::messages::shard::{
    ApplierMessage, Leadership, PeerMessage, Proposal, ProposalError, ProposalResults, ReplicaRemoved,
    ServerMessage, ShardState, Suspect, Work,
};
use crate::net::traffic::Traffic;
use crate::storage::{Batch, StorageError};

/// The longest time for which the leader delays announcing a new commit index, and so the events of watchers at
/// followers. Under load, the next append carries the index earlier.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(1);

/// Replaces `ANNOUNCE_DELAY` for a shard with several writers, on a node with other shards. The next append of such a
/// shard takes a few milliseconds, because it waits for the batches of the other shards.
const BUSY_ANNOUNCE_DELAY: Duration = Duration::from_millis(10);

/// How long a shard counts as having several writers after a batch of several commands. Even with several writers, some
/// batches contain a single command by chance.
const BUSY_TIME: Duration = Duration::from_millis(50);

/// The maximum number of entries that the actor frees on its own thread. Larger amounts are freed in the background.
const QUICK_GARBAGE: usize = 4096;

/// The ID of requests that the actor makes itself and whose result it ignores.
const INTERNAL_REQUEST: u64 = u64::MAX;

/// The dependencies of the Raft actor that the other actors of the replica do not share.
#[derive(Clone)]
pub struct RaftPeerSpec {
    /// Asks the host to delete this replica when the shard has removed it.
    pub removed: Port<ReplicaRemoved>,
    /// Reads and writes snapshot files.
    pub snapshots: SnapshotIo,
    /// Returns the shard's current share of the node's disk and memory.
    pub allowance: Arc<dyn Fn(Stored) -> Allowance + Send + Sync>,
    /// The term in which the previous incarnation of this actor was the leader when it ended; 0 if it was not.
    pub led: Arc<AtomicU64>,
}

/// The Raft actor of a shard.
pub struct RaftPeer {
    replica: Replica,
    spec: RaftPeerSpec,
    /// Identifies this incarnation of the actor, so that late results for an earlier one can be ignored.
    generation: u64,
    core: Raft,
    last_tick: Duration,
    /// Whether the actor has sent itself a [`Flush`].
    flushing: bool,
    /// When the next timer fires, by the node's clock.
    timer: Option<(Duration, SpawnHandle)>,
    /// A role change that the KV server has not received yet.
    unsent_leadership: Option<Leadership>,
    /// The last entry that was proposed on this node. The KV server needs the outcomes up to this index.
    last_accepted: Index,
    /// Until when [`BUSY_ANNOUNCE_DELAY`] applies.
    busy_until: Duration,
    schedule: Schedule,
    /// Counts snapshot replacements in progress. A clone exists from the completion of a snapshot until the log records
    /// that snapshot and the previous one is deleted.
    replacing: Arc<()>,
    /// Whether old log segments cannot be deleted until the log of this shard is compacted.
    pins_segments: bool,
    /// Whether this shard keeps a damaged log segment from being deleted.
    is_stranded: bool,
    /// Whether the scrub has found the newest snapshot damaged.
    has_damaged_snapshot: bool,
    /// When to update `pins_segments`, `is_stranded` and `has_damaged_snapshot` next.
    check_segments_at: Duration,
    /// The snapshot index up to which the stored log was last compacted in order to release old segments.
    trimmed: Index,
    newest_snapshot: Option<SnapshotMark>,
    /// An older snapshot that a follower is still receiving.
    snapshot_in_use: Option<SnapshotMark>,
    /// A snapshot that has just been received from the leader, and its state.
    received: Option<(SnapshotMark, ShardState)>,
    /// The latest snapshot, if it cannot be read and must be replaced.
    unreadable: Option<LogPosition>,
    /// The birth of this replica (the log position at which it was added), once the shard has removed it. The host is
    /// notified until it has deleted the replica.
    removed: Option<LogPosition>,
    /// The node that this replica asked to take over when it left its shard, until it hears from a leader.
    successor: Option<NodeId>,
    /// The number of the last cluster map whose placement was checked.
    checked_map: u64,
    /// How large the store may grow on other members, and when they reported it.
    store_limits: BTreeMap<NodeId, (StoreLimit, Duration)>,
    /// When the disk became full; `None` if it has space.
    full_since: Option<Duration>,
    /// Whether to start a comparison of the replicas' hashes as soon as this replica leads.
    is_comparison_due: bool,
    /// When this replica last knew a leader that had committed an entry; `None` after a start on stored data.
    led_at: Option<Duration>,
    /// The version of the log summary that was last published to the other nodes.
    published: [u64; 3],
    /// Whether this replica has withdrawn from its shard, because its history has lost against another (it is
    /// *outdated*).
    has_withdrawn: bool,
    witness: CurrentWitness,
    policy: Policy,
    /// The last transfer that was requested of this leader.
    requested: Option<RequestedTransfer>,
    /// The KV server, which proposes the trial entry that the target of a leadership transfer must store first.
    time_writer: Option<Port<WriteTime>>,
    /// For each other member: the traffic of its connection, and the backlog already reported to the core. The backlog
    /// is the total time spent receiving long messages, which must not count as silence.
    backlogs: BTreeMap<NodeId, (Arc<Traffic>, Duration)>,
}

/// Sent by the actor to itself, and handled after the messages that are already in its mailbox.
#[derive(Message)]
#[rtype(result = "()")]
struct Flush;

impl RaftPeer {
    /// Creates the actor around a core that was restored from disk.
    pub(crate) fn new(
        replica: Replica,
        spec: RaftPeerSpec,
        generation: u64,
        mut core: Raft,
        newest_snapshot: Option<SnapshotMark>,
        schedule: Schedule,
        policy: Policy,
    ) -> Self {
        let last_tick = replica.clock.now();
        core.announce_commits(ANNOUNCE_DELAY);
        // From now on, Raft leaves all decisions to hand over to the policy.
        core.rank_successors(Vec::new());
        core.align_idle_heartbeats(last_tick);
        spec.snapshots.set_in_use(None);
        if let Some(newest) = &newest_snapshot {
            spec.snapshots.retain(newest.clone());
        }
        let led_at = (!replica.context().trust.is_unconfirmed(replica.shard)).then_some(last_tick);
        let mut peer = RaftPeer {
            replica,
            spec,
            generation,
            core,
            last_tick,
            flushing: false,
            timer: None,
            unsent_leadership: None,
            last_accepted: 0,
            busy_until: Duration::ZERO,
            schedule,
            replacing: Arc::default(),
            pins_segments: false,
            is_stranded: false,
            has_damaged_snapshot: false,
            check_segments_at: Duration::ZERO,
            trimmed: 0,
            newest_snapshot,
            snapshot_in_use: None,
            received: None,
            unreadable: None,
            removed: None,
            successor: None,
            checked_map: 0,
            store_limits: BTreeMap::new(),
            full_since: None,
            is_comparison_due: false,
            led_at,
            published: Default::default(),
            has_withdrawn: false,
            witness: CurrentWitness::default(),
            policy,
            requested: None,
            time_writer: None,
            backlogs: BTreeMap::new(),
        };
        peer.publish_log();
        peer.guard_history();
        peer
    }

    /// Connects this actor to its KV server. The actor publishes its current `Witness` to that server in `witness`.
    pub(crate) fn with_server(mut self, time_writer: Port<WriteTime>, witness: CurrentWitness) -> Self {
        self.time_writer = Some(time_writer);
        self.witness = witness;
        self
    }

    /// Starts an election without waiting for a timeout.
    pub(crate) fn campaign(&mut self) {
        self.core.step(Input::Campaign);
    }

    fn feed(&mut self, input: Input, ctx: &mut Context<Self>) {
        self.join_batch(ctx);
        self.core.step(input);
    }

    fn join_batch(&mut self, ctx: &mut Context<Self>) {
        if !self.flushing {
            self.flushing = true;
            // A batch begins with a tick, so that timers start when it arrived.
            self.tick();
            ctx.notify(Flush);
        }
    }

    /// Ends a batch: sends a tick to the core and carries out its output.
    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.flushing = false;
        self.tick();
        self.check_map();
        let allowance = self.allowance();
        self.limit_log(allowance);
        let output = self.core.ready();
        let commit = self.core.commit();
        self.replica.observer.observe(self.replica.shard, || Observation::Output { commit, output: &output });
        if let Some((_, state)) = self.received.as_ref().filter(|_| output.load.is_some()) {
            self.core.inherit_lineage(state.restored_lineage());
        }
        self.guard_history();
        *self.witness.lock() = self.core.witness();
        self.perform(output);
        self.compare_if_due();
        let (used, limit) = self.core.log_bytes();
        self.replica.log_space.set(used as u64, limit as u64, self.schedule.snapshot_time(self.last_tick));
        self.consider_snapshot(allowance.log_disk_bytes);
        self.set_timer(ctx);
        self.check_invariants();
    }

    /// Checks that the snapshots which the actor keeps agree with the core's log, at the end of a batch.
    fn check_invariants(&self) {
        let newest = self.newest_snapshot.as_ref().map(|mark| mark.meta.last);
        let snapshot = newest.map_or(0, |last| last.index);
        assert!(self.core.applied() <= self.core.commit(), "only committed entries may be applied");
        assert!(snapshot <= self.core.applied(), "a snapshot must contain only applied entries");
        assert!(self.trimmed <= snapshot, "the log may be compacted only up to a snapshot");
        assert!(
            self.unreadable.is_none() || self.unreadable == newest,
            "only the newest snapshot is replaced"
        );
        if let Some(older) = &self.snapshot_in_use {
            assert_eq!(
                self.core.snapshot_in_use(),
                Some(older.meta.last),
                "an older snapshot is kept only for a follower"
            );
        }
    }

    /// Carries out the fields of an output in order.
    fn perform(&mut self, output: Output) {
        let Output {
            persist,
            send,
            store_chunks,
            accepted,
            refused,
            load,
            committed,
            reads,
            entries_wanted,
            snapshot_wanted,
            compact,
            garbage,
            role,
            successor,
            loss,
            removed,
        } = output;
        if let Some(persist) = persist {
            self.persist(persist);
        }
        if !send.is_empty() {
            // Messages may be lost if the connection is full or broken. Raft repeats them if necessary.
            self.replica.router.send_raft_of(Some(self.core.membership()), send);
        }
        for chunk in store_chunks {
            self.spec.snapshots.store(self.generation, chunk);
        }
        if let Some((_, position)) = accepted.last() {
            self.last_accepted = position.index;
        }
        if refused.iter().any(|(_, why)| *why == raft::Refusal::TransferTimedOut)
            && !mutant!(TransferEndsSilently)
        {
            self.note_transfer_timeout();
            // The KV server holds back the requests that arrived during the transfer until it learns who leads.
            let term = self.core.term();
            let leader = self.core.leader();
            self.unsent_leadership =
                Some(Leadership { leads: self.core.role() == Role::Leader, term, leader, takeover: None });
        }
        self.report_results(accepted, refused, reads);
        let received = self.received.take();
        if let Some(meta) = load {
            let received = received.filter(|(mark, _)| mark.meta == meta);
            let (_, state) = received.expect("the core only loads a snapshot that was just received");
            let stats = state.machine.stats();
            self.schedule.replaced(stats.bytes + stats.history_bytes);
            let _ = self.replica.applier.tell(ApplierMessage::Install(state));
        } else if received.is_some() {
            // The log has caught up without the snapshot.
            self.replica.background.run(move || drop(received));
        }
        if !committed.is_empty() {
            let report = committed[0].index <= self.last_accepted;
            let _ = self.replica.applier.tell(ApplierMessage::Committed { entries: committed, report });
        }
        for EntriesWanted { to, first, max_bytes } in entries_wanted {
            self.read_entries(to, first, max_bytes);
        }
        for wanted in snapshot_wanted {
            self.spec.snapshots.read(self.generation, wanted, self.snapshot_at(wanted.snapshot));
        }
        if let Some(position) = compact {
            let batch = Batch { compact_to: Some(position), ..Batch::new(self.replica.shard) };
            self.replica.wal.submit(batch, Box::new(|_| {}));
        }
        if garbage.len() > QUICK_GARBAGE {
            self.replica.background.run(move || drop(garbage));
        }
        if let Some(change) = role {
            tracing::info!(shard = %self.replica.shard, role = ?change.role, term = change.term,
                leader = change.leader.map(|node| node.0), "role changed");
            self.requested = None;
            self.successor = if change.leader.is_none() { successor.or(self.successor) } else { None };
            let leads = change.role == Role::Leader;
            // Reads wait for this comparison.
            self.is_comparison_due |=
                leads && self.replica.context().trust.is_unconfirmed(self.replica.shard);
            let leader = change.leader.or(self.successor);
            let takeover = self.core.predecessor().map(|(last_index, silence)| Takeover {
                last_index,
                heard_at: self.last_tick.saturating_sub(silence),
            });
            let leadership = Leadership { leads, term: change.term, leader, takeover };
            self.unsent_leadership = Some(leadership);
            self.watch_backlogs();
            let probes = &self.replica.context().probes;
            probes.with(|nodes, now| self.policy.note_leader(nodes, change.term, change.leader, now));
        }
        if let Some(loss) = loss {
            self.stop_after_loss(loss);
        }
        if removed {
            self.removed = Some(self.core.birth());
            self.report_removal();
        }
        // The KV server starts last and may not be running yet. It needs this message to serve requests, so keep it
        // until it is delivered. The limits must be there before the first write.
        if let Some(leadership) = self.unsent_leadership
            && !(leadership.leads && self.must_delay_leading())
        {
            self.report_limits();
            if self.replica.server.tell(ServerMessage::Role(leadership)).is_ok() {
                self.unsent_leadership = None;
            }
        }
    }

    fn persist(&mut self, persist: Persist) {
        let Persist { ticket, snapshot, hard_state, commit, entries } = persist;
        let mut batch = Batch { hard_state, commit, entries, ..Batch::new(self.replica.shard) };
        if let Some(meta) = snapshot {
            let received = self.received.as_ref().map(|(mark, _)| mark);
            // If none was received, this is the snapshot loaded at the start: the stored log does not match it, and is
            // deleted.
            let mark = received.or(self.newest_snapshot.as_ref()).filter(|mark| mark.meta == meta).cloned();
            let mark = mark.expect("the core only installs the received snapshot or the one from the start");
            batch.reset = Some(meta.last);
            batch.snapshot = Some(mark.clone());
            self.supersede(mark);
        }
        self.submit(batch, ticket);
    }

    /// Submits a write. If it makes a snapshot the current one, older ones are then deleted.
    fn submit(&self, batch: Batch, ticket: u64) {
        let installed = batch.snapshot.clone().map(|mark| (mark, self.replacing.clone()));
        let peer = self.replica.peer.clone();
        let generation = self.generation;
        let snapshots = self.spec.snapshots.clone();
        let done = move |result: Result<(), StorageError>| {
            if result.is_ok()
                && let Some((mark, replacing)) = installed
            {
                snapshots.retain(mark);
                snapshots.drop_afterwards(replacing);
            }
            // If the actor has ended, its next incarnation reads the log.
            let result = result.map_err(|error| error.to_string());
            let _ = peer.tell(PeerMessage::Done { generation, work: Work::Persisted { ticket, result } });
        };
        if self.replica.router.me().shards == 1 {
            return self.replica.wal.submit(batch, Box::new(done));
        }
        // Wake the log writer from a new task, which runs after the other replicas that were woken together with this
        // one. Their batches then share one sync.
        let wake = self.replica.wal.submit_deferred(batch, Box::new(done));
        tokio::task::spawn_local(async move { drop(wake) });
    }

    /// Reads entries that are no longer in memory.
    fn read_entries(&self, to: NodeId, first: Index, max_bytes: usize) {
        let peer = self.replica.peer.clone();
        let generation = self.generation;
        let shard = self.replica.shard;
        let done = move |result: Result<Vec<Entry>, StorageError>| match result {
            Ok(entries) => {
                let work = Work::Read(Input::EntriesRead { to, entries });
                let _ = peer.tell(PeerMessage::Done { generation, work });
            }
            // The log writer has failed, and the process is about to exit.
            Err(error) => {
                tracing::error!(%shard, %error, "failed to read log entries for a follower")
            }
        };
        self.replica.wal.read(shard, first, max_bytes, Box::new(done));
    }

    fn report_results(
        &mut self,
        accepted: Vec<(u64, LogPosition)>,
        refused: Vec<(u64, raft::Refusal)>,
        reads: Vec<(u64, Index)>,
    ) {
        let refused: Vec<_> = refused
            .into_iter()
            .filter(|(id, _)| *id != INTERNAL_REQUEST)
            .map(|(id, why)| (id, translate(why)))
            .collect();
        if !(accepted.is_empty() && refused.is_empty() && reads.is_empty()) {
            let _ = self.replica.server.tell(ServerMessage::Results(ProposalResults {
                accepted,
                refused,
                reads,
                // A leader confirms reads only at entries of its own term.
                term: self.core.term(),
            }));
        }
    }
}

fn translate(refusal: raft::Refusal) -> ProposalError {
    match refusal {
        raft::Refusal::Busy { limit } => ProposalError::Busy(limit),
        _ => ProposalError::NotLeader,
    }
}

impl Drop for RaftPeer {
    /// Freeing a long log takes a while, and the next incarnation can only start after this one has ended.
    fn drop(&mut self) {
        let led = if self.core.role() == Role::Leader { self.core.term() } else { 0 };
        self.spec.led.store(led, Ordering::Relaxed);
        let log = self.core.take_log_entries();
        self.replica.background.run(move || drop(log));
    }
}

impl Actor for RaftPeer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.check_membership();
        // Carry out the actions of a core that already started an election, without waiting for the first timer.
        self.flushing = true;
        ctx.notify(Flush);
        self.repeat_pre_vote(timing::FIRST_PRE_VOTE_PAUSE, ctx);
        self.schedule_housekeeping(ctx);
    }
}

impl Handler<Flush> for RaftPeer {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.flush(ctx);
    }
}

impl Handler<Suspect> for RaftPeer {
    type Result = ();

    fn handle(&mut self, Suspect(node): Suspect, ctx: &mut Self::Context) {
        if self.core.leader() == Some(node) || self.core.role() == Role::Leader {
            self.tick();
            self.core.suspect(node);
            self.flush(ctx);
        }
    }
}

impl Handler<LeaderCommitted> for RaftPeer {
    type Result = ();

    fn handle(&mut self, LeaderCommitted(position): LeaderCommitted, ctx: &mut Self::Context) {
        self.join_batch(ctx);
        self.core.learn_commit(position);
    }
}

impl Handler<WitnessedBarrier> for RaftPeer {
    type Result = ();

    fn handle(&mut self, WitnessedBarrier { id, witness }: WitnessedBarrier, ctx: &mut Self::Context) {
        self.join_batch(ctx);
        self.core.read_with_witness(id, witness);
    }
}

impl Handler<PeerMessage> for RaftPeer {
    type Result = ();

    fn handle(&mut self, message: PeerMessage, ctx: &mut Self::Context) {
        match message {
            PeerMessage::Envelopes(envelopes) => {
                for envelope in envelopes {
                    match envelope.body {
                        _ if !self.admits(&envelope) => {}
                        RaftMessage::StoreLimit(limit) => self.note_limit(envelope.from, limit),
                        // The leader sends the chunk again.
                        RaftMessage::SnapshotChunk(_) if self.has_two_snapshots() => {}
                        _ => self.feed(Input::Message(envelope), ctx),
                    }
                }
            }
            PeerMessage::Propose(proposals)
                if self.replica.context().trust.is_disputed(self.replica.shard) =>
            {
                let refusal = raft::Refusal::Busy { limit: DISPUTE };
                let refused = proposals.iter().map(|proposal| (proposal.id, refusal)).collect();
                self.report_results(Vec::new(), refused, Vec::new());
            }
            PeerMessage::Propose(proposals) => {
                if proposals.len() > 1 && self.replica.router.me().shards > 1 {
                    self.busy_until = self.last_tick + BUSY_TIME;
                }
                let is_busy = self.last_tick < self.busy_until;
                self.core.announce_commits(if is_busy { BUSY_ANNOUNCE_DELAY } else { ANNOUNCE_DELAY });
                for Proposal { id, command } in proposals {
                    self.feed(Input::Propose { id, command }, ctx);
                }
            }
            PeerMessage::ReadBarrier { id, lease } => self.feed(Input::Read { id, lease }, ctx),
            PeerMessage::TransferLeader { to } => {
                self.join_batch(ctx);
                self.transfer_on_request(to);
            }
            // Results for an earlier incarnation are ignored: it may have had entries that were lost when the actor
            // restarted from the log.
            PeerMessage::Done { generation, work } if generation == self.generation => {
                self.work_done(work, ctx);
            }
            PeerMessage::Done { .. } => {}
        }
    }
}

impl RaftPeer {
    fn work_done(&mut self, work: Work, ctx: &mut Context<Self>) {
        match work {
            Work::Persisted { ticket, result: Ok(()) } => {
                self.replica.observer.observe(self.replica.shard, || Observation::Durable { ticket });
                self.feed(Input::Persisted { ticket }, ctx);
            }
            Work::Persisted { result: Err(error), .. } => {
                // After a fatal error the process exits. After a refused write (the disk is full) the actor restarts
                // from what the log actually contains.
                tracing::error!(shard = %self.replica.shard, error, "failed to write to the log");
                ctx.stop();
            }
            Work::Read(input) => {
                if let Input::ChunkUnavailable { snapshot, .. } = &input {
                    self.replace_unreadable(*snapshot);
                }
                self.feed(input, ctx);
            }
            Work::ChunkStored { input, complete } => {
                if complete.is_some() {
                    self.received = complete;
                }
                self.feed(input, ctx);
            }
            Work::SnapshotTaken(Ok(taken)) => self.snapshot_taken(taken, ctx),
            Work::SnapshotTaken(Err(error)) => self.snapshot_failed(&error, ctx),
        }
    }

    /// Stops the node because acknowledged entries are lost.
    fn stop_after_loss(&self, loss: DataLoss) {
        let router = &self.replica.router;
        let node = router.me().node;
        let shard = self.replica.shard;
        match loss {
            DataLoss::Here { leader, acknowledged, last } => router.context.trust.went_back(0, format!(
                "{node} has lost acknowledged writes: it confirmed to {leader} that it has the log of {shard} up to \
                 entry {acknowledged}, but its log ends at {last} and does not contain them. The data directory was \
                 damaged or replaced by an older copy"
            )),
            DataLoss::Elsewhere { leader, committed } => {
                let cause = format!(
                    "the log of {leader}, which leads {shard}, contradicts the log of {node}, which is committed up \
                     to {committed}: other nodes have lost acknowledged writes"
                );
                router.context.trust.distrust(Distrust::diverged(cause));
            }
        }
    }
}
