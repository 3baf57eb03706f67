//! Keeps strangers from the main port while logins are on, even if no certificates tell nodes from clients.
//!
//! Without certificates, a node is known by the ID of its data directory. The clients within a node send that ID, too.

use std::sync::atomic::Ordering;

use super::handshake::authenticate;
use super::opening::OpenError;
use super::router::Router;
use super::transport::Security;
use crate::logic::cluster::{CatalogChange, MemberChange};
use crate::messages::admin::AdminRequest;
use crate::messages::client::RequestBody;
use crate::messages::wire::Hello;

/// What the other side of an accepted connection has proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// That it is a node, a part of one, or a user.
    Known,
    /// Nothing, which was enough because logins were off. It has sent this ID of a data directory, or 0.
    Unproven(u64),
    /// Nothing, although logins are on. It says that it is a new node, and may only join as a member that was added.
    Joining,
}

impl Standing {
    /// Whether the connection must end, because logins were turned on.
    pub(super) fn has_lapsed(self, router: &Router) -> bool {
        matches!(self, Standing::Unproven(store) if router.has_logins() != Some(false) && !router.knows_store(store))
    }

    pub(super) fn allows(self, request: &RequestBody) -> bool {
        self != Standing::Joining
            || matches!(
                request,
                RequestBody::Admin(
                    AdminRequest::Cluster
                        | AdminRequest::ChangeCatalog {
                            change: CatalogChange::Member(MemberChange::Start { .. }),
                            ..
                        }
                )
            )
    }
}

impl Router {
    /// Whether a connection with this security gives a client all rights only while logins are off.
    pub(crate) fn trusts_until_logins(&self, security: Security) -> bool {
        security == Security::Plain
            || (security == Security::Node && self.shares_authority.load(Ordering::Relaxed))
    }

    /// Whether a client on such a connection must be a user; `None` while that is not known.
    pub(crate) fn needs_user(&self, security: Security) -> Option<bool> {
        match security == Security::Plain && self.needs_certificates.load(Ordering::Relaxed) {
            true => Some(true),
            false => self.has_logins(),
        }
    }
}

/// Like [`authenticate`], but also takes passwords, and asks for a user if logins are on.
pub(super) async fn identify(
    router: &Router,
    mut security: Security,
    remote: &str,
    hello: &mut Hello,
) -> Result<(Option<String>, Standing), OpenError> {
    let mut standing = Standing::Known;
    if router.trusts_until_logins(security) && hello.node.is_none() && !router.knows_store(hello.store) {
        match router.wait_until(|| router.needs_user(security)).await {
            false => standing = Standing::Unproven(hello.store),
            true if hello.store != 0 => return Ok((None, Standing::Joining)),
            true => security = Security::Client,
        }
    }
    if security == Security::Client {
        exchange_password(router, remote, hello).await?;
    }
    Ok((authenticate(security, &router.users().borrow(), hello)?, standing))
}

/// Replaces a password that is right with its token.
#[cfg(feature = "server")]
async fn exchange_password(router: &Router, remote: &str, hello: &mut Hello) -> Result<(), OpenError> {
    let Some((name, password)) = hello.token.password() else { return Ok(()) };
    match router.log_in(remote, &name, &password).await {
        Ok(token) => hello.token = token,
        Err(super::passwords::LoginError::Busy) => {
            let reason = "too many logins are waiting".to_owned();
            return Err(OpenError::Broken(std::io::Error::other(reason)));
        }
        Err(_) => {}
    }
    Ok(())
}

#[cfg(not(feature = "server"))]
async fn exchange_password(_: &Router, _: &str, _: &mut Hello) -> Result<(), OpenError> {
    Ok(())
}
