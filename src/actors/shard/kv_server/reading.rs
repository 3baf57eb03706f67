//! Reads: they wait for a barrier, which confirms that the leader still leads, and then for the applier. They write
//! nothing to the log.

use super::{Caller, KvServer};
use crate::logic::ids::Index;
use crate::logic::kv::op::Op;
use crate::logic::requests::batching::should_send_batch;
use crate::messages::client::{Consistency, ServerError};
use crate::messages::shard::{ApplierMessage, PeerMessage, ProposalError, Queries};

/// Reads that share a barrier: the callers, and their operations.
pub(super) type ReadBatch = (Vec<Caller>, Vec<Op>);

/// Distinguishes the ids of read batches from those of proposals, because refusals contain both.
const READ_BATCH: u64 = 1 << 63;

impl KvServer {
    pub(super) fn handle_read(&mut self, caller: Caller, op: Op, consistency: Consistency) {
        if consistency != Consistency::Stale && !self.leadership.leads {
            return self.redirect(caller);
        }
        if let Err(error) = self.check_shard(|sharding| Ok(sharding.shard_of_read(&op))) {
            return caller.answer(Err(error));
        }
        if let Err(error) = self.check_history(&op) {
            return caller.answer(Err(error));
        }
        let op = match self.spec.limits.admit_read(op) {
            Ok(op) => op,
            Err(error) => return caller.answer(Err(ServerError::Refused(error))),
        };
        let Some((caller, op)) = self.pass_on_poll(caller, op, consistency) else { return };
        if self.reading >= self.spec.max_pending_requests {
            return caller.answer(Err(ServerError::Busy { limit: "pending requests".into() }));
        }
        let batch = match consistency {
            Consistency::Linearizable if mutant!(ServesStaleReads) => &mut self.stale,
            Consistency::Lease if mutant!(ServesLeaseReadsStale) => &mut self.stale,
            Consistency::Linearizable => &mut self.linearizable,
            Consistency::Lease => &mut self.leased,
            Consistency::Stale => &mut self.stale,
        };
        self.reading += 1;
        batch.0.push(caller);
        batch.1.push(op);
    }

    pub(super) fn flush_reads(&mut self) {
        if should_send_batch(self.linearizable.0.len(), 0, self.confirming) {
            self.request_barrier_for_all();
        }
    }

    pub(super) fn request_barrier_for_all(&mut self) {
        let linearizable = std::mem::take(&mut self.linearizable);
        self.request_barrier(linearizable, false);
    }

    pub(super) fn request_barrier(&mut self, batch: ReadBatch, lease: bool) {
        if batch.0.is_empty() {
            return;
        }
        let id = self.next_batch();
        if self.replica.peer.tell(PeerMessage::ReadBarrier { id, lease }).is_ok() {
            self.confirming += batch.0.len();
            self.at_barrier.insert(id, batch);
        } else {
            self.refuse_reads(batch.0, ProposalError::NotLeader);
        }
    }

    pub(super) fn send_to_applier(&mut self, (callers, reads): ReadBatch, index: Index) {
        if callers.is_empty() {
            return;
        }
        // A batch is answered in order, and a selection may take long.
        if callers.len() > 1 && reads.iter().any(|op| matches!(op, Op::Select(_))) {
            let mut others = ReadBatch::default();
            for (caller, op) in callers.into_iter().zip(reads) {
                if matches!(op, Op::Select(_)) {
                    self.send_to_applier((vec![caller], vec![op]), index);
                } else {
                    others.0.push(caller);
                    others.1.push(op);
                }
            }
            return self.send_to_applier(others, index);
        }
        let id = self.next_batch();
        if self.replica.applier.tell(ApplierMessage::Queries(Queries { id, index, reads })).is_ok() {
            self.at_applier.insert(id, callers.into_iter());
        } else {
            self.refuse_reads(callers, ProposalError::NotLeader);
        }
    }

    fn next_batch(&mut self) -> u64 {
        self.next_batch += 1;
        READ_BATCH | self.next_batch
    }

    pub(super) fn refuse_reads(&mut self, callers: Vec<Caller>, refusal: ProposalError) {
        self.reading -= callers.len();
        for caller in callers {
            self.refuse_caller(caller, refusal);
        }
    }
}
