//! What Quorate knows about etcd, without actors and sockets.
//!
//! This crate is internal to `quorate`: its items are public only for that crate, and may change in any release.
//!
//! * `logic`: the messages of etcd's API, their form in JSON, and their translation to the operations of the store.
//!   These are pure cores, and every call of the etcd port passes through them.
//! * `files`: the readers of etcd's database and log, for imports and for the takeover.

#[doc(hidden)]
pub mod files;
#[doc(hidden)]
pub mod logic;
