//! Tracks the highest revision that the port has returned to a client, so that it never serves older data.
//!
//! The revision is kept only in memory. A new process does not know what its predecessor has returned, so it serves
//! nothing from its replica until a leader has answered, and the replica has reached the revision of that answer.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::logic::kv::op::Revision;

#[derive(Default)]
pub(super) struct Returned {
    /// The highest revision that this process has returned, or has got from the leader.
    revision: AtomicU64,
    is_confirmed: AtomicBool,
}

impl Returned {
    /// Returns the revision that a replica must have to serve a read; `None` while only a leader can tell.
    pub(super) fn least(&self) -> Option<Revision> {
        // `confirm` raises the revision before it sets the flag, so the flag is loaded first.
        self.is_confirmed().then(|| self.newest())
    }

    /// Returns the highest revision that the port is known to have returned.
    pub(super) fn newest(&self) -> Revision {
        self.revision.load(SeqCst)
    }

    /// Whether a leader has told this process its revision.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(SeqCst)
    }

    /// Records a revision before a client sees it.
    pub(super) fn note(&self, revision: Revision) {
        if revision > self.newest() {
            self.revision.fetch_max(revision, SeqCst);
        }
    }

    /// Like [`note`](Self::note), for the answer of a leader.
    pub(super) fn confirm(&self, revision: Revision) {
        self.note(revision);
        if !self.is_confirmed() {
            self.is_confirmed.store(true, SeqCst);
        }
    }

    /// Keeps the replica from serving until a leader has answered.
    pub(super) fn require_leader(&self) {
        self.is_confirmed.store(false, SeqCst);
    }
}
