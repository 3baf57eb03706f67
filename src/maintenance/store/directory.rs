//! A store on a file system. A file is written under a temporary name, and renamed when it is complete.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Draft, Interruptible, Listed, ROOT, Store, Verify, check_size};
use crate::maintenance::backup::{BackupError, Target};
use crate::maintenance::publish::{UNIQUE, Unfinished, sync_parent};
use crate::mapreduce::task::Control;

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

    fn path(&self, file: &str) -> PathBuf {
        // Joining an empty path would add a slash.
        if file == ROOT { self.root.clone() } else { self.root.join(file) }
    }

    /// Writes a temporary file, and lets `publish` rename it. Each writer has its own, so writers need no lock.
    fn write_with(
        &self,
        file: &str,
        content: &mut dyn Read,
        bytes: u64,
        publish: fn(Unfinished) -> io::Result<()>,
    ) -> io::Result<()> {
        let path = self.path(file);
        create_directory(path.parent().expect("a file is below the root"))?;
        self.sweep();
        let mut draft = Unfinished::create_unique(&path)?;
        check_size(io::copy(&mut Interruptible(content, &self.control), &mut draft.file)?, bytes)?;
        publish(draft).map_err(|error| match error.kind() {
            // This writer can retry.
            ErrorKind::NotFound | ErrorKind::AlreadyExists => {
                io::Error::other("the write was paused for so long that its temporary file was removed")
            }
            _ => error,
        })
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
        let below = self.list(ROOT).unwrap_or_default().into_iter().filter(|listed| listed.bytes.is_none());
        for directory in below.map(|listed| listed.name).chain([ROOT.to_owned()]) {
            for entry in fs::read_dir(self.root.join(directory)).into_iter().flatten().flatten() {
                let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
                if entry.file_name().to_string_lossy().starts_with(UNIQUE) && age() >= Some(ABANDONED) {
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
            let found = match fs::metadata(entry.path()) {
                // A broken link is no reason to fail.
                Err(_) if entry.file_type().is_ok_and(|kind| kind.is_symlink()) => None,
                found => if_present(found)?,
            };
            if let Some(found) = found.filter(|found| found.is_file() || found.is_dir())
                && let Ok(name) = entry.file_name().into_string()
            {
                listed.push(Listed { name, bytes: found.is_file().then_some(found.len()) });
            }
        }
        Ok(listed)
    }

    fn read(&self, file: &str, offset: u64) -> io::Result<Box<dyn Read>> {
        let mut file = File::open(self.path(file))?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Box::new(BufReader::new(file)))
    }

    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        self.write_with(file, content, bytes, |draft| draft.publish(true))
    }

    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()> {
        self.write_with(file, &mut &*content, content.len() as u64, Unfinished::publish_first)
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        if_present(fs::remove_file(self.path(file))).map(drop)
    }

    fn locate(&self, file: &str) -> String {
        self.root.join(file).display().to_string()
    }

    fn create(&self, file: &str, _: bool) -> io::Result<(Target, Box<dyn Draft>)> {
        let draft = Unfinished::create(&follow_links(&self.path(file))?)?;
        Ok((Target::File(BufWriter::new(draft.file.try_clone()?)), Box::new(draft)))
    }

    fn check_directory(&self) -> io::Result<()> {
        fs::metadata(&self.root).map(drop)
    }

    fn check_file(&self) -> io::Result<Option<u64>> {
        Ok(if_present(fs::metadata(follow_links(&self.root)?))?.map(|found| found.len()))
    }
}

impl Draft for Unfinished {
    fn publish(mut self: Box<Self>, replaces: bool, verify: Verify<'_>) -> Result<(), BackupError> {
        let failed = |error| BackupError::Io("write", error);
        self.file.sync_all().and_then(|()| self.file.rewind()).map_err(failed)?;
        verify(&mut BufReader::new(&self.file))?;
        Unfinished::publish(*self, replaces).map_err(failed)
    }
}

/// Returns the path of the file to create or replace.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    match if_present(fs::metadata(path))? {
        Some(found) if found.is_file() => fs::canonicalize(path),
        Some(_) => {
            let text = format!(
                "{} exists and is not a regular file; choose another name, or use `quorate backup -` to write to \
                 standard output",
                path.display()
            );
            Err(io::Error::new(ErrorKind::AlreadyExists, text))
        }
        None => match fs::read_link(path) {
            Ok(target) => follow_links(&path.parent().unwrap_or(path).join(target)),
            Err(_) => Ok(path.to_owned()),
        },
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
        _ => sync_parent(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::store::files;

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

    #[test]
    fn a_listing_of_backups_fails_for_a_missing_root_but_not_for_a_broken_link() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = InDirectory::new(&dir.path().join("backups"), Arc::default());
        assert_eq!(files(&store).map_err(|error| error.kind()), Err(ErrorKind::NotFound));
        store.write("archive/id", &mut &b"abc"[..], 3).expect("written");
        std::os::unix::fs::symlink("loop", store.path("loop")).expect("linked");
        assert_eq!(files(&store).expect("listed"), []);
    }

    #[test]
    fn a_backup_that_fails_its_verification_replaces_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = InDirectory::new(dir.path(), Arc::default());
        fs::write(store.path("one.backup"), "earlier").expect("written");
        let (_, draft) = store.create("one.backup", true).expect("created");
        let published = draft.publish(true, &|_| Err(BackupError::Damaged("checksum mismatch".to_owned())));
        assert!(matches!(published, Err(BackupError::Damaged(_))));
        assert_eq!(files(&store).expect("listed"), [("one.backup".to_owned(), "earlier".len() as u64)]);
    }

    #[test]
    fn a_command_never_publishes_the_file_of_another() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("one.backup");
        let store = InDirectory::new(&file, Arc::default());
        let is_taken = |published| match published {
            Err(BackupError::Io(_, error)) => error.kind() == ErrorKind::AlreadyExists,
            _ => false,
        };
        let [first, second] = [(); 2].map(|()| store.create(ROOT, true).expect("created").1);
        assert!(is_taken(first.publish(true, &|_| Ok(()))) && !file.exists());
        second.publish(false, &|_| Ok(())).expect("the name is free");
        let (_, third) = store.create(ROOT, true).expect("created");
        assert!(is_taken(third.publish(false, &|_| Ok(()))));
    }
}
