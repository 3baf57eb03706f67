//! Runs a whole job on this machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::bucket_output::BucketOutput;
use super::csv_output::{self, FILES_WITH_HEADER};
use super::function::Functions;
use super::job_files::JobFiles;
use super::output::OutputDirectory;
use super::plan::{Planning, plan};
use super::scratch::ScratchDirectory;
use super::task_pool::TaskPool;
use super::workspace::Directories;
use crate::logic::coordinator::{JobSpec, JobStatus};
use crate::logic::counters::TASK;
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Attempt, Job, Plan};
use crate::logic::problems::FileProblems;

/// The interval at which cancellation is checked while the job is planned.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Options for running a job on this machine.
#[derive(Clone)]
pub struct LocalOptions {
    /// The number of tasks that run at the same time. The default is the number of processors.
    pub slots: usize,
    /// The memory of all tasks together, in bytes.
    pub memory_bytes: usize,
    /// The directory for temporary map output. The default is in the output directory, or in the system's temporary
    /// directory if the output is in an object store.
    pub scratch: Option<PathBuf>,
    /// The functions that jobs can use.
    pub functions: Arc<Functions>,
}

impl Default for LocalOptions {
    fn default() -> Self {
        Self {
            slots: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: 256 << 20,
            scratch: None,
            functions: Arc::new(Functions::builtin()),
        }
    }
}

/// The result of a successful job.
#[derive(Clone, Debug)]
pub struct JobReport {
    /// The final status of the job.
    pub status: JobStatus,
    /// The duration of the job.
    pub elapsed: Duration,
    /// Files in input directories, and matches of patterns, that could not be read.
    pub skipped: FileProblems,
    /// The output directory.
    pub output: PathBuf,
}

/// The reason why a job has no output.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobFailure {
    /// The job is invalid. Nothing was started.
    #[error("{0}")]
    Refused(String),
    /// A task failed too often. The output was removed.
    #[error("{} failed{}: {why}", attempt.task, attempts_text(attempt.number))]
    Failed {
        /// The last attempt.
        attempt: Attempt,
        /// The error, where it happened, and what the user can do.
        why: String,
    },
    /// An error of this machine. The output was removed.
    #[error("{0}")]
    Machine(String),
    /// The job was cancelled. The output was removed.
    #[error("the job was cancelled and its output was removed")]
    Cancelled,
}

impl JobFailure {
    /// Converts the failure to claim or to commit an output in an object store.
    pub(super) fn of_store(failure: TaskFailure) -> Self {
        match failure.cause {
            Cause::Machine => Self::Machine(failure.message),
            _ => Self::Refused(failure.message),
        }
    }
}

/// Describes the number of attempts in an error message.
fn attempts_text(attempts: u32) -> String {
    if attempts > 1 { format!(" after {attempts} attempts") } else { String::new() }
}

/// Runs a job on this machine, and returns when it has ended.
///
/// `watch` is called about ten times a second. When `cancel` becomes true, the job stops and its output is removed.
///
/// # Errors
/// If the job has no output. An output directory that existed before is not changed.
///
/// # Examples
///
/// ```
/// use std::sync::Arc;
/// use std::sync::atomic::AtomicBool;
///
/// use quorate_mapreduce::{builtin, local};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let dir = tempfile::tempdir()?;
/// let (input, output) = (dir.path().join("in.txt"), dir.path().join("out"));
/// std::fs::write(&input, "to be or not to be")?;
/// let job = builtin::job("wc", &[], vec![input.display().to_string()], &output.display().to_string())?;
///
/// let cancel = Arc::new(AtomicBool::new(false));
/// local::run(job, &local::LocalOptions::default(), &cancel, |_| ())?;
/// assert_eq!(std::fs::read_to_string(output.join("part-r-00000"))?, "be\t2\nnot\t1\nor\t1\nto\t2\n");
/// # Ok(())
/// # }
/// ```
pub fn run(
    job: Job,
    options: &LocalOptions,
    cancel: &AtomicBool,
    mut watch: impl FnMut(&JobStatus),
) -> Result<JobReport, JobFailure> {
    let start = Instant::now();
    let slots = u32::try_from(options.slots.max(1)).unwrap_or(u32::MAX);
    let functions = options.functions.clone();
    let planning = Planning::start(move |control| plan(job_id(), job, slots, &functions, control));
    let planning =
        planning.map_err(|error| JobFailure::Machine(format!("cannot start a thread: {error}")))?;
    let plan = loop {
        match planning.wait(POLL_INTERVAL) {
            Some(planned) => break planned.map_err(JobFailure::Refused)?,
            None if cancel.load(Ordering::Relaxed) => return Err(JobFailure::Cancelled),
            None => {}
        }
    };
    let files = JobFiles::find(&plan.setup.job.files).map_err(JobFailure::Refused)?;
    let directory = plan.setup.job.output.directory.clone();
    let skipped = plan.skipped.clone();
    let status = match BucketOutput::of(&plan.setup.job) {
        Some(bucket) => run_to_bucket(plan, files, options, slots, &bucket, cancel, &mut watch),
        None => run_to_directory(plan, files, options, slots, cancel, &mut watch),
    }?;
    Ok(JobReport { status, elapsed: start.elapsed(), skipped, output: directory.into() })
}

fn run_to_directory(
    plan: Plan,
    files: JobFiles,
    options: &LocalOptions,
    slots: u32,
    cancel: &AtomicBool,
    watch: &mut dyn FnMut(&JobStatus),
) -> Result<JobStatus, JobFailure> {
    let output =
        OutputDirectory::create(plan.setup.job.output.directory.as_ref()).map_err(JobFailure::Refused)?;
    let finished = run_plan(plan, files, options, slots, &output, cancel, watch).and_then(|finished| {
        let headers = finished.counters.get(TASK, FILES_WITH_HEADER);
        let aligned = csv_output::align(output.path(), &output.attempts(), headers, &|| check(cancel));
        aligned.map_err(|failure| match failure.cause {
            Cause::Cancelled => JobFailure::Cancelled,
            _ => JobFailure::Machine(failure.message),
        })?;
        output.succeed().map_err(|failure| JobFailure::Machine(failure.message))?;
        Ok(finished)
    });
    finished.inspect_err(|_| {
        // Report the failure of the job, not that of the cleanup.
        let _ = output.remove_incomplete();
    })
}

fn run_to_bucket(
    plan: Plan,
    files: JobFiles,
    options: &LocalOptions,
    slots: u32,
    bucket: &BucketOutput,
    cancel: &AtomicBool,
    watch: &mut dyn FnMut(&JobStatus),
) -> Result<JobStatus, JobFailure> {
    // Each part is kept in a local directory until it has been uploaded.
    let parent = options.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let scratch = ScratchDirectory::create(&parent, "quorate-output");
    let scratch = scratch.map_err(|error| JobFailure::Refused(error.to_string()))?;
    let staging = OutputDirectory::create(&scratch.path().join("parts")).map_err(JobFailure::Machine)?;
    bucket.create(JobSpec::from(&plan).input_bytes > 0).map_err(JobFailure::of_store)?;
    let finished = run_plan(plan, files, options, slots, &staging, cancel, watch);
    // What is left harms no reader, and the next job with `--overwrite` removes it.
    let _ = bucket.clean_up();
    finished
}

fn run_plan(
    plan: Plan,
    files: JobFiles,
    options: &LocalOptions,
    slots: u32,
    output: &OutputDirectory,
    cancel: &AtomicBool,
    watch: &mut dyn FnMut(&JobStatus),
) -> Result<JobStatus, JobFailure> {
    let parent = options.scratch.clone().unwrap_or_else(|| output.attempts());
    let scratch = ScratchDirectory::create(&parent, "quorate");
    let scratch = scratch.map_err(|error| JobFailure::Refused(error.to_string()))?;
    let directories = directories(&plan.setup.job, files, scratch.path(), cancel)?;
    let mut pool = TaskPool::new(plan, options, scratch.path().to_owned(), directories, slots, output);
    let result = pool.run(cancel, watch);
    pool.stop_tasks();
    result
}

/// Unpacks the archives of a job, and returns where its commands run.
fn directories(
    job: &Job,
    mut files: JobFiles,
    scratch: &Path,
    cancel: &AtomicBool,
) -> Result<Directories, JobFailure> {
    let options = &job.options;
    if !options.archives.is_empty() {
        let unpacked = files.unpack(&options.archives, scratch, &|| check(cancel));
        unpacked.map_err(|failure| match failure.cause {
            Cause::Cancelled => JobFailure::Cancelled,
            Cause::Machine => JobFailure::Machine(failure.message),
            _ => JobFailure::Refused(failure.message),
        })?;
    }
    files
        .freeze(scratch)
        .map_err(|error| JobFailure::Machine(format!("cannot copy the files of the job: {error}")))?;
    Ok(Directories::local(job, files, job.runs_commands() && options.isolated, scratch))
}

fn check(cancel: &AtomicBool) -> Result<(), TaskFailure> {
    if cancel.load(Ordering::Relaxed) { Err(TaskFailure::cancelled()) } else { Ok(()) }
}

/// Returns an id that is unique on this machine.
fn job_id() -> String {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    format!("{}_{}", since_1970.as_millis(), std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::job::Function;
    use crate::logic::partition::Partitioning;

    #[test]
    fn a_job_can_be_cancelled_while_it_is_planned() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_string();
        std::fs::write(path("in"), "to be\nor not\n").expect("written");
        let (hangs, pairs) = (Function::command("exec sleep 100000"), Function::builtin("pairs", Vec::new()));
        let mut job = Job::new("hangs", vec![path("in")], hangs, pairs, path("out"));
        (job.reducers, job.partitioning) = (Some(2), Partitioning::Range);
        job.limits.task_timeout_ms = u64::MAX;
        let cancelled = run(job, &LocalOptions::default(), &AtomicBool::new(true), |_| ());
        assert_eq!(cancelled.expect_err("it was cancelled"), JobFailure::Cancelled);
        assert!(!dir.path().join("out").exists());
    }
}
