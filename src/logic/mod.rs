//! Pure state machines: they make decisions without I/O.
//!
//! Most of them are in the crate [`quorate_logic`], whose documentation gives the reading order and the rules for all.
//! The others are:
//!
//! * `admission`: which requests a user may make, and why others are refused.
//! * `backoff`: the pauses between the attempts of a client or a link.
//! * [`clerk`]: the client. It finds the leader, retries, and classifies failures.
//! * `etcd`: translates etcd's API to the operations of the store. It is in the crate `quorate-etcd`.
//! * [`mapreduce`]: the MapReduce coordinator: which worker runs which task.
//! * [`restart`]: restart intensity and back-off.
//! * `scans`: which reads may take long.

pub(crate) mod admission;
pub(crate) mod backoff;
pub mod clerk;
pub(crate) mod scans;

#[doc(inline)]
pub use actix_supervision::restart;
#[cfg(feature = "server")]
pub(crate) use quorate_etcd::logic as etcd;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use quorate_etcd::logic::fuzz as etcd_fuzz;
#[doc(no_inline)]
pub use quorate_logic::*;
#[doc(inline)]
pub use quorate_mapreduce::logic as mapreduce;
