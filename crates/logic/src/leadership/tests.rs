use super::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const NODES: [NodeId; 3] = [N1, N2, N3];
const SHARD: ShardId = ShardId(1);

/// How a node is doing.
#[derive(Clone, Copy)]
struct Condition {
    /// The delay that the node adds to its round trips: always, and only while it leads.
    delay_ms: u64,
    leading_delay_ms: u64,
    uplink: u64,
    is_up: bool,
    started_s: u64,
}

/// Three nodes with one shard, which n1 leads first.
struct Rig {
    second: u64,
    term: Term,
    leader: NodeId,
    conditions: BTreeMap<NodeId, Condition>,
    /// The bytes that a leader wants to send in a second.
    load: u64,
    cut: Option<[NodeId; 2]>,
    /// The facts that do not follow from the conditions. The facts about the disk apply to n1.
    facts: Facts,
    /// The nodes to which transfers fail.
    deaf: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, (Measurements, Policy, u64)>,
}

impl Rig {
    fn new() -> Rig {
        let healthy =
            Condition { delay_ms: 0, leading_delay_ms: 0, uplink: 100 << 20, is_up: true, started_s: 0 };
        let mut rig = Rig {
            second: 0,
            term: 0,
            leader: N1,
            conditions: NODES.map(|node| (node, healthy)).into(),
            load: 0,
            cut: None,
            facts: Facts { voters: NODES.into(), ..Facts::default() },
            deaf: BTreeSet::new(),
            nodes: NODES.map(|node| (node, (Measurements::new(node), Policy::new(SHARD, true), 0))).into(),
        };
        rig.elect(N1);
        assert_eq!(rig.run(20), []);
        rig
    }

    fn now(&self) -> Duration {
        Duration::from_secs(self.second)
    }

    fn at(&mut self, node: NodeId) -> &mut Condition {
        self.conditions.get_mut(&node).expect("it is one of the three")
    }

    fn elect(&mut self, leader: NodeId) {
        let now = self.now();
        self.term += 1;
        self.leader = leader;
        for (nodes, policy, _) in self.nodes.values_mut() {
            policy.note_leader(nodes, self.term, Some(leader), now);
        }
    }

    fn connected(&self, me: NodeId) -> Vec<NodeId> {
        let is_cut = |node| self.cut.is_some_and(|cut| cut.contains(&me) && cut.contains(&node));
        let are_up = |node| self.conditions[&me].is_up && self.conditions[&node].is_up;
        NODES.into_iter().filter(|node| *node != me && are_up(*node) && !is_cut(*node)).collect()
    }

    fn delay(&self, node: NodeId) -> Duration {
        let Condition { delay_ms, leading_delay_ms, uplink, .. } = self.conditions[&node];
        if node != self.leader {
            return Duration::from_millis(delay_ms);
        }
        Duration::from_millis(delay_ms + leading_delay_ms + self.load * 1000 / uplink)
    }

    fn facts_at(&self, me: NodeId) -> Facts {
        let follower = |node| {
            let is_reachable = self.connected(me).contains(&node);
            let has_space = node != N1 || self.facts.full_for.is_none();
            let stored = self.facts.followers.get(&node).copied();
            stored.unwrap_or(Follower {
                matched: self.facts.commit,
                is_reachable,
                is_ready: is_reachable,
                has_space,
            })
        };
        let others = NODES.into_iter().filter(|node| me == self.leader && *node != me);
        Facts {
            followers: others.map(|node| (node, follower(node))).collect(),
            full_for: self.facts.full_for.filter(|_| me == N1),
            is_disk_stalled: self.facts.is_disk_stalled && me == N1,
            ..self.facts.clone()
        }
    }

    fn probe(&mut self, me: NodeId) {
        let now = self.now();
        let Condition { uplink, started_s, .. } = self.conditions[&me];
        let connected = self.connected(me);
        let (nodes, _, sent) = self.nodes.get_mut(&me).expect("it is one of the three");
        *sent += if me == self.leader { self.load.min(uplink) } else { 0 };
        for (to, mut report) in nodes.probes(&connected, *sent, now) {
            let sending = Duration::from_secs_f64(report.padding.len() as f64 / uplink as f64);
            let round_trip = Duration::from_millis(1) + self.delay(me) + self.delay(to) + sending;
            report.uptime_ms = Some((self.second - started_s) * 1000);
            self.nodes.entry(to).and_modify(|(nodes, ..)| nodes.receive(me, report, now));
            self.nodes.entry(me).and_modify(|(nodes, ..)| nodes.receive_echo(to, now, now + round_trip));
        }
    }

    /// Returns the attempts to hand over: after how many seconds, and to which node.
    fn run(&mut self, seconds: u64) -> Vec<(u64, NodeId)> {
        let mut attempts = Vec::new();
        for passed in 1..=seconds {
            self.second += 1;
            self.facts.commit += 1;
            let now = self.now();
            NODES.into_iter().for_each(|node| self.probe(node));
            let mut successor = None;
            for node in NODES {
                let facts = self.facts_at(node);
                let (nodes, policy, _) = self.nodes.get_mut(&node).expect("it is one of the three");
                policy.check(nodes, &facts, now);
                successor = successor.or(policy.hand_over(nodes, &facts, now));
            }
            if let Some((to, _)) = successor {
                attempts.push((passed, to));
                if !self.deaf.contains(&to) {
                    self.elect(to);
                }
            }
        }
        attempts
    }

    fn successors(&mut self, seconds: u64) -> Vec<NodeId> {
        self.run(seconds).into_iter().map(|(_, to)| to).collect()
    }

    /// Transfers the leadership as an operator or a shutdown does.
    fn request_transfer(&mut self, to: Option<NodeId>) {
        let now = self.now();
        let from = self.leader;
        let facts = self.facts_at(from);
        let (nodes, policy, _) = self.nodes.get_mut(&from).expect("it is one of the three");
        let to = policy.request_transfer(nodes, &facts, to, now).expect("there are other voters");
        let report = nodes.report(now);
        self.nodes.entry(to).and_modify(|(nodes, ..)| nodes.receive(from, report, now));
        self.elect(to);
    }
}

#[test]
fn only_a_lasting_and_large_difference_moves_the_leader() {
    let mut rig = Rig::new();
    rig.at(N1).delay_ms = 20;
    assert_eq!(rig.run(100), []);
    rig.at(N1).delay_ms = 900;
    assert_eq!(rig.run(3), []);
    rig.at(N1).delay_ms = 0;
    assert_eq!(rig.run(100), []);
    rig.at(N1).delay_ms = 100;
    assert_eq!(rig.run(200), [(13, N2)]);
    NODES.into_iter().for_each(|node| rig.at(node).delay_ms = 100);
    assert_eq!(rig.run(200), [], "all are equally slow");
}

#[test]
fn a_lost_link_moves_the_leader_and_a_dead_voter_does_not() {
    let mut rig = Rig::new();
    rig.at(N2).is_up = false;
    assert_eq!(rig.run(100), []);
    rig.at(N2).is_up = true;
    rig.cut = Some([N1, N2]);
    assert_eq!(rig.successors(100), [N3]);
}

#[test]
fn a_link_that_works_in_one_direction_is_not_compared_with_itself() {
    let mut rig = Rig::new();
    let now = rig.now();
    let (nodes, ..) = rig.nodes.get_mut(&N1).expect("it is one of the three");
    nodes.probes(&[N3], 0, now);
    let comparison = Comparison::of(nodes, &NODES.into(), Duration::ZERO);
    let why = |other| comparison.against(N1, other).expect("it reaches more voters").to_string();
    assert_eq!(why(N2), "it gets no answer from n2, although n2 gets answers from it");
    assert_eq!(why(N3), "it gets no answer from n2, but n3 does");
}

#[test]
fn a_load_moves_the_leader_only_to_a_wider_uplink() {
    for load in [300 << 10, 1 << 20, 10 << 20] {
        let mut rig = Rig::new();
        NODES.into_iter().for_each(|node| rig.at(node).uplink = 1 << 20);
        rig.load = load;
        assert_eq!(rig.run(200), [], "{load}");
        rig.load = 0;
        assert_eq!(rig.run(60), [], "{load}");
        rig.at(N3).uplink = 100 << 20;
        rig.load = load;
        assert_eq!(rig.run(200), [(13, N3)], "{load}");
    }
}

#[test]
fn a_node_that_is_slow_only_while_it_leads_gets_ever_fewer_tries() {
    let mut rig = Rig::new();
    rig.facts.preferred = NODES.into();
    rig.at(N1).leading_delay_ms = 500;
    let attempts = rig.run(3600);
    let led: Vec<u64> = attempts[1..].as_chunks().0.iter().map(|[from, to]| to.0 - from.0).collect();
    let away: Vec<u64> = attempts.as_chunks().0.iter().map(|[from, to]| (to.0 - from.0) / 60).collect();
    assert_eq!(away, [1, 2, 4, 8, 17, 17]);
    assert_eq!(led, [13; 6]);
}

#[test]
fn slowness_that_follows_every_leader_moves_it_less_and_less_often() {
    let mut rig = Rig::new();
    NODES.into_iter().for_each(|node| rig.at(node).leading_delay_ms = 100);
    assert_eq!(rig.successors(60), [N2, N3]);
    rig.run(3600);
    assert!(rig.run(3600).len() <= 8);
    // If the leader then becomes much slower still, the load alone cannot be the cause.
    let leader = rig.leader;
    rig.at(leader).delay_ms = 2000;
    assert_ne!(rig.run(5), []);
}

#[test]
fn a_back_off_never_protects_a_sick_leader() {
    let mut rig = Rig::new();
    for _ in 0..10 {
        let sick = rig.leader;
        rig.at(sick).delay_ms = 100;
        assert_eq!(rig.run(13).len(), 1);
        rig.at(sick).delay_ms = 0;
        assert_eq!(rig.run(12), []);
    }
}

#[test]
fn the_transfer_of_an_operator_holds_until_the_node_gets_worse() {
    let mut rig = Rig::new();
    rig.facts.preferred = NODES.into();
    rig.at(N3).delay_ms = 100;
    rig.run(30);
    rig.request_transfer(Some(N3));
    assert_eq!(rig.run(3600), []);
    rig.at(N3).delay_ms = 1000;
    assert_eq!(rig.successors(20), [N1]);
}

#[test]
fn a_node_that_an_operator_has_relieved_gets_its_shard_back_after_a_restart() {
    let mut rig = Rig::new();
    rig.facts.preferred = NODES.into();
    rig.request_transfer(None);
    assert_eq!((rig.run(600), rig.leader), (vec![], N2));
    rig.at(N1).started_s = rig.second;
    assert_eq!(rig.successors(20), [N1]);
}

#[test]
fn every_kind_of_hand_over_skips_an_avoided_a_slow_and_a_lagging_node() {
    let flaws: [fn(&mut Rig); 3] = [
        |rig| rig.facts.avoided.extend([N2]),
        |rig| rig.at(N2).delay_ms = 100,
        |rig| {
            let stuck = Follower { matched: 0, is_reachable: true, is_ready: true, has_space: true };
            rig.facts.followers.insert(N2, stuck);
        },
    ];
    let causes: [fn(&mut Rig); 5] = [
        |rig| rig.facts.is_disk_stalled = true,
        |rig| rig.facts.full_for = Some(FULL_DISK_REPORT_WAIT),
        |rig| rig.facts.leaving.extend([N1]),
        |rig| rig.facts.avoided.extend([N1]),
        |rig| {
            rig.nodes.entry(N1).and_modify(|(nodes, ..)| nodes.begin_stop());
            rig.request_transfer(None);
        },
    ];
    for (number, cause) in causes.iter().enumerate() {
        for flaw in flaws {
            let mut rig = Rig::new();
            rig.facts.preferred = NODES.into();
            flaw(&mut rig);
            assert_eq!(rig.run(15), []);
            cause(&mut rig);
            rig.run(1);
            assert_eq!(rig.leader, N3, "cause {number}");
        }
    }
}

#[test]
fn an_idle_shard_leaves_a_stalled_disk_unless_all_disks_have_stalled() {
    for (stalled, successors) in [(&NODES[..], &[][..]), (&[N1, N2], &[N3])] {
        let mut rig = Rig::new();
        let now = rig.now();
        // Another replica of each node has noticed it.
        for node in stalled {
            rig.nodes.entry(*node).and_modify(|(nodes, ..)| nodes.note_stalled_disk(now));
        }
        assert_eq!(rig.successors(5), successors);
    }
}

#[test]
fn a_slow_leader_hands_over_to_a_node_that_it_has_left_behind() {
    let mut rig = Rig::new();
    rig.facts.avoided.insert(N2);
    rig.facts
        .followers
        .insert(N3, Follower { matched: 0, is_reachable: true, is_ready: true, has_space: true });
    rig.at(N1).delay_ms = 100;
    assert_eq!(rig.run(13), [(13, N3)]);
}

#[test]
fn a_sick_leader_tries_another_node_soon_and_the_balancer_waits() {
    let mut rig = Rig::new();
    rig.deaf.insert(N2);
    rig.facts.avoided.insert(N1);
    assert_eq!(rig.run(30), [(1, N2), (6, N3)]);
    rig.facts.preferred = vec![N2, N3, N1];
    assert_eq!(rig.run(100), [(1, N2), (61, N2)]);
}

#[test]
fn the_balancer_waits_while_commits_are_slow() {
    let mut rig = Rig::new();
    rig.facts.last = rig.facts.commit + 100;
    assert_eq!(rig.run(2), []);
    rig.facts.preferred = vec![N2, N3, N1];
    assert_eq!(rig.run(100), []);
    assert_eq!(rig.successors(10), [N2]);
}

#[test]
fn a_substitute_leads_while_the_preferred_node_is_down() {
    let mut rig = Rig::new();
    rig.facts.preferred = vec![N3, N2, N1];
    rig.at(N3).is_up = false;
    assert_eq!(rig.successors(100), [N2]);
    rig.at(N3).is_up = true;
    assert_eq!(rig.successors(100), [N3]);
}
