//! Issues a new fence to each incarnation of a singleton's actor while this process holds the lock.
//!
//! The futures of a failed actor outlive it, and so do its requests. One of them could overwrite what the next actor
//! has already loaded. So the store revokes the old fence before the next actor is built.

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::Reason;
use super::names::{Folder, RETRY_DELAY};
use crate::client::{Client, Fence, LeaseId, Lifetime};
use crate::logic::clerk_error::ClerkError;

pub(super) struct Fences {
    client: Client,
    lease: LeaseId,
    /// The value of the holder's key.
    owner: Bytes,
    /// The newest fence. The mutex is held during requests, so that the holder does not mistake its own revocation for
    /// a loss of the lock.
    latest: Mutex<Latest>,
}

struct Latest {
    fence: Fence,
    /// Whether the fence has been given to an actor.
    is_used: bool,
}

impl Fences {
    pub fn new(client: Client, fence: Fence, owner: Bytes) -> Fences {
        let lease = fence.lease().expect("the fence of a lock names its lease");
        Fences { client, lease, owner, latest: Mutex::new(Latest { fence, is_used: false }) }
    }

    /// Revokes the fence of the last actor, and returns a fence for the next. Retries while the store does not answer,
    /// until the lock is lost.
    pub async fn next(&self) -> Result<Fence, Reason> {
        use ClerkError::{Maybe, Overloaded, Timeout, Unavailable};
        let mut latest = self.latest.lock().await;
        let fence = loop {
            match self.replace(&latest).await {
                Err(Maybe | Overloaded { .. } | Timeout { .. } | Unavailable(_)) => sleep(RETRY_DELAY).await,
                outcome => break outcome.map_err(Reason::of)?.ok_or_else(tampered)?,
            }
        };
        *latest = Latest { fence: fence.clone(), is_used: true };
        Ok(fence)
    }

    /// Returns a fence that no actor has had, or `None` if the lock is lost.
    async fn replace(&self, Latest { fence, is_used }: &Latest) -> Result<Option<Fence>, ClerkError> {
        if *is_used {
            // The write is guarded by the fence that it revokes. So only one attempt applies, however late others
            // arrive.
            let fenced = self.client.fenced(fence.clone());
            match fenced.put_for(fence.key(), &self.owner, Lifetime::Lease(self.lease)).await {
                Ok(_) | Err(ClerkError::LockLost { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let stored = self.stored(fence).await?;
        Ok(stored.filter(|new| new.token == fence.token && (!is_used || new != fence)))
    }

    /// Returns the fence that the holder's key has in the store.
    async fn stored(&self, fence: &Fence) -> Result<Option<Fence>, ClerkError> {
        Ok(self.client.get(fence.key()).await?.as_ref().map(Fence::of_entry))
    }

    /// Lists the holder as a provider, and checks that the fence of its actor still holds.
    pub async fn publish(&self, providers: &Folder, contact: &Bytes) -> Result<(), Reason> {
        let latest = self.latest.lock().await;
        let fence = &latest.fence;
        if self.stored(fence).await.map_err(Reason::of)?.as_ref() != Some(fence) {
            return Err(tampered());
        }
        match providers.publish(&self.client.fenced(fence.clone()), self.lease, contact).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(ClerkError::LockLost { .. }) => Err(tampered()),
            Err(error) => Err(Reason::of(error)),
        }
    }
}

fn tampered() -> Reason {
    Reason::Denied("its keys in the store have expired, or were changed or deleted".to_owned())
}
