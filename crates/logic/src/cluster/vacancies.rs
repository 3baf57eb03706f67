//! The replicas that a cluster has lost in a recovery. Joining nodes take their places, and so do the lost nodes if
//! they return with empty directories.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ClusterChange, ClusterMap, Configuration};
use crate::ids::{GroupId, NodeId, ShardId};

/// The survivor of a recovery has all shards, so the group of any shard stands for all.
const SHARD: ShardId = ShardId(1);

/// See the module documentation. A node of an earlier release forgets it, and then leaves the places to the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vacancies {
    /// The number of open places.
    pub count: usize,
    /// The nodes that may return under their IDs. Nodes that an operator has removed are not among them.
    pub lost: BTreeSet<NodeId>,
}

impl Vacancies {
    /// Adds the places that a recovery of this map leaves open.
    pub fn add_recovery(&mut self, before: &ClusterMap, survivor: NodeId) {
        self.count += before.replicas(SHARD).count().saturating_sub(1);
        self.lost.extend(before.replicas(SHARD).filter(|node| *node != survivor));
    }
}

impl Configuration {
    /// Makes a node a member with a replica of each shard.
    pub(super) fn fill_vacancy(&mut self, node: NodeId) {
        self.map.nodes.entry(node).and_modify(|member| member.removed = false);
        for group in self.map.group_of(SHARD).into_iter().chain([GroupId::SYSTEM]) {
            self.map.replace_member(group, None, Some(node));
        }
    }

    /// Lets a change, which was applied to the map `before`, fill or give up places.
    pub(super) fn change_vacancies(&mut self, before: &ClusterMap, change: &ClusterChange) {
        let vacancies = &mut self.catalog.vacancies;
        match *change {
            _ if vacancies.count == 0 => {}
            ClusterChange::Admit { store, replace: None, .. } if before.node_of(store).is_none() => {
                let node = self.map.node_of(store).expect("the node was admitted");
                // `etcdctl member add` has already chosen the role of a node with a profile.
                if self.catalog.profile(node).is_none() {
                    self.fill_vacancy(node);
                }
            }
            ClusterChange::Remove { node } if vacancies.lost.contains(&node) => {
                vacancies.lost.remove(&node);
                vacancies.count -= 1;
            }
            _ => {}
        }
    }

    /// Closes a place for each replica that was added since the map `before`, in whatever way.
    pub(super) fn reconcile_vacancies(&mut self, before: &ClusterMap) {
        let Vacancies { count, lost } = &mut self.catalog.vacancies;
        let map = &self.map;
        let added = map.replicas(SHARD).count().saturating_sub(before.replicas(SHARD).count());
        let is_free = |address: &str| map.members().all(|(_, member)| member.address != address);
        lost.retain(|node| map.nodes.get(node).is_some_and(|member| is_free(&member.address)));
        *count = count.saturating_sub(added).min(lost.len());
        if *count == 0 {
            lost.clear();
        }
    }
}
