//! Sets the files of a node aside, and gives its directory a new identity.
//!
//! The record of distrust is written first and deleted last. So after a crash in between, the node heals again.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{
    IDENTITY_FILE, JOINING_FILE, NODE_FILES, OwnFiles, check, delete, io_error, lock, parse_store, read_text,
    write_durably, write_identity,
};
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::ids::NodeId;
use crate::node::exit::Failure;
use crate::node::platform::disk::{bytes_below, storage_failure};
use crate::node::platform::environment::NodeFiles;
use crate::storage::{RealDisk, StorageError, create_durably};

/// The folder with the earlier files of a node.
pub(crate) const SET_ASIDE: &str = "set-aside";
/// The beginnings of the names in that folder.
const DAMAGED: &str = "damaged-";
const DIVERGED: &str = "diverged-";

/// How long the threads of a node may still use its files after the node has stopped.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the folders of a data directory with old files whose data other nodes have, too.
fn damaged_folders(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir.join(SET_ASIDE)).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED)).map(|entry| entry.path())
}

/// Returns the space that [`delete_damaged`] would free.
pub(crate) fn damaged_bytes(dir: &Path) -> u64 {
    damaged_folders(dir).map(|folder| bytes_below(&folder)).sum()
}

/// Deletes the files that heals have set aside, except those that may have the only copy of a write.
pub(crate) fn delete_damaged(dir: &Path) -> Result<(), Failure> {
    damaged_folders(dir).try_for_each(|folder| delete(&folder))
}

/// What a readable identity file says.
pub(crate) struct Owner {
    pub cluster: String,
    pub node: NodeId,
    pub store: u64,
}

/// A data directory in any state of damage. It is locked until this value is dropped.
pub(crate) struct DistrustedDir {
    path: PathBuf,
    pub files: OwnFiles,
    _lock: File,
}

impl DistrustedDir {
    pub(crate) fn lock(path: &Path) -> Result<Self, Failure> {
        create_durably(path).map_err(io_error("create", path))?;
        Ok(DistrustedDir { path: path.into(), files: OwnFiles::open(path)?, _lock: lock(path)? })
    }

    pub(crate) fn owner(&self) -> Option<Owner> {
        let file = self.path.join(IDENTITY_FILE);
        let identity = check(&self.path, &file, &read_text(&file).ok()??).ok()?;
        let store = parse_store(&file, &identity.store).ok()?;
        Some(Owner { cluster: identity.cluster, node: identity.node, store })
    }

    /// Makes this the empty directory that `map` has for the node. Returns the folder with the old files.
    pub(crate) fn renew(
        self,
        distrust: &Distrust,
        map: &ClusterMap,
        catalog: &Catalog,
        node: NodeId,
        store: u64,
    ) -> Result<PathBuf, Failure> {
        self.wait_until_released()?;
        let files = &self.files;
        files.check_in_place()?;
        let all = self.path.join(SET_ASIDE);
        // A majority has all that these files had, and the disk must not fill up with them.
        delete_damaged(&self.path)?;
        files.write_distrust(Some(distrust))?;
        // The name is the same when an interrupted heal is repeated, as long as the old identity is there.
        let old_store = self.owner().map_or(store, |owner| owner.store);
        let kind = if distrust.has_diverged { DIVERGED } else { DAMAGED };
        let mut kept = all.join(format!("{kind}{old_store:016x}"));
        if kept.join(IDENTITY_FILE).exists() {
            kept = all.join(format!("{kind}{old_store:016x}-{}", map.number));
        }
        create_durably(&kept).map_err(io_error("create", &kept))?;
        for name in NODE_FILES.into_iter().chain([JOINING_FILE, IDENTITY_FILE]) {
            files.check_in_place()?;
            let from = self.path.join(name);
            if from.try_exists().map_err(io_error("look for", &from))? {
                fs::rename(&from, kept.join(name)).map_err(io_error("move", &from))?;
            }
        }
        // This also syncs the folder.
        write_durably(&kept, "cause", &format!("{}\n", distrust.cause))?;
        files.write_map_and_catalog(map, catalog)?;
        write_identity(files, &map.cluster, node, store)?;
        files.write_distrust(None)?;
        Ok(kept)
    }

    /// A late thread of the stopped node would change the files that are set aside.
    fn wait_until_released(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        for name in ["log", "snapshots"] {
            // Each attempt waits for the lock for a while.
            while let Err(error @ StorageError::Locked { .. }) = RealDisk::open(self.path.join(name)) {
                if Instant::now() >= deadline {
                    return Err(storage_failure(error));
                }
            }
        }
        Ok(())
    }
}
