//! A message in a mailbox.

use std::any::TypeId;
use std::mem;

use actix::dev::MessageResponse;
use actix::{
    Actor, ActorResponse, AtomicResponse, Context, Handler, Message, Response, ResponseActFuture,
    ResponseFuture,
};
use tokio::sync::oneshot;

use super::delivery::Delivery;

/// Where the answer to a message goes, if it is wanted.
pub(crate) type ReplyTo<M> = Option<oneshot::Sender<<M as Message>::Result>>;

/// A message with its type erased. Unlike actix's envelope, it tells when its handler has finished.
pub(crate) trait Letter<A: Actor>: Send {
    fn deliver(self: Box<Self>, actor: &mut A, context: &mut A::Context, delivery: &Delivery);
}

impl<A, M> Letter<A> for (M, ReplyTo<M>)
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    fn deliver(self: Box<Self>, actor: &mut A, context: &mut Context<A>, delivery: &Delivery) {
        let (message, reply) = *self;
        if reply.as_ref().is_some_and(oneshot::Sender::is_closed) {
            return delivery.mailbox.count_dropped();
        }
        let on_panic = CountPanic(delivery);
        let response = actor.handle(message, context);
        mem::forget(on_panic);
        if is_asynchronous::<A, M>() {
            let (answer, answered) = oneshot::channel();
            response.handle(context, Some(answer));
            delivery.answers.forward(answered, reply, &delivery.mailbox);
        } else {
            response.handle(context, reply);
        }
    }
}

/// Counts the message if its handler unwinds.
struct CountPanic<'a>(&'a Delivery);

impl Drop for CountPanic<'_> {
    fn drop(&mut self) {
        self.0.mailbox.count_panicked();
    }
}

/// Whether the handler may still be at work after it has returned. The compiler computes this, so other handlers pay
/// nothing.
fn is_asynchronous<A, M>() -> bool
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message + 'static,
{
    let response = TypeId::of::<<A as Handler<M>>::Result>();
    response == TypeId::of::<ResponseActFuture<A, M::Result>>()
        || response == TypeId::of::<AtomicResponse<A, M::Result>>()
        || response == TypeId::of::<ResponseFuture<M::Result>>()
        || response == TypeId::of::<ActorResponse<A, M::Result>>()
        || response == TypeId::of::<Response<M::Result>>()
}
