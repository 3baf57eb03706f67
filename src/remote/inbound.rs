//! One connection of a caller to a provider in this process.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, OptionFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout};

use super::bridge::Shared;
use super::frame::{
    Envelope, Failure, Frame, MAX_FRAME_BYTES, MAX_HELLO_BYTES, MAX_OPEN_ASKS, Mode, OVERHEAD_BYTES, Version,
    WINDOW_BYTES,
};
use super::places::Share;
use super::routes::{Answer, Delivery, Origin};
use super::service::Admission;
use super::status::{Counters, count};
use super::task::ticks;
use super::wire::{self, Io, Reader, Writer};
use crate::net::listener::NewConnection;

/// The time limit for the steps before the first message.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A caller that respects its window stays below this. Any other is no longer read, so that TCP slows it down.
const MAX_BACKLOG_BYTES: usize = WINDOW_BYTES + MAX_FRAME_BYTES + OVERHEAD_BYTES;

/// The other side of a connection.
pub(super) struct Peer {
    pub address: String,
    pub public_key: Bytes,
    pub version: Version,
}

/// Serves a connection from another process.
pub(super) async fn accept(shared: Arc<Shared>, accepted: NewConnection) {
    let NewConnection { arrival, over_limit: None, permit: _permit, .. } = accepted else { return };
    let handshake = async { shared.identity.accept(arrival.opening.await?.0).await };
    match timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok((stream, public_key, version)) => {
            serve(shared, stream, Peer { address: arrival.remote, public_key, version }).await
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
            admission: &admission,
            peer: &peer,
            counters: &shared.counters,
            share: admission.service.target.places().for_connection(),
            writer,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            unasked: 0,
            credit: 0,
            expires: None,
            blocked: None,
            asks: FuturesUnordered::new(),
            open: BTreeMap::new(),
        };
        tokio::select! {
            biased;
            () = admission.evicted.raised() => Ok(()),
            outcome = inbound.run(reader) => outcome,
        }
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
    admission: &'a Admission,
    peer: &'a Peer,
    counters: &'a Counters,
    share: Arc<Share>,
    writer: Writer,
    /// The messages behind `blocked`, with their deadlines. Reading them lets the cancellations behind them arrive.
    backlog: VecDeque<(Envelope, Option<Instant>)>,
    backlog_bytes: usize,
    /// The number of tells and sends that are not in the mailbox yet.
    unasked: usize,
    /// The cost that has left the backlog, and that the caller has not been told of.
    credit: usize,
    /// The deadline of the next message.
    expires: Option<Instant>,
    /// The message that waits for a place, or for room in the mailbox.
    blocked: Option<(u64, Mode, Delivery)>,
    asks: FuturesUnordered<OpenAsk>,
    /// The asks that are neither answered nor cancelled.
    open: BTreeMap<u64, Ask>,
}

struct Ask {
    expires: Option<Instant>,
    /// Present once it has reached the mailbox.
    cancel: Option<AbortHandle>,
}

impl Inbound<'_> {
    /// Delivers messages and writes their replies, until the caller ends the stream and all replies are written.
    async fn run(&mut self, mut reader: Reader) -> io::Result<()> {
        let mut closing = pin!(self.admission.closing.raised());
        let mut has_announced_stop = false;
        let mut owes_receipt = self.peer.version == Version::Second;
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
            Frame::Deadline(ms) => self.expires = Instant::now().checked_add(Duration::from_millis(ms)),
            Frame::Message(envelope) => {
                if envelope.mode != Mode::Ask {
                    self.unasked += 1;
                } else if self.open.insert(envelope.id, Ask { expires: self.expires, cancel: None }).is_some()
                    || self.open.len() > MAX_OPEN_ASKS
                {
                    return Err(io::Error::other(
                        "the caller exceeds the limit of open asks, or repeats an ID",
                    ));
                }
                count(&self.counters.received, 1);
                self.backlog_bytes += envelope.cost();
                self.backlog.push_back((envelope, self.expires.take()));
            }
            Frame::Cancel(id) if let Some(ask) = self.open.remove(&id) => {
                count(&self.counters.abandoned, 1);
                ask.cancel.iter().for_each(AbortHandle::abort);
                self.blocked.take_if(|(blocked, mode, _)| *blocked == id && *mode == Mode::Ask);
            }
            _ => {}
        }
        Ok(())
    }

    /// Moves messages to the mailbox until it is full. A caller that does not read its replies must wait, too.
    fn deliver_backlog(&mut self) {
        while self.blocked.is_none()
            && self.writer.has_room()
            && let Some((envelope, expires)) = self.backlog.pop_front()
        {
            self.backlog_bytes -= envelope.cost();
            self.give_credit(envelope.cost());
            let Envelope { id, mode, .. } = envelope;
            if mode == Mode::Ask && !self.open.contains_key(&id) {
                continue;
            }
            let service = &self.admission.service;
            let span = tracing::info_span!(
                "remote",
                name = &*service.name.0,
                kind = &*String::from_utf8_lossy(&envelope.label),
                caller = self.peer.address
            );
            let origin = Origin { span, expires, share: self.share.clone() };
            let mut delivery = service.target.deliver(&envelope, origin);
            match (&mut delivery).now_or_never() {
                Some(outcome) => self.finish_delivery(id, mode, outcome),
                None => self.blocked = Some((id, mode, delivery)),
            }
        }
    }

    fn give_credit(&mut self, cost: usize) {
        if self.peer.version == Version::Second {
            self.credit += cost;
        }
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
                // A caller that uses an ID again must not get past the limit.
                let ask = self.open.entry(id).or_insert(Ask { expires: None, cancel: None });
                ask.cancel.replace(cancel).iter().for_each(AbortHandle::abort);
            }
            Ok(None) if mode == Mode::Send => self.writer.push(&Frame::Reply(id, Bytes::new())),
            Ok(None) => {}
            Err(failure) if mode == Mode::Ask => self.reply(Some((id, Err(failure)))),
            Err(failure) => self.writer.push(&Frame::Failure(id, failure)),
        }
    }

    fn reply(&mut self, answered: Option<(u64, Result<Bytes, Failure>)>) {
        let Some((id, outcome)) = answered else { return };
        let expires = self.open.remove(&id).and_then(|ask| ask.expires);
        if outcome.is_err() && expires.is_some_and(|at| at <= Instant::now()) {
            count(&self.counters.abandoned, 1);
        }
        self.writer.push(&match outcome {
            Ok(body) => Frame::Reply(id, body),
            Err(failure) => Frame::Failure(id, failure),
        });
    }
}
