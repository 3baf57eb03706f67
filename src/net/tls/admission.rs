//! Applies the rules of etcd's client port to the connections of the peer port.
//!
//! Only the first frame tells a member from a client, so the TLS handshake cannot refuse a certificate by these rules.
//! It reports an [`Admission`] instead.

use std::cell::RefCell;
use std::io;

use crate::net::transport::{BoxFuture, Security, Stream};

tokio::task_local! {
    /// Carries the result of a handshake to [`open`]. The types between them are released, and cannot gain a field.
    static REPORTED: RefCell<Option<Admission>>;
}

/// What the certificate of a connection is worth if the other side is a client.
#[derive(Debug)]
pub(crate) enum Admission {
    /// The client port accepts it, or asks for none.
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
        let _ = REPORTED.try_with(|reported| reported.replace(Some(self)));
    }

    /// Returns the admission of a connection whose handshake has reported none.
    fn unreported(security: Security) -> Admission {
        match security {
            // It has no certificate, and `Router::needs_user` decides on it.
            Security::Plain => Admission::Accepted,
            Security::Client => Admission::NeedsUser,
            Security::Node => {
                Admission::Refused(io::Error::other("the certificate of the client was not checked"))
            }
        }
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
    let open = async {
        let stream = opening.await?;
        let admission =
            REPORTED.with(RefCell::take).unwrap_or_else(|| Admission::unreported(stream.security));
        Ok((stream, admission))
    };
    REPORTED.scope(RefCell::default(), open).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_certificate_is_refused_if_its_admission_is_lost() {
        let handshake = || async {
            Admission::Accepted.report();
            Ok(super::super::stream(tokio::io::empty(), String::new(), Security::Node))
        };
        let (_, reported) = open(Box::pin(handshake())).await.expect("it opens");
        assert!(!reported.needs_user());
        let in_other_task = tokio::spawn(handshake());
        let (_, lost) =
            open(Box::pin(async { in_other_task.await.expect("it ends") })).await.expect("it opens");
        assert!(lost.needs_user());
        assert!(lost.allow_login().is_err());
    }
}
