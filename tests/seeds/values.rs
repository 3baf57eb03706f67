//! Draws a value of any type that serde can deserialize, from the bytes of a fuzzer or of a seed.
//!
//! The type itself asks for each of its fields and names its variants, so a new field or variant is drawn without any
//! change here. Each field often has its default value, and numbers and texts are mostly small, so that they coincide.

use std::fmt::Debug;

use serde::de::value::{Error, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Visitor};

/// The deepest nesting of a drawn value. The decoder of MessagePack accepts this depth.
const MAX_DEPTH: usize = 30;

const TEXTS: [&str; 8] = ["", "", "a", "ab", "b", "{b}1", "7", "_quorate/x"];

/// A source of values. When its bytes are used up, it continues with zeros.
pub struct Values<'a> {
    bytes: &'a [u8],
    depth: usize,
}

impl<'a> Values<'a> {
    /// Creates a source that makes its choices by these bytes.
    pub fn new(bytes: &'a [u8]) -> Self {
        Values { bytes, depth: 0 }
    }

    /// Whether the bytes are used up.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Draws a value. Returns `None` if it is nested too deeply, or if its type rejects it.
    pub fn draw<T: DeserializeOwned>(&mut self) -> Option<T> {
        self.depth = 0;
        T::deserialize(self).ok()
    }

    /// Chooses a number below `count`.
    pub fn choose(&mut self, count: usize) -> usize {
        usize::from(self.bytes.split_off_first().copied().unwrap_or(0)) % count
    }

    fn number(&mut self) -> u64 {
        match self.choose(16) {
            0..5 => 0,
            5..10 => 1,
            10..13 => self.choose(8) as u64,
            13 => self.choose(256) as u64 * 100,
            14 => u64::MAX - self.choose(2) as u64,
            _ => (0..8).fold(0, |number, _| number << 8 | self.choose(256) as u64),
        }
    }

    fn nested<T>(&mut self, draw: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom("nested too deeply"));
        }
        self.depth += 1;
        let value = draw(self);
        self.depth -= 1;
        value
    }
}

/// Returns the bytes from which the values of a seed are drawn.
pub fn bytes_of(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; 1000];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

/// Asserts for `count` drawn values that `write_and_read` returns what it was given.
///
/// # Panics
/// If it does not, or if most values cannot be drawn.
pub fn check_round_trips<T: DeserializeOwned + Debug, E: Debug>(
    count: u64,
    write_and_read: impl Fn(&T) -> Result<T, E>,
) {
    let seeds = crate::draw(count);
    let mut drawn = 0;
    for seed in seeds.clone() {
        let Some(value) = Values::new(&bytes_of(seed)).draw::<T>() else { continue };
        drawn += 1;
        let read = write_and_read(&value)
            .unwrap_or_else(|error| panic!("QUORATE_SEED={seed}: {value:?}: {error:?}"));
        // Some stored types cannot be compared otherwise.
        assert_eq!(format!("{read:?}"), format!("{value:?}"), "QUORATE_SEED={seed}");
    }
    assert!(drawn >= (seeds.end - seeds.start) / 2, "only {drawn} values of {}", std::any::type_name::<T>());
}

/// Implements the methods for numbers, which take the low bits of a drawn one.
macro_rules! numbers {
    ($($method:ident => $visit:ident),+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.number() as _)
        }
    )+};
}

impl<'de> de::Deserializer<'de> for &mut Values<'_> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    numbers!(deserialize_u8 => visit_u8, deserialize_u16 => visit_u16, deserialize_u32 => visit_u32);
    numbers!(deserialize_i8 => visit_i8, deserialize_i16 => visit_i16, deserialize_i32 => visit_i32);
    numbers!(deserialize_u64 => visit_u64, deserialize_i64 => visit_i64);
    numbers!(deserialize_f32 => visit_f32, deserialize_f64 => visit_f64);

    serde::forward_to_deserialize_any!(bool char identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.choose(2) == 1)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(TEXTS[self.choose(TEXTS.len())])
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match TEXTS.get(self.choose(TEXTS.len() + 1)) {
            Some(text) => visitor.visit_bytes(text.as_bytes()),
            None => visitor.visit_byte_buf((0..self.choose(40)).map(|_| self.choose(256) as u8).collect()),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.choose(2) == 0 { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.choose(4);
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value, Error> {
        self.nested(|values| visitor.visit_seq(Elements { values, left }))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let left = self.choose(3);
        self.nested(|values| visitor.visit_map(Elements { values, left }))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let name = variants[self.choose(variants.len())];
        self.nested(|values| visitor.visit_enum(Variant { values, name }))
    }
}

struct Elements<'a, 'b> {
    values: &'a mut Values<'b>,
    left: usize,
}

impl<'de> de::SeqAccess<'de> for Elements<'_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.values).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.values)
    }
}

struct Variant<'a, 'b> {
    values: &'a mut Values<'b>,
    name: &'static str,
}

impl<'de> de::EnumAccess<'de> for Variant<'_, '_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.values)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.values, length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.values, fields.len(), visitor)
    }
}
