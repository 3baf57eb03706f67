//! Byte streams between processes: over TCP, or over an in-memory network with the same behaviour.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::owner::{Owners, is_trusted};
use super::tls::admission::Admission;
#[cfg(unix)]
use super::unix;

/// How long an address of a name may stay silent before the next one is tried, too. RFC 8305 recommends it.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Ends a connection a minute after its other side has vanished, even if its protocol has no pings.
const KEEP_ALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// The number of connections that may wait to be accepted. After a restart, all clients come at once.
pub(super) const BACKLOG: i32 = 4096;

/// A boxed future, which keeps [`Transport`] usable as a trait object.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Opens and accepts connections.
pub trait Transport: Send + Sync {
    /// Opens a connection to `address`. The caller is responsible for a timeout.
    ///
    /// # Errors
    /// When the address is invalid or cannot be reached.
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Opens a connection to `via`, where the server of `address` listens.
    #[doc(hidden)]
    fn dial_via<'a>(&'a self, _address: &'a str, via: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.dial(via)
    }

    /// Listens on `address`. The operating system chooses the port if it is 0.
    ///
    /// # Errors
    /// When the address is in use or invalid.
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>>;

    /// Checks that [`bind`](Self::bind) would succeed now.
    #[doc(hidden)]
    fn check_bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.bind(address).await.map(drop) })
    }

    /// Returns the transport below this one, if this one adds the TLS of a cluster.
    #[doc(hidden)]
    fn without_tls(&self) -> Option<Arc<dyn Transport>> {
        None
    }

    /// Returns the form of plain TCP that a node or a worker uses; see [`for_node`]. `None` for all other transports.
    #[doc(hidden)]
    fn of_node(&self, _is_insecure: bool) -> Option<Arc<dyn Transport>> {
        None
    }

    /// Returns when this node's certificate expires, in seconds since the Unix epoch; `None` without a certificate.
    fn certificate_expiry(&self) -> Option<u64> {
        None
    }

    /// Returns the state of the certificates, if this transport itself has any.
    #[doc(hidden)]
    fn certificate_status(&self) -> Option<crate::logic::integrity::CertificateStatus> {
        None
    }
}

impl std::fmt::Debug for dyn Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transport")
    }
}

/// A bound address.
pub trait Acceptor: Send {
    /// Returns the address that it listens on, with the actual port.
    fn local_address(&self) -> String;

    /// Waits for the next connection.
    ///
    /// # Errors
    /// Errors of the operating system, such as too many open files. The caller may retry.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>>;

    /// Like [`accept`](Self::accept), with the verdict on the certificate of the other side. An acceptor of this crate
    /// that wraps another one must pass this call on.
    #[doc(hidden)]
    fn accept_with_admission(&mut self) -> BoxFuture<'_, io::Result<Arrival>> {
        let accepted = self.accept();
        Box::pin(async move { accepted.await.map(Arrival::from) })
    }
}

/// Completes an accepted connection. It waits for the other side, so the caller is responsible for a timeout.
pub(crate) type Opening = BoxFuture<'static, io::Result<(Stream, Admission)>>;

/// Like [`Incoming`], with a handshake that also returns what the certificate of a client is worth.
#[doc(hidden)]
pub struct Arrival {
    /// The address of the other side, for display.
    pub(crate) remote: String,
    pub(crate) opening: Opening,
}

impl From<Incoming> for Arrival {
    fn from(Incoming { remote, stream }: Incoming) -> Self {
        let opening = async move {
            let stream = stream.await?;
            let admission = Admission::without_check(stream.security);
            Ok((stream, admission))
        };
        Arrival { remote, opening: Box::pin(opening) }
    }
}

impl From<Arrival> for Incoming {
    fn from(Arrival { remote, opening }: Arrival) -> Self {
        Incoming { remote, stream: Box::pin(async move { opening.await.map(|(stream, _)| stream) }) }
    }
}

impl std::fmt::Debug for Arrival {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Arrival").field("remote", &self.remote).finish_non_exhaustive()
    }
}

/// An accepted connection, whose TLS handshake may still be pending.
pub struct Incoming {
    /// The address of the other side, for display.
    pub remote: String,
    /// Returns the connection. It waits for the other side, so the caller is responsible for a timeout.
    pub stream: BoxFuture<'static, io::Result<Stream>>,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("remote", &self.remote).finish_non_exhaustive()
    }
}

impl From<Stream> for Incoming {
    fn from(stream: Stream) -> Self {
        Incoming { remote: stream.remote.clone(), stream: Box::pin(std::future::ready(Ok(stream))) }
    }
}

/// How the transport authenticated the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// No certificate, but the other side is trusted without one: it is root or the account of this process, or the
    /// transport trusts every caller.
    Plain,
    /// TLS with a node certificate.
    Node,
    /// A client that must send a token: it has no node certificate, or, without TLS, it is another account or machine.
    Client,
}

/// An open connection.
pub struct Stream {
    /// The receiving half.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// The sending half.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// The address of the other side, for display.
    pub remote: String,
    /// How the other side was authenticated.
    pub security: Security,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("remote", &self.remote).finish_non_exhaustive()
    }
}

/// TCP with `TCP_NODELAY`: the writer already batches small packets.
///
/// An accepted connection is [trusted](Security::Plain) only if it comes over loopback from root or from the account of
/// this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpTransport;

impl TcpTransport {
    /// Returns TCP as a shared transport.
    pub fn shared() -> Arc<dyn Transport> {
        Arc::new(TcpTransport)
    }

    /// Returns TCP that trusts every caller, as `security.insecure` does.
    pub fn insecure() -> Arc<dyn Transport> {
        Arc::new(NodeTcp { is_insecure: true })
    }
}

/// Returns the transport with which a node or a worker uses `transport`. Unless it `is_insecure`, it does not talk to
/// another account on this machine, which could have taken the port of a stopped node.
pub(crate) fn for_node(transport: Arc<dyn Transport>, is_insecure: bool) -> Arc<dyn Transport> {
    transport.of_node(is_insecure).unwrap_or(transport)
}

struct NodeTcp {
    is_insecure: bool,
}

impl Transport for NodeTcp {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = connect(&resolve(address).await?).await?;
            let server = stream.peer_addr()?;
            if !self.is_insecure && is_loopback(server) {
                check_server(&stream, server)?;
            }
            tcp_stream(server, stream, Security::Plain)
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        Box::pin(bind(address, self.is_insecure))
    }

    fn check_bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        TcpTransport.check_bind(address)
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

const SAME_ACCOUNT: &str =
    "run all nodes and workers under one account, or set security.certificates or security.insecure";

#[derive(Debug, thiserror::Error)]
#[error("another account (user ID {0}) listens there; {SAME_ACCOUNT}")]
struct OtherAccount(u32);

/// Whether a connection has failed because its listener belongs to another account.
pub(super) fn is_other_account(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<OtherAccount>())
}

fn check_server(stream: &TcpStream, server: SocketAddr) -> io::Result<()> {
    let unknown = |error: io::Error| {
        io::Error::new(
            error.kind(),
            format!("cannot tell which account listens there ({error}); {SAME_ACCOUNT}"),
        )
    };
    match Owners::open().map_err(unknown)?.of_server(stream, server) {
        Some(uid) if is_trusted(uid) => Ok(()),
        Some(uid) => Err(io::Error::new(io::ErrorKind::PermissionDenied, OtherAccount(uid))),
        None => Err(io::ErrorKind::ConnectionReset.into()),
    }
}

async fn bind(address: &str, is_insecure: bool) -> io::Result<Box<dyn Acceptor>> {
    #[cfg(unix)]
    if let Some(path) = address.strip_prefix(unix::PREFIX) {
        return unix::bind(path, is_insecure).await;
    }
    let addresses: Vec<_> = resolve(address).await?.into_iter().map(supported).collect();
    let listener = TcpListener::bind(&*addresses).await?;
    SockRef::from(&listener).listen(BACKLOG)?;
    let local = listener.local_addr()?.to_string();
    let owners = if is_insecure { None } else { Owners::open().ok() };
    Ok(Box::new(TcpAcceptor { listener, local, is_insecure, owners }))
}

impl Transport for TcpTransport {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        NodeTcp { is_insecure: true }.dial(address)
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        Box::pin(bind(address, false))
    }

    fn of_node(&self, is_insecure: bool) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(NodeTcp { is_insecure }))
    }

    /// Avoids listening, which would let clients connect, and then reset them.
    fn check_bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let Ok(local) = address.parse().map(supported) else { return self.bind(address).await.map(drop) };
            let socket = if local.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(local)
        })
    }
}

/// Replaces `[::]` by `0.0.0.0` if the kernel lacks IPv6, so that one configuration suits all machines.
fn supported(local: SocketAddr) -> SocketAddr {
    let lacks_ipv6 =
        || TcpSocket::new_v6().is_err_and(|error| error.raw_os_error() == Some(libc::EAFNOSUPPORT));
    if local.is_ipv6() && local.ip().is_unspecified() && lacks_ipv6() {
        return SocketAddr::from(([0; 4], local.port()));
    }
    local
}

/// Returns the current addresses of `host:port`. They are not cached, because a name may move. A name that does not
/// resolve, perhaps not yet, gives [`io::ErrorKind::AddrNotAvailable`].
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let name = address.to_owned();
    match look_up(move || name.to_socket_addrs()).await? {
        Ok(found) => Ok(found.collect()),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Err(error),
        Err(error) => Err(io::Error::new(io::ErrorKind::AddrNotAvailable, error)),
    }
}

/// Runs a lookup on a thread of its own. A runtime waits for its blocking pool when it ends, so there a silent name
/// server would delay the exit of a program whose work is done.
pub(super) async fn look_up<T: Send + 'static>(lookup: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (reply, found) = oneshot::channel();
    std::thread::Builder::new().name("resolver".to_owned()).spawn(move || drop(reply.send(lookup())))?;
    found.await.map_err(io::Error::other)
}

async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    first_to_connect(addresses.iter().copied().map(TcpStream::connect).collect()).await
}

/// Starts the attempts in turn, and returns the first connection. An outdated address that drops packets must not use
/// up the caller's time.
pub(super) async fn first_to_connect<T>(all: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::AddrNotAvailable, "the name has no address");
    let mut unstarted = all.into_iter();
    loop {
        attempts.extend(unstarted.next());
        match timeout(NEXT_ADDRESS_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

struct TcpAcceptor {
    listener: TcpListener,
    local: String,
    is_insecure: bool,
    owners: Option<Owners>,
}

impl TcpAcceptor {
    fn security_of(&mut self, stream: &TcpStream, remote: SocketAddr) -> Security {
        let owners = self.owners.as_mut().filter(|_| is_loopback(remote));
        let owner = owners.and_then(|owners| owners.of_client(stream, remote));
        if self.is_insecure || owner.is_some_and(is_trusted) { Security::Plain } else { Security::Client }
    }
}

impl Acceptor for TcpAcceptor {
    fn local_address(&self) -> String {
        self.local.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, remote) = self.listener.accept().await?;
            let security = self.security_of(&stream, remote);
            // Registered again by the thread that serves it. Otherwise this one would have to wake it for every read.
            let stream = stream.into_std()?;
            let stream = Box::pin(async move { tcp_stream(remote, TcpStream::from_std(stream)?, security) });
            Ok(Incoming { remote: remote.to_string(), stream })
        })
    }
}

fn tcp_stream(remote: SocketAddr, stream: TcpStream, security: Security) -> io::Result<Stream> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEP_ALIVE)?;
    let remote = remote.to_string();
    let (reader, writer) = stream.into_split();
    Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), remote, security })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_ends_while_a_lookup_hangs() {
        let (release, released) = std::sync::mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let lookup = look_up(move || released.recv_timeout(Duration::from_secs(60)));
        assert!(runtime.block_on(async { timeout(Duration::from_millis(50), lookup).await }).is_err());
        drop(runtime);
        assert_eq!(release.send(()), Ok(()), "the lookup is still waiting");
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next_one() {
        let bound = || {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
            (socket.local_addr().expect("bound"), socket)
        };
        let [(refusing, _socket), (silent, full), (good, socket)] = [bound(), bound(), bound()];
        let _listeners = [full, socket].map(|socket| socket.listen(1).expect("it listens"));
        // A listener whose queue is full drops further requests.
        let mut queue = Vec::new();
        while let Ok(Ok(stream)) = timeout(NEXT_ADDRESS_DELAY, TcpStream::connect(silent)).await {
            queue.push(stream);
        }
        let stream = timeout(Duration::from_secs(60), connect(&[silent, refusing, good])).await;
        assert_eq!(stream.expect("in time").expect("connected").peer_addr().expect("connected"), good);
        assert_eq!(connect(&[refusing]).await.expect_err("closed").kind(), io::ErrorKind::ConnectionRefused);
    }
}
