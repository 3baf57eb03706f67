//! Draws the faults of [`TestCluster::with_faults`].
//!
//! The distance between two faults is measured in writes to the store, so that faults hit a service while it works,
//! however fast it is. Faults may overlap: otherwise a short workload would finish during the first fault that it
//! survives. The distance grows from fault to fault, so that every workload ends.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::World;
use crate::logic::ids::NodeId;
use crate::net::memory::Outage;
use crate::sim::clocks;
use crate::sim::program::Process;
use crate::sim::test_cluster::{self, TestCluster};
use crate::sim::trace::{Kind, Who};

/// How much the maximum distance grows with each fault, in writes and in time. The time applies if the workload writes
/// nothing.
const DISTANCE_WRITES: u64 = 3;
const DISTANCE_MS: u64 = 5000;

/// The maximum interval between two polls of the write count. The random delay spreads faults over the steps that
/// follow a write.
const MAX_LOOK_MS: u64 = 40;

/// How long a fault lasts: less than a fail-over, a few fail-overs, or beyond the default lease and deadline of 10 s.
const SHORT_MS: RangeInclusive<u64> = 0..=300;
const MEDIUM_MS: RangeInclusive<u64> = 300..=3000;
const LONG_MS: RangeInclusive<u64> = 11_000..=20_000;

/// The wait after the last fault. It outlasts the default lease of a process that was killed at the very end.
const SETTLING: Duration = Duration::from_secs(15);

enum Fault {
    KillNode(NodeId),
    PauseNode(NodeId),
    CutOffNode(NodeId),
    /// Drops the replies of the client on this host.
    LoseRepliesOfClient(String),
    Kill(Process),
    /// Like `Kill`, but also loses the data in flight.
    LosePower(Process),
    /// A request to stop. This fault lasts at least until the program has exited.
    Stop(Process),
    Pause(Process),
    SkewClock(Process),
    CutOff(Process),
    CutFromNodes(Process),
    LoseReplies(Process),
    Reset(Process),
    CrashActor(Process, String),
}

/// The target of a fault. A target has at most one fault at a time.
#[derive(PartialEq)]
enum Victim {
    Node(NodeId),
    Host(String),
}

struct Injector {
    world: Rc<World>,
    handle: TestCluster,
    random: RefCell<fastrand::Rng>,
    /// The faults that have begun, each with the time to heal it.
    active: RefCell<Vec<(Instant, Fault)>>,
}

/// Injects faults until the sender of `stopped` is dropped, and then heals them.
pub(super) async fn inject(world: Rc<World>, handle: TestCluster, stopped: oneshot::Receiver<()>) {
    let random = RefCell::new(fastrand::Rng::with_seed(world.cluster.random()));
    let injector = Injector { world, handle, random, active: RefCell::default() };
    tokio::select! {
        biased;
        _ = stopped => {}
        () = injector.run() => {}
    }
    let mut active = injector.active.take();
    // Heal pending stops last, because a program may need the rest of the cluster in order to stop.
    active.sort_by_key(|(_, fault)| fault.is_under_way());
    for (_, fault) in active {
        injector.heal(fault).await;
    }
    sleep(SETTLING).await;
}

impl Injector {
    /// Injects and heals faults forever. This future is cancel-safe: it suspends only in its sleep, so no fault is left
    /// half injected or half healed.
    async fn run(&self) {
        let watch = self.world.cluster.watch();
        for number in 1..u64::MAX {
            let writes = watch.committed() + self.draw(0..=DISTANCE_WRITES * number);
            let latest = Instant::now() + Duration::from_millis(self.draw(0..=DISTANCE_MS * number));
            loop {
                sleep(Duration::from_millis(self.draw(1..=MAX_LOOK_MS))).await;
                for (_, fault) in self.take_ended() {
                    self.heal(fault).await;
                }
                if watch.committed() >= writes || Instant::now() >= latest {
                    break;
                }
            }
            if let Some(fault) = self.choose_fault() {
                self.begin(fault).await;
            }
        }
    }

    fn take_ended(&self) -> Vec<(Instant, Fault)> {
        let has_ended = |(end, fault): &mut (Instant, Fault)| *end <= Instant::now() && !fault.is_under_way();
        self.active.borrow_mut().extract_if(.., has_ended).collect()
    }

    async fn begin(&self, fault: Fault) {
        let cluster = &self.world.cluster;
        match &fault {
            Fault::KillNode(node) => test_cluster::kill(cluster, *node),
            Fault::PauseNode(node) => {
                cluster.watch().fault(Who::Node(*node), format!("node {node} is paused"));
                cluster.freeze(*node, true);
            }
            Fault::CutOffNode(node) => test_cluster::cut_off(cluster, *node, true),
            Fault::LoseRepliesOfClient(host) => {
                cluster.watch().fault(Who::World, format!("client {host} loses replies"));
                cluster.network().set_outage(host, Some(Outage::LosesReplies));
            }
            Fault::Kill(process) => process.kill().await,
            Fault::LosePower(process) => {
                process.kill().await;
                process.reset_connections();
            }
            Fault::Stop(process) => process.request_stop().await,
            Fault::Pause(process) => process.pause().await,
            Fault::SkewClock(process) => {
                let error_ms = clocks::draw_error(&mut self.random.borrow_mut());
                process.skew_clock(error_ms).await;
            }
            Fault::CutOff(process) => process.cut_off().await,
            Fault::CutFromNodes(process) => process.cut_from_nodes(true),
            Fault::LoseReplies(process) => process.lose_replies().await,
            Fault::Reset(process) => return process.reset_connections(),
            Fault::CrashActor(process, path) => return process.crash_actor(path).await,
        }
        // Pauses are mostly long, because a short pause is only a delay.
        let durations = match fault {
            Fault::Pause(_) => vec![MEDIUM_MS, LONG_MS, LONG_MS, LONG_MS],
            _ => vec![SHORT_MS, MEDIUM_MS, MEDIUM_MS, LONG_MS],
        };
        let range = self.choose(durations).expect("there are durations");
        let duration = Duration::from_millis(self.draw(range));
        self.active.borrow_mut().push((Instant::now() + duration, fault));
    }

    async fn heal(&self, fault: Fault) {
        let cluster = &self.world.cluster;
        match fault {
            Fault::KillNode(node) => test_cluster::start(cluster, node),
            Fault::PauseNode(node) => {
                cluster.watch().note(Who::Node(node), Kind::Heal, format!("node {node} resumes"));
                cluster.freeze(node, false);
            }
            Fault::CutOffNode(node) => test_cluster::cut_off(cluster, node, false),
            Fault::LoseRepliesOfClient(host) => {
                cluster.watch().note(Who::World, Kind::Heal, format!("client {host} is reconnected"));
                cluster.network().set_outage(&host, None);
            }
            // The test may have restarted the process in the meantime.
            Fault::Kill(process) | Fault::LosePower(process) if !process.is_running() => {
                process.restart().await
            }
            Fault::Stop(process) => {
                process.stopped().await;
                if !process.is_running() {
                    process.restart().await;
                }
            }
            Fault::Pause(process) => process.resume().await,
            Fault::SkewClock(process) => process.skew_clock(0).await,
            Fault::CutOff(process) | Fault::LoseReplies(process) => process.reconnect().await,
            Fault::CutFromNodes(process) => process.cut_from_nodes(false),
            Fault::Kill(_) | Fault::LosePower(_) | Fault::Reset(_) | Fault::CrashActor(..) => {}
        }
    }

    /// Draws a fault. Listing a fault several times makes it more likely. Pauses get extra weight, because only a long
    /// pause at the right moment exposes a missing fence.
    fn choose_fault(&self) -> Option<Fault> {
        let mut faults = Vec::new();
        if let Some(node) = self.choose_node() {
            faults.extend([Fault::KillNode, Fault::PauseNode, Fault::CutOffNode].map(|fault| fault(node)));
        }
        let clients =
            self.handle.client_hosts().into_iter().filter(|host| self.is_free(Victim::Host(host.clone())));
        faults.extend(self.choose(clients.collect()).map(Fault::LoseRepliesOfClient));
        if let Some(process) = self.choose_process() {
            let ends = [Fault::Kill, Fault::LosePower, Fault::Stop];
            let pauses = [Fault::Pause; 3];
            let links = [Fault::CutOff, Fault::CutFromNodes, Fault::LoseReplies, Fault::Reset];
            faults.extend(ends.map(|fault| fault(process.clone())));
            faults.extend(pauses.map(|fault| fault(process.clone())));
            faults.extend(links.map(|fault| fault(process.clone())));
            faults.push(Fault::SkewClock(process.clone()));
            for _ in 0..2 {
                faults.extend(
                    self.choose(process.actors()).map(|path| Fault::CrashActor(process.clone(), path)),
                );
            }
        }
        self.choose(faults)
    }

    /// Draws a process, preferring processes that are in the middle of a call to those that are only waiting.
    fn choose_process(&self) -> Option<Process> {
        let mut processes = self.world.processes.borrow().clone();
        processes.retain(|process| process.is_healthy() && self.is_free(Victim::Host(process.host())));
        let mut busy = processes.clone();
        busy.retain(|process| self.world.cluster.network().is_busy(&process.host()));
        self.choose(if busy.is_empty() || self.draw(0..=3) == 0 { processes } else { busy })
    }

    /// Draws a node, preferring leaders, because clients hardly notice the loss of a follower.
    fn choose_node(&self) -> Option<NodeId> {
        let cluster = &self.world.cluster;
        let mut nodes = cluster.nodes();
        // A second faulty node may cost the majority. That case must be covered, but it mostly just stalls the
        // workload.
        if !nodes.iter().all(|node| self.is_free(Victim::Node(*node))) && self.draw(0..=3) > 0 {
            return None;
        }
        let leader = self.choose(cluster.shards().collect()).and_then(|shard| cluster.leader_of(shard));
        nodes.extend(leader.into_iter().cycle().take(nodes.len()));
        nodes.retain(|node| cluster.is_up(*node) && self.is_free(Victim::Node(*node)));
        self.choose(nodes)
    }

    fn is_free(&self, victim: Victim) -> bool {
        self.active.borrow().iter().all(|(_, fault)| fault.victim() != victim)
    }

    fn choose<T>(&self, items: Vec<T>) -> Option<T> {
        self.random.borrow_mut().choice(items)
    }

    fn draw(&self, range: RangeInclusive<u64>) -> u64 {
        self.random.borrow_mut().u64(range)
    }
}

impl Fault {
    /// Whether healing this fault would have to wait for a process to stop.
    fn is_under_way(&self) -> bool {
        matches!(self, Fault::Stop(process) if process.is_stopping())
    }

    fn victim(&self) -> Victim {
        match self {
            Fault::KillNode(node) | Fault::PauseNode(node) | Fault::CutOffNode(node) => Victim::Node(*node),
            Fault::LoseRepliesOfClient(host) => Victim::Host(host.clone()),
            Fault::Kill(process)
            | Fault::LosePower(process)
            | Fault::Stop(process)
            | Fault::Pause(process)
            | Fault::SkewClock(process)
            | Fault::CutOff(process)
            | Fault::CutFromNodes(process)
            | Fault::LoseReplies(process)
            | Fault::Reset(process)
            | Fault::CrashActor(process, _) => Victim::Host(process.host()),
        }
    }
}
