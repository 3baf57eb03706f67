//! The requests of a copy to the store.

use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::error::Reason;
use super::format::{self, EntryId, Flag, Keys, Log, MAX_NAME_BYTES, Manifest, Marks, Progress, Stored};
use super::identity::Description;
use crate::client::{Client, Consistency, Cursor, Watch, WatchOptions, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::op::{Compare, Lifetime, Op, OpResult, Record, Revision, Select, Target, Txn};
use crate::messages::admin::{AdminReply, AdminRequest, Usage};

/// The size of the chunks of a snapshot, unless the store has a lower limit.
const CHUNK_BYTES: usize = 512 << 10;

/// How often a load begins again because the machine has changed too much meanwhile.
const LOAD_ATTEMPTS: u32 = 10;

/// How often the watch of an idle machine reports the revision of the store.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The keys of one machine in the store.
#[derive(Clone)]
pub(super) struct Store {
    pub client: Client,
    pub keys: Keys,
}

/// Why a request has failed.
#[derive(Debug, Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Store(#[from] ClerkError),
    /// The copy cannot go on.
    #[error(transparent)]
    Stop(#[from] Reason),
}

/// The machine at one revision, and its changes from there on.
pub(super) struct Loaded {
    pub log: Log,
    /// `None`: the copy can go on from its own state.
    pub snapshot: Option<Vec<u8>>,
    pub watch: Watch,
}

/// The key that counts the entries. It has only zeros if the machine does not exist.
pub(super) struct Head {
    pub entries: u64,
    pub created: Revision,
}

impl Head {
    /// Whether the machine was deleted, or the store restored from a backup, since it had the `earlier` head.
    pub fn contradicts(&self, earlier: &Head) -> bool {
        self.entries < earlier.entries || (earlier.created != 0 && self.created != earlier.created)
    }

    fn of(record: Option<&Record>) -> Result<Head, Reason> {
        Ok(Head { entries: format::number(record)?, created: record.map_or(0, |record| record.created) })
    }
}

/// The right to write the next snapshot. It ends when another copy begins a later segment.
#[derive(Clone, Copy)]
pub(super) struct SnapshotClaim {
    created: Revision,
    /// The revision of the manifest that it replaces.
    replaces: Revision,
    pub segment: u64,
    /// The number of entries in the earlier segments. The snapshot must have them all.
    pub entries: u64,
    /// How long the other copies wait for the next chunk.
    patience: Duration,
}

impl Store {
    pub fn new(client: &Client, name: &str) -> Result<Store, ClerkError> {
        if !Keys::is_valid(name) {
            let text = format!("the name of a machine must have 1 to {MAX_NAME_BYTES} bytes, and no braces");
            return Err(ClerkError::Invalid(text));
        }
        Ok(Store { client: client.with_consistency(Consistency::Linearizable), keys: Keys::new(name) })
    }

    async fn shard(&self) -> Result<ShardId, ClerkError> {
        Ok(self.client.sharding().await?.shard_of(&self.keys.head()))
    }

    /// Reads the machine. `known` is what the copy has applied, if it has a state, and `created` is from its head.
    pub async fn load(&self, known: Option<Progress>, created: Revision) -> Result<Loaded, Failure> {
        until_current(async || self.load_once(known, created).await).await
    }

    /// Reads the machine without its snapshot.
    pub async fn log(&self) -> Result<Log, Failure> {
        Ok(until_current(async || self.log_once().await).await?.0)
    }

    async fn log_once(&self) -> Result<Option<(Log, Revision)>, Failure> {
        let revision = self.client.read(Op::Get { key: self.keys.head() }).await?.revision;
        let selection = self.client.select(Select { at: revision, ..self.keys.followed().into() });
        let Some(records) = unless_outdated(selection.all().await)? else { return Ok(None) };
        Ok(Some((Log::parse(&self.keys, records)?, revision)))
    }

    async fn load_once(&self, known: Option<Progress>, created: Revision) -> Result<Option<Loaded>, Failure> {
        let shard = self.shard().await?;
        let Some((log, revision)) = self.log_once().await? else { return Ok(None) };
        if let Some(known) = known.filter(|known| log.contradicts(known, created)) {
            return Err(Reason::Replaced { position: known.position }.into());
        }
        let mut snapshot = None;
        if !known.is_some_and(|known| log.continues(&known)) {
            let Some(bytes) = self.read_snapshot(&log.marks).await? else { return Ok(None) };
            snapshot = Some(bytes);
        }
        let changes = WatchOptions::from(self.keys.followed()).after(Cursor::at(shard, revision));
        let watch = unless_outdated(self.client.watch(changes.progress(PROGRESS_INTERVAL)).await)?;
        Ok(watch.map(|watch| Loaded { log, snapshot, watch }))
    }

    /// Returns `None` if another snapshot has replaced this one. Chunks never change, so this needs no history.
    pub async fn read_snapshot(&self, marks: &Marks) -> Result<Option<Vec<u8>>, Failure> {
        let Manifest { segment, bytes, checksum, progress, .. } = marks.manifest;
        let mut snapshot = Vec::new();
        if marks.manifest_revision == 0 {
            return Ok(Some(snapshot));
        }
        let mut pages = self.client.non_atomic().pages(self.keys.chunks(segment));
        while let Some(chunks) = pages.next().await? {
            chunks.iter().for_each(|chunk| snapshot.extend_from_slice(&chunk.value));
        }
        if snapshot.len() as u64 == bytes && crc32fast::hash(&snapshot) == checksum {
            return Ok(Some(snapshot));
        }
        let manifest = self.client.get(self.keys.manifest()).await?;
        if manifest.is_none_or(|record| record.modified != marks.manifest_revision) {
            return Ok(None);
        }
        Err(Failure::Stop(Reason::Damaged(format!(
            "the snapshot after command {} does not have its checksum; it has {} of {bytes} bytes",
            progress.position,
            snapshot.len()
        ))))
    }

    /// Returns the head, which counts the entries that were written before this call.
    pub async fn head(&self) -> Result<Head, Failure> {
        Ok(Head::of(self.client.get(self.keys.head()).await?.as_ref())?)
    }

    pub async fn usage(&self) -> Result<Usage, ClerkError> {
        let _chore = self.client.begin_chore().await;
        match self.client.with_shard(self.shard().await?).admin(None, AdminRequest::Usage).await? {
            AdminReply::Usage(usage) => Ok(usage),
            _ => Err(unexpected_response()),
        }
    }

    /// Appends an entry, in a session, to its segment or a later one. With a description, it creates the machine.
    /// Returns `None`, and writes nothing, unless `created` is the revision that created the head.
    pub async fn append(
        &self,
        created: Revision,
        id: EntryId,
        mut entry: Stored,
        mut description: Option<&mut Description>,
    ) -> Result<Option<(Head, Stored)>, Failure> {
        loop {
            let mut then = vec![Op::Incr { key: self.keys.head(), by: 1 }];
            if let Some(description) = &description {
                then.push(put(self.keys.description(), format::encode(description)));
                then.push(put(self.keys.exact(), Bytes::new()));
            }
            then.push(put(self.keys.entry(entry.segment, id), entry.bytes.clone()));
            let or_else = vec![Op::Get { key: self.keys.segment() }];
            let txn = Txn { compare: self.is_at(created, entry.segment), then, or_else };
            let (is_written, results) = match self.client.txn(txn).await {
                Err(error) if is_too_large(&error) && description.as_mut().is_some_and(|it| it.shrink()) => {
                    continue;
                }
                outcome => outcome?,
            };
            if is_written {
                return Ok(Some((Head::of(first_record(&results)?)?, entry)));
            }
            let record = first_record(&results)?;
            let segment = format::number(record)?;
            if record.is_some_and(|record| segment == 0 || record.value != segment.to_string()) {
                return Err(
                    Reason::Damaged("the number of the segment was changed by hand".to_owned()).into()
                );
            }
            if segment == entry.segment {
                return Ok(None);
            }
            entry.segment = segment;
        }
    }

    /// Begins a new segment, unless the marks are out of date, and deletes the chunks of unfinished snapshots.
    pub async fn claim(&self, marks: &Marks, patience: Duration) -> Result<Option<SnapshotClaim>, Failure> {
        let segment = marks.segment + 1;
        let Marks { created, manifest_revision: replaces, .. } = *marks;
        let then = vec![
            Op::Get { key: self.keys.head() },
            self.renew_claim(patience),
            put(self.keys.segment(), segment.to_string().into()),
            self.keys.delete_chunks(marks.manifest.segment + 1..segment),
        ];
        let compare = self.is_before_snapshot(created, marks.segment, replaces);
        let (is_claimed, results) = self.client.txn(Txn { compare, then, or_else: Vec::new() }).await?;
        if !is_claimed {
            return Ok(None);
        }
        let entries = format::number(first_record(&results)?)?;
        Ok(Some(SnapshotClaim { created, replaces, segment, entries, patience }))
    }

    /// Renews a claim until the sender of `ended` is dropped.
    pub async fn keep_claim(self, claim: SnapshotClaim, mut ended: oneshot::Receiver<()>) {
        while timeout(claim.patience / 4, &mut ended).await.is_err() {
            // The next renewal may succeed.
            let _ = self.write_if_claimed(claim, vec![self.renew_claim(claim.patience)]).await;
        }
    }

    /// Gives a claim up, and deletes its chunks. The new segment fences a commit that is still on its way.
    pub async fn release(&self, claim: SnapshotClaim) {
        let then = vec![
            put(self.keys.segment(), (claim.segment + 1).to_string().into()),
            Op::Delete { key: self.keys.claim() },
            self.keys.delete_chunks(claim.segment..claim.segment + 1),
        ];
        // Otherwise the claim expires, and the next one deletes the chunks.
        let _ = self.write_if_claimed(claim, then).await;
    }

    /// Writes a snapshot, and then replaces the old one and frees the log in one step. Returns `None` if another
    /// copy has taken the claim over.
    pub async fn write_snapshot(
        &self,
        claim: SnapshotClaim,
        progress: Progress,
        snapshot: Bytes,
        mut description: Description,
        is_early: bool,
    ) -> Result<Option<Manifest>, ClerkError> {
        assert!(progress.entries >= claim.entries, "a snapshot must have the entries that it frees");
        let mut chunk_bytes = CHUNK_BYTES;
        let mut written = 0;
        while written < snapshot.len() {
            let chunk = snapshot.slice(written..snapshot.len().min(written + chunk_bytes));
            let key = self.keys.chunk(claim.segment, written as u64);
            let ops = vec![put(key, chunk.clone()), self.renew_claim(claim.patience)];
            match self.write_if_claimed(claim, ops).await {
                Ok(true) => written += chunk.len(),
                Ok(false) => return Ok(None),
                Err(error) if is_too_large(&error) && chunk.len() > 1 => chunk_bytes = chunk.len() / 2,
                Err(error) => return Err(error),
            }
        }
        let manifest = Manifest {
            segment: claim.segment,
            freed: claim.entries,
            bytes: snapshot.len() as u64,
            checksum: crc32fast::hash(&snapshot),
            progress,
        };
        loop {
            let mut commit = vec![
                put(self.keys.description(), format::encode(&description)),
                put(self.keys.manifest(), format::encode(&manifest)),
                Op::Delete { key: self.keys.claim() },
                self.keys.delete_entries(0..claim.segment + u64::from(mutant!(FreesLogEarly))),
                self.keys.delete_chunks(0..claim.segment),
            ];
            commit.extend(is_early.then(|| self.keys.flag(Flag::Early, claim.segment)));
            match self.write_if_claimed(claim, commit).await {
                Err(error) if is_too_large(&error) && description.shrink() => {}
                outcome => return Ok(outcome?.then_some(manifest)),
            }
        }
    }

    /// Sets a flag for the snapshot of these marks. Returns false if that snapshot is being replaced or gone.
    pub async fn set_flag(&self, marks: &Marks, flag: Flag) -> Result<bool, ClerkError> {
        let compare = self.is_before_snapshot(marks.created, marks.segment, marks.manifest_revision);
        let then = vec![self.keys.flag(flag, marks.manifest.segment)];
        Ok(self.client.txn(Txn { compare, then, or_else: Vec::new() }).await?.0)
    }

    async fn write_if_claimed(&self, claim: SnapshotClaim, then: Vec<Op>) -> Result<bool, ClerkError> {
        let compare = self.is_before_snapshot(claim.created, claim.segment, claim.replaces);
        let txn = Txn { compare, then, or_else: Vec::new() };
        Ok(self.client.txn(txn).await?.0)
    }

    fn renew_claim(&self, patience: Duration) -> Op {
        let lifetime = Lifetime::Ttl(patience.as_millis() as u64);
        Op::Put { key: self.keys.claim(), value: Bytes::new(), lifetime }
    }

    /// Like [`is_at`](Self::is_at), and the manifest must still have this revision.
    fn is_before_snapshot(&self, created: Revision, segment: u64, manifest: Revision) -> Vec<Compare> {
        let mut conditions = self.is_at(created, segment);
        conditions.push(Compare::new(self.keys.manifest(), Target::Modified(manifest)));
        conditions
    }

    /// Returns the conditions that this is still the same machine, with this segment.
    fn is_at(&self, created: Revision, segment: u64) -> Vec<Compare> {
        let target =
            if segment == 0 { Target::Version(0) } else { Target::Value(segment.to_string().into()) };
        vec![
            Compare::new(self.keys.segment(), target),
            Compare::new(self.keys.head(), Target::Created(created)),
        ]
    }
}

/// Repeats a read that returns `None` if the history or the snapshot has moved on meanwhile.
async fn until_current<T>(read: impl AsyncFn() -> Result<Option<T>, Failure>) -> Result<T, Failure> {
    for _ in 0..LOAD_ATTEMPTS {
        if let Some(found) = read().await? {
            return Ok(found);
        }
    }
    let text = "the machine changes faster than this copy can read it; raise history.max_bytes";
    Err(ClerkError::Unavailable(text.to_owned()).into())
}

fn unless_outdated<T>(outcome: Result<T, ClerkError>) -> Result<Option<T>, ClerkError> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_history_lost() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Like [`Op::put`], but does not copy a shared value.
fn put(key: Bytes, value: Bytes) -> Op {
    Op::Put { key, value, lifetime: Lifetime::Forever }
}

/// Returns the key that the first operation of a transaction has read or incremented.
fn first_record(results: &[OpResult]) -> Result<Option<&Record>, ClerkError> {
    match results.first() {
        Some(OpResult::Record(record)) => Ok(record.as_ref()),
        _ => Err(unexpected_response()),
    }
}

/// Whether the same read may succeed later.
pub(super) fn may_pass(error: &ClerkError) -> bool {
    !matches!(error, ClerkError::Invalid(_) | ClerkError::PermissionDenied(_)) && !error.is_history_lost()
}

pub(super) fn is_full(error: &ClerkError) -> bool {
    matches!(error, ClerkError::Limit { limit, .. } if Exceeded::of(limit).is_store_size())
}

/// Whether a smaller value may be accepted.
pub(super) fn is_too_large(error: &ClerkError) -> bool {
    match error {
        ClerkError::Operation { error, .. } => is_too_large(error),
        ClerkError::Limit { limit, .. } => {
            matches!(Exceeded::of(limit), Exceeded::Limit(Limit::ValueBytes | Limit::TxnBytes))
        }
        _ => false,
    }
}
