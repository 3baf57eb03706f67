//! How commands and programs find a cluster, and the credentials for it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{ClientOptions, Fence, OuterLock};
use crate::logic::access::Token;
use crate::logic::clerk_error::ClerkError;
use crate::logic::notation::parse_endpoint;
use crate::net::tls::{CA_FILE, KEY_FILE, PeerFiles, TlsError, TlsTransport};
use crate::net::token_file;
use crate::net::transport::Transport;

/// Addresses of nodes, separated by commas or spaces.
pub const ENDPOINTS_VARIABLE: &str = "QUORATE_ENDPOINTS";
/// The path of the certificates.
pub(crate) const CERTIFICATES_VARIABLE: &str = "QUORATE_CERTIFICATES";
/// The fence that `quorate lock` gives its command.
pub(crate) const FENCE_VARIABLE: &str = "QUORATE_FENCE";
/// All locks under which a process runs, with their clusters, separated by spaces. The innermost is the last.
pub(crate) const LOCKS_VARIABLE: &str = "QUORATE_INTERNAL_LOCKS";
const TOKEN_FILE_VARIABLE: &str = "QUORATE_TOKEN_FILE";
/// The variables that say which user a client is.
pub(crate) const LOGIN_VARIABLES: [&str; 4] =
    ["QUORATE_TOKEN", TOKEN_FILE_VARIABLE, "QUORATE_USER", "QUORATE_PASSWORD"];

/// The nodes of `quorate up`.
const LOCAL_ENDPOINTS: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";

/// The certificate and the key of a member of etcd, as kubeadm names them.
const PEER_FILES: [&str; 2] = ["peer.crt", "peer.key"];
/// The certificate and the key that a member has made for itself.
pub(crate) const SELF_SIGNED_FILES: [&str; 2] = ["self-signed.crt", "self-signed.key"];

impl ClientOptions {
    /// Returns the default options with the cluster and the credentials that the environment names, as for the commands
    /// and the Python package. An empty variable counts as missing.
    ///
    /// | variable | meaning |
    /// |---|---|
    /// | `QUORATE_ENDPOINTS` | addresses, separated by commas or spaces; by default those of `quorate up` |
    /// | `QUORATE_CERTIFICATES` | the file `ca.crt`, or a directory with it; by default no TLS |
    /// | `QUORATE_TOKEN` | the token of a user |
    /// | `QUORATE_TOKEN_FILE` | otherwise a [file with the token](Self::with_token_file), which may be rotated |
    /// | `QUORATE_USER`, `QUORATE_PASSWORD` | otherwise a login |
    ///
    /// # Errors
    /// [`Invalid`](ClerkError::Invalid), with the name of the variable, if an address or a file cannot be used.
    pub fn from_env() -> Result<ClientOptions, ClerkError> {
        let list = std::env::var_os(ENDPOINTS_VARIABLE).filter(|list| !list.is_empty());
        let list = list.as_ref().map(|list| list.to_string_lossy());
        let addresses = endpoints(list.as_deref(), certificates().is_some());
        let mut options = ClientOptions::new(addresses.map_err(|error| invalid(ENDPOINTS_VARIABLE, error))?);
        let has_file = std::env::var_os(TOKEN_FILE_VARIABLE).is_some_and(|file| !file.is_empty());
        options.token = token().map_err(|error| {
            if has_file {
                invalid(TOKEN_FILE_VARIABLE, error)
            } else {
                ClerkError::Invalid(error.to_string())
            }
        })?;
        if let Some(path) = certificates() {
            options.transport =
                transport(options.transport, &path).map_err(|error| invalid(CERTIFICATES_VARIABLE, error))?;
        }
        Ok(options)
    }
}

/// Returns each `quorate lock` under which this process was started. The locks may have ended since.
pub(crate) fn outer_locks() -> Vec<OuterLock> {
    let [fence, locks] = [FENCE_VARIABLE, LOCKS_VARIABLE].map(|name| std::env::var(name).unwrap_or_default());
    outer_locks_in(&fence, &locks)
}

fn outer_locks_in(fence: &str, locks: &str) -> Vec<OuterLock> {
    let Ok(fence) = Fence::parse(fence) else { return Vec::new() };
    let mut locks = Vec::from_iter(locks.split_whitespace().filter_map(OuterLock::parse));
    // A fence that was passed on by hand, as through ssh, names no cluster.
    if locks.last().is_none_or(|innermost| innermost.fence != fence) && fence.lease().is_some() {
        locks.push(OuterLock { fence, addresses: Vec::new() });
    }
    locks
}

fn invalid(variable: &str, error: impl std::fmt::Display) -> ClerkError {
    ClerkError::Invalid(format!("{variable}: {error}"))
}

/// Returns the addresses in a list that commas or spaces separate. Without a list, returns those of the local cluster.
pub fn endpoints(list: Option<&str>, has_tls: bool) -> Result<Vec<String>, String> {
    let parts = list.unwrap_or(LOCAL_ENDPOINTS).split(',').flat_map(str::split_whitespace);
    let endpoints: Vec<String> = parts
        .map(|part| check_scheme(part, has_tls).and_then(|()| parse_endpoint(part)))
        .collect::<Result<_, _>>()?;
    if endpoints.is_empty() {
        return Err("the list of endpoints is empty; write HOST:PORT,HOST:PORT,...".to_owned());
    }
    Ok(endpoints)
}

/// Refuses an endpoint that promises TLS to a client without it, which would send its token in clear.
pub(crate) fn check_scheme(endpoint: &str, has_tls: bool) -> Result<(), String> {
    let is_https =
        endpoint.trim().split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
    if is_https && !has_tls {
        return Err(format!(
            "{endpoint:?} asks for TLS, but the client has no certificates; pass the cluster's ca.crt with \
             --certificates or {CERTIFICATES_VARIABLE}, or leave out https:// to connect without encryption"
        ));
    }
    Ok(())
}

/// Returns the path of the certificates that the environment names.
pub fn certificates() -> Option<PathBuf> {
    std::env::var_os(CERTIFICATES_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Returns the client's token from the first available source: `QUORATE_TOKEN`, the token file, or the user name and
/// password. Without any, the token is empty. There are no flags for these secrets, because other users of the machine
/// can read command lines.
pub fn token() -> std::io::Result<Token> {
    let [token, file, user, password] = LOGIN_VARIABLES.map(std::env::var_os);
    let token = token.map(|token| Token::from(&*token.to_string_lossy())).unwrap_or_default();
    if let Some(file) = file.filter(|file| token.is_empty() && !file.is_empty()) {
        return token_file::read(file.as_ref());
    }
    match (user.filter(|user| token.is_empty() && !user.is_empty()), password) {
        (Some(user), Some(password)) => {
            Ok(Token::of_password(&user.to_string_lossy(), password.as_encoded_bytes()))
        }
        // The caller would believe that it acts as this user, and might be an administrator instead.
        (Some(_), None) => Err(std::io::Error::new(
            std::io::ErrorKind::InvalidInput,
            "QUORATE_USER is set without QUORATE_PASSWORD; set both, or neither",
        )),
        (None, _) => Ok(token),
    }
}

/// Returns a TLS transport. `certificates` is a CA certificate file, or a directory with the certificates of a node or
/// an etcd member.
pub fn transport(inner: Arc<dyn Transport>, certificates: &Path) -> Result<Arc<dyn Transport>, TlsError> {
    let of_member = |names: [&str; 2], authority| {
        let [certificate, key] = names.map(|name| certificates.join(name));
        key.exists().then(|| PeerFiles { certificate, key, authority, ..PeerFiles::default() })
    };
    let of_member =
        of_member(PEER_FILES, Some(certificates.join(CA_FILE))).or(of_member(SELF_SIGNED_FILES, None));
    if !certificates.is_dir() {
        TlsTransport::client(inner, certificates)
    } else if File::open(certificates.join(KEY_FILE)).is_ok() {
        TlsTransport::node(inner, certificates)
    } else if let Some(files) = of_member {
        TlsTransport::peer(inner, files, None)
    } else {
        TlsTransport::client(inner, &certificates.join(CA_FILE))
    }
}
