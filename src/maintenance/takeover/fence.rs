//! Keeps etcd and its tools from using outdated files, and deletes these files.
//!
//! etcd 3.4 to 3.7 refuse a data directory with both `member` and `proxy`. Without `member` they try to run as a proxy,
//! which 3.6 and 3.7 cannot, and which fails in the others because `proxy` is not a directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_etcd::files::wal;

use super::files::Files;
use super::{Places, directory};
use crate::logic::features::RIGHTS;
use crate::node::exit::{Failure, REFUSED};
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::{DataDir, RealFiles};
use crate::storage::{create_durably, replace_file};

const FENCE_FILE: &str = "proxy";
const FENCE_TEXT: &str = "Quorate uses this directory. This file keeps etcd from starting on it.\n\
    To go back to etcd, run `quorate etcd export FILE --data-dir DIR`, and restore that snapshot.\n";

/// The name of `member` while it is being deleted.
const DELETED_MEMBER: &str = "member-deleted";

/// Removes a new fence again if the member ends without having got a data directory.
pub(crate) struct Fence {
    created: Option<PathBuf>,
    dir: PathBuf,
}

impl Fence {
    /// Whether this is the `--data-dir` of a member that has run.
    pub(crate) fn is_in(data_dir: &Path) -> bool {
        data_dir.join(FENCE_FILE).is_file()
    }

    /// Must be called after the takeover, and before the node serves. A failure is only logged, because
    /// earlier releases needed no right to write outside of its own directory.
    pub(crate) fn raise(places: &Places) -> Fence {
        let Places { data_dir, own_dir, .. } = places;
        let path = data_dir.join(FENCE_FILE);
        let is_new = path.symlink_metadata().is_err();
        let raise = || {
            if is_new {
                create_durably(data_dir)?;
                replace_file(data_dir, FENCE_FILE, FENCE_TEXT)?;
            }
            // Until the upgrade is complete, the last release must find the database under its old name.
            let map = RealFiles(own_dir.clone()).read_map().unwrap_or_default();
            match Files::find(places) {
                Some(files) if map.is_some_and(|map| map.level >= RIGHTS) => files.mark_outdated(),
                _ => Ok(()),
            }
        };
        if let Err(error) = raise() {
            let data_dir = data_dir.display();
            tracing::warn!(%error, "cannot keep etcd from starting on {data_dir}; make it writable");
        }
        Fence { created: is_new.then_some(path), dir: own_dir.clone() }
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        if let Some(path) = &self.created
            && matches!(DataDir::owner(&self.dir), Ok(None))
        {
            let _ = fs::remove_file(path);
        }
    }
}

/// Deletes the files of etcd that the node has taken over. Returns whether there were any. The node may be
/// running, and this may be repeated after an interruption.
///
/// # Errors
/// If the files may have data that the node lacks, or cannot be deleted.
pub(crate) fn clean_up(places: &Places) -> Result<bool, Failure> {
    let Places { data_dir, wal_dir, own_dir } = places;
    let files = Files::find(places);
    if directory::still_to_take_over(own_dir, files.clone())?.is_some() || DataDir::owner(own_dir)?.is_none()
    {
        let text = format!("Quorate has not taken over {}, so nothing is deleted", data_dir.display());
        return Err(Failure::new(REFUSED, text));
    }
    let deleted = data_dir.join(DELETED_MEMBER);
    let had_files = files.is_some() || deleted.exists();
    let delete = || {
        replace_file(data_dir, FENCE_FILE, FENCE_TEXT)?;
        // A start would refuse a directory that is half deleted.
        if let Some(files) = &files {
            fs::rename(&files.member, &deleted)?;
        }
        if let Some(wal_dir) = wal_dir.as_ref().filter(|wal_dir| had_files && wal_dir.exists()) {
            delete_log(wal_dir)?;
        }
        if had_files { fs::remove_dir_all(&deleted) } else { Ok(()) }
    };
    delete().map_err(|error| {
        let text = format!("cannot delete the files of etcd in {}: {error}", data_dir.display());
        Failure::unavailable(text)
    })?;
    Ok(had_files)
}

/// Deletes the segments and the two spare files of etcd's log. The directory may be a disk with other files.
fn delete_log(wal_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(wal_dir)? {
        let entry = entry?;
        let is_of_log = |name: &str| wal::sequence_of(name).is_some() || ["0.tmp", "1.tmp"].contains(&name);
        if entry.file_name().to_str().is_some_and(is_of_log) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
