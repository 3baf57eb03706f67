//! Calls that concern many keys, or all shards, with few requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::kv::{found, outcome};
use super::moment::Moment;
use super::pages::key_after;
use super::{Client, Consistency, IntoBytes, key_at, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{
    Command, Compare, Op, OpResult, Range, Record, Relation, Reply, Revision, Target, Txn,
};

/// The most keys in one request. A shard with lower limits gets fewer.
const KEYS_PER_READ: usize = 512;

type Found = Result<Vec<Option<Record>>, ClerkError>;

/// The keys of one read.
struct Part {
    shard: ShardId,
    /// The revision of the shard at the time of the read.
    revision: Revision,
    /// The position of each key among all keys, and its record.
    records: Vec<(usize, Option<Record>)>,
}

impl Client {
    /// Returns the record of each key, in the same order, with `None` for a missing one. They show one state, unless
    /// the client is [non-atomic](Self::non_atomic) or its reads are stale.
    ///
    /// # Errors
    /// As for [`get`](Self::get). If the keys are in several shards, are too many for one transaction, and change
    /// during the call, the user needs the right to read all keys between them.
    pub async fn get_many<K>(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes<K>>,
    ) -> Result<Vec<Option<Record>>, ClerkError> {
        let keys: Vec<Bytes> = keys.into_iter().map(IntoBytes::into_bytes).collect();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let reads_one_state = self.reads_one_state()?;
        let mut parts = self.get_parts(&keys, &Moment::new()).await?;
        if reads_one_state && parts.len() > 1 && !self.are_unchanged(&keys, &parts).await? {
            let mut moment = Moment::from_iter(parts.iter().map(|part| (part.shard, part.revision)));
            if moment.len() > 1 {
                match self.write(Command::Txn(reading(&keys, 0))).await.map_err(without_position) {
                    Err(error) if is_too_large(&error) => moment = self.take_moment(&covering(&keys)).await?,
                    reply => return records_of(reply?, &keys),
                }
            }
            parts = self.get_parts(&keys, &moment).await?;
        }
        let mut records = vec![None; keys.len()];
        for (position, record) in parts.into_iter().flat_map(|part| part.records) {
            records[position] = record;
        }
        Ok(records)
    }

    /// Reads keys with few requests, in the shards of a moment at their revisions.
    async fn get_parts(&self, keys: &[Bytes], moment: &Moment) -> Result<Vec<Part>, ClerkError> {
        let sharding = self.sharding().await?;
        let mut by_shard: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
        for (position, key) in keys.iter().enumerate() {
            by_shard.entry(self.shard.unwrap_or_else(|| sharding.shard_of(key))).or_default().push(position);
        }
        let reads = by_shard.into_iter().map(|(shard, positions)| async move {
            let client = self.with_shard(shard);
            let at = moment.get(&shard).copied().unwrap_or(0);
            let mut parts = Vec::new();
            let mut rest = &positions[..];
            let mut most = KEYS_PER_READ;
            while let Some(positions) = rest.chunks(most).next() {
                let keys = Vec::from_iter(positions.iter().map(|position| keys[*position].clone()));
                let op = if let [key] = &keys[..] {
                    get_at(key, at)
                } else {
                    Op::Txn(Box::new(reading(&keys, at)))
                };
                match client.read(op).await.map_err(without_position) {
                    // The values are large, or the limits are low.
                    Err(error) if is_too_large(&error) && keys.len() > 1 => most = keys.len() / 2,
                    reply => {
                        let reply = reply?;
                        let revision = reply.revision;
                        let records = positions.iter().copied().zip(records_of(reply, &keys)?).collect();
                        parts.push(Part { shard, revision, records });
                        rest = &rest[positions.len()..];
                    }
                }
            }
            Ok::<_, ClerkError>(parts)
        });
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    /// Whether no key has changed since it was read. The check waits for the transactions that have reserved these
    /// keys, so the records were all current between the last read and the first check.
    async fn are_unchanged(&self, keys: &[Bytes], parts: &[Part]) -> Result<bool, ClerkError> {
        let checks = parts.iter().map(|part| async move {
            let is_unchanged = |(position, _): &(usize, _)| Compare {
                result: Relation::Less,
                ..Compare::new(keys[*position].clone(), Target::Changed(part.revision + 1))
            };
            let txn = Txn { compare: part.records.iter().map(is_unchanged).collect(), ..Txn::default() };
            Ok::<_, ClerkError>(outcome(self.with_shard(part.shard).read(Op::Txn(Box::new(txn))).await?)?.0)
        });
        Ok(!try_join_all(checks).await?.contains(&false))
    }

    /// Puts several keys of any shards, all or none.
    ///
    /// # Errors
    /// As for [`batch`](Self::batch).
    pub async fn put_many<K, V>(
        &self,
        pairs: impl IntoIterator<Item = (impl IntoBytes<K>, impl IntoBytes<V>)>,
    ) -> Result<(), ClerkError> {
        let puts =
            pairs.into_iter().map(|(key, value)| Op::put(key.into_bytes(), value.into_bytes())).collect();
        self.commit(Vec::new(), puts).await.map(drop)
    }

    /// Checks that every shard has a leader with a majority, and accepts this client. It needs no permission on keys.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn ping(&self) -> Result<(), ClerkError> {
        let reads = self.sharding().await?.all().map(|shard| async move {
            self.with_shard(shard)
                .with_consistency(Consistency::Linearizable)
                .read(Op::Txn(Box::default()))
                .await
        });
        try_join_all(reads).await.map(drop)
    }
}

/// A reply that does not fit in a frame is refused as invalid.
fn is_too_large(error: &ClerkError) -> bool {
    matches!(error, ClerkError::Limit { .. } | ClerkError::Invalid(_))
}

/// Returns the read of a key at a revision; 0 means now. The keys of the cluster have no history.
fn get_at(key: &Bytes, at: Revision) -> Op {
    if at == 0 || key.starts_with(RESERVED_KEYS.as_bytes()) {
        return Op::Get { key: key.clone() };
    }
    Op::Select(Box::new(key_at(key.clone(), at)))
}

fn reading(keys: &[Bytes], at: Revision) -> Txn {
    Txn { then: keys.iter().map(|key| get_at(key, at)).collect(), ..Txn::default() }
}

/// Returns the smallest range with all keys.
fn covering(keys: &[Bytes]) -> Range {
    let [first, last] = [keys.iter().min(), keys.iter().max()].map(|key| key.expect("there are keys"));
    Range { start: first.clone(), end: key_after(last), ..Range::default() }
}

fn records_of(reply: Reply, keys: &[Bytes]) -> Found {
    let results = match reply.result {
        OpResult::Txn { results, .. } => results,
        result => vec![result],
    };
    if results.len() != keys.len() {
        return Err(unexpected_response());
    }
    let record = |result| match result {
        OpResult::Selected { mut records, .. } => Ok(records.pop()),
        result => found(result),
    };
    results.into_iter().map(record).collect()
}
