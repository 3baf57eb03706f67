//! Maintains an entry in the queue of a lock, and the lock itself once it is acquired.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::{Fence, Lock, client_closed};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Compare, LeaseId, Lifetime, Op, OpResult, Record, Reply, Target, Txn};
use crate::logic::kv::quoted;
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency};
use crate::net::wait::wait_until;

/// How long the server waits for the previous entry to be deleted before the request is repeated.
const SERVER_WAIT_MS: u32 = 10_000;
/// Upper bound for the time to live that a server may return.
const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Delay after a request that failed for another reason than a timeout.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns a time until which a lease certainly lives, if the request that granted or renewed it was sent at `sent`.
/// Subtracts a margin for clocks that run at different speeds.
pub(super) fn valid_until(sent: Instant, ttl: Duration) -> Instant {
    sent + ttl - ttl / 64
}

/// How a keeper has ended.
type Outcome = Result<(), ClerkError>;

/// The state of the lock.
#[derive(Debug, Default)]
pub(super) enum State {
    #[default]
    Waiting,
    Held {
        fence: Fence,
        /// Until this time of the lock's clock, no other client can hold the lock.
        until: Instant,
    },
    /// The lock is not held and will not be acquired. No error: it was released, or the caller did not want to wait.
    Ended(Outcome),
}

/// The state that a keeper shares with its caller.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    pub current: Mutex<State>,
    /// Whether the caller has found the key of the held lock deleted.
    pub is_broken: AtomicBool,
    changed: Notify,
}

impl SharedState {
    fn set(&self, state: State) {
        *self.current.lock() = state;
        self.changed.notify_waiters();
    }

    /// Waits until the lock is held. Returns `None` if the caller did not want to wait for another holder.
    pub async fn acquired(&self) -> Result<Option<Fence>, ClerkError> {
        let outcome = || match &*self.current.lock() {
            State::Waiting => None,
            State::Held { fence, .. } => Some(Ok(Some(fence.clone()))),
            State::Ended(outcome) => Some(outcome.clone().map(|()| None)),
        };
        wait_until(&self.changed, outcome).await
    }

    /// Waits until the lock is released or lost.
    pub async fn ended(&self) -> Outcome {
        let outcome = || match &*self.current.lock() {
            State::Waiting | State::Held { .. } => None,
            State::Ended(outcome) => Some(outcome.clone()),
        };
        wait_until(&self.changed, outcome).await
    }
}

/// Enters the queue, keeps the entry alive, and leaves the queue at the end. Runs in the runtime of the client, so
/// that a caller keeps its lock even if its own runtime is busy.
pub(super) struct Keeper {
    pub lock: Lock,
    /// The common prefix of all keys in the queue.
    pub prefix: Bytes,
    /// Whether to wait if another client holds the lock.
    pub wait: bool,
    pub state: Arc<SharedState>,
    /// The lease of the last entry, which may be that of an earlier keeper whose holder has stopped.
    pub last_lease: Arc<Mutex<Option<LeaseId>>>,
}

impl Drop for Keeper {
    /// Without its keeper, the lease is no longer renewed, and the lock is lost soon.
    fn drop(&mut self) {
        if !matches!(*self.state.current.lock(), State::Ended(_)) {
            self.end(Err(client_closed()));
        }
    }
}

/// An entry in the queue, with its lease.
struct Entry {
    lease: LeaseId,
    ttl: Duration,
    /// The lease lives at least until this time, according to the last confirmed renewal.
    until: Instant,
    /// Set once the lock is held.
    fence: Option<Fence>,
}

impl Keeper {
    /// Runs until the sender of `ended` is dropped, or the lock is lost.
    pub async fn run(self, mut ended: oneshot::Receiver<()>) {
        loop {
            // Until the lease is granted, there is no entry to delete.
            let granted = tokio::select! {
                biased;
                granted = self.grant() => granted,
                _ = &mut ended => return,
            };
            let outcome = match granted {
                Ok(entry) => self.keep(entry, &mut ended).await,
                Err(error) => Some(Err(error)),
            };
            self.lock.is_queued.store(false, Ordering::Relaxed);
            if let Some(outcome) = outcome {
                return self.end(outcome);
            }
        }
    }

    fn key(&self, lease: LeaseId) -> Bytes {
        [&self.prefix, lease.to_string().as_bytes()].concat().into()
    }

    /// A lease does not expire while its shard has no leader. So after an outage, the next entry would wait behind the
    /// one that was given up.
    async fn revoke_last(&self) -> Result<(), ClerkError> {
        let Some(lease) = *self.last_lease.lock() else { return Ok(()) };
        match self.lock.client.abandon_lease(lease).await {
            Err(ClerkError::Timeout { cause, .. }) => Err(ClerkError::Timeout { maybe: false, cause }),
            _ => Ok(()),
        }
    }

    async fn grant(&self) -> Result<Entry, ClerkError> {
        self.revoke_last().await?;
        loop {
            let sent = self.lock.clock.now();
            match self.lock.client.grant_lease_for(&self.prefix, self.lock.ttl).await {
                Ok(lease) => {
                    *self.last_lease.lock() = Some(lease.id);
                    let ttl = lease.ttl.min(MAX_TTL);
                    return Ok(Entry { lease: lease.id, ttl, until: valid_until(sent, ttl), fence: None });
                }
                // If the request did grant a lease, it has no keys and expires.
                Err(ClerkError::Maybe) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Maintains an entry until the lock is released or lost. Returns `None` if the entry was lost before the caller
    /// got the lock, so that a new one is needed.
    async fn keep(&self, mut entry: Entry, ended: &mut oneshot::Receiver<()>) -> Option<Outcome> {
        let mut acquired = std::pin::pin!(self.acquire(entry.lease));
        loop {
            if let Some(fence) = &entry.fence {
                if self.is_caller_waiting() && self.lock.clock.now() >= entry.until {
                    // The response came so late that the lock may already be lost, but the caller does not have it
                    // yet.
                    return None;
                }
                self.lock.client.runtime.held.lock().insert(fence.place.clone());
                self.state.set(State::Held { fence: fence.clone(), until: entry.until });
            }
            tokio::select! {
                biased;
                _ = &mut *ended => return Some(self.leave(&entry).await),
                renewed = self.renew(&entry) => match renewed {
                    Some(until) => entry.until = until,
                    None if entry.fence.is_some() => return Some(Err(self.lost())),
                    None => return None,
                },
                held = &mut acquired, if entry.fence.is_none() => match held {
                    Ok(Some(fence)) => entry.fence = Some(fence),
                    Ok(None) if self.wait => return None,
                    not_acquired => {
                        let _ = self.leave(&entry).await;
                        return Some(not_acquired.map(drop));
                    }
                },
            }
        }
    }

    /// Whether the caller still waits for the lock.
    fn is_caller_waiting(&self) -> bool {
        matches!(*self.state.current.lock(), State::Waiting)
    }

    /// Waits for a third of the time to live, and renews the lease. Returns `None` if the lease has ended or may have
    /// ended.
    async fn renew(&self, entry: &Entry) -> Option<Instant> {
        let clock = self.lock.clock;
        clock.sleep_until(entry.until - entry.ttl * 2 / 3).await;
        loop {
            let sent = clock.now();
            let left = clock.until(entry.until)?;
            let client = self.lock.client.with_deadline(left);
            let renewed = tokio::select! {
                biased;
                renewed = client.renew_lease(entry.lease) => renewed,
                // The deadline of the request does not include the time for which the machine is suspended.
                () = clock.sleep_until(entry.until) => return None,
            };
            match renewed {
                Ok(_) => return Some(valid_until(sent, entry.ttl)),
                Err(ClerkError::LeaseExpired) => return None,
                Err(_) => tokio::time::sleep(RETRY_DELAY.min(left)).await,
            }
        }
    }

    /// Enters the queue and waits until the entry holds the lock. Returns `None` if the entry is gone, or if
    /// another client holds the lock and the caller does not want to wait.
    async fn acquire(&self, lease: LeaseId) -> Result<Option<Fence>, ClerkError> {
        let key = self.key(lease);
        let put =
            Op::Put { key: key.clone(), value: self.lock.owner.clone(), lifetime: Lifetime::Lease(lease) };
        let is_free = Compare::new(self.prefix.clone(), Target::Version(0)).every();
        let or_else = if self.wait { vec![put.clone()] } else { Vec::new() };
        let txn = Command::Txn(Txn { compare: vec![is_free], then: vec![put], or_else });
        loop {
            match self.lock.client.write(txn.clone()).await {
                Ok(Reply { revision, result: OpResult::Txn { succeeded: true, .. } }) => {
                    return Ok(Some(Fence { place: key, token: revision }));
                }
                Ok(_) => {
                    self.lock.is_queued.store(true, Ordering::Relaxed);
                    break;
                }
                // The entry may exist. If so, it is found below, or put again, which changes nothing.
                Err(ClerkError::Maybe) if self.wait => {}
                Err(ClerkError::Maybe) => break,
                Err(ClerkError::Operation { error, .. }) if *error == ClerkError::LeaseExpired => break,
                Err(error) => return Err(error),
            }
        }
        loop {
            let entries = self.lock.entries().await?;
            let Some(at) = entries.iter().position(|entry| entry.key == key) else {
                return Ok(None);
            };
            let fence = Fence { place: key.clone(), token: entries[at].created };
            let Some(ahead) = entries[..at].last() else { return Ok(Some(fence)) };
            if !self.wait {
                return Ok(None);
            }
            // The queue is read again even if this entry is next, because its lease may be revoked in the meantime.
            wait_until_deleted(&self.lock.client, ahead, lease.shard).await?;
        }
    }

    fn lost(&self) -> ClerkError {
        ClerkError::LockLost { lock: self.lock.name.clone() }
    }

    fn end(&self, outcome: Outcome) {
        let client = &self.lock.client;
        if let State::Held { fence, .. } = &*self.state.current.lock() {
            client.runtime.held.lock().remove(&fence.place);
        }
        let is_lost = matches!(outcome, Err(ClerkError::LockLost { .. }))
            || self.state.is_broken.load(Ordering::Relaxed);
        if is_lost && !self.is_caller_waiting() {
            client.warn(format!("lost the lock {}; another client may hold it", quoted(&self.lock.name)));
        }
        self.state.set(State::Ended(outcome));
    }

    /// Leaves the queue and releases the lock.
    async fn leave(&self, entry: &Entry) -> Outcome {
        let outcome = self.lock.client.abandon_lease(entry.lease).await;
        let was_held = entry.fence.is_some() && self.lock.clock.now() < entry.until;
        match outcome {
            // Revoking a lease uses no session, so an earlier attempt may have succeeded.
            Err(ClerkError::Maybe) if was_held => Ok(()),
            Err(ClerkError::LeaseExpired | ClerkError::Maybe) => Err(self.lost()),
            outcome => outcome,
        }
    }
}

/// Waits until an entry is deleted, at most for [`SERVER_WAIT_MS`]. Returns whether it is known to be gone.
pub(super) async fn wait_until_deleted(
    client: &Client,
    entry: &Record,
    shard: ShardId,
) -> Result<bool, ClerkError> {
    let seats = client.take_seats(&[shard]).await?;
    let read = Action::Read {
        op: Op::Get { key: entry.key.clone() },
        consistency: Consistency::Linearizable,
        wait_ms: SERVER_WAIT_MS,
        node: None,
    };
    let answer = seats[0].call(read, Duration::from_millis(SERVER_WAIT_MS.into())).await;
    if answer.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(matches!(answer, Ok(Answer::Kv(Reply { result: OpResult::Record(None), .. }))))
}
