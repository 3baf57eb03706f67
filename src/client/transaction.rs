//! Runs a closure of reads and writes as one transaction, with optimistic concurrency control.

mod turns;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::turns::RetryQueues;
pub use self::turns::RetryTurn;
use super::{Client, IntoBytes};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Compare, Lifetime, Op, Record, Revision, Target, Txn};
use crate::net::backoff;

/// The longest pause after the first conflict. It doubles with each further one, up to `MAX_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(4);
const MAX_PAUSE: Duration = Duration::from_millis(250);

impl Client {
    /// Runs a closure that reads and writes keys of any shards as one transaction, and returns its result.
    ///
    /// The writes take effect together when the closure has returned `Ok`, and only if no key that it has read has
    /// changed since. Otherwise the closure runs again, so it should have no other effects. A run that
    /// will be repeated may see some keys before another transaction and some after it. An error that it returns for
    /// such values is dropped like its writes, but a panic is not caught.
    ///
    /// ```no_run
    /// # async fn demo(client: quorate::Client) -> Result<(), quorate::Error> {
    /// let was_renamed = client
    ///     .transact(async |txn| {
    ///         let Some(value) = txn.get("old name").await? else { return Ok::<_, quorate::Error>(false) };
    ///         txn.delete("old name");
    ///         txn.put("new name", value);
    ///         Ok(true)
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of the closure, in which case nothing is written. [`Timeout`](ClerkError::Timeout) if there is still
    /// a conflict after the deadline of this client. Otherwise as for [`txn`](Self::txn).
    // With `AsyncFnMut`, the compiler cannot prove that the future is `Send`.
    pub async fn transact<T, E, F>(&self, mut work: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        E: From<ClerkError>,
        F: Future<Output = Result<T, E>>,
    {
        let began = Instant::now();
        let mut conflicts = 0;
        let mut turn = None;
        loop {
            let run = Arc::<Mutex<Run>>::default();
            let outcome = work(Transaction { client: self.clone(), run: run.clone() }).await;
            let mut run = std::mem::take(&mut *run.lock());
            if outcome.is_err() {
                run.writes.clear();
            }
            let contended: Vec<Bytes> =
                run.writes.keys().filter(|key| run.reads.contains_key(*key)).cloned().collect();
            let reads = run.reads.into_iter().map(|(key, found)| (key, found.map_or(0, |it| it.modified)));
            let reads = reads.collect();
            if self.commit(reads, run.writes.into_values().collect()).await? {
                return outcome;
            }
            let pause = backoff::pause(FIRST_PAUSE, MAX_PAUSE, conflicts, &mut fastrand::Rng::new());
            conflicts += 1;
            if self.deadline.is_some_and(|deadline| began.elapsed() + pause >= deadline) {
                let cause = format!(
                    "other clients have changed the keys of the transaction in each of {conflicts} attempts; read \
                     fewer keys, or take a lock"
                );
                return Err(ClerkError::Timeout { maybe: false, cause }.into());
            }
            if turn.is_none() && !contended.is_empty() {
                let left = self.deadline.map(|deadline| deadline.saturating_sub(began.elapsed()));
                turn = Some(self.with_deadline(left).wait_for_retry(&contended).await);
            } else {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Like [`transact`](Self::transact), for a closure that owns what it uses, such as an `async move` closure with a
    /// `String`. Each run gets a clone of the closure.
    ///
    /// # Errors
    /// As for [`transact`](Self::transact).
    pub async fn transact_cloned<T, E, F>(&self, work: impl FnOnce(Transaction) -> F + Clone) -> Result<T, E>
    where
        E: From<ClerkError>,
        F: Future<Output = Result<T, E>>,
    {
        self.transact(move |txn| work.clone()(txn)).await
    }

    /// Makes the writes of a run, unless a key that it has read has changed. Returns whether it has made them. `reads`
    /// has the revision of each key's last change, or 0 if the key was absent.
    #[doc(hidden)]
    pub async fn commit(&self, reads: Vec<(Bytes, Revision)>, writes: Vec<Op>) -> Result<bool, ClerkError> {
        // Unlike a version, the revision does not come back when a key is deleted and created again.
        let is_unchanged = |(key, modified): (Bytes, Revision)| Compare::new(key, Target::Modified(modified));
        let compare = reads.into_iter().map(is_unchanged).collect();
        let txn = Txn { compare, then: writes, or_else: Vec::new() };
        if txn.is_empty() {
            return Ok(true);
        }
        Ok(self.txn(txn).await?.0)
    }
}

/// What one run of a closure has read and written.
#[derive(Debug, Default)]
struct Run {
    reads: BTreeMap<Bytes, Option<Record>>,
    /// The last change of each key.
    writes: BTreeMap<Bytes, Op>,
}

/// Reads and writes keys for a closure of [`Client::transact`]. Writes after the closure has returned have no effect.
#[derive(Debug)]
pub struct Transaction {
    client: Client,
    run: Arc<Mutex<Run>>,
}

impl Transaction {
    /// Returns the value of a key, or `None` if it does not exist. It reflects the writes of this transaction, and is
    /// otherwise the same each time. Several keys can be read concurrently.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub async fn get<K>(&self, key: impl IntoBytes<K>) -> Result<Option<Bytes>, ClerkError> {
        let key = key.into_bytes();
        let is_known = self.run.lock().value(&key).is_some();
        if !is_known {
            let found = self.client.get(key.clone()).await?;
            self.run.lock().reads.entry(key.clone()).or_insert(found);
        }
        Ok(self.run.lock().value(&key).flatten())
    }

    /// Puts a value when the transaction commits. Like [`Client::put`], this ends the time to live or the lease of the
    /// key; [`set_value`](Self::set_value) keeps it.
    pub fn put<K, V>(&self, key: impl IntoBytes<K>, value: impl IntoBytes<V>) {
        self.put_for(key, value, Lifetime::Forever);
    }

    /// Like [`put`](Self::put), with a time to live or under a lease.
    pub fn put_for<K, V>(&self, key: impl IntoBytes<K>, value: impl IntoBytes<V>, lifetime: Lifetime) {
        self.write(Op::Put { key: key.into_bytes(), value: value.into_bytes(), lifetime });
    }

    /// Sets the value of an existing key when the transaction commits, and keeps its time to live or lease. This reads
    /// the key.
    ///
    /// # Errors
    /// As for [`get`](Self::get); [`NotFound`](ClerkError::NotFound) if the key does not exist.
    pub async fn set_value<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
    ) -> Result<(), ClerkError> {
        let key = key.into_bytes();
        let value = value.into_bytes();
        if self.get(&key).await?.is_none() {
            return Err(ClerkError::NotFound { key });
        }
        let mut run = self.run.lock();
        if let Some(Op::Put { value: earlier, .. }) = run.writes.get_mut(&key) {
            *earlier = value;
        } else {
            run.writes.insert(key.clone(), Op::SetValue { key, value });
        }
        Ok(())
    }

    /// Deletes a key when the transaction commits.
    pub fn delete<K>(&self, key: impl IntoBytes<K>) {
        self.write(Op::Delete { key: key.into_bytes() });
    }

    fn write(&self, op: Op) {
        self.run.lock().writes.insert(op.key().clone(), op);
    }
}

impl Run {
    /// Returns the value that the transaction sees, or `None` if it has neither read nor written the key.
    fn value(&self, key: &Bytes) -> Option<Option<Bytes>> {
        let read = || self.reads.get(key).map(|found| found.as_ref().map(|record| record.value.clone()));
        self.writes.get(key).map(|op| op.value().cloned()).or_else(read)
    }
}
