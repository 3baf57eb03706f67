//! The bounded queue behind an [`Address`](super::Address). It belongs to the child, so it outlives incarnations.
//!
//! actix's own mailbox cannot serve: it is dropped with its actor, every clone of an `Addr` may exceed its bound, and
//! it does not tell its length.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, Recipient};
use tokio::sync::Notify;

use super::address::TellError;
use super::current;
use super::event::{self, Events, Subscribers};
use super::letter::{Letter, RemoteScope, ReplyTo};
use super::port::Gone;
use super::queue::{Letters, Queue};
use super::relay::MailboxRelay;

pub(crate) use claim::MailboxClaim;
use claim::Roles;

mod claim;

const DEFAULT_CAPACITY: usize = 1024;

/// The figures of a mailbox. Counts cover all incarnations of its actor.
///
/// Every message that an address or its recipients accept is handled to its end, or counted once, in `dropped` or in
/// `panicked`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MailboxMetrics {
    /// The maximum number of waiting messages. Only recipients can exceed it.
    pub capacity: usize,
    /// The messages that are waiting now. Those that recipients have sent beyond the capacity may be missing.
    pub queued: usize,
    /// The highest number of messages that have waited at once.
    pub peak: usize,
    /// The senders that are waiting for room now.
    pub waiting_senders: usize,
    /// The messages that the actor has taken.
    pub delivered: u64,
    /// The messages that the address has returned to their senders.
    pub refused: u64,
    /// The messages that were still waiting when the child ended for good, those whose asynchronous handler did not
    /// finish, and requests that their senders withdrew.
    pub dropped: u64,
    /// The messages for which `Handler::handle` panicked.
    pub panicked: u64,
}

/// A mailbox as its senders and its actor see it.
pub(crate) type Mailbox<A> = Shared<Letters<A>>;
/// A mailbox with the actor's type erased. Code that uses only this is compiled once for all actors.
pub(crate) type AnyMailbox = Shared<dyn Queue>;

type Locked<'a, Q> = MutexGuard<'a, Inner<Q>>;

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
    roles: Roles,
    /// An address was created for it.
    has_address: bool,
    shutdown_timeout: Duration,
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

    /// Takes messages from the recipients until `limit` messages wait. Returns whether they may have more.
    #[inline]
    fn admit(&mut self, limit: usize) -> bool {
        if !self.queue.has_relay() {
            return false;
        }
        let more = self.queue.admit(limit, self.metrics.capacity);
        self.note_peak();
        more
    }

    /// Gives the free room to the recipients, unless senders wait for it. Returns whether they may have more messages.
    #[inline]
    fn fill(&mut self) -> bool {
        self.admit(if self.metrics.waiting_senders == 0 { self.metrics.capacity } else { 0 })
    }

    fn note_peak(&mut self) {
        self.metrics.peak = self.metrics.peak.max(self.queue.count());
    }

    fn refuse_messages(&mut self) {
        self.closed = true;
        self.queue.disconnect();
        self.note_peak();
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
    pub fn shutdown_timeout(&self) -> Duration {
        self.inner().shutdown_timeout
    }

    pub fn set_shutdown_timeout(&self, timeout: Duration) {
        self.inner().shutdown_timeout = timeout;
    }

    pub fn try_push<M>(&self, message: M) -> Result<(), TellError<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let mut inner = self.inner();
        inner.fill();
        if inner.must_wait() {
            inner.metrics.refused += 1;
            return Err(TellError::Full(message));
        }
        Self::enqueue(inner, message, None, None).map_err(TellError::Closed)
    }

    /// Waits for room. Returns the message if the mailbox is closed.
    pub async fn push<M>(&self, message: M, reply: ReplyTo<M>, scope: Option<RemoteScope>) -> Result<(), M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let _in_line = {
            let mut inner = self.inner();
            // What recipients have sent so far stays ahead of this message. What they send later cannot starve it.
            inner.admit(usize::MAX);
            if !inner.must_wait() {
                return Self::enqueue(inner, message, reply, scope);
            }
            inner.metrics.waiting_senders += 1;
            InLine(self)
        };
        let _first = self.line.lock().await;
        let mut unsent = Some((message, reply, scope));
        poll_fn(|cx| {
            let mut inner = self.inner();
            if inner.is_full() && !inner.closed {
                inner.sender = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let (message, reply, scope) = unsent.take().expect("a future is not polled after its end");
            Poll::Ready(Self::enqueue(inner, message, reply, scope))
        })
        .await
    }

    fn enqueue<M>(
        mut inner: Locked<'_, Letters<A>>,
        message: M,
        reply: ReplyTo<M>,
        scope: Option<RemoteScope>,
    ) -> Result<(), M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        if inner.closed {
            inner.metrics.refused += 1;
            return Err(message);
        }
        inner.queue.waiting.push_back(match scope {
            None => Box::new((message, reply)),
            Some(scope) => Box::new((message, reply, scope)),
        });
        inner.note_peak();
        wake_receivers(inner);
        Ok(())
    }

    /// Returns the next message, and whether more may be waiting. If not, the next one wakes `receiver`.
    pub fn pop(&self, receiver: &Waker) -> Option<(Box<dyn Letter<A>>, bool)> {
        let mut inner = self.inner();
        if let Some(relay) = &inner.queue.relay {
            relay.listen(receiver);
            inner.admit(1);
        }
        let letter = inner.queue.waiting.pop_front();
        let more = letter.is_some() && (inner.fill() || inner.queue.count() > 0);
        if !more {
            inner.add_receiver(receiver);
        }
        let letter = letter?;
        inner.metrics.delivered += 1;
        wake_sender(inner);
        Some((letter, more))
    }

    pub fn recipient<M>(&self) -> Recipient<M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let mut inner = self.inner();
        if let Some(relay) = &inner.queue.relay {
            return relay.recipient();
        }
        let recipient = inner.queue.relay.insert(MailboxRelay::new()).recipient();
        if inner.closed {
            inner.queue.disconnect();
        }
        inner.fill();
        // Idle actors do not listen to the relay yet.
        wake_receivers(inner);
        recipient
    }
}

impl<Q: Queue + ?Sized> Shared<Q> {
    fn inner(&self) -> Locked<'_, Q> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note_address(&self) {
        self.inner().has_address = true;
    }

    pub fn has_address(&self) -> bool {
        self.inner().has_address
    }

    pub fn is_closed(&self) -> bool {
        self.inner().closed
    }

    /// Whether messages wait that only a drain can handle.
    pub fn needs_drain(&self) -> bool {
        let inner = self.inner();
        inner.closed && inner.queue.count() > 0
    }

    fn set_capacity(&self, capacity: usize) {
        let mut inner = self.inner();
        inner.metrics.capacity = capacity;
        inner.fill();
        wake_sender(inner);
    }

    /// Refuses further messages, but keeps the waiting ones.
    fn seal(&self, mut inner: Locked<'_, Q>) {
        inner.refuse_messages();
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
        inner.queue.wake_listeners();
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

    /// Refuses further messages, and drops the waiting ones. Returns their number.
    fn close(&self, mut inner: Locked<'_, Q>) -> usize {
        inner.refuse_messages();
        inner.ended = true;
        let waiting = inner.queue.take_all();
        let dropped = waiting.len();
        inner.metrics.dropped += dropped as u64;
        wake_sender(inner);
        self.changes.notify_waiters();
        self.monitors.clear();
        for letter in waiting {
            // The destructor of a message must not end the supervisor.
            if let Err(text) = current::catch_panic(&mut None, || drop(letter)) {
                tracing::error!("dropping a message panicked: {text}");
            }
        }
        dropped
    }

    pub fn metrics(&self) -> MailboxMetrics {
        let mut inner = self.inner();
        inner.fill();
        MailboxMetrics { queued: inner.queue.count(), ..inner.metrics }
    }

    pub fn count_panicked(&self) {
        self.inner().metrics.panicked += 1;
    }

    /// Counts a message that the actor has taken, but not finished.
    pub fn count_dropped(&self) {
        self.inner().metrics.dropped += 1;
    }
}
