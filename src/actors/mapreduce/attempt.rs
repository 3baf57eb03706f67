//! Runs one attempt of a task on its own thread.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use super::file_cache::FileCache;
use super::shuffle_client::{FetchError, Fetcher, Outputs, Wanted};
use super::task_store::TaskStore;
use crate::actors::common::background::Background;
use crate::logic::mapreduce::failure::{Cause, TaskFailure};
use crate::logic::mapreduce::job::{self, Setup, TaskId};
use crate::logic::mapreduce::record::TaskResult;
use crate::logic::mapreduce::report::{Ending, Work, WorkerOutputs};
use crate::mapreduce::bucket_output::{BucketOutput, accepted_attempts};
use crate::mapreduce::disk_reserve::Reserves;
use crate::mapreduce::function::Functions;
use crate::mapreduce::map::run_map;
use crate::mapreduce::reduce::run_reduce;
use crate::mapreduce::run_file::{Source, cannot_write};
use crate::mapreduce::shared_output::SharedOutput;
use crate::mapreduce::task::{CancelOnDrop, Control, Env, Task, catch_panics};
use crate::mapreduce::workspace::WORK;
use crate::messages::mapreduce::{Extent, MAX_CHUNK, Order, TaskInput};

/// The interval at which a waiting attempt checks whether it should stop.
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// The locations of all map outputs of a job.
pub type Sources = Arc<Vec<WorkerOutputs>>;

/// The map outputs that a reduce attempt has collected for its partition, each with the map attempt that produced it.
type Collected = BTreeMap<TaskId, (job::Attempt, Source)>;

/// What all attempts of a worker share.
#[derive(Clone)]
pub struct AttemptContext {
    /// The worker's directory.
    pub store: TaskStore,
    /// Fetches the output of other workers.
    pub fetcher: Fetcher,
    /// Fetches the files of jobs.
    pub files: FileCache,
    /// The memory limit for the data of one attempt, in bytes.
    pub memory_bytes: usize,
    /// The built-in functions.
    pub functions: Arc<Functions>,
    /// A thread that deletes data that is no longer needed.
    pub cleanup: Background,
}

/// Everything that the thread of an attempt needs.
struct Attempt {
    context: AttemptContext,
    /// The locations of the map outputs, for a reduce task.
    sources: Sources,
    work: Work,
    setup: Arc<Setup>,
    control: Arc<Control>,
    notify: Box<dyn Fn(Ending, Option<Sender<Sources>>) + Send>,
}

/// Starts an attempt, which stops when the returned value is dropped. `sources` are the locations of the map outputs
/// for a reduce task.
///
/// The thread of the attempt calls `notify` when the attempt has ended. If a reduce task cannot fetch some output, the
/// thread also passes a sender, and waits until it receives new locations.
///
/// # Errors
/// If the thread cannot be started.
pub fn start(
    context: &AttemptContext,
    order: Order,
    setup: Arc<Setup>,
    sources: Sources,
    notify: impl Fn(Ending, Option<Sender<Sources>>) + Send + 'static,
) -> io::Result<CancelOnDrop> {
    let control = Arc::new(Control::default());
    let running = CancelOnDrop(control.clone());
    let Order { work, input } = order;
    let notify = Box::new(notify);
    let attempt = Attempt { context: context.clone(), sources, work, setup, control, notify };
    std::thread::Builder::new().name(work.attempt.to_string()).spawn(move || {
        lower_priority();
        let result = catch_panics(|| attempt.run(input));
        attempt.context.store.remove_scratch_dir(work);
        (attempt.notify)(result.map_or_else(|ending| ending, Ending::Done), None);
    })?;
    Ok(running)
}

impl Attempt {
    fn run(&self, input: TaskInput) -> Result<TaskResult, Ending> {
        let store = &self.context.store;
        let shared = SharedOutput::new(&self.setup.job.output);
        if let TaskInput::Accepted(accepted) = &input {
            return self.commit_shared(shared, accepted);
        }
        shared.iter().try_for_each(|shared| shared.check(store.worker()))?;
        BucketOutput::of(&self.setup.job).iter().try_for_each(|bucket| bucket.check(&self.control))?;
        let scratch = store.create_scratch_dir(self.work).map_err(|error| disk_failure(&error))?;
        let reserves = Reserves::of(&scratch);
        let result = match reserves.check(0) {
            Err(error) => Err(cannot_write(&scratch, &error).into()),
            // Monitor the free space, because commands write their own files, and their archives are unpacked.
            Ok(()) if self.setup.job.runs_commands() => {
                reserves.watch(&self.control, || self.run_task(input, shared, scratch))
            }
            Ok(()) => self.run_task(input, shared, scratch),
        };
        match result {
            // The disk is full, mostly with this job's data, which stays until the job ends. Report the worker as
            // unsuitable, so that the job does not waste time trying all its other tasks here.
            Err(Ending::Failed(TaskFailure { cause: Cause::Machine, message }))
                if reserves.check(MAX_CHUNK.into()).is_err() && store.has_most_data(self.work.job) =>
            {
                Err(TaskFailure::new(Cause::Unsuitable, message).into())
            }
            result => result,
        }
    }

    /// Runs a map or reduce task, and keeps its output.
    fn run_task(
        &self,
        input: TaskInput,
        shared: Option<SharedOutput>,
        scratch: PathBuf,
    ) -> Result<TaskResult, Ending> {
        let AttemptContext { store, files, memory_bytes, functions, .. } = &self.context;
        let setup = &self.setup;
        let attempt = self.work.attempt;
        let control = &*self.control;
        let files_dir = store.files_dir(self.work.job);
        let directories = files.directories(self.work.job, setup, &files_dir, control)?;
        let shared = if setup.writes_output(attempt.task) { shared } else { None };
        let attempts = shared.as_ref().map_or(&*scratch, SharedOutput::attempts).to_owned();
        let env = Env { scratch, attempts, memory_bytes: *memory_bytes, functions: functions.clone() };
        let task = Task { setup: setup.clone(), attempt, worker: Some(store.worker()) };
        let output = directories.run(&env.scratch.join(WORK), control, || match input {
            TaskInput::Split(split) => Ok(run_map(&task, &split, &env, control)?),
            _ => {
                let collected = self.collect_sources(&env.scratch)?;
                let (maps, sources): (Vec<_>, Vec<_>) = collected.into_values().unzip();
                let output = run_reduce(&task, &sources, &env, control);
                output.map_err(|failure| Ending::failed(failure, maps.into_iter()))
            }
        })?;
        if let Some(bucket) = BucketOutput::of(&setup.job).filter(|_| setup.writes_output(attempt.task)) {
            bucket.stage(setup, attempt, &output, control)?;
        } else if let Some(shared) = &shared {
            shared.note_header(attempt, &output.result.counters)?;
        } else {
            // Keep the output until it is fetched. Output in a shared directory is instead moved by the commit task.
            store.commit(self.work, &output.path).map_err(|error| disk_failure(&error))?;
        }
        Ok(output.result)
    }

    /// Commits the output of a shared directory or a bucket.
    fn commit_shared(&self, shared: Option<SharedOutput>, accepted: &[u32]) -> Result<TaskResult, Ending> {
        if let Some(bucket) = BucketOutput::of(&self.setup.job) {
            let accepted = accepted_attempts(&self.setup, accepted);
            let committed = bucket.commit(&accepted, &self.control);
            committed.map_err(|failure| Ending::failed(failure, accepted.into_iter()))?;
            return Ok(TaskResult::default());
        }
        let shared =
            shared.ok_or_else(|| TaskFailure::permanent("the job has no shared output directory"))?;
        let missing = shared.commit(&self.setup, accepted, self.context.store.worker(), &self.control)?;
        if missing.is_empty() {
            return Ok(TaskResult::default());
        }
        Err(fetch_failed(&missing, true, &format!("it is missing in {}", shared.attempts().display())))
    }

    /// Returns this partition of every map output. The output of other workers is fetched into files first, so the
    /// merge reads only from the local disk, and missing output is known before it starts.
    ///
    /// If some output is lost, this keeps what is complete, and waits until the other map tasks have run again. An
    /// incomplete output is fetched again from its beginning, because the output of the next attempt may differ.
    fn collect_sources(&self, scratch: &Path) -> Result<Collected, Ending> {
        let mut collected = Collected::new();
        let mut sources = self.sources.clone();
        let mut files = 0;
        loop {
            files += 1;
            let path = scratch.join(format!("fetched-{files}"));
            match self.collect_missing(&sources, &path, &mut collected) {
                Ok(()) => return Ok(collected),
                Err(lost @ Ending::FetchFailed { .. }) => sources = self.wait_for_sources(lost)?,
                Err(ending) => return Err(ending),
            }
        }
    }

    /// Reports that output is lost, and waits for the new locations.
    fn wait_for_sources(&self, lost: Ending) -> Result<Sources, Ending> {
        let (sender, sources) = channel();
        (self.notify)(lost, Some(sender));
        loop {
            match sources.recv_timeout(STOP_INTERVAL) {
                Ok(sources) => return Ok(sources),
                // The attempt has not stalled, however long the map tasks take.
                Err(RecvTimeoutError::Timeout) => self.control.step(),
                Err(RecvTimeoutError::Disconnected) => return Err(TaskFailure::cancelled().into()),
            }
            self.control.check()?;
        }
    }

    /// Adds the outputs that are not in `collected`. Those of other workers are fetched into a new file.
    fn collect_missing(
        &self,
        sources: &[WorkerOutputs],
        path: &Path,
        collected: &mut Collected,
    ) -> Result<(), Ending> {
        let store = &self.context.store;
        let missing = |outputs: &WorkerOutputs| -> Vec<job::Attempt> {
            outputs.attempts().filter(|attempt| !collected.contains_key(&attempt.task)).collect()
        };
        let (own, others): (Vec<_>, Vec<_>) = sources
            .iter()
            .map(|outputs| (outputs, missing(outputs)))
            .partition(|(outputs, _)| outputs.worker == store.worker());
        let mut lost = Vec::new();
        for attempt in own.into_iter().flat_map(|(_, attempts)| attempts) {
            let work = Work { job: self.work.job, attempt };
            match store.extent(work, Some(self.work.attempt.task.index)) {
                Some(extent) => add_source(collected, attempt, &store.output_path(work), extent),
                None => lost.push(attempt),
            }
        }
        if !lost.is_empty() {
            return Err(fetch_failed(&lost, true, "it is not on this worker's disk"));
        }
        let others = others.into_iter().filter(|(_, attempts)| !attempts.is_empty());
        let workers: Vec<Outputs<'_>> =
            others.map(|(outputs, attempts)| Outputs { address: &outputs.address, attempts }).collect();
        if workers.is_empty() {
            return Ok(());
        }
        let Work { job, attempt } = self.work;
        let wanted = Wanted {
            job,
            partition: Some(attempt.task.index),
            workers,
            seed: u64::from(attempt.task.index) << 32 | u64::from(attempt.number),
            memory_bytes: self.context.memory_bytes,
            stall_timeout: Duration::from_millis(self.setup.job.limits.task_timeout_ms / 2),
        };
        let on_complete = |attempt, extent| add_source(collected, attempt, path, extent);
        self.context.fetcher.fetch(&wanted, path, on_complete, &self.control).map_err(|error| match error {
            FetchError::Outputs { outputs, gone, why } => fetch_failed(&outputs, gone, &why),
            FetchError::Task(failure) => failure.into(),
        })
    }
}

fn add_source(collected: &mut Collected, attempt: job::Attempt, path: &Path, extent: Extent) {
    let source = Source { map: Some(attempt.task.index), path: path.into(), extent };
    collected.insert(attempt.task, (attempt, source));
}

/// Reports all lost outputs at once. Reported one by one, each would cost an attempt, and a task fails its job after
/// too many lost attempts.
fn fetch_failed(lost: &[job::Attempt], gone: bool, why: &str) -> Ending {
    let [map, more @ ..] = lost else { return TaskFailure::machine(why).into() };
    let others = match more.len() {
        0 => String::new(),
        count => format!(" and {count} more tasks"),
    };
    let why = format!("the output of {map}{others} is unavailable: {why}");
    Ending::FetchFailed { map: *map, more: more.to_vec(), gone, why }
}

fn disk_failure(error: &io::Error) -> TaskFailure {
    TaskFailure::machine(format!("cannot use the worker's directory: {error}"))
}

/// Lowers the CPU priority of this thread and of the commands that it starts, in favour of the rest of the process.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    // SAFETY: the call takes no pointers. On Linux it affects only the calling thread. If it fails, the priority
    // remains unchanged.
    unsafe {
        libc::nice(10);
    }
}
