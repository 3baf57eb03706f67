//! The file format of sorted pairs: map output, and runs that were spilled to disk.
//!
//! ```text
//! file    blocks of partition 0 | blocks of partition 1 | ... | index | CRC-32 u32 of the index | partitions u32 |
//!         "QMRFILE1"
//! index   for each partition: offset u64 | length u64 | pairs u64 | raw bytes u64 | longest block u64
//! ```

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3Default;

use super::block::{BLOCK, BlockBuilder, HEADER, MAX_BLOCK, corrupt};
use super::disk_reserve::Meter;
use super::groups::Pairs;
use crate::logic::extent::Extent;
use crate::logic::failure::TaskFailure;
use crate::logic::job::MAX_REDUCERS;

const MAGIC: &[u8; 8] = b"QMRFILE1";
const ENTRY_BYTES: usize = 40;
const TRAILER_BYTES: usize = 16;

/// The extents of all partitions, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index(pub Vec<Extent>);

/// One partition of a map output, or of a temporary file of a task.
#[derive(Clone, Debug)]
pub struct Source {
    /// The map task, which is repeated if its output cannot be read. `None`: the file is temporary.
    pub map: Option<u32>,
    /// The file.
    pub path: PathBuf,
    /// The position of the partition in the file.
    pub extent: Extent,
}

impl Index {
    /// Reads the index from the end of a file.
    ///
    /// # Errors
    /// If the file cannot be read, or is incomplete or damaged.
    pub fn read(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let from_end = |bytes| length.checked_sub(bytes).ok_or_else(|| corrupt("the file is too short"));
        let mut trailer = [0; TRAILER_BYTES];
        file.read_exact_at(&mut trailer, from_end(TRAILER_BYTES as u64)?)?;
        let partitions = u32::from_le_bytes(trailer[4..8].try_into().expect("four bytes"));
        if &trailer[8..] != MAGIC || partitions > MAX_REDUCERS {
            return Err(corrupt("the file has no valid trailer"));
        }
        let size = partitions as usize * ENTRY_BYTES;
        let mut bytes = vec![0; size];
        file.read_exact_at(&mut bytes, from_end((TRAILER_BYTES + size) as u64)?)?;
        if crc32fast::hash(&bytes).to_le_bytes() != trailer[..4] {
            return Err(corrupt("the checksum of the index does not match"));
        }
        Ok(Self(bytes.as_chunks().0.iter().map(Extent::decode).collect()))
    }

    /// Returns the size of all partitions in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|extent| extent.length).sum()
    }

    /// Returns a checksum of the pairs in a file with this index. It reads only the headers of the blocks, which
    /// contain their checksums.
    pub(super) fn checksum(&self, path: &Path) -> io::Result<u64> {
        let file = File::open(path)?;
        let mut hasher = Xxh3Default::new();
        let mut header = [0; HEADER];
        let mut offset = 0;
        while offset < self.bytes() {
            file.read_exact_at(&mut header, offset)?;
            hasher.update(&header);
            let stored = u32::from_le_bytes(header[..4].try_into().expect("four bytes"));
            offset += HEADER as u64 + u64::from(stored);
        }
        Ok(hasher.digest())
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes: Vec<u8> = self.0.iter().flat_map(|extent| extent.encode()).collect();
        let checksum = crc32fast::hash(&bytes);
        bytes.extend(checksum.to_le_bytes());
        bytes.extend(u32::try_from(self.0.len()).expect("at most MAX_REDUCERS").to_le_bytes());
        bytes.extend(MAGIC);
        bytes
    }
}

impl Extent {
    fn encode(&self) -> impl Iterator<Item = u8> {
        [self.offset, self.length, self.pairs, self.raw_bytes, self.longest_block]
            .into_iter()
            .flat_map(u64::to_le_bytes)
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let word = |n: usize| u64::from_le_bytes(bytes[8 * n..8 * n + 8].try_into().expect("eight bytes"));
        Self { offset: word(0), length: word(1), pairs: word(2), raw_bytes: word(3), longest_block: word(4) }
    }

    /// Returns the buffer size for the largest block. It is limited to the maximum size of any block.
    pub(super) fn block_capacity(&self) -> usize {
        usize::try_from(self.longest_block).unwrap_or(usize::MAX).min(MAX_BLOCK)
    }
}

/// Writes pairs, which must be sorted by partition and key.
#[derive(Debug)]
pub(super) struct RunWriter {
    file: File,
    meter: Meter,
    path: PathBuf,
    block: BlockBuilder,
    index: Index,
    partitions: u32,
    current: Extent,
}

impl RunWriter {
    pub(super) fn create(path: PathBuf, partitions: u32, compress: bool) -> Result<Self, TaskFailure> {
        let file = File::create(&path).map_err(|error| cannot_write(&path, &error))?;
        Ok(Self {
            file,
            meter: Meter::new(&path),
            path,
            block: BlockBuilder::new(compress),
            index: Index(Vec::with_capacity(partitions as usize)),
            partitions,
            current: Extent::default(),
        })
    }

    /// Closes all partitions before `partition`.
    pub(super) fn advance_to(&mut self, partition: u32) -> Result<(), TaskFailure> {
        assert!(partition < self.partitions, "there is no partition {partition}");
        while self.index.0.len() < partition as usize {
            self.close_partition()?;
        }
        assert_eq!(self.index.0.len(), partition as usize, "partitions must be written in order");
        Ok(())
    }

    /// Returns the current partition.
    pub(super) fn partition(&self) -> u32 {
        u32::try_from(self.index.0.len()).expect("at most MAX_REDUCERS")
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        let length = key.len() + value.len();
        if self.block.len() > 0 && self.block.len() + length > BLOCK {
            self.close_block()?;
        }
        self.block.push(key, value);
        self.current.pairs += 1;
        Ok(())
    }

    /// Writes all remaining pairs of a sequence.
    pub(super) fn push_all(&mut self, pairs: &mut impl Pairs) -> Result<(), TaskFailure> {
        pairs.drain(|key, value| self.push(key, value))
    }

    fn close_block(&mut self) -> Result<(), TaskFailure> {
        let raw = self.block.len() as u64;
        if raw == 0 {
            return Ok(());
        }
        let bytes = self.block.seal();
        assert!(bytes.len() >= HEADER);
        let written = self.meter.add(bytes.len() as u64).and_then(|()| self.file.write_all(bytes));
        written.map_err(|error| cannot_write(&self.path, &error))?;
        self.current.length += bytes.len() as u64;
        self.current.raw_bytes += raw;
        self.current.longest_block = self.current.longest_block.max(raw);
        self.block.clear();
        Ok(())
    }

    fn close_partition(&mut self) -> Result<(), TaskFailure> {
        self.close_block()?;
        let next = Extent { offset: self.current.offset + self.current.length, ..Extent::default() };
        self.index.0.push(std::mem::replace(&mut self.current, next));
        Ok(())
    }

    /// Writes the remaining pairs and the index.
    pub(super) fn finish(mut self) -> Result<(PathBuf, Index), TaskFailure> {
        while self.index.0.len() < self.partitions as usize {
            self.close_partition()?;
        }
        let trailer = self.index.encode();
        let written = self.meter.add(trailer.len() as u64).and_then(|()| self.file.write_all(&trailer));
        written.map_err(|error| cannot_write(&self.path, &error))?;
        Ok((self.path, self.index))
    }

    /// Like [`finish`](Self::finish), for a temporary file with one partition.
    pub(super) fn into_source(self) -> Result<Source, TaskFailure> {
        let (path, index) = self.finish()?;
        Ok(Source { map: None, path, extent: index.0[0] })
    }
}

/// Returns the failure of a task that cannot write a file.
pub fn cannot_write(path: &Path, error: &io::Error) -> TaskFailure {
    let hint = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; free some space, or choose a directory on another disk"
        }
        _ => "",
    };
    TaskFailure::machine(format!("cannot write {}: {error}{hint}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(dir: &Path, partitions: u32) -> (PathBuf, Index) {
        let mut writer = RunWriter::create(dir.join("run"), partitions, false).expect("created");
        for n in 0..3000u32 {
            writer.advance_to(n / 1000 * 2).expect("in order");
            writer.push(&n.to_be_bytes(), &[7; 100]).expect("written");
        }
        writer.finish().expect("finished")
    }

    #[test]
    fn the_index_is_stored_in_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, index) = written(dir.path(), 6);
        assert_eq!(Index::read(&path).expect("an index"), index);
        let pairs: Vec<u64> = index.0.iter().map(|extent| extent.pairs).collect();
        assert_eq!(pairs, [1000, 0, 1000, 0, 1000, 0]);
        assert!(index.0.iter().all(|extent| extent.longest_block <= BLOCK as u64 + 10));
    }

    #[test]
    fn the_index_of_a_truncated_or_changed_file_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, _) = written(dir.path(), 6);
        let content = std::fs::read(&path).expect("readable");
        for cut in [0, 1, 15, 16, 100, content.len() - 1] {
            std::fs::write(&path, &content[..cut]).expect("written");
            assert!(Index::read(&path).is_err(), "truncated to {cut}");
        }
        for at in [content.len() - 20, content.len() - 12, content.len() - 1] {
            let mut bytes = content.clone();
            bytes[at] ^= 1;
            std::fs::write(&path, &bytes).expect("written");
            assert!(Index::read(&path).is_err(), "changed at {at}");
        }
    }
}
