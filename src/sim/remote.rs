//! A run in which processes with remote actors send each other messages, while they and the nodes fail. The rules of
//! [`messaging::check`] hold, and these:
//!
//! * After the faults, each name answers each process, although one process may stay dead.
//! * Then exactly one process runs the singleton.
//! * After all processes have stopped, the names have no keys.
//! * No actor has more unfinished handlers than its `max_unfinished`.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::Tree;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, address};
use super::deploy;
use super::faults::Fault;
use super::handlers::{Database, OUTDATED, Query, slow_sibling};
use super::messaging::{self, Event, NAMES, PLANS, Program};
use super::nemesis::Nemesis;
use super::process::ProcessTasks;
use super::program::{Process, host};
use super::run::{Broken, LIVENESS, Outcome, RECOVERY, RunPlan};
use super::trace::Kind;
use crate::client::{Client, ClientOptions, NodeId, Range};
use crate::remote::BridgeOptions;

const PROCESSES: usize = 3;
const DATABASE: &str = "database";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The faults that also hit the processes. A transfer is a clean stop and a new start.
const FAULTS: [Fault; 7] = [
    Fault::Crash,
    Fault::Freeze,
    Fault::Partition,
    Fault::OneWay,
    Fault::Reset,
    Fault::Panic,
    Fault::Transfer,
];

struct World {
    cluster: Cluster,
    random: RefCell<fastrand::Rng>,
    ttl: Duration,
    events: Arc<Mutex<Vec<Event>>>,
    processes: [Process; PROCESSES],
    /// The program of each process that is running.
    programs: [RefCell<Option<Running>>; PROCESSES],
    /// The actors that have a `max_unfinished`, with that limit.
    limited: RefCell<Vec<(Database, usize)>>,
    is_stopped: Cell<bool>,
}

#[derive(Clone)]
struct Running {
    number: u64,
    program: Program,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw(&mut random);
    let mut options = plan.cluster_options(random.u64(..), plan.nodes);
    options.spares = 6;
    options.config.cluster.shards = plan.shards.unwrap_or_else(|| [1, 1, 2][random.usize(..3)]);
    options.config.history.max_bytes = [2 << 10, 64 << 20][random.usize(..2)];
    let cluster = Cluster::start(options);
    let process = |world: Weak<World>, slot: usize| {
        Process::new(&cluster, slot, "the process", async move |client| {
            world.upgrade().expect("the processes end before the run").main(slot, client).await;
        })
    };
    let world = Rc::new_cyclic(|world| World {
        cluster: cluster.clone(),
        ttl: Duration::from_secs([1, 3, 10][random.usize(..3)]),
        random: RefCell::new(random),
        events: Arc::default(),
        processes: std::array::from_fn(|slot| process(world.clone(), slot)),
        programs: Default::default(),
        limited: RefCell::default(),
        is_stopped: Cell::new(false),
    });
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    cluster.watch().check(world.run(&nemesis, plan.duration).await);
    let outcome = Outcome::finish(&cluster, kinds);
    world.processes.iter().for_each(Process::remove);
    outcome
}

impl World {
    async fn run(self: &Rc<Self>, nemesis: &Nemesis, duration: Duration) -> Result<(), Broken> {
        let kinds: Vec<Fault> = FAULTS.into_iter().filter(|kind| nemesis.injects(*kind)).collect();
        let mut troubles = Vec::new();
        for slot in 0..PROCESSES {
            for other in 0..PROCESSES {
                let longest = self.random_time(Duration::from_millis(20));
                self.cluster.network().set_delay(&host(slot), &host(other), Duration::ZERO..=longest);
            }
            self.processes[slot].start();
            self.wait_for_start(slot).await;
            troubles.push(spawn_local(self.clone().trouble(slot, kinds.clone())));
        }
        nemesis.run(duration).await;
        self.is_stopped.set(true);
        for trouble in troubles {
            trouble.await.expect("faults are injected without a panic");
        }
        if self.cluster.watch().is_violated() {
            return Ok(());
        }
        let victim = self.random.borrow_mut().usize(..2 * PROCESSES);
        if victim < PROCESSES && nemesis.injects(Fault::Crash) {
            self.kill(victim).await;
        }
        let late = |what: &str| (LIVENESS, format!("{what} {RECOVERY:?} after the faults"));
        timeout(RECOVERY, self.wait_for_answers()).await.map_err(|_| late("a name does not answer"))?;
        timeout(RECOVERY, self.wait_for_one_holder())
            .await
            .map_err(|_| late("there is not one singleton"))?;
        for slot in 0..PROCESSES {
            self.stop(slot).await;
        }
        let client = self.client("c0").await;
        let plans = timeout(RECOVERY, plans_after_cleanup(&client)).await;
        let plans = plans.map_err(|_| late("the keys of a name are left"))?;
        messaging::check(&self.events.lock(), &plans)?;
        self.check_limits()?;
        let tasks = ProcessTasks::start();
        let deploy = tasks.spawn(deploy::run(client, self.random.borrow_mut().fork()));
        let outcome = timeout(2 * RECOVERY, deploy).await;
        tasks.kill();
        outcome.map_err(|_| late("a deploy has not ended"))?.expect("the deploy does not panic")
    }

    fn check_limits(&self) -> Result<(), Broken> {
        for (database, limit) in self.limited.borrow().iter() {
            if database.peak() > *limit {
                let text = format!("{} handlers were unfinished, with a limit of {limit}", database.peak());
                return Err(("a backlog is bounded", text));
            }
        }
        Ok(())
    }

    /// Adds a random kind of handler to a program, and a child that is slow to stop. Then calls all such handlers.
    async fn run_database(self: Rc<Self>, program: Program) {
        let mut random = self.random.borrow_mut().fork();
        let database = Database::default();
        let limit = random.bool().then(|| random.usize(1..4));
        self.limited.borrow_mut().extend(limit.map(|limit| (database.clone(), limit)));
        let [actor, exposed] = database.children(&program.bridge, DATABASE, random.u8(..=OUTDATED), limit);
        let sibling = slow_sibling(Duration::from_secs([0, 1, 6][random.usize(..3)]));
        let _ = program.tree.ready().await;
        drop(program.tree.start_child(Tree::new(DATABASE).child(actor).child(exposed).child(sibling)));
        let remote = program.bridge.remote::<Query>(DATABASE).balanced().with_deadline(POLL_INTERVAL);
        loop {
            let asks = join_all((0..random.u8(..12)).map(|_| remote.ask(Query(random.u64(..2000)))));
            // Some callers give up before their deadline.
            let _ = timeout(POLL_INTERVAL * random.u32(1..8) / 4, asks).await;
            let _ = remote.tell(Query(random.u64(..500)));
            sleep(Duration::from_millis(random.u64(..2000))).await;
        }
    }

    fn running(&self) -> impl Iterator<Item = Running> {
        self.programs.iter().filter_map(|running| running.borrow().clone())
    }

    async fn wait_for_answers(&self) {
        let healed = self.events.lock().len();
        while !self
            .running()
            .all(|process| messaging::has_answers(&self.events.lock()[healed..], process.number))
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_one_holder(&self) {
        let holds = |process: &&Process| process.actors().iter().any(|it| it.ends_with("/actor"));
        while self.processes.iter().filter(holds).count() != 1 {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn client(&self, host: &str) -> Client {
        // The operator may replace all nodes that a paused process knows, so it also gets those that join later.
        let machines = (self.cluster.nodes().len() + self.cluster.spares()) as u64;
        let adjust = |options: &mut ClientOptions| {
            options.endpoints = (1..=machines).map(NodeId).map(address).collect()
        };
        self.cluster.start_client(host, adjust).await
    }

    /// The program of a process.
    async fn main(self: Rc<Self>, slot: usize, client: Client) {
        let who = self.processes[slot].who();
        let number = self.random.borrow_mut().u64(..);
        let events = self.events.clone();
        let watch = self.cluster.watch().clone();
        let record = move |event| {
            events.lock().push(event);
            let is_answer = matches!(event, Event::Answered(..));
            if !matches!(event, Event::Handled(..)) {
                watch.counts().calls += 1;
                watch.counts().acknowledged += u64::from(is_answer);
            }
            watch.note(who, Kind::Call, format!("{event:?}"));
        };
        // The next process takes the same address, so callers may dial it in place of its predecessor.
        let options =
            BridgeOptions { listen: format!("{}:1", host(slot)), ttl: self.ttl, ..BridgeOptions::default() };
        let program = Program::start(client, number, options, Arc::new(record)).await;
        self.programs[slot].replace(Some(Running { number, program: program.clone() }));
        self.run_database(program).await;
    }

    async fn wait_for_start(&self, slot: usize) {
        while self.programs[slot].borrow().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn kill(&self, slot: usize) {
        self.processes[slot].kill().await;
        self.programs[slot].take();
    }

    async fn stop(&self, slot: usize) {
        let running = self.programs[slot].take();
        if let Some(running) = running {
            running.program.tree.shutdown().await;
        }
        self.processes[slot].remove();
    }

    /// Injects faults into one process until the run ends.
    async fn trouble(self: Rc<Self>, slot: usize, kinds: Vec<Fault>) {
        loop {
            sleep(self.random_time(Duration::from_secs(5))).await;
            let kind = self.random.borrow_mut().choice(&kinds).copied();
            let Some(kind) = kind else { return };
            if self.is_stopped.get() {
                return;
            }
            self.inject(slot, kind).await;
        }
    }

    async fn inject(self: &Rc<Self>, slot: usize, kind: Fault) {
        let process = &self.processes[slot];
        let watch = self.cluster.watch();
        let network = self.cluster.network();
        let longest = Duration::from_secs([1, 4, 15][self.random.borrow_mut().usize(..3)]);
        let duration = self.random_time(longest);
        let own = host(slot);
        let mut others: Vec<String> = (0..PROCESSES).filter(|other| *other != slot).map(host).collect();
        match kind {
            Fault::Crash | Fault::Transfer => {
                if kind == Fault::Transfer {
                    watch.fault(process.who(), "the process is stopped".to_owned());
                    self.stop(slot).await;
                }
                self.kill(slot).await;
                sleep(duration).await;
                process.restart().await;
                self.wait_for_start(slot).await;
            }
            Fault::Freeze => {
                process.pause().await;
                sleep(duration).await;
                process.resume().await;
            }
            Fault::Panic => {
                let path = self.random.borrow_mut().choice(process.actors());
                if let Some(path) = path {
                    process.crash_actor(&path).await;
                }
            }
            Fault::Reset => process.reset_connections(),
            _ => {
                // The process loses the other processes, the nodes, or both.
                let scope = self.random.borrow_mut().u8(..3);
                if scope == 0 {
                    others.clear();
                }
                if scope <= 1 {
                    others.extend(self.cluster.nodes().iter().map(NodeId::to_string));
                }
                watch.fault(
                    process.who(),
                    format!("the process meets the fault {} with {others:?}", kind.name()),
                );
                for other in &others {
                    network.cut(&own, other);
                    if kind == Fault::Partition {
                        network.cut(other, &own);
                    }
                }
                sleep(duration).await;
                let others: Vec<&str> = others.iter().map(String::as_str).collect();
                network.partition(&[&own], &others, false);
                watch.note(process.who(), Kind::Heal, "the process is reconnected".to_owned());
            }
        }
    }

    fn random_time(&self, longest: Duration) -> Duration {
        Duration::from_millis(self.random.borrow_mut().u64(0..=longest.as_millis() as u64))
    }
}

/// Waits until the names have no keys, and returns what the singletons have written.
async fn plans_after_cleanup(client: &Client) -> Vec<u8> {
    for name in NAMES.into_iter().chain([DATABASE]) {
        while !client
            .including_locks()
            .pages(Range::prefix(name))
            .all()
            .await
            .is_ok_and(|keys| keys.is_empty())
        {
            sleep(POLL_INTERVAL).await;
        }
    }
    loop {
        match client.get(PLANS).await {
            Ok(plans) => return plans.map(|record| record.value.to_vec()).unwrap_or_default(),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
