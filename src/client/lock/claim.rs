//! Acquires a lock, holds it and releases it, for a caller in this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::limit::Ranges;
use super::queue::Entry;
use super::slots::Contender;
use super::{Fence, Lock, client_closed};
use crate::client::keeper::Keeper;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::LeaseId;
use crate::logic::kv::quoted;
use crate::net::wait::wait_until;

/// How long a release waits to learn whether the key still exists.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How a claim has ended.
type Outcome = Result<(), ClerkError>;

/// The state of the lock.
#[derive(Debug, Default)]
pub(super) enum State {
    #[default]
    Waiting,
    Held {
        fence: Fence,
        keeper: Arc<Keeper>,
    },
    /// The lock is not held and will not be acquired. `Ok` means that it was released, or that the caller did not want
    /// to wait.
    Ended(Outcome),
}

/// The state that a claim shares with its caller.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    pub current: Mutex<State>,
    /// Whether the caller has treated the lock as lost.
    pub is_given_up: AtomicBool,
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

/// Asks a claim to check that its key still exists before it releases the lock.
#[derive(Debug)]
pub(super) struct CheckFirst;

/// The task behind an acquisition and its guard. It runs in the runtime of the client, so that a caller keeps its lock
/// even if its own runtime is busy.
pub(super) struct LockTask {
    pub lock: Lock,
    /// The common prefix of all keys in the queue.
    pub prefix: Bytes,
    /// Whether to wait if another client holds the lock.
    pub wait: bool,
    pub state: Arc<SharedState>,
    /// The lease of the most recent queue entry, which may belong to an earlier claim whose holder has stopped.
    pub last_lease: Arc<Mutex<Option<LeaseId>>>,
}

impl Drop for LockTask {
    /// Without this task, the lease is no longer renewed, and the lock is lost soon.
    fn drop(&mut self) {
        if !matches!(*self.state.current.lock(), State::Ended(_)) {
            self.end(Err(client_closed()));
        }
    }
}

impl LockTask {
    /// Runs until the sender of `released` is used or dropped, or the lock is lost.
    pub async fn run(self, mut released: oneshot::Receiver<CheckFirst>) {
        loop {
            // Until the lease is granted, there is no entry to delete.
            let granted = tokio::select! {
                biased;
                granted = self.grant() => granted,
                _ = &mut released => return,
            };
            let outcome = match granted {
                Ok(entry) => self.keep(&entry, &mut released).await,
                Err(error) => Some(Err(error)),
            };
            self.lock.is_queued.store(false, Ordering::Relaxed);
            if let Some(outcome) = outcome {
                return self.end(outcome);
            }
        }
    }

    async fn grant(&self) -> Result<Entry, ClerkError> {
        let Lock { client, ttl, clock, .. } = &self.lock;
        // Revoke the previous lease first. A lease does not expire while its shard has no leader, so after an outage
        // the new entry would wait behind the abandoned one.
        let last_lease = *self.last_lease.lock();
        if let Some(lease) = last_lease
            && let Err(ClerkError::Timeout { cause, .. }) = client.abandon_lease(lease).await
        {
            return Err(ClerkError::Timeout { maybe: false, cause });
        }
        let keeper = Keeper::grant(client, &self.prefix, *ttl, *clock).await?;
        *self.last_lease.lock() = Some(keeper.lease().id);
        let queue = self.ranges().map_or_else(|| self.prefix.clone(), |ranges| ranges.waiting());
        Ok(Entry::new(self.lock.clone(), queue, keeper))
    }

    /// Returns the parts of the queue, if the lock has a limit.
    fn ranges(&self) -> Option<Ranges> {
        (self.lock.limit > 1).then(|| Ranges::new(&self.prefix, self.lock.limit))
    }

    async fn acquire(&self, entry: &Entry) -> Result<Option<Fence>, ClerkError> {
        let until = (!self.wait).then(Instant::now);
        let Some(ranges) = self.ranges() else { return entry.acquire(until).await };
        // The box keeps the future of a plain lock small.
        let Some(fence) = Box::pin(Contender::new(entry, ranges).acquire(self.wait)).await? else {
            return Ok(None);
        };
        entry.after_etcd(&self.prefix, fence, until).await
    }

    /// Maintains an entry until the lock is released or lost. Returns `None` if the lease was lost before the caller
    /// got the lock, so that a new one is needed.
    async fn keep(&self, entry: &Entry, released: &mut oneshot::Receiver<CheckFirst>) -> Option<Outcome> {
        let keeper = &entry.keeper;
        let client = entry.client();
        let mut lapsed = std::pin::pin!(keeper.keep(client));
        let acquired = tokio::select! {
            biased;
            _ = &mut *released => Ok(None),
            () = &mut lapsed => return None,
            acquired = self.acquire(entry) => acquired,
        };
        let fence = match acquired {
            Ok(Some(fence)) if keeper.time_left().is_some() => fence,
            // The response came so late that the lock may already be lost, but the caller does not have it yet.
            Ok(Some(_)) | Err(ClerkError::LeaseExpired) => return None,
            not_acquired => {
                let _ = keeper.end(client).await;
                return Some(not_acquired.map(drop));
            }
        };
        client.runtime.held.lock().insert(fence.place.clone());
        self.state.set(State::Held { fence: fence.clone(), keeper: keeper.clone() });
        let check = tokio::select! {
            biased;
            check = released => check,
            // Let the lease expire instead of revoking it, because the holder may need the remaining time to stop.
            () = lapsed => return Some(Err(self.lost())),
            () = entry.deleted(&fence) => {
                client.revoke_in_background(keeper.lease().id);
                return Some(Err(self.lost()));
            }
        };
        let was_deleted = check.is_ok() && {
            let found = client.with_deadline(CHECK_TIMEOUT).get(fence.place.clone()).await;
            found.is_ok_and(|found| found.is_none_or(|record| record.created != fence.token))
        };
        Some(match keeper.end(client).await {
            _ if was_deleted => Err(self.lost()),
            // Revoking a lease uses no session, so an earlier attempt may have succeeded.
            Err(ClerkError::Maybe) if keeper.time_left().is_some() => Ok(()),
            Err(ClerkError::LeaseExpired | ClerkError::Maybe) => Err(self.lost()),
            outcome => outcome,
        })
    }

    fn lost(&self) -> ClerkError {
        ClerkError::LockLost { lock: self.lock.name.clone() }
    }

    fn end(&self, outcome: Outcome) {
        let client = &self.lock.client;
        let is_lost = matches!(outcome, Err(ClerkError::LockLost { .. }))
            || self.state.is_given_up.load(Ordering::Relaxed);
        if let State::Held { fence, .. } = &*self.state.current.lock() {
            client.runtime.held.lock().remove(&fence.place);
            if is_lost {
                client.warn(format!("lost the lock {}; another client may hold it", quoted(&self.lock.name)));
            }
        }
        self.state.set(State::Ended(outcome));
    }
}
