//! The future of a supervisor's task. It counts polls and catches panics.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::LocalBoxFuture;

use super::Runner;
use crate::current::{self, ActorId};
use crate::exit::Exit;
use crate::signals::Signals;

/// Counts the polls of `work`, so that the watchdog notices one that does not end.
async fn counted(signals: Arc<Signals>, work: impl Future<Output = ()>) {
    let mut work = pin!(work);
    poll_fn(|cx| {
        signals.poll_begins();
        let polled = work.as_mut().poll(cx);
        signals.poll_ends();
        polled
    })
    .await;
}

/// Runs `work` until it ends or panics, and returns the message of the panic.
async fn catch_panic<T>(actor: Arc<ActorId>, work: impl Future<Output = T>) -> Result<T, String> {
    let mut actor = Some(actor);
    let mut work = pin!(work);
    poll_fn(|cx| match current::catch_panic(&mut actor, || work.as_mut().poll(cx)) {
        Ok(polled) => polled.map(Ok),
        Err(text) => Poll::Ready(Err(text)),
    })
    .await
}

impl Runner {
    /// Returns the future of one incarnation of a supervisor. Signals can be sent to it before its first poll.
    pub(crate) fn run(mut self) -> LocalBoxFuture<'static, ()> {
        Box::pin(counted(self.link.signals.clone(), async move {
            let exit = self.supervise().await;
            self.finish(exit);
        }))
    }

    /// Runs until all children have ended. A panic in this task ends the supervisor, as it would an actor.
    async fn supervise(&mut self) -> Exit {
        let me = self.link.actor.clone();
        let text = match catch_panic(me.clone(), self.run_loop()).await {
            Ok(exit) => return exit,
            Err(text) => text,
        };
        let exit = Exit::Panicked(text);
        let last_work = async {
            self.close(exit.clone(), true);
            self.run_loop().await
        };
        // The first panic may have left inconsistent state that causes another. Then the children are killed, but not
        // waited for.
        catch_panic(me, last_work).await.unwrap_or(exit)
    }
}
