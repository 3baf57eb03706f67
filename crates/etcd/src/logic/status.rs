//! The errors of calls. Clients recognize etcd's errors by their code and their exact text.

use std::borrow::Cow;

use quorate_logic::access::AccountError;
use quorate_logic::clerk_error::ClerkError;
use quorate_logic::cluster::{CatalogError, MemberError};
use quorate_logic::kv::limits::{Exceeded, Limit};
use quorate_logic::kv::op::KvError;

/// A status code of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl Code {
    /// Returns the HTTP status of a response in JSON, as in etcd since 3.6.
    pub fn http(self) -> u16 {
        match self {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::ResourceExhausted => 429,
            Code::Unknown | Code::Internal => 500,
            Code::Unimplemented => 501,
            Code::Unavailable => 503,
            Code::DeadlineExceeded => 504,
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

macro_rules! errors_of_etcd {
    ($($name:ident: $code:ident $text:literal,)*) => {
        $(pub const $name: Status = Status::fixed(Code::$code, concat!("etcdserver: ", $text));)*
    };
}

impl Status {
    errors_of_etcd! {
        COMPACTED: OutOfRange "mvcc: required revision has been compacted",
        FUTURE_REVISION: OutOfRange "mvcc: required revision is a future revision",
        TTL_TOO_LARGE: OutOfRange "too large lease TTL",
        EMPTY_KEY: InvalidArgument "key is not provided",
        KEY_NOT_FOUND: InvalidArgument "key not found",
        VALUE_PROVIDED: InvalidArgument "value is provided",
        LEASE_PROVIDED: InvalidArgument "lease is provided",
        INVALID_SORT: InvalidArgument "invalid sort option",
        TOO_MANY_OPS: InvalidArgument "too many operations in txn request",
        DUPLICATE_KEY: InvalidArgument "duplicate key given in txn request",
        TOO_LARGE: InvalidArgument "request is too large",
        USER_EMPTY: InvalidArgument "user name is empty",
        AUTH_FAILED: InvalidArgument "authentication failed, invalid user ID or password",
        ROLE_EMPTY: InvalidArgument "role name is empty",
        PERMISSION_NOT_GIVEN: InvalidArgument "permission not given",
        INVALID_AUTH_CHANGE: InvalidArgument "invalid auth management",
        NO_ROOT_USER: FailedPrecondition "root user does not exist",
        NO_ROOT_ROLE: FailedPrecondition "root user does not have root role",
        USER_EXISTS: FailedPrecondition "user name already exists",
        USER_NOT_FOUND: FailedPrecondition "user name not found",
        ROLE_EXISTS: FailedPrecondition "role name already exists",
        ROLE_NOT_FOUND: FailedPrecondition "role name not found",
        ROLE_NOT_GRANTED: FailedPrecondition "role is not granted to the user",
        PERMISSION_NOT_GRANTED: FailedPrecondition "permission is not granted to the role",
        BAD_MEMBER_URLS: InvalidArgument "given member URLs are invalid",
        MEMBER_NOT_FOUND: NotFound "member not found",
        MEMBER_EXISTS: FailedPrecondition "member ID already exist",
        PEER_URL_EXISTS: FailedPrecondition "Peer URLs already exists",
        NOT_LEARNER: FailedPrecondition "can only promote a learner member",
        LEARNER_NOT_READY: FailedPrecondition "can only promote a learner member which is in sync with leader",
        TOO_FEW_MEMBERS: FailedPrecondition "re-configuration failed due to not enough started members",
        LEASE_NOT_FOUND: NotFound "requested lease not found",
        LEASE_EXISTS: FailedPrecondition "lease already exists",
        AUTH_NOT_ENABLED: FailedPrecondition "authentication is not enabled",
        BAD_TRANSFEREE: FailedPrecondition "bad leader transferee",
        NO_SPACE: ResourceExhausted "mvcc: database space exceeded",
        TOO_MANY_REQUESTS: ResourceExhausted "too many requests",
        NO_LEADER: Unavailable "no leader",
        STOPPED: Unavailable "server stopped",
        TIMED_OUT: Unavailable "request timed out",
        INVALID_TOKEN: Unauthenticated "invalid auth token",
        PERMISSION_DENIED: PermissionDenied "permission denied",
    }

    pub const UNEXPECTED: Status = Status::fixed(Code::Internal, "the store sent an unexpected response");

    pub const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into() }
    }

    pub fn invalid(message: impl Into<Cow<'static, str>>) -> Status {
        Status::new(Code::InvalidArgument, message)
    }
}

impl From<prost::DecodeError> for Status {
    fn from(error: prost::DecodeError) -> Status {
        Status::invalid(error.to_string())
    }
}

impl From<KvError> for Status {
    fn from(error: KvError) -> Status {
        match error.cause() {
            KvError::Compacted { .. } => Status::COMPACTED,
            KvError::FutureRevision { .. } => Status::FUTURE_REVISION,
            KvError::LeaseExists { .. } => Status::LEASE_EXISTS,
            _ => ClerkError::from(error).into(),
        }
    }
}

impl From<MemberError> for Status {
    fn from(error: MemberError) -> Status {
        match error {
            MemberError::NotFound => Status::MEMBER_NOT_FOUND,
            MemberError::IdExists => Status::MEMBER_EXISTS,
            MemberError::BadUrls => Status::BAD_MEMBER_URLS,
            MemberError::UrlExists => Status::PEER_URL_EXISTS,
            MemberError::NotLearner => Status::NOT_LEARNER,
            MemberError::LearnerNotReady => Status::LEARNER_NOT_READY,
            MemberError::NoMajority => Status::TOO_FEW_MEMBERS,
            error => Status::new(Code::FailedPrecondition, error.to_string()),
        }
    }
}

impl From<AccountError> for Status {
    fn from(error: AccountError) -> Status {
        match error {
            AccountError::EmptyUser => Status::USER_EMPTY,
            AccountError::EmptyRole => Status::ROLE_EMPTY,
            AccountError::UserExists => Status::USER_EXISTS,
            AccountError::RoleExists => Status::ROLE_EXISTS,
            AccountError::NoUser => Status::USER_NOT_FOUND,
            AccountError::NoRole => Status::ROLE_NOT_FOUND,
            AccountError::RoleNotGranted => Status::ROLE_NOT_GRANTED,
            AccountError::PermissionNotGranted => Status::PERMISSION_NOT_GRANTED,
            AccountError::NoRoot => Status::NO_ROOT_USER,
            AccountError::RootIsNoAdmin => Status::NO_ROOT_ROLE,
            AccountError::EmptyRange | AccountError::RootIsNeeded => Status::INVALID_AUTH_CHANGE,
            error => Status::new(Code::FailedPrecondition, error.to_string()),
        }
    }
}

impl From<CatalogError> for Status {
    fn from(error: CatalogError) -> Status {
        match error {
            CatalogError::Member(error) => error.into(),
            CatalogError::Account(error) => error.into(),
            CatalogError::Unconfirmed(_) => Status::new(Code::Unavailable, error.to_string()),
            error => Status::new(Code::FailedPrecondition, error.to_string()),
        }
    }
}

impl From<ClerkError> for Status {
    fn from(error: ClerkError) -> Status {
        match error {
            ClerkError::Operation { error, .. } => (*error).into(),
            ClerkError::NotFound { .. } => Status::KEY_NOT_FOUND,
            ClerkError::LeaseExpired => Status::LEASE_NOT_FOUND,
            ClerkError::Limit { ref limit, .. } => match Exceeded::of(limit) {
                Exceeded::Limit(Limit::StoreBytes) | Exceeded::Capacity => Status::NO_SPACE,
                Exceeded::Limit(Limit::LeaseTtl) => Status::TTL_TOO_LARGE,
                Exceeded::Limit(Limit::ValueBytes | Limit::TxnBytes) => Status::TOO_LARGE,
                Exceeded::Limit(_) | Exceeded::Unknown => Status::invalid(error.to_string()),
            },
            ClerkError::Maybe | ClerkError::Timeout { .. } => Status::TIMED_OUT,
            ClerkError::Overloaded { .. } => Status::TOO_MANY_REQUESTS,
            ClerkError::PermissionDenied(_) => Status::PERMISSION_DENIED,
            ClerkError::Unavailable(text) => Status::new(Code::Unavailable, text),
            error => Status::invalid(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_limit_does_not_depend_on_its_description() {
        let error = |limit: &str, what: &str| KvError::Limit {
            limit: limit.into(),
            what: what.into(),
            max: 1,
            asked: 2,
        };
        for what in ["store size", "other words"] {
            for (limit, status) in [
                ("max_store_bytes", Status::NO_SPACE),
                ("set by the disk of n2", Status::NO_SPACE),
                ("set by the memory of n2", Status::NO_SPACE),
                ("what n2 can hold", Status::NO_SPACE),
                ("max_lease_ttl_ms", Status::TTL_TOO_LARGE),
                ("max_value_bytes", Status::TOO_LARGE),
                ("max_txn_bytes", Status::TOO_LARGE),
                ("max_key_bytes", Status::invalid(format!("{what} 2 exceeds the limit max_key_bytes = 1"))),
                ("max_unknown", Status::invalid(format!("{what} 2 exceeds the limit max_unknown = 1"))),
            ] {
                assert_eq!(Status::from(error(limit, what)), status, "{limit}, {what}");
            }
        }
    }
}
