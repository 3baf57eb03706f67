//! The messages that only etcd's log, snapshots and database have. They have no form in JSON.
//!
//! A request whose contents do not matter to a takeover is read as [`Empty`].

use bytes::Bytes;
use prost::{Enumeration, Message, Oneof};

use super::{
    AlarmAction, AlarmType, DeleteRangeRequest, Empty, GrantPermissionRequest, Lease, LeaseGrantRequest,
    NameRequest, PasswordRequest, Permission, PutRequest, RevisionRequest, RevokePermissionRequest,
    TxnRequest, UserAddOptions, UserAddRequest, UserRoleRequest,
};

/// A record of the log.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(enumeration = "RecordKind", tag = 1)]
    pub kind: i32,
    #[prost(uint32, tag = 2)]
    pub checksum: u32,
    #[prost(bytes = "bytes", tag = 3)]
    pub data: Bytes,
}

/// What the data of a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum RecordKind {
    Invalid = 0,
    Identity = 1,
    Entry = 2,
    State = 3,
    Checksum = 4,
    Snapshot = 5,
}

/// The data of a record with Raft's hard state.
#[derive(Clone, PartialEq, Message)]
pub struct State {
    #[prost(uint64, tag = 1)]
    pub term: u64,
    #[prost(uint64, tag = 3)]
    pub commit: u64,
}

/// The data of a record with an entry of Raft.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// etcd 3.7 leaves it out of normal entries. Earlier versions always write it.
    #[prost(enumeration = "EntryKind", optional, tag = 1)]
    pub kind: Option<i32>,
    #[prost(uint64, tag = 2)]
    pub term: u64,
    #[prost(uint64, tag = 3)]
    pub index: u64,
    #[prost(bytes = "bytes", tag = 4)]
    pub data: Bytes,
}

impl Entry {
    /// Unlike the derived getter, this does not take an unknown kind for the default.
    pub fn is(&self, kind: EntryKind) -> bool {
        self.kind.unwrap_or_default() == i32::from(kind)
    }
}

/// What the data of an entry is: a [`LoggedRequest`] or a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum EntryKind {
    Normal = 0,
    ChangeOfMembers = 1,
}

/// etcd's `InternalRaftRequest`. It has one request, and each `oneof` groups those for one part of the state.
#[derive(Clone, PartialEq, Message)]
pub struct LoggedRequest {
    #[prost(message, required, tag = 100)]
    pub header: Header,
    #[prost(oneof = "StoreRequest", tags = "3, 4, 5, 6, 7, 8, 9, 11")]
    pub store: Option<StoreRequest>,
    #[prost(oneof = "ClusterRequest", tags = "2, 10, 1300, 1301, 1302, 9900")]
    pub cluster: Option<ClusterRequest>,
    #[prost(
        oneof = "AccountRequest",
        tags = "1000, 1011, 1012, 1013, 1100, 1101, 1102, 1103, 1104, 1105, 1106, 1107, 1200, 1201, 1202, 1203, 1204"
    )]
    pub account: Option<AccountRequest>,
}

/// A request that concerns keys or leases.
#[derive(Clone, PartialEq, Oneof)]
pub enum StoreRequest {
    #[prost(message, tag = 3)]
    Range(Empty),
    #[prost(message, tag = 4)]
    Put(PutRequest),
    #[prost(message, tag = 5)]
    DeleteRange(DeleteRangeRequest),
    #[prost(message, tag = 6)]
    Txn(TxnRequest),
    #[prost(message, tag = 7)]
    Compact(RevisionRequest),
    #[prost(message, tag = 8)]
    Grant(LeaseGrantRequest),
    #[prost(message, tag = 9)]
    Revoke(Lease),
    #[prost(message, tag = 11)]
    Checkpoint(Empty),
}

/// A request that concerns members, alarms or versions.
#[derive(Clone, PartialEq, Oneof)]
pub enum ClusterRequest {
    #[prost(message, tag = 2)]
    V2(V2Request),
    #[prost(message, tag = 10)]
    Alarm(AlarmChange),
    #[prost(message, tag = 1300)]
    SetVersion(SetVersion),
    #[prost(message, tag = 1301)]
    SetAttributes(SetAttributes),
    #[prost(message, tag = 1302)]
    Downgrade(Empty),
    #[prost(message, tag = 9900)]
    DowngradeTest(Empty),
}

/// A request that concerns users or roles.
#[derive(Clone, PartialEq, Oneof)]
pub enum AccountRequest {
    #[prost(message, tag = 1000)]
    Enable(Empty),
    #[prost(message, tag = 1011)]
    Disable(Empty),
    #[prost(message, tag = 1012)]
    Authenticate(Empty),
    #[prost(message, tag = 1013)]
    Status(Empty),
    #[prost(message, tag = 1100)]
    AddUser(UserAddRequest),
    #[prost(message, tag = 1101)]
    RemoveUser(NameRequest),
    #[prost(message, tag = 1102)]
    GetUser(Empty),
    #[prost(message, tag = 1103)]
    SetPassword(PasswordRequest),
    #[prost(message, tag = 1104)]
    GrantRole(UserRoleRequest),
    #[prost(message, tag = 1105)]
    RevokeRole(UserRoleRequest),
    #[prost(message, tag = 1106)]
    ListUsers(Empty),
    #[prost(message, tag = 1107)]
    ListRoles(Empty),
    #[prost(message, tag = 1200)]
    AddRole(NameRequest),
    #[prost(message, tag = 1201)]
    RemoveRole(NameRequest),
    #[prost(message, tag = 1202)]
    GetRole(Empty),
    #[prost(message, tag = 1203)]
    Grant(GrantPermissionRequest),
    #[prost(message, tag = 1204)]
    Revoke(RevokePermissionRequest),
}

/// The request in which the leader records the lowest version among the members.
#[derive(Clone, PartialEq, Message)]
pub struct SetVersion {
    #[prost(bytes = "bytes", tag = 1)]
    pub version: Bytes,
}

/// Who has made a request. `auth_revision` is the revision of the users and roles at the login; 0 without one.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    #[prost(string, tag = 2)]
    pub user: String,
    #[prost(uint64, tag = 3)]
    pub auth_revision: u64,
}

/// A request to the store of the v2 API, in which etcd before 3.6 also keeps the members.
#[derive(Clone, PartialEq, Message)]
pub struct V2Request {
    #[prost(string, tag = 2)]
    pub method: String,
    #[prost(bytes = "bytes", tag = 3)]
    pub path: Bytes,
    #[prost(bytes = "bytes", tag = 4)]
    pub value: Bytes,
}

/// The data of an entry that changes the members.
#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(enumeration = "ChangeKind", tag = 2)]
    pub kind: i32,
    #[prost(uint64, tag = 3)]
    pub id: u64,
    #[prost(bytes = "bytes", tag = 4)]
    pub json: Bytes,
}

/// What a [`Change`] does. `Add` also promotes a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum ChangeKind {
    Add = 0,
    Remove = 1,
    Update = 2,
    AddLearner = 3,
}

/// The request in which a member describes itself.
#[derive(Clone, PartialEq, Message)]
pub struct SetAttributes {
    #[prost(uint64, tag = 1)]
    pub id: u64,
    #[prost(message, required, tag = 2)]
    pub attributes: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Attributes {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, repeated, tag = 2)]
    pub client_urls: Vec<String>,
}

/// The request that raises or clears an alarm.
#[derive(Clone, PartialEq, Message)]
pub struct AlarmChange {
    #[prost(enumeration = "AlarmAction", tag = 1)]
    pub action: i32,
    #[prost(uint64, tag = 2)]
    pub member: u64,
    #[prost(enumeration = "AlarmType", tag = 3)]
    pub kind: i32,
}

/// A file `TERM-INDEX.snap`.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotFile {
    #[prost(uint32, tag = 1)]
    pub checksum: u32,
    #[prost(bytes = "bytes", tag = 2)]
    pub snapshot: Bytes,
}

/// The snapshot in such a file.
#[derive(Clone, PartialEq, Message)]
pub struct V2Snapshot {
    #[prost(bytes = "bytes", tag = 1)]
    pub json: Bytes,
}

/// A value of the bucket `lease`.
#[derive(Clone, PartialEq, Message)]
pub struct StoredLease {
    #[prost(int64, tag = 1)]
    pub id: i64,
    #[prost(int64, tag = 2)]
    pub ttl: i64,
}

/// A value of the bucket `authUsers`.
#[derive(Clone, PartialEq, Message)]
pub struct StoredUser {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(bytes = "bytes", tag = 2)]
    pub password: Bytes,
    #[prost(string, repeated, tag = 3)]
    pub roles: Vec<String>,
    #[prost(message, optional, tag = 4)]
    pub options: Option<UserAddOptions>,
}

/// A value of the bucket `authRoles`.
#[derive(Clone, PartialEq, Message)]
pub struct StoredRole {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, repeated, tag = 2)]
    pub permissions: Vec<Permission>,
}
