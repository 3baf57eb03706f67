//! Entry points for the fuzz targets in `fuzz/`. Each passes any bytes through all that the gateway parses itself, up
//! to the request for the store. Not part of the API.

use bytes::Bytes;
use prost::Message;
use quorate_logic::kv::Sharding;

use super::framing::{self, Deframer};
use super::keyspace::Keyspace;
use super::method::Method;
use super::proto::{RangeRequest, TxnRequest, WatchAction, WatchRequest};
use super::status::Status;
use super::watch::{self, Watchers};
use super::{authority, range, txn};

const MAX_BYTES: usize = 1 << 20;

/// Parses the body of a call with this path in JSON, which arrives in pieces of `step` bytes. Returns whether all its
/// requests are accepted.
///
/// # Panics
/// If the result depends on the size of the pieces.
pub fn call(path: &str, is_json: bool, step: usize, body: &[u8]) -> bool {
    let Ok(method) = Method::of_json(path) else { return false };
    let result = requests(method, is_json, step, body);
    assert_eq!(result, requests(method, is_json, usize::MAX, body), "in pieces of {step} bytes");
    let accepts =
        |request: Bytes| ["", "name"].iter().all(|name| translate(method, name, request.clone()).is_ok());
    result.is_ok_and(|requests| requests.into_iter().all(accepts))
}

fn requests(method: Method, is_json: bool, step: usize, body: &[u8]) -> Result<Vec<Bytes>, Status> {
    let mut deframer = if is_json { Deframer::json(MAX_BYTES) } else { Deframer::grpc(MAX_BYTES) };
    let mut requests = Vec::new();
    for piece in body.chunks(step) {
        deframer.push(piece);
        while let Some(message) = deframer.pop()? {
            requests.push(framing::checked(method, is_json, MAX_BYTES, message)?);
        }
    }
    if deframer.buffered() == 0 { Ok(requests) } else { Err(Status::invalid("incomplete")) }
}

fn translate(method: Method, name: &str, request: Bytes) -> Result<(), Status> {
    let keys = Keyspace::new(name, Sharding::new(4));
    match method {
        Method::Range => range::translate(&keys, &RangeRequest::decode(request)?).map(drop),
        Method::Txn => txn::translate(&keys, &TxnRequest::decode(request)?, 128).map(drop),
        Method::Watch => {
            let Some(WatchAction::Create(create)) = WatchRequest::decode(request)?.request else {
                return Ok(());
            };
            let cursor = watch::cursor(&keys, &create, 1);
            Watchers::default().create(&create, cursor).map(drop)
        }
        _ => Ok(()),
    }
}

/// Repairs the bytes of a connection, which arrive in pieces of `step` bytes.
///
/// # Panics
/// If the result depends on the size of the pieces.
pub fn opening(step: usize, bytes: &[u8]) {
    let repaired = |step| {
        let mut repair = authority::Repair::before_preface();
        let mut bytes = bytes.to_vec();
        let frames: usize = bytes.chunks_mut(step).map(|piece| repair.apply(piece)).sum();
        (bytes, frames)
    };
    assert_eq!(repaired(step), repaired(usize::MAX), "in pieces of {step} bytes");
}
