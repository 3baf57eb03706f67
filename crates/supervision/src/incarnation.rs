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

use actix::dev::ContextFut;
use actix::fut::wrap_future;
use actix::{Actor, ActorContext, Addr, AsyncContext, Context};
use tokio::sync::mpsc;
use tokio::time::Sleep;

use super::child::Building;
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
        let registry = registry.clone();
        let record = record.clone();
        {
            let mut inner = record.inner();
            inner.generation = generation;
            inner.signals = Some(signals.clone());
        }
        let actor = Arc::new(ActorId { path: record.path.clone(), generation });
        Self { actor, registry, record, signals, report, timeouts }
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

enum ActorState<A: Actor<Context = Context<A>>> {
    Building(Building<A>),
    /// Keeping the address keeps the mailbox connected: actix would stop an actor that has no more addresses.
    Running {
        future: Box<ContextFut<A, Context<A>>>,
        address: Addr<A>,
    },
    Ended,
}

/// What is known once an actor is dropped.
struct Ending {
    /// The error that it passed to `fail`.
    failure: Option<String>,
    /// The message of a panic in a destructor.
    panic: Option<String>,
}

/// See the module documentation.
pub(crate) struct Incarnation<A: Actor<Context = Context<A>>> {
    state: ActorState<A>,
    slot: Option<ActorSlot<A>>,
    /// `None`: the actor has no address.
    delivery: Option<Rc<Delivery<A>>>,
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

impl<A: Actor<Context = Context<A>>> Incarnation<A> {
    pub fn new(
        building: Building<A>,
        slot: Option<ActorSlot<A>>,
        delivery: Option<Rc<Delivery<A>>>,
        link: SupervisorLink,
    ) -> Self {
        Self {
            state: ActorState::Building(building),
            slot,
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
                Signal::Stop | Signal::Drain => match &mut self.state {
                    ActorState::Running { future, .. } => {
                        self.stop_requested = true;
                        let drains =
                            signal == Signal::Drain && self.delivery.as_deref().is_some_and(Delivery::drain);
                        if !drains {
                            future.ctx().stop();
                        }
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

    fn advance(&mut self, cx: &mut TaskContext<'_>) -> Poll<Exit> {
        match self.fault.take() {
            Some(Signal::Crash(text)) => current::inject_panic(&text),
            Some(Signal::Block(duration)) => std::thread::sleep(duration),
            _ => {}
        }
        loop {
            match &mut self.state {
                ActorState::Running { future, .. } => {
                    if let Some(delivery) = &self.delivery {
                        delivery.begin_turn();
                    }
                    ready!(Pin::new(&mut **future).poll(cx));
                    return Poll::Ready(if self.stop_requested { Exit::Stopped } else { Exit::Normal });
                }
                ActorState::Building(building) => match ready!(building.as_mut().poll(cx)) {
                    Ok(actor) => self.run_actor(actor),
                    Err(text) => return Poll::Ready(Exit::StartFailed(text)),
                },
                ActorState::Ended => unreachable!("polled after it ended"),
            }
        }
    }

    fn run_actor(&mut self, actor: A) {
        let mut context = Context::new();
        // Unbounded: actix's default of 16 costs most of the throughput of pipelined requests.
        context.set_mailbox_capacity(0);
        let address = context.address();
        if let Some(delivery) = &self.delivery {
            context.spawn(Pump(delivery.clone()));
        }
        self.timer = HangTimer::for_waits(self.link.timeouts.hang);
        let future = Box::new(context.into_future(actor));
        if let Some(slot) = &self.slot {
            slot.set(address.clone());
        }
        self.state = ActorState::Running { future, address };
    }

    /// Removes the actor from its slot and drops it without running its hooks.
    fn drop_actor(&mut self) -> Ending {
        let mut state = mem::replace(&mut self.state, ActorState::Ended);
        let dropped = self.catch_panic(|this| {
            if let ActorState::Running { future, address } = &mut state {
                if let Some(slot) = &this.slot {
                    slot.clear(address);
                }
                if let Some(delivery) = &this.delivery {
                    delivery.set_up(false);
                }
                future.ctx().terminate();
            }
            drop(state);
        });
        // The next actor of this thread must not find these reports.
        current::take_progress();
        Ending { failure: current::take_failure(), panic: dropped.err() }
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
                if !self.reported_up && matches!(self.state, ActorState::Running { .. }) {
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
        // actix does not tell whether an actor is in `ctx.wait`. But it takes a new wait out of the context only when
        // the current one is over, and `waiting` shows one that it has not taken. So an empty wait serves as a probe.
        if let ActorState::Running { future, .. } = &mut self.state
            && self.stall.is_none()
            && !future.ctx().waiting()
        {
            timer.note_progress();
            future.ctx().wait(wrap_future(future::ready(())));
            cx.waker().wake_by_ref();
        }
        let Some(limit) = timer.count_tick() else { return Poll::Pending };
        self.end(match self.state {
            ActorState::Running { .. } => Exit::Hung(limit),
            _ => Exit::StartFailed(format!("the factory made no progress for {limit:?}")),
        })
    }

    /// The exit is reported last, so that locks, files and ports are free before the next incarnation starts.
    fn end(&mut self, exit: Exit) -> Poll<()> {
        let exit = match self.drop_actor() {
            Ending { failure: Some(text), .. } if !exit.is_failure() => Exit::Failed(text),
            Ending { panic: Some(text), .. } if !exit.is_failure() => Exit::Panicked(text),
            _ => exit,
        };
        self.link.report.exit(exit);
        Poll::Ready(())
    }
}

impl<A: Actor<Context = Context<A>>> Future for Incarnation<A> {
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
impl<A: Actor<Context = Context<A>>> Drop for Incarnation<A> {
    fn drop(&mut self) {
        if !matches!(self.state, ActorState::Ended) {
            self.drop_actor();
        }
    }
}
