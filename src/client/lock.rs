//! Distributed locks: at most one client holds a lock, and a fencing token identifies the holder to the store.
//!
//! Each waiting client has an entry in the queue of the lock `NAME`: the key `NAME//LEASE`, under its lease. The
//! oldest key holds the lock, and the revision that created it is the fencing token. etcd's clients work the same
//! way, and both kinds wait for each other. `fencing` adds fences to changes. Begin reading at `queue`, which
//! implements that algorithm. `claim` runs it for a caller in this process, and `ticket` for a client of the HTTP port.
//! Elections, and locks with several holders (`limit`), are built on such queues.
//!
//! Two slashes keep the queue apart from the keys that the lock protects, such as `NAME/newest`, and from the queue of
//! the lock `NAME/part`.

mod claim;
mod election;
mod fence;
mod fencing;
mod limit;
mod queue;
mod slots;
#[cfg(feature = "server")]
mod ticket;
mod wait;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use self::claim::{CheckFirst, LockTask, SharedState, State};
pub use self::election::{Election, Leader, Leadership, Observer};
pub use self::fence::Fence;
pub(super) use self::fencing::Fencing;
pub use self::fencing::OuterLock;
pub(crate) use self::limit::Limited;
#[cfg(feature = "server")]
pub(crate) use self::ticket::LockTicket;
use super::clock::LeaseClock;
use super::{Client, IntoBytes};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::Sharding;
pub(crate) use crate::logic::kv::lock_keys::SEPARATOR;
use crate::logic::kv::op::{LeaseId, Lifetime, LockKeys, Op, Range, Record, Revision};
use crate::messages::client::Consistency;

/// The default time to live of a lock whose holder has stopped responding.
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// A guard, or `None` if another client holds the lock and the caller did not want to wait.
type Claimed = Result<Option<LockGuard>, ClerkError>;

/// The state of a lock, as returned by [`Client::lock_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockStatus {
    /// The holder, if there is one.
    pub holder: Option<LockHolder>,
    /// The number of waiting clients.
    pub waiting: u64,
}

/// The state of a lock that may have a limit.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockQueue {
    /// The number of clients that may hold the lock at a time; 1 for an ordinary lock.
    pub limit: u32,
    /// The holders with their keys, the oldest first.
    pub holders: Vec<(Bytes, LockHolder)>,
    pub waiting: u64,
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// Its fencing token.
    pub token: Revision,
    /// Its lease. Revoking the lease releases the lock.
    pub lease: LeaseId,
    /// The name that the holder has set with [`Lock::with_owner`].
    pub owner: Bytes,
}

/// A named lock of the cluster. Creating it sends no request; [`acquire`](Self::acquire) does.
///
/// A lease keeps the lock: a holder that crashes or cannot reach the cluster loses it after [`ttl`](Self::with_ttl).
/// A holder that was paused for longer than that cannot notice in time that it has lost the lock. Write what the lock
/// protects with the lock's [`Fence`], so that the store rejects such late changes.
///
/// Clients get the lock in the order in which they joined the queue. A waiting client that crashes leaves the queue
/// after its `ttl`. The server notifies the next client, so no client polls.
///
/// ```no_run
/// # async fn demo(client: quorate::Client) -> Result<(), quorate::Error> {
/// let guard = client.lock("reports").acquire().await?;
/// // Rejected once another client holds the lock, even if this process has not noticed.
/// client.fenced(guard.fence()).put("reports/newest", "2024-05-01").await?;
/// guard.release().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Lock {
    client: Client,
    name: Bytes,
    /// The number of clients that may hold the lock at a time.
    limit: u32,
    owner: Bytes,
    pub(super) ttl: Duration,
    pub(super) clock: LeaseClock,
    /// Whether the pending call is queued behind another client. If not, the call is waiting for the cluster to answer.
    is_queued: Arc<AtomicBool>,
}

impl Client {
    /// Returns the lock with this name. It can protect keys of any shards. The name must not end with `/` or
    /// contain `//`.
    pub fn lock<K>(&self, name: impl IntoBytes<K>) -> Lock {
        Lock {
            client: self.for_locks(),
            name: name.into_bytes(),
            limit: 1,
            owner: Bytes::new(),
            ttl: DEFAULT_TTL,
            clock: LeaseClock::SYSTEM,
            is_queued: Arc::default(),
        }
    }

    /// Returns the client with which locks and jobs keep their own keys.
    pub(super) fn for_locks(&self) -> Client {
        let client = self.unfenced().non_atomic().with_consistency(Consistency::Linearizable);
        Client { unsettled: None, ..client }
    }

    /// Waits until this client and its clones have released all locks and left all queues. Dropping a guard, or a
    /// future that waits for a lock, does this in the background. If the process ends before that, its entry stays in
    /// the queue until its time to live is over, and may even get the lock.
    pub async fn wait_for_released_locks(&self) {
        self.runtime.locks.closed().await;
    }

    /// Returns the holder of a lock and the number of waiting clients. Of [several holders](Lock::with_limit), it
    /// returns the first.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn lock_status<K>(&self, name: impl IntoBytes<K>) -> Result<LockStatus, ClerkError> {
        let LockQueue { holders, waiting, .. } = self.lock_queue(name).await?;
        Ok(LockStatus { holder: holders.into_iter().next().map(|(_, holder)| holder), waiting })
    }

    /// Returns all holders of a lock.
    #[doc(hidden)]
    pub async fn lock_queue<K>(&self, name: impl IntoBytes<K>) -> Result<LockQueue, ClerkError> {
        let lock = self.lock(name);
        let mut entries = lock.entries().await?;
        let limit =
            entries.first().and_then(|first| Limited::parse(&first.key)).map_or(1, |first| first.limit);
        if limit == 1 {
            entries.extend(lock.first_of_etcd(&lock.prefix().await?).await?);
            entries.sort_by_key(|entry| entry.created);
        }
        let has_slot = |entry: &&Record| Limited::parse(&entry.key).is_some_and(|entry| entry.slot.is_some());
        let holding: Vec<&Record> = if limit == 1 {
            entries.iter().take(1).collect()
        } else {
            entries.iter().filter(has_slot).collect()
        };
        let waiting = (entries.len() - holding.len()) as u64;
        let holders = holding.into_iter().filter_map(|entry| {
            // After a restore to another number of shards, the key names the former ID of the lease.
            let Lifetime::Lease(lease) = entry.lifetime else { return None };
            Some((entry.key.clone(), LockHolder { token: entry.created, lease, owner: entry.value.clone() }))
        });
        Ok(LockQueue { limit, holders: holders.collect(), waiting })
    }
}

impl Lock {
    /// Sets the time to live: how long a holder that has stopped responding keeps the lock, and a waiting client its
    /// entry in the queue. Default: 10 s. The cluster raises it to at least 500 ms and rejects more than
    /// `limits.max_lease_ttl_ms`. The lease is renewed after a third of this time.
    pub fn with_ttl(self, ttl: Duration) -> Lock {
        Lock { ttl, ..self }
    }

    /// Sets the name of the holder that [`LockStatus`] shows.
    pub fn with_owner<K>(self, owner: impl IntoBytes<K>) -> Lock {
        Lock { owner: owner.into_bytes(), ..self }
    }

    /// Acquires the lock. Waits without limit as long as the cluster can be reached. Dropping the future leaves the
    /// queue in the background: see [`Client::wait_for_released_locks`].
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Timeout`](ClerkError::Timeout) if the cluster does not respond within the client's
    /// deadline. [`acquire_within`](Self::acquire_within) also waits through outages.
    pub async fn acquire(&self) -> Result<LockGuard, ClerkError> {
        self.claim(true).await?.ok_or_else(client_closed)
    }

    /// Acquires the lock if it is free. Returns `None` if another client holds it.
    ///
    /// # Errors
    /// As for [`acquire`](Self::acquire).
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, ClerkError> {
        self.claim(false).await
    }

    async fn claim(&self, wait: bool) -> Claimed {
        self.check_limit()?;
        let (claim, acquired) = self.prepare(wait, Arc::default()).await?;
        self.client.runtime.run_keeper(claim)?;
        acquired.await
    }

    /// Returns the future that maintains an entry in the queue, and the future that waits for the guard. The first must
    /// run for the second to end. It leaves the queue and ends when the second future, or its guard, is dropped.
    pub(crate) async fn prepare(
        &self,
        wait: bool,
        last_lease: Arc<parking_lot::Mutex<Option<LeaseId>>>,
    ) -> Result<(impl Future<Output = ()> + use<>, impl Future<Output = Claimed> + use<>), ClerkError> {
        let prefix = self.prefix().await?;
        let state = Arc::new(SharedState::default());
        let (release, ended) = oneshot::channel();
        let claim = LockTask { lock: self.clone(), prefix, wait, state: state.clone(), last_lease };
        let clock = self.clock;
        let acquired = async move {
            let fence = state.acquired().await?;
            Ok(fence.map(|fence| LockGuard { fence, state, release, clock }))
        };
        Ok((claim.run(ended), acquired))
    }

    /// Checks the name, and returns the common prefix of all keys in the queue.
    async fn prefix(&self) -> Result<Bytes, ClerkError> {
        if self.name.is_empty() {
            return Err(ClerkError::Invalid("a lock needs a name".to_owned()));
        }
        if self.name.ends_with(b"/") || self.name.windows(SEPARATOR.len()).any(|bytes| bytes == SEPARATOR) {
            let text = "the name of a lock must not end with `/` or contain `//`";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        Ok(queue_of_lock(&self.name, self.client.sharding().await?))
    }

    /// Returns the oldest entry that a client of etcd has in the queue of this lock.
    async fn first_of_etcd(&self, queue: &Bytes) -> Result<Option<Record>, ClerkError> {
        // With braces added, the name cannot be that of a key at the etcd port.
        if !queue.starts_with(&self.name) {
            return Ok(None);
        }
        let range = Range { max_keys: 1, lock_keys: LockKeys::OfEtcd, ..Range::prefix(queue.clone()) };
        // A node of 0.8.0 returns the first native entry.
        Ok(self.client.range(range).await?.records.pop().filter(|entry| !entry.key.starts_with(queue)))
    }

    /// Returns all entries of the queue. The first one holds the lock.
    async fn entries(&self) -> Result<Vec<Record>, ClerkError> {
        let mut entries = self.client.pages(Range::prefix(self.prefix().await?)).all().await?;
        entries.sort_unstable_by_key(|entry| entry.created);
        Ok(entries)
    }
}

/// Returns the common prefix of all keys in the queue of a lock. With several shards, these keys must be in one: if the
/// name has no part in braces, the whole name is put in braces.
pub(crate) fn queue_of_lock(name: &[u8], sharding: Sharding) -> Bytes {
    let plain: Bytes = [name, SEPARATOR].concat().into();
    let share_a_slot = sharding.shard_of_read(&Op::Range(Range::prefix(plain.clone()))).is_some();
    if share_a_slot { plain } else { [b"{", name, b"}", SEPARATOR].concat().into() }
}

fn client_closed() -> ClerkError {
    ClerkError::Unavailable("the client was closed".to_owned())
}

/// A held lock. Dropping the guard releases the lock in the background. If the process ends before that, the lock
/// stays held until its time to live is over, so prefer [`release`](Self::release).
#[derive(Debug)]
pub struct LockGuard {
    fence: Fence,
    state: Arc<SharedState>,
    /// Dropping this sender tells the `LockTask` task to release the lock.
    release: oneshot::Sender<CheckFirst>,
    clock: LeaseClock,
}

impl LockGuard {
    /// The fencing token. It increases from holder to holder of this lock.
    pub fn token(&self) -> Revision {
        self.fence.token
    }

    /// The fence for [`Client::fenced`].
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// Whether this client still holds the lock, as far as it knows: the last confirmed renewal was sent less than
    /// the time to live ago, including the time for which the machine was suspended. The process may be paused right
    /// after this check; see [`Fence`].
    pub fn is_held(&self) -> bool {
        self.time_left().is_some()
    }

    /// Returns for how long the lock stays held without another renewal, or `None` if it is lost.
    #[doc(hidden)]
    pub fn time_left(&self) -> Option<Duration> {
        match &*self.state.current.lock() {
            State::Held { keeper, .. } => keeper.time_left(),
            State::Waiting | State::Ended(_) => None,
        }
    }

    /// Waits until the lock is lost, or will be lost within `margin` unless a late renewal succeeds.
    pub(crate) async fn ends_within(&self, margin: Duration) {
        while let Some(left) = self.time_left().filter(|left| *left > margin) {
            tokio::select! {
                biased;
                () = self.lost() => return,
                () = self.clock.sleep_until(self.clock.now() + (left - margin)) => {}
            }
        }
    }

    /// Waits until the lock is lost: its lease was revoked or could not be renewed in time, or its key was deleted.
    pub async fn lost(&self) {
        let _ = self.state.ended().await;
    }

    /// Returns a future that completes when the lock is released or lost, and that can outlive the guard.
    #[doc(hidden)]
    pub fn ended(&self) -> impl Future<Output = Result<(), ClerkError>> + use<> {
        let state = self.state.clone();
        async move { state.ended().await }
    }

    /// Drops a guard that is no longer held, so that the loss is logged.
    #[doc(hidden)]
    pub fn drop_as_lost(self) {
        self.state.is_given_up.store(true, Ordering::Relaxed);
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`LockLost`](ClerkError::LockLost) if it was already lost. In any case, the lock is no
    /// longer held or will not be renewed.
    pub async fn release(self) -> Result<(), ClerkError> {
        drop(self.release);
        self.state.ended().await
    }

    /// Like [`release`](Self::release), but also reports a key that was deleted just before, at the cost of a read.
    #[doc(hidden)]
    pub async fn release_checked(self) -> Result<(), ClerkError> {
        // If the claim has ended, its state says why.
        let _ = self.release.send(CheckFirst);
        self.state.ended().await
    }
}
