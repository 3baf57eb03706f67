//! The records in key order: a B+ tree whose nodes are shared between clones, and copied when they change.
//!
//! A leaf has only a pointer and four bytes for each record, since the key is in the record. `sorted` searches a node
//! by these four bytes, so a lookup usually reads a single record. `node` keeps the tree balanced, `scan` iterates, and
//! `prefetch` overlaps the cache misses of several lookups. Each branch knows the number of its records, so a count
//! visits only the two ends of its range.

mod node;
mod prefetch;
mod scan;
mod sorted;

use node::{Node, RecordPosition};
pub use prefetch::PREFETCH_KEYS;
use sorted::Bounds;

use super::row::Row;

/// Records by key. A clone takes constant time, and does not follow later changes.
#[derive(Clone, Default)]
pub(super) struct Tree {
    root: Node,
}

impl Tree {
    pub(super) fn len(&self) -> usize {
        self.root.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of records from `start` to before `end`; an empty `end` means no upper bound.
    pub(super) fn count(&self, start: &[u8], end: &[u8]) -> usize {
        match end {
            [] => self.len() - self.root.below(start),
            _ if end <= start => 0,
            _ => self.root.below(end) - self.root.below(start),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Row> {
        self.root.get(key)
    }

    /// Returns a record for a change that keeps its key.
    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Row> {
        self.root.get_mut(key)
    }

    /// Stores the record with this key that `make` creates from the old one, and returns the old one.
    pub(super) fn put(&mut self, key: &[u8], make: impl FnOnce(Option<&Row>) -> Row) -> Option<Row> {
        self.put_at(RecordPosition::Key(key), make)
    }

    /// Adds a record whose key is above all others. It needs no search, and leaves the nodes full.
    pub(super) fn push(&mut self, row: Row) {
        self.put_at(RecordPosition::End, |_| row);
    }

    fn put_at(&mut self, place: RecordPosition<'_>, make: impl FnOnce(Option<&Row>) -> Row) -> Option<Row> {
        let mut old = None;
        if let Some(split) = self.root.put(place, Bounds::ALL, &mut old, make) {
            self.root = Node::above(std::mem::take(&mut self.root), split);
        }
        old
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Row> {
        let old = self.root.remove(key, Bounds::ALL)?;
        if let Some(child) = self.root.only_child() {
            self.root = child.clone();
        }
        Some(old)
    }
}

#[cfg(test)]
mod tests;
