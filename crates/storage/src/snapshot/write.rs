//! Writing snapshot files.

use std::time::{Duration, Instant};

use super::format::{self, MAX_CHUNK, Summary};
use super::{SnapshotStore, complete_name, stem};
use crate::error::StorageError;
use crate::real::DIRECT_ALIGN;
use crate::segment::discard;
use quorate_logic::raft::entry::{SnapshotMark, SnapshotMeta};

/// The bytes that are made durable at a time. One large sync at the end would delay the log by a tenth of a second.
const PIECE_BYTES: usize = 1 << 20;

/// A chunk takes longer while the processors or the disk are busy, and then so does the pause after it.
const PAUSE_PER_WORK: u32 = 2;
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// A snapshot file that grows chunk by chunk. Dropping it before it is finished deletes the file.
pub struct SnapshotWriter {
    store: SnapshotStore,
    meta: SnapshotMeta,
    /// The temporary file name.
    name: String,
    /// Whether the file has its final name.
    published: bool,
    /// The bytes that are in the file.
    offset: u64,
    /// The bytes that follow them.
    piece: Piece,
    /// A received snapshot is loaded next. Most others are replaced unread, so they bypass the page cache.
    stays_cached: bool,
    /// Covers the header and all stored chunks.
    summary: Summary,
    /// Factor by which the configured write rate may be exceeded.
    urgency: f64,
    /// The earliest time at which the rate permits the bytes written so far.
    due: Instant,
    /// When the last pause ended.
    resumed: Instant,
}

/// A buffer for [`PIECE_BYTES`] that is aligned for a direct write.
struct Piece {
    memory: Vec<u8>,
    start: usize,
}

impl Piece {
    fn new() -> Piece {
        let mut memory: Vec<u8> = Vec::with_capacity(DIRECT_ALIGN + PIECE_BYTES);
        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(DIRECT_ALIGN) - address;
        memory.resize(start, 0);
        Piece { memory, start }
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[self.start..]
    }

    /// Appends as much as fits, and returns the rest.
    fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (taken, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.bytes().len()));
        self.memory.extend_from_slice(taken);
        rest
    }

    fn clear(&mut self) {
        self.memory.truncate(self.start);
    }
}

impl SnapshotWriter {
    /// Creates the file with its header.
    pub(super) fn create(
        store: SnapshotStore,
        meta: SnapshotMeta,
        is_received: bool,
    ) -> Result<SnapshotWriter, StorageError> {
        let extension = if is_received { "part" } else { "tmp" };
        let disk = store.disk.clone();
        let name = format!("{}.{extension}", stem(&meta));
        // The file of an earlier attempt may still be there if it could not be deleted.
        if disk.size(&name).is_ok() {
            discard(&*disk, &name)?;
        }
        let header = format::encode_header(&meta);
        disk.create(&name)
            .map_err(|error| StorageError::of_write("create", &name, header.len() as u64, &error))?;
        let mut writer = SnapshotWriter {
            store,
            meta,
            name,
            published: false,
            offset: 0,
            piece: Piece::new(),
            stays_cached: is_received,
            summary: Summary::new(&header),
            urgency: 1.0,
            due: Instant::now(),
            resumed: Instant::now(),
        };
        writer.write(&[&header])?;
        Ok(writer)
    }

    /// Appends a chunk.
    ///
    /// # Errors
    /// `Full` if there is not enough space: abandon this snapshot, the log is not affected. Else `Failed`.
    ///
    /// # Panics
    /// If the chunk is larger than 64 MiB.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        assert!(chunk.len() <= MAX_CHUNK, "a snapshot chunk must be at most 64 MiB");
        let header = format::encode_chunk_header(self.summary.count, chunk);
        let result = self.write(&[&header, chunk]).map(|()| self.summary.add(&header));
        self.keep_to_rate(chunk.len());
        result
    }

    /// Appends a chunk that another node has read by [`super::SnapshotReader::stored_chunk`].
    ///
    /// # Errors
    /// `Refused` if it is damaged or not the next chunk, and `Full` if there is no space. Else `Failed`.
    pub fn push_stored(&mut self, stored: &[u8]) -> Result<(), StorageError> {
        let number = self.summary.count;
        // The checksum is that of the sender's file, so this also finds damage on its disk.
        if let Err(reason) = format::verify_chunk(stored, number) {
            return Err(StorageError::Refused(format!("refused chunk {number} of {}: {reason}", self.name)));
        }
        self.write(&[stored])?;
        self.summary.add(stored);
        Ok(())
    }

    fn write(&mut self, parts: &[&[u8]]) -> Result<(), StorageError> {
        let unwritten = self.piece.bytes().len() + parts.iter().map(|part| part.len()).sum::<usize>();
        self.store.ensure_space(&self.name, unwritten as u64)?;
        parts.iter().try_for_each(|part| self.append(part))
    }

    fn append(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            bytes = self.piece.fill(bytes);
            if self.piece.bytes().len() == PIECE_BYTES {
                self.write_piece()?;
            }
        }
        Ok(())
    }

    fn write_piece(&mut self) -> Result<(), StorageError> {
        let (disk, name, bytes) = (&self.store.disk, &self.name, self.piece.bytes());
        let written = if self.stays_cached {
            disk.write(name, self.offset, bytes).and_then(|()| disk.sync(name))
        } else {
            // A file system without direct writes has used the cache.
            disk.write_durable(name, self.offset, bytes).and_then(|()| disk.evict(name))
        };
        written.map_err(|error| StorageError::of_write("write", name, bytes.len() as u64, &error))?;
        self.offset += bytes.len() as u64;
        self.piece.clear();
        Ok(())
    }

    /// Allows writing `urgency` times faster than the configured rate, but never slower.
    pub fn set_urgency(&mut self, urgency: f64) {
        self.urgency = urgency.max(1.0);
    }

    /// Sleeps while the file is ahead of the permitted rate, and long enough to leave a busy machine to the log.
    fn keep_to_rate(&mut self, written: usize) {
        if let Some(rate) = self.store.bytes_per_second {
            let allowed = rate.max(1) as f64 * self.urgency;
            self.due += Duration::from_secs_f64(written as f64 / allowed);
            let least =
                (PAUSE_PER_WORK * self.resumed.elapsed()).min(MAX_PAUSE).div_f64(self.urgency.powi(2));
            std::thread::sleep(self.due.saturating_duration_since(Instant::now()).max(least));
            self.resumed = Instant::now();
        }
    }

    /// Completes the file, makes it durable, and gives it its final name. A snapshot without chunks gets an empty one,
    /// so that there is always a last chunk to send.
    ///
    /// # Errors
    /// As [`SnapshotWriter::push`].
    pub fn finish(mut self) -> Result<SnapshotMark, StorageError> {
        if self.summary.count == 0 {
            self.push(&[])?;
        }
        self.write(&[&self.summary.encode()])?;
        let disk = &self.store.disk;
        let rest = self.piece.bytes();
        disk.write(&self.name, self.offset, rest)
            .map_err(|error| StorageError::of_write("write", &self.name, rest.len() as u64, &error))?;
        let digest = self.summary.digest();
        let name = complete_name(&self.meta, digest);
        // The contents are durable before the name, and the name before the log refers to it. So no crash leaves a
        // snapshot that the log names incomplete or missing.
        disk.sync(&self.name).map_err(|error| StorageError::failed("sync", &self.name, &error))?;
        disk.rename(&self.name, &name).map_err(|error| StorageError::failed("rename", &self.name, &error))?;
        self.published = true;
        disk.sync_dir().map_err(|error| StorageError::failed("sync", "the snapshot directory", &error))?;
        self.store.damage.lock().retain(|_, (damaged, _)| *damaged != name);
        Ok(SnapshotMark { meta: self.meta.clone(), name, digest })
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.published
            && let Err(error) = discard(&*self.store.disk, &self.name)
        {
            tracing::warn!(name = self.name, %error,
                "cannot delete an unfinished snapshot until the next start");
        }
    }
}
