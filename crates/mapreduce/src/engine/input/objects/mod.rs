//! The inputs and outputs of jobs in object stores (`s3://bucket/key`, `gs://`, `az://`, `http://`). The crate
//! `quorate_buckets` sends the requests; this module decides what they mean for a job.
//!
//! Begin reading at `find`, which lists the objects of an input, and `open`, which reads one. Output goes through
//! `folder`.
//!
//! Invariants:
//!
//! * Every wait has a timeout, and ends soon after the task is cancelled.
//! * A reader keeps at most two chunks in memory, and all its data is from the same version of the object.

mod folder;
mod reader;
mod search;

use std::io;
use std::sync::Arc;

use object_store::ObjectStore;
use quorate_buckets::{Bucket, Error, Kind, ObjectUrl, is_registered, unreadable};

use self::reader::Reader;
use self::search::Objects;
use super::exclude::Exclusions;
use super::{Found, OpenInput, UNSUPPORTED_FORMAT, unknown_scheme};
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::split::{Compression, FileRange, FileVersion, Format, InputFile};

pub(crate) use self::folder::open_folder;
pub(super) use self::reader::MEMORY;

const UNREADABLE_KEY: &str =
    "has a key with an empty part, a part . or .., or a control character; rename it";

/// Registers a store under a URL, for example a custom store or one for tests. In this process, inputs below the URL
/// are read from it. The URL consists of a scheme and a bucket, such as `memory://tests`. The scheme may be a new one.
/// An existing registration is replaced.
///
/// # Errors
/// If the URL has no scheme, or contains a key.
///
/// ```
/// use std::sync::Arc;
///
/// use object_store::memory::InMemory;
/// use quorate_mapreduce::input::objects::register;
///
/// register("memory://books", Arc::new(InMemory::new())).unwrap();
/// assert!(register("memory://books/key", Arc::new(InMemory::new())).is_err());
/// ```
pub fn register(url: &str, store: Arc<dyn ObjectStore>) -> Result<(), String> {
    let store_url = ObjectUrl::parse("the input", url).map_err(|error| error.to_string())?;
    if !store_url.key.is_empty() {
        return Err(format!("{url} is not the URL of a store, because it contains a key"));
    }
    quorate_buckets::register(&store_url, store);
    Ok(())
}

/// Adds the objects that match an input, sorted by key.
pub(super) fn find(
    url: &str,
    exclusions: &Exclusions,
    any_format: bool,
    found: &mut Found,
    control: &Control,
) -> Result<(), TaskFailure> {
    let (bucket, object_url) = open_bucket(url, control)?;
    let max_files = super::MAX_FILES.saturating_sub(found.files.len());
    match search::find_objects(&bucket, url, &object_url, exclusions, max_files)? {
        Objects::Named(object) if !any_format && Compression::is_unsupported(&object.path) => {
            Err(TaskFailure::permanent(format!("the input {url} {UNSUPPORTED_FORMAT}")))
        }
        Objects::Named(object) => {
            let name = object.path.rsplit('/').next().unwrap_or_default();
            if exclusions.matches(name) { Ok(()) } else { add(found, object) }
        }
        Objects::Found(objects) => {
            for object in objects {
                if let Some(url) = unreadable(&object.path) {
                    // An empty object has no lines, and is usually a directory placeholder.
                    if object.version.size > 0 {
                        found.skipped.add(format!("{url} {UNREADABLE_KEY}"));
                    }
                } else if !any_format && Compression::is_unsupported(&object.path) {
                    found.skipped.add(format!("{} {UNSUPPORTED_FORMAT}", object.path));
                } else {
                    add(found, object)?;
                }
            }
            Ok(())
        }
    }
}

fn add(found: &mut Found, object: InputFile) -> Result<(), TaskFailure> {
    let is_old = matches!(Format::of_name(&object.path), Format::Plain | Format::Gzip | Format::Zstd);
    found.add(object, !is_old)
}

/// Opens an object one byte before a range, or at its beginning.
pub(super) fn open<'a>(range: &FileRange, control: &'a Control) -> io::Result<OpenInput<'a>> {
    Ok(OpenInput { reader: Box::new(Reader::new(range, control)?), changes: None })
}

/// Returns the bucket of an input and the parsed URL, whose key is valid. `control` can cancel the bucket's requests.
fn open_bucket<'a>(input: &str, control: &'a Control) -> Result<(Bucket<'a>, ObjectUrl), TaskFailure> {
    let url =
        ObjectUrl::parse("the input", input).map_err(|error| TaskFailure::permanent(error.to_string()))?;
    if let Some(error) = unknown_scheme(input).filter(|_| !is_registered(&url)) {
        return Err(TaskFailure::permanent(error));
    }
    let of_process: Vec<String> =
        std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    let of_job = control.stores.get().map(|variables| variables.for_input(&of_process));
    let bucket = Bucket::for_input(&url, &of_job.unwrap_or_default().0, || !control.is_cancelled());
    let bucket = bucket.map_err(|error| unusable(&url, &error))?;
    url.path().map_err(|error| TaskFailure::permanent(format!("the input {input} is invalid: {error}")))?;
    Ok((bucket, url))
}

fn unusable(url: &ObjectUrl, error: &Error) -> TaskFailure {
    TaskFailure::permanent(format!("cannot use the store {}: {error}", url.root()))
}

/// Returns the failure of an action on an input, such as `"read s3://bucket/key"`.
fn failure(action: &str, error: &Error) -> TaskFailure {
    let message = format!("cannot {action}: {error}");
    match error.kind() {
        Kind::Cancelled => TaskFailure::cancelled(),
        Kind::Replaced => replaced(action),
        Kind::NotFound | Kind::NoBucket | Kind::Denied | Kind::Invalid => TaskFailure::permanent(message),
        // Another attempt may succeed, at least on another worker.
        _ => TaskFailure::machine(message),
    }
}

fn replaced(action: &str) -> TaskFailure {
    TaskFailure::permanent(format!(
        "cannot {action}: the object was replaced during the job; do not change inputs while a job runs"
    ))
}

/// Returns the version of an object. Stores write the same tag in different ways when they list objects and when they
/// return one.
fn version(tag: Option<&str>, size: u64) -> FileVersion {
    let tag = tag.map(|tag| tag.trim_start_matches("W/").trim_matches('"')).filter(|tag| !tag.is_empty());
    FileVersion { size, fingerprint: tag.map_or(0, |tag| crc32fast::hash(tag.as_bytes()) as u16) }
}
