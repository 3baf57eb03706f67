//! A node as a process: what happens before it is assembled, and where its log goes.
//!
//! * [`run`]: runs one node until a signal or a failure ends it.
//! * [`join`]: adds a new node to a running cluster. `added`: does so for a node that the configuration lists.
//! * `member`: runs a node that knows the others by names and peer URLs.
//! * `healing`: starts a node again on a new directory. `damaged`: waits until the cluster agrees to that.
//! * `listen`: the address to listen on, if others reach the node at another one.
//! * `notify`: tells systemd how the start goes. `status`: what a running node reports there.
//! * [`logging`]: the log of the process. `journal`: its priorities under systemd. [`background_writer`]: output that
//!   never blocks the caller.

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
