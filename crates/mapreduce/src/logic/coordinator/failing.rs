//! Finds the workers that fail tasks which other workers then finish, so that users can repair them.
//!
//! Failures are counted separately for each phase of each job, because a worker that cannot read the input of one job
//! still finishes other tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Coordinator, Entry, JobState};
use crate::logic::job::{Phase, TaskId};
use crate::logic::record::{JobEvent, WorkerId, WorkerIncarnation};
use crate::logic::table::{MAX_CONSECUTIVE_FAILURES, Stopped};

/// How long after its last attempt a finished job still reports its failing workers.
const SHOWN_TIME: Duration = Duration::from_secs(600);

/// A worker on which tasks of a job have failed that other workers have then finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingWorker {
    /// The ID of the failing worker.
    pub worker: WorkerId,
    /// The number of such tasks since the worker last finished a task of the same phase.
    pub tasks: u32,
}

/// How the attempts of a job have ended on each process of a worker.
#[derive(Clone, Debug, Default)]
pub(super) struct WorkerFailures {
    series: BTreeMap<(WorkerId, Phase), Series>,
    /// When an attempt last ended. `None` if that was under an earlier coordinator.
    last_ending: Option<Duration>,
}

/// The consecutive failures of one worker process in one phase.
#[derive(Clone, Debug, Default)]
struct Series {
    boot: u64,
    has_succeeded: bool,
    /// The tasks that have failed since the last success.
    failed: BTreeSet<TaskId>,
}

impl WorkerFailures {
    /// Records an event. `stopped` lists the attempts that the event has stopped.
    pub(super) fn observe(&mut self, record: &JobEvent, stopped: &Stopped, now: Option<Duration>) {
        let (JobEvent::Done { attempt, .. } | JobEvent::Failed { attempt, .. }) = record else { return };
        let runner = stopped.iter().find(|(other, _)| other == attempt);
        let (_, WorkerIncarnation { worker, boot }) = *runner.expect("an attempt that ends must have run");
        let series = self.series.entry((worker, attempt.task.phase)).or_default();
        let is_done = matches!(record, JobEvent::Done { .. });
        if is_done || series.boot != boot {
            *series = Series { boot, has_succeeded: is_done, failed: BTreeSet::new() };
        }
        if !is_done {
            series.failed.insert(attempt.task);
        }
        self.last_ending = now;
    }
}

impl Coordinator {
    /// Returns the failing workers of a job that has this state.
    pub(super) fn failing_workers(&self, entry: &Entry, state: &JobState) -> Vec<FailingWorker> {
        let Entry { table, worker_failures, .. } = entry;
        let is_recent = worker_failures.last_ending.is_some_and(|at| self.now < at + SHOWN_TIME);
        if *state != JobState::Running && !is_recent {
            return Vec::new();
        }
        let mut failing: BTreeMap<WorkerId, u32> = BTreeMap::new();
        for ((worker, _), series) in &worker_failures.series {
            let done = series.failed.iter().filter_map(|task| table.task(*task)?.done.as_ref());
            let tasks = u32::try_from(done.count()).unwrap_or(u32::MAX);
            // If the worker has finished other tasks, a few failures may be coincidence.
            let enough = if series.has_succeeded { MAX_CONSECUTIVE_FAILURES } else { 1 };
            if tasks >= enough && self.workers.get(worker).is_some_and(|known| known.boot == series.boot) {
                *failing.entry(*worker).or_default() += tasks;
            }
        }
        failing.into_iter().map(|(worker, tasks)| FailingWorker { worker, tasks }).collect()
    }
}
