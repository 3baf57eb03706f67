//! Serves a connection, and passes each call to its protocol.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, ORIGIN};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::body::Body;
use super::budget::Budget;
use super::call::{Call, Requests, ResponseBudgets, Running, Service};
use super::corked::Corked;
use super::metrics::{Meter, PortMetrics};
use super::opening::Repaired;
use super::{grpc, json};
use crate::logic::access::Token;
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::{CLUSTER_VERSION, VERSION};
use crate::net::LogLimiter;
use crate::net::listener::Accepted;
use crate::net::tls::PortTls;
use crate::net::transport::Stream;

/// The memory for the requests of all connections, and that for large responses.
const REQUEST_BYTES: usize = 256 << 20;
const RESPONSE_BYTES: usize = 256 << 20;

/// The memory in which long lists are kept, so that they need not be read twice.
const SPARE_BYTES: usize = 64 << 20;

/// The maximum number of concurrent calls of a connection. Its client waits with further ones.
const MAX_STREAMS: u32 = 4096;

/// How long a connection may stay without its first request, and one of HTTP/1 without its next one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a client of HTTP/2 may be silent before it gets a ping, and how long it has for the answer.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// How long a connection that has ended may take to send its last bytes.
const LINGER: Duration = Duration::from_secs(5);

const TOKEN: HeaderName = HeaderName::from_static("token");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
const HAS_LEADER_IN_JSON: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");

/// What the connections of the port share.
pub(crate) struct EtcdPort {
    service: Arc<dyn Service>,
    tls: Option<Arc<PortTls>>,
    handshake_timeout: Duration,
    max_request_bytes: usize,
    requests: Arc<Budget>,
    responses: Arc<ResponseBudgets>,
    metrics: Arc<PortMetrics>,
    log: LogLimiter,
}

/// Hands the streams of HTTP/2 to their connection. As tasks of their own, they would run outside its supervised actor.
#[derive(Clone, Default)]
struct Streams(Rc<RefCell<Vec<LocalBoxFuture<'static, ()>>>>);

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        self.0.borrow_mut().push(Box::pin(stream));
    }
}

impl EtcdPort {
    pub(crate) fn new(
        service: Arc<dyn Service>,
        tls: Option<Arc<PortTls>>,
        handshake_timeout: Duration,
        max_request_bytes: usize,
        metrics: Arc<PortMetrics>,
    ) -> Arc<EtcdPort> {
        // A change may have been executed when its response is refused, and this code tells clients so.
        let unread =
            Status::fixed(Code::Unavailable, "this node holds too many large responses; try again later");
        Arc::new(EtcdPort {
            service,
            tls,
            handshake_timeout,
            max_request_bytes,
            requests: Budget::new(REQUEST_BYTES, Status::TOO_MANY_REQUESTS),
            responses: Arc::new(ResponseBudgets {
                spare: Budget::new(SPARE_BYTES, unread.clone()),
                unread: Budget::new(RESPONSE_BYTES, unread),
            }),
            metrics,
            log: LogLimiter::default(),
        })
    }

    /// Serves a connection until it ends. Dropping the future closes it.
    pub(crate) async fn serve(self: Arc<Self>, accepted: Accepted) {
        let Accepted { stream: incoming, over_limit, permit: _permit } = accepted;
        let (remote, opening) = (incoming.remote, incoming.stream);
        let open = async {
            let plain = opening.await?;
            match &self.tls {
                Some(tls) => tls.accept(plain).await,
                None => Ok((plain, None)),
            }
        };
        let reason = match over_limit {
            Some(limit) => format!("all {limit} connections are in use; raise limits.max_connections"),
            None => match timeout(self.handshake_timeout, open).await {
                Ok(Ok((stream, common_name))) => return self.run(stream, common_name).await,
                Ok(Err(error)) => format!("TLS handshake failed: {error}"),
                Err(_) => "TLS handshake timed out".to_owned(),
            },
        };
        if let Some(repeats) = self.log.admit_as(over_limit.is_some(), &reason) {
            tracing::warn!(%remote, reason, repeats, "refused a connection to the etcd port");
        }
    }

    async fn run(self: &Arc<Self>, stream: Stream, common_name: Option<String>) {
        let was_used = Rc::new(Cell::new(false));
        let (port, used) = (self.clone(), was_used.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            used.set(true);
            port.respond(request, common_name.clone()).map(Ok::<_, Infallible>)
        });
        let new_streams = Streams::default();
        let mut builder = Builder::new(new_streams.clone());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
        builder
            .http2()
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL)
            .max_concurrent_streams(MAX_STREAMS)
            // Clients cancel many calls at once when their deadline passes.
            .max_pending_accept_reset_streams(MAX_STREAMS as usize)
            .max_send_buf_size(64 << 10);
        let writer = Corked::new(stream.writer);
        let io = TokioIo::new(tokio::io::join(Repaired::new(stream.reader), writer.clone()));
        let mut connection = pin!(builder.serve_connection(io, service));
        let (mut streams, mut idle) = (FuturesUnordered::new(), pin!(sleep(IDLE_TIMEOUT)));
        // A call gets as far as it can in the turn in which it arrives, and all responses of a turn are sent together.
        let ended = poll_fn(|cx| {
            loop {
                while let Poll::Ready(Some(())) = streams.poll_next_unpin(cx) {}
                if let Poll::Ready(ended) = connection.as_mut().poll(cx) {
                    return Poll::Ready(ended);
                }
                let mut arrived = new_streams.0.borrow_mut();
                if arrived.is_empty() {
                    break;
                }
                streams.extend(arrived.drain(..));
            }
            if let Poll::Ready(Err(error)) = writer.poll_send(cx) {
                return Poll::Ready(Err(error.into()));
            }
            if was_used.get() { Poll::Pending } else { idle.as_mut().poll(cx).map(Ok) }
        })
        .await;
        drop((streams, new_streams.0.take()));
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection to the etcd port ended");
        }
        // They may tell the client what it has done wrong.
        let _ = timeout(LINGER, poll_fn(|cx| writer.poll_send(cx))).await;
    }

    /// Each kind of response has a future of its own size, which hyper does not have to move.
    fn respond(
        &self,
        request: Request<Incoming>,
        common_name: Option<String>,
    ) -> LocalBoxFuture<'static, Response<Body>> {
        let ready = |response| std::future::ready(response).boxed_local();
        let start = |request, is_json| {
            self.start(request, common_name, is_json).inspect_err(|status| self.metrics.refused(status))
        };
        let media_type = request.headers().get(CONTENT_TYPE);
        if media_type.is_some_and(|value| value.as_bytes().starts_with(grpc::MEDIA_TYPE.as_bytes())) {
            return match start(request, false) {
                Ok((method, running)) => grpc::respond(method, running).boxed_local(),
                Err(status) => ready(grpc::refuse(&status)),
            };
        }
        match request.uri().path() {
            "/version" => {
                ready(json::object(200, &json!({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION})))
            }
            "/livez" => ready(json::object(200, &json!({"health": "true"}))),
            "/health" | "/readyz" => {
                let respond = |is_healthy: bool| {
                    json::object(
                        if is_healthy { 200 } else { 503 },
                        &json!({"health": is_healthy.to_string()}),
                    )
                };
                self.service.clone().is_healthy().map(respond).boxed_local()
            }
            _ => match start(request, true) {
                Ok((method, running)) => {
                    json::respond(method, running, self.responses.unread.share()).boxed_local()
                }
                Err(status) => ready(json::refuse(&status)),
            },
        }
    }

    fn start(
        &self,
        request: Request<Incoming>,
        common_name: Option<String>,
        is_json: bool,
    ) -> Result<(Method, Running), Status> {
        let (head, body) = request.into_parts();
        let method =
            if is_json { Method::of_json(head.uri.path())? } else { Method::of_grpc(head.uri.path())? };
        if head.method != hyper::Method::POST {
            return Err(Status::invalid("this call needs the method POST"));
        }
        // Any web page can make the browser of a visitor post to a port on that machine.
        if head.headers.contains_key(ORIGIN) {
            return Err(Status::fixed(Code::PermissionDenied, "web pages may not use this port"));
        }
        let header = |name: HeaderName| head.headers.get(name).and_then(|value| value.to_str().ok());
        let token = header(TOKEN).or(header(AUTHORIZATION)).unwrap_or_default();
        let credentials =
            Credentials { token: Token::from(token.trim_start_matches("Bearer ")), common_name };
        let needs_leader = header(HAS_LEADER).or(header(HAS_LEADER_IN_JSON)) == Some("true");
        let requests = Requests::new(body, method, is_json, self.max_request_bytes, &self.requests)?;
        let call = |responses| Call { method, credentials, needs_leader, requests, responses };
        let work = |responses| self.service.clone().call(call(responses));
        Ok((method, Running::start(self.responses.clone(), Meter::start(self.metrics.clone(), method), work)))
    }
}
