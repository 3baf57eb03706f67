//! The clients of a simulation: each makes random calls and records the answers.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::watch::Watch;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, Compare, Lifetime, Op, OpResult, Range, Reply, Txn, Version};
use crate::logic::kv::quoted;
use crate::logic::verify::{self, Answer, Operation};
use crate::messages::client::Consistency;

/// The client's deadline for a call.
pub(super) const DEADLINE: Duration = Duration::from_secs(20);

/// The key that clients lock with leases.
const LOCK: Bytes = Bytes::from_static(b"lock");

/// The prefix of the other keys that expire.
pub(super) const EXPIRING: &str = "lease/";

/// A completed call.
#[derive(Clone, Debug)]
pub struct Call {
    /// The number of the client.
    pub client: u32,
    /// When the call began, since the start of the simulation.
    pub begun: Duration,
    /// When the call ended.
    pub ended: Duration,
    /// The number of events before the call began, where every begin and end of a call is an event.
    pub before: u64,
    /// The number of events before the call ended. This orders events at the same instant.
    pub after: u64,
    /// The command.
    pub command: Command,
    /// The reply or error.
    pub reply: Result<Reply, ClerkError>,
}

impl Call {
    /// The result, if the call succeeded.
    pub fn result(&self) -> Option<&OpResult> {
        self.reply.as_ref().ok().map(|reply| &reply.result)
    }

    /// Converts the call for the linearizability check, with event numbers as times. Returns `None` for calls that
    /// involve leases, which are not checked.
    fn operation(&self) -> Option<Operation> {
        if !matches!(self.command, Command::Do(_) | Command::Txn(_))
            || self.command.ops().any(|op| *op.key() == LOCK || op.key().starts_with(EXPIRING.as_bytes()))
        {
            return None;
        }
        let client = self.client.into();
        let command = self.command.clone();
        let answer = Answer::of(&self.reply);
        Some(Operation { client, call: self.before, returned: self.after, command, answer })
    }
}

/// The behaviour of the clients.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadOptions {
    /// The maximum pause between two calls.
    pub think: Duration,
    /// Whether clients lock keys with leases.
    pub leases: bool,
    /// Whether clients also read from the leader's lease.
    pub lease_reads: bool,
    /// The number of bytes added to each value, so that snapshots happen sooner.
    pub padding: usize,
}

/// Makes a call and records it.
///
/// # Errors
/// See [`Client`].
pub async fn call(
    watch: &Watch,
    number: u32,
    client: &Client,
    command: Command,
) -> Result<Reply, ClerkError> {
    let (begun, before) = watch.event();
    let reply = match &command {
        Command::Do(op) if op.is_read() => client.read(op.clone()).await,
        command => client.write(command.clone()).await,
    };
    let (ended, after) = watch.event();
    watch.call(Call { client: number, begun, ended, before, after, command, reply: reply.clone() });
    reply
}

/// Checks that the history is linearizable: that a store which executes one command at a time could have given the same
/// answers.
///
/// # Errors
/// A message, if the history is not linearizable or could not be checked completely.
pub fn check_history(calls: &[Call]) -> Result<(), String> {
    check_history_of(calls, None)
}

/// Like [`check_history`], with the number of shards if the checker is to know it.
pub(super) fn check_history_of(calls: &[Call], shards: Option<u32>) -> Result<(), String> {
    let operations: Vec<_> = calls.iter().filter_map(Call::operation).collect();
    let report = match shards {
        Some(shards) => verify::check_with_shards(operations.clone(), shards, verify::DEFAULT_BUDGET)?,
        None => verify::check(operations.clone(), verify::DEFAULT_BUDGET)?,
    };
    if let Some(violation) = report.violations.first() {
        let concerned = violation.operations.iter().take(4).filter_map(|number| {
            let place = usize::try_from(*number).ok()?.checked_sub(1)?;
            operations.get(place).map(|operation| format!("; {operation}"))
        });
        return Err(format!("{}{}", violation.why, concerned.collect::<String>()));
    }
    match report.undecided.first() {
        Some(keys) => Err(format!("the linearizability check did not finish for {keys:?}")),
        None => Ok(()),
    }
}

/// A client that makes random calls.
pub struct WorkloadClient {
    number: u32,
    client: Client,
    watch: Watch,
    options: WorkloadOptions,
    random: fastrand::Rng,
    /// Makes its values unique.
    count: u64,
    /// The last known versions, for conditional puts.
    seen: [Version; 3],
}

impl WorkloadClient {
    /// Starts a client.
    ///
    /// # Errors
    /// See [`Cluster::client`].
    pub async fn new(
        cluster: &Cluster,
        number: u32,
        options: WorkloadOptions,
    ) -> Result<WorkloadClient, ClerkError> {
        let client = cluster.client(&format!("c{number}"), |o| o.deadline = Some(DEADLINE)).await?;
        let watch = cluster.watch().clone();
        let random = fastrand::Rng::with_seed(cluster.random());
        Ok(WorkloadClient { number, client, watch, options, random, count: 0, seen: [0; 3] })
    }

    /// Makes calls until `stopped` is set.
    pub async fn run(mut self, stopped: Rc<Cell<bool>>) {
        while !stopped.get() {
            let longest = self.options.think.as_millis() as u64;
            sleep(Duration::from_millis(self.random.u64(0..=longest))).await;
            match self.random.u8(0..20) {
                0..5 => self.read().await,
                5..10 => self.put().await,
                10..13 => self.put_if().await,
                13..17 => self.append().await,
                17 => self.delete().await,
                _ if self.options.leases => self.hold_lock().await,
                _ => self.read().await,
            }
        }
    }

    fn value(&mut self) -> Bytes {
        self.count += 1;
        let value = format!("{}.{}", self.number, self.count);
        Bytes::from(format!("{value:-<width$}", width = value.len() + self.options.padding))
    }

    fn versioned_key(&mut self) -> (usize, Bytes) {
        let which = self.random.usize(0..self.seen.len());
        (which, Bytes::from(format!("key{which}")))
    }

    /// Changes every minute, so that values do not grow forever.
    fn log_key(&mut self) -> Bytes {
        let minute = self.watch.now().as_secs() / 60;
        Bytes::from(format!("log{minute}-{}", self.random.u8(0..2)))
    }

    async fn call(&self, command: Command) -> Result<Reply, ClerkError> {
        call(&self.watch, self.number, &self.client, command).await
    }

    async fn read(&mut self) {
        let (which, key) = match self.random.u8(0..4) {
            0 => (None, self.log_key()),
            1 => (None, Bytes::from_static(b"gone")),
            _ => {
                let (which, key) = self.versioned_key();
                (Some(which), key)
            }
        };
        let consistency = if self.options.lease_reads && self.random.bool() {
            Consistency::Lease
        } else if self.random.bool() {
            Consistency::Replica
        } else {
            Consistency::Linearizable
        };
        let client = self.client.with_consistency(consistency);
        let reply = call(&self.watch, self.number, &client, Command::Do(Op::Get { key })).await;
        if let (Some(which), Ok(Reply { result: OpResult::Record(found), .. })) = (which, reply) {
            self.seen[which] = found.map_or(0, |found| found.version);
        }
    }

    async fn put(&mut self) {
        let (which, key) = self.versioned_key();
        let put = Op::put(key, self.value());
        if let Ok(Reply { result: OpResult::Version(version), .. }) = self.call(Command::Do(put)).await {
            self.seen[which] = version;
        }
    }

    async fn put_if(&mut self) {
        let (which, key) = self.versioned_key();
        let compare = Compare::version(key.clone(), self.seen[which]);
        let look = Op::Range(Range::version_of(&key));
        let txn = Txn { compare: vec![compare], then: vec![Op::put(key, self.value())], or_else: vec![look] };
        let reply = self.call(Command::Txn(txn)).await;
        let Ok(Reply { result: OpResult::Txn { results, .. }, .. }) = reply else { return };
        match results.first() {
            Some(OpResult::Version(version)) => self.seen[which] = *version,
            Some(OpResult::Records { records, .. }) => {
                self.seen[which] = records.first().map_or(0, |record| record.version);
            }
            _ => {}
        }
    }

    async fn append(&mut self) {
        self.count += 1;
        let value = Bytes::from(format!("{}.{};", self.number, self.count));
        let key = self.log_key();
        let _ = self.call(Command::Do(Op::Append { key, value })).await;
    }

    async fn delete(&mut self) {
        let key = Bytes::from_static(b"gone");
        let op = if self.random.bool() { Op::Delete { key } } else { Op::put(key, self.value()) };
        let _ = self.call(Command::Do(op)).await;
    }

    /// Locks a key with a lease, keeps it for a while, and then revokes the lease or lets it expire.
    async fn hold_lock(&mut self) {
        let Ok(sharding) = self.client.sharding().await else { return };
        let grant = Command::Grant { ttl_ms: self.random.u64(500..4000), window: 0 };
        let client = self.client.with_shard(sharding.shard_of(&LOCK));
        let reply = call(&self.watch, self.number, &client, grant).await;
        let Ok(Reply { result: OpResult::Lease { lease, .. }, .. }) = reply else { return };
        let take = Op::Put { key: LOCK, value: self.value(), lifetime: Lifetime::Lease(lease) };
        let txn = Txn { compare: vec![Compare::version(LOCK, 0)], then: vec![take], ..Txn::default() };
        let reply = self.call(Command::Txn(txn)).await;
        if !matches!(reply, Ok(Reply { result: OpResult::Txn { succeeded: true, .. }, .. })) {
            return;
        }
        for _ in 0..self.random.u8(0..4) {
            sleep(Duration::from_millis(self.random.u64(0..1500))).await;
            if self.call(Command::Renew { lease }).await.is_err() {
                return;
            }
        }
        if self.random.bool() {
            let _ = self.call(Command::Revoke { lease }).await;
        }
    }
}

/// Reads every key that was used. `client` should have a long deadline.
///
/// # Errors
/// A message, if a key cannot be read.
pub async fn read_all(watch: &Watch, client: &Client) -> Result<(), String> {
    let calls = watch.calls();
    let keys: BTreeSet<&Bytes> = calls.iter().flat_map(|call| call.command.ops().map(Op::key)).collect();
    for key in keys {
        let reply = call(watch, 0, client, Command::Do(Op::Get { key: key.clone() })).await;
        reply.map_err(|error| format!("cannot read {} after the last fault: {error}", quoted(key)))?;
    }
    Ok(())
}
