//! The term in response headers. It is not Raft's term itself, but the *number* that the leader records in the store
//! for that term.
//!
//! Clients assume that a newer term means newer data. So the port reports a term only together with a revision of that
//! term.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Gateway;
use crate::logic::ids::Term;
use crate::logic::kv::op::LoadStatus;
use crate::logic::kv::op::{Op, OpResult, Reply, Revision};
use crate::messages::client::Answer;
use crate::net::wait::wait_until;

/// How long a call waits for the number of a new term before it is answered with the previous number.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The bounds of the backoff between reads of the number. A leader without an etcd port never numbers its term.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct ReportedTerm {
    number: AtomicU64,
    /// The lowest revision known to belong to the reported term. Older data may be from an earlier term.
    since: AtomicU64,
    /// The latest Raft term whose number calls no longer wait for, because it was read or the wait timed out.
    settled: AtomicU64,
    changed: Notify,
}

impl ReportedTerm {
    pub(super) fn since(&self) -> Revision {
        self.since.load(Ordering::SeqCst)
    }

    fn settle(&self, term: Term) {
        if self.settled.fetch_max(term, Ordering::AcqRel) < term {
            self.changed.notify_waiters();
        }
    }
}

/// Whether the revision in a reply with this status can never decrease. The revision of an unused store decreases when
/// its history starts; until then, only its status can be read.
pub(super) fn has_lasting_revision(status: &LoadStatus) -> bool {
    status.has_keys || status.numbered_term.number > 0
}

impl Gateway {
    pub(super) fn reported_term(&self) -> u64 {
        self.term.number.load(Ordering::SeqCst)
    }

    /// Records a term that had begun when the store was at `revision`.
    pub(super) fn note_term(&self, term: u64, revision: Revision) {
        if term > self.reported_term() {
            self.term.since.fetch_max(revision, Ordering::SeqCst);
            self.term.number.fetch_max(term, Ordering::SeqCst);
        }
    }

    /// Records the revision and the term number from the status of a replica, which may be behind.
    pub(super) fn note_status(&self, revision: Revision, status: &LoadStatus) {
        if has_lasting_revision(status) {
            self.returned.note(revision);
            self.note_term(status.numbered_term.number, revision);
        }
    }

    /// Returns the Raft term whose number the headers should report. Without a replica, any term that the leader
    /// confirms will do.
    fn wanted_term(&self) -> Term {
        self.monitored.led_term().max(1)
    }

    pub(super) fn lacks_term_number(&self) -> bool {
        self.term.settled.load(Ordering::Acquire) < self.wanted_term() && self.spec.router.has_risen()
    }

    /// Waits for [`read_term_number`](Self::read_term_number), so that no answer of a leader has an earlier term.
    pub(super) async fn await_term_number(&self) {
        let wanted = self.wanted_term();
        let found = wait_until(&self.term.changed, || (!self.lacks_term_number()).then_some(()));
        if timeout(TIMEOUT, found).await.is_err() {
            self.term.settle(wanted);
        }
    }

    /// Polls the store until the leader has numbered its term.
    pub(super) async fn read_term_number(self: Arc<Self>) {
        let wanted = self.wanted_term();
        let mut pause = FIRST_PAUSE;
        loop {
            let answer = self.own().call(self.linearizable(Op::LoadStatus)).await;
            if let Ok(Answer::Kv(Reply { revision, result: OpResult::LoadStatus(status) })) = answer {
                self.note_status(revision, &status);
                if status.numbered_term.term >= wanted {
                    return self.term.settle(status.numbered_term.term);
                }
                pause = LONGEST_PAUSE.min(pause * 2);
            }
            sleep(pause).await;
        }
    }
}
