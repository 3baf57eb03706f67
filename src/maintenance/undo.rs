//! Reverts changes while the applications keep running. `docs/reference/repair.md` has the rules.
//!
//! An undo has two phases. First, a `Plan` decides what happens to each selected key. It is built from the cluster's
//! history or a backup (`sources`), or from an archive (`archived`). Then the `Writer` executes the plan, with a
//! condition on each write, so that a key which has changed in the meantime is left alone.
//!
//! Begin with `Selection` in this file, and then read `plan` and `writer`.

mod archived;
mod by_key;
mod coverage;
mod descent;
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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use thiserror::Error;
use tokio::time::timeout;

pub(crate) use self::archived::Archived;
pub(crate) use self::coverage::{Coverage, Gap, Start};
pub(crate) use self::parts::{OtherParts, remainder};
pub(crate) use self::pattern::Pattern;
pub(crate) use self::plan::{Plan, Step};
pub(crate) use self::sources::{Restoration, from_backup, from_history, last_change};
pub(crate) use self::summary::{Summary, author};
pub(crate) use self::writer::{Tally, Writer};
use super::archive::{ArchiveError, Hole};
use crate::client::{Audits, Client};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Audit, AuditEntry, Label, Op, Range, Revision, Revisions};
pub(crate) use crate::node::reverting::{Action, Kept};

/// The timeout for requests to a shard whose changes are not selected, such as asking how far back its history reaches.
const REACH_PATIENCE: Duration = Duration::from_secs(5);

/// The changes that a command selects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// The keys, times and author.
    pub request: Audit,
    /// The selected revisions of each shard. If the map is not empty, shards that it omits have no selected changes.
    pub revisions: BTreeMap<ShardId, Revisions>,
    /// Key patterns, which replace the request's range if there are any. A key is selected if it matches any pattern.
    pub patterns: Vec<Pattern>,
}

#[derive(Debug, Error)]
pub(crate) enum UndoError {
    #[error(transparent)]
    Cluster(#[from] ClerkError),
    /// The shard's history is complete only from `since_ms` onwards, which is `None` if that time is unknown.
    #[error("the history of {shard} does not reach back to that time")]
    TimeLost { shard: ShardId, since_ms: Option<u64> },
    /// The history of a shard has only the changes after this revision.
    #[error("the history of {shard} has only the changes after revision {oldest}")]
    RevisionLost { shard: ShardId, oldest: Revision },
    #[error("cannot use {0}")]
    Spool(#[from] std::io::Error),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("the archive lacks a part of the selection")]
    Holes(Vec<Gap>),
    #[error("the archive is not known to have the past of this cluster")]
    Foreign,
}

impl Selection {
    /// Returns the ranges that have the selected keys.
    fn ranges(&self) -> Vec<Range> {
        if !self.patterns.is_empty() {
            return Pattern::ranges(&self.patterns);
        }
        vec![Range { start: self.request.start.clone(), end: self.request.end.clone(), ..Range::default() }]
    }

    /// Whether a key from one of the ranges is selected. Patterns are matched here, because nodes only support ranges.
    pub(crate) fn selects(&self, key: &[u8]) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| pattern.matches(key))
    }

    /// Returns a predicate for whether a key is selected. Unlike `selects`, it also accepts keys outside the ranges as
    /// input.
    pub(crate) fn key_filter(&self) -> impl Fn(&[u8]) -> bool + use<> {
        let selection = self.clone();
        move |key| {
            let Audit { start, end, .. } = &selection.request;
            let is_within = || *key >= **start && (end.is_empty() || *key < **end);
            if selection.patterns.is_empty() { is_within() } else { selection.selects(key) }
        }
    }

    /// Returns the start and the end of a range with all selected keys.
    pub(crate) fn bounds(&self) -> (Bytes, Bytes) {
        match &self.ranges()[..] {
            [only] => (only.start.clone(), only.end.clone()),
            _ => Default::default(),
        }
    }

    /// Whether a change has the selected time and author. Matches the filter that the nodes apply for an [`Audit`].
    fn selects_label(&self, label: Option<&Label>) -> bool {
        let Audit { since_ms, until_ms, by, .. } = &self.request;
        since_ms.is_none_or(|since_ms| label.is_some_and(|label| label.unix_ms >= since_ms))
            && until_ms.is_none_or(|until_ms| label.is_some_and(|label| label.unix_ms <= until_ms))
            && by.as_ref().is_none_or(|by| label.is_some_and(|label| !label.is_expiry && label.by == *by))
    }

    /// Whether a change of a selected key is selected.
    pub(crate) fn selects_change(&self, shard: ShardId, entry: &AuditEntry) -> bool {
        let is_named = self.revisions.get(&shard).is_some_and(|it| it.contains(entry.event.revision()));
        (is_named || self.revisions.is_empty()) && self.selects_label(entry.label.as_ref())
    }

    /// Returns the shards that may have selected keys.
    pub(crate) fn shards(&self, sharding: Sharding) -> BTreeSet<ShardId> {
        let of_range = |range| sharding.shard_of_read(&Op::Range(range));
        let shards: Option<BTreeSet<_>> = self.ranges().into_iter().map(of_range).collect();
        shards.unwrap_or_else(|| sharding.all().collect())
    }

    /// Returns a gap for each shard in which a hole of an archive may have selected changes.
    pub(crate) fn gaps_of(&self, hole: &Hole) -> Vec<Gap> {
        let is_in_time = self.request.since_ms.is_none_or(|since_ms| since_ms < hole.to_ms)
            && self.request.until_ms.zip(hole.from_ms).is_none_or(|(until_ms, from_ms)| until_ms >= from_ms);
        let overlaps = |shard: &ShardId| {
            let Some(lost) = hole.revisions.get(shard).filter(|_| is_in_time) else { return false };
            let is_named = |named: &Revisions| lost.contains(named.min) || named.contains(lost.min);
            self.revisions.is_empty() || self.revisions.get(shard).is_some_and(is_named)
        };
        let shards = self.shards(Sharding::new(hole.shards)).into_iter().filter(overlaps);
        shards.map(|shard| Gap { shard, since_ms: Some(hole.to_ms), hole: Some(hole.clone()) }).collect()
    }

    /// Whether the selection has an explicit start: a time, or revisions.
    pub(crate) fn has_start(&self) -> bool {
        self.request.since_ms.is_some() || !self.revisions.is_empty()
    }

    /// Returns where the selected changes begin: at the start time if there is one, or else at the very beginning.
    pub(crate) fn start(&self) -> Start {
        self.request.since_ms.map_or(Start::Beginning, Start::Time)
    }

    /// Returns one reader per key range for each shard that may have selected changes. The returned coverage describes
    /// the shards that `revisions` omits.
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
