//! Pure state machines: every decision that Quorate makes, without I/O.
//!
//! A state machine takes an input (a message, a command, the passing of time, "this is durable now") and returns what
//! to do. The actors around it carry that out. So every rule can be tested without a runtime, and a failed simulation
//! can be replayed from its seed.
//!
//! In reading order:
//!
//! * [`ids`]: nodes, shards, terms and log positions. [`hex`]: bytes as hexadecimal text.
//! * [`messagepack`]: a MessagePack decoder. `notation`: durations, sizes and addresses as text.
//! * [`raft`]: consensus, for one replica of a replicated log.
//! * [`features`]: feature levels, for clusters with nodes of different versions.
//! * [`cluster`]: the cluster configuration: the nodes, and the placement of shards.
//! * [`access`]: users and their permissions.
//! * [`founding`]: bootstrapping a new cluster.
//! * [`kv`]: the replicated key/value store, which applies the entries of the log.
//! * [`requests`]: pending requests at the leader, and the log clock.
//! * `watch`: polls that wait for changes of the store.
//! * [`clerk`]: the client. It finds the leader, retries, and classifies failures.
//! * `etcd`: translates etcd's API to the operations of the store.
//! * [`mapreduce`]: the MapReduce coordinator: which worker runs which task.
//! * [`capacity`]: how much data a node may store on its machine.
//! * [`restart`]: restart intensity and back-off.
//! * [`verify`]: the linearizability checker.
//!
//! Invariants:
//! 1. The same inputs in the same order give the same outputs. So there is no clock, no randomness except from a
//!    seed, and no collection with an unspecified order. Replication depends on this as much as the tests do.
//! 2. Input from outside is validated, and errors are returned as a `Result`. A panic is a bug in this layer, or in
//!    an actor that violated the documented contract.
//! 3. Nothing here blocks, and everything that a peer or client can make grow is bounded.
//!
//! Not in this layer: sockets, files, threads, actors and logging (`tests/tidy.rs` checks that), and the values of
//! limits and timeouts, which come from the configuration.

pub mod access;
pub mod capacity;
pub mod clerk;
pub mod cluster;
pub(crate) mod etcd;
pub mod features;
pub mod founding;
pub mod hex;
pub mod ids;
pub mod kv;
pub mod mapreduce;
pub mod messagepack;
pub(crate) mod notation;
pub mod raft;
pub mod requests;
pub mod restart;
pub mod verify;
pub(crate) mod watch;

/// Whether a field has its default value and can be omitted.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
