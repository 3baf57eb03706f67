//! The size of a node's data directory. Measuring it is slow on a slow disk, and blocks forever on one that hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::timeout;

use super::TIMEOUT;
use crate::actors::common::background::{Background, SharedJob};

/// Measures the size on a thread that may block.
#[derive(Clone)]
pub struct DiskUse {
    thread: Background,
    measure: Arc<dyn Fn() -> u64 + Send + Sync>,
    job: SharedJob<()>,
    /// The most recent result.
    latest: Arc<AtomicU64>,
}

impl DiskUse {
    /// Creates a meter that calls `measure` on `thread`.
    pub fn new(thread: Background, measure: Arc<dyn Fn() -> u64 + Send + Sync>) -> Self {
        DiskUse { thread, measure, job: SharedJob::default(), latest: Arc::default() }
    }

    /// Returns the size in bytes. If measuring takes too long, returns the previous result, or 0 if there is none.
    pub(super) async fn bytes(&self) -> u64 {
        let measure = self.measure.clone();
        let latest = self.latest.clone();
        let measured = self.job.ask(&self.thread, move || latest.store(measure(), Ordering::Relaxed));
        let _ = timeout(TIMEOUT, measured).await;
        self.latest.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::actors::common::background::Job;

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_blocks_one_job_and_no_caller() {
        let hanging: Arc<Mutex<Vec<Job>>> = Arc::default();
        let jobs = hanging.clone();
        let thread = Background::queue(move |job| jobs.lock().push(job));
        let end_next = || {
            let mut jobs = std::mem::take(&mut *hanging.lock());
            assert_eq!(jobs.len(), 1, "there is one job for all callers");
            jobs.remove(0)();
        };
        let on_disk = Arc::new(AtomicU64::new(7));
        let measured = on_disk.clone();
        let disk_use = DiskUse::new(thread, Arc::new(move || measured.load(Ordering::Relaxed)));
        assert_eq!(disk_use.bytes().await, 0);
        assert_eq!(disk_use.bytes().await, 0);
        end_next();
        on_disk.store(9, Ordering::Relaxed);
        assert_eq!(disk_use.bytes().await, 7, "the previous result");
        let (bytes, ()) = tokio::join!(disk_use.bytes(), async { end_next() });
        assert_eq!(bytes, 9);
    }
}
