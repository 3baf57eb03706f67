//! What an undo or a restore does to each key.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Gap, OtherParts, Pattern, Summary};
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Compare, Lifetime, Op, Record, Relation, Revision, Revisions, Target};
use crate::maintenance::spool::Spool;
use crate::node::reverting::{Action, Kept};

/// The state of a key that a write depends on.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Seen {
    /// The revision at which the key was last modified, or 0 if the key is absent.
    Modified(Revision),
    /// The key was absent at this revision, and must not have been created and deleted since.
    AbsentAt(Revision),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub key: Bytes,
    pub action: Action,
    pub(super) seen: Seen,
}

/// The number of keys of each kind in a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Counts {
    pub restore: u64,
    pub delete: u64,
    pub keep: u64,
    pub same: u64,
    pub expired: u64,
    pub leased: u64,
    pub managed: u64,
    pub once: u64,
}

pub(crate) struct Plan {
    /// The writes, and the keys that stay because they have changed. The other keys are only counted.
    pub steps: Spool<Step>,
    /// The existing keys that the plan overwrites or deletes, with their current values.
    pub replaced: Spool<(Bytes, Bytes)>,
    pub counts: Counts,
    /// The number of keys among `counts.same` that the selected changes have created and then deleted, except locks.
    pub came_and_went: u64,
    /// The number of keys among `counts.keep` that already have the wanted state.
    pub already_restored: u64,
    /// The number of keys among `counts.keep` that stay absent because later changes are missing.
    pub unproven: u64,
    pub other_parts: OtherParts,
    /// The selected changes. A plan from a backup has none.
    pub summary: Summary,
    /// The patterns that have selected no key.
    pub unmatched: Vec<Pattern>,
    /// The total size of the keys and values to write.
    pub(super) bytes: u64,
    /// For each shard, the range of revisions that the plan reverts.
    pub revisions: BTreeMap<ShardId, Revisions>,
    /// The shards that may have lost changes which should have been selected.
    pub gaps: Vec<Gap>,
    /// The number of keys that get their full TTL from the backup, because the backup's age is unknown.
    pub undated: u64,
    /// The instant from which the TTLs count; `None` if they count from the write.
    pub(super) began: Option<Instant>,
}

impl Step {
    pub(super) fn is_write(&self) -> bool {
        !matches!(self.action, Action::Keep(_))
    }

    /// Returns the size that this write adds to a transaction.
    pub(super) fn bytes(&self) -> u64 {
        let value = if let Action::Restore { value, .. } = &self.action { value.len() } else { 0 };
        (2 * self.key.len() + value) as u64
    }

    pub(super) fn condition(&self) -> Compare {
        let (target, result) = match self.seen {
            Seen::Modified(revision) => (Target::Modified(revision), Relation::Equal),
            Seen::AbsentAt(revision) => (Target::Changed(revision + 1), Relation::Less),
        };
        Compare { result, ..Compare::new(self.key.clone(), target) }
    }

    /// Returns the write operation, with its TTL reduced by the `elapsed_ms` since the plan began.
    pub(super) fn op(&self, elapsed_ms: u64) -> Op {
        let key = self.key.clone();
        match &self.action {
            Action::Restore { value, ttl_ms } if ttl_ms.is_none_or(|ttl_ms| ttl_ms > elapsed_ms) => {
                let lifetime = ttl_ms.map_or(Lifetime::Forever, |ttl_ms| Lifetime::Ttl(ttl_ms - elapsed_ms));
                Op::Put { key, value: value.clone(), lifetime }
            }
            Action::Restore { .. } | Action::Delete => Op::Delete { key },
            Action::Keep(_) => unreachable!("only writes are carried out"),
        }
    }
}

impl Plan {
    pub(super) fn new(began: Option<Instant>, patterns: &[Pattern]) -> Plan {
        Plan {
            steps: Spool::new(),
            replaced: Spool::new(),
            counts: Counts::default(),
            came_and_went: 0,
            already_restored: 0,
            unproven: 0,
            other_parts: OtherParts::default(),
            summary: Summary::default(),
            unmatched: patterns.to_vec(),
            bytes: 0,
            revisions: BTreeMap::new(),
            gaps: Vec::new(),
            undated: 0,
            began,
        }
    }

    pub(crate) fn writes(&self) -> u64 {
        self.counts.restore + self.counts.delete
    }

    /// Returns the number of selected keys.
    pub(crate) fn keys(&self) -> u64 {
        let Counts { restore, delete, keep, same, expired, leased, managed, once } = self.counts;
        restore + delete + keep + same + expired + leased + managed + once
    }

    /// Whether no key was selected.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys() == 0
    }

    /// Adds a step. `present` is the key's current record.
    pub(super) fn add(&mut self, step: &Step, present: Option<&Record>) -> io::Result<()> {
        self.unmatched.retain(|pattern| !pattern.matches(&step.key));
        if let Some(present) = present.filter(|_| step.is_write()) {
            self.replaced.push(&step.key, &(step.key.clone(), present.value.clone()))?;
        }
        self.already_restored += u64::from(matches!(step.action, Action::Keep(Kept::Restored(_))));
        self.unproven += u64::from(step.action == Action::Keep(Kept::Unproven));
        let counts = &mut self.counts;
        let (count, is_listed) = match &step.action {
            Action::Restore { .. } => (&mut counts.restore, true),
            Action::Delete => (&mut counts.delete, true),
            Action::Keep(Kept::ChangedLater(_) | Kept::Restored(_) | Kept::Unproven | Kept::Differs) => {
                (&mut counts.keep, true)
            }
            Action::Keep(Kept::Same) => (&mut counts.same, false),
            Action::Keep(Kept::Expired) => (&mut counts.expired, false),
            Action::Keep(Kept::Leased) => (&mut counts.leased, false),
            Action::Keep(Kept::Managed) => (&mut counts.managed, false),
            Action::Keep(Kept::Once) => (&mut counts.once, false),
        };
        *count += 1;
        if step.is_write() {
            self.bytes += step.bytes();
        }
        if is_listed { self.steps.push(&step.key, step) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A spool stores its items as arrays.
    #[test]
    fn each_step_is_read_as_it_was_written() {
        let write_and_read =
            |step: &Step| rmp_serde::from_slice(&rmp_serde::to_vec(step).expect("it is written"));
        seeds::values::check_round_trips(500, write_and_read);
    }
}
