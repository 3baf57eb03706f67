//! The members of a shard: voters, learners and, during a change, the outgoing voters.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, NodeId};
use crate::is_default;

/// The members of a shard. While `outgoing` is not empty the shard is in joint consensus: a decision needs a majority
/// of `voters` and a majority of `outgoing` (extended paper, section 6).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The voters; during a change, those of the new configuration.
    pub voters: BTreeSet<NodeId>,
    /// The voters of the old configuration during a change; otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that receive the log but have no vote.
    pub learners: BTreeSet<NodeId>,
    /// The position of the entry that added each member; founding members are omitted. A node that is removed and
    /// added again starts with an empty replica, and its birth distinguishes the two.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub births: BTreeMap<NodeId, LogPosition>,
    /// The number of the [`Placement`] that this membership follows; 0 for the initial membership.
    #[serde(default, skip_serializing_if = "is_default")]
    pub placement: u64,
}

/// The nodes that should hold the replicas of a shard. A placement replaces those with lower numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The number of this placement.
    pub number: u64,
    /// The nodes that should be the voters.
    pub nodes: BTreeSet<NodeId>,
    /// The nodes that should have a replica without a vote.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub learners: BTreeSet<NodeId>,
}

impl Membership {
    /// Returns a plain configuration of these voters.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Membership { voters: voters.into_iter().collect(), ..Membership::default() }
    }

    /// Whether a change is in progress.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns all nodes that receive the log.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Returns the position of the entry that added the node, 0@0 for a founding member, and `None` if the node is
    /// not a member.
    pub fn birth(&self, node: NodeId) -> Option<LogPosition> {
        let is_member = [&self.voters, &self.outgoing, &self.learners].iter().any(|set| set.contains(&node));
        is_member.then(|| self.births.get(&node).copied().unwrap_or_default())
    }

    /// Whether the short encoding, without births and placement, is enough.
    fn is_plain(&self) -> bool {
        self.births.is_empty() && self.placement == 0
    }

    /// Returns an upper bound of the size in bytes in memory, on the wire and on disk, without fixed parts.
    pub fn cost(&self) -> usize {
        let members = 16 * (self.voters.len() + self.outgoing.len() + self.learners.len());
        members + if self.is_plain() { 0 } else { 48 + 48 * self.births.len() }
    }

    /// Encodes the membership for log entries and snapshot headers: the three lists of nodes, each as a little-endian
    /// u32 count and that many little-endian u64 node ids in ascending order. Unless all members are founders and the
    /// placement is 0, the births follow as a u32 count and, in ascending order of the nodes, node id, index and term
    /// as u64. The placement comes last as u64.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(12 + self.cost());
        for set in [&self.voters, &self.outgoing, &self.learners] {
            out.put_u32_le(set.len() as u32);
            set.iter().for_each(|node| out.put_u64_le(node.0));
        }
        if !self.is_plain() {
            out.put_u32_le(self.births.len() as u32);
            for (node, birth) in &self.births {
                [node.0, birth.index, birth.term].iter().for_each(|number| out.put_u64_le(*number));
            }
            out.put_u64_le(self.placement);
        }
        out
    }

    /// Decodes the result of [`Membership::to_bytes`].
    ///
    /// # Errors
    /// If the bytes are too short, too long, or out of order.
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Self, &'static str> {
        let rest = &mut bytes;
        let [voters, outgoing, learners] = [read_nodes(rest)?, read_nodes(rest)?, read_nodes(rest)?];
        let mut membership = Membership { voters, outgoing, learners, ..Membership::default() };
        if !rest.is_empty() {
            for _ in 0..read_count(rest)? {
                let node = NodeId(read_number(rest)?);
                let birth = LogPosition { index: read_number(rest)?, term: read_number(rest)? };
                if membership.births.last_key_value().is_some_and(|(last, _)| *last >= node) {
                    return Err("the births of the membership are not in ascending order");
                }
                membership.births.insert(node, birth);
            }
            membership.placement = read_number(rest)?;
        }
        if !rest.is_empty() {
            return Err("the membership has trailing bytes");
        }
        Ok(membership)
    }
}

const TRUNCATED: &str = "the membership is truncated";

fn read_count(bytes: &mut &[u8]) -> Result<u32, &'static str> {
    bytes.try_get_u32_le().map_err(|_| TRUNCATED)
}

fn read_number(bytes: &mut &[u8]) -> Result<u64, &'static str> {
    bytes.try_get_u64_le().map_err(|_| TRUNCATED)
}

fn read_nodes(bytes: &mut &[u8]) -> Result<BTreeSet<NodeId>, &'static str> {
    let mut nodes = BTreeSet::new();
    for _ in 0..read_count(bytes)? {
        let node = NodeId(read_number(bytes)?);
        if nodes.last().is_some_and(|last| *last >= node) {
            return Err("the nodes of the membership are not in ascending order");
        }
        nodes.insert(node);
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memberships_survive_encoding_and_founders_have_the_short_form() {
        let founders = Membership::of_voters([1, 2, 3].map(NodeId));
        assert_eq!(founders.to_bytes().len(), 12 + 3 * 8);
        let birth = LogPosition { index: 9, term: 4 };
        let births = BTreeMap::from([(NodeId(2), birth)]);
        for membership in [
            founders.clone(),
            Membership { births, placement: 7, ..founders.clone() },
            Membership { placement: 7, ..founders },
        ] {
            let bytes = membership.to_bytes();
            assert!(bytes.len() <= 12 + membership.cost());
            assert_eq!(Membership::from_bytes(&bytes).as_ref(), Ok(&membership));
            assert!(Membership::from_bytes(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
