//! Finds the polls whose range contains a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::kv::two_phase::{Claim, Claims};

/// Ranges of keys, each with an ID. An empty end means no end.
#[derive(Default)]
pub(super) struct Index {
    /// The single-key ranges, which are the most frequent and the cheapest to find.
    keys: BTreeMap<Bytes, BTreeSet<u64>>,
    ranges: Claims<u64>,
}

fn is_one_key(start: &[u8], end: &[u8]) -> bool {
    end.strip_suffix(b"\0") == Some(start)
}

impl Index {
    pub(super) fn insert(&mut self, id: u64, start: &Bytes, end: &Bytes) {
        if is_one_key(start, end) {
            self.keys.entry(start.clone()).or_default().insert(id);
        } else {
            self.ranges.add(id, Claim::of_range(start, end, false).as_slice());
        }
    }

    pub(super) fn remove(&mut self, id: u64, start: &Bytes, end: &Bytes) {
        if !is_one_key(start, end) {
            return self.ranges.remove(id, Claim::of_range(start, end, false).as_slice());
        }
        if self.keys.get_mut(start).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.keys.remove(start);
        }
    }

    /// Adds the IDs of the ranges that contain the key.
    pub(super) fn find(&self, key: &[u8], found: &mut Vec<u64>) {
        found.extend(self.keys.get(key).into_iter().flatten());
        self.ranges.readers_of(key, found);
    }
}
