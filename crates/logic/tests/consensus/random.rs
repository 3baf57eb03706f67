//! Random schedules for whole shards: messages are lost, duplicated, reordered and delayed; processes crash and lose
//! unwritten data; disks lag; members change. Every step is checked (`cluster::oracle`). At the end all faults stop,
//! and the shard must converge.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::cluster::{Cluster, command};
use fastrand::Rng;
use quorate_logic::ids::NodeId;
use quorate_logic::raft::membership::{Membership, Placement};
use quorate_logic::raft::message::{Envelope, Message};
use quorate_logic::raft::{Input, Role, Witness};

/// Seeds outside the default range that have found a bug.
const REGRESSIONS: &[u64] = &[16846];
/// The number of seeds, starting at 0, that run by default.
const SCHEDULES: u64 = 750;
const STEPS: usize = 400;

/// The state of one schedule.
struct World {
    cluster: Cluster,
    rng: Rng,
    /// Links that drop all messages: (from, to).
    cut_links: BTreeSet<(NodeId, NodeId)>,
    all: Vec<NodeId>,
    loss: f64,
    /// How often a disk completes a write.
    disk_speed: f64,
    crashes: bool,
    /// Whether nodes are told that processes have ended.
    alarms: bool,
    /// Whether followers get read indexes, and leaders announce what they have committed.
    follower_reads: bool,
    /// The reads of followers that are on their way to a leader.
    witnessed: Vec<(u64, NodeId, Witness)>,
    /// The longest time step in milliseconds. With short steps, many events fall into one election timeout or lease.
    max_step_ms: u64,
    virtual_time: Duration,
    /// The latest placement, in schedules that move replicas by placement instead of single membership changes.
    placement: Option<Placement>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let voters = [1, 2, 3, 3, 3, 5][rng.usize(0..6)];
        let spare = rng.u64(0..3);
        let all: Vec<u64> = (1..=voters + spare).collect();
        let leases = rng.bool();
        let keep = rng.usize(0..8);
        // A small cache forces entries for followers to be read from disk.
        let cache = [0, 300, 1 << 20][(seed % 3) as usize];
        let window = rng.usize(1..5);
        let append = [1, 100, 1000][rng.usize(0..3)];
        let mut cluster =
            Cluster::new(all.iter().copied(), Membership::of_voters((1..=voters).map(NodeId)), |config| {
                config.seed = seed.wrapping_mul(31).wrapping_add(config.id.0);
                config.lease_reads = leases;
                config.keep_bytes = 40 * keep;
                config.cache_bytes = cache;
                config.max_inflight_appends = window;
                config.max_append_bytes = append;
                config.max_uncommitted_bytes = 2000;
                config.timeouts.idle_heartbeat =
                    config.timeouts.heartbeat * [1, 2, 20][(seed % 7 % 3) as usize];
            });
        let follower_reads = seed % 5 >= 3;
        if follower_reads {
            cluster.announce_delay = Some(Duration::from_millis(1));
            all.iter().for_each(|node| cluster.restart(NodeId(*node)));
        }
        World {
            cluster,
            follower_reads,
            witnessed: Vec::new(),
            cut_links: BTreeSet::new(),
            all: all.into_iter().map(NodeId).collect(),
            loss: [0.0, 0.05, 0.3][rng.usize(0..3)],
            disk_speed: [0.2, 0.6, 1.0][rng.usize(0..3)],
            crashes: rng.u8(0..4) > 0,
            alarms: seed % 2 == 1,
            max_step_ms: [10, 60, 200][rng.usize(0..3)],
            virtual_time: Duration::ZERO,
            placement: rng.bool().then(Placement::default),
            rng,
        }
    }

    fn any_node(&mut self) -> NodeId {
        self.all[self.rng.usize(0..self.all.len())]
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.rng.f64() < probability
    }

    fn leader_or_any(&mut self) -> NodeId {
        let any_node = self.any_node();
        if self.chance(0.9) { self.cluster.leader().unwrap_or(any_node) } else { any_node }
    }

    /// Performs a random event.
    fn step(&mut self) {
        if self.alarms && self.chance(0.02) {
            return self.alarm();
        }
        if self.follower_reads && self.chance(0.1) {
            return self.deliver_read_index();
        }
        match self.rng.u32(0..1000) {
            0..420 => self.deliver(),
            420..590 => self.disks(),
            590..740 => self.time(),
            740..830 => {
                let node = self.leader_or_any();
                self.propose(node);
            }
            830..890 => self.read(),
            890..910 => self.snapshot(),
            910..930 => self.partition(),
            930..935 => self.isolate_leader(),
            935..945 => {
                let node = self.any_node();
                self.step_node(node, Input::Campaign);
            }
            945..960 => self.change_membership(),
            960..963 => self.isolate_leader_after_transfer(),
            963..965 => self.elect_during_lease(),
            965..975 => {
                let (node, id) = (self.leader_or_any(), self.cluster.request());
                let to = self.any_node();
                let to = self.rng.bool().then_some(to);
                self.step_node(node, Input::TransferLeader { id, to });
            }
            975..980 => {
                let node = self.any_node();
                if self.cluster.is_up(node) {
                    self.cluster.rebuild(node);
                    self.cluster.flush(node);
                }
            }
            _ if self.crashes => self.crash_or_restart(),
            _ => {}
        }
    }

    fn step_node(&mut self, node: NodeId, input: Input) {
        self.cluster.step(node, input);
        if self.chance(0.8) {
            self.cluster.flush(node);
        }
    }

    /// Lets time pass for all nodes. Each one learns of it with its next tick.
    fn advance_time(&mut self, time: Duration) {
        self.virtual_time += time;
        for node in self.cluster.nodes.values_mut() {
            node.elapsed += time;
        }
    }

    fn tick(&mut self, node: NodeId) {
        let elapsed = std::mem::take(&mut self.cluster.node_mut(node).elapsed);
        self.cluster.step(node, Input::Tick { elapsed });
    }

    fn time(&mut self) {
        let virtual_time = self.rng.u64(0..=self.max_step_ms);
        self.advance_time(Duration::from_millis(virtual_time));
        for node in self.all.clone() {
            if self.chance(0.7) {
                self.tick(node);
                self.cluster.flush(node);
            }
        }
    }

    fn deliver(&mut self) {
        for _ in 0..self.rng.usize(1..6) {
            let waiting = self.cluster.network.len();
            if waiting == 0 {
                return;
            }
            // Mostly the oldest message, sometimes any other, so that messages overtake each other.
            let at = if self.chance(0.8) { 0 } else { self.rng.usize(0..waiting) };
            let repeat = self.chance(0.05);
            let envelope = if repeat {
                self.cluster.network[at].clone()
            } else {
                self.cluster.network.remove(at).expect("the message is in flight")
            };
            if self.chance(self.loss) || self.cut_links.contains(&(envelope.from, envelope.to)) {
                continue;
            }
            let to = envelope.to;
            self.step_node(to, Input::Message(envelope));
        }
    }

    fn disks(&mut self) {
        for node in self.all.clone() {
            while self.chance(self.disk_speed * 0.8) && self.cluster.persist_one(node) {
                if self.chance(0.7) {
                    self.cluster.flush(node);
                }
            }
            self.cluster.flush(node);
        }
    }

    fn propose(&mut self, node: NodeId) {
        for _ in 0..self.rng.usize(1..4) {
            let id = self.cluster.request();
            self.cluster.step(node, Input::Propose { id, command: command(&format!("c{id}")) });
        }
        self.cluster.flush(node);
    }

    /// Sends a read to every node that believes to be the leader. A former leader must not answer with outdated data.
    fn read(&mut self) {
        let lease = self.rng.bool();
        for node in self.all.clone() {
            let raft = self.cluster.node(node).raft.as_ref();
            if raft.is_some_and(|raft| raft.role() == Role::Leader) || self.chance(0.05) {
                let id = self.cluster.request();
                self.cluster.step(node, Input::Read { id, lease });
                if self.chance(0.8) {
                    self.tick(node);
                }
                self.cluster.flush(node);
            }
        }
        if self.follower_reads {
            self.read_at_followers();
        }
    }

    /// Lets each replica ask each leader, also if it has no vote or follows another. Some requests arrive much later.
    fn read_at_followers(&mut self) {
        let rafts = || self.cluster.nodes.iter().filter_map(|(id, node)| Some((*id, node.raft.as_ref()?)));
        let leaders: Vec<NodeId> =
            rafts().filter(|(_, raft)| raft.role() == Role::Leader).map(|(id, _)| id).collect();
        let witnesses: Vec<Witness> =
            rafts().map(|(node, raft)| Witness { node, birth: raft.birth(), term: raft.term() }).collect();
        for leader in leaders {
            for witness in &witnesses {
                let id = self.cluster.request();
                self.cluster.oracle.read_begins(id);
                self.witnessed.push((id, leader, *witness));
            }
        }
        for (id, leader, witness) in self.witnessed.extract_if(.., |_| self.rng.bool()) {
            if let Some(raft) = &mut self.cluster.node_mut(leader).raft {
                raft.read_with_witness(id, witness);
                self.cluster.flush(leader);
            }
        }
    }

    /// Passes the answer to a read to any node. It takes another connection than the entries, so it may overtake them,
    /// or arrive long after its leader was replaced.
    fn deliver_read_index(&mut self) {
        let node = self.any_node();
        if let Some(position) = self.rng.choice(&self.cluster.read_indexes).copied() {
            self.cluster.learn_commit(node, position);
        }
    }

    /// Isolates the leader, which continues for a while so that its log diverges.
    fn isolate_leader(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        self.cut_links = self.all.iter().flat_map(|other| [(leader, *other), (*other, leader)]).collect();
        for _ in 0..self.rng.usize(1..4) {
            self.propose(leader);
        }
        while self.chance(0.9) && self.cluster.persist_one(leader) {}
        self.cluster.flush(leader);
        if self.crashes && self.rng.bool() {
            self.cluster.crash(leader);
        }
    }

    fn snapshot(&mut self) {
        let node = self.any_node();
        self.cluster.take_snapshot(node);
    }

    fn partition(&mut self) {
        self.cut_links.clear();
        match self.rng.u8(0..4) {
            0 => {}
            // Two nodes cannot reach each other, but can reach all others.
            1 => {
                let (one, other) = (self.leader_or_any(), self.any_node());
                self.cut_links.extend([(one, other), (other, one)]);
            }
            _ => {
                let alone = self.leader_or_any();
                let both_ways = self.rng.bool();
                for other in self.all.clone() {
                    if self.chance(0.8) {
                        self.cut_links.insert((alone, other));
                        if both_ways {
                            self.cut_links.insert((other, alone));
                        }
                    }
                }
            }
        }
    }

    /// Transfers leadership and isolates the old leader as soon as the target has received TimeoutNow.
    fn isolate_leader_after_transfer(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        let id = self.cluster.request();
        self.step_node(leader, Input::TransferLeader { id, to: None });
        self.cluster.flush(leader);
        let is_timeout_now = |envelope: &Envelope| matches!(envelope.body, Message::TimeoutNow);
        if let Some(at) = self.cluster.network.iter().position(is_timeout_now) {
            let timeout_now = self.cluster.network.remove(at).expect("the message is in flight");
            self.step_node(timeout_now.to, Input::Message(timeout_now));
            self.cut_links = self.all.iter().flat_map(|other| [(leader, *other), (*other, leader)]).collect();
            self.run_burst();
        }
    }

    /// Lets a node that has not heard from the leader for a long time start an election, while another node confirms
    /// the leader's lease and restarts. If a new leader is elected, the old lease must have expired.
    fn elect_during_lease(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        let (candidate, restarted) = (self.any_node(), self.any_node());
        self.cut_links = [(leader, candidate), (candidate, leader)].into();
        for _ in 0..40 {
            self.run_without_faults();
        }
        if restarted != leader && restarted != candidate && self.rng.bool() {
            self.cluster.restart(restarted);
        }
        self.step_node(candidate, Input::Campaign);
        self.run_burst();
    }

    /// Tells some or all nodes that the process of the leader has ended. It may have, or be cut off with a valid lease,
    /// or be well.
    fn alarm(&mut self) {
        let node = self.leader_or_any();
        if self.chance(0.3) {
            // Without reads, so that the leader may give up its lease.
            self.cut_links.clear();
            for _ in 0..if self.chance(0.1) { 320 } else { 10 } {
                self.run_without_faults();
            }
        }
        if self.rng.bool() {
            self.isolate_leader();
        }
        let share = [0.5, 1.0][self.rng.usize(0..2)];
        for other in self.all.clone() {
            if self.chance(share) {
                self.cluster.suspect(other, node);
            }
        }
        if self.rng.bool() {
            self.run_without_faults();
            self.run_burst();
        }
    }

    /// Processes many events without any time passing, then reads from the leaders.
    fn run_burst(&mut self) {
        for _ in 0..20 {
            self.deliver();
            self.disks();
        }
        self.read();
    }

    /// Lets 10 ms pass in which all messages on intact links are delivered and all disk writes complete.
    fn run_without_faults(&mut self) {
        self.advance_time(Duration::from_millis(10));
        for node in self.all.clone() {
            self.tick(node);
            self.cluster.flush(node);
        }
        for _ in 0..6 {
            for envelope in std::mem::take(&mut self.cluster.network) {
                if !self.cut_links.contains(&(envelope.from, envelope.to)) {
                    let to = envelope.to;
                    self.cluster.step(to, Input::Message(envelope));
                }
            }
            for node in self.all.clone() {
                while self.cluster.persist_one(node) {}
                self.cluster.flush(node);
            }
        }
    }

    fn change_membership(&mut self) {
        if self.placement.is_some() {
            return self.place();
        }
        let node = self.leader_or_any();
        let other = self.any_node();
        let some: BTreeSet<NodeId> = self.all.clone().into_iter().filter(|_| self.rng.bool()).collect();
        let current = self.cluster.node(node).raft.as_ref().map(|raft| raft.membership().clone());
        let Membership { mut voters, mut learners, .. } = current.unwrap_or_default();
        match self.rng.u8(0..4) {
            0 => _ = learners.insert(other),
            1 => _ = learners.remove(&other) && voters.insert(other),
            2 => _ = learners.remove(&other) || voters.remove(&other),
            _ => (voters, learners) = (some, BTreeSet::new()),
        }
        let id = self.cluster.request();
        self.step_node(node, Input::ProposeMembership { id, voters, learners });
    }

    /// Creates a new placement. Some nodes receive it, others still know an older one.
    fn place(&mut self) {
        let some: BTreeSet<NodeId> = self.all.clone().into_iter().filter(|_| self.rng.bool()).collect();
        if self.rng.bool() && !some.is_empty() {
            let number = self.placement.as_ref().map_or(0, |newest| newest.number) + 1;
            let others = self.all.clone().into_iter().filter(|node| !some.contains(node));
            let learners = others.filter(|_| self.chance(0.3)).collect();
            self.placement = Some(Placement { number, nodes: some, learners });
        }
        for node in self.all.clone() {
            if self.chance(0.5) {
                self.tell_placement(node);
            }
        }
    }

    fn tell_placement(&mut self, node: NodeId) {
        if let Some(newest) = self.placement.clone().filter(|newest| newest.number > 0) {
            self.step_node(node, Input::Place(newest));
        }
    }

    fn crash_or_restart(&mut self) {
        let node = if self.rng.bool() { self.leader_or_any() } else { self.any_node() };
        if self.cluster.is_up(node) {
            while self.chance(0.5) && self.cluster.persist_one(node) {}
            self.cluster.crash(node);
        }
        if self.chance(0.6) {
            let node = self.any_node();
            if !self.cluster.is_up(node) {
                self.cluster.restart(node);
            }
        }
    }

    /// Ends all faults. Within some seconds there must be one leader that commits entries, and all members must
    /// follow.
    fn heal(&mut self) {
        self.cut_links.clear();
        for node in self.all.clone() {
            if !self.cluster.is_up(node) {
                self.cluster.restart(node);
            }
        }
        let mut wanted = None;
        for round in 0..1000 {
            if round % 100 == 0 {
                self.all.clone().into_iter().for_each(|node| self.tell_placement(node));
            }
            self.run_without_faults();
            if round >= 100 {
                wanted = wanted.or_else(|| self.commit_something());
            }
            if wanted.is_some_and(|index| self.has_converged(index)) {
                return;
            }
        }
        panic!("the shard does not converge: {:#?}", self.states());
    }

    /// Proposes a command. Returns its index if the leader accepts it.
    fn commit_something(&mut self) -> Option<u64> {
        let leader = self.cluster.leader()?;
        let id = self.cluster.request();
        self.cluster.step(leader, Input::Propose { id, command: command("last") });
        self.cluster.flush(leader).accepted.first().map(|(_, position)| position.index)
    }

    fn has_converged(&self, index: u64) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let Some(raft) = &self.cluster.node(leader).raft else { return false };
        let membership = raft.membership();
        let members = membership.voters.iter().chain(&membership.learners);
        let applied = |node: &NodeId| self.cluster.node(*node).machine.applied;
        let is_placed = self.placement.as_ref().is_none_or(|newest| {
            let members = (&newest.nodes, &newest.learners) == (&membership.voters, &membership.learners);
            newest.number == 0 || (newest.number == membership.placement && members)
        });
        is_placed
            && !membership.is_joint()
            && raft.role() == Role::Leader
            && raft.commit() >= index
            && members.into_iter().all(|node| applied(node) == raft.commit())
    }

    fn states(&self) -> Vec<String> {
        let rafts = self.cluster.nodes.values().filter_map(|node| node.raft.as_ref());
        rafts.map(|raft| format!("{:?}", raft.status())).collect()
    }
}

/// Runs a schedule. Returns the number of committed entries, to detect a test that does nothing.
fn play(world: &mut World) -> u64 {
    for _ in 0..STEPS {
        world.step();
        if world.cluster.network.len() > 100 {
            world.cluster.network.drain(..50);
        }
    }
    world.heal();
    world.cluster.oracle.committed()
}

fn play_and_report(seed: u64) -> u64 {
    let mut world = World::new(seed);
    catch_unwind(AssertUnwindSafe(|| play(&mut world))).unwrap_or_else(|cause| {
        let time = world.virtual_time.as_secs_f64();
        println!("REPRODUCE WITH: QUORATE_SEED={seed} cargo test --test consensus random (failed after {time:.3} s)");
        std::panic::resume_unwind(cause);
    })
}

#[test]
fn random_histories_preserve_all_invariants() {
    if let Some(seed) = seeds::chosen() {
        play_and_report(seed);
        return;
    }
    let seeds = seeds::draw(SCHEDULES);
    let schedules = seeds.end - seeds.start;
    let committed: u64 = REGRESSIONS.iter().copied().chain(seeds).map(play_and_report).sum();
    assert!(committed > schedules * 10, "only {committed} entries were committed in {schedules} schedules");
}

#[test]
fn a_seed_determines_the_history() {
    assert_eq!(play(&mut World::new(7)), play(&mut World::new(7)));
}
