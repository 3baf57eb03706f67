//! Gathers the files of a job in a temporary directory: under their new names, and with archives unpacked.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use super::options::Shipped;
use super::paths::{FileSystem, utf8};

/// The directory, which is removed when this is dropped.
pub(super) struct Stage {
    directory: PathBuf,
    /// The paths of the entries, for [`Job::files`](crate::logic::mapreduce::job::Job::files).
    pub(super) files: Vec<String>,
}

impl Stage {
    pub(super) fn create(shipped: &[Shipped], file_system: &FileSystem) -> Result<Self, String> {
        let directory = std::env::temp_dir().join(format!("quorate-hadoop-{:016x}", fastrand::u64(..)));
        let created = DirBuilder::new().mode(0o700).create(&directory);
        created.map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let mut stage = Self { directory, files: Vec::new() };
        let mut added: Vec<(String, PathBuf)> = Vec::new();
        for Shipped { path, name, is_archive, is_local } in shipped {
            let found = if *is_local { file_system.local().glob(path)? } else { file_system.glob(path)? };
            if found.is_empty() {
                return Err(format!("File: {path} does not exist."));
            }
            for source in found.into_iter().map(|entry| entry.path) {
                let own_name = source.file_name().unwrap_or_default().to_string_lossy();
                let name = name.clone().unwrap_or_else(|| own_name.into_owned());
                if ["", ".", ".."].contains(&name.as_str()) || name.contains('/') {
                    return Err(format!("{name:?} is not a valid name for {path} in the working directory"));
                }
                match added.iter().find(|(other, _)| *other == name) {
                    Some((_, other)) if *other == source => continue,
                    Some((_, other)) => {
                        let (other, source) = (other.display(), source.display());
                        return Err(format!(
                            "{other} and {source} would both be {name}; rename one with #NAME"
                        ));
                    }
                    None => {}
                }
                let target = stage.directory.join(&name);
                let done = if *is_archive { unpack(&source, &target) } else { symlink(&source, &target) };
                done.map_err(|error| format!("cannot ship {}: {error}", source.display()))?;
                stage.files.push(utf8(&target)?);
                added.push((name, source));
            }
        }
        Ok(stage)
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        // If this fails, the system cleans its temporary directory at some time.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Unpacks an archive into a new directory. Like Hadoop, it goes by the suffix, and ships other files as they are.
fn unpack(archive: &Path, target: &Path) -> io::Result<()> {
    let name = archive.to_string_lossy().to_lowercase();
    let open = || {
        fs::create_dir(target)?;
        File::open(archive).map(BufReader::new)
    };
    if name.ends_with(".zip") || name.ends_with(".jar") {
        Ok(zip::ZipArchive::new(open()?)?.extract(target)?)
    } else if name.ends_with(".tar.gz") || name.ends_with(".tgz") {
        tar::Archive::new(flate2::bufread::MultiGzDecoder::new(open()?)).unpack(target)
    } else if name.ends_with(".tar") {
        tar::Archive::new(open()?).unpack(target)
    } else {
        symlink(archive, target)
    }
}
