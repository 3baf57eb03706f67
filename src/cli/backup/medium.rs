//! Where backups are kept: on a file system, or in a bucket. Both are addressed by paths, which for a bucket are URLs.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::files::Files;
use crate::logic::mapreduce::split;
use crate::maintenance::backup::{BackupError, Target};
use crate::maintenance::publish;
use crate::mapreduce::task::Control;
use crate::node::exit::Failure;

/// Reads a whole backup, and fails if it is damaged.
pub(super) type Verify<'a> = &'a dyn Fn(&mut dyn Read) -> Result<(), BackupError>;

pub(super) trait Medium: Sync {
    /// Prepares a directory for a new backup. Returns a lock file if the medium supports locks; it excludes other
    /// commands while it is open.
    fn claim(&self, directory: &Path) -> Result<Option<File>, Failure>;

    /// Returns the names and sizes of the files in a directory.
    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>>;

    /// Reads a file from an offset.
    fn read(&self, file: &Path, offset: u64) -> io::Result<Box<dyn Read>>;

    /// Checks a name that the user chose for a backup. Returns the size of the existing file of that name, if any.
    fn check_name(&self, file: &Path) -> Result<Option<u64>, Failure>;

    /// Starts writing a file, which appears only when its draft is published. If the name `has_earlier` backup, that
    /// stays until the new one is verified.
    fn create(&self, file: &Path, has_earlier: bool) -> Result<(Target, Box<dyn Draft>), Failure>;

    /// Deletes a file. Returns whether the medium keeps it as an earlier version.
    fn delete(&self, file: &Path) -> io::Result<bool>;

    /// Converts the error of an action, such as `"list"`, to a `Failure`.
    fn failure(&self, action: &str, path: &Path, error: &io::Error) -> Failure;

    /// Whether an error means that the medium is unreachable, rather than that something is wrong with the file.
    fn is_outage(&self, error: &io::Error) -> bool;
}

/// A backup that is being written.
pub(super) trait Draft {
    /// Makes the backup durable, reads it back, and gives it its name. A damaged backup is deleted.
    ///
    /// Fails with `AlreadyExists` if another command has taken the name meanwhile, or if the name exists and `replaces`
    /// is false.
    fn publish(self: Box<Self>, replaces: bool, verify: Verify<'_>) -> Result<(), BackupError>;
}

/// Returns the error of a draft whose name belongs to the backup of another command.
pub(super) fn name_is_taken() -> BackupError {
    BackupError::Io("write", publish::name_is_taken())
}

pub(super) fn is_url(path: &Path) -> bool {
    path.to_str().is_some_and(split::is_url)
}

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

/// Returns the medium of a path. Cancelling `control` interrupts requests to a bucket.
pub(super) fn open(path: &Path, control: &Arc<Control>) -> Result<Box<dyn Medium>, Failure> {
    if is_url(path) { open_bucket(path, control) } else { Ok(Box::new(Files)) }
}

#[cfg(feature = "object-store")]
fn open_bucket(url: &Path, control: &Arc<Control>) -> Result<Box<dyn Medium>, Failure> {
    Ok(Box::new(super::objects::Objects::open(url, control.clone())?))
}

#[cfg(not(feature = "object-store"))]
fn open_bucket(_: &Path, _: &Arc<Control>) -> Result<Box<dyn Medium>, Failure> {
    Err(no_buckets())
}

#[cfg(not(feature = "object-store"))]
pub(super) fn no_buckets() -> Failure {
    Failure::usage(
        "this build of quorate cannot use object stores; build it with `--features object-store`, or use a local path \
         and copy the file with another tool",
    )
}
