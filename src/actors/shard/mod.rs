//! The actors of one replica of a shard, and what they share.
//!
//! * [`kv_server`], [`raft_peer`], [`applier`]: the three actors that restart together. [`replica`]: what they share.
//! * `watch_server`: the polls that wait at a replica. `watching`: its messages.
//! * [`log_space`], [`store_size`]: free space in the log, which slows writers down, and the size of the store.
//! * [`snapshots`], [`restore`]: reading, writing and loading snapshots. `snapshot_schedule`: when to take one.
//! * [`observer`]: hooks that let a simulation observe the actors.

pub mod applier;
pub mod kv_server;
pub mod log_space;
pub mod observer;
pub mod raft_peer;
pub mod replica;
pub mod restore;
pub(crate) mod snapshot_schedule;
pub mod snapshots;
pub mod store_size;
pub(crate) mod watch_server;
pub(crate) mod watching;
