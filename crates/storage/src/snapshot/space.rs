//! Disk space for snapshots. The log has priority, because a node whose log cannot be written stops, while a snapshot
//! can be taken later. Next come the newest snapshots, then older ones, which followers may still be receiving.

use super::SnapshotStore;
use crate::error::StorageError;
use quorate_logic::raft::entry::SnapshotMark;

impl SnapshotStore {
    /// Reserves `bytes` of free space for the log.
    #[must_use]
    pub fn reserving(self, bytes: u64) -> SnapshotStore {
        SnapshotStore { reserve: bytes, ..self }
    }

    /// Deletes all complete snapshots except `named`, which the log names. Call this when the node starts: a snapshot
    /// that was completed just before the node stopped is not in the log, and no transfer of an older one continues.
    ///
    /// # Errors
    /// `Failed` if a disk operation fails.
    pub fn keep_only(&self, named: &[&SnapshotMark]) -> Result<(), StorageError> {
        self.delete(|name, _, _| named.iter().all(|mark| mark.name != name))?;
        named.iter().for_each(|mark| self.note_newest(mark));
        Ok(())
    }

    pub(super) fn note_newest(&self, mark: &SnapshotMark) {
        self.newest.lock().insert(mark.meta.shard, mark.meta.last);
    }

    /// Checks that `bytes` can be written to a snapshot file. Deletes older snapshots if necessary.
    ///
    /// # Errors
    /// `Full` if there is not enough space; else `Failed`.
    pub(super) fn ensure_space(&self, file: &str, bytes: u64) -> Result<(), StorageError> {
        let needed = bytes.saturating_add(self.reserve);
        if self.available()? >= needed {
            return Ok(());
        }
        let newest = self.newest.lock();
        self.delete(|snapshot, shard, last| {
            let is_older = newest.get(&shard).is_some_and(|newest| last < *newest);
            if is_older {
                tracing::info!(snapshot, "deleting an older snapshot early, because the disk is nearly full");
            }
            is_older
        })?;
        if self.available()? >= needed {
            return Ok(());
        }
        Err(StorageError::Full { file: file.to_owned(), needed })
    }

    fn available(&self) -> Result<u64, StorageError> {
        let failed = |error| StorageError::failed("get the free space for", "the snapshot directory", &error);
        self.disk.available().map_err(failed)
    }
}
