//! Sorts the selected changes of a shard by key, in bounded memory.

use std::io;

use serde::{Deserialize, Serialize};

use crate::logic::kv::op::{AuditEntry, Revision};
use crate::maintenance::spool::{Items, Spool};

/// The memory for the changes that are sorted, or planned, together.
const CHUNK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 8 << 20 };

/// A change from the history.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Change {
    pub entry: AuditEntry,
    /// The shard's revision when the change was read.
    pub seen: Revision,
    /// The time from the start of the plan until then.
    pub read_ms: u64,
}

impl Change {
    fn key(&self) -> &[u8] {
        &self.entry.event.record.key
    }

    fn bytes(&self) -> usize {
        let event = &self.entry.event;
        size_of::<Change>() + event.record.payload() + event.previous.as_ref().map_or(0, |it| it.payload())
    }
}

pub(super) struct ByKey {
    unsorted: Vec<Change>,
    unsorted_bytes: usize,
    sorted: Spool<Change>,
}

impl ByKey {
    pub(super) fn new() -> ByKey {
        ByKey { unsorted: Vec::new(), unsorted_bytes: 0, sorted: Spool::new() }
    }

    pub(super) fn push(&mut self, change: Change) -> io::Result<()> {
        self.unsorted_bytes += change.bytes();
        self.unsorted.push(change);
        if self.unsorted_bytes < CHUNK_BYTES { Ok(()) } else { self.sort() }
    }

    fn sort(&mut self) -> io::Result<()> {
        self.unsorted_bytes = 0;
        self.unsorted.sort_by(|one, other| one.key().cmp(other.key()));
        self.unsorted.drain(..).try_for_each(|change| self.sorted.push(change.key(), &change))
    }

    /// Returns the changes by key. Those of one key are in the order in which they were pushed.
    pub(super) fn chunks(&mut self) -> io::Result<Chunks<'_>> {
        self.sort()?;
        let mut items = self.sorted.items()?;
        Ok(Chunks { next: items.next()?, items })
    }
}

pub(super) struct Chunks<'a> {
    items: Items<'a, Change>,
    next: Option<Change>,
}

impl Chunks<'_> {
    /// Passes all changes of the next keys to `add`. Returns whether there were any.
    pub(super) fn next(&mut self, mut add: impl FnMut(Change)) -> io::Result<bool> {
        let mut bytes = 0;
        while let Some(change) = self.next.take() {
            self.next = self.items.next()?;
            let ends_key = self.next.as_ref().is_none_or(|next| next.key() != change.key());
            bytes += change.bytes();
            add(change);
            if ends_key && bytes >= CHUNK_BYTES {
                break;
            }
        }
        Ok(bytes > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::kv::op::{Event, Record};

    #[test]
    fn chunks_are_small_and_have_all_changes_of_their_keys_in_order() {
        let change = |seen: u64| {
            let record = Record { key: format!("{:03}", seen * 37 % 200).into(), ..Record::default() };
            let entry =
                AuditEntry { event: Event { record, previous: None }, label: None, follows: 0, last: None };
            Change { entry, seen, read_ms: 0 }
        };
        let mut by_key = ByKey::new();
        for seen in 0..1000 {
            by_key.push(change(seen)).expect("it is written");
            assert!(by_key.unsorted.len() * size_of::<Change>() < CHUNK_BYTES);
        }
        let mut chunks = by_key.chunks().expect("it is read");
        let mut all = Vec::new();
        let mut before = 0;
        while chunks.next(|change| all.push(change)).expect("it is read") {
            assert_eq!(all.len() % 5, 0, "each key has five changes");
            assert!((all.len() - before - 5) * size_of::<Change>() < CHUNK_BYTES);
            before = all.len();
        }
        let mut expected = Vec::from_iter((0..1000).map(change));
        expected.sort_by(|one, other| one.key().cmp(other.key()));
        assert_eq!(all, expected);
    }

    /// A spool stores its items as arrays.
    #[test]
    fn each_change_is_read_as_it_was_written() {
        let write_and_read =
            |change: &Change| rmp_serde::from_slice(&rmp_serde::to_vec(change).expect("it is written"));
        seeds::values::check_round_trips(500, write_and_read);
    }
}
