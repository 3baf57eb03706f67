//! What the revisions and versions in the answers say about the order of the operations of a part.
//!
//! Each shard has its own revisions, and an answer has that of the shard of its first key. So revisions order the
//! operations whose first keys are in one *group*: a shard, or a slot if the number of shards is not known. Between
//! groups, only versions help: those of a key that is never deleted can only grow.

use std::collections::BTreeSet;

use super::access::{Access, Writes, accesses};
use super::history::Part;
use crate::kv::op::{Revision, Version};

/// The place of an operation among those of its group. Operations of equal rank can have any order.
type Rank = (Revision, bool, usize);

/// The order of the operations that the search has not executed yet.
pub(super) struct Order {
    /// The group of each key.
    groups: Vec<u32>,
    /// Whether there are several groups.
    pub(super) is_partial: bool,
    operations: Vec<Known>,
    /// The remaining operations that have a rank, by group.
    ranked: BTreeSet<(u32, Rank, usize)>,
    /// The remaining operations, by each key and the version that they see.
    seeing: BTreeSet<(usize, Version, usize)>,
}

/// What is known about an operation.
struct Known {
    accesses: Vec<(usize, Access)>,
    /// The group of the first key.
    home: u32,
    rank: Option<Rank>,
}

impl Order {
    /// Creates the order of all operations of a part, whose keys are in these groups.
    pub(super) fn new(part: &Part, groups: Vec<u32>) -> Order {
        let is_partial = groups.iter().any(|group| *group != groups[0]);
        let mut operations = Vec::with_capacity(part.len());
        let mut deleted = vec![false; groups.len()];
        for (at, numbered) in part.operations.iter().enumerate() {
            let operation = &numbered.operation;
            let accesses = accesses(operation, &part.keys);
            accesses.iter().for_each(|(key, access)| deleted[*key] |= access.deletes);
            let home = groups[numbered.key];
            // An operation that changes nothing in its group has the revision of the newest change, and follows it.
            let rank = match operation.revision() {
                None => None,
                Some(revision) if !is_partial => Some((revision, operation.is_observation(), at)),
                // The past of a shard can lack a transaction that was answered, but not yet applied there.
                Some(_) if numbered.reads_past => None,
                Some(revision) => {
                    let mut own = accesses.iter().filter(|(key, _)| groups[*key] == home);
                    Some((revision, !own.any(|(_, access)| access.writes == Writes::Surely), 0))
                }
            };
            operations.push(Known { accesses, home, rank });
        }
        for (key, access) in operations.iter_mut().flat_map(|known| &mut known.accesses) {
            if access.sees.is_some() && (!is_partial || deleted[*key]) {
                access.sees = None;
            }
        }
        let mut order =
            Order { groups, is_partial, operations, ranked: BTreeSet::new(), seeing: BTreeSet::new() };
        (0..part.len()).for_each(|at| order.set_remaining(at, true));
        order
    }

    /// Notes that the search has executed an operation, or undone it.
    pub(super) fn set_remaining(&mut self, at: usize, remains: bool) {
        fn set<T: Ord>(items: &mut BTreeSet<T>, item: T, contains: bool) {
            let _ = if contains { items.insert(item) } else { items.remove(&item) };
        }
        let Known { accesses, home, rank } = &self.operations[at];
        if let Some(rank) = rank {
            set(&mut self.ranked, (*home, *rank, at), remains);
        }
        for (key, access) in accesses {
            if let Some(version) = access.sees {
                set(&mut self.seeing, (*key, version, at), remains);
            }
        }
    }

    /// Returns the accesses of an operation, in the order of their keys.
    pub(super) fn accesses(&self, at: usize) -> &[(usize, Access)] {
        &self.operations[at].accesses
    }

    /// Whether the revision in the answer of an operation is that of its change of this key.
    pub(super) fn is_at_home(&self, at: usize, key: usize) -> bool {
        self.groups[key] == self.operations[at].home
    }

    /// Returns the remaining operation with the lowest rank.
    pub(super) fn first(&self) -> Option<usize> {
        self.ranked.first().map(|(.., at)| *at)
    }

    /// Returns remaining operations that must precede this one. `version` returns the current version of a key.
    pub(super) fn before(
        &self,
        at: usize,
        version: impl Fn(usize) -> Version,
    ) -> impl Iterator<Item = usize> {
        let Known { accesses, home, rank } = &self.operations[at];
        let lower =
            rank.iter().flat_map(|rank| self.ranked.range((*home, Rank::default(), 0)..(*home, *rank, 0)));
        let accesses = if self.is_partial { &accesses[..] } else { &[] };
        let older = accesses.iter().flat_map(move |(key, access)| {
            let writes = u64::from(access.writes == Writes::Surely);
            let below = access.sees.unwrap_or_else(|| version(*key)).saturating_add(writes);
            self.seeing.range((*key, 0, 0)..(*key, below, 0)).map(|(.., other)| *other)
        });
        lower.map(|(.., other)| *other).chain(older.filter(move |other| *other != at))
    }

    /// Whether the order of two operations can matter: one of them may change a key that the other uses.
    pub(super) fn conflict(&self, one: usize, other: usize) -> bool {
        let others = self.accesses(other);
        self.accesses(one).iter().any(|(key, access)| {
            let found = others.binary_search_by_key(key, |(key, _)| *key);
            found.is_ok_and(|found| access.writes.max(others[found].1.writes) > Writes::No)
        })
    }
}
