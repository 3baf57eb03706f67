//! The pure state machines of Quorate: consensus, the store and the cluster map, without I/O.
//!
//! A state machine takes an input (a message, a command, the passing of time, "this is durable now") and returns what
//! to do. The actors around it carry that out. So every rule can be tested without a runtime, and a failed simulation
//! can be replayed from its seed.
//!
//! In reading order:
//!
//! * [`ids`]: nodes, shards, terms and log positions. [`hex`]: bytes as hexadecimal text.
//! * [`messagepack`]: a MessagePack decoder. `notation`: durations, sizes and addresses as text.
//! * `terminal`: escapes the control characters of a text.
//! * [`raft`]: consensus, for one replica of a replicated log.
//! * [`features`]: feature levels, for clusters with nodes of different versions.
//! * [`cluster`]: the cluster configuration: the nodes, and the placement of shards.
//! * [`access`]: users and their permissions.
//! * [`founding`]: bootstrapping a new cluster.
//! * [`kv`]: the replicated key/value store, which applies the entries of the log.
//! * [`requests`]: pending requests at the leader, and the log clock.
//! * `watch`: polls that wait for changes of the store.
//! * [`clerk_error`]: the errors of the client, which recorded histories contain.
//! * [`capacity`]: how much data a node may store on its machine.
//! * `clients`: the resource usage of each client, and the limits that clients share.
//! * `health`: whether nodes can serve, and shards can commit.
//! * `integrity`: the alarms of a node, damage to its files, and its healing.
//! * `divergence`: whether data may be deleted, and which of two histories of a shard gives way.
//! * `leadership`: whether a node should lead a shard, and which other node should.
//! * [`verify`]: the linearizability checker.
//!
//! Invariants:
//! 1. The same inputs in the same order give the same outputs. So there is no clock, no randomness except from a
//!    seed, and no collection with an unspecified order. Replication depends on this as much as the tests do.
//! 2. Input from outside is validated, and errors are returned as a `Result`. A panic is a bug in this layer, or in
//!    an actor that violated the documented contract.
//! 3. Nothing here blocks, and everything that a peer or client can make grow is bounded.
//!
//! Not in this layer: sockets, files, threads, actors and logging (`tests/tidy/tidy.rs` checks that), and the values of
//! limits and timeouts, which come from the configuration.

/// Whether the named mutant (an intentional bug, see `mutants`) is active. Always `false` without the feature
/// `mutants`.
#[cfg(feature = "mutants")]
#[doc(hidden)]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutants::is_on($crate::mutants::Mutant::$name)
    };
}
#[cfg(not(feature = "mutants"))]
#[doc(hidden)]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        false
    };
}

pub mod access;
pub mod capacity;
pub mod clerk_error;
#[doc(hidden)]
pub mod clients;
pub mod cluster;
#[doc(hidden)]
pub mod comparison;
#[doc(hidden)]
pub mod divergence;
pub mod features;
pub mod founding;
#[doc(hidden)]
pub mod health;
pub mod hex;
pub mod ids;
#[doc(hidden)]
pub mod integrity;
#[doc(hidden)]
pub mod invariants;
pub mod kv;
#[doc(hidden)]
pub mod leadership;
pub mod messagepack;
#[cfg(feature = "mutants")]
pub mod mutants;
#[doc(hidden)]
pub mod notation;
pub mod raft;
pub mod requests;
#[doc(hidden)]
pub mod terminal;
pub mod verify;
#[doc(hidden)]
pub mod watch;
#[doc(hidden)]
pub mod watermark;

use std::time::Duration;

/// Whether a field has its default value and can be omitted.
#[doc(hidden)]
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the time from `now` to the next multiple of `interval`, which is more than zero and at most `interval`.
/// Timers that use it fire together, whenever they were started.
#[doc(hidden)]
pub fn until_multiple(now: Duration, interval: Duration) -> Duration {
    let passed = now.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval - Duration::from_nanos_u128(passed)
}
