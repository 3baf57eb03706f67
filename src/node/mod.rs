//! The top layer of a node: configuration and startup.
//!
//! In reading order:
//!
//! * [`config`]: every key, its unit and its default. [`exit`]: exit codes. [`logging`]. [`background_writer`]:
//!   output that never blocks the caller. `text_input`: reads the text files that people write.
//! * [`identity`]: which node a data directory belongs to.
//! * `settings`: derives the options of each layer from the configuration.
//! * [`environment`]: the clock, network and disks of a node, as a trait, so that the simulation can replace them.
//! * [`resources`]: the disk, memory and file descriptors of the machine. `sizing`: the limits that follow from them.
//! * `threads`: the threads for shards and connections.
//! * [`assembly`], `disk` and `shard`: build a node's supervision tree. `shared`: what its actors share.
//! * [`join`]: adds a new node to a running cluster. [`run`]: runs one node as a process.
//! * `handover`: transfers leadership before a node stops. `server`: the listener and its connections. `mapreduce`:
//!   the coordinator and the worker of a node. [`worker`]: a worker in its own process.
//! * `listen`: the address to listen on, if others reach the node at another one.
//! * [`collect`]: fetches the output of a MapReduce job. [`cluster_status`]: the status of all nodes.
//! * `http`: metrics and the web page. [`security`]: certificates and tokens.
//! * `etcd`: the port for clients of etcd.
//! * `maintenance`: [`backup`] and restore. [`check`] verifies a data directory. [`recover`] recovers a cluster that
//!   has lost its majority. [`import`] moves the data of etcd into a cluster.
//!
//! Only this layer knows the configuration. It passes limits, timeouts, threads and policies down to the others.
//!
//! This layer contains no rules of consensus, storage or networking.

pub mod assembly;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod background_writer;
pub mod cluster_status;
pub mod config;
mod disk;
pub mod environment;
pub(crate) mod etcd;
pub mod exit;
mod handover;
mod http;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod identity;
pub mod join;
mod listen;
pub mod logging;
mod maintenance;
mod mapreduce;
mod remedies;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod resources;
pub mod run;
pub mod security;
mod server;
mod settings;
mod shard;
mod shared;
mod sizing;
pub(crate) mod text_input;
mod threads;

pub use self::maintenance::{backup, check, import, recover};
pub use self::mapreduce::{collect, worker};
// The paths under which these two were released.
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub use crate::{client, launcher};
