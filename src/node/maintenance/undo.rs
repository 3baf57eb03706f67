//! Takes changes back while the applications keep running. `docs/reference/repair.md` has the rules.
//!
//! * `plan`: what becomes of each key. `runs` derives that from the changes in the history, and `sources` reads these
//!   or a backup.
//! * `writer`: carries a plan out, with a condition on each key.

mod plan;
mod runs;
mod sources;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;

use thiserror::Error;

pub(crate) use self::plan::{Action, Kept, Plan, Step};
pub(crate) use self::sources::{from_backup, from_history};
pub(crate) use self::writer::{Tally, Writer};
use crate::client::{Audits, Client};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, Revision, Revisions};

/// The changes that a command concerns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// The keys, times and author.
    pub request: Audit,
    /// The revisions in each shard. If it names any, the other shards have no selected change.
    pub revisions: BTreeMap<ShardId, Revisions>,
}

#[derive(Debug, Error)]
pub(crate) enum UndoError {
    #[error(transparent)]
    Cluster(#[from] ClerkError),
    /// The history of a shard has all changes only from this time on, if that is known.
    #[error("the history of {shard} does not reach back to that time")]
    TimeLost { shard: ShardId, since_ms: Option<u64> },
    /// The history of a shard has only the changes after this revision.
    #[error("the history of {shard} has only the changes after revision {oldest}")]
    RevisionLost { shard: ShardId, oldest: Revision },
    #[error("cannot use {0}")]
    Spool(#[from] std::io::Error),
}

impl Selection {
    /// Returns a reader for each shard that may have selected changes.
    pub(crate) async fn readers(&self, client: &Client) -> Result<Vec<Audits>, ClerkError> {
        let mut readers = client.audits(self.request.clone()).await?;
        if self.revisions.is_empty() {
            return Ok(readers);
        }
        if let Some(shard) = self.revisions.keys().find(|shard| readers.iter().all(|it| it.shard != **shard))
        {
            return Err(ClerkError::Invalid(format!(
                "shard {} has none of these keys; `quorate history --json` shows the shard of each change",
                shard.0
            )));
        }
        readers.retain(|reader| self.revisions.contains_key(&reader.shard));
        for reader in &mut readers {
            reader.request.revisions = self.revisions[&reader.shard];
        }
        Ok(readers)
    }
}
