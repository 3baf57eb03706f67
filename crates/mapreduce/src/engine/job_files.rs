//! The files of a job, and the working directories of its commands.
//!
//! A job with files runs each attempt in a directory of its own, in which every file appears as a hard link. Unlike
//! symbolic links, hard links let a Python script import the modules beside it. A script that would not run as it is
//! appears as a corrected copy. An archive is unpacked once for all attempts, and appears as a symbolic link.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::archive::{self, Step};
use super::run_file::cannot_write;
use super::stream::{add_file, wait_for_starts};
use super::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::shipped::{Archive, MAX_BYTES, MAX_FILES, ShippedFile, ShippedFiles, too_large, too_many};

/// A local job copies its files up to this total size, in bytes. Larger ones are data, which editors do not save.
const MAX_FROZEN_BYTES: u64 = 256 << 20;

/// The files of a job on this machine: the originals of the user, or the copies of a worker.
#[derive(Clone, Debug, Default)]
pub struct JobFiles {
    /// The directories, each after its parent. Paths are relative to the working directory.
    pub directories: Vec<String>,
    /// The path of each file in the working directory, and where the file or the unpacked archive is.
    pub files: Vec<(String, PathBuf)>,
}

impl JobFiles {
    /// Finds the files and directories that the user has named. Symbolic links are followed.
    ///
    /// # Errors
    /// If one does not exist, is neither a file nor a directory, or has the same name as another one. The message is
    /// for the user.
    pub fn find(paths: &[String]) -> Result<JobFiles, String> {
        let mut found = JobFiles::default();
        let mut names: Vec<(String, &String)> = Vec::new();
        for path in paths {
            let name = Path::new(path).file_name().ok_or_else(|| {
                format!("--file {path} has no name that it could have on the workers; name the files in it")
            })?;
            let name = utf8(name.to_os_string().into())?;
            if let Some((_, other)) = names.iter().find(|(other, _)| *other == name) {
                return Err(format!(
                    "--file {other} and --file {path} would both be {name} in the working directory; rename one, or \
                     ship a directory that contains both"
                ));
            }
            found.add(name.clone(), path.into())?;
            names.push((name, path));
        }
        Ok(found)
    }

    /// Adds a file, or a directory with everything in it.
    fn add(&mut self, name: String, source: PathBuf) -> Result<(), String> {
        let mut pending = vec![(name, source)];
        while let Some((name, source)) = pending.pop() {
            let failed = |error| cannot_read(&source, &error);
            let kind = fs::metadata(&source).map_err(failed)?;
            if kind.is_dir() {
                for entry in fs::read_dir(&source).map_err(failed)? {
                    let entry = entry.map_err(failed)?;
                    if self.directories.len() + self.files.len() + pending.len() >= MAX_FILES {
                        return Err(too_many());
                    }
                    pending.push((format!("{name}/{}", utf8(entry.file_name().into())?), entry.path()));
                }
                self.directories.push(name);
            } else if kind.is_file() {
                self.files.push((name, fs::canonicalize(&source).map_err(failed)?));
            } else {
                return Err(format!(
                    "{} is neither a file nor a directory, so it cannot be shipped",
                    source.display()
                ));
            }
        }
        Ok(())
    }

    /// Reads all files, to ship them. Returns their list and their concatenated contents. `upload` identifies them.
    ///
    /// # Errors
    /// If a file cannot be read, or they are too large together. The message is for the user.
    pub fn pack(&self, upload: u64) -> Result<(ShippedFiles, Bytes), String> {
        let mut contents = Vec::new();
        let mut files = Vec::new();
        for (path, source) in &self.files {
            let offset = contents.len();
            let read = File::open(source).and_then(|file| {
                let executable = file.metadata()?.permissions().mode() & 0o111 != 0;
                file.take(MAX_BYTES + 1 - offset as u64).read_to_end(&mut contents)?;
                Ok(executable)
            });
            let executable = read.map_err(|error| cannot_read(source, &error))?;
            if contents.len() as u64 > MAX_BYTES {
                return Err(too_large(path));
            }
            let added = &contents[offset..];
            let size = added.len() as u64;
            let checksum = xxh3_64(added);
            files.push(ShippedFile { path: path.clone(), executable, offset: offset as u64, size, checksum });
        }
        Ok((ShippedFiles { upload, directories: self.directories.clone(), files }, contents.into()))
    }

    /// Replaces the files by copies in an existing directory, the smallest first. All tasks then see one version, even
    /// if the user saves another.
    pub(super) fn freeze(&mut self, directory: &Path) -> io::Result<()> {
        let directory = std::path::absolute(directory)?;
        self.files.sort_by_cached_key(|(_, source)| source.metadata().map_or(0, |found| found.len()));
        let mut bytes = 0;
        for (number, (_, source)) in self.files.iter_mut().enumerate() {
            let found = source.metadata()?;
            bytes += found.len();
            if found.is_file() && bytes <= MAX_FROZEN_BYTES {
                let copy = directory.join(format!("file-{number}"));
                fs::copy(&source, &copy)?;
                // Python checks its cached bytecode against the modification time of the source.
                File::open(&copy)?.set_modified(found.modified()?)?;
                *source = copy;
            }
        }
        Ok(())
    }

    /// Unpacks the archives of a job into an existing directory, which the caller must remove. They then stand for
    /// their files.
    #[doc(hidden)]
    pub fn unpack(
        &mut self,
        archives: &[Archive],
        directory: &Path,
        step: Step<'_>,
    ) -> Result<(), TaskFailure> {
        let directory = std::path::absolute(directory).map_err(|error| cannot_write(directory, &error))?;
        for (number, Archive { name, is_zip, shared }) in archives.iter().enumerate() {
            let source = match (shared, self.files.iter().position(|(path, _)| path == name)) {
                (Some((path, size)), _) if fs::metadata(path).is_ok_and(|found| found.len() == *size) => {
                    path.into()
                }
                (Some((path, size)), _) => {
                    return Err(TaskFailure::machine(format!(
                        "this worker does not find the archive {path} with {size} bytes; a job ships at most {} MiB, \
                         so put the archive on a path that all workers share",
                        MAX_BYTES >> 20
                    )));
                }
                (None, Some(at)) => self.files.remove(at).1,
                (None, None) => {
                    return Err(TaskFailure::permanent(format!("the archive {name} was not shipped")));
                }
            };
            let target = directory.join(format!("archive-{number}"));
            archive::unpack(name, &source, *is_zip, Some(&target), step)?;
            self.files.push((name.clone(), target));
        }
        Ok(())
    }

    /// Creates a working directory with the files, in which the commands of this attempt will run. The caller must
    /// remove it.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn create_directory(&self, path: &Path, control: &Control) -> Result<(), TaskFailure> {
        let path = std::path::absolute(path).map_err(|error| cannot_write(path, &error))?;
        let create =
            |directory: &Path| fs::create_dir(directory).map_err(|error| cannot_write(directory, &error));
        create(&path)?;
        self.directories.iter().try_for_each(|directory| create(&path.join(directory)))?;
        for (name, source) in &self.files {
            let target = path.join(name);
            let added = if source.is_dir() { symlink(source, &target) } else { add_file(source, &target) };
            added.map_err(|error| {
                let source = source.display();
                let target = target.display();
                TaskFailure::machine(format!("cannot copy {source} to {target}: {error}"))
            })?;
            control.step();
        }
        wait_for_starts();
        let _ = control.directory.set(path);
        Ok(())
    }
}

fn cannot_read(source: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}; it is a file of the job", source.display())
}

fn utf8(name: PathBuf) -> Result<String, String> {
    let text = name.into_os_string().into_string();
    text.map_err(|name| format!("the name {} is not UTF-8, so it cannot be shipped", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_appear_in_the_working_directory_under_their_names() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
        fs::create_dir_all(path("src/lib/empty")).expect("created");
        fs::write(path("src/lib/a.py"), "a").expect("written");
        fs::write(path("src/m.py"), "main").expect("written");
        fs::set_permissions(path("src/m.py"), fs::Permissions::from_mode(0o750)).expect("changed");
        std::os::unix::fs::symlink("src/m.py", path("link")).expect("created");
        let found = JobFiles::find(&[path("src/m.py"), path("src/lib/"), path("link")]).expect("they exist");
        let control = Control::default();
        found.create_directory(&dir.path().join("work"), &control).expect("created");
        assert_eq!(control.directory.get(), Some(&dir.path().join("work")));
        for (name, text) in [("m.py", "main"), ("lib/a.py", "a"), ("link", "main")] {
            assert_eq!(fs::read_to_string(path(&format!("work/{name}"))).expect("readable"), text);
        }
        assert!(fs::symlink_metadata(path("work/link")).expect("it exists").is_file());
        assert!(dir.path().join("work/lib/empty").is_dir());

        let (shipped, contents) = found.pack(7).expect("readable");
        assert_eq!((shipped.check(), contents.len()), (Ok(()), 9));
        let listed = shipped.files.iter().map(|file| {
            let range = file.offset as usize..(file.offset + file.size) as usize;
            assert_eq!(xxh3_64(&contents[range]), file.checksum);
            (file.path.as_str(), file.executable)
        });
        assert_eq!(listed.collect::<Vec<_>>(), [("m.py", true), ("lib/a.py", false), ("link", true)]);
    }
}
