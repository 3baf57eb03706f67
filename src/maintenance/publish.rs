//! Writes a private file under a temporary name, so that it appears only when it is complete and durable.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::storage::private_file;

/// The extension that is added to the name of a file while it is written.
pub(crate) const UNFINISHED: &str = "part";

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
        // Makes the new name durable. Some directories cannot be read or synced, which is no reason to fail.
        let _ = File::open(self.path.with_file_name(".")).and_then(|directory| directory.sync_all());
        Ok(())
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
    io::Error::new(io::ErrorKind::AlreadyExists, text)
}
