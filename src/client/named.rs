//! Writes under a name that their caller has chosen, such as an `Idempotency-Key`. See [`named`].
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the HTTP port names its requests"))]

use std::sync::Arc;

use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

use super::Client;
use super::kv::reply_in;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::named;
use crate::logic::kv::op::{Command, KvError, Op, OpResult, Reply, Revision, Stamp};
use crate::messages::call::Action;
use crate::messages::client::{Answer, Consistency};

/// The hashes of a name and of its request. All releases must compute the same ones.
#[derive(Clone, Debug)]
pub(super) struct RequestName {
    name: u64,
    request: u64,
    replays: Replays,
}

/// Tracks whether the writes of a request were answered with the stored replies of an earlier copy of that request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replays(Arc<Mutex<Option<bool>>>);

impl Replays {
    /// Whether the request has written, and each of its writes was replayed.
    pub(crate) fn are_all(&self) -> bool {
        *self.0.lock() == Some(true)
    }

    fn note(&self, is_replayed: bool) {
        *self.0.lock().get_or_insert(true) &= is_replayed;
    }
}

/// Whether an outcome is a stored reply. `known_at` is a revision at which the shard already knew the request's name.
fn is_stored(outcome: &Result<Answer, ClerkError>, known_at: Revision) -> bool {
    match outcome {
        // The earlier copy may have been deferred, so that only this one has changed the keys.
        Ok(Answer::Kv(reply)) => reply.revision <= known_at,
        Ok(_) => true,
        Err(error) => {
            matches!(
                error,
                ClerkError::NotFound { .. } | ClerkError::LeaseExpired | ClerkError::Operation { .. }
            )
        }
    }
}

impl RequestName {
    fn stamp(&self, shard: ShardId) -> Stamp {
        named::stamp(shard, self.name, self.request)
    }
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    u64::from_le_bytes(*context.finish().as_ref().first_chunk().expect("a digest has 32 bytes"))
}

/// Returns the error for a name that was already used for a different request.
pub(crate) fn name_is_taken() -> ClerkError {
    ClerkError::Invalid(
        "this Idempotency-Key was used for another request; give each request a new one".to_owned(),
    )
}

impl Client {
    /// Returns a clone whose first write to each shard is executed only once, whichever clients send it for this user.
    /// Each further write to that shard gets the reply of the first. `request` must contain everything that
    /// distinguishes one request from another.
    pub(crate) fn named<'a>(
        &self,
        name: &str,
        request: impl IntoIterator<Item = &'a [u8]>,
        replays: &Replays,
    ) -> Client {
        let user = self.asker.as_ref().and_then(|it| it.principal.login()).map_or("", |login| &login.name);
        let name = RequestName {
            name: hash([user, name].map(str::as_bytes)),
            request: hash(request),
            replays: replays.clone(),
        };
        Client { request_name: Some(name), ..self.clone() }
    }

    /// Reserves a name for its request.
    async fn reserve_name(&self, stamp: Stamp) -> Result<(), ClerkError> {
        // This command leaves the sequence number of the session free.
        match self.send_named(stamp, Command::Renew { lease: stamp.session }).await {
            Err(ClerkError::Timeout { cause, .. }) => Err(ClerkError::Timeout { maybe: false, cause }),
            answer => reply_in(answer?).map(drop),
        }
    }

    /// Returns the shard's revision if the shard already knows this name. A stored reply looks like a new one, so call
    /// this before the write. A stale answer could only miss a replay, so the read needs no quorum.
    async fn revision_with_name(&self, stamp: Stamp) -> Result<Option<Revision>, ClerkError> {
        let client = self.with_shard(stamp.session.shard).with_consistency(Consistency::Lease);
        match client.read(Op::Lease { lease: stamp.session, keys: None }).await {
            Ok(Reply { revision, result: OpResult::LeaseStatus { status: Some(_), .. } }) => {
                Ok(Some(revision))
            }
            // Fail now, because the write would only time out as well.
            Err(error @ ClerkError::Timeout { .. }) => Err(error),
            // If the user lacks permission, the write reports a more precise error.
            _ => Ok(None),
        }
    }

    pub(super) async fn write_named(
        &self,
        name: &RequestName,
        command: Command,
    ) -> Result<Answer, ClerkError> {
        let sharding = self.sharding().await?;
        // One shard, chosen by the name alone, records which request owns the name, whichever keys the request has.
        let registry = ShardId(1 + (name.name % sharding.all().count() as u64) as u32);
        let shard = match self.shard {
            Some(shard) => shard,
            None => sharding.shard_of_command(&command)?.unwrap_or(registry),
        };
        let revocation = matches!(command, Command::Revoke { .. }).then(|| command.clone());
        let named = async {
            let known_at = self.revision_with_name(name.stamp(shard)).await?;
            if shard != registry {
                self.reserve_name(name.stamp(registry)).await?;
            }
            let outcome = self.send_named(name.stamp(shard), command).await;
            name.replays.note(known_at.is_some_and(|revision| is_stored(&outcome, revision)));
            outcome
        };
        match (named.await, revocation) {
            // A release must work even at the limit of names. Without a name, a retry only finds that the lease has
            // ended.
            (Err(ClerkError::Limit { limit, .. }), Some(command)) if limit == named::LIMIT => {
                self.call_with(Action::Write(command), None).await
            }
            (outcome, _) => outcome,
        }
    }

    async fn send_named(&self, stamp: Stamp, command: Command) -> Result<Answer, ClerkError> {
        match self.with_shard(stamp.session.shard).call_with(Action::Write(command), Some(stamp)).await? {
            Answer::Rejected(KvError::LeaseExists { lease }) if lease == stamp.session => {
                Err(name_is_taken())
            }
            Answer::Rejected(KvError::SessionExpired) => Err(ClerkError::Unavailable(format!(
                "{} cannot remember the request yet; try again",
                stamp.session.shard
            ))),
            answer => Ok(answer),
        }
    }
}
