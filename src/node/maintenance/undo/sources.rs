//! Makes plans from the history, and from the keys of a backup.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::plan::{Action, Kept, Plan, Seen, Step};
use super::runs::Runs;
use super::{Selection, UndoError};
use crate::client::{Audits, Client, Moment, RequestError};
use crate::logic::kv::op::{AuditPage, Lifetime, Range, Record, Revision, Revisions};
use crate::node::maintenance::spool::Spool;

/// Plans to take the selected changes back. With `max_changes` in the request, it reads only one page of them.
/// `progress` gets the number of changes so far.
pub(crate) async fn from_history(
    client: &Client,
    selection: &Selection,
    progress: &dyn Fn(u64),
) -> Result<Plan, UndoError> {
    let mut readers = selection.readers(client).await?;
    // The shard with the shortest history decides, so the error must name that one.
    let mut reaches = Vec::new();
    for reader in &readers {
        reaches.push((reader, reader.reach().await?));
    }
    reaches.sort_by_key(|(_, page)| std::cmp::Reverse(page.since_ms.unwrap_or(u64::MAX)));
    reaches.iter().try_for_each(|(reader, page)| check_reach(reader, page))?;

    // Without a common end, the plan could have only a part of a transaction that commits meanwhile.
    let mut ends = Moment::new();
    if readers.len() > 1 {
        let request = &selection.request;
        let range = Range { start: request.start.clone(), end: request.end.clone(), ..Range::default() };
        ends = client.take_moment(&range).await?;
    }
    let began = Instant::now();
    let mut plan = Plan::new(Some(began));
    let mut changes = 0;
    for reader in &mut readers {
        if reader.request.revisions.max == 0 {
            reader.request.revisions.max = ends.get(&reader.shard).copied().unwrap_or(0);
        }
        let request = &reader.request;
        let is_open = request.since_ms.is_none() && request.revisions.min == 0 && request.max_changes == 0;
        let mut runs = Runs::default();
        while let Some(page) = next_page(reader).await? {
            let read_ms = began.elapsed().as_millis() as u64;
            if is_open && page.since_ms != Some(0) {
                plan.partial_since_ms = plan.partial_since_ms.max(page.since_ms);
            }
            changes += page.entries.len() as u64;
            progress(changes);
            page.entries.into_iter().for_each(|entry| runs.add(entry, reader.revision, read_ms));
            if reader.request.max_changes > 0 {
                break;
            }
        }
        // A repeated command must see every run whole, also one that has changed nothing in the end.
        let mut all = Revisions { min: Revision::MAX, max: 0 };
        let earlier_writes = plan.writes();
        for (step, revisions) in runs.steps() {
            plan.add(&step)?;
            if let Some(Revisions { min, max }) = revisions {
                all = Revisions { min: all.min.min(min), max: all.max.max(max) };
            }
        }
        if plan.writes() > earlier_writes {
            plan.revisions.insert(reader.shard, all);
        }
    }
    Ok(plan)
}

/// The history goes on losing changes while it is read, so each page is checked.
async fn next_page(reader: &mut Audits) -> Result<Option<AuditPage>, UndoError> {
    match reader.next().await {
        Ok(None) => Ok(None),
        Ok(Some(page)) => check_reach(reader, &page).map(|()| Some(page)),
        Err(RequestError::Compacted { oldest, .. }) => {
            Err(UndoError::RevisionLost { shard: reader.shard, oldest: oldest - 1 })
        }
        Err(error) => Err(UndoError::Cluster(error.into())),
    }
}

/// Checks that the history has all changes that a reader asks for.
fn check_reach(Audits { shard, request, .. }: &Audits, page: &AuditPage) -> Result<(), UndoError> {
    match (request.revisions.min, request.since_ms) {
        // The first change of a shard has revision 2.
        (min @ 1.., _) if min.max(2) <= page.oldest => {
            Err(UndoError::RevisionLost { shard: *shard, oldest: page.oldest })
        }
        (0, Some(asked_ms)) if page.since_ms.is_none_or(|since_ms| asked_ms < since_ms) => {
            Err(UndoError::TimeLost { shard: *shard, since_ms: page.since_ms })
        }
        _ => Ok(()),
    }
}

/// Plans to write the saved records of a range that the cluster lacks, and with `overwrites` also those that differ.
/// `progress` gets the number of records so far.
pub(crate) async fn from_backup(
    client: &Client,
    saved: &mut Spool<Record>,
    range: Range,
    overwrites: bool,
    progress: &dyn Fn(u64),
) -> Result<Plan, UndoError> {
    let mut plan = Plan::new(None);
    let mut pages = client.pages(range).without_reserved_keys();
    let mut present = VecDeque::<Record>::new();
    let mut saved = saved.items()?;
    let mut count = 0;
    while let Some(mut wanted) = saved.next()? {
        loop {
            while present.pop_front_if(|record| record.key < wanted.key).is_some() {}
            if !present.is_empty() {
                break;
            }
            let Some(records) = pages.next().await? else { break };
            present = records.into();
        }
        let found = present.front().filter(|record| record.key == wanted.key);
        if let (Some(found), Lifetime::Ttl(_)) = (found, wanted.lifetime)
            && matches!(found.lifetime, Lifetime::Ttl(_))
            && found.value == wanted.value
        {
            // Only the time has passed.
            wanted.lifetime = found.lifetime;
        }
        let action = match Action::between(&wanted.key, found, Some(&wanted)) {
            // A restore deletes nothing.
            Action::Delete => Action::Keep(Kept::Expired),
            Action::Restore { .. } if found.is_some() && !overwrites => Action::Keep(Kept::Differs),
            action => action,
        };
        let seen = Seen::Modified(found.map_or(0, |record| record.modified));
        plan.add(&Step { key: wanted.key, action, seen })?;
        count += 1;
        if count % 1024 == 0 {
            progress(count);
        }
    }
    Ok(plan)
}
