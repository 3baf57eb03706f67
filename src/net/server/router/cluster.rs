//! The newest cluster map of a node, with its catalog and its feature level, and how connections learn of a new one.

mod recoveries;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::recoveries::Recoveries;
use super::Router;
use crate::logic::cluster::{Catalog, ClusterMap};
use crate::logic::features::{FIRST, Level, OLDEST};
use crate::logic::ids::{NodeId, ShardId};
use crate::messages::wire::{Packet, Welcome};
use crate::net::handshake::Peer;
use crate::net::wait::wait_until;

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

/// What a node knows of its cluster.
#[derive(Default)]
pub(super) struct ClusterState {
    announcements: watch::Sender<Announcement>,
    /// Notified when `announcements` changes. Connections do not wait for the channel itself; see [`wait_until`].
    announced: Notify,
    catalog: watch::Sender<Arc<Catalog>>,
    /// The number of the map on the disk of this node.
    saved: AtomicU64,
    recoveries: Mutex<Recoveries>,
}

/// The cluster map.
impl Router {
    /// Adopts a newer cluster map, with its nodes, their data directories and its users. Returns `false` if this node
    /// already has this map or a newer one, or if the number of shards differs.
    pub fn adopt(&self, map: ClusterMap) -> bool {
        // The lock serializes concurrent calls.
        let mut peers = self.peers.write();
        if map.shards != self.me.shards || self.map().is_some_and(|known| known.number >= map.number) {
            return false;
        }
        let catalog = self.catalog();
        for (node, member) in &map.nodes {
            peers.entry(*node).or_default().adopt(*node, member, &catalog);
        }
        self.update_rights(Some(&map.users), map.number);
        self.announce(|latest| {
            *latest = Announcement::Founded(Arc::new(map));
            true
        });
        true
    }

    /// Whether to adopt a map, and its catalog, from another node.
    ///
    /// The shard controller builds on the newest map that its node knows. So a node with a valid replica of the system
    /// shard rejects maps from a different history. Other nodes go by the map numbers alone, because they have no log
    /// that would correct them.
    pub(crate) fn takes_map(&self, map: &ClusterMap) -> bool {
        let Some(known) = self.map().filter(|_| !self.catalog().is_awaited) else { return true };
        let system = known.system_shard();
        !self.context.trust.has_replica(system)
            || self.context.trust.is_outdated(system)
            || map.succeeds(&known)
    }

    /// Adopts a newer catalog. Call this before adopting the map that it belongs to.
    pub(crate) fn adopt_catalog(&self, catalog: Catalog) {
        let mut peers = self.peers.write();
        let belongs_to = catalog.number;
        let is_new = self.cluster.catalog.send_if_modified(|known| {
            let is_new = catalog.supersedes(known)
                || (catalog.is_awaited && self.map().is_none() && known.number == 0);
            if is_new {
                self.context.trust.follow_alarms(known, &catalog);
                for (node, entry) in peers.iter_mut() {
                    entry.healed_since = catalog.healed_since(*node);
                }
                *known = Arc::new(catalog);
            }
            is_new
        });
        // A node that has joined has the map already.
        let known = self.map().map_or(0, |map| map.number);
        if is_new && (known == 0 || known >= belongs_to) {
            self.update_rights(None, known);
        }
        self.announce(|_| is_new);
    }

    /// Returns the catalog of the newest cluster map, or a newer one.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.cluster.catalog.borrow().clone()
    }

    /// Returns the newest cluster map; `None` before the cluster is created.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        match &*self.cluster.announcements.borrow() {
            Announcement::Founded(map) => Some(map.clone()),
            _ => None,
        }
    }

    /// Returns the feature level that the cluster uses.
    pub fn level(&self) -> Level {
        if let Announcement::Founded(map) = &*self.cluster.announcements.borrow() { map.level } else { FIRST }
    }

    /// Whether this node has a map whose level lets it serve clients. Older data first rises to [`OLDEST`].
    pub(crate) fn has_risen(&self) -> bool {
        self.level() >= OLDEST
    }

    /// Waits until `check` returns a value. It is called whenever the cluster map, with its users, may have changed.
    pub(crate) async fn wait_until<T>(&self, check: impl FnMut() -> Option<T>) -> T {
        wait_until(&self.cluster.announced, check).await
    }

    /// Wakes the tasks that [wait](Self::wait_until) for a condition, so that they check it again.
    pub(super) fn wake(&self) {
        self.cluster.announced.notify_waiters();
    }

    /// Returns the number of the map on the disk of this node.
    pub(crate) fn saved_map(&self) -> u64 {
        self.cluster.saved.load(Ordering::Acquire)
    }

    pub(crate) fn note_saved_map(&self, number: u64) {
        self.cluster.saved.fetch_max(number, Ordering::AcqRel);
        self.wake();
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
    pub(super) fn announce(&self, change: impl FnOnce(&mut Announcement) -> bool) {
        if self.cluster.announcements.send_if_modified(change) {
            self.cluster.announced.notify_waiters();
        }
    }

    /// Returns the announcements for connected nodes and clients. Wait for them with [`announced`](Self::announced).
    pub(in crate::net) fn announcements(&self) -> watch::Receiver<Announcement> {
        self.cluster.announcements.subscribe()
    }

    /// Waits until there is an announcement that the receiver has not seen.
    pub(in crate::net) async fn announced(&self, receiver: &watch::Receiver<Announcement>) {
        let is_new = || receiver.has_changed().expect("the router holds the sender").then_some(());
        wait_until(&self.cluster.announced, is_new).await;
    }

    /// Returns the packets that carry an announcement to `peer`; none if it is not meant for that peer.
    pub(in crate::net) fn packets_for(&self, announcement: &Announcement, peer: Peer) -> Vec<Packet> {
        match (announcement, peer) {
            (Announcement::Founded(_), Peer::Client) => vec![Packet::Nodes(self.nodes())],
            (Announcement::Founded(map), Peer::Node { .. }) => {
                // The cluster map may have older addresses: it changes only while the system shard has a leader, and
                // nodes that have moved must find each other first.
                let catalog = Packet::Catalog(Box::new(Catalog::clone(&self.catalog())));
                let mut packets = vec![Packet::Nodes(self.nodes()), catalog];
                // A map must not arrive without its catalog.
                if !self.catalog().is_awaited {
                    packets.push(Packet::Map(Box::new(ClusterMap::clone(map))));
                }
                packets
            }
            (Announcement::Founding(digest), Peer::Node { .. }) => vec![Packet::Founding(*digest)],
            _ => Vec::new(),
        }
    }

    /// Whether the node that sent a welcome belongs to this node's cluster. The cluster name does not prove that: a
    /// recovery keeps the name, and so does a cluster that is created again with the same settings.
    pub(crate) fn is_of_own_cluster(&self, welcome: &Welcome) -> bool {
        let Some(map) = self.map() else { return true };
        let is_known = match map.nodes.get(&welcome.node).map(|member| member.store) {
            _ if welcome.node == self.me.node => welcome.store == self.me.store,
            // A founder enters its directory into the map only after its start.
            Some(0) => self.connected().contains(&welcome.node),
            store => store == Some(welcome.store),
        };
        is_known && welcome.recovery == map.recovery
    }

    /// Whether the map makes a node a voter of a shard. The node votes only when it has caught up.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have replicas"))]
    pub(crate) fn should_vote(&self, shard: ShardId, node: NodeId) -> bool {
        self.map().is_some_and(|map| map.replicas(shard).any(|replica| replica == node))
    }

    /// Whether this node is meant to have a replica of a shard, as a voter or as a learner.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have replicas"))]
    pub(crate) fn should_have_replica(&self, shard: ShardId) -> bool {
        self.should_vote(shard, self.me.node) || self.catalog().learners().contains(&self.me.node)
    }

    /// Whether a peer with this data directory and recovery number has recovered the cluster without this node.
    pub(in crate::net) fn was_recovered_by(&self, peer: NodeId, store: u64, recovery: u64) -> bool {
        let Some(map) = self.map() else { return false };
        // A founder enters its directory into the map only after its start, and the recovery may come before that.
        let is_listed = map.nodes.get(&peer).is_some_and(|member| [0, store].contains(&member.store));
        is_listed && recovery > map.recovery
    }

    pub(in crate::net) fn is_founding(&self) -> bool {
        matches!(*self.cluster.announcements.borrow(), Announcement::Founding(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::cluster::Member;
    use crate::logic::ids::GroupId;
    use crate::net::handshake::Identity;

    #[test]
    fn the_name_of_a_cluster_does_not_make_a_node_a_member() {
        let identity = |node, store| Identity {
            cluster: "test".to_owned(),
            node: NodeId(node),
            store,
            shards: 1,
            level: FIRST,
        };
        let router = Router::new(identity(1, 11), [(NodeId(2), "two:1".to_owned())]);
        let member =
            |(node, store)| (NodeId(node), Member { address: format!("n{node}:1"), store, removed: false });
        let nodes = [(1, 11), (2, 22), (3, 0)].map(member).into();
        router.adopt(ClusterMap::initial("test", 1, FIRST, nodes, [(GroupId(1), [NodeId(1)].into())].into()));
        let welcome = |node, store| identity(node, store).welcome(Vec::new());
        assert!(router.is_of_own_cluster(&welcome(1, 11)) && router.is_of_own_cluster(&welcome(2, 22)));
        let recovered = Welcome { recovery: 5, ..welcome(2, 22) };
        for stranger in [welcome(1, 99), welcome(2, 99), welcome(3, 33), welcome(4, 44), recovered] {
            assert!(!router.is_of_own_cluster(&stranger), "{stranger:?}");
        }
        let stops_for = |node, store, recovery| router.was_recovered_by(NodeId(node), store, recovery);
        assert!(stops_for(2, 22, 5) && stops_for(3, 33, 5));
        assert!(!stops_for(2, 22, 0) && !stops_for(2, 99, 5) && !stops_for(4, 44, 5));
    }
}
