//! Accepts the result of an attempt if it fits those of the other tasks, which no task can know.
//!
//! Invariant: all running and finished reducers have read the same output of each map task.

use super::{Coordinator, Entry};
use crate::logic::counters::{CSV_COLUMNS, SKIPPED_BAD_RECORDS, TASK};
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Attempt, Phase, TaskId};
use crate::logic::record::{JobEvent, JobId, TaskResult};

/// The maximum number of records that the failure names.
const MAX_NAMED: usize = 10;

impl Coordinator {
    /// Returns the event for an attempt that has finished. Applies the events that must come before it, so that every
    /// prefix of the records keeps the invariant.
    pub(super) fn accept(&mut self, job: JobId, attempt: Attempt, result: TaskResult) -> JobEvent {
        let entry = self.jobs.get(&job).expect("the attempt is running");
        let has_changed = entry.has_other_output(attempt.task, &result);
        let failure = entry
            .too_many_bad_records(&result)
            .or_else(|| entry.other_columns(attempt.task, &result))
            .or_else(|| entry.published_in_part(attempt.task).filter(|_| has_changed));
        if let Some(failure) = failure {
            return JobEvent::Failed { attempt, failure };
        }
        if has_changed {
            for event in entry.repeat_reducers(attempt.task) {
                // A lost attempt may have ended the job.
                let _ = self.apply(job, event);
            }
        }
        JobEvent::Done { attempt, result }
    }
}

impl Entry {
    /// Returns whether a repeated map task has other output than before, as with random keys.
    fn has_other_output(&self, task: TaskId, result: &TaskResult) -> bool {
        let lost = self.table.task(task).and_then(|task| task.lost_checksum);
        task.phase != self.table.output_phase() && lost.is_some_and(|lost| lost != result.checksum)
    }

    /// Returns the events that discard the work of all reducers, which may have read the earlier output of a map task.
    fn repeat_reducers(&self, map: TaskId) -> Vec<JobEvent> {
        let why = || format!("{map} was repeated, and gave other output");
        let running = self.table.running().filter(|(attempt, _)| attempt.task.phase == Phase::Reduce);
        let lost = running.map(|(attempt, _)| JobEvent::Lost { attempt, why: why() });
        let finished = self.table.finished(Phase::Reduce);
        lost.chain(finished.map(|(attempt, _)| JobEvent::Reopened { attempt, why: why() })).collect()
    }

    /// Returns a failure if reducers cannot be repeated, because a commit may have published some of their files.
    fn published_in_part(&self, map: TaskId) -> Option<TaskFailure> {
        self.table.tasks(Phase::Commit).iter().any(|commit| commit.attempts > 0).then(|| {
            TaskFailure::permanent(format!(
                "a file was lost while the output was published, and {map} gave other output when it was repeated; \
                 run the job again"
            ))
        })
    }

    /// Returns a failure if the files of CSV output would not be one table.
    fn other_columns(&self, task: TaskId, result: &TaskResult) -> Option<TaskFailure> {
        let own = result.counters.names(CSV_COLUMNS).next()?;
        let mut finished = self.table.finished(task.phase);
        let other = finished.find_map(|(_, done)| done.result.counters.names(CSV_COLUMNS).next())?;
        (own != other).then(|| {
            TaskFailure::permanent(format!(
                "the columns of the output files differ: one has {other}, and another {own}; give all rows the same \
                 columns, or use --output-format jsonl"
            ))
        })
    }

    /// Returns the failure of the job if accepting this result would exceed its limit.
    fn too_many_bad_records(&self, result: &TaskResult) -> Option<TaskFailure> {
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
