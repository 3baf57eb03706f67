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
use super::current::{self, ActorId};
use super::event::{self, EventKind, Events, Subscribers};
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

/// A mailbox as its supervisor sees it, with the actor's type erased.
pub(crate) trait AnyMailbox: Send + Sync {
    /// Accepts messages again.
    fn open(&self);
    /// Refuses further messages, and drops the waiting ones.
    fn close(&self);
    fn metrics(&self) -> MailboxMetrics;
    /// Counts a message whose handler was dropped.
    fn count_dropped(&self);
    /// Tells the monitors of the address.
    fn publish(&self, actor: &ActorId, kind: &EventKind);
}

pub(crate) struct Mailbox<A: Actor> {
    inner: Mutex<Inner<A>>,
    /// Senders wait for room in the order in which they get this lock, so that a fast one cannot starve the others.
    line: tokio::sync::Mutex<()>,
    /// Notified when the actor is up, and when the mailbox is closed.
    changes: Notify,
    monitors: Subscribers,
}

struct Inner<A: Actor> {
    queue: VecDeque<Box<dyn Letter<A>>>,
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
}

impl<A: Actor> Default for Mailbox<A> {
    fn default() -> Self {
        let metrics = MailboxMetrics { capacity: DEFAULT_CAPACITY, ..MailboxMetrics::default() };
        let inner = Inner {
            queue: VecDeque::new(),
            metrics,
            closed: false,
            ended: false,
            up: 0,
            receiver: None,
            other_receivers: Vec::new(),
            sender: None,
        };
        Self {
            inner: Mutex::new(inner),
            line: tokio::sync::Mutex::new(()),
            changes: Notify::new(),
            monitors: Subscribers::default(),
        }
    }
}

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

    /// Lets the next message wake `receiver`.
    fn add_receiver(&mut self, receiver: &Waker) {
        if self.receiver.is_none() {
            self.receiver = Some(receiver.clone());
        } else if !self.receiver.iter().chain(&self.other_receivers).any(|known| known.will_wake(receiver)) {
            self.other_receivers.push(receiver.clone());
        }
    }

    /// Wakes all actors of a pool, because any one of them may be busy, or may have ended.
    fn wake_other_receivers(&mut self) {
        if !self.other_receivers.is_empty() {
            self.other_receivers.drain(..).for_each(Waker::wake);
        }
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
        inner.queue.push_back(Box::new((message, reply)));
        inner.metrics.peak = inner.metrics.peak.max(inner.queue.len());
        inner.wake_other_receivers();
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
    pub fn pop(&self, receiver: &Waker) -> Option<(Box<dyn Letter<A>>, bool)> {
        let mut inner = self.inner();
        let letter = inner.queue.pop_front();
        let more = !inner.queue.is_empty();
        if !more {
            inner.add_receiver(receiver);
        }
        let letter = letter?;
        inner.metrics.delivered += 1;
        let sender = inner.sender.take();
        drop(inner);
        wake(sender);
        Some((letter, more))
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
        inner.wake_other_receivers();
        let receiver = inner.receiver.take();
        drop(inner);
        wake(receiver);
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
}

impl<A: Actor> AnyMailbox for Mailbox<A> {
    fn open(&self) {
        let mut inner = self.inner();
        inner.closed = false;
        inner.ended = false;
    }

    fn close(&self) {
        self.seal();
        let waiting = {
            let mut inner = self.inner();
            inner.ended = true;
            inner.metrics.dropped += inner.queue.len() as u64;
            mem::take(&mut inner.queue)
        };
        self.monitors.clear();
        for letter in waiting {
            // The destructor of a message must not end the supervisor.
            if let Err(text) = current::catch_panic(&mut None, || drop(letter)) {
                tracing::error!("dropping a message panicked: {text}");
            }
        }
    }

    fn metrics(&self) -> MailboxMetrics {
        let inner = self.inner();
        MailboxMetrics { queued: inner.queue.len(), ..inner.metrics }
    }

    fn count_dropped(&self) {
        self.inner().metrics.dropped += 1;
    }

    fn publish(&self, actor: &ActorId, kind: &EventKind) {
        self.monitors.publish(actor, kind);
    }
}
