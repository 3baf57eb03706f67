//! Writes under a name that their caller has chosen, such as an `Idempotency-Key`. See [`named`].
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the HTTP port names its requests"))]

use ring::digest::{Context, SHA256};

use super::Client;
use super::errors::detailed_reply;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::named;
use crate::logic::kv::op::{Command, KvError, Stamp};
use crate::messages::call::Action;
use crate::messages::client::Answer;

/// The hashes of a name and of its request. All releases must compute the same ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestName {
    name: u64,
    request: u64,
}

impl RequestName {
    fn stamp(self, shard: ShardId) -> Stamp {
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

/// The error for a name that another request has.
pub(crate) fn name_is_taken() -> ClerkError {
    ClerkError::Invalid(
        "this Idempotency-Key was used for another request; give each request a new one".to_owned(),
    )
}

impl Client {
    /// Returns a clone whose first write to each shard is executed once, whichever clients send it for this user. Each
    /// further write to that shard gets the reply of the first. `request` must have all that makes requests differ.
    pub(crate) fn named<'a>(&self, name: &str, request: impl IntoIterator<Item = &'a [u8]>) -> Client {
        let user = self.asker.as_ref().and_then(|it| it.principal.login()).map_or("", |login| &login.name);
        let name = RequestName { name: hash([user, name].map(str::as_bytes)), request: hash(request) };
        Client { request_name: Some(name), ..self.clone() }
    }

    /// Reserves a name for its request.
    async fn reserve_name(&self, stamp: Stamp) -> Result<(), ClerkError> {
        // This command leaves the sequence number of the session free.
        match self.send_named(stamp, Command::Renew { lease: stamp.session }).await {
            Err(ClerkError::Timeout { cause, .. }) => Err(ClerkError::Timeout { maybe: false, cause }),
            answer => Ok(detailed_reply(answer?).map(drop)?),
        }
    }

    pub(super) async fn write_named(
        &self,
        name: RequestName,
        command: Command,
    ) -> Result<Answer, ClerkError> {
        let sharding = self.sharding().await?;
        // This shard knows the request of the name, whichever keys that request has.
        let registry = ShardId(1 + (name.name % sharding.all().count() as u64) as u32);
        let shard = match self.shard {
            Some(shard) => shard,
            None => sharding.shard_of_command(&command)?.unwrap_or(registry),
        };
        let revocation = matches!(command, Command::Revoke { .. }).then(|| command.clone());
        let named = async {
            if shard != registry {
                self.reserve_name(name.stamp(registry)).await?;
            }
            self.send_named(name.stamp(shard), command).await
        };
        match (named.await, revocation) {
            // A release must work at every limit. Without its name, a repetition only finds that the lease has ended.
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
