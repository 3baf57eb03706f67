//! Finds and opens the inputs of jobs: files on this machine and objects in stores.
//!
//! * `files`: files, directories and patterns. `exclude`: files that are left out. `new_formats`: files that older
//!   workers cannot read. `names`: which named input a file belongs to.
//! * `objects`: URLs such as `s3://bucket/key`, if built with the feature `object-store`. Otherwise `objects_disabled`
//!   replaces it and returns errors. `folder`: what the output of a job needs of a store.
//!
//! Callers read both kinds in the same way, but errors differ: an unreadable file fails the job, while network and
//! server errors may be temporary.
//!
//! A search lists the unreadable files that it finds in a directory or by a pattern, so that one error names them all.
//!
//! Lines and compression are handled by `line_reader` and `decompress`.

mod exclude;
mod files;
mod folder;
pub mod names;
mod new_formats;
#[cfg(feature = "object-store")]
pub mod objects;
#[cfg(not(feature = "object-store"))]
#[path = "objects_disabled.rs"]
mod objects;

use std::collections::HashSet;
use std::error::Error;
use std::io::{self, Read};

use self::exclude::Exclusions;
pub(super) use self::files::ChangeDetector;
pub(crate) use self::folder::Folder;
pub(crate) use self::objects::open_folder;
use super::decompress::read_head;
use super::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::problems::FileProblems;
use crate::logic::split::{Compression, FileRange, Format, InputFile, Split, is_url};

/// The maximum number of input files. Each has an entry in memory.
const MAX_FILES: usize = 1_000_000;
/// An input that contains one of these is a pattern, unless a file with this name exists.
const WILDCARDS: [char; 3] = ['*', '?', '['];
/// The supported URL schemes.
const SCHEMES: [&str; 10] = ["s3", "s3a", "gs", "az", "abfs", "abfss", "http", "https", "file", "memory"];
/// The problem of a file that must not be read as plain lines.
const UNSUPPORTED_FORMAT: &str =
    "has an unsupported archive or compression format; unpack it, or use .gz, .zst, .bz2 or .xz";

/// Returns whether directories and wildcards leave out this name. A partition such as `_year=2020` is data.
fn is_hidden(name: &str) -> bool {
    name.starts_with('.') || (name.starts_with('_') && !name.contains('='))
}

/// Returns the problem of a file with these first bytes, whose format is not supported. The text follows the path.
pub(super) fn unsupported_format(head: &[u8]) -> String {
    match Format::binary_records(head) {
        Some(name) => format!(
            "has the binary format {name}, but jobs read lines of text; convert it, for example to CSV or JSON \
             Lines, or read it with map_file in a Python job"
        ),
        None => UNSUPPORTED_FORMAT.to_owned(),
    }
}

/// Returns the error for an input that includes the output of a job before it is complete.
fn unfinished_output(directory: &str) -> String {
    let word = shlex::try_quote(directory).unwrap_or(directory.into());
    format!(
        "the input {directory} is the unfinished output of a job: it has no _SUCCESS; wait for that job. If it was \
         interrupted while it replaced an earlier output, `quorate mr collect {word}` completes that; otherwise run \
         it again. To read what is there, name the files one by one"
    )
}

/// The input files of a job.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The readable files, in the order of the inputs, and sorted by name within each.
    pub files: Vec<InputFile>,
    /// Files in directories, and matches of patterns, that cannot be read.
    pub skipped: FileProblems,
    /// Whether a file has a compression or a byte order mark that workers below feature level 6 cannot read.
    pub has_new_formats: bool,
}

impl Found {
    /// Returns an error if a file cannot be read. `remedy` says how to leave it out.
    pub(super) fn check_readable(&self, remedy: &str) -> Result<(), String> {
        match &self.skipped {
            FileProblems { count: 0, .. } => Ok(()),
            FileProblems { count, first } => {
                Err(format!("input files that cannot be read: {count}; {remedy}\n  {}", first.join("\n  ")))
            }
        }
    }

    /// Removes the files that an earlier input or another path has already found, and the links to found files. Two
    /// links to the same file elsewhere both stay: stores such as git-annex keep equal contents only once.
    pub(super) fn remove_repeated(&mut self) {
        let places: Vec<_> = self.files.iter().map(|file| files::place(&file.path)).collect();
        let all: HashSet<_> = places.iter().map(|(entry, _)| entry).collect();
        let mut seen = HashSet::new();
        let mut is_kept = places
            .iter()
            .map(|(entry, target)| seen.insert(entry) && !target.as_ref().is_some_and(|it| all.contains(it)));
        self.files.retain(|_| is_kept.next().expect("each file has a place"));
    }

    fn add(&mut self, file: InputFile, has_new_format: bool) -> Result<(), TaskFailure> {
        self.has_new_formats |= has_new_format;
        if self.files.len() >= MAX_FILES {
            return Err(TaskFailure::permanent(format!(
                "the job has more than {MAX_FILES} input files; merge them, or use fewer"
            )));
        }
        self.files.push(file);
        Ok(())
    }
}

/// Finds the files and objects of the inputs.
///
/// An input is a file, a directory, or a pattern with `*`, `?`, `[...]` or `**`. A directory stands for all files below
/// it, except hidden names (`.a`, `_b`), which wildcards do not match either. A URL (`s3://bucket/key`) is an
/// object, all objects below a prefix, or a pattern in the key. Files whose name, or path below the input, matches a
/// pattern of `exclude` are left out.
///
/// # Errors
/// If an input matches nothing, cannot be read or includes the unfinished output of a job, or if no readable file is
/// left. The message is for the user.
pub fn find(inputs: &[String], exclude: &[String]) -> Result<Found, String> {
    find_formats(inputs, exclude, false, "", &Control::default())
}

/// Like [`find`]. With `any_format`, archives and binary formats are readable, too. `output` is the job's own output
/// directory, which may already exist.
pub(super) fn find_formats(
    inputs: &[String],
    exclude: &[String],
    any_format: bool,
    output: &str,
    control: &Control,
) -> Result<Found, String> {
    let exclusions = Exclusions::new(exclude)?;
    let mut found = Found::default();
    for input in inputs {
        match local_path(input) {
            Some(path) => {
                let scheme = &input[..input.len() - path.len()];
                let first = found.files.len();
                files::find(path, &exclusions, any_format, output, &mut found)?;
                found.files[first..].iter_mut().for_each(|file| file.path.insert_str(0, scheme));
                // Older workers read such URLs only if they are built with object stores.
                found.has_new_formats |= !scheme.is_empty() && !cfg!(feature = "object-store");
            }
            None if input.get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case("file://")) => {
                return Err(format!("the input {input} contains a host; write local files as file:///path"));
            }
            None => {
                let first = found.files.len();
                objects::find(input, &exclusions, any_format, &mut found, control)?;
                if !any_format {
                    found.skip_objects_with_frames(first, input, control)?;
                }
            }
        }
    }
    match found.skipped.first.first() {
        Some(first) if found.files.is_empty() => Err(format!("no input file can be read: {first}")),
        None if found.files.is_empty() && !exclude.is_empty() => {
            Err("no input file is left; check --exclude".into())
        }
        _ => Ok(found),
    }
}

/// Returns the path of an input that is on this machine: the input itself, or the path in a URL `file:///path`.
pub(super) fn local_path(input: &str) -> Option<&str> {
    if !is_url(input) {
        return Some(input);
    }
    let (scheme, rest) = input.split_once("://")?;
    let path = rest.trim_prefix("localhost");
    (scheme.eq_ignore_ascii_case("file") && path.starts_with('/')).then_some(path)
}

/// Returns a name for an input file that is valid in every directory.
pub(super) fn absolute(file: &str) -> String {
    let path = if is_url(file) { None } else { std::path::absolute(file).ok() };
    path.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_else(|| file.to_owned())
}

/// An open input.
pub(super) struct OpenInput<'a> {
    /// If the task is cancelled, reading from a store returns soon.
    pub(super) reader: Box<dyn Read + Send + 'a>,
    /// Notices changes of a file. The reader of an object does this itself.
    pub(super) changes: Option<ChangeDetector>,
}

/// Opens a file or an object one byte before the range, or at its beginning. The reader may read beyond the range.
///
/// # Errors
/// If it cannot be read, or has changed since the job was planned.
pub(super) fn open<'a>(range: &FileRange, control: &'a Control) -> io::Result<OpenInput<'a>> {
    if local_path(&range.file).is_some() { files::open(range) } else { objects::open(range, control) }
}

/// Returns the first bytes of the file of a range, which identify its format.
pub(super) fn head(range: &FileRange, control: &Control) -> io::Result<Vec<u8>> {
    read_head(open(&FileRange { offset: 0, length: Compression::HEAD, ..range.clone() }, control)?.reader)
}

/// Returns the memory that [`open`] uses for the files of a split, in bytes.
pub(super) fn memory(split: &Split) -> usize {
    let has_objects = split.ranges().flatten().any(|range| local_path(&range.file).is_none());
    if has_objects { objects::MEMORY } else { 0 }
}

/// Returns the task failure inside an I/O error, even if a decoder has wrapped it.
pub(super) fn task_failure_in(error: &io::Error) -> Option<&TaskFailure> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Returns whether a decoder found invalid data, rather than failed to read it or does not support it.
pub(super) fn is_damage(error: &io::Error) -> bool {
    let is_read_error = |cause: &(dyn Error + 'static)| {
        let is_io_error =
            |error: &io::Error| error.raw_os_error().is_some() || error.kind() == io::ErrorKind::Unsupported;
        cause.is::<TaskFailure>() || cause.downcast_ref().is_some_and(is_io_error)
    };
    !causes(error).any(is_read_error)
}

/// Returns an error and the errors that it was created from.
pub(super) fn causes(error: &io::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |error| {
        let error = *error;
        // The `source` of an `io::Error` skips the error that it was created from.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        inner.map(|inner| inner as &(dyn Error + 'static)).or_else(|| error.source())
    })
}

/// Returns an error message if the scheme of a URL is not supported.
fn unknown_scheme(url: &str) -> Option<String> {
    let (scheme, _) = url.split_once("://")?;
    let known = SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let all = SCHEMES.map(|scheme| format!("{scheme}://")).join(", ");
    (!known).then(|| format!("unsupported URL scheme {scheme}://; the supported schemes are {all}"))
}
