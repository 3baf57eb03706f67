//! The messages of the `Cluster` and `Maintenance` services.

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::ResponseHeader;

#[derive(Clone, PartialEq, Message)]
pub struct Member {
    #[prost(uint64, tag = 1)]
    pub id: u64,
    #[prost(string, tag = 2)]
    pub name: String,
    #[prost(string, repeated, tag = 3)]
    pub peer_urls: Vec<String>,
    #[prost(string, repeated, tag = 4)]
    pub client_urls: Vec<String>,
    #[prost(bool, tag = 5)]
    pub is_learner: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberListRequest {
    #[prost(bool, tag = 1)]
    pub linearizable: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberAddRequest {
    #[prost(string, repeated, tag = 1)]
    pub peer_urls: Vec<String>,
    #[prost(bool, tag = 2)]
    pub is_learner: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberAddResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(message, optional, tag = 2)]
    pub member: Option<Member>,
    #[prost(message, repeated, tag = 3)]
    pub members: Vec<Member>,
}

/// The request of `MemberUpdate`, and without URLs that of `MemberRemove` and `MemberPromote`.
#[derive(Clone, PartialEq, Message)]
pub struct MemberRequest {
    #[prost(uint64, tag = 1)]
    pub id: u64,
    #[prost(string, repeated, tag = 2)]
    pub peer_urls: Vec<String>,
}

/// Also the response of `MemberUpdate`, `MemberRemove` and `MemberPromote`.
#[derive(Clone, PartialEq, Message)]
pub struct MemberListResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = 2)]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, Message)]
pub struct StatusResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(string, tag = 2)]
    pub version: String,
    #[prost(int64, tag = 3)]
    pub db_size: i64,
    #[prost(uint64, tag = 4)]
    pub leader: u64,
    #[prost(uint64, tag = 5)]
    pub raft_index: u64,
    #[prost(uint64, tag = 6)]
    pub raft_term: u64,
    #[prost(uint64, tag = 7)]
    pub raft_applied_index: u64,
    #[prost(string, repeated, tag = 8)]
    pub errors: Vec<String>,
    #[prost(int64, tag = 9)]
    pub db_size_in_use: i64,
    #[prost(bool, tag = 10)]
    pub is_learner: bool,
    #[prost(string, tag = 11)]
    pub storage_version: String,
    #[prost(int64, tag = 12)]
    pub db_size_quota: i64,
    #[prost(message, optional, tag = 13)]
    pub downgrade_info: Option<DowngradeInfo>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DowngradeInfo {
    #[prost(bool, tag = 1)]
    pub enabled: bool,
    #[prost(string, tag = 2)]
    pub target_version: String,
}

/// A request about the alarms of all members: its field `memberID` is ignored.
#[derive(Clone, PartialEq, Message)]
pub struct AlarmRequest {
    #[prost(enumeration = "AlarmAction", tag = 1)]
    pub action: i32,
    #[prost(enumeration = "AlarmType", tag = 3)]
    pub alarm: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum AlarmAction {
    Get = 0,
    Activate = 1,
    Deactivate = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum AlarmType {
    None = 0,
    NoSpace = 1,
    Corrupt = 2,
}

#[derive(Clone, PartialEq, Message)]
pub struct AlarmMember {
    #[prost(uint64, tag = 1)]
    pub member_id: u64,
    #[prost(enumeration = "AlarmType", tag = 2)]
    pub alarm: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct AlarmResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = 2)]
    pub alarms: Vec<AlarmMember>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MoveLeaderRequest {
    #[prost(uint64, tag = 1)]
    pub target_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct HashResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(uint32, tag = 2)]
    pub hash: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct HashKvResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(uint32, tag = 2)]
    pub hash: u32,
    #[prost(int64, tag = 3)]
    pub compact_revision: i64,
    #[prost(int64, tag = 4)]
    pub hash_revision: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotResponse {
    #[prost(uint64, tag = 2)]
    pub remaining_bytes: u64,
    #[prost(bytes = "bytes", tag = 3)]
    pub blob: Bytes,
    #[prost(string, tag = 4)]
    pub version: String,
}
