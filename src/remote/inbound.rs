//! One connection of a caller to a provider in this process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, OptionFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::bridge::Shared;
use super::frame::{
    Envelope, Failure, Frame, MAX_FRAME_BYTES, MAX_HELLO_BYTES, MAX_OPEN_ASKS, Mode, OVERHEAD_BYTES,
    WINDOW_BYTES,
};
use super::places::Share;
use super::routes::{Answer, Delivery, Origin};
use super::service::Admission;
use super::status::{Counters, count};
use super::task::ticks;
use super::ticket::{StartPermit, due_time, too_busy};
use super::triage::{Class, Entry};
use super::wire::{self, Io, Reader, Writer};
use crate::net::listener::NewConnection;

/// The time limit for the steps before the first message.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a closing connection tries to tell its caller which messages have not started.
pub(super) const FAREWELL_TIMEOUT: Duration = Duration::from_millis(250);
/// The duration of the timer while no ask has a due time.
const IDLE_TIMER: Duration = Duration::from_secs(3600);
/// The backlog size at which reading stops, so that TCP slows the caller down. A caller that respects its flow-control
/// window stays below this size.
const MAX_BACKLOG_BYTES: usize = WINDOW_BYTES + MAX_FRAME_BYTES + OVERHEAD_BYTES;
/// The number of answered asks that are remembered, because a cancellation may cross its reply in transit.
const MAX_ANSWERED: usize = 128;

/// The other side of a connection.
pub(super) struct Peer {
    pub address: String,
    pub public_key: Bytes,
    /// The round-trip time, estimated as the duration of the TLS handshake.
    pub round_trip: Duration,
}

/// Serves a connection from another process.
pub(super) async fn accept(shared: Arc<Shared>, accepted: NewConnection) {
    let NewConnection { arrival, over_limit: None, permit: _permit, .. } = accepted else { return };
    let began = Instant::now();
    let handshake = async { shared.identity.accept(arrival.opening.await?.0).await };
    match timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok((stream, public_key)) => {
            let peer = Peer { address: arrival.remote, public_key, round_trip: began.elapsed() };
            serve(shared, stream, peer).await
        }
        Err(error) => tracing::debug!(remote = arrival.remote, %error, "TLS handshake failed"),
    }
}

pub(super) async fn serve(shared: Arc<Shared>, stream: Box<dyn Io>, peer: Peer) {
    let _counted = shared.tasks.begin();
    let (mut reader, mut writer) = wire::split(stream);
    let serve = async {
        let admission =
            timeout(HANDSHAKE_TIMEOUT, greet(&shared, &mut reader, &mut writer, peer.public_key.clone()))
                .await??;
        let mut inbound = Inbound {
            number: shared.next_number(),
            admission: &admission,
            peer: &peer,
            counters: &shared.counters,
            share: admission.service.target.places().for_connection(),
            writer,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            unasked: 0,
            credit: 0,
            deadline_ms: None,
            blocked: None,
            asks: FuturesUnordered::new(),
            open: BTreeMap::new(),
            answered: VecDeque::new(),
            dues: BTreeSet::new(),
            timer: Box::pin(sleep(IDLE_TIMER)),
        };
        tokio::select! {
            biased;
            () = admission.evicted.raised() => {}
            outcome = inbound.run(&mut reader) => return outcome,
        }
        timeout(FAREWELL_TIMEOUT, inbound.refuse_unstarted().flush()).await?
    };
    if let Err(error) = serve.await {
        tracing::debug!(%error, "connection of a caller failed");
    }
}

async fn greet(
    shared: &Shared,
    reader: &mut Reader,
    writer: &mut Writer,
    key: Bytes,
) -> io::Result<Admission> {
    let Frame::Hello(hello) = reader.next(MAX_HELLO_BYTES).await? else {
        return Err(io::Error::other("the first frame is not a hello"));
    };
    let service = shared.services.lock().get(&hello.offer).cloned();
    let admission = match service {
        Some(service) => service.admit(hello, key == shared.identity.public_key, key).await,
        None => Err(Failure::Rejected("it no longer provides the name".to_owned())),
    };
    writer.push(
        &admission.as_ref().map_or_else(|failure| Frame::Failure(0, failure.clone()), |_| Frame::Welcome),
    );
    writer.flush().await?;
    admission.map_err(|failure| io::Error::other(format!("{failure:?}")))
}

/// An ask whose result is awaited.
struct OpenAsk {
    id: u64,
    answer: Abortable<Answer>,
}

impl Future for OpenAsk {
    /// `None` if the caller has cancelled it.
    type Output = Option<(u64, Result<Bytes, Failure>)>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.answer.poll_unpin(context).map(|outcome| Some((self.id, outcome.ok()?)))
    }
}

struct Inbound<'a> {
    /// Distinguishes this connection from the other connections of its bridge.
    number: u64,
    admission: &'a Admission,
    peer: &'a Peer,
    counters: &'a Arc<Counters>,
    share: Arc<Share>,
    writer: Writer,
    /// The messages queued behind `blocked`. They are read ahead so that later cancellations still arrive.
    backlog: VecDeque<(Envelope, Arc<StartPermit>)>,
    backlog_bytes: usize,
    /// The number of tells and sends that are not in the mailbox yet.
    unasked: usize,
    /// The flow-control credit for messages that have left the backlog, not yet sent to the caller.
    credit: usize,
    /// How long the caller waits for the reply to its next message.
    deadline_ms: Option<u64>,
    /// The message that waits for a handler permit (see `places`), or for room in the mailbox.
    blocked: Option<(u64, Mode, Delivery)>,
    asks: FuturesUnordered<OpenAsk>,
    /// The asks that are neither answered nor cancelled.
    open: BTreeMap<u64, Ask>,
    /// The most recently answered asks. A reply also counts as late if it is still in transit when the caller gives up.
    answered: VecDeque<(u64, Arc<StartPermit>)>,
    /// The open asks by their due times, until these have passed.
    dues: BTreeSet<(Instant, u64)>,
    /// Fires no later than the first time in `dues`.
    timer: Pin<Box<Sleep>>,
}

struct Ask {
    ticket: Arc<StartPermit>,
    /// Aborts the wait for the answer. Present once the ask has reached the mailbox.
    cancel: Option<AbortHandle>,
}

impl Drop for Ask {
    fn drop(&mut self) {
        self.ticket.refuse(Failure::Closed);
        self.cancel.iter().for_each(AbortHandle::abort);
    }
}

impl Inbound<'_> {
    /// Delivers messages and writes their replies, until the caller ends the stream and all replies are written.
    async fn run(&mut self, reader: &mut Reader) -> io::Result<()> {
        let mut closing = pin!(self.admission.closing.raised());
        let mut has_announced_stop = false;
        let mut owes_receipt = true;
        let mut heartbeats = ticks(HEARTBEAT_INTERVAL);
        let mut has_more = true;
        loop {
            self.deliver_backlog();
            while self.backlog_bytes < MAX_BACKLOG_BYTES
                && let Some(frame) = reader.buffered(MAX_FRAME_BYTES)?
            {
                self.take(frame)?;
                self.deliver_backlog();
            }
            if !has_more && self.unasked == 0 {
                if self.open.is_empty() {
                    break;
                }
                if std::mem::take(&mut owes_receipt) {
                    self.writer.push(&Frame::Received);
                }
            }
            // If this holds, no complete frame is buffered.
            let wants_bytes = has_more && self.backlog_bytes < MAX_BACKLOG_BYTES;
            let has_room = self.writer.has_room();
            let delivery = OptionFuture::from(self.blocked.as_mut().map(|(.., delivery)| delivery));
            // Reading comes last, so that a flood of messages holds back neither replies nor heartbeats.
            tokio::select! {
                biased;
                () = &mut closing, if !has_announced_stop => {
                    has_announced_stop = true;
                    self.writer.push(&Frame::Closing);
                }
                _ = heartbeats.tick() => {
                    if self.writer.is_flushed() {
                        self.writer.push(&Frame::Heartbeat);
                    }
                }
                () = &mut self.timer, if has_room => self.refuse_due(),
                Some(outcome) = delivery => {
                    let (id, mode, _) = self.blocked.take().expect("the delivery was blocked");
                    self.finish_delivery(id, mode, outcome);
                }
                Some(answered) = self.asks.next(), if has_room => self.reply(answered),
                flushed = self.writer.flush(), if !self.writer.is_flushed() => flushed?,
                filled = reader.fill(), if wants_bytes => has_more = filled?,
            }
        }
        self.writer.close();
        self.writer.flush().await
    }

    fn take(&mut self, frame: Frame) -> io::Result<()> {
        match frame {
            Frame::Deadline(ms) => self.deadline_ms = Some(ms),
            Frame::Message(envelope) => {
                let Envelope { id, mode, .. } = envelope;
                let deadline_ms = self.deadline_ms.take();
                let entry = (mode == Mode::Ask).then(|| self.enter(&envelope.label, deadline_ms));
                let ticket = StartPermit::new(entry, self.share.places.triage.clone(), self.counters.clone());
                if mode == Mode::Ask {
                    self.open_ask(id, ticket.clone())?;
                } else {
                    self.unasked += 1;
                }
                count(&self.counters.received, 1);
                self.backlog_bytes += envelope.cost();
                self.backlog.push_back((envelope, ticket));
            }
            Frame::Cancel(id) => self.cancel(id),
            _ => {}
        }
        Ok(())
    }

    /// Adds an ask to those that wait for the actor.
    fn enter(&self, label: &[u8], deadline_ms: Option<u64>) -> Entry {
        let now = Instant::now();
        let due = deadline_ms.and_then(|ms| due_time(now, Duration::from_millis(ms), self.peer.round_trip));
        let class = Class {
            connection: Some(self.number),
            kind: self.admission.service.target.kind(label).unwrap_or_default(),
            deadline: deadline_ms.and_then(u64::checked_ilog2),
        };
        self.share.places.triage.lock().add(class, due, now)
    }

    fn cancel(&mut self, id: u64) {
        if let Some(ticket) = self.close_ask(id) {
            count(&self.counters.abandoned, 1);
            ticket.note_given_up();
        } else if let Some((_, ticket)) = self.answered.iter().rfind(|(answered, _)| *answered == id) {
            ticket.note_given_up();
        }
    }

    fn open_ask(&mut self, id: u64, ticket: Arc<StartPermit>) -> io::Result<()> {
        if self.open.len() >= MAX_OPEN_ASKS || self.open.contains_key(&id) {
            return Err(io::Error::other("the caller exceeds the limit of open asks, or repeats an ID"));
        }
        if let Some(due) = ticket.due() {
            self.dues.insert((due, id));
            if due < self.timer.deadline() {
                self.timer.as_mut().reset(due);
            }
        }
        self.open.insert(id, Ask { ticket, cancel: None });
        Ok(())
    }

    /// Stops working for an ask. Returns its ticket if it was open.
    fn close_ask(&mut self, id: u64) -> Option<Arc<StartPermit>> {
        let ask = self.open.remove(&id)?;
        if let Some(due) = ask.ticket.due() {
            self.dues.remove(&(due, id));
        }
        self.blocked.take_if(|(blocked, mode, _)| *blocked == id && *mode == Mode::Ask);
        Some(ask.ticket.clone())
    }

    /// Refuses the due asks that have not started, while the refusals can still reach their callers in time.
    fn refuse_due(&mut self) {
        let now = Instant::now();
        while let Some(&(due, id)) = self.dues.first()
            && due <= now
        {
            self.dues.pop_first();
            let refusal = self.open[&id].ticket.refuse(too_busy());
            self.reply(refusal.map(|failure| (id, Err(failure))));
        }
        self.timer.as_mut().reset(self.dues.first().map_or(now + IDLE_TIMER, |(due, _)| *due));
    }

    /// Ends the connection. Returns its last frames, which fail the messages that are certain not to be handled.
    fn refuse_unstarted(self) -> Writer {
        let Inbound { mut writer, open, blocked, backlog, .. } = self;
        let asks = open.iter().filter_map(|(id, ask)| Some((*id, ask.ticket.refuse(Failure::Closed)?)));
        let blocked = blocked.iter().map(|(id, mode, _)| (*id, *mode));
        let others = blocked
            .chain(backlog.iter().map(|(envelope, _)| (envelope.id, envelope.mode)))
            .filter(|(_, mode)| *mode != Mode::Ask)
            .map(|(id, _)| (id, Failure::Closed));
        // The stream has ended already if nothing was left.
        if writer.is_open() {
            asks.chain(others).for_each(|(id, failure)| writer.push(&Frame::Failure(id, failure)));
        }
        writer
    }

    /// Moves messages to the mailbox until it is full. Delivery also pauses while the caller does not read its replies.
    fn deliver_backlog(&mut self) {
        while self.blocked.is_none()
            && self.writer.has_room()
            && let Some((envelope, ticket)) = self.backlog.pop_front()
        {
            self.backlog_bytes -= envelope.cost();
            self.give_credit(envelope.cost());
            let Envelope { id, mode, .. } = envelope;
            // The ask may have been closed, and a caller may even have used its ID again.
            if mode == Mode::Ask && !self.open.get(&id).is_some_and(|ask| Arc::ptr_eq(&ask.ticket, &ticket)) {
                continue;
            }
            let service = &self.admission.service;
            let span = tracing::info_span!(
                "remote",
                name = &*service.name.0,
                kind = &*String::from_utf8_lossy(&envelope.label),
                caller = self.peer.address
            );
            let origin = Origin { span, ticket, share: self.share.clone() };
            let mut delivery = service.target.deliver(&envelope, origin);
            match (&mut delivery).now_or_never() {
                Some(outcome) => self.finish_delivery(id, mode, outcome),
                None => self.blocked = Some((id, mode, delivery)),
            }
        }
    }

    fn give_credit(&mut self, cost: usize) {
        self.credit += cost;
        if self.credit >= WINDOW_BYTES / 8 {
            self.writer.push(&Frame::Credit(std::mem::take(&mut self.credit) as u64));
        }
    }

    fn finish_delivery(&mut self, id: u64, mode: Mode, outcome: Result<Option<Answer>, Failure>) {
        if mode != Mode::Ask {
            self.unasked -= 1;
        }
        match outcome {
            Ok(Some(answer)) => {
                let (answer, cancel) = abortable(answer);
                self.asks.push(OpenAsk { id, answer });
                self.open.get_mut(&id).expect("closing an ask ends its delivery").cancel = Some(cancel);
            }
            Ok(None) if mode == Mode::Send => self.writer.push(&Frame::Reply(id, Bytes::new())),
            Ok(None) => {}
            Err(failure) if mode == Mode::Ask => self.reply(Some((id, Err(failure)))),
            Err(failure) => self.writer.push(&Frame::Failure(id, failure)),
        }
    }

    fn reply(&mut self, answered: Option<(u64, Result<Bytes, Failure>)>) {
        let Some((id, outcome)) = answered else { return };
        if self.answered.len() == MAX_ANSWERED {
            self.answered.pop_front();
        }
        if let Some(ticket) = self.close_ask(id) {
            self.answered.push_back((id, ticket));
        }
        if matches!(outcome, Err(Failure::Rejected(_))) {
            count(&self.counters.abandoned, 1);
        }
        self.writer.push(&match outcome {
            Ok(body) => Frame::Reply(id, body),
            Err(failure) => Frame::Failure(id, failure),
        });
    }
}
