//! Translates a request of the first protocol.

use bytes::Bytes;
use quorate_legacy::groups::{Group, MAX_GROUP};
use quorate_legacy::types::{Command, Stamp};

use super::batch;
use super::messages::{AdminRequest, Body, Query};
use super::response::Expected;
use crate::compat::commands::actor_path;
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::{self, Op, Range};
use crate::messages::admin::{self, Chaos};
use crate::messages::client::{RequestBody, ServerError};

/// Returns today's request, and how to translate its response. The error says why it cannot be served.
pub(super) fn translate(
    group: Group,
    body: Body,
    shards: u32,
) -> Result<(RequestBody, Expected), ServerError> {
    match body {
        // Such a client sends everything to one leader, and opens a single session.
        Body::Write { .. } | Body::Read { .. } if shards > 1 => {
            Err(unsupported(&format!("a cluster with {shards} shards")))
        }
        Body::Write { .. } | Body::Read { .. } if !(1..=MAX_GROUP).contains(&group.0) => {
            Err(ServerError::Invalid(format!("there is no group {}; use one from 1 to {MAX_GROUP}", group.0)))
        }
        Body::Write { stamp, command } => {
            let (command, expected) = write(group, command, stamp)?;
            let stamp = stamp.map(|Stamp { session, seq, acked_below }| op::Stamp {
                session: session.into(),
                seq,
                acked_below,
            });
            Ok((RequestBody::Write { stamp, command }, expected))
        }
        Body::Read { query, consistency } => {
            let (op, expected) = read(group, query)?;
            Ok((RequestBody::Read { op, consistency, wait_ms: 0 }, expected))
        }
        Body::Admin(request) => Ok((RequestBody::Admin(administer(request)), Expected::Nothing)),
        Body::MapReduce(_) => Err(unsupported("MapReduce")),
    }
}

fn unsupported(what: &str) -> ServerError {
    ServerError::Invalid(format!(
        "this client is too old to use {what}; upgrade it to the version of the cluster (see docs/upgrade.md)"
    ))
}

fn write(
    group: Group,
    command: Command,
    stamp: Option<Stamp>,
) -> Result<(op::Command, Expected), ServerError> {
    let changes = |changes| batch::translate(group, changes).ok_or_else(|| unsupported("locks"));
    let session = || match stamp {
        Some(stamp) => Ok(stamp.session.into()),
        None => Err(ServerError::Invalid("a command about a session must have its stamp".to_owned())),
    };
    Ok(match command {
        Command::Change(change) => {
            changes(vec![change]).map(|(txn, batch)| (txn, Expected::Change(batch)))?
        }
        Command::Batch(list) => changes(list).map(|(txn, batch)| (txn, Expected::Batch(batch)))?,
        // The server chooses the terms of a session in both protocols.
        Command::OpenSession | Command::OpenSessionAs { .. } => {
            (op::Command::Grant { ttl_ms: 0, window: caps::SESSION_WINDOW }, Expected::Session)
        }
        Command::KeepAlive => (op::Command::Renew { lease: session()? }, Expected::Done),
        Command::CloseSession => (op::Command::Revoke { lease: session()? }, Expected::Done),
        Command::GrantLease { ttl_ms } => (op::Command::Grant { ttl_ms, window: 0 }, Expected::Lease),
        Command::RenewLease { lease } => (op::Command::Renew { lease: lease.into() }, Expected::Lease),
        Command::RevokeLease { lease } => (op::Command::Revoke { lease: lease.into() }, Expected::Done),
        Command::Advance => (op::Command::Advance, Expected::Done),
        // A lock takes several requests today, and its fencing token is no longer the index of its lease.
        Command::Claim { .. } => return Err(unsupported("locks")),
    })
}

fn read(group: Group, query: Query) -> Result<(Op, Expected), ServerError> {
    match query {
        Query::Get { key } => Ok((Op::Get { key: group.key(key) }, Expected::Value)),
        Query::Range { start, end, max_keys, max_bytes, keys_only } => {
            let (start, end) = match end {
                // Today an empty end means no end. This range has no keys either.
                Some(end) if end.is_empty() => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
                Some(end) => (group.key(start), group.key(end)),
                None => (group.key(start), Range::prefix(group.prefix()).end),
            };
            Ok((Op::Range(Range { start, end, max_keys, max_bytes, keys_only }), Expected::Range(group)))
        }
        Query::Prefix { prefix, after, max_keys, max_bytes, keys_only } => {
            let mut range = Range { max_keys, max_bytes, keys_only, ..Range::prefix(group.key(prefix)) };
            if let Some(after) = after.map(|after| group.key(after)).filter(|after| *after >= range.start) {
                range.start = [&after[..], &[0]].concat().into();
            }
            Ok((Op::Range(range), Expected::Prefix(group)))
        }
        Query::Lock(_) | Query::Turn(_) => Err(unsupported("locks")),
    }
}

fn administer(request: AdminRequest) -> admin::AdminRequest {
    match request {
        AdminRequest::Status => admin::AdminRequest::Status,
        AdminRequest::Tree => admin::AdminRequest::Tree,
        AdminRequest::TransferLeader { to } => admin::AdminRequest::TransferLeader { to },
        AdminRequest::Chaos(mut fault) => {
            if let Chaos::Panic { actor } | Chaos::Hang { actor, .. } = &mut fault {
                *actor = actor_path(actor);
            }
            admin::AdminRequest::Chaos(fault)
        }
    }
}
