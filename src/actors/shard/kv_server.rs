//! The KV server of a shard: receives client requests and answers them.
//!
//! The server checks each request, batches it with others, and holds its `Caller` until the Raft peer and the applier
//! have done their part. On the leader, it also expires leases, enforces size limits, and coordinates cross-shard
//! transactions.
//!
//! Begin reading at `KvServer::handle_request`, then follow a write in `writing` or a read in `reading`.

mod batches;
mod checking;
mod coordinating;
mod following;
mod history;
mod invariants;
mod numbering;
mod participating;
mod quota;
mod reading;
mod redirect;
mod sharing;
mod stopped;
mod waiting;
mod writing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;
use parking_lot::Mutex;

use super::replica::Replica;
use super::store_size::TotalLimit;
use super::watching::{WatchCounts, WatchMessage};
use crate::actors::common::caller::{Caller, Incoming, Kind, Meter};
use crate::actors::common::clock::WallClock;
use crate::actors::common::ticks::after;
use crate::actors::common::timings::Timings;
use crate::logic::ids::{Index, LogPosition, ShardId, Term};
use crate::logic::kv::op::{Command, KvError, LogCommand, Op, Outcome};
use crate::logic::kv::two_phase::{Queue, Transactions};
use crate::logic::kv::{Limits, Sharding, Stats, TxnStatus};
use crate::logic::requests::clock::{IdleTime, LogClock};
use crate::logic::requests::expiry::Expiry;
use crate::logic::requests::keeping::{Compaction, KeptDeletions};
use crate::logic::requests::pacing::Pacer;
use crate::logic::requests::pending::Pending;
use crate::logic::requests::retention::Retention;
use crate::logic::requests::waits::Waits;
use crate::messages::admin::AdminRequest;
use crate::messages::client::{Consistency, Request, RequestBody, ServerError};
use crate::messages::decoded::DecodedCommands;
use crate::messages::lagging::WriteTime;
use crate::messages::reads::{CurrentWitness, LeaderCommitted, Scans, WitnessedBarrier};
use crate::messages::shard::{
    Applied, ApplierMessage, Leadership, Proposal, ProposalError, ProposalResults, ServerMessage,
};
use crate::net::LogLimiter;
use crate::net::server::admission;
use crate::net::server::router::{Ask, Responder};
pub(crate) use batches::BatchGroup;
use checking::Checking;
use coordinating::Coordinating;
use following::Following;
use participating::Parked;
use quota::Quota;
use reading::ReadBatch;
use redirect::Redirects;
use sharing::Gauges;

/// How often the leader checks for expired data in the store.
const EXPIRY_TICK: Duration = Duration::from_millis(50);

/// The name of the limit that the Raft core and the pacer report when they refuse commands because the log is full.
const LOG_LIMIT: &str = "raft.max_log_bytes";

/// The settings of a KV server, and its ports to the rest of its node.
#[derive(Clone)]
pub(crate) struct KvSpec {
    /// Assigns keys to shards.
    pub(crate) sharding: Sharding,
    /// Size limits for requests and the store.
    pub(crate) limits: Limits,
    /// Maximum number of commands in flight.
    pub(crate) max_pending_requests: usize,
    /// Maximum size of commands in flight, in bytes.
    pub(crate) max_pending_bytes: usize,
    /// Maximum size of commands that are proposed but not yet applied, in bytes. Further commands wait.
    pub(crate) max_uncommitted_bytes: usize,
    /// Measures how long requests take.
    pub(crate) timings: Timings,
    /// The watch server, which gets the polls that wait for changes.
    pub(crate) watches: Port<WatchMessage>,
    pub(crate) watch_counts: Arc<WatchCounts>,
    /// The applier, which answers scans itself.
    pub(crate) scans: Port<Scans<Caller>>,
    /// The applier, which reuses the commands that this server has decoded.
    pub(crate) decoded: Port<DecodedCommands>,
    /// Tells the Raft peer the leader's commit position, so that reads at a follower need not wait for a heartbeat.
    pub(crate) commits: Port<LeaderCommitted>,
    /// Asks the Raft peer for a read barrier that a follower's `Witness` confirms, which saves a round of heartbeats.
    pub(crate) witnessed: Port<WitnessedBarrier>,
    pub(crate) witness: CurrentWitness,
    /// Where the node finds the status of transactions over several shards.
    pub(crate) txn_status: Arc<Mutex<TxnStatus>>,
    /// Maximum size of the results of a cross-shard transaction, which are stored in a log entry.
    pub(crate) max_reply_bytes: u64,
    /// Whether a new store waits for a restore or an import, instead of serving clients.
    pub(crate) starts_closed: bool,
    /// The KV servers that share a batcher with this one, and so propose at the same time.
    pub(crate) batch_group: BatchGroup,
    /// The clock that the leader reports with the usage of its store.
    pub(crate) wall_clock: WallClock,
    /// Whether the leader derives a term number from `wall_clock`, which is needed if an etcd port serves the shard.
    pub(crate) numbers_terms: bool,
    /// The limit of all stores of the node together.
    pub(crate) total_limit: TotalLimit,
    /// Set if the size of the history depends on `total_limit`: the configured size of the history, and the number of
    /// shards that share the node's budget for histories.
    pub(crate) history_share: Option<(u64, u64)>,
    /// The size of all stores of the node with their histories.
    pub(crate) resident: Arc<AtomicU64>,
    /// When the etcd port compacts the history, if one serves the shard.
    pub(crate) compaction: Option<Compaction>,
    /// Where the node finds the large deletions that the history keeps.
    pub(crate) kept_deletions: Arc<Mutex<Option<KeptDeletions>>>,
}

/// The KV server of a shard. All its state belongs to requests in flight, so it starts empty after a restart.
pub struct KvServer {
    replica: Replica,
    spec: KvSpec,
    leadership: Leadership,
    log_clock: LogClock,
    idle: IdleTime,
    expiry: Expiry,
    stats: Stats,
    /// The term of the last entry that `stats` includes.
    applied_term: Term,
    quota: Quota,
    gauges: Gauges,
    read_meter: Arc<Meter>,
    write_meter: Arc<Meter>,
    retention: Retention,
    pending: Pending<Caller>,
    writes: Writes,
    reads: Reads,
    following: Following,
    /// Callers that wait for the deletion of a key.
    waits: Waits<Caller>,
    checking: Checking,
    /// The transactions over several shards, as the applier has last reported them.
    transactions: Transactions,
    coordinating: Coordinating,
    /// Requests that wait for reserved keys.
    parked: Queue<(Caller, Parked)>,
    redirects: Redirects,
    rejections: LogLimiter,
    /// Whether the store has seen a user's session with attached keys. Such sessions are rare, so commands carry their
    /// user's writable keys only after the first one is seen.
    checks_sessions: bool,
    flushing: bool,
    /// The term that this server has last proposed to number, and when.
    numbering: (Term, Duration),
    /// The time of the next check for requests that have waited too long; `None`: no request waits.
    next_check: Option<Duration>,
}

/// The commands on their way to the Raft peer. Their callers are in [`KvServer::pending`].
#[derive(Default)]
struct Writes {
    /// Commands that wait to be proposed.
    proposals: Vec<Proposal>,
    /// The total size of `proposals` in bytes.
    waiting_bytes: usize,
    /// Commands that are proposed ahead of `proposals`, and without pacing: renewals, because a late renewal loses its
    /// lease; the steps that end transactions, because other commands wait for them; and changes of rights.
    urgent: Vec<Proposal>,
    /// Whether an urgent command must be proposed without waiting for the next batch. Only the steps that end
    /// transactions may wait.
    is_due_at_once: bool,
    /// The decoded commands of the proposals to which the Raft peer has not replied, by their IDs.
    decoded: BTreeMap<u64, LogCommand>,
    pacer: Pacer,
}

/// The reads on their way through a barrier and the applier.
#[derive(Default)]
struct Reads {
    linearizable: ReadBatch,
    leased: ReadBatch,
    stale: ReadBatch,
    next_batch: u64,
    at_barrier: BTreeMap<u64, ReadBatch>,
    /// The unanswered callers of each batch.
    at_applier: BTreeMap<u64, std::vec::IntoIter<Caller>>,
    /// The number of reads without an answer, apart from scans, polls and those that wait for a key.
    unanswered: usize,
    /// The number of reads that wait for a barrier.
    confirming: usize,
}

impl KvServer {
    /// Creates a server without requests.
    pub(crate) fn new(replica: Replica, spec: KvSpec) -> Self {
        let pending = Pending::new(spec.max_pending_requests, spec.max_pending_bytes);
        let server = KvServer {
            parked: Queue::new(replica.shard),
            gauges: Gauges::of(&replica),
            read_meter: Meter::new(&spec.timings.reads, &spec.timings.failed_reads),
            write_meter: Meter::new(&spec.timings.writes, &spec.timings.failed_writes),
            replica,
            spec,
            leadership: Leadership::default(),
            log_clock: LogClock::default(),
            idle: IdleTime::default(),
            expiry: Expiry::default(),
            stats: Stats::default(),
            applied_term: 0,
            quota: Quota::default(),
            retention: Retention::default(),
            pending,
            writes: Writes::default(),
            reads: Reads::default(),
            following: Following::default(),
            waits: Waits::default(),
            checking: Checking::default(),
            transactions: Transactions::default(),
            coordinating: Coordinating::default(),
            redirects: Redirects::default(),
            rejections: LogLimiter::default(),
            checks_sessions: false,
            flushing: false,
            numbering: Default::default(),
            next_check: None,
        };
        // The node may still have the status of the previous incarnation.
        server.publish_status();
        server
    }

    fn handle_request(&mut self, Ask { request, reply }: Ask) {
        let Request { id, shard, body } = request;
        let is_of_client = matches!(reply, Responder::Remote { .. });
        let caller = |kind| Caller::new(reply, id, kind);
        if shard != self.replica.shard {
            return caller(Kind::Read).answer(Err(ServerError::NoSuchShard));
        }
        // Only the actors of this node, among them the shard controller, pass before the rise.
        if is_of_client
            && matches!(body, RequestBody::Write { .. } | RequestBody::Read { .. })
            && !self.has_risen()
        {
            return caller(Kind::Read).answer(Err(ServerError::not_risen()));
        }
        match self.prefer_read(body) {
            RequestBody::Write { stamp, command } => {
                let is_repeatable = stamp.is_some()
                    || matches!(
                        command,
                        Command::RenewMany { .. }
                            | Command::Step(_)
                            | Command::RequireRights { .. }
                            | Command::SetReadOnly { .. }
                            | Command::Succession(_)
                    );
                let kind = if is_repeatable { Kind::Stamped } else { Kind::Stateless };
                let mut caller = caller(kind).timed(&self.write_meter);
                caller.deletes_range = command.ops().any(|op| matches!(op, Op::DeleteRange { .. }));
                self.handle_write(caller, stamp, command);
            }
            RequestBody::Read { op, consistency, wait_ms } => {
                let caller = match wait_ms {
                    0 => caller(Kind::Read).timed(&self.read_meter),
                    _ => caller(Kind::Wait(wait_ms)),
                };
                self.handle_read(caller, op, consistency);
            }
            RequestBody::ReadIndex => self.handle_read_index(caller(Kind::Read), None),
            RequestBody::WitnessedReadIndex(witness) => {
                self.handle_read_index(caller(Kind::Read), Some(witness))
            }
            RequestBody::Admin(AdminRequest::Usage) => self.report_usage(caller(Kind::Read)),
            RequestBody::Admin(_) | RequestBody::MapReduce(_) => {
                caller(Kind::Read).answer(Err(ServerError::Invalid("not for a shard".into())));
            }
        }
    }

    /// Turns a command that only reads this shard into a read, which needs no entry. A stamp keeps the command in the
    /// log, because it renews a session and uses up a sequence number.
    fn prefer_read(&self, body: RequestBody) -> RequestBody {
        let can_read = |command: &Command| {
            command.is_plain_read()
                && self.stats.oldest_revision > 0
                && self.spec.sharding.only_shard_of(command).is_ok()
        };
        let op = match body {
            RequestBody::Write { stamp: None, command } if can_read(&command) => match command {
                Command::Do(op) => op,
                Command::Txn(txn) => Op::Txn(Box::new(txn)),
                _ => unreachable!("no other command is a plain read"),
            },
            body => return body,
        };
        RequestBody::Read { op, consistency: Consistency::Linearizable, wait_ms: 0 }
    }

    /// Checks that a request belongs to this shard. `home` returns the shard of its keys. The system shard accepts all
    /// keys, because only nodes write to it.
    fn check_shard(
        &self,
        home: impl FnOnce(Sharding) -> Result<Option<ShardId>, KvError>,
    ) -> Result<(), ServerError> {
        let here = self.replica.shard;
        if here == ShardId::SYSTEM || mutant!(ServesForeignKeys) {
            return Ok(());
        }
        let home = home(self.spec.sharding).map_err(ServerError::Refused)?;
        Ok(admission::check_shard(home, here)?)
    }

    /// Answers a caller whose command was not accepted.
    fn refuse_caller(&mut self, caller: Caller, refusal: ProposalError) {
        // The server's own `Advance` is still due, so allow it to be proposed again.
        if caller.is_none() {
            self.expiry.abandon_advance();
        }
        self.forget_proposed_parts();
        match refusal {
            ProposalError::NotLeader => self.redirect(caller),
            // No snapshot will make room.
            ProposalError::Busy(LOG_LIMIT) if self.quota.full_disk.is_some() && !caller.is_none() => {
                let error = self.error_of_growth(1);
                self.reject(caller, error);
            }
            ProposalError::Busy(limit) => caller.answer(Err(ServerError::busy(limit))),
        }
    }

    /// Proposes `Advance` if something in the store has expired, or if the store has long been idle.
    fn advance(&mut self) {
        let now = self.replica.clock.now();
        // The log clock stops while commands fail to commit. If those commands were refused, it takes a new commit to
        // show that the outage is over.
        let needs_commit = self.log_clock.has_stopped(now) && self.pending.is_empty();
        let time_ms = if needs_commit { u64::MAX } else { self.log_clock.read(now) };
        if self.leadership.leads && self.expiry.start_advance(time_ms) {
            self.propose(Caller::none(), None, None, Command::Advance);
        }
    }

    /// Immediately proposes an entry that only advances the log time.
    fn write_time(&mut self) {
        self.propose(Caller::none(), None, None, Command::Advance);
        self.propose_all();
    }

    fn flush_later(&mut self, ctx: &mut Context<Self>) {
        let commands_of_thread = self.report_load();
        if !self.flushing {
            self.flushing = true;
            // Yield, so that requests that have already arrived on other connections join this batch. Yielding costs a
            // system call, so skip it for a single request on an idle server.
            let is_alone = self.pending.len().max(commands_of_thread) + self.reads.unanswered <= 1;
            let turn = async move {
                if !is_alone {
                    tokio::task::yield_now().await;
                }
            };
            ctx.spawn(turn.into_actor(self).map(|(), server, ctx| server.flush(ctx)));
        }
    }

    /// Sends waiting requests to the Raft peer and the applier, if the batch is large enough.
    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.flushing = false;
        self.flush_writes(ctx);
        self.flush_reads();
        let leased = std::mem::take(&mut self.reads.leased);
        self.request_barrier(leased, true);
        let stale = std::mem::take(&mut self.reads.stale);
        self.send_to_applier(stale, 0);
        self.check_invariants();
    }

    fn refuse(&mut self, refused: impl Iterator<Item = (u64, ProposalError)>) {
        for (id, refusal) in refused {
            self.writes.decoded.remove(&id);
            if let Some(batch) = self.reads.at_barrier.remove(&id) {
                self.reads.confirming -= batch.len();
                self.refuse_reads(batch, refusal);
            } else if let Some(caller) = self.pending.refuse(id) {
                self.refuse_caller(caller, refusal);
            }
        }
    }

    fn handle_replies(&mut self, replies: ProposalResults) {
        self.pass_on_decoded(&replies.accepted);
        for (id, position) in replies.accepted {
            self.note_begin_placed(id, position.index);
            if let Some(displaced) = self.pending.place(id, position) {
                // Its entry is gone from this log, but another node may still commit it.
                displaced.answer(Err(ServerError::Unknown));
            }
        }
        self.refuse(replies.refused.into_iter());
        for (id, index) in replies.reads {
            if let Some(batch) = self.reads.at_barrier.remove(&id) {
                self.pass_barrier(batch, LogPosition { index, term: replies.term });
            } else if id == checking::CHECK_BARRIER {
                self.pass_check_barrier();
            }
        }
        self.flush_reads();
    }

    fn change_role(&mut self, now: Leadership) {
        let led = self.leadership.leads;
        let is_same_role = (led, self.leadership.term) == (now.leads, now.term);
        self.leadership = now;
        self.check_with_new_leader();
        self.expiry.abandon_advance();
        self.propose_all();
        self.leave_leader();
        self.request_barrier_for_all();
        if now.leads && !led {
            self.continue_log_time();
        }
        if !now.leads {
            // A follower that has lost its leader may be cut off.
            self.end_polls();
        }
        if led && !now.leads {
            // The client of a session can retry safely, so it is answered immediately. A stateless client waits until
            // the entry is applied or overwritten on this node, because only then the outcome is known.
            for caller in self.pending.give_up(|caller| caller.kind() == Kind::Stamped) {
                caller.answer(Err(ServerError::Unknown));
            }
            // The next leader will know when their keys are deleted.
            for caller in self.waits.take_all().collect::<Vec<_>>() {
                self.redirect(caller);
            }
        }
        if !is_same_role {
            self.restart_transactions();
        }
        self.redirect_waiting();
    }

    /// Continues the log time where the previous leader has stopped.
    fn continue_log_time(&mut self) {
        let can_expire = self.expiry.time_left(self.stats.time_ms).is_some();
        let idle_ms = match self.leadership.takeover {
            Some(takeover) if can_expire => self.idle.before(takeover),
            _ => 0,
        };
        self.log_clock.start_leading(self.stats.time_ms.saturating_add(idle_ms), self.replica.clock.now());
        // The other replicas measure idle time from this leader's first entry, so the log must record the idle time
        // before that entry.
        if Duration::from_millis(idle_ms) >= EXPIRY_TICK {
            self.write_time();
        }
    }

    /// Tells the clocks that the store has applied the entries up to this index, and reached this log time.
    fn follow_time(&mut self, applied: Index, time_ms: u64) {
        let now = self.replica.clock.now();
        if self.idle.observe(applied, now) {
            self.log_clock.note_commit(now);
        }
        if !self.pending.is_empty() {
            self.log_clock.expect_commit(|| now);
        }
        self.log_clock.observe(time_ms, now);
    }

    fn note_applied(&mut self, applied: Applied, ctx: &mut Context<Self>) {
        self.note_progress();
        self.note_mode(&applied);
        for (position, outcome) in applied.outcomes {
            if let Some(caller) = self.take_caller(position) {
                self.answer_write(caller, outcome);
            }
        }
        for caller in self.pending.skip_to(applied.upto.index) {
            caller.answer(Err(ServerError::Unknown));
        }
        self.overtake(applied.upto);
        self.follow_time(applied.upto.index, applied.stats.time_ms);
        self.flush_writes(ctx);
        self.expiry.observe(applied.stats.time_ms, applied.next_deadline);
        self.stats = applied.stats;
        self.retention.observe(self.stats, self.replica.clock.now());
        self.keep_deletions();
        self.catch_up(applied.upto.index);
        self.end_check_if_applied();
        self.note_deleted(&applied.deleted, self.stats.revision);
        self.note_begins_applied(applied.upto.index);
        // One entry does not remove everything that has expired.
        if self.expiry.is_due(self.stats.time_ms) {
            self.advance();
            self.flush_later(ctx);
        }
    }

    fn answer_reads(&mut self, id: u64, outcomes: Vec<Outcome>) {
        let Some(mut callers) = self.reads.at_applier.remove(&id) else {
            return;
        };
        let idle_ms = self.time_of_reads().saturating_sub(self.stats.time_ms);
        for mut outcome in outcomes {
            if let Ok(reply) = &mut outcome {
                reply.result.age_by(idle_ms);
            }
            let caller = callers.next().expect("every read has one answer");
            self.answer_read(caller, outcome);
            self.reads.unanswered -= 1;
        }
        if callers.len() > 0 {
            self.reads.at_applier.insert(id, callers);
        }
    }

    /// Schedules a check for waiting requests and expired data. Servers of idle shards have no timer.
    fn schedule_check(&mut self, ctx: &mut Context<Self>) {
        let now = self.replica.clock.now();
        let waits = !(self.pending.is_empty() && self.waits.is_empty() && self.redirects.waiting.is_empty());
        let pause = if waits || self.reads.unanswered > 0 || self.has_transactions() {
            EXPIRY_TICK
        } else if self.leadership.leads
            && let Some(left) = self.expiry.time_left(self.log_clock.read(now))
        {
            if self.log_clock.is_waiting() { EXPIRY_TICK } else { left.max(EXPIRY_TICK) }
        } else {
            return;
        };
        let at = now.saturating_add(pause);
        if self.next_check.is_some_and(|earlier| earlier <= at) {
            return;
        }
        self.next_check = Some(at);
        after(ctx, pause, move |server, ctx| {
            // Another check may have been scheduled for an earlier time.
            server.next_check.take_if(|next| *next == at);
            server.expire_waits();
            server.expire_following();
            server.expire_redirects();
            server.tick_transactions();
            server.advance();
            server.propose_some();
            server.request_barrier_for_all();
            server.schedule_check(ctx);
            server.check_invariants();
        });
    }
}

impl Actor for KvServer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.listen_to_leader(ctx);
        self.await_confirmation(ctx);
        self.listen_to_participants(ctx);
        // The applier started before this server, so its first report was lost. Ask for another, because without a
        // leader the applier would send none.
        let _ = self.replica.applier.tell(ApplierMessage::Committed { entries: Vec::new(), report: false });
    }
}

impl Handler<Incoming> for KvServer {
    type Result = ();

    fn handle(&mut self, mut incoming: Incoming, ctx: &mut Self::Context) {
        // Start the history before proposing the first write that it should record.
        self.limit_history(ctx);
        while let Some(ask) = incoming.take() {
            self.handle_request(ask);
        }
        self.review_if_due(ctx);
        self.flush_later(ctx);
        self.schedule_check(ctx);
        self.check_invariants();
    }
}

impl Handler<WriteTime> for KvServer {
    type Result = ();

    fn handle(&mut self, _: WriteTime, ctx: &mut Self::Context) {
        if self.leadership.leads {
            self.write_time();
            self.schedule_check(ctx);
        }
    }
}

impl Handler<ServerMessage> for KvServer {
    type Result = ();

    fn handle(&mut self, message: ServerMessage, ctx: &mut Self::Context) {
        match message {
            ServerMessage::Results(results) => self.handle_replies(results),
            ServerMessage::Role(now) => self.change_role(now),
            ServerMessage::Limits(limits) => {
                self.set_limits(limits);
                self.keep_deletions();
                if self.quota.full_disk.is_some() {
                    self.idle.restart(self.replica.clock.now());
                }
                self.check_lag();
                self.report_shared_limits();
            }
            ServerMessage::Applied(applied) => self.note_applied(applied, ctx),
            ServerMessage::Answers { id, outcomes } => self.answer_reads(id, outcomes),
        }
        self.review_if_due(ctx);
        self.limit_history(ctx);
        self.number_term(ctx);
        self.schedule_check(ctx);
        self.check_invariants();
    }
}

#[cfg(test)]
mod tests {
    use actix_supervision::ActorSlot;

    use super::*;
    use crate::actors::common::clock::NodeClock;
    use crate::logic::capacity::{Bound, StoreLimit};
    use crate::logic::features::NEWEST;
    use crate::logic::ids::NodeId;
    use crate::logic::kv::op::{LeaseId, OpResult, Reply};
    use crate::logic::kv::two_phase::{Decision, Step};
    use crate::messages::client::{Answer, Response};
    use crate::messages::shard::PeerMessage;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    /// Stands in for the other actors of the replica, and records what they receive.
    #[derive(Default)]
    struct Others {
        proposed: Vec<u64>,
        received: Arc<Mutex<Vec<&'static str>>>,
    }

    impl Actor for Others {
        type Context = Context<Self>;
    }

    impl Handler<PeerMessage> for Others {
        type Result = ();
        fn handle(&mut self, message: PeerMessage, _: &mut Self::Context) {
            if let PeerMessage::Propose(proposals) = message {
                self.proposed.extend(proposals.iter().map(|proposal| proposal.id));
            }
        }
    }

    /// Takes the proposals recorded since the last call.
    #[derive(Message)]
    #[rtype(result = "Vec<u64>")]
    struct Proposed;

    impl Handler<Proposed> for Others {
        type Result = MessageResult<Proposed>;
        fn handle(&mut self, _: Proposed, _: &mut Self::Context) -> Self::Result {
            MessageResult(std::mem::take(&mut self.proposed))
        }
    }

    /// Records the name of each message that reaches one of the server's other ports.
    macro_rules! record {
        ($($message:ty => $name:literal),*) => {$(
            impl Handler<$message> for Others {
                type Result = ();
                fn handle(&mut self, _: $message, _: &mut Self::Context) {
                    self.received.lock().push($name);
                }
            }
        )*};
    }
    record!(WatchMessage => "poll", Scans<Caller> => "scans", DecodedCommands => "decoded");
    record!(LeaderCommitted => "commit", WitnessedBarrier => "barrier");

    impl Handler<ApplierMessage> for Others {
        type Result = ();
        fn handle(&mut self, message: ApplierMessage, _: &mut Self::Context) {
            if let ApplierMessage::Queries(queries) = message {
                self.received.lock().extend(queries.reads.iter().map(|_| "query"));
            }
        }
    }

    fn replica(others: &Addr<Others>) -> (Replica, ActorSlot<Others>) {
        let slot = ActorSlot::new("others");
        slot.set(others.clone());
        let replica = Replica { peer: slot.port(), applier: slot.port(), ..Replica::of_test(ShardId(1)) };
        replica.log_space.set(0, 1 << 30, Duration::ZERO);
        (replica, slot)
    }

    /// Returns a server that is connected as in a node.
    fn server(others: &Addr<Others>) -> KvServer {
        let (replica, others) = replica(others);
        let spec = KvSpec {
            sharding: Sharding::new(1),
            limits: Limits::default(),
            max_pending_requests: 10,
            max_pending_bytes: 1 << 20,
            max_uncommitted_bytes: 1 << 20,
            timings: Timings::default(),
            watches: others.port(),
            watch_counts: Default::default(),
            scans: others.port(),
            decoded: others.port(),
            commits: others.port(),
            witnessed: others.port(),
            witness: Default::default(),
            txn_status: Default::default(),
            max_reply_bytes: 1 << 20,
            starts_closed: false,
            batch_group: BatchGroup::default(),
            wall_clock: Arc::new(|| 1_800_000_000_000),
            numbers_terms: false,
            total_limit: Arc::new(|| StoreLimit { bytes: 1 << 30, warn_at: 1 << 29, by: Bound::Memory }),
            history_share: None,
            resident: Default::default(),
            compaction: None,
            kept_deletions: Default::default(),
        };
        KvServer::new(replica, spec)
    }

    #[test]
    fn polls_go_to_the_watch_server_and_scans_to_the_applier() {
        run(async {
            let received = Arc::<Mutex<_>>::default();
            let others = Others { received: Arc::clone(&received), ..Others::default() }.start();
            let mut server = server(&others);
            server.stats = Stats { level: NEWEST, oldest_revision: 1, ..Stats::default() };
            let server = server.start();
            let (client, _answers) = unbounded_channel();
            let reads = [(Op::Changes(Box::default()), 1000), (Op::Range(Default::default()), 0)];
            let asks = reads.map(|(op, wait_ms)| {
                let body = RequestBody::Read { op, consistency: Consistency::Stale, wait_ms };
                Ask {
                    request: Request { id: 1, shard: ShardId(1), body },
                    reply: Responder::Local(client.clone()),
                }
            });
            server.send(Incoming(asks.into())).await.expect("it runs");
            tokio::time::sleep(EXPIRY_TICK).await;
            assert_eq!(*received.lock(), ["poll", "scans"]);
        });
    }

    fn leads() -> ServerMessage {
        ServerMessage::Role(Leadership { leads: true, term: 1, ..Leadership::default() })
    }

    fn applied(index: Index, next_deadline: Option<u64>) -> Applied {
        let upto = LogPosition { index, term: 1 };
        let stats = Stats { time_ms: 5, ..Stats::default() };
        Applied { outcomes: Vec::new(), upto, next_deadline, stats, deleted: Vec::new() }
    }

    fn refused(id: u64) -> ServerMessage {
        let refused = vec![(id, ProposalError::Busy("raft.max_log_bytes"))];
        ServerMessage::Results(ProposalResults { refused, ..Default::default() })
    }

    fn accepted(accepted: Vec<(u64, LogPosition)>) -> ServerMessage {
        ServerMessage::Results(ProposalResults { accepted, ..Default::default() })
    }

    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime"), test);
    }

    #[test]
    fn a_refused_advance_is_proposed_again() {
        run(async {
            let others = Others::default().start();
            let server = server(&others).start();
            let wait = || tokio::time::sleep(3 * EXPIRY_TICK);
            server.send(leads()).await.expect("it runs");
            server.send(ServerMessage::Applied(applied(1, Some(5)))).await.expect("it runs");
            wait().await;
            let first = others.send(Proposed).await.expect("it runs");
            assert_eq!(first.len(), 1, "proposed once while it is in flight");
            server.send(refused(first[0])).await.expect("it runs");
            wait().await;
            assert_eq!(
                others.send(Proposed).await.expect("it runs").len(),
                1,
                "proposed again after it was refused"
            );
            server.send(ServerMessage::Applied(applied(2, None))).await.expect("it runs");
            wait().await;
            assert!(others.send(Proposed).await.expect("it runs").is_empty(), "nothing is due");
        });
    }

    #[test]
    fn a_backlog_of_expired_data_does_not_wait_for_the_next_tick() {
        run(async {
            let others = Others::default().start();
            let server = server(&others).start();
            server.send(leads()).await.expect("it runs");
            tokio::time::sleep(EXPIRY_TICK / 2).await;
            // The log time of the store is 5.
            for index in 1..4 {
                server.send(ServerMessage::Applied(applied(index, Some(5)))).await.expect("it runs");
                tokio::task::yield_now().await;
                let proposed = others.send(Proposed).await.expect("it runs");
                assert_eq!(proposed.len(), 1, "entry {index}");
                let accepted = vec![(proposed[0], LogPosition { index: index + 1, term: 1 })];
                server.send(self::accepted(accepted)).await.expect("it runs");
            }
            server.send(ServerMessage::Applied(applied(4, Some(6)))).await.expect("it runs");
            tokio::task::yield_now().await;
            assert!(others.send(Proposed).await.expect("it runs").is_empty(), "nothing is due yet");
        });
    }

    /// Returns the responses so far, with the IDs of their requests.
    fn received(answers: &mut UnboundedReceiver<Response>) -> Vec<(u64, Result<Answer, ServerError>)> {
        std::iter::from_fn(|| answers.try_recv().ok())
            .map(|response| (response.id, response.result))
            .collect()
    }

    #[test]
    fn a_key_that_belongs_to_another_shard_is_refused() {
        let (client, mut answers) = unbounded_channel();
        run(async move {
            let others = Others::default().start();
            let mut server = server(&others);
            server.spec.sharding = Sharding::new(2);
            let server = server.start();
            let reply = Responder::Local(client);
            let keys = (0..).map(|number: u32| bytes::Bytes::from(number.to_string()));
            let mut foreign = keys.filter(|key| Sharding::new(2).shard_of(key) == ShardId(2));
            let key = foreign.next().expect("there is one");
            let write = Command::Do(Op::put(key.clone(), "v"));
            let bodies = [
                RequestBody::Write { stamp: None, command: write },
                RequestBody::Read { op: Op::Get { key }, consistency: Default::default(), wait_ms: 0 },
            ];
            server.send(leads()).await.expect("it runs");
            for body in bodies {
                let request = Request { id: 1, shard: ShardId(1), body };
                let asked = Incoming([Ask { request, reply: reply.clone() }].into());
                server.send(asked).await.expect("it runs");
            }
        });
        let refused = (1, Err(ServerError::Invalid("this request belongs to shard 2, not 1".to_owned())));
        assert_eq!(received(&mut answers), [refused.clone(), refused]);
    }

    #[test]
    fn an_entry_lost_from_this_log_may_survive_on_other_nodes() {
        let (client, mut answers) = unbounded_channel();
        run(async move {
            let others = Others::default().start();
            let mut server = server(&others);
            let reply = Responder::Local(client);
            for (id, term) in [(1, 2), (2, 5)] {
                let caller = Caller::new(reply.clone(), id, Kind::Stateless);
                let proposal = server.pending.admit(caller, 1).ok().expect("enough capacity");
                let accepted = vec![(proposal, LogPosition { index: 100, term })];
                server.handle_replies(ProposalResults { accepted, ..Default::default() });
            }
        });
        assert_eq!(received(&mut answers)[0], (1, Err(ServerError::Unknown)));
    }

    #[test]
    fn a_committed_entry_of_a_later_term_rules_out_older_entries_after_it() {
        let (client, mut answers) = unbounded_channel();
        run(async move {
            let others = Others::default().start();
            let mut server = server(&others);
            let reply = Responder::Local(client);
            for (id, index, term) in [(1, 100, 2), (2, 101, 3)] {
                let caller = Caller::new(reply.clone(), id, Kind::Stateless);
                let proposal = server.pending.admit(caller, 1).ok().expect("enough capacity");
                let accepted = vec![(proposal, LogPosition { index, term })];
                server.handle_replies(ProposalResults { accepted, ..Default::default() });
            }
            server.overtake(LogPosition { index: 50, term: 2 });
            assert_eq!(server.pending.len(), 2, "entries of this term may follow");
            server.overtake(LogPosition { index: 50, term: 3 });
            assert_eq!(server.pending.len(), 1, "the entry of term 3 may follow");
            server.overtake(LogPosition { index: 51, term: 4 });
            assert!(server.pending.is_empty());
        });
        let not_leader = || Err(ServerError::NotLeader { leader: None });
        assert_eq!(received(&mut answers), [(1, not_leader()), (2, not_leader())]);
    }

    #[test]
    fn a_request_during_an_election_is_redirected_to_the_new_leader() {
        let (client, mut answers) = unbounded_channel();
        run(async move {
            let others = Others::default().start();
            let server = server(&others).start();
            let reply = Responder::Local(client);
            let read = |id| {
                let op = Op::Get { key: "k".into() };
                let body = RequestBody::Read { op, consistency: Default::default(), wait_ms: 0 };
                let request = Request { id, shard: ShardId(1), body };
                Incoming([Ask { request, reply: reply.clone() }].into())
            };
            let follows =
                |leader| ServerMessage::Role(Leadership { leads: false, term: 2, leader, takeover: None });
            server.send(read(1)).await.expect("it runs");
            server.send(follows(Some(NodeId(3)))).await.expect("it runs");
            server.send(follows(None)).await.expect("it runs");
            server.send(read(2)).await.expect("it runs");
            tokio::time::sleep(Duration::from_secs(1)).await;
            server.send(read(3)).await.expect("it runs");
        });
        let not_leader = |leader| Err(ServerError::NotLeader { leader });
        let expected = [(1, not_leader(Some(NodeId(3)))), (2, not_leader(None)), (3, not_leader(None))];
        assert_eq!(received(&mut answers), expected);
    }

    fn puts(count: u64) -> Incoming {
        let reply = Responder::Local(unbounded_channel().0);
        let put = |id| {
            let body = RequestBody::Write { stamp: None, command: Command::Do(Op::put("k", "v")) };
            Ask { request: Request { id, shard: ShardId(1), body }, reply: reply.clone() }
        };
        Incoming((0..count).map(put).collect())
    }

    /// Returns the number of proposals since the last call, after all other tasks have run. No time passes.
    async fn proposed(others: &Addr<Others>) -> usize {
        for _ in 0..9 {
            tokio::task::yield_now().await;
        }
        others.send(Proposed).await.expect("it runs").len()
    }

    /// Lets a server propose one command. Returns the number of proposals, and the answers so far.
    async fn propose(command: Command) -> (usize, Vec<(u64, Result<Answer, ServerError>)>) {
        let others = Others::default().start();
        let mut server = server(&others);
        let (client, mut answers) = unbounded_channel();
        server.propose(Caller::new(Responder::Local(client), 1, Kind::Stateless), None, None, command);
        server.propose_all();
        (proposed(&others).await, received(&mut answers))
    }

    #[test]
    fn a_command_that_replicas_could_not_decode_is_not_proposed() {
        let nested = |depth| {
            let wrap = |error, _| KvError::Operation { position: 0, error: Box::new(error) };
            let decision = Decision::Fail((0..depth).fold(KvError::Duplicate, wrap));
            Command::Step(Box::new(Step::Decide { number: 1, clock: 1, decision }))
        };
        run(async {
            assert_eq!(propose(nested(3)).await, (1, vec![]));
            let (proposals, answers) = propose(nested(100)).await;
            assert_eq!(proposals, 0);
            let [(1, Err(ServerError::Invalid(text)))] = &answers[..] else { panic!("{answers:?}") };
            assert!(text.contains("nested too deeply"), "{text}");
        });
    }

    #[test]
    fn a_small_batch_waits_until_proposals_in_flight_are_applied() {
        run(async {
            let others = Others::default().start();
            let server = server(&others).start();
            server.send(leads()).await.expect("it runs");
            server.send(puts(2)).await.expect("it runs");
            assert_eq!(proposed(&others).await, 2, "nothing is in flight");
            server.send(puts(1)).await.expect("it runs");
            assert_eq!(proposed(&others).await, 0, "one command waits for two in flight");
            let position = |index| LogPosition { index, term: 1 };
            let accepted = vec![(1, position(1)), (2, position(2))];
            server.send(self::accepted(accepted)).await.expect("it runs");
            let done = || Ok(Reply { revision: 1, result: OpResult::Done });
            let outcomes = vec![(position(1), done()), (position(2), done())];
            server
                .send(ServerMessage::Applied(Applied { outcomes, ..applied(2, None) }))
                .await
                .expect("it runs");
            assert_eq!(proposed(&others).await, 1, "the two are applied");
            server.send(puts(1)).await.expect("it runs");
            assert_eq!(proposed(&others).await, 1, "one command does not wait for one in flight");
        });
    }

    #[test]
    fn a_shard_proposes_together_with_its_batch_group_or_after_a_short_wait() {
        run(async {
            let others = Others::default().start();
            let (batch_group, clock) = (BatchGroup::of_thread(), NodeClock::start());
            let servers = [1, 2, 3].map(|shard| {
                let mut server = server(&others);
                server.replica.shard = ShardId(shard);
                server.replica.clock = clock.clone();
                server.spec.sharding = Sharding::new(3);
                server.spec.batch_group = batch_group.clone();
                let server = server.start();
                let slot = ActorSlot::new("kv");
                slot.set(server.clone());
                batch_group.add(ShardId(shard), slot.port());
                server.do_send(leads());
                server
            });
            let write = async |shard: u32, count| {
                let mut keys = (0..).map(|number: u32| number.to_string());
                let key = keys.find(|key| Sharding::new(3).shard_of(key.as_bytes()) == ShardId(shard));
                let command = Command::Do(Op::put(key.expect("there is one"), "v"));
                let mut incoming = puts(count);
                for Ask { request, .. } in &mut incoming.0 {
                    request.shard = ShardId(shard);
                    request.body = RequestBody::Write { stamp: None, command: command.clone() };
                }
                servers[shard as usize - 1].send(incoming).await.expect("it runs");
                proposed(&others).await
            };
            assert_eq!(write(1, 2).await, 2);
            assert_eq!(write(2, 1).await, 0, "one command waits for two of another shard");
            assert_eq!(write(3, 1).await, 2);
            assert_eq!(write(2, 1).await, 0);
            tokio::time::sleep(EXPIRY_TICK / 2).await;
            assert_eq!(proposed(&others).await, 1, "commands that are stuck do not hold it up");
        });
    }

    #[test]
    fn a_renewal_passes_commands_that_wait_for_space_and_fill_the_table() {
        run(async {
            let others = Others::default().start();
            let mut server = server(&others);
            server.stats.oldest_revision = 1;
            server.replica.log_space.set(1 << 30, 1 << 30, Duration::ZERO);
            let server = server.start();
            server.send(leads()).await.expect("it runs");
            server.send(puts(10)).await.expect("it runs");
            assert_eq!(proposed(&others).await, 0);
            let mut renewal = puts(1);
            let command = Command::Renew { lease: LeaseId { shard: ShardId(1), revision: 1 } };
            renewal.0[0].request.body = RequestBody::Write { stamp: None, command };
            server.send(renewal).await.expect("it runs");
            assert_eq!(proposed(&others).await, 1);
        });
    }

    #[test]
    fn a_command_waits_at_most_one_tick_for_a_batch() {
        run(async {
            let others = Others::default().start();
            let server = server(&others).start();
            server.send(leads()).await.expect("it runs");
            server.send(puts(2)).await.expect("it runs");
            server.send(puts(1)).await.expect("it runs");
            server.send(puts(1)).await.expect("it runs");
            tokio::time::sleep(2 * EXPIRY_TICK).await;
            assert_eq!(proposed(&others).await, 4);
        });
    }
}
