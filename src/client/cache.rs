//! A live copy of the keys with a prefix. Begin reading at `Cache`. A background task (`follower`) keeps the copy
//! current, and `changes` lets a program subscribe to its updates.

mod changes;
mod copy;
mod follower;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use imbl::OrdMap;
use tokio::sync::oneshot;

pub use self::changes::{CacheChanges, CacheSubscription, CacheUpdate};
use self::copy::Shared;
use super::runtime::{ClerkRuntime, unavailable};
use super::watch::may_pass;
use super::{Client, Consistency, IntoBytes, Notice};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Range, Record};
use crate::logic::kv::quoted;
use crate::messages::clerk::Reports;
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
    scope: Arc<Scope>,
    owner: Arc<Owner>,
}

/// The state that all clones of a cache share. It is dropped with the last clone.
struct Owner {
    shared: Arc<Shared>,
    /// Dropping it stops the follower.
    stop: Arc<oneshot::Sender<()>>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Ordering::SeqCst);
        self.shared.changed.notify_waiters();
    }
}

/// The prefix of a cache, used to warn about reads outside it.
#[derive(Debug)]
struct Scope {
    prefix: Bytes,
    reports: Arc<Reports>,
    has_warned: AtomicBool,
}

impl Scope {
    /// Warns once if a key lacks the prefix, because the cache would report that key as missing even if it exists.
    fn check(&self, key: &[u8]) {
        if !key.starts_with(&self.prefix) && !self.has_warned.swap(true, Ordering::Relaxed) {
            self.reports.notify(Notice::Warning(format!(
                "the cache of {} never has the key {}; pass the whole key, with its prefix, or read it with the client",
                quoted(&self.prefix),
                quoted(key)
            )));
        }
    }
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
    pub async fn cache<K>(&self, prefix: impl IntoBytes<K>) -> Result<Cache, ClerkError> {
        let cache = self.start_cache(prefix.into_bytes().into());
        cache.sync().await?;
        Ok(cache)
    }

    /// Like [`cache`](Self::cache), without waiting for the keys. Until they are there, reads fail.
    #[doc(hidden)]
    pub fn start_cache(&self, prefix: Vec<u8>) -> Cache {
        let shared = Arc::new(Shared::new(self.listed(Range::prefix(prefix))));
        let (stop, stopped) = oneshot::channel();
        let client = self.with_consistency(Consistency::Linearizable);
        // If this fails, the follower is dropped, which ends the copy.
        let _ = self.runtime.run(follower::Follower::new(client, shared.clone()).run(stopped));
        let runtime = Arc::downgrade(&self.runtime);
        let prefix = shared.range.start.clone();
        let scope =
            Arc::new(Scope { prefix, reports: self.runtime.reports.clone(), has_warned: false.into() });
        let owner = Arc::new(Owner { shared: shared.clone(), stop: Arc::new(stop) });
        Cache { shared, max_age: None, deadline: self.deadline, runtime, scope, owner }
    }
}

impl Cache {
    /// Makes reads fail while the copy is older than this.
    pub fn with_max_age(self, max_age: Duration) -> Cache {
        self.shared.confirm_every((max_age / CONFIRMATIONS_PER_MAX_AGE).max(MIN_INTERVAL));
        Cache { max_age: Some(max_age), ..self }
    }

    /// Returns the record of a key, which includes the prefix. Its time to live does not count down. A key without
    /// the prefix is never found, and the first such read logs a warning.
    ///
    /// # Errors
    /// [`Unavailable`](ClerkError::Unavailable) if the copy is older than its [maximum age](Self::with_max_age).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Record>, ClerkError> {
        self.scope.check(key.as_ref());
        self.read(|keys| keys.get(key.as_ref()).cloned())
    }

    /// Returns all keys as they are now. It copies nothing, and delays no update.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn snapshot(&self) -> Result<CacheSnapshot, ClerkError> {
        self.read(|keys| CacheSnapshot { keys: keys.clone(), scope: self.scope.clone() })
    }

    fn read<T>(&self, inspect: impl FnOnce(&OrdMap<Bytes, Record>) -> T) -> Result<T, ClerkError> {
        let copy = self.shared.copy.read();
        if !copy.is_loaded() {
            return Err(unavailable(format!("the cache has not listed its keys yet: {}", copy.cause())));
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
                Some((failed, error)) if *failed >= round && !may_pass(error) => Some(Err(error.clone())),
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
pub struct CacheSnapshot {
    keys: OrdMap<Bytes, Record>,
    scope: Arc<Scope>,
}

impl CacheSnapshot {
    /// Returns the record of a key, which includes the prefix, as for [`Cache::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Record> {
        self.scope.check(key.as_ref());
        self.keys.get(key.as_ref())
    }

    /// Returns the records in byte order.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.keys.values()
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}
