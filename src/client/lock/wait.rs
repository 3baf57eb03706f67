//! Waits for as long as the caller has asked, even through outages. All interfaces use this retry loop.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Claimed, Lock, LockGuard};
use crate::client::Client;
use crate::client::keeper::is_outage;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::quoted;

/// The pause after an attempt that has failed. An overloaded client fails at once.
const PAUSE: Duration = Duration::from_millis(250);

impl Client {
    /// Retries an attempt while it fails with an outage and `goes_on` returns true. Returns the result of the last
    /// attempt.
    pub(crate) async fn through_outages<T, F: Future<Output = Result<T, ClerkError>>>(
        &self,
        mut attempt: impl FnMut() -> F,
        mut goes_on: impl FnMut(&ClerkError) -> bool,
    ) -> Result<T, ClerkError> {
        loop {
            match attempt().await {
                Err(error) if is_outage(&error) && goes_on(&error) => self.sleep(PAUSE).await.ok_or(error)?,
                outcome => return outcome,
            }
        }
    }

    /// Sleeps without needing a timer in the caller's runtime. Returns `None` if the client's thread has ended.
    async fn sleep(&self, duration: Duration) -> Option<()> {
        self.runtime.with_timer(async move { tokio::time::sleep(duration).await }).await
    }
}

impl Lock {
    /// Waits at most `wait` for the lock, even while the cluster does not answer, and regardless of the client's
    /// deadline. Returns `None` if another client still holds the lock when the time is up. A wait of zero is the same
    /// as [`try_acquire`](Self::try_acquire).
    ///
    /// If `wait` is `None`, this waits forever, provided that the client has reached a node at least once. So a wrong
    /// address is still an error.
    ///
    /// # Errors
    /// See [`ClerkError`]; [`Timeout`](ClerkError::Timeout) if the time is over, and the cluster has not said whether
    /// the lock is free.
    pub async fn acquire_within(
        &self,
        wait: impl Into<Option<Duration>>,
    ) -> Result<Option<LockGuard>, ClerkError> {
        match wait.into() {
            Some(Duration::ZERO) => self.try_acquire().await,
            // Use a separate `is_queued` flag, so that concurrent calls on this lock cannot change it.
            wait => Lock { is_queued: Arc::default(), ..self.clone() }.wait_for(wait).await,
        }
    }

    async fn wait_for(&self, wait: Option<Duration>) -> Claimed {
        let client = &self.client;
        let time_is_over = async {
            match wait {
                Some(wait) => client.sleep(wait).await,
                None => pending().await,
            }
        };
        if wait.is_none() {
            let is_overloaded = |error: &ClerkError| matches!(error, ClerkError::Overloaded { .. });
            client.through_outages(|| client.sharding(), is_overloaded).await?;
        }
        let mut cause = String::new();
        let note = |error: &ClerkError| {
            cause = match error {
                ClerkError::Timeout { cause, .. } => format!(": {cause}"),
                error => format!(": {error}"),
            };
            true
        };
        tokio::select! {
            biased;
            acquired = client.through_outages(|| self.acquire(), note) => return acquired.map(Some),
            // The entry leaves the queue as soon as the other branch is dropped.
            is_queued = async { time_is_over.await.is_some() && self.is_queued.load(Ordering::Relaxed) } => {
                if is_queued {
                    return Ok(None);
                }
            }
        }
        let cause =
            format!("the cluster has not said whether the lock {} is free{cause}", quoted(&self.name));
        Err(ClerkError::Timeout { maybe: false, cause })
    }
}
