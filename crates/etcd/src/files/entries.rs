//! The entries of etcd's log, and the requests in them. No I/O.

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;

/// The kinds of entries.
pub(super) const NORMAL: i32 = 0;
pub(super) const CHANGE_OF_MEMBERS: i32 = 1;

/// The fields of a request, which say what it is.
pub(super) mod field {
    pub(crate) const OF_V2: u64 = 2;
    pub(crate) const RANGE: u64 = 3;
    pub(crate) const PUT: u64 = 4;
    pub(crate) const DELETE: u64 = 5;
    pub(crate) const TXN: u64 = 6;
    pub(crate) const COMPACT: u64 = 7;
    pub(crate) const GRANT: u64 = 8;
    pub(crate) const REVOKE: u64 = 9;
    pub(crate) const ALARM: u64 = 10;
    pub(crate) const CHECKPOINT: u64 = 11;
    pub(crate) const HEADER: u64 = 100;
    pub(crate) const FIRST_OF_AUTH: u64 = 1000;
    pub(crate) const LAST_OF_AUTH: u64 = 1204;
    pub(crate) const CLUSTER_VERSION: u64 = 1300;
    pub(crate) const ATTRIBUTES: u64 = 1301;
    pub(crate) const DOWNGRADE: u64 = 1302;
    pub(crate) const DOWNGRADE_TEST: u64 = 9900;
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(int32, tag = 1)]
    pub(super) kind: i32,
    #[prost(uint64, tag = 2)]
    pub(super) term: u64,
    #[prost(uint64, tag = 3)]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = 4)]
    pub(super) data: Bytes,
}

/// Who has made a request.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    /// Begins with the last 16 bits of the ID of the member that has received the request.
    #[prost(uint64, tag = 1)]
    pub(super) id: u64,
    #[prost(string, tag = 2)]
    pub(super) user: String,
    /// The revision of the users and roles at the login; 0 without one.
    #[prost(uint64, tag = 3)]
    pub(super) auth_revision: u64,
}

/// A request to the store of the v2 API, in which etcd before 3.6 also keeps the members.
#[derive(Clone, PartialEq, Message)]
pub(super) struct V2Request {
    #[prost(string, tag = 2)]
    pub(super) method: String,
    #[prost(bytes = "bytes", tag = 3)]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = 4)]
    pub(super) value: Bytes,
}

/// The contents of a normal entry.
pub(super) enum Request {
    /// The first entry of a leader.
    Nothing,
    V2(V2Request),
    V3 {
        header: Header,
        field: u64,
        body: Bytes,
    },
}

/// Returns a message, or the rest of a sentence about its entry.
pub(super) fn decode<M: Message + Default>(bytes: &Bytes) -> Result<M, String> {
    M::decode(bytes.clone()).map_err(|_| UNREADABLE.to_owned())
}

pub(super) const UNREADABLE: &str = "cannot be read; a version after 3.6 may have written it";

impl Request {
    pub(super) fn parse(data: &Bytes) -> Result<Request, String> {
        let mut rest = data.clone();
        let mut header = Header::default();
        let mut request = None;
        while !rest.is_empty() {
            let key = decode_varint(&mut rest).map_err(|_| UNREADABLE)?;
            let number = decode_varint(&mut rest).map_err(|_| UNREADABLE)?;
            match (key >> 3, key & 7) {
                (1, 0) => {}
                // Only a bare request of the v2 API has further numbers, and it always has them.
                (_, 0) => return decode(data).map(Request::V2),
                (field::HEADER, 2) if number <= rest.len() as u64 => {
                    header = decode(&rest.split_to(number as usize))?;
                }
                (field, 2) if number <= rest.len() as u64 => {
                    request = Some((field, rest.split_to(number as usize)));
                }
                _ => return Err(UNREADABLE.to_owned()),
            }
        }
        match request {
            None => Ok(Request::Nothing),
            Some((field::OF_V2, body)) => decode(&body).map(Request::V2),
            Some((field, body)) => Ok(Request::V3 { header, field, body }),
        }
    }
}
