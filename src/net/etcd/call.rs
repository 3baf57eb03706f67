//! A call, with its requests.
//!
//! A function that is generic over the message is compiled for every method, so it only decodes or encodes.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use prost::{DecodeError, Message};
use tokio::time::timeout;

use super::connection::PortSpec;
use super::health::{Check, Unhealthy};
use super::incoming::Incoming;
use super::metrics::PortMetrics;
use super::responses::Responses;
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::framing::{self, Deframer};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};
use crate::net::server::budget::{Budget, Exhausted, Memory, Share};
use crate::net::server::clients::{Account, ConnectionUsage};
use crate::net::wait::Unfinished;

/// The approximate memory of a call without its messages.
const CALL_BYTES: usize = 10 << 10;

/// The bytes of messages that this includes.
const INCLUDED_BYTES: usize = 2 << 10;

/// The time in which the request of a call must arrive, unless the call has a stream of them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const GONE: Status = Status::fixed(Code::Unavailable, "the client has disconnected");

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
    pub(crate) usage: Rc<ConnectionUsage>,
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
    call: Share,
    /// Whether the call's memory comes from the reserve, which is only for clients with few watches and open calls.
    is_from_reserve: bool,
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
        let is_from_reserve = call.resize(CALL_BYTES).is_err();
        if is_from_reserve {
            let reserved = if method.has_time_limit() {
                Err(Exhausted::Requests)
            } else {
                call.resize_from_reserve(CALL_BYTES)
            };
            reserved.map_err(|refusal| overloaded(method, refusal))?;
        }
        let most = port.max_request_bytes;
        // Strangers may make this call.
        let max_bytes = if method == Method::Authenticate { most.min(CALL_BYTES) } else { most };
        // Base64 adds a third, and the names of the fields add more.
        let deframer = if is_json { Deframer::json(2 * max_bytes) } else { Deframer::grpc(max_bytes) };
        Ok(Requests {
            body,
            deframer,
            method,
            max_bytes,
            last_bytes: 0,
            share,
            call,
            is_from_reserve,
            metrics,
        })
    }

    /// Refuses a call that uses the reserve, unless its client has few watches and open calls. This check is separate,
    /// because the client is known only after authentication.
    pub(crate) fn check_reserve(&self, account: &Arc<Account>) -> Result<(), Status> {
        if !self.is_from_reserve || account.may_use_reserve(usize::MAX) {
            return Ok(());
        }
        let status = overloaded(self.method, Exhausted::Watchers);
        account.refuse(self.method.name(), &[], &status.message);
        Err(status)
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

    /// Counts the call as a stream from now on, if those have memory left, because it may wait long for its client.
    pub(crate) fn stay_open(&mut self, memory: &Memory) {
        let mut call = memory.watchers.share();
        if call.resize(CALL_BYTES).is_ok() {
            self.call = call;
        }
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
