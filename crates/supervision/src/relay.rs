//! An actix `Recipient` for an [`Address`](super::Address).
//!
//! Only an actix actor can have a recipient. So this one, which runs no code of the user and is never restarted, moves
//! each message into the mailbox of the child.

use std::sync::Arc;

use actix::dev::MessageResponse;
use actix::fut::wrap_future;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message};

use super::letter::ReplyTo;
use super::mailbox::Mailbox;

pub(crate) struct Relay<A: Actor>(pub Arc<Mailbox<A>>);

impl<A: Actor> Actor for Relay<A> {
    type Context = Context<Self>;
}

/// A message on its way. As the response of a handler, it gets hold of the channel for the answer.
pub(crate) struct Relayed<A: Actor, M>(Arc<Mailbox<A>>, M);

impl<A, M> Handler<M> for Relay<A>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    type Result = Relayed<A, M>;

    fn handle(&mut self, message: M, _: &mut Context<Self>) -> Relayed<A, M> {
        Relayed(self.0.clone(), message)
    }
}

impl<A, M> MessageResponse<Relay<A>, M> for Relayed<A, M>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    fn handle(self, context: &mut Context<Relay<A>>, reply: ReplyTo<M>) {
        let Relayed(mailbox, message) = self;
        let push = wrap_future(async move { mailbox.push(message, reply).await });
        context.wait(push.map(|pushed, _, context: &mut Context<Relay<A>>| {
            if pushed.is_err() {
                context.stop();
            }
        }));
    }
}
