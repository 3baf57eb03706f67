//! Translates etcd's v3 API to the operations of the store. `docs/reference/etcd.md` describes the result.
//!
//! In reading order:
//!
//! * [`proto`]: the messages. [`json`]: their form in JSON. [`method`]: the calls. [`status`]: their errors.
//! * [`framing`]: finds the messages in a stream of bytes, and refuses those above the limits.
//! * [`authority`]: overwrites a header that h2 would refuse. [`auth`]: who the client is.
//! * [`accounts`]: users and roles in etcd's forms.
//! * [`keyspace`]: keys, ranges and lease IDs. [`range`]: reads. [`txn`]: all changes of keys.
//! * `pair`: encodes the records of events and lists. [`outline`]: what encloses them in a long transaction.
//! * [`watch`]: the watchers of a stream. [`transcode`]: converts long responses to JSON.
//! * [`compaction`]: when the history is compacted automatically.
//! * [`database`]: a snapshot in etcd's format. [`bolt`]: its pages.
//! * [`fuzz`]: the entry points of the fuzz targets.
//!
//! The translation has no replicated state. In the crate `quorate`, `net::etcd` serves the connections, and
//! `actors::etcd` makes the requests.

pub mod accounts;
pub mod auth;
pub mod authority;
pub mod bolt;
pub mod compaction;
pub mod database;
pub mod framing;
pub mod fuzz;
pub mod json;
pub mod keyspace;
pub mod method;
pub mod outline;
mod pair;
pub mod proto;
pub mod range;
pub mod status;
pub mod transcode;
pub mod txn;
pub mod watch;

/// The version of etcd whose behaviour the port has.
const VERSION: &str = "3.7.5";

/// Returns the version that the port reports, given the value of its setting.
pub fn reported_version(setting: &str) -> &str {
    if setting.is_empty() { VERSION } else { setting }
}

/// Returns the version of the cluster and of the storage, whose patch level is always 0.
pub fn storage_version(version: &str) -> String {
    format!("{}.0", minor_version(version))
}

/// Returns a version without its patch level.
pub fn minor_version(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}
