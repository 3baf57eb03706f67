//! Translates the input of `quorate batch` of release c8b55f2.
//!
//! ```text
//! put KEY VALUE [version=N] [ttl=30s] [lease=1:42]
//! append KEY VALUE [version=N]
//! del KEY [version=N]
//! check KEY version=N
//! {"op": "put", "key": "k", "value_hex": "00ff", "version": 0, "ttl": "30s"}
//! ```
//!
//! Only double quotes quote, and they can contain the escapes `\"`, `\\`, `\n`, `\t`, `\r` and `\xNN`.

use bytes::Bytes;
use serde::Deserialize;

use crate::compat::change::{Change, Sequence, bytes};
use crate::logic::hex;
use crate::logic::kv::op::{Lifetime, Op, Txn, Version};
use crate::logic::notation::parse_ms;

/// A translated batch.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) txn: Txn,
    /// The positions of `check` among the changes, in ascending order. Unlike today, it had a result.
    pub(crate) checks: Vec<usize>,
}

/// Translates the lines of a batch that are not empty or comments. `None` if one of them was invalid in that release.
pub(crate) fn translate<'a>(lines: impl IntoIterator<Item = &'a str>) -> Option<Batch> {
    let mut sequence = Sequence::default();
    let mut checks = Vec::new();
    for (position, line) in lines.into_iter().enumerate() {
        let change = if line.starts_with('{') { from_json(line) } else { from_words(line) }?;
        checks.extend(change.op.is_none().then_some(position));
        sequence.push(change);
    }
    Some(Batch { txn: sequence.txn, checks })
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    op: String,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
    version: Option<Version>,
    ttl: Option<String>,
    lease: Option<String>,
}

impl Line {
    fn change(&self, key: Bytes, value: Option<Bytes>) -> Option<Change> {
        let name = match self.op.as_str() {
            "del" => "delete",
            name @ ("put" | "append") => name,
            "check" if self.version.is_some() => "check",
            _ => return None,
        };
        let mut change = Change::new(name, key, value, self.version)?;
        match (&mut change.op, &self.ttl, &self.lease) {
            (_, None, None) => {}
            (Some(Op::Put { lifetime, .. }), Some(ttl), None) => {
                *lifetime = Lifetime::Ttl(parse_ms(ttl).ok().filter(|ms| *ms > 0)?)
            }
            (Some(Op::Put { lifetime, .. }), None, Some(lease)) => {
                *lifetime = Lifetime::Lease(lease.parse().ok()?);
            }
            _ => return None,
        }
        Some(change)
    }
}

fn from_json(text: &str) -> Option<Change> {
    let mut line: Line = serde_json::from_str(text).ok()?;
    let key = bytes(line.key.take(), line.key_hex.take()).ok()??;
    let value = bytes(line.value.take(), line.value_hex.take()).ok()?;
    line.change(key, value)
}

fn from_words(mut rest: &str) -> Option<Change> {
    let mut line = Line { op: String::from_utf8(word(&mut rest)?.into()).ok()?, ..Line::default() };
    let key = word(&mut rest)?;
    let value = if ["put", "append"].contains(&line.op.as_str()) { Some(word(&mut rest)?) } else { None };
    for option in rest.split_whitespace() {
        let is_repeated = match option.split_once('=')? {
            ("version", number) => line.version.replace(number.parse().ok()?).is_some(),
            ("ttl", time) => line.ttl.replace(time.to_owned()).is_some(),
            ("lease", lease) => line.lease.replace(lease.to_owned()).is_some(),
            _ => return None,
        };
        if is_repeated {
            return None;
        }
    }
    line.change(key, value)
}

/// Takes the next word from the rest of a line.
fn word(rest: &mut &str) -> Option<Bytes> {
    let text = rest.trim_start();
    let Some(quoted) = text.strip_prefix('"') else {
        let word;
        (word, *rest) = text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()));
        // Today this is an option, and a misspelt one must not become a value.
        let is_option = word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_alphabetic));
        return (!word.is_empty() && !is_option).then(|| Bytes::copy_from_slice(word.as_bytes()));
    };
    *rest = quoted;
    let mut word = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\'])?);
        word.extend_from_slice(plain.as_bytes());
        let (byte, length) = match special.as_bytes() {
            [b'"', ..] => {
                *rest = &special[1..];
                return rest.chars().next().is_none_or(char::is_whitespace).then(|| word.into());
            }
            [_, byte @ (b'"' | b'\\'), ..] => (*byte, 2),
            [_, b'n', ..] => (b'\n', 2),
            [_, b't', ..] => (b'\t', 2),
            [_, b'r', ..] => (b'\r', 2),
            [_, b'x', ..] => (*hex::read(special.get(2..4)?)?.first()?, 4),
            _ => return None,
        };
        word.push(byte);
        *rest = &special[length..];
    }
}
