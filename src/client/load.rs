//! Loads records with their versions and revisions into an empty shard, for restores and imports, and keeps the
//! source of a copy from changing.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{Client, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::Succession;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::op::{
    Command, LoadStatus, LoadStep, LoadedLease, Op, OpResult, Range, Record, Reply, Revision,
};

/// The size of a write: its keys and values in bytes, unless one record is larger, and its records and leases.
const WRITE_BYTES: usize = 1 << 20;
const WRITE_ITEMS: usize = 4096;

/// The least time that a step may take. Some of them look at all keys.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a write waits for the limit of its store to rise, and how often it tries meanwhile. A store gets a share of
/// the free space of its nodes about once a second, and the report of a node counts for five.
const SPACE_TIMEOUT: Duration = Duration::from_secs(8);
const SPACE_INTERVAL: Duration = Duration::from_millis(250);

/// Repeats a write for some time while the disk or the memory of a node limits its store.
pub(crate) async fn waiting_for_space<T, F: Future<Output = Result<T, ClerkError>>>(
    write: impl Fn() -> F,
) -> Result<T, ClerkError> {
    let mut refused_at = None;
    loop {
        let outcome = write().await;
        let lacks_space = match &outcome {
            Err(ClerkError::Limit { limit, .. }) => Exceeded::of(limit) == Exceeded::Capacity,
            // That is what a limit becomes after an attempt without an answer. The same write does no harm twice.
            Err(ClerkError::Maybe) => true,
            _ => false,
        };
        if !lacks_space
            || refused_at.get_or_insert_with(Instant::now).elapsed() >= SPACE_TIMEOUT
            || mutant!(GivesUpOnPassingLimits)
        {
            return outcome;
        }
        sleep(SPACE_INTERVAL).await;
    }
}

/// A load that has begun. The shard stays closed if it is dropped.
pub(crate) struct Loader {
    client: Client,
    attempt: u64,
    writes: u64,
    leases: Vec<LoadedLease>,
    records: Vec<Record>,
    bytes: usize,
}

impl Client {
    pub(crate) async fn load_status(&self, shard: ShardId) -> Result<LoadStatus, ClerkError> {
        match self.with_shard(shard).read(Op::LoadStatus).await?.result {
            OpResult::LoadStatus(status) => Ok(*status),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the state of the last load of each shard.
    pub(crate) async fn load_statuses(&self) -> Result<Vec<LoadStatus>, ClerkError> {
        try_join_all(self.sharding().await?.all().map(|shard| self.load_status(shard))).await
    }

    /// Stops or resumes all changes of keys and leases. After an error, some shards may have switched.
    pub(crate) async fn set_read_only(&self, on: bool) -> Result<(), ClerkError> {
        self.set_read_only_at(self.sharding().await?.all().collect(), on).await
    }

    /// Like [`set_read_only`](Self::set_read_only), for some shards.
    pub(crate) async fn set_read_only_at(&self, shards: Vec<ShardId>, on: bool) -> Result<(), ClerkError> {
        let switch = async |shard| self.with_shard(shard).write(Command::SetReadOnly { on }).await.map(drop);
        join_all(shards.into_iter().map(switch)).await.into_iter().collect()
    }

    /// Executes a step that hands the role of a cluster over to its copy, or back.
    pub(crate) async fn hand_over(&self, shard: ShardId, step: Succession) -> Result<(), ClerkError> {
        self.with_shard(shard).write(Command::Succession(Box::new(step))).await.map(drop)
    }

    /// Closes a shard without keys, or replaces its unfinished load. `backup` is 0 for an import.
    pub(crate) async fn begin_load(&self, shard: ShardId, backup: u64) -> Result<Loader, ClerkError> {
        let client = self.with_shard(shard).with_deadline(self.deadline.map(|time| time.max(STEP_TIMEOUT)));
        let leases = Vec::new();
        let records = Vec::new();
        let loader = Loader { client, attempt: fastrand::u64(1..), writes: 0, leases, records, bytes: 0 };
        loader.step(LoadStep::Begin { backup }).await?;
        Ok(loader)
    }
}

impl Loader {
    /// Continues the load with the credentials of another client.
    pub(crate) fn continued_by(self, client: &Client) -> Loader {
        let client = Client { runtime: client.runtime.clone(), token: client.token.clone(), ..self.client };
        Loader { client, ..self }
    }

    async fn step(&self, step: LoadStep) -> Result<Reply, ClerkError> {
        self.client.write(Command::Load { attempt: self.attempt, step: Box::new(step) }).await
    }

    async fn make_space(&mut self, bytes: usize) -> Result<(), ClerkError> {
        if self.bytes + bytes > WRITE_BYTES || self.leases.len() + self.records.len() >= WRITE_ITEMS {
            self.flush().await?;
        }
        self.bytes += bytes;
        Ok(())
    }

    pub(crate) async fn add_lease(&mut self, lease: LoadedLease) -> Result<(), ClerkError> {
        self.make_space(0).await?;
        self.leases.push(lease);
        Ok(())
    }

    /// Adds or replaces a record, or removes it if its version is 0.
    pub(crate) async fn add_record(&mut self, record: Record) -> Result<(), ClerkError> {
        self.make_space(record.payload()).await?;
        self.records.push(record);
        Ok(())
    }

    /// Writes what was added.
    pub(crate) async fn flush(&mut self) -> Result<(), ClerkError> {
        if !self.leases.is_empty() || !self.records.is_empty() {
            self.writes += 1;
            self.bytes = 0;
            let leases = std::mem::take(&mut self.leases);
            let records = std::mem::take(&mut self.records);
            let write = LoadStep::Write { number: self.writes, leases, records };
            waiting_for_space(|| self.step(write.clone())).await?;
        }
        Ok(())
    }

    /// Reads a page of the shard, without the keys of the cluster itself, and advances `rest` past it.
    pub(crate) async fn read(&mut self, rest: &mut Option<Range>) -> Result<Option<Vec<Record>>, ClerkError> {
        let Some(range) = rest.take() else { return Ok(None) };
        self.flush().await?;
        let page = Range { max_keys: WRITE_ITEMS as u32, max_bytes: WRITE_BYTES as u32, ..range.clone() };
        let OpResult::Records { mut records, next } = self.step(LoadStep::Read(page)).await?.result else {
            return Err(unexpected_response());
        };
        *rest = (!next.is_empty()).then_some(Range { start: next, ..range });
        records.retain(|record| !record.key.starts_with(RESERVED_KEYS.as_bytes()));
        Ok(Some(records))
    }

    /// Opens the shard above this revision, and returns its revision.
    pub(crate) async fn open(mut self, after: Revision) -> Result<Revision, ClerkError> {
        self.flush().await?;
        Ok(self.step(LoadStep::Open { after }).await?.revision)
    }
}
