//! A message in a mailbox, and the asynchronous answers that an incarnation still owes.

use std::any::TypeId;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use actix::dev::MessageResponse;
use actix::{Actor, ActorResponse, Context, Handler, Message, Response, ResponseActFuture, ResponseFuture};
use tokio::sync::oneshot;

use super::mailbox::AnyMailbox;

/// Where the answer to a message goes, if it is wanted.
pub(crate) type ReplyTo<M> = Option<oneshot::Sender<<M as Message>::Result>>;

/// A message with its type erased. Unlike actix's envelope, it tells when its handler has finished.
pub(crate) trait Letter<A: Actor>: Send {
    fn deliver(self: Box<Self>, actor: &mut A, context: &mut A::Context, owed: &Rc<Owed>);
}

impl<A, M> Letter<A> for (M, ReplyTo<M>)
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    fn deliver(self: Box<Self>, actor: &mut A, context: &mut Context<A>, owed: &Rc<Owed>) {
        let (message, reply) = *self;
        if reply.as_ref().is_some_and(oneshot::Sender::is_closed) {
            return;
        }
        let response = actor.handle(message, context);
        if is_asynchronous::<A, M>() {
            let (answer, answered) = oneshot::channel();
            response.handle(context, Some(answer));
            owed.forward(answered, reply);
        } else {
            response.handle(context, reply);
        }
    }
}

/// Whether the handler may still be at work when the actor takes its next message. The compiler computes this, so other
/// handlers pay nothing.
fn is_asynchronous<A, M>() -> bool
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message + 'static,
{
    let response = TypeId::of::<<A as Handler<M>>::Result>();
    response == TypeId::of::<ResponseActFuture<A, M::Result>>()
        || response == TypeId::of::<ResponseFuture<M::Result>>()
        || response == TypeId::of::<ActorResponse<A, M::Result>>()
        || response == TypeId::of::<Response<M::Result>>()
}

/// Counts the messages of one incarnation whose asynchronous handlers have not finished.
pub(crate) struct Owed {
    mailbox: Arc<dyn AnyMailbox>,
    count: Cell<usize>,
    /// The incarnation, if it waits for the last answer.
    waiting: Cell<Option<Waker>>,
}

impl Owed {
    pub fn new(mailbox: Arc<dyn AnyMailbox>) -> Rc<Self> {
        Rc::new(Self { mailbox, count: Cell::new(0), waiting: Cell::new(None) })
    }

    /// Whether no answer is owed. Otherwise the last one wakes `waker`.
    pub fn is_settled(&self, waker: &Waker) -> bool {
        self.waiting.set(Some(waker.clone()));
        self.count.get() == 0
    }

    fn forward<R: 'static>(
        self: &Rc<Self>,
        mut answered: oneshot::Receiver<R>,
        reply: Option<oneshot::Sender<R>>,
    ) {
        if let Ok(answer) = answered.try_recv() {
            return pass_on(answer, reply);
        }
        self.count.set(self.count.get() + 1);
        let owed = self.clone();
        // A future in the actor's context would hold the answer back while the actor waits, and lose it at a stop.
        tokio::task::spawn_local(async move {
            match answered.await {
                Ok(answer) => pass_on(answer, reply),
                Err(_) => owed.mailbox.count_dropped(),
            }
            owed.count.set(owed.count.get() - 1);
            if owed.count.get() == 0
                && let Some(waker) = owed.waiting.take()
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
