//! Patterns of keys, and the ranges that have to be read for them.

use bytes::Bytes;

use crate::logic::kv::op::Range;

/// A glob that matches whole keys, stored as its literal parts. Any bytes may appear between two parts.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pattern {
    parts: Vec<Bytes>,
}

/// Whether `range` begins before the end of `earlier`.
fn begins_within(range: &Range, earlier: &Range) -> bool {
    earlier.end.is_empty() || range.start < earlier.end
}

impl Pattern {
    pub(crate) fn new(parts: Vec<Bytes>) -> Pattern {
        assert!(!parts.is_empty(), "a pattern has a part, which may be empty");
        Pattern { parts }
    }

    pub(crate) fn prefix(prefix: Bytes) -> Pattern {
        Pattern::new(vec![prefix, Bytes::new()])
    }

    pub(crate) fn parts(&self) -> &[Bytes] {
        &self.parts
    }

    pub(crate) fn as_prefix(&self) -> Option<&Bytes> {
        if let [prefix, rest] = &self.parts[..] { rest.is_empty().then_some(prefix) } else { None }
    }

    pub(crate) fn matches_all(&self) -> bool {
        self.parts.len() > 1 && self.parts.iter().all(Bytes::is_empty)
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        let [first, middle @ .., last] = &self.parts[..] else { return self.parts[0] == key };
        let Some(rest) = key.strip_prefix(&first[..]).and_then(|rest| rest.strip_suffix(&last[..])) else {
            return false;
        };
        // Matching each part as early as possible leaves the most room for the later parts.
        let rest = middle.iter().filter(|part| !part.is_empty()).try_fold(rest, |rest, part| {
            let at = rest.windows(part.len()).position(|bytes| *bytes == **part)?;
            Some(&rest[at + part.len()..])
        });
        rest.is_some()
    }

    /// Returns the smallest range with all keys that match.
    fn range(&self) -> Range {
        match &self.parts[..] {
            [key] => Range { keys_only: false, ..Range::version_of(key) },
            parts => Range::prefix(parts[0].clone()),
        }
    }

    /// Returns sorted, disjoint ranges that cover `patterns`. The keys between the patterns are excluded, because the
    /// user may lack permission to read them.
    pub(crate) fn ranges(patterns: &[Pattern]) -> Vec<Range> {
        let mut ranges = Vec::from_iter(patterns.iter().map(Pattern::range));
        // Two of these ranges are either apart or nested, and the outer one must come first.
        ranges.sort_by_key(|range| {
            (range.start.clone(), !range.end.is_empty(), std::cmp::Reverse(range.end.clone()))
        });
        ranges.dedup_by(|range, earlier| begins_within(range, earlier));
        ranges
    }

    /// Returns a single range that covers all `patterns`.
    pub(crate) fn span(patterns: &[Pattern]) -> Range {
        let ranges = Pattern::ranges(patterns);
        let (first, last) = ranges.first().zip(ranges.last()).expect("there is a pattern");
        Range { end: last.end.clone(), ..first.clone() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Tries every length for each star.
    fn matches_slowly(pattern: &[u8], key: &[u8]) -> bool {
        match pattern {
            [] => key.is_empty(),
            [b'*', rest @ ..] => (0..=key.len()).any(|at| matches_slowly(rest, &key[at..])),
            [byte, rest @ ..] => key.first() == Some(byte) && matches_slowly(rest, &key[1..]),
        }
    }

    fn bytes(alphabet: &[u8]) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(alphabet.to_vec()), 0..6)
    }

    proptest! {
        #[test]
        fn each_key_that_matches_is_in_exactly_one_range(
            texts in prop::collection::vec(bytes(b"\0a\xff*"), 1..5),
            keys in prop::collection::vec(bytes(b"\0a\xff"), 50),
        ) {
            let parse = |text: &Vec<u8>| {
                Pattern::new(text.split(|byte| *byte == b'*').map(Bytes::copy_from_slice).collect())
            };
            let patterns = Vec::from_iter(texts.iter().map(parse));
            for key in keys {
                let has = |range: &Range| range.start <= key && (range.end.is_empty() || range.end > key);
                let count = Pattern::ranges(&patterns).iter().filter(|range| has(range)).count();
                assert_eq!(count, usize::from(patterns.iter().any(|pattern| has(&pattern.range()))));
                for (pattern, text) in patterns.iter().zip(&texts) {
                    assert_eq!(pattern.matches(&key), matches_slowly(text, &key), "{pattern:?} {key:?}");
                    assert!(!pattern.matches(&key) || (count == 1 && has(&Pattern::span(&patterns))));
                }
            }
        }
    }
}
