//! Brings the records of several keys into the cache at once.
//!
//! A lookup in a large tree is a chain of cache misses, each of which waits for the one before. Lookups of different
//! keys are independent, so their misses overlap if they descend together, and a short loop loads each level.

use std::hint::black_box;

use arrayvec::ArrayVec;

use super::Tree;
use super::node::Node;
use crate::kv::row::Row;

/// The number of keys whose misses overlap. A processor waits for about as many cache lines at a time.
pub const PREFETCH_KEYS: usize = 16;

/// Fewer keys do not pay for the second descent.
const MIN_KEYS: usize = 4;

impl Tree {
    /// Loads what the lookups of the first [`PREFETCH_KEYS`] keys will read.
    pub(in crate::kv) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        black_box(self.candidates(keys).iter().fold(0, |sum, row| sum ^ row.touch()));
    }

    /// Like [`prefetch`](Self::prefetch), and also loads the beginnings of the values.
    pub(in crate::kv) fn prefetch_values<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let rows = self.candidates(keys);
        black_box(rows.iter().fold(0, |sum, row| sum ^ row.touch()));
        black_box(rows.iter().fold(0, |sum, row| sum ^ row.touch_value()));
    }

    /// Returns the record that each lookup will compare with its key first, without reading it.
    pub(super) fn candidates<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> ArrayVec<&Row, PREFETCH_KEYS> {
        let mut paths: ArrayVec<_, PREFETCH_KEYS> =
            keys.take(PREFETCH_KEYS).map(|key| (key, &self.root)).collect();
        let mut rows = ArrayVec::new();
        while paths.len() >= MIN_KEYS {
            black_box(paths.iter().fold(0, |sum, (_, node)| sum ^ node.touch()));
            // All leaves have the same depth, so all paths end in the same round.
            paths.retain(|(key, node)| match *node {
                Node::Branch(branch, _) => {
                    *node = &branch.children[branch.separators.upto(key)];
                    true
                }
                Node::Leaf(leaf) => {
                    rows.extend(leaf.entries().get(leaf.first_candidate(key)));
                    false
                }
            });
        }
        rows
    }
}
