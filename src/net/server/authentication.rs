//! Decides who a caller of the main port is. A token or a password is always checked, and binds its caller.
//!
//! Without certificates, the transport tells trusted callers from strangers. Among the trusted ones, a node is known by
//! the ID of its data directory. The clients within a node send that ID, too.

use std::sync::atomic::Ordering;

use super::router::Router;
use crate::logic::access::{Login, Users};
use crate::messages::wire::Hello;
use crate::net::handshake::{HandshakeError, authenticate};
use crate::net::opening::OpenError;
use crate::net::tls::admission::Admission;
use crate::net::transport::Security;

/// What the other side of an accepted connection has proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Authentication {
    /// That it is a node, a part of one, or a user.
    Known,
    /// Nothing, which was enough because logins were off. It has sent this ID of a data directory, or 0.
    Unproven(u64),
    /// Nothing, although clients must be users. It says that it is a new node, and may only join as an added member.
    Joining,
}

impl Authentication {
    /// Whether the connection must end, because logins were turned on.
    pub(in crate::net) fn has_lapsed(self, router: &Router) -> bool {
        let Authentication::Unproven(store) = self else { return false };
        router.has_logins() != Some(false) && !router.knows_store(store)
    }
}

impl Router {
    /// Whether a connection with this security gives a client all rights only while logins are off.
    pub(crate) fn trusts_until_logins(&self, security: Security) -> bool {
        security == Security::Plain
            || (security == Security::Node && self.context.shares_authority.load(Ordering::Relaxed))
    }

    /// Whether a client on such a connection must be a user; `None` while that is not known.
    pub(crate) fn needs_user(&self, security: Security) -> Option<bool> {
        if security == Security::Plain && self.context.needs_user.load(Ordering::Relaxed) {
            Some(true)
        } else {
            self.has_logins()
        }
    }
}

/// Finds out who has sent a hello. Unlike [`authenticate`], it takes passwords and the tokens of logins, and asks for a
/// user if logins are on.
pub(in crate::net) async fn identify(
    router: &Router,
    mut security: Security,
    admission: Admission,
    remote: &str,
    hello: &Hello,
) -> Result<(Option<Login>, Authentication), OpenError> {
    if security == Security::Client
        && let Admission::Refused(reason) = admission
    {
        return Err(OpenError::Tls(std::io::Error::new(std::io::ErrorKind::PermissionDenied, reason)));
    }
    let mut authentication = Authentication::Known;
    let has_secret = hello.node.is_none() && hello.token.is_secret();
    if router.trusts_until_logins(security) && hello.node.is_none() && !router.knows_store(hello.store) {
        let needs_user =
            has_secret || admission.needs_user() || router.wait_until(|| router.needs_user(security)).await;
        if !needs_user {
            authentication = Authentication::Unproven(hello.store);
        } else if hello.store != 0 {
            return Ok((None, Authentication::Joining));
        } else {
            admission.allow_login().map_err(OpenError::Tls)?;
            security = Security::Client;
        }
    }
    if !has_secret {
        return Ok((identify_within(router, security, hello)?, authentication));
    }
    router.replayed().await;
    let login = match hello.token.password() {
        Some((name, password)) => log_in(router, remote, &name, &password).await?,
        None => router.user_of(&hello.token),
    };
    Ok((Some(login.ok_or(HandshakeError::UnknownToken)?), authentication))
}

/// Returns the user to which a node or a client within a node restricts itself, if any. Refuses all others.
pub(in crate::net) fn identify_within(
    router: &Router,
    security: Security,
    hello: &Hello,
) -> Result<Option<Login>, HandshakeError> {
    match hello.token.represented() {
        Some(seal) if security != Security::Client && hello.node.is_none() => {
            Ok(Some(router.rights().user_with_seal(seal).ok_or(HandshakeError::UnknownToken)?.clone()))
        }
        _ => authenticate(security, &Users::new(), hello).map(|_| None),
    }
}

#[cfg(feature = "server")]
async fn log_in(
    router: &Router,
    remote: &str,
    name: &str,
    password: &[u8],
) -> Result<Option<Login>, OpenError> {
    use std::io::{Error, ErrorKind};

    match router.log_in(remote, name, password).await {
        Err(super::passwords::LoginError::Busy) => Err(OpenError::Broken(Error::new(
            ErrorKind::ResourceBusy,
            "too many logins are waiting; try again",
        ))),
        outcome => Ok(outcome.ok()),
    }
}

#[cfg(not(feature = "server"))]
async fn log_in(_: &Router, _: &str, _: &str, _: &[u8]) -> Result<Option<Login>, OpenError> {
    Ok(None)
}
