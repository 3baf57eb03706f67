//! An actix `Recipient` for an [`Address`](super::Address).
//!
//! Only an actix actor can have a recipient. So this one, which runs no code of the user and is never restarted, moves
//! each message into the mailbox of the child.

use std::marker::PhantomData;
use std::sync::Arc;

use actix::dev::MessageResponse;
use actix::fut::wrap_future;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message};

use super::letter::ReplyTo;
use super::mailbox::Mailbox;

pub(crate) struct Relay<A: Actor, M> {
    mailbox: Arc<Mailbox<A>>,
    message: PhantomData<fn(M)>,
}

impl<A: Actor, M> Relay<A, M> {
    pub fn new(mailbox: Arc<Mailbox<A>>) -> Self {
        Self { mailbox, message: PhantomData }
    }
}

impl<A: Actor, M: 'static> Actor for Relay<A, M> {
    type Context = Context<Self>;
}

/// A message on its way. As the response of a handler, it gets hold of the channel for the answer.
pub(crate) struct Relayed<A: Actor, M>(Arc<Mailbox<A>>, M);

impl<A, M> Handler<M> for Relay<A, M>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    type Result = Relayed<A, M>;

    fn handle(&mut self, message: M, _: &mut Context<Self>) -> Relayed<A, M> {
        Relayed(self.mailbox.clone(), message)
    }
}

impl<A, M> MessageResponse<Relay<A, M>, M> for Relayed<A, M>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    fn handle(self, context: &mut Context<Relay<A, M>>, reply: ReplyTo<M>) {
        let Relayed(mailbox, message) = self;
        let push = wrap_future(async move { mailbox.push(message, reply).await });
        context.wait(push.map(|pushed, _, context: &mut Context<Relay<A, M>>| {
            if pushed.is_err() {
                context.stop();
            }
        }));
    }
}
