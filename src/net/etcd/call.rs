//! A call, with its requests and responses.
//!
//! A function that is generic over the message is compiled for every method, so it only decodes or encodes.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream};
use prost::{DecodeError, Message};
use tokio::time::timeout;

use super::backlog::{Backlog, Ticket};
use super::connection::PortSpec;
use super::health::{Check, Unhealthy};
use super::incoming::Incoming;
use super::metrics::{Meter, PortMetrics};
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::framing::{self, Deframer};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};
use crate::net::budget::{Budget, Exhausted, Memory, Share};
use crate::net::wait::Unfinished;

/// The approximate memory of a call without its messages.
const CALL_BYTES: usize = 10 << 10;

/// The bytes of messages that this includes.
const INCLUDED_BYTES: usize = 2 << 10;

/// A response up to this size does not wait for memory, so clients that do not read cannot make it fail.
const SMALL_BYTES: usize = 16 << 10;

/// How long a response waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(20);

/// The most that a call sends before the other calls of its connection have a turn.
const TURN_BYTES: usize = 64 << 10;

/// The least size of the buffer for a turn with several responses. Growing it step by step would copy them often.
const JOINED_BYTES: usize = 4 << 10;

/// The time in which the request of a call must arrive, unless the call has a stream of them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const GONE: Status = Status::fixed(Code::Unavailable, "the client has disconnected");

/// Executes calls. Its futures are dropped when the client cancels.
pub(crate) trait Service: Send + Sync {
    fn call(self: Arc<Self>, call: Call) -> LocalBoxFuture<'static, Result<(), Status>>;

    /// Returns the version of etcd that the port reports.
    fn version(&self) -> &str;

    /// Runs one check of a probe.
    fn probe(self: Arc<Self>, check: Check) -> LocalBoxFuture<'static, Result<(), Unhealthy>>;

    /// Returns whether the node has the alarm of a full store.
    fn is_full(self: Arc<Self>) -> LocalBoxFuture<'static, bool>;

    /// Returns the page `/metrics`. That needs no leader.
    fn metrics(self: Arc<Self>) -> LocalBoxFuture<'static, String>;

    /// Returns the work that calls have left behind, which a node finishes before it stops.
    fn clean_ups(&self) -> &Unfinished;
}

pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) credentials: Credentials,
    /// The address of the client.
    pub(crate) remote: Rc<str>,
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
    max_bytes: usize,
    /// The length of the last request, which is probably still in use.
    last_bytes: usize,
    /// The memory of the messages, and that of the call itself.
    share: Share,
    _call: Share,
    metrics: Arc<PortMetrics>,
}

impl Requests {
    pub(super) fn new(
        body: Incoming,
        method: Method,
        is_json: bool,
        port: &PortSpec,
    ) -> Result<Requests, Status> {
        let memory = &port.memory;
        let metrics = port.metrics.clone();
        // Leases must not end because of other calls.
        let is_urgent = matches!(method, Method::LeaseKeepAlive | Method::LeaseRevoke);
        let of = |budget: &Arc<Budget>| if is_urgent { budget.urgent_share() } else { budget.share() };
        let share = of(&memory.requests);
        // Idle streams must not keep out the other calls.
        let mut call = of(if method.has_time_limit() { &memory.requests } else { &memory.watchers });
        call.resize(CALL_BYTES).map_err(|refusal| overloaded(method, refusal))?;
        let most = port.max_request_bytes;
        // Strangers may make this call.
        let max_bytes = if method == Method::Authenticate { most.min(CALL_BYTES) } else { most };
        // Base64 adds a third, and the names of the fields add more.
        let deframer = if is_json { Deframer::json(2 * max_bytes) } else { Deframer::grpc(max_bytes) };
        Ok(Requests { body, deframer, method, max_bytes, last_bytes: 0, share, _call: call, metrics })
    }

    /// Returns the next request; `None` after the last one. Cancel-safe.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        Ok(self.next_encoded().await?.map(M::decode).transpose()?)
    }

    async fn next_encoded(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.deframer.pop()? {
                self.last_bytes = message.len();
                self.metrics.count_received(message.len());
                return framing::checked(self.method, self.deframer.is_json(), self.max_bytes, message)
                    .map(Some);
            }
            let bytes = (self.last_bytes + self.deframer.buffered()).saturating_sub(INCLUDED_BYTES);
            self.share.resize(bytes).map_err(|refusal| overloaded(self.method, refusal))?;
            match self.body.next().await {
                Some(part) => self.deframer.push(&part.map_err(|_| GONE)?),
                None if self.deframer.buffered() == 0 => return Ok(None),
                None => return Err(Status::invalid("the request ends within a message")),
            }
        }
    }

    /// Reads the body of a call that is refused, and drops it. In HTTP/1, the connection would otherwise be closed, and
    /// a client that is still sending would not learn that it must log in again. In HTTP/2, the connection does this.
    pub(crate) async fn skip(&mut self) {
        if matches!(self.body, Incoming::Http1(_)) {
            self.body.skip(2 * self.max_bytes).await;
        }
    }

    /// Returns the request of a call that has only one. In JSON, an empty body is an empty request.
    pub(crate) async fn only<M: Message + Default>(&mut self) -> Result<M, Status> {
        let mut request = M::default();
        self.read_single(&mut |encoded| request.merge(encoded)).await?;
        Ok(request)
    }

    async fn read_single(
        &mut self,
        decode: &mut dyn FnMut(Bytes) -> Result<(), DecodeError>,
    ) -> Result<(), Status> {
        let mut read = pin!(async {
            let first = self.next_encoded().await?.map(&mut *decode).transpose()?;
            let second = self.next_encoded().await?.map(&mut *decode).transpose()?;
            match (first, second) {
                (Some(()), None) => Ok(()),
                (None, _) if self.deframer.is_json() => Ok(()),
                _ => Err(Status::invalid("this call takes exactly one request")),
            }
        });
        // Most requests arrive with their headers, and need no timer.
        if let Some(result) = read.as_mut().now_or_never() {
            return result;
        }
        let late = Status::fixed(Code::DeadlineExceeded, "the request did not arrive in time");
        Box::pin(timeout(REQUEST_TIMEOUT, read)).await.unwrap_or(Err(late))
    }

    /// Returns a share of the budget of requests, for what they leave behind.
    pub(crate) fn share(&self) -> Share {
        self.share.another()
    }
}

/// Returns the error of a call for which there is no memory. Go's client opens a stream again only after this code.
fn overloaded(method: Method, refusal: Exhausted) -> Status {
    if method.is_stream() { Status { code: Code::Unavailable, ..refusal.into() } } else { refusal.into() }
}

impl From<Exhausted> for Status {
    fn from(budget: Exhausted) -> Status {
        match budget {
            Exhausted::Requests => Status::TOO_MANY_REQUESTS,
            // A change may have been executed when its response is refused, and this code tells clients so.
            Exhausted::Responses => Status::fixed(
                Code::Unavailable,
                "this node holds too many large responses; try again later, or give the node more memory",
            ),
            Exhausted::Watchers => Status::fixed(
                Code::ResourceExhausted,
                "this node has too many watchers and streams; spread them over the nodes, or give it more memory",
            ),
        }
    }
}

/// Takes the responses of a call. Sending waits until the client reads.
pub(crate) struct Responses {
    outbox: Rc<RefCell<Outbox>>,
    memory: Arc<Memory>,
}

/// What a call sends in its next turn. Small responses are joined, so that they share a frame.
#[derive(Default)]
struct Outbox {
    /// A single part, which is not copied. Either this or `joined` is empty.
    single: Bytes,
    joined: Vec<u8>,
    /// The sender, while it waits for space.
    sender: Option<Waker>,
}

impl Outbox {
    /// Returns the buffer, once the turn has space for this many more bytes.
    fn poll_space(&mut self, cx: &Context<'_>, length: usize) -> Poll<&mut Vec<u8>> {
        if self.single.len() + self.joined.len() + length > TURN_BYTES {
            self.sender = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let spare = if self.joined.is_empty() { 0 } else { JOINED_BYTES.saturating_sub(self.joined.len()) };
        self.joined.reserve(spare.max(self.single.len() + length));
        self.joined.extend_from_slice(&std::mem::take(&mut self.single));
        Poll::Ready(&mut self.joined)
    }

    /// Takes the beginning of `part`, up to the size of a turn.
    fn poll_put(&mut self, cx: &Context<'_>, part: &mut Bytes) -> Poll<()> {
        if self.single.is_empty() && self.joined.is_empty() {
            self.single = part.split_to(part.len().min(TURN_BYTES));
            return Poll::Ready(());
        }
        self.poll_space(cx, part.len()).map(|out| out.extend_from_slice(&std::mem::take(part)))
    }

    fn take(&mut self) -> Option<Bytes> {
        let Outbox { single, joined, sender } = std::mem::take(self);
        if let Some(sender) = sender {
            sender.wake();
        }
        Some(if joined.is_empty() { single } else { joined.into() }).filter(|bytes| !bytes.is_empty())
    }
}

impl Responses {
    pub(crate) async fn send(&self, response: &impl Message) -> Result<(), Status> {
        let encode = |out: &mut Vec<u8>| response.encode(out).expect("the buffer grows");
        self.send_with(response.encoded_len(), &encode).await
    }

    async fn send_with(&self, length: usize, encode: &dyn Fn(&mut Vec<u8>)) -> Result<(), Status> {
        if length <= SMALL_BYTES {
            return self.send_small(length, encode).await;
        }
        let _share = Box::pin(reserve(&self.memory.responses, length)).await?;
        let mut framed = framing::prefix(length)?.to_vec();
        framed.reserve(length);
        encode(&mut framed);
        self.send_part(framed.into()).await;
        Ok(())
    }

    /// Encodes a response of this length straight into the outbox.
    async fn send_small(&self, length: usize, encode: impl Fn(&mut Vec<u8>)) -> Result<(), Status> {
        let prefix = framing::prefix(length)?;
        poll_fn(|cx| {
            self.outbox.borrow_mut().poll_space(cx, prefix.len() + length).map(|out| {
                out.extend_from_slice(&prefix);
                encode(out);
                Ok(())
            })
        })
        .await
    }

    /// Sends a response that is encoded already. The caller has a share of memory for its `parts`.
    pub(crate) async fn send_joined(&self, head: &[u8], parts: Vec<Bytes>) -> Result<(), Status> {
        let length = head.len() + parts.iter().map(Bytes::len).sum::<usize>();
        if length <= SMALL_BYTES {
            let encode = |out: &mut Vec<u8>| {
                out.extend_from_slice(head);
                parts.iter().for_each(|part| out.extend_from_slice(part));
            };
            return self.send_small(length, encode).await;
        }
        self.begin(length, head).await?;
        for part in parts {
            self.send_part(part).await;
        }
        Ok(())
    }

    /// Begins a response of this length. Its other parts must follow.
    pub(crate) async fn begin(&self, length: usize, first: &[u8]) -> Result<(), Status> {
        self.send_part([&framing::prefix(length)?[..], first].concat().into()).await;
        Ok(())
    }

    /// Sends a part of a response. The caller has a share of memory for it until this returns.
    pub(crate) async fn send_part(&self, mut part: Bytes) {
        // The connection keeps the end for longer, and a slice would keep all of the part.
        let mut end = Bytes::new();
        if part.len() > 4 * TURN_BYTES {
            end = Bytes::copy_from_slice(&part.split_off(part.len() - 2 * TURN_BYTES));
        }
        for mut part in [part, end] {
            while !part.is_empty() {
                poll_fn(|cx| self.outbox.borrow_mut().poll_put(cx, &mut part)).await;
            }
        }
    }

    /// Waits for the memory in which to read and send pages.
    pub(crate) async fn reserve_for_pages(&self, bytes: usize) -> Result<Share, Status> {
        reserve(&self.memory.pages, bytes).await
    }
}

async fn reserve(budget: &Arc<Budget>, bytes: usize) -> Result<Share, Status> {
    if bytes / 2 > budget.limit() {
        return Err(budget.refusal.into());
    }
    timeout(MEMORY_TIMEOUT, budget.reserve(bytes)).await.map_err(|_| budget.refusal.into())
}

/// A running call, as the stream of its responses in the framing of gRPC. It advances only while it is polled.
pub(super) struct Running {
    work: Option<LocalBoxFuture<'static, Result<(), Status>>>,
    outbox: Rc<RefCell<Outbox>>,
    error: Option<Status>,
    meter: Meter,
    pub(super) backlog: Rc<Backlog>,
    /// Held from one part until the next is asked for.
    ticket: Option<Ticket>,
}

impl Running {
    pub(super) fn start(
        backlog: Rc<Backlog>,
        meter: Meter,
        work: impl FnOnce(Responses) -> LocalBoxFuture<'static, Result<(), Status>>,
    ) -> Running {
        let outbox = Rc::<RefCell<Outbox>>::default();
        Running {
            work: Some(work(Responses { outbox: outbox.clone(), memory: backlog.memory.clone() })),
            outbox,
            error: None,
            meter,
            backlog,
            ticket: None,
        }
    }
}

impl Stream for Running {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(Poll::Ready(result)) = self.work.as_mut().map(|work| work.as_mut().poll(cx)) {
            // A call that reads from a canceled stream fails before it is dropped. That is no fault of the node.
            if result.as_ref().err() != Some(&GONE) {
                self.meter.outcome = Some(result.as_ref().copied().map_err(|status| status.code));
            }
            self.work = None;
            self.error = result.err();
        }
        // Only the work fills the outbox, so that needs no waker.
        let part = self.outbox.borrow_mut().take();
        self.ticket = part.is_some().then(|| self.backlog.ticket());
        match part {
            Some(part) => {
                self.meter.count_sent(part.len());
                Poll::Ready(Some(Ok(self.backlog.charge(part))))
            }
            None if self.work.is_some() => Poll::Pending,
            None => Poll::Ready(self.error.take().map(Err)),
        }
    }
}
