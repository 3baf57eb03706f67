//! Decides when a node can be removed from the cluster.
//!
//! The map says where replicas should be; the shards follow later, or never if a new node does not answer. So a node
//! that is in no replica group may still vote or lead. It is *leaving* until every shard has committed a membership
//! without it. Only then is it marked as removed, which tells operators that it can be switched off.

use std::collections::BTreeSet;

use super::catalog::{Catalog, CatalogError, invalid};
use super::{ClusterChange, ClusterMap};
use crate::ids::{NodeId, ShardId};

/// The key of the [`Replaced`] nodes in the system shard. They are not part of the map, because older versions would
/// drop a field that they do not know when they change the map.
#[doc(hidden)]
pub const REPLACED_KEY: &str = "_quorate/cluster/replaced";

/// The nodes that a new node has replaced. The shard controller removes each of them when it has left all shards.
#[doc(hidden)]
pub type Replaced = BTreeSet<NodeId>;

/// A committed membership of a shard, as one of its replicas reports it.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct CommittedMembers {
    pub shard: ShardId,
    /// The number of the placement that the membership follows.
    pub placement: u64,
    pub members: Vec<NodeId>,
}

impl ClusterMap {
    /// Whether the node belongs to the cluster, but to no replica group.
    #[doc(hidden)]
    pub fn is_unassigned(&self, node: NodeId) -> bool {
        self.is_member(node) && self.groups_of(node).next().is_none()
    }

    /// Returns a shard that may need the node: no report shows that the shard has released it.
    ///
    /// A membership that follows the current placement is proof however old the report is, and whichever replica sent
    /// it: leaders never return to an older placement, and add only the nodes of the one that they follow.
    #[doc(hidden)]
    pub fn shard_that_needs(&self, node: NodeId, reports: &[CommittedMembers]) -> Option<ShardId> {
        self.all_shards().find(|shard| {
            let placement = self.placement(*shard);
            let releases = |report: &CommittedMembers| {
                report.shard == *shard
                    && report.placement >= placement.number
                    && !report.members.contains(&node)
            };
            let has_moved = placement.number > 0;
            placement.nodes.contains(&node) || (has_moved && !reports.iter().any(releases))
        })
    }

    /// Returns the map and the replaced nodes after a change. `down` are the nodes that do not answer.
    ///
    /// # Errors
    /// See [`change`](Self::change).
    pub(super) fn change_with_replaced(
        &self,
        change: &ClusterChange,
        down: &BTreeSet<NodeId>,
        replaced: &Replaced,
        catalog: &Catalog,
    ) -> Result<(ClusterMap, Replaced), CatalogError> {
        let next = self.apply(change, down, replaced, catalog)?;
        let mut replaced = replaced.clone();
        if let ClusterChange::Admit { store, address, replace: Some(old) } = change
            && self.node_of(*store).is_none()
        {
            if self.is_unassigned(*old) && replaced.contains(old) {
                return Err(invalid(format!(
                    "{old} is already being replaced; if its replacement is lost, replace that node; see \
                     `quorate node list`"
                )));
            }
            if self.member(*old)?.address == *address && !down.contains(old) {
                return Err(invalid(format!(
                    "{old} is still running at {address}; stop it first, or give the new node its own address"
                )));
            }
            replaced.insert(*old);
        }
        // A node that gets replicas again stays.
        replaced.retain(|node| next.is_unassigned(*node));
        Ok((next, replaced))
    }
}
