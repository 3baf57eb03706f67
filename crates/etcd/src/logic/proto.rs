//! The messages of etcd's API, in a module for each service. [`stored`] has those of its files.
//!
//! Messages with the same fields share a type. Fields of responses that etcd never sets are left out.
//!
//! prost keeps an enumeration as a number, and its getter turns an unknown number into the first variant. Use
//! `try_from` for a number from outside.

mod auth;
mod cluster;
mod concurrency;
mod kv;
mod lease;
pub mod stored;
mod watch;

use bytes::Bytes;
use prost::Message;

pub use self::auth::*;
pub use self::cluster::*;
pub use self::concurrency::*;
pub use self::kv::*;
pub use self::lease::*;
pub use self::watch::*;

#[derive(Clone, PartialEq, Message)]
pub struct ResponseHeader {
    #[prost(uint64, tag = 1)]
    pub cluster_id: u64,
    #[prost(uint64, tag = 2)]
    pub member_id: u64,
    #[prost(int64, tag = 3)]
    pub revision: i64,
    #[prost(uint64, tag = 4)]
    pub raft_term: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = 1)]
    pub key: Bytes,
    #[prost(int64, tag = 2)]
    pub create_revision: i64,
    #[prost(int64, tag = 3)]
    pub mod_revision: i64,
    #[prost(int64, tag = 4)]
    pub version: i64,
    #[prost(bytes = "bytes", tag = 5)]
    pub value: Bytes,
    #[prost(int64, tag = 6)]
    pub lease: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Empty {}

/// A response that has only a header.
#[derive(Clone, PartialEq, Message)]
pub struct Done {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
}
