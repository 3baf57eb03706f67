//! The messages that wait for one remote actor, and the asks that wait for its replies.
//!
//! Handles add messages from any thread, and the outbox's link takes them. A message is first *waiting*, and then
//! *written*. Only a waiting message is certainly not delivered, and a written one is never written again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use super::frame::{Envelope, Frame, MAX_OPEN_ASKS};
use super::names::Name;
use super::wire::Writer;
use super::{Error, Member, Presence, Reason};
use crate::net::LogLimiter;

/// The most bytes of waiting messages.
const QUEUE_BYTES: usize = 8 << 20;
/// What a waiting message takes beside its body.
const OVERHEAD_BYTES: usize = 320;
/// An outbox without handles stays for this many ticks of its link, so that a program may create a handle for each
/// call.
const LINGER_TICKS: u32 = 10;
/// The references to an outbox other than handles: the table of the bridge, and the link.
const OWNERS: usize = 2;

/// The actor that an outbox leads to: any provider of a name, or one of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    pub name: Name,
    pub member: Option<Member>,
}

type Outcome = Result<Bytes, Error>;

#[derive(Debug)]
pub(super) struct Outbox {
    pub destination: Destination,
    /// Identifies this outbox to providers.
    pub number: u64,
    /// Notified when the link has something to do.
    pub has_work: Notify,
    /// Notified when the presence changes.
    pub has_news: Notify,
    room: Arc<Semaphore>,
    state: Mutex<State>,
    log: LogLimiter,
}

#[derive(Debug)]
struct State {
    last_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    written: BTreeMap<u64, oneshot::Sender<Outcome>>,
    /// Written asks whose callers have given up, until the provider is told.
    cancelled: Vec<u64>,
    /// Why messages are waiting.
    obstacle: Reason,
    /// `None` until the link has found out.
    presence: Option<Result<Presence, Reason>>,
    monitors: usize,
    idle_ticks: u32,
}

#[derive(Debug)]
struct Waiting {
    envelope: Envelope,
    waiter: Waiter,
    _room: OwnedSemaphorePermit,
}

#[derive(Debug)]
enum Waiter {
    Caller(oneshot::Sender<Outcome>),
    /// The message is a tell, with the time at which it expires, if any.
    None(Option<Instant>),
}

/// Withdraws a message when its caller gives up.
struct Ticket<'a> {
    outbox: &'a Outbox,
    id: Option<u64>,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.outbox.withdraw(id);
        }
    }
}

/// The side of the handles.
impl Outbox {
    pub fn new(destination: Destination, number: u64) -> Outbox {
        let state = State {
            last_id: 0,
            waiting: BTreeMap::new(),
            written: BTreeMap::new(),
            cancelled: Vec::new(),
            obstacle: Reason::BridgeStopped,
            presence: None,
            monitors: 0,
            idle_ticks: 0,
        };
        Outbox {
            destination,
            number,
            has_work: Notify::new(),
            has_news: Notify::new(),
            room: Arc::new(Semaphore::new(QUEUE_BYTES)),
            state: Mutex::new(state),
            log: LogLimiter::default(),
        }
    }

    pub fn tell(&self, envelope: Envelope, deadline: Duration) -> Result<(), Error> {
        let room = self.room.clone().try_acquire_many_owned(cost(&envelope));
        let room = room.map_err(|_| Error::NotDelivered(Reason::Full))?;
        self.push(envelope, Waiter::None(Instant::now().checked_add(deadline)), room);
        Ok(())
    }

    /// Queues a message when there is room, and waits for its reply.
    pub async fn call(&self, envelope: Envelope, deadline: Duration) -> Outcome {
        let mut ticket = Ticket { outbox: self, id: None };
        let call = async {
            // Otherwise a task that has used up its budget would yield here, and later messages could overtake.
            let room = unconstrained(self.room.clone().acquire_many_owned(cost(&envelope))).await;
            let (reply, replied) = oneshot::channel();
            ticket.id = Some(self.push(envelope, Waiter::Caller(reply), room.expect("it is never closed")));
            replied.await.expect("the outbox answers each message that is not withdrawn")
        };
        let outcome = timeout(deadline, call).await;
        let id = ticket.id.take();
        outcome.unwrap_or_else(|_| {
            if id.is_none_or(|id| self.withdraw(id)) || mutant!(TimeoutsAreNotDelivered) {
                Err(Error::NotDelivered(self.state.lock().obstacle.clone()))
            } else {
                Err(Error::Maybe(Reason::Timeout))
            }
        })
    }

    fn push(&self, mut envelope: Envelope, waiter: Waiter, room: OwnedSemaphorePermit) -> u64 {
        let mut state = self.state.lock();
        state.last_id += 1;
        state.idle_ticks = 0;
        let id = state.last_id;
        envelope.id = id;
        state.waiting.insert(id, Waiting { envelope, waiter, _room: room });
        drop(state);
        self.has_work.notify_one();
        id
    }

    /// Forgets a message. Returns whether it was still waiting.
    fn withdraw(&self, id: u64) -> bool {
        let mut state = self.state.lock();
        if state.written.remove(&id).is_some() {
            state.cancelled.push(id);
            self.has_work.notify_one();
        }
        state.waiting.remove(&id).is_some()
    }

    pub fn presence(&self) -> Option<Result<Presence, Reason>> {
        self.state.lock().presence.clone()
    }

    pub fn add_monitor(&self) {
        self.state.lock().monitors += 1;
        self.has_work.notify_one();
    }

    pub fn remove_monitor(&self) {
        self.state.lock().monitors -= 1;
    }
}

/// The side of the link.
impl Outbox {
    /// Whether the link should have a connection.
    pub fn needs_connection(&self) -> bool {
        let state = self.state.lock();
        !state.waiting.is_empty() || state.monitors > 0
    }

    pub fn has_waiting(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    /// Moves as many frames to the connection as it takes.
    pub fn write_to(&self, writer: &mut Writer) {
        let mut state = self.state.lock();
        // These come first, so that the provider never counts more open asks than this side.
        for id in state.cancelled.drain(..) {
            writer.push(&Frame::Cancel(id));
        }
        while writer.has_room()
            && state.written.len() < MAX_OPEN_ASKS
            && let Some((id, Waiting { envelope, waiter, .. })) = state.waiting.pop_first()
        {
            writer.push(&Frame::Message(envelope));
            if let Waiter::Caller(reply) = waiter {
                state.written.insert(id, reply);
            }
        }
    }

    /// Passes the outcome of a written message to its caller.
    pub fn settle(&self, id: u64, outcome: Outcome) {
        let reply = self.state.lock().written.remove(&id);
        match (reply, outcome) {
            // The caller may give up at any time.
            (Some(reply), outcome) => drop(reply.send(outcome)),
            (None, Err(Error::NotDelivered(reason))) => self.report_loss(1, &reason),
            (None, _) => {}
        }
    }

    /// Fails the written messages, because their connection has ended.
    pub fn disconnect(&self, reason: &Reason) {
        let mut state = self.state.lock();
        state.cancelled.clear();
        state.obstacle = reason.clone();
        for reply in std::mem::take(&mut state.written).into_values() {
            let _ = reply.send(Err(Error::Maybe(reason.clone())));
        }
    }

    /// Fails the waiting messages.
    pub fn refuse(&self, reason: &Reason) {
        let waiting = std::mem::take(&mut self.state.lock().waiting);
        let mut tells = 0;
        for Waiting { waiter, .. } in waiting.into_values() {
            match waiter {
                Waiter::Caller(reply) => drop(reply.send(Err(Error::NotDelivered(reason.clone())))),
                Waiter::None(_) => tells += 1,
            }
        }
        self.report_loss(tells, reason);
    }

    /// Drops the tells whose deadline has passed.
    pub fn expire(&self) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let before = state.waiting.len();
        state.waiting.retain(|_, it| !matches!(it.waiter, Waiter::None(Some(expiry)) if expiry <= now));
        self.report_loss(before - state.waiting.len(), &state.obstacle);
    }

    fn report_loss(&self, messages: usize, reason: &Reason) {
        if messages > 0
            && let Some(repeats) = self.log.admit("not delivered")
        {
            let name = &*self.destination.name.0;
            tracing::warn!(
                name,
                messages,
                repeats,
                reason = reason.to_string(),
                "messages were not delivered"
            );
        }
    }

    pub fn set_obstacle(&self, reason: Reason) {
        self.state.lock().obstacle = reason;
    }

    pub fn set_presence(&self, presence: Result<Presence, Reason>) {
        self.state.lock().presence = Some(presence);
        self.has_news.notify_waiters();
    }

    pub fn forget_presence(&self) {
        self.state.lock().presence = None;
    }

    /// Counts a tick of the link towards [`is_idle`](Self::is_idle).
    pub fn tick(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let is_unused = Arc::strong_count(self) == OWNERS && state.waiting.is_empty();
        state.idle_ticks = if is_unused { state.idle_ticks.saturating_add(1) } else { 0 };
    }

    /// Whether the outbox has had neither handles nor messages for some time.
    pub fn is_idle(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == OWNERS && self.state.lock().idle_ticks >= LINGER_TICKS
    }
}

fn cost(envelope: &Envelope) -> u32 {
    (envelope.body.len() + OVERHEAD_BYTES) as u32
}
