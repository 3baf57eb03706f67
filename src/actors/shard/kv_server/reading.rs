//! Reads: they wait for a barrier, which confirms that the leader still leads, and then for the applier. They write
//! nothing to the log. On a follower, `following` takes the place of the barrier.

use actix::prelude::*;

use super::{Caller, Kind, KvServer};
use crate::logic::comparison::DISPUTE;
use crate::logic::ids::{Index, LogPosition};
use crate::logic::kv::op::Op;
use crate::logic::kv::scans::is_scan;
use crate::logic::raft::Witness;
use crate::logic::requests::batching::should_send_batch;
use crate::messages::client::{Answer, Consistency, ServerError};
use crate::messages::reads::{Scan, Scans, WitnessedBarrier};
use crate::messages::shard::{ApplierMessage, PeerMessage, ProposalError, Queries};

/// Reads that share a barrier.
#[derive(Default)]
pub(super) struct ReadBatch {
    callers: Vec<Caller>,
    /// The operation of each caller, in the same order.
    ops: Vec<Op>,
    /// Followers that have asked for the index of the barrier.
    pub(super) followers: Vec<Caller>,
}

impl ReadBatch {
    pub(super) fn len(&self) -> usize {
        self.callers.len() + self.followers.len()
    }

    pub(super) fn push(&mut self, caller: Caller, op: Op) {
        self.callers.push(caller);
        self.ops.push(op);
    }

    pub(super) fn append(&mut self, mut other: ReadBatch) {
        self.callers.append(&mut other.callers);
        self.ops.append(&mut other.ops);
        self.followers.append(&mut other.followers);
    }
}

/// Distinguishes the ids of read batches from those of proposals, because refusals contain both.
pub(super) const READ_BATCH: u64 = 1 << 63;

impl KvServer {
    pub(super) fn handle_read(&mut self, caller: Caller, op: Op, consistency: Consistency) {
        let needs_index = consistency != Consistency::Stale && !self.leadership.leads;
        if needs_index && !(consistency == Consistency::Replica && self.can_follow(&caller, &op)) {
            return self.redirect(caller);
        }
        let op = match self.admit_read(op) {
            Ok(op) => op,
            Err(error) => return caller.answer(Err(error)),
        };
        // A poll needs no read index, but must not wait at a follower that lags.
        let read = if needs_index && !self.was_current_lately() {
            Some((caller, op))
        } else {
            self.pass_on_poll(caller, op, consistency)
        };
        let Some((caller, op)) = read else { return };
        let Some(caller) = self.count_read(caller) else { return };
        let batch = match consistency {
            Consistency::Linearizable if mutant!(ServesStaleReads) => &mut self.reads.stale,
            Consistency::Lease if mutant!(ServesLeaseReadsStale) => &mut self.reads.stale,
            Consistency::Linearizable | Consistency::Replica => &mut self.reads.linearizable,
            Consistency::Lease => &mut self.reads.leased,
            Consistency::Stale => &mut self.reads.stale,
        };
        batch.push(caller, op);
    }

    /// Checks a read, and returns it with the limits of this server.
    fn admit_read(&self, op: Op) -> Result<Op, ServerError> {
        self.check_shard(|sharding| match &op {
            Op::Txn(txn) => sharding.only_shard_of_txn(txn),
            op => Ok(sharding.shard_of_read(op)),
        })?;
        self.check_history(&op)?;
        self.check_watchable(&op)?;
        self.spec.limits.admit_read(op).map_err(ServerError::Refused)
    }

    /// Handles the request of a follower for a read index.
    pub(super) fn handle_read_index(&mut self, follower: Caller, witness: Option<Witness>) {
        if !self.leadership.leads {
            return self.redirect(follower);
        }
        let Some(follower) = self.count_read(follower) else { return };
        // A witness is valid only for the reads that were waiting when the follower sent it, so the request gets its
        // own barrier.
        let id = self.next_batch();
        if let Some(witness) = witness
            && !self.replica.context().trust.is_unconfirmed(self.replica.shard)
            && self.spec.witnessed.tell(WitnessedBarrier { id, witness }).is_ok()
        {
            self.reads.confirming += 1;
            self.reads.at_barrier.insert(id, ReadBatch { followers: vec![follower], ..ReadBatch::default() });
        } else {
            self.reads.linearizable.followers.push(follower);
        }
    }

    /// Counts a new read, or refuses it if there are too many.
    pub(super) fn count_read(&mut self, caller: Caller) -> Option<Caller> {
        if self.reads.unanswered >= self.spec.max_pending_requests {
            caller.answer(Err(ServerError::busy("pending requests")));
            return None;
        }
        self.reads.unanswered += 1;
        Some(caller)
    }

    pub(super) fn flush_reads(&mut self) {
        if should_send_batch(self.reads.linearizable.len(), 0, self.reads.confirming) {
            self.request_barrier_for_all();
        }
    }

    /// Continues the reads that a leader holds back until a majority has confirmed its data.
    pub(super) fn await_confirmation(&mut self, ctx: &mut Context<Self>) {
        let router = self.replica.router.clone();
        let shard = self.replica.shard;
        let confirmed = async move { router.context.trust.wait_for_confirmation(shard).await };
        ctx.spawn(confirmed.into_actor(self).map(|(), server, _| server.request_barrier_for_all()));
    }

    pub(super) fn request_barrier_for_all(&mut self) {
        let linearizable = std::mem::take(&mut self.reads.linearizable);
        self.request_barrier(linearizable, false);
    }

    pub(super) fn request_barrier(&mut self, batch: ReadBatch, lease: bool) {
        if batch.len() == 0 {
            return;
        }
        if !self.leadership.leads {
            return self.ask_leader(batch);
        }
        if self.replica.context().trust.is_unconfirmed(self.replica.shard) {
            if self.replica.context().trust.is_disputed(self.replica.shard) {
                return self.refuse_reads(batch, ProposalError::Busy(DISPUTE));
            }
            return self.reads.linearizable.append(batch);
        }
        let id = self.next_batch();
        if self.replica.peer.tell(PeerMessage::ReadBarrier { id, lease }).is_ok() {
            self.reads.confirming += batch.len();
            self.reads.at_barrier.insert(id, batch);
        } else {
            self.refuse_reads(batch, ProposalError::NotLeader);
        }
    }

    /// Continues a batch whose barrier has confirmed `commit` as its read index.
    pub(super) fn pass_barrier(&mut self, mut batch: ReadBatch, commit: LogPosition) {
        self.reads.confirming -= batch.len();
        self.reads.unanswered -= batch.followers.len();
        for follower in batch.followers.drain(..) {
            follower.answer(Ok(Answer::ReadIndex { commit, time_ms: self.time_of_reads() }));
        }
        self.send_to_applier(batch, commit.index);
    }

    /// Returns the current log time, from which reads compute remaining TTLs. The store knows only the time of its last
    /// entry, which may be long ago.
    pub(super) fn time_of_reads(&self) -> u64 {
        let now = self.replica.clock.now();
        if self.leadership.leads {
            self.log_clock.read(now)
        } else {
            // A stale read has not asked the leader.
            self.following.leader_time_ms.max(self.stats.time_ms.saturating_add(self.idle.until(now)))
        }
    }

    pub(super) fn send_to_applier(&mut self, mut batch: ReadBatch, index: Index) {
        if !batch.ops.iter().all(|op| matches!(op, Op::Get { .. })) {
            batch = self.pass_on_scans_and_polls(batch, index);
        }
        if batch.len() == 0 {
            return;
        }
        let id = self.next_batch();
        assert_eq!(batch.ops.len(), batch.len(), "each caller at the applier must have one operation");
        let reads = std::mem::take(&mut batch.ops);
        if self.replica.applier.tell(ApplierMessage::Queries(Queries { id, index, reads })).is_ok() {
            self.reads.at_applier.insert(id, batch.callers.into_iter());
        } else {
            self.refuse_reads(batch, ProposalError::NotLeader);
        }
    }

    /// Removes scans and polls from a batch, and passes them on separately. A batch is answered in order, so they would
    /// delay the other reads. Returns the rest of the batch.
    fn pass_on_scans_and_polls(&mut self, batch: ReadBatch, index: Index) -> ReadBatch {
        let time_ms = self.time_of_reads();
        let mut scans = Vec::new();
        let mut rest = ReadBatch::default();
        self.reads.unanswered -= batch.len();
        for (caller, op) in batch.callers.into_iter().zip(batch.ops) {
            if caller.has_gone() {
                caller.answer(Err(ServerError::Cancelled));
            } else if is_scan(&op) {
                scans.push(Scan { op, caller, time_ms, is_stale: index == 0 });
            } else if caller.kind() == Kind::Read {
                rest.push(caller, op);
            } else if let Some((caller, op)) = self.pass_on_poll(caller, op, Consistency::Replica) {
                rest.push(caller, op);
            }
        }
        self.reads.unanswered += rest.len();
        if !scans.is_empty() {
            // If this fails, the callers are answered when they are dropped.
            let _ = self.spec.scans.tell(Scans { index, scans });
        }
        rest
    }

    fn next_batch(&mut self) -> u64 {
        self.reads.next_batch += 1;
        READ_BATCH | self.reads.next_batch
    }

    pub(super) fn refuse_reads(&mut self, batch: ReadBatch, refusal: ProposalError) {
        self.reads.unanswered -= batch.len();
        for caller in batch.callers.into_iter().chain(batch.followers) {
            self.refuse_caller(caller, refusal);
        }
    }
}
