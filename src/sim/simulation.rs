//! Runs a user's test once for each seed. Begin reading at `Simulation::run`.

mod faults;
mod report;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::poll_fn;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::process::Termination;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use actix_supervision::{SimulatedProcess, panic_text};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use self::report::{Recorder, Reporter};
use super::SeededThread;
use super::cluster::Cluster;
use super::journal::Journal;
use super::panics::{after_first_panic, unsupervised};
use super::process::{Common, Driver, HangDetector, Needs, is_inside_process};
use super::program::{Process, outcome_of};
use super::test_cluster::{self, MAX_DELAY, TestCluster};
use crate::client::Client;

/// The environment variable that selects one seed.
const SEED_VARIABLE: &str = "QUORATE_SEED";

/// Virtual time passes only while all tasks wait. After this many rounds at one instant, a task is assumed to spin.
const MAX_ROUNDS_PER_INSTANT: u32 = 1_000_000;

thread_local! {
    /// The current run on this thread. A [`TestCluster`] cannot hold the run, because a `TestCluster` may be sent to
    /// other threads.
    static WORLD: RefCell<Option<Rc<World>>> = const { RefCell::new(None) };
}

/// Runs a test with a real cluster in virtual time, once for each seed. The seed determines all delays and faults, so a
/// failure can be repeated. `docs/testing.md` is the guide.
///
/// ```
/// use quorate::sim::Simulation;
///
/// Simulation::new().strict().seeds(0..3).run(async |cluster| {
///     let job = cluster.process("job", async |client| {
///         let guard = client.lock("report").acquire().await?;
///         client.fenced(guard.fence()).put("report", "done").await?;
///         guard.release().await
///     });
///     cluster.with_faults(job.finished()).await;
///     assert!(cluster.client().await.get("report").await.unwrap().is_some());
/// });
/// ```
#[derive(Clone, Debug)]
#[must_use = "a simulation does nothing until `run` is called"]
pub struct Simulation {
    seeds: Range<u64>,
    nodes: u64,
    shards: u32,
    time_limit: Duration,
    is_strict: bool,
}

/// Everything that the faults of a run can hit.
struct World {
    cluster: Cluster,
    processes: RefCell<Vec<Process>>,
    common: Weak<Common>,
}

impl Default for Simulation {
    fn default() -> Simulation {
        Simulation {
            seeds: 0..100,
            nodes: 3,
            shards: 1,
            time_limit: Duration::from_secs(30 * 60),
            is_strict: false,
        }
    }
}

impl Simulation {
    /// Returns a simulation with the default settings.
    pub fn new() -> Simulation {
        Simulation::default()
    }

    /// Sets the seeds. Default: `0..100`. The environment variable `QUORATE_SEED` replaces them with one seed.
    pub fn seeds(self, seeds: Range<u64>) -> Simulation {
        Simulation { seeds, ..self }
    }

    /// Sets the number of nodes. Default: 3.
    pub fn nodes(self, nodes: u64) -> Simulation {
        Simulation { nodes, ..self }
    }

    /// Sets the number of shards. Default: 1.
    pub fn shards(self, shards: u32) -> Simulation {
        Simulation { shards, ..self }
    }

    /// Sets the virtual time after which a run fails as stuck. Default: 30 minutes.
    pub fn time_limit(self, time_limit: Duration) -> Simulation {
        Simulation { time_limit, ..self }
    }

    /// Also fails a run in which a supervised actor panics by itself, a program learns that a replicated state machine
    /// has diverged, or the state of a machine cannot be stored. Without `strict`, these events are only printed,
    /// because a test may provoke them. Injected panics do not count.
    pub fn strict(self) -> Simulation {
        Simulation { is_strict: true, ..self }
    }

    /// Runs the test for each seed, with a new cluster in a new actix `System`. A seed that fails is run a second time,
    /// to see whether the failure repeats. A run may also be dropped and started over, mainly when a process first
    /// calls `tokio::spawn`, so create the test's state inside the closure.
    ///
    /// # Panics
    /// At the first seed with which the test returns an error or does not end within the time limit, a process cannot
    /// start, or anything but a supervised actor panics. The message has the seed, the faults in order, and the command
    /// that repeats the run. Also within a tokio runtime, and without seeds, nodes or shards.
    #[track_caller]
    pub fn run<T: Termination + Debug>(self, test: impl AsyncFn(TestCluster) -> T) {
        let is_in_runtime = tokio::runtime::Handle::try_current().is_ok();
        assert!(!is_in_runtime, "a simulation has a runtime of its own; run it under #[test]");
        assert!(
            !self.seeds.is_empty(),
            "a simulation needs at least one seed, but {:?} is empty",
            self.seeds
        );
        assert!(self.nodes > 0 && self.shards > 0, "a cluster needs at least one node and one shard");
        let seeds = match chosen_seed() {
            Some(seed) => seed..=seed,
            None => self.seeds.start..=self.seeds.end - 1,
        };
        let test = async |cluster| outcome_of(test(cluster).await);
        let mut reporter = Reporter::new(self.is_strict);
        let hangs = HangDetector::start();
        for seed in seeds {
            reporter.check(seed, |recorder| {
                let pulse = hangs.watch(seed, report::advice(seed), recorder.journal());
                // Each seed starts from the default needs, so that it behaves the same alone as after other seeds.
                let mut needs = Needs::default();
                loop {
                    recorder.set_start_over(needs.describe());
                    match self.run_seed(seed, Driver::new(seed, needs, pulse.clone()), recorder, &test) {
                        Ok(outcome) => return outcome,
                        Err(greater) => needs = greater,
                    }
                }
            });
        }
    }

    /// Returns the outcome of the test, or the needs with which the run must start over.
    fn run_seed(
        &self,
        seed: u64,
        driver: Driver,
        recorder: &Recorder,
        test: &impl AsyncFn(TestCluster) -> Result<(), String>,
    ) -> Result<Result<(), String>, Needs> {
        let _seeded = SeededThread::new(seed);
        // The clock must still be virtual while the run is described, and while its tasks are dropped.
        let runtime = driver.handle();
        let _inside = runtime.enter();
        let own_trees = SimulatedProcess::new(|reason| {
            World::current().cluster.watch().violation("the trees of the test keep running", reason);
        });
        let play = self.play(seed, Rc::downgrade(driver.common()), recorder, test);
        let outcome = catch_unwind(AssertUnwindSafe(|| own_trees.run(|| driver.run(play))));
        let outcome = outcome.unwrap_or_else(|panic| Ok(Err(panic_text(&*panic))));
        let outcome = outcome.map(|outcome| outcome.map_err(after_first_panic));
        recorder.finish();
        if let Some(world) = WORLD.take() {
            world.processes.take().iter().for_each(Process::remove);
            world.cluster.crash_all();
        }
        drop(driver);
        outcome
    }

    async fn play(
        &self,
        seed: u64,
        common: Weak<Common>,
        recorder: &Recorder,
        test: &impl AsyncFn(TestCluster) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut options = test_cluster::options(seed, self.nodes);
        options.config.cluster.shards = self.shards;
        let cluster = Cluster::start(options);
        recorder.attach(&cluster);
        cluster.network().set_default_delay(MAX_DELAY);
        WORLD.set(Some(Rc::new(World { cluster: cluster.clone(), processes: RefCell::default(), common })));
        let played = async {
            cluster.wait_for_leader(test_cluster::ELECTION_LIMIT).await?;
            let limit = self.time_limit;
            let serving = TestCluster::serving(&cluster);
            let Ok(outcome) = timeout(limit, test(serving.clone())).await else {
                return Err(format!(
                    "the test has not ended after {limit:?} of virtual time; look for a deadlock, or raise \
                     `time_limit`{}",
                    World::current().describe(&serving).await
                ));
            };
            outcome.map_err(|error| format!("the test has returned {error}"))?;
            World::current().processes.borrow().iter().try_for_each(Process::check_starts)
        };
        guarded(&cluster, &recorder.journal(), played).await
    }
}

/// Runs the test until it ends, a rule is violated, or time stands still. The runtime polls this future after each
/// round of tasks, whichever task was woken.
async fn guarded(
    cluster: &Cluster,
    journal: &Journal,
    test: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let mut test = pin!(test);
    let mut instant = Instant::now();
    let mut rounds = 0;
    let mut panicked_at = None;
    poll_fn(|context| {
        let outcome = test.as_mut().poll(context);
        if let Some((_, panic)) = journal.fatal_panic() {
            return Poll::Ready(Err(panic));
        }
        if let Some(violation) = cluster.watch().violations().first() {
            return Poll::Ready(Err(format!("{} (the rule: {})", violation.what, violation.rule)));
        }
        // Wait until time advances: if the `main` of a process panicked, the check above has reported that by then.
        if let Some(panic) = unsupervised()
            && (*panicked_at.get_or_insert_with(Instant::now) < Instant::now() || outcome.is_ready())
        {
            return Poll::Ready(Err(panic));
        }
        rounds = if instant == Instant::now() { rounds + 1 } else { 0 };
        instant = Instant::now();
        if rounds > MAX_ROUNDS_PER_INSTANT {
            let process = World::current().common.upgrade().and_then(|common| common.busy_process());
            let of_process = process.map(|name| format!(" of {name}")).unwrap_or_default();
            return Poll::Ready(Err(format!(
                "virtual time stands still, because a task{of_process} never waits; look for a loop without a sleep"
            )));
        }
        outcome
    })
    .await
}

fn chosen_seed() -> Option<u64> {
    let text = std::env::var(SEED_VARIABLE).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE}={text} is not a seed; set it to a number")))
}

impl World {
    #[track_caller]
    fn current() -> Rc<World> {
        WORLD.with_borrow(Clone::clone).expect("processes and seeded faults exist only in `Simulation::run`")
    }

    /// Returns a line for each unfinished process, and for each lock that a client waits for.
    async fn describe(&self, cluster: &TestCluster) -> String {
        let mut lines: Vec<String> = self.processes.borrow().iter().filter_map(Process::describe).collect();
        let client = cluster.client().await.with_deadline(Duration::from_secs(1));
        let mut locks = BTreeMap::new();
        for node in cluster.nodes() {
            let shards = client.status(node).await.map(|status| status.shards).unwrap_or_default();
            locks.extend(shards.into_iter().flat_map(|shard| shard.locks));
        }
        for (name, lock) in locks.into_iter().filter(|(_, lock)| lock.waiting > 0) {
            lines.push(format!("the lock {name:?} is held; waiting: {}", lock.waiting));
        }
        lines.iter().map(|line| format!("\n  {line}")).collect()
    }
}

/// Processes and seeded faults. These methods panic outside of [`Simulation::run`].
impl TestCluster {
    /// Starts a process on a host of its own. `program` is its `main`, which each start calls with a new client:
    ///
    /// * When the program returns, the process ends, with all its actors and tasks.
    /// * If it returns an error, or its supervision tree fails, the process is started again after a second.
    /// * If it or one of its tasks panics, the test fails.
    ///
    /// The process has an actix `System` of its own, and its tasks include those of `tokio::spawn`. Threads are not
    /// part of it, and actix keeps an `ArbiterService` for the whole thread of the test.
    #[track_caller]
    pub fn process<T: Termination + Debug>(
        &self,
        name: &str,
        program: impl AsyncFn(Client) -> T + 'static,
    ) -> Process {
        let world = World::current();
        let number = world.processes.borrow().len();
        let process = Process::new_in(Some(world.common.clone()), &world.cluster, number, name, program);
        process.start();
        world.processes.borrow_mut().push(process.clone());
        process
    }

    /// Runs a workload while the seed chooses faults of nodes, processes, their actors, and the clients of the test.
    /// Then heals these faults, waits 15 s so that the leases of killed processes expire, and returns the output.
    ///
    /// The workload itself is not killed or paused, but its calls can fail.
    pub async fn with_faults<T>(&self, workload: impl Future<Output = T>) -> T {
        assert!(!is_inside_process(), "a process cannot call `with_faults`; do that in the test");
        // As a task, it also heals its faults if this future is dropped.
        let (stop, stopped) = oneshot::channel::<()>();
        let faults = spawn_local(faults::inject(World::current(), self.clone(), stopped));
        let output = workload.await;
        drop(stop);
        faults.await.expect("faults are injected without a panic");
        output
    }
}
