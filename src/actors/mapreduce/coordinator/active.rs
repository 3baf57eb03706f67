//! The state of the active coordinator: the state machine, the plans and histories of jobs, and the waiting requests.
//!
//! It alternates between processing all waiting requests and persisting the resulting records. While it persists, it
//! processes nothing, so the state machine matches the store whenever it responds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::budget::fit_into_response;
use super::{CoordinatorSpec, PendingRequest};
use crate::actors::common::caller::Caller;
use crate::actors::common::store::StoreError;
use crate::actors::mapreduce::journal::{
    History, JobHeader, Journal, StoredJob, Unreadable, check_counts, has_environment, pieces, plan_bytes,
};
use crate::logic::kv::op::KvError;
use crate::logic::mapreduce::coordinator::{Coordinator, Input, JobSpec, Records};
use crate::logic::mapreduce::job::{Output, Phase, Plan};
use crate::logic::mapreduce::record::{JobEvent, JobId, WorkerId};
use crate::logic::mapreduce::report::{Report, Work, WorkerOutputs};
use crate::logic::mapreduce::uploads::Uploads;
use crate::messages::client::{Answer, ServerError};
use crate::messages::mapreduce::{MapReduceReply, MapReduceRequest, Order, TaskInput, TaskOrders};

/// The maximum time to hold a report without orders for its worker. The response shows that the coordinator is alive.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(400);
/// The maximum number of ended jobs to keep.
pub(super) const MAX_ENDED: usize = 100;
/// The maximum size of the plans and records of ended jobs in the store, in bytes. A job with an input of 1 TB has
/// about 10 MB.
const MAX_ENDED_BYTES: usize = 64 << 20;
/// The maximum number of running jobs. Jobs whose output waits to be collected have their own limit.
const MAX_RUNNING: usize = 1000;
/// The time after which the coordinator tries again to write records that the store has refused.
const PAUSE: Duration = Duration::from_secs(3);
/// The same for the erasure of an environment, which holds up no job.
const ERASURE_PAUSE: Duration = Duration::from_secs(60);

/// The active coordinator.
pub(super) struct ActiveCoordinator {
    pub(super) journal: Journal,
    pub(super) core: Coordinator,
    pub(super) jobs: BTreeMap<JobId, JobEntry>,
    pub(super) last_job: JobId,
    /// The shipped files in the store.
    pub(super) uploads: Uploads,
    pub(super) queue: VecDeque<PendingRequest>,
    /// Whether a write is in progress.
    writing: bool,
    /// When the waiting requests were last processed.
    processed: Duration,
    /// Requests to answer once the write is complete.
    queries: Vec<PendingRequest>,
    reports: BTreeMap<WorkerId, PendingReport>,
    pause: Option<Pause>,
}

/// A time in which the state machine gets no input that would add records, except for the end of a job.
struct Pause {
    until: Duration,
    /// The error with which the store has refused records.
    error: KvError,
}

/// A job, except for the state of its tasks.
pub(super) struct JobEntry {
    pub(super) head: JobHeader,
    /// `None`: the job is unreadable.
    pub(super) plan: Option<Arc<Plan>>,
    pub(super) history: History,
    /// While the store has the values of its environment: the earliest time to erase them, once the job has ended.
    erase_at: Option<Duration>,
}

impl JobEntry {
    fn stored_bytes(&self) -> usize {
        plan_bytes(&self.head) + self.history.bytes()
    }
}

/// A report that is answered when there are orders for its worker.
struct PendingReport {
    caller: Caller,
    /// When it is answered even if there are no orders. Results are acknowledged without delay.
    due: Duration,
    /// Jobs whose setup the worker has; see [`Report::knows`].
    knows: Vec<JobId>,
    /// Jobs whose data the worker stores.
    keeps: Vec<JobId>,
}

/// A submitted job. Its callers get an answer when it is persisted.
struct NewJob {
    job: JobId,
    head: JobHeader,
    plan: Plan,
    /// The encoded plan.
    pieces: Vec<Bytes>,
    callers: Vec<Caller>,
}

/// Changes to persist before more requests are processed.
pub(super) struct Writes {
    jobs: Vec<NewJob>,
    records: BTreeMap<JobId, (u64, Vec<(u64, JobEvent)>)>,
    /// Jobs to delete.
    removals: Vec<JobId>,
    /// Uploads of shipped files to delete.
    uploads: Vec<u64>,
    /// Ended jobs whose environment is to be erased.
    erasures: Vec<(JobId, Arc<Plan>)>,
}

/// The changes that were persisted.
pub(super) struct Written {
    jobs: Vec<NewJob>,
    records: Vec<(JobId, History)>,
    erased: Vec<JobId>,
}

/// The locations of all map outputs of the jobs whose reducers can start.
pub(super) type Sources = BTreeMap<JobId, Option<Vec<WorkerOutputs>>>;

impl Writes {
    /// Persists all changes.
    pub(super) async fn perform(mut self, journal: Journal) -> Result<Written, StoreError> {
        for job in self.removals {
            journal.remove(job).await?;
        }
        for NewJob { job, head, pieces, .. } in &mut self.jobs {
            journal.create(*job, head, std::mem::take(pieces)).await?;
        }
        let mut records = Vec::new();
        for (job, (next, new)) in self.records {
            records.push((job, journal.append(job, next, new).await?));
        }
        // After the record that ends the job, because the job needs its files until then.
        for upload in self.uploads {
            journal.remove_upload(upload).await?;
        }
        let mut erased = Vec::new();
        for (job, plan) in self.erasures {
            match journal.erase_environment(job, &plan).await {
                Ok(()) => erased.push(job),
                // The store is full or read-only.
                Err(StoreError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Written { jobs: self.jobs, records, erased })
    }
}

impl ActiveCoordinator {
    /// Takes over from the previous coordinator, with the jobs and uploads from the store. After a `refused` write, it
    /// continues with the same journal, and pauses.
    pub(super) async fn load(
        spec: CoordinatorSpec,
        refused: Option<(Journal, KvError)>,
    ) -> Result<Self, StoreError> {
        let (journal, error) = match refused {
            Some((journal, error)) => (journal, Some(error)),
            None => (Journal::acquire(spec.store, spec.node).await?, None),
        };
        let (jobs, last_job) = journal.load().await?;
        let uploads = journal.uploads().await?;
        let now = spec.clock.now();
        let mut active = ActiveCoordinator {
            journal,
            core: Coordinator::new(spec.timeouts),
            jobs: BTreeMap::new(),
            last_job,
            uploads: Uploads::default(),
            queue: VecDeque::new(),
            writing: false,
            processed: now,
            queries: Vec::new(),
            reports: BTreeMap::new(),
            pause: error.map(|error| Pause { until: now + PAUSE, error }),
        };
        for (job, stored) in jobs {
            active.add_job(now, job, stored);
        }
        uploads.into_iter().for_each(|upload| active.uploads.add(now, upload));
        Ok(active)
    }

    fn add_job(&mut self, now: Duration, job: JobId, StoredJob { head, contents, history }: StoredJob) {
        let (plan, input) = match contents {
            Ok((plan, records)) => {
                let spec = JobSpec::from(&plan);
                (Some(Arc::new(plan)), Input::Job { job, spec, records })
            }
            Err(Unreadable { why, cancelled }) => (None, Input::Unreadable { job, why, cancelled }),
        };
        // Adding a job produces no records.
        self.core.receive(now, input, &mut Records::new());
        if let Some(plan) = &plan {
            self.core.set_plan(job, plan.clone(), plan.setup.job.options.level());
        }
        let erase_at = plan.as_deref().is_some_and(has_environment).then_some(now);
        self.jobs.insert(job, JobEntry { head, plan, history, erase_at });
    }

    pub(super) fn token(&self) -> u64 {
        self.journal.token()
    }

    /// Processes the waiting requests. The caller must persist the returned writes, and then call
    /// [`complete_writes`](Self::complete_writes), before any more requests are processed.
    pub(super) fn process_requests(&mut self, now: Duration, wall: u64) -> Option<Writes> {
        if self.writing {
            return None;
        }
        if self.pause.take_if(|pause| now >= pause.until).is_some() {
            // The state machine has not seen these reports, so a regular answer must not acknowledge them.
            for pending in std::mem::take(&mut self.reports).into_values() {
                answer(pending.caller, MapReduceReply::Orders(Box::default()));
            }
        }
        self.core.set_paused(self.pause.is_some());
        if self.pause.is_none() {
            // After a long write, or a pause of the whole process, some reports are still on their way.
            self.core.extend_deadlines(now.saturating_sub(self.processed));
            self.processed = now;
        }
        let mut records = Records::new();
        let mut jobs: Vec<NewJob> = Vec::new();
        while let Some((caller, request)) = self.queue.pop_front() {
            if let Some(Pause { error, .. }) = &self.pause
                && matches!(request, MapReduceRequest::Submit { .. } | MapReduceRequest::Workers)
                && !self.is_submitted(&request)
            {
                caller.answer(Err(ServerError::Refused(error.clone())));
                continue;
            }
            match request {
                MapReduceRequest::Missing { .. } if self.pause.is_some() => {
                    caller.answer(Err(ServerError::busy(
                        "requests until the store accepts the records of jobs",
                    )));
                }
                MapReduceRequest::Report(report) => self.handle_report(now, caller, *report, &mut records),
                MapReduceRequest::Submit { token, plan } => {
                    self.handle_submission((now, wall), caller, token, *plan, &mut jobs);
                }
                request => {
                    if let Some(input) = input_for(&request) {
                        self.core.receive(now, input, &mut records);
                    }
                    self.queries.push((caller, request));
                }
            }
        }
        if self.pause.is_none() {
            self.core.step(now, Input::Tick, &mut records);
        }
        let uploads = self.take_unneeded_uploads(now);
        let removals = self.remove_old_jobs(&records);
        let erasures = self.take_erasures(now);
        if records.is_empty()
            && jobs.is_empty()
            && removals.is_empty()
            && uploads.is_empty()
            && erasures.is_empty()
        {
            self.respond(now);
            return None;
        }
        self.writing = true;
        Some(Writes { jobs, records: self.group_by_job(records, wall), removals, uploads, erasures })
    }

    /// Returns whether a request repeats the submission of an existing job.
    fn is_submitted(&self, request: &MapReduceRequest) -> bool {
        let MapReduceRequest::Submit { token, .. } = request else { return false };
        self.jobs.values().any(|entry| entry.head.token == *token)
    }

    fn group_by_job(&self, records: Records, wall: u64) -> BTreeMap<JobId, (u64, Vec<(u64, JobEvent)>)> {
        let mut jobs: BTreeMap<JobId, (u64, Vec<(u64, JobEvent)>)> = BTreeMap::new();
        for (job, record) in records {
            let next = self.jobs.get(&job).map_or(0, |entry| entry.history.values());
            jobs.entry(job).or_insert((next, Vec::new())).1.push((wall, record));
        }
        jobs
    }

    /// Completes a write and answers the requests that waited for it.
    pub(super) fn complete_writes(&mut self, now: Duration, written: Written) {
        self.writing = false;
        for (job, new) in written.records {
            if let Some(entry) = self.jobs.get_mut(&job) {
                entry.history.extend(new);
            }
        }
        for job in written.erased {
            self.jobs.entry(job).and_modify(|entry| entry.erase_at = None);
        }
        self.respond(now);
        for NewJob { job, head, plan, callers, .. } in written.jobs {
            let contents = Ok((plan, Vec::new()));
            self.add_job(now, job, StoredJob { head, contents, history: History::default() });
            for caller in callers {
                answer(caller, MapReduceReply::Submitted { job });
            }
        }
    }

    fn handle_report(&mut self, now: Duration, caller: Caller, report: Report, records: &mut Records) {
        let worker = report.incarnation.worker;
        let is_paused = self.pause.is_some();
        let due = if report.ended.is_empty() || is_paused { now + MAX_REPORT_DELAY } else { now };
        let pending = PendingReport { caller, due, knows: report.knows.clone(), keeps: report.keeps.clone() };
        if !is_paused {
            self.core.receive(now, Input::Report(report), records);
        }
        if let Some(earlier) = self.reports.insert(worker, pending) {
            answer(earlier.caller, MapReduceReply::Orders(Box::default()));
        }
    }

    fn handle_submission(
        &mut self,
        (now, wall): (Duration, u64),
        caller: Caller,
        token: u64,
        mut plan: Plan,
        new: &mut Vec<NewJob>,
    ) {
        if let Some((job, _)) = self.jobs.iter().find(|(_, entry)| entry.head.token == token) {
            return answer(caller, MapReduceReply::Submitted { job: *job });
        }
        if let Some(same) = new.iter_mut().find(|new| new.head.token == token) {
            return same.callers.push(caller);
        }
        if self.running() + new.len() >= MAX_RUNNING {
            return caller.answer(Err(ServerError::Busy { limit: format!("{MAX_RUNNING} jobs") }));
        }
        let job = JobId(self.last_job.0 + 1);
        plan.setup.id = format!("job-{job}");
        let checked = check_plan(&plan);
        let checked = checked.and_then(|()| self.uploads.claim(now, &plan.setup.shipped));
        let pieces = match checked.and_then(|()| pieces(&plan)) {
            Ok(pieces) => pieces,
            Err(text) => return caller.answer(Err(ServerError::Invalid(text))),
        };
        self.last_job = job;
        let head = JobHeader { token, submitted_ms: wall, pieces: pieces.len() as u64 };
        new.push(NewJob { job, head, plan, pieces, callers: vec![caller] });
    }

    /// Returns the number of jobs that have neither succeeded nor ended.
    fn running(&self) -> usize {
        let tables = self.jobs.keys().filter_map(|job| self.core.table(*job));
        tables.filter(|table| !table.succeeded() && table.outcome().is_none()).count()
    }

    /// Removes the jobs that ended first if there are too many ended jobs, or if they are too large. Keeps jobs with
    /// `new` records, because these are written after the removals, and the client must learn how its job ended.
    fn remove_old_jobs(&mut self, new: &Records) -> Vec<JobId> {
        let is_old =
            |job: JobId| self.core.has_ended(job) == Some(true) && new.iter().all(|(other, _)| *other != job);
        let ended = self.jobs.iter().filter(|(job, _)| is_old(**job));
        let mut ended: Vec<(JobId, usize)> = ended.map(|(job, entry)| (*job, entry.stored_bytes())).collect();
        let total: usize = ended.iter().map(|(_, bytes)| bytes).sum();
        if ended.len() <= MAX_ENDED && total <= MAX_ENDED_BYTES {
            return Vec::new();
        }
        ended.sort_by_cached_key(|(job, _)| Reverse((self.jobs[job].history.last_time(), *job)));
        let mut bytes = 0;
        let old = ended.into_iter().enumerate().filter(|(newer, (_, size))| {
            bytes += size;
            *newer >= MAX_ENDED || (*newer > 0 && bytes > MAX_ENDED_BYTES)
        });
        let old: Vec<JobId> = old.map(|(_, (job, _))| job).collect();
        for job in &old {
            self.core.forget(*job);
            self.jobs.remove(job);
        }
        old
    }

    /// Returns the ended jobs whose environment is still in the store. It may contain the keys of a bucket.
    fn take_erasures(&mut self, now: Duration) -> Vec<(JobId, Arc<Plan>)> {
        let due = self.jobs.iter_mut().filter(|(job, entry)| {
            entry.erase_at.is_some_and(|at| at <= now) && self.core.has_ended(**job) == Some(true)
        });
        due.filter_map(|(job, entry)| {
            entry.erase_at = Some(now + ERASURE_PAUSE);
            Some((*job, entry.plan.clone()?))
        })
        .collect()
    }

    fn take_unneeded_uploads(&mut self, now: Duration) -> Vec<u64> {
        let has_ended = |job: &JobId| self.core.has_ended(*job).unwrap_or(true);
        let is_any_unreadable = self.jobs.iter().any(|(job, entry)| entry.plan.is_none() && !has_ended(job));
        let jobs = self.jobs.iter().filter_map(|(job, entry)| {
            let shipped = &entry.plan.as_ref()?.setup.shipped;
            (!shipped.is_empty()).then(|| (shipped.upload, has_ended(job)))
        });
        self.uploads.take_unneeded(now, jobs, is_any_unreadable)
    }

    /// Answers all requests that can be answered. The state machine must match the store.
    fn respond(&mut self, now: Duration) {
        for (caller, request) in std::mem::take(&mut self.queries) {
            let reply = self.reply(&request);
            caller.answer(reply.map(Answer::MapReduce));
        }
        let changed = self.core.take_changed();
        let waited = |pending: &PendingReport| now >= pending.due;
        let due = self.reports.iter().filter(|(worker, pending)| waited(pending) || changed.contains(worker));
        let due: Vec<WorkerId> = due.map(|(worker, _)| *worker).collect();
        let mut sources = Sources::new();
        for worker in due {
            let Some(pending) = self.reports.get(&worker) else { continue };
            let orders = match self.pause {
                Some(_) => self.orders_in_pause(&pending.keeps),
                None => self.orders(worker, &pending.knows, &mut sources),
            };
            let idle = orders.start.is_empty() && orders.stop.is_empty() && orders.forget.is_empty();
            if (waited(pending) || !idle)
                && let Some(pending) = self.reports.remove(&worker)
            {
                answer(pending.caller, MapReduceReply::Orders(Box::new(orders)));
            }
        }
    }

    fn orders(&self, worker: WorkerId, knows: &[JobId], sources: &mut Sources) -> TaskOrders {
        let orders = self.core.orders(worker);
        let token = self.token();
        let stop = orders.stop;
        let forget = orders.forget.into_iter().map(|job| (job, self.shared_output(job))).collect();
        let start = orders.start.into_iter().filter_map(|work| {
            let input = self.input(work, sources)?;
            Some(Order { work, input })
        });
        let start: Vec<Order> = start.collect();
        let (start, sources) = fit_into_response(start, sources);
        let jobs: BTreeSet<JobId> = start.iter().map(|order| order.work.job).collect();
        let setups = jobs.into_iter().filter(|job| !knows.contains(job));
        let setup = |job| Some((job, self.jobs.get(&job)?.plan.as_ref()?.setup.clone()));
        TaskOrders { token, start, setups: setups.filter_map(setup).collect(), sources, stop, forget }
    }

    /// Returns only the jobs that a worker may delete, which frees space. A worker takes only orders with a token, and
    /// these also acknowledge its results. The attempts are still assigned to the worker, so it will repeat them.
    fn orders_in_pause(&self, keeps: &[JobId]) -> TaskOrders {
        let ended = keeps.iter().filter(|job| self.core.has_ended(**job).unwrap_or(true));
        let forget: Vec<_> = ended.map(|job| (*job, self.shared_output(*job))).collect();
        let token = if forget.is_empty() { 0 } else { self.token() };
        TaskOrders { token, forget, ..TaskOrders::default() }
    }

    /// Returns the output directory of a job, if the workers write to it.
    fn shared_output(&self, job: JobId) -> Option<Output> {
        let output = &self.jobs.get(&job)?.plan.as_ref()?.setup.job.output;
        output.shared.is_some().then(|| output.clone())
    }

    /// Returns the input of an attempt. `None` if the output of an earlier phase is not available at the moment.
    fn input(&self, work: Work, sources: &mut Sources) -> Option<TaskInput> {
        let task = work.attempt.task;
        match task.phase {
            Phase::Map => {
                let plan = self.jobs.get(&work.job)?.plan.as_ref()?;
                plan.splits.get(task.index as usize).cloned().map(TaskInput::Split)
            }
            Phase::Reduce => {
                let sources = sources.entry(work.job).or_insert_with(|| self.core.sources(work.job));
                sources.is_some().then_some(TaskInput::Partition)
            }
            Phase::Commit => self.core.accepted(work.job).map(TaskInput::Accepted),
        }
    }
}

/// Returns the input for the state machine, if the request changes anything.
fn input_for(request: &MapReduceRequest) -> Option<Input> {
    match request {
        MapReduceRequest::Cancel { job } => Some(Input::Cancel(*job)),
        MapReduceRequest::Collected { job } => Some(Input::Collected(*job)),
        MapReduceRequest::Missing { work, why } => Some(Input::Missing { work: *work, why: why.clone() }),
        _ => None,
    }
}

fn check_plan(plan: &Plan) -> Result<(), String> {
    let setup = &plan.setup;
    setup.job.check()?;
    check_counts(plan)?;
    if !setup.job.files.is_empty() && setup.shipped.is_empty() {
        return Err("the files of the job were not uploaded".to_owned());
    }
    setup.shipped.check()
}

fn answer(caller: Caller, reply: MapReduceReply) {
    caller.answer(Ok(Answer::MapReduce(reply)));
}
