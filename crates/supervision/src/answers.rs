//! The answers of asynchronous handlers. Watching them tells a drain when it is complete, and the mailbox which
//! messages were not finished.

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;

use super::mailbox::AnyMailbox;

/// The answers that an incarnation owes. As futures in the actor's context, they would be held back while it waits.
#[derive(Default)]
pub(crate) struct Answers(RefCell<FuturesUnordered<LocalBoxFuture<'static, ()>>>);

impl Answers {
    /// Passes the answer of a handler on to `reply`, or counts its message as dropped. Keeps `guard` until then.
    pub fn forward<R: 'static>(
        &self,
        mut answered: oneshot::Receiver<R>,
        reply: Option<oneshot::Sender<R>>,
        guard: Option<Box<dyn Send>>,
        mailbox: &Arc<AnyMailbox>,
    ) {
        if let Ok(answer) = answered.try_recv() {
            return pass_on(answer, reply);
        }
        let owed = Owed { answered, answer: None, reply, mailbox: mailbox.clone(), _guard: guard };
        self.0.borrow().push(Box::pin(owed.wait()));
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Passes on the answers that are ready. Returns whether the last one was among them.
    #[inline]
    pub fn poll(&self, cx: &mut Context<'_>) -> bool {
        !self.is_empty() && self.poll_all(cx)
    }

    fn poll_all(&self, cx: &mut Context<'_>) -> bool {
        let mut owed = self.0.borrow_mut();
        while owed.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
        owed.is_empty()
    }

    /// Settles the answers of an actor that was dropped. A `ResponseFuture` goes on if its thread does.
    pub fn end(&self, thread_goes_on: bool) {
        for mut owed in self.0.take() {
            if thread_goes_on && owed.as_mut().now_or_never().is_none() {
                tokio::task::spawn_local(owed);
            }
        }
    }
}

/// One answer. It is settled when this is dropped, so that no way to end can leave its message uncounted.
struct Owed<R> {
    answered: oneshot::Receiver<R>,
    answer: Option<R>,
    reply: Option<oneshot::Sender<R>>,
    mailbox: Arc<AnyMailbox>,
    _guard: Option<Box<dyn Send>>,
}

impl<R> Owed<R> {
    async fn wait(mut self) {
        // A task that has used up its budget would not see the answer.
        self.answer = unconstrained(&mut self.answered).await.ok();
    }
}

impl<R> Drop for Owed<R> {
    fn drop(&mut self) {
        match self.answer.take().or_else(|| self.answered.try_recv().ok()) {
            Some(answer) => pass_on(answer, self.reply.take()),
            None => self.mailbox.count_dropped(),
        }
    }
}

fn pass_on<R>(answer: R, reply: Option<oneshot::Sender<R>>) {
    if let Some(reply) = reply {
        // The sender may have given up.
        let _ = reply.send(answer);
    }
}
