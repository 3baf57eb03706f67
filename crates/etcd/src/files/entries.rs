//! The entries of etcd's log, and the requests in them. No I/O.

use bytes::Bytes;
use prost::Message;

use super::version::Version;
use crate::logic::accounts::StoredError;
use crate::logic::proto::stored::{
    AccountRequest, ClusterRequest, Entry, EntryKind, Header, LoggedRequest, StoreRequest, V2Request,
};

/// The contents of a normal entry.
pub enum Request {
    /// The first entry of a leader.
    Nothing,
    Store(Header, StoreRequest),
    Account(Header, AccountRequest),
    Cluster(ClusterRequest),
}

/// Why an entry cannot be applied. The text is the rest of a sentence about the entry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    #[error("cannot be read; a version after {} may have written it", Version::NEWEST)]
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
    /// Reads a normal entry.
    pub fn of(entry: &Entry) -> Result<Request, EntryError> {
        if !entry.is(EntryKind::Normal) {
            return Err(EntryError::Unreadable);
        }
        if entry.data.is_empty() {
            return Ok(Request::Nothing);
        }
        let Ok(LoggedRequest { header, store, cluster, account }) = decode(&entry.data) else {
            // Requests of the v2 API are mostly logged bare, and etcd tells them apart in the same way.
            let bare: V2Request = decode(&entry.data)?;
            if bare.method.is_empty() {
                return Err(EntryError::Unreadable);
            }
            return Ok(Request::Cluster(ClusterRequest::V2(bare)));
        };
        match (store, cluster, account) {
            (Some(request), None, None) => Ok(Request::Store(header, request)),
            (None, Some(request), None) => Ok(Request::Cluster(request)),
            (None, None, Some(request)) => Ok(Request::Account(header, request)),
            _ => Err(EntryError::Unreadable),
        }
    }
}
