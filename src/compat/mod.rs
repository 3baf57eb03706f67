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
//!
//! The formats that this module reads are frozen. `docs/upgrade.md` says what users get, and `tests/releases` holds
//! data that the releases wrote.

mod change;
pub(crate) mod commands;
mod format1;
mod groups;
pub(crate) mod migration;
pub(crate) mod protocol;
pub(crate) mod settings;
mod types;
