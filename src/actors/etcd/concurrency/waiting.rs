//! Enters the queue of a lock or an election, and leaves it if the call ends before its turn.
//!
//! A client that gives up a call repeats it with the same lease, and so with the same key, often at another node. The
//! writes of the first call can arrive at any later time. These rules keep them from undoing what another call has won:
//!
//! 1. Every call writes the key, and owns it only until the next write. It deletes only a key that it owns.
//! 2. A call overwrites only the state of the key that it has seen. So a late write cannot replace a newer value. It
//!    can only create a key that is absent, which its call then deletes.
//! 3. A call that has not created the key never deletes it from the head of the queue, because an earlier call may
//!    have told the client that it holds the lock.

use std::time::Duration;

use actix_supervision::Port;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::actors::etcd::{CallContext, REQUEST_TIMEOUT, reply_of};
use crate::logic::clerk_error::ClerkError;
use crate::logic::etcd::status::Status;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{
    Command, Compare, LeaseId, Lifetime, Op, OpResult, Range, Record, Relation, Revision, Target, Txn,
};
use crate::messages::call::{Action, Outcome};
use crate::messages::clerk::{Asker, Invoke, InvokeAs};
use crate::messages::monitor::Detach;
use crate::net::wait::Piece;

/// How long a write is repeated, even after its call has ended. If it still fails, the key ends with its lease.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A call in a queue. Dropping it leaves the queue.
pub(super) struct Waiting<'a> {
    client: CallContext<'a>,
    queue: Queue,
    claim: Option<OwningWrite>,
}

#[derive(Clone)]
struct Queue {
    clerk: Port<InvokeAs>,
    asker: Asker,
    shard: ShardId,
    keys: Range,
}

/// The write with which a call comes to own its key.
enum OwningWrite {
    Sent(oneshot::Receiver<Outcome>),
    Written(Record),
}

/// The result of such a write.
enum Attempt {
    Written(Record),
    /// The key was not as the call had seen it.
    Found(Option<Record>),
}

impl<'a> Waiting<'a> {
    pub(super) async fn new(client: CallContext<'a>, keys: Range) -> Result<Self, Status> {
        let clerk = client.running_clerk().await?;
        let queue = Queue { clerk, asker: client.asker(), shard: client.keys.shard, keys };
        Ok(Waiting { client, queue, claim: None })
    }

    /// Writes the key. Without a value, an existing key keeps its own. Returns the revision of its creation.
    pub(super) async fn enter(
        &mut self,
        key: &Bytes,
        value: Option<Bytes>,
        lease: LeaseId,
    ) -> Result<Revision, Status> {
        let mut seen = Record::default();
        loop {
            let value = value.clone().unwrap_or(seen.value);
            let get = Op::Get { key: key.clone() };
            let txn = Txn {
                compare: vec![Compare::new(key.clone(), Target::Modified(seen.modified))],
                then: vec![
                    Op::Put { key: key.clone(), value, lifetime: Lifetime::Lease(lease) },
                    get.clone(),
                ],
                or_else: vec![get],
            };
            let OwningWrite::Sent(write) = self.claim.insert(OwningWrite::Sent(self.queue.write(txn))) else {
                unreachable!("it was just inserted")
            };
            let outcome = timeout(REQUEST_TIMEOUT, write).await.map_err(|_| Status::TIMED_OUT)?;
            self.claim = None;
            match Attempt::of(outcome.map_err(|_| Status::TIMED_OUT)?)? {
                Attempt::Written(record) => {
                    let created = record.created;
                    self.claim = Some(OwningWrite::Written(record));
                    return Ok(created);
                }
                Attempt::Found(record) => seen = record.unwrap_or_default(),
            }
        }
    }

    /// Ends the call, and keeps its key.
    pub(super) fn stay(mut self) {
        self.claim = None;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            let gateway = self.client.gateway;
            // An upgrade may have replaced the clerk while the call waited.
            let queue = Queue { clerk: self.client.clerk(), ..self.queue.clone() };
            let leave = queue.leave(claim, gateway.clean_ups.begin());
            // While the monitor restarts, the work is dropped.
            let _ = gateway.spec.monitor.tell(Detach(Box::pin(leave)));
        }
    }
}

impl Attempt {
    fn of(outcome: Outcome) -> Result<Attempt, Status> {
        let result = reply_of(outcome?)?.result;
        let OpResult::Txn { succeeded, mut results } = result else { return Err(Status::UNEXPECTED) };
        match results.pop() {
            Some(OpResult::Record(Some(record))) if succeeded => Ok(Attempt::Written(record)),
            Some(OpResult::Record(record)) => Ok(Attempt::Found(record)),
            _ => Err(Status::UNEXPECTED),
        }
    }
}

impl Queue {
    fn write(&self, txn: Txn) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        let action = Action::Write(Command::Txn(txn));
        let deadline = Some(WRITE_TIMEOUT);
        let invoke = Invoke { shard: Some(self.shard), action, deadline, fail_fast: true, reply };
        // If the clerk is gone, the channel closes.
        let _ = self.clerk.tell(InvokeAs(invoke, self.asker.clone()));
        outcome
    }

    async fn leave(self, claim: OwningWrite, _counted: Piece) {
        let record = match claim {
            OwningWrite::Written(record) => record,
            // Only the reply tells whether the key is that of this call.
            OwningWrite::Sent(write) => match write.await.map(Attempt::of) {
                Ok(Ok(Attempt::Written(record))) => record,
                _ => return,
            },
        };
        let _ = timeout(REQUEST_TIMEOUT, self.clerk.up()).await;
        // The session of the clerk may expire while its node is cut off. Repeating this deletion is harmless.
        while let Ok(Err(ClerkError::Maybe)) = self.write(self.deletion(&record)).await {}
    }

    /// Returns the transaction that deletes a key for the call that has written this record.
    fn deletion(&self, Record { key, created, modified, .. }: &Record) -> Txn {
        let mut then = vec![Op::Delete { key: key.clone() }];
        if mutant!(LeavesQueueForOthers) {
            return Txn { then, ..Txn::default() };
        }
        if created != modified {
            let is_first = Compare {
                key: self.keys.start.clone(),
                range_end: self.keys.end.clone(),
                target: Target::Created(created.saturating_sub(1)),
                result: Relation::Greater,
            };
            then = vec![Op::Txn(Box::new(Txn { compare: vec![is_first], then: Vec::new(), or_else: then }))];
        }
        Txn {
            compare: vec![Compare::new(key.clone(), Target::Modified(*modified))],
            then,
            or_else: Vec::new(),
        }
    }
}
