//! A store in a bucket. Object stores charge for each request, so this uses as few as possible.
//!
//! A bucket has no rename, but an upload appears only when it is complete. So a backup is verified after it has its
//! final name. A backup that replaces another is verified under a temporary name, and then copied.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_buckets::{Bucket, Error, Kind, Upload};
use xxhash_rust::xxh3::Xxh3;

use super::{Draft, Listed, ROOT, Store, Verify, check_size};
use crate::maintenance::backup::{BackupError, Target};
use crate::maintenance::publish::{UNFINISHED, name_is_taken};
use crate::mapreduce::task::Control;
use crate::node::exit::Failure;

/// A file of up to this size takes one request. A larger one is sent in parts, which takes at least three.
const SINGLE_REQUEST_BYTES: u64 = 8 << 20;

pub(super) struct InBucket {
    bucket: Bucket<'static>,
    /// The URL of the root, without a slash at its end.
    root: String,
    keeps_versions: AtomicBool,
}

impl InBucket {
    pub(super) fn open(root: &Path, control: Arc<Control>) -> Result<Self, Failure> {
        let root = root.to_string_lossy();
        // The message must not repeat the URL, which may be refused because it contains a secret.
        let bucket = Bucket::open(&root, &[], move || !control.is_cancelled())
            .map_err(|error| Failure::usage(format!("cannot use the object store: {error}")))?;
        Ok(Self {
            bucket,
            root: root.trim_end_matches('/').to_owned(),
            keeps_versions: AtomicBool::new(false),
        })
    }

    fn url(&self, file: &str) -> String {
        if file == ROOT { self.root.clone() } else { self.locate(file) }
    }

    /// Returns the size of an object. A refusal counts as "no such object": credentials for a prefix need not cover the
    /// prefix's own name, and credentials for writing need not allow this request.
    fn size(&self, url: &str) -> io::Result<Option<u64>> {
        match self.bucket.size(url).map_err(classified) {
            Err(error) if !self.is_outage(&error) => Ok(None),
            size => size,
        }
    }

    /// Fails if an object has the name of a directory whose listing is empty.
    fn check_is_not_hidden(&self, directory: &str) -> io::Result<()> {
        let is_bucket = directory.matches('/').count() == 2;
        if !is_bucket && self.size(directory)?.is_some_and(|size| size > 0) {
            let text = format!(
                "{directory} is an object, and MinIO then lists nothing below {directory}/; move that object to \
                 another name"
            );
            return Err(io::Error::new(ErrorKind::AlreadyExists, text));
        }
        Ok(())
    }
}

/// Sets the `ErrorKind` by which a follower decides whether to retry.
fn classified(error: impl Into<io::Error>) -> io::Error {
    match error.into().downcast::<Error>() {
        // `NotFound` would be reported as a missing file.
        Ok(error) if error.kind() == Kind::NoBucket => io::Error::new(ErrorKind::InvalidInput, error),
        Ok(error) if error.kind() == Kind::Misconfigured => {
            io::Error::new(ErrorKind::PermissionDenied, error)
        }
        Ok(error) => error.into(),
        Err(error) => error,
    }
}

impl Store for InBucket {
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>> {
        let entries = self.bucket.entries(&self.locate(directory)).map_err(classified)?;
        let listed = entries.map(|entry| {
            let entry = entry.map_err(classified)?;
            Ok(Listed { name: entry.name().to_owned(), bytes: (!entry.is_directory).then_some(entry.size) })
        });
        listed.collect()
    }

    fn read(&self, file: &str, offset: u64) -> io::Result<Box<dyn Read>> {
        let url = self.url(file);
        match self.bucket.read(&url, offset) {
            Ok(download) => Ok(Box::new(download)),
            // S3 denies access to a missing object unless the credentials may list the whole bucket.
            Err(error) if error.kind() == Kind::Denied && matches!(self.bucket.size(&url), Ok(None)) => {
                Err(ErrorKind::NotFound.into())
            }
            Err(error) => Err(classified(error)),
        }
    }

    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let url = self.url(file);
        if bytes <= SINGLE_REQUEST_BYTES {
            let mut whole = Vec::with_capacity(bytes as usize);
            check_size(content.read_to_end(&mut whole)? as u64, bytes)?;
            return self.bucket.put(&url, whole.into()).map_err(classified);
        }
        let mut upload = self.bucket.create(&url).map_err(classified)?;
        check_size(io::copy(content, &mut upload).map_err(classified)?, bytes)?;
        upload.complete().map_err(classified)
    }

    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()> {
        // This is the first write to an archive. Check that no object has the name of the backup directory, because
        // such an object would hide the whole archive from listings.
        if let Some((directory, _)) = self.root.rsplit_once('/')
            && self.bucket.list(directory).is_ok_and(|files| files.is_empty())
            && let Err(error) = self.check_is_not_hidden(directory)
            && error.kind() == ErrorKind::AlreadyExists
        {
            return Err(io::Error::new(ErrorKind::NotADirectory, error));
        }
        let mut upload = self.bucket.create(&self.url(file)).map_err(classified)?;
        upload.write_all(content)?;
        match upload.complete_new() {
            Err(error) if error.kind() == Kind::AlreadyExists => Ok(()),
            completed => completed.map_err(classified),
        }
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        let deleted = self.bucket.delete(&self.url(file)).map_err(classified)?;
        self.keeps_versions.fetch_or(deleted.keeps_version, Ordering::Relaxed);
        Ok(())
    }

    fn locate(&self, file: &str) -> String {
        format!("{}/{file}", self.root)
    }

    fn create(&self, file: &str, has_earlier: bool) -> io::Result<(Target, Box<dyn Draft>)> {
        let name = self.url(file);
        let (url, earlier) =
            if has_earlier { (format!("{name}.{UNFINISHED}"), Some(name)) } else { (name, None) };
        let upload = Rc::new(RefCell::new(Hashed::new(self.bucket.create(&url).map_err(classified)?)));
        let draft = Unfinished { bucket: self.bucket.clone(), url, earlier, upload };
        Ok((Target::Stream(Box::new(draft.clone())), Box::new(draft)))
    }

    fn check_directory(&self) -> io::Result<()> {
        self.check_is_not_hidden(&self.root)
    }

    fn check_file(&self) -> io::Result<Option<u64>> {
        let url = &self.root;
        let size = self.size(url)?;
        // Credentials that do not allow listing are not meant for a backup directory, so errors are ignored.
        if self.bucket.entries(url).ok().and_then(|mut entries| entries.next()?.ok()).is_some() {
            let text = format!(
                "{url} is a directory, and an object of the same name would hide its contents on some stores; to add a \
                 backup to it, write {url}/"
            );
            return Err(io::Error::new(ErrorKind::AlreadyExists, text));
        }
        Ok(size)
    }

    fn is_outage(&self, error: &io::Error) -> bool {
        error.kind() == ErrorKind::Other || Kind::of(error) == Some(Kind::Misconfigured)
    }

    fn is_metered(&self) -> bool {
        true
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }
}

/// A stream, and the hash of the bytes that have passed through it.
struct Hashed<T> {
    stream: T,
    hash: Xxh3,
    bytes: u64,
}

impl<T> Hashed<T> {
    fn new(stream: T) -> Self {
        Self { stream, hash: Xxh3::new(), bytes: 0 }
    }
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        self.hash.update(&buffer[..length]);
        self.bytes += length as u64;
        Ok(length)
    }
}

#[derive(Clone)]
struct Unfinished {
    bucket: Bucket<'static>,
    url: String,
    /// The URL of the backup to replace.
    earlier: Option<String>,
    upload: Rc<RefCell<Hashed<Upload<'static>>>>,
}

impl Write for Unfinished {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Hashed { stream, hash, .. } = &mut *self.upload.borrow_mut();
        stream.write(bytes).inspect(|length| hash.update(&bytes[..*length]))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Draft for Unfinished {
    fn publish(self: Box<Self>, replaces: bool, verify: Verify<'_>) -> Result<(), BackupError> {
        let Hashed { stream: upload, hash: written, .. } = &mut *self.upload.borrow_mut();
        let completed = if replaces { upload.complete() } else { upload.complete_new() };
        completed.map_err(|error| BackupError::Io("write", error.into()))?;
        let unreadable = |error| BackupError::Io("verify", error);
        let mut stored =
            Hashed::new(self.bucket.read(&self.url, 0).map_err(|error| unreadable(error.into()))?);
        let verified = verify(&mut stored);
        if matches!(verified, Err(BackupError::Damaged(_))) {
            // If the deletion fails, a restore still detects the damage before it writes anything.
            let _ = self.bucket.delete(&self.url);
        }
        verified?;
        io::copy(&mut stored, &mut io::sink()).map_err(unreadable)?;
        // Not every store refuses to overwrite an object, so the verified backup may be another command's upload.
        if stored.hash.digest128() != written.digest128() {
            return Err(BackupError::Io("write", name_is_taken()));
        }
        let Some(earlier) = &self.earlier else { return Ok(()) };
        let copied = self.bucket.copy(&self.url, earlier, stored.bytes);
        if !copied.map_err(|error| BackupError::Io("write", error.into()))? {
            return Err(BackupError::Io("write", name_is_taken()));
        }
        // The next backup replaces a leftover.
        let _ = self.bucket.delete(&self.url);
        Ok(())
    }
}
