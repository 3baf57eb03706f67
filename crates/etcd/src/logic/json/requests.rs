//! The fields of requests in JSON.

use super::read::{JsonError, Reader, Request};
use crate::logic::proto::*;

/// Implements [`Request`] for messages without an enumeration or a `oneof`. `as` gives a field another name in JSON.
macro_rules! plain_requests {
    ($($message:ident { $($field:ident $(as $name:literal)?),+ })*) => {$(
        impl Request for $message {
            fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
                Ok($message { $($field: object.field([$($name,)? stringify!($field)][0])?),+ })
            }
        }
    )*};
}

plain_requests! {
    PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
    DeleteRangeRequest { key, range_end, prev_kv }
    TxnRequest { compare, success, failure }
    RevisionRequest { revision }
    WatchCancelRequest { watch_id }
    LeaseGrantRequest { ttl as "TTL", id as "ID" }
    Lease { id as "ID" }
    LeaseTimeToLiveRequest { id as "ID", keys }
    MemberListRequest { linearizable }
    MemberAddRequest { peer_urls as "peerURLs", is_learner as "isLearner" }
    MemberRequest { id as "ID", peer_urls as "peerURLs" }
    MoveLeaderRequest { target_id as "targetID" }
    AuthenticateRequest { name, password }
    UserAddOptions { no_password }
    UserAddRequest { name, password, options, hashed_password as "hashedPassword" }
    PasswordRequest { name, password, hashed_password as "hashedPassword" }
    NameRequest { name }
    RoleRequest { role }
    UserRoleRequest { user, role }
    RevokeRoleRequest { name, role }
    GrantPermissionRequest { name, perm }
    RevokePermissionRequest { role, key, range_end }
    CampaignRequest { name, lease, value }
    UnlockRequest { key }
    LeaderKey { name, key, rev, lease }
    ProclaimRequest { leader, value }
    LeaderRequest { name }
}

impl Request for Empty {
    fn from_object(_: Reader<'_>) -> Result<Self, JsonError> {
        Ok(Empty {})
    }
}

impl Request for RangeRequest {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        Ok(RangeRequest {
            key: object.field("key")?,
            range_end: object.field("range_end")?,
            limit: object.field("limit")?,
            revision: object.field("revision")?,
            sort_order: object.enumeration::<SortOrder>("sort_order")?,
            sort_target: object.enumeration::<SortTarget>("sort_target")?,
            // Patroni sets this flag on each read, and promotes a second primary if a member that is cut off answers.
            serializable: false,
            keys_only: object.field("keys_only")?,
            count_only: object.field("count_only")?,
            min_mod_revision: object.field("min_mod_revision")?,
            max_mod_revision: object.field("max_mod_revision")?,
            min_create_revision: object.field("min_create_revision")?,
            max_create_revision: object.field("max_create_revision")?,
        })
    }
}

impl Request for RequestOp {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        let alternatives = [
            object.optional("request_range")?.map(Operation::Range),
            object.optional("request_put")?.map(Operation::Put),
            object.optional("request_delete_range")?.map(Operation::DeleteRange),
            object.optional("request_txn")?.map(Operation::Txn),
        ];
        let mut given = alternatives.into_iter().flatten();
        let request = given.next();
        if given.next().is_some() {
            return Err(JsonError::Expected("exactly one request in each operation"));
        }
        Ok(RequestOp { request })
    }
}

impl Request for Compare {
    /// Accepts several operands, and keeps the operand of the target.
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        let result = object.enumeration::<CompareResult>("result")?;
        let target = object.enumeration::<CompareTarget>("target")?;
        let key = object.field("key")?;
        let operands = [
            (CompareTarget::Version, object.optional("version")?.map(Operand::Version)),
            (CompareTarget::Create, object.optional("create_revision")?.map(Operand::CreateRevision)),
            (CompareTarget::Mod, object.optional("mod_revision")?.map(Operand::ModRevision)),
            (CompareTarget::Value, object.optional("value")?.map(Operand::Value)),
            (CompareTarget::Lease, object.optional("lease")?.map(Operand::Lease)),
        ];
        let operand =
            operands.into_iter().find(|(of, _)| *of as i32 == target).and_then(|(_, operand)| operand);
        Ok(Compare { result, target, key, operand, range_end: object.field("range_end")? })
    }
}

impl Request for WatchRequest {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        let create = object.optional("create_request")?.map(WatchAction::Create);
        let cancel = object.optional("cancel_request")?.map(WatchAction::Cancel);
        let progress = object.optional("progress_request")?.map(WatchAction::Progress);
        Ok(WatchRequest { request: create.or(cancel).or(progress) })
    }
}

impl Request for WatchCreateRequest {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        Ok(WatchCreateRequest {
            key: object.field("key")?,
            range_end: object.field("range_end")?,
            start_revision: object.field("start_revision")?,
            progress_notify: object.field("progress_notify")?,
            filters: object.enumerations::<FilterType>("filters")?,
            prev_kv: object.field("prev_kv")?,
            watch_id: object.field("watch_id")?,
            fragment: object.field("fragment")?,
        })
    }
}

impl Request for AlarmRequest {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        Ok(AlarmRequest {
            action: object.enumeration::<AlarmAction>("action")?,
            alarm: object.enumeration::<AlarmType>("alarm")?,
        })
    }
}

impl Request for Permission {
    fn from_object(object: Reader<'_>) -> Result<Self, JsonError> {
        Ok(Permission {
            kind: object.enumeration::<PermissionType>("permType")?,
            key: object.field("key")?,
            range_end: object.field("range_end")?,
        })
    }
}
