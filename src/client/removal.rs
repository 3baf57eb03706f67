//! Removes many things with one request: the keys of a range, or old revisions.

use futures_util::future::join_all;

use super::{Client, RequestError, unexpected_response};
use crate::logic::clerk::ClerkError;
use crate::logic::kv::op::{Command, Op, OpResult, Range, Revision};

impl Client {
    /// Deletes all keys with a prefix, as [`delete_range`](Self::delete_range) does.
    ///
    /// # Errors
    /// As for `delete_range`; [`Invalid`](ClerkError::Invalid) if the prefix is empty, which is usually a mistake.
    pub async fn delete_prefix(&self, prefix: impl Into<Vec<u8>>) -> Result<u64, ClerkError> {
        let range = Range::prefix(prefix);
        if range.start.is_empty() {
            let text = "the prefix is empty; to delete all keys, use `delete_range(Range::default())`";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        self.delete_range(range).await
    }

    /// Deletes all keys from `range.start` to before `range.end`, except those of the cluster itself, whatever the
    /// limits of the range. Returns their number. Each shard deletes its keys atomically, independently of the others.
    ///
    /// # Errors
    /// See [`ClerkError`]. [`is_maybe`](ClerkError::is_maybe) also holds if only some shards have deleted their keys.
    /// For a [fenced](Self::fenced) client, all keys of the range must have the slot of the lock.
    pub async fn delete_range(&self, range: Range) -> Result<u64, ClerkError> {
        let op = &Op::DeleteRange { start: range.start, end: range.end };
        let clients: Vec<Client> = match self.fence {
            // Only the shard of the lock can check the fence.
            Some(_) => vec![self.clone()],
            None => self.shards_of_range(op).await?.into_iter().map(|shard| self.with_shard(shard)).collect(),
        };
        let delete = |client: Client| async move {
            match client.execute(op.clone()).await? {
                OpResult::DeletedRange(count) => Ok(count),
                _ => Err(unexpected_response()),
            }
        };
        total(join_all(clients.into_iter().map(delete)).await)
    }

    /// Forgets the history below a revision, so that reads and watches can no longer begin there. Returns `false` if
    /// the history did not reach back that far. With several shards, choose one with [`with_shard`](Self::with_shard).
    ///
    /// # Errors
    /// See [`RequestError`]. Only administrators may compact.
    pub async fn compact(&self, below: Revision) -> Result<bool, RequestError> {
        if self.shard.is_none() && !self.sharding().await?.is_single() {
            let text = "each shard has revisions of its own; choose one with `--shard N`";
            return Err(ClerkError::Invalid(text.to_owned()).into());
        }
        match self.try_write(Command::Compact { below }).await?.result {
            OpResult::Compacted(was_longer) => Ok(was_longer),
            _ => Err(unexpected_response().into()),
        }
    }
}

/// Adds up the keys that the shards have deleted. An error must not claim that nothing has changed if something has.
fn total(outcomes: Vec<Result<u64, ClerkError>>) -> Result<u64, ClerkError> {
    let deleted: u64 = outcomes.iter().flatten().sum();
    match outcomes.into_iter().filter_map(Result::err).max_by_key(ClerkError::is_maybe) {
        None => Ok(deleted),
        Some(error) if deleted == 0 => Err(error),
        Some(ClerkError::Timeout { cause, .. }) => Err(ClerkError::Timeout {
            maybe: true,
            cause: format!("{cause}; other shards have deleted their keys"),
        }),
        Some(_) => Err(ClerkError::Maybe),
    }
}
