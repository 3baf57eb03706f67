//! The output directory of a job.
//!
//! ```text
//! out/_attempts/     files of attempts that have not been accepted
//! out/part-r-00000   accepted output, complete and durable
//! out/_SUCCESS       written when all output is complete
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::run_file::cannot_write;
use crate::logic::failure::TaskFailure;
use crate::logic::job::SUCCESS;
use crate::logic::naming::Codec;

#[doc(hidden)]
pub const ATTEMPTS: &str = "_attempts";

/// Begins the name of a new output within the one that it replaces.
#[doc(hidden)]
pub const REPLACEMENT: &str = "_overwrite-";

/// The output directory of a running job.
#[derive(Clone, Debug)]
pub struct OutputDirectory {
    path: PathBuf,
}

impl OutputDirectory {
    /// Creates the directory and its missing parents.
    ///
    /// # Errors
    /// If it exists or cannot be created. The message is for the user.
    pub fn create(path: &Path) -> Result<Self, String> {
        Self::create_durably(path, sync_directory)
    }

    fn create_durably(
        path: &Path,
        sync: impl FnMut(&Path) -> Result<(), TaskFailure>,
    ) -> Result<Self, String> {
        let parents = parents_to_sync(path);
        let output = Self::create_empty(path)?;
        parents.iter().map(PathBuf::as_path).try_for_each(sync).map_err(|failure| {
            // The directory is still empty.
            let _ = output.remove_incomplete();
            failure.message
        })?;
        Ok(output)
    }

    fn create_empty(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            fs::create_dir_all(parent)
                .map_err(|error| format!("cannot create {}: {error}", parent.display()))?;
        }
        match fs::create_dir(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let state = match (path.is_dir(), path.join(SUCCESS).exists()) {
                    (false, _) => "it is not a directory",
                    (true, true) => "it contains the output of a job",
                    (true, false) => "it contains no complete output",
                };
                return Err(format!(
                    "the output {shown} already exists ({state}); remove it or choose another one"
                ));
            }
            Err(error) => return Err(format!("cannot create the output directory {shown}: {error}")),
        }
        let output = Self { path: path.to_path_buf() };
        fs::create_dir(output.attempts())
            .map_err(|error| format!("cannot create a directory in {shown}: {error}"))?;
        Ok(output)
    }

    /// Returns the directory of a running job. Does not access the disk.
    #[doc(hidden)]
    pub fn open_existing(path: &Path) -> Self {
        Self { path: path.to_path_buf() }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory for files of attempts.
    #[doc(hidden)]
    pub fn attempts(&self) -> PathBuf {
        self.path.join(ATTEMPTS)
    }

    /// Gives an accepted file its final name. It replaces the file of an attempt that is no longer accepted.
    ///
    /// # Errors
    /// If a file system operation fails.
    #[doc(hidden)]
    pub fn commit(&self, file: &Path, name: &str) -> Result<PathBuf, TaskFailure> {
        let target = self.path.join(name);
        fs::rename(file, &target).map_err(|error| cannot_write(&target, &error))?;
        sync_directory(&self.path)?;
        Ok(target)
    }

    /// Marks the output as complete and removes the directory for attempts.
    ///
    /// # Errors
    /// If a file system operation fails.
    #[doc(hidden)]
    pub fn succeed(&self) -> Result<(), TaskFailure> {
        // A cancelled attempt may still be writing there. A leftover directory does no harm.
        let _ = fs::remove_dir_all(self.attempts());
        let success = self.path.join(SUCCESS);
        let created = File::create(&success).and_then(|file| file.sync_all());
        let result =
            created.map_err(|error| cannot_write(&success, &error)).and_then(|()| sync_directory(&self.path));
        result.inspect_err(|_| {
            // The marker may not be durable, so remove it.
            let _ = fs::remove_file(&success);
        })
    }

    /// Returns whether the output is marked as complete.
    #[doc(hidden)]
    pub fn is_complete(&self) -> bool {
        self.path.join(SUCCESS).exists()
    }

    /// Removes the directory unless the output is complete. Complete output is kept even after an error, because it may
    /// be the only copy.
    ///
    /// # Errors
    /// If a file system operation fails.
    #[doc(hidden)]
    pub fn remove_incomplete(&self) -> io::Result<()> {
        if self.is_complete() { Ok(()) } else { fs::remove_dir_all(&self.path) }
    }
}

/// Returns the files that tasks have written to an output directory, in the order of their numbers.
#[doc(hidden)]
pub fn parts_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut parts = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name() != SUCCESS && !entry.path().is_dir() {
            parts.push(entry.path());
        }
    }
    // Not all names have leading zeros.
    parts.sort_by_cached_key(|path| (path.as_os_str().len(), path.clone()));
    Ok(parts)
}

/// Returns whether this is a name that Quorate gives to the file of a task.
#[doc(hidden)]
pub fn is_part(name: &str) -> bool {
    let stem = Codec::of_name(name).and(name.rsplit_once('.')).map_or(name, |(stem, _)| stem);
    let start = stem.trim_end_matches(|c: char| c.is_ascii_digit());
    start != stem && ["part-r-", "part-m-", "part-", "mr-out-"].contains(&start)
}

/// Returns the parent directories that change when `path` is created. Unless they are synced, a power failure may
/// remove the output.
fn parents_to_sync(path: &Path) -> Vec<PathBuf> {
    let mut parents = Vec::new();
    for parent in path.ancestors().skip(1) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        parents.push(parent.to_path_buf());
        if parent.exists() {
            break;
        }
    }
    parents
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), TaskFailure> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(|error| cannot_write(path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_changed_parent_directories_are_synced() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut synced = Vec::new();
        for (output, parents) in [("a/b/out", vec!["a/b", "a", ""]), ("a/c", vec!["a"]), ("d", vec![""])] {
            synced.clear();
            OutputDirectory::create_durably(&dir.path().join(output), |directory| {
                assert!(dir.path().join(output).is_dir(), "it is created first");
                synced.push(directory.to_path_buf());
                sync_directory(directory)
            })
            .expect("created");
            let expected: Vec<PathBuf> = parents.into_iter().map(|parent| dir.path().join(parent)).collect();
            assert_eq!(synced, expected, "{output}");
        }
        assert_eq!(parents_to_sync(Path::new("out")), [PathBuf::from(".")]);
        let broken = |directory: &Path| Err(cannot_write(directory, &io::ErrorKind::Unsupported.into()));
        OutputDirectory::create_durably(&dir.path().join("e"), broken).expect_err("the sync fails");
        assert!(!dir.path().join("e").exists(), "the directory is removed");
    }

    #[test]
    fn complete_output_is_not_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("out");
        OutputDirectory::create(&path).expect("created").remove_incomplete().expect("removed");
        assert!(!path.exists());
        let output = OutputDirectory::create(&path).expect("it was removed");
        output.succeed().expect("written");
        output.remove_incomplete().expect("nothing to do");
        assert!(path.join(SUCCESS).exists());
    }
}
