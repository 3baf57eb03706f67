//! Copies an object within its bucket.

use std::time::{Duration, Instant};

use bytes::Buf as _;
use object_store::ObjectStoreExt as _;

use crate::bucket::Bucket;
use crate::clients::Service;
use crate::error::{Error, Kind, Result};
use crate::retry::Work;
use crate::transport::reply_header;
use crate::upload::MAX_PARTS;

/// The largest object that S3 copies with one request.
const MAX_S3_COPY_BYTES: u64 = 5 << 30;
/// The part size of a copy that passes through this process. Two parts are in memory. Huge objects have larger parts.
const PART_BYTES: u64 = 8 << 20;
/// The interval at which Azure is polled for the status of a background copy.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Bucket<'_> {
    /// Replaces `to` with a copy of `from`, which must have this size. Returns false if `from` does not exist.
    ///
    /// The store makes a server-side copy if it can. Otherwise, or if the copy has the wrong size, the content passes
    /// through this process. The replacement is atomic, with two exceptions in which `to` is empty for a while: a
    /// server may mistake the copy request for an empty write, and Azure may copy in the background.
    pub fn copy(&self, from: &str, to: &str, size: u64) -> Result<bool> {
        let Some(found) = self.size(from)? else { return Ok(false) };
        if found != size {
            let text = format!("{from} has {found} bytes instead of {size}; write it again");
            return Err(Error::new(Kind::Replaced, text));
        }
        let is_s3 = matches!(self.client.service, Service::S3 | Service::S3Express);
        if size > 0 && !(is_s3 && size > MAX_S3_COPY_BYTES) && self.copy_in_store(from, to)? == Some(size) {
            return Ok(true);
        }
        match self.copy_through(from, to, size) {
            Err(error) if error.kind() == Kind::NotFound && self.size(from)?.is_none() => Ok(false),
            copied => copied.map(|()| true),
        }
    }

    /// Returns the size of the copy, if the store has made one.
    fn copy_in_store(&self, from: &str, to: &str) -> Result<Option<u64>> {
        let source = self.path(from)?;
        let begun = self.call(Work::Assembly, to, move |client, path| {
            let source = source.clone();
            async move { client.objects.copy(&source, &path).await }
        });
        let is_refused = match begun {
            Err(error) if !error.kind().is_refusal() => return Err(error),
            begun => begun.is_err(),
        };
        // Azure refuses all writes while an earlier attempt is still copying, so even a refusal must wait for that.
        if is_refused && self.client.service != Service::Azure {
            return Ok(None);
        }
        Ok(self.await_copy(to)?.filter(|_| !is_refused))
    }

    /// Waits until no copy to an object is in progress, and returns the object's size. Returns `None` if the last copy
    /// failed, or if the store refuses the query.
    fn await_copy(&self, url: &str) -> Result<Option<u64>> {
        let mut last_progress = (String::new(), Instant::now());
        loop {
            let head = self.call(Work::Query, url, |client, path| async move {
                let size = client.objects.head(&path).await?.size;
                Ok((size, reply_header("x-ms-copy-status"), reply_header("x-ms-copy-progress")))
            });
            let (size, status, progress) = match head {
                Err(error) if error.kind().is_refusal() => return Ok(None),
                head => head?,
            };
            if status != "pending" {
                return Ok(["", "success"].contains(&status.as_str()).then_some(size));
            }
            if progress != last_progress.0 {
                last_progress = (progress, Instant::now());
            } else if last_progress.1.elapsed() > self.patience.long_silence {
                return Err(Error::new(Kind::Unavailable, "the store makes no progress with the copy"));
            }
            std::thread::sleep(POLL_INTERVAL);
            if !(self.proceed)() {
                return Err(Error::cancelled());
            }
        }
    }

    fn copy_through(&self, from: &str, to: &str, size: u64) -> Result<()> {
        let mut download = self.read(from, 0)?;
        // A small object needs no multipart upload, which would stay open if this process is killed.
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS as u64)) as usize;
        let mut upload = (size > PART_BYTES).then(|| self.create_in_parts(to, part_bytes)).transpose()?;
        let mut small = Vec::new();
        let mut missing = size;
        loop {
            let mut chunk = download.next_chunk()?;
            if chunk.is_empty() {
                break;
            }
            missing = missing.checked_sub(chunk.len() as u64).ok_or_else(Error::replaced)?;
            match &mut upload {
                Some(upload) => {
                    while !chunk.is_empty() {
                        let taken = upload.take(&chunk)?;
                        chunk.advance(taken);
                    }
                }
                None => small.extend_from_slice(&chunk),
            }
            // Check for cancellation here: requests check only while they wait, and a fast store causes no wait.
            if !(self.proceed)() {
                return Err(Error::cancelled());
            }
        }
        match upload {
            _ if missing > 0 => Err(Error::replaced()),
            Some(mut upload) => upload.complete(),
            None => self.put(to, small.into()),
        }
    }
}
