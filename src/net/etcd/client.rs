//! A client of etcd's API, for imports and for the simulation: gRPC on one connection.
//!
//! A function that is generic over the message is compiled for every method, so it only encodes and decodes.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::header::{CONTENT_TYPE, TE};
use hyper::{HeaderMap, Request, Uri};
use prost::Message;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::grpc::MEDIA_TYPE;
use crate::logic::etcd::framing::{self, Deframer};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty};
use crate::logic::etcd::status::{Code, Status};
use crate::net::tls::explain_handshake;
use crate::net::transport::Transport;

const DEFAULT_PORT: u16 = 2379;

/// A longer response is [`Status::TOO_LARGE`].
const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// The window of a call. That of the connection is larger, so that a watch that is not read blocks no other call.
const WINDOW_BYTES: u32 = 8 << 20;

/// The least time that a call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to one member.
pub struct EtcdClient {
    sender: SendRequest<Bytes>,
    /// The scheme and the authority.
    origin: String,
    login: Option<AuthenticateRequest>,
    token: RefCell<String>,
    timeout: Duration,
    requires_leader: bool,
}

/// The responses of a call.
pub struct Answers {
    body: RecvStream,
    deframer: Deframer,
    /// Dropping it would cancel a watch.
    requests: SendStream<Bytes>,
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::new(Code::Unavailable, error.to_string())
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    window_bytes: u32,
) -> Result<SendRequest<Bytes>, Status> {
    let mut builder = Builder::new();
    builder.initial_window_size(window_bytes).initial_connection_window_size(4 * WINDOW_BYTES);
    let (sender, mut connection) = builder.handshake(stream).await.map_err(unavailable)?;
    let mut pings = connection.ping_pong().expect("it is taken once");
    // A server that expects TLS, or another certificate, ends the connection only now.
    tokio::select! {
        biased;
        ended = &mut connection => {
            return Err(ended.map_or_else(unavailable, |()| unavailable("the server has closed the connection")));
        }
        answered = pings.ping(h2::Ping::opaque()) => answered.map_err(unavailable)?,
    };
    // Its errors are those of the calls. It ends when the client is dropped.
    tokio::spawn(connection);
    Ok(sender)
}

/// Returns the error in the trailers of a call, if it has one.
fn check(fields: &HeaderMap) -> Result<(), Status> {
    let text = |name| fields.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let Some(number) = text("grpc-status").filter(|number| number != "0") else { return Ok(()) };
    let known = [
        Code::InvalidArgument,
        Code::NotFound,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::OutOfRange,
        Code::Internal,
        Code::Unavailable,
        Code::Unauthenticated,
    ];
    let code = known.into_iter().find(|code| number.parse() == Ok(*code as u16)).unwrap_or(Code::Unknown);
    Err(Status::new(code, text("grpc-message").unwrap_or_else(|| format!("status {number}"))))
}

impl EtcdClient {
    fn new(sender: SendRequest<Bytes>, origin: String) -> EtcdClient {
        EtcdClient {
            sender,
            origin,
            login: None,
            token: RefCell::default(),
            timeout: CALL_TIMEOUT,
            requires_leader: false,
        }
    }

    /// Connects within `patience`, and authenticates if there is a user.
    pub(crate) async fn connect(
        url: &Uri,
        tls: Option<Arc<ClientConfig>>,
        login: Option<AuthenticateRequest>,
        patience: Duration,
    ) -> Result<EtcdClient, Status> {
        let host = url.host().unwrap_or_default();
        let port = url.port_u16().unwrap_or(DEFAULT_PORT);
        let origin = format!("{}://{host}:{port}", if tls.is_some() { "https" } else { "http" });
        let host = host.trim_matches(['[', ']']);
        let open = async {
            let tcp = TcpStream::connect((host, port)).await.map_err(unavailable)?;
            tcp.set_nodelay(true).map_err(unavailable)?;
            let Some(tls) = tls else { return handshake(tcp, WINDOW_BYTES).await };
            let name = ServerName::try_from(host.to_owned()).map_err(unavailable)?;
            let secured = TlsConnector::from(tls).connect(name, tcp).await;
            handshake(
                secured.map_err(|error| unavailable(explain_handshake(&error, "--etcd-cacert")))?,
                WINDOW_BYTES,
            )
            .await
        };
        let opened = timeout(patience, open).await.unwrap_or_else(|_| Err(unavailable("no answer in time")));
        let sender = opened.map_err(|Status { message, .. }| {
            unavailable(format!(
                "no connection to {origin}: {message}; check the URL, its scheme and the certificates"
            ))
        })?;
        let client =
            EtcdClient { login, timeout: patience.max(CALL_TIMEOUT), ..EtcdClient::new(sender, origin) };
        client.authenticate().await?;
        Ok(client)
    }

    /// Connects without TLS and without a user. The caller is responsible for a timeout.
    pub async fn dial(transport: &dyn Transport, address: &str) -> Result<EtcdClient, Status> {
        EtcdClient::dial_with_window(transport, address, WINDOW_BYTES).await
    }

    /// Like [`dial`](Self::dial). The server may send this many bytes of a call before they are read.
    pub(crate) async fn dial_with_window(
        transport: &dyn Transport,
        address: &str,
        window_bytes: u32,
    ) -> Result<EtcdClient, Status> {
        let stream = transport.dial(address).await.map_err(unavailable)?;
        let sender = handshake(tokio::io::join(stream.reader, stream.writer), window_bytes).await?;
        Ok(EtcdClient::new(sender, format!("http://{address}")))
    }

    /// Sends this token with the following calls.
    #[cfg(feature = "simulation")]
    pub fn set_token(&self, token: &str) {
        token.clone_into(&mut self.token.borrow_mut());
    }

    /// Makes the following calls fail, and their streams end, while the member has no leader.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn require_leader(&mut self) {
        self.requires_leader = true;
    }

    async fn authenticate(&self) -> Result<(), Status> {
        let Some(login) = &self.login else { return Ok(()) };
        match self.call_once(Method::Authenticate, &login.encode_to_vec()).await {
            Ok(response) => *self.token.borrow_mut() = AuthenticateResponse::decode(response)?.token,
            Err(status) if status == Status::AUTH_NOT_ENABLED => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Whether etcd may have authentication enabled. A client without a password may be the user in its certificate.
    pub(crate) async fn has_authentication(&self) -> bool {
        if let Ok(status) = self.call::<AuthStatusResponse>(Method::AuthStatus, &Empty {}).await {
            return status.enabled;
        }
        // etcd 3.4 lacks that call, and later versions keep it from ordinary users.
        let nobody = AuthenticateRequest::default().encode_to_vec();
        !self
            .call_once(Method::Authenticate, &nobody)
            .await
            .is_err_and(|status| status == Status::AUTH_NOT_ENABLED)
    }

    /// Makes a call with one response.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        Ok(A::decode(self.call_encoded(method, &request.encode_to_vec()).await?)?)
    }

    async fn call_encoded(&self, method: Method, request: &[u8]) -> Result<Bytes, Status> {
        match self.call_once(method, request).await {
            // Tokens expire.
            Err(status) if status.code == Code::Unauthenticated && self.login.is_some() => {
                self.authenticate().await?;
                self.call_once(method, request).await
            }
            response => response,
        }
    }

    async fn call_once(&self, method: Method, request: &[u8]) -> Result<Bytes, Status> {
        let mut answers = self.start(method, request).await?;
        let read = async {
            let response = answers.next_encoded().await?;
            // Reads to the end, because a server limits the calls that a client may cancel.
            answers.next_encoded().await?;
            response.ok_or_else(|| unavailable("it has ended a call without a response"))
        };
        timeout(self.timeout, read).await.map_err(|_| unavailable("no answer in time"))?
    }

    /// Starts a call with one request.
    pub async fn stream(&self, method: Method, request: &impl Message) -> Result<Answers, Status> {
        self.start(method, &request.encode_to_vec()).await
    }

    async fn start(&self, method: Method, request: &[u8]) -> Result<Answers, Status> {
        let mut head = Request::post(format!("{}{}", self.origin, method.path()));
        head = head.header(CONTENT_TYPE, MEDIA_TYPE).header(TE, "trailers");
        let token = self.token.borrow().clone();
        if !token.is_empty() && method != Method::Authenticate {
            head = head.header("token", token);
        }
        if self.requires_leader {
            head = head.header("hasleader", "true");
        }
        let head = head.body(()).map_err(unavailable)?;
        let framed = framing::frame(request)?;
        let is_last = !matches!(method, Method::Watch | Method::LeaseKeepAlive);
        let start = async {
            let (response, mut requests) = self.sender.clone().ready().await?.send_request(head, false)?;
            requests.send_data(framed, is_last)?;
            Ok::<_, h2::Error>((response.await?.into_parts(), requests))
        };
        let started = timeout(self.timeout, start).await.map_err(|_| unavailable("no answer in time"))?;
        let ((head, body), requests) = started.map_err(unavailable)?;
        check(&head.headers)?;
        if !head.status.is_success() {
            return Err(unavailable(format!(
                "{} answers {}; use a client URL of etcd",
                self.origin, head.status
            )));
        }
        Ok(Answers { body, deframer: Deframer::grpc(MAX_RESPONSE_BYTES), requests })
    }
}

impl Answers {
    /// Sends a further request of a stream.
    pub fn send(&mut self, request: &impl Message) -> Result<(), Status> {
        self.requests.send_data(framing::frame(&request.encode_to_vec())?, false).map_err(unavailable)
    }

    /// Takes one frame from the connection, as a slow client would, and keeps it for [`next`](Self::next).
    #[cfg(feature = "simulation")]
    pub(crate) async fn read_ahead(&mut self) -> Result<(), Status> {
        let Some(data) = self.body.data().await.transpose().map_err(unavailable)? else { return Ok(()) };
        self.deframer.push(&data);
        self.body.flow_control().release_capacity(data.len()).map_err(unavailable)
    }

    /// Returns the next response; `None` after the last one. Cancel-safe.
    pub async fn next<A: Message + Default>(&mut self) -> Result<Option<A>, Status> {
        Ok(self.next_encoded().await?.map(A::decode).transpose()?)
    }

    async fn next_encoded(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.deframer.pop()? {
                return Ok(Some(message));
            }
            let Some(data) = self.body.data().await.transpose().map_err(unavailable)? else {
                check(&self.body.trailers().await.map_err(unavailable)?.unwrap_or_default())?;
                return Ok(None);
            };
            self.deframer.push(&data);
            self.body.flow_control().release_capacity(data.len()).map_err(unavailable)?;
        }
    }
}
