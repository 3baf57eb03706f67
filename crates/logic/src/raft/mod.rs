//! The Raft consensus algorithm as a pure state machine: one replica of a replicated log.
//!
//! It implements figure 2 of the extended Raft paper and, from Ongaro's dissertation, pre-vote, check quorum,
//! read-only queries without log entries, leadership transfer, learners, and joint consensus for membership changes.
//! Snapshots are sent in chunks. Time, randomness and identity are inputs, so the same inputs always produce the same
//! outputs.
//!
//! # How to drive it
//! ```text
//!   inputs (messages, proposals, reads, ticks, "is durable") --> step  step  step ... --> ready --> one Output
//! ```
//! The caller passes every input that has arrived to [`Raft::step`], then takes one [`Output`] from [`Raft::ready`]
//! and carries it out. A batch of proposals therefore shares one disk write, and one message per follower as far as
//! `max_append_bytes` allows.
//!
//! # Files, in reading order
//! * [`entry`], [`membership`], [`message`]: the data types. [`config`], [`timeouts`]: the parameters. [`input`],
//!   [`output`]: the interface.
//! * `replica`: the state of a replica, `step`, `ready`, and the term check for messages. `start`: restoring a
//!   replica from disk. `durability`: what waits for the disk.
//! * `election`, `follower`, `leader`, `transfer`, `snapshot`: the behaviour of each role. `succession`: the
//!   election after the leader has gone silent, or its process has ended.
//! * `commit`: how followers learn the commit index before the next heartbeat.
//! * `witness`: when the read of a follower needs no round of heartbeats.
//! * `backlog`: why a long transfer does not count as silence.
//! * `placement`: moving the replicas of a shard to other nodes, and removed replicas.
//! * `lineage`: a summary of the committed entries, which shows whether a restored disk has started another history.
//! * `log`, `progress`, `quorum`, `read`, `membership_change`: small components with unit tests of their own.
//! * [`status`]: a summary for operators. `round_id`: how messages encode a heartbeat round.
//!
//! # Invariants
//! * Nothing blocks on the disk, and no message that promises durability is sent before the disk write it depends on:
//!   votes and acknowledgements are held until their ticket is durable, and a leader counts itself only up to what
//!   its own disk holds. Heartbeats, rejections, pre-votes and a leader's appends promise nothing and are sent at
//!   once.
//! * A replica applies committed entries even if its own disk lags. They are durable on a quorum, so after a crash
//!   the replica starts from its snapshot and receives them again.
//! * Only entries of the leader's current term are committed by counting replicas. A match index never decreases.
//! * The latest membership in the log is in force, committed or not. Only one change runs at a time, and none before
//!   the leader has committed an entry of its current term.
//! * Input from outside is validated, and invalid input is dropped. `assert!` guards against bugs in this module
//!   only.
//!
//! In the code, `mutant!(...)` is a bug that a test can enable. It is `false` in normal builds.
//!
//! # What it leaves to the caller
//! It keeps no client sessions, does not retry proposals, does not forward requests to the leader, does not read or
//! write snapshot files, and treats commands as opaque bytes.

mod backlog;
mod commit;
pub mod config;
mod durability;
mod election;
pub mod entry;
mod follower;
pub mod input;
mod leader;
#[doc(hidden)]
pub mod lineage;
mod log;
pub mod membership;
mod membership_change;
pub mod message;
pub mod output;
mod placement;
mod progress;
mod quorum;
mod read;
mod replica;
mod round_id;
mod snapshot;
mod start;
pub mod status;
mod succession;
#[cfg(test)]
mod tests;
pub mod timeouts;
mod transfer;
mod witness;

pub use config::Config;
pub use input::{Input, Restored, Unread};
pub use output::{
    ChunkWanted, DataLoss, EntriesWanted, Output, Persist, Refusal, Role, RoleChange, StoreChunk,
};
pub use replica::Raft;
pub use status::{PeerMode, PeerStatus, Status};
pub use timeouts::Timeouts;
#[doc(hidden)]
pub use witness::Witness;
