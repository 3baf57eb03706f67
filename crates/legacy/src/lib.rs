//! The decoders for the first release of Quorate. Their formats are frozen.
//!
//! This crate is internal to `quorate`: its items are public only for that crate, and may change in any release.
//!
//! * `types`: the commands and replies of the first release, as its log and its snapshots store them.
//! * `groups`: where the keys of its Raft groups are today.
//! * `format1`: reads a data directory of format 1, and converts its stores.

#[doc(hidden)]
pub mod format1;
#[doc(hidden)]
pub mod groups;
#[doc(hidden)]
pub mod types;
