//! Switches one data directory to today's format, in steps that can be interrupted and repeated.
//!
//! 1. The new snapshot is written to `snapshots/migration/`, read back, and the plan is stored in `migration`. Until
//!    here, the old version can still use the directory, and a repetition starts again.
//! 2. `identity.toml` gets format 0, which no version starts with. From here on, a repetition only goes forward.
//! 3. The old files are deleted, and the new ones take their place.
//! 4. `identity.toml` gets today's format.
//! 5. `migration` is deleted when no other node needs a copy of the snapshot.
//!
//! No step moves `log/` or `snapshots/`, because they may be links to other disks.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_legacy::format1;

use super::plan::Plan;
use super::{cannot_migrate, foreign, unreadable};
use crate::logic::cluster::Catalog;
use crate::logic::ids::NodeId;
use crate::logic::kv::Restorer;
use crate::node::exit::Failure;
use crate::node::platform::identity::{DataDir, IDENTITY_FILE, LOCK_FILE, remove};
use crate::storage::{
    RealDisk, SnapshotStore, create_durably, lock, private_file, replace_file, write_first_log,
};

/// The format of a directory between steps 2 and 4.
pub(super) const SWITCHING: i64 = 0;
/// The format that is migrated.
pub(super) const OLD: i64 = 1;

const PLAN_FILE: &str = "migration";
const STAGING: &str = "snapshots/migration";

/// How far a directory has come.
pub(super) enum State {
    /// It has no data: it does not exist, or its node waits for the creation of a cluster.
    Empty,
    Old(Arc<format1::Directory>),
    /// It has today's format, and other nodes may still need its snapshot.
    Migrated(Box<Plan>),
    /// It has today's format.
    Current,
}

/// Returns the format of a data directory; `None` if it has no identity, or one that cannot be read.
pub(super) fn format_of(path: &Path) -> Option<i64> {
    let table: toml::Table = fs::read_to_string(path.join(IDENTITY_FILE)).ok()?.parse().ok()?;
    table.get("format")?.as_integer()
}

/// The data directory of a node on this machine. If it exists, it is locked until this value is dropped.
pub(super) struct Directory {
    pub node: NodeId,
    pub path: PathBuf,
    pub state: State,
    lock: Option<File>,
}

impl Directory {
    /// Opens a directory. Completes the switch, if it was interrupted after step 2.
    pub fn open(node: NodeId, path: &Path) -> Result<Directory, Failure> {
        let mut directory = Directory { node, path: path.into(), state: State::Empty, lock: None };
        if !path.join(IDENTITY_FILE).exists() && !path.join("log").exists() {
            return Ok(directory);
        }
        directory.lock()?;
        match format_of(path) {
            Some(SWITCHING) => directory.complete(directory.stored_plan()?)?,
            // Without a format, this reports the damage.
            Some(OLD) | None => {
                let old = format1::Directory::open(path).map_err(|error| unreadable(node, &error))?;
                directory.state = State::Old(Arc::new(old));
            }
            Some(_) if path.join(PLAN_FILE).exists() => {
                directory.state = State::Migrated(Box::new(directory.stored_plan()?));
            }
            // A node that was started without its directory has created one, but got no cluster map.
            Some(2) if !path.join("cluster-map").exists() && !path.join("removed").exists() => {}
            Some(_) => directory.state = State::Current,
        }
        Ok(directory)
    }

    /// Returns an empty place for the new snapshot. Creates the directory if it is missing.
    pub fn stage(&mut self) -> Result<SnapshotStore, Failure> {
        if self.lock.is_none() {
            create_durably(&self.path).map_err(self.failed())?;
            self.lock()?;
        }
        self.remove(STAGING)?;
        self.snapshots(STAGING)
    }

    /// Replaces the data with the snapshot of the plan, which must be in `staged`.
    pub fn switch(&mut self, staged: SnapshotStore, plan: Plan) -> Result<(), Failure> {
        verify(&staged, &plan).map_err(|why| {
            Failure::unavailable(format!("the new snapshot in {} is invalid: {why}", self.path.display()))
        })?;
        drop(staged);
        let stored = serde_json::to_string(&(self.node, &plan)).expect("a plan is plain data");
        replace_file(&self.path, PLAN_FILE, &stored).map_err(self.failed())?;
        let text = format!(
            "# `quorate migrate` was interrupted. Repeat it; do not edit or delete.\nformat = {SWITCHING}\n"
        );
        replace_file(&self.path, IDENTITY_FILE, &text).map_err(self.failed())?;
        self.complete(plan)
    }

    /// Returns the snapshots of a migrated directory.
    pub fn migrated(&self) -> Result<SnapshotStore, Failure> {
        self.snapshots("snapshots")
    }

    /// Forgets the plan.
    pub fn finish(&self) -> Result<(), Failure> {
        self.remove(PLAN_FILE)
    }

    /// Steps 3 and 4.
    fn complete(&mut self, plan: Plan) -> Result<(), Failure> {
        let mark = plan.mark();
        let snapshots = self.path.join("snapshots");
        let staged = self.path.join(STAGING).join(&mark.name);
        if staged.exists() {
            fs::rename(staged, snapshots.join(&mark.name)).map_err(self.failed())?;
        }
        File::open(snapshots).and_then(|directory| directory.sync_all()).map_err(self.failed())?;
        // Nothing is deleted unless the new snapshot is in its place.
        self.migrated()?.read(&mark).map_err(cannot_migrate)?;
        self.remove(STAGING)?;
        self.remove_files("snapshots", &["snap", "tmp", "part"], &mark.name)?;
        self.remove_files("log", &["wal", "free"], "")?;
        format1::OBSOLETE_FILES.iter().try_for_each(|name| self.remove(name))?;

        write_first_log(&self.path.join("log"), self.node, Some(mark)).map_err(cannot_migrate)?;
        self.restore_owner().map_err(self.failed())?;
        let store = plan.map.nodes[&self.node].store;
        DataDir::establish(&self.path, &plan.map, &Catalog::default(), self.node, store)
            .map_err(|failure| Failure::unavailable(failure.message))?;
        self.restore_owner().map_err(self.failed())?;
        self.state = State::Migrated(Box::new(plan));
        Ok(())
    }

    /// Gives the new files to the user that runs the node, who could not open files of root.
    fn restore_owner(&self) -> io::Result<()> {
        let owner = fs::metadata(self.path.join(LOCK_FILE))?;
        let writer = fs::metadata(self.path.join(PLAN_FILE))?.uid();
        if writer == owner.uid() {
            return Ok(());
        }
        for dir in ["", "log", "snapshots"] {
            for entry in fs::read_dir(self.path.join(dir))? {
                let entry = entry?;
                let name = entry.file_name();
                let found = entry.metadata()?;
                let is_own =
                    if found.is_dir() { name == "log" || name == "snapshots" } else { found.is_file() };
                // The plan stays with its writer, so that a repetition still sees the difference.
                if is_own && found.uid() == writer && name != PLAN_FILE {
                    chown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
                }
            }
        }
        Ok(())
    }

    fn stored_plan(&self) -> Result<Plan, Failure> {
        let path = self.path.join(PLAN_FILE);
        let damaged = |why: String| Failure::damaged(format!("{} is damaged ({why})", path.display()));
        let text = fs::read_to_string(&path).map_err(|error| damaged(error.to_string()))?;
        let (node, plan): (NodeId, Plan) =
            serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
        if node != self.node {
            return Err(foreign(&self.path, &plan.map.cluster, node, self.node));
        }
        if !plan.map.nodes.contains_key(&node) {
            return Err(damaged(format!("it does not list {node}")));
        }
        Ok(plan)
    }

    fn snapshots(&self, name: &str) -> Result<SnapshotStore, Failure> {
        let disk = RealDisk::open(self.path.join(name)).map_err(cannot_migrate)?;
        SnapshotStore::open(Arc::new(disk), None).map_err(cannot_migrate)
    }

    fn lock(&mut self) -> Result<(), Failure> {
        let file = private_file().create(true).truncate(false).open(self.path.join(LOCK_FILE));
        let file = file.map_err(self.failed())?;
        lock(&file).map_err(|error| match error {
            TryLockError::WouldBlock => Failure::unavailable(format!(
                "data directory {} is in use by another process; stop {} first",
                self.path.display(),
                self.node
            )),
            TryLockError::Error(error) => self.failed()(error),
        })?;
        self.lock = Some(file);
        Ok(())
    }

    /// Deletes a file or a directory, if it exists.
    fn remove(&self, name: &str) -> Result<(), Failure> {
        remove(&self.path.join(name)).map_err(self.failed())
    }

    /// Deletes the files with these extensions from a subdirectory, except one.
    fn remove_files(&self, dir: &str, extensions: &[&str], except: &str) -> Result<(), Failure> {
        let remove = || {
            let dir = self.path.join(dir);
            create_durably(&dir)?;
            for entry in fs::read_dir(&dir)? {
                let path = entry?.path();
                let is_listed =
                    extensions.iter().any(|extension| path.extension() == Some(extension.as_ref()));
                if is_listed && path != dir.join(except) {
                    fs::remove_file(path)?;
                }
            }
            File::open(dir)?.sync_all()
        };
        remove().map_err(self.failed())
    }

    fn failed(&self) -> impl FnOnce(io::Error) -> Failure + use<> {
        let path = self.path.display().to_string();
        move |error| {
            Failure::unavailable(format!(
                "cannot write to {path}: {error}; correct this, and repeat the command"
            ))
        }
    }
}

/// Restores the snapshot as a node would.
fn verify(snapshots: &SnapshotStore, plan: &Plan) -> Result<(), Box<dyn std::error::Error>> {
    let mark = plan.mark();
    let reader = snapshots.read(&mark)?;
    let mut restorer = Restorer::new(mark.meta.shard);
    for number in 0..reader.chunk_count() {
        restorer = restorer.chunk(&reader.chunk(number)?)?;
    }
    restorer.finish()?;
    Ok(())
}
