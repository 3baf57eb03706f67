//! Reads values from JSON.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::Bytes;
use serde_json::{Map, Value};

use super::Named;

/// Why a text is not the JSON form of a message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonError {
    #[error(transparent)]
    Syntax(serde_json::Error),
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("expected one of {0}")]
    UnknownName(String),
    #[error("{0}: {1}")]
    InField(&'static str, Box<JsonError>),
}

/// A message that clients send.
pub(crate) trait Request: Sized {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError>;
}

/// The type of a field of a request.
pub(super) trait FromJson: Sized {
    fn read(value: &Value) -> Result<Self, JsonError>;
}

/// Reads the fields of an object. Their names may also be in camel case, and unknown fields are ignored.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(&'a Map<String, Value>);

impl<'a> Reader<'a> {
    pub(super) fn field<T: FromJson + Default>(self, name: &'static str) -> Result<T, JsonError> {
        self.read_with(name, T::read)
    }

    pub(super) fn optional<T: FromJson>(self, name: &'static str) -> Result<Option<T>, JsonError> {
        self.field(name)
    }

    pub(super) fn enumeration<E: Named>(self, name: &'static str) -> Result<i32, JsonError> {
        self.read_with(name, variant::<E>)
    }

    pub(super) fn enumerations<E: Named>(self, name: &'static str) -> Result<Vec<i32>, JsonError> {
        self.read_with(name, |value| list(value, variant::<E>))
    }

    fn read_with<T: Default>(
        self,
        name: &'static str,
        read: fn(&Value) -> Result<T, JsonError>,
    ) -> Result<T, JsonError> {
        match self.find(name) {
            None | Some(Value::Null) => Ok(T::default()),
            Some(value) => read(value).map_err(|error| JsonError::InField(name, error.into())),
        }
    }

    fn find(self, name: &str) -> Option<&'a Value> {
        fn letters(name: &str) -> impl Iterator<Item = u8> {
            name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
        }
        self.0.iter().find(|(key, _)| letters(key).eq(letters(name))).map(|(_, value)| value)
    }
}

/// Reads the name of a variant, or any number.
fn variant<E: Named>(value: &Value) -> Result<i32, JsonError> {
    match E::NAMES.iter().position(|name| Some(*name) == value.as_str()) {
        Some(position) => Ok(position as i32),
        None => number(value).map_err(|_| JsonError::UnknownName(E::NAMES.join(", "))),
    }
}

fn list<T>(value: &Value, read: fn(&Value) -> Result<T, JsonError>) -> Result<Vec<T>, JsonError> {
    value.as_array().ok_or(JsonError::Expected("an array"))?.iter().map(read).collect()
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

impl<M: Request> FromJson for M {
    fn read(value: &Value) -> Result<Self, JsonError> {
        M::from_object(Reader(value.as_object().ok_or(JsonError::Expected("an object"))?))
    }
}

impl FromJson for i64 {
    fn read(value: &Value) -> Result<Self, JsonError> {
        number(value)
    }
}

impl FromJson for u64 {
    fn read(value: &Value) -> Result<Self, JsonError> {
        number(value)
    }
}

impl FromJson for bool {
    fn read(value: &Value) -> Result<Self, JsonError> {
        value.as_bool().ok_or(JsonError::Expected("true or false"))
    }
}

impl FromJson for String {
    fn read(value: &Value) -> Result<Self, JsonError> {
        value.as_str().map(str::to_owned).ok_or(JsonError::Expected("a string"))
    }
}

impl FromJson for Bytes {
    /// Accepts both alphabets of base64, with or without padding.
    fn read(value: &Value) -> Result<Self, JsonError> {
        let text = value.as_str().map(|text| text.trim_end_matches('=').replace('-', "+").replace('_', "/"));
        let decoded = text.and_then(|text| BASE64_STANDARD_NO_PAD.decode(text).ok());
        decoded.map(Bytes::from).ok_or(JsonError::Expected("a string in base64"))
    }
}

impl<T: FromJson> FromJson for Option<T> {
    fn read(value: &Value) -> Result<Self, JsonError> {
        T::read(value).map(Some)
    }
}

impl<T: FromJson> FromJson for Vec<T> {
    fn read(value: &Value) -> Result<Self, JsonError> {
        list(value, T::read)
    }
}
