//! Removes many things with one request: the keys of a range, or old revisions.

use futures_util::future::join_all;

use super::moment::Moment;
use super::{Client, IntoBytes, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, Op, OpResult, Range, Reply, Revision};

/// What a deletion of a range has done.
pub(crate) struct Deletion {
    pub count: u64,
    /// For each shard in which keys may have been deleted, a revision after which the deletion is the range's first
    /// change.
    pub before: Moment,
}

fn count_of(result: OpResult) -> Result<u64, ClerkError> {
    match result {
        OpResult::DeletedRange(count) => Ok(count),
        _ => Err(unexpected_response()),
    }
}

impl Client {
    /// Deletes all keys with a prefix, as [`delete_range`](Self::delete_range) does.
    ///
    /// # Errors
    /// As for `delete_range`; [`Invalid`](ClerkError::Invalid) if the prefix is empty, which is usually a mistake.
    pub async fn delete_prefix<K>(&self, prefix: impl IntoBytes<K>) -> Result<u64, ClerkError> {
        let range = Range::prefix(prefix.into_bytes());
        if range.start.is_empty() {
            let text = "the prefix is empty; to delete all keys, use `delete_range(Range::default())`";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        self.delete_range(range).await
    }

    /// Deletes all keys from `range.start` to before `range.end`, except those of the cluster itself, whatever the
    /// limits of the range. Returns their number. The deletion is one transaction, unless the client is
    /// [non-atomic](Self::non_atomic) and has no fence.
    ///
    /// The keys of locks and of their jobs stay, unless the range lies within the prefix `NAME//` or `NAME/once`.
    ///
    /// # Errors
    /// See [`ClerkError`]. For a non-atomic client, [`is_maybe`](ClerkError::is_maybe) also holds if only some shards
    /// have deleted their keys.
    pub async fn delete_range(&self, range: Range) -> Result<u64, ClerkError> {
        Ok(self.delete_keys(range, false).await?.count)
    }

    /// Like [`delete_range`](Self::delete_range). With `is_traced`, a transactional deletion also takes a consistent
    /// snapshot, which needs permission to read the keys.
    pub(crate) async fn delete_keys(&self, range: Range, is_traced: bool) -> Result<Deletion, ClerkError> {
        let op = &Op::DeleteRange { start: range.start.clone(), end: range.end.clone() };
        let shards = self.shards_of_range(op).await?;
        let is_fenced = !self.fences_of(&Command::Do(op.clone())).await?.is_empty();
        if is_fenced || (self.atomicity != Some(false) && shards.len() > 1) {
            let client = Client { shard: None, ..self.clone() };
            // A transaction would delete the keys of the other shards, too.
            if client.shards_of_range(op).await? != shards {
                let text = "a deletion with a fence cannot be limited to one shard; leave out `--shard`";
                return Err(ClerkError::Invalid(text.to_owned()));
            }
            return client.delete_together(&range, vec![op.clone()], is_traced).await;
        }
        let delete = |shard| async move {
            let Reply { revision, result } = self.with_shard(shard).change(Command::Do(op.clone())).await?;
            Ok::<_, ClerkError>((count_of(result)?, shard, revision))
        };
        let outcomes = join_all(shards.into_iter().map(delete)).await;
        let changed = outcomes.iter().flatten().filter(|(count, ..)| *count > 0);
        let before = changed.map(|(_, shard, revision)| (*shard, revision.saturating_sub(1))).collect();
        let count = total(outcomes.into_iter().map(|outcome| outcome.map(|(count, ..)| count)).collect())?;
        Ok(Deletion { count, before })
    }

    async fn delete_together(
        &self,
        range: &Range,
        mut ops: Vec<Op>,
        is_traced: bool,
    ) -> Result<Deletion, ClerkError> {
        if is_traced {
            ops.insert(0, Op::Moment { start: range.start.clone(), end: range.end.clone() });
        }
        let mut deletion = Deletion { count: 0, before: Moment::new() };
        for result in self.batch(ops).await.map_err(without_position)? {
            match result {
                OpResult::Moment(revisions) => deletion.before.extend(revisions),
                result => deletion.count += count_of(result)?,
            }
        }
        Ok(deletion)
    }

    /// Forgets the history below a revision, so that reads and watches can no longer begin there. Returns `false` if
    /// the history did not reach back that far. With several shards, choose one with [`with_shard`](Self::with_shard).
    ///
    /// # Errors
    /// See [`ClerkError`]. Only administrators may compact.
    pub async fn compact(&self, below: Revision) -> Result<bool, ClerkError> {
        if self.shard.is_none() && !self.sharding().await?.is_single() {
            let text = "each shard has revisions of its own; choose one with `--shard N`";
            return Err(ClerkError::Invalid(text.to_owned()));
        }
        match self.write(Command::Compact { below }).await?.result {
            OpResult::Compacted(was_longer) => Ok(was_longer),
            _ => Err(unexpected_response()),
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
