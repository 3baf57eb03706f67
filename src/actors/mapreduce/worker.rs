//! The worker actor. It reports its state to the coordinator and applies the orders in the response, in a loop.
//!
//! Running attempts end with the actor. After a restart, it reports as a new incarnation, and the coordinator assigns
//! their tasks again. Finished output remains in the task store.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use actix::prelude::*;

use super::attempt::{self, AttemptContext, Sources};
use crate::logic::features::NEWEST;
use crate::logic::mapreduce::failure::{Cause, TaskFailure};
use crate::logic::mapreduce::job::{Output, Setup};
use crate::logic::mapreduce::record::{JobId, WorkerIncarnation};
use crate::logic::mapreduce::report::{Ending, Report, Work, WorkerReport};
use crate::mapreduce::bucket_output::BucketOutput;
use crate::mapreduce::shared_output::SharedOutput;
use crate::mapreduce::task::CancelOnDrop;
use crate::messages::mapreduce::{MapReduceReply, MapReduceRequest, Order, TaskInput, TaskOrders};

/// The delay between reports when nothing has changed, in addition to the time for which the coordinator holds a
/// report.
const REPORT_INTERVAL: Duration = Duration::from_millis(20);
/// The delay after a report that did not reach the coordinator.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The pending response to a request.
pub type CallFuture = Pin<Box<dyn Future<Output = Result<MapReduceReply, String>>>>;
/// Sends a request to the coordinator, on whichever node it is active.
pub type CallCoordinator = Arc<dyn Fn(MapReduceRequest) -> CallFuture + Send + Sync>;

/// Runs the attempts of a worker and stores their output. Simulations use an implementation that runs in virtual time.
pub trait Executor: Unpin + 'static {
    /// Starts an attempt; see [`attempt::start`].
    ///
    /// # Errors
    /// If it cannot be started.
    fn start(
        &self,
        order: Order,
        setup: Arc<Setup>,
        sources: Sources,
        notify: impl Fn(Ending, Option<Sender<Sources>>) + Send + 'static,
    ) -> io::Result<CancelOnDrop>;

    /// Deletes the data of a job, and its unfinished files in a shared output directory.
    fn forget(&self, job: JobId, output: Option<SharedOutput>);

    /// Aborts the uploads of a job that has ended.
    fn abort_uploads(&self, job: JobId, output: BucketOutput) {
        let abort = move || {
            if let Err(error) = output.clean_up() {
                tracing::warn!(%job, error = error.message, "cannot remove unfinished output");
            }
        };
        // Use a separate thread, so that an unresponsive object store does not delay freeing disk space.
        if let Err(error) = std::thread::Builder::new().name("abort-uploads".into()).spawn(abort) {
            tracing::warn!(%job, %error, "cannot remove unfinished output");
        }
    }
}

impl Executor for AttemptContext {
    fn start(
        &self,
        order: Order,
        setup: Arc<Setup>,
        sources: Sources,
        notify: impl Fn(Ending, Option<Sender<Sources>>) + Send + 'static,
    ) -> io::Result<CancelOnDrop> {
        attempt::start(self, order, setup, sources, notify)
    }

    fn forget(&self, job: JobId, output: Option<SharedOutput>) {
        self.files.forget(job);
        let store = self.store.clone();
        self.cleanup.run(move || {
            if let Err(error) = store.remove_job(job) {
                tracing::warn!(%job, %error, "cannot remove the data of a job");
            }
            if let Some(Err(error)) = output.map(|output| output.remove_unfinished()) {
                tracing::warn!(%job, error = error.to_string(), "cannot remove unfinished output");
            }
        });
    }
}

/// The dependencies of a worker.
#[derive(Clone)]
pub struct WorkerSpec<E> {
    /// The maximum number of attempts that it runs at once.
    pub slots: u32,
    /// Returns the address of its shuffle server, which is empty until it is known.
    pub address: Arc<dyn Fn() -> String + Send + Sync>,
    /// Sends a request to the coordinator.
    pub call: CallCoordinator,
    /// Runs its attempts.
    pub executor: E,
}

/// The worker actor.
pub struct WorkerActor<E> {
    spec: WorkerSpec<E>,
    incarnation: WorkerIncarnation,
    keeps: BTreeSet<JobId>,
    setups: BTreeMap<JobId, Arc<Setup>>,
    running: BTreeMap<Work, CancelOnDrop>,
    /// The running attempts that wait for new locations of map outputs.
    waiting: BTreeMap<Work, Sender<Sources>>,
    /// Results, and fetch failures of waiting attempts, that the coordinator has not acknowledged.
    ended: BTreeMap<Work, Ending>,
    /// The report in progress, or the delay before the next one.
    next: Option<SpawnHandle>,
    /// The highest fencing token that the worker has seen.
    token: u64,
    /// The last error, which is logged only when it changes.
    last_error: Option<String>,
}

/// Sent by the thread of an attempt when it has ended, or waits for new locations of map outputs.
#[derive(Message)]
#[rtype(result = "()")]
struct Ended {
    work: Work,
    ending: Ending,
    /// Receives the locations if the attempt waits.
    waiting: Option<Sender<Sources>>,
}

impl<E: Executor> WorkerActor<E> {
    /// Creates a new incarnation of the worker. `keeps` are the jobs whose data it stores.
    pub fn new(
        spec: WorkerSpec<E>,
        incarnation: WorkerIncarnation,
        keeps: impl IntoIterator<Item = JobId>,
    ) -> Self {
        WorkerActor {
            incarnation,
            keeps: keeps.into_iter().collect(),
            spec,
            setups: BTreeMap::new(),
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
            ended: BTreeMap::new(),
            next: None,
            token: 0,
            last_error: None,
        }
    }

    /// Sends a report now. This replaces a report in progress, because a report contains the complete state.
    fn report(&mut self, ctx: &mut Context<Self>) {
        if let Some(earlier) = self.next.take() {
            ctx.cancel_future(earlier);
        }
        let address = (self.spec.address)();
        if address.is_empty() {
            return self.report_after(REPORT_INTERVAL, ctx);
        }
        let reported: Vec<Work> = self.ended.keys().copied().collect();
        let state = Report {
            incarnation: self.incarnation,
            address,
            slots: self.spec.slots,
            running: self.running.iter().map(|(work, running)| (*work, running.0.progress())).collect(),
            waiting: self.waiting.keys().copied().collect(),
            ended: self.ended.iter().map(|(work, ending)| (*work, ending.clone())).collect(),
            keeps: self.keeps.iter().copied().collect(),
            knows: self.setups.keys().copied().collect(),
        };
        let report = WorkerReport { state, level: NEWEST };
        let reply = (self.spec.call)(MapReduceRequest::Report(Box::new(report.encode())));
        let handle = ctx.spawn(reply.into_actor(self).map(move |reply, worker, ctx| {
            match reply {
                Ok(MapReduceReply::Orders(orders)) if orders.token < worker.token.max(1) => {
                    // Either the coordinator was replaced, or a later report overtook this one.
                    worker.report_after(REPORT_INTERVAL, ctx);
                }
                Ok(MapReduceReply::Orders(orders)) => {
                    worker.token = orders.token;
                    worker.last_error = None;
                    reported.iter().for_each(|work| drop(worker.ended.remove(work)));
                    let pause =
                        if worker.apply_orders(*orders, ctx) { Duration::ZERO } else { REPORT_INTERVAL };
                    worker.report_after(pause, ctx);
                }
                Ok(_) => worker.handle_error("unexpected response".to_owned(), ctx),
                Err(error) => worker.handle_error(error, ctx),
            }
        }));
        self.next = Some(handle);
    }

    fn handle_error(&mut self, error: String, ctx: &mut Context<Self>) {
        if self.last_error.as_ref() != Some(&error) {
            tracing::warn!(error, "cannot reach the coordinator; retrying");
            self.last_error = Some(error);
        }
        self.report_after(RETRY_DELAY, ctx);
    }

    fn report_after(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        self.next = Some(ctx.run_later(pause, |worker, ctx| {
            worker.next = None;
            worker.report(ctx);
        }));
    }

    /// Applies orders. Returns whether the state to report has changed.
    fn apply_orders(&mut self, orders: TaskOrders, ctx: &mut Context<Self>) -> bool {
        let mut changed = false;
        for (job, setup) in orders.setups {
            changed |= self.setups.insert(job, Arc::new(setup)).is_none();
        }
        let sources: BTreeMap<JobId, Sources> =
            orders.sources.into_iter().map(|(job, sources)| (job, Arc::new(sources))).collect();
        for order in orders.start {
            let sources = sources.get(&order.work.job).cloned();
            changed |= self.start(order, sources, ctx);
        }
        for work in orders.stop {
            if let Some(running) = self.running.get(&work) {
                running.0.cancel();
            }
        }
        for (job, output) in orders.forget {
            changed |= self.forget(job, output.as_ref());
        }
        changed
    }

    fn start(&mut self, order: Order, sources: Option<Sources>, ctx: &mut Context<Self>) -> bool {
        let work = order.work;
        if let Some(sources) = &sources
            && let Some(waiting) = self.waiting.remove(&work)
        {
            return waiting.send(sources.clone()).is_ok();
        }
        if self.running.contains_key(&work) || self.ended.contains_key(&work) {
            return false;
        }
        // The report does not list the job's setup, so the coordinator will repeat the order together with it.
        let Some(setup) = self.setups.get(&work.job).cloned() else { return false };
        if order.input == TaskInput::Partition && sources.is_none() {
            return false;
        }
        self.keeps.insert(work.job);
        let actor = ctx.address();
        let sources = sources.unwrap_or_default();
        let started = self.spec.executor.start(order, setup, sources, move |ending, waiting| {
            actor.do_send(Ended { work, ending, waiting });
        });
        match started {
            Ok(running) => drop(self.running.insert(work, running)),
            Err(error) => {
                let failure = TaskFailure::machine(format!("the worker cannot start a thread: {error}"));
                self.ended.insert(work, Ending::Failed(failure));
            }
        }
        true
    }

    /// Deletes the data of a job, and its unfinished files in a shared output directory, once none of its attempts is
    /// running.
    fn forget(&mut self, job: JobId, output: Option<&Output>) -> bool {
        let mut running = self.running.iter().filter(|(work, _)| work.job == job).peekable();
        if running.peek().is_some() {
            running.for_each(|(_, running)| running.0.cancel());
            return false;
        }
        // Only the setup has the credentials of the job.
        let setup = self.setups.remove(&job).filter(|_| output.is_some());
        if let Some(bucket) = setup.and_then(|setup| BucketOutput::of(&setup.job)) {
            self.spec.executor.abort_uploads(job, bucket);
        }
        self.ended.retain(|work, _| work.job != job);
        self.spec.executor.forget(job, output.and_then(SharedOutput::new));
        self.keeps.remove(&job)
    }
}

impl<E: Executor> Actor for WorkerActor<E> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        tracing::info!(worker = %self.incarnation.worker, slots = self.spec.slots, "worker started");
        self.report(ctx);
    }
}

impl<E: Executor> Handler<Ended> for WorkerActor<E> {
    type Result = ();

    fn handle(&mut self, Ended { work, ending, waiting }: Ended, ctx: &mut Self::Context) {
        self.waiting.remove(&work);
        match waiting {
            Some(waiting) => drop(self.waiting.insert(work, waiting)),
            None => drop(self.running.remove(&work)),
        }
        let stopped = matches!(&ending, Ending::Failed(failure) if failure.cause == Cause::Cancelled);
        if !stopped {
            if let Ending::Failed(failure) = &ending {
                // Log the message as a string: tracing escapes strings, but not `Display` values.
                let failure = failure.message.as_str();
                tracing::info!(job = %work.job, attempt = %work.attempt, failure, "attempt failed");
            }
            self.ended.insert(work, ending);
        }
        self.report(ctx);
    }
}
