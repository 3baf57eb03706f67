//! Backups in a bucket. A bucket has no rename, but an upload appears only when it is complete. It is verified then.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use quorate_buckets::{Bucket, Upload};

use super::medium::{Draft, Medium, Verify};
use crate::mapreduce::task::Control;
use crate::node::exit::{self, Failure};
use crate::node::maintenance::backup::{BackupError, Target};

pub(super) struct Objects(Bucket<'static>);

impl Objects {
    pub(super) fn open(url: &Path, control: Arc<Control>) -> Result<Objects, Failure> {
        // The message must not repeat the URL, which may be refused because it contains a secret.
        let bucket = Bucket::open(&url.to_string_lossy(), &[], move || !control.is_cancelled());
        bucket.map(Objects).map_err(|error| Failure::usage(format!("cannot use the object store: {error}")))
    }
}

impl Medium for Objects {
    fn claim(&self, _: &Path) -> Result<Option<File>, Failure> {
        Ok(None)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>> {
        Ok(self.0.list(&directory.to_string_lossy())?)
    }

    fn read(&self, file: &Path, offset: u64) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(self.0.read(&file.to_string_lossy(), offset)?))
    }

    fn create(&self, file: &Path) -> Result<(Target, Box<dyn Draft>), Failure> {
        let url = file.to_string_lossy().into_owned();
        let upload = self.0.create(&url).map_err(|error| self.failure("write", file, &error.into()))?;
        let draft = Unfinished { bucket: self.0.clone(), url, upload: Rc::new(RefCell::new(upload)) };
        Ok((Target::Stream(Box::new(draft.clone())), Box::new(draft)))
    }

    fn delete(&self, file: &Path) -> io::Result<()> {
        Ok(self.0.delete(&file.to_string_lossy()).map(drop)?)
    }

    fn failure(&self, action: &str, path: &Path, error: &io::Error) -> Failure {
        let code = match error.kind() {
            ErrorKind::PermissionDenied => exit::REFUSED,
            ErrorKind::NotFound | ErrorKind::InvalidInput => exit::USAGE,
            _ => exit::UNAVAILABLE,
        };
        Failure::new(code, format!("cannot {action} {}: {error}", path.display()))
    }

    fn is_outage(&self, error: &io::Error) -> bool {
        error.kind() == ErrorKind::Other
    }
}

#[derive(Clone)]
struct Unfinished {
    bucket: Bucket<'static>,
    url: String,
    upload: Rc<RefCell<Upload<'static>>>,
}

impl Write for Unfinished {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.upload.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Draft for Unfinished {
    fn publish(self: Box<Self>, verify: Verify<'_>) -> Result<(), BackupError> {
        self.upload.borrow_mut().complete().map_err(|error| BackupError::Io("write", error.into()))?;
        let stored =
            self.bucket.read(&self.url, 0).map_err(|error| BackupError::Io("verify", error.into()))?;
        let verified = verify(Box::new(stored));
        if matches!(verified, Err(BackupError::Damaged(_))) {
            // If it stays, a restore finds the damage before it writes.
            let _ = self.bucket.delete(&self.url);
        }
        verified
    }
}
