//! Second connections for the calls that keep leases alive.
//!
//! A connection delivers its messages in order. On a slow link, a renewal would wait behind the client's own large
//! values until its lease has expired. So a call that is late is repeated by a second clerk, which has connections of
//! its own, and ends with the last such call.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use super::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Record;

impl Client {
    /// Makes a call that may be executed twice, and that must not wait for the other calls of this client.
    pub(super) async fn bypassing<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, ClerkError>
    where
        F: Future<Output = Result<T, ClerkError>>,
    {
        let first = call(self.clone());
        // A node shares its links with Raft, which the same values delay.
        if self.runtime.is_relay() {
            return first.await;
        }
        let delay = self.runtime.options.attempt_timeout;
        let second = async {
            self.runtime.with_timer(async move { sleep(delay).await }).await;
            Box::pin(async { call(self.bypass().await?).await }).await
        };
        // Only the first clerk reports errors: it knows which cluster this client has talked to.
        tokio::select! {
            biased;
            outcome = first => outcome,
            Ok(result) = second => Ok(result),
        }
    }

    /// Like [`get`](Self::get), for a key that is checked between the renewals of its lease.
    pub(crate) async fn get_promptly(&self, key: &Bytes) -> Result<Option<Record>, ClerkError> {
        self.bypassing(|client| async move { client.get(key).await }).await
    }

    /// Returns a clone of this client that uses the second clerk.
    async fn bypass(&self) -> Result<Client, ClerkError> {
        let mut shared = self.runtime.bypass.lock().await;
        let runtime = match shared.upgrade() {
            Some(runtime) => runtime,
            None => Arc::new(self.runtime.start_another(self.token.clone()).await?),
        };
        *shared = Arc::downgrade(&runtime);
        Ok(Client { runtime, ..self.clone() })
    }
}
