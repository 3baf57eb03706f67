//! Runs the tasks of a job on threads of this process.
//!
//! Scheduling is done by the same [`Coordinator`] as on a cluster. Here it has a single worker, which reports whenever
//! a task ends, and otherwise ten times a second. Its records are not stored, because the job ends with the process.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use super::bucket_output::{BucketOutput, accepted_attempts};
use super::local::{JobFailure, LocalOptions};
use super::map::run_map;
use super::output::OutputDirectory;
use super::reduce::run_reduce;
use super::run_file::{Source, cannot_write};
use super::task::{Control, Env, Task, TaskOutput, catch_panics, kill_marked, memory_for_slot};
use super::workspace::{Directories, WORK};
use crate::logic::coordinator::{Coordinator, Input, JobSpec, JobState, JobStatus, JobTimeouts};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Attempt, Phase, Plan, Setup};
use crate::logic::record::{JobId, TaskResult, WorkerId, WorkerIncarnation};
use crate::logic::report::{Ending, Report, Work};
use quorate_logic::features::FIRST;

/// The interval at which progress is reported to the coordinator and the observer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time to wait for cancelled tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

const JOB: JobId = JobId(1);
const WORKER: WorkerIncarnation = WorkerIncarnation { worker: WorkerId(1), boot: 1 };
/// The only worker cannot be lost, no other worker could run a second attempt, and no output waits to be collected.
const NO_TIMEOUTS: JobTimeouts = JobTimeouts {
    worker: Duration::MAX,
    straggler_min_runtime: Duration::MAX,
    uncollected_ttl: Duration::MAX,
    max_uncollected: usize::MAX,
};

/// An attempt and its result. The output is `None` for the commit task.
type EndedAttempt = (Attempt, Result<Option<TaskOutput>, TaskFailure>);

/// The running tasks of a job and the output of finished ones.
pub(super) struct TaskPool<'a> {
    coordinator: Coordinator,
    started_at: Instant,
    slots: u32,
    setup: Arc<Setup>,
    plan: Arc<Plan>,
    options: &'a LocalOptions,
    /// The directory for map output, and for the scratch directories of attempts.
    scratch: PathBuf,
    directories: Arc<Directories>,
    output: &'a OutputDirectory,
    /// The destination to which the files in `output` are uploaded, if the job writes to an object store.
    bucket: Option<BucketOutput>,
    /// Why the last attempt of the commit has failed.
    commit_failure: Option<TaskFailure>,
    running: BTreeMap<Attempt, Arc<Control>>,
    /// The output of finished map tasks, by index.
    map_outputs: BTreeMap<u32, (Attempt, TaskOutput)>,
    ended: Receiver<EndedAttempt>,
    sender: Sender<EndedAttempt>,
}

impl<'a> TaskPool<'a> {
    pub(super) fn new(
        plan: Plan,
        options: &'a LocalOptions,
        scratch: PathBuf,
        directories: Directories,
        slots: u32,
        output: &'a OutputDirectory,
    ) -> Self {
        // `finish_attempt` commits the output to a directory, so only a bucket needs a task for that.
        let bucket = BucketOutput::of(&plan.setup.job);
        let spec = JobSpec { commits: u32::from(bucket.is_some()), ..JobSpec::from(&plan) };
        let mut coordinator = Coordinator::new(NO_TIMEOUTS);
        let input = Input::Job { job: JOB, spec, records: Vec::new() };
        coordinator.receive(Duration::ZERO, input, &mut Vec::new());
        let plan = Arc::new(plan);
        // The only worker is this process, which supports all options.
        coordinator.set_plan(JOB, plan.clone(), FIRST);
        let (sender, ended) = channel();
        Self {
            coordinator,
            started_at: Instant::now(),
            slots,
            setup: Arc::new(plan.setup.clone()),
            bucket,
            commit_failure: None,
            plan,
            options,
            scratch,
            directories: Arc::new(directories),
            output,
            running: BTreeMap::new(),
            map_outputs: BTreeMap::new(),
            ended,
            sender,
        }
    }

    /// Runs the job to its end.
    pub(super) fn run(
        &mut self,
        cancel: &AtomicBool,
        watch: &mut dyn FnMut(&JobStatus),
    ) -> Result<JobStatus, JobFailure> {
        let mut last_update = Instant::now();
        self.report(None);
        loop {
            let table = self.coordinator.table(JOB).expect("the coordinator knows the job");
            // Let a commit finish: it is short, and interrupting it would leave only some of the parts published.
            if cancel.load(Ordering::Relaxed) && table.phase() != Phase::Commit {
                return Err(JobFailure::Cancelled);
            }
            let done = table.succeeded() || table.outcome().is_some();
            if done || last_update.elapsed() >= POLL_INTERVAL {
                last_update = Instant::now();
                let status = self.coordinator.status(JOB).expect("the coordinator knows the job");
                watch(&status);
                match status.state {
                    JobState::Running | JobState::Unreadable { .. } => {}
                    JobState::Succeeded | JobState::Collected => return Ok(status),
                    JobState::Failed { attempt, why } => {
                        let of_commit =
                            self.commit_failure.take().filter(|_| attempt.task.phase == Phase::Commit);
                        return Err(
                            of_commit.map_or(JobFailure::Failed { attempt, why }, JobFailure::of_store)
                        );
                    }
                    JobState::Cancelled => return Err(JobFailure::Cancelled),
                }
            }
            // The pool holds a sender, so the only error is the timeout.
            let next = self.ended.recv_timeout(POLL_INTERVAL).ok();
            self.report(next);
        }
    }

    /// Reports the current state to the coordinator, and follows its orders.
    fn report(&mut self, ended: Option<EndedAttempt>) {
        let ended = ended.and_then(|ended| self.finish_attempt(ended)).into_iter().collect();
        let running = self.running.iter().map(|(attempt, control)| (work(*attempt), control.progress()));
        let report = Report {
            incarnation: WORKER,
            address: "local".into(),
            slots: self.slots,
            running: running.collect(),
            waiting: Vec::new(),
            ended,
            keeps: Vec::new(),
            knows: vec![JOB],
        };
        self.coordinator.step(self.started_at.elapsed(), Input::Report(report), &mut Vec::new());
        let orders = self.coordinator.orders(WORKER.worker);
        for Work { attempt, .. } in orders.stop {
            // The task ends soon. A Rust function that hangs keeps its thread until the process ends.
            if let Some(control) = self.running.remove(&attempt) {
                control.cancel();
                // If this fails the job, the process does not wait for the thread of the attempt.
                kill_marked(control.process_mark());
            }
        }
        for Work { attempt, .. } in orders.start {
            self.start(attempt);
        }
    }

    /// Records how an attempt ended. Returns `None` if the attempt had been stopped.
    fn finish_attempt(&mut self, (attempt, result): EndedAttempt) -> Option<(Work, Ending)> {
        self.running.remove(&attempt)?;
        let result = result.and_then(|output| {
            let Some(output) = output else { return Ok(TaskResult::default()) };
            let result = output.result.clone();
            if !self.setup.writes_output(attempt.task) {
                self.map_outputs.insert(attempt.task.index, (attempt, output));
            } else if self.bucket.is_none() {
                self.output.commit(&output.path, &self.setup.job.naming().file_name(attempt.task))?;
            }
            Ok(result)
        });
        let sources: Vec<Attempt> = match &result {
            Err(failure) if attempt.task.phase == Phase::Commit => {
                self.commit_failure = Some(failure.clone());
                self.accepted()
            }
            Err(_) => self.map_outputs.values().map(|(attempt, _)| *attempt).collect(),
            Ok(_) => Vec::new(),
        };
        let ending = match result {
            Ok(result) => Ending::Done(result),
            // Fail permanently, because the coordinator would otherwise wait for another worker.
            Err(TaskFailure { cause: Cause::Unsuitable, message }) => {
                Ending::Failed(TaskFailure::permanent(message))
            }
            Err(failure) => Ending::failed(failure, sources.into_iter()),
        };
        Some((work(attempt), ending))
    }

    /// Returns the attempts whose output the commit publishes.
    fn accepted(&self) -> Vec<Attempt> {
        let numbers = self.coordinator.accepted(JOB).expect("the commit runs after all other tasks");
        accepted_attempts(&self.setup, &numbers)
    }

    fn start(&mut self, attempt: Attempt) {
        let control = Arc::new(Control::default());
        self.running.insert(attempt, control.clone());
        if attempt.task.phase == Phase::Commit {
            let bucket = self.bucket.clone().expect("only a job with a bucket has a commit task");
            let accepted = self.accepted();
            return self
                .spawn(attempt, move || catch_panics(|| bucket.commit(&accepted, &control).map(|()| None)));
        }
        let task = Task { setup: self.setup.clone(), attempt, worker: None };
        let env = Env {
            scratch: self.scratch.join(attempt.to_string()),
            attempts: self.output.attempts(),
            memory_bytes: memory_for_slot(self.options.memory_bytes, self.slots as usize),
            functions: self.options.functions.clone(),
        };
        let index = attempt.task.index as usize;
        let split = (attempt.task.phase == Phase::Map).then(|| self.plan.splits[index].clone());
        let source = |(map, (_, output)): (&u32, &(Attempt, TaskOutput))| Source {
            map: Some(*map),
            path: output.path.clone(),
            extent: output.index.0[index],
        };
        let sources: Vec<Source> = match split {
            Some(_) => Vec::new(),
            None => self.map_outputs.iter().map(source).collect(),
        };
        let map_output = self.scratch.join(format!("{attempt}.out"));
        let directories = self.directories.clone();
        let bucket = self.bucket.clone();
        self.spawn(attempt, move || {
            let result = catch_panics(|| {
                fs::create_dir(&env.scratch).map_err(|error| cannot_write(&env.scratch, &error))?;
                let mut output = directories.run(&env.scratch.join(WORK), &control, || match &split {
                    Some(split) => run_map(&task, split, &env, &control),
                    None => run_reduce(&task, &sources, &env, &control),
                })?;
                if !task.setup.writes_output(attempt.task) {
                    fs::rename(&output.path, &map_output)
                        .map_err(|error| cannot_write(&map_output, &error))?;
                    output.path = map_output;
                } else if let Some(bucket) = &bucket {
                    bucket.stage(&task.setup, attempt, &output, &control)?;
                }
                Ok(Some(output))
            });
            // What is left is removed with the directory above.
            let _ = fs::remove_dir_all(&env.scratch);
            result
        });
    }

    fn spawn(
        &self,
        attempt: Attempt,
        run: impl FnOnce() -> Result<Option<TaskOutput>, TaskFailure> + Send + 'static,
    ) {
        let sender = self.sender.clone();
        let spawned = std::thread::Builder::new().name(attempt.to_string()).spawn(move || {
            // Sending fails if the job is over.
            let _ = sender.send((attempt, run()));
        });
        if let Err(error) = spawned {
            let failure = TaskFailure::machine(format!("cannot start a thread: {error}"));
            self.sender.send((attempt, Err(failure))).expect("the pool holds the receiver");
        }
    }

    /// Cancels the running tasks and waits for them, so that they cannot recreate files that are removed afterwards.
    pub(super) fn stop_tasks(&mut self) {
        self.running.values().for_each(|control| control.cancel());
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !self.running.is_empty() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let Ok((attempt, _)) = self.ended.recv_timeout(remaining) else { return };
            self.running.remove(&attempt);
        }
    }
}

fn work(attempt: Attempt) -> Work {
    Work { job: JOB, attempt }
}
