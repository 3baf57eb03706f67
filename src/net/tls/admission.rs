//! Applies the rules of etcd's client port to the connections of the peer port.
//!
//! Only the first frame tells a member from a client, so the TLS handshake cannot refuse a certificate by these rules.
//! It reports an [`Admission`] instead.

use std::cell::RefCell;
use std::io;

use crate::net::transport::{BoxFuture, Stream};

tokio::task_local! {
    /// Carries the result of a handshake to [`open`]. The types between them are released, and cannot gain a field.
    static REPORTED: RefCell<Admission>;
}

/// What the certificate of a connection is worth if the other side is a client.
#[derive(Debug, Default)]
pub(crate) enum Admission {
    /// The client port accepts it, or asks for none.
    #[default]
    Accepted,
    /// The authority of clients has not signed it, so the client must log in, even while logins are off.
    NeedsUser,
    /// That authority has signed it, but it is revoked or lacks an allowed name. No password makes up for that.
    Refused(io::Error),
}

impl Admission {
    /// Passes the result of a handshake to the [`open`] that runs it.
    pub(super) fn report(self) {
        // The other callers of a handshake serve only members.
        let _ = REPORTED.try_with(|reported| reported.replace(self));
    }

    pub(crate) fn needs_user(&self) -> bool {
        !matches!(self, Admission::Accepted)
    }

    /// Fails with [`io::ErrorKind::PermissionDenied`] if the client may not even log in.
    pub(crate) fn allow_login(self) -> io::Result<()> {
        match self {
            Admission::Accepted | Admission::NeedsUser => Ok(()),
            Admission::Refused(reason) => Err(io::Error::new(io::ErrorKind::PermissionDenied, reason)),
        }
    }
}

/// Completes an accepted connection. Every listener that serves clients over the transport of its node must use this.
pub(crate) async fn open(opening: BoxFuture<'static, io::Result<Stream>>) -> io::Result<(Stream, Admission)> {
    let open = async { Ok((opening.await?, REPORTED.with(RefCell::take))) };
    REPORTED.scope(RefCell::default(), open).await
}
