//! Decides how far the history may exceed its budget to keep large deletions available for an undo.
//!
//! The history is a queue, so keeping a deletion means keeping all later changes, too.

use serde::{Deserialize, Serialize};

use super::retention::{free_bytes, step_bytes};
use crate::kv::deletions::{Deletion, LEAST_BYTES};
use crate::kv::op::Revision;
use crate::kv::{Deletions, Limits, Stats};

/// A deletion is large if its size is at least the history's budget divided by this number.
const LARGE_PART: u64 = 4;

/// A deletion of this size is always large, so that a higher budget protects no fewer deletions than the default.
const LARGE_BYTES: u64 = 16 << 20;

/// Returns the minimum size of a large deletion.
pub fn large_bytes(limits: &Limits) -> u64 {
    (limits.history_bytes / LARGE_PART).clamp(LEAST_BYTES, LARGE_BYTES)
}

/// The space that the histories of a node share.
#[derive(Clone, Copy, Debug, Default)]
pub struct Space {
    /// The number of bytes by which all stores of the node together may still grow.
    pub free: u64,
    /// The memory of the histories of the other shards.
    pub of_others: u64,
    /// The number of shards that may be on the node.
    pub shards: u64,
    /// Whether other programs have left too little disk space even for the records. The history then does not shrink to
    /// make room.
    pub is_disk_taken: bool,
}

impl Space {
    /// Returns this history's share of `bytes`: what the other histories leave, but at least an equal share.
    fn part_of(&self, bytes: u64) -> u64 {
        bytes.saturating_sub(self.of_others).max(bytes / self.shards.max(1))
    }

    /// Returns the largest size of a history whose deletions have freed `freed` bytes of the store.
    fn room(&self, freed: u64, stats: &Stats, limits: &Limits) -> u64 {
        if self.is_disk_taken {
            return limits.history_bytes.saturating_add(2 * freed);
        }
        // Calls and watchers borrow the other half of the free space, so they keep at least as much memory as before
        // the deletions.
        let beside_work = self.part_of(self.free / 2).saturating_add(freed).max(limits.history_bytes);
        beside_work.min(self.part_of(self.free)).min(free_bytes(stats, limits))
    }
}

/// When the etcd port of a shard compacts its history. A value of 0 stands for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compaction {
    pub keep_ms: u64,
    pub keep_revisions: u64,
}

/// A large deletion, as the shard's leader reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptDeletion {
    /// The revision and the time of its first change.
    pub revision: Revision,
    pub unix_ms: u64,
    /// The number of bytes by which the deletion has shrunk the store.
    pub bytes: u64,
    /// How much longer the history keeps the deletion; 0 if there is no room for it.
    pub left_ms: u64,
    /// How much the history can still grow before it must drop the deletion early.
    pub spare_bytes: u64,
}

/// The large deletions of the last hour in a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptDeletions {
    /// The oldest and the newest large deletion, which are equal if there is only one.
    pub oldest: KeptDeletion,
    pub newest: KeptDeletion,
    /// The automatic compaction of the shard; `None` unless an etcd port serves the shard.
    pub compaction: Option<Compaction>,
}

/// The history size that the large deletions of a shard need, and the report on them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Keeping {
    /// The size that the history may have.
    pub history_bytes: u64,
    pub report: KeptDeletions,
}

impl Keeping {
    /// Returns `None` if the history has no recent large deletion.
    pub fn of(
        deletions: &Deletions,
        stats: &Stats,
        limits: &Limits,
        space: impl FnOnce() -> Space,
        compaction: Option<Compaction>,
        unix_ms: u64,
    ) -> Option<Keeping> {
        let mut recent = deletions.recent(large_bytes(limits), unix_ms);
        let oldest = recent.next()?;
        let (newest, freed) = recent.fold((oldest, deletions.freed_since(oldest)), |(_, most), next| {
            (next, most.max(deletions.freed_since(next)))
        });
        let room = space().room(freed, stats, limits);
        let report = |deletion: &Deletion| {
            let needed = deletions.history_from(deletion) + step_bytes(room, limits);
            let spare_bytes = room.saturating_sub(needed);
            let keep_ms = compaction.map(|it| it.keep_ms).filter(|keep_ms| *keep_ms > 0);
            let compacted_ms = keep_ms.map_or(u64::MAX, |keep_ms| deletion.first_ms.saturating_add(keep_ms));
            let until_ms = if spare_bytes > 0 { deletion.until_ms().min(compacted_ms) } else { 0 };
            KeptDeletion {
                revision: deletion.revision,
                unix_ms: deletion.first_ms,
                bytes: deletion.bytes(),
                left_ms: until_ms.saturating_sub(unix_ms),
                spare_bytes,
            }
        };
        // The normal budget remains for the changes before the deletion. It is also the margin for writes that arrive
        // before a `LimitHistory` is applied.
        let history_bytes = limits.history_bytes.saturating_add(deletions.history_from(oldest)).min(room);
        let report = KeptDeletions { oldest: report(oldest), newest: report(newest), compaction };
        Some(Keeping { history_bytes, report })
    }
}
