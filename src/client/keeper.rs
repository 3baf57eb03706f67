//! The keep-alive logic of a lease: grants, renews and revokes it, and tracks how long it is guaranteed to last.
//!
//! Locks, ephemeral keys, the names of actors and the waiters of the HTTP port all use a `Keeper`. They differ only in
//! what they do when the lease has ended, and in the thread that polls them.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::clock::LeaseClock;
use super::{Client, Lease};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, LeaseId};
use crate::messages::call::Action;
use crate::messages::clerk::{Invoke, InvokeAs};

/// Upper bound for the time to live that a server may return.
const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The pause after a request that has failed.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A placeholder for a lease that has not been granted yet. No shard grants this ID.
const NO_LEASE: LeaseId = LeaseId { shard: ShardId(1), revision: 0 };

/// Keeps one lease alive at a time. Each method takes a client, so that it uses its caller's deadline and permissions.
#[derive(Debug)]
pub(crate) struct Keeper {
    clock: LeaseClock,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    lease: Lease,
    /// When the last request that the cluster has confirmed was sent.
    sent: Instant,
    /// When a renewal that has failed may be repeated.
    retry_at: Instant,
    has_ended: bool,
}

impl State {
    fn new(lease: Lease, sent: Instant) -> State {
        State {
            lease: Lease { ttl: lease.ttl.min(MAX_TTL), ..lease },
            sent,
            retry_at: sent,
            has_ended: false,
        }
    }

    /// Returns a time until which the lease certainly lives, with a margin for clocks that run at different speeds.
    fn valid_until(&self) -> Instant {
        self.sent + self.lease.ttl - self.lease.ttl / 64
    }
}

impl Keeper {
    /// Grants a lease in the shard of a key.
    pub async fn grant(
        client: &Client,
        key: &[u8],
        ttl: Duration,
        clock: LeaseClock,
    ) -> Result<Keeper, ClerkError> {
        loop {
            let sent = clock.now();
            match client.grant_lease_for(key, ttl).await {
                // If the request did grant a lease, it has no keys and expires.
                Err(ClerkError::Maybe) => {}
                granted => return Ok(Keeper::of(granted?, sent, clock)),
            }
        }
    }

    /// Keeps an existing lease. `sent` is when the request that granted it was sent.
    pub(super) fn of(lease: Lease, sent: Instant, clock: LeaseClock) -> Keeper {
        Keeper { clock, state: Mutex::new(State::new(lease, sent)) }
    }

    /// Returns a keeper that gets its first lease from [`replace`](Self::replace).
    pub(super) fn without_lease(ttl: Duration, clock: LeaseClock) -> Keeper {
        Keeper::of(Lease { id: NO_LEASE, ttl }, clock.now(), clock)
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease().id != NO_LEASE
    }

    pub fn lease(&self) -> Lease {
        self.state.lock().lease
    }

    /// Returns for how long the lease certainly lives without another renewal, or `None` if it may have ended.
    pub fn time_left(&self) -> Option<Duration> {
        let state = self.state.lock();
        let left = self.clock.until(state.valid_until());
        // The holder of a lock relies on this time, so it must never exceed what the cluster has granted.
        debug_assert!(
            left.is_none_or(|left| left <= state.lease.ttl),
            "a lease must count from a request in the past"
        );
        left
    }

    /// Waits until the lease may have ended.
    pub async fn lapsed(&self) {
        while self.time_left().is_some() {
            let until = self.state.lock().valid_until();
            self.clock.sleep_until(until).await;
        }
    }

    /// Waits until the next renewal is due: after a third of the time to live, or soon after one has failed.
    pub async fn due(&self) {
        let due = {
            let state = self.state.lock();
            state.retry_at.max(state.valid_until() - state.lease.ttl * 2 / 3)
        };
        self.clock.sleep_until(due).await;
    }

    /// Makes one attempt to renew the lease.
    pub async fn renew(&self, client: &Client) -> Result<(), ClerkError> {
        let id = self.lease().id;
        let sent = self.clock.now();
        let renewed = client.renew_lease(id).await;
        // The retry delay must not postpone noticing that the lease has lapsed.
        let pause = self.time_left().map_or(RETRY_DELAY, |left| left.min(RETRY_DELAY));
        let mut state = self.state.lock();
        if renewed.is_err() {
            state.retry_at = self.clock.now() + pause;
        } else if state.lease.id == id {
            state.sent = state.sent.max(sent);
        }
        renewed.map(drop)
    }

    /// Renews the lease until it has ended, or may have ended.
    pub async fn keep(&self, client: &Client) {
        // A deadline would not include the time for which the machine is suspended.
        let client = client.with_deadline(None);
        loop {
            self.due().await;
            if self.time_left().is_none() {
                return;
            }
            tokio::select! {
                biased;
                renewed = self.renew(&client) => if renewed == Err(ClerkError::LeaseExpired) { return },
                () = self.lapsed() => return,
            }
        }
    }

    /// Replaces an expired lease, unless another call has done so. If two calls race, the unused new lease simply
    /// expires.
    pub async fn replace(&self, client: &Client, key: &Bytes, expired: LeaseId) -> Result<(), ClerkError> {
        let Lease { id, ttl } = self.lease();
        if id != expired {
            return Ok(());
        }
        let new = Keeper::grant(client, key, ttl, self.clock).await?;
        let mut state = self.state.lock();
        if state.has_ended {
            return Err(ClerkError::LeaseExpired);
        }
        if state.lease.id == expired {
            *state = new.state.into_inner();
        }
        Ok(())
    }

    /// Ends the lease for good; see [`Client::abandon_lease`].
    pub async fn end(&self, client: &Client) -> Result<(), ClerkError> {
        self.state.lock().has_ended = true;
        if self.has_lease() { client.abandon_lease(self.lease().id).await } else { Ok(()) }
    }
}

/// Whether a request has failed because the cluster does not answer for now.
pub(super) fn is_outage(error: &ClerkError) -> bool {
    matches!(error, ClerkError::Timeout { .. } | ClerkError::Unavailable(_) | ClerkError::Overloaded { .. })
}

/// A revocation in flight. It continues in the background if it fails in an outage, or if its caller is cancelled.
struct Revocation<'a> {
    client: &'a Client,
    id: LeaseId,
    is_answered: bool,
}

impl Drop for Revocation<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            self.client.runtime.unrevoked.lock().remove(&self.id);
        } else {
            self.client.revoke_in_background(self.id);
        }
    }
}

impl Client {
    /// Like [`revoke_lease`](Self::revoke_lease), for a lease that the caller cannot revoke again. In an outage, the
    /// clerk keeps trying while it runs. Otherwise the keys would outlast the outage by their whole time to live.
    pub(super) async fn abandon_lease(&self, id: LeaseId) -> Result<(), ClerkError> {
        self.runtime.unrevoked.lock().insert(id);
        let mut revocation = Revocation { client: self, id, is_answered: false };
        let outcome = self.revoke_lease(id).await;
        revocation.is_answered = !outcome.as_ref().is_err_and(is_outage);
        outcome
    }

    /// Returns the leases that this client is still trying to revoke.
    #[cfg(feature = "server")]
    pub(crate) fn unrevoked_leases(&self) -> Vec<LeaseId> {
        self.runtime.unrevoked.lock().iter().copied().collect()
    }

    /// Revokes a lease without a deadline, and without waiting for the outcome.
    pub(super) fn revoke_in_background(&self, id: LeaseId) {
        let (reply, revoked) = oneshot::channel();
        let action = Action::Write(Command::Revoke { lease: id });
        let invoke = Invoke { shard: Some(id.shard), action, deadline: None, fail_fast: false, reply };
        // If the clerk is gone, the lease expires.
        if let Some(asker) = &self.asker {
            let _ = self.runtime.clerk.port().tell(InvokeAs(invoke, asker.clone()));
        } else {
            let _ = self.runtime.calls.tell(invoke);
        }
        let unrevoked = self.runtime.unrevoked.clone();
        unrevoked.lock().insert(id);
        // The task holds no client, so it does not keep the clerk running.
        let _ = self.runtime.run(async move {
            drop(revoked.await);
            unrevoked.lock().remove(&id);
        });
    }
}
