//! The state of requests at the KV server, and the log clock.
//!
//! * [`pending`]: the bounded table of commands in flight, from proposal to result.
//! * [`batching`]: when waiting requests are sent on, and the throttling of writes. `pacing`: how many of them.
//!   `batcher`: how long writes wait for others.
//! * [`clock`]: the log clock. `expiry`: when the leader writes its time into the log.
//! * `lag`: whether the replica is behind. `mark`: what its etcd port has returned.
//! * [`retention`]: when the history of the store is started and shortened. `keeping`: which large deletions
//!   it keeps beyond its budget.
//! * [`waits`]: clients that wait until a key is deleted.
//!
//! Invariants:
//! 1. Every admitted caller is returned exactly once.
//! 2. A caller is told "not executed" only if its entry can never be committed: it was rejected, or another entry was
//!    committed at its index (by the log matching property, index and term identify an entry).
//!
//! Callers are an opaque type, so connections are unknown here. Deduplication is the task of the session table in the
//! store, and timeouts are the task of the client, except for waiters with a deadline of their own.

#[doc(hidden)]
pub mod batcher;
pub mod batching;
pub mod clock;
#[doc(hidden)]
pub mod expiry;
#[doc(hidden)]
pub mod keeping;
#[doc(hidden)]
pub mod lag;
#[doc(hidden)]
pub mod mark;
#[doc(hidden)]
pub mod pacing;
pub mod pending;
pub mod retention;
pub mod waits;
