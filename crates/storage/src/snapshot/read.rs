//! Reading a snapshot, to restore from it or to send it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{self, CHUNK_HEADER, FOOTER, Summary};
use crate::disk::Disk;
use crate::error::StorageError;
use quorate_logic::raft::entry::SnapshotMark;

/// A complete snapshot, open for reading.
pub struct SnapshotReader {
    disk: Arc<dyn Disk>,
    mark: SnapshotMark,
    /// Offset and stored length of every chunk.
    chunks: Vec<(u64, usize)>,
}

impl SnapshotReader {
    pub(super) fn open(disk: Arc<dyn Disk>, mark: &SnapshotMark) -> Result<SnapshotReader, StorageError> {
        let mut reader = SnapshotReader { disk, mark: mark.clone(), chunks: Vec::new() };
        let header = format::encode_header(&mark.meta);
        let found = reader.bytes(0, header.len())?;
        if found != header {
            let reason = format!(
                "expected the header of {} at {}, found {}",
                mark.meta.shard,
                mark.meta.last,
                format::describe_header(&found)
            );
            return Err(reader.damaged(0, reason));
        }
        let mut summary = Summary::new(&header);
        let mut offset = header.len() as u64;
        loop {
            let head = reader.bytes(offset, CHUNK_HEADER)?;
            let Some(length) = format::chunk_length(&head) else { break };
            summary.add(&head);
            reader.chunks.push((offset, CHUNK_HEADER + length));
            offset += (CHUNK_HEADER + length) as u64;
        }
        let footer = reader.bytes(offset, FOOTER)?;
        if footer != summary.encode() || summary.digest() != mark.digest {
            let reason = format!("footer, chunks and the digest {:08x} in the log do not match", mark.digest);
            return Err(reader.damaged(offset, reason));
        }
        Ok(reader)
    }

    /// Returns the number of chunks, at least 1.
    pub fn chunk_count(&self) -> u32 {
        u32::try_from(self.chunks.len()).expect("chunks are numbered in 32 bits")
    }

    /// Reads and verifies the data of a chunk.
    ///
    /// # Errors
    /// `Damaged` if the chunk is invalid; `Gone` if the file was deleted; else `Failed`.
    ///
    /// # Panics
    /// If `number` is out of range.
    pub fn chunk(&self, number: u32) -> Result<Bytes, StorageError> {
        Ok(self.stored_chunk(number)?.slice(CHUNK_HEADER..))
    }

    /// Reads and verifies a chunk in its stored form, which a leader sends and
    /// [`super::SnapshotWriter::push_stored`] expects.
    ///
    /// # Errors
    /// As [`SnapshotReader::chunk`].
    ///
    /// # Panics
    /// If `number` is out of range.
    pub fn stored_chunk(&self, number: u32) -> Result<Bytes, StorageError> {
        let (offset, length) = self.chunks[number as usize];
        let stored = self.bytes(offset, length)?;
        match format::verify_chunk(&stored, number) {
            Ok(_) => Ok(Bytes::from(stored)),
            Err(reason) => Err(self.damaged(offset, format!("chunk {number}: {reason}"))),
        }
    }

    fn bytes(&self, offset: u64, length: usize) -> Result<Vec<u8>, StorageError> {
        let mut buffer = vec![0; length];
        match self.disk.read(&self.mark.name, offset, &mut buffer) {
            Ok(()) => Ok(buffer),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged(offset, "the file is truncated".to_owned()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(StorageError::Gone { file: self.mark.name.clone() })
            }
            Err(error) => Err(StorageError::of_read(&self.mark.name, offset, &error)),
        }
    }

    fn damaged(&self, offset: u64, reason: String) -> StorageError {
        StorageError::damaged(&self.mark.name, offset, reason)
    }
}
