//! Serialization of keys and values: bytes in MessagePack; in readable formats text, or `{"hex": "00ff"}` if they are
//! not valid UTF-8.

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hex;

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected text, or bytes as {\"hex\": \"00ff\"}")]
enum Text {
    Plain(String),
    Hex(Hex),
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
    match Text::deserialize(deserializer)? {
        Text::Plain(text) => Ok(text.into()),
        Text::Hex(Hex { hex: digits }) => match hex::read(&digits) {
            Some(bytes) => Ok(bytes.into()),
            None => Err(D::Error::custom(format!("{digits:?} is not hexadecimal, with two digits per byte"))),
        },
    }
}
