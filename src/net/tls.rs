//! TLS over any transport.
//!
//! A cluster has one certificate authority (CA), which signs the certificates of its nodes. All node certificates are
//! valid for the same name, [`NODE_NAME`]. So they do not depend on host names and addresses, and a certificate that
//! the CA signed for another purpose does not identify a node. Nodes also present their certificate when they dial;
//! clients need none. The certificates of etcd follow other rules (`peer`, `rules`, `admission`).
//!
//! To renew certificates, replace the files: they are reloaded at run time. A certificate that other nodes would reject
//! does not replace the one in use (`chain`). Connections end when their certificate is no longer trusted (`open`).

mod address;
pub(crate) mod admission;
mod chain;
mod open;
mod peer;
mod pem;
mod port;
mod problems;
mod revocations;
mod rules;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::RwLock;
use ring::rand::{SystemRandom, generate};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore, ServerConfig};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, join, split};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::admission::Admission;
use self::chain::{Verifiers, is_of_node};
use self::open::{OpenConnections, Presented, Revocable, Trust};
pub(crate) use self::peer::PeerFiles;
pub(crate) use self::pem::{is_encrypted, read_pem};
pub(crate) use self::port::{PortFiles, PortTls, port_client};
pub(crate) use self::problems::explain_handshake;
use self::rules::Filter;
pub(crate) use self::rules::{TlsRules, cipher_suites};
use super::log_limiter::LogLimiter;
use super::transport::{Acceptor, Arrival, BoxFuture, Incoming, Security, Stream, Transport, for_node};
use crate::logic::integrity::CertificateStatus;

/// The DNS name in the certificates of all nodes.
#[doc(hidden)]
pub const NODE_NAME: &str = "node.quorate.internal";
/// The file with the CA certificate, in the certificate directory of a node.
pub(crate) const CA_FILE: &str = "ca.crt";
/// The file with the node's certificate.
pub(crate) const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with the node's private key.
pub(crate) const KEY_FILE: &str = "tls.key";

/// The minimum time between two checks whether the files have changed.
const RELOAD: Duration = Duration::from_secs(1);
/// How often the files are checked while no connection is opened.
const IDLE_RELOAD: Duration = Duration::from_secs(5);
/// How long a new connection waits for such a check.
const MAX_RELOAD_TIME: Duration = Duration::from_millis(250);
/// How long before its expiry a certificate causes warnings.
pub(crate) const EXPIRES_SOON: Duration = Duration::from_secs(14 * 86_400);

/// A certificate or key file that cannot be used. The text names the file and the cause.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct TlsError(String);

/// TLS over another transport.
pub struct TlsTransport {
    inner: Arc<dyn Transport>,
    certificates: Arc<Certificates>,
}

impl TlsTransport {
    /// Creates the transport of a node. `directory` contains the PEM files `ca.crt`, `tls.crt` and
    /// `tls.key`.
    ///
    /// # Errors
    /// When a file cannot be read, the key does not match the certificate, or other nodes would reject the certificate
    /// at any time.
    pub fn node(inner: Arc<dyn Transport>, directory: &Path) -> Result<Arc<dyn Transport>, TlsError> {
        TlsTransport::open(inner, Source::Node(directory.to_owned()))
    }

    /// Creates the transport of a client, which trusts nodes whose certificate was signed by the CA. `authority` is the
    /// PEM file with the CA certificate.
    ///
    /// # Errors
    /// When the file cannot be read or contains no certificate.
    pub fn client(inner: Arc<dyn Transport>, authority: &Path) -> Result<Arc<dyn Transport>, TlsError> {
        TlsTransport::open(inner, Source::Client(authority.to_owned()))
    }

    /// Creates the transport of a node with the certificates of a member of etcd.
    pub(crate) fn peer(
        inner: Arc<dyn Transport>,
        files: PeerFiles,
        client_port: Option<Arc<PortTls>>,
    ) -> Result<Arc<dyn Transport>, TlsError> {
        TlsTransport::open(inner, Source::Peer(Box::new(files), client_port))
    }

    fn open(inner: Arc<dyn Transport>, source: Source) -> Result<Arc<dyn Transport>, TlsError> {
        // Certificates say who the other side is, whichever account it has.
        let inner = for_node(inner, true);
        Ok(Arc::new(TlsTransport { inner, certificates: Arc::new(Certificates::open(source)?) }))
    }
}

impl Transport for TlsTransport {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.dial_via(address, address)
    }

    fn dial_via<'a>(&'a self, address: &'a str, via: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let Stream { reader, writer, remote, .. } = self.inner.dial(via).await?;
            let source = &self.certificates.source;
            let loaded = self.certificates.newest().await;
            let name = if let Source::Peer(..) = source { peer::server_name(address)? } else { node_name() };
            let tls =
                TlsConnector::from(loaded.client.clone()).connect(name.clone(), join(reader, writer)).await;
            let tls = tls.map_err(|error| source.explain(error))?;
            match loaded.nodes.identify(tls.get_ref().1.peer_certificates())? {
                Security::Client => {
                    Err(explain(io::Error::other(rustls::Error::from(CertificateError::NotValidForName))))
                }
                security => {
                    let presented = Presented::new(tls.get_ref().1.peer_certificates(), Some(name), &remote);
                    let pass = self.certificates.register(presented, || self.certificates.uses(&loaded));
                    Ok(stream(Revocable(tls, pass), remote, security))
                }
            }
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        Box::pin(async move {
            let inner = self.inner.bind(address).await?;
            let certificates = self.certificates.clone();
            Ok(Box::new(TlsListener { inner, certificates }) as Box<dyn Acceptor>)
        })
    }

    fn without_tls(&self) -> Option<Arc<dyn Transport>> {
        Some(self.inner.clone())
    }

    fn certificate_expiry(&self) -> Option<u64> {
        self.certificates.current().expires_s
    }

    fn certificate_status(&self) -> Option<CertificateStatus> {
        let refusal = self.certificates.refusal.read().clone();
        Some(CertificateStatus { refusal, ..self.certificates.current().status.clone() })
    }
}

struct TlsListener {
    inner: Box<dyn Acceptor>,
    certificates: Arc<Certificates>,
}

impl Acceptor for TlsListener {
    fn local_address(&self) -> String {
        self.inner.local_address()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move { self.accept_with_admission().await.map(Incoming::from) })
    }

    fn accept_with_admission(&mut self) -> BoxFuture<'_, io::Result<Arrival>> {
        Box::pin(async move {
            let mut accepted = self.inner.accept();
            let Incoming { remote, stream: inner } = loop {
                tokio::select! {
                    biased;
                    accepted = &mut accepted => break accepted?,
                    // Otherwise the expiry would stay outdated, and bad files unreported, until the next connection.
                    () = sleep(IDLE_RELOAD) => drop(self.certificates.newest().await),
                }
            };
            let certificates = self.certificates.clone();
            let open = async move {
                let loaded = certificates.newest().await;
                let server = loaded.server.clone().ok_or_else(|| {
                    io::Error::other("a transport without a node certificate cannot accept connections")
                })?;
                let Stream { reader, writer, remote, .. } = inner.await?;
                let tls = TlsAcceptor::from(server).accept(join(reader, writer)).await;
                let tls = tls.map_err(|error| certificates.source.explain(error))?;
                certificates.has_accepted.store(true, Ordering::Relaxed);
                let chain = tls.get_ref().1.peer_certificates().map(<[_]>::to_vec).unwrap_or_default();
                let security = loaded.nodes.identify(Some(&chain))?;
                if matches!(&certificates.source, Source::Peer(files, _) if files.checks_addresses)
                    && let (Some(certificate), Some(own)) = (chain.first(), &loaded.own)
                    && let Err(error) =
                        address::check(certificate, &remote, &own.verifiers.dialling(&own.chain)[0]).await
                {
                    // The connection stays open until the other side has been told why.
                    return Ok((stream(tls, remote, Security::Client), Admission::Refused(error)));
                }
                let presented = || Presented::new(Some(&chain), None, &remote);
                let (admission, of_port) = match &certificates.source {
                    Source::Peer(_, Some(port)) => port.admission(presented()).await,
                    Source::Peer(_, None) | Source::Node(_) | Source::Client(_) => {
                        (Admission::Accepted, None)
                    }
                };
                let pass = certificates.register(presented(), || certificates.uses(&loaded));
                Ok((stream(Revocable(Revocable(tls, pass), of_port), remote, security), admission))
            };
            Ok(Arrival { remote, opening: Box::pin(open) })
        })
    }
}

fn stream(tls: impl AsyncRead + AsyncWrite + Send + 'static, remote: String, security: Security) -> Stream {
    let (reader, writer) = split(tls);
    Stream { reader: Box::new(reader), writer: Box::new(writer), remote, security }
}

fn node_name() -> ServerName<'static> {
    ServerName::try_from(NODE_NAME).expect("a valid DNS name")
}

/// The files from which certificates are loaded.
enum Source {
    /// The certificate directory of a node.
    Node(PathBuf),
    /// The file with the CA certificate.
    Client(PathBuf),
    /// The files of a member of etcd, and the port whose rules also hold for the clients of this transport.
    Peer(Box<PeerFiles>, Option<Arc<PortTls>>),
}

impl Source {
    /// Like [`explain`], with the remedies for these files.
    fn explain(&self, error: io::Error) -> io::Error {
        let Source::Peer(..) = self else { return explain(error) };
        let kind = error.kind();
        let text = explain_handshake(&error, peer::AUTHORITY);
        if is_mismatch(&explain(error)) {
            io::Error::new(kind, Mismatch(text))
        } else {
            io::Error::new(kind, text)
        }
    }
}

/// Which of the certificates that the authority has signed belong to nodes.
#[derive(PartialEq)]
enum Nodes {
    /// Those for [`NODE_NAME`]. Others may connect as clients.
    Named,
    /// Those that pass the filter. Others may not connect.
    Filtered(Filter),
    /// There is no authority, so the other side is as unknown as without TLS.
    Unverified,
}

impl Nodes {
    fn identify(&self, chain: Option<&[CertificateDer<'_>]>) -> io::Result<Security> {
        let chain = chain.unwrap_or_default();
        match self {
            Nodes::Named if chain.first().is_some_and(is_of_node) => Ok(Security::Node),
            Nodes::Named => Ok(Security::Client),
            Nodes::Filtered(filter) => filter.admit(chain).map(|()| Security::Node),
            Nodes::Unverified => Ok(Security::Plain),
        }
    }
}

/// The TLS configuration made from the files.
struct Loaded {
    /// The contents of the files.
    files: Vec<String>,
    client: Arc<ClientConfig>,
    /// The verifier of server certificates that `client` uses; `None` if `client` accepts every server.
    of_servers: Option<Arc<WebPkiServerVerifier>>,
    /// `None` for a client.
    server: Option<Arc<ServerConfig>>,
    /// When the node's certificate or an intermediate one expires, in seconds since the Unix epoch.
    expires_s: Option<u64>,
    /// `None` for a client.
    own: Option<Own>,
    nodes: Nodes,
    status: CertificateStatus,
}

/// The certificate of a node, and the authorities that it trusts.
struct Own {
    path: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    verifiers: Verifiers,
}

impl Own {
    /// Checks that other nodes with the same authorities accept the certificate now.
    fn check(&self) -> Result<(), TlsError> {
        self.verifiers.check(&self.chain, now().as_secs()).map_err(|problem| unusable(&self.path, &problem))
    }
}

/// Certificates that are reloaded when their files change.
struct Certificates {
    source: Source,
    current: RwLock<Arc<Loaded>>,
    /// The time of the last check of the files. Locked during a check, so that new connections wait for its result.
    checked: Arc<Mutex<Instant>>,
    /// Whether a node or client has connected, and so relies on the authority.
    has_accepted: AtomicBool,
    /// Why the last reload has failed.
    refusal: RwLock<Option<String>>,
    connections: Arc<OpenConnections>,
    log: LogLimiter,
}

impl Certificates {
    fn open(source: Source) -> Result<Certificates, TlsError> {
        let loaded = load(&source)?;
        // This is no reason to exit: the clock may not be set yet, and a renewed certificate is loaded at run time.
        if let Some(Err(error)) = loaded.own.as_ref().map(Own::check) {
            tracing::error!(%error, "other nodes and clients reject this node");
        }
        let certificates = Certificates {
            source,
            current: RwLock::new(Arc::new(loaded)),
            checked: Arc::new(Mutex::new(Instant::now())),
            has_accepted: AtomicBool::new(false),
            refusal: RwLock::default(),
            connections: Arc::default(),
            log: LogLimiter::default(),
        };
        certificates.warn_of_expiry();
        Ok(certificates)
    }

    fn current(&self) -> Arc<Loaded> {
        self.current.read().clone()
    }

    fn uses(&self, loaded: &Arc<Loaded>) -> bool {
        Arc::ptr_eq(loaded, &self.current())
    }

    /// Returns the certificates for a new connection. First reloads them if a check is due and the files have changed.
    /// If that takes long, for example because a network file system does not respond, the old ones stay in use.
    async fn newest(self: &Arc<Self>) -> Arc<Loaded> {
        let certificates = self.clone();
        reload_if_due(&self.checked, move || certificates.reload()).await;
        self.current()
    }

    fn reload(&self) {
        let refusal = self.try_reload().err().map(|error| error.to_string());
        self.refusal.write().clone_from(&refusal);
        // Perhaps only some of the files are replaced so far.
        if let Some(error) = refusal
            && let Some(repeats) = self.log.admit_as("reload", &error)
        {
            tracing::warn!(%error, repeats, "cannot reload certificates; keeping the old ones until the next restart");
        }
        self.warn_of_expiry();
    }

    fn try_reload(&self) -> Result<(), TlsError> {
        let loaded = load(&self.source)?;
        let current = self.current();
        if loaded.files == current.files && loaded.nodes == current.nodes {
            return Ok(());
        }
        if let (Some(new), Some(old)) = (&loaded.own, &current.own) {
            new.check()?;
            let is_relied_on = self.has_accepted.load(Ordering::Relaxed) && old.check().is_ok();
            if is_relied_on && new.verifiers.expiry(&old.chain).is_err() && loaded.nodes == current.nodes {
                let file = if let Source::Peer(..) = self.source { peer::AUTHORITY } else { CA_FILE };
                let problem = format!(
                    "all files are from another authority, which nodes and clients may not trust; to change the \
                     authority, keep the old one in {file} until all nodes have the new certificate"
                );
                return Err(unusable(&new.path, &problem));
            }
            let hosts = address::lost_hosts(&old.chain[0], &new.chain[0]).join(", ");
            if !hosts.is_empty() && matches!(self.source, Source::Node(_)) {
                tracing::warn!(
                    hosts,
                    "the new certificate lacks these hosts, so browsers and HTTP clients that use them will reject it; \
                     add them with `quorate cert DIR --host HOST`"
                );
            }
        }
        tracing::info!("certificates reloaded; new connections use them");
        *self.current.write() = Arc::new(loaded);
        self.end_untrusted();
        Ok(())
    }

    fn warn_of_expiry(&self) {
        let expires = self.current().expires_s.map(Duration::from_secs);
        let Some(left) = expires.map(|at| at.saturating_sub(now())) else { return };
        let how = if let Source::Peer(..) = self.source { "" } else { " with `quorate cert`" };
        if left.is_zero() {
            if let Some(repeats) = self.log.admit("certificate expired") {
                tracing::error!(
                    repeats,
                    "this node's certificate has expired, so connections fail; renew it{how}"
                );
            }
        } else if left < EXPIRES_SOON
            && let Some(repeats) = self.log.admit("certificate expires soon")
        {
            let days = left.as_secs() / 86_400;
            tracing::warn!(days, repeats, "this node's certificate expires soon; renew it{how}");
        }
    }
}

impl Trust for Certificates {
    fn connections(&self) -> &Arc<OpenConnections> {
        &self.connections
    }

    fn trusts(&self, Presented { chain, server, time, .. }: &Presented) -> bool {
        let loaded = self.current();
        let Some((own, intermediates)) = chain.split_first() else { return true };
        let is_signed = match (server, &loaded.of_servers, &loaded.own) {
            (Some(name), Some(verifier), _) => {
                verifier.verify_server_cert(own, intermediates, name, &[], *time).is_ok()
            }
            (None, _, Some(node)) => {
                node.verifiers.of_clients.verify_client_cert(own, intermediates, *time).is_ok()
            }
            // There is no authority.
            (Some(_), None, _) | (None, _, None) => true,
        };
        is_signed && loaded.nodes.identify(Some(chain)).is_ok()
    }

    async fn refresh(self: &Arc<Self>) {
        self.newest().await;
    }
}

/// Calls `reload` on a thread that may block, unless that was done a moment ago, and waits a limited time for it.
/// `checked` is the time at which the last call ended.
async fn reload_if_due(checked: &Arc<Mutex<Instant>>, reload: impl FnOnce() + Send + 'static) {
    let check = async {
        let mut checked = checked.clone().lock_owned().await;
        if checked.elapsed() >= RELOAD {
            // The lock is held until the end, so that at most one thread is blocked.
            let reload = move || {
                reload();
                *checked = Instant::now();
            };
            // If it panics, the old certificates stay in use.
            let _ = tokio::task::spawn_blocking(reload).await;
        }
    };
    let _ = timeout(MAX_RELOAD_TIME, check).await;
}

fn load(source: &Source) -> Result<Loaded, TlsError> {
    let (authority, own) = match source {
        Source::Node(directory) => {
            let own = (directory.join(CERTIFICATE_FILE), directory.join(KEY_FILE));
            (directory.join(CA_FILE), Some(own))
        }
        Source::Client(authority) => (authority.clone(), None),
        Source::Peer(files, _) => return peer::load(files),
    };
    let mut files = vec![read(&authority)?];
    let roots = roots(&authority, &files[0])?;
    let rules = TlsRules::default();
    let client = rules.client(&[&TLS13]).with_root_certificates(roots.clone());
    let verifiers = Verifiers::new(roots).map_err(|error| unusable(&authority, &error))?;
    let of_servers = Some(verifiers.of_servers.clone());
    let Some((certificate_path, key_path)) = own else {
        let client = without_resumption(client.with_no_client_auth());
        return Ok(Loaded {
            files,
            client,
            of_servers,
            server: None,
            expires_s: None,
            own: None,
            nodes: Nodes::Named,
            status: CertificateStatus::default(),
        });
    };
    files.extend([read(&certificate_path)?, read(&key_path)?]);
    let chain = certificates(&certificate_path, &files[1])?;
    let key = private_key(&key_path, &files[2])?;
    let expires_s = verifiers.expiry(&chain).map_err(|problem| unusable(&certificate_path, &problem))?;
    let certified = CertifiedKey::from_der(chain.clone(), key, &crypto());
    let identity = Arc::new(SingleCertAndKey::from(certified.map_err(|error| unusable(&key_path, &error))?));
    let mut server = rules.server(&[&TLS13], verifiers.of_clients.clone(), identity.clone());
    // For the HTTP port. Quorate's own protocol does not use ALPN.
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Loaded {
        status: status_of(Some(expires_s), &files[1], Some(&files[0])),
        files,
        client: without_resumption(client.with_client_cert_resolver(identity)),
        of_servers,
        server: Some(Arc::new(server)),
        expires_s: Some(expires_s),
        own: Some(Own { path: certificate_path, chain, verifiers }),
        nodes: Nodes::Named,
    })
}

/// Reads the ends of PEM certificates. `verified_end` is that of the chain `own`, if it could be verified.
fn status_of(verified_end: Option<u64>, own: &str, authorities: Option<&String>) -> CertificateStatus {
    let ends = |pem: &str| -> Vec<u64> {
        CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().filter_map(|der| chain::end(&der)).collect()
    };
    let of_authorities = authorities.map(|pem| ends(pem)).unwrap_or_default();
    // An expired authority beside valid ones is left from a rotation.
    let next = of_authorities.iter().filter(|end| **end > now().as_secs()).min();
    CertificateStatus {
        expires_s: verified_end.or_else(|| ends(own).into_iter().min()),
        authority_expires_s: next.or(of_authorities.iter().max()).copied(),
        refusal: None,
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the crypto provider. The process-wide default is left to the program that embeds this library.
#[allow(deprecated, reason = "rustls prefers AWS-LC, but ring builds faster, and with only a C compiler")]
pub(crate) fn crypto() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn without_resumption(mut client: ClientConfig) -> Arc<ClientConfig> {
    client.resumption = Resumption::disabled();
    Arc::new(client)
}

fn read(path: &Path) -> Result<String, TlsError> {
    read_pem(path).map_err(|error| unusable(path, &error))
}

fn certificates(path: &Path, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let found = found.map_err(|error| unusable(path, &error))?;
    if found.is_empty() { Err(unusable(path, &"it contains no PEM certificate")) } else { Ok(found) }
}

fn roots(path: &Path, pem: &str) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path, pem)? {
        roots.add(certificate).map_err(|error| unusable(path, &error))?;
    }
    Ok(Arc::new(roots))
}

fn private_key(path: &Path, pem: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    if is_encrypted(pem) {
        return Err(unusable(path, &"it needs a password; decrypt it with `openssl pkey -in OLD -out NEW`"));
    }
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| unusable(path, &error))
}

fn unusable(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError(format!("cannot use {}: {error}", path.display()))
}

/// An error that shows that the two sides are not set up for each other.
#[derive(Debug, Error)]
#[error("{0}")]
struct Mismatch(String);

/// Returns whether a connection failed because the other side has no TLS or another authority, or is not a node.
pub(crate) fn is_mismatch(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Mismatch>())
}

/// Replaces the text of a TLS error with one that names the cause and the remedy.
pub(super) fn explain(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let mismatch = |text: String| io::Error::new(error.kind(), Mismatch(text));
    let text = match inner {
        Some(rustls::Error::InvalidMessage(_)) => {
            return mismatch("the other side does not use TLS".to_owned());
        }
        Some(rustls::Error::InvalidCertificate(problem)) => match problem {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the certificate of the other side has expired; renew it with `quorate cert`".to_owned()
            }
            // rustls reports a bad signature if both CAs have the same name.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                let text = "the certificate of the other side was signed by another CA; both sides need the ca.crt \
                            of the same cluster";
                return mismatch(text.to_owned());
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                return mismatch(format!(
                    "the other side has no node certificate: its certificate is not valid for {NODE_NAME}"
                ));
            }
            other => format!("the certificate of the other side is not valid: {other}"),
        },
        Some(rustls::Error::AlertReceived(alert)) => match alert {
            AlertDescription::CertificateExpired => {
                "our certificate has expired; renew it with `quorate cert`".to_owned()
            }
            AlertDescription::UnknownCA => {
                "the other side does not trust the CA of our certificate".to_owned()
            }
            other => format!("the other side rejected the TLS connection: {other:?}"),
        },
        _ => return error,
    };
    io::Error::new(error.kind(), text)
}

/// Returns random bytes for a secret, from the operating system.
///
/// # Panics
/// When the operating system provides no random numbers.
pub(crate) fn random_secret() -> [u8; 32] {
    generate(&SystemRandom::new()).expect("the operating system provides random numbers").expose()
}

#[cfg(test)]
mod tests;
