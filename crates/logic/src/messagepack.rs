//! A MessagePack decoder for serde types.
//!
//! It decodes what `rmp-serde` writes, from a complete slice, and supports nothing that the protocol does not use.
//! The decoder of `rmp-serde` would work as well, but it is compiled again for every type: it was a quarter of the
//! machine code of this program. Here only a few lines are generic, and the parser is compiled once.

use std::fmt::Display;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use thiserror::Error;

/// Maximum nesting of arrays and maps.
const MAX_DEPTH: usize = 64;

/// Maximum length of an error message in characters. It may quote the input.
const MAX_MESSAGE: usize = 512;

/// Why the bytes are not a value of the expected type.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct DecodeError(String);

impl DecodeError {
    #[cold]
    fn new(text: &str) -> Self {
        DecodeError(text.to_owned())
    }
}

impl de::Error for DecodeError {
    fn custom<T: Display>(message: T) -> Self {
        DecodeError(message.to_string().chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect())
    }
}

/// Decodes a value.
///
/// # Errors
/// If `bytes` is not exactly one value of this type.
pub fn from_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut decoder = Decoder { rest: bytes, depth: MAX_DEPTH };
    let value = T::deserialize(&mut decoder)?;
    if decoder.rest.is_empty() { Ok(value) } else { Err(DecodeError::new("bytes after the value")) }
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
        match self {
            Token::Text(bytes) | Token::Bytes(bytes) => {
                std::str::from_utf8(bytes).map_err(|_| DecodeError::new("the text is not valid UTF-8"))
            }
            other => Err(other.mismatch("text")),
        }
    }

    fn mismatch(&self, wanted: &str) -> DecodeError {
        let found = match self {
            Token::Nil => "nil",
            Token::Bool(_) => "a boolean",
            Token::Unsigned(_) | Token::Signed(_) => "an integer",
            Token::Float(_) => "a float",
            Token::Text(_) => "text",
            Token::Bytes(_) => "bytes",
            Token::Array(_) => "an array",
            Token::Map(_) => "a map",
        };
        DecodeError(format!("found {found}, expected {wanted}"))
    }
}

struct Decoder<'de> {
    rest: &'de [u8],
    /// The remaining nesting depth.
    depth: usize,
}

impl<'de> Decoder<'de> {
    fn take(&mut self, length: usize) -> Result<&'de [u8], DecodeError> {
        let (taken, rest) =
            self.rest.split_at_checked(length).ok_or_else(|| DecodeError::new("the value is truncated"))?;
        self.rest = rest;
        Ok(taken)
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
                return Err(DecodeError(format!("unsupported type byte 0x{marker:02x}")));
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

    /// Passes the next `count` elements or map entries to `visit`, which must read all of them.
    fn elements<T>(
        &mut self,
        count: usize,
        visit: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        self.depth = self.depth.checked_sub(1).ok_or_else(|| DecodeError::new("nested too deeply"))?;
        let mut elements = Elements { decoder: self, left: count };
        let value = visit(&mut elements)?;
        if elements.left > 0 {
            return Err(DecodeError(format!("{} more elements than expected", elements.left)));
        }
        self.depth += 1;
        Ok(value)
    }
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
            Token::Array(count) => self.elements(count, |elements| visitor.visit_seq(elements)),
            Token::Map(count) => self.elements(count, |entries| visitor.visit_map(entries)),
        }
    }

    // Structs are arrays, or maps with the field names as keys.
    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct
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
        match self.next()? {
            Token::Map(count) => {
                self.elements(count, |variant| visitor.visit_enum(MapAccessDeserializer::new(variant)))
            }
            name => visitor.visit_enum(name.text()?.into_deserializer()),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.skip()?;
        visitor.visit_unit()
    }
}

/// The elements of an array or the entries of a map. It gives no hint of their number, because a header may announce
/// more than the input contains.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl Elements<'_, '_> {
    fn take(&mut self) -> bool {
        let has_next = self.left > 0;
        self.left -= usize::from(has_next);
        has_next
    }
}

impl<'de> de::SeqAccess<'de> for &mut Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        if self.take() { seed.deserialize(&mut *self.decoder).map(Some) } else { Ok(None) }
    }
}

impl<'de> de::MapAccess<'de> for &mut Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        if self.take() { seed.deserialize(&mut *self.decoder).map(Some) } else { Ok(None) }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        seed.deserialize(&mut *self.decoder)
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
