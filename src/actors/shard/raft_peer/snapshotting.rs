//! Decides when to take snapshots, and handles chunks of snapshots that are sent or received.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

use super::RaftPeer;
use crate::actors::shard::snapshot_schedule::NodeLog;
use crate::logic::ids::LogPosition;
use crate::logic::raft::Input;
use crate::logic::raft::entry::SnapshotMark;
use crate::messages::shard::{ApplierMessage, TakeSnapshot, TakenSnapshot};
use crate::storage::Batch;

/// How often a shard checks whether it prevents the deletion of log segments. Other shards fill the log in the
/// meantime, and the log needs a moment to act on a compaction.
const SEGMENT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl RaftPeer {
    pub(super) fn consider_snapshot(&mut self, log_disk_bytes: u64) {
        self.release_old_snapshot();
        let node = self.node_log(log_disk_bytes);
        if self.last_tick >= self.check_segments_at {
            self.check_segments_at = self.last_tick + SEGMENT_CHECK_INTERVAL;
            // Logs that are kept for followers may take half of the space. The last quarter is for entries that arrive
            // while snapshots are written.
            let too_much =
                self.schedule.ample_log(node, self.replica.wal.file_bytes()).min(log_disk_bytes / 8 * 5);
            self.pins_segments = self.replica.wal.waits_for_snapshot(self.replica.shard, too_much);
            self.schedule.observe(self.replica.size.with_history());
            self.is_stranded = self.replica.wal.is_stranded(self.replica.shard);
            self.has_damaged_snapshot = self
                .newest_snapshot
                .as_ref()
                .is_some_and(|mark| self.replica.snapshots.damage(mark).is_some());
        }
        if self.pins_segments || self.is_stranded {
            self.trim();
        }
        // Until a later entry is committed, a new snapshot would be identical.
        if self.unreadable.is_some_and(|last| last.index < self.core.commit()) {
            self.schedule.demand();
        }
        let pinned = self.pins_segments.then(|| (self.replica.wal.disk_bytes(), log_disk_bytes / 2));
        let upto = self.core.applied();
        let is_newer = self.newest_snapshot.as_ref().is_none_or(|newest| newest.meta.last.index < upto);
        if self.has_damaged_snapshot || (self.is_stranded && is_newer) {
            self.schedule.demand();
        }
        let wanted = TakeSnapshot { generation: self.generation, upto };
        let log = self.core.bytes_since_snapshot() as u64;
        if (is_newer || self.has_damaged_snapshot)
            && !self.has_two_snapshots()
            && self.schedule.is_due(self.last_tick, log, node, pinned)
            // A new replica takes no snapshot until it has received the membership of its shard.
            && self.core.snapshot_meta(upto).is_some()
            && self.replica.applier.tell(ApplierMessage::TakeSnapshot(wanted)).is_ok()
        {
            self.schedule.begin(self.last_tick, log, node);
        }
    }

    /// Whether a snapshot is still replacing its predecessor, so that no further snapshot may be taken or received. The
    /// disk has space for two, and the older one is needed until the log records the newer one. This check is necessary
    /// because the replica keeps running while the log stalls.
    pub(super) fn has_two_snapshots(&self) -> bool {
        Arc::strong_count(&self.replacing) > 1
    }

    /// Returns the state of the node's log, which may take `log_disk_bytes` on disk.
    fn node_log(&self, log_disk_bytes: u64) -> NodeLog {
        let written = self.replica.wal.entry_bytes();
        let state = self.replica.size.stored().node;
        NodeLog { written, state, space: log_disk_bytes / 4 * 3 }
    }

    /// Handles a snapshot that cannot be read. If it is the latest one, it is replaced with a new snapshot of the
    /// state in memory.
    pub(super) fn replace_unreadable(&mut self, last: LogPosition) {
        if self.unreadable == Some(last) {
            return;
        }
        if let Some(mark) = self.newest_snapshot.as_ref().filter(|mark| mark.meta.last == last) {
            self.unreadable = Some(last);
            tracing::warn!(
                shard = %self.replica.shard, snapshot = mark.name,
                "latest snapshot is unreadable; taking a new one from the state in memory"
            );
        }
    }

    /// Compacts the log up to the latest snapshot. Usually some entries are kept for followers that were away for a
    /// short time, but not if they alone prevent old segments from being deleted.
    fn trim(&mut self) {
        let newest = self.newest_snapshot.as_ref().map(|mark| mark.meta.last);
        if let Some(position) = newest.filter(|last| last.index > self.trimmed) {
            self.trimmed = position.index;
            // If this is not enough, the next check finds out, and another snapshot is taken.
            self.pins_segments = false;
            self.is_stranded = false;
            self.core.step(Input::SnapshotTaken { position, keep_bytes: 0 });
        }
    }

    /// Makes `newest` the snapshot that new transfers use.
    pub(super) fn supersede(&mut self, newest: SnapshotMark) {
        if self.newest_snapshot.as_ref() != Some(&newest) {
            self.unreadable = None;
            let in_use = self.core.snapshot_in_use();
            let older = self.newest_snapshot.replace(newest).filter(|mark| Some(mark.meta.last) == in_use);
            if older.is_some() {
                self.set_snapshot_in_use(older);
            }
        }
    }

    /// Releases an older snapshot once no follower is receiving it.
    fn release_old_snapshot(&mut self) {
        if let Some(mark) = &self.snapshot_in_use
            && self.core.snapshot_in_use() != Some(mark.meta.last)
        {
            self.set_snapshot_in_use(None);
        }
    }

    fn set_snapshot_in_use(&mut self, mark: Option<SnapshotMark>) {
        self.spec.snapshots.set_in_use(mark.as_ref().map(|mark| mark.meta.last));
        self.snapshot_in_use = mark;
    }

    /// Returns the snapshot at this position, if it is the latest or still being sent to a follower.
    pub(super) fn snapshot_at(&self, last: LogPosition) -> Option<SnapshotMark> {
        let kept = [&self.newest_snapshot, &self.snapshot_in_use];
        kept.into_iter().flatten().find(|mark| mark.meta.last == last).cloned()
    }

    pub(super) fn snapshot_taken(
        &mut self,
        TakenSnapshot { mark, bytes }: TakenSnapshot,
        ctx: &mut Context<Self>,
    ) {
        self.schedule.taken(self.last_tick, bytes);
        self.schedule.set_history(bytes.saturating_sub(self.replica.size.stored().shard));
        let position = mark.meta.last;
        self.has_damaged_snapshot = false;
        let stays = |newest: &SnapshotMark| {
            let is_replaced = newest.meta.last == position && self.replica.snapshots.damage(newest).is_some();
            newest.meta.last.index >= position.index && !is_replaced
        };
        if self.newest_snapshot.as_ref().is_some_and(stays) {
            // A newer snapshot has arrived from the leader in the meantime, or a damaged file was written again.
            return;
        }
        // Comes first, because `retain` deletes the previous snapshot unless it is known to be in use.
        self.supersede(mark.clone());
        let batch = Batch { snapshot: Some(mark.clone()), ..Batch::new(self.replica.shard) };
        let snapshots = self.spec.snapshots.clone();
        let replacing = self.replacing.clone();
        self.replica.wal.submit(
            batch,
            Box::new(move |result| {
                if result.is_ok() {
                    snapshots.retain(mark);
                    snapshots.drop_afterwards(replacing);
                }
            }),
        );
        let node = self.node_log(self.allowance().log_disk_bytes);
        let keep_bytes = usize::try_from(self.schedule.keep(node)).unwrap_or(usize::MAX);
        self.feed(Input::SnapshotTaken { position, keep_bytes }, ctx);
    }

    /// Handles a failed snapshot. Until a snapshot succeeds, the disk counts as full.
    pub(super) fn snapshot_failed(&mut self, error: &str, ctx: &mut Context<Self>) {
        self.schedule.failed(self.last_tick);
        tracing::warn!(shard = %self.replica.shard, error, "failed to take a snapshot");
        self.join_batch(ctx);
    }
}
