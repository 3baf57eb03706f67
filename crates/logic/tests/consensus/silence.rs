//! A leader whose messages pause, in virtual time. It stays while a majority hears it within each election timeout, and
//! is replaced after one timeout of silence. The oracle checks the lease reads of all leaders meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use quorate_logic::ids::NodeId;
use quorate_logic::raft::membership::Membership;
use quorate_logic::raft::message::Envelope;
use quorate_logic::raft::{Input, Role};

use crate::cluster::{Cluster, command};

// All times are in milliseconds.
const TIMEOUT: u64 = 300;
const HEARTBEAT: u64 = 50;
const MAX_LATENCY: u64 = 3;
const SEEDS: u64 = 125;

struct World {
    cluster: Cluster,
    rng: Rng,
    nodes: Vec<NodeId>,
    now: u64,
    /// The messages in flight, each with the time of its arrival.
    in_flight: Vec<(u64, Envelope)>,
    /// The first leader, and when each follower has last heard from it.
    leader: NodeId,
    heard_at: BTreeMap<NodeId, u64>,
    /// How long after that time the messages of this leader wait for each follower.
    pauses: BTreeMap<NodeId, u64>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng::with_seed(seed);
        let count = [3, 5][rng.usize(..2)];
        let nodes: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let mut cluster = Cluster::new(1..=count, Membership::of_voters(nodes.clone()), |config| {
            config.seed = 31 * seed + config.id.0;
            config.lease_reads = true;
        });
        let leader = NodeId(rng.u64(1..=count));
        cluster.step(leader, Input::Campaign);
        let heard_at = nodes.iter().map(|node| (*node, 0)).collect();
        World {
            cluster,
            rng,
            nodes,
            now: 0,
            in_flight: Vec::new(),
            leader,
            heard_at,
            pauses: BTreeMap::new(),
        }
    }

    /// Lets a millisecond pass.
    fn step(&mut self) {
        self.now += 1;
        let is_paused = |to| self.pauses.get(to).is_some_and(|pause| self.now - self.heard_at[to] < *pause);
        let paused: Vec<NodeId> = self.nodes.iter().filter(|node| is_paused(*node)).copied().collect();
        let arrives = |(at, envelope): &mut (u64, Envelope)| {
            *at <= self.now && !(envelope.from == self.leader && paused.contains(&envelope.to))
        };
        for (_, envelope) in self.in_flight.extract_if(.., arrives) {
            if envelope.from == self.leader {
                self.heard_at.insert(envelope.to, self.now);
            }
            self.cluster.step(envelope.to, Input::Message(envelope));
        }
        for &node in &self.nodes {
            if self.cluster.node(node).raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader) {
                let id = self.cluster.request();
                match self.rng.u8(..40) {
                    0 => self.cluster.step(node, Input::Propose { id, command: command("write") }),
                    1..4 => self.cluster.step(node, Input::Read { id, lease: true }),
                    _ => {}
                }
            }
            self.cluster.step(node, Input::Tick { elapsed: Duration::from_millis(1) });
            while self.cluster.persist_one(node) {}
            self.cluster.flush(node);
        }
        for envelope in self.cluster.network.drain(..) {
            // Each connection keeps the order of its messages.
            let latency = 1 + (envelope.from.0 + 2 * envelope.to.0 + self.leader.0) % MAX_LATENCY;
            self.in_flight.push((self.now + latency, envelope));
        }
    }

    fn run(&mut self, time: u64) {
        (0..time).for_each(|_| self.step());
    }

    fn shuffled_followers(&mut self) -> Vec<NodeId> {
        let mut followers: Vec<NodeId> =
            self.nodes.iter().copied().filter(|node| *node != self.leader).collect();
        self.rng.shuffle(&mut followers);
        followers
    }
}

#[test]
fn no_timeout_deposes_a_leader_that_a_majority_has_heard_within_it() {
    for seed in seeds::draw(SEEDS) {
        let mut world = World::new(seed);
        world.run(HEARTBEAT);
        for (position, node) in world.shuffled_followers().into_iter().enumerate() {
            let is_of_majority = position < world.nodes.len() / 2;
            let pauses = if is_of_majority { TIMEOUT - 20..TIMEOUT } else { TIMEOUT - 20..4 * TIMEOUT };
            world.pauses.insert(node, world.rng.u64(pauses));
        }
        world.run(6 * TIMEOUT);
        let terms = world.cluster.nodes.values().filter_map(|node| Some(node.raft.as_ref()?.term()));
        assert_eq!((world.cluster.leader(), terms.max()), (Some(world.leader), Some(1)), "seed {seed}");
    }
}

#[test]
fn a_silent_leader_is_replaced_after_one_timeout() {
    for seed in seeds::draw(SEEDS) {
        let mut world = World::new(seed);
        world.run(HEARTBEAT);
        // The followers lose it together, or one by one, and then have different logs.
        let longest_gap = [0, HEARTBEAT][world.rng.usize(..2)];
        for node in world.shuffled_followers() {
            let gap = world.rng.u64(..=longest_gap);
            world.run(gap);
            world.pauses.insert(node, u64::MAX);
        }
        world.run(TIMEOUT + 15 * MAX_LATENCY);
        assert!(world.cluster.leader().is_some_and(|leader| leader != world.leader), "seed {seed}");
        world.run(TIMEOUT);
    }
}
