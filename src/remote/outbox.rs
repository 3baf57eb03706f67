//! The messages that wait for one remote actor, and the asks that wait for its replies.
//!
//! Handles add messages from any thread, and the outbox's link takes them. A message is first *waiting*, and then
//! *written*. Only a waiting message is certainly not delivered, and a written one is never written again.
//!
//! Each connection has a *lane*. The next message goes to the ready lane with the fewest open asks. Unless the outbox
//! is balanced, at most one lane is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use super::frame::{Envelope, Frame, MAX_OPEN_ASKS, Mode, WINDOW_BYTES};
use super::names::Name;
use super::status::{Counters, Status, count};
use super::wire::Writer;
use super::{Error, Member, Presence, Reason};
use crate::net::LogLimiter;

/// The most bytes of waiting messages.
const QUEUE_BYTES: usize = 8 << 20;
/// An outbox without handles stays for this many ticks of its link, so that a program may create a handle for each
/// call.
const LINGER_TICKS: u32 = 10;
/// An abandoned ask counts as open for this many ticks, or until a reply. An actor may hang while its bridge answers.
const DOUBT_TICKS: u32 = 10;
/// A lane forgets its penalty this many ticks after its last failure, so that a provider can recover.
const PENALTY_TICKS: u32 = 10;
/// The most names of messages that a lane remembers as refused.
const MAX_UNKNOWN: usize = 64;
/// The references to an outbox other than handles: the table of the bridge, and the link.
const OWNERS: usize = 2;

/// The actor that an outbox leads to: any provider of a name, or one of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    pub name: Name,
    pub member: Option<Member>,
    pub is_balanced: bool,
}

/// A reply and the number of its lane, or why there is none.
type Outcome = Result<(Bytes, u64), Error>;

#[derive(Debug)]
pub(super) struct Outbox {
    pub destination: Destination,
    /// Identifies this outbox to providers.
    pub number: u64,
    /// Notified when a connection may be needed.
    pub has_work: Notify,
    /// Notified when the presence changes.
    pub has_news: Notify,
    room: Arc<Semaphore>,
    state: Mutex<State>,
    counters: Arc<Counters>,
    log: LogLimiter,
}

#[derive(Debug)]
struct State {
    last_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    lanes: BTreeMap<u64, LaneState>,
    /// Why messages are waiting.
    obstacle: Reason,
    /// Why there is no connection; `None` until the link has found out.
    presence: Option<Result<Presence, Reason>>,
    monitors: usize,
    idle_ticks: u32,
}

#[derive(Debug, Default)]
struct LaneState {
    /// The provider, while the connection is open for messages.
    member: Option<Member>,
    /// Whether it takes the next message, or is about to.
    is_ready: bool,
    /// The ID of its last message, so that lanes with equal loads take turns.
    last_id: u64,
    written: BTreeMap<u64, oneshot::Sender<Outcome>>,
    /// Written asks whose callers have given up, until the provider is told.
    cancelled: Vec<u64>,
    /// The cost of the written messages for which the provider has given no credit.
    uncredited: usize,
    /// The names of the messages that the provider has refused as unknown.
    unknown: BTreeSet<Bytes>,
    doubt_ticks: u32,
    /// Counts as open asks, of which a provider that fails quickly has the fewest. It doubles with each failure and
    /// falls by one with each success. Its first point is free, so that a rare bad message does not move the load.
    penalty: usize,
    penalty_ticks: u32,
    has_work: Arc<Notify>,
}

impl LaneState {
    fn penalize(&mut self) {
        self.penalty = (2 * self.penalty + 1).min(MAX_OPEN_ASKS);
        self.penalty_ticks = PENALTY_TICKS;
    }
}

impl State {
    fn next_lane(&self) -> Option<u64> {
        let next = self.waiting.values().next();
        let ready = self.lanes.iter().filter(|(_, lane)| lane.is_ready);
        let best = ready.min_by_key(|(_, lane)| {
            // A provider that refuses messages has the fewest open asks.
            let refuses = next.is_some_and(|it| lane.unknown.contains(&it.envelope.label));
            let open =
                lane.written.len() + usize::from(lane.doubt_ticks > 0) + lane.penalty.saturating_sub(1);
            (refuses, open, lane.member.is_none(), lane.last_id)
        });
        best.map(|(number, _)| *number)
    }

    /// Must follow each change that can make another lane the next one.
    fn wake_next_lane(&self) {
        if !self.waiting.is_empty()
            && let Some(number) = self.next_lane()
        {
            self.lanes[&number].has_work.notify_one();
        }
    }

    fn lane(&mut self, number: u64) -> &mut LaneState {
        self.lanes.get_mut(&number).expect("a lane exists until it is dropped")
    }

    fn connected(&self) -> Option<&Member> {
        self.lanes.values().find_map(|lane| lane.member.as_ref())
    }
}

#[derive(Debug)]
struct Waiting {
    envelope: Envelope,
    /// `None` for a tell.
    reply: Option<oneshot::Sender<Outcome>>,
    expires: Option<Instant>,
    _room: OwnedSemaphorePermit,
}

/// Withdraws a message when its caller gives up.
struct WithdrawOnDrop<'a> {
    outbox: &'a Outbox,
    id: Option<u64>,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.outbox.withdraw(id);
        }
    }
}

/// The side of the handles.
impl Outbox {
    pub fn new(destination: Destination, number: u64, counters: Arc<Counters>) -> Outbox {
        let state = State {
            last_id: 0,
            waiting: BTreeMap::new(),
            lanes: BTreeMap::new(),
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
            counters,
            log: LogLimiter::default(),
        }
    }

    pub fn tell(&self, envelope: Envelope, deadline: Duration) -> Result<(), Error> {
        let room = self.room.clone().try_acquire_many_owned(envelope.cost() as u32);
        let room = room.map_err(|_| Error::NotDelivered(Reason::Full))?;
        self.push(Waiting {
            envelope,
            reply: None,
            expires: Instant::now().checked_add(deadline),
            _room: room,
        });
        Ok(())
    }

    /// Queues a message when there is room, waits for its reply, and decodes it.
    pub async fn call<T>(
        &self,
        envelope: Envelope,
        deadline: Duration,
        decode: fn(&Bytes) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut ticket = WithdrawOnDrop { outbox: self, id: None };
        let expires = Instant::now().checked_add(deadline);
        let call = async {
            // Otherwise a task that has used up its budget would yield here, and later messages could overtake.
            let room = unconstrained(self.room.clone().acquire_many_owned(envelope.cost() as u32)).await;
            let (reply, replied) = oneshot::channel();
            ticket.id = Some(self.push(Waiting {
                envelope,
                reply: Some(reply),
                expires,
                _room: room.expect("it is never closed"),
            }));
            replied.await.expect("the outbox answers each message that is not withdrawn")
        };
        let outcome = timeout(deadline, call).await;
        let id = ticket.id.take();
        let error = match outcome {
            Ok(Ok((reply, lane))) => {
                let decoded = decode(&reply);
                if self.destination.is_balanced {
                    self.note_reply(lane, decoded.is_ok());
                }
                return decoded;
            }
            // The provider drops an expired ask, and its notice may arrive before the timer fires.
            Ok(Err(Error::Maybe(Reason::ActorEnded))) if expires.is_some_and(|at| at <= Instant::now()) => {
                Error::Maybe(Reason::Timeout)
            }
            Ok(Err(error)) => error,
            Err(_) if id.is_none_or(|id| self.withdraw(id)) || mutant!(TimeoutsAreNotDelivered) => {
                let state = self.state.lock();
                // While there is a connection, only the deadline keeps a message from being written.
                Error::NotDelivered(
                    state.connected().map_or_else(|| state.obstacle.clone(), |_| Reason::Timeout),
                )
            }
            Err(_) => Error::Maybe(Reason::Timeout),
        };
        count(&self.counters.failed, 1);
        Err(error)
    }

    /// Only the caller knows whether a reply can be decoded, and so whether its provider has succeeded.
    fn note_reply(&self, lane: u64, is_valid: bool) {
        let mut state = self.state.lock();
        match state.lanes.get_mut(&lane) {
            Some(lane) if is_valid => lane.penalty = lane.penalty.saturating_sub(1),
            Some(lane) => lane.penalize(),
            None => {}
        }
        state.wake_next_lane();
    }

    fn push(&self, mut message: Waiting) -> u64 {
        let mut state = self.state.lock();
        state.last_id += 1;
        state.idle_ticks = 0;
        let id = state.last_id;
        message.envelope.id = id;
        state.waiting.insert(id, message);
        state.wake_next_lane();
        if state.connected().is_none() {
            self.has_work.notify_one();
        }
        id
    }

    /// Forgets a message. Returns whether it was still waiting.
    fn withdraw(&self, id: u64) -> bool {
        let mut state = self.state.lock();
        for lane in state.lanes.values_mut() {
            if lane.written.remove(&id).is_some() {
                lane.cancelled.push(id);
                lane.doubt_ticks = DOUBT_TICKS;
                lane.has_work.notify_one();
            }
        }
        let was_waiting = state.waiting.remove(&id).is_some();
        state.wake_next_lane();
        was_waiting
    }

    pub fn presence(&self) -> Option<Result<Presence, Reason>> {
        let state = self.state.lock();
        state
            .connected()
            .map(|member| Ok(Presence::Connected(member.clone())))
            .or_else(|| state.presence.clone())
    }

    pub fn add_to(&self, status: &mut Status) {
        let state = self.state.lock();
        status.queued += state.waiting.len();
        for lane in state.lanes.values() {
            status.connections += usize::from(lane.member.is_some());
            status.open_asks += lane.written.len();
        }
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

    pub fn has_open_asks(&self) -> bool {
        self.state.lock().lanes.values().any(|lane| !lane.written.is_empty())
    }

    /// Adds a lane that is not ready. `number` must be new.
    pub fn add_lane(&self, number: u64) -> Lane<'_> {
        let has_work = self.state.lock().lanes.entry(number).or_default().has_work.clone();
        Lane { outbox: self, number, has_work, failure: Reason::BridgeStopped }
    }

    /// Fails the waiting messages.
    pub fn refuse(&self, reason: &Reason) {
        let waiting = std::mem::take(&mut self.state.lock().waiting);
        let mut tells = 0;
        for Waiting { reply, .. } in waiting.into_values() {
            match reply {
                Some(reply) => drop(reply.send(Err(Error::NotDelivered(reason.clone())))),
                None => tells += 1,
            }
        }
        self.report_loss(tells, reason);
    }

    /// Drops the tells whose deadline has passed, unless there is a connection.
    pub fn expire(&self) {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.connected().is_some() {
            return;
        }
        let before = state.waiting.len();
        state.waiting.retain(|_, it| it.reply.is_some() || it.expires.is_none_or(|expires| expires > now));
        self.report_loss(before - state.waiting.len(), &state.obstacle);
    }

    fn report_loss(&self, messages: usize, reason: &Reason) {
        count(&self.counters.failed, messages);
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
        for lane in state.lanes.values_mut() {
            lane.doubt_ticks = lane.doubt_ticks.saturating_sub(1);
            lane.penalty_ticks = lane.penalty_ticks.saturating_sub(1);
            if lane.penalty_ticks == 0 {
                lane.penalty = 0;
            }
        }
        state.wake_next_lane();
    }

    /// Whether the outbox has had neither handles nor messages for some time.
    pub fn is_idle(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == OWNERS && self.state.lock().idle_ticks >= LINGER_TICKS
    }
}

/// The part of an outbox that belongs to one connection.
pub(super) struct Lane<'a> {
    outbox: &'a Outbox,
    pub number: u64,
    /// Notified when the connection has something to write.
    pub has_work: Arc<Notify>,
    /// What the written messages fail with when this is dropped.
    pub failure: Reason,
}

impl Lane<'_> {
    pub fn set_ready(&self, is_ready: bool) {
        let mut state = self.outbox.state.lock();
        state.lane(self.number).is_ready = is_ready;
        state.wake_next_lane();
    }

    /// Sets the provider for which the lane takes messages; `None` if it takes no more.
    pub fn set_member(&self, member: Option<Member>) {
        let mut state = self.outbox.state.lock();
        if member.is_some() {
            // A monitor that starts after this connection must not see what preceded it.
            state.presence = None;
        }
        state.lane(self.number).is_ready = member.is_some();
        state.lane(self.number).member = member;
        state.wake_next_lane();
        self.outbox.has_news.notify_waiters();
    }

    /// Writes the cancellations, and the messages for which it is this lane's turn, unless it `pauses`.
    pub fn write_to(&self, writer: &mut Writer, pauses: bool) {
        let mut state = self.outbox.state.lock();
        // These come first, so that the provider never counts more open asks than this side.
        for id in state.lane(self.number).cancelled.drain(..) {
            writer.push(&Frame::Cancel(id));
        }
        let mut now = None;
        loop {
            let lane = state.lane(self.number);
            lane.is_ready = !pauses
                && writer.has_room()
                && lane.written.len() < MAX_OPEN_ASKS
                && lane.uncredited < WINDOW_BYTES;
            if state.next_lane() != Some(self.number) {
                return state.wake_next_lane();
            }
            let Some((id, Waiting { envelope, reply, expires, .. })) = state.waiting.pop_first() else {
                return;
            };
            let lane = state.lane(self.number);
            lane.uncredited += envelope.cost();
            if let (Mode::Ask, Some(expires)) = (envelope.mode, expires) {
                let left = expires.duration_since(*now.get_or_insert_with(Instant::now));
                // Rounded up, so that the caller gives up first.
                writer.push(&Frame::Deadline(u64::try_from(left.as_millis() + 1).unwrap_or(u64::MAX)));
            }
            writer.push(&Frame::Message(envelope));
            lane.last_id = id;
            lane.written.extend(reply.map(|reply| (id, reply)));
            count(&self.outbox.counters.sent, 1);
        }
    }

    pub fn credit(&self, bytes: u64) {
        let mut state = self.outbox.state.lock();
        let lane = state.lane(self.number);
        lane.uncredited = lane.uncredited.saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    /// Passes the outcome of a written message to its caller.
    pub fn settle(&self, id: u64, outcome: Result<Bytes, Error>) {
        let mut state = self.outbox.state.lock();
        let lane = state.lane(self.number);
        match &outcome {
            Ok(_) => lane.doubt_ticks = 0,
            Err(Error::NotDelivered(Reason::UnknownMessage(name))) if lane.unknown.len() < MAX_UNKNOWN => {
                lane.unknown.insert(name.clone().into());
            }
            // The ask has expired. That is not a quick failure, so the lane is doubted instead of penalized.
            Err(Error::NotDelivered(Reason::Timeout)) => lane.doubt_ticks = DOUBT_TICKS,
            Err(Error::Maybe(_)) if !lane.written.contains_key(&id) => {}
            Err(_) => lane.penalize(),
        }
        let reply = lane.written.remove(&id);
        drop(state);
        match (reply, outcome) {
            // The caller may give up at any time.
            (Some(reply), outcome) => drop(reply.send(outcome.map(|bytes| (bytes, self.number)))),
            // Only asks are refused for lack of time, and this ask's caller has already counted the failure.
            (None, Err(Error::NotDelivered(Reason::Timeout))) => {}
            (None, Err(Error::NotDelivered(reason))) => self.outbox.report_loss(1, &reason),
            (None, _) => {}
        }
    }
}

impl Drop for Lane<'_> {
    fn drop(&mut self) {
        self.set_member(None);
        let lane = self.outbox.state.lock().lanes.remove(&self.number);
        for reply in lane.into_iter().flat_map(|lane| lane.written.into_values()) {
            let _ = reply.send(Err(Error::Maybe(self.failure.clone())));
        }
    }
}
