//! The send queue of a connection: bounded by packets and by bytes, and usable from any thread.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Notify, oneshot};

use super::connection::Disconnect;
use super::server::budget::Share;
use super::server::clients::{Account, Ticket};
use super::server::router::AuthContext;
use super::settings::NetSettings;
use super::wait::wait_until;
use crate::logic::kv::op::KvError;
use crate::messages::client::{Answer, Response, ServerError};
use crate::messages::wire::Packet;

/// The cost of a [`ServerError::Busy`] response, in bytes.
const BUSY_COST: usize = 128;

/// The bytes of each queue that are not charged to a budget, so that a full budget does not stop small reads.
const FREE_BYTES: usize = 16 << 10;

/// Why a message was not queued. It will not be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SendError {
    /// The queue, or the actor's mailbox, is full.
    #[error("the queue is full")]
    Full,
    /// The connection or actor has ended permanently.
    #[error("the receiver is gone")]
    Closed,
    /// The peer is not connected. Applies to Raft messages only, which would be stale after a reconnection.
    #[error("the peer is not connected")]
    Down,
    /// The packet exceeds the maximum frame size.
    #[error("the message exceeds the maximum frame size")]
    TooLarge,
}

/// The statistics of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutboundStats {
    /// The number of packets queued or being written.
    pub waiting: usize,
    /// The size of these packets in bytes, by [`Packet::cost`].
    pub waiting_bytes: usize,
    /// The number of packets refused because the queue was full.
    pub refused_full: u64,
    /// The number of Raft packets dropped because the peer was not connected.
    pub dropped_disconnected: u64,
}

/// The send queue of a connection, first in, first out. Clones share the same queue.
#[derive(Clone)]
pub struct Outbound {
    shared: Arc<Shared>,
    /// The authorization context of the requests that this clone answers, if any.
    auth: Option<Arc<AuthContext>>,
    /// The ticket of the client request that this clone answers, if any.
    ticket: Option<Arc<Ticket>>,
    /// The channel that receives the response instead of the queue, if a task in this process waits for it.
    waiter: Option<Arc<Waiter>>,
}

type Waiter = Mutex<Option<oneshot::Sender<Result<Answer, ServerError>>>>;

#[derive(Default)]
struct Shared {
    settings: NetSettings,
    state: Mutex<State>,
    /// Tells the writer that there are packets to write.
    wake: Notify,
    /// Tells the connection to end.
    ended: Notify,
    /// Tells the link that the peer can be reached.
    reachable: Notify,
}

#[derive(Default)]
struct State {
    packets: VecDeque<(Packet, usize)>,
    /// Whether the writer waits for `wake`.
    sleeping: bool,
    /// Whether the peer is connected; Raft packets are accepted only then.
    connected: bool,
    closed: bool,
    ping: Option<u64>,
    pong: Option<u64>,
    /// Whether a long frame has made progress, in either direction.
    has_transferred: bool,
    /// A response was refused because the client does not read its responses.
    overrun: bool,
    /// The IDs of the reads that the client has cancelled. Some may have been answered.
    cancelled: BTreeSet<u64>,
    stats: OutboundStats,
    /// The memory of the responses to a client of a node.
    share: Option<Share>,
    /// The memory of large requests that have no response yet, by request ID. It stays held after the connection
    /// closes.
    held: BTreeMap<u64, Share>,
}

impl Outbound {
    /// Creates an empty queue with the limits of `settings`. `connected` says whether the peer is connected already.
    /// While it is not, Raft packets are refused with [`SendError::Down`], and other packets wait.
    pub fn new(settings: &NetSettings, connected: bool) -> Self {
        let state = Mutex::new(State { connected, ..State::default() });
        let shared = Shared { settings: settings.clone(), state, ..Shared::default() };
        Outbound { shared: Arc::new(shared), auth: None, ticket: None, waiter: None }
    }

    /// Charges the queued responses to the budget of `share`.
    pub(super) fn charge_to(&self, share: Share) {
        self.shared.state.lock().share = Some(share);
    }

    /// Keeps the memory of a request until its response is sent, or nothing can send one.
    pub(super) fn hold(&self, id: u64, share: Share) {
        let mut state = self.shared.state.lock();
        let held = state.held.entry(id).or_insert_with(|| share.another());
        held.set(held.bytes() + share.bytes());
    }

    /// Returns whether the queue is charged to a budget.
    pub(super) fn is_charged(&self) -> bool {
        self.shared.state.lock().share.is_some()
    }

    /// Returns a clone for the responses to requests that were allowed in this authorization context.
    pub(super) fn with_auth(&self, auth: Arc<AuthContext>) -> Outbound {
        Outbound { shared: self.shared.clone(), auth: Some(auth), ticket: None, waiter: None }
    }

    /// Returns a clone for the response that ends a ticket.
    pub(super) fn with_ticket(&self, ticket: Option<Arc<Ticket>>) -> Outbound {
        Outbound { shared: self.shared.clone(), auth: self.auth.clone(), ticket, waiter: None }
    }

    /// Returns a clone for one response, which is passed to `waiter` instead of being queued.
    #[cfg(feature = "server")]
    pub(super) fn for_waiter(
        &self,
        auth: Arc<AuthContext>,
        ticket: Option<Arc<Ticket>>,
        waiter: oneshot::Sender<Result<Answer, ServerError>>,
    ) -> Outbound {
        let waiter = Some(Arc::new(Mutex::new(Some(waiter))));
        Outbound { shared: self.shared.clone(), auth: Some(auth), ticket, waiter }
    }

    /// Returns when the request that this clone answers arrived, if it has a ticket.
    pub(crate) fn arrival(&self) -> Option<tokio::time::Instant> {
        self.ticket.as_deref().map(Ticket::began)
    }

    /// Returns the account of the request that this clone answers, if it has a ticket.
    pub(crate) fn account(&self) -> Option<&Arc<Account>> {
        self.ticket.as_deref().map(Ticket::account)
    }

    /// Returns the argument of [`with_auth`](Self::with_auth).
    pub(crate) fn auth(&self) -> Option<&AuthContext> {
        self.auth.as_deref()
    }

    /// Makes the link skip its reconnect delay and dial immediately, because the peer was heard from.
    pub fn dial_now(&self) {
        self.shared.reachable.notify_one();
    }

    pub(super) async fn dial_requested(&self) {
        self.shared.reachable.notified().await;
    }

    /// Queues a packet without blocking. A response that exceeds the maximum frame size is replaced by an error
    /// response with the same ID.
    ///
    /// # Errors
    /// When the packet was not queued. If it was a response and the queue was full, the connection is closed, because
    /// its client does not read its responses.
    pub fn try_send(&self, packet: impl Into<Packet>) -> Result<(), SendError> {
        let mut packet = packet.into();
        if let (Some(ticket), Packet::Response(response)) = (&self.ticket, &packet) {
            ticket.end(&response.result);
        }
        let mut cost = packet.cost();
        if cost > self.shared.settings.max_frame {
            let Packet::Response(response) = &packet else { return Err(SendError::TooLarge) };
            packet = Packet::Response(too_large(response, self.shared.settings.max_frame));
            cost = packet.cost();
        }
        if let Some(waiter) = &self.waiter {
            let Packet::Response(response) = packet else { unreachable!("a waiter gets only its response") };
            let waiter = waiter.lock().take().ok_or(SendError::Closed)?;
            return waiter.send(response.result).map_err(|_| SendError::Closed);
        }
        let mut state = self.shared.state.lock();
        let taken = state.push(packet, cost, &self.shared.settings);
        let wake = taken.is_ok() && std::mem::take(&mut state.sleeping);
        let overrun = state.overrun;
        drop(state);
        if wake {
            self.shared.wake.notify_one();
        }
        if overrun {
            self.shared.ended.notify_one();
        }
        taken
    }

    /// Closes the queue: drops queued packets, and refuses later ones with [`SendError::Closed`].
    pub fn close(&self) {
        let mut state = self.shared.state.lock();
        state.closed = true;
        state.packets.clear();
        state.stats.waiting = 0;
        state.stats.waiting_bytes = 0;
        state.share = None;
        drop(state);
        self.shared.ended.notify_one();
    }

    /// Returns whether the queue is closed.
    pub fn is_closed(&self) -> bool {
        self.shared.state.lock().closed
    }

    /// Notes that the client no longer waits for a response. At most `max_in_flight` IDs are kept: the highest, because
    /// clients count up.
    pub(super) fn cancel(&self, id: u64, max_in_flight: usize) {
        let cancelled = &mut self.shared.state.lock().cancelled;
        cancelled.insert(id);
        if cancelled.len() > max_in_flight {
            cancelled.pop_first();
        }
    }

    /// Clears an earlier cancellation of this ID, because a new request uses it.
    pub(super) fn reuse(&self, id: u64) {
        self.shared.state.lock().cancelled.remove(&id);
    }

    /// Returns whether the client has cancelled the request, or is gone.
    pub(crate) fn is_abandoned(&self, id: u64) -> bool {
        if let Some(waiter) = &self.waiter {
            return waiter.lock().as_ref().is_none_or(oneshot::Sender::is_closed);
        }
        let state = self.shared.state.lock();
        state.closed || state.cancelled.contains(&id)
    }

    /// Returns whether the peer is connected.
    pub fn is_connected(&self) -> bool {
        self.shared.state.lock().connected
    }

    /// Returns the statistics of the queue.
    pub fn stats(&self) -> OutboundStats {
        self.shared.state.lock().stats
    }

    /// Sends a ping ahead of the queued packets. Replaces an earlier ping that was not written yet.
    pub(super) fn ping(&self, number: u64) {
        self.control(|state| state.ping = Some(number));
    }

    /// Sends a pong, in the same way as [`ping`](Self::ping).
    pub(super) fn pong(&self, number: u64) {
        self.control(|state| state.pong = Some(number));
    }

    pub(super) fn note_transfer(&self) {
        self.shared.state.lock().has_transferred = true;
    }

    /// Returns whether a long frame has made progress since the last call, in either direction.
    pub(crate) fn take_transfer(&self) -> bool {
        std::mem::take(&mut self.shared.state.lock().has_transferred)
    }

    fn control(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.shared.state.lock();
        change(&mut state);
        state.sleeping = false;
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Sets whether the peer is connected, and drops queued Raft packets because they are stale.
    pub(super) fn set_connected(&self, connected: bool) {
        let mut state = self.shared.state.lock();
        state.connected = connected;
        state.ping = None;
        state.pong = None;
        let State { packets, stats, .. } = &mut *state;
        packets.retain(|(packet, cost)| {
            // Messages about integrity belong to one connection, which begins with its own watermark.
            let stale =
                matches!(packet, Packet::Raft(_)) || (!connected && matches!(packet, Packet::Integrity(_)));
            if stale {
                stats.dropped_disconnected += 1;
                stats.waiting -= 1;
                stats.waiting_bytes -= cost;
            }
            !stale
        });
    }

    /// Waits until the connection must end, and returns the reason.
    pub(super) async fn ended(&self) -> Disconnect {
        let reason = || {
            let state = self.shared.state.lock();
            if state.closed {
                Some(Disconnect::Stopped)
            } else {
                state.overrun.then_some(Disconnect::Overrun)
            }
        };
        wait_until(&self.shared.ended, reason).await
    }

    /// Waits for packets and moves all of them into `batch`. They count as waiting until [`Outbound::written`].
    /// Cancel-safe.
    ///
    /// # Panics
    /// If `batch` is not empty.
    pub(super) async fn next_batch(&self, batch: &mut VecDeque<(Packet, usize)>) {
        assert!(batch.is_empty(), "the previous batch is unfinished");
        wait_until(&self.shared.wake, || self.take_batch(batch).then_some(())).await;
    }

    /// Adds the packets that were queued since [`next_batch`](Self::next_batch).
    pub(super) fn extend_batch(&self, batch: &mut VecDeque<(Packet, usize)>) {
        batch.append(&mut self.shared.state.lock().packets);
    }

    fn take_batch(&self, batch: &mut VecDeque<(Packet, usize)>) -> bool {
        let mut state = self.shared.state.lock();
        std::mem::swap(&mut state.packets, batch);
        if let Some(number) = state.ping.take() {
            batch.push_front((Packet::Ping(number), 0));
        }
        if let Some(number) = state.pong.take() {
            batch.push_front((Packet::Pong(number), 0));
        }
        state.sleeping = batch.is_empty();
        !state.sleeping
    }

    /// Frees the queue space of packets that were written or dropped.
    pub(super) fn written(&self, packets: usize, bytes: usize) {
        let mut state = self.shared.state.lock();
        state.stats.waiting = state.stats.waiting.saturating_sub(packets);
        state.stats.waiting_bytes = state.stats.waiting_bytes.saturating_sub(bytes);
        let charge = charge(state.stats.waiting_bytes);
        if let Some(share) = state.share.as_mut().filter(|share| share.bytes() > charge) {
            share.set(charge);
        }
    }

    /// Puts the unwritten rest of a batch back at the front of the queue, for the next connection.
    pub(super) fn requeue(&self, mut rest: VecDeque<(Packet, usize)>) {
        let mut state = self.shared.state.lock();
        rest.retain(|(_, cost)| *cost > 0);
        if !state.closed {
            rest.append(&mut state.packets);
            state.packets = rest;
        }
    }
}

/// Closes the queue on drop, so that actors that still hold it get an error. This also covers a dropped future.
pub(super) struct Closing<'a>(pub(super) &'a Outbound);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl State {
    fn push(&mut self, mut packet: Packet, mut cost: usize, settings: &NetSettings) -> Result<(), SendError> {
        if let Packet::Response(response) = &packet {
            self.held.remove(&response.id);
        }
        if self.closed {
            return Err(SendError::Closed);
        }
        if !self.connected && matches!(packet, Packet::Raft(_)) {
            self.stats.dropped_disconnected += 1;
            return Err(SendError::Down);
        }
        let max_packets = settings.queue_packets;
        let mut max_bytes = settings.queue_bytes;
        let response = matches!(packet, Packet::Response(_));
        let waiting = self.stats.waiting_bytes + cost;
        let mut has_memory =
            || self.share.as_mut().is_none_or(|share| share.resize_modestly(charge(waiting)));
        if response && (waiting > max_bytes || !has_memory()) {
            let limit = if waiting > max_bytes { "net.queue_bytes" } else { "memory for responses" };
            if let Some(busy) = busy_response(&packet, limit) {
                packet = busy;
                cost = BUSY_COST;
            }
            // Allow extra space for `Busy` responses, and for the results of writes, which are short.
            max_bytes = max_bytes.saturating_add(max_packets.saturating_mul(BUSY_COST));
        }
        if self.stats.waiting >= max_packets || self.stats.waiting_bytes + cost > max_bytes {
            self.stats.refused_full += 1;
            self.overrun |= response;
            return Err(SendError::Full);
        }
        self.stats.waiting += 1;
        self.stats.waiting_bytes += cost;
        self.packets.push_back((packet, cost));
        Ok(())
    }
}

/// Returns the memory of a queue of this size: its packets, and their frames.
fn charge(waiting_bytes: usize) -> usize {
    2 * waiting_bytes.saturating_sub(FREE_BYTES)
}

/// Returns the `Busy` response that replaces a read result for which the queue has no space. A client that reads as
/// fast as its network allows must not be disconnected, because it would repeat all its reads. Returns `None` for other
/// packets: `Busy` would make the client repeat a write that has taken effect.
fn busy_response(packet: &Packet, limit: &str) -> Option<Packet> {
    match packet {
        Packet::Response(Response { id, result: Ok(Answer::Kv(reply)) }) if reply.result.is_of_reads() => {
            Some(Packet::Response(Response { id: *id, result: Err(ServerError::busy(limit)) }))
        }
        _ => None,
    }
}

/// Returns the response that replaces one that exceeds the maximum frame size.
fn too_large(response: &Response, limit: usize) -> Response {
    let error = match &response.result {
        // The client must not conclude that nothing was changed.
        Ok(Answer::Kv(reply)) if !reply.result.is_of_reads() => ServerError::Refused(KvError::Duplicate),
        _ => ServerError::Invalid(format!(
            "the response exceeds the maximum frame size of {limit} bytes; request less data at a time"
        )),
    };
    Response { id: response.id, result: Err(error) }
}

impl std::fmt::Debug for Outbound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbound").field("stats", &self.stats()).finish_non_exhaustive()
    }
}
