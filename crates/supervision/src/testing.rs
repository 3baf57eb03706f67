//! The test kit: whole trees on one thread and on virtual time, with injected faults.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use actix::System;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::app::App;
use super::event::{Event, Events};
use super::exit::Exit;
use super::registry::Registry;
use super::status::{State, Status};
use super::tree::Tree;

/// How long [`TestKit::recovered`] waits, in virtual time.
const RECOVERY_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);

/// How much virtual time a test may spend outside of [`TestKit::advance`].
const WAIT_LIMIT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Runs trees in a test. It needs the feature `testing`.
///
/// The clock is virtual: it jumps to the next timer whenever no task can run, so an hour of back-off takes no time. All
/// trees run on the thread of the test, whatever their [`Place`](super::Place). A run is determined by its seed, as
/// long as the actors use no other threads, clocks or sources of randomness.
///
/// Methods that take a path, such as `app/pool/worker-1`, panic if nothing is there.
#[derive(Debug)]
pub struct TestKit {
    registry: Arc<Registry>,
    events: RefCell<Events>,
    rng: RefCell<fastrand::Rng>,
    epoch: Instant,
    /// The time after which the test counts as stuck.
    limit: Cell<Duration>,
}

impl TestKit {
    /// Runs a test in an actix `System` of its own. `seed` determines the jitter of restart delays, and
    /// [`random_actor`](Self::random_actor).
    ///
    /// # Panics
    /// If the test waits for a virtual week in all, not counting [`advance`](Self::advance). Timers keep a virtual
    /// clock running, so a test that is stuck would otherwise never end.
    pub fn run<T>(seed: u64, test: impl AsyncFnOnce(&TestKit) -> T) -> T {
        let system = System::with_tokio_rt(|| {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
            runtime.expect("a runtime can be built")
        });
        system.block_on(async {
            let registry = Registry::with_threads(seed, true);
            let events = RefCell::new(registry.subscribers.add(Semaphore::MAX_PERMITS));
            let rng = RefCell::new(fastrand::Rng::with_seed(seed));
            let kit = TestKit { registry, events, rng, epoch: Instant::now(), limit: Cell::new(WAIT_LIMIT) };
            tokio::select! {
                biased;
                result = test(&kit) => result,
                () = kit.stuck() => panic!("the test is stuck: it has waited for a virtual week"),
            }
        })
    }

    async fn stuck(&self) {
        while self.elapsed() < self.limit.get() {
            sleep(self.limit.get().saturating_sub(self.elapsed())).await;
        }
    }

    /// Like [`Tree::start`], but the tree never ends the process. A test may start many trees with different names.
    ///
    /// # Errors
    /// The exit of the tree, if it gave up before it was up.
    pub async fn start(&self, mut tree: Tree) -> Result<App, Exit> {
        tree.spec.on_give_up.get_or_insert_with(|| Box::new(|_| {}));
        App::start(tree, self.registry.clone()).await
    }

    /// Makes an actor or supervisor panic, as soon as the test waits.
    #[track_caller]
    pub fn panic(&self, path: &str) {
        self.registry.crash(path, "injected panic").expect("a panic needs a running actor");
    }

    /// Makes an actor hang until its hang timeout ends it. At the path of a supervisor, all actors below it hang.
    #[track_caller]
    pub fn hang(&self, path: &str) {
        let is_below = |actor: &&String| {
            actor.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let actors = self.registry.actors();
        assert!(actors.iter().any(|actor| is_below(&actor)), "there is no running actor at or below {path}");
        actors.iter().filter(is_below).for_each(|actor| self.stall(actor, Duration::MAX));
    }

    /// Pauses an actor for a time.
    #[track_caller]
    pub fn stall(&self, path: &str, time: Duration) {
        self.registry.stall(path, time).expect("a stall needs a running actor");
    }

    /// Returns the path of one of the running actors, or `None` if none runs.
    pub fn random_actor(&self) -> Option<String> {
        self.rng.borrow_mut().choice(self.registry.actors())
    }

    /// Lets virtual time pass, with all that happens in it.
    pub async fn advance(&self, time: Duration) {
        self.limit.set(self.limit.get().saturating_add(time));
        sleep(time).await;
    }

    /// Runs all tasks until none can run. This takes one virtual millisecond.
    pub async fn settle(&self) {
        sleep(Duration::from_millis(1)).await;
    }

    /// Waits until an incarnation later than the current one is up, and returns its generation.
    ///
    /// # Panics
    /// If there is none within a virtual day.
    pub async fn recovered(&self, path: &str) -> u64 {
        let before = self.status(path);
        // An incarnation that is still starting is the recovery from an earlier fault.
        let first = before.generation + u64::from(before.state != State::Starting);
        let mut events = self.registry.subscribers.add(Semaphore::MAX_PERMITS);
        let recovery = async {
            loop {
                match self.registry.status(path) {
                    Some(Status { state: State::Running, generation, .. }) if generation >= first => {
                        return generation;
                    }
                    _ => events.recv().await,
                };
            }
        };
        let recovered = timeout(RECOVERY_LIMIT, recovery).await;
        recovered.unwrap_or_else(|_| panic!("{path} did not recover: {:?}", self.registry.status(path)))
    }

    /// Returns the status of an actor or subtree.
    #[track_caller]
    pub fn status(&self, path: &str) -> Status {
        let Some(status) = self.registry.status(path) else { panic!("there is no actor at {path}") };
        status
    }

    /// Returns all events since the last call, or since the test began.
    pub fn take_events(&self) -> Vec<Event> {
        let mut events = self.events.borrow_mut();
        std::iter::from_fn(|| events.try_recv()).collect()
    }

    /// The virtual time since the test began.
    pub fn elapsed(&self) -> Duration {
        self.epoch.elapsed()
    }
}
