//! Collects the output of a job from the workers into a local directory.
//!
//! If a worker has lost part of the output, or its length or checksum does not match, the cluster produces it again,
//! and collecting continues. The directory is complete when it contains `_SUCCESS`, like that of a local job.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Registry, Tree};
use futures_util::stream::{StreamExt, iter};
use tokio::time::timeout;

use super::FETCH_TIMEOUT;
use crate::actors::common::background::Background;
use crate::actors::mapreduce::shuffle_client::{
    self, FetchError, Fetcher, Outputs, ShuffleClient, ShuffleClientSpec, Wanted,
};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::mapreduce::coordinator::{JobState, JobStatus};
use crate::logic::mapreduce::counters::TASK;
use crate::logic::mapreduce::failure::TaskFailure;
use crate::logic::mapreduce::naming::Naming;
use crate::logic::mapreduce::record::JobId;
use crate::logic::mapreduce::report::{OutputPart, Work};
use crate::mapreduce::checksum::ChecksumWriter;
use crate::mapreduce::csv_output::{self, FILES_WITH_HEADER};
use crate::mapreduce::output::OutputDirectory;
use crate::mapreduce::run_file::cannot_write;
use crate::mapreduce::task::{CancelOnDrop, Control};
use crate::messages::mapreduce::JobSummary;
use crate::net::NetSettings;
use crate::net::transport::Transport;

/// The delay before asking for the locations of the output again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The memory for output that was received, but not written to the disk, in bytes.
const FETCH_MEMORY: usize = 8 << 20;
/// The size of the buffer for reading output again, in bytes.
const READ_BUFFER: usize = 256 << 10;
/// How long to wait for a worker that responds, but does not serve any output.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of workers whose reachability is checked at once.
const MAX_PROBES: usize = 64;

/// The number of attempts to fetch a part. After each failure, it is produced again, on another worker if possible.
const MAX_FAILURES: u32 = 3;

/// Why the output could not be collected.
#[derive(Debug, thiserror::Error)]
pub enum CollectError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClerkError),
    /// The job has no output.
    #[error("{0}")]
    NoOutput(String),
    /// The output could not be written to the local directory, or part of it could not be fetched, although it was
    /// produced again.
    #[error("{0}")]
    Failed(String),
}

/// Collected output.
#[derive(Debug)]
pub struct Collected {
    /// The output files.
    pub files: Vec<PathBuf>,
    /// The error of notifying the cluster, if that failed. The cluster may then keep its copy of the output until it
    /// expires.
    pub notify_error: Option<ClerkError>,
}

/// Waits for the end of a job, fetches its output into `output`, and notifies the cluster.
///
/// It runs on the current thread's `LocalSet`, and uses a separate thread for the disk.
///
/// # Errors
/// See [`CollectError`]. `output` then has no `_SUCCESS`, and the cluster still has the complete output.
///
/// # Panics
/// Outside of a `LocalSet`.
pub async fn collect(
    client: &Client,
    transport: Arc<dyn Transport>,
    job: JobId,
    output: &OutputDirectory,
) -> Result<Collected, CollectError> {
    let slot = ActorSlot::<ShuffleClient>::new("shuffle-client");
    let spec = shuffle_spec(client, transport.clone());
    let relays = client.endpoints().to_vec();
    let build = move |_: &_| ShuffleClient::new(spec.clone()).with_relays(relays.clone());
    let child = Child::new("shuffle-client", build).slot(&slot);
    // The caller may be another program, which may starve this thread, and whose process must not end.
    let root =
        Tree::new("collect").start_timeout(Duration::MAX).hang_timeout(Duration::MAX).on_give_up(|_| {});
    let root = root.child(child).start_in(&Registry::new(fastrand::u64(..)));
    let fetcher = Fetcher { port: slot.port(), retry_timeout: FETCH_TIMEOUT };
    let cancel = CancelOnDrop(Arc::default());
    let collector = Collector { fetcher, job, output: output.clone(), control: cancel.0.clone() };
    let result = collect_with(client, transport, Arc::new(collector)).await;
    root.shutdown().await;
    result
}

fn shuffle_spec(client: &Client, transport: Arc<dyn Transport>) -> ShuffleClientSpec {
    let token = client.token.clone();
    ShuffleClientSpec { cluster: String::new(), net: NetSettings::default(), transport, token }
}

/// Connects to each worker in the way that collecting output does. Returns the errors by address.
pub(crate) async fn unreachable_workers(
    client: &Client,
    transport: Arc<dyn Transport>,
    addresses: BTreeSet<&str>,
) -> BTreeMap<String, String> {
    let spec = shuffle_spec(client, transport);
    let relays = client.endpoints().to_vec();
    let probe = async |address: String| {
        let opened = timeout(FETCH_TIMEOUT, Box::pin(shuffle_client::open(&spec, &address, &relays))).await;
        let error = opened.unwrap_or_else(|_| Err(format!("no response within {FETCH_TIMEOUT:?}"))).err()?;
        Some((address, error))
    };
    let addresses: Vec<String> = addresses.into_iter().map(str::to_owned).collect();
    let probes = iter(addresses).map(probe).buffer_unordered(MAX_PROBES);
    probes.filter_map(std::future::ready).collect().await
}

/// Reports the parts on all unreachable workers at once, after the first of `parts` has failed with `why`. If they were
/// reported one by one, each part would cost a timeout, and might be produced again on another unreachable worker.
async fn report_unreachable_parts(
    client: &Client,
    transport: Arc<dyn Transport>,
    job: JobId,
    parts: &[OutputPart],
    why: String,
) -> Result<(), ClerkError> {
    let failed = &parts[0].location.address;
    let others = parts.iter().map(|part| part.location.address.as_str()).filter(|address| address != failed);
    let errors = unreachable_workers(client, transport, others.collect()).await;
    for OutputPart { location, .. } in parts {
        let address = &location.address;
        let why = match errors.get(address) {
            Some(error) => format!("the worker at {address} cannot be reached: {error}"),
            None if address == failed => why.clone(),
            None => continue,
        };
        client.job_part_missing(Work { job, attempt: location.attempt }, why).await?;
    }
    Ok(())
}

/// Explains to the user why a job will never have output. `None`: it has some, or will have.
pub(crate) fn no_output(job: JobId, status: &JobStatus) -> Option<String> {
    match &status.state {
        JobState::Running | JobState::Succeeded => None,
        JobState::Collected => Some(format!("job {job} has no output: it was collected")),
        JobState::Failed { attempt, why } => Some(format!("job {job} failed: {attempt}: {why}")),
        JobState::Cancelled if status.was_cancelled_after_success() => Some(format!(
            "job {job} has no output: it was cancelled after it had finished, or not collected in time \
             (mapreduce.uncollected_ttl_s and max_uncollected); run it again"
        )),
        JobState::Cancelled => Some(format!("job {job} has no output: it was cancelled")),
        JobState::Unreadable { why } => Some(format!(
            "this version of the coordinator cannot read job {job}: {why}; its files are kept. Run the version that \
             submitted it on all nodes, or delete the job with `quorate mr cancel {job}`"
        )),
    }
}

/// Tells the user where the output is if the workers write it there themselves. `None`: it must be collected.
#[doc(hidden)]
pub fn shared_output(job: &JobSummary) -> Option<String> {
    let number = job.job;
    let directory = &job.output.directory;
    job.output.shared?;
    Some(match job.status.state {
        JobState::Running => {
            format!("job {number} is running, and its workers write the output to {directory}")
        }
        _ => no_output(number, &job.status)
            .unwrap_or_else(|| format!("the output of job {number} is already in {directory}")),
    })
}

/// What the thread that fetches the parts of a job needs.
struct Collector {
    fetcher: Fetcher,
    job: JobId,
    output: OutputDirectory,
    control: Arc<Control>,
}

async fn collect_with(
    client: &Client,
    transport: Arc<dyn Transport>,
    collector: Arc<Collector>,
) -> Result<Collected, CollectError> {
    let job = collector.job;
    // Not a thread of the runtime: an interrupted command would have to wait for it, however long the disk hangs.
    let disk = Background::start("collect")
        .map_err(|error| CollectError::Failed(format!("cannot start a thread: {error}")))?;
    let mut files: Vec<PathBuf> = Vec::new();
    // The checksums of these files.
    let mut checksums: Vec<u64> = Vec::new();
    let mut failures = 0;
    loop {
        let (parts, naming) = client.job_named_parts(job).await?;
        if parts.is_empty() {
            let summary = client.job(job).await?;
            let status = &summary.status;
            if let Some(text) = shared_output(&summary).or_else(|| no_output(job, status)) {
                return Err(CollectError::NoOutput(text));
            }
            // A job without input and reducers has no output files.
            if status.state != JobState::Succeeded || status.map.tasks + status.reduce.tasks > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        }
        // If a repeated map task gave other output, all reducers have run again.
        let unchanged = checksums.iter().zip(&parts).take_while(|(own, part)| **own == part.checksum).count();
        files.truncate(unchanged);
        checksums.truncate(unchanged);
        // Once the parts are here, the output must not depend on an answer of the cluster.
        let headers = match parts.len() {
            0 | 1 => 0,
            _ => client.job(job).await?.status.counters.get(TASK, FILES_WITH_HEADER),
        };
        while let Some(part) = parts.get(files.len()) {
            let collector = collector.clone();
            let wanted = part.clone();
            let fetched = disk.ask(move || fetch_part(&collector, &wanted, naming));
            let panicked = |_| Err(TaskFailure::machine("the thread that fetches has panicked").into());
            match fetched.await.unwrap_or_else(panicked) {
                Ok(file) => {
                    files.push(file);
                    checksums.push(part.checksum);
                    failures = 0;
                }
                Err(FetchError::Task(failure)) => return Err(local_error(job, &failure)),
                Err(error) => {
                    failures += 1;
                    if failures == MAX_FAILURES {
                        return Err(CollectError::Failed(format!(
                            "{error}; this happened {MAX_FAILURES} times, although the output was produced again. \
                             Check that this machine can connect to the workers (`quorate mr workers`), and that \
                             their disks work. Then run `quorate mr collect {job}`: the output is kept"
                        )));
                    }
                    let attempt = part.location.attempt;
                    tracing::info!(
                        error = error.to_string(),
                        %attempt,
                        "producing a part of the output again"
                    );
                    if let FetchError::Outputs { gone: false, why, .. } = error {
                        report_unreachable_parts(client, transport.clone(), job, &parts[files.len()..], why)
                            .await?;
                    } else {
                        client.job_part_missing(Work { job, attempt }, error.to_string()).await?;
                    }
                    break;
                }
            }
        }
        if files.len() == parts.len() {
            let output = collector.output.clone();
            let control = collector.control.clone();
            let align =
                move || csv_output::align(output.path(), &output.attempts(), headers, &|| control.check());
            let panicked = |_| Err(TaskFailure::machine("the thread that aligns the columns has panicked"));
            disk.ask(align).await.unwrap_or_else(panicked).map_err(|failure| local_error(job, &failure))?;
            collector.output.succeed().map_err(|failure| local_error(job, &failure))?;
            // From here on the output must be kept: the cluster may have received the notification and deleted its
            // copy.
            let notify_error = client.job_collected(job).await.err();
            return Ok(Collected { files, notify_error });
        }
    }
}

/// Explains a failure of this machine, such as a full disk.
fn local_error(job: JobId, failure: &TaskFailure) -> CollectError {
    CollectError::Failed(format!(
        "{}. Job {job} has succeeded, and its output is kept: fetch it with `quorate mr collect {job}`",
        failure.message
    ))
}

/// Fetches one part and moves it to its final path.
fn fetch_part(collector: &Collector, part: &OutputPart, naming: Naming) -> Result<PathBuf, FetchError> {
    let Collector { fetcher, job, output, control } = collector;
    let OutputPart { location, bytes, checksum } = part;
    let path = output.attempts().join(location.attempt.to_string());
    let wanted = Wanted {
        job: *job,
        partition: None,
        workers: vec![Outputs { address: &location.address, attempts: vec![location.attempt] }],
        seed: 0,
        memory_bytes: FETCH_MEMORY,
        stall_timeout: STALL_TIMEOUT,
    };
    let mut length = 0;
    fetcher.fetch(&wanted, &path, |_, extent| length = extent.length, control)?;
    let file_error = |error: io::Error| cannot_write(&path, &error);
    let file = File::open(&path).map_err(file_error)?;
    if length != *bytes || file_checksum(&file).map_err(file_error)? != *checksum {
        let why = format!(
            "the output of {} on the worker at {} is damaged: its length or checksum does not match",
            location.attempt, location.address
        );
        return Err(FetchError::Outputs { outputs: vec![location.attempt], gone: true, why });
    }
    file.sync_all().map_err(file_error)?;
    Ok(output.commit(&path, &naming.file_name(location.attempt.task))?)
}

/// Returns the checksum of a file. It is not computed while the file is written, because its chunks may arrive in any
/// order.
fn file_checksum(file: &File) -> io::Result<u64> {
    let mut checksum = ChecksumWriter::new(io::sink());
    io::copy(&mut BufReader::with_capacity(READ_BUFFER, file), &mut checksum)?;
    Ok(checksum.checksum())
}
