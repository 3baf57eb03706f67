//! Limits the bad records that a job's mappers skip. A task knows only its own count, so the coordinator sums the
//! counts.

use super::Entry;
use crate::logic::counters::{SKIPPED_BAD_RECORDS, TASK};
use crate::logic::failure::TaskFailure;
use crate::logic::job::Phase;
use crate::logic::record::TaskResult;

/// The maximum number of records that the failure names.
const MAX_NAMED: usize = 10;

impl Entry {
    /// Returns the failure of the job if accepting this result would exceed its limit.
    pub(super) fn too_many_bad_records(&self, result: &TaskResult) -> Option<TaskFailure> {
        if result.counters.get(TASK, SKIPPED_BAD_RECORDS) == 0 {
            return None;
        }
        let limit = self.plan.as_ref()?.setup.job.options.max_bad_records?;
        let count = self.table.bad_records_with(result);
        if count <= limit {
            return None;
        }
        let results = self.table.finished(Phase::Map).map(|(_, done)| &done.result).chain([result]);
        let names: Vec<&str> =
            results.flat_map(|result| result.counters.bad_records()).take(MAX_NAMED).collect();
        Some(TaskFailure::permanent(format!(
            "the input has at least {count} bad records, but the job may skip only {limit}; repair them, or increase \
             --skip-bad-records\n  {}",
            names.join("\n  ")
        )))
    }
}
