//! The events of a tree, as a stream.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::current::ActorId;
use super::exit::Exit;

/// The number of events that wait for a slow reader.
pub(crate) const BUFFER: usize = 1024;

/// Something that happened to an actor or supervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The incarnation that it happened to.
    pub actor: ActorId,
    /// What happened.
    pub kind: EventKind,
    /// The number of events just before this one that were dropped, because 1024 others were still unread.
    pub missed: u64,
}

/// What happened to an incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// It is up. A supervisor is up when all of its children are.
    Started,
    /// It ended.
    Exited(Exit),
    /// Its exit leads to a restart of it, or of its group, after this delay.
    Restarting(Duration),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{} ", self.actor.path, self.actor.generation)?;
        match &self.kind {
            EventKind::Started => f.write_str("started"),
            EventKind::Exited(exit) => exit.fmt(f),
            EventKind::Restarting(delay) => write!(f, "restarts in {delay:?}"),
        }
    }
}

/// A stream of events. A reader that is slow misses events; it never delays a supervisor.
#[derive(Debug)]
pub struct Events(mpsc::Receiver<Event>);

impl Events {
    /// Waits for the next event. Returns `None` when no more can come.
    pub async fn recv(&mut self) -> Option<Event> {
        self.0.recv().await
    }

    /// Returns the next event, if one is waiting.
    pub fn try_recv(&mut self) -> Option<Event> {
        self.0.try_recv().ok()
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.0.poll_recv(cx)
    }
}

/// The readers of the events of a registry, or of one child.
#[derive(Default)]
pub(crate) struct Subscribers(Mutex<Vec<Subscriber>>);

struct Subscriber {
    sender: mpsc::Sender<Event>,
    missed: u64,
}

impl Subscribers {
    fn lock(&self) -> MutexGuard<'_, Vec<Subscriber>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, buffer: usize) -> Events {
        let (sender, receiver) = mpsc::channel(buffer);
        let mut subscribers = self.lock();
        subscribers.retain(|subscriber| !subscriber.sender.is_closed());
        subscribers.push(Subscriber { sender, missed: 0 });
        Events(receiver)
    }

    /// Ends all streams, after the events that they already have.
    pub fn clear(&self) {
        self.lock().clear();
    }

    pub fn publish(&self, actor: &ActorId, kind: &EventKind) {
        self.lock().retain_mut(|Subscriber { sender, missed }| {
            match sender.try_send(Event { actor: actor.clone(), kind: kind.clone(), missed: *missed }) {
                Ok(()) => *missed = 0,
                Err(TrySendError::Full(_)) => *missed += 1,
                Err(TrySendError::Closed(_)) => return false,
            }
            true
        });
    }
}
