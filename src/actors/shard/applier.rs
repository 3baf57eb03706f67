//! The applier of a shard: applies committed entries to the replicated store, and answers reads.
//!
//! The applier shares its thread with other actors, so it works in bounded *slices* and yields between them. Work that
//! may take long runs on another thread. Begin reading at `Applier::apply_slice` for entries, and at
//! `Applier::answer_slice` for reads.

mod ahead;
mod configuration;
mod digests;
mod feed;
mod reports;
mod scans;
mod slow;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::timeout;

use super::observer::Observation;
use super::replica::Replica;
use crate::actors::common::background::SharedJob;
use crate::logic::ids::{Index, LogPosition};
use crate::logic::kv::op::{LogCommand, Op, OpResult, Outcome, Reply};
use crate::logic::kv::{Machine, PREFETCH_KEYS};
use crate::logic::raft::entry::{Entry, Payload, SnapshotMeta};
use crate::logic::raft::lineage::Lineage;
use crate::messages::shard::{
    Applied, ApplierMessage, ApplierStatus, Freeze, ObserveApplier, PeerMessage, Queries, ServerMessage,
    ShardState, TakeSnapshot, TakenSnapshot, Work,
};
use crate::storage::StorageError;
use ahead::ProposedCommands;
use configuration::MapFollower;
use feed::JournalSender;
use reports::Reporter;
use scans::ScanQueues;

/// Entries to apply before the thread's other actors run. After a restart there may be hundreds of thousands.
const APPLY_SLICE: usize = 1024;

/// Limit for the cost of these entries, as returned by [`Machine::effort`]. At least one entry is always applied.
/// Entries can be expensive: a batch may write megabytes, and a client may have a thousand of them in flight.
const APPLY_EFFORT: u64 = 1 << 20;

/// Bytes of answers to send before the thread's other actors run. A thousand reads of the whole store must not be
/// answered in memory at once or block the thread, and connections must be able to drain their queues in between.
const ANSWER_SLICE: usize = 1 << 20;

/// How long a status request waits for the hash of the store. The status must be ready before the admin actor times
/// out.
const HASH_TIMEOUT: Duration = Duration::from_millis(300);

/// Approximate overhead of an answer, and of each record in it, in bytes.
const ANSWER_OVERHEAD: usize = 128;

/// The cost of a read that searches the history or a range, in bytes charged against `ANSWER_SLICE`.
const SEARCH_OVERHEAD: usize = ANSWER_SLICE / 16;

/// The applier of a shard.
pub struct Applier {
    replica: Replica,
    state: ShardState,
    /// The lineage of the applied entries, for snapshots.
    lineage: Lineage,
    queue: VecDeque<Entry>,
    /// The decoded commands of the first entries in the queue.
    ahead: VecDeque<(Index, LogCommand)>,
    /// The commands that the KV server of this node has proposed and decoded.
    proposed: ProposedCommands,
    /// The KV server receives the outcomes up to this index.
    report_upto: Index,
    /// Reads that wait until their index is applied.
    waiting: BTreeMap<Index, Vec<Queries>>,
    /// Reads whose index is applied: the ID of each batch, whether it is stale, and its remaining operations.
    due: VecDeque<(u64, bool, std::vec::IntoIter<Op>)>,
    scans: ScanQueues,
    /// Whether another slice of answers is scheduled.
    answering: bool,
    applying: bool,
    /// Whether an entry could not be decoded. No further entries are applied.
    is_stuck: bool,
    /// A requested snapshot that waits until its index is applied.
    snapshot_wanted: Option<TakeSnapshot>,
    /// The indexes after which the store is hashed, in ascending order.
    digests_wanted: VecDeque<Index>,
    status: SharedJob<ApplierStatus>,
    feed: JournalSender,
    reporter: Reporter,
    /// Tracks the cluster map in the store; `None` unless this is the system shard.
    map: Option<MapFollower>,
}

/// What the KV server learns about the entries of a slice.
#[derive(Default)]
struct Report {
    outcomes: Vec<(LogPosition, Outcome)>,
    deleted: Vec<Bytes>,
}

/// Returns the cost of a reply, in bytes charged against `ANSWER_SLICE`.
fn answer_bytes(reply: &Reply) -> usize {
    ANSWER_OVERHEAD * reply.result.parts() + reply.result.payload()
}

/// Returns the keys that the last entry has deleted.
fn deleted(machine: &Machine) -> impl Iterator<Item = Bytes> {
    machine.deleted().map(Bytes::copy_from_slice)
}

impl Applier {
    /// Creates an applier with a restored state.
    pub fn new(replica: Replica, state: ShardState) -> Self {
        Applier {
            replica,
            lineage: state.restored_lineage(),
            state,
            queue: VecDeque::new(),
            ahead: VecDeque::new(),
            proposed: ProposedCommands::default(),
            report_upto: 0,
            waiting: BTreeMap::new(),
            due: VecDeque::new(),
            scans: ScanQueues::default(),
            answering: false,
            applying: false,
            is_stuck: false,
            snapshot_wanted: None,
            digests_wanted: VecDeque::new(),
            status: SharedJob::default(),
            feed: JournalSender::default(),
            reporter: Reporter::default(),
            map: None,
        }
    }

    /// Applies a slice of the queue, reports it, and schedules the rest after the thread's other actors.
    fn apply_slice(&mut self, ctx: &mut Context<Self>) {
        self.applying = false;
        let mut report = Report::default();
        let mut slow = None;
        let mut entries = 0;
        let mut effort = 0;
        while entries < APPLY_SLICE
            && effort < APPLY_EFFORT
            && !self.is_stuck
            && let Some(entry) = self.queue.pop_front()
        {
            entries += 1;
            let expected = self.state.last.index + 1;
            assert_eq!(entry.index, expected, "committed entries must arrive in index order, without a gap");
            let position = entry.position();
            let outcome = match entry.payload {
                Payload::Command(encoded) => {
                    let Some(command) = self.next_command(position, &encoded) else { break };
                    self.announce(&command.command, encoded.len());
                    if self.state.machine.is_slow(&command) {
                        slow = Some((position, command, encoded));
                        break;
                    }
                    let outcome = self.state.machine.apply(position.index, command);
                    if self.collect_txn_events(position, &encoded, ctx).is_break() {
                        return;
                    }
                    outcome
                }
                other => self.skip(position, other),
            };
            effort += self.state.machine.effort();
            report.deleted.extend(deleted(&self.state.machine));
            self.note_applied(position, outcome, &mut report);
        }
        self.report(report);
        self.send_journal();
        self.take_wanted_snapshot();
        self.take_due(ctx);
        if let Some((position, command, encoded)) = slow {
            self.apply_slowly(position, command, encoded, ctx);
        } else if !self.queue.is_empty() && !self.is_stuck {
            self.applying = true;
            self.continue_later(Self::apply_slice, ctx);
        }
    }

    /// Runs the next slice of work after the thread's other actors.
    fn continue_later(&self, slice: fn(&mut Self, &mut Context<Self>), ctx: &mut Context<Self>) {
        let turn = tokio::task::yield_now().into_actor(self);
        ctx.spawn(turn.map(move |(), applier, ctx| slice(applier, ctx)));
    }

    /// Applies an entry without a command.
    fn skip(&mut self, position: LogPosition, payload: Payload) -> Outcome {
        self.state.machine.skip(position.index);
        if let Payload::Membership(membership) = payload {
            self.lineage.note_membership(&membership);
            self.state.membership = membership;
        }
        Ok(Reply { revision: self.state.machine.stats().revision, result: OpResult::Done })
    }

    fn note_applied(&mut self, position: LogPosition, outcome: Outcome, report: &mut Report) {
        assert_eq!(self.state.machine.applied(), position.index, "the store must have applied the entry");
        self.state.last = position;
        self.lineage.push(position);
        self.take_wanted_digest();
        let machine = &self.state.machine;
        self.replica.observer.observe(self.replica.shard, || Observation::Applied { position, machine });
        if position.index <= self.report_upto {
            report.outcomes.push((position, outcome));
        }
    }

    /// Decodes a command. If that fails, it stops the node.
    fn read_or_stop(&mut self, position: LogPosition, encoded: &[u8]) -> Option<LogCommand> {
        let why = match self.read(position, encoded) {
            Ok(command) => return Some(command),
            Err(why) => why,
        };
        self.is_stuck = true;
        (self.replica.stop_node)(format!(
            "this program (version {}) cannot read entry {position} of {}: {why}. Start {} with the version that the \
             other nodes run; its data is unchanged",
            env!("CARGO_PKG_VERSION"),
            self.replica.shard,
            self.replica.router.me().node
        ));
        None
    }

    fn read(&mut self, position: LogPosition, encoded: &[u8]) -> Result<LogCommand, String> {
        let command = match self.proposed.take(position) {
            Some(command) => command,
            None => LogCommand::decode(encoded).map_err(|error| error.to_string())?,
        };
        let needed = command.level();
        let supported = self.replica.router.me().level;
        if needed > supported {
            return Err(format!("it needs feature level {needed}, but this program supports {supported}"));
        }
        Ok(command)
    }

    fn show_loaded(&self) {
        let ShardState { machine, last, .. } = &self.state;
        self.replica.observer.observe(self.replica.shard, || Observation::Loaded { last: *last, machine });
    }

    fn report(&mut self, Report { outcomes, deleted }: Report) {
        let stats = self.state.machine.stats();
        self.publish_rights(stats.rights);
        self.replica.context().modes.note_store_mode(self.replica.shard, self.state.machine.mode());
        self.send_report();
        let machine = &self.state.machine;
        self.replica.size.set(stats.bytes);
        self.replica.size.set_history(stats.history_bytes, machine.deletions());
        let applied = Applied {
            outcomes,
            upto: self.state.last,
            next_deadline: machine.next_deadline(),
            stats,
            deleted,
        };
        let _ = self.replica.server.tell(ServerMessage::Applied(applied));
    }

    fn take_due(&mut self, ctx: &mut Context<Self>) {
        while let Some(first) = self.waiting.first_entry() {
            if *first.key() > self.state.last.index {
                break;
            }
            for Queries { id, index, reads } in first.remove() {
                self.due.push_back((id, index == 0, reads.into_iter()));
            }
        }
        if !self.answering {
            self.answer_slice(ctx);
        }
        self.take_due_scans(ctx);
        self.check_invariants();
    }

    /// Checks that no read is left waiting, after entries were applied or reads have arrived.
    fn check_invariants(&self) {
        let applied = self.state.last.index;
        assert!(
            self.waiting.keys().next().is_none_or(|index| applied < *index),
            "a read must not wait for an applied entry"
        );
        assert!(self.due.is_empty() || self.answering, "due reads must have a slice scheduled");
        assert!(self.ahead.len() <= self.queue.len(), "only queued entries are decoded ahead");
        self.scans.check_invariants(applied);
    }

    /// Answers a slice of the due reads, and schedules the rest after the thread's other actors.
    fn answer_slice(&mut self, ctx: &mut Context<Self>) {
        self.answering = false;
        let mut bytes = 0;
        while bytes < ANSWER_SLICE
            && let Some((id, is_stale, mut reads)) = self.due.pop_front()
        {
            let mut outcomes = Vec::with_capacity(reads.len());
            while bytes < ANSWER_SLICE
                && let Some(op) = reads.next()
            {
                if outcomes.len() % PREFETCH_KEYS == 0 {
                    self.state.machine.prefetch(std::iter::once(&op).chain(reads.as_slice()));
                }
                let outcome = match self.state.machine.blocker_of_read(&op) {
                    Some(blocker) if !is_stale => Err(reports::error_of_read(op.clone(), blocker)),
                    _ => self.state.machine.read(&op),
                };
                // These reads may examine far more data than they return.
                if matches!(
                    op,
                    Op::Select(_) | Op::Changes(_) | Op::Audit(_) | Op::Lease { keys: Some(_), .. }
                ) {
                    bytes += SEARCH_OVERHEAD;
                }
                bytes += outcome.as_ref().map_or(ANSWER_OVERHEAD, answer_bytes);
                outcomes.push(outcome);
            }
            let _ = self.replica.server.tell(ServerMessage::Answers { id, outcomes });
            if reads.len() > 0 {
                // Small batches need not wait for large ones.
                self.due.push_back((id, is_stale, reads));
            }
        }
        if !self.due.is_empty() {
            self.answering = true;
            self.continue_later(Self::answer_slice, ctx);
        }
    }

    fn take_wanted_snapshot(&mut self) {
        let applied = self.state.last.index;
        if let Some(TakeSnapshot { generation, .. }) =
            self.snapshot_wanted.take_if(|wanted| wanted.upto <= applied)
        {
            self.take_snapshot(generation);
        }
    }

    /// Takes a copy-on-write copy of the store, which is cheap, and writes it on another thread.
    fn take_snapshot(&self, generation: u64) {
        let frozen = self.state.machine.freeze().with_lineage(self.lineage.clone());
        let meta = SnapshotMeta {
            shard: self.replica.shard,
            last: self.state.last,
            membership: self.state.membership.clone(),
        };
        let Replica { snapshots, snapshot_writer, peer, log_space, chunk_bytes, .. } = self.replica.clone();
        self.replica.snapshot_writer.run(move || {
            let write = || -> Result<TakenSnapshot, StorageError> {
                let mut writer = snapshots.create(meta)?;
                let mut bytes = 0;
                for chunk in frozen.chunks(chunk_bytes) {
                    bytes += chunk.len() as u64;
                    // Write faster if other snapshots wait for this thread, because the logs of their shards keep
                    // growing.
                    let due_snapshots = 1 + snapshot_writer.waiting();
                    writer.set_urgency(log_space.urgency().max(due_snapshots as f64));
                    writer.push(&chunk)?;
                }
                Ok(TakenSnapshot { mark: writer.finish()?, bytes })
            };
            // Always report a result: until then, the Raft peer requests no other snapshot.
            let result = catch_unwind(AssertUnwindSafe(write))
                .map_err(|_| "writing the snapshot panicked".to_owned())
                .and_then(|result| result.map_err(|error| error.to_string()));
            let _ = peer.tell(PeerMessage::Done { generation, work: Work::SnapshotTaken(result) });
        });
    }
}

impl Drop for Applier {
    /// Drops the store on another thread, because a large one takes a while and would delay the restart.
    fn drop(&mut self) {
        let empty = Machine::new(self.replica.shard);
        let machine = std::mem::replace(&mut self.state.machine, empty);
        let queue = std::mem::take(&mut self.queue);
        self.replica.snapshot_writer.run(move || drop((machine, queue)));
    }
}

impl Actor for Applier {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.show_loaded();
        self.reporter.start_over();
        self.report(Report::default());
        self.supervise_replay(ctx);
    }
}

impl Handler<ApplierMessage> for Applier {
    type Result = ();

    fn handle(&mut self, message: ApplierMessage, ctx: &mut Self::Context) {
        match message {
            ApplierMessage::Committed { entries, report } => {
                if report && let Some(last) = entries.last() {
                    self.report_upto = last.index;
                }
                self.queue.extend(entries);
                if !self.applying {
                    self.apply_slice(ctx);
                }
            }
            ApplierMessage::Install(state) => {
                self.lineage = state.restored_lineage();
                let outdated = (std::mem::replace(&mut self.state, state), std::mem::take(&mut self.queue));
                self.replica.snapshot_writer.run(move || drop(outdated));
                self.ahead.clear();
                self.reporter.start_over();
                self.snapshot_wanted = None;
                self.show_loaded();
                self.apply_slice(ctx);
            }
            ApplierMessage::TakeSnapshot(wanted) => {
                self.snapshot_wanted = Some(wanted);
                self.take_wanted_snapshot();
            }
            ApplierMessage::Queries(queries) => {
                self.waiting.entry(queries.index).or_default().push(queries);
                self.take_due(ctx);
            }
        }
    }
}

impl Handler<ObserveApplier> for Applier {
    type Result = ResponseFuture<Option<ApplierStatus>>;

    /// Computes the status on another thread, because hashing up to a million sessions and leases takes long.
    fn handle(&mut self, _: ObserveApplier, _: &mut Self::Context) -> Self::Result {
        let machine = &self.state.machine;
        let applied = machine.applied();
        let stats = machine.stats();
        let locks = machine.locks();
        let frozen = machine.freeze();
        let without_hash = ApplierStatus { applied, stats, hash: String::new(), locks: locks.clone() };
        let status = self.status.ask(&self.replica.background, move || {
            let hash = frozen.hash().to_string();
            ApplierStatus { applied, stats, hash, locks }
        });
        Box::pin(async { timeout(HASH_TIMEOUT, status).await.map_or(Some(without_hash), Result::ok) })
    }
}

impl Handler<Freeze> for Applier {
    type Result = MessageResult<Freeze>;

    fn handle(&mut self, _: Freeze, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.state.machine.freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use actix_supervision::ActorSlot;

    use super::*;
    use crate::logic::features::NEWEST;
    use crate::logic::ids::ShardId;
    use crate::logic::kv::op::{Command, LogCommand, Range, Txn};
    use crate::logic::kv::two_phase::{Attempt, Step, TxnId};
    use crate::logic::raft::membership::Membership;
    use crate::net::handshake::Identity;
    use crate::net::server::router::Router;

    /// Stands in for the KV server and the Raft peer, and records their messages.
    #[derive(Default)]
    struct Others {
        upto: Index,
        answered: Vec<usize>,
    }

    impl Actor for Others {
        type Context = Context<Self>;
    }

    impl Handler<ServerMessage> for Others {
        type Result = ();
        fn handle(&mut self, message: ServerMessage, _: &mut Self::Context) {
            match message {
                ServerMessage::Applied(applied) => self.upto = applied.upto.index,
                ServerMessage::Answers { outcomes, .. } => self.answered.push(outcomes.len()),
                _ => unreachable!("only the Raft peer sends this"),
            }
        }
    }

    #[derive(Message)]
    #[rtype(result = "(Index, Vec<usize>)")]
    struct Recorded;

    impl Handler<Recorded> for Others {
        type Result = MessageResult<Recorded>;
        fn handle(&mut self, _: Recorded, _: &mut Self::Context) -> Self::Result {
            MessageResult((self.upto, self.answered.clone()))
        }
    }

    const SHARD: ShardId = ShardId(1);

    fn put(index: Index) -> Entry {
        let (key, value) = (Bytes::from(format!("{index:08}")), Bytes::from_static(b"v"));
        entry(index, Command::Do(Op::put(key, value)))
    }

    fn entry(index: Index, command: Command) -> Entry {
        let command = LogCommand::new(0, None, command);
        Entry { index, term: 1, payload: Payload::Command(command.encode()) }
    }

    fn rig() -> (Applier, Addr<Others>) {
        let others = Others::default().start();
        let server = ActorSlot::new("others");
        server.set(others.clone());
        let replica = Replica { server: server.port(), chunk_bytes: 1000, ..Replica::of_test(SHARD) };
        let (machine, last) = (Machine::new(SHARD), LogPosition::default());
        let state = ShardState { machine, last, membership: Membership::default() };
        (Applier::new(replica, state), others)
    }

    /// The entry may have been written by a newer program. Skipping it would make this replica diverge.
    #[test]
    fn an_undecodable_entry_ends_the_node_and_later_entries_are_not_applied() {
        let of_a_newer_program = rmp_serde::to_vec(&(1, (), BTreeMap::from([("increase", 1)])));
        for (bytes, why) in [
            (Bytes::from_static(b"?"), "expected struct LogCommand"),
            (of_a_newer_program.expect("plain data").into(), "unknown variant `increase`"),
        ] {
            System::new().block_on(async {
                let (mut applier, others) = rig();
                let (sender, reported) = std::sync::mpsc::channel();
                applier.replica.stop_node = Arc::new(move |reason| drop(sender.send(reason)));
                let applier = applier.start();
                let entry = Entry { index: 2, term: 1, payload: Payload::Command(bytes) };
                applier.do_send(ApplierMessage::Committed {
                    entries: vec![put(1), entry, put(3)],
                    report: false,
                });
                applier
                    .send(ApplierMessage::Committed { entries: vec![put(4)], report: false })
                    .await
                    .expect("it runs");
                let reason = reported.try_recv().expect("the node ends");
                assert!(reason.contains("cannot read entry 2") && reason.contains(why), "{reason}");
                assert_eq!(others.send(Recorded).await.expect("it runs").0, 1);
                assert!(reported.try_recv().is_err(), "it is reported once");
            });
        }
    }

    /// The transaction has committed, so a replica that continued would serve only half of it.
    #[test]
    fn a_committed_part_that_cannot_be_applied_ends_the_node() {
        System::new().block_on(async {
            let (mut applier, others) = rig();
            let (sender, reported) = std::sync::mpsc::channel();
            applier.replica.stop_node = Arc::new(move |reason| drop(sender.send(reason)));
            let me = Identity { level: NEWEST, ..applier.replica.router.me().clone() };
            applier.replica.router = Router::new(me, []);
            let applier = applier.start();
            let id = TxnId { home: ShardId(2), number: 1 };
            let set_missing = Op::SetValue { key: "missing".into(), value: "".into() };
            let part = Txn { then: vec![set_missing], ..Txn::default() };
            let attempt = Attempt { age: 1, id };
            let prepare = Step::Prepare { attempt, part, user: String::new(), is_first: false, lapse_ms: 0 };
            let finish = Step::Finish { id, branch: Some(true).into(), over_below: 1, label: None };
            let use_level = Command::UseLevel { level: NEWEST, closed: false };
            let prepared = vec![entry(1, use_level), entry(2, Command::Step(Box::new(prepare)))];
            let finished = vec![entry(3, Command::Step(Box::new(finish))), put(4)];
            for entries in [prepared, finished, vec![put(5)]] {
                applier.do_send(ApplierMessage::Committed { entries, report: true });
            }
            let reads = vec![Op::Get { key: "missing".into() }];
            applier.do_send(ApplierMessage::Queries(Queries { id: 1, index: 3, reads }));
            assert!(applier.send(Freeze).await.is_err(), "the store must not reach a backup");
            let reason = reported.try_recv().expect("the node ends");
            assert!(reason.contains("commits a part of transaction 1"), "{reason}");
            let recorded = others.send(Recorded).await.expect("it runs");
            assert_eq!(recorded, (2, vec![]), "no later write or read is answered");
        });
    }

    #[test]
    fn an_installed_state_replaces_queued_entries() {
        System::new().block_on(async {
            let (applier, others) = rig();
            let applier = applier.start();
            // More than one slice, which ends among commands that were decoded ahead.
            applier.do_send(ApplierMessage::Committed { entries: vec![put(1)], report: false });
            let noop = Entry { payload: Payload::Noop, ..put(2) };
            let entries = std::iter::once(noop).chain((3..=5000).map(put)).collect();
            applier.do_send(ApplierMessage::Committed { entries, report: false });
            let mut machine = Machine::new(SHARD);
            (1..=6000).for_each(|index| machine.skip(index));
            let last = LogPosition { index: 6000, term: 1 };
            applier.do_send(ApplierMessage::Install(ShardState {
                machine,
                last,
                membership: Membership::default(),
            }));
            applier.do_send(ApplierMessage::Committed { entries: vec![put(6001)], report: false });
            while others.send(Recorded).await.expect("it runs").0 < 6001 {
                assert!(applier.connected(), "the applier panicked");
                tokio::task::yield_now().await;
            }
        });
    }

    #[test]
    fn long_ranges_are_answered_in_slices() {
        const KEYS: u64 = 10_000;
        System::new().block_on(async {
            let (applier, others) = rig();
            let applier = applier.start();
            applier
                .do_send(ApplierMessage::Committed { entries: (1..=KEYS).map(put).collect(), report: false });
            let all = Op::Range(Range { keys_only: true, ..Range::default() });
            applier.do_send(ApplierMessage::Queries(Queries { id: 7, index: KEYS, reads: vec![all; 5] }));
            loop {
                let answered = others.send(Recorded).await.expect("it runs").1;
                assert!(answered.iter().all(|count| *count <= 2), "{answered:?}");
                if answered.iter().sum::<usize>() == 5 {
                    break;
                }
                assert!(applier.connected(), "the applier panicked");
                tokio::task::yield_now().await;
            }
        });
    }
}
