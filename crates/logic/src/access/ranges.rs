//! Sets of keys, as ranges.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::blob;

/// The first key, and the exclusive end, which is empty if there is none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyRange(#[serde(with = "blob")] pub Bytes, #[serde(with = "blob")] pub Bytes);

/// Ranges in ascending order that neither overlap nor touch. Every call of a user copies them, so they are shared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<KeyRange>", into = "Vec<KeyRange>")]
pub struct KeyRanges(Arc<[KeyRange]>);

impl From<Vec<KeyRange>> for KeyRanges {
    fn from(mut ranges: Vec<KeyRange>) -> KeyRanges {
        ranges.retain(|KeyRange(start, end)| end.is_empty() || start < end);
        ranges.sort_unstable();
        let mut joined: Vec<KeyRange> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(KeyRange(_, end)) if end.is_empty() => break,
                Some(KeyRange(_, end)) if range.0 <= *end => {
                    if range.1.is_empty() || range.1 > *end {
                        *end = range.1;
                    }
                }
                _ => joined.push(range),
            }
        }
        KeyRanges(joined.into())
    }
}

impl From<KeyRanges> for Vec<KeyRange> {
    fn from(ranges: KeyRanges) -> Vec<KeyRange> {
        ranges.0.to_vec()
    }
}

impl KeyRanges {
    /// Returns whether the ranges contain no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ranges.
    pub fn as_slice(&self) -> &[KeyRange] {
        &self.0
    }

    /// Returns the end of the range that contains a key.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<&Bytes> {
        let KeyRange(_, end) = self.0[..self.0.partition_point(|range| &range.0[..] <= key)].last()?;
        (end.is_empty() || key < &end[..]).then_some(end)
    }

    /// Whether a key is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.end_after(key).is_some()
    }

    /// Whether `start` and all keys from there to before `end` are in the set. An empty `end` means no end.
    pub fn covers(&self, start: &[u8], end: &[u8]) -> bool {
        self.end_after(start).is_some_and(|own| own.is_empty() || (!end.is_empty() && end <= &own[..]))
    }

    /// Returns the approximate size in a message.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|KeyRange(start, end)| 8 + start.len() + end.len()).sum()
    }
}
