//! Random transactions on shards whose steps are lost, repeated and delayed, and whose leaders change. In the order of
//! their decisions, they must have the results that one store with all keys gives.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use super::*;
use crate::features::PROGRESS;
use crate::ids::NodeId;
use crate::kv::tests::restored;
use crate::kv::{Machine, Sharding};

const SHARDS: u32 = 4;

fn key(rng: &mut Rng) -> Bytes {
    format!("k{}", rng.u8(0..10)).into()
}

fn range(rng: &mut Rng) -> Range {
    let end = if rng.bool() { key(rng) } else { Bytes::new() };
    Range { start: key(rng), end, max_keys: rng.u32(0..4), keys_only: rng.bool(), ..Range::default() }
}

fn op(rng: &mut Rng) -> Op {
    let (key, value) = (key(rng), Bytes::from(["1", "22", "x"][rng.usize(0..3)]));
    match rng.u8(0..14) {
        0 => Op::Get { key },
        1 => Op::Range(range(rng)),
        2 => {
            let order = [Order::Key, Order::Version, Order::Value][rng.usize(0..3)];
            let (count, count_only, reverse) = (rng.bool(), rng.u8(0..8) == 0, rng.bool());
            Op::Select(Box::new(Select { order, count, count_only, reverse, ..range(rng).into() }))
        }
        3 => Op::DeleteRange { start: key, end: self::key(rng) },
        4 => Op::Delete { key },
        5 => Op::Incr { key, by: 1 },
        6 => Op::SetValue { key, value },
        7 => Op::Append { key, value },
        8 => {
            let compare = vec![Compare::version(key.clone(), 0)];
            let (then, or_else) = (vec![Op::put(key.clone(), value)], vec![Op::Get { key }]);
            Op::Txn(Box::new(Txn { compare, then, or_else }))
        }
        _ => Op::put(key, value),
    }
}

fn compare(rng: &mut Rng) -> Compare {
    let targets = [Target::Version(rng.u64(0..3)), Target::Value("22".into()), Target::Empty(rng.bool())];
    let result = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater][rng.usize(0..4)];
    let range_end = if rng.bool() { key(rng) } else { Bytes::new() };
    Compare { key: key(rng), target: targets[rng.usize(0..3)].clone(), result, range_end }
}

fn txn(rng: &mut Rng) -> Txn {
    let compare = (0..rng.u8(0..3)).map(|_| compare(rng)).collect();
    let then = (0..rng.u8(1..5)).map(|_| op(rng)).collect();
    Txn { compare, then, or_else: (0..rng.u8(0..3)).map(|_| op(rng)).collect() }
}

/// Each shard has its own revisions.
fn without_revisions(mut result: OpResult) -> OpResult {
    let records = match &mut result {
        OpResult::Record(record) => record.as_mut_slice(),
        OpResult::Records { records, .. } | OpResult::Selected { records, .. } => records,
        OpResult::Txn { results, .. } => {
            *results = results.drain(..).map(without_revisions).collect();
            &mut []
        }
        _ => &mut [],
    };
    records.iter_mut().for_each(|record| (record.created, record.modified) = (0, 0));
    result
}

fn apply(machine: &mut Machine, time_ms: u64, command: Command) -> Outcome {
    machine.apply(machine.applied() + 1, LogCommand::new(time_ms, None, command))
}

/// Every shard is on one node.
pub(in crate::kv::two_phase) struct OneNode;

impl Network for OneNode {
    fn candidates(&self, _: ShardId) -> Vec<NodeId> {
        vec![NodeId(1)]
    }

    fn reaches(&self, _: NodeId) -> bool {
        true
    }

    fn is_local(&self, _: NodeId) -> bool {
        true
    }

    fn relays(&self) -> Vec<NodeId> {
        Vec::new()
    }
}

/// A step, and the home that has sent it.
type Message = (ShardId, SentStep, Step);

struct Shard {
    machine: Machine,
    coordinator: Coordinator,
    queue: Queue<Message>,
}

struct Cluster {
    shards: BTreeMap<ShardId, Shard>,
    reference: Machine,
    /// The transactions that have not ended, by home and age.
    running: BTreeMap<(ShardId, u64), Txn>,
    in_flight: Vec<Message>,
    now: Duration,
    committed: u32,
}

impl Cluster {
    fn new() -> Cluster {
        let machine = |shard| {
            let mut machine = Machine::new(shard);
            apply(&mut machine, 0, Command::use_level(PROGRESS)).expect("the level is known");
            machine
        };
        let shard = |id| {
            let coordinator = Coordinator::new(id, u64::MAX, &Transactions::default(), Duration::ZERO);
            (id, Shard { machine: machine(id), coordinator, queue: Queue::new(id) })
        };
        Cluster {
            shards: Sharding::new(SHARDS).all().map(shard).collect(),
            reference: machine(HOME),
            running: BTreeMap::new(),
            in_flight: Vec::new(),
            now: Duration::ZERO,
            committed: 0,
        }
    }

    fn shard(&mut self, id: ShardId) -> &mut Shard {
        self.shards.get_mut(&id).expect("the shard exists")
    }

    fn check(&mut self, txn: Txn, outcome: Outcome) {
        let expected = apply(&mut self.reference, 0, Command::Txn(txn.clone()));
        let [found, expected] = [outcome, expected].map(|it| it.map(|reply| without_revisions(reply.result)));
        assert_eq!(found, expected, "{txn:?}");
    }

    /// Applies an entry, and does what the leader does with its events.
    fn apply(&mut self, id: ShardId, command: Command) -> Outcome {
        let now = self.now;
        let begun = command.step().and_then(Step::txn).cloned();
        let outcome = apply(&mut self.shard(id).machine, now.as_millis() as u64, command);
        for event in self.shard(id).machine.take_txn_events().collect::<Vec<_>>() {
            let Shard { machine, coordinator, queue } = self.shard(id);
            match event {
                TxnEvent::Changed(txn) => {
                    queue.note_applied(txn);
                    if txn.home == id {
                        coordinator.follow(txn.number, machine.transactions(), now);
                    }
                }
                TxnEvent::Voted { number, vote } => coordinator.vote(number, id, vote, now),
                TxnEvent::Joined { age } => {
                    drop(self.running.insert((id, age), begun.clone().expect("it begins")))
                }
                TxnEvent::Ended { age, outcome } => {
                    let txn = self.running.remove(&(id, age)).expect("a transaction ends once");
                    self.committed += u32::from(outcome.is_ok());
                    if !matches!(outcome, Err(KvError::Deferred(_))) {
                        self.check(txn, outcome);
                    }
                }
                TxnEvent::Blocked { .. } => {}
                TxnEvent::Unappliable { error, .. } => panic!("a committed part fails: {error}"),
            }
        }
        outcome
    }

    fn start(&mut self, txn: Txn) {
        let (sharding, command) = (Sharding::new(SHARDS), Command::Txn(txn.clone()));
        let home = sharding.shard_of_command(&command).expect("it is valid").expect("it has keys");
        if sharding.only_shard_of(&command).is_err() {
            drop(self.apply(home, step(Step::Begin { txn, shards: SHARDS, reserve: true, lapse_ms: 0 })));
            return;
        }
        match self.apply(home, command) {
            Err(KvError::Reserved { .. }) => {}
            outcome => self.check(txn, outcome),
        }
    }

    fn answer(&mut self, home: ShardId, ticket: SentStep, delivery: Delivery) {
        let now = self.now;
        self.shard(home).coordinator.deliver(ticket, delivery, now);
    }

    fn receive(&mut self, message: Message) {
        let (home, ticket, sent) = message.clone();
        let delivery = match self.apply(ticket.shard, step(sent.clone())).map(|reply| reply.result) {
            Ok(OpResult::Vote(vote)) => Delivery::Voted(*vote),
            Ok(_) => Delivery::Done,
            Err(error) => {
                let Step::Prepare { attempt, part, is_first, .. } = sent else { panic!("{error}") };
                let want = Want::of_part(attempt, is_first, &part);
                let now = self.now;
                return self.shard(ticket.shard).queue.add(message, want, Claim::of_txn(&part), 0, now);
            }
        };
        self.answer(home, ticket, delivery);
    }

    /// Lets each leader review its queue and send its steps.
    fn work(&mut self, elapsed: Duration) {
        self.now += elapsed;
        let (now, time_ms) = (self.now, self.now.as_millis() as u64);
        for id in Sharding::new(SHARDS).all() {
            let Shard { machine, coordinator, queue } = self.shard(id);
            if !elapsed.is_zero() {
                coordinator.tick(machine.transactions(), time_ms, now, &OneNode);
                queue.tick(now);
            }
            let steps = coordinator.flush(now, &OneNode);
            let leaving = queue.review(machine.transactions(), time_ms, now, &|_| false);
            self.in_flight.extend(steps.into_iter().map(|(ticket, step)| (id, ticket, step)));
            for (message, departure) in leaving {
                let vote = match departure {
                    Departure::Go => {
                        self.receive(message);
                        continue;
                    }
                    Departure::Conflict => Vote::Conflict { clock: 0 },
                    Departure::Waiting | Departure::Full => Vote::Waiting,
                    Departure::Blocked(_) => Vote::Stuck("stuck".to_owned()),
                };
                self.answer(message.0, message.1, Delivery::Voted(vote));
            }
        }
    }

    fn change_leader(&mut self, id: ShardId) {
        let machine = restored(&self.shard(id).machine, 256);
        let coordinator = Coordinator::new(id, u64::MAX, machine.transactions(), self.now);
        *self.shard(id) = Shard { machine, coordinator, queue: Queue::new(id) };
    }

    /// Delivers all steps, with this time between the rounds, until `is_done`.
    fn settle(&mut self, pause: Duration, is_done: impl Fn(&Cluster) -> bool) {
        for _ in 0..5000 {
            if is_done(self) {
                return;
            }
            self.work(pause);
            std::mem::take(&mut self.in_flight).into_iter().for_each(|message| self.receive(message));
        }
        panic!("transactions are left: {:?}", self.running);
    }

    fn check_end(&mut self) {
        let is_idle = |shard: &Shard| shard.machine.transactions().is_idle();
        self.settle(Duration::from_millis(50), |cluster| cluster.shards.values().all(is_idle));
        let count = self.committed;
        self.start(batch(vec![Op::Range(Range::default())]));
        self.settle(Duration::from_millis(50), |cluster| cluster.committed > count);
    }
}

#[test]
fn transactions_have_the_results_of_one_store_whatever_happens_to_their_steps() {
    let mut committed = 0;
    for seed in 0..100 {
        let (mut rng, mut cluster) = (Rng::with_seed(seed), Cluster::new());
        let mut delayed = Vec::new();
        for _ in 0..1000 {
            match rng.u8(0..100) {
                0..10 if cluster.running.len() < 4 => cluster.start(txn(&mut rng)),
                10 => cluster.change_leader(ShardId(rng.u32(1..=SHARDS))),
                11..14 if !delayed.is_empty() => {
                    cluster.receive(delayed.swap_remove(rng.usize(..delayed.len())))
                }
                _ if cluster.in_flight.is_empty() => cluster.work(Duration::from_millis(50)),
                kind => {
                    let message = cluster.in_flight.swap_remove(rng.usize(..cluster.in_flight.len()));
                    delayed.extend((kind >= 90).then(|| message.clone()));
                    if kind < 98 {
                        cluster.receive(message);
                    }
                    cluster.work(Duration::ZERO);
                }
            }
        }
        cluster.check_end();
        committed += cluster.committed;
    }
    assert!(committed > 1000, "only {committed} transactions have committed");
}

/// No time passes, so no time-out can end a deadlock.
#[test]
fn transactions_that_all_conflict_end_without_any_time_out() {
    let (mut rng, mut cluster) = (Rng::with_seed(1), Cluster::new());
    for _ in 0..64 {
        let mut all: Vec<Op> =
            (0..10).map(|number| Op::Incr { key: format!("k{number}").into(), by: 1 }).collect();
        rng.shuffle(&mut all);
        cluster.start(batch(all));
    }
    cluster.settle(Duration::ZERO, |cluster| cluster.running.is_empty());
    assert_eq!(cluster.committed, 64);
    let conflicts: u64 = cluster.shards.values().map(|shard| shard.machine.transactions().conflicts).sum();
    assert!(conflicts <= 2 * 64, "{conflicts} conflicts");
    cluster.check_end();
}
