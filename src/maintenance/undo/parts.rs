//! Handles changes that span shards. Finds the parts of a deletion in shards that a selection omits, and the parts of a
//! selection that remain when some shards' histories have dropped theirs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::timeout;

use super::coverage::DELETION_SPREAD_MS;
use super::sources::{check_reach, next_page};
use super::{Action, Coverage, REACH_PATIENCE, Selection, UndoError};
use crate::client::{Audits, Client};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{AuditEntry, Label, Revision, Revisions};
use crate::maintenance::archive::SKEW_MS;

/// Deletions that look like parts of a selected one, in shards that the selection leaves out.
#[derive(Debug, Default)]
pub(crate) struct OtherParts {
    /// The number of keys that undoing these deletions would restore.
    pub keys: u64,
    pub revisions: BTreeMap<ShardId, Revisions>,
}

/// The times of the selected deletions, by author. The history does not record which request made a change, so the
/// parts of a deletion are matched by author and time.
#[derive(Default)]
pub(super) struct Deletions(BTreeMap<String, BTreeSet<u64>>);

/// The deletions in an archive that may turn out to be parts of a selected one, and are the last changes of their keys.
#[derive(Default)]
pub(super) struct Nearby {
    deletions: BTreeMap<Bytes, (ShardId, AuditEntry)>,
    /// The time of the last change so far.
    last_ms: u64,
}

/// The restorable deletions of a revision.
struct Part {
    /// The number of deleted keys.
    keys: u64,
    /// The time between these deletions and the nearest selected deletion.
    distance_ms: u64,
}

fn label_of_deletion(entry: &AuditEntry) -> Option<&Label> {
    entry.label.as_ref().filter(|label| entry.event.is_deletion() && !label.is_expiry)
}

impl OtherParts {
    /// Adds the parts in a shard.
    fn add(&mut self, shard: ShardId, mut parts: BTreeMap<Revision, Part>, selection: &Selection) {
        let is_one_deletion = selection.revisions.values().all(|named| named.min == named.max);
        if is_one_deletion {
            parts = BTreeMap::from_iter(parts.into_iter().min_by_key(|(_, part)| part.distance_ms));
        }
        if let Some((&min, &max)) = parts.keys().next().zip(parts.keys().next_back()) {
            self.revisions.insert(shard, Revisions { min, max });
            self.keys += parts.values().map(|part| part.keys).sum::<u64>();
        }
    }
}

impl Nearby {
    /// Records the next change of a key. `may_be_part` is set if the change would be selected but for its shard.
    pub(super) fn note(&mut self, shard: ShardId, entry: &AuditEntry, may_be_part: bool) {
        self.last_ms = entry.label.as_ref().map_or(self.last_ms, |label| label.unix_ms);
        if may_be_part && label_of_deletion(entry).is_some() {
            self.deletions.insert(entry.event.record.key.clone(), (shard, entry.clone()));
        } else {
            self.deletions.remove(&entry.event.record.key);
        }
    }

    /// Drops the deletions that are neither close in time to a selected one, nor so recent that a selected one may
    /// follow.
    pub(super) fn forget_distant(&mut self, selected: &Deletions) {
        let recent_ms = self.last_ms.saturating_sub(DELETION_SPREAD_MS + SKEW_MS);
        let is_recent = |entry: &AuditEntry| entry.label.as_ref().is_some_and(|it| it.unix_ms >= recent_ms);
        self.deletions.retain(|_, (_, entry)| is_recent(entry) || selected.distance_ms(entry).is_some());
    }
}

impl Deletions {
    /// Like [`other_parts`](Self::other_parts), for the changes of an archive.
    pub(super) fn parts_among(&self, nearby: &Nearby, selection: &Selection) -> OtherParts {
        let mut shards = BTreeMap::<ShardId, BTreeMap<Revision, Part>>::new();
        for (shard, entry) in nearby.deletions.values() {
            if let Some(distance_ms) = self.distance_ms(entry) {
                let parts = shards.entry(*shard).or_default();
                parts.entry(entry.event.revision()).or_insert(Part { keys: 0, distance_ms }).keys += 1;
            }
        }
        let mut found = OtherParts::default();
        shards.into_iter().for_each(|(shard, parts)| found.add(shard, parts, selection));
        found
    }

    /// Notes a selected change.
    pub(super) fn note(&mut self, entry: &AuditEntry) {
        if let Some(label) = label_of_deletion(entry) {
            self.0.entry(label.by.clone()).or_default().insert(label.unix_ms);
        }
    }

    /// Returns the time between `entry` and the nearest selected deletion, if `entry` may be part of that deletion and
    /// can still be reverted.
    fn distance_ms(&self, entry: &AuditEntry) -> Option<u64> {
        let Label { unix_ms, by, .. } = label_of_deletion(entry).filter(|_| entry.last.is_none())?;
        let near = unix_ms.saturating_sub(DELETION_SPREAD_MS)..=unix_ms.saturating_add(DELETION_SPREAD_MS);
        let distance_ms = self.0.get(by)?.range(near).map(|own_ms| own_ms.abs_diff(*unix_ms)).min()?;
        let action = Action::between(&entry.event.record.key, None, entry.event.previous.as_ref());
        matches!(action, Action::Restore { .. }).then_some(distance_ms)
    }

    /// Searches the shards that the selection's revisions omit. The selection's other filters still apply.
    pub(super) async fn other_parts(
        &self,
        client: &Client,
        selection: &Selection,
        coverage: &mut Coverage,
    ) -> Result<OtherParts, ClerkError> {
        let mut found = OtherParts::default();
        let times_ms = || self.0.values().flatten().copied();
        let Some((first_ms, last_ms)) = times_ms().min().zip(times_ms().max()) else { return Ok(found) };
        let mut near = Selection { revisions: BTreeMap::new(), ..selection.clone() };
        let request = &mut near.request;
        request.since_ms = request.since_ms.max(Some(first_ms.saturating_sub(DELETION_SPREAD_MS)));
        request.until_ms =
            Some(request.until_ms.unwrap_or(u64::MAX).min(last_ms.saturating_add(DELETION_SPREAD_MS)));
        for (shard, readers) in near.readers(client).await?.0 {
            if selection.revisions.contains_key(&shard) || coverage.is_silent(shard) {
                continue;
            }
            let Some(parts) = self.parts_in(readers, selection).await else {
                coverage.note_silence(shard);
                continue;
            };
            found.add(shard, parts, selection);
        }
        Ok(found)
    }

    /// Collects the matching deletions in one shard. Returns `None` if the shard does not answer, because an
    /// unavailable shard must not block the repair of the others.
    async fn parts_in(
        &self,
        readers: Vec<Audits>,
        selection: &Selection,
    ) -> Option<BTreeMap<Revision, Part>> {
        let mut parts = BTreeMap::new();
        for mut reader in readers {
            while let Some(page) = timeout(REACH_PATIENCE, reader.next()).await.ok()?.ok()? {
                for entry in page.entries.iter().filter(|entry| selection.selects(&entry.event.record.key)) {
                    if let Some(distance_ms) = self.distance_ms(entry) {
                        parts.entry(entry.event.revision()).or_insert(Part { keys: 0, distance_ms }).keys +=
                            1;
                    }
                }
            }
        }
        Some(parts)
    }
}

/// Narrows a selection to the shards whose histories reach back to it. Returns `None` if they have no selected change.
pub(crate) async fn remainder(
    client: &Client,
    selection: &Selection,
) -> Result<Option<Selection>, UndoError> {
    let mut revisions = BTreeMap::new();
    for (shard, readers) in selection.readers(client).await?.0 {
        if check_reach(&readers[0], &readers[0].reach().await?).is_err() {
            continue;
        }
        if let Some(named) = selection.revisions.get(&shard) {
            revisions.insert(shard, *named);
            continue;
        }
        for mut reader in readers {
            while let Some(page) = next_page(&mut reader).await? {
                for entry in page.entries.iter().filter(|entry| selection.selects(&entry.event.record.key)) {
                    let at = entry.event.revision();
                    let all = revisions.entry(shard).or_insert(Revisions { min: at, max: at });
                    *all = Revisions { min: all.min.min(at), max: all.max.max(at) };
                }
            }
        }
    }
    Ok((!revisions.is_empty()).then(|| Selection { revisions, ..selection.clone() }))
}
