//! Applies the rules of etcd's client port to the connections of the peer port.
//!
//! Only the first frame tells a member from a client, so the TLS handshake cannot refuse a certificate by these rules.
//! It returns an [`Admission`] instead.

use std::io;

use crate::net::transport::Security;

/// What the certificate of a connection is worth if the other side is a client.
#[derive(Debug)]
pub(crate) enum Admission {
    /// The client port accepts it, or asks for none.
    Accepted,
    /// The authority of clients has not signed it, so the client must log in, even while logins are off.
    NeedsUser,
    /// That authority has signed it, but it is revoked or lacks an allowed name. No password makes up for that. With
    /// [`Security::Client`], it is not valid for the address of the connection, and does not admit a member either.
    Refused(io::Error),
    /// It is the certificate of a node, but the acceptor has not checked it. It counts as refused wherever these rules
    /// apply.
    Unchecked,
}

impl Admission {
    /// Returns the admission of a connection from an acceptor that does not know these rules.
    pub(crate) fn without_check(security: Security) -> Admission {
        match security {
            // It has no certificate, and `Router::needs_user` decides on it.
            Security::Plain => Admission::Accepted,
            Security::Client => Admission::NeedsUser,
            Security::Node => Admission::Unchecked,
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
            Admission::Unchecked => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the certificate of the client was not checked",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::stream;
    use super::*;
    use crate::net::transport::{Arrival, Incoming};

    #[tokio::test]
    async fn a_certificate_is_refused_if_its_admission_is_lost() {
        let opened = (stream(tokio::io::empty(), String::new(), Security::Node), Admission::Accepted);
        let arrival = Arrival { remote: String::new(), opening: Box::pin(async { Ok(opened) }) };
        let (_, lost) = Arrival::from(Incoming::from(arrival)).opening.await.expect("it opens");
        assert!(lost.needs_user());
        assert!(lost.allow_login().is_err());
    }
}
