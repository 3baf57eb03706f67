//! Converts responses from protobuf to JSON. A long one is converted piece by piece, so it needs little memory and does
//! not block the thread.
//!
//! Any run of whole fields of a message is a message, too. The elements of its list continue the list so far, and its
//! other fields are kept until their place in the text is reached. A long result within a transaction is converted in
//! the same way.

use bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint, message};

use super::framing::{PREFIX, next_field};
use super::json::{Field, Fields, object};
use super::method::Method;
use super::outline::{RESPONSE_DELETE_RANGE, RESPONSE_RANGE, RESPONSE_TXN, RESPONSES};
use super::proto::{Outcome, ResponseOp};

/// A response up to this length is converted as a whole, and a longer one in pieces of at least this length.
const PIECE_BYTES: usize = 128 << 10;

/// What encloses each message of a stream.
const BEFORE_RESULT: &str = "{\"result\":";
const AFTER_RESULT: &str = "}\n";

/// Turns responses in the framing of gRPC into one object, or into a line for each.
pub struct Transcoder {
    method: Method,
    buffer: BytesMut,
    /// The response that has begun, and the results of transactions that are nested in it.
    open: Vec<Open>,
}

/// A message whose text has begun.
struct Open {
    /// The call whose response has the same type.
    method: Method,
    /// Its bytes that have not been converted.
    left: usize,
    /// The list that the text is within.
    list: Option<Field>,
    others: Fields,
}

/// The beginning of a long result in a transaction.
struct LongResult {
    /// The same kind of result without any fields.
    empty: ResponseOp,
    /// The number of bytes before its fields.
    head: usize,
    open: Open,
}

impl Transcoder {
    pub fn new(method: Method) -> Transcoder {
        Transcoder { method, buffer: BytesMut::new(), open: Vec::new() }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    pub fn is_within_message(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the next piece of text, if enough has arrived.
    pub fn pop(&mut self) -> Option<String> {
        let (method, start, left) = match (self.open.last(), self.buffer.first_chunk::<PREFIX>()) {
            (Some(open), _) => (open.method, 0, open.left),
            (None, Some(&[_, a, b, c, d])) => {
                (self.method, PREFIX, u32::from_be_bytes([a, b, c, d]) as usize)
            }
            (None, None) => return None,
        };
        let arrived = &self.buffer[start..self.buffer.len().min(start + left)];
        if arrived.len() < left.min(PIECE_BYTES) {
            return None;
        }
        let length = if arrived.len() == left { left } else { whole_fields(arrived) };
        let nested = if method == Method::Txn { long_result(&arrived[length..]) } else { None };
        // The text begins only with the first element of a list, so that one without memory gets a proper error.
        if length < left.min(PIECE_BYTES / 2) && nested.is_none() {
            return None;
        }
        self.buffer.advance(start);
        let fields = method.response_to_json(self.buffer.split_to(length).freeze());
        if self.buffer.is_empty() {
            // An idle stream must not keep the memory of its largest message.
            self.buffer = BytesMut::new();
        }
        let (before, after) = if self.method.is_stream() { (BEFORE_RESULT, AFTER_RESULT) } else { ("", "") };
        if self.open.is_empty() && length == left {
            return Some([before, &object(fields), after].concat());
        }
        let mut text = if self.open.is_empty() { format!("{before}{{") } else { String::new() };
        let mut open = self.open.pop().unwrap_or_else(|| Open::new(method, left));
        open.left -= length;
        open.append(fields, &mut text);
        if let Some(nested) = nested {
            self.buffer.advance(nested.head);
            open.begin_result(&nested, &mut text);
            self.open.extend([open, nested.open]);
        } else if open.left > 0 {
            self.open.push(open);
        } else {
            open.close(&mut text);
            // A result ends together with its `ResponseOp`.
            text += if self.open.is_empty() { after } else { "}" };
        }
        Some(text)
    }
}

impl Open {
    fn new(method: Method, length: usize) -> Open {
        Open { method, left: length, list: None, others: Fields::new() }
    }

    /// Writes a result of this transaction up to its first field.
    fn begin_result(&mut self, result: &LongResult, text: &mut String) {
        let mut empty = Vec::new();
        message::encode(RESPONSES, &result.empty, &mut empty);
        self.append(self.method.response_to_json(empty.into()), text);
        text.truncate(text.len() - "}}".len());
        self.left -= result.head + result.open.left;
    }

    fn close(self, text: &mut String) {
        *text += match (self.list, self.others.is_empty()) {
            (None, _) => "",
            (Some(_), true) => "]",
            (Some(_), false) => "],",
        };
        *text += &object(self.others)[1..];
    }

    fn append(&mut self, fields: Fields, text: &mut String) {
        for (field, value) in fields {
            if !value.starts_with('[') {
                self.others.insert(field, value);
                continue;
            }
            if self.list == Some(field) {
                text.push(',');
            } else {
                self.begin_list(field, text);
            }
            *text += &value[1..value.len() - 1];
        }
    }

    /// Writes the fields that precede a list, and its beginning.
    fn begin_list(&mut self, list: Field, text: &mut String) {
        if self.list.replace(list).is_some() {
            *text += "],";
        }
        let later = self.others.split_off(&list);
        for ((_, name), value) in std::mem::replace(&mut self.others, later) {
            *text += &format!("\"{name}\":{value},");
        }
        *text += &format!("\"{}\":[", list.1);
    }
}

/// Returns the length in JSON of these events of a `WatchResponse`, with one comma for each.
pub fn events_length(encoded: &[Bytes]) -> usize {
    let fields = Method::Watch.response_to_json(encoded.concat().into());
    // The list has two brackets, and one comma less.
    fields.values().map(|list| list.len() - 1).sum()
}

/// Returns the length of the line for a `WatchResponse`, given its framed other fields and its [`events_length`].
pub fn line_length(beginning: &Bytes, events: usize) -> usize {
    let others = object(Method::Watch.response_to_json(beginning.slice(PREFIX..)));
    BEFORE_RESULT.len() + others.len() + "\"events\":[]".len() + events + AFTER_RESULT.len()
}

/// Returns the length of the whole fields at the beginning of an incomplete message.
fn whole_fields(arrived: &[u8]) -> usize {
    let mut rest = arrived;
    let mut length = 0;
    while let Ok(Some(_)) = next_field(&mut rest) {
        length = arrived.len() - rest.len();
    }
    length
}

/// Returns the long result with which this field of a `TxnResponse` begins, if there is one.
fn long_result(field: &[u8]) -> Option<LongResult> {
    let mut rest = field;
    let mut enter = || match decode_key(&mut rest) {
        Ok((number, WireType::LengthDelimited)) => Some((number, decode_varint(&mut rest).ok()? as usize)),
        _ => None,
    };
    enter().filter(|(number, length)| *number == RESPONSES && *length > PIECE_BYTES)?;
    let (number, length) = enter()?;
    let (method, empty) = match number {
        RESPONSE_RANGE => (Method::Range, Outcome::Range(Default::default())),
        RESPONSE_DELETE_RANGE => (Method::DeleteRange, Outcome::DeleteRange(Default::default())),
        RESPONSE_TXN => (Method::Txn, Outcome::Txn(Default::default())),
        _ => return None,
    };
    let empty = ResponseOp { response: Some(empty) };
    Some(LongResult { empty, head: field.len() - rest.len(), open: Open::new(method, length) })
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::framing::prefix;
    use super::super::proto::{DeleteRangeResponse, KeyValue, RangeResponse, ResponseHeader, TxnResponse};
    use super::*;

    #[test]
    fn a_response_in_pieces_equals_the_whole_one_and_needs_little_memory() {
        for (records, value_bytes) in [(0, 0), (3, 10), (5000, 200), (4, 300_000)] {
            let record =
                |version| KeyValue { version, value: vec![7; value_bytes].into(), ..Default::default() };
            let header = Some(ResponseHeader { revision: 5, ..Default::default() });
            let response =
                RangeResponse { header, kvs: (1..=records).map(record).collect(), more: true, count: 9 };
            check(Method::Range, response.encode_to_vec(), value_bytes);
            let txn = |results: Vec<Outcome>| TxnResponse {
                header: response.header.clone(),
                succeeded: true,
                responses: results.into_iter().map(|result| ResponseOp { response: Some(result) }).collect(),
            };
            let range = || Outcome::Range(response.clone());
            let short = || Outcome::Put(Default::default());
            let deleted = DeleteRangeResponse { header: None, deleted: 4, prev_kvs: response.kvs.clone() };
            let nested = Outcome::Txn(txn(vec![short(), Outcome::DeleteRange(deleted), range()]));
            for results in [vec![range(), nested.clone()], vec![nested, short(), range(), short()]] {
                check(Method::Txn, txn(results).encode_to_vec(), value_bytes);
            }
        }
    }

    fn check(method: Method, encoded: Vec<u8>, value_bytes: usize) {
        let framed = [&prefix(encoded.len()).expect("it is short")[..], &encoded].concat();
        let mut transcoder = Transcoder::new(method);
        let mut text = String::new();
        for chunk in framed.chunks(10_007) {
            transcoder.push(chunk);
            text.extend(std::iter::from_fn(|| transcoder.pop()));
            assert!(transcoder.buffered() < 2 * PIECE_BYTES + value_bytes);
        }
        serde_json::from_str::<serde_json::Value>(&text).expect("it is one object");
        assert!(text == object(method.response_to_json(encoded.into())), "values of {value_bytes} bytes");
    }
}
