//! The released way to accept and serve connections. Its types cannot carry the verdict on a client's certificate, so
//! the node does not use them.

use std::convert::Infallible;
use std::sync::Arc;

use crate::net::connection::{Connection, Disconnect};
use crate::net::listener::{Listener, NewConnection, Permit};
use crate::net::opening::{OpenError, accept_arrival};
use crate::net::server::router::Router;
use crate::net::server::serve::serve_connection;
use crate::net::transport::Incoming;
use crate::net::{LogLimiter, NetSettings};

/// An accepted connection before its handshake ([`accept`]).
#[derive(Debug)]
pub struct Accepted {
    /// The byte stream.
    pub stream: Incoming,
    /// The connection limit if it is exceeded, so that this connection must be refused.
    pub over_limit: Option<usize>,
    /// Counts the connection as open until it is dropped.
    pub permit: Permit,
}

impl Accepted {
    pub(super) fn wrap(NewConnection { arrival, over_limit, permit, .. }: NewConnection) -> Accepted {
        Accepted { stream: arrival.into(), over_limit, permit }
    }
}

impl Listener {
    /// Accepts connections until the future is dropped, and passes each to `on`. `on` is called on the current thread
    /// and must not block.
    pub async fn run(self, mut on: impl FnMut(Accepted)) -> Infallible {
        self.accept_all(move |connection| on(Accepted::wrap(connection))).await
    }
}

/// Performs the handshake with a dialler, for the node of `router`. `over_limit` is the connection limit if it is
/// exceeded; clients are refused then. `log` limits how often each refusal is logged.
///
/// # Errors
/// When the dialler was refused, or the handshake timed out.
pub async fn accept(
    incoming: Incoming,
    over_limit: Option<usize>,
    router: &Router,
    settings: &NetSettings,
    log: &LogLimiter,
) -> Result<Connection, OpenError> {
    accept_arrival(incoming.into(), over_limit, router, settings, log, None).await
}

/// Performs the handshake, passes incoming packets through a [`Gate`](super::gate::Gate) and sends the responses,
/// until the connection ends. Dropping the future closes the connection.
///
/// # Errors
/// If the handshake fails. The error is already logged.
pub async fn serve(
    accepted: Accepted,
    router: Arc<Router>,
    settings: &NetSettings,
    log: &LogLimiter,
) -> Result<Disconnect, OpenError> {
    let Accepted { stream, over_limit, permit } = accepted;
    let connection = NewConnection { arrival: stream.into(), over_limit, is_in_reserve: false, permit };
    serve_connection(connection, router, settings, log, None, None).await
}
