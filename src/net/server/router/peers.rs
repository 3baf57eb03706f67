//! The other nodes: their addresses, data directories, feature levels and links, and which of them may connect.

use std::sync::Arc;

use super::Router;
use crate::logic::cluster::{Catalog, Member, address_of};
use crate::logic::features::{Level, OLDEST};
use crate::logic::ids::NodeId;
use crate::logic::raft::membership::Membership;
use crate::logic::raft::message::Envelope;
use crate::messages::wire::Hello;
use crate::net::handshake::{HandshakeError, Identity, Peer};
use crate::net::outbound::Outbound;
use crate::net::traffic::Traffic;

/// The maximum length of an address that a peer advertises, in bytes.
const MAX_ADDRESS: usize = 300;

/// The maximum number of other addresses to remember for a node.
const MAX_OTHER_ADDRESSES: usize = 4;

/// The maximum number of accepted nodes that the cluster map of this node does not list yet.
const MAX_UNLISTED: usize = 64;

/// What this node knows of another one, or of itself.
#[derive(Default)]
pub(super) struct PeerEntry {
    address: String,
    /// Where the node may also be, according to the cluster map and to other nodes. Cleared when the node itself
    /// announces its address.
    other_addresses: Vec<String>,
    /// The number of attempts to connect to the node.
    attempts: usize,
    /// The ID of its data directory, if known.
    store: Option<u64>,
    /// The number of the map that recorded the node's last heal, or 0. It changes under the same lock as `store`, and a
    /// link drops the Raft messages from before its handshake. So no message for the old data directory reaches the new
    /// one.
    pub(super) healed_since: u64,
    /// The feature level that the node's binary supported when it last connected.
    level: Option<Level>,
    /// The send queue of this node's connection to it.
    pub(super) link: Option<Outbound>,
    traffic: Arc<Traffic>,
}

impl PeerEntry {
    pub(super) fn at(address: String) -> Self {
        PeerEntry { address, ..PeerEntry::default() }
    }

    /// Records what a cluster map says about the node.
    pub(super) fn adopt(&mut self, node: NodeId, member: &Member, catalog: &Catalog) {
        self.healed_since = catalog.healed_since(node);
        self.store = Some(member.store).filter(|store| *store != 0).or(self.store);
        if self.address.is_empty() || catalog.fixes_address(node) {
            self.address.clone_from(&member.address)
        } else {
            self.suggest_address(&member.address)
        }
    }

    /// Whether a request may be addressed to a replica that the node had before its last heal.
    pub(super) fn has_lost_recipient(&self, envelope: &Envelope, membership: &Membership) -> bool {
        if self.healed_since == 0 || envelope.body.is_reply() {
            return false;
        }
        membership.placement < self.healed_since || membership.birth(envelope.to) != Some(envelope.births.to)
    }

    fn suggest_address(&mut self, address: &str) {
        let is_known = self.address == address || self.other_addresses.iter().any(|other| other == address);
        if !is_known && !address.is_empty() && address.len() <= MAX_ADDRESS {
            self.other_addresses.truncate(MAX_OTHER_ADDRESSES - 1);
            self.other_addresses.push(address.to_owned());
        }
    }
}

/// The other nodes.
impl Router {
    /// Returns the addresses of all nodes of the cluster.
    pub fn nodes(&self) -> Vec<(NodeId, String)> {
        let map = self.map();
        let is_member = |node: &NodeId| map.as_ref().is_none_or(|map| map.is_member(*node));
        let peers = self.peers.read();
        let members = peers.iter().filter(|(node, _)| is_member(node));
        members.map(|(node, entry)| (*node, entry.address.clone())).collect()
    }

    /// Returns all other nodes that this one knows, including removed ones and those that its map does not list yet.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.peers.read().keys().copied().filter(|node| *node != self.me.node).collect()
    }

    /// Whether this is the ID of the data directory of a node.
    pub(in crate::net) fn knows_store(&self, store: u64) -> bool {
        store != 0
            && (store == self.me.store || self.peers.read().values().any(|entry| entry.store == Some(store)))
    }

    /// Returns the ID of the data directory with which a node has connected, or which the map gives it.
    pub(crate) fn store_of(&self, node: NodeId) -> Option<u64> {
        if node == self.me.node {
            return Some(self.me.store);
        }
        self.peers.read().get(&node)?.store
    }

    /// Returns the address of a node; empty if unknown.
    pub fn address(&self, node: NodeId) -> String {
        self.peers.read().get(&node).map(|entry| entry.address.clone()).unwrap_or_default()
    }

    /// Returns the address that this node announces: the first of its peer URLs on whose port it listens, or else its
    /// address in the map. A peer that has missed a change of the URLs learns only this address.
    pub(in crate::net) fn announced_address(&self) -> String {
        let listens_at = |address: &String| {
            let port = address.rsplit(':').next();
            self.context.listening.get().into_iter().flatten().any(|own| own.rsplit(':').next() == port)
        };
        let catalog = self.catalog();
        let urls = catalog.profile(self.me.node).into_iter().flat_map(|profile| &profile.peer_urls);
        let found = urls.filter_map(|url| address_of(url)).find(listens_at);
        found.unwrap_or_else(|| self.address(self.me.node))
    }

    /// Returns the address for the next attempt to connect to a node. If it may have moved, its possible addresses are
    /// tried in turn.
    pub fn next_address(&self, node: NodeId) -> String {
        let mut peers = self.peers.write();
        let Some(entry) = peers.get_mut(&node) else { return String::new() };
        let turn = entry.attempts % (entry.other_addresses.len() + 1);
        entry.attempts += 1;
        entry.other_addresses.get(turn).unwrap_or(&entry.address).clone()
    }

    /// Remembers the addresses that another node has for the nodes. They may be older than those known here.
    pub fn suggest_addresses(&self, nodes: &[(NodeId, String)]) {
        let mut peers = self.peers.write();
        for (node, address) in nodes {
            if let Some(entry) = peers.get_mut(node) {
                entry.suggest_address(address);
            }
        }
    }

    /// Sets the address that a known node has announced. An empty address changes nothing.
    pub fn set_address(&self, node: NodeId, address: &str) {
        let mut peers = self.peers.write();
        let Some(entry) = peers.get_mut(&node) else { return };
        if address.is_empty() || address.len() > MAX_ADDRESS {
            return;
        }
        entry.other_addresses.clear();
        if entry.address == address {
            return;
        }
        if self.catalog().fixes_address(node) {
            // The catalog fixes this address, but may be outdated. Try the announced address, too, because this node
            // gets a newer map only from a node that it can reach.
            return entry.suggest_address(address);
        }
        entry.address = address.to_owned();
        drop(peers);
        // Clients and other nodes receive the new address.
        self.announce(|_| true);
    }

    /// Returns the highest feature level that all nodes of the cluster support; `None` unless all are connected.
    pub fn common_level(&self) -> Option<Level> {
        let map = self.map()?;
        let peers = self.peers.read();
        let level_of = |(node, _)| {
            let entry = peers.get(&node)?;
            if entry.link.as_ref().is_some_and(Outbound::is_connected) { entry.level } else { None }
        };
        let others = map.members().filter(|(node, _)| *node != self.me.node).map(level_of);
        others.chain([Some(self.me.level)]).min().flatten()
    }

    /// Returns the highest feature level that this node supports, and that its hold allows.
    #[cfg(feature = "server")]
    pub(crate) fn wanted_level(&self) -> Level {
        self.context.trust.integrity().hold_level.map_or(self.me.level, |hold| hold.min(self.me.level))
    }

    /// Returns the send queue of the link to `node`; `None` if there is no link.
    pub fn outbound(&self, node: NodeId) -> Option<Outbound> {
        self.peers.read().get(&node).and_then(|entry| entry.link.clone())
    }

    /// Returns the measurements of the connections with a known node.
    pub(crate) fn traffic(&self, node: NodeId) -> Option<Arc<Traffic>> {
        self.peers.read().get(&node).map(|entry| entry.traffic.clone())
    }

    /// Sets the send queue of the link to `node`. Unknown nodes are ignored.
    pub fn set_link(&self, node: NodeId, link: Outbound) {
        if let Some(entry) = self.peers.write().get_mut(&node) {
            entry.link = Some(link);
        }
    }

    /// Returns the nodes to which this node has a connected link.
    pub fn connected(&self) -> Vec<NodeId> {
        let peers = self.peers.read();
        let is_up = |entry: &PeerEntry| entry.link.as_ref().is_some_and(Outbound::is_connected);
        peers.iter().filter(|(_, entry)| is_up(entry)).map(|(node, _)| *node).collect()
    }

    /// Checks whether this node has lost its data: it is waiting to create a cluster, but the connecting node already
    /// has a map of that cluster. `known` is this node's data directory ID in that map, or 0 if the peer has no map.
    ///
    /// # Errors
    /// When this node has another data directory.
    pub(in crate::net) fn check_self(&self, known: u64) -> Result<(), HandshakeError> {
        let Identity { node, store: actual, .. } = self.me;
        if known == 0 || known == actual || !self.is_founding() {
            return Ok(());
        }
        Err(HandshakeError::Store { node, known, actual })
    }

    /// Adds a peer that has joined after this node received its map. Returns whether the hello is from such a peer.
    ///
    /// All nodes that this one knows may have been replaced while it was down. Then only a new node can send it the
    /// current map, which lists that node.
    pub(in crate::net) fn introduce(&self, hello: &Hello) -> bool {
        let Some((node, map)) = hello.node.zip(self.map()) else { return false };
        let is_newer = map.nodes.keys().all(|known| *known < node);
        let has_address = (1..=MAX_ADDRESS).contains(&hello.address.len());
        if !is_newer || !has_address || hello.peer_store == 0 || mutant!(RejectsNewerNodes) {
            return false;
        }
        let mut peers = self.peers.write();
        if peers.len() < map.nodes.len() + MAX_UNLISTED {
            let entry = PeerEntry::at(hello.address.clone());
            peers.entry(node).or_insert(entry);
        }
        true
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
        let mut peers = self.peers.write();
        let is_founding = self.is_founding();
        let entry = peers.get_mut(&node).ok_or(HandshakeError::UnknownNode { node })?;
        match entry.store {
            Some(known) if known != store && !is_founding => {
                Err(HandshakeError::Store { node, known, actual: store })
            }
            _ if level < used => Err(HandshakeError::Level { node, theirs: level, used }),
            _ if level < OLDEST => Err(HandshakeError::TooOld { node, theirs: level }),
            _ => {
                entry.store = Some(store);
                entry.level = Some(level);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::cluster::Profile;

    #[test]
    fn a_node_that_may_have_moved_is_tried_at_each_address_until_it_announces_one() {
        let me = Identity { cluster: "test".to_owned(), node: NodeId(1), store: 1, shards: 1, level: OLDEST };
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

    #[test]
    fn a_node_with_peer_urls_is_also_tried_at_the_address_that_it_announces() {
        let me = Identity { cluster: "test".to_owned(), node: NodeId(1), store: 1, shards: 1, level: OLDEST };
        let peer = NodeId(2);
        let router = Router::new(me, [(peer, "old:1".to_owned())]);
        let peer_urls = vec!["http://old:1".to_owned()];
        let profiles = vec![Profile { node: Some(peer), peer_urls, ..Profile::default() }];
        router.adopt_catalog(Catalog { number: 1, profiles, ..Catalog::default() });

        router.set_address(peer, "new:1");
        assert_eq!(router.address(peer), "old:1", "only the cluster changes such an address");
        assert_eq!([router.next_address(peer), router.next_address(peer)], ["new:1", "old:1"]);
    }
}
