//! The actors of a node. The crate [`actix_supervision`] supervises them.
//!
//! An actor feeds events to a pure core and carries out its decisions. Actors do not import each other: they get
//! [`Port`](actix_supervision::Port)s, so that the receiver can be restarted, or replaced by a test.
//!
//! In reading order:
//!
//! * `common`: what all actors use, such as requests, clocks and threads for blocking work.
//! * `shard`: the actors of one replica of a shard: the KV server, the Raft peer, the applier and the watch server.
//! * `cluster`: the actors that manage the replicas of a node, the cluster map and the node's status.
//! * [`clerk`]: the client with its core, and the renewer of its leases.
//! * `etcd`: the gateway for clients of etcd. It is itself a client, with clerks of its own.
//! * [`mapreduce`]: the coordinator and the workers of MapReduce, and the shuffle between workers.
//!
//! Invariants:
//! 1. A message handler never blocks, and never waits for another actor. Responses arrive as messages, or in a future
//!    that the actor has spawned. Only the applier stops taking messages, while a thread applies a slow entry.
//! 2. Messages on the path of a request carry batches. An actor there first takes what has arrived, and then acts once.
//! 3. Results that a thread sends to an actor carry the generation of the actor that requested them. After a restart
//!    they are dropped.
//! 4. A `caller::Caller` always gets an answer, even if it is dropped.
//!
//! Actors leave the formats of files and frames to `storage` and `net`, and get the configured limits from `node`.

pub mod clerk;
#[cfg(feature = "server")]
pub(crate) mod cluster;
#[cfg(feature = "server")]
pub mod common;
#[cfg(feature = "server")]
pub(crate) mod etcd;
#[cfg(feature = "server")]
pub mod mapreduce;
#[cfg(feature = "server")]
pub(crate) mod shard;
