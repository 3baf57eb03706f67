//! The replicated key/value store: the state machine that applies the log of a shard.
//!
//! A [`Machine`] applies the committed entries of its shard in order. Every replica gets the same state and the same
//! results. The machine reads no clock (commands contain the time), uses no randomness, and depends on no
//! configuration.
//!
//! In reading order:
//!
//! * [`op`], [`reply`]: commands, operations and results. The log, the wire protocol and files use these types. `blob`:
//!   the format of keys and values in them.
//! * [`machine`]: applies commands; exactly-once semantics, expiry. `execute`: conditions, operations, transactions.
//! * `lease`: leases, and sessions, which are leases that store replies. `holdings`: the leases of each client.
//!   `reserve`: the headroom beyond the limits for clients that hold little.
//! * `restrictions`: the rules of a server that an entry carries, because they depend on the contents of the store.
//! * `key`, `row`, `tree`, `rows`: the records, in one persistent map, and their indices. `locks`: the lock queues.
//! * `read`: reads, with a size limit and a cursor. `read_txn`: several at once. `scans`: which of them may take long.
//! * `journal`, `history`: the changes of keys, and the past records that they lead to. `select` and `changes` read
//!   them, with the arguments in `query`. `walk` finds and counts the records of a selection, and `sorting` sorts them.
//! * `label`: the time and the author of each change. `audit` reads changes with their labels. `deletions` detects
//!   large deletions in the history.
//! * [`snapshot`]: takes a copy of the state without blocking, and encodes and restores it in chunks.
//!   `by_revision` reads such a copy in the order of its changes.
//! * `seed`: builds a store from data that comes from elsewhere. `load`: fills a running one, through its log.
//! * `read_only`: stops all changes. `succession`: hands the role of a cluster over to its copy.
//! * [`state_hash`]: a hash that detects diverging replicas.
//! * [`slot`]: maps keys to shards. `two_phase`: transactions over several shards.
//! * [`limits`]: limits of the server and of the machine. Read it before you add a limit.
//!
//! # Rules
//!
//! * The *replicated state* consists of the records, the leases with their stored replies, the history, the log time,
//!   the applied index, the revision, the feature level, the last load, the mode, and the transactions over several
//!   shards. All of it is in snapshots and in the state hash. Everything else, such as indices and sums, is derived
//!   from it and recomputed by a restore.
//! * A new rule for an existing command applies only after the [`UseLevel`](op::Command::UseLevel) of its feature
//!   level. So old and new replicas agree during an upgrade, and old logs keep their results.
//! * The history starts with the first entry of feature level [`HISTORY`](super::features::HISTORY), and only entries
//!   shorten it. So it is the same on all replicas, and earlier entries keep their results.
//! * A key or lease exists until an entry removes it. When something has expired, the leader proposes
//!   [`Command::Advance`](op::Command::Advance), which removes a bounded number of keys and leases. So expiry may be
//!   slightly late, but never early.
//! * An absent key has version 0, and a put creates version 1. A key that was deleted (or has expired) and created
//!   again starts at 1 again, so a condition on a version cannot distinguish the two. Revisions can, because they
//!   only increase. Locks use them as fencing tokens.
//! * A command of a session takes effect exactly once, even if duplicates arrive late or out of order. A command of
//!   an unknown session has no effect. Errors are stored for retries, too.
//! * No content of an entry or snapshot makes the machine panic. Calling it out of order does, because that is a bug.
//!
//! The machine enforces only constant caps; the server checks its configured limits first (see [`limits`]). Consensus
//! ensures that reads are linearizable. And the leader decides when to let time pass without traffic, by
//! [`Machine::next_deadline`](machine::Machine::next_deadline).
//!
//! In the code, `mutant!(...)` is a bug that a test can enable. It is `false` in normal builds.

mod audit;
pub(crate) mod blob;
mod by_revision;
mod changes;
pub(crate) mod deletions;
mod execute;
mod history;
mod holdings;
mod journal;
mod key;
mod label;
mod lease;
pub mod limits;
mod load;
#[doc(hidden)]
pub mod lock_keys;
mod locks;
pub mod machine;
mod mirror;
#[doc(hidden)]
pub mod named;
pub mod op;
mod optional_fields;
mod query;
mod read;
mod read_only;
mod read_txn;
pub mod reply;
mod reserve;
mod restrictions;
mod row;
mod rows;
#[doc(hidden)]
pub mod scans;
mod seed;
mod select;
pub mod slot;
pub mod snapshot;
mod sorting;
pub mod state_hash;
mod succession;
mod term;
mod tree;
#[doc(hidden)]
pub mod two_phase;
mod walk;

#[doc(hidden)]
pub use by_revision::ByRevision;
#[doc(hidden)]
pub use changes::{Excerpt, Found, Position};
#[doc(hidden)]
pub use deletions::Deletions;
pub use journal::Journal;
#[doc(hidden)]
pub use key::is_managed;
pub use key::quoted;
pub use limits::Limits;
pub(crate) use load::CLOSED_AT_START;
pub use machine::{HeldLock, Machine, Stats};
#[doc(hidden)]
pub use mirror::Mirror;
pub(crate) use read_only::READ_ONLY;
#[doc(hidden)]
pub use read_only::StoreMode;
#[doc(hidden)]
pub use reserve::ClientRules;
#[doc(hidden)]
pub use row::RECORD_OVERHEAD;
#[doc(hidden)]
pub use seed::{Seed, SeedSession};
pub use slot::Sharding;
pub use snapshot::{Frozen, RestoreError, Restorer};
#[doc(hidden)]
pub use sorting::Sortings;
pub use state_hash::StateHash;
#[doc(hidden)]
pub use succession::{Succession, Successor};
#[doc(hidden)]
pub use term::NumberedTerm;
#[doc(hidden)]
pub use tree::PREFETCH_KEYS;
#[doc(inline)]
pub use two_phase::{StuckTxn, TxnStatus};

#[cfg(test)]
mod tests;
