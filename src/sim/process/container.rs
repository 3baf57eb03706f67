//! Everything that one incarnation of a user's process runs: its local tasks, its actix `System`, and its tasks of
//! `tokio::spawn`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use actix::{System, SystemRunner};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::Instant;

use super::Identity;
use super::driver::{Common, block_on_within};
use super::local::LocalTasks;
use super::runtime::{OwnRuntime, Threads, catch_up};
use crate::sim::journal;

const THREADS: &str = "a thread is neither paused nor killed with its process, and does not follow the seed; use a \
                       task in this test";

/// One incarnation of a user's process. None of its tasks runs while it is frozen, or after [`Container::kill`].
pub(in crate::sim) struct Container {
    common: Rc<Common>,
    /// The number of the process, which all its incarnations share.
    number: usize,
    identity: Identity,
    system: System,
    /// Owns the arbiter of the `System`. That arbiter starts each `SystemService`.
    runner: Rc<SystemRunner>,
    /// The runtime for the process's timers and `tokio::spawn`: either its own runtime or the shared one.
    handle: Handle,
    has_own_runtime: bool,
    threads: Arc<Threads>,
    contents: RefCell<Option<Contents>>,
    is_frozen: Cell<bool>,
    /// The actions of the process that have already caused a warning.
    warned: RefCell<BTreeSet<&'static str>>,
}

struct Contents {
    tasks: Rc<LocalTasks>,
    runtime: Option<OwnRuntime>,
}

impl Container {
    pub(super) fn new(common: Rc<Common>, number: usize, identity: Identity, seed: u64) -> Container {
        let (system, runner) = common.take_system();
        let has_own_runtime = common.needs_runtime(number);
        let threads = if has_own_runtime { Arc::default() } else { common.threads.clone() };
        let runtime = has_own_runtime.then(|| OwnRuntime::new(common.origin, threads.clone()));
        let tasks = LocalTasks::new(seed, common.waker.clone());
        Container {
            handle: runtime.as_ref().map_or(&common.shared, OwnRuntime::handle).clone(),
            contents: RefCell::new(Some(Contents { tasks, runtime })),
            is_frozen: Cell::new(false),
            warned: RefCell::default(),
            common,
            number,
            identity,
            system,
            runner,
            has_own_runtime,
            threads,
        }
    }

    pub fn spawn<F: Future + 'static>(&self, task: F) -> JoinHandle<F::Output> {
        let _entered = self.contents.borrow().as_ref().expect("the process is running").tasks.enter();
        spawn_local(task)
    }

    pub fn freeze(&self, is_frozen: bool) {
        self.is_frozen.set(is_frozen);
    }

    pub fn is_frozen(&self) -> bool {
        self.is_frozen.get()
    }

    /// Drops all tasks immediately.
    pub fn kill(&self) {
        let contents = self.contents.take();
        // Drop the tasks inside the process, so that tasks spawned by destructors do not survive either.
        self.within(|| drop(contents));
    }

    /// Tells the arbiter threads of a killed process to exit.
    pub(super) fn stop_system(&self) {
        self.system.stop();
        let never_run = LocalSet::new();
        take_over(&self.runner, || never_run.enter(), || true);
    }

    pub(super) fn is_alive(&self) -> bool {
        self.contents.borrow().is_some()
    }

    /// Whether the process may have a timer that the shared runtime does not know about.
    pub(super) fn needs_ticks(&self) -> bool {
        self.has_own_runtime && !self.is_frozen()
    }

    /// Whether the process needs a turn, or [`stop_system`](Self::stop_system), before virtual time advances.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let Some(Contents { tasks, runtime }) = &*self.contents.borrow() else { return true };
        !self.is_frozen() && (tasks.has_ready() || runtime.as_ref().is_some_and(|it| it.is_due(now)))
    }

    /// Runs the tasks that are ready. `shared` is the test's `System`, which owns the shared runtime.
    pub(super) fn take_turn(&self, shared: &SystemRunner) {
        let Some(Contents { tasks, runtime }) = &*self.contents.borrow() else { return };
        if let Some(runtime) = runtime {
            self.within(|| runtime.step());
        }
        // `Arbiter::current()` is always the test's arbiter. Whatever it receives during this turn comes from this
        // process.
        let run = || {
            self.within(|| tasks.run());
            // A task that has escaped to the shared runtime must not run there.
            !self.common.must_start_over()
        };
        let had_arbiter = self.common.arbiter.alive();
        take_over(shared, || tasks.enter(), run);
        if had_arbiter && !self.common.arbiter.alive() {
            self.warn(
                "has stopped `Arbiter::current()`",
                "the test and all processes share that arbiter, and cannot spawn on it for the rest of the run; \
                 return from the program instead",
            );
        }
        take_over(&self.runner, || tasks.enter(), || true);
        tasks.keep_order();
        if tasks.has_other_thread() {
            self.warn("is woken by another thread", THREADS);
        }
    }

    /// Runs `code` as part of the process, and detects tasks and threads that escape from the process.
    fn within(&self, code: impl FnOnce()) {
        let common = &self.common;
        let spawned = common.shared.metrics().num_alive_tasks();
        let threads = self.threads.started();
        let outer = System::current();
        System::set_current(self.system.clone());
        common.pulse.enter_process(&self.identity.name);
        let now = Instant::now();
        let now = {
            let _inside = self.handle.enter();
            catch_up(now);
            self.identity.run(code);
            Instant::now()
        };
        // The code may have called `tokio::time::advance`.
        catch_up(now);
        common.pulse.leave_process();
        System::set_current(outer);
        if common.shared.metrics().num_alive_tasks() > spawned {
            if self.has_own_runtime {
                self.warn(
                    "has spawned a task through a `Handle` of the test's runtime",
                    "that task is neither paused nor killed with its process; call `Handle::current()` in the program",
                );
            } else {
                common.ask_for_runtime(self.number, &self.identity.name);
            }
        }
        if self.threads.started() > threads {
            self.warn("has called `spawn_blocking`, for which virtual time waits", THREADS);
        }
    }

    fn warn(&self, action: &'static str, explanation: &str) {
        if self.warned.borrow_mut().insert(action) {
            journal::warn(format!("{} {action}; {explanation}", self.identity.name));
        }
    }
}

/// Runs `code`. If `code` returns true, the arbiter of `runner` then spawns its queued futures into the `LocalSet` that
/// `enter` enters.
fn take_over<Guard>(runner: &SystemRunner, enter: impl Fn() -> Guard, code: impl FnOnce() -> bool) {
    let mut code = Some(code);
    block_on_within(runner, enter, |context| {
        if !code.take().is_some_and(|code| code()) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    });
}
