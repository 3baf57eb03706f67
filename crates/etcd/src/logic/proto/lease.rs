//! The messages of the `Lease` service.

use bytes::Bytes;
use prost::Message;

use super::ResponseHeader;

/// The limits for the time to live of a lease, in seconds. A shorter one is raised, as with etcd's default election
/// timeout.
pub const MIN_TTL: i64 = 2;
pub const MAX_TTL: i64 = 9_000_000_000;

#[derive(Clone, PartialEq, Message)]
pub struct LeaseGrantRequest {
    #[prost(int64, tag = 1)]
    pub ttl: i64,
    #[prost(int64, tag = 2)]
    pub id: i64,
}

/// The response of `LeaseGrant` and of `LeaseKeepAlive`.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = 2)]
    pub id: i64,
    #[prost(int64, tag = 3)]
    pub ttl: i64,
}

/// An entry of the list of leases, and the request of `LeaseRevoke` and of `LeaseKeepAlive`.
#[derive(Clone, PartialEq, Message)]
pub struct Lease {
    #[prost(int64, tag = 1)]
    pub id: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseTimeToLiveRequest {
    #[prost(int64, tag = 1)]
    pub id: i64,
    #[prost(bool, tag = 2)]
    pub keys: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseTimeToLiveResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = 2)]
    pub id: i64,
    #[prost(int64, tag = 3)]
    pub ttl: i64,
    #[prost(int64, tag = 4)]
    pub granted_ttl: i64,
    #[prost(bytes = "bytes", repeated, tag = 5)]
    pub keys: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseLeasesResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = 2)]
    pub leases: Vec<Lease>,
}
