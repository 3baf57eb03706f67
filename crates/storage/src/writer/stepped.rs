//! The log without threads, for simulations. Each step does what the log thread would do, and returns the completions
//! to be delivered later. So the simulation controls how long the disk takes, and what a crash loses.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use super::{Completion, Fatal, WalHandle, Writer};
use crate::batch::{Load, Recovered};
use crate::disk::Disk;
use crate::error::StorageError;
use crate::log::LogOptions;

/// A log that its owner drives step by step. Dropping it loses everything that is queued.
pub struct SteppedLog {
    writer: Writer,
}

/// The completions of a step. Dropping them simulates a process that ends before it reports the results.
#[must_use = "callers get their results only from `deliver`"]
pub struct Completed(Vec<Completion>);

impl Completed {
    /// Calls the completions in the order of submission.
    pub fn deliver(self) {
        self.0.into_iter().for_each(|completion| completion());
    }
}

impl SteppedLog {
    /// Opens the log. `fatal` is called as by [`LogWriter`](super::LogWriter), during the step that fails.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        fatal: Fatal,
    ) -> Result<(SteppedLog, WalHandle, Recovered), StorageError> {
        SteppedLog::open_with(disk, options, Load::AllEntries, fatal)
    }

    /// Like [`SteppedLog::open`], with a choice of the entries to return.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open_with(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        load: Load,
        fatal: Fatal,
    ) -> Result<(SteppedLog, WalHandle, Recovered), StorageError> {
        // Without a receiver, the writer runs the file tasks itself.
        let (mut writer, _, recovered) = Writer::open(disk, options, load, fatal)?;
        writer.later = Some(Vec::new());
        let handle = WalHandle { shared: Arc::clone(&writer.shared) };
        writer.process(Vec::new());
        Ok((SteppedLog { writer }, handle, recovered))
    }

    /// Waits until work is queued.
    pub async fn filled(&self) {
        poll_fn(|context| {
            let mut queue = self.writer.shared.queue.lock();
            if queue.items.is_empty() {
                queue.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Returns a number that grows with each frame; `None` if the log needs no seal. When it has stayed the same for
    /// [`SEAL_DELAY`](super::SEAL_DELAY), the log thread would seal the log.
    #[doc(hidden)]
    pub fn unsealed(&self) -> Option<u64> {
        self.writer.log.lacks_seal().then_some(self.writer.log.seq)
    }

    /// Seals the log.
    #[doc(hidden)]
    pub fn seal(&mut self) {
        self.writer.seal();
    }

    /// Processes everything that is queued.
    pub fn step(&mut self) -> Completed {
        let items = std::mem::take(&mut self.writer.shared.queue.lock().items);
        // Once the log has stopped, nothing is queued.
        if !items.is_empty() {
            self.writer.process(items);
        }
        Completed(self.writer.later.replace(Vec::new()).unwrap_or_default())
    }
}

impl Drop for SteppedLog {
    /// A completion may hold a handle of this log, so the queue would keep itself alive, and the disks with it.
    fn drop(&mut self) {
        let mut queue = self.writer.shared.queue.lock();
        queue.stopped = true;
        let lost = (std::mem::take(&mut queue.items), queue.waker.take());
        drop(queue);
        drop(lost);
    }
}
