//! Lets jobs read standard input and write to standard output. Tasks may run more than once, so both pass through
//! temporary files.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use crate::cli::output::{Output, unwritable};
use crate::logic::mapreduce::counters::{Counters, TASK};
use crate::logic::mapreduce::job::SUCCESS;
use crate::mapreduce::scratch::ScratchDirectory;
use crate::node::exit::Failure;

const BUFFER_BYTES: usize = 64 << 10;
/// The runner of Python jobs counts the CSV files that begin with the names of their columns.
const FILES_WITH_HEADER: &str = "output files with a header";

pub(super) fn is_stdin(input: &str) -> bool {
    matches!(input, "-" | "/dev/stdin")
}

pub(super) fn is_stdout(output: &Path) -> bool {
    matches!(output.to_str(), Some("-" | "/dev/stdout"))
}

/// Creates a private directory in `parent`, or else in the directory for temporary files.
fn directory(parent: Option<&Path>) -> Result<ScratchDirectory, Failure> {
    let parent = std::path::absolute(parent.map_or_else(std::env::temp_dir, Path::to_owned));
    let created = parent.and_then(|parent| ScratchDirectory::create(&parent, "quorate-pipe"));
    created.map_err(|error| Failure::unavailable(error.to_string()))
}

fn utf8(path: PathBuf) -> Result<String, Failure> {
    let text = path.into_os_string().into_string();
    text.map_err(|path| Failure::usage(format!("the path {} is not UTF-8", path.display())))
}

/// Replaces standard input among the inputs by a copy, which exists until the returned directory is dropped.
pub(super) fn copy_stdin(
    inputs: &mut [String],
    parent: Option<&Path>,
) -> Result<Option<ScratchDirectory>, Failure> {
    let mut named = inputs.iter_mut().filter(|input| is_stdin(input));
    let Some(input) = named.next() else { return Ok(None) };
    if named.next().is_some() {
        return Err(Failure::usage("standard input can be read only once; write a file named - as ./-"));
    }
    let directory = directory(parent)?;
    let path = directory.path().join("stdin");
    let mut file = File::create(&path).map_err(|error| unwritable(&path, &error))?;
    io::copy(&mut io::stdin().lock(), &mut file).map_err(|error| {
        Failure::unavailable(format!("cannot copy standard input to {}: {error}", path.display()))
    })?;
    *input = utf8(path)?;
    Ok(Some(directory))
}

/// The temporary output directory of a job whose output is printed.
pub(super) struct PrintedOutput {
    /// The output directory, which does not exist at first.
    pub(super) path: String,
    _directory: ScratchDirectory,
}

impl PrintedOutput {
    pub(super) fn create(parent: Option<&Path>) -> Result<Self, Failure> {
        let directory = directory(parent)?;
        Ok(Self { path: utf8(directory.path().join("output"))?, _directory: directory })
    }

    /// Writes the files to standard output, in the order of their numbers. A header is written once.
    pub(super) fn print(self, counters: &Counters) -> Result<u8, Failure> {
        let unreadable =
            |error| Failure::unavailable(format!("cannot read the output in {}: {error}", self.path));
        let entries = fs::read_dir(&self.path).map_err(unreadable)?;
        let paths: io::Result<Vec<PathBuf>> = entries.map(|entry| Ok(entry?.path())).collect();
        let mut paths = paths.map_err(unreadable)?;
        paths.retain(|path| !path.ends_with(SUCCESS) && !path.is_dir());
        // Not all names have leading zeros.
        paths.sort_by_cached_key(|path| (path.as_os_str().len(), path.clone()));
        let mut out = Output::new(false);
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut header = Vec::new();
        for path in paths {
            let mut file = BufReader::new(File::open(&path).map_err(unreadable)?);
            // Only compressed files have a suffix.
            if counters.get(TASK, FILES_WITH_HEADER) > 1 && path.extension().is_none() {
                let mut first = Vec::new();
                if file.read_until(b'\n', &mut first).map_err(unreadable)? > 0 && first != header {
                    out.raw(&first)?;
                    header = first;
                }
            }
            while let read @ 1.. = file.read(&mut buffer).map_err(unreadable)? {
                out.raw(&buffer[..read])?;
            }
        }
        out.finish()
    }
}
