//! The cluster configuration: the nodes, the replica groups that they form, and the shards of each group.
//!
//! ```text
//! shard 1 ─┐                   ┌─ n1
//! shard 2 ─┼─▶ replica group 1 ┼─ n2
//! shard 3 ─┘                   └─ n3
//!
//! system shard ─▶ its own group, whose nodes may also be in others
//! ```
//!
//! A [`ClusterMap`] is numbered and immutable: each change makes the next one ([`ClusterMap::change`]). The newest is
//! in the store of the system shard, where its number detects concurrent changes, and every node keeps a copy on its
//! disk. The leader of each shard moves the replicas to where the map places them ([`Placement`]).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::catalog::invalid;
#[doc(hidden)]
pub use self::catalog::{CATALOG_KEY, Catalog, CatalogChange, CatalogError, Configuration};
#[doc(hidden)]
pub use self::healing::{Distrust, HealError, HealRequest, Heals};
#[doc(hidden)]
pub use self::identity::{Identity, Source};
#[doc(hidden)]
pub use self::leaving::{CommittedMembers, REPLACED_KEY, Replaced};
#[doc(hidden)]
pub use self::profiles::{Description, MemberChange, MemberError, Profile, address_of};
pub use self::rebalance::rebalance;
#[doc(hidden)]
pub use self::vacancies::Vacancies;
#[doc(hidden)]
pub use self::zones::{ZoneRisk, Zones, check_zone};
use super::access::{MAX_NAME_BYTES, User, Users};
use super::features::Level;
use super::ids::{GroupId, NodeId, ShardId};
use super::is_default;
use super::raft::membership::Placement;

mod catalog;
mod healing;
mod identity;
mod leaving;
mod profiles;
mod rebalance;
mod vacancies;
mod zones;

/// A change that leaves fewer replicas than this must be confirmed: three replicas survive the loss of one.
const SAFE_REPLICAS: usize = 3;
/// Maximum size of a replica group. More nodes would only make it slower.
const MAX_REPLICAS: usize = 31;
/// Maximum number of nodes that a cluster can ever have, including removed ones.
const MAX_NODES: usize = 4096;
/// Maximum size of all users that were added with a token, in bytes. Each of the earlier maps that are kept has them.
const MAX_USER_BYTES: usize = 128 << 10;
/// The prefix of keys that only the cluster itself writes.
pub const RESERVED_KEYS: &str = "_quorate/";

/// The key of the newest cluster map in the system shard. Earlier maps are at `_quorate/cluster/NUMBER`.
pub const MAP_KEY: &str = "_quorate/cluster";
/// A recovery raises the number of the map by this much, which is more than a cluster can ever reach by changes. So
/// no lost node can have a newer map.
const RECOVERY_STEP: u64 = 1 << 32;

/// A version of the cluster configuration. See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The number of the map; the initial map has number 1.
    pub number: u64,
    /// Name of the cluster.
    pub cluster: String,
    /// The time of the last recovery, in microseconds since 1970; 0 if there was none. It identifies the cluster that
    /// the recovery has created: nodes with another value belong to the cluster before it, or to that of another
    /// recovery.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovery: u64,
    /// The number of data shards, which are numbered from 1. It never changes.
    pub shards: u32,
    /// The feature level in use. It never decreases.
    pub level: Level,
    /// The initial replica groups, which determine the first voters of each shard.
    pub founders: Groups,
    /// Every node that was ever a member. Node numbers are not reused.
    pub nodes: BTreeMap<NodeId, Member>,
    /// The replica groups. The system group exists if the cluster has more than one data shard.
    pub groups: BTreeMap<GroupId, ReplicaGroup>,
    /// The owners of the data shards, in the order of the shards.
    pub owners: Vec<Owner>,
    /// The users and their permissions. Empty until the first administrator is added; from then on there is always
    /// one.
    #[serde(default, skip_serializing_if = "Users::is_empty")]
    pub users: Users,
}

/// Replica groups and their nodes.
pub type Groups = BTreeMap<GroupId, BTreeSet<NodeId>>;

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The `host:port` at which other nodes reach it.
    pub address: String,
    /// The ID of its data directory. A node with another data directory is another node. 0: not known yet, because
    /// a majority of the founders has created the cluster.
    pub store: u64,
    /// Whether the node was removed from the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

/// A set of nodes with replicas of the same shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaGroup {
    /// The nodes.
    pub nodes: BTreeSet<NodeId>,
    /// The number of the map that set these nodes; 0 for the initial ones.
    #[serde(default)]
    pub since: u64,
}

/// The replica group that owns a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The group.
    pub group: GroupId,
    /// The number of the map that assigned the shard to the group; 0 for the initial one.
    #[serde(default)]
    pub since: u64,
    /// The nodes of the previous owner. Clients are sent there until the shard has moved.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub before: BTreeSet<NodeId>,
}

/// A change of the configuration. Changes are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterChange {
    /// Registers a new node, which gets a number. A node that does not know whether it was admitted repeats the
    /// request. A node that is known already gets a new address.
    Admit {
        /// The ID of its data directory.
        store: u64,
        /// The address at which other nodes reach it.
        address: String,
        /// The node that it replaces. The shard controller removes that node as soon as its replicas have moved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replace: Option<NodeId>,
    },
    /// Creates replica groups, which get their share of the shards.
    Join {
        /// The groups and their nodes.
        groups: Groups,
    },
    /// Dissolves replica groups; the other groups take over their shards. The nodes remain in the cluster.
    Leave {
        /// The groups.
        groups: BTreeSet<GroupId>,
    },
    /// Moves a shard to a replica group. The next group that joins or leaves may move it again.
    Move {
        /// The shard.
        shard: ShardId,
        /// The group.
        to: GroupId,
    },
    /// Replaces a node of a replica group, and also of the system group if it is a member there.
    Replace {
        /// The group.
        group: GroupId,
        /// The node to be replaced.
        node: NodeId,
        /// The replacement.
        with: NodeId,
    },
    /// Adds a node to a replica group.
    Extend {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
    /// Moves all replicas off a node, to a node without replicas if there is one.
    Drain {
        /// The node.
        node: NodeId,
        /// Whether to accept fewer than three replicas if no other node is available.
        shrink: bool,
    },
    /// Raises the feature level, because every node supports it. Only the shard controller proposes this.
    Raise {
        /// The level.
        level: Level,
    },
    /// Removes a node without replicas from the cluster permanently. The shard controller accepts this only when the
    /// replicas have moved.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Adds a user.
    AddUser {
        /// The name: 1 to 512 bytes without spaces or control characters.
        name: String,
        /// The hash of the token, and the permissions.
        user: User,
    },
    /// Removes a user.
    RemoveUser {
        /// The name.
        name: String,
    },
}

/// Returns all shards of a cluster with this many data shards, including a separate system shard.
pub fn all_shards(shards: u32) -> impl Iterator<Item = ShardId> + Clone {
    (u32::from(shards <= 1)..=shards.max(1)).map(ShardId)
}

/// Returns the shard that stores the configuration and the jobs in a cluster with this many data shards.
pub fn system_shard(shards: u32) -> ShardId {
    if shards > 1 { ShardId::SYSTEM } else { ShardId(1) }
}

/// Returns the initial replica groups. `nodes` are the founders and their groups. The nodes of group 0 host only the
/// system shard; without them, the first group also hosts the system shard.
pub fn founding_groups(shards: u32, nodes: impl IntoIterator<Item = (NodeId, GroupId)>) -> Groups {
    let mut groups = Groups::new();
    for (node, group) in nodes {
        groups.entry(group).or_default().insert(node);
    }
    if shards > 1
        && !groups.contains_key(&GroupId::SYSTEM)
        && let Some((_, first)) = groups.first_key_value()
    {
        groups.insert(GroupId::SYSTEM, first.clone());
    }
    groups
}

/// Whether the group can own data shards.
fn is_data_group(group: &GroupId) -> bool {
    *group != GroupId::SYSTEM
}

impl ClusterMap {
    /// Creates the initial map. `level` is the feature level that all founders support, `founders` are the nodes with
    /// their addresses and stores, and `groups` come from [`founding_groups`].
    pub fn initial(
        cluster: &str,
        shards: u32,
        level: Level,
        founders: BTreeMap<NodeId, Member>,
        groups: Groups,
    ) -> ClusterMap {
        let group = |nodes: &BTreeSet<NodeId>| ReplicaGroup { nodes: nodes.clone(), since: 0 };
        ClusterMap {
            number: 1,
            cluster: cluster.to_owned(),
            recovery: 0,
            shards,
            level,
            nodes: founders,
            groups: groups.iter().map(|(id, nodes)| (*id, group(nodes))).collect(),
            owners: first_owners(shards, &groups)
                .into_iter()
                .map(|group| Owner { group, since: 0, before: BTreeSet::new() })
                .collect(),
            founders: groups,
            users: Users::new(),
        }
    }

    /// Returns the current members of the cluster.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.nodes.iter().filter(|(_, member)| !member.removed).map(|(node, member)| (*node, member))
    }

    /// Returns the node with this data directory, even if it was removed.
    pub fn node_of(&self, store: u64) -> Option<NodeId> {
        self.nodes.iter().find(|(_, member)| member.store == store).map(|(node, _)| *node)
    }

    /// Whether the node is a current member of the cluster.
    #[doc(hidden)]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|member| !member.removed)
    }

    /// Whether the node was removed from the cluster.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|member| member.removed)
    }

    /// Returns all shards, including a separate system shard.
    pub fn all_shards(&self) -> impl Iterator<Item = ShardId> + Clone {
        all_shards(self.shards)
    }

    /// Returns the shard that stores the configuration and the jobs.
    pub fn system_shard(&self) -> ShardId {
        system_shard(self.shards)
    }

    /// Returns the replica group that owns a shard, and the number of the map that assigned it.
    fn owner(&self, shard: ShardId) -> Option<(GroupId, u64)> {
        match shard {
            ShardId::SYSTEM => Some((GroupId::SYSTEM, 0)),
            ShardId(number) => self.owners.get(number as usize - 1).map(|owner| (owner.group, owner.since)),
        }
    }

    /// Returns the nodes of the previous owner of a shard.
    pub fn replicas_before(&self, shard: ShardId) -> impl Iterator<Item = NodeId> {
        let owner = (shard.0 as usize).checked_sub(1).and_then(|at| self.owners.get(at));
        owner.into_iter().flat_map(|owner| owner.before.iter().copied())
    }

    /// Returns the replica group that owns a shard, or `None` if the shard does not exist.
    pub fn group_of(&self, shard: ShardId) -> Option<GroupId> {
        self.owner(shard).map(|(group, _)| group).filter(|group| self.groups.contains_key(group))
    }

    /// Returns the nodes that should have replicas of a shard; none if the shard does not exist.
    pub fn placement(&self, shard: ShardId) -> Placement {
        let found = self.owner(shard).and_then(|(group, since)| Some((since, self.groups.get(&group)?)));
        found.map_or_else(Placement::default, |(since, group)| Placement {
            number: since.max(group.since),
            nodes: group.nodes.clone(),
            learners: BTreeSet::new(),
        })
    }

    /// Returns the highest number of the placement of any shard.
    #[doc(hidden)]
    pub fn newest_placement(&self) -> u64 {
        self.all_shards().map(|shard| self.placement(shard).number).max().unwrap_or(0)
    }

    /// Whether this map can have followed `known`. Restored nodes make maps with higher numbers, but older placements.
    #[doc(hidden)]
    pub fn succeeds(&self, known: &ClusterMap) -> bool {
        let is_kept_or_newer = |shard| {
            let placement = self.placement(shard);
            placement.number > known.number || placement == known.placement(shard)
        };
        self.number > known.number && known.all_shards().all(is_kept_or_newer)
    }

    /// Returns the nodes of the replica group that owns a shard.
    pub fn replicas(&self, shard: ShardId) -> impl Iterator<Item = NodeId> {
        let group = self.owner(shard).and_then(|(group, _)| self.groups.get(&group));
        group.into_iter().flat_map(|group| group.nodes.iter().copied())
    }

    /// Returns the preferred leader of a shard, which spreads the leaders evenly over the nodes of a group. `None`
    /// means that any node may lead.
    pub fn preferred_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.preferred_leaders(shard).first().copied()
    }

    /// Returns the preferred leader of a shard, followed by its substitutes. The order varies by shard, so that the
    /// shards of a node that cannot lead are spread evenly over the other nodes.
    #[doc(hidden)]
    pub fn preferred_leaders(&self, shard: ShardId) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.replicas(shard).collect();
        let count = nodes.len();
        if self.shards == 1 || count == 0 {
            return Vec::new();
        }
        // The system shard counts as the one after the last.
        let before = (shard.0 as usize).checked_sub(1).unwrap_or(self.owners.len());
        let group = self.group_of(shard).filter(is_data_group);
        let rank = self.owners[..before]
            .iter()
            .filter(|owner| group.is_none_or(|group| owner.group == group))
            .count();
        nodes.rotate_left(rank % count);
        nodes[1..].rotate_left(rank / count % (count - 1).max(1));
        nodes
    }

    /// Returns the first voters of a shard: the nodes of its initial replica group.
    pub fn first_voters(&self, shard: ShardId) -> BTreeSet<NodeId> {
        let group = match shard {
            ShardId::SYSTEM => Some(GroupId::SYSTEM),
            ShardId(number) => first_owners(self.shards, &self.founders).get(number as usize - 1).copied(),
        };
        group.and_then(|group| self.founders.get(&group)).cloned().unwrap_or_default()
    }

    /// Returns the replica groups of a node.
    pub fn groups_of(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(move |(_, group)| group.nodes.contains(&node)).map(|(id, _)| *id)
    }

    /// Returns the number of data shards of a replica group.
    pub fn load(&self, group: GroupId) -> usize {
        self.owners.iter().filter(|owner| owner.group == group).count()
    }

    /// Returns the map after a change, or an unchanged copy if the change has no effect.
    ///
    /// # Errors
    /// An explanation with a remedy, if the change is not possible.
    pub fn change(&self, change: &ClusterChange) -> Result<ClusterMap, String> {
        self.change_avoiding(change, &BTreeSet::new())
    }

    /// Like [`change`](Self::change), but takes into account that these nodes are down: a drained node's replicas do
    /// not move to them, and a drain must leave a majority without them.
    ///
    /// # Errors
    /// See [`change`](Self::change).
    pub fn change_avoiding(
        &self,
        change: &ClusterChange,
        down: &BTreeSet<NodeId>,
    ) -> Result<ClusterMap, String> {
        self.apply(change, down, &Replaced::new(), &Catalog::default()).map_err(|error| error.to_string())
    }

    fn apply(
        &self,
        change: &ClusterChange,
        down: &BTreeSet<NodeId>,
        replaced: &Replaced,
        catalog: &Catalog,
    ) -> Result<ClusterMap, CatalogError> {
        let mut next = self.clone();
        match change {
            ClusterChange::Admit { store, address, replace } => next.admit(*store, address, *replace)?,
            ClusterChange::Join { groups } => next.join(groups)?,
            ClusterChange::Leave { groups } => next.leave(groups, down, &catalog.zones)?,
            ClusterChange::Move { shard, to } => next.move_shard(*shard, *to)?,
            ClusterChange::Replace { group, node, with } => next.replace(*group, *node, *with)?,
            ClusterChange::Extend { group, node } => next.extend(*group, *node)?,
            ClusterChange::Drain { node, shrink } => next.drain(*node, *shrink, down, replaced, catalog)?,
            ClusterChange::Raise { level } => next.level = next.level.max(*level),
            ClusterChange::Remove { node } => next.remove(*node)?,
            ClusterChange::AddUser { name, user } => next.add_user(name, user)?,
            ClusterChange::RemoveUser { name } => next.remove_user(name)?,
        }
        if next != *self {
            next.number += 1;
        }
        Ok(next)
    }

    /// Returns the map for recovering a cluster of which only this node is left. `time_us` is the current time, in
    /// microseconds since 1970.
    ///
    /// # Panics
    /// If the map does not contain the node.
    pub fn recover(&self, node: NodeId, time_us: u64) -> ClusterMap {
        let mut next = self.clone();
        next.number += RECOVERY_STEP;
        next.recovery = time_us.max(self.recovery + 1);
        next.nodes.values_mut().for_each(|member| member.removed = true);
        next.nodes.get_mut(&node).expect("the node belongs to the cluster").removed = false;
        let since = next.number;
        next.groups.values_mut().for_each(|group| *group = ReplicaGroup { nodes: [node].into(), since });
        next
    }

    fn member(&self, node: NodeId) -> Result<&Member, CatalogError> {
        match self.nodes.get(&node) {
            Some(member) if !member.removed => Ok(member),
            Some(_) => {
                Err(invalid(format!("{node} was removed from the cluster; node numbers are not reused")))
            }
            None => Err(invalid(format!("the cluster has no node {node}; see `quorate node list`"))),
        }
    }

    fn group(&self, group: GroupId) -> Result<&ReplicaGroup, CatalogError> {
        let known = || self.data_groups().map(|group| group.0.to_string()).collect::<Vec<_>>().join(", ");
        match (self.groups.get(&group), group) {
            (Some(found), _) => Ok(found),
            (None, GroupId::SYSTEM) => Err(invalid(
                "a cluster with one data shard has no system group; name the group of that shard",
            )),
            (None, _) => Err(invalid(format!("there is no replica {group}; the groups are {}", known()))),
        }
    }

    /// Returns the number of the next map. Maps are numbered consecutively.
    fn next_number(&self) -> u64 {
        self.number + 1
    }

    fn data_groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied().filter(is_data_group)
    }

    fn admit(&mut self, store: u64, address: &str, replace: Option<NodeId>) -> Result<(), CatalogError> {
        if store == 0 {
            return Err(invalid("the ID of a data directory cannot be 0"));
        }
        if let Some(node) = self.node_of(store) {
            self.member(node)?;
            self.nodes.entry(node).and_modify(|member| member.address = address.to_owned());
            return Ok(());
        }
        if let Some(old) = replace
            && (self.member(old)?.address == address || mutant!(RemovesReplacedAtOnce))
        {
            // The replacement is the same machine with a new disk, so the old node is gone already.
            self.nodes.entry(old).and_modify(|member| member.removed = true);
        }
        if let Some((node, _)) = self.members().find(|(_, member)| member.address == address) {
            return Err(invalid(format!(
                "{address} is already the address of {node}; give the new node its own address"
            )));
        }
        if self.nodes.len() >= MAX_NODES {
            return Err(invalid(format!(
                "the cluster has had {MAX_NODES} nodes, including removed ones, which is the maximum"
            )));
        }
        let node = NodeId(self.nodes.last_key_value().map_or(0, |(node, _)| node.0) + 1);
        self.nodes.insert(node, Member { address: address.to_owned(), store, removed: false });
        let groups: Vec<GroupId> = replace.iter().flat_map(|old| self.groups_of(*old)).collect();
        groups.into_iter().for_each(|group| self.replace_member(group, replace, Some(node)));
        Ok(())
    }

    /// Removes `node` from a group and adds `with`; either can be `None`.
    fn replace_member(&mut self, group: GroupId, node: Option<NodeId>, with: Option<NodeId>) {
        let since = self.next_number();
        let Some(group) = self.groups.get_mut(&group) else { return };
        group.nodes.retain(|member| Some(*member) != node);
        group.nodes.extend(with);
        group.since = since;
    }

    fn join(&mut self, groups: &Groups) -> Result<(), CatalogError> {
        for (id, nodes) in groups {
            if !is_data_group(id) {
                return Err(invalid("replica groups are numbered from 1"));
            }
            match self.groups.get(id) {
                Some(known) if known.nodes == *nodes => continue,
                Some(_) => {
                    return Err(invalid(format!(
                        "replica {id} already exists with other nodes; choose another number, or change it with \
                         `quorate group replace`"
                    )));
                }
                None => {}
            }
            if nodes.is_empty() || nodes.len() > MAX_REPLICAS {
                return Err(invalid(format!("a replica group has 1 to {MAX_REPLICAS} nodes")));
            }
            for node in nodes {
                self.member(*node)?;
                self.check_free(*node, *id)?;
            }
            let since = self.next_number();
            self.groups.insert(*id, ReplicaGroup { nodes: nodes.clone(), since });
        }
        self.rebalance(&self.groups.clone());
        Ok(())
    }

    fn leave(
        &mut self,
        groups: &BTreeSet<GroupId>,
        down: &BTreeSet<NodeId>,
        zones: &Zones,
    ) -> Result<(), CatalogError> {
        let before = self.groups.clone();
        let mut leaving = BTreeSet::new();
        for id in groups.iter().filter(|id| is_data_group(id)) {
            leaving.extend(self.groups.remove(id).unwrap_or_default().nodes);
        }
        if leaving.is_empty() {
            return Ok(());
        }
        if !self.groups.keys().any(is_data_group) {
            return Err(invalid("the last replica group cannot leave; add another one first"));
        }
        // The machines may be shut down afterwards, so the system shard moves, too.
        for &node in &leaving {
            if self.groups.get(&GroupId::SYSTEM).is_some_and(|system| system.nodes.contains(&node)) {
                let system = &self.groups[&GroupId::SYSTEM].nodes;
                let others = self.data_groups().flat_map(|group| &self.groups[&group].nodes);
                let others = others.copied().filter(|other| !system.contains(other));
                let staying = system - &leaving;
                let with = others
                    .min_by_key(|other| (down.contains(other), zones.crowding(*other, &staying), *other));
                self.replace_member(GroupId::SYSTEM, Some(node), with);
            }
        }
        self.rebalance(&before);
        Ok(())
    }

    /// Assigns the data shards to the current groups. `before`: the groups before the change.
    fn rebalance(&mut self, before: &BTreeMap<GroupId, ReplicaGroup>) {
        let mut owners: Vec<GroupId> = self.owners.iter().map(|owner| owner.group).collect();
        rebalance(&mut owners, self.data_groups());
        let since = self.next_number();
        for (owner, group) in self.owners.iter_mut().zip(owners) {
            if owner.group != group {
                let before = before.get(&owner.group).map(|group| group.nodes.clone());
                *owner = Owner { group, since, before: before.unwrap_or_default() };
            }
        }
    }

    fn move_shard(&mut self, shard: ShardId, to: GroupId) -> Result<(), CatalogError> {
        if shard == ShardId::SYSTEM || to == GroupId::SYSTEM {
            return Err(invalid(
                "the system shard moves node by node: `quorate group replace 0 --node N --with M`",
            ));
        }
        self.group(to)?;
        let shards = self.shards;
        let since = self.next_number();
        let before = self.replicas(shard).collect();
        let owner = self.owners.get_mut(shard.0 as usize - 1);
        let owner = owner.ok_or_else(|| {
            invalid(format!("there is no shard {}; the data shards are 1 to {shards}", shard.0))
        })?;
        if owner.group != to {
            *owner = Owner { group: to, since, before };
        }
        Ok(())
    }

    fn replace(&mut self, group: GroupId, node: NodeId, with: NodeId) -> Result<(), CatalogError> {
        self.member(with)?;
        let nodes = &self.group(group)?.nodes;
        match (nodes.contains(&node), nodes.contains(&with)) {
            (true, true) if node == with => return Err(invalid(format!("{node} cannot replace itself"))),
            (true, true) => {
                return Err(invalid(format!(
                    "{with} already belongs to {group}; choose a node that does not"
                )));
            }
            (true, false) => {}
            // The change was already made.
            (false, true) => return Ok(()),
            (false, false) => {
                return Err(invalid(format!("{node} does not belong to {group}; see `quorate node list`")));
            }
        }
        self.check_free(with, group)?;
        self.replace_member(group, Some(node), Some(with));
        let system = self.groups.get(&GroupId::SYSTEM).map(|system| &system.nodes);
        if is_data_group(&group)
            && system.is_some_and(|nodes| nodes.contains(&node) && !nodes.contains(&with))
        {
            self.replace_member(GroupId::SYSTEM, Some(node), Some(with));
        }
        Ok(())
    }

    /// Checks that a node has no data shards yet, unless it joins the system group.
    fn check_free(&self, node: NodeId, joining: GroupId) -> Result<(), CatalogError> {
        match self.groups_of(node).find(is_data_group) {
            Some(other) if is_data_group(&joining) => {
                Err(invalid(format!("{node} already belongs to {other}; choose a node without replicas")))
            }
            _ => Ok(()),
        }
    }

    fn extend(&mut self, group: GroupId, node: NodeId) -> Result<(), CatalogError> {
        self.member(node)?;
        let nodes = &self.group(group)?.nodes;
        if nodes.contains(&node) {
            return Ok(());
        }
        if nodes.len() >= MAX_REPLICAS {
            return Err(invalid(format!("a replica group has at most {MAX_REPLICAS} nodes")));
        }
        self.check_free(node, group)?;
        self.replace_member(group, None, Some(node));
        Ok(())
    }

    fn drain(
        &mut self,
        node: NodeId,
        shrink: bool,
        down: &BTreeSet<NodeId>,
        replaced: &Replaced,
        catalog: &Catalog,
    ) -> Result<(), CatalogError> {
        self.member(node)?;
        let Catalog { zones, drained, .. } = catalog;
        let mut chosen_zone = None;
        // The system shard comes last: it is small, so any node can take it, and it must not occupy a node that could
        // take data.
        for group in self.groups_of(node).collect::<Vec<_>>().into_iter().rev() {
            let nodes = &self.groups[&group].nodes;
            let is_free = |other: &NodeId| !self.groups_of(*other).any(|group| is_data_group(&group));
            let can_take =
                |other: &NodeId| !nodes.contains(other) && (is_free(other) || !is_data_group(&group));
            let staying = self.members().map(|(other, _)| other).filter(|other| !replaced.contains(other));
            let rest = nodes - &[node].into();
            let rank = |other: &NodeId| {
                // If no choice is safe, the cluster should depend on one zone rather than on two.
                let is_elsewhere = zones.of(*other) != chosen_zone;
                (down.contains(other), zones.crowding(*other, &rest), is_elsewhere, !is_free(other), *other)
            };
            let (resting, candidates): (Vec<NodeId>, Vec<NodeId>) =
                staying.filter(can_take).partition(|other| drained.contains(other));
            let best = candidates.into_iter().min_by_key(rank);
            let spare = best.filter(|other| !down.contains(other) || mutant!(DrainsToDeadNode));
            let left = nodes.len() - 1;
            if let (Some(best), None) = (best, spare)
                && (!shrink || left == 0)
            {
                let or_shrink = if left == 0 { "" } else { ", or use --shrink" };
                return Err(invalid(format!(
                    "{best} could take the replicas of {node}, but does not answer; start it, or add another node \
                     with `quorate node --join`{or_shrink}"
                )));
            }
            if let (Some(resting), None) = (resting.into_iter().min_by_key(rank), spare)
                && (!shrink || left == 0)
            {
                let or_shrink = if left == 0 { "" } else { ", or use --shrink" };
                return Err(invalid(format!(
                    "{resting} could take the replicas of {node}, but was drained itself; if it stays, run `quorate \
                     group replace {} --node {} --with {}`. Otherwise add a node with `quorate node --join`{or_shrink}",
                    group.0, node.0, resting.0
                )));
            }
            if spare.is_none() && left == 0 {
                return Err(invalid(format!(
                    "{node} has the only replicas; add another node with `quorate node --join` first"
                )));
            }
            if spare.is_none() && left < SAFE_REPLICAS && !shrink {
                return Err(invalid(format!(
                    "no free node can take the replicas of {node}, which would leave {left}; add another node with \
                     `quorate node --join` first, or use --shrink"
                )));
            }
            self.replace_member(group, Some(node), spare);
            chosen_zone = spare.and_then(|spare| zones.of(spare));
            let nodes = &self.groups[&group].nodes;
            let silent: Vec<String> = nodes.intersection(down).map(NodeId::to_string).collect();
            if 2 * silent.len() >= nodes.len() && !mutant!(DrainsToDeadNode) {
                return Err(invalid(format!(
                    "without {node}, {group} would have no majority that answers; first start or replace {}",
                    silent.join(", ")
                )));
            }
        }
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), CatalogError> {
        if self.is_removed(node) {
            return Ok(());
        }
        self.member(node)?;
        // The last one: replacing a node of a data group also moves its replica of the system shard.
        if let Some(group) = self.groups_of(node).last() {
            return Err(invalid(format!(
                "{node} still has replicas; move them with `quorate node drain {0}`, or to a certain node with \
                 `quorate group replace {1} --node {0} --with N`",
                node.0, group.0
            )));
        }
        self.nodes.entry(node).and_modify(|member| member.removed = true);
        Ok(())
    }

    fn add_user(&mut self, name: &str, user: &User) -> Result<(), CatalogError> {
        if name.is_empty()
            || name.len() > MAX_NAME_BYTES
            || name.contains(|c: char| c.is_control() || c.is_whitespace())
        {
            return Err(invalid(format!(
                "a user name has 1 to {MAX_NAME_BYTES} bytes, without spaces or control characters"
            )));
        }
        if user.access.etcd_rules || !user.access.readable.is_empty() || !user.access.writable.is_empty() {
            return Err(invalid("a user gets ranges of keys only through roles; see `quorate role`"));
        }
        if self.users.get(name).is_some_and(|known| known != user) {
            return Err(invalid(format!(
                "user {name} already exists; remove it first, or choose another name"
            )));
        }
        self.users.insert(name.to_owned(), user.clone());
        let prefixes = |user: &User| {
            let prefixes = user.access.read.iter().chain(&user.access.write);
            prefixes.map(|prefix| prefix.len() + 8).sum::<usize>()
        };
        let with_tokens = self.users.iter().filter(|(_, user)| !user.access.etcd_rules);
        let bytes: usize = with_tokens.map(|(name, user)| 128 + name.len() + prefixes(user)).sum();
        if bytes > MAX_USER_BYTES {
            return Err(invalid(
                "the users and their key prefixes are too large in total; remove some first",
            ));
        }
        Ok(())
    }

    fn remove_user(&mut self, name: &str) -> Result<(), CatalogError> {
        let Some(user) = self.users.remove(name) else { return Ok(()) };
        if user.access.admin && !self.users.values().any(|user| user.access.admin) {
            return Err(invalid(format!("{name} is the last administrator; add another one first")));
        }
        Ok(())
    }
}

/// Returns the initial owners of the data shards.
fn first_owners(shards: u32, groups: &Groups) -> Vec<GroupId> {
    let mut owners = vec![GroupId::SYSTEM; shards as usize];
    rebalance(&mut owners, groups.keys().copied().filter(is_data_group));
    owners
}

#[cfg(test)]
mod tests;
