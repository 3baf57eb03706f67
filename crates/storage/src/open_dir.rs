//! A directory whose files are accessed through its descriptor.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};

use super::directory::temporary_name;

/// An open directory. Its path can lead elsewhere at any time, for example when a volume is mounted late. Writes must
/// not follow the path, because they would overwrite the files of that volume.
#[doc(hidden)]
#[derive(Debug)]
pub struct OpenDir {
    path: PathBuf,
    file: File,
}

impl OpenDir {
    pub fn open(path: &Path) -> io::Result<OpenDir> {
        Ok(OpenDir { path: path.into(), file: File::open(path)? })
    }

    /// Returns the path by which it was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether that path still leads to this directory.
    pub fn is_at_path(&self) -> io::Result<bool> {
        let named = match fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            named => named?,
        };
        let own = self.file.metadata()?;
        Ok((named.dev(), named.ino()) == (own.dev(), own.ino()))
    }

    /// Opens a file. If that creates the file, only its owner can open it.
    pub(crate) fn file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        Ok(rustix::fs::openat(&self.file, name, flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?.into())
    }

    pub(crate) fn create(&self, name: &str) -> io::Result<File> {
        self.file(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
    }

    pub fn read_text(&self, name: &str) -> io::Result<String> {
        io::read_to_string(self.file(name, OFlags::RDONLY)?)
    }

    /// Replaces a file atomically and durably. The new one is private.
    pub fn replace(&self, name: &str, text: &str) -> io::Result<()> {
        let temporary = temporary_name(name);
        // A file that a crash has left would keep its mode, and another user may have opened it.
        self.remove_if_present(&temporary)?;
        let mut file = self.create(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        self.rename(&temporary, name)?;
        self.sync()
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.file, name, AtFlags::empty())?)
    }

    pub fn remove_if_present(&self, name: &str) -> io::Result<()> {
        match self.remove(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.file, from, &self.file, to)?)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Returns the names of the regular files.
    pub(crate) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.file)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            let mut kind = entry.file_type();
            // Some file systems list no types.
            if kind == FileType::Unknown {
                kind = FileType::from_raw_mode(
                    rustix::fs::statat(&self.file, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode,
                );
            }
            if kind == FileType::RegularFile {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, RealDisk};

    #[test]
    fn no_write_reaches_a_directory_that_has_taken_over_the_path() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("data");
        let disk = RealDisk::open(&path).expect("a new directory");
        let dir = OpenDir::open(&path).expect("it exists");
        assert!(dir.is_at_path().expect("readable"));
        fs::rename(&path, root.path().join("hidden")).and_then(|()| fs::create_dir(&path)).expect("replaced");
        fs::write(path.join("a"), "theirs").expect("written");

        assert!(!dir.is_at_path().expect("readable"));
        dir.replace("a", "ours").expect("written");
        disk.write_durable("a", 0, &[1; 4096]).expect("written");
        disk.rename("a", "b")
            .and_then(|()| disk.create("a"))
            .and_then(|()| disk.remove("a"))
            .expect("changed");
        assert_eq!(disk.list().expect("readable"), ["b"]);
        assert_eq!(fs::read_to_string(path.join("a")).expect("it is there"), "theirs");
        assert_eq!(fs::read_dir(&path).expect("readable").count(), 1);
    }
}
