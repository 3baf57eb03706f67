//! The scheduler of a user's test. It alternates between a *round*, which polls the test and the nodes, and a *turn*
//! for each process that has work.
//!
//! Processes take their turns outside of the test's `block_on`, because a runtime or a `System` runs only in its own
//! `block_on`, and calls of `block_on` cannot be nested.
//!
//! A runtime for each process would make a run several times slower, so processes begin on the shared runtime. But a
//! task from `tokio::spawn` cannot be removed from that runtime. When a process first calls `tokio::spawn`, the run
//! therefore starts over, with [`Needs`] that give the process its own runtime.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use actix::{Arbiter, ArbiterHandle, System, SystemRunner};
use futures_util::task::AtomicWaker;
use tokio::runtime::Handle;
use tokio::task::LocalSet;
use tokio::time::{Instant, Sleep, sleep_until};

use super::Identity;
use super::container::Container;
use super::hang::Pulse;
use super::runtime::{HEAD_START, TICK, Threads, catch_up};
use crate::sim::paused_builder;

/// The initial number of `System`s, one for each start of a process, and the factor by which it grows if they run out.
const FIRST_SYSTEMS: usize = 128;
const SYSTEMS_GROWTH: usize = 16;

/// Makes the order of tasks independent of the cluster's random numbers, which come from the same seed.
const SALT: u64 = 0x7461_736b;

/// The resources that must be set up before a run begins. A run that needs more starts over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Needs {
    /// The names of the processes that call `tokio::spawn`, by their numbers.
    runtimes: BTreeMap<usize, Arc<str>>,
    /// The number of `System`s; each start of a process uses one. They are created before the test's `System`, because
    /// the last one created provides `Arbiter::current()`.
    systems: usize,
}

pub(in crate::sim) struct Driver {
    /// The tasks of the test, and the nodes.
    tasks: LocalSet,
    common: Rc<Common>,
    /// The `System` of the test, with the shared runtime.
    runner: SystemRunner,
}

/// The state that all processes of a run share.
pub(in crate::sim) struct Common {
    pub(super) shared: Handle,
    /// The arbiter of the test, which is also `Arbiter::current()` in each process.
    pub(super) arbiter: ArbiterHandle,
    /// The time of the shared runtime when it was built.
    pub(super) origin: Instant,
    pub(super) threads: Arc<Threads>,
    pub(super) waker: Arc<AtomicWaker>,
    pub(super) pulse: Arc<Pulse>,
    systems: Vec<(System, Rc<SystemRunner>)>,
    starts: Cell<usize>,
    needs: RefCell<Needs>,
    must_start_over: Cell<bool>,
    containers: RefCell<Vec<Rc<Container>>>,
    random: RefCell<fastrand::Rng>,
}

impl Default for Needs {
    fn default() -> Needs {
        Needs { runtimes: BTreeMap::new(), systems: FIRST_SYSTEMS }
    }
}

impl Needs {
    /// Says why the run has started over, if it has, and how that can make a test fail.
    pub fn describe(&self) -> Option<String> {
        let mut reasons = Vec::new();
        let mut clock = String::new();
        if !self.runtimes.is_empty() {
            let names: Vec<&str> = self.runtimes.values().map(|name| &**name).collect();
            reasons.push(format!("{} called `tokio::spawn`", names.join(", ")));
            clock = format!(
                " `tokio::spawn` also puts tokio's clock {} days ahead, so a deadline from `std::time::Instant` has \
                 always passed; use `tokio::time::Instant`.",
                HEAD_START.as_secs() / (24 * 60 * 60)
            );
        }
        if self.systems > FIRST_SYSTEMS {
            reasons.push(format!("processes were started more than {FIRST_SYSTEMS} times"));
        }
        (!reasons.is_empty()).then(|| {
            format!(
                "This run was started over, because {}. So state outside of the test's closure has seen the beginning \
                 of the run more than once; create it inside.{clock}",
                reasons.join(", and ")
            )
        })
    }
}

impl Driver {
    pub fn new(seed: u64, needs: Needs, pulse: Arc<Pulse>) -> Driver {
        let build = "a runtime without I/O can always be built";
        // No code of a process runs on this runtime, so one is enough for all their `System`s.
        let of_systems = Arc::new(paused_builder().build().expect(build));
        let create = |_| {
            let runner = System::with_tokio_rt(|| of_systems.clone());
            (System::current(), Rc::new(runner))
        };
        let systems = (0..needs.systems).map(create).collect();
        let threads = Arc::<Threads>::default();
        let mut builder = paused_builder();
        threads.count(&mut builder);
        let runner = System::with_tokio_rt(|| builder.build().expect(build));
        let shared = runner.runtime().tokio_runtime().handle().clone();
        let origin = runner.block_on(async { Instant::now() });
        if !needs.runtimes.is_empty() {
            runner.block_on(async { catch_up(origin + HEAD_START) });
        }
        let common = Common {
            shared,
            arbiter: Arbiter::current(),
            origin,
            threads,
            waker: Arc::default(),
            pulse,
            systems,
            starts: Cell::new(0),
            needs: RefCell::new(needs),
            must_start_over: Cell::new(false),
            containers: RefCell::default(),
            random: RefCell::new(fastrand::Rng::with_seed(seed ^ SALT)),
        };
        Driver { tasks: LocalSet::new(), common: Rc::new(common), runner }
    }

    pub fn common(&self) -> &Rc<Common> {
        &self.common
    }

    /// The shared runtime, which must be entered during [`run`](Self::run), and while the driver is dropped.
    pub fn handle(&self) -> Handle {
        self.common.shared.clone()
    }

    /// Runs the test to its end, or returns the needs with which the run must start over.
    pub fn run<T>(&self, test: impl Future<Output = T>) -> Result<T, Needs> {
        let common = &self.common;
        let test = async {
            let mut test = pin!(test);
            poll_fn(|context| match common.must_start_over() {
                true => Poll::Ready(None),
                false => test.as_mut().poll(context).map(Some),
            })
            .await
        };
        let mut rounds = pin!(self.tasks.run_until(test));
        let mut tick = pin!(sleep_until(Instant::now()));
        loop {
            match self.run_rounds(rounds.as_mut(), tick.as_mut()) {
                Some(Some(output)) if !common.must_start_over() => return Ok(output),
                Some(_) => return Err(common.needs.borrow().clone()),
                None => {}
            }
            self.remove_killed();
            let mut due = common.containers.borrow().clone();
            let now = Instant::now();
            due.retain(|container| container.is_due(now));
            common.random.borrow_mut().shuffle(&mut due);
            for container in due.iter().take_while(|_| !common.must_start_over()) {
                container.take_turn(&self.runner);
            }
        }
    }

    fn remove_killed(&self) {
        let containers = &mut *self.common.containers.borrow_mut();
        containers.extract_if(.., |container| !container.is_alive()).for_each(|killed| killed.stop_system());
    }

    /// Runs the test and the nodes until the test ends, or a process needs a turn.
    fn run_rounds<F: Future>(&self, mut rounds: Pin<&mut F>, mut tick: Pin<&mut Sleep>) -> Option<F::Output> {
        let common = &self.common;
        let mut is_process_due = false;
        let poll = |context: &mut Context<'_>| {
            // `block_on` must not return right after a round, or it would lose the tasks that yielded in that round.
            if is_process_due {
                return Poll::Ready(None);
            }
            common.waker.register(context.waker());
            if let Poll::Ready(output) = rounds.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            if common.must_start_over() {
                // This poll drops the test, before a task that escaped to the shared runtime can run.
                return rounds.as_mut().poll(context).map(Some);
            }
            let now = Instant::now();
            common.pulse.set_time(now - common.origin);
            let containers = common.containers.borrow();
            is_process_due = containers.iter().any(|container| container.is_due(now));
            if is_process_due {
                context.waker().wake_by_ref();
            } else if containers.iter().any(|container| container.needs_ticks()) {
                // tokio does not expose when a runtime's next timer is due, so wake up at every tick.
                tick.as_mut().reset(now + TICK);
                let _ = tick.as_mut().poll(context);
            }
            Poll::Pending
        };
        block_on_within(&self.runner, || self.tasks.enter(), poll)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.common.containers.borrow().iter().for_each(|container| container.kill());
        self.remove_killed();
    }
}

impl Common {
    /// Starts an incarnation of the process with this number, without tasks.
    pub fn start(self: &Rc<Self>, number: usize, identity: Identity) -> Rc<Container> {
        let seed = self.random.borrow_mut().u64(..);
        let container = Rc::new(Container::new(self.clone(), number, identity, seed));
        self.containers.borrow_mut().push(container.clone());
        container
    }

    /// Returns the name of the process that keeps virtual time from advancing, if there is one.
    pub fn busy_process(&self) -> Option<Arc<str>> {
        self.pulse.busy_process()
    }

    pub(super) fn take_system(&self) -> (System, Rc<SystemRunner>) {
        let start = self.starts.replace(self.starts.get() + 1);
        if start == self.systems.len() {
            self.needs.borrow_mut().systems *= SYSTEMS_GROWTH;
            self.must_start_over.set(true);
        }
        self.systems[start % self.systems.len()].clone()
    }

    pub(super) fn must_start_over(&self) -> bool {
        self.must_start_over.get()
    }

    pub(super) fn needs_runtime(&self, number: usize) -> bool {
        // A run that is about to start over lacks the `HEAD_START` that a separate runtime requires.
        self.needs.borrow().runtimes.contains_key(&number) && !self.must_start_over()
    }

    pub(super) fn ask_for_runtime(&self, number: usize, name: &Arc<str>) {
        self.needs.borrow_mut().runtimes.insert(number, name.clone());
        self.must_start_over.set(true);
    }
}

/// Calls `poll` until it is ready. After each call, the arbiter of `runner` spawns its queued futures into the
/// `LocalSet` that `enter` enters. In the arbiter's own set, they could be neither frozen nor killed.
pub(super) fn block_on_within<T, Guard>(
    runner: &SystemRunner,
    enter: impl Fn() -> Guard,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> T {
    let mut entered = None;
    runner.block_on(poll_fn(|context| {
        drop(entered.take());
        let outcome = poll(context);
        entered = outcome.is_pending().then(&enter);
        outcome
    }))
}
