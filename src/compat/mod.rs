//! Translates the protocol, the commands, the settings and the Rust types of earlier releases.
//!
//! Each part translates at an edge of the program, so that no other module knows an old format:
//!
//! * The crate `quorate-legacy` decodes the commands and the data of the first release. With it,
//!   `node::migration` converts the data directories of a cluster.
//! * `change`: its batches as transactions.
//! * [`protocol`]: translates the requests of its clients.
//! * [`commands`]: translates its command lines and their input, and adds its fields to JSON output.
//! * [`settings`]: translates its configuration files.
//! * [`clerk`]: the module `quorate::logic::clerk`, whose items are now beside the actor of the clerk.
//! * `kv_server`: converts the released settings of a KV server.
//! * `gate`, `listener`, `server`: accept and serve connections with the released types.
//! * [`supervision`]: wraps the supervision crate in the types of `quorate::actors::supervision`.
//!
//! The node uses private types, which can change. A released type is an adapter here, and its layer re-exports it.
//!
//! The formats that this module reads are frozen. `docs/upgrade.md` says what users get, and `tests/releases` holds
//! data that the releases wrote.

#[cfg(feature = "server")]
mod change;
pub mod clerk;
#[cfg(feature = "server")]
pub(crate) mod commands;
pub mod gate;
#[cfg(feature = "server")]
pub(crate) mod kv_server;
pub(crate) mod listener;
#[cfg(feature = "server")]
pub(crate) mod protocol;
#[cfg(feature = "server")]
pub(crate) mod server;
#[cfg(feature = "server")]
pub(crate) mod settings;
pub mod supervision;
