//! An interval index of claims, which finds a conflict without scanning all claims.
//!
//! The index is a treap ordered by claim. Each node stores the highest end and the oldest owner in its subtree. A
//! search takes all claims of a request at once, so it visits no node twice.
//!
//! Watches keep their ranges in such an index, too, as claims for reading.

use std::cmp::Ordering;

use triomphe::Arc;
use xxhash_rust::xxh3::xxh3_64;

use super::claims::Claim;

/// Claims with their owners. Older owners sort first. A clone is cheap.
#[derive(Clone, Default)]
pub(crate) struct Claims<T> {
    /// Readers never conflict with each other, so they have a tree of their own.
    reads: Tree<T>,
    writes: Tree<T>,
    ranges: usize,
    insertions: u64,
}

impl<T: Copy + Ord> Claims<T> {
    fn tree_of(&mut self, claim: &Claim) -> &mut Tree<T> {
        if claim.writes { &mut self.writes } else { &mut self.reads }
    }

    pub(crate) fn add(&mut self, owner: T, claims: &[Claim]) {
        for claim in claims {
            self.insertions += 1;
            self.ranges += usize::from(claim.is_range());
            let node = Node {
                claim: claim.clone(),
                owner,
                farthest: claim.clone(),
                oldest: owner,
                priority: xxh3_64(&self.insertions.to_le_bytes()),
                left: Tree(None),
                right: Tree(None),
            };
            self.tree_of(claim).insert(node);
        }
    }

    pub(crate) fn remove(&mut self, owner: T, claims: &[Claim]) {
        for claim in claims {
            self.ranges -= usize::from(claim.is_range());
            self.tree_of(claim).remove(claim, owner);
        }
    }

    /// Returns the number of claims that are ranges.
    pub(super) fn ranges(&self) -> usize {
        self.ranges
    }

    /// Returns the oldest owner of any claim.
    pub(super) fn oldest(&self) -> Option<T> {
        self.reads.0.iter().chain(&self.writes.0).map(|root| root.oldest).min()
    }

    /// Returns any claim for which a condition holds. This may scan all claims.
    pub(super) fn find(&self, is_wanted: impl Fn(&Claim) -> bool) -> Option<(&Claim, T)> {
        self.writes.find(&is_wanted).or_else(|| self.reads.find(&is_wanted))
    }

    /// Appends to `found` the owners of the read claims that contain the key, in logarithmic time per owner.
    pub(crate) fn readers_of(&self, key: &[u8], found: &mut Vec<T>) {
        self.reads.owners_of(key, found);
    }

    /// Returns an indexed claim that conflicts with one of `claims`, and whose owner is older than `below`, if that is
    /// given. Among owners of the same keys, it returns the youngest, which in a queue is the waiter just ahead.
    pub(super) fn conflict(&self, claims: &[Claim], below: Option<T>) -> Option<(&Claim, T)> {
        let writer = self.writes.overlap_with(claims.iter(), below);
        let reader = self.reads.overlap_with(claims.iter().filter(|claim| claim.writes), below);
        writer.into_iter().chain(reader).max_by_key(|(_, owner)| *owner)
    }
}

#[derive(Clone, Default)]
struct Tree<T>(Option<Arc<Node<T>>>);

#[derive(Clone)]
struct Node<T> {
    claim: Claim,
    owner: T,
    /// The claim with the highest end in this subtree.
    farthest: Claim,
    /// The oldest owner in this subtree.
    oldest: T,
    /// The heap priority; no descendant has a higher one. It is a hash, so no insertion order unbalances the tree.
    priority: u64,
    left: Tree<T>,
    right: Tree<T>,
}

impl<T: Copy + Ord> Node<T> {
    fn order(&self) -> (&Claim, T) {
        (&self.claim, self.owner)
    }

    /// Recomputes `farthest` and `oldest` after a change of the children.
    fn update(&mut self) {
        let mut farthest = &self.claim;
        self.oldest = self.owner;
        for child in self.left.0.iter().chain(&self.right.0) {
            debug_assert!(
                child.priority <= self.priority,
                "no node may have a higher priority than its parent"
            );
            self.oldest = self.oldest.min(child.oldest);
            if child.farthest.end_order() > farthest.end_order() {
                farthest = &child.farthest;
            }
        }
        if farthest.end_order() != self.farthest.end_order() {
            self.farthest = farthest.clone();
        }
    }
}

impl<T: Copy + Ord> Tree<T> {
    fn take(&mut self) -> Tree<T> {
        Tree(self.0.take())
    }

    fn insert(&mut self, mut new: Node<T>) {
        if let Some(root) = &mut self.0
            && root.priority > new.priority
        {
            let root = Arc::make_mut(root);
            let side = if new.order() < root.order() { &mut root.left } else { &mut root.right };
            side.insert(new);
            return root.update();
        }
        (new.left, new.right) = self.take().split(new.order());
        new.update();
        self.0 = Some(Arc::new(new));
    }

    fn remove(&mut self, claim: &Claim, owner: T) {
        let root = Arc::make_mut(self.0.as_mut().expect("only a claim that was added is removed"));
        match (claim, owner).cmp(&root.order()) {
            Ordering::Less => root.left.remove(claim, owner),
            Ordering::Greater => root.right.remove(claim, owner),
            Ordering::Equal => {
                *self = root.left.take().join(root.right.take());
                return;
            }
        }
        root.update();
    }

    /// Splits the tree into the claims before `at`, and the rest.
    fn split(self, at: (&Claim, T)) -> (Tree<T>, Tree<T>) {
        let Some(mut shared) = self.0 else { return (Tree(None), Tree(None)) };
        let root = Arc::make_mut(&mut shared);
        if root.order() < at {
            let (before, after) = root.right.take().split(at);
            root.right = before;
            root.update();
            (Tree(Some(shared)), after)
        } else {
            let (before, after) = root.left.take().split(at);
            root.left = after;
            root.update();
            (before, Tree(Some(shared)))
        }
    }

    /// Concatenates two trees. All claims in `later` must sort after the claims in this tree.
    fn join(self, later: Tree<T>) -> Tree<T> {
        match (self.0, later.0) {
            (None, tree) | (tree, None) => Tree(tree),
            (Some(mut first), Some(second)) if first.priority > second.priority => {
                let root = Arc::make_mut(&mut first);
                root.right = root.right.take().join(Tree(Some(second)));
                root.update();
                Tree(Some(first))
            }
            (first, Some(mut second)) => {
                let root = Arc::make_mut(&mut second);
                root.left = Tree(first).join(root.left.take());
                root.update();
                Tree(Some(second))
            }
        }
    }

    fn find(&self, is_wanted: &impl Fn(&Claim) -> bool) -> Option<(&Claim, T)> {
        let root = self.0.as_ref()?;
        if is_wanted(&root.claim) {
            return Some(root.order());
        }
        root.left.find(is_wanted).or_else(|| root.right.find(is_wanted))
    }

    fn owners_of(&self, key: &[u8], found: &mut Vec<T>) {
        let Some(root) = self.0.as_ref().filter(|root| root.farthest.ends_after(key)) else { return };
        root.left.owners_of(key, found);
        if *root.claim.start <= *key {
            if root.claim.ends_after(key) {
                found.push(root.owner);
            }
            root.right.owners_of(key, found);
        }
    }

    fn overlap_with<'a>(
        &self,
        claims: impl Iterator<Item = &'a Claim>,
        below: Option<T>,
    ) -> Option<(&Claim, T)> {
        self.0.as_ref()?;
        let mut wanted: Vec<&Claim> = claims.collect();
        wanted.sort_unstable_by_key(|claim| &claim.start);
        // Dropping the claims that lie within an earlier claim leaves the ends sorted too.
        wanted.dedup_by(|claim, kept| claim.end_order() <= kept.end_order());
        self.last_overlap(&wanted, below)
    }

    /// Returns the last claim that overlaps a claim in `wanted`. Both the starts and the ends of `wanted` must be
    /// sorted.
    fn last_overlap(&self, wanted: &[&Claim], below: Option<T>) -> Option<(&Claim, T)> {
        #[cfg(test)]
        VISITS.set(VISITS.get() + 1);
        let root = self.0.as_ref()?;
        let is_older = |owner: T| below.is_none_or(|below| owner < below);
        // Nothing in this subtree reaches the claims that start after its highest end.
        let wanted = &wanted[..wanted.partition_point(|claim| root.farthest.ends_after(&claim.start))];
        if wanted.is_empty() || !is_older(root.oldest) {
            return None;
        }
        // The claims that end before this node can overlap only those to its left.
        let later = &wanted[wanted.partition_point(|claim| !claim.ends_after(&root.claim.start))..];
        if let Some(found) = root.right.last_overlap(later, below) {
            return Some(found);
        }
        if is_older(root.owner) && later.first().is_some_and(|claim| root.claim.ends_after(&claim.start)) {
            return Some(root.order());
        }
        root.left.last_overlap(wanted, below)
    }
}

#[cfg(test)]
thread_local! {
    /// The number of nodes that searches have visited, so that tests can measure work without a clock.
    pub(super) static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}
