//! Distributed locks: at most one client holds a lock, and a fencing token identifies the holder to the store.
//!
//! Each waiting client has an entry in the queue of the lock `NAME`: the key `NAME//LEASE`, under its lease. The
//! oldest key holds the lock, and the revision that created it is the fencing token. So the store needs no special
//! support for locks. etcd's clients work the same way. `keeper` maintains an entry, and `clock` measures
//! its lease. `election` uses a lock to elect a leader, and `ticket` acquires one for a client of the HTTP port.
//!
//! Two slashes keep the queue apart from the keys that the lock protects, such as `NAME/newest`, and from the queue of
//! the lock `NAME/part`.

mod clock;
mod election;
mod keeper;
#[cfg(feature = "server")]
mod ticket;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

pub(super) use self::clock::LeaseClock;
pub use self::election::{Election, Leader, Leadership, Observer};
use self::keeper::{Keeper, SharedState, State};
#[cfg(feature = "server")]
pub(crate) use self::ticket::Ticket;
use super::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Compare, LeaseId, Lifetime, Op, Range, Record, Relation, Revision, Target};
use crate::messages::client::Consistency;

/// Separates the name of a lock from the leases in its queue.
pub(crate) const SEPARATOR: &[u8] = b"//";

/// The default time to live of a lock whose holder has stopped responding.
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// A guard, or `None` if another client holds the lock and the caller did not want to wait.
type Claimed = Result<Option<LockGuard>, ClerkError>;

/// Identifies the holder of a lock to the store.
///
/// Changes of a client that [`Client::fenced`] returned are rejected once this entry no longer holds the lock. A
/// fence is plain data: a holder may pass it to other processes that work on its behalf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The key of the holder in the queue of the lock.
    pub place: Bytes,
    /// The fencing token: the revision that created the key. It increases from holder to holder.
    pub token: Revision,
}

impl Fence {
    /// Parses the holder's key in the queue of a lock, a colon and the fencing token.
    #[cfg(feature = "server")]
    pub(crate) fn parse(text: &str) -> Result<Fence, String> {
        let parts = text.rsplit_once(':').and_then(|(place, token)| Some((place, token.parse().ok()?)));
        match parts {
            Some((place, token)) if token > 0 => {
                Ok(Fence { place: Bytes::copy_from_slice(place.as_bytes()), token })
            }
            _ => Err(format!(
                "{text:?} is not a valid fence; use the value of QUORATE_FENCE, which `quorate lock` sets for its \
                 command"
            )),
        }
    }

    /// Returns the fence as conditions of a transaction: the key exists, and there is no older one.
    pub fn conditions(&self) -> [Compare; 2] {
        // A missing key has revision 0.
        let token = self.token.max(1);
        let not_older = Compare::new(self.queue(), Target::Created(token - 1)).every();
        let place = Compare::new(self.place.clone(), Target::Created(token));
        [place, Compare { result: Relation::Greater, ..not_older }]
    }

    /// Returns the common prefix of all keys in the queue of the lock.
    fn queue(&self) -> Bytes {
        self.place.slice(..self.name_length().map_or(0, |length| length + SEPARATOR.len()))
    }

    /// Returns the length of the lock's name, which is the part of the key before the separator.
    fn name_length(&self) -> Option<usize> {
        self.place.windows(SEPARATOR.len()).rposition(|bytes| bytes == SEPARATOR)
    }

    /// Returns the lease that the key of the holder names.
    pub(crate) fn lease(&self) -> Option<LeaseId> {
        str::from_utf8(&self.place[self.name_length()? + SEPARATOR.len()..]).ok()?.parse().ok()
    }

    /// Returns the error for a lost lock.
    pub(super) fn lost(&self) -> ClerkError {
        ClerkError::LockLost { lock: self.place.slice(..self.name_length().unwrap_or(self.place.len())) }
    }
}

/// The state of a lock, as returned by [`Client::lock_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockStatus {
    /// The holder, if there is one.
    pub holder: Option<LockHolder>,
    /// The number of waiting clients.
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
    owner: Bytes,
    ttl: Duration,
    pub(super) clock: LeaseClock,
    is_queued: Arc<AtomicBool>,
}

impl Client {
    /// Returns the lock with this name. It can protect keys of any shards. The name must not end with `/` or
    /// contain `//`.
    pub fn lock(&self, name: impl Into<Vec<u8>>) -> Lock {
        let client =
            Client { fence: None, unsettled: None, ..self.with_consistency(Consistency::Linearizable) };
        Lock {
            client,
            name: name.into().into(),
            owner: Bytes::new(),
            ttl: DEFAULT_TTL,
            clock: LeaseClock::SYSTEM,
            is_queued: Arc::default(),
        }
    }

    /// Returns a clone of this client whose changes of keys are rejected with [`LockLost`](ClerkError::LockLost)
    /// unless the fence still holds its lock. Reads and lease operations are not affected.
    pub fn fenced(&self, fence: Fence) -> Client {
        Client { fence: Some(Arc::new(fence)), ..self.clone() }
    }

    /// Returns the queue that a deletion of this range must spare: that of the fence, or that of a held lock with the
    /// name of the prefix. A range that names the queue itself is meant to delete it.
    pub(super) fn own_queue_within(&self, range: &Range) -> Option<Range> {
        let named =
            Range::prefix([range.start.strip_suffix(b"/").unwrap_or(&range.start), SEPARATOR].concat());
        let is_held = self.runtime.held.lock().range(named.start.clone()..named.end.clone()).next().is_some();
        let of_fence = self.fence.as_ref().map(|fence| Range::prefix(fence.queue()));
        let is_within =
            |queue: &Range| range.start < queue.start && (range.end.is_empty() || queue.end <= range.end);
        of_fence.into_iter().chain(is_held.then_some(named)).find(is_within)
    }

    /// Warns once if the keys of a folder include the queue of the lock with the same name.
    pub(super) fn warn_of_listed_lock(&self, folder: &[u8], records: &[Record]) {
        let Some(name) = folder.strip_suffix(b"/") else { return };
        let is_entry = |record: &Record| {
            let Lifetime::Lease(lease) = record.lifetime else { return false };
            let rest = record.key.strip_prefix(name).and_then(|rest| rest.strip_prefix(SEPARATOR));
            rest.is_some_and(|rest| rest == lease.to_string().as_bytes())
        };
        if records.iter().any(is_entry) && !self.runtime.has_warned_of_lock.swap(true, Ordering::Relaxed) {
            let name = String::from_utf8_lossy(name);
            tracing::warn!(
                target: "quorate::client",
                "the keys in {name}/ include those of the lock {name}; give it another name, such as locks/{name}, \
                 but stop all its users first, because two names do not exclude each other"
            );
        }
    }

    /// Waits until this client and its clones have released all locks and left all queues. Dropping a guard, or a
    /// future that waits for a lock, does this in the background. If the process ends before that, its entry stays in
    /// the queue until its time to live is over, and may even get the lock.
    pub async fn wait_for_released_locks(&self) {
        self.runtime.locks.closed().await;
    }

    /// Returns the holder of a lock and the number of waiting clients.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn lock_status(&self, name: impl Into<Vec<u8>>) -> Result<LockStatus, ClerkError> {
        let entries = self.lock(name).entries().await?;
        let waiting = entries.len().saturating_sub(1) as u64;
        let holder = entries.into_iter().next().and_then(|entry| {
            // After a restore to another number of shards, the key names the former ID of the lease.
            let Lifetime::Lease(lease) = entry.lifetime else { return None };
            Some(LockHolder { token: entry.created, lease, owner: entry.value })
        });
        Ok(LockStatus { holder, waiting })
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
    pub fn with_owner(self, owner: impl Into<Vec<u8>>) -> Lock {
        Lock { owner: owner.into().into(), ..self }
    }

    /// Acquires the lock. Waits without limit as long as the cluster can be reached. Dropping the future leaves the
    /// queue in the background: see [`Client::wait_for_released_locks`].
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Timeout`](ClerkError::Timeout) if the cluster does not respond within the client's
    /// deadline.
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

    /// Whether the call that is waiting has an entry behind that of another client. If not, it waits for the cluster.
    #[doc(hidden)]
    pub fn is_queued(&self) -> bool {
        self.is_queued.load(Ordering::Relaxed)
    }

    async fn claim(&self, wait: bool) -> Claimed {
        let (keeper, acquired) = self.prepare(wait, Arc::default()).await?;
        self.client.runtime.run_keeper(keeper)?;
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
        let keeper = Keeper { lock: self.clone(), prefix, wait, state: state.clone(), last_lease };
        let clock = self.clock;
        let acquired = async move {
            let fence = state.acquired().await?;
            Ok(fence.map(|fence| LockGuard { fence, state, release, clock }))
        };
        Ok((keeper.run(ended), acquired))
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
    /// Dropping it signals the keeper to release the lock.
    release: oneshot::Sender<()>,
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
        match *self.state.current.lock() {
            State::Held { until, .. } => self.clock.until(until),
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

    /// Waits until the lock is lost because it was revoked or could not be renewed in time.
    pub async fn lost(&self) {
        let _ = self.state.ended().await;
    }

    /// Returns a future that completes when the lock is released or lost, and that can outlive the guard.
    #[doc(hidden)]
    pub fn ended(&self) -> impl Future<Output = Result<(), ClerkError>> + use<> {
        let state = self.state.clone();
        async move { state.ended().await }
    }

    /// Drops a guard whose key was deleted, so that the loss is logged.
    #[doc(hidden)]
    pub fn drop_as_lost(self) {
        self.state.is_broken.store(true, Ordering::Relaxed);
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
}
