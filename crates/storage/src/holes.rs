//! Decides whether a log can be opened although some of its frames are unreadable.
//!
//! Nothing tells what such a frame contained. So the other frames are replayed, and the result must be proven: by a
//! later seal, or by the state at the start of a later segment. Then only entries that snapshots cover are lost.

use std::collections::BTreeMap;

use super::error::StorageError;
use super::seal::Seal;
use super::shard::ShardLog;
use quorate_logic::ids::ShardId;

/// What is known to be right after the last hole.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Proof {
    #[default]
    Nothing,
    /// Terms, votes, snapshots and the ends of the logs. A lost frame may still have replaced earlier entries.
    States,
    /// The entries after the snapshots, too.
    Entries,
}

/// The unreadable frames of a log that is being opened.
#[derive(Default)]
pub(super) struct Holes {
    /// The first damage of each segment.
    pub damage: BTreeMap<u32, StorageError>,
    /// The segment and the offset of the last hole.
    last: (u32, u64),
    proof: Proof,
}

impl Holes {
    pub fn add(&mut self, segment: u32, offset: u64, error: StorageError) {
        self.damage.entry(segment).or_insert(error);
        self.last = (segment, offset);
        self.proof = Proof::Nothing;
    }

    pub fn first(&self) -> Option<&StorageError> {
        self.damage.values().next()
    }

    /// Notes that the first frame of a segment has replaced the state of all shards.
    pub fn note_states(&mut self) {
        self.proof = self.proof.max(Proof::States);
    }

    /// Compares a seal with the result of all readable frames before it.
    pub fn compare(&mut self, seal: Seal, shards: &BTreeMap<ShardId, ShardLog>) {
        // A seal has only the first entry of each term.
        let ascends = |shard: &ShardLog| shard.positions.iter().is_sorted_by_key(|position| position.term);
        if self.first().is_some() && shards.values().all(ascends) && Seal::of(seal.seq, shards) == seal {
            self.proof = Proof::Entries;
        }
    }

    /// Drops the entries that snapshots cover, and returns whether all else is complete and proven.
    pub fn bridge(&self, shards: &mut BTreeMap<ShardId, ShardLog>) -> bool {
        let is_proven = |shard: &ShardLog| {
            let first = shard.positions.front();
            self.proof == Proof::Entries || first.is_none_or(|it| (it.segment, it.frame.into()) > self.last)
        };
        self.proof != Proof::Nothing
            && shards.values_mut().all(|shard| shard.drop_covered() && is_proven(shard))
    }
}
