//! Pure state machines: they make decisions without I/O.
//!
//! This module only re-exports them. Most are in the crate [`quorate_logic`], whose documentation gives the reading
//! order and the rules for all. The others are:
//!
//! * `etcd`: translates etcd's API to the operations of the store. It is in the crate `quorate-etcd`.
//! * [`mapreduce`]: the MapReduce coordinator: which worker runs which task.
//! * [`restart`]: restart intensity and back-off.

#[doc(inline)]
pub use actix_supervision::restart;
#[cfg(feature = "server")]
pub(crate) use quorate_etcd::logic as etcd;
#[cfg(feature = "server")]
#[doc(hidden)]
pub use quorate_etcd::logic::fuzz as etcd_fuzz;
#[cfg(feature = "mutants")]
#[doc(no_inline)]
pub use quorate_logic::mutants;
#[doc(no_inline)]
pub use quorate_logic::{
    access, capacity, clerk_error, cluster, features, founding, hex, ids, kv, messagepack, raft, requests,
    verify,
};
#[doc(hidden)]
pub use quorate_logic::{clients, comparison, health, integrity, notation, terminal, watch, watermark};
pub(crate) use quorate_logic::{divergence, invariants, is_default, leadership, until_multiple};
#[doc(inline)]
pub use quorate_mapreduce::logic as mapreduce;
