//! Keeps a lock holder's range deletions from deleting the queue of its own lock.

use bytes::Bytes;

use super::Fence;
use crate::client::environment::inherited_fences;
use crate::client::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Op, OpResult, Range, Txn};
use crate::messages::client::Consistency;

/// The queues of the locks that a client holds, in the order of their keys.
pub(in crate::client) struct OwnQueues(Vec<Range>);

/// Whether an operation deletes a queue together with other keys. A range that starts at the queue is taken as a
/// deliberate deletion of the queue, and does not count.
fn sweeps(op: &Op, queue: &Range) -> bool {
    matches!(op, Op::DeleteRange { start, end } if *start < queue.start && (end.is_empty() || queue.end <= end))
}

impl Client {
    /// Returns the queues that these operations must spare: those of this client's fence, of its guards, and of each
    /// `quorate lock` under which this process runs.
    pub(in crate::client) async fn own_queues(&self, ops: &[&Op]) -> Result<OwnQueues, ClerkError> {
        if !ops.iter().any(|op| matches!(op, Op::DeleteRange { .. })) {
            return Ok(OwnQueues(Vec::new()));
        }
        let queue_of = |fence: &Fence| Range::prefix(fence.whole_queue());
        let is_swept = |queue: &Range| ops.iter().any(|op| sweeps(op, queue));
        let of_place = |place: &Bytes| queue_of(&Fence { place: place.clone(), token: 0 });
        let mut queues = Vec::from_iter(self.runtime.held.lock().iter().map(of_place).filter(is_swept));
        queues.extend(self.fence.as_deref().map(queue_of).filter(is_swept));
        // A relaying node deletes on behalf of its clients, so the fences in its own environment do not apply.
        let inherited = if self.runtime.is_relay() { Vec::new() } else { inherited_fences() };
        for fence in inherited {
            let queue = queue_of(&fence);
            if is_swept(&queue) && self.may_hold(&fence).await? {
                queues.push(queue);
            }
        }
        queues.sort_by(|one, other| one.start.cmp(&other.start));
        queues.dedup();
        Ok(OwnQueues(queues))
    }

    /// Returns whether an inherited fence may still be valid. The environment variable remains after the lock has
    /// ended.
    async fn may_hold(&self, fence: &Fence) -> Result<bool, ClerkError> {
        let reader = Client { shard: None, ..self.with_consistency(Consistency::Linearizable) };
        match reader.get(fence.key()).await {
            // The user may have only the right to write.
            Err(ClerkError::PermissionDenied(_)) => Ok(true),
            found => Ok(found?.is_some_and(|entry| entry.created == fence.token)),
        }
    }
}

impl OwnQueues {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the deletions of the keys between the queues, or the operation itself if it sweeps none.
    pub fn parts_of(&self, op: &Op) -> Vec<Op> {
        let Op::DeleteRange { start, end } = op else { return vec![op.clone()] };
        let mut start = start.clone();
        let mut parts = Vec::new();
        for queue in self.0.iter().filter(|queue| sweeps(op, queue)) {
            parts.push(Op::DeleteRange { start, end: queue.start.clone() });
            start = queue.end.clone();
        }
        parts.push(Op::DeleteRange { start, end: end.clone() });
        parts
    }

    /// Replaces each deletion that sweeps a queue with a nested transaction, so that all operations keep their places.
    pub fn spare(&self, txn: &Txn) -> Txn {
        let spare = |op: &Op| match op {
            Op::Txn(nested) => Op::Txn(Box::new(self.spare(nested))),
            op if self.0.iter().any(|queue| sweeps(op, queue)) => {
                Op::Txn(Box::new(Txn { then: self.parts_of(op), ..Txn::default() }))
            }
            op => op.clone(),
        };
        let [then, or_else] = [&txn.then, &txn.or_else].map(|ops| ops.iter().map(spare).collect());
        Txn { compare: txn.compare.clone(), then, or_else }
    }

    /// Converts the results of a transaction that [`spare`](Self::spare) rewrote into results of the original
    /// transaction.
    pub fn merge_results(txn: &Txn, succeeded: bool, results: &mut [OpResult]) -> Result<(), ClerkError> {
        for (op, result) in (if succeeded { &txn.then } else { &txn.or_else }).iter().zip(results) {
            match (op, &mut *result) {
                (Op::Txn(nested), OpResult::Txn { succeeded, results }) => {
                    OwnQueues::merge_results(nested, *succeeded, results)?;
                }
                (Op::DeleteRange { .. }, OpResult::Txn { results, .. }) => {
                    let count = |part: &OpResult| match part {
                        OpResult::DeletedRange(count) => Ok(*count),
                        _ => Err(unexpected_response()),
                    };
                    *result = OpResult::DeletedRange(results.iter().map(count).sum::<Result<_, _>>()?);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
