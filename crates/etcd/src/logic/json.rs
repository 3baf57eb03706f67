//! The JSON form of messages: bytes in base64, 64-bit numbers as strings, and no fields with their default value.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use prost::Message;
use serde_json::{Map, Value};

use super::status::Status;

/// Why a text is not the JSON form of a message.
#[derive(Debug, thiserror::Error)]
pub(super) enum JsonError {
    #[error(transparent)]
    Syntax(serde_json::Error),
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("expected one of {0}")]
    UnknownName(String),
    #[error("{0}: {1}")]
    InField(&'static str, Box<JsonError>),
}

/// A message, or the type of a field. `names` are those of the values of an enumeration.
pub(super) trait Json: Default + PartialEq {
    fn read(value: &Value, names: &[&str]) -> Result<Self, JsonError>;

    /// Returns the text. As a [`Value`], a short record would take a kilobyte.
    fn write(&self, names: &[&str]) -> String;
}

/// The number and the name of a field. etcd writes fields in the order of their numbers, and scripts rely on that.
pub type Field = (u32, &'static str);

/// The text of each field of a message.
pub type Fields = BTreeMap<Field, String>;

/// A message.
pub trait Object {
    fn fields(&self) -> Fields;
}

/// Returns the text of an object.
pub(super) fn object(fields: Fields) -> String {
    enclose('{', fields.into_iter().map(|((_, name), text)| ["\"", name, "\":", &text].concat()), '}')
}

fn enclose(open: char, items: impl Iterator<Item = String>, close: char) -> String {
    let mut text = String::from(open);
    for (position, item) in items.enumerate() {
        text.extend((position > 0).then_some(','));
        text.reserve(item.len() + 1);
        text += &item;
    }
    text.push(close);
    text
}

/// Converts a request from JSON to protobuf.
pub(super) fn to_protobuf<M: Json + Message>(text: &[u8]) -> Result<Bytes, Status> {
    let value = serde_json::from_slice(text).map_err(JsonError::Syntax);
    let message = value.and_then(|value| M::read(&value, &[]));
    Ok(message.map_err(|error| Status::invalid(format!("malformed JSON: {error}")))?.encode_to_vec().into())
}

/// Converts a response from protobuf to JSON.
pub(super) fn from_protobuf<M: Object + Message + Default>(encoded: Bytes) -> Fields {
    M::decode(encoded).expect("the gateway has encoded it").fields()
}

/// Reads a field, whose name may also be in camel case. Unknown fields are ignored.
pub(super) fn read_field<T: Json>(
    object: &Map<String, Value>,
    name: &'static str,
    names: &[&str],
) -> Result<T, JsonError> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    match object.iter().find(|(key, _)| letters(key).eq(letters(name))) {
        None | Some((_, Value::Null)) => Ok(T::default()),
        Some((_, value)) => T::read(value, names).map_err(|error| JsonError::InField(name, error.into())),
    }
}

pub(super) fn write_field<T: Json>(object: &mut Fields, field: Field, value: &T, names: &[&str]) {
    if *value != T::default() {
        object.insert(field, value.write(names));
    }
}

/// Also reads whole numbers such as `30.0` and `1e3`, as long as floating point represents them exactly.
fn number<T: std::str::FromStr>(value: &Value) -> Result<T, JsonError> {
    const EXACT: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    let parse = |text: &str| {
        text.parse().ok().or_else(|| {
            let whole =
                text.parse::<f64>().ok().filter(|float| float.fract() == 0.0 && float.abs() < EXACT)?;
            (whole as i64).to_string().parse().ok()
        })
    };
    let parsed = match value {
        Value::String(text) => parse(text),
        Value::Number(number) => parse(&number.to_string()),
        _ => None,
    };
    parsed.ok_or(JsonError::Expected("a whole number in the range of the field"))
}

/// A number of 64 bits, which is written as a string.
trait WideNumber: Default + PartialEq + std::str::FromStr + std::fmt::Display {}

impl WideNumber for i64 {}
impl WideNumber for u64 {}

impl<T: WideNumber> Json for T {
    fn read(value: &Value, _: &[&str]) -> Result<Self, JsonError> {
        number(value)
    }

    fn write(&self, _: &[&str]) -> String {
        format!("\"{self}\"")
    }
}

impl Json for u32 {
    fn read(value: &Value, _: &[&str]) -> Result<Self, JsonError> {
        number(value)
    }

    fn write(&self, _: &[&str]) -> String {
        self.to_string()
    }
}

/// An enumeration.
impl Json for i32 {
    fn read(value: &Value, names: &[&str]) -> Result<Self, JsonError> {
        match names.iter().position(|name| Some(*name) == value.as_str()) {
            Some(position) => Ok(position as i32),
            None => number(value).map_err(|_| JsonError::UnknownName(names.join(", "))),
        }
    }

    fn write(&self, names: &[&str]) -> String {
        names.get(*self as usize).map_or_else(|| self.to_string(), |name| format!("\"{name}\""))
    }
}

impl Json for bool {
    fn read(value: &Value, _: &[&str]) -> Result<Self, JsonError> {
        value.as_bool().ok_or(JsonError::Expected("true or false"))
    }

    fn write(&self, _: &[&str]) -> String {
        self.to_string()
    }
}

impl Json for String {
    fn read(value: &Value, _: &[&str]) -> Result<Self, JsonError> {
        value.as_str().map(str::to_owned).ok_or(JsonError::Expected("a string"))
    }

    fn write(&self, _: &[&str]) -> String {
        Value::from(self.as_str()).to_string()
    }
}

impl Json for Bytes {
    /// Accepts both alphabets of base64, with or without padding.
    fn read(value: &Value, _: &[&str]) -> Result<Self, JsonError> {
        let text = value.as_str().map(|text| text.trim_end_matches('=').replace('-', "+").replace('_', "/"));
        let decoded = text.and_then(|text| BASE64_STANDARD_NO_PAD.decode(text).ok());
        decoded.map(Bytes::from).ok_or(JsonError::Expected("a string in base64"))
    }

    fn write(&self, _: &[&str]) -> String {
        ["\"", &BASE64_STANDARD.encode(self), "\""].concat()
    }
}

impl<T: Json> Json for Option<T> {
    fn read(value: &Value, names: &[&str]) -> Result<Self, JsonError> {
        T::read(value, names).map(Some)
    }

    fn write(&self, names: &[&str]) -> String {
        self.as_ref().map_or_else(|| "null".to_owned(), |value| value.write(names))
    }
}

impl<T: Json> Json for Vec<T> {
    fn read(value: &Value, names: &[&str]) -> Result<Self, JsonError> {
        value
            .as_array()
            .ok_or(JsonError::Expected("an array"))?
            .iter()
            .map(|value| T::read(value, names))
            .collect()
    }

    fn write(&self, names: &[&str]) -> String {
        enclose('[', self.iter().map(|value| value.write(names)), ']')
    }
}
