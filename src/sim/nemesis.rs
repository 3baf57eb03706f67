//! Injects faults at random times, also several at once, and heals them. `inject` implements each kind of fault,
//! and `operator` the commands of an operator. `sharing` lets a scenario add faults of its own.

mod inject;
mod operator;
mod sharing;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::faults::Fault;
use super::invariants::FASTEST_CLOCK;
use super::trace::{Kind, Who};
use crate::logic::cluster::ClusterMap;
use crate::logic::ids::NodeId;
use crate::node::exit::{DAMAGED, OUTDATED, REMOVED};

/// The probability that a crash or power failure hits all nodes instead of one.
const ALL_NODES_CHANCE: f64 = 0.15;

/// The longest time for which an actor stalls. Healing the other faults does not end it.
pub(super) const LONGEST_HANG: Duration = Duration::from_secs(15);

/// Injects faults into a cluster; clones refer to the same nemesis.
#[derive(Clone)]
pub struct Nemesis(Rc<Inner>);

struct Inner {
    cluster: Cluster,
    kinds: Vec<Fault>,
    random: RefCell<fastrand::Rng>,
    /// The maximum pause between two faults.
    pause: Duration,
    /// Nodes that are down due to a fault, which will restart them.
    down: RefCell<BTreeSet<NodeId>>,
    /// Nodes with a flipped bit on disk, and those that lost all data.
    damaged: RefCell<BTreeSet<NodeId>>,
    /// Nodes that stay down, because their machine has failed, their disk is damaged or they left the cluster.
    lost: RefCell<BTreeSet<NodeId>>,
    /// The cluster maps so far, by number. A leader may still follow an earlier one.
    maps: RefCell<BTreeMap<u64, Arc<ClusterMap>>>,
    /// The number of commands in progress that may move replicas.
    commands: Cell<u32>,
    stopped: Cell<bool>,
    is_retired: Cell<bool>,
    /// The tasks that restart and switch off nodes.
    keepers: RefCell<Vec<JoinHandle<()>>>,
    /// Whether volumes were rolled back, so that any node may find its data outdated.
    follows_rollback: Cell<bool>,
    injected: Cell<u64>,
}

impl Nemesis {
    /// Creates a nemesis that injects faults of these kinds.
    pub fn new(cluster: &Cluster, kinds: Vec<Fault>) -> Nemesis {
        let mut random = fastrand::Rng::with_seed(cluster.random());
        let pause = Duration::from_millis([400, 1500, 4000][random.usize(0..3)]);
        Nemesis(Rc::new(Inner {
            cluster: cluster.clone(),
            kinds,
            random: RefCell::new(random),
            pause,
            down: RefCell::default(),
            damaged: RefCell::default(),
            lost: RefCell::default(),
            maps: RefCell::default(),
            commands: Cell::new(0),
            stopped: Cell::new(false),
            is_retired: Cell::new(false),
            keepers: RefCell::default(),
            follows_rollback: Cell::new(false),
            injected: Cell::new(0),
        }))
    }

    /// Injects faults for this time, and then heals all of them.
    pub async fn run(&self, time: Duration) {
        self.0.keepers.borrow_mut().push(spawn_local(self.clone().restart_exited()));
        if self.injects(Fault::Replace) {
            self.0.keepers.borrow_mut().push(spawn_local(self.clone().watch_nodes()));
        }
        let end = self.cluster().watch().now().saturating_add(time);
        if self.injects(Fault::ClockRate) {
            self.spread_clock_rates();
            self.cluster().watch().happened(&Fault::ClockRate.name(), Duration::ZERO..Duration::MAX);
        }
        loop {
            let pause = self.random_time(self.0.pause);
            let left = end.saturating_sub(self.cluster().watch().now());
            sleep(pause.min(left)).await;
            if self.cluster().watch().now() >= end || self.cluster().watch().is_violated() {
                break;
            }
            let kinds: Vec<Fault> = self.0.kinds.iter().copied().filter(|k| *k != Fault::ClockRate).collect();
            if !kinds.is_empty() {
                let kind = kinds[self.draw(kinds.len())];
                self.0.injected.set(self.0.injected.get() + 1);
                self.cluster().watch().counts().faults += 1;
                spawn_local(self.clone().inject(kind));
            }
        }
        self.heal();
    }

    /// Keeps the timers of faults that are healed already from healing those that the caller injects now.
    pub(super) fn retire(&self) {
        self.0.is_retired.set(true);
    }

    /// Whether it injects faults of this kind.
    pub(super) fn injects(&self, kind: Fault) -> bool {
        self.0.kinds.contains(&kind)
    }

    /// The number of injected faults.
    pub fn injected(&self) -> u64 {
        self.0.injected.get()
    }

    /// The nodes that stay down.
    pub fn lost(&self) -> BTreeSet<NodeId> {
        self.0.lost.borrow().clone()
    }

    /// Stops injecting faults, heals all of them, and starts every node that can run.
    fn heal(&self) {
        let cluster = self.cluster();
        self.0.stopped.set(true);
        self.note(Kind::Heal, "all faults healed".to_owned());
        cluster.heal_network();
        for node in cluster.nodes() {
            cluster.freeze(node, false);
            self.restore_disk(node);
            self.0.down.borrow_mut().remove(&node);
            self.handle_exit(node);
            self.start(node);
        }
    }

    /// Restarts processes that exit, as `quorate up` does.
    async fn restart_exited(self) {
        loop {
            self.cluster().process_ended().await;
            for node in self.cluster().nodes() {
                if self.cluster().failure(node).is_some() && !self.0.down.borrow().contains(&node) {
                    self.handle_exit(node);
                    let nemesis = self.clone();
                    spawn_local(async move {
                        sleep(nemesis.random_time(Duration::from_millis(500))).await;
                        nemesis.start(node);
                    });
                }
            }
        }
    }

    /// Handles the exit of a process, if it has ended by itself.
    fn handle_exit(&self, node: NodeId) {
        let cluster = self.cluster();
        let Some(failure) = cluster.failure(node) else { return };
        cluster.crash(node);
        if self.0.damaged.borrow().contains(&node) {
            cluster.watch().note(Who::Node(node), Kind::End, "stays down: damaged disk".to_owned());
            self.0.lost.borrow_mut().insert(node);
        } else if failure.code == REMOVED {
            cluster.watch().note(Who::Node(node), Kind::End, "has left the cluster".to_owned());
            self.0.lost.borrow_mut().insert(node);
        } else if self.0.follows_rollback.get() && [DAMAGED, OUTDATED].contains(&failure.code) {
            self.0.lost.borrow_mut().insert(node);
        } else if failure.code == DAMAGED {
            cluster
                .watch()
                .violation("no disk damage without a fault", format!("{node} cannot start: {failure}"));
        }
    }

    fn start(&self, node: NodeId) {
        let down = self.0.down.borrow();
        let lost = self.0.lost.borrow();
        if !down.contains(&node) && !lost.contains(&node) {
            self.cluster().start_node(node);
        }
    }

    fn spread_clock_rates(&self) {
        let cluster = self.cluster();
        // If clocks jump, clients use no leases, so larger differences are allowed.
        let spread = if self.injects(Fault::ClockLeap) { 0.2 } else { FASTEST_CLOCK - 1.01 };
        for node in cluster.nodes() {
            let rate = 1.0 + spread * (2.0 * self.0.random.borrow_mut().f64() - 1.0);
            *cluster.machine(node).clock_rate.borrow_mut() = rate;
            let text = format!("clock runs at {rate:.3} times the normal rate");
            cluster.watch().note(Who::Node(node), Kind::Fault, text);
        }
    }

    pub(super) fn kinds(&self) -> &[Fault] {
        &self.0.kinds
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    fn note(&self, kind: Kind, text: String) {
        self.cluster().watch().note(Who::World, kind, text);
    }

    fn draw(&self, below: usize) -> usize {
        self.0.random.borrow_mut().usize(0..below)
    }

    fn chance(&self, probability: f64) -> bool {
        self.0.random.borrow_mut().f64() < probability
    }

    fn random_time(&self, longest: Duration) -> Duration {
        let longest = u64::try_from(longest.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(self.0.random.borrow_mut().u64(0..=longest))
    }
}
