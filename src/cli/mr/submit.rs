//! Runs a job on a cluster.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;

use super::local::progress_summary;
use super::{buckets, collect};
use crate::cli::cluster::ClusterArgs;
use crate::cli::output::print;
use crate::cli::progress::Progress;
use crate::cli::signals::Signals;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::mapreduce::coordinator::{JobSpec, JobState};
use crate::logic::mapreduce::job::{Job, Plan};
use crate::logic::mapreduce::record::JobId;
use crate::mapreduce::bucket_output::BucketOutput;
use crate::mapreduce::function::Functions;
use crate::mapreduce::job_files::JobFiles;
use crate::mapreduce::local::JobReport;
use crate::mapreduce::plan::{Planning, plan};
use crate::mapreduce::shared_output::SharedOutput;
use crate::mapreduce::task::Control;
use crate::messages::mapreduce::JobSummary;
use crate::node::exit::{self, Failure};
use crate::node::mapreduce::collect::no_output;

/// The minimum and maximum interval between status queries. Within these limits, it is proportional to the elapsed
/// time, so that a small job is not delayed and a long one causes little load.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(250)];
const POLLS_PER_ELAPSED_TIME: u32 = 8;
/// The timeout of a status query. The job continues when the cluster is available again.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which the end of planning is checked.
const PLAN_INTERVAL: Duration = Duration::from_millis(2);
/// The interval at which the workers are listed while there is none.
const WORKER_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for each part of the files of a job, which may take a while over a slow connection.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A job that has succeeded on a cluster.
pub(super) struct Finished {
    pub(super) job: JobId,
    pub(super) name: String,
    pub(super) submitted_ms: u64,
    /// The fetched output. `None` if the workers have written it themselves.
    pub(super) files: Option<Vec<PathBuf>>,
}

/// Submits a job, and prints its number.
pub(super) fn submit_detached(job: Job, cluster: &ClusterArgs) -> Result<u8, Failure> {
    let number = cluster.run(async |client| submit(client, job).await)?;
    print(cluster.json, format_args!("job {number}"), &json!({"job": number.0}))
}

/// Runs a job on the workers of the cluster, and fetches its output unless they write it themselves.
/// `on_submit` gets its number.
pub(super) fn run_on_cluster(
    job: Job,
    output: &Path,
    cluster: &ClusterArgs,
    on_submit: &mut dyn FnMut(JobId),
) -> Result<(Finished, JobReport), Failure> {
    let started = Instant::now();
    let submitted = Cell::new(None);
    let (summary, files) = match job.output.shared {
        Some(_) => (cluster.run(async |client| run_with_shared_output(client, job, on_submit).await)?, None),
        None => collect::with_output_directory(cluster, output, &submitted, async |client, output| {
            let number = submit(client, job).await?;
            submitted.set(Some(number));
            on_submit(number);
            let client = client.with_deadline(QUERY_TIMEOUT);
            let summary = wait(&client, number).await?;
            Ok((summary, Some(collect::collect_output(&client, number, output).await?)))
        })?,
    };
    let JobSummary { job, name, submitted_ms, status, skipped, .. } = summary;
    let report = JobReport { status, elapsed: started.elapsed(), skipped, output: output.to_path_buf() };
    Ok((Finished { job, name, submitted_ms, files }, report))
}

/// Submits a job, and waits until its workers have written the output. Returns its final status.
async fn run_with_shared_output(
    client: &Client,
    job: Job,
    on_submit: &mut dyn FnMut(JobId),
) -> Result<JobSummary, Failure> {
    let mut signals = Signals::listen()?;
    let output = job.output.clone();
    let bucket = BucketOutput::of(&job);
    let number = submit(client, job).await?;
    on_submit(number);
    let client = client.with_deadline(QUERY_TIMEOUT);
    let interrupted = || {
        if bucket.as_ref().and_then(BucketOutput::replacement).is_some() {
            return format!(
                "interrupted; job {number} continues, and the earlier output stays until `quorate mr collect {number}` \
                 replaces it"
            );
        }
        format!(
            "interrupted; job {number} continues, and its workers write the output: see `quorate mr list`"
        )
    };
    let ended = signals.interruptible(wait(&client, number), interrupted).await;
    // The workers clean up, too, but the user may look at the output or repeat the command at once.
    match &ended {
        Ok(_) => buckets::clean_up(bucket.as_ref()),
        Err(failure) if failure.code == exit::REFUSED => {
            let _ = SharedOutput::new(&output).map(|output| output.remove_unfinished());
            buckets::clean_up(bucket.as_ref());
        }
        Err(_) => {}
    }
    ended
}

/// Explains that a job continues if the cluster became unavailable.
fn add_hint(job: JobId, mut failure: Failure) -> Failure {
    if failure.code == exit::UNAVAILABLE {
        failure.message += &format!("; job {job} continues when the cluster is available again");
    }
    failure
}

/// Plans a job for the available slots, ships its files, and submits it.
async fn submit(client: &Client, job: Job) -> Result<JobId, Failure> {
    let mut signals = Signals::listen()?;
    let plan =
        signals.interruptible(prepare(client, job), || "interrupted; the job was not submitted").await?;
    // From here on, signals have to wait: only after the answer is it clear whether the workers need the directory.
    let output = SharedOutput::new(&plan.setup.job.output);
    let created = output.iter().try_for_each(SharedOutput::create);
    created.map_err(|error| Failure::new(exit::REFUSED, error))?;
    let bucket = BucketOutput::of(&plan.setup.job);
    let has_input = JobSpec::from(&plan).input_bytes > 0;
    bucket.iter().try_for_each(|bucket| bucket.create(has_input)).map_err(buckets::failure)?;
    let submitted = client.submit_job(fastrand::u64(..), plan).await.map_err(submit_error);
    submitted.inspect_err(|failure| {
        // If the job may have been submitted, its workers need the directory.
        if failure.code != exit::MAYBE {
            let _ = output.map(|output| output.remove_unfinished());
            buckets::clean_up(bucket.as_ref());
        }
    })
}

/// Returns the error if submitting failed. After a lost reply, submitting again could run the job twice.
fn submit_error(error: ClerkError) -> Failure {
    let failure = Failure::from(error);
    if failure.code != exit::MAYBE {
        return failure;
    }
    let text = "no answer came, but the job may have been submitted: check `quorate mr list` before submitting it \
                again, and fetch its output with `quorate mr collect`";
    Failure::new(exit::MAYBE, text)
}

/// Returns the number of slots of all workers. Waits for the first worker for as long as a request may take, because
/// workers report a moment after the cluster has started, or after a failover.
async fn wait_for_slots(client: &Client, job: &Job) -> Result<u32, Failure> {
    let started = Instant::now();
    loop {
        let workers = client.workers().await?;
        let slots: u32 = workers.iter().map(|worker| worker.slots).sum();
        if slots > 0 {
            return Ok(slots);
        }
        if client.deadline().is_some_and(|deadline| started.elapsed() >= deadline) {
            let text = if job.naming().streaming {
                "no worker is running; start a worker with `quorate mr worker`, or run the job on this machine without \
                 QUORATE_HADOOP_CLUSTER"
            } else {
                "no worker is running; wait longer with --timeout, start a worker with `quorate mr worker`, or run the \
                 job on this machine without --cluster"
            };
            return Err(Failure::unavailable(text));
        }
        tokio::time::sleep(WORKER_INTERVAL).await;
    }
}

/// Plans a job and uploads its files.
async fn prepare(client: &Client, job: Job) -> Result<Plan, Failure> {
    let slots = wait_for_slots(client, &job).await?;
    let planning = Planning::start(move |control| plan_with_files(job, slots, control));
    let planning = planning.map_err(exit::no_thread)?;
    let (plan, files) = loop {
        match planning.wait(Duration::ZERO) {
            Some(planned) => break planned.map_err(|error| Failure::new(exit::REFUSED, error))?,
            None => tokio::time::sleep(PLAN_INTERVAL).await,
        }
    };
    client.with_deadline(UPLOAD_TIMEOUT).upload_files(plan.setup.shipped.upload, &files).await?;
    Ok(plan)
}

fn plan_with_files(job: Job, slots: u32, control: &Control) -> Result<(Plan, Bytes), String> {
    let (shipped, contents) = JobFiles::find(&job.files)?.pack(fastrand::u64(..))?;
    let mut plan = plan(String::new(), job, slots, &Functions::builtin(), control)?;
    plan.setup.shipped = shipped;
    Ok((plan, contents))
}

/// Waits until the job has succeeded, and shows its progress. Returns its final status.
pub(super) async fn wait(client: &Client, job: JobId) -> Result<JobSummary, Failure> {
    let progress = Progress::bar(format!("job {job}"), 1000);
    let started = Instant::now();
    loop {
        let summary = client.job(job).await.map_err(|error| add_hint(job, error.into()))?;
        if let Some(text) = no_output(job, &summary.status) {
            return Err(Failure::new(exit::REFUSED, text));
        }
        if summary.status.state == JobState::Succeeded {
            return Ok(summary);
        }
        let (done, text) = progress_summary(&summary.status, started.elapsed());
        progress.set(done, text);
        tokio::time::sleep(
            (started.elapsed() / POLLS_PER_ELAPSED_TIME).clamp(POLL_INTERVALS[0], POLL_INTERVALS[1]),
        )
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_timeout_the_error_warns_that_the_job_may_run() {
        let timeout = |maybe| submit_error(ClerkError::Timeout { maybe, cause: "no leader".into() });
        let (uncertain, certain) = (timeout(true), timeout(false));
        assert_eq!((uncertain.code, certain.code), (exit::MAYBE, exit::UNAVAILABLE));
        assert!(
            uncertain.message.contains("`quorate mr list` before submitting it again"),
            "{}",
            uncertain.message
        );
        assert!(certain.message.contains("nothing was changed"), "{}", certain.message);
    }
}
