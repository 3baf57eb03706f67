//! A MessagePack decoder for serde types.
//!
//! It decodes what `rmp-serde` writes, from a complete slice, and supports nothing that the protocol does not use.
//! The decoder of `rmp-serde` would work as well, but it is compiled again for every type: it was a quarter of the
//! machine code of this program. Here only a few lines are generic, and the parser is compiled once.
//!
//! Keep it so. Each method of a visitor that this file calls is compiled for hundreds of types, so structs, enums and
//! collections get only the calls that they can accept, and all else is a function without type parameters.

use std::fmt::Display;

use serde::de::value::BorrowedBytesDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Expected, Unexpected, Visitor};
use serde::forward_to_deserialize_any;
use thiserror::Error;

/// Maximum nesting of arrays and maps.
const MAX_DEPTH: usize = 64;

/// The most elements for which a collection is allocated before they have been read.
const MAX_HINT: usize = 16;

/// Maximum length of an error message in characters. It may quote the input.
const MAX_MESSAGE: usize = 512;

/// Why the bytes are not a value of the expected type.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct DecodeError(
    // A single pointer, so that most results of the decoder fit in registers.
    #[allow(clippy::box_collection)] Box<String>,
);

impl DecodeError {
    #[cold]
    fn new(text: &str) -> Self {
        DecodeError(Box::new(text.chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect()))
    }
}

impl de::Error for DecodeError {
    #[cold]
    fn custom<T: Display>(message: T) -> Self {
        DecodeError::new(&message.to_string())
    }
}

/// Decodes a value.
///
/// # Errors
/// If `bytes` is not exactly one value of this type.
pub fn from_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    from_slice_within(bytes, &mut Allowance::new(usize::MAX))
}

/// Like [`from_slice`], for input that may be far larger in memory than it is encoded. Decoding fails as soon as
/// `allowance` is exceeded.
#[doc(hidden)]
pub fn from_slice_within<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
    allowance: &mut Allowance,
) -> Result<T, DecodeError> {
    let mut decoder = Decoder { rest: bytes, depth: MAX_DEPTH, allowance: *allowance };
    let value = T::deserialize(&mut decoder);
    *allowance = decoder.allowance;
    let value = value?;
    if decoder.rest.is_empty() { Ok(value) } else { Err(DecodeError::new("bytes after the value")) }
}

/// Counts and limits the memory of the elements of all collections in a value. An element counts with the size of its
/// type. What it points to is not counted: texts are no larger than the input, and a box belongs to one element.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    max_bytes: usize,
    bytes: usize,
    elements: usize,
}

impl Allowance {
    /// Creates an unused allowance.
    pub fn new(max_bytes: usize) -> Allowance {
        Allowance { max_bytes, bytes: 0, elements: 0 }
    }

    /// Returns the memory of the elements so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of elements that the collections so far have announced.
    pub fn elements(&self) -> usize {
        self.elements
    }

    /// Whether decoding has failed for lack of memory.
    pub fn is_exceeded(&self) -> bool {
        self.bytes > self.max_bytes
    }
}

/// A scalar value, or the header of an array or map.
enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de [u8]),
    Bytes(&'de [u8]),
    Array(usize),
    Map(usize),
}

impl<'de> Token<'de> {
    fn text(self) -> Result<&'de str, DecodeError> {
        let found = match self {
            Token::Text(bytes) | Token::Bytes(bytes) => {
                return str::from_utf8(bytes).map_err(|_| DecodeError::new("the text is not valid UTF-8"));
            }
            Token::Nil => "nil",
            Token::Bool(_) => "a boolean",
            Token::Unsigned(_) | Token::Signed(_) => "an integer",
            Token::Float(_) => "a float",
            Token::Array(_) => "an array",
            Token::Map(_) => "a map",
        };
        Err(DecodeError::new(&format!("found {found}, expected text")))
    }

    /// Returns the error that a visitor would return for this token.
    #[cold]
    fn unexpected(self, expected: &dyn Expected) -> DecodeError {
        let found = match self {
            Token::Nil => Unexpected::Unit,
            Token::Bool(value) => Unexpected::Bool(value),
            Token::Unsigned(number) => Unexpected::Unsigned(number),
            Token::Signed(number) => Unexpected::Signed(number),
            Token::Float(number) => Unexpected::Float(number),
            Token::Text(bytes) => {
                std::str::from_utf8(bytes).map_or(Unexpected::Bytes(bytes), Unexpected::Str)
            }
            Token::Bytes(bytes) => Unexpected::Bytes(bytes),
            Token::Array(_) => Unexpected::Seq,
            Token::Map(_) => Unexpected::Map,
        };
        de::Error::invalid_type(found, expected)
    }
}

struct Decoder<'de> {
    rest: &'de [u8],
    /// The remaining nesting depth.
    depth: usize,
    allowance: Allowance,
}

impl<'de> Decoder<'de> {
    fn take(&mut self, length: usize) -> Result<&'de [u8], DecodeError> {
        self.rest.split_off(..length).ok_or_else(|| DecodeError::new("the value is truncated"))
    }

    /// Reads a big-endian number of 1, 2, 4 or 8 bytes.
    fn number(&mut self, length: usize) -> Result<u64, DecodeError> {
        Ok(self.take(length)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn length(&mut self, bytes: usize) -> Result<usize, DecodeError> {
        let length = self.number(bytes)?;
        usize::try_from(length).map_err(|_| DecodeError::new("the value is truncated"))
    }

    #[inline(never)]
    fn next(&mut self) -> Result<Token<'de>, DecodeError> {
        let marker = self.take(1)?[0];
        let small = usize::from(marker);
        Ok(match marker {
            0x00..=0x7f => Token::Unsigned(marker.into()),
            0x80..=0x8f => Token::Map(small & 0x0f),
            0x90..=0x9f => Token::Array(small & 0x0f),
            0xa0..=0xbf => Token::Text(self.take(small & 0x1f)?),
            0xc0 => Token::Nil,
            0xc2 | 0xc3 => Token::Bool(marker == 0xc3),
            0xc4..=0xc6 => {
                let length = self.length(1 << (marker - 0xc4))?;
                Token::Bytes(self.take(length)?)
            }
            0xca => Token::Float(f32::from_bits(self.number(4)? as u32).into()),
            0xcb => Token::Float(f64::from_bits(self.number(8)?)),
            0xcc..=0xcf => Token::Unsigned(self.number(1 << (marker - 0xcc))?),
            0xd0 => Token::Signed((self.number(1)? as i8).into()),
            0xd1 => Token::Signed((self.number(2)? as i16).into()),
            0xd2 => Token::Signed((self.number(4)? as i32).into()),
            0xd3 => Token::Signed(self.number(8)? as i64),
            0xd9..=0xdb => {
                let length = self.length(1 << (marker - 0xd9))?;
                Token::Text(self.take(length)?)
            }
            0xdc | 0xdd => Token::Array(self.length(2 << (marker - 0xdc))?),
            0xde | 0xdf => Token::Map(self.length(2 << (marker - 0xde))?),
            0xe0..=0xff => Token::Signed((marker as i8).into()),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => {
                return Err(DecodeError::new(&format!("unsupported type byte 0x{marker:02x}")));
            }
        })
    }

    /// Reads the name of a field or variant. Names are half of all tokens, and are only compared with known ones, so
    /// short ones bypass the general parser and the check for UTF-8.
    fn name(&mut self) -> Result<&'de [u8], DecodeError> {
        if let [marker @ 0xa0..=0xbf, rest @ ..] = self.rest {
            self.rest = rest;
            return self.take(usize::from(marker & 0x1f));
        }
        Ok(self.next()?.text()?.as_bytes())
    }

    /// Reads the next value if it is an unsigned integer. This and the next two functions spare the most frequent
    /// tokens the general parser.
    #[inline(never)]
    fn unsigned(&mut self) -> Option<u64> {
        let (number, rest) = match self.rest {
            [small @ 0..=0x7f, rest @ ..] | [0xcc, small, rest @ ..] => (u64::from(*small), rest),
            [0xcd, a, b, rest @ ..] => (u16::from_be_bytes([*a, *b]).into(), rest),
            [0xce, a, b, c, d, rest @ ..] => (u32::from_be_bytes([*a, *b, *c, *d]).into(), rest),
            [0xcf, rest @ ..] => {
                rest.split_first_chunk().map(|(word, rest)| (u64::from_be_bytes(*word), rest))?
            }
            _ => return None,
        };
        self.rest = rest;
        Some(number)
    }

    /// Reads the next value if it is a byte string of less than 64 KiB.
    #[inline(never)]
    fn short_bytes(&mut self) -> Option<&'de [u8]> {
        let (bytes, rest) = match self.rest {
            [0xc4, length, rest @ ..] => rest.split_at_checked(usize::from(*length))?,
            [0xc5, a, b, rest @ ..] => rest.split_at_checked(u16::from_be_bytes([*a, *b]).into())?,
            _ => return None,
        };
        self.rest = rest;
        Some(bytes)
    }

    /// Like [`next`](Self::next), where the header of an array or a map is expected.
    #[inline]
    fn header(&mut self) -> Result<Token<'de>, DecodeError> {
        let [marker @ 0x80..=0x9f, rest @ ..] = self.rest else { return self.next() };
        let count = usize::from(marker & 0x0f);
        self.rest = rest;
        Ok(if *marker < 0x90 { Token::Map(count) } else { Token::Array(count) })
    }

    /// Skips the next value.
    fn skip(&mut self) -> Result<(), DecodeError> {
        // Every value takes at least one byte, so the sum cannot overflow before the input ends.
        let mut missing = 1usize;
        while missing > 0 {
            missing -= 1;
            match self.next()? {
                Token::Array(count) if count <= self.rest.len() => missing += count,
                Token::Map(count) if count <= self.rest.len() => missing += 2 * count,
                Token::Array(_) | Token::Map(_) => return Err(DecodeError::new("the value is truncated")),
                _ => {}
            }
        }
        Ok(())
    }

    /// Begins an array or a map. [`leave`](Self::leave) ends it.
    fn enter(&mut self) -> Result<(), DecodeError> {
        self.depth = self.depth.checked_sub(1).ok_or_else(|| DecodeError::new("nested too deeply"))?;
        Ok(())
    }

    fn leave(&mut self, unread: usize) -> Result<(), DecodeError> {
        self.depth += 1;
        match unread {
            0 => Ok(()),
            _ => Err(DecodeError::new(&format!("{unread} more elements than expected"))),
        }
    }

    /// Enters the next value if it has one of these shapes. Returns its shape and its number of elements.
    fn open(&mut self, shapes: &[Shape], expected: &dyn Expected) -> Result<(Shape, usize), DecodeError> {
        let header = match self.header()? {
            Token::Array(count) if shapes.contains(&Shape::Array) => (Shape::Array, count),
            Token::Map(count) if shapes.contains(&Shape::Map) => (Shape::Map, count),
            other => return Err(other.unexpected(expected)),
        };
        self.enter()?;
        Ok(header)
    }

    /// Reads the name of a variant, and enters the map that has its contents, if there is one.
    fn variant(&mut self) -> Result<Variant<'_, 'de>, DecodeError> {
        match self.header()? {
            Token::Map(1) => {
                self.enter()?;
                Ok(Variant { name: self.name()?, has_contents: true, decoder: self })
            }
            Token::Map(count) => Err(de::Error::invalid_length(count, &"a map with a single variant")),
            name => Ok(Variant { name: name.text()?.as_bytes(), has_contents: false, decoder: self }),
        }
    }

    /// Passes the `count` elements of the array or map that was entered to `visit`, which must read all of them.
    fn elements<T>(
        &mut self,
        count: usize,
        length: Length,
        visit: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        if length == Length::Variable {
            self.allowance.elements = self.allowance.elements.saturating_add(count);
        }
        let mut elements = Elements { decoder: self, left: count, length };
        let value = visit(&mut elements);
        if value.is_ok() {
            elements.decoder.leave(elements.left)?;
        }
        value
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    Array,
    Map,
}

/// Whether the input chooses the number of elements, as for a collection, or the type does, as for a struct or tuple.
#[derive(Clone, Copy, PartialEq)]
enum Length {
    Variable,
    Fixed,
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.next()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::Float(number) => visitor.visit_f64(number),
            Token::Text(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => visitor.visit_borrowed_str(text),
                Err(_) => visitor.visit_borrowed_bytes(bytes),
            },
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(count) => {
                self.enter()?;
                self.elements(count, Length::Variable, |elements| visitor.visit_seq(elements))
            }
            Token::Map(count) => {
                self.enter()?;
                self.elements(count, Length::Variable, |entries| visitor.visit_map(entries))
            }
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 f32 f64 char str string bytes unit unit_struct
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.unsigned() {
            Some(number) => visitor.visit_u64(number),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.short_bytes() {
            Some(bytes) => visitor.visit_borrowed_bytes(bytes),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let (_, count) = self.open(&[Shape::Array], &visitor)?;
        self.elements(count, Length::Variable, |elements| visitor.visit_seq(elements))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        let (_, count) = self.open(&[Shape::Array], &visitor)?;
        self.elements(count, Length::Fixed, |elements| visitor.visit_seq(elements))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let (_, count) = self.open(&[Shape::Map], &visitor)?;
        self.elements(count, Length::Variable, |entries| visitor.visit_map(entries))
    }

    /// A struct is an array, or a map with the field names as keys.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let (shape, count) = self.open(&[Shape::Array, Shape::Map], &visitor)?;
        self.elements(count, Length::Fixed, |fields| match shape {
            Shape::Array => visitor.visit_seq(fields),
            Shape::Map => visitor.visit_map(fields),
        })
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_borrowed_bytes(self.name()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.rest.split_first() {
            Some((0xc0, rest)) => {
                self.rest = rest;
                visitor.visit_none()
            }
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    /// A variant is its name, or a map from the name to its contents.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let depth = self.depth;
        let value = visitor.visit_enum(self.variant()?);
        self.depth = depth;
        value
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.skip()?;
        visitor.visit_unit()
    }
}

/// The elements of an array or the entries of a map. Its hint of their number is limited, because a header may
/// announce more than the input contains.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
    length: Length,
}

impl Elements<'_, '_> {
    /// Counts an element of this size before it is decoded. A single byte is no larger than its encoding, and some
    /// clients send values as arrays of bytes, so those are free.
    fn charge(&mut self, bytes: usize) -> Result<(), DecodeError> {
        if self.length == Length::Fixed || bytes == 1 {
            return Ok(());
        }
        self.decoder.allowance.bytes += bytes;
        if self.decoder.allowance.is_exceeded() { Err(DecodeError::new("too many elements")) } else { Ok(()) }
    }

    fn take(&mut self) -> bool {
        let has_next = self.left > 0;
        self.left -= usize::from(has_next);
        has_next
    }
}

impl<'de> de::SeqAccess<'de> for &mut Elements<'_, 'de> {
    type Error = DecodeError;

    #[inline(never)]
    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        if !self.take() {
            return Ok(None);
        }
        self.charge(size_of::<T::Value>())?;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(self.decoder.rest.len()).min(MAX_HINT))
    }
}

impl<'de> de::MapAccess<'de> for &mut Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        if !self.take() {
            return Ok(None);
        }
        self.charge(size_of::<K::Value>())?;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    #[inline(never)]
    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        self.charge(size_of::<V::Value>())?;
        seed.deserialize(&mut *self.decoder)
    }
}

/// A variant of an enum whose name has been read.
struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    name: &'de [u8],
    has_contents: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn contents(self, expected: &dyn Expected) -> Result<&'a mut Decoder<'de>, DecodeError> {
        if self.has_contents {
            Ok(self.decoder)
        } else {
            Err(de::Error::invalid_type(Unexpected::UnitVariant, expected))
        }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), DecodeError> {
        Ok((seed.deserialize(BorrowedBytesDeserializer::<DecodeError>::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        if self.has_contents { <()>::deserialize(self.decoder) } else { Ok(()) }
    }

    #[inline(never)]
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, DecodeError> {
        seed.deserialize(self.contents(&"newtype variant")?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, DecodeError> {
        de::Deserializer::deserialize_tuple(self.contents(&"tuple variant")?, length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        de::Deserializer::deserialize_struct(self.contents(&"struct variant")?, "", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Everything {
        numbers: Vec<i64>,
        large: u64,
        small: Option<u8>,
        nothing: Option<u8>,
        float: f64,
        half: f32,
        flag: bool,
        letter: char,
        text: String,
        bytes: Bytes,
        pair: (u16, String),
        map: BTreeMap<String, u32>,
        kinds: Vec<Kind>,
        boxed: Option<Box<Everything>>,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Unit,
        Newtype(u32),
        Tuple(u32, String),
        Struct { field: i8 },
    }

    fn everything() -> Everything {
        let inner = Everything { text: "x".repeat(70_000), letter: 'ä', ..Everything::default() };
        Everything {
            numbers: vec![0, 1, 127, 128, 255, 256, 65_536, 1 << 40, -1, -32, -33, -129, -40_000, i64::MIN],
            large: u64::MAX,
            small: Some(7),
            nothing: None,
            float: 0.1,
            half: 0.5,
            flag: true,
            letter: 'q',
            text: "text".into(),
            bytes: Bytes::from(vec![200; 300]),
            pair: (9, "nine".into()),
            map: (0..20).map(|number| (number.to_string(), number)).collect(),
            kinds: vec![
                Kind::Unit,
                Kind::Newtype(1),
                Kind::Tuple(2, "two".into()),
                Kind::Struct { field: -3 },
            ],
            boxed: Some(Box::new(inner)),
        }
    }

    #[test]
    fn values_written_by_rmp_serde_are_decoded() {
        let value = everything();
        let named = rmp_serde::to_vec_named(&value).expect("it can be written");
        let arrays = rmp_serde::to_vec(&value).expect("it can be written");
        assert_eq!(from_slice::<Everything>(&named), Ok(value.clone()));
        assert_eq!(from_slice::<Everything>(&arrays), Ok(value));
    }

    #[test]
    fn unknown_fields_are_skipped_and_missing_ones_have_their_default() {
        #[derive(Serialize)]
        struct Newer {
            large: u64,
            added: Vec<BTreeMap<String, (u8, String)>>,
            flag: bool,
        }
        let added = vec![BTreeMap::from([("key".to_owned(), (1, "value".to_owned()))]); 3];
        let bytes =
            rmp_serde::to_vec_named(&Newer { large: 5, added, flag: true }).expect("it can be written");
        let read: Everything = from_slice(&bytes).expect("the rest has defaults");
        assert_eq!(read, Everything { large: 5, flag: true, ..Everything::default() });
    }

    #[test]
    fn truncated_and_extended_input_is_rejected() {
        let bytes =
            rmp_serde::to_vec_named(&Everything { boxed: None, ..everything() }).expect("it can be written");
        for end in 0..bytes.len() {
            assert!(from_slice::<Everything>(&bytes[..end]).is_err(), "{end} bytes were accepted");
        }
        let longer = [&bytes[..], &[0xc0]].concat();
        assert_eq!(from_slice::<Everything>(&longer), Err(DecodeError::new("bytes after the value")));
    }

    #[test]
    fn errors_quote_only_a_part_of_the_input_on_one_line() {
        let bytes = rmp_serde::to_vec(&format!("a\nb{}", "c".repeat(100_000))).expect("it can be written");
        let errors = [from_slice::<Kind>(&bytes).unwrap_err(), from_slice::<u64>(&bytes).unwrap_err()];
        for text in errors.map(|error| error.to_string()) {
            assert_eq!(text.len(), MAX_MESSAGE, "{text}");
            assert!(text.contains("bccc") && !text.contains(char::is_control), "{text}");
        }
    }

    #[test]
    fn a_value_of_another_shape_is_rejected() {
        fn error<T: for<'de> Deserialize<'de> + std::fmt::Debug>(value: impl Serialize) -> String {
            let bytes = rmp_serde::to_vec_named(&value).expect("it can be written");
            from_slice::<T>(&bytes).unwrap_err().to_string()
        }
        let one = |name| BTreeMap::from([(name, 1)]);
        assert_eq!(error::<Everything>(7), "invalid type: integer `7`, expected struct Everything");
        assert_eq!(error::<Vec<u8>>(one("a")), "invalid type: map, expected a sequence");
        assert_eq!(error::<BTreeMap<u8, u8>>([1, 2]), "invalid type: sequence, expected a map");
        assert_eq!(error::<(u8, u8)>([1, 2, 3]), "1 more elements than expected");
        assert_eq!(error::<Kind>("Newtype"), "invalid type: unit variant, expected newtype variant");
        assert_eq!(error::<Kind>(one("Unit")), "invalid type: integer `1`, expected unit");
        let two = BTreeMap::from([("Newtype", 1), ("Unit", 2)]);
        assert_eq!(error::<Kind>(two), "invalid length 2, expected a map with a single variant");
    }

    #[test]
    fn variants_count_as_nesting_only_while_they_are_read() {
        #[derive(Debug, Deserialize)]
        enum Nested {
            End,
            In(#[allow(dead_code, reason = "only its depth matters")] Box<Nested>),
        }
        let nested = |depth: usize| [b"\x81\xa2In".repeat(depth), b"\xa3End".to_vec()].concat();
        assert!(from_slice::<Nested>(&nested(MAX_DEPTH)).is_ok());
        let error = from_slice::<Nested>(&nested(MAX_DEPTH + 1)).unwrap_err();
        assert_eq!(error, DecodeError::new("nested too deeply"));
        let many = vec![Kind::Newtype(1); 2 * MAX_DEPTH];
        assert_eq!(from_slice(&rmp_serde::to_vec(&many).expect("it can be written")), Ok(many));
    }

    #[test]
    fn an_allowance_limits_the_elements_of_all_collections_together() {
        type Value = (Vec<Vec<u64>>, BTreeMap<u32, u64>, Vec<u8>);
        let value: Value = (vec![vec![0; 10]; 3], [(1, 1), (2, 2)].into(), vec![0; 1000]);
        let bytes = rmp_serde::to_vec(&value).expect("it can be written");
        let needed = 3 * size_of::<Vec<u64>>() + 30 * 8 + 2 * (4 + 8);
        let mut enough = Allowance::new(needed);
        assert_eq!(from_slice_within(&bytes, &mut enough), Ok(value));
        assert_eq!((enough.bytes(), enough.is_exceeded()), (needed, false));
        let mut short = Allowance::new(needed - 1);
        assert!(from_slice_within::<Value>(&bytes, &mut short).is_err());
        assert_eq!((short.elements(), short.is_exceeded()), (35, true));
    }

    #[test]
    fn wrong_lengths_and_deep_nesting_are_rejected_early() {
        assert!(from_slice::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]).is_err());
        assert!(from_slice::<String>(&[0xdb, 0xff, 0xff, 0xff, 0xff]).is_err());
        assert!(from_slice::<de::IgnoredAny>(&[0xdf, 0xff, 0xff, 0xff, 0xff]).is_err());
        assert!(from_slice::<de::IgnoredAny>(&[vec![0x91; 1 << 20], vec![0]].concat()).is_ok());
        #[derive(Debug, Deserialize)]
        struct Nested(#[allow(dead_code, reason = "only its depth matters")] Vec<Nested>);
        let nested = |depth: usize| [vec![0x91; depth], vec![0x90]].concat();
        assert!(from_slice::<Nested>(&nested(MAX_DEPTH - 1)).is_ok());
        let error = from_slice::<Nested>(&nested(MAX_DEPTH)).unwrap_err();
        assert_eq!(error, DecodeError::new("nested too deeply"));
    }
}
