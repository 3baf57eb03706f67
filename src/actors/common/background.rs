//! Threads for blocking work: reading, writing and restoring snapshots, measuring the disk.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use parking_lot::Mutex;
use tokio::sync::oneshot::{self, Receiver};

/// A job that may block.
pub type Job = Box<dyn FnOnce() + Send>;

/// A thread that runs jobs one at a time, in the order of submission.
///
/// A panic ends only the job that caused it.
#[derive(Clone)]
pub struct Background {
    jobs: Arc<dyn Fn(Job) + Send + Sync>,
    waiting: Arc<AtomicUsize>,
    has_thread: bool,
}

impl Background {
    /// Starts the thread. It ends when the last handle is dropped.
    ///
    /// # Errors
    /// If the system cannot create a thread.
    pub fn start(name: &str) -> io::Result<Self> {
        let (jobs, queue) = channel::<Job>();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            for job in queue {
                perform(job);
            }
        })?;
        // The thread ends when `jobs` is dropped, so it runs as long as there is a handle.
        Ok(Background { has_thread: true, ..Background::queue(move |job| drop(jobs.send(job))) })
    }

    /// Passes jobs to `take` instead of a thread. `take` must run them in order with [`perform`]. For simulations.
    pub fn queue(take: impl Fn(Job) + Send + Sync + 'static) -> Self {
        Background { jobs: Arc::new(take), waiting: Arc::default(), has_thread: false }
    }

    /// Whether jobs run on a real thread. If not, no other work may use one: its timing would change a simulated run.
    pub(crate) fn has_thread(&self) -> bool {
        self.has_thread
    }

    /// Queues a job.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        let waiting = self.waiting.clone();
        waiting.fetch_add(1, Ordering::Relaxed);
        (self.jobs)(Box::new(move || {
            waiting.fetch_sub(1, Ordering::Relaxed);
            job();
        }));
    }

    /// Queues a job that has a result. If the job panics, the receiver gets an error.
    pub(crate) fn ask<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
        let (report, result) = oneshot::channel();
        self.run(move || drop(report.send(job())));
        result
    }

    /// Returns the number of jobs that have not begun.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }
}

/// A job whose result is shared by all callers that ask while it runs. So however long a disk hangs, only one job waits
/// for it.
#[derive(Clone)]
pub struct SharedJob<T> {
    /// The callers that wait for the running job; `None`: no job is running.
    waiting: Arc<Mutex<Option<Vec<oneshot::Sender<T>>>>>,
}

impl<T> Default for SharedJob<T> {
    fn default() -> Self {
        SharedJob { waiting: Arc::default() }
    }
}

impl<T: Clone + Send + 'static> SharedJob<T> {
    /// Runs `work` on `thread`, unless it is already running. If it panics, the receiver gets an error.
    pub fn ask(&self, thread: &Background, work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
        let (report, result) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if let Some(waiting) = &mut *waiting {
            waiting.retain(|report| !report.is_closed());
            waiting.push(report);
            return result;
        }
        *waiting = Some(vec![report]);
        drop(waiting);
        let job = self.clone();
        thread.run(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            let waiting = job.waiting.lock().take().unwrap_or_default();
            match result {
                Ok(result) => waiting.into_iter().for_each(|report| drop(report.send(result.clone()))),
                Err(panic) => resume_unwind(panic),
            }
        });
        result
    }
}

/// Runs a job and catches its panic.
pub fn perform(job: Job) {
    if catch_unwind(AssertUnwindSafe(job)).is_err() {
        tracing::error!("a background job panicked; its result is lost");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_sees_how_many_wait_behind_it() {
        let (jobs, queue) = channel();
        let background = Background::queue(move |job| drop(jobs.send(job)));
        let (report, seen) = channel();
        for _ in 0..3 {
            let thread = background.clone();
            let report = report.clone();
            background.run(move || report.send(thread.waiting()).expect("the test receives"));
        }
        queue.try_iter().for_each(perform);
        assert_eq!(seen.try_iter().collect::<Vec<_>>(), [2, 1, 0]);
    }
}
