//! Iterates over a range of the tree. Each leaf is found from the root, by the bound of the one before it.

use std::hint::black_box;

use super::Tree;
use super::node::Node;
use super::sorted::{Bounds, Sorted};
use crate::kv::key::Key;
use crate::kv::row::Row;

impl Tree {
    /// Returns all records in the order of their keys.
    pub(in crate::kv) fn values(&self) -> impl Iterator<Item = &Row> {
        self.between(b"", b"")
    }

    /// Returns the records from `start` to before `end`; an empty `end` means no upper bound.
    pub(in crate::kv) fn between<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = &'a Row> + use<'a> {
        let end = (!end.is_empty()).then(|| Key::new(end.max(start)));
        let leaf = move |start: &[u8]| {
            let (leaf, Bounds { upper, .. }) = self.descend(|separators| separators.upto(start));
            let from = leaf.below(start);
            let rows = leaf.entries();
            match end.as_ref().filter(|end| upper.is_none_or(|upper| *end <= upper)) {
                Some(end) => (&rows[from..leaf.below(end.as_slice())], None),
                None => (&rows[from..], upper),
            }
        };
        leaves(leaf(start), leaf).flatten()
    }

    /// Like [`between`](Self::between), from the last record to the first.
    pub(in crate::kv) fn between_reversed<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = &'a Row> + use<'a> {
        let start = Key::new(if end.is_empty() { start } else { start.min(end) });
        // No separator is empty.
        let leaf = move |end: &[u8]| {
            let (leaf, Bounds { lower, .. }) = self.descend(|separators| match end {
                [] => separators.entries().len(),
                _ => separators.below(end),
            });
            let rows = if end.is_empty() { leaf.entries() } else { &leaf.entries()[..leaf.below(end)] };
            match lower.filter(|lower| start < **lower) {
                Some(lower) => (rows, Some(lower)),
                None => (&rows[leaf.below(start.as_slice())..], None),
            }
        };
        leaves(leaf(end), leaf).flat_map(|rows| rows.iter().rev())
    }

    /// Returns the leaf that is reached by choosing a child in each branch.
    fn descend(&self, choose: impl Fn(&Sorted<Key>) -> usize) -> (&Sorted<Row>, Bounds<'_>) {
        let mut node = &self.root;
        let mut bounds = Bounds::ALL;
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, bounds),
                Node::Branch(branch, _) => {
                    let at = choose(&branch.separators);
                    node = &branch.children[at];
                    bounds = bounds.of_child(branch.separators.entries(), at);
                }
            }
        }
    }
}

/// The records of a leaf that are in the range, and the key at which to continue.
type Step<'a> = (&'a [Row], Option<&'a Key>);

fn leaves<'a>(first: Step<'a>, next: impl Fn(&[u8]) -> Step<'a>) -> impl Iterator<Item = &'a [Row]> {
    let mut rows = Some(first.0);
    let mut key = first.1;
    std::iter::from_fn(move || {
        rows.take().or_else(|| {
            let rows;
            (rows, key) = next(key?.as_slice());
            // A scan that has passed a leaf will probably read the next one, too. This overlaps its cache misses.
            black_box(rows.iter().fold(0, |sum, row| sum ^ row.touch()));
            Some(rows)
        })
    })
}
