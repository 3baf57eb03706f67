//! What the applier tells the KV server about transactions over several shards.

use actix::Message;
use bytes::Bytes;

use super::reads::Scan;
use crate::logic::ids::LogPosition;
use crate::logic::kv::two_phase::{Transactions, TxnEvent};

/// A message from the applier to the KV server.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum TxnMessage<C> {
    /// Precedes the outcomes of a slice of entries.
    Applied(Box<TxnReport>),
    /// This scan must wait for reserved keys.
    Blocked(Scan<C>),
}

/// What a slice of entries has done to the transactions.
pub(crate) struct TxnReport {
    /// Counts the reports. After a gap, the state has changes that no event has announced.
    pub(crate) serial: u64,
    /// The events, each with the position and the command of its entry.
    pub(crate) events: Vec<(LogPosition, Bytes, TxnEvent)>,
    /// The state after the slice.
    pub(crate) state: Transactions,
}
