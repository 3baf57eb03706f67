//! Handles lost workers, stalled attempts, and output that is lost or never collected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Coordinator, Entry, Worker};
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Attempt, Phase, TaskId};
use crate::logic::record::{JobEvent, JobId, WorkerId};
use crate::logic::report::Work;

/// The interval at which all attempts are checked for progress.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The number of attempts of a map task after which reducers no longer wait for the next one, but count as lost. So a
/// job whose map output is lost every time fails in the end.
const MAX_AWAITED_ATTEMPTS: u32 = 10;

/// Reports that an output could not be fetched, although it might still exist.
///
/// The output counts as lost when reducers on two workers have failed, or one reducer twice. A single worker may be the
/// one that is cut off, and all of its reducers fail at once.
#[derive(Clone, Debug, Default)]
pub(super) struct FetchFailures {
    reducers: BTreeSet<TaskId>,
    workers: BTreeSet<WorkerId>,
}

impl FetchFailures {
    /// Adds a failure of a reducer on a worker. Returns whether the output counts as lost.
    fn add(&mut self, (reducer, worker): (TaskId, WorkerId)) -> bool {
        self.workers.insert(worker);
        !self.reducers.insert(reducer) || self.workers.len() > 1
    }
}

impl Coordinator {
    /// Handles the report of a reduce or commit task on a worker that the output of an earlier task is not available.
    /// `gone`: the output no longer exists.
    pub(super) fn add_fetch_failure(
        &mut self,
        job: JobId,
        map: Attempt,
        reporter: (TaskId, WorkerId),
        gone: bool,
        why: &str,
    ) {
        // One failure is enough if the source was suspect before.
        let is_suspect = |worker| !self.workers.contains_key(&worker) || self.is_avoided(job, worker);
        let is_source_suspect = self.output_worker(job, map).is_some_and(is_suspect);
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        let done = entry.table.task(map.task).and_then(|task| task.done.as_ref());
        if done.is_none_or(|done| done.number != map.number) {
            // Another report has already reopened the task.
            return;
        }
        let is_lost = entry.fetch_failures.entry(map).or_default().add(reporter);
        if gone || is_lost || is_source_suspect {
            entry.fetch_failures.remove(&map);
            self.reopen(job, map, why);
        }
    }

    /// Returns whether a reducer that could not fetch this output should keep the rest, and continue when it gets new
    /// locations. If the output is still on a live worker, the reducer's own worker may be cut off, and the reducer
    /// must run on another one. If it is unknown whether the worker is alive, the reducer tries again.
    pub(super) fn can_continue_without(&self, job: JobId, map: Attempt) -> bool {
        let source = self.output_worker(job, map).and_then(|worker| self.workers.get(&worker));
        map.number <= MAX_AWAITED_ATTEMPTS && !source.is_some_and(|worker| worker.is_alive(self.now))
    }

    /// Reopens a task because its output is lost. If the worker with the output is lost or unreachable, all tasks of
    /// the phase whose output it had are reopened. Otherwise each loss would be discovered separately, after a timeout.
    pub(super) fn reopen(&mut self, job: JobId, attempt: Attempt, why: &str) {
        let lost_worker = self.output_worker(job, attempt).filter(|worker| self.is_unavailable(job, *worker));
        let mut lost = vec![attempt];
        if let (Some(worker), Some(entry)) = (lost_worker, self.jobs.get(&job)) {
            let finished = entry.table.finished(attempt.task.phase);
            let others = finished.filter(|(other, done)| done.worker == worker && *other != attempt);
            lost.extend(others.map(|(other, _)| other));
        }
        for attempt in lost {
            let _ = self.apply(job, JobEvent::Reopened { attempt, why: why.to_owned() });
        }
    }

    /// Returns whether the output of a job on this worker cannot be fetched.
    fn is_unavailable(&self, job: JobId, worker: WorkerId) -> bool {
        !self.workers.contains_key(&worker) || self.is_unreachable(job, worker)
    }

    /// Reopens map tasks whose output is on lost or unreachable workers, if reduce tasks are waiting for a slot.
    /// Otherwise all of them would start, and fail when they cannot fetch it.
    pub(super) fn reopen_needed_outputs(&mut self) {
        let mut outputs = Vec::new();
        for (job, entry) in &mut self.jobs {
            let table = &entry.table;
            if entry.outputs_checked || table.phase() != Phase::Reduce || table.ready().next().is_none() {
                continue;
            }
            entry.outputs_checked = true;
            outputs.extend(table.finished(Phase::Map).map(|(attempt, done)| (*job, attempt, done.worker)));
        }
        outputs.retain(|(job, _, worker)| self.is_unavailable(*job, *worker));
        for (job, attempt, worker) in outputs {
            let why = self.why_unavailable(worker);
            let _ = self.apply(job, JobEvent::Reopened { attempt, why });
        }
    }

    /// Returns the worker that has the output of this attempt, if the output is in use and not in a shared directory.
    pub(super) fn output_worker(&self, job: JobId, attempt: Attempt) -> Option<WorkerId> {
        let done = self.table(job)?.task(attempt.task)?.done.as_ref()?;
        (done.number == attempt.number && self.keeps_output(job, attempt.task.phase)).then_some(done.worker)
    }

    /// Forgets fetch failures of a worker's output, because the worker has restarted and may serve the output again.
    pub(super) fn clear_fetch_failures(&mut self, worker: WorkerId) {
        for Entry { table, fetch_failures, missed_parts, .. } in self.jobs.values_mut() {
            missed_parts.remove(&worker);
            let worker_of = |attempt: &Attempt| Some(table.task(attempt.task)?.done.as_ref()?.worker);
            fetch_failures.retain(|attempt, _| worker_of(attempt) != Some(worker));
        }
    }

    pub(super) fn remove_lost_workers(&mut self) {
        let silent = |worker: &Worker| self.now.saturating_sub(worker.last_report) >= self.timeouts.worker;
        let lost: Vec<WorkerId> = self.workers.iter().filter(|(_, w)| silent(w)).map(|(id, _)| *id).collect();
        for worker in lost {
            self.workers.remove(&worker);
            self.changed.extend(self.workers.keys());
            self.jobs.values_mut().for_each(|entry| entry.outputs_checked = false);
            let why = self.why_unavailable(worker);
            self.lose_attempts(worker, None, &why);
        }
    }

    /// Marks the attempts of a worker as lost, except those of the process with this number.
    pub(super) fn lose_attempts(&mut self, worker: WorkerId, except: Option<u64>, why: &str) {
        let assigned = self.assigned.get(&worker).into_iter().flatten();
        let lost: Vec<Work> =
            assigned.filter(|(_, boot)| Some(**boot) != except).map(|(work, _)| *work).collect();
        for work in lost {
            let record = JobEvent::Lost { attempt: work.attempt, why: why.to_owned() };
            let _ = self.apply(work.job, record);
        }
    }

    /// Returns the attempts that cannot start or continue, because their input is lost, or because workers that may
    /// have it have not reported since a failover.
    pub(super) fn held_up(&self) -> impl Iterator<Item = Work> {
        let lacks_addresses = self.workers.values().any(|worker| worker.address.is_empty());
        let idle = self.workers.iter().flat_map(move |(id, worker)| {
            let assigned = self.assigned.get(id).into_iter().flat_map(BTreeMap::keys);
            assigned.copied().filter(move |work| !worker.executes(*work))
        });
        idle.filter(move |work| {
            self.is_blocked(*work) || (lacks_addresses && work.attempt.task.phase == Phase::Reduce)
        })
    }

    pub(super) fn fail_stalled_attempts(&mut self) {
        if self.now.saturating_sub(self.checked) < STALL_CHECK_INTERVAL {
            return;
        }
        self.checked = self.now;
        let held_up: Vec<Work> = self.held_up().collect();
        for Work { job, attempt } in held_up {
            if let Some(entry) = self.jobs.get_mut(&job) {
                entry.tracker.reset_stall_timer(attempt, self.now);
            }
        }
        let mut stalled = Vec::new();
        for (job, entry) in &self.jobs {
            let timeout = entry.spec.task_timeout;
            for attempt in entry.tracker.stalled(self.now, timeout) {
                let options =
                    entry.plan.as_ref().map(|plan| plan.setup.job.options.clone()).unwrap_or_default();
                let limit = options.wording("--task-timeout", "-D mapred.task.timeout");
                let why = format!("no progress for {timeout:?}; if this is normal, increase {limit}");
                let failure = TaskFailure::function(entry.with_input(attempt.task, &why));
                stalled.push((Work { job: *job, attempt }, failure));
            }
        }
        for (work, failure) in stalled {
            let _ = self.apply(work.job, JobEvent::Failed { attempt: work.attempt, failure });
        }
    }

    /// Cancels jobs whose output was not collected in time, so that it does not fill the workers' disks and the store.
    ///
    /// The time starts when this coordinator first sees that the job has succeeded. So clock changes cannot delete
    /// output, but every new coordinator starts from zero. The maximum number of uncollected jobs limits the effect.
    pub(super) fn cancel_uncollected_jobs(&mut self) {
        let mut uncollected = Vec::new();
        for (job, entry) in &mut self.jobs {
            let is_uncollected = entry.table.succeeded() && entry.table.outcome().is_none();
            entry.uncollected_since = is_uncollected.then(|| entry.uncollected_since.unwrap_or(self.now));
            uncollected.extend(entry.uncollected_since.map(|since| (since, *job)));
        }
        uncollected.sort_unstable();
        let excess = uncollected.len().saturating_sub(self.timeouts.max_uncollected);
        for (index, (since, job)) in uncollected.into_iter().enumerate() {
            if index < excess || self.now.saturating_sub(since) >= self.timeouts.uncollected_ttl {
                let _ = self.apply(job, JobEvent::Cancelled);
            }
        }
    }
}
