//! The state machine of the MapReduce coordinator. It schedules the tasks of all jobs, detects lost workers and stalled
//! attempts, and retries tasks. It is pure.
//!
//! [`Coordinator::step`] takes an input and the current time, and appends to [`Records`] what must be persisted before
//! anything is done about it. Afterwards, [`Coordinator::orders`] returns what a worker should do. It has no side
//! effects, so it can be called again. A caller with several inputs passes them to [`Coordinator::receive`], which does
//! not time out workers, and then calls `step` with a [`Tick`](Input::Tick): a worker whose report waits in a queue is
//! not lost.
//!
//! The work per report does not depend on the number of tasks, so one coordinator can serve hundreds of workers.
//!
//! Only the [`Table`] of a job is durable. Progress, times and the state of workers are observations: a new coordinator
//! collects them again.
//!
//! * `tracker`: the progress of attempts, to find stalled ones and stragglers.
//! * `assign`: assigns tasks to workers. `backoff`: delays retries after failures that may pass.
//! * `reachability`: which worker is to blame for a failed fetch. `failing`: workers that fail where others succeed.
//! * `losses`: handles lost workers, stalled attempts, and output that is lost or never collected.
//! * `results`: accepts the result of an attempt, and repeats reducers if map output has changed.
//! * `status`: the status of a job, for users. `waits`: why its tasks do not run.

mod assign;
mod backoff;
mod failing;
mod losses;
mod reachability;
mod results;
mod status;
mod tracker;
mod waits;

#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::backoff::Backoff;
pub use self::failing::FailingWorker;
use self::failing::WorkerFailures;
use self::losses::FetchFailures;
use self::reachability::Reachability;
pub use self::status::{JobState, JobStatus, PhaseProgress, StandardError, Straggler};
use self::tracker::ProgressTracker;
pub use self::waits::Wait;
use super::failure::Cause;
use super::job::{Attempt, Phase, Plan, TaskId};
use super::record::{InvalidEvent, JobEvent, JobId, STDERR_BYTES, WorkerId, WorkerIncarnation, keep_end};
use super::report::{Ending, Orders, OutputLocation, OutputPart, Report, Work, WorkerOutputs, WorkerReport};
use super::table::{Done, Table};
use quorate_logic::features::{FIRST, Level};

/// The maximum length of an error message in a record, in bytes. Longer messages are shortened.
const MAX_ERROR_BYTES: usize = 8 << 10;

/// The standard error of finished tasks is stored. After a job has this many bytes of it, only the last
/// [`SHORT_STDERR_BYTES`] of each further task are kept.
const MAX_STDERR_BYTES: usize = 1 << 20;
const SHORT_STDERR_BYTES: usize = 128;

/// A process number that no worker has; see [`WorkerIncarnation::boot`].
const UNKNOWN_BOOT: u64 = 0;

/// The part of a pause that does not extend deadlines. Otherwise many short pauses could hide that a worker is lost.
const IGNORED_PAUSE: Duration = Duration::from_millis(500);

/// A worker that has not reported for this long may be lost. A live one reports at least every half second.
const SUSPICIOUS_SILENCE: Duration = Duration::from_secs(1);

/// The coordinator's timeouts, and its limit for uncollected output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobTimeouts {
    /// A worker that has not reported for this long is lost, and its attempts are given to other workers.
    pub worker: Duration,
    /// The minimum runtime of an attempt before its task gets a second one.
    pub straggler_min_runtime: Duration,
    /// Output that has not been collected after this time is deleted.
    pub uncollected_ttl: Duration,
    /// The maximum number of jobs with uncollected output. Beyond it, the oldest output is deleted.
    pub max_uncollected: usize,
}

/// The properties of a job that scheduling depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobSpec {
    /// The number of map tasks.
    pub maps: u32,
    /// The number of reduce tasks.
    pub reduces: u32,
    /// The number of commit tasks: one if the workers write to the output directory themselves, otherwise none.
    pub commits: u32,
    /// The number of failures of a task after which the job fails.
    pub max_failures: u32,
    /// An attempt that makes no progress for this long has failed.
    pub task_timeout: Duration,
    /// The size of the input in bytes.
    pub input_bytes: u64,
}

impl From<&Plan> for JobSpec {
    fn from(Plan { setup, splits, .. }: &Plan) -> Self {
        JobSpec {
            maps: setup.maps,
            reduces: setup.reducers,
            commits: u32::from(setup.job.output.shared.is_some()),
            max_failures: setup.job.limits.attempts,
            task_timeout: Duration::from_millis(setup.job.limits.task_timeout_ms),
            input_bytes: splits.iter().fold(0, |sum, split| sum.saturating_add(split.length)),
        }
    }
}

/// The inputs of the state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A new job, or a job that another coordinator started.
    Job {
        /// Its number, which must not have been used before.
        job: JobId,
        /// Its properties.
        spec: JobSpec,
        /// Its records so far.
        records: Vec<JobEvent>,
    },
    /// A job that exists, but whose plan or records cannot be read. It is not scheduled, and its files are kept until
    /// it is cancelled.
    Unreadable {
        /// Its number.
        job: JobId,
        /// The error.
        why: String,
        /// Whether it was cancelled.
        cancelled: bool,
    },
    /// A report from a worker.
    Report(Report),
    /// The user cancels a job.
    Cancel(JobId),
    /// The output of a job was collected.
    Collected(JobId),
    /// A part of the output could not be collected.
    Missing {
        /// The attempt that produced it.
        work: Work,
        /// The error.
        why: String,
    },
    /// Time has passed.
    Tick,
}

/// Events that must be persisted before anything is done about them, in order.
pub type Records = Vec<(JobId, JobEvent)>;

/// The coordinator of all jobs. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Coordinator {
    timeouts: JobTimeouts,
    now: Duration,
    /// The time of the first input.
    started: Option<Duration>,
    jobs: BTreeMap<JobId, Entry>,
    /// The states of unreadable jobs: [`JobState::Unreadable`] or [`JobState::Cancelled`].
    unreadable: BTreeMap<JobId, JobState>,
    workers: BTreeMap<WorkerId, Worker>,
    /// The running attempts of each worker, with the number of the process that runs them. This repeats what the
    /// tables say, for quick access.
    assigned: BTreeMap<WorkerId, BTreeMap<Work, u64>>,
    reachability: Reachability,
    /// Workers whose orders may have changed.
    changed: BTreeSet<WorkerId>,
    /// When stalled attempts were last searched.
    checked: Duration,
    /// The events of the current input. Empty between inputs.
    records: Records,
    /// See [`Coordinator::set_paused`].
    is_paused: bool,
}

/// A job and the observations about it.
#[derive(Clone, Debug)]
struct Entry {
    table: Table,
    spec: JobSpec,
    /// See [`Coordinator::set_plan`].
    plan: Option<Arc<Plan>>,
    tracker: ProgressTracker,
    backoff: Backoff,
    /// When an attempt was last started, or when this coordinator took over the job.
    last_start: Duration,
    worker_failures: WorkerFailures,
    /// Whether the job was started under an earlier coordinator.
    is_taken_over: bool,
    /// The feature level that a worker needs for its tasks.
    level: Level,
    /// The size of the standard error in its records, in bytes.
    stderr_bytes: usize,
    /// Reports that the output of a finished attempt could not be fetched.
    fetch_failures: BTreeMap<Attempt, FetchFailures>,
    /// When the client last failed to collect a part from each live worker.
    missed_parts: BTreeMap<WorkerId, Duration>,
    /// Whether map output on lost workers was looked for since the last worker was lost and the last map task finished.
    outputs_checked: bool,
    /// When this coordinator first saw that the output could be collected.
    uncollected_since: Option<Duration>,
    /// The sum of the results of all finished tasks, once it was needed.
    totals: OnceCell<JobStatus>,
}

/// A worker that is considered alive.
#[derive(Clone, Debug, Default)]
struct Worker {
    /// The number of its process; see [`WorkerIncarnation::boot`].
    boot: u64,
    /// Empty until the worker reports to this coordinator.
    address: String,
    slots: u32,
    /// The feature level of its program.
    level: Level,
    last_report: Duration,
    /// The time since which this process has reported without a gap of `SUSPICIOUS_SILENCE`.
    alive_since: Duration,
    running: Vec<Work>,
    /// See [`Report::waiting`].
    waiting: Vec<Work>,
    /// Jobs whose data it stores.
    keeps: Vec<JobId>,
}

impl Coordinator {
    /// Creates a coordinator without jobs.
    pub fn new(timeouts: JobTimeouts) -> Self {
        Coordinator {
            timeouts,
            now: Duration::ZERO,
            started: None,
            jobs: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            workers: BTreeMap::new(),
            assigned: BTreeMap::new(),
            reachability: Reachability::default(),
            changed: BTreeSet::new(),
            checked: Duration::ZERO,
            records: Records::new(),
            is_paused: false,
        }
    }

    /// Processes an input and decides what to do. `now` must not go backwards.
    pub fn step(&mut self, now: Duration, input: Input, records: &mut Records) {
        self.receive(now, input, records);
        self.remove_lost_workers();
        self.reachability.review(self.now, &self.workers);
        self.reopen_needed_outputs();
        self.fail_stalled_attempts();
        self.cancel_uncollected_jobs();
        self.assign();
        records.append(&mut self.records);
    }

    /// Records what has happened. Does not time out workers or attempts, and does not assign tasks.
    pub fn receive(&mut self, now: Duration, input: Input, records: &mut Records) {
        self.now = self.now.max(now);
        self.started.get_or_insert(self.now);
        match input {
            Input::Job { job, spec, records } => self.add_job(job, spec, &records),
            Input::Unreadable { job, why, cancelled } => {
                let state = if cancelled { JobState::Cancelled } else { JobState::Unreadable { why } };
                self.unreadable.insert(job, state);
            }
            Input::Report(report) => self.receive_report(WorkerReport::decode(report)),
            Input::Cancel(job) => self.cancel(job),
            Input::Collected(job) => drop(self.apply(job, JobEvent::Collected)),
            Input::Missing { work, mut why } => {
                shorten(&mut why);
                self.add_missed_part(work);
                self.reopen(work.job, work.attempt, &why);
            }
            Input::Tick => {}
        }
        records.append(&mut self.records);
    }

    /// Tells the coordinator the plan of a job, so that the failures that it detects itself name the input of their
    /// task. Only workers that support this feature level get the tasks. Call it when the job was added, before the
    /// next [`step`](Self::step).
    #[doc(hidden)]
    pub fn set_plan(&mut self, job: JobId, plan: Arc<Plan>, level: Level) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.plan = Some(plan);
            entry.level = level;
        }
    }

    /// Tells the coordinator whether the caller withholds reports and ticks, because it cannot store records. The
    /// status of each running job then says so.
    #[doc(hidden)]
    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Extends the deadlines of all workers and attempts after a pause in which the coordinator received no reports,
    /// for example because its process was stopped. The first half second of the pause is ignored.
    pub fn extend_deadlines(&mut self, pause: Duration) {
        let pause = pause.saturating_sub(IGNORED_PAUSE);
        if !pause.is_zero() {
            self.workers.values_mut().for_each(|worker| worker.last_report += pause);
            self.jobs.values_mut().for_each(|entry| entry.tracker.extend_deadlines(pause));
        }
    }

    /// Returns what a worker should do, given its last report and the decisions since then.
    pub fn orders(&self, worker: WorkerId) -> Orders {
        let Some(known) = self.workers.get(&worker) else { return Orders::default() };
        let incarnation = WorkerIncarnation { worker, boot: known.boot };
        let mut orders = Orders::default();
        let assigned = self.assigned.get(&worker).into_iter().flatten();
        let assigned = assigned.filter(|(_, boot)| **boot == known.boot).map(|(work, _)| *work);
        // A waiting attempt resumes even if another task has got its slot, which may take hours.
        let must_start = |work: &Work| {
            if known.waiting.contains(work) { !self.is_blocked(*work) } else { !known.running.contains(work) }
        };
        orders.start = assigned.filter(must_start).collect();
        let is_obsolete = |work: &&Work| self.runner(**work) != Some(incarnation);
        orders.stop = known.running.iter().filter(is_obsolete).copied().collect();
        let is_deleted = |job: &&JobId| self.has_ended(**job).unwrap_or(true);
        orders.forget = known.keeps.iter().filter(is_deleted).copied().collect();
        orders
    }

    /// Returns the workers whose orders may have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<WorkerId> {
        std::mem::take(&mut self.changed)
    }

    /// Returns whether a job has ended, or `None` if it is unknown.
    pub fn has_ended(&self, job: JobId) -> Option<bool> {
        match self.jobs.get(&job) {
            Some(entry) => Some(entry.table.outcome().is_some()),
            None => self.unreadable.get(&job).map(|state| *state == JobState::Cancelled),
        }
    }

    /// Returns where a reducer finds the output of all map tasks, by worker. `None` until all map tasks are done. Also
    /// `None` while a worker that has some of the output may still report to this coordinator: without its address,
    /// reducers would fail to fetch the output, and the map task would run again.
    pub fn sources(&self, job: JobId) -> Option<Vec<WorkerOutputs>> {
        let mut sources: BTreeMap<WorkerId, WorkerOutputs> = BTreeMap::new();
        for (attempt, done) in self.outputs(job, Phase::Map)? {
            let worker = done.worker;
            let outputs = match sources.entry(worker) {
                Occupied(known) => known.into_mut(),
                Vacant(new) => {
                    new.insert(WorkerOutputs { worker, address: self.address(worker)?, maps: Vec::new() })
                }
            };
            outputs.maps.push((attempt.task.index, attempt.number));
        }
        Some(sources.into_values().collect())
    }

    /// Returns the parts of the job's output, which is that of the reduce tasks, or of the map tasks in a job without
    /// reducers. Empty until these tasks are done, while an address is unknown as for [`sources`](Self::sources), and
    /// after the output was collected or deleted. Also empty if the workers write to the output directory themselves.
    pub fn parts(&self, job: JobId) -> Vec<OutputPart> {
        let Some(table) = self.table(job).filter(|table| table.tasks(Phase::Commit).is_empty()) else {
            return Vec::new();
        };
        let part = |(attempt, done): (Attempt, &Done)| {
            let location =
                OutputLocation { attempt, worker: done.worker, address: self.address(done.worker)? };
            Some(OutputPart { location, bytes: done.result.bytes, checksum: done.result.checksum })
        };
        let outputs = self.outputs(job, table.output_phase());
        outputs.and_then(|outputs| outputs.into_iter().map(part).collect()).unwrap_or_default()
    }

    /// Returns the number of the accepted attempt of each task that writes output, in order. `None` unless all of these
    /// tasks are done.
    pub fn accepted(&self, job: JobId) -> Option<Vec<u32>> {
        let table = self.table(job)?;
        table.tasks(table.output_phase()).iter().map(|task| Some(task.done.as_ref()?.number)).collect()
    }

    /// Returns the task table of a job.
    pub fn table(&self, job: JobId) -> Option<&Table> {
        self.jobs.get(&job).map(|entry| &entry.table)
    }

    /// Removes a job that has ended.
    pub fn forget(&mut self, job: JobId) {
        if self.has_ended(job) == Some(true) {
            self.jobs.remove(&job);
            self.unreadable.remove(&job);
        }
    }

    /// Returns the workers that have reported to this coordinator, with their addresses and slots.
    pub fn workers(&self) -> impl Iterator<Item = (WorkerId, &str, u32)> {
        let reported = self.workers.iter().filter(|(_, worker)| !worker.address.is_empty());
        reported.map(|(id, worker)| (*id, worker.address.as_str(), worker.slots))
    }

    /// Returns the finished attempt of each task and its result. `None` if a task is not done.
    fn outputs(&self, job: JobId, phase: Phase) -> Option<Vec<(Attempt, &Done)>> {
        // Workers delete the output of ended jobs.
        let table = self.table(job).filter(|table| table.outcome().is_none() && table.is_done(phase))?;
        Some(table.finished(phase).collect())
    }

    /// Returns the address of a worker, or `None` if it has not reported to this coordinator but may still do so.
    fn address(&self, worker: WorkerId) -> Option<String> {
        match self.workers.get(&worker) {
            Some(worker) if worker.address.is_empty() => None,
            Some(worker) => Some(worker.address.clone()),
            // The worker is lost. Fetching from the empty address fails, and the task runs again.
            None => Some(String::new()),
        }
    }

    fn runner(&self, work: Work) -> Option<WorkerIncarnation> {
        self.jobs.get(&work.job).and_then(|entry| entry.table.runner(work.attempt))
    }

    fn add_job(&mut self, job: JobId, spec: JobSpec, records: &[JobEvent]) {
        let mut table = Table::new(spec.maps, spec.reduces, spec.commits, spec.max_failures);
        let mut backoff = Backoff::default();
        let mut worker_failures = WorkerFailures::default();
        for record in records {
            // An invalid record had no effect when it was written, either.
            if let Ok(stopped) = table.apply(record) {
                worker_failures.observe(record, &stopped, None);
                // A pending retry delay starts over.
                backoff.observe(record, &table, spec.max_failures, self.now);
            }
        }
        let mut tracker = ProgressTracker::default();
        for (attempt, incarnation) in table.running() {
            tracker.start(attempt, self.now);
            let assigned = self.assigned.entry(incarnation.worker).or_default();
            assigned.insert(Work { job, attempt }, incarnation.boot);
            // The worker is given the full timeout to report to this coordinator.
            self.workers
                .entry(incarnation.worker)
                .or_insert_with(|| Worker::expected(incarnation.boot, self.now));
        }
        if table.outcome().is_none() {
            for (_, done) in Phase::ALL.into_iter().flat_map(|phase| table.finished(phase)) {
                // The same applies to workers with finished output, which survives restarts of the worker.
                self.workers.entry(done.worker).or_insert_with(|| Worker::expected(UNKNOWN_BOOT, self.now));
            }
        }
        let entry = Entry {
            table,
            spec,
            plan: None,
            tracker,
            backoff,
            last_start: self.now,
            worker_failures,
            is_taken_over: !records.is_empty(),
            level: FIRST,
            stderr_bytes: records.iter().map(stderr_bytes).sum(),
            fetch_failures: BTreeMap::new(),
            missed_parts: BTreeMap::new(),
            outputs_checked: false,
            uncollected_since: None,
            totals: OnceCell::new(),
        };
        self.jobs.insert(job, entry);
    }

    fn cancel(&mut self, job: JobId) {
        match self.unreadable.get_mut(&job) {
            Some(state) if *state != JobState::Cancelled => {
                *state = JobState::Cancelled;
                self.changed.extend(self.workers.keys());
                self.records.push((job, JobEvent::Cancelled));
            }
            _ => drop(self.apply(job, JobEvent::Cancelled)),
        }
    }

    /// Applies an event. If it is valid, it is appended to `records`.
    fn apply(&mut self, job: JobId, record: JobEvent) -> Result<(), InvalidEvent> {
        let entry = self.jobs.get_mut(&job).ok_or(InvalidEvent)?;
        let stopped = entry.table.apply(&record)?;
        entry.backoff.observe(&record, &entry.table, entry.spec.max_failures, self.now);
        entry.worker_failures.observe(&record, &stopped, Some(self.now));
        entry.totals.take();
        entry.stderr_bytes += stderr_bytes(&record);
        match &record {
            JobEvent::Started { attempt, by } => {
                entry.tracker.start(*attempt, self.now);
                entry.last_start = self.now;
                let assigned = self.assigned.entry(by.worker).or_default();
                assigned.insert(Work { job, attempt: *attempt }, by.boot);
                self.changed.insert(by.worker);
            }
            JobEvent::Done { attempt, .. } => {
                entry.tracker.finish(*attempt, self.now);
                entry.outputs_checked &= attempt.task.phase != Phase::Map;
            }
            _ => {}
        }
        for (attempt, by) in stopped {
            entry.tracker.remove(attempt);
            self.changed.insert(by.worker);
            if let Occupied(mut assigned) = self.assigned.entry(by.worker) {
                assigned.get_mut().remove(&Work { job, attempt });
                if assigned.get().is_empty() {
                    assigned.remove();
                }
            }
        }
        if entry.table.outcome().is_some() {
            // They may delete its files.
            self.changed.extend(self.workers.keys());
        }
        self.records.push((job, record));
        Ok(())
    }

    fn receive_report(&mut self, WorkerReport { state, level }: WorkerReport) {
        let Report { incarnation, address, slots, running, waiting, ended, keeps, knows: _ } = state;
        let known = self.workers.get(&incarnation.worker);
        let continued = known.filter(|known| {
            known.boot == incarnation.boot && known.address == address && known.is_alive(self.now)
        });
        let alive_since = continued.map_or(self.now, |known| known.alive_since);
        if known.is_none_or(|known| known.boot != incarnation.boot) {
            self.lose_attempts(incarnation.worker, Some(incarnation.boot), "its worker was restarted");
            self.clear_fetch_failures(incarnation.worker);
            self.reachability.forget(incarnation.worker);
        }
        for (work, progress) in &running {
            if self.runner(*work) == Some(incarnation)
                && let Some(entry) = self.jobs.get_mut(&work.job)
            {
                entry.tracker.update(work.attempt, *progress, self.now);
            }
        }
        for (work, ending) in ended {
            if self.runner(work) == Some(incarnation) {
                self.handle_ending(work, incarnation.worker, ending, waiting.contains(&work));
            }
        }
        // Reducers can start once the address of every worker with map output is known.
        match self.workers.get(&incarnation.worker) {
            Some(known) if known.address == address => drop(self.changed.insert(incarnation.worker)),
            _ => self.changed.extend(self.workers.keys().copied().chain([incarnation.worker])),
        }
        let running = running.into_iter().map(|(work, _)| work).collect();
        let boot = incarnation.boot;
        let last_report = self.now;
        let worker =
            Worker { boot, address, slots, level, last_report, alive_since, running, waiting, keeps };
        self.workers.insert(incarnation.worker, worker);
    }

    fn handle_ending(&mut self, work: Work, worker: WorkerId, ending: Ending, is_waiting: bool) {
        let Work { job, attempt } = work;
        let record = match ending {
            Ending::Done(mut result) => {
                let is_full = self.jobs.get(&job).is_some_and(|entry| entry.stderr_bytes >= MAX_STDERR_BYTES);
                keep_end(&mut result.stderr, if is_full { SHORT_STDERR_BYTES } else { STDERR_BYTES });
                self.accept(job, attempt, result)
            }
            Ending::Failed(failure) if failure.cause == Cause::Cancelled => {
                JobEvent::Lost { attempt, why: "its worker was told to stop".to_owned() }
            }
            Ending::Failed(mut failure) => {
                shorten(&mut failure.message);
                // A failure proves something only about this worker. Others may have other credentials, files or
                // functions.
                failure.cause = match failure.cause {
                    Cause::Unsuitable if self.is_last_resort(job, worker) => Cause::Permanent,
                    Cause::Permanent if self.has_another_chance(job, attempt.task, worker) => Cause::Function,
                    cause => cause,
                };
                JobEvent::Failed { attempt, failure }
            }
            Ending::FetchFailed { map, more, gone, mut why } => {
                shorten(&mut why);
                let reporter = (attempt.task, worker);
                let outputs: Vec<Attempt> = std::iter::once(map).chain(more).collect();
                if !gone && let Some(source) = self.output_worker(job, map) {
                    self.add_unanswered_fetch(source, worker);
                }
                for output in &outputs {
                    self.add_fetch_failure(job, *output, reporter, gone, &why);
                }
                if is_waiting && outputs.iter().all(|output| self.can_continue_without(job, *output)) {
                    return;
                }
                JobEvent::Lost { attempt, why }
            }
        };
        // The record is valid, because the attempt is running, unless an event above has just ended the job.
        let _ = self.apply(job, record);
    }
}

/// Shortens an error message by removing its middle, because the cause is usually at the start or the end.
fn shorten(text: &mut String) {
    if text.len() > MAX_ERROR_BYTES {
        let head = text.floor_char_boundary(MAX_ERROR_BYTES / 2);
        let tail = text.ceil_char_boundary(text.len() - MAX_ERROR_BYTES / 2);
        *text = format!("{} [...] {}", &text[..head], &text[tail..]);
    }
}

fn stderr_bytes(record: &JobEvent) -> usize {
    if let JobEvent::Done { result, .. } = record { result.stderr.len() } else { 0 }
}

impl Entry {
    /// Adds the input to an error, if the task is a map task.
    fn with_input(&self, task: TaskId, why: &str) -> String {
        if let Some(plan) = &self.plan
            && task.phase == Phase::Map
            && let Some(split) = plan.splits.get(task.index as usize)
        {
            return plan.setup.with_input(why, split);
        }
        why.to_owned()
    }
}

impl Worker {
    /// Returns whether the worker has reported within `SUSPICIOUS_SILENCE`.
    fn is_alive(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_report) < SUSPICIOUS_SILENCE
    }

    /// Returns whether an attempt has started and does not wait for map output, according to the last report.
    fn executes(&self, work: Work) -> bool {
        self.running.contains(&work) && !self.waiting.contains(&work)
    }

    /// A worker that ran attempts for an earlier coordinator, or has output, but has not reported to this one.
    fn expected(boot: u64, now: Duration) -> Self {
        // Until it reports, it may be able to run any job.
        Worker { boot, level: Level::MAX, last_report: now, alive_since: now, ..Worker::default() }
    }
}
