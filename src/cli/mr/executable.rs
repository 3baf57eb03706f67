//! The file of the running program, for a job that ships itself.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::node::exit::Failure;

/// The start of a little-endian ELF file for 64 bits.
const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";
const ELF_HEADER_BYTES: usize = 64;
/// Fields of the file header: where the table of segments is, the size of an entry, and their number.
const SEGMENTS_OFFSET: Range<usize> = 32..40;
const SEGMENT_ENTRY_BYTES: Range<usize> = 54..56;
const SEGMENT_COUNT: Range<usize> = 56..58;
/// The fields of the file header that describe the table of sections.
const SECTION_FIELDS: [Range<usize>; 2] = [40..48, 60..64];
/// Fields of an entry in the table of segments.
const SEGMENT_OFFSET: Range<usize> = 8..16;
const SEGMENT_BYTES: Range<usize> = 32..40;

/// The running program, or a temporary copy of it.
pub(super) struct Executable {
    path: String,
    /// The directory of a copy, which is removed with this value.
    directory: Option<PathBuf>,
}

impl Executable {
    /// Returns the program for tasks on this machine.
    pub(super) fn current() -> Result<Self, Failure> {
        let path = std::env::current_exe()
            .map_err(|error| Failure::internal(format!("cannot find the file of this program: {error}")))?;
        Ok(Self { path: utf8(path)?, directory: None })
    }

    /// Returns a path that leads to this version of the program even after the user has built another one, if the
    /// system has such a path.
    pub(super) fn running_version(&self) -> String {
        let link = fs::canonicalize("/proc/self").map(|process| process.join("exe")).ok();
        let link =
            link.filter(|link| fs::read_link(link).is_ok_and(|target| target == Path::new(&self.path)));
        link.map_or_else(|| self.path.clone(), |link| link.display().to_string())
    }

    /// Returns a copy without symbols and debug information, with which most programs are too large to ship.
    pub(super) fn stripped(self) -> Result<Self, Failure> {
        let directory = std::env::temp_dir().join(format!("quorate-job-{:016x}", fastrand::u64(..)));
        let source = Path::new(&self.path);
        let path = utf8(directory.join(source.file_name().expect("a program has a name")))?;
        let failed = |error| {
            Failure::unavailable(format!(
                "cannot copy {} to {path}: {error}; set TMPDIR to another directory",
                self.path
            ))
        };
        DirBuilder::new().mode(0o700).create(&directory).map_err(failed)?;
        let copy = Self { path: path.clone(), directory: Some(directory) };
        copy_segments(source, Path::new(&path)).map_err(failed)?;
        Ok(copy)
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn is_copy(&self) -> bool {
        self.directory.is_some()
    }
}

impl Drop for Executable {
    fn drop(&mut self) {
        if let Some(directory) = &self.directory {
            // A file that remains in the temporary directory is no reason to fail the job.
            let _ = fs::remove_dir_all(directory);
        }
    }
}

fn utf8(path: PathBuf) -> Result<String, Failure> {
    let text = path.into_os_string().into_string();
    text.map_err(|path| Failure::usage(format!("the path {} is not UTF-8; rename it", path.display())))
}

/// Copies a program up to the end of the last segment that the system loads. Copies all of a file in another format.
fn copy_segments(source: &Path, target: &Path) -> io::Result<()> {
    let mut source = File::open(source)?;
    let mut target = File::options().write(true).create_new(true).mode(0o700).open(target)?;
    let mut header = [0; ELF_HEADER_BYTES];
    source.read_exact(&mut header)?;
    let mut end = u64::MAX;
    if header.starts_with(ELF_MAGIC) {
        end = end_of_segments(&source, &header)?;
        SECTION_FIELDS.into_iter().for_each(|field| header[field].fill(0));
    }
    target.write_all(&header)?;
    let rest = end.saturating_sub(source.stream_position()?);
    io::copy(&mut source.take(rest), &mut target).map(drop)
}

fn end_of_segments(file: &File, header: &[u8]) -> io::Result<u64> {
    let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| (number << 8) | u64::from(*byte));
    let mut end = 0;
    for index in 0..number(&header[SEGMENT_COUNT]) {
        let mut entry = [0; SEGMENT_BYTES.end];
        let offset = number(&header[SEGMENTS_OFFSET]) + index * number(&header[SEGMENT_ENTRY_BYTES]);
        file.read_exact_at(&mut entry, offset)?;
        end = end.max(number(&entry[SEGMENT_OFFSET]) + number(&entry[SEGMENT_BYTES]));
    }
    Ok(end)
}
