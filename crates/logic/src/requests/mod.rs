//! The state of requests at the KV server, and the log clock.
//!
//! Begin reading at [`pending`], the bounded table of commands in flight. The other modules decide when the leader
//! proposes waiting commands ([`batching`]), which time it writes into entries ([`clock`]), and when it shortens the
//! history ([`retention`]). They also track the replica's lag, and the clients that wait for a key to be deleted
//! ([`waits`]).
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
pub mod pacing;
pub mod pending;
pub mod retention;
pub mod waits;
