//! An operator who issues any command at any time, whichever nodes are down, and machines that fail for good.
//!
//! The operator takes no care, and trusts the cluster: a node that is reported as removed is switched off. Only the
//! failures are restricted, because no cluster survives the loss of a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::sleep;

use super::Nemesis;
use crate::client::Client;
use crate::logic::cluster::{ClusterChange, ClusterMap};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::sim::shard_view::Replica;
use crate::sim::trace::Kind;

/// The time limit of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the operator looks at the list of nodes.
const LIST_INTERVAL: Duration = Duration::from_millis(20);
/// The number of spare machines that are kept for the time after the other faults.
const RESERVED_SPARES: usize = 3;
/// The operator adds no nodes to a replica group of this size.
const LARGEST_GROUP: usize = 7;

/// Commands.
impl Nemesis {
    /// Starts a random command. A machine may fail for good just before.
    pub(in crate::sim) fn operate(&self) {
        if self.chance(0.35) {
            let node = self.random_node();
            if self.may_fail(node) {
                self.switch_off(node, "fails for good");
            }
        }
        // A node with a damaged disk may work until its next start. The cluster must not come to rely on it.
        let doomed: Vec<NodeId> =
            self.0.damaged.borrow().difference(&self.0.lost.borrow()).copied().collect();
        for node in doomed {
            if !self.may_fail(node) {
                return;
            }
            self.switch_off(node, "fails for good because of its disk");
        }
        spawn_local(self.clone().run_command());
    }

    async fn run_command(self) {
        let client = self.cluster().start_client("operator", |_| {}).await;
        let client = client.with_deadline(COMMAND_TIMEOUT);
        self.0.commands.set(self.0.commands.get() + 1);
        let change = match client.cluster().await {
            Ok(map) if map.shards > 1 && self.chance(0.4) => self.regroup(&client, &map).await,
            Ok(map) => self.change_nodes(&client, &map).await,
            Err(_) => None,
        };
        if let Some(change) = &change {
            self.request(&client, change.clone()).await;
        }
        self.0.commands.set(self.0.commands.get() - 1);
        if let Some(ClusterChange::Drain { node, .. } | ClusterChange::Replace { node, .. }) = change
            && self.chance(0.6)
        {
            self.request(&client, ClusterChange::Remove { node }).await;
        }
    }

    async fn request(&self, client: &Client, change: ClusterChange) {
        self.note(Kind::Fault, format!("operator requests {change:?}"));
        match client.change_cluster(change.clone()).await {
            Ok(map) => {
                self.note(Kind::Fault, format!("map {} includes {change:?}", map.number));
                self.note_step(match change {
                    ClusterChange::Join { .. } => "group-join",
                    ClusterChange::Leave { .. } => "group-leave",
                    ClusterChange::Move { .. } => "shard-move",
                    ClusterChange::Replace { .. } => "group-replace",
                    ClusterChange::Extend { .. } => "group-add",
                    ClusterChange::Drain { .. } => "node-drain",
                    ClusterChange::Remove { .. } => "node-remove",
                    _ => unreachable!("the operator does not request {change:?}"),
                });
            }
            Err(error) => self.note(Kind::Failed, format!("{change:?} fails: {error}")),
        }
    }

    fn note_step(&self, name: &str) {
        let watch = self.cluster().watch();
        watch.happened(name, watch.now()..watch.now());
    }

    /// Adds a node. Some never answer.
    async fn join(&self, client: &Client, replace: Option<NodeId>) -> Option<NodeId> {
        if !self.0.stopped.get() && self.cluster().spares() <= RESERVED_SPARES {
            return None;
        }
        let node = self.cluster().join(client, replace).await?;
        let replaces = replace.map(|old| format!(" and replaces {old}")).unwrap_or_default();
        self.note(Kind::Fault, format!("{node} joins{replaces}"));
        self.note_step("node-join");
        if self.chance(0.2) && self.may_fail(node) {
            self.switch_off(node, "fails for good");
        }
        Some(node)
    }

    /// Adds or removes a replica group, or moves a shard.
    async fn regroup(&self, client: &Client, map: &ClusterMap) -> Option<ClusterChange> {
        let groups: Vec<GroupId> =
            map.groups.keys().copied().filter(|group| *group != GroupId::SYSTEM).collect();
        let mut free = free_nodes(map);
        if free.len() < 3 && self.chance(0.6) {
            free.extend(self.join(client, None).await);
        }
        let group = self.pick(&groups)?;
        Some(match self.draw(4) {
            0 | 1 if free.len() >= 2 => {
                let new = (1..).map(GroupId).find(|group| !groups.contains(group))?;
                free.truncate(3);
                ClusterChange::Join { groups: [(new, free.into_iter().collect())].into() }
            }
            2 if groups.len() > 1 => ClusterChange::Leave { groups: [group].into() },
            _ => ClusterChange::Move { shard: ShardId(1 + self.draw(map.shards as usize) as u32), to: group },
        })
    }

    /// Replaces, adds, drains or removes a node, or makes it the leader. The replacement may be a new node or one that
    /// had replicas before.
    async fn change_nodes(&self, client: &Client, map: &ClusterMap) -> Option<ClusterChange> {
        let shard = self.random_shard();
        let group = map.group_of(shard)?;
        let placed = map.replicas(shard).collect::<Vec<_>>();
        let preferred = match self.draw(3) {
            0 => self.cluster().leader_of(shard),
            1 => placed.iter().copied().find(|node| self.0.lost.borrow().contains(node)),
            _ => None,
        };
        let node = preferred.or_else(|| self.pick(&placed))?;
        let spare = async || match self.pick(&free_nodes(map)) {
            Some(free) if self.chance(0.7) => Some(free),
            free => self.join(client, None).await.or(free),
        };
        match self.draw(12) {
            0..3 => {
                self.join(client, Some(node)).await;
                None
            }
            3..7 => Some(ClusterChange::Replace { group, node, with: spare().await? }),
            7 if placed.len() < LARGEST_GROUP => Some(ClusterChange::Extend { group, node: spare().await? }),
            7..10 => Some(ClusterChange::Drain { node, shrink: self.chance(0.3) }),
            10 => Some(ClusterChange::Remove { node: self.random_node() }),
            _ => {
                self.transfer().await;
                None
            }
        }
    }

    fn pick<T: Copy>(&self, all: &[T]) -> Option<T> {
        all.get(self.draw(all.len().max(1))).copied()
    }
}

/// Nodes that stay down.
impl Nemesis {
    /// Records each cluster map, and switches off the nodes that it reports as removed. Some are left running, and must
    /// delete their replicas by themselves.
    pub(super) async fn watch_nodes(self) {
        let mut left_running = BTreeSet::new();
        loop {
            sleep(LIST_INTERVAL).await;
            let Some(map) = self.cluster().map() else { continue };
            self.0.maps.borrow_mut().insert(map.number, map.clone());
            if self.0.stopped.get() {
                // A node may have been added although the client that added it got no answer.
                self.cluster().start_admitted(&map);
            }
            for node in self.cluster().nodes().into_iter().filter(|node| map.is_removed(*node)) {
                let is_first_look = left_running.insert(node);
                if (is_first_look && self.chance(0.7)) || !self.knows_a_member(node, &map) {
                    self.switch_off(node, "was removed and is switched off");
                }
            }
        }
    }

    /// Whether a removed node can learn of its removal.
    fn knows_a_member(&self, node: NodeId, newest: &ClusterMap) -> bool {
        let Some(known) = self.cluster().machine(node).files.map() else { return false };
        known.members().any(|(other, _)| newest.is_member(other) && !self.0.lost.borrow().contains(&other))
    }

    fn switch_off(&self, node: NodeId, why: &str) {
        if self.0.lost.borrow_mut().insert(node) {
            self.note(Kind::Fault, format!("{node} {why}"));
            self.cluster().lose_power(node);
            self.cluster().watch().happened("dead-node", self.cluster().watch().now()..Duration::MAX);
        }
    }

    /// Whether every shard keeps a majority if this node fails for good.
    pub(super) fn may_fail(&self, node: NodeId) -> bool {
        let Some(newest) = self.cluster().map() else { return false };
        self.0.maps.borrow_mut().insert(newest.number, newest);
        let lost = self.0.lost.borrow();
        let gone: BTreeSet<NodeId> = lost.union(&self.0.damaged.borrow()).copied().chain([node]).collect();
        // Until a founder has the cluster map, it waits for all other founders.
        let has_map = |other: &NodeId| self.cluster().machine(*other).files.map().is_some();
        if !self.cluster().nodes().iter().filter(|other| !gone.contains(other)).any(has_map) {
            return false;
        }
        let survives = |voters: &BTreeSet<NodeId>, gone| 2 * voters.difference(gone).count() > voters.len();
        // A set without a majority is a placement that the cluster must not carry out, or is outdated.
        let is_spared = |voters: &BTreeSet<NodeId>| {
            !voters.contains(&node) || survives(voters, &gone) || !survives(voters, &lost)
        };
        self.cluster().shards().all(|shard| self.possible_voters(shard, node).iter().all(is_spared))
    }

    /// Returns the sets of voters that a shard may need now, and those that its leader may choose before it notices
    /// that `failing` is down.
    fn possible_voters(&self, shard: ShardId, failing: NodeId) -> Vec<BTreeSet<NodeId>> {
        let watch = self.cluster().watch();
        let nodes = self.cluster().nodes();
        let committed =
            nodes.iter().filter_map(|node| watch.replica_of(shard, *node, Replica::committed_membership));
        let committed = committed.max().unwrap_or(0);
        let since =
            |node: &NodeId| watch.replica_of(shard, *node, |replica| replica.memberships_since(committed));
        let memberships: Vec<_> = nodes.iter().filter_map(since).flatten().collect();
        let followed = memberships.iter().map(|membership| membership.placement).min().unwrap_or(0);
        // A node that has never had a replica has never answered a leader.
        let has_answered = watch.replica_of(shard, failing, |_| ()).is_some();
        let maps = self.0.maps.borrow();
        let planned = maps.values().map(|map| map.placement(shard));
        let planned = planned
            .filter(|placement| placement.number >= followed && (has_answered || placement.number == 0));
        let current = memberships.into_iter().flat_map(|membership| [membership.voters, membership.outgoing]);
        current.chain(planned.map(|placement| placement.nodes)).collect()
    }
}

/// Returns the nodes without data shards, which can take some. They may be down.
fn free_nodes(map: &ClusterMap) -> Vec<NodeId> {
    let has_none = |node: &NodeId| map.groups_of(*node).all(|group| group == GroupId::SYSTEM);
    map.members().map(|(node, _)| node).filter(has_none).collect()
}
