//! Assigns tasks to workers.
//!
//! A free slot goes to the job with the fewest running attempts, and among these to the job that has waited longest. So
//! a small job waits for the end of a task, not for the end of a large job. Attempts are never preempted.
//! When no task is waiting, idle slots run second attempts of stragglers (the backup tasks of the paper).
//!
//! A task is retried only on the workers where it has had the fewest setbacks (failed attempts, lost attempts or lost
//! output), and waits while those workers are busy. So a broken worker cannot use up the task's attempts. Among those
//! workers, the task avoids the ones that other tasks have shown to be suspect.
//!
//! Every job ends as long as one worker can run it. An attempt that waits for other tasks holds no slot, an attempt
//! that holds a slot must make progress, and a task waits only for workers that report and can run it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Coordinator, Entry, Worker};
use crate::logic::job::{Attempt, TaskId};
use crate::logic::record::{JobEvent, JobId, WorkerId, WorkerIncarnation};
use crate::logic::report::Work;
use crate::logic::table::Task;

/// If a job has started no attempt for this long, it tries a new task on a worker where its tasks keep failing. That
/// worker may have recovered, while the others may be busy for hours.
const PROBATION_INTERVAL: Duration = Duration::from_secs(60);

impl Coordinator {
    /// Assigns tasks to all free slots, starting with the worker that has the most.
    pub(super) fn assign(&mut self) {
        let mut free = self.free_slots();
        if free.is_empty() {
            return;
        }
        let is_waiting = |(_, entry): &(&JobId, &Entry)| entry.table.ready().next().is_some();
        let mut waiting: BTreeSet<Turn> =
            self.jobs.iter().filter(is_waiting).map(|(job, entry)| turn(*job, entry)).collect();
        let mut stragglers = waiting.is_empty().then(|| self.stragglers());
        if stragglers.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        while let Some((worker, slots)) = most_idle(&free) {
            let next = waiting.iter().find_map(|(.., job)| Some((*job, self.waiting_task(*job, worker)?)));
            let next = next.or_else(|| {
                let stragglers = stragglers.get_or_insert_with(|| self.stragglers());
                stragglers.iter().copied().find(|(job, task)| {
                    self.may_back_up(*job, *task, Some(worker)) && self.is_suitable(*job, worker)
                })
            });
            let Some((job, task)) = next else {
                free.remove(&worker);
                continue;
            };
            free.insert(worker, slots - 1);
            let Some(entry) = self.jobs.get(&job) else { continue };
            let number = entry.table.task(task).map_or(0, |task| task.attempts) + 1;
            let boot = self.workers.get(&worker).map_or(0, |known| known.boot);
            let by = WorkerIncarnation { worker, boot };
            let record = JobEvent::Started { attempt: Attempt { task, number }, by };
            let was_waiting = waiting.remove(&turn(job, entry));
            if self.apply(job, record).is_err() {
                free.remove(&worker);
            }
            waiting.extend(self.jobs.get(&job).filter(|_| was_waiting).map(|entry| turn(job, entry)));
        }
    }

    /// Returns the workers with free slots, and how many they have.
    pub(super) fn free_slots(&self) -> BTreeMap<WorkerId, u32> {
        let reported = self.workers.iter().filter(|(_, worker)| !worker.address.is_empty());
        let free = reported.map(|(id, worker)| {
            let assigned = self.assigned.get(id).into_iter().flat_map(BTreeMap::keys);
            let used = assigned.filter(|work| self.holds_slot(worker, **work)).count();
            (*id, worker.slots.saturating_sub(u32::try_from(used).unwrap_or(u32::MAX)))
        });
        free.filter(|(_, slots)| *slots > 0).collect()
    }

    /// Returns whether an attempt needs its slot. If it cannot start or continue before tasks of an earlier phase have
    /// run again, these need the slot.
    fn holds_slot(&self, worker: &Worker, work: Work) -> bool {
        worker.executes(work)
            || !self.is_blocked(work)
            || (mutant!(UnstartedReducersHoldSlots) && !worker.waiting.contains(&work))
    }

    /// Returns whether output that an attempt reads is lost, and must be produced again.
    pub(super) fn is_blocked(&self, Work { job, attempt }: Work) -> bool {
        let table = self.table(job).filter(|table| table.runner(attempt).is_some());
        table.is_some_and(|table| table.phase() < attempt.task.phase)
    }

    /// Returns a waiting task of the job that this worker should run, if there is one.
    pub(super) fn waiting_task(&self, job: JobId, worker: WorkerId) -> Option<TaskId> {
        let entry = self.jobs.get(&job)?;
        let is_suitable = self.is_suitable(job, worker);
        if !is_suitable && !self.can_run(job, worker) {
            return None;
        }
        let due = || entry.table.ready().filter(|id| !entry.backoff.delays(*id, self.now));
        let tasks = || due().filter_map(|id| Some((id, entry.table.task(id)?)));
        if is_suitable && let Some((id, _)) = tasks().find(|(_, task)| task.setbacks_on(worker) == 0) {
            return Some(id);
        }
        // First attempts start in the order of the tasks, so the rest need not be searched.
        let mut repeated = tasks().take_while(|(_, task)| task.attempts > 0).peekable();
        repeated.peek()?;
        let others: Vec<(WorkerId, bool)> =
            self.other_workers(job, worker).map(|other| (other, self.is_suitable(job, other))).collect();
        let awaits_workers = self.awaits_workers(job);
        let is_best = |task: &Task| {
            let rank = |(worker, is_suitable): (WorkerId, bool)| (task.setbacks_on(worker), !is_suitable);
            let own = rank((worker, is_suitable));
            !(awaits_workers && task.setbacks_on(worker) > 0)
                && others.iter().all(|other| own <= rank(*other))
        };
        repeated.find(|(_, task)| is_best(task)).map(|(id, _)| id)
    }

    /// Returns whether a task that has failed on this worker may still succeed on one where it has not.
    pub(super) fn has_another_chance(&self, job: JobId, task: TaskId, worker: WorkerId) -> bool {
        let task = self.table(job).and_then(|table| table.task(task));
        let is_open = |other| task.is_some_and(|task| !task.has_failed_on(other));
        self.awaits_workers(job) || self.other_workers(job, worker).any(is_open)
    }

    /// Returns whether a job may have workers that this coordinator does not know yet, because it has just taken over.
    pub(super) fn awaits_workers(&self, job: JobId) -> bool {
        !self.is_settled() && self.jobs.get(&job).is_some_and(|entry| entry.is_taken_over)
    }

    /// Returns whether all workers have had the time to report to this coordinator.
    fn is_settled(&self) -> bool {
        self.started.is_some_and(|since| self.now.saturating_sub(since) >= self.timeouts.worker)
    }

    /// Returns the workers besides this one that can run tasks of a job.
    fn other_workers(&self, job: JobId, worker: WorkerId) -> impl Iterator<Item = WorkerId> {
        self.workers.keys().copied().filter(move |other| *other != worker && self.can_run(job, *other))
    }

    /// Returns whether a worker should get a job's ordinary tasks, as opposed to only tasks that failed on other
    /// workers.
    pub(super) fn is_suitable(&self, job: JobId, worker: WorkerId) -> bool {
        let Some(Entry { table, last_start, .. }) = self.jobs.get(&job) else { return false };
        if self.is_too_old(job, worker) || self.is_avoided(job, worker) {
            return false;
        }
        if table.is_unsuitable(worker) {
            return self.is_last_resort(job, worker);
        }
        let is_reliable = |other: &WorkerId| {
            self.can_run(job, *other) && !table.is_failing(*other) && !self.is_avoided(job, *other)
        };
        !table.is_failing(worker)
            || table.is_repeating_phase()
            || self.now.saturating_sub(*last_start) >= PROBATION_INTERVAL
            || !self.workers.keys().any(is_reliable)
    }

    /// Returns whether a worker would ignore options of a job.
    pub(super) fn is_too_old(&self, job: JobId, worker: WorkerId) -> bool {
        let entry = self.jobs.get(&job);
        let worker = self.workers.get(&worker);
        entry.zip(worker).is_some_and(|(entry, worker)| worker.level < entry.level)
    }

    /// Returns whether a worker can run tasks of a job, as far as is known.
    pub(super) fn can_run(&self, job: JobId, worker: WorkerId) -> bool {
        let has_slots = |worker: &Worker| worker.slots > 0 || worker.address.is_empty();
        self.workers.get(&worker).is_some_and(has_slots)
            && !self.is_too_old(job, worker)
            && !self.table(job).is_some_and(|table| table.is_unsuitable(worker))
    }

    /// Returns whether no other worker can run tasks of a job. The job then fails if this one cannot, either. For some
    /// time after a failover the answer is no, because other workers may still report.
    pub(super) fn is_last_resort(&self, job: JobId, worker: WorkerId) -> bool {
        self.is_settled() && self.other_workers(job, worker).next().is_none()
    }

    /// Returns the stragglers with a single attempt, in the order of their jobs, slowest first.
    fn stragglers(&self) -> Vec<(JobId, TaskId)> {
        let stragglers = self.jobs.iter().flat_map(|(job, entry)| {
            let phase = entry.table.phase();
            let slow = entry.tracker.stragglers(phase, self.now, self.timeouts.straggler_min_runtime);
            slow.into_iter().map(|attempt| (*job, attempt.task))
        });
        stragglers.filter(|(job, task)| self.may_back_up(*job, *task, None)).collect()
    }

    /// Returns whether a task may get a backup attempt on this worker: exactly one attempt runs, no retry delay
    /// applies, and the task neither runs nor has had a setback on this worker.
    fn may_back_up(&self, job: JobId, task: TaskId, worker: Option<WorkerId>) -> bool {
        let Some(Entry { table, backoff, .. }) = self.jobs.get(&job) else { return false };
        let is_tried = |worker| table.task(task).is_some_and(|task| task.setbacks_on(worker) > 0);
        let mut runners = table.running_of(task).map(|(_, incarnation)| incarnation.worker);
        runners.next().is_some_and(|runner| Some(runner) != worker)
            && runners.next().is_none()
            && !worker.is_some_and(is_tried)
            && !backoff.delays(task, self.now)
    }
}

/// The place of a job in the queue for slots: the number of its running attempts, and when its last attempt started.
type Turn = (usize, Duration, JobId);

fn turn(job: JobId, entry: &Entry) -> Turn {
    (entry.table.running().count(), entry.last_start, job)
}

fn most_idle(free: &BTreeMap<WorkerId, u32>) -> Option<(WorkerId, u32)> {
    let most = free.iter().filter(|(_, slots)| **slots > 0).max_by_key(|(_, slots)| **slots);
    most.map(|(worker, slots)| (*worker, *slots))
}
