//! The messages of etcd's API, with only the fields that a measurement needs.

use bytes::Bytes;
use prost::Message;

#[derive(Message)]
pub struct ResponseHeader {
    #[prost(uint64, tag = 2)]
    pub member_id: u64,
    #[prost(int64, tag = 3)]
    pub revision: i64,
}

#[derive(Message)]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = 1)]
    pub key: Bytes,
    #[prost(int64, tag = 3)]
    pub mod_revision: i64,
    #[prost(bytes = "bytes", tag = 5)]
    pub value: Bytes,
}

#[derive(Message)]
pub struct PutRequest {
    #[prost(bytes, tag = 1)]
    key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    value: Vec<u8>,
}

impl PutRequest {
    pub fn new(key: &[u8], value: &[u8]) -> PutRequest {
        PutRequest { key: key.to_vec(), value: value.to_vec() }
    }
}

#[derive(Message)]
pub struct RangeRequest {
    #[prost(bytes, tag = 1)]
    pub key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    pub range_end: Vec<u8>,
    #[prost(uint64, tag = 3)]
    pub limit: u64,
    #[prost(int64, tag = 4)]
    pub revision: i64,
    #[prost(bool, tag = 8)]
    pub keys_only: bool,
    #[prost(bool, tag = 9)]
    pub count_only: bool,
}

impl RangeRequest {
    /// Returns a linearizable read of the keys that begin with `prefix`, which is ASCII.
    pub fn prefix(prefix: &str) -> RangeRequest {
        RangeRequest {
            range_end: [prefix.as_bytes(), &[0xff]].concat(),
            ..RangeRequest::get(prefix.as_bytes())
        }
    }

    /// Returns a linearizable read of one key.
    pub fn get(key: &[u8]) -> RangeRequest {
        RangeRequest { key: key.to_vec(), ..RangeRequest::default() }
    }
}

#[derive(Message)]
pub struct RangeResponse {
    #[prost(message, required, tag = 1)]
    pub header: ResponseHeader,
    #[prost(message, repeated, tag = 2)]
    pub kvs: Vec<KeyValue>,
    #[prost(bool, tag = 3)]
    pub more: bool,
    #[prost(uint64, tag = 4)]
    pub count: u64,
}

#[derive(Message)]
pub struct CompactionRequest {
    #[prost(int64, tag = 1)]
    pub revision: i64,
}

#[derive(Message)]
struct Compare {
    #[prost(int32, tag = 2)]
    target: i32,
    #[prost(bytes, tag = 3)]
    key: Vec<u8>,
    #[prost(int64, optional, tag = 6)]
    mod_revision: Option<i64>,
}

/// The `target` that compares `mod_revision`.
const TARGET_MOD: i32 = 2;

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = 1)]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = 2)]
    put: Option<PutRequest>,
    /// Its key has the same number as that of a range.
    #[prost(message, optional, tag = 3)]
    delete: Option<RangeRequest>,
}

impl RequestOp {
    fn put(key: &[u8], value: &[u8]) -> RequestOp {
        RequestOp { put: Some(PutRequest::new(key, value)), ..RequestOp::default() }
    }
}

/// A transaction. A list with at most one element is encoded like an optional field.
#[derive(Message)]
pub struct TxnRequest {
    #[prost(message, optional, tag = 1)]
    compare: Option<Compare>,
    #[prost(message, repeated, tag = 2)]
    success: Vec<RequestOp>,
    #[prost(message, optional, tag = 3)]
    failure: Option<RequestOp>,
}

impl TxnRequest {
    /// Returns a transaction that puts a key if its last change has this revision, and reads it otherwise.
    pub fn update(key: &[u8], revision: i64, value: &[u8]) -> TxnRequest {
        TxnRequest::conditional(key, revision, RequestOp::put(key, value))
    }

    /// Like [`update`](Self::update), but deletes the key.
    pub fn delete(key: &[u8], revision: i64) -> TxnRequest {
        let delete = RequestOp { delete: Some(RangeRequest::get(key)), ..RequestOp::default() };
        TxnRequest::conditional(key, revision, delete)
    }

    fn conditional(key: &[u8], revision: i64, change: RequestOp) -> TxnRequest {
        TxnRequest {
            compare: Some(Compare { target: TARGET_MOD, key: key.to_vec(), mod_revision: Some(revision) }),
            success: vec![change],
            failure: Some(RequestOp { range: Some(RangeRequest::get(key)), ..RequestOp::default() }),
        }
    }

    /// Returns a transaction that reads a range if a key is absent, after an optional put.
    pub fn list(absent: &[u8], put: Option<PutRequest>, range: RangeRequest) -> TxnRequest {
        let mut txn =
            TxnRequest::conditional(absent, 0, RequestOp { range: Some(range), ..RequestOp::default() });
        if put.is_some() {
            txn.success.insert(0, RequestOp { put, ..RequestOp::default() });
        }
        txn
    }

    /// Returns a transaction that gives all these keys the same value.
    pub fn puts(keys: &[Vec<u8>], value: &[u8]) -> TxnRequest {
        let success = keys.iter().map(|key| RequestOp::put(key, value)).collect();
        TxnRequest { success, ..TxnRequest::default() }
    }
}

#[derive(Message)]
struct ResponseOp {
    #[prost(message, required, tag = 1)]
    range: RangeResponse,
}

/// The response to a transaction with at most one range.
#[derive(Message)]
pub struct TxnResponse {
    #[prost(message, required, tag = 1)]
    header: ResponseHeader,
    #[prost(bool, tag = 2)]
    pub succeeded: bool,
    #[prost(message, required, tag = 3)]
    response: ResponseOp,
}

impl TxnResponse {
    pub fn records(&self) -> usize {
        self.response.range.kvs.len()
    }

    /// Returns the revision of the last change of the key; 0 if the condition has failed and there is no such key.
    pub fn revision(&self) -> i64 {
        if self.succeeded {
            return self.header.revision;
        }
        self.response.range.kvs.last().map_or(0, |pair| pair.mod_revision)
    }
}

#[derive(Message)]
pub struct WatchCreateRequest {
    #[prost(bytes, tag = 1)]
    pub key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    pub range_end: Vec<u8>,
    #[prost(int64, tag = 3)]
    pub start_revision: i64,
    #[prost(bool, tag = 4)]
    pub progress_notify: bool,
    #[prost(bool, tag = 6)]
    pub prev_kv: bool,
}

#[derive(Message)]
pub struct WatchRequest {
    #[prost(message, required, tag = 1)]
    pub create: WatchCreateRequest,
}

#[derive(Message)]
pub struct Event {
    #[prost(bool, tag = 1)]
    pub is_deletion: bool,
    #[prost(message, required, tag = 2)]
    pub kv: KeyValue,
    #[prost(message, optional, tag = 3)]
    pub prev_kv: Option<KeyValue>,
}

#[derive(Message)]
pub struct WatchResponse {
    #[prost(message, required, tag = 1)]
    pub header: ResponseHeader,
    #[prost(bool, tag = 3)]
    pub created: bool,
    #[prost(bool, tag = 4)]
    pub canceled: bool,
    #[prost(message, repeated, tag = 11)]
    pub events: Vec<Event>,
}

#[derive(Message)]
pub struct StatusResponse {
    #[prost(message, required, tag = 1)]
    pub header: ResponseHeader,
    /// The member ID of the leader; 0 if unknown.
    #[prost(uint64, tag = 4)]
    pub leader: u64,
}

#[derive(Message)]
pub struct DeleteRangeRequest {
    #[prost(bytes, tag = 1)]
    pub key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    pub range_end: Vec<u8>,
    #[prost(bool, tag = 3)]
    pub prev_kv: bool,
}

#[derive(Message)]
pub struct DeleteRangeResponse {
    #[prost(message, repeated, tag = 3)]
    pub prev_kvs: Vec<KeyValue>,
}

#[derive(Message)]
pub struct LeaseGrantRequest {
    #[prost(int64, tag = 1)]
    pub ttl: i64,
}

#[derive(Message)]
pub struct LeaseKeepAliveRequest {
    #[prost(int64, tag = 1)]
    pub id: i64,
}

#[derive(Message)]
pub struct LeaseResponse {
    #[prost(int64, tag = 2)]
    pub id: i64,
    #[prost(int64, tag = 3)]
    pub ttl: i64,
}

#[derive(Message)]
pub struct LockRequest {
    #[prost(bytes, tag = 1)]
    pub name: Vec<u8>,
    #[prost(int64, tag = 2)]
    pub lease: i64,
}

#[derive(Message)]
pub struct LockResponse {
    #[prost(bytes, tag = 2)]
    pub key: Vec<u8>,
}

#[derive(Message)]
pub struct UnlockRequest {
    #[prost(bytes, tag = 1)]
    pub key: Vec<u8>,
}

#[derive(Message)]
pub struct AuthenticateRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub password: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_encoded_correctly() {
        let put = PutRequest::new(b"k1", &[b'v'; 256]).encode_to_vec();
        assert_eq!(&put[..7], b"\x0a\x02k1\x12\x80\x02");
        assert_eq!(put.len(), 7 + 256);
        assert_eq!(RangeRequest::get(b"k1").encode_to_vec(), b"\x0a\x02k1");
        assert_eq!(
            TxnRequest::update(b"k", 7, b"v").encode_to_vec(),
            b"\x0a\x07\x10\x02\x1a\x01k\x30\x07\x12\x08\x12\x06\x0a\x01k\x12\x01v\x1a\x05\x0a\x03\x0a\x01k"
        );
    }

    #[test]
    fn the_value_of_a_range_is_found_among_other_fields() {
        let value =
            |response: &[u8]| RangeResponse::decode(response).map(|mut range| Some(range.kvs.pop()?.value));
        // header { revision: 300 }, kvs { key: "k", mod_revision: 7, value: "abc" }, count: 1
        let response = b"\x0a\x03\x18\xac\x02\x12\x0a\x0a\x01k\x18\x07\x2a\x03abc\x20\x01";
        assert_eq!(value(response).expect("complete"), Some(Bytes::from_static(b"abc")));
        assert_eq!(value(b"\x0a\x03\x18\xac\x02").expect("complete"), None);
        for cut in 1..response.len() - 2 {
            let found = value(&response[..cut]);
            assert!(!matches!(found, Ok(Some(_))), "cut at {cut}: {found:?}");
        }
    }

    #[test]
    fn a_status_names_the_member_and_its_leader() {
        let status = |response: &[u8]| {
            StatusResponse::decode(response).map(|status| (status.header.member_id, status.leader))
        };
        // header { member_id: 5 }, version: "3", leader: 9
        assert_eq!(status(b"\x0a\x02\x10\x05\x12\x013\x20\x09"), Ok((5, 9)));
        assert_eq!(status(b"\x0a\x02\x10\x05"), Ok((5, 0)));
        assert!(status(&[0xff; 11]).is_err());
    }
}
