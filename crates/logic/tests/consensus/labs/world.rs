//! The simulation of a scenario: servers with the Raft core, slow disks, the lab's network, and an event queue. The
//! seed determines everything.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::time::Duration;

use fastrand::Rng;
use quorate_logic::ids::NodeId;
use quorate_logic::raft::membership::Membership;
use quorate_logic::raft::message::Envelope;
use quorate_logic::raft::{Config, Input, Output};

use super::network::Network;
use super::server::{Server, Service};
use crate::cluster::Cluster;

/// The number of a scenario task.
pub type TaskId = usize;

/// A future event.
enum Event {
    /// A request or reply arrives, unless the recipient has restarted since.
    Arrival { envelope: Envelope, incarnation: u32 },
    /// A disk has completed its sync.
    Synced { server: usize, incarnation: u32 },
    /// A task's sleep has ended.
    Wake(TaskId),
}

struct Scheduled {
    at: Duration,
    number: u64,
    event: Event,
}

impl Ord for Scheduled {
    /// Makes the binary heap return the earliest event first and, at equal times, the one scheduled first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

/// The simulation; see the module documentation.
pub struct World {
    pub now: Duration,
    pub rng: Rng,
    pub cluster: Cluster<Service>,
    pub servers: Vec<Server>,
    pub network: Network,
    /// Whether the services take snapshots.
    snapshots: bool,
    events: BinaryHeap<Scheduled>,
    scheduled: u64,
}

/// Returns the node id of a server. The course numbers servers from 0.
pub fn node(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

pub fn server(node: NodeId) -> usize {
    node.0 as usize - 1
}

impl World {
    /// Creates `count` connected servers. `snapshots`: whether the service takes one after every tenth command.
    pub fn new(seed: u64, count: usize, snapshots: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let voters = Membership::of_voters((0..count).map(node));
        // With leases, restarted voters ignore candidates for a while. The labs must pass with and without them.
        let leases = rng.bool();
        let cluster = Cluster::new((0..count).map(|at| node(at).0), voters, |config: &mut Config| {
            config.seed = seed.wrapping_mul(31).wrapping_add(config.id.0);
            config.lease_reads = leases;
            if snapshots {
                // The product keeps entries below a snapshot for followers that are slightly behind. The lab's limit
                // on the stored log does not allow that.
                config.keep_bytes = 0;
            }
        });
        let mut world = World {
            now: Duration::ZERO,
            network: Network::new(count),
            servers: (0..count).map(|_| Server::default()).collect(),
            cluster,
            snapshots,
            events: BinaryHeap::new(),
            scheduled: 0,
            rng,
        };
        (0..count).for_each(|at| world.started(at));
        world
    }

    pub fn wake_at(&mut self, at: Duration, task: TaskId) {
        self.schedule(at, Event::Wake(task));
    }

    fn schedule(&mut self, at: Duration, event: Event) {
        self.scheduled += 1;
        self.events.push(Scheduled { at, number: self.scheduled, event });
    }

    /// Processes the next event. Returns the task to continue, if it was a wake-up.
    pub fn advance(&mut self) -> Option<TaskId> {
        let timers = self.servers.iter().enumerate().filter_map(|(at, server)| Some((server.timer?, at)));
        let timer = timers.min();
        let next = self.events.peek().map(|event| event.at);
        if let Some((at, server)) = timer.filter(|(at, _)| next.is_none_or(|next| *at < next)) {
            self.now = at;
            self.step(server, None);
            return None;
        }
        let Scheduled { at, event, .. } = self.events.pop().expect("a task is waiting");
        self.now = at;
        match event {
            Event::Wake(task) => return Some(task),
            Event::Arrival { envelope, incarnation } => self.arrive(envelope, incarnation),
            Event::Synced { server, incarnation } => self.synced(server, incarnation),
        }
        None
    }

    /// Returns the incarnation of a server if it is running.
    fn incarnation(&self, id: NodeId) -> Option<u32> {
        let node = self.cluster.node(id);
        node.raft.is_some().then_some(node.incarnation)
    }

    /// Sends a tick and optionally another input to a server, and carries out its output.
    pub fn step(&mut self, at: usize, input: Option<Input>) -> Output {
        if !self.is_up(at) {
            return Output::default();
        }
        let id = node(at);
        let elapsed = self.now - std::mem::replace(&mut self.servers[at].last_tick, self.now);
        self.cluster.step(id, Input::Tick { elapsed });
        if let Some(input) = input {
            self.cluster.step(id, input);
        }
        let output = self.cluster.flush(id);
        self.servers[at].update_log(&output, self.cluster.node_mut(id));
        self.servers[at].deliver(&output, &self.cluster.nodes[&id].machine);
        for pending_snapshots in std::mem::take(&mut self.cluster.node_mut(id).machine.pending_snapshots) {
            self.cluster.write_snapshot(id, pending_snapshots);
        }
        if !output.snapshot_wanted.is_empty() || !output.entries_wanted.is_empty() {
            self.step(at, None);
        }
        self.transmit();
        self.write(at);
        self.servers[at].timer =
            self.cluster.node(id).raft.as_ref().map(|raft| self.now + raft.until_timer());
        output
    }

    /// Starts a sync of all pending writes, unless one is running.
    fn write(&mut self, at: usize) {
        let node = self.cluster.node(node(at));
        let (waiting, incarnation) = (node.pending_writes.len(), node.incarnation);
        let server = &mut self.servers[at];
        if server.syncing > 0 || waiting == 0 {
            return;
        }
        server.syncing = waiting;
        // The disk is usually fast and sometimes busy.
        let slow = self.rng.u8(0..50) == 0;
        let micros = if slow { self.rng.u64(2_000..30_000) } else { self.rng.u64(100..2_000) };
        self.schedule(self.now + Duration::from_micros(micros), Event::Synced { server: at, incarnation });
    }

    fn synced(&mut self, at: usize, incarnation: u32) {
        if self.incarnation(node(at)) == Some(incarnation) {
            for _ in 0..std::mem::take(&mut self.servers[at].syncing) {
                self.cluster.persist_one(node(at));
            }
            self.step(at, None);
        }
    }

    /// Passes the messages that servers have sent to the network.
    fn transmit(&mut self) {
        while let Some(envelope) = self.cluster.network.pop_front() {
            let incarnation = self.cluster.node(envelope.to).incarnation;
            let is_up = self.cluster.is_up(envelope.to);
            if let Some(after) = self.network.delay(&mut self.rng, &envelope, is_up) {
                self.schedule(self.now + after, Event::Arrival { envelope, incarnation });
            }
        }
    }

    fn arrive(&mut self, envelope: Envelope, incarnation: u32) {
        if self.incarnation(envelope.to) == Some(incarnation) {
            self.network.arrived(&envelope);
            self.step(server(envelope.to), Some(Input::Message(envelope)));
        }
    }

    pub fn is_up(&self, at: usize) -> bool {
        self.cluster.is_up(node(at))
    }

    /// Crashes a server. The writes of a running sync may have reached the disk completely, partly, or not at all.
    pub fn crash(&mut self, at: usize) {
        let syncing = std::mem::take(&mut self.servers[at].syncing);
        if self.is_up(at) && self.rng.bool() {
            for _ in 0..self.rng.usize(0..=syncing) {
                self.cluster.persist_one(node(at));
            }
        }
        self.cluster.crash(node(at));
        self.servers[at].timer = None;
    }

    /// Restarts a server from its disk.
    pub fn restart(&mut self, at: usize) {
        self.crash(at);
        self.cluster.restart(node(at));
        self.started(at);
    }

    fn started(&mut self, at: usize) {
        self.cluster.node_mut(node(at)).machine.snapshots = self.snapshots;
        self.servers[at].started(&self.cluster.nodes[&node(at)], self.now);
        self.step(at, None);
    }

    /// Describes the state of each server for the report of a failure.
    pub fn describe(&self) -> String {
        let line = |(at, server): (usize, &Server)| {
            let state = self.cluster.node(node(at)).raft.as_ref().map_or("down".to_string(), |raft| {
                let status = raft.status();
                let (role, term) = (status.role, status.hard_state.term);
                format!(
                    "{role:?} in term {term}, log {} to {}, commit index {}",
                    status.base, status.last, status.commit
                )
            });
            let link = if self.network.connected[at] { "connected" } else { "disconnected" };
            format!("  server {at} ({link}): {state}; applied {} commands\n", server.applied)
        };
        self.servers.iter().enumerate().map(line).collect()
    }
}
