//! collect: waits for a job, and puts its output where the user wants it.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::pipes::{self, PrintedOutput};
use super::{buckets, problems, show, submit};
use crate::cli::cluster::ClusterArgs;
use crate::cli::output::{print, warn};
use crate::cli::signals::Signals;
use crate::cli::text::counted;
use crate::client::Client;
use crate::logic::mapreduce::coordinator::JobState;
use crate::logic::mapreduce::record::JobId;
use crate::logic::mapreduce::split::is_url;
use crate::mapreduce::bucket_output::BucketOutput;
use crate::mapreduce::output::{OutputDirectory, parts_in};
use crate::messages::mapreduce::JobSummary;
use crate::node::exit::{self, Failure};
use crate::node::mapreduce::collect::{CollectError, Collected, collect, shared_output};
use crate::node::mapreduce::overwrite::Replacement;

/// Completes an interrupted `--overwrite` of `output`. This needs no cluster.
pub(super) fn finish_replacement(output: &str, is_json: bool) -> Result<u8, Failure> {
    let output = output.trim_prefix("file://");
    let files =
        if is_url(output) { buckets::finish(output)? } else { Replacement::finish(output.as_ref(), warn)? };
    let text = format!("{} in {}", counted(files.len() as u64, "file"), show::field(output));
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    print(is_json, text, &json!({"output": output, "files": names}))
}

/// Waits for a job whose workers write the output themselves, and completes its `--overwrite`.
fn await_shared_output(
    job: JobId,
    place: &Path,
    replacement: Option<Replacement>,
    cluster: &ClusterArgs,
) -> Result<u8, Failure> {
    let JobSummary { output, status, .. } = cluster.run(async |client| submit::wait(client, job).await)?;
    problems::warn_of_commands(&status);
    let files = match (BucketOutput::at(&output), replacement) {
        (Some(bucket), _) => buckets::collect(&bucket, &status)?,
        (None, Some(replacement)) if replacement.is_ready() => {
            Some(replacement.complete(status.input_bytes, warn)?)
        }
        // The replacement is over, and the directory does not show whether it contains the new or the earlier output.
        (None, Some(_)) => None,
        (None, None) => parts_in(place).ok().filter(|_| OutputDirectory::open_existing(place).is_complete()),
    };
    let Some(files) = files else {
        let text = format!(
            "job {job} has succeeded, but this machine cannot confirm that {} contains its output; a later job may \
             have replaced it",
            place.display()
        );
        return Err(Failure::new(exit::REFUSED, text));
    };
    print_collected(job, place, &files, cluster.json)
}

pub(super) fn collect_job(job: JobId, cluster: &ClusterArgs, output: Option<PathBuf>) -> Result<u8, Failure> {
    let mut summary = cluster.run(async |client| Ok(client.job(job).await?))?;
    let input_bytes = summary.status.input_bytes;
    let replacement = Replacement::resume(&summary.output.directory);
    let place =
        replacement.as_ref().map_or_else(|| buckets::place(&summary.output).into(), |it| it.old.clone());
    let is_to_place = output
        .as_ref()
        .is_none_or(|output| *output == place || output.canonicalize().is_ok_and(|it| it == place));
    let may_be_staged = place != Path::new(&summary.output.directory);
    summary.output.directory = place.display().to_string();
    if let Some(text) = shared_output(&summary) {
        if is_to_place {
            return await_shared_output(job, &place, replacement, cluster);
        }
        if may_be_staged && summary.status.state == JobState::Succeeded {
            let text =
                format!("the output of job {job} can go only to {}; leave out --output", place.display());
            return Err(Failure::new(exit::REFUSED, text));
        }
        return Err(Failure::new(exit::REFUSED, text));
    }
    if output.as_ref().is_some_and(|output| is_url(&output.to_string_lossy())) {
        return Err(Failure::usage(
            "--output must be a directory; only `quorate mr run` can write to a bucket",
        ));
    }
    let replacement = replacement.filter(|_| is_to_place);
    if let Some(replacement) = replacement.as_ref().filter(|it| it.is_ready()) {
        problems::warn_of_commands(&summary.status);
        return print_collected(job, &place, &replacement.complete(input_bytes, warn)?, cluster.json);
    }
    let is_printed = output.as_deref().is_some_and(pipes::is_stdout);
    if is_printed && cluster.json {
        return Err(Failure::usage("with --json, the output cannot go to standard output; name a directory"));
    }
    let printed = is_printed.then(|| PrintedOutput::create(None)).transpose()?;
    let directory = match (&printed, &replacement) {
        (Some(printed), _) => printed.path.clone().into(),
        (None, Some(replacement)) => replacement.new.clone().into(),
        (None, None) => output.unwrap_or_else(|| summary.output.directory.into()),
    };
    let mut counters = summary.status.counters;
    let files = with_output_directory(cluster, &directory, &Cell::new(Some(job)), async |client, output| {
        let files = collect_output(client, job, output).await?;
        // The output is complete, so the command succeeds even if the cluster does not answer any more.
        if let Ok(summary) = client.job(job).await {
            problems::warn_of_commands(&summary.status);
            counters = summary.status.counters;
        }
        Ok(files)
    })?;
    if let Some(printed) = printed {
        return printed.print(&counters);
    }
    match replacement {
        Some(it) => print_collected(job, &it.old, &it.complete(input_bytes, warn)?, cluster.json),
        None => print_collected(job, &directory, &files, cluster.json),
    }
}

fn print_collected(job: JobId, directory: &Path, files: &[PathBuf], is_json: bool) -> Result<u8, Failure> {
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    let directory = show::field(&directory.to_string_lossy());
    let text = format!("job {job}: {} in {directory}", counted(files.len() as u64, "file"));
    print(is_json, text, &json!({"job": job.0, "files": names}))
}

/// Creates an output directory and runs `work` to fill it. Removes incomplete output if `work` fails or is interrupted
/// by SIGINT, SIGTERM or SIGHUP. `work` sets `job` once it has submitted the job, so that the message about an
/// interruption can name the job.
pub(super) fn with_output_directory<T>(
    cluster: &ClusterArgs,
    path: &Path,
    job: &Cell<Option<JobId>>,
    work: impl AsyncFnOnce(&Client, &OutputDirectory) -> Result<T, Failure>,
) -> Result<T, Failure> {
    cluster.run(async |client| {
        let mut signals = Signals::listen()?;
        let output = OutputDirectory::create(path).map_err(|error| Failure::new(exit::REFUSED, error))?;
        let result = signals.interruptible(work(client, &output), || interrupted(&output, job.get())).await;
        result.inspect_err(|_| {
            if let Err(error) = output.remove_incomplete() {
                let path = output.path().display();
                warn(format_args!("cannot remove the incomplete output directory {path}: {error}"));
            }
        })
    })
}

fn interrupted(output: &OutputDirectory, job: Option<JobId>) -> String {
    match job {
        Some(job) if output.is_complete() => format!(
            "interrupted, but the output is complete; the cluster may still keep a copy, which `quorate mr cancel \
             {job}` deletes"
        ),
        Some(job) => format!(
            "interrupted; job {job} continues: fetch its output with `quorate mr collect {job}`, or cancel it with \
             `quorate mr cancel {job}`"
        ),
        None => "interrupted; if the job was submitted, it continues: see `quorate mr list`".to_owned(),
    }
}

/// Waits for a job and fetches its output.
pub(super) async fn collect_output(
    client: &Client,
    job: JobId,
    output: &OutputDirectory,
) -> Result<Vec<PathBuf>, Failure> {
    let collected = collect(client, client.transport.clone(), job, output).await;
    let Collected { files, notify_error } = collected.map_err(|error| match error {
        CollectError::Cluster(error) => error.into(),
        CollectError::NoOutput(text) => Failure::new(exit::REFUSED, text),
        CollectError::Failed(text) => Failure::unavailable(text),
    })?;
    if let Some(error) = notify_error {
        warn(format_args!(
            "the output is complete, but the cluster could not be notified ({}) and may keep a copy; `quorate mr \
             cancel {job}` deletes it",
            Failure::from(error).message
        ));
    }
    Ok(files)
}
