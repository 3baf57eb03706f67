//! The messages between workers and the coordinator.
//!
//! A worker repeatedly reports its complete state, and the coordinator responds with everything that the worker should
//! do. Neither relies on earlier messages, so lost, repeated or late messages do no harm.

use serde::{Deserialize, Serialize};

use super::failure::{Cause, TaskFailure};
use super::job::{Attempt, TaskId};
use super::record::{JobId, TaskResult, WorkerId, WorkerIncarnation};
use quorate_logic::features::Level;

/// Identifies an attempt among those of all jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Work {
    /// The job.
    pub job: JobId,
    /// The attempt.
    pub attempt: Attempt,
}

/// The progress of an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Increases whenever the attempt makes progress.
    pub steps: u64,
    /// The completed share in thousandths, as far as it is known.
    pub permille: u16,
    /// The number of input bytes read.
    pub bytes: u64,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// It finished, and its output can be fetched from the worker.
    Done(TaskResult),
    /// It failed.
    Failed(TaskFailure),
    /// It could not fetch the output of map tasks.
    FetchFailed {
        /// The attempt that produced the output.
        map: Attempt,
        /// Other attempts whose output could not be fetched.
        #[serde(default)]
        more: Vec<Attempt>,
        /// Whether the output no longer exists, according to the worker that had it.
        gone: bool,
        /// The error.
        why: String,
    },
}

impl Ending {
    /// Returns the ending of a task that failed. If map output is lost, `sources` must contain the attempts that
    /// produced it.
    pub fn failed(failure: TaskFailure, sources: impl Iterator<Item = Attempt>) -> Self {
        let Cause::Lost { maps } = &failure.cause else { return Self::Failed(failure) };
        let lost: Vec<Attempt> = sources.filter(|source| maps.contains(&source.task.index)).collect();
        match &lost[..] {
            [] => Self::Failed(failure),
            [map, more @ ..] => {
                Self::FetchFailed { map: *map, more: more.to_vec(), gone: true, why: failure.message }
            }
        }
    }
}

impl From<TaskFailure> for Ending {
    fn from(failure: TaskFailure) -> Self {
        Self::Failed(failure)
    }
}

/// The complete state of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The worker and its current process.
    pub incarnation: WorkerIncarnation,
    /// The address that serves its task output: `host:port`.
    pub address: String,
    /// The maximum number of attempts that it runs at once.
    pub slots: u32,
    /// The running attempts.
    pub running: Vec<(Work, Progress)>,
    /// The running reduce attempts that could not fetch some map output. They keep the rest, and continue when they are
    /// ordered to start again, with new locations. Until then, other tasks can use their slots.
    #[serde(default)]
    pub waiting: Vec<Work>,
    /// Attempts that have ended and were not acknowledged yet, and why the waiting ones cannot continue.
    pub ended: Vec<(Work, Ending)>,
    /// Jobs whose data it stores.
    pub keeps: Vec<JobId>,
    /// Jobs whose setup it has, so that the response can omit it. Also the feature level of its program, as the number
    /// 2<sup>63</sup> + level, which no job has.
    pub knows: Vec<JobId>,
}

/// A report as workers and the coordinator use it. Programs build a [`Report`] from its fields, so new ones go here.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct WorkerReport {
    /// The state of the worker. Its `knows` has only jobs.
    pub state: Report,
    /// The feature level of the worker's program.
    pub level: Level,
}

/// The location of a task's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLocation {
    /// The attempt that produced it.
    pub attempt: Attempt,
    /// The worker that stores it.
    pub worker: WorkerId,
    /// The last known address of that worker. Empty if the worker has not reported to this coordinator.
    pub address: String,
}

/// A part of a job's output: one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPart {
    /// The location of the file.
    pub location: OutputLocation,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The XXH3 checksum (64 bits) of the file.
    pub checksum: u64,
}

/// The output of all map tasks of a job that a worker stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerOutputs {
    /// The worker.
    pub worker: WorkerId,
    /// Its last known address. Empty if the worker is lost.
    pub address: String,
    /// The indices of the map tasks, in order, each with the number of the attempt that produced the output.
    pub maps: Vec<(u32, u32)>,
}

impl WorkerOutputs {
    /// Returns the attempts that produced the outputs.
    pub fn attempts(&self) -> impl Iterator<Item = Attempt> {
        self.maps.iter().map(|(index, number)| Attempt { task: TaskId::map(*index), number: *number })
    }
}

/// What a worker should do. The response acknowledges the finished attempts in its report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    /// Attempts to start.
    pub start: Vec<Work>,
    /// Running attempts to stop, because their result is no longer needed.
    pub stop: Vec<Work>,
    /// Jobs whose data the worker may delete.
    pub forget: Vec<JobId>,
}
