//! Puts, deletions and transactions.

use std::time::Duration;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, ETAG};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::json;
use tokio::time::timeout;

use super::conditions::FENCE;
use super::elements::Elements;
use super::error::Error;
use super::{Call, JSON, SMALL_BYTES};
use crate::client::{
    Command, Lifetime, Op, OpResult, Range, Revision, Select, Txn, unexpected_response, without_position,
};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::limits::check_txn_ops;
use crate::logic::kv::quoted;
use crate::net::server::budget::Share;
use crate::node::config::settings;

/// An upload may take any time, but not pause for longer than this, because it holds memory.
const UPLOAD_PAUSE: Duration = Duration::from_secs(30);

/// The most memory that a decoded condition or operation takes, without its key and value.
const DECODED_PART_BYTES: usize = size_of::<Op>() + size_of::<Select>();

impl Call {
    pub(super) async fn put(self, body: Body) -> Result<Response, Error> {
        self.check_writable()?;
        self.parameters.allow(&["key", "ttl", "lease", "keep_lifetime"])?;
        let key = self.parameters.key()?;
        let parameters = &self.parameters;
        let lifetime =
            match (parameters.milliseconds("ttl")?, parameters.lease()?, parameters.flag("keep_lifetime")?) {
                (Some(0), ..) => return Err(Error::usage("ttl must be at least 1ms")),
                (None, None, true) => None,
                (ttl_ms, None, false) => Some(ttl_ms.map_or(Lifetime::Forever, Lifetime::Ttl)),
                (None, Some(lease), false) if lease.shard == self.shard_of(&key) => {
                    Some(Lifetime::Lease(lease))
                }
                (None, Some(_), false) => {
                    return Err(Error::usage(
                        "the lease belongs to another shard; get one with POST /v1/leases?key=KEY",
                    ));
                }
                _ => return Err(Error::usage("give only one of ttl, lease and keep_lifetime")),
            };
        let limit = settings::limits_of_shard(&self.state.shared.config, self.shard_of(&key)).max_value_bytes;
        let (value, _memory) = self
            .receive(body, limit, "limits.max_value_bytes; use several keys, or raise that setting")
            .await?;
        let op = match lifetime {
            None => Op::SetValue { key: key.clone(), value },
            Some(lifetime) => Op::Put { key: key.clone(), value, lifetime },
        };
        let (result, modified) = self.change(op).await?;
        Ok(([(ETAG, self.etag(&key, modified))], Json(result)).into_response())
    }

    pub(super) async fn delete(self) -> Result<Response, Error> {
        self.check_writable()?;
        if let Some(prefix) = self.parameters.bytes("prefix") {
            return self.delete_prefix(prefix).await;
        }
        self.parameters.allow(&["key"])?;
        let (result, _) = self.change(Op::Delete { key: self.parameters.key()? }).await?;
        Ok(Json(result).into_response())
    }

    async fn delete_prefix(self, prefix: Bytes) -> Result<Response, Error> {
        self.parameters.allow(&["prefix"])?;
        if prefix.is_empty() || self.has_conditions() {
            return Err(Error::usage("the prefix must not be empty, and conditions on it need /v1/txn"));
        }
        let count = self.fenced(self.named(&[])?)?.delete_prefix(prefix).await?;
        Ok(Json(OpResult::DeletedRange(count)).into_response())
    }

    pub(super) async fn txn(self, body: Body) -> Result<Response, Error> {
        self.parameters.allow(&[])?;
        // A form of another site cannot have this type.
        let media_type = self.header("Content-Type")?.and_then(|value| value.split(';').next());
        if !media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(JSON)) {
            let text = "a transaction needs `Content-Type: application/json`, as `curl --json` sends it";
            return Err(Error::usage(text).with(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        if self.has_conditions() {
            return Err(Error::usage("a transaction has its conditions in `compare`, not in headers"));
        }
        let limit = 4 * self.state.shared.config.limits.max_txn_bytes;
        let name = "four times limits.max_txn_bytes; split the transaction, or raise that setting";
        let (body, mut memory) = self.receive(body, limit, name).await?;
        let text = body.trim_prefix("\u{feff}".as_bytes());
        if !text.trim_ascii_start().starts_with(b"{") {
            return Err(Error::usage("a transaction is a JSON object with `compare`, `then` and `else`"));
        }
        let invalid = |error| Error::usage(format!("not a transaction: {error}; see /v1/openapi.json"));
        let Elements(parts) = serde_json::from_slice(text).map_err(invalid)?;
        self.admit_parts(parts, &mut memory)?;
        let txn: Txn = serde_json::from_slice(text).map_err(invalid)?;
        check_ranges(&txn)?;
        if !txn.only_reads() {
            self.check_writable()?;
        }
        if txn.ops().any(Op::is_read) {
            // Once it is executed, it is too late for a refusal.
            self.check_memory()?;
        }
        let has_else = !txn.or_else.is_empty();
        let client = if txn.only_reads() { self.client.clone() } else { self.named(&body)? };
        let (succeeded, results) = self.fenced(client)?.txn(txn).await?;
        if !succeeded && !has_else {
            return Err(Error::refused(
                StatusCode::PRECONDITION_FAILED,
                "a condition does not hold; nothing was changed",
            ));
        }
        let reply = json!({"succeeded": succeeded, "results": results}).to_string();
        Ok(([(CONTENT_TYPE, JSON)], self.overdrawn(reply.into())).into_response())
    }

    /// Checks the number of conditions and operations before a transaction is decoded, and takes memory for them.
    fn admit_parts(&self, parts: u64, memory: &mut Share) -> Result<(), Error> {
        // The keys are not known yet, so the highest limit of any shard applies.
        let limits = self.state.shared.context().max_txn_ops.get().expect("a node knows its limits");
        let limit = limits.values().copied().max().expect("a cluster has a data shard");
        check_txn_ops(limit, parts).map_err(|error| self.refuse(ClerkError::from(error).into()))?;
        let bytes = memory.bytes() + parts as usize * DECODED_PART_BYTES;
        if bytes <= SMALL_BYTES {
            return Ok(());
        }
        if memory.budget().is_overdrawn() {
            return Err(self.refuse(Error::busy("memory for requests")));
        }
        memory.set(bytes);
        Ok(())
    }

    /// Reads a body. It takes memory as it arrives, so that a client which only announces one holds none.
    pub(super) async fn receive(
        &self,
        body: Body,
        limit: u64,
        setting: &str,
    ) -> Result<(Bytes, Share), Error> {
        if self.header("Content-Encoding")?.is_some_and(|it| it != "identity")
            || self.headers.contains_key("Content-Range")
        {
            return Err(Error::usage("send the whole body, without compression")
                .with(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        let too_large = || {
            let text = format!("the body exceeds {limit} bytes, which is {setting}");
            self.refuse(Error::refused(StatusCode::PAYLOAD_TOO_LARGE, text))
        };
        if body.size_hint().lower() > limit {
            return Err(too_large());
        }
        let mut share = self.state.shared.memory.requests.share();
        let mut bytes = Vec::new();
        let mut chunks = body.into_data_stream();
        let stalled =
            |_| Error::usage("the rest of the body has not arrived").with(StatusCode::REQUEST_TIMEOUT);
        while let Some(chunk) = timeout(UPLOAD_PAUSE, chunks.next()).await.map_err(stalled)? {
            bytes.extend_from_slice(
                &chunk.map_err(|error| Error::usage(format!("the body is incomplete: {error}")))?,
            );
            if bytes.len() as u64 > limit {
                return Err(too_large());
            }
            if bytes.len() > SMALL_BYTES {
                share.resize(bytes.len()).map_err(|_| self.refuse(Error::busy("memory for requests")))?;
            }
        }
        Ok((bytes.into(), share))
    }

    /// Changes one key under the conditions of the headers. Also returns the revision of a put.
    async fn change(&self, op: Op) -> Result<(OpResult, Revision), Error> {
        let key = op.key().clone();
        let compare = self.conditions(&key).await?;
        let client = self.named(op.value().map_or(&[], |value| value))?;
        if compare.is_empty() && self.header(FENCE)?.is_none() {
            let reply = client.write(Command::Do(op)).await?;
            return Ok((reply.result, reply.revision));
        }
        // With a fence in another shard, the revision of the reply may be that shard's.
        let txn = Txn { compare, then: vec![op, Op::Range(Range::version_of(&key))], or_else: Vec::new() };
        let (succeeded, results) = self.fenced(client)?.txn(txn).await.map_err(without_position)?;
        if !succeeded {
            let text = format!(
                "the condition on {} does not hold; read the key, and retry with its ETag",
                quoted(&key)
            );
            return Err(Error::refused(StatusCode::PRECONDITION_FAILED, text));
        }
        let Ok([result, OpResult::Records { records, .. }]) = <[OpResult; 2]>::try_from(results) else {
            return Err(unexpected_response().into());
        };
        Ok((result, records.first().map_or(0, |record| record.modified)))
    }
}

/// Refuses the ends that mean something else in etcd: there, an empty one is a single key, and `\0` is no end.
fn check_ranges(txn: &Txn) -> Result<(), Error> {
    let mut ranges =
        txn.ops().filter_map(Op::bounds).chain(txn.conditions().map(|it| (&it.key, &it.range_end)));
    let is_inverted = ranges.any(|(start, end)| !end.is_empty() && end <= start);
    let deletes_the_rest = txn.ops().any(|op| matches!(op, Op::DeleteRange { end, .. } if end.is_empty()));
    if is_inverted || deletes_the_rest {
        return Err(Error::usage("a range must end after its start; the keys below \"a/\" end at \"a0\""));
    }
    Ok(())
}
