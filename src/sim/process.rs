//! The tasks of a simulated process, which can be frozen or killed.
//!
//! [`ProcessTasks`] is enough for Quorate's own code, which spawns only local tasks. A user's program may also use
//! `tokio::spawn` and an actix `System`, so it runs in a `Container`. Begin reading at `driver`, which schedules the
//! containers.

mod container;
mod driver;
mod hang;
mod local;
pub(super) mod runtime;

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use actix_supervision::SimulatedProcess;
use tokio::task::{JoinHandle, LocalSet, spawn_local};

pub(super) use self::container::Container;
pub(super) use self::driver::{Common, Driver, Needs};
pub(super) use self::hang::HangDetector;
use super::origin::{self, Origin};
use super::stop::StopSignal;

thread_local! {
    /// The stop signal of the [`Process`](super::Process) whose code is running.
    static CURRENT: RefCell<Option<Arc<StopSignal>>> = const { RefCell::new(None) };
}

/// Whether the running task belongs to a [`Process`](super::Process).
pub(super) fn is_inside_process() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

pub(super) fn current_stop_signal() -> Option<Arc<StopSignal>> {
    CURRENT.with_borrow(Clone::clone)
}

/// The simulated process-wide state of one incarnation of a [`Process`](super::Process): its name, its supervision
/// trees and its stop signal.
#[derive(Clone)]
pub(super) struct Identity {
    name: Arc<str>,
    origin: Origin,
    pub trees: SimulatedProcess,
    pub stop: Arc<StopSignal>,
}

impl Identity {
    pub fn new(name: &str, trees: SimulatedProcess) -> Identity {
        Identity { name: name.into(), origin: Origin::Process(name.into()), trees, stop: Arc::default() }
    }

    /// Runs `code` as part of this process. `code` must not panic; tokio catches the panics of tasks and of their
    /// destructors.
    fn run(&self, code: impl FnOnce()) {
        let outer = CURRENT.replace(Some(self.stop.clone()));
        origin::run_as(&self.origin, || self.trees.run(code));
        CURRENT.set(outer);
    }
}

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
        ProcessTasks::start_as(None)
    }

    /// Like [`start`](Self::start), for a [`Process`](super::Process) if its identity is given.
    pub(super) fn start_as(identity: Option<Identity>) -> ProcessTasks {
        let inner = Inner { tasks: Some(LocalSet::new()), frozen: false, waker: None };
        let process = ProcessTasks(Rc::new(RefCell::new(inner)));
        let polled = process.0.clone();
        spawn_local(poll_fn(move |context| {
            let inner = &mut *polled.borrow_mut();
            let Some(tasks) = &mut inner.tasks else { return Poll::Ready(()) };
            inner.waker = Some(context.waker().clone());
            // Continue even if all tasks have ended, because others may be added.
            let poll = || {
                let _ = Pin::new(&mut *tasks).poll(context);
            };
            match &identity {
                _ if inner.frozen => {}
                None => origin::run_as(&Origin::Node, poll),
                Some(identity) => identity.run(poll),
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

    pub(super) fn is_frozen(&self) -> bool {
        self.0.borrow().frozen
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
