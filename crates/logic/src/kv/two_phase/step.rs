//! The log entries of a transaction over several shards, and the votes of its participants.

use serde::{Deserialize, Serialize};

use crate::features::{self, Level};
use crate::ids::ShardId;
use crate::is_default;
use crate::kv::op::{Compare, KvError, Label, OpResult, Revision, Txn};

/// Identifies an attempt of a transaction in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TxnId {
    pub home: ShardId,
    pub number: u64,
}

/// An attempt with the age of its transaction. The oldest sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    /// The number of the first attempt.
    pub age: u64,
    pub id: TxnId,
}

impl Attempt {
    /// Sorts before all attempts.
    pub(super) const OLDEST: Attempt = Attempt { age: 0, id: TxnId { home: ShardId(0), number: 0 } };

    /// Returns a bound that sorts after all attempts of older transactions, and before all others.
    pub(super) fn first_of_transaction(self) -> Attempt {
        Attempt { age: self.age, id: TxnId { home: self.id.home, number: 0 } }
    }
}

/// What becomes of the parts of an attempt that is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Option<bool>", into = "Option<bool>")]
pub enum Resolution {
    /// The parts are dropped.
    Abort,
    /// The conditions held, so the parts execute their `then` operations.
    CommitThen,
    /// A condition failed, so the parts execute their `else` operations.
    CommitElse,
}

/// Logs and snapshots store a resolution as whether the conditions held, or `None` for an abort.
impl From<Option<bool>> for Resolution {
    fn from(succeeded: Option<bool>) -> Resolution {
        match succeeded {
            None => Resolution::Abort,
            Some(true) => Resolution::CommitThen,
            Some(false) => Resolution::CommitElse,
        }
    }
}

impl From<Resolution> for Option<bool> {
    fn from(resolution: Resolution) -> Option<bool> {
        match resolution {
            Resolution::Abort => None,
            Resolution::CommitThen => Some(true),
            Resolution::CommitElse => Some(false),
        }
    }
}

/// A step of two-phase commit. Only nodes propose and send steps, and each of them can be repeated or delayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Step {
    /// At the home, with the stamp of the client: opens a transaction.
    Begin {
        txn: Txn,
        /// The number of shards of the cluster.
        shards: u32,
        /// Whether to prepare the home's part at once. The leader knows whether other requests wait for its keys.
        reserve: bool,
        /// If not 0, the transaction only reads, and each part of its first attempt lapses after this delay.
        #[serde(default, skip_serializing_if = "is_default")]
        lapse_ms: u64,
    },
    /// Replaces `Begin` if the transaction cannot succeed now. A retry still gets the result of the original request; a
    /// new request is deferred with this reason.
    #[serde(rename = "recall")]
    Defer { reason: String },
    /// At a participant: reserves the keys of its part, and votes.
    Prepare {
        attempt: Attempt,
        part: Txn,
        /// The user of the transaction; empty for an administrator.
        user: String,
        /// Whether the attempt has reserved nothing else, so that it may wait for older transactions, too.
        is_first: bool,
        /// If not 0, the whole transaction only reads, and the participant releases the part after this delay.
        #[serde(default, skip_serializing_if = "is_default")]
        lapse_ms: u64,
    },
    /// At the home: ends an attempt, and finishes the home's part.
    Decide {
        number: u64,
        /// The highest clock in the votes.
        clock: u64,
        decision: Decision,
    },
    /// At the other participants: applies or drops the part, and releases its keys.
    Finish {
        id: TxnId,
        branch: Resolution,
        /// The participant has finished all committed attempts of this home with lower numbers; the others are aborted.
        over_below: u64,
        /// The label of a commit, which is the same in all shards.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        label: Option<Label>,
    },
    /// At the home: all participants have finished these attempts.
    Forget { numbers: Vec<u64> },
    /// At the home, from a participant that has long been prepared. Aborts the attempt if the home does not know it,
    /// which happens after the recovery of a cluster.
    #[serde(rename = "remind")]
    Inquire { number: u64, participant: ShardId },
    /// At any participant: ends a part that can lapse, and answers whether it was still reserved. The coordinator sends
    /// this when it has all votes, and the participant's own leader when the time is over.
    Release { id: TxnId },
}

impl Step {
    /// Returns the transaction or the part that the step tries.
    pub fn txn(&self) -> Option<&Txn> {
        match self {
            Step::Begin { txn, .. } | Step::Prepare { part: txn, .. } => Some(txn),
            _ => None,
        }
    }

    /// Returns the feature level that the step requires.
    pub(in crate::kv) fn level(&self) -> Level {
        let of_conditions = self.txn().into_iter().flat_map(Txn::conditions).map(Compare::level);
        let own = match self {
            Step::Finish { label: Some(_), .. } => features::LABELS,
            Step::Begin { lapse_ms: 1.., .. }
            | Step::Prepare { lapse_ms: 1.., .. }
            | Step::Decide { decision: Decision::Lapsed { .. } | Decision::Read { .. }, .. }
            | Step::Release { .. } => features::PROGRESS,
            _ => features::TRANSACTIONS,
        };
        of_conditions.fold(own, Level::max)
    }

    /// Whether the step ends work instead of adding some. Limits and loads do not delay it.
    pub fn is_ending(&self) -> bool {
        !matches!(self, Step::Begin { .. } | Step::Defer { .. } | Step::Prepare { .. })
    }

    /// Returns the size of the keys and values in bytes.
    pub(in crate::kv) fn payload(&self) -> usize {
        match self {
            Step::Decide { decision: Decision::Commit(result) | Decision::Read { result, .. }, .. } => {
                result.payload()
            }
            step => step.txn().map_or(0, Txn::payload),
        }
    }
}

/// How an attempt ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// The transaction takes effect, and has this result.
    Commit(OpResult),
    /// The transaction fails with this error.
    Fail(KvError),
    /// The attempt conflicted with an older transaction. The next attempt prepares shard `first` before the other
    /// shards.
    Repeat { first: ShardId },
    /// The transaction cannot go on for this reason. Its client may try again with the same stamp.
    GiveUp(String),
    /// A part lapsed before all participants had voted. The next attempt has twice the time, and asks the slowest shard
    /// first.
    Lapsed { first: ShardId },
    /// The transaction is read-only, and has released its parts. All parts were reserved when the home had this
    /// revision.
    Read { result: OpResult, revision: Revision },
}

/// The answer to [`Step::Prepare`] and [`Step::Release`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Vote {
    /// The part is reserved. `clock` is the highest number of an attempt that the participant has seen.
    Prepared { clock: u64, trial: Trial },
    /// The part is not allowed, whichever branch is taken.
    Refused(KvError),
    /// An older transaction has some of the keys, or waits for them.
    Conflict { clock: u64 },
    /// The part still waits for its keys. Ask again.
    Waiting,
    /// The part would wait for a transaction that is stuck, as this text explains.
    Stuck(String),
    /// The participant has finished this attempt.
    Over,
    /// The part was reserved from its vote until this step, at which the shard has this revision.
    Released { revision: Revision },
}

/// The result of a dry run of a part: its conditions, and the results of both branches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// For each condition, whether it holds for the keys of the participant.
    pub truths: Vec<bool>,
    pub then: Result<Vec<OpResult>, KvError>,
    pub or_else: Result<Vec<OpResult>, KvError>,
}

/// The maximum size of a record or a result in a frame, without its key and value.
const PART_BYTES: usize = 120;

/// Returns an upper bound for the size of results in a frame.
pub(super) fn size_of_results(results: &[OpResult]) -> u64 {
    results.iter().map(|result| PART_BYTES * result.parts() + result.payload()).sum::<usize>() as u64
}

impl Vote {
    /// Returns an upper bound for the size of the vote in a frame.
    pub(in crate::kv) fn size(&self) -> usize {
        fn of_error(error: &KvError) -> usize {
            PART_BYTES
                + if let KvError::Operation { error, .. } = error { of_error(error) } else { error.payload() }
        }
        let of_branch = |branch: &Result<Vec<OpResult>, KvError>| {
            branch.as_ref().map_or_else(of_error, |results| size_of_results(results) as usize)
        };
        match self {
            Vote::Prepared { trial: Trial { truths, then, or_else }, .. } => {
                PART_BYTES + truths.len() + of_branch(then) + of_branch(or_else)
            }
            Vote::Refused(error) => of_error(error),
            Vote::Stuck(text) => text.len(),
            Vote::Conflict { .. } | Vote::Waiting | Vote::Over | Vote::Released { .. } => 0,
        }
    }
}
