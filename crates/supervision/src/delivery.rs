//! Delivers the messages of a [mailbox](super::mailbox) to one incarnation of its actor.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker};
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFuture, AsyncContext, Context};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

use super::mailbox::{AnyMailbox, Mailbox};
use super::signals::Signals;

/// After this many messages or this time, an actor yields to its timers, its supervisor and the other tasks of its
/// thread.
const MESSAGES_PER_TURN: u32 = 128;
const TIME_PER_TURN: Duration = Duration::from_millis(1);

/// A future in the actor's context that calls its handlers. It never ends before the actor does.
pub(crate) struct Pump<A: Actor>(pub Arc<Mailbox<A>>, pub Rc<Delivery>);

/// The state of the delivery, which the incarnation shares with its [`Pump`].
pub(crate) struct Delivery {
    mailbox: Arc<AnyMailbox>,
    signals: Arc<Signals>,
    /// The number of messages whose asynchronous handlers have not finished.
    owed: Cell<usize>,
    /// The incarnation, if it waits for the last answer.
    waiting: Cell<Option<Waker>>,
    /// How long a drain waits for asynchronous handlers; `None`: the actor does not drain.
    drain_for: Option<Duration>,
    /// Set during a drain. The actor is stopped when its mailbox is empty, and it owes no answer or this time is over.
    drain_ends: RefCell<Option<Pin<Box<Sleep>>>>,
    is_up: Cell<bool>,
    /// The messages that were handled in this turn; [`MESSAGES_PER_TURN`] when it is over.
    handled: Cell<u32>,
    /// When the turn first found more than one message.
    busy_since: Cell<Option<Instant>>,
}

impl Delivery {
    pub fn new(mailbox: Arc<AnyMailbox>, drain_for: Option<Duration>, signals: Arc<Signals>) -> Rc<Self> {
        Rc::new(Self {
            mailbox,
            signals,
            owed: Cell::new(0),
            waiting: Cell::new(None),
            drain_for,
            drain_ends: RefCell::new(None),
            is_up: Cell::new(false),
            handled: Cell::new(0),
            busy_since: Cell::new(None),
        })
    }

    /// Called for each poll of the task. actix may poll the pump several times in it.
    pub fn begin_turn(&self) {
        self.handled.set(0);
        self.busy_since.set(None);
    }

    pub fn set_up(&self, up: bool) {
        if self.is_up.replace(up) != up {
            self.mailbox.count_up(up);
        }
    }

    /// Refuses further messages. Returns whether the pump will stop the actor, after the waiting ones.
    pub fn drain(&self) -> bool {
        self.mailbox.seal();
        let Some(time) = self.drain_for else { return false };
        self.drain_ends.replace(Some(Box::pin(sleep(time))));
        true
    }

    /// Whether a drain has ended, given that the mailbox is empty.
    fn is_drained(&self, cx: &mut TaskContext<'_>) -> bool {
        let mut ends = self.drain_ends.borrow_mut();
        let has_ended = |ends: &mut Pin<Box<Sleep>>| {
            self.waiting.set(Some(cx.waker().clone()));
            self.owed.get() == 0 || ends.as_mut().poll(cx).is_ready()
        };
        ends.take_if(has_ended).is_some()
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
    fn check_time(&self) {
        if self.handled.get().is_power_of_two()
            && self.busy_since.get().is_some_and(|since| since.elapsed() >= TIME_PER_TURN)
        {
            self.handled.set(MESSAGES_PER_TURN);
        }
    }

    /// Passes on the answer of an asynchronous handler. The incarnation owes it until then.
    pub fn forward<R: 'static>(
        self: &Rc<Self>,
        mut answered: oneshot::Receiver<R>,
        reply: Option<oneshot::Sender<R>>,
    ) {
        if let Ok(answer) = answered.try_recv() {
            return pass_on(answer, reply);
        }
        self.owed.set(self.owed.get() + 1);
        let delivery = self.clone();
        // A future in the actor's context would hold the answer back while the actor waits, and lose it at a stop.
        tokio::task::spawn_local(async move {
            match answered.await {
                Ok(answer) => pass_on(answer, reply),
                Err(_) => delivery.mailbox.count_dropped(),
            }
            delivery.owed.set(delivery.owed.get() - 1);
            if delivery.owed.get() == 0
                && let Some(waker) = delivery.waiting.take()
            {
                waker.wake();
            }
        });
    }
}

fn pass_on<R>(answer: R, reply: Option<oneshot::Sender<R>>) {
    if let Some(reply) = reply {
        // The sender may have given up.
        let _ = reply.send(answer);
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
        // actix polls this again when the wait is over.
        while !context.waiting() {
            if delivery.handled.get() >= MESSAGES_PER_TURN {
                // This wakes the task after the runtime has fired its timers. A task that wakes itself runs first.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                break;
            }
            let Some((letter, more)) = mailbox.pop(cx.waker()) else {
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
            delivery.check_time();
        }
        Poll::Pending
    }
}
