//! A message in a mailbox.

use std::any::{Any, TypeId};
use std::future::pending;
use std::mem;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};

use actix::dev::MessageResponse;
use actix::fut::wrap_future;
use actix::{
    Actor, ActorFuture, ActorResponse, AtomicResponse, Context, Handler, Message, Response,
    ResponseActFuture, ResponseFuture,
};
use tokio::sync::oneshot;
use tracing::{Instrument, Span};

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
        handle(message, reply, None, actor, context, delivery);
    }
}

/// The surroundings of a message from another process.
#[doc(hidden)]
pub struct RemoteScope {
    pub span: Span,
    /// Called just before the handler. It returns `None` to skip the message, or a guard that is dropped when the
    /// handler has finished. The receiving actor calls it, because the sender cannot run while a handler blocks the
    /// thread.
    pub start: Box<dyn FnOnce() -> Option<Guard> + Send>,
}

type Guard = Box<dyn Send>;

impl<A, M> Letter<A> for (M, ReplyTo<M>, RemoteScope)
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    fn deliver(self: Box<Self>, actor: &mut A, context: &mut Context<A>, delivery: &Delivery) {
        let (message, reply, RemoteScope { span, start }) = *self;
        // Reading the clock is cheap compared with handling a remote message.
        delivery.note_uneven();
        let Some(guard) = start() else { return delivery.mailbox.count_dropped() };
        span.in_scope(|| handle(message, reply, Some((&span, guard)), actor, context, delivery));
    }
}

#[inline]
fn handle<A, M>(
    message: M,
    reply: ReplyTo<M>,
    scope: Option<(&Span, Guard)>,
    actor: &mut A,
    context: &mut Context<A>,
    delivery: &Delivery,
) where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    if reply.as_ref().is_some_and(oneshot::Sender::is_closed) {
        delivery.note_uneven();
        return delivery.mailbox.count_dropped();
    }
    let on_panic = CountPanic(delivery);
    let mut response = actor.handle(message, context);
    mem::forget(on_panic);
    if is_asynchronous::<A, M>() {
        let (span, guard) = scope.unzip();
        if let Some(span) = span.filter(|span| !span.is_disabled()) {
            instrument::<A, M::Result>(&mut response, span.clone());
        }
        let (answer, answered) = oneshot::channel();
        response.handle(context, Some(answer));
        delivery.answers.forward(answered, reply, guard, &delivery.mailbox);
    } else {
        response.handle(context, reply);
    }
}

/// Lets the future of a response run in a span. The other asynchronous responses of actix hide their futures.
fn instrument<A: Actor, R: 'static>(response: &mut dyn Any, span: Span) {
    if let Some(future) = response.downcast_mut::<ResponseFuture<R>>() {
        *future = Box::pin(mem::replace(future, Box::pin(pending())).instrument(span));
    } else if let Some(future) = response.downcast_mut::<ResponseActFuture<A, R>>() {
        *future = Box::pin(InSpan(mem::replace(future, Box::pin(wrap_future(pending()))), span));
    }
}

struct InSpan<A: Actor, R>(ResponseActFuture<A, R>, Span);

impl<A: Actor, R> ActorFuture<A> for InSpan<A, R> {
    type Output = R;

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        context: &mut A::Context,
        cx: &mut TaskContext<'_>,
    ) -> Poll<R> {
        let InSpan(future, span) = self.get_mut();
        span.in_scope(|| future.as_mut().poll(actor, context, cx))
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
