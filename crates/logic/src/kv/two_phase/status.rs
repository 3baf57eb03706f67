//! The transactions of a shard, as operators see them.

use serde::{Deserialize, Serialize};

use super::claims::Claim;
use super::state::{Held, Transactions};
use crate::ids::ShardId;
use crate::kv::quoted;

/// The number of stuck transactions that a status names, and of the keys of each.
const STUCK_TXNS: usize = 8;
const STUCK_KEYS: usize = 3;

/// The transactions over several shards that concern a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TxnStatus {
    /// The number of transactions that this shard coordinates, and that some shard has not finished.
    pub open: u64,
    /// The number of transactions that have reserved keys of this shard.
    pub reserving: u64,
    /// How often this shard has repeated a transaction after a conflict.
    pub conflicts: u64,
    /// The age of the oldest open transaction or reservation, in milliseconds.
    pub oldest_wait_ms: u64,
    /// The oldest reservations that have lasted for seconds.
    pub stuck: Vec<StuckTxn>,
    /// On the leader: the shards for which transactions wait, because they have no reachable leader.
    pub unreachable: Vec<ShardId>,
}

/// A transaction that has had keys of a shard reserved for seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StuckTxn {
    /// The shard that coordinates it.
    pub home: ShardId,
    /// Its first keys in this shard, or the first keys of its ranges, in quotes.
    pub keys: Vec<String>,
    /// The age of the reservation in milliseconds.
    pub wait_ms: u64,
}

impl Transactions {
    /// Returns the status at this log time.
    pub fn status(&self, time_ms: u64, unreachable: Vec<ShardId>) -> TxnStatus {
        let mut held: Vec<&Held> = self.held.values().map(|held| &**held).collect();
        held.sort_by_key(|held| held.since_ms);
        let oldest =
            self.open.values().map(|open| open.since_ms).chain(held.first().map(|it| it.since_ms)).min();
        let describe = |held: &&Held| {
            let claims = Claim::of_txn(&held.part);
            let keys = claims.iter().rev().take(STUCK_KEYS).map(|claim| quoted(&claim.start)).collect();
            StuckTxn { home: held.attempt.id.home, keys, wait_ms: time_ms.saturating_sub(held.since_ms) }
        };
        let stuck = held.iter().filter(|held| held.is_stuck(time_ms));
        TxnStatus {
            open: self.open.len() as u64,
            reserving: self.held.len() as u64,
            conflicts: self.conflicts,
            oldest_wait_ms: oldest.map_or(0, |since_ms| time_ms.saturating_sub(since_ms)),
            stuck: stuck.take(STUCK_TXNS).map(describe).collect(),
            unreachable,
        }
    }
}
