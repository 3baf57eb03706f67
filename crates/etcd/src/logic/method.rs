//! The calls of the API, by their paths in gRPC and in JSON.

use bytes::Bytes;
use quorate_logic::access::Need;

use super::json::{Fields, from_protobuf, to_protobuf};
use super::proto::*;
use super::status::{Code, Status};

/// How a method is addressed, and how its messages are converted.
struct Description {
    method: Method,
    grpc: &'static str,
    /// The paths in JSON, without the version.
    json: &'static [&'static str],
    request: fn(&[u8]) -> Result<Bytes, Status>,
    response: fn(Bytes) -> Fields,
}

macro_rules! methods {
    ($($name:ident $grpc:literal $($json:literal)|*: $request:ident -> $response:ident,)*) => {
        /// A call that the gateway serves.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($name,)*
        }

        /// In the order of the variants.
        static METHODS: &[Description] = &[$(Description {
            method: Method::$name,
            grpc: $grpc,
            json: &[$($json),*],
            request: to_protobuf::<$request>,
            response: from_protobuf::<$response>,
        },)*];
    };
}

methods! {
    Range "/etcdserverpb.KV/Range" "kv/range": RangeRequest -> RangeResponse,
    RangeStream "/etcdserverpb.KV/RangeStream": RangeRequest -> RangeStreamResponse,
    Put "/etcdserverpb.KV/Put" "kv/put": PutRequest -> PutResponse,
    DeleteRange "/etcdserverpb.KV/DeleteRange" "kv/deleterange": DeleteRangeRequest -> DeleteRangeResponse,
    Txn "/etcdserverpb.KV/Txn" "kv/txn": TxnRequest -> TxnResponse,
    Compact "/etcdserverpb.KV/Compact" "kv/compaction": RevisionRequest -> Done,
    Watch "/etcdserverpb.Watch/Watch" "watch": WatchRequest -> WatchResponse,
    LeaseGrant "/etcdserverpb.Lease/LeaseGrant" "lease/grant": LeaseGrantRequest -> LeaseResponse,
    LeaseRevoke "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" | "kv/lease/revoke": Lease -> Done,
    LeaseKeepAlive "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive": Lease -> LeaseResponse,
    LeaseTimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" | "kv/lease/timetolive":
        LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse,
    LeaseLeases "/etcdserverpb.Lease/LeaseLeases" "lease/leases" | "kv/lease/leases": Empty -> LeaseLeasesResponse,
    MemberList "/etcdserverpb.Cluster/MemberList" "cluster/member/list": MemberListRequest -> MemberListResponse,
    MemberAdd "/etcdserverpb.Cluster/MemberAdd" "cluster/member/add": MemberAddRequest -> MemberAddResponse,
    MemberRemove "/etcdserverpb.Cluster/MemberRemove" "cluster/member/remove": MemberRequest -> MemberListResponse,
    MemberUpdate "/etcdserverpb.Cluster/MemberUpdate" "cluster/member/update": MemberRequest -> MemberListResponse,
    MemberPromote "/etcdserverpb.Cluster/MemberPromote" "cluster/member/promote": MemberRequest -> MemberListResponse,
    Status "/etcdserverpb.Maintenance/Status" "maintenance/status": Empty -> StatusResponse,
    Alarm "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm": AlarmRequest -> AlarmResponse,
    Defragment "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment": Empty -> Done,
    Hash "/etcdserverpb.Maintenance/Hash" "maintenance/hash": Empty -> HashResponse,
    HashKv "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv": RevisionRequest -> HashKvResponse,
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership": MoveLeaderRequest -> Done,
    Snapshot "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot": Empty -> SnapshotResponse,
    Authenticate "/etcdserverpb.Auth/Authenticate" "auth/authenticate": AuthenticateRequest -> AuthenticateResponse,
    AuthStatus "/etcdserverpb.Auth/AuthStatus" "auth/status": Empty -> AuthStatusResponse,
    AuthEnable "/etcdserverpb.Auth/AuthEnable" "auth/enable": Empty -> Done,
    AuthDisable "/etcdserverpb.Auth/AuthDisable" "auth/disable": Empty -> Done,
    UserAdd "/etcdserverpb.Auth/UserAdd" "auth/user/add": UserAddRequest -> Done,
    UserGet "/etcdserverpb.Auth/UserGet" "auth/user/get": NameRequest -> RolesResponse,
    UserList "/etcdserverpb.Auth/UserList" "auth/user/list": Empty -> UsersResponse,
    UserDelete "/etcdserverpb.Auth/UserDelete" "auth/user/delete": NameRequest -> Done,
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" "auth/user/changepw": PasswordRequest -> Done,
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" "auth/user/grant": UserRoleRequest -> Done,
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke": RevokeRoleRequest -> Done,
    RoleAdd "/etcdserverpb.Auth/RoleAdd" "auth/role/add": NameRequest -> Done,
    RoleGet "/etcdserverpb.Auth/RoleGet" "auth/role/get": RoleRequest -> RoleGetResponse,
    RoleList "/etcdserverpb.Auth/RoleList" "auth/role/list": Empty -> RolesResponse,
    RoleDelete "/etcdserverpb.Auth/RoleDelete" "auth/role/delete": RoleRequest -> Done,
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant": GrantPermissionRequest -> Done,
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke": RevokePermissionRequest -> Done,
    Lock "/v3lockpb.Lock/Lock" "lock/lock": CampaignRequest -> LockResponse,
    Unlock "/v3lockpb.Lock/Unlock" "lock/unlock": UnlockRequest -> Done,
    Campaign "/v3electionpb.Election/Campaign" "election/campaign": CampaignRequest -> CampaignResponse,
    Proclaim "/v3electionpb.Election/Proclaim" "election/proclaim": ProclaimRequest -> Done,
    Leader "/v3electionpb.Election/Leader" "election/leader": LeaderRequest -> LeaderResponse,
    Observe "/v3electionpb.Election/Observe" "election/observe": LeaderRequest -> LeaderResponse,
    Resign "/v3electionpb.Election/Resign" "election/resign": ProclaimRequest -> Done,
}

const UNIMPLEMENTED: Status = Status::fixed(
    Code::Unimplemented,
    "Quorate does not have this call of etcd; see \"Coming from etcd\" in the manual",
);

impl Method {
    pub fn of_grpc(path: &str) -> Result<Method, Status> {
        let found = METHODS.iter().find(|known| known.grpc == path).map(|known| known.method);
        found.ok_or(UNIMPLEMENTED)
    }

    pub fn of_json(path: &str) -> Result<Method, Status> {
        let path =
            ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|version| path.strip_prefix(version));
        let path = path.ok_or(Status::fixed(Code::NotFound, "not found; the API is below /v3/"))?;
        let found = METHODS.iter().find(|known| known.json.contains(&path)).map(|known| known.method);
        let unknown = Status::fixed(Code::NotFound, "not found; etcd's API has no call with this path");
        found.ok_or(if path == "maintenance/downgrade" { UNIMPLEMENTED } else { unknown })
    }

    /// Returns the path in gRPC.
    pub fn path(self) -> &'static str {
        METHODS[self as usize].grpc
    }

    /// Whether the call has any number of responses.
    pub fn is_stream(self) -> bool {
        self.is_download() || matches!(self, Method::Watch | Method::LeaseKeepAlive | Method::Observe)
    }

    /// Whether the call is a stream that ends by itself.
    pub fn is_download(self) -> bool {
        matches!(self, Method::Snapshot | Method::RangeStream)
    }

    /// Whether the call ends within a time limit. The others wait for other clients.
    pub fn has_time_limit(self) -> bool {
        !self.is_stream() && !matches!(self, Method::Lock | Method::Campaign)
    }

    /// Returns what a client needs to begin the call. Its operations on keys and leases are decided one by one.
    pub fn need(self) -> Need<'static> {
        use Method::*;
        match self {
            Authenticate | AuthStatus => Need::Nothing,
            Status | MemberList | Alarm => Need::Status,
            Range | RangeStream | Put | DeleteRange | Txn | Watch => Need::Keys,
            LeaseGrant | LeaseRevoke | LeaseKeepAlive | LeaseTimeToLive | LeaseLeases => Need::Keys,
            Lock | Unlock | Campaign | Proclaim | Leader | Observe | Resign => Need::Keys,
            // Each user may read its own.
            UserGet | RoleGet => Need::Status,
            Defragment | Hash | HashKv | Snapshot => Need::Maintenance,
            Compact | MoveLeader => Need::Operate,
            MemberAdd | MemberRemove | MemberUpdate | MemberPromote => Need::Administer,
            AuthEnable | AuthDisable => Need::Administer,
            UserAdd | UserList | UserDelete | UserChangePassword | UserGrantRole | UserRevokeRole => {
                Need::Administer
            }
            RoleAdd | RoleList | RoleDelete | RoleGrantPermission | RoleRevokePermission => Need::Administer,
        }
    }

    /// Whether the call gets the revision for its header from a request to the store.
    pub fn asks_store(self) -> bool {
        matches!(self.need(), Need::Keys) || self == Method::Compact
    }

    pub fn all() -> impl Iterator<Item = Method> {
        METHODS.iter().map(|known| known.method)
    }

    /// Returns the name in gRPC, without the service.
    pub fn name(self) -> &'static str {
        METHODS[self as usize].grpc.rsplit('/').next().unwrap_or_default()
    }

    pub(crate) fn request_from_json(self, text: &[u8]) -> Result<Bytes, Status> {
        (METHODS[self as usize].request)(text)
    }

    pub(crate) fn response_to_json(self, encoded: Bytes) -> Fields {
        (METHODS[self as usize].response)(encoded)
    }
}
