//! A live copy of the keys with a prefix. `copy` has the keys and the unread changes, and `follower` the task that
//! keeps them current.

mod copy;
mod follower;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use imbl::OrdMap;
use tokio::sync::oneshot;

use self::copy::{Backlog, Shared};
use super::runtime::{ClerkRuntime, unavailable};
use super::watch::may_pass;
use super::{Client, Consistency, Cursor};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Event, Range, Record};
use crate::net::wait::wait_until;

/// A copy is confirmed this often within its maximum age, so that one slow confirmation does no harm.
const CONFIRMATIONS_PER_MAX_AGE: u32 = 4;
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// A copy of the keys with a prefix, which is read from memory; see [`Client::cache`]. Clones share the copy, and it is
/// updated until the last of them is dropped.
#[derive(Clone)]
#[non_exhaustive]
pub struct Cache {
    shared: Arc<Shared>,
    max_age: Option<Duration>,
    deadline: Option<Duration>,
    runtime: Weak<ClerkRuntime>,
    /// Dropping it stops the follower.
    _stop: Arc<oneshot::Sender<()>>,
}

impl Client {
    /// Lists the keys with a prefix, and keeps that copy current through outages, restores, and the loss of all data.
    ///
    /// Readers see each shard at a whole revision. A transaction over several shards may appear in them at different
    /// moments. While the cluster is unavailable, the copy is still served, and its [`age`](Cache::age) grows.
    ///
    /// ```no_run
    /// # async fn demo(client: quorate::Client) -> Result<(), quorate::Error> {
    /// let flags = client.cache("flags/").await?;
    /// let is_dark = flags.get("flags/dark")?.is_some_and(|flag| flag.value == "on");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ClerkError`], if the keys cannot be listed within the deadline of this client.
    pub async fn cache(&self, prefix: impl Into<Vec<u8>>) -> Result<Cache, ClerkError> {
        let cache = self.start_cache(prefix.into());
        cache.sync().await?;
        Ok(cache)
    }

    /// Like [`cache`](Self::cache), without waiting for the keys. Until they are there, reads fail.
    #[doc(hidden)]
    pub fn start_cache(&self, prefix: Vec<u8>) -> Cache {
        let shared = Arc::new(Shared::new(Range::prefix(prefix)));
        let (stop, stopped) = oneshot::channel();
        let client = self.with_consistency(Consistency::Linearizable);
        // If this fails, the follower is dropped, which ends the copy.
        let _ = self.runtime.run(follower::Follower::new(client, shared.clone()).run(stopped));
        let runtime = Arc::downgrade(&self.runtime);
        Cache { shared, max_age: None, deadline: self.deadline, runtime, _stop: Arc::new(stop) }
    }
}

impl Cache {
    /// Makes reads fail while the copy is older than this.
    pub fn with_max_age(self, max_age: Duration) -> Cache {
        self.shared.confirm_every((max_age / CONFIRMATIONS_PER_MAX_AGE).max(MIN_INTERVAL));
        Cache { max_age: Some(max_age), ..self }
    }

    /// Returns the record of a key, which includes the prefix. Its time to live does not count down.
    ///
    /// # Errors
    /// [`Unavailable`](ClerkError::Unavailable) if the copy is older than its [maximum age](Self::with_max_age).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Record>, ClerkError> {
        self.read(|keys| keys.get(key.as_ref()).cloned())
    }

    /// Returns all keys as they are now. It copies nothing, and delays no update.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn snapshot(&self) -> Result<CacheSnapshot, ClerkError> {
        self.read(|keys| CacheSnapshot(keys.clone()))
    }

    fn read<T>(&self, inspect: impl FnOnce(&OrdMap<Bytes, Record>) -> T) -> Result<T, ClerkError> {
        let copy = self.shared.copy.read();
        if !copy.is_loaded() {
            return Err(unavailable("the cache has not listed its keys yet"));
        }
        if let Some(max_age) = self.max_age
            && copy.age() > max_age
        {
            let age = copy.age();
            let cause = copy.cause();
            return Err(unavailable(format!(
                "the cache is {age:.1?} old, and may be at most {max_age:?} old: {cause}"
            )));
        }
        Ok(inspect(&copy.keys))
    }

    /// Returns the time since a majority of each shard last confirmed the copy. The copy has every write that was
    /// acknowledged before that. It is confirmed about once a second, and changes arrive sooner.
    pub fn age(&self) -> Duration {
        self.shared.copy.read().age()
    }

    /// Waits until the copy has every write that was acknowledged before this call.
    ///
    /// # Errors
    /// See [`ClerkError`]. The deadline is that of the client that has created the cache.
    pub async fn sync(&self) -> Result<(), ClerkError> {
        let round = self.shared.request_round();
        let outcome = || {
            let copy = self.shared.copy.read();
            match &copy.failure {
                _ if copy.has_confirmed(round) => Some(Ok(())),
                _ if copy.has_ended => Some(Err(unavailable("the client was closed"))),
                Some((failed, error)) if *failed >= round && !may_pass(error) => {
                    Some(Err(error.clone().into()))
                }
                _ => None,
            }
        };
        let synced = wait_until(&self.shared.changed, outcome);
        let timed_out = |_| Err(ClerkError::Timeout { maybe: false, cause: self.shared.copy.read().cause() });
        tokio::time::timeout(self.deadline.unwrap_or(Duration::MAX), synced).await.unwrap_or_else(timed_out)
    }

    /// Returns a cache with the present keys that is never updated. It takes no lock that could block, so the child of
    /// a fork can call it.
    #[doc(hidden)]
    pub fn frozen(&self) -> Option<Cache> {
        let copy = self.shared.copy.try_read().filter(|copy| copy.is_loaded())?.frozen();
        let shared = Arc::new(Shared { copy: copy.into(), ..Shared::new(self.shared.range.clone()) });
        Some(Cache { shared, ..self.clone() })
    }

    /// Returns the updates of the copy, in order. The first one has all keys.
    pub fn changes(&self) -> CacheChanges {
        CacheChanges { backlog: self.shared.copy.write().subscribe(), shared: self.shared.clone() }
    }

    /// Calls a function with each of the [`changes`](Self::changes), until the cache is dropped. A panic ends only that
    /// call. The function gets a thread of its own, unless the client is [local](Client::local).
    ///
    /// # Errors
    /// [`Unavailable`](ClerkError::Unavailable) if the thread cannot be started.
    pub fn on_change(
        &self,
        mut callback: impl FnMut(CacheUpdate) + Send + 'static,
    ) -> Result<(), ClerkError> {
        let mut changes = self.changes();
        let runtime = self.runtime.upgrade().ok_or_else(|| unavailable("the client was closed"))?;
        runtime.run_beside("quorate-cache", async move {
            while let Some(update) = changes.next().await {
                if catch_unwind(AssertUnwindSafe(|| callback(update))).is_err() {
                    tracing::error!(target: "quorate::client", "the callback of a cache has panicked");
                }
            }
        })
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Cache");
        fields.field("prefix", &self.shared.range.start).field("age", &self.age()).finish_non_exhaustive()
    }
}

/// The keys of a [`Cache`] at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CacheSnapshot(OrdMap<Bytes, Record>);

impl CacheSnapshot {
    /// Returns the record of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Record> {
        self.0.get(key.as_ref())
    }

    /// Returns the records in byte order.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.0.values()
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Changes that a [`Cache`] has already applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheUpdate {
    /// Whole revisions of one shard, or what a new listing has changed, each with the previous record; or all keys.
    pub events: Vec<Event>,
    /// The position after these events.
    pub cursor: Cursor,
    /// Whether the events are all keys that exist, so that every other key must be forgotten.
    pub is_reset: bool,
}

/// The updates of a [`Cache`]. A reader that falls behind by 16 MiB gets all keys again instead of what it has missed.
#[must_use = "the updates must be read"]
#[non_exhaustive]
pub struct CacheChanges {
    shared: Arc<Shared>,
    backlog: Arc<parking_lot::Mutex<Backlog>>,
}

impl CacheChanges {
    /// Returns the next update, or `None` when the cache was dropped. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<CacheUpdate> {
        let next = || {
            let copy = self.shared.copy.read();
            if copy.has_ended { Some(None) } else { self.backlog.lock().take(&copy).map(Some) }
        };
        wait_until(&self.shared.changed, next).await
    }
}

impl fmt::Debug for CacheChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheChanges").field("prefix", &self.shared.range.start).finish_non_exhaustive()
    }
}
