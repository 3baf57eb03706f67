//! An archive on a file system. Each writer has its own temporary files, so followers need no lock.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tempfile::NamedTempFile;

use super::super::save::Interruptible;
use crate::maintenance::archive::{Archive, Listed, Store};
use crate::mapreduce::task::Control;

/// The name prefix of temporary files.
const UNFINISHED: &str = ".unfinished-";

/// A temporary file that was not written for this long belongs to a writer that was killed.
const ABANDONED: Duration = Duration::from_secs(3600);

pub(super) struct InDirectory {
    root: PathBuf,
    control: Arc<Control>,
    /// When abandoned temporary files were last removed. Only writers remove them.
    swept: Mutex<Option<Instant>>,
}

impl InDirectory {
    pub(super) fn new(root: &Path, control: Arc<Control>) -> Self {
        let root = if root.as_os_str().is_empty() { Path::new(".") } else { root };
        Self { root: root.to_owned(), control, swept: Mutex::new(None) }
    }

    /// Writes a durable temporary file beside `path`, and lets `publish` rename it.
    fn write_with(
        &self,
        path: &Path,
        content: &mut dyn Read,
        bytes: u64,
        publish: impl FnOnce(NamedTempFile) -> io::Result<File>,
    ) -> io::Result<()> {
        let directory = path.parent().expect("a file is below the root");
        create_directory(directory)?;
        self.sweep();
        // Like a backup, the file is readable only by its owner.
        let mut file = tempfile::Builder::new().prefix(UNFINISHED).rand_bytes(12).tempfile_in(directory)?;
        let copied = io::copy(&mut Interruptible(content, &self.control), file.as_file_mut())?;
        if copied != bytes {
            return Err(io::Error::other(format!("its content has {copied} bytes instead of {bytes}")));
        }
        file.as_file().sync_all()?;
        match publish(file) {
            // This writer was paused for so long that another writer removed its temporary file. It can retry.
            Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(error)),
            published => published.and_then(|_| sync_directory(directory)),
        }
    }

    /// Removes abandoned temporary files, at most once per `ABANDONED`. Errors are ignored, because a leftover file
    /// only wastes space.
    fn sweep(&self) {
        let mut swept = self.swept.lock();
        if swept.is_some_and(|swept| swept.elapsed() < ABANDONED) {
            return;
        }
        *swept = Some(Instant::now());
        drop(swept);
        let names = self.list("").unwrap_or_default().into_iter().map(|listed| listed.name);
        for directory in names.filter(|name| Archive::is_line(name)).chain([String::new()]) {
            for entry in fs::read_dir(self.root.join(directory)).into_iter().flatten().flatten() {
                let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
                if entry.file_name().to_string_lossy().starts_with(UNFINISHED) && age() >= Some(ABANDONED) {
                    let _ = fs::remove_file(entry.path());
                }
            }
        }
    }
}

impl Store for InDirectory {
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>> {
        let mut listed = Vec::new();
        for entry in if_present(fs::read_dir(self.root.join(directory)))?.into_iter().flatten() {
            let entry = entry?;
            if let Some(found) = if_present(fs::metadata(entry.path()))?
                && let Ok(name) = entry.file_name().into_string()
            {
                listed.push(Listed { name, bytes: (!found.is_dir()).then_some(found.len()) });
            }
        }
        Ok(listed)
    }

    fn read(&self, file: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(self.root.join(file))?))
    }

    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let path = self.root.join(file);
        self.write_with(&path, content, bytes, |file| Ok(file.persist(&path)?))
    }

    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()> {
        let path = self.root.join(file);
        let publish = |file: NamedTempFile| Ok(file.persist_noclobber(&path)?);
        match self.write_with(&path, &mut &*content, content.len() as u64, publish) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            written => written,
        }
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        if_present(fs::remove_file(self.root.join(file))).map(drop)
    }

    fn locate(&self, file: &str) -> String {
        self.root.join(file).display().to_string()
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Creates a private directory with its parents, and makes their names durable.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map(create_directory).transpose()?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Err(_) if !path.is_dir() => Err(ErrorKind::NotADirectory.into()),
        _ => sync_directory(parent.unwrap_or(Path::new("."))),
    }
}

/// Syncs a directory. Ignores directories that cannot be opened or synced, but reports disk errors.
fn sync_directory(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(path).and_then(|directory| directory.sync_all()) {
        Err(error) if [InvalidInput, PermissionDenied, Unsupported].contains(&error.kind()) => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_whole_and_the_first_writer_wins() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = InDirectory::new(&dir.path().join("new/archive"), Arc::default());
        assert_eq!(store.list("").expect("listed"), []);
        assert!(store.write("short", &mut &b"abc"[..], 4).is_err());
        store.write_once("id", b"first").expect("written");
        store.write_once("id", b"the second").expect("left alone");
        assert_eq!(store.list("").expect("listed"), [Listed { name: "id".to_owned(), bytes: Some(5) }]);
    }
}
