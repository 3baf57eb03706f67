//! The small files of a data directory as they were when the node started, for the scrub.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use super::identity::{DataDir, IDENTITY_FILE, LOCK_FILE};
use crate::storage::{OpenDir, StorageError, read_uncached};

/// The files that a start needs, and that a running node does not change.
const FIXED_FILES: [&str; 3] = [IDENTITY_FILE, "log-begun", "takeover"];

/// How thoroughly a file is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Presence,
    Contents,
}

/// What a node remembers of its data directory. All methods may block.
pub(crate) struct Metadata {
    pub(crate) dir: Arc<OpenDir>,
    /// The device and the inode of the locked file.
    lock: Option<(u64, u64)>,
    texts: BTreeMap<&'static str, String>,
}

fn find_lock(dir: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(dir.join(LOCK_FILE)).map(|file| (file.dev(), file.ino()))
}

impl Metadata {
    /// Reads a directory that the node has just verified and locked.
    pub(crate) fn read(dir: Arc<OpenDir>) -> Metadata {
        let read = |name| Some((name, dir.read_text(name).ok()?));
        let texts = FIXED_FILES.into_iter().filter_map(read).collect();
        Metadata { lock: find_lock(dir.path()).ok(), texts, dir }
    }

    /// Whether the directory was deleted, emptied, moved or replaced. Another process may own its path by now.
    pub(crate) fn is_gone(&self) -> bool {
        if self.dir.is_at_path().is_ok_and(|is_there| !is_there) {
            return true;
        }
        self.lock.is_some_and(|lock| match find_lock(self.dir.path()) {
            Ok(found) => found != lock,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        })
    }

    /// Whether a file is missing or unreadable, or differs from what is remembered of it.
    pub(crate) fn is_damaged(&self, name: &str, depth: Depth) -> bool {
        let path = self.dir.path().join(name);
        if depth == Depth::Presence {
            return path.try_exists().is_ok_and(|exists| !exists);
        }
        match read_uncached(&path) {
            Ok(bytes) if self.texts.get(name).is_none_or(|text| text.as_bytes() == bytes) => false,
            // Rot does not produce a matching checksum.
            Ok(_) => name != IDENTITY_FILE || DataDir::owner(self.dir.path()).is_err(),
            Err(error) => matches!(StorageError::of_read(name, 0, &error), StorageError::Damaged { .. }),
        }
    }

    /// Writes the damaged files again. Returns their names, each with the result.
    pub(crate) fn repair(&self, depth: Depth) -> impl Iterator<Item = (&'static str, io::Result<()>)> {
        let damaged = self.texts.iter().filter(move |(name, _)| self.is_damaged(name, depth));
        damaged.map(|(name, text)| (*name, self.dir.replace(name, text)))
    }
}
