//! Routes messages to actors, on this node and on other nodes.
//!
//! The `Router` also holds what all connections of a node share: the peers, the newest cluster map, and the users'
//! rights. Each has its own submodule. This file delivers messages; start at `deliver_raft` and `deliver_asks`.

mod ask;
mod cluster;
mod peers;
mod relay;
mod rights;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub use self::ask::{Ask, Responder, Service};
pub use self::cluster::Announcement;
use self::cluster::ClusterState;
use self::peers::PeerEntry;
pub(crate) use self::rights::AuthContext;
use self::rights::RightsState;
use super::context::NodeContext;
use super::trust::Trust;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::Integrity;
use crate::logic::raft::membership::Membership;
use crate::logic::raft::message::Envelope;
use crate::messages::admin::AdminRequest;
use crate::messages::client::{Request, RequestBody, Response, ServerError};
use crate::messages::integrity::IntegrityMessage;
use crate::messages::wire::Packet;
use crate::net::handshake::Identity;
use crate::net::outbound::Outbound;

/// Delivers messages to an actor of this process, in order and without blocking.
pub type Sink<M> = Arc<dyn Fn(Vec<M>) + Send + Sync>;

/// Routes messages to the services of all nodes. Shared by all connections, links and actors of a node.
pub struct Router {
    me: Identity,
    peers: RwLock<BTreeMap<NodeId, PeerEntry>>,
    cluster: ClusterState,
    access: RightsState,
    comparisons: OnceLock<Sink<(NodeId, IntegrityMessage)>>,
    raft: RwLock<BTreeMap<ShardId, Sink<Envelope>>>,
    services: RwLock<BTreeMap<Service, Sink<Ask>>>,
    asked: Mutex<Asked>,
    undelivered: AtomicU64,
    /// The shared state of the node. The router needs it to decide which cluster maps to accept.
    pub(crate) context: NodeContext,
}

/// The requests that this node has sent to others.
#[derive(Default)]
struct Asked {
    /// The recipients of their responses, by request ID.
    recipients: BTreeMap<u64, UnboundedSender<Response>>,
    /// The requests that this node relays, by request ID: the sender's connection, and the sender's own ID for the
    /// request.
    relayed: BTreeMap<u64, (Outbound, u64)>,
    last_id: u64,
}

impl Router {
    /// Creates a router. `nodes` lists the addresses of all nodes of the cluster, including this one.
    pub fn new(me: Identity, nodes: impl IntoIterator<Item = (NodeId, String)>) -> Arc<Self> {
        Router::with_context(me.clone(), nodes, NodeContext::new(me.node, Trust::new(me, None)))
    }

    pub(crate) fn with_context(
        me: Identity,
        nodes: impl IntoIterator<Item = (NodeId, String)>,
        context: NodeContext,
    ) -> Arc<Self> {
        let peers = nodes.into_iter().map(|(node, address)| (node, PeerEntry::at(address))).collect();
        Arc::new(Router {
            me,
            peers: RwLock::new(peers),
            cluster: ClusterState::default(),
            access: RightsState::default(),
            comparisons: OnceLock::new(),
            raft: RwLock::default(),
            services: RwLock::default(),
            asked: Mutex::default(),
            undelivered: AtomicU64::new(0),
            context,
        })
    }

    /// Returns the identity of this node.
    pub fn me(&self) -> &Identity {
        &self.me
    }

    /// Returns what this node knows about the integrity of its data.
    #[doc(hidden)]
    pub fn integrity(&self) -> Integrity {
        self.context.trust.integrity().clone()
    }

    /// Changes the record of integrity. `change` runs under a lock, and must not call the router.
    #[doc(hidden)]
    pub fn update_integrity<T>(&self, change: impl FnOnce(&mut Integrity) -> T) -> T {
        change(&mut self.context.trust.integrity())
    }

    /// Registers the Raft peer of a shard. Replaces an earlier one.
    pub fn register_raft(&self, shard: ShardId, sink: Sink<Envelope>) {
        self.raft.write().insert(shard, sink);
    }

    /// Registers the actor that handles the requests to a service. Replaces an earlier one.
    pub fn register(&self, service: Service, sink: Sink<Ask>) {
        self.services.write().insert(service, sink);
    }

    /// Registers the recipient of the messages with which replicas are compared.
    #[cfg(feature = "server")]
    pub(crate) fn register_comparisons(&self, sink: Sink<(NodeId, IntegrityMessage)>) {
        assert!(self.comparisons.set(sink).is_ok(), "a node is assembled once");
    }
}

/// Message delivery.
impl Router {
    /// Sends a message to this node or to another. It may be lost.
    #[cfg(feature = "server")]
    pub(crate) fn send_integrity(&self, to: NodeId, message: IntegrityMessage) {
        if to == self.me.node {
            self.deliver_integrity(to, message);
        } else if let Some(link) = self.outbound(to).filter(|link| link.is_connected()) {
            let _ = link.try_send(message);
        }
    }

    pub(in crate::net) fn deliver_integrity(&self, from: NodeId, message: IntegrityMessage) {
        if let Some(sink) = self.comparisons.get() {
            sink(vec![(from, message)]);
        }
    }

    /// Sends each envelope to its recipient. Envelopes that cannot be sent are dropped and counted: Raft retries.
    pub fn send_raft(&self, envelopes: impl IntoIterator<Item = Envelope>) {
        self.send_raft_of(None, envelopes);
    }

    /// Like [`send_raft`](Self::send_raft), for a replica with this membership. It drops the requests to replicas that
    /// a healed node has lost, because they would create an empty replica with the vote of the lost one.
    pub(crate) fn send_raft_of(
        &self,
        membership: Option<&Membership>,
        envelopes: impl IntoIterator<Item = Envelope>,
    ) {
        let mut local = Vec::new();
        let peers = self.peers.read();
        for envelope in envelopes {
            if envelope.to == self.me.node {
                local.push(envelope);
            } else if let Some(entry) = peers.get(&envelope.to)
                && let Some(link) = &entry.link
                && membership.is_none_or(|membership| !entry.has_lost_recipient(&envelope, membership))
            {
                // The queue counts the envelopes that it refuses.
                let _ = link.try_send(envelope);
            } else {
                self.undelivered.fetch_add(1, Ordering::Relaxed);
            }
        }
        drop(peers);
        self.deliver_raft(local);
    }

    /// Passes envelopes to the Raft peers of this node, in order for each shard.
    pub fn deliver_raft(&self, envelopes: Vec<Envelope>) {
        for (shard, envelopes) in group_by_address(envelopes, |envelope| envelope.shard) {
            let sink = self.raft.read().get(&shard).cloned();
            match sink {
                Some(sink) => sink(envelopes),
                None => drop(self.undelivered.fetch_add(envelopes.len() as u64, Ordering::Relaxed)),
            }
        }
    }

    /// Passes requests to the actors of this node, in order for each actor. Requests to a service that this node does
    /// not run are answered with an error.
    pub fn deliver_asks(&self, asks: Vec<Ask>) {
        for (service, asks) in group_by_address(asks, Ask::service) {
            #[cfg(feature = "server")]
            let asks =
                if service == Service::Admin { super::health::note_requests(self, asks) } else { asks };
            let sink = self.services.read().get(&service).cloned();
            match sink {
                Some(sink) => sink(asks),
                None => asks.iter().for_each(|ask| ask.refuse(not_served(service))),
            }
        }
    }

    /// Sends a request to this node and to all connected ones. The returned channel ends after the last response. It
    /// stays open if a response is lost.
    pub(crate) fn ask_connected(&self, request: AdminRequest) -> UnboundedReceiver<Response> {
        let (reply, responses) = unbounded_channel();
        let request = Request { id: 0, shard: ShardId::SYSTEM, body: RequestBody::Admin(request) };
        self.asked.lock().recipients.retain(|_, reply| !reply.is_closed());
        for node in self.connected() {
            self.ask(node, None, request.shard, request.body.clone(), &reply);
        }
        self.deliver_asks(vec![Ask { request, reply: Responder::Local(reply) }]);
        responses
    }

    /// Sends a request to this node, to one that is connected, or to any node `via` one that is connected. Returns its
    /// ID. The response may be lost, so the caller must [`forget`](Self::forget) a request for which it no longer
    /// waits.
    pub(crate) fn ask(
        &self,
        node: NodeId,
        via: Option<NodeId>,
        shard: ShardId,
        body: RequestBody,
        reply: &UnboundedSender<Response>,
    ) -> Option<u64> {
        let link = self.outbound(via.unwrap_or(node)).filter(Outbound::is_connected);
        let mut asked = self.asked.lock();
        asked.last_id += 1;
        let id = asked.last_id;
        let request = Request { id, shard, body };
        if node == self.me.node {
            drop(asked);
            self.deliver_asks(vec![Ask { request, reply: Responder::Local(reply.clone()) }]);
        } else {
            match via {
                Some(_) => link?.try_send(Packet::Relay { to: node, request: Box::new(request) }).ok()?,
                None => link?.try_send(request).ok()?,
            }
            asked.recipients.insert(id, reply.clone());
        }
        Some(id)
    }

    /// Ignores the response to a request of this node.
    pub(crate) fn forget(&self, id: u64) {
        self.asked.lock().recipients.remove(&id);
    }

    /// Passes on a response to a request of this node. Returns it if no recipient expects it.
    pub(in crate::net) fn deliver_response(&self, response: Response) -> Option<Response> {
        let recipient = self.asked.lock().recipients.remove(&response.id);
        let Some(reply) = recipient else { return self.return_relayed(response) };
        // The recipient may have stopped waiting.
        let _ = reply.send(response);
        None
    }

    /// Returns the number of Raft messages that could not be delivered: to nodes without a link, and to shards that
    /// this node does not know.
    pub fn undelivered(&self) -> u64 {
        self.undelivered.load(Ordering::Relaxed)
    }
}

/// Returns the error for a request to a service that this node does not run.
fn not_served(service: Service) -> ServerError {
    match service {
        Service::Coordinator => ServerError::Invalid(
            "MapReduce is disabled on this node: set `[mapreduce] enabled = true` on every node, and restart"
                .to_owned(),
        ),
        Service::Worker => ServerError::Invalid("this node runs no MapReduce worker".to_owned()),
        Service::Kv(_) | Service::Admin | Service::Controller => ServerError::NoSuchShard,
    }
}

/// Groups a batch by address, and preserves the order within each group. Nearly always there is one group.
fn group_by_address<K: Ord + Copy, M>(messages: Vec<M>, address: impl Fn(&M) -> K) -> Vec<(K, Vec<M>)> {
    let Some(first) = messages.first().map(&address) else { return Vec::new() };
    if messages.iter().all(|message| address(message) == first) {
        return vec![(first, messages)];
    }
    let mut groups: BTreeMap<K, Vec<M>> = BTreeMap::new();
    for message in messages {
        groups.entry(address(&message)).or_default().push(message);
    }
    groups.into_iter().collect()
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("me", &self.me).finish_non_exhaustive()
    }
}
