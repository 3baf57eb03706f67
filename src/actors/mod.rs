//! The actors of a node, and their supervision.
//!
//! An actor feeds events to a pure core and carries out its decisions. Actors do not import each other: they get
//! [`supervision::Port`]s, so that the receiver can be restarted, or replaced by a test.
//!
//! In reading order:
//!
//! * [`supervision`]: supervisors and restart strategies.
//! * [`caller`]: incoming requests, and the obligation to answer them.
//! * [`kv_server`], [`raft_peer`], [`applier`]: the three actors of a replica, which restart together.
//!   [`replica`]: what they share.
//! * `watch_server`: the polls that wait at a replica. `watching`: its messages.
//! * [`log_space`], [`store_size`]: free space in the log, which slows writers down, and the size of the store.
//! * [`snapshots`], [`restore`], [`background`]: blocking work, on separate threads.
//! * `snapshot_schedule`: when a shard takes a snapshot.
//! * [`listener`]: accepted connections.
//! * [`host`], [`host_state`]: the replicas of a node, and what it knows of its cluster.
//! * [`admin`], [`controller`]: node status, and cluster changes. [`store`]: access to the node's own store.
//! * [`clerk`]: the client. `etcd`: the gateway for clients of etcd.
//! * [`mapreduce`]: the coordinator and the workers of MapReduce.
//! * [`clock`]: the time source. [`timings`]: latencies. [`observer`]: hooks that let a simulation observe the actors.
//!
//! Invariants:
//! 1. A message handler never blocks, and never waits for another actor. Responses arrive as messages.
//! 2. Messages carry batches. An actor first drains its mailbox and then acts once (`Flush`).
//! 3. Results that a thread sends to an actor carry the generation of the actor that requested them. After a restart
//!    they are dropped.
//! 4. A `caller::Caller` always gets an answer, even if it is dropped.
//!
//! Actors do not open files or parse bytes (`storage` and `net` do), and do not choose limits or timeouts (`node`
//! does).

#[cfg(feature = "server")]
pub mod admin;
#[cfg(feature = "server")]
pub mod applier;
#[cfg(feature = "server")]
pub mod background;
#[cfg(feature = "server")]
pub mod caller;
pub mod clerk;
#[cfg(feature = "server")]
pub mod clock;
#[cfg(feature = "server")]
pub mod controller;
#[cfg(feature = "server")]
pub(crate) mod etcd;
#[cfg(feature = "server")]
pub mod host;
#[cfg(feature = "server")]
pub mod host_state;
#[cfg(feature = "server")]
pub mod kv_server;
#[cfg(feature = "server")]
pub mod listener;
#[cfg(feature = "server")]
pub mod log_space;
#[cfg(feature = "server")]
pub mod mapreduce;
#[cfg(feature = "server")]
pub mod observer;
#[cfg(feature = "server")]
pub mod raft_peer;
#[cfg(feature = "server")]
pub mod replica;
#[cfg(feature = "server")]
pub mod restore;
#[cfg(feature = "server")]
pub(crate) mod snapshot_schedule;
#[cfg(feature = "server")]
pub mod snapshots;
#[cfg(feature = "server")]
pub mod store;
#[cfg(feature = "server")]
pub mod store_size;
pub mod supervision;
#[cfg(feature = "server")]
pub mod timings;
#[cfg(feature = "server")]
pub(crate) mod watch_server;
#[cfg(feature = "server")]
pub(crate) mod watching;
