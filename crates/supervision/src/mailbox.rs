//! The bounded queue behind an [`Address`](super::Address). It belongs to the child, so it outlives incarnations.
//!
//! actix's own mailbox cannot serve: it is dropped with its actor, every clone of an `Addr` may exceed its bound, and
//! it does not tell its length.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use actix::dev::Envelope;
use actix::{Actor, Context, Handler, Message};
use tokio::sync::{Notify, oneshot};

use super::address::TellError;
use super::current;
use super::port::Gone;

const DEFAULT_CAPACITY: usize = 1024;

/// The figures of a mailbox. Counts cover all incarnations of its actor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MailboxMetrics {
    /// The maximum number of waiting messages.
    pub capacity: usize,
    /// The messages that are waiting now.
    pub queued: usize,
    /// The highest number of messages that have waited at once.
    pub peak: usize,
    /// The senders that are waiting for room now.
    pub waiting_senders: usize,
    /// The messages that the actor has taken.
    pub delivered: u64,
    /// The messages that were returned to their senders.
    pub refused: u64,
    /// The messages that were still waiting when the child ended for good.
    pub dropped: u64,
}

/// A mailbox as its supervisor sees it, with the actor's type erased.
pub(crate) trait AnyMailbox: Send + Sync {
    /// Accepts messages again.
    fn open(&self);
    /// Refuses further messages, and drops the waiting ones.
    fn close(&self);
    fn metrics(&self) -> MailboxMetrics;
}

pub(crate) struct Mailbox<A: Actor> {
    inner: Mutex<Inner<A>>,
    /// Senders wait for room in the order in which they get this lock, so that a fast one cannot starve the others.
    line: tokio::sync::Mutex<()>,
    /// Notified when the actor is up, and when the mailbox is closed.
    changes: Notify,
}

struct Inner<A: Actor> {
    queue: VecDeque<Envelope<A>>,
    /// All figures but `queued`.
    metrics: MailboxMetrics,
    closed: bool,
    up: bool,
    /// The actor, if it waits for a message.
    receiver: Option<Waker>,
    /// The first sender in the line, if it waits for room.
    sender: Option<Waker>,
}

impl<A: Actor> Default for Mailbox<A> {
    fn default() -> Self {
        let metrics = MailboxMetrics { capacity: DEFAULT_CAPACITY, ..MailboxMetrics::default() };
        let inner =
            Inner { queue: VecDeque::new(), metrics, closed: false, up: false, receiver: None, sender: None };
        Self { inner: Mutex::new(inner), line: tokio::sync::Mutex::new(()), changes: Notify::new() }
    }
}

/// Where the answer to a message goes, if it is wanted.
pub(crate) type ReplyTo<M> = Option<oneshot::Sender<<M as Message>::Result>>;

/// Counts a waiting sender until it is dropped.
struct InLine<'a, A: Actor>(&'a Mailbox<A>);

impl<A: Actor> Drop for InLine<'_, A> {
    fn drop(&mut self) {
        self.0.inner().metrics.waiting_senders -= 1;
    }
}

impl<A: Actor> Inner<A> {
    fn is_full(&self) -> bool {
        self.queue.len() >= self.metrics.capacity
    }

    /// Whether a new sender has to wait: for room, or behind those who wait already.
    fn must_wait(&self) -> bool {
        !self.closed && (self.is_full() || self.metrics.waiting_senders > 0)
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<A: Actor<Context = Context<A>>> Mailbox<A> {
    pub fn try_push<M>(&self, message: M) -> Result<(), TellError<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let mut inner = self.inner();
        if inner.must_wait() {
            inner.metrics.refused += 1;
            return Err(TellError::Full(message));
        }
        Self::enqueue(inner, message, None).map_err(TellError::Closed)
    }

    /// Waits for room. Returns the message if the mailbox is closed.
    pub async fn push<M>(&self, message: M, reply: ReplyTo<M>) -> Result<(), M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let _in_line = {
            let mut inner = self.inner();
            if !inner.must_wait() {
                return Self::enqueue(inner, message, reply);
            }
            inner.metrics.waiting_senders += 1;
            InLine(self)
        };
        let _first = self.line.lock().await;
        let mut unsent = Some((message, reply));
        poll_fn(|cx| {
            let mut inner = self.inner();
            if inner.is_full() && !inner.closed {
                inner.sender = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let (message, reply) = unsent.take().expect("a future is not polled after its end");
            Poll::Ready(Self::enqueue(inner, message, reply))
        })
        .await
    }

    fn enqueue<M>(mut inner: MutexGuard<'_, Inner<A>>, message: M, reply: ReplyTo<M>) -> Result<(), M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        if inner.closed {
            inner.metrics.refused += 1;
            return Err(message);
        }
        inner.queue.push_back(Envelope::new(message, reply));
        inner.metrics.peak = inner.metrics.peak.max(inner.queue.len());
        let receiver = inner.receiver.take();
        drop(inner);
        wake(receiver);
        Ok(())
    }
}

impl<A: Actor> Mailbox<A> {
    fn inner(&self) -> MutexGuard<'_, Inner<A>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the next message, and whether more are waiting. If none are, the next one wakes `receiver`.
    pub fn pop(&self, receiver: &Waker) -> Option<(Envelope<A>, bool)> {
        let mut inner = self.inner();
        let envelope = inner.queue.pop_front();
        let more = !inner.queue.is_empty();
        if !more && !inner.receiver.as_ref().is_some_and(|known| known.will_wake(receiver)) {
            inner.receiver = Some(receiver.clone());
        }
        let envelope = envelope?;
        inner.metrics.delivered += 1;
        let sender = inner.sender.take();
        drop(inner);
        wake(sender);
        Some((envelope, more))
    }

    pub fn set_capacity(&self, capacity: usize) {
        let mut inner = self.inner();
        inner.metrics.capacity = capacity;
        let sender = inner.sender.take();
        drop(inner);
        wake(sender);
    }

    /// Refuses further messages, but keeps the waiting ones.
    pub fn seal(&self) {
        let mut inner = self.inner();
        inner.closed = true;
        let sender = inner.sender.take();
        drop(inner);
        wake(sender);
        self.changes.notify_waiters();
    }

    pub fn set_up(&self, up: bool) {
        self.inner().up = up;
        if up {
            self.changes.notify_waiters();
        }
    }

    pub fn is_up(&self) -> bool {
        let inner = self.inner();
        inner.up && !inner.closed
    }

    pub async fn up(&self) -> Result<(), Gone> {
        loop {
            let change = pin!(self.changes.notified());
            match *self.inner() {
                Inner { closed: true, .. } => return Err(Gone),
                Inner { up: true, .. } => return Ok(()),
                _ => {}
            }
            change.await;
        }
    }
}

impl<A: Actor> AnyMailbox for Mailbox<A> {
    fn open(&self) {
        self.inner().closed = false;
    }

    fn close(&self) {
        self.seal();
        let waiting = {
            let mut inner = self.inner();
            inner.metrics.dropped += inner.queue.len() as u64;
            mem::take(&mut inner.queue)
        };
        for envelope in waiting {
            // The destructor of a message must not end the supervisor.
            if let Err(text) = current::catch_panic(&mut None, || drop(envelope)) {
                tracing::error!("dropping a message panicked: {text}");
            }
        }
    }

    fn metrics(&self) -> MailboxMetrics {
        let inner = self.inner();
        MailboxMetrics { queued: inner.queue.len(), ..inner.metrics }
    }
}
