//! Bootstrapping a cluster: its founders create it together, once, while all of them are empty.
//!
//! A majority of empty nodes is not enough. If two of three nodes lost their disks while the third is down, they
//! would start a new cluster without the data that the old one had acknowledged. So each founder waits until it is
//! connected to all others and they all report the same set of data directories. Then each founder writes the initial
//! map and starts. A founder that is late receives the map from the others.
//!
//! Two founders never start with different data directories of a third one: each needs the agreement of all others,
//! and a founder that has started does not agree to anything else.
//!
//! A cluster may choose to start with a majority all the same ([`Founding::by_majority`]). Its initial map then has no
//! data directories, so that it is the same whichever founders take part. Each node enters its own afterwards.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::Xxh3Default;

use super::cluster::{Catalog, Groups};
use super::features::Level;
use super::ids::NodeId;

/// The state of one founder.
#[derive(Clone, Debug)]
pub struct Founding {
    node: NodeId,
    store: u64,
    /// The founders must also agree on the following settings.
    shards: u32,
    level: Level,
    groups: Groups,
    others: BTreeMap<NodeId, Option<Peer>>,
    /// The initial catalog, if a majority is enough.
    catalog: Option<Catalog>,
}

/// Another founder, while there is a connection to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Peer {
    store: u64,
    /// The digest that it sent last.
    digest: u64,
}

impl Founding {
    /// Creates a founder without connections. `level` is the feature level of its program; `groups` contains all
    /// founders, including this node.
    pub fn new(node: NodeId, store: u64, shards: u32, level: Level, groups: Groups) -> Founding {
        let others = groups.values().flatten().filter(|other| **other != node).map(|other| (*other, None));
        Founding { node, store, shards, level, others: others.collect(), groups, catalog: None }
    }

    /// Lets a majority of the founders create the cluster, with this catalog.
    #[doc(hidden)]
    pub fn by_majority(self, catalog: Catalog) -> Founding {
        Founding { catalog: Some(catalog), ..self }
    }

    /// Returns the initial catalog, if a majority of the founders may create the cluster.
    #[doc(hidden)]
    pub fn catalog(&self) -> Option<&Catalog> {
        self.catalog.as_ref()
    }

    /// Like [`agreed`](Self::agreed), but a majority is enough if the cluster allows that.
    #[doc(hidden)]
    pub fn agreed_by_majority(&self) -> Option<BTreeMap<NodeId, u64>> {
        let digest = self.digest();
        let agreeing = 1 + self.others.values().flatten().filter(|peer| peer.digest == digest).count();
        self.stores().filter(|all| self.catalog.is_some() && 2 * agreeing > all.len())
    }

    /// Handles a new connection to another founder with this data directory.
    pub fn connected(&mut self, node: NodeId, store: u64) {
        if let Some(peer) = self.others.get_mut(&node) {
            *peer = Some(Peer { store, digest: 0 });
        }
    }

    /// Handles a lost connection. The founder may come back with another data directory.
    pub fn disconnected(&mut self, node: NodeId) {
        if let Some(peer) = self.others.get_mut(&node) {
            *peer = None;
        }
    }

    /// Handles the digest of another founder.
    pub fn receive_digest(&mut self, node: NodeId, digest: u64) {
        if let Some(Some(peer)) = self.others.get_mut(&node) {
            peer.digest = digest;
        }
    }

    /// Returns the founders without a connection.
    pub fn missing(&self) -> BTreeSet<NodeId> {
        self.others.iter().filter(|(_, peer)| peer.is_none()).map(|(node, _)| *node).collect()
    }

    /// Whether all founders are connected but their digests differ, because of another configuration or program
    /// version.
    pub fn has_conflict(&self) -> bool {
        let digest = self.digest();
        digest > 0 && self.others.values().flatten().all(|peer| peer.digest > 0) && self.agreed().is_none()
    }

    fn stores(&self) -> Option<BTreeMap<NodeId, u64>> {
        if self.catalog.is_some() {
            return Some(self.others.keys().chain([&self.node]).map(|node| (*node, 0)).collect());
        }
        let others = self.others.iter().map(|(node, peer)| Some((*node, peer.as_ref()?.store)));
        others.chain([Some((self.node, self.store))]).collect()
    }

    /// Returns the digest to send to the other founders: a hash of all data directories and settings, or 0 while a
    /// founder is missing.
    pub fn digest(&self) -> u64 {
        let Some(stores) = self.stores() else { return 0 };
        let mut hash = Xxh3Default::new();
        hash.update(&self.shards.to_le_bytes());
        hash.update(&self.level.to_le_bytes());
        for (group, nodes) in &self.groups {
            hash.update(&group.0.to_le_bytes());
            nodes.iter().for_each(|node| hash.update(&node.0.to_le_bytes()));
        }
        for (node, store) in stores {
            hash.update(&node.0.to_le_bytes());
            hash.update(&store.to_le_bytes());
        }
        for profile in self.catalog.iter().flat_map(|catalog| &catalog.profiles) {
            hash.update(&profile.id.to_le_bytes());
        }
        hash.digest().max(1)
    }

    /// Returns the data directories of all founders, once all of them have sent the same digest.
    pub fn agreed(&self) -> Option<BTreeMap<NodeId, u64>> {
        let digest = self.digest();
        let agrees =
            |peer: &Option<Peer>| peer.is_some_and(|peer| peer.digest == digest) || mutant!(FoundsAlone);
        self.others.values().all(agrees).then(|| self.stores()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::GroupId;

    fn founder(node: u64, store: u64) -> Founding {
        Founding::new(NodeId(node), store, 1, 1, [(GroupId(1), [1, 2, 3].map(NodeId).into())].into())
    }

    #[test]
    fn founders_with_different_feature_levels_do_not_agree() {
        let (mut one, mut two, mut three) = (founder(1, 5), founder(2, 6), founder(3, 7));
        connect_all(&mut [&mut one, &mut two, &mut three]);
        assert!(one.agreed().is_some() && !one.has_conflict());
        three.level += 1;
        connect_all(&mut [&mut one, &mut two, &mut three]);
        assert!(one.agreed().is_none() && one.has_conflict());
    }

    /// Connects the founders to each other and exchanges their digests.
    fn connect_all(founders: &mut [&mut Founding]) {
        let stores: Vec<_> = founders.iter().map(|founder| (founder.node, founder.store)).collect();
        founders
            .iter_mut()
            .for_each(|founder| stores.iter().for_each(|(node, store)| founder.connected(*node, *store)));
        let digests: Vec<_> = founders.iter().map(|founder| (founder.node, founder.digest())).collect();
        founders.iter_mut().for_each(|founder| {
            digests.iter().for_each(|(node, digest)| founder.receive_digest(*node, *digest))
        });
    }

    #[test]
    fn founders_agree_when_all_are_connected() {
        let (mut one, mut two, mut three) = (founder(1, 11), founder(2, 12), founder(3, 13));
        connect_all(&mut [&mut one, &mut two]);
        assert_eq!((one.agreed(), one.digest(), one.missing()), (None, 0, [NodeId(3)].into()));
        connect_all(&mut [&mut one, &mut two, &mut three]);
        let stores = BTreeMap::from([(NodeId(1), 11), (NodeId(2), 12), (NodeId(3), 13)]);
        for founder in [&one, &two, &three] {
            assert_eq!(founder.agreed().as_ref(), Some(&stores));
        }
        assert!(
            Founding::new(NodeId(1), 5, 1, 1, [(GroupId(1), [NodeId(1)].into())].into()).agreed().is_some(),
            "a single founder does not wait"
        );
    }

    #[test]
    fn a_majority_agrees_only_where_that_is_allowed_and_always_on_the_same() {
        let [mut one, mut two] = [founder(1, 11), founder(2, 12)];
        connect_all(&mut [&mut one, &mut two]);
        assert_eq!(one.agreed_by_majority(), None);
        let [mut one, mut two, mut three] =
            [1, 2, 3].map(|id| founder(id, id).by_majority(Catalog::default()));
        assert_eq!(one.agreed_by_majority(), None);
        connect_all(&mut [&mut one, &mut two]);
        connect_all(&mut [&mut two, &mut three]);
        assert!(one.agreed().is_none() && one.agreed_by_majority().is_some());
        assert_eq!(one.agreed_by_majority(), three.agreed_by_majority());
    }

    #[test]
    fn a_founder_with_a_new_data_directory_needs_a_new_agreement() {
        let (mut one, mut two, mut three) = (founder(1, 11), founder(2, 12), founder(3, 13));
        connect_all(&mut [&mut one, &mut two, &mut three]);
        two.disconnected(NodeId(3));
        assert_eq!(two.agreed(), None);
        two.connected(NodeId(3), 99);
        assert_eq!(two.agreed(), None, "the digest of node 1 is outdated");
    }

    #[test]
    fn founders_with_different_settings_do_not_agree() {
        let mut one = founder(1, 11);
        let mut two = Founding { shards: 4, ..founder(2, 12) };
        let mut three = founder(3, 13);
        connect_all(&mut [&mut one, &mut two, &mut three]);
        assert_eq!((one.agreed(), two.agreed()), (None, None));
    }
}
