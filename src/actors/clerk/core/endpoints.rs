//! The known addresses, and the state of the connection to each.

use std::collections::BTreeMap;
use std::time::Duration;

use super::backoff;
use crate::logic::features::Level;
use crate::logic::ids::NodeId;
use crate::messages::wire::Welcome;

/// Maximum number of addresses. Further ones are ignored.
const MAX_ENDPOINTS: usize = 64;
/// Maximum length of an address.
const MAX_ADDRESS: usize = 300;
/// How long a client whose credentials were rejected tries to find a node that accepts them. The others may not know a
/// new user yet.
const REJECTION_TIME: Duration = Duration::from_millis(300);

/// The ID of an address in the clerk's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId(pub u32);

#[derive(Debug, Default)]
struct Endpoint {
    address: String,
    /// Whether it was configured by the user; such an address is never dropped.
    configured: bool,
    /// The node at this address, if known.
    node: Option<NodeId>,
    /// The ID of its data directory when it was last connected.
    store: Option<u64>,
    /// The feature level of its program when it was last connected; 0 if it has not named one.
    level: Level,
    link: Link,
    /// The number of failures since it was last connected.
    failures: u32,
    /// The reason of the last of these failures.
    failure: Option<String>,
    /// Whether that failure was the end of an open connection, as opposed to an attempt to connect.
    was_up: bool,
    /// The number of requests without a response.
    in_flight: usize,
    /// The time of the last response.
    heard_at: Option<Duration>,
    /// When the first request was sent whose caller has given up, if there has been no response since.
    silent_since: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Down { dial_at: Duration },
    Dialling,
    Up,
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
}

impl Endpoints {
    /// Creates a table of the configured addresses, to which the clerk connects immediately.
    pub(super) fn new(addresses: &[String], max_in_flight: usize) -> Self {
        let mut endpoints = Endpoints { table: BTreeMap::new(), next_id: 0, max_in_flight, rejected: None };
        for address in addresses {
            endpoints.insert(Endpoint { address: address.clone(), configured: true, ..Endpoint::default() });
        }
        endpoints
    }

    fn insert(&mut self, endpoint: Endpoint) {
        let known = self.table.values().any(|e| e.address == endpoint.address);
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

    /// Whether the program of the node at this address has said that it supports this feature level.
    pub(super) fn supports(&self, id: EndpointId, level: Level) -> bool {
        self.table.get(&id).is_some_and(|e| e.level >= level)
    }

    /// Records a response of the endpoint.
    pub(super) fn heard(&mut self, id: EndpointId, now: Duration) {
        if let Some(endpoint) = self.table.get_mut(&id) {
            endpoint.heard_at = Some(now);
            endpoint.silent_since = None;
        }
    }

    /// Records that a request from the time `sent` is given up. Returns since when the endpoint owes a response.
    pub(super) fn unanswered(&mut self, id: EndpointId, sent: Duration) -> Option<Duration> {
        let endpoint = self.table.get_mut(&id).filter(|e| e.heard_at <= Some(sent))?;
        Some(*endpoint.silent_since.get_or_insert(sent))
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

    /// Returns the connected endpoints, in the order of the table.
    pub(super) fn up(&self) -> impl Iterator<Item = EndpointId> {
        self.table.iter().filter(|(_, e)| e.link == Link::Up).map(|(id, _)| *id)
    }

    /// Returns all addresses, in the order of the table.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.table.values().map(|e| &*e.address)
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

    /// Whether the node that has sent this welcome belongs to another cluster than before, with the same name and
    /// addresses: it is the first one to be connected, and has another data directory. If others are connected, it has
    /// only lost its data, and they do not accept it.
    pub(super) fn is_of_new_cluster(&self, welcome: &Welcome) -> bool {
        let had_other_data = |e: &Endpoint| {
            e.node == Some(welcome.node) && e.store.is_some_and(|store| store != welcome.store)
        };
        self.up().next().is_none() && self.table.values().any(had_other_data)
    }

    /// Handles a new connection. Returns the endpoints to disconnect: duplicates of other connections, and addresses
    /// that nodes have left.
    pub(super) fn link_up(&mut self, id: EndpointId, welcome: &Welcome) -> Vec<EndpointId> {
        let duplicate = self.of_node(welcome.node).filter(|&other| other != id);
        let Some(endpoint) = self.table.get_mut(&id) else { return vec![id] };
        endpoint.node = Some(welcome.node);
        endpoint.store = Some(welcome.store);
        endpoint.level = welcome.level;
        endpoint.failures = 0;
        endpoint.silent_since = None;
        endpoint.failure = None;
        self.rejected = None;
        if duplicate.is_some() {
            // One connection per node is enough. This address is tried again if the other one fails.
            endpoint.link = Link::Down { dial_at: Duration::MAX };
            return vec![id];
        }
        endpoint.link = Link::Up;
        self.learn(&welcome.nodes)
    }

    /// Updates the table from a list of all nodes. Returns the endpoints that were dropped.
    pub(super) fn learn(&mut self, nodes: &[(NodeId, String)]) -> Vec<EndpointId> {
        // A node that has moved is connected at its new address, so the old one is not needed any more.
        let connected: Vec<NodeId> = self.up().filter_map(|id| self.node(id)).collect();
        let listed = |e: &Endpoint| {
            let is_needed = |node: &NodeId| e.node == Some(*node) && !connected.contains(node);
            nodes.iter().any(|(node, address)| e.address == *address || is_needed(node))
        };
        let is_obsolete = |_: &EndpointId, e: &mut Endpoint| {
            !nodes.is_empty() && !e.configured && e.link != Link::Up && !listed(e)
        };
        let dropped = self.table.extract_if(.., is_obsolete).map(|(id, _)| id).collect();
        for (node, address) in nodes {
            let connected = self.of_node(*node).is_some();
            let is_valid = !address.is_empty() && address.len() <= MAX_ADDRESS;
            if let Some(e) = self.table.values_mut().find(|e| e.address == *address) {
                e.node.get_or_insert(*node);
            } else if !connected && is_valid {
                self.insert(Endpoint { address: address.clone(), node: Some(*node), ..Endpoint::default() });
            }
        }
        dropped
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
        endpoint.was_up = endpoint.link == Link::Up;
        endpoint.link = Link::Down { dial_at: now + backoff::pause(endpoint.failures, rng) };
        endpoint.failures = endpoint.failures.saturating_add(1);
        if is_rejection {
            self.rejected.get_or_insert_with(|| (now, reason.clone()));
        }
        endpoint.failure = Some(reason);
        let node = endpoint.node;
        for other in self.table.values_mut() {
            if other.node == node && other.link == (Link::Down { dial_at: Duration::MAX }) {
                other.link = Link::Down { dial_at: now };
            }
        }
    }

    /// Adds the addresses to connect to now.
    pub(super) fn dials(&mut self, now: Duration, dial: &mut Vec<(EndpointId, String)>) {
        for (id, endpoint) in &mut self.table {
            if matches!(endpoint.link, Link::Down { dial_at } if dial_at <= now) {
                endpoint.link = Link::Dialling;
                dial.push((*id, endpoint.address.clone()));
            }
        }
    }

    /// Returns the time of the next connection attempt.
    pub(super) fn next_dial(&self) -> Option<Duration> {
        let due = |e: &Endpoint| match e.link {
            Link::Down { dial_at } if dial_at != Duration::MAX => Some(dial_at),
            _ => None,
        };
        self.table.values().filter_map(due).min()
    }

    /// Explains why no node is connected.
    pub(super) fn unreachable_reason(&self) -> String {
        match self.table.values().find_map(|e| Some((&e.address, e.failure.as_ref()?))) {
            Some((address, failure)) => format!("no node can be reached ({address}: {failure})"),
            None => "no node has been reached yet".to_owned(),
        }
    }

    /// Returns why the node, or any node if `None`, cannot be reached at present. Returns `None` while an address at
    /// which it may be was not tried yet, and after a rejection, which may be temporary. A lost connection does not
    /// count as a try, because a healthy node closes connections, too.
    pub(super) fn unreachable(&self, node: Option<NodeId>) -> Option<&str> {
        let may_be_at = |e: &&Endpoint| node.is_none() || e.node.is_none() || e.node == node;
        let mut reason = None;
        for endpoint in self.table.values().filter(may_be_at) {
            if endpoint.was_up {
                return None;
            }
            reason = Some(endpoint.failure.as_deref()?);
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

    /// Whether all nodes are known and this one is not among them.
    pub(super) fn is_unknown_node(&self, node: NodeId) -> bool {
        self.up().next().is_some() && self.table.values().all(|e| e.node.is_some_and(|n| n != node))
    }
}
