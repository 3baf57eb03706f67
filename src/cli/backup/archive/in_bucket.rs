//! Stores an archive in a bucket. Object stores charge for each request, so this uses as few as possible.

use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_buckets::{Bucket, Kind};

use super::super::medium::Medium;
use super::super::objects::Objects;
use crate::maintenance::archive::{Listed, Store};
use crate::mapreduce::task::Control;
use crate::node::exit::Failure;

/// A file of up to this size takes one request. A larger one is sent in parts, which takes at least three.
const SINGLE_REQUEST_BYTES: u64 = 8 << 20;

pub(super) struct InBucket {
    objects: Objects,
    /// The URL of the archive, without a slash at its end.
    root: String,
    keeps_versions: AtomicBool,
}

impl InBucket {
    pub(super) fn open(root: &Path, control: Arc<Control>) -> Result<Self, Failure> {
        let objects = Objects::open(root, control)?;
        Ok(Self {
            objects,
            root: root.to_string_lossy().trim_end_matches('/').to_owned(),
            keeps_versions: AtomicBool::new(false),
        })
    }

    fn bucket(&self) -> &Bucket<'static> {
        &self.objects.0
    }
}

/// Sets the `ErrorKind` by which a follower decides whether to retry.
fn classified(error: impl Into<io::Error>) -> io::Error {
    let error = error.into();
    match Kind::of(&error) {
        // `NotFound` would be reported as a missing file.
        Some(Kind::NoBucket) => io::Error::new(ErrorKind::InvalidInput, error),
        Some(Kind::Misconfigured) => io::Error::new(ErrorKind::PermissionDenied, error),
        _ => error,
    }
}

impl Store for InBucket {
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>> {
        let entries = self.bucket().entries(&self.locate(directory)).map_err(classified)?;
        let listed = entries.map(|entry| {
            let entry = entry.map_err(classified)?;
            Ok(Listed { name: entry.name().to_owned(), bytes: (!entry.is_directory).then_some(entry.size) })
        });
        listed.collect()
    }

    fn read(&self, file: &str) -> io::Result<Box<dyn Read>> {
        let url = self.locate(file);
        match self.bucket().read(&url, 0) {
            Ok(download) => Ok(Box::new(download)),
            // S3 denies access to a missing object unless the credentials may list the whole bucket.
            Err(error) if error.kind() == Kind::Denied && matches!(self.bucket().size(&url), Ok(None)) => {
                Err(ErrorKind::NotFound.into())
            }
            Err(error) => Err(classified(error)),
        }
    }

    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let url = self.locate(file);
        let check = |copied: u64| {
            let wrong = || io::Error::other(format!("its content has {copied} bytes instead of {bytes}"));
            (copied == bytes).then_some(()).ok_or_else(wrong)
        };
        if bytes <= SINGLE_REQUEST_BYTES {
            let mut whole = Vec::with_capacity(bytes as usize);
            check(content.read_to_end(&mut whole)? as u64)?;
            return self.bucket().put(&url, whole.into()).map_err(classified);
        }
        let mut upload = self.bucket().create(&url).map_err(classified)?;
        check(io::copy(content, &mut upload).map_err(classified)?)?;
        upload.complete().map_err(classified)
    }

    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()> {
        // This is the first write to an archive. Check that no object has the name of the backup directory, because
        // such an object would hide the whole archive from listings.
        if let Some((directory, _)) = self.root.rsplit_once('/')
            && let Err(error) = self.objects.list(Path::new(directory))
            && error.kind() == ErrorKind::AlreadyExists
        {
            return Err(io::Error::new(ErrorKind::NotADirectory, error));
        }
        let mut upload = self.bucket().create(&self.locate(file)).map_err(classified)?;
        upload.write_all(content)?;
        match upload.complete_new() {
            Err(error) if error.kind() == Kind::AlreadyExists => Ok(()),
            completed => completed.map_err(classified),
        }
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        let deleted = self.bucket().delete(&self.locate(file)).map_err(classified)?;
        self.keeps_versions.fetch_or(deleted.keeps_version, Ordering::Relaxed);
        Ok(())
    }

    fn is_metered(&self) -> bool {
        true
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }

    fn locate(&self, file: &str) -> String {
        format!("{}/{file}", self.root)
    }
}
