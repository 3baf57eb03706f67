//! The routes for leases and locks. A node keeps no state between requests, so each request may go to a different node.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::join;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::bodies::unneeded_fields;
use super::conditions::FENCE;
use super::error::Error;
use super::{Call, SMALL_BYTES};
use crate::client::level::json_of_name;
use crate::client::{Lease, LeaseId, LockTicket};
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::Requests;

pub(super) const DEFAULT_TTL_MS: u64 = 10_000;
const MAX_WAIT_MS: u64 = 3_600_000;
/// How long a renewal waits to learn whether its lock was deleted.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

fn json_of(lease: Lease) -> Value {
    json!({"lease": lease.id, "ttl_ms": lease.ttl.as_millis() as u64})
}

impl Call {
    pub(super) async fn acquire(self, body: Body) -> Result<Response, Error> {
        let began = Instant::now();
        self.admit_change(&["name", "ttl", "wait"])?;
        let name = self.parameters.text("name").unwrap_or_default();
        // The fence contains the name and is sent in a header, where HTTP libraries agree only on printable ASCII.
        if !name.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') || name.starts_with(' ') {
            return Err(Error::usage("over HTTP, the name of a lock must be printable ASCII"));
        }
        let wait_ms = self.parameters.milliseconds("wait")?.unwrap_or(0);
        if wait_ms > MAX_WAIT_MS {
            return Err(Error::usage("wait must be at most 1h; ask again to wait longer"));
        }
        let _slot = (wait_ms > 0).then(|| self.state.api.waiters.take(&self)).transpose()?;
        let (value, _) = self.receive(body, SMALL_BYTES as u64, "the limit for the value of a lock").await?;
        let warning = self.check_body(&value)?;
        let lock = self.named(&value)?.lock(&*name).with_owner(value).with_ttl(self.ttl()?);
        let acquired = LockTicket::wait_for(lock, began + Duration::from_millis(wait_ms)).await;
        if acquired == Err(ClerkError::LeaseExpired) {
            let text = "this request has left the queue, or its lock has ended; ask again, with a new Idempotency-Key";
            return Err(Error::refused(StatusCode::CONFLICT, text));
        }
        let Some((lease, fence, left)) = acquired? else {
            let text =
                format!("another client holds the lock {name:?}; try again later, or with a longer `wait`");
            return Err(Error::refused(StatusCode::LOCKED, text));
        };
        let mut reply = json_of(lease);
        reply["fence"] = format!("{}:{}", String::from_utf8_lossy(&fence.place), fence.token).into();
        if let Some(warning) = warning {
            reply["warning"] = warning.into();
        }
        reply["token"] = fence.token.into();
        reply["valid_ms"] = (left.as_millis() as u64).into();
        Ok(Json(reply).into_response())
    }

    pub(super) async fn holder(self) -> Result<Response, Error> {
        self.parameters.allow(&["name"])?;
        let _turn = self.state.listings.acquire().await;
        let status = self.client.lock_status(self.parameters.bytes("name").unwrap_or_default()).await?;
        let holder =
            status.holder.ok_or_else(|| Error::refused(StatusCode::NOT_FOUND, "the lock is free"))?;
        let value = json_of_name(&holder.owner);
        let reply =
            json!({"value": value, "token": holder.token, "lease": holder.lease, "waiting": status.waiting});
        Ok(Json(reply).into_response())
    }

    pub(super) async fn grant(self, body: Body) -> Result<Response, Error> {
        self.admit_change(&["key", "ttl"])?;
        // Consul and etcd take the time to live in the body. Ignoring it would end the lease early.
        self.receive(body, 0, "")
            .await
            .map_err(|_| Error::usage("this request has no body; use ?ttl=30s&key=KEY"))?;
        let key = self.parameters.bytes("key").unwrap_or_default();
        if key.is_empty() && self.state.shared.config.cluster.shards > 1 {
            return Err(Error::usage(
                "a lease belongs to one shard; name the key that will have it with key=KEY",
            ));
        }
        let lease = self.named(&[])?.grant_lease_for(&key, self.ttl()?).await?;
        Ok(Json(json_of(lease)).into_response())
    }

    pub(super) async fn renew(self, body: Body) -> Result<Response, Error> {
        let fields = unneeded_fields(body).await;
        let id = self.lease_to_change().await?;
        // Count the renewal here, because the gate sees only one combined request for the renewals of all hosts.
        self.account.count(Requests { writes: 1, ..Requests::default() });
        // Look for a deleted lock with the node's rights: the lease does not name its keys, and the user may not be
        // allowed to read all keys.
        let node = self.state.api.client_of(&self.state.shared, Principal::Node.into()).await?;
        let node = node.with_deadline(CHECK_TIMEOUT);
        // A renewal needs no `Idempotency-Key`, and a stored reply could tell a holder that an expired lease is alive.
        let (renewed, was_deleted) =
            join(self.client.renew_lease(id), LockTicket::was_deleted(&node, id)).await;
        let lease = renewed?;
        // Ignore a failed check: an overloaded node refuses reads before renewals, and that must not cost the client
        // its lock. The next renewal checks again.
        if was_deleted == Ok(true) {
            let text = "the lock of this lease was deleted, and another client may hold it; stop its work";
            return Err(Error::refused(StatusCode::CONFLICT, text));
        }
        // The time to live is known only after the renewal. A client that expects a longer one would renew too late.
        self.check_fields(&fields, lease.ttl)?;
        Ok(Json(json_of(lease)).into_response())
    }

    pub(super) async fn revoke(self) -> Result<Response, Error> {
        let id = self.lease_to_change().await?;
        self.named(&[])?.revoke_lease(id).await?;
        Ok(Json(json!({"lease": id})).into_response())
    }

    fn admit_change(&self, parameters: &[&str]) -> Result<(), Error> {
        self.check_writable()?;
        if self.has_conditions() || self.header(FENCE)?.is_some() {
            return Err(Error::usage("only writes of keys take conditions and fences"));
        }
        self.parameters.allow(parameters)
    }

    async fn lease_to_change(&self) -> Result<LeaseId, Error> {
        self.admit_change(&["lease"])?;
        let id = self.parameters.lease()?.expect("the route has a lease");
        self.client.check_shard_of(id).await?;
        Ok(id)
    }

    fn ttl(&self) -> Result<Duration, Error> {
        match self.parameters.milliseconds("ttl")?.unwrap_or(DEFAULT_TTL_MS) {
            0 => Err(Error::usage("a lease must expire; give a ttl such as 10s")),
            ttl_ms => Ok(Duration::from_millis(ttl_ms)),
        }
    }
}
