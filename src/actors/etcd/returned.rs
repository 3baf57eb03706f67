//! Tracks the highest revision that the port has returned to a client, so that it never serves older data, even after a
//! restart.
//!
//! While the process runs, the revision is kept in memory. Persisting it before each response would cost a disk write,
//! and a member whose disk hangs must still serve. So the port writes a [`Mark`], a file with that revision, only after
//! the revision has been stable for a while, and deletes the mark before it returns a higher revision. A process that
//! finds no mark does not know what its predecessor returned, and serves nothing from its replica until a leader has
//! answered.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Gateway;
use crate::actors::common::background::Background;
use crate::logic::ids::LogPosition;
use crate::logic::kv::op::Revision;
use crate::logic::requests::mark::{Durability, Mark};
use crate::messages::shard::AskApplied;
use crate::net::wait::wait_until;

/// How long the revision must be unchanged before a mark is written.
const REST: Duration = Duration::from_millis(250);

/// How long a response waits for the deletion of the mark. On a disk that hangs, the deletion goes on in the kernel.
const DELETION_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a shutdown waits for the final mark to be written.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

const UNBOUNDED: Revision = Revision::MAX;

/// Writes or deletes the mark of a port. It may block.
pub(crate) type WriteMark = dyn Fn(Option<Mark>, Durability) + Send + Sync;

/// Where a port keeps its mark.
pub(crate) struct MarkFile {
    /// The mark that the previous process left. It has already been removed from the file.
    pub(crate) found: Option<Mark>,
    pub(crate) write: Box<WriteMark>,
    pub(crate) thread: Background,
}

pub(super) struct Returned {
    file: MarkFile,
    /// The highest revision that this process has returned, or has got from the leader.
    revision: AtomicU64,
    /// An upper bound on the revisions that earlier processes returned. It is 0 once a leader has answered, because
    /// `revision` then covers them, and `UNBOUNDED` while only a leader can tell which revision the replica must have.
    inherited: AtomicU64,
    /// The revision of the mark in the file; unbounded if there is none.
    marked: AtomicU64,
    /// Locked while a file operation is queued, so that the file changes in the same order as `marked`.
    writing: Mutex<Writing>,
    unmarked: Notify,
}

#[derive(Default)]
struct Writing {
    /// The applied log position in the last mark.
    applied: Option<LogPosition>,
    is_deleting: bool,
    /// Whether the node is stopping. Its machine may stop next, so changes must be durable.
    is_closed: bool,
}

impl Writing {
    fn durability(&self) -> Durability {
        if self.is_closed { Durability::Durable } else { Durability::UntilReboot }
    }
}

impl Returned {
    pub(super) fn new(file: MarkFile) -> Arc<Returned> {
        let applied = file.found.map(|mark| mark.applied);
        Arc::new(Returned {
            revision: AtomicU64::new(0),
            inherited: file.found.map_or(UNBOUNDED, |mark| mark.revision).into(),
            marked: UNBOUNDED.into(),
            writing: Writing { applied, ..Writing::default() }.into(),
            unmarked: Notify::new(),
            file,
        })
    }

    /// Returns the revision that a replica must have to serve a read; `None` if that is unknown.
    pub(super) fn least(&self) -> Option<Revision> {
        // Load `inherited` first: `confirm` raises `revision` before it clears `inherited`.
        let inherited = self.inherited.load(SeqCst);
        (inherited != UNBOUNDED).then(|| inherited.max(self.revision.load(SeqCst)))
    }

    /// Returns the highest revision that the port is known to have returned.
    pub(super) fn newest(&self) -> Revision {
        self.least().unwrap_or_else(|| self.revision.load(SeqCst))
    }

    /// Whether a leader has told this process its revision.
    pub(super) fn is_confirmed(&self) -> bool {
        self.inherited.load(SeqCst) == 0
    }

    pub(super) fn is_closed(&self) -> bool {
        self.writing.lock().is_closed
    }

    /// Returns the entry that the replica had applied at the last mark. The log may not say that it is committed.
    pub(super) fn applied(&self) -> Option<LogPosition> {
        self.writing.lock().applied
    }

    /// Records a revision, and deletes a mark that is below it. Must complete before a client sees the revision.
    pub(super) async fn note(self: &Arc<Self>, revision: Revision) {
        if revision > self.revision.load(SeqCst) {
            self.revision.fetch_max(revision, SeqCst);
        }
        if revision > self.marked.load(SeqCst) {
            Box::pin(self.unmark()).await;
        }
    }

    /// Like [`note`](Self::note), for the answer of a leader.
    pub(super) async fn confirm(self: &Arc<Self>, revision: Revision) {
        self.note(revision).await;
        if !self.is_confirmed() {
            self.inherited.store(0, SeqCst);
        }
    }

    /// Keeps the replica from serving until a leader has answered, also after a restart.
    pub(super) async fn require_leader(self: &Arc<Self>) {
        self.inherited.store(UNBOUNDED, SeqCst);
        self.unmark().await;
    }

    /// Deletes the mark, if there is one.
    pub(super) async fn unmark(self: &Arc<Self>) {
        {
            let mut writing = self.writing.lock();
            if self.marked.load(SeqCst) == UNBOUNDED {
                return;
            }
            if !std::mem::replace(&mut writing.is_deleting, true) {
                let returned = self.clone();
                let durability = writing.durability();
                self.file.thread.run(move || {
                    (returned.file.write)(None, durability);
                    let mut writing = returned.writing.lock();
                    writing.is_deleting = false;
                    returned.marked.store(UNBOUNDED, SeqCst);
                    returned.unmarked.notify_waiters();
                });
            }
        }
        if timeout(DELETION_TIMEOUT, self.wait_until_unmarked()).await.is_err() {
            let writing = self.writing.lock();
            if writing.is_deleting {
                self.marked.store(UNBOUNDED, SeqCst);
            }
        }
    }

    async fn wait_until_unmarked(&self) {
        wait_until(&self.unmarked, || (self.marked.load(SeqCst) == UNBOUNDED).then_some(())).await;
    }

    /// Writes a mark, unless the port has meanwhile returned a higher revision.
    fn mark(self: &Arc<Self>, mark: Mark) {
        let mut writing = self.writing.lock();
        if writing.is_deleting {
            return;
        }
        // `note` stores `revision` and then loads `marked`; this does the reverse. So at least one side sees the
        // other's store.
        let before = self.marked.swap(mark.revision, SeqCst);
        if self.least() != Some(mark.revision) {
            return self.marked.store(before, SeqCst);
        }
        writing.applied = Some(mark.applied);
        let returned = self.clone();
        let durability = writing.durability();
        self.file.thread.run(move || (returned.file.write)(Some(mark), durability));
    }
}

impl Gateway {
    /// Writes a mark whenever the returned revision has been unchanged for `REST`. Never returns.
    pub(super) async fn keep_marking(self: Arc<Self>) {
        loop {
            self.returned.wait_until_unmarked().await;
            self.spec.applied.up().await;
            let before = self.returned.least();
            sleep(REST).await;
            if self.returned.least() == before {
                self.mark().await;
            }
        }
    }

    /// Writes a mark if the replica has reached the returned revision. A replica that is behind gets no mark, because
    /// it must not serve after a restart either.
    async fn mark(&self) {
        let Some(revision) = self.returned.least() else { return };
        if let Ok((applied, reached)) = self.spec.applied.ask(AskApplied, STOP_TIMEOUT).await
            && reached >= revision
        {
            self.returned.mark(Mark { revision, term: self.reported_term(), applied });
        }
    }

    /// Writes a mark that survives a reboot. The port must have ended its calls.
    pub(crate) async fn close(&self) {
        self.returned.writing.lock().is_closed = true;
        let marked = async {
            self.mark().await;
            self.wait_for_marks().await;
        };
        let _ = timeout(STOP_TIMEOUT, marked).await;
    }

    /// Waits until all queued writes and deletions of the mark are done.
    pub(crate) async fn wait_for_marks(&self) {
        // The job cannot panic.
        let _ = self.returned.file.thread.ask(|| ()).await;
    }
}
