//! The top layer of a node: its configuration, its startup, and its ports.
//!
//! In reading order:
//!
//! * [`config`]: every key, its unit and its default. `security`: certificates and tokens. [`exit`]: exit codes.
//!   `text_input`: reads the text files that people write.
//! * `platform`: the `environment` of a node, with its data directory, its resources and its threads.
//! * [`assembly`]: builds the supervision tree of a node, and stops it.
//! * `process`: `run` runs one node as a process, `join` adds it to a running cluster, `logging` writes its log.
//! * `monitoring`: the `cluster_status` of all nodes, and the problems that follow from it.
//! * `http`: the HTTP port, with metrics, health checks, the web pages and the API for keys.
//! * `mapreduce`: the coordinator and the worker of a node, a [`worker`] in its own process, and [`collect`], which
//!   fetches the output of a job.
//! * `etcd`: the port for clients of etcd.
//! * `reverting`: which keys an undo may set back. `remedies`: explains the errors of the client to an operator.
//! * `migration`: converts a data directory of the first release.
//!
//! The layers below do not know the configuration. This layer passes limits, timeouts, threads and policies to them.
//!
//! This layer contains no rules of consensus, storage or networking.

pub mod assembly;
pub mod config;
pub(crate) mod etcd;
pub mod exit;
mod http;
pub(crate) mod mapreduce;
pub(crate) mod migration;
pub(crate) mod monitoring;
pub(crate) mod platform;
pub(crate) mod process;
pub(crate) mod remedies;
pub(crate) mod reverting;
pub(crate) mod security;
pub(crate) mod text_input;

pub use self::mapreduce::{collect, worker};
