//! Finding damaged snapshots. Their shards replace them from memory.

use super::{SnapshotReader, SnapshotStore};
use crate::error::StorageError;
use quorate_logic::raft::entry::SnapshotMark;

#[doc(hidden)]
impl SnapshotStore {
    /// Checks that the file of a snapshot is still there.
    ///
    /// # Errors
    /// `Damaged` if it is not; else `Failed`.
    pub fn check_presence(&self, mark: &SnapshotMark) -> Result<(), StorageError> {
        let found = self.disk.is_in_place(&mark.name);
        let is_there = found.map_err(|error| StorageError::of_read(&mark.name, 0, &error))?;
        if is_there { Ok(()) } else { Err(StorageError::displaced(&mark.name)) }
    }

    /// Like [`read`](Self::read), from the device rather than from the page cache.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn reread(&self, mark: &SnapshotMark) -> Result<SnapshotReader, StorageError> {
        self.disk.evict(&mark.name).map_err(|error| StorageError::of_read(&mark.name, 0, &error))?;
        self.read(mark)
    }

    /// Notes that the newest snapshot of a shard must be replaced.
    pub fn note_damage(&self, mark: &SnapshotMark, error: StorageError) {
        self.damage.lock().insert(mark.meta.shard, (mark.name.clone(), error));
    }

    /// Returns the damage of a snapshot, unless its file was written again.
    pub fn damage(&self, mark: &SnapshotMark) -> Option<StorageError> {
        let damage = self.damage.lock();
        damage.get(&mark.meta.shard).filter(|(name, _)| *name == mark.name).map(|(_, error)| error.clone())
    }
}
