//! The messages that only etcd's log, snapshots and database have. They have no form in JSON.

use bytes::Bytes;

use super::{Permission, UserAddOptions};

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

protobuf! {
    /// A record of the log.
    Record {
        1 kind: i64 [int64],
        2 checksum: u32 [uint32],
        3 data: Bytes [bytes = "bytes"],
    }
    /// The data of a record with Raft's hard state.
    State {
        1 term: u64 [uint64],
        3 commit: u64 [uint64],
    }
    /// The data of a record with an entry of Raft.
    Entry {
        1 kind: i32 [int32],
        2 term: u64 [uint64],
        3 index: u64 [uint64],
        4 data: Bytes [bytes = "bytes"],
    }
    /// Who has made a request. `id` begins with the last 16 bits of the ID of the member that has received the request.
    /// `auth_revision` is the revision of the users and roles at the login; 0 without one.
    Header {
        1 id: u64 [uint64],
        2 user: String [string],
        3 auth_revision: u64 [uint64],
    }
    /// A request to the store of the v2 API, in which etcd before 3.6 also keeps the members.
    V2Request {
        2 method: String [string],
        3 path: Bytes [bytes = "bytes"],
        4 value: Bytes [bytes = "bytes"],
    }
    /// The data of an entry that changes the members.
    Change {
        2 kind: i32 [int32],
        3 id: u64 [uint64],
        4 json: Bytes [bytes = "bytes"],
    }
    /// The request in which a member describes itself.
    SetAttributes {
        1 id: u64 [uint64],
        2 attributes: Attributes [message, required],
    }
    Attributes {
        1 name: String [string],
        2 client_urls: Vec<String> [string, repeated],
    }
    /// The request that raises or clears an alarm.
    AlarmChange {
        1 action: i32 [int32],
        2 member: u64 [uint64],
        3 kind: i32 [int32],
    }

    /// A file `TERM-INDEX.snap`.
    SnapshotFile {
        1 checksum: u32 [uint32],
        2 snapshot: Bytes [bytes = "bytes"],
    }
    /// The snapshot in such a file.
    V2Snapshot {
        1 json: Bytes [bytes = "bytes"],
    }

    /// A value of the bucket `lease`.
    StoredLease {
        1 id: i64 [int64],
        2 ttl: i64 [int64],
    }
    /// A value of the bucket `authUsers`.
    StoredUser {
        1 name: String [string],
        2 password: Bytes [bytes = "bytes"],
        3 roles: Vec<String> [string, repeated],
        4 options: Option<UserAddOptions> [message, optional],
    }
    /// A value of the bucket `authRoles`.
    StoredRole {
        1 name: String [string],
        2 permissions: Vec<Permission> [message, repeated],
    }
}
