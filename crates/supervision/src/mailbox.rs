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

use actix::{Actor, Context, Handler, Message};
use tokio::sync::Notify;

use super::address::TellError;
use super::current;
use super::event::{self, Events, Subscribers};
use super::letter::{Letter, ReplyTo};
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
    /// The messages that were still waiting when the child ended for good, and those whose asynchronous handler was
    /// dropped before it had finished.
    pub dropped: u64,
}

/// A mailbox as its senders and its actor see it.
pub(crate) type Mailbox<A> = Shared<Letters<A>>;
/// A mailbox with the actor's type erased. Code that uses only this is compiled once for all actors.
pub(crate) type AnyMailbox = Shared<dyn Queue>;

type Locked<'a, Q> = MutexGuard<'a, Inner<Q>>;
type Letters<A> = VecDeque<Box<dyn Letter<A>>>;

/// The waiting messages of any actor.
pub(crate) trait Queue: Send {
    fn count(&self) -> usize;
    /// Removes all messages, so that they can be dropped.
    fn take_all(&mut self) -> Vec<Box<dyn Send>>;
}

impl<A: Actor> Queue for Letters<A> {
    fn count(&self) -> usize {
        self.len()
    }

    fn take_all(&mut self) -> Vec<Box<dyn Send>> {
        mem::take(self).into_iter().map(|letter| letter as Box<dyn Send>).collect()
    }
}

pub(crate) struct Shared<Q: ?Sized> {
    /// Senders wait for room in the order in which they get this lock, so that a fast one cannot starve the others.
    line: tokio::sync::Mutex<()>,
    /// Notified when the actor is up, and when the mailbox is closed.
    changes: Notify,
    /// The monitors of the address.
    pub monitors: Subscribers,
    inner: Mutex<Inner<Q>>,
}

#[derive(Default)]
struct Inner<Q: ?Sized> {
    /// All figures but `queued`.
    metrics: MailboxMetrics,
    closed: bool,
    /// The child has ended for good. During a drain, the mailbox is only closed.
    ended: bool,
    /// The number of actors that are up: at most one, except in a pool.
    up: usize,
    /// The actor, if it waits for a message.
    receiver: Option<Waker>,
    /// The further actors that wait, in a pool.
    other_receivers: Vec<Waker>,
    /// The first sender in the line, if it waits for room.
    sender: Option<Waker>,
    queue: Q,
}

impl<A: Actor> Default for Mailbox<A> {
    fn default() -> Self {
        let metrics = MailboxMetrics { capacity: DEFAULT_CAPACITY, ..MailboxMetrics::default() };
        Self {
            inner: Mutex::new(Inner { metrics, ..Inner::default() }),
            line: tokio::sync::Mutex::new(()),
            changes: Notify::new(),
            monitors: Subscribers::default(),
        }
    }
}

/// Counts a waiting sender until it is dropped.
struct InLine<'a>(&'a AnyMailbox);

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        self.0.inner().metrics.waiting_senders -= 1;
    }
}

impl<Q: Queue + ?Sized> Inner<Q> {
    fn is_full(&self) -> bool {
        self.queue.count() >= self.metrics.capacity
    }

    /// Whether a new sender has to wait: for room, or behind those who wait already.
    fn must_wait(&self) -> bool {
        !self.closed && (self.is_full() || self.metrics.waiting_senders > 0)
    }

    /// Lets the next message wake `receiver`.
    fn add_receiver(&mut self, receiver: &Waker) {
        if self.receiver.is_none() {
            self.receiver = Some(receiver.clone());
        } else if !self.receiver.iter().chain(&self.other_receivers).any(|known| known.will_wake(receiver)) {
            self.other_receivers.push(receiver.clone());
        }
    }
}

/// Releases the lock, and wakes the actor. In a pool it wakes all actors, because any one of them may be busy, or may
/// have ended.
fn wake_receivers<Q: ?Sized>(mut inner: Locked<'_, Q>) {
    if !inner.other_receivers.is_empty() {
        inner.other_receivers.drain(..).for_each(Waker::wake);
    }
    if let Some(receiver) = inner.receiver.take() {
        drop(inner);
        receiver.wake();
    }
}

/// Releases the lock, and wakes the first sender in the line.
fn wake_sender<Q: ?Sized>(mut inner: Locked<'_, Q>) {
    if let Some(sender) = inner.sender.take() {
        drop(inner);
        sender.wake();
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

    fn enqueue<M>(mut inner: Locked<'_, Letters<A>>, message: M, reply: ReplyTo<M>) -> Result<(), M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        if inner.closed {
            inner.metrics.refused += 1;
            return Err(message);
        }
        inner.queue.push_back(Box::new((message, reply)));
        inner.metrics.peak = inner.metrics.peak.max(inner.queue.len());
        wake_receivers(inner);
        Ok(())
    }

    /// Returns the next message, and whether more are waiting. If none are, the next one wakes `receiver`.
    pub fn pop(&self, receiver: &Waker) -> Option<(Box<dyn Letter<A>>, bool)> {
        let mut inner = self.inner();
        let letter = inner.queue.pop_front();
        let more = !inner.queue.is_empty();
        if !more {
            inner.add_receiver(receiver);
        }
        let letter = letter?;
        inner.metrics.delivered += 1;
        wake_sender(inner);
        Some((letter, more))
    }
}

impl<Q: Queue + ?Sized> Shared<Q> {
    fn inner(&self) -> Locked<'_, Q> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_capacity(&self, capacity: usize) {
        let mut inner = self.inner();
        inner.metrics.capacity = capacity;
        wake_sender(inner);
    }

    /// Refuses further messages, but keeps the waiting ones.
    pub fn seal(&self) {
        let mut inner = self.inner();
        inner.closed = true;
        wake_sender(inner);
        self.changes.notify_waiters();
    }

    /// Counts an actor that is up, or one that no longer is.
    pub fn count_up(&self, up: bool) {
        if up {
            self.inner().up += 1;
            self.changes.notify_waiters();
            return;
        }
        let mut inner = self.inner();
        inner.up -= 1;
        // The wakers of ended actors must not pile up. The actors that still run add theirs again.
        wake_receivers(inner);
    }

    pub fn monitor(&self) -> Events {
        let events = self.monitors.add(event::BUFFER);
        if self.inner().ended {
            self.monitors.clear();
        }
        events
    }

    pub fn is_up(&self) -> bool {
        let inner = self.inner();
        inner.up > 0 && !inner.closed
    }

    pub async fn up(&self) -> Result<(), Gone> {
        loop {
            let change = pin!(self.changes.notified());
            match *self.inner() {
                Inner { closed: true, .. } => return Err(Gone),
                Inner { up: 1.., .. } => return Ok(()),
                _ => {}
            }
            change.await;
        }
    }

    /// Accepts messages again.
    pub fn open(&self) {
        let mut inner = self.inner();
        inner.closed = false;
        inner.ended = false;
    }

    /// Refuses further messages, and drops the waiting ones.
    pub fn close(&self) {
        self.seal();
        let waiting = {
            let mut inner = self.inner();
            inner.ended = true;
            inner.metrics.dropped += inner.queue.count() as u64;
            inner.queue.take_all()
        };
        self.monitors.clear();
        for letter in waiting {
            // The destructor of a message must not end the supervisor.
            if let Err(text) = current::catch_panic(&mut None, || drop(letter)) {
                tracing::error!("dropping a message panicked: {text}");
            }
        }
    }

    pub fn metrics(&self) -> MailboxMetrics {
        let inner = self.inner();
        MailboxMetrics { queued: inner.queue.count(), ..inner.metrics }
    }

    /// Counts a message whose handler was dropped.
    pub fn count_dropped(&self) {
        self.inner().metrics.dropped += 1;
    }
}
