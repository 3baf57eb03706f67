//! Calls that concern many keys, or all shards, with few requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::kv::{found, outcome};
use super::{Client, Consistency, IntoBytes, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Op, Record, Reply, Txn};

/// The most keys in one request. A shard with lower limits gets fewer.
const KEYS_PER_READ: usize = 512;

type Found = Result<Vec<Option<Record>>, ClerkError>;

impl Client {
    /// Returns the record of each key, in the same order, with `None` for a missing one. Each key is read as by
    /// [`get`](Self::get). An [atomic](Self::atomic) client reads all of them at one moment.
    ///
    /// # Errors
    /// As for `get`. For an atomic client, the limits of a transaction apply.
    pub async fn get_many<K>(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes<K>>,
    ) -> Result<Vec<Option<Record>>, ClerkError> {
        let keys: Vec<Bytes> = keys.into_iter().map(IntoBytes::into_bytes).collect();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        if self.is_atomic {
            return self.get_at_one_moment(&keys).await;
        }
        let sharding = self.sharding().await?;
        let mut records = vec![None; keys.len()];
        let mut by_shard: BTreeMap<ShardId, (Vec<usize>, Vec<Bytes>)> = BTreeMap::new();
        for (position, key) in keys.into_iter().enumerate() {
            let shard = self.shard.unwrap_or_else(|| sharding.shard_of(&key));
            let (positions, keys) = by_shard.entry(shard).or_default();
            positions.push(position);
            keys.push(key);
        }
        let reads = by_shard.into_iter().map(|(shard, (positions, keys))| async move {
            Ok::<_, ClerkError>(positions.into_iter().zip(self.with_shard(shard).get_in_shard(&keys).await?))
        });
        for (position, record) in try_join_all(reads).await?.into_iter().flatten() {
            records[position] = record;
        }
        Ok(records)
    }

    async fn get_in_shard(&self, keys: &[Bytes]) -> Found {
        let mut records = Vec::with_capacity(keys.len());
        let mut most = KEYS_PER_READ;
        while let Some(part) = keys[records.len()..].chunks(most).next() {
            if let [key] = part {
                records.push(self.get(key).await?);
                continue;
            }
            match self.read(Op::Txn(Box::new(reading(part)))).await.map_err(without_position) {
                // The values are large, or the cluster is too old for such a read.
                Err(ClerkError::Limit { .. } | ClerkError::Invalid(_)) => most = part.len() / 2,
                reply => records.extend(records_of(reply?, part)?),
            }
        }
        Ok(records)
    }

    async fn get_at_one_moment(&self, keys: &[Bytes]) -> Found {
        records_of(self.write(Command::Txn(reading(keys))).await.map_err(without_position)?, keys)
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

fn reading(keys: &[Bytes]) -> Txn {
    Txn { then: keys.iter().map(|key| Op::Get { key: key.clone() }).collect(), ..Txn::default() }
}

fn records_of(reply: Reply, keys: &[Bytes]) -> Found {
    let (_, results) = outcome(reply)?;
    if results.len() != keys.len() {
        return Err(unexpected_response());
    }
    results.into_iter().map(found).collect()
}
