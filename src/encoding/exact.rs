//! The exact encoding: [`MARK`], and then each token of the value as a tag and its data. It is a stored format, which
//! `docs/reference/rsm-format.md` describes.
//!
//! Unlike MessagePack, it tells `None`, `Some` and `()` apart. It has the readable form of values, because serde
//! expects that within tagged, untagged and flattened types, whatever the format says.

use serde::de::value::{BorrowedStrDeserializer, MapAccessDeserializer};
use serde::de::{self, DeserializeSeed, Visitor};
use serde::{Serialize, forward_to_deserialize_any};

use super::walk::{Group, Sink, Token, walk};
use super::{Error, MAX_DEPTH};

/// The only byte with which no value of MessagePack begins.
pub(super) const MARK: u8 = 0xc1;

const END: u8 = 0;
const UNIT: u8 = 1;
const NONE: u8 = 2;
const SOME: u8 = 3;
const FALSE: u8 = 4;
const TRUE: u8 = 5;
const NATURAL: u8 = 6;
const NEGATIVE: u8 = 7;
const F32: u8 = 8;
const F64: u8 = 9;
const TEXT: u8 = 10;
const BYTES: u8 = 11;
const SEQUENCE: u8 = 12;
const MAP: u8 = 13;
const VARIANT: u8 = 14;

pub(super) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Error> {
    let mut writer = Writer(vec![MARK]);
    walk(value, true, &mut writer)?;
    Ok(writer.0)
}

pub(super) fn decode<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, Error> {
    let mut reader = Reader { rest: bytes, levels_left: MAX_DEPTH.get() };
    reader.require(MARK)?;
    let value = seed.deserialize(&mut reader)?;
    if reader.rest.is_empty() { Ok(value) } else { Err(malformed()) }
}

fn malformed() -> Error {
    Error::of("the bytes are not a value of this type")
}

struct Writer(Vec<u8>);

impl Writer {
    /// Writes a tag, and a number as LEB128.
    fn number(&mut self, tag: u8, mut number: u128) {
        self.0.push(tag);
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn bytes(&mut self, tag: u8, bytes: &[u8]) {
        self.number(tag, bytes.len() as u128);
        self.0.extend_from_slice(bytes);
    }
}

impl Sink for Writer {
    type Frame = ();

    fn token(&mut self, token: Token<'_>) {
        match token {
            Token::Unit => self.0.push(UNIT),
            Token::None => self.0.push(NONE),
            Token::Some => self.0.push(SOME),
            Token::Bool(value) => self.0.push(if value { TRUE } else { FALSE }),
            Token::Unsigned(number, _) => self.number(NATURAL, number),
            Token::Signed(number @ 0.., _) => self.number(NATURAL, number as u128),
            Token::Signed(number, _) => self.number(NEGATIVE, !number as u128),
            Token::F32(number) => self.number(F32, number.to_bits().into()),
            Token::F64(number) => self.number(F64, number.to_bits().into()),
            Token::Text(text) => self.bytes(TEXT, text.as_bytes()),
            Token::Bytes(bytes) => self.bytes(BYTES, bytes),
            Token::Variant(name) => {
                self.0.push(VARIANT);
                self.bytes(TEXT, name.as_bytes());
            }
            Token::Type(_) | Token::Skipped(_) => {}
        }
    }

    fn open(&mut self, group: Group) {
        self.0.push(if group == Group::Map { MAP } else { SEQUENCE });
    }

    fn close(&mut self, (): ()) {
        self.0.push(END);
    }
}

struct Reader<'de> {
    rest: &'de [u8],
    levels_left: u32,
}

impl<'de> Reader<'de> {
    fn byte(&mut self) -> Result<u8, Error> {
        self.rest.split_off_first().copied().ok_or_else(malformed)
    }

    fn require(&mut self, tag: u8) -> Result<(), Error> {
        if self.byte()? == tag { Ok(()) } else { Err(malformed()) }
    }

    fn number<N: TryFrom<u128>>(&mut self) -> Result<N, Error> {
        let mut number = 0;
        for shift in (0..u128::BITS).step_by(7) {
            let byte = self.byte()?;
            number |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return N::try_from(number).map_err(|_| malformed());
            }
        }
        Err(malformed())
    }

    fn bytes(&mut self) -> Result<&'de [u8], Error> {
        let length: usize = self.number()?;
        self.rest.split_off(..length).ok_or_else(malformed)
    }

    fn text(&mut self) -> Result<&'de str, Error> {
        std::str::from_utf8(self.bytes()?).map_err(Error::of)
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        self.levels_left = self.levels_left.checked_sub(1).ok_or_else(|| Error::TooDeep(MAX_DEPTH.get()))?;
        let outcome = read(self);
        self.levels_left += 1;
        outcome
    }

    fn group<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let value = self.nested(read)?;
        self.require(END)?;
        Ok(value)
    }

    fn leaf<V: Visitor<'de>>(&mut self, tag: u8, visitor: V) -> Result<V::Value, Error> {
        match tag {
            UNIT => visitor.visit_unit(),
            NONE => visitor.visit_none(),
            FALSE | TRUE => visitor.visit_bool(tag == TRUE),
            NATURAL => {
                let number: u128 = self.number()?;
                match u64::try_from(number) {
                    Ok(number) => visitor.visit_u64(number),
                    Err(_) => visitor.visit_u128(number),
                }
            }
            NEGATIVE => {
                let number = !self.number::<i128>()?;
                match i64::try_from(number) {
                    Ok(number) => visitor.visit_i64(number),
                    Err(_) => visitor.visit_i128(number),
                }
            }
            F32 => visitor.visit_f32(f32::from_bits(self.number()?)),
            F64 => visitor.visit_f64(f64::from_bits(self.number()?)),
            TEXT => visitor.visit_borrowed_str(self.text()?),
            BYTES => visitor.visit_borrowed_bytes(self.bytes()?),
            _ => Err(malformed()),
        }
    }
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.byte()? {
            SOME => self.nested(|reader| visitor.visit_some(reader)),
            SEQUENCE => self.group(|reader| visitor.visit_seq(reader)),
            MAP => self.group(|reader| visitor.visit_map(reader)),
            VARIANT => self.nested(|reader| visitor.visit_map(Variant { reader, is_read: false })),
            tag => self.leaf(tag, visitor),
        }
    }

    /// As in MessagePack, later code may make a field optional.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.rest.first() {
            Some(&(NONE | SOME)) => self.deserialize_any(visitor),
            _ => self.nested(|reader| visitor.visit_some(reader)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        match self.byte()? {
            TEXT => visitor.visit_enum(BorrowedStrDeserializer::new(self.text()?)),
            VARIANT => self.nested(|reader| {
                visitor.visit_enum(MapAccessDeserializer::new(Variant { reader, is_read: false }))
            }),
            _ => Err(malformed()),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> de::SeqAccess<'de> for Reader<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.rest.first() == Some(&END) { Ok(None) } else { seed.deserialize(self).map(Some) }
    }
}

impl<'de> de::MapAccess<'de> for Reader<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self)
    }
}

/// A variant, as a map from its name to its value.
struct Variant<'r, 'de> {
    reader: &'r mut Reader<'de>,
    is_read: bool,
}

impl<'de> de::MapAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        if self.is_read {
            return Ok(None);
        }
        self.is_read = true;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }
}
