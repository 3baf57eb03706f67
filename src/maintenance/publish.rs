//! Writes a private file under a temporary name, so that it appears only when it is complete and durable.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tempfile::TempPath;

use crate::storage::private_file;

/// The extension that is added to the name of a file while it is written.
pub(crate) const UNFINISHED: &str = "part";

/// The start of a temporary name that only one writer uses.
pub(super) const UNIQUE: &str = ".unfinished-";

/// A temporary file that is deleted unless it is published.
pub(crate) struct Unfinished {
    pub file: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl Unfinished {
    /// Creates the temporary file for `path`, in place of one that a killed command has left.
    pub(crate) fn create(path: &Path) -> io::Result<Unfinished> {
        let temporary = path.with_added_extension(UNFINISHED);
        // Truncating it would keep its permissions.
        let _ = fs::remove_file(&temporary);
        Self::create_as(temporary, path)
    }

    /// Like [`create`](Self::create), for a path that several writers may publish at the same time. Each writer gets
    /// its own temporary name, so the caller must remove the leftovers of killed writers.
    pub(super) fn create_unique(path: &Path) -> io::Result<Unfinished> {
        Self::create_as(path.with_file_name(format!("{UNIQUE}{:016x}", fastrand::u64(..))), path)
    }

    fn create_as(temporary: PathBuf, path: &Path) -> io::Result<Unfinished> {
        let file = private_file().read(true).create_new(true).open(&temporary)?;
        Ok(Unfinished { file, temporary, path: path.to_owned() })
    }

    /// Whether the temporary name still refers to this file. Another command for the same path replaces it.
    fn is_in_place(&self) -> bool {
        let identity = |found: io::Result<Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
        identity(fs::metadata(&self.temporary))
            .is_some_and(|found| Some(found) == identity(self.file.metadata()))
    }

    /// Gives the file its name. Fails with `AlreadyExists` if another command writes the same path, or if the path
    /// exists and `replaces` is false.
    pub(crate) fn publish(self, replaces: bool) -> io::Result<()> {
        self.file.sync_all()?;
        if !self.is_in_place() || (!replaces && self.path.exists()) {
            return Err(name_is_taken());
        }
        fs::rename(&self.temporary, &self.path)?;
        sync_parent(&self.path)
    }

    /// Gives the file its name, unless the name exists. Of several writers, exactly one succeeds in that.
    pub(super) fn publish_first(self) -> io::Result<()> {
        self.file.sync_all()?;
        match TempPath::try_from_path(&self.temporary)?.persist_noclobber(&self.path) {
            Err(taken) if taken.error.kind() == ErrorKind::AlreadyExists => Ok(()),
            published => published.map_err(io::Error::from).and_then(|()| sync_parent(&self.path)),
        }
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.is_in_place() {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

pub(crate) fn name_is_taken() -> io::Error {
    let text = "another command writes a file of this name at the same time; give each command its own name";
    io::Error::new(ErrorKind::AlreadyExists, text)
}

/// Makes the name of a file durable. Ignores a directory that cannot be opened or synced, but reports disk errors.
pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(path.with_file_name(".")).and_then(|directory| directory.sync_all()) {
        Err(error) if [InvalidInput, PermissionDenied, Unsupported].contains(&error.kind()) => Ok(()),
        synced => synced,
    }
}
