//! Sorts selections by something else than their keys, and keeps the order of long ones for their next pages.

use std::cmp::Ordering;
use std::collections::VecDeque;

use super::history::Past;
use super::op::{OpResult, Order, Range, Revision, Select};
use super::read::Page;
use super::select::{Source, Stop};
use super::walk::{Steps, Walk};

/// A selection of at most this many keys, or with such a limit, is sorted for each reply.
const FEW_KEYS: u32 = 1024;

/// The limits of one kept order, in keys and in their bytes. A longer selection is sorted again for each such part.
const PART_KEYS: usize = 1 << 18;
const PART_BYTES: usize = 7 << 20;

/// The limits of all kept orders of a shard.
const MAX_SORTINGS: usize = 64;
const MAX_BYTES: usize = 16 << 20;

/// Returns at most `wanted` records of a selection in its order, from its offset on. Only these are sorted, and
/// the records after them are dropped on the way.
pub(super) fn sort_window<'a>(
    select: &Select,
    walk: &mut Walk<'a>,
    wanted: usize,
) -> Result<Vec<Past<'a>>, Stop> {
    let offset = usize::try_from(select.offset).unwrap_or(usize::MAX);
    let end = offset.saturating_add(wanted);
    let order = |one: &Past<'_>, other: &Past<'_>| compare(select, *one, *other);
    let split = |records: &mut Vec<Past<'a>>, at: usize| {
        if at > 0 && at < records.len() {
            records.select_nth_unstable_by(at, order);
        }
        at.min(records.len())
    };
    let mut records = Vec::new();
    while let Some(past) = walk.next_selected()? {
        records.push(past);
        if records.len() >= end.saturating_mul(2) {
            let end = split(&mut records, end);
            records.truncate(end);
        }
    }
    let end = split(&mut records, end);
    records.truncate(end);
    let offset = split(&mut records, offset);
    records.drain(..offset);
    records.sort_unstable_by(order);
    Ok(records)
}

fn compare(select: &Select, one: Past<'_>, other: Past<'_>) -> Ordering {
    let order = match select.order {
        Order::Key => one.head.key().cmp(other.head.key()),
        Order::Version => one.head.version().cmp(&other.head.version()),
        Order::Created => one.head.created().cmp(&other.head.created()),
        Order::Modified => one.head.modified().cmp(&other.head.modified()),
        Order::Value => one.value().cmp(other.value()),
    };
    if select.reverse { order.reverse() } else { order }.then_with(|| one.head.key().cmp(other.head.key()))
}

/// The orders of the long selections that clients of one shard are reading page by page. They are no part of its state,
/// and have only keys, so that they keep no compacted value in memory.
#[doc(hidden)]
#[derive(Default)]
pub struct Sortings {
    /// The one that was used last is last.
    kept: VecDeque<Sorting>,
    /// The number of sorts so far.
    pub(super) sorts: u64,
}

/// A part of the order of a selection.
struct Sorting {
    /// See [`identity`].
    of: Select,
    /// The offset of the first key.
    first: u64,
    keys: Vec<u8>,
    /// Where each key ends.
    ends: Vec<u32>,
    is_last_part: bool,
}

/// Returns what all pages of a selection have in common.
fn identity(select: &Select, current: Revision) -> Select {
    // Copies, because the bounds share the memory of their whole request.
    let [start, end] = [&select.range.start, &select.range.end].map(|key| key.to_vec().into());
    let at = if select.at == 0 { current } else { select.at };
    let range = Range { start, end, lock_keys: select.range.lock_keys, ..Range::default() };
    Select { range, at, count: false, offset: 0, ..select.clone() }
}

impl Source<'_> {
    /// Whether a selection is sorted, and probably has so many pages that it needs [`Sortings`].
    pub(super) fn needs_sortings(self, select: &Select) -> bool {
        let is_one_page = select.offset == 0 && (1..=FEW_KEYS).contains(&select.range.max_keys);
        let is_sorted = select.order != Order::Key && !select.count_only;
        is_sorted && !is_one_page && self.count_now(&select.range) > FEW_KEYS.into()
    }
}

impl Sortings {
    /// Executes a selection without a limit of its steps.
    pub(super) fn select<'a>(&mut self, source: Source<'a>, select: &'a Select) -> Result<OpResult, Stop> {
        self.kept.retain(|sorting| sorting.of.at >= source.history.oldest());
        if !source.needs_sortings(select) {
            return Ok(source.select(select, u64::MAX)?.0);
        }
        source.check_revision(select)?;
        let mut steps = Steps::up_to(u64::MAX);
        let count = select.count.then(|| source.count(select, &mut steps)).transpose()?;
        let of = identity(select, source.history.journal().revision());
        let found = self.kept.iter().position(|sorting| sorting.of == of && sorting.has(select.offset));
        let sorting = match found.and_then(|position| self.kept.remove(position)) {
            Some(sorting) => sorting,
            None => {
                self.sorts += 1;
                let records =
                    source.walk(select, &mut steps, &|walk| sort_window(select, walk, PART_KEYS + 1))?;
                Sorting::new(of, select.offset, &records)
            }
        };
        let mut page = Page::of_selection(select, source.time_ms);
        let read = |key| source.history.read(key, source.rows.get(key), sorting.of.at, &mut 0);
        let is_full = sorting.keys_from(select.offset).filter_map(read).any(|past| !page.add(past));
        let more = is_full || !sorting.is_last_part;
        if is_full {
            self.keep(sorting);
        }
        Ok(OpResult::Selected { records: page.records, more, count })
    }

    fn keep(&mut self, sorting: Sorting) {
        self.kept.push_back(sorting);
        while self.kept.len() > MAX_SORTINGS
            || self.kept.iter().map(Sorting::bytes).sum::<usize>() > MAX_BYTES
        {
            self.kept.pop_front();
        }
    }
}

impl Sorting {
    fn new(of: Select, first: u64, records: &[Past<'_>]) -> Sorting {
        let mut keys = Vec::new();
        let mut ends = Vec::new();
        for key in records.iter().take(PART_KEYS).map(|past| past.head.key()) {
            if keys.len() + key.len() > PART_BYTES {
                break;
            }
            keys.extend_from_slice(key);
            ends.push(keys.len() as u32);
        }
        keys.shrink_to_fit();
        ends.shrink_to_fit();
        Sorting { of, first, is_last_part: ends.len() == records.len(), keys, ends }
    }

    fn has(&self, offset: u64) -> bool {
        offset.checked_sub(self.first).is_some_and(|position| position < self.ends.len() as u64)
    }

    fn keys_from(&self, offset: u64) -> impl Iterator<Item = &[u8]> {
        let start_of = |position: usize| self.ends[..position].last().map_or(0, |end| *end as usize);
        let positions = (offset - self.first) as usize..self.ends.len();
        positions.map(move |position| &self.keys[start_of(position)..start_of(position + 1)])
    }

    fn bytes(&self) -> usize {
        self.keys.len() + size_of_val(&self.ends[..]) + self.of.range.start.len() + self.of.range.end.len()
    }
}
