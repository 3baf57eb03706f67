//! Snapshot files. Each is written under a temporary name and then renamed, every byte has a checksum, and chunks are
//! sent to followers as they are stored.
//!
//! A snapshot takes effect only when the log names it. The file is first made durable under its final name, then a
//! [`SnapshotMark`] is written to the log. Once the mark is durable, the log is compacted and older snapshots are
//! deleted. The mark contains the digest of the file, so that a mismatch between log and file is detected.
//!
//! `format` has the format, `write` writes the state of this node or of the leader, `read` reads it, and `space`
//! limits the disk space. `scrub` finds damage, and `salvage` reads around it.

mod format;
mod read;
mod salvage;
mod scrub;
mod space;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::disk::Disk;
use super::error::StorageError;
use super::segment::discard;
use parking_lot::Mutex;
use quorate_logic::ids::{LogPosition, ShardId};
use quorate_logic::raft::entry::{SnapshotMark, SnapshotMeta};

pub use read::SnapshotReader;
pub use salvage::SnapshotRemains;
pub use write::SnapshotWriter;

/// The snapshots of a node, with one directory for all shards. It can be used from any thread.
#[derive(Clone)]
pub struct SnapshotStore {
    disk: Arc<dyn Disk>,
    bytes_per_second: Option<u64>,
    /// Free space to leave for the log, in bytes.
    reserve: u64,
    /// The newest snapshot of each shard that is durably named in the log. It is changed by single inserts and
    /// removals, so a panic elsewhere cannot leave it inconsistent.
    newest: Arc<Mutex<BTreeMap<ShardId, LogPosition>>>,
    /// The name and the damage of the snapshot that each shard must replace.
    damage: Arc<Mutex<BTreeMap<ShardId, (String, StorageError)>>>,
}

/// Returns the shard, position and extension of a file in the snapshot directory, from its name. `snap`: a complete
/// snapshot; `tmp`: one that is written; `part`: one that is received.
fn parse_name(name: &str) -> Option<(ShardId, LogPosition, &str)> {
    let (stem, extension) = name.rsplit_once('.')?;
    let mut numbers = stem.split('-').map(|field| field.parse::<u64>().ok());
    let mut number = || numbers.next().flatten();
    let shard = ShardId(u32::try_from(number()?).ok()?);
    Some((shard, LogPosition { index: number()?, term: number()? }, extension))
}

/// Returns the file name of a snapshot without its extension.
fn stem(meta: &SnapshotMeta) -> String {
    format!("{}-{}-{}", meta.shard.0, meta.last.index, meta.last.term)
}

/// Returns the file name of a complete snapshot. It contains the digest, so that a received snapshot cannot replace a
/// local one of the same position that the log may already name.
fn complete_name(meta: &SnapshotMeta, digest: u32) -> String {
    format!("{}-{digest}.snap", stem(meta))
}

impl SnapshotStore {
    /// Opens the directory and deletes incomplete snapshots. `bytes_per_second` limits the rate at which local
    /// snapshots are written.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(disk: Arc<dyn Disk>, bytes_per_second: Option<u64>) -> Result<SnapshotStore, StorageError> {
        let directory = "the snapshot directory";
        disk.sync_dir().map_err(|error| StorageError::failed("sync", directory, &error))?;
        let names = disk.list().map_err(|error| StorageError::failed("list", directory, &error))?;
        for name in names {
            if let Some((_, _, "tmp" | "part")) = parse_name(&name) {
                discard(&*disk, &name)?;
            }
        }
        Ok(SnapshotStore {
            disk,
            bytes_per_second,
            reserve: 0,
            newest: Arc::default(),
            damage: Arc::default(),
        })
    }

    /// Starts writing a snapshot of this node's state. This blocks on the disk.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn create(&self, meta: SnapshotMeta) -> Result<SnapshotWriter, StorageError> {
        SnapshotWriter::create(self.clone(), meta, false)
    }

    /// Opens the snapshot that the log names, after checking its header, structure and digest. Chunks are verified when
    /// they are read.
    ///
    /// # Errors
    /// `Damaged` if the file and the mark disagree; `Gone` if the file was deleted; else `Failed`.
    pub fn read(&self, mark: &SnapshotMark) -> Result<SnapshotReader, StorageError> {
        SnapshotReader::open(Arc::clone(&self.disk), mark)
    }

    /// Starts writing a snapshot that another node sends. Any earlier such writer of the shard must be dropped first:
    /// dropping it later would delete the new file. Transfers are not resumed.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn receive(&self, meta: SnapshotMeta) -> Result<SnapshotWriter, StorageError> {
        SnapshotWriter::create(self.clone(), meta, true)
    }

    /// Deletes the snapshots of the shard that are older than `newest`, except the one at `in_use`. Call this when
    /// `newest` is durable in the log. Newer files are kept.
    ///
    /// # Errors
    /// `Failed` if a disk operation fails.
    pub fn retain(&self, newest: &SnapshotMark, in_use: Option<LogPosition>) -> Result<(), StorageError> {
        self.note_newest(newest);
        self.delete(|name, shard, last| {
            let is_replaced = shard == newest.meta.shard && last <= newest.meta.last;
            is_replaced && name != newest.name && Some(last) != in_use
        })
    }

    /// Deletes all snapshots of a shard whose replica was removed or replaced.
    ///
    /// # Errors
    /// `Failed` if a disk operation fails.
    pub fn forget(&self, forgotten: ShardId) -> Result<(), StorageError> {
        self.newest.lock().remove(&forgotten);
        self.delete(|_, shard, _| shard == forgotten)
    }

    /// Deletes the complete snapshots for which `is_obsolete` returns true, given their name, shard and position.
    fn delete(&self, is_obsolete: impl Fn(&str, ShardId, LogPosition) -> bool) -> Result<(), StorageError> {
        let names = self.disk.list();
        for name in names.map_err(|error| StorageError::failed("list", "the snapshot directory", &error))? {
            if let Some((shard, last, "snap")) = parse_name(&name)
                && is_obsolete(&name, shard, last)
            {
                discard(&*self.disk, &name)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
