//! Keys that exist for as long as their program runs, such as the registration of a service.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::runtime::unavailable;
use super::{Client, IntoBytes, Lease};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Lifetime, Op};

/// The pause after a renewal has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

type Outcome = Result<(), ClerkError>;

/// A key that the client keeps alive; see [`Client::ephemeral`]. Dropping it deletes the key in the background, for
/// which [`Client::wait_for_released_locks`] waits.
#[derive(Debug)]
#[must_use = "dropping it deletes the key"]
#[non_exhaustive]
pub struct Ephemeral {
    /// Dropping it signals the keeper to delete the key.
    keep: oneshot::Sender<()>,
    deleted: oneshot::Receiver<Outcome>,
}

impl Client {
    /// Puts a key under a lease that the client renews. The key expires `ttl` after the program has died or lost its
    /// connection. While the program runs, it puts the key back with the next renewal whenever the key is missing.
    ///
    /// # Errors
    /// As for [`grant_lease`](Self::grant_lease) and [`put`](Self::put). The key is not kept alive then.
    pub async fn ephemeral<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
        ttl: Duration,
    ) -> Result<Ephemeral, ClerkError> {
        let client = Client { unsettled: None, ..self.clone() };
        let key = key.into_bytes();
        let value = value.into_bytes();
        let lease = client.grant_lease_for(&key, ttl).await?;
        let mut keeper = Keeper { client: client.clone(), key, value, lease };
        let put = keeper.put();
        let (keep, dropped) = oneshot::channel();
        let (report, deleted) = oneshot::channel();
        // The keeper starts first, so that a put that fails or is cancelled leaves no key.
        self.runtime.run_keeper(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                never = keeper.keep() => match never {},
            }
            // The caller may not wait for the result.
            let _ = report.send(keeper.client.revoke_lease(keeper.lease.id).await);
        })?;
        match client.execute(put).await {
            // After an outage between the two requests, the keeper puts the key with its next lease.
            Ok(_) | Err(ClerkError::LeaseExpired) => Ok(Ephemeral { keep, deleted }),
            Err(error) => Err(error),
        }
    }
}

impl Ephemeral {
    /// Deletes the key, unless another client has put it since.
    ///
    /// # Errors
    /// See [`ClerkError`]. The key then expires.
    pub async fn delete(self) -> Result<(), ClerkError> {
        drop(self.keep);
        match self.deleted.await.map_err(|_| unavailable("the client was closed"))? {
            Err(ClerkError::LeaseExpired) => Ok(()),
            outcome => outcome,
        }
    }
}

struct Keeper {
    client: Client,
    key: Bytes,
    value: Bytes,
    lease: Lease,
}

impl Keeper {
    fn put(&self) -> Op {
        Op::Put { key: self.key.clone(), value: self.value.clone(), lifetime: Lifetime::Lease(self.lease.id) }
    }

    async fn keep(&mut self) -> Infallible {
        loop {
            tokio::time::sleep(self.lease.ttl / 3).await;
            while self.renew().await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            // The key may have expired, or a second instance of the program may have taken it over and ended.
            let client = self.client.with_deadline(None);
            if !matches!(client.get(self.key.clone()).await, Ok(Some(_))) {
                // A failure is repeated after the next renewal.
                let _ = client.execute_if(0, self.put()).await;
            }
        }
    }

    /// Renews the lease, or replaces it if it has expired.
    async fn renew(&mut self) -> Outcome {
        // The deadline that the caller has chosen for its own calls may be too short to ever succeed.
        let client = self.client.with_deadline(None);
        match client.renew_lease(self.lease.id).await {
            Err(ClerkError::LeaseExpired) => {
                self.lease = client.grant_lease_for(&self.key, self.lease.ttl).await?;
                Ok(())
            }
            renewed => renewed.map(drop),
        }
    }
}
