//! The errors of calls. Clients recognize etcd's errors by their code and their exact text.

use std::borrow::Cow;

use crate::logic::clerk::ClerkError;
use crate::logic::kv::limits::MAX_STORE_BYTES;
use crate::logic::kv::op::KvError;

/// A status code of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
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
    /// Returns the HTTP status of a response in JSON.
    pub(crate) fn http(self) -> u16 {
        match self {
            Code::InvalidArgument | Code::OutOfRange => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::DeadlineExceeded => 408,
            Code::FailedPrecondition => 412,
            Code::ResourceExhausted => 429,
            Code::Unknown | Code::Internal => 500,
            Code::Unimplemented => 501,
            Code::Unavailable => 503,
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
}

macro_rules! errors_of_etcd {
    ($($name:ident: $code:ident $text:literal,)*) => {
        $(pub(crate) const $name: Status = Status::fixed(Code::$code, concat!("etcdserver: ", $text));)*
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
        LEASE_NOT_FOUND: NotFound "requested lease not found",
        LEASE_EXISTS: FailedPrecondition "lease already exists",
        AUTH_NOT_ENABLED: FailedPrecondition "authentication is not enabled",
        BAD_TRANSFEREE: FailedPrecondition "bad leader transferee",
        NO_SPACE: ResourceExhausted "mvcc: database space exceeded",
        TOO_MANY_REQUESTS: ResourceExhausted "too many requests",
        NO_LEADER: Unavailable "no leader",
        TIMED_OUT: Unavailable "request timed out",
        INVALID_TOKEN: Unauthenticated "invalid auth token",
        PERMISSION_DENIED: PermissionDenied "permission denied",
    }

    pub(crate) const UNEXPECTED: Status =
        Status::fixed(Code::Internal, "the store sent an unexpected response");

    pub(crate) const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    pub(crate) fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into() }
    }

    pub(crate) fn invalid(message: impl Into<Cow<'static, str>>) -> Status {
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

impl From<ClerkError> for Status {
    fn from(error: ClerkError) -> Status {
        match error {
            ClerkError::Operation { error, .. } => (*error).into(),
            ClerkError::NotFound { .. } => Status::KEY_NOT_FOUND,
            ClerkError::LeaseExpired => Status::LEASE_NOT_FOUND,
            // The name of this limit depends on what imposes it.
            ClerkError::Limit { limit, what, .. } if limit == MAX_STORE_BYTES || what == "store size" => {
                Status::NO_SPACE
            }
            ClerkError::Limit { limit, .. } if limit == "max_lease_ttl_ms" => Status::TTL_TOO_LARGE,
            ClerkError::Limit { limit, .. } if limit == "max_value_bytes" || limit == "max_txn_bytes" => {
                Status::TOO_LARGE
            }
            ClerkError::Maybe | ClerkError::Timeout { .. } => Status::TIMED_OUT,
            ClerkError::Overloaded { .. } => Status::TOO_MANY_REQUESTS,
            ClerkError::PermissionDenied(_) => Status::PERMISSION_DENIED,
            ClerkError::Unavailable(text) => Status::new(Code::Unavailable, text),
            error => Status::invalid(error.to_string()),
        }
    }
}
