//! Finds the selected changes at the end of each key's history, and the state before them.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::plan::{Action, Kept, Seen, Step};
use crate::logic::kv::op::{AuditEntry, Label, Record, Revision, Revisions};

/// Selected changes of a key that follow each other directly.
struct Run {
    /// The records before the first change and after the last.
    before: Option<Record>,
    after: Option<Record>,
    /// The revision of the change before the first.
    follows: Revision,
    revisions: Revisions,
    /// The label of the key's last change, if that is not part of the run.
    overtaken_by: Option<Option<Label>>,
    /// The revision of the shard at which that was known.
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

impl Runs {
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
                *run = Some(Run {
                    after: (!event.is_deletion()).then_some(event.record),
                    before: event.previous,
                    follows,
                    revisions: Revisions { min: revision, max: revision },
                    overtaken_by: last.map(|(_, label)| label),
                    seen,
                    read_ms,
                });
            }
        }
    }

    /// Returns a step for each key in order, with the revisions of its run.
    pub(super) fn steps(self) -> impl Iterator<Item = (Step, Option<Revisions>)> {
        self.runs.into_iter().map(|(key, run)| {
            let Some(run) = run else {
                let step = Step { key, action: Action::Keep(Kept::Expired), seen: Seen::Modified(0) };
                return (step, None);
            };
            let action =
                match (Action::between(&key, run.after.as_ref(), run.before.as_ref()), run.overtaken_by) {
                    (action @ Action::Keep(Kept::Managed | Kept::Leased), _) => action,
                    (_, Some(label)) => Action::Keep(Kept::ChangedLater(label)),
                    (Action::Restore { value, ttl_ms }, None) => Action::Restore {
                        value,
                        ttl_ms: ttl_ms.map(|ttl_ms| ttl_ms.saturating_add(run.read_ms)),
                    },
                    (action, None) => action,
                };
            let seen = run.after.map_or(Seen::AbsentAt(run.seen), |record| Seen::Modified(record.modified));
            (Step { key, action, seen }, Some(run.revisions))
        })
    }
}
