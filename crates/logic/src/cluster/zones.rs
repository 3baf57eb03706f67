//! Zones: labels for nodes that can fail together. A node without a label is taken to fail alone.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ClusterMap, SAFE_REPLICAS};
use crate::ids::{GroupId, NodeId};

/// The label that takes a node out of its zone. An empty label changes nothing, because a node that has joined restarts
/// without its flags.
const NO_ZONE: &str = "none";

/// The maximum length of a label, as in Kubernetes.
const MAX_LABEL_BYTES: usize = 63;

/// The zone of each node that has one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Zones(BTreeMap<NodeId, String>);

/// A zone without which a replica group has no majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneRisk {
    /// The zone.
    pub zone: String,
    /// The group.
    pub group: GroupId,
    /// Whether a group of this size can be spread safely over the zones of the cluster.
    pub is_avoidable: bool,
    /// The message for the operator, with the remedy.
    pub text: String,
}

/// Checks the label of a zone, which may be empty.
///
/// # Errors
/// The rule for labels.
pub fn check_zone(label: &str) -> Result<(), String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if label.len() <= MAX_LABEL_BYTES && label.chars().all(is_plain) {
        return Ok(());
    }
    Err(format!("a zone has at most {MAX_LABEL_BYTES} letters, digits, dots, dashes and underscores"))
}

impl Zones {
    /// Whether no node has a zone.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the zone of a node.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// Returns the zones that have a node.
    pub fn names(&self) -> BTreeSet<&str> {
        self.0.values().map(String::as_str).collect()
    }

    /// Records the label with which a node has started.
    pub fn set(&mut self, node: NodeId, label: &str) {
        if label == NO_ZONE {
            self.0.remove(&node);
        } else if !label.is_empty() {
            self.0.insert(node, label.to_owned());
        }
    }

    /// Whether [`set`](Self::set) would change nothing.
    pub(super) fn has(&self, node: NodeId, label: &str) -> bool {
        label.is_empty() || self.of(node).unwrap_or(NO_ZONE) == label
    }

    pub(super) fn retain_members(&mut self, map: &ClusterMap) {
        self.0.retain(|node, _| map.is_member(*node));
    }

    /// Ranks a candidate for a group in which these nodes stay; the lowest is best. A node without a label comes after
    /// one that is known to be in another zone.
    pub(super) fn crowding(&self, candidate: NodeId, staying: &BTreeSet<NodeId>) -> (usize, bool) {
        match self.of(candidate) {
            Some(zone) => (self.within(zone, staying).len(), false),
            None => (0, true),
        }
    }

    fn within(&self, zone: &str, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        nodes.iter().copied().filter(|node| self.of(*node) == Some(zone)).collect()
    }

    /// Returns the risks of the placement in a map. The remedies avoid the nodes that are `down`.
    pub fn risks(&self, map: &ClusterMap, down: &BTreeSet<NodeId>) -> Vec<ZoneRisk> {
        let names = self.names();
        let groups: BTreeSet<GroupId> = map.all_shards().filter_map(|shard| map.group_of(shard)).collect();
        let mut risks = Vec::new();
        for group in groups {
            let nodes = &map.groups[&group].nodes;
            // The system shard follows the replacements in a data group with the same nodes.
            let has_same_nodes = |other| map.load(other) > 0 && map.groups[&other].nodes == *nodes;
            if group == GroupId::SYSTEM && map.data_groups().any(has_same_nodes) {
                continue;
            }
            let most = tolerated_losses(nodes);
            let can_take = |other: &NodeId| {
                !nodes.contains(other) && !down.contains(other) && map.check_free(*other, group).is_ok()
            };
            let spares: BTreeSet<NodeId> = map.members().map(|(node, _)| node).filter(can_take).collect();
            let alone = nodes.union(&spares).filter(|node| self.of(**node).is_none()).count();
            let is_avoidable = most > 0 && most * names.len() + alone >= nodes.len();
            for zone in &names {
                let inside = self.within(zone, nodes);
                let Some(surplus) = inside.get(most) else { continue };
                let remedy = if is_avoidable {
                    self.remedy(group, nodes, *surplus, &spares)
                } else if names.len() < SAFE_REPLICAS {
                    "it takes nodes in three zones to survive the loss of one".to_owned()
                } else {
                    "give the group three or five nodes with `quorate group add` or `quorate node drain`"
                        .to_owned()
                };
                let subject = if group == GroupId::SYSTEM {
                    "the system shard".to_owned()
                } else {
                    format!("the shards of {group}")
                };
                let inside = inside.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
                let text = format!("the loss of zone {zone} ({inside}) would stop {subject}; {remedy}");
                risks.push(ZoneRisk { zone: (*zone).to_owned(), group, is_avoidable, text });
            }
        }
        risks
    }

    /// Returns the step that moves the replicas of `node` to a zone in which the group can afford another node.
    fn remedy(
        &self,
        group: GroupId,
        nodes: &BTreeSet<NodeId>,
        node: NodeId,
        spares: &BTreeSet<NodeId>,
    ) -> String {
        let best = spares.iter().map(|spare| (self.crowding(*spare, nodes), spare)).min();
        if let Some(((neighbours, _), spare)) = best
            && neighbours < tolerated_losses(nodes)
        {
            return format!("run `quorate group replace {} --node {} --with {}`", group.0, node.0, spare.0);
        }
        let emptiest = self.names().into_iter().min_by_key(|zone| self.within(zone, nodes).len());
        let zone = emptiest.expect("a node has a zone");
        format!(
            "add a node in zone {zone} with `quorate node --join ADDRESS --data DIR --zone {zone} --replace {}`",
            node.0
        )
    }
}

/// Returns how many of these voters can fail without stopping their shard.
fn tolerated_losses(voters: &BTreeSet<NodeId>) -> usize {
    voters.len().saturating_sub(1) / 2
}
