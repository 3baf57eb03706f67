//! Explains why tasks of a job do not run.

use serde::{Deserialize, Serialize};

use super::Coordinator;
use crate::logic::job::{Phase, TaskId};
use crate::logic::record::{JobId, WorkerId};
use crate::logic::table::Table;

/// Tasks of a phase that wait for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Wait {
    /// The first of them.
    pub first: TaskId,
    /// Their number.
    pub tasks: u32,
    /// The reason, for programs: `no_worker`, `old_workers`, `no_slot`, `avoided_workers`, `other_worker`,
    /// `retry_delay`, `earlier_phase`, `lost_input`, `failover` or `store_full`. Later releases may add others.
    pub reason: String,
    /// The reason, for users.
    pub why: String,
}

/// The fields `reason` and `why` of a [`Wait`].
type Reason = (&'static str, &'static str);

const NO_WORKER: Reason = ("no_worker", "no worker is running; start a node, or `quorate mr worker`");
const OLD_WORKERS: Reason = (
    "old_workers",
    "the workers that have a free slot run an earlier release, which would ignore options of the job; upgrade them",
);
const NO_SLOT: Reason = ("no_slot", "all slots are in use");
const AVOIDED_WORKERS: Reason = (
    "avoided_workers",
    "the workers that have a free slot cannot run the job, keep failing its tasks, or cannot exchange data; see \
     `quorate mr logs` and `quorate mr workers`",
);
const OTHER_WORKER: Reason = (
    "other_worker",
    "failed or lost on the workers that have a free slot, so a busy worker must try next; see `quorate mr logs \
     --failures`, and start another worker or cancel the job if that takes too long",
);
const RETRY_DELAY: Reason = (
    "retry_delay",
    "the input or a machine has failed, and gets up to 10 s to recover; see `quorate mr logs --failures`",
);
const EARLIER_PHASE: Reason = ("earlier_phase", "the tasks of an earlier phase must finish first");
const LOST_INPUT: Reason = ("lost_input", "the output of earlier tasks was lost, and is produced again");
const FAILOVER: Reason = ("failover", "some workers have not reported to the new coordinator yet");
const STORE_FULL: Reason =
    ("store_full", "the store refuses the records of jobs; see `quorate status`, or cancel the job");

impl Coordinator {
    /// Returns why tasks of a job do not run, in the order of their phases.
    pub(super) fn waits(&self, job: JobId, table: &Table) -> Vec<Wait> {
        if table.outcome().is_some() || table.succeeded() {
            return Vec::new();
        }
        if self.is_paused {
            let running = table.running().map(|(attempt, _)| attempt.task);
            return wait(table.ready().chain(running), STORE_FULL).into_iter().collect();
        }
        let mut waits = Vec::new();
        let is_delayed = |task: &TaskId| self.jobs[&job].backoff.delays(*task, self.now);
        let due = || table.ready().filter(|task| !is_delayed(task));
        if due().next().is_some() {
            waits.extend(self.why_unassigned(job).and_then(|reason| wait(due(), reason)));
        }
        waits.extend(wait(table.ready().filter(is_delayed), RETRY_DELAY));
        for phase in [Phase::Reduce, Phase::Commit] {
            if table.running().any(|(attempt, _)| attempt.task.phase == phase) {
                let held_up = self.held_up().filter(|work| work.job == job).map(|work| work.attempt.task);
                let reason = if table.phase() < phase { LOST_INPUT } else { FAILOVER };
                waits.extend(wait(held_up.filter(|task| task.phase == phase), reason));
            }
            if table.phase() < phase {
                waits.extend(wait(table.idle(phase), EARLIER_PHASE));
            }
        }
        waits
    }

    /// Returns why no worker gets the tasks that are ready. `None` if one gets a task at the next step.
    fn why_unassigned(&self, job: JobId) -> Option<Reason> {
        let free = self.free_slots();
        let is_old = |worker: WorkerId| self.is_too_old(job, worker);
        if self.workers().next().is_none() {
            Some(if self.workers.is_empty() { NO_WORKER } else { FAILOVER })
        } else if free.is_empty() {
            Some(if self.workers().all(|(worker, ..)| is_old(worker)) { OLD_WORKERS } else { NO_SLOT })
        } else if free.keys().copied().all(is_old) {
            Some(OLD_WORKERS)
        } else if free.keys().any(|worker| self.waiting_task(job, *worker).is_some()) {
            None
        } else if !free.keys().any(|worker| self.is_suitable(job, *worker)) {
            Some(AVOIDED_WORKERS)
        } else {
            Some(if self.awaits_workers(job) { FAILOVER } else { OTHER_WORKER })
        }
    }
}

/// Returns `None` if there are no tasks.
fn wait(tasks: impl Iterator<Item = TaskId>, (reason, why): Reason) -> Option<Wait> {
    let (first, tasks) = tasks.map(|task| (task, 1)).reduce(|(a, m), (b, n)| (a.min(b), m + n))?;
    Some(Wait { first, tasks, reason: reason.to_owned(), why: why.to_owned() })
}
