//! Replies and errors. The commands are in [`op`](super::op).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::audit::{AuditEntry, AuditPage};
use super::blob;
use super::key::quoted;
use super::op::{LeaseId, Lifetime, LoadStatus, NUMBER_BYTES, Revision, Version};
use super::optional_fields::serialize_with_optional_fields;
use super::two_phase::Vote;
use crate::ids::ShardId;
use crate::is_default;

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// The key.
    #[serde(with = "blob")]
    pub key: Bytes,
    /// The value; empty if only keys were requested.
    #[serde(with = "blob")]
    pub value: Bytes,
    /// The version.
    #[serde(default)]
    pub version: Version,
    /// The revision that created the key.
    #[serde(default)]
    pub created: Revision,
    /// The revision of the last change.
    #[serde(default)]
    pub modified: Revision,
    /// The remaining lifetime of the key.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lifetime: Lifetime,
}

/// A change of a key. If a transaction changes a key several times, its event shows the overall effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Event {
    /// The record after the change. After a deletion, it has only the key and `modified`, and its version is 0.
    pub record: Record,
    /// The record before the change, if that was requested and the key existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Record>,
}

impl Event {
    /// Returns the revision of the change.
    pub fn revision(&self) -> Revision {
        self.record.modified
    }

    /// Whether the key was deleted, or has expired.
    pub fn is_deletion(&self) -> bool {
        self.record.version == 0
    }

    /// Returns the size of the keys and values in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        self.record.payload() + self.previous.as_ref().map_or(0, Record::payload)
    }
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The lease.
    pub lease: LeaseId,
    /// The time to live after a renewal, in milliseconds.
    pub ttl_ms: u64,
    /// The time that is left without a renewal, in milliseconds.
    pub left_ms: u64,
    /// The user that owns it; empty if an administrator has granted it.
    pub owner: String,
    /// Whether it has no owner, as after an import. Every user that may write all its keys can then use it.
    #[serde(default)]
    pub unowned: bool,
    /// The user that requested the lease, even if that user is not the owner. Empty if unknown, and outside a list of
    /// leases.
    #[serde(default)]
    pub user: String,
    /// The host that requested the lease. Empty if unknown, and outside a list of leases.
    #[serde(default)]
    pub host: String,
}

serialize_with_optional_fields!(LeaseStatus {
    required: lease, ttl_ms, left_ms, owner;
    optional: unowned, user, host;
});

/// The result for one lease of a [`RenewMany`](super::op::Command::RenewMany).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Renewal {
    /// The lease was renewed for this many milliseconds.
    TtlMs(u64),
    /// The lease does not exist: it expired or was revoked.
    Expired,
    /// The user may not use the lease. The text says why.
    Denied(String),
}

impl Renewal {
    /// Returns the most that the result takes in MessagePack.
    fn size(&self) -> usize {
        17 + if let Renewal::Denied(text) = self { text.len() } else { 0 }
    }
}

/// The reply to a successful command or read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The revision of the shard after the command, or when a read was executed. For a transaction over several
    /// shards, it is that of the shard that has received it.
    #[serde(default)]
    pub revision: Revision,
    /// The result.
    pub result: OpResult,
}

/// The result of an operation or command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpResult {
    /// For a get: the record, if the key exists. For an increment: the record with its new value.
    Record(Option<Record>),
    /// For a range.
    Records {
        /// The records, in the byte order of their keys.
        records: Vec<Record>,
        /// The `start` of the next range, if this one was incomplete; otherwise empty.
        #[serde(with = "blob")]
        next: Bytes,
    },
    /// For a put or append: the new version of the key.
    Version(Version),
    /// For a delete: whether the key existed.
    Deleted(bool),
    /// For a transaction.
    Txn {
        /// Whether all conditions held.
        succeeded: bool,
        /// The results of the executed operations, in order.
        results: Vec<OpResult>,
    },
    /// For granting or renewing a lease.
    Lease {
        /// The lease.
        lease: LeaseId,
        /// The time to live in milliseconds.
        ttl_ms: u64,
        /// The maximum number of concurrent commands in the session; 0 if the lease is not a session.
        window: u32,
    },
    /// For revoking a lease.
    Done,
    /// For a selection.
    Selected {
        /// The records, in the requested order.
        records: Vec<Record>,
        /// Whether more records were selected than the limits allow.
        more: bool,
        /// The number of keys in the range, if it was requested.
        count: Option<u64>,
    },
    /// For deleting a range: the number of deleted keys.
    DeletedRange(u64),
    /// For a compaction: whether the history began at an earlier revision.
    Compacted(bool),
    /// For the changes of a range.
    Changes {
        /// The events, by revision, and within a revision in the order of the operations.
        events: Vec<Event>,
        /// The revision up to which all events were returned. It is never below the `after` of the request.
        upto: Revision,
        /// If not 0, the events end within the revision after `upto`, which is too large for one reply.
        skip: u64,
    },
    /// For reading a lease.
    LeaseStatus {
        /// The state of the lease, if it exists.
        status: Option<LeaseStatus>,
        /// The requested keys, without values.
        records: Vec<Record>,
        /// The `start` of the next range of keys, if this one was incomplete; otherwise empty.
        #[serde(with = "blob")]
        next: Bytes,
    },
    /// For listing leases.
    Leases {
        /// The leases, in the order of their IDs.
        leases: Vec<LeaseStatus>,
        /// Whether more leases follow.
        more: bool,
    },
    /// For reading the state of the last load.
    LoadStatus(Box<LoadStatus>),
    /// For renewing several leases: their results, in the order of the command.
    Renewed(Vec<Renewal>),
    /// For a moment: the revision of each shard, in the order of the shards.
    Moment(Vec<(ShardId, Revision)>),
    /// For preparing the part of a transaction. Only nodes receive this.
    #[doc(hidden)]
    Vote(Box<Vote>),
    /// For an audit.
    #[doc(hidden)]
    Audit(Box<AuditPage>),
}

impl OpResult {
    /// Returns the size of the keys and values in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        match self {
            OpResult::Record(record) => record.as_ref().map_or(0, Record::payload),
            OpResult::Records { records, next } => {
                next.len() + records.iter().map(Record::payload).sum::<usize>()
            }
            OpResult::Txn { results, .. } => results.iter().map(OpResult::payload).sum(),
            OpResult::Version(_) | OpResult::Deleted(_) | OpResult::Lease { .. } | OpResult::Done => 0,
            OpResult::Selected { records, .. } => records.iter().map(Record::payload).sum(),
            OpResult::Changes { events, .. } => events.iter().map(Event::payload).sum(),
            OpResult::LeaseStatus { status, records, next } => {
                let owner = status.as_ref().map_or(0, |status| status.owner.len());
                owner + next.len() + records.iter().map(Record::payload).sum::<usize>()
            }
            OpResult::Leases { leases, .. } => {
                leases.iter().map(|it| it.owner.len() + it.user.len() + it.host.len()).sum()
            }
            OpResult::LoadStatus(status) => status.first_key.len(),
            OpResult::Renewed(renewals) => renewals.iter().map(Renewal::size).sum(),
            OpResult::DeletedRange(_) | OpResult::Compacted(_) => 0,
            OpResult::Moment(revisions) => revisions.len() * size_of::<(ShardId, Revision)>(),
            OpResult::Vote(vote) => vote.size(),
            OpResult::Audit(page) => page.entries.iter().map(AuditEntry::payload).sum(),
        }
    }

    /// Whether the command has certainly changed nothing. An increment returns a record, as a get does, but its value
    /// is short.
    #[doc(hidden)]
    pub fn is_of_reads(&self) -> bool {
        match self {
            OpResult::Record(record) => {
                record.as_ref().is_none_or(|record| record.value.len() > NUMBER_BYTES)
            }
            OpResult::Records { .. } => true,
            OpResult::Txn { results, .. } => results.iter().all(OpResult::is_of_reads),
            OpResult::Version(_) | OpResult::Deleted(_) | OpResult::Lease { .. } | OpResult::Done => false,
            OpResult::Selected { .. } | OpResult::Changes { .. } => true,
            OpResult::Moment(_) | OpResult::Vote(_) | OpResult::Audit(_) => true,
            OpResult::LeaseStatus { .. } | OpResult::Leases { .. } | OpResult::LoadStatus(_) => true,
            OpResult::DeletedRange(_) | OpResult::Compacted(_) | OpResult::Renewed(_) => false,
        }
    }

    /// Shortens the remaining time to live of the records and leases of a read.
    #[doc(hidden)]
    pub fn age_by(&mut self, elapsed_ms: u64) {
        let age_record = |record: &mut Record| {
            if let Lifetime::Ttl(ttl_ms) = &mut record.lifetime {
                *ttl_ms = ttl_ms.saturating_sub(elapsed_ms);
            }
        };
        let age_lease = |lease: &mut LeaseStatus| lease.left_ms = lease.left_ms.saturating_sub(elapsed_ms);
        match self {
            OpResult::Record(record) => record.iter_mut().for_each(age_record),
            OpResult::Records { records, .. } | OpResult::Selected { records, .. } => {
                records.iter_mut().for_each(age_record);
            }
            OpResult::Changes { events, .. } => {
                for Event { record, previous } in events {
                    std::iter::once(record).chain(previous).for_each(age_record);
                }
            }
            OpResult::Audit(page) => {
                for AuditEntry { event: Event { record, previous }, .. } in &mut page.entries {
                    std::iter::once(record).chain(previous).for_each(age_record);
                }
            }
            OpResult::LeaseStatus { status, .. } => status.iter_mut().for_each(age_lease),
            OpResult::Leases { leases, .. } => leases.iter_mut().for_each(age_lease),
            OpResult::Txn { results, .. } => results.iter_mut().for_each(|result| result.age_by(elapsed_ms)),
            _ => {}
        }
    }

    /// Returns the number of contained records and results, including itself.
    pub fn parts(&self) -> usize {
        match self {
            OpResult::Records { records, .. } | OpResult::Selected { records, .. } => 1 + records.len(),
            OpResult::LeaseStatus { records, .. } => 2 + records.len(),
            OpResult::Changes { events, .. } => {
                1 + events.len() + events.iter().filter(|event| event.previous.is_some()).count()
            }
            OpResult::Leases { leases, .. } => 1 + leases.len(),
            // Two records and two labels.
            OpResult::Audit(page) => 1 + 4 * page.entries.len(),
            OpResult::Txn { results, .. } => 1 + results.iter().map(OpResult::parts).sum::<usize>(),
            _ => 1,
        }
    }
}

impl Record {
    /// Returns the size of the key and value in bytes.
    #[doc(hidden)]
    pub fn payload(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

/// Why a command or read was rejected. All replicas return the same error, and no key is changed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KvError {
    /// An operation of the transaction failed, so the transaction had no effect.
    #[error("operation {} of the transaction failed: {error}", .position + 1)]
    Operation {
        /// The position of the operation, starting at 0.
        position: u32,
        /// The reason.
        error: Box<KvError>,
    },
    /// The request exceeds a limit.
    #[error("{what} {asked} exceeds the limit {limit} = {max}")]
    Limit {
        /// The name of the limit in the configuration, such as `max_key_bytes`.
        limit: String,
        /// The limited quantity, such as "key size".
        what: String,
        /// The value of the limit.
        max: u64,
        /// The value that the request would need.
        asked: u64,
    },
    /// The session does not exist: it expired or was closed. Its commands may or may not have been executed.
    #[error("the session has expired")]
    SessionExpired,
    /// The client has already acknowledged the reply to this sequence number, so this is a late duplicate. It was
    /// executed or rejected before, and the reply is no longer stored. Also replaces a reply that is too long to send.
    #[error("duplicate of a command whose reply was already acknowledged")]
    Duplicate,
    /// The lease does not exist: it expired or was revoked.
    #[error("the lease has expired")]
    LeaseExpired,
    /// Keys that must be in one shard are not: those of a nested transaction, or of any transaction below feature level
    /// `TRANSACTIONS`.
    #[error(
        "the keys {} and {} are in different shards, which a transaction allows only if it is not nested and the \
         cluster uses feature level 8; give them a common part in braces, such as {{user7}}",
        quoted(.first),
        quoted(.second)
    )]
    CrossSlot {
        /// The first key.
        #[serde(with = "blob")]
        first: Bytes,
        /// A key of another shard.
        #[serde(with = "blob")]
        second: Bytes,
    },
    /// The lease of a key belongs to another shard.
    #[error("the lease belongs to another shard than the key {}; grant one for this key", quoted(.key))]
    ForeignLease {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
    },
    /// The value to increment is not a number, or the sum exceeds 64 bits.
    #[error("the value of the key {} is not a whole number, or the sum needs more than 64 bits", quoted(.key))]
    NotANumber {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
    },
    /// The lease or session was granted to another user. Clients receive this as `PermissionDenied`.
    #[error(
        "the user {user} may not use the lease {lease} of another user; ask its owner or an administrator"
    )]
    NotOwner {
        /// The user that sent the command.
        user: String,
        /// The lease.
        lease: LeaseId,
    },
    /// The command is invalid.
    #[error("malformed command: {0}")]
    Malformed(String),
    /// The history no longer has this revision.
    #[error(
        "revision {asked} has been compacted; the history begins at revision {oldest}. Read the current keys, and \
         continue from their revision"
    )]
    Compacted {
        /// The first revision that the request needs.
        asked: Revision,
        /// The oldest revision that such a request can have.
        oldest: Revision,
    },
    /// The shard has not reached this revision.
    #[error("revision {asked} is in the future; the current revision is {current}")]
    FutureRevision {
        /// The revision in the request.
        asked: Revision,
        /// The revision of the shard.
        current: Revision,
    },
    /// The operation needs an existing key.
    #[error("no such key: {}", quoted(.key))]
    KeyNotFound {
        /// The key.
        #[serde(with = "blob")]
        key: Bytes,
    },
    /// A lease with the chosen ID exists.
    #[error("the lease {lease} exists; choose another ID")]
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
    /// The store is closed for a load. Clients receive this as `Busy`.
    #[error("a restore or import has not finished")]
    Loading,
    /// A load cannot begin, because the store has keys.
    #[error("the cluster already has data, such as the key {}; use a new cluster", quoted(.key))]
    NotEmpty {
        /// The first key.
        #[serde(with = "blob")]
        key: Bytes,
    },
    /// Another load has begun since this one did.
    #[error("another restore or import has replaced this one; run only one at a time")]
    LoadReplaced,
    /// The lease has a key that the user may not write. Clients receive this as `PermissionDenied`.
    #[error(
        "the user {user} may not use the lease {lease} without the right to write all its keys; ask an administrator"
    )]
    NotWriter {
        /// The user that sent the command.
        user: String,
        /// The lease.
        lease: LeaseId,
    },
    /// A transaction over several shards has reserved the key, or a range that begins with it. The request waits at the
    /// leader, and clients receive this as `Busy`.
    #[doc(hidden)]
    #[error("requests for the key {}, which a transaction of shard {} has reserved", quoted(.key), .home.0)]
    Reserved {
        #[serde(with = "blob")]
        key: Bytes,
        home: ShardId,
    },
    /// The command cannot be executed now, because of this limit. Clients receive this as `Busy`.
    #[doc(hidden)]
    #[error("{0}")]
    Deferred(String),
    /// The session of the command has keys, and the entry does not say whether its user may still write them. The
    /// leader adds that from then on, and clients receive this as `Busy`.
    #[doc(hidden)]
    #[error("requests before the keys of their session are checked")]
    UncheckedSession,
    /// Another cluster has replaced this one, or a step of that hand-over does not apply. Clients receive this as
    /// `Invalid`.
    #[doc(hidden)]
    #[error("{0}")]
    Succession(String),
}

impl KvError {
    /// Returns the error itself, or that of the failed operation if this is the error of a transaction.
    pub fn cause(&self) -> &KvError {
        if let KvError::Operation { error, .. } = self { error.cause() } else { self }
    }

    /// Returns the size of the keys and texts in bytes.
    pub(crate) fn payload(&self) -> usize {
        match self {
            KvError::Operation { error, .. } => error.payload(),
            KvError::Limit { limit, what, .. } => limit.len() + what.len(),
            KvError::CrossSlot { first, second } => first.len() + second.len(),
            KvError::ForeignLease { key } | KvError::NotANumber { key } => key.len(),
            KvError::Malformed(text) | KvError::NotOwner { user: text, .. } => text.len(),
            KvError::NotWriter { user: text, .. } | KvError::Deferred(text) => text.len(),
            KvError::Succession(text) => text.len(),
            KvError::Reserved { key, .. } => key.len(),
            KvError::SessionExpired | KvError::Duplicate | KvError::LeaseExpired => 0,
            KvError::KeyNotFound { key } | KvError::NotEmpty { key } => key.len(),
            KvError::Loading | KvError::LoadReplaced | KvError::UncheckedSession => 0,
            KvError::Compacted { .. } | KvError::FutureRevision { .. } | KvError::LeaseExists { .. } => 0,
        }
    }
}

/// The result of a command or read.
pub type Outcome = Result<Reply, KvError>;
