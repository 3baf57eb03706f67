//! Buffers and sorts the pairs of a map task in memory.

use std::cmp::Ordering;
use std::hint::black_box;

use super::block::{pair, push_pair};
use super::groups::Pairs;
use super::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::key_fields::Order;

/// The memory that a pair needs besides its bytes.
const ENTRY_BYTES: usize = size_of::<u128>();
/// Offsets in the arena have 32 bits.
const MAX_BUDGET: usize = u32::MAX as usize;
/// The maximum number of pairs to sort at once. This takes at most a few seconds.
const SORT_AT_ONCE: usize = 4 << 20;
/// The progress is updated each time this many sorted pairs have been read.
const PAIRS_PER_STEP: usize = 64;
const CACHE_LINE: usize = 64;

/// An arena with encoded pairs, and an entry for each of them.
///
/// An entry is one integer: the partition (32 bits), the [prefix](Order::prefix) of the key (64 bits), and the
/// offset in the arena (32 bits). Most comparisons need only this integer, and equal keys keep their order.
#[derive(Debug)]
pub(super) struct Sorter {
    arena: Vec<u8>,
    entries: Vec<u128>,
    budget: usize,
    order: Order,
}

impl Sorter {
    /// Creates a sorter for about `budget` bytes. The address space is reserved at once, but memory is only used when
    /// it is filled.
    pub(super) fn new(budget: usize, order: Order) -> Self {
        let budget = budget.min(MAX_BUDGET);
        Self {
            arena: Vec::with_capacity(budget),
            // Enough if an average pair is at least as long as its entry. Otherwise the vector grows.
            entries: Vec::with_capacity(budget / ENTRY_BYTES / 2),
            budget,
            order,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether a pair of `bytes` bytes fits. An empty sorter accepts every pair.
    #[inline]
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let used = self.arena.len() + self.entries.len() * ENTRY_BYTES;
        // One entry for the pair, and as much for its encoded lengths.
        used + bytes + 2 * ENTRY_BYTES <= self.budget || self.is_empty()
    }

    /// Adds a pair. There must be room for it.
    #[inline]
    pub(super) fn push(&mut self, partition: u32, key: &[u8], value: &[u8]) {
        let arena_offset = u32::try_from(self.arena.len()).expect("the budget is below 4 GiB");
        push_pair(&mut self.arena, key, value);
        let prefix = self.order.prefix(key);
        self.entries.push(u128::from(partition) << 96 | u128::from(prefix) << 32 | u128::from(arena_offset));
    }

    /// Sorts the pairs by partition and key.
    pub(super) fn sort(&mut self, control: &Control) -> Result<(), TaskFailure> {
        let arena = self.arena.as_slice();
        let order = &self.order;
        // Comparisons that never read a key need no branches, which makes the sort up to three times as fast.
        sort_in_parts(&mut self.entries, SORT_AT_ONCE, Ord::cmp, control)?;
        // Chooses the order once, and not for each comparison.
        if matches!(order, Order::Bytes) {
            sort_equal_prefixes(&mut self.entries, arena, |a, b| a.cmp(b), control)
        } else {
            sort_equal_prefixes(&mut self.entries, arena, |a, b| order.compare(a, b), control)
        }
    }

    /// Returns the pairs of a partition. Call [`sort`](Self::sort) first.
    pub(super) fn partition<'a>(&'a self, partition: u32, control: &'a Control) -> Sorted<'a> {
        let start = self.entries.partition_point(|entry| entry >> 96 < u128::from(partition));
        let end = self.entries.partition_point(|entry| entry >> 96 <= u128::from(partition));
        Sorted { arena: &self.arena, entries: &self.entries[start..end], control }
    }

    pub(super) fn clear(&mut self) {
        self.arena.clear();
        self.entries.clear();
    }
}

/// Sorts the entries with the same partition and prefix by their whole keys. Such entries must be adjacent.
fn sort_equal_prefixes(
    entries: &mut [u128],
    arena: &[u8],
    compare: impl Fn(&[u8], &[u8]) -> Ordering + Copy,
    control: &Control,
) -> Result<(), TaskFailure> {
    let by_key = |a: &u128, b: &u128| compare(key_at(arena, *a), key_at(arena, *b)).then(a.cmp(b));
    let mut groups = entries.chunk_by_mut(|a, b| a >> 32 == b >> 32).filter(|group| group.len() > 1);
    groups.try_for_each(|group| sort_in_parts(group, SORT_AT_ONCE, by_key, control))
}

/// Sorts entries. More than `most` are first divided at their median, so that a long sort shows progress and can be
/// cancelled.
fn sort_in_parts(
    entries: &mut [u128],
    most: usize,
    compare: impl Fn(&u128, &u128) -> Ordering + Copy,
    control: &Control,
) -> Result<(), TaskFailure> {
    control.step();
    control.check()?;
    if entries.len() <= most {
        entries.sort_unstable_by(compare);
        return Ok(());
    }
    let (lower, _, upper) = entries.select_nth_unstable_by(entries.len() / 2, compare);
    sort_in_parts(lower, most, compare, control)?;
    sort_in_parts(upper, most, compare, control)
}

fn arena_offset(entry: u128) -> usize {
    (entry & u128::from(u32::MAX)) as usize
}

#[inline]
fn key_at(arena: &[u8], entry: u128) -> &[u8] {
    let (key, _) = pair(arena, arena_offset(entry)).expect("the arena contains whole pairs");
    &arena[key]
}

/// The sorted pairs of a partition. Reading them updates the progress, and checks whether the task was cancelled.
pub(super) struct Sorted<'a> {
    arena: &'a [u8],
    entries: &'a [u128],
    control: &'a Control,
}

impl Sorted<'_> {
    /// Loads the beginnings of the next pairs. They are scattered over the arena, and here their cache misses overlap.
    fn prefetch(&self) {
        let offsets = self.entries.iter().take(PAIRS_PER_STEP).map(|entry| arena_offset(*entry));
        let lines = offsets.flat_map(|offset| [offset, offset + CACHE_LINE]);
        black_box(lines.fold(0, |sum, at| sum ^ self.arena.get(at).unwrap_or(&0)));
    }
}

impl Pairs for Sorted<'_> {
    #[inline]
    fn peek(&self) -> Option<(&[u8], &[u8])> {
        let (key, value) =
            pair(self.arena, arena_offset(*self.entries.first()?)).expect("the arena contains whole pairs");
        Some((&self.arena[key], &self.arena[value]))
    }

    #[inline]
    fn advance(&mut self) -> Result<(), TaskFailure> {
        self.entries = &self.entries[1..];
        if self.entries.len().is_multiple_of(PAIRS_PER_STEP) {
            self.prefetch();
            self.control.step();
            self.control.check()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::logic::order::KeyOrder;

    fn contents(sorter: &Sorter, partition: u32, control: &Control) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs = sorter.partition(partition, control);
        let mut found = Vec::new();
        while let Some((key, value)) = pairs.peek() {
            found.push((key.to_vec(), value.to_vec()));
            pairs.advance().expect("no I/O error in memory");
        }
        found
    }

    proptest! {
        #[test]
        fn the_sort_is_stable(
            pairs in proptest::collection::vec((0u32..3, proptest::collection::vec(b'.'..=b'1', 0..12)), 0..60),
            (numeric, reverse) in any::<(bool, bool)>(),
        ) {
            let (order, control) = (KeyOrder { numeric, reverse }, Control::default());
            let mut sorter = Sorter::new(1 << 20, order.into());
            for (number, (partition, key)) in pairs.iter().enumerate() {
                prop_assert!(sorter.has_room(key.len() + 1));
                sorter.push(*partition, key, &[number as u8]);
            }
            sorter.sort(&control).expect("not cancelled");
            for partition in 0..3 {
                let mut expected: Vec<_> = pairs.iter().enumerate()
                    .filter(|(_, (p, _))| *p == partition)
                    .map(|(number, (_, key))| (key.clone(), vec![number as u8]))
                    .collect();
                expected.sort_by(|a, b| order.compare(&a.0, &b.0));
                prop_assert_eq!(contents(&sorter, partition, &control), expected);
            }
        }
    }

    #[test]
    fn a_full_sorter_has_no_room_and_an_empty_one_accepts_any_pair() {
        let mut sorter = Sorter::new(1000, Order::Bytes);
        assert!(sorter.has_room(5000));
        let mut pushed = 0;
        while sorter.has_room(10) {
            sorter.push(0, b"12345", b"67890");
            pushed += 1;
        }
        assert!((900..=1000).contains(&(pushed * (12 + ENTRY_BYTES))), "{pushed} pairs");
        sorter.clear();
        assert!(sorter.is_empty() && sorter.has_room(5000));
    }

    #[test]
    fn a_long_sort_shows_progress_and_can_be_cancelled() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut entries: Vec<u128> = (0..1000).map(|_| random.u128(..)).collect();
        let control = Control::default();
        sort_in_parts(&mut entries, 100, Ord::cmp, &control).expect("not cancelled");
        assert!(entries.is_sorted());
        assert!(control.progress().steps >= 10, "{:?}", control.progress());
        control.cancel();
        assert_eq!(sort_in_parts(&mut entries, 100, Ord::cmp, &control), Err(TaskFailure::cancelled()));
    }

    #[test]
    fn reading_sorted_pairs_shows_progress_and_can_be_cancelled() {
        let mut sorter = Sorter::new(1 << 20, Order::Bytes);
        (0..1000).for_each(|_| sorter.push(0, b"key", b"value"));
        let control = Control::default();
        assert_eq!(contents(&sorter, 0, &control).len(), 1000);
        assert!(control.progress().steps >= 10, "{:?}", control.progress());
        control.cancel();
        let mut pairs = sorter.partition(0, &control);
        let read = (0..1000).try_for_each(|_| pairs.advance());
        assert_eq!(read, Err(TaskFailure::cancelled()));
    }
}
