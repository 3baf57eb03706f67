//! The nodes of the tree, and how they split and merge.
//!
//! A node whose bounds change is built again, because its heads depend on them. The bounds of its children stay.

use arrayvec::ArrayVec;
use triomphe::Arc;

use super::sorted::{Bounds, CAPACITY, Sorted};
use crate::kv::key::Key;
use crate::kv::row::Row;

/// A removal that leaves a node with fewer entries joins it with a neighbour.
const MIN_ENTRIES: usize = CAPACITY / 3;

/// All leaves have the same depth. Only the root can be an empty leaf.
#[derive(Clone)]
pub(super) enum Node {
    Leaf(Arc<Sorted<Row>>),
    /// With the number of its records. That fits into the padding beside the pointer, which a lookup loads anyway.
    Branch(Arc<Branch>, u32),
}

/// Each separator is the upper bound of the child at its position, and the lower bound of the next one.
#[derive(Clone)]
pub(super) struct Branch {
    pub(super) separators: Sorted<Key>,
    pub(super) children: ArrayVec<Node, { CAPACITY + 1 }>,
}

/// Where a record belongs.
#[derive(Clone, Copy)]
pub(super) enum RecordPosition<'a> {
    Key(&'a [u8]),
    /// After all others.
    End,
}

/// The upper part of a node that was too full, and its lower bound.
pub(super) type Split = (Key, Node);

impl Default for Node {
    fn default() -> Node {
        Node::leaf([], Bounds::ALL)
    }
}

impl Node {
    fn leaf(rows: impl IntoIterator<Item = Row>, bounds: Bounds<'_>) -> Node {
        Node::Leaf(Arc::new(Sorted::new(rows, bounds)))
    }

    fn branch(separators: Vec<Key>, children: Vec<Node>, bounds: Bounds<'_>) -> Node {
        assert_eq!(
            children.len(),
            separators.len() + 1,
            "a branch must have a separator between any two children"
        );
        let len = children.iter().map(Node::len).sum::<usize>();
        let separators = Sorted::new(separators, bounds);
        let children = children.into_iter().collect();
        Node::Branch(Arc::new(Branch { separators, children }), len as u32)
    }

    /// Returns a new root for a root that was split.
    pub(super) fn above(left: Node, (separator, right): Split) -> Node {
        Node::branch(vec![separator], vec![left, right], Bounds::ALL)
    }

    pub(super) fn only_child(&self) -> Option<&Node> {
        match self {
            Node::Branch(branch, _) if branch.children.len() == 1 => branch.children.first(),
            _ => None,
        }
    }

    /// Returns the number of records.
    pub(super) fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.entries().len(),
            Node::Branch(_, len) => *len as usize,
        }
    }

    /// Returns the number of records below a key.
    pub(super) fn below(&self, key: &[u8]) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.below(key),
            Node::Branch(branch, _) => {
                let at = branch.separators.upto(key);
                branch.children[..at].iter().map(Node::len).sum::<usize>() + branch.children[at].below(key)
            }
        }
    }

    fn entries(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.entries().len(),
            Node::Branch(branch, _) => branch.separators.entries().len(),
        }
    }

    /// See [`Sorted::touch`].
    pub(super) fn touch(&self) -> u32 {
        match self {
            Node::Leaf(leaf) => leaf.touch(),
            Node::Branch(branch, _) => branch.separators.touch(),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Row> {
        match self {
            Node::Leaf(leaf) => Some(&leaf.entries()[leaf.search(key).ok()?]),
            Node::Branch(branch, _) => branch.children[branch.separators.upto(key)].get(key),
        }
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Row> {
        match self {
            Node::Leaf(leaf) => {
                let at = leaf.search(key).ok()?;
                Some(Arc::make_mut(leaf).entry_mut(at))
            }
            Node::Branch(branch, _) => {
                let at = branch.separators.upto(key);
                Arc::make_mut(branch).children[at].get_mut(key)
            }
        }
    }

    /// Stores the record that `make` creates, and moves the one that it replaces to `old`.
    pub(super) fn put(
        &mut self,
        place: RecordPosition<'_>,
        bounds: Bounds<'_>,
        old: &mut Option<Row>,
        make: impl FnOnce(Option<&Row>) -> Row,
    ) -> Option<Split> {
        let (mut content, at) = match self {
            Node::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                let found = if let RecordPosition::Key(key) = place {
                    leaf.search(key)
                } else {
                    Err(leaf.entries().len())
                };
                let at = match found {
                    Ok(at) => {
                        let row = make(Some(&leaf.entries()[at]));
                        *old = Some(std::mem::replace(leaf.entry_mut(at), row));
                        return None;
                    }
                    Err(at) if !leaf.is_full() => {
                        leaf.insert(at, make(None));
                        return None;
                    }
                    Err(at) => at,
                };
                let mut content = Content::of(self);
                content.rows.insert(at, make(None));
                (content, at)
            }
            Node::Branch(branch, len) => {
                let Branch { separators, children } = Arc::make_mut(branch);
                let at = if let RecordPosition::Key(key) = place {
                    separators.upto(key)
                } else {
                    children.len() - 1
                };
                let within = bounds.of_child(separators.entries(), at);
                let split = children[at].put(place, within, old, make);
                *len += u32::from(old.is_none());
                let (separator, right) = split?;
                if !separators.is_full() {
                    separators.insert(at, separator);
                    children.insert(at + 1, right);
                    return None;
                }
                let mut content = Content::of(self);
                content.separators.insert(at, separator);
                content.children.insert(at + 1, right);
                (content, at)
            }
        };
        // Keys that arrive in ascending order would leave every node half empty.
        let is_ascending = at == CAPACITY && bounds.upper.is_none();
        let (separator, upper) = content.split_off(if is_ascending { CAPACITY - 1 } else { CAPACITY / 2 });
        let (left, right) = bounds.split(&separator);
        *self = content.into_node(left);
        let right = upper.into_node(right);
        Some((separator, right))
    }

    pub(super) fn remove(&mut self, key: &[u8], bounds: Bounds<'_>) -> Option<Row> {
        match self {
            Node::Leaf(leaf) => {
                let at = leaf.search(key).ok()?;
                Some(Arc::make_mut(leaf).remove(at))
            }
            Node::Branch(branch, len) => {
                let branch = Arc::make_mut(branch);
                let at = branch.separators.upto(key);
                let old =
                    branch.children[at].remove(key, bounds.of_child(branch.separators.entries(), at))?;
                *len -= 1;
                if branch.children[at].entries() < MIN_ENTRIES {
                    branch.join(at.saturating_sub(1), bounds);
                }
                Some(old)
            }
        }
    }
}

impl Branch {
    /// Merges the child at `at` with the next one, or divides their entries evenly if they are too many.
    fn join(&mut self, at: usize, bounds: Bounds<'_>) {
        let mut content = Content::of(&mut self.children[at]);
        let mut next = Content::of(&mut self.children.remove(at + 1));
        let separator = self.separators.remove(at);
        // Between leaves the separator is only a bound. Between branches it must go on separating their children.
        if !content.children.is_empty() {
            content.separators.push(separator);
        }
        content.rows.append(&mut next.rows);
        content.separators.append(&mut next.separators);
        content.children.append(&mut next.children);
        let entries = content.rows.len() + content.separators.len();
        if entries > CAPACITY {
            let (separator, upper) = content.split_off(entries / 2);
            self.separators.insert(at, separator);
            self.children.insert(at + 1, upper.into_node(bounds.of_child(self.separators.entries(), at + 1)));
        }
        self.children[at] = content.into_node(bounds.of_child(self.separators.entries(), at));
    }
}

/// What is in a node that is built again: the rows of a leaf, or the rest for a branch.
#[derive(Default)]
struct Content {
    rows: Vec<Row>,
    separators: Vec<Key>,
    children: Vec<Node>,
}

impl Content {
    /// Empties a node.
    fn of(node: &mut Node) -> Content {
        match node {
            Node::Leaf(leaf) => Content { rows: Arc::make_mut(leaf).drain().collect(), ..Content::default() },
            Node::Branch(branch, _) => {
                let Branch { separators, children } = Arc::make_mut(branch);
                let separators = separators.drain().collect();
                let children = children.drain(..).collect();
                Content { rows: Vec::new(), separators, children }
            }
        }
    }

    /// Keeps this many entries, and returns the others with their lower bound.
    fn split_off(&mut self, kept: usize) -> (Key, Content) {
        if self.children.is_empty() {
            let rows = self.rows.split_off(kept);
            let below = self.rows[kept - 1].key();
            let above = rows[0].key();
            assert!(below < above, "the keys of a leaf must ascend");
            // The shortest key between the two saves memory, and is more often inline.
            let shared = below.iter().zip(above).take_while(|(one, other)| one == other).count();
            return (Key::new(&above[..=shared]), Content { rows, ..Content::default() });
        }
        let separators = self.separators.split_off(kept + 1);
        let children = self.children.split_off(kept + 1);
        let separator = self.separators.pop().expect("one more than the kept ones is left");
        (separator, Content { rows: Vec::new(), separators, children })
    }

    fn into_node(self, bounds: Bounds<'_>) -> Node {
        if self.children.is_empty() {
            Node::leaf(self.rows, bounds)
        } else {
            Node::branch(self.separators, self.children, bounds)
        }
    }
}
