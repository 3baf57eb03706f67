//! The clients that make transactions over several shards, and single reads and writes of the same keys.
//!
//! | keys | calls | checked by |
//! |---|---|---|
//! | `txn/` | any conditions and operations, also ranges, and operations that fail | the history |
//! | `account/` | transfers, also without a session, and listings of one moment | the history; their sum is 0 |
//! | `lease/` | keys that expire, and fenced writes while their lock expires | the [ledger](super::ledger) |
//! | `lease/{job}` | a lock: writes that name no fence, and deletions of its folder | its tokens never decrease |

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::ledger::{self, RULE};
use super::run::Broken;
use super::watch::Watch;
use super::workload::{Call, DEADLINE, EXPIRING, WorkloadOptions, call};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::features::LOCK_KEYS;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{
    Changes, Command, Compare, Lifetime, Op, OpResult, Order, Range, Record, Relation, Reply, Select, Target,
    Txn,
};
use crate::messages::client::Consistency;

const KEYS: &str = "txn/";
pub(super) const ACCOUNTS: &str = "account/";
/// The number of keys with each of these prefixes.
const COUNT: u8 = 6;

const LOCK: &str = "lease/{lock}";
/// Each holder of the lock writes its fencing token to these keys.
const TOKENS: &str = "lease/token";
/// A lock of the client library, whose folder has no other keys, and the keys to which its holders write their tokens.
const JOB: &str = "lease/{job}";
const JOB_TOKENS: &str = "lease/result";
const LOCK_TTL_MS: u64 = 500;

/// See the module documentation.
pub(super) struct Transactor {
    number: u32,
    client: Client,
    stateless: Client,
    watch: Watch,
    sharding: Sharding,
    options: WorkloadOptions,
    random: fastrand::Rng,
    count: u32,
    /// The last record that a single read has returned, for conditions.
    seen: Record,
}

impl Transactor {
    pub(super) async fn new(cluster: &Cluster, number: u32, options: WorkloadOptions) -> Transactor {
        let sharding = Sharding::new(cluster.config().cluster.shards);
        let host = format!("c{number}");
        let client = cluster.client_with_deadline(&host, DEADLINE).await;
        let stateless = cluster.start_client(&host, |options| options.stateless = true).await;
        let watch = cluster.watch().clone();
        let random = fastrand::Rng::with_seed(cluster.random());
        let seen = Record { key: format!("{KEYS}0").into(), ..Record::default() };
        Transactor { number, client, stateless, watch, sharding, options, random, count: 0, seen }
    }

    /// Makes calls until `stopped` is set.
    pub(super) async fn run(mut self, stopped: Rc<Cell<bool>>) {
        // A transaction costs several times as much as a put.
        let longest_ms = (self.options.think.as_millis() as u64).clamp(150, 400);
        while !stopped.get() {
            sleep(Duration::from_millis(self.random.u64(0..=longest_ms))).await;
            match self.random.u8(0..30) {
                0 if self.options.leases => self.write_fenced().await,
                0..3 => self.list().await,
                3..6 => self.use_expiring().await,
                6..18 => self.burst(ACCOUNTS).await,
                18 if self.options.leases => self.run_job().await,
                _ => self.burst(KEYS).await,
            }
        }
    }

    async fn call(&self, client: &Client, command: Command) -> Result<Reply, ClerkError> {
        let reply = call(&self.watch, self.number, client, command.clone()).await;
        if let Ok(Reply { result, .. }) = &reply {
            self.watch.check(self.watch.oracle(|oracle| oracle.ledger.check_answer(&command, result)));
        }
        reply
    }

    /// Makes concurrent calls, and then reads at once, while their transactions may not be finished in all shards.
    async fn burst(&mut self, prefix: &str) {
        let calls: Vec<_> = (0..self.random.u8(1..=3)).map(|_| self.write(prefix)).collect();
        let written = calls.last().and_then(|(_, command)| command.ops().filter(|op| !op.is_read()).last());
        let key = written.map_or_else(|| self.key(prefix), |op| op.key().clone());
        join_all(calls.iter().map(|(client, command)| self.call(client, command.clone()))).await;
        let consistency = match self.random.u8(0..3) {
            0 if self.options.lease_reads => Consistency::Lease,
            1 => Consistency::Replica,
            _ => Consistency::Linearizable,
        };
        let reply = self.call(&self.client.with_consistency(consistency), Command::Do(Op::Get { key })).await;
        if let Ok(Reply { result: OpResult::Record(Some(record)), .. }) = reply {
            self.seen = record;
        }
    }

    /// Returns a write, and the client for it.
    fn write(&mut self, prefix: &str) -> (Client, Command) {
        let command = match (prefix, self.random.u8(0..5)) {
            (ACCOUNTS, 0) => Command::Do(Op::Incr { key: self.key(ACCOUNTS), by: 0 }),
            (ACCOUNTS, _) => self.transfer(),
            (_, 0) => Command::Do(self.write_of_key()),
            _ => self.any_txn(),
        };
        // The ledger knows what has become of these without an answer. Too many others would stall the checker.
        let is_in_ledger = command.txn().and_then(ledger::number_of).is_some();
        let client = match self.random.u8(0..8) {
            0 if is_in_ledger => self.client.with_deadline(Duration::from_millis(self.random.u64(1..20))),
            // A delayed copy can succeed again after a deletion, but accounts are never deleted.
            1 | 2 if is_in_ledger && prefix == ACCOUNTS => self.stateless.clone(),
            _ => self.client.clone(),
        };
        (client, command)
    }

    fn key(&mut self, prefix: &str) -> Bytes {
        format!("{prefix}{}", self.random.u8(0..COUNT)).into()
    }

    /// Returns a number that no other call has.
    fn unique(&mut self) -> u64 {
        self.count += 1;
        (u64::from(self.number) << 32) + u64::from(self.count)
    }

    /// Gives a transaction over several shards its number, and chooses its home.
    fn numbered(&mut self, mut txn: Txn) -> Command {
        let keys: Vec<&Bytes> = txn.conditions().map(|it| &it.key).chain(txn.ops().map(Op::key)).collect();
        let home = keys[self.random.usize(0..keys.len())].clone();
        if keys.iter().any(|key| self.sharding.shard_of(key) != self.sharding.shard_of(&home)) {
            txn.compare.insert(0, ledger::label(home, self.unique()));
        }
        Command::Txn(txn)
    }

    fn transfer(&mut self) -> Command {
        let mut from = self.key(ACCOUNTS);
        let by = self.random.i64(1..100);
        let mut compare = Vec::new();
        if self.seen.key.starts_with(ACCOUNTS.as_bytes()) && self.random.bool() {
            from = self.seen.key.clone();
            compare.push(self.unchanged());
        }
        let or_else = vec![Op::Get { key: from.clone() }];
        // With three shards, one part can be aborted while another still waits.
        let count = self.random.i64(1..=3);
        let mut then = vec![Op::Incr { key: from, by: -by * count }];
        then.extend((0..count).map(|_| Op::Incr { key: self.key(ACCOUNTS), by }));
        self.numbered(Txn { compare, then, or_else })
    }

    /// Returns a condition that the last record that was read has not changed.
    fn unchanged(&mut self) -> Compare {
        let target = match self.random.u8(0..4) {
            0 => Target::Modified(self.seen.modified),
            1 => Target::Value(self.seen.value.clone()),
            _ => Target::Version(self.seen.version),
        };
        Compare::new(self.seen.key.clone(), target)
    }

    fn any_txn(&mut self) -> Command {
        let compare = (0..self.random.u8(0..3)).map(|_| self.condition()).collect();
        let then = (0..self.random.u8(1..4)).map(|_| self.op()).collect();
        let or_else = (0..self.random.u8(0..3)).map(|_| self.op()).collect();
        self.numbered(Txn { compare, then, or_else })
    }

    fn range(&mut self) -> Range {
        let start = self.random.u8(0..COUNT);
        let end = format!("{KEYS}{}", self.random.u8(start + 1..=COUNT)).into();
        Range {
            start: format!("{KEYS}{start}").into(),
            end,
            max_keys: self.random.u32(0..4),
            ..Range::default()
        }
    }

    fn condition(&mut self) -> Compare {
        let Range { start, end, .. } = self.range();
        let is_young =
            Compare { result: Relation::Less, ..Compare::version(start.clone(), self.random.u64(1..8)) };
        match self.random.u8(0..4) {
            0 if self.seen.key.starts_with(KEYS.as_bytes()) => self.unchanged(),
            1 => Compare { range_end: end, ..Compare::new(start, Target::Empty(self.random.u8(0..4) == 0)) },
            2 => Compare { range_end: end, ..is_young },
            _ => is_young,
        }
    }

    fn op(&mut self) -> Op {
        let key = self.key(KEYS);
        let range = self.range();
        match self.random.u8(0..16) {
            0 => Op::DeleteRange { start: range.start, end: range.end },
            1 | 2 => Op::Range(range),
            3 => {
                let order = [Order::Key, Order::Version, Order::Value][self.random.usize(0..3)];
                let count = self.random.bool();
                let reverse = self.random.bool();
                Op::Select(Box::new(Select { order, count, reverse, ..range.into() }))
            }
            4 | 5 => Op::Get { key },
            6 => {
                let then = vec![Op::put(key.clone(), self.unique().to_string())];
                let compare = vec![Compare::version(key.clone(), 0)];
                Op::Txn(Box::new(Txn { compare, then, or_else: vec![Op::Get { key }] }))
            }
            _ => self.write_of_key(),
        }
    }

    fn write_of_key(&mut self) -> Op {
        let key = self.key(KEYS);
        let value = Bytes::from(self.unique().to_string());
        match self.random.u8(0..8) {
            0 => Op::Delete { key },
            1 => Op::Append { key, value },
            // These fail after an append, and after a deletion.
            2 => Op::Incr { key, by: 1 },
            3 => Op::SetValue { key, value },
            _ => Op::put(key, value),
        }
    }

    /// Lists the accounts at one moment. The history gets this as a transaction that reads them.
    async fn list(&mut self) {
        let range = Range::prefix(ACCOUNTS);
        let txn = |op| Command::Txn(Txn { then: vec![op], ..Txn::default() });
        let pages = self.client.pages(Range { max_keys: self.random.u32(0..3) * 2, ..range.clone() });
        let (begun, before) = self.watch.event();
        // The state may have been compacted.
        let Ok(records) = pages.all().await else { return };
        let (ended, after) = self.watch.event();
        if records.iter().map(number).sum::<Option<i64>>() != Some(0) {
            self.watch.violation(RULE, format!("the sum of the listed accounts is not 0: {records:?}"));
        }
        let results = vec![OpResult::Records { records, next: Bytes::new() }];
        let reply = Ok(Reply { revision: 0, result: OpResult::Txn { succeeded: true, results } });
        let client = self.number;
        let command = txn(Op::Range(range));
        self.watch.call(Call { client, begun, ended, before, after, command, reply });
    }

    /// Creates keys that expire soon, and keeps using them.
    async fn use_expiring(&mut self) {
        let keys = [(); 2].map(|()| self.key(&format!("{EXPIRING}ttl")));
        let lifetime = Lifetime::Ttl(self.random.u64(0..30));
        let mut then = keys.clone().map(|key| Op::Put { key, value: "0".into(), lifetime }).to_vec();
        for _ in 0..self.random.u8(1..5) {
            let command = self.numbered(Txn { then, ..Txn::default() });
            let _ = self.call(&self.client, command).await;
            then = keys.clone().map(|key| Op::Incr { key, by: 1 }).to_vec();
        }
    }

    /// Writes as a process under a lock does, and goes on after the lock has passed to the next holder.
    async fn run_job(&mut self) {
        let lock = self.client.lock(JOB).with_ttl(Duration::from_millis(2 * LOCK_TTL_MS));
        let Ok(Some(guard)) = lock.try_acquire().await else { return };
        let Ok(outer) = self.client.outer_lock(&guard).await else { return };
        let process = self.client.clone().under(vec![outer]);
        let (key, token) = (self.key(JOB_TOKENS), guard.token().to_string());
        let _ = process.put(key.clone(), token.clone()).await;

        let shard = self.sharding.shard_of(JOB.as_bytes());
        if self.watch.oracle(|oracle| oracle.level(shard)) >= LOCK_KEYS
            && let Ok(count @ 1..) = self.client.delete_prefix(format!("{JOB}/")).await
        {
            self.watch.violation(
                "fencing",
                format!("the deletion of a folder has removed {count} keys of its lock"),
            );
        }

        let _ = guard.release().await;
        if let Ok(Some(next)) = lock.try_acquire().await {
            let _ = self.client.fenced(next.fence()).put(key.clone(), next.token().to_string()).await;
            let _ = next.release().await;
        }
        // Both branches write, so that the fence must hold in each.
        let put = vec![Op::put(key.clone(), token)];
        let compare = vec![Compare::version(key, self.random.u64(0..2))];
        let _ = process.txn(Txn { compare, then: put.clone(), or_else: put }).await;
    }

    /// Takes the lock, and writes under its fence at the time at which its lease expires or is revoked.
    async fn write_fenced(&mut self) {
        let in_its_shard = self.client.with_shard(self.sharding.shard_of(LOCK.as_bytes()));
        let reply = self.call(&in_its_shard, Command::Grant { ttl_ms: LOCK_TTL_MS, window: 0 }).await;
        let Ok(Reply { result: OpResult::Lease { lease, .. }, .. }) = reply else { return };
        let leased =
            |key: String| Op::Put { key: key.into(), value: "".into(), lifetime: Lifetime::Lease(lease) };
        let take = Txn {
            compare: vec![Compare::version(LOCK, 0)],
            then: vec![leased(LOCK.into())],
            or_else: vec![],
        };
        let reply = self.call(&self.client, Command::Txn(take)).await;
        let Ok(Reply { revision: token, result: OpResult::Txn { succeeded: true, .. } }) = reply else {
            return;
        };
        let txns = [(); 12].map(|()| {
            let txn = if self.random.u8(0..4) == 0 {
                // Only its put keeps the lease.
                let then = vec![leased(format!("{LOCK}{lease}")), Op::Get { key: self.key(TOKENS) }];
                Txn { then, ..Txn::default() }
            } else {
                let then = [(); 2].map(|()| Op::put(self.key(TOKENS), token.to_string())).to_vec();
                Txn { compare: vec![Compare::new(LOCK, Target::Created(token))], then, or_else: Vec::new() }
            };
            self.numbered(txn)
        });
        let revokes_after = self.random.bool().then(|| Duration::from_millis(self.random.u64(0..40)));
        if revokes_after.is_none() {
            sleep(Duration::from_millis(LOCK_TTL_MS - self.random.u64(0..40))).await;
        }
        let write = async {
            for txn in txns {
                let reply = self.call(&self.client, txn).await;
                if !matches!(reply, Ok(Reply { result: OpResult::Txn { succeeded: true, .. }, .. })) {
                    return;
                }
            }
        };
        let revoke = async {
            if let Some(time) = revokes_after {
                sleep(time).await;
                let _ = self.call(&self.client, Command::Revoke { lease }).await;
            }
        };
        join(write, revoke).await;
    }
}

fn number(record: &Record) -> Option<i64> {
    std::str::from_utf8(&record.value).ok()?.parse().ok()
}

/// Checks that no holder of the lock has written after a later one.
pub(super) fn check_fence(watch: &Watch, sharding: Sharding) -> Result<(), Broken> {
    let events_of = |prefix| {
        let request = Changes { previous: true, ..Changes::of(&Range::prefix(prefix), 0) };
        sharding.all().flat_map(move |shard| watch.oracle(|it| it.changes(shard, &request, u64::MAX)))
    };
    let mut events = [TOKENS, JOB_TOKENS].into_iter().flat_map(events_of);
    let late = events.find(|event| event.previous.as_ref().and_then(number) > number(&event.record));
    let Some(event) = late else { return Ok(()) };
    Err(("fencing", format!("an earlier holder of the lock has written after a later one: {event:?}")))
}
