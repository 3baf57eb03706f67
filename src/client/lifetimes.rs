//! Changes the lifetime of a key apart from its value, and inspects leases.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::kv::{lease, version};
use super::{Client, IntoBytes, Lease, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, LeaseId, LeaseStatus, Lifetime, Op, OpResult, Range, Version};

impl Client {
    /// Sets the value of an existing key, and keeps its time to live or lease. Returns the new version.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`NotFound`](ClerkError::NotFound) if the key does not exist.
    pub async fn set_value<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
    ) -> Result<Version, ClerkError> {
        version(self.execute(Op::SetValue { key: key.into_bytes(), value: value.into_bytes() }).await?)
    }

    /// Sets the lifetime of an existing key, and keeps its value. Returns the new version.
    ///
    /// # Errors
    /// As for [`set_value`](Self::set_value) and [`put_for`](Self::put_for).
    pub async fn set_lifetime<K>(
        &self,
        key: impl IntoBytes<K>,
        lifetime: Lifetime,
    ) -> Result<Version, ClerkError> {
        version(self.execute(Op::SetLifetime { key: key.into_bytes(), lifetime }).await?)
    }

    /// Like [`grant_lease`](Self::grant_lease), with an ID of the caller's choice: a shard, and a number above 0.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`LeaseExists`](ClerkError::LeaseExists) if the ID is in use.
    pub async fn grant_lease_with_id(&self, id: LeaseId, ttl: Duration) -> Result<Lease, ClerkError> {
        self.check_shard_of(id).await?;
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        lease(self.write(Command::GrantWithId { lease: id, ttl_ms }).await?)
    }

    /// Returns the state of a lease, or `None` if it has ended or never existed.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn lease_status(&self, id: LeaseId) -> Result<Option<LeaseStatus>, ClerkError> {
        self.check_shard_of(id).await?;
        match self.read(Op::Lease { lease: id, keys: None }).await?.result {
            OpResult::LeaseStatus { status, .. } => Ok(status),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the keys of a lease that are in a range, in byte order.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`LeaseExpired`](ClerkError::LeaseExpired) if the lease does not exist. The user must be
    /// allowed to read the whole range.
    pub async fn lease_keys(&self, id: LeaseId, mut range: Range) -> Result<Vec<Bytes>, ClerkError> {
        self.check_shard_of(id).await?;
        let mut keys = Vec::new();
        loop {
            let op = Op::Lease { lease: id, keys: Some(Box::new(range.clone())) };
            let OpResult::LeaseStatus { status, records, next } = self.read(op).await?.result else {
                return Err(unexpected_response());
            };
            status.ok_or(ClerkError::LeaseExpired)?;
            keys.extend(records.into_iter().map(|record| record.key));
            if next.is_empty() {
                return Ok(keys);
            }
            range.start = next;
        }
    }

    /// Returns the leases of all shards, in the order of their IDs. The sessions of clients are not among them.
    ///
    /// # Errors
    /// See [`ClerkError`]. Only administrators may list leases.
    pub async fn leases(&self) -> Result<Vec<LeaseStatus>, ClerkError> {
        let shards = self.shards_of_range(&Op::Leases { after: None }).await?;
        let list = |shard| async move { self.with_shard(shard).leases_of_shard().await };
        let lists: Result<Vec<_>, _> = join_all(shards.into_iter().map(list)).await.into_iter().collect();
        Ok(lists?.concat())
    }

    async fn leases_of_shard(&self) -> Result<Vec<LeaseStatus>, ClerkError> {
        let mut all: Vec<LeaseStatus> = Vec::new();
        loop {
            let after = all.last().map(|status| status.lease);
            let OpResult::Leases { leases, more } = self.read(Op::Leases { after }).await?.result else {
                return Err(unexpected_response());
            };
            all.extend(leases);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Checks that the shard of a lease exists. A request for another one would wait for its leader until it times out.
    pub(crate) async fn check_shard_of(&self, id: LeaseId) -> Result<(), ClerkError> {
        if self.sharding().await?.all().any(|shard| shard == id.shard) {
            Ok(())
        } else {
            Err(ClerkError::Invalid(format!(
                "the cluster has no shard {} for the lease {id}; an ID is SHARD:NUMBER, such as 1:42",
                id.shard.0
            )))
        }
    }
}
