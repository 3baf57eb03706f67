//! Delivers the messages of a [mailbox](super::mailbox) to one incarnation of its actor.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use actix::dev::EnvelopeProxy;
use actix::{Actor, ActorContext, ActorFuture, AsyncContext, Context};

use super::mailbox::Mailbox;
use super::signals::Signals;

/// The number of messages after which an actor yields to its timers, its supervisor and the other tasks of its thread.
const MESSAGES_PER_TURN: u32 = 128;

/// The incarnation's side of the delivery.
pub(crate) struct Delivery<A: Actor>(Rc<Shared<A>>);

/// A future in the actor's context that calls its handlers. It never ends before the actor does.
pub(crate) struct Pump<A: Actor>(Rc<Shared<A>>);

struct Shared<A: Actor> {
    mailbox: Arc<Mailbox<A>>,
    signals: Arc<Signals>,
    may_drain: bool,
    /// The actor is stopped when the mailbox is empty.
    draining: Cell<bool>,
    /// The messages left in this turn. The first turn has none, so that a bad message is not taken for a failed start.
    budget: Cell<u32>,
}

impl<A: Actor> Delivery<A> {
    pub fn new(mailbox: Arc<Mailbox<A>>, may_drain: bool, signals: Arc<Signals>) -> Self {
        Self(Rc::new(Shared {
            mailbox,
            signals,
            may_drain,
            draining: Cell::new(false),
            budget: Cell::new(0),
        }))
    }

    pub fn pump(&self) -> Pump<A> {
        Pump(self.0.clone())
    }

    /// Called for each poll of the task. actix may poll the pump several times in it.
    pub fn begin_turn(&self) {
        self.0.budget.set(MESSAGES_PER_TURN);
    }

    pub fn set_up(&self, up: bool) {
        self.0.mailbox.set_up(up);
    }

    /// Refuses further messages. Returns whether the pump will stop the actor, after the waiting ones.
    pub fn drain(&self) -> bool {
        self.0.mailbox.seal();
        self.0.draining.set(self.0.may_drain);
        self.0.may_drain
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
        let Shared { mailbox, signals, draining, budget, .. } = &*self.0;
        // actix polls this again when the wait is over.
        while !context.waiting() {
            if budget.get() == 0 {
                cx.waker().wake_by_ref();
                break;
            }
            let Some((mut envelope, more)) = mailbox.pop(cx.waker()) else {
                if draining.take() {
                    context.stop();
                }
                break;
            };
            budget.set(budget.get() - 1);
            signals.poll_advances();
            envelope.handle(actor, context);
            if !more && !draining.get() {
                break;
            }
        }
        Poll::Pending
    }
}
