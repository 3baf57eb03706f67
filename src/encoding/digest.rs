//! A hash of all that a value tells a serializer, with the names of its types. Digests are stored, so a test has one.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Error;
use super::walk::{Group, Sink, Token, walk};

/// The digest of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    /// Does not depend on the order of any map or sequence. So equal values of one type always have the same.
    pub content: u64,
    /// Also depends on the order in each `Vec`, `VecDeque` and `LinkedList`. Equal values may differ here if their
    /// `Serialize` fills such a list from a hash map.
    pub order: u64,
    /// The number of fields and map entries, with the fields that were skipped.
    pub fields: u64,
}

impl Digest {
    pub fn of<T: Serialize>(value: &T) -> Result<Digest, Error> {
        Ok(Digest::of_form(value, false)?.0)
    }

    /// Also returns whether the readable form of the value may differ from its compact one.
    pub(super) fn of_form<T: Serialize>(value: &T, is_readable: bool) -> Result<(Digest, bool), Error> {
        let mut hasher = Hasher::default();
        let has_two_forms = walk(value, is_readable, &mut hasher)?;
        let Hasher { item: Hashes { content, order }, fields } = hasher;
        Ok((Digest { content, order, fields }, has_two_forms))
    }
}

/// Appends a word to a hash, with the finalizer of SplitMix64.
#[inline]
fn mix(hash: u64, word: u64) -> u64 {
    let mut mixed = hash.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ word;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Processors differ in the bits of the NaN that they compute, and the two zeros are equal.
fn float_bits(number: f64) -> u64 {
    if number.is_nan() { u64::MAX } else { (number + 0.0).to_bits() }
}

#[derive(Default)]
struct Hashes {
    content: u64,
    order: u64,
}

#[derive(Default)]
struct Hasher {
    /// The tokens of the current item of the innermost group.
    item: Hashes,
    fields: u64,
}

struct Frame {
    group: Group,
    /// The item of the enclosing group, up to this group.
    outer: Hashes,
    items: Hashes,
}

impl Sink for Hasher {
    type Frame = Frame;

    #[inline]
    fn token(&mut self, token: Token<'_>) {
        let integer = |kind, number: u128, bits: u32| {
            mix(mix(mix(kind, bits.into()), (number >> 64) as u64), number as u64)
        };
        let word = match token {
            Token::Unit => mix(0, 0),
            Token::None => mix(1, 0),
            Token::Some => mix(2, 0),
            Token::Bool(value) => mix(3, value.into()),
            Token::Unsigned(number, bits) => integer(4, number, bits),
            Token::Signed(number, bits) => integer(5, number as u128, bits),
            Token::F32(number) => mix(6, float_bits(number.into())),
            Token::F64(number) => mix(7, float_bits(number)),
            Token::Text(text) => mix(8, xxh3_64(text.as_bytes())),
            Token::Bytes(bytes) => mix(9, xxh3_64(bytes)),
            Token::Variant(name) => mix(10, xxh3_64(name.as_bytes())),
            Token::Type(name) => mix(11, xxh3_64(name.as_bytes())),
            Token::Skipped(name) => mix(12, xxh3_64(name.as_bytes())),
        };
        self.item = Hashes { content: mix(self.item.content, word), order: mix(self.item.order, word) };
    }

    #[inline]
    fn open(&mut self, group: Group) -> Frame {
        let kind = match group {
            Group::Tuple => 13,
            Group::List | Group::Bag => 14,
            Group::Map => 15,
        };
        Frame { group, outer: std::mem::take(&mut self.item), items: Hashes { content: kind, order: kind } }
    }

    #[inline]
    fn end_item(&mut self, Frame { group, items, .. }: &mut Frame) {
        let item = std::mem::take(&mut self.item);
        let add =
            |hash: u64, word, is_ordered| if is_ordered { mix(hash, word) } else { hash.wrapping_add(word) };
        let is_list = *group == Group::List || (mutant!(DigestsOrderOfSets) && *group == Group::Bag);
        items.content = add(items.content, item.content, *group == Group::Tuple);
        items.order = add(items.order, item.order, *group == Group::Tuple || is_list);
        self.fields += u64::from(*group == Group::Map);
    }

    #[inline]
    fn close(&mut self, Frame { outer, items, .. }: Frame) {
        self.item =
            Hashes { content: mix(outer.content, items.content), order: mix(outer.order, items.order) };
    }
}
