//! Makes plans from the history, and from the keys of a backup.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tokio::time::Instant;

use super::by_key::{ByKey, Change};
use super::coverage::Reach;
use super::parts::Deletions;
use super::plan::{Plan, Seen, Step};
use super::runs::{Run, Runs, is_repeat};
use super::{Action, Kept};
use super::{Pattern, Selection, UndoError};
use crate::client::{Audits, Client, Moment, Pages};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::lock_keys::LockKey;
use crate::logic::kv::op::{AuditEntry, AuditPage, Lifetime, Range, Record, Revision, Revisions};
use crate::maintenance::spool::Spool;

/// The page size of the search for a key's last effective change.
const LAST_CHANGES: u32 = 16;

/// Narrows the selection of one key to its last effective change, and any later writes that merely repeat it. Returns
/// `None` if the history has no change of the key.
pub(crate) async fn last_change(
    client: &Client,
    selection: &Selection,
) -> Result<Option<Selection>, UndoError> {
    Ok(LastChange::read(client, selection).await?.narrow(selection))
}

/// The search for the last change of a key, from its newest change to its oldest.
#[derive(Default)]
pub(super) struct LastChange {
    /// The key's shard, the oldest change selected so far, and the revision of the newest change.
    found: Option<(ShardId, AuditEntry, Revision)>,
    /// Whether the oldest change in `found` is known to be effective, rather than a repeat.
    pub is_complete: bool,
}

impl LastChange {
    /// Searches the history.
    pub(super) async fn read(client: &Client, selection: &Selection) -> Result<LastChange, UndoError> {
        let (readers, _) = selection.readers(client).await?;
        let mut reader = readers.into_values().flatten().next().expect("a key has a shard");
        reader.request.max_changes = LAST_CHANGES;
        let mut last = LastChange::default();
        while !last.is_complete
            && let Some(page) = next_page(&mut reader).await?
        {
            page.entries.into_iter().for_each(|entry| last.add(reader.shard, entry));
        }
        Ok(last)
    }

    /// Adds an earlier change. Changes that were already seen are ignored.
    pub(super) fn add(&mut self, shard: ShardId, entry: AuditEntry) {
        let revision = entry.event.revision();
        match &mut self.found {
            Some((_, first, _)) if self.is_complete || revision >= first.event.revision() => return,
            Some((_, first, _)) if !is_repeat(first, &entry) => {
                self.is_complete = true;
                return;
            }
            Some((_, first, _)) => *first = entry,
            None => self.found = Some((shard, entry, revision)),
        }
        let event = &self.found.as_ref().expect("a change was added").1.event;
        self.is_complete =
            event.is_deletion() || event.previous.as_ref().is_none_or(|it| it.value != event.record.value);
    }

    pub(super) fn is_begun(&self) -> bool {
        self.found.is_some()
    }

    pub(super) fn narrow(&self, selection: &Selection) -> Option<Selection> {
        let (shard, first, max) = self.found.as_ref()?;
        let revisions = Revisions { min: first.event.revision(), max: *max };
        Some(Selection { revisions: BTreeMap::from([(*shard, revisions)]), ..selection.clone() })
    }
}

/// Plans to revert the selected changes. `progress` receives the number of changes read so far.
pub(crate) async fn from_history(
    client: &Client,
    selection: &Selection,
    progress: &dyn Fn(u64),
) -> Result<Plan, UndoError> {
    let (shards, mut coverage) = selection.readers(client).await?;
    // Check the shortest history first, so that the error names the shard that limits the undo.
    let mut reaches = Vec::new();
    for readers in shards.values() {
        reaches.push((&readers[0], readers[0].reach().await?));
    }
    reaches.sort_by_key(|(_, page)| std::cmp::Reverse(page.since_ms.unwrap_or(u64::MAX)));
    reaches.iter().try_for_each(|(reader, page)| check_reach(reader, page))?;

    // Read all shards up to one consistent snapshot, or the plan could include only part of a transaction.
    let ranges = selection.ranges();
    let mut ends = Moment::new();
    if shards.values().flatten().count() > 1 {
        ends = client.take_moment_of_ranges(&ranges).await?;
    }
    let is_one_key = matches!(&ranges[..], [range] if range.end == Range::version_of(&range.start).end);
    let mut is_whole = false;
    let began = Instant::now();
    let mut plan = Plan::new(Some(began), &selection.patterns);
    let mut changes = 0;
    let mut deletions = Deletions::default();
    for (shard, readers) in shards {
        let mut runs = Runs::default();
        let mut by_key = ByKey::new();
        for mut reader in readers {
            if reader.request.revisions.max == 0 {
                reader.request.revisions.max = ends.get(&shard).copied().unwrap_or(0);
            }
            while let Some(page) = next_page(&mut reader).await? {
                let read_ms = began.elapsed().as_millis() as u64;
                coverage.note_page(shard, &page);
                changes += page.entries.len() as u64;
                progress(changes);
                for entry in page.entries.into_iter().filter(|it| selection.selects(&it.event.record.key)) {
                    coverage.note_change(shard, &entry);
                    if !selection.revisions.is_empty() {
                        deletions.note(&entry);
                    }
                    plan.summary.add(entry.label.as_ref());
                    if is_one_key {
                        runs.add(entry, reader.revision, read_ms);
                    } else {
                        by_key.push(Change { entry, seen: reader.revision, read_ms })?;
                    }
                }
                is_whole = is_one_key && runs.all_follow(page.oldest);
            }
        }
        let mut chunks = by_key.chunks()?;
        loop {
            let had_any = chunks.next(|Change { entry, seen, read_ms }| runs.add(entry, seen, read_ms))?;
            for range in &ranges {
                read_present(&client.with_shard(shard), range, runs.overtaken(range), Run::note_present)
                    .await?;
            }
            if !had_any {
                break;
            }
            runs.move_to(&mut plan)?;
        }
        runs.plan(shard, &mut plan)?;
    }
    plan.other_parts = deletions.other_parts(client, selection, &mut coverage).await?;
    if !is_whole {
        plan.gaps = coverage.gaps(selection.start(), &selection.revisions);
    }
    Ok(plan)
}

/// Passes each of `runs` to `note`, with its key's current record. Each page starts at the key of a run, so few
/// requests are needed whether the keys are sparse or dense in the range.
pub(super) async fn read_present(
    client: &Client,
    range: &Range,
    runs: Vec<(&Bytes, &mut Run)>,
    note: impl Fn(&mut Run, Option<&Record>),
) -> Result<(), ClerkError> {
    let mut records = VecDeque::<Record>::new();
    let mut has_more = true;
    for (key, run) in runs {
        while records.pop_front_if(|record| record.key < *key).is_some() {}
        if records.is_empty() && has_more {
            let mut pages = client
                .including_locks()
                .non_atomic()
                .pages(Range { start: key.clone(), ..range.clone() })
                .without_reserved_keys();
            while records.is_empty()
                && let Some(page) = pages.next().await?
            {
                records = page.into();
            }
            has_more = !records.is_empty();
        }
        note(run, records.front().filter(|record| record.key == *key));
    }
    Ok(())
}

/// Reads the next page, and checks that the history still reaches back far enough: it shrinks while it is read.
pub(super) async fn next_page(reader: &mut Audits) -> Result<Option<AuditPage>, UndoError> {
    match reader.next().await {
        Ok(None) => Ok(None),
        Ok(Some(page)) => check_reach(reader, &page).map(|()| Some(page)),
        Err(ClerkError::Compacted { oldest, .. }) => {
            Err(UndoError::RevisionLost { shard: reader.shard, oldest: oldest - 1 })
        }
        Err(error) => Err(UndoError::Cluster(error)),
    }
}

/// Checks that the history has all changes that a reader asks for.
pub(super) fn check_reach(Audits { shard, request, .. }: &Audits, page: &AuditPage) -> Result<(), UndoError> {
    let reach = Reach::of(page);
    match (request.revisions.min, request.since_ms) {
        (min @ 1.., _) if !reach.has_revision(min) => {
            Err(UndoError::RevisionLost { shard: *shard, oldest: page.oldest })
        }
        (0, Some(asked_ms)) if !reach.has_time(asked_ms) => {
            Err(UndoError::TimeLost { shard: *shard, since_ms: page.since_ms })
        }
        _ => Ok(()),
    }
}

/// The options for restoring keys from a backup.
pub(crate) struct Restoration {
    pub patterns: Vec<Pattern>,
    /// Whether keys that differ are written too, and not only those that the cluster lacks.
    pub overwrites: bool,
    /// The time since the backup was taken, if it has a date.
    pub age_ms: Option<u64>,
}

/// Reads the present records of some ranges, in the order of their keys.
struct Present {
    ranges: VecDeque<Pages>,
    records: VecDeque<Record>,
}

impl Present {
    /// Returns the record of a key. Keys must be requested in ascending order.
    async fn get(&mut self, key: &[u8]) -> Result<Option<&Record>, ClerkError> {
        loop {
            while self.records.pop_front_if(|record| *record.key < *key).is_some() {}
            let Some(pages) = self.ranges.front_mut().filter(|_| self.records.is_empty()) else { break };
            match pages.next().await? {
                Some(records) => self.records = records.into(),
                None => drop(self.ranges.pop_front()),
            }
        }
        Ok(self.records.front().filter(|record| record.key == key))
    }
}

/// Plans to restore the saved records that match the patterns. `progress` receives the number of records read so far.
pub(crate) async fn from_backup(
    client: &Client,
    saved: &mut Spool<Record>,
    Restoration { patterns, overwrites, age_ms }: &Restoration,
    progress: &dyn Fn(u64),
) -> Result<Plan, UndoError> {
    let mut plan = Plan::new(age_ms.map(|_| Instant::now()), patterns);
    let ranges = Pattern::ranges(patterns)
        .into_iter()
        .map(|range| client.including_locks().non_atomic().pages(range).without_reserved_keys());
    let mut present = Present { ranges: ranges.collect(), records: VecDeque::new() };
    let mut saved = saved.items()?;
    let mut count = 0;
    while let Some(mut wanted) = saved.next()? {
        count += 1;
        if count % 1024 == 0 {
            progress(count);
        }
        if !patterns.iter().any(|pattern| pattern.matches(&wanted.key)) {
            continue;
        }
        let found = present.get(&wanted.key).await?;
        if let Lifetime::Ttl(left_ms) = wanted.lifetime {
            wanted.lifetime = match found {
                // The key is unchanged apart from its TTL having run down.
                Some(Record { value, lifetime: lifetime @ Lifetime::Ttl(_), .. })
                    if *value == wanted.value =>
                {
                    *lifetime
                }
                _ => Lifetime::Ttl(left_ms.saturating_sub(age_ms.unwrap_or(0))),
            };
        }
        let action = match Action::between(&wanted.key, found, Some(&wanted)) {
            // The backup may come from another cluster, whose job runs must not count in this one.
            _ if matches!(LockKey::of(&wanted), Some(LockKey::Success | LockKey::Attempt)) => {
                Action::Keep(Kept::Once)
            }
            // A restore deletes nothing.
            Action::Delete => Action::Keep(Kept::Expired),
            Action::Restore { .. } if found.is_some() && !overwrites => Action::Keep(Kept::Differs),
            action => action,
        };
        plan.undated +=
            u64::from(age_ms.is_none() && matches!(action, Action::Restore { ttl_ms: Some(_), .. }));
        let seen = Seen::Modified(found.map_or(0, |record| record.modified));
        plan.add(&Step { key: wanted.key, action, seen }, found)?;
    }
    Ok(plan)
}
