//! Executes a plan. Each write is conditional, so a key that has changed since the plan was made is left alone.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::UndoError;
use super::plan::{Plan, Seen, Step};
use super::trail::{Guard, Trail};
use crate::client::{Client, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::op::{Compare, Op, OpResult, Relation, Txn};

/// The largest plan that is attempted as a single transaction. The cluster's own limits are usually lower.
const ATOMIC_KEYS: u64 = 8000;
const ATOMIC_BYTES: u64 = 8 << 20;

/// The size of a *part*: one batch of a larger plan. It fits the default limits, with three operations for each key.
const BATCH_KEYS: usize = 341;
const BATCH_BYTES: u64 = 512 << 10;

/// Incomplete parts are sent once their total size across all shards reaches this limit.
const PENDING_BYTES: u64 = 8 << 20;

/// The number of parts after which a trail catches up. Their changes fill a sixth of the smallest history.
const FOLLOW_PARTS: u64 = 8;

/// How long a part is retried while the store is full, and the pause between attempts. Waiting helps because a shard is
/// granted more of its node's space each second.
const FULL_WAIT: Duration = Duration::from_secs(5);
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// The number of changed keys to report by name.
const EXAMPLES: usize = 5;

/// What has been done so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tally {
    pub written: u64,
    /// The number of keys that have changed since the plan, and the first few of them.
    pub changed: u64,
    pub examples: Vec<Bytes>,
    /// The number of written keys that were absent, but may have been created and deleted since the plan.
    pub unchecked: u64,
}

impl Tally {
    /// Returns a warning about the weaker guarantee for the unchecked keys, if there are any.
    pub(crate) fn warning(&self) -> Option<String> {
        (self.unchecked > 0).then(|| {
            format!(
                "the history has lost changes that were made after the plan, so {} of the keys were restored only on \
                 the condition that they were absent. If a client has created and deleted one of them meanwhile, \
                 delete that key again",
                self.unchecked
            )
        })
    }
}

pub(crate) struct Writer<'a> {
    client: &'a Client,
    sharding: Sharding,
    began: Option<Instant>,
    trails: BTreeMap<ShardId, Trail>,
    /// The number of parts written so far.
    parts: u64,
    /// For each shard, the value of `parts` when its trail last caught up.
    followed: BTreeMap<ShardId, u64>,
    /// Whether the whole plan is one transaction.
    pub is_atomic: bool,
    pub tally: Tally,
}

/// The purpose of a pass over the plan.
#[derive(Clone, Copy, PartialEq)]
enum Pass {
    CheckRights,
    Write,
}

/// Returns a condition that never holds, so that a transaction is validated without writing anything.
fn never(step: &Step) -> Compare {
    Compare { result: Relation::Less, ..Compare::version(step.key.clone(), 0) }
}

fn is_too_large(error: &ClerkError) -> bool {
    let ClerkError::Limit { limit, .. } = error else { return false };
    matches!(Exceeded::of(limit), Exceeded::Limit(Limit::TxnOps | Limit::TxnBytes))
}

fn is_full(error: &ClerkError) -> bool {
    matches!(error, ClerkError::Limit { limit, .. } if Exceeded::of(limit).is_store_size())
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
        let mut writer = Writer {
            client,
            sharding: client.sharding().await?,
            began: plan.began,
            trails: BTreeMap::new(),
            parts: 0,
            followed: BTreeMap::new(),
            is_atomic: true,
            tally: Tally::default(),
        };
        if may_fit {
            let steps = writes_of(plan)?;
            let Some(first) = steps.first() else { return Ok(writer) };
            let mut trial = writer.transaction(&steps);
            trial.compare[0] = never(first);
            match client.txn(trial).await.map_err(without_position) {
                Ok(_) => {
                    steps.iter().for_each(|step| writer.expect(writer.shard_of(step), step));
                    return Ok(writer);
                }
                Err(error) if is_too_large(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        writer.is_atomic = false;
        writer.pass(plan, Pass::CheckRights, &|_| {}).await?;
        Ok(writer)
    }

    /// Performs the writes. `progress` receives the number of keys that are done.
    pub(crate) async fn run(&mut self, plan: &mut Plan, progress: &dyn Fn(u64)) -> Result<(), UndoError> {
        if !self.is_atomic {
            return self.pass(plan, Pass::Write, progress).await;
        }
        let mut steps = writes_of(plan)?;
        while !steps.is_empty() {
            if self.client.txn(self.transaction(&steps)).await.map_err(without_position)?.0 {
                self.by_shard(steps).iter().for_each(|(shard, part)| self.note_written(*shard, part));
                break;
            }
            // Drop the changed keys, and retry the rest as one transaction. This terminates, because a changed key is
            // never retried, and the weakest guard for an absent key needs no history.
            for (shard, part) in self.by_shard(std::mem::take(&mut steps)) {
                let holds = self.send(&part, |step| (self.guard(shard, step).conditions(step), None)).await?;
                let (unchanged, failed) = split(part, &holds);
                steps.extend(unchanged);
                steps.extend(self.note_failed(shard, failed).await?);
            }
        }
        Ok(())
    }

    fn shard_of(&self, step: &Step) -> ShardId {
        self.sharding.shard_of(&step.key)
    }

    fn by_shard(&self, steps: Vec<Step>) -> BTreeMap<ShardId, Vec<Step>> {
        let mut by_shard: BTreeMap<ShardId, Vec<Step>> = BTreeMap::new();
        steps.into_iter().for_each(|step| by_shard.entry(self.shard_of(&step)).or_default().push(step));
        by_shard
    }

    fn elapsed_ms(&self) -> u64 {
        self.began.map_or(0, |began| began.elapsed().as_millis() as u64)
    }

    fn transaction(&self, steps: &[Step]) -> Txn {
        let elapsed_ms = self.elapsed_ms();
        let then = steps.iter().map(|step| step.op(elapsed_ms)).collect();
        let compare = steps.iter().flat_map(|step| self.guard(self.shard_of(step), step).conditions(step));
        Txn { compare: compare.collect(), then, or_else: Vec::new() }
    }

    /// Goes through the writes in parts that each concern one shard.
    async fn pass(&mut self, plan: &mut Plan, pass: Pass, progress: &dyn Fn(u64)) -> Result<(), UndoError> {
        let mut items = plan.steps.items()?;
        let mut pending: BTreeMap<ShardId, (Vec<Step>, u64)> = BTreeMap::new();
        let mut pending_bytes = 0;
        loop {
            let next = items.next()?;
            let is_last = next.is_none();
            let mut full = None;
            if let Some(step) = next.filter(Step::is_write) {
                let shard = self.shard_of(&step);
                let (part, bytes) = pending.entry(shard).or_default();
                *bytes += step.bytes();
                pending_bytes += step.bytes();
                part.push(step);
                full = (part.len() >= BATCH_KEYS || *bytes >= BATCH_BYTES).then_some(shard);
            }
            let due = if is_last || pending_bytes >= PENDING_BYTES {
                Vec::from_iter(std::mem::take(&mut pending))
            } else {
                Vec::from_iter(full.and_then(|shard| pending.remove_entry(&shard)))
            };
            for (shard, (part, bytes)) in due {
                pending_bytes -= bytes;
                self.handle(pass, shard, part).await?;
                progress(self.tally.written + self.tally.changed);
            }
            if is_last {
                return Ok(());
            }
        }
    }

    async fn handle(&mut self, pass: Pass, shard: ShardId, mut part: Vec<Step>) -> Result<(), UndoError> {
        if pass == Pass::CheckRights {
            part.iter().for_each(|step| self.expect(shard, step));
            self.send(&part, |step| (vec![never(step)], Some(Op::Delete { key: step.key.clone() }))).await?;
            return Ok(());
        }
        self.parts += 1;
        if let (Some(trail), Some(first)) = (self.trails.get_mut(&shard), part.first()) {
            trail.skip_to(&first.key);
            if self.followed.get(&shard).is_none_or(|at| self.parts >= at + FOLLOW_PARTS) {
                self.followed.insert(shard, self.parts);
                trail.follow().await?;
            }
        }
        while !part.is_empty() {
            let elapsed_ms = self.elapsed_ms();
            let write = |step: &Step| (self.guard(shard, step).conditions(step), Some(step.op(elapsed_ms)));
            let holds = self.send(&part, write).await?;
            let (written, failed) = split(part, &holds);
            self.note_written(shard, &written);
            part = self.note_failed(shard, failed).await?;
        }
        Ok(())
    }

    /// Sends one conditional operation, built by `of`, for each step of a part. Returns whether each step's conditions
    /// held.
    async fn send(
        &self,
        part: &[Step],
        of: impl Fn(&Step) -> (Vec<Compare>, Option<Op>),
    ) -> Result<Vec<bool>, ClerkError> {
        let nested = |step| {
            let (compare, op) = of(step);
            Op::Txn(Box::new(Txn { compare, then: Vec::from_iter(op), or_else: Vec::new() }))
        };
        let mut holds = Vec::new();
        let mut most = part.len();
        let mut waited = Duration::ZERO;
        while holds.len() < part.len() {
            let ops = part[holds.len()..].iter().take(most).map(nested).collect();
            match self.client.batch(ops).await.map_err(without_position) {
                Ok(results) if !results.is_empty() => {
                    holds
                        .extend(results.iter().map(|it| matches!(it, OpResult::Txn { succeeded: true, .. })));
                }
                Ok(_) => return Err(unexpected_response()),
                Err(error) if is_too_large(&error) && most > 1 => most = most.div_ceil(2),
                Err(error) if is_full(&error) && waited < FULL_WAIT => {
                    waited += FULL_PAUSE;
                    tokio::time::sleep(FULL_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(holds)
    }

    /// Adds a step to its shard's trail if the key is absent. Steps must be added in key order.
    fn expect(&mut self, shard: ShardId, step: &Step) {
        if let Seen::AbsentAt(seen) = step.seen {
            let new = || Trail::new(self.client.with_shard(shard), &step.key, seen);
            self.trails.entry(shard).or_insert_with(new).extend(&step.key, seen);
        }
    }

    fn guard(&self, shard: ShardId, step: &Step) -> Guard {
        self.trails.get(&shard).map_or(Guard::Planned, |trail| trail.guard(step, self.is_atomic))
    }

    fn note_written(&mut self, shard: ShardId, steps: &[Step]) {
        self.tally.written += steps.len() as u64;
        self.tally.unchecked +=
            steps.iter().filter(|step| self.guard(shard, step) == Guard::Absent).count() as u64;
    }

    /// Counts the steps whose conditions failed because their keys changed. The condition of an absent key also fails
    /// if the history has dropped its revision. Returns such steps, to be retried with a new guard.
    async fn note_failed(&mut self, shard: ShardId, mut failed: Vec<Step>) -> Result<Vec<Step>, UndoError> {
        let mut again = Vec::new();
        let guards = Vec::from_iter(failed.iter().map(|step| self.guard(shard, step)));
        if let Some(trail) = self.trails.get_mut(&shard)
            && let Some(absent) = failed.iter().find(|step| matches!(step.seen, Seen::AbsentAt(_)))
        {
            trail.check_history(&absent.key).await?;
            let is_outdated = failed.iter().zip(guards).map(|(step, guard)| trail.is_outdated(step, guard));
            let is_outdated = Vec::from_iter(is_outdated);
            (again, failed) = split(failed, &is_outdated);
        }
        self.tally.changed += failed.len() as u64;
        let wanted = EXAMPLES - self.tally.examples.len();
        self.tally.examples.extend(failed.into_iter().take(wanted).map(|step| step.key));
        Ok(again)
    }
}

/// Returns the steps whose flag is set, and the others.
fn split(steps: Vec<Step>, flags: &[bool]) -> (Vec<Step>, Vec<Step>) {
    let mut flags = flags.iter();
    steps.into_iter().partition(|_| flags.next() == Some(&true))
}

#[cfg(test)]
mod tests;
