//! A supervised future that finishes its work when it is stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Running, WrapFuture};
use actix_supervision::{AnyChild, Child, Fail, Restart};
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::net::wait::wait_until;

/// An event that happens at most once. Clones refer to the same event.
#[derive(Clone, Debug, Default)]
pub(super) struct Signal(Arc<(AtomicBool, Notify)>);

impl Signal {
    pub fn raise(&self) {
        let (is_raised, changed) = &*self.0;
        is_raised.store(true, Ordering::SeqCst);
        changed.notify_waiters();
    }

    pub fn is_raised(&self) -> bool {
        self.0.0.load(Ordering::SeqCst)
    }

    pub async fn raised(&self) {
        wait_until(&self.0.1, || self.is_raised().then_some(())).await;
    }
}

/// The two steps of a stop. Children stop one by one, but all can let their callers finish at the same time.
#[derive(Clone)]
pub(super) struct Stop {
    /// A supervisor above has begun to shut down.
    pub soon: Signal,
    /// It is the turn of this child.
    pub now: Signal,
}

/// Returns a timer that ticks only once after a pause of this process. So code that counts its ticks does not blame
/// another process for the pause.
pub(super) fn ticks(period: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Runs a future. Unlike [`Child::future`], a stop does not drop the future, but raises a signal and waits for it.
pub(super) struct Task {
    work: Option<LocalBoxFuture<'static, Result<(), String>>>,
    stop: Signal,
    is_done: bool,
}

impl Task {
    /// Returns a child that is restarted if its future panics or returns an error.
    pub fn child<F>(
        name: impl Into<Arc<str>>,
        work: impl Fn(Signal) -> F + Send + Sync + 'static,
    ) -> Child<Task>
    where
        F: Future<Output = Result<(), String>> + 'static,
    {
        let build = move |_: &_| {
            let stop = Signal::default();
            Task { work: Some(Box::pin(work(stop.clone()))), stop, is_done: false }
        };
        // The work limits its own stop, by the timeouts of the actors and of the requests to the store.
        Child::new(name, build).restart(Restart::Transient).shutdown_timeout(Duration::MAX)
    }

    /// Like [`child`](Self::child), for work that begins to stop before its turn.
    pub fn forewarned<F>(
        name: impl Into<Arc<str>>,
        work: impl Fn(Stop) -> F + Send + Sync + 'static,
    ) -> AnyChild
    where
        F: Future<Output = Result<(), String>> + 'static,
    {
        let current = Arc::new(Mutex::new(Signal::default()));
        let warned = current.clone();
        let child = Task::child(name, move |now| {
            let soon = Signal::default();
            *current.lock() = soon.clone();
            work(Stop { soon, now })
        });
        AnyChild::from(child).on_leave(move || warned.lock().raise())
    }
}

impl Actor for Task {
    type Context = Context<Task>;

    fn started(&mut self, context: &mut Context<Task>) {
        let work = self.work.take().expect("an actor is started once");
        context.spawn(work.into_actor(self).map(|outcome, task, context| {
            task.is_done = true;
            match outcome {
                Ok(()) => context.stop(),
                Err(error) => context.fail(error),
            }
        }));
    }

    fn stopping(&mut self, _: &mut Context<Task>) -> Running {
        self.stop.raise();
        if self.is_done { Running::Stop } else { Running::Continue }
    }
}
