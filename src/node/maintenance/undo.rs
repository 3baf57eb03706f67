//! Takes changes back while the applications keep running. `docs/reference/repair.md` has the rules.
//!
//! * `plan`: what becomes of each key. `runs` derives that from the changes in the history, and `sources` reads these
//!   or a backup.
//! * `pattern`: which keys are selected. `summary` says what that came to, and `coverage` whether it may lack changes.
//! * `parts`: what other shards have of the same change.
//! * `writer`: carries a plan out, with a condition on each key. `trail`: the conditions once the history has moved on.

mod coverage;
mod parts;
mod pattern;
mod plan;
mod runs;
mod sources;
mod summary;
#[cfg(test)]
mod tests;
mod trail;
mod writer;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use thiserror::Error;
use tokio::time::timeout;

pub(crate) use self::coverage::{Coverage, Gap, Start};
pub(crate) use self::parts::{OtherParts, remainder};
pub(crate) use self::pattern::Pattern;
pub(crate) use self::plan::{Action, Kept, Plan, Step};
pub(crate) use self::sources::{Restoration, from_backup, from_history, last_change};
pub(crate) use self::summary::{Summary, author};
pub(crate) use self::writer::{Tally, Writer};
use crate::client::{Audits, Client};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, Range, Revision, Revisions};

/// How long a shard may take to say how far back its history reaches, if none of its changes are asked for.
const REACH_PATIENCE: Duration = Duration::from_secs(5);

/// The changes that a command concerns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// The keys, times and author.
    pub request: Audit,
    /// The revisions in each shard. If it names any, the other shards have no selected change.
    pub revisions: BTreeMap<ShardId, Revisions>,
    /// If there are any, they take the place of the request's range. A key is selected if it matches one of them.
    pub patterns: Vec<Pattern>,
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
    /// Returns the ranges that have the selected keys.
    fn ranges(&self) -> Vec<Range> {
        if !self.patterns.is_empty() {
            return Pattern::ranges(&self.patterns);
        }
        vec![Range { start: self.request.start.clone(), end: self.request.end.clone(), ..Range::default() }]
    }

    /// Whether a key of one of the ranges is selected. Nodes know no patterns.
    pub(crate) fn selects(&self, key: &[u8]) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| pattern.matches(key))
    }

    /// Where the changes begin, if the selection goes back as far as it can.
    pub(crate) fn start(&self) -> Start {
        self.request.since_ms.map_or(Start::Beginning, Start::Time)
    }

    /// Returns the readers of each shard that may have selected changes, one for each range. The coverage has the
    /// shards that the revisions leave out.
    pub(crate) async fn readers(
        &self,
        client: &Client,
    ) -> Result<(BTreeMap<ShardId, Vec<Audits>>, Coverage), ClerkError> {
        let mut readers: BTreeMap<ShardId, Vec<Audits>> = BTreeMap::new();
        for Range { start, end, .. } in self.ranges() {
            for mut reader in client.audits(Audit { start, end, ..self.request.clone() }).await? {
                if let Some(revisions) = self.revisions.get(&reader.shard) {
                    reader.request.revisions = *revisions;
                }
                readers.entry(reader.shard).or_default().push(reader);
            }
        }
        if let Some(shard) = self.revisions.keys().find(|shard| !readers.contains_key(shard)) {
            return Err(ClerkError::Invalid(format!(
                "shard {} has none of these keys; `quorate history --json` shows the shard of each change",
                shard.0
            )));
        }
        let (named, others): (BTreeMap<_, _>, BTreeMap<_, _>) = readers
            .into_iter()
            .partition(|(shard, _)| self.revisions.is_empty() || self.revisions.contains_key(shard));
        // A shard that is down must not keep the others from being repaired.
        let reaches =
            join_all(others.values().map(|readers| timeout(REACH_PATIENCE, readers[0].reach()))).await;
        let mut coverage = Coverage::default();
        for (shard, reach) in others.keys().zip(reaches) {
            match reach {
                Ok(Ok(page)) => coverage.note_page(*shard, &page),
                _ => coverage.note_silence(*shard),
            }
        }
        Ok((named, coverage))
    }
}
