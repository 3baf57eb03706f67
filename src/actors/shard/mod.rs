//! The actors of one replica of a shard, and what they share.
//!
//! Three actors restart together: [`kv_server`] answers clients, [`raft_peer`] replicates the log, and [`applier`]
//! applies committed entries to the store. A fourth, the watch server, holds the polls that wait for changes.
//!
//! Begin reading at [`replica`], which connects the first three to each other and to the node, and then follow a
//! request from the KV server.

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
