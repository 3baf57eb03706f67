//! The fields of responses in JSON. etcd writes them in the order of their numbers, and scripts rely on that.

use super::write::{Response, Writer};
use crate::logic::proto::*;

/// Implements [`Response`] for messages without an enumeration or a `oneof`. `as` gives a field another name in JSON.
macro_rules! plain_responses {
    ($($message:ident { $($field:ident $(as $name:literal)?),+ $(,)? })*) => {$(
        impl Response for $message {
            fn write_fields(&self, object: &mut Writer) {
                // The pattern does not compile if a field is missing from the list.
                let $message { $($field),+ } = self;
                $(object.field([$($name,)? stringify!($field)][0], $field);)+
            }
        }
    )*};
}

plain_responses! {
    ResponseHeader { cluster_id, member_id, revision, raft_term }
    KeyValue { key, create_revision, mod_revision, version, value, lease }
    Done { header }
    RangeResponse { header, kvs, more, count }
    RangeStreamResponse { range_response }
    PutResponse { header, prev_kv }
    DeleteRangeResponse { header, deleted, prev_kvs }
    TxnResponse { header, succeeded, responses }
    WatchResponse { header, watch_id, created, canceled, compact_revision, cancel_reason, fragment, events }
    LeaseResponse { header, id as "ID", ttl as "TTL" }
    Lease { id as "ID" }
    LeaseTimeToLiveResponse { header, id as "ID", ttl as "TTL", granted_ttl as "grantedTTL", keys }
    LeaseLeasesResponse { header, leases }
    Member {
        id as "ID",
        name,
        peer_urls as "peerURLs",
        client_urls as "clientURLs",
        is_learner as "isLearner",
    }
    MemberAddResponse { header, member, members }
    MemberListResponse { header, members }
    StatusResponse {
        header,
        version,
        db_size as "dbSize",
        leader,
        raft_index as "raftIndex",
        raft_term as "raftTerm",
        raft_applied_index as "raftAppliedIndex",
        errors,
        db_size_in_use as "dbSizeInUse",
        is_learner as "isLearner",
        storage_version as "storageVersion",
        db_size_quota as "dbSizeQuota",
        downgrade_info as "downgradeInfo",
    }
    DowngradeInfo { enabled, target_version as "targetVersion" }
    AlarmResponse { header, alarms }
    HashResponse { header, hash }
    HashKvResponse { header, hash, compact_revision, hash_revision }
    SnapshotResponse { remaining_bytes, blob, version }
    AuthenticateResponse { header, token }
    AuthStatusResponse { header, enabled, auth_revision as "authRevision" }
    RolesResponse { header, roles }
    UsersResponse { header, users }
    RoleGetResponse { header, perm }
    LockResponse { header, key }
    LeaderKey { name, key, rev, lease }
    CampaignResponse { header, leader }
    LeaderResponse { header, kv }
}

impl Response for ResponseOp {
    fn write_fields(&self, object: &mut Writer) {
        match &self.response {
            Some(Outcome::Range(range)) => object.alternative("response_range", range),
            Some(Outcome::Put(put)) => object.alternative("response_put", put),
            Some(Outcome::DeleteRange(delete)) => object.alternative("response_delete_range", delete),
            Some(Outcome::Txn(txn)) => object.alternative("response_txn", txn),
            None => {}
        }
    }
}

impl Response for Event {
    fn write_fields(&self, object: &mut Writer) {
        let Event { kind, kv, prev_kv } = self;
        object.enumeration::<EventType>("type", *kind);
        object.field("kv", kv);
        object.field("prev_kv", prev_kv);
    }
}

impl Response for AlarmMember {
    fn write_fields(&self, object: &mut Writer) {
        let AlarmMember { member_id, alarm } = self;
        object.field("memberID", member_id);
        object.enumeration::<AlarmType>("alarm", *alarm);
    }
}

impl Response for Permission {
    fn write_fields(&self, object: &mut Writer) {
        let Permission { kind, key, range_end } = self;
        object.enumeration::<PermissionType>("permType", *kind);
        object.field("key", key);
        object.field("range_end", range_end);
    }
}
