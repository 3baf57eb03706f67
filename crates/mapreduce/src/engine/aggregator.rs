//! Hash aggregation: combines the numbers of each key while pairs are emitted.

use std::hash::{BuildHasher, Hasher};

use hashbrown::{DefaultHashBuilder, HashTable};

/// The size of a slot in the table with its control byte.
const SLOT_BYTES: usize = size_of::<Slot>() + 1;
/// A table with more keys than this no longer fits in the CPU's caches. It then costs more than sorting the pairs,
/// unless it combines some of them.
const CACHED_KEYS: usize = 100_000;
/// A large table must combine at least one pair for this many keys.
const KEYS_PER_REPEAT: usize = 8;

/// Combines two numbers of a key; see [`Reducer::fold`](super::function::Reducer::fold).
pub(super) type Fold = fn(u64, u64) -> u64;

#[derive(Clone, Copy, Debug)]
struct Slot {
    start: u32,
    length: u32,
    number: u64,
}

/// A hash table from keys to numbers. The keys are stored in one buffer.
#[derive(Debug)]
pub(super) struct Aggregator {
    fold: Fold,
    hasher: DefaultHashBuilder,
    table: HashTable<Slot>,
    arena: Vec<u8>,
    budget: usize,
    /// The number of pairs whose key was already in the table.
    repeats: usize,
}

impl Aggregator {
    pub(super) fn new(fold: Fold, budget: usize) -> Self {
        let budget = budget.min(u32::MAX as usize);
        Self {
            fold,
            hasher: DefaultHashBuilder::default(),
            table: HashTable::new(),
            arena: Vec::new(),
            budget,
            repeats: 0,
        }
    }

    /// Combines a number with that of its key. Returns `false`, and changes nothing, if the key is new, and there is
    /// no room for it or the aggregator [is useless](Self::is_useless). An empty aggregator accepts every key.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], number: u64) -> bool {
        let hash = hash(&self.hasher, key);
        let arena = &self.arena;
        if let Some(slot) = self.table.find_mut(hash, |slot| key_of(arena, slot) == key) {
            slot.number = (self.fold)(slot.number, number);
            self.repeats += 1;
            return true;
        }
        self.insert(hash, key, number)
    }

    #[cold]
    fn insert(&mut self, hash: u64, key: &[u8], number: u64) -> bool {
        if !self.table.is_empty() && (!self.has_room(key.len()) || self.is_useless()) {
            return false;
        }
        let start = u32::try_from(self.arena.len()).expect("the budget is below 4 GiB");
        let length = u32::try_from(key.len()).expect("a key is shorter than 4 GiB");
        self.arena.extend_from_slice(key);
        let hasher = &self.hasher;
        let arena = &self.arena;
        let hash_of = |slot: &Slot| self::hash(hasher, key_of(arena, slot));
        self.table.insert_unique(hash, Slot { start, length, number }, hash_of);
        true
    }

    /// Whether there are many keys, and almost all of them have occurred only once.
    pub(super) fn is_useless(&self) -> bool {
        self.table.len() >= CACHED_KEYS && self.repeats < self.table.len() / KEYS_PER_REPEAT
    }

    /// The buffer and the table double their size when they are full. During the move, the old and the new one are in
    /// memory.
    fn has_room(&self, key: usize) -> bool {
        let peak = |full: bool, bytes: usize| if full { 3 * bytes } else { bytes };
        let table =
            peak(self.table.len() == self.table.capacity(), self.table.capacity() * 8 / 7 * SLOT_BYTES);
        let arena = peak(self.arena.len() + key > self.arena.capacity(), self.arena.capacity());
        table + arena <= self.budget
    }

    /// Returns all keys and their numbers, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.table.iter().map(|slot| (key_of(&self.arena, slot), slot.number))
    }

    pub(super) fn clear(&mut self) {
        self.table.clear();
        self.arena.clear();
        self.repeats = 0;
    }
}

#[inline]
fn hash(hasher: &DefaultHashBuilder, key: &[u8]) -> u64 {
    let mut hasher = hasher.build_hasher();
    hasher.write(key);
    hasher.finish()
}

#[inline]
fn key_of<'a>(arena: &'a [u8], slot: &Slot) -> &'a [u8] {
    &arena[slot.start as usize..slot.start as usize + slot.length as usize]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_agrees_with_a_map(keys in proptest::collection::vec(proptest::collection::vec(0u8..3, 0..5), 0..200)) {
            let mut aggregator = Aggregator::new(u64::wrapping_add, 1 << 20);
            let mut expected: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
            for (number, key) in keys.iter().enumerate() {
                prop_assert!(aggregator.add(key, number as u64));
                *expected.entry(key.clone()).or_default() += number as u64;
            }
            let found: BTreeMap<Vec<u8>, u64> = aggregator.iter().map(|(key, n)| (key.to_vec(), n)).collect();
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn an_aggregator_outgrows_the_caches_only_if_keys_repeat() {
        let accepted = |repeat_every: u32| {
            let mut aggregator = Aggregator::new(u64::max, 1 << 30);
            let mut add = |n: &u32| {
                let times = if n.is_multiple_of(repeat_every) { 2 } else { 1 };
                (0..times).all(|_| aggregator.add(&n.to_be_bytes(), 1))
            };
            (0..2 * CACHED_KEYS as u32).take_while(&mut add).count()
        };
        assert_eq!(accepted(100), CACHED_KEYS);
        assert_eq!(accepted(4), 2 * CACHED_KEYS);
    }

    #[test]
    fn a_full_aggregator_accepts_only_known_keys() {
        let budget = 100_000;
        let mut aggregator = Aggregator::new(u64::max, budget);
        let count = (0u32..).take_while(|n| aggregator.add(&n.to_be_bytes(), 1)).count();
        assert!((1000..5000).contains(&count), "{count}");
        assert!(aggregator.add(&0u32.to_be_bytes(), 7), "a known key needs no room");
        assert!(aggregator.table.allocation_size() + aggregator.arena.capacity() <= budget);
        aggregator.clear();
        assert!(aggregator.iter().next().is_none() && aggregator.add(&[0; 1000], 1));
    }
}
