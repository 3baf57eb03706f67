//! Random histories with a model of a replicated store: connections break, nodes hang, leaders change while commands
//! are in flight, duplicates arrive late, and sessions expire.
//!
//! Every change has a unique token. So the test can count how often it took effect, and compare that with the result
//! that the caller got.

use std::collections::BTreeMap;

use super::super::*;
use super::rig::*;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{
    Command, Compare, KvError, LeaseId, Op, OpResult, Outcome as Executed, Reply, Stamp, Target, Txn, Version,
};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Request, RequestBody, Response, ServerError};

const WINDOW: u32 = 8;

#[derive(Default)]
struct Machine {
    index: u64,
    version: Version,
    effects: Vec<u64>,
    sessions: BTreeMap<LeaseId, SessionState>,
}

/// A session of the store.
#[derive(Default)]
struct SessionState {
    acked_below: u64,
    replies: BTreeMap<u64, Executed>,
}

impl Machine {
    fn execute(&mut self, stamp: Option<Stamp>, command: &Command) -> Executed {
        self.index += 1;
        let Some(stamp) = stamp else { return self.apply(command) };
        let session = self.sessions.get_mut(&stamp.session).ok_or(KvError::SessionExpired)?;
        session.acked_below = session.acked_below.max(stamp.acked_below);
        session.replies = session.replies.split_off(&session.acked_below);
        if stamp.seq < session.acked_below {
            return Err(KvError::Duplicate);
        }
        if let Some(reply) = session.replies.get(&stamp.seq) {
            return reply.clone();
        }
        assert!(session.replies.len() < WINDOW as usize, "the clerk has exceeded the window");
        let reply = self.apply(command);
        if let Some(session) = self.sessions.get_mut(&stamp.session) {
            session.replies.insert(stamp.seq, reply.clone());
        }
        reply
    }

    fn apply(&mut self, command: &Command) -> Executed {
        let result = match command {
            Command::Grant { window: 1.., .. } => {
                let lease = LeaseId { shard: SHARD, revision: self.index };
                self.sessions.insert(lease, SessionState::default());
                OpResult::Lease { lease, ttl_ms: 3000, window: WINDOW }
            }
            Command::Do(op) => self.change(op),
            Command::Txn(Txn { compare, then, .. }) => {
                let succeeded = compare[0].target == Target::Version(self.version);
                let results = if succeeded { vec![self.change(&then[0])] } else { Vec::new() };
                OpResult::Txn { succeeded, results }
            }
            _ => OpResult::Done,
        };
        Ok(Reply { revision: self.index, result })
    }

    fn change(&mut self, op: &Op) -> OpResult {
        self.version += 1;
        self.effects.push(token(op.value().expect("every change has a token")));
        OpResult::Version(self.version)
    }
}

fn token(value: &[u8]) -> u64 {
    std::str::from_utf8(value).expect("a token").parse().expect("a number")
}

enum Event {
    LinkUp(u64),
    Arrives { node: u64, epoch: u64, request: Request },
    Commits { node: u64, epoch: u64, term: u64, request: Request },
    Executes { request: Request },
    Answers { node: u64, epoch: u64, response: Response },
}

struct World {
    rig: Rig,
    rng: fastrand::Rng,
    machine: Machine,
    queue: BTreeMap<(u64, u64), Event>,
    count: u64,
    /// For each node: the number of its connection, whether it is connected, and until when it hangs.
    links: [(u64, bool, u64); 4],
    leader: Option<u64>,
    term: u64,
    expiries: u32,
    stateless: bool,
    faults_stopped: bool,
    results: BTreeMap<u64, Outcome>,
}

impl World {
    fn new(seed: u64, stateless: bool) -> Self {
        let options = ClerkOptions { stateless, seed, ..Default::default() };
        World {
            rig: Rig::new(options),
            rng: fastrand::Rng::with_seed(seed),
            machine: Machine::default(),
            queue: BTreeMap::new(),
            count: 0,
            links: [(0, false, 0); 4],
            leader: Some(1),
            term: 1,
            expiries: 0,
            stateless,
            faults_stopped: false,
            results: BTreeMap::new(),
        }
    }

    fn time(&self) -> u64 {
        self.rig.now.as_millis() as u64
    }

    fn push(&mut self, delay: u64, event: Event) {
        self.count += 1;
        self.queue.insert((self.time() + delay, self.count), event);
    }

    /// Returns true with probability 1/`n`, but never after the faults have stopped.
    fn chance(&mut self, n: u32) -> bool {
        !self.faults_stopped && self.rng.u32(0..n) == 0
    }

    /// Advances the time by a millisecond.
    fn step(&mut self) {
        self.rig.now += ms(1);
        self.inject_faults();
        let time = self.time();
        while let Some(entry) = self.queue.first_entry()
            && entry.key().0 <= time
        {
            let event = entry.remove();
            self.handle(event);
        }
        if time.is_multiple_of(5) {
            self.rig.step(Input::Tick);
        }
        self.carry_out();
    }

    fn inject_faults(&mut self) {
        let node = self.rng.u64(1..=3);
        if self.chance(400) {
            self.break_link(node);
        }
        if self.chance(1500) {
            self.links[node as usize].2 = self.time() + self.rng.u64(100..3000);
        }
        if self.chance(300) {
            self.leader = None;
            self.term += 1;
        }
        if self.leader.is_none() && self.rng.u32(0..100) == 0 {
            self.leader = Some(node);
        }
        if self.expiries > 0 && self.chance(700) {
            self.machine.sessions.clear();
        }
    }

    fn break_link(&mut self, node: u64) {
        let link = &mut self.links[node as usize];
        if std::mem::replace(&mut link.1, false) {
            self.rig.down(node);
        }
    }

    /// Carries out the actions of the clerk.
    fn carry_out(&mut self) {
        for (node, request) in self.rig.sent() {
            let epoch = self.links[node as usize].0;
            assert!(self.links[node as usize].1, "sent over a link that is down");
            let delay = self.rng.u64(0..8);
            self.push(delay, Event::Arrives { node, epoch, request });
        }
        for node in 1..=3 {
            let link = &mut self.links[node as usize];
            let waits = self.queue.values().any(|e| matches!(e, Event::LinkUp(n) if *n == node));
            if !link.1 && !waits {
                let delay = self.rng.u64(1..60);
                self.push(delay, Event::LinkUp(node));
            }
        }
        for (id, outcome) in self.rig.results() {
            assert!(self.results.insert(id, outcome).is_none(), "call {id} ended twice");
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::LinkUp(node) => {
                let link = &mut self.links[node as usize];
                (link.0, link.1) = (link.0 + 1, true);
                self.rig.up(node);
            }
            Event::Arrives { node, epoch, request } => self.arrive(node, epoch, request),
            Event::Commits { node, epoch, term, request } => {
                if term == self.term {
                    let result = self.execute(&request);
                    self.reply(node, epoch, request.id, result);
                } else {
                    // The entry of a deposed leader: lost, or committed by the next one, perhaps much later.
                    self.reply(node, epoch, request.id, Err(ServerError::Unknown));
                    if self.rng.bool() {
                        let delay = self.rng.u64(0..400);
                        self.push(delay, Event::Executes { request });
                    }
                }
            }
            Event::Executes { request } => drop(self.execute(&request)),
            Event::Answers { node, epoch, response } => {
                let (current, up, _) = self.links[node as usize];
                if current == epoch && up {
                    let from = self.rig.endpoint(node);
                    self.rig.step(Input::Response { from, response });
                }
            }
        }
    }

    fn arrive(&mut self, node: u64, epoch: u64, request: Request) {
        let (_, _, hangs_until) = self.links[node as usize];
        if hangs_until > self.time() {
            let delay = hangs_until - self.time();
            return self.push(delay, Event::Arrives { node, epoch, request });
        }
        // Requests in flight on a lost connection may still arrive.
        if self.links[node as usize].0 != epoch && self.rng.bool() {
            return;
        }
        if self.leader != Some(node) {
            let wrong_hint = NodeId(self.rng.u64(1..=4));
            let leader = if self.chance(4) { Some(wrong_hint) } else { self.leader.map(NodeId) };
            return self.reply(node, epoch, request.id, Err(ServerError::NotLeader { leader }));
        }
        if self.chance(20) {
            let busy = ServerError::Busy { limit: "max_pending".into() };
            return self.reply(node, epoch, request.id, Err(busy));
        }
        if !self.stateless && self.chance(10) {
            // Sessions tolerate even duplicates that arrive over other paths.
            let delay = self.rng.u64(0..3000);
            self.push(delay, Event::Executes { request: request.clone() });
        }
        let delay = self.rng.u64(1..10);
        self.push(delay, Event::Commits { node, epoch, term: self.term, request });
    }

    fn execute(&mut self, request: &Request) -> Result<Answer, ServerError> {
        match &request.body {
            RequestBody::Write { stamp, command } => {
                self.machine.execute(*stamp, command).map(Answer::Kv).map_err(ServerError::Refused)
            }
            _ => absent(),
        }
    }

    fn reply(&mut self, node: u64, epoch: u64, id: u64, result: Result<Answer, ServerError>) {
        let delay = self.rng.u64(0..8);
        self.push(delay, Event::Answers { node, epoch, response: Response { id, result } });
    }

    /// Makes `calls` calls while faults are injected, then stops the faults and waits until every call has ended.
    fn run(&mut self, calls: u64) {
        let mut id = 0;
        while id < calls {
            self.step();
            while id < calls && self.rng.u32(0..4) == 0 {
                id += 1;
                let deadline = (self.rng.u32(0..3) == 0).then(|| ms(self.rng.u64(5..2000)));
                let action = self.change(id);
                self.rig.call(id, action, deadline);
            }
            self.carry_out();
        }
        self.faults_stopped = true;
        for _ in 0..20_000 {
            if self.results.len() as u64 == calls && self.queue.is_empty() {
                break;
            }
            self.step();
        }
        assert_eq!(self.results.len() as u64, calls, "every call ends after the faults have stopped");
    }

    fn change(&mut self, id: u64) -> Action {
        let (key, value) = (key("k"), key(&id.to_string()));
        let near = (self.machine.version + self.rng.u64(0..2)).saturating_sub(self.rng.u64(0..2));
        if self.rng.u32(0..3) == 0 {
            return Action::Write(Command::Do(Op::Append { key, value }));
        }
        let op = if self.rng.bool() {
            Op::put(key.clone(), value)
        } else {
            Op::Append { key: key.clone(), value }
        };
        let txn = Txn { compare: vec![Compare::version(key, near)], then: vec![op], or_else: Vec::new() };
        Action::Write(Command::Txn(txn))
    }

    /// Compares the results of the calls with their effects.
    fn check(&self, seed: u64) -> (u32, u32) {
        let (mut ok, mut maybe) = (0, 0);
        for (id, outcome) in &self.results {
            let effects = self.machine.effects.iter().filter(|&token| token == id).count();
            let failed = |reply: &Reply| matches!(reply.result, OpResult::Txn { succeeded: false, .. });
            match outcome {
                Ok(Answer::Kv(reply)) if failed(reply) => {
                    assert_eq!(
                        effects, 0,
                        "seed {seed}, call {id}: the condition failed, but the change took effect"
                    );
                }
                Ok(_) => {
                    ok += 1;
                    assert_eq!(effects, 1, "seed {seed}, call {id}: the result is Ok");
                }
                Err(error) if error.is_maybe() => {
                    maybe += u32::from(*error == ClerkError::Maybe);
                    assert!(effects <= 1, "seed {seed}, call {id}: {effects} effects");
                }
                Err(error) => assert_eq!(effects, 0, "seed {seed}, call {id}: the result is {error}"),
            }
        }
        (ok, maybe)
    }
}

fn histories(seeds: std::ops::Range<u64>, stateless: bool, expiries: bool) -> (u32, u32) {
    let mut sums = (0, 0);
    for seed in seeds {
        let mut world = World::new(seed, stateless);
        world.expiries = u32::from(expiries);
        world.run(300);
        let (ok, maybe) = world.check(seed);
        sums = (sums.0 + ok, sums.1 + maybe);
    }
    sums
}

#[test]
fn changes_in_a_session_take_effect_exactly_once() {
    let (ok, maybe) = histories(0..300, false, false);
    assert!(ok > 10_000, "{ok}");
    assert_eq!(maybe, 0, "no session was lost, so no call may end in `Maybe`");
}

#[test]
fn after_a_lost_session_uncertain_results_are_maybe() {
    let (ok, maybe) = histories(1000..1300, false, true);
    assert!(ok > 10_000 && maybe > 0, "{ok} {maybe}");
}

#[test]
fn without_a_session_uncertain_results_are_maybe() {
    let (ok, maybe) = histories(2000..2300, true, false);
    assert!(ok > 10_000 && maybe > 0, "{ok} {maybe}");
}
