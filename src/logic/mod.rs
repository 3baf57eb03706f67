//! Pure state machines: every decision that Quorate makes, without I/O.
//!
//! Most of them are in the crate [`quorate_logic`], whose documentation gives the reading order and the rules for all.
//! The others are:
//!
//! * [`clerk`]: the client. It finds the leader, retries, and classifies failures.
//! * `etcd`: translates etcd's API to the operations of the store.
//! * [`mapreduce`]: the MapReduce coordinator: which worker runs which task.
//! * [`restart`]: restart intensity and back-off.

pub mod clerk;
pub(crate) mod etcd;
pub mod restart;

pub use quorate_logic::*;
#[doc(inline)]
pub use quorate_mapreduce::logic as mapreduce;
