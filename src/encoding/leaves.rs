//! Finds data that a type has ignored while it was decoded, such as a field that later code has added.
//!
//! Serde reports no ignored field within tagged, untagged and flattened types. So this encodes the value again, and
//! compares the *leaves*: numbers, texts, and empty values. Keys do not count, so that a field may be renamed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64;

use super::observed::Observer;
use super::walk::{Group, Sink, Token, walk};
use super::{Error, decode_with, exact, is_exact, plain};

/// What a value lacks of the bytes from which it was decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Nothing,
    /// Only `None`, zeros, `false`, and empty texts and lists.
    Blanks,
    Data,
}

pub(crate) fn loss<T: Serialize + DeserializeOwned>(value: &T, bytes: &[u8]) -> Result<Loss, Error> {
    let again = if is_exact(bytes) { exact::encode(value)? } else { plain(value)? };
    if again == bytes {
        return Ok(Loss::Nothing);
    }
    let found = compare(value, bytes, &again, BTreeSet::new())?;
    if found != Loss::Data {
        return Ok(found);
    }
    // A variant that was read by an alias is written under another name.
    let variants = RefCell::default();
    decode_with(bytes, Observer { levels: u32::MAX, variants: Some(&variants) }.of(PhantomData::<T>))?;
    compare(value, bytes, &again, variants.into_inner())
}

fn compare<T: Serialize>(
    value: &T,
    bytes: &[u8],
    again: &[u8],
    variants: BTreeSet<&'static str>,
) -> Result<Loss, Error> {
    let mut tally = Tally { variants, ..Tally::default() };
    walk(value, is_exact(bytes), &mut tally)?;
    decode_with(bytes, Count { tally: &mut tally, step: 1 })?;
    decode_with(again, Count { tally: &mut tally, step: -1 })?;
    // Data sorts before blanks.
    Ok(match tally.leaves.into_iter().find(|(_, surplus)| *surplus > 0) {
        None => Loss::Nothing,
        Some(((true, _), _)) => Loss::Blanks,
        Some(((false, _), _)) => Loss::Data,
    })
}

#[derive(Default)]
struct Tally {
    /// By whether they are blank, and by a part of their hash, which bounds the memory.
    leaves: BTreeMap<(bool, u16), i64>,
    /// Texts that all count as the same leaf.
    variants: BTreeSet<&'static str>,
    /// The hashes of the fields that the type knows, but has left out somewhere.
    skipped: BTreeSet<u64>,
}

impl Sink for Tally {
    type Frame = ();

    fn token(&mut self, token: Token<'_>) {
        if let Token::Skipped(name) = token {
            self.skipped.insert(xxh3_64(name.as_bytes()));
        }
    }

    fn open(&mut self, _: Group) {}
}

/// Adds `step` for each leaf of a value. Returns the hash of the value if it is a leaf itself.
struct Count<'a> {
    tally: &'a mut Tally,
    step: i64,
}

impl Count<'_> {
    fn by(&mut self, step: i64) -> Count<'_> {
        Count { tally: self.tally, step }
    }

    fn add(&mut self, hash: u64, step: i64) {
        static BLANKS: LazyLock<[u64; 3]> = LazyLock::new(|| [&[][..], &[0], &[0; 8]].map(xxh3_64));
        *self.tally.leaves.entry((BLANKS.contains(&hash), hash as u16)).or_default() += step;
    }

    fn leaf<E>(mut self, bytes: &[u8]) -> Result<Option<u64>, E> {
        let hash = xxh3_64(bytes);
        self.add(hash, self.step);
        Ok(Some(hash))
    }
}

impl<'de> DeserializeSeed<'de> for Count<'_> {
    type Value = Option<u64>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<u64>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

/// Later code may give a number another type.
macro_rules! numbers {
    ($($method:ident $type:ty),*) => {$(
        fn $method<E>(self, number: $type) -> Result<Option<u64>, E> {
            self.leaf(&(number as f64).to_le_bytes())
        }
    )*};
}

impl<'de> Visitor<'de> for Count<'_> {
    type Value = Option<u64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    numbers!(visit_u64 u64, visit_i64 i64, visit_u128 u128, visit_i128 i128);

    fn visit_f64<E>(self, number: f64) -> Result<Option<u64>, E> {
        self.leaf(&number.to_le_bytes())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Option<u64>, E> {
        self.leaf(&[value.into()])
    }

    fn visit_str<E>(self, text: &str) -> Result<Option<u64>, E> {
        let is_variant = self.step != 0 && self.tally.variants.contains(text);
        self.leaf(if is_variant { b"\xffvariant" } else { text.as_bytes() })
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Option<u64>, E> {
        self.leaf(bytes)
    }

    fn visit_unit<E>(self) -> Result<Option<u64>, E> {
        self.leaf(&[])
    }

    fn visit_none<E>(self) -> Result<Option<u64>, E> {
        self.leaf(&[])
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<u64>, D::Error> {
        self.deserialize(deserializer)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<u64>, D::Error> {
        self.deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Option<u64>, A::Error> {
        let mut is_empty = true;
        while elements.next_element_seed(self.by(self.step))?.is_some() {
            is_empty = false;
        }
        if is_empty { self.leaf(&[]) } else { Ok(None) }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Option<u64>, A::Error> {
        // An empty map is no leaf, because it may be a struct to which later code has added a field.
        while let Some(key) = entries.next_key_seed(self.by(0))? {
            let value = entries.next_value_seed(self.by(self.step))?;
            if let Some(leaf) = value
                && key.is_some_and(|key| self.tally.skipped.contains(&key))
            {
                self.add(leaf, -self.step);
            }
        }
        Ok(None)
    }
}
