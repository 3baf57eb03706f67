//! Carries a plan out. Each write has a condition, so a key that has changed since the plan stays as it is.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use super::UndoError;
use super::plan::{Plan, Seen, Step};
use crate::client::{Client, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::op::{Audit, Compare, Op, OpResult, Range, Relation, Txn};

/// The largest plan that is offered to the cluster as one transaction. Its own limits are usually lower.
const ATOMIC_KEYS: u64 = 8000;
const ATOMIC_BYTES: u64 = 8 << 20;

/// The size of a part of a larger plan. It fits the default limits, with three operations for each key.
const BATCH_KEYS: usize = 341;
const BATCH_BYTES: u64 = 512 << 10;

/// The size of the unfinished parts of all shards at which they are sent.
const PENDING_BYTES: u64 = 8 << 20;

/// The number of changed keys that are named.
const EXAMPLES: usize = 5;

/// What has been done so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tally {
    pub written: u64,
    /// The number of keys that have changed since the plan, and the first few of them.
    pub changed: u64,
    pub examples: Vec<Bytes>,
}

pub(crate) struct Writer<'a> {
    client: &'a Client,
    began: Option<Instant>,
    /// Whether the whole plan is one transaction.
    pub is_atomic: bool,
    pub tally: Tally,
}

/// What is done with the parts of a plan.
#[derive(Clone, Copy, PartialEq)]
enum Pass {
    CheckRights,
    Write,
}

/// Returns a condition that never holds, so that a transaction is only checked.
fn never(step: &Step) -> Compare {
    Compare { result: Relation::Less, ..Compare::version(step.key.clone(), 0) }
}

fn is_too_large(error: &ClerkError) -> bool {
    let ClerkError::Limit { limit, .. } = error else { return false };
    matches!(Exceeded::of(limit), Exceeded::Limit(Limit::TxnOps | Limit::TxnBytes))
}

fn writes_of(plan: &mut Plan) -> Result<Vec<Step>, UndoError> {
    let mut items = plan.steps.items()?;
    let mut writes = Vec::new();
    while let Some(step) = items.next()? {
        writes.extend(Some(step).filter(Step::is_write));
    }
    Ok(writes)
}

impl<'a> Writer<'a> {
    /// Checks that the user may make all writes of a plan, and whether they fit into one transaction. No key changes.
    pub(crate) async fn prepare(client: &'a Client, plan: &mut Plan) -> Result<Writer<'a>, UndoError> {
        let may_fit = plan.writes() <= ATOMIC_KEYS && plan.bytes <= ATOMIC_BYTES;
        let mut writer = Writer { client, began: plan.began, is_atomic: true, tally: Tally::default() };
        if may_fit {
            let steps = writes_of(plan)?;
            let Some(first) = steps.first() else { return Ok(writer) };
            let mut trial = writer.transaction(&steps);
            trial.compare[0] = never(first);
            match client.txn(trial).await.map_err(without_position) {
                Ok(_) => return Ok(writer),
                Err(error) if is_too_large(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        writer.is_atomic = false;
        writer.pass(plan, Pass::CheckRights, &|_| {}).await?;
        Ok(writer)
    }

    /// Makes the writes. `progress` gets the number of keys that are done.
    pub(crate) async fn run(&mut self, plan: &mut Plan, progress: &dyn Fn(u64)) -> Result<(), UndoError> {
        if !self.is_atomic {
            return self.pass(plan, Pass::Write, progress).await;
        }
        let mut steps = writes_of(plan)?;
        while !steps.is_empty() {
            if self.client.txn(self.transaction(&steps)).await.map_err(without_position)?.0 {
                self.tally.written = steps.len() as u64;
                break;
            }
            // The rest is again one transaction. A changed key never passes again, so this ends.
            let sharding = self.client.sharding().await?;
            let mut by_shard: BTreeMap<ShardId, Vec<Step>> = BTreeMap::new();
            for step in std::mem::take(&mut steps) {
                let shard = sharding.shard_of(&self.client.key_in_store(step.key.clone()));
                by_shard.entry(shard).or_default().push(step);
            }
            for part in by_shard.into_values() {
                let holds = self.send(&part, |step| (step.condition(), None)).await?;
                self.note_changed(&part, &holds).await?;
                steps.extend(part.into_iter().zip(holds).filter(|(_, holds)| *holds).map(|(step, _)| step));
            }
        }
        Ok(())
    }

    fn elapsed_ms(&self) -> u64 {
        self.began.map_or(0, |began| began.elapsed().as_millis() as u64)
    }

    fn transaction(&self, steps: &[Step]) -> Txn {
        let elapsed_ms = self.elapsed_ms();
        let then = steps.iter().map(|step| step.op(elapsed_ms)).collect();
        Txn { compare: steps.iter().map(Step::condition).collect(), then, or_else: Vec::new() }
    }

    /// Goes through the writes in parts that each concern one shard.
    async fn pass(&mut self, plan: &mut Plan, pass: Pass, progress: &dyn Fn(u64)) -> Result<(), UndoError> {
        let sharding = self.client.sharding().await?;
        let mut items = plan.steps.items()?;
        let mut pending: BTreeMap<ShardId, (Vec<Step>, u64)> = BTreeMap::new();
        let mut pending_bytes = 0;
        loop {
            let next = items.next()?;
            let is_last = next.is_none();
            let mut full = None;
            if let Some(step) = next.filter(Step::is_write) {
                let shard = sharding.shard_of(&self.client.key_in_store(step.key.clone()));
                let (part, bytes) = pending.entry(shard).or_default();
                *bytes += step.bytes();
                pending_bytes += step.bytes();
                part.push(step);
                full = (part.len() >= BATCH_KEYS || *bytes >= BATCH_BYTES).then_some(shard);
            }
            let due = if is_last || pending_bytes >= PENDING_BYTES {
                Vec::from_iter(std::mem::take(&mut pending).into_values())
            } else {
                Vec::from_iter(full.and_then(|shard| pending.remove(&shard)))
            };
            for (part, bytes) in due {
                pending_bytes -= bytes;
                self.handle(pass, &part).await?;
                progress(self.tally.written + self.tally.changed);
            }
            if is_last {
                return Ok(());
            }
        }
    }

    async fn handle(&mut self, pass: Pass, part: &[Step]) -> Result<(), UndoError> {
        if pass == Pass::CheckRights {
            self.send(part, |step| (never(step), Some(Op::Delete { key: step.key.clone() }))).await?;
            return Ok(());
        }
        let elapsed_ms = self.elapsed_ms();
        let holds = self.send(part, |step| (step.condition(), Some(step.op(elapsed_ms)))).await?;
        self.tally.written += holds.iter().filter(|holds| **holds).count() as u64;
        self.note_changed(part, &holds).await
    }

    /// Sends a condition and its write for each of some keys in one shard. Returns which conditions have held.
    async fn send(
        &self,
        part: &[Step],
        of: impl Fn(&Step) -> (Compare, Option<Op>),
    ) -> Result<Vec<bool>, ClerkError> {
        let nested = |step| {
            let (compare, op) = of(step);
            Op::Txn(Box::new(Txn { compare: vec![compare], then: Vec::from_iter(op), or_else: Vec::new() }))
        };
        let mut holds = Vec::new();
        let mut most = part.len();
        while holds.len() < part.len() {
            let ops = part[holds.len()..].iter().take(most).map(nested).collect();
            match self.client.batch(ops).await.map_err(without_position) {
                Ok(results) if !results.is_empty() => {
                    holds
                        .extend(results.iter().map(|it| matches!(it, OpResult::Txn { succeeded: true, .. })));
                }
                Ok(_) => return Err(unexpected_response()),
                Err(error) if is_too_large(&error) && most > 1 => most /= 2,
                Err(error) => return Err(error),
            }
        }
        Ok(holds)
    }

    /// Counts the keys whose conditions have failed. That of an absent key also fails when the history has lost the
    /// revision of the plan. It may not have changed then, so that is an error.
    async fn note_changed(&mut self, part: &[Step], holds: &[bool]) -> Result<(), UndoError> {
        let failed = || part.iter().zip(holds).filter(|(_, holds)| !**holds).map(|(step, _)| step);
        let absent = failed().filter_map(|step| match step.seen {
            Seen::AbsentAt(revision) => Some((revision, &step.key)),
            Seen::Modified(_) => None,
        });
        if let Some((seen, key)) = absent.min() {
            let Range { start, end, .. } = Range::version_of(key);
            for reader in self.client.audits(Audit { start, end, ..Audit::default() }).await? {
                let oldest = reader.reach().await?.oldest;
                if oldest > seen {
                    return Err(UndoError::RevisionLost { shard: reader.shard, oldest });
                }
            }
        }
        self.tally.changed += failed().count() as u64;
        let wanted = EXAMPLES - self.tally.examples.len();
        self.tally.examples.extend(failed().take(wanted).map(|step| step.key.clone()));
        Ok(())
    }
}
