//! The arguments of reads that [`Range`] alone cannot express: selections, and the changes of a range.

use std::fmt;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::blob;
use super::op::{LockKeys, Range, Record, Revision};
use super::optional_fields::serialize_with_optional_fields;

/// A range of keys as of any revision in the history, which can be counted, filtered and sorted.
///
/// The keys are filtered first, then sorted, then limited. Keys of the cluster itself are never selected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "EncodedSelect")]
pub struct Select {
    /// The keys, and the limits of the reply.
    pub range: Range,
    /// The revision to read at; 0: the current state.
    pub at: Revision,
    /// Whether to count all keys of the range, whatever the filters and limits.
    pub count: bool,
    /// Whether to return only the count.
    pub count_only: bool,
    /// What to sort by. Ties are in the byte order of their keys, also if the order is reversed.
    pub order: Order,
    /// Whether the highest come first.
    pub reverse: bool,
    /// The number of sorted keys to pass over. With [`at`](Self::at), this reads any order in pages.
    pub offset: u64,
    /// Selects only keys that were created within these revisions.
    pub created: Revisions,
    /// Selects only keys that were last changed within these revisions.
    pub modified: Revisions,
    /// Whether to return the length of each value, as a decimal number, instead of the value.
    #[doc(hidden)]
    pub sizes: bool,
    /// If not 0, each value is truncated to this many bytes.
    #[doc(hidden)]
    pub value_bytes: u32,
}

serialize_with_optional_fields!(Select {
    required: range, at, count, count_only, order, reverse, offset, created, modified;
    optional: sizes, value_bytes;
});

/// A selection as it is decoded. The logs of 0.7.0 and 0.8.0 omit `sizes` if it is false, and so can have `value_bytes`
/// in its place.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "struct Select")]
struct EncodedSelect {
    range: Range,
    at: Revision,
    count: bool,
    count_only: bool,
    order: Order,
    reverse: bool,
    offset: u64,
    created: Revisions,
    modified: Revisions,
    sizes: SizesOrValueBytes,
    value_bytes: u32,
}

#[derive(Default)]
struct SizesOrValueBytes {
    sizes: bool,
    value_bytes: u32,
}

impl<'de> Deserialize<'de> for SizesOrValueBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return deserializer.deserialize_bool(Self::default());
        }
        deserializer.deserialize_any(Self::default())
    }
}

impl Visitor<'_> for SizesOrValueBytes {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a boolean")
    }

    fn visit_bool<E: Error>(self, sizes: bool) -> Result<Self, E> {
        Ok(Self { sizes, ..self })
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self, E> {
        Ok(Self { value_bytes: u32::try_from(number).map_err(E::custom)?, ..self })
    }
}

impl From<EncodedSelect> for Select {
    fn from(encoded: EncodedSelect) -> Select {
        Select {
            range: encoded.range,
            at: encoded.at,
            count: encoded.count,
            count_only: encoded.count_only,
            order: encoded.order,
            reverse: encoded.reverse,
            offset: encoded.offset,
            created: encoded.created,
            modified: encoded.modified,
            sizes: encoded.sizes.sizes,
            value_bytes: encoded.value_bytes.max(encoded.sizes.value_bytes),
        }
    }
}

impl Select {
    /// Compares two records in the order of the selection.
    #[doc(hidden)]
    pub fn compare(&self, one: &Record, other: &Record) -> std::cmp::Ordering {
        let order = match self.order {
            Order::Key => one.key.cmp(&other.key),
            Order::Version => one.version.cmp(&other.version),
            Order::Created => one.created.cmp(&other.created),
            Order::Modified => one.modified.cmp(&other.modified),
            Order::Value => one.value.cmp(&other.value),
        };
        let order = if self.reverse { order.reverse() } else { order };
        order.then_with(|| one.key.cmp(&other.key))
    }
}

impl From<Range> for Select {
    fn from(range: Range) -> Select {
        Select { range, ..Select::default() }
    }
}

/// What a selection is sorted by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Order {
    /// The bytes of the key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The revision that created the key.
    Created,
    /// The revision of the last change.
    Modified,
    /// The bytes of the value.
    Value,
}

/// Bounds on a revision. Both are inclusive, and 0 means no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Revisions {
    /// The lowest revision.
    pub min: Revision,
    /// The highest revision.
    pub max: Revision,
}

impl Revisions {
    /// Whether the revision is within the bounds.
    pub fn contains(self, revision: Revision) -> bool {
        self.min <= revision && (self.max == 0 || revision <= self.max)
    }
}

/// The changes of a range of keys after a revision. Keys of the cluster itself are left out.
///
/// To continue, repeat it with the `upto` of the reply as `after`, and with the `skip` of the reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Changes {
    /// The first key.
    #[serde(with = "blob")]
    pub start: Bytes,
    /// The exclusive end; empty for no end.
    #[serde(with = "blob")]
    pub end: Bytes,
    /// The last revision that is not wanted.
    pub after: Revision,
    /// The position within the next revision, if an earlier reply had only a part of it.
    pub skip: u64,
    /// Whether each event also has the record before the change.
    pub previous: bool,
    /// The size of the events at which the reply ends, in bytes; 0: the limit of the server.
    pub max_bytes: u32,
    /// Whether to leave out the keys of locks.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "crate::is_default")]
    pub lock_keys: LockKeys,
}

impl Changes {
    /// Returns the request for the changes of the keys in `range` after a revision.
    pub fn of(range: &Range, after: Revision) -> Changes {
        let Range { start, end, lock_keys, .. } = range.clone();
        Changes { start, end, after, lock_keys, ..Changes::default() }
    }

    /// Whether the key is in the range.
    pub fn covers(&self, key: &[u8]) -> bool {
        *key >= *self.start && (self.end.is_empty() || *key < *self.end)
    }
}
