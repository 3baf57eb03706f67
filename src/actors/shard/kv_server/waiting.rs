//! Reads that wait for a key to be deleted. Polls, which wait for any change, are passed on to the watch server.

use std::time::Duration;

use bytes::Bytes;

use super::KvServer;
use crate::actors::common::caller::{Caller, Kind};
use crate::actors::shard::watching::{WatchMessage, Watcher};
use crate::logic::kv::op::{KvError, Op, OpResult, Outcome, Reply, Revision};
use crate::messages::client::Consistency;
use crate::messages::shard::ProposalError;

/// The maximum time that a read waits. It limits how long the state of a disconnected client is kept.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

impl KvServer {
    /// Passes a poll that may wait on to the watch server, and returns any other read. A poll needs no barrier: the
    /// changes that this replica has applied are committed, and later ones follow in this answer or the next.
    pub(super) fn pass_on_poll(
        &mut self,
        caller: Caller,
        op: Op,
        consistency: Consistency,
    ) -> Option<(Caller, Op)> {
        match (op, caller.kind()) {
            (Op::Changes(changes), Kind::Wait(wait_ms)) if self.spec.watches.is_up() => {
                let wait = Duration::from_millis(wait_ms.into()).min(LONGEST_WAIT);
                let watcher = Watcher { caller, needs_leader: consistency != Consistency::Stale };
                // If this fails, the caller is answered when it is dropped.
                let _ = self.spec.watches.tell(WatchMessage::Poll(*changes, wait, watcher));
            }
            // A redirection would make the client search for the leader, which delays its other requests.
            (Op::Changes(_), Kind::Wait(_)) => {
                self.refuse_caller(caller, ProposalError::Busy("watchers while their actor restarts"));
            }
            // The watch server has the copies from before compactions. If it is down, the dropped caller tries again.
            (Op::Audit(audit), _) if audit.compacted => {
                let _ = self.spec.watches.tell(WatchMessage::Audit(audit, caller));
            }
            (op, _) => return Some((caller, op)),
        }
        None
    }

    /// Ends the polls that need a replica that is up to date.
    pub(super) fn end_polls(&self) {
        // A restarting watch server has no polls.
        let _ = self.spec.watches.tell(WatchMessage::Deposed);
    }

    /// Answers a read, unless it waits for the deletion of a key that still exists.
    pub(super) fn answer_read(&mut self, caller: Caller, outcome: Outcome) {
        match (caller.kind(), outcome) {
            (Kind::Wait(wait_ms), Ok(Reply { result: OpResult::Record(Some(record)), .. })) => {
                self.add_wait(caller, record.key, wait_ms);
            }
            (_, Err(KvError::Reserved { key, .. })) => self.park_read(caller, Op::Get { key }),
            (_, outcome) => caller.answer_outcome(outcome),
        }
    }

    /// Keeps a read until its key is deleted. The applier reports that the key exists before it reports the deletion,
    /// so no deletion is missed.
    fn add_wait(&mut self, caller: Caller, key: Bytes, wait_ms: u32) {
        if !self.leadership.leads {
            return self.redirect(caller);
        }
        if !caller.may_wait(self.waits.len(), self.spec.max_pending_requests) {
            return self.refuse_caller(caller, ProposalError::Busy("pending requests"));
        }
        let wait = Duration::from_millis(wait_ms.into()).min(LONGEST_WAIT);
        // Copy the key, because the original keeps the memory of the whole record.
        let key = Bytes::copy_from_slice(&key);
        self.waits.add(key, self.replica.clock.now() + wait, caller);
    }

    /// Repeats the read, without waiting, for each caller whose wait has timed out.
    pub(super) fn expire_waits(&mut self) {
        for (key, caller) in self.waits.take_due(self.replica.clock.now()) {
            self.handle_read(caller.of_kind(Kind::Read), Op::Get { key }, Consistency::Linearizable);
        }
    }

    /// Answers callers that wait for the deletion of these keys.
    pub(super) fn note_deleted(&mut self, keys: &[Bytes], revision: Revision) {
        if self.waits.is_empty() {
            return;
        }
        for key in keys {
            while let Some(caller) = self.waits.take(key) {
                caller.answer_outcome(Ok(Reply { revision, result: OpResult::Record(None) }));
            }
        }
    }
}
