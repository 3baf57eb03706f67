//! What a node gets from the machine on which it runs.
//!
//! * [`environment`]: the clock, network and disks of a node, as a trait, so that the simulation can replace them.
//! * [`identity`]: which node a data directory belongs to. `disk`: opens and closes the log and the snapshots in it.
//!   `metadata`: its small files, as the scrub remembers them. `compatibility`: whether this program can run its data.
//! * [`resources`]: the disk, memory and file descriptors of the machine. `sizing`: the limits that follow from them.
//! * `threads`: the threads for shards and connections.
//! * `volume`: whether the data directory is on its volume. `sandbox`: what a systemd unit forbids.

pub(crate) mod compatibility;
pub(crate) mod disk;
pub mod environment;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod identity;
pub(super) mod metadata;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod resources;
pub(crate) mod sandbox;
pub(crate) mod sizing;
pub(super) mod threads;
pub(crate) mod volume;
