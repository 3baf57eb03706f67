//! Everything that exists only for earlier releases: their data, their protocol, their commands and their settings.
//!
//! Each part translates at an edge of the program, so that no other module knows an old format:
//!
//! * `types`: the commands and replies of the first release, which its log and its protocol share.
//!   `groups`: where the keys of its Raft groups are today. `change`: its batches as transactions.
//! * `format1`: reads a data directory of format 1. [`migration`] converts the directories of a cluster.
//! * [`protocol`]: translates the requests of its clients.
//! * [`commands`]: translates its command lines and their input, and adds its fields to JSON output.
//! * [`settings`]: translates its configuration files.
//! * [`supervision`]: wraps the supervision crate in the types of `quorate::actors::supervision`.
//!
//! The formats that this module reads are frozen. `docs/upgrade.md` says what users get, and `tests/releases` holds
//! data that the releases wrote.

#[cfg(feature = "server")]
mod change;
#[cfg(feature = "server")]
pub(crate) mod commands;
#[cfg(feature = "server")]
mod format1;
#[cfg(feature = "server")]
pub(crate) mod groups;
#[cfg(feature = "server")]
pub(crate) mod migration;
#[cfg(feature = "server")]
pub(crate) mod protocol;
#[cfg(feature = "server")]
pub(crate) mod settings;
pub mod supervision;
#[cfg(feature = "server")]
mod types;
