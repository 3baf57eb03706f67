//! Reads objects: as a stream, or a range at a time.

use std::future::ready;
use std::io::{self, Read};
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use futures_util::stream::{BoxStream, TryStreamExt as _};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore};

use crate::background::{self, Pending};
use crate::bucket::Bucket;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::retry::Work;

/// A range of an object.
#[non_exhaustive]
pub struct Chunk {
    /// The content of the range, truncated at the end of the object.
    pub bytes: Bytes,
    /// The version of the object that the bytes were read from.
    pub object: Entry,
}

impl<'a> Bucket<'a> {
    /// Reads an object from an offset. The reader fails if the object is replaced.
    pub fn read(&self, url: &str, offset: u64) -> Result<Download<'a>> {
        let source = Source { path: self.path(url)?, offset, found: None, body: None };
        let next = Ok(Some(source.start(self)?));
        let mut download = Download { bucket: self.clone(), chunk: Bytes::new(), next };
        download.advance()?;
        Ok(download)
    }

    /// Starts to fetch a range of an object; [`wait`](Self::wait) returns the result. `tag` is the ETag of the expected
    /// version. Not all servers check it, so the caller must compare it, too.
    pub fn fetch(&self, url: &str, range: Range<u64>, tag: Option<&str>) -> Result<Pending<Chunk>> {
        // A weak tag never matches in a condition.
        let if_match = tag.filter(|tag| !tag.starts_with("W/")).map(str::to_owned);
        self.start(Work::Query, url, move |client, path| {
            let range = range.clone();
            let options = GetOptions {
                range: Some(range.clone().into()),
                if_match: if_match.clone(),
                ..Default::default()
            };
            async move {
                let response = client.objects.get_opts(&path, options).await?;
                let object = Entry::from(response.meta.clone());
                let bytes = response.bytes().await?;
                if bytes.len() as u64 != range.end.min(object.size).saturating_sub(range.start) {
                    return Err(object_store::Error::Generic {
                        store: "read",
                        source: Error::truncated().into(),
                    });
                }
                Ok(Chunk { bytes, object })
            }
        })
    }
}

/// A streaming reader of an object. It prefetches the next chunk while the caller reads the current one.
pub struct Download<'a> {
    bucket: Bucket<'a>,
    chunk: Bytes,
    /// The request for the next chunk, or `None` at the end of the object. An error is kept, so that a later read does
    /// not mistake it for the end.
    next: Result<Option<Pending<(Source, Bytes)>>>,
}

impl Download<'_> {
    /// Returns the next bytes, which are empty at the end of the object.
    pub fn next_chunk(&mut self) -> Result<Bytes> {
        if self.chunk.is_empty() {
            self.advance()?;
        }
        Ok(std::mem::take(&mut self.chunk))
    }

    fn advance(&mut self) -> Result<()> {
        if let Ok(next) = &mut self.next
            && let Some(pending) = next.take()
        {
            self.next = self.bucket.wait(pending).and_then(|(source, chunk)| {
                let next = (!chunk.is_empty()).then(|| source.start(&self.bucket)).transpose()?;
                self.chunk = chunk;
                Ok(next)
            });
        }
        self.next.as_ref().map(drop).map_err(Error::clone)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.chunk = self.next_chunk()?;
        let length = self.chunk.len().min(buffer.len());
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

/// The unread rest of an object. Each response is read for as long as possible, because a request costs a round trip.
struct Source {
    path: Path,
    offset: u64,
    /// The ETag and the object size in the first response. Later responses must match them.
    found: Option<(Option<String>, u64)>,
    body: Option<BoxStream<'static, object_store::Result<Bytes>>>,
}

impl Source {
    /// Starts to receive the next chunk, which is empty at the end of the object.
    fn start(mut self, bucket: &Bucket<'_>) -> Result<Pending<(Self, Bytes)>> {
        let client = bucket.client.clone();
        let mut attempts = bucket.attempts(Work::Query);
        background::start(async move {
            loop {
                if let Some(chunk) = attempts.make(self.receive(&*client.objects)).await? {
                    return Ok((self, chunk?));
                }
            }
        })
    }

    /// Receives the next chunk. The outer error means that the request failed. The inner error means that the object
    /// was truncated or replaced.
    async fn receive(&mut self, store: &dyn ObjectStore) -> object_store::Result<Result<Bytes>> {
        let mut is_new = false;
        loop {
            if self.found.as_ref().is_some_and(|(_, size)| self.offset >= *size) {
                return Ok(Ok(Bytes::new()));
            }
            if let Some(mut body) = self.body.take() {
                if let Some(chunk) =
                    (&mut body).try_filter(|chunk| ready(!chunk.is_empty())).try_next().await?
                {
                    self.offset += chunk.len() as u64;
                    self.body = Some(body);
                    return Ok(Ok(chunk));
                }
                if is_new {
                    return Ok(Err(Error::truncated()));
                }
            }
            let range = (self.offset > 0).then_some(GetRange::Offset(self.offset));
            let response = store.get_opts(&self.path, GetOptions { range, ..GetOptions::default() }).await?;
            let version = (response.meta.e_tag.clone(), response.meta.size);
            if *self.found.get_or_insert_with(|| version.clone()) != version {
                return Ok(Err(Error::replaced()));
            }
            self.body = Some(response.into_stream());
            is_new = true;
        }
    }
}
