//! Adds up the space that folders and keys take.
//!
//! The keys arrive in order, so a folder is complete when the first key after it arrives. Only the largest folders and
//! keys are kept in memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use memchr::memmem::find_iter;
use serde_json::{Value, json};

use super::level::json_of_name;
use super::pages::key_after;
use super::{Client, Range, Select, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::kv::RECORD_OVERHEAD;

/// The most keys that a shard returns at a time, so that other reads get their turn.
const PAGE_KEYS: u32 = 8192;

/// A number of keys, and their size as counted against the store's size limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Size {
    pub bytes: u64,
    pub keys: u64,
}

/// The result of a measurement. Each list begins with the largest.
#[derive(Debug, PartialEq)]
pub(crate) struct Sizes {
    pub total: Size,
    pub folders: Vec<(Vec<u8>, Size)>,
    /// The number of smaller folders that the list leaves out.
    pub omitted_folders: u64,
    /// The keys that are in none of these folders.
    pub others: Size,
    pub largest_keys: Vec<(Vec<u8>, Size)>,
}

/// A measurement in progress.
pub(crate) struct Tally {
    prefix: Bytes,
    separator: Bytes,
    depth: usize,
    total: Size,
    /// The folders of the last key, the outermost first.
    open: Vec<(Vec<u8>, Size)>,
    folders: Largest,
    keys: Largest,
}

/// An entry's size, name and number of keys. Among equal sizes, the name that sorts first ranks higher, so a folder is
/// never dropped before its subfolders.
type Ranked = (u64, Reverse<Vec<u8>>, u64);

struct Largest {
    most: usize,
    /// The number of entries that were added, including dropped ones.
    count: u64,
    /// A min-heap of the largest entries.
    entries: BinaryHeap<Reverse<Ranked>>,
}

impl Size {
    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.keys += 1;
    }

    fn json(self) -> Value {
        json!({"keys": self.keys, "bytes": self.bytes})
    }
}

impl Largest {
    fn add(&mut self, name: &[u8], Size { bytes, keys }: Size) {
        self.count += 1;
        let is_full = self.entries.len() >= self.most;
        if is_full && self.entries.peek().is_none_or(|Reverse((least, ..))| bytes < *least) {
            return;
        }
        self.entries.push(Reverse((bytes, Reverse(name.to_vec()), keys)));
        if is_full {
            self.entries.pop();
        }
    }

    fn into_list(self) -> Vec<(Vec<u8>, Size)> {
        let sorted = self.entries.into_sorted_vec().into_iter();
        sorted.map(|Reverse((bytes, Reverse(name), keys))| (name, Size { bytes, keys })).collect()
    }
}

impl Tally {
    /// Measures the folders down to `depth` levels below the prefix. `folders` and `keys` limit the lengths of the
    /// lists.
    pub(crate) fn new(prefix: Bytes, separator: Bytes, depth: usize, folders: usize, keys: usize) -> Tally {
        let depth = if separator.is_empty() { 0 } else { depth };
        let [folders, keys] =
            [folders, keys].map(|most| Largest { most, count: 0, entries: BinaryHeap::new() });
        Tally { prefix, separator, depth, total: Size::default(), open: Vec::new(), folders, keys }
    }

    fn add(&mut self, key: &[u8], value_bytes: u64) {
        let bytes = key.len() as u64 + value_bytes + RECORD_OVERHEAD;
        self.total.add(bytes);
        self.keys.add(key, Size { bytes, keys: 1 });
        self.close_from(self.open.iter().take_while(|(folder, _)| key.starts_with(folder)).count());
        let start = self.open.last().map_or(self.prefix.len(), |(folder, _)| folder.len());
        for at in find_iter(&key[start..], &self.separator).take(self.depth - self.open.len()) {
            self.open.push((key[..start + at + self.separator.len()].to_vec(), Size::default()));
        }
        self.open.iter_mut().for_each(|(_, size)| size.add(bytes));
    }

    fn close_from(&mut self, level: usize) {
        for (folder, size) in self.open.drain(level..) {
            self.folders.add(&folder, size);
        }
    }

    fn finish(mut self) -> Sizes {
        self.close_from(0);
        let omitted_folders = self.folders.count - self.folders.entries.len() as u64;
        let folders = self.folders.into_list();
        let mut others = self.total;
        let is_outermost = |name: &[u8]| find_iter(&name[self.prefix.len()..], &self.separator).count() == 1;
        for (_, size) in folders.iter().filter(|(name, _)| is_outermost(name)) {
            others = Size { bytes: others.bytes - size.bytes, keys: others.keys - size.keys };
        }
        Sizes { total: self.total, folders, omitted_folders, others, largest_keys: self.keys.into_list() }
    }

    /// Reads the size of every key. `progress` gets the total so far.
    pub(crate) async fn measure(
        mut self,
        client: &Client,
        progress: impl Fn(Size),
    ) -> Result<Sizes, ClerkError> {
        let mut rest = Range { max_keys: PAGE_KEYS, ..Range::prefix(self.prefix.clone()) };
        let client = client.including_locks().non_atomic();
        let select = |range: &Range| client.select(Select { sizes: true, ..range.clone().into() });
        let mut pages = select(&rest);
        loop {
            let records = match pages.next().await {
                Ok(Some(records)) => records,
                Ok(None) => return Ok(self.finish()),
                // A busy store may compact the first page's revision. The sums need no consistent snapshot, so
                // continue.
                Err(ClerkError::Compacted { .. }) if !rest.start.starts_with(RESERVED_KEYS.as_bytes()) => {
                    pages = select(&rest);
                    continue;
                }
                Err(error) => return Err(error),
            };
            for record in &records {
                let value_bytes =
                    str::from_utf8(&record.value).ok().and_then(|text| text.parse::<u32>().ok());
                self.add(&record.key, value_bytes.ok_or_else(unexpected_response)?.into());
            }
            if let Some(last) = records.last() {
                rest.start = key_after(&last.key);
            }
            progress(self.total);
        }
    }
}

impl Sizes {
    pub(crate) fn json(&self) -> Value {
        let folder = |(name, size): &(Vec<u8>, Size)| {
            let name = json_of_name(name);
            json!({"folder": name, "keys": size.keys, "bytes": size.bytes})
        };
        let key = |(name, size): &(Vec<u8>, Size)| json!({"key": json_of_name(name), "bytes": size.bytes});
        json!({
            "total": self.total.json(), "folders": self.folders.iter().map(folder).collect::<Value>(),
            "others": self.others.json(), "largest_keys": self.largest_keys.iter().map(key).collect::<Value>(),
            "omitted_folders": self.omitted_folders,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_largest_folders_are_those_of_a_plain_count(
            keys in prop::collection::btree_map("p[ab/]{0,6}", 0..3_u64, 0..40),
            separator in prop::sample::select(vec!["/", "//", ""]),
            depth in 0..4_usize,
            most in 0..8_usize,
        ) {
            let mut tally = Tally::new("p".into(), separator.into(), depth, most, most);
            let mut folders: BTreeMap<Vec<u8>, Size> = BTreeMap::new();
            for (key, value_bytes) in &keys {
                tally.add(key.as_bytes(), *value_bytes);
                for (at, _) in key.match_indices(separator).take(depth).filter(|_| !separator.is_empty()) {
                    let size = folders.entry(key[..at + separator.len()].into()).or_default();
                    size.add(key.len() as u64 + value_bytes + RECORD_OVERHEAD);
                }
            }
            let mut expected = Vec::from_iter(folders);
            expected.sort_by_key(|(_, size)| Reverse(size.bytes));
            let omitted = expected.len().saturating_sub(most) as u64;
            expected.truncate(most);
            let is_listed = |key: &&String| expected.iter().any(|(folder, _)| key.as_bytes().starts_with(folder));
            let others = keys.len() - keys.keys().filter(is_listed).count();
            let sizes = tally.finish();
            prop_assert_eq!((sizes.total.keys, sizes.others.keys), (keys.len() as u64, others as u64));
            prop_assert_eq!((sizes.folders, sizes.omitted_folders), (expected, omitted));
            prop_assert_eq!(sizes.largest_keys.len(), most.min(keys.len()));
        }
    }

    #[test]
    fn a_million_folders_leave_only_the_largest_in_memory() {
        let mut tally = Tally::new(Bytes::new(), "/".into(), 2, 20, 10);
        for number in 0..1_000_000 {
            tally.add(format!("{number:07}/a/b").as_bytes(), if number == 777 { 5000 } else { 1 });
            assert!(tally.folders.entries.len() + tally.keys.entries.len() + tally.open.len() <= 32);
        }
        let sizes = tally.finish();
        assert_eq!(
            (&sizes.folders[0].0[..], &sizes.largest_keys[0].0[..]),
            (&b"0000777/"[..], &b"0000777/a/b"[..])
        );
    }
}
