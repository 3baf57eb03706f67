//! Keys that exist for as long as their program runs, such as the registration of a service. `own_key` maintains such
//! a key, and `writes` keeps it ephemeral when its client changes it with other calls.

mod own_key;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use self::own_key::OwnKey;
pub use self::writes::OwnKeys;
use self::writes::Registration;
use super::keeper::is_outage;
use super::runtime::unavailable;
use super::{Client, IntoBytes, Keeper, LeaseClock};
use crate::logic::clerk_error::ClerkError;

/// A key that the client keeps alive; see [`Client::ephemeral`]. Dropping it deletes the key in the background, for
/// which [`Client::wait_for_released_locks`] waits.
#[derive(Debug)]
#[must_use = "dropping it deletes the key"]
#[non_exhaustive]
pub struct Ephemeral {
    client: Client,
    own: Arc<OwnKey>,
    registration: Option<Registration>,
    /// Dropping it signals the keeper to delete the key.
    keep: oneshot::Sender<()>,
    deleted: oneshot::Receiver<Result<(), ClerkError>>,
}

/// How an ephemeral key begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    Now,
    Exclusive,
    /// Put the key now or, during an outage, as soon as the cluster answers.
    Eventually,
}

impl Client {
    /// Puts a key under a lease that the client renews. The key expires `ttl` after the program has died or lost its
    /// connection. While the program runs, it puts a missing key back, with its last value.
    ///
    /// The key stays ephemeral through each call of this client and its clones, except for a put with another lifetime,
    /// and for commands that are sent unchanged, as by [`write`](Self::write).
    ///
    /// # Errors
    /// As for [`grant_lease`](Self::grant_lease) and [`put`](Self::put). The key is not kept alive then.
    pub async fn ephemeral<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
        ttl: Duration,
    ) -> Result<Ephemeral, ClerkError> {
        self.start_ephemeral(key.into_bytes(), value.into_bytes(), ttl, Start::Now).await
    }

    /// Like [`ephemeral`](Self::ephemeral), but an outage is no error: the client logs it, and puts the key afterwards.
    #[doc(hidden)]
    pub async fn eventual_ephemeral(
        &self,
        key: Bytes,
        value: Bytes,
        ttl: Duration,
    ) -> Result<Ephemeral, ClerkError> {
        self.start_ephemeral(key, value, ttl, Start::Eventually).await
    }

    /// Like [`ephemeral`](Self::ephemeral), but never replaces a key that another client has put. Another client can
    /// get the key while it is missing, which [`Ephemeral::lost`] reports.
    ///
    /// # Errors
    /// As for `ephemeral`; [`VersionMismatch`](ClerkError::VersionMismatch) if the key exists.
    pub async fn exclusive_ephemeral<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
        ttl: Duration,
    ) -> Result<Ephemeral, ClerkError> {
        self.start_ephemeral(key.into_bytes(), value.into_bytes(), ttl, Start::Exclusive).await
    }

    async fn start_ephemeral(
        &self,
        key: Bytes,
        value: Bytes,
        ttl: Duration,
        start: Start,
    ) -> Result<Ephemeral, ClerkError> {
        let is_exclusive = start == Start::Exclusive;
        let may_postpone =
            |error: &ClerkError| start == Start::Eventually && (is_outage(error) || error.is_maybe());
        let client = Client { unsettled: None, own_keys: None, ..self.clone() };
        let clock = if is_exclusive { LeaseClock::SYSTEM } else { LeaseClock::AWAKE };
        let (keeper, granted) = match Keeper::grant(&client, &key, ttl, clock).await {
            Err(error) if may_postpone(&error) => (Keeper::without_lease(ttl, clock), Err(error)),
            granted => (granted?, Ok(())),
        };
        let own = Arc::new(OwnKey::new(key, value, keeper, is_exclusive));
        let registration = self.own_keys.as_ref().map(|keys| keys.register(&own));
        let (keep, dropped) = oneshot::channel();
        let (report, deleted) = oneshot::channel();
        // The keeper starts first, so that a put that fails or is cancelled leaves no key. It replaces no other key, so
        // it may outlive the locks under which the key was put.
        let keeper = own.clone().keep_until(Client { outer_locks: None, ..client.clone() }, dropped);
        // The caller may not wait for the result.
        self.runtime.run_keeper(async move { drop(report.send(keeper.await)) })?;
        match if granted.is_ok() { own.start(&client).await } else { granted } {
            Err(error) if may_postpone(&error) => own.postpone(&client, &error),
            started => started?,
        }
        Ok(Ephemeral { client, own, registration, keep, deleted })
    }
}

impl Ephemeral {
    /// Waits until another client may have acquired an [exclusive](Client::exclusive_ephemeral) key: its lease has
    /// ended or could not be renewed in time, or the key was deleted or replaced. The client checks the key at each
    /// renewal.
    ///
    /// The client still puts the key back once it is free, but the key stays lost, because another client may have held
    /// it in between. The future can outlive this `Ephemeral`, and also completes when the `Ephemeral` is deleted or
    /// dropped.
    pub fn lost(&self) -> impl Future<Output = ()> + use<> {
        let own = self.own.clone();
        async move { own.ended().await }
    }

    /// Whether the key is [lost](Self::lost), as far as this client knows. The process may be paused right after this
    /// check, and lose the key meanwhile. Only the fence of a [lock](Client::lock) protects against that.
    pub fn is_lost(&self) -> bool {
        self.own.is_lost()
    }

    /// Changes the value. The key stays ephemeral, and is put back if it is missing.
    ///
    /// # Errors
    /// As for [`Client::put`]; [`VersionMismatch`](ClerkError::VersionMismatch) if the key is exclusive, and another
    /// client has put it.
    pub async fn set<V>(&self, value: impl IntoBytes<V>) -> Result<(), ClerkError> {
        self.own.put(&self.client, value.into_bytes()).await
    }

    /// Like [`set`](Self::set), with the deadline and the receipts of another client. The future can outlive the key.
    #[doc(hidden)]
    pub fn set_with(
        &self,
        client: &Client,
        value: Bytes,
    ) -> impl Future<Output = Result<(), ClerkError>> + use<> {
        let client = Client { own_keys: None, ..client.clone() };
        let own = self.own.clone();
        async move { own.put(&client, value).await }
    }

    /// Deletes the key, unless another client has put it since.
    ///
    /// # Errors
    /// See [`ClerkError`]. The key then expires.
    pub async fn delete(self) -> Result<(), ClerkError> {
        drop(self.keep);
        let deleted = self.deleted.await;
        // Until now, a concurrent change must not create the key without a lease.
        drop(self.registration);
        match deleted.map_err(|_| unavailable("the client was closed"))? {
            Err(ClerkError::LeaseExpired) => Ok(()),
            outcome => outcome,
        }
    }
}
