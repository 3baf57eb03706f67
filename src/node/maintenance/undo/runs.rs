//! Finds the selected changes at the end of each key's history, and the state before them.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use super::plan::{Action, Kept, Plan, Seen, Step};
use crate::client::job_key;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{AuditEntry, Label, Lifetime, Range, Record, Revision, Revisions};

/// How much two times to live may differ and still count as the same. They are compared by means of wall clocks.
const TTL_TOLERANCE_MS: u64 = 1000;

/// Selected changes of a key that follow each other directly.
pub(super) struct Run {
    /// The records before the first change and after the last.
    before: Option<Record>,
    after: Option<Record>,
    /// The revision of the change before the first; 0 if no earlier change can join the run.
    follows: Revision,
    revisions: Revisions,
    /// Whether the last change has replaced a record with a lease, as the release of a lock does.
    ends_lease: bool,
    /// The label of the key's last change, if that is not part of the run.
    overtaken_by: Option<Option<Label>>,
    /// Whether that change has brought the state before the run back.
    is_restored: bool,
    /// The revision of the shard at which the last change was known.
    seen: Revision,
    /// How long after the start of the plan the times to live were read.
    read_ms: u64,
}

/// The newest run of each key in a shard.
#[derive(Default)]
pub(super) struct Runs {
    /// `None` if only expiries of the key are selected. An expiry is no mistake, so it is never part of a run.
    runs: BTreeMap<Bytes, Option<Run>>,
}

/// Whether a change has only written again what the change before it wrote: the same value with the same lifetime.
pub(super) fn is_repeat(change: &AuditEntry, earlier: &AuditEntry) -> bool {
    let record = &change.event.record;
    let Some(previous) = change.event.previous.as_ref() else { return false };
    if change.event.is_deletion() || record.value != previous.value {
        return false;
    }
    match (record.lifetime, previous.lifetime, change.label.as_ref().zip(earlier.label.as_ref())) {
        // The records have what is left. The same time to live ends as much later as it was written.
        (Lifetime::Ttl(left_ms), Lifetime::Ttl(earlier_left_ms), Some((label, earlier))) => {
            let same_ms = earlier_left_ms.saturating_add(label.unix_ms.saturating_sub(earlier.unix_ms));
            // Of a time that has ended, the record does not say when.
            left_ms.abs_diff(same_ms) <= TTL_TOLERANCE_MS || (earlier_left_ms == 0 && left_ms < same_ms)
        }
        (lifetime, earlier, _) => lifetime == earlier,
    }
}

impl Run {
    /// Notes the record that the key has now.
    pub(super) fn note_present(&mut self, present: Option<&Record>) {
        // What is left of a time to live depends on when it is read.
        let state = |record: &Record| (record.value.clone(), std::mem::discriminant(&record.lifetime));
        self.is_restored = present.map(state) == self.before.as_ref().map(state);
    }
}

impl Runs {
    /// Returns the runs in a range whose keys have changed since, in the order of the keys.
    pub(super) fn overtaken(&mut self, range: &Range) -> Vec<(&Bytes, &mut Run)> {
        let runs = self.runs.range_mut(range.start.clone()..);
        runs.take_while(|(key, _)| range.end.is_empty() || **key < range.end)
            .filter_map(|(key, run)| Some((key, run.as_mut().filter(|run| run.overtaken_by.is_some())?)))
            .collect()
    }

    /// Adds the next selected change, which is older than all before it. The shard had the revision `seen` when it was
    /// read, `read_ms` after the start of the plan.
    pub(super) fn add(&mut self, entry: AuditEntry, seen: Revision, read_ms: u64) {
        let AuditEntry { event, label, follows, last } = entry;
        let revision = event.revision();
        let run = self.runs.entry(event.record.key.clone()).or_default();
        if label.is_some_and(|label| label.is_expiry) {
            return;
        }
        match run {
            Some(run) if run.follows == revision => {
                run.before = event.previous;
                run.follows = follows;
                run.revisions.min = revision;
                run.read_ms = read_ms;
            }
            Some(_) => {}
            None => {
                // Of the record of a job, only the newest state is worth having back.
                let is_of_job = event.previous.as_ref().and_then(job_key).is_some();
                *run = Some(Run {
                    ends_lease: matches!(event.previous, Some(Record { lifetime: Lifetime::Lease(_), .. })),
                    after: (!event.is_deletion()).then_some(event.record),
                    before: event.previous,
                    follows: if is_of_job { 0 } else { follows },
                    revisions: Revisions { min: revision, max: revision },
                    overtaken_by: last.map(|(_, label)| label),
                    is_restored: false,
                    seen,
                    read_ms,
                });
            }
        }
    }

    /// Whether there are runs, and each follows a change after this revision. Earlier changes cannot extend them.
    pub(super) fn all_follow(&self, revision: Revision) -> bool {
        let follows = |run: &Option<Run>| run.as_ref().is_some_and(|run| run.follows > revision);
        !self.runs.is_empty() && self.runs.values().all(follows)
    }

    /// Adds a step for each key to a plan.
    pub(super) fn plan(self, shard: ShardId, plan: &mut Plan) -> io::Result<()> {
        // A repeated command must see every run whole, also one that has changed nothing in the end.
        let mut all = Revisions { min: Revision::MAX, max: 0 };
        let earlier_writes = plan.writes();
        for (key, run) in self.runs {
            let Some(run) = run else {
                plan.add(&Step { key, action: Action::Keep(Kept::Expired), seen: Seen::Modified(0) }, None)?;
                continue;
            };
            let after = run.after.as_ref();
            let action = match (Action::between(&key, after, run.before.as_ref()), run.overtaken_by) {
                (action @ Action::Keep(Kept::Managed | Kept::Leased | Kept::Once), _) => action,
                (Action::Restore { .. } | Action::Delete, Some(label)) if run.is_restored => {
                    Action::Keep(Kept::Restored(label))
                }
                (_, Some(label)) => Action::Keep(Kept::ChangedLater(label)),
                (Action::Restore { value, ttl_ms }, None) => {
                    Action::Restore { value, ttl_ms: ttl_ms.map(|ttl_ms| ttl_ms.saturating_add(run.read_ms)) }
                }
                (action, None) => action,
            };
            plan.came_and_went +=
                u64::from(action == Action::Keep(Kept::Same) && after.is_none() && !run.ends_lease);
            let seen = after.map_or(Seen::AbsentAt(run.seen), |record| Seen::Modified(record.modified));
            plan.add(&Step { key, action, seen }, after)?;
            all = Revisions { min: all.min.min(run.revisions.min), max: all.max.max(run.revisions.max) };
        }
        if plan.writes() > earlier_writes {
            plan.revisions.insert(shard, all);
        }
        Ok(())
    }
}
