//! Methods for MapReduce jobs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{StreamExt, TryStreamExt, iter};

use super::{Client, unexpected_response};
#[cfg(feature = "server")]
use crate::actors::mapreduce::worker::CallCoordinator;
use crate::logic::clerk_error::ClerkError;
use crate::logic::mapreduce::job::{Form, Plan};
use crate::logic::mapreduce::naming::Naming;
use crate::logic::mapreduce::record::{JobEvent, JobId};
use crate::logic::mapreduce::report::{OutputPart, Work};
use crate::logic::mapreduce::shipped::CHUNK_BYTES;
use crate::messages::call::Action;
use crate::messages::client::Answer;
use crate::messages::mapreduce::{JobSummary, MapReduceReply, MapReduceRequest, WorkerSummary};

/// The maximum number of chunks of an upload that are sent at the same time.
const MAX_CHUNKS_IN_FLIGHT: usize = 4;

impl Client {
    /// Uploads the files of a job before it is submitted.
    /// [`JobFiles::pack`](crate::mapreduce::job_files::JobFiles::pack) returns their contents, and the list that
    /// belongs into the [`Setup`](crate::logic::mapreduce::job::Setup) of the job. It is safe to retry.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn upload_files(&self, upload: u64, contents: &Bytes) -> Result<(), ClerkError> {
        let requests = (0..contents.len()).step_by(CHUNK_BYTES).zip(0..).map(|(from, chunk)| {
            let bytes = contents.slice(from..contents.len().min(from + CHUNK_BYTES));
            self.mapreduce(MapReduceRequest::Upload { upload, chunk, bytes })
        });
        iter(requests).buffer_unordered(MAX_CHUNKS_IN_FLIGHT).try_for_each(async |_| Ok(())).await
    }

    /// Submits a job. `token` should be drawn at random. Submitting the same token again returns the same job, so it is
    /// safe to retry.
    ///
    /// # Errors
    /// See [`ClerkError`]. [`Invalid`](ClerkError::Invalid) if the job cannot run.
    pub async fn submit_job(&self, token: u64, plan: Plan) -> Result<JobId, ClerkError> {
        match self.mapreduce(MapReduceRequest::Submit { token, plan: Box::new(plan) }).await? {
            MapReduceReply::Submitted { job } => Ok(job),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns all known jobs, oldest first.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn jobs(&self) -> Result<Vec<JobSummary>, ClerkError> {
        match self.mapreduce(MapReduceRequest::Jobs).await? {
            MapReduceReply::Jobs(jobs) => Ok(jobs),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the status of a job.
    ///
    /// # Errors
    /// See [`ClerkError`]. [`Invalid`](ClerkError::Invalid) if the job does not exist.
    pub async fn job(&self, job: JobId) -> Result<JobSummary, ClerkError> {
        match self.mapreduce(MapReduceRequest::Status { job }).await? {
            MapReduceReply::Status(summary) => Ok(*summary),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the events of a job, with their times in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// As for [`job`](Self::job).
    #[doc(hidden)]
    pub async fn job_history(&self, job: JobId) -> Result<Vec<(u64, JobEvent)>, ClerkError> {
        let mut history = Vec::new();
        loop {
            let skip = history.len() as u64;
            let reply = self.mapreduce(MapReduceRequest::History { job, skip }).await?;
            let MapReduceReply::History { records, more } = reply else { return Err(unexpected_response()) };
            let more = more && !records.is_empty();
            history.extend(records);
            if !more {
                return Ok(history);
            }
        }
    }

    /// Cancels a job. If the job has ended, it keeps its state, but the workers may delete its output.
    ///
    /// # Errors
    /// As for [`job`](Self::job).
    pub async fn cancel_job(&self, job: JobId) -> Result<(), ClerkError> {
        self.mapreduce(MapReduceRequest::Cancel { job }).await.map(drop)
    }

    /// Returns the locations and checksums of the job's output files, in order, and their format. Empty while the job
    /// runs.
    ///
    /// # Errors
    /// As for [`job`](Self::job).
    #[doc(hidden)]
    pub async fn job_parts(&self, job: JobId) -> Result<(Vec<OutputPart>, Form), ClerkError> {
        self.job_named_parts(job).await.map(|(parts, naming)| (parts, naming.form))
    }

    /// Like [`job_parts`](Self::job_parts), with the names of the files, which also depend on their compression.
    ///
    /// # Errors
    /// As for [`job`](Self::job).
    pub(crate) async fn job_named_parts(&self, job: JobId) -> Result<(Vec<OutputPart>, Naming), ClerkError> {
        match self.mapreduce(MapReduceRequest::Parts { job }).await? {
            MapReduceReply::Parts { parts, form } => Ok((parts, form.into())),
            MapReduceReply::NamedParts { parts, naming } => Ok((parts, naming)),
            _ => Err(unexpected_response()),
        }
    }

    /// Reports that an output file is damaged or cannot be fetched, so that its task runs again.
    ///
    /// # Errors
    /// See [`ClerkError`].
    #[doc(hidden)]
    pub async fn job_part_missing(&self, work: Work, why: impl Into<String>) -> Result<(), ClerkError> {
        self.mapreduce(MapReduceRequest::Missing { work, why: why.into() }).await.map(drop)
    }

    /// Reports that the output was collected, so that the workers may delete it.
    ///
    /// # Errors
    /// As for [`job`](Self::job).
    #[doc(hidden)]
    pub async fn job_collected(&self, job: JobId) -> Result<(), ClerkError> {
        self.mapreduce(MapReduceRequest::Collected { job }).await.map(drop)
    }

    /// Returns the workers that have reported to the coordinator recently.
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn workers(&self) -> Result<Vec<WorkerSummary>, ClerkError> {
        match self.mapreduce(MapReduceRequest::Workers).await? {
            MapReduceReply::Workers(workers) => Ok(workers),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the timeout of a call.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Returns a function that sends the requests of a worker to the coordinator.
    #[cfg(feature = "server")]
    pub(crate) fn coordinator(&self) -> CallCoordinator {
        let client = self.clone();
        Arc::new(move |request| {
            let client = client.clone();
            Box::pin(async move { client.mapreduce(request).await.map_err(|error| error.to_string()) })
        })
    }

    async fn mapreduce(&self, request: MapReduceRequest) -> Result<MapReduceReply, ClerkError> {
        match self.call(Action::MapReduce(request)).await? {
            Answer::MapReduce(reply) => Ok(reply),
            _ => Err(unexpected_response()),
        }
    }
}
