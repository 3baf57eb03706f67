//! The client's part in writing a job's output to a bucket: completing `--overwrite`, and cleaning up.
//!
//! With `--overwrite`, the job writes to a *staged* output, which the client then puts in place of the earlier output.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::local::cancel_on_signals;
use crate::cli::output::warn;
use crate::cli::progress::Progress;
use crate::cli::text::{shell_word, size_text};
use crate::logic::mapreduce::coordinator::{JobState, JobStatus};
use crate::logic::mapreduce::failure::{Cause, TaskFailure};
use crate::logic::mapreduce::job::{Job, Output};
use crate::mapreduce::bucket_output::{BucketOutput, Replaced, Replacement};
use crate::mapreduce::task::Control;
use crate::messages::mapreduce::JobSummary;
use crate::node::exit::{self, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `mr status` and `mr list` wait for an object store, which they need for only one detail.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn failure(failure: TaskFailure) -> Failure {
    let code = match failure.cause {
        Cause::Machine => exit::UNAVAILABLE,
        Cause::Cancelled => exit::INTERRUPTED,
        _ => exit::REFUSED,
    };
    Failure::new(code, failure.message)
}

/// Returns the output location that the user named, even if the job writes to a staged output.
pub(super) fn place(output: &Output) -> String {
    let replacement = BucketOutput::at(output).and_then(|bucket| bucket.replacement());
    replacement.map_or_else(|| output.directory.clone(), |replacement| replacement.url().to_owned())
}

/// Returns the replacement that a job with `--overwrite` needs, if it has an earlier output in a bucket.
pub(super) fn prepare(job: &Job) -> Result<Option<Replacement>, Failure> {
    Replacement::prepare(job).map_err(failure)
}

/// Removes the records and the open uploads of a job that has ended.
pub(super) fn clean_up(bucket: Option<&BucketOutput>) {
    if let Some(Err(failure)) = bucket.map(BucketOutput::clean_up) {
        warn(format_args!("{failure}; the next job with --overwrite removes what is left"));
    }
}

/// Replaces the earlier output by the staged one, and returns the URLs of its parts.
pub(super) fn replace(replacement: &Replacement, has_input: bool) -> Result<Vec<PathBuf>, Failure> {
    let command = format!("`quorate mr collect {}`", shell_word(replacement.url()));
    let is_interrupted = cancel_on_signals()?;
    let progress = Progress::bar("replacing", 1000);
    let control = Control::default();
    let replaced = watch(
        || replacement.complete(has_input, &control),
        || {
            let done = control.progress();
            progress.set(done.permille.into(), size_text(done.bytes));
            if is_interrupted.load(Ordering::Relaxed) {
                control.cancel();
            }
        },
    );
    drop(progress);
    let Replaced { parts, has_emptied, cleanup_failure } = replaced.map_err(|mut error| {
        if error.cause == Cause::Cancelled {
            "interrupted".clone_into(&mut error.message);
        }
        if error.cause != Cause::Permanent {
            error.message += &format!("; the new output is kept, and {command} puts it in place");
        }
        failure(error)
    })?;
    if has_emptied {
        warn(format_args!(
            "the job has written nothing, so the parts in {} are now empty",
            replacement.url()
        ));
    }
    if let Some(error) = cleanup_failure {
        warn(format_args!("the output is complete, but a copy of it remains: {error}; {command} removes it"));
    }
    Ok(parts.into_iter().map(Into::into).collect())
}

/// Completes the replacement that was interrupted at a URL.
pub(super) fn finish(url: &str) -> Result<Vec<PathBuf>, Failure> {
    replace(&Replacement::find(url).map_err(failure)?, false)
}

/// Prevents the staged output of a successful job from replacing the earlier output.
pub(super) fn cancel(output: &Output) {
    let replacement = BucketOutput::at(output).and_then(|bucket| bucket.replacement());
    if let Some(Err(failure)) = replacement.map(|replacement| replacement.cancel()) {
        warn(format_args!("{failure}; `quorate mr collect` can still replace the earlier output"));
    }
}

/// Puts the output of a successful job in place if necessary, and returns its parts. Returns `None` if the output is
/// gone.
pub(super) fn collect(bucket: &BucketOutput, status: &JobStatus) -> Result<Option<Vec<PathBuf>>, Failure> {
    if let Some(replacement) = bucket.pending_replacement().map_err(failure)? {
        return replace(&replacement, status.input_bytes > 0).map(Some);
    }
    let parts = bucket.written_parts(&Control::default()).map_err(failure)?;
    Ok(parts.map(|parts| parts.into_iter().map(Into::into).collect()))
}

/// Returns for each job whether its output is where the user has asked for it. The cluster does not learn whether a
/// client has completed a replacement, so that is looked up in the bucket.
pub(super) fn are_written(jobs: &[JobSummary]) -> Vec<bool> {
    let control = Control::default();
    let is_written = |JobSummary { job, output, status, .. }: &JobSummary| {
        let staged = BucketOutput::at(output).filter(|bucket| bucket.replacement().is_some());
        match (&status.state, staged) {
            (JobState::Succeeded, Some(staged)) => match staged.written_parts(&control) {
                Ok(parts) => parts.is_some(),
                Err(error) => {
                    let why =
                        if control.is_cancelled() { "the store does not answer" } else { &error.message };
                    warn(format_args!("cannot tell whether job {job} has replaced its output: {why}"));
                    false
                }
            },
            (JobState::Succeeded, None) => output.shared.is_some(),
            (state, _) => *state == JobState::Collected,
        }
    };
    let started = Instant::now();
    watch(
        || jobs.iter().map(is_written).collect(),
        || {
            if started.elapsed() >= STATUS_TIMEOUT {
                control.cancel();
            }
        },
    )
}

/// Runs blocking work on another thread, and calls `tick` regularly until it is done.
fn watch<T: Send>(work: impl FnOnce() -> T + Send, tick: impl Fn()) -> T {
    std::thread::scope(|scope| {
        let (sender, result) = channel();
        scope.spawn(move || sender.send(work()).expect("the caller waits"));
        loop {
            match result.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => tick(),
                Err(RecvTimeoutError::Disconnected) => panic!("the work must not panic"),
            }
        }
    })
}
