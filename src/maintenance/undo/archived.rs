//! Builds plans from an archive, and from the newer changes that are only in the cluster's history.
//!
//! Unlike the history, an archive does not know whether a change is still the last one of its key. So the archive is
//! read to its end, and each key is then compared with the cluster. That comparison is conclusive for a key that
//! exists. An absent key may have been created and deleted again, so it is restored only if no later change can be
//! missing.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::descent::Descent;
use super::parts::{Deletions, Nearby};
use super::runs::{Run, Runs};
use super::sources::{LastChange, read_present};
use super::{Gap, Plan, Selection, Summary, UndoError, from_history};
use crate::client::{Client, Moment};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Audit, AuditEntry, Revision, Revisions};
use crate::maintenance::archive::{ArchiveError, Change, Found, Hole, Lack, Line, Walk, offload};
use crate::messages::admin::{AdminReply, AdminRequest};

/// A line of an archive that is known to contain this cluster's past.
pub(crate) struct Archived {
    pub line: Line,
    /// The sharding of the archive.
    pub sharding: Sharding,
    /// The sharding of the cluster, which may differ after a restore.
    cluster: Sharding,
    descent: Descent,
}

/// The state accumulated from the changes read so far.
struct Gathered {
    selection: Selection,
    cluster: Sharding,
    descent: Descent,
    /// The runs, grouped by the cluster's shards.
    runs: BTreeMap<ShardId, Runs>,
    summary: Summary,
    deletions: Deletions,
    nearby: Nearby,
    gaps: Vec<Gap>,
    changes: u64,
}

impl Gathered {
    fn add_archived(&mut self, found: Found) {
        match found {
            Found::Hole(hole)
                if hole.revisions.iter().any(|(shard, it)| self.descent.includes(*shard, it.min)) =>
            {
                self.add_hole(&hole);
            }
            Found::Change(shard, change) if self.descent.includes(shard, change.event.revision()) => {
                self.add(shard, change);
            }
            Found::Hole(_) | Found::Change(..) => {}
        }
    }

    fn add(&mut self, shard: ShardId, change: Change) {
        self.changes += 1;
        let entry = AuditEntry { event: change.event, label: change.label, ..AuditEntry::default() };
        let is_selected = self.selection.selects_change(shard, &entry);
        if is_selected {
            self.summary.add(entry.label.as_ref());
        }
        if !self.selection.revisions.is_empty() {
            if is_selected {
                self.deletions.note(&entry);
            }
            let is_left_out = !self.selection.revisions.contains_key(&shard);
            let may_be_part = is_left_out && self.selection.selects_label(entry.label.as_ref());
            self.nearby.note(shard, &entry, may_be_part);
        }
        self.runs
            .entry(self.cluster.shard_of(&entry.event.record.key))
            .or_default()
            .append(entry, is_selected);
    }

    fn add_hole(&mut self, hole: &Hole) {
        self.gaps.extend(self.selection.gaps_of(hole));
        let sharding = Sharding::new(hole.shards);
        let is_concerned = |key: &[u8]| hole.revisions.contains_key(&sharding.shard_of(key));
        self.runs.values_mut().for_each(|runs| runs.note_hole(is_concerned));
    }

    /// Fails if the selection has an explicit start, and some of its changes are missing.
    fn check(&self) -> Result<(), UndoError> {
        if self.selection.has_start() && !self.gaps.is_empty() {
            return Err(UndoError::Holes(self.gaps.clone()));
        }
        Ok(())
    }
}

/// Returns the cluster's time, from the same clock that timestamps the points of the archive.
async fn clock(client: &Client) -> u64 {
    match client.with_shard(ShardId(1)).admin(None, AdminRequest::Usage).await {
        Ok(AdminReply::Usage(usage)) => usage.unix_ms,
        _ => None,
    }
    .unwrap_or_else(|| client.unix_time_ms())
}

impl Archived {
    /// Fails with [`UndoError::Foreign`] unless the cluster has written the line, or was restored from it.
    pub(crate) async fn open(client: &Client, mut line: Line) -> Result<Archived, UndoError> {
        let store = line.store.clone();
        let read = offload(&store, move |_| Ok::<_, ArchiveError>((line.last_point()?, line.about()?, line)));
        let (last, about, line) = read.await?;
        let descent = Descent::find(client, &line, &about, &last).await?.ok_or(UndoError::Foreign)?;
        let sharding = Sharding::new(last.shards.len() as u32);
        Ok(Archived { line, sharding, cluster: client.sharding().await?, descent })
    }

    /// If the cluster was restored from the line, returns the time to which it was restored.
    pub(crate) fn restored_ms(&self) -> Option<u64> {
        if let Descent::Restored { unix_ms, .. } = self.descent { Some(unix_ms) } else { None }
    }

    /// Runs work that reads files on another thread, so that the connections stay alive.
    async fn read<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Line) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let store = self.line.store.clone();
        let mut line = std::mem::replace(&mut self.line, Line::unlisted(store.clone(), String::new()));
        let (result, line) = offload(&store, move |_| (work(&mut line), line)).await;
        self.line = line;
        result
    }

    /// Like [`last_change`](super::last_change), but goes on in the archive where the history ends.
    pub(crate) async fn last_change(
        &mut self,
        client: &Client,
        selection: &Selection,
    ) -> Result<Option<Selection>, UndoError> {
        let mut last = LastChange::read(client, selection).await?;
        // If the shardings differ, the history and the archive have revisions that cannot form one range.
        if last.is_complete || (last.is_begun() && self.sharding != self.cluster) {
            return Ok(last.narrow(selection));
        }
        let now_ms = clock(client).await;
        let restored_ms = self.restored_ms();
        let descent = self.descent.clone();
        let selection = selection.clone();
        let search = move |line: &mut Line| {
            let is_wanted = selection.key_filter();
            let (start, end) = selection.bounds();
            let whole = Walk::new(line, (None, restored_ms), &BTreeMap::new(), now_ms)?.within(&start, &end);
            let mut later = None;
            while !last.is_complete
                && let Some(mut walk) = whole.backwards(line, later.as_ref())
            {
                let mut changes = Vec::new();
                let mut add = |found| match found {
                    Found::Change(shard, change) if descent.includes(shard, change.event.revision()) => {
                        changes.push((shard, change))
                    }
                    Found::Change(..) | Found::Hole(_) => {}
                };
                while walk.step(line, &is_wanted, &mut add)? {}
                for (shard, Change { event, label }) in changes.into_iter().rev() {
                    last.add(shard, AuditEntry { event, label, ..AuditEntry::default() });
                }
                later = Some(walk);
            }
            Ok(last.narrow(&selection))
        };
        Ok(self.read(search).await?)
    }

    /// Plans to revert the selected changes. `progress` receives the number of changes read so far.
    pub(crate) async fn plan(
        &mut self,
        client: &Client,
        selection: &Selection,
        progress: &dyn Fn(u64),
    ) -> Result<Plan, UndoError> {
        // The history may have what the archive lacks, such as the changes before its start.
        if self.sharding == self.cluster || selection.revisions.is_empty() {
            match from_history(client, selection, progress).await {
                Ok(plan) if plan.gaps.is_empty() => return Ok(plan),
                Ok(_) | Err(UndoError::TimeLost { .. } | UndoError::RevisionLost { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.plan_from_files(client, selection, progress).await
    }

    pub(super) async fn plan_from_files(
        &mut self,
        client: &Client,
        selection: &Selection,
        progress: &dyn Fn(u64),
    ) -> Result<Plan, UndoError> {
        let began = Instant::now();
        let now_ms = clock(client).await;
        let (mut gathered, walk) = self.read_files(selection, now_ms, progress).await?;
        let ends = self.read_history(client, &mut gathered, walk.reached(), began, now_ms).await?;
        gathered.check()?;

        let Gathered { runs, summary, deletions, nearby, gaps, .. } = gathered;
        let mut plan = Plan::new(Some(began), &selection.patterns);
        for (shard, mut runs) in runs {
            let seen = *ends.get(&shard).expect("the history of each shard with selected keys was read");
            let confirm = |run: &mut Run, present: Option<&_>| run.confirm(present, seen);
            for range in &selection.ranges() {
                read_present(&client.with_shard(shard), range, runs.within(range), confirm).await?;
            }
            runs.plan(shard, &mut plan)?;
        }
        if self.sharding != self.cluster {
            plan.revisions.clear();
        }
        plan.other_parts = deletions.parts_among(&nearby, selection);
        plan.summary = summary;
        plan.gaps = gaps;
        Ok(plan)
    }

    /// Reads the line from the first selected change to the last change that happened in this cluster.
    async fn read_files(
        &mut self,
        selection: &Selection,
        now_ms: u64,
        progress: &dyn Fn(u64),
    ) -> Result<(Gathered, Walk), UndoError> {
        let restored_ms = self.restored_ms();
        let mut gathered = Gathered {
            selection: selection.clone(),
            cluster: self.cluster,
            descent: self.descent.clone(),
            runs: BTreeMap::new(),
            summary: Summary::default(),
            deletions: Deletions::default(),
            nearby: Nearby::default(),
            gaps: Vec::new(),
            changes: 0,
        };
        let since_ms = selection.request.since_ms;
        let open_ended =
            |(shard, it): (&ShardId, &Revisions)| (*shard, Revisions { max: Revision::MAX, ..*it });
        let revisions = selection.revisions.iter().map(open_ended).collect();
        let find = move |line: &mut Line| Walk::new(line, (since_ms, restored_ms), &revisions, now_ms);
        let (start, end) = selection.bounds();
        let mut walk = self.read(find).await?.within(&start, &end);
        let mut is_last_round = restored_ms.is_some();
        if !is_last_round {
            walk = walk.endless();
        }
        loop {
            let step = move |line: &mut Line| {
                let is_wanted = gathered.selection.key_filter();
                let has_read = walk.step(line, &is_wanted, &mut |found| gathered.add_archived(found))?;
                gathered.nearby.forget_distant(&gathered.deletions);
                Ok((gathered, walk, has_read))
            };
            let has_read;
            (gathered, walk, has_read) = self.read(step).await?;
            progress(gathered.changes);
            gathered.check()?;
            // List once more at the end: meanwhile, the follower may have saved changes that the history has dropped.
            if !has_read && (std::mem::replace(&mut is_last_round, true) || !self.read(Line::list).await?) {
                break;
            }
        }
        // If the cluster was not restored, its history either has these changes or reports the hole itself.
        if let Some(hole) = walk.last_hole(&self.line).filter(|_| restored_ms.is_some()) {
            gathered.add_archived(Found::Hole(hole));
        }
        Ok((gathered, walk))
    }

    /// Adds the history's changes after the revisions that the archive has `reached`. Returns the revision up to which
    /// each shard was read.
    async fn read_history(
        &self,
        client: &Client,
        gathered: &mut Gathered,
        reached: &[Revision],
        began: Instant,
        now_ms: u64,
    ) -> Result<Moment, UndoError> {
        let Selection { request: Audit { start, end, max_bytes, .. }, patterns, .. } =
            gathered.selection.clone();
        let request = Audit { start, end, max_bytes, ..Audit::default() };
        let all = Selection { request, patterns, revisions: BTreeMap::new() };
        let (shards, _) = all.readers(client).await?;
        // Read all shards up to one consistent snapshot, or the plan could include only part of a transaction.
        let mut ends = Moment::new();
        if shards.values().flatten().count() > 1 {
            ends = client.take_moment_of_ranges(&all.ranges()).await?;
        }
        for (shard, readers) in shards {
            let after = match self.descent {
                Descent::Same => reached.get(shard.0 as usize - 1).copied().unwrap_or(0),
                Descent::Restored { .. } => 0,
            };
            let mut changes = Vec::new();
            let (mut oldest, mut since_ms) = (0, None);
            for mut reader in readers {
                reader.request.revisions =
                    Revisions { min: after + 1, max: ends.get(&shard).copied().unwrap_or(0) };
                loop {
                    let page = match reader.next().await {
                        Ok(Some(page)) => page,
                        Ok(None) => break,
                        Err(ClerkError::Compacted { .. }) => {
                            let page = reader.reach().await?;
                            (oldest, since_ms) = (page.oldest, page.since_ms);
                            break;
                        }
                        Err(error) => return Err(UndoError::Cluster(error)),
                    };
                    ends.entry(shard).or_insert(reader.revision);
                    (oldest, since_ms) = (page.oldest, page.since_ms);
                    let read_ms = now_ms + began.elapsed().as_millis() as u64;
                    let wanted = page.entries.into_iter().filter(|it| all.selects(&it.event.record.key));
                    let aged =
                        |it: AuditEntry| Change { event: it.event, label: it.label }.aged(read_ms, now_ms);
                    changes.extend(wanted.map(aged));
                }
            }
            if ends[&shard] < after {
                return Err(UndoError::Foreign);
            }
            if !self.descent.is_continued(client, shard, after, oldest).await? {
                // A restored cluster may have other shards, and begins above all revisions of its source.
                let last = if after == 0 { reached.iter().copied().max().unwrap_or(0) } else { after };
                gathered.add_hole(&Hole {
                    cause: Lack::End,
                    from_ms: Some(self.restored_ms().unwrap_or(self.line.changes_ms().1)),
                    to_ms: since_ms.unwrap_or(now_ms),
                    revisions: BTreeMap::from([(shard, Revisions { min: last + 1, max: oldest })]),
                    shards: self.cluster.all().count() as u32,
                });
            }
            changes.sort_by_key(|change| change.event.revision());
            changes.into_iter().for_each(|change| gathered.add(shard, change));
        }
        Ok(ends)
    }
}
