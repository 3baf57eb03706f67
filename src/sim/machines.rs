//! A run in which processes call a replicated machine while they and the nodes fail. Four rules hold:
//!
//! * Each acknowledged command takes effect once, and a refused one never. Replies and queries are linearizable.
//! * No copy stops, and in the end all copies, and a new one, have the same state.
//! * After the faults, each copy serves again.
//! * After the faults, the store has one snapshot, and only the log that has followed it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::chain::{self, Answer, Call, Chain, Request};
use super::cluster::{Cluster, ClusterOptions, address};
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::process::ProcessTasks;
use super::run::{Broken, LIVENESS, Outcome, RunPlan};
use super::trace::{Kind, Who};
use crate::client::{Client, ClientOptions};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Range;
use crate::rsm::{Error, Replicated};

const NAME: &str = "chain";
const PROCESSES: usize = 3;

/// How long the copies may take after the last fault until they serve, and again until they have cleaned up.
const RECOVERY: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The faults that also hit the processes.
const FAULTS: [Fault; 3] = [Fault::Crash, Fault::Freeze, Fault::Partition];

struct World {
    cluster: Cluster,
    random: RefCell<fastrand::Rng>,
    /// The number of callers in each process, and their longest pause.
    callers: u32,
    think: Duration,
    calls: RefCell<Vec<Call>>,
    processes: [RefCell<Option<Process>>; PROCESSES],
    is_stopped: Cell<bool>,
}

struct Process {
    tasks: ProcessTasks,
    /// `None` until it has opened the machine.
    copy: Option<Replicated<Chain>>,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw(&mut random);
    let cluster = Cluster::start(options(plan, &mut random));
    let world = Rc::new(World {
        cluster: cluster.clone(),
        callers: plan.clients.div_ceil(2),
        think: Duration::from_millis([50, 300, 1000][random.usize(..3)]),
        random: RefCell::new(random),
        calls: RefCell::default(),
        processes: Default::default(),
        is_stopped: Cell::new(false),
    });
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    cluster.watch().check(world.run(&nemesis, plan.duration).await);
    let outcome = Outcome::finish(&cluster, kinds);
    (0..PROCESSES).for_each(|number| world.kill(number));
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
    async fn run(self: &Rc<Self>, nemesis: &Nemesis, duration: Duration) -> Result<(), Broken> {
        let kinds: Vec<Fault> = FAULTS.into_iter().filter(|kind| nemesis.injects(*kind)).collect();
        let mut troubles = Vec::new();
        for number in 0..PROCESSES {
            self.start(number);
            troubles.push(spawn_local(self.clone().trouble(number, kinds.clone())));
        }
        nemesis.run(duration).await;
        self.is_stopped.set(true);
        for trouble in troubles {
            trouble.await.expect("faults are injected without a panic");
        }
        if self.cluster.watch().is_violated() {
            return Ok(());
        }
        let client = self.cluster.start_client("c0", |_| {}).await;
        let states = timeout(RECOVERY, self.final_states(&client)).await;
        let states =
            states.map_err(|_| (LIVENESS, format!("a copy does not serve {RECOVERY:?} after the faults")))?;
        let states = states.map_err(|error| ("no copy stops", error.to_string()))?;
        // A command with an unknown outcome may have arrived between two of the queries.
        let last = states.last().expect("there are copies");
        if !states.iter().all(|state| last.links.starts_with(&state.links)) {
            return Err(("copies agree", "two copies have applied different commands".to_owned()));
        }
        chain::check(&self.calls.borrow(), last)
            .map_err(|violation| ("linearizability", violation.to_string()))?;
        let cleaned = timeout(RECOVERY, wait_for_one_segment(&client)).await;
        cleaned.map_err(|_| ("the log is freed", format!("old keys are left {RECOVERY:?} after the faults")))
    }

    /// Returns the state of each process, and then that of a new copy.
    async fn final_states(&self, client: &Client) -> Result<Vec<Chain>, Error> {
        let mut states = Vec::new();
        for process in &self.processes {
            let opened = || process.borrow().as_ref().and_then(|process| process.copy.clone());
            while opened().is_none() {
                sleep(RETRY_DELAY).await;
            }
            let copy = opened().expect("the process has opened the machine");
            states.push(persist(async || copy.query(Chain::clone).await).await?);
        }
        let copy = persist(async || client.replicate::<Chain>(NAME).await).await?;
        states.push(persist(async || copy.query(Chain::clone).await).await?);
        Ok(states)
    }

    fn start(self: &Rc<Self>, number: usize) {
        let tasks = ProcessTasks::start();
        self.processes[number].replace(Some(Process { tasks: tasks.clone(), copy: None }));
        let world = self.clone();
        tasks.spawn(async move {
            let deadline =
                Some(Duration::from_millis([300, 2000, 10_000][world.random.borrow_mut().usize(..3)]));
            // The operator may replace all nodes that a paused process knows, so it also gets those that join later.
            let machines = (world.cluster.nodes().len() + world.cluster.spares()) as u64;
            let adjust = |options: &mut ClientOptions| {
                options.deadline = deadline;
                options.endpoints = (1..=machines).map(NodeId).map(address).collect();
            };
            let client = world.cluster.start_client(&host(number), adjust).await;
            match persist(async || client.replicate::<Chain>(NAME).await).await {
                Ok(copy) => {
                    for _ in 0..world.callers {
                        spawn_local(world.clone().call(Who::Client(number as u32 + 1), copy.clone()));
                    }
                    world.processes[number].borrow_mut().as_mut().expect("the process runs").copy =
                        Some(copy);
                }
                Err(error) => world.cluster.watch().violation("no copy stops", error.to_string()),
            }
        });
    }

    fn kill(&self, number: usize) {
        if let Some(process) = self.processes[number].take() {
            process.tasks.kill();
        }
    }

    /// Makes calls until the run ends. Some callers give up early.
    async fn call(self: Rc<Self>, who: Who, copy: Replicated<Chain>) {
        let watch = self.cluster.watch();
        while !self.is_stopped.get() {
            let index = self.calls.borrow().len();
            let request = Request::draw(index as u64, &mut self.random.borrow_mut());
            let call = Call { request, begun: watch.event().1, ended: u64::MAX, answer: Answer::Unknown };
            self.calls.borrow_mut().push(call);
            watch.counts().calls += 1;
            let gives_up = self.random.borrow_mut().u8(..20) == 0;
            let patience = if gives_up { self.random_time(Duration::from_millis(10)) } else { Duration::MAX };
            match timeout(patience, request.send(&copy)).await {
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
            let who = Who::Client(number as u32 + 1);
            self.cluster.watch().fault(who, format!("its process meets the fault {}", kind.name()));
            self.set_fault(number, kind, true);
            let longest = Duration::from_secs([1, 4, 15][self.random.borrow_mut().usize(..3)]);
            sleep(self.random_time(longest)).await;
            self.set_fault(number, kind, false);
            self.cluster.watch().note(who, Kind::Heal, "its process is healed".to_owned());
        }
    }

    fn set_fault(self: &Rc<Self>, number: usize, kind: Fault, is_on: bool) {
        match kind {
            Fault::Crash if is_on => self.kill(number),
            Fault::Crash => self.start(number),
            Fault::Freeze => {
                self.processes[number].borrow().as_ref().expect("the process runs").tasks.freeze(is_on)
            }
            _ => {
                for node in self.cluster.nodes() {
                    self.cluster.network().partition(&[&host(number)], &[&node.to_string()], is_on);
                }
            }
        }
    }

    fn random_time(&self, longest: Duration) -> Duration {
        Duration::from_millis(self.random.borrow_mut().u64(0..=longest.as_millis() as u64))
    }
}

fn host(number: usize) -> String {
    format!("p{number}")
}

/// Repeats a call for as long as the store fails.
async fn persist<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match call().await {
            Err(Error::Store(_)) => sleep(RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}

/// Waits until all entries and chunks belong to one segment, and a log of many entries has a snapshot.
async fn wait_for_one_segment(client: &Client) {
    loop {
        if let Ok(records) = client.pages(Range::prefix(NAME)).all().await {
            let mut segments = BTreeSet::new();
            let mut entries = 0;
            let mut chunks = 0;
            for record in &records {
                if let [_, _, kind, segment, _] =
                    record.key.split(|byte| *byte == b'/').collect::<Vec<_>>()[..]
                {
                    segments.insert(segment);
                    *(if kind == b"log" { &mut entries } else { &mut chunks }) += 1;
                }
            }
            if segments.len() <= 1 && (entries < 20 || chunks > 0) {
                return;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
