//! Backups in a bucket. A bucket has no rename, but an upload appears only when it is complete. So a backup is verified
//! after it has its final name. One that replaces another is verified under a temporary name, and then copied.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use quorate_buckets::{Bucket, Upload};
use xxhash_rust::xxh3::Xxh3;

use super::medium::{Draft, Medium, Verify, name_is_taken};
use crate::maintenance::backup::{BackupError, Target};
use crate::maintenance::publish::UNFINISHED;
use crate::mapreduce::task::Control;
use crate::node::exit::{self, Failure};

pub(super) struct Objects(pub Bucket<'static>);

impl Objects {
    pub(super) fn open(url: &Path, control: Arc<Control>) -> Result<Objects, Failure> {
        // The message must not repeat the URL, which may be refused because it contains a secret.
        let bucket = Bucket::open(&url.to_string_lossy(), &[], move || !control.is_cancelled());
        bucket.map(Objects).map_err(|error| Failure::usage(format!("cannot use the object store: {error}")))
    }

    /// Returns the size of an object. A refusal counts as "no such object": credentials for a prefix need not cover the
    /// prefix's own name, and credentials for writing need not allow this request.
    fn size(&self, url: &str) -> io::Result<Option<u64>> {
        match self.0.size(url).map_err(io::Error::from) {
            Err(error) if !self.is_outage(&error) => Ok(None),
            size => size,
        }
    }
}

impl Medium for Objects {
    fn claim(&self, _: &Path) -> Result<Option<File>, Failure> {
        Ok(None)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>> {
        let directory = directory.to_string_lossy();
        let files = self.0.list(&directory)?;
        let name = directory.trim_end_matches('/');
        let is_bucket = name.matches('/').count() == 2;
        if files.is_empty() && !is_bucket && self.size(name)?.is_some_and(|size| size > 0) {
            let text = format!(
                "{name} is an object, and MinIO then lists nothing below {name}/; move that object to another name"
            );
            return Err(io::Error::new(ErrorKind::AlreadyExists, text));
        }
        Ok(files)
    }

    fn read(&self, file: &Path, offset: u64) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(self.0.read(&file.to_string_lossy(), offset)?))
    }

    fn check_name(&self, file: &Path) -> Result<Option<u64>, Failure> {
        let url = file.to_string_lossy();
        let size = self.size(&url).map_err(|error| self.failure("write", file, &error))?;
        // Credentials that do not allow listing are not meant for a backup directory, so errors are ignored.
        let first_below = self.0.entries(&url).ok().and_then(|mut entries| entries.next()?.ok());
        if first_below.is_some() {
            let text = format!(
                "{url} is a directory, and an object of the same name would hide its contents on some stores; to add a \
                 backup to it, write {url}/"
            );
            return Err(Failure::new(exit::REFUSED, text));
        }
        Ok(size)
    }

    fn create(&self, file: &Path, has_earlier: bool) -> Result<(Target, Box<dyn Draft>), Failure> {
        let name = file.to_string_lossy().into_owned();
        let (url, earlier) =
            if has_earlier { (format!("{name}.{UNFINISHED}"), Some(name)) } else { (name, None) };
        let upload = self.0.create(&url).map_err(|error| self.failure("write", file, &error.into()))?;
        let draft = Unfinished {
            bucket: self.0.clone(),
            url,
            earlier,
            upload: Rc::new(RefCell::new(Hashed::new(upload))),
        };
        Ok((Target::Stream(Box::new(draft.clone())), Box::new(draft)))
    }

    fn delete(&self, file: &Path) -> io::Result<bool> {
        Ok(self.0.delete(&file.to_string_lossy())?.keeps_version)
    }

    fn failure(&self, action: &str, path: &Path, error: &io::Error) -> Failure {
        let code = match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::AlreadyExists => exit::REFUSED,
            ErrorKind::NotFound | ErrorKind::InvalidInput => exit::USAGE,
            _ => exit::UNAVAILABLE,
        };
        Failure::new(code, format!("cannot {action} {}: {error}", path.display()))
    }

    fn is_outage(&self, error: &io::Error) -> bool {
        error.kind() == ErrorKind::Other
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
            return Err(name_is_taken());
        }
        let Some(earlier) = &self.earlier else { return Ok(()) };
        let copied = self.bucket.copy(&self.url, earlier, stored.bytes);
        if !copied.map_err(|error| BackupError::Io("write", error.into()))? {
            return Err(name_is_taken());
        }
        // The next backup replaces a leftover.
        let _ = self.bucket.delete(&self.url);
        Ok(())
    }
}
