//! Stable references to supervised actors: a [`Port`] stays valid across restarts, an `Addr` does not.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, MailboxError, Message};
use tokio::sync::Notify;

/// The actor is not running: it has not started yet, it is restarting, or it has ended for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the actor is not running")]
pub struct Gone;

/// Why a request got no answer. The actor may have handled it nevertheless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// The actor is not running, or it ended before it answered, for example by a panic.
    #[error("the actor is not running, or it ended before it answered")]
    Gone,
    /// The actor did not answer in time.
    #[error("the actor did not answer in time")]
    Timeout,
}

/// Holds the address of the current incarnation of an actor. Create it first, pass it to the child
/// ([`Child::slot`](super::Child::slot)), and give [`Port`]s to the actors that send to this child.
///
/// A slot exists before its child, so actors that send to each other can be wired with slots. Otherwise an
/// [`Address`](super::Address) is simpler.
pub struct ActorSlot<A: Actor> {
    state: Arc<SlotState<A>>,
}

struct SlotState<A: Actor> {
    name: Arc<str>,
    current: RwLock<Option<Addr<A>>>,
    /// No child has this slot, and that is yet to be reported.
    forgotten: AtomicBool,
    started: Notify,
}

impl<A: Actor<Context = Context<A>>> ActorSlot<A> {
    /// Creates an empty slot. A message that is sent before a child has the slot logs an error with this name, once.
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        let current = RwLock::new(None);
        let forgotten = AtomicBool::new(true);
        Self { state: Arc::new(SlotState { name: name.into(), current, forgotten, started: Notify::new() }) }
    }

    /// Creates a slot that gets its child later or never. Until then its ports reject messages without logging.
    pub fn vacant(name: impl Into<Arc<str>>) -> Self {
        let slot = Self::new(name);
        slot.bind();
        slot
    }

    pub(crate) fn bind(&self) {
        self.state.forgotten.store(false, Ordering::Relaxed);
    }

    /// Returns a port for messages of type `M`. The actor need not have started yet.
    pub fn port<M>(&self) -> Port<M>
    where
        A: Handler<M>,
        M: Message + Send + 'static,
        M::Result: Send,
    {
        Port { target: self.state.clone() }
    }

    /// Points the slot at an actor. Supervisors do this, and so do tests that run an actor without one.
    #[doc(hidden)]
    pub fn set(&self, address: Addr<A>) {
        *self.state.current.write().unwrap_or_else(PoisonError::into_inner) = Some(address);
        self.state.started.notify_waiters();
    }

    /// Removes this address, unless that of a later incarnation has replaced it.
    pub(crate) fn clear(&self, address: &Addr<A>) {
        let mut current = self.state.current.write().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|current| current == address);
    }
}

impl<A: Actor> Clone for ActorSlot<A> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl<A: Actor> fmt::Debug for ActorSlot<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorSlot({})", self.state.name)
    }
}

impl<A: Actor> SlotState<A> {
    /// Calls `read` with the address of the current incarnation, if it is running.
    fn with<T>(&self, read: impl FnOnce(&Addr<A>) -> T) -> Result<T, Gone> {
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner);
        current.as_ref().filter(|address| address.connected()).map(read).ok_or(Gone)
    }
}

#[cold]
fn report_if_forgotten(slot: &str, forgotten: &AtomicBool) {
    if forgotten.swap(false, Ordering::Relaxed) {
        tracing::error!(slot, "no child has this slot; pass it to the child with `.slot(&slot)`");
    }
}

type Answer<R> = Pin<Box<dyn Future<Output = Result<R, MailboxError>> + Send>>;

/// The target of a port, with the actor's type erased.
trait Target<M: Message>: Send + Sync {
    fn tell(&self, message: M) -> Result<(), Gone>;
    fn ask(&self, message: M) -> Result<Answer<M::Result>, Gone>;
    fn is_up(&self) -> bool;
    fn started(&self) -> &Notify;
    fn name(&self) -> &str;
}

impl<A, M> Target<M> for SlotState<A>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message + Send + 'static,
    M::Result: Send,
{
    fn tell(&self, message: M) -> Result<(), Gone> {
        self.with(|address| address.do_send(message))
            .inspect_err(|Gone| report_if_forgotten(&self.name, &self.forgotten))
    }

    fn ask(&self, message: M) -> Result<Answer<M::Result>, Gone> {
        self.with(|address| Box::pin(address.send(message)) as Answer<M::Result>)
            .inspect_err(|Gone| report_if_forgotten(&self.name, &self.forgotten))
    }

    fn is_up(&self) -> bool {
        self.with(|_| ()).is_ok()
    }

    fn started(&self) -> &Notify {
        &self.started
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// A stable reference to an actor that handles `M`. It stays valid across restarts, never delivers to an incarnation
/// that has ended, and does not keep the actor alive.
///
/// Messages to an actor that is restarting are rejected, not queued. A sender that must not lose a message retries
/// until it gets an answer; it has to do so anyway, because the actor may crash after delivery.
pub struct Port<M: Message> {
    target: Arc<dyn Target<M>>,
}

impl<M> Port<M>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    /// Sends a message without waiting for an answer. Messages from the same sender stay in order. `Ok` does not
    /// guarantee that the message is handled: the actor may end first.
    ///
    /// # Errors
    /// [`Gone`] if the actor is not running. The message is dropped.
    pub fn tell(&self, message: M) -> Result<(), Gone> {
        self.target.tell(message)
    }

    /// Sends a message immediately, and returns a future for the answer. Dropping the future before the message is
    /// handled withdraws the message. Do not use this between actors: actors that wait for each other can deadlock.
    ///
    /// # Errors
    /// The future returns [`AskError`] if there is no answer within `timeout`.
    pub fn ask(
        &self,
        message: M,
        timeout: Duration,
    ) -> impl Future<Output = Result<M::Result, AskError>> + Send + use<M> {
        let sent = self.target.ask(message);
        async move {
            let answer = sent.map_err(|Gone| AskError::Gone)?;
            match tokio::time::timeout(timeout, answer).await {
                Ok(Ok(result)) => Ok(result),
                Ok(Err(MailboxError::Closed)) => Err(AskError::Gone),
                Ok(Err(MailboxError::Timeout)) | Err(_) => Err(AskError::Timeout),
            }
        }
    }

    /// Whether the actor is running.
    pub fn is_up(&self) -> bool {
        self.target.is_up()
    }

    /// Waits until the actor is running, which may be never.
    #[doc(hidden)]
    pub async fn up(&self) {
        loop {
            let started = self.target.started().notified();
            if self.is_up() {
                return;
            }
            started.await;
        }
    }
}

impl<M: Message> Clone for Port<M> {
    fn clone(&self) -> Self {
        Self { target: self.target.clone() }
    }
}

impl<M: Message> fmt::Debug for Port<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Port({})", self.target.name())
    }
}
