//! The entries of etcd's log, and the requests in them. No I/O.

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;

use crate::logic::accounts::StoredError;
use crate::logic::proto::stored::{Header, V2Request};

/// The kinds of entries.
pub const NORMAL: i32 = 0;
pub const CHANGE_OF_MEMBERS: i32 = 1;

/// The fields of a request, which say what it is.
pub mod field {
    pub const OF_V2: u64 = 2;
    pub const RANGE: u64 = 3;
    pub const PUT: u64 = 4;
    pub const DELETE: u64 = 5;
    pub const TXN: u64 = 6;
    pub const COMPACT: u64 = 7;
    pub const GRANT: u64 = 8;
    pub const REVOKE: u64 = 9;
    pub const ALARM: u64 = 10;
    pub const CHECKPOINT: u64 = 11;
    pub const HEADER: u64 = 100;
    pub const FIRST_OF_AUTH: u64 = 1000;
    pub const LAST_OF_AUTH: u64 = 1204;
    pub const CLUSTER_VERSION: u64 = 1300;
    pub const ATTRIBUTES: u64 = 1301;
    pub const DOWNGRADE: u64 = 1302;
    pub const DOWNGRADE_TEST: u64 = 9900;
}

/// The contents of a normal entry.
pub enum Request {
    /// The first entry of a leader.
    Nothing,
    V2(V2Request),
    V3 {
        header: Header,
        field: u64,
        body: Bytes,
    },
}

/// Why an entry cannot be applied. The text is the rest of a sentence about the entry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    #[error("cannot be read; a version after 3.6 may have written it")]
    Unreadable,
    #[error("is a write that some releases of etcd execute and others refuse")]
    DependsOnRelease,
    #[error("changes users or roles, which fails here ({0})")]
    Accounts(#[from] StoredError),
    #[error("leads to more than {0} members")]
    TooManyMembers(usize),
}

pub fn decode<M: Message + Default>(bytes: &Bytes) -> Result<M, EntryError> {
    M::decode(bytes.clone()).map_err(|_| EntryError::Unreadable)
}

impl Request {
    pub fn parse(data: &Bytes) -> Result<Request, EntryError> {
        let mut rest = data.clone();
        let mut header = Header::default();
        let mut request = None;
        while !rest.is_empty() {
            let key = decode_varint(&mut rest).map_err(|_| EntryError::Unreadable)?;
            let number = decode_varint(&mut rest).map_err(|_| EntryError::Unreadable)?;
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
                _ => return Err(EntryError::Unreadable),
            }
        }
        match request {
            None => Ok(Request::Nothing),
            Some((field::OF_V2, body)) => decode(&body).map(Request::V2),
            Some((field, body)) => Ok(Request::V3 { header, field, body }),
        }
    }
}
