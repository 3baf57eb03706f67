//! What the KV server sends to the other actors of its replica for reads, besides barriers and batches of queries.

use std::sync::Arc;

use actix::Message;
use parking_lot::Mutex;

use crate::logic::ids::{Index, LogPosition};
use crate::logic::kv::op::Op;
use crate::logic::raft::Witness;

/// The statement of the Raft peer of a follower. The peer updates it before any message leaves, so it is never older
/// than a vote.
pub(crate) type CurrentWitness = Arc<Mutex<Option<Witness>>>;

/// To the Raft peer of a leader: a read barrier for the follower that has made this statement.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct WitnessedBarrier {
    pub(crate) id: u64,
    pub(crate) witness: Witness,
}

/// To the Raft peer of a follower: the leader has committed this entry.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct LeaderCommitted(pub(crate) LogPosition);

/// To the applier: execute these scans once `index` is applied, and answer their callers.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Scans<C> {
    pub(crate) index: Index,
    pub(crate) scans: Vec<Scan<C>>,
}

/// A [read of a range](crate::logic::kv::scans). Its caller `C` travels with it, so that each queue can drop it when
/// the client has gone.
pub(crate) struct Scan<C> {
    pub(crate) op: Op,
    pub(crate) caller: C,
    /// The log time from which times to live are counted, unless that of the store is later.
    pub(crate) time_ms: u64,
    /// Whether it may return old data, and so need not wait for reserved keys.
    pub(crate) is_stale: bool,
}
