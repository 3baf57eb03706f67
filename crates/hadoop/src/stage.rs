//! Gathers the files and archives of a job in a temporary directory, under their new names.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use quorate_mapreduce::archive;
use quorate_mapreduce::job_files::JobFiles;
use quorate_mapreduce::logic::shipped::{Archive, MAX_BYTES};
use quorate_mapreduce::scratch::ScratchDirectory;

use super::options::Shipped;
use super::paths::{FileSystem, utf8};
use crate::Error;

/// The start of the names of temporary directories.
const PREFIX: &str = "quorate-hadoop";

/// Where a job runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum JobLocation {
    ThisMachine,
    Cluster,
}

/// The directory, which is removed when this is dropped.
pub struct Stage {
    directory: ScratchDirectory,
    /// The directory in HDFS for archives that are too large to be shipped, if there are any.
    shared: Option<ScratchDirectory>,
    /// The name of each entry, and the file that the user has named.
    sources: Vec<(String, PathBuf)>,
    /// The paths of the entries, for [`Job::files`](quorate_mapreduce::logic::job::Job::files).
    pub files: Vec<String>,
    pub archives: Vec<Archive>,
}

impl Stage {
    pub fn create(shipped: &[Shipped], file_system: &FileSystem, place: JobLocation) -> Result<Self, Error> {
        let directory = ScratchDirectory::create(&std::env::temp_dir(), PREFIX).map_err(Error::path)?;
        let mut stage =
            Self { directory, shared: None, sources: Vec::new(), files: Vec::new(), archives: Vec::new() };
        let mut archives = Vec::new();
        for Shipped { path, name, is_archive, is_local } in shipped {
            let found = if *is_local { file_system.local().glob(path)? } else { file_system.glob(path)? };
            if found.is_empty() {
                return Err(Error::Path(format!("File: {path} does not exist.")));
            }
            for entry in found {
                let name = name.clone().unwrap_or_else(|| entry.name());
                if ["", ".", ".."].contains(&name.as_str()) || name.contains('/') {
                    return Err(Error::Path(format!(
                        "{name:?} is not a valid name for {path} in the working directory"
                    )));
                }
                if !stage.add_name(&name, &entry.path)? {
                    continue;
                }
                match is_zip(&entry.path) {
                    Some(is_zip) if *is_archive => {
                        archives.push((Archive { name, is_zip, shared: None }, entry.path))
                    }
                    _ => stage.add_link(&name, &entry.path)?,
                }
            }
        }
        for (archive, source) in archives {
            stage
                .add_archive(archive, &source, file_system, place)
                .map_err(|error| Error::Path(stage.explain(error.to_string())))?;
        }
        Ok(stage)
    }

    /// Returns false if the file has been added before.
    fn add_name(&mut self, name: &str, source: &Path) -> Result<bool, Error> {
        match self.sources.iter().find(|(other, _)| other == name) {
            Some((_, other)) if other == source => Ok(false),
            Some((_, other)) => {
                let other = other.display();
                let source = source.display();
                Err(Error::Path(format!("{other} and {source} would both be {name}; rename one with #NAME")))
            }
            None => {
                self.sources.push((name.to_owned(), source.to_owned()));
                Ok(true)
            }
        }
    }

    fn add_link(&mut self, name: &str, source: &Path) -> Result<(), Error> {
        let target = self.directory.path().join(name);
        symlink(source, &target).map_err(|error| cannot_ship(source, &error))?;
        self.files.push(utf8(&target)?);
        Ok(())
    }

    fn add_archive(
        &mut self,
        mut archive: Archive,
        source: &Path,
        file_system: &FileSystem,
        place: JobLocation,
    ) -> Result<(), Error> {
        let shown = source.display().to_string();
        // Checks the whole archive before anything is written or shipped.
        archive::unpack(&shown, source, archive.is_zip, None, &|| Ok(())).map_err(Error::path)?;
        let size = |path: &Path| path.metadata().map_or(0, |found| found.len());
        let shipped: u64 =
            JobFiles::find(&self.files).map_err(Error::path)?.files.iter().map(|(_, path)| size(path)).sum();
        if place == JobLocation::Cluster && shipped + size(source) > MAX_BYTES {
            // Shipped files pass through the memory and the log of every node.
            let path = self
                .share(&archive.name, source, file_system)
                .map_err(|error| cannot_ship(source, &error))?;
            archive.shared = Some((utf8(&path)?, size(source)));
        } else {
            self.add_link(&archive.name, source)?;
        }
        self.archives.push(archive);
        Ok(())
    }

    /// Returns the path under which workers find a file. Like Hadoop, it copies a local file to HDFS.
    fn share(&mut self, name: &str, source: &Path, file_system: &FileSystem) -> std::io::Result<PathBuf> {
        let root = match &file_system.root {
            Some(root) if !file_system.is_in_hdfs(source) => root,
            _ => return Ok(source.to_owned()),
        };
        let shared = match &self.shared {
            Some(shared) => shared,
            None => self.shared.insert(ScratchDirectory::create(root, &format!(".{PREFIX}"))?),
        };
        // Workers may have other accounts. They can enter the directory, but need the path from the job to find a file.
        fs::set_permissions(shared.path(), Permissions::from_mode(0o711))?;
        let directory = shared.path().join(format!("{:032x}", fastrand::u128(..)));
        fs::create_dir(&directory)?;
        let source = fs::canonicalize(source)?;
        let target = directory.join(name);
        fs::hard_link(&source, &target).or_else(|_| fs::copy(&source, &target).map(drop))?;
        Ok(target)
    }

    /// Replaces the paths in this directory, which mean nothing to the user, by those of the user's files.
    pub fn explain(&self, message: String) -> String {
        let mut sources: Vec<_> = self.sources.iter().collect();
        // A name may be the start of another one.
        sources.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
        sources.into_iter().fold(message, |message, (name, source)| {
            message.replace(&*self.directory.path().join(name).to_string_lossy(), &source.to_string_lossy())
        })
    }
}

fn cannot_ship(source: &Path, error: &std::io::Error) -> Error {
    Error::Path(format!("cannot ship {}: {error}", source.display()))
}

/// Returns whether an archive is a zip or a tar file. Like Hadoop, it goes by the suffix, and other files stay packed.
fn is_zip(archive: &Path) -> Option<bool> {
    let name = archive.to_string_lossy().to_lowercase();
    let suffixes = [(".zip", true), (".jar", true), (".tar.gz", false), (".tgz", false), (".tar", false)];
    suffixes.into_iter().find(|(suffix, _)| name.ends_with(suffix)).map(|(_, is_zip)| is_zip)
}
