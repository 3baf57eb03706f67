//! The typed handles of callers.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::bridge::Shared;
use super::frame::{Envelope, MAX_LABEL_BYTES, Mode};
use super::outbox::{Destination, Outbox};
use super::{Error, Member, Reason, RemoteMessage, value};
use crate::net::wait::wait_until;

const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);

/// Sends messages of type `M` to the actor with a name, from any thread; see [`Bridge::remote`](super::Bridge::remote).
///
/// The handle stays valid when the actor or its process restarts, and when a singleton moves. Each message is delivered
/// at most once, and an actor gets the messages of a handle in the order in which they were queued.
pub struct Remote<M> {
    shared: Arc<Shared>,
    outbox: Arc<Outbox>,
    deadline: Duration,
    message: PhantomData<fn(M)>,
}

impl<M: RemoteMessage> Remote<M> {
    pub(super) fn new(shared: Arc<Shared>, destination: Destination) -> Remote<M> {
        const { assert!(M::NAME.len() <= MAX_LABEL_BYTES, "the name of a message has at most 255 bytes") };
        Remote {
            outbox: shared.outbox(destination),
            shared,
            deadline: DEFAULT_DEADLINE,
            message: PhantomData,
        }
    }

    /// Sends a message, and waits for the result of its handler. If the name has no provider, the message waits for one
    /// until the deadline. Dropping the future withdraws a message that the actor has not taken yet, if possible.
    ///
    /// # Errors
    /// [`Error`] says whether the message may have been handled.
    pub async fn ask(&self, message: M) -> Result<M::Result, Error> {
        let envelope = envelope(Mode::Ask, message)?;
        self.outbox.call(envelope, self.deadline, decode_reply::<M>).await
    }

    /// Sends a message, and waits until it is in the mailbox of the actor.
    ///
    /// # Errors
    /// As for [`ask`](Self::ask).
    pub async fn send(&self, message: M) -> Result<(), Error> {
        self.outbox.call(envelope(Mode::Send, message)?, self.deadline, |_| Ok(())).await
    }

    /// Queues a message without waiting. Success means only that it is queued in this process. The message is lost if
    /// its connection breaks, if the provider refuses it, or if there is no connection at its deadline.
    ///
    /// # Errors
    /// [`Error::NotDelivered`] if the queue is full, or the message cannot be encoded.
    pub fn tell(&self, message: M) -> Result<(), Error> {
        self.outbox.tell(envelope(Mode::Tell, message)?, self.deadline)
    }

    /// Returns a clone of this handle with another deadline for each message; `None` for no deadline. Default: 10 s.
    pub fn with_deadline(&self, deadline: impl Into<Option<Duration>>) -> Remote<M> {
        Remote { deadline: deadline.into().unwrap_or(Duration::MAX), ..self.clone() }
    }

    /// Returns a handle that sends only to this provider of the name. When the member is gone, its messages fail at
    /// once with [`Reason::NoProvider`].
    pub fn to(&self, member: &Member) -> Remote<M> {
        self.redirected(Some(member.clone()), false)
    }

    /// Returns a handle that sends each message to the provider with the fewest open asks of this process, and uses new
    /// providers as they come. Providers with equal numbers take turns, and those that fail messages are avoided. It
    /// promises no order.
    pub fn balanced(&self) -> Remote<M> {
        self.redirected(None, true)
    }

    fn redirected(&self, member: Option<Member>, is_balanced: bool) -> Remote<M> {
        let destination = Destination { name: self.outbox.destination.name.clone(), member, is_balanced };
        Remote { deadline: self.deadline, ..Remote::new(self.shared.clone(), destination) }
    }

    /// Follows whether this handle reaches a provider. The bridge stays connected while the monitor exists.
    pub fn monitor(&self) -> Monitor {
        self.outbox.add_monitor();
        Monitor { outbox: self.outbox.clone(), last: None }
    }
}

fn envelope<M: RemoteMessage>(mode: Mode, message: M) -> Result<Envelope, Error> {
    let body = value::encode(&message).map_err(|problem| {
        Error::NotDelivered(Reason::BadMessage(format!("{:?} cannot be sent: {problem}", M::NAME)))
    })?;
    Ok(Envelope { id: 0, mode, label: Bytes::from_static(M::NAME.as_bytes()), body })
}

fn decode_reply<M: RemoteMessage>(reply: &Bytes) -> Result<M::Result, Error> {
    value::decode(reply).map_err(|problem| {
        Error::Maybe(Reason::BadReply(format!("the reply to {:?} cannot be decoded: {problem}", M::NAME)))
    })
}

impl<M> Clone for Remote<M> {
    fn clone(&self) -> Remote<M> {
        Remote { shared: self.shared.clone(), outbox: self.outbox.clone(), ..*self }
    }
}

impl<M> fmt::Debug for Remote<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Remote({})", self.outbox.destination.name)
    }
}

/// Whether a handle reaches a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Presence {
    /// The handle is connected to this provider.
    Connected(Member),
    /// This provider still holds its lease, but cannot be reached. It may be alive, and serve other processes.
    Unreachable(Member),
    /// There is no provider: each has stopped, or its lease has ended.
    Gone,
}

/// The presence of a remote actor; see [`Remote::monitor`].
#[derive(Debug)]
pub struct Monitor {
    outbox: Arc<Outbox>,
    last: Option<Result<Presence, Reason>>,
}

impl Monitor {
    /// Returns the presence at the first call. Later calls wait until it differs from the last one that they returned,
    /// so a slow reader skips states. Dropping the future loses nothing.
    ///
    /// # Errors
    /// If the user may not call the name, the name is not valid, or the bridge has stopped. The next call waits for a
    /// change of that, too.
    pub async fn next(&mut self) -> Result<Presence, Reason> {
        let news = || self.outbox.presence().filter(|presence| self.last.as_ref() != Some(presence));
        let presence = wait_until(&self.outbox.has_news, news).await;
        self.last.insert(presence).clone()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.outbox.remove_monitor();
    }
}
