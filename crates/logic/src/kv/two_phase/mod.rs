//! Transactions over several shards, by two-phase commit. `docs/internals/coordination.md` describes the protocol.
//!
//! A transaction names its keys in advance, so it needs no timestamps. The shard that receives it is its *home*, and
//! coordinates it. Each shard with some of its keys is a *participant*, and executes a *part*: the conditions and
//! operations on those keys. Every step is a log entry, and follows from replicated state alone, so a new leader
//! continues where the previous leader stopped.
//!
//! An *attempt* is one run of the protocol; a conflict causes another attempt. The *age* of a transaction is the number
//! of its first attempt, so a lower age means an older transaction. A part *lapses* when its reservation times out.
//!
//! In reading order:
//!
//! | file | content | runs at |
//! |---|---|---|
//! | `step` | the log entries, and the votes | |
//! | `split` | from a transaction to its parts, and from their votes to its result | |
//! | `claims`, `index` | the keys and ranges that a request needs; finding those that conflict | |
//! | `state` | the replicated state, and its items in snapshots | every replica |
//! | `apply`, `reserved` | applying the steps; what reservations mean for other commands | every replica |
//! | `coordinator`, `link` | choosing the next steps; delivering them to the leaders of shards | the home's leader |
//! | `queue` | the requests that wait for reserved keys | a participant's leader |
//! | `status` | what operators see | |
//!
//! # Rules
//!
//! * A transaction commits at the entry that decides it. At that moment all its parts are reserved, and until a part
//!   is finished, nothing writes its keys or reads those that it may write. So transactions are strictly serializable.
//! * A read-only transaction takes effect earlier, when the home releases its part after all votes. Its parts lapse
//!   after a short time, so it commits only if each participant then confirms that its part is still reserved.
//! * A part that has voted can carry out either branch, whatever else its shard applies in the meantime.
//! * Each attempt has a number of its own. A participant never reserves for an attempt that it has finished.
//! * A transaction that has reserved keys waits only for younger transactions (*wait-die*), so there is no deadlock. A
//!   retried transaction keeps its age, and attempt numbers are a Lamport clock. So the transaction eventually becomes
//!   the oldest, and does not starve.

mod apply;
mod claims;
mod coordinator;
mod index;
mod link;
mod queue;
mod reserved;
mod split;
mod state;
mod status;
mod step;
#[cfg(test)]
mod tests;

pub use apply::TxnEvent;
pub use claims::{Blocker, Claim};
pub use coordinator::Coordinator;
pub(crate) use index::Claims;
pub use link::{Delivery, Network, Route, SentStep};
pub use queue::{Departure, MAX_WAIT, Queue, Want};
pub use split::Split;
pub use state::Transactions;
pub use status::{StuckTxn, TxnStatus};
pub use step::{Attempt, Decision, Resolution, Step, Trial, TxnId, Vote};

/// A reservation that has lasted this many milliseconds belongs to a stuck transaction. Requests do not wait for it.
pub const STUCK_MS: u64 = 2000;

/// The parts of a transaction that only reads lapse after this many milliseconds, in its first attempt.
pub const FIRST_LAPSE_MS: u64 = 500;
