//! The coordinator's data in the store.
//!
//! ```text
//! coordinator              the active coordinator's node; the version of this key is the fencing token
//! job/0000000007/head      written last when a job is created, and deleted first
//! job/0000000007/plan/3    a piece of the plan (MessagePack)
//! job/0000000007/log/12    records with their times (MessagePack)
//! file/9f27.../0000000003  a chunk of shipped files, by the ID of the upload
//! ```
//!
//! Numbers in keys have ten digits, so that their alphabetical order is the numerical order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::actors::common::store::{JOURNAL_PREFIX, LocalStore, StoreError};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::{Op, Range, Version};
use crate::logic::mapreduce::job::{MAX_REDUCERS, Plan};
use crate::logic::mapreduce::record::{JobEvent, JobId};
use crate::logic::messagepack::from_slice;

/// The prefix of all keys of MapReduce.
pub const PREFIX: &str = JOURNAL_PREFIX;

/// The size of a piece of a plan, and the approximate maximum size of a value with records. Only a single record with
/// very many counters may be larger.
const PIECE_BYTES: usize = 256 << 10;
/// The maximum number of pieces, and of deletions, in a transaction.
const PIECES_PER_BATCH: usize = 4;
const DELETES_PER_BATCH: usize = 64;
/// The smallest valid settings for the store's limits. With lower limits, the store would reject the coordinator's
/// writes, and jobs would make no progress.
pub const MIN_STORE_LIMITS: [(&str, i64); 4] = [
    ("max_key_bytes", 64),
    ("max_value_bytes", 512 << 10),
    ("max_txn_bytes", 2 << 20),
    ("max_txn_ops", DELETES_PER_BATCH as i64 + 1),
];
/// The maximum number of pieces of a plan. A plan must fit into a frame and into memory.
const MAX_PIECES: usize = 32;

/// What overwrites the values of a job's environment.
const ERASED: u8 = b'*';

/// A job in the store.
#[derive(Clone, Debug)]
pub struct StoredJob {
    /// Its header. It has default values if it cannot be read.
    pub head: JobHeader,
    /// Its plan and records.
    pub contents: Result<(Plan, Vec<JobEvent>), Unreadable>,
    /// Its records as they are in the store.
    pub history: History,
}

/// A job whose plan or records cannot be read. A newer version may have written them, or they are damaged.
#[derive(Clone, Debug)]
pub struct Unreadable {
    /// The error.
    pub why: String,
    /// Whether the job was cancelled.
    pub cancelled: bool,
}

/// The records of a job, with their times in milliseconds since the Unix epoch.
///
/// They are kept as they are in the store, which takes a fraction of the memory of decoded records.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The values in the store, each with the number of records that it contains; 0 if the value is unreadable.
    values: Vec<(usize, Bytes)>,
    bytes: usize,
}

impl History {
    /// Returns the number of values.
    pub fn values(&self) -> u64 {
        self.values.len() as u64
    }

    /// Returns the size of all values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the time of the last record. 0: there is none, or it is unreadable.
    pub fn last_time(&self) -> u64 {
        let last = self.values.last().and_then(|(_, value)| from_slice::<Vec<(u64, JobEvent)>>(value).ok());
        last.and_then(|records| records.last().map(|(time, _)| *time)).unwrap_or_default()
    }

    /// Adds new values.
    pub fn extend(&mut self, other: History) {
        self.bytes += other.bytes;
        self.values.extend(other.values);
    }

    fn push(&mut self, records: usize, value: Bytes) {
        self.bytes += value.len();
        self.values.push((records, value));
    }

    /// Returns up to `most` records after the first `skip`, and whether there are more. Omits unreadable records.
    pub fn page(&self, mut skip: usize, most: usize) -> (Vec<(u64, JobEvent)>, bool) {
        let mut page = Vec::new();
        for (count, value) in &self.values {
            if page.len() > most {
                break;
            }
            if *count <= skip {
                skip -= count;
            } else {
                let records: Vec<(u64, JobEvent)> = from_slice(value).unwrap_or_default();
                page.extend(records.into_iter().skip(skip));
                skip = 0;
            }
        }
        let more = page.len() > most;
        page.truncate(most);
        (page, more)
    }
}

/// The header of a job. The job exists if its header does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHeader {
    /// The token with which it was submitted.
    pub token: u64,
    /// When it was submitted, in milliseconds since the Unix epoch.
    pub submitted_ms: u64,
    /// The number of pieces of its plan.
    pub pieces: u64,
}

/// Gives the active coordinator access to its data.
#[derive(Clone)]
pub struct Journal {
    store: LocalStore,
    /// The version of the coordinator key when this coordinator became active.
    token: Version,
}

impl Journal {
    /// Makes this node the active coordinator. All writes of earlier coordinators fail from now on.
    ///
    /// # Errors
    /// When another node does the same at this moment, or the store is unavailable.
    pub async fn acquire(store: LocalStore, node: NodeId) -> Result<Journal, StoreError> {
        let known = store.get(coordinator_key()).await?.map_or(0, |record| record.version);
        store.change((coordinator_key(), known), vec![Op::put(coordinator_key(), node.to_string())]).await?;
        Ok(Journal { store, token: known + 1 })
    }

    /// Returns the fencing token, which is higher than that of every earlier coordinator.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns all jobs, and the highest of their numbers. Removes jobs that were only partly created or deleted
    /// when a coordinator failed.
    ///
    /// # Errors
    /// When the store is unavailable, or another coordinator has become active.
    pub async fn load(&self) -> Result<(BTreeMap<JobId, StoredJob>, JobId), StoreError> {
        let records = self.store.scan(Range::prefix(key("job/"))).await?;
        let mut parts: BTreeMap<JobId, Vec<(String, Bytes)>> = BTreeMap::new();
        for record in records {
            if let Some((job, name)) = parse_key(&record.key) {
                parts.entry(job).or_default().push((name, record.value));
            }
        }
        let mut jobs = BTreeMap::new();
        for (job, parts) in parts {
            match decode_job(&parts) {
                Some(stored) => {
                    if let Err(Unreadable { why, cancelled: false }) = &stored.contents {
                        tracing::error!(%job, why, "cannot read a job from the store; its files are kept");
                    }
                    jobs.insert(job, stored);
                }
                None => self.remove(job).await?,
            }
        }
        let highest = jobs.last_key_value().map_or(JobId(0), |(job, _)| *job);
        Ok((jobs, highest))
    }

    /// Creates a job: first writes the pieces of its plan, then its header.
    ///
    /// # Errors
    /// When the store is unavailable, or another coordinator has become active.
    pub async fn create(&self, job: JobId, head: &JobHeader, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        self.put_numbered(&job_key(job, "plan/"), 0, pieces).await?;
        self.write(vec![Op::put(job_key(job, "head"), encode(head))]).await
    }

    /// Appends records of a job, starting with value number `next`. Returns the new values.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub async fn append(
        &self,
        job: JobId,
        next: u64,
        records: Vec<(u64, JobEvent)>,
    ) -> Result<History, StoreError> {
        let history = encode_records(records);
        let values = history.values.iter().map(|(_, value)| value.clone()).collect();
        self.put_numbered(&job_key(job, "log/"), next, values).await?;
        Ok(history)
    }

    /// Writes values to keys that consist of a prefix and a number, starting with `first`.
    async fn put_numbered(&self, prefix: &str, first: u64, values: Vec<Bytes>) -> Result<(), StoreError> {
        let put = |(value, number)| Op::put(format!("{prefix}{number:010}"), value);
        let puts: Vec<Op> = values.into_iter().zip(first..).map(put).collect();
        for batch in puts.chunks(PIECES_PER_BATCH) {
            self.write(batch.to_vec()).await?;
        }
        Ok(())
    }

    /// Overwrites the values of the environment in the stored plan of a job. They keep their lengths, so that only
    /// their own pieces change, and an interruption leaves a plan that can be read.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub async fn erase_environment(&self, job: JobId, plan: &Plan) -> Result<(), StoreError> {
        let pieces = self.store.scan(Range::prefix(job_key(job, "plan/"))).await?;
        let mut bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.value.iter().copied()).collect();
        erase(&mut bytes, &plan.setup.job.environment);
        let mut rest = Bytes::from(bytes);
        let changed = pieces.into_iter().filter_map(|piece| {
            let value = rest.split_to(piece.value.len());
            (value != piece.value).then(|| Op::put(piece.key, value))
        });
        for batch in Vec::from_iter(changed).chunks(PIECES_PER_BATCH) {
            self.write(batch.to_vec()).await?;
        }
        Ok(())
    }

    /// Deletes a job. The header is deleted first, so that the job never exists in part.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub async fn remove(&self, job: JobId) -> Result<(), StoreError> {
        // Keys are deleted in order, and `head` sorts before the other keys of the job.
        self.delete_prefix(job_key(job, "").into()).await
    }

    /// Stores a chunk of shipped files.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub async fn put_chunk(&self, upload: u64, chunk: u32, bytes: Bytes) -> Result<(), StoreError> {
        self.write(vec![Op::put(chunk_key(upload, chunk), bytes)]).await
    }

    /// Returns a chunk of shipped files, if it exists.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn chunk(&self, upload: u64, chunk: u32) -> Result<Option<Bytes>, StoreError> {
        Ok(self.store.get(chunk_key(upload, chunk)).await?.map(|record| record.value))
    }

    /// Returns the uploads that have chunks in the store.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn uploads(&self) -> Result<BTreeSet<u64>, StoreError> {
        let records = self.store.scan(keys_below(key("file/"))).await?;
        Ok(records.iter().filter_map(|record| parse_upload(&record.key)).collect())
    }

    /// Deletes an upload of shipped files.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub async fn remove_upload(&self, upload: u64) -> Result<(), StoreError> {
        self.delete_prefix(key(&format!("file/{upload:016x}/"))).await
    }

    /// Deletes all keys with this prefix, in order.
    async fn delete_prefix(&self, prefix: Bytes) -> Result<(), StoreError> {
        let records = self.store.scan(keys_below(prefix)).await?;
        for batch in records.chunks(DELETES_PER_BATCH) {
            self.write(batch.iter().map(|record| Op::Delete { key: record.key.clone() }).collect()).await?;
        }
        Ok(())
    }

    /// Executes the operations, unless another coordinator has become active.
    async fn write(&self, ops: Vec<Op>) -> Result<(), StoreError> {
        self.store.change((coordinator_key(), self.token), ops).await
    }
}

/// Whether the environment of a job has values that are not [erased](Journal::erase_environment).
pub fn has_environment(plan: &Plan) -> bool {
    plan.setup.job.environment.iter().any(|(_, value)| value.bytes().any(|byte| byte != ERASED))
}

/// Overwrites the values of these variables in an encoded plan, which has them in the same order.
fn erase(mut plan: &mut [u8], environment: &[(String, String)]) {
    for variable in environment {
        let encoded = encode(variable);
        if let Some(start) = memchr::memmem::find(plan, &encoded) {
            let (done, rest) = plan.split_at_mut(start + encoded.len());
            done[start + encoded.len() - variable.1.len()..].fill(ERASED);
            plan = rest;
        }
    }
}

/// Returns the maximum size of a job's plan in the store, in bytes.
pub fn plan_bytes(head: &JobHeader) -> usize {
    usize::try_from(head.pieces).unwrap_or(MAX_PIECES).min(MAX_PIECES) * PIECE_BYTES
}

/// Encodes a plan and divides it into pieces that the store accepts.
///
/// # Errors
/// When the plan is too large.
pub fn pieces(plan: &Plan) -> Result<Vec<Bytes>, String> {
    let bytes = encode(plan);
    if bytes.len() > MAX_PIECES * PIECE_BYTES {
        let size = bytes.len() >> 20;
        let most = (MAX_PIECES * PIECE_BYTES) >> 20;
        return Err(format!(
            "the plan of the job has {size} MiB, the limit is {most}; use larger splits or fewer inputs"
        ));
    }
    Ok(bytes.chunks(PIECE_BYTES).map(|piece| bytes.slice_ref(piece)).collect())
}

/// Encodes records as values that the store accepts.
fn encode_records(records: Vec<(u64, JobEvent)>) -> History {
    let mut history = History::default();
    let mut value: Vec<(u64, JobEvent)> = Vec::new();
    let mut bytes = 0;
    for record in records {
        let more = encode(&record).len();
        if bytes + more > PIECE_BYTES && !value.is_empty() {
            history.push(value.len(), encode(&std::mem::take(&mut value)));
            bytes = 0;
        }
        bytes += more;
        value.push(record);
    }
    if !value.is_empty() {
        history.push(value.len(), encode(&value));
    }
    history
}

/// Decodes a job. `None`: the job does not exist, because it has no header.
fn decode_job(parts: &[(String, Bytes)]) -> Option<StoredJob> {
    let (_, head) = parts.iter().find(|(name, _)| name == "head")?;
    let values = |prefix: &'static str| parts.iter().filter(move |(name, _)| name.starts_with(prefix));
    let pieces = values("plan/").count() as u64;
    let (head, mut damage) = match from_slice::<JobHeader>(head) {
        Ok(head) => (head, None),
        Err(error) => (JobHeader { pieces, ..JobHeader::default() }, Some(error.to_string())),
    };
    let mut history = History::default();
    let mut records = Vec::new();
    for (_, value) in values("log/") {
        let decoded: Vec<(u64, JobEvent)> = from_slice(value).unwrap_or_else(|error| {
            damage.get_or_insert(error.to_string());
            Vec::new()
        });
        history.push(decoded.len(), value.clone());
        records.extend(decoded.into_iter().map(|(_, record)| record));
    }
    let plan: Vec<u8> = values("plan/").flat_map(|(_, piece)| piece.iter().copied()).collect();
    let plan = from_slice::<Plan>(&plan).map_err(|error| error.to_string());
    let plan = plan.and_then(|plan| check_counts(&plan).map(|()| plan));
    let contents = match (plan, damage) {
        (Ok(plan), None) => Ok((plan, records)),
        (Err(why), _) | (_, Some(why)) => {
            Err(Unreadable { why, cancelled: records.last() == Some(&JobEvent::Cancelled) })
        }
    };
    Some(StoredJob { head, contents, history })
}

/// Checks that a plan has one split for each map task, and not too many reduce tasks.
///
/// # Errors
/// A message for the user.
pub fn check_counts(Plan { setup, splits, .. }: &Plan) -> Result<(), String> {
    if splits.len() as u64 != u64::from(setup.maps) {
        return Err(format!("the plan has {} splits for {} map tasks", splits.len(), setup.maps));
    }
    if setup.reducers > MAX_REDUCERS {
        return Err(format!("{} reducers are not possible", setup.reducers));
    }
    Ok(())
}

fn coordinator_key() -> Bytes {
    key("coordinator")
}

fn key(name: &str) -> Bytes {
    format!("{PREFIX}{name}").into()
}

fn job_key(job: JobId, name: &str) -> String {
    format!("{PREFIX}job/{:010}/{name}", job.0)
}

fn keys_below(prefix: Bytes) -> Range {
    Range { keys_only: true, ..Range::prefix(prefix) }
}

fn chunk_key(upload: u64, chunk: u32) -> Bytes {
    key(&format!("file/{upload:016x}/{chunk:010}"))
}

fn parse_upload(key: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.strip_prefix("file/")?;
    u64::from_str_radix(text.split_once('/')?.0, 16).ok()
}

fn parse_key(key: &[u8]) -> Option<(JobId, String)> {
    let text = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.strip_prefix("job/")?;
    let (number, name) = text.split_once('/')?;
    Some((JobId(number.parse().ok()?), name.to_owned()))
}

fn encode(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(value).expect("plain data can be written").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::mapreduce::job::{Attempt, TaskId};
    use crate::logic::mapreduce::record::TaskResult;
    use crate::logic::mapreduce::shipped::CHUNK_BYTES;

    #[test]
    fn values_and_batches_are_within_the_smallest_valid_limits() {
        let counted = |names: u32| {
            let mut result = TaskResult::default();
            let name = |n: u32| format!("{n:0128}");
            (0..names).for_each(|n| result.counters.add(&name(n), &name(n), u64::MAX));
            result
        };
        let (small, large, mut most) = (counted(1), counted(960), counted(2000));
        // The longest path that Linux allows, and an error message.
        (0..100).for_each(|_| most.damaged.add("x".repeat(4096 + 200)));
        let attempt = Attempt { task: TaskId::map(u32::MAX), number: u32::MAX };
        let done = |result: &TaskResult| (u64::MAX, JobEvent::Done { attempt, result: result.clone() });
        let records = [&small, &most, &small, &large, &most, &most, &small].map(done).to_vec();
        let history = encode_records(records.clone());
        assert_eq!(history.page(0, 100), (records.clone(), false));
        for skip in 0..records.len() {
            let page = history.page(skip, 2);
            let rest = &records[skip..];
            assert_eq!(page, (rest[..rest.len().min(2)].to_vec(), rest.len() > 2), "after {skip}");
        }
        let longest =
            history.values.iter().map(|(_, value)| value.len()).max().expect("there are some") as i64;
        let limit = |name| MIN_STORE_LIMITS.iter().find(|limit| limit.0 == name).expect("it is a limit").1;
        assert!(longest.max(CHUNK_BYTES as i64) <= limit("max_value_bytes"), "{longest}");
        let whole_batch = PIECES_PER_BATCH as i64 * (longest + 2 * limit("max_key_bytes"));
        assert!(whole_batch <= limit("max_txn_bytes"), "{whole_batch}");
        let name = format!("plan/{:010}", u64::from(u32::MAX));
        assert!(job_key(JobId(u32::MAX.into()), &name).len() as i64 <= limit("max_key_bytes"));
    }

    #[test]
    fn keys_are_parsed() {
        for name in ["head", "plan/0000000003", "log/0000000012"] {
            let key = job_key(JobId(7), name);
            assert_eq!(parse_key(key.as_bytes()), Some((JobId(7), name.to_owned())));
        }
        assert_eq!(parse_key(b"_quorate/mapreduce/coordinator"), None);
        assert_eq!(parse_key(b"job/1/head"), None);
        let chunk = chunk_key(u64::MAX, 12);
        assert_eq!((parse_upload(&chunk), parse_key(&chunk)), (Some(u64::MAX), None));
        assert!(chunk.len() as i64 <= MIN_STORE_LIMITS[0].1);
    }

    #[test]
    fn a_full_store_accepts_only_the_records_that_end_a_job() {
        use crate::actors::common::store::is_essential;
        use crate::logic::kv::op::{Command, Txn};
        use crate::logic::mapreduce::job::{Attempt, TaskId};

        let accepts = |name: &str, record: JobEvent| {
            let then = vec![Op::put(job_key(JobId(1), name), encode(&[(u64::MAX, record)]))];
            is_essential(&Command::Txn(Txn { compare: Vec::new(), then, or_else: Vec::new() }))
        };
        assert!(accepts("log/1", JobEvent::Cancelled) && accepts("log/1", JobEvent::Collected));
        assert!(!accepts("plan/1", JobEvent::Cancelled));
        let attempt = Attempt { task: TaskId::map(0), number: 1 };
        assert!(!accepts("log/1", JobEvent::Lost { attempt, why: String::new() }));
    }
}
