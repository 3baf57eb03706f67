//! One incarnation of a supervised actor: the future that builds the actor, runs it, and catches its panics.
//!
//! tokio catches panics of its tasks, but drops the task while still unwinding. actix would then run the hooks of the
//! panicked actor, and a second panic in them would abort the process. Here the panic is caught first, then the
//! context is marked as terminated so that no hook runs, and only then is the actor dropped.

use std::future::{self, Future};
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker, ready};
use std::time::Duration;

use actix::dev::ContextFut;
use actix::fut::wrap_future;
use actix::{Actor, ActorContext, Addr, AsyncContext, Context};
use futures_util::future::LocalBoxFuture;
use tokio::sync::mpsc;
use tokio::time::Sleep;

use super::core::ChildId;
use super::current::{self, ActorId};
use super::delivery::{Delivery, Pump};
use super::exit::Exit;
use super::hang::{HangTimer, Timeouts};
use super::port::ActorSlot;
use super::registry::{Record, Registry};
use super::runner::Input;
use super::signals::{Signal, Signals};

/// Connects an incarnation to its supervisor.
pub(crate) struct SupervisorLink {
    pub actor: Arc<ActorId>,
    pub registry: Arc<Registry>,
    /// Its record in the registry.
    pub record: Arc<Record>,
    pub signals: Arc<Signals>,
    pub report: Report,
    pub timeouts: Timeouts,
}

impl SupervisorLink {
    /// Registers the next incarnation of the actor with this record.
    pub fn new(
        registry: &Arc<Registry>,
        record: &Arc<Record>,
        generation: u64,
        report: Report,
        timeouts: Timeouts,
    ) -> Self {
        let signals = Arc::<Signals>::default();
        let mut inner = record.inner();
        inner.generation = generation;
        inner.signals = Some(signals.clone());
        let actor = Arc::new(ActorId { path: record.path.clone(), generation });
        Self { actor, registry: registry.clone(), record: record.clone(), signals, report, timeouts }
    }
}

/// Reports events of an incarnation to its supervisor. It sends exactly one exit: [`Exit::Lost`] if it is dropped.
pub(crate) struct Report {
    to: Option<mpsc::UnboundedSender<Input>>,
    child: ChildId,
    generation: u64,
}

impl Report {
    pub fn new(to: mpsc::UnboundedSender<Input>, child: ChildId, generation: u64) -> Self {
        Self { to: Some(to), child, generation }
    }

    /// For the root of a tree, which has no supervisor.
    pub fn for_root() -> Self {
        Self { to: None, child: 0, generation: 0 }
    }

    pub fn has_supervisor(&self) -> bool {
        self.to.is_some()
    }

    pub fn up(&self) {
        if let Some(to) = &self.to {
            // A supervisor that has ended needs no report.
            let _ = to.send(Input::Up { child: self.child, generation: self.generation });
        }
    }

    pub fn exit(&mut self, exit: Exit) {
        if let Some(to) = self.to.take() {
            let _ = to.send(Input::Exit { child: self.child, generation: self.generation, exit });
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.exit(Exit::Lost);
    }
}

/// An actor in its context, with its type erased, so that [`Incarnation`] is compiled once for all actors.
pub(crate) trait AnyActor {
    fn poll(&mut self, cx: &mut TaskContext<'_>) -> Poll<()>;
    fn stop(&mut self);
    /// Returns whether the actor has been outside of `ctx.wait` since the last probe. If so, it must be polled.
    fn probe(&mut self) -> bool;
    /// Removes the actor from its slot, and keeps its hooks from running when it is dropped.
    fn terminate(&mut self);
}

struct Running<A: Actor<Context = Context<A>>> {
    future: ContextFut<A, Context<A>>,
    /// Keeping the address keeps the mailbox connected: actix would stop an actor that has no more addresses.
    address: Addr<A>,
    slot: Option<ActorSlot<A>>,
}

/// Waits until an actor is built, gives it a context, and puts it into its slot.
pub(crate) async fn start_actor<A: Actor<Context = Context<A>>>(
    building: Building<A>,
    slot: Option<ActorSlot<A>>,
    pump: Option<Pump<A>>,
) -> Built<Box<dyn AnyActor>> {
    let actor = building.await?;
    let mut context = Context::new();
    // Unbounded: actix's default of 16 costs most of the throughput of pipelined requests.
    context.set_mailbox_capacity(0);
    let address = context.address();
    if let Some(pump) = pump {
        context.spawn(pump);
    }
    let future = context.into_future(actor);
    if let Some(slot) = &slot {
        slot.set(address.clone());
    }
    Ok(Box::new(Running { future, address, slot }))
}

impl<A: Actor<Context = Context<A>>> AnyActor for Running<A> {
    fn poll(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        Pin::new(&mut self.future).poll(cx)
    }

    fn stop(&mut self) {
        self.future.ctx().stop();
    }

    fn probe(&mut self) -> bool {
        // actix does not tell whether an actor is in `ctx.wait`. But it takes a new wait out of the context only when
        // the current one is over, and `waiting` shows one that it has not taken. So an empty wait serves as a probe.
        let was_taken = !self.future.ctx().waiting();
        if was_taken {
            self.future.ctx().wait(wrap_future(future::ready(())));
        }
        was_taken
    }

    fn terminate(&mut self) {
        if let Some(slot) = &self.slot {
            slot.clear(&self.address);
        }
        self.future.ctx().terminate();
    }
}

/// An actor, or the error of its factory.
type Built<A> = Result<A, String>;
/// The future that builds an actor.
pub(crate) type Building<A> = LocalBoxFuture<'static, Built<A>>;

enum ActorState {
    Building(Building<Box<dyn AnyActor>>),
    Running(Box<dyn AnyActor>),
    Ended,
}

/// See the module documentation.
pub(crate) struct Incarnation {
    state: ActorState,
    /// `None`: the actor has no address.
    delivery: Option<Rc<Delivery>>,
    link: SupervisorLink,
    /// The actor, for [`current::catch_panic`].
    identity: Option<Arc<ActorId>>,
    waker: Option<Waker>,
    reported_up: bool,
    stop_requested: bool,
    /// An injected fault. It happens where the actor's own code runs.
    fault: Option<Signal>,
    stall: Option<Pin<Box<Sleep>>>,
    /// Limits the start, and later each wait. `None`: no limit.
    timer: Option<HangTimer>,
}

impl Incarnation {
    pub fn new(
        building: Building<Box<dyn AnyActor>>,
        delivery: Option<Rc<Delivery>>,
        link: SupervisorLink,
    ) -> Self {
        Self {
            state: ActorState::Building(building),
            delivery,
            timer: HangTimer::for_start(link.timeouts.start),
            identity: Some(link.actor.clone()),
            link,
            waker: None,
            reported_up: false,
            stop_requested: false,
            fault: None,
            stall: None,
        }
    }

    /// Runs code of the actor or its factory, and returns the message of a panic.
    fn catch_panic<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> Result<T, String> {
        let mut identity = self.identity.take();
        let result = current::catch_panic(&mut identity, || run(self));
        self.identity = identity;
        result
    }

    /// Handles pending signals. Returns `Some` if the incarnation ends.
    fn handle_signals(&mut self) -> Option<Exit> {
        while let Some(signal) = self.link.signals.take() {
            match signal {
                Signal::Kill => return Some(Exit::Killed),
                Signal::Drain(elapsed) if self.begin_drain(elapsed) => self.stop_requested = true,
                Signal::Stop | Signal::Drain(_) => match &mut self.state {
                    ActorState::Running(actor) => {
                        self.stop_requested = true;
                        actor.stop();
                    }
                    _ => return Some(Exit::Stopped),
                },
                fault @ (Signal::Crash(_) | Signal::Block(_)) => self.fault = Some(fault),
                Signal::Stall(duration) => {
                    if self.stall.replace(Box::pin(tokio::time::sleep(duration))).is_none() {
                        self.note_progress();
                    }
                }
            }
        }
        None
    }

    /// Returns whether the pump will stop the actor. A factory is waited for only if messages need its actor.
    fn begin_drain(&self, elapsed: Duration) -> bool {
        let Some(delivery) = &self.delivery else { return false };
        let is_running = matches!(self.state, ActorState::Running(_));
        (is_running || delivery.mailbox.needs_drain()) && delivery.drain(elapsed)
    }

    fn advance(&mut self, cx: &mut TaskContext<'_>) -> Poll<Exit> {
        match self.fault.take() {
            Some(Signal::Crash(text)) => current::inject_panic(&text),
            Some(Signal::Block(duration)) => std::thread::sleep(duration),
            _ => {}
        }
        loop {
            match &mut self.state {
                ActorState::Running(actor) => {
                    if let Some(delivery) = &self.delivery {
                        delivery.begin_turn();
                    }
                    let polled = actor.poll(cx);
                    if let Some(delivery) = &self.delivery {
                        delivery.end_turn(cx);
                    }
                    ready!(polled);
                    return Poll::Ready(if self.stop_requested { Exit::Stopped } else { Exit::Normal });
                }
                ActorState::Building(building) => match ready!(building.as_mut().poll(cx)) {
                    Ok(actor) => {
                        self.timer = HangTimer::for_waits(self.link.timeouts.hang);
                        self.state = ActorState::Running(actor);
                    }
                    Err(text) => return Poll::Ready(Exit::StartFailed(text)),
                },
                ActorState::Ended => unreachable!("polled after it ended"),
            }
        }
    }

    fn poll_once(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.link.signals.set_waker(cx.waker());
            self.waker = Some(cx.waker().clone());
        }
        if let Some(exit) = self.handle_signals() {
            return self.end(exit);
        }
        if let Some(stall) = &mut self.stall {
            if stall.as_mut().poll(cx).is_pending() {
                return self.check_progress(cx);
            }
            self.stall = None;
            self.note_progress();
        }
        match self.catch_panic(|this| this.advance(cx)) {
            Err(text) => self.end(Exit::Panicked(text)),
            Ok(Poll::Ready(exit)) => self.end(exit),
            Ok(Poll::Pending) => {
                if let Some(text) = current::take_failure() {
                    return self.end(Exit::Failed(text));
                }
                if !self.reported_up && matches!(self.state, ActorState::Running(_)) {
                    self.reported_up = true;
                    if let Some(delivery) = &self.delivery {
                        delivery.set_up(true);
                    }
                    self.link.report.up();
                }
                if current::take_progress() {
                    self.note_progress();
                }
                self.check_progress(cx)
            }
        }
    }

    fn note_progress(&mut self) {
        if let Some(timer) = &mut self.timer {
            timer.note_progress();
        }
    }

    /// Ends the incarnation if it has exceeded its start timeout or hang timeout.
    fn check_progress(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        let Some(timer) = &mut self.timer else { return Poll::Pending };
        ready!(timer.poll_tick(cx));
        if let ActorState::Running(actor) = &mut self.state
            && self.stall.is_none()
            && actor.probe()
        {
            timer.note_progress();
            cx.waker().wake_by_ref();
        }
        let Some(limit) = timer.count_tick() else { return Poll::Pending };
        self.end(match self.state {
            ActorState::Running(_) => Exit::Hung(limit),
            _ => Exit::StartFailed(format!("the factory made no progress for {limit:?}")),
        })
    }

    /// Drops the actor without running its hooks. The exit is reported last, so that locks, files and ports are free
    /// before the next incarnation starts.
    fn end(&mut self, exit: Exit) -> Poll<()> {
        let dropped = self.catch_panic(|this| {
            if let ActorState::Running(mut actor) = mem::replace(&mut this.state, ActorState::Ended) {
                actor.terminate();
                if let Some(delivery) = &this.delivery {
                    delivery.set_up(false);
                }
            }
        });
        // The counts of the mailbox must be complete when a shutdown returns.
        let thread_goes_on = exit != Exit::Lost && !self.link.signals.has_own_thread();
        let settled = match self.delivery.take() {
            Some(delivery) => self.catch_panic(|_| delivery.answers.end(thread_goes_on)),
            None => Ok(()),
        };
        // The next actor of this thread must not find these reports.
        current::take_progress();
        let exit = match (current::take_failure(), dropped.and(settled)) {
            (Some(text), _) if !exit.is_failure() => Exit::Failed(text),
            (_, Err(text)) if !exit.is_failure() => Exit::Panicked(text),
            _ => exit,
        };
        self.link.report.exit(exit);
        Poll::Ready(())
    }
}

impl Future for Incarnation {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<()> {
        let this = self.get_mut();
        this.link.signals.poll_begins();
        let polled = this.poll_once(cx);
        this.link.signals.poll_ends();
        polled
    }
}

/// If the runtime is dropped, the actor is dropped as if killed, and its report says `Lost`.
impl Drop for Incarnation {
    fn drop(&mut self) {
        if !matches!(self.state, ActorState::Ended) {
            let _ = self.end(Exit::Lost);
        }
    }
}
