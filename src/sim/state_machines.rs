//! A run in which processes call a replicated machine while they and the nodes fail. The processes have wrong
//! clocks, and run two `releases`. Some runs have one of the `companions`, too. These rules hold:
//!
//! * Each acknowledged command takes effect once, and a refused one never. Replies and queries are linearizable.
//! * No copy stops, and in the end all copies, and a new one, have the same state.
//! * After the faults, each copy serves again.
//! * After the faults, the store has one snapshot, and only the log that has followed it.
//! * The first state and the added field are kept, and the time is not ahead of the store.

mod companions;
mod releases;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use self::companions::{Companion, SMALL_STORE_BYTES};
use self::releases::{AnyCopy, Common, NAME, Second};
use super::chain::{self, Answer, Call, Request};
use super::cluster::{Cluster, ClusterOptions, address};
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::program::Process;
use super::run::{Broken, LIVENESS, Outcome, RunPlan};
use super::trace::{Kind, Who};
use crate::client::{Client, ClientOptions};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Range;
use crate::rsm::{Error, Replicated, StateMachine};

const PROCESSES: usize = 3;

/// How long the copies may take after the last fault until they serve, and again until they have cleaned up.
const RECOVERY: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// By how much the clock of a process is wrong, and by how much the time of a machine may be ahead.
const CLOCK_ERRORS_MS: [i64; 5] = [0, 0, -3_600_000, 600_000, 365 * 86_400_000];
const MAX_LEAD: Duration = Duration::from_millis(1001);

/// The faults that also hit the processes.
const FAULTS: [Fault; 3] = [Fault::Crash, Fault::Freeze, Fault::Partition];

struct World {
    cluster: Cluster,
    random: RefCell<fastrand::Rng>,
    /// The number of callers in each process, and their longest pause.
    callers: u32,
    think: Duration,
    calls: RefCell<Vec<Call>>,
    /// Of four processes that start, how many have the second release, and the numbers of their calls.
    second_in_four: u8,
    marked: RefCell<BTreeSet<u64>>,
    processes: [Process; PROCESSES],
    /// Each process's copy of the replicated state machine, while the process has it open.
    copies: [RefCell<Option<AnyCopy>>; PROCESSES],
    is_stopped: Cell<bool>,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw(&mut random);
    let canary = Companion::Canary { has_data: plan.seed.is_multiple_of(2) };
    let companion = [Companion::Queue, Companion::ShortLived, Companion::Diverging, canary]
        .get(random.usize(..5))
        .copied();
    let mut options = options(plan, &mut random);
    if companion == Some(Companion::Queue) {
        options.config.limits.max_store_bytes = SMALL_STORE_BYTES;
    }
    let cluster = Cluster::start(options);
    let process = |world: Weak<World>, number: usize| {
        Process::new(&cluster, number, "the process", async move |client| {
            world.upgrade().expect("the processes end before the run").main(number, client).await;
        })
    };
    let world = Rc::new_cyclic(|world| World {
        cluster: cluster.clone(),
        callers: plan.clients.div_ceil(2),
        think: Duration::from_millis([50, 300, 1000][random.usize(..3)]),
        second_in_four: random.u8(..4),
        marked: RefCell::default(),
        random: RefCell::new(random),
        calls: RefCell::default(),
        processes: std::array::from_fn(|number| process(world.clone(), number)),
        copies: Default::default(),
        is_stopped: Cell::new(false),
    });
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    cluster.watch().check(world.run(&nemesis, plan.duration, companion).await);
    let outcome = Outcome::finish(&cluster, kinds);
    world.processes.iter().for_each(Process::remove);
    outcome
}

/// A short history lets snapshots overtake copies, short sessions leave outcomes unknown, and a low limit for values
/// divides snapshots into many chunks.
fn options(plan: &RunPlan, random: &mut fastrand::Rng) -> ClusterOptions {
    let mut options = plan.cluster_options(random.u64(..), plan.nodes);
    options.spares = 6;
    let config = &mut options.config;
    config.cluster.shards = plan.shards.unwrap_or_else(|| [1, 1, 2][random.usize(..3)]);
    config.history.max_bytes = [2 << 10, 32 << 10, 64 << 20][random.usize(..3)];
    config.limits.session_ttl_ms = [3000, 60_000][random.usize(..2)];
    config.limits.max_value_bytes = [1 << 10, 1 << 20][random.usize(..2)];
    options
}

impl World {
    async fn run(
        self: &Rc<Self>,
        nemesis: &Nemesis,
        duration: Duration,
        companion: Option<Companion>,
    ) -> Result<(), Broken> {
        let kinds: Vec<Fault> = FAULTS.into_iter().filter(|kind| nemesis.injects(*kind)).collect();
        let mut troubles = Vec::new();
        for number in 0..PROCESSES {
            self.processes[number].start();
            troubles.push(spawn_local(self.clone().trouble(number, kinds.clone())));
        }
        let world = self.clone();
        let beside = spawn_local(async move {
            let Some(companion) = companion else { return Ok(()) };
            companion.run(&world.client("companion", Duration::from_secs(10)).await, &world.is_stopped).await
        });
        nemesis.run(duration).await;
        self.is_stopped.set(true);
        for trouble in troubles {
            trouble.await.expect("faults are injected without a panic");
        }
        if self.cluster.watch().is_violated() {
            return Ok(());
        }
        let late = |what: &str| (LIVENESS, format!("{what} {RECOVERY:?} after the faults"));
        let ended = timeout(RECOVERY, beside)
            .await
            .map_err(|_| late(&format!("the companion {companion:?} is stuck")))?;
        ended.expect("the companion does not panic")?;
        let client = self.cluster.start_client("c0", |_| {}).await;
        let read = async {
            let states = self.final_states().await?;
            let copy = persist(async || client.replicate::<Second>(NAME).await).await?;
            let last = persist(async || copy.query(Second::clone).await).await?;
            Ok((states, copy, last))
        };
        let read = timeout(RECOVERY, read).await.map_err(|_| late("a copy does not serve"))?;
        let (states, copy, last) = read.map_err(stopped)?;
        self.check(&states, &last)?;
        let cleaned = timeout(RECOVERY, wait_for_short_log(&client, &copy)).await;
        cleaned.map_err(|_| ("the log is freed", format!("old keys are left {RECOVERY:?} after the faults")))
    }

    /// Checks the states of the processes, and that of a new copy, against the calls.
    fn check(&self, states: &[Common], last: &Second) -> Result<(), Broken> {
        let links = &last.common.chain.links;
        // A command with an unknown outcome may have arrived between two of the queries.
        if !states.iter().all(|state| links.starts_with(&state.chain.links)) {
            return Err(("copies agree", "two copies have applied different commands".to_owned()));
        }
        let marked = self.marked.borrow();
        for state in states.iter().chain([&last.common]) {
            if state
                .chain
                .links
                .first()
                .is_some_and(|(first, _)| marked.contains(first) != state.began_as_second)
            {
                return Err((
                    "copies agree",
                    "a copy lacks the first state of the first submitter".to_owned(),
                ));
            }
        }
        let expected = links.iter().filter(|(command, _)| marked.contains(command)).count();
        if last.marked != expected {
            return Err(("no field is erased", format!("{} of {expected} marks are left", last.marked)));
        }
        if Duration::from_millis(last.common.time_ms) > self.cluster.watch().now() + MAX_LEAD {
            return Err(("time is bounded", format!("the machine has the time {} ms", last.common.time_ms)));
        }
        chain::check(&self.calls.borrow(), &last.common.chain)
            .map_err(|violation| ("linearizability", violation.to_string()))
    }

    /// Returns the state of each process.
    async fn final_states(&self) -> Result<Vec<Common>, Error> {
        let mut states = Vec::new();
        for copy in &self.copies {
            let opened = || copy.borrow().clone();
            while opened().is_none() {
                sleep(RETRY_DELAY).await;
            }
            let copy = opened().expect("the process has opened the machine");
            states.push(persist(async || copy.query(Common::clone).await).await?);
        }
        Ok(states)
    }

    async fn client(&self, host: &str, deadline: Duration) -> Client {
        // The operator may replace all nodes that a paused process knows, so it also gets those that join later.
        let machines = (self.cluster.nodes().len() + self.cluster.spares()) as u64;
        let adjust = |options: &mut ClientOptions| {
            options.deadline = Some(deadline);
            options.endpoints = (1..=machines).map(NodeId).map(address).collect();
        };
        self.cluster.start_client(host, adjust).await
    }

    /// The program of a process.
    async fn main(self: Rc<Self>, number: usize, client: Client) {
        let deadline = Duration::from_millis([300, 2000, 10_000][self.random.borrow_mut().usize(..3)]);
        let client = client.with_deadline(deadline);
        client.shift_clock(CLOCK_ERRORS_MS[self.random.borrow_mut().usize(..CLOCK_ERRORS_MS.len())]);
        let is_second = self.random.borrow_mut().u8(..4) < self.second_in_four;
        match persist(async || AnyCopy::open(&client, is_second).await).await {
            Ok(copy) => {
                for _ in 0..self.callers {
                    spawn_local(self.clone().call(self.processes[number].who(), copy.clone()));
                }
                self.copies[number].replace(Some(copy));
            }
            Err(error) => self.cluster.watch().violation("no copy stops", error.to_string()),
        }
        pending().await
    }

    /// Makes calls until the run ends. Some callers give up early.
    async fn call(self: Rc<Self>, who: Who, copy: AnyCopy) {
        let watch = self.cluster.watch();
        while !self.is_stopped.get() {
            let index = self.calls.borrow().len();
            let request = Request::draw(index as u64, &mut self.random.borrow_mut());
            let call = Call { request, begun: watch.event().1, ended: u64::MAX, answer: Answer::Unknown };
            self.calls.borrow_mut().push(call);
            if matches!(copy, AnyCopy::Second(_)) {
                self.marked.borrow_mut().insert(index as u64);
            }
            watch.counts().calls += 1;
            let gives_up = self.random.borrow_mut().u8(..20) == 0;
            let patience = if gives_up { self.random_time(Duration::from_millis(10)) } else { Duration::MAX };
            match timeout(patience, copy.send(request)).await {
                Ok(Ok(answer)) => {
                    self.calls.borrow_mut()[index] = Call { ended: watch.event().1, answer, ..call };
                    watch.counts().acknowledged += u64::from(matches!(answer, Answer::Seen(_)));
                    watch.note(who, Kind::Call, format!("{request:?}: {answer:?}"));
                }
                Ok(Err(error)) => return watch.violation("no copy stops", error.to_string()),
                Err(_) => {}
            }
            sleep(self.random_time(self.think)).await;
        }
    }

    /// Kills, pauses and cuts off one process until the run ends.
    async fn trouble(self: Rc<Self>, number: usize, kinds: Vec<Fault>) {
        loop {
            sleep(self.random_time(Duration::from_secs(6))).await;
            let kind = self.random.borrow_mut().choice(&kinds).copied();
            let Some(kind) = kind else { return };
            if self.is_stopped.get() {
                return;
            }
            let longest = Duration::from_secs([1, 4, 15][self.random.borrow_mut().usize(..3)]);
            self.inject(number, kind, self.random_time(longest)).await;
        }
    }

    async fn inject(&self, number: usize, kind: Fault, duration: Duration) {
        let process = &self.processes[number];
        match kind {
            Fault::Crash => {
                process.kill().await;
                self.copies[number].take();
                sleep(duration).await;
                process.restart().await;
            }
            Fault::Freeze => {
                process.pause().await;
                sleep(duration).await;
                process.resume().await;
            }
            _ => {
                process.cut_off().await;
                sleep(duration).await;
                process.reconnect().await;
            }
        }
    }

    fn random_time(&self, longest: Duration) -> Duration {
        Duration::from_millis(self.random.borrow_mut().u64(0..=longest.as_millis() as u64))
    }
}

fn stopped(error: Error) -> Broken {
    ("no copy stops", error.to_string())
}

/// Repeats a call for as long as the store fails.
async fn persist<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match call().await {
            Err(Error::Store(_) | Error::ReplyLost) => sleep(RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}

/// Waits until all entries and chunks belong to one segment, and no snapshot is due.
async fn wait_for_short_log(client: &Client, copy: &Replicated<Second>) {
    loop {
        if let Ok(records) = client.pages(Range::prefix(NAME)).all().await {
            let segments: BTreeSet<&[u8]> =
                records.iter().filter_map(|record| record.key.split(|byte| *byte == b'/').nth(3)).collect();
            let status = copy.status();
            let snapshot_bytes = status.snapshot.map_or(0, |snapshot| snapshot.bytes);
            if segments.len() <= 1 && status.log_bytes < snapshot_bytes.max(Second::SNAPSHOT_AFTER_BYTES) {
                return;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
