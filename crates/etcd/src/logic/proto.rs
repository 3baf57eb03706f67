//! The messages of etcd's API, as far as the gateway reads or writes them. [`stored`] has those of its files.
//!
//! Messages with the same fields share a type. The alternatives of a `oneof` are ordinary fields, which are encoded in
//! the same way. Enumerations are numbers, with their names for JSON.

use bytes::Bytes;
use serde_json::Value;

use super::json::{Fields, Json, JsonError, Object, object, read_field, write_field};

/// The kinds of alarms.
pub const NO_SPACE: i32 = 1;
pub const CORRUPT: i32 = 2;

/// The actions on alarms.
pub const GET: i32 = 0;
pub const ACTIVATE: i32 = 1;
pub const DEACTIVATE: i32 = 2;

/// The limits for the time to live of a lease, in seconds. A shorter one is raised, as with etcd's default election
/// timeout.
pub const MIN_TTL: i64 = 2;
pub const MAX_TTL: i64 = 9_000_000_000;

/// Defines messages. A field has a number, a name, a type, and the type for prost.
macro_rules! protobuf {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt $field:ident: $type:ty [$($kind:tt)*],)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost($($kind)*, tag = $tag)] pub $field: $type,)*
        }
    )*};
}

pub mod stored;

/// Like `protobuf!`, for messages with a form in JSON. A field also has its name in JSON if that differs, and the names
/// of its values if it is an enumeration.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident {
        $($tag:tt $field:ident $(as $json:literal)?: $type:ty [$($kind:tt)*] $(of $($value:ident)|+)?),* $(,)?
    })*) => {$(
        protobuf! { $(#[$doc])* $name { $($tag $field: $type [$($kind)*],)* } }

        #[allow(unused_variables, reason = "a message may have no fields")]
        impl Json for $name {
            fn read(value: &Value, _: &[&str]) -> Result<Self, JsonError> {
                let object = value.as_object().ok_or(JsonError::Expected("an object"))?;
                Ok($name {
                    $($field: read_field(object, [$($json,)? stringify!($field)][0], &[$($(stringify!($value)),+)?])?,)*
                })
            }

            fn write(&self, _: &[&str]) -> String {
                object(self.fields())
            }
        }

        #[allow(unused_mut, reason = "a message may have no fields")]
        impl Object for $name {
            fn fields(&self) -> Fields {
                let mut object = Fields::new();
                $(write_field(
                    &mut object,
                    ($tag, [$($json,)? stringify!($field)][0]),
                    &self.$field,
                    &[$($(stringify!($value)),+)?],
                );)*
                object
            }
        }
    )*};
}

messages! {
    ResponseHeader {
        1 cluster_id: u64 [uint64],
        2 member_id: u64 [uint64],
        3 revision: i64 [int64],
        4 raft_term: u64 [uint64],
    }
    KeyValue {
        1 key: Bytes [bytes = "bytes"],
        2 create_revision: i64 [int64],
        3 mod_revision: i64 [int64],
        4 version: i64 [int64],
        5 value: Bytes [bytes = "bytes"],
        6 lease: i64 [int64],
    }
    Empty {}
    /// A response that has only a header.
    Done { 1 header: Option<ResponseHeader> [message, optional] }

    RangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 limit: i64 [int64],
        4 revision: i64 [int64],
        5 sort_order: i32 [int32] of NONE | ASCEND | DESCEND,
        6 sort_target: i32 [int32] of KEY | VERSION | CREATE | MOD | VALUE,
        7 serializable: bool [bool],
        8 keys_only: bool [bool],
        9 count_only: bool [bool],
        10 min_mod_revision: i64 [int64],
        11 max_mod_revision: i64 [int64],
        12 min_create_revision: i64 [int64],
        13 max_create_revision: i64 [int64],
    }
    RangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kvs: Vec<KeyValue> [message, repeated],
        3 more: bool [bool],
        4 count: i64 [int64],
    }
    RangeStreamResponse { 1 range_response: Option<RangeResponse> [message, optional] }
    PutRequest {
        1 key: Bytes [bytes = "bytes"],
        2 value: Bytes [bytes = "bytes"],
        3 lease: i64 [int64],
        4 prev_kv: bool [bool],
        5 ignore_value: bool [bool],
        6 ignore_lease: bool [bool],
    }
    PutResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 prev_kv: Option<KeyValue> [message, optional],
    }
    DeleteRangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 prev_kv: bool [bool],
    }
    DeleteRangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 deleted: i64 [int64],
        3 prev_kvs: Vec<KeyValue> [message, repeated],
    }
    RequestOp {
        1 request_range: Option<RangeRequest> [message, optional],
        2 request_put: Option<PutRequest> [message, optional],
        3 request_delete_range: Option<DeleteRangeRequest> [message, optional],
        4 request_txn: Option<TxnRequest> [message, optional],
    }
    ResponseOp {
        1 response_range: Option<RangeResponse> [message, optional],
        2 response_put: Option<PutResponse> [message, optional],
        3 response_delete_range: Option<DeleteRangeResponse> [message, optional],
        4 response_txn: Option<TxnResponse> [message, optional],
    }
    Compare {
        1 result: i32 [int32] of EQUAL | GREATER | LESS | NOT_EQUAL,
        2 target: i32 [int32] of VERSION | CREATE | MOD | VALUE | LEASE,
        3 key: Bytes [bytes = "bytes"],
        4 version: i64 [int64],
        5 create_revision: i64 [int64],
        6 mod_revision: i64 [int64],
        7 value: Bytes [bytes = "bytes"],
        8 lease: i64 [int64],
        64 range_end: Bytes [bytes = "bytes"],
    }
    TxnRequest {
        1 compare: Vec<Compare> [message, repeated],
        2 success: Vec<RequestOp> [message, repeated],
        3 failure: Vec<RequestOp> [message, repeated],
    }
    TxnResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 succeeded: bool [bool],
        3 responses: Vec<ResponseOp> [message, repeated],
    }
    /// The request of `Compact` and of `HashKV`.
    RevisionRequest { 1 revision: i64 [int64] }

    WatchRequest {
        1 create_request: Option<WatchCreateRequest> [message, optional],
        2 cancel_request: Option<WatchCancelRequest> [message, optional],
        3 progress_request: Option<Empty> [message, optional],
    }
    WatchCreateRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 start_revision: i64 [int64],
        4 progress_notify: bool [bool],
        5 filters: Vec<i32> [int32, repeated] of NOPUT | NODELETE,
        6 prev_kv: bool [bool],
        7 watch_id: i64 [int64],
        8 fragment: bool [bool],
    }
    WatchCancelRequest { 1 watch_id: i64 [int64] }
    WatchResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 watch_id: i64 [int64],
        3 created: bool [bool],
        4 canceled: bool [bool],
        5 compact_revision: i64 [int64],
        6 cancel_reason: String [string],
        7 fragment: bool [bool],
        11 events: Vec<Event> [message, repeated],
    }
    Event {
        1 kind as "type": i32 [int32] of PUT | DELETE,
        2 kv: Option<KeyValue> [message, optional],
        3 prev_kv: Option<KeyValue> [message, optional],
    }

    LeaseGrantRequest { 1 ttl as "TTL": i64 [int64], 2 id as "ID": i64 [int64] }
    /// The response of `LeaseGrant` and of `LeaseKeepAlive`.
    LeaseResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
    }
    /// An entry of the list of leases, and the request of `LeaseRevoke` and of `LeaseKeepAlive`.
    Lease { 1 id as "ID": i64 [int64] }
    LeaseTimeToLiveRequest { 1 id as "ID": i64 [int64], 2 keys: bool [bool] }
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
        4 granted_ttl as "grantedTTL": i64 [int64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
    }
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leases: Vec<Lease> [message, repeated],
    }

    Member {
        1 id as "ID": u64 [uint64],
        2 name: String [string],
        3 peer_urls as "peerURLs": Vec<String> [string, repeated],
        4 client_urls as "clientURLs": Vec<String> [string, repeated],
        5 is_learner as "isLearner": bool [bool],
    }
    MemberListRequest { 1 linearizable: bool [bool] }
    MemberAddRequest {
        1 peer_urls as "peerURLs": Vec<String> [string, repeated],
        2 is_learner as "isLearner": bool [bool],
    }
    MemberAddResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 member: Option<Member> [message, optional],
        3 members: Vec<Member> [message, repeated],
    }
    /// The request of `MemberUpdate`, and without URLs that of `MemberRemove` and `MemberPromote`.
    MemberRequest { 1 id as "ID": u64 [uint64], 2 peer_urls as "peerURLs": Vec<String> [string, repeated] }
    /// Also the response of `MemberUpdate`, `MemberRemove` and `MemberPromote`.
    MemberListResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 members: Vec<Member> [message, repeated],
    }
    StatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 version: String [string],
        3 db_size as "dbSize": i64 [int64],
        4 leader: u64 [uint64],
        5 raft_index as "raftIndex": u64 [uint64],
        6 raft_term as "raftTerm": u64 [uint64],
        7 raft_applied_index as "raftAppliedIndex": u64 [uint64],
        8 errors: Vec<String> [string, repeated],
        9 db_size_in_use as "dbSizeInUse": i64 [int64],
        10 is_learner as "isLearner": bool [bool],
        12 db_size_quota as "dbSizeQuota": i64 [int64],
    }
    AlarmRequest {
        1 action: i32 [int32] of GET | ACTIVATE | DEACTIVATE,
        3 alarm: i32 [int32] of NONE | NOSPACE | CORRUPT,
    }
    AlarmMember {
        1 member_id as "memberID": u64 [uint64],
        2 alarm: i32 [int32] of NONE | NOSPACE | CORRUPT,
    }
    AlarmResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 alarms: Vec<AlarmMember> [message, repeated],
    }
    MoveLeaderRequest { 1 target_id as "targetID": u64 [uint64] }
    HashResponse { 1 header: Option<ResponseHeader> [message, optional], 2 hash: u32 [uint32] }
    HashKvResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
        3 compact_revision: i64 [int64],
        4 hash_revision: i64 [int64],
    }
    SnapshotResponse { 2 remaining_bytes: u64 [uint64], 3 blob: Bytes [bytes = "bytes"] }

    AuthenticateRequest { 1 name: String [string], 2 password: String [string] }
    AuthenticateResponse { 1 header: Option<ResponseHeader> [message, optional], 2 token: String [string] }
    AuthStatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 enabled: bool [bool],
        3 auth_revision as "authRevision": u64 [uint64],
    }
    UserAddOptions { 1 no_password: bool [bool] }
    UserAddRequest {
        1 name: String [string],
        2 password: String [string],
        3 options: Option<UserAddOptions> [message, optional],
        4 hashed_password as "hashedPassword": String [string],
    }
    /// The request of `UserChangePassword`.
    PasswordRequest {
        1 name: String [string],
        2 password: String [string],
        3 hashed_password as "hashedPassword": String [string],
    }
    /// The request of `UserGet`, `UserDelete` and `RoleAdd`.
    NameRequest { 1 name: String [string] }
    /// The request of `RoleGet` and `RoleDelete`.
    RoleRequest { 1 role: String [string] }
    /// The request of `UserGrantRole`.
    UserRoleRequest { 1 user: String [string], 2 role: String [string] }
    RevokeRoleRequest { 1 name: String [string], 2 role: String [string] }
    Permission {
        1 kind as "permType": i32 [int32] of READ | WRITE | READWRITE,
        2 key: Bytes [bytes = "bytes"],
        3 range_end: Bytes [bytes = "bytes"],
    }
    GrantPermissionRequest { 1 name: String [string], 2 perm: Option<Permission> [message, optional] }
    RevokePermissionRequest {
        1 role: String [string],
        2 key: Bytes [bytes = "bytes"],
        3 range_end: Bytes [bytes = "bytes"],
    }
    /// The response of `UserGet` and `RoleList`.
    RolesResponse { 1 header: Option<ResponseHeader> [message, optional], 2 roles: Vec<String> [string, repeated] }
    UsersResponse { 1 header: Option<ResponseHeader> [message, optional], 2 users: Vec<String> [string, repeated] }
    RoleGetResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 perm: Vec<Permission> [message, repeated],
    }

    /// Without a value, also the request of `Lock`.
    CampaignRequest {
        1 name: Bytes [bytes = "bytes"],
        2 lease: i64 [int64],
        3 value: Bytes [bytes = "bytes"],
    }
    LockResponse { 1 header: Option<ResponseHeader> [message, optional], 2 key: Bytes [bytes = "bytes"] }
    UnlockRequest { 1 key: Bytes [bytes = "bytes"] }
    LeaderKey {
        1 name: Bytes [bytes = "bytes"],
        2 key: Bytes [bytes = "bytes"],
        3 rev: i64 [int64],
        4 lease: i64 [int64],
    }
    CampaignResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leader: Option<LeaderKey> [message, optional],
    }
    /// Without a value, also the request of `Resign`.
    ProclaimRequest { 1 leader: Option<LeaderKey> [message, optional], 2 value: Bytes [bytes = "bytes"] }
    LeaderRequest { 1 name: Bytes [bytes = "bytes"] }
    LeaderResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kv: Option<KeyValue> [message, optional],
    }
}
