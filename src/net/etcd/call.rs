//! A call, with its requests and responses.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::LocalBoxFuture;
use hyper::body::{Body, Incoming};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::budget::{Budget, Share};
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::framing::{self, Deframer};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};

/// The approximate memory of a call without its messages.
const CALL_BYTES: usize = 8 << 10;

/// The most that a call sends before the other calls of its connection have a turn.
const TURN_BYTES: usize = 64 << 10;

/// The time in which the request of a call must arrive, unless the call has a stream of them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const GONE: Status = Status::fixed(Code::Unavailable, "the client has disconnected");

/// Executes calls. Its futures are dropped when the client cancels.
pub(crate) trait Service: Send + Sync {
    fn call(self: Arc<Self>, call: Call) -> LocalBoxFuture<'static, Result<(), Status>>;

    /// Returns whether calls can be served.
    fn is_healthy(self: Arc<Self>) -> LocalBoxFuture<'static, bool>;
}

pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) credentials: Credentials,
    /// Whether the client prefers an error to waiting while there is no leader.
    pub(crate) needs_leader: bool,
    pub(crate) requests: Requests,
    pub(crate) responses: Responses,
}

/// The requests of a call. Nothing is read from the client until they are asked for.
pub(crate) struct Requests {
    body: Incoming,
    deframer: Deframer,
    method: Method,
    is_json: bool,
    max_bytes: usize,
    /// The length of the last request, which is probably still in use.
    last_bytes: usize,
    share: Share,
}

impl Requests {
    pub(super) fn new(
        body: Incoming,
        method: Method,
        is_json: bool,
        max_bytes: usize,
        budget: &Arc<Budget>,
    ) -> Result<Requests, Status> {
        let mut share = budget.share();
        share.resize(CALL_BYTES)?;
        // Strangers may make this call.
        let max_bytes = if method == Method::Authenticate { max_bytes.min(CALL_BYTES) } else { max_bytes };
        // Base64 adds a third, and the names of the fields add more.
        let deframer = if is_json { Deframer::json(2 * max_bytes) } else { Deframer::grpc(max_bytes) };
        Ok(Requests { body, deframer, method, is_json, max_bytes, last_bytes: 0, share })
    }

    /// Returns the next request; `None` after the last one. Cancel-safe.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(message) = self.deframer.pop()? {
                self.last_bytes = message.len();
                return self.decode(message).map(Some);
            }
            self.share.resize(CALL_BYTES + self.last_bytes + self.deframer.buffered())?;
            match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
                Some(frame) => self.deframer.push(&frame.map_err(|_| GONE)?.into_data().unwrap_or_default()),
                None if self.deframer.buffered() == 0 => return Ok(None),
                None => return Err(Status::invalid("the request ends within a message")),
            }
        }
    }

    fn decode<M: Message + Default>(&self, message: Bytes) -> Result<M, Status> {
        let encoded = if self.is_json { self.method.request_from_json(&message)? } else { message };
        if encoded.len() > self.max_bytes {
            return Err(Status::TOO_LARGE);
        }
        if self.method == Method::Txn {
            framing::check_txn(&encoded)?;
        }
        Ok(M::decode(encoded)?)
    }

    /// Returns the request of a call that has only one. In JSON, an empty body is an empty request.
    pub(crate) async fn only<M: Message + Default>(&mut self) -> Result<M, Status> {
        let read = async {
            match (self.next::<M>().await?, self.next::<M>().await?) {
                (Some(request), None) => Ok(request),
                (None, _) if self.is_json => Ok(M::default()),
                _ => Err(Status::invalid("this call takes exactly one request")),
            }
        };
        let late = Status::fixed(Code::DeadlineExceeded, "the request did not arrive in time");
        timeout(REQUEST_TIMEOUT, read).await.unwrap_or(Err(late))
    }

    /// Returns a share of the budget of requests, for what they leave behind.
    pub(crate) fn share(&self) -> Share {
        self.share.another()
    }
}

/// Takes the responses of a call. Sending waits until the client reads.
pub(crate) struct Responses {
    parts: mpsc::Sender<Bytes>,
    budget: Arc<Budget>,
}

impl Responses {
    pub(crate) async fn send(&self, response: &impl Message) -> Result<(), Status> {
        let length = response.encoded_len();
        let mut framed = framing::prefix(length)?;
        framed.reserve(length);
        response.encode(&mut framed).expect("the buffer grows");
        self.send_part(framed.freeze()).await
    }

    pub(crate) async fn send_encoded(&self, mut response: Vec<u8>) -> Result<(), Status> {
        response.splice(..0, framing::prefix(response.len())?);
        self.send_part(response.into()).await
    }

    /// Begins a response of this length. Its other parts must follow.
    pub(crate) async fn begin(&self, length: usize, first: &[u8]) -> Result<(), Status> {
        let mut framed = framing::prefix(length)?;
        framed.extend_from_slice(first);
        self.send_part(framed.freeze()).await
    }

    pub(crate) async fn send_part(&self, mut part: Bytes) -> Result<(), Status> {
        // Clients that do not read must not make small responses fail.
        let mut waiting = self.share();
        waiting.resize(part.len().saturating_sub(TURN_BYTES))?;
        while !part.is_empty() {
            self.parts.send(part.split_to(part.len().min(TURN_BYTES))).await.map_err(|_| GONE)?;
        }
        Ok(())
    }

    /// Returns a share of the budget of responses, for one that is being collected.
    pub(crate) fn share(&self) -> Share {
        self.budget.share()
    }
}

/// A running call, as the stream of its responses in the framing of gRPC. It advances only while it is polled.
pub(super) struct Running {
    work: Option<LocalBoxFuture<'static, Result<(), Status>>>,
    parts: mpsc::Receiver<Bytes>,
    error: Option<Status>,
}

impl Running {
    pub(super) fn start(
        budget: Arc<Budget>,
        work: impl FnOnce(Responses) -> LocalBoxFuture<'static, Result<(), Status>>,
    ) -> Running {
        let (sender, parts) = mpsc::channel(1);
        Running { work: Some(work(Responses { parts: sender, budget })), parts, error: None }
    }
}

impl Stream for Running {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(Poll::Ready(result)) = self.work.as_mut().map(|work| work.as_mut().poll(cx)) {
            (self.work, self.error) = (None, result.err());
        }
        match std::task::ready!(self.parts.poll_recv(cx)) {
            Some(part) => Poll::Ready(Some(Ok(part))),
            None if self.work.is_some() => Poll::Pending,
            None => Poll::Ready(self.error.take().map(Err)),
        }
    }
}
