//! Rewrites a backup of an earlier consistent snapshot to contain the leases of that time. Leases have no history, so
//! the copy of a shard contains the current leases, and only placeholders for those that have ended since.

use std::collections::BTreeMap;

use crate::logic::ids::ShardId;
use crate::logic::kv::op::{LeaseId, Lifetime, LoadedLease, Revision};
use crate::messages::backup::Part;

pub(in crate::maintenance) type LeaseTable = BTreeMap<LeaseId, LoadedLease>;

/// The most leases in one part.
const PART_LEASES: usize = 4096;

/// Rewrites the parts of one shard.
pub(super) struct EarlierLeases<'a> {
    shard: ShardId,
    known: &'a LeaseTable,
    /// The copy's leases that are not in `known`. Such a lease is saved only if a key is attached to it.
    others: LeaseTable,
}

impl<'a> EarlierLeases<'a> {
    pub(super) fn new(shard: ShardId, known: &'a LeaseTable) -> Self {
        EarlierLeases { shard, known, others: LeaseTable::new() }
    }

    pub(super) fn rewrite(&mut self, parts: Vec<Part>) -> Vec<Part> {
        let in_parts = |leases: Vec<LoadedLease>| {
            Vec::from_iter(leases.chunks(PART_LEASES).map(|leases| Part::Leases(leases.to_vec())))
        };
        let mut rewritten = Vec::new();
        for part in parts {
            match part {
                Part::Shard { .. } => {
                    let [first, last] =
                        [0, Revision::MAX].map(|revision| LeaseId { shard: self.shard, revision });
                    rewritten.push(part);
                    rewritten
                        .extend(in_parts(self.known.range(first..=last).map(|it| it.1.clone()).collect()));
                }
                Part::Leases(leases) => {
                    let others = leases.into_iter().filter(|it| !self.known.contains_key(&it.lease));
                    self.others.extend(others.map(|it| (it.lease, it)));
                }
                Part::Keys(records) => {
                    let needed = records.iter().filter_map(|record| match record.lifetime {
                        Lifetime::Lease(id) => self.others.remove(&id),
                        Lifetime::Forever | Lifetime::Ttl(_) => None,
                    });
                    rewritten.extend(in_parts(needed.collect()));
                    rewritten.push(Part::Keys(records));
                }
                part => rewritten.push(part),
            }
        }
        rewritten
    }
}
