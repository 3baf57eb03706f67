//! Lets jobs read standard input and write to standard output. Tasks may run more than once, so both pass through
//! temporary files.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use crate::cli::output::{Output, unwritable};
use crate::logic::mapreduce::counters::{Counters, TASK};
use crate::mapreduce::csv_output::{self, FILES_WITH_HEADER};
use crate::mapreduce::output::parts_in;
use crate::mapreduce::scratch::ScratchDirectory;
use crate::node::exit::Failure;

const BUFFER_BYTES: usize = 64 << 10;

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
        let parts = parts_in(self.path.as_ref()).map_err(unreadable)?;
        let mut printer = Printer { out: Output::new(false), failure: None };
        let copied = if counters.get(TASK, FILES_WITH_HEADER) > 0 && parts.len() > 1 {
            csv_output::concatenate(&parts, &mut printer)
        } else {
            parts.iter().try_for_each(|part| {
                io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, File::open(part)?), &mut printer)
                    .map(drop)
            })
        };
        copied.map_err(|error| printer.failure.take().unwrap_or_else(|| unreadable(error)))?;
        printer.out.finish()
    }
}

/// Standard output as a writer. It keeps its failure, which has its own exit code.
struct Printer {
    out: Output,
    failure: Option<Failure>,
}

impl Write for Printer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.raw(bytes).map(|()| bytes.len()).map_err(|failure| {
            self.failure = Some(failure);
            io::ErrorKind::Other.into()
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
