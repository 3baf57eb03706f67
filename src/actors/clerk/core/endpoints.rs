//! The known addresses, and the state of the connection to each.
//!
//! The table contains the address of each node, and the configured addresses as seeds. An address is only a hint,
//! because host names can be shared, stale or reused. So the clerk keeps one connection to each node, at whichever
//! address the node has answered, and dials every address that may lead to a node that is not connected.

pub(super) mod relays;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::relays::Round;
use super::backoff;
use crate::logic::features::Level;
use crate::logic::ids::NodeId;
use crate::messages::wire::Welcome;
use crate::net::absence::may_be_down;

/// Maximum number of addresses. Further ones are ignored.
const MAX_ENDPOINTS: usize = 64;
/// Maximum length of an address.
const MAX_ADDRESS: usize = 300;
/// How long a client whose credentials were rejected keeps looking for a node that accepts them. Some nodes may not
/// know a new user yet.
const REJECTION_TIME: Duration = Duration::from_millis(300);

/// The initial pause before redialling an address that led to an already connected node. The pause doubles each time.
const DUPLICATE_PAUSE: Duration = Duration::from_millis(250);
/// The upper limits of that pause, for a node's listed address and for a seed. Each attempt costs a full handshake.
const MAX_NODE_PAUSE: Duration = Duration::from_secs(1);
const MAX_SEED_PAUSE: Duration = Duration::from_secs(8);

/// The ID of an address in the clerk's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId(pub u32);

#[derive(Debug, Default)]
struct Endpoint {
    /// The address to dial; empty for a relayed connection.
    address: String,
    /// Whether the connection goes through a relay. Also set for a stalled connection whose address was moved to a new
    /// endpoint.
    is_relayed: bool,
    /// The start of the last attempt to connect.
    dialled_at: Duration,
    /// Whether the user configured the address; such an address is never dropped.
    configured: bool,
    /// The node that the cluster lists with this address.
    owner: Option<NodeId>,
    /// The node that has last answered at this address, or else its owner.
    node: Option<NodeId>,
    /// How many times this address has led to an already connected node. Reset when any connection is lost.
    duplicates: u32,
    /// The ID of the node's data directory, as of the last handshake.
    store: Option<u64>,
    /// The feature level that the node supports, as of the last handshake; 0 if the node has not reported one.
    level: Level,
    link: Link,
    /// The number of failures since the last successful connection.
    failures: u32,
    /// The reason of the last of these failures.
    failure: Option<String>,
    /// Whether that failure was the end of an open connection, as opposed to an attempt to connect.
    was_up: bool,
    /// The number of requests without a response.
    in_flight: usize,
    /// The time of the last response.
    heard_at: Option<Duration>,
    /// When a long request or response was last seen to make progress.
    transferred_at: Option<Duration>,
    /// When the first abandoned request was sent; cleared by any response.
    silent_since: Option<Duration>,
    /// When the liveness test of the connection was sent; cleared when anything arrives.
    tested_at: Option<Duration>,
}

impl Endpoint {
    /// Delays the next attempt, because the address leads to this node, which is connected already.
    fn pause_as_duplicate(&mut self, node: NodeId, now: Duration) {
        let longest = if self.owner.is_some() { MAX_NODE_PAUSE } else { MAX_SEED_PAUSE };
        let pause = DUPLICATE_PAUSE.saturating_mul(2_u32.saturating_pow(self.duplicates)).min(longest);
        self.link = Link::Down { dial_at: now + pause };
        self.node = Some(node);
        self.duplicates = self.duplicates.saturating_add(1);
        self.failure = Some(format!("{node} answers at this address"));
        self.was_up = false;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Down {
        dial_at: Duration,
    },
    Dialling,
    Up,
    /// A relayed connection that only waits for its last responses.
    Retired,
}

impl Default for Link {
    /// A new address is dialled at once.
    fn default() -> Link {
        Link::Down { dial_at: Duration::ZERO }
    }
}

/// The table of addresses.
#[derive(Debug)]
pub(super) struct Endpoints {
    table: BTreeMap<EndpointId, Endpoint>,
    next_id: u32,
    /// Maximum number of requests in flight per endpoint.
    max_in_flight: usize,
    /// When and why a node rejected the credentials of this client, for the first time since any node accepted them.
    rejected: Option<(Duration, String)>,
    rounds: BTreeMap<NodeId, Round>,
}

impl Endpoints {
    /// Creates a table of the configured addresses, to which the clerk connects immediately.
    pub(super) fn new(addresses: &[String], max_in_flight: usize) -> Self {
        let mut endpoints = Endpoints {
            table: BTreeMap::new(),
            next_id: 0,
            max_in_flight,
            rejected: None,
            rounds: BTreeMap::new(),
        };
        for address in addresses {
            endpoints.insert(Endpoint { address: address.clone(), configured: true, ..Endpoint::default() });
        }
        endpoints
    }

    /// Adds an endpoint, unless another one dials its address already.
    fn insert(&mut self, endpoint: Endpoint) {
        let known = self.table.values().any(|e| e.address == endpoint.address && e.link != Link::Up);
        if known || self.table.len() >= MAX_ENDPOINTS {
            return;
        }
        self.table.insert(EndpointId(self.next_id), endpoint);
        self.next_id += 1;
    }

    /// Whether the endpoint is connected.
    pub(super) fn is_up(&self, id: EndpointId) -> bool {
        self.table.get(&id).is_some_and(|e| e.link == Link::Up)
    }

    /// Returns the feature level of the node at this address, if it is below `needed`.
    pub(super) fn level_below(&self, id: EndpointId, needed: Level) -> Option<Level> {
        self.table.get(&id).map(|e| e.level).filter(|level| (1..needed).contains(level))
    }

    /// Records a response of the endpoint.
    pub(super) fn heard(&mut self, id: EndpointId, now: Duration) {
        if let Some(endpoint) = self.table.get_mut(&id) {
            endpoint.heard_at = Some(now);
            endpoint.tested_at = None;
            endpoint.silent_since = None;
        }
    }

    pub(super) fn note_transfer(&mut self, id: EndpointId, now: Duration) {
        if let Some(endpoint) = self.table.get_mut(&id) {
            endpoint.transferred_at = Some(now);
            endpoint.tested_at = None;
        }
    }

    /// Whether a long request or response has made progress after this time.
    pub(super) fn has_transferred_since(&self, id: EndpointId, since: Duration) -> bool {
        self.table.get(&id).is_some_and(|e| e.transferred_at > Some(since))
    }

    /// Records that the request sent at `sent` was abandoned. Returns the start of the endpoint's silence, or `None` if
    /// the endpoint has responded since `sent`.
    pub(super) fn unanswered(&mut self, id: EndpointId, sent: Duration) -> Option<Duration> {
        let endpoint = self.table.get_mut(&id).filter(|e| e.heard_at <= Some(sent))?;
        Some(*endpoint.silent_since.get_or_insert(sent))
    }

    /// Returns the start of the endpoint's silence, given that a response has been expected since `due`.
    pub(super) fn silent_since(&self, id: EndpointId, due: Duration) -> Duration {
        let Some(endpoint) = self.table.get(&id) else { return due };
        endpoint.silent_since.unwrap_or(due.max(endpoint.heard_at.unwrap_or_default()))
    }

    /// Whether the endpoint has responded to any request at this time or later.
    pub(super) fn heard_since(&self, id: EndpointId, since: Duration) -> bool {
        self.table.get(&id).is_some_and(|e| e.heard_at >= Some(since))
    }

    /// Returns the first connected endpoint from `id` on that has this feature level; `id` if none has.
    pub(super) fn with_level(&self, id: EndpointId, needed: Level) -> EndpointId {
        let able = self.up().filter(|other| self.level_below(*other, needed).is_none());
        able.min_by_key(|other| *other < id).unwrap_or(id)
    }

    /// Whether another request may be sent to the endpoint.
    pub(super) fn has_capacity(&self, id: EndpointId) -> bool {
        self.table.get(&id).is_some_and(|e| e.in_flight < self.max_in_flight)
    }

    /// Records that a request is sent to the endpoint.
    pub(super) fn sent(&mut self, id: EndpointId) {
        if let Some(endpoint) = self.table.get_mut(&id) {
            endpoint.in_flight += 1;
        }
    }

    /// Records that a request to the endpoint was answered or abandoned.
    pub(super) fn request_finished(&mut self, id: EndpointId) {
        if let Some(endpoint) = self.table.get_mut(&id) {
            endpoint.in_flight = endpoint.in_flight.saturating_sub(1);
        }
    }

    /// Returns each endpoint with the number of its unanswered requests.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = (EndpointId, usize)> {
        self.table.iter().map(|(id, endpoint)| (*id, endpoint.in_flight))
    }

    /// Returns the connected endpoints, in the order of the table.
    pub(super) fn up(&self) -> impl Iterator<Item = EndpointId> {
        self.table.iter().filter(|(_, e)| e.link == Link::Up).map(|(id, _)| *id)
    }

    /// Returns all addresses, in the order of the table.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.table.values().filter(|e| !e.is_relayed).map(|e| &*e.address)
    }

    /// Returns the connected endpoint of this node.
    pub(super) fn of_node(&self, node: NodeId) -> Option<EndpointId> {
        self.table.iter().find(|(_, e)| e.link == Link::Up && e.node == Some(node)).map(|(id, _)| *id)
    }

    /// Returns the name of the node at this address for error messages.
    pub(super) fn name(&self, id: EndpointId) -> String {
        self.node(id).map_or("the node".to_owned(), |node| node.to_string())
    }

    /// Returns the node at this address, if known.
    pub(super) fn node(&self, id: EndpointId) -> Option<NodeId> {
        self.table.get(&id)?.node
    }

    /// Whether this welcome shows that a new cluster has taken over the name and the addresses: the node has a
    /// different data directory than before, and no other node is connected. If other nodes are connected, this node
    /// has merely lost its data, and they do not accept it.
    pub(super) fn is_of_new_cluster(&self, welcome: &Welcome) -> bool {
        let had_other_data = |e: &Endpoint| {
            e.node == Some(welcome.node) && e.store.is_some_and(|store| store != welcome.store)
        };
        self.up().next().is_none() && self.table.values().any(had_other_data)
    }

    /// Handles a new connection. Returns the endpoints to disconnect: duplicates of other connections, and addresses
    /// that nodes have left.
    pub(super) fn link_up(&mut self, id: EndpointId, welcome: &Welcome, now: Duration) -> Vec<EndpointId> {
        let duplicate = self.of_node(welcome.node).filter(|&other| other != id);
        // The node may have healed since it answered at another address.
        for known in self.table.values_mut().filter(|e| e.node == Some(welcome.node)) {
            known.store = Some(welcome.store);
        }
        let Some(endpoint) = self.table.get_mut(&id) else { return vec![id] };
        endpoint.node = Some(welcome.node);
        endpoint.store = Some(welcome.store);
        endpoint.level = welcome.level;
        endpoint.failures = 0;
        endpoint.silent_since = None;
        endpoint.tested_at = None;
        endpoint.failure = None;
        self.rejected = None;
        if duplicate.is_some() && endpoint.is_relayed {
            self.table.remove(&id);
            return vec![id];
        }
        if duplicate.is_some() {
            endpoint.pause_as_duplicate(welcome.node, now);
            self.drop_twins(id);
            return vec![id];
        }
        endpoint.link = Link::Up;
        self.learn(&welcome.nodes, now)
    }

    /// Drops the other disconnected endpoints with the same address (the *twins* of `id`).
    fn drop_twins(&mut self, id: EndpointId) {
        let address = self.table[&id].address.clone();
        self.table
            .retain(|other, e| *other == id || e.address != address || !matches!(e.link, Link::Down { .. }));
    }

    /// Returns the nodes that are connected without a relay.
    fn connected(&self) -> BTreeSet<NodeId> {
        self.up().filter(|id| !self.table[id].is_relayed).filter_map(|id| self.node(id)).collect()
    }

    /// Updates the table from a list of all nodes. Returns the endpoints that were dropped.
    pub(super) fn learn(&mut self, nodes: &[(NodeId, String)], now: Duration) -> Vec<EndpointId> {
        if nodes.is_empty() {
            return Vec::new();
        }
        // A node that has moved is connected at its new address, so the old one is not needed any more.
        let connected = self.connected();
        let listed = |e: &Endpoint| {
            let is_needed = |node: &NodeId| e.node == Some(*node) && !connected.contains(node);
            nodes.iter().any(|(node, address)| e.address == *address || is_needed(node))
        };
        let is_obsolete = |_: &EndpointId, e: &mut Endpoint| {
            !e.configured && !e.is_relayed && e.link != Link::Up && !listed(e)
        };
        let dropped = self.table.extract_if(.., is_obsolete).map(|(id, _)| id).collect();
        for (node, address) in nodes {
            // In a single-node cluster, every seed leads to that node. If the client uses a tunnel, the node's own
            // address may lead to a different cluster.
            if nodes.len() == 1 && connected.contains(node) {
                break;
            }
            let is_valid = !address.is_empty() && address.len() <= MAX_ADDRESS;
            if is_valid && !self.addresses().any(|known| known == address) {
                self.insert(Endpoint { address: address.clone(), ..Endpoint::default() });
            }
        }
        for endpoint in self.table.values_mut().filter(|e| !e.is_relayed) {
            endpoint.owner =
                nodes.iter().find(|(_, address)| *address == endpoint.address).map(|(node, _)| *node);
            endpoint.node = endpoint.node.or(endpoint.owner);
        }
        self.add_twins(now);
        dropped
    }

    /// Adds a second endpoint (a *twin*) for each address whose connection has reached a node other than the address's
    /// owner. The next connection to that address may reach a missing node.
    fn add_twins(&mut self, now: Duration) {
        for id in Vec::from_iter(self.up()) {
            let Endpoint { ref address, configured, owner, node, store, .. } = self.table[&id];
            if node != owner && (configured || owner.is_some()) {
                let mut twin =
                    Endpoint { address: address.clone(), configured, owner, store, ..Endpoint::default() };
                twin.pause_as_duplicate(node.expect("a connected node has named itself"), now);
                self.insert(twin);
            }
        }
    }

    /// Handles a lost connection or a failed connection attempt. `is_rejection`: the node rejected the credentials of
    /// this client.
    pub(super) fn link_down(
        &mut self,
        id: EndpointId,
        reason: String,
        is_rejection: bool,
        now: Duration,
        rng: &mut fastrand::Rng,
    ) {
        let Some(endpoint) = self.table.get_mut(&id) else { return };
        if endpoint.is_relayed {
            self.table.remove(&id);
            return;
        }
        endpoint.was_up = endpoint.link == Link::Up;
        endpoint.link = Link::Down { dial_at: now + backoff::pause(endpoint.failures, rng) };
        endpoint.failures = endpoint.failures.saturating_add(1);
        if is_rejection {
            self.rejected.get_or_insert_with(|| (now, reason.clone()));
        }
        endpoint.failure = Some(reason);
        let lost = endpoint.node.filter(|_| endpoint.was_up);
        self.drop_twins(id);
        if lost.is_none() {
            return;
        }
        for (_, other) in self.table.iter_mut().filter(|(other, _)| **other != id) {
            other.duplicates = 0;
            if other.node == lost && matches!(other.link, Link::Down { .. }) {
                other.link = Link::Down { dial_at: now };
                other.failure = None;
            }
        }
    }

    /// Returns the endpoints at which a missing node may be, each with the time of its next attempt.
    fn planned_dials(&self) -> impl Iterator<Item = (EndpointId, Duration)> {
        let connected = self.connected();
        let lacks_a_node = self.table.values().filter_map(|e| e.owner).any(|node| !connected.contains(&node));
        self.table.iter().filter_map(move |(id, e)| {
            let Link::Down { dial_at } = e.link else { return None };
            let was_duplicate = e.node.is_some_and(|node| connected.contains(&node));
            (!was_duplicate || (lacks_a_node && e.node != e.owner)).then_some((*id, dial_at))
        })
    }

    /// Appends the addresses that are due to be dialled to `dial`.
    pub(super) fn dials(&mut self, now: Duration, dial: &mut Vec<(EndpointId, String)>) {
        for (id, _) in Vec::from_iter(self.planned_dials().filter(|(_, at)| *at <= now)) {
            let endpoint = self.table.get_mut(&id).expect("it is in the table");
            endpoint.link = Link::Dialling;
            endpoint.dialled_at = now;
            dial.push((id, endpoint.address.clone()));
        }
    }

    /// Returns the time of the next connection attempt.
    pub(super) fn next_dial(&self) -> Option<Duration> {
        self.planned_dials().map(|(_, at)| at).min()
    }

    /// Explains why no node is connected.
    pub(super) fn unreachable_reason(&self) -> String {
        let failures = self.table.values().filter_map(|e| Some((&e.address, e.failure.as_ref()?)));
        match failures.min_by_key(|(_, failure)| may_be_down(failure)) {
            Some((address, failure)) => format!("no node can be reached ({address}: {failure})"),
            None => "no node has been reached yet".to_owned(),
        }
    }

    /// Returns why the node, or any node if `None`, cannot be reached at present. Returns `None` while an address at
    /// which it may be was not tried yet, and after a rejection, which may be temporary. A lost connection does not
    /// count as a try, because a healthy node closes connections, too.
    pub(super) fn unreachable(&self, node: Option<NodeId>) -> Option<&str> {
        let may_be_at = |e: &&Endpoint| {
            node.is_none() || e.node.is_none() || e.node == node || (e.owner == node && e.link != Link::Up)
        };
        let mut reason = None;
        for endpoint in self.table.values().filter(may_be_at) {
            if endpoint.was_up {
                return None;
            }
            let failure = endpoint.failure.as_deref()?;
            // Prefer an error from a running node to one that only says that an address is down.
            reason = reason.filter(|earlier: &&str| !may_be_down(earlier)).or(Some(failure));
        }
        if self.rejected.is_none() { reason } else { None }
    }

    /// Returns why the cluster rejects the credentials of this client: a node has done so, and no node has accepted
    /// them within [`REJECTION_TIME`], although all were tried.
    pub(super) fn rejection(&self, now: Duration) -> Option<String> {
        let (since, reason) = self.rejected.as_ref()?;
        let is_final = now >= *since + REJECTION_TIME && self.table.values().all(|e| e.failure.is_some());
        is_final.then(|| reason.clone())
    }

    /// Whether the credentials of this client were rejected at least `time` ago, and have not been accepted since.
    pub(super) fn is_rejected_for(&self, time: Duration, now: Duration) -> bool {
        self.rejected.as_ref().is_some_and(|(since, _)| now >= *since + time)
    }

    /// Whether all nodes are known and this one is not among them.
    pub(super) fn is_unknown_node(&self, node: NodeId) -> bool {
        self.up().next().is_some()
            && self.table.values().all(|e| e.node.is_some_and(|n| n != node) && e.owner != Some(node))
    }
}
