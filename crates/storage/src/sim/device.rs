//! The state of a simulated file and directory, and what survives a power loss.

use std::collections::BTreeMap;
use std::ops::Range;

use super::image::{Image, SECTOR};

/// A file.
#[derive(Default)]
pub(super) struct File {
    /// The content that reads return.
    pub cache: Image,
    /// The content of the device.
    pub durable: Image,
    /// Byte ranges that were written since the last sync, beginning at sector boundaries.
    pub dirty: Vec<Range<usize>>,
    /// Whether a failed sync has left clean pages that differ from the device.
    pub diverged: bool,
}

/// A change of file names.
#[derive(Clone)]
pub(super) enum DirectoryOp {
    /// Gives the file this name instead of its old one, if it has one.
    Name(String, u64),
    Remove(String),
}

impl DirectoryOp {
    /// Applies the operation. Has no effect if an earlier operation that it depends on was lost.
    pub fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            DirectoryOp::Name(name, id) => {
                names.retain(|_, other| other != id);
                names.insert(name.clone(), *id);
            }
            DirectoryOp::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl File {
    /// Persists everything that was written.
    pub fn persist(&mut self) {
        self.dirty.drain(..).for_each(|range| self.durable.copy(&self.cache, range));
    }

    /// Persists what the last write has written.
    pub fn persist_last_write(&mut self) {
        self.dirty.pop().into_iter().for_each(|range| self.durable.copy(&self.cache, range));
    }

    /// Persists a random subset of the dirty sectors and marks everything as clean.
    pub fn persist_some(&mut self, rng: &mut fastrand::Rng) {
        // Make the extremes (all or nothing) more likely than independent choices would.
        let choice = rng.u8(0..4);
        for range in std::mem::take(&mut self.dirty) {
            for start in range.step_by(SECTOR) {
                if choice == 0 || (choice > 1 && rng.bool()) {
                    self.durable.copy(&self.cache, start..start + SECTOR);
                }
            }
        }
    }

    /// Writes to the cache.
    pub fn put(&mut self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        self.cache.write(offset, data);
        self.dirty.push(offset / SECTOR * SECTOR..end);
    }

    /// Drops clean pages, so that reads return the content of the device.
    pub fn evict(&mut self) {
        if std::mem::take(&mut self.diverged) {
            let mut fresh = self.durable.clone();
            fresh.resize(self.cache.len());
            self.dirty.iter().for_each(|range| fresh.copy(&self.cache, range.clone()));
            self.cache = fresh;
        }
    }
}
