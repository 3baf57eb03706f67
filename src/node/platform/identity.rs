//! The identity of a data directory: which node of which cluster it belongs to.
//!
//! An identity file names both, and a random store id distinguishes the directory from any other that claims to be
//! the same node.
//!
//! Raft is safe only if nodes remember their votes and the entries they acknowledged. A node that is started on
//! another node's directory, or on an empty one after it had data, breaks that silently. The node itself rejects a
//! foreign directory. Its peers reject an empty one, because their map of the cluster has another store id. If only the
//! log is missing, the node itself notices ([`RealFiles`]).

mod files;
mod modes;
mod renewal;

use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::environment::NodeFiles;
use super::sandbox;
use crate::logic::cluster::{Catalog, ClusterMap};
use crate::logic::ids::NodeId;
use crate::node::exit::{DAMAGED, Failure, OUTDATED, REMOVED};
use crate::node::migration;
use crate::storage::{create_durably, private_file, replace_file, temporary_name};

pub(crate) use self::files::OwnFiles;
pub use self::files::RealFiles;
use self::files::{LOG_NOTE_FILE, MAP_FILE, NEWER_MEMBERS_FILE};
pub(super) use self::modes::make_private;
pub(crate) use self::renewal::{DistrustedDir, Owner, SET_ASIDE, damaged_bytes, delete_damaged};

/// Version of the layout of a data directory.
pub const FORMAT: u32 = 2;

pub(crate) const IDENTITY_FILE: &str = "identity.toml";
pub(crate) const LOCK_FILE: &str = "lock";
/// Exists once the node was removed from its cluster.
const REMOVED_FILE: &str = "removed";
/// Exists once the node has learned that its cluster was recovered without it. Holds the reason to reject it.
const OUTDATED_FILE: &str = "outdated";
/// Holds the store id while the node has no node id yet.
const JOINING_FILE: &str = "joining";
/// A file in which 0.8.0 notes the newest revision that its etcd port has returned. It is deleted at each start: after
/// a way back, 0.8.0 would trust the outdated revision, and could serve older data than before.
const RETURNED_FILE: &str = "returned";
/// Files that exist only in the data directory of a node, besides the identity file, which is written first.
const NODE_FILES: [&str; 5] = [LOG_NOTE_FILE, MAP_FILE, NEWER_MEMBERS_FILE, "log", "snapshots"];

/// The name of the data directory's setting in error messages. `quorate etcd` uses a different name.
pub(crate) const DATA_SETTING: &str = "data_dir (or --data)";

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem};
    let path = path.display().to_string();
    move |error| match error.kind() {
        // Retrying does not help.
        ReadOnlyFilesystem if sandbox::is_under_systemd() => {
            Failure::usage(format!("cannot {action} {path}: {}", sandbox::explain(&error)))
        }
        NotADirectory | NotFound | ReadOnlyFilesystem => Failure::usage(format!(
            "cannot {action} {path}: {error}; set {DATA_SETTING} to a directory that this user can write to"
        )),
        PermissionDenied => {
            // In a container, the operator has not chosen the user.
            let user = rustix::process::geteuid().as_raw();
            Failure::usage(format!(
                "cannot {action} {path}: {error}; set {DATA_SETTING} to a directory that user {user} can write \
                 to, or give that user the directory with `chown -R {user} DIRECTORY`"
            ))
        }
        _ => Failure::internal(format!("cannot {action} {path}: {error}")),
    }
}

fn damage(path: &Path, what: &str) -> Failure {
    Failure::damaged(format!(
        "{} is damaged ({what}); restore it from a copy. Do not delete it: a node that forgets its votes can cause \
         data loss",
        path.display()
    ))
}

/// The data directory of a node. It is locked against other processes until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    files: OwnFiles,
    store: u64,
    /// Held for its lock.
    _lock: File,
}

/// The contents of the identity file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Identity {
    format: u32,
    cluster: String,
    node: NodeId,
    /// Hexadecimal, because TOML's integers are signed.
    store: String,
    /// CRC-32 of the other fields, in hexadecimal.
    crc: String,
}

impl Identity {
    fn crc(&self) -> String {
        checksum(&format!("{} {} {} {}", self.format, self.cluster, self.node, self.store))
    }
}

/// Returns the CRC-32 of a text, as the small files of a data directory store it.
pub(crate) fn checksum(text: &str) -> String {
    format!("{:08x}", crc32fast::hash(text.as_bytes()))
}

impl DataDir {
    /// Opens and locks the data directory of a node. Creates it, with an identity, if it does not exist.
    ///
    /// # Errors
    /// If it belongs to another node or cluster, is in use, damaged or not a data directory, or cannot be read or
    /// written.
    pub fn open(path: &Path, cluster: &str, node: NodeId) -> Result<Self, Failure> {
        create_durably(path).map_err(io_error("create", path))?;
        let files = OwnFiles::open(path)?;
        let lock = lock(path)?;
        let file = path.join(IDENTITY_FILE);
        let identity = match read_text(&file)? {
            Some(text) => check(path, &file, &text)?,
            None => create(path, &files, cluster, node)?,
        };
        files.check_in_place()?;
        if identity.cluster != cluster || identity.node != node {
            return Err(Failure::usage(format!(
                "data directory {} belongs to {} of cluster \"{}\", not to {node} of cluster \"{cluster}\"; check \
                 data_dir, the node id and cluster.id",
                path.display(),
                identity.node,
                identity.cluster
            )));
        }
        let store = parse_store(&file, &identity.store)?;
        let data = Self { path: path.into(), files, store, _lock: lock };
        let returned = path.join(RETURNED_FILE);
        if returned.try_exists().map_err(io_error("look for", &returned))? {
            let deleted = fs::remove_file(&returned).and_then(|()| File::open(path)?.sync_all());
            deleted.map_err(io_error("delete", &returned))?;
        }
        let removed = path.join(REMOVED_FILE);
        if removed.try_exists().map_err(io_error("look for", &removed))? {
            // A crash may have interrupted the deletion.
            data.delete_contents()?;
            let text = format!(
                "{node} was removed from its cluster and its data was deleted; to join again as a new node, use \
                 a new ID or --join, and another data directory or delete {}",
                path.display()
            );
            return Err(Failure::new(REMOVED, text));
        }
        if let Some(reason) = read_text(&path.join(OUTDATED_FILE))? {
            // The file is empty if the disk was too full to store the reason.
            let unknown = format!(
                "the cluster was recovered without {node}; to join it as a new node, use --join and another data \
                 directory, and keep {} until you know that it has no writes that you need",
                path.display()
            );
            return Err(Failure::new(
                OUTDATED,
                if reason.is_empty() { unknown.as_str() } else { reason.trim_end() },
            ));
        }
        Ok(data)
    }

    /// Marks the data as outdated, because the cluster was recovered without this node. The directory is rejected from
    /// now on for the given reason, even if no other node can be reached. Its data is kept: it may have writes that the
    /// recovered cluster has lost.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn mark_outdated(&self, reason: &str) -> Result<(), Failure> {
        self.files.mark(OUTDATED_FILE, &format!("{reason}\n"))
    }

    /// Deletes the data of a node that was removed from its cluster, and marks the directory so that it is rejected
    /// from now on. `work` is deleted only if it is inside this directory: another place may hold files of others.
    ///
    /// # Errors
    /// If something cannot be deleted. The rest is deleted when the directory is opened again.
    pub fn retire(self, work: &Path) -> Result<(), Failure> {
        const TEXT: &str = "# This node was removed from its cluster. The directory can be deleted.\n";
        self.files.mark(REMOVED_FILE, TEXT)?;
        let is_inside = work.components().all(|part| matches!(part, Component::Normal(_)));
        if is_inside && !work.as_os_str().is_empty() {
            delete(&self.path.join(work))?;
        }
        self.delete_contents()
    }

    /// Returns whether another program has begun to delete the directory of a removed node, as kubeadm does at once.
    /// If so, deletes what the node has written meanwhile, because the next member needs an empty directory.
    pub(crate) fn finish_deletion(path: &Path) -> bool {
        if path.join(IDENTITY_FILE).try_exists().unwrap_or(true) {
            return false;
        }
        // What remains is left to the operator.
        for name in NODE_FILES.into_iter().chain([LOCK_FILE, REMOVED_FILE, JOINING_FILE]) {
            let _ = delete(&path.join(name));
            let _ = delete(&path.join(temporary_name(name)));
        }
        let _ = fs::remove_dir(path);
        true
    }

    fn delete_contents(&self) -> Result<(), Failure> {
        NODE_FILES.iter().try_for_each(|name| delete(&self.path.join(name)))?;
        delete_damaged(&self.path)?;
        let set_aside = self.path.join(SET_ASIDE);
        if fs::remove_dir(&set_aside).is_err_and(|error| error.kind() == io::ErrorKind::DirectoryNotEmpty) {
            let kept = set_aside.display();
            tracing::warn!("{kept} is kept, because it may have writes that the cluster lacks");
        }
        Ok(())
    }

    /// Returns the cluster and the node that own a directory, or `None` if it has no owner yet.
    ///
    /// # Errors
    /// If the identity file is damaged or cannot be read.
    pub fn owner(path: &Path) -> Result<Option<(String, NodeId)>, Failure> {
        let file = path.join(IDENTITY_FILE);
        let Some(text) = read_text(&file)? else { return Ok(None) };
        check(path, &file, &text).map(|identity| Some((identity.cluster, identity.node)))
    }

    /// Returns the node and the store id of a directory, without locking it.
    pub(crate) fn node_and_store(path: &Path) -> Result<Option<(NodeId, u64)>, Failure> {
        let file = path.join(IDENTITY_FILE);
        let Some(text) = read_text(&file)? else { return Ok(None) };
        let identity = check(path, &file, &text)?;
        Ok(Some((identity.node, parse_store(&file, &identity.store)?)))
    }

    /// Whether this is the directory of a node whose identity file is damaged, or whose heal was interrupted.
    pub(crate) fn has_lost_owner(path: &Path) -> bool {
        match DataDir::owner(path) {
            Ok(owner) => owner.is_none() && RealFiles(path.into()).read_distrust().is_some(),
            Err(failure) => failure.code == DAMAGED,
        }
    }

    /// Creates a directory for a node that has no node id yet, and returns the store id. Later calls return the same
    /// id.
    ///
    /// # Errors
    /// If the directory cannot be written, or holds something else.
    pub fn begin_to_join(path: &Path) -> Result<u64, Failure> {
        create_durably(path).map_err(io_error("create", path))?;
        let _lock = lock(path)?;
        check_unused(path)?;
        if let Some(store) = joining_store(path)? {
            return Ok(store);
        }
        let store = random_store();
        write_durably(path, JOINING_FILE, &format!("{store:016x}\n"))?;
        Ok(store)
    }

    /// Makes a directory with a log and a snapshot the data directory of a node of `map`. The caller has locked it.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub(crate) fn establish(
        path: &Path,
        map: &ClusterMap,
        catalog: &Catalog,
        node: NodeId,
        store: u64,
    ) -> Result<(), Failure> {
        let files = OwnFiles::open(path)?;
        files.write_map_and_catalog(map, catalog)?;
        files.record_log()?;
        write_identity(&files, &map.cluster, node, store).map(drop)
    }

    /// Gives the files that this process has written to the user that runs the node. Root may have repaired the data,
    /// and the node could not open files of root. Must be called after the cluster map was written.
    ///
    /// # Errors
    /// If an owner cannot be read or changed.
    pub fn restore_owner(&self) -> Result<(), Failure> {
        let find = |path: &Path| fs::symlink_metadata(path).map_err(io_error("read", path));
        let owner = find(&self.path.join(IDENTITY_FILE))?.uid();
        let writer = find(&self.path.join(MAP_FILE))?.uid();
        if writer == owner {
            return Ok(());
        }
        for dir in [self.path.clone(), self.path.join("log")] {
            for entry in fs::read_dir(&dir).map_err(io_error("list", &dir))? {
                let path = entry.map_err(io_error("list", &dir))?.path();
                let found = find(&path)?;
                if found.is_file() && found.uid() == writer {
                    lchown(&path, Some(owner), None).map_err(io_error("change the owner of", &path))?;
                }
            }
        }
        Ok(())
    }

    /// The files of the node besides its log and snapshots.
    pub fn files(&self) -> RealFiles {
        RealFiles(self.path.clone())
    }

    pub(crate) fn own_files(&self) -> OwnFiles {
        self.files.clone()
    }

    /// The store id: a random number, never 0, by which peers recognize this directory.
    pub fn store(&self) -> u64 {
        self.store
    }
}

/// Deletes a file or a directory if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn delete(path: &Path) -> Result<(), Failure> {
    remove(path).map_err(io_error("delete", path))
}

pub(crate) fn lock(dir: &Path) -> Result<File, Failure> {
    let path = dir.join(LOCK_FILE);
    let file = private_file().create(true).truncate(false).open(&path);
    let file = file.map_err(io_error("open", &path))?;
    match crate::storage::lock(&file) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::unavailable(format!(
            "data directory {} is in use by another process; stop that process, or use a different data directory",
            dir.display()
        ))),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

/// Reads a text file. `None` if it does not exist.
fn read_text(path: &Path) -> Result<Option<String>, Failure> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(damage(path, "not UTF-8 text")),
        Err(error) => Err(io_error("read", path)(error)),
    }
}

/// Parses and verifies the contents of an identity file.
fn check(dir: &Path, file: &Path, text: &str) -> Result<Identity, Failure> {
    let malformed = |error: toml::de::Error| damage(file, error.message());
    let table: toml::Table = text.parse().map_err(malformed)?;
    // Checked first, because another format may have other fields.
    match table.get("format").and_then(|format| format.as_integer()) {
        Some(format) if format == i64::from(FORMAT) => {}
        Some(found) if let Some(remedy) = migration::remedy(found) => {
            return Err(Failure::usage(format!("data directory {} {remedy}", dir.display())));
        }
        Some(found) => {
            return Err(Failure::usage(format!(
                "data directory {} has format {found}, but this version of quorate supports only format {FORMAT}; use \
                 the version that wrote it",
                dir.display()
            )));
        }
        None => return Err(damage(file, "no format")),
    }
    let identity: Identity = table.try_into().map_err(malformed)?;
    if identity.crc != identity.crc() {
        return Err(damage(file, "checksum mismatch"));
    }
    Ok(identity)
}

fn parse_store(file: &Path, text: &str) -> Result<u64, Failure> {
    match u64::from_str_radix(text, 16) {
        Ok(store) if store != 0 => Ok(store),
        _ => Err(damage(file, &format!("invalid store id {text:?}"))),
    }
}

/// Returns a new store id.
pub(crate) fn random_store() -> u64 {
    // The keys of `RandomState` come from the operating system's randomness.
    RandomState::new().hash_one(FORMAT).max(1)
}

/// The store id of a directory whose node has begun to join.
fn joining_store(dir: &Path) -> Result<Option<u64>, Failure> {
    let path = dir.join(JOINING_FILE);
    read_text(&path)?.map(|text| parse_store(&path, text.trim())).transpose()
}

/// Checks that a directory without an identity file is free to use.
pub(crate) fn check_unused(dir: &Path) -> Result<(), Failure> {
    let joins = dir.join(JOINING_FILE).exists();
    let harmless = [
        LOCK_FILE,
        "lost+found",
        SET_ASIDE,
        JOINING_FILE,
        &temporary_name(IDENTITY_FILE),
        &temporary_name(JOINING_FILE),
        &temporary_name(MAP_FILE),
    ];
    let mut result = Ok(());
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let name = entry.map_err(io_error("list", dir))?.file_name().to_string_lossy().into_owned();
        // A joining node writes the map before its identity.
        if joins && name == MAP_FILE {
            continue;
        }
        if NODE_FILES.contains(&&*name) {
            return Err(damage(&dir.join(IDENTITY_FILE), "missing"));
        }
        // File managers, version control and storage systems leave hidden files in empty directories.
        if !harmless.contains(&&*name) && !name.starts_with('.') {
            result = Err(Failure::usage(format!(
                "{} is not a data directory: it contains {name:?} but no {IDENTITY_FILE}; use an empty or new \
                 directory",
                dir.display()
            )));
        }
    }
    result
}

/// Writes the identity file of an unused directory.
fn create(dir: &Path, files: &OwnFiles, cluster: &str, node: NodeId) -> Result<Identity, Failure> {
    check_unused(dir)?;
    write_identity(files, cluster, node, joining_store(dir)?.unwrap_or_else(random_store))
}

fn write_identity(files: &OwnFiles, cluster: &str, node: NodeId, store: u64) -> Result<Identity, Failure> {
    let mut identity = Identity {
        format: FORMAT,
        cluster: cluster.into(),
        node,
        store: format!("{store:016x}"),
        crc: String::new(),
    };
    identity.crc = identity.crc();
    let text = toml::to_string(&identity).expect("an identity is a table of plain values");
    let header = "# The node that owns this directory. Written once; do not edit or delete.\n";
    files.write(IDENTITY_FILE, &format!("{header}{text}"))?;
    Ok(identity)
}

fn write_durably(dir: &Path, name: &str, text: &str) -> Result<(), Failure> {
    replace_file(dir, name, text).map_err(io_error("write", &dir.join(name)))
}

#[cfg(test)]
mod tests;
