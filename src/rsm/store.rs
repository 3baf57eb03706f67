//! The requests of a copy to the store.

use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

use super::error::Reason;
use super::format::{self, EntryId, Keys, Log, Manifest, Marks, Progress};
use crate::client::{Client, Cursor, RequestError, Watch, WatchOptions, unexpected_response};
use crate::logic::clerk::ClerkError;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::op::{Compare, Lifetime, Op, OpResult, Select, Target, Txn};

/// The size of the chunks of a snapshot, unless the store has a lower limit.
const CHUNK_BYTES: usize = 512 << 10;

/// How often a load begins again because the machine has changed too much meanwhile.
const LOAD_ATTEMPTS: u32 = 10;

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
    #[error(transparent)]
    Damaged(#[from] Reason),
}

/// The machine at one revision, and its changes from there on.
pub(super) struct Loaded {
    pub log: Log,
    /// `None`: the copy can go on from its own state.
    pub snapshot: Option<Vec<u8>>,
    pub watch: Watch,
}

/// Where an entry was written.
pub(super) struct Appended {
    pub index: u64,
    pub segment: u64,
}

/// The right to write the next snapshot. It ends when another copy begins a later segment.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    segment: u64,
    /// The number of entries in the earlier segments. The snapshot must have them all.
    pub entries: u64,
    /// How long the other copies wait for the next chunk.
    patience: Duration,
}

impl Store {
    /// Reads the machine. `known` is what the copy has applied, if it has a state.
    pub async fn load(&self, known: Option<Progress>) -> Result<Loaded, Failure> {
        for _ in 0..LOAD_ATTEMPTS {
            if let Some(loaded) = self.load_once(known).await? {
                return Ok(loaded);
            }
        }
        let text = "the machine changes faster than this copy can read it; raise history.max_bytes";
        Err(ClerkError::Unavailable(text.to_owned()).into())
    }

    /// Returns `None` if the history or the snapshot has moved on meanwhile.
    async fn load_once(&self, known: Option<Progress>) -> Result<Option<Loaded>, Failure> {
        let head = self.keys.head();
        let shard = self.client.sharding().await?.shard_of(&head);
        let revision = self.client.read(Op::Get { key: head }).await?.revision;
        let selection = self.client.select(Select { at: revision, ..self.keys.followed().into() });
        let Some(records) = unless_outdated(selection.all().await)? else { return Ok(None) };
        let log = Log::parse(&self.keys, records)?;
        let mut snapshot = None;
        if !known.is_some_and(|known| log.continues(&known)) {
            let Some(bytes) = self.read_snapshot(&log.marks).await? else { return Ok(None) };
            snapshot = Some(bytes);
        }
        let changes = WatchOptions::from(self.keys.followed()).after(Cursor::at(shard, revision));
        let watch = unless_outdated(self.client.watch(changes).await)?;
        Ok(watch.map(|watch| Loaded { log, snapshot, watch }))
    }

    /// Returns `None` if another snapshot has replaced this one. Chunks never change, so this needs no history.
    async fn read_snapshot(&self, marks: &Marks) -> Result<Option<Vec<u8>>, Failure> {
        let Manifest { segment, bytes, checksum, progress, .. } = marks.manifest;
        let mut snapshot = Vec::new();
        if marks.manifest_revision == 0 {
            return Ok(Some(snapshot));
        }
        let mut pages = self.client.pages(self.keys.chunks(segment));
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
        Err(Failure::Damaged(Reason::Damaged(format!(
            "the snapshot after command {} does not have its checksum; it has {} of {bytes} bytes",
            progress.position,
            snapshot.len()
        ))))
    }

    /// Returns the number of entries that were written before this call.
    pub async fn head(&self) -> Result<u64, Failure> {
        Ok(format::number(self.client.get(self.keys.head()).await?.as_ref())?)
    }

    /// Appends an entry, in a session. `segment` is the newest that the copy knows.
    pub async fn append(&self, mut segment: u64, id: EntryId, entry: Bytes) -> Result<Appended, Failure> {
        loop {
            let count = Op::Incr { key: self.keys.head(), by: 1 };
            let txn = Txn {
                compare: vec![self.is_segment(segment)],
                then: vec![count, put(self.keys.entry(segment, id), entry.clone())],
                or_else: vec![Op::Get { key: self.keys.segment() }],
            };
            let (is_written, results) = self.client.txn(txn).await?;
            let number = first_number(&results)?;
            if is_written {
                return Ok(Appended { index: number, segment });
            }
            if number == segment {
                return Err(
                    Reason::Damaged("the number of the segment was changed by hand".to_owned()).into()
                );
            }
            segment = number;
        }
    }

    /// Begins a new segment, unless the marks are out of date, and deletes the chunks of unfinished snapshots.
    pub async fn claim(&self, marks: Marks, patience: Duration) -> Result<Option<Claim>, Failure> {
        let segment = marks.segment + 1;
        let has_same_snapshot = Compare::new(self.keys.manifest(), Target::Modified(marks.manifest_revision));
        let then = vec![
            Op::Get { key: self.keys.head() },
            self.renew_claim(patience),
            put(self.keys.segment(), segment.to_string().into()),
            self.keys.delete_chunks(marks.manifest.segment + 1..segment),
        ];
        let compare = vec![self.is_segment(marks.segment), has_same_snapshot];
        let (is_claimed, results) = self.client.txn(Txn { compare, then, or_else: Vec::new() }).await?;
        if !is_claimed {
            return Ok(None);
        }
        Ok(Some(Claim { segment, entries: first_number(&results)?, patience }))
    }

    /// Writes a snapshot, and then replaces the old one and frees the log in one step. Does nothing more once another
    /// copy has taken the claim over.
    pub async fn write_snapshot(
        &self,
        claim: Claim,
        progress: Progress,
        snapshot: Bytes,
    ) -> Result<(), Failure> {
        assert!(progress.entries >= claim.entries, "a snapshot must have the entries that it frees");
        let mut chunk_bytes = CHUNK_BYTES;
        let mut written = 0;
        while written < snapshot.len() {
            let chunk = snapshot.slice(written..snapshot.len().min(written + chunk_bytes));
            let key = self.keys.chunk(claim.segment, written as u64);
            let ops = vec![put(key, chunk.clone()), self.renew_claim(claim.patience)];
            match self.write_if_claimed(claim, ops).await {
                Ok(true) => written += chunk.len(),
                Ok(false) => return Ok(()),
                Err(error) if is_too_large(&error) && chunk.len() > 1 => chunk_bytes = chunk.len() / 2,
                Err(error) => return Err(error.into()),
            }
        }
        let manifest = Manifest {
            segment: claim.segment,
            freed: claim.entries,
            bytes: snapshot.len() as u64,
            checksum: crc32fast::hash(&snapshot),
            progress,
        };
        let commit = vec![
            put(self.keys.manifest(), format::encode(&manifest)),
            Op::Delete { key: self.keys.claim() },
            self.keys.delete_entries(0..claim.segment + u64::from(mutant!(FreesLogEarly))),
            self.keys.delete_chunks(0..claim.segment),
        ];
        self.write_if_claimed(claim, commit).await?;
        Ok(())
    }

    async fn write_if_claimed(&self, claim: Claim, then: Vec<Op>) -> Result<bool, ClerkError> {
        let txn = Txn { compare: vec![self.is_segment(claim.segment)], then, or_else: Vec::new() };
        Ok(self.client.txn(txn).await?.0)
    }

    fn renew_claim(&self, patience: Duration) -> Op {
        let lifetime = Lifetime::Ttl(patience.as_millis() as u64);
        Op::Put { key: self.keys.claim(), value: Bytes::new(), lifetime }
    }

    fn is_segment(&self, segment: u64) -> Compare {
        let target =
            if segment == 0 { Target::Version(0) } else { Target::Value(segment.to_string().into()) };
        Compare::new(self.keys.segment(), target)
    }
}

fn unless_outdated<T>(outcome: Result<T, RequestError>) -> Result<Option<T>, ClerkError> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(RequestError::Other(error)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Like [`Op::put`], but does not copy a shared value.
fn put(key: Bytes, value: Bytes) -> Op {
    Op::Put { key, value, lifetime: Lifetime::Forever }
}

/// Returns the number in the key that the first operation of a transaction has read or incremented.
fn first_number(results: &[OpResult]) -> Result<u64, Failure> {
    match results.first() {
        Some(OpResult::Record(record)) => Ok(format::number(record.as_ref())?),
        _ => Err(unexpected_response().into()),
    }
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
