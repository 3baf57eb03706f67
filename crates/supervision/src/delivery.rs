//! Delivers the messages of a [mailbox](super::mailbox) to one incarnation of its actor.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context as TaskContext, Poll, Wake, Waker};
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFuture, AsyncContext, Context};
use tokio::time::{Instant, Sleep, sleep};

use super::answers::Answers;
use super::mailbox::{AnyMailbox, Mailbox};
use super::signals::Signals;

/// After this many messages or this time, an actor yields to its timers, its supervisor and the other tasks of its
/// thread.
const MESSAGES_PER_TURN: u32 = 128;
const TIME_PER_TURN: Duration = Duration::from_millis(1);
/// A turn of this length is followed by a [`Rest`].
const LONG_TURN: Duration = Duration::from_millis(20);

/// Lasts until the runtime has polled its timers and sockets. Yielding does not suffice for that: an actor that is
/// woken for other reasons gets dozens of turns first.
struct Rest {
    is_over: AtomicBool,
    actor: Waker,
}

impl Wake for Rest {
    fn wake(self: Arc<Self>) {
        self.is_over.store(true, Ordering::Relaxed);
        self.actor.wake_by_ref();
    }
}

/// A future in the actor's context that calls its handlers. It never ends before the actor does.
pub(crate) struct Pump<A: Actor>(pub Arc<Mailbox<A>>, pub Rc<Delivery>);

/// The state of the delivery, which the incarnation shares with its [`Pump`].
pub(crate) struct Delivery {
    pub mailbox: Arc<AnyMailbox>,
    signals: Arc<Signals>,
    pub answers: Answers,
    /// The actor is stopping, and leaves the waiting messages to other actors of its mailbox.
    leaves_messages: Cell<bool>,
    /// How long a drain waits for asynchronous handlers; `None`: the actor does not drain.
    drain_for: Option<Duration>,
    /// Set during a drain. The actor is stopped when its mailbox is empty, and it owes no answer or this time is over.
    drain_ends: RefCell<Option<Pin<Box<Sleep>>>>,
    is_up: Cell<bool>,
    /// The messages that were handled in this turn; [`MESSAGES_PER_TURN`] when it is over.
    handled: Cell<u32>,
    /// When the turn first found more than one message.
    busy_since: Cell<Option<Instant>>,
    /// Whether the clock is read after each further message of this turn.
    is_uneven: Cell<bool>,
    rest: Cell<Option<Arc<Rest>>>,
}

impl Delivery {
    pub fn new(mailbox: Arc<AnyMailbox>, drain_for: Option<Duration>, signals: Arc<Signals>) -> Rc<Self> {
        Rc::new(Self {
            mailbox,
            signals,
            answers: Answers::default(),
            leaves_messages: Cell::new(false),
            drain_for,
            drain_ends: RefCell::new(None),
            is_up: Cell::new(false),
            handled: Cell::new(0),
            busy_since: Cell::new(None),
            is_uneven: Cell::new(false),
            rest: Cell::new(None),
        })
    }

    /// Called for each poll of the task. actix may poll the pump several times in it.
    pub fn begin_turn(&self) {
        let rest = self.rest.take().filter(|rest| !rest.is_over.load(Ordering::Relaxed));
        self.handled.set(if rest.is_some() { MESSAGES_PER_TURN } else { 0 });
        self.rest.set(rest);
        self.busy_since.set(None);
        self.is_uneven.set(false);
    }

    /// Notes that the messages handled so far in this turn do not predict the duration of the next ones, so the clock
    /// must be read after each message. Otherwise, after 65 skipped asks, 63 slow handlers could run in a row while no
    /// caller is served.
    pub fn note_uneven(&self) {
        self.is_uneven.set(true);
    }

    /// Passes on the answers of this turn. The pump cannot, because actix does not poll it while the actor waits.
    pub fn end_turn(&self, cx: &mut TaskContext<'_>) {
        if self.answers.poll(cx) && self.drain_ends.borrow().is_some() {
            cx.waker().wake_by_ref();
        }
    }

    pub fn set_up(&self, up: bool) {
        if self.is_up.replace(up) != up {
            self.mailbox.count_up(up);
        }
    }

    /// Joins a drain that has lasted for `elapsed`. Returns whether the pump will stop the actor.
    pub fn drain(&self, elapsed: Duration) -> bool {
        let Some(time) = self.drain_for else { return false };
        self.leaves_messages.set(!self.mailbox.is_closed());
        self.drain_ends.replace(Some(Box::pin(sleep(time.saturating_sub(elapsed)))));
        true
    }

    /// Whether a drain has ended, given that the mailbox is empty.
    fn is_drained(&self, cx: &mut TaskContext<'_>) -> bool {
        let mut ends = self.drain_ends.borrow_mut();
        ends.take_if(|ends| self.answers.is_empty() || ends.as_mut().poll(cx).is_ready()).is_some()
    }

    /// Counts a message, before it is handled. `more`: others wait behind it.
    #[inline]
    fn count_message(&self, more: bool) {
        self.signals.poll_advances();
        self.handled.set(self.handled.get() + 1);
        if more && self.busy_since.get().is_none() {
            self.busy_since.set(Some(Instant::now()));
        }
    }

    /// Ends the turn if its time is over. Reading the clock after every message would make quick ones slower.
    #[inline]
    fn check_time(&self, actor: &Waker) {
        if (self.handled.get().is_power_of_two() || self.is_uneven.get())
            && let Some(busy) = self.busy_since.get().map(|since| since.elapsed())
            && busy >= TIME_PER_TURN
        {
            self.handled.set(MESSAGES_PER_TURN);
            if busy >= LONG_TURN {
                self.begin_rest(actor);
            }
        }
    }

    fn begin_rest(&self, actor: &Waker) {
        let rest = Arc::new(Rest { is_over: AtomicBool::new(false), actor: actor.clone() });
        let _ = pin!(tokio::task::yield_now()).poll(&mut TaskContext::from_waker(&rest.clone().into()));
        self.rest.set(Some(rest));
    }
}

impl<A: Actor<Context = Context<A>>> ActorFuture<A> for Pump<A> {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        context: &mut Context<A>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<()> {
        let Pump(mailbox, delivery) = &*self;
        // The first turn has no messages, so that a bad message is not taken for a failed start.
        if !delivery.is_up.get() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // The next handler may take long, so the answer of an `AtomicResponse` must not wait for the end of the turn.
        delivery.answers.poll(cx);
        // actix polls this again when the wait is over.
        while !context.waiting() {
            if delivery.handled.get() >= MESSAGES_PER_TURN {
                // This wakes the task after the runtime has fired its timers. A task that wakes itself runs first.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                break;
            }
            let next = if delivery.leaves_messages.get() { None } else { mailbox.pop(cx.waker()) };
            let Some((letter, more)) = next else {
                if delivery.is_drained(cx) {
                    context.stop();
                }
                break;
            };
            delivery.count_message(more);
            letter.deliver(actor, context, delivery);
            if !more && delivery.drain_ends.borrow().is_none() {
                break;
            }
            delivery.check_time(cx.waker());
        }
        Poll::Pending
    }
}
