//! Serialization of keys and values: bytes in MessagePack; in readable formats text, or `{"hex": "00ff"}` if they are
//! not valid UTF-8.

use std::fmt;

use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hex;

/// A key or value as a serializable type.
pub(super) struct Blob<'a>(pub(super) &'a Bytes);

impl Serialize for Blob<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(self.0, serializer)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Hex {
    hex: String,
}

pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    if !serializer.is_human_readable() {
        return serializer.serialize_bytes(bytes);
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => Hex { hex: hex::write(bytes) }.serialize(serializer),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    if !deserializer.is_human_readable() {
        return Bytes::deserialize(deserializer);
    }
    deserializer.deserialize_any(TextOrHex)
}

/// Reads the readable form. An untagged enum would first copy any input, however large, into a tree of values.
struct TextOrHex;

impl<'de> Visitor<'de> for TextOrHex {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, or bytes as {\"hex\": \"00ff\"}")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Bytes, A::Error> {
        let Hex { hex: digits } = Hex::deserialize(MapAccessDeserializer::new(fields))?;
        let invalid = || A::Error::custom(format!("{digits:?} is not hexadecimal, with two digits per byte"));
        hex::read(&digits).map(Bytes::from).ok_or_else(invalid)
    }
}
