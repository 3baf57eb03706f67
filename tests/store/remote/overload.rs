//! Asks that cannot start in time, and what their callers learn.

use std::cell::Cell;
use std::rc::Rc;

use futures_util::FutureExt;
use quorate::remote::Remote;
use tokio::task::coop::unconstrained;
use tokio::task::{spawn_local, yield_now};
use tokio::time::sleep_until;

use super::*;

/// A job with its number, and its duration in milliseconds.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Job(u64, u64);

impl RemoteMessage for Job {
    const NAME: &str = "test.job";
}

impl Handler<Job> for Worker {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, Job(number, ms): Job, _: &mut Context<Worker>) -> Self::Result {
        self.notes.lock().push(number);
        Box::pin(sleep(Duration::from_millis(ms)))
    }
}

/// A job during which the actor takes no other message.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct SerialJob(u64, u64);

impl RemoteMessage for SerialJob {
    const NAME: &str = Job::NAME;
}

impl Handler<SerialJob> for Worker {
    type Result = AtomicResponse<Worker, ()>;

    fn handle(&mut self, SerialJob(number, ms): SerialJob, context: &mut Context<Worker>) -> Self::Result {
        AtomicResponse::new(Box::pin(self.handle(Job(number, ms), context).into_actor(self)))
    }
}

impl World {
    async fn limited(&self, limit: usize) -> Process {
        self.jobs("a", Some(limit)).await
    }

    /// Without a limit, the jobs are serial, and wait in the mailbox.
    async fn jobs(&self, host: &str, limit: Option<usize>) -> Process {
        let process = self.process(host).await;
        let factory = self.factory(&process);
        let worker = Child::new("worker", move |_| factory(())).shutdown_timeout(SECOND);
        let exposed = process.bridge.expose("jobs", &worker.address()).accept::<Request>();
        let exposed = match limit {
            Some(limit) => exposed.accept::<Job>().max_unfinished(limit),
            None => exposed.accept::<SerialJob>(),
        };
        process.tree.start_child(Tree::new("jobs").child(worker).child(exposed)).await.unwrap();
        sleep(SECOND).await;
        process
    }

    /// Starts a process that is connected to the provider.
    async fn caller(&self, host: &str, delay: Duration) -> Process {
        self.cluster.network().set_delay(host, "a", delay..=delay);
        self.cluster.network().set_delay("a", host, delay..=delay);
        let caller = self.process(host).await;
        caller.who("jobs").await.unwrap();
        caller
    }
}

/// How callers give up.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Deadline,
    Timeout,
    TimeoutWithoutDeadline,
}

/// How the asks that do not give up differ from the others.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Patient {
    NoDeadline,
    LongDeadline,
    OwnProcess,
}

/// A load on actors that can finish 100 asks a second, from callers that wait for one second.
#[derive(Clone, Copy)]
struct Load {
    callers: u64,
    /// With more than one, the handles are balanced.
    providers: u64,
    mean_ms: u64,
    /// Whether the durations are exponential. Otherwise they are within a half of the mean.
    has_long_tail: bool,
    /// Whether there is no `max_unfinished`.
    is_serial: bool,
    delay_ms: u64,
    /// The asks of each interval of this length arrive together.
    batch_ms: u64,
    /// Whether each caller waits for a random time between 0.5 and 1.5 s.
    has_random_patience: bool,
    /// If present, every 25th ask does not give up.
    patient: Option<Patient>,
}

const PLAIN: Load = Load {
    callers: 1,
    providers: 1,
    mean_ms: 100,
    has_long_tail: false,
    is_serial: false,
    delay_ms: 0,
    batch_ms: 1,
    has_random_patience: false,
    patient: None,
};

const LOADS: [(&str, Load); 13] = [
    ("ten places", PLAIN),
    ("one place", Load { mean_ms: 10, ..PLAIN }),
    ("fifty places", Load { mean_ms: 500, ..PLAIN }),
    ("only a mailbox", Load { mean_ms: 10, is_serial: true, ..PLAIN }),
    ("a long tail", Load { has_long_tail: true, ..PLAIN }),
    ("twenty callers", Load { callers: 20, ..PLAIN }),
    ("a slow network", Load { delay_ms: 80, ..PLAIN }),
    ("a pool", Load { providers: 2, callers: 2, ..PLAIN }),
    ("batches", Load { batch_ms: 250, ..PLAIN }),
    ("random patience", Load { has_random_patience: true, ..PLAIN }),
    ("some without a deadline", Load { patient: Some(Patient::NoDeadline), ..PLAIN }),
    ("some with a long deadline", Load { patient: Some(Patient::LongDeadline), ..PLAIN }),
    ("a patient process", Load { patient: Some(Patient::OwnProcess), ..PLAIN }),
];

const REFUSED: Result<(), Error> = Err(Error::NotDelivered(Reason::Timeout));

/// Returns the percentage of the capacity that reaches callers in time, once the queue has had time to fill. Checks the
/// outcome of each ask, and that the actor recovers.
async fn goodput(world: &World, load: Load, way: Way, per_second: u64) -> u64 {
    const SECONDS: u64 = 5;
    let warm_up = if per_second > 100 { 2 + 100 / (per_second - 100) } else { 0 };
    let limit = (!load.is_serial).then_some((load.mean_ms / 10 / load.providers) as usize);
    let mut processes = Vec::new();
    for host in &["a", "b"][..load.providers as usize] {
        processes.push(world.jobs(host, limit).await);
    }
    let mut remotes = Vec::new();
    for number in 0..=load.callers {
        let caller = world.caller(&format!("c{number}"), Duration::from_millis(load.delay_ms)).await;
        let remote = caller.bridge.remote("jobs");
        remotes.push(if load.providers > 1 { remote.balanced() } else { remote });
        processes.push(caller);
    }
    let of_own_process = remotes.pop().unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let answered = Rc::new(Cell::new(0));
    let began = Instant::now();
    let mut asks = Vec::new();
    for number in 0..(warm_up + SECONDS) * per_second {
        let ms = (number * 1000 / per_second).next_multiple_of(load.batch_ms);
        sleep_until(began + Duration::from_millis(ms)).await;
        let share = if load.has_long_tail { -(1.0 - random.f64()).ln() } else { 0.5 + random.f64() };
        let job = Job(number, (share * load.mean_ms as f64).round() as u64);
        let patience = if load.has_random_patience { SECOND.mul_f64(0.5 + random.f64()) } else { SECOND };
        let remote = &remotes[(number % load.callers) as usize];
        let patient = load.patient.filter(|_| number % 25 == 0);
        let (remote, patience) = match (patient, way) {
            (Some(Patient::NoDeadline), _) => (remote.with_deadline(None), Duration::MAX),
            (Some(Patient::LongDeadline), _) => (remote.with_deadline(30 * SECOND), Duration::MAX),
            (Some(Patient::OwnProcess), _) => (of_own_process.clone(), Duration::MAX),
            (None, Way::Deadline) => (remote.with_deadline(patience), Duration::MAX),
            (None, Way::Timeout) => (remote.clone(), patience),
            (None, Way::TimeoutWithoutDeadline) => (remote.with_deadline(None), patience),
        };
        let answered = answered.clone();
        asks.push(spawn_local(async move {
            let outcome = timeout(patience, remote.ask(job)).await.ok()?;
            assert!(patient.is_none() || outcome.is_ok(), "a patient ask has failed: {outcome:?}");
            let is_measured = (warm_up..warm_up + SECONDS).contains(&began.elapsed().as_secs());
            answered.set(answered.get() + u64::from(outcome.is_ok() && is_measured));
            Some(outcome)
        }));
    }
    let outcomes = join_all(asks).await;
    sleep(SECOND).await;
    let mut started = world.noted();
    assert!(load.callers > 1 || load.patient == Some(Patient::OwnProcess) || started.is_sorted());
    started.sort_unstable();
    assert!(per_second > 100 || started.len() == outcomes.len(), "an ask was refused below the capacity");
    for (number, outcome) in (0..).zip(outcomes) {
        if let Some(outcome) = outcome.unwrap() {
            assert_eq!(outcome == REFUSED, started.binary_search(&number).is_err(), "{outcome:?}");
        }
    }
    // The caller that has given up so often now waits, for longer than a second.
    assert_eq!(
        refusals(&remotes[0], 300, SECOND / 200, load.mean_ms).await,
        0,
        "the actor has not recovered"
    );
    answered.get() / SECONDS
}

/// Sends asks at an interval, and waits for all. Returns how many have failed.
async fn refusals(jobs: &Remote<Job>, asks: u32, interval: Duration, ms: u64) -> usize {
    let asks = (0..asks).map(async |number| {
        sleep(interval * number).await;
        jobs.ask(Job(number.into(), ms)).await
    });
    join_all(asks).await.iter().filter(|outcome| outcome.is_err()).count()
}

/// Prints a table of the percentages. Under overload, each must be at least 80.
fn check_goodput(loads: &[(&str, Load)], way: Way, rates: &[u64]) {
    let mut misses = Vec::new();
    for (name, load) in loads {
        for &per_second in rates {
            in_world(1, async |world| {
                let percent = goodput(&world, *load, way, per_second).await;
                let line = format!("{percent} % with {way:?}, {per_second} asks a second and {name}");
                println!("{line}");
                misses.extend((per_second > 100 && percent < 80).then_some(line));
            });
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
fn most_of_the_capacity_reaches_callers_in_time_and_all_other_asks_are_not_delivered() {
    check_goodput(&LOADS, Way::Deadline, &[110, 120, 1000]);
}

#[test]
fn most_of_the_capacity_reaches_callers_that_use_their_own_timeout() {
    check_goodput(&LOADS, Way::Timeout, &[120, 1000]);
    check_goodput(&LOADS[..1], Way::TimeoutWithoutDeadline, &[120, 1000]);
}

#[test]
fn no_ask_is_refused_below_the_capacity() {
    for way in [Way::Deadline, Way::Timeout] {
        check_goodput(&LOADS, way, &[80]);
    }
}

/// Offers 200 jobs of 100 ms in each second, and gives up each after a second.
async fn overload(jobs: &Remote<Job>, seconds: u32) {
    let asks = (0..200 * seconds).map(async |number| {
        sleep(SECOND / 200 * number).await;
        let _ = timeout(SECOND, jobs.ask(Job(0, 100))).await;
    });
    join_all(asks).await;
}

#[test]
fn a_caller_that_drops_all_running_asks_at_once_causes_no_refusal() {
    in_world(1, async |world| {
        let _provider = world.limited(10).await;
        let jobs = world.caller("b", Duration::ZERO).await.bridge.remote("jobs");
        let dropped = async {
            sleep(2 * SECOND).await;
            // These wait for 2 s, and then take all places.
            timeout(SECOND * 5 / 2, join_all((0..10).map(|_| jobs.ask(Job(0, 1000))))).await.unwrap_err();
        };
        assert_eq!(tokio::join!(refusals(&jobs, 1000, SECOND / 200, 100), dropped).0, 0);
    });
}

#[test]
fn another_type_of_message_keeps_its_patience_during_an_overload() {
    in_world(1, async |world| {
        let _provider = world.limited(10).await;
        let caller = world.caller("b", Duration::ZERO).await;
        let jobs = caller.bridge.remote("jobs");
        let others = async {
            for _ in 0..10 {
                caller.who("jobs").await.unwrap();
            }
        };
        tokio::join!(overload(&jobs, 6), others);
    });
}

#[test]
fn refusals_end_although_patient_callers_keep_the_actor_from_catching_up() {
    in_world(1, async |world| {
        let _provider = world.limited(10).await;
        let jobs = world.caller("b", Duration::ZERO).await.bridge.remote("jobs");
        let patient = jobs.with_deadline(None);
        // From the end of the overload on, these keep a queue of a second.
        let workers = join_all((0..20).map(async |number| {
            sleep(3 * SECOND + SECOND / 10 * number).await;
            loop {
                patient.ask(Job(0, 1000)).await.unwrap();
            }
        }));
        let asks = async {
            overload(&jobs, 4).await;
            sleep(5 * SECOND).await;
            assert!(refusals(&jobs, 10, SECOND / 2, 0).await > 0, "the queue is still cut");
            sleep(20 * SECOND).await;
            assert_eq!(refusals(&jobs, 10, SECOND / 2, 0).await, 0);
        };
        tokio::select! {
            _ = workers => {}
            () = asks => {}
        }
    });
}

/// Blocks the thread for this many milliseconds, and records a 1 unless the duration is 0.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Block(u64);

impl RemoteMessage for Block {
    const NAME: &str = "test.block";
}

impl Handler<Block> for Worker {
    type Result = ();

    fn handle(&mut self, Block(ms): Block, _: &mut Context<Worker>) {
        if ms > 0 {
            self.notes.lock().push(1);
            std::thread::sleep(Duration::from_millis(ms));
        }
    }
}

/// Otherwise the bridge would not read the cancellations, and the actor would work for callers that have gone.
#[actix::test]
async fn other_tasks_run_between_blocking_handlers_that_follow_skipped_or_quick_messages() {
    let cluster = TestCluster::start(1).await;
    let bridge = Bridge::bind(&cluster.client().await, BridgeOptions::default()).await.unwrap();
    let notes = Notes::default();
    let shared = notes.clone();
    let worker = Child::new("worker", move |_| Worker {
        host: String::new(),
        notes: shared.clone(),
        _alive: Arc::default(),
    });
    let address = worker.address();
    let exposed = bridge.expose("worker", &address).accept::<Block>();
    let _app = Tree::new("app").child(bridge.child()).child(worker).child(exposed).start().await.unwrap();
    let remote = bridge.remote("worker").with_deadline(None);
    remote.ask(Block(0)).await.unwrap();
    for is_remote in [false, true] {
        for _ in 0..33 {
            if is_remote {
                remote.tell(Block(0)).unwrap();
            } else {
                assert!(unconstrained(address.ask(Block(0))).now_or_never().is_none());
            }
        }
        for _ in 0..8 {
            assert!(if is_remote { remote.tell(Block(25)).is_ok() } else { address.tell(Block(25)).is_ok() });
        }
        let mut seen = 0;
        while seen < 8 {
            yield_now().await;
            let handled = std::mem::take(&mut *notes.lock()).len();
            assert!(handled <= 2, "{handled} handlers have run in a row; remote: {is_remote}");
            seen += handled;
        }
    }
}

#[test]
fn no_ask_is_skipped_while_all_are_answered_in_time() {
    in_world(1, async |world| {
        let _provider = world.limited(1).await;
        let jobs = world.process("b").await.bridge.remote("jobs");
        // After the first job, the others seem to need more time than they have.
        let asks = (0..80).map(async |number| {
            sleep(SECOND / 10 * number as u32).await;
            jobs.ask(Job(number, if number == 0 { 8000 } else { 1 })).await.unwrap();
        });
        join_all(asks).await;
        world.assert_noted_up_to(80);
    });
}

#[test]
fn a_stop_that_takes_too_long_reports_each_message_that_has_not_started() {
    // The messages wait in the connection, or in the mailbox of an actor that takes none.
    for limit in [1, 100] {
        in_world(1, async |world| {
            let provider = world.limited(limit).await;
            let caller = world.caller("b", SECOND / 50).await;
            let jobs = caller.bridge.remote("jobs").with_deadline(None);
            let requests = caller.bridge.remote("jobs");
            let asks = async {
                sleep(SECOND / 10).await;
                requests.tell(Request::Pause(60)).unwrap();
                (0..4).for_each(|_| jobs.tell(Job(1, 0)).unwrap());
                join_all((0..10).map(|_| jobs.ask(Job(2, 0)))).await
            };
            let stop = async {
                sleep(SECOND).await;
                provider.tree.shutdown().await;
            };
            let (started, unstarted, ()) = tokio::join!(jobs.ask(Job(0, 60_000)), asks, stop);
            assert!(started.unwrap_err().is_maybe());
            assert_eq!(unstarted, vec![Err(Error::NotDelivered(Reason::ActorEnded)); 10]);
            assert_eq!(world.noted(), [0]);
            // Only the provider learns of the tells that had reached the mailbox.
            let counts = (provider.bridge.status().dropped, caller.bridge.status().failed);
            assert_eq!(counts, if limit == 1 { (5, 11 + 5) } else { (4, 11) });
        });
    }
}

#[test]
fn a_caller_that_stops_counts_the_tells_that_it_could_not_write() {
    in_world(1, async |world| {
        let caller = world.process("b").await;
        let jobs = caller.bridge.remote("jobs").with_deadline(None);
        (0..3).for_each(|number| jobs.tell(Job(number, 0)).unwrap());
        let (asked, _) = tokio::join!(jobs.ask(Job(3, 0)), caller.tree.shutdown());
        assert_eq!(asked, Err(Error::NotDelivered(Reason::BridgeStopped)));
        let status = caller.bridge.status();
        assert_eq!((status.queued, status.failed), (0, 4));
    });
}
