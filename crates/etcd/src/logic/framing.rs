//! Finds the messages in a stream of bytes. A message is refused before it is decoded if it is too long, or has so many
//! parts that its decoded form would be many times larger.

use bytes::{Buf, Bytes, BytesMut};
use flate2::{Decompress, FlushDecompress};
use quorate_logic::kv::limits::caps;

use super::method::Method;
use super::status::{Code, Status};

/// The length of what precedes each message in gRPC: a flag for compression, and the length.
pub(super) const PREFIX: usize = 5;

/// The maximum number of values in a message in JSON.
const MAX_JSON_VALUES: usize = 65_536;

/// The maximum number of fields in a request that changes a member.
const MAX_FIELDS: usize = 1024;

/// Returns the prefix of a message of this length.
pub fn prefix(length: usize) -> Result<[u8; PREFIX], Status> {
    let too_large = Status::fixed(Code::ResourceExhausted, "the response exceeds 4 GiB; set a limit");
    let [a, b, c, d] = u32::try_from(length).map_err(|_| too_large)?.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// Returns an encoded message with its prefix.
pub fn frame(message: &[u8]) -> Result<Bytes, Status> {
    Ok([&prefix(message.len())?[..], message].concat().into())
}

/// Collects the bytes of a stream, and splits them into messages.
#[derive(Debug)]
pub struct Deframer {
    buffer: BytesMut,
    max_bytes: usize,
    /// `None` for gRPC.
    json: Option<Scan>,
}

/// How far the first object in the buffer has been scanned for its end.
#[derive(Debug, Default)]
struct Scan {
    position: usize,
    depth: usize,
    values: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Deframer {
    pub fn grpc(max_bytes: usize) -> Deframer {
        Deframer { buffer: BytesMut::new(), max_bytes, json: None }
    }

    /// For objects that follow each other.
    pub fn json(max_bytes: usize) -> Deframer {
        Deframer { buffer: BytesMut::new(), max_bytes, json: Some(Scan::default()) }
    }

    pub fn is_json(&self) -> bool {
        self.json.is_some()
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the number of bytes that do not belong to a returned message.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the next message, if it is complete.
    pub fn pop(&mut self) -> Result<Option<Bytes>, Status> {
        let message = if self.is_json() { self.pop_json() } else { self.pop_grpc() };
        if self.buffer.is_empty() {
            // An idle stream must not keep the memory of its largest message.
            self.buffer = BytesMut::new();
        }
        message
    }

    fn pop_grpc(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(&[flag, a, b, c, d]) = self.buffer.first_chunk::<PREFIX>() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > self.max_bytes {
            return Err(Status::TOO_LARGE);
        }
        if self.buffer.len() - PREFIX < length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX);
        let message = self.buffer.split_to(length).freeze();
        Ok(Some(if flag == 0 { message } else { decompress(&message, self.max_bytes)? }))
    }

    fn pop_json(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(scan) = &mut self.json else { return Ok(None) };
        if scan.position == 0 {
            let blanks = self.buffer.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            self.buffer.advance(blanks);
            if self.buffer.first().is_some_and(|first| *first != b'{') {
                return Err(Status::invalid("malformed JSON: expected an object"));
            }
        }
        while let Some(&byte) = self.buffer.get(scan.position) {
            scan.position += 1;
            match byte {
                _ if scan.is_escaped => scan.is_escaped = false,
                b'\\' if scan.in_string => scan.is_escaped = true,
                b'"' => scan.in_string = !scan.in_string,
                _ if scan.in_string => {}
                b'{' | b'[' => (scan.depth, scan.values) = (scan.depth + 1, scan.values + 1),
                b'}' | b']' => scan.depth -= 1,
                b',' => scan.values += 1,
                _ => {}
            }
            if scan.position > self.max_bytes || scan.values > MAX_JSON_VALUES {
                return Err(Status::TOO_LARGE);
            }
            if scan.depth == 0 {
                return Ok(Some(self.buffer.split_to(std::mem::take(scan).position).freeze()));
            }
        }
        Ok(None)
    }
}

/// Decompresses a message in gzip (RFC 1952) as the libraries of gRPC write it: one member, without optional fields.
fn decompress(message: &[u8], max_bytes: usize) -> Result<Bytes, Status> {
    let [0x1f, 0x8b, 8, 0, _, _, _, _, _, _, deflated @ .., a, b, c, d, e, f, g, h] = message else {
        return Err(Status::fixed(Code::Unimplemented, "compressed messages must be in plain gzip"));
    };
    let length = u32::from_le_bytes([*e, *f, *g, *h]) as usize;
    if length > max_bytes {
        return Err(Status::TOO_LARGE);
    }
    // The spare byte shows a message that is longer than it claims.
    let mut plain = Vec::with_capacity(length + 1);
    let ended = Decompress::new(false).decompress_vec(deflated, &mut plain, FlushDecompress::Finish);
    let is_whole = matches!(ended, Ok(flate2::Status::StreamEnd)) && plain.len() == length;
    if !is_whole || crc32fast::hash(&plain).to_le_bytes() != [*a, *b, *c, *d] {
        return Err(Status::invalid("malformed gzip"));
    }
    Ok(plain.into())
}

/// Returns a request in protobuf, if it is safe to decode.
pub fn checked(method: Method, is_json: bool, max_bytes: usize, message: Bytes) -> Result<Bytes, Status> {
    let encoded = if is_json { method.request_from_json(&message)? } else { message };
    if encoded.len() > max_bytes {
        return Err(Status::TOO_LARGE);
    }
    match method {
        Method::Txn => check_txn(&encoded)?,
        Method::MemberAdd | Method::MemberRemove | Method::MemberUpdate | Method::MemberPromote => {
            check_fields(&encoded)?;
        }
        _ => {}
    }
    Ok(encoded)
}

/// Checks the number of fields in a request with a list of texts. An empty text has two bytes, but 24 when it is
/// decoded.
fn check_fields(mut encoded: &[u8]) -> Result<(), Status> {
    for _ in 0..=MAX_FIELDS {
        if next_field(&mut encoded)?.is_none() {
            return Ok(());
        }
    }
    Err(Status::invalid(format!(
        "the request exceeds the limit of {MAX_FIELDS} fields; send fewer peer URLs"
    )))
}

/// Checks the number of conditions and operations in an encoded transaction, and its depth. An empty operation has two
/// bytes, but hundreds when it is decoded.
fn check_txn(encoded: &[u8]) -> Result<(), Status> {
    fn visit(mut txn: &[u8], depth: u64, parts: &mut u64) -> Result<(), Status> {
        if depth > caps::TXN_DEPTH {
            return Err(Status::invalid("transactions can be nested at most 12 deep; flatten this one"));
        }
        while let Some((number, mut part)) = next_field(&mut txn)? {
            *parts += 1;
            if *parts > caps::TXN_OPS {
                return Err(Status::TOO_MANY_OPS);
            }
            while matches!(number, 2 | 3)
                && let Some((kind, operation)) = next_field(&mut part)?
            {
                if kind == 4 {
                    visit(operation, depth + 1, parts)?;
                }
            }
        }
        Ok(())
    }
    visit(encoded, 1, &mut 0)
}

/// Takes the next field from a message. Returns its number, and its contents if it has a length.
pub(super) fn next_field<'a>(message: &mut &'a [u8]) -> Result<Option<(usize, &'a [u8])>, Status> {
    if message.is_empty() {
        return Ok(None);
    }
    let malformed = || Status::invalid("malformed protobuf");
    let key = prost::decode_length_delimiter(&mut *message)?;
    let length = match key & 7 {
        0 => prost::decode_length_delimiter(&mut *message).map(|_| 0)?,
        1 => 8,
        2 => prost::decode_length_delimiter(&mut *message)?,
        5 => 4,
        _ => return Err(malformed()),
    };
    let contents = message.split_off(..length).ok_or_else(malformed)?;
    Ok(Some((key >> 3, if key & 7 == 2 { contents } else { &[] })))
}
