//! The JSON form of messages: bytes in base64, 64-bit numbers as strings, and no fields with their default value.
//!
//! `read` and `write` convert values. `requests` and `responses` name the fields of each message.

mod read;
mod requests;
mod responses;
#[cfg(test)]
mod tests;
mod write;

use bytes::Bytes;
use prost::Message;

use self::read::{FromJson, JsonError, Request};
use self::write::Response;
pub(super) use self::write::{Field, Fields, object};
use super::proto;
use super::status::Status;

/// Converts a request from JSON to protobuf.
pub(super) fn to_protobuf<M: Request + Message>(text: &[u8]) -> Result<Bytes, Status> {
    let value = serde_json::from_slice(text).map_err(JsonError::Syntax);
    let message = value.and_then(|value| M::read(&value));
    Ok(message.map_err(|error| Status::invalid(format!("malformed JSON: {error}")))?.encode_to_vec().into())
}

/// Converts a response from protobuf to JSON.
pub(super) fn from_protobuf<M: Response + Message + Default>(encoded: Bytes) -> Fields {
    M::decode(encoded).expect("the gateway has encoded it").fields()
}

/// An enumeration.
trait Named {
    /// The names of its variants in JSON, by their numbers.
    const NAMES: &[&str];
}

impl Named for proto::SortOrder {
    const NAMES: &[&str] = &["NONE", "ASCEND", "DESCEND"];
}

impl Named for proto::SortTarget {
    const NAMES: &[&str] = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
}

impl Named for proto::CompareResult {
    const NAMES: &[&str] = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
}

impl Named for proto::CompareTarget {
    const NAMES: &[&str] = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
}

impl Named for proto::FilterType {
    const NAMES: &[&str] = &["NOPUT", "NODELETE"];
}

impl Named for proto::EventType {
    const NAMES: &[&str] = &["PUT", "DELETE"];
}

impl Named for proto::AlarmAction {
    const NAMES: &[&str] = &["GET", "ACTIVATE", "DEACTIVATE"];
}

impl Named for proto::AlarmType {
    const NAMES: &[&str] = &["NONE", "NOSPACE", "CORRUPT"];
}

impl Named for proto::PermissionType {
    const NAMES: &[&str] = &["READ", "WRITE", "READWRITE"];
}
