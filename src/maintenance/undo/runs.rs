//! Finds the selected changes at the end of each key's history, and the state before them.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use super::plan::{Plan, Seen, Step};
use super::{Action, Kept};
use crate::logic::ids::ShardId;
use crate::logic::kv::lock_keys::LockKey;
use crate::logic::kv::op::{AuditEntry, Label, Lifetime, Range, Record, Revision, Revisions};

/// How much two TTLs may differ and still count as equal. The comparison relies on wall clocks.
const TTL_TOLERANCE_MS: u64 = 1000;

/// A sequence of consecutive selected changes of one key. A plan has one for each key, so the parts that the runs of a
/// deletion lack are boxed.
pub(super) struct Run {
    /// The records before the first change and after the last.
    before: Option<Record>,
    after: Option<Box<Record>>,
    /// The revision of the change before the first; 0 if no earlier change can join the run.
    follows: Revision,
    revisions: Revisions,
    /// Whether the last change has replaced a record with a lease, as the release of a lock does.
    ends_lease: bool,
    /// The label of the key's last change, if that is not part of the run.
    overtaken_by: Option<Box<Option<Label>>>,
    /// Whether the key's last change has restored the state from before the run.
    is_restored: bool,
    /// Whether changes after the run are missing from the archive.
    precedes_hole: bool,
    /// The shard's revision at which the key's last change was determined.
    seen: Revision,
    /// How long after the start of the plan the times to live were read.
    read_ms: u64,
}

/// The newest run of each key in a shard.
#[derive(Default)]
pub(super) struct Runs {
    /// `None` if only expiries of the key are selected. An expiry is no mistake, so it is never part of a run.
    runs: BTreeMap<Bytes, Option<Box<Run>>>,
    /// The revisions of the runs that were [moved](Self::move_to) to a plan, and whether any of them writes.
    planned: Option<Revisions>,
    has_writes: bool,
}

/// Whether `change` merely rewrote what `earlier` wrote: the same value with the same lifetime.
pub(super) fn is_repeat(change: &AuditEntry, earlier: &AuditEntry) -> bool {
    let record = &change.event.record;
    let Some(previous) = change.event.previous.as_ref() else { return false };
    if change.event.is_deletion() || record.value != previous.value {
        return false;
    }
    match (record.lifetime, previous.lifetime, change.label.as_ref().zip(earlier.label.as_ref())) {
        // Records hold the remaining TTL. Rewriting the same TTL extends it by the time between the two writes.
        (Lifetime::Ttl(left_ms), Lifetime::Ttl(earlier_left_ms), Some((label, earlier))) => {
            let same_ms = earlier_left_ms.saturating_add(label.unix_ms.saturating_sub(earlier.unix_ms));
            // A TTL that has run out reads as 0, so its exact end is unknown.
            left_ms.abs_diff(same_ms) <= TTL_TOLERANCE_MS || (earlier_left_ms == 0 && left_ms < same_ms)
        }
        (lifetime, earlier, _) => lifetime == earlier,
    }
}

/// Whether a change that replaced `previous` begins a run. For the record of a periodic job, only the newest state is
/// worth restoring: an older one would run the job again.
fn begins_run(previous: Option<&Record>) -> bool {
    matches!(previous.and_then(LockKey::of), Some(LockKey::Success | LockKey::Attempt))
}

impl Run {
    /// Begins a run with its last change.
    fn of(AuditEntry { event, follows, last, .. }: AuditEntry, seen: Revision, read_ms: u64) -> Run {
        let revision = event.revision();
        let follows = if begins_run(event.previous.as_ref()) { 0 } else { follows };
        Run {
            ends_lease: matches!(event.previous, Some(Record { lifetime: Lifetime::Lease(_), .. })),
            after: (!event.is_deletion()).then(|| Box::new(event.record)),
            before: event.previous,
            follows,
            revisions: Revisions { min: revision, max: revision },
            overtaken_by: last.map(|(_, label)| Box::new(label)),
            is_restored: false,
            precedes_hole: false,
            seen,
            read_ms,
        }
    }

    /// Whether a change that replaced `previous` directly follows the run.
    fn leads_to(&self, previous: Option<&Record>) -> bool {
        self.overtaken_by.is_none()
            && match (&self.after, previous) {
                (Some(after), Some(previous)) => after.modified == previous.modified,
                (None, None) => !self.precedes_hole,
                _ => false,
            }
    }

    /// Compares a run from an archive with the key's current record. The shard's changes were read up to revision
    /// `seen`.
    pub(super) fn confirm(&mut self, present: Option<&Record>, seen: Revision) {
        self.seen = seen;
        let identity = |it: &Record| (it.modified, it.created, it.version, it.value.clone());
        if present.map(identity) != self.after.as_deref().map(identity) {
            self.overtaken_by.get_or_insert_default();
        } else if present.is_some() {
            // Every change alters the record, so any later change in the archive did not happen in this cluster.
            self.overtaken_by = None;
        }
        self.note_present(present);
    }

    /// Sets `is_restored` from the key's current record.
    pub(super) fn note_present(&mut self, present: Option<&Record>) {
        // Ignore the remaining TTL, which depends on when it is read.
        let state = |record: &Record| (record.value.clone(), std::mem::discriminant(&record.lifetime));
        self.is_restored = present.map(state) == self.before.as_ref().map(state);
    }
}

impl Runs {
    /// Returns the runs in a range, in the order of their keys.
    pub(super) fn within(&mut self, range: &Range) -> Vec<(&Bytes, &mut Run)> {
        let runs = self.runs.range_mut(range.start.clone()..);
        runs.take_while(|(key, _)| range.end.is_empty() || **key < range.end)
            .filter_map(|(key, run)| Some((key, run.as_deref_mut()?)))
            .collect()
    }

    /// Returns the runs in a range whose keys were changed after the run.
    pub(super) fn overtaken(&mut self, range: &Range) -> Vec<(&Bytes, &mut Run)> {
        let mut runs = self.within(range);
        runs.retain(|(_, run)| run.overtaken_by.is_some());
        runs
    }

    /// Adds a change from an archive. Changes must be added oldest first, and each run must afterwards be
    /// [confirmed](Run::confirm).
    pub(super) fn append(&mut self, entry: AuditEntry, is_selected: bool) {
        let key = entry.event.record.key.clone();
        if !is_selected || entry.label.as_ref().is_some_and(|label| label.is_expiry) {
            let run =
                if is_selected { Some(self.runs.entry(key).or_default()) } else { self.runs.get_mut(&key) };
            if let Some(Some(run)) = run {
                run.overtaken_by = Some(Box::new(entry.label));
            }
            return;
        }
        let place = self.runs.entry(key).or_default();
        let mut run = Run::of(entry, 0, 0);
        let previous = run.before.as_ref();
        if let Some(earlier) = place.take().filter(|it| it.leads_to(previous) && !begins_run(previous)) {
            run.before = earlier.before;
            run.revisions.min = earlier.revisions.min;
        }
        *place = Some(Box::new(run));
    }

    /// Notes that changes of some keys may be missing after all that were appended so far.
    pub(super) fn note_hole(&mut self, is_concerned: impl Fn(&[u8]) -> bool) {
        let runs = self.runs.iter_mut().filter(|(key, _)| is_concerned(key));
        runs.filter_map(|(_, run)| run.as_mut()).for_each(|run| run.precedes_hole = true);
    }

    /// Adds a selected change from the history. Changes must be added newest first. `seen` is the shard's revision when
    /// the change was read, and `read_ms` the time since the start of the plan.
    pub(super) fn add(&mut self, entry: AuditEntry, seen: Revision, read_ms: u64) {
        let revision = entry.event.revision();
        let run = self.runs.entry(entry.event.record.key.clone()).or_default();
        if entry.label.as_ref().is_some_and(|label| label.is_expiry) {
            return;
        }
        match run {
            Some(run) if run.follows == revision => {
                run.follows = if begins_run(entry.event.previous.as_ref()) { 0 } else { entry.follows };
                run.before = entry.event.previous;
                run.revisions.min = revision;
                run.read_ms = read_ms;
            }
            Some(_) => {}
            None => *run = Some(Box::new(Run::of(entry, seen, read_ms))),
        }
    }

    /// Whether there are runs, and each follows a change after this revision. Earlier changes cannot extend them.
    pub(super) fn all_follow(&self, revision: Revision) -> bool {
        let follows = |run: &Option<Box<Run>>| run.as_ref().is_some_and(|run| run.follows > revision);
        !self.runs.is_empty() && self.runs.values().all(follows)
    }

    /// Adds a step for each key to a plan.
    pub(super) fn plan(mut self, shard: ShardId, plan: &mut Plan) -> io::Result<()> {
        self.move_to(plan)?;
        // The revisions must cover every run, even one without net effect, so that a repeated command sees whole runs.
        plan.revisions.extend(self.planned.filter(|_| self.has_writes).map(|all| (shard, all)));
        Ok(())
    }

    /// Adds the steps of the keys so far, and forgets them. Only higher keys may follow.
    pub(super) fn move_to(&mut self, plan: &mut Plan) -> io::Result<()> {
        let earlier_writes = plan.writes();
        for (key, run) in std::mem::take(&mut self.runs) {
            let Some(run) = run else {
                plan.add(&Step { key, action: Action::Keep(Kept::Expired), seen: Seen::Modified(0) }, None)?;
                continue;
            };
            let after = run.after.as_deref();
            let action = match (
                Action::between(&key, after, run.before.as_ref()),
                run.overtaken_by.map(|label| *label),
            ) {
                (action @ Action::Keep(Kept::Managed | Kept::Leased | Kept::Once), _) => action,
                (Action::Restore { .. } | Action::Delete, Some(label)) if run.is_restored => {
                    Action::Keep(Kept::Restored(label))
                }
                (_, Some(label)) => Action::Keep(Kept::ChangedLater(label)),
                (Action::Restore { .. }, None) if run.precedes_hole && after.is_none() => {
                    Action::Keep(Kept::Unproven)
                }
                (Action::Restore { value, ttl_ms }, None) => {
                    Action::Restore { value, ttl_ms: ttl_ms.map(|ttl_ms| ttl_ms.saturating_add(run.read_ms)) }
                }
                (action, None) => action,
            };
            plan.came_and_went +=
                u64::from(action == Action::Keep(Kept::Same) && after.is_none() && !run.ends_lease);
            let seen = after.map_or(Seen::AbsentAt(run.seen), |record| Seen::Modified(record.modified));
            plan.add(&Step { key, action, seen }, after)?;
            let all = self.planned.get_or_insert(run.revisions);
            *all = Revisions { min: all.min.min(run.revisions.min), max: all.max.max(run.revisions.max) };
        }
        self.has_writes |= plan.writes() > earlier_writes;
        Ok(())
    }
}
