//! Decides whose data a migrated cluster gets. No I/O.
//!
//! The old log does not say which entries are committed, so no node can convert its own data alone. But Raft's rule for
//! elections applies: among any majority, the most up-to-date log has every committed entry. All of it is applied, as
//! its node would have done as the next leader, and every node starts with a copy of the result.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::logic::cluster::ClusterMap;
use crate::logic::ids::{LogPosition, NodeId};
use crate::logic::raft::entry::{SnapshotMark, SnapshotMeta};

/// What a directory of format 1 contains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    /// The ID of the directory.
    pub store: u64,
    /// The IDs that it knows of the other directories.
    pub peers: BTreeMap<NodeId, u64>,
    /// The last entry of each group.
    pub last: BTreeMap<u32, LogPosition>,
}

/// The nodes that take part in a migration, and their data. A node whose directory is lost has none.
pub(super) type Inputs = BTreeMap<NodeId, Option<Summary>>;

/// Where the data comes from.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sources {
    /// The node that converts the data. It has the log of group 1, so that usually no old data is sent.
    pub converter: NodeId,
    /// For each group, the node with the most up-to-date log, and its last entry.
    pub groups: BTreeMap<u32, (NodeId, LogPosition)>,
}

impl Sources {
    /// Chooses the sources in a cluster of `members` nodes. The error has the nodes with data, which are no majority.
    pub fn choose(inputs: &Inputs, members: usize) -> Result<Sources, BTreeSet<NodeId>> {
        let all = || inputs.iter().filter_map(|(node, summary)| Some((*node, summary.as_ref()?)));
        // A node that was started again after the loss of its directory has forgotten what it had acknowledged.
        let is_known = |(node, summary): &(NodeId, &Summary)| {
            all().all(|(_, other)| other.peers.get(node).is_none_or(|store| *store == summary.store))
        };
        let with_data: BTreeMap<NodeId, &Summary> = all().filter(is_known).collect();
        let first = match with_data.keys().next() {
            Some(first) if with_data.len() > members / 2 => first,
            _ => return Err(with_data.into_keys().collect()),
        };
        let mut groups: BTreeMap<u32, (NodeId, LogPosition)> = BTreeMap::new();
        for (node, summary) in &with_data {
            for (group, last) in &summary.last {
                if groups.get(group).is_none_or(|(_, best)| last.is_later_than(*best)) {
                    groups.insert(*group, (*node, *last));
                }
            }
        }
        Ok(Sources { converter: groups.get(&1).map_or(*first, |(node, _)| *node), groups })
    }

    /// Returns the position of the new snapshot: that of group 1, if it has entries.
    pub fn position(&self) -> LogPosition {
        let last = self.groups.get(&1).map(|(_, last)| *last).unwrap_or_default();
        LogPosition { index: last.index.max(1), term: last.term.max(1) }
    }
}

/// Returns the ID of the new directory of a node.
///
/// It depends on all inputs. If a migration is abandoned and another one succeeds without the nodes of the first, these
/// nodes have other data, and the cluster rejects them by their IDs.
pub(super) fn new_store(inputs: &Inputs, node: NodeId) -> u64 {
    xxh3_64(&rmp_serde::to_vec(&(inputs, node)).expect("plain data can be encoded")).max(1)
}

/// The result of the conversion, which every node adopts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub inputs: Inputs,
    pub map: ClusterMap,
    /// The snapshot with all data: its position and members, its file name and its digest.
    pub snapshot: (SnapshotMeta, String, u32),
    /// The number of keys in it.
    pub keys: u64,
    /// The MapReduce jobs that were neither collected nor cancelled.
    pub jobs: Vec<u64>,
}

impl Plan {
    pub fn mark(&self) -> SnapshotMark {
        let (meta, name, digest) = self.snapshot.clone();
        SnapshotMark { meta, name, digest }
    }

    /// Checks that a node with this data may replace it with the snapshot. The error says why not.
    pub fn admit(&self, node: NodeId, data: Option<&Summary>) -> Result<(), &'static str> {
        let contents = |summary: &Summary| (summary.store, summary.last.clone());
        match self.inputs.get(&node) {
            None => Err("was left out of the migration"),
            Some(planned) if planned.as_ref().map(contents) == data.map(contents) => Ok(()),
            // If the old version has run since, it may have acknowledged writes that the snapshot lacks.
            Some(_) => Err("has other data than when the migration began"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The data of a node whose directory has the ID `store`, with the term and index of the last entry of each group.
    fn data(store: u64, logs: &[(u64, u64)]) -> Option<Summary> {
        let last =
            (1..).zip(logs).map(|(group, (term, index))| (group, LogPosition { index: *index, term: *term }));
        Some(Summary { store, peers: BTreeMap::new(), last: last.collect() })
    }

    fn inputs<const N: usize>(nodes: [Option<Summary>; N]) -> Inputs {
        (1..).map(NodeId).zip(nodes).collect()
    }

    #[test]
    fn each_group_comes_from_the_log_that_would_win_an_election() {
        let nodes = [data(1, &[(2, 90), (4, 7)]), data(2, &[(3, 10), (4, 7)]), data(3, &[(3, 9), (4, 8)])];
        let sources = Sources::choose(&inputs(nodes), 3).expect("all have data");
        let chosen: Vec<u64> = sources.groups.values().map(|(node, _)| node.0).collect();
        assert_eq!((sources.converter, chosen), (NodeId(2), vec![2, 3]));
        assert_eq!(sources.position(), LogPosition { index: 10, term: 3 });
    }

    #[test]
    fn a_majority_must_have_its_data() {
        let choose = |nodes| Sources::choose(&inputs(nodes), 3).map(|sources| sources.converter);
        assert_eq!(choose([None, data(2, &[(1, 5)]), data(3, &[(1, 6)])]), Ok(NodeId(3)));
        assert_eq!(choose([None, data(2, &[(1, 5)]), None]), Err([NodeId(2)].into()));

        let knows_n3 =
            data(2, &[(1, 5)]).map(|summary| Summary { peers: [(NodeId(3), 3)].into(), ..summary });
        assert_eq!(choose([None, knows_n3.clone(), data(3, &[])]), Ok(NodeId(2)));
        assert_eq!(
            choose([None, knows_n3, data(33, &[])]),
            Err([NodeId(2)].into()),
            "n3 has lost its directory"
        );
    }

    #[test]
    fn migrations_of_different_data_give_a_node_different_ids() {
        let (all, two) =
            (inputs([data(1, &[]), data(2, &[]), data(3, &[])]), inputs([data(1, &[]), data(2, &[])]));
        assert_ne!(new_store(&all, NodeId(1)), new_store(&two, NodeId(1)));
        assert_ne!(new_store(&all, NodeId(1)), new_store(&all, NodeId(2)));
    }
}
