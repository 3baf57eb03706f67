//! Gives a node that has lost its data a new data directory, under the same node ID.
//!
//! The change records the ID of the new directory, and the number of the map. A replica of the node is *lost* in every
//! membership that follows an earlier placement. The leader of each shard removes such a replica, and then adds the
//! node like any new one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ClusterMap;
use super::catalog::{Catalog, Configuration};
use crate::features::Level;
use crate::ids::{GroupId, LogPosition, NodeId, ShardId};
use crate::is_default;
use crate::raft::lineage::Lineage;

/// The number of earlier directories by which a node is recognized.
const REMEMBERED_HEALS: usize = 100;
/// The maximum length of a cause in the catalog, in characters.
const MAX_CAUSE: usize = 1000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Why a node does not trust its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Distrust {
    /// What the node has found.
    pub cause: String,
    /// Whether acknowledged writes may be missing from the cluster. The directory may then have their only copy.
    pub has_diverged: bool,
    /// The committed entries of its replicas, if they could be read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lineages: BTreeMap<ShardId, Lineage>,
    /// The newest placement that it has heard of from the node that found it outdated. Restored nodes, which lack that
    /// placement, must not heal it.
    #[serde(skip_serializing_if = "is_default")]
    pub placement: u64,
    /// If there are any, only the replicas of these shards are distrusted, and the node runs without them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub outdated: BTreeSet<ShardId>,
}

impl Distrust {
    /// Distrusts a whole directory that may have the only copy of some writes.
    pub fn diverged(cause: String) -> Self {
        Distrust { cause, has_diverged: true, ..Distrust::default() }
    }
}

/// What a node that asks to be healed still knows about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealRequest {
    /// The name of its cluster.
    pub cluster: Option<String>,
    /// Its node ID.
    pub node: Option<NodeId>,
    /// Its name as a member of etcd; may be empty.
    pub name: String,
    /// The ID of its present directory, if that has a cluster map.
    pub old_store: Option<u64>,
    /// The last recovery in that map. Without a map: that of the cluster at the addresses in its configuration.
    pub recovery: u64,
    /// The number of that map.
    #[serde(skip_serializing_if = "is_default")]
    pub map_number: u64,
    /// The ID of its new directory.
    pub new_store: u64,
    /// The highest feature level of its program.
    pub level: Level,
    /// Why it asks.
    pub distrust: Distrust,
    /// Its time.
    pub unix_ms: u64,
    /// Its setting `healing.max_per_day`.
    pub max_per_day: u32,
}

/// The heals of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Heals {
    /// Their number.
    pub count: u64,
    /// The number of the map with the last heal.
    pub since: u64,
    /// The cause of the last heal.
    pub cause: String,
    /// The ID of the first directory of the node.
    pub first_store: u64,
    /// The IDs of the directories that were replaced last, each with the Unix time of that in milliseconds.
    pub replaced: Vec<(u64, u64)>,
    /// The times of the recent heals that count towards `healing.max_per_day`.
    pub counted_ms: Vec<u64>,
}

/// Why a node is not healed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum HealError {
    #[error("the cluster that connects to its address has no such member")]
    Stranger,
    #[error("it needs a working majority of the other replicas")]
    NoMajority,
    #[error("its replica group has no majority without it")]
    TooFewReplicas,
    #[error("healing needs a program that supports the feature level of the cluster")]
    Level,
    #[error("it has reached healing.max_per_day = {0}; replace the disk, or move its data directory aside")]
    TooOften(u32),
}

/// Returns the groups of a node that need a majority without it.
fn groups_with_shards(map: &ClusterMap, node: NodeId) -> impl Iterator<Item = GroupId> {
    map.groups_of(node).filter(|group| *group == GroupId::SYSTEM || map.load(*group) > 0)
}

impl Catalog {
    /// Returns the number of the map with the last heal of a node; 0 if it has never healed.
    pub fn healed_since(&self, node: NodeId) -> u64 {
        if mutant!(HealingReplicaVotes) {
            return 0;
        }
        self.heals.get(&node).map_or(0, |heals| heals.since)
    }

    /// Whether a heal has replaced this directory of a node.
    pub fn has_replaced(&self, node: NodeId, store: u64) -> bool {
        self.heals.get(&node).is_some_and(|heals| heals.replaced.iter().any(|(old, _)| *old == store))
    }

    /// Whether this directory is or was that of a node.
    pub fn recognizes(&self, map: &ClusterMap, node: NodeId, store: u64) -> bool {
        // A founder enters its directory into the map only after its start.
        let is_listed = map.nodes.get(&node).is_some_and(|member| [0, store].contains(&member.store));
        is_listed || self.has_replaced(node, store)
    }

    /// Whether the present directory of a node has begun with a vote in this shard.
    pub fn is_first_voter(&self, map: &ClusterMap, shard: ShardId, node: NodeId) -> bool {
        self.healed_since(node) == 0 && map.first_voters(shard).contains(&node)
    }

    /// Returns the ID of the first directory of the first node, which never changes.
    pub fn first_store(&self, map: &ClusterMap) -> u64 {
        let Some((node, member)) = map.nodes.first_key_value() else { return 0 };
        self.heals.get(node).map_or(member.store, |heals| heals.first_store)
    }
}

impl HealRequest {
    /// Checks all that does not depend on which nodes are up. The request has come from the address of `node`.
    ///
    /// # Errors
    /// If waiting does not help.
    pub fn check(&self, node: NodeId, map: &ClusterMap, catalog: &Catalog) -> Result<(), HealError> {
        if !self.is_from(node, map, catalog) {
            return Err(HealError::Stranger);
        }
        if self.level < map.level {
            return Err(HealError::Level);
        }
        let is_small = |group| map.groups[&group].nodes.len() < super::SAFE_REPLICAS;
        if groups_with_shards(map, node).any(is_small) && !self.follows_recovery(map) {
            return Err(HealError::TooFewReplicas);
        }
        let earlier = catalog.heals.get(&node).into_iter().flat_map(|heals| &heals.counted_ms);
        let recent = earlier.filter(|at_ms| self.unix_ms.abs_diff(**at_ms) < DAY_MS).count();
        if self.suggests_bad_disk(node, map) && recent >= self.max_per_day as usize {
            return Err(HealError::TooOften(self.max_per_day));
        }
        Ok(())
    }

    /// Whether the node has no data, and has found this recovered cluster at its configured addresses. A recovered copy
    /// in a drill dials the same nodes, but runs elsewhere.
    ///
    /// While such a cluster grows, its map has more replicas than vote. So the map does not show whether the node is
    /// needed for a majority; but if it is, the heal is not committed.
    pub fn follows_recovery(&self, map: &ClusterMap) -> bool {
        self.old_store.is_none() && map.recovery != 0 && self.recovery == map.recovery
    }

    /// Neither an empty directory suggests that, nor the repetition of a heal that has not replaced the files.
    fn suggests_bad_disk(&self, node: NodeId, map: &ClusterMap) -> bool {
        self.old_store.and_then(|store| map.node_of(store)) == Some(node)
    }

    fn is_from(&self, node: NodeId, map: &ClusterMap, catalog: &Catalog) -> bool {
        let name = catalog.profile(node).map_or("", |profile| &profile.name);
        // After a takeover from etcd, the name of the cluster does not follow from the flags of a member.
        let has_other_name = catalog.last_of_etcd != LogPosition::default() && !self.name.is_empty();
        let is_member = match self.old_store {
            Some(store) => catalog.recognizes(map, node, store) && self.recovery <= map.recovery,
            None => self.name.is_empty() || name.is_empty() || self.name == name,
        };
        // A delayed request must not bring back a directory that a later heal has replaced.
        let is_new = self.new_store != 0
            && map.node_of(self.new_store).is_none()
            && !catalog.has_replaced(node, self.new_store);
        is_member
            && is_new
            && (map.is_member(node) || (catalog.vacancies.lost.contains(&node) && self.follows_recovery(map)))
            && self.node.is_none_or(|own| own == node)
            && self.cluster.as_ref().is_none_or(|cluster| *cluster == map.cluster || has_other_name)
    }
}

impl Configuration {
    pub(super) fn heal(
        &mut self,
        node: NodeId,
        request: &HealRequest,
        down: &BTreeSet<NodeId>,
    ) -> Result<(), HealError> {
        let Configuration { map, catalog, .. } = self;
        if request.new_store != 0 && map.node_of(request.new_store) == Some(node) {
            return Ok(());
        }
        request.check(node, map, catalog)?;
        for group in groups_with_shards(map, node) {
            let nodes = &map.groups[&group].nodes;
            let intact = nodes.difference(down).filter(|other| **other != node).count();
            if 2 * intact <= nodes.len() && !request.follows_recovery(map) {
                return Err(HealError::NoMajority);
            }
        }
        let is_counted = request.suggests_bad_disk(node, map);
        // A restored node may have made maps of its own, and passed them on. The next one must supersede those.
        map.number = request.map_number.clamp(map.number, map.number + super::RECOVERY_STEP / 2);
        let since = map.next_number();
        // The node may have replicas of any shard: as a learner, or because they have not moved away yet.
        for group in map.groups.values_mut() {
            group.since = since;
        }
        let member = map.nodes.get_mut(&node).expect("the node is a member");
        let old_store = std::mem::replace(&mut member.store, request.new_store);
        let heals = catalog.heals.entry(node).or_insert(Heals { first_store: old_store, ..Heals::default() });
        heals.count += 1;
        heals.since = since;
        heals.cause = request.distrust.cause.chars().take(MAX_CAUSE).collect();
        if heals.replaced.len() == REMEMBERED_HEALS {
            // The node may fail to replace its directory again.
            let is_oldest_in_use = request.old_store == Some(heals.replaced[0].0);
            heals.replaced.remove(usize::from(is_oldest_in_use));
        }
        if is_counted {
            heals.counted_ms.retain(|at_ms| request.unix_ms.abs_diff(*at_ms) < DAY_MS);
            heals.counted_ms.push(request.unix_ms);
        }
        heals.replaced.push((old_store, request.unix_ms));
        if request.distrust.has_diverged {
            catalog.diverged.insert(node, heals.cause.clone());
        }
        if map.is_removed(node) {
            self.fill_vacancy(node);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{CatalogChange, CatalogError, ClusterChange, Member, Vacancies};
    use crate::features::NEWEST;
    use crate::ids::GroupId;

    const NODE: NodeId = NodeId(1);

    fn cluster(size: u64) -> Configuration {
        let member =
            |id| (NodeId(id), Member { address: format!("n{id}:1"), store: 10 + id, removed: false });
        let groups = [(GroupId(1), (1..=size).map(NodeId).collect())].into();
        let map = ClusterMap::initial("test", 1, NEWEST, (1..=size).map(member).collect(), groups);
        Configuration { map, catalog: Catalog::default(), replaced: BTreeSet::new() }
    }

    fn request(new_store: u64) -> HealRequest {
        HealRequest { new_store, level: NEWEST, max_per_day: 2, ..HealRequest::default() }
    }

    fn heal(
        before: &Configuration,
        request: HealRequest,
        down: &[u64],
    ) -> Result<Configuration, CatalogError> {
        let change = CatalogChange::Heal { node: NODE, request: Box::new(request) };
        before.change_catalog(0, &change, &down.iter().copied().map(NodeId).collect())
    }

    #[test]
    fn a_heal_replaces_the_directory_once_and_keeps_the_identity() {
        let healed = heal(&cluster(3), request(21), &[1]).expect("a majority is up");
        let Configuration { map, catalog, .. } = &healed;
        assert_eq!(map.node_of(21), Some(NODE));
        assert_eq!(map.placement(ShardId(1)).number, catalog.healed_since(NODE));
        assert_eq!(catalog.first_store(map), 11);
        assert!(!catalog.is_first_voter(map, ShardId(1), NODE));
        assert_eq!(heal(&healed, request(21), &[1]).as_ref(), Ok(&healed));

        let twice =
            heal(&healed, HealRequest { old_store: Some(11), ..request(22) }, &[1]).expect("an old copy");
        assert_eq!(heal(&twice, request(21), &[]), Err(HealError::Stranger.into()), "a delayed request");
    }

    #[test]
    fn only_new_damage_counts_towards_the_limit() {
        let damaged = |old, new| HealRequest { old_store: Some(old), ..request(new) };
        let mut healed = cluster(3);
        for store in 100..300 {
            healed = heal(&healed, damaged(11, store), &[1]).expect("the last attempt has failed");
        }
        healed = heal(&healed, damaged(299, 21), &[1]).expect("the second damage");
        assert_eq!(heal(&healed, damaged(21, 22), &[1]), Err(HealError::TooOften(2).into()));
        assert!(heal(&healed, HealRequest { unix_ms: DAY_MS, ..damaged(21, 22) }, &[1]).is_ok());
        assert!(heal(&healed, request(22), &[1]).is_ok(), "an empty directory");
    }

    #[test]
    fn a_lost_node_returns_to_a_recovered_cluster_while_its_place_is_open() {
        let mut recovered = cluster(3);
        // A recovery may be repeated.
        for time in [6, 7] {
            recovered.catalog.vacancies.add_recovery(&recovered.map, NodeId(3));
            recovered.map = recovered.map.recover(NodeId(3), time);
        }
        let returning = |store| HealRequest { recovery: 7, ..request(store) };
        let changed =
            |before: &Configuration, change| before.change_map(&change, &BTreeSet::new()).expect("valid");
        let join =
            |store, address: &str| ClusterChange::Admit { store, address: address.into(), replace: None };
        let stranger = Err(HealError::Stranger.into());
        assert_eq!(heal(&recovered, request(21), &[]), stranger, "a drill");
        assert_eq!(heal(&recovered, HealRequest { old_store: Some(11), ..returning(21) }, &[]), stranger);
        for change in [ClusterChange::Remove { node: NODE }, join(14, "n1:1")] {
            let without = changed(&recovered, change);
            assert_eq!(without.catalog.vacancies.count, 1);
            assert_eq!(heal(&without, returning(21), &[]), stranger);
        }

        let mut grown = heal(&recovered, returning(21), &[]).expect("the place is open");
        grown = heal(&grown, returning(22), &[1]).expect("the node has crashed before it got the answer");
        for change in [join(14, "n4:1"), join(15, "spare:1")] {
            grown = changed(&grown, change);
        }
        assert_eq!(grown.map.placement(ShardId(1)).nodes, [1, 3, 4].map(NodeId).into());
        assert_eq!(grown.catalog.vacancies, Vacancies::default());
    }

    #[test]
    fn only_a_member_with_a_majority_of_others_is_healed() {
        assert_eq!(heal(&cluster(3), request(21), &[2]), Err(HealError::NoMajority.into()));
        assert_eq!(heal(&cluster(2), request(21), &[]), Err(HealError::TooFewReplicas.into()));
        for stranger in [
            HealRequest { node: Some(NodeId(2)), ..request(21) },
            HealRequest { cluster: Some("other".to_owned()), ..request(21) },
            HealRequest { old_store: Some(99), ..request(21) },
            HealRequest { old_store: Some(11), recovery: 1, ..request(21) },
            request(12),
            request(0),
        ] {
            assert_eq!(heal(&cluster(3), stranger, &[1]), Err(HealError::Stranger.into()));
        }
    }
}
