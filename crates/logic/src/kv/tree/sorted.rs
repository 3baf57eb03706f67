//! The sorted entries of one node, and how they are searched.

use arrayvec::ArrayVec;

use crate::kv::key::Key;
use crate::kv::row::Row;

/// The number of entries in a full node. It makes a leaf six cache lines long. Copying a shared leaf touches each of
/// its records, so larger ones would delay the writes that follow a snapshot.
pub(super) const CAPACITY: usize = 30;

/// The keys that belong to a node: from `lower` to before `upper`. `None` is no limit.
#[derive(Clone, Copy)]
pub(super) struct Bounds<'a> {
    pub(super) lower: Option<&'a Key>,
    pub(super) upper: Option<&'a Key>,
}

impl<'a> Bounds<'a> {
    pub(super) const ALL: Self = Bounds { lower: None, upper: None };

    /// Returns the bounds of a child of the branch that has these bounds and separators.
    pub(super) fn of_child(self, separators: &'a [Key], at: usize) -> Self {
        Bounds { lower: separators[..at].last().or(self.lower), upper: separators.get(at).or(self.upper) }
    }

    pub(super) fn split(self, separator: &'a Key) -> (Self, Self) {
        (Bounds { upper: Some(separator), ..self }, Bounds { lower: Some(separator), ..self })
    }

    /// Returns the length of the prefix that all keys within the bounds have in common.
    fn shared(self) -> usize {
        let (Some(lower), Some(upper)) = (self.lower, self.upper) else { return 0 };
        lower.as_slice().iter().zip(upper.as_slice()).take_while(|(one, other)| one == other).count()
    }
}

pub(super) trait Keyed {
    fn key(&self) -> &[u8];
}

impl Keyed for Row {
    #[inline]
    fn key(&self) -> &[u8] {
        Row::key(self)
    }
}

impl Keyed for Key {
    #[inline]
    fn key(&self) -> &[u8] {
        self.as_slice()
    }
}

/// Entries in the order of their keys. Every key that is passed to it must be within its bounds, or equal to the upper
/// one.
#[derive(Clone)]
#[repr(C)] // What a search reads comes first, in as few cache lines as possible.
pub(super) struct Sorted<T> {
    /// See [`Bounds::shared`].
    shared: u32,
    /// For each entry, the four bytes of its key after the shared ones, padded with zeros.
    heads: [u32; CAPACITY],
    entries: ArrayVec<T, CAPACITY>,
}

impl<T: Keyed> Sorted<T> {
    pub(super) fn new(entries: impl IntoIterator<Item = T>, bounds: Bounds<'_>) -> Self {
        let entries = entries.into_iter().collect();
        let mut sorted = Sorted { shared: bounds.shared() as u32, heads: [0; CAPACITY], entries };
        debug_assert!(
            sorted.entries.is_sorted_by(|one, next| one.key() < next.key()),
            "the keys of a node must ascend"
        );
        for at in 0..sorted.entries.len() {
            sorted.heads[at] = sorted.head(sorted.entries[at].key());
        }
        sorted
    }

    fn head(&self, key: &[u8]) -> u32 {
        let rest = &key[self.shared as usize..];
        let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        u32::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
    }

    pub(super) fn entries(&self) -> &[T] {
        &self.entries
    }

    /// Returns an entry for a change that keeps its key.
    pub(super) fn entry_mut(&mut self, at: usize) -> &mut T {
        &mut self.entries[at]
    }

    /// Reads the cache lines that a search begins with. The result means nothing.
    pub(super) fn touch(&self) -> u32 {
        self.shared ^ self.heads[CAPACITY / 2] ^ self.entries.len() as u32
    }

    /// Returns the position of the first entry that may have the key, without reading any entry.
    #[inline]
    pub(super) fn first_candidate(&self, key: &[u8]) -> usize {
        let head = self.head(key);
        let heads = &self.heads[..self.entries.len()];
        // Counting has no branches, and loads the cache lines in parallel.
        heads.iter().map(|other| u32::from(*other < head)).fold(0, u32::wrapping_add) as usize
    }

    /// Returns the position of the key, or else where it belongs.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let head = self.head(key);
        let heads = &self.heads[..self.entries.len()];
        let first = self.first_candidate(key);
        let ties = heads[first..].iter().take_while(|other| **other == head).count();
        match self.entries[first..first + ties].binary_search_by(|entry| entry.key().cmp(key)) {
            Ok(at) => Ok(first + at),
            Err(at) => Err(first + at),
        }
    }

    /// Returns the number of entries below the key.
    pub(super) fn below(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|at| at)
    }

    /// Returns the number of entries up to and including the key.
    pub(super) fn upto(&self, key: &[u8]) -> usize {
        self.search(key).map_or_else(|at| at, |at| at + 1)
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.is_full()
    }

    pub(super) fn insert(&mut self, at: usize, entry: T) {
        self.heads.copy_within(at..self.entries.len(), at + 1);
        self.heads[at] = self.head(entry.key());
        self.entries.insert(at, entry);
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        self.heads.copy_within(at + 1..self.entries.len(), at);
        self.entries.remove(at)
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = T> {
        self.entries.drain(..)
    }
}
