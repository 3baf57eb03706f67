//! A job with an input of 1 TB on 100 workers, in virtual time: the real coordinator with a store in memory, and
//! simulated workers whose tasks only take time. Another test simulates the shuffle of such a job.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use actix_supervision::Port;
use quorate::internal::actors::common::caller::Incoming;
use quorate::internal::actors::mapreduce::journal::pieces;
use quorate::internal::actors::mapreduce::shuffle_server::MAX_WAITING;
use quorate::internal::logic::features::NEWEST;
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::logic::mapreduce::counters::{self, Counters};
use quorate::internal::logic::mapreduce::record::{JobEvent, JobId, TaskResult, WorkerId, WorkerIncarnation};
use quorate::internal::logic::mapreduce::report::{
    Ending, Progress, Report, Work, WorkerOutputs, WorkerReport,
};
use quorate::internal::logic::mapreduce::shuffle::{Fetch, Shuffle, ShuffleLimits, Step, What};
use quorate::internal::logic::mapreduce::split::{
    Compression, FileVersion, InputFile, cut, reducers, split_bytes,
};
use quorate::internal::messages::client::ServerError;
use quorate::internal::messages::mapreduce::{
    JobSummary, MAX_CHUNK, MAX_OUTPUTS, MapReduceReply, MapReduceRequest, TaskOrders,
};
use quorate::internal::sim::simulate;
use quorate::logic::mapreduce::job::{Attempt, Function, Job, Phase, Plan, Setup, TaskId};
use quorate::net::NetSettings;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

use crate::coordinator::{Coordinator, Store, call, call_patiently};

const TERABYTE: u64 = 1 << 40;
const WORKERS: usize = 100;
const SLOTS: u32 = 8;
const JOB: JobId = JobId(1);
const SECOND: Duration = Duration::from_secs(1);

/// The coordinator may use this much memory for the job, in bytes.
const MAX_STATE: isize = 100 << 20;

/// The coordinator limits the orders in a response to this size, in bytes.
const MAX_RESPONSE: usize = 4 << 20;

/// When workers are down. The first loses only its process, the others never return.
const CRASHES: [(usize, Duration, Duration); 3] = [
    (10, Duration::from_secs(20), Duration::from_secs(22)),
    (20, Duration::from_secs(40), Duration::MAX),
    (30, Duration::from_secs(95), Duration::MAX),
];
/// When the coordinator fails, and when the next one starts.
const FAIL_OVER: (Duration, Duration) = (Duration::from_secs(50), Duration::from_secs(52));

/// Returns the plan of a job with default settings and 1000 input files.
fn plan() -> Plan {
    let slots = WORKERS as u32 * SLOTS;
    let file = |number| InputFile {
        path: format!("/data/warehouse/2024/clicks/part-{number:05}.json"),
        compression: Compression::Plain,
        version: FileVersion { size: TERABYTE / 1000, fingerprint: 7 },
    };
    let files: Vec<InputFile> = (0..1000).map(file).collect();
    let splits = cut(&files, split_bytes(TERABYTE, slots), slots);
    let function = |name: &str| Function::builtin(name, Vec::new());
    let job = Job::new("clicks", vec!["/data/warehouse".into()], function("wc"), function("sum"), "out");
    let (maps, reducers) = (splits.len() as u32, reducers(TERABYTE, slots));
    let setup = Setup::new(String::new(), job, maps, reducers);
    Plan { setup, splits, skipped: Default::default() }
}

/// The workers, and the current coordinator.
struct World {
    coordinator: RefCell<Option<Port<Incoming>>>,
    started: Instant,
    workers: Vec<Worker>,
    random: RefCell<fastrand::Rng>,
    /// The size of the first response with the locations of map outputs.
    response_bytes: Cell<usize>,
}

/// A simulated worker.
struct Worker {
    id: WorkerId,
    /// How much longer its tasks take than those of others.
    slowness: f64,
    boot: Cell<u64>,
    running: RefCell<BTreeSet<Work>>,
    ended: RefCell<BTreeMap<Work, Ending>>,
    knows: Cell<bool>,
    news: Notify,
}

impl World {
    fn start() -> Rc<World> {
        let worker = |number: usize| Worker {
            id: WorkerId(number as u64 + 1),
            slowness: if number == 50 { 4.0 } else { 1.0 },
            boot: Cell::new(1),
            running: RefCell::default(),
            ended: RefCell::default(),
            knows: Cell::new(false),
            news: Notify::new(),
        };
        let world = Rc::new(World {
            coordinator: RefCell::new(None),
            started: Instant::now(),
            workers: (0..WORKERS).map(worker).collect(),
            random: RefCell::new(fastrand::Rng::with_seed(7)),
            response_bytes: Cell::new(0),
        });
        (0..WORKERS).for_each(|at| drop(spawn_local(world.clone().run_worker(at))));
        world
    }

    fn time(&self) -> Duration {
        self.started.elapsed()
    }

    fn random_time(&self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.random.borrow_mut().u64(range))
    }

    fn is_up(&self, at: usize) -> bool {
        let now = self.time();
        !CRASHES.iter().any(|(worker, from, to)| *worker == at && (*from..*to).contains(&now))
    }

    async fn call(&self, request: MapReduceRequest) -> Result<MapReduceReply, ServerError> {
        let coordinator = self.coordinator.borrow().clone();
        call(&coordinator.ok_or(ServerError::NotLeader { leader: None })?, request).await
    }

    async fn run_worker(self: Rc<Self>, at: usize) {
        let worker = &self.workers[at];
        let crash = CRASHES.iter().find(|(crashed, ..)| *crashed == at);
        let mut crash_at = crash.map(|(_, from, _)| self.started + *from);
        loop {
            let reported: Vec<Work> = worker.ended.borrow().keys().copied().collect();
            let report = MapReduceRequest::Report(Box::new(
                WorkerReport { state: self.report(at), level: NEWEST }.encode(),
            ));
            let crashes = async {
                match crash_at {
                    Some(crash) => sleep_until(crash).await,
                    None => std::future::pending().await,
                }
            };
            let reply = tokio::select! {
                biased;
                () = crashes => {
                    crash_at = None;
                    while !self.is_up(at) {
                        sleep(SECOND).await;
                    }
                    worker.boot.set(worker.boot.get() + 1);
                    worker.running.borrow_mut().clear();
                    worker.ended.borrow_mut().clear();
                    worker.knows.set(false);
                    continue;
                }
                () = worker.news.notified() => continue,
                reply = self.call(report) => reply,
            };
            match reply {
                Ok(MapReduceReply::Orders(orders)) if orders.token > 0 => {
                    worker.ended.borrow_mut().retain(|work, _| !reported.contains(work));
                    self.apply_orders(at, *orders);
                    sleep(Duration::from_millis(20)).await;
                }
                _ => sleep(Duration::from_millis(200)).await,
            }
        }
    }

    fn report(&self, at: usize) -> Report {
        let worker = &self.workers[at];
        let steps = self.time().as_millis() as u64;
        let progress = Progress { steps, ..Progress::default() };
        Report {
            incarnation: WorkerIncarnation { worker: worker.id, boot: worker.boot.get() },
            address: format!("worker-{at}.example.com:7101"),
            slots: SLOTS,
            running: worker.running.borrow().iter().map(|work| (*work, progress)).collect(),
            waiting: Vec::new(),
            ended: worker.ended.borrow().iter().map(|(work, ending)| (*work, ending.clone())).collect(),
            keeps: vec![JOB],
            knows: if worker.knows.get() { vec![JOB] } else { Vec::new() },
        }
    }

    fn apply_orders(self: &Rc<Self>, at: usize, orders: TaskOrders) {
        let worker = &self.workers[at];
        if !orders.sources.is_empty() && self.response_bytes.get() == 0 {
            let encoded = rmp_serde::to_vec_named(&orders).expect("plain data can be written");
            self.response_bytes.set(encoded.len());
        }
        worker.knows.set(worker.knows.get() || !orders.setups.is_empty());
        let sources = orders.sources.into_iter().next().map(|(_, sources)| sources);
        let sources = Rc::new(sources.unwrap_or_default());
        for order in orders.start {
            let is_new = !worker.ended.borrow().contains_key(&order.work);
            if is_new && worker.running.borrow_mut().insert(order.work) {
                spawn_local(self.clone().run_attempt(at, order.work, sources.clone()));
            }
        }
        for work in orders.stop {
            worker.running.borrow_mut().remove(&work);
        }
        assert!(orders.forget.is_empty(), "the job has not ended");
    }

    async fn run_attempt(self: Rc<Self>, at: usize, work: Work, sources: Rc<Vec<WorkerOutputs>>) {
        let worker = &self.workers[at];
        let boot = worker.boot.get();
        let is_map = work.attempt.task.phase == Phase::Map;
        let time = self.random_time(if is_map { 2500..3500 } else { 10_000..14_000 });
        // One in 200 attempts is a straggler.
        let time = if self.random_time(0..200).is_zero() { time * 6 } else { time };
        let mut ending = Ending::Done(result());
        if !is_map {
            sleep(2 * SECOND).await;
            if let Some(lost) = self.lost_source(&sources) {
                sleep(3 * SECOND).await;
                if self.lost_source(&sources).is_some() {
                    let mut maps: Vec<Attempt> = lost.attempts().collect();
                    let map = maps.remove(0);
                    ending = Ending::FetchFailed { map, more: maps, gone: false, why: "unreachable".into() };
                }
            }
        }
        if matches!(ending, Ending::Done(_)) {
            sleep(time.mul_f64(worker.slowness)).await;
        }
        if worker.boot.get() == boot && self.is_up(at) && worker.running.borrow_mut().remove(&work) {
            worker.ended.borrow_mut().insert(work, ending);
            worker.news.notify_one();
        }
    }

    /// Returns the outputs of a worker that is down.
    fn lost_source<'a>(&self, sources: &'a [WorkerOutputs]) -> Option<&'a WorkerOutputs> {
        sources.iter().find(|outputs| !self.is_up(outputs.worker.0 as usize - 1))
    }

    async fn job(&self) -> Option<JobSummary> {
        match self.call(MapReduceRequest::Status { job: JOB }).await {
            Ok(MapReduceReply::Status(summary)) => Some(*summary),
            _ => None,
        }
    }

    async fn history(&self) -> Vec<(u64, JobEvent)> {
        let mut history = Vec::new();
        loop {
            let request = MapReduceRequest::History { job: JOB, skip: history.len() as u64 };
            let reply = self.call(request).await.expect("the coordinator is up");
            let MapReduceReply::History { records, more } = reply else { panic!("{reply:?}") };
            history.extend(records);
            if !more {
                return history;
            }
        }
    }
}

/// The result of a task, with the counters that every job has.
fn result() -> TaskResult {
    let mut counters = Counters::default();
    for name in [
        counters::MAP_INPUT_RECORDS,
        counters::MAP_INPUT_BYTES,
        counters::MAP_OUTPUT_RECORDS,
        counters::COMBINED_RECORDS,
        counters::SPILLED_RUNS,
        counters::MAP_OUTPUT_BYTES,
    ] {
        counters.count(name, 1);
    }
    TaskResult { bytes: 64 << 20, counters, ..TaskResult::default() }
}

/// Checks that a task was repeated only if it had to be. Returns the number of repetitions, and how many of them
/// replaced a map task that was lost.
fn check_history(history: &[(u64, JobEvent)]) -> (usize, usize) {
    // When each worker returned that crashed.
    let crashed: BTreeMap<WorkerId, Duration> =
        CRASHES.iter().map(|(at, _, until)| (WorkerId(*at as u64 + 1), *until)).collect();
    let mut started: BTreeMap<Attempt, (u64, WorkerId)> = BTreeMap::new();
    let mut running: BTreeMap<TaskId, BTreeSet<Attempt>> = BTreeMap::new();
    let (mut repeated, mut replaced_maps) = (0, 0);
    for (at, record) in history {
        let Some(attempt) = record.attempt() else { continue };
        let running = running.entry(attempt.task).or_default();
        match record {
            JobEvent::Started { by, .. } => {
                let is_repeated = attempt.number > 1;
                repeated += usize::from(is_repeated);
                let is_backup = !running.is_empty();
                replaced_maps += usize::from(is_repeated && !is_backup && attempt.task.phase == Phase::Map);
                for other in running.iter() {
                    let runtime = at - started[other].0;
                    assert!(
                        runtime >= 5000,
                        "{attempt} backs up {other}, which has run for {runtime} ms only"
                    );
                }
                started.insert(attempt, (*at, by.worker));
                running.insert(attempt);
            }
            JobEvent::Done { .. } => running.clear(),
            JobEvent::Lost { why, .. } => {
                let worker = started[&attempt].1;
                let is_reducer = attempt.task.phase == Phase::Reduce && why == "unreachable";
                assert!(crashed.contains_key(&worker) || is_reducer, "{attempt} was lost on {worker}: {why}");
                running.remove(&attempt);
            }
            JobEvent::Reopened { why, .. } => {
                let worker = started[&attempt].1;
                // A worker that restarts still has its output.
                let is_lost = crashed.get(&worker) == Some(&Duration::MAX);
                assert!(is_lost, "{attempt} was repeated, but {worker} has its output: {why}");
            }
            other => panic!("unexpected record: {other:?}"),
        }
    }
    (repeated, replaced_maps)
}

#[test]
fn a_terabyte_job_on_100_workers_repeats_no_healthy_task_and_needs_little_memory() {
    let began = std::time::Instant::now();
    simulate(async || {
        let plan = plan();
        let (maps, reducers) = (plan.setup.maps, plan.setup.reducers);
        let plan_pieces = pieces(&plan).expect("the plan fits into the store");
        let plan_bytes: usize = plan_pieces.iter().map(|piece| piece.len()).sum();
        assert!(plan_bytes < NetSettings::default().max_frame / 2, "the plan has {plan_bytes} bytes");

        let store = Store::new();
        let world = World::start();
        let coordinator = Coordinator::start(&store);
        *world.coordinator.borrow_mut() = Some(coordinator.port());
        let submission = MapReduceRequest::Submit { token: 7, plan: Box::new(plan) };
        let reply = call_patiently(&coordinator.port(), submission).await;
        assert_eq!(reply, MapReduceReply::Submitted { job: JOB });

        sleep_until(world.started + FAIL_OVER.0).await;
        *world.coordinator.borrow_mut() = None;
        coordinator.stop().await;
        sleep_until(world.started + FAIL_OVER.1).await;
        let coordinator = Coordinator::start(&store);
        *world.coordinator.borrow_mut() = Some(coordinator.port());

        let state = loop {
            sleep(SECOND).await;
            if let Some(JobSummary { status, .. }) = world.job().await
                && status.state != JobState::Running
            {
                break status.state;
            }
            assert!(world.time() < 600 * SECOND, "{:?}", world.job().await);
        };
        assert_eq!(state, JobState::Succeeded);
        let time = world.time();
        let history = world.history().await;
        let (repeated, replaced_maps) = check_history(&history);
        let lost = history.iter().filter(|(_, record)| matches!(record, JobEvent::Reopened { .. })).count();
        assert!(lost > 100, "only {lost} outputs were lost, so the test proves little");
        // Two workers are lost, and each has about one percent of the outputs.
        assert!(lost < 3 * maps as usize / WORKERS, "{lost} outputs were lost");
        // A crashed worker also loses the attempts that it runs.
        let running = CRASHES.len() * SLOTS as usize;
        assert!(replaced_maps <= lost + running, "{replaced_maps} map tasks were replaced, {lost} were lost");
        let records = history.len();
        drop(history);

        // What is freed when the coordinator stops is what it used.
        *world.coordinator.borrow_mut() = None;
        let before = counting::held();
        coordinator.stop().await;
        let state_bytes = before - counting::held();
        println!(
            "{maps} map and {reducers} reduce tasks in {time:?} of virtual time, {repeated} attempts repeated, {lost} \
             outputs lost; {records} records; plan {plan_bytes} bytes; orders {} bytes; coordinator {} KiB; took {:?}",
            world.response_bytes.get(),
            state_bytes >> 10,
            began.elapsed(),
        );
        let response_bytes = world.response_bytes.get();
        assert!((1..MAX_RESPONSE).contains(&response_bytes), "a response has {response_bytes} bytes");
        assert!((1 << 20..MAX_STATE).contains(&state_bytes), "the coordinator needs {state_bytes} bytes");
    });
}

/// The reader of a simulated worker.
#[derive(Default)]
struct Reader {
    queue: VecDeque<(usize, Fetch)>,
    served: u64,
    refused: u64,
}

/// An event of the simulated shuffle.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A reducer has something to do.
    Wake(usize),
    /// The first request in the queue of a worker is served.
    Served(usize),
}

/// The time that a worker needs for a request: 50 µs for each output, and 1 GB/s. One worker is three times slower.
fn service_time(worker: usize, fetch: &Fetch) -> Duration {
    let (outputs, bytes) = match &fetch.what {
        What::Extents(outputs) => (outputs.len() as u64 / 10, 0),
        What::Parts(parts) => (parts.len() as u64, parts.iter().map(|part| part.length).sum()),
    };
    let time = Duration::from_nanos(50_000 * outputs + bytes);
    if worker == 70 { 3 * time } else { time }
}

/// All reducers start at once, as after the last map task. Each worker reads with one thread, and refuses requests if
/// its queue is full.
#[test]
fn the_reducers_of_a_terabyte_job_keep_all_workers_busy_and_give_up_none() {
    const OUTPUTS: usize = 164;
    // A quarter of the input remains after mapping.
    const LENGTHS: [u64; OUTPUTS] = [16 << 10; OUTPUTS];
    let limits = ShuffleLimits {
        requests: 4,
        request_bytes: MAX_CHUNK.into(),
        request_outputs: MAX_OUTPUTS,
        unreachable: 3 * SECOND,
        stalled: 30 * SECOND,
    };
    let reducers = WORKERS * SLOTS as usize;
    let mut shuffles: Vec<Shuffle> = (0..reducers)
        .map(|reducer| Shuffle::new((reducer as u64) << 32 | 1, &[OUTPUTS; WORKERS], limits))
        .collect();
    let mut readers: Vec<Reader> = (0..WORKERS).map(|_| Reader::default()).collect();
    let mut work = vec![Duration::ZERO; WORKERS];
    let mut events: BinaryHeap<Reverse<(Duration, Event)>> =
        (0..reducers).map(|reducer| Reverse((Duration::ZERO, Event::Wake(reducer)))).collect();
    let mut wakes = vec![Duration::MAX; reducers];
    let (mut done, mut end, mut requests) = (BTreeSet::new(), Duration::ZERO, 0);
    while let Some(Reverse((now, event))) = events.pop() {
        let reducer = match event {
            Event::Wake(reducer) => reducer,
            Event::Served(worker) => {
                let reader = &mut readers[worker];
                let (reducer, fetch) = reader.queue.pop_front().expect("it was being served");
                reader.served += 1;
                if let Some((_, next)) = reader.queue.front() {
                    events.push(Reverse((now + service_time(worker, next), Event::Served(worker))));
                }
                match &fetch.what {
                    What::Extents(_) => shuffles[reducer].extents(now, &fetch, &LENGTHS),
                    What::Parts(_) => shuffles[reducer].served(now, &fetch),
                }
                reducer
            }
        };
        loop {
            match shuffles[reducer].step(now) {
                Step::Send(fetch) => {
                    let worker = fetch.worker;
                    let reader = &mut readers[worker];
                    if reader.queue.len() == MAX_WAITING {
                        reader.refused += 1;
                        shuffles[reducer].busy(now, fetch, reader.served);
                        continue;
                    }
                    requests += 1;
                    let time = service_time(worker, &fetch);
                    work[worker] += time;
                    if reader.queue.is_empty() {
                        events.push(Reverse((now + time, Event::Served(worker))));
                    }
                    reader.queue.push_back((reducer, fetch));
                }
                Step::Wait(until) => {
                    // An earlier wake-up is still to come, or none is needed before the next response.
                    if until < wakes[reducer] || wakes[reducer] <= now {
                        wakes[reducer] = until;
                        events.push(Reverse((until, Event::Wake(reducer))));
                    }
                    break;
                }
                Step::Done => {
                    if done.insert(reducer) {
                        end = now;
                    }
                    break;
                }
                Step::GiveUp { worker, cause } => {
                    panic!("worker {worker} was given up after {now:?}: {cause:?}")
                }
            }
        }
    }
    let refused: u64 = readers.iter().map(|reader| reader.refused).sum();
    let (slowest, total) = (work.iter().max().expect("there are workers"), work.iter().sum::<Duration>());
    println!(
        "{requests} requests, {refused} refused; the slowest worker needs {slowest:?}, the others {:?} on average; all \
         done after {end:?}",
        (total - *slowest) / (WORKERS as u32 - 1),
    );
    assert_eq!(done.len(), reducers);
    assert!(end < slowest.mul_f64(1.2), "the slowest worker needs {slowest:?}, the shuffle took {end:?}");
}
