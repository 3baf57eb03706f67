//! Errors of the client.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::kv::op::{KvError, LeaseId, Revision, Version};
use crate::kv::quoted;

/// Why a call failed. The variants are distinguished by what the caller should do next.
///
/// Only [`Maybe`](Self::Maybe) and [`Timeout`](Self::Timeout) with `maybe: true` leave open whether the change took
/// effect. After every other error it definitely did not.
///
/// The error is serializable, so that a remote actor can reply with it.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClerkError {
    /// The key does not exist, but a version above 0 was expected.
    #[error("no such key: {}", quoted(.key))]
    NotFound {
        /// The key.
        key: Bytes,
    },
    /// The key has another version than expected. Read the key and retry.
    #[error("{} has version {actual}, not {expected}; read the key and retry", quoted(.key))]
    VersionMismatch {
        /// The key.
        key: Bytes,
        /// The expected version.
        expected: Version,
        /// The current version of the key.
        actual: Version,
    },
    /// The request exceeds a limit.
    #[error("{what} {asked} exceeds the limit {limit} = {max}")]
    Limit {
        /// The name of the limit in the configuration.
        limit: String,
        /// The limited quantity, such as "key size".
        what: String,
        /// The value of the limit.
        max: u64,
        /// The value that the request would need.
        asked: u64,
    },
    /// The lease expired or never existed. Grant a new one.
    #[error("the lease has expired")]
    LeaseExpired,
    /// The lock is not, or no longer, held under the fence of the change, and nothing was changed. Stop the work that
    /// the lock protects.
    #[error("the lock {} is no longer held under this fence; to write without it, use unfenced()", quoted(.lock))]
    LockLost {
        /// The name of the lock.
        lock: Bytes,
    },
    /// An operation of the transaction failed, so the transaction had no effect.
    #[error("operation {} of the transaction failed: {error}", .position + 1)]
    Operation {
        /// The position of the operation, starting at 0.
        position: u32,
        /// The reason.
        error: Box<ClerkError>,
    },
    /// The change may or may not have taken effect, and will not be retried. It may still do so, after a read has
    /// shown no trace of it. `Client::settle` finds out for certain.
    #[error("the change may or may not have taken effect")]
    Maybe,
    /// The deadline has passed. A retry is safe only if `maybe` is false.
    #[error("timed out: {cause}{}", if *.maybe { " (the change may still have taken effect)" } else { "" })]
    Timeout {
        /// Whether the change may have taken effect, or may still do so.
        maybe: bool,
        /// The last problem.
        cause: String,
    },
    /// No node can serve the request. An immediate retry does not help.
    #[error("{0}")]
    Unavailable(String),
    /// This client has too many calls in progress. Wait for some of them.
    #[error("too many calls in progress (the limit is {limit})")]
    Overloaded {
        /// The maximum number of calls in progress.
        limit: usize,
    },
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The user lacks the permission for the request, or the cluster rejects the credentials of the client.
    #[error("{0}")]
    PermissionDenied(String),
    /// The history no longer has this revision. Read the current keys, and continue from their revision.
    #[error("{}", KvError::Compacted { asked: *.asked, oldest: *.oldest })]
    Compacted {
        /// The first revision that the request needs.
        asked: Revision,
        /// The oldest revision that such a request can have.
        oldest: Revision,
    },
    /// The shard has not reached this revision.
    #[error("{}", KvError::FutureRevision { asked: *.asked, current: *.current })]
    FutureRevision {
        /// The revision in the request.
        asked: Revision,
        /// The revision of the shard.
        current: Revision,
    },
    /// The position of a watch refers to other data: it is from another cluster, or this one was emptied or has gone
    /// back in time. Read the current keys, and continue from their revision.
    #[error("the data of the cluster was replaced since the watch began")]
    HistoryReplaced,
    /// A lease with the chosen ID exists.
    #[error("{}", KvError::LeaseExists { lease: *.lease })]
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
}

impl ClerkError {
    /// Whether the change may have taken effect although the call failed.
    pub fn is_maybe(&self) -> bool {
        matches!(self, ClerkError::Maybe | ClerkError::Timeout { maybe: true, .. })
    }

    /// Whether the history lacks a revision that the call needs. The caller must start over from the current keys.
    pub fn is_history_lost(&self) -> bool {
        matches!(
            self,
            ClerkError::Compacted { .. } | ClerkError::FutureRevision { .. } | ClerkError::HistoryReplaced
        )
    }
}

impl From<KvError> for ClerkError {
    /// Converts an error of the store, given that it answers the only attempt or the command belongs to a session.
    fn from(error: KvError) -> Self {
        match error {
            KvError::Operation { position, error } => {
                ClerkError::Operation { position, error: Box::new(ClerkError::from(*error)) }
            }
            KvError::Limit { limit, what, max, asked } => ClerkError::Limit { limit, what, max, asked },
            KvError::SessionExpired | KvError::Duplicate => ClerkError::Maybe,
            KvError::LeaseExpired => ClerkError::LeaseExpired,
            KvError::KeyNotFound { key } => ClerkError::NotFound { key },
            KvError::Compacted { asked, oldest } => ClerkError::Compacted { asked, oldest },
            KvError::FutureRevision { asked, current } => ClerkError::FutureRevision { asked, current },
            KvError::LeaseExists { lease } => ClerkError::LeaseExists { lease },
            error => ClerkError::Invalid(error.to_string()),
        }
    }
}
