//! Operations on keys and leases.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{Client, IntoBytes, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::lock_keys::{LockKey, is_asked_for};
use crate::logic::kv::op::{
    Command, Compare, KvError, LeaseId, Lifetime, Op, OpResult, Range, Record, Relation, Renewal, Reply,
    Revision, Target, Txn, Version,
};
use crate::messages::call::Action;
use crate::messages::clerk::Renew;
use crate::messages::client::Answer;

/// A lease. Its keys are deleted when it is not renewed in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The lease id.
    pub id: LeaseId,
    /// The time to live without a renewal.
    pub ttl: Duration,
}

impl Client {
    /// Returns a key with its value and version, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`ClerkError`]. A read never ends in `Maybe`.
    pub async fn get<K>(&self, key: impl IntoBytes<K>) -> Result<Option<Record>, ClerkError> {
        found(self.read(Op::Get { key: key.into_bytes() }).await?.result)
    }

    /// Puts a value unconditionally. Returns the new version of the key.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn put<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
    ) -> Result<Version, ClerkError> {
        self.put_for(key, value, Lifetime::Forever).await
    }

    /// Puts a value with a time to live or under a lease. Returns the new version of the key.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`LeaseExpired`](ClerkError::LeaseExpired) if the lease does not exist.
    pub async fn put_for<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
        lifetime: Lifetime,
    ) -> Result<Version, ClerkError> {
        version(self.execute(Op::Put { key: key.into_bytes(), value: value.into_bytes(), lifetime }).await?)
    }

    /// Compare and set: puts a value if the key is still what [`get`](Self::get) has returned, which may be `None`.
    /// Returns whether it has put the value.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn put_if_unchanged<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
        seen: Option<&Record>,
    ) -> Result<bool, ClerkError> {
        let key = key.into_bytes();
        let modified: Revision = seen.map_or(0, |record| record.modified);
        let put = Op::put(key.clone(), value.into_bytes());
        self.commit(vec![(key, modified)], vec![put]).await.map_err(without_position)
    }

    /// Puts a value if the key has the expected version (0: the key does not exist). Returns the new version.
    ///
    /// Versions begin again when a key is deleted or expires, so prefer [`put_if_unchanged`](Self::put_if_unchanged).
    ///
    /// # Errors
    /// See [`ClerkError`]; [`VersionMismatch`](ClerkError::VersionMismatch) if it has another version,
    /// [`NotFound`](ClerkError::NotFound) if it does not exist but should.
    pub async fn put_if<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
        expected: Version,
    ) -> Result<Version, ClerkError> {
        version(self.execute_if(expected, Op::put(key.into_bytes(), value.into_bytes())).await?)
    }

    /// Appends bytes to a value. A missing key counts as empty. Returns the new version.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn append<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
    ) -> Result<Version, ClerkError> {
        version(self.execute(Op::Append { key: key.into_bytes(), value: value.into_bytes() }).await?)
    }

    /// Adds to the decimal number in the value of a key. A missing key counts as 0. Returns the sum.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Invalid`](ClerkError::Invalid) if the value is not an integer, or the sum does not fit
    /// in 64 bits.
    pub async fn incr<K>(&self, key: impl IntoBytes<K>, by: i64) -> Result<i64, ClerkError> {
        sum(self.execute(Op::Incr { key: key.into_bytes(), by }).await?)
    }

    /// Like [`incr`](Self::incr). If this creates the key, the key expires after `ttl`, as a rate limit needs it. An
    /// existing key keeps its lifetime.
    ///
    /// # Errors
    /// As for [`incr`](Self::incr).
    pub async fn incr_for<K>(
        &self,
        key: impl IntoBytes<K>,
        by: i64,
        ttl: Duration,
    ) -> Result<i64, ClerkError> {
        let key = key.into_bytes();
        let lifetime = Lifetime::Ttl(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
        let create = Op::Put { key: key.clone(), value: by.to_string().into(), lifetime };
        let either = Txn {
            compare: vec![Compare::version(key.clone(), 0)],
            then: vec![create],
            or_else: vec![Op::Incr { key, by }],
        };
        // Nested, because both branches must be fenced, and must count as a success for a receipt.
        match only(self.batch(vec![Op::Txn(Box::new(either))]).await).map_err(without_position)? {
            OpResult::Txn { succeeded: true, .. } => Ok(by),
            OpResult::Txn { results, .. } => sum(only(Ok(results))?),
            _ => Err(unexpected_response()),
        }
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn delete<K>(&self, key: impl IntoBytes<K>) -> Result<bool, ClerkError> {
        match self.execute(Op::Delete { key: key.into_bytes() }).await? {
            OpResult::Deleted(existed) => Ok(existed),
            _ => Err(unexpected_response()),
        }
    }

    /// Executes a transaction: the operations in `then` if all conditions hold, else those in `or_else`. Returns
    /// whether the conditions held, and the results of the operations. The keys may be in any shards, but a
    /// transaction within one shard is faster.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Operation`](ClerkError::Operation) names the operation that failed. Nothing was changed
    /// in that case.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use quorate::client::{Compare, Op, Txn};
    ///
    /// # async fn transfer(client: quorate::Client) -> Result<(), quorate::Error> {
    /// let transfer = Txn {
    ///     compare: vec![Compare::version("account:ann", 1)],
    ///     then: vec![Op::put("account:ann", "60"), Op::put("account:bob", "40")],
    ///     or_else: vec![Op::Get { key: "account:ann".into() }],
    /// };
    /// let (is_done, results) = client.txn(transfer).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn txn(&self, txn: Txn) -> Result<(bool, Vec<OpResult>), ClerkError> {
        // A command can leave out the keys of locks only once the whole cluster is upgraded, so that is done here.
        let lists = |op: &Op| {
            op.is_read() && op.bounds().is_some_and(|(start, end)| end.strip_suffix(b"\0") != Some(start))
        };
        let listing = (!self.includes_locks && txn.ops().any(lists)).then(|| txn.clone());
        let mut reply = self.change(Command::Txn(txn)).await?;
        if let Some(txn) = listing {
            remove_lock_keys(&Op::Txn(Box::new(txn)), &mut reply.result);
        }
        outcome(reply)
    }

    /// Executes several operations in order, all or none. Returns their results.
    ///
    /// # Errors
    /// As for [`txn`](Self::txn).
    pub async fn batch(&self, ops: Vec<Op>) -> Result<Vec<OpResult>, ClerkError> {
        self.batch_if(Vec::new(), ops).await
    }

    /// Executes several operations in order, all or none, if keys have the expected versions. Returns the results of
    /// the operations. [`Compare::version`] creates the conditions.
    ///
    /// # Errors
    /// As for [`txn`](Self::txn), and as for [`put_if`](Self::put_if) for the first key with another version.
    pub async fn batch_if(&self, compare: Vec<Compare>, ops: Vec<Op>) -> Result<Vec<OpResult>, ClerkError> {
        self.batch_or_explain(compare, ops, None).await
    }

    /// Like [`batch_if`](Self::batch_if). `unmet` replaces the message for a condition on anything but a version.
    pub(crate) async fn batch_or_explain(
        &self,
        compare: Vec<Compare>,
        ops: Vec<Op>,
        unmet: Option<&str>,
    ) -> Result<Vec<OpResult>, ClerkError> {
        // If a condition does not hold, these reads tell which one.
        let or_else = compare.iter().map(|compare| Op::Range(Range::version_of(&compare.key))).collect();
        let (succeeded, results) = self.txn(Txn { compare: compare.clone(), then: ops, or_else }).await?;
        if succeeded {
            return Ok(results);
        }
        for (Compare { key, target, result, range_end }, found) in compare.into_iter().zip(results) {
            let is_plain = result == Relation::Equal && range_end.is_empty();
            let (true, Target::Version(expected), OpResult::Records { records, .. }) =
                (is_plain, target, found)
            else {
                let text = unmet.unwrap_or("a condition of the batch does not hold");
                return Err(ClerkError::Invalid(text.to_owned()));
            };
            match records.first().map(|record| record.version) {
                None if expected > 0 => return Err(ClerkError::NotFound { key }),
                Some(actual) if actual != expected => {
                    return Err(ClerkError::VersionMismatch { key, expected, actual });
                }
                _ => {}
            }
        }
        // All versions are as expected, so the entry of the fence is not the first in its queue.
        Err(self.fence.as_ref().map_or_else(unexpected_response, |fence| fence.lost()))
    }

    /// Executes one operation.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn execute(&self, op: Op) -> Result<OpResult, ClerkError> {
        Ok(self.change(Command::Do(op)).await?.result)
    }

    /// Executes an operation if its key has the expected version (0: the key does not exist).
    ///
    /// # Errors
    /// As for [`put_if`](Self::put_if).
    pub async fn execute_if(&self, expected: Version, op: Op) -> Result<OpResult, ClerkError> {
        let compare = Compare::version(op.key().clone(), expected);
        only(self.batch_if(vec![compare], vec![op]).await)
    }

    /// Grants a lease with this time to live, in whole milliseconds. The cluster raises it to at least 500 ms; the
    /// returned lease has the actual value. With several shards, use [`grant_lease_for`](Self::grant_lease_for).
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Limit`](ClerkError::Limit) if it is longer than `limits.max_lease_ttl_ms`.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<Lease, ClerkError> {
        self.grant_lease_as(LeaseId::from_random, ttl).await
    }

    /// Like [`grant_lease`](Self::grant_lease), but `id_of` derives the lease ID from the shard and a random number.
    pub(super) async fn grant_lease_as(
        &self,
        id_of: fn(ShardId, u64) -> LeaseId,
        ttl: Duration,
    ) -> Result<Lease, ClerkError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let is_sharded = self.sharding().await?.all().nth(1).is_some();
        while let Some(shard) = self.shard.or((!is_sharded).then_some(ShardId(1))) {
            let id = id_of(shard, self.random());
            match self.write(Command::GrantWithId { lease: id, ttl_ms }).await {
                // A named request would get the same answer again.
                granted if self.request_name.is_some() => return lease(granted?),
                // If the request did grant a lease, it has no keys and expires.
                Err(ClerkError::LeaseExists { .. } | ClerkError::Maybe) => {}
                granted => return lease(granted?),
            }
        }
        lease(self.write(Command::Grant { ttl_ms, window: 0 }).await?)
    }

    /// Grants a lease for this key and others of its shard, such as those with the same hash tag. In a cluster with
    /// several shards, a lease belongs to one shard.
    ///
    /// # Errors
    /// As for [`grant_lease`](Self::grant_lease).
    pub async fn grant_lease_for(&self, key: &[u8], ttl: Duration) -> Result<Lease, ClerkError> {
        let shard = self.sharding().await?.shard_of(key);
        self.with_shard(shard).grant_lease(ttl).await
    }

    /// Renews a lease: its time to live starts again. Concurrent renewals of a client are sent together, and do not
    /// wait for its other calls.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`LeaseExpired`](ClerkError::LeaseExpired) if it has already expired.
    pub async fn renew_lease(&self, id: LeaseId) -> Result<Lease, ClerkError> {
        self.bypassing(|client| async move { client.send_renewal(id).await }).await
    }

    async fn send_renewal(&self, id: LeaseId) -> Result<Lease, ClerkError> {
        let (reply, renewed) = oneshot::channel();
        // If the renewer is restarting, the channel closes.
        let _ = self.runtime.renewals.tell(Renew {
            principal: self.asker().principal,
            clerk: self.runtime.clerk.port(),
            shard: self.shard.unwrap_or(id.shard),
            leases: vec![id],
            timeout: self.deadline,
            reply,
        });
        match renewed.await.map_err(|_| ClerkError::Maybe)??.renewals.pop() {
            Some(Renewal::TtlMs(ttl_ms)) => Ok(Lease { id, ttl: Duration::from_millis(ttl_ms) }),
            Some(Renewal::Expired) => Err(ClerkError::LeaseExpired),
            Some(Renewal::Denied(text)) => Err(ClerkError::PermissionDenied(text)),
            _ => Err(unexpected_response()),
        }
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`LeaseExpired`](ClerkError::LeaseExpired) if it has already ended.
    pub async fn revoke_lease(&self, id: LeaseId) -> Result<(), ClerkError> {
        self.write(Command::Revoke { lease: id }).await.map(drop)
    }

    /// Sends a command unchanged, without the fences of this client, and returns the whole reply.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn write(&self, command: Command) -> Result<Reply, ClerkError> {
        reply_in(self.call(Action::Write(command)).await?)
    }

    /// Executes a read with the consistency of this client, and returns the whole reply.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Invalid`](ClerkError::Invalid) if the operation is not a read.
    pub async fn read(&self, op: Op) -> Result<Reply, ClerkError> {
        reply_in(self.call(self.read_action(op, 0)).await?)
    }
}

/// Removes the keys of locks from the records that an operation has listed, unless it has asked for them.
fn remove_lock_keys(op: &Op, result: &mut OpResult) {
    match (op, result) {
        (Op::Txn(txn), OpResult::Txn { succeeded, results }) => {
            let ops = if *succeeded { &txn.then } else { &txn.or_else };
            ops.iter().zip(results).for_each(|(op, result)| remove_lock_keys(op, result));
        }
        (_, OpResult::Records { records, .. } | OpResult::Selected { records, .. })
            if op.bounds().is_some_and(|(start, end)| !is_asked_for(start, end)) =>
        {
            records.retain(|record| LockKey::of(record).is_none());
        }
        _ => {}
    }
}

/// Returns the reply in the answer to a read or a write.
pub(super) fn reply_in(answer: Answer) -> Result<Reply, ClerkError> {
    match answer {
        Answer::Kv(reply) => Ok(reply),
        // A caller reacts to these in the same way, whichever operation of a transaction has met them.
        Answer::Rejected(error) => Err(match error.cause() {
            cause @ (KvError::Compacted { .. }
            | KvError::FutureRevision { .. }
            | KvError::LeaseExists { .. }) => cause.clone().into(),
            _ => error.into(),
        }),
        Answer::Admin(_) | Answer::MapReduce(_) | Answer::ReadIndex { .. } => Err(unexpected_response()),
    }
}

/// Returns the result of a transaction.
pub(super) fn outcome(reply: Reply) -> Result<(bool, Vec<OpResult>), ClerkError> {
    match reply.result {
        OpResult::Txn { succeeded, results } => Ok((succeeded, results)),
        _ => Err(unexpected_response()),
    }
}

/// Returns the result or the error of the only operation of a batch.
pub(crate) fn only(results: Result<Vec<OpResult>, ClerkError>) -> Result<OpResult, ClerkError> {
    results.map_err(without_position)?.into_iter().next().ok_or_else(unexpected_response)
}

/// Returns the error of the failed operation, for a transaction that has only one.
pub(crate) fn without_position(error: ClerkError) -> ClerkError {
    match error {
        ClerkError::Operation { error, .. } => *error,
        error => error,
    }
}

fn sum(result: OpResult) -> Result<i64, ClerkError> {
    let sum = found(result)?.and_then(|record| std::str::from_utf8(&record.value).ok()?.parse().ok());
    sum.ok_or_else(unexpected_response)
}

pub(super) fn found(result: OpResult) -> Result<Option<Record>, ClerkError> {
    match result {
        OpResult::Record(record) => Ok(record),
        _ => Err(unexpected_response()),
    }
}

pub(super) fn version(result: OpResult) -> Result<Version, ClerkError> {
    match result {
        OpResult::Version(version) => Ok(version),
        _ => Err(unexpected_response()),
    }
}

pub(super) fn lease(reply: Reply) -> Result<Lease, ClerkError> {
    match reply.result {
        OpResult::Lease { lease, ttl_ms, .. } => Ok(Lease { id: lease, ttl: Duration::from_millis(ttl_ms) }),
        _ => Err(unexpected_response()),
    }
}
