//! The path or URL that a user gives for backups: what it means, its lock, and the exit codes of its errors.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::names;
use crate::cli::output::unwritable;
use crate::maintenance::publish::UNFINISHED;
use crate::maintenance::store::{self, Store, is_url};
use crate::node::exit::{self, Failure};
use crate::storage::private_file;

/// Whether the user means a directory of backups.
pub(super) fn is_directory(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_bucket = is_url(path) && text.matches('/').count() == 2;
    text.ends_with('/') || is_bucket || path.is_dir()
}

/// Returns the path that a `file://` URL stands for, and anything else as it is.
pub(super) fn without_file_scheme(path: &Path) -> &Path {
    path.to_str().and_then(|text| text.strip_prefix("file://")).map_or(path, Path::new)
}

/// Converts the error of an action on `path`, such as `"list"`.
pub(super) fn failure(store: &dyn Store, action: &str, path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        _ if store.is_outage(error) => exit::UNAVAILABLE,
        ErrorKind::PermissionDenied | ErrorKind::AlreadyExists if is_url(path) => exit::REFUSED,
        ErrorKind::NotFound | ErrorKind::InvalidInput => exit::USAGE,
        _ => exit::UNAVAILABLE,
    };
    Failure::new(code, format!("cannot {action} {}: {error}", path.display()))
}

/// Converts an error from before the first byte of a backup is written.
pub(super) fn cannot_create(store: &dyn Store, file: &Path, error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::AlreadyExists => Failure::new(exit::REFUSED, error.to_string()),
        _ if is_url(file) => failure(store, "write", file, error),
        _ => unwritable(file, error),
    }
}

/// Returns the names and sizes of the files with the extension of backups. `directory` is the root of `store`.
pub(super) fn backups(store: &dyn Store, directory: &Path) -> Result<Vec<(String, u64)>, Failure> {
    let mut files = store::files(store).map_err(|error| failure(store, "list", directory, &error))?;
    files.retain(|(name, _)| name.ends_with(names::EXTENSION));
    Ok(files)
}

/// Prepares a directory for a new backup. Returns a lock file if the directory supports locks; it excludes other
/// commands while it is open.
pub(super) fn claim(store: &dyn Store, directory: &Path) -> Result<Option<File>, Failure> {
    if is_url(directory) {
        return Ok(None);
    }
    let failed = |error| unwritable(directory, &error);
    // Backups contain all keys, and the hashes of passwords.
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    let lock = private_file().create(true).truncate(false).open(directory.join(".lock")).map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let text =
                format!("another backup to {} is running; wait until it has ended", directory.display());
            return Err(Failure::new(exit::REFUSED, text));
        }
        // Some network file systems have no locks. Skip the cleanup: a temporary file may belong to a running command.
        Err(TryLockError::Error(_)) => return Ok(None),
    }
    // Remove the leftovers of killed commands. The backup script of earlier releases wrote to `.unverified`.
    let _ = fs::remove_dir_all(directory.join(".unverified"));
    for (name, _) in store::files(store).unwrap_or_default() {
        if name.rsplit_once('.').is_some_and(|(name, end)| end == UNFINISHED && names::date(name).is_some()) {
            let _ = store.delete(&name);
        }
    }
    Ok(Some(lock))
}
