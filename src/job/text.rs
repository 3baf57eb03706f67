//! Turns keys and values into text: for the lines between tasks, and for the output of the job.
//!
//! Between tasks, a string key is `s` and the string. Any other key is a text that only decides the order, a mark, and
//! the [encoding](crate::encoding) of the key. A value is its encoding. Strings and encodings are escaped.

use std::error::Error;
use std::io::Write;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::encoding::{decode, encode};

pub(super) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Bytes up to this one are escaped, which keeps their order. They include tabs, line ends and [`END`].
const ESCAPE: u8 = 0x0e;
/// Added to an escaped byte.
const ESCAPE_OFFSET: u8 = b'@';
/// Ends a string or a sequence within a key. It sorts before everything that could continue them.
const END: u8 = 0x01;
const STRING: u8 = b's';
/// Follows the part of a key that decides its order, and appears nowhere else.
const ENCODING: u8 = 0x02;
const SIGN_BIT: u64 = 1 << 63;

fn escape(bytes: &[u8], to: &mut Vec<u8>) {
    for &byte in bytes {
        if byte <= ESCAPE { to.extend([ESCAPE, byte + ESCAPE_OFFSET]) } else { to.push(byte) }
    }
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut text = text.iter().copied();
    while let Some(byte) = text.next() {
        let escaped = if byte == ESCAPE { text.next() } else { None };
        bytes.push(escaped.map_or(byte, |escaped| escaped.wrapping_sub(ESCAPE_OFFSET)));
    }
    bytes
}

pub(super) fn write_key<K: Serialize + DeserializeOwned>(key: &K, to: &mut Vec<u8>) -> Result<()> {
    // A key that JSON cannot describe, such as a map whose keys are tuples, is ordered by its encoding.
    match serde_json::to_value(key).unwrap_or_default() {
        Value::String(text) => {
            to.push(STRING);
            escape(text.as_bytes(), to);
            Ok(())
        }
        outline => {
            write_order(&outline, to)?;
            to.push(ENCODING);
            write_value(key, to)
        }
    }
}

/// Writes a text whose bytes sort like strings, finite numbers, options and tuples do.
fn write_order(value: &Value, to: &mut Vec<u8>) -> Result<()> {
    match value {
        Value::Null => to.push(b'!'),
        Value::Bool(value) => to.extend([b'?', b'0' + u8::from(*value)]),
        Value::Number(number) => match (number.as_u64(), number.as_i64()) {
            (Some(number), _) => {
                let digits = number.checked_ilog10().unwrap_or(0) as u8;
                write!(to, "i{}{number}", char::from(b'a' + digits))?;
            }
            (None, Some(negative)) => write!(to, "h{negative:016x}")?,
            (None, None) => {
                let bits = number.as_f64().unwrap_or_default().to_bits();
                write!(to, "f{:016x}", if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits })?;
            }
        },
        Value::String(text) => {
            to.push(b'"');
            escape(text.as_bytes(), to);
            to.push(END);
        }
        Value::Array(items) => {
            to.push(b'[');
            items.iter().try_for_each(|item| write_order(item, to))?;
            to.push(END);
        }
        Value::Object(fields) => {
            to.push(b'{');
            for (name, field) in fields {
                escape(name.as_bytes(), to);
                to.push(END);
                write_order(field, to)?;
            }
            to.push(END);
        }
    }
    Ok(())
}

pub(super) fn read_key<K: DeserializeOwned>(text: &[u8]) -> Result<K> {
    match text.strip_prefix(&[STRING]) {
        Some(text) => Ok(serde_json::from_value(Value::String(String::from_utf8(unescape(text))?))?),
        None => read_value(text.rsplit(|byte| *byte == ENCODING).next().unwrap_or_default()),
    }
}

pub(super) fn write_value<V: Serialize + DeserializeOwned>(value: &V, to: &mut Vec<u8>) -> Result<()> {
    escape(&encode(value)?.0, to);
    Ok(())
}

pub(super) fn read_value<V: DeserializeOwned>(text: &[u8]) -> Result<V> {
    Ok(decode(&unescape(text))?)
}

/// Writes a line of the job's output. A value that is `()` or `None` is left out.
pub(super) fn write_output(key: &impl Serialize, value: &impl Serialize, to: &mut impl Write) -> Result<()> {
    write_field(&to_json(key)?, to)?;
    let value = to_json(value)?;
    if value != "null" {
        to.write_all(b"\t")?;
        write_field(&value, to)?;
    }
    Ok(to.write_all(b"\n")?)
}

/// Returns JSON, except for a lone float that is not finite. As `null`, it would vanish from the output.
fn to_json(value: &impl Serialize) -> Result<String> {
    let json = serde_json::to_string(value)?;
    if json != "null" {
        return Ok(json);
    }
    Ok(match rmp_serde::from_slice(&rmp_serde::to_vec(value)?) {
        Ok(Some(f64::INFINITY)) => "Infinity".to_owned(),
        Ok(Some(f64::NEG_INFINITY)) => "-Infinity".to_owned(),
        Ok(Some(_)) => "NaN".to_owned(),
        Ok(None) | Err(_) => json,
    })
}

/// Writes a string as it is, if it fits into a field, and anything else as JSON.
fn write_field(json: &str, to: &mut impl Write) -> Result<()> {
    let text: Option<String> = json.starts_with('"').then(|| serde_json::from_str(json)).transpose()?;
    let text = text.filter(|text| !text.contains(['\t', '\n', '\r']));
    Ok(to.write_all(text.as_deref().unwrap_or(json).as_bytes())?)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::*;

    use super::*;

    fn check<K: Serialize + DeserializeOwned + Ord + Debug>(a: &K, b: &K) {
        let text = |key| {
            let mut text = Vec::new();
            write_key::<K>(key, &mut text).expect("it can be encoded");
            assert!(!text.iter().any(|byte| b"\t\n\r".contains(byte)), "{key:?}");
            assert_eq!(&read_key::<K>(&text).expect("it can be decoded"), key);
            text
        };
        assert_eq!(text(a).cmp(&text(b)), a.cmp(b), "{a:?} and {b:?}");
    }

    const TEXT: &str = "[\\x00-\\x02\t\n\r\\x0e\\x0f@aé]{0,3}";

    fn tuple() -> impl Strategy<Value = (String, Vec<i8>, Option<bool>, i64)> {
        ("[\\x01a]?", proptest::collection::vec(-11i8..11, 0..2), any::<Option<bool>>(), any::<i64>())
    }

    proptest! {
        #[test]
        fn keys_return_unchanged_and_keep_their_order(a in TEXT, b in TEXT, c in tuple(), d in tuple()) {
            check(&a, &b);
            check(&(a, c.3), &(b, d.3));
            check(&c, &d);
        }
    }

    #[test]
    fn keys_that_json_confuses_stay_apart() {
        check(&None, &Some(None::<u8>));
        check(&(u128::MAX - 1), &u128::MAX);
    }

    #[test]
    fn floats_sort_by_value_and_never_vanish_from_the_output() {
        let texts = [-10.0, -1.5, 0.0, 9.99, 12.5].map(|key: f64| {
            let mut text = Vec::new();
            write_key(&key, &mut text).expect("it is a key");
            text
        });
        assert!(texts.is_sorted());
        let mut line = Vec::new();
        write_output(&f32::NEG_INFINITY, &f64::NAN, &mut line).expect("it is written");
        assert_eq!(line, b"-Infinity\tNaN\n");
    }
}
