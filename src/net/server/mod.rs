//! A node's side of its connections: who may connect, what a client may ask, and which actor gets each packet.
//!
//! Begin reading at [`serve`], which handles an accepted connection. `intake` decodes the frames of a client, each
//! packet passes the [`gate`], and the [`router`] delivers it.
//! `local` and `shortcut` are the paths for clients within the node.
//!
//! `context` lists the state that all connections of a node share, such as the accounts of clients and the memory
//! budgets. Most other modules implement one part of that state.
//!
//! The client library also compiles most of this group, because `Router` and `Gate` are public without any feature.

pub(crate) mod admission;
pub(crate) mod authentication;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have budgets"))]
pub(crate) mod budget;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes report their clients"))]
pub(crate) mod clients;
pub(crate) mod context;
pub(crate) mod fuzz;
pub(crate) mod gate;
pub(super) mod healing;
#[cfg(feature = "server")]
pub(crate) mod health;
pub(crate) mod intake;
pub(super) mod late_member;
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
