//! Routes messages to actors, on this node and on other nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};

use super::handshake::{HandshakeError, Identity, Peer};
use super::outbound::{Outbound, SendError};
use crate::logic::access::Users;
use crate::logic::cluster::ClusterMap;
use crate::logic::features::{FIRST, Level};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::raft::message::Envelope;
use crate::messages::admin::AdminRequest;
use crate::messages::client::{Request, RequestBody, Response, ServerError};
use crate::messages::wire::{Hello, Packet};

/// Delivers messages to an actor of this process, in order and without blocking.
pub type Sink<M> = Arc<dyn Fn(Vec<M>) + Send + Sync>;

/// The recipient of a response, in this process or behind a connection.
#[derive(Clone, Debug)]
pub enum Responder {
    /// A client in this process.
    Local(UnboundedSender<Response>),
    /// A client behind a connection.
    Remote {
        /// The send queue of the connection.
        outbound: Outbound,
        /// The counter of its open requests.
        open: Arc<()>,
        /// The name of the user; `None` for a client that may do everything.
        user: Option<Arc<str>>,
    },
}

impl Responder {
    /// Sends a response.
    ///
    /// # Errors
    /// When the response was certainly not delivered.
    pub fn tell(&self, response: Response) -> Result<(), SendError> {
        match self {
            Responder::Local(client) => client.send(response).map_err(|_| SendError::Closed),
            Responder::Remote { outbound, .. } => outbound.try_send(response),
        }
    }

    /// Returns the name of the user; `None` for a client that may do everything.
    pub fn user(&self) -> Option<&str> {
        if let Responder::Remote { user, .. } = self { user.as_deref() } else { None }
    }
}

/// A request together with the recipient of its response.
#[derive(Debug)]
pub struct Ask {
    /// The request.
    pub request: Request,
    /// The recipient of the response. Answer each request exactly once, with its ID, and then drop the `Ask`: a
    /// connection counts those that exist.
    pub reply: Responder,
}

/// A service of a node that handles [`Ask`]s.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// The KV server of a shard.
    Kv(ShardId),
    /// The administration of the node.
    Admin,
    /// The shard controller.
    Controller,
    /// The coordinator of MapReduce jobs.
    Coordinator,
    /// The worker that runs MapReduce tasks.
    Worker,
}

/// The cluster state that a node sends to all connected peers whenever it changes.
#[derive(Clone, Debug, Default)]
pub enum Announcement {
    /// The node is not a member of a cluster, because it is a worker.
    #[default]
    None,
    /// The cluster does not exist yet. Holds a hash of all founders, their data directories, and the settings that they
    /// must share; 0 while a founder is not connected. The cluster is created when all founders send the same hash.
    Founding(u64),
    /// The cluster exists. Holds the newest cluster map that this node has.
    Founded(Arc<ClusterMap>),
}

/// The maximum length of an address that a peer advertises, in bytes.
const MAX_ADDRESS: usize = 300;

/// The maximum number of other addresses to remember for a node.
const MAX_OTHER_ADDRESSES: usize = 4;

/// The maximum number of accepted nodes that the cluster map of this node does not list yet.
const MAX_UNLISTED: usize = 64;

/// Routes messages to the services of all nodes. Shared by all connections, links and actors of a node.
pub struct Router {
    me: Identity,
    table: RwLock<Table>,
    announcements: watch::Sender<Announcement>,
    /// Notified when `announcements` changes. It wakes waiting connections in order; the channel would wake them in
    /// random order, and simulations could not be reproduced.
    announced: Notify,
    users: watch::Sender<Arc<Users>>,
    undelivered: AtomicU64,
}

#[derive(Default)]
struct Table {
    peers: BTreeMap<NodeId, PeerEntry>,
    raft: BTreeMap<ShardId, Sink<Envelope>>,
    services: BTreeMap<Service, Sink<Ask>>,
    /// The recipients of the responses that this node expects from others, by request ID.
    asked: BTreeMap<u64, UnboundedSender<Response>>,
    /// The ID of the last of these requests.
    last_asked: u64,
}

#[derive(Default)]
struct PeerEntry {
    address: String,
    /// Where the node may also be, according to the cluster map and to other nodes. Cleared when the node itself
    /// announces its address.
    other_addresses: Vec<String>,
    /// The number of attempts to connect to it.
    attempts: usize,
    /// The ID of its data directory, if known.
    store: Option<u64>,
    /// The feature level of its program when it last connected.
    level: Option<Level>,
    /// The send queue of this node's connection to it.
    link: Option<Outbound>,
}

impl PeerEntry {
    fn suggest_address(&mut self, address: &str) {
        let is_known = self.address == address || self.other_addresses.iter().any(|other| other == address);
        if !is_known && !address.is_empty() && address.len() <= MAX_ADDRESS {
            self.other_addresses.truncate(MAX_OTHER_ADDRESSES - 1);
            self.other_addresses.push(address.to_owned());
        }
    }
}

impl Router {
    /// Creates a router. `nodes` lists the addresses of all nodes of the cluster, including this one.
    pub fn new(me: Identity, nodes: impl IntoIterator<Item = (NodeId, String)>) -> Arc<Self> {
        let peers = nodes
            .into_iter()
            .map(|(node, address)| (node, PeerEntry { address, ..PeerEntry::default() }))
            .collect();
        Arc::new(Router {
            me,
            table: RwLock::new(Table { peers, ..Table::default() }),
            announcements: watch::Sender::default(),
            announced: Notify::new(),
            users: watch::Sender::default(),
            undelivered: AtomicU64::new(0),
        })
    }

    /// Returns the identity of this node.
    pub fn me(&self) -> &Identity {
        &self.me
    }

    /// Returns the addresses of all nodes of the cluster.
    pub fn nodes(&self) -> Vec<(NodeId, String)> {
        let map = self.map();
        let is_member = |node: &NodeId| map.as_ref().is_none_or(|map| map.is_member(*node));
        let table = self.read();
        let members = table.peers.iter().filter(|(node, _)| is_member(node));
        members.map(|(node, entry)| (*node, entry.address.clone())).collect()
    }

    /// Returns all other nodes that this one knows, including removed ones and those that its map does not list yet.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.read().peers.keys().copied().filter(|node| *node != self.me.node).collect()
    }

    /// Returns the address of a node; empty if unknown.
    pub fn address(&self, node: NodeId) -> String {
        self.read().peers.get(&node).map(|entry| entry.address.clone()).unwrap_or_default()
    }

    /// Returns the address for the next attempt to connect to a node. If it may have moved, its possible addresses are
    /// tried in turn.
    pub fn next_address(&self, node: NodeId) -> String {
        let mut table = self.write();
        let Some(entry) = table.peers.get_mut(&node) else { return String::new() };
        let turn = entry.attempts % (entry.other_addresses.len() + 1);
        entry.attempts += 1;
        entry.other_addresses.get(turn).unwrap_or(&entry.address).clone()
    }

    /// Remembers the addresses that another node has for the nodes. They may be older than those known here.
    pub fn suggest_addresses(&self, nodes: &[(NodeId, String)]) {
        let mut table = self.write();
        for (node, address) in nodes {
            if let Some(entry) = table.peers.get_mut(node) {
                entry.suggest_address(address);
            }
        }
    }

    /// Sets the address that a known node has announced. An empty address changes nothing.
    pub fn set_address(&self, node: NodeId, address: &str) {
        let mut table = self.write();
        let Some(entry) = table.peers.get_mut(&node) else { return };
        if address.is_empty() || address.len() > MAX_ADDRESS {
            return;
        }
        entry.other_addresses.clear();
        if entry.address == address {
            return;
        }
        entry.address = address.to_owned();
        drop(table);
        // Clients and other nodes receive the new address.
        self.announce(|_| true);
    }

    /// Adopts a newer cluster map, with its nodes, their data directories and its users. Returns `false` if this node
    /// already has this map or a newer one, or if the number of shards differs.
    pub fn adopt(&self, map: ClusterMap) -> bool {
        // The lock serializes concurrent calls.
        let mut table = self.write();
        if map.shards != self.me.shards || self.map().is_some_and(|known| known.number >= map.number) {
            return false;
        }
        for (node, member) in &map.nodes {
            let entry = table.peers.entry(*node).or_default();
            entry.store = Some(member.store);
            match entry.address.is_empty() {
                true => entry.address.clone_from(&member.address),
                false => entry.suggest_address(&member.address),
            }
        }
        self.set_users(&map.users);
        self.announce(|latest| {
            *latest = Announcement::Founded(Arc::new(map));
            true
        });
        true
    }

    /// Sets the users. [`adopt`](Self::adopt) does so too; call this in a process without a cluster map.
    pub fn set_users(&self, users: &Users) {
        self.users.send_if_modified(|known| {
            let is_new = **known != *users;
            if is_new {
                *known = Arc::new(users.clone());
            }
            is_new
        });
    }

    /// Returns the users of the cluster, whose tokens authenticate clients.
    pub fn users(&self) -> watch::Receiver<Arc<Users>> {
        self.users.subscribe()
    }

    /// Returns the newest cluster map; `None` before the cluster is created.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        match &*self.announcements.borrow() {
            Announcement::Founded(map) => Some(map.clone()),
            _ => None,
        }
    }

    /// Returns the feature level that the cluster uses.
    pub fn level(&self) -> Level {
        if let Announcement::Founded(map) = &*self.announcements.borrow() { map.level } else { FIRST }
    }

    /// Returns the highest feature level that all nodes of the cluster support; `None` unless all are connected.
    pub fn common_level(&self) -> Option<Level> {
        let map = self.map()?;
        let table = self.read();
        let level_of = |(node, _)| {
            let entry = table.peers.get(&node)?;
            entry.level.filter(|_| entry.link.as_ref().is_some_and(Outbound::is_connected))
        };
        let others = map.members().filter(|(node, _)| *node != self.me.node).map(level_of);
        others.chain([Some(self.me.level)]).min().flatten()
    }

    /// Sends the other founders the digest of this node; see [`Announcement::Founding`].
    pub fn announce_founders(&self, digest: u64) {
        self.announce(|latest| match latest {
            Announcement::Founded(_) => false,
            Announcement::Founding(sent) if *sent == digest => false,
            _ => {
                *latest = Announcement::Founding(digest);
                true
            }
        });
    }

    /// Sends the latest announcement to all connections if `change` returns `true`.
    fn announce(&self, change: impl FnOnce(&mut Announcement) -> bool) {
        if self.announcements.send_if_modified(change) {
            self.announced.notify_waiters();
        }
    }

    /// Returns the announcements for connected nodes and clients. Wait for them with [`announced`](Self::announced).
    pub(super) fn announcements(&self) -> watch::Receiver<Announcement> {
        self.announcements.subscribe()
    }

    /// Waits until there is an announcement that the receiver has not seen.
    pub(super) async fn announced(&self, receiver: &watch::Receiver<Announcement>) {
        loop {
            let announced = self.announced.notified();
            if receiver.has_changed().expect("the router holds the sender") {
                return;
            }
            announced.await;
        }
    }

    /// Returns the packet that carries an announcement to `peer`; `None` if it is not meant for that peer.
    pub(super) fn packet_for(&self, announcement: &Announcement, peer: Peer) -> Option<Packet> {
        match (announcement, peer) {
            (Announcement::Founded(_), Peer::Client) => Some(Packet::Nodes(self.nodes())),
            (Announcement::Founded(map), Peer::Node { .. }) => {
                Some(Packet::Map(Box::new(ClusterMap::clone(map))))
            }
            (Announcement::Founding(digest), Peer::Node { .. }) => Some(Packet::Founding(*digest)),
            _ => None,
        }
    }

    /// Returns the send queue of the link to `node`; `None` if there is no link.
    pub fn outbound(&self, node: NodeId) -> Option<Outbound> {
        self.read().peers.get(&node).and_then(|entry| entry.link.clone())
    }

    /// Sets the send queue of the link to `node`. Unknown nodes are ignored.
    pub fn set_link(&self, node: NodeId, link: Outbound) {
        if let Some(entry) = self.write().peers.get_mut(&node) {
            entry.link = Some(link);
        }
    }

    /// Checks whether this node has lost its data: it waits to create a cluster, but the connecting node has a map of
    /// that cluster, with the data directory `known` for this node. 0 means that it has no map.
    ///
    /// # Errors
    /// When this node has another data directory.
    pub(super) fn check_self(&self, known: u64) -> Result<(), HandshakeError> {
        let Identity { node, store: actual, .. } = self.me;
        if known == 0 || known == actual || !self.is_founding() {
            return Ok(());
        }
        Err(HandshakeError::Store { node, known, actual })
    }

    fn is_founding(&self) -> bool {
        matches!(*self.announcements.borrow(), Announcement::Founding(_))
    }

    /// Accepts a node that has joined after this one received its map, if it knows the data directory of this node.
    ///
    /// All nodes that this one knows may have been replaced while it was down. Then only a new node can send it the
    /// current map, which lists that node.
    pub(super) fn introduce(&self, hello: &Hello) {
        let (Some(node), Some(map)) = (hello.node, self.map()) else { return };
        let is_newer = map.nodes.keys().all(|known| *known < node);
        let has_address = (1..=MAX_ADDRESS).contains(&hello.address.len());
        if !is_newer || !has_address || hello.peer_store != self.me.store || mutant!(RejectsNewerNodes) {
            return;
        }
        let mut table = self.write();
        if table.peers.len() < map.nodes.len() + MAX_UNLISTED {
            let entry = PeerEntry { address: hello.address.clone(), ..PeerEntry::default() };
            table.peers.entry(node).or_insert(entry);
        }
    }

    /// Checks the data directory and the feature level of a node that connects, and records both. The data directory
    /// must be the same as before, except that founders may change it until the cluster is created. Clients need no
    /// check.
    ///
    /// # Errors
    /// When the node is unknown, has another data directory than before, or lacks features that the cluster uses.
    pub fn check_peer(&self, peer: Peer) -> Result<(), HandshakeError> {
        let Peer::Node { node, store, level } = peer else { return Ok(()) };
        let used = self.level();
        let mut table = self.write();
        let is_founding = self.is_founding();
        let entry = table.peers.get_mut(&node).ok_or(HandshakeError::UnknownNode { node })?;
        match entry.store {
            Some(known) if known != store && !is_founding => {
                Err(HandshakeError::Store { node, known, actual: store })
            }
            _ if level < used => Err(HandshakeError::Level { node, theirs: level, used }),
            _ => {
                entry.store = Some(store);
                entry.level = Some(level);
                Ok(())
            }
        }
    }

    /// Registers the Raft peer of a shard. Replaces an earlier one.
    pub fn register_raft(&self, shard: ShardId, sink: Sink<Envelope>) {
        self.write().raft.insert(shard, sink);
    }

    /// Registers the actor that handles the requests to a service. Replaces an earlier one.
    pub fn register(&self, service: Service, sink: Sink<Ask>) {
        self.write().services.insert(service, sink);
    }
}

/// Message delivery.
impl Router {
    /// Returns the nodes to which this node has a connected link.
    pub fn connected(&self) -> Vec<NodeId> {
        let table = self.read();
        let is_up = |entry: &PeerEntry| entry.link.as_ref().is_some_and(Outbound::is_connected);
        table.peers.iter().filter(|(_, entry)| is_up(entry)).map(|(node, _)| *node).collect()
    }

    /// Sends each envelope to its recipient. Envelopes that cannot be sent are dropped and counted: Raft retries.
    pub fn send_raft(&self, envelopes: impl IntoIterator<Item = Envelope>) {
        let mut local = Vec::new();
        let table = self.read();
        for envelope in envelopes {
            if envelope.to == self.me.node {
                local.push(envelope);
            } else if let Some(link) = table.peers.get(&envelope.to).and_then(|entry| entry.link.as_ref()) {
                // The queue counts the envelopes that it refuses.
                let _ = link.try_send(envelope);
            } else {
                self.undelivered.fetch_add(1, Ordering::Relaxed);
            }
        }
        drop(table);
        self.deliver_raft(local);
    }

    /// Passes envelopes to the Raft peers of this node, in order for each shard.
    pub fn deliver_raft(&self, envelopes: Vec<Envelope>) {
        for (shard, envelopes) in group_by_address(envelopes, |envelope| envelope.shard) {
            let sink = self.read().raft.get(&shard).cloned();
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
            let sink = self.read().services.get(&service).cloned();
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
        let mut table = self.write();
        let Table { peers, asked, last_asked, .. } = &mut *table;
        asked.retain(|_, reply| !reply.is_closed());
        for link in peers.values().filter_map(|entry| entry.link.as_ref()).filter(|link| link.is_connected())
        {
            *last_asked += 1;
            if link.try_send(Request { id: *last_asked, ..request.clone() }).is_ok() {
                asked.insert(*last_asked, reply.clone());
            }
        }
        drop(table);
        self.deliver_asks(vec![Ask { request, reply: Responder::Local(reply) }]);
        responses
    }

    /// Passes on a response to [`ask_connected`](Self::ask_connected). Returns it if no recipient expects it.
    pub(super) fn deliver_response(&self, response: Response) -> Option<Response> {
        let Some(reply) = self.write().asked.remove(&response.id) else { return Some(response) };
        // The recipient may have stopped waiting.
        let _ = reply.send(response);
        None
    }

    /// Returns the number of Raft messages that could not be delivered: to nodes without a link, and to shards that
    /// this node does not know.
    pub fn undelivered(&self) -> u64 {
        self.undelivered.load(Ordering::Relaxed)
    }

    // Poisoning is ignored: every change is a single insertion or removal, so a panic cannot leave the table
    // inconsistent.
    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl Ask {
    /// Returns the service that handles the request.
    pub fn service(&self) -> Service {
        match &self.request.body {
            RequestBody::Admin(
                AdminRequest::Cluster | AdminRequest::ClusterAt { .. } | AdminRequest::ChangeCluster(_),
            ) => Service::Controller,
            RequestBody::Admin(_) => Service::Admin,
            RequestBody::MapReduce(request) if request.is_for_worker() => Service::Worker,
            RequestBody::MapReduce(_) => Service::Coordinator,
            RequestBody::Write { .. } | RequestBody::Read { .. } => Service::Kv(self.request.shard),
        }
    }

    /// Answers the request with an error.
    pub fn refuse(&self, error: ServerError) {
        // Fails only if the client is gone or does not read its responses.
        let _ = self.reply.tell(Response { id: self.request.id, result: Err(error) });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_may_have_moved_is_tried_at_each_address_until_it_announces_one() {
        let me = Identity { cluster: "test".to_owned(), node: NodeId(1), store: 1, shards: 1, level: FIRST };
        let (peer, old, new) = (NodeId(2), "old:1".to_owned(), "new:1".to_owned());
        let router = Router::new(me, [(peer, old.clone())]);
        let next_two = || {
            let mut addresses = [router.next_address(peer), router.next_address(peer)];
            addresses.sort();
            addresses
        };
        assert_eq!(next_two(), [&*old, &*old]);
        router.suggest_addresses(&[(peer, new.clone())]);
        assert_eq!(next_two(), [&*new, &*old]);
        assert_eq!(router.address(peer), old, "other nodes may have outdated addresses");
        router.set_address(peer, &new);
        assert_eq!(next_two(), [&*new, &*new]);
        assert_eq!(router.address(peer), new);
    }
}
