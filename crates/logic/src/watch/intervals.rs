//! An interval tree: a treap in the order of the starts, in which each node knows the highest end below it. Finding
//! the intervals that contain a key takes logarithmic time for each of them.

use std::cmp::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Intervals of keys, each with a unique ID.
#[derive(Default)]
pub(super) struct Intervals(Option<Box<Node>>);

/// The exclusive end of an interval.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Never,
}

struct Node {
    start: Bytes,
    id: u64,
    end: End,
    highest_end: End,
    /// No node below has a higher one. It is a hash of the ID, so no order of insertions unbalances the tree.
    priority: u64,
    left: Intervals,
    right: Intervals,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        if let End::Before(end) = self { *key < **end } else { true }
    }
}

impl Node {
    fn order(&self) -> (&[u8], u64) {
        (&self.start, self.id)
    }

    /// Computes the highest end after a change of the children.
    fn update(&mut self) {
        let children = [&self.left, &self.right].into_iter().filter_map(|child| child.0.as_ref());
        let highest = children.map(|child| &child.highest_end).fold(&self.end, Ord::max);
        if *highest != self.highest_end {
            self.highest_end = highest.clone();
        }
    }

    fn into_tree(mut self: Box<Self>) -> Intervals {
        self.update();
        Intervals(Some(self))
    }
}

impl Intervals {
    /// Adds an interval. An empty `end` means no end.
    pub(super) fn insert(&mut self, id: u64, start: Bytes, end: Bytes) {
        let end = if end.is_empty() { End::Never } else { End::Before(end) };
        let (before, after) = std::mem::take(self).split((&start[..], id));
        let priority = xxh3_64(&id.to_le_bytes());
        let left = Intervals(None);
        let right = Intervals(None);
        let node = Node { start, id, highest_end: end.clone(), end, priority, left, right };
        *self = before.join(Intervals(Some(Box::new(node)))).join(after);
    }

    pub(super) fn remove(&mut self, id: u64, start: &[u8]) {
        let Some(mut node) = self.0.take() else { return };
        match (start, id).cmp(&node.order()) {
            Ordering::Less => node.left.remove(id, start),
            Ordering::Greater => node.right.remove(id, start),
            Ordering::Equal => {
                *self = node.left.join(node.right);
                return;
            }
        }
        *self = node.into_tree();
    }

    /// Adds the IDs of the intervals that contain the key.
    pub(super) fn find(&self, key: &[u8], found: &mut Vec<u64>) {
        let Some(node) = self.0.as_ref().filter(|node| node.highest_end.is_after(key)) else { return };
        node.left.find(key, found);
        if *node.start <= *key {
            if node.end.is_after(key) {
                found.push(node.id);
            }
            node.right.find(key, found);
        }
    }

    /// Returns the intervals before this place in the order, and the others.
    fn split(self, at: (&[u8], u64)) -> (Intervals, Intervals) {
        let Some(mut node) = self.0 else { return Default::default() };
        if node.order() < at {
            let (before, after) = std::mem::take(&mut node.right).split(at);
            node.right = before;
            (node.into_tree(), after)
        } else {
            let (before, after) = std::mem::take(&mut node.left).split(at);
            node.left = after;
            (before, node.into_tree())
        }
    }

    /// Appends intervals that are all later in the order.
    fn join(self, later: Intervals) -> Intervals {
        match (self.0, later.0) {
            (None, tree) | (tree, None) => Intervals(tree),
            (Some(mut first), Some(second)) if first.priority > second.priority => {
                first.right = std::mem::take(&mut first.right).join(Intervals(Some(second)));
                first.into_tree()
            }
            (first, Some(mut second)) => {
                second.left = Intervals(first).join(std::mem::take(&mut second.left));
                second.into_tree()
            }
        }
    }
}
