//! Certificates and tokens: builds transports from the configuration, and keeps the first administrator's token.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use super::config::{Config, SecurityConfig, is_unix_socket};
use super::etcd::open_tls;
use super::exit::Failure;
use crate::actors::cluster::controller::FirstToken;
use crate::client::environment;
use crate::logic::access::{Token, Users, user_of};
use crate::net::owner;
use crate::net::peer_urls::OtherScheme;
use crate::net::tls::{TlsTransport, random_secret};
use crate::net::transport::{Transport, for_node};
use crate::storage::OpenDir;

/// The file in the data directory that holds the token of the first administrator.
const TOKEN_FILE: &str = "admin-token";

/// Like [`node_transport`], also for a node with the certificates of etcd.
pub(crate) fn peer_transport(
    inner: Arc<dyn Transport>,
    config: &Config,
) -> Result<Arc<dyn Transport>, Failure> {
    match config.member.tls.clone() {
        Some(files) => TlsTransport::peer(inner, files, open_tls(&config.etcd)?)
            .map_err(|error| Failure::usage(error.to_string())),
        None => node_transport(inner, &config.security),
    }
}

/// Returns the transport with which a member of etcd dials the members that have another scheme than itself.
pub(super) fn other_scheme(plain: Arc<dyn Transport>, config: &Config) -> OtherScheme {
    if config.member.tls.is_some() {
        return OtherScheme::Plain(plain);
    }
    let Some(files) = config.member.tls_to_dial.clone() else { return OtherScheme::None };
    match TlsTransport::peer(plain, files, None) {
        Ok(tls) => OtherScheme::Tls(tls),
        Err(error) => {
            tracing::warn!(%error, "this member cannot connect to peer URLs with https");
            OtherScheme::None
        }
    }
}

/// Returns the transport of a node: `inner`, with TLS if certificates are configured.
///
/// # Errors
/// If the certificates cannot be used.
pub fn node_transport(
    inner: Arc<dyn Transport>,
    security: &SecurityConfig,
) -> Result<Arc<dyn Transport>, Failure> {
    if security.certificates.as_os_str().is_empty() {
        Ok(for_node(inner, security.insecure))
    } else {
        TlsTransport::node(inner, &security.certificates).map_err(|error| Failure::usage(error.to_string()))
    }
}

/// Returns the transport of a client.
///
/// `certificates` is the directory with the certificates of a node, or only the file with the CA certificate. With
/// the former, the client has the rights of a node if it can read the key. A directory may also have the files of a
/// member of etcd: `ca.crt`, `peer.crt` and `peer.key`.
///
/// # Errors
/// If the certificates cannot be used.
pub fn client_transport(
    inner: Arc<dyn Transport>,
    certificates: &Path,
) -> Result<Arc<dyn Transport>, Failure> {
    environment::transport(inner, certificates).map_err(|error| Failure::usage(error.to_string()))
}

/// Rejects an address at which the node could not tell its own account from strangers, unless certificates protect it
/// or `security.insecure` is set.
///
/// # Errors
/// A message that says how to fix the configuration.
pub fn check_exposure(address: &str, security: &SecurityConfig) -> Result<(), Failure> {
    if !security.certificates.as_os_str().is_empty() || security.insecure {
        return Ok(());
    }
    if is_loopback(address) {
        return owner::is_available().then_some(()).ok_or_else(|| {
            Failure::usage(
                "this system does not tell which account a connection comes from, so other accounts could read and \
                 change all data. On a machine of your own, add --insecure (or set security.insecure = true). \
                 Otherwise, create certificates with `quorate cert DIR`, and set security.certificates",
            )
        });
    }
    Err(Failure::usage(format!(
        "refusing to listen on {address} without certificates: any machine that can reach it could read and change all \
         data. Create certificates with `quorate cert DIR` and set security.certificates (or --certificates DIR), or \
         set security.insecure = true (or --insecure) to listen anyway"
    )))
}

pub(crate) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    is_unix_socket(address) || host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The file with the token of the first administrator. Only the user that runs the node can read it.
pub(super) struct TokenFile(pub Arc<OpenDir>);

impl TokenFile {
    fn read(&self) -> Option<Token> {
        let text = self.0.read_text(TOKEN_FILE).ok()?;
        Some(Token::from(text.as_str())).filter(|token| !token.is_empty())
    }
}

impl FirstToken for TokenFile {
    fn create(&self) -> io::Result<Token> {
        if let Some(token) = self.read() {
            return Ok(token);
        }
        let token = Token::new(random_secret());
        self.0.replace(TOKEN_FILE, &format!("{}\n", token.expose()))?;
        Ok(token)
    }

    fn discard_unless_used(&self, users: &Users) {
        if self.read().is_some_and(|token| user_of(users, &token).is_none()) {
            // If the file cannot be deleted, the token in it is no longer valid anyway.
            let _ = self.0.remove_if_present(TOKEN_FILE);
        }
    }

    fn place(&self) -> String {
        self.0.path().join(TOKEN_FILE).display().to_string()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    use super::*;
    use crate::logic::access::{Access, User};

    #[test]
    fn only_loopback_addresses_are_allowed_without_certificates() {
        let check = |address, insecure| {
            check_exposure(address, &SecurityConfig { certificates: PathBuf::new(), insecure }).is_ok()
        };
        for address in ["127.0.0.1:7101", "127.1.2.3:1", "[::1]:7101", "localhost:7101"] {
            assert!(check(address, false), "{address}");
        }
        for address in ["10.0.0.1:7101", "0.0.0.0:7101", "[::]:7101", "[2001:db8::1]:1", "a.example:7101"] {
            assert!(!check(address, false), "{address}");
            assert!(check(address, true), "{address}");
        }
    }

    #[test]
    fn the_first_token_is_private_and_deleted_once_invalid() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = TokenFile(Arc::new(OpenDir::open(dir.path()).expect("it exists")));
        let token = file.create().expect("written");
        assert_eq!(file.create().expect("read"), token, "the same after a crash");
        let mode = fs::metadata(file.place()).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let admin = User { token: token.digest(), access: Access { admin: true, ..Access::default() } };
        file.discard_unless_used(&Users::from([("admin".to_owned(), admin)]));
        assert_eq!(file.read(), Some(token));
        file.discard_unless_used(&Users::new());
        assert_eq!(file.read(), None);
    }
}
