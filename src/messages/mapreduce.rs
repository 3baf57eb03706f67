//! MapReduce requests: from users and workers to the coordinator, and between workers.
//!
//! The coordinator runs on the leader of the shard that the request names, so clients find it the way they find that
//! leader. All requests are idempotent: a token identifies a job, a report contains the worker's complete state, and
//! repeating any other request has no further effect.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::logic::mapreduce::coordinator::JobStatus;
pub use crate::logic::mapreduce::extent::Extent;
use crate::logic::mapreduce::job::{Attempt, Form, Output, Plan, Setup};
use crate::logic::mapreduce::naming::Naming;
use crate::logic::mapreduce::problems::FileProblems;
use crate::logic::mapreduce::record::{JobEvent, JobId, WorkerId};
use crate::logic::mapreduce::report::{OutputPart, Report, Work, WorkerOutputs};
use crate::logic::mapreduce::split::Split;

/// Maximum number of bytes of task output in a response.
pub const MAX_CHUNK: u32 = 1 << 20;

/// Maximum number of outputs in one [`MapReduceRequest::Extents`], and of pieces in one [`MapReduceRequest::Fetch`].
pub const MAX_OUTPUTS: usize = 10_000;

/// A MapReduce request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapReduceRequest {
    /// To the coordinator: run a job.
    Submit {
        /// Drawn at random by the submitter. Submitting the same token again returns the same job.
        token: u64,
        /// The job and its splits.
        plan: Box<Plan>,
    },
    /// To the coordinator: list the jobs.
    Jobs,
    /// To the coordinator: return the status of a job.
    Status {
        /// The job.
        job: JobId,
    },
    /// To the coordinator: return the journal of a job.
    History {
        /// The job.
        job: JobId,
        /// The number of events to skip.
        skip: u64,
    },
    /// To the coordinator: cancel a job.
    Cancel {
        /// The job.
        job: JobId,
    },
    /// To the coordinator: return the locations and checksums of the output files.
    Parts {
        /// The job.
        job: JobId,
    },
    /// To the coordinator: an output file is damaged or cannot be fetched, and must be produced again.
    Missing {
        /// The task attempt that produced it.
        work: Work,
        /// The error.
        why: String,
    },
    /// To the coordinator: the user has fetched the output, so the workers may delete it.
    Collected {
        /// The job.
        job: JobId,
    },
    /// To the coordinator: store a chunk of the [files](crate::logic::mapreduce::shipped) of a job that will be
    /// submitted.
    Upload {
        /// The ID of the upload.
        upload: u64,
        /// The number of the chunk, from 0.
        chunk: u32,
        /// The contents.
        bytes: Bytes,
    },
    /// From a worker to the coordinator: return a chunk of the files of a job.
    Download {
        /// The ID of the upload.
        upload: u64,
        /// The number of the chunk.
        chunk: u32,
    },
    /// To the coordinator: list the workers.
    Workers,
    /// From a worker to the coordinator: the worker's complete state. The coordinator responds as soon as it has orders
    /// for the worker, or after a timeout.
    Report(Box<Report>),
    /// To a worker: return where a partition is in these map outputs, or how long these outputs are.
    Extents {
        /// The job.
        job: JobId,
        /// The partition. `None`: the whole output.
        partition: Option<u32>,
        /// At most [`MAX_OUTPUTS`] finished attempts.
        outputs: Vec<Attempt>,
    },
    /// To a worker: return pieces of task output.
    Fetch {
        /// The job.
        job: JobId,
        /// At most [`MAX_OUTPUTS`] pieces with at most [`MAX_CHUNK`] bytes in total.
        pieces: Vec<Piece>,
    },
}

impl MapReduceRequest {
    /// Returns whether the request is for a worker rather than the coordinator.
    pub fn is_for_worker(&self) -> bool {
        matches!(self, MapReduceRequest::Extents { .. } | MapReduceRequest::Fetch { .. })
    }

    /// Returns whether the request may change state that users see. An upload has no effect until a job refers to it.
    pub fn has_effect(&self) -> bool {
        use MapReduceRequest::{Cancel, Collected, Missing, Report, Submit};
        matches!(self, Submit { .. } | Cancel { .. } | Missing { .. } | Collected { .. } | Report(_))
    }
}

/// The response to a successful MapReduce request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapReduceReply {
    /// To `Submit`.
    Submitted {
        /// The job's number.
        job: JobId,
    },
    /// To `Jobs`, oldest first.
    Jobs(Vec<JobSummary>),
    /// To `Status`.
    Status(Box<JobSummary>),
    /// To `History`: the next events in write order, with the time of each in milliseconds since the Unix epoch.
    History {
        /// The events.
        records: Vec<(u64, JobEvent)>,
        /// Whether there are more.
        more: bool,
    },
    /// To `Parts`.
    Parts {
        /// One per reducer, in order. Empty while the job runs, once its output was collected or deleted, and if the
        /// workers write to the output directory themselves.
        parts: Vec<OutputPart>,
        /// The format of the files, which determines their names.
        form: Form,
    },
    /// To `Cancel`, `Missing`, `Collected`, `Upload`.
    Done,
    /// To `Workers`.
    Workers(Vec<WorkerSummary>),
    /// To `Report`.
    Orders(Box<TaskOrders>),
    /// To `Extents`, in order; `None` for an output that does not exist.
    Extents(Vec<Option<Extent>>),
    /// To `Fetch`.
    Chunk {
        /// The bytes of all pieces, one after the other.
        bytes: Bytes,
    },
    /// To `Fetch`: these outputs do not exist, or are shorter.
    Gone(Vec<Attempt>),
    /// To `Extents` and `Fetch`: too many requests wait for the worker's disk. Try again later.
    Busy {
        /// The number of requests that the worker has served. If it increases, the worker makes progress.
        served: u64,
    },
    /// To `Download`.
    Downloaded {
        /// The contents of the chunk. Empty if it does not exist.
        bytes: Bytes,
    },
    /// To `Parts`, if the form alone does not determine the names of the files.
    NamedParts {
        /// As in `Parts`.
        parts: Vec<OutputPart>,
        /// The names of the files.
        naming: Naming,
    },
}

/// The summary of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSummary {
    /// Its number.
    pub job: JobId,
    /// The name that the user chose.
    pub name: String,
    /// Where the user wants the output.
    pub output: Output,
    /// When it was submitted, in milliseconds since the Unix epoch.
    pub submitted_ms: u64,
    /// Files in input directories, and matches of patterns, that could not be read when the job was submitted.
    pub skipped: FileProblems,
    /// The status of the job.
    pub status: JobStatus,
}

/// The summary of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSummary {
    /// The worker.
    pub worker: WorkerId,
    /// The address that serves its output.
    pub address: String,
    /// The number of attempts that the worker runs at once; 0 while the worker gets no tasks because it cannot exchange
    /// output with other workers.
    pub slots: u32,
}

/// The coordinator's orders for a worker, with everything needed to carry them out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOrders {
    /// The fencing token of the coordinator. A worker ignores orders with a lower token than it has seen. 0: a later
    /// report of the same worker overtook this one, so this response contains no orders and acknowledges nothing.
    /// Any other value acknowledges the finished attempts in the report.
    pub token: u64,
    /// Attempts to start.
    pub start: Vec<Order>,
    /// The setup of each job that is new to the worker.
    pub setups: Vec<(JobId, Setup)>,
    /// Attempts to stop, because their result is no longer needed.
    pub stop: Vec<Work>,
    /// Where the map outputs are, for each job with a reduce task in `start`.
    pub sources: Vec<(JobId, Vec<WorkerOutputs>)>,
    /// Jobs whose files the worker may delete. If the workers share the output directory of a job, it is included, so
    /// that the unfinished files in it are deleted, too.
    pub forget: Vec<(JobId, Option<Output>)>,
}

/// An attempt to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The attempt.
    pub work: Work,
    /// Its input.
    pub input: TaskInput,
}

/// The input of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskInput {
    /// The input of a map task.
    Split(Split),
    /// The input of a reduce task: its partition of all map outputs, whose locations are in [`TaskOrders::sources`].
    Partition,
    /// The input of the commit task: the number of the accepted attempt of each task that writes output, in order.
    Accepted(Vec<u32>),
}

/// A piece of a task's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The attempt that produced the output.
    pub attempt: Attempt,
    /// The offset of the first byte.
    pub offset: u64,
    /// The length in bytes.
    pub length: u32,
}
