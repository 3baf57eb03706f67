//! Checks every packet that arrives on an accepted connection before it reaches an actor.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;
use tokio::time::Instant;

use super::authentication::Authentication;
use super::clients::{Account, ConnectionUsage, Ticket};
use super::router::{Ask, Responder, Router};
use crate::logic::access::{Denial, Login, Need, Principal, Rights};
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Command;
use crate::logic::raft::message::Envelope;
use crate::messages::admin::AdminRequest;
use crate::messages::client::{Request, RequestBody, Response, ServerError, URGENT_REQUESTS};
use crate::messages::wire::{Packet, Visitor};
use crate::net::handshake::{HandshakeError, Peer};
use crate::net::outbound::Outbound;
use crate::net::server::admission::{Refusal, admit, need_of};

/// The maximum length of the host in `Packet::From`. It exceeds the longest path of a Unix socket.
const MAX_HOST_BYTES: usize = 255;

/// Checks the packets of one accepted connection and passes them to the router.
#[derive(Debug)]
pub(crate) struct Gate {
    router: Arc<Router>,
    peer: Peer,
    /// The user that the handshake has authenticated, if any.
    login: Option<Login>,
    authentication: Authentication,
    /// From the last `Packet::Within`, which a client inside a node (such as the etcd gateway) sends: the number of
    /// that node's map, and the visitor on whose behalf the client asks.
    within: Option<(u64, Option<Visitor>)>,
    changes: watch::Receiver<Arc<Rights>>,
    /// The name for [`Responder::user`].
    limited_to: Option<Arc<str>>,
    /// Whether the client has asked for a change of the catalog.
    pub(in crate::net) has_asked_for_change: Arc<AtomicBool>,
    /// The accounting of the connection, if it is a client's connection over the network.
    usage: Option<Arc<ConnectionUsage>>,
    /// The host for which a node asks; see [`Packet::From`].
    host: Option<String>,
    /// Whether a node has opened the connection for a user, and has not named the host of that user yet.
    is_relayed: bool,
    /// The account for the current requests, looked up at the first request. Contains `None` if a node asks for itself.
    account: OnceLock<Option<Arc<Account>>>,
    /// The queue for responses. It also carries the current `AuthContext`.
    outbound: Outbound,
    max_in_flight: usize,
    /// Counts the unanswered requests, each of which holds a clone.
    in_flight: Arc<()>,
    /// The highest ID that the client has cancelled.
    last_cancelled: Option<u64>,
    /// When the current batch of packets arrived. The clock is read once for each batch.
    received_at: Instant,
}

impl Gate {
    /// Creates a gate for a connection to `peer`, with the user and the kind of authentication that the handshake has
    /// established. Responses go to `outbound`.
    pub(crate) fn new(
        router: Arc<Router>,
        peer: Peer,
        login: Option<Login>,
        authentication: Authentication,
        outbound: Outbound,
        max_in_flight: usize,
    ) -> Self {
        let mut changes = router.follow_rights();
        let rights = changes.borrow_and_update().clone();
        let mut gate = Gate {
            router,
            peer,
            login,
            authentication,
            within: None,
            changes,
            limited_to: None,
            has_asked_for_change: Arc::default(),
            usage: None,
            host: None,
            is_relayed: false,
            account: OnceLock::new(),
            outbound,
            max_in_flight,
            in_flight: Arc::default(),
            last_cancelled: None,
            received_at: Instant::now(),
        };
        gate.refresh(&rights);
        gate
    }

    /// Attributes the requests of this gate to the connection `usage`.
    pub(in crate::net) fn counted_in(self, usage: Arc<ConnectionUsage>, is_relayed: bool) -> Self {
        Gate { usage: Some(usage), is_relayed, ..self }
    }

    /// Records the host on whose behalf a node asks. A user cannot override its own host: on a user's connection, only
    /// the first host that a relay names is accepted.
    fn set_host(&mut self, host: String) {
        if self.login.is_none() || std::mem::take(&mut self.is_relayed) {
            self.usage.take().inspect(|usage| usage.mark_as_node());
            self.host = Some(host);
            self.account.take();
        }
    }

    fn ticket(&self, request: &Request) -> Option<Arc<Ticket>> {
        let account = self.account.get_or_init(|| {
            let principal = &self.outbound.auth().expect("a gate sets the authorization context").principal;
            let host = self.host.as_deref().unwrap_or_default();
            match &self.usage {
                _ if self.peer != Peer::Client => None,
                Some(usage) => Some(usage.account(principal)),
                None if host.is_empty() && *principal == Principal::Node => None,
                None => Some(self.router.context.clients.account(principal, host)),
            }
        });
        let is_from_port = self.within.is_some() && self.usage.is_none();
        Some(Ticket::of_request(account.clone()?, request, is_from_port, self.received_at))
    }

    /// Returns the newest rights, and updates the authorization context if they have changed.
    fn newest_rights(&mut self) -> Arc<Rights> {
        let newest = self.changes.borrow_and_update();
        let has_changed = newest.has_changed();
        let rights = Arc::clone(&newest);
        drop(newest);
        if has_changed {
            self.refresh(&rights);
        }
        rights
    }

    fn refresh(&mut self, rights: &Rights) {
        self.account.take();
        let principal = self.principal();
        self.limited_to = limited_to(&principal, rights);
        let is_visiting_user = self.login.is_none() && principal.login().is_some();
        let auth = self.router.auth(principal, rights, self.map_within(), is_visiting_user);
        self.outbound = self.outbound.with_auth(auth);
    }

    fn map_within(&self) -> Option<u64> {
        self.within.as_ref().map(|(map, _)| *map)
    }

    /// Whether the client asks on behalf of a user, but this node's map is missing, or too old to list the
    /// client's node.
    fn is_behind_visitor(&self, principal: &Principal) -> bool {
        matches!(self.within, Some((_, Some(Visitor::User { .. }))))
            && (principal.login().is_none() || self.router.map().is_none())
    }

    fn principal(&self) -> Principal {
        if let Some(login) = &self.login {
            return Principal::User(login.clone());
        }
        match (self.authentication, &self.within) {
            (Authentication::Joining, _) => Principal::Newcomer,
            (Authentication::Unproven(store), _) if !self.router.knows_store(store) => Principal::Anonymous,
            (_, Some((_, Some(Visitor::Anonymous)))) => Principal::Anonymous,
            (_, Some((_, Some(Visitor::Certified)))) => Principal::Certified,
            (_, Some((_, Some(Visitor::User { name, seal, password })))) => Principal::User(Login {
                password: password.as_deref().map(Arc::from),
                ..Login::new(name, seal)
            }),
            (_, Some((_, None)) | None) => Principal::Node,
        }
    }

    /// Checks a batch of packets and passes it on. This is the sink of [`crate::net::connection::Connection::run`].
    ///
    /// # Errors
    /// When the other side violates the protocol; the text says how. The connection must be closed.
    pub(crate) fn receive(&mut self, packets: Vec<Packet>) -> Result<(), String> {
        let rights = self.newest_rights();
        if self.peer == Peer::Client {
            self.received_at = Instant::now();
        }
        let mut envelopes = Vec::new();
        let mut asks = Vec::with_capacity(if self.peer == Peer::Client { packets.len() } else { 0 });
        for packet in packets {
            match packet {
                Packet::Raft(envelope) => envelopes.push(self.check_envelope(envelope)?),
                Packet::Request(request) => asks.extend(self.admit(request, &rights)?),
                Packet::Relay { to, request } => self.relay(to, *request, &rights)?,
                Packet::Within { map, visitor } => {
                    if self.host.is_none() {
                        self.set_host(String::new());
                    }
                    self.within = Some((map, visitor));
                    self.refresh(&rights);
                }
                Packet::From { host } if host.len() > MAX_HOST_BYTES => {
                    return Err("the name of the host is too long".to_owned());
                }
                Packet::From { host } => self.set_host(host),
                Packet::Cancel(id) => {
                    self.last_cancelled = self.last_cancelled.max(Some(id));
                    self.outbound.cancel(id, self.max_in_flight);
                }
                Packet::Response(_) => return Err("unexpected response: no request was sent".to_owned()),
                Packet::Integrity(_) => return Err("only a node may send this packet".to_owned()),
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

    /// Passes a step of a transaction on to another node.
    fn relay(&mut self, to: NodeId, request: Request, rights: &Rights) -> Result<(), String> {
        let is_step = matches!(&request.body, RequestBody::Write { command: Command::Step(_), .. });
        if self.peer == Peer::Client || !is_step {
            return Err("only a node may have a request relayed, and only a step of a transaction".to_owned());
        }
        if let Some(Ask { request, .. }) = self.admit(request, rights)? {
            self.router.relay(to, request, &self.outbound);
        }
        Ok(())
    }

    /// Admits a request, or answers it with an error.
    ///
    /// # Errors
    /// If the client must connect again, with credentials that are valid.
    fn admit(&mut self, mut request: Request, rights: &Rights) -> Result<Option<Ask>, String> {
        let id = request.id;
        if Some(id) <= self.last_cancelled {
            self.outbound.reuse(id);
        }
        let outbound = self.outbound.with_ticket(self.ticket(&request));
        let error = match self.check(&mut request, rights) {
            Ok(()) => {
                if matches!(request.body, RequestBody::Admin(AdminRequest::ChangeCatalog { .. })) {
                    self.has_asked_for_change.store(true, Ordering::Relaxed);
                }
                let reply = Responder::Remote {
                    outbound,
                    open: self.in_flight.clone(),
                    user: self.limited_to.clone(),
                };
                return Ok(Some(Ask { request, reply }));
            }
            Err(Rejection::Answer(error)) => error,
            Err(Rejection::Close(reason)) => return Err(reason),
        };
        // If the queue is full of unread responses, the connection closes itself.
        let _ = outbound.try_send(Response { id, result: Err(error) });
        Ok(None)
    }

    fn check(&self, request: &mut Request, rights: &Rights) -> Result<(), Rejection> {
        let command =
            if let RequestBody::Write { command, .. } = &request.body { Some(command) } else { None };
        let step = command.and_then(Command::step);
        let reserve = match command {
            Some(Command::RenewMany { .. }) => URGENT_REQUESTS,
            // Transaction steps that wait for reserved keys must not crowd out the steps that release those keys.
            _ if step.is_some_and(|step| step.is_ending()) => self.max_in_flight,
            _ => 0,
        };
        if Arc::strong_count(&self.in_flight) > self.max_in_flight.saturating_add(reserve) {
            return Err(Rejection::Answer(ServerError::busy("unanswered requests per connection")));
        }
        if self.peer == Peer::Client && step.is_some() {
            return Err(Rejection::Answer(Refusal::Step.into()));
        }
        if self.peer == Peer::Client && matches!(command, Some(Command::RequireRights { .. })) {
            return Err(Rejection::Answer(Refusal::RequireRights.into()));
        }
        let auth = self.outbound.auth().expect("a gate sets the authorization context");
        let refusal = match admit(request, &auth.principal, rights) {
            // This node knows that it lacks a change of rights.
            Ok(()) if auth.is_outdated() && !asks_for_status(request, rights) => {
                return Err(Rejection::Answer(ServerError::rights_have_changed()));
            }
            Ok(()) if self.is_behind_visitor(&auth.principal) => {
                return Err(Rejection::Answer(ServerError::rights_have_changed()));
            }
            Ok(()) => return Ok(()),
            Err(refusal) => refusal,
        };
        let Refusal::Denied { principal, denial } = &refusal else {
            return Err(Rejection::Answer(refusal.into()));
        };
        // Keep the connection of a client inside a node open: it has no other credentials to reconnect with, and its
        // other calls still need their answers.
        let is_gateway = self.within.is_some()
            && !self.authentication.has_lapsed(&self.router)
            && *principal != Principal::Newcomer;
        match denial {
            Denial::NoLogin if !is_gateway => {
                return Err(Rejection::Close(HandshakeError::NoToken.to_string()));
            }
            Denial::LoginEnded if !is_gateway => return Err(Rejection::Close(refusal.to_string())),
            Denial::NoLogin | Denial::LoginEnded | Denial::Lacks(_) => {}
        }
        // Make the client retry if the two nodes' maps differ in a way that matters: this node may lack a grant that
        // the client's node has, and the client's node can explain a denial only if it has the change that caused it.
        let here = rights.number();
        let there = self.map_within().unwrap_or(here);
        if there > here || there < self.router.required_map() {
            return Err(Rejection::Answer(ServerError::rights_have_changed()));
        }
        Err(Rejection::Answer(refusal.into()))
    }
}

/// Returns the name for [`Responder::user`].
pub(in crate::net) fn limited_to(principal: &Principal, rights: &Rights) -> Option<Arc<str>> {
    let is_limited = rights.decide(principal, Need::Operate).is_err();
    // No user has the empty name, so the answers show nothing that only users may see.
    is_limited.then(|| principal.login().map_or_else(Arc::default, |login| login.name.clone()))
}

fn asks_for_status(request: &Request, rights: &Rights) -> bool {
    matches!(need_of(&request.body, rights), Need::Status | Need::Map)
}

/// What becomes of a request that is not admitted.
enum Rejection {
    Answer(ServerError),
    /// The connection ends, for this reason.
    Close(String),
}
