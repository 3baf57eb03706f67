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
/// The size of the parts of a copy through this process, two of which are in memory. Huge objects have larger ones.
const PART_BYTES: u64 = 8 << 20;
/// The interval at which Azure is asked about a copy that it has only begun.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Bucket<'_> {
    /// Replaces an object by a copy of another one, which must have this size. Returns false if that does not exist.
    ///
    /// The store makes the copy if it can. Otherwise, or if the result has another size, the content passes through
    /// this process. The object is replaced at once, except by a server that takes the request for an empty write, and
    /// while Azure copies in the background. It is empty for a while then.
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

    /// Returns the size of an object once no copy to it is in progress, unless the last one has failed.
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
        // A small object needs no upload, which would stay open if this process is killed.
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
            // Only a wait would ask, and a fast store causes none.
            if !(self.proceed)() {
                return Err(Error::cancelled());
            }
        }
        match upload {
            _ if missing > 0 => Err(Error::replaced()),
            Some(mut upload) => upload.complete(),
            None => self.put_as(Work::Part, to, small.into()),
        }
    }
}
