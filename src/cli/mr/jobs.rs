//! list, status, logs, cancel, collect: manage submitted jobs.

use std::path::{Path, PathBuf};

use quorate_hadoop::registry::State;
use serde_json::json;

use super::hadoop::Found;
use super::{buckets, collect, hadoop, show, workers};
use crate::cli::cluster::ClusterArgs;
use crate::cli::output::{Output, print};
use crate::cli::text::aligned;
use crate::logic::mapreduce::coordinator::JobState;
use crate::logic::mapreduce::record::{JobEvent, JobId};
use crate::logic::mapreduce::split::is_url;
use crate::mapreduce::bucket_output::BucketOutput;
use crate::mapreduce::shared_output::SharedOutput;
use crate::node::exit::{self, Failure};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List the jobs of the cluster.
    #[command(after_help = "Examples:
  quorate mr list
  quorate mr list --json")]
    List(ClusterArgs),
    /// Show the state of a job.
    #[command(after_help = "Examples:
  quorate mr status 7
  quorate mr status job_1767225600000_0001    a job of `quorate hadoop`")]
    Status(JobArgs),
    /// Show the history of a job: every attempt, its worker, and how it ended.
    #[command(after_help = "Examples:
  quorate mr logs 7
  quorate mr logs 7 --failures    only failures and losses
  quorate mr logs job_1767225600000_0001    the standard error of a job of `quorate hadoop`")]
    Logs {
        /// Show only failed attempts, lost attempts and lost output
        #[arg(long)]
        failures: bool,
        /// Number of the job, or the ID that a job of `quorate hadoop` has printed
        #[arg(value_parser = parse_any_job)]
        job: AnyJob,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Cancel a job, or delete the output of a finished one.
    #[command(after_help = "Examples:
  quorate mr cancel 7")]
    Cancel(JobArgs),
    /// Wait for a job that was submitted with --detach, and fetch its output.
    ///
    /// It also completes an --overwrite that was interrupted. For that, it takes the output instead of the job, too,
    /// and then needs no cluster.
    #[command(after_help = "Examples:
  quorate mr collect 7
  quorate mr collect 7 --output out
  quorate mr collect s3://bucket/out    complete an interrupted --overwrite")]
    Collect {
        /// Directory for the output on this machine; it must not exist. - is standard output [default: as given when
        /// the job was submitted]
        #[arg(long, short, value_name = "DIR")]
        output: Option<PathBuf>,
        /// Number of the job, the ID that a job of `quorate hadoop` has printed, or the output of an --overwrite
        #[arg(value_parser = parse_collected)]
        job: Collected,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// List the workers that have recently reported to the cluster, and check that they can be reached.
    #[command(after_help = "Examples:
  quorate mr workers")]
    Workers(ClusterArgs),
}

// Not a doc comment, which would replace the descriptions of the commands.
#[derive(Debug, clap::Args)]
pub(super) struct JobArgs {
    /// Number of the job, or the ID that a job of `quorate hadoop` has printed
    #[arg(value_parser = parse_any_job)]
    job: AnyJob,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl JobArgs {
    fn locate(&self) -> Result<Found, Failure> {
        match &self.job {
            AnyJob::Number(number) => Ok(Found::OnCluster(self.cluster.clone().into(), *number)),
            AnyJob::OfHadoop(id) => hadoop::locate(id, &self.cluster),
        }
    }
}

/// Parses a job number: `7` or `job-7`.
fn parse_job(text: &str) -> Result<JobId, Failure> {
    let number = text.trim_prefix("job-").parse();
    number.map(JobId).map_err(|_| {
        Failure::usage(format!(
            "{text:?} is not a job number; `quorate mr list` shows the numbers of all jobs"
        ))
    })
}

#[derive(Clone, Debug)]
pub(super) enum AnyJob {
    Number(JobId),
    OfHadoop(String),
}

fn parse_any_job(text: &str) -> Result<AnyJob, Failure> {
    if hadoop::is_id(text) {
        Ok(AnyJob::OfHadoop(text.to_owned()))
    } else {
        parse_job(text).map(AnyJob::Number)
    }
}

#[derive(Clone, Debug)]
pub(super) enum Collected {
    Job(AnyJob),
    Output(String),
}

fn parse_collected(text: &str) -> Result<Collected, Failure> {
    match parse_any_job(text) {
        Err(_) if is_url(text) || Path::new(text).is_dir() => Ok(Collected::Output(text.to_owned())),
        job => job.map(Collected::Job),
    }
}

impl Command {
    pub(super) fn run(self) -> Result<u8, Failure> {
        match self {
            Self::List(cluster) => {
                let jobs = cluster.run(async |client| Ok(client.jobs().await?))?;
                let mut rows =
                    vec![["JOB", "STATE", "MAP", "REDUCE", "SUBMITTED", "NAME"].map(str::to_owned)];
                rows.extend(jobs.iter().map(show::row));
                // Only the JSON says whether the output is written, which may take requests to a bucket.
                let written = buckets::are_written(if cluster.json { &jobs } else { &[] });
                let values = jobs.iter().zip(written).map(|(job, is_written)| show::value(job, is_written));
                print(cluster.json, aligned(&rows), &values.collect())
            }
            Self::Status(args) => {
                let (text, value) = match args.locate()? {
                    Found::OnCluster(cluster, job) => {
                        let job = cluster.run(async |client| Ok(client.job(job).await?))?;
                        let is_written = buckets::are_written(std::slice::from_ref(&job))[0];
                        (show::full(&job, is_written), show::value(&job, is_written))
                    }
                    Found::Recorded(record) => show::recorded(*record),
                };
                print(args.cluster.json, text, &value)
            }
            Self::Logs { job: AnyJob::Number(job), cluster, failures } => logs(job, &cluster, failures),
            Self::Logs { job: AnyJob::OfHadoop(_), failures: true, .. } => Err(Failure::usage(
                "--failures needs the number of a job on a cluster; see `quorate mr list`",
            )),
            Self::Logs { job: AnyJob::OfHadoop(id), cluster, .. } => hadoop_logs(&id, cluster.json),
            Self::Cancel(args) => match args.locate()? {
                Found::OnCluster(cluster, job) => cancel(job, &cluster),
                Found::Recorded(record) => {
                    let state = hadoop::cancel(&record)?;
                    let name = show::state_name(state);
                    let id = format!("job_{}", record.id);
                    print(
                        args.cluster.json,
                        name,
                        &json!({"job": id, "state": name, "cancelled": state == State::Killed}),
                    )
                }
            },
            Self::Collect { job: Collected::Output(_), output: Some(_), .. } => {
                Err(Failure::usage("--output needs the number of a job; see `quorate mr list`"))
            }
            Self::Collect { job: Collected::Output(output), cluster, .. } => {
                collect::finish_replacement(&output, cluster.json)
            }
            Self::Collect { job: Collected::Job(job), output, cluster } => match (JobArgs { job, cluster })
                .locate()?
            {
                Found::OnCluster(cluster, job) => collect::collect_job(job, &cluster, output),
                Found::Recorded(record) => Err(Failure::new(
                    exit::REFUSED,
                    format!("job_{0} has no output on a cluster; see `quorate mr status job_{0}`", record.id),
                )),
            },
            Self::Workers(cluster) => workers::list(&cluster),
        }
    }
}

fn logs(job: JobId, cluster: &ClusterArgs, failures: bool) -> Result<u8, Failure> {
    let history = cluster.run(async |client| Ok(client.job_history(job).await?))?;
    let mut out = Output::new(cluster.json);
    let first = history.first().map_or(0, |(at, _)| *at);
    for (at, record) in &history {
        let is_failure =
            matches!(record, JobEvent::Failed { .. } | JobEvent::Lost { .. } | JobEvent::Reopened { .. });
        if failures && !is_failure {
            continue;
        }
        let (what, mut text) = show::record(record);
        let attempt = record.attempt().map(|attempt| attempt.to_string()).unwrap_or_default();
        let seconds = at.saturating_sub(first) as f64 / 1000.0;
        let mut value = json!({"unix_ms": at, "attempt": attempt, "what": what, "text": text});
        if let JobEvent::Done { result, .. } = record {
            value["stderr"] = json!(result.stderr);
            text += &show::record_stderr(&result.stderr);
        }
        let text = show::message(&text);
        out.either(format_args!("{seconds:>9.3}  {attempt:<14} {what:<9} {text}"), &value)?;
    }
    out.finish()
}

fn hadoop_logs(id: &str, is_json: bool) -> Result<u8, Failure> {
    let mut out = Output::new(is_json);
    hadoop::attempt_logs(id, &mut |attempt, stderr| {
        let text = show::message(&format!("{attempt}\n{}", stderr.trim_end()));
        out.either(text, &json!({"attempt": attempt, "stderr": stderr}))
    })?;
    out.finish()
}

fn cancel(job: JobId, cluster: &ClusterArgs) -> Result<u8, Failure> {
    let summary = cluster.run(async |client| {
        client.cancel_job(job).await?;
        Ok(client.job(job).await?)
    })?;
    // A job that has already failed or been collected keeps its state.
    let state = summary.status.state.name();
    let is_cancelled = summary.status.state == JobState::Cancelled;
    if is_cancelled {
        // Workers do this, too, but only if they have run tasks of the job.
        let _ = SharedOutput::new(&summary.output).map(|output| output.remove_unfinished());
        buckets::clean_up(BucketOutput::at(&summary.output).as_ref());
    }
    buckets::cancel(&summary.output);
    print(cluster.json, state, &json!({"job": job.0, "state": state, "cancelled": is_cancelled}))
}
