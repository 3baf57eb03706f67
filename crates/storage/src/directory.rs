//! Creating directories and private files, and replacing small files durably.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use super::open_dir::OpenDir;

/// Creates a directory and its missing parents, and syncs the parent of each. The parent of an existing directory is
/// synced too, because an earlier process may have crashed before doing so. New directories have mode 0700.
///
/// # Errors
/// Any error of the operating system.
#[doc(hidden)]
pub fn create_durably(path: &Path) -> io::Result<()> {
    create_and_sync(path, &mut sync)
}

/// Returns the options to write a file that only its owner can open, if they create it.
///
/// All files of a node are created like this. Most have hashes of passwords or secrets, and the directory may be one
/// that an operator has created for all to read.
#[doc(hidden)]
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Replaces a file atomically and durably. The new one is private.
///
/// # Errors
/// Any error of the operating system.
#[doc(hidden)]
pub fn replace_file(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    OpenDir::open(dir)?.replace(name, text)
}

/// Reads a small file, on Linux from the device rather than from the page cache.
///
/// # Errors
/// Any error of the operating system.
#[doc(hidden)]
pub fn read_uncached(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the name under which [`replace_file`] writes a file.
#[doc(hidden)]
pub fn temporary_name(name: &str) -> String {
    format!("{name}.tmp")
}

fn create_and_sync(path: &Path, sync: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    if !path.is_dir() {
        // A directory is only created in a durable one, so at most the deepest existing directory is not yet durable.
        create_and_sync(parent, sync)?;
        // The data of a node are for its user only.
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    sync(parent)
}

/// Syncs a directory. One without read permission belongs to another user, who is responsible for its durability.
fn sync(directory: &Path) -> io::Result<()> {
    match File::open(directory) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn every_directory_is_durable_in_its_parent_before_one_is_created_in_it() {
        let root = tempfile::tempdir().expect("a directory");
        let at = |below: &str| root.path().join(below);
        let mut synced = Vec::new();
        let mut create = |path: &Path| {
            let mut seen = Vec::new();
            let record = &mut |directory: &Path| {
                seen.push((directory.to_path_buf(), at("a/b/c").exists()));
                Ok(())
            };
            create_and_sync(path, record).expect("a directory of our own");
            synced.push(seen);
        };
        create(&at("a/b/c"));
        create(&at("a/b/c"));
        let above = root.path().parent().expect("it is in another").to_path_buf();
        let first = vec![(above, false), (at(""), false), (at("a"), false), (at("a/b"), true)];
        assert_eq!(synced, [first, vec![(at("a/b"), true)]], "the second may be the start after a crash");
    }

    #[test]
    fn a_file_in_the_way_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let file = root.path().join("f");
        fs::write(&file, "").expect("written");
        create_durably(&file.join("d")).expect_err("there is a file");
        let created = root.path().join("a/b");
        create_durably(&created).expect("nothing is in the way");
        assert_eq!(fs::metadata(created).expect("it exists").permissions().mode() & 0o777, 0o700);
    }
}
