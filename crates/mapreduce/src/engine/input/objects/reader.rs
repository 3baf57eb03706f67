//! Reads an object with one request for each chunk.
//!
//! This does not keep a connection open while a task processes the data, which may take minutes. The next chunk is
//! fetched while the current one is read.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use quorate_buckets::{Bucket, Chunk, Entry, Pending};

use super::{failure, open_bucket, replaced, version};
use crate::engine::task::Control;
use crate::logic::split::{Compression, FileRange};

/// The size of a chunk in bytes.
const CHUNK_BYTES: u64 = 2 << 20;
/// The size of requests after the end of a split, where its last line may end, in bytes.
const OVERRUN_BYTES: u64 = 64 << 10;

/// The memory of a reader in bytes: the current chunk and the next one.
pub(in crate::engine::input) const MEMORY: usize = 2 * CHUNK_BYTES as usize;

/// Reads an object from an offset.
pub(super) struct Reader<'a> {
    bucket: Bucket<'a>,
    /// With the URL as the user wrote it, and the version when the job was planned.
    range: FileRange,
    /// The unread part of the current chunk.
    chunk: Bytes,
    /// The offset and the request of the next chunk.
    prefetched: Option<(u64, Pending<Chunk>)>,
    /// The offset of the next request.
    next_offset: u64,
    /// The end of the range that the caller will probably read.
    end: u64,
    /// The version of the object at the first request.
    version: Option<Entry>,
}

impl<'a> Reader<'a> {
    /// Creates a reader that begins one byte before a range, or at the start of the object.
    pub(super) fn new(range: &FileRange, control: &'a Control) -> io::Result<Self> {
        let end = match range.compression {
            Compression::Plain => range.offset.saturating_add(range.length),
            _ => u64::MAX,
        };
        Ok(Self {
            bucket: open_bucket(&range.file, control).map_err(io::Error::other)?.0,
            range: range.clone(),
            chunk: Bytes::new(),
            prefetched: None,
            next_offset: range.offset.saturating_sub(1),
            end,
            version: None,
        })
    }

    /// Returns the next chunk, which is empty at the end of the object.
    fn advance(&mut self) -> io::Result<Bytes> {
        if self.prefetched.is_none() {
            self.prefetched = self.request_next()?;
        }
        let Some((offset, pending)) = self.prefetched.take() else { return Ok(Bytes::new()) };
        let chunk = self
            .bucket
            .wait(pending)
            .map_err(|error| io::Error::other(failure(&self.action(offset), &error)))?;
        let is_expected = match &self.version {
            Some(version) => *version == chunk.object,
            None => self.is_planned(&chunk.object),
        };
        if !is_expected {
            return Err(io::Error::other(replaced(&self.action(offset))));
        }
        self.version.get_or_insert_with(|| chunk.object.clone());
        self.next_offset = self.next_offset.min(chunk.object.size);
        if self.next_offset < self.end {
            self.prefetched = self.request_next()?;
        }
        Ok(chunk.bytes)
    }

    /// Returns whether this can be the version with which the job was planned.
    fn is_planned(&self, found: &Entry) -> bool {
        let planned = self.range.version;
        let found = version(found.tag.as_deref(), found.size);
        let lacks_tag = planned.fingerprint == 0 || found.fingerprint == 0;
        if lacks_tag { planned.size == found.size } else { planned == found }
    }

    /// Requests the next chunk. Returns `None` at the end of the object.
    fn request_next(&mut self) -> io::Result<Option<(u64, Pending<Chunk>)>> {
        let start = self.next_offset;
        let size = self.version.as_ref().map_or(u64::MAX, |version| version.size);
        if start >= size {
            return Ok(None);
        }
        let length = match self.end.saturating_add(OVERRUN_BYTES).saturating_sub(start) {
            0 => OVERRUN_BYTES,
            remaining => remaining.min(CHUNK_BYTES),
        };
        self.next_offset = (start + length).min(size);
        let tag = self.version.as_ref().and_then(|version| version.tag.as_deref());
        let pending = self.bucket.fetch(&self.range.file, start..self.next_offset, tag);
        let pending = pending.map_err(|error| io::Error::other(failure(&self.action(start), &error)))?;
        Ok(Some((start, pending)))
    }

    fn action(&self, offset: u64) -> String {
        format!("read {} at byte {offset}", self.range.file)
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && !buffer.is_empty() {
            self.chunk = self.advance()?;
        }
        let length = self.chunk.len().min(buffer.len());
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
