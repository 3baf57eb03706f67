//! The tasks of a simulated process, which can be frozen or killed.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use tokio::task::{JoinHandle, LocalSet, spawn_local};

/// The tasks of one process; clones refer to the same ones. No task runs during a freeze or after
/// [`ProcessTasks::kill`].
#[derive(Clone)]
pub struct ProcessTasks(Rc<RefCell<Inner>>);

struct Inner {
    tasks: Option<LocalSet>,
    frozen: bool,
    waker: Option<Waker>,
}

impl ProcessTasks {
    /// Starts a process without tasks.
    ///
    /// # Panics
    /// Outside of [`simulate`](super::simulate).
    pub fn start() -> ProcessTasks {
        let inner = Inner { tasks: Some(LocalSet::new()), frozen: false, waker: None };
        let process = ProcessTasks(Rc::new(RefCell::new(inner)));
        let polled = process.0.clone();
        spawn_local(poll_fn(move |context| {
            let inner = &mut *polled.borrow_mut();
            let Some(tasks) = &mut inner.tasks else { return Poll::Ready(()) };
            inner.waker = Some(context.waker().clone());
            if !inner.frozen {
                // Continue even if all tasks have ended, because others may be added.
                let _ = Pin::new(tasks).poll(context);
            }
            Poll::Pending
        }));
        process
    }

    /// Spawns a task.
    ///
    /// # Panics
    /// After [`ProcessTasks::kill`], or if called by a task of this process.
    pub fn spawn<F: Future + 'static>(&self, task: F) -> JoinHandle<F::Output> {
        let handle = self.0.borrow().tasks.as_ref().expect("the process is running").spawn_local(task);
        self.wake();
        handle
    }

    /// Freezes or resumes all tasks, like a process that is stopped or swapped out. After a freeze, everything that
    /// arrived in the meantime is there at once, including expired timers.
    pub fn freeze(&self, frozen: bool) {
        self.0.borrow_mut().frozen = frozen;
        self.wake();
    }

    /// Drops all tasks immediately.
    pub fn kill(&self) {
        let tasks = self.0.borrow_mut().tasks.take();
        self.wake();
        // Drop the tasks after releasing the borrow: their destructors may wake others.
        drop(tasks);
    }

    fn wake(&self) {
        if let Some(waker) = self.0.borrow_mut().waker.take() {
            waker.wake();
        }
    }
}
