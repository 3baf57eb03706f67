//! A node as a process: what happens before it is assembled, and where its log goes.
//!
//! Start with [`run`], which runs one node until a signal or a failure ends it. Before that, a node may have to
//! [`join`] a running cluster, or start again on a new directory (`healing`). [`logging`] sets up the log of the
//! process, and `notify` reports the progress of the start to systemd.

pub(crate) mod added;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod background_writer;
pub(crate) mod damaged;
mod healing;
pub mod join;
pub(crate) mod journal;
pub(super) mod listen;
pub mod logging;
pub(crate) mod member;
pub(crate) mod notify;
pub mod run;
mod status;
