//! Writing snapshot files.

use std::time::{Duration, Instant};

use super::format::{self, MAX_CHUNK, Summary};
use super::{SnapshotStore, complete_name, stem};
use crate::error::StorageError;
use crate::segment::discard;
use quorate_logic::raft::entry::{SnapshotMark, SnapshotMeta};

/// Bytes to write between syncs. One large sync at the end would delay the log by a tenth of a second.
const SYNC_EVERY: u64 = 1 << 20;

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
    offset: u64,
    unsynced: u64,
    /// A received snapshot is loaded next. Most others are replaced unread, and it takes less time to use a few pages
    /// of the cache again and again than to get new ones for all of the file.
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
        let offset = header.len() as u64;
        let of_write = |error| StorageError::of_write("create", &name, offset, &error);
        disk.create(&name).map_err(of_write)?;
        let writer = SnapshotWriter {
            store,
            meta,
            name: name.clone(),
            published: false,
            offset,
            unsynced: 0,
            stays_cached: is_received,
            summary: Summary::new(&header),
            urgency: 1.0,
            due: Instant::now(),
            resumed: Instant::now(),
        };
        disk.write(&name, 0, &header).map_err(of_write)?;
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
        let result = self.write(&header).and_then(|()| self.write(chunk)).map(|()| self.summary.add(&header));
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
        self.write(stored)?;
        self.summary.add(stored);
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.store.ensure_space(&self.name, bytes.len() as u64)?;
        let of_write = |error| StorageError::of_write("write", &self.name, bytes.len() as u64, &error);
        self.store.disk.write(&self.name, self.offset, bytes).map_err(of_write)?;
        self.offset += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_EVERY {
            self.store.disk.sync(&self.name).map_err(of_write)?;
            self.unsynced = 0;
            if !self.stays_cached {
                self.store.disk.evict(&self.name).map_err(of_write)?;
            }
        }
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
        self.write(&self.summary.encode())?;
        let disk = &self.store.disk;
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
            tracing::warn!(target: "quorate::storage::snapshot::write", name = self.name, %error,
                "cannot delete an unfinished snapshot until the next start");
        }
    }
}
