//! Distributes keys over reducers.

use serde::{Deserialize, Serialize};

use super::job::{Fields, Setup};
use super::key_fields::{KeyFields, Order};
use super::options::JobOptions;
use super::order::KeyOrder;
use super::streaming::{Hash, hash_bytes};

/// How the user wants keys to be distributed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Partitioning {
    /// By a hash of the key.
    Hash,
    /// By a hash of the first fields of the key. Keys with the same first fields go to the same reducer.
    Fields {
        /// The byte between fields.
        separator: u8,
        /// The number of fields to hash, at least 1.
        first: u32,
    },
    /// By ranges, so that the concatenated outputs are sorted. The boundaries are computed from a sample of the keys.
    Range,
}

/// A [`Partitioning`] with everything needed to assign a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Partitioner {
    /// By a hash of the key.
    Hash,
    /// By a hash of the first fields.
    Fields {
        /// The byte between fields.
        separator: u8,
        /// The number of fields to hash.
        first: u32,
    },
    /// Reducer n gets the keys from boundary n - 1 (inclusive) to boundary n (exclusive).
    Range {
        /// In the order of the keys, one fewer than there are reducers.
        boundaries: Vec<Vec<u8>>,
        /// The order of the keys.
        order: KeyOrder,
    },
}

impl Partitioner {
    /// Returns the partition of a key, which is less than `reducers`.
    ///
    /// # Panics
    /// If there are no reducers.
    pub fn partition(&self, key: &[u8], reducers: u32) -> u32 {
        assert!(reducers > 0, "the number of reducers must not be zero");
        match self {
            _ if reducers == 1 => 0,
            Self::Hash => hash_partition(key, reducers),
            Self::Fields { separator, first } => {
                let fields = Fields { separator: *separator, key_fields: *first };
                hash_partition(fields.cut(key).0, reducers)
            }
            Self::Range { boundaries, order } => {
                range_partition(boundaries, reducers, |boundary| order.compare(boundary, key).is_le())
            }
        }
    }
}

/// Assigns the keys of a job to its reducers: as its [`Partitioner`] does, unless it has options.
#[derive(Debug)]
pub(crate) struct Partitions<'a> {
    rule: Rule<'a>,
    reducers: u32,
}

#[derive(Debug)]
enum Rule<'a> {
    Planned(&'a Partitioner),
    /// Ranges in an order by fields.
    Range(&'a [Vec<u8>], &'a Order),
    /// The hash of Hadoop's `KeyFieldBasedPartitioner`.
    Fields(&'a KeyFields),
    Java(Hash),
}

impl<'a> Partitions<'a> {
    pub(crate) fn of(setup: &'a Setup, options: &'a JobOptions, order: &'a Order) -> Self {
        let Setup { partitioner, reducers, .. } = setup;
        let rule = match (partitioner, order, &options.partition_keys, &options.streaming) {
            (Partitioner::Range { boundaries, .. }, order @ Order::Fields(_), ..) => {
                Rule::Range(boundaries, order)
            }
            (_, _, Some(fields), _) => Rule::Fields(fields),
            (.., Some(streaming)) => Rule::Java(streaming.hash),
            _ => Rule::Planned(partitioner),
        };
        Self { rule, reducers: *reducers }
    }

    /// Returns the partition of a key. The job must have reducers.
    #[inline]
    pub(crate) fn partition(&self, key: &[u8]) -> u32 {
        match self.rule {
            Rule::Planned(partitioner) => partitioner.partition(key, self.reducers),
            _ => self.other_partition(key),
        }
    }

    #[inline(never)]
    fn other_partition(&self, key: &[u8]) -> u32 {
        let of_hash = |hash: u32| (hash & 0x7fff_ffff) % self.reducers;
        match &self.rule {
            _ if self.reducers == 1 => 0,
            Rule::Planned(partitioner) => partitioner.partition(key, self.reducers),
            Rule::Range(boundaries, order) => {
                range_partition(boundaries, self.reducers, |boundary| order.compare(boundary, key).is_le())
            }
            // Hadoop decodes the key first.
            Rule::Fields(fields) => {
                of_hash(fields.select(String::from_utf8_lossy(key).as_bytes()).fold(0, hash_bytes))
            }
            Rule::Java(hash) => of_hash(hash.of(key)),
        }
    }
}

/// Returns the number of boundaries that a key has reached.
#[inline]
fn range_partition(boundaries: &[Vec<u8>], reducers: u32, is_reached: impl Fn(&Vec<u8>) -> bool) -> u32 {
    u32::try_from(boundaries.partition_point(is_reached)).unwrap_or(u32::MAX).min(reducers - 1)
}

/// FNV-1a with 32 bits, without the sign bit, modulo the number of reducers, as in the MIT labs.
fn hash_partition(bytes: &[u8], reducers: u32) -> u32 {
    let hash =
        bytes.iter().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    (hash & 0x7fff_ffff) % reducers
}

/// Returns boundaries that divide a sample of keys into equal parts, one for each reducer.
///
/// A key that makes up a large part of the sample may be several boundaries at once. The partitions between them stay
/// empty, because a key is never divided.
pub fn boundaries(sample: Vec<Vec<u8>>, reducers: u32, order: KeyOrder) -> Vec<Vec<u8>> {
    boundaries_in(sample, reducers, &order.into())
}

/// Like [`boundaries`], for any order of a job.
pub(crate) fn boundaries_in(mut sample: Vec<Vec<u8>>, reducers: u32, order: &Order) -> Vec<Vec<u8>> {
    sample.sort_unstable_by(|a, b| order.compare(a, b));
    if sample.is_empty() {
        return vec![Vec::new(); reducers.saturating_sub(1) as usize];
    }
    (1..reducers as usize).map(|n| sample[n * sample.len() / reducers as usize].clone()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn letters_have_the_same_partitions_as_in_the_mit_labs() {
        let found: Vec<u32> =
            (b'a'..=b'j').map(|letter| Partitioner::Hash.partition(&[letter], 10)).collect();
        assert_eq!(found, [2, 9, 0, 5, 6, 3, 4, 3, 4, 1]);
    }

    #[test]
    fn keys_with_the_same_first_fields_have_the_same_partition() {
        let by_two = Partitioner::Fields { separator: b'.', first: 2 };
        let of = |key: &str| by_two.partition(key.as_bytes(), 1000);
        assert_eq!(of("a.b.c"), of("a.b.d"));
        assert_eq!(of("a.b.c"), of("a.b"));
        assert_ne!(of("a.b.c"), of("a.c.c"));
    }

    proptest! {
        #[test]
        fn ranges_are_ordered_and_valid(
            keys in proptest::collection::vec(proptest::collection::vec(b'-'..=b'9', 0..4), 0..60),
            reducers in 1u32..9,
            (numeric, reverse) in any::<(bool, bool)>(),
        ) {
            let order = KeyOrder { numeric, reverse };
            let range = Partitioner::Range { boundaries: boundaries(keys.clone(), reducers, order), order };
            let mut keys = keys;
            keys.sort_by(|a, b| order.compare(a, b));
            let found: Vec<u32> = keys.iter().map(|key| range.partition(key, reducers)).collect();
            prop_assert!(found.is_sorted());
            prop_assert!(found.iter().all(|partition| *partition < reducers));
        }
    }

    #[test]
    fn ranges_have_equal_sizes_if_the_sample_is_uniform() {
        let keys: Vec<Vec<u8>> = (0..1000u32).map(|n| n.to_be_bytes().to_vec()).collect();
        let order = KeyOrder::default();
        let range = Partitioner::Range { boundaries: boundaries(keys.clone(), 4, order), order };
        for partition in 0..4 {
            assert_eq!(keys.iter().filter(|key| range.partition(key, 4) == partition).count(), 250);
        }
    }
}
