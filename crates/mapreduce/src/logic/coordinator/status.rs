//! The status of a job, for users.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Coordinator, Entry, FailingWorker, Wait};
use crate::logic::counters::Counters;
use crate::logic::job::{Attempt, Phase, TaskId};
use crate::logic::problems::FileProblems;
use crate::logic::record::{JobId, WorkerId};
use crate::logic::table::{MAX_LOSSES, Outcome, Table};

/// The state of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// Tasks are running, or waiting for a slot.
    #[default]
    Running,
    /// All tasks are done. The workers keep the output until it is collected, or have written it to its directory.
    Succeeded,
    /// The output was collected, and the workers have deleted their data.
    Collected,
    /// A task failed too often, or cannot succeed.
    Failed {
        /// The last attempt.
        attempt: Attempt,
        /// Its error.
        why: String,
    },
    /// The user cancelled the job, or its output was not collected in time.
    Cancelled,
    /// The coordinator cannot read the plan or the records of the job, because a newer version wrote them, or because
    /// they are damaged. The job is not scheduled, and its files are kept.
    Unreadable {
        /// The error.
        why: String,
    },
}

impl JobState {
    /// Returns the name of the state.
    pub fn name(&self) -> &'static str {
        match self {
            JobState::Running => "running",
            JobState::Succeeded => "succeeded",
            JobState::Collected => "collected",
            JobState::Failed { .. } => "failed",
            JobState::Cancelled => "cancelled",
            JobState::Unreadable { .. } => "unreadable",
        }
    }
}

/// The progress of a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseProgress {
    /// The number of tasks.
    pub tasks: u32,
    /// The number of finished tasks.
    pub done: u32,
    /// The number of running attempts.
    pub running: u32,
    /// The number of failed attempts.
    pub failures: u32,
    /// The number of attempts that were lost, for example with their worker.
    pub losses: u32,
    /// The number of all attempts.
    pub attempts: u32,
    /// The completed share, in thousandths.
    pub permille: u16,
}

/// An attempt that takes much longer than those of other tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Straggler {
    /// The attempt.
    pub attempt: Attempt,
    /// The worker that runs it.
    pub worker: WorkerId,
    /// Its runtime so far, in milliseconds.
    pub running_ms: u64,
    /// Its completed share, in thousandths.
    pub permille: u16,
}

/// The status of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    /// Its state.
    pub state: JobState,
    /// The map tasks.
    pub map: PhaseProgress,
    /// The reduce tasks.
    pub reduce: PhaseProgress,
    /// The commit task, if the workers write to the output directory themselves.
    #[serde(default)]
    pub commit: PhaseProgress,
    /// The size of the input in bytes.
    pub input_bytes: u64,
    /// The slowest running attempts.
    pub stragglers: Vec<Straggler>,
    /// The sum of the counters of all finished tasks. Empty while the job runs.
    pub counters: Counters,
    /// Damaged input files, of which these tasks used only the beginning. Empty while the job runs.
    pub damaged: FileProblems,
    /// The counters whose sum is negative, with their absolute values. They are not in `counters`.
    #[serde(default, skip_serializing_if = "Counters::is_empty")]
    pub negative_counters: Counters,
    /// What the commands of finished tasks wrote to standard error. Empty while the job runs.
    #[serde(default, skip_serializing_if = "StandardError::is_empty")]
    pub stderr: StandardError,
    /// Why tasks do not run at the moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<Wait>,
    /// The workers on which its tasks fail, although they succeed on others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_workers: Vec<FailingWorker>,
}

/// What the commands of finished tasks wrote to standard error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StandardError {
    /// The number of tasks that wrote something.
    pub tasks: u32,
    /// The end of what the first ones of each phase wrote, without repetitions. Empty in a list of jobs.
    pub ends: Vec<(Attempt, String)>,
}

impl StandardError {
    fn is_empty(&self) -> bool {
        self.tasks == 0
    }

    fn add(&mut self, attempt: Attempt, text: &str) {
        if text.is_empty() {
            return;
        }
        self.tasks += 1;
        let of_phase = || self.ends.iter().filter(|(other, _)| other.task.phase == attempt.task.phase);
        if of_phase().count() < MAX_STDERR_SHOWN && of_phase().all(|(_, other)| other != text) {
            self.ends.push((attempt, text.to_owned()));
        }
    }
}

impl JobStatus {
    /// Returns whether the job was cancelled after all of its tasks had finished.
    pub fn was_cancelled_after_success(&self) -> bool {
        self.state == JobState::Cancelled && self.phases().iter().all(|phase| phase.done == phase.tasks)
    }

    /// Returns the number of attempts that failed and were repeated.
    pub fn failures(&self) -> u32 {
        self.phases().iter().map(|phase| phase.failures).sum()
    }

    fn phases(&self) -> [PhaseProgress; 3] {
        [self.map, self.reduce, self.commit]
    }
}

/// The highest progress that is shown for a running attempt, in thousandths. Progress measures the input that was read,
/// and a command may read all its input long before it is done.
const MAX_RUNNING_PERMILLE: u16 = 900;
/// The maximum number of stragglers in a status.
const MAX_STRAGGLERS_SHOWN: usize = 8;
/// The maximum number of tasks of each phase whose standard error is in a status.
const MAX_STDERR_SHOWN: usize = 3;

impl Coordinator {
    /// Returns the status of a job, or `None` if the job is unknown.
    pub fn status(&self, job: JobId) -> Option<JobStatus> {
        let Some(entry) = self.jobs.get(&job) else {
            let state = self.unreadable.get(&job)?.clone();
            return Some(JobStatus { state, ..JobStatus::default() });
        };
        let state = state(entry);
        let totals = match state {
            JobState::Running => JobStatus::default(),
            _ => entry.totals.get_or_init(|| sum(&entry.table)).clone(),
        };
        let slow =
            entry.tracker.stragglers(entry.table.phase(), self.now, self.timeouts.straggler_min_runtime);
        let stragglers = slow.into_iter().filter_map(|attempt| {
            let tracked = entry.tracker.get(attempt)?;
            let running = self.now.saturating_sub(tracked.started).as_millis();
            Some(Straggler {
                attempt,
                worker: entry.table.runner(attempt)?.worker,
                running_ms: u64::try_from(running).unwrap_or(u64::MAX),
                permille: tracked.progress.permille.min(MAX_RUNNING_PERMILLE),
            })
        });
        let [map, reduce, commit] = Phase::ALL.map(|phase| phase_progress(entry, phase));
        Some(JobStatus {
            failing_workers: self.failing_workers(entry, &state),
            state,
            map,
            reduce,
            commit,
            input_bytes: entry.spec.input_bytes,
            stragglers: stragglers.take(MAX_STRAGGLERS_SHOWN).collect(),
            waiting: self.waits(job, &entry.table),
            ..totals
        })
    }
}

fn phase_progress(Entry { table, tracker, .. }: &Entry, phase: Phase) -> PhaseProgress {
    let tasks = table.tasks(phase);
    let running: Vec<Attempt> =
        table.running().map(|(attempt, _)| attempt).filter(|a| a.task.phase == phase).collect();
    let done = table.done(phase);
    // Of several attempts of a task, only the furthest one counts.
    let mut shares: BTreeMap<TaskId, u16> = BTreeMap::new();
    for attempt in &running {
        let share = shares.entry(attempt.task).or_default();
        *share = tracker.get(*attempt).map_or(0, |tracked| tracked.progress.permille).max(*share);
    }
    let partial: u64 = shares.into_values().map(|share| u64::from(share.min(MAX_RUNNING_PERMILLE))).sum();
    let all = (tasks.len() as u64).max(1) * 1000;
    let so_far = if tasks.is_empty() { all } else { u64::from(done) * 1000 + partial };
    PhaseProgress {
        tasks: u32::try_from(tasks.len()).unwrap_or(u32::MAX),
        done,
        running: u32::try_from(running.len()).unwrap_or(u32::MAX),
        failures: tasks.iter().map(|task| task.failures).sum(),
        losses: tasks.iter().map(|task| task.losses).sum(),
        attempts: tasks.iter().map(|task| task.attempts).sum(),
        permille: u16::try_from((so_far * 1000 / all).min(1000)).unwrap_or(1000),
    }
}

/// Returns a status with only the sum of the results of all finished tasks.
fn sum(table: &Table) -> JobStatus {
    let mut totals = JobStatus::default();
    let mut decrements = Counters::default();
    for (attempt, done) in Phase::ALL.into_iter().flat_map(|phase| table.finished(phase)) {
        totals.counters.merge(&done.result.counters);
        for (group, name, amount) in done.result.negative_counters.iter() {
            totals.counters.add(group, name, 0);
            decrements.add(group, name, amount);
        }
        totals.damaged.merge(&done.result.damaged);
        totals.stderr.add(attempt, &done.result.stderr);
    }
    totals.negative_counters = totals.counters.subtract(&decrements);
    totals
}

fn state(entry: &Entry) -> JobState {
    let table = &entry.table;
    let was_lost = |task| table.task(task).is_some_and(|task| task.losses >= MAX_LOSSES);
    match table.outcome() {
        // Unlike a failure, a loss does not name the input.
        Some(Outcome::Failed { attempt, why }) if was_lost(attempt.task) => {
            JobState::Failed { attempt: *attempt, why: entry.with_input(attempt.task, why) }
        }
        Some(Outcome::Failed { attempt, why }) => JobState::Failed { attempt: *attempt, why: why.clone() },
        Some(Outcome::Cancelled) => JobState::Cancelled,
        Some(Outcome::Collected) => JobState::Collected,
        Some(Outcome::Committed) => JobState::Succeeded,
        None if table.succeeded() => JobState::Succeeded,
        None => JobState::Running,
    }
}
