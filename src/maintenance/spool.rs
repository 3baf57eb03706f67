//! A list that spills to disk when it is too large for memory, and is read in key order.
//!
//! Items arrive shard by shard, already sorted within each shard. So reading only has to merge a few sorted runs.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::SpooledTempFile;

/// A larger list spills to an unnamed temporary file.
const MEMORY_BYTES: usize = 4 << 20;

/// The limit on sorted runs, which exceeds the largest possible number of shards.
const MAX_RUNS: usize = 1 << 15;

/// The size of an entry's header, which holds the lengths of the key and of the encoded item.
const HEAD_BYTES: usize = 8;

pub(crate) struct Spool<T> {
    file: SpooledTempFile,
    /// The start and the end of each sorted run.
    runs: Vec<(u64, u64)>,
    last_key: Vec<u8>,
    count: u64,
    item: PhantomData<T>,
}

/// The next item of a run: its key, the start and the end of its encoding, and the end of the run.
type Head = (Vec<u8>, u64, u64, u64);

/// Reads the items in the order of their keys, and those with equal keys in the order in which they were added.
pub(crate) struct Items<'a, T> {
    spool: &'a mut Spool<T>,
    heads: BinaryHeap<Reverse<Head>>,
}

fn explain(error: io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    let text =
        format!("a temporary file in {}: {error}; set TMPDIR to a directory with space", directory.display());
    io::Error::new(error.kind(), text)
}

impl<T: Serialize + DeserializeOwned> Spool<T> {
    pub(crate) fn new() -> Self {
        let file = SpooledTempFile::new(MEMORY_BYTES);
        Spool { file, runs: Vec::new(), last_key: Vec::new(), count: 0, item: PhantomData }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Adds an item. All items must be added before the first is read.
    pub(crate) fn push(&mut self, key: &[u8], item: &T) -> io::Result<()> {
        let end = self.runs.last().map_or(0, |(_, end)| *end);
        if self.runs.is_empty() || *key < *self.last_key {
            if self.runs.len() == MAX_RUNS {
                return Err(io::Error::other("its keys are not in order"));
            }
            self.runs.push((end, end));
        }
        let encoded = rmp_serde::to_vec(item).expect("plain data can be encoded");
        let lengths = [key.len(), encoded.len()].map(|length| (length as u32).to_le_bytes());
        let entry = [lengths.as_flattened(), key, &encoded].concat();
        self.file.write_all(&entry).map_err(explain)?;
        self.runs.last_mut().expect("there is a run").1 = end + entry.len() as u64;
        key.clone_into(&mut self.last_key);
        self.count += 1;
        Ok(())
    }

    pub(crate) fn items(&mut self) -> io::Result<Items<'_, T>> {
        let runs = self.runs.clone();
        let mut items = Items { spool: self, heads: BinaryHeap::new() };
        runs.into_iter().try_for_each(|(start, end)| items.queue(start, end))?;
        Ok(items)
    }

    fn read(&mut self, start: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        self.file
            .seek(SeekFrom::Start(start))
            .and_then(|_| self.file.read_exact(&mut bytes))
            .map_err(explain)?;
        Ok(bytes)
    }
}

impl<T: Serialize + DeserializeOwned> Items<'_, T> {
    /// Pushes the item at `start` onto the merge heap, unless its run has ended.
    fn queue(&mut self, start: u64, run_end: u64) -> io::Result<()> {
        if start == run_end {
            return Ok(());
        }
        let head = self.spool.read(start, HEAD_BYTES as u64)?;
        let length = |at: usize| u64::from(u32::from_le_bytes(head.as_chunks().0[at]));
        let key = self.spool.read(start + HEAD_BYTES as u64, length(0))?;
        let start = start + HEAD_BYTES as u64 + length(0);
        self.heads.push(Reverse((key, start, start + length(1), run_end)));
        Ok(())
    }

    pub(crate) fn next(&mut self) -> io::Result<Option<T>> {
        let Some(Reverse((_, start, end, run_end))) = self.heads.pop() else { return Ok(None) };
        let encoded = self.spool.read(start, end - start)?;
        self.queue(end, run_end)?;
        rmp_serde::from_slice(&encoded).map(Some).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_merged_in_memory_and_on_disk() {
        for padding in [0, MEMORY_BYTES / 100] {
            let mut spool = Spool::new();
            for run in 0..4u32 {
                for number in (run..400).step_by(4) {
                    spool.push(&number.to_be_bytes(), &(number, " ".repeat(padding))).expect("it is written");
                }
            }
            assert_eq!((spool.file.is_rolled(), spool.runs.len()), (padding > 0, 4));
            for _ in 0..2 {
                let mut items = spool.items().expect("it is read");
                let numbers =
                    std::iter::from_fn(|| items.next().expect("it is read")).map(|(number, _)| number);
                assert!(numbers.eq(0..400));
            }
        }
    }
}
