//! Fair scheduling of actors on one thread.

use std::num::NonZeroU32;

use actix::fut::wrap_future;
use actix::{Actor, AsyncContext, Context};

/// Lets an actor with many queued messages yield to the other tasks of its thread.
///
/// actix handles up to 256 queued messages before it polls other actors, and the runtime may poll many such batches
/// before it looks at timers and sockets. Call [`handled`](Self::handled) for each message, and the actor yields to
/// all of these regularly.
#[derive(Clone, Debug)]
pub struct Fair {
    every: NonZeroU32,
    left: u32,
}

impl Fair {
    /// Yields after every `messages` messages; 64 is a good number.
    pub fn every(messages: NonZeroU32) -> Self {
        Self { every: messages, left: messages.get() }
    }

    /// Counts a handled message, and yields if it is time to.
    pub fn handled<A: Actor<Context = Context<A>>>(&mut self, context: &mut Context<A>) {
        self.left -= 1;
        if self.left == 0 {
            self.left = self.every.get();
            context.wait(wrap_future(tokio::task::yield_now()));
        }
    }
}
