//! Opens connections: performs the handshake on a new stream, with a timeout. When the handshake fails, the other side
//! is told the reason.

use std::future::pending;
use std::hash::Hash;
use std::io;
use std::mem::discriminant;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::codec::{Codec, CodecError};
use super::connection::{Connection, is_hang_up};
use super::exchange;
use super::handshake::{self, HandshakeError, MAX_HELLO, MAX_WELCOME, Peer, printable};
use super::log_limiter::LogLimiter;
use super::server::authentication::identify;
use super::server::router::Router;
use super::server::{healing, late_member, relay};
use super::settings::NetSettings;
use super::tls;
use super::transport::{Arrival, Security, Stream, Transport, is_other_account};
use crate::logic::access::Token;
use crate::logic::ids::NodeId;
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::{Hello, Packet, Welcome};

/// The time limit for sending a goodbye.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(250);

/// How much longer a handshake with a password may take. It waits for the hashes of other logins.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(300);

/// The first bytes that a TLS server sends to a client that does not use TLS.
const TLS_ALERT: [u8; 2] = [0x15, 3];

/// The first bytes of the requests with which members of etcd call each other, and those of their responses.
const OF_ETCD: [&[u8]; 7] = [
    b"GET /raft/",
    b"POST /raft",
    b"GET /version",
    b"GET /members",
    b"GET /downgrade/",
    b"POST /leases",
    b"HTTP/1",
];

/// Why a connection could not be opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The address is invalid or cannot be reached.
    #[error("cannot connect: {0}")]
    Unreachable(io::Error),
    /// Connecting or the handshake took too long.
    #[error("{what} timed out after {after:?}")]
    TimedOut {
        /// The step that timed out.
        what: &'static str,
        /// The limit.
        after: Duration,
    },
    /// The connection broke or was closed during the handshake.
    #[error("connection lost during the handshake: {0}")]
    Broken(io::Error),
    /// The TLS handshake with the dialler failed.
    #[error("TLS handshake failed: {0}")]
    Tls(io::Error),
    /// The acceptor requires TLS.
    #[error("the server requires TLS: pass its CA certificate with --certificates or QUORATE_CERTIFICATES")]
    NeedsTls,
    /// The received data is not a valid frame.
    #[error("{0}: is this the right port?")]
    Codec(#[from] CodecError),
    /// This side refused the connection.
    #[error("{0}")]
    Refused(#[from] HandshakeError),
    /// This node must stop, because it has lost its data, or because the cluster was recovered without it.
    #[error("{reason}")]
    MustStop {
        /// The other node, from which this one has learned it.
        peer: NodeId,
        /// The reason.
        reason: HandshakeError,
    },
    /// The other side refused the connection.
    #[error("refused by the other side: {reason}")]
    Goodbye {
        /// The reason that it sent.
        reason: String,
        /// Whether another attempt would fail, too: this node must stop, or the token of this client is not valid.
        fatal: bool,
    },
}

impl OpenError {
    /// Returns what is the same in all errors with the same cause, whatever the peer has sent.
    pub(super) fn kind(&self) -> impl Hash {
        let refusal = match self {
            OpenError::Refused(reason) | OpenError::MustStop { reason, .. } => Some(discriminant(reason)),
            _ => None,
        };
        let frame = if let OpenError::Codec(error) = self { Some(discriminant(error)) } else { None };
        let is_foreign =
            matches!(self, OpenError::Broken(error) if error.kind() == io::ErrorKind::Unsupported);
        (discriminant(self), refusal, frame, is_foreign)
    }

    /// Whether the other side has hung up during the handshake, as a stopping node or a TCP probe does.
    fn is_abandoned(&self) -> bool {
        matches!(self, OpenError::Broken(error) | OpenError::Tls(error) if is_hang_up(error))
    }

    /// Whether a node or a member of etcd has answered at the address, although no connection came of it.
    pub(crate) fn is_answer(&self) -> bool {
        match self {
            OpenError::Refused(_) | OpenError::MustStop { .. } | OpenError::Goodbye { .. } => true,
            OpenError::NeedsTls => true,
            OpenError::Broken(error) => error.kind() == io::ErrorKind::Unsupported,
            OpenError::Unreachable(_)
            | OpenError::TimedOut { .. }
            | OpenError::Tls(_)
            | OpenError::Codec(_) => false,
        }
    }

    /// Returns the message for a client. The usual one may have advice that is meant for the operator of a node.
    pub(crate) fn for_client(&self) -> String {
        match self {
            OpenError::Broken(error) if error.kind() == io::ErrorKind::Unsupported => {
                "the server speaks HTTP: is this the right port? Native clients connect to the address of a node in \
                 the cluster, which is the peer URL under `quorate etcd`"
                    .to_owned()
            }
            other => other.to_string(),
        }
    }

    /// Returns whether the certificates or the token of a client do not fit the node, so that retrying does not help.
    pub(crate) fn is_rejection(&self) -> bool {
        match self {
            OpenError::NeedsTls | OpenError::Goodbye { fatal: true, .. } => true,
            OpenError::Unreachable(error) => tls::is_mismatch(error) || is_other_account(error),
            _ => false,
        }
    }
}

/// Dials `address`, sends `hello`, and checks the node that answers.
///
/// `expected` is the node that must answer, and the router that checks its identity. `None` accepts any node.
///
/// # Errors
/// When the address cannot be reached, or one side refuses the connection.
pub async fn dial(
    transport: &dyn Transport,
    address: &str,
    hello: &Hello,
    expected: Option<(NodeId, &Router)>,
    settings: &NetSettings,
) -> Result<(Connection, Welcome), OpenError> {
    let mut hello = hello.clone();
    if hello.token.store() != 0 {
        hello.store = hello.token.store();
    }
    let mut stream = connect(transport, address, settings.connect_timeout).await?;
    // The client may lack the certificates of a node with TLS. Such a node must not get the token in clear, so a first
    // connection shows that it has no TLS.
    if stream.security == Security::Plain && hello.token.is_secret() {
        let anonymous = Hello { token: Token::default(), address: String::new(), ..hello.clone() };
        match greet(stream, address, anonymous, expected, settings).await {
            Ok(_) | Err(OpenError::Goodbye { .. }) => {}
            Err(error) => return Err(error),
        }
        stream = connect(transport, address, settings.connect_timeout).await?;
    }
    greet(stream, address, hello, expected, settings).await
}

async fn connect(transport: &dyn Transport, address: &str, limit: Duration) -> Result<Stream, OpenError> {
    match timeout(limit, transport.dial(address)).await {
        Ok(stream) => stream.map_err(OpenError::Unreachable),
        Err(_) => Err(OpenError::TimedOut { what: "connecting", after: limit }),
    }
}

/// Performs the handshake as the dialler.
async fn greet(
    mut stream: Stream,
    address: &str,
    mut hello: Hello,
    expected: Option<(NodeId, &Router)>,
    settings: &NetSettings,
) -> Result<(Connection, Welcome), OpenError> {
    let mut buffer = BytesMut::new();
    if let Some((node, router)) = expected
        && let Some(map) = router.map()
    {
        hello.peer_store = router.store_of(node).unwrap_or_default();
        hello.recovery = map.recovery;
    }
    let has_password = AtomicBool::new(hello.token.password().is_some());
    let outcome = with_timeout(settings, &has_password, async {
        send(&mut stream, &Packet::Hello(hello.clone())).await?;
        // A node that has missed a heal gets the cluster map instead of a welcome.
        let limit = if hello.node.is_some() { settings.max_frame } else { MAX_WELCOME };
        match first_frame(&mut stream, &mut buffer, limit).await? {
            Packet::Welcome(welcome) => {
                let peer = handshake::check_welcome(&hello, expected.map(|(node, _)| node), &welcome)?;
                if let Some((node, router)) = expected {
                    check_recovery(router, node, address, &hello, &welcome)?;
                    router.check_peer(peer)?;
                    if let Some(watermark) = router.context.trust.watermark() {
                        send(&mut stream, &watermark.into()).await?;
                    }
                }
                Ok((peer, welcome))
            }
            Packet::Integrity(message) if let Some((node, router)) = expected => {
                let reason = match *message {
                    IntegrityMessage::Heal(request) if stream.security != Security::Client => {
                        let answer = Packet::from(healing::answer(router, node, address, request).await);
                        exchange::send(&mut stream, &answer).await.map_err(OpenError::Broken)?;
                        "it has lost data, and waits to be healed"
                    }
                    IntegrityMessage::Configuration { map, catalog }
                        if stream.security != Security::Client =>
                    {
                        healing::catch_up(router, *map, *catalog);
                        "its cluster map has other data directories"
                    }
                    _ => return Err(HandshakeError::Unexpected { expected: "a welcome" }.into()),
                };
                Err(OpenError::Goodbye { reason: reason.to_owned(), fatal: false })
            }
            Packet::Goodbye { reason, fatal } => {
                // If the cluster map lists the data directory of this node, its data is not lost. The refusal may come
                // from another cluster with the same name, which has taken over an old address of the peer.
                let is_listed = expected.is_some_and(|(_, router)| {
                    router.map().is_some_and(|map| map.node_of(router.me().store).is_some())
                });
                Err(OpenError::Goodbye { reason: printable(&reason), fatal: fatal && !is_listed })
            }
            _ => Err(HandshakeError::Unexpected { expected: "a welcome" }.into()),
        }
    })
    .await;
    match outcome {
        Ok((peer, welcome)) => Ok((Connection::new(stream, peer, buffer, settings), welcome)),
        Err(error) => {
            send_refusal(&mut stream, &error).await;
            if let OpenError::TimedOut { .. } = error {
                // A server of HTTP waits for the end of a line, and answers only now that the stream has ended.
                let _ = timeout(GOODBYE_TIMEOUT, stream.reader.read_buf(&mut buffer)).await;
                refuse_etcd(&buffer)?;
            }
            Err(error)
        }
    }
}

/// Performs the handshake with a dialler, for the node of `router`. `over_limit` is the connection limit if it is
/// exceeded; clients are refused then. `log` limits how often each refusal is logged. With a `transport`, clients can
/// be relayed to other nodes.
///
/// # Errors
/// When the dialler was refused, or the handshake timed out.
pub async fn accept_arrival(
    arrival: Arrival,
    over_limit: Option<usize>,
    router: &Router,
    settings: &NetSettings,
    log: &LogLimiter,
    transport: Option<&dyn Transport>,
) -> Result<Connection, OpenError> {
    let Arrival { remote, opening } = arrival;
    let mut opened = None;
    let mut buffer = BytesMut::new();
    let has_password = AtomicBool::new(false);
    let outcome = with_timeout(settings, &has_password, async {
        let (stream, admission) = opening.await.map_err(OpenError::Tls)?;
        let stream = opened.insert(stream);
        let hello = match first_frame(stream, &mut buffer, MAX_HELLO).await? {
            Packet::Hello(hello) => hello,
            Packet::EtcdMember { cluster_id, member_id } if stream.security != Security::Client => {
                return Err(late_member::answer(stream, router, cluster_id, member_id).await);
            }
            _ => return Err(HandshakeError::Unexpected { expected: "a hello" }.into()),
        };
        has_password.store(hello.token.password().is_some(), Ordering::Relaxed);
        let (login, authentication) = tokio::select! {
            biased;
            identified = identify(router, stream.security, admission, &remote, &hello) => identified?,
            error = hang_up(stream, &mut buffer) => return Err(error),
        };
        if let Some(peer) = hello.node
            && router.context.trust.heals_under_any_name()
        {
            router.check_self(hello.peer_store).map_err(|reason| OpenError::MustStop { peer, reason })?;
            // A cluster that was taken over from etcd has another name than one that the same flags create.
            healing::check_second_cluster(router, &hello);
        }
        let peer = handshake::check_hello(router.me(), &hello)?;
        let recovery = router.map().map_or(0, |map| map.recovery);
        let mut welcome = Welcome { recovery, ..router.me().welcome(router.nodes()) };
        // Clients must not be able to stop a node.
        if let Peer::Node { node: peer, .. } = peer {
            router.check_self(hello.peer_store).map_err(|reason| OpenError::MustStop { peer, reason })?;
            healing::check_second_cluster(router, &hello);
            // An added node is on neither side of a recovery until it has got a map from its configured addresses.
            if hello.recovery != 0 && router.is_founding() {
                let reason = "it has no cluster map yet".to_owned();
                send(stream, &Packet::Goodbye { reason: reason.clone(), fatal: false }).await?;
                return Err(OpenError::Goodbye { reason, fatal: false });
            }
            if let Some(configuration) = healing::check_directories(router, &hello) {
                exchange::send(stream, &Packet::from(configuration)).await.map_err(OpenError::Broken)?;
                return Err(OpenError::Goodbye { reason: format!("{peer} has missed a heal"), fatal: false });
            }
            if hello.peer_store != router.me().store && router.introduce(&hello) {
                // It is dialled all the same. If this node runs on a copy from before a heal, the answer says so.
                return Err(HandshakeError::UnknownNode { node: peer }.into());
            }
            if let Err(error) = check_recovery(router, peer, &remote, &hello, &welcome) {
                // The dialler learns of the recovery from the welcome.
                send(stream, &Packet::Welcome(welcome)).await?;
                return Err(error);
            }
            if let Some(reason) = healing::obstacle(router, &hello) {
                goodbye(&mut stream.writer, reason.clone(), true).await;
                return Err(OpenError::Goodbye { reason, fatal: true });
            }
            router.introduce(&hello);
        }
        router.check_peer(peer)?;
        // Other nodes are accepted even so: clients must not be able to lock them out.
        if let Some(limit) = over_limit
            && peer == Peer::Client
        {
            return Err(HandshakeError::TooManyConnections { limit }.into());
        }
        let mut relayed_to = None;
        if let Some((transport, node)) = transport.zip(relay::target_of(router, &hello)) {
            let connecting =
                relay::connect(router, transport, settings, node, login.as_ref(), authentication);
            // Boxed, because every connection would otherwise keep the memory of this future.
            let (connection, its_welcome) = match Box::pin(connecting).await {
                Ok(connected) => connected,
                Err(reason) => {
                    goodbye(&mut stream.writer, reason.clone(), false).await;
                    return Err(OpenError::Goodbye { reason, fatal: false });
                }
            };
            relayed_to = Some(Box::new(connection));
            welcome = its_welcome;
        }
        send(stream, &Packet::Welcome(welcome)).await?;
        let stream = opened.take().expect("the hello was read from it");
        let mut connection = Connection::new(stream, peer, buffer, settings);
        connection.relayed_to = relayed_to;
        connection.is_on_behalf = hello.token.represented().is_some();
        connection.login = login;
        connection.authentication = authentication;
        connection.address = hello.address;
        Ok(connection)
    })
    .await;
    let error = match outcome {
        Ok(_) | Err(OpenError::Goodbye { .. }) => return outcome,
        Err(error) => error,
    };
    if let Some(mut stream) = opened {
        send_refusal(&mut stream, &error).await;
        // Without TLS, every client first tries without its token.
        let lacks_tls = stream.security == Security::Plain
            || transport.is_some_and(|it| it.certificate_expiry().is_none());
        if lacks_tls && matches!(error, OpenError::Refused(HandshakeError::NoToken)) {
            return Err(error);
        }
    }
    let reason = error.to_string();
    if let Some(repeats) = log.admit_as(error.kind(), &reason) {
        if error.is_abandoned() {
            tracing::info!(%remote, %reason, repeats, "connection abandoned");
        } else {
            tracing::warn!(%remote, %reason, repeats, "rejected connection");
        }
    }
    Err(error)
}

/// Checks that the cluster was not recovered without this node or without `peer`. `remote` is the address that this
/// node has dialled, or from which the peer has connected.
fn check_recovery(
    router: &Router,
    peer: NodeId,
    remote: &str,
    hello: &Hello,
    welcome: &Welcome,
) -> Result<(), OpenError> {
    let me = router.me().node;
    let has_dialled = welcome.node == peer;
    let (store, recovery) =
        if has_dialled { (welcome.store, welcome.recovery) } else { (hello.store, hello.recovery) };
    let left_out = match handshake::check_recovery(hello, welcome) {
        _ if router.was_recovered_by(peer, store, recovery) => me,
        Err(HandshakeError::Recovered { node }) => node,
        // An old copy knows none of the present data directories. It must not pass for a member with a new disk.
        _ if router.map().is_some_and(|map| recovery > map.recovery) => {
            return Err(HandshakeError::UnknownNode { node: peer }.into());
        }
        checked => return Ok(checked?),
    };
    let reason = HandshakeError::Recovered { node: left_out };
    if left_out == me && has_dialled && router.must_yield_to(peer, remote) {
        return Err(OpenError::MustStop { peer, reason });
    }
    router.raise_recovery_alarm(peer, remote, left_out);
    Err(reason.into())
}

async fn with_timeout<T>(
    settings: &NetSettings,
    has_password: &AtomicBool,
    work: impl Future<Output = Result<T, OpenError>>,
) -> Result<T, OpenError> {
    let mut work = pin!(work);
    let after = settings.handshake_timeout;
    if let Ok(outcome) = timeout(after, &mut work).await {
        return outcome;
    }
    if !has_password.load(Ordering::Relaxed) {
        return Err(OpenError::TimedOut { what: "handshake", after });
    }
    let timed_out = OpenError::TimedOut { what: "checking the password", after: LOGIN_TIMEOUT };
    timeout(LOGIN_TIMEOUT, work).await.unwrap_or(Err(timed_out))
}

/// Ends if the other side closes the stream before it sends anything more.
async fn hang_up(stream: &mut Stream, buffer: &mut BytesMut) -> OpenError {
    match stream.reader.read_buf(buffer).await {
        Ok(0) => OpenError::Broken(io::ErrorKind::UnexpectedEof.into()),
        Ok(_) => pending().await,
        Err(error) => OpenError::Broken(error),
    }
}

/// Reads the first frame. Bytes received after it stay in `buffer`.
async fn first_frame(stream: &mut Stream, buffer: &mut BytesMut, limit: usize) -> Result<Packet, OpenError> {
    let codec = Codec::new(limit);
    loop {
        if buffer.starts_with(&TLS_ALERT) {
            return Err(OpenError::NeedsTls);
        }
        refuse_etcd(buffer)?;
        if let Some(packet) = codec.decode(buffer)? {
            return Ok(packet);
        }
        let read = stream.reader.read_buf(buffer).await;
        if read.map_err(|error| OpenError::Broken(tls::explain(error)))? == 0 {
            return Err(OpenError::Broken(io::ErrorKind::UnexpectedEof.into()));
        }
    }
}

/// Fails if the first bytes of a connection may come from a member of etcd.
fn refuse_etcd(first: &[u8]) -> Result<(), OpenError> {
    if !OF_ETCD.iter().any(|start| first.starts_with(start)) {
        return Ok(());
    }
    let text = "the other side speaks HTTP: is this the right port? If it is a member of etcd, it cannot form a \
                cluster with Quorate: stop all members, swap the program on each, and then start them";
    Err(OpenError::Broken(io::Error::new(io::ErrorKind::Unsupported, text)))
}

async fn send(stream: &mut Stream, packet: &Packet) -> Result<(), OpenError> {
    let mut frame = BytesMut::new();
    Codec::new(MAX_WELCOME).encode(packet, &mut frame)?;
    stream.writer.write_all(&frame).await.map_err(OpenError::Broken)?;
    stream.writer.flush().await.map_err(OpenError::Broken)
}

/// Sends the other side the reason if this side refused the connection. Errors are ignored.
async fn send_refusal(stream: &mut Stream, error: &OpenError) {
    use OpenError::{Broken, Codec, MustStop, Refused, TimedOut, Tls};
    let (reason, fatal) = match error {
        Broken(busy) if busy.kind() == io::ErrorKind::ResourceBusy => (busy.to_string(), false),
        Tls(denied) if denied.kind() == io::ErrorKind::PermissionDenied => (error.to_string(), true),
        Refused(refusal) => (error.to_string(), refusal.is_fatal()),
        MustStop { .. } | Codec(_) | TimedOut { .. } => (error.to_string(), false),
        _ => return,
    };
    goodbye(&mut stream.writer, reason, fatal).await;
}

/// Sends a [goodbye](Packet::Goodbye), and closes the stream. Errors are ignored.
pub(super) async fn goodbye(writer: &mut (impl AsyncWriteExt + Unpin + ?Sized), reason: String, fatal: bool) {
    let mut frame = BytesMut::new();
    if Codec::new(MAX_WELCOME).encode(&Packet::Goodbye { reason, fatal }, &mut frame).is_ok() {
        let _ = timeout(GOODBYE_TIMEOUT, async {
            writer.write_all(&frame).await?;
            writer.shutdown().await
        })
        .await;
    }
}
