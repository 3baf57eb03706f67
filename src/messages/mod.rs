//! The messages that actors exchange: one file per conversation.
//!
//! In reading order:
//!
//! * [`client`]: requests and responses between a client and the KV server, matched by request id. [`admin`] holds the
//!   requests about a node rather than its store, [`mapreduce`] those about jobs and their workers.
//! * [`shard`]: messages between the KV server, the Raft peer and the applier of one shard. They stay within a process
//!   and are not serialized. `reads` and `transactions` add those for scans and for transactions over several shards.
//! * Other messages within a process: to the `clerk` (with its `call`), the `host`, the `monitor` of the etcd port, and
//!   the `shuffle` client.
//! * [`wire`]: the packets that nodes and clients exchange: the handshake, requests, responses and Raft messages.
//! * [`encoding`]: the MessagePack encoding, and the size of a packet without encoding it.
//! * `backup`: the parts of a backup, which the command line and the etcd port write.
//! * `lagging`: tests whether a replica stores entries, and explains from its status why not.
//! * `tree`: converts the status of a supervision tree into its message.
//!
//! Raft messages are defined in [`logic::raft::message`], commands in [`logic::kv::op`]. An actor declares the messages
//! that it sends to itself. `Incoming` and `WatchMessage` are in `actors`, too, because they hold types of `net`.
//!
//! Invariants:
//! 1. Messages within a shard carry batches, to pay for a hop between actors once per batch, not once per request.
//! 2. Types that cross the wire may gain variants, and fields that have a default. Any other change requires a new
//!    [`PROTOCOL_VERSION`](wire::PROTOCOL_VERSION). `docs/reference/wire.md` documents every byte, and a test compares
//!    it.
//! 3. No message on the wire holds anything process-local, such as a channel or the address of an actor.
//!
//! This module only checks that bytes decode to a packet. `net::server::gate` decides whether to accept it.
//!
//! [`logic::raft::message`]: crate::logic::raft::message
//! [`logic::kv::op`]: crate::logic::kv::op

pub mod admin;
#[cfg(feature = "server")]
pub(crate) mod backup;
pub mod call;
pub(crate) mod clerk;
pub mod client;
pub(crate) mod decoded;
pub mod encoding;
#[cfg(feature = "server")]
pub(crate) mod host;
pub mod integrity;
#[cfg(feature = "server")]
pub(crate) mod lagging;
pub mod mapreduce;
#[cfg(feature = "server")]
pub(crate) mod monitor;
#[cfg(feature = "server")]
pub(crate) mod reads;
pub mod shard;
#[cfg(feature = "server")]
pub(crate) mod shuffle;
#[cfg(feature = "server")]
pub(crate) mod transactions;
mod tree;
pub mod wire;
