//! The response to a transaction that only reads, without its records. These are sent page by page, between the parts
//! of the outline.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::framing;
use super::proto::{Operation, Outcome, RangeRequest, TxnRequest, TxnResponse};
use super::status::Status;

/// The number of the field of a `TxnResponse` with its results.
pub(super) const RESPONSES: u32 = 3;

/// The numbers of the fields of a `ResponseOp` that can have many records.
pub(super) const RESPONSE_RANGE: u32 = 1;
pub(super) const RESPONSE_DELETE_RANGE: u32 = 3;
pub(super) const RESPONSE_TXN: u32 = 4;

/// What is known of a range only after its last page.
#[derive(Clone, Copy, Default)]
pub struct RangeSize {
    /// The length of its encoded records.
    pub bytes: usize,
    pub more: bool,
}

/// See the module documentation.
pub struct Outline(TxnResponse);

enum Part {
    Encoded(Vec<u8>),
    /// The records of a range, by their length.
    Records(usize),
}

/// Returns the request for an outline. It needs the same rights as the whole request, and waits for the same keys.
pub fn with_counts_only(request: &TxnRequest) -> TxnRequest {
    fn change(request: &mut TxnRequest) {
        for op in request.success.iter_mut().chain(&mut request.failure) {
            match &mut op.request {
                Some(Operation::Range(range)) => range.count_only = true,
                Some(Operation::Txn(nested)) => change(nested),
                _ => {}
            }
        }
    }
    let mut request = request.clone();
    change(&mut request);
    request
}

impl Outline {
    pub fn new(mut response: TxnResponse) -> Outline {
        drop_records(&mut response);
        Outline(response)
    }

    /// Returns the ranges of the chosen branches in order, each with a revision.
    pub fn ranges(&self, request: &TxnRequest) -> Vec<RangeRequest> {
        let mut ranges = chosen_ranges(request, &self.0);
        for range in ranges.iter_mut().filter(|range| range.revision <= 0) {
            range.revision = self.0.header.as_ref().expect("a response has a header").revision;
        }
        ranges
    }

    /// Returns the bytes before the records of each range, and those after the last. They include the framing.
    pub fn frame(self, sizes: &[RangeSize]) -> Result<Vec<Bytes>, Status> {
        let parts = encode(self.0, &mut sizes.iter());
        let mut framed = Vec::new();
        let mut open = framing::prefix(length_of(&parts))?.to_vec();
        for part in parts {
            match part {
                Part::Encoded(bytes) => open.extend(bytes),
                Part::Records(_) => framed.push(std::mem::take(&mut open).into()),
            }
        }
        framed.push(open.into());
        Ok(framed)
    }
}

fn drop_records(response: &mut TxnResponse) {
    for op in &mut response.responses {
        match &mut op.response {
            Some(Outcome::Range(range)) => range.kvs = Vec::new(),
            Some(Outcome::Txn(nested)) => drop_records(nested),
            _ => unreachable!("the transaction only reads"),
        }
    }
}

fn chosen_ranges(request: &TxnRequest, response: &TxnResponse) -> Vec<RangeRequest> {
    let ops = if response.succeeded { &request.success } else { &request.failure };
    let mut ranges = Vec::new();
    for (op, result) in ops.iter().zip(&response.responses) {
        match (&op.request, &result.response) {
            (Some(Operation::Range(range)), _) => ranges.push(RangeRequest::clone(range)),
            (Some(Operation::Txn(nested)), Some(Outcome::Txn(result))) => {
                ranges.extend(chosen_ranges(nested, result));
            }
            _ => unreachable!("the response belongs to the request"),
        }
    }
    ranges
}

fn encode(mut response: TxnResponse, sizes: &mut std::slice::Iter<'_, RangeSize>) -> Vec<Part> {
    let results = std::mem::take(&mut response.responses);
    let mut parts = vec![Part::Encoded(response.encode_to_vec())];
    for op in results {
        let outcome = match op.response {
            Some(Outcome::Range(mut range)) => {
                let size = sizes.next().expect("each range has a size");
                range.more = size.more;
                field(RESPONSE_RANGE, vec![Part::Encoded(range.encode_to_vec()), Part::Records(size.bytes)])
            }
            Some(Outcome::Txn(nested)) => field(RESPONSE_TXN, encode(nested, sizes)),
            _ => unreachable!("the transaction only reads"),
        };
        parts.extend(field(RESPONSES, outcome));
    }
    parts
}

fn field(number: u32, mut message: Vec<Part>) -> Vec<Part> {
    let mut head = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut head);
    encode_varint(length_of(&message) as u64, &mut head);
    message.insert(0, Part::Encoded(head));
    message
}

fn length_of(parts: &[Part]) -> usize {
    let lengths = parts.iter().map(|part| match part {
        Part::Encoded(bytes) => bytes.len(),
        Part::Records(length) => *length,
    });
    lengths.sum()
}
