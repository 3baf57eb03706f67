//! The released gate, which knows a user only by name, and borrows a log limiter that it does not use.

use std::marker::PhantomData;
use std::sync::Arc;

use crate::logic::access::Login;
use crate::messages::wire::Packet;
use crate::net::handshake::Peer;
use crate::net::server::authentication::Authentication;
use crate::net::server::gate;
use crate::net::server::router::Router;
use crate::net::{LogLimiter, Outbound};

/// Checks the packets of one accepted connection and passes them to the router.
#[derive(Debug)]
pub struct Gate<'a> {
    gate: gate::Gate,
    log: PhantomData<&'a LogLimiter>,
}

impl<'a> Gate<'a> {
    /// Creates a gate for a connection to `peer`. Responses go to `outbound`. `user` is the name of the client's user,
    /// or `None` for unrestricted access. The router logs denied requests, so `_log` is unused.
    pub fn new(
        router: Arc<Router>,
        peer: Peer,
        user: Option<String>,
        outbound: Outbound,
        max_in_flight: usize,
        _log: &'a LogLimiter,
    ) -> Self {
        let rights = router.rights();
        // A user without an entry was removed a moment ago: the first request fails.
        let login = user.map(|name| rights.user(&name).cloned().unwrap_or_else(|| Login::new(&name, "")));
        let gate = gate::Gate::new(router, peer, login, Authentication::Known, outbound, max_in_flight);
        Gate { gate, log: PhantomData }
    }

    /// Checks a batch of packets and passes it on. This is the sink of
    /// [`Connection::run`](crate::net::connection::Connection::run).
    ///
    /// # Errors
    /// When the other side violates the protocol; the text says how. The connection must be closed.
    pub fn receive(&mut self, packets: Vec<Packet>) -> Result<(), String> {
        self.gate.receive(packets)
    }
}
