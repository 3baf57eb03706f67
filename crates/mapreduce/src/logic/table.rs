//! The tasks of a job and their states: idle, running or done. The table is a function of the job's events.
//!
//! All changes go through [`Table::apply`], which rejects events that are not valid in the current state. This fences
//! off lost and superseded attempts: they are no longer running, so their results are rejected.

use std::collections::{BTreeMap, BTreeSet};

use super::counters::{SKIPPED_BAD_RECORDS, TASK};
use super::failure::{Cause, TaskFailure};
use super::job::{Attempt, Phase, TaskId};
use super::record::{InvalidEvent, JobEvent, TaskResult, WorkerId, WorkerIncarnation};

/// The number of lost attempts after which a task fails its job, because the task probably kills its workers.
pub const MAX_LOSSES: u32 = 40;

/// The number of consecutive failures on a worker after which the job avoids it.
pub(super) const MAX_CONSECUTIVE_FAILURES: u32 = 3;

/// How a job ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A task failed too often, or cannot succeed.
    Failed {
        /// The last attempt.
        attempt: Attempt,
        /// Its error.
        why: String,
    },
    /// The user cancelled the job, or its output was not collected in time.
    Cancelled,
    /// The output was collected.
    Collected,
    /// The workers have written the output to its directory.
    Committed,
}

/// Attempts that have stopped running, with the workers that ran them.
pub type Stopped = Vec<(Attempt, WorkerIncarnation)>;

/// The tasks of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    max_failures: u32,
    /// The tasks of each phase.
    phases: [Tasks; 3],
    idle: BTreeSet<TaskId>,
    running: BTreeMap<Attempt, WorkerIncarnation>,
    /// Workers that cannot run tasks of this job.
    unsuitable: BTreeSet<WorkerId>,
    /// Workers on which attempts have failed since the last success there.
    failing: BTreeMap<WorkerId, ConsecutiveFailures>,
    outcome: Option<Outcome>,
    /// The number of bad records that the finished tasks have skipped.
    bad_records: u64,
}

/// The failures on a worker since it last finished a task of this job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ConsecutiveFailures {
    count: u32,
    /// The number of finished tasks of the job at the last failure.
    done: u32,
}

/// The tasks of a phase.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Tasks {
    all: Vec<Task>,
    /// The number of finished tasks.
    done: u32,
}

/// The state of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Task {
    /// The result, if the task is finished.
    pub done: Option<Done>,
    /// The number of attempts.
    pub attempts: u32,
    /// The number of failed attempts.
    pub failures: u32,
    /// The number of lost attempts.
    pub losses: u32,
    /// Workers that failed it (`true`), were lost with it, or lost its output. Other workers come first.
    pub avoid: BTreeMap<WorkerId, bool>,
    /// How badly it has fared on each of these workers. A lost attempt or output counts once, a failure twice.
    pub setbacks: BTreeMap<WorkerId, u32>,
    /// The checksum of the output that was lost last.
    pub lost_checksum: Option<u64>,
}

impl Task {
    /// Returns whether an attempt has failed on this worker.
    pub fn has_failed_on(&self, worker: WorkerId) -> bool {
        self.avoid.get(&worker) == Some(&true)
    }

    /// Returns the [`setbacks`](Self::setbacks) on a worker.
    pub(super) fn setbacks_on(&self, worker: WorkerId) -> u32 {
        self.setbacks.get(&worker).copied().unwrap_or(0)
    }

    fn add_setback(&mut self, worker: WorkerId) {
        self.avoid.entry(worker).or_default();
        *self.setbacks.entry(worker).or_default() += 1;
    }
}

/// The result of a finished task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// The number of the attempt that produced it.
    pub number: u32,
    /// The worker that has the output.
    pub worker: WorkerId,
    /// What the attempt returned.
    pub result: TaskResult,
}

impl Table {
    /// Creates the table of a new job. All tasks are idle. The job fails when a task has failed `max_failures` times.
    pub fn new(maps: u32, reduces: u32, commits: u32, max_failures: u32) -> Self {
        let counts = [maps, reduces, commits];
        let ids = |(phase, count)| (0..count).map(move |index| TaskId { phase, index });
        Table {
            max_failures,
            phases: counts.map(|count| Tasks { all: vec![Task::default(); count as usize], done: 0 }),
            idle: Phase::ALL.into_iter().zip(counts).flat_map(ids).collect(),
            running: BTreeMap::new(),
            unsuitable: BTreeSet::new(),
            failing: BTreeMap::new(),
            outcome: None,
            bad_records: 0,
        }
    }

    /// Applies an event. Returns the attempts that have stopped running because of it.
    ///
    /// # Errors
    /// When the event is not valid in the current state. The table is then unchanged.
    pub fn apply(&mut self, record: &JobEvent) -> Result<Stopped, InvalidEvent> {
        if self.outcome.is_some() {
            return Err(InvalidEvent);
        }
        match record {
            JobEvent::Started { attempt, by } => self.start(*attempt, *by).map(|()| Vec::new()),
            JobEvent::Done { attempt, result } => self.finish(*attempt, result),
            JobEvent::Failed { attempt, failure } => self.fail(*attempt, failure),
            JobEvent::Lost { attempt, why } => {
                let mut stopped = vec![self.end_attempt(*attempt)?];
                let task = self.task_mut(attempt.task);
                task.losses += 1;
                if task.losses >= MAX_LOSSES {
                    let why = format!("lost {MAX_LOSSES} times, the last time: {why}");
                    stopped.extend(self.end_job(Outcome::Failed { attempt: *attempt, why }));
                }
                Ok(stopped)
            }
            JobEvent::Reopened { attempt, .. } => self.reopen(*attempt).map(|()| Vec::new()),
            JobEvent::Cancelled => Ok(self.end_job(Outcome::Cancelled)),
            JobEvent::Collected if self.succeeded() => Ok(self.end_job(Outcome::Collected)),
            JobEvent::Collected => Err(InvalidEvent),
        }
    }

    fn start(&mut self, attempt: Attempt, by: WorkerIncarnation) -> Result<(), InvalidEvent> {
        let task = self.task(attempt.task).ok_or(InvalidEvent)?;
        if task.done.is_some() || attempt.number != task.attempts + 1 {
            return Err(InvalidEvent);
        }
        self.task_mut(attempt.task).attempts += 1;
        self.idle.remove(&attempt.task);
        self.running.insert(attempt, by);
        Ok(())
    }

    fn finish(&mut self, attempt: Attempt, result: &TaskResult) -> Result<Stopped, InvalidEvent> {
        let incarnation = self.running.get(&attempt).ok_or(InvalidEvent)?;
        let done = Done { number: attempt.number, worker: incarnation.worker, result: result.clone() };
        self.failing.remove(&done.worker);
        // The first attempt to finish wins. The others are no longer running.
        let mut stopped: Stopped = self.running_of(attempt.task).collect();
        for (attempt, _) in &stopped {
            self.running.remove(attempt);
        }
        self.bad_records = self.bad_records_with(result);
        self.task_mut(attempt.task).done = Some(done);
        self.phases[attempt.task.phase as usize].done += 1;
        if attempt.task.phase == Phase::Commit {
            stopped.extend(self.end_job(Outcome::Committed));
        }
        Ok(stopped)
    }

    fn fail(&mut self, attempt: Attempt, failure: &TaskFailure) -> Result<Stopped, InvalidEvent> {
        let (attempt, by) = self.end_attempt(attempt)?;
        let mut stopped = vec![(attempt, by)];
        if failure.cause == Cause::Unsuitable {
            self.unsuitable.insert(by.worker);
            return Ok(stopped);
        }
        let done = self.all_done();
        let failing = self.failing.entry(by.worker).or_default();
        *failing = ConsecutiveFailures { count: failing.count + 1, done };
        let max_failures = self.max_failures;
        let task = self.task_mut(attempt.task);
        task.add_setback(by.worker);
        task.avoid.insert(by.worker, true);
        task.failures += 1;
        if failure.cause == Cause::Permanent || task.failures >= max_failures {
            stopped.extend(self.end_job(Outcome::Failed { attempt, why: failure.message.clone() }));
        }
        Ok(stopped)
    }

    /// Ends an unsuccessful attempt, and returns it with its worker. Its task becomes idle unless another attempt is
    /// running.
    fn end_attempt(&mut self, attempt: Attempt) -> Result<(Attempt, WorkerIncarnation), InvalidEvent> {
        let incarnation = self.running.remove(&attempt).ok_or(InvalidEvent)?;
        self.task_mut(attempt.task).add_setback(incarnation.worker);
        if self.running_of(attempt.task).next().is_none() {
            self.idle.insert(attempt.task);
        }
        Ok((attempt, incarnation))
    }

    fn reopen(&mut self, attempt: Attempt) -> Result<(), InvalidEvent> {
        let task = self.task(attempt.task).ok_or(InvalidEvent)?;
        let is_in_use = task.done.as_ref().is_some_and(|done| done.number == attempt.number);
        // Map output is not needed after all reducers are done, unless it is the job's output.
        let is_output = attempt.task.phase == self.output_phase();
        let is_needed = is_output || !self.is_done(Phase::Reduce);
        if !is_in_use || !is_needed {
            return Err(InvalidEvent);
        }
        let task = self.task_mut(attempt.task);
        if let Some(done) = task.done.take() {
            task.add_setback(done.worker);
            task.lost_checksum = Some(done.result.checksum);
            let skipped = done.result.counters.get(TASK, SKIPPED_BAD_RECORDS);
            self.bad_records = self.bad_records.saturating_sub(skipped);
        }
        self.phases[attempt.task.phase as usize].done -= 1;
        self.idle.insert(attempt.task);
        Ok(())
    }

    fn end_job(&mut self, outcome: Outcome) -> Stopped {
        self.outcome = Some(outcome);
        self.idle.clear();
        std::mem::take(&mut self.running).into_iter().collect()
    }

    /// Returns the number of finished tasks of all phases.
    fn all_done(&self) -> u32 {
        self.phases.iter().fold(0, |sum, tasks| sum.saturating_add(tasks.done))
    }

    fn task_mut(&mut self, id: TaskId) -> &mut Task {
        let tasks = &mut self.phases[id.phase as usize].all;
        tasks.get_mut(id.index as usize).expect("the caller has looked up the task")
    }
}

/// Queries.
impl Table {
    /// Returns a task, or `None` if the job does not have it.
    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks(id.phase).get(id.index as usize)
    }

    /// Returns all tasks of a phase.
    pub fn tasks(&self, phase: Phase) -> &[Task] {
        &self.phases[phase as usize].all
    }

    /// Returns the number of finished tasks of a phase.
    pub fn done(&self, phase: Phase) -> u32 {
        self.phases[phase as usize].done
    }

    /// Returns whether all tasks of a phase are finished.
    pub fn is_done(&self, phase: Phase) -> bool {
        self.done(phase) as usize == self.tasks(phase).len()
    }

    /// Returns the finished attempts of a phase and their results.
    pub fn finished(&self, phase: Phase) -> impl Iterator<Item = (Attempt, &Done)> {
        self.tasks(phase).iter().zip(0..).filter_map(move |(task, index)| {
            let done = task.done.as_ref()?;
            Some((Attempt { task: TaskId { phase, index }, number: done.number }, done))
        })
    }

    /// Returns the number of skipped bad records that the job has if a further task finishes with this result.
    pub(super) fn bad_records_with(&self, result: &TaskResult) -> u64 {
        self.bad_records.saturating_add(result.counters.get(TASK, SKIPPED_BAD_RECORDS))
    }

    /// Returns the current phase. Each phase needs the output of all tasks of the one before.
    pub fn phase(&self) -> Phase {
        if !self.is_done(Phase::Map) {
            Phase::Map
        } else if !self.is_done(Phase::Reduce) || self.tasks(Phase::Commit).is_empty() {
            Phase::Reduce
        } else {
            Phase::Commit
        }
    }

    /// Returns the phase whose tasks write the output of the job.
    pub fn output_phase(&self) -> Phase {
        if self.tasks(Phase::Reduce).is_empty() { Phase::Map } else { Phase::Reduce }
    }

    /// Returns whether a worker has reported that it cannot run tasks of this job.
    pub fn is_unsuitable(&self, worker: WorkerId) -> bool {
        self.unsuitable.contains(&worker)
    }

    /// Returns whether attempts fail on this worker again and again, so that others should run the tasks.
    ///
    /// This may be chance if the functions fail often. So the worker gets another chance after others have finished
    /// some tasks: 8 after three consecutive failures, and twice as many after each further one.
    pub fn is_failing(&self, worker: WorkerId) -> bool {
        self.failing.get(&worker).is_some_and(|failures| {
            let pause = 1 << failures.count.min(30);
            failures.count >= MAX_CONSECUTIVE_FAILURES
                && self.all_done() < failures.done.saturating_add(pause)
        })
    }

    /// Returns whether attempts of a later phase are running, although lost output must be produced again first. They
    /// may occupy the slots of all other workers, so a task must not wait for one of these.
    pub fn is_repeating_phase(&self) -> bool {
        self.running.last_key_value().is_some_and(|(attempt, _)| attempt.task.phase > self.phase())
    }

    /// Returns the tasks that can be assigned now, in order.
    pub fn ready(&self) -> impl Iterator<Item = TaskId> {
        self.idle(self.phase())
    }

    /// Returns the tasks of a phase that are neither running nor done, in order.
    pub(super) fn idle(&self, phase: Phase) -> impl Iterator<Item = TaskId> {
        let first = TaskId { phase, index: 0 };
        let last = TaskId { phase, index: u32::MAX };
        self.idle.range(first..=last).copied()
    }

    /// Returns the running attempts and their workers.
    pub fn running(&self) -> impl Iterator<Item = (Attempt, WorkerIncarnation)> {
        self.running.iter().map(|(attempt, incarnation)| (*attempt, *incarnation))
    }

    /// Returns the worker that runs this attempt, if it is running.
    pub fn runner(&self, attempt: Attempt) -> Option<WorkerIncarnation> {
        self.running.get(&attempt).copied()
    }

    /// Returns the running attempts of a task.
    pub fn running_of(&self, task: TaskId) -> impl Iterator<Item = (Attempt, WorkerIncarnation)> {
        let first = Attempt { task, number: 0 };
        let last = Attempt { task, number: u32::MAX };
        self.running.range(first..=last).map(|(attempt, incarnation)| (*attempt, *incarnation))
    }

    /// Returns whether all tasks are done and the job has not failed.
    pub fn succeeded(&self) -> bool {
        Phase::ALL.into_iter().all(|phase| self.is_done(phase))
            && !matches!(self.outcome, Some(Outcome::Failed { .. } | Outcome::Cancelled))
    }

    /// Returns how the job ended, or `None` if it is running or its output is waiting to be collected.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref()
    }
}
