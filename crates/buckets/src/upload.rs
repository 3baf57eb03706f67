//! Multipart uploads: the individual steps, which different processes may perform, and a writer that performs them all.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::PutMode;
use object_store::multipart::{MultipartStore, PartId};
use xxhash_rust::xxh3::Xxh3;

use crate::background::Pending;
use crate::bucket::Bucket;
use crate::clients::Service;
use crate::error::{Error, Kind, Result};
use crate::retry::{Patience, Work};

/// The size of the parts of an [`Upload`]. Some stores require equal sizes.
const PART_BYTES: usize = 16 << 20;
pub(crate) const MAX_PARTS: usize = 10_000;
/// How long an abandoned upload waits for the store to abort it.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

impl<'a> Bucket<'a> {
    /// Returns a writer for a new object. The object appears only when the writer is completed.
    pub fn create(&self, url: &str) -> Result<Upload<'a>> {
        self.create_in_parts(url, PART_BYTES)
    }

    pub(crate) fn create_in_parts(&self, url: &str, part_bytes: usize) -> Result<Upload<'a>> {
        Ok(Upload {
            id: Some(self.begin(url)?),
            bucket: self.clone(),
            url: url.to_owned(),
            part_bytes,
            buffer: Vec::with_capacity(part_bytes),
            sending: None,
            tags: Vec::new(),
            size: 0,
            hash: Box::default(),
        })
    }

    /// Begins a multipart upload, and returns its ID. Any process can continue it.
    pub fn begin(&self, url: &str) -> Result<String> {
        let store = self.uploads()?;
        self.call(Work::Query, url, move |_, path| {
            let store = store.clone();
            async move { store.create_multipart(&path).await }
        })
    }

    /// Starts to add a part to an upload. [`wait`](Self::wait) returns its tag.
    pub fn add(&self, url: &str, upload: &str, index: usize, part: Bytes) -> Result<Pending<String>> {
        let shared = (self.uploads()?, upload.to_owned(), part);
        self.start(Work::Part, url, move |_, path| {
            let (store, upload, part) = shared.clone();
            async move { Ok(store.put_part(&path, &upload, index, part.into()).await?.content_id) }
        })
    }

    /// Completes a multipart upload, so that its object appears.
    ///
    /// Fails with [`Kind::Ended`] if the upload has expired, was aborted or was already completed. This very call may
    /// have completed it, in an attempt whose reply was lost.
    pub fn complete(&self, url: &str, upload: &str, tags: &[String]) -> Result<()> {
        self.complete_as(Work::Assembly, url, upload, tags)
    }

    fn complete_as(&self, work: Work, url: &str, upload: &str, tags: &[String]) -> Result<()> {
        if tags.is_empty() && self.client.service == Service::Google {
            // Google Cloud has no empty uploads. `object_store` also aborts and puts, but could not retry the put
            // alone.
            self.abort_open(url, upload)?;
            return self.put(url, Bytes::new());
        }
        let parts: Vec<PartId> = tags.iter().map(|tag| PartId { content_id: tag.clone() }).collect();
        let shared = (self.uploads()?, upload.to_owned(), parts);
        self.call(work, url, move |_, path| {
            let (store, upload, parts) = shared.clone();
            async move { store.complete_multipart(&path, &upload, parts).await.map(drop) }
        })
    }

    /// Aborts an upload, unless it has already ended.
    pub fn abort(&self, url: &str, upload: &str) -> Result<()> {
        match self.abort_open(url, upload) {
            Err(error) if matches!(error.kind(), Kind::Ended | Kind::NotFound) => Ok(()),
            aborted => aborted,
        }
    }

    fn abort_open(&self, url: &str, upload: &str) -> Result<()> {
        let shared = (self.uploads()?, upload.to_owned());
        self.call(Work::Query, url, move |_, path| {
            let (store, upload) = shared.clone();
            async move { store.abort_multipart(&path, &upload).await }
        })
    }

    fn uploads(&self) -> Result<Arc<dyn MultipartStore>> {
        let unsupported = || Error::invalid("this kind of store takes no uploads; use s3://, gs:// or az://");
        self.client.uploads.clone().ok_or_else(unsupported)
    }
}

/// A writer of one object. It keeps two parts in memory, and sends one while the other is filled. Dropping the writer
/// before completion aborts the upload.
pub struct Upload<'a> {
    bucket: Bucket<'a>,
    url: String,
    /// The ID of the multipart upload, or `None` once the upload has ended.
    id: Option<String>,
    part_bytes: usize,
    buffer: Vec<u8>,
    sending: Option<Pending<String>>,
    tags: Vec<String>,
    /// The size and the hash of all that was written, which identify the object if a reply is lost.
    size: u64,
    hash: Box<Xxh3>,
}

impl Upload<'_> {
    /// Sends the buffered data and completes the upload, replacing any existing object.
    ///
    /// If the store says that the upload has ended, a reply may have been lost. The object is then read back, and the
    /// call succeeds if it has the content that was written. After [`Kind::Unavailable`], the object may appear
    /// nevertheless, but only as a whole.
    pub fn complete(&mut self) -> Result<()> {
        self.finish(false)
    }

    /// Like [`complete`](Self::complete), but fails with [`Kind::AlreadyExists`] if an object with another content has
    /// the name.
    ///
    /// This checks that the object does not exist, and then sends a conditional completion. If the store refuses or
    /// ignores the condition, an object that appears between these two requests is replaced. Google Cloud supports the
    /// condition only for objects of one part.
    pub fn complete_new(&mut self) -> Result<()> {
        self.finish(true)
    }

    fn finish(&mut self, only_new: bool) -> Result<()> {
        let published = self.publish(only_new);
        self.abort();
        let Err(error) = published else { return Ok(()) };
        if !matches!(error.kind(), Kind::Ended | Kind::AlreadyExists | Kind::NotFound | Kind::Refused) {
            return Err(error);
        }
        match self.is_stored() {
            Ok(Some(true)) => Ok(()),
            Ok(Some(false)) if only_new => Err(Error::exists()),
            Err(unknown) if !unknown.kind().is_refusal() => Err(unknown),
            _ => Err(error),
        }
    }

    fn publish(&mut self, only_new: bool) -> Result<()> {
        let is_one_part = self.size == self.buffer.len() as u64;
        if only_new && is_one_part && self.bucket.client.service == Service::Google {
            let content = Bytes::from(std::mem::take(&mut self.buffer));
            return self.bucket.call(Work::Creation, &self.url, move |client, path| {
                let content = content.clone().into();
                async move { client.objects.put_opts(&path, content, PutMode::Create.into()).await.map(drop) }
            });
        }
        if !self.buffer.is_empty() {
            self.send()?;
        }
        self.await_part()?;
        if only_new {
            match self.bucket.size(&self.url) {
                Ok(Some(_)) => return Err(Error::exists()),
                Err(error) if !error.kind().is_refusal() => return Err(error),
                _ => {}
            }
        }
        let work = if only_new { Work::Creation } else { Work::Assembly };
        self.bucket.complete_as(work, &self.url, self.id()?, &self.tags)?;
        self.id = None;
        Ok(())
    }

    /// Returns whether the stored object has the content that was written, or `None` if the object does not exist.
    fn is_stored(&self) -> Result<Option<bool>> {
        let size = self.bucket.size(&self.url)?;
        if size != Some(self.size) {
            return Ok(size.map(|_| false));
        }
        let mut download = self.bucket.read(&self.url, 0)?;
        let mut hash = Xxh3::new();
        loop {
            let chunk = download.next_chunk()?;
            if chunk.is_empty() {
                return Ok(Some(hash.digest128() == self.hash.digest128()));
            }
            hash.update(&chunk);
        }
    }

    /// Buffers as many bytes as fit in the current part, and returns their number.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> Result<usize> {
        if self.buffer.len() == self.part_bytes {
            self.send()?;
        }
        let taken = &bytes[..bytes.len().min(self.part_bytes - self.buffer.len())];
        self.buffer.extend_from_slice(taken);
        self.hash.update(taken);
        self.size += taken.len() as u64;
        Ok(taken.len())
    }

    fn id(&self) -> Result<&str> {
        self.id.as_deref().ok_or_else(|| Error::new(Kind::Ended, "the upload has already ended"))
    }

    fn send(&mut self) -> Result<()> {
        self.await_part()?;
        if self.tags.len() == MAX_PARTS {
            let limit_gib = (MAX_PARTS * (self.part_bytes >> 20)) >> 10;
            return Err(Error::invalid(format!(
                "an object has at most {limit_gib} GiB; write to a file instead"
            )));
        }
        let full = std::mem::replace(&mut self.buffer, Vec::with_capacity(self.part_bytes));
        self.sending = Some(self.bucket.add(&self.url, self.id()?, self.tags.len(), full.into())?);
        Ok(())
    }

    fn await_part(&mut self) -> Result<()> {
        let Some(pending) = self.sending.take() else { return Ok(()) };
        // Without this part, the object must never appear.
        let tag = self.bucket.wait(pending).inspect_err(|_| self.abort())?;
        self.tags.push(tag);
        Ok(())
    }

    /// Aborts the upload, and ignores a failure: leftover parts cost money, but are never mistaken for an object.
    fn abort(&mut self) {
        self.sending = None;
        let Some(id) = self.id.take() else { return };
        let patience = Patience { total: Some(ABORT_TIMEOUT), ..self.bucket.patience };
        // The caller may be giving up because it was cancelled, which must not end this wait.
        let bucket = Bucket { client: self.bucket.client.clone(), patience, proceed: Arc::new(|| true) };
        let _ = bucket.abort(&self.url, &id);
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.take(bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.abort();
    }
}
