//! Keys in the indices of the store.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::cluster::RESERVED_KEYS;

/// Maximum length of an inline key, which makes [`Key`] three words long.
const INLINE: usize = 22;

/// The first key after the reserved ones.
pub(super) const RESERVED_END: &[u8] = b"_quorate0";

/// A key. Short keys are stored inline in the nodes of an index, so a comparison stays within the node, and copying a
/// shared node changes no reference counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Inline { length: u8, bytes: [u8; INLINE] },
    Shared(Arc<[u8]>),
}

impl Key {
    pub(super) fn new(key: &[u8]) -> Key {
        if key.len() > INLINE {
            return Key::Shared(Arc::from(key));
        }
        let mut bytes = [0; INLINE];
        bytes[..key.len()].copy_from_slice(key);
        Key::Inline { length: key.len() as u8, bytes }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        match self {
            Key::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Key::Shared(bytes) => bytes,
        }
    }
}

/// Whether the key belongs to the cluster itself.
pub(super) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED_KEYS.as_bytes())
}

/// Whether a key has the form `NAME/{NAME}/...`, which replicated state machines and actors use. Such keys are
/// consistent only as a complete set, and in the order of their revisions.
pub fn is_managed(key: &[u8]) -> bool {
    let mut parts = key.splitn(3, |byte| b"{}".contains(byte));
    let (Some(before), Some(name), Some(rest)) = (parts.next(), parts.next(), parts.next()) else {
        return false;
    };
    !name.is_empty()
        && before.strip_suffix(b"/").is_some_and(|it| it.ends_with(name))
        && rest.starts_with(b"/")
}

/// Quotes a key or value for an error message, truncated if it is long.
pub fn quoted(bytes: &[u8]) -> String {
    const MAX_LENGTH: usize = 64;
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_LENGTH)]);
    format!("{text:?}{}", if bytes.len() > MAX_LENGTH { "..." } else { "" })
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    /// Compares inline keys as numbers, which saves a call of `memcmp`. They are padded with zeros, so if all bytes are
    /// equal, the shorter key is a prefix of the other.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let numbers = |bytes: &[u8; INLINE], length: u8| {
            let [head @ .., a, b, c, d, e, f] = *bytes;
            (u128::from_be_bytes(head), u64::from_be_bytes([a, b, c, d, e, f, 0, length]))
        };
        match (self, other) {
            (Key::Inline { length, bytes }, Key::Inline { length: other_length, bytes: other_bytes }) => {
                numbers(bytes, *length).cmp(&numbers(other_bytes, *other_length))
            }
            _ => self.as_slice().cmp(other.as_slice()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_keys_are_never_empty_or_long() {
        assert_eq!(quoted(b""), "\"\"");
        assert_eq!(quoted(b"a\n"), "\"a\\n\"");
        assert_eq!(quoted(&[b'a'; 65]), format!("\"{}\"...", "a".repeat(64)));
    }

    #[test]
    fn keys_that_differ_in_one_byte_or_in_trailing_zeros_are_ordered() {
        let mut keys = vec![Vec::new()];
        for length in 1..=INLINE + 1 {
            for (position, byte) in (0..length).flat_map(|position| [0, 1, 0xff].map(|byte| (position, byte)))
            {
                keys.push((0..length).map(|at| if at == position { byte } else { 0 }).collect());
            }
        }
        for one in &keys {
            for other in &keys {
                assert_eq!(Key::new(one).cmp(&Key::new(other)), one.cmp(other), "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn a_key_has_three_words_and_the_order_of_its_bytes() {
        assert_eq!(std::mem::size_of::<Key>(), 24);
        let mut keys: Vec<Vec<u8>> = (0..60).map(|n| vec![b'a' + n % 7; usize::from(n)]).collect();
        let mut stored: Vec<Key> = keys.iter().map(|key| Key::new(key)).collect();
        keys.sort();
        stored.sort();
        assert!(keys.iter().map(Vec::as_slice).eq(stored.iter().map(Key::as_slice)));
    }
}
