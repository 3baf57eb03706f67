//! Simulated workers: the real worker actor, whose tasks only take virtual time. Their output is kept in memory, and
//! lists the map tasks from which it was made.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use actix::Actor;
use quorate::internal::actors::mapreduce::attempt::Sources;
use quorate::internal::actors::mapreduce::worker::{CallCoordinator, Executor, WorkerActor, WorkerSpec};
use quorate::internal::logic::mapreduce::counters::Counters;
use quorate::internal::logic::mapreduce::failure::TaskFailure;
use quorate::internal::logic::mapreduce::record::{JobId, TaskResult, WorkerId, WorkerIncarnation};
use quorate::internal::logic::mapreduce::report::{Ending, Work, WorkerOutputs};
use quorate::internal::mapreduce::shared_output::SharedOutput;
use quorate::internal::mapreduce::task::{CancelOnDrop, Control};
use quorate::internal::messages::call::Action;
use quorate::internal::messages::client::Answer;
use quorate::internal::messages::mapreduce::Order;
use quorate::internal::sim::Cluster;
use quorate::internal::sim::process::ProcessTasks;
use quorate::logic::mapreduce::job::{Phase, Setup};
use quorate::{Client, ClientOptions};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

pub const WORKERS: usize = 4;
const SLOTS: u32 = 2;
const CALL_DEADLINE: Duration = Duration::from_secs(5);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a worker that cannot be reached is asked again, and the interval of other checks.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The maximum duration of a step, in milliseconds.
const STEP_MS: u64 = 150;
/// One in this many attempts fails at random.
const FAILURE_ODDS: u64 = 40;

/// Why output could not be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchError {
    /// The worker cannot be reached.
    Unreachable,
    /// The worker does not have the output.
    Gone,
}

/// All workers.
pub struct WorkerPool {
    cluster: Cluster,
    pub workers: Vec<Rc<Worker>>,
    /// Whether no worker can read the input.
    pub input_down: Cell<bool>,
    /// The number of attempts that have failed because the input was down.
    pub input_failures: Cell<u64>,
    /// Whether attempts fail at random.
    pub flaky: Cell<bool>,
    /// Whether each attempt of a map task has other output, as with random keys.
    pub has_random_keys: Cell<bool>,
    random: RefCell<fastrand::Rng>,
}

/// A worker with its disk, which survives crashes, and its current process.
pub struct Worker {
    /// Its host name and address.
    pub name: String,
    pub disk: RefCell<Disk>,
    process: RefCell<Option<ProcessTasks>>,
    pub cut_off: Cell<bool>,
    /// Whether the worker accepts no connections, although it still reports and fetches.
    pub unreachable: Cell<bool>,
    pub frozen: Cell<bool>,
    /// Whether it is never started or resumed again.
    pub dead: Cell<bool>,
}

/// The finished output of a worker.
pub struct Disk {
    worker: WorkerId,
    outputs: BTreeMap<Work, Output>,
    pub full: bool,
}

/// The numbers of the map tasks from which an output was made, each with the checksum of its output.
pub type Output = Vec<(u32, u64)>;

impl WorkerPool {
    pub fn start(cluster: &Cluster, mut random: fastrand::Rng) -> Rc<WorkerPool> {
        let worker = |number: usize| {
            Rc::new(Worker {
                name: format!("w{number}"),
                disk: RefCell::new(Disk::new(random.u64(1..))),
                process: RefCell::new(None),
                cut_off: Cell::new(false),
                unreachable: Cell::new(false),
                frozen: Cell::new(false),
                dead: Cell::new(false),
            })
        };
        let workers = (1..=WORKERS).map(worker).collect();
        let pool = Rc::new(WorkerPool {
            cluster: cluster.clone(),
            workers,
            input_down: Cell::new(false),
            input_failures: Cell::new(0),
            flaky: Cell::new(true),
            has_random_keys: Cell::new(false),
            random: RefCell::new(random),
        });
        pool.workers.iter().for_each(|worker| pool.start_worker(worker));
        pool
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn draw(&self) -> u64 {
        self.random.borrow_mut().u64(..)
    }

    pub fn random_below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().u64(0..bound)
    }

    /// Starts the process of a worker, unless it is running.
    pub fn start_worker(self: &Rc<Self>, worker: &Rc<Worker>) {
        let mut process = worker.process.borrow_mut();
        if process.is_none() && !worker.dead.get() {
            let tasks = ProcessTasks::start();
            let executor = SimExecutor { pool: self.clone(), worker: worker.clone() };
            drop(tasks.spawn(executor.serve()));
            *process = Some(tasks);
        }
    }

    /// Kills all workers.
    pub fn stop_all(&self) {
        self.workers.iter().for_each(|worker| worker.crash());
    }

    /// Waits until the live workers have deleted all output.
    pub async fn wait_until_empty(&self) {
        while self.workers.iter().any(|worker| !worker.dead.get() && !worker.disk.borrow().outputs.is_empty())
        {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Fetches an output for `asker` from the worker at `address`, and retries while the worker cannot be reached.
    pub async fn fetch(
        &self,
        work: Work,
        address: &str,
        asker: Option<&Worker>,
    ) -> Result<Output, FetchError> {
        let since = Instant::now();
        loop {
            let there = self.workers.iter().find(|worker| worker.name == address);
            let reached = there.filter(|worker| {
                let is_own = asker.is_some_and(|asker| asker.name == worker.name);
                let is_connected =
                    !worker.unreachable.get() && asker.is_none_or(|asker| !asker.cut_off.get());
                worker.answers() && (is_own || is_connected)
            });
            if let Some(worker) = reached {
                return worker.disk.borrow().outputs.get(&work).cloned().ok_or(FetchError::Gone);
            }
            if since.elapsed() >= FETCH_TIMEOUT {
                return Err(FetchError::Unreachable);
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

impl Worker {
    /// Kills the process. Unfinished work is lost.
    pub fn crash(&self) {
        let process = self.process.borrow_mut().take();
        if let Some(process) = process {
            process.kill();
        }
    }

    /// Pauses or resumes the process.
    pub fn freeze(&self, frozen: bool) {
        let frozen = frozen || self.dead.get();
        self.frozen.set(frozen);
        if let Some(process) = &*self.process.borrow() {
            process.freeze(frozen);
        }
    }

    fn answers(&self) -> bool {
        self.process.borrow().is_some() && !self.cut_off.get() && !self.frozen.get()
    }
}

impl Disk {
    /// Creates an empty disk. Its ID identifies the worker, so a new disk makes a new worker.
    pub fn new(id: u64) -> Disk {
        Disk { worker: WorkerId(id), outputs: BTreeMap::new(), full: false }
    }
}

/// Runs the tasks of a worker in virtual time.
#[derive(Clone)]
struct SimExecutor {
    pool: Rc<WorkerPool>,
    worker: Rc<Worker>,
}

impl Executor for SimExecutor {
    fn start(
        &self,
        order: Order,
        _: Arc<Setup>,
        sources: Sources,
        notify: impl Fn(Ending, Option<Sender<Sources>>) + Send + 'static,
    ) -> io::Result<CancelOnDrop> {
        let running = CancelOnDrop(Arc::default());
        let (executor, control) = (self.clone(), running.0.clone());
        spawn_local(async move {
            let result = executor.run(order.work, &sources, &control).await;
            notify(result.map_or_else(|ending| ending, Ending::Done), None);
        });
        Ok(running)
    }

    fn forget(&self, job: JobId, _: Option<SharedOutput>) {
        self.worker.disk.borrow_mut().outputs.retain(|work, _| work.job != job);
    }
}

impl SimExecutor {
    /// Runs the worker actor until the process is killed.
    async fn serve(self) {
        let options = |options: &mut ClientOptions| {
            options.stateless = true;
            options.deadline = Some(CALL_DEADLINE);
            options.attempt_timeout = ATTEMPT_TIMEOUT;
        };
        let incarnation =
            WorkerIncarnation { worker: self.worker.disk.borrow().worker, boot: self.pool.draw().max(1) };
        let keeps: Vec<JobId> = self.worker.disk.borrow().outputs.keys().map(|work| work.job).collect();
        let address = self.worker.name.clone();
        let client = self.pool.cluster.client(&address, options).await.expect("it connects later");
        let spec = WorkerSpec {
            slots: SLOTS,
            address: Arc::new(move || address.clone()),
            call: call_coordinator(client),
            executor: self,
        };
        let _actor = WorkerActor::new(spec, incarnation, keeps).start();
        pending().await
    }

    async fn run(
        &self,
        work: Work,
        sources: &[WorkerOutputs],
        control: &Control,
    ) -> Result<TaskResult, Ending> {
        for _ in 0..1 + self.pool.random_below(8) {
            sleep(Duration::from_millis(self.pool.random_below(STEP_MS))).await;
            control.step();
            control.check()?;
        }
        if self.pool.flaky.get() && self.pool.random_below(FAILURE_ODDS) == 0 {
            return Err(TaskFailure::function("injected failure").into());
        }
        let mut counters = Counters::default();
        let output = if work.attempt.task.phase == Phase::Map {
            if self.pool.input_down.get() {
                self.pool.input_failures.set(self.pool.input_failures.get() + 1);
                return Err(TaskFailure::machine("the input is not available").into());
            }
            counters.add("sim", "maps", 1);
            vec![(
                work.attempt.task.index,
                if self.pool.has_random_keys.get() { self.pool.draw() } else { 1 },
            )]
        } else {
            self.reduce(work.job, sources, control).await?
        };
        let mut disk = self.worker.disk.borrow_mut();
        if disk.full {
            return Err(TaskFailure::machine("the disk is full").into());
        }
        let checksum = output.iter().fold(0, |sum, (_, checksum)| checksum.wrapping_add(sum));
        disk.outputs.insert(work, output);
        Ok(TaskResult { bytes: 1, checksum, counters, ..TaskResult::default() })
    }

    async fn reduce(
        &self,
        job: JobId,
        sources: &[WorkerOutputs],
        control: &Control,
    ) -> Result<Output, Ending> {
        let mut output = Output::new();
        for (outputs, attempt) in sources.iter().flat_map(|of| of.attempts().map(move |map| (of, map))) {
            let fetched = self.pool.fetch(Work { job, attempt }, &outputs.address, Some(&self.worker)).await;
            control.step();
            output.extend(fetched.map_err(|error| Ending::FetchFailed {
                map: attempt,
                more: Vec::new(),
                gone: error == FetchError::Gone,
                why: format!("{error:?}"),
            })?);
        }
        output.sort_unstable();
        Ok(output)
    }
}

/// Returns a function that sends the requests of a worker to the coordinator.
fn call_coordinator(client: Client) -> CallCoordinator {
    Arc::new(move |request| {
        let client = client.clone();
        Box::pin(async move {
            match client.call(Action::MapReduce(request)).await {
                Ok(Answer::MapReduce(reply)) => Ok(reply),
                Ok(answer) => panic!("the coordinator must not answer {answer:?}"),
                Err(error) => Err(error.to_string()),
            }
        })
    })
}
