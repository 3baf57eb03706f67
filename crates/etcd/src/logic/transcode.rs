//! Converts responses from protobuf to JSON. A long one is converted piece by piece, so it needs little memory and does
//! not block the thread.
//!
//! Any run of whole fields of a message is a message, too. The elements of its list continue the list so far, and its
//! other fields are kept until their place in the text is reached.

use bytes::{Buf, Bytes, BytesMut};

use super::framing::{PREFIX, next_field};
use super::json::{Field, Fields, object};
use super::method::Method;
use super::status::{Code, Status};

/// A response up to this length is converted as a whole, and a longer one in pieces of at least this length.
const PIECE_BYTES: usize = 128 << 10;

/// The size limit of one field, such as the result of an operation in a transaction.
const MAX_FIELD_BYTES: usize = 32 << 20;

/// What encloses each message of a stream.
const BEFORE_RESULT: &str = "{\"result\":";
const AFTER_RESULT: &str = "}\n";

/// Turns responses in the framing of gRPC into one object, or into a line for each.
pub struct Transcoder {
    method: Method,
    buffer: BytesMut,
    open: Option<Open>,
}

/// A message whose text has begun.
struct Open {
    /// Its bytes that have not been converted.
    left: usize,
    /// The list that the text is within.
    list: Option<Field>,
    others: Fields,
}

impl Transcoder {
    pub fn new(method: Method) -> Transcoder {
        Transcoder { method, buffer: BytesMut::new(), open: None }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    pub fn is_within_message(&self) -> bool {
        self.open.is_some()
    }

    /// Returns the next piece of text, if enough has arrived.
    pub fn pop(&mut self) -> Result<Option<String>, Status> {
        let (start, left) = match (&self.open, self.buffer.first_chunk::<PREFIX>()) {
            (Some(open), _) => (0, open.left),
            (None, Some(&[_, a, b, c, d])) => (PREFIX, u32::from_be_bytes([a, b, c, d]) as usize),
            (None, None) => return Ok(None),
        };
        let arrived = &self.buffer[start..self.buffer.len().min(start + left)];
        let length = if arrived.len() == left { left } else { piece(arrived) };
        if length == 0 && left > 0 {
            let too_large =
                Status::fixed(Code::ResourceExhausted, "the response exceeds 32 MiB; set a limit");
            return if arrived.len() > MAX_FIELD_BYTES { Err(too_large) } else { Ok(None) };
        }
        self.buffer.advance(start);
        let fields = self.method.response_to_json(self.buffer.split_to(length).freeze());
        if self.buffer.is_empty() {
            // An idle stream must not keep the memory of its largest message.
            self.buffer = BytesMut::new();
        }
        let (before, after) = if self.method.is_stream() { (BEFORE_RESULT, AFTER_RESULT) } else { ("", "") };
        if self.open.is_none() && length == left {
            return Ok(Some([before, &object(fields), after].concat()));
        }
        let mut text = if self.open.is_none() { format!("{before}{{") } else { String::new() };
        let open = self.open.get_or_insert_with(|| Open { left, list: None, others: Fields::new() });
        open.left -= length;
        open.append(fields, &mut text);
        if let Some(Open { list, others, .. }) = self.open.take_if(|open| open.left == 0) {
            text += match (list, others.is_empty()) {
                (None, _) => "",
                (Some(_), true) => "]",
                (Some(_), false) => "],",
            };
            text += &object(others)[1..];
            text += after;
        }
        Ok(Some(text))
    }
}

impl Open {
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

/// Returns the length of the whole fields at the beginning of an incomplete message; 0 if it is worth waiting for more.
fn piece(arrived: &[u8]) -> usize {
    if arrived.len() < PIECE_BYTES {
        return 0;
    }
    let mut rest = arrived;
    let mut length = 0;
    while let Ok(Some(_)) = next_field(&mut rest) {
        length = arrived.len() - rest.len();
    }
    // The text begins only with the first element of a list, so that one that is too large gets a proper error.
    if length >= PIECE_BYTES / 2 { length } else { 0 }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::framing::prefix;
    use super::super::proto::{KeyValue, RangeResponse, ResponseHeader};
    use super::*;

    #[test]
    fn a_response_in_pieces_equals_the_whole_one_and_needs_little_memory() {
        for (records, value_bytes) in [(0, 0), (3, 10), (5000, 200), (4, 300_000)] {
            let record =
                |version| KeyValue { version, value: vec![7; value_bytes].into(), ..Default::default() };
            let header = Some(ResponseHeader { revision: 5, ..Default::default() });
            let response =
                RangeResponse { header, kvs: (1..=records).map(record).collect(), more: true, count: 9 };
            let encoded = response.encode_to_vec();
            let framed = [&prefix(encoded.len()).expect("it is short")[..], &encoded].concat();
            let (mut transcoder, mut text) = (Transcoder::new(Method::Range), String::new());
            for chunk in framed.chunks(10_007) {
                transcoder.push(chunk);
                text.extend(std::iter::from_fn(|| transcoder.pop().expect("no field is too large")));
                assert!(transcoder.buffered() < 2 * PIECE_BYTES + value_bytes);
            }
            serde_json::from_str::<serde_json::Value>(&text).expect("it is one object");
            assert!(text == object(Method::Range.response_to_json(encoded.into())), "{records} records");
        }
    }
}
