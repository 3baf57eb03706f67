//! Compares the hashes that the replicas of a shard have at equal indexes.
//!
//! The leader only chooses the index. Each replica sends its hash to all others and decides for itself, so that a
//! leader with wrong data is outvoted like any other replica.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Index, NodeId, ShardId};

/// The number of hashes that are kept of each node, for a replica that reaches their indexes late.
pub const KEPT_DIGESTS: usize = 4;

/// The reason with which a shard refuses requests during a [`Finding::Dispute`].
pub const DISPUTE: &str = "replicas with different data (see `quorate status`)";

/// The hash of a replica after an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The shard.
    pub shard: ShardId,
    /// The last applied entry.
    pub index: Index,
    /// The hash of the state.
    pub hash: [u8; 16],
    /// The voters after that entry.
    pub voters: BTreeSet<NodeId>,
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A majority of the voters agrees.
    Majority {
        /// The replicas with another hash.
        diverged: BTreeSet<NodeId>,
    },
    /// Voters differ, and no majority of them agrees so far.
    Dispute,
}

/// The recent hashes of one shard, as one node has received them.
#[derive(Debug, Default)]
pub struct Comparison {
    digests: BTreeMap<NodeId, Vec<Digest>>,
    /// The highest index at which a majority has agreed.
    agreed: Index,
}

impl Comparison {
    /// Records a hash at the node `me`. Returns what is known about its index, if anything.
    pub fn record(&mut self, me: NodeId, from: NodeId, digest: Digest) -> Option<Finding> {
        let index = digest.index;
        let kept = self.digests.entry(from).or_default();
        kept.retain(|known| known.index < index);
        if kept.len() == KEPT_DIGESTS {
            kept.remove(0);
        }
        kept.push(digest);

        let digest_of = |node: &NodeId| self.digests.get(node)?.iter().find(|digest| digest.index == index);
        let voters = &digest_of(&me)?.voters;
        let mut votes: BTreeMap<[u8; 16], usize> = BTreeMap::new();
        for digest in voters.iter().filter_map(digest_of) {
            *votes.entry(digest.hash).or_default() += 1;
        }
        if mutant!(ComparesNoHashes) {
            return None;
        }
        let Some((hash, _)) = votes.iter().find(|(_, count)| 2 * **count > voters.len()) else {
            return (votes.len() > 1 && index >= self.agreed).then_some(Finding::Dispute);
        };
        let differs = |node: &NodeId| digest_of(node).is_some_and(|digest| digest.hash != *hash);
        let diverged = self.digests.keys().copied().filter(differs).collect();
        self.agreed = self.agreed.max(index);
        Some(Finding::Majority { diverged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the last finding of n1, among the voters n1 to n3. Each hash is a node, an index and a value.
    fn finding(hashes: &[(u64, Index, u8)]) -> Option<Finding> {
        let mut comparison = Comparison::default();
        let mut last = None;
        for &(node, index, hash) in hashes {
            let digest =
                Digest { shard: ShardId(1), index, hash: [hash; 16], voters: [1, 2, 3].map(NodeId).into() };
            last = comparison.record(NodeId(1), NodeId(node), digest);
        }
        last
    }

    fn outvoted(nodes: &[u64]) -> Option<Finding> {
        Some(Finding::Majority { diverged: nodes.iter().copied().map(NodeId).collect() })
    }

    #[test]
    fn a_majority_of_the_voters_decides_at_equal_indexes() {
        assert_eq!(finding(&[(1, 5, 1), (2, 6, 2)]), None);
        assert_eq!(finding(&[(1, 5, 1), (2, 5, 1)]), outvoted(&[]));
        assert_eq!(finding(&[(1, 5, 1), (2, 5, 2)]), Some(Finding::Dispute));
        assert_eq!(finding(&[(1, 5, 1), (2, 5, 2), (3, 5, 1)]), outvoted(&[2]));
        assert_eq!(finding(&[(2, 5, 2), (3, 5, 2), (2, 9, 3), (1, 5, 1)]), outvoted(&[1]), "n1 is late");
    }

    #[test]
    fn a_learner_is_checked_but_decides_nothing() {
        assert_eq!(finding(&[(1, 5, 1), (4, 5, 2)]), None);
        assert_eq!(finding(&[(1, 5, 1), (4, 5, 2), (2, 5, 2)]), Some(Finding::Dispute));
        assert_eq!(finding(&[(1, 5, 1), (4, 5, 2), (2, 5, 1)]), outvoted(&[4]));
    }
}
