//! The commands and replies of the first release. Its log and its snapshots encode them as MessagePack.

use bytes::Bytes;
use quorate_logic::ids::ShardId;
use quorate_logic::kv::op::{self, LeaseId, Version};
use serde::{Deserialize, Serialize};

use super::groups::Group;

/// A lease or a session: the Raft group, and the index of the entry that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id {
    pub group: u32,
    pub index: u64,
}

impl From<Id> for LeaseId {
    fn from(id: Id) -> LeaseId {
        LeaseId { shard: ShardId(1), revision: Group(id.group).revision(id.index) }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Stamp {
    pub session: Id,
    pub seq: u64,
    pub acked_below: u64,
}

/// The condition of a change.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub enum Expect {
    #[default]
    Any,
    Absent,
    Version(Version),
}

impl Expect {
    /// Returns the required version, if there is a condition.
    pub fn version(self) -> Option<Version> {
        match self {
            Expect::Any => None,
            Expect::Absent => Some(0),
            Expect::Version(version) => Some(version),
        }
    }

    /// Checks the condition for a key with this version; 0: the key is absent.
    pub fn check(self, actual: Version) -> Result<(), KvError> {
        match self.version() {
            Some(expected) if expected != actual && actual == 0 => Err(KvError::NoKey),
            Some(expected) if expected != actual => Err(KvError::Version { actual }),
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub enum Lifetime {
    #[default]
    Forever,
    Ttl(u64),
    Lease(Id),
}

#[derive(Clone, Debug, Deserialize)]
pub enum Change {
    Put {
        key: Bytes,
        value: Bytes,
        #[serde(default)]
        expect: Expect,
        #[serde(default)]
        lifetime: Lifetime,
    },
    Append {
        key: Bytes,
        value: Bytes,
        #[serde(default)]
        expect: Expect,
    },
    Delete {
        key: Bytes,
        #[serde(default)]
        expect: Expect,
    },
    Check {
        key: Bytes,
        expect: Expect,
    },
    /// Fails unless the lock is held under this token.
    Fence {
        lock: Bytes,
        token: u64,
    },
}

#[derive(Clone, Debug, Deserialize)]
pub enum Command {
    Change(Change),
    /// All changes or none. Each change, and its condition, sees the effects of those before it.
    Batch(Vec<Change>),
    OpenSession,
    OpenSessionAs {
        ttl_ms: u64,
        window: u32,
    },
    KeepAlive,
    CloseSession,
    GrantLease {
        ttl_ms: u64,
    },
    RenewLease {
        lease: Id,
    },
    RevokeLease {
        lease: Id,
    },
    Advance,
    /// Grants a lease that has a place in the queue of a lock. Its index is the fencing token.
    Claim {
        lock: Bytes,
        owner: Bytes,
        ttl_ms: u64,
        queue: bool,
    },
}

/// The result of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changed {
    Version(Version),
    Deleted {
        existed: bool,
    },
    /// The condition of a check or fence held.
    Held,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub key: Bytes,
    pub value: Bytes,
    pub version: Version,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Changed(Changed),
    Batch(Vec<Changed>),
    Session { session: Id, ttl_ms: u64, window: u32 },
    Lease { lease: Id, ttl_ms: u64 },
    Done,
    Value { value: Bytes, version: Version },
    Pairs { pairs: Vec<Pair>, cursor: Option<Bytes> },
    Claim { lease: Id, ttl_ms: u64, held: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvError {
    NoKey,
    Version { actual: Version },
    Batch { position: u32, error: Box<KvError> },
    Limit { limit: String, what: String, max: u64, asked: u64 },
    SessionExpired,
    Duplicate,
    LeaseExpired,
    LockHeld { token: u64 },
    Fenced { holder: Option<u64> },
    Malformed(String),
}

impl KvError {
    /// Returns the error of a batch whose change at `position` has failed with this error.
    pub fn at(self, position: usize) -> KvError {
        KvError::Batch { position: position as u32, error: Box::new(self) }
    }
}

pub type Outcome = Result<Reply, KvError>;

/// Returns the reply that a migrated session stores for a command that the first release has executed.
///
/// Today's replies cannot express every outcome, such as the failed condition of a batch. So the outcome is the value
/// of a record.
pub fn wrap_outcome(outcome: &Outcome) -> op::OpResult {
    let value = rmp_serde::to_vec(outcome).expect("an outcome can be encoded").into();
    op::OpResult::Record(Some(op::Record { value, ..op::Record::default() }))
}
