//! Checks every packet that arrives on an accepted connection before it reaches an actor.

use std::sync::Arc;

use tokio::sync::watch;

use super::handshake::{HandshakeError, Peer};
use super::log_limiter::LogLimiter;
use super::outbound::Outbound;
use super::router::{Ask, Responder, Router};
use super::standing::Standing;
use crate::logic::access::{Access, User, Users};
use crate::logic::admission::{Admitted, Principal, Refusal, admit};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Command;
use crate::logic::raft::message::Envelope;
use crate::messages::client::{Request, RequestBody, Response, ServerError, URGENT_REQUESTS};
use crate::messages::wire::Packet;

/// Checks the packets of one accepted connection and passes them to the router.
#[derive(Debug)]
pub struct Gate<'a> {
    router: Arc<Router>,
    peer: Peer,
    /// `None` for unrestricted access.
    login: Option<Login>,
    pub(super) standing: Standing,
    log: &'a LogLimiter,
    outbound: Outbound,
    max_in_flight: usize,
    /// Shared with every request that has no response yet.
    in_flight: Arc<()>,
    /// The highest ID that the client has cancelled.
    last_cancelled: Option<u64>,
}

/// The user of a connection.
#[derive(Debug)]
struct Login {
    name: Arc<str>,
    /// The user's token and access rights, as of the last lookup.
    user: User,
    users: watch::Receiver<Arc<Users>>,
}

impl<'a> Gate<'a> {
    /// Creates a gate for a connection to `peer`. Responses go to `outbound`, and denied requests are reported to
    /// `log`. `user` is the name of the client's user, or `None` for unrestricted access.
    pub fn new(
        router: Arc<Router>,
        peer: Peer,
        user: Option<String>,
        outbound: Outbound,
        max_in_flight: usize,
        log: &'a LogLimiter,
    ) -> Self {
        let users = router.users();
        let login = user.map(|name| {
            // A user without an entry was removed a moment ago: the first request fails.
            let known = users.borrow().get(&name).cloned();
            let user = known.unwrap_or_else(|| User { token: String::new(), access: Access::default() });
            outbound.set_login(&name, &user.token);
            Login { name: name.into(), user, users }
        });
        Gate {
            router,
            peer,
            login,
            standing: Standing::Known,
            log,
            outbound,
            max_in_flight,
            in_flight: Arc::default(),
            last_cancelled: None,
        }
    }

    /// Checks a batch of packets and passes it on. This is the sink of [`super::connection::Connection::run`].
    ///
    /// # Errors
    /// When the other side violates the protocol; the text says how. The connection must be closed.
    pub fn receive(&mut self, packets: Vec<Packet>) -> Result<(), String> {
        if let Some(login) = &mut self.login {
            login.refresh()?;
        }
        if self.standing.has_lapsed(&self.router) {
            return Err(HandshakeError::NoToken.to_string());
        }
        let mut envelopes = Vec::new();
        let mut asks = Vec::with_capacity(if self.peer == Peer::Client { packets.len() } else { 0 });
        for packet in packets {
            match packet {
                Packet::Raft(envelope) => envelopes.push(self.check_envelope(envelope)?),
                Packet::Request(request) if !self.standing.allows(&request.body) => {
                    return Err(HandshakeError::NoToken.to_string());
                }
                Packet::Request(request) => asks.extend(self.admit(request)),
                Packet::Cancel(id) => {
                    self.last_cancelled = self.last_cancelled.max(Some(id));
                    self.outbound.cancel(id, self.max_in_flight);
                }
                Packet::Response(_) => return Err("unexpected response: no request was sent".to_owned()),
                Packet::EtcdMember { .. } => return Err("this packet must be the first one".to_owned()),
                Packet::Nodes(_) | Packet::Map(_) | Packet::Catalog(_) | Packet::Founding(_) => {
                    return Err("unexpected cluster update: only the accepting node sends these".to_owned());
                }
                Packet::Hello(_)
                | Packet::Welcome(_)
                | Packet::Goodbye { .. }
                | Packet::Ping(_)
                | Packet::Pong(_) => {
                    unreachable!("the connection handles these packets itself")
                }
            }
        }
        self.router.deliver_raft(envelopes);
        self.router.deliver_asks(asks);
        Ok(())
    }

    /// Accepts Raft messages only if the connected node is the sender and this node is the recipient.
    fn check_envelope(&self, envelope: Envelope) -> Result<Envelope, String> {
        let me: NodeId = self.router.me().node;
        match self.peer {
            Peer::Client => Err("a client may not send Raft messages".to_owned()),
            Peer::Node { node, .. } if envelope.from != node => {
                Err(format!("{node} sent a Raft message on behalf of {}", envelope.from))
            }
            Peer::Node { node, .. } if envelope.to != me => {
                Err(format!("{node} sent a Raft message for {} to {me}", envelope.to))
            }
            Peer::Node { .. } => Ok(envelope),
        }
    }

    /// Admits a request, or answers it with an error.
    fn admit(&mut self, request: Request) -> Option<Ask> {
        let id = request.id;
        if Some(id) <= self.last_cancelled {
            self.outbound.reuse(id);
        }
        let step = if let RequestBody::Write { command, .. } = &request.body { command.step() } else { None };
        let reserve = match request.body {
            RequestBody::Write { command: Command::RenewMany { .. }, .. } => URGENT_REQUESTS,
            // Parts that wait for keys must not keep out the steps that release them.
            _ if step.is_some_and(|step| step.is_ending()) => self.max_in_flight,
            _ => 0,
        };
        let checked = match Arc::strong_count(&self.in_flight) > self.max_in_flight.saturating_add(reserve) {
            true => Err(ServerError::Busy { limit: "unanswered requests per connection".to_owned() }),
            false if step.is_some() && self.peer == Peer::Client => Err(Refusal::Step.into()),
            false => {
                let user = self.login.as_ref().map(Login::principal);
                admit(request, user).map_err(|refusal| self.report(refusal))
            }
        };
        match checked.map(Admitted::into_parts) {
            Ok((request, user)) => {
                // No user has this name, so the answers show nothing that only users may see.
                let user = user.or_else(|| (self.standing == Standing::Joining).then(|| "".into()));
                let (outbound, open) = (self.outbound.clone(), self.in_flight.clone());
                Some(Ask { request, reply: Responder::Remote { outbound, open, user } })
            }
            Err(error) => {
                // If the queue is full of unread responses, the connection closes itself.
                let _ = self.outbound.try_send(Response { id, result: Err(error) });
                None
            }
        }
    }

    /// Logs a refusal if a user lacks a permission, and returns the error for the client.
    fn report(&self, refusal: Refusal) -> ServerError {
        if let Refusal::Denied { user, .. } = &refusal
            && let Some(repeats) = self.log.admit(&refusal.to_string())
        {
            tracing::warn!(user = %user.escape_debug(), repeats, "rejected request: {refusal}");
        }
        refusal.into()
    }
}

impl Login {
    fn principal(&self) -> Principal<'_> {
        Principal { name: &self.name, access: &self.user.access }
    }

    /// Applies changes to the user's access rights.
    fn refresh(&mut self) -> Result<(), String> {
        if self.users.has_changed().unwrap_or(false) {
            let known = self.users.borrow_and_update().get(&*self.name).cloned();
            let known = known.filter(|known| known.token == self.user.token);
            self.user = known.ok_or_else(|| {
                format!("the user {} was removed, or has a new password", self.name.escape_debug())
            })?;
        }
        Ok(())
    }
}
