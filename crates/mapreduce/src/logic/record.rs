//! The events in the life cycle of a job. Its state is a function of these events.
//!
//! A coordinator records an event before it acts on it. So a new coordinator can restore the state from the records.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::counters::Counters;
use super::failure::TaskFailure;
use super::job::Attempt;
use super::problems::FileProblems;

/// The ID of a job. IDs increase, and are not reused while data of the job exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub u64);

/// The ID of a worker. It is drawn at random when the worker's directory is created, and stored there. So it identifies
/// the task output in that directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WorkerId(pub u64);

/// One run of a worker process. Its attempts end with it, but its finished output remains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WorkerIncarnation {
    /// The worker.
    pub worker: WorkerId,
    /// The number of the process, drawn at random when it started.
    pub boot: u64,
}

/// The result of a finished attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskResult {
    /// The size of its output in bytes.
    pub bytes: u64,
    /// The XXH3 checksum (64 bits) of its output. For map output, it covers the checksums of the blocks, and workers of
    /// 0.8.0 report 0.
    pub checksum: u64,
    /// Its counters.
    pub counters: Counters,
    /// Damaged input files, of which it used only the beginning.
    pub damaged: FileProblems,
    /// The counters whose value is negative, with their absolute values. They are not in `counters`.
    #[serde(default, skip_serializing_if = "Counters::is_empty")]
    pub negative_counters: Counters,
    /// The end of the standard error of its commands, without the lines for the reporter.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stderr: String,
}

/// The amount of standard error that is kept for an attempt, in bytes.
pub(crate) const STDERR_BYTES: usize = 2 << 10;

/// Removes all but the last `bytes` bytes of a text.
pub(crate) fn keep_end(text: &mut String, bytes: usize) {
    if text.len() > bytes {
        *text = text[text.ceil_char_boundary(text.len() - bytes)..].to_owned();
    }
}

/// An event in the life cycle of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobEvent {
    /// An attempt was assigned to a worker.
    Started {
        /// The attempt. Its number is the next one of its task.
        attempt: Attempt,
        /// The worker that runs it.
        by: WorkerIncarnation,
    },
    /// An attempt finished as the first one of its task. Only its output counts.
    Done {
        /// The attempt.
        attempt: Attempt,
        /// Its result.
        result: TaskResult,
    },
    /// An attempt failed.
    Failed {
        /// The attempt.
        attempt: Attempt,
        /// The cause.
        failure: TaskFailure,
    },
    /// An attempt was lost through no fault of its own, because its worker died or its input was lost.
    Lost {
        /// The attempt.
        attempt: Attempt,
        /// The cause.
        why: String,
    },
    /// The output of a finished task was lost, so the task must run again.
    Reopened {
        /// The attempt that produced the output.
        attempt: Attempt,
        /// The cause.
        why: String,
    },
    /// The user cancelled the job, or its output was not collected in time.
    Cancelled,
    /// The output was collected. Workers may delete the data of the job.
    Collected,
}

impl JobEvent {
    /// Returns the attempt that the event is about, if any.
    pub fn attempt(&self) -> Option<Attempt> {
        match self {
            JobEvent::Started { attempt, .. }
            | JobEvent::Done { attempt, .. }
            | JobEvent::Failed { attempt, .. }
            | JobEvent::Lost { attempt, .. }
            | JobEvent::Reopened { attempt, .. } => Some(*attempt),
            JobEvent::Cancelled | JobEvent::Collected => None,
        }
    }
}

/// The error for an event that is not valid in the current state of the job. It has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the event does not match the state of the job")]
pub struct InvalidEvent;

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{:08x}", self.0 >> 32)
    }
}
