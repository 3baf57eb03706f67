//! The changes that a shard writes to the log, and the state that it recovers at startup.

use std::collections::BTreeMap;

use quorate_logic::ids::{Index, LogPosition, ShardId};
use quorate_logic::raft::Unread;
use quorate_logic::raft::entry::{Entry, HardState, Incarnation, SnapshotMark};

/// Changes of one shard that become durable together. They are applied in the order of the fields.
///
/// The log panics if the term or vote goes back, if entries are not consecutive or leave a gap, or if the log is
/// compacted beyond the latest snapshot: these are bugs of the caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The shard.
    pub shard: ShardId,
    /// A new replica replaces the stored one: all stored state of the shard is dropped.
    pub incarnation: Option<Incarnation>,
    /// New term and vote.
    pub hard_state: Option<HardState>,
    /// A snapshot whose file is already durable. Replaces the previous one.
    pub snapshot: Option<SnapshotMark>,
    /// Installs a snapshot received from the leader: the log continues after this position. Later entries are kept if
    /// the log contains the entry at this position, else the whole log is dropped (paper, section 7).
    pub reset: Option<LogPosition>,
    /// The commit index, as far as it is known. The highest is kept.
    pub commit: Index,
    /// Entries to append. They replace all entries from the first one's index on.
    pub entries: Vec<Entry>,
    /// Drops entries up to and including this position, which must be in the log. An older position has no effect.
    pub compact_to: Option<LogPosition>,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new(shard: ShardId) -> Self {
        Batch { shard, ..Batch::default() }
    }

    /// Returns an upper bound of the size of the batch in the log, in bytes.
    pub fn cost(&self) -> usize {
        const OVERHEAD: usize = 128;
        let mark_cost = |mark: &SnapshotMark| 64 + mark.name.len() + mark.meta.membership.cost();
        let snapshot = self.snapshot.as_ref().map_or(0, mark_cost);
        OVERHEAD + snapshot + self.entries.iter().map(Entry::cost).sum::<usize>()
    }
}

/// The stored state of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredShard {
    /// The replica that the state belongs to.
    pub incarnation: Incarnation,
    /// Term and vote.
    pub hard_state: HardState,
    /// The latest snapshot, if there was one.
    pub snapshot: Option<SnapshotMark>,
    /// The commit index, as far as it was known.
    pub commit: Index,
    /// The position before the first entry.
    pub compacted: LogPosition,
    /// The entries after `compacted`, without a gap.
    pub entries: Vec<Entry>,
    /// With [`Load::AfterSnapshot`]: the entries up to `compacted` that the log still has.
    pub unread: Unread,
}

/// Which entries a [`RecoveredShard`] contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// All that the log has.
    AllEntries,
    /// Those after the snapshot, which a replica needs to start. The others can be as many again.
    AfterSnapshot,
}

impl RecoveredShard {
    /// Returns the position of the last entry.
    pub fn last(&self) -> LogPosition {
        self.entries.last().map_or(self.compacted, Entry::position)
    }
}

/// The contents of a log when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Every shard that was ever written to.
    pub shards: BTreeMap<ShardId, RecoveredShard>,
    /// Messages for the operator, for example about a torn last write.
    pub notes: Vec<String>,
}
