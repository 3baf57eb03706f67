//! Serves a connection, and passes each call to its protocol.

use std::future::poll_fn;
use std::mem::discriminant;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use hyper::header::{AUTHORIZATION, HeaderName, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use serde_json::json;
use thiserror::Error;
use tokio::io::{AsyncWriteExt, Join};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::backlog::Backlog;
use super::body::Body;
use super::call::{Call, Requests, Service};
use super::corked::Corked;
use super::flow::Running;
use super::health::Check;
use super::incoming::Incoming;
use super::metrics::{Meter, PortMetrics};
use super::opening::Reader;
use super::responses::Responses;
use super::rules::HttpRules;
use super::stop::Stop;
use super::{grpc, grpc_health, health, http1, http2, json};
use crate::logic::access::Token;
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};
use crate::logic::etcd::storage_version;
use crate::net::LogLimiter;
use crate::net::listener::NewConnection;
use crate::net::server::budget::Memory;
use crate::net::server::clients::{Clients, ConnectionUsage};
use crate::net::tls::{PortTls, explain_handshake};
use crate::net::{transport, wrong_port};

/// How long a connection may stay without its first bytes, and one of HTTP/1 without its next request.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a node that has started lets new connections of HTTP/2 wait until it reaches a leader. After that, it
/// serves what it can without one.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a connection that has ended may take to send its last bytes.
const LINGER: Duration = Duration::from_secs(5);

/// How long a closing connection of HTTP/1 waits for more of a refused body. An idle client never closes its side.
const LINGER_PAUSE: Duration = Duration::from_millis(500);

const TOKEN: HeaderName = HeaderName::from_static("token");
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// In a JSON call, a header with this prefix stands for the header without it.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// The settings and dependencies of a port.
pub(crate) struct PortSpec {
    pub(crate) service: Arc<dyn Service>,
    pub(crate) tls: Option<Arc<PortTls>>,
    pub(crate) rules: HttpRules,
    pub(crate) handshake_timeout: Duration,
    pub(crate) max_request_bytes: usize,
    pub(crate) memory: Arc<Memory>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) metrics: Arc<PortMetrics>,
    /// The address of the node for native clients.
    pub(crate) native_address: String,
}

/// What the connections of the port share.
pub(crate) struct EtcdPort {
    spec: PortSpec,
    log: LogLimiter,
    started_at: Instant,
    has_started: AtomicBool,
    stop: Stop,
}

/// What one of the addresses of a port serves.
#[derive(Clone, Copy)]
pub(crate) struct Entrance {
    pub(crate) has_tls: bool,
    /// Whether it serves only the probes and the metrics.
    pub(crate) is_for_monitoring: bool,
    pub(crate) refuses_grpc: bool,
}

/// Both sides of a connection.
pub(super) type Io<'a> = Join<&'a mut Reader, Corked>;

/// Starts a call.
pub(super) type Respond<'a> = &'a dyn Fn(Parts, Incoming) -> LocalBoxFuture<'static, Response<Body>>;

/// An open connection.
struct Connection {
    port: Arc<EtcdPort>,
    remote: Rc<str>,
    usage: Rc<ConnectionUsage>,
    /// What the connection proves. Each call adds its token.
    credentials: Credentials,
    backlog: Rc<Backlog>,
    entrance: Entrance,
}

/// Why a connection was refused, or has ended early.
#[derive(Debug, Error)]
pub(super) enum Fault {
    #[error(
        "all {0} connections are in use; close some, or raise limits.max_connections and the limits of the node's \
         open files and memory"
    )]
    TooMany(usize),
    #[error("TLS handshake failed: {0}")]
    Tls(String),
    #[error("the TLS handshake took more than {0:?}; check the load of both sides, and the network")]
    SlowTls(Duration),
    #[error("the client uses TLS, but the port does not; use http://, or set etcd.certificate and etcd.key")]
    UnexpectedTls,
    #[error("the client speaks Quorate's native protocol; it must connect to {0}")]
    Native(String),
    #[error("the client has broken the rules of HTTP: {0}; check that it is a client of etcd's v3 API")]
    Protocol(String),
    #[error("the client has not answered a ping within {0:?}; check whether it runs, and the network")]
    Silent(Duration),
    #[error("no request for {IDLE_TIMEOUT:?}; the client must connect again for its next one")]
    Idle,
    #[error(
        "the client does not read its responses, and other clients wait for their memory; check whether it runs, or \
         give the node more memory"
    )]
    Stalled,
    /// The client or the network has ended it.
    #[error("{0}")]
    Lost(String),
}

impl EtcdPort {
    pub(crate) fn new(spec: PortSpec) -> Arc<EtcdPort> {
        Arc::new(EtcdPort {
            spec,
            log: LogLimiter::default(),
            started_at: Instant::now(),
            has_started: AtomicBool::new(false),
            stop: Stop::default(),
        })
    }

    /// Sends the clients to other nodes. Returns when the calls in progress have ended, or after a time limit.
    pub(crate) async fn drain(&self) {
        self.stop.drain(self.spec.service.clean_ups()).await;
    }

    /// Serves a connection until it ends. Dropping the future closes it.
    pub(crate) async fn serve(self: Arc<Self>, accepted: NewConnection, entrance: Entrance) {
        let usage = Rc::new(self.spec.clients.count_connection(&accepted.arrival.remote));
        let over_limit = accepted.limit_for(&usage);
        let NewConnection { arrival, permit: _permit, .. } = accepted;
        let _open = self.stop.connections.begin();
        let remote: Rc<str> = arrival.remote.as_str().into();
        let opened = tokio::select! {
            biased;
            () = self.stop.begun() => return,
            opened = Box::pin(self.open(arrival, over_limit, entrance)) => opened,
        };
        match opened {
            Ok((reader, writer, credentials)) => {
                let port = self.clone();
                let client = remote.clone();
                let report = move || port.report(&client, &Fault::Stalled, "ended a call at the etcd port");
                let backlog = Rc::new(Backlog::new(self.spec.memory.clone(), report));
                let connection =
                    Connection { port: self.clone(), remote, usage, credentials, backlog, entrance };
                connection.run(reader, writer).await;
            }
            Err(fault) => self.report(&remote, &fault, "refused a connection to the etcd port"),
        }
    }

    fn report(&self, remote: &str, fault: &Fault, event: &str) {
        let reason = fault.to_string();
        if let Fault::Lost(_) = fault {
            tracing::debug!(%remote, reason, "a connection to the etcd port ended");
        } else if let Some(repeats) = self.log.admit_as(discriminant(fault), &reason) {
            match fault {
                Fault::Idle => tracing::info!(%remote, reason, repeats, "{event}"),
                _ => tracing::warn!(%remote, reason, repeats, "{event}"),
            }
        }
    }

    /// Returns both sides of a connection that can be served, and what it proves about the client.
    async fn open(
        &self,
        arrival: transport::Arrival,
        over_limit: Option<usize>,
        entrance: Entrance,
    ) -> Result<(Reader, Corked, Credentials), Fault> {
        if let Some(limit) = over_limit {
            return Err(Fault::TooMany(limit));
        }
        let lost = |error: std::io::Error| Fault::Lost(error.to_string());
        let (plain, _) = arrival.opening.await.map_err(lost)?;
        let is_stranger = plain.security == transport::Security::Client;
        let (mut stream, common_name) = match &self.spec.tls {
            Some(tls) if entrance.has_tls => timeout(self.spec.handshake_timeout, tls.accept(plain))
                .await
                .map_err(|_| Fault::SlowTls(self.spec.handshake_timeout))?
                .map_err(|error| Fault::Tls(explain_handshake(&error, "etcd.client_authority")))?,
            _ => (plain, None),
        };
        let reader = timeout(IDLE_TIMEOUT, Reader::open(stream.reader)).await;
        let mut reader = reader.map_err(|_| Fault::Idle)?.map_err(lost)?;
        if reader.begins_with_tls() {
            return Err(Fault::UnexpectedTls);
        }
        if reader.is_native() {
            let address = &self.spec.native_address;
            wrong_port::redirect(&mut reader, &mut stream.writer, "the etcd port", address).await;
            return Err(Fault::Native(address.clone()));
        }
        // A client of gRPC uses its other nodes until this one has answered the preface.
        if reader.is_http2() && !self.has_started.load(Ordering::Relaxed) {
            let probe = self.spec.service.clone().probe(Check::Leader);
            let _ = timeout_at(self.started_at + START_TIMEOUT, probe).await;
            self.has_started.store(true, Ordering::Relaxed);
        }
        Ok((
            reader,
            Corked::new(stream.writer),
            Credentials { common_name, is_stranger, ..Credentials::default() },
        ))
    }

    /// Runs a call until its time is over. A call that waits for other clients ends when the node stops.
    async fn execute(
        self: Arc<Self>,
        work: LocalBoxFuture<'static, Result<(), Status>>,
        method: Method,
        time_limit: Option<Duration>,
        remote: Rc<str>,
    ) -> Result<(), Status> {
        let expired = Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");
        // The client has given up before it sent the call, and may send it again.
        if time_limit == Some(Duration::ZERO) {
            return Err(expired);
        }
        let is_endless = !method.has_time_limit() && !method.is_download();
        let late = async { sleep(time_limit.unwrap_or_default()).await };
        let result = tokio::select! {
            biased;
            () = self.stop.begun(), if is_endless => Err(Status::STOPPED),
            result = work => result,
            () = late, if time_limit.is_some() => Err(expired),
        };
        if let Err(status) = &result
            && [Status::AUTH_FAILED, Status::INVALID_TOKEN].contains(status)
            && let Some(repeats) = self.log.admit_as("login", remote.rsplit_once(':').unwrap_or_default().0)
        {
            tracing::warn!(
                %remote,
                reason = %status.message,
                repeats,
                "a login at the etcd port failed or has expired; a user without a password must give its token"
            );
        }
        result
    }
}

impl Connection {
    async fn run(&self, mut reader: Reader, mut writer: Corked) {
        let respond = |head, body| self.respond(head, body);
        let is_http2 = reader.is_http2();
        let io = tokio::io::join(&mut reader, writer.clone());
        let mut connection = if is_http2 {
            http2::serve(io, &respond, &self.backlog, &self.port.stop).boxed_local()
        } else {
            http1::serve(io, &respond, &self.backlog, &self.port.stop).boxed_local()
        };
        let mut stalled = pin!(self.backlog.stalled());
        // All responses of a turn are sent together.
        let ended = poll_fn(|cx| {
            if let Poll::Ready(ended) = connection.as_mut().poll(cx) {
                return Poll::Ready(ended);
            }
            match writer.poll_send(cx) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(Fault::Lost(error.to_string()))),
                _ => stalled.as_mut().poll(cx).map(|()| Err(Fault::Stalled)),
            }
        })
        .await;
        drop(connection);
        if let Err(fault) = &ended {
            self.port.report(&self.remote, fault, "closed a connection to the etcd port");
        }
        let close = async {
            // The last bytes may tell the client what it has done wrong.
            let _ = writer.shutdown().await;
            // Bytes that arrived after the close would reset the connection, and could destroy the last responses.
            if ended.is_ok() {
                reader.discard(if is_http2 { LINGER } else { LINGER_PAUSE }).await;
            }
        };
        let _ = Box::pin(timeout(LINGER, close)).await;
    }

    /// Each kind of response has a future of its own size, which need not be moved.
    fn respond(&self, head: Parts, body: Incoming) -> LocalBoxFuture<'static, Response<Body>> {
        let spec = &self.port.spec;
        let ready = |response| std::future::ready(response).boxed_local();
        let first_segment = || head.uri.path().split('/').nth(1).unwrap_or_default();
        if self.entrance.is_for_monitoring
            && !["livez", "readyz", "health", "metrics"].contains(&first_segment())
        {
            let text = "this address serves only /livez, /readyz, /health and /metrics";
            return ready(json::refuse(&Status::fixed(Code::NotFound, text)));
        }
        if !spec.rules.allows_host(&head, self.entrance) {
            let text =
                "the host of this request is not allowed; use https, or add the host to --host-whitelist";
            let mut refusal = json::refuse(&Status::fixed(Code::PermissionDenied, text));
            *refusal.status_mut() = StatusCode::MISDIRECTED_REQUEST;
            return ready(refusal);
        }
        if head.uri.path() == grpc_health::PATH && grpc::is_used(&head.headers) && !self.entrance.refuses_grpc
        {
            return grpc_health::answer(spec.service.clone(), body).map(grpc::reply).boxed_local();
        }
        let start = |is_json| {
            self.start(&head, body, is_json)
                .inspect_err(|status| spec.metrics.refused(head.uri.path(), status))
        };
        if grpc::is_used(&head.headers) {
            return match start(false) {
                Ok((method, running)) => grpc::respond(method, running).boxed_local(),
                Err(status) => ready(grpc::refuse(&status)),
            };
        }
        if head.uri.path() == "/version" {
            let version = spec.service.version();
            let of_cluster = storage_version(version);
            return ready(json::object(
                200,
                &[
                    ("etcdserver", json!(version)),
                    ("etcdcluster", json!(of_cluster)),
                    ("storage", json!(of_cluster)),
                ],
            ));
        }
        health::respond(&spec.service, &head).unwrap_or_else(|| match start(true) {
            Ok((method, running)) => json::respond(method, head.version, running).boxed_local(),
            Err(status) => ready(json::refuse(&status)),
        })
    }

    fn start(&self, head: &Parts, body: Incoming, is_json: bool) -> Result<(Method, Running), Status> {
        let spec = &self.port.spec;
        if is_json && spec.rules.refuses_json {
            let text = "calls in JSON are turned off by --enable-grpc-gateway=false; use gRPC";
            return Err(Status::fixed(Code::NotFound, text));
        }
        if !is_json && self.entrance.refuses_grpc {
            let text = "this address serves no gRPC; use one of --listen-client-urls";
            return Err(Status::fixed(Code::Unimplemented, text));
        }
        let method =
            if is_json { Method::of_json(head.uri.path())? } else { Method::of_grpc(head.uri.path())? };
        if head.method != hyper::Method::POST {
            return Err(Status::fixed(Code::Unimplemented, "this call needs the method POST"));
        }
        // Any web page can make the browser of a visitor post to a port on that machine.
        if head.headers.contains_key(ORIGIN) {
            return Err(Status::fixed(Code::PermissionDenied, "web pages may not use this port"));
        }
        // A call has so few headers that comparing their names is quicker than hashing one.
        let header = |name: HeaderName| {
            let find = |prefix| {
                head.headers
                    .iter()
                    .find(|(found, _)| found.as_str().strip_prefix(prefix) == Some(name.as_str()))
            };
            // A proxy may use the plain `Authorization` for itself.
            let metadata = if is_json { find(METADATA_PREFIX) } else { None };
            metadata.or_else(|| find(""))?.1.to_str().ok()
        };
        let token = header(TOKEN).or(header(AUTHORIZATION)).unwrap_or_default();
        let token = Token::from(if token.is_empty() { token } else { token.trim_start_matches("Bearer ") });
        let credentials = Credentials { token, is_json, ..self.credentials.clone() };
        let needs_leader = header(HAS_LEADER) == Some("true");
        let time_limit = header(TIMEOUT).and_then(grpc::parse_timeout);
        let requests = Requests::new(body, method, is_json, spec)
            .inspect_err(|status| self.usage.last_account().refuse(method.name(), &[], &status.message))?;
        let usage = self.usage.clone();
        let remote = self.remote.clone();
        let call = |responses| Call { method, credentials, remote, usage, needs_leader, requests, responses };
        let work = |flow| {
            let work = spec.service.clone().call(call(Responses(flow)));
            self.port.clone().execute(work, method, time_limit, self.remote.clone()).boxed_local()
        };
        Ok((method, Running::start(self.backlog.clone(), Meter::start(spec.metrics.clone(), method), work)))
    }
}
