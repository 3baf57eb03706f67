//! A node's side of its connections: who may connect, what a client may ask, and which actor gets each packet.
//!
//! Begin reading at [`serve`], which handles an accepted connection. Each packet passes the [`gate`], and the
//! [`router`] delivers it. `local` and `shortcut` are the paths for clients within the node.
//!
//! The other modules contain the state that all connections of a node share: the accounts of `clients`, the memory
//! `budget`, and the evidence on which the node `trust`s its own data and its peers.
//!
//! The client library also compiles most of this group, because `Router` and `Gate` are public without any feature.

pub(crate) mod admission;
pub(super) mod authentication;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have budgets"))]
pub(crate) mod budget;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes report their clients"))]
pub(crate) mod clients;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod gate;
pub(super) mod healing;
#[cfg(feature = "server")]
pub(crate) mod health;
pub(super) mod latecomer;
pub(crate) mod local;
#[cfg(feature = "server")]
pub(crate) mod modes;
#[cfg(feature = "server")]
pub(crate) mod passwords;
mod probes;
pub(super) mod relay;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod router;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod serve;
#[cfg(feature = "server")]
pub(crate) mod shortcut;
pub(crate) mod trust;
mod watermarks;
