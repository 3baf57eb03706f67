//! The output of a job in an object store, which has no rename.
//!
//! ```text
//! out/_attempts/3f9c21d07b5e8a64-claim        the job may write here
//! out/_attempts/3f9c21d07b5e8a64-reduce-0.1   names the open upload of an attempt
//! out/_attempts/unfinished                    a job has ended after it had published some of its parts
//! out/part-r-00000                            the completed upload of the accepted attempt
//! out/_SUCCESS                                completed last
//! ```
//!
//! An attempt uploads its file under the final name, but leaves the multipart upload open, so no object appears. The
//! commit completes the uploads of the accepted attempts, and aborts all others. A store may drop an open upload at any
//! time, so a job writes like this only to an empty prefix, and a task whose upload is gone runs again.
//!
//! Begin reading at `BucketOutput`, and then `commit`. The `replacement` module explains `--overwrite`.
//!
//! Invariants:
//!
//! * Objects of the output appear only by the completion of an upload, which works once, and not after an abort. So a
//!   worker that returns late cannot change this output, nor the output of a later job.
//! * An attempt first records its upload, and then checks the claim. The cleanup deletes the claim, and then looks for
//!   records again. So one of the two aborts the upload.
//! * The claim stays until the job has ended or is revoked. So a `_SUCCESS` beside the claim belongs to this job.
//! * While there are parts without `_SUCCESS`, `_attempts` is not empty, so other jobs refuse to read them.

mod commit;
mod copying;
mod open_uploads;
mod records;
mod replacement;
#[cfg(test)]
mod tests;

use std::fs;

use self::records::{Session, Success, Upload, is_attempts};
use super::csv_output::{self, FILES_WITH_HEADER};
use super::run_file::cannot_write;
use super::task::{Control, TaskOutput};
use crate::logic::counters::{OUTPUT_RECORDS, TASK};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Attempt, Job, Output, Phase, SUCCESS, Setup, TaskId};
use crate::logic::split::is_url;
use crate::logic::stores::StoreVariables;

pub use self::copying::Replaced;
pub use self::replacement::Replacement;

/// The output of a job in an object store.
#[derive(Clone, Debug)]
pub struct BucketOutput {
    url: String,
    job: u64,
    variables: StoreVariables,
    /// Whether a client of 0.7.0 completes the uploads itself.
    is_published_by_client: bool,
}

impl BucketOutput {
    /// Returns the output of a planned job, if it is in a store. It sends no request.
    pub fn of(job: &Job) -> Option<Self> {
        let is_published_by_client = job.options.replaces_objects;
        Some(Self { variables: StoreVariables::of(job), is_published_by_client, ..Self::at(&job.output)? })
    }

    /// Like [`of`](Self::of), but only the environment of this process configures the store.
    pub fn at(output: &Output) -> Option<Self> {
        let job = output.shared.filter(|_| is_url(&output.directory))?;
        Some(Self::new(&output.directory, job))
    }

    fn new(url: &str, job: u64) -> Self {
        let url = url.trim_end_matches('/').to_owned();
        Self { url, job, variables: StoreVariables::default(), is_published_by_client: false }
    }

    /// Claims the output, before the job starts.
    pub fn create(&self, has_input: bool) -> Result<(), TaskFailure> {
        if let Some(replacement) = self.replacement() {
            return replacement.begin(has_input);
        }
        let control = Control::default();
        let session = self.open(&control)?;
        check_is_free(&session)?;
        // If two jobs start at once, at least one sees the other when it checks again after writing its claim.
        session.write_claim().and_then(|()| check_is_free(&session)).inspect_err(|_| {
            // Report the first error.
            let _ = session.clean_up();
        })
    }

    /// Checks that this process reaches the output, and that the job may still write there.
    pub fn check(&self, control: &Control) -> Result<(), TaskFailure> {
        self.open(control)?.claim().map(drop)
    }

    /// Uploads the file of an attempt without making it visible, and deletes the file.
    pub fn stage(
        &self,
        setup: &Setup,
        attempt: Attempt,
        output: &TaskOutput,
        control: &Control,
    ) -> Result<(), TaskFailure> {
        let name = setup.job.naming().file_name(attempt.task);
        let counters = &output.result.counters;
        let header =
            (counters.get(TASK, FILES_WITH_HEADER) > 0).then(|| csv_output::header(&output.path, &name));
        let header = header.transpose().map_err(|error| cannot_write(&output.path, &error))?;
        let mut upload =
            Upload { name, lines: counters.get(TASK, OUTPUT_RECORDS), header, ..Upload::default() };
        let record = attempt.to_string();
        let staged = self.open(control)?.upload_file(&record, &output.path, &mut upload);
        // If this fails, the file is removed later with its parent directory.
        let _ = fs::remove_file(&output.path);
        if staged.is_err() && !upload.id.is_empty() {
            // The upload may have failed because the task was cancelled, so the cleanup uses a fresh `Control`.
            let _ = self.open(&Control::default())?.discard(&record, &upload);
        }
        staged
    }

    /// Publishes the parts of the accepted attempts, and then `_SUCCESS`. Several workers may do this at once, and
    /// repeat it after a crash.
    ///
    /// # Errors
    /// With `Cause::Lost` and the numbers of their tasks, if the store has dropped some of the uploads.
    pub fn commit(&self, accepted: &[Attempt], control: &Control) -> Result<(), TaskFailure> {
        let session = self.open(control)?;
        let attempts: Vec<String> = accepted.iter().map(Attempt::to_string).collect();
        let committed = if self.is_published_by_client {
            open_uploads::accept(&session, attempts)
        } else {
            session.commit(&attempts)
        };
        committed.map_err(|mut failure| {
            if failure.cause == Cause::Machine {
                failure.message += "; if the job has failed, run it again with --overwrite";
            }
            failure
        })
    }

    /// Returns the URLs of the parts of a job that has succeeded, or `None` unless its whole output is in place.
    pub fn written_parts(&self, control: &Control) -> Result<Option<Vec<String>>, TaskFailure> {
        let (session, expected) = match self.replacement() {
            Some(replacement) => (replacement.target.open(control)?, Success::Of(self.job)),
            None => (self.open(control)?, Success::Unlabelled),
        };
        (session.success()? == expected).then(|| session.part_urls()).transpose()
    }

    /// Aborts the uploads of a job that has ended, and deletes its records. It changes no object of the output, and
    /// keeps a complete output that has yet to replace an earlier one.
    ///
    /// Several processes may do this at once. It does not affect a later job with the same URL.
    pub fn clean_up(&self) -> Result<(), TaskFailure> {
        if let Some(replacement) = self.replacement() {
            return replacement.revoke().map(drop);
        }
        let control = Control::default();
        let session = self.open(&control)?;
        if open_uploads::is_accepted(&session)? { Ok(()) } else { session.clean_up() }
    }
}

/// Returns the attempts that write the output of a job. `numbers` has the accepted attempt number of each task.
pub fn accepted_attempts(setup: &Setup, numbers: &[u32]) -> Vec<Attempt> {
    let phase = if setup.is_map_only() { Phase::Map } else { Phase::Reduce };
    let attempt = |(number, index): (&u32, u32)| Attempt { task: TaskId { phase, index }, number: *number };
    numbers.iter().zip(0..).map(attempt).collect()
}

/// Checks that a prefix has neither objects nor the records of other jobs.
fn check_is_free(session: &Session<'_>) -> Result<(), TaskFailure> {
    let entries = session.entries()?;
    session.check_is_prefix()?;
    let has_other_jobs = session.records()?.iter().any(|(job, _)| *job != session.job);
    if !has_other_jobs && entries.iter().all(|(name, _)| is_attempts(name)) {
        return Ok(());
    }
    let state = if entries.iter().any(|(name, _)| name == SUCCESS) {
        "(it contains the output of a job); replace it with --overwrite,"
    } else if has_other_jobs || session.is_marked_unfinished()? {
        "(a job still writes there, or did not finish); if that job has ended, use --overwrite,"
    } else {
        "(it contains no complete output); remove it"
    };
    Err(TaskFailure::permanent(format!(
        "the output {} already exists {state} or choose another one",
        session.url
    )))
}
