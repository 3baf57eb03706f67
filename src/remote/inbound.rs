//! One connection of a caller to a provider in this process.

use std::collections::BTreeMap;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, OptionFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::timeout;

use super::bridge::Shared;
use super::frame::{Envelope, Failure, Frame, MAX_FRAME_BYTES, MAX_HELLO_BYTES, MAX_OPEN_ASKS, Mode};
use super::routes::{Answer, Delivery};
use super::service::{Admission, Service};
use super::task::ticks;
use super::wire::{self, Io, Reader, Writer};
use crate::net::listener::NewConnection;

/// The time limit for the steps before the first message.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Serves a connection from another process.
pub(super) async fn accept(shared: Arc<Shared>, accepted: NewConnection) {
    let NewConnection { arrival, over_limit: None, permit: _permit } = accepted else { return };
    let handshake = async { shared.identity.accept(arrival.opening.await?.0).await };
    match timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok((stream, public_key)) => serve(shared, stream, public_key).await,
        Err(error) => tracing::debug!(remote = arrival.remote, %error, "TLS handshake failed"),
    }
}

/// Serves a connection whose other side has this public key.
pub(super) async fn serve(shared: Arc<Shared>, stream: Box<dyn Io>, public_key: Bytes) {
    let _counted = shared.tasks.begin();
    let (mut reader, mut writer) = wire::split(stream);
    let serve = async {
        let admission =
            timeout(HANDSHAKE_TIMEOUT, greet(&shared, &mut reader, &mut writer, public_key)).await??;
        let mut inbound = Inbound::new(&admission.service, writer);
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
        Some(service) => service.admit(hello, key).await,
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
    service: &'a Service,
    writer: Writer,
    /// The message that waits for room in the mailbox. Nothing more is read meanwhile, so TCP slows the caller down.
    blocked: Option<(u64, Mode, Delivery)>,
    asks: FuturesUnordered<OpenAsk>,
    cancels: BTreeMap<u64, AbortHandle>,
}

impl Inbound<'_> {
    fn new(service: &Service, writer: Writer) -> Inbound<'_> {
        Inbound { service, writer, blocked: None, asks: FuturesUnordered::new(), cancels: BTreeMap::new() }
    }

    /// Delivers messages and writes their replies, until the caller ends the stream and all replies are written.
    async fn run(&mut self, mut reader: Reader) -> io::Result<()> {
        let mut closing = pin!(self.service.closing.raised());
        let mut has_announced_stop = false;
        let mut heartbeats = ticks(HEARTBEAT_INTERVAL);
        let mut has_more = true;
        while has_more || !self.asks.is_empty() {
            while self.can_take()
                && let Some(frame) = reader.buffered(MAX_FRAME_BYTES)?
            {
                self.take(frame)?;
            }
            // If this holds, no complete frame is buffered.
            let wants_bytes = has_more && self.can_take();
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
                    self.finish_delivery(id, mode, outcome)?;
                }
                Some(answered) = self.asks.next(), if has_room => self.reply(answered),
                flushed = self.writer.flush(), if !self.writer.is_flushed() => flushed?,
                filled = reader.fill(), if wants_bytes => has_more = filled?,
            }
        }
        self.writer.close();
        self.writer.flush().await
    }

    /// Whether another message may be taken. A caller that does not read its replies must wait, too.
    fn can_take(&self) -> bool {
        self.blocked.is_none() && self.writer.has_room()
    }

    fn take(&mut self, frame: Frame) -> io::Result<()> {
        match frame {
            Frame::Message(envelope) => {
                let Envelope { id, mode, .. } = envelope;
                let mut delivery = self.service.target.deliver(&envelope);
                match (&mut delivery).now_or_never() {
                    Some(outcome) => self.finish_delivery(id, mode, outcome)?,
                    None => self.blocked = Some((id, mode, delivery)),
                }
            }
            Frame::Cancel(id) => {
                if let Some(cancel) = self.cancels.remove(&id) {
                    cancel.abort();
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish_delivery(
        &mut self,
        id: u64,
        mode: Mode,
        outcome: Result<Option<Answer>, Failure>,
    ) -> io::Result<()> {
        match outcome {
            Ok(Some(answer)) => {
                let (answer, cancel) = abortable(answer);
                self.asks.push(OpenAsk { id, answer });
                if self.cancels.insert(id, cancel).is_some() || self.cancels.len() > MAX_OPEN_ASKS {
                    return Err(io::Error::other(
                        "the caller exceeds the limit of open asks, or repeats an ID",
                    ));
                }
            }
            Ok(None) if mode == Mode::Send => self.writer.push(&Frame::Reply(id, Bytes::new())),
            Ok(None) => {}
            Err(failure) => self.writer.push(&Frame::Failure(id, failure)),
        }
        Ok(())
    }

    fn reply(&mut self, answered: Option<(u64, Result<Bytes, Failure>)>) {
        let Some((id, outcome)) = answered else { return };
        self.cancels.remove(&id);
        self.writer.push(&match outcome {
            Ok(body) => Frame::Reply(id, body),
            Err(failure) => Frame::Failure(id, failure),
        });
    }
}
