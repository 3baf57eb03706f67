//! The files that are shipped with a job to the workers.
//!
//! Their contents are concatenated, divided into chunks, and uploaded before the job is submitted. The job contains the
//! list of the files and the ID of the upload.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The size of a chunk in bytes. Only the last chunk of an upload may be smaller.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of chunks of an upload.
pub const MAX_CHUNKS: u32 = 256;
/// The maximum size of all files of a job together, in bytes.
pub const MAX_BYTES: u64 = MAX_CHUNKS as u64 * CHUNK_BYTES as u64;
/// The maximum number of files and directories. Every worker gets the list.
pub const MAX_FILES: usize = 4000;

/// The files that are shipped with a job. Paths are relative to the working directory of the commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippedFiles {
    /// The ID of the upload, drawn at random by the submitter.
    pub upload: u64,
    /// The directories, each after its parent.
    pub directories: Vec<String>,
    /// The files, in the order of their contents in the upload.
    pub files: Vec<ShippedFile>,
}

/// A file that is shipped with a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippedFile {
    /// Its path.
    pub path: String,
    /// Whether it can be executed.
    pub executable: bool,
    /// The position of its first byte in the upload.
    pub offset: u64,
    /// Its size in bytes.
    pub size: u64,
    /// The XXH3 checksum of its contents.
    pub checksum: u64,
}

/// An archive that commands find unpacked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Archive {
    /// The name of its directory in the working directory.
    pub name: String,
    /// Otherwise it is a tar file, which may be compressed.
    pub is_zip: bool,
    /// Its path on all workers, and its size. `None`: it is the file of the job with its name.
    pub shared: Option<(String, u64)>,
}

impl Archive {
    pub(super) fn has_valid_name(&self) -> bool {
        is_inside(&self.name, &BTreeSet::from([""]))
    }
}

impl ShippedFiles {
    /// Returns whether there are no files and no directories.
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty() && self.files.is_empty()
    }

    /// Checks the limits, and that all files are in the working directory.
    ///
    /// # Errors
    /// A message for the user.
    pub fn check(&self) -> Result<(), String> {
        if self.directories.len() + self.files.len() > MAX_FILES {
            return Err(too_many());
        }
        let mut directories = BTreeSet::from([""]);
        let mut paths = BTreeSet::new();
        let mut add = |path, directories: &BTreeSet<&str>| {
            if is_inside(path, directories) && paths.insert(path) {
                Ok(())
            } else {
                Err(format!("{path:?} is not a valid path for a shipped file, or is used twice"))
            }
        };
        for path in &self.directories {
            add(path.as_str(), &directories)?;
            directories.insert(path);
        }
        let mut end = 0;
        for file in &self.files {
            add(&file.path, &directories)?;
            if file.offset != end {
                return Err(format!(
                    "the shipped file {} begins at byte {}, not {end}",
                    file.path, file.offset
                ));
            }
            end = end.saturating_add(file.size);
            if end > MAX_BYTES {
                return Err(too_large(&file.path));
            }
        }
        Ok(())
    }
}

/// Returns whether the path consists of a known directory and a name.
fn is_inside(path: &str, directories: &BTreeSet<&str>) -> bool {
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    directories.contains(parent)
        && !["", ".", ".."].contains(&name)
        && !path.starts_with('/')
        && !name.contains('\0')
}

/// The error for too many files.
pub fn too_many() -> String {
    format!(
        "a job ships at most {MAX_FILES} files and directories; pack them into an archive, or put them on a path that \
         all workers share"
    )
}

/// The error for files that are too large. `path` is the first file that exceeds the limit.
pub fn too_large(path: &str) -> String {
    format!(
        "a job ships at most {} MiB, and {path} exceeds this; put large files on a path that all workers share, and \
         use this path in the commands",
        MAX_BYTES >> 20
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shipped(directories: &[&str], files: &[(&str, u64)]) -> ShippedFiles {
        let mut offset = 0;
        let file = |(path, size): &(&str, u64)| {
            let begin = offset;
            offset += size;
            ShippedFile { path: path.to_string(), executable: false, offset: begin, size: *size, checksum: 0 }
        };
        let files = files.iter().map(file).collect();
        ShippedFiles { upload: 1, directories: directories.iter().map(ToString::to_string).collect(), files }
    }

    #[test]
    fn files_are_inside_the_working_directory_and_within_the_limits() {
        let good = shipped(&["lib", "lib/empty"], &[("m.py", 7), ("lib/a.py", 0), ("x", MAX_BYTES - 7)]);
        assert_eq!(good.check(), Ok(()));
        for path in ["", ".", "..", "/", "/etc", "../x", "lib/..", "lib//x", "lib/", "other/x", "x\0"] {
            assert!(shipped(&["lib"], &[(path, 1)]).check().is_err(), "{path:?}");
            assert!(shipped(&["lib", path], &[]).check().is_err(), "{path:?}");
        }
        assert!(shipped(&["x"], &[("x", 1)]).check().is_err(), "used twice");
        let large = shipped(&[], &[("small", 1), ("large", MAX_BYTES)]).check().expect_err("too large");
        assert!(
            large.contains("64 MiB, and large") && large.contains("a path that all workers share"),
            "{large}"
        );
        let many: Vec<String> = (0..=MAX_FILES).map(|n| n.to_string()).collect();
        let many: Vec<(&str, u64)> = many.iter().map(|name| (name.as_str(), 0)).collect();
        assert!(shipped(&[], &many).check().is_err_and(|text| text.contains("at most 4000 files")));
        let mut gap = shipped(&[], &[("x", 1)]);
        gap.files[0].offset = u64::MAX;
        assert!(gap.check().is_err());
    }
}
