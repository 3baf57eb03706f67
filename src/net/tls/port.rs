//! TLS for a port with certificates of its own, whose clients are other programs. No client counts as a node.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::join;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::admission::Admission;
use super::open::{OpenConnections, Pass, Presented, Revocable, Trust};
use super::problems::KEYS;
use super::rules::{Filter, TlsRules, VERSIONS, common_name};
use super::{
    TlsError, certificates, crypto, private_key, read, reload_if_due, roots, status_of, stream, unusable,
};
use crate::logic::integrity::CertificateStatus;
use crate::net::LogLimiter;
use crate::net::transport::{Security, Stream};

/// The PEM files of a port.
#[derive(Clone, Debug)]
pub(crate) struct PortFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// If there is one, every client needs a certificate from this authority.
    pub(crate) client_authority: Option<PathBuf>,
    pub(crate) rules: TlsRules,
    /// Whether a certificate only admits its client, and says nothing about its user.
    pub(crate) ignores_common_names: bool,
}

/// The TLS configuration made from the files.
struct Loaded {
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The file that `verifier` was made from.
    authorities: Option<String>,
    filter: Filter,
    status: CertificateStatus,
}

impl Loaded {
    fn is_signed(&self, Presented { chain, time, .. }: &Presented) -> bool {
        let verify =
            |(own, intermediates)| self.verifier.verify_client_cert(own, intermediates, *time).is_ok();
        chain.split_first().is_some_and(verify)
    }

    fn trusts_the_same_as(&self, other: &Loaded) -> bool {
        self.authorities == other.authorities && self.filter == other.filter
    }
}

/// The certificates of a port. They are reloaded at run time.
pub(crate) struct PortTls {
    files: PortFiles,
    current: Mutex<Arc<Loaded>>,
    /// The time of the last reload. Locked during one, so that at most one thread is blocked.
    loaded: Arc<tokio::sync::Mutex<Instant>>,
    /// Why the last reload has failed.
    refusal: Mutex<Option<String>>,
    connections: Arc<OpenConnections>,
    log: LogLimiter,
}

impl PortTls {
    pub(crate) fn open(files: PortFiles) -> Result<Arc<PortTls>, TlsError> {
        let current = Mutex::new(load(&files)?);
        let loaded = Arc::new(tokio::sync::Mutex::new(Instant::now()));
        Ok(Arc::new(PortTls {
            files,
            current,
            loaded,
            refusal: Mutex::default(),
            connections: Arc::default(),
            log: LogLimiter::default(),
        }))
    }

    /// Performs the handshake. Also returns the common name of the client's certificate, if it has a certificate.
    pub(crate) async fn accept(self: &Arc<Self>, plain: Stream) -> io::Result<(Stream, Option<String>)> {
        let loaded = self.newest().await;
        let Loaded { config, filter, .. } = &*loaded;
        let Stream { reader, writer, remote, .. } = plain;
        let tls = TlsAcceptor::from(config.clone()).accept(join(reader, writer)).await?;
        let chain = tls.get_ref().1.peer_certificates();
        chain.map(|chain| filter.admit(chain)).transpose()?;
        let own = if self.files.ignores_common_names { None } else { chain.and_then(<[_]>::first) };
        let name = own.map(|der| common_name(der));
        let pass = self.pass_for(Presented::new(chain, None, &remote), &loaded);
        Ok((stream(Revocable(tls, pass), remote, Security::Client), name.map(Option::unwrap_or_default)))
    }

    /// Applies the rules of this port to a chain whose key a client has proved at another port. The `Pass` ends when
    /// the rules no longer accept the chain.
    pub(super) async fn admission(self: &Arc<Self>, presented: Presented) -> (Admission, Option<Pass>) {
        if self.files.client_authority.is_none() {
            return (Admission::Accepted, None);
        }
        let loaded = self.newest().await;
        if !loaded.is_signed(&presented) {
            return (Admission::NeedsUser, None);
        }
        match loaded.filter.check(&presented.chain) {
            Ok(()) => (Admission::Accepted, self.pass_for(presented, &loaded)),
            Err(problem) => (
                Admission::Refused(io::Error::other(format!("the certificate of the client {problem}"))),
                None,
            ),
        }
    }

    fn pass_for(self: &Arc<Self>, presented: Presented, checked_by: &Loaded) -> Option<Pass> {
        self.register(presented, || self.current.lock().trusts_the_same_as(checked_by))
    }

    /// Reloads the files, and returns their state.
    pub(crate) async fn status(self: &Arc<Self>) -> CertificateStatus {
        let status = self.newest().await.status.clone();
        CertificateStatus { refusal: self.refusal.lock().clone(), ..status }
    }

    async fn newest(self: &Arc<Self>) -> Arc<Loaded> {
        let port = self.clone();
        reload_if_due(&self.loaded, move || port.reload()).await;
        self.current.lock().clone()
    }

    fn reload(&self) {
        let loaded = load(&self.files);
        *self.refusal.lock() = loaded.as_ref().err().map(TlsError::to_string);
        match loaded {
            Ok(new) => {
                let old = std::mem::replace(&mut *self.current.lock(), new.clone());
                if !new.trusts_the_same_as(&old) {
                    self.end_untrusted();
                }
            }
            Err(error) => {
                if let Some(repeats) = self.log.admit(&error.to_string()) {
                    tracing::warn!(%error, repeats, "cannot reload certificates; keeping the old ones");
                }
            }
        }
    }
}

impl Trust for PortTls {
    fn connections(&self) -> &Arc<OpenConnections> {
        &self.connections
    }

    fn trusts(&self, presented: &Presented) -> bool {
        let loaded = self.current.lock().clone();
        loaded.is_signed(presented) && loaded.filter.check(&presented.chain).is_ok()
    }

    async fn refresh(self: &Arc<Self>) {
        self.newest().await;
    }
}

/// Loads a certificate that this side presents. Only the other side checks it, so it may also have X.509 version 1.
pub(super) fn identity(certificate: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = certificates(certificate, &read(certificate)?)?;
    let secret = crypto().key_provider.load_private_key(private_key(key, &read(key)?)?);
    let secret =
        secret.map_err(|_| unusable(key, &format_args!("the key must be {KEYS}; create a new one")))?;
    let (_, parsed) =
        x509_parser::parse_x509_certificate(&chain[0]).map_err(|error| unusable(certificate, &error))?;
    if secret.public_key().is_some_and(|public| *public != *parsed.public_key().raw) {
        return Err(unusable(key, &format_args!("it is not the key of {}", certificate.display())));
    }
    Ok(Arc::new(CertifiedKey::new(chain, secret).into()))
}

/// Returns the settings for gRPC to such a port of another program. `client` has a certificate and its key.
pub(crate) fn port_client(
    authority: &Path,
    client: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let roots = roots(authority, &read(authority)?)?;
    let builder = TlsRules::default().client(VERSIONS).with_root_certificates(roots);
    let mut config = match client {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => builder.with_client_cert_resolver(identity(certificate, key)?),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

fn load(
    PortFiles { certificate, key, client_authority, rules, .. }: &PortFiles,
) -> Result<Arc<Loaded>, TlsError> {
    let identity = identity(certificate, key)?;
    let authorities = client_authority.as_deref().map(read).transpose()?;
    let verifier = match client_authority.as_ref().zip(authorities.as_ref()) {
        None => WebPkiClientVerifier::no_client_auth(),
        Some((path, pem)) => {
            let builder = WebPkiClientVerifier::builder_with_provider(roots(path, pem)?, crypto());
            builder.build().map_err(|error| unusable(path, &error))?
        }
    };
    let mut config = rules.server(VERSIONS, verifier.clone(), identity);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let status = status_of(None, &read(certificate)?, authorities.as_ref());
    Ok(Arc::new(Loaded { config: Arc::new(config), verifier, authorities, status, filter: rules.filter()? }))
}
