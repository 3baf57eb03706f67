//! Decides whether a result that combines the histories of several shards may be missing changes.
//!
//! Each shard drops its oldest changes independently. So one shard may have lost its part of a deletion that the other
//! shards still show.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::logic::ids::ShardId;
use crate::logic::kv::op::{AuditEntry, AuditPage, Revision, Revisions};
use crate::maintenance::archive::Hole;

/// How far apart the timestamps of one deletion may be across shards. Unless the deletion is atomic, each shard's
/// leader assigns its own timestamp.
pub(super) const DELETION_SPREAD_MS: u64 = 2000;

/// The revision of the first change of a shard.
const FIRST_REVISION: Revision = 2;

/// The point from which a result is expected to contain all selected changes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Start {
    /// The oldest change in the result.
    FirstShown,
    Time(u64),
    /// The first change that ever matched the selection.
    Beginning,
}

/// A shard whose history may have lost changes that belong in a result.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Gap {
    pub shard: ShardId,
    /// The time from which the history is complete, if known.
    pub since_ms: Option<u64>,
    /// What is missing before `since_ms`, if the result comes from an archive.
    #[serde(flatten)]
    pub hole: Option<Hole>,
}

/// How far back the history of a shard reaches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach {
    /// See [`AuditPage`].
    pub oldest: Revision,
    pub since_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Shard {
    /// `None` if the shard has not answered.
    reach: Option<Reach>,
    /// The times of the shard's oldest change and oldest deletion in the result.
    first_ms: Option<u64>,
    first_deletion_ms: Option<u64>,
}

/// What is known about the histories from which a result was built.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    shards: BTreeMap<ShardId, Shard>,
}

impl Reach {
    pub(super) fn of(page: &AuditPage) -> Reach {
        Reach { oldest: page.oldest, since_ms: page.since_ms }
    }

    /// Whether the history has all changes from this revision on.
    pub(super) fn has_revision(self, min: Revision) -> bool {
        min.max(FIRST_REVISION) > self.oldest
    }

    /// Whether the history has all changes from this time on.
    pub(super) fn has_time(self, unix_ms: u64) -> bool {
        self.since_ms.is_some_and(|since_ms| since_ms <= unix_ms)
    }
}

impl Coverage {
    /// Records how far back a shard's history reaches. It keeps shrinking while it is read, so the last page counts.
    pub(crate) fn note_page(&mut self, shard: ShardId, page: &AuditPage) {
        self.shards.entry(shard).or_default().reach = Some(Reach::of(page));
    }

    /// Records that a shard which may hold selected keys has not reported how far back its history reaches.
    pub(crate) fn note_silence(&mut self, shard: ShardId) {
        self.shards.entry(shard).or_default().reach = None;
    }

    pub(super) fn is_silent(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.reach.is_none())
    }

    /// Records a change that is part of the result.
    pub(crate) fn note_change(&mut self, shard: ShardId, AuditEntry { event, label, .. }: &AuditEntry) {
        if let Some(label) = label {
            self.note_time(shard, label.unix_ms, event.is_deletion() && !label.is_expiry);
        }
    }

    /// Like [`note_change`](Self::note_change), for a caller that has only the time. An expiry does not count as a
    /// deletion.
    pub(crate) fn note_time(&mut self, shard: ShardId, unix_ms: u64, is_deletion: bool) {
        let shard = self.shards.entry(shard).or_default();
        let earlier =
            |first_ms: Option<u64>| Some(first_ms.map_or(unix_ms, |first_ms| first_ms.min(unix_ms)));
        shard.first_ms = earlier(shard.first_ms);
        if is_deletion {
            shard.first_deletion_ms = earlier(shard.first_deletion_ms);
        }
    }

    /// Returns the time from which the histories of all shards that answered are complete.
    pub(crate) fn since_ms(&self) -> u64 {
        self.shards.values().filter_map(|shard| shard.reach?.since_ms).max().unwrap_or(0)
    }

    /// Returns the shards whose histories may have lost part of the result. `revisions` are the requested revisions, if
    /// any. Shards that `revisions` omits are checked too: the user may have omitted a shard only because its history
    /// had already dropped the change.
    pub(crate) fn gaps(&self, start: Start, revisions: &BTreeMap<ShardId, Revisions>) -> Vec<Gap> {
        let has_gap = |id: &ShardId, shard: &Shard| {
            let Some(reach) = shard.reach else { return self.others(*id).any(|it| it.first_ms.is_some()) };
            let named = revisions.get(id);
            let asked_ms = if let Start::Time(asked_ms) = start { asked_ms } else { 0 };
            if reach.has_time(asked_ms) {
                return false;
            }
            if named.is_some_and(|named| reach.has_revision(named.min)) {
                return self.begins_after_others(*id, shard) && self.ends_after_others(*id, shard, reach);
            }
            let is_asked_for = start != Start::FirstShown && (named.is_some() || revisions.is_empty());
            is_asked_for || self.ends_after_others(*id, shard, reach)
        };
        let gaps = self.shards.iter().filter(|(id, shard)| has_gap(id, shard));
        let since_ms = |shard: &Shard| shard.reach.and_then(|it| it.since_ms);
        gaps.map(|(id, shard)| Gap { shard: *id, since_ms: since_ms(shard), hole: None }).collect()
    }

    fn others(&self, id: ShardId) -> impl Iterator<Item = &Shard> {
        self.shards.iter().filter(move |(other, _)| **other != id).map(|(_, shard)| shard)
    }

    /// Whether this shard's changes in the result begin clearly later than another shard's.
    fn begins_after_others(&self, id: ShardId, shard: &Shard) -> bool {
        let is_earlier = |first_ms: u64| {
            shard.first_ms.is_none_or(|own_ms| own_ms.saturating_sub(first_ms) > DELETION_SPREAD_MS)
        };
        self.others(id).any(|other| other.first_ms.is_some_and(is_earlier))
    }

    /// Whether this shard may have dropped changes that are as recent as another shard's changes in the result.
    fn ends_after_others(&self, id: ShardId, shard: &Shard, reach: Reach) -> bool {
        // A shard without `since_ms` has had no change since changes began to carry timestamps.
        let Some(since_ms) = reach.since_ms.filter(|_| !reach.has_revision(0)) else { return false };
        let may_lack_deletion = |deletion_ms: u64| {
            since_ms > deletion_ms.saturating_sub(DELETION_SPREAD_MS)
                && shard
                    .first_deletion_ms
                    .is_none_or(|own_ms| own_ms.abs_diff(deletion_ms) > DELETION_SPREAD_MS)
        };
        self.others(id).any(|other| {
            other.first_ms.is_some_and(|first_ms| first_ms < since_ms)
                || other.first_deletion_ms.is_some_and(may_lack_deletion)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shard 1 has its whole history, and shows a change at 60 s. Shard 2 has all changes after revision 9.
    fn coverage(is_deletion: bool, since_ms: Option<u64>) -> Coverage {
        let mut coverage = Coverage::default();
        coverage.note_page(ShardId(1), &AuditPage { since_ms: Some(0), ..AuditPage::default() });
        coverage.note_time(ShardId(1), 60_000, is_deletion);
        coverage.note_page(ShardId(2), &AuditPage { oldest: 9, since_ms, ..AuditPage::default() });
        coverage
    }

    fn shards(coverage: &Coverage, start: Start, named: &[(u32, Revision)]) -> Vec<u32> {
        let named = named.iter().map(|&(shard, min)| (ShardId(shard), Revisions { min, max: min }));
        coverage.gaps(start, &named.collect()).iter().map(|gap| gap.shard.0).collect()
    }

    #[test]
    fn a_history_has_a_gap_only_if_it_ends_after_the_start_of_the_answer() {
        for (since_ms, start, named, has_gap) in [
            (Some(60_000), Start::FirstShown, &[][..], false),
            (Some(60_001), Start::FirstShown, &[], true),
            (None, Start::FirstShown, &[], false),
            (Some(50_000), Start::Time(50_000), &[], false),
            (Some(50_000), Start::Time(49_999), &[], true),
            (None, Start::Time(70_000), &[], true),
            (Some(1), Start::Beginning, &[], true),
            (Some(50_000), Start::Beginning, &[(1, 5)], false),
            (Some(70_000), Start::Beginning, &[(1, 5)], true),
            (Some(50_000), Start::Beginning, &[(1, 5), (2, 10)], false),
            (Some(70_000), Start::Beginning, &[(1, 5), (2, 10)], true),
            (Some(50_000), Start::Beginning, &[(1, 5), (2, 9)], true),
        ] {
            let found = shards(&coverage(false, since_ms), start, named);
            assert_eq!(found, Vec::from_iter(has_gap.then_some(2)), "{since_ms:?} {start:?} {named:?}");
        }
    }

    #[test]
    fn the_lost_part_of_a_deletion_may_be_a_little_older_than_the_others() {
        assert!(shards(&coverage(true, Some(58_000)), Start::FirstShown, &[]).is_empty());
        let mut coverage = coverage(true, Some(59_990));
        assert_eq!(shards(&coverage, Start::FirstShown, &[]), [2]);
        coverage.note_time(ShardId(2), 60_005, true);
        assert!(shards(&coverage, Start::FirstShown, &[]).is_empty(), "it has its part");
    }

    #[test]
    fn a_history_may_begin_with_the_named_deletion() {
        let mut coverage = coverage(true, Some(60_004));
        coverage.note_time(ShardId(2), 60_005, true);
        assert!(shards(&coverage, Start::Beginning, &[(1, 5), (2, 10)]).is_empty());
    }

    #[test]
    fn a_shard_that_does_not_answer_proves_nothing() {
        let mut coverage = coverage(false, Some(0));
        coverage.note_silence(ShardId(3));
        assert_eq!(shards(&coverage, Start::Beginning, &[(1, 5)]), [3]);
    }
}
