//! Encodes and decodes the few etcd API messages that a measurement needs, as protocol buffers.

use anyhow::Context as _;
use bytes::{Buf, BufMut, BytesMut};

/// Wire types, the low three bits of a tag.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const FIXED32: u64 = 5;

fn put_varint(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn put_bytes(out: &mut BytesMut, field: u64, bytes: &[u8]) {
    put_varint(out, field << 3 | BYTES);
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn put_number(out: &mut BytesMut, field: u64, number: u64) {
    put_varint(out, field << 3 | VARINT);
    put_varint(out, number);
}

fn put_message(out: &mut BytesMut, field: u64, encode: impl FnOnce(&mut BytesMut)) {
    let mut message = BytesMut::with_capacity(512);
    encode(&mut message);
    put_bytes(out, field, &message);
}

/// Appends a `PutRequest { key = 1, value = 2 }`.
pub fn put_request(out: &mut BytesMut, key: &[u8], value: &[u8]) {
    put_bytes(out, 1, key);
    put_bytes(out, 2, value);
}

/// Appends a `RangeRequest { key = 1 }`: a linearizable read of one key.
pub fn range_request(out: &mut BytesMut, key: &[u8]) {
    put_bytes(out, 1, key);
}

/// Appends a `RangeRequest { key = 1, range_end = 2, limit = 3, keys_only = 8 }`.
pub fn list_request(out: &mut BytesMut, (start, end): (&[u8], &[u8]), limit: u64, keys_only: bool) {
    put_bytes(out, 1, start);
    put_bytes(out, 2, end);
    put_number(out, 3, limit);
    put_number(out, 8, keys_only.into());
}

/// Appends a `TxnRequest { compare = 1, success = 2, failure = 3 }` that puts a key if its last change has this
/// revision, and reads it otherwise.
pub fn update_request(out: &mut BytesMut, key: &[u8], revision: u64, value: &[u8]) {
    // Compare { target = 2: MOD, key = 3, mod_revision = 6 }
    put_message(out, 1, |compare| {
        put_number(compare, 2, 2);
        put_bytes(compare, 3, key);
        put_number(compare, 6, revision);
    });
    put_message(out, 2, |op| put_message(op, 2, |put| put_request(put, key, value)));
    put_message(out, 3, |op| put_message(op, 1, |range| range_request(range, key)));
}

/// Appends a `WatchRequest { create_request = 1: WatchCreateRequest { key = 1 } }`.
pub fn watch_request(out: &mut BytesMut, key: &[u8]) {
    put_message(out, 1, |create| put_bytes(create, 1, key));
}

#[derive(Debug, PartialEq, Eq)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn varint(rest: &mut &[u8]) -> anyhow::Result<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = rest.try_get_u8().context("truncated number")?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    anyhow::bail!("number has more than 64 bits")
}

/// Returns the number and value of the next field of a message; `None` at the end.
fn field<'a>(rest: &mut &'a [u8]) -> anyhow::Result<Option<(u64, Value<'a>)>> {
    if rest.is_empty() {
        return Ok(None);
    }
    let tag = varint(rest)?;
    let value = match tag & 7 {
        VARINT => Value::Number(varint(rest)?),
        FIXED64 => Value::Number(rest.try_get_u64_le()?),
        FIXED32 => Value::Number(rest.try_get_u32_le()?.into()),
        BYTES => {
            let length = usize::try_from(varint(rest)?)?;
            let (bytes, after) = rest.split_at_checked(length).context("truncated field")?;
            *rest = after;
            Value::Bytes(bytes)
        }
        kind => anyhow::bail!("unknown wire type {kind}"),
    };
    Ok(Some((tag >> 3, value)))
}

/// Returns the last occurrence of a field, which is the valid one if the field is not repeated.
fn find<'a>(mut message: &'a [u8], wanted: u64) -> anyhow::Result<Option<Value<'a>>> {
    let mut found = None;
    while let Some((number, value)) = field(&mut message)? {
        if number == wanted {
            found = Some(value);
        }
    }
    Ok(found)
}

fn number(message: &[u8], wanted: u64) -> anyhow::Result<u64> {
    match find(message, wanted)? {
        None => Ok(0),
        Some(Value::Number(number)) => Ok(number),
        Some(Value::Bytes(_)) => anyhow::bail!("field {wanted} is not a number"),
    }
}

fn bytes(message: &[u8], wanted: u64) -> anyhow::Result<&[u8]> {
    match find(message, wanted)? {
        None => Ok(&[]),
        Some(Value::Bytes(bytes)) => Ok(bytes),
        Some(Value::Number(_)) => anyhow::bail!("field {wanted} is a number"),
    }
}

/// Returns the value in a `RangeResponse { kvs = 2: KeyValue { value = 5 } }`; `None` if the key does not exist.
pub fn range_value(response: &[u8]) -> anyhow::Result<Option<&[u8]>> {
    match find(response, 2)? {
        None => Ok(None),
        Some(Value::Bytes(pair)) => bytes(pair, 5).map(Some),
        Some(Value::Number(_)) => anyhow::bail!("invalid range response"),
    }
}

/// A key, and the revision of its last change.
pub struct Pair<'a> {
    pub key: &'a [u8],
    pub revision: u64,
}

/// Decodes a `RangeResponse { kvs = 2: KeyValue { key = 1, mod_revision = 3 } }`.
pub fn pairs(mut response: &[u8]) -> anyhow::Result<Vec<Pair<'_>>> {
    let mut pairs = Vec::new();
    while let Some(found) = field(&mut response)? {
        if let (2, Value::Bytes(pair)) = found {
            pairs.push(Pair { key: bytes(pair, 1)?, revision: number(pair, 3)? });
        }
    }
    Ok(pairs)
}

/// The outcome of an [`update_request`].
pub struct Update {
    pub succeeded: bool,
    /// The revision of the last change of the key.
    pub revision: u64,
}

/// Decodes a `TxnResponse { header = 1: ResponseHeader { revision = 3 }, succeeded = 2, responses = 3 }`.
pub fn update(response: &[u8]) -> anyhow::Result<Update> {
    if number(response, 2)? == 1 {
        return Ok(Update { succeeded: true, revision: number(bytes(response, 1)?, 3)? });
    }
    let found = pairs(bytes(bytes(response, 3)?, 1)?)?.pop().context("an existing key was not found")?;
    Ok(Update { succeeded: false, revision: found.revision })
}

/// Decodes a `WatchResponse { created = 3, canceled = 4 }`.
pub fn is_created(response: &[u8]) -> anyhow::Result<bool> {
    Ok(number(response, 3)? == 1 && number(response, 4)? == 0)
}

/// Decodes a `WatchResponse { events = 11 }`.
pub fn has_event(response: &[u8]) -> anyhow::Result<bool> {
    Ok(find(response, 11)?.is_some())
}

/// The status of a member.
#[derive(Debug, PartialEq, Eq)]
pub struct Status {
    pub member: u64,
    /// The member ID of the leader; 0 if unknown.
    pub leader: u64,
}

/// Decodes a `StatusResponse { header = 1: ResponseHeader { member_id = 2 }, leader = 4 }`
pub fn status(response: &[u8]) -> anyhow::Result<Status> {
    Ok(Status { member: number(bytes(response, 1)?, 2)?, leader: number(response, 4)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_encoded_correctly() {
        let mut out = BytesMut::new();
        put_request(&mut out, b"k1", &[b'v'; 256]);
        assert_eq!(&out[..7], b"\x0a\x02k1\x12\x80\x02");
        assert_eq!(out.len(), 7 + 256);
        out.clear();
        range_request(&mut out, b"k1");
        assert_eq!(&out[..], b"\x0a\x02k1");
    }

    #[test]
    fn the_value_of_a_range_is_found_among_other_fields() {
        // header { revision: 300 }, kvs { key: "k", mod_revision: 7, value: "abc" }, count: 1
        let response = b"\x0a\x03\x18\xac\x02\x12\x0a\x0a\x01k\x18\x07\x2a\x03abc\x20\x01";
        assert_eq!(range_value(response).expect("complete"), Some(&b"abc"[..]));
        assert_eq!(range_value(b"\x0a\x03\x18\xac\x02").expect("complete"), None);
        for cut in 1..response.len() - 2 {
            let found = range_value(&response[..cut]);
            assert!(!matches!(found, Ok(Some(_))), "cut at {cut}: {found:?}");
        }
    }

    #[test]
    fn a_status_names_the_member_and_its_leader() {
        // header { member_id: 5 }, version: "3", leader: 9
        let response = b"\x0a\x02\x10\x05\x12\x013\x20\x09";
        assert_eq!(status(response).expect("complete"), Status { member: 5, leader: 9 });
        assert_eq!(status(b"\x0a\x02\x10\x05").expect("complete").leader, 0);
        assert!(status(&[0xff; 11]).is_err());
    }
}
