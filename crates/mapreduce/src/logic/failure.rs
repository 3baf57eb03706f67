//! Why tasks fail, classified by how the coordinator reacts.

use serde::{Deserialize, Serialize};

/// The failure of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct TaskFailure {
    /// Determines what happens next.
    pub cause: Cause,
    /// The error, its location, and what the user can do about it.
    pub message: String,
}

/// For the released functions whose error is a message for the user.
#[doc(hidden)]
impl From<TaskFailure> for String {
    fn from(failure: TaskFailure) -> Self {
        failure.message
    }
}

/// The cause of a failure, which determines whether the task is retried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The task was told to stop. This does not count as a failure.
    Cancelled,
    /// No attempt on this worker can succeed, because the input or the job is invalid. The job fails immediately,
    /// unless there is another worker on which the task has not failed yet.
    Permanent,
    /// The mapper, combiner or reducer failed or made no progress, or its input was refused. Another attempt may
    /// succeed, but waiting does not help.
    Function,
    /// No task of the job can run on this worker. Other workers run them.
    Unsuitable,
    /// A problem of this machine or of the storage, for example a full disk or an outage. An attempt on another
    /// machine, or a later one, may succeed.
    Machine,
    /// The output of map tasks is unreadable or damaged. These tasks run again.
    Lost {
        /// The numbers of the map tasks.
        maps: Vec<u32>,
    },
}

impl TaskFailure {
    /// Creates a failure.
    pub fn new(cause: Cause, message: impl Into<String>) -> Self {
        Self { cause, message: message.into() }
    }

    /// Creates a failure that no further attempt on this worker can avoid.
    pub fn permanent(message: impl Into<String>) -> Self {
        Self::new(Cause::Permanent, message)
    }

    /// Creates a failure of a function.
    pub fn function(message: impl Into<String>) -> Self {
        Self::new(Cause::Function, message)
    }

    /// Creates a failure of this machine.
    pub fn machine(message: impl Into<String>) -> Self {
        Self::new(Cause::Machine, message)
    }

    /// Creates the result of a task that was told to stop.
    pub fn cancelled() -> Self {
        Self::new(Cause::Cancelled, "the task was cancelled")
    }

    /// Lets other workers try after an input could not be opened. They may have other credentials, or another copy.
    pub(crate) fn of_this_worker(self) -> Self {
        if self.cause == Cause::Permanent { Self::function(self.message) } else { self }
    }

    /// Creates a failure because the output of a map task is unavailable.
    pub fn lost(map: u32, message: impl Into<String>) -> Self {
        Self::new(Cause::Lost { maps: vec![map] }, message)
    }
}
