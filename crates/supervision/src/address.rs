//! The address of a child, which stays valid across restarts.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, Recipient};
use tokio::sync::oneshot;

use super::event::Events;
use super::letter::RemoteScope;
use super::mailbox::{Mailbox, MailboxMetrics};
use super::port::Gone;

/// Sends messages to a child, from any thread. Get it from [`Child::address`](super::Child::address).
///
/// Messages wait in a bounded mailbox that belongs to the child, so they survive its restarts. Each is delivered at
/// most once: the one that an actor fails on is lost, and the next incarnation continues behind it. The messages of one
/// sender stay in order. The mailbox is closed when the child has ended for good.
pub struct Address<A: Actor> {
    name: Arc<str>,
    pub(crate) mailbox: Arc<Mailbox<A>>,
}

impl<A: Actor<Context = Context<A>>> Address<A> {
    pub(crate) fn new(name: Arc<str>, mailbox: Arc<Mailbox<A>>) -> Self {
        mailbox.note_address();
        Self { name, mailbox }
    }

    /// Creates an address before its child, which takes it with [`Child::at`](super::Child::at). So a factory can
    /// capture the address of its own actor, and two factories those of each other. Until then, messages wait.
    pub fn vacant(name: impl Into<Arc<str>>) -> Self {
        Self::new(name.into(), Arc::default())
    }

    /// Queues a message without waiting.
    ///
    /// # Errors
    /// The message, if the mailbox is full or closed.
    pub fn tell<M>(&self, message: M) -> Result<(), TellError<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        self.mailbox.try_push(message)
    }

    /// Waits for room in the mailbox, and queues a message. Senders get room in the order in which they began to wait.
    ///
    /// # Errors
    /// The message, if the mailbox is closed.
    pub async fn send<M>(&self, message: M) -> Result<(), Closed<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        self.mailbox.push(message, None, None).await.map_err(Closed)
    }

    /// Like [`send`](Self::send), and then waits for the answer. Dropping the future withdraws a message that is still
    /// waiting, so `tokio::time::timeout` sets a limit.
    ///
    /// # Errors
    /// If the mailbox is closed, or the actor ends before it answers.
    pub async fn ask<M>(&self, message: M) -> Result<M::Result, NoAnswer<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let answer = self.begin_ask(message).await.map_err(|Closed(message)| NoAnswer::Closed(message))?;
        answer.await.map_err(|_| NoAnswer::Lost)
    }

    /// The first half of [`ask`](Self::ask): queues the message, and returns the channel of its answer.
    #[doc(hidden)]
    pub async fn begin_ask<M>(&self, message: M) -> Result<oneshot::Receiver<M::Result>, Closed<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        self.mailbox.push(message, Some(reply), None).await.map_err(Closed)?;
        Ok(answer)
    }

    /// Queues a message from another process.
    #[doc(hidden)]
    pub async fn send_in<M>(
        &self,
        scope: RemoteScope,
        message: M,
        reply: Option<oneshot::Sender<M::Result>>,
    ) -> Result<(), Closed<M>>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        self.mailbox.push(message, reply, Some(scope)).await.map_err(Closed)
    }

    /// Returns the shutdown timeout of the child; zero until it is added to a tree.
    #[doc(hidden)]
    pub fn shutdown_timeout(&self) -> Duration {
        self.mailbox.shutdown_timeout()
    }

    /// Waits until the actor is up. Sending does not need this.
    ///
    /// # Errors
    /// [`Gone`] if the child has ended for good.
    pub async fn up(&self) -> Result<(), Gone> {
        self.mailbox.up().await
    }

    /// Whether the actor is up.
    pub fn is_up(&self) -> bool {
        self.mailbox.is_up()
    }

    /// Returns an actix `Recipient` that stays valid across restarts, for code that takes one.
    ///
    /// All recipients of an address are equal, and work on any thread. Their messages are drained and counted like
    /// those of the address. As in actix, only `try_send` is limited by the capacity. They are disconnected when the
    /// mailbox is closed, and stay so if a child is started at this address again.
    pub fn recipient<M>(&self) -> Recipient<M>
    where
        A: Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        self.mailbox.recipient()
    }

    /// Returns the starts, exits and planned restarts of this child from now on. The stream ends when the child has
    /// ended for good.
    pub fn monitor(&self) -> Events {
        self.mailbox.monitor()
    }

    /// Returns the figures of the mailbox.
    pub fn metrics(&self) -> MailboxMetrics {
        self.mailbox.metrics()
    }
}

impl<A: Actor> Clone for Address<A> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), mailbox: self.mailbox.clone() }
    }
}

impl<A: Actor> fmt::Debug for Address<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({})", self.name)
    }
}

/// Why [`Address::tell`] returned the message.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TellError<M> {
    /// The mailbox has no room, or other senders are waiting for it.
    #[error("the mailbox is full; use `send` to wait for room")]
    Full(M),
    /// The child has ended for good.
    #[error("the mailbox is closed, because its actor has ended for good")]
    Closed(M),
}

impl<M> TellError<M> {
    /// Returns the message that was not sent.
    pub fn into_message(self) -> M {
        let (Self::Full(message) | Self::Closed(message)) = self;
        message
    }
}

/// The message that [`Address::send`] returned, because the child has ended for good.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the mailbox is closed, because its actor has ended for good")]
pub struct Closed<M>(pub M);

/// Why [`Address::ask`] got no answer.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer<M> {
    /// The child has ended for good. The message was not sent.
    #[error("the mailbox is closed, because its actor has ended for good")]
    Closed(M),
    /// The actor ended before it answered. It may have handled the message, wholly or in part.
    #[error("the actor ended before it answered")]
    Lost,
}

// These leave out the message, so that `?` and `expect` work with messages that are not `Debug`.

impl<M> fmt::Debug for TellError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Full(_)) { "Full(..)" } else { "Closed(..)" })
    }
}

impl<M> fmt::Debug for Closed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Closed(..)")
    }
}

impl<M> fmt::Debug for NoAnswer<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Lost) { "Lost" } else { "Closed(..)" })
    }
}
