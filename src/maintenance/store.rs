//! Where backups and archives are kept: in a directory, in a bucket, or in the memory of a simulation.

#[cfg(feature = "object-store")]
mod bucket;
mod directory;

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::backup::{BackupError, Target};
use crate::logic::mapreduce::split;
use crate::mapreduce::task::Control;
use crate::node::exit::Failure;

/// The path of a store's root. The root is a directory, or a single backup that the user has named.
pub(crate) const ROOT: &str = "";

/// A file or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub name: String,
    /// `None` for a directory.
    pub bytes: Option<u64>,
}

/// The files below a root. Paths are relative to the root, and all methods block.
pub(crate) trait Store: Send + Sync {
    /// Lists a directory in any order. A missing directory is listed as empty.
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>>;

    /// Reads a file from an offset. Fails with `NotFound` if the file does not exist.
    fn read(&self, file: &str, offset: u64) -> io::Result<Box<dyn Read>>;

    /// Writes a file of `bytes` bytes atomically and durably, and creates its directory if necessary.
    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()>;

    /// Writes a short file, unless it exists.
    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()>;

    /// Deletes a file, if it exists.
    fn delete(&self, file: &str) -> io::Result<()>;

    /// Returns the path or the URL of a file, for messages.
    fn locate(&self, file: &str) -> String;

    /// Starts writing a backup, which appears only when its draft is published. If the name `has_earlier` backup, that
    /// backup stays until the new one is verified. A simulated store holds only an archive, and does not support this.
    fn create(&self, _file: &str, _has_earlier: bool) -> io::Result<(Target, Box<dyn Draft>)> {
        Err(ErrorKind::Unsupported.into())
    }

    /// Checks that the root can be a directory. Its listing is also empty if it cannot.
    fn check_directory(&self) -> io::Result<()> {
        Ok(())
    }

    /// Checks that the root can be a file, and returns the size of the existing one. Fails with `AlreadyExists` if
    /// something else has the name.
    fn check_file(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Whether an error means that the store is unreachable, rather than that something is wrong with a file.
    fn is_outage(&self, _error: &io::Error) -> bool {
        false
    }

    /// Whether each request costs money.
    fn is_metered(&self) -> bool {
        false
    }

    /// Whether a deleted file has remained as an earlier version.
    fn keeps_versions(&self) -> bool {
        false
    }

    /// Returns how long the next piece of work takes in virtual time, if the store is simulated.
    fn simulated_delay(&self) -> Option<Duration> {
        None
    }
}

/// Reads a whole backup, and fails if it is damaged.
pub(crate) type Verify<'a> = &'a dyn Fn(&mut dyn Read) -> Result<(), BackupError>;

/// A backup that is being written.
pub(crate) trait Draft {
    /// Makes the backup durable, reads it back, and gives it its name. A damaged backup is deleted.
    ///
    /// Fails with `AlreadyExists` if another command has taken the name meanwhile, or if the name exists and `replaces`
    /// is false.
    fn publish(self: Box<Self>, replaces: bool, verify: Verify<'_>) -> Result<(), BackupError>;
}

pub(crate) fn is_url(path: &Path) -> bool {
    path.to_str().is_some_and(split::is_url)
}

/// Returns the store at a path or a URL. Cancelling `control` interrupts its operations.
pub(crate) fn open(root: &Path, control: &Arc<Control>) -> Result<Arc<dyn Store>, Failure> {
    if !is_url(root) {
        return Ok(Arc::new(directory::InDirectory::new(root, control.clone())));
    }
    #[cfg(feature = "object-store")]
    return Ok(Arc::new(bucket::InBucket::open(root, control.clone())?));
    #[cfg(not(feature = "object-store"))]
    Err(Failure::usage(
        "this build of quorate cannot use object stores; build it with `--features object-store`, or use a local path \
         and copy the file with another tool",
    ))
}

/// Returns the names and sizes of the files in the root of a store.
pub(crate) fn files(store: &dyn Store) -> io::Result<Vec<(String, u64)>> {
    let files = Vec::from_iter(store.list(ROOT)?.into_iter().filter_map(|it| Some((it.name, it.bytes?))));
    if files.is_empty() {
        store.check_directory()?;
    }
    Ok(files)
}

/// Fails if a file's content did not have the size that its writer announced.
fn check_size(copied: u64, announced: u64) -> io::Result<()> {
    if copied != announced {
        return Err(io::Error::other(format!("its content has {copied} bytes instead of {announced}")));
    }
    Ok(())
}

/// A reader that fails once its `Control` is cancelled.
pub(crate) struct Interruptible<'a>(pub &'a mut dyn Read, pub &'a Control);

impl Read for Interruptible<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_cancelled() { Err(io::Error::other("interrupted")) } else { self.0.read(buffer) }
    }
}
