//! An actor that only runs a future.

use std::fmt::{self, Display};

use actix::prelude::*;
use futures_util::future::LocalBoxFuture;

use super::current::Fail;

/// Runs a future, and stops when it ends. A panic in the future is a panic of the actor, and the future is dropped with
/// the actor.
pub struct FutureActor(Option<Work>);

enum Work {
    Plain(LocalBoxFuture<'static, ()>),
    /// The actor waits for this one, so that a hang timeout applies to it.
    Fallible(LocalBoxFuture<'static, Result<(), String>>),
}

impl FutureActor {
    /// Creates an actor that runs `work`.
    pub fn new(work: impl Future<Output = ()> + 'static) -> Self {
        FutureActor(Some(Work::Plain(Box::pin(work))))
    }

    pub(crate) fn fallible<E: Display>(work: impl Future<Output = Result<(), E>> + 'static) -> Self {
        FutureActor(Some(Work::Fallible(Box::pin(async { work.await.map_err(|error| error.to_string()) }))))
    }
}

impl fmt::Debug for FutureActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FutureActor")
    }
}

impl Actor for FutureActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        match self.0.take().expect("an actor is started once") {
            Work::Plain(work) => {
                ctx.spawn(work.into_actor(self).map(|(), _, ctx| ctx.stop()));
            }
            Work::Fallible(work) => ctx.wait(work.into_actor(self).map(|result, _, ctx| match result {
                Ok(()) => ctx.stop(),
                Err(error) => ctx.fail(error),
            })),
        }
    }
}
