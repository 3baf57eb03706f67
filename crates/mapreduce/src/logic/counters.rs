//! The counters of tasks and jobs.
//!
//! A task returns its counters with its result, and only the accepted attempt counts. So retries do not change the
//! counters of a job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The group of the counters that every job has.
pub const TASK: &str = "task";
/// Records that mappers have read.
pub const MAP_INPUT_RECORDS: &str = "map input records";
/// Bytes in these records, including line ends, after decompression.
pub const MAP_INPUT_BYTES: &str = "map input bytes";
/// Pairs that mappers have emitted.
pub const MAP_OUTPUT_RECORDS: &str = "map output records";
/// Pairs that combining has removed: those that mappers have emitted, minus those in the map output.
pub const COMBINED_RECORDS: &str = "combined records";
/// Sorted runs that were written to disk because they did not fit into memory.
pub const SPILLED_RUNS: &str = "spilled runs";
/// Size of the map output on disk.
pub const MAP_OUTPUT_BYTES: &str = "map output bytes";
/// Keys that reducers have processed.
pub const REDUCE_INPUT_KEYS: &str = "reduce input keys";
/// Pairs that reducers have processed.
pub const REDUCE_INPUT_RECORDS: &str = "reduce input records";
/// Lines of output.
pub const OUTPUT_RECORDS: &str = "output records";
/// Bytes of output.
pub const OUTPUT_BYTES: &str = "output bytes";
/// How often a counter was dropped because there were too many.
pub const DROPPED_COUNTERS: &str = "dropped counters";
/// Records that mappers have skipped because they cannot be parsed.
#[doc(hidden)]
pub const SKIPPED_BAD_RECORDS: &str = "skipped bad records";
/// The counter group for skipped records. Each counter's name gives the location of one record and its problem.
#[doc(hidden)]
pub const BAD_RECORD: &str = "skipped bad record";
/// The group with one counter, which is named after the columns of the CSV file that a task has written.
#[doc(hidden)]
pub const CSV_COLUMNS: &str = "columns of CSV output";
/// The maximum number of counters in the `BAD_RECORD` group. They do not count against the limit for other counters.
const MAX_NAMED_RECORDS: usize = 100;

/// The counters of the group [`TASK`] that are never dropped.
const BUILT_IN: [&str; 12] = [
    MAP_INPUT_RECORDS,
    MAP_INPUT_BYTES,
    MAP_OUTPUT_RECORDS,
    COMBINED_RECORDS,
    SPILLED_RUNS,
    MAP_OUTPUT_BYTES,
    REDUCE_INPUT_KEYS,
    REDUCE_INPUT_RECORDS,
    OUTPUT_RECORDS,
    OUTPUT_BYTES,
    DROPPED_COUNTERS,
    SKIPPED_BAD_RECORDS,
];

/// The maximum number of other counters. They are kept in memory and in the cluster's store.
#[doc(hidden)]
pub const MAX_NAMES: usize = 1000;
/// The maximum length of a name in bytes. Longer names are truncated.
const MAX_NAME_BYTES: usize = 128;

/// Counters, ordered by group and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters(BTreeMap<String, BTreeMap<String, u64>>);

impl Counters {
    /// Adds to a counter. Names are truncated to 128 bytes. Besides the built-in counters, there is room for 1000. New
    /// ones beyond these are dropped, which [`DROPPED_COUNTERS`] counts.
    pub fn add(&mut self, group: &str, name: &str, amount: u64) {
        let group = truncate(group);
        let name = truncate(name);
        if let Some(count) = self.0.get_mut(group).and_then(|names| names.get_mut(name)) {
            *count = count.saturating_add(amount);
        } else if group == BAD_RECORD {
            if self.named_records() < MAX_NAMED_RECORDS {
                self.0.entry(group.to_string()).or_default().insert(name.to_string(), amount);
            }
        } else if (group == TASK && BUILT_IN.contains(&name)) || self.len() < MAX_NAMES {
            self.0.entry(group.to_string()).or_default().insert(name.to_string(), amount);
        } else {
            self.count(DROPPED_COUNTERS, 1);
        }
    }

    /// Subtracts from the counters that exist. Removes those that become negative, and returns their absolute values.
    pub(crate) fn subtract(&mut self, other: &Self) -> Self {
        let mut negative = Self::default();
        // If `other` has dropped counters, the result is no more complete because of it.
        for (group, name, amount) in other.iter().filter(|(g, n, _)| (*g, *n) != (TASK, DROPPED_COUNTERS)) {
            let Some(names) = self.0.get_mut(group) else { continue };
            match names.get_mut(name) {
                Some(count) if *count >= amount => *count -= amount,
                Some(count) => {
                    negative.add(group, name, amount - *count);
                    names.remove(name);
                }
                None => {}
            }
        }
        self.0.retain(|_, names| !names.is_empty());
        negative
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds to a counter of the group [`TASK`].
    pub fn count(&mut self, name: &str, amount: u64) {
        self.add(TASK, name, amount);
    }

    /// Adds all counters of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (group, name, amount) in other.iter() {
            self.add(group, name, amount);
        }
    }

    /// Returns the value of a counter, or 0 if it does not exist.
    pub fn get(&self, group: &str, name: &str) -> u64 {
        self.0.get(group).and_then(|names| names.get(name)).copied().unwrap_or(0)
    }

    /// Returns all counters: group, name and value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        self.0.iter().flat_map(|(group, names)| {
            names.iter().map(move |(name, amount)| (group.as_str(), name.as_str(), *amount))
        })
    }

    /// Returns the names of the counters in a group.
    pub(crate) fn names(&self, group: &str) -> impl Iterator<Item = &str> {
        self.0.get(group).into_iter().flat_map(BTreeMap::keys).map(String::as_str)
    }

    /// Returns the number of counters that are not built in.
    fn len(&self) -> usize {
        let built_in =
            self.0.get(TASK).map(|names| BUILT_IN.iter().filter(|name| names.contains_key(**name)));
        let all: usize = self.0.values().map(BTreeMap::len).sum();
        all - built_in.map_or(0, Iterator::count) - self.named_records()
    }

    fn named_records(&self) -> usize {
        self.0.get(BAD_RECORD).map_or(0, BTreeMap::len)
    }

    /// Returns the names in the group [`BAD_RECORD`], ordered by file and line.
    #[doc(hidden)]
    pub fn bad_records(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.names(BAD_RECORD).collect();
        names.sort_by_cached_key(|&name| {
            // A number with fewer digits comes first.
            let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
            runs.map(|run| (run[0].is_ascii_digit().then_some(run.len()), run)).collect::<Vec<_>>()
        });
        names
    }
}

fn truncate(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_added_up_and_sorted_by_name() {
        let mut a = Counters::default();
        a.add("g", "b", 1);
        a.add("g", "a", 2);
        let mut b = Counters::default();
        b.count(OUTPUT_RECORDS, 7);
        b.add("g", "b", u64::MAX);
        a.merge(&b);
        let found: Vec<_> = a.iter().collect();
        assert_eq!(found, [("g", "a", 2), ("g", "b", u64::MAX), (TASK, OUTPUT_RECORDS, 7)]);
        assert_eq!(a.get("g", "a"), 2);
        assert_eq!(a.get("g", "c"), 0);
    }

    #[test]
    fn the_number_and_length_of_names_are_limited() {
        let mut counters = Counters::default();
        for n in 0..2 * MAX_NAMES {
            counters.add("é".repeat(1000).as_str(), &n.to_string(), 1);
        }
        assert_eq!(counters.len(), MAX_NAMES);
        assert!(counters.iter().all(|(group, _, _)| group == TASK || group.len() == MAX_NAME_BYTES));
        counters.count(OUTPUT_RECORDS, 7);
        assert_eq!((counters.get(TASK, OUTPUT_RECORDS), counters.get(TASK, DROPPED_COUNTERS)), (7, 1000));
        counters.add(&"é".repeat(64), "0", 1);
        assert_eq!(counters.get(&"é".repeat(64), "0"), 2, "existing counters still count");
    }
}
